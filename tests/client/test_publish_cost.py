"""The work that each client does for a single publish, counted in calls of Nebula's functions."""

import asyncio
import sys
import threading
from collections import Counter
from contextvars import Context

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient, aio, direct_publish
from nebula.client.core.loop import Alarm, Loop
from tests.client.server import Server
from tests.client.test_deferred import Memory
from tests.support.work import lines_run

TIER = "quick"
PUBLISHES = 100


class PublishCostTests(SynchronousTestCase):
    def setUp(self):
        self.calls = Counter()
        self.addCleanup(sys.setprofile, sys.getprofile())
        self.addCleanup(threading.setprofile, threading.getprofile())
        sys.setprofile(self.count)
        threading.setprofile(self.count)

    def count(self, frame, event, _argument):
        """Count a call of Nebula's code, unless the test's server makes it."""
        caller = frame
        while event == "call" and caller.f_globals.get("__name__", "").startswith("nebula."):
            if caller.f_globals["__name__"].startswith("nebula.client"):
                self.calls[frame.f_code.co_qualname] += 1
                return
            caller = caller.f_back

    def server(self):
        server = Server()
        self.addCleanup(server.close)
        return server.address

    def assert_cost(self, max_calls):
        calls = self.calls.copy()
        self.assertEqual(calls["Connection.send"], PUBLISHES)
        self.assertLess(calls["Producer._pump"], 1.2 * PUBLISHES)
        self.assertLess(calls["Loop.at"], PUBLISHES / 2, "a publish sets no timer")
        self.assertLess(calls.total() / PUBLISHES, max_calls, calls)

    def test_direct(self):
        """If this failed, a program that waits for each record would have become slower."""
        self.patch(direct_publish, "MAX_WAIT_MS", 20_000)
        with NebulaClient(self.server()) as client:
            for _ in range(2):
                self.calls.clear()
                for _ in range(PUBLISHES):
                    client.publish("stars", None, b"v")
            self.assertLess(self.calls.total() / PUBLISHES, 30, self.calls)

    def test_blocking(self):
        """If this failed, threads that publish at the same time would have become slower."""
        self.patch(direct_publish, "LONE_PUBLISHES", sys.maxsize)
        with NebulaClient(self.server()) as client:
            client.publish("stars", None, b"first")
            self.calls.clear()
            for _ in range(PUBLISHES):
                client.publish("stars", None, b"v")
            self.assert_cost(105)

    def test_asyncio(self):
        """If this failed, a task that awaits each record would have become slower."""

        async def program():
            async with aio.Client(self.server()) as client:
                await client.publish("stars", None, b"first")
                self.calls.clear()
                for _ in range(PUBLISHES):
                    await client.publish("stars", None, b"v")
                self.assert_cost(110)

        Context().run(asyncio.run, program())  # outside the loops that earlier tests have left open

    def test_twisted(self):
        """If this failed, a coroutine that awaits each record would need more calls or reactor turns."""
        memory = Memory()
        memory.world.topic("stars", 2)

        async def program():
            await memory.client.publish("stars", None, b"first")
            self.calls.clear()
            for _ in range(PUBLISHES):
                await memory.client.publish("stars", None, b"v")
            self.assert_cost(105)
            self.assertEqual(self.calls["ReactorHost._now"], 0)

        memory.result(Deferred.fromCoroutine(program()), self, 10)


class GrowthTests(SynchronousTestCase):
    def test_partitions(self):
        """If this failed, each record without a key would run a loop over the topic's partitions."""

        def lines(partitions):
            memory = Memory()
            memory.world.topic("stars", partitions)
            memory.result(memory.client.publish("stars", None, b"first", partition=partitions - 1), self)
            return lines_run(lambda: memory.client.publish("stars", None, b"v"))

        self.assertLess(lines(500), lines(2) + 50)

    def test_postponed_alarm(self):
        """If this failed, each request would leave a timer behind, or a moved alarm would run at the wrong time."""
        loop, times = Loop(), []
        alarm = Alarm(loop, lambda: times.append(loop.now))
        for when in (1, 2, 3):
            alarm.at(when)
        self.assertEqual(len(loop._timers), 1)
        moves = {4: 9, 5: 6, 7: 9, 8: float("inf")}
        for now in range(12):
            loop.run(now)
            if now in moves:
                alarm.at(moves[now])
        self.assertEqual(times, [3, 6])
