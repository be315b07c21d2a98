"""Sources that are old, slow or throttled: their message formats, their configs,
and the fetch requests that they get."""

from types import SimpleNamespace
from typing import Any

import lz4.frame
from kafka.record import legacy_records
from twisted.internet.defer import Deferred, fail
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.mirrors.access_copy import copy_quotas
from nebula.broker.mirrors.comparison import Comparison, limited
from nebula.broker.mirrors.fetch_session import LAST_LEADER_ONLY_VERSION, MAX_FETCH_BYTES, FetchSession, WantedPartition
from nebula.broker.mirrors.source_logs import Diverged, check_epoch, source_batches
from nebula.broker.mirrors.topic_copy import copied_configs
from nebula.broker.mirrors.types import MirrorRefused
from nebula.client.core.administration.admin import Config
from nebula.client.core.connections.connection import NodeResponse
from nebula.client.core.consuming.offsets import COMMITTED
from nebula.cluster.mirrors import MIRROR, is_same_topic
from nebula.errors.client import ClientError, ConnectionLost, TimedOut, UnsupportedByBroker
from nebula.model import InvalidBatch, TopicPartition
from nebula.records.record import read_records
from nebula.wire import errors

TIER = "quick"


def message_set(magic: int, codec: int, offsets: list[int]) -> bytearray:
    """Messages as a broker stores them, encoded by kafka-python."""
    builder = legacy_records.LegacyRecordBatchBuilder(magic, codec, 1 << 20)
    for offset in offsets:
        relative = offset - offsets[0] if magic and codec else offset
        builder.append(relative, 1000 + offset, b"k%d" % offset, None if offset == 8 else b"v" * 100)
    data = bytearray(builder.build())
    if codec:
        data[:8] = offsets[-1].to_bytes(8, "big")
    return data


def old_lz4(data: bytes) -> bytes:
    """A frame with the wrong header checksum of format v0. kafka-python needs another library for it."""
    frame = lz4.frame.compress(data, store_size=False, block_linked=False)
    return frame[:6] + bytes([frame[6] ^ 0x98]) + frame[7:]


class FormatTests(SynchronousTestCase):
    def test_v0_and_v1(self) -> None:
        """If this failed, records in an old message format would be lost or changed, or would get other offsets."""
        self.patch(legacy_records, "lz4_encode_old_kafka", old_lz4)
        offsets = [5, 6, 8, 9]
        for magic in (0, 1):
            for codec in (0, 1, 3):
                data = memoryview(message_set(magic, codec, offsets))
                records = [record for _header, batch in source_batches(data) for record in read_records(batch)]
                expected = [
                    (n, 1000 + n if magic else -1, b"k%d" % n, None if n == 8 else b"v" * 100, ()) for n in offsets
                ]
                self.assertEqual(records, expected, (magic, codec))

    def test_cut_off_and_corrupt(self) -> None:
        """If this failed, the cut-off end of a response would be an error,
        or a corrupt message would get a valid checksum."""
        first, second = message_set(1, 0, [0]), message_set(1, 1, [1, 2])
        for size in range(len(second)):
            self.assertEqual(len(list(source_batches(memoryview(first + second[:size])))), 1)
        for index in range(12, len(second)):
            changed = second.copy()
            changed[index] ^= 1
            self.assertRaises(InvalidBatch, list, source_batches(memoryview(changed)))


class EpochTests(SynchronousTestCase):
    def test_check(self) -> None:
        """If this failed, a log that ends at 10 in epoch 3 would continue after a divergence,
        or would stop without one."""
        for found, compacted in (((3, 10), False), ((3, 99), False), ((-1, -1), False), ((2, 12), True)):
            check_epoch(3, 10, found, 5, compacted)
        for found, compacted in (((3, 9), False), ((3, 9), True), ((2, 12), False)):
            self.assertRaises(Diverged, check_epoch, 3, 10, found, 5, compacted)
        self.assertNotIsInstance(self.assertRaises(MirrorRefused, check_epoch, 3, 10, (-1, -1), 2, False), Diverged)

    def test_topics_get_ids(self) -> None:
        """If this failed, an upgrade of the source to Kafka 2.8 would stop every topic,
        or a re-created topic would continue."""
        ids = (b"", bytes(16), b"a" * 16, b"b" * 16)
        other = [(old, new) for old in ids for new in ids if not is_same_topic({MIRROR: f"old/{old.hex()}"}, new)]
        self.assertEqual(other, [ids[2:], ids[:1:-1]])


class ConfigTests(SynchronousTestCase):
    def test_inherited_limits(self) -> None:
        """If this failed, a promoted topic would refuse records that its source has accepted silently."""
        configs = {
            "max.message.bytes": 100 << 20,
            "message.timestamp.difference.max.ms": 2**63 - 1,
            "cleanup.policy": "archive",
        }
        copied = copied_configs({key: Config(key, str(value), True, False, 4) for key, value in configs.items()}, {})
        self.assertEqual(
            copied.own, {"max.message.bytes": str(64 << 20), "message.timestamp.after.max.ms": str(2**63 - 1)}
        )
        self.assertEqual(copied.decisive["cleanup.policy"], "archive")
        self.assertEqual([note.partition(" is ")[2][:10] for note in copied.notes], ["copied as ", "not copied"])

    def test_no_quota_api(self) -> None:
        """If this failed, `--access` would fail every round with Kafka before 2.6, and so prevent the promotion."""
        client = SimpleNamespace(cluster=None, call=lambda _work: fail(UnsupportedByBroker("API 48")))
        (note,) = self.successResultOf(copy_quotas("old", client, None, None))
        self.assertIn("quotas are not copied", note)

    def test_long_lists(self) -> None:
        """If this failed, notes or obstacles would be dropped without a trace, or would fill the screen."""
        self.assertEqual(limited(["a"] * 110, "note")[99:], ["a", "and 10 more notes"])
        comparison = Comparison(0.0, True)
        for number in range(1000):
            comparison.add_partition("lag", "behind", TopicPartition(f"t{number % 2}", number))
        (line,) = comparison.blocking(["lag:t0"])
        self.assertRegex(line, r"^behind: (t1-\d+(, | and )){9}491 more \[lag\]$")


class FakeBroker:
    """Plays the client, the cluster and the connection of a `FetchSession`."""

    address = "source:9092"

    def __init__(self) -> None:
        self.cluster = self.connection = self
        self.settings = SimpleNamespace(request_timeout=30.0)
        self.loop = SimpleNamespace(now=0.0)
        self.session = FetchSession(self, 1)

    def node(self, _broker: int, _purpose: str) -> FakeBroker:
        return self.connection

    async def call(self, _api_key: int, body: dict[str, Any], timeout: float, version: int) -> NodeResponse:
        self.request, self.timeout, self.version = body, timeout, version
        self.loop.now += self._seconds
        if self._seconds > timeout:
            raise TimedOut("no response")
        return NodeResponse(version, {"error_code": 0, "session_id": 7, "responses": [], **self._response})

    def fetch(self, offsets: dict[str, int], seconds: float = 0.1, **response: Any) -> Deferred[Any]:
        """Fetch partitions that are named like "a0"."""
        self._seconds, self._response = seconds, response
        wanted = {
            TopicPartition(name[0], int(name[1])): WantedPartition(b"", 1, offset, False)
            for name, offset in offsets.items()
        }
        return Deferred.fromCoroutine(self.session.fetch(wanted, 500, 0.0))

    def sent(self) -> tuple[int, list[str], list[str]]:
        """The last request's session epoch, its partitions, and the forgotten ones."""
        listed = [
            f"{topic['topic']}{row['partition']}" for topic in self.request["topics"] for row in topic["partitions"]
        ]
        forgotten = [
            f"{topic['topic']}{n}" for topic in self.request["forgotten_topics_data"] for n in topic["partitions"]
        ]
        return self.request["session_epoch"], listed, forgotten


def response(**row: Any) -> list[dict[str, Any]]:
    return [{"topic": "a", "partitions": [{"partition_index": 0, "records": None, **row}]}]


class FetchTests(SynchronousTestCase):
    def test_sessions_and_order(self) -> None:
        """If this failed, every poll would name every partition, a busy topic would come first indefinitely,
        or a lost session would stall."""
        broker = FakeBroker()
        broker.fetch({"a0": 0, "b0": 0, "a1": 0})
        self.assertEqual(broker.sent(), (0, ["a0", "b0", "a1"], []))
        broker.fetch({"a0": 0, "a1": 5})
        self.assertEqual(broker.sent(), (1, ["a1"], ["b0"]))
        self.assertIsNone(self.successResultOf(broker.fetch({"a0": 0}, error_code=errors.FETCH_SESSION_ID_NOT_FOUND)))
        for _ in range(2):
            broker.fetch({"a0": 0}, session_id=0)
            self.assertEqual(broker.sent(), (0, ["a0"], []))
        broker.fetch({"a0": 0}, responses=response(preferred_read_replica=2))
        broker.fetch({"a0": 0})
        self.assertEqual((broker.version, broker.sent()), (LAST_LEADER_ONLY_VERSION, (0, ["a0"], [])))
        broker.connection = FakeBroker()
        self.failureResultOf(broker.fetch({"a0": 0}), ConnectionLost)

    def test_size(self) -> None:
        """If this failed, nothing would be copied over a slow link or under a quota,
        or a fast link would stay underused."""
        broker = FakeBroker()
        for _ in range(5):
            broker.fetch({"a0": 0}, responses=response(records=bytes(broker.session.max_bytes)))
        self.assertEqual(broker.request["max_bytes"], MAX_FETCH_BYTES)
        self.failureResultOf(broker.fetch({"a0": 0}, seconds=40.0), TimedOut)
        self.successResultOf(broker.fetch({"a0": 0}, seconds=40.0))
        self.assertEqual(broker.request["max_bytes"], MAX_FETCH_BYTES // 4)
        for _ in range(3):
            self.assertIsNone(self.successResultOf(broker.fetch({"a0": 0}, throttle_time_ms=900)))
        self.assertEqual((broker.session.throttled, broker.session.max_bytes), (3, MAX_FETCH_BYTES // 64))

    def test_only_committed_records_are_requested(self):
        """If this failed, a mirror would copy open transactions, or take an error or a silent session for no news."""
        broker = FakeBroker()
        broker.fetch({"a0": 0})
        self.assertEqual(broker.request["isolation_level"], COMMITTED)
        broker.session.require_rows([TopicPartition("b", 0), TopicPartition("a", 0)])
        self.failureResultOf(
            broker.fetch({"a0": 0, "b0": 0}, error_code=errors.CLUSTER_AUTHORIZATION_FAILED), ClientError
        )
        self.assertEqual(broker.sent(), (0, ["a0", "b0"], []))
