"""The states of one transactional ID: responses that match Kafka 4.3's, and invariants for any sequence of requests."""

from itertools import product

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.transactions import ProducerEpoch, Transaction, TransactionRefused, TransactionStatus
from nebula.cluster.transactions import transitions as to
from nebula.cluster.transactions.delegation import Delegation
from nebula.cluster.transactions.records import read_key, read_value, transaction_key, transaction_value
from nebula.cluster.transactions.reservations import ALWAYS_RESERVED, reserve
from nebula.cluster.transactions.transitions import LAST_EPOCH, ProducerIdNeeded
from nebula.model import DecodeError
from nebula.wire import errors
from tests.support.tiers import in_tier

TIER = "quick"

PLACE = ("t", 0)
TIMEOUT_MS = 60_000


class OneId(SynchronousTestCase):
    """A transactional id, changed by requests. Each returns an error code, or 0."""

    def setUp(self) -> None:
        self.row: Transaction | None = None
        self.now_ms = 1000
        self.next_id = 7

    @property
    def known(self) -> Transaction:
        assert self.row is not None
        return self.row

    @property
    def producer(self) -> ProducerEpoch:
        """Return the producer that may write."""
        return self.known.producer

    def _change(self, transition, *args, **options) -> int:
        try:
            try:
                self.row = transition(self.row, *args, **options)
            except ProducerIdNeeded:
                self.next_id += 1
                self.row = transition(self.row, *args, fresh_id=self.next_id - 1, **options)
        except TransactionRefused as refused:
            return refused.kafka_code
        return 0

    def begin(self, asker: ProducerEpoch | None = None) -> int:
        """Begin as the coordinator does: the client must retry if a transaction had to be aborted."""
        code = self._change(to.begin, asker, TIMEOUT_MS, now_ms=self.now_ms)
        return code or (errors.CONCURRENT_TRANSACTIONS if self.known.status.ending else 0)

    def add(self, asker: ProducerEpoch | None = None, *partitions: tuple[str, int]) -> int:
        return self._change(to.add, asker or self.producer, partitions or (PLACE,), self.now_ms)

    def end(self, commit: bool, asker: ProducerEpoch | None = None, *, next_epoch: bool = True) -> int:
        return self._change(to.end, asker or self.producer, commit, now_ms=self.now_ms, next_epoch=next_epoch)

    def marked(self) -> None:
        """All partitions have their markers."""
        self.row = to.complete(self.known, self.now_ms)


class NewerDialectTests(OneId):
    """EndTxn from version 5 on: each end gives the producer its next epoch."""

    def setUp(self) -> None:
        super().setUp()
        self.begin()
        self.first = self.producer
        self.add()

    def test_a_retry_of_an_end(self) -> None:
        """If this failed, a client whose response was lost would not know whether its transaction counts,
        or would be fenced."""
        self.assertEqual(self.end(True), 0)
        self.assertEqual(self.producer, (self.first.producer_id, self.first.epoch + 1))
        self.assertEqual(self.end(True, self.first), errors.CONCURRENT_TRANSACTIONS)
        self.marked()
        self.assertEqual(self.end(True, self.first), 0)
        self.assertEqual(self.producer, (self.first.producer_id, self.first.epoch + 1))

    def test_another_end_than_before(self) -> None:
        """If this failed, a transaction could be aborted after it was committed."""
        self.end(True)
        self.marked()
        self.assertEqual(self.end(False, self.first), errors.INVALID_TXN_STATE)
        self.add()
        self.end(True)
        self.marked()
        self.assertEqual(self.end(False, self.first), errors.PRODUCER_FENCED)

    def test_an_empty_transaction(self) -> None:
        """If this failed, a client that aborts an empty transaction would continue with an epoch that nobody gave
        it."""
        self.end(True)
        self.marked()
        before = self.producer
        self.assertEqual(self.end(True), errors.INVALID_TXN_STATE)
        self.assertEqual(self.end(False), 0)
        self.assertEqual((self.producer.epoch, self.known.status), (before.epoch + 1, TransactionStatus.COMPLETE_ABORT))

    def test_the_next_end_while_markers_are_sent(self) -> None:
        """If this failed, a producer that aborts right after its last transaction would think it is fenced,
        and skip records."""
        for commit in (True, False):
            self.add()
            self.end(commit)
            self.assertEqual((self.end(False), self.end(True)), (errors.CONCURRENT_TRANSACTIONS,) * 2)
            self.marked()
            self.assertEqual(self.end(False), 0)

    def test_too_late_in_the_last_epoch(self) -> None:
        """If this failed, a producer whose 32,767th transaction took too long would be fenced permanently."""
        self.row = Transaction(producer_id=3, epoch=LAST_EPOCH, timeout_ms=1)
        self.add()
        last = self.producer
        self.row = to.complete(to.fence(self.known, 0), 0)
        for _ in range(2):
            self.assertEqual((self.end(False, last), self.producer), (0, (8, 0)))
        self.assertEqual(self.add(), 0)

    def test_no_start_for_a_new_producer(self) -> None:
        """If this failed, `kafka-transactions describe` would show a duration for an id that has no transaction."""
        self.end(True)
        self.marked()
        self.assertEqual((self.begin(), self.known.started_ms), (0, -1))

    def test_the_last_epoch(self) -> None:
        """If this failed, a producer would end permanently after 32,767 transactions."""
        self.row = Transaction(producer_id=3, epoch=LAST_EPOCH, timeout_ms=1)
        self.add()
        last = self.producer
        self.assertEqual(self.end(True), 0)
        self.assertEqual(self.producer, (8, 0))
        self.assertEqual((self.known.producer_id, self.known.epoch), (3, LAST_EPOCH + 1), "the marker's")
        self.assertEqual(self.add(), errors.CONCURRENT_TRANSACTIONS)
        self.marked()
        self.assertEqual((self.end(True, last), self.producer), (0, (8, 0)))
        self.assertEqual((self.add(last), self.add()), (errors.INVALID_PRODUCER_ID_MAPPING, 0))


class OlderDialectTests(OneId):
    """EndTxn up to version 4: the producer keeps its epoch."""

    def end(self, commit: bool, asker: ProducerEpoch | None = None, *, next_epoch: bool = False) -> int:
        return super().end(commit, asker, next_epoch=next_epoch)

    def test_many_transactions(self) -> None:
        """If this failed, librdkafka and aiokafka would be fenced after their first transaction."""
        self.begin()
        before = self.producer
        self.assertEqual(self.end(True), errors.INVALID_TXN_STATE)
        for commit in (True, False):
            self.add()
            self.assertEqual(self.end(commit), 0)
            self.assertEqual(self.end(commit), errors.CONCURRENT_TRANSACTIONS)
            self.assertEqual(self.end(not commit), errors.INVALID_TXN_STATE)
            self.assertEqual(self.add(), errors.CONCURRENT_TRANSACTIONS)
            self.marked()
            self.assertEqual((self.end(commit), self.producer), (0, before))


class TakeoverTests(OneId):
    """InitProducerId, timeouts, and fencing."""

    def setUp(self) -> None:
        super().setUp()
        self.begin()
        self.old = self.producer

    def test_another_producer_takes_over(self) -> None:
        """If this failed, two instances of a program would write with the same id."""
        self.add()
        self.assertEqual(self.begin(), errors.CONCURRENT_TRANSACTIONS)
        self.assertEqual(self.begin(), errors.CONCURRENT_TRANSACTIONS)
        self.marked()
        self.assertEqual((self.begin(), self.producer.epoch), (0, self.old.epoch + 2))
        for code in (self.add(self.old), self.end(True, self.old), self.begin(self.old)):
            self.assertEqual(code, errors.PRODUCER_FENCED)

    def test_before_the_successor_retries(self) -> None:
        """If this failed, the old producer would take its ID back between the two requests of its successor."""
        self.add()
        self.begin()
        self.marked()
        self.assertEqual((self.begin(self.old), self.end(False, self.old)), (errors.PRODUCER_FENCED,) * 2)

    def test_too_late(self) -> None:
        """If this failed, a late client would commit what was aborted, or could never write again."""
        self.add()
        self.row = to.fence(self.known, self.now_ms)
        self.marked()
        self.assertEqual(self.add(self.old), errors.PRODUCER_FENCED)
        self.assertEqual(self.end(True, self.old), errors.INVALID_TXN_STATE)
        self.assertEqual(self.end(True, self.old, next_epoch=False), errors.PRODUCER_FENCED)
        self.row = read_value(transaction_value(self.known))  # its coordinator moved
        self.assertEqual((self.begin(self.old), self.producer.epoch), (0, self.old.epoch + 1))

    def test_a_producer_continues_after_an_error(self) -> None:
        """If this failed, a producer would be fenced by its own lost answers (KIP-360)."""
        self.assertEqual((self.begin(self.old), self.producer.epoch), (0, self.old.epoch + 1))
        self.assertEqual((self.begin(self.old), self.producer.epoch), (0, self.old.epoch + 1))

    def test_the_last_epoch(self) -> None:
        """If this failed, epochs would run out, or a client that lost the response with its new id would be fenced."""
        self.row = Transaction(producer_id=3, epoch=LAST_EPOCH, timeout_ms=1)
        old = self.producer
        self.assertEqual((self.begin(old), self.producer), (0, (8, 0)))
        self.assertEqual((self.begin(old), self.producer), (0, (8, 0)))
        self.row = Transaction(producer_id=3, epoch=LAST_EPOCH, timeout_ms=1)
        self.add()
        self.row = to.complete(to.fence(self.known, 0), 0)
        self.assertEqual((self.begin(old), self.producer), (0, (9, 0)))

    def test_unknown_producers(self) -> None:
        """If this failed, a program with a wrong id would be told to try again indefinitely."""
        self.row = None
        unknown_producer = ProducerEpoch(99, 0)
        self.assertEqual(
            (self.add(unknown_producer), self.end(True, unknown_producer)), (errors.INVALID_PRODUCER_ID_MAPPING,) * 2
        )
        self.assertEqual(self.begin(unknown_producer), 0)

    def test_expiry(self) -> None:
        """If this failed, an open transaction would be forgotten with its id, or ids would stay indefinitely."""
        self.assertTrue(self.known.expired(self.now_ms))
        self.assertFalse(self.known.expired(self.now_ms - 1))
        self.add()
        self.assertFalse(self.known.expired(self.now_ms))
        self.end(True)
        self.assertFalse(self.known.expired(self.now_ms))


class VerifyTests(OneId):
    """A partition's leader asks before it takes the first batch of a transaction."""

    def verify(self, asker: ProducerEpoch, *partitions: tuple[str, int]) -> int:
        try:
            to.verify(self.row, asker, partitions)
        except TransactionRefused as refused:
            return refused.kafka_code
        return 0

    def test_late_batches(self) -> None:
        """If this failed, a batch that comes after its transaction's marker would open one that nobody ends."""
        self.begin()
        producer = self.producer
        self.assertEqual(self.verify(producer, PLACE), errors.TRANSACTION_ABORTABLE)
        self.add()
        self.assertEqual(self.verify(producer, PLACE), 0)
        self.assertEqual(self.verify(producer, PLACE, ("t", 1)), errors.TRANSACTION_ABORTABLE)
        self.end(True, next_epoch=False)
        self.assertEqual(self.verify(producer, PLACE), errors.CONCURRENT_TRANSACTIONS)
        self.marked()
        self.assertEqual(self.verify(producer, PLACE), errors.TRANSACTION_ABORTABLE)

    def test_added_partitions_join_the_earlier_ones(self):
        """If this failed, a partition would get no marker, or adding one would extend the timeout."""
        self.begin()
        self.add()
        self.now_ms += 5
        self.add(None, ("t", 1))
        self.add(None, ("t", 1), ("t", 2))
        self.assertEqual((self.known.partitions, self.known.started_ms), ({PLACE, ("t", 1), ("t", 2)}, 1000))
        for epoch in (-1, 1):
            self.assertEqual(self.verify(self.producer._replace(epoch=epoch), PLACE), errors.PRODUCER_FENCED)

    def test_a_delegated_partition_is_unused_only_if_all_holders_say_so(self):
        """If this failed, a partition that one node has written would get no marker."""
        delegation = Delegation(ProducerEpoch(1, 0), {("t", index) for index in range(4)})
        delegation.keep([PLACE])
        self.assertEqual(delegation.unused([[("t", 1)], [], [("t", 2)]]), {("t", 3)})
        self.assertEqual(delegation.unused([[("t", 1)], None]), set())
        self.assertEqual([*map(delegation.grant, "aba")], [True, True, False])
        delegation.is_recalled = True
        self.assertEqual((delegation.grant("c"), delegation.holders), (False, ["a", "b"]))

    def test_a_reservation_includes_the_added_partitions(self):
        """If this failed, the next coordinator would not know a partition of the transaction."""
        added = frozenset([PLACE])
        for count, total in ((1, 3), (ALWAYS_RESERVED - 1, ALWAYS_RESERVED), (ALWAYS_RESERVED, 2)):
            earlier = frozenset(("u", index) for index in range(count))
            reserved = reserve(added, earlier, earlier, lambda _topic: 2)
            self.assertEqual((PLACE in reserved, len(reserved)), (True, total))


class StoredTests(SynchronousTestCase):
    """Rows as records."""

    def test_round_trip(self) -> None:
        """If this failed, the next coordinator would know something else than the last one."""
        row = Transaction(
            producer_id=5,
            epoch=3,
            timeout_ms=9,
            status=TransactionStatus.PREPARE_COMMIT,
            started_ms=1,
            changed_ms=2,
            partitions=frozenset({("t", 0), ("t", 2), ("ü", 1)}),
            previous_id=4,
            next_id=6,
            last_epoch=2,
        )
        self.assertEqual(read_value(transaction_value(row)), row)
        self.assertEqual(read_key(transaction_key("ü")), "ü")

    def test_of_kafka(self) -> None:
        """If this failed, Kafka's tools could not read the topic.
        The bytes follow its definition of version 0, for a new producer."""
        value = bytes.fromhex("0000000000000000000700000000ea6000ffffffff0000000000000002ffffffffffffffff")
        self.assertEqual(read_value(value), Transaction(producer_id=7, epoch=0, timeout_ms=60_000, changed_ms=2))
        new = transaction_value(Transaction(producer_id=7, epoch=0, timeout_ms=60_000, changed_ms=2))
        self.assertEqual(new, b"\0\1" + value[2:17] + b"\1" + value[21:] + b"\0")

    def test_damage(self) -> None:
        """If this failed, one damaged record would keep a coordinator from being loaded."""
        good = transaction_value(Transaction(producer_id=7, epoch=0, timeout_ms=1))
        for bad in (b"", b"\0\x09", good[:9], good[:16] + b"\x63" + good[17:]):
            self.assertRaises(DecodeError, read_value, bad)
        self.assertRaises(DecodeError, read_key, b"\0\1\0\1a")


STEPS = st.sampled_from(("begin", "go on", "add", "commit", "abort", "commit 1", "abort 1", "marked", "overdue"))
REQUESTS = {
    "go on": OneId.begin,
    "add": OneId.add,
    "commit": lambda one, asker: one.end(True, asker),
    "abort": lambda one, asker: one.end(False, asker),
    "commit 1": lambda one, asker: one.end(True, asker, next_epoch=False),
    "abort 1": lambda one, asker: one.end(False, asker, next_epoch=False),
}
"""The requests that name a producer's epoch. Those that end with 1 use the older protocol."""
FENCED = errors.PRODUCER_FENCED, errors.INVALID_PRODUCER_ID_MAPPING


class AnyOrderTests(SynchronousTestCase):
    """Requests of three producers in any order."""

    @in_tier("gate")
    @given(st.lists(st.tuples(STEPS, st.integers(0, 2)), max_size=40), st.sampled_from((0, LAST_EPOCH - 2, LAST_EPOCH)))
    def test_no_zombie(self, steps, epoch) -> None:
        """If this failed, a fenced producer could end a transaction, or a decision could change."""
        fixture = OneId()
        fixture.setUp()
        fixture.row = Transaction(producer_id=1, epoch=epoch, timeout_ms=1)
        known = [fixture.producer] * 3
        for step, who in steps:
            before, producer = fixture.known, known[who]
            if step == "marked":
                if before.status.ending:
                    fixture.marked()
                continue
            if step == "overdue":
                if before.status is TransactionStatus.ONGOING:
                    fixture.row = to.fence(before, 0)
                continue
            code = fixture.begin() if step == "begin" else REQUESTS[step](fixture, producer)
            after = fixture.known
            if before.status.ending:
                self.assertEqual(after, before, "decided")
            if step not in ("begin", "go on") and after != before:
                spent = before.producer.epoch > LAST_EPOCH and step == "abort"  # it only gets the id to go on with
                owner = (before.producer_id, LAST_EPOCH) if spent else before.producer
                self.assertEqual(producer, owner, "a zombie changed something")
            if not code and not step.endswith("1") and step != "add":
                known[who] = fixture.producer
                self.assertLessEqual(fixture.producer.epoch, LAST_EPOCH, "an epoch that it cannot use")
            self.assertLessEqual(fixture.producer.epoch, LAST_EPOCH + 1)
            self.assertEqual(read_value(transaction_value(after)), after)

    @in_tier("gate")
    @settings(max_examples=300)
    @given(
        st.lists(st.tuples(STEPS, st.integers(0, 1)), max_size=12),
        st.sampled_from((0, LAST_EPOCH - 2, LAST_EPOCH - 1, LAST_EPOCH)),
    )
    def test_fenced_for_good(self, steps, epoch) -> None:
        """If this failed, a fenced producer could get a valid epoch again (transaction rule 1).

        After each step, every epoch that was ever given to a producer that is now fenced is tried in every request.
        """
        fixture = OneId()
        fixture.setUp()
        fixture.row = Transaction(producer_id=1, epoch=epoch, timeout_ms=1)
        owned, fenced = [fixture.producer], set()
        for step, is_retry in steps:
            before = fixture.known
            if step == "marked" and before.status.ending:
                fixture.marked()
            elif step == "overdue" and before.status is TransactionStatus.ONGOING:
                fixture.row = to.fence(before, 0)
            elif step == "begin":
                code = fixture.begin()
                if fixture.known != before:
                    fenced.update(owned)
                    owned = [] if code else [fixture.producer]
            elif step in REQUESTS and owned:
                producer = owned[-1 - is_retry] if len(owned) > 1 else owned[0]
                if not REQUESTS[step](fixture, producer) and fixture.producer not in owned:
                    owned.append(fixture.producer)
            row = fixture.row = read_value(transaction_value(fixture.known))
            for zombie, (name, request) in product(sorted(fenced), REQUESTS.items()):
                self.assertIn(request(fixture, zombie), FENCED, f"{name} of {zombie}, in {row}")
                self.assertEqual(fixture.row, row)
