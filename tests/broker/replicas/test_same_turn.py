"""Publishes that Python handles: each is answered once, whatever happens in the same turn."""

import tempfile
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.model import Position
from nebula.raft.messages import Vote
from nebula.records.batch import read_header
from nebula.wire import errors
from tests.broker.replicas.test_hotpath import VOTERS, Leader, batch
from tests.support.apis import Api

TIER = "quick"

ALONE = "alone"
"""A topic that only the leader has, so that its batches are committed when they are on its disk."""


class SameTurnTests(SynchronousTestCase):
    """One leader of three."""

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.leader = Leader(folder.name)
        self.raft = self.leader.replica.raft

    def depose(self) -> None:
        """Another voter stands in a higher term."""
        self.leader.replica.step(VOTERS[2], Vote(9, Position(8, 50)))

    def rows(self) -> list[dict[str, Any]]:
        """The rows of all answers so far."""
        bodies = [wire.decode_response(Api.Produce, 7, memoryview(answer))[1] for answer in self.leader.client.answers]
        return [row for body in bodies for topic in body["responses"] for row in topic["partition_responses"]]

    def publish(self, sequence: int) -> None:
        self.leader.publish(bytes(batch(producer_id=5, producer_epoch=0, base_sequence=sequence)))

    def test_the_widest_bounds_of_time(self) -> None:
        """If this failed, a topic with Kafka's old default for message.timestamp.after.max.ms would take no publish."""
        most = str((1 << 63) - 1)
        self.leader.create(ALONE, message_timestamp_after_max_ms=most, message_timestamp_before_max_ms=most)
        data = [{"name": ALONE, "partition_data": [{"index": 0, "records": batch()}]}]
        body = {"transactional_id": None, "acks": -1, "timeout_ms": 9, "topic_data": data}
        self.leader.client.frame_received(
            memoryview(bytearray().join(wire.encode_request(Api.Produce, 7, 1, "c", body)))[4:]
        )
        self.leader.run()
        self.assertEqual([row["error_code"] for row in self.rows()], [0])

    def test_deposed_in_the_same_turn(self) -> None:
        """If this failed, a producer would hear nothing, or success,
        of a batch whose leader was deposed before it was written."""
        self.publish(0)
        self.depose()
        self.leader.run()
        (row,) = self.rows()
        self.assertEqual((row["error_code"], row["base_offset"]), (errors.NOT_LEADER_OR_FOLLOWER, 0))
        self.assertEqual((self.raft.end(), self.raft.commit), (Position(1, 1), Position(1, 0)))
        self.assertIn(5, self.leader.replica.producers.state)

    def test_what_comes_behind_a_lost_batch(self) -> None:
        """If this failed, a producer would hear of a gap instead, and send a second time what may be stored."""
        self.publish(0)
        self.leader.run()
        self.depose()
        self.leader.run()
        self.assertEqual(len(self.leader.client.refused.rows), 1)
        self.publish(1)
        self.leader.run()
        self.assertEqual([row["error_code"] for row in self.rows()], [errors.NOT_LEADER_OR_FOLLOWER] * 2)
        self.assertEqual(len(self.leader.client.refused.rows), 1)

    def test_other_appends_come_behind_it(self) -> None:
        """If this failed, a batch that the node appends itself would get the offset of one before it."""
        self.leader.publish(bytes(batch()))
        other = batch(b"other")
        told = self.leader.replica.append(other, read_header(other))
        self.leader.publish(bytes(batch()))
        self.leader.run()
        self.leader.acknowledge()
        self.assertEqual(self.successResultOf(told), 1)
        self.assertEqual([row["base_offset"] for row in self.rows()], [0, 2])

    def test_a_transfer_waits_for_it(self) -> None:
        """If this failed, a leader would hand over before its clients have their answers."""
        self.leader.publish(bytes(batch()))
        self.leader.replica.members.transfer(VOTERS[1])
        self.assertEqual(self.raft.end(), Position(1, 1))

    def test_one_of_two_partitions_is_lost(self) -> None:
        """If this failed, a request would be answered before all its batches are committed,
        or all would share one error."""
        self.leader.create(ALONE)
        names = ("t", ALONE)
        data = [{"name": name, "partition_data": [{"index": 0, "records": bytes(batch())}]} for name in names]
        body = {"transactional_id": None, "acks": -1, "timeout_ms": 9000, "topic_data": data}
        for serial in (1, 2):
            frame = b"".join(map(bytes, wire.encode_request(Api.Produce, 7, serial, "c", body)))[4:]
            self.leader.client.frame_received(memoryview(bytearray(frame)))
        self.leader.run()
        self.assertEqual((self.leader.generic, self.leader.client.answers), (2, []))
        self.depose()
        self.leader.run()
        told = [(row["error_code"], row["base_offset"]) for row in self.rows()]
        self.assertEqual(told, [(errors.NOT_LEADER_OR_FOLLOWER, 0), (0, 0), (errors.NOT_LEADER_OR_FOLLOWER, 1), (0, 1)])
        self.assertEqual([int.from_bytes(answer[:4], "big") for answer in self.leader.client.answers], [1, 2])
