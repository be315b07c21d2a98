"""`on_assign` and `on_revoke`, and topics that are read together."""

import asyncio
import threading
import time
from itertools import islice

from twisted.internet.defer import fail
from twisted.trial.unittest import SynchronousTestCase

from nebula.client import Retry
from nebula.errors import InvalidArgument
from nebula.testing import Broker
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.users import User

TIER = "quick"
FAST = {"heartbeat_interval": 0.05, "fetch_max_wait": 0.05}


class GroupCase(SynchronousTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker(group_initial_delay=0.0))
        self.client, self.events = self.broker.client(**FAST), []
        self.client.create_topic("t", 1)
        self.client.publish_many("t", [(None, str(number)) for number in range(10)])

    def hooks(self, starts=None):
        def on_assign(partitions):
            self.events.append(("assign", *(tp.partition for tp in partitions)))
            return starts

        def on_revoke(partitions):
            self.events.append(("revoke", *(tp.partition for tp in partitions)))

        return {"group": "g", "on_assign": on_assign, "on_revoke": on_revoke}


class LoopTests(GroupCase):
    def test_a_stored_offset(self):
        """If this failed, a program would not continue at its own offset, or not learn that its loop has ended."""
        for protocol, starts, first in ("classic", {("t", 0): 8, ("u", 0): 1}, 8), ("consumer", {("t", 0): 7}, 7):
            self.events.clear()
            with self.client.consume("t", protocol=protocol, **self.hooks(starts)) as records:
                self.events += (each.offset for each in islice(records, 10 - first))
                records.commit()
            self.assertEqual(self.events, [("assign", 0), *range(first, 10), ("revoke", 0)])

    def test_a_listener_seeks(self):
        """If this failed, a program that seeks in its listener, as with Kafka's clients, would start at offset 0."""
        has_consumer = threading.Event()

        def seek(assigned, _revoked):
            has_consumer.wait()
            for tp in assigned:
                records.seek(*tp, 7)
                self.events.append(self.assertRaises(RuntimeError, records.commit))

        for protocol in "classic", "consumer":
            has_consumer.clear()
            with self.client.consume(
                "t", group=protocol, protocol=protocol, auto_commit=False, listener=seek
            ) as records:
                has_consumer.set()
                self.assertEqual([each.offset for each in records.poll(10)], [7, 8, 9])
            self.assertIn("use on_assign or on_revoke", str(self.events.pop()))

    def test_a_loop_that_times_out(self):
        """If this failed, state would stay unsaved when the member leaves, or a second loop would lack its state."""
        records = self.client.consume("t", timeout=0.5, **self.hooks())
        self.assertEqual((len(list(records)), self.events), (10, [("assign", 0), ("revoke", 0)]))
        self.client.publish("t", None, "10")
        self.assertEqual((next(iter(records)).offset, self.events[2:]), (10, [("assign", 0)]))

    def test_a_failing_hook(self):
        """If this failed, a program whose database is down would get records from the wrong offset."""
        results = iter([ZeroDivisionError, {("t", 0): -1}, [5], {("t", 0): 5}])

        def on_assign(_partitions):
            if (result := next(results)) is ZeroDivisionError:
                raise result
            return result

        records = self.client.consume("t", group="g", on_assign=on_assign, commit_on_close=False)
        for error in ZeroDivisionError, InvalidArgument, InvalidArgument:
            self.assertRaises(error, records.poll, 10)
        self.assertEqual(records.poll(10)[0].offset, 5)

    def test_a_rebalance_between_records(self):
        """If this failed, a hook would wait for all fetched records, or the records behind it would be lost."""
        self.client.add_partitions("t", 2)
        options, seen = {"group": "g", "assignors": "cooperative-sticky", "commit_on_close": True}, []

        def on_revoke(partitions):
            time.sleep(0.2)
            self.events.append((partitions, other.assignment(), len(seen)))

        records = self.client.consume("t", on_revoke=on_revoke, **options)
        loop = iter(records)
        seen.append(next(loop))
        # Only now, because partition 1 could not move while the loop has one of its records.
        self.client.publish_many("t", [(None, "x")] * 10, partition=1)
        other = self.broker.client(**FAST).consume("t", **options)
        while not records._consumer.is_hook_due:
            time.sleep(0.01)
        seen += islice(loop, 9)
        self.assertEqual(self.events, [([("t", 1)], [], 1)])
        self.assertEqual([each[1:3] for each in seen], [(0, offset) for offset in range(10)])
        self.assertEqual([each[1:3] for each in other.poll(10)], [(1, offset) for offset in range(10)])


class WorkerTests(GroupCase):
    def test_a_stored_offset(self):
        """If this failed, a worker would run handlers before its state is loaded, or stop without saving it."""
        self.client.run(lambda each: self.events.append(each.offset), "t", timeout=0.2, **self.hooks({("t", 0): 8}))
        self.assertEqual(self.events, [("assign", 0), 8, 9, ("revoke", 0)])
        self.assertEqual(list(self.client.group_offsets("g").values()), [10])

    def test_a_failing_hook(self):
        """If this failed, a worker would hang, or run without its state."""
        self.assertRaises(
            ZeroDivisionError, self.client.run, self.events.append, "t", group="g", on_assign=lambda _: 1 / 0
        )
        self.assertEqual(self.events, [])

    def test_a_rebalance(self):
        """If this failed, state would be saved while a handler changes it, or after another member has loaded it."""
        stop, others = threading.Event(), []

        def handle(record):
            if not others:
                others.append(self.broker.client(**FAST).consume("t", group="g"))
                time.sleep(0.3)
            self.events.append(record.offset)

        def on_revoke(_partitions):
            time.sleep(0.1)
            self.events.append(("revoke", others[0].assignment()))
            stop.set()

        self.client.run(handle, "t", group="g", on_revoke=on_revoke, stop=stop)
        revoked_at = self.events.index(("revoke", []))
        self.assertEqual(self.events[:revoked_at], list(range(max(1, revoked_at))))

    def test_asyncio(self):
        """If this failed, the result of a hook that is a coroutine would be ignored."""

        async def on_assign(partitions):
            await asyncio.sleep(0.01)
            return dict.fromkeys(partitions, 9)

        async def main():
            async with self.broker.aio_client(**FAST) as client:
                await client.run(self.events.append, "t", group="a", on_assign=on_assign, timeout=0.2)
                async with client.consume("t", group="b", on_assign=on_assign, commit_on_close=True) as records:
                    self.events += await records.poll(10)

        asyncio.run(main())
        self.assertEqual([each.offset for each in self.events], [9, 9])

    def test_refusals(self):
        """If this failed, a hook would be ignored."""
        self.assertRaises(InvalidArgument, self.client.consume, "t", on_assign=print)
        self.assertRaises(InvalidArgument, self.client.consume, "t", group="g", protocol="share", on_revoke=print)
        self.assertRaises(InvalidArgument, self.client.consume, "t", group="g", on_assign=3)


class TwistedTests(SynchronousTestCase):
    def setUp(self):
        self.scene = scene = self.enterContext(Scene())
        scene.do(scene.admin.create_topic("t", 1, 3))
        scene.do(scene.admin.publish_many("t", [(None, str(number)) for number in range(10)]))
        self.user, self.events = User(scene, "member"), []

    def on_assign(self, partitions):
        self.events.append(("assign", *partitions))
        return self.user.pause(1.0).addCallback(lambda _none: dict.fromkeys(partitions, 8))

    async def on_revoke(self, partitions):
        await self.user.pause(1.0)
        self.events.append(("revoke", *partitions))

    def test_a_loop(self):
        """If this failed, a loop would not wait for a hook's Deferred or coroutine, or would ignore its offsets."""

        async def read():
            hooks = {"on_assign": self.on_assign, "on_revoke": self.on_revoke, "commit_on_close": True}
            async with await self.user.client.consume("t", group="g", **hooks) as records:
                self.events += [each.offset for each in await records.poll(30)]

        self.scene.do(read())
        self.assertEqual(self.events, [("assign", ("t", 0)), 8, 9, ("revoke", ("t", 0))])

    def test_a_worker(self):
        """If this failed, `run` would call handlers before the state is loaded, or end before it is saved."""
        hooks = {"on_assign": self.on_assign, "on_revoke": self.on_revoke}
        self.scene.do(
            self.user.client.run(lambda each: self.events.append(each.offset), "t", group="g", timeout=5, **hooks)
        )
        self.assertEqual(self.events, [("assign", ("t", 0)), 8, 9, ("revoke", ("t", 0))])

    def test_a_failing_hook(self):
        """If this failed, a loop would get records although the Deferred of `on_assign` has failed."""
        failing = self.user.client.consume("t", group="g", on_assign=lambda _partitions: fail(ZeroDivisionError()))
        (records,) = self.scene.do(failing)
        (failure,) = self.scene.do(records.poll(30).addErrback(lambda failure: failure.type))
        self.assertIs(failure, ZeroDivisionError)
        self.scene.do(records.close())


class TwoTopicTests(GroupCase):
    def setUp(self):
        super().setUp()
        for topic in "orders", "payments":
            self.client.create_topic(topic, 2)

    def test_a_key_keeps_its_order(self):
        """If this failed, a replay would run payments before their orders, or both at once."""
        for topic, delay in ("payments", 3), ("orders", 0):
            for first in range(0, 300, 50):
                rows = [(str(n), "", (), 1000 + n + delay * (n % 2)) for n in range(first, first + 50)]
                self.client.publish_many(topic, rows)
        seen = {}

        def handle(record):
            seen.setdefault(record.key, []).append(record.topic)
            time.sleep(0)
            seen[record.key].append("end")

        worker = self.broker.client(partition_fetch_bytes=1, **FAST)
        worker.run(handle, ["orders", "payments"], group="g", concurrency=8, buffer=40, timeout=0.3)
        self.assertEqual(list(seen.values()), [["orders", "end", "payments", "end"]] * 300)

    def test_a_waiting_key_keeps_its_order(self):
        """If this failed, payments would overtake the orders that were dropped behind a failed one, or be lost."""
        keys = ["bad"] * 200 + [str(n) for n in range(100)]
        self.client.publish_many("orders", [(key, str(n), (), 1000 + n) for n, key in enumerate(keys)])
        self.client.publish_many("payments", [("bad", str(n), (), 1000 + n) for n in range(300, 320)])
        seen, others = [], set()

        def handle(record):
            if record.key != b"bad":
                others.add(record.key)
            elif len(others) < 100:
                raise Retry(0.05)
            else:
                seen.append(int(record.value))

        self.client.run(handle, ["orders", "payments"], group="g", concurrency=4, buffer=40, tries=1000, timeout=1.5)
        self.assertEqual(seen, [*range(200), *range(300, 320)])

    def test_partitions_are_assigned_together(self):
        """If this failed, one member would get a key's orders, and another its payments."""
        for protocol in "classic", "consumer":
            members = [self.client.consume(["orders", "payments"], group=protocol, protocol=protocol) for _ in range(2)]
            deadline = time.monotonic() + 20
            while [len(each.assignment()) for each in members] != [2, 2] and time.monotonic() < deadline:
                time.sleep(0.02)
            self.assertEqual(sorted([tp.partition for tp in each.assignment()] for each in members), [[0, 0], [1, 1]])
