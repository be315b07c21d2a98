"""Groups in which nothing happens: they fall asleep together, cost nothing, and wake for whatever happens."""

import json
from collections import Counter
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, fail
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas import dormancy, replica_manager
from nebula.broker.replicas.appends import ReplicasLost
from nebula.broker.replicas.confirmation import CONFIRM_TIMEOUT_S
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import MANY_GROUPS, MANY_GROUPS_HEARTBEAT_FACTOR
from nebula.model import DecodeError, InvariantBroken, NebulaError, NotLeading, Voter
from nebula.raft.messages import PreVote
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from nebula.storage import CorruptLog
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.host import ManualHost
from tests.support.tiers import in_tier
from tests.support.work import growth

TIER = "quick"

VOTERS = tuple(Voter(f"n{i}", "i") for i in (1, 2, 3))
TICK, TIMEOUT, HEARTBEAT = 0.02, 1.0, 0.1


class Node(ManualHost):
    """One node of a world whose links and clock are the test's."""

    disk: SimulatedDisk

    def __init__(self, world: World, me: Voter, disk: SimulatedDisk) -> None:
        self.world, self.me = world, me
        super().__init__(disk, me)
        self.serve_peers(self.peer_calls)
        for group in range(world.groups):
            self.replicas.open(group, f"t-{group}", VOTERS, None, 1 << 20)

    @property
    def now(self) -> float:
        return self.world.now

    @now.setter
    def now(self, _seconds: float) -> None:
        """The world's clock is everybody's."""

    def send(self, to: Voter, group: int, message: Any) -> None:
        self.world.messages.append((self, to, group, message))

    def connected(self, voter: Voter) -> bool:
        return self.world.linked(self.me.node, voter.node) and self.world.nodes[voter.node].me == voter

    def call(self, name: str, method: str, params: Any) -> Deferred[Any]:
        if not self.world.linked(self.me.node, name):
            return fail(NebulaError("gone"))
        self.world.calls[method] += 1
        if self.world.hangs or (self.me.node, name) in self.world.blocked:
            return Deferred()
        response = self.world.nodes[name].peer_calls.answer(method, json.loads(json.dumps(params)))
        return Deferred() if (name, self.me.node) in self.world.blocked else response

    def beat(self) -> None:
        for other in self.world.nodes.values():
            if other is not self and self.world.passes(self.me.node, other.me.node):
                other.heard[self.me.node] = self.world.now

    def tick(self, late: float = 0.0) -> None:
        super().tick(late)
        self.run()


class World:
    """Three nodes and a clock that only the test moves."""

    def __init__(self, groups: int = 3) -> None:
        self.now = 100.0
        self.groups = groups
        self.cut: set[str] = set()
        self.blocked: set[tuple[str, str]] = set()
        """Directions in which nothing arrives, as (sender, receiver). The nodes go on running, and stay connected."""
        self.loses: Callable[[Voter, Any], bool] = lambda _to, _message: False
        """Picks Raft messages that are lost."""
        self.hangs = False
        """Questions of nodes to each other are not answered."""
        self.calls: Counter[str] = Counter()
        self.messages: list[tuple[Node, Voter, int, Any]] = []
        self.delivered: list[int] = []
        """Groups of all messages that arrived."""
        self.kinds: Counter[type] = Counter()
        """What arrived."""
        self.nodes = {voter.node: Node(self, voter, SimulatedDisk()) for voter in VOTERS}

    def restart(self, *names: str) -> None:
        """These nodes' processes begin anew, over their disks; the others notice nothing before they meet them."""
        for name in names:
            old = self.nodes[name]
            self.messages = [row for row in self.messages if row[0] is not old]
            self.nodes[name] = Node(self, old.me, old.disk)
            self.nodes[name].dormancy.election_queue.begin()
        self.cut -= set(names)
        self.meet(*names)

    def replace_disk(self, name: str) -> None:
        """The node comes back at once, with an empty disk, and is not registered yet."""
        self.nodes[name] = Node(self, Voter(name, "another"), SimulatedDisk())
        self.meet(name)

    def meet(self, *names: str) -> None:
        """These nodes and all others say who they are."""
        for node in self.nodes.values():
            for name in self.nodes if node.me.node in names else names:
                if name != node.me.node:
                    node.dormancy.met(self.nodes[name].me)

    def linked(self, a: str, b: str) -> bool:
        return a not in self.cut and b not in self.cut

    def passes(self, sender: str, receiver: str) -> bool:
        return self.linked(sender, receiver) and (sender, receiver) not in self.blocked

    def deliver(self) -> None:
        while self.messages:
            batch, self.messages = self.messages, []
            for sender, to, group, message in batch:
                if (
                    self.passes(sender.me.node, to.node)
                    and self.nodes[to.node].me == to
                    and not self.loses(to, message)
                ):
                    self.delivered.append(group)
                    self.kinds[type(message)] += 1
                    self.nodes[to.node].replicas.step(sender.me, group, message)
            for node in self.nodes.values():
                node.run()

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / TICK)):
            self.now += TICK
            for name, node in self.nodes.items():
                if name not in self.cut:
                    node.tick()
            self.deliver()

    def of(self, group: int) -> list[Replica]:
        return [node.replicas.groups[group] for node in self.nodes.values()]

    def leader(self, group: int) -> Replica:
        led = [p for p in self.of(group) if p.leads and p.raft.me.node not in self.cut]
        return max(led, key=lambda p: p.raft.term)

    def publish(self, group: int) -> Deferred[int]:
        data = build_batch([(None, b"v", (), 0)])
        done = self.leader(group).append(memoryview(data), read_header(data))
        for node in self.nodes.values():
            node.run()
        self.deliver()
        return done


class DormancyTests(SynchronousTestCase):
    """Three nodes, group 0 and two others."""

    def setUp(self) -> None:
        self.world = World()
        self.world.run(3)

    def dormant(self, group: int) -> list[bool]:
        return [replica.dormant for replica in self.world.of(group)]

    def test_quiet_groups_sleep_and_cost_nothing(self) -> None:
        """If this failed, ten thousand idle groups would cost a core for their heartbeats."""
        self.assertEqual([self.dormant(1), self.dormant(2)], [[True] * 3] * 2)
        terms = [p.raft.term for p in self.world.of(1)]
        self.world.delivered.clear()
        self.world.run(30)
        self.assertEqual(set(self.world.delivered), {0})
        self.assertEqual([p.raft.term for p in self.world.of(1)], terms)
        for node in self.world.nodes.values():
            self.assertEqual(list(node.replicas.active), [0])

    def test_group_0_never_sleeps(self) -> None:
        """If this failed, a node would hear of decisions only when somebody happens to publish."""
        self.assertEqual(self.dormant(0), [False] * 3)

    def test_a_publish_to_a_dormant_group(self) -> None:
        """If this failed, a publish to an idle topic would wait for ever, or depose its leader."""
        leader, term = self.world.leader(1), self.world.leader(1).raft.term
        self.assertEqual(self.successResultOf(self.world.publish(1)), 0)
        self.assertEqual([self.dormant(1), self.dormant(2)], [[True] * 3, [True] * 3])
        self.world.run(0.5)
        self.assertEqual([p.high_watermark for p in self.world.of(1)], [1, 1, 1])
        self.world.run(5)
        self.assertEqual(self.dormant(1), [True] * 3)
        self.assertIs(self.world.leader(1), leader)
        self.assertEqual(leader.raft.term, term)

    def test_a_read_wakes_nobody(self) -> None:
        """If this failed, ListOffsets of an idle topic would never be confirmed; or a program that watches the lag of
        consumers would keep thousands of groups awake, and send a message for each."""
        self.world.delivered.clear()
        calls = self.world.calls = Counter()
        reads = [self.world.leader(group).confirmed() for group in (1, 2, 1)]
        self.world.run(TICK)
        for read in reads:
            self.successResultOf(read)
        self.assertEqual([self.dormant(1), self.dormant(2)], [[True] * 3] * 2)
        self.assertEqual({*self.world.delivered}, {0} & {*self.world.delivered})
        leaders = {self.world.leader(group).raft.me.node for group in (1, 2)}
        self.assertEqual(calls["steady"], 2 * len(leaders))

    def test_a_read_of_a_leader_that_was_replaced(self) -> None:
        """If this failed, a leader that was cut off would tell an old end of the log, and consumers would jump back."""
        old = self.world.leader(1)
        self.world.cut.add(old.raft.me.node)
        self.world.run(6)
        self.successResultOf(self.world.publish(1))
        self.world.cut.clear()
        self.assertTrue(old.dormant and old.serving)  # it has slept through all of that
        read = old.confirmed()
        self.world.run(3)
        self.failureResultOf(read, NotLeading)

    def test_a_read_while_a_node_hangs(self) -> None:
        """If this failed, a question about a sleeping group would wait for a node that does not answer."""
        leader = self.world.leader(1)
        self.world.hangs = True
        read = leader.confirmed()
        self.world.run(TICK)
        self.assertNoResult(read)
        self.world.run(2 * CONFIRM_TIMEOUT_S)
        self.successResultOf(read)

    def test_followers_that_wake_alone(self) -> None:
        """If this failed, whatever a node does to its own replicas of idle topics would depose their leaders,
        every few minutes."""
        leader, term = self.world.leader(1), self.world.leader(1).raft.term
        for node in self.world.nodes.values():
            replica = node.replicas.groups[1]
            if replica is not leader:
                replica.began(replica.log.start())  # retention has written its log's start
        self.assertEqual(sorted(self.dormant(1)), [True] * 3)
        self.world.kinds.clear()
        self.world.run(6)
        self.assertEqual(self.world.kinds[PreVote], 0)
        self.assertEqual((self.world.leader(1), leader.raft.term), (leader, term))
        self.assertEqual(self.dormant(1), [True] * 3)

    def test_a_leader_that_vanishes(self) -> None:
        """If this failed, a dead leader of an idle topic would be missed by nobody until somebody publishes."""
        gone = self.world.leader(1)
        self.world.cut.add(gone.raft.me.node)
        self.world.run(6)
        self.assertIsNot(self.world.leader(1), gone)
        self.assertGreater(self.world.leader(1).raft.term, gone.raft.term)

    def test_a_leader_whose_replica_breaks(self) -> None:
        """If this failed, bit rot found in an idle topic would leave it without a leader for as long
        as the node lives."""
        for group, met_again in ((1, False), (2, True)):
            gone = self.world.leader(group)
            node = self.world.nodes[gone.raft.me.node]
            node.replicas.give_up(gone, InvariantBroken("by this test"))
            if met_again:  # its word was lost with the connection
                self.world.cut.add(node.me.node)
            node.dormancy.gave_up(gone)
            self.world.cut.clear()
            others = [other for other in self.world.nodes.values() if other is not node]
            if met_again:
                for other in others:
                    node.dormancy.greet(other.me.node)
            self.world.run(6)
            left = [other.replicas.groups[group] for other in others]
            self.assertEqual(sorted(replica.leads for replica in left), [False, True])

    def test_a_follower_that_is_repaired(self) -> None:
        """If this failed, a replica with bit rot would wait for what it lost until somebody publishes,
        and have no vote until then.

        Its node was there all the time, so nobody greets it.
        """
        self.successResultOf(self.world.publish(1))
        self.world.run(6)
        self.assertEqual(self.dormant(1), [True] * 3)
        broken = next(p for p in self.world.of(1) if not p.leads)
        node = self.world.nodes[broken.raft.me.node]
        node.disk.durable_files("/d/partitions/00000001-t-1/", ".log")[0].flip(70, 0)
        damage = self.assertRaises(CorruptLog, broken.log.report_corruption, "by this test")
        node.replicas.give_up(broken, damage)
        node.dormancy.gave_up(broken)
        self.world.run(6)
        node.replicas.open(1, "t-1", VOTERS, None, 1 << 20)
        self.assertIsNotNone(node.replicas.groups[1].log.quarantine)
        self.world.run(6)
        self.assertIsNone(node.replicas.groups[1].log.quarantine)
        self.assertEqual([p.high_watermark for p in self.world.of(1)], [1, 1, 1])
        self.assertEqual(self.dormant(1), [True] * 3)

    def test_two_of_three_sleep_too(self) -> None:
        """If this failed, idle groups would cost a core for as long as one node is down."""
        gone = next(p for p in self.world.of(1) if not p.leads).raft.me.node
        self.world.cut.add(gone)
        self.world.run(6)
        awake = [p.raft.me.node for p in self.world.of(1) if not p.dormant and p.raft.me.node != gone]
        self.assertEqual(awake, [])
        self.successResultOf(self.world.publish(1))

    def test_a_leader_without_majority_wakes(self) -> None:
        """If this failed, a sleeping leader that lost its majority would go on as leader,
        and take records that nobody commits."""
        leader = next(p for p in self.world.of(1) if p.leads)
        self.world.cut |= {p.raft.me.node for p in self.world.of(1) if p is not leader}
        self.world.run(4)
        self.assertFalse(leader.leads)

    def test_one_that_returns_is_brought_up_to_date(self) -> None:
        """If this failed, a node that was away while its groups slept would stay behind until the next publish."""
        gone = next(p for p in self.world.of(1) if not p.leads).raft.me.node
        self.world.cut.add(gone)
        self.world.run(3)
        self.successResultOf(self.world.publish(1))
        self.world.run(6)
        self.world.cut.discard(gone)
        self.world.run(6)
        self.assertEqual([p.high_watermark for p in self.world.of(1)], [1, 1, 1])
        self.assertEqual(self.dormant(1), [True] * 3)

    def test_nobody_sleeps_while_a_third_replica_is_waited_for(self) -> None:
        """If this failed, a publish that asks for more replicas than are there would never be answered."""
        leader = self.world.leader(1)
        leader.min_durable = 3
        leader.wake()
        self.world.run(0.2)
        self.world.cut.add(next(p for p in self.world.of(1) if not p.leads).raft.me.node)
        done = self.world.publish(1)
        self.world.run(6)
        self.failureResultOf(done, ReplicasLost)

    def test_false_alarm(self) -> None:
        """If this failed, one sleeper that wakes by mistake would depose a leader that is there."""
        leader = self.world.leader(1)
        term = leader.raft.term
        follower = next(p for p in self.world.of(1) if not p.leads)
        follower.wake()
        self.world.run(8)
        self.assertEqual((leader.leads, leader.raft.term), (True, term))
        self.assertEqual(self.dormant(1), [True] * 3)

    def test_a_short_pause_of_the_leader_s_process(self) -> None:
        """If this failed, a turn that took a second would end in elections of thousands of idle groups,
        and so in another."""
        leader = self.world.leader(1)
        node = self.world.nodes[leader.raft.me.node]
        self.world.now += 1.2 * TIMEOUT
        node.replicas.step_down_after_pause()
        self.assertTrue(leader.leads)
        self.world.run(6)
        leader = self.world.leader(1)
        node = self.world.nodes[leader.raft.me.node]
        self.assertTrue(leader.dormant)

    def test_a_start_where_others_lead(self) -> None:
        """If this failed, a node that starts would hold elections of thousands of groups that other nodes lead."""
        leader = self.world.leader(1)
        name = next(p for p in self.world.of(1) if not p.leads).raft.me.node
        self.world.cut.add(leader.raft.me.node)
        self.world.restart(name)
        started = self.world.nodes[name]
        started.dormancy.led_by(leader.raft.me.node, 1, leader.term)
        started.run()
        replica = started.replicas.groups[1]
        self.assertEqual((replica.leader, replica.dormant), (leader.raft.me, True))

    def test_a_long_pause_of_the_leader_s_process(self) -> None:
        """If this failed, a node that stood still would elect new leaders of thousands of idle groups,
        or serve what others lead."""
        leader = self.world.leader(1)
        term, node = leader.term, self.world.nodes[leader.raft.me.node]
        self.world.now += 3 * TIMEOUT
        node.replicas.step_down_after_pause()
        self.assertEqual((leader.dormant, leader.serving), (True, False))
        self.world.run(6)
        self.assertEqual((leader.dormant, leader.serving, leader.term), (True, True, term))

    def test_another_leader_after_a_long_pause(self) -> None:
        """If this failed, clients would read what is long out of date."""
        leader = self.world.leader(1)
        node = self.world.nodes[leader.raft.me.node]
        self.world.cut.add(node.me.node)
        self.world.run(6)
        self.assertIsNot(self.world.leader(1), leader)
        node.replicas.step_down_after_pause()
        self.assertFalse(leader.serving)
        self.world.cut.clear()
        self.world.run(6)
        self.assertFalse(leader.leads)
        self.assertEqual([p.leader for p in self.world.of(1)], [self.world.leader(1).raft.me] * 3)

    def test_a_late_node_holds_no_elections(self) -> None:
        """If this failed, nodes of a busy machine would depose each other's leaders, and be busier for it."""
        follower = next(p for p in self.world.of(1) if not p.leads)
        node = self.world.nodes[follower.raft.me.node]
        follower.wake()
        self.world.now += 0.9 * TIMEOUT
        node.replicas.tick(0.9 * TIMEOUT)
        self.world.now += 0.9 * TIMEOUT
        node.replicas.tick(0.9 * TIMEOUT)
        self.world.now += 1.5 * TIMEOUT
        node.replicas.step_down_after_pause()
        self.assertIsNotNone(follower.raft.leader)
        self.world.now += 2.1 * TIMEOUT
        node.replicas.tick()
        self.assertIsNone(follower.raft.leader)

    @in_tier("gate")
    def test_a_crowd_beats_less_often(self, many=MANY_GROUPS) -> None:
        """If this failed, a thousand groups woken at once on a busy machine would never get to sleep again."""
        node = next(iter(self.world.nodes.values()))
        for group in range(3, many + 10):
            node.replicas.open(group, f"t-{group}", VOTERS, None, 1 << 20)
        node.replicas.tick()
        self.assertTrue(node.replicas.crowded)
        self.assertEqual(node.replicas.groups[5].raft.settings.heartbeat, MANY_GROUPS_HEARTBEAT_FACTOR * HEARTBEAT)
        self.assertEqual(node.replicas.groups[0].raft.settings.heartbeat, HEARTBEAT)
        for group in range(3, many + 10):
            node.replicas.groups[group].rest()
        node.replicas.tick()
        self.assertFalse(node.replicas.crowded)
        node.replicas.groups[5].wake()
        self.assertEqual(node.replicas.groups[5].raft.settings.heartbeat, HEARTBEAT)

    def test_a_crowd_beats_less_often_with_a_low_limit(self) -> None:
        """If this failed, a thousand groups woken at once on a busy machine would never get to sleep again."""
        self.patch(replica_manager, "MANY_GROUPS", 5)
        self.test_a_crowd_beats_less_often(5)

    def test_who_sees_it_otherwise_stays_awake(self) -> None:
        """If this failed, a follower that lacks something would sleep without it."""
        leader = self.world.leader(1).raft
        row = [1, leader.term, [leader.end().term, leader.end().offset], leader.start_goal]
        other = next(node for node in self.world.nodes.values() if node.me != leader.me)
        for at, value in ((1, leader.term - 1), (2, [leader.term, 7]), (3, 9)):
            changed = [*row[:at], value, *row[at + 1 :]]
            self.assertEqual(other.dormancy.asked(leader.me, [changed]), [1], changed)
        self.assertEqual(other.dormancy.asked(other.me, [row]), [1])
        self.assertEqual(other.dormancy.asked(leader.me, [row, [99, 1, [1, 0], 0]]), [99])
        later = [row[0], leader.term + 1, *row[2:]]
        self.assertEqual(other.dormancy.asked(leader.me, [later]), [1], "its ballot is not on disk yet")

    def test_a_question_about_what_no_log_can_be(self) -> None:
        """If this failed, one question with a term that no batch can say would end a group for good."""
        leader = self.world.leader(1).raft
        other = next(node for node in self.world.nodes.values() if node.me != leader.me)
        calls, follower = other.peer_calls, other.replicas.groups[1].raft
        for row in ([1, 1 << 31, [1, 0], 0], [1, leader.term + 1, [1, 1 << 62], 0], [1, leader.term + 1, [1, 0], -1]):
            self.failureResultOf(calls.answer("rest", [list(leader.me), [row]]), DecodeError)
            self.assertEqual(follower.term, leader.term)
        row = [1, leader.term, [leader.end().term, leader.end().offset], leader.start_goal]
        self.assertEqual(self.successResultOf(calls.answer("rest", [list(leader.me), [row]])), [])


class LotsTests(SynchronousTestCase):
    """A node has more replicas than one turn looks at."""

    def test_a_node_goes_and_comes_back(self) -> None:
        """If this failed, a node's death or return would hold the others up by the number of their replicas,
        or some would be forgotten."""
        for module in (replica_manager, dormancy):
            self.patch(module, "VISITED", 2)
        world, groups = World(12), range(1, 12)
        world.run(6)
        gone = world.leader(11).raft.me.node
        world.cut.add(gone)
        world.run(8)
        for group in groups:
            self.successResultOf(world.publish(group))
        world.run(3)
        world.restart(gone)
        world.run(4)
        self.assertEqual({p.high_watermark for group in groups for p in world.of(group)}, {1})

        def prepare(size: int) -> Any:
            node = World(size).nodes["n1"]
            return lambda: node.dormancy.met(VOTERS[1])

        self.patch(replica_manager, "VISITED", 10)
        self.assertLess(growth(prepare, 10), 2)
