"""Produce requests beyond the commit budget wait in order, however long that takes."""

import tempfile

from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.replicas.commit_budget import MAX_BEHIND_STALLED_S, MIN_BYTES
from nebula.model import Position
from nebula.raft.messages import Vote
from nebula.records.record import read_records
from nebula.wire import errors
from tests.broker.kafka.test_client_sockets import SocketCase
from tests.broker.replicas.test_hotpath import VOTERS, Leader, batch
from tests.support.apis import Api
from tests.support.simulator.broker import ManualClient

TIER = "quick"

RECORD_BYTES = MIN_BYTES // 10 - 200
"""Ten requests fill the budget of an idle node."""


class Transport:
    """A transport that records whether it was aborted."""

    aborted = False

    def abortConnection(self) -> None:
        self.aborted = True


class BacklogTests(SynchronousTestCase):
    """One leader of three with two clients."""

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.leader = Leader(folder.name)
        self.clock, self.budget = self.leader.clock, self.leader.broker.budget
        self.other = ManualClient(self.leader.server)
        for client in (self.leader.client, self.other):
            client.transport = Transport()

    def publish(self, client: ManualClient, first: int, count: int, size: int = RECORD_BYTES, **options: int) -> None:
        """Send numbered batches in one read."""
        self.leader.client, before = client, self.leader.client
        for number in range(first, first + count):
            self.leader.publish(bytes(batch(b"%06d" % number + bytes(size))), **options)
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
        self.assertEqual((self.codes(self.leader.client), self.budget.waiting), ([], 1))
        for _ in range(20):
            self.leader.acknowledge()
        self.assertEqual(self.codes(self.leader.client), [0] * 50)
        self.assertEqual(self.stored(), list(range(50)))
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_heavy_clients_take_turns(self) -> None:
        """If this failed, one producer would starve beside another."""
        self.publish(self.leader.client, 0, 40)
        self.publish(self.other, 100, 10)
        for _ in range(20):
            self.leader.acknowledge()
        stored = self.stored()
        self.assertLess(stored.index(109), stored.index(39))
        self.assertEqual(sorted(stored, key=lambda number: number >= 100), [*range(40), *range(100, 110)])
        self.assertEqual((self.budget.uncommitted, self.other.account.uncommitted), (0, 0))

    def test_a_light_client_does_not_wait(self) -> None:
        """If this failed, a bulk load would delay every other producer by its whole backlog."""
        self.publish(self.leader.client, 0, 40)
        self.publish(self.other, 100, 3, size=100)
        self.leader.acknowledge()
        self.assertEqual(self.stored(), [*range(10), 100, 101, 102])

    def large_request(self, acks=-1):
        rows = [{"index": 0, "records": bytes(batch(b"%06d" % number + bytes(500_000)))} for number in range(3)]
        data = [{"name": "t", "partition_data": rows}, {"name": "unknown", "partition_data": rows[:1]}][
            : 2 if acks else 1
        ]
        body = {"transactional_id": None, "acks": acks, "timeout_ms": 9000, "topic_data": data}
        return memoryview(bytearray(b"".join(wire.encode_request(Api.Produce, 7, 1, "c", body))[4:]))

    def test_a_large_request_is_accepted_batch_by_batch(self) -> None:
        """If this failed, one request could fill the links for seconds, or a later one would overtake it."""
        self.other.frame_received(self.large_request())
        self.publish(self.other, 3, 1, size=10)
        self.assertEqual(self.leader.replica.end.offset, 1)
        self.leader.acknowledge()
        self.assertEqual(self.other.answers, [])
        for _ in range(4):
            self.leader.acknowledge()
        topics = wire.decode_response(Api.Produce, 7, memoryview(self.other.answers[0]))[1]["responses"]
        rows = [[(row["error_code"], row["base_offset"]) for row in topic["partition_responses"]] for topic in topics]
        self.assertEqual(rows, [[(0, 0), (0, 1), (0, 2)], [(errors.UNKNOWN_TOPIC_OR_PARTITION, -1)]])
        self.assertEqual(self.stored(), [0, 1, 2, 3])

    def test_a_fast_node_takes_larger_pieces(self) -> None:
        """If this failed, a turn would accept a request of any size, or each small batch would queue by itself."""
        self.budget.own.limit = 16 << 20
        rows = [{"index": 0, "records": bytes(batch(b"%06d" % number + bytes(500_000)))} for number in range(20)]
        body = {"acks": -1, "timeout_ms": 9000, "topic_data": [{"name": "t", "partition_data": rows}]}
        self.other.frame_received(
            memoryview(bytearray(b"".join(wire.encode_request(Api.Produce, 7, 1, "c", body))[4:]))
        )
        self.assertEqual((self.leader.replica.end.offset, self.budget.waiting), (12, 1))
        for _ in range(20):
            self.clock.advance(0)
            self.leader.acknowledge()
        self.assertEqual((self.stored(), len(self.other.answers)), (list(range(20)), 1))

    def test_a_large_request_without_a_response(self) -> None:
        """If this failed, a producer with acks=0 would lose batches, or get a response that it cannot match."""
        self.other.frame_received(self.large_request(acks=0))
        for _ in range(4):
            self.leader.run()
            self.leader.acknowledge()
        self.assertEqual((self.stored(), self.other.answers), ([0, 1, 2], []))

    def test_a_client_leaves_during_a_large_request(self) -> None:
        """If this failed, the rest of the request would be stored beside its retry, or stay in memory."""
        self.other.frame_received(self.large_request())
        self.other.connectionLost()
        for _ in range(3):
            self.leader.run()
            self.leader.acknowledge()
        self.assertEqual((self.stored(), self.budget.waiting), ([0], 0))

    def test_a_client_closes_during_a_large_request(self) -> None:
        """If this failed, a producer with acks=0 would lose the rest of its last request."""
        self.other.frame_received(self.large_request(acks=0))
        self.other.connectionLost(Failure(ConnectionDone()))
        for _ in range(4):
            self.leader.run()
            self.leader.acknowledge()
        self.assertEqual((self.stored(), self.other.open), ([0, 1, 2], False))

    def test_records_of_the_nodes_own_process_wait_in_order(self) -> None:
        """If this failed, an application that embeds a node would bypass the budget, or its small records would
        overtake its large ones."""

        def publish(number):
            return self.leader.broker.publisher.publish("t", None, b"%06d" % number + bytes(number % 2 * RECORD_BYTES))

        pending = [publish(number) for number in range(60)]
        pending[0].addCallback(lambda _result: publish(60))
        self.assertEqual((self.leader.replica.end.offset, self.budget.waiting), (21, 1))
        for _ in range(10):
            self.leader.run()
            self.leader.acknowledge()
        self.assertEqual([self.successResultOf(deferred)["offset"] for deferred in pending], [60, *range(1, 60)])
        self.assertEqual((self.stored(), self.budget.uncommitted), (list(range(61)), 0))

    def test_other_connections_continue(self) -> None:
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

    def pass_time(self, seconds):
        for _ in range(int(seconds)):
            self.clock.advance(1)
            self.budget.tick()
            self.leader.run()

    def test_no_majority_writes(self) -> None:
        """If this failed, a partition whose followers write nothing would grow quickly, or keep memory indefinitely."""
        self.publish(self.leader.client, 0, 11)
        self.pass_time(MAX_BEHIND_STALLED_S - 1)
        self.assertEqual(self.leader.replica.end.offset, 10)
        self.pass_time(2)
        self.assertEqual((self.leader.replica.end.offset, self.budget.waiting), (11, 0))

    def test_batches_that_waited_beyond_their_timeout(self) -> None:
        """If this failed, the batches behind a late one would be stored before its retry."""
        self.publish(self.leader.client, 0, 10)
        self.publish(self.other, 10, 2, size=MIN_BYTES, timeout_ms=2000)
        self.clock.advance(3)
        for _ in range(3):
            self.leader.acknowledge()
        self.assertEqual((self.codes(self.other), self.stored()), ([0, 0], list(range(12))))

    def test_a_client_that_went_is_not_waited_for(self) -> None:
        """If this failed, the requests of a disconnected client would keep their buffer space and memory."""
        self.publish(self.leader.client, 0, 20)
        self.publish(self.other, 100, 1, size=20_000)
        taken = self.leader.replica.raft.end().offset
        self.leader.client.connectionLost()
        for _ in range(3):
            self.leader.acknowledge()
        self.assertEqual(self.stored(), [*range(taken), 100])

    def test_without_answers(self) -> None:
        """If this failed, acks=0 would mean that a burst is lost, or that a producer is not told of the next leader."""
        self.publish(self.other, 0, 20, acks=0)
        self.assertEqual(self.leader.replica.end.offset, 10)
        for _ in range(20):
            self.leader.acknowledge()
        self.assertEqual((self.stored(), self.other.transport.aborted), (list(range(20)), False))
        self.publish(self.other, 20, 100, acks=0)
        self.leader.replica.step(VOTERS[2], Vote(9, Position(8, 50)))
        self.leader.run()
        self.assertTrue(self.other.transport.aborted)


class FastPathBudgetTests(SocketCase):
    """Two producers on the fast path."""

    def setUp(self):
        super().setUp()
        self.heavy, self.light = self.connect(2)
        self.budget, self.start = self.leader.server.budget, self.leader.replica.end.offset

    def send_burst(self, **options):
        for _ in range(13):
            self.heavy.socket.sendall(self.heavy.request(RECORD_BYTES, **options))
            self.turn(4)
        self.leader.run()
        self.assertEqual((self.appended, self.budget.waiting), (10, 1))

    @property
    def appended(self):
        return self.leader.replica.end.offset - self.start

    def finish(self):
        for _ in range(5):
            self.commit()
            self.turn(3)
        self.assertEqual((self.budget.uncommitted, self.budget.waiting), (0, 0))

    def test_only_the_heavy_client_waits(self):
        """If this failed, the fast path would ignore the budget, or a saturated node would fall back to Python."""
        self.send_burst()
        self.light.socket.send(self.light.request(10_000))
        self.turn(4)
        self.assertEqual(self.appended, 11)
        self.finish()
        self.assertEqual((self.heavy.answers(), self.heavy.offsets), (self.heavy.asked, sorted(self.heavy.offsets)))
        self.assertEqual(self.fast_path.produces, 14, "Python has handled a request")

    def test_a_waiting_client_returns_to_python(self):
        """If this failed, a change of ACLs or leaders would lose a waiting request, or count its bytes twice."""
        self.send_burst()
        uncommitted = self.budget.uncommitted
        self.fast_path.take_clients_back()
        self.leader.run()
        self.assertEqual((self.appended, self.budget.uncommitted, self.budget.waiting), (10, uncommitted, 1))
        self.finish()
        self.assertEqual((self.heavy.answers(), self.heavy.offsets), (self.heavy.asked, sorted(self.heavy.offsets)))

    def test_a_request_that_waited_beyond_its_timeout(self):
        """If this failed, the requests behind a late one would be stored before its retry."""
        self.send_burst()
        self.leader.clock.advance(31)
        self.finish()
        self.assertEqual((self.heavy.answers(), self.heavy.codes), (self.heavy.asked, [0] * 13))

    def test_requests_without_responses(self):
        """If this failed, acks=0 would bypass the budget, or use it up indefinitely."""
        self.send_burst(acks=0)
        self.finish()
        self.heavy.socket.send(self.heavy.request(acks=0))
        self.turn()
        self.fast_path.take_clients_back()
        self.assertGreater(self.budget.uncommitted, 0)
        self.finish()
        self.assertEqual((self.appended, self.heavy.come()), (14, b""))

    def test_a_partition_that_does_not_commit(self):
        """If this failed, one partition without a quorum would stop the heavy producers of all others."""
        self.leader.create("alone")
        self.send_burst()
        self.light.socket.sendall(self.light.request(40_000, topics=["alone"]))
        self.turn(6)
        self.leader.run()
        self.leader.clock.advance(1.1)
        self.budget.tick()
        for _ in range(3):
            self.leader.run()
            self.turn()
        self.assertEqual((self.light.answers(), self.light.codes, self.appended), (self.light.asked, [0], 10))
        self.finish()
        self.assertEqual(self.heavy.answers(), self.heavy.asked)


class SlowFollowerTests(SocketCase):
    """One producer of a partition whose followers answer late, and one of a partition without followers."""

    def setUp(self):
        super().setUp()
        self.leader.create("alone")
        (self.slow,), (self.healthy,) = self.connect(1), self.connect(1, topics=["alone"])
        self.budget = self.leader.server.budget
        for _ in range(13):
            self.slow.socket.sendall(self.slow.request(RECORD_BYTES))
            self.turn(4)
        self.fast_path.take_clients_back()
        self.publish_healthy()

    def publish_healthy(self):
        self.healthy.socket.sendall(self.healthy.request(40_000, topics=["alone"]))
        for _ in range(4):
            self.turn(2)
            self.leader.run()
        self.assertEqual(self.healthy.answers(), self.healthy.asked[-1:])

    def test_only_the_healthy_producer_is_on_the_fast_path(self):
        """If this failed, the fast path would count a slow partition's bytes in the queue of all others."""
        self.leader.clock.advance(0.1)
        self.budget.tick()
        for _ in range(4):
            self.commit()
            self.publish_healthy()
        self.assertEqual(self.slow.answers(), self.slow.asked)
        self.assertEqual((len(self.budget.queues), len(self.fast_path.clients)), (2, 1))
