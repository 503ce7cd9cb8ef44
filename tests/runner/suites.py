"""Which test belongs to which suite. tests/soak.txt names those of the soak; all others are the gate."""
import collections
import dataclasses
import json
import os
import pathlib
import re
import subprocess

ROOT = pathlib.Path(__file__).resolve().parents[2]
ISOLATED = ROOT / "tests/runner/isolated"
GATE, BY_HAND = "gate", "by hand"
# The sections of soak.txt that the soak runs, in the order of its first run: the gate has the least of the first.
FIRST, ALONE, TOGETHER, CAMPAIGNS = SOAK = ("first", "alone", "together", "campaigns")


@dataclasses.dataclass(frozen=True)
class Rule:
    """A line of soak.txt: two patterns in which * stands for any text."""
    section: str
    binary: str
    test: str

    def matches(self, test):
        pairs = (self.binary, test.binary), (self.test, test.name)
        return all(re.fullmatch(".*".join(map(re.escape, pattern.split("*"))), text) for pattern, text in pairs)

    def filterset(self):
        return f"(binary_id(#{self.binary}) and test(#{self.test}))"


@dataclasses.dataclass(frozen=True)
class Test:
    binary: str
    name: str
    program: str
    directory: str
    is_ignored: bool = False

    def __str__(self):
        return f"{self.binary} {self.name}"


def read_rules(name="soak.txt", sections=(*SOAK, BY_HAND, GATE)):
    rules, section = [], None
    for number, line in enumerate((ROOT / "tests" / name).read_text().splitlines(), 1):
        line = line.partition("#")[0].strip()
        if line.startswith("[") and (not sections or line[1:-1] in sections):
            section = line[1:-1]
        elif section and len(line.split()) > 1:
            binary, *tests = line.split()
            if binary.startswith("::"):
                binary, tests = "homenode-tests::all", [f"{binary[2:]}::{test}" for test in tests]
            rules += [Rule(section, binary, test) for test in tests]
        elif line:
            raise SystemExit(f"tests/{name}, line {number}: expected a known [section], or a binary and its tests")
    return rules


def unmet_needs():
    """The rules of needs.txt for what test.sh has found missing. The section of each is the reason, in words."""
    rules, text = read_rules("needs.txt", None), (ROOT / "tests/needs.txt").read_text()
    return [
        dataclasses.replace(rule, section=f"it needs {lack}")
        for lack in os.environ.get("HOMENODE_LACKS", "").split()
        for rule in rules
        if rule.section == (lack if f"[{lack}]" in text else "namespaces")
    ]


def not_run(reasons):
    """One line about tests that could not run, given the reason of each."""
    counts = collections.Counter("it needs root" if re.search(r"needs? root", reason) else reason for reason in reasons)
    return f"{sum(counts.values())} tests did not run" + "".join(f"; {count}: {reason}" for reason, count in counts.most_common())


def section_of(test, rules):
    """The first rule that matches decides."""
    return next((rule.section for rule in rules if rule.matches(test)), GATE)


def gate_filterset(rules):
    exceptions = [rule.filterset() for rule in rules if rule.section == GATE]
    return " or ".join([*exceptions, "not (" + " or ".join(rule.filterset() for rule in rules) + ")"])


def list_tests(*selection):
    """The tests that nextest selects by these arguments."""
    command = ["cargo", "nextest", "list", "--workspace", "--cargo-quiet", "--message-format=json", *selection]
    listed = json.loads(subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout)
    return [
        Test(binary, name, suite["binary-path"], suite["cwd"], case["ignored"])
        for binary, suite in listed["rust-suites"].items()
        for name, case in suite.get("testcases", {}).items()
        if case["filter-match"]["status"] == "matches"
    ]
