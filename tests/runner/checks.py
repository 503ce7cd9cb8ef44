"""Tests of the suites and of their runners. The gate begins with them."""
import contextlib
import io
import os
import pathlib
import re
import socket
import subprocess
import tempfile
import unittest
from unittest import mock
from xml.etree import ElementTree

import gate
import lint_scripts
import soak
import suites

NEEDS_NAMESPACES = unittest.skipIf("namespaces" in os.environ.get("HOMENODE_LACKS", ""), "it needs namespaces")


class Suites(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.rules = suites.read_rules()
        cls.tests = suites.list_tests("--run-ignored=all")

    def of(self, *sections):
        return {test for test in self.tests if suites.section_of(test, self.rules) in sections}

    def test_each_test_is_in_the_gate_or_in_the_soak(self):
        in_gate = set(suites.list_tests("-E", suites.gate_filterset(self.rules)))
        in_soak = self.of(*suites.SOAK)
        self.assertEqual(in_gate & in_soak, set())
        self.assertEqual(in_gate | in_soak, {test for test in self.tests if not test.is_ignored})

    def test_each_ignored_test_is_listed_with_its_reason(self):
        self.assertEqual(self.of(suites.BY_HAND), {test for test in self.tests if test.is_ignored})

    def test_each_file_of_tests_is_a_module_of_its_binary(self):
        for main in [*suites.ROOT.glob("*/tests/main.rs"), *suites.ROOT.glob("crates/*/tests/main.rs")]:
            files = {file.stem for file in main.parent.glob("*.rs")} | {file.parent.name for file in main.parent.glob("*/mod.rs")}
            self.assertEqual(files - {"main"}, set(re.findall(r"^mod (\w+);", main.read_text(), re.MULTILINE)), main)

    def test_each_rule_names_a_test(self):
        self.assertEqual([rule for rule in self.rules + suites.read_rules("needs.txt", None) if not any(map(rule.matches, self.tests))], [])


class Lints(unittest.TestCase):
    def test_each_unlinted_file_is_a_script(self):
        self.assertEqual(lint_scripts.unlinted() - {path for path, _ in lint_scripts.scripts(suites.ROOT)}, set())

    def test_a_script_gets_the_tools_of_its_language_and_only_tests_need_no_types(self):
        with tempfile.TemporaryDirectory() as top:
            files = {"run": "#!/usr/bin/env bash\n", "a.py": "", "tests/b": "#!/usr/bin/python3\n", "target/c.sh": ""}
            for name, text in {**files, "LICENSE": "Apache"}.items():
                pathlib.Path(top, name).parent.mkdir(exist_ok=True)
                pathlib.Path(top, name).write_text(text)
            commands = lint_scripts.commands(list(lint_scripts.scripts(pathlib.Path(top))), pathlib.Path("tools"))
        words = [[os.path.basename(word) for word in command if not str(word).startswith("-")] for command in commands]
        self.assertEqual(words, [["shellcheck", "run"], ["ruff", "check", "a.py", "b"], ["mypy", "a.py"]])


class Runners(unittest.TestCase):
    def setUp(self):
        # Not in /tmp, which an isolated test does not share.
        (suites.ROOT / "target").mkdir(exist_ok=True)
        directory = tempfile.TemporaryDirectory(dir=suites.ROOT / "target")
        self.addCleanup(directory.cleanup)
        self.directory = pathlib.Path(directory.name)

    def fake_test(self, name, script):
        program = self.directory / name
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)
        return suites.Test("fake", name, str(program), str(self.directory))

    def soak_of(self, *tests, progress=None):
        return soak.Soak(dict.fromkeys(tests, suites.ALONE), self.directory, "abc123", 2, progress)

    def run_until(self, running, is_done):
        """Runs a soak until a condition holds, as Ctrl-C would end it. Returns what it prints."""
        start = running.start_what_fits

        def start_or_stop():
            if is_done():
                raise KeyboardInterrupt
            start()

        running.start_what_fits = start_or_stop
        with contextlib.redirect_stdout(io.StringIO()) as said, self.assertRaises(KeyboardInterrupt):
            running.run(600)
        return said.getvalue()

    def test_the_soak_goes_on_after_a_failure_and_keeps_it(self):
        running = self.soak_of(self.fake_test("bad", "echo it was $SEED; exit 1"), self.fake_test("good", ":"))
        said = self.run_until(running, lambda: len(running.results) == 4)
        self.assertIn("2 passed, 2 failed", said)
        kept = [file.read_text() for file in (self.directory / "soak/failures").iterdir()]
        self.assertEqual(len(kept), 2)
        self.assertRegex(kept[0], r"(?s)^test: fake bad\ncommit: abc123\nseed: (\d+)\n.*it was \1\n$")

    def test_the_next_soak_begins_with_what_has_not_run_for_longest(self):
        tests = [self.fake_test(name, ":") for name in "abcde"]
        first = self.soak_of(*tests)
        order = list(first.waiting)
        self.run_until(first, lambda: len(first.results) == 3)
        following = list(self.soak_of(*tests).waiting)
        self.assertEqual((set(following[:2]), following[2:]), (set(order[3:]), order[:3]))

    def test_a_fresh_soak_begins_with_what_the_gate_lacks_most(self):
        sections = {self.fake_test(section, ":"): section for section in sorted(suites.SOAK)}
        order = soak.Soak(sections, self.directory, "abc123", slots=2).waiting
        self.assertEqual([test.name for test in order], ["first", "alone", "together", "campaigns"])

    def test_a_whole_soak_is_continued_and_remembers_its_failures(self):
        tests = [self.fake_test(name, f"echo {name} >> ran; [ $(wc -l < ran) != 1 ]") for name in "abc"]
        first = self.soak_of(*tests, progress=self.directory / "progress")
        self.assertIn("2 tests did not run", self.run_until(first, lambda: first.results))
        with contextlib.redirect_stdout(io.StringIO()) as said:
            second = self.soak_of(*tests, progress=self.directory / "progress")
            second.run(600)
        self.assertRegex(said.getvalue(), "2 passed, 1 failed.* 0 tests did not run")
        self.assertEqual(sorted((self.directory / "ran").read_text().split()), list("abc"))
        self.assertEqual((second.has_passed(), (self.directory / "progress").exists()), (False, False))

    def test_a_campaign_that_hangs_fails_the_soak(self):
        sections = {self.fake_test("endless", "exec sleep 9999"): suites.CAMPAIGNS}
        running = soak.Soak(sections, self.directory, "abc123", 2, self.directory / "progress")
        with mock.patch.object(soak, "CAMPAIGN_TIMEOUT_SECONDS", 1), contextlib.redirect_stdout(io.StringIO()) as said:
            running.run(600)
        self.assertIn("1 hung", said.getvalue())
        self.assertFalse(running.has_passed())

    @NEEDS_NAMESPACES
    def test_the_end_of_a_soak_ends_its_tests_without_failing_them(self):
        os.mkfifo(self.directory / "held")
        held = os.open(self.directory / "held", os.O_RDONLY | os.O_NONBLOCK)
        self.addCleanup(os.close, held)
        running = self.soak_of(self.fake_test("endless", "exec > held; setsid sleep 9999 & : > began; wait"))
        said = self.run_until(running, (self.directory / "began").exists)
        self.assertRegex(said, "unfinished .* fake endless\n0 passed, 0 failed.* 1 tests did not run")
        os.set_blocking(held, True)
        self.assertEqual(os.read(held, 1), b"")

    @NEEDS_NAMESPACES
    def test_an_isolated_test_sees_nothing_of_others(self):
        with socket.create_server(("127.0.0.1", 0)), tempfile.NamedTemporaryFile(dir="/tmp") as other:
            script = f"echo /proc/[0-9]*; tail -n +2 /proc/net/tcp; [ -e {other.name} ] || exit 7"
            done = subprocess.run([suites.ISOLATED, "sh", "-c", script], capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 7, done.stderr)
        self.assertRegex(done.stdout, r"^/proc/1 /proc/\d+\n$")

    def test_the_gate_names_the_tests_that_could_not_run(self):
        report = """<s><testcase classname="a" name="steady"/><testcase classname="a" name="b::c">
            <system-err>NOT RUN: it needs a tool</system-err></testcase></s>"""
        with contextlib.redirect_stdout(io.StringIO()) as said:
            self.assertFalse(gate.show_skipped(gate.skipped_among(ElementTree.fromstring(report))))
        self.assertEqual(said.getvalue(), "SKIPPED (required): it needs a tool\n    a b::c\n")


if __name__ == "__main__":
    unittest.main()
