"""Programs that fork, end, or are told to end, with clients that they have not closed."""

from __future__ import annotations

import signal
import socket
import subprocess
import sys
import time
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker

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
CHILDREN = """
import multiprocessing, sys
from nebula import NebulaClient

def work(number):
    client.publish_later("children", "k", str(number))

client = NebulaClient(sys.argv[1])
client.publish("children", "k", "parent")
children = [multiprocessing.get_context("fork").Process(target=work, args=(n,)) for n in range(2)]
for child in children:
    child.start()
for child in children:
    child.join()
"""
ENDS = """
import sys
from nebula import NebulaClient
client = NebulaClient(sys.argv[1], linger=0.05, batch_bytes=2000)
for number in range(1000):
    client.publish_later("ends", "k", str(number))
"""
NOBODY = """
from nebula import NebulaClient
client = NebulaClient("127.0.0.1:1", delivery_timeout=0.3, first_contact=0.1)
client.publish_later("ends", "k", "v")
"""
WORKER = """
import sys
from nebula import NebulaClient
with NebulaClient(sys.argv[1], session_timeout=600.0) as client:
    for record in client.consume("orders", group="writers"):
        print(record.value.decode(), flush=True)
"""
LATE = """
import sys, time
from nebula import NebulaClient
client = NebulaClient(sys.argv[1])
client.publish_later("late", "k", "v")
print("published", flush=True)
time.sleep(60)
"""
THREADS = """
import sys, threading, time
from nebula import NebulaClient
client = NebulaClient(sys.argv[1])
thread = threading.Thread(target=client.publish_later, args=("late", "k", "from a thread"))
thread.start()
thread.join()
print("published", flush=True)
time.sleep(60)
"""

SERVER = """
import sys
from twisted.internet import protocol, reactor
from nebula.client.deferred import Client

class Web(protocol.Protocol):
    def dataReceived(self, data):
        client.publish("web", "k", data).addCallback(lambda place: self.transport.write(b"stored"))
        reactor.stop()

client = Client(reactor, sys.argv[1])
print(reactor.listenTCP(0, protocol.Factory.forProtocol(Web), interface="127.0.0.1").getHost().port, flush=True)
reactor.run()
"""


class LifetimeTests(SynchronousTestCase):
    """Each program is a process of its own, with a broker in this one."""

    def setUp(self) -> None:
        self.broker = self.enterContext(Broker(group_initial_delay=0.0))
        self.client = self.broker.client()

    def run_program(self, program: str) -> str:
        ran = subprocess.run(
            [sys.executable, "-c", program, self.broker.bootstrap],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        self.assertEqual(ran.returncode, 0, ran.stderr)
        self.assertNotIn("stored", ran.stderr)  # as when records may be lost; that a node answers slowly may be said
        return ran.stdout

    def values(self, topic: str) -> list[str]:
        return [record.text() or "" for record in self.client.consume(topic, until_end=True)]

    def test_fork(self) -> None:
        """Broken: workers of a server that was loaded before it forked would hang, lose records, or store the parent's twice."""
        said = self.run_program(FORK)
        self.assertEqual(said.split("\n")[:2], ["the reader: NEB-3017", "True"])
        self.assertEqual(
            sorted(self.values("forks")), ["child", "child again", "parent", "parent again", "parent at last"]
        )

    def test_end(self) -> None:
        """Broken: what a short script publishes would be lost at its end, without a word; so would that of its child processes."""
        self.run_program(ENDS)
        self.assertEqual(self.values("ends"), [str(number) for number in range(1000)])
        self.run_program(CHILDREN)
        self.assertEqual(sorted(self.values("children")), ["0", "1", "parent"])

    def test_nobody_takes_it(self) -> None:
        """Broken: a program whose last records could not be sent would end as if all were well."""
        ran = subprocess.run([sys.executable, "-c", NOBODY], capture_output=True, text=True, timeout=60, check=False)
        self.assertIn("1 record not stored, and the result was never checked", ran.stderr)

    def test_a_cluster_that_is_gone(self) -> None:
        """Broken: after Ctrl-C `nebula demo --keep` waits half a minute for the nodes that it has just ended."""
        patient = NOBODY.replace("delivery_timeout=0.3", "delivery_timeout=600")
        program = f"{patient}from nebula.client.session import abandon\nabandon()\n"
        ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
        self.assertEqual(ran.stderr, "")

    def start(self, program: str) -> Any:
        started = subprocess.Popen(
            [sys.executable, "-c", program, self.broker.bootstrap], stdout=subprocess.PIPE, text=True
        )
        self.addCleanup(started.stdout.close)  # type: ignore[union-attr]
        self.addCleanup(started.wait)
        self.addCleanup(started.kill)
        return started

    def test_stopped(self) -> None:
        """Broken: each restart of a worker would stop its partitions for a session's time, and what it has just published would be lost."""
        worker = self.start(WORKER)
        self.client.publish("orders", "k", "1")
        self.assertEqual(worker.stdout.readline(), "1\n")
        began = time.monotonic()
        worker.terminate()
        self.assertEqual(worker.wait(), -signal.SIGTERM, "it ends as it would have without a client")
        self.assertEqual(self.client.describe_group("writers").members, [])
        self.assertEqual(self.client.group_lag("writers")[0].metadata, "")
        self.client.publish("orders", "k", "2")
        self.assertIn("2\n", iter(self.start(WORKER).stdout.readline, ""), "it may get the first one again")
        self.assertLess(time.monotonic() - began, 500.0)
        late = [self.start(LATE), self.start(THREADS)]
        for each in late:
            each.stdout.readline()
            each.terminate()
        for each in late:
            each.wait()
        self.assertEqual(sorted(self.values("late")), ["from a thread", "v"], "as a web server publishes")

    def test_a_twisted_server_stops(self) -> None:
        """Broken: a web server that is stopped would store its last requests and answer none, so that their senders repeat them."""
        port = int(self.start(SERVER).stdout.readline())
        with socket.create_connection(("127.0.0.1", port), 30.0) as connection:
            connection.sendall(b"order")
            self.assertEqual(connection.recv(100), b"stored")
        self.assertEqual(self.values("web"), ["order"])
