"""How partitions learn that a transaction has ended, when some of them cannot hear it yet."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.calls.errors import PeerGone
from nebula.broker.coordinators import transaction_markers
from nebula.broker.coordinators.calls import write_markers
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.cluster.transactions import ProducerEpoch, TransactionStatus
from nebula.cluster.transactions.records import TOPIC as STATES
from nebula.wire import errors
from tests.support.simulator.broker import ManualBroker

TIER = "quick"


class SharedOut(ManualBroker):
    """Its calls to other nodes are answered by the test."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: list[tuple[str, Any, Deferred[Any]]] = []

    def call(self, name: str, method: str, params: Any) -> Deferred[Any]:
        done: Deferred[Any] = Deferred()
        if method == write_markers.name:
            self.asked.append((name, [row[:-1] for row in params], done))
        return done


class SenderTests(SynchronousTestCase):
    """The node n1 coordinates; n2 leads the partitions of t."""

    def setUp(self) -> None:
        self.node = SharedOut()
        self.node.meet("n2")
        for topic in (OFFSETS, STATES):
            self.node.create(topic)
        self.node.create("t", 2, replicas=("n2",))
        topics = self.node.cluster.state.topics.topics
        self.node.cluster.hinted([(info.group, 1, "n2") for info in topics["t"].partitions])

    def commit(self, *names: str) -> None:
        """Transactions in both partitions, which end together."""
        transactions = self.node.transactions

        async def begin(name: str) -> ProducerEpoch:
            row = await transactions.begin(name, 60_000, None)
            who = ProducerEpoch(row.producer_id, row.epoch)
            await transactions.add(name, who, [("t", 0), ("t", 1)])
            return who

        async def run() -> None:
            producers = {name: await begin(name) for name in names}
            ends = [transactions.end(name, who, True, next_epoch=False) for name, who in producers.items()]
            await gatherResults(map(Deferred.fromCoroutine, ends))

        done = Deferred.fromCoroutine(run())
        for _ in range(10 * len(names)):
            self.node.run()
        self.successResultOf(done)

    def status(self, name: str) -> TransactionStatus:
        return self.node.transactions.shard(name).rows[name].status

    def test_one_call_for_many(self) -> None:
        """If this failed, each transaction would cost a message for each of its partitions."""
        self.commit("a", "b", "c")
        self.node.clock.advance(0)
        ((_node, rows, done),) = self.node.asked
        self.assertEqual(sorted(row[:2] for row in rows), [("t", 0)] * 3 + [("t", 1)] * 3)
        self.assertEqual({row[4:] for row in rows}, {(True, 1)})
        done.callback([0] * 6)
        self.node.step_on()
        self.assertEqual({self.status(name) for name in "abc"}, {TransactionStatus.COMPLETE_COMMIT})

    def send_in_slices(self) -> list[Callable[[], None]]:
        """Commit a transaction whose markers have to wait, one in each call. Return the calls that wait."""
        waiting: list[Callable[[], None]] = []
        self.patch(transaction_markers, "MARKERS_AT_ONCE", 1)
        self.patch(self.node.transactions._sender._sending, "call", waiting.append)
        self.commit("a")
        self.node.step_on()
        self.assertEqual((len(waiting), self.node.asked), (2, []))
        return waiting

    def test_many_markers_are_sent_in_time_slices(self) -> None:
        """If this failed, the end of a large transaction would stall the node, or a retry would repeat its markers."""
        for index, send in enumerate(self.send_in_slices()):
            self.assertEqual(self.status("a"), TransactionStatus.PREPARE_COMMIT)
            send()
            _node, rows, done = self.node.asked.pop()
            self.assertEqual([row[:2] for row in rows], [("t", index)])
            done.callback([0])
        self.assertEqual(self.status("a"), TransactionStatus.COMPLETE_COMMIT)

    def test_a_marker_that_has_waited_is_not_sent_late(self) -> None:
        """If this failed, a marker could end its producer's next transaction."""
        waiting, shard = self.send_in_slices(), self.node.transactions.shard("a")
        shard.rows["a"] = replace(shard.rows["a"])  # as when the producer is fenced
        self.node.step_on()
        for send in waiting[2:]:
            send()
            self.node.asked.pop()[2].callback([0])
        self.assertEqual(self.status("a"), TransactionStatus.COMPLETE_COMMIT)
        for send in waiting[:2]:
            send()
        self.assertEqual(self.node.asked, [])

    def test_a_partition_without_a_leader(self) -> None:
        """If this failed, a partition that is being moved would keep a transaction open for ever,
        and its readers with it."""
        self.commit("a")
        self.node.clock.advance(0)
        _node, rows, done = self.node.asked.pop()
        done.callback([0 if row[1] else errors.NOT_LEADER_OR_FOLLOWER for row in rows])
        self.node.step_on()
        self.assertEqual(self.status("a"), TransactionStatus.PREPARE_COMMIT)
        _node, rows, done = self.node.asked.pop()
        self.assertEqual([row[1] for row in rows], [0])
        done.errback(PeerGone("n2 died"))
        self.node.step_on(0.2)
        _node, rows, done = self.node.asked.pop()
        done.callback([0])
        self.node.step_on()
        self.assertEqual((self.status("a"), self.node.asked), (TransactionStatus.COMPLETE_COMMIT, []))

    def test_a_replaced_coordinator_sends_no_more_markers(self) -> None:
        """If this failed, a former coordinator's marker could end a later transaction."""
        self.commit("a")
        self.node.clock.advance(0)
        self.node.asked.pop()[2].errback(PeerGone("n2 died"))
        self.node.transactions.shard("a").replica.stopped = True
        self.node.step_on(0.2)
        self.assertEqual(self.node.asked, [])


class WriterTests(SynchronousTestCase):
    def test_a_slow_partition_does_not_hold_up_the_others(self) -> None:
        """If this failed, one partition without a majority would keep all transactions of a call open,
        or get their markers twice."""
        node, begun = ManualBroker(), []
        node.create("t", 2)
        slow = node.replicas.by_name["t", 1].appends
        self.patch(slow, "end_transaction", lambda _batch, done: begun.append(done))
        rows = [("t", index, 7, 0, True, 1) for index in (0, 1, 2)]
        first = node.transactions.markers.write(rows)
        node.step_on()
        self.assertNoResult(first)
        node.step_on(1.0)
        self.assertEqual(self.successResultOf(first), [0, errors.REQUEST_TIMED_OUT, errors.NOT_LEADER_OR_FOLLOWER])
        again = node.transactions.markers.write([rows[1], rows[1]])
        (done,) = begun
        done(5, None)
        self.assertEqual(self.successResultOf(again), [0, 0])
