"""Records with an ID are stored once, and those with a version only if their key has not changed."""

import asyncio
import json
from datetime import timedelta
from unittest.mock import patch
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.conditions import log_slices
from nebula.client import Conflict, Version
from nebula.client.core.connections.connection import Connection
from nebula.errors import DeliveryError, InvalidRecord, RecordRefused, RecordTooLarge, UnsupportedByBroker
from nebula.levels import ELEVENTH
from nebula.records.partitioner import partition_of
from nebula.testing import Broker

TIER = "quick"


def places(results):
    return [(each["offset"], each["duplicate"]) for each in results]


class WithBroker(SynchronousTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())
        self.client = self.broker.client()
        self.client.create_topic("t", 1)

    def values(self, topic="t"):
        return [record.text() for record in self.client.consume(topic, until_end=True)]

    def is_duplicate(self, record_id, **more):
        return self.client.publish("t", "k", "v", id=record_id, **more)["duplicate"]

    def version(self, offset, partition=0):
        return Version(self.client._core.cluster.metadata.topic_id("t"), partition, offset)


class IdTests(WithBroker):
    def test_repeat(self):
        """If this failed, a retried webhook would be stored again, or leave a gap."""
        first = self.client.publish("t", "k", "a", id="1")
        again = self.broker.client().publish("t", "k", "b", id=1)
        self.assertEqual(places([first, again]), [(0, False), (0, True)])
        self.assertEqual(self.client.publish("t", "k", "c"), {"partition": 0, "offset": 1})
        self.assertEqual(self.values(), ["a", "c"])

    def test_batches(self):
        """If this failed, a duplicate would take its neighbours with it, or break its producer's sequence."""
        for codec in None, "zstd":
            client, topic = self.broker.client(compression=codec), f"t-{codec}"
            client.create_topic(topic, 1)
            client.publish(topic, "k", "a", id="a")
            results = client.publish_many(topic, [("k", each) for each in "babc"], ids=list("babc"))
            self.assertEqual(places(results), [(1, False), (0, True), (1, True), (2, False)])
            client.publish(topic, "k", "d")
            self.assertEqual(self.values(topic), list("abcd"))

    def test_later_keeps_order(self):
        """If this failed, `publish_later` would ignore an ID, or reorder records with and without one."""
        futures = [self.client.publish_later("t", "k", str(n), **({"id": n % 8} if n % 2 else {})) for n in range(12)]
        self.assertEqual(futures[9].result(), {"partition": 0, "offset": 1, "duplicate": True})
        self.client.flush()
        self.assertEqual(self.values(), [*"012345678", "10"])

    def test_asyncio(self):
        """If this failed, the asyncio client would lose the result of a record with an ID."""

        async def publish():
            async with self.broker.aio_client() as client:
                later = await client.publish_later("t", "k", "v", id="a")
                return [await later, await client.publish("t", "k", "v", id="a")]

        self.assertEqual(places(asyncio.run(publish())), [(0, False), (0, True)])

    def test_without_key(self):
        """If this failed, a repeat without a key could go to another partition."""
        self.client.create_topic("wide", 5)
        for _ in range(2):
            results = self.broker.client().publish_many("wide", [(None, "v")] * 30, ids=range(30))
        self.assertEqual({each["duplicate"] for each in results}, {True})
        self.assertEqual(len({each["partition"] for each in results}), 5)

    def test_added_partitions(self):
        """If this failed, a repeat would be stored again in the partition to which its key has moved."""
        records = [(f"key-{number}" if number % 2 else None, "v") for number in range(40)]
        self.client.add_partitions("t", 2)
        first = self.client.publish_many("t", records[:20], ids=range(20))
        self.broker.client().add_partitions("t", 5)
        second = self.broker.client().publish_many("t", records, ids=range(40))
        self.assertEqual(second[:20], [each | {"duplicate": True} for each in first])
        self.assertGreater(max(each["partition"] for each in second), 1)
        with_old_count = self.client.publish_many("t", records, ids=range(40))
        self.assertEqual(with_old_count, [each | {"duplicate": True} for each in second])

    def test_copies(self):
        """If this failed, a resent letter would vanish, or a copied topic would not know its IDs."""
        self.is_duplicate("other")
        for _ in range(2):
            self.client.publish("t", "k", "copy", headers={"nebula.id": "a"})
        self.assertEqual(places([self.client.publish("t", "k", "v", id="a")]), [(1, True)])
        self.assertFalse(self.is_duplicate("b", headers={"nebula.id": "a"}))
        self.assertEqual(self.values(), ["v", "copy", "copy", "v"])

    def test_aborted_copy(self):
        """If this failed, a record that no consumer sees would suppress its repeat."""
        client = self.broker.client(transactional_id="x")
        with self.assertRaises(KeyError), client.transaction():
            client.publish("t", "k", "v", headers={"nebula.id": "a"})
            raise KeyError
        self.assertFalse(self.is_duplicate("a"))

    def test_window(self):
        """If this failed, the window would not be a day from the arrival, whatever the record's timestamp."""
        self.is_duplicate("a", timestamp_ms=1_600_000_000_000)
        self.broker.advance(hours=23)
        self.assertTrue(self.is_duplicate("a"))
        self.broker.advance(hours=2)
        self.assertEqual([self.is_duplicate("a"), self.is_duplicate("a")], [False, True])

    def test_bound_in_records(self):
        """If this failed, the bound would not be the stated one."""
        self.client.alter_topic_configs("t", {"nebula.id.window.records": "100"})
        self.client.publish_many("t", [("k", "v")] * 300, ids=range(300))
        self.assertEqual([self.is_duplicate(200), self.is_duplicate(199)], [True, False])

    def test_topics_that_forget(self):
        """If this failed, compaction or retention would silently shorten the window."""
        for number, (configs, remedy) in enumerate(
            [
                ({"cleanup.policy": "compact"}, "min.compaction.lag.ms"),
                ({"retention.ms": "3600000"}, "retention.ms"),
                ({"nebula.retention.consumed": "true"}, "nebula.retention.consumed"),
            ]
        ):
            self.client.create_topic(topic := f"short-{number}", 1, configs=configs)
            error = self.assertRaises(RecordRefused, self.client.publish, topic, "k", "v", id="a")
            self.assertIn(f"Set {remedy} to at least 86400000", str(error))
            self.client.alter_topic_configs(topic, {remedy: "86400000"})
            self.assertFalse(self.client.publish(topic, "k", "v", id="a")["duplicate"])

    def test_invalid_calls(self):
        """If this failed, an ID would be ignored where it cannot work."""
        for more in {"id": ""}, {"id": "x" * 2000}, {"id": 1.5}, {"id": "a", "at": timedelta(seconds=1)}:
            self.assertRaises(InvalidRecord, self.client.publish, "t", "k", "v", **more)
        self.assertRaises(InvalidRecord, self.client.publish_many, "t", [("k", "v")], ids=["a", "b"])
        for settings in {"transactional_id": "x"}, {"acks": 0}:
            self.assertRaises(InvalidRecord, self.broker.client(**settings).publish, "t", "k", "v", id="a")
        self.assertEqual(self.values(), [])

    def test_one_record_is_too_large(self):
        """If this failed, a refused record would fail the others of its batch."""
        self.client.alter_topic_configs("t", {"max.message.bytes": "1000"})
        records = [("k", "a"), ("k", "x" * 2000), ("k", "c")]
        self.assertRaises(RecordTooLarge, self.client.publish_many, "t", records, ids=range(3))
        self.assertEqual(self.values(), ["a", "c"])

    def test_brokers_that_cannot(self):
        """If this failed, Kafka or a cluster in the middle of its upgrade would ignore an ID."""
        with patch.object(Connection, "supported_level", 0):
            self.assertRaises(UnsupportedByBroker, self.is_duplicate, "a")
        with patch.object(ClusterView, "finalized", lambda _self, level: level < ELEVENTH):
            self.assertIn("nebula upgrade", str(self.assertRaises(UnsupportedByBroker, self.is_duplicate, "a")))
        self.assertFalse(self.is_duplicate("a"))


class VersionTests(WithBroker):
    def setUp(self):
        super().setUp()
        self.client.publish("t", "ada", "0")

    def test_conflict(self):
        """If this failed, a version would have two winners, or other keys would cause conflicts."""
        self.client.publish("t", "bob", "1")
        self.assertEqual(self.client.publish("t", "ada", "2", if_version=self.version(1))["offset"], 2)
        self.assertRaises(Conflict, self.client.publish, "t", "ada", "x", if_version=self.version(1))
        self.assertRaises(Conflict, self.client.publish, "t", "bob", "x", if_version=self.version(1))
        self.client.publish("t", "bob", "3", if_version=self.version(2))
        self.assertEqual(self.values(), list("0123"))

    def test_together(self):
        """If this failed, only some events of a command would be stored."""
        events = [("ada", "1"), ("ada", "2")]
        results = self.client.publish_many("t", events, if_version=self.version(1))
        self.assertEqual(results, [{"partition": 0, "offset": 1}, {"partition": 0, "offset": 2}])
        self.assertRaises(Conflict, self.client.publish_many, "t", events, if_version=self.version(2))
        for bad in [("ada", "x"), ("bob", "x")], [("ada", "x"), ("ada", 1.5)], [(None, "x")]:
            self.assertRaises(InvalidRecord, self.client.publish_many, "t", bad, if_version=self.version(3))
        self.assertEqual(self.values(), list("012"))

    def test_shared_batch(self):
        """If this failed, appends that are sent together would share their outcome."""
        keys = ["bob", "ada", "cy", "bob"]
        futures = [self.client.publish_later("t", key, key, if_version=self.version(0)) for key in keys]
        self.assertEqual([isinstance(each.exception(), Conflict) for each in futures], [False, True, False, True])
        self.assertEqual(self.values(), ["0", "bob", "cy"])

    def test_with_id(self):
        """If this failed, a repeated command would conflict with itself."""
        self.assertEqual([self.is_duplicate("a", if_version=self.version(1)) for _ in range(2)], [False, True])

    def test_open_transaction(self):
        """If this failed, a record that may still be committed would be overlooked."""
        other = self.broker.client(transactional_id="x")
        with other.transaction():
            other.publish("t", "ada", "1")
            self.assertRaises(Conflict, self.client.publish, "t", "ada", "x", if_version=self.version(1))

    def test_unverifiable(self):
        """If this failed, a version would win although the leader cannot check it."""
        self.client.publish_many("t", [("bob", "v")] * 5)
        self.assertRaises(Conflict, self.client.publish, "t", "ada", "x", if_version=self.version(7))
        with patch.object(log_slices, "MAX_TAIL_RECORDS", 4):
            self.assertRaises(Conflict, self.client.publish, "t", "ada", "x", if_version=self.version(1))
        self.client.delete_records("t", 0, 2)
        self.assertRaises(Conflict, self.client.publish, "t", "ada", "x", if_version=self.version(0))
        self.client.publish("t", "ada", "x", if_version=self.version(2))

    def test_recreated_topic(self):
        """If this failed, a version of a deleted topic would apply to its successor."""
        old = self.version(0)
        self.client.delete_topic("t")
        self.client.create_topic("t", 1)
        for version in old, old._replace(partition=3):
            self.assertRaises(Conflict, self.client.publish, "t", "ada", "x", if_version=version, timeout=5)


class AddedPartitionTests(WithBroker):
    def setUp(self):
        super().setUp()
        self.keys = [f"key-{number}" for number in range(12)]

    def winners(self, versions):
        futures = {key: self.client.publish_later("t", key, "v", if_version=versions[key]) for key in versions}
        return [key for key, future in futures.items() if not isinstance(future.exception(), Conflict)]

    def new_key_versions(self):
        with self.broker.client().view("t") as view:
            return {key: view.entry(key).version for key in self.keys}

    def test_a_scan_with_the_old_count(self):
        """If this failed, `until_end` would silently leave out the partitions that another client has added."""
        self.client.publish("t", "k", "a")
        (other := self.broker.client()).add_partitions("t", 2)
        other.publish("t", "k", "b", partition=1)
        self.assertEqual(sorted(self.values()), ["a", "b"])

    def test_a_reader_with_the_old_count(self):
        """If this failed, two writers of a new key could each win, in the key's old and in its new partition."""
        old = self.new_key_versions()
        self.client.add_partitions("t", 3)
        new = self.new_key_versions()
        self.assertEqual((self.winners(old), self.winners(new)), ([], self.keys))

    def test_a_reader_that_is_behind(self):
        """If this failed, a key's new partition would overlook a record that its old one has just stored."""
        self.assertEqual(self.winners(dict(list(self.new_key_versions().items())[:6])), self.keys[:6])
        self.client.add_partitions("t", 3)
        topic_id = self.version(0).topic_id
        behind = {key: Version(topic_id, partition_of(key.encode(), 3), 0, (0, 0, 0)) for key in self.keys}
        self.assertEqual(self.winners(behind), self.keys[6:])

    def test_a_former_partition_that_cannot_tell(self):
        """If this failed, a new key would win although its record in the old partition may have been removed."""
        self.client.publish("t", "other", "v")
        self.client.delete_records("t", 0, 1)
        self.client.add_partitions("t", 3)
        moved = {key: each for key, each in self.new_key_versions().items() if each.partition}
        self.assertEqual(self.winners({key: each._replace(positions=(0, 0, 0)) for key, each in moved.items()}), [])
        self.assertEqual(self.winners(moved), list(moved))

    def test_a_leader_that_cannot_confirm_the_count(self):
        """If this failed, a new leader with an old cluster state would store an ID without asking a new partition."""

        async def deny(_self):
            return False

        with patch.object(ClusterView, "confirm_state", deny):
            error = self.assertRaises(DeliveryError, self.is_duplicate, "a", timeout=0.3)
        self.assertIn("cannot tell yet whether partitions were added", str(error))
        self.is_duplicate("a")
        self.assertEqual(self.values(), ["v"])


class HttpTests(SynchronousTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())

    def post(self, path, body=b"v", **headers):
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        try:
            with urlopen(Request(f"{self.broker.registry_url}/topics/t/{path}", body, named)) as response:
                return json.load(response)
        except HTTPError as error:
            with error:
                return error.code

    def test_webhook(self):
        """If this failed, a retried request would be stored again."""
        first = self.post("records", idempotency_key="a")
        self.assertEqual(self.post("records?id_header=X-Delivery", x_delivery="a"), first | {"duplicate": True})
        self.assertEqual(self.broker.client().publish("t", None, "v", id="a"), first | {"duplicate": True})

    def test_lines(self):
        """If this failed, the lines of one request would be duplicates of each other, or be stored again."""
        for is_repeat in False, True:
            response = self.post("records?lines=true", b'{"value": 1}\n{"value": 2}\n', idempotency_key="a")
            self.assertEqual(places(response["records"]), [(0, is_repeat), (1, is_repeat)])

    def test_refusals(self):
        """If this failed, a request would be stored without the protection that it asks for."""
        self.assertEqual(self.post("records?id_header=X-Delivery"), 400)
        self.assertEqual(self.post("records?id_header=Cookie", cookie="a"), 400)
        self.assertEqual(self.post("schedules?at=2099-01-01T00:00:00Z", idempotency_key="a"), 400)
