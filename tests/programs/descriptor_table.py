"""Seeded calls that a host answers from its table of descriptors. Prints each result, to be compared with the native run."""
import errno, fcntl, os, random, select, stat, tempfile, threading

if os.environ.get("THREADS"):
    threading.Thread(target=os.read, args=(os.pipe()[0], 1), daemon=True).start()
FIRST = os.dup(1)
os.close(FIRST)
NUMBERS = range(FIRST, FIRST + 9)


def unlinked():
    with tempfile.TemporaryFile(dir=".") as file:
        return os.dup(file.fileno())


def status(fd):
    found = os.fstat(fd)
    # The path is resolved at home.
    if stat.S_ISREG(found.st_mode) and random.random() < 0.3:
        there = os.stat(f"/proc/self/fd/{fd}")
        assert (found.st_ino, found.st_mtime_ns, found.st_ctime_ns) == (there.st_ino, there.st_mtime_ns, there.st_ctime_ns)
    return stat.S_IFMT(found.st_mode), found.st_size


def poll(fd):
    one = select.poll()
    one.register(fd, select.POLLIN)
    return [one.poll(0) for _ in range(4)]


def in_child(work):
    if not os.fork():
        try:
            os._exit(int(work()))
        except OSError as error:
            os._exit(error.errno)
    return os.wait()[1]


def lock(fd):
    return fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB) or 0


CALLS = [
    (2, lambda fd: os.open("/etc/passwd", os.O_RDONLY)),
    (1, lambda fd: os.open("named", os.O_RDONLY)),
    (1, lambda fd: os.open("named", os.O_RDWR | os.O_CREAT | os.O_TRUNC)),
    (3, lambda fd: unlinked()),
    (1, lambda fd: os.pipe2(os.O_NONBLOCK)),
    (1, lambda fd: os.eventfd(0, os.EFD_NONBLOCK)),
    (3, os.dup),
    (12, lambda fd: os.dup2(fd, random.choice(NUMBERS), random.random() < 0.5)),
    (12, os.close),
    (10, lambda fd: os.write(fd, bytes([random.randrange(99)]) + bytes(7))),
    (10, lambda fd: os.read(fd, 8)),
    (8, lambda fd: os.lseek(fd, random.randrange(3), random.randrange(3))),
    (6, lambda fd: os.ftruncate(fd, random.choice([0, 0, 5, 20]))),
    (8, status),
    (5, poll),
    (3, os.get_inheritable),
    (3, lambda fd: os.set_inheritable(fd, random.random() < 0.5)),
    (2, os.isatty),
    (0.3, lock),
    (0.3, lambda fd: in_child(lambda: lock(fd))),
    (0.3, lambda fd: in_child(lambda: os.write(fd, b"a child\0"))),
]
for seed in range(25):
    random.seed(seed)
    results = []
    for index in random.choices(range(len(CALLS)), [weight for weight, _ in CALLS], k=300):
        fd = random.choice(NUMBERS)
        try:
            results.append((index, fd, CALLS[index][1](fd)))
        except OSError as error:
            results.append((index, fd, errno.errorcode[error.errno]))
    print(seed, *results, sorted(os.listdir("/proc/self/fd")), sep="\n", flush=True)
    os.closerange(FIRST, 400)
