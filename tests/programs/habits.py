"""Habits of compilers, runtimes and test runners. Each function checks its results; the test counts its round trips."""
import contextlib, ctypes, errno, fcntl, mmap, os, resource, select, signal, subprocess, sys, tempfile, threading, time, zlib

TIMES = 200


def nothing():
    pass


def in_child(work):
    if not os.fork():
        work()
        os._exit(0)
    assert os.wait()[1] == 0


def capture(before=nothing, between=lambda: os.umask(0o22)):
    """As pytest does around each test. One call in each round is for home."""
    saved, file = os.dup(1), tempfile.TemporaryFile(buffering=0)
    before()
    for count in range(TIMES):
        text = b"said" * (count % 20 == 0)
        os.dup2(file.fileno(), 1)
        if text:
            os.write(1, text)
        os.dup2(saved, 1)
        file.seek(0)
        assert os.fstat(file.fileno()).st_size == len(text) and file.read() == text
        file.seek(0)
        file.truncate()
        between()


def capture_after_fork():
    capture(lambda: in_child(nothing))


def capture_alone():
    """Nothing else is for home. The times of the empty file still advance, and a child sees the same ones."""
    capture(between=nothing)
    file = tempfile.TemporaryFile()
    times = lambda: (os.fstat(file.fileno()).st_mtime_ns, os.fstat(file.fileno()).st_ctime_ns)
    file.truncate()
    first = times()
    time.sleep(0.6)
    file.truncate()
    file.truncate()
    last = times()
    assert first[0] < last[0] and first[1] < last[1]
    in_child(lambda: os._exit(times() != last))


def at_home(script, **streams):
    """Starts a Python program, and returns when it runs on the home node."""
    script = f"import os, sys; os.system(f'migrate {{os.getpid()}} n1'); os.write(1, b'.')\n{script}"
    child = subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE, bufsize=0, **streams)
    assert child.stdout.read(1) == b"."
    return child


def in_thread(work):
    thread = threading.Thread(target=work)
    thread.start()
    return thread


def reports():
    """As a worker of pytest does: one thread waits for orders, the other writes small reports. Then their reader ends."""
    size, found = 5 * TIMES * 200, []
    reader = at_home(f"import zlib; print(zlib.crc32(sys.stdin.buffer.read({size})))", stdin=subprocess.PIPE)
    receiver = in_thread(lambda: found.append(int(reader.stdout.readline())))
    all_reports = [b"%199d\n" % count for count in range(5 * TIMES)]
    for report in all_reports:
        assert reader.stdin.write(report) == 200
    receiver.join()
    assert found == [zlib.crc32(b"".join(all_reports))] and reader.wait() == 0
    with contextlib.suppress(BrokenPipeError):
        reader.stdin.write(b"late")
        sys.exit("a write has succeeded after the end of its reader")


def full_pipe():
    """Only the thread that fills a pipe waits, and the other one finds in it all that has been written."""
    (near, far), returned = os.pipe(), [0]

    def fill():
        for count in range(TIMES):
            returned[0] += os.write(far, b"%1000d" % count)

    writer, content = in_thread(fill), b""
    while returned[0] < 50_000:
        time.sleep(0.01)
    time.sleep(0.2)
    assert returned[0] <= fcntl.fcntl(far, fcntl.F_GETPIPE_SZ) == 1 << 16
    while len(content) < 1000 * TIMES:
        known = returned[0]
        content += os.read(near, 1 << 20)
        assert len(content) >= known
    writer.join()
    assert content == b"".join(b"%1000d" % count for count in range(TIMES))


def closes():
    """As a compiler does with many outputs. Each can be executed at once."""
    for count in range(TIMES):
        with open(os.open(f"{count}.sh", os.O_WRONLY | os.O_CREAT, 0o700), "wb", buffering=0) as file:
            file.write(b"#!/bin/sh\nexit %d" % count)
    assert subprocess.run(f"./{count}.sh").returncode == count


def close_of_ended_thread():
    """A thread closes a file and ends, while the only other one waits at home for a watcher to notice."""
    os.makedirs("watched", exist_ok=True)
    watcher = at_home("""import ctypes; libc = ctypes.CDLL(None); events = libc.inotify_init()
libc.inotify_add_watch(events, b'watched', 8)
while os.write(1, b'.'): os.read(events, 999)""")
    assert watcher.stdout.read(1) == b"."

    def write():
        time.sleep(0.1)
        with open("watched/file", "w") as file:
            file.write("x")

    for _ in range(4):
        in_thread(write)
        assert watcher.stdout.read(1) == b"."
    watcher.kill()
    watcher.wait()


def fresh_directories():
    """As a compiler does with its temporary ones. What is made after the open is listed, too."""
    top = tempfile.mkdtemp(dir=".")
    for count in range(TIMES // 4):
        os.mkdir(f"{top}/{count}")
        assert sorted(map(int, os.listdir(top))) == list(range(count + 1))
    fd = os.open(top, os.O_RDONLY)
    os.mkdir(f"{top}/late")
    assert "late" in os.listdir(fd)


def existing_directories():
    """As pytest does for each module. What another process has removed can be made again."""

    def errno_of(path):
        try:
            os.mkdir(path)
        except OSError as error:
            return errno.errorcode[error.errno]

    os.chdir(tempfile.mkdtemp(dir="."))
    os.mkdir("cache")
    os.mknod("file")
    os.symlink("nowhere", "link")
    for _ in range(TIMES):
        os.makedirs("/usr/lib", exist_ok=True)
    assert all(map(os.path.lexists, ["cache", "file", "link"]))
    for path in ["cache", "cache/", "cache/.", "cache/..", "file", "file/", "link", "link/", "/"]:
        assert errno_of(path) == "EEXIST", path
    assert [errno_of(path) for path in ["", "file/.", "link/below"]] == ["ENOENT", "ENOTDIR", "ENOENT"]
    in_child(lambda: os.rmdir("cache"))
    assert [errno_of("cache"), errno_of("cache")] == [None, "EEXIST"]


def own_mappings():
    """As each program in Rust does when it starts. After a seek the text is new."""
    read = lambda fd: b"".join(iter(lambda: os.read(fd, 256), b""))
    for _ in range(TIMES // 10):
        fd = os.open("/proc/self/maps", os.O_RDONLY)
        assert read(fd).count(b"[stack]\n") == 1
        os.close(fd)
    with open("/etc/group") as file:
        mapped = mmap.mmap(file.fileno(), 0, mmap.MAP_PRIVATE, mmap.PROT_READ)
    assert os.open("/proc/self/maps", os.O_RDONLY) == fd
    assert b"/etc/group" in os.pread(fd, 1 << 15, 1)
    os.close(fd)
    fd = os.open("/proc/self/maps", os.O_RDONLY)
    os.read(fd, 256)
    with open("/etc/passwd") as file, mmap.mmap(file.fileno(), 0, mmap.MAP_PRIVATE, mmap.PROT_READ):
        os.lseek(fd, 0, os.SEEK_SET)
        assert b"/etc/passwd" in read(fd)


def own_times():
    """As OCaml's compilers and ImageMagick do. A child counts as soon as it has been waited for."""
    children = lambda: (sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]), sum(os.times()[2:4]))

    def compute():
        while time.process_time() < 0.1:
            pass

    last = os.times()
    for _ in range(2):
        before = children()
        for count in range(TIMES):
            now = os.times()
            assert children() == before and now.elapsed >= last.elapsed and now.user >= last.user
            last = now
            if count % 20 == 0:
                os.umask(0o22)
        in_child(compute)
        assert all(new > old + 0.05 for new, old in zip(children(), before))
    last = os.times()
    time.sleep(0.2)
    assert os.times().elapsed > last.elapsed + 0.15


def polled_children():
    """As a pool does before it starts each worker. A child has ended as soon as its parent can know that."""
    ended, children = [], []
    signal.signal(signal.SIGCHLD, lambda *_: ended.append(1))
    running = lambda: [pid for pid in children if os.waitpid(pid, os.WNOHANG) == (0, 0)]
    for _ in range(64):
        assert running() == children
        children.append(os.fork() or signal.pause())
    # By a signal that arrives between two polls, and by a call.
    os.kill(children[-1], signal.SIGKILL)
    while not ended and os.waitpid(children[0], os.WNOHANG) == (0, 0):
        pass
    assert os.waitpid(children[-1], os.WNOHANG) == (children.pop(), signal.SIGKILL)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    assert running() == children
    os.kill(children[-1], signal.SIGKILL)
    os.waitid(os.P_PID, children[-1], os.WEXITED | os.WNOWAIT)
    assert running() == children[:-1]
    # By waiting long enough. That child is gone afterwards.
    os.kill(children[0], signal.SIGKILL)
    while os.waitpid(children[0], os.WNOHANG) == (0, 0):
        pass
    for pid in children[0], children[-1], os.getppid():
        with contextlib.suppress(ChildProcessError):
            assert not os.waitpid(pid, os.WNOHANG)
    for pid in children[1:-1]:
        os.kill(pid, signal.SIGKILL)


def own_resources():
    """As the JVM and programs in Rust do. A text that was read in part goes on after a call, a fork and a move."""
    own, parents = "/proc/self/cgroup", open(f"/proc/{os.getppid()}/cgroup", "rb").read()
    for _ in range(TIMES // 4):
        with open(own, "rb") as file:
            assert file.read() == parents and os.fstat(file.fileno()).st_size == 0
    for between in (lambda: os.umask(0o22), lambda: in_child(nothing), lambda: os.system(f"migrate {os.getpid()} n1")):
        fd = os.open("/proc/meminfo", os.O_RDONLY)
        first = os.read(fd, 40)
        between()
        assert os.lseek(fd, 0, os.SEEK_CUR) == 40
        lines = (first + os.read(fd, 1 << 15)).splitlines()
        assert lines[1].startswith(b"MemFree:") and all(len(line.split()) in (2, 3) for line in lines) and os.read(fd, 1) == b""


def resources_beside_a_mapping():
    """The JVM keeps its counters in a file that it has mapped shared."""
    with open("counters", "w+b") as file:
        file.truncate(4096)
        counters = mmap.mmap(file.fileno(), 0)
    for count in range(TIMES // 4):
        counters[0] = count
        with open("/proc/self/cgroup", "rb") as file:
            assert file.read().endswith(b"\n")
        assert resource.getrlimit(resource.RLIMIT_NOFILE) and os.sysconf("SC_AVPHYS_PAGES") > 0


def stream():
    """As an aligner does with its output: 4 MB for a reader at home."""
    pieces = [bytes([count % 251]) * 4096 for count in range(1000)]
    reader = at_home("import zlib; print(zlib.crc32(sys.stdin.buffer.read()))", stdin=subprocess.PIPE)
    for piece in pieces:
        assert reader.stdin.write(piece) == len(piece)
    reader.stdin.close()
    assert int(reader.stdout.read()) == zlib.crc32(b"".join(pieces))


def stream_of_a_shared_pipe():
    """As under timeout(1), or in a subshell: another process has the pipe open, and could write it."""
    pieces = [bytes([count]) * (4096 << count % 2) for count in range(32)]
    reads = "import zlib\nwhile data := sys.stdin.buffer.read(192 << 10): os.write(1, b'%d' % zlib.crc32(data))"
    reader = at_home(reads, stdin=subprocess.PIPE)
    other = os.dup(reader.stdin.fileno())
    # The pipe has room however slow its reader is.
    fcntl.fcntl(other, fcntl.F_SETPIPE_SZ, 1 << 20)
    for _ in range(13):
        for piece in pieces:
            assert os.write(other, piece) == len(piece)
        assert int(reader.stdout.read(99)) == zlib.crc32(b"".join(pieces))


def standard_streams():
    """As each program in Go does after it has started a thread."""
    for count in range(TIMES // 4):
        in_thread(nothing).join()
        assert [os.get_blocking(fd) for fd in range(3)] == [True] * 3
    os.set_blocking(0, False)
    assert not os.get_blocking(0)
    os.set_blocking(0, True)


def discarded():
    """As a quiet program does. The number may name another file later."""
    (near, far), fd = os.pipe(), os.open("/dev/null", os.O_WRONLY)
    for _ in range(TIMES):
        assert os.write(fd, b"lost") == 4
    os.dup2(far, fd)
    os.write(fd, b"kept")
    assert os.read(near, 9) == b"kept"


def duplicate():
    for _ in range(TIMES):
        os.close(os.dup(1))
        assert not os.isatty(1)


def duplicate_locked():
    """The close of a duplicate releases a record lock."""
    fd = os.open("locked", os.O_RDWR | os.O_CREAT)
    for release in (os.close, lambda twin: os.dup2(1, twin)):
        fcntl.lockf(fd, fcntl.LOCK_EX)
        os.close(os.open("/etc/passwd", os.O_RDONLY))
        release(os.dup(fd))
        in_child(lambda: fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB))


def poll():
    """As the runtime of Go does. A stranger that writes to the pipe is seen as soon as anything tells of it."""
    orders, results, parent = os.pipe(), os.pipe(), os.getpid()
    if not os.fork():
        with open(f"/proc/{parent}/fd/{os.read(orders[0], 1)[0]}", "w") as pipe:
            pipe.write("x")
        os._exit(os.write(results[1], b"x"))
    (near, far), event, epoll = os.pipe(), os.eventfd(0), select.epoll()
    for fd in (near, event):
        epoll.register(fd, select.EPOLLIN)
    for ready, make_ready in (
        (near, lambda: os.write(orders[1], bytes([far])) and os.read(results[0], 1)),
        (event, lambda: os.eventfd_write(event, 1)),
        (near, lambda: os.close(far)),
    ):
        for _ in range(TIMES):
            with open("/etc/passwd") as file, contextlib.suppress(PermissionError):
                epoll.register(file)
                sys.exit("a regular file was accepted")
            assert epoll.poll(0) == []
        make_ready()
        assert [fd for fd, _ in epoll.poll(0)] == [ready]
        os.read(ready, 8)


def threads():
    """As those of Rust do: each takes a name, and asks for its affinity."""
    prctl, cpus = ctypes.CDLL(None).prctl, os.sched_getaffinity(0)
    found = []

    def work(count):
        prctl(15, b"thread %-16d" % count)
        found.append(os.sched_getaffinity(0) == cpus)
        if count == 0:
            found.append(open("/proc/thread-self/comm").read().strip() == "thread 0")
            os.sched_setaffinity(0, {min(cpus)})
            found.append(os.sched_getaffinity(0) == {min(cpus)})

    for count in range(TIMES):
        thread = threading.Thread(target=work, args=(count,))
        thread.start()
        thread.join()
    assert found == [True] * (TIMES + 2)


def changed_output():
    """No digest outlasts a change that keeps the length."""
    with open("changed.o", "wb") as file:
        file.write(bytes(100_000))
    for count in range(1, 4):
        select.select([], [], [], 0.05)
        with open("changed.o", "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped:
            assert mapped[0] == file.read()[0] == count - 1
        with open("changed.o", "r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
            mapped[0] = count


assert os.system(f"migrate {os.getpid()} n2") == 0
globals()[sys.argv[1]]()
