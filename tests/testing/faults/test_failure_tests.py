"""`pytest --nebula-faults` on the example applications and on the manual's example, with xdist and with asyncio."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support import ROOT

TIER = "full"

ASYNCIO = """
import aiokafka, pytest

@pytest.mark.asyncio
@pytest.mark.nebula_faults("lose_ack")
@pytest.mark.parametrize("idempotent", [True, False])
async def test_publish(nebula, idempotent):
    async with aiokafka.AIOKafkaProducer(bootstrap_servers=nebula.bootstrap, enable_idempotence=idempotent) as producer:
        await producer.send_and_wait("t", b"a")
    assert len(list(nebula.client().consume("t", until_end=True))) == 1
"""
STYLES = """
import kafka, pytest

pytestmark = pytest.mark.nebula_faults("lose_ack")

def count(nebula):
    return len(list(nebula.client().consume("t", until_end=True)))

@pytest.fixture
def published(nebula):
    nebula.client(idempotence=False).publish("t", None, "a")

def test_in_a_fixture(nebula, published):
    assert count(nebula) == 1

def test_subtest(nebula, subtests):
    nebula.client(idempotence=False).publish("t", None, "a")
    with subtests.test():
        assert count(nebula) == 1

def test_dynamic(request):
    request.getfixturevalue("published")

def test_own_check(nebula):
    nebula.check_faults()
    nebula.client().publish("t", None, "a")

@pytest.mark.nebula_faults("delay_request")
@pytest.mark.xdist_group("producers")
def test_no_retry(nebula):
    nebula.client().create_topic("t", 1)
    producer = kafka.KafkaProducer(bootstrap_servers=nebula.bootstrap, retries=0, enable_idempotence=False)
    producer.send("t", b"a")
    producer.close()
    assert count(nebula) == 1

@pytest.mark.nebula_replay('lose_ack("t", nth=1)')
@pytest.mark.nebula_faults(False)
def test_marked(nebula, published):
    assert count(nebula) == 2

@pytest.mark.nebula_replay('lose_ack("odrers")')
def test_misspelled_topic(nebula):
    nebula.check_faults()

@pytest.mark.nebula_replay
def test_empty_marker(nebula):
    pass

@pytest.fixture
def closing(nebula):
    yield
    nebula.lose_ack("at-close")

def test_fault_in_teardown(closing):
    pass

@pytest.mark.nebula_replay("")
def test_marker_without_faults(nebula):
    pass

@pytest.mark.nebula_replay('lose_ack("t")')
def test_marker_without_the_fixture():
    pass
"""


def pytest(folder, *arguments):
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--show-capture=no", *arguments]
    result = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=1200)
    return f"{result.stdout}{result.stderr}exit status {result.returncode}"


class FailureTests(SynchronousTestCase):
    def folder_with(self, name, text):
        folder = Path(self.mktemp())
        folder.mkdir()
        (folder / "pytest.ini").touch()
        (folder / name).write_text(text)
        return folder

    def test_each_bug_is_found(self):
        """If this failed, the flag would miss a typical bug with one of the two clients,
        or blame more faults than it needs."""
        printed = pytest(ROOT, "examples/faults", "--nebula-faults=20", "-k", "buggy")
        self.assertIn("12 failed", printed)
        commands = re.findall(r"--nebula-replay (.*)", printed)
        self.assertEqual([command.count(";") <= 1 for command in commands], [True] * 12, printed)

    def test_corrected_applications_pass(self):
        """If this failed, a fault would do what no cluster does, or an example would teach a wrong correction."""
        printed = pytest(ROOT, "examples/faults", "--nebula-faults=2", "-k", "corrected")
        self.assertIn("12 passed", printed)
        self.assertNotIn("no fault applied", printed)

    def test_xdist_and_asyncio(self):
        """If this failed, the runs of a worker would not be reported, or an async test could not be repeated."""
        printed = pytest(self.folder_with("test_async.py", ASYNCIO), "-n", "2", "--nebula-faults=2")
        self.assertIn("1 failed, 1 passed", printed)
        self.assertIn('nebula.lose_ack("t", nth=1)', printed)
        self.assertIn("in 3 runs of 2 tests", printed)

    def test_styles_of_tests(self):
        """If this failed, some way of writing a test would get a false alarm, no faults,
        or a report that does not repeat its failure."""
        printed = pytest(self.folder_with("test_styles.py", STYLES), "-n1", "--dist=loadgroup", "--nebula-faults=1")
        for expected in (
            """mark the test with:\n    @pytest.mark.nebula_replay('lose_ack("t", nth=1)')""",
            "pytest test_styles.py::test_subtest --nebula-replay",
            "test_styles.py::test_dynamic: no fault for client nebula-client at Metadata of topic t",
            "Produce of topic t never arrives\nRepeat it:\n    pytest test_styles.py::test_no_retry --nebula-replay",
            "received 0 Produce requests for topic odrers",
            "the marker nebula_replay: pass one string",
            "the marker nebula_replay: name at least one fault",
            "the marker nebula_replay has injected no fault",
            "received 0 Produce requests for topic at-close",
            " 4 passed",
        ):
            self.assertIn(expected, printed)

    def test_options_without_an_effect(self):
        """If this failed, a run without any fault would look like proof that the application tolerates the faults."""
        tests = "def test_plain(): pass\ndef test_uses(nebula): nebula.client().publish('t', 'k', 'v')"
        folder, replay = self.folder_with("test_options.py", tests), '--nebula-replay=lose_ack("t")'
        for workers in ("-n0", "-n1"):
            printed = pytest(folder, workers, replay, "-k", "plain")
            self.assertIn("no test has used a test broker", printed)
            self.assertIn("exit status 1", printed)
            self.assertIn("exit status 0", pytest(folder, workers, replay))
        printed = pytest(folder, "--nebula-seed=3", "-k", "plain")
        self.assertIn("--nebula-seed has no effect", printed)
        self.assertIn("exit status 0", printed)

    def test_the_manual(self):
        """If this failed, a reader of the page would not find the bug, or its correction would not work."""
        program, output, correction, *_others = re.findall(
            r"```\w+\n(.*?)```", (ROOT / "docs/failure-tests.md").read_text(), re.S
        )
        folder = self.folder_with("test_billing.py", program)
        printed = pytest(folder, "--nebula-faults=20")
        self.assertIn("of orders-2 were delivered again", printed)
        command = shlex.split(re.findall(r"    pytest (.*)", output)[0])
        self.assertIn("1', 'order 2'] == ['order 1', 'order 2']", pytest(folder, *command))
        (folder / "test_billing.py").write_text(
            program.replace("            charges.append(order.text())\n", correction)
        )
        self.assertIn("1 passed", pytest(folder, "--nebula-faults=3"))
        nothing_left = 'lose_ack(group="billing", nth=2); fail_commit("billing", nth=2)'  # it restarts after its end
        self.assertIn("1 passed", pytest(folder, "--nebula-replay", nothing_left))
