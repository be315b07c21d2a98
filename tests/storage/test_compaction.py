"""Compaction of a log on its disk: what readers find, what Raft finds, and what every crash leaves."""

import contextlib
import errno
import json
import random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, InvariantBroken, Position
from nebula.records import compaction as records
from nebula.records.batch import read_header, stamp, walk
from nebula.records.compaction import is_filler
from nebula.records.entries import DATA, Entry, with_checksum
from nebula.records.record import build_batch, read_records
from nebula.storage import CorruptLog, NebulaLog, compaction, recovery, rewriting, segment
from nebula.storage.rewriting import ENTRY_BYTES, RewritingSteps, make_map, rewrite
from tests.storage.world import PATH, ByHand, PowerCut, StoppableDisk, content, create, mark, reopen, settle, voters
from tests.support.shared_clusters import spoiled
from tests.support.simulator.disk import SimulatedFile
from tests.support.tiers import in_tier

TIER = "quick"

HIGH = 1 << 40
NOW = 1000


def keyed(place: Position, *pairs: tuple[bytes, bytes | None], **more: int) -> Entry:
    batch = build_batch([(key, value, (), 0) for key, value in pairs], **more)
    stamp(batch, place.offset, place.term)
    return Entry(Position(place.term, place.offset + len(pairs)), batch, DATA)


def write(log: NebulaLog, entry: Entry) -> None:
    log.append([entry])
    settle(log)


def fill(log: NebulaLog, count: int = 60, seed: int = 1) -> None:
    """Two terms, a membership, batches of one to three records over a few keys, some deleted."""
    rng = random.Random(seed)
    write(log, mark(1, log.end()))
    for number in range(count):
        if number == count // 2:
            write(log, mark(2, log.end()))
            write(log, voters(log.end(), "n1", "n2"))
        pairs = [
            (b"k%d" % rng.randrange(7), None if rng.random() < 0.2 else b"%d" % number * 9)
            for _ in range(rng.randint(1, 3))
        ]
        producer = {"producer_id": number % 2, "base_sequence": number} if number % 5 == 0 else {}
        write(log, keyed(log.end(), *pairs, **producer))
    log.checkpoint()


def finish(job: RewritingSteps) -> Any:
    """Carry out a job."""
    while True:
        try:
            next(job)
        except StopIteration as over:
            return over.value


def compact(log: NebulaLog, **more: Any) -> None:
    """A whole pass, in the order the broker does it."""
    settings: dict[str, Any] = {"settled": HIGH, "needed": frozenset(), "now_ms": NOW, "delete_after_ms": 0, **more}
    map_bytes = settings.pop("map_bytes", 1 << 20)
    plan = log.compaction.plan(log.compaction.candidates(log.end()), **settings)
    plan = type(plan)(**{name: getattr(plan, name) for name in plan.__slots__} | {"map_bytes": map_bytes})
    keys = finish(make_map(plan))
    left = [row for row in plan.segments if row.base < keys.end]
    while left:
        new = finish(rewrite(plan, keys, left))
        old = left[: new.count]
        if new.changed:
            if not log.compaction.is_announced(old):
                log.compaction.announce(left, new.count, lambda _written: None)
            log.compaction.take_over(old, new)()
            log.compaction.retire([row.base for row in old[1:]])
        else:
            log.compaction.discard(old[0].base)
        left = left[new.count :]
    log.compaction.end(keys.end, lambda _written: None)


def table(log: NebulaLog) -> dict[bytes | None, tuple[int, bytes | None]]:
    """Key → (offset, value) of its last record; tombstones count as no key."""
    found: dict[bytes | None, tuple[int, bytes | None]] = {}
    for _, header in walk(content(log)):
        assert header.base_offset >= 0
    data = content(log)
    for at, header in walk(data):
        if not header.is_control:
            for record in read_records(data, at):
                found[record.key] = record.offset, record.value
    return {key: row for key, row in found.items() if row[1] is not None}


def spans(log: NebulaLog) -> list[tuple[int, int, int]]:
    """(base offset, end offset, term) of every batch Raft reads, from the start on."""
    return [(h.base_offset, h.end_offset, h.leader_epoch) for _, h in walk(content(log))]


class PassTests(SynchronousTestCase):
    """One pass, undisturbed."""

    def setUp(self) -> None:
        self.disk = StoppableDisk()
        self.log = create(self.disk, 400)
        fill(self.log)

    def test_the_last_value_of_every_key(self) -> None:
        """Broken: compaction loses a key, brings back a deleted one, or keeps the log as large as it was."""
        before, size, files = table(self.log), self.log.size_bytes, len(self.disk.files())
        compact(self.log)
        compact(self.log)
        self.assertEqual(table(self.log), before)
        self.assertLess(self.log.size_bytes, size // 2)
        self.assertLess(len(self.disk.files()), files // 2)
        again = reopen(self.disk, 400)
        self.assertEqual((content(again), again.quarantine), (content(self.log), None))

    def test_no_segment_is_replaced_before_that_is_announced(self) -> None:
        """If this failed, a start would believe the checkpoint's row of a segment that has changed."""
        background, outcomes = ByHand(), []
        log = create(StoppableDisk(), 400, background=background)
        fill(log)
        background.run()
        self.assertRaises(InvariantBroken, compact, log)
        background.run()
        rows = log.rows()
        self.assertEqual([log.compaction.is_announced(rows[:count]) for count in (1, 9)], [True, False])
        log.compaction.announce(rows[9:], 1, outcomes.append)
        background.work()
        log.truncate(log.end())
        self.assertEqual((outcomes, log.compaction.is_announced(rows[:1])), ([False], False))

    def test_records_that_cannot_be_read_stay(self) -> None:
        """If this failed, one batch of a broken client would stop every replica for good,
        once the topic is compacted."""
        good = keyed(self.log.end(), (b"k0", b"last"))
        write(self.log, good._replace(data=spoiled(good.data, 61, b"\xff" * 8, seal=True)))
        bad = bytes(content(self.log)[-len(good.data) :])
        self.assertEqual(self.log.offset_for_time(0), (0, 0))
        for number in range(20):
            write(self.log, keyed(self.log.end(), (b"k0", b"%d" % number * 9)))
        self.log.checkpoint()
        compact(self.log)
        self.assertIn(bad, content(self.log))
        self.assertLess(len(spans(self.log)), 60)

    def test_no_offset_is_left_out(self) -> None:
        """Broken: a consumer or a follower stands before a hole for ever (gotcha 20)."""
        control = [s for s in spans(self.log) if s[0] == s[1]]
        compact(self.log)
        found = spans(self.log)
        self.assertEqual([s for s in found if s[0] == s[1]], control, "term markers stay")
        offset = 0
        for base, end, _term in found:
            self.assertEqual(base, offset)
            offset = end
        self.assertEqual(offset, self.log.end().offset)
        self.assertEqual(len(self.log.configs()), 2)
        for place in (Position(1, 0), Position(2, found[-1][0])):
            self.assertTrue(self.log.contains(place))
        self.assertEqual(self.log.epoch_end(1)[0], 1)

    def test_every_place_can_be_read_from(self) -> None:
        """Broken: a follower whose log ends where batches became one filler cannot be fed."""
        before = self.log.end()
        compact(self.log)
        compact(self.log)
        inside, data = 0, content(self.log)
        for _, header in walk(data):
            for offset in range(header.base_offset + 1, header.end_offset):
                if is_filler(header):
                    place = Position(header.leader_epoch, offset)
                    run = self.log.read(place, 100)
                    part = read_header(run.chunks[0])
                    self.assertEqual((part.base_offset, run.end.offset), (offset, header.end_offset))
                    self.assertTrue(is_filler(part))
                    inside += 1
        self.assertGreater(inside, 5)
        self.assertEqual(self.log.end(), before)
        filler = next(h for _, h in walk(data) if is_filler(h) and h.width > 1)
        with self.assertRaises(InvariantBroken):
            self.log.truncate(Position(filler.leader_epoch, filler.base_offset + 1))

    def test_consumers_read_on(self) -> None:
        """Broken: a read stops before an empty batch, or gives an offset twice."""
        compact(self.log)
        offset, seen = 0, []
        while chunks := self.log.read_records_at(offset, 100, self.log.end().offset):
            for at, header in walk(chunks[0]):
                seen += [record.offset for record in read_records(chunks[0], at)]
                offset = header.end_offset
        self.assertEqual(offset, self.log.end().offset)
        self.assertEqual(seen, sorted(set(seen)))

    def test_a_small_map_takes_several_passes(self) -> None:
        """Broken: memory grows with the number of keys, or what did not fit is never compacted, or lost."""
        before = table(self.log)
        clean = [self.log.compaction.clean]
        for _ in range(60):
            compact(self.log, map_bytes=3 * ENTRY_BYTES)
            clean.append(self.log.compaction.clean)
        self.assertEqual(clean, sorted(clean))
        self.assertGreater(len(set(clean)), 3)
        self.assertEqual(clean[-1], self.log.rows()[-2].end)
        self.assertEqual(table(self.log), before)

    def test_nothing_to_remove(self) -> None:
        """If this failed, a log with many keys would be unpacked twice, and written as a whole, in each pass."""
        log = create(StoppableDisk(), 2000)
        write(log, mark(1, log.end()))
        for number in range(100):
            write(log, keyed(log.end(), (b"k%d" % number, b"v" * 100)))
        log.checkpoint()
        unpacked: list[int] = []
        written: list[int] = []
        rows, pwritev = records.locate_records, SimulatedFile.pwritev

        def counted_rows(batch: Any, header: Any) -> Any:
            unpacked.append(header.base_offset)
            return rows(batch, header)

        def counted_writes(file: SimulatedFile, buffers: Any, at: int) -> int:
            written.append(at)
            return pwritev(file, buffers, at)

        for module in (rewriting, records):
            self.patch(module, "locate_records", counted_rows)
        self.patch(SimulatedFile, "pwritev", counted_writes)
        compact(log)
        self.assertEqual((unpacked, written), (sorted(set(unpacked)), []))
        self.assertGreater(len(unpacked), 50)

    def test_producers_are_still_known(self) -> None:
        """Broken: after compaction and a restart a retry is appended twice."""
        headers = [h for h in self.log.headers_from(0) if h.producer_id >= 0]
        for _ in range(2):  # the second pass meets batches that the first has emptied
            compact(self.log, needed=frozenset(h.base_offset for h in headers))
        after = [h for h in self.log.headers_from(0) if h.producer_id >= 0]
        self.assertEqual(
            [(h.base_offset, h.producer_id, h.base_sequence, h.width) for h in after],
            [(h.base_offset, h.producer_id, h.base_sequence, h.width) for h in headers],
        )

    def test_what_is_held_back(self) -> None:
        """Broken: a lagging replica never hears that a key was deleted, and brings it back."""
        compact(self.log, settled=0, delete_after_ms=-5)
        compact(self.log, settled=0)
        data = content(self.log)
        kept = [r for at, h in walk(data) if not h.is_control for r in read_records(data, at) if r.value is None]
        self.assertTrue(kept)
        compact(self.log)
        self.assertLess(self.log.rows()[0].size, len(data))

    def test_the_last_segment_and_the_uncommitted_are_left_alone(self) -> None:
        """Broken: a batch that may yet be truncated is rewritten."""
        rows = self.log.rows()
        self.assertEqual(self.log.compaction.candidates(rows[3].end), rows[:4])
        self.assertEqual(self.log.compaction.candidates(self.log.end()), rows[:-1])
        self.assertEqual(self.log.compaction.candidates(START), [])

    def test_a_damaged_segment(self) -> None:
        """Broken: rot is copied into the compacted log as if it were good, and the good replicas never repair it."""
        self.disk.damage(self.disk.files()[2], 80)
        with self.assertRaises(CorruptLog):
            compact(self.log)

    def test_a_log_that_is_cut_is_compacted_no_further(self) -> None:
        """If this failed, what a leader that compacts later sends behind the cut would count as compacted. The next
        pass would not look at the keys there: it forgets their deletions, and keeps the older records that
        they were about."""
        compact(self.log)
        self.assertEqual(self.log.compacted, self.log.rows()[-2].end.offset)
        self.disk.damage(self.disk.files()[1], 80)
        for _ in range(2):
            log = reopen(self.disk, verify=True)
            self.assertLess(log.end(), self.log.end())
            self.assertEqual(log.compacted, log.end().offset)
            write(log, keyed(log.end(), (b"a", b"later")))
            write(log, keyed(log.end(), (b"a", b"later")))
            self.assertLess(log.compacted, log.end().offset)
            log.truncate(log.rows()[-1].base)
            self.assertEqual(log.compacted, log.end().offset)

    def test_a_cut_that_finds_the_disk_full(self) -> None:
        """If this failed, the cut would be made once there is room,
        and the next start would take for compacted what came behind it."""
        compact(self.log)
        place, replaced = self.log.rows()[1].base, []

        def full(kind: str) -> None:
            if kind == "replace":
                replaced.append(kind)
                if len(replaced) == 2:  # the first one moves the checkpoint back
                    raise OSError(errno.ENOSPC, "the simulated disk is full")

        self.disk.fail = full
        self.assertRaises(OSError, self.log.truncate, place)
        self.log.truncate(place)
        for _ in range(20):
            write(self.log, keyed(self.log.end(), (b"a", b"later")))
        self.assertEqual(self.log.compacted, place.offset)
        self.assertEqual(reopen(self.disk).compacted, place.offset)


class CrashTests(SynchronousTestCase):
    """Power cuts at every operation of a pass (scenario 19)."""

    @in_tier("gate")
    def test_every_operation(self, seeds=3) -> None:
        """Broken: some crash in the middle of a pass loses a record that counts,
        or leaves a log that does not start."""
        ended = False
        stop = 0
        while not ended:
            stop += 1
            for seed in range(seeds):
                ended = self.crash_at(stop, seed)
        self.assertGreater(stop, 25)

    def test_every_operation_with_one_seed(self) -> None:
        """Broken: some crash in the middle of a pass loses a record that counts,
        or leaves a log that does not start."""
        self.test_every_operation(1)

    def test_a_start_reads_only_the_segments_that_were_being_replaced(self) -> None:
        """If this failed, a stop or a crash during a pass would make the next start read the whole log."""
        walked: list[Position] = []
        self.patch(recovery, "walk", lambda *args, **more: walked.append(args[2]) or segment.walk(*args, **more))
        counts, ended, stop = set(), False, 0
        while not ended:
            stop += 1
            disk = StoppableDisk()
            log = create(disk, 200)
            write(log, mark(1, log.end()))
            for number in range(24):
                write(log, keyed(log.end(), (b"k%d" % (number // 2), b"v" * 20)))
            log.checkpoint()
            before, disk.stop_at = table(log), disk.count + stop
            with contextlib.suppress(PowerCut):
                compact(log)
                ended = True
            disk.stop_at = -1
            if stop % 2:
                disk.crash(random.Random(stop))
            walked.clear()
            log = reopen(disk, 200)
            counts.add(len(walked))
            self.assertEqual((table(log), len(disk.files())), (before, len(log.rows())), stop)
            self.assertEqual(reopen(disk, 200, verify=True).rows(), log.rows(), stop)
        self.assertEqual((counts, len(log.rows()) > 8), ({1, 2}, True))

    def interrupted(self) -> tuple[StoppableDisk, NebulaLog]:
        """A log whose pass has replaced segments, and has written no checkpoint since."""
        self.patch(compaction, "MAX_RANGES", 1)
        disk = StoppableDisk()
        log = create(disk, 400)
        fill(log)
        self.patch(log.compaction, "end", lambda *_: None)
        compact(log)
        return disk, log

    def test_a_pass_of_an_earlier_release(self) -> None:
        """If this failed, a log would not open whole after 0.6.0 was stopped during its compaction."""
        disk, log = self.interrupted()
        disk.replace_file(PATH + "/cleaning", with_checksum(b"[1, [0, 0], true]"))
        again = reopen(disk, 400)
        self.assertEqual((again.rows(), content(again), again.quarantine), (log.rows(), content(log), None))

    def test_an_earlier_release_sees_the_pass(self) -> None:
        """If this failed, 0.6.0 could not decode the file, or would believe the rows of replaced segments."""
        disk, _log = self.interrupted()
        _generation, _clean, running = json.loads(disk.read_file(PATH + "/cleaning")[4:])
        self.assertTrue(running)

    def test_the_start_moves_before_the_next_checkpoint(self) -> None:
        """If this failed, a log whose pass was given up for retention would lose records at the next start."""
        disk, log = self.interrupted()
        start = log.record_at(log.rows()[1].base, 0, b"")
        log.beginning.write(start, lambda _error: log.beginning.begin(start))
        again = reopen(disk, 400)
        self.assertEqual((again.rows(), content(again), again.quarantine), (log.rows(), content(log), None))

    def test_a_replaced_segment_is_corrupt(self) -> None:
        """If this failed, a start would leave a gap in the log, instead of having it repaired."""
        disk, log = self.interrupted()
        disk.damage(disk.files()[1], 30)
        again = reopen(disk, 400)
        self.assertEqual((again.end(), again.quarantine), (log.rows()[1].base, log.end()))

    def crash_at(self, stop: int, seed: int) -> bool:
        """True if the pass ended before that operation."""
        disk = StoppableDisk()
        log = create(disk, 400)
        fill(log, 30, seed)
        compact(log, delete_after_ms=-5)
        before, end, ended = table(log), log.end(), True
        disk.stop_at = disk.count + stop
        try:
            compact(log)
        except PowerCut:
            ended = False
        disk.stop_at = -1
        disk.crash(random.Random(seed * 1000 + stop))
        log = reopen(disk, 400)
        where = f"operation {stop}, seed {seed}"
        self.assertEqual((log.quarantine, log.end()), (None, end), where)
        self.assertEqual(table(log), before, where)
        for _ in range(2):
            compact(log)
        self.assertEqual(table(log), before, where)
        disk.crash(random.Random(seed))
        log = reopen(disk, 400)
        self.assertEqual(table(log), before, where)
        self.assertEqual([p for p in disk.by_path() if p.startswith(PATH) and p.endswith(".cleaned")], [])
        return ended
