"""A partition over a simulated disk, with its drain, alone: what a damaged one costs, and what a start reads."""

import contextlib
import errno
import random
from collections.abc import Callable, Sequence
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas import replica_manager
from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.early_messages import GROUPS
from nebula.broker.replicas.log_checkpoints import CHECKPOINT_BYTES, CHECKPOINTS_PER_TICK
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.broker.replicas.replica_manager import SAVED_FROM_BYTES
from nebula.model import START, InvariantBroken, NotLeading, Position, Voter
from nebula.raft.messages import Append, AppendReply, Heartbeat, TimeoutNow, Vote
from nebula.records import control
from nebula.records.batch import read_header, stamp
from nebula.records.entries import Run
from nebula.records.record import build_batch
from nebula.storage import CorruptLog, NebulaLog, SyncMarks
from nebula.storage.segment import walk
from tests.storage.world import PowerCut, StoppableDisk
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.host import ME, ManualHost
from tests.support.simulator.threads import SyncsAtOnce, SyncsWhenTold

TIER = "quick"


class Logging(SyncsAtOnce):
    """Sync rounds like the group commit's: what a call after one raises is logged, and nothing else."""

    def request(self, files: Any, nbytes: int, done: Callable[[BaseException | None], None]) -> None:
        with contextlib.suppress(Exception):
            super().request(files, nbytes, done)


def batch(sequence: int) -> bytearray:
    return build_batch([(None, b"v", (), 0)], producer_id=7, producer_epoch=0, base_sequence=sequence)


def failing(*_arguments: Any) -> None:
    """A disk whose fsync fails."""
    raise OSError(errno.EIO, "by this test")


class ReplicasTests(SynchronousTestCase):
    """All replicas of a node."""

    def test_a_checkpoint_off_the_hot_path_that_fails(self) -> None:
        """Broken: as in the hot path; and a stop that meets a dead disk leaves the other logs open."""
        disk = SimulatedDisk()
        node = ManualHost(disk)
        replicas = node.replicas
        closed: list[NebulaLog] = []
        self.patch(NebulaLog, "close", lambda log, _save: closed.append(log))
        for group in (1, 2):
            replica = replicas.open(group, f"t-{group}", (ME,), None, 1 << 22)
            replica.tick(100.0)
            node.run()
            data = build_batch([(None, b"v" * CHECKPOINT_BYTES, (), 0)])
            self.successResultOf(self.committed(node, replica, data))
        self.patch(SimulatedDisk, "replace_file", failing)
        with self.assertRaises(OSError):
            replicas.checkpoint()
        self.assertEqual([type(error) for error in node.failures], [OSError])
        replicas.close()
        self.assertEqual(len(closed), 2)

    def begin(self, disk: SimulatedDisk, sizes: Sequence[int]) -> ManualHost:
        """A node with a replica for each of `sizes`, to which a record of so many bytes was published; none for 0."""
        node = ManualHost(disk)
        for group, size in enumerate(sizes, 1):
            replica = node.open(group)
            if size:
                data = build_batch([(None, b"v" * size, (), 0)])
                self.successResultOf(self.committed(node, replica, data))
        return node

    def test_marks_that_cannot_be_written(self) -> None:
        """Broken: a node whose disk is dead logs that once a second, and does not end."""
        node = self.begin(SimulatedDisk(), [10])
        self.patch(SyncMarks, "write_moved", failing)
        with self.assertRaises(OSError):
            node.replicas.checkpoint()
        self.assertEqual([type(error) for error in node.failures], [OSError])

    def checkpoints_of(self, disk: SimulatedDisk, groups: int) -> list[int]:
        paths = {group: f"/d/partitions/{group:08d}-t-{group}/checkpoint" for group in range(1, groups + 1)}
        return [group for group, path in paths.items() if disk.exists(path)]

    def test_a_stop_costs_what_has_changed(self) -> None:
        """Broken: a node with thousands of replicas writes files for all of them when it stops,
        and is killed meanwhile."""
        costs = []
        for idle in (3, 30):
            disk = SimulatedDisk()
            node = self.begin(disk, [SAVED_FROM_BYTES, SAVED_FROM_BYTES, *[10] * idle])
            node.replicas.tick()  # marks are written
            disk.operations.clear()
            node.replicas.close()
            costs.append(disk.operations)
            self.assertEqual(self.checkpoints_of(disk, 2 + idle), [1, 2])
        self.assertEqual(costs[0], costs[1], "idle replicas cost nothing")
        self.assertEqual((costs[0]["sync all"], costs[0]["sync"]), (1, 1), "the checkpoints, and the marks")
        self.assertNotIn("sync_dir", costs[0])

    def test_a_stop_saves_those_that_need_it_most(self) -> None:
        """Broken: a stop takes ever longer with the replicas that are written to,
        or leaves the next start the most to read."""
        self.patch(replica_manager, "SAVED_AT_A_STOP", 2)
        disk = SimulatedDisk()
        self.begin(disk, [SAVED_FROM_BYTES * size for size in (1, 3, 2, 4)]).replicas.close()
        self.assertEqual(self.checkpoints_of(disk, 4), [2, 4])

    def test_little_by_little(self) -> None:
        """Broken: a replica that gets little between two starts never has a checkpoint, and each start reads more."""
        disk, starts = SimulatedDisk(), 0
        while not self.checkpoints_of(disk, 1):
            starts += 1
            self.assertLessEqual(starts, 4)
            self.begin(disk, [SAVED_FROM_BYTES // 3]).replicas.close()
        self.assertEqual(starts, 3)

    def test_power_cuts_during_a_stop(self) -> None:
        """Broken: a machine that is switched off while its node stops has lost records, or a replica does not open."""
        sizes = [SAVED_FROM_BYTES, 10, 0, 2 * SAVED_FROM_BYTES]
        for stop in range(1, 40):
            disk = StoppableDisk()
            node = self.begin(disk, sizes)
            ends = [replica.end for replica in node.replicas.groups.values()]
            disk.stop_at = disk.count + stop
            with contextlib.suppress(PowerCut):
                node.replicas.close()
                return self.assertGreater(stop, 8, "it has done nothing")
            disk.stop_at = -1
            disk.crash(random.Random(stop))
            again = ManualHost(disk)
            found = [
                again.replicas.open(group, f"t-{group}", (ME,), None, 1 << 20) for group in range(1, len(sizes) + 1)
            ]
            self.assertEqual([replica.end for replica in found], ends, stop)
            self.assertEqual([replica.log.quarantine for replica in found], [None] * len(sizes), stop)
        self.fail("the stop does not end")

    def test_everybody_gets_a_checkpoint(self) -> None:
        """Broken: a start reads all that a log behind eight busy ones ever took in."""
        disk = SimulatedDisk()
        node = ManualHost(disk)
        replicas = node.replicas
        busy = [
            replicas.open(group, f"t-{group}", (ME,), None, 1 << 22) for group in range(1, CHECKPOINTS_PER_TICK + 3)
        ]
        for replica in busy:
            replica.tick(100.0)
        for _ in range(2):
            for replica in busy:
                node.run()
                data = build_batch([(None, b"v" * CHECKPOINT_BYTES, (), 0)])
                self.successResultOf(self.committed(node, replica, data))
            replicas.checkpoint()
        self.assertEqual(
            [p.name for p in busy if not disk.exists(f"/d/partitions/{p.group:08d}-{p.name}/checkpoint")], []
        )

    def test_a_replica_that_cannot_be_opened(self) -> None:
        """Broken: one damaged log keeps the whole node from starting, or its files stay when its topic is deleted."""
        disk = SimulatedDisk()
        for start in range(2):
            node = ManualHost(disk)
            replicas = node.replicas
            opened = [replicas.try_open(group, f"t-{group}", (ME,), None, 1 << 20) for group in (1, 2)]
            if not start:
                for replica in opened:
                    assert replica is not None
                    replica.tick(100.0)
                    node.run()
                    self.successResultOf(self.committed(node, replica, batch(0)))
                disk.inode("/d/partitions/00000001-t-1/start").flip(20, 1)
        self.assertEqual([replica is None for replica in opened], [True, False])
        replicas.delete(1)
        self.assertFalse(disk.exists("/d/partitions/00000001-t-1"))
        self.assertTrue(disk.exists("/d/partitions/00000002-t-2"))

    def test_who_comes_back_has_forgotten(self) -> None:
        """Broken: a replica that was moved away and back helps one that missed both to lead,
        with its old log and members."""
        disk = SimulatedDisk()
        node = ManualHost(disk)

        replicas, replica = node.replicas, node.open(1)
        self.successResultOf(self.committed(node, replica, batch(0)))
        replicas.delete(1)
        stale, leader = Voter("n2", "i"), Voter("n3", "i")
        for _ in range(2):  # it is told apart from bit rot, and kept in mind over a start
            again = replicas.open(1, "t-1", (), None, 1 << 20)
            replicas.step(stale, 1, Vote(2, Position(1, 0)))
            node.run()
            self.assertEqual((node.said.pop()[2].granted, replicas.count_corrupt()), (False, 0))
            replicas.close()
            node = ManualHost(disk)
            replicas = node.replicas
        again = replicas.open(1, "t-1", (), None, 1 << 20)
        chunks = control.term_marker(1, 0, 0), batch(0), control.term_marker(3, 1, 0)
        stamp(chunks[1], 0, 1)
        run = Run(chunks, Position(3, 1), sum(map(len, chunks)))
        replicas.step(leader, 1, Append(3, START, run, START, 0))
        node.run()
        self.assertIsNone(again.raft.quarantine)
        replicas.step(stale, 1, Vote(4, Position(3, 1)))
        node.run()
        self.assertTrue(node.said.pop()[2].granted)

    def test_a_damaged_replica_whose_sync_is_under_way(self) -> None:
        """If this failed, a reader that meets bit rot would end the whole node: the end of the replica's last sync
        round would have the drain write to closed files, and that looks like a dead disk."""
        self.patch(NebulaLog, "is_alone", False)
        rounds = SyncsWhenTold()
        node = ManualHost(syncs=rounds)
        replica = node.open(1)
        rounds.end()
        node.run()
        node.run()
        lost = [self.committed(node, replica, batch(0))]
        lost.append(replica.append(memoryview(data := batch(1)), read_header(data)))  # waits for the end of the turn
        replica.read_failed(CorruptLog("a reader met rot"))
        self.assertEqual(node.broken, [replica])
        replica.close()
        rounds.end()
        node.run()
        self.assertEqual(node.failures, [])
        for waiter in lost:
            self.failureResultOf(waiter, NotLeading)

    def test_the_only_replica_is_served_on(self) -> None:
        """If this failed, one consumer that asks for a damaged batch would take the whole partition away, for good:
        its records that are whole, and the publishes to come."""
        disk = SimulatedDisk()
        node = ManualHost(disk)
        replica = node.open(1)
        for sequence in range(3):
            self.successResultOf(self.committed(node, replica, batch(sequence)))
        row, (image,) = replica.log.rows()[0], disk.durable_files("/d/partitions/00000001-t-1/", ".log")
        second = list(
            walk(node.disk.open(f"/d/partitions/00000001-t-1/{1:08d}-{0:010d}-{0:020d}.log"), 0, START, row.size)
        )[2]
        image.flip(second.at + 16, 4)  # its format's version
        for _ in range(2):
            with self.assertRaises(CorruptLog) as damage:
                replica.read(2, 1000)
            replica.read_failed(damage.exception)
        self.assertEqual(node.broken, [])
        self.assertEqual(self.successResultOf(self.committed(node, replica, batch(3))), 3)
        self.assertEqual(len(replica.read(0, 10)), 1)
        self.assertFalse(node.disk.exists("/d/partitions/00000001-t-1/quarantine"))

    def test_a_damaged_leader_has_another_one_stand(self) -> None:
        """If this failed, a partition whose leader met bit rot would have none for an election timeout."""
        node = ManualHost()
        replica = node.open(1)
        heir = Voter("n2", "i")
        self.patch(NebulaLog, "is_alone", False)
        self.patch(replica.raft.lead, "successor", lambda: heir)
        replica.read_failed(CorruptLog("a reader met rot"))
        self.assertEqual(node.said, [(heir, 1, TimeoutNow(replica.raft.term))])

    def committed(self, node: ManualHost, replica: Replica, data: bytearray) -> Any:
        done = replica.append(memoryview(data), read_header(data))
        node.run()
        return done

    def test_messages_that_come_before_the_group(self) -> None:
        """Broken: a new topic has no leader for a second, for a vote came before its creation was applied here."""
        disk = SimulatedDisk()
        node = ManualHost(disk)
        other = Voter("n2", "i")
        replicas = node.replicas
        for group in range(1, GROUPS + 3):
            replicas.step(other, group, Heartbeat(7, START, 0))
        newest = replicas.open(GROUPS + 2, "t-0", (ME, other), None, 1 << 20)
        self.assertEqual((newest.raft.term, newest.raft.leader), (7, other))
        replicas.step(other, 1, Heartbeat(7, START, 0))
        deleted = replicas.open(1, "t-1", (ME, other), None, 1 << 20)
        self.assertEqual(deleted.raft.term, 0)


class PartitionTests(SynchronousTestCase):
    """Clusters of one."""

    def setUp(self) -> None:
        self.disk = SimulatedDisk()
        self.node = ManualHost(self.disk)

    def publish(self, replica: Replica, sequence: int) -> int:
        data = batch(sequence)
        done = replica.append(memoryview(data), read_header(data))
        self.node.run()
        return self.successResultOf(done)

    def test_a_broken_partition_stops_alone(self) -> None:
        """Broken: one replica's bug or bit rot ends every turn of the node, and so all its partitions."""
        bad, good = self.node.open(1), self.node.open(2)

        def broken(drain: Drain) -> None:
            raise InvariantBroken("by this test")

        bad.carry_out = broken
        bad.touch()
        self.assertEqual(self.publish(good, 0), 0)
        self.assertEqual(self.node.broken, [bad])

    def test_new_members_are_told(self) -> None:
        """Broken: clients go on being told of the voters that a partition had (Metadata's rows are kept as bytes)."""
        node = ManualHost()
        replica = node.open(1)
        told: list[tuple[Voter, ...]] = []

        class Listener(ReplicaListener):
            def members_changed(self, replica: Replica) -> None:
                told.append(replica.members.voters)

        node.replicas.listen(Listener())
        for sequence in range(3):
            replica.append(batch(sequence), read_header(batch(sequence)))
            node.run()
        self.assertEqual(told, [])
        other = Voter("n2", "i")
        replica.members.change({ME}, {other})
        node.run()
        replica.step(other, AppendReply(replica.term, replica.end, 0))
        replica.members.change({ME, other}, set())
        node.run()
        self.assertEqual(told[-1], (ME, other))

    def test_members_that_change_behind_the_last_record(self) -> None:
        """If this failed, a group that has read everything would seem to fall behind when its partition moves."""
        node = ManualHost()
        replica, seen = node.open(1), []
        for sequence in range(2):
            replica.append(batch(sequence), read_header(batch(sequence)))
            node.run()
            replica.members.change({ME}, {Voter("n2", "i")} if sequence == 0 else set())
            node.run()
            seen.append(replica.high_watermark - replica.records_end)
        replica.append(batch(2), read_header(batch(2)))
        node.run()
        self.assertEqual((seen, replica.records_end), ([1, 1], replica.high_watermark))

    def test_a_disk_that_fails_after_a_sync_round_ends_the_node(self) -> None:
        """Broken: a failed fsync is only logged, and the node goes on acknowledging (durability rule 3)."""
        self.node = ManualHost(self.disk, syncs=Logging())
        replica = self.node.open(1, segment_bytes=200)
        self.patch(NebulaLog, "synced", failing)
        data = batch(0)
        replica.append(memoryview(data), read_header(data)).addErrback(lambda _failure: None)
        self.node.run()
        self.assertEqual([type(error) for error in self.node.failures], [OSError])

    def test_a_start_reads_no_header_before_the_snapshot(self) -> None:
        """Broken: a start takes longer the longer the log is, or forgets a producer and takes its retry twice."""
        replica = self.node.open(1)
        for sequence in range(50):
            self.publish(replica, sequence)
        self.assertTrue(replica.save_soon(1))
        self.publish(replica, 50)
        seen: list[int] = []
        plain = NebulaLog.producers_from

        def counted(log: NebulaLog, offset: int) -> Any:
            for header, ended in plain(log, offset):
                seen.append(header.base_offset)
                yield header, ended

        self.patch(NebulaLog, "producers_from", counted)
        self.node = ManualHost(self.disk)
        again = self.node.open(1)
        self.assertEqual([offset for offset in seen if offset < 50], [])
        self.assertEqual(self.publish(again, 50), 50)
        self.assertEqual(self.publish(again, 51), 51)

    def test_a_snapshot_of_what_the_disk_lost_is_not_believed(self) -> None:
        """Broken: after a power cut a producer's next batch is refused, for its state is ahead of the log."""
        replica = self.node.open(1)
        self.publish(replica, 0)
        replica.save()
        self.node.drain._log_syncs.request = lambda files, nbytes, done: None
        data = batch(1)
        replica.append(memoryview(data), read_header(data))
        self.node.run()
        replica.save()
        self.disk.crash(random.Random(3))
        self.node = ManualHost(self.disk)
        again = self.node.open(1)
        following = again.log.end().offset
        self.assertEqual(self.publish(again, following), following)
