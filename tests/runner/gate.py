"""gate.py [FILTER...]: runs the gate, or the tests that nextest finds by these arguments, and sums the run up."""
import collections
import json
import os
import re
import subprocess
import sys
from xml.etree import ElementTree

import suites

# nextest keeps it below the workspace, wherever the target directory is.
RESULTS = suites.ROOT / "target/nextest/gate/junit.xml"


def output_of(run):
    return "\n".join(run.findtext(stream, "") for stream in ("system-out", "system-err"))


def name_of(case):
    return f"{case.get('classname')} {case.get('name')}"


def show_longest(cases):
    seconds = collections.Counter()
    for case in cases:
        seconds[case.get("classname") + " " + case.get("name").partition("::")[0]] += float(case.get("time", 0))
    for name, took in seconds.most_common(8):
        print(f"{took:6.0f} s  {name}")


def show_skipped(cases):
    """Names the tests that have printed "NOT RUN: reason". Returns whether optional.txt lists all reasons."""
    lines = (suites.ROOT / "tests/optional.txt").read_text().splitlines()
    optional = [line for line in lines if line and not line.startswith("#")]
    skipped = collections.defaultdict(list)
    for case in cases:
        for reason in set(re.findall(r"NOT RUN: (.*)", output_of(case))):
            skipped[reason].append(name_of(case))
    required = [reason for reason in skipped if not any(re.search(known, reason) for known in optional)]
    for reason, tests in sorted(skipped.items()):
        print(f"SKIPPED ({'required' if reason in required else 'optional'}): {reason}", *sorted(tests), sep="\n    ")
    return not required


def main(selection):
    environment = dict(os.environ)
    if not selection:
        selection = ["-E", suites.gate_filterset(suites.read_rules())]
        # The harness then refuses moves by a timer and random faults.
        environment["HOMENODE_GATE"] = "1"
    RESULTS.unlink(missing_ok=True)
    runner = f"target.'cfg(unix)'.runner=[{json.dumps(str(suites.ISOLATED))}]"
    command = ["cargo", "nextest", "run", "--workspace", "--profile=gate", "--config", runner, *selection]
    status = subprocess.run(command, cwd=suites.ROOT, env=environment, check=False).returncode
    if RESULTS.exists():
        cases = list(ElementTree.parse(RESULTS).iter("testcase"))
        show_longest(cases)
        are_optional = show_skipped(cases)
        if not are_optional and os.environ.get("CI") == "true":
            return "required tests could not run; provide what they need, or list the reason in tests/optional.txt"
    return status


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
