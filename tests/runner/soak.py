"""soak.py TARGET MINUTES [FILTER...]: runs the tests of the soak for that time, those first that have not run for longest.
soak.py TARGET all [FILTER...]: runs each once. After an interruption the same command runs those that are left.

A filter selects tests of either suite, as for nextest. No failure is retried.
"""
import collections
import contextlib
import dataclasses
import hashlib
import json
import math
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

# The harness ends a run that hangs; this is for a test that hangs outside a run.
TIMEOUT_SECONDS, CAMPAIGN_TIMEOUT_SECONDS = 600, 3600
# Sections whose tests run one at a time, and without delays.
UNDISTURBED = (suites.FIRST, suites.ALONE, suites.CAMPAIGNS)


def load(path):
    try:
        return json.loads(path.read_text())
    except (OSError, ValueError):
        return {}


def store(path, value):
    draft = path.with_suffix(".new")
    draft.write_text(json.dumps(value, indent=0))
    draft.replace(path)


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

    def hangs(self):
        return self.seconds() > (CAMPAIGN_TIMEOUT_SECONDS if self.section == suites.CAMPAIGNS else TIMEOUT_SECONDS)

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
    # Where the results so far are kept, if each test is to run once.
    progress: pathlib.Path = None

    def __post_init__(self):
        self.history = self.target / "soak/last-run.json"
        self.history.parent.mkdir(parents=True, exist_ok=True)
        self.last_run, self.running, self.unmet = load(self.history), [], suites.unmet_needs()
        earlier = load(self.progress) if self.progress else {}
        # Each with the test, its result, and the reason of a skip or the file of a failure.
        names = set(map(str, self.sections))
        self.results = [result for result in earlier.get("results", []) if result[0] in names]
        self.began = time.monotonic() - earlier.get("seconds", 0)
        left = self.left()
        self.waiting = collections.deque(test for test in self.in_order() if str(test) in left)
        if earlier:
            print(f"continuing after {len(self.results)} tests; remove {self.progress} to begin anew")

    def left(self):
        return set(map(str, self.sections)) - {test for test, _, _ in self.results}

    def with_result(self, *meant):
        return [(test, detail) for test, result, detail in self.results if result in meant]

    def in_order(self):
        """Tests that have never run come first: the sections in their order, each shuffled."""
        last_run = {} if self.progress else self.last_run
        rank = {section: number for number, section in enumerate(suites.SOAK)}
        tests = random.sample(list(self.sections), len(self.sections))
        return sorted(tests, key=lambda test: (last_run.get(str(test), 0), rank.get(self.sections[test], 0)))

    def weight(self, section):
        return self.slots if section in UNDISTURBED else 1

    def start_what_fits(self):
        while self.waiting:
            section = self.sections[self.waiting[0]]
            if self.weight(section) + sum(self.weight(run.section) for run in self.running) > self.slots:
                return
            test = self.waiting.popleft()
            if (reason := suites.section_of(test, self.unmet)) != suites.GATE:
                self.results.append((str(test), "skipped", reason))
                continue
            self.running.append(Run(test, section, self.target))
            self.last_run[str(test)] = time.time()
            store(self.history, self.last_run)

    def finish(self, run, result):
        self.running.remove(run)
        output, detail = run.end(), ""
        if result == "passed" and (reason := re.search(r"NOT RUN: (.*)", output)):
            result, detail = "skipped", reason[1]
        print(f"{result:>10} {run.seconds():7.1f} s  {run.test}" + (detail and f": {detail}"), flush=True)
        if result in ("failed", "hung"):
            detail = self.keep(run, output)
        if result != "unfinished":
            self.results.append((str(run.test), result, detail))
        if self.progress:
            store(self.progress, {"seconds": time.monotonic() - self.began, "results": self.results})
        elif result != "skipped":
            self.waiting.append(run.test)

    def keep(self, run, output):
        name = re.sub(r"\W+", "-", f"{time.strftime('%Y%m%d-%H%M%S')} {run.test} {len(self.results)}")
        kept = self.target / f"soak/failures/{name}.txt"
        kept.parent.mkdir(exist_ok=True)
        again = f"SEED={run.seed} ./test.sh --long 5 -E 'binary_id(={run.test.binary}) and test(={run.test.name})'"
        kept.write_text(f"test: {run.test}\ncommit: {self.commit}\nseed: {run.seed}\nagain: {again}\n\n{output}")
        return str(kept)

    def run(self, seconds):
        deadline = time.monotonic() + seconds
        try:
            while time.monotonic() < deadline and (self.waiting or self.running):
                self.start_what_fits()
                time.sleep(0.02)
                for run in list(self.running):
                    status = run.process.poll()
                    if status is not None or run.hangs():
                        self.finish(run, {0: "passed", None: "hung"}.get(status, "failed"))
        finally:
            for run in list(self.running):
                self.finish(run, "unfinished")
            self.sum_up()

    def sum_up(self):
        for test, kept in self.with_result("failed", "hung"):
            print(f"FAILED: {test}\n    {kept}")
        counts = ", ".join(f"{len(self.with_result(result))} {result}" for result in ("passed", "failed", "hung"))
        reasons = [reason for _, reason in self.with_result("skipped")]
        reasons += ["the same command continues with them" if self.progress else "the time was over"] * len(self.left())
        print(f"{counts} in {(time.monotonic() - self.began) / 60:.0f} minutes; {suites.not_run(reasons)}")
        if self.progress and not self.left():
            self.progress.unlink(missing_ok=True)

    def has_passed(self):
        return not self.with_result("failed", "hung") and not (self.progress and self.left())


def main(target, minutes, *selection):
    rules = suites.read_rules()
    sections = {test: suites.section_of(test, rules) for test in suites.list_tests(*selection)}
    sections = {test: section for test, section in sections.items() if selection or section in suites.SOAK}
    if not sections:
        return f"no test is selected by {' '.join(selection)}"
    described = subprocess.run(["git", "describe", "--always", "--dirty"], capture_output=True, text=True, check=False)
    slots = int(os.environ["NEXTEST_TEST_THREADS"])
    target = pathlib.Path(target)
    progress = target / f"soak/all-{hashlib.sha256(repr(selection).encode()).hexdigest()[:8]}.json"
    soak = Soak(sections, target, described.stdout.strip() or "unknown", slots, progress if minutes == "all" else None)
    for number in signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, signal.default_int_handler)
    with contextlib.suppress(KeyboardInterrupt):
        soak.run(math.inf if minutes == "all" else 60 * float(minutes))
    return 0 if soak.has_passed() else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
