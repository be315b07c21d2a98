"""Programs that use the Twisted client with other reactors, or are stopped by a signal."""

import os
import sys

from twisted.internet.utils import getProcessOutputAndValue

from tests.client.test_real_reactor import DeferredCase
from tests.support.shared_clusters import NO_GROUP_DELAYS, fresh, shared

TIER = "full"

ELSEWHERE = """
import sys
from importlib import import_module
import_module(f"twisted.internet.{sys.argv[1]}reactor").install()
from twisted.internet.defer import Deferred
from twisted.internet.task import react
from nebula.client.deferred import Client

async def main(reactor):
    client = Client(reactor, "127.0.0.1", int(sys.argv[2]))
    await client.publish(sys.argv[3], "key", "value")
    reader = await client.consume(sys.argv[3], until_end=True)
    print(type(reactor).__name__, [record.value async for record in reader])
    await client.close()

react(lambda reactor: Deferred.fromCoroutine(main(reactor)))
"""
WORKER = """
import os, signal, sys
from twisted.internet.task import react
from nebula.client.deferred import Client

async def main(reactor):
    client = Client(reactor, sys.argv[1])
    await client.publish(sys.argv[2], "key", "value")
    reader = await client.consume(sys.argv[2], until_end=sys.argv[3] == "replay")
    reader.pause()
    reactor.callLater(0, os.kill, os.getpid(), signal.SIGTERM)
    async for record in reader:
        pass
    print("the loop has ended")

react(main)
"""


class DeferredTests(DeferredCase):
    """The Deferred client, used as a Twisted program uses it."""

    async def test_any_reactor(self) -> None:
        """If this failed, a program that has chosen its reactor, as for asyncio, could not use the client."""
        cluster = shared("clients", settings=NO_GROUP_DELAYS)
        environ = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
        for name, kind in (("select", "SelectReactor"), ("asyncio", "AsyncioSelectorReactor")):
            command = ["-c", ELSEWHERE, name, str(cluster.client_address("n1")[1]), fresh("elsewhere")]
            out, err, code = await getProcessOutputAndValue(sys.executable, command, environ)
            self.assertEqual((code, out.decode()), (0, f"{kind} [b'value']\n"), err.decode())

    async def test_a_worker_is_stopped(self) -> None:
        """If this failed, a worker that is stopped in order would end with a traceback,
        or a replay would take a part for the whole."""
        cluster = shared("clients", settings=NO_GROUP_DELAYS)
        environ = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
        for kind, expected in (("worker", (0, "the loop has ended\n")), ("replay", (1, ""))):
            command = ["-c", WORKER, cluster.bootstrap, fresh("worker"), kind]
            out, err, code = await getProcessOutputAndValue(sys.executable, command, environ)
            self.assertEqual((code, out.decode()), expected, err.decode())
            self.assertEqual("ClientClosed" in err.decode(), code == 1, err.decode())
