"""`pytest --nebula-faults`: how faults are drawn, shrunk and repeated."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.faults.kinds import KINDS, FaultTarget, RequestFault
from nebula.testing.faults.search import SLOW, FaultDraw, parse_faults

ROOT = Path(__file__).resolve().parents[2]
ORDERS, BILLING = FaultTarget("topic", "orders"), FaultTarget("group", "billing")
SEEN = {
    ORDERS: ["Produce"] * 3,
    BILLING: ["OffsetCommit", "TxnOffsetCommit"],
    FaultTarget("group", 'it\'s a "queue"'): ["ShareAcknowledge"],
    FaultTarget("transactional_id", "w"): ["EndTxn"],
}
SUITE = """
import uuid, pytest
setups, runs = [], []

@pytest.fixture(scope="module")
def shared():
    setups.append(1)
    yield
    print("shared fixture set up", len(setups), "time, and ended")

def store(nebula, topic, **settings):
    client = nebula.client(**settings)
    client.publish(topic, None, "a", partition=0)
    assert len(list(client.consume(topic, until_end=True))) == 1

@pytest.mark.nebula_faults("lose_ack", "move_leader")
def test_duplicates(nebula):
    store(nebula, uuid.uuid4().hex, idempotence=False)

@pytest.mark.nebula_faults(False)
def test_misspelled(nebula):
    nebula.lose_ack("odrers")

def test_without_requests(nebula):
    pass

@pytest.mark.nebula_faults("lose_ack")
def test_flaky(nebula):
    store(nebula, "t")
    runs.append(1)
    assert len(runs) == 1

@pytest.mark.nebula_faults(exclude=["pause", "restart"])
class TestCorrect:
    def test_idempotent(self, nebula, shared):
        assert not vars(self)
        self.used = True
        store(nebula, "t")
"""


def pytest(folder, *arguments):
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-s",
        "-p",
        "no:cacheprovider",
        "-p",
        "nebula.testing.pytest_plugin",
    ]
    environ = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)}
    done = subprocess.run([*command, *arguments], cwd=folder, env=environ, capture_output=True, text=True, timeout=300)
    return done.stdout + done.stderr


class DrawTests(SynchronousTestCase):
    def drawn(self, seed, runs=20):
        draw = FaultDraw(seed, SEEN, KINDS)
        return [draw.next() for _ in range(runs)]

    def test_twenty_runs_cover_everything(self):
        """Broken: a bug that needs one particular fault would be found only with luck, or runs would be slow."""
        for seed in map(str, range(50)):
            runs = self.drawn(seed)
            self.assertEqual(len({fault[:2] for run in runs for fault in run}), 5 + 6 + 4 + 5)
            self.assertTrue(all(1 <= len(run) <= 3 and sum(each.kind in SLOW for each in run) <= 1 for run in runs))
        self.assertEqual(self.drawn("1"), self.drawn("1"))
        self.assertNotEqual(self.drawn("1"), self.drawn("2"))

    def test_delayed_requests(self):
        """Broken: reordering would not be found, or a late commit would fail a correct application."""
        delays = {fault for run in self.drawn("1", 100) for fault in run if fault.kind == "delay_request"}
        self.assertEqual({(each.nth, each.overtaken_by) for each in delays if each.target == ORDERS}, {(1, 2), (2, 1)})
        self.assertEqual({each.overtaken_by for each in delays if each.target != ORDERS}, {0})

    def test_printed_faults_are_parsed(self):
        """Broken: the printed command would inject other faults, or execute what it is given."""
        faults = [*(fault for run in self.drawn("1") for fault in run), RequestFault("delay_request", BILLING, 2, 1.5)]
        self.assertEqual(parse_faults("; ".join(fault.call() for fault in faults)), faults)
        for wrong in ("lose_ack(", "stop()", "restart()", "lose_ack(str(1))", "lose_ack('t', times=2)", "x = 1"):
            self.assertRaises(ValueError, parse_faults, wrong)
        self.assertIn("a name in quotes", str(self.assertRaises(ValueError, parse_faults, "lose_ack(t)")))


class PytestTests(SynchronousTestCase):
    def test_search_and_replay(self):
        """Broken: the flag would miss a bug, blame the wrong faults, or hide that it has tested nothing."""
        folder = Path(self.mktemp())
        folder.mkdir()
        (folder / "pytest.ini").touch()
        (folder / "test_orders.py").write_text(SUITE)
        printed = pytest(folder, "--nebula-faults=2")
        for expected in (
            "the 1st Produce of any topic succeeds, but its response is lost\nRepeat it:",
            'begin the test with:\n    nebula.lose_ack("*", nth=1)\n__',
            'lose_ack("odrers", nth=1): the broker received 0 Produce requests for topic odrers',
            "no fault applied to the requests of test_orders.py::test_without_requests",
            "The test then failed without faults too",
            "shared fixture set up 1 time, and ended",
            "3 failed, 2 passed",
        ):
            self.assertIn(expected, printed)
        command = printed.partition("Repeat it:\n")[2].splitlines()[0]
        self.assertIn("assert 2 == 1", pytest(folder, *shlex.split(command)[1:]))
