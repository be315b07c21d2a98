"""Transactions of our client: all of it or nothing, offsets included, and each kind of failure by its own name."""

import asyncio
import contextlib
import os
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase, TestCase

from nebula.broker.coordinators.transaction_coordinators import MAX_TRANSACTION_TIMEOUT_MS
from nebula.client import NebulaClient, aio, deferred
from nebula.client.core.administration.open_transactions import OpenTransaction, abort_transaction, open_transactions
from nebula.client.core.client import Core
from nebula.client.core.connections.apis import (
    ADD_PARTITIONS_TO_TXN,
    DESCRIBE_PRODUCERS,
    DESCRIBE_TRANSACTIONS,
    END_TXN,
    INIT_PRODUCER_ID,
    LIST_TRANSACTIONS,
    PRODUCE,
    TXN_OFFSET_COMMIT,
    WRITE_TXN_MARKERS,
)
from nebula.client.core.membership.group import GroupConsumer
from nebula.client.core.records.building import Message
from nebula.cluster.transactions.transitions import LAST_EPOCH, Transaction
from nebula.errors.client import (
    ClientError,
    InvalidArgument,
    MadeBeforeFork,
    NotAuthorised,
    ProducerFenced,
    TimedOut,
    TransactionAborted,
    TransactionMisuse,
    TransactionUnknown,
)
from nebula.model import TopicPartition
from nebula.wire import errors
from tests.client.coordinator import Coordinator
from tests.client.server import Server
from tests.client.test_group import member, take, world_of
from tests.client.transactor import Transactor
from tests.client.world import World

TIER = "quick"

ID = "billing-1"


def world_with(**settings: Any) -> tuple[World, Transactor]:
    world = World(transactional_id=ID, **settings)
    world.topic("stars", 3)
    return world, Transactor(world)


def begin(world: World, core: Core | None = None) -> None:
    core = core or world.core
    assert core.producer.transactions is not None
    world.call(core.producer.transactions.begin(core.deadline(None)))


def commit(world: World, reader: GroupConsumer | None = None, core: Core | None = None) -> None:
    core = core or world.core
    assert core.producer.transactions is not None
    world.call(core.producer.transactions.commit(core.publisher, reader, core.deadline(None)))


def abort(world: World) -> None:
    assert world.core.producer.transactions is not None
    world.call(world.core.producer.transactions.abort(world.core.publisher, None, world.core.deadline(None)))


def publish(world: World, *values: str, core: Core | None = None) -> None:
    """Publish each value to another partition, without waiting."""
    for number, value in enumerate(values):
        (core or world.core).producer.publish("stars", None, value, partition=number % 3)


class Case(SynchronousTestCase):
    """A cluster without KIP-890's protocol, unless a subclass sets another `transaction.version`."""

    version = 0

    def serve(self, world: World, groups: Coordinator | None = None) -> Transactor:
        world.features["transaction.version"] = self.version
        return Transactor(world, groups)

    def world_with(self, **settings: Any) -> tuple[World, Transactor]:
        world, server = world_with(**settings)
        world.features["transaction.version"] = self.version
        return world, server


class CoreTests(Case):
    """One transactional producer and its failures."""

    def test_all_together(self) -> None:
        """If this failed, records of a transaction could be read before its end, or some of them never."""
        world, server = self.world_with()
        for turn in range(3):
            begin(world)
            publish(world, *(f"{turn}-{n}" for n in range(9)))
            world.run(1.0)
            self.assertEqual(len(server.committed), 9 * turn)
            commit(world)
            self.assertEqual(len(server.committed), 9 * (turn + 1))
        self.assertEqual(server.calls.count(INIT_PRODUCER_ID), 1)
        self.assertEqual(world.bugs, [])

    def test_a_refused_timeout(self) -> None:
        """If this failed, the error for a timeout above the cluster's maximum would name neither the setting nor its
        limit."""
        world, server = self.world_with(transaction_timeout=901)
        server.refuse[INIT_PRODUCER_ID] = [errors.INVALID_TRANSACTION_TIMEOUT]
        limit = MAX_TRANSACTION_TIMEOUT_MS // 1000
        self.assertRaisesRegex(InvalidArgument, f"transaction_timeout=901: .* {limit} seconds", begin, world)

    def test_aborted(self) -> None:
        """If this failed, the records of an aborted transaction would enter the next one."""
        world, server = self.world_with()
        transactions = world.core.producer.transactions
        assert transactions is not None
        begin(world)
        publish(world, "a", "b")
        world.run(1.0)
        publish(world, "c")
        world.call(transactions.abort(world.core.publisher, None, world.core.deadline(None)))
        begin(world)
        self.assertEqual(server.rows[ID].epoch, 1, "a late batch of the first one could enter the second")
        publish(world, "d")
        commit(world)
        self.assertEqual(server.committed, [("stars", b"d")])

    def test_an_abort_that_times_out_waiting_for_a_batch(self) -> None:
        """If this failed, the next transaction would commit the stored records of the aborted one."""
        world, server = self.world_with()
        transactions = world.core.producer.transactions
        begin(world)
        publish(world, "stored")
        world.run(0.5)
        world.on_request = lambda _link, request: request.api_key == PRODUCE
        publish(world, "unanswered")
        world.run(0.5)
        world.call(transactions.abort(world.core.publisher, None, world.core.deadline(1.0)))
        world.on_request = lambda _link, _request: False
        world.run(60.0)
        begin(world)
        world.core.producer.publish("stars", None, "next", partition=1)
        commit(world)
        self.assertEqual(server.committed, [("stars", b"next")])

    def test_empty(self) -> None:
        """If this failed, a loop that finds nothing to do would fail, or cost requests."""
        world, server = self.world_with()
        for _ in range(3):
            begin(world)
            commit(world)
        self.assertEqual(server.calls, [INIT_PRODUCER_ID])

    def test_failover(self) -> None:
        """If this failed, the death of a node in the middle of a transaction would abort it, or store records twice."""
        world, server = self.world_with()
        begin(world)
        publish(world, "a", "b", "c")
        world.run(0.5)
        publish(world, "d", "e", "f")
        world.kill(2)
        commit(world)
        self.assertEqual(
            sorted(value for _topic, value in server.committed if value), [b"a", b"b", b"c", b"d", b"e", b"f"]
        )

    def test_another_took_over(self) -> None:
        """If this failed, two producers with one id would both publish, or the older one would try indefinitely."""
        world, server = self.world_with()
        begin(world)
        publish(world, "old")
        world.run(0.5)
        other = Core(world.loop, world, world, list(world.nodes.values()), world.core.settings)
        begin(world, other)
        lost = world.core.producer.publish("stars", None, "late")
        self.assertEqual(world.failure(lost), "ProducerFenced")
        self.assertRaises(ProducerFenced, commit, world)
        self.assertRaises(ProducerFenced, begin, world)
        publish(world, "new", core=other)
        commit(world, core=other)
        self.assertEqual(server.committed, [("stars", b"new")])

    def test_took_too_long(self) -> None:
        """If this failed, a program that was slow once would be told that another producer has its id, and end."""
        world, server = self.world_with()
        for late in (True, False):
            begin(world)
            publish(world, "slow")
            world.run(0.5)
            server.time_out(ID)
            if late:
                publish(world, "late")
            with self.assertRaisesRegex(TransactionAborted, "open for more than 60 s"):
                commit(world)
        begin(world)
        publish(world, "again")
        commit(world)
        self.assertEqual(server.committed, [("stars", b"again")])

    def test_one_record_fails(self) -> None:
        """If this failed, a transaction would be committed without a record that nobody has looked after."""
        world, server = self.world_with(topic_wait=0.5)
        begin(world)
        publish(world, "a")
        self.assertEqual(world.failure(world.core.producer.publish("nowhere", None, "b")), "NoSuchTopic")
        self.assertEqual(world.failure(world.core.producer.publish("stars", None, "c")), "NoSuchTopic")
        with self.assertRaisesRegex(ClientError, "nowhere"):
            commit(world)
        self.assertEqual(server.committed, [])

    def test_too_large_together(self) -> None:
        """If this failed, records that fit one by one would fail in a transaction,
        because they do not fit in one batch."""
        world, server = self.world_with()
        server.refuse[PRODUCE] = [errors.MESSAGE_TOO_LARGE]
        begin(world)
        many = [world.core.producer.publish("stars", None, str(n), partition=0) for n in range(8)]
        commit(world)
        self.assertEqual([world.result(pending)["offset"] for pending in many], list(range(8)))
        self.assertEqual(len(server.committed), 8)

    def test_certain_or_unknown(self) -> None:
        """If this failed, a program would repeat a committed transaction, or treat an uncommitted one as committed."""
        for carried_out in (True, False):
            world, server = self.world_with(timeout=3.0, request_timeout=1.0)
            begin(world)
            publish(world, "a")
            world.run(0.5)

            def lose(link: Any, request: Any, world: World = world, carried_out: bool = carried_out) -> bool:
                if request.api_key == END_TXN:
                    if carried_out:
                        world.body(1, request)
                    return True
                return False

            world.on_request = lose
            self.assertRaises(TransactionUnknown, commit, world)
            self.assertEqual(len(server.committed), int(carried_out))
        world, server = self.world_with(timeout=3.0)
        begin(world)
        publish(world, "a")
        world.run(0.5)
        for number in world.nodes:
            world.kill(number)
        self.assertRaises(TransactionAborted, commit, world)
        self.assertEqual(server.committed, [])

    def test_wrong_use(self) -> None:
        """If this failed, a mistake would lose records in silence, or mix two transactions."""
        world, server = self.world_with()
        self.assertEqual(world.failure(world.core.producer.publish("stars", None, "early")), "TransactionMisuse")
        begin(world)
        self.assertRaises(TransactionMisuse, begin, world)
        publish(world, "a")
        commit(world)
        self.assertEqual(world.failure(world.core.producer.publish("stars", None, "late")), "TransactionMisuse")
        self.assertEqual(server.committed, [("stars", b"a")])
        for wrong in ({"acks": 1}, {"idempotence": False}):
            self.assertRaises(InvalidArgument, World, transactional_id=ID, **wrong)

    def test_closed_in_the_middle(self) -> None:
        """If this failed, readers would wait for the timeout of a transaction whose program has ended."""
        world, server = self.world_with()
        begin(world)
        publish(world, "a")
        world.run(0.5)
        world.call(world.core.shut(world.core.deadline(None)))
        self.assertEqual(server.rows[ID].status.label, "CompleteAbort")
        self.assertRaises(ClientError, commit, world)


class ReaderTests(Case):
    """Read, transform, write."""

    def test_offsets_with_records(self) -> None:
        """If this failed, after an aborted transaction records would be skipped,
        and after a committed one they would come again."""
        world, groups = world_of(partitions=1, transactional_id=ID)
        server = self.serve(world, groups)
        world.topic("bills")
        transactions, reader = world.core.producer.transactions, member(world)
        assert transactions is not None
        for turn, fails in enumerate((False, True, False)):
            positions = take(world, reader, 5)
            self.assertEqual(positions, [(0, n + (5 if turn else 0)) for n in range(5)])
            begin(world)
            reader.enter_transaction()
            for _partition, offset in positions:
                world.core.producer.publish("bills", None, str(offset))
            if fails:
                world.call(transactions.abort(world.core.publisher, reader, world.core.deadline(None)))
            else:
                commit(world, reader)
            reader.leave_transaction()
        self.assertEqual(server.committed, [("bills", str(n).encode()) for n in range(10)])
        self.assertEqual(groups.offsets, {("g", "stars", 0): 10})

    def test_successor_of_a_killed_program(self) -> None:
        """If this failed, a program that was killed in a transaction, and started again,
        would read nothing until that has timed out."""
        world, groups = world_of(partitions=1, transactional_id=ID)
        server = self.serve(world, groups)
        old, reader = world.core.producer.transactions, member(world)
        assert old is not None
        take(world, reader, 5)
        begin(world)
        publish(world, "lost")
        world.call(old._add_offsets(reader, reader.uncommitted_offsets(), world.core.deadline(None)))
        self.assertTrue(groups.unstable(("g", "stars", 0)))
        reader.close()
        world.core = Core(world.loop, world, world, list(world.nodes.values()), world.core.settings)
        successor = member(world)
        world.run(2 * world.core.settings.session_timeout)
        self.assertTrue(successor.positions, "it waits for its predecessor's transaction")
        self.assertEqual(take(world, successor, 5), [(0, n) for n in range(5)])
        begin(world)
        publish(world, "once")
        commit(world, successor)
        self.assertEqual((server.committed, groups.offsets), ([("stars", b"once")], {("g", "stars", 0): 5}))
        self.assertEqual(
            server.calls.count(INIT_PRODUCER_ID), 3, "the second one was asked to wait, and nobody asks twice"
        )

    def test_revoked_partitions(self) -> None:
        """If this failed, two members would write results of the same records."""
        world, groups = world_of(partitions=2, transactional_id=ID)
        server = self.serve(world, groups)
        reader = member(world)
        take(world, reader, 20)
        begin(world)
        reader.enter_transaction()
        reader._lose()  # as when its session is over
        publish(world, "twice")
        self.assertRaises(TransactionAborted, commit, world, reader)
        reader.leave_transaction()
        self.assertEqual(server.committed, [])
        self.assertEqual(len(take(world, reader, 20)), 20)

    def test_rebalance_waits(self) -> None:
        """If this failed, each new member of the group would abort the transactions of all others."""
        world, groups = world_of(partitions=2, transactional_id=ID)
        server = self.serve(world, groups)
        reader = member(world)
        take(world, reader, 20)
        begin(world)
        reader.enter_transaction()
        other = member(world)
        world.run(2.0)
        publish(world, "once")
        commit(world, reader)
        reader.leave_transaction()
        self.assertEqual(len(server.committed), 1)
        self.assertFalse(reader._taken_away, "the next transaction would be aborted")
        world.run(5.0)
        self.assertEqual((len(reader.positions), len(other.positions)), (1, 1))


class LateRequestTests(Case):
    """A request is delayed, its retry succeeds, and it arrives during the next transaction."""

    def delay(self, world: World, api_key: int) -> Callable[[], object]:
        """Hold the next request of an API and reset its connection. Return the function that delivers it."""
        held: list[Any] = []
        usual = world.on_request

        def hold(link: Any, request: Any) -> bool:
            if request.api_key != api_key or held:
                return usual(link, request)
            held.append(request)
            link.end()
            return True

        world.on_request = hold
        return lambda: world.body(1, held[0])

    def test_commit(self) -> None:
        """If this failed, a late EndTxn would commit the next transaction, which the program aborts."""
        world, server = self.world_with()
        deliver = self.delay(world, END_TXN)
        begin(world)
        publish(world, "committed")
        commit(world)
        begin(world)
        publish(world, "aborted")
        world.run(0.5)
        deliver()
        abort(world)
        self.assertEqual(server.committed, [("stars", b"committed")])

    def test_offsets(self) -> None:
        """If this failed, a late TxnOffsetCommit would move the group's offsets back,
        and records would be processed twice."""
        world, groups = world_of(partitions=1, transactional_id=ID)
        self.serve(world, groups)
        reader, deliver = member(world), self.delay(world, TXN_OFFSET_COMMIT)
        holding = world.on_request

        def deliver_before_the_end(link: Any, request: Any) -> bool:
            if request.api_key == END_TXN:
                deliver()
            return holding(link, request)

        committed = []
        for _ in range(2):
            take(world, reader, 3)
            begin(world)
            reader.enter_transaction()
            commit(world, reader)
            reader.leave_transaction()
            committed.append(groups.offsets["g", "stars", 0])
            world.on_request = deliver_before_the_end
        self.assertLess(*committed)

    def test_renewal(self) -> None:
        """If this failed, a late InitProducerId would abort the next transaction."""
        world, server = self.world_with()
        begin(world)
        publish(world, "slow")
        world.run(0.5)
        server.time_out(ID)
        deliver = self.delay(world, INIT_PRODUCER_ID)
        self.assertRaises(TransactionAborted, commit, world)
        begin(world)
        publish(world, "kept")
        world.run(0.5)
        deliver()
        commit(world)
        self.assertEqual(server.committed, [("stars", b"kept")])


class Kip890CoreTests(CoreTests):
    version = 2


class Kip890ReaderTests(ReaderTests):
    version = 2


class Kip890LateRequestTests(LateRequestTests):
    version = 2


class ProtocolTests(SynchronousTestCase):
    """The differences between the two protocols."""

    def test_an_abort_while_a_partition_is_being_added(self) -> None:
        """If this failed, the next transaction would be aborted for a response that was meant for the one before."""
        world, server = world_with()
        transactions = world.core.producer.transactions
        assert transactions is not None
        begin(world)
        server.refuse[ADD_PARTITIONS_TO_TXN] = [errors.CONCURRENT_TRANSACTIONS] * 4
        publish(world, "dropped")
        while server.refuse[ADD_PARTITIONS_TO_TXN]:
            world.run(0.001)
        world.call(transactions.abort(world.core.publisher, None, world.core.deadline(None)))
        begin(world)
        publish(world, "kept")
        commit(world)
        self.assertEqual(server.committed, [("stars", b"kept")])

    def test_requests_of_kip_890(self) -> None:
        """If this failed, the client would spend requests on what the broker does,
        or stop when its epochs are used up."""
        world, groups = world_of(partitions=1, transactional_id=ID)
        world.features["transaction.version"] = 2
        server, reader = Transactor(world, groups), member(world)
        server.rows[ID] = Transaction(producer_id=5, epoch=LAST_EPOCH - 2, timeout_ms=60_000)
        for value in "abc":
            take(world, reader, 1)
            begin(world)
            publish(world, value)
            commit(world, reader)
        self.assertEqual(server.calls, [INIT_PRODUCER_ID, *[PRODUCE, TXN_OFFSET_COMMIT, END_TXN] * 3])
        self.assertEqual([value for _topic, value in server.committed], [b"a", b"b", b"c"])
        self.assertNotEqual(server.rows[ID].producer_id, 5)


class FaceTests(TestCase):
    """The blocks of all three clients, with a server on a port."""

    def setUp(self) -> None:
        self.server = Server()
        self.addCleanup(self.server.close)
        self.transactor = Transactor(self.server.world)
        self.where = f"127.0.0.1:{self.server.address[1]}"

    def test_blocking(self) -> None:
        """If this failed, `with client.transaction()` would commit what has failed, or the reverse."""
        with NebulaClient(self.where, transactional_id=ID) as client:
            with client.transaction():
                client.publish_later("stars", "k", "a")
                client.publish("stars", "k", "b")
            with contextlib.suppress(ZeroDivisionError), client.transaction():
                client.publish("stars", "k", "c")
                raise ZeroDivisionError
            with self.assertRaises(TransactionMisuse), client.transaction(), client.transaction():
                pass
            self.assertRaises(TransactionMisuse, client.publish, "stars", "k", "d")
            self.server.world.topic("stars-dead")
            with client.transaction(), client.dead_letters(Message("stars", 0, 5, 0, None, b"bad", ())):
                raise OSError("away")
            with self.assertRaises(ClientError), client.transaction():
                client.publish_later("stars", "k", object())  # type: ignore[arg-type]
            self.assertRaises(InvalidArgument, client.transaction, "stars")
            with self.assertRaises(InvalidArgument), client.transaction(client.consume("stars")):
                pass
        self.assertEqual(self.transactor.committed, [("stars", b"a"), ("stars", b"b"), ("stars-dead", b"bad")])
        with NebulaClient(self.where) as plain, self.assertRaises(TransactionMisuse), plain.transaction():
            pass

    def test_time_is_over(self) -> None:
        """If this failed, a user who waits for a commit would learn that time is over,
        and not whether the transaction may be committed."""
        self.server.mischief = lambda _connection, request, _answer: (
            request.api_key == END_TXN and request.body["committed"]
        )
        with NebulaClient(self.where, transactional_id=ID) as client:
            block = client.transaction()
            block.__enter__()
            client.publish("stars", "k", "a")
            block._end.__self__._timeout = 0.2  # the beginning has had all the time that it needs
            self.assertRaises(TransactionUnknown, block.__exit__, None, None, None)

    def test_asyncio(self) -> None:
        """If this failed, programs with asyncio would have no transactions."""

        async def work() -> None:
            async with aio.Client(self.where, transactional_id=ID) as client:
                async with client.transaction():
                    await client.publish("stars", "k", "a")
                with contextlib.suppress(ZeroDivisionError):
                    async with client.transaction():
                        await client.publish("stars", "k", "b")
                        raise ZeroDivisionError

        asyncio.run(work())
        self.assertEqual(self.transactor.committed, [("stars", b"a")])

    def test_twisted(self) -> Deferred[None]:
        """If this failed, programs with Twisted would have no transactions."""

        async def work() -> None:
            from twisted.internet import reactor

            async with deferred.Client(reactor, self.where, transactional_id=ID) as client:
                async with client.transaction():
                    client.publish("stars", "k", "a")  # not awaited: the end of the block waits for it
                with contextlib.suppress(ZeroDivisionError):
                    async with client.transaction():
                        await client.publish("stars", "k", "b")
                        raise ZeroDivisionError
            self.assertEqual(self.transactor.committed, [("stars", b"a")])

        return Deferred.fromCoroutine(work())

    def test_forked(self) -> None:
        """If this failed, a child process would commit its parent's transaction, or take the id from it."""
        with NebulaClient(self.where, transactional_id=ID) as client:
            with client.transaction():
                client.publish("stars", "k", "a")
                child = os.fork()
                if not child:
                    os._exit(self._in_child(client))
                self.assertEqual(os.waitpid(child, 0)[1], 0)
            self.assertEqual(self.transactor.committed, [("stars", b"a")])

    def _in_child(self, client: NebulaClient) -> int:
        """Return the number of the child's attempts that were wrongly accepted."""
        left = 2
        for attempt in (lambda: client.publish("stars", "k", "b"), lambda: client.transaction().__enter__()):
            try:
                attempt()
            except MadeBeforeFork:
                left -= 1
            except BaseException:
                pass
        return left


class OpenTests(SynchronousTestCase):
    """Transactions that only one side knows."""

    def test_partition_without_leader(self) -> None:
        """If this failed, a user who waits until no transaction is open would read too early while a partition has no
        leader."""
        world = World(size=2)
        for topic in ("stars", "bills", "__transaction_state"):
            world.topic(topic)
        row = {
            "error_code": 0, "transactional_id": ID, "transaction_state": "PrepareCommit",
            "transaction_timeout_ms": 60_000,
            "transaction_start_time_ms": 1, "producer_id": 7, "producer_epoch": 0,
            "topics": [{"topic": "stars", "partitions": [0]}],
        }  # fmt: skip
        listed = {"error_code": 0, "unknown_state_filters": [], "transaction_states": [row]}

        def producers(request: Any) -> dict[str, Any]:
            rows = [{"partition_index": 0, "error_code": 0, "error_message": None, "active_producers": []}]
            return {"topics": [{"name": topic["name"], "partitions": rows} for topic in request.body["topics"]]}

        world.answers[DESCRIBE_PRODUCERS] = producers
        world.answers.update(dict.fromkeys((LIST_TRANSACTIONS, DESCRIBE_TRANSACTIONS), lambda _request: listed))

        def open_names(topic: str) -> list[str]:
            return [
                each.name
                for each in world.call(open_transactions(world.core.cluster, world.core.deadline(None), topic))
            ]

        self.assertEqual(open_names("stars"), [], "its leader has the marker already")
        world.logs["stars", 0].leader = -1
        self.assertEqual((open_names("stars"), open_names("bills")), ([ID], []))

    def world_with(self, firsts: list[int], states: list[str]) -> World:
        """A cluster that reports these first offsets of a transaction with old records, and these states,
        one after the other."""
        world = World(size=1)
        for topic in ("stars", "__transaction_state"):
            world.topic(topic)
        world.run(600.0)
        Transactor(world)

        def producers(request: Any) -> dict[str, Any]:
            row = {
                "producer_id": 7,
                "producer_epoch": 3,
                "last_sequence": 0,
                "coordinator_epoch": 2,
                "last_timestamp": 1,
            }
            first = firsts.pop(0)
            return {
                "topics": [
                    {
                        "name": topic["name"],
                        "partitions": [
                            {
                                "partition_index": 0,
                                "error_code": 0,
                                "error_message": None,
                                "active_producers": [
                                    {**row, "current_txn_start_offset": first if topic["name"] == "stars" else -1}
                                ],
                            }
                        ],
                    }
                    for topic in request.body["topics"]
                ]
            }

        def described(request: Any) -> dict[str, Any]:
            return {"transaction_states": [{
                "error_code": 0, "transactional_id": name, "transaction_state": states.pop(0),
                "transaction_timeout_ms": 60_000, "transaction_start_time_ms": 1, "producer_id": 7, "producer_epoch": 0,
                "topics": [],
            } for name in request.body["transactional_ids"]]}  # fmt: skip

        nothing = {"error_code": 0, "unknown_state_filters": [], "transaction_states": []}
        world.answers.update({DESCRIBE_PRODUCERS: producers, DESCRIBE_TRANSACTIONS: described})
        world.answers[LIST_TRANSACTIONS] = lambda _request: nothing
        return world

    def test_ended_while_listed(self) -> None:
        """If this failed, a healthy producer would be listed as hanging,
        and an abort would discard its next transaction."""
        world = self.world_with([5, 9, 5, 5, 9], ["Empty"])
        cluster = world.core.cluster
        self.assertEqual(world.call(open_transactions(cluster, world.core.deadline(None))), [])
        (transaction,) = world.call(open_transactions(cluster, world.core.deadline(None)))
        with self.assertRaises(InvalidArgument):
            world.call(abort_transaction(cluster, transaction, world.core.deadline(None)))

    def test_committed_before_the_abort(self) -> None:
        """If this failed, a committed transaction would be reported as aborted."""
        world = self.world_with([], ["PrepareCommit", "CompleteCommit"])
        listed = OpenTransaction(ID, "Ongoing", 7, 0, 1, 60_000, {})
        for _ in range(2):
            with self.assertRaisesRegex(InvalidArgument, "was not aborted"):
                world.call(abort_transaction(world.core.cluster, listed, world.core.deadline(None)))

    def test_hidden_by_acls(self) -> None:
        """If this failed, a user who may not describe a healthy transaction would see it as hanging,
        and could cut it in two."""
        world = self.world_with([5, 5], [])
        refused = {"transactional_id": "*", "error_code": errors.TRANSACTIONAL_ID_AUTHORIZATION_FAILED}
        world.answers[DESCRIBE_TRANSACTIONS] = lambda request: {
            "transaction_states": [refused] * len(request.body["transactional_ids"])
        }
        with self.assertRaises(NotAuthorised):
            world.call(open_transactions(world.core.cluster, world.core.deadline(None)))

    def test_no_coordinator(self) -> None:
        """If this failed, a cluster without a quorum would be reported to have no open transactions."""
        world = self.world_with([-1] * 1000, [])
        world.logs["__transaction_state", 0].leader = -1
        with self.assertRaises(TimedOut):
            world.call(open_transactions(world.core.cluster, world.core.deadline(None)))

    def test_hanging(self) -> None:
        """If this failed, readers would wait indefinitely; or a transaction that is still written would be called
        hanging, and cut in two."""
        world = World(size=2)
        world.topic("stars", 2)
        world.topic("__transaction_state", 2)
        ended: list[Any] = []

        def producers(request: Any) -> dict[str, Any]:
            row = {"producer_id": 7, "producer_epoch": 3, "last_sequence": 0, "coordinator_epoch": 2}
            return {
                "topics": [
                    {
                        "name": topic["name"],
                        "partitions": [
                            {
                                "partition_index": index,
                                "error_code": 0,
                                "error_message": None,
                                "active_producers": [
                                    {
                                        **row,
                                        "last_timestamp": 90_000,
                                        "current_txn_start_offset": 5 if topic["name"] == "stars" and not ended else -1,
                                    }
                                ],
                            }
                            for index in topic["partition_indexes"]
                        ],
                    }
                    for topic in request.body["topics"]
                ]
            }

        def marked(request: Any) -> dict[str, Any]:
            ended.extend(request.body["markers"])
            return {
                "markers": [
                    {
                        "producer_id": marker["producer_id"],
                        "topics": [
                            {
                                "name": topic["name"],
                                "partitions": [{"partition_index": topic["partition_indexes"][0], "error_code": 0}],
                            }
                            for topic in marker["topics"]
                        ],
                    }
                    for marker in request.body["markers"]
                ]
            }

        nothing = {"error_code": 0, "unknown_state_filters": [], "transaction_states": []}
        world.answers.update({DESCRIBE_PRODUCERS: producers, WRITE_TXN_MARKERS: marked})
        world.answers.update(dict.fromkeys((LIST_TRANSACTIONS, DESCRIBE_TRANSACTIONS), lambda _request: nothing))
        cluster = world.core.cluster
        self.assertEqual(world.call(open_transactions(cluster, world.core.deadline(None))), [])
        world.run(60.0)
        (transaction,) = world.call(open_transactions(cluster, world.core.deadline(None)))
        self.assertEqual((transaction.name, transaction.state, transaction.producer_id), ("", "Hanging", 7))
        self.assertEqual(transaction.partitions, {TopicPartition("stars", n): 5 for n in range(2)})
        world.call(abort_transaction(cluster, transaction, world.core.deadline(None)))
        self.assertEqual([marker["coordinator_epoch"] for marker in ended], [2, 2])
        self.assertEqual({marker["transaction_result"] for marker in ended}, {False})
        self.assertEqual(world.call(open_transactions(cluster, world.core.deadline(None))), [])
