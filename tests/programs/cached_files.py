"""What hosts cache of files does not show. CASE names a function; each asserts what Linux does."""
import ctypes, errno, fcntl, mmap, os, resource, socket, struct, subprocess, time

MIB = 1 << 20


def make(path, size=100):
    with open(path, "wb") as file:
        file.write(b"a" * size)
    return os.path.abspath(path)


def first_byte(path):
    fd = os.open(path, os.O_RDONLY)
    try:
        return os.read(fd, 1)
    finally:
        os.close(fd)


def settle():
    """Waits until files are old enough to be cached, and starts the cache."""
    for _ in range(250):
        os.access("/", os.F_OK)
    time.sleep(1.1)


def cache(look, *paths):
    for _ in range(12):
        for path in paths:
            look(path)
        time.sleep(0.005)


def outside(command):
    """Has the shell that has started the job run a command. Returns its status."""
    os.write(8, command.encode() + b"\n")
    return int(os.read(9, 9))


def begin_to_read(path):
    fd = os.open(path, os.O_RDONLY)
    for _ in range(6):
        os.read(fd, 65536)
    return fd


def changes_of_status():
    def set_flags(path):
        fd = os.open(path, os.O_RDONLY)
        # FS_IOC_SETFLAGS with FS_NODUMP_FL, which not every file system has.
        ctypes.CDLL(None).ioctl(fd, 0x40086602, struct.pack("l", 0x40 | 0x80000))
        os.close(fd)

    def touch(option):
        return lambda path: subprocess.run(["touch", "-chd@1000", option, path], check=True)

    def folder(name):
        os.mkdir(name)

    def link(name):
        os.symlink("target", name)

    cases = [(folder, os.listdir), (make, first_byte), (make, set_flags)]
    cases += [(kind, touch(option)) for kind in (make, folder, link) for option in ("-a", "-m")]
    cases += [(make, lambda path: os.link(path, path + "-too")), (make, lambda path: os.setxattr(path, "user.a", b"b"))]
    for number, (kind, _) in enumerate(cases):
        kind(f"case{number}")
    settle()
    times = lambda status: (status.st_atime_ns, status.st_mtime_ns, status.st_ctime_ns, status.st_nlink)
    for number, (_, change) in enumerate(cases):
        path = os.path.abspath(f"case{number}")
        cache(os.lstat, path)
        try:
            change(path)
        except OSError as error:
            assert error.errno == errno.ENOTSUP
        seen = os.lstat(path)
        assert times(seen) == times(os.fstat(os.open(path, os.O_PATH | os.O_NOFOLLOW))), number


def closed_descriptors():
    make("file")
    for _ in range(100):
        fd = os.open("file", os.O_RDONLY)
        if not os.path.islink("link"):
            os.symlink(f"/proc/self/fd/{fd}", "link")
        assert os.stat("link").st_size == 100
        os.close(fd)
        os.close(os.open("file", os.O_RDONLY))
        assert not os.path.exists("link")
        fd = os.open("file", os.O_RDONLY)
        os.close(fd)
        assert not os.path.exists("link")


def record_locks():
    path = make("file")
    settle()
    cache(first_byte, path)
    held, other = os.open(path, os.O_RDONLY), os.open(path, os.O_RDONLY)
    for _ in range(5):
        fcntl.lockf(held, fcntl.LOCK_SH)
        first_byte(path), first_byte(path)
        found = fcntl.fcntl(other, fcntl.F_OFD_GETLK, struct.pack("hhqqi", fcntl.F_WRLCK, 0, 0, 0, 0))
        assert found[0] == fcntl.F_UNLCK


def writers_that_do_not_wait():
    long, small, mapped = make("long", 8 * MIB), make("small"), make("mapped")
    settle()
    cache(first_byte, small)
    fd = begin_to_read(long)
    with open(mapped, "rb") as file:
        mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ).close()
    for path in long, small, mapped:
        assert outside(f"truncate -s 0 {path}") == 0, path
    assert os.read(fd, 1) == b"" and first_byte(small) == b""


def write_leases():
    path = make("file")
    settle()
    cache(first_byte, path)
    fcntl.fcntl(os.open(path, os.O_RDONLY), fcntl.F_SETLEASE, fcntl.F_WRLCK)


def listing_into_the_last_address():
    os.mkdir("listed")
    settle()
    cache(os.listdir, "listed")
    libc = ctypes.CDLL(None, use_errno=True)
    assert libc.getdents64(os.open("listed", os.O_RDONLY), ctypes.c_void_p(-1), 4096) == -1
    assert ctypes.get_errno() == errno.EFAULT


def holes():
    def seeks(path):
        fd, found = os.open(path, os.O_RDONLY), []
        for offset in (-1, 0, 5000, 99999, 100000, 200000):
            for whence in (os.SEEK_DATA, os.SEEK_HOLE):
                try:
                    found.append((os.lseek(fd, offset, whence), os.lseek(fd, 0, os.SEEK_CUR)))
                except OSError as error:
                    found.append(error.errno)
        os.close(fd)
        return found

    paths = [make("dense", 100000), make("sparse")]
    os.truncate("sparse", 100000)
    at_home = [seeks(path) for path in paths]
    settle()
    cache(seeks, *paths)
    assert [seeks(path) for path in paths] == at_home


def disk_space():
    """`disk` is an empty tmpfs."""
    def read(path):
        os.close(begin_to_read(path))

    def map_it(path):
        with open(path, "rb") as file:
            mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ).close()

    def replace(path):
        os.rename(make("empty", 0), path)

    os.chdir("disk")
    uses = [(first_byte, 400 << 10), (os.stat, 400 << 10), (first_byte, 2 * MIB), (read, 2 * MIB), (map_it, 2 * MIB)]
    ends = [os.unlink, replace, lambda path: outside(f"rm {path}")]
    cases = [(use, size, end) for use, size in uses for end in ends]
    paths = [make(f"case{number}", size) for number, (_, size, _) in enumerate(cases)]
    last = make("last")
    settle()
    for number, (path, (use, size, end)) in enumerate(zip(paths, cases)):
        cache(use, path)
        before = os.statvfs(".").f_bfree
        end(path)
        assert os.statvfs(".").f_bfree - before == size // 4096, number
    cache(first_byte, last)
    os.chdir("..")
    assert ctypes.CDLL(None).umount(b"disk") == 0


def other_mounts():
    path = make("disk/file")
    settle()
    cache(first_byte, path)
    assert outside("umount disk") == 0


def writers_by_mapping():
    """`top` is an overlayfs, where a process outside has mapped these files, and writes them at the command `write`."""
    os.chdir("top")
    settle()
    cache(first_byte, os.path.abspath("small"))
    fd = begin_to_read("long")
    assert outside("write") == 0
    assert first_byte(os.path.abspath("small")) == b"b" and os.read(fd, 1) == b"b"
    with open("mapped", "rb") as file:
        mapping = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
    assert outside("write") == 0
    assert mapping[:1] == b"c"


def open_until(path, refusal):
    """Opens a cached file again and again, and uses it at home a moment later."""
    try:
        while True:
            fd = os.open(path, os.O_RDONLY)
            time.sleep(0.003)
            fcntl.fcntl(fd, fcntl.F_GETFL)
            assert os.read(fd, 999) == b"a" * 100
            os.close(fd)
    except OSError as error:
        assert error.errno == refusal, error


def lost_rights():
    paths = [make(f"case{number}") for number in range(6)]
    settle()
    for path in paths:
        cache(first_byte, path)
        assert outside(f"{{ sleep .03; chmod 0 {path}; }} &") == 0
        open_until(path, errno.EACCES)
        os.chmod(path, 0o600)


def lowered_limit():
    path, limits = make("file"), resource.getrlimit(resource.RLIMIT_NOFILE)
    settle()
    for _ in range(6):
        cache(first_byte, path)
        assert outside(f"{{ sleep .03; prlimit --nofile=3: --pid {os.getpid()}; }} &") == 0
        open_until(path, errno.EMFILE)
        assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] == 3
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def late_opens():
    """Home would close a deleted file before it answers the child, while the parent's open is held up."""
    paths, _ = [make("host"), make("deputy")], os.mkfifo("wake")
    settle()
    for path, stopped in zip(paths, ["$(cat runtime)", os.getpid()]):
        if os.fork() == 0:
            os._exit(len(open("wake").read()))
        cache(first_byte, path)
        steps = f"kill -STOP {stopped}; rm {path}; : > wake; sleep 2.5; kill -CONT {stopped}"
        assert outside(f"{{ sleep .03; {steps}; }} &") == 0
        open_until(path, errno.ENOENT)
        assert os.wait()[1] == 0


def silent_host():
    """A host that answers no recall holds up no program at home, and its guest sees the change afterwards."""
    path = make("changed")
    settle()
    cache(first_byte, path)
    assert outside(f"kill -STOP $(cat runtime); timeout 9 sh -c 'printf b > {path} && mv {path} moved && cp moved {path}'; "
                   "status=$?; kill -CONT $(cat runtime); (exit $status)") == 0
    assert first_byte(path) == b"b"


def constant_changes():
    """Each look finds the last change, and no listing an entry that is gone."""
    os.mkdir("busy")
    path = make("busy/file")
    settle()
    cache(first_byte, path)
    cache(os.listdir, "busy")
    for count in range(300):
        assert outside(f"echo {count} > {path}; : > busy/{count}; [ {count} = 0 ] || rm busy/{count - 1}") == 0
        assert open(path).read() == f"{count}\n" and sorted(os.listdir("busy")) == [str(count), "file"]


def few_watches():
    """More files than home can watch, or keep open."""
    os.mkdir("many")
    paths = [make(f"many/{number}") for number in range(1500)]
    settle()
    assert all(first_byte(path) == b"a" for path in paths * 2)
    assert outside("for file in many/*; do printf b > $file; done") == 0
    assert all(first_byte(path) == b"b" for path in paths)


def huge_directory():
    count = int(os.environ["ENTRIES"])
    assert outside(f"cd disk; seq {count} | xargs touch; cd ..") == 0
    os.chdir("disk")
    settle()
    assert len(os.listdir()) == count and not os.path.exists("new")
    assert outside(": > disk/new") == 0
    assert len(os.listdir()) == count + 1 and os.path.exists("new")
    # Otherwise the last process of the mount namespace would take seconds to end.
    assert outside("find disk -type f -delete") == 0


def writes_after_shutdown():
    for how, end in (socket.SHUT_RD, 1), (socket.SHUT_WR, 0):
        ends, (told, tell) = socket.socketpair(), os.pipe()
        if os.fork() == 0:
            got = 0
            while got < 20000:
                got += len(ends[1].recv(4096))
            ends[end].shutdown(how)
            os.write(tell, b"%d" % (got + sum(map(len, iter(lambda: ends[1].recv(4096), b"")))))
            os._exit(0)
        sent = 0
        try:
            while sent < MIB:
                sent += os.write(ends[0].fileno(), b"x" * 100)
        except BrokenPipeError:
            pass
        assert sent == int(os.read(told, 99))
        os.wait()


globals()[os.environ["CASE"]]()
print("right")
