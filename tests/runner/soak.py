"""soak.py TARGET MINUTES [FILTER...]: runs the tests of the soak for that time, those first that have not run for longest.

With a filter it repeats the tests that nextest finds by it, of whichever suite. No failure is retried.
"""
import collections
import contextlib
import dataclasses
import json
import os
import pathlib
import random
import re
import signal
import subprocess
import sys
import tempfile
import time

import suites

# The harness ends a run that hangs; this is for a test that hangs outside a run. Campaigns have no timeout.
TIMEOUT_SECONDS = 1200
# Sections whose tests run one at a time, and without delays.
UNDISTURBED = (suites.FIRST, suites.ALONE, suites.CAMPAIGNS)


class Run:
    """One test while it runs."""

    def __init__(self, test, section, target):
        self.test, self.section, self.began = test, section, time.monotonic()
        self.seed = os.environ.get("SEED") or str(random.randrange(1, 1 << 31))
        self.output = tempfile.TemporaryFile()
        # Campaigns need the speed of a release build; the others gain more from assertions.
        programs = target / ("release" if section == suites.CAMPAIGNS else "debug")
        environment = dict(os.environ, SEED=self.seed, HOMENODE_BIN_DIR=str(programs))
        if section not in UNDISTURBED:
            environment["HOMENODE_DELAYS"] = self.seed
        self.process = subprocess.Popen(
            [suites.ISOLATED, test.program, "--exact", "--nocapture", test.name],
            cwd=test.directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=self.output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )

    def seconds(self):
        return time.monotonic() - self.began

    def end(self):
        """Ends the test if it still runs, and returns its output."""
        if self.process.poll() is None:
            # The wrapper cleans up when its child, and so the test's namespaces, have ended.
            pid = self.process.pid
            with contextlib.suppress(OSError):
                for child in pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                    os.kill(int(child), signal.SIGKILL)
            self.process.terminate()
            self.process.wait()
        with self.output:
            self.output.seek(0)
            return self.output.read().decode(errors="replace")


@dataclasses.dataclass
class Soak:
    sections: dict  # of each test
    target: pathlib.Path
    commit: str
    slots: int
    running: list = dataclasses.field(default_factory=list)
    counts: collections.Counter = dataclasses.field(default_factory=collections.Counter)
    failures: list = dataclasses.field(default_factory=list)

    def __post_init__(self):
        self.history = self.target / "soak/last-run.json"
        self.history.parent.mkdir(parents=True, exist_ok=True)
        try:
            self.last_run = json.loads(self.history.read_text())
        except (OSError, ValueError):
            self.last_run = {}
        self.waiting = collections.deque(self.in_order())

    def in_order(self):
        """Tests that have never run come first: the sections in their order, each shuffled."""
        rank = {section: number for number, section in enumerate(suites.SOAK)}
        tests = random.sample(list(self.sections), len(self.sections))
        return sorted(tests, key=lambda test: (self.last_run.get(str(test), 0), rank.get(self.sections[test], 0)))

    def weight(self, section):
        return self.slots if section in UNDISTURBED else 1

    def start_what_fits(self):
        while self.waiting:
            section = self.sections[self.waiting[0]]
            if self.weight(section) + sum(self.weight(run.section) for run in self.running) > self.slots:
                return
            test = self.waiting.popleft()
            self.running.append(Run(test, section, self.target))
            self.last_run[str(test)] = time.time()
            self.history.write_text(json.dumps(self.last_run, indent=0))

    def finish(self, run, result):
        self.running.remove(run)
        self.waiting.append(run.test)
        output = run.end()
        reason = re.search(r"NOT RUN: (.*)", output) if result == "passed" else None
        result = "skipped" if reason else result
        self.counts[result] += 1
        print(f"{result:>10} {run.seconds():7.1f} s  {run.test}" + (f": {reason[1]}" if reason else ""), flush=True)
        if result == "failed":
            self.keep(run, output)

    def keep(self, run, output):
        name = re.sub(r"\W+", "-", f"{time.strftime('%Y%m%d-%H%M%S')} {run.test} {len(self.failures)}")
        kept = self.target / f"soak/failures/{name}.txt"
        kept.parent.mkdir(exist_ok=True)
        again = f"SEED={run.seed} ./test.sh --long 5 -E 'binary_id(={run.test.binary}) and test(={run.test.name})'"
        kept.write_text(f"test: {run.test}\ncommit: {self.commit}\nseed: {run.seed}\nagain: {again}\n\n{output}")
        self.failures.append(f"FAILED: {run.test}\n    {kept}")

    def run(self, seconds):
        deadline = time.monotonic() + seconds
        try:
            while time.monotonic() < deadline:
                self.start_what_fits()
                time.sleep(0.02)
                for run in list(self.running):
                    status = run.process.poll()
                    if status is not None or (run.section != suites.CAMPAIGNS and run.seconds() > TIMEOUT_SECONDS):
                        self.finish(run, "passed" if status == 0 else "failed")
        finally:
            for run in list(self.running):
                self.finish(run, "unfinished")
            summary = ", ".join(f"{self.counts[result]} {result}" for result in ("passed", "failed", "skipped"))
            print(*self.failures, summary, sep="\n")


def main(target, minutes, *selection):
    rules = suites.read_rules()
    sections = {test: suites.section_of(test, rules) for test in suites.list_tests(*selection)}
    sections = {test: section for test, section in sections.items() if selection or section in suites.SOAK}
    if not sections:
        return f"no test is selected by {' '.join(selection)}"
    described = subprocess.run(["git", "describe", "--always", "--dirty"], capture_output=True, text=True, check=False)
    slots = int(os.environ["NEXTEST_TEST_THREADS"])
    soak = Soak(sections, pathlib.Path(target), described.stdout.strip() or "unknown", slots)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.suppress(KeyboardInterrupt):
        soak.run(60 * float(minutes))
    return 1 if soak.failures else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
