"""Lints the scripts that tests/unlinted.txt does not list: lint_scripts.py TARGET.

Shell scripts get shellcheck, Python files get ruff, and those outside of tests get mypy, too. The last two tools are
installed in cargo's TARGET directory.
"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TOOLS = ["ruff==0.14.0", "mypy==1.18.2"]
INTERPRETERS = {"shell": rb"#!.*\b(ba|da)?sh\b", "python": rb"#!.*\bpython3?\b"}
SUFFIXES = {".sh": "shell", ".py": "python"}


def language(path: Path) -> str | None:
    if path.suffix:
        return SUFFIXES.get(path.suffix)
    with path.open("rb") as file:
        first = file.readline(256)
    return next((name for name, pattern in INTERPRETERS.items() if re.match(pattern, first)), None)


def scripts(root: Path) -> Iterator[tuple[Path, str]]:
    """Yields each script below `root`, with its language. What tools have made is left out."""
    for directory, below, names in os.walk(root):
        made = "CACHEDIR.TAG" in names or "pyvenv.cfg" in names
        below[:] = [] if made else [name for name in below if name not in (".git", "target")]
        for path in [] if made else (Path(directory, name) for name in sorted(names)):
            if path.is_file() and (kind := language(path)):
                yield path.relative_to(root), kind


def unlinted() -> set[Path]:
    lines = (ROOT / "tests/unlinted.txt").read_text().splitlines()
    return {Path(line) for line in lines if line and not line.startswith("#")}


def commands(found: list[tuple[Path, str]], tools: Path) -> list[list[str | Path]]:
    shell = [path for path, kind in found if kind == "shell"]
    python = [path for path, kind in found if kind == "python"]
    ruff: list[str | Path] = [tools / "bin/ruff", "check", "--quiet", "--no-cache", "--line-length=120"]
    mypy: list[str | Path] = [tools / "bin/mypy", "--strict", "--follow-imports=silent", f"--cache-dir={tools}/cache"]
    return [
        *([["shellcheck", *shell]] if shell else []),
        *([[*ruff, "--select=E,F,W,B,UP", *python]] if python else []),
        # One at a time: scripts in different directories may have the same name.
        *([*mypy, path] for path in python if "tests" not in path.parts),
    ]


def install(tools: Path) -> bool:
    done = tools / " ".join(TOOLS)
    if not done.exists():
        print(f"installing {' and '.join(TOOLS)} in {tools}", flush=True)
        steps = [[sys.executable, "-m", "venv", str(tools)], [f"{tools}/bin/pip", "install", "--quiet", *TOOLS]]
        if all(subprocess.run(step, check=False).returncode == 0 for step in steps):
            done.touch()
    return done.exists()


def main() -> int:
    tools, older = Path(sys.argv[1], "linters").resolve(), unlinted()
    if not (shutil.which("shellcheck") and install(tools)):
        print("NOT RUN: the lints of scripts need the Debian packages shellcheck and python3-venv, and PyPI")
        return int(os.environ.get("CI") == "true")
    found = [(path, kind) for path, kind in scripts(ROOT) if path not in older]
    results = [subprocess.run(command, cwd=ROOT, check=False).returncode for command in commands(found, tools)]
    return int(any(results))


if __name__ == "__main__":
    sys.exit(main())
