"""Compaction of a log with transactions: what is left of their records and ends, and what a restart makes of that."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.producers import ProducerState
from nebula.model import Position
from nebula.records.batch import HORIZON, TRANSACTIONAL, read_header, stamp, walk
from nebula.records.control import TransactionEnd, end_batch, read_end
from nebula.records.entries import TRANSACTION_END, Entry
from nebula.records.record import read_records
from nebula.storage.ended_transactions import EndedTransactions
from tests.storage.test_compaction import HIGH, NOW, compact, keyed, write
from tests.storage.world import StoppableDisk, content, create, mark, settle

TIER = "quick"

DELETE_MS = 500


class TransactionTests(SynchronousTestCase):
    """One log, in which producers write in transactions."""

    def setUp(self) -> None:
        self.log = create(StoppableDisk(), 300)
        write(self.log, mark(1, self.log.end()))
        self.sequences: dict[int, int] = {}

    def put(self, producer: int, key: bytes, value: bytes | None) -> int:
        """One record in a producer's transaction."""
        number = self.sequences[producer] = self.sequences.get(producer, -1) + 1
        more = {"producer_id": producer, "producer_epoch": 0, "base_sequence": number, "attributes": TRANSACTIONAL}
        write(self.log, keyed(self.log.end(), (key, value), **more))
        return self.log.end().offset - 1

    def finish(self, producer: int, committed: bool) -> int:
        place = self.log.end()
        batch = end_batch(producer, 0, TransactionEnd(committed, 1), 0)
        stamp(batch, place.offset, place.term)
        write(self.log, Entry(Position(place.term, place.offset + 1), batch, TRANSACTION_END))
        return place.offset

    def fill(self, count: int = 12) -> None:
        """Records of no transaction: what comes before them lies in segments that may be compacted."""
        for _ in range(count):
            write(self.log, keyed(self.log.end(), (b"last", b"x" * 30)))
        self.log.checkpoint()

    def state(self) -> ProducerState:
        """The producers and their transactions, as a start finds them."""
        state = ProducerState()
        for header, ended in self.log.producers_from(0):
            state.append(header, Position(header.leader_epoch, header.end_offset), ended)
        return state

    def compact(self, now_ms: int = NOW, kept: tuple[int, ...] = (), settled: int = HIGH, **more: Any) -> None:
        aborted = self.state().transactions.aborted
        ended = EndedTransactions(aborted, kept, settled)
        compact(self.log, now_ms=now_ms, delete_after_ms=DELETE_MS, settled=settled, ended=ended, **more)

    def records(self) -> list[tuple[int, bytes | None]]:
        """(offset, value) of all but those that fill the log."""
        data = content(self.log)
        found = [each for at, header in walk(data) if not header.is_control for each in read_records(data, at)]
        return [(each.offset, each.value) for each in found if each.key != b"last"]

    def ends(self) -> list[int]:
        """Offsets of what ends transactions."""
        return [header.base_offset for header, ended in self.log.producers_from(0) if ended is not None]

    def test_only_what_counts_is_left(self) -> None:
        """If this failed, changelogs of exactly-once programs would grow for ever,
        or an aborted value would replace a good one."""
        self.put(7, b"a", b"old")
        self.finish(7, True)
        good = self.put(7, b"a", b"good")
        self.finish(7, True)
        self.put(7, b"a", b"aborted")
        self.put(8, b"b", b"aborted")
        self.finish(7, False)
        self.finish(8, False)
        self.fill()
        self.compact()
        self.assertEqual(self.records(), [(good, b"good")])
        offset = 0
        for _, header in walk(content(self.log)):
            self.assertEqual(header.base_offset, offset, "every offset is covered")
            offset = header.end_offset

    def test_how_long_an_end_stays(self) -> None:
        """If this failed, ends would stay for ever, or go while their records are there:
        readers would wait for them for ever."""
        self.put(7, b"a", b"old")
        gone = self.finish(7, True)
        self.put(8, b"a", b"kept")
        stays = self.finish(8, True)
        self.fill()
        self.compact()
        self.assertEqual(self.ends(), [gone, stays])
        data = content(self.log)
        (header,) = (each for _, each in walk(data) if each.base_offset == gone)
        self.assertEqual((header.attributes & HORIZON, header.base_timestamp), (HORIZON, NOW + DELETE_MS))
        batch = next(data[at : at + each.size] for at, each in walk(data) if each.base_offset == gone)
        self.assertEqual(read_end(batch), TransactionEnd(True, 1))
        for early in (
            {"now_ms": NOW + DELETE_MS - 1},
            {"settled": gone},
            {"kept": (7,)},
            {"needed": frozenset([gone])},
        ):
            self.fill()
            self.compact(**{"now_ms": NOW + DELETE_MS, **early})
            self.assertEqual(self.ends(), [gone, stays], early)
        self.fill()
        self.compact(now_ms=NOW + DELETE_MS)
        self.assertEqual(self.ends(), [stays])
        self.assertEqual(self.state().transactions.open, {})

    def test_a_producer_that_is_remembered(self) -> None:
        """If this failed, the header that is kept for a producer would open a transaction at the next start,
        and nobody would end it."""
        first = self.put(7, b"a", b"aborted")
        end = self.finish(7, False)
        self.fill()
        for now_ms in (NOW, NOW + DELETE_MS):
            self.compact(now_ms=now_ms, needed=frozenset([first]))
            self.fill()
        state = self.state()
        self.assertNotIn(end, self.ends())
        self.assertEqual((state.transactions.open, state.numbers()), ({}, {7}))
        again = keyed(self.log.end(), (b"a", b"aborted"), producer_id=7, producer_epoch=0, base_sequence=0)
        found = state.check(read_header(again.data))
        assert found is not None
        self.assertEqual(found.base_offset, first)

    def test_a_transaction_over_several_segments(self) -> None:
        """If this failed, the end would go before the first of its records, because they were met in another job."""
        self.put(7, b"first", b"kept")
        for number in range(20):
            self.put(7, b"a", b"%d" % number * 20)
        end = self.finish(7, True)
        self.fill()
        for now_ms in (NOW, NOW + DELETE_MS):
            self.compact(now_ms=now_ms)
            self.fill()
        self.assertEqual((self.ends(), len(self.records())), ([end], 2))
        settle(self.log)

    def test_each_transaction_of_a_producer_decides_for_its_own_marker(self):
        """If this failed, an untouched transaction would lose its marker, or keep that of the next one."""
        self.log.segment_bytes = 1 << 20
        self.put(7, b"a", b"kept")
        kept = self.finish(7, True)
        self.put(7, b"b", b"aborted")
        self.finish(7, False)
        self.log.roll()
        self.fill(1)
        for now_ms in (NOW, NOW + DELETE_MS):
            self.compact(now_ms)
            self.assertEqual(self.records(), [(0, b"kept")])
            self.assertFalse(next(self.log.headers_from(kept)).attributes & HORIZON)
        self.assertEqual(self.ends(), [kept])
