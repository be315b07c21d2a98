"""The node's journal under a host of replicas: each of its rules, with power cuts at every operation."""

import contextlib
import errno
import random
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.space import Space
from nebula.broker.replicas.replica import Replica
from nebula.model import START, GroupID, Position, Voter
from nebula.raft import messages
from nebula.records.entries import Entry, Run
from nebula.storage import CorruptLog, journal
from nebula.storage.journal import JournalSettings, Ring
from nebula.storage.journal_format import BLOCK_BYTES, ENTRY, HEADER_POSITIONS, RING_START, encode_frame
from nebula.storage.journal_replay import JournalContents
from nebula.storage.layout import LogLayout, NodeLayout
from nebula.storage.small_files import JOURNAL_DAMAGED, Quarantine
from nebula.storage.spread_sync import MAX_TAKE_S
from tests.storage.world import ByHand, PowerCut, StoppableDisk, content, data, joined, mark
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.file_system import Worst
from tests.support.simulator.host import ME, ManualHost
from tests.support.simulator.threads import SyncsWhenTold

TIER = "quick"

LAYOUT = NodeLayout("/d")
LEADER = Voter("n2", "disk-2")
VOTERS = ME, LEADER, Voter("n3", "disk-3")
LARGE = 2000
"""Bytes of a record that bypasses the journal."""
SETTINGS = JournalSettings(
    initial_bytes=16 * BLOCK_BYTES,
    max_bytes=16 * BLOCK_BYTES,
    bypass_bytes=LARGE,
    bypass_bytes_per_log=LARGE // 2,
    jitter=0,
)


class Follower(ManualHost):
    """A node that follows some groups, with its journal in use. The test is their leader."""

    def __init__(self, disk: SimulatedDisk, groups: int = 1, segment_bytes: int = 1 << 20, **changes: Any) -> None:
        super().__init__(disk, **{"journal": SETTINGS, "rng": random.Random(sum(disk.operations.values())), **changes})
        self.journal = self.drain.journal
        self.segment_bytes = segment_bytes
        self.sent: dict[GroupID, list[Entry]] = {}
        for group in range(1, groups + 1):
            self.follow(group)
        self.drain.tick()

    def follow(self, group: GroupID) -> Replica:
        self.sent[group] = []
        return self.replicas.open(group, f"t-{group}", VOTERS, None, self.segment_bytes)

    def send_to(self, group: GroupID, size: int = 50, term: int = 1, keep: int | None = None) -> None:
        """Let one batch arrive in this turn, behind the first `keep` entries that were sent."""
        sent = self.sent[group] = self.sent[group][:keep]
        before = sent[-1].end if sent else START
        entries = [] if before.term == term else [mark(term, before)]
        entries.append(data(Position(term, before.offset), 1, size, tag=b"%d" % ((len(sent) + term) % 10)))
        sent += entries
        run = Run(tuple(entry.data for entry in entries), entries[-1].end, len(joined(entries)))
        self.replicas.step(LEADER, group, messages.Append(term, before, run, START, 1))

    def write(self, *groups: GroupID, **batch: Any) -> None:
        """Play one turn in which each of `groups` gets a batch."""
        for group in groups:
            self.send_to(group, **batch)
        self.run()

    def acknowledged(self, group: GroupID) -> bytes:
        end = self.replicas.groups[group].raft.persisted_end
        return joined([entry for entry in self.sent[group] if entry.end <= end])

    def content(self, group: GroupID) -> bytes:
        return content(self.replicas.groups[group].log)


class JournalTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.disk = StoppableDisk()

    def syncs(self) -> int:
        return sum(self.disk.operations.get(kind, 0) for kind in ("sync", "sync_dir", "replace"))

    def assert_survives(self, node: Follower, rng: random.Random | None = None) -> Follower:
        """Cut the power, start again, and check that exactly the batches that were sent are there."""
        self.disk.crash(rng or Worst())
        again = Follower(self.disk, len(node.sent), node.segment_bytes)
        for group, sent in node.sent.items():
            self.assertEqual(node.acknowledged(group), joined(sent))
            self.assertEqual((again.content(group), again.replicas.groups[group].log.quarantine), (joined(sent), None))
        again.sent = node.sent
        return again


class FrameTests(JournalTestCase):
    """What a turn syncs, and what counts as durable."""

    def test_one_sync_for_each_turn(self) -> None:
        """If this failed, the latency of an acknowledgement would grow with the number of partitions."""
        node = Follower(self.disk, 20, journal=JournalSettings())
        node.write(*node.sent)
        before = self.syncs()
        for _ in range(5):
            node.write(*node.sent)
        self.assertEqual(self.syncs() - before, 5)
        self.assert_survives(node)

    def test_large_writes_bypass_it(self) -> None:
        """If this failed, large batches would be written twice, or acknowledged without any sync."""
        node = Follower(self.disk)
        for size in (50, LARGE, 50, LARGE):
            node.write(1, size=size)
        self.assertEqual((node.journal.frames, node.journal.bypasses), (2, 2))
        self.assert_survives(node)

    def test_a_full_ring_is_bypassed(self) -> None:
        """If this failed, a slow checkpoint would let new frames overwrite acknowledged ones."""
        background = ByHand()
        node = Follower(self.disk, 20, background=background)
        background.run()
        for group in node.sent:
            node.write(group)
        self.assertEqual((node.journal.frames, node.journal.bypasses), (16, 4))
        self.assert_survives(node)

    def test_new_segments(self) -> None:
        """If this failed, a power cut would take the name of a segment whose batches were acknowledged."""
        node = Follower(self.disk, segment_bytes=300)
        for _ in range(6):
            node.write(1)
        self.assertEqual((node.journal.bypasses, len(node.replicas.groups[1].log.rows()) > 2), (0, True))
        self.assert_survives(node)

    def test_one_frame_is_in_flight(self) -> None:
        """If this failed, a power cut could tear a frame before an intact one, which a start takes for corruption."""
        rounds = SyncsWhenTold()
        node = Follower(self.disk, 2, syncs=rounds)
        for group in (1, 2, 1, 2):
            node.write(group)
        self.assertEqual((node.journal.frames, node.journal.lease(), node.acknowledged(1)), (1, None, b""))
        rounds.end()
        self.assertEqual((node.journal.frames, node.acknowledged(2)), (2, b""))
        rounds.end()
        self.assert_survives(node)

    def test_a_torn_frame(self) -> None:
        """If this failed, a torn frame would damage the one before it, or its garbage would be replayed."""
        for seed in range(10):
            self.disk = StoppableDisk()
            node = Follower(self.disk)
            node.write(1)
            acknowledged = node.acknowledged(1)
            self.disk.fail = _cut_power_at("sync")
            self.assertRaises(PowerCut, node.write, 1, size=LARGE - 200)
            self.disk.fail = lambda _kind: None
            self.disk.crash(random.Random(seed))
            again = Follower(self.disk)
            self.assertIn(again.content(1), (acknowledged, joined(node.sent[1])))
            self.assertIsNone(again.replicas.groups[1].log.quarantine)

    def test_freed_frames_are_not_replayed(self) -> None:
        """If this failed, a frame from an earlier lap of the ring would bring back a batch that was truncated."""
        node = Follower(self.disk, 2)
        for _ in range(4):
            node.write(1)
        node.journal.checkpoint()
        node.write(1, term=2, keep=2, size=LARGE)
        node.write(2)
        self.assert_survives(node)

    def test_a_foreign_writer(self) -> None:
        """If this failed, the frames of the C extension would be overwritten,
        or freed before their segments are synced."""
        for checkpoint in (False, True):
            self.disk = StoppableDisk()
            node = Follower(self.disk, 2)
            node.write(1, 2)
            node.journal.checkpoint()
            lease, chain = node.journal.lease(), node.replicas.groups[1].log.chain
            assert lease is not None
            entry, row = data(chain.end), chain.rows[-1]
            table = ENTRY.pack(1, chain.files.generation, len(entry.data), *row.base, row.size, *entry.end)
            chain.append([entry])
            ring = self.disk.open(LAYOUT.journal)
            frame = encode_frame(lease.salt, lease.number, table, lease.repeated, [bytes(entry.data)])
            node.journal.appended(lease, ring.pwritev(frame, lease.position), 1, table)
            ring.sync()
            node.drain.fast_path = LazyReports(lambda chain=chain, row=row: chain.journaled(row.size))
            node.write(2)
            if checkpoint:
                node.journal.checkpoint()
            self.disk.crash(Worst())
            again = Follower(self.disk, 2)
            self.assertEqual([again.content(1), again.content(2)], [joined([*node.sent[1], entry]), node.content(2)])


class LazyReports:
    """Stands for a fast path that reports its logs only when the journal asks."""

    def __init__(self, report: Callable[[], None]) -> None:
        self.report_progress = report

    def __getattr__(self, _name: str) -> Callable[..., None]:
        return lambda *_args: None


def _cut_power_at(wanted: str) -> Callable[[str], None]:
    def fail(kind: str) -> None:
        if kind == wanted:
            raise PowerCut(kind)

    return fail


class CheckpointTests(JournalTestCase):
    """When the ring's start moves."""

    def test_segments_are_synced_first(self) -> None:
        """If this failed, a checkpoint would free the only durable copy of acknowledged batches."""
        node = Follower(self.disk, 3)
        for turn in range(50):
            node.write(1 + turn % 3)
        self.assertEqual((node.journal.bypasses, node.journal.checkpoints), (0, 6))
        self.assert_survives(node)

    def test_writes_during_a_checkpoint(self) -> None:
        """If this failed, a checkpoint would free frames that came after it had synced the segments."""
        background = ByHand()
        node = Follower(self.disk, 2, background=background)
        background.run()
        node.write(1)
        node.journal.checkpoint()
        job = background.work()
        node.write(1, 2)
        job.done(None)
        background.run()
        self.assertEqual((node.journal.checkpoints, node.journal.ring.used), (1, BLOCK_BYTES))
        self.assert_survives(node)

    def test_the_reactor_touches_no_file(self) -> None:
        """If this failed, a checkpoint of thousands of partitions would stall the reactor."""
        background = ByHand()
        node = Follower(self.disk, 20, background=background)
        background.run()
        node.write(*node.sent)
        node.replicas.write_marks()
        before = self.disk.count
        node.journal.checkpoint()
        while background.queue:
            self.assertEqual(self.disk.count, before)
            job = background.work()
            before = self.disk.count
            job.done(None)
        self.assertEqual((self.disk.count, node.journal.checkpoints), (before, 1))

    def test_it_waits_for_rounds_in_flight(self) -> None:
        """If this failed, a bypass could consume the error of a segment,
        and the checkpoint would take that segment for synced."""
        rounds = SyncsWhenTold()
        node = Follower(self.disk, syncs=rounds)
        node.write(1)
        rounds.end()
        node.write(1, size=LARGE)
        node.journal.checkpoint()
        self.assertEqual(node.journal.checkpoints, 0)
        rounds.end()
        self.assertEqual(node.journal.checkpoints, 1)

    def test_an_idle_journal_is_emptied(self) -> None:
        """If this failed, compaction would wait for ever on a quiet node."""
        node = Follower(self.disk, segment_bytes=300)
        for _ in range(6):
            node.write(1)
        log = node.replicas.groups[1].log
        log.committed(log.end())
        log.checkpoint()
        node.drain.tick()
        self.assertEqual(log.compaction.candidates(log.end()), [], "a replay would overwrite the compacted segments")
        node.now += SETTINGS.min_age_s
        node.drain.tick()
        self.assertEqual(log.compaction.candidates(log.end()), log.rows()[:-1])

    def test_many_logs_are_checkpointed_less_often(self) -> None:
        """If this failed, a node would sync all segments every second while the fast path has not yet
        reported its logs."""
        node = Follower(self.disk, 30)
        node.write(*node.sent)
        node.journal.checkpoint()
        node.write(1)
        for seconds, checkpoints in ((2.0, 1), (1.5, 2)):
            node.now += seconds
            node.drain.tick()
            self.assertEqual(node.journal.checkpoints, checkpoints)

    def test_a_failed_checkpoint_is_final(self) -> None:
        """If this failed, a second sync would succeed without the dropped pages,
        and the journal would be freed (durability rule 3)."""
        node = Follower(self.disk)
        node.write(1)
        self.disk.failing = True
        self.assertRaises(OSError, node.journal.checkpoint)
        self.disk.failing = False
        node.replicas.close()
        restarted = Follower(self.disk)  # with the page cache, in which the segment looks intact
        self.assertEqual(restarted.journal.ring.used, 0)
        self.assert_survives(node)

    def test_a_failure_elsewhere_keeps_the_journal(self) -> None:
        """If this failed, a stop would empty the journal after a bypass had lost the segment's journaled pages."""
        node = Follower(self.disk)
        node.write(1)
        self.disk.failing = True
        self.assertRaises(OSError, node.write, 1, size=LARGE)
        self.disk.failing = False
        node.replicas.close()
        node.sent[1].pop()
        self.assert_survives(node)

    def test_no_descriptor_for_a_checkpoint(self) -> None:
        """If this failed, too many connections would end the node,
        or the next checkpoint would forget the first one's segments."""
        node = Follower(self.disk, 2)
        node.write(1)
        patch = self.patch(self.disk, "sync_files", _raises(errno.EMFILE))
        node.journal.checkpoint()
        patch.restore()
        node.write(2)
        node.journal.checkpoint()
        self.assertEqual((node.journal.checkpoints, node.journal.ring.used), (1, 0))
        self.assert_survives(node)

    def test_sealed_segments_stay_open(self) -> None:
        """If this failed, the kernel could forget a failed write-back of a closed segment,
        or descriptors would leak."""
        node = Follower(self.disk)
        node.write(1)
        log = node.replicas.groups[1].log
        file = log.chain.active.file
        log.roll()
        self.assertGreater(file.size(), 0)
        node.journal.checkpoint()
        self.assertRaises(OSError, file.size)

    def test_sealed_segments_are_closed_in_slices(self) -> None:
        """If this failed, a checkpoint would stall the node after many logs have rolled, or descriptors would leak."""
        timers, closed = Clock(), []
        node = Follower(self.disk, timers=timers)
        node.write(1)

        def close(number: int) -> None:
            node.now += 0.6 * MAX_TAKE_S
            closed.append(number)

        for number in range(5):
            node.journal.close_sealed(1, SimpleNamespace(close=partial(close, number)))
        node.journal.checkpoint()
        self.assertEqual((node.journal.checkpoints, len(closed)), (1, 2))
        timers.calls.pop().func()
        self.assertEqual(len(closed), 4)
        node.journal.close()
        self.assertEqual(sorted(closed), list(range(5)))

    def test_a_truncation_during_a_checkpoint(self):
        """If this failed, frames that an unfinished checkpoint has not freed would overwrite newer records."""
        background = ByHand()
        node = Follower(self.disk, background=background)
        background.run()
        for _ in range(3):
            node.write(1)
        node.journal.checkpoint()
        background.queue.clear()  # the checkpoint does not end
        node.write(1, term=2, keep=2, size=LARGE)
        background.run()
        node.run()
        self.assert_survives(node)

    def test_a_failed_round_frees_no_frames(self):
        """If this failed, frames would be freed although another sync has reported their segment's write error."""
        node = Follower(self.disk)
        node.write(1)
        node.request = lambda _files, _nbytes, done: done(OSError(errno.EIO, "failed"))
        node.journal.checkpoint()
        self.assertEqual((node.journal.checkpoints, node.journal.ring.used), (0, BLOCK_BYTES))

    def test_a_repeated_checkpoint_covers_both_segments_of_a_log(self):
        """If this failed, a segment that was sealed between two attempts would lose its frames without a sync."""
        node = Follower(self.disk)
        node.write(1)
        patch = self.patch(self.disk, "sync_files", _raises(errno.EMFILE))
        node.journal.checkpoint()
        patch.restore()
        node.replicas.groups[1].roll()
        node.write(1)
        node.journal.checkpoint()
        self.assert_survives(node)


def _raises(number: int) -> Callable[..., None]:
    def fail(*_args: Any) -> None:
        raise OSError(number, "by this test")

    return fail


class ErasureTests(JournalTestCase):
    """Freed frames are overwritten with zeros."""

    def setUp(self):
        super().setUp()
        self.patch(journal, "ZEROS_PER_SYNC", 2 * BLOCK_BYTES)

    def with_freed_frames(self, **changes):
        node = Follower(self.disk, **changes)
        run = changes["background"].run if changes else int
        run()
        for _ in range(6):
            node.write(1)
        node.journal.checkpoint()
        run()
        node.now += SETTINGS.erase_every_s
        self.assertTrue(self.has_frames())
        return node

    def has_frames(self):
        return any(self.disk.open(LAYOUT.journal).pread(1 << 20, RING_START))

    def test_an_idle_node_erases_its_frames_once(self):
        """If this failed, records that were deleted would stay in the journal, or an idle node would keep writing."""
        node = self.with_freed_frames()
        for _ in range(2):
            node.drain.tick()
            self.assertEqual((self.has_frames(), node.journal.ring.size), (False, SETTINGS.max_bytes))
            count, node.now = self.disk.count, node.now + SETTINGS.erase_every_s
            node.drain.tick()
            self.assertEqual(self.disk.count, count)
            node.write(1)
            node.journal.checkpoint()
            node.now += SETTINGS.erase_every_s
        self.assert_survives(node)

    def test_frames_of_an_earlier_start(self):
        """If this failed, a restart would keep deleted records in the journal for ever."""
        node = self.assert_survives(self.with_freed_frames())
        node.now += SETTINGS.erase_every_s
        node.drain.tick()
        self.assertFalse(self.has_frames())

    def test_writes_and_power_cuts_meanwhile(self):
        """If this failed, the zeros would overwrite an acknowledged frame."""
        for steps in range(12):
            self.disk, background = StoppableDisk(), ByHand()
            node = self.with_freed_frames(background=background)
            node.drain.tick()
            for _ in range(steps):
                for _ in range(3):
                    node.write(1)
                if background.queue:
                    background.work().done(None)
            self.assert_survives(node, random.Random(steps))
        self.assertGreater(node.journal.frames, 12)

    def test_no_space(self):
        """If this failed, a full copy-on-write file system would end the node, or its journal."""
        background = ByHand()
        node = self.with_freed_frames(background=background)
        node.drain.tick()
        background.queue.pop().done(OSError(errno.ENOSPC, "full"))
        self.assertEqual((node.journal.failed, node.journal.ring.size), (False, SETTINGS.max_bytes))
        node.now += SETTINGS.erase_every_s
        node.drain.tick()
        background.run()
        self.assertFalse(self.has_frames())


class RingTests(SynchronousTestCase):
    def test_growth_while_the_frames_wrap_around(self) -> None:
        """If this failed, a ring that has just grown would have no space for a frame and begin no checkpoint,
        so turns would bypass it."""
        ring = Ring()
        ring.end += 8 * BLOCK_BYTES
        ring.take(RING_START, 6 * BLOCK_BYTES)
        ring.take(ring.head, 2 * BLOCK_BYTES)
        ring.release(RING_START + 6 * BLOCK_BYTES, 6 * BLOCK_BYTES)
        ring.take(ring.free_extent(BLOCK_BYTES)[0], BLOCK_BYTES)
        ring.end += 100 * BLOCK_BYTES
        self.assertLess(ring.share_taken(), 0.5)
        ring.take(ring.head, 2 * BLOCK_BYTES)
        self.assertGreaterEqual(ring.share_taken(), 0.5)

    def test_a_wrapped_ring_ends_at_its_oldest_frame(self):
        """If this failed, new frames would overwrite frames whose segments are not synced."""
        ring = Ring()
        ring.end += 4 * BLOCK_BYTES
        ring.take(RING_START, 4 * BLOCK_BYTES)
        ring.release(RING_START + 2 * BLOCK_BYTES, 2 * BLOCK_BYTES)
        for blocks in (2, 1):
            at, room = ring.free_extent(BLOCK_BYTES)
            self.assertEqual(room, blocks * BLOCK_BYTES)
            ring.take(at, BLOCK_BYTES)
        self.assertEqual(ring.free_extent(BLOCK_BYTES)[1], 0)


class CrashTests(JournalTestCase):
    """Power cuts at every operation of a replay and of a truncation."""

    def test_during_a_replay(self) -> None:
        """If this failed, a second power cut would find the journal closed and the segments not synced."""
        for stop in range(1, 30):
            self.disk = StoppableDisk()
            node = Follower(self.disk, 2, segment_bytes=400)
            for _ in range(4):
                node.write(1, 2)
            node.replicas.checkpoint()  # with marks, recovery itself syncs nothing
            self.disk.crash(random.Random(stop))
            self.disk.stop_at = self.disk.count + stop
            with contextlib.suppress(PowerCut):
                Follower(self.disk, 2, segment_bytes=400)
            self.disk.stop_at = -1
            self.assert_survives(node, random.Random(stop))

    def test_during_a_truncation(self, segment_bytes=1 << 20) -> None:
        """If this failed, a replay would bring truncated batches back,
        or a fence would drop the batches before the cut."""
        for stop in range(1, 26):
            self.disk = StoppableDisk()
            node = Follower(self.disk, segment_bytes=segment_bytes)
            for _ in range(6):
                node.write(1)
            old = node.sent[1]
            self.disk.stop_at = self.disk.count + stop
            with contextlib.suppress(PowerCut):
                node.write(1, term=2, keep=5, size=LARGE)
            finished = self.disk.count < self.disk.stop_at
            self.disk.stop_at = -1
            if finished:
                self.assert_survives(node)
                continue
            self.disk.crash(Worst())
            found = Follower(self.disk).content(1)
            self.assertTrue(found.startswith(joined(old[:5])), stop)
            self.assertTrue(joined(old).startswith(found) or joined(node.sent[1]).startswith(found), stop)
        self.assertTrue(finished)

    def test_during_a_truncation_of_two_segments(self):
        """If this failed, a replay would bring back batches that were truncated in place."""
        self.test_during_a_truncation(segment_bytes=400)

    def test_a_fence_of_an_earlier_journal(self) -> None:
        """If this failed, a fence would hide the entries of a new journal, whose frame numbers begin again."""
        node = Follower(self.disk)
        for _ in range(4):
            node.write(1)
        node.write(1, term=2, keep=2)
        node.replicas.close()
        self.disk.unlink(LAYOUT.journal)
        self.disk.sync_dir(LAYOUT.root)
        again = Follower(self.disk)
        again.sent = node.sent
        again.write(1, term=2)
        self.assert_survives(again)

    def test_a_replica_that_returns(self) -> None:
        """If this failed, a replica that was moved away and back would get the batches of its former log."""
        node = Follower(self.disk)
        for _ in range(3):
            node.write(1)
        node.replicas.delete(1)
        node.follow(1)
        node.write(1, term=2, size=LARGE)
        self.assert_survives(node)

    def test_a_replica_that_is_repaired(self) -> None:
        """If this failed, a replay would write old batches into a log that a repair has cut and a leader
        has filled again."""
        node = Follower(self.disk)
        for _ in range(3):
            node.write(1)
        replica, sent = node.replicas.groups[1], node.sent[1]
        (segment,) = self.disk.durable_files(LAYOUT.log(1, "t-1"), ".log")
        segment.flip(len(joined(sent)) - 1, 0)
        node.drain.stop_replica(replica, CorruptLog("by this test"))
        node.follow(1)
        node.sent[1] = sent[:-1]
        node.write(1, term=2, size=LARGE)
        self.assertEqual(len(self.flushLoggedErrors()), 0)
        self.assert_survives(node)


class CorruptionTests(JournalTestCase):
    """Bit rot in the journal itself, found after a power cut."""

    def setUp(self) -> None:
        super().setUp()
        self.node = Follower(self.disk, 3)
        for group in (1, 2, 3, 3):
            self.node.write(group)
        self.disk.crash(Worst())

    def corrupt(self, *frames: int) -> None:
        for frame in frames:
            self.disk.damage(LAYOUT.journal, RING_START + frame * BLOCK_BYTES + 250)

    def test_one_frame(self) -> None:
        """If this failed, a replica would vote although it has lost acknowledged batches,
        or later frames would be dropped."""
        self.corrupt(1)
        again = Follower(self.disk, 3)
        found = [again.replicas.groups[group].log.quarantine for group in (1, 2, 3)]
        self.assertEqual(found, [None, self.node.sent[2][-1].end, None])
        self.assertEqual(again.replicas.groups[2].log.quarantine_note, JOURNAL_DAMAGED)
        self.assertEqual(
            [again.content(group) for group in (1, 3)], [self.node.acknowledged(1), self.node.acknowledged(3)]
        )

    def assert_all_are_quarantined(self) -> None:
        """Also at a second start, when the journal shows no damage any more."""
        for _start in range(2):
            replicas = Follower(self.disk, 3).replicas.groups.values()
            self.assertEqual([replica.raft.former_end_unknown for replica in replicas], [True] * 3)
            self.disk.crash(Worst())

    def test_two_frames_in_a_row(self) -> None:
        """If this failed, a node would vote without knowing which logs have lost records."""
        self.corrupt(0, 1)
        self.assert_all_are_quarantined()

    def test_two_frames_at_the_end(self) -> None:
        """If this failed, acknowledged frames would be dropped as torn, although only one frame is ever in flight."""
        self.corrupt(2, 3)
        self.assert_all_are_quarantined()

    def test_an_unreadable_last_frame(self) -> None:
        """If this failed, a bad sector would keep the node from starting, or would pass for a torn write."""
        self.disk.inode(LAYOUT.journal).spoil(RING_START + 3 * BLOCK_BYTES)
        self.assert_all_are_quarantined()

    def test_a_truncated_or_missing_file(self) -> None:
        """If this failed, any number of acknowledged frames would count as one torn write."""
        for size in None, 0, RING_START, RING_START + 100, RING_START + 2 * BLOCK_BYTES:
            self.setUp()
            self.disk.unlink(LAYOUT.journal) if size is None else self.disk.inode(LAYOUT.journal).cut(size)
            self.assert_all_are_quarantined()

    def test_a_power_cut_while_logs_are_quarantined(self) -> None:
        """If this failed, a second power cut could destroy the evidence of the damage before every log has its
        quarantine file."""
        for stop in range(1, 16):
            self.setUp()
            self.disk.inode(LAYOUT.journal).cut(RING_START)
            self.disk.stop_at = self.disk.count + stop
            self.assertRaises(PowerCut, Follower, self.disk, 3)
            self.disk.crash(random.Random(stop))
            self.assert_all_are_quarantined()

    def test_the_quarantine_ends(self) -> None:
        """If this failed, a replica would fall asleep without its vote, or would lose it again at every start."""
        self.disk.inode(LAYOUT.journal).cut(RING_START)
        again = Follower(self.disk, 3)
        again.run()
        self.assertTrue(again.replicas.groups[1].busy)
        self.assertEqual([damage.state for damage in again.replicas.damaged()], ["quarantined"] * 3)
        again.write(1, 2, 3)
        self.assertEqual(list(again.replicas.damaged()), [])
        self.assert_survives(again)

    def test_the_header(self) -> None:
        """If this failed, one bad sector would cost a repair, or a journal without a header would count as empty."""
        self.disk.damage(LAYOUT.journal, HEADER_POSITIONS[0] + 10)
        self.assert_survives(self.node)
        self.setUp()
        for at in HEADER_POSITIONS:
            self.disk.damage(LAYOUT.journal, at + 10)
        self.assert_all_are_quarantined()

    def test_a_fence(self) -> None:
        """If this failed, a corrupt fence would let a replay guess which entries are obsolete."""
        self.disk.replace_file(LogLayout(LAYOUT.log(2, "t-2")).fence, b"corrupt")
        self.assertEqual(Follower(self.disk, 3).replicas.groups[2].log.quarantine, self.node.sent[2][-1].end)

    def test_an_earlier_quarantine_is_not_shortened(self):
        """If this failed, a corrupt frame would make a quarantined replica forget how far its log had reached."""
        far = Position(1, 99)
        self.disk.replace_file(LogLayout(LAYOUT.log(2, "t-2")).quarantine, Quarantine(far).encode())
        self.corrupt(1)
        self.assertEqual(Follower(self.disk, 3).replicas.groups[2].log.quarantine, far)


class MarkTests(JournalTestCase):
    """Corruption in a segment, found after a power cut that came before the marks were written."""

    def corrupt_and_restart(self, node):
        (segment,) = self.disk.durable_files(LAYOUT.log(1, "t-1"), ".log")
        segment.flip(len(joined(node.sent[1][:2])) - 1, 0)
        self.disk.crash(Worst())
        return Follower(self.disk, 2).replicas.groups[1].log

    def test_before_a_synced_frame(self):
        """If this failed, a replica would cut acknowledged records off as a torn write, and vote without them."""
        node = Follower(self.disk, 2)
        node.write(1, size=LARGE)
        node.write(1)
        node.write(2)
        self.assertEqual(self.corrupt_and_restart(node).quarantine, node.sent[1][-1].end)

    def test_in_freed_frames(self):
        """If this failed, a checkpoint would destroy the only evidence of how far a log was durable."""
        node = Follower(self.disk, 2)
        node.write(1)
        node.journal.checkpoint()
        self.assertEqual(self.corrupt_and_restart(node).quarantine, node.sent[1][-1].end)

    def test_the_last_frame_proves_nothing(self):
        """If this failed, a torn bypass whose round had not ended would quarantine its log, perhaps on all nodes."""
        node = Follower(self.disk, 2)
        node.write(1, size=LARGE)
        node.write(1)
        self.assertIsNone(self.corrupt_and_restart(node).quarantine)

    def test_truncated_entries_prove_nothing(self):
        """If this failed, a log that was truncated would be quarantined for lacking its former end."""
        node = Follower(self.disk, 2)
        for _ in range(4):
            node.write(1)
        node.write(2)
        node.write(1, term=2, keep=2, size=LARGE)
        self.assert_survives(node)


class DiskSpaceTests(JournalTestCase):
    """Full disks, and the size of the ring."""

    def test_a_write_without_space(self) -> None:
        """If this failed, a batch that found no space would be acknowledged by its frame."""
        node = Follower(self.disk, space=Space(self.disk, "/d"))
        node.write(1)
        self.disk.capacity = self.disk.used() + 30
        node.write(1)
        self.assertEqual((node.journal.frames, node.drain.space.full), (1, True))
        node.sent[1].pop()
        self.disk.capacity *= 2
        self.assert_survives(node)

    def test_a_frame_without_space(self) -> None:
        """If this failed, a full copy-on-write file system would end the node."""
        node = Follower(self.disk)
        self.patch(node.journal._file, "pwritev", _raises(errno.ENOSPC))
        node.write(1)
        self.assert_survives(node)

    def test_a_replay_without_space(self) -> None:
        """If this failed, a start on a full disk would drop the journal, or would not use the ballast."""
        node = Follower(self.disk)
        for _ in range(3):
            node.write(1, size=1000)
        self.disk.crash(Worst())
        space = Space(self.disk, "/d", ballast=10_000)
        space.begin()
        self.disk.capacity = self.disk.used() + 2000
        self.assertEqual(self.assertRaises(OSError, Follower, self.disk).errno, errno.ENOSPC)
        self.assertEqual(Follower(self.disk, space=space).content(1), joined(node.sent[1]))

    def test_a_small_disk(self) -> None:
        """If this failed, the ring would take the space of a small disk."""
        self.disk.capacity = 8 * SETTINGS.initial_bytes
        node = Follower(self.disk)
        node.write(1)
        self.assertFalse(self.disk.exists(LAYOUT.journal))
        self.assert_survives(node)

    def test_the_ring_grows_with_the_logs(self) -> None:
        """If this failed, thousands of files would be synced every few seconds, or a replay could exhaust memory."""
        node, sizes = Follower(self.disk, journal=replace(SETTINGS, bytes_per_log=BLOCK_BYTES)), []
        for logs, memory_blocks in ((100, 1), (20, 32), (100, 32)):
            node.journal.expect_logs(logs, memory_blocks * BLOCK_BYTES)
            node.journal.tick()
            for _ in range(20):
                node.write(1)
            sizes.append(node.journal.ring.size // BLOCK_BYTES)
        self.assertEqual(sizes, [16, 20, 32])
        self.assert_survives(node)

    def test_a_nearly_empty_ring_does_not_grow(self) -> None:
        """If this failed, space that is added while the frames wrap around would cause more growth."""
        node = Follower(self.disk, journal=replace(SETTINGS, initial_bytes=8 * BLOCK_BYTES))
        node.write(1)
        self.patch(node.journal.ring, "share_taken", lambda _used_before=0: 0.9)
        node.journal.checkpoint_if_half_full()
        node.write(1)
        self.assertEqual((node.journal.checkpoints > 0, node.journal.ring.size), (True, 8 * BLOCK_BYTES))

    def test_the_ring_grows_with_the_load(self) -> None:
        """If this failed, every start would write the largest ring, or a busy node would checkpoint all the time."""
        node = Follower(self.disk, journal=replace(SETTINGS, initial_bytes=2 * BLOCK_BYTES))
        sizes = {node.journal.ring.size // BLOCK_BYTES}
        for _ in range(30):
            node.write(1)
            sizes.add(node.journal.ring.size // BLOCK_BYTES)
        self.assertEqual(sizes, {2, 8, 16})
        self.assert_survives(node)


class CachingAndLevelTests(JournalTestCase):
    """Topics with write.caching and clean stops."""

    def test_write_caching_is_switched_off(self) -> None:
        """If this failed, a replay would leave a hole before the first batch that waited for the disk."""
        node = Follower(self.disk)
        replica = node.replicas.groups[1]
        replica.configure(segment_bytes=1 << 20, min_durable=1, caching=True)
        node.write(1)
        node.write(1)
        self.assertEqual((node.journal.frames, node.acknowledged(1)), (0, joined(node.sent[1])))
        replica.configure(segment_bytes=1 << 20, min_durable=1, caching=False)
        node.write(1)
        self.assertEqual(node.journal.frames, 1)
        self.assert_survives(node)

    def test_cached_writes_are_not_starved(self) -> None:
        """If this failed, a topic with write.caching would never be synced while other topics keep a
        frame in flight."""
        rounds = SyncsWhenTold()
        node = Follower(self.disk, 2, syncs=rounds)
        replica = node.replicas.groups[1]
        replica.configure(segment_bytes=1 << 20, min_durable=1, caching=True)
        node.write(1, 2)
        node.drain.tick()
        for _ in range(2):
            node.write(2)
            rounds.end()
        self.assertEqual(replica.log.persisted, replica.log.end())

    def test_a_clean_stop(self) -> None:
        """If this failed, the segments of a stopped node would not be complete by themselves."""
        node = Follower(self.disk, 2)
        node.write(1, 2)
        node.replicas.close()
        self.assertEqual(JournalContents.read(self.disk.open(LAYOUT.journal)).groups, {})
        self.disk.unlink(LAYOUT.journal)
        self.disk.sync_dir(LAYOUT.root)
        self.assert_survives(node)
