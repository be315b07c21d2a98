"""A partition whose pipeline is full: publishes wait, in order, and are refused only where waiting helps nobody."""

from __future__ import annotations

import tempfile

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.model import Position
from nebula.raft import leader as raft_leader
from nebula.raft.messages import AppendReply, Vote
from nebula.records.record import read_records
from nebula.wire import errors
from tests.broker.replicas.test_hotpath import VOTERS, Leader, batch
from tests.support.apis import Api
from tests.support.simulator.broker import ManualClient

TIER = "quick"

ROOM = 10_000
"""Bytes of the pipeline in these tests."""


class Transport:
    """What a connection does to its socket."""

    aborted = False

    def abortConnection(self) -> None:
        self.aborted = True


class BacklogTests(SynchronousTestCase):
    """One leader of three with two clients."""

    def setUp(self) -> None:
        self.patch(raft_leader, "MAX_UNCOMMITTED", ROOM)
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.leader = Leader(folder.name)
        self.clock = self.leader.clock
        self.other = ManualClient(self.leader.server)
        for client in (self.leader.client, self.other):
            client.transport = Transport()

    def publish(self, client: ManualClient, first: int, count: int, **more: int) -> None:
        """Batches of a little over a thousand bytes, numbered, in one read."""
        self.leader.client, before = client, self.leader.client
        for number in range(first, first + count):
            self.leader.publish(bytes(batch(b"%06d" % number + bytes(1000))), **more)
        self.leader.client = before
        self.leader.run()

    def codes(self, client: ManualClient) -> list[int]:
        """The error codes of all answers so far."""
        bodies = [wire.decode_response(Api.Produce, 7, memoryview(answer))[1] for answer in client.answers]
        return [body["responses"][0]["partition_responses"][0]["error_code"] for body in bodies]

    def stored(self) -> list[int]:
        """The numbers in the log, in its order."""
        replica, numbers = self.leader.replica, []
        for offset in range(replica.high_watermark):
            record = read_records(replica.read(offset, 1)[0])[0]
            numbers.append(int(bytes(record.value or b"")[:6]))
        return numbers

    def test_a_burst_waits_and_keeps_its_order(self) -> None:
        """If this failed, a plain producer's burst would be refused on a healthy cluster, sent again,
        and stored out of order."""
        self.publish(self.leader.client, 0, 50)
        self.assertEqual((self.codes(self.leader.client), self.leader.broker.backlog.waiting), ([], 1))
        for _ in range(20):
            self.leader.acknowledge()
        self.assertEqual(self.codes(self.leader.client), [0] * 50)
        self.assertEqual(self.stored(), list(range(50)))
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_room_is_given_in_the_order_of_coming(self) -> None:
        """If this failed, a client that waits would starve beside others that are answered and send the next."""
        self.publish(self.leader.client, 0, 20)
        self.publish(self.other, 100, 2)
        self.leader.replica.step(VOTERS[1], AppendReply(1, Position(1, 5), 0))
        self.publish(self.other, 102, 2)
        for _ in range(20):
            self.leader.acknowledge()
        stored = self.stored()
        self.assertEqual(len(stored), 24)
        self.assertLess(stored.index(10), stored.index(100))
        self.assertEqual([n for n in stored if n < 100], list(range(20)))
        self.assertEqual([n for n in stored if n >= 100], [100, 101, 102, 103])

    def test_a_request_of_several_batches(self) -> None:
        """If this failed, a request would be answered before all its batches have a place, or never."""
        self.publish(self.leader.client, 0, 9)
        rows = [{"index": 0, "records": bytes(batch(b"%06d" % number + bytes(1000)))} for number in (9, 10, 11)]
        body = {
            "transactional_id": None,
            "acks": -1,
            "timeout_ms": 9000,
            "topic_data": [{"name": "t", "partition_data": rows}],
        }
        self.other.frame_received(
            memoryview(bytearray(b"".join(map(bytes, wire.encode_request(Api.Produce, 7, 1, "c", body)))[4:]))
        )
        self.leader.run()
        self.assertEqual(self.leader.replica.raft.end().offset, 10)
        self.leader.acknowledge()
        self.assertEqual(self.other.answers, [])
        self.leader.acknowledge()
        rows = wire.decode_response(Api.Produce, 7, memoryview(self.other.answers[0]))[1]["responses"][0][
            "partition_responses"
        ]
        self.assertEqual([(row["error_code"], row["base_offset"]) for row in rows], [(0, 9), (0, 10), (0, 11)])

    def test_others_go_on(self) -> None:
        """If this failed, one partition's full pipeline would keep other connections' requests
        waiting, heartbeats too."""
        self.publish(self.leader.client, 0, 20)
        ask = memoryview(b"".join(map(bytes, wire.encode_request(Api.ApiVersions, 0, 2, "c", {})))[4:])
        for client in (self.leader.client, self.other):
            client.frame_received(ask)
        self.leader.run()
        self.assertEqual((len(self.leader.client.answers), len(self.other.answers)), (0, 1))

    def test_leadership_is_lost(self) -> None:
        """If this failed, those who wait would hang, where the next leader has room for them."""
        self.publish(self.leader.client, 0, 20)
        self.leader.replica.step(VOTERS[2], Vote(9, Position(8, 50)))
        self.leader.run()
        self.assertEqual(self.codes(self.leader.client), [errors.NOT_LEADER_OR_FOLLOWER] * 20)

    def test_the_replica_is_closed(self) -> None:
        """If this failed, a client whose topic is deleted, or whose node stops, would wait for nothing."""
        self.publish(self.leader.client, 0, 20)
        self.leader.replica.close()
        self.leader.run()
        self.assertEqual(self.codes(self.leader.client), [errors.NOT_LEADER_OR_FOLLOWER] * 20)

    def test_no_majority_writes(self) -> None:
        """If this failed, clients would wait for as long as followers live and write nothing,
        and be given no reason."""
        self.publish(self.leader.client, 0, 20)
        taken = self.leader.replica.raft.end().offset
        for _ in range(5 + 20 - taken):
            self.clock.advance(1)
            self.leader.run()
        self.assertEqual(self.leader.replica.raft.end().offset, taken)
        self.assertEqual(self.codes(self.leader.client), [])  # they leave behind those that may yet be committed
        self.leader.acknowledge()
        self.assertEqual(self.codes(self.leader.client), [0] * taken + [errors.NOT_ENOUGH_REPLICAS] * (20 - taken))
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_no_room_within_the_timeout(self) -> None:
        """If this failed, batches would be stored for clients that have given them up and sent them again."""
        self.publish(self.leader.client, 0, 10)
        self.publish(self.other, 100, 1, timeout_ms=2000)
        for _ in range(2):
            self.assertEqual(self.codes(self.other), [])
            self.clock.advance(1)
            self.leader.run()
        self.assertEqual(self.codes(self.other), [errors.REQUEST_TIMED_OUT])

    def test_what_is_behind_a_batch_that_waited_in_vain(self) -> None:
        """If this failed, an idempotent producer would have its second batch stored without its first."""
        self.publish(self.leader.client, 0, 10)
        self.leader.client = self.other
        for sequence in (0, 1):
            numbered = batch(b"x", producer_id=5, producer_epoch=0, base_sequence=sequence)
            self.leader.publish(bytes(numbered), timeout_ms=2000)
        for _ in range(2):
            self.clock.advance(1)
            self.leader.run()
        self.leader.acknowledge()
        self.assertEqual(self.codes(self.other), [errors.REQUEST_TIMED_OUT] * 2)

    def test_a_client_that_went_is_not_waited_for(self) -> None:
        """If this failed, what nobody waits for would take the room of others, and memory."""
        self.publish(self.leader.client, 0, 20)
        self.publish(self.other, 100, 1)
        taken = self.leader.replica.raft.end().offset
        self.leader.client.connectionLost()
        for _ in range(3):
            self.leader.acknowledge()
        self.assertEqual(self.stored(), [*range(taken), 100])

    def test_without_answers(self) -> None:
        """If this failed, acks=0 would mean that a burst is lost, or that a producer is not told of the next leader."""
        self.publish(self.other, 0, 20, acks=0)
        for _ in range(20):
            self.leader.acknowledge()
        self.assertEqual((self.stored(), self.other.transport.aborted), (list(range(20)), False))
        self.publish(self.other, 20, 20, acks=0)
        self.leader.replica.step(VOTERS[2], Vote(9, Position(8, 50)))
        self.leader.run()
        self.assertTrue(self.other.transport.aborted)
