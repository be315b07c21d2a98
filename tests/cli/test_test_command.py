"""`nebula test` with tests in Go, JavaScript and Java, and with commands that misbehave."""

import shlex
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.system.interop import go_program, java_programs
from tests.system.interop.test_kafkajs import STORY, packages

TIER = "full"
NEEDS = ("go", "java", "node")


def nebula_test(*arguments):
    command = [sys.executable, "-c", "from nebula.cli.main import main; main()", "test", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=900)
    return done.returncode, done.stdout + done.stderr


class LanguageTests(SynchronousTestCase):
    """Broken: the command would miss a duplicate, print a useless replay, or blame a correct program."""

    def check(self, *program):
        status, printed = nebula_test("--faults=1", "--kind=lose_ack", "--", *program, "plain")
        self.assertEqual(status, 1, printed)
        self.assertIn("an order is stored twice", printed)
        self.assertIn("the records at offset 0 of orders-0 were stored again, at offset 1", printed)
        replay = shlex.split(printed.partition("Repeat it:\n")[2].splitlines()[0])[2:]
        self.assertIn("an order is stored twice", nebula_test(*replay)[1])
        status, printed = nebula_test(*replay[:-1], "idempotent")
        self.assertEqual(status, 0, printed)

    def test_go(self):
        """franz-go."""
        self.check(go_program.program("orders"))
        status, printed = nebula_test("--faults=3", "--", go_program.program("orders"), "idempotent")
        self.assertEqual(status, 0, printed)
        self.assertRegex(printed, r"nebula: \d faults injected in 3 runs")

    def test_node(self):
        """kafkajs."""
        self.check("env", f"NODE_PATH={packages()}", "node", str(STORY.with_name("orders.js")))

    def test_java(self):
        """Kafka's own client."""
        self.check(*java_programs.program(java_programs.with_program("Orders"), "Orders"))


class OutcomeTests(SynchronousTestCase):
    def test_nothing_is_tested(self):
        """Broken: a command that has had no fault would pass, or bad arguments would end in a traceback."""
        for arguments, expected_status, text in (
            (["true"], 1, "no fault was injected"),
            (["false"], 1, "This was the run without faults"),
            (['--replay=lose_ack("t")', "true"], 1, "never happened"),
            (["--timeout=0.2", "sleep", "600"], 1, "has not ended within 0.2 s"),
            (["--replay=stop()", "true"], 2, "is not a call of"),
            (["--max-pause=0", "true"], 2, "the longest pause"),
            (["no-such-program"], 2, "not a program"),
        ):
            status, printed = nebula_test(*arguments)
            self.assertEqual(status, expected_status, printed)
            self.assertIn(text, printed)
