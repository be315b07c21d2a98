"""Refusals and response fields of produce requests, at a leader without sockets."""

import gc
import tempfile
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka.apis import produce
from nebula.broker.replicas.commit_budget import CommitBudget
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.broker.replicas.test_hotpath import TOPIC, Leader, batch
from tests.support.apis import Api
from tests.support.shared_clusters import spoiled
from tests.support.tiers import in_tier

TIER = "quick"


class Base(SynchronousTestCase):
    """One leader for each test."""

    def leader(self, **configs: str) -> Leader:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        return Leader(folder.name, **configs)

    def publish_to(self, leader: Leader, topic: str, records: Any) -> dict[str, Any]:
        """The response's row of a publish to another topic than the leader's."""
        data = [{"name": topic, "partition_data": [{"index": 0, "records": bytes(records)}]}]
        body = {"transactional_id": None, "acks": -1, "timeout_ms": 1000, "topic_data": data}
        frame = b"".join(map(bytes, wire.encode_request(Api.Produce, 7, 1, "c", body)))[4:]
        leader.client.frame_received(memoryview(bytearray(frame)))
        leader.run()
        return leader.answer()


class TimeTests(Base):
    """The batch's newest time."""

    def test_an_everyday_batch(self) -> None:
        """If this failed, the time that a client left at -1 would be stored (gotcha 39)."""
        leader = self.leader()
        leader.publish(bytes(spoiled(batch(), 35, b"\xff" * 8, seal=True)))
        leader.run()
        leader.acknowledge()
        self.assertEqual(leader.answer()["error_code"], 0)
        self.assertEqual(leader.replica.log.max_timestamp(), (1000, 0))
        (stored,) = leader.replica.read(0, 1000)
        self.assertEqual(bytes(stored)[61:], bytes(batch())[61:])
        self.assertEqual(read_header(stored).max_timestamp, 1000)


class WorkTests(Base):
    """Requests that cost more than their bytes."""

    def test_many_batches_that_are_looked_at(self) -> None:
        """If this failed, one request with a batch for each of many compacted partitions would stop the node
        for many seconds."""
        self.patch(produce, "MAX_INSPECTED_RECORDS", 1)
        leader = self.leader(**{"cleanup.policy": "compact"})
        keyed = bytes(build_batch([(b"k", b"v", (), 1000)]))
        parts = [{"index": 0, "records": keyed}] * 3
        body = {
            "transactional_id": None,
            "acks": -1,
            "timeout_ms": 1000,
            "topic_data": [{"name": TOPIC, "partition_data": parts}],
        }
        frame = b"".join(map(bytes, wire.encode_request(Api.Produce, 7, 1, "c", body)))[4:]
        leader.client.frame_received(memoryview(bytearray(frame)))
        leader.run()
        leader.acknowledge()
        answer: Any = wire.decode_response(Api.Produce, 7, memoryview(leader.client.answers[-1]))[1]
        codes = [row["error_code"] for row in answer["responses"][0]["partition_responses"]]
        self.assertEqual(codes, [0] + [errors.NOT_ENOUGH_REPLICAS] * 2, "clients send these again")

    def test_a_divided_request_has_the_same_limit(self) -> None:
        """If this failed, a request above the commit budget would have all its records inspected in one turn."""
        self.patch(CommitBudget, "max_request_bytes", lambda _budget, _account: 1)
        self.test_many_batches_that_are_looked_at()


class UnknownTopicTests(Base):
    """Topics that are not there, or not a client's."""

    @in_tier("gate")
    def test_a_node_that_has_not_caught_up(self) -> None:
        """If this failed, each publish to a node that has just started would log "Unhandled error in Deferred"
        with a traceback."""
        leader = self.leader()
        leader.cluster.caught_up = False
        self.assertEqual(self.publish_to(leader, "new", batch())["error_code"], errors.NOT_LEADER_OR_FOLLOWER)
        gc.collect()
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_a_publish_creates_no_topic(self) -> None:
        """If this failed, a producer that may not create topics would bring a deleted one back, without its configs."""
        leader = self.leader()
        self.assertEqual(self.publish_to(leader, "gone", batch())["error_code"], errors.UNKNOWN_TOPIC_OR_PARTITION)
        self.assertEqual((leader.broker.topics.creating, leader.cluster.topic("gone")), (set(), None))

    def test_internal_topics_take_no_records(self) -> None:
        """If this failed, any client could commit other people's offsets:
        a coordinator believes what lies there (gotcha 40)."""
        leader = self.leader()
        for topic in ("__consumer_offsets", "__transaction_state"):
            self.assertEqual(self.publish_to(leader, topic, batch())["error_code"], errors.INVALID_TOPIC_EXCEPTION)
        self.assertEqual(leader.broker.topics.creating, set())

    def test_the_groups_topic_is_compacted(self) -> None:
        """If this failed, a client that asks about the groups' topic first would make one that is never compacted."""
        leader = self.leader()
        leader.broker.topics.first_use("__consumer_offsets")
        leader.run()
        topic = leader.cluster.state.topics.topics["__consumer_offsets"]
        expected = leader.settings.offsets_partitions, "compact"
        self.assertEqual((len(topic.partitions), topic.configs["cleanup.policy"]), expected)
