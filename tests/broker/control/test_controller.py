"""The controller's log does not grow forever: snapshots, restarts from them, and a power cut at every step."""

import random
import zlib
from typing import Any
from unittest import mock

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control import controller
from nebula.broker.control.assigned_replicas import AssignedReplicas
from nebula.broker.control.controller import CONTROLLER_TOPIC, Controller, ControllerUnreachable
from nebula.broker.control.creation import count_leaderships
from nebula.broker.disk.space import DiskSpace
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica import Replica
from nebula.cluster import state as cluster_state
from nebula.cluster.access.acls import AddRules, Operation, Pattern, Resource, Rule
from nebula.cluster.commands import (
    AddPartitions,
    AllocateProducerIds,
    CreateTopic,
    DeleteTopic,
    FinalizeLevel,
    Reassign,
    RegisterNode,
    SetConfigs,
)
from nebula.cluster.state import ClusterState
from nebula.levels import NEWEST, OLDEST
from nebula.model import START, DecodeError, NotLeading, Position, Voter
from nebula.records.batch import read_header
from nebula.records.entries import StartRecord
from nebula.records.record import build_batch
from nebula.storage import CorruptLog
from tests.storage.world import PowerCut, StoppableDisk
from tests.support.simulator.calls import calls_through
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.host import ME, ManualHost
from tests.support.tiers import in_tier
from tests.support.work import growth, lines_run

TIER = "quick"


class Alone(ManualHost):
    """A node that is a cluster of one, from its disk up to its replicas."""

    def __init__(
        self, disk: SimulatedDisk, me: Voter = ME, voters: tuple[Voter, ...] = (ME,), space: DiskSpace | None = None
    ) -> None:
        super().__init__(disk, me, space=space)
        replica = self.replicas.open(CONTROLLER, CONTROLLER_TOPIC, voters, None, 2000)
        self.controller = Controller(
            replica,
            calls_through(lambda *call: self._forward(*call), me.node),
            lambda: None,
            self.turns.append,
            on_applied=lambda command, outcome: self.assignment.applied(self.controller.state, command, outcome),
            on_restored=lambda _before: self.assignment.restored(self.controller.state),
        )
        self.assignment = AssignedReplicas(me.node, self.replicas, lambda _partition, _preferred: None)
        list(self.replicas.reopen())
        self.assignment.restored(self.controller.state)
        self.settle()
        self.assignment.caught_up()

    def _forward(self, *_call: Any) -> Any:
        raise AssertionError("there is nobody else")

    def settle(self) -> None:
        """Tick, and carry out all that follows."""
        self.replicas.tick()
        self.run()

    def turn(self) -> None:
        """Carry out one turn's work."""
        self.turns.pop(0)()

    def do(self, *commands: Any) -> list[Any]:
        """Submit commands, and return their outcomes."""
        results: list[Any] = []
        for command in commands:
            self.controller.submit(command).addCallback(results.append)
            self.settle()
        return results

    @property
    def state(self) -> ClusterState:
        return self.controller.state

    def log_bytes(self) -> int:
        log = self.controller.replica.log
        return sum(segment.size for segment in log.rows())


def create(name: str, partitions: int = 1) -> CreateTopic:
    return CreateTopic(name, f"{zlib.crc32(name.encode()):032x}", ((0, ("n1",)),) * partitions, {})


def history(node: Alone, rounds: int = 3) -> None:
    """Topics come and go, configs change, ids are given."""
    node.do(RegisterNode("n1", "disk-1", "h", 1))
    for number in range(rounds):
        node.do(create(f"a{number}", 2), create(f"b{number}"), AllocateProducerIds("n1", 10))
        node.do(SetConfigs(f"a{number}", {"retention.ms": str(number)}), DeleteTopic(f"b{number}"))


class ManyCommandsTests(SynchronousTestCase):
    def test_a_turn_applies_some(self) -> None:
        """If this failed, one request for thousands of topics or users would hold up every node,
        or some commands would get no result."""
        node, results = Alone(StoppableDisk()), []
        for _ in range(500):
            node.controller.submit(AllocateProducerIds("n1", 1)).addCallback(results.append)
        steps = []
        while node.turns:
            before = len(results)
            node.turn()
            steps.append(len(results) - before)
            if steps[-1]:
                self.assertEqual(node.controller.knows_all, len(results) == 500)
        self.assertEqual([row["first"] for row in results], list(range(1, 501)))
        self.assertLess(max(steps), 300)

    def test_a_snapshot_of_large_topics(self) -> None:
        """If this failed, one part of a snapshot would hold a whole topic,
        or the parts would not make the same bytes."""
        state = ClusterState()
        state.carry_out(RegisterNode("n1", "i", "h", 1, founded=NEWEST))
        for command in (create("a", 25), create("b"), create("c", 14), SetConfigs("a", {"retention.ms": "5"})):
            state.carry_out(command)
        (complete,) = state.encoded_parts()
        self.patch(cluster_state, "PARTITIONS_PER_PART", 10)
        parts = list(state.encoded_parts())
        self.assertEqual((len(parts), b"".join(parts)), (8, complete))

    def test_a_snapshot_of_many_acls(self) -> None:
        """If this failed, one part of a snapshot would sort or hold all ACLs,
        or the parts would not make the bytes of the state at their beginning."""
        state = ClusterState()
        state.carry_out(RegisterNode("n1", "i", "h", 1, founded=NEWEST))
        rule = Rule("User:u", "*", Operation.READ, Resource.TOPIC, Pattern.LITERAL, "t", True)
        state.carry_out(AddRules(tuple(rule._replace(name=f"t{number}") for number in range(25))))
        (expected,) = state.encoded_parts()
        self.patch(cluster_state, "ACLS_PER_PART", 10)
        encoding = state.encoded_parts()
        parts = [next(encoding)]
        state.carry_out(AddRules((rule,)))
        parts += encoding
        self.assertEqual(b"".join(parts), expected)
        self.assertEqual([part.count(b"User:u") for part in parts[2:-2]], [0, 0, 0, 10, 10, 5])

    def test_leader_counts(self) -> None:
        """If this failed, each new topic would look at all others, or be led by a node that has most to do."""
        state = ClusterState()
        for command in (
            RegisterNode("n1", "i", "h", 1),
            RegisterNode("n2", "i", "h", 2),
            create("a", 5),
            create("b", 2),
            AddPartitions("a", 5, ((0, ("n2", "n1")),)),
            Reassign("a", 0, ("n2",)),
            Reassign("a", 1, ("n2",)),
            Reassign("a", 1, ()),
            Reassign("b", 0, ("n2",)),
            DeleteTopic("b"),
            SetConfigs("a", {"retention.ms": "5"}),
        ):
            self.assertNotIn("error", state.carry_out(command))
        self.assertEqual(
            [count_leaderships(state), count_leaderships(ClusterState.decode(state.encode()))], [{"n1": 4, "n2": 2}] * 2
        )
        self.assertLess(lines_run(lambda: count_leaderships(state)), 6)

    def test_a_move_in_a_large_topic(self) -> None:
        """If this failed, moving all partitions of a topic would cost by the square of their number."""

        def prepare(size: int) -> Any:
            state = ClusterState()
            for command in (RegisterNode("n1", "i", "h", 1), RegisterNode("n2", "i", "h", 2), create("t", size)):
                state.carry_out(command)
            return lambda: self.assertEqual(state.carry_out(Reassign("t", 3, ("n2",))), {})

        self.assertLess(growth(prepare, 100), 1.1)


class SnapshotTests(SynchronousTestCase):
    """Snapshots of group 0."""

    def test_a_restart_from_a_snapshot(self) -> None:
        """If this fails, a restarted node has another cluster state than the others, or lacks topics."""
        disk = StoppableDisk()
        node = Alone(disk)
        history(node)
        self.assertTrue(node.controller.compact(1))
        node.do(create("behind"))
        before, groups = node.state.encode(), set(node.replicas.groups)
        disk.crash(random.Random(1))
        again = Alone(disk)
        self.assertGreater(again.controller.replica.log.start(), START)
        self.assertEqual(again.state.encode(), before)
        self.assertEqual(set(again.replicas.groups), groups)
        self.assertEqual(
            {str(tp) for tp in again.replicas.by_name}, {"a0-0", "a0-1", "a1-0", "a1-1", "a2-0", "a2-1", "behind-0"}
        )

    def test_an_invalid_command(self) -> None:
        """If this failed, one unreadable command from a peer would stop every node's controller permanently."""
        node = Alone(StoppableDisk())
        for junk in ("x", "{}", '{"kind": "CreateTopic"}', "[]"):
            self.failureResultOf(node.controller.submit_here(junk.encode()), DecodeError)
            node.settle()
        self.assertEqual(len(node.do(RegisterNode("n1", "disk-1", "h", 1), create("a"))), 2)
        self.assertIn("a", node.state.topics.topics)

    def test_commands_unknown_to_older_nodes(self) -> None:
        """If this failed, a new command would stop every node that still runs the previous release."""
        node = Alone(StoppableDisk())
        node.do(RegisterNode("n1", "disk-1", "h", 1, founded=OLDEST))
        self.patch(controller, "needed_level", lambda command: NEWEST if command == create("b") else OLDEST)
        self.assertEqual([outcome.get("kind") for outcome in node.do(create("b"), create("a"))], ["OlderNodes", None])
        self.assertNotIn("error", node.do(FinalizeLevel(NEWEST), create("b"))[1])

    def test_a_rotten_command(self) -> None:
        """If this failed, a node with a flipped bit would see other topics than the rest of the cluster,
        and nobody would know."""
        disk = StoppableDisk()
        node = Alone(disk)
        node.do(RegisterNode("n1", "disk-1", "h", 1), create("first"), create("second"))
        (log,) = disk.durable_files("/d/partitions/00000000-", ".log")
        log.flip(bytes(log.seen).index(b'"second"') + 1, 0)
        controller = node.controller
        controller.installed(controller.replica.log.start_record())  # it applies everything again
        self.assertRaises(CorruptLog, controller.committed, controller.replica.raft.commit)
        self.assertEqual(set(node.state.topics.topics), {"first"})

    def test_the_log_stays_small(self) -> None:
        """If this fails, group 0 grows indefinitely, and every start reads all of it."""
        node = Alone(StoppableDisk())
        node.do(RegisterNode("n1", "disk-1", "h", 1))
        snapshots = 0
        for number in range(300):
            node.do(SetConfigs(f"none{number}", {}))
            snapshots += node.controller.compact(2000)
        self.assertGreater(snapshots, 5)
        self.assertLess(node.log_bytes(), 10_000)

    def test_many_topics_take_several_turns(self) -> None:
        """If this fails, a snapshot of 10,000 topics stops every node for a quarter of a second,
        or has half of what came meanwhile."""
        disk = StoppableDisk()
        node = Alone(disk)
        node.do(
            RegisterNode("n1", "disk-1", "h", 1, founded=NEWEST), *(create(f"topic-{number}") for number in range(9))
        )
        before, calls = node.state.encode(), 1
        self.patch(cluster_state, "PARTITIONS_PER_PART", 2)
        while not node.controller.compact(1):
            node.do(DeleteTopic(f"topic-{9 - calls}"), create(f"new-{calls}"))
            calls += 1
        self.assertEqual((calls, node.controller.replica.log.start_record().snapshot), (5, before))
        disk.crash(random.Random(1))
        self.assertEqual(Alone(disk).state.encode(), node.state.encode())

    def test_a_snapshot_waits_for_space(self) -> None:
        """If this failed, a node would stop because its full disk has no space for a snapshot, which can wait."""
        node = Alone(disk := StoppableDisk())
        node.do(RegisterNode("n1", "disk-1", "h", 1), create("orders"))
        capacity, disk.capacity, before = disk.capacity, disk.used(), node.state.encode()
        self.assertFalse(node.controller.compact(1))
        disk.capacity = capacity
        node.do(create("later"))
        self.assertTrue(node.controller.compact(1))
        self.assertEqual(node.controller.replica.log.start_record().snapshot, before)
        disk.crash(random.Random(1))
        self.assertEqual(Alone(disk).state.encode(), node.state.encode())

    def test_a_large_snapshot_is_not_written_again_and_again(self) -> None:
        """If this fails, a cluster of many topics spends its time writing snapshots."""
        node = Alone(StoppableDisk())
        node.do(RegisterNode("n1", "disk-1", "h", 1), *(create(f"topic-{number}") for number in range(40)))
        self.assertTrue(node.controller.compact(1))
        node.do(AllocateProducerIds("n1", 1))
        self.assertFalse(node.controller.compact(1))

    @in_tier("gate")
    def test_a_power_cut_at_every_step(self, seeds=4) -> None:
        """If this fails, a crash while a snapshot is taken loses the cluster's topics (scenarios 18, 42, 48)."""
        disk = StoppableDisk()
        node = Alone(disk)
        history(node)
        expected = node.state.encode()
        first = disk.count
        node.controller.compact(1)
        steps = disk.count - first
        self.assertGreater(steps, 2)
        for step in range(1, steps + 1):
            for seed in range(seeds):
                disk = StoppableDisk()
                node = Alone(disk)
                history(node)
                disk.stop_at = disk.count + step
                with self.assertRaises(PowerCut):
                    node.controller.compact(1)
                disk.stop_at = -1
                disk.crash(random.Random(seed))
                again = Alone(disk)
                self.assertEqual(again.state.encode(), expected, f"step {step}, seed {seed}")
                self.assertEqual(again.do(AllocateProducerIds("n1", 1)), [{"first": 31, "count": 1}])

    def test_a_power_cut_at_every_step_with_one_seed(self) -> None:
        """If this fails, a crash while a snapshot is taken loses the cluster's topics (scenarios 18, 42, 48)."""
        self.test_a_power_cut_at_every_step(1)

    def test_a_power_cut_while_a_snapshot_is_installed(self) -> None:
        """If this fails, a crash between a follower's old log and the leader's snapshot leaves it with neither."""
        leader = Alone(StoppableDisk())
        history(leader)
        leader.controller.compact(1)
        start = leader.controller.replica.log.start_record()
        fresh, expected = ClusterState().encode(), leader.state.encode()
        step, finished = 0, False
        while not finished:
            step += 1
            disk = StoppableDisk()
            node = Alone(disk, Voter("n9", "disk-9"), (ME,))
            disk.stop_at = disk.count + step
            try:
                node.controller.replica._install(start)
                finished = True
            except PowerCut:
                disk.crash(random.Random(step))
            disk.stop_at = -1
            node = Alone(disk, Voter("n9", "disk-9"), (ME,))
            self.assertIn(node.state.encode(), (expected,) if finished else (fresh, expected), f"step {step}")
        self.assertGreater(step, 1)

    def test_a_missed_deletion(self) -> None:
        """If this fails, a node that slept through a topic's deletion keeps its files indefinitely,
        or deletes another's."""
        disk = StoppableDisk()
        node = Alone(disk)
        node.do(RegisterNode("n1", "disk-1", "h", 1), create("gone"), create("kept"))
        behind = ClusterState.decode(node.state.encode())
        behind.apply(b'{"kind":"DeleteTopic","name":"gone"}')
        node.controller.installed(StartRecord(Position(9, 99), (), (ME,), (), b"", behind.encode()))
        self.assertEqual({str(tp) for tp in node.replicas.by_name}, {"kept-0"})
        self.assertEqual(sorted(disk.listdir("/d/partitions")), ["00000000-controller", "00000002-kept-0"])

    def test_replicas_made_behind_the_snapshot_are_kept(self) -> None:
        """If this fails, a restart deletes the replicas of topics whose creation it has not applied again yet."""
        disk = StoppableDisk()
        node = Alone(disk)
        node.do(RegisterNode("n1", "disk-1", "h", 1), create("old"), create("gone"))
        node.controller.compact(1)
        node.do(DeleteTopic("gone"), create("new"))
        self.assertEqual({str(tp) for tp in Alone(disk).replicas.by_name}, {"old-0", "new-0"})

    def test_a_new_disk_founds_nothing(self) -> None:
        """If this fails, a wiped node opens its replicas as if it had been among their first voters,
        and votes (durability rule 5)."""
        node = Alone(StoppableDisk())
        node.do(RegisterNode("n1", "disk-1", "h", 1), create("t"), RegisterNode("n1", "disk-2", "h", 1))
        state = ClusterState.decode(node.state.encode())
        other = Alone(StoppableDisk(), Voter("n1", "disk-2"), ())
        other.assignment.restored(state)
        (opened,) = other.replicas.by_name.values()
        self.assertEqual(opened.raft.voters, ())
        self.assertFalse(opened.raft.elector.eligible)

    def test_no_snapshot_between_two_applied_positions(self):
        """If this failed, a snapshot would contain commands that a restart applies again."""
        node = Alone(StoppableDisk())
        node.do(RegisterNode("n1", "disk-1", "h", 1))
        node.controller.applied += 1
        self.assertFalse(node.controller.compact(1))

    def test_uncommitted_commands_are_not_applied(self):
        """If this failed, a command would be acknowledged that the next leader may discard."""
        node = Alone(StoppableDisk())
        controller = node.controller
        first = controller.submit(AllocateProducerIds("n1", 1))
        commit = controller.replica.end
        second = controller.submit(AllocateProducerIds("n1", 1))
        with mock.patch.object(controller, "committed"):
            node.settle()
        controller.committed(commit)
        self.assertEqual((first.called, second.called), (True, False))


class DeletionTests(SynchronousTestCase):
    """Topics that are deleted while they are in use."""

    def test_a_topic_that_is_written_to(self) -> None:
        """If this failed, deleting a busy topic would end its nodes: the command is applied in the middle of a turn's
        work, and what the topic's partitions still had to write in that turn would meet closed files."""
        node = Alone(StoppableDisk())
        node.do(RegisterNode("n1", "disk-1", "h", 1), create("u"), create("t", 3))
        node.settle()
        (kept, *deleted), published = node.replicas.by_name.values(), []
        node.controller.submit(DeleteTopic("t"))
        while len(node.replicas.by_name) > 1:
            published += [(replica, self.publish(replica)) for replica in (*deleted, kept)]
            node.turn()
        node.settle()
        self.assertEqual(list(node.replicas.groups), [0, kept.group])
        for waiter in (waiter for replica, waiter in published if replica is kept):
            self.successResultOf(waiter)
        refused = [waiter for _partition, waiter in published if isinstance(waiter.result, Failure)]
        self.assertTrue(refused, "nothing was under way when the topic went")
        for waiter in refused:
            self.failureResultOf(waiter, NotLeading)

    def publish(self, replica: Replica) -> Deferred[int]:
        batch = build_batch([(None, b"v", (), 0)])
        return replica.append(batch, read_header(batch))


class FullDiskTests(SynchronousTestCase):
    """The controller's own log is small."""

    def test_a_command_on_a_full_disk(self) -> None:
        """If this fails, nobody can delete a topic to make room, or shorten its retention."""
        node = Alone(SimulatedDisk())
        node.drain.space.full = True
        done = node.controller.submit(RegisterNode("n1", "disk-1", "h", 1))
        node.settle()
        self.assertEqual(self.successResultOf(done), {"node_id": 1})

    def test_no_room_at_all(self) -> None:
        """If this failed, a node's periodic work, including the retention that frees disk space, would end with the
        error, and a client that creates a topic would lose its connection."""
        node = Alone(SimulatedDisk())
        node.replicas.groups[CONTROLLER].short = True
        self.failureResultOf(node.controller.submit(RegisterNode("n1", "disk-1", "h", 1)), ControllerUnreachable)


class HungLeaderTests(SynchronousTestCase):
    """Commands that were passed on to a leader that hangs."""

    def setUp(self) -> None:
        self.node = Alone(StoppableDisk(), voters=(ME, Voter("n2", "d"), Voter("n3", "d")))
        self.pending: Deferred[str] = Deferred()
        self.controller = self.node.controller
        self.patch(self.node, "_forward", lambda *_call: self.pending)
        self.patch(Controller, "leader", "n2")

    def test_another_leads(self) -> None:
        """If this failed, a request to a hung controller would keep waiting,
        although a new controller could respond."""
        result = self.controller.submit(AllocateProducerIds("n1", 10))
        for _ in range(3):
            self.controller.tick()
        self.assertNoResult(result)
        self.patch(Controller, "leader", "n3")
        self.controller.tick()
        self.assertNoResult(result)  # the old one may be about to answer
        self.controller.tick()
        self.failureResultOf(result, ControllerUnreachable)
        self.pending.callback("too late")

    def test_a_late_response(self) -> None:
        """If this failed, an applied command would be reported as failed because leadership was handed over after
        it."""
        result = self.controller.submit(AllocateProducerIds("n1", 10))
        self.patch(Controller, "leader", "n3")
        self.controller.tick()
        self.pending.callback("done")
        self.controller.tick()
        self.assertEqual(self.successResultOf(result), "done")
