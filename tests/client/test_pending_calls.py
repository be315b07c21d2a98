"""`close` fails the calls that wait for a timer, as a call does between two attempts."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient, aio, deferred
from nebula.client.core.connections.cluster import Cluster
from nebula.errors import ClientClosed

TIER = "quick"

PATIENCE = 30.0
TIMEOUT = 2 * PATIENCE


class CloseTests(SynchronousTestCase):
    def setUp(self):
        self.sleeping = threading.Event()

        async def retried(cluster, *_args):
            self.sleeping.set()
            await cluster.loop.sleep(TIMEOUT)

        self.patch(Cluster, "retried", retried)

    def test_blocking(self):
        """If this failed, a thread would wait for its whole timeout after `close`, and delay the program's exit."""
        with ThreadPoolExecutor(1) as pool:
            with NebulaClient(timeout=TIMEOUT) as client:
                call = pool.submit(client.topics)
                self.assertTrue(self.sleeping.wait(PATIENCE))
            self.assertIsInstance(call.exception(PATIENCE), ClientClosed)

    def test_asyncio(self):
        """If this failed, a task would wait forever after `close`."""

        async def program():
            async with aio.Client(timeout=TIMEOUT) as client:
                call = asyncio.ensure_future(client.topics())
                self.assertTrue(await asyncio.to_thread(self.sleeping.wait, PATIENCE))
            await asyncio.wait_for(call, PATIENCE)

        self.assertRaises(ClientClosed, asyncio.run, program())

    def test_twisted(self):
        """If this failed, a Deferred would never fire after `close`."""
        reactor = MemoryReactorClock()
        client = deferred.Client(reactor, timeout=TIMEOUT)
        call = client.topics()
        reactor.advance(0)
        self.assertNoResult(call)
        closed = client.close()
        reactor.pump([0] * 5)
        self.successResultOf(closed)
        self.failureResultOf(call, ClientClosed)
