"""A replica's state for the transactions in its partition, and for their producers."""

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.producers import (
    CoordinatorFenced,
    InvalidProducerEpoch,
    PartitionTransactions,
    ProducerState,
    SequenceGap,
    SequenceReused,
    TransactionMismatch,
)
from nebula.model import Position
from nebula.native.reference import BATCH, PRODUCER, SEQUENCES
from nebula.records.batch import TRANSACTIONAL, Header, read_header
from nebula.records.control import TransactionEnd, end_batch, read_end
from nebula.records.record import build_batch, read_records

TIER = "quick"

COMMITTED, ABORTED = TransactionEnd(True, 3), TransactionEnd(False, 3)


def written(producer: int, sequence: int, epoch: int = 0, attributes: int = TRANSACTIONAL) -> Header:
    """One record of a producer."""
    batch = build_batch(
        [(None, b"v", (), 1000)],
        producer_id=producer,
        producer_epoch=epoch,
        base_sequence=sequence,
        attributes=attributes,
    )
    return read_header(batch)


class PartitionTests(SynchronousTestCase):
    """One partition, to which batches and ends come."""

    def setUp(self) -> None:
        self.state = ProducerState()
        self.end = 0

    def write(self, producer: int, sequence: int, epoch: int = 0, attributes: int = TRANSACTIONAL) -> int:
        """Returns the record's offset."""
        header = written(producer, sequence, epoch, attributes)
        self.assertIsNone(self.state.check(header))
        self.end += 1
        self.state.append(header, Position(4, self.end))
        return self.end - 1

    def finish(self, producer: int, ended: TransactionEnd = COMMITTED, epoch: int = 0) -> int:
        """End a producer's transaction. Returns the offset of that."""
        header = read_header(end_batch(producer, epoch, ended, 2000))
        self.state.check_end(header, ended)
        self.end += 1
        self.state.append(header, Position(4, self.end), ended)
        return self.end - 1

    def stable(self, high: int | None = None) -> int:
        """The last stable offset, with so much committed."""
        return self.state.transactions.first_unstable(self.end if high is None else high)

    def aborted(self, low: int, high: int) -> list[tuple[int, int]]:
        return [
            (transaction.producer_id, transaction.first)
            for transaction in self.state.transactions.aborted.between(low, high)
        ]

    def test_it_waits_for_the_commit_of_the_end(self) -> None:
        """If this failed, readers would see records of a transaction whose end is lost with its leader."""
        self.write(1, 0, attributes=0)
        first = self.write(7, 0)
        self.write(1, 1, attributes=0)
        second = self.write(8, 0)
        self.assertEqual((self.stable(), self.stable(high=1)), (first, 1))
        end = self.finish(7)
        self.assertEqual(self.stable(high=end), first)
        self.assertEqual(self.stable(high=end + 1), second)
        self.finish(8)
        self.assertEqual(self.stable(), self.end)

    def test_aborted_ones_that_overlap(self) -> None:
        """If this failed, readers would see aborted records:
        those of a transaction that began before what they read."""
        for producer in (1, 2, 3):
            self.write(producer, 0)
        ends = [self.finish(2, ABORTED), self.finish(1, ABORTED), self.finish(3, COMMITTED)]
        self.write(2, 1)
        self.write(2, 2)
        last = self.finish(2, ABORTED)
        self.assertEqual(self.aborted(0, self.end), [(1, 0), (2, 1), (2, last - 2)])
        self.assertEqual(self.aborted(0, 1), [(1, 0)])
        self.assertEqual(self.aborted(ends[0] + 1, last - 2), [(1, 0)])
        self.assertEqual(self.aborted(last - 1, last), [(2, last - 2)])
        self.assertEqual(self.aborted(last + 1, 100), [])
        self.state.transactions.aborted.forget(last)
        self.assertEqual(self.aborted(0, self.end), [(2, last - 2)])

    def test_the_list_has_all_that_overlap(self) -> None:
        """If this failed, one aborted transaction among many would be missing in a response."""
        rng, known = random.Random(3), []
        numbers = dict.fromkeys(range(6), 0)
        for _ in range(2_000):
            producer = rng.randrange(6)
            first = self.state.transactions.open.get(producer)
            if first is not None and rng.random() < 0.3:
                ended = rng.choice((COMMITTED, ABORTED))
                end = self.finish(producer, ended)
                known += [] if ended.committed else [(producer, first, end)]
            else:
                self.write(producer, numbers[producer])
                numbers[producer] += 1
        for _ in range(300):
            low = rng.randrange(self.end)
            high = low + rng.randrange(1, 60)
            expected = sorted((first, producer) for producer, first, end in known if first < high and end >= low)
            self.assertEqual([(first, producer) for producer, first in self.aborted(low, high)], expected)

    def test_a_batch_outside(self) -> None:
        """If this failed, a record that belongs to no transaction could be aborted with one."""
        self.write(7, 0)
        with self.assertRaises(TransactionMismatch):
            self.state.check(written(7, 1, attributes=0))
        self.finish(7)
        self.assertIsNone(self.state.check(written(7, 1, attributes=0)))

    def test_sequences_go_on_in_the_same_epoch(self) -> None:
        """If this failed, clients that know only the older dialect would be refused after their first transaction."""
        self.write(7, 0)
        self.finish(7)
        self.assertIsNone(self.state.check(written(7, 1)))
        with self.assertRaises(SequenceGap):
            self.state.check(written(7, 5))

    def test_sequences_of_an_ended_transaction_are_rejected(self) -> None:
        """If this failed, new records would be acknowledged as duplicates, or get an error that is fatal."""
        for producer, (first, ended) in enumerate([(0, ABORTED), (0, COMMITTED), (SEQUENCES - 4, ABORTED)]):
            sequences = [(first + number) % SEQUENCES for number in range(7)]
            for sequence in sequences:
                self.write(producer, sequence)
            self.finish(producer, ended)
            self.state.transactions.aborted.forget(self.end)
            for state in (self.state, ProducerState.decode(self.state.encode())):
                for sequence in sequences:
                    for delta in (0, 1, 20):
                        header = written(producer, sequence)._replace(last_offset_delta=delta)
                        self.assertRaises(SequenceReused, state.check, header)
                        self.assertFalse(state.repeats(header) or state.skips(header))

    def test_only_batches_of_the_open_transaction_are_duplicates(self) -> None:
        """If this failed, the batches in flight after a reused number would hide it, or their retries would fail."""
        self.write(7, 0)
        self.finish(7, ABORTED)
        offsets = {sequence: self.write(7, sequence) for sequence in range(1, 5)}
        for state in (self.state, ProducerState.decode(self.state.encode())):
            self.assertRaises(SequenceReused, state.check, written(7, 0))
            self.assertEqual({offset: state.check(written(7, offset)).base_offset for offset in offsets}, offsets)
            self.assertTrue(state.skips(written(7, 6)))

    def test_an_end_fences(self) -> None:
        """If this failed, a late batch would begin a transaction that nobody ends,
        or the producer could not continue."""
        self.write(7, 0)
        self.write(7, 1)
        self.finish(7, epoch=1)
        with self.assertRaises(InvalidProducerEpoch):
            self.state.check(written(7, 2))
        with self.assertRaises(SequenceGap):
            self.state.check(written(7, 1, epoch=1))
        self.assertIsNone(self.state.check(written(7, 0, epoch=1)))
        with self.assertRaises(InvalidProducerEpoch):
            self.finish(7, epoch=0)

    def test_an_old_coordinator(self) -> None:
        """If this failed, a coordinator that was replaced could abort what the new one has committed."""
        self.write(7, 0)
        self.finish(7, TransactionEnd(True, 5))
        self.write(7, 1)
        with self.assertRaises(CoordinatorFenced):
            self.finish(7, TransactionEnd(False, 4))
        self.finish(7, TransactionEnd(True, 5))

    def test_open_ones_are_not_forgotten(self) -> None:
        """If this failed, the last stable offset would pass records that may still be aborted."""
        for producer in (7, 8):
            self.write(producer, 0)
        self.finish(8)
        self.state.forget(before=self.end)
        self.assertEqual((self.state.numbers(), set(self.state.transactions.last_ends)), ({7}, set()))
        self.state.forget(max_bytes=0)
        self.state.keep(())
        self.assertEqual((self.state.numbers(), self.stable()), ({7}, 0))

    def test_snapshots(self) -> None:
        """If this failed, a restart would open transactions that are over, or show aborted records."""
        numbers = dict.fromkeys(range(200), 0)
        for producer in numbers:
            for sequence in range(4):
                self.write(producer, sequence)
                if sequence < 3 or producer % 3:
                    self.finish(producer, COMMITTED if producer % 2 else ABORTED)
        data = self.state.encode()
        again = ProducerState.decode(data)
        self.assertEqual(again.encode(), data)
        self.assertEqual(list(again.rows.items()), list(self.state.rows.items()))
        first, other = self.state.transactions, again.transactions
        self.assertEqual((list(first.open.items()), first.last_ends), (list(other.open.items()), other.last_ends))
        self.assertEqual(list(first.aborted), list(other.aborted))
        for high in range(0, self.end + 1, 50):
            self.assertEqual(first.first_unstable(high), other.first_unstable(high))
        self.assertEqual(first.aborted.between(5, 50), other.aborted.between(5, 50))
        self.assertEqual(PartitionTransactions.decode(first.encode() + b"\0" * 9).open, first.open)

    def test_versions_without_transactions_read_them(self) -> None:
        """If this failed, a node could not go back to an earlier version after its first transaction."""
        for producer in range(300):
            self.write(producer, 0)
            self.finish(producer, ABORTED) if producer % 2 else None
        data, position, rows = self.state.encode(), 1, {}
        while position < len(data):  # as they do it
            number, _epoch, _time, count = PRODUCER.unpack_from(data, position)
            end = position + PRODUCER.size + count * BATCH.size
            rows[number] = data[position:end]
            position = end
        self.assertEqual((position, len(rows)), (len(data), 301))
        self.assertEqual({len(row) for number, row in rows.items() if number >= 0}, {PRODUCER.size + BATCH.size})
        strange = rows[-2]
        self.assertEqual(BATCH.unpack_from(strange, len(strange) - BATCH.size)[2], 0, "it is forgotten as silent")

    def test_a_retry_has_the_same_first_and_last_sequence(self):
        """If this failed, a longer batch would be acknowledged as a duplicate, and its other records be lost."""
        self.write(7, 0)
        self.write(7, 1)
        for first in (0, 1):
            self.assertRaises(SequenceGap, self.state.check, written(7, first)._replace(last_offset_delta=1))

    def test_only_the_open_epoch_is_in_its_transaction(self):
        """If this failed, a batch would skip the coordinator's verification, and open a hanging transaction."""
        self.assertRaises(SequenceGap, self.state.check_first, written(7, 1))
        self.write(7, 0, epoch=1)
        self.state.check_first(written(7, 1, epoch=1))
        self.assertEqual([self.state.in_transaction(7, epoch) for epoch in range(3)], [False, True, False])
        self.assertEqual(
            [self.state.expects(written(7, *each)) for each in ((1, 1), (2, 1), (0, 2), (1, 2))],
            [True, False, False, False],
        )
        marker = self.finish(7, epoch=1)
        self.assertFalse(self.state.in_transaction(7, 1))
        self.assertEqual(
            [self.state.transactions.unstable(high, 0) for high in (marker, marker + 1)], [[(-1, 0, marker)], []]
        )


class EndTests(SynchronousTestCase):
    """The batch that ends a transaction."""

    def test_markers_match_kafkas(self) -> None:
        """If this failed, clients would not know that a transaction is over,
        and leave out what its producer writes then."""
        batch = end_batch(7, 2, TransactionEnd(True, 9), 1234)
        header, (record,) = read_header(batch), read_records(batch)
        self.assertEqual((header.attributes, header.width, header.base_sequence), (0x30, 1, -1))
        self.assertEqual((header.producer_id, header.producer_epoch), (7, 2))
        self.assertEqual((record.key, record.value), (b"\0\0\0\x01", b"\0\0\0\0\0\x09"))
        self.assertEqual(read_end(batch), TransactionEnd(True, 9))
        aborted = end_batch(7, 2, TransactionEnd(False, 9), 1234)
        self.assertEqual((read_records(aborted)[0].key, read_end(aborted).committed), (b"\0\0\0\0", False))
