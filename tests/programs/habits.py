"""Habits of compilers, runtimes and test runners. Each function checks its results; the test counts its round trips."""
import contextlib, ctypes, fcntl, mmap, os, select, sys, tempfile, threading

TIMES = 200


def nothing():
    pass


def in_child(work):
    if not os.fork():
        work()
        os._exit(0)
    assert os.wait()[1] == 0


def capture(before=nothing):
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
        os.umask(0o22)


def capture_after_fork():
    capture(lambda: in_child(nothing))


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


def outputs():
    """As rustc does with its object files: 20 files of 0.1 to 2 MB are written, then examined, read and mapped."""
    for count in range(1, 21):
        name, content = f"{count}.o", os.urandom(count * 100_000)
        with open(name, "wb") as file:
            file.write(content)
        for _ in range(5):
            assert os.stat(name).st_size == len(content)
            with open(name, "rb") as file:
                assert file.read() == content
        with open(name, "rb") as file:
            assert mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)[:] == content


def changed_output():
    """Neither the host's copy nor a digest outlasts a change that keeps the length."""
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
