"""A program for the seeded histories of tasks. It computes, and then does what the seed in STEP says.

serial N  makes random calls on files, and prints their results
tree      prints the state of the directory
rival N   takes part in protocols that processes use to exclude each other
audit     checks what the rivals have left
"""

import fcntl
import glob
import os
import random
import signal
import stat
import sys
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

NAMES = ["a", "b", "c", "d", "d/a", "d/b", "d/e", "d/e/a", "e", "e/a", "l", "l/a"]
TIME = 10**18


def write(name: str, mode: str, text: str) -> int:
    with open(name, mode) as file:
        return file.write(text)


def replace(name: str, text: str) -> None:
    write("draft", "w", text)
    os.rename("draft", name)


def publish(name: str, text: str) -> None:
    os.makedirs("drafts/e")
    write("drafts/e/a", "w", text)
    os.link("drafts/e/a", "drafts/a")
    os.rename("drafts", name)


def make_call(chance: random.Random) -> None:
    one, other, text = chance.choice(NAMES), chance.choice(NAMES), "x" * chance.randrange(9)
    calls: list[tuple[int, Callable[[], object]]] = [
        (6, lambda: write(one, chance.choice(["w", "x", "a", "r+"]), text)),
        (3, lambda: Path(one).read_text()),
        (3, lambda: os.mkdir(one, chance.choice([0o755, 0o700]))),
        (3, lambda: os.rename(one, other)),
        (3, lambda: os.unlink(one)),
        (2, lambda: os.rmdir(one)),
        (2, lambda: replace(one, text)),
        (2, lambda: sorted(os.listdir(os.path.dirname(one) or "."))),
        (1, lambda: publish(one, text)),
        (1, lambda: os.link(one, other, follow_symlinks=False)),
        (1, lambda: os.symlink(chance.choice(["a", "d", "e/../b"]), one)),
        (1, lambda: os.chmod(one, chance.choice([0o755, 0o750]))),
        (1, lambda: os.utime(one, ns=(TIME, TIME + 1)) if os.path.isfile(one) else None),
        (1, lambda: os.truncate(one, len(text))),
        (1, lambda: os.stat(one).st_nlink if os.path.isfile(one) else None),
    ]
    [(_, call)] = chance.choices(calls, [weight for weight, _ in calls])
    try:
        print(call.__code__.co_firstlineno, one, other, call())
    except OSError as error:
        print(call.__code__.co_firstlineno, one, other, error.strerror)


def serial(chance: random.Random) -> None:
    for _ in range(chance.randrange(1, 12)):
        make_call(chance)


def tree() -> None:
    first: dict[int, Path] = {}
    for path in sorted(Path().rglob("*")):
        found = path.lstat()
        content = path.readlink() if path.is_symlink() else path.is_file() and path.read_text()
        is_dated = found.st_mtime_ns == TIME + 1
        print(path, stat.filemode(found.st_mode), first.setdefault(found.st_ino, path), is_dated, repr(content))


def claim(chance: random.Random, own: str) -> None:
    way, piece = chance.randrange(4), chance.randrange(3)
    name = f"claims/{way}-{piece}"
    write(f"own/{own}", "w", "")
    ways: list[Callable[[], object]] = [
        lambda: write(name, "x", own),
        lambda: os.mkdir(name),
        lambda: os.link(f"own/{own}", name),
        lambda: os.rename(f"queue/{piece}", name + own),
    ]
    try:
        ways[way]()
        print("claimed", name)
    except (FileExistsError, FileNotFoundError):
        pass


def count() -> None:
    with open("counter", "r+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        value = int(file.read()) + 1
        file.seek(0)
        file.write(str(value))
    print("counted", value)


def enter(chance: random.Random, own: str) -> None:
    """Whoever raises a flag and then sees no other is alone."""
    room = f"rooms/{chance.randrange(3)}"
    write(f"{room}/{own}", "w", "")
    if os.listdir(room) == [own]:
        print("entered", room)


def rival(chance: random.Random, own: str) -> None:
    signal.signal(signal.SIGUSR1, lambda *_: None)
    acts: list[Callable[[], object]] = [
        lambda: claim(chance, own),
        lambda: enter(chance, own),
        count,
        lambda: print("took", os.read(3, 4).decode().strip()),
        lambda: (write("log", "a", own + "\n"), print("logged", own)),
    ]
    chance.choice(acts)()
    # Rivals overlap.
    while time.process_time() < 0.1 + chance.random() / 10:
        pass


def audit() -> None:
    said = Counter(line for name in glob.glob("said/*") for line in Path(name).read_text().splitlines())
    lost = len(Path("killed").read_text().split())

    def told(verb: str) -> set[str]:
        return {line.split()[1] for line in said if line.startswith(verb)}

    assert max(said.values()) == 1, said
    assert 0 <= int(Path("counter").read_text()) - len(told("counted")) <= lost, said
    assert 0 <= os.lseek(3, 0, os.SEEK_CUR) // 4 - len(told("took")) <= lost, said
    log = Path("log").read_text().split()
    assert len(log) == len(set(log)) and told("logged") <= set(log) and len(log) - len(told("logged")) <= lost, log
    assert not list(Path().rglob(".homenode*"))


def main() -> None:
    kind, _, seed = os.environ["STEP"].partition(" ")
    is_there = os.readlink("/proc/self/ns/pid") != os.environ["NAMESPACE"]
    while "BURNS" in os.environ and time.process_time() < 0.08:
        pass
    print("there" if is_there else "home", file=sys.stderr)
    chance = random.Random(seed)
    steps: dict[str, Callable[[], None]] = {
        "serial": lambda: serial(chance),
        "rival": lambda: rival(chance, seed),
        "tree": tree,
        "audit": audit,
        "first": lambda: None,
    }
    steps[kind]()


main()
