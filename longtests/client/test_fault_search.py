"""`pytest --nebula-faults` as a process: it finds a bug, shrinks the faults, and repeats them."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

ROOT = Path(__file__).resolve().parents[2]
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
