"""A user who works beside a job: working_user.py prepare|job|home|check SEED

Both sides take seeded steps in one repository: they commit, ask git for its status, and compile with one ccache. Home
also saves notes, which the job follows by inotify alone. `check` accepts only what two native processes could have
left.
"""

import ctypes
import os
import random
import select
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

STEPS, NOTES, SOURCES = 60, 4, 12
CLOSED_OR_MOVED_IN = 0x88
command, seed = sys.argv[1:3]
os.environ.update(CCACHE_DIR=os.path.abspath("ccache"), GIT_COMMITTER_NAME="user", EMAIL="user@example.org")


def run(*words: str, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(words, env=os.environ | variables, capture_output=True, text=True, check=False)


def succeed(*words: str) -> str:
    done = run(*words, GIT_AUTHOR_NAME="user")
    assert done.returncode == 0, done
    return done.stdout


def record(name: str, line: str) -> None:
    with open(f"records/{name}", "a", encoding="ascii") as file:
        print(line, file=file)


def recorded(name: str) -> list[str]:
    return [line for path in Path("records").glob(name) for line in path.read_text().splitlines()]


def commit(mark: str) -> None:
    """A lock of the other side may refuse it. The author tells commits apart: their messages share a file."""
    words = "git -C repo commit -q --allow-empty --allow-empty-message -m next".split()
    if run(*words, GIT_AUTHOR_NAME=mark).returncode == 0:
        record(f"commits-{command}", mark)


def compile_one(number: int) -> None:
    succeed("ccache", "gcc", "-c", f"sources/{number}.c", "-o", f"objects/{command}-{number}.o")
    record(f"compiled-{command}", str(number))


def save(note: Path, text: str, is_atomic: bool) -> None:
    written = note.with_suffix(".swap") if is_atomic else note
    written.write_text(text)
    written.rename(note)


def follow(events: int) -> None:
    """Copies each note when inotify names it, until the note `over` comes."""
    while select.select([events], [], [], 120)[0]:
        data, at = os.read(events, 1 << 16), 0
        while at < len(data):
            size = struct.unpack_from("I", data, at + 12)[0]
            name = data[at + 16 : at + 16 + size].rstrip(b"\0").decode()
            at += 16 + size
            if name == "over":
                return
            if name.isdigit():
                Path("copies", name).write_text(Path("repo/notes", name).read_text())
    os.abort()


def work() -> None:
    draw = random.Random(f"{seed} {command}")
    for step in range(STEPS):
        time.sleep(draw.expovariate(draw.choice([10, 100])))
        kind = draw.choice(["commit", "status", "compile"] + ["save"] * 2 * (command == "home"))
        if kind == "commit":
            commit(f"{command}-{step}")
        elif kind == "status":
            succeed("git", "-C", "repo", "status")
        elif kind == "compile":
            compile_one(draw.randrange(SOURCES))
        else:
            save(Path(f"repo/notes/{draw.randrange(NOTES)}"), f"step {step}\n", draw.random() < 0.5)


def prepare() -> None:
    for name in "repo/notes", "copies", "records", "sources", "objects":
        os.makedirs(name)
    for number in range(NOTES):
        for place in "repo/notes", "copies":
            Path(f"{place}/{number}").write_text("first\n")
    for number in range(SOURCES):
        Path(f"sources/{number}.c").write_text(f"int value{number} = {seed};\n")
    for words in "init -q", "add .", "commit -q -m first":
        succeed("git", "-C", "repo", *words.split())


def check() -> None:
    authors = succeed("git", "-C", "repo", "log", "--format=%an").split()
    assert sorted(authors) == sorted(["user", *recorded("commits-*")]), authors
    assert recorded("commits-job") and recorded("commits-home")
    succeed("git", "-C", "repo", "fsck", "--no-dangling")
    for copy in Path("copies").iterdir():
        assert copy.read_text() == Path("repo/notes", copy.name).read_text(), copy
    counts = dict(line.split() for line in succeed("ccache", "--print-stats").splitlines())
    counted = sum(int(counts[name]) for name in ("cache_miss", "direct_cache_hit", "preprocessed_cache_hit"))
    assert counted == len(recorded("compiled-*")), counts
    for made in Path("objects").iterdir():
        assert succeed("nm", str(made)).split()[-1] == "value" + made.stem.split("-")[1], made
    assert not [*Path().rglob("*conflict*"), *Path("repo").rglob("*.lock")]


if command == "job":
    libc = ctypes.CDLL(None)
    watcher = threading.Thread(target=follow, args=[descriptor := libc.inotify_init()])
    assert libc.inotify_add_watch(descriptor, b"repo/notes", CLOSED_OR_MOVED_IN) > 0
    watcher.start()
    print("begun", flush=True)
    work()
elif command == "home":
    try:
        work()
    finally:
        Path("repo/notes/over").touch()
else:
    {"prepare": prepare, "check": check}[command]()
