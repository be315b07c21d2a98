"""The result that a caller gets when its wait for the I/O thread ends early."""

import asyncio
import socket
import threading
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import aio, iothread
from nebula.client.core.connections.network import Address
from nebula.client.core.loop import Promise
from nebula.errors import ClientClosed, DeliveryUnknown, InvalidRecord
from tests.client.server import Server

TIER = "quick"


class WaitTests(SynchronousTestCase):
    def setUp(self):
        self.patch(iothread, "OUTCOME_GRACE_S", 60)
        self.thread = iothread.IOThread()
        self.addCleanup(self.thread.stop)
        self.promise = self.thread.loop.promise

    def test_timeout_reports_the_cores_outcome(self):
        """If this failed, a timeout would look like success, or hide that a record may be stored."""
        self.assertRaises(iothread.GaveUp, self.thread.wait, self.promise, 0, Promise.cancel)
        self.assertRaises(DeliveryUnknown, self.thread.wait, self.promise, 0, lambda it: it.reject(DeliveryUnknown()))
        self.assertRaises(ZeroDivisionError, self.thread.wait, lambda: 1 / 0, 60, Promise.cancel)

    def test_interrupt_gives_back_a_result_that_has_arrived(self):
        """If this failed, the records of a poll that Ctrl-C has interrupted would count as received."""

        def interrupt(_lock, _timeout):
            raise KeyboardInterrupt

        self.patch(iothread, "acquire", interrupt)
        result, unwanted = self.promise(), []
        result.resolve("records")
        self.assertRaises(
            KeyboardInterrupt, self.thread.wait, lambda: result, 60, lambda it: it.abandon(unwanted.append)
        )
        self.thread.stop()
        self.assertEqual(unwanted, ["records"])
        self.assertRaises(ClientClosed, self.thread.wait, self.promise, 60, Promise.cancel)

    def test_a_descriptor_outlasts_its_loan(self):
        """If this failed, an event loop that was blocked during a loan could watch the number of another socket."""
        address = Address(*self.enterContext(socket.create_server(("127.0.0.1", 0))).getsockname())
        opened, links = threading.Event(), []
        self.thread.submit(lambda: links.append(self.thread.connect(address, SimpleNamespace(opened=opened.set), 60)))
        self.assertTrue(opened.wait(60))
        with self.thread.turn:
            self.thread.short_loans[links[0]] = 0.0
            sock, lent = links[0]._socket, links[0].lend()
            links[0].take_back()
            links[0].close()
        self.assertEqual(sock.fileno(), lent.descriptor)
        del lent
        self.assertEqual(sock.fileno(), -1)


class AsyncioFutureTests(SynchronousTestCase):
    def test_refused_and_cancelled_records(self):
        """If this failed, a refused record would seem stored, or a cancelled one would still be sent."""
        server = Server()
        self.addCleanup(server.close)

        async def program():
            async with aio.Client(server.address, topic_wait=60) as client:
                for topic, key in (("stars", 5), (5, None)):
                    with self.assertRaises(InvalidRecord):
                        await asyncio.wait_for(await client.publish_later(topic, key, "v"), 60)
                (await client.publish_later("late", None, "cancelled")).cancel()
                await client.flush(10)
                server.world.topic("late")
                await (await client.publish_later("late", None, "kept"))

        asyncio.run(program())
        self.assertEqual(server.world.logs["late", 0].values(), [b"kept"])
