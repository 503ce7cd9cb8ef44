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
FILTER = suites.ROOT / "target/nextest/needs.toml"
# The end of the last line of test.sh.
SUMMARY = suites.ROOT / "target/nextest/not-run.txt"
SHOWN_MAX = 20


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


def skipped_among(cases):
    """The reason of each test that has printed "NOT RUN: reason", by its name."""
    return {name_of(case): found[1] for case in cases if (found := re.search(r"NOT RUN: (.*)", output_of(case)))}


def show_skipped(skipped):
    """Names the tests that could not run. Returns whether optional.txt lists all reasons."""
    lines = (suites.ROOT / "tests/optional.txt").read_text().splitlines()
    optional = [line for line in lines if line and not line.startswith("#")]
    required = {reason for reason in skipped.values() if not any(re.search(known, reason) for known in optional)}
    for reason in sorted(set(skipped.values())):
        tests = sorted(name for name in skipped if skipped[name] == reason)
        tests[SHOWN_MAX:] = [f"and {len(tests) - SHOWN_MAX} more"] if tests[SHOWN_MAX:] else []
        print(f"SKIPPED ({'required' if reason in required else 'optional'}): {reason}", *tests, sep="\n    ")
    return not required


def main(selection):
    environment = dict(os.environ)
    if not selection:
        selection = ["-E", suites.gate_filterset(suites.read_rules())]
        # The harness then refuses moves by a timer and random faults.
        environment["HOMENODE_GATE"] = "1"
    skipped, unmet = {}, suites.unmet_needs()
    if unmet:
        tests = suites.list_tests(*selection)
        skipped = {str(test): why for test in tests if (why := suites.section_of(test, unmet)) != suites.GATE}
        # Unlike a further -E, this filter narrows any selection.
        FILTER.parent.mkdir(parents=True, exist_ok=True)
        profile = f"[profile.gate]\ndefault-filter = {json.dumps(suites.gate_filterset(unmet))}"
        FILTER.write_text((suites.ROOT / ".config/nextest.toml").read_text().replace("[profile.gate]", profile))
        selection = [f"--config-file={FILTER}", *selection]
    RESULTS.unlink(missing_ok=True)
    runner = f"target.'cfg(unix)'.runner=[{json.dumps(str(suites.ISOLATED))}]"
    command = ["cargo", "nextest", "run", "--workspace", "--profile=gate", "--config", runner, *selection]
    status = subprocess.run(command, cwd=suites.ROOT, env=environment, check=False).returncode
    if RESULTS.exists():
        cases = list(ElementTree.parse(RESULTS).iter("testcase"))
        show_longest(cases)
        skipped |= skipped_among(cases)
    if not show_skipped(skipped) and os.environ.get("CI") == "true":
        print("required tests could not run; provide what they need, or list the reason in tests/optional.txt")
        status = status or 1
    SUMMARY.write_text(suites.not_run(skipped.values()) if skipped else "all tests have run")
    return status


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
