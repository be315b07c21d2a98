"""Replicas that are opened and deleted as the controller says, many at a time."""

import contextlib
import random
from collections.abc import Callable, Iterator
from copy import deepcopy
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

from twisted.logger import Logger, LogLevel
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.assigned_replicas import (
    FEW_OPENS_AT_ONCE,
    MANY_QUEUED,
    MAX_OPENS_AT_ONCE,
    SHORT_TURN_S,
    TURN_S,
    AssignedReplicas,
    WantedVoters,
    caches,
)
from nebula.broker.disk.space import Space
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.commands import (
    AddPartitions,
    Command,
    CreateTopic,
    DeleteTopic,
    EditConfigs,
    FinishReassign,
    Reassign,
    RecreatePartition,
    RegisterNode,
    SetConfigs,
    SetDrained,
    encode,
)
from nebula.cluster.state import ClusterState
from nebula.cluster.topics import INTERNAL
from nebula.model import TopicPartition
from nebula.storage import BallotJournal
from nebula.storage.background import ImmediateBackground
from tests.broker.control.test_controller import Alone
from tests.storage.world import ByHand, PowerCut, StoppableDisk
from tests.support.simulator.broker import ManualBroker
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.file_system import Worst
from tests.support.tiers import in_tier
from tests.support.work import growth

TIER = "quick"


class Beside(SynchronousTestCase):
    """One node's replicas, beside a state of which the test is the controller."""

    def setUp(self) -> None:
        self.disk = SimulatedDisk()
        self.start()
        self.assignment.caught_up()
        self.register()

    def register(self) -> None:
        """The controller's log from its beginning."""
        self.state = ClusterState()
        for name in ("n1", "n2"):
            self.apply(RegisterNode(name, "disk-1", "127.0.0.1", 5001))

    def start(self) -> None:
        """Start the node from its disk."""
        self.space = Space(self.disk, "/d", ballast=1000, margin=1000)
        self.node = Alone(self.disk, space=self.space)
        self.turns: list[Callable[[], None]] = []
        self.waited: list[bool] = []
        """Whether replicas were new in each turn after which others had to wait."""
        self.opened: list[str] = []
        self.now = 0.0
        self.step_s = 0.0
        self.assignment = AssignedReplicas(
            "n1", self.node.replicas, lambda replica, _first: self.opened.append(replica.name), self.later, self.clock
        )

    def later(self, call: Callable[[], None], were_new: bool) -> None:
        self.turns.append(call)
        self.waited.append(were_new)

    def clock(self) -> float:
        self.now += self.step_s
        return self.now

    def apply(self, command: Command) -> None:
        outcome = self.state.apply(encode(command))
        self.assertNotIn("error", outcome)
        self.assignment.applied(self.state, command, outcome)

    def create(self, name: str, partitions: int, *nodes: str) -> None:
        self.apply(CreateTopic(name, name, ((0, nodes or ("n1",)),) * partitions))


class AssignmentTests(Beside):
    """Topics come, change and go."""

    def test_many_are_opened_in_several_turns(self) -> None:
        """If this failed, a topic of thousands of partitions would stop its nodes for longer than an
        election timeout."""
        self.create("t", 2 * FEW_OPENS_AT_ONCE + 1)
        self.assertEqual(len(self.opened), FEW_OPENS_AT_ONCE)
        for _ in range(2):
            self.turns.pop()()
        self.assertEqual((len(self.opened), self.turns), (2 * FEW_OPENS_AT_ONCE + 1, []))

    def test_very_many_share_their_syncs(self):
        """If this failed, a topic of thousands of partitions would need thousands of syncs."""
        self.create("t", MANY_QUEUED + 1)
        self.assertEqual(len(self.opened), MAX_OPENS_AT_ONCE)

    def create_slowly(self):
        """Create a topic whose logs the test must let the background make."""
        self.background = ByHand()
        self.patch(ImmediateBackground, "submit", lambda _self, *job: self.background.submit(*job))
        self.create("t", 2)

    def test_the_background_creates_the_logs(self):
        """If this failed, all partitions of a node would wait for the disk whenever a topic is created,
        or a replica would take part before its files are durable."""
        before = dict(self.disk.operations)
        self.create_slowly()
        self.assertEqual((self.disk.operations, self.opened), (before, []))
        job = self.background.work()
        before = dict(self.disk.operations)
        job.done(None)
        self.assertEqual((self.disk.operations, self.opened), (before, ["t-0", "t-1"]))
        self.disk.crash(Worst())
        self.assertEqual(len(self.disk.durable_files("/d/partitions/00000001", "")), 2)

    def test_no_log_is_opened_while_it_is_created(self):
        """If this failed, two commands in one turn would have a log created twice at the same time. Its replica would
        fail to open, or write records to a file that the background has replaced."""
        after_drain = []
        self.patch(self.node.replicas, "afterwards", after_drain.append)
        self.create("elsewhere", 1, "n2")
        self.create_slowly()
        for call in after_drain:
            call()
        self.assertEqual(self.opened, [])
        self.background.run()
        self.assertEqual(self.opened, ["t-0", "t-1"])

    def test_a_stop_between_two_turns_of_opening(self):
        """If this failed, a node that stops while a topic is created would use files that it has closed."""
        node = ManualBroker()
        node.submit(CreateTopic("many", "0" * 32, ((0, ("n1",)),) * 3 * FEW_OPENS_AT_ONCE, {}))
        count = len(node.replicas.groups)
        self.assertLess(count, 3 * FEW_OPENS_AT_ONCE)
        node.drain.stop()
        create_soon = Mock()
        self.patch(node.replicas, "create_soon", create_soon)
        node.clock.advance(60)
        create_soon.assert_not_called()

    def test_deleted_while_it_is_created(self):
        """If this failed, the files of a topic that was deleted at once would stay until the next start."""
        self.create_slowly()
        self.apply(DeleteTopic("t"))
        for _ in range(2):
            self.background.run()
            self.node.replicas.tick()
        self.assertEqual((self.opened, len(self.disk.listdir("/d/partitions"))), ([], 1))

    def test_a_replica_that_returns_during_its_removal(self):
        """If this failed, the event loop would delete the old files itself, or the replica would never be opened."""
        self.create_slowly()
        self.background.run()
        self.node.replicas.delete(1)
        unlinks = self.disk.operations.get("unlink")
        self.assignment.open_again(1)
        self.assertEqual((self.disk.operations.get("unlink"), self.opened), (unlinks, ["t-0", "t-1"]))
        self.background.run()
        self.assertEqual(self.opened, ["t-0", "t-1", "t-0"])

    def test_a_busy_disk_gets_shorter_turns(self) -> None:
        """If this failed, new files on a slow disk would cost a node its leaderships."""
        self.step_s = 0.4 * SHORT_TURN_S
        self.create("t", 10)
        self.assertEqual(len(self.opened), 3)

    @in_tier("gate")
    def test_a_start_with_many_replicas(self) -> None:
        """If this failed, those that are missing would wait for thousands that are open,
        with a pause after every fifty."""
        self.create("t", 3 * MAX_OPENS_AT_ONCE)
        while self.turns:
            self.turns.pop()()
        self.opened.clear()
        self.waited.clear()
        self.create("u", 1)
        self.assignment.restored(self.state)
        self.assertEqual((len(self.opened), self.turns), (3 * MAX_OPENS_AT_ONCE + 2, []))
        self.step_s = 0.4 * TURN_S
        self.assignment.restored(self.state)
        self.assertEqual(self.waited, [False])

    def test_a_start_that_is_current_before_all_are_open(self) -> None:
        """If this failed, replicas on the disk would be taken for new ones:
        fifty, then up to five seconds until those are led."""
        self.create("t", MAX_OPENS_AT_ONCE + 1)
        while self.turns:
            self.turns.pop()()
        self.node.replicas.close()
        self.patch(Replicas, "reopen", lambda _replicas: iter(()))
        self.start()
        self.assignment.caught_up()
        self.assignment.restored(self.state)
        self.assertEqual((len(self.opened), self.waited), (MAX_OPENS_AT_ONCE + 1, []))

    def test_the_wanted_replicas(self) -> None:
        """If this failed, a group would be moved to where it does not belong,
        or all would be gathered again after each command."""
        self.create("t", 3)
        self.create("u", 1)
        looked_up: list[int] = []

        class Counted(dict[int, Any]):
            def get(self, group: int, default: Any = None) -> Any:
                looked_up.append(group)
                return super().get(group, default)

        def check(*groups: int) -> None:
            topics = self.state.topics
            topics.by_group = Counted(topics.by_group)
            looked_up.clear()
            wanted_now = dict(self.assignment.wanted.of(self.state))
            self.assertEqual(sorted(looked_up), [*groups])
            fresh = WantedVoters()
            self.assertEqual(wanted_now, fresh.of(self.state))
            self.assertEqual(self.assignment.wanted.unsettled, fresh.unsettled)

        check(1, 2, 3, 4)
        check()
        self.apply(EditConfigs("topic", "t", (("segment.bytes", "set", "4096"),)))
        check()
        self.apply(Reassign("t", 1, ("n2",)))
        check(2)
        self.apply(FinishReassign(2, ("n2",)))
        check(2)
        self.apply(DeleteTopic("u"))
        check(4)
        self.apply(RegisterNode("n2", "disk-2", "127.0.0.1", 5001))
        check(1, 2, 3)

    def test_terms_continue_in_a_recreated_topic(self) -> None:
        """If this failed, clients that know a higher epoch of a deleted topic would not follow the new one's leader."""
        self.create("t", 1)
        self.apply(DeleteTopic("t", term=7))
        self.create("t", 1)
        self.node.settle()
        self.assertEqual(self.node.replicas.groups[2].raft.term, 8)

    def test_no_ballots_of_deleted_groups(self) -> None:
        """If this failed, each partition there ever was would cost memory and a part of every start, permanently."""
        for name in ("t", "u"):
            self.create(name, 1)
        self.node.settle()
        ballots = BallotJournal.open(self.disk, "/d").ballots
        self.assertEqual(set(ballots) & {1, 2}, {1, 2})
        self.apply(DeleteTopic("t"))
        self.node.settle()
        self.assertNotIn(1, self.node.ballots.ballots)
        self.node.ballots.append([(1, 1, None)])  # as it is after a start, from the journal
        self.assignment.restored(self.state)
        self.node.settle()
        self.assertEqual(set(self.node.ballots.ballots) & {1, 2}, {2})

    def test_deleted_before_its_turn(self) -> None:
        """If this failed, replicas of a topic that is gone would be made and stay."""
        self.create("t", MAX_OPENS_AT_ONCE + 1)
        self.apply(DeleteTopic("t"))
        self.turns.pop()()
        self.assertEqual(list(self.node.replicas.groups), [0])

    def test_configs_reach_open_logs(self) -> None:
        """If this failed, a changed segment.bytes would wait for a restart;
        or every change would wake every partition."""
        self.create("t", 1)
        self.create("u", 1)
        t, u = (self.node.replicas.groups[group] for group in (1, 2))
        self.node.settle()
        u.rest()
        self.apply(EditConfigs("topic", "t", (("segment.bytes", "set", "4096"),)))
        self.assertEqual((t.log.segment_bytes, u.dormant), (4096, True))
        self.apply(EditConfigs("cluster", "", (("log.segment.bytes", "set", "8192"),)))
        self.assertEqual((t.log.segment_bytes, u.log.segment_bytes), (4096, 8192))
        self.apply(EditConfigs("topic", "t", (("write.caching", "set", "true"), ("min.insync.replicas", "set", "2"))))
        self.assertEqual([(p.caching, p.min_durable) for p in (t, u)], [(True, 1), (False, 1)])

    def test_first_segments_are_staggered(self):
        """If this failed, evenly loaded partitions would roll together, and delay all writes."""
        self.create("t", 3)
        logs = [self.node.replicas.by_name["t", partition].log for partition in range(3)]
        self.assertEqual([round(log.chain.room / log.segment_bytes, 2) for log in logs], [1.0, 0.42, 0.78])

    def test_min_insync_replicas_of_few_replicas(self) -> None:
        """If this failed, min.insync.replicas=2 would stop all publishes and commits on one node,
        or not count on two."""
        self.create("t", 1)
        replica = self.node.replicas.groups[1]
        for command, expected in (
            (EditConfigs("cluster", "", (("min.insync.replicas", "set", "2"),)), 1),
            (Reassign("t", 0, ("n1", "n2")), 1),
            (FinishReassign(1, ("n1", "n2")), 2),
            (Reassign("t", 0, ("n1",)), 1),
        ):
            self.apply(command)
            self.assertEqual(replica.min_durable, expected, command)

    def test_a_replica_that_moves_in_has_no_vote(self) -> None:
        """If this failed, an empty disk could vote for what it never had, and acknowledged records would be lost."""
        self.create("t", 1, "n2")
        self.assertEqual(self.opened, [])
        self.apply(Reassign("t", 0, ("n1",)))
        self.assertEqual(self.opened, ["t-0"])
        self.assertEqual(self.node.replicas.groups[1].raft.voters, ())

    def test_a_snapshot_with_another_topic_of_the_name(self) -> None:
        """If this failed, a node that missed a topic's end and its new beginning would lead it,
        and tell clients it does not."""
        self.create("t", 1)
        self.state.apply(encode(DeleteTopic("t")))
        self.state.apply(encode(CreateTopic("t", "other", ((0, ("n1",)),))))
        self.assignment.restored(self.state)
        self.assertEqual(list(self.node.replicas.groups), [0, 2])
        by_name = self.node.replicas.by_name
        self.assertEqual({tp: replica.group for tp, replica in by_name.items()}, {TopicPartition("t", 0): 2})

    def test_what_was_made_after_the_snapshot(self) -> None:
        """If this failed, a node that starts from a snapshot would delete the replicas of newer topics,
        with their records."""
        self.create("old", 1)
        snapshot = deepcopy(self.state)
        self.create("new", 1)
        self.assignment.restored(snapshot)
        self.assertEqual(list(self.node.replicas.groups), [0, 1, 2])

    def test_reassigned_before_its_creation(self) -> None:
        """If this failed, a topic that is reassigned the moment it was created would have no voters,
        and never a leader."""
        self.start()
        self.create("t", 1)
        self.apply(Reassign("t", 0, ("n2",)))
        self.assignment.caught_up()
        self.assertEqual([voter.node for voter in self.node.replicas.groups[1].raft.voters], ["n1"])

    def test_a_start_makes_no_replica_that_has_left(self) -> None:
        """If this failed, a node would lead an empty partition again that was moved away,
        and lose what it acknowledges."""
        commands = CreateTopic("t", "t", ((0, ("n1",)),)), Reassign("t", 0, ("n2",)), FinishReassign(1, ("n2",))
        for command in commands:
            self.apply(command)
        self.node.replicas.delete(1)
        self.start()
        self.register()
        for command in commands:
            self.apply(command)
            self.assertEqual(list(self.node.replicas.groups), [0])
        self.create("u", 1)
        self.assertEqual(list(self.node.replicas.groups), [0])
        self.assignment.caught_up()
        self.assertEqual(list(self.node.replicas.groups), [0, 2])

    def test_departed_replicas(self) -> None:
        """If this failed, files would be deleted that are needed, or kept that nobody needs."""
        self.create("t", 1, "n2")
        self.apply(Reassign("t", 0, ("n1",)))
        self.assertEqual(self.state.departed("n2", [0, 1, 2]), [])
        self.apply(FinishReassign(1, ("n1",)))
        self.assertEqual((self.state.departed("n2", [0, 1, 2]), self.state.departed("n1", [0, 1, 2])), ([1], []))
        self.apply(DeleteTopic("t"))
        self.assertEqual(self.state.departed("n1", [1]), [1])

    def test_half_made(self) -> None:
        """If this failed, a crash while a topic was created would leave a node that cannot open its replica."""
        folder = "/d/partitions/00000001-t-0"
        self.disk.makedirs(folder)
        self.disk.replace_file(f"{folder}/start", b"")
        list(self.node.replicas.reopen())
        self.assertNotIn(1, self.node.replicas.groups)
        self.create("t", 1)
        self.assertEqual([voter.node for voter in self.node.replicas.groups[1].raft.voters], ["n1"])

    @in_tier("gate")
    def test_a_power_cut_while_replicas_are_made(self, step=1) -> None:
        """If this failed, a power cut in the moment in which a topic is created would leave replicas that no
        start ever opens."""
        for stop in range(step, 60, step):
            self.disk = disk = StoppableDisk()
            self.start()
            self.assignment.caught_up()
            self.register()
            disk.stop_at = disk.count + stop
            with contextlib.suppress(PowerCut):
                self.create("t", 3)
            survived, disk.stop_at = disk.count < disk.stop_at, -1
            disk.crash(random.Random(stop))
            self.start()
            self.assignment.restored(self.state)
            self.assignment.caught_up()
            self.assertEqual(
                (sorted(self.node.replicas.groups), self.node.replicas.count_corrupt()), ([0, 1, 2, 3], 0), stop
            )
        self.assertTrue(survived)

    def test_a_power_cut_while_replicas_are_made_at_some_steps(self) -> None:
        """If this failed, a power cut in the moment in which a topic is created would leave replicas that no
        start ever opens."""
        self.test_a_power_cut_while_replicas_are_made(3)

    def test_new_replicas_that_cannot_be_made_durable(self) -> None:
        """If this failed, a node whose disk failed under new replicas would keep using them, because the error is
        raised in a separate turn."""
        ended: list[BaseException] = []
        self.node.drain._failed = ended.append
        self.create("t", MAX_OPENS_AT_ONCE + 1)
        self.disk.failing = True
        self.turns.pop()()
        self.assertEqual([type(error) for error in ended], [OSError])

    def test_only_successful_commands_change_replicas(self):
        """If this failed, a refused command would delete a replica, or added partitions would get none."""
        self.create("t", 1)
        self.apply(AddPartitions("t", 1, ((0, ("n1",)), (0, ("n2",)), (0, ("n2", "n1")))))
        self.assignment.applied(self.state, RecreatePartition(1, ("n1",), 5), {"error": "no"})
        self.assertEqual(self.node.replicas.held(), [0, 1, 2, 4])

    def test_goals_follow_new_groups(self):
        """If this failed, added or recreated partitions would never get a lost replica back."""
        wanted = self.assignment.wanted
        wanted.of(self.state)
        for command, groups in (
            (CreateTopic("t", "t", ((0, ("n1",)),)), {1}),
            (AddPartitions("t", 1, ((0, ("n1",)),)), {1, 2}),
            (RecreatePartition(1, ("n1",), 5), {2, 3}),
        ):
            self.apply(command)
            self.assertEqual(set(wanted.of(self.state)), groups)
        self.state.carry_out(Reassign("t", 1, ("n2",)))
        self.assignment.restored(self.state)
        self.assertEqual((wanted.of(self.state)[2], wanted.unsettled), ((("n2", "disk-1"),), {2}))

    def test_a_drained_node_loses_its_vote(self):
        """If this failed, the controller would depend on a node that is about to be removed."""
        self.apply(RegisterNode("n3", "disk-1", "127.0.0.1", 5001))
        self.apply(SetDrained("n1", True))
        self.assertEqual([voter.node for voter in self.assignment.goals(self.state)[CONTROLLER]], ["n2", "n3"])

    def test_which_topics_cache_writes(self):
        """If this failed, internal or tiered topics would acknowledge records before they are on disk."""
        on = {"write.caching": "true"}
        for name, configs, expected in (
            ("t", on, True),
            ("t", {}, False),
            ("t", on | {"remote.storage.enable": "true"}, False),
            *((topic, on, False) for topic in INTERNAL),
        ):
            self.assertEqual(caches(SimpleNamespace(name=name, configs=configs)), expected, (name, configs))

    def test_configs_reach_every_partition(self):
        """If this failed, a replica would keep acknowledging writes under its earlier configs."""
        self.apply(CreateTopic("t", "t", ((0, ("n1", "n2")),) * 2, {"write.caching": "true"}))
        replicas = self.node.replicas.by_name.values()
        self.assertEqual([(replica.caching, replica.min_durable) for replica in replicas], [(True, 1)] * 2)
        self.apply(SetConfigs("t", {"write.caching": "false", "min.insync.replicas": "2"}))
        self.assertEqual([(replica.caching, replica.min_durable) for replica in replicas], [(False, 2)] * 2)


class NoRoomTests(Beside):
    """Replicas that are made, or opened, while the disk is full."""

    def setUp(self) -> None:
        self.events: list[dict[str, Any]] = []
        keep: Any = self.events.append
        self.patch(Replicas, "log", Logger(observer=keep))
        super().setUp()

    def fill(self) -> None:
        """Fill the disk, except for the space of a few ballots."""
        self.disk.capacity = self.disk.used() + 500

    def logged(self, level: Any) -> list[str]:
        return [event["name"] for event in self.events if event["log_level"] == level]

    def tick(self) -> None:
        """Run the work that a node does every second."""
        if self.space.tick():
            self.node.replicas.resume()
            self.assignment.resume()
            while self.turns:
                self.turns.pop()()
        self.node.settle()

    def test_made_while_the_disk_is_full(self) -> None:
        """If this failed, replicas that met a full disk would stay offline until the node is restarted."""
        self.space.begin()
        self.fill()
        self.create("t", 20)
        self.create("gone", 1)
        self.apply(DeleteTopic("gone"))
        self.tick()
        missing = 20 - len(self.opened)
        self.assertGreater(missing, 0)
        self.assertEqual((len(self.logged(LogLevel.warn)), self.logged(LogLevel.critical)), (1, []))
        self.disk.capacity = 1 << 62
        self.tick()
        self.assertEqual(sorted(self.node.replicas.groups), list(range(21)))
        self.assertEqual((len(set(self.opened)), len(self.opened)), (20, 20))
        self.assertTrue(all(replica.serving for replica in self.node.replicas.groups.values()))
        self.assertEqual(self.node.replicas.count_corrupt(), 0)

    def test_a_start_on_a_full_disk(self) -> None:
        """If this failed, replicas that a full disk kept from opening would stay offline, or a corrupt one would raise
        its alarm at every check."""
        self.create("t", 3)
        folders = [f"/d/partitions/{group:08d}-t-{group - 1}" for group in (1, 2, 3)]
        self.disk.inode(f"{folders[0]}/start").flip(20, 1)
        (segment,) = [name for name in self.disk.listdir(folders[0]) if name.endswith(".log")]
        self.disk.open(f"{folders[0]}/{segment}").pwritev([b"records"], 0)
        (segment,) = [name for name in self.disk.listdir(folders[1]) if name.endswith(".log")]
        self.disk.unlink(f"{folders[1]}/{segment}")  # a crash between two steps of its creation
        reopen = Replicas.reopen

        def full(replicas: Replicas) -> Iterator[int]:
            self.fill()
            return reopen(replicas)

        self.patch(Replicas, "reopen", full)
        self.start()
        self.assignment.restored(self.state)
        self.assignment.caught_up()
        self.tick()
        self.assertEqual((sorted(self.node.replicas.groups), self.node.replicas.count_corrupt()), ([0, 3], 1))
        self.disk.capacity = 1 << 62
        self.tick()
        self.assertEqual((sorted(self.node.replicas.groups), self.node.replicas.count_corrupt()), ([0, 2, 3], 1))
        self.assertEqual((self.logged(LogLevel.warn), self.logged(LogLevel.critical)), (["t-1"], ["t-0"]))


class ConfigCostTests(Beside):
    """The cost of a config change in a cluster with many topics."""

    def create_topics(self, count: int) -> None:
        for number in range(len(self.state.topics.topics), count):
            self.create(f"t{number}", 1)
        while self.turns:
            self.turns.pop()()

    def test_one_topic(self) -> None:
        """If this failed, setting the configs of 10,000 topics would occupy each node for minutes."""

        def prepare(count):
            self.create_topics(count)
            return lambda: self.apply(EditConfigs("topic", "t0", (("segment.bytes", "set", "2000000"),)))

        self.assertLess(growth(prepare, 5), 1.1)

    def test_defaults_take_several_turns(self) -> None:
        """If this failed, a new default would stop every node for as long as it has replicas, or miss some of them."""
        self.create_topics(20)
        self.step_s = 0.01
        self.apply(EditConfigs("cluster", "", (("log.segment.bytes", "set", "2000000"),)))
        self.assertEqual(len(self.turns), 1)
        self.create_topics(20)
        self.assertEqual(
            [self.node.replicas.by_name[f"t{n}", 0].log.segment_bytes for n in range(20)], [2_000_000] * 20
        )
