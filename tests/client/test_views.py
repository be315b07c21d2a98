"""A view is a topic as a mapping that is loaded, and stays current."""

import asyncio
import logging
import time
from dataclasses import dataclass
from uuid import uuid4

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.views import reading
from nebula.errors import ClientClosed, Conflict, InvalidArgument, NoSuchTopic, TimedOut, UndecodableRecord
from nebula.testing import Broker

TIER = "quick"


@dataclass
class Customer:
    city: str


def appended(state, record):
    return (state or "") + record.text()


class ViewCase(SynchronousTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())
        self.writer, self.client = self.broker.client(), self.broker.client(fetch_max_wait=0.05, topic_wait=0)
        self.writer.create_topic("t", 2)
        self.logged = []
        handler = logging.Handler()
        handler.emit = lambda record: self.logged.append(record.getMessage())
        logging.getLogger("nebula.client").addHandler(handler)
        self.addCleanup(logging.getLogger("nebula.client").removeHandler, handler)

    def view(self, **options):
        return self.enterContext(self.client.view("t", **options))

    def publish(self, key, value, **options):
        return self.writer.publish("t", key, value, **options)


class MappingTests(ViewCase):
    def test_loads_and_follows(self):
        """If this failed, a view would lack a record, or keep an old value or a deleted key."""
        self.writer.publish_many("t", [("ada", Customer("Bonn")), ("bob", {"city": "Ulm"}), ("bob", None)])
        view = self.view(into=Customer)
        self.assertEqual(dict(view), {"ada": Customer("Bonn")})
        view.wait_for(self.writer.publish_many("t", [("eve", Customer("Rome")), ("ada", None)]))
        self.assertEqual((view.copy(), len(view), "ada" in view), ({"eve": Customer("Rome")}, 1, False))
        self.assertRaises(KeyError, lambda: view["ada"])
        view.close()
        self.assertRaises(ClientClosed, view.get, "eve")

    def test_keys(self):
        """If this failed, a key could not be looked up as it was published, or a record would vanish silently."""
        key = uuid4()
        self.writer.publish_many("t", [(key, "a"), (b"\xff", "b"), ("", ""), (None, "c")])
        view = self.view(into=str)
        self.assertEqual((view[key], view[b"\xff"], view[""]), ("a", "b", ""))
        self.assertEqual(sorted(view[each] for each in view), ["", "a", "b"])
        self.assertIn("without a key", self.logged[0])

    def test_schemas(self):
        """If this failed, a view could not read values that name a schema."""
        view, encode = self.view(into=Customer), self.writer.serializer("t-value", Customer, kind="avro")
        view.wait_for(self.publish("ada", encode(Customer("Bonn"))))
        self.assertEqual(view["ada"], Customer("Bonn"))

    def test_an_undecodable_record(self):
        """If this failed, a program would get an outdated value, or one bad record would stop all keys."""
        self.writer.publish_many("t", [("ada", Customer("Bonn")), ("ada", "{"), ("bob", Customer("Ulm"))])
        view = self.view(into=Customer)
        for read in (lambda: view["ada"], lambda: view.get("ada"), view.items):
            self.assertIn("offset", str(self.assertRaises(UndecodableRecord, read)))
        self.assertEqual(view["bob"], Customer("Ulm"))
        view.wait_for(self.publish("ada", Customer("Rome")))
        self.assertEqual(view["ada"], Customer("Rome"))

    def test_fold(self):
        """If this failed, a state would lack an event, outlive its tombstone, or hide a record that failed."""
        self.writer.publish_many("t", [("a", "1"), ("b", "x"), ("a", "2"), ("c", b"\xff"), ("c", "3"), ("b", None)])
        view = self.view(fold=appended)
        self.assertRaises(UndecodableRecord, view.get, "c")
        self.assertIn("could not fold", self.logged[0])
        view.wait_for(self.writer.publish_many("t", [("a", "3"), ("b", "y"), ("c", None)]))
        self.assertEqual(view.copy(), {"a": "123", "b": "y"})

    def test_only_committed_records(self):
        """If this failed, a view would show the records of an aborted transaction."""
        producer = self.broker.client(transactional_id="p")
        with self.assertRaises(ZeroDivisionError), producer.transaction():
            producer.publish("t", "ada", "1")
            raise ZeroDivisionError
        with producer.transaction():
            producer.publish("t", "bob", "2")
        with self.broker.client(isolation="read_uncommitted").view("t") as view:
            self.assertEqual(view.copy(), {"bob": 2})

    def test_changes(self):
        """If this failed, a program that follows a view would miss a key's last change."""
        self.publish("old", "0")
        view = self.view()
        changes = view.changes(timeout=0.05)
        view.wait_for(self.writer.publish_many("t", [("a", "1"), ("a", "2"), ("old", None)]))
        self.assertEqual(dict(changes), {"a": 2, "old": None})

    def test_refusals(self):
        """If this failed, a mistake would give an empty view, or a wait that has checked nothing."""
        self.assertRaises(NoSuchTopic, self.client.view, "missing")
        self.assertRaises(InvalidArgument, self.client.view, "t", into=3)
        self.assertRaises(InvalidArgument, self.client.view, "t", fold=asyncio.sleep)
        view = self.view()
        self.assertRaises(InvalidArgument, view.wait_for, {"partition": 0, "offset": -1})
        self.assertRaises(TimedOut, view.wait_for, {"partition": 0, "offset": 0}, timeout=0.05)

    def test_asyncio(self):
        """If this failed, the asyncio client's view would not load, follow or report changes."""

        async def main():
            async with self.broker.aio_client() as client:
                await client.publish("t", "a", "1")
                self.assertRaises(TypeError, len, client.view("t"))
                self.assertEqual((await client.view("t"))["a"], 1)
                async with client.view("t") as view:
                    changes = view.changes()
                    await view.wait_for(await client.publish("t", "b", "2"))
                    self.assertEqual((view.copy(), await anext(changes)), ({"a": 1, "b": 2}, ("b", 2)))
                self.assertEqual([each async for each in changes], [])

        asyncio.run(main())


class TopicChangeTests(ViewCase):
    def test_added_partitions(self):
        """If this failed, a view would miss a new partition, or a key that has moved would keep its old value."""
        self.writer.publish_many("t", [("a", "1", (), 10, 1), ("b", "1", (), 10, 1), ("c", "1", (), 10, 0)])
        views = [self.view(into=str), self.view(fold=appended)]
        self.writer.add_partitions("t", 3)
        results = self.writer.publish_many("t", [("a", "2", (), 20, 0), ("b", None, (), 20, 0), ("c", "2", (), 20, 2)])
        for view in views:
            view.wait_for(results)
        views += self.view(into=str), self.view(fold=appended)
        self.assertEqual([view.copy() for view in views], [{"a": "2", "c": "2"}, {"a": "12", "c": "12"}] * 2)

    def test_a_late_record_of_another_partition(self):
        """If this failed, a view that has followed the topic would differ from one that is loaded now."""
        self.publish("a", "2", partition=0, timestamp_ms=20)
        last, folded = self.view(into=str), self.view(fold=appended)
        last.wait_for(result := self.publish("a", "1", partition=1, timestamp_ms=10))
        folded.wait_for(result)
        self.assertEqual((last["a"], folded["a"]), ("2", "12"))

    def test_a_replaced_topic(self):
        """If this failed, a view would mix the keys of two topics, or skip the first records of the new one."""
        self.writer.publish_many("t", [("old", "1")] * 3)
        view = self.view()
        changes = view.changes(timeout=10)
        self.writer.delete_topic("t")
        self.writer.create_topic("t", 1)
        self.broker.client().publish("t", "new", "2")
        view.wait_for()
        self.assertEqual(view.copy(), {"new": 2})
        self.assertEqual(dict([next(changes), next(changes)]), {"old": None, "new": 2})

    def test_a_deleted_topic(self):
        """If this failed, a view would lose its keys in an outage, or claim to be current."""
        self.publish("a", "1")
        view = self.view()
        self.writer.delete_topic("t")
        self.assertRaises(TimedOut, view.wait_for, {"partition": 0, "offset": 9}, timeout=0.4)
        self.assertEqual((view["a"], view.stale_for > 0.3, view.outage is not None), (1, True, True))


class UpdateTests(ViewCase):
    def test_a_conflict(self):
        """If this failed, an update would overwrite another writer's record, or fail for that of another key."""
        view, seen = self.view(), []

        def increment(value):
            if not seen:
                self.publish("a", "10")
            self.publish("other", "1", partition=self.client.partition_for("t", "a"))
            seen.append(value)
            return str((value or 0) + 1)

        view.update("a", increment)
        self.assertEqual((view["a"], seen[0], seen[-1]), (11, None, 10))
        version = view.entry("a").version
        self.publish("a", "12", if_version=version)
        self.assertRaises(Conflict, self.publish, "a", "13", if_version=version)

    def test_several_events_or_none(self):
        """If this failed, a list of events would be stored as one, or None would delete the key."""
        view = self.view(fold=appended)
        self.assertEqual(view.update("a", lambda _state: ["1", "2"])["offset"], 1)
        self.assertEqual((view.update("a", lambda _state: None), view["a"]), (None, "12"))
        self.assertRaises(ZeroDivisionError, view.update, "a", lambda _state: 1 / 0)

    def test_a_refusal_from_an_old_state(self):
        """If this failed, a withdrawal would be refused although a deposit was acknowledged before it."""
        view = self.view(fold=appended)

        def needs_a_state(state):
            if state is None:
                self.publish("a", "1")
                raise LookupError
            return "2"

        view.update("a", needs_a_state)
        self.assertEqual(view["a"], "12")

    def test_unexpected_partitions(self):
        """If this failed, an update would split a key, or check a partition that lacks some of its records."""
        view, home = self.view(fold=appended), self.client.partition_for("t", "a")
        view.wait_for(self.publish("a", "1", partition=1 - home))
        self.assertEqual(view.update("a", lambda _state: "2")["partition"], 1 - home)
        view.wait_for(self.publish("a", "3", timestamp_ms=int(time.time() * 1000) + 5))
        self.assertRaises(InvalidArgument, view.update, "a", lambda _state: "4")
        self.writer.add_partitions("t", 7)
        for key in "bcde":
            self.assertEqual(view.update(key, lambda _state: "1")["partition"], self.writer.partition_for("t", key))

    def test_asyncio(self):
        """If this failed, concurrent tasks would lose updates, or their conflicts would count as lost records."""

        async def increment(value):
            return str((value or 0) + 1)

        async def main():
            async with self.broker.aio_client() as client, client.view("t") as view:
                await asyncio.gather(*(view.update("a", increment) for _ in range(8)))
                return view["a"]

        self.assertEqual(asyncio.run(main()), 8)


class MissedTombstoneTests(ViewCase):
    def passes_after_absence(self, seconds, **configs):
        """Keep a view from reading, while offsets without records appear. Return how often it has then loaded."""
        self.writer.alter_topic_configs("t", configs)
        view = self.view()
        first, environment = view._current.reading, self.client._core.cluster.environment
        self.client._host.schedule(first.consumer.pause, ())
        time.sleep(0.1)
        producer = self.broker.client(transactional_id="p")
        with producer.transaction():
            producer.publish("t", "a", "1")
        self.patch(environment, "wall_ms", lambda: int((time.time() + seconds) * 1000))
        self.assertGreaterEqual(view.stale_for, seconds)
        self.client._host.schedule(first.consumer.pause, (), False)
        view.wait_for()
        deadline = time.monotonic() + 10
        while view.stale_for >= reading.MIN_TOMBSTONE_S and time.monotonic() < deadline:
            time.sleep(0.01)
        self.assertEqual((view["a"], view.stale_for < reading.MIN_TOMBSTONE_S), (1, True))
        return 1 if view._current.reading is first else 2

    def test_longer_than_tombstones_stay(self):
        """If this failed, a view would keep a deleted key forever."""
        self.assertEqual(
            self.passes_after_absence(61, **{"cleanup.policy": "compact", "delete.retention.ms": 60000}), 2
        )

    def test_shorter_than_tombstones_stay(self):
        """If this failed, every outage would make all views read their whole topics."""
        self.assertEqual(self.passes_after_absence(3600, **{"cleanup.policy": "compact"}), 1)
