"""The tests that every kind of log must pass. `test_contract.py` runs them for each."""

from collections.abc import Iterator
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, InvariantBroken, Position, Voter
from nebula.records.batch import walk
from nebula.records.entries import Entry, StartRecord
from tests.storage.world import VOTERS_HERE, content, data, fill, joined, mark, settle, start_at, voters

Log = Any


class LogContract(SynchronousTestCase):
    """The tests. A subclass says how a log is made; this class itself stands where trial looks for no tests."""

    def make(self, segment_bytes: int = 600, start: StartRecord | None = None) -> Log:
        """An empty log that begins at `start`."""
        raise NotImplementedError

    def again(self, log: Log) -> Log:
        """The same log after a restart, where there is such a thing; all in it was synced."""
        return log

    def lives(self, log: Log) -> Iterator[Log]:
        """The log, and then the same log after a restart: the first is closed by it."""
        yield log
        yield self.again(log)

    def offsets(self, log: Log, start: int, below: int, max_bytes: int = 1) -> list[tuple[int, int]]:
        """(base, end) offsets of what a consumer gets from `start` on, one read after the other."""
        found, offset = [], start
        while chunks := log.read_records_at(offset, max_bytes, below):
            for chunk in chunks:
                for _, header in walk(chunk):
                    self.assertFalse(header.is_term_marker)
                    found.append((header.base_offset, header.end_offset))
                    offset = header.end_offset
        return found

    def story(self, log: Log) -> list[Entry]:
        """Three terms, one of them without records, over several segments."""
        entries = fill(log, 12)
        log.append([mark(3, log.end()), mark(4, log.end())])
        entries += [mark(3, entries[-1].end), mark(4, Position(3, entries[-1].end.offset))]
        entries += fill(log, 9, 4)
        return entries

    def test_empty(self) -> None:
        """Broken: a first record would not have offset 0."""
        log = self.make()
        self.assertEqual((log.start(), log.end(), log.log_start, log.size_bytes), (START, START, 0, 0))
        self.assertEqual(log.configs(), [(START, VOTERS_HERE, ())])
        self.assertTrue(log.contains(START))
        self.assertFalse(log.contains(Position(1, 0)))
        self.assertEqual((log.read(START, 100).size, log.read_records_at(0, 100, 0)), (0, []))
        self.assertEqual((log.offset_for_time(0), log.max_timestamp(), log.epoch_end(5)), (None, None, (-1, -1)))

    def test_append_and_scan(self) -> None:
        """Broken: other bytes than were appended, or in another order, reach a follower."""
        log = self.make()
        entries = self.story(log)
        for one in self.lives(log):
            self.assertEqual(
                (one.end(), content(one), one.size_bytes), (entries[-1].end, joined(entries), len(joined(entries)))
            )
            for number, entry in enumerate(entries[:-1]):
                run = one.read(entry.end, 1)
                self.assertEqual(b"".join(map(bytes, run.chunks)), bytes(entries[number + 1].data))
                self.assertEqual(run.end, entries[number + 1].end)

    def test_no_place_between_batches(self) -> None:
        """Broken: a follower is sent a batch from its middle on."""
        log = self.make()
        log.append([mark(1, START), data(Position(1, 0), 3), data(Position(1, 3), 3)])
        self.assertRaises(InvariantBroken, log.read, Position(1, 1), 100)

    def test_what_does_not_continue_is_refused(self) -> None:
        """Broken: a hole, an overlap or a term without its marker becomes part of the log."""
        log = self.make()
        fill(log, 3)
        end, have = log.end(), content(log)
        for wrong in (
            data(Position(1, end.offset + 1)),
            data(Position(1, end.offset - 1)),
            data(Position(2, end.offset)),
            mark(1, end),
        ):
            self.assertRaises(InvariantBroken, log.append, [wrong])
        self.assertEqual((log.end(), content(log)), (end, have))

    def test_contains(self) -> None:
        """Broken: the consistency check accepts a log that differs, or refuses one that agrees."""
        log = self.make()
        entries = self.story(log)
        ends = {entry.end for entry in entries}
        for one in self.lives(log):
            for place in ends:
                self.assertTrue(one.contains(place), place)
            last, second = entries[-1].end, entries[12].end
            for place in (
                Position(2, second.offset),
                Position(4, last.offset + 1),
                Position(9, last.offset),
                Position(1, second.offset + 1),
                Position(4, second.offset - 1),
            ):
                self.assertFalse(one.contains(place), place)

    def test_last_in_term(self) -> None:
        """Broken: a follower is repaired in more than one round trip, or never."""
        log = self.make()
        entries = self.story(log)
        first, second, third = entries[12].end, entries[13].end, entries[-1].end
        self.assertEqual(
            [log.last_in_term(term) for term in (0, 1, 2, 3, 4, 9)], [START, first, first, second, third, third]
        )
        self.assertEqual(
            [log.epoch_end(term) for term in (0, 1, 2, 3, 4, 9)],
            [(-1, -1), (1, first.offset), (1, first.offset), (3, first.offset), (4, third.offset), (4, third.offset)],
        )
        self.assertEqual([log.term_at(offset) for offset in (0, first.offset - 1, first.offset)], [1, 1, 4])

    def test_read_by_offset(self) -> None:
        """Broken: a consumer misses a record, sees one twice, or is sent a marker."""
        log = self.make()
        entries = self.story(log)
        wanted = [(e.end.offset - w, e.end.offset) for e in entries if (w := read_width(e))]
        end = log.end().offset
        for one in self.lives(log):
            for max_bytes in (1, 250, 1 << 20):
                self.assertEqual(self.offsets(one, 0, end, max_bytes), wanted)
            for base, after in wanted:  # from the middle of a batch: that batch
                self.assertEqual(self.offsets(one, after - 1, end)[0], (base, after))
            below = wanted[4][1] - 1  # in the middle of a batch: that batch is not shown
            self.assertEqual(self.offsets(one, 0, below, 1 << 20), [row for row in wanted if row[1] <= below])
            self.assertEqual(one.read_records_at(end, 100, end), [])
            self.assertEqual([h.end_offset for h in one.headers_from(end - 1)], [end])

    def test_read_by_time(self) -> None:
        """Broken: consuming from a time begins at the wrong record."""
        log = self.make()
        log.append([mark(1, START)])
        for number, time in enumerate((10, 10, 30, 20, 40, 35)):
            log.append([data(log.end(), 1, 150, time, b"%d" % number)])
        settle(log)
        for one in self.lives(log):
            found = [one.offset_for_time(time) for time in (0, 10, 11, 30, 31, 40, 41)]
            self.assertEqual(found, [(10, 0), (10, 0), (30, 2), (30, 2), (40, 4), (40, 4), None])
            self.assertEqual(one.max_timestamp(), (40, 4))

    def test_memberships(self) -> None:
        """Broken: Raft counts the wrong voters."""
        log = self.make()
        log.append([mark(1, START), voters(Position(1, 0), "n1", "n2")])
        log.append([data(log.end()), voters(Position(1, 2), "n1")])
        settle(log)
        two, one = (Voter("n1", "i"), Voter("n2", "i")), (Voter("n1", "i"),)
        rows = [(START, VOTERS_HERE, ()), (Position(1, 1), two, ()), (Position(1, 3), one, ())]
        self.assertEqual((log.configs(), self.again(log).configs()), (rows, rows))
        log = self.again(log)
        log.truncate(Position(1, 2))
        self.assertEqual(log.configs(), rows[:2])

    def test_truncate(self) -> None:
        """Broken: what a newer leader replaced comes back; or what it kept goes too."""
        for keep in (1, 2, 3, 4, 5, 12, 13, 14, 15, 16, 23):  # around the first roll, the term markers and the end
            log = self.make()
            entries = self.story(log)
            place = entries[keep - 1].end
            log.truncate(place)
            fresh = [mark(7, place), data(Position(7, place.offset), 2)]
            log.append(fresh)
            settle(log)
            for one in self.lives(log):
                self.assertEqual((one.end(), content(one)), (fresh[-1].end, joined(entries[:keep] + fresh)), keep)
                self.assertEqual(one.last_in_term(6), place if place.term in (1, 3, 4) else START)
                self.assertFalse(any(one.contains(e.end) for e in entries[keep:]))
        self.assertRaises(InvariantBroken, log.truncate, Position(5, 3))

    def test_reset(self) -> None:
        """Broken: a follower that starts over keeps something of what it had."""
        log = self.make()
        self.story(log)
        start = start_at(Position(8, 500), ((1, 0), (8, 480)))
        log.reset(start)
        for one in self.lives(log):
            self.assertEqual(
                (one.start(), one.end(), one.start_record(), one.log_start),
                (start.position, start.position, start, 500),
            )
            self.assertEqual((one.start_producers(), content(one), one.epoch_end(7)), (b"producers", b"", (1, 480)))
            self.assertTrue(one.contains(start.position))
        log = self.again(log)
        entries = fill(log, 5, 8)
        self.assertEqual(content(self.again(log)), joined(entries))

    def test_delete_before(self) -> None:
        """Broken: a log cannot begin anew where the records that stand for what went say so."""
        log = self.make()
        entries = self.story(log)
        end = log.end()
        place = log.base_below(entries[9].end.offset, end)
        self.assertGreater(place, START)
        self.assertEqual(log.base_below(0, end), START)
        self.assertEqual(log.base_below(1 << 40, START), START)  # nothing that is not committed
        visible = place.offset + 1
        log.delete_before(log.record_at(place, visible, b"state"))
        for one in self.lives(log):
            kept = [entry for entry in entries if entry.end > place]
            self.assertEqual((one.start(), one.log_start, one.end(), content(one)), (place, visible, end, joined(kept)))
            self.assertEqual((one.start_producers(), one.epoch_end(1)), (b"state", (1, entries[12].end.offset)))
            self.assertFalse(one.contains(entries[0].end))
            self.assertGreaterEqual((one.offset_for_time(0) or (0, -1))[1], visible)
        log = self.again(log)
        self.assertRaises(InvariantBroken, log.delete_before, start_at(START))
        self.assertRaises(InvariantBroken, log.delete_before, start_at(Position(4, 1 << 40)))

    def test_a_batch_larger_than_a_segment(self) -> None:
        """Broken: it is refused, or its neighbours are lost."""
        log = self.make()
        entries = [mark(1, START), data(Position(1, 0), 1, 2000), data(Position(1, 1), 1, 5)]
        log.append(entries)
        settle(log)
        self.assertEqual((content(log), content(self.again(log))), (joined(entries), joined(entries)))


def read_width(entry: Entry) -> int:
    """Offsets that an entry covers."""
    return sum(header.width for _, header in walk(entry.data))
