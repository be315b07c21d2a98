"""Power cuts at every operation, and bit rot: nothing synced is lost, and nothing torn is kept."""

import random
from collections.abc import Callable

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, DecodeError, InvariantBroken, Position
from nebula.records.entries import Entry, StartRecord
from nebula.storage import CorruptLog, NebulaLog
from nebula.storage.disk import remove_durably
from nebula.storage.segment import EVERY
from nebula.storage.survey import survey
from tests.storage.world import (
    PATH,
    PowerCut,
    StoppableDisk,
    content,
    crash,
    create,
    data,
    fill,
    joined,
    mark,
    mark_on,
    records,
    reopen,
    settle,
    start_at,
    voters,
)
from tests.support.tiers import in_tier

TIER = "quick"

SEEDS = range(6)
Script = Callable[[NebulaLog, list[Entry]], None]


@in_tier("gate")
class EveryOperationTests(SynchronousTestCase):
    """The machine stops at the k-th disk operation of a script, for every k."""

    seeds = range(2)
    """`tests.system.simulation.test_first_seeds` runs the next ones."""

    def run_script(self, script: Script, allowed: Callable[[list[Entry], NebulaLog], bool]) -> None:
        """`allowed` says whether the log after the crash is one that the synced entries permit."""
        total = self._operations(script)
        self.assertGreater(total, 3)
        for stop in range(1, total + 2):
            for seed in self.seeds:
                disk, log, entries = self._prepare()
                disk.stop_at = disk.count + stop
                try:
                    script(log, entries)
                except PowerCut:
                    pass
                disk.stop_at = -1
                after = crash(disk, seed * 1000 + stop)
                self.assertTrue(allowed(entries, after), f"stopped at {stop} of {total}, seed {seed}: {after.end()}")
                self.assertIsNone(after.quarantine, f"stopped at {stop}, seed {seed}")
                self._goes_on(disk, after)

    def _prepare(self) -> tuple[StoppableDisk, NebulaLog, list[Entry]]:
        disk = StoppableDisk()
        log = create(disk, mark=mark_on(disk))
        entries = fill(log, 12)
        log.checkpoint()
        return disk, log, entries

    def _operations(self, script: Script) -> int:
        disk, log, entries = self._prepare()
        before = disk.count
        script(log, entries)
        return disk.count - before

    def _goes_on(self, disk: StoppableDisk, log: NebulaLog) -> None:
        """What is appended after a recovery survives the next crash, and nothing old comes back behind it."""
        known, end = content(log), log.end()
        fresh = [mark(end.term + 1, end), data(Position(end.term + 1, end.offset), 2, 90)]
        log.append(fresh)
        settle(log)
        again = crash(disk, 7)
        self.assertEqual((again.end(), content(again)), (fresh[-1].end, known + joined(fresh)))

    def test_append_and_roll(self) -> None:
        """If this failed, a synced batch would be gone, or a torn one read."""
        written: list[Entry] = []

        def script(log: NebulaLog, entries: list[Entry]) -> None:
            del written[:]
            for number in range(8):
                entry = data(log.end(), 1 + number % 3, 150)
                written.append(entry)
                log.append([entry])
                settle(log)
                entries.append(entry)  # reached only when synced

        def allowed(synced: list[Entry], log: NebulaLog) -> bool:
            have, extra = joined(synced), [e for e in written if e.end > synced[-1].end]
            return content(log) in [have + joined(extra[:n]) for n in range(len(extra) + 1)]

        self.run_script(script, allowed)

    def test_append_of_many_segments_in_one_round(self) -> None:
        """If this failed, a later segment that survives whole would be joined to a torn earlier one."""
        written: list[Entry] = []

        def script(log: NebulaLog, entries: list[Entry]) -> None:
            del written[:]
            place = log.end()
            for _ in range(12):
                written.append(data(place, 1, 200))
                place = written[-1].end
            log.append(written)
            settle(log)
            entries += written

        def allowed(synced: list[Entry], log: NebulaLog) -> bool:
            have, extra = joined(synced), [e for e in written if e.end > synced[-1].end]
            return content(log) in [have + joined(extra[:n]) for n in range(len(extra) + 1)]

        self.run_script(script, allowed)

    def test_truncate(self) -> None:
        """If this failed, a crash would leave a hole, or what was given up would come back."""
        done: list[bool] = []
        for keep in (1, 4, 9, 12):

            def script(log: NebulaLog, entries: list[Entry], keep: int = keep) -> None:
                del done[:]
                log.truncate(entries[keep - 1].end)
                done.append(True)

            def allowed(entries: list[Entry], log: NebulaLog, keep: int = keep) -> bool:
                lengths = [keep] if done else range(keep, len(entries) + 1)
                return content(log) in [joined(entries[:n]) for n in lengths]

            self.run_script(script, allowed)

    def test_reset(self) -> None:
        """If this failed, a crash would leave neither the old log nor the new one."""
        start = start_at(Position(2, 40), ((1, 0), (2, 30)))
        done: list[bool] = []

        def script(log: NebulaLog, entries: list[Entry]) -> None:
            del done[:]
            log.reset(start)
            done.append(True)

        def allowed(entries: list[Entry], log: NebulaLog) -> bool:
            old = log.start() == START and content(log) == joined(entries)
            return (log.start() == log.end() == start.position and log.start_record() == start) or (old and not done)

        self.run_script(script, allowed)

    def test_delete_before(self) -> None:
        """If this failed, a crash would delete more than the new start allows, or forget what stands for it."""
        done: list[bool] = []

        def at_once(log: NebulaLog, entries: list[Entry]) -> None:
            del done[:]
            log.delete_before(start_at(entries[7].end, ((1, 0),)))
            done.append(True)

        def in_background(log: NebulaLog, entries: list[Entry]) -> None:
            del done[:]
            start = start_at(entries[7].end, ((1, 0),))
            log.beginning.write(start, lambda _none: log.beginning.begin(start))
            done.append(True)

        def allowed(entries: list[Entry], log: NebulaLog) -> bool:
            if log.start() == START:
                return not done and content(log) == joined(entries)
            return log.start() == entries[7].end and content(log) == joined(entries[8:])

        self.run_script(at_once, allowed)
        self.run_script(in_background, allowed)

    def test_checkpoint_and_close(self) -> None:
        """If this failed, a crash would leave a checkpoint that speaks of what is not there."""

        def script(log: NebulaLog, entries: list[Entry]) -> None:
            fresh = [data(log.end(), 2, 20), data(Position(1, log.end().offset + 2), 1, 20)]
            log.append(fresh)
            settle(log)
            entries += fresh
            log.checkpoint()
            log.close()

        def allowed(synced: list[Entry], log: NebulaLog) -> bool:
            return content(log).startswith(joined(synced))

        self.run_script(script, allowed)

    def test_create(self) -> None:
        """If this failed, a log that was reported as created would not be there."""
        for stop in range(1, 20):
            disk = StoppableDisk()
            disk.stop_at = stop
            try:
                create(disk)
            except PowerCut:
                continue
            disk.stop_at = -1
            self.assertEqual(crash(disk, stop).end(), START)


@in_tier("quick")
class EveryOperationWithOneSeedTests(EveryOperationTests):
    seeds = range(1)


class TornTailTests(SynchronousTestCase):
    """Bytes behind the last synced batch."""

    def test_any_cut_of_the_last_batch(self) -> None:
        """If this failed, a torn batch would move an offset, or take whole batches with it."""
        disk = StoppableDisk()
        log = create(disk, 1 << 20)
        entries = fill(log, 3, size=10)
        size = len(joined(entries))
        last = len(entries[-1].data)
        for cut in range(size - last, size):
            file = disk.open(disk.files()[0])
            file.pwritev([entries[-1].data], size - last)  # the previous recovery has removed it
            file.truncate(cut)
            remove_durably(disk, PATH, [f"{PATH}/checkpoint"])
            after = reopen(disk, 1 << 20)
            self.assertEqual((after.end(), content(after)), (entries[-2].end, joined(entries[:-1])))

    def test_old_batches_behind_the_end(self) -> None:
        """If this failed, old valid batches in a recycled file would come back."""
        disk = StoppableDisk()
        log = create(disk, 1 << 20)
        entries = fill(log, 6)
        log.truncate(entries[2].end)
        fresh = mark(2, log.end())
        log.append([fresh])
        settle(log)
        file = disk.open(disk.files()[0])
        end = file.size()
        file.pwritev([joined(entries[3:])], end)
        after = reopen(disk, 1 << 20)
        self.assertEqual(after.end(), fresh.end)
        self.assertEqual(disk.open(disk.files()[0]).size(), end)

    def test_second_marker_of_a_term_ends_the_chain(self) -> None:
        """If this failed, (offset, term) would name two entries."""
        disk = StoppableDisk()
        log = create(disk, 1 << 20)
        entries = fill(log, 2)
        file = disk.open(disk.files()[0])
        file.pwritev([mark(1, log.end()).data], file.size())
        self.assertEqual(reopen(disk, 1 << 20).end(), entries[-1].end)

    def test_kept_bytes_are_synced_by_recovery(self) -> None:
        """If this failed, a process crash, a restart and a power cut would lose what Raft counted as
        persisted at the restart."""
        disk = StoppableDisk()
        log = create(disk, 1 << 20)
        entries = fill(log, 2)
        fresh = data(log.end(), 1, 3000)
        log.append([fresh])
        self.assertEqual(reopen(disk, 1 << 20).end(), fresh.end)
        for seed in SEEDS:
            disk.crash(random.Random(seed))
            self.assertEqual(content(reopen(disk, 1 << 20)), joined([*entries, fresh]))

    def test_directory_sync_left_out_is_caught(self) -> None:
        """If this failed, the tests above would not notice that a segment's name was never made durable."""
        lost = 0
        for seed in range(20):
            disk = StoppableDisk(sync_dirs=False)
            entries = fill(create(disk), 12)
            try:
                lost += content(crash(disk, seed)) != joined(entries)
            except OSError, DecodeError:
                lost += 1
        self.assertGreater(lost, 0)

    def test_write_error_leaves_nothing_behind(self) -> None:
        """If this failed, after a full disk the next batch would stand behind half of the failed one."""
        disk = StoppableDisk()
        log = create(disk, 1 << 20)
        entries = fill(log, 2)

        def full(kind: str) -> None:
            if kind == "write":
                raise OSError(28, "No space left on device")

        disk.fail = full
        self.assertRaises(OSError, log.append, [data(log.end(), 3, 500)])
        disk.fail = lambda kind: None
        self.assertEqual(log.end(), entries[-1].end)
        fresh = data(log.end())
        log.append([fresh])
        settle(log)
        self.assertEqual(content(reopen(disk, 1 << 20)), joined([*entries, fresh]))


class IndexTests(SynchronousTestCase):
    """Index files are caches."""

    def test_garbage_stale_and_missing(self) -> None:
        """If this failed, a damaged cache would hide records, or stop the start."""
        for spoil in ("damage", "swap", "empty", "remove"):
            disk = StoppableDisk()
            log = create(disk)
            entries = fill(log)
            wanted = records(log)
            log.close()
            paths = disk.files(".index")
            self.assertGreater(len(paths), 3)
            for number, path in enumerate(paths):
                file = disk.open(path)
                if spoil == "damage":
                    disk.damage(path, 9 + number)
                elif spoil == "swap":
                    other = disk.read_file(paths[number - 1])
                    file.truncate(0)
                    file.pwritev([other], 0)
                elif spoil == "empty":
                    file.truncate(0)
                else:
                    disk.unlink(path)
            again = reopen(disk)
            self.assertEqual((content(again), records(again)), (joined(entries), wanted), spoil)

    def test_many_marks(self) -> None:
        """If this failed, a large segment would be searched from its begin, or its index grow without bound."""
        disk = StoppableDisk()
        log = create(disk, 64 << 20)
        log.append([mark(1, START)])
        log.append([data(Position(1, n), 1, 5000, n) for n in range(400)])
        settle(log)
        marks = log._chain.active.sparse.marks
        self.assertTrue(0.7 < len(marks) / (400 * 5070 / EVERY) < 1.1)
        self.assertEqual(log.offset_for_time(333), (333, 333))
        self.assertEqual(len(log.read_records_at(399, 1, 400)), 1)
        log.close()
        self.assertEqual(reopen(disk, 64 << 20)._chain.active.sparse.marks, marks)


class RotTests(SynchronousTestCase):
    """Damage before the checkpoint is never a torn tail."""

    def prepare(self, segment_bytes: int = 600) -> tuple[StoppableDisk, list[Entry]]:
        disk = StoppableDisk()
        log = create(disk, segment_bytes)
        entries = fill(log)
        self.last_size = log.rows()[-1].size
        log.close()
        return disk, entries

    def test_last_batch(self) -> None:
        """If this failed, rot in the last synced batch would pass for a torn tail, and be cut silently (scenario 6)."""
        disk, entries = self.prepare(1 << 20)
        disk.damage(disk.files()[0], len(joined(entries)) - 3)
        for _ in range(2):  # the second start, after the cut, still knows
            log = reopen(disk, 1 << 20)
            self.assertEqual((log.quarantine, log.end()), (entries[-1].end, entries[-2].end))
            disk.crash(random.Random(1))

    def test_repair_ends_the_quarantine(self) -> None:
        """If this failed, a repaired replica could never lead again; or one that is half repaired could."""
        disk, entries = self.prepare(1 << 20)
        disk.damage(disk.files()[0], len(joined(entries[:-3])) + 70)
        log = reopen(disk, 1 << 20, verify=True)
        self.assertEqual(log.end(), entries[-4].end)
        log.bound_quarantine(START)
        log.append(entries[-3:-1])
        settle(log)
        self.assertEqual(log.quarantine, entries[-1].end)
        log.append(entries[-1:])
        self.assertIsNotNone(log.quarantine)
        settle(log)
        self.assertIsNone(log.quarantine)
        self.assertFalse(disk.exists(f"{PATH}/quarantine"))
        self.assertIsNone(crash(disk, 3).quarantine)

    def test_repaired_with_wider_batches(self) -> None:
        """If this failed, the next start would cut a replica that was repaired from a leader that
        has compacted more."""
        for full in (False, True):
            disk, entries = self.prepare(1 << 20)  # its checkpoint is at the end of the last entry
            disk.damage(disk.files()[0], len(joined(entries[:-3])) + 70)
            log = reopen(disk, 1 << 20, verify=True)
            log.bound_quarantine(START)
            missing = entries[-1].end.offset - log.end().offset
            log.append([data(log.end(), missing + 1)])
            if full:
                disk.capacity = disk.used()
            settle(log, commit=False)
            self.assertIsNone(log.quarantine)
            again = crash(disk, 3)
            self.assertEqual((again.quarantine, again.end()), (None, log.end()), f"full: {full}")

    def test_missing_and_short_segments(self) -> None:
        """If this failed, a lost file would make the log end early as if nothing had been behind it."""
        for number in (0, 2, -1):
            disk, entries = self.prepare()
            disk.unlink(disk.files()[number])
            log = reopen(disk)
            self.assertEqual(log.quarantine, entries[-1].end)
            self.assertTrue(joined(entries).startswith(content(log)) and log.end() < entries[-1].end)

    def test_sealed_segment(self) -> None:
        """If this failed, rot in a sealed segment would never be found, or found and forgotten."""
        disk, entries = self.prepare()
        disk.damage(disk.files()[1], 16)  # the magic of a header: a read finds it
        log = reopen(disk)
        self.assertIsNone(log.quarantine)
        self.assertRaises(CorruptLog, content, log)
        again = reopen(disk)
        self.assertEqual(again.quarantine, entries[-1].end)
        self.assertTrue(joined(entries).startswith(content(again)))

    def test_a_damaged_record_is_not_read(self) -> None:
        """If this failed, consumers would get records that nobody wrote, until the node looks for damage by itself."""
        disk, entries = self.prepare(1 << 20)
        disk.damage(disk.files()[0], len(joined(entries[:4])) - 2)  # the last record of the fourth batch
        log = reopen(disk, 1 << 20)
        place = entries[3].end.offset - 1
        self.assertRaises(CorruptLog, log.read_records_at, place, 1, log.end().offset)
        self.assertEqual(reopen(disk, 1 << 20).quarantine, entries[-1].end)

    def test_a_damaged_record_of_the_only_replica(self) -> None:
        """If this failed, consumers would get a corrupt batch that nobody can repair,
        or would not get the intact ones around it."""
        disk = StoppableDisk()
        log = create(disk, 1 << 20, StartRecord(START, (), start_at().voters[:1], (), b"", b""))
        entries = fill(log)
        disk.damage(disk.files()[0], len(joined(entries[:4])) - 2)
        place = entries[3].end.offset - 1
        self.assertRaises(CorruptLog, log.read_records_at, place, 1, log.end().offset)
        self.assertEqual(log.read_records_at(0, 1 << 20, log.end().offset), [joined(entries[1:3])])
        self.assertEqual(log.read_records_at(place + 1, 1 << 20, log.end().offset), [joined(entries[4:])])

    def test_a_damaged_end_of_a_batch(self) -> None:
        """If this failed, a flipped bit in a batch's last offset would pass for a bug,
        and its replica would never be repaired."""
        disk, entries = self.prepare(1 << 20)
        place = entries[3].end
        log = reopen(disk, 1 << 20)
        disk.damage(disk.files()[0], len(joined(entries[:3])) + 24)  # 256 offsets more
        self.assertRaises(CorruptLog, log.read, place, 1)
        self.assertRaises(InvariantBroken, reopen(self.prepare(1 << 20)[0], 1 << 20).read, place._replace(term=0), 1)

    @in_tier("gate")
    def test_every_byte_with_verify(self, step=7) -> None:
        """If this failed, some byte of a batch would be covered by no check."""
        disk, entries = self.prepare(1 << 20)
        image = bytes(disk.inode(disk.files()[0]).seen)
        for at in range(0, len(image), step):
            fresh, _ = self.prepare(1 << 20)
            fresh.damage(fresh.files()[0], at)
            log = reopen(fresh, 1 << 20, verify=True)
            self.assertEqual(log.quarantine, entries[-1].end, f"byte {at}")

    def test_every_byte_with_verify_in_large_steps(self) -> None:
        """If this failed, some byte of a batch would be covered by no check."""
        self.test_every_byte_with_verify(211)

    def test_the_only_voter_is_not_cut(self) -> None:
        """If this failed, the only voter would cut all good records behind one rotten batch,
        and wait for a leader for ever (scenario 7).

        Nobody else has those records: learners that were just added, for more replicas or a move, have fewer.
        """
        for learners in (), start_at().voters[1:]:
            disk = StoppableDisk()
            log = create(disk, 600, StartRecord(START, (), start_at().voters[:1], learners, b"", b""))
            fill(log)
            self.assertTrue(log.is_alone)
            log.close()
            disk.damage(disk.files()[1], 70)
            before = {path: bytes(disk.inode(path).seen) for path in disk.files()}
            self.assertRaises(CorruptLog, reopen, disk, verify=True)
            self.assertEqual({path: bytes(disk.inode(path).seen) for path in disk.files()}, before)
            disk.damage(disk.files()[1], 70)
            self.assertIsNone(reopen(disk, verify=True).quarantine)

    def test_corruption_from_a_time_with_one_voter(self) -> None:
        """If this failed, a group of two that has once replaced a disk could not repair what it wrote meanwhile."""
        disk = StoppableDisk()
        log = create(disk)
        for names in (["n1"], ["n1", "n2"]):
            fill(log, 1)
            log.append([voters(log.end(), *names)])
            fill(log)
        end = log.end()
        disk.damage(disk.files()[2], 70)
        self.assertRaises(CorruptLog, log.report_corruption, "a wrong checksum")
        log.close()
        log = reopen(disk)
        self.assertEqual((log.quarantine, log.is_alone), (end, True))

    def grown(self, is_committed: bool) -> StoppableDisk:
        """A closed log that began with one voter, got a second one, and then found corruption before that change."""
        disk = StoppableDisk()
        log = create(disk, 600, StartRecord(START, (), start_at().voters[:1], (), b"", b""))
        fill(log)
        log.append([voters(log.end(), "n1", "n2")])
        if is_committed:
            fill(log)
        disk.damage(disk.files()[1], 70)
        self.assertRaises(CorruptLog, log.report_corruption, "a wrong checksum")
        log.close()
        return disk

    def test_corruption_before_the_first_added_voter(self) -> None:
        """If this failed, the first replica of a partition that has grown would not be repaired,
        or not after a second start."""
        for surveys in False, True:
            disk = self.grown(is_committed=True)
            if surveys:
                list(survey(disk, PATH, None))
            for _start in range(3):
                log = reopen(disk)
                self.assertGreater(log.quarantine, log.end())
                log.close()

    def test_an_added_voter_that_is_not_committed(self) -> None:
        """If this failed, a log would be cut although the only other voter may never learn that it votes,
        and so never repair it."""
        self.assertRaises(CorruptLog, reopen, self.grown(is_committed=False))

    @in_tier("gate")
    def test_quarantine_is_durable_before_the_cut(self, seeds=SEEDS) -> None:
        """If this failed, a crash during the first start after rot would leave a short log that knows nothing of it."""
        for stop in range(1, 30):
            for seed in seeds:
                disk, entries = self.prepare()
                disk.damage(disk.files()[-1], self.last_size - 3)
                disk.stop_at = disk.count + stop
                try:
                    reopen(disk)
                except PowerCut:
                    pass
                disk.stop_at = -1
                self.assertEqual(crash(disk, seed).quarantine, entries[-1].end)

    def test_quarantine_is_durable_before_the_cut_with_one_seed(self) -> None:
        """If this failed, a crash during the first start after rot would leave a short log that knows nothing of it."""
        self.test_quarantine_is_durable_before_the_cut([0])

    def test_damaged_checkpoint_is_no_loss(self) -> None:
        """If this failed, the log would be taken for empty because a file beside it is bad."""
        disk, entries = self.prepare()
        disk.damage(f"{PATH}/checkpoint", 30)
        log = reopen(disk)
        self.assertEqual((content(log), log.quarantine), (joined(entries), None))

    def test_damaged_start_deletes_nothing(self) -> None:
        """If this failed, a bad byte in a small file would delete a log (scenario 18)."""
        disk, _ = self.prepare()
        before = disk.files()
        disk.damage(f"{PATH}/start", 12)
        self.assertRaises(DecodeError, reopen, disk)
        self.assertEqual(disk.files(), before)


class CheckpointTests(SynchronousTestCase):
    """Recovery reads what lies behind the checkpoint, and no more."""

    def test_sealed_segments_are_not_opened(self) -> None:
        """If this failed, a start would take as long as the log is large."""
        disk = StoppableDisk()
        log = create(disk)
        entries = fill(log, 60)
        log.close()
        opened: list[str] = []
        original = disk.open
        self.patch(disk, "open", lambda path, **how: (opened.append(path), original(path, **how))[1])
        again = reopen(disk)
        self.assertEqual([p for p in opened if p.endswith(".log")], disk.files()[-1:])
        self.assertEqual(content(again), joined(entries))

    def test_only_committed_and_persisted(self) -> None:
        """If this failed, a tail that was legally lost would be taken for rot, and the replica kept from elections."""
        disk = StoppableDisk()
        log = create(disk, 1 << 20)
        entries = fill(log, 3)
        log.checkpoint()
        log.append([data(log.end(), 1, 2000)])
        log.checkpoint()
        log.close()
        file = disk.open(disk.files()[0])
        file.truncate(len(joined(entries)))
        after = reopen(disk, 1 << 20)
        self.assertEqual((after.quarantine, after.end()), (None, entries[-1].end))

    def test_truncation_below_it_moves_it_back(self) -> None:
        """If this failed, a topic with write.caching, truncated below its checkpoint,
        would be quarantined at the next start."""
        disk = StoppableDisk()
        log = create(disk)
        entries = fill(log)
        log.checkpoint()
        log.truncate(entries[5].end)
        after = crash(disk, 5)
        self.assertEqual((after.quarantine, content(after)), (None, joined(entries[:6])))
