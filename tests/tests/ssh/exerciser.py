"""A random file system exerciser for two sides at once: exerciser.py prepare|job|home|check SEED [exact|fetched|sound]

Each side makes seeded calls on names of its own, in directories that both use, and counts in shared files under a lock. `check`
repeats the calls in a plain directory, and compares.
"""
import contextlib, fcntl, hashlib, os, random, stat, sys, tempfile, time

PREPARED, CALLS = 200, 4000
command, seed = sys.argv[1:3]


def call(side, number):
    draw = random.Random(f"{seed} {side} {number}")
    name = lambda: draw.choice(["a/", "b/", f"a/{side}-d/", f"b/{side}-d/", f"a/{side}-e/"]) + f"{side}-{draw.randrange(8)}"
    directory = lambda: draw.choice(["a/", "b/"]) + side + draw.choice(["-d", "-e"])
    path, other, size = name(), name(), draw.randrange(draw.choice([100, 100, 5000, 400_000]))

    def write(path, mode, offset=0):
        with open(path, mode, 0, opener=lambda path, flags: os.open(path, flags | os.O_NOFOLLOW, 0o644)) as file:
            file.seek(offset)
            for _ in range(3):
                file.write(draw.randbytes(size // 3))

    def replace():
        write(path + ".new", "wb")
        os.rename(path + ".new", path)

    calls = [lambda: write(path, "wb"), lambda: write(path, "ab"), lambda: write(path, "r+b", draw.randrange(300_000)), replace] * 2
    calls += [lambda: os.truncate(path, size), lambda: os.rename(path, other), lambda: os.link(path, other, follow_symlinks=False)]
    calls += [lambda: os.remove(path), lambda: os.symlink("nowhere", path), lambda: os.chmod(path, 0o600 | size % 0o100)]
    calls += [lambda: os.mkdir(directory()), lambda: os.rmdir(directory()), lambda: os.rename(directory(), directory())]
    with contextlib.suppress(OSError):
        draw.choice(calls)()


def count_together(side):
    with open("shared.lock") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with open("shared.count", "r+") as count, open("shared.log", "a") as log:
            number = int(count.read())
            count.seek(0)
            count.write(f"{number + 1:9}")
            print(side, file=log)


def prepare():
    for directory in "ab":
        os.mkdir(directory)
    for name, text in ("shared.lock", ""), ("shared.count", "0"), ("shared.log", ""), ("job.calls", ""), ("home.calls", ""):
        with open(name, "w") as file:
            file.write(text)
    for number in range(PREPARED):
        call("job", number), call("home", number)


def play(side):
    print("begun", file=sys.stderr, flush=True)
    for number in range(PREPARED, CALLS):
        call(side, number)
        with open(side + ".calls", "ab", 0) as calls:
            calls.write(b".")
        if number % 500 == 0:
            count_together(side)
        if os.path.exists("over"):
            break
        time.sleep(0.002)


def describe(path):
    found = os.lstat(path)
    if not stat.S_ISREG(found.st_mode):
        return found.st_mode, None
    with open(path, "rb") as file:
        return found.st_mode, hashlib.sha1(file.read()).hexdigest()


def tree(side):
    paths = (os.path.join(top, name) for root in "ab" for top, directories, files in os.walk(root) for name in directories + files)
    return {path: describe(path) for path in paths if side + "-" in path}


def model(side, numbers):
    """Returns the trees of a plain directory after so many calls."""
    here, trees = os.getcwd(), []
    with tempfile.TemporaryDirectory() as plain:
        os.chdir(plain)
        prepare()
        for number in range(max(numbers) + 1):
            if number in numbers:
                trees.append(tree(side))
            call(side, PREPARED + number)
        os.chdir(here)
    return trees


def check(how):
    made = {side: os.path.getsize(side + ".calls") for side in ("job", "home")}
    assert [tree("home")] == model("home", [made["home"]])
    with open("shared.log") as log, open("shared.count") as count:
        lines, number = log.read().split(), int(count.read())
    assert lines.count("home") == len([it for it in range(PREPARED, PREPARED + made["home"]) if it % 500 == 0])
    found = tree("job")
    finished = {path: file for path, file in found.items() if os.lstat(path).st_mtime > 1}
    if how == "exact":
        assert [finished] == model("job", [made["job"]]) and number == len(lines)
    elif how == "fetched":
        # The job was killed within a call.
        before, after = model("job", [made["job"], made["job"] + 1])
        for path in (set(before) | set(after) | set(found)) - (set(found) - set(finished)):
            assert found.get(path) in (before.get(path), after.get(path)) or path.endswith(".new"), path
    else:
        # Home lacks some calls, and their count may be among those.
        contents = {content for files in model("job", range(min(made["job"] + 1000, CALLS))) for _, content in files.values()}
        for path, (_, content) in finished.items():
            assert content is None or content in contents, path
    print(len(finished), "files are right after", made, "calls")


{"prepare": prepare, "check": lambda: check(sys.argv[3])}.get(command, lambda: play(command))()
