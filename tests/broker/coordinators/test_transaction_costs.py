"""The commits and peer calls that a transaction costs, and the rules that keep the savings safe."""

from collections import Counter
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula import native
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.coordinators.calls import (
    RECALL_S,
    delegate_transaction,
    enter_transaction,
    recall_permit,
    verify_transaction,
    write_markers,
)
from nebula.broker.coordinators.coalescing import Coalescer
from nebula.broker.coordinators.transaction_coordinators import TIMEOUT_CHECK_S
from nebula.broker.coordinators.transaction_shard import RESERVATION_S, TransactionShard
from nebula.broker.kafka.client_sockets import PERMIT_RETRY_S
from nebula.broker.replicas.replica import Appends
from nebula.cluster.transactions.delegation import MIN_PARTITIONS
from nebula.cluster.transactions.reservations import ALWAYS_RESERVED, reserve
from nebula.model import NotLeading, TopicPartition
from nebula.records.batch import TRANSACTIONAL
from nebula.records.record import build_batch
from nebula.testing.history.transactions import RecordedTransactions
from nebula.wire import errors
from tests.broker.kafka.test_transactions import NAME, TransactionTestCase
from tests.native.test_functions import compiled_extension
from tests.support.apis import Api
from tests.support.simulator.cluster import reactor
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.transactors import TOPIC, Transactor
from tests.support.tiers import in_tier

TIER = "quick"

WIDE = 12
"""Partitions of the topic that the transactions write to."""


class Producer(Transactor):
    """Writes one record to each of `WIDE` partitions in a transaction."""

    async def transact(self, *, together: bool) -> None:
        """Send one request to each leader if `together`, and otherwise one for each partition after the other."""
        if not self._newer:
            topics = [{"name": TOPIC, "partitions": [*range(WIDE)]}]
            body = {f"v3_and_below_{key}": value for key, value in {**self._who, "topics": topics}.items()}
            await self.coordinated(1, self.name, Api.AddPartitionsToTxn, body, 3)
        if together:
            await self._publish_together()
        for partition in () if together else range(WIDE):
            await self._publish(partition, b"k")
        answer = await self.coordinated(
            1, self.name, Api.EndTxn, {**self._who, "committed": True}, 5 if self._newer else 3
        )
        self._check("end", answer["error_code"])
        if self._newer:
            self._know(answer)
        await self.pause(0.1)

    async def _publish_together(self) -> None:
        cluster, rows = self.client._core.cluster, dict[int, list[Any]]()
        for partition in range(WIDE):
            sequence = self._sequences.get(partition, 0)
            batch = build_batch(
                [(b"k", b"", (), int(self.process.time() * 1000))],
                producer_id=self._who["producer_id"],
                producer_epoch=self._who["producer_epoch"],
                base_sequence=sequence,
                attributes=TRANSACTIONAL,
            )
            self._sequences[partition] = sequence + 1
            leader = cluster.metadata.leader(TopicPartition(TOPIC, partition))
            rows.setdefault(leader, []).append({"index": partition, "records": bytes(batch)})
        for parts in rows.values():
            topics = [{"name": TOPIC, "partition_data": parts}]
            body = {"transactional_id": self.name, "acks": -1, "timeout_ms": 1000, "topic_data": topics}

            async def attempt(connection: Any, body: Any = body) -> Any:
                return (await connection.call(Api.Produce, body, 2.0, 12 if self._newer else 11)).body

            answer = await self.client._ask(lambda _deadline, first=parts[0]["index"]: self._led(first, attempt), None)
            self._check("publish", max(row["error_code"] for row in answer["responses"][0]["partition_responses"]))


class ClusterTests(SynchronousTestCase):
    """Three nodes, each of which leads a third of the partitions."""

    @in_tier("gate")
    def test_costs(self) -> None:
        """If this failed, a transaction would wait for a commit or a peer call for each of its partitions."""
        counts, write, answer = Counter[str](), TransactionShard.write, PeerCalls.answer

        def written(*given: Any) -> None:
            counts["commits"] += 1
            write(*given)

        def answered(calls: PeerCalls, method: str, params: Any) -> Any:
            counts[method] += 1
            return answer(calls, method, params)

        def cost(producer: Producer, *, together: bool) -> list[int]:
            counts.clear()
            scene.do(producer.transact(together=together))
            return [
                counts[name]
                for name in (
                    "commits",
                    enter_transaction.name,
                    verify_transaction.name,
                    delegate_transaction.name,
                    recall_permit.name,
                    write_markers.name,
                )
            ]

        self.patch(TransactionShard, "write", written)
        self.patch(PeerCalls, "answer", answered)
        with Scene() as scene:
            scene.do(scene.admin.create_topic(TOPIC, WIDE, 3))
            scene.heal()
            older, newer = (Producer(scene, f"p{each}", each, RecordedTransactions()) for each in (False, True))
            for producer in (older, newer):
                scene.do(producer._take_over(), producer.transact(together=False))
            # The third commit is the record of the complete transaction, which no request waits for.
            for together in (True, False):
                self.assertEqual(cost(older, together=together), [3, 0, 2, 0, 0, 2])
            for together in (True, False):
                self.assertEqual(cost(newer, together=together), [3, 0, 0, 2, 2 * (not together), 2])

    @in_tier("gate")
    def test_python_handles_no_batch(self) -> None:
        """If this failed, Python would append each partition's first batch and its marker,
        or a permit would outlive its markers."""
        self.patch(native, "EXTENSION", compiled_extension())
        self.patch(reactor, "WITH_FAST_PATH", 1.0)
        self.patch(reactor, "UNREST", (0.0,))
        with Scene() as scene:
            scene.do(scene.admin.create_topic(TOPIC, WIDE, 3))
            scene.heal()
            paths = [member.node.peers.fast_path for member in scene.members.values()]
            for newer in (False, True):
                producer = Producer(scene, f"p{newer}", newer, RecordedTransactions())
                scene.do(producer._take_over(), *(producer.transact(together=False) for _ in range(4)))
                scene.run_for(PERMIT_RETRY_S)  # the first transactions of KIP-890 got no permit
                before, patch = sum(path.produces for path in paths), self.patch(Appends, "end_transaction", None)
                scene.do(producer.transact(together=False))
                patch.restore()
                self.assertEqual(sum(path.produces for path in paths) - before, WIDE, newer)
                self.assertEqual([path.permits for path in paths], [{}] * 3)


class WideTestCase(TransactionTestCase):
    """One node, and a topic of `WIDE` partitions."""

    partitions = WIDE

    def first(self, partition: int) -> int:
        """Publish the producer's first batch in a partition."""
        self.sequence = 0
        return self.publish(b"a", partition)

    def commits(self) -> int:
        """A number that rises with each record of the coordinator."""
        return self.node.transactions.shard(NAME).replica.end.offset

    def used(self) -> list[int]:
        """The partitions that have a record or a marker."""
        return [index for index in range(WIDE) if self.node.replicas.by_name["t", index].end.offset]

    def fail_over(self) -> None:
        """The coordinator knows only what its log has."""
        self.node.transactions._led._shards.clear()
        self.node.transactions._changes.is_pending = True
        self.settle()


class ReservationTests(WideTestCase):
    """Partitions that join a transaction without a record of their own."""

    newer = True

    def test_only_added_partitions_get_markers(self) -> None:
        """If this failed, each partition would cost a commit,
        or offsets would be spent in partitions without records."""
        before = self.commits()
        self.assertEqual([self.first(index) for index in range(5)], [0] * 5)
        self.assertEqual(self.commits() - before, 2)
        self.assertEqual(self.state()["topics"], [{"topic": "t", "partitions": [*range(5)]}])
        self.assertEqual((self.end(), self.used()), (0, [*range(5)]))

    def test_the_next_coordinator(self) -> None:
        """If this failed, a partition would never get its marker after a failover,
        and its readers would wait for ever."""
        for count in (1, 2):  # the second transaction begins with the first one's reservation
            self.assertEqual([self.first(index) for index in range(4)], [0] * 4)
            if count == 2:
                self.fail_over()
            self.assertEqual(self.end(), 0)
            self.assertEqual([self.read(index) for index in range(5)], [[b"a"] * count] * 4 + [[]])

    def test_a_reservation_opens_no_transaction(self) -> None:
        """If this failed, the next coordinator would not know of a transaction that began in reserved partitions."""
        self.assertEqual((self.first(0), self.first(1), self.end(), self.first(2)), (0, 0, 0, 0))
        self.fail_over()
        self.assertEqual((self.end(), self.read(2)), (0, [b"a"]))

    def test_a_partition_that_is_not_reserved(self) -> None:
        """If this failed, a transaction's offsets would stay pending for ever after a failover."""
        self.assertEqual((self.first(0), self.first(1), self.commit_offset(5)), (0, 0, 0))
        self.fail_over()
        self.assertEqual((self.end(), self.offset(stable=True)), (0, (5, 0)))

    def test_reservations_expire(self) -> None:
        """If this failed, idle IDs would keep their partitions in memory,
        and a producer every topic that it ever wrote to."""
        self.assertEqual((self.first(0), self.first(1), self.end()), (0, 0, 0))
        self.node.step_on(RESERVATION_S + TIMEOUT_CHECK_S)
        self.assertEqual(self.first(2), 0)
        self.fail_over()
        self.assertEqual(self.state()["topics"], [{"topic": "t", "partitions": [2]}])

    def test_a_replaced_coordinator(self) -> None:
        """If this failed, a replaced coordinator would admit a batch to a transaction that the next one has ended."""
        self.assertEqual((self.first(0), self.first(1)), (0, 0))
        self.patch(self.node.transactions.shard(NAME).replica, "confirmed", lambda: fail(NotLeading("replaced")))
        asked = self.node.transactions._entered(NAME, self.number, self.epoch, [("t", 2)], True)
        self.assertEqual(self.successResultOf(asked), errors.NOT_COORDINATOR)

    def test_a_replaced_coordinator_of_kip_890(self) -> None:
        """If this failed, each partition would cost a heartbeat round,
        or a late batch would open a transaction that nobody ends."""
        self.assertEqual((self.first(0), self.first(1), self.end(), self.first(0)), (0, 0, 0, 0))
        replaced = self.node.transactions.shard(NAME)
        self.fail_over()
        epoch = self.epoch
        self.assertEqual(self.end(), 0)
        self.patch(replaced.replica, "confirmed", lambda: fail(NotLeading("replaced")))
        self.patch(self.node.transactions, "shard", lambda _name: replaced)
        self.epoch = epoch
        self.assertEqual(self.first(2), errors.INVALID_PRODUCER_EPOCH)
        self.assertIn(("t", 2), replaced.rows[NAME].partitions)

    def test_an_epoch_that_stays(self) -> None:
        """If this failed, a replaced coordinator would admit a late batch of a producer whose markers
        do not fence it."""
        self.assertEqual((self.first(0), self.first(1), self.end(version=4), self.first(2)), (0, 0, 0, 0))
        self.patch(self.node.transactions.shard(NAME).replica, "confirmed", lambda: fail(NotLeading("replaced")))
        asked = self.node.transactions._entered(NAME, self.number, self.epoch, [("t", 3)], True)
        self.assertEqual(self.successResultOf(asked), errors.NOT_COORDINATOR)

    def test_additions_during_a_commit(self) -> None:
        """If this failed, leaders that ask at the same time would be refused, and retry one after the other."""
        before = self.commits()
        entered = self.node.transactions._entered
        asked = [entered(NAME, self.number, self.epoch, [("t", index)], True) for index in range(WIDE)]
        self.settle()
        self.assertEqual(([self.successResultOf(each) for each in asked], self.commits() - before), ([0] * WIDE, 2))

    def test_limits(self) -> None:
        """If this failed, a small transaction in a huge topic would log thousands of partitions."""
        one, two = frozenset({("t", 0)}), frozenset({("t", 0), ("t", 1)})
        huge = frozenset(("u", index) for index in range(ALWAYS_RESERVED))
        self.assertEqual(reserve(two, one, frozenset(), lambda _topic: ALWAYS_RESERVED + 1), two)
        self.assertEqual(reserve(one, frozenset(), huge, lambda _topic: 5), one)
        many = frozenset(("t", index) for index in range(200))
        self.assertEqual(len(reserve(many, one, frozenset(), lambda _topic: 3000)), 3000)
        topics = frozenset((f"t{number}", 0) for number in range(10))
        self.assertEqual(len(reserve(topics, one, frozenset(), lambda _topic: 500)), 2 * 500 + 8)  # two topics fit


class DelegationTests(WideTestCase):
    """A producer whose previous transaction had the first `MIN_PARTITIONS` partitions,
    and whose next one has begun in partition 0."""

    newer = True

    def setUp(self) -> None:
        super().setUp()
        self.assertEqual({*map(self.first, range(MIN_PARTITIONS)), self.end(), self.first(0)}, {0})
        self.coordinators = self.node.transactions

    def newly_used(self) -> list[int]:
        return self.used()[MIN_PARTITIONS:]

    def delegate(self, node: str) -> int:
        """Ask for a permit, and return its size."""
        return len(self.coordinators.shard(NAME).delegate(NAME, (self.number, self.epoch), node))

    def test_only_used_partitions_get_markers(self) -> None:
        """If this failed, each partition would cost a request to the coordinator,
        or get a marker without having records."""
        self.patch(self.coordinators, "enter", None)
        self.assertEqual((self.first(9), self.first(11), self.end()), (0, 0, 0))
        self.assertEqual((self.newly_used(), self.read(9), self.read(11)), ([9, 11], [b"a"], [b"a"]))

    def test_a_recall_ends_the_permit(self) -> None:
        """If this failed, a batch that arrives during the decision would open a transaction that nobody ends."""
        self.assertEqual(self.first(9), 0)
        self.assertEqual(self.coordinators._verified.recall(NAME, self.number, self.epoch), [("t", 9)])
        self.assertEqual(self.coordinators._verified.permits, {})

    def test_a_late_recall_keeps_a_later_permit(self) -> None:
        """If this failed, the recall of one transaction would drop the permit of the next."""
        self.assertEqual(self.first(9), 0)
        self.assertIsNone(self.coordinators._verified.recall(NAME, self.number, self.epoch - 1))
        self.assertEqual(list(self.coordinators._verified.permits), [self.number])

    def test_a_forgotten_permit_counts_as_used(self) -> None:
        """If this failed, a leader change or a restart would leave a partition without its marker."""
        self.assertEqual(self.first(9), 0)
        self.coordinators._verified.permits.clear()
        self.assertEqual((self.first(10), self.end(), self.read(9), self.read(10)), (0, 0, [b"a"], [b"a"]))

    def test_a_silent_node_counts_as_a_user(self) -> None:
        """If this failed, a node that hangs would block commits, or its partitions would get no markers."""
        self.patch(self.node, "call", lambda *_request: Deferred())
        self.assertEqual(self.delegate("n2"), WIDE)
        ended = self.node.ask("EndTxn", 5, {**self.producer, "committed": True})
        self.assertEqual(self.delegate("n3"), 0)
        self.node.step_on(RECALL_S)
        self.settle()
        self.assertEqual((self.successResultOf(ended)["error_code"], self.used()), (0, [*range(WIDE)]))

    def test_an_added_partition_stays(self) -> None:
        """If this failed, a leader without a permit would accept a batch that gets no marker."""
        self.assertEqual((self.add(9), self.end(), self.newly_used()), ([0], 0, [9]))

    def test_verified_partitions_stay(self) -> None:
        """If this failed, a permit of the older protocol would name partitions that get no marker."""
        self.coordinators._answer(NAME, self.number, self.epoch, [("t", 0)])
        self.assertEqual((self.end(), self.used()), (0, [*range(WIDE)]))

    def test_a_fenced_producer_is_aborted_everywhere(self) -> None:
        """If this failed, a transaction that its producer does not end would stay open in the delegated partitions."""
        self.assertEqual(self.first(9), 0)
        self.init()
        self.settle()
        self.assertEqual(self.node.replicas.by_name["t", 9].producers.state.transactions.open, {})
        self.assertEqual((self.read(9), self.first(10)), ([], errors.INVALID_PRODUCER_EPOCH))

    def test_the_next_coordinator_ends_it(self) -> None:
        """If this failed, a failover would leave the delegated partitions without markers."""
        self.fail_over()
        self.assertEqual((self.first(9), self.end(), self.read(9)), (0, 0, [b"a"]))

    def test_no_permit_after_a_small_transaction(self) -> None:
        """If this failed, small transactions would pay for recalls."""
        self.assertEqual((self.end(), self.first(0), self.delegate("n2")), (0, 0, 0))

    def test_the_partitions_of_every_holder_get_markers(self) -> None:
        """If this failed, records written under another node's permit would stay in an open transaction."""
        self.patch(self.node, "call", lambda node, *_request: succeed({"n2": [], "n3": [("t", 11)]}[node]))
        self.assertEqual((self.delegate("n2"), self.delegate("n3"), self.first(9)), (WIDE, WIDE, 0))
        self.assertEqual((self.end(), self.newly_used()), (0, [9, 11]))


class VerificationTests(WideTestCase):
    """In the older protocol, one verification serves all partitions of a transaction."""

    partitions = 2

    def test_a_marker_ends_it(self) -> None:
        """If this failed, a late batch would open a transaction that nobody ends."""
        self.add(0, 1)
        self.assertEqual((self.first(0), self.end(), self.first(1)), (0, 0, errors.TRANSACTION_ABORTABLE))

    def test_a_leader_change_ends_it(self) -> None:
        """If this failed, a late batch would follow a marker that another leader wrote,
        and open a transaction that nobody ends."""
        self.add(0, 1)
        self.first(0)
        self.patch(self.node.transactions.markers, "_ending", lambda *_marker: None)  # as if others wrote them
        self.end()
        replica = self.node.replicas.by_name["t", 1]
        replica.step_down()
        self.settle()
        replica.members.start_election()
        self.settle()
        self.assertEqual(self.first(1), errors.TRANSACTION_ABORTABLE)

    def test_another_epoch(self) -> None:
        """If this failed, a fenced producer would write under its successor's verification."""
        self.begin()
        self.add(0, 1)
        self.first(0)
        self.epoch -= 1
        self.assertEqual(self.first(1), errors.INVALID_PRODUCER_EPOCH)

    def test_one_partition_was_not_added(self) -> None:
        """If this failed, the other batches of its request would be refused with it,
        or it would be accepted with them."""
        self.add(0)
        body = self.batch(b"a")
        body["topic_data"][0]["partition_data"] += self.batch(b"a", 1)["topic_data"][0]["partition_data"]
        rows = self.ask("Produce", 11, body)["responses"][0]["partition_responses"]
        self.assertEqual([row["error_code"] for row in rows], [0, errors.TRANSACTION_ABORTABLE])


class CoalescerTests(SynchronousTestCase):
    def test_one_operation_at_a_time(self) -> None:
        """If this failed, a request would get a result from before its arrival,
        or one failure would block its key for ever."""
        begun: list[tuple[list[int], Deferred[str]]] = []

        def operation(_key: str, items: list[int]) -> Deferred[str]:
            begun.append((items, Deferred()))
            return begun[-1][1]

        coalescer = Coalescer(lambda _key: succeed(None), operation)
        first, second, third = (coalescer.submit("k", [number]) for number in range(3))
        begun[0][1].errback(NotLeading())
        self.failureResultOf(first, NotLeading)
        self.assertNoResult(second)
        begun[1][1].callback("done")
        self.assertEqual([self.successResultOf(each) for each in (second, third)], ["done"] * 2)
        self.assertEqual(([items for items, _done in begun], coalescer._waiting), ([[0], [1, 2]], {}))
