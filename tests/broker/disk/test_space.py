"""A full disk: publishes are refused with a reason, nothing else stops, and it goes on when there is room."""

import errno
import random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.space import Room, Space
from nebula.broker.replicas.replica import Replica
from nebula.model import DiskFull, NotLeading, Position, StartRefused, TopicPartition, Voter
from nebula.raft.messages import Append
from nebula.records import control
from nebula.records.batch import read_header, stamp
from nebula.records.entries import Run
from nebula.records.record import build_batch
from tests.support.simulator.disk import SimulatedDisk, SimulatedFile
from tests.support.simulator.host import ManualHost
from tests.support.tiers import in_tier

TIER = "quick"

BALLAST, ROOM = 4096, 4096
LARGE = 2 * BALLAST
"""The size of a value for which the whole ballast is too small."""
N2 = Voter("n2", "i")


class World(ManualHost):
    """A node whose disk fills."""

    disk: SimulatedDisk

    def __init__(self, disk: SimulatedDisk) -> None:
        super().__init__(disk)
        self.space = self.drain.space = Space(disk, "/d", ballast=BALLAST, margin=ROOM)
        self.space.begin()

    def fill(self, left: int) -> None:
        """Somebody else leaves `left` bytes."""
        self.disk.capacity = 1 << 30
        self.disk.capacity = (1 << 30) - self.disk.free() + left

    def empty(self) -> None:
        self.disk.capacity = 1 << 62


class SpaceTests(SynchronousTestCase):
    """A cluster of one."""

    def setUp(self) -> None:
        self.disk = SimulatedDisk()
        self.world = World(self.disk)
        self.replica = self.world.open(1, segment_bytes=2000)

    def publish(self, size: int = 100, sequence: int = -1) -> Any:
        producer = {"producer_id": 7, "producer_epoch": 0, "base_sequence": sequence} if sequence >= 0 else {}
        data = build_batch([(None, b"v" * size, (), 0)], **producer)
        done = self.replica.append(memoryview(data), read_header(data))
        self.world.run()
        return done

    def offsets(self, replica: Replica) -> list[int]:
        return [h.base_offset for h in replica.log.headers_from(0) if not h.is_control]

    def test_in_the_middle_of_a_batch(self) -> None:
        """Broken: half a batch stands in front of the next one; or the record that met it is lost or doubled."""
        self.assertEqual(self.successResultOf(self.publish()), 0)
        self.world.fill(left=50)
        late = self.publish(LARGE)
        self.assertNoResult(late)
        self.assertTrue(self.world.space.full)
        self.assertEqual((self.world.failures, self.world.broken), ([], []))
        with self.assertRaises(DiskFull):
            self.publish()
        self.assertEqual(self.replica.high_watermark, 1)
        self.assertEqual(len(self.replica.read(0, 1 << 20)), 1)  # reads go on
        self.world.empty()
        self.assertTrue(self.world.space.tick())
        self.replica.touch()
        self.world.run()
        self.assertEqual(self.successResultOf(late), 1)
        self.assertEqual(self.successResultOf(self.publish()), 2)
        again = World(self.disk).open(1, segment_bytes=2000)
        self.assertEqual(self.offsets(again), [0, 1, 2])

    def test_what_is_accepted_is_written(self) -> None:
        """If this failed, the batch that meets a full disk would time out, and be stored later all the same."""
        self.world.fill(left=50)
        self.assertEqual(self.successResultOf(self.publish()), 0)
        self.assertRaises(DiskFull, self.publish)

    def test_each_kind_of_write_has_its_reserve(self) -> None:
        """If this failed, producers would use up the space for commits, or commits that for elections."""
        self.replica.tp = TopicPartition("t", 0)
        offsets = self.world.open(2, segment_bytes=2000)
        offsets.tp, space, found = TopicPartition("__consumer_offsets", 0), self.world.space, []
        for _ in range(4):
            self.world.fill(left=0)
            self.assertTrue(space.ran_out())
            self.assertGreater(self.disk.free(), 0)
            kinds = (self.replica, True, True), (self.replica, True), (offsets, True, True), (self.replica, False)
            found.append(sum(self.world.drain.has_room(*kind) for kind in kinds))
        self.assertEqual((found, space.ran_out()), ([3, 2, 1, 0], False))

    def test_a_restart_keeps_the_reserve(self) -> None:
        """If this failed, a restarted node would let producers fill the space that groups need, or refuse groups."""
        self.world.fill(left=0)
        self.publish(LARGE)
        again = World(self.disk)
        self.assertEqual((again.space.full, again.space.room >= Room.STATE), (True, True))

    @in_tier("gate")
    def test_at_every_byte(self) -> None:
        """Broken: there is a size of what is left at which a roll, a write or a sync leaves the log unusable."""
        for left in range(0, 700, 13):
            self.disk = SimulatedDisk()
            self.world = World(self.disk)
            self.replica = self.world.open(1, segment_bytes=400)
            self.world.fill(left)
            taken, refused = [], 0
            for sequence in range(8):
                try:
                    taken.append(self.publish(100, sequence - refused))
                except DiskFull:
                    refused += 1
            self.world.empty()
            self.world.space.tick()
            self.replica.touch()
            self.world.run()
            self.assertEqual([self.successResultOf(done) for done in taken], list(range(len(taken))))
            self.assertGreater(len(taken), 0)
            self.assertEqual(self.successResultOf(self.publish(100, len(taken))), len(taken))
            self.disk.crash(random.Random(left))
            again = World(self.disk).open(1, segment_bytes=400)
            self.assertEqual(self.offsets(again), list(range(len(taken) + 1)), left)

    def test_a_quota(self) -> None:
        """If this failed, a node whose user has a quota would say each second that there is room,
        and refuse what it then takes."""
        self.world.fill(left=50)
        self.publish()
        self.assertTrue(self.world.space.full)
        self.disk.free = lambda path="": 1 << 40  # type: ignore[method-assign]
        prepare, reserved = SimulatedFile.prepare, list[int]()

        def beyond_quota(file: SimulatedFile, size: int) -> None:
            reserved.append(size)
            if size > BALLAST:
                raise OSError(errno.EDQUOT, "quota exceeded")
            prepare(file, size)

        self.patch(SimulatedFile, "prepare", beyond_quota)
        self.assertFalse(self.world.space.tick())
        self.assertEqual(reserved, [BALLAST + ROOM])
        self.patch(SimulatedFile, "prepare", prepare)
        del self.disk.free
        self.world.empty()
        self.assertTrue(self.world.space.tick())

    def test_no_more_files(self) -> None:
        """Broken: a moment in which the process can open no more files ends the node,
        or loses the record that met it."""

        def none_left(*_args: Any, **_more: Any) -> Any:
            raise OSError(errno.ENFILE, "too many open files in the system")

        self.replica = self.world.open(2, segment_bytes=200)
        whole, self.disk.open = self.disk.open, none_left  # type: ignore[method-assign]
        late = self.publish()
        self.assertNoResult(late)
        self.assertRaises(DiskFull, self.publish)
        self.assertEqual((self.world.failures, self.world.broken), ([], []))
        self.assertFalse(self.world.space.tick())
        self.disk.open = whole  # type: ignore[method-assign]
        self.assertTrue(self.world.space.tick())
        self.replica.touch()
        self.world.run()
        self.assertEqual([self.successResultOf(late), self.successResultOf(self.publish())], [0, 1])

    def test_votes_go_on(self) -> None:
        """Broken: a full disk on one node keeps the others from electing a leader."""
        self.publish()
        self.world.fill(left=0)
        late = self.publish(LARGE)
        term = self.replica.raft.term
        self.world.fill(left=0)
        self.replica.raft.become_follower(term + 5, None)
        self.replica.touch()
        self.world.run()
        self.failureResultOf(late, NotLeading)
        self.assertEqual(self.world.failures, [])
        self.world.empty()
        self.assertEqual(World(self.disk).ballots.ballots[1][0], term + 5)

    def test_a_follower_takes_nothing_that_it_cannot_write(self) -> None:
        """If this failed, a node with a full disk would keep some MiB in memory for each of thousands of partitions,
        until the system ends it."""
        self.publish()
        self.world.drain.send = lambda *_message: None
        self.world.fill(left=0)
        self.world.space.ran_out(), self.world.space.ran_out()
        term, end = self.replica.raft.term + 1, self.replica.raft.end()
        batch = build_batch([(None, b"v" * 10_000, (), 0)])
        stamp(batch, end.offset, term)
        marker = control.term_marker(term, end.offset, 0)
        run = Run((marker, batch), Position(term, end.offset + 1), len(marker) + len(batch))
        self.replica.step(N2, Append(term, end, run, end, 0))
        self.world.run()
        self.assertEqual((self.replica.raft.tail.pending_bytes, self.replica.log.end()), (0, end))
        self.world.empty()
        self.assertTrue(self.world.space.tick())
        self.replica.step(N2, Append(term, end, run, end, 0))  # sent again
        self.world.run()
        self.assertEqual(self.replica.log.end(), run.end)

    def test_no_going_back_and_forth(self) -> None:
        """Broken: with a few bytes free clients are refused, taken and refused again many times in a second."""
        self.world.fill(left=0)
        self.publish()
        self.world.fill(left=BALLAST // 2 + ROOM - 1)
        self.assertFalse(self.world.space.tick())
        self.world.fill(left=BALLAST // 2 + ROOM)
        self.assertTrue(self.world.space.tick())
        self.assertIn("/d/ballast", self.disk.by_path())
        self.assertFalse(self.world.space.tick())

    def test_a_start_without_room(self) -> None:
        """Broken: a node dies of its first ballot with a traceback;
        or is kept down though the ballast's place would do."""
        self.world.fill(left=0)
        for ballast in (True, False):
            space = Space(self.disk, "/d", ballast=BALLAST, margin=ROOM)
            if ballast:
                space.begin()
                self.assertIn("/d/ballast", self.disk.by_path())
                self.disk.unlink("/d/ballast")  # given up, and somebody took that too
                self.world.fill(left=0)
            else:
                with self.assertRaisesRegex(StartRefused, "^NEB-1208 the disk of /d is too full"):
                    space.begin()
                self.assertNotIn("/d/ballast", self.disk.by_path())

    def test_what_waits_is_there_for_raft(self) -> None:
        """Broken: it counts as durable; or peers with room are not fed what the leader has no room for."""
        log = self.replica.log
        self.world.fill(left=10)
        raft = self.replica.raft
        self.publish(LARGE)
        end = raft.tail.end()
        self.assertEqual([entry.end for entry in raft.tail.entries], [end])
        self.assertLess(log.end(), end)
        self.assertTrue(raft.tail.contains(end))
        self.assertEqual(raft.tail.run(log.end(), 1 << 20).end, end)  # and peers are fed from there
        self.assertEqual(raft.persisted_end, log.end())

    def test_entries_given_up_while_they_waited(self) -> None:
        """Broken: a producer's next batch is taken for a duplicate of one that a newer leader replaced."""
        self.assertEqual(self.successResultOf(self.publish(10, 0)), 0)
        self.world.fill(left=10)
        late = self.publish(LARGE, 1)
        raft = self.replica.raft
        raft.become_follower(raft.term + 1, N2)
        raft.tail.truncate(self.replica.log.end())
        self.replica.touch()
        self.world.run()
        self.failureResultOf(late)
        self.world.empty()
        self.world.space.tick()
        header = read_header(build_batch([(None, b"v", (), 0)], producer_id=7, producer_epoch=0, base_sequence=1))
        self.assertIsNone(self.replica.producers.state.check(header))
