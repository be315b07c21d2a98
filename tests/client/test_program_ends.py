"""Programs that exit or get a signal while they have open clients."""

import signal
import socket
import time

from tests.client.test_lifetime import LifetimeCase

TIER = "full"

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
HUNG_UP = """
import os, signal, sys
from twisted.internet import task
from nebula.client.deferred import Client

def main(reactor):
    def handle(record):
        if record.offset == 9:
            reactor.callLater(0, os.kill, os.getpid(), signal.SIGHUP)
    return Client(reactor, sys.argv[1]).run(handle, "orders", group="g")

signal.signal(signal.SIGHUP, signal.SIG_DFL)
task.react(main)
"""


class LifetimeTests(LifetimeCase):
    """Each program is a process of its own, with a broker in this one."""

    def test_end(self) -> None:
        """If this failed, the records of a short script or of its child processes would be lost silently at its
        exit."""
        self.run_program(ENDS)
        self.assertEqual(self.values("ends"), [str(number) for number in range(1000)])
        self.run_program(CHILDREN)
        self.assertEqual(sorted(self.values("children")), ["0", "1", "parent"])

    def test_stopped(self) -> None:
        """If this failed, each restart of a worker would stop its partitions for a session's time, and what it has just
        published would be lost."""
        worker = self.start(WORKER)
        self.client.publish("orders", "k", "1")
        self.assertEqual(worker.stdout.readline(), "1\n")
        started_at = time.monotonic()
        worker.terminate()
        self.assertEqual(worker.wait(), -signal.SIGTERM, "it ends as it would have without a client")
        self.assertEqual(self.client.describe_group("writers").members, [])
        self.assertEqual(self.client.group_lag("writers")[0].metadata, "")
        self.client.publish("orders", "k", "2")
        self.assertIn("2\n", iter(self.start(WORKER).stdout.readline, ""), "it may get the first one again")
        self.assertLess(time.monotonic() - started_at, 500.0)
        late = [self.start(LATE), self.start(THREADS)]
        for process in late:
            process.stdout.readline()
            process.terminate()
        for process in late:
            process.wait()
        self.assertEqual(sorted(self.values("late")), ["from a thread", "v"], "as a web server publishes")

    def test_a_twisted_worker_gets_sighup(self) -> None:
        """If this failed, a worker whose terminal is closed would not commit its finished records."""
        self.client.publish_many("orders", [("k", str(number)) for number in range(10)])
        self.run_program(HUNG_UP)
        self.assertEqual(sum(self.client.group_offsets("g").values()), 10)

    def test_a_twisted_server_stops(self) -> None:
        """If this failed, a web server that is stopped would store its last requests and answer none,
        so that their senders repeat them."""
        port = int(self.start(SERVER).stdout.readline())
        with socket.create_connection(("127.0.0.1", port), 30.0) as connection:
            connection.sendall(b"order")
            self.assertEqual(connection.recv(100), b"stored")
        self.assertEqual(self.values("web"), ["order"])
