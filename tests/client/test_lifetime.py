"""Programs that fork, exit or get a signal while they have open clients."""

import subprocess
import sys
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker

TIER = "gate"

FORK = """
import os, sys
from concurrent.futures import Future
from nebula import NebulaClient
from nebula.errors import MadeBeforeFork

client = NebulaClient(sys.argv[1])
client.publish("forks", "k", "parent")
records = client.consume("forks")
next(records)
pending = client.publish_later("forks", "k", "parent again")
child = os.fork()
if not child:
    client.publish("forks", "k", "child")
    assert client.publish_later("forks", "k", "child again").result(20)
    try:
        next(records)
    except MadeBeforeFork as error:
        print("the reader:", error.code, flush=True)
    if not pending.done() or pending.exception() is None:
        pending.result(20)  # it was settled before the fork
    with client:
        print(sum(1 for _ in client.consume("forks", until_end=True)) >= 3, flush=True)
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
pending.result(20)
client.publish("forks", "k", "parent at last")
"""
NOBODY = """
from nebula import NebulaClient
client = NebulaClient("127.0.0.1:1", delivery_timeout=0.3, first_contact=0.1)
client.publish_later("ends", "k", "v")
"""


class LifetimeCase(SynchronousTestCase):
    """The fixture of `LifetimeTests`, here and in `test_program_ends`."""

    def setUp(self) -> None:
        self.broker = self.enterContext(Broker(group_initial_delay=0.0))
        self.client = self.broker.client()

    def run_program(self, program: str) -> str:
        result = subprocess.run(
            [sys.executable, "-c", program, self.broker.bootstrap],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertNotIn("stored", result.stderr)  # as when records may be lost; that a node answers slowly may be said
        return result.stdout

    def values(self, topic: str) -> list[str]:
        return [record.text() or "" for record in self.client.consume(topic, until_end=True)]

    def start(self, program: str) -> Any:
        started = subprocess.Popen(
            [sys.executable, "-c", program, self.broker.bootstrap], stdout=subprocess.PIPE, text=True
        )
        self.addCleanup(started.stdout.close)  # type: ignore[union-attr]
        self.addCleanup(started.wait)
        self.addCleanup(started.kill)
        return started


class LifetimeTests(LifetimeCase):
    """Each program is a process of its own, with a broker in this one."""

    def test_fork(self) -> None:
        """If this failed, workers of a server that was loaded before it forked would hang, lose records,
        or store the parent's twice."""
        output = self.run_program(FORK)
        self.assertEqual(output.split("\n")[:2], ["the reader: NEB-3017", "True"])
        self.assertEqual(
            sorted(self.values("forks")), ["child", "child again", "parent", "parent again", "parent at last"]
        )

    def test_undeliverable_records(self) -> None:
        """If this failed, a program whose last records could not be sent would end as if all were well."""
        result = subprocess.run([sys.executable, "-c", NOBODY], capture_output=True, text=True, timeout=60, check=False)
        self.assertIn("1 record not stored, and the result has not been checked", result.stderr)

    def test_a_cluster_that_is_gone(self) -> None:
        """If this fails, after Ctrl-C `nebula demo --keep` waits half a minute for the nodes that it has just ended."""
        patient = NOBODY.replace("delivery_timeout=0.3", "delivery_timeout=600")
        program = f"{patient}from nebula.client.session import abandon_sessions\nabandon_sessions()\n"
        result = subprocess.run(
            [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False
        )
        self.assertEqual(result.stderr, "")
