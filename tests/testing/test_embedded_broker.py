"""`Broker` and the pytest fixture, as tests of other programs use them."""

import os
import subprocess
import sys
import threading
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient
from nebula.errors import ClientClosed
from nebula.model import StartRefused
from nebula.testing import Broker
from tests.support import ROOT

TIER = "gate"

SUITE = """
def test_publish(nebula):
    client = nebula.client()
    assert client.topics() == []
    client.publish("orders", "k12", {"order": 7})
    [record] = client.consume("orders", until_end=True)
    assert record.json() == {"order": 7}

def test_again(nebula):
    import sys
    assert nebula.client().topics() == []
    assert "@pytest_ar" not in vars(sys.modules["nebula.broker.node"]), "rewriting the server's asserts takes seconds"
"""


def left() -> tuple[set[str], int]:
    """Threads and open files of this process."""
    return {thread.name for thread in threading.enumerate()}, len(os.listdir("/proc/self/fd"))


class BrokerTests(SynchronousTestCase):
    """Real brokers in this process, whose reactors run in threads."""

    def test_one_after_the_other_and_at_once(self) -> None:
        """If this failed, tests of a blocking program could not use a real broker,
        or would see each other's records."""
        with Broker() as first, Broker() as second:
            for broker in (first, second):
                self.assertEqual(broker.client().publish("alerts", "key", "Hello")["offset"], 0)
            client = first.client()
            self.assertEqual([record.value for record in client.consume("alerts", until_end=True)], [b"Hello"])
        self.assertRaises(ClientClosed, client.topics)

    def test_nothing_is_left(self) -> None:
        """If this failed, a long test suite would run out of threads, files or room in /tmp."""
        with Broker() as first:  # what is loaded or reserved once for all
            first.client()
        before = left()
        with Broker() as broker:
            broker.client().publish("alerts", "key", "Hello")
        broker.stop()
        after = left()
        self.assertEqual(after[0] - before[0], set())  # threads of earlier tests may end meanwhile
        self.assertLessEqual(after[1], before[1] + 1)  # the socket that reserves its ports
        self.assertFalse(os.path.exists(broker.cluster.directory))

    def test_a_reactor_that_ends_early(self) -> None:
        """If this failed, now and then a suite would fail at the end of a test,
        when the reactor ended before its last wake-up was written."""
        broker = Broker().start()
        reactor = broker._reactor
        call = reactor.callFromThread

        def slow_call(act, *arguments) -> None:
            call(act, *arguments)
            if act == reactor.stop:
                broker._thread.join(10)
                reactor.wakeUp()

        self.patch(reactor, "callFromThread", slow_call)
        broker.stop()
        self.assertFalse(broker._thread.is_alive())

    def test_a_start_that_fails(self) -> None:
        """If this failed, a broker that cannot start would hang the test, or leave its thread."""
        with Broker() as running:
            broken = Broker(base=running.cluster.base)
            self.assertRaises(StartRefused, broken.start)
            self.assertFalse(broken._thread.is_alive())
            self.assertFalse(os.path.exists(broken.cluster.directory), "each try would leave 4 MB")

    def test_unittest(self) -> None:
        """If this failed, the standard library's way to use a context manager for one test would not work."""
        broker = self.enterContext(Broker())
        self.assertEqual(NebulaClient(broker.bootstrap).topics(), [])

    def test_pytest(self) -> None:
        """If this failed, `pip install` would not bring the fixture `nebula`, or tests would share its topics."""
        project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
        plugin = project["entry-points"]["pytest11"]["nebula"]
        with TemporaryDirectory() as folder:
            Path(folder, "conftest.py").write_text(
                "import pytest\npytest.register_assert_rewrite('nebula.broker')"
            )  # as if installed
            Path(folder, "test_orders.py").write_text(SUITE)
            result = subprocess.run(
                [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", plugin],
                cwd=folder,
                capture_output=True,
                text=True,
                timeout=120,
                check=False,
                env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)},
            )
        self.assertIn("2 passed", result.stdout, result.stdout + result.stderr)
