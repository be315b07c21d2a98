"""Steady groups: they stay dormant while records flow, and still notice every fault.
The rules are those of `broker/replicas/steady.py`."""

from collections import Counter
from collections.abc import Callable

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.replica_mover import ReplicaMover
from nebula.broker.replicas import election_queue, host, steady
from nebula.broker.replicas.activity import RECENT_S
from nebula.broker.replicas.appends import ReplicasUnreachable
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.steady import CHECKS_PER_S, SteadyGroups
from nebula.model import DecodeError, NotLeading, Position
from nebula.raft import Ballot
from nebula.raft import messages as m
from nebula.raft.leader import REELECTION_TIMEOUTS
from nebula.storage import NebulaLog
from tests.broker.replicas.test_dormancy import HEARTBEAT, TICK, TIMEOUT, VOTERS, Node, World
from tests.support.tiers import in_tier

TIER = "quick"


def led_by_n1(groups: int) -> World:
    """Return a world in which n1 leads all groups, and all but group 0 are dormant."""
    world = World(groups + 1)
    for replica in world.nodes["n1"].replicas.groups.values():
        replica.raft.campaign()
    world.run(1)
    assert all(list(node.replicas.active) == [0] for node in world.nodes.values())
    world.calls.clear()
    world.delivered.clear()
    return world


class SteadyCase(SynchronousTestCase):
    """Group 1 on three nodes. The audit is too far away to help."""

    def setUp(self) -> None:
        self.world = led_by_n1(1)
        self.n1, self.n2, self.n3 = self.world.nodes.values()
        self.leader, self.second, self.third = self.world.of(1)
        self.woken: list[Replica] = []
        wake = Replica.wake

        def record(replica: Replica) -> None:
            if replica.dormant:
                self.woken.append(replica)
            wake(replica)

        self.patch(Replica, "wake", record)

    def publish(self, count: int = 1, pause_s: float = 0.0) -> None:
        for _ in range(count):
            self.successResultOf(self.world.publish(1))
            self.world.run(pause_s)

    def seconds_until(self, reached: Callable[[], object], limit_s: float = 8.0) -> float:
        began = self.world.now
        while not reached():
            self.assertLess(self.world.now - began, limit_s)
            self.world.run(TICK)
        return self.world.now - began

    def has_new_leader(self) -> bool:
        return self.second.serving or self.third.serving

    def assert_steady_at(self, offset: int) -> None:
        self.assertEqual([(each.steady, each.high_watermark) for each in self.world.of(1)], [(True, offset)] * 3)


class TrafficTests(SteadyCase):
    """A healthy group."""

    def test_records_wake_nobody(self) -> None:
        """If this failed, a partition would cost timers and heartbeats for as long as it has traffic."""
        for pause_s in (TICK, 0.3, 2.0):
            self.publish(5, pause_s)
        self.assertEqual(self.woken, [])
        self.assertEqual(self.world.delivered.count(1), 15 * 4, "an append to each follower, and its reply")
        self.assert_steady_at(15)

    def test_rolls_and_configs_wake_nobody(self) -> None:
        """If this failed, a changed config or a full segment would wake all partitions of a topic."""
        for replica in self.world.of(1):
            replica.configure(segment_bytes=200, min_durable=2, caching=False)
        self.publish(10, TICK)
        self.world.run(0.5)
        self.assertGreater(len(self.third.log.rows()), 2)
        self.assertEqual(self.woken, [])
        self.assert_steady_at(10)

    def test_steady_under_load(self) -> None:
        """If this failed, a group that woke once would stay awake until its producers pause."""
        self.leader.wake()
        self.second.wake()
        self.publish(20, TICK)
        self.assertTrue(all(replica.steady for replica in self.world.of(1)))

    def test_commits_at_once(self) -> None:
        """If this failed, consumers that read from a follower would wait for commits, or keep the group awake."""
        self.publish()
        self.leader.announce_commits(True)
        self.n1.run()
        self.world.deliver()
        self.assert_steady_at(1)
        self.publish()
        self.assert_steady_at(2)
        self.assertEqual(self.woken, [])

    def test_compaction_progress(self) -> None:
        """If this failed, a compacted partition with constant traffic would keep its tombstones for ever."""
        self.patch(NebulaLog, "compacted", 3)
        self.publish(30, TICK)
        self.assertEqual([replica.compacted for replica in self.world.of(1)], [3] * 3)
        self.assertEqual(self.woken, [])

    def test_a_call_with_impossible_rows(self) -> None:
        """If this failed, one call with a term that no batch can hold would end a group for good."""
        me = list(self.n1.me)
        for method, row in (("steady", [1, 1 << 31, 1, 0, 0, 0]), ("steady", [1, 1]), ("resigned", [1, -1])):
            self.failureResultOf(self.n2.peer_calls.answer(method, [me, [row]]), DecodeError)
        rows = [[group, self.leader.term, 1, 0, 0, 0] for group in (0, 1, 99)]
        self.assertEqual(self.successResultOf(self.n2.peer_calls.answer("steady", [me, rows])), ([0, 99], []))


class FollowerFaultTests(SteadyCase):
    """The leader is well."""

    def lose_appends_to(self, *nodes: Node) -> None:
        voters = {node.me for node in nodes}
        self.world.loses = lambda to, message: to in voters and type(message) is m.Append

    def test_a_lost_last_append(self) -> None:
        """If this failed, a producer would wait for ever after one lost message."""
        self.lose_appends_to(self.n2, self.n3)
        done = self.world.publish(1)
        self.lose_appends_to()
        self.assertLess(self.seconds_until(lambda: done.called), 1.5 * TIMEOUT)
        self.world.run(1)
        self.assert_steady_at(1)

    def test_a_lost_probe(self) -> None:
        """If this failed, a follower that missed an append and the probe after it would stay behind."""
        self.lose_appends_to(self.n3)
        self.publish(1, 3.0)
        self.assertFalse(self.leader.steady)
        self.lose_appends_to()
        self.world.run(2)
        self.assert_steady_at(1)

    def test_a_rejection(self) -> None:
        """If this failed, a leader would catch a follower up without the timers that repeat a lost probe."""
        self.lose_appends_to(self.n3)
        self.publish()
        self.lose_appends_to()
        self.publish()
        self.assertEqual(self.woken, [self.leader])
        self.world.run(1)
        self.assert_steady_at(2)

    def test_a_dead_follower(self) -> None:
        """If this failed, one dead node would wake every group with traffic, or be sent all their records in vain."""
        self.world.cut.add("n3")
        self.n1.died("n3")
        self.publish(30, 0.1)
        self.assertEqual(self.woken, [])
        self.assertEqual(self.leader.raft.lead and self.leader.raft.lead.peers[self.n3.me].in_flight, 0)
        self.world.restart("n3")
        self.world.run(2)
        self.assert_steady_at(30)

    def test_a_greeting_commits_nothing(self) -> None:
        """If this failed, a follower that reconnects would take records as committed that only it
        has, and serve them."""
        self.world.loses = lambda _to, message: type(message) in (m.AppendReply, m.HeartbeatReply)
        self.assertNoResult(self.world.publish(1))
        self.world.meet("n2")
        self.world.run(0.2)
        self.assertEqual([replica.high_watermark for replica in self.world.of(1)], [0, 0, 0])

    def test_a_follower_that_has_lost_records(self) -> None:
        """If this failed, a follower would rest without records that its leader believes it to have."""
        row = [1, self.leader.term, self.leader.term, 5, 0, 0]
        self.assertEqual(
            self.successResultOf(self.n2.peer_calls.answer("steady", [list(self.n1.me), [row]])), ([1], [])
        )
        self.assertEqual(self.second.high_watermark, 0)

    def test_a_refusal(self) -> None:
        """If this failed, a leader would rest while one of its followers has moved on to a later term."""
        self.publish()
        self.third.raft.become_follower(self.leader.term + 1, None)
        self.third.recheck()
        self.assertLess(self.seconds_until(lambda: not self.leader.leads), 0.5)

    def test_followers_that_wake_alone(self) -> None:
        """If this failed, followers that miss the heartbeats of a steady leader would depose it."""
        self.second.wake()
        self.third.wake()
        self.world.run(3)
        self.assertEqual(self.world.delivered.count(1), 0)
        self.assert_steady_at(0)

    def test_a_move_whose_second_voter_hangs(self) -> None:
        """If this failed, a partition that grows from one replica would be unavailable for as long as its
        new voter is gone."""
        self.world.cut.add("n3")
        for voters in (VOTERS[:2], VOTERS[:1]):
            self.leader.members.change(set(voters), set())
            self.world.run(0.5)
        mover = ReplicaMover(self.n1.replicas, self.n1.connected, lambda _group, _goal: None)

        def has_voters(count: int) -> bool:
            mover.tick(self.world.now, {1: VOTERS}, {1})
            return len(self.leader.members.voters) == count

        self.seconds_until(lambda: has_voters(2) and self.leader.steady)
        self.world.blocked |= {("n1", "n2"), ("n2", "n1")}
        done = self.world.publish(1)
        self.seconds_until(lambda: has_voters(1) and self.leader.serving)
        self.successResultOf(done)

    def test_a_strict_topic(self) -> None:
        """If this failed, a topic that needs all replicas would store records while one of them is gone."""
        self.leader.configure(segment_bytes=1 << 20, min_durable=3, caching=False)
        self.publish(30, TICK)
        self.assertEqual(self.woken, [self.leader])
        self.world.cut.add("n3")
        waiting = self.world.publish(1).addErrback(lambda _lost: None)
        self.seconds_until(lambda: waiting.called)
        self.assertRaises(ReplicasUnreachable, self.world.publish, 1)


class LeaderFaultTests(SteadyCase):
    """The leader fails while its group has traffic."""

    def setUp(self) -> None:
        super().setUp()
        self.publish(3, TICK)

    def kill_n1(self) -> None:
        self.world.cut.add("n1")
        self.n2.died("n1")
        self.n3.died("n1")

    def test_killed(self) -> None:
        """If this failed, a failover would take longer than before groups were steady."""
        self.kill_n1()
        self.assertLessEqual(self.seconds_until(self.has_new_leader), 2.5 * TICK)

    def test_killed_and_the_first_candidate_is_behind(self) -> None:
        """If this failed, a failover under load would wait for a timeout whenever the first follower
        lacks the last batch."""
        self.world.blocked.add(("n1", "n3"))
        self.publish()
        self.kill_n1()
        self.assertLessEqual(self.seconds_until(lambda: self.second.serving), HEARTBEAT)

    def test_killed_and_the_first_candidate_cannot_stand(self) -> None:
        """If this failed, a partition with traffic would wait seconds for a follower that is under repair."""
        self.third.raft.quarantine = Position(9, 9)
        self.kill_n1()
        self.assertLess(self.seconds_until(lambda: self.second.raft.elector.campaign), 0.4 * TIMEOUT)

    def test_hung(self) -> None:
        """If this failed, a leader that hangs would keep a partition with traffic for more than two seconds."""
        self.world.cut.add("n1")
        self.assertTrue(TIMEOUT < self.seconds_until(self.has_new_leader) < 1.6 * TIMEOUT)

    def test_paused(self) -> None:
        """If this failed, a leader would serve reads after a pause that was long enough for its
        followers to replace it."""
        self.world.now += 1.1 * TIMEOUT
        self.n1.replicas.step_down_after_pause()
        self.assertFalse(self.leader.serving)

    def test_cut_off(self) -> None:
        """If this failed, a leader without a majority would go on serving reads, and keep its producers waiting."""
        self.world.blocked |= {("n1", "n2"), ("n2", "n1"), ("n1", "n3"), ("n3", "n1")}
        done = self.world.publish(1)
        doubted_s = self.seconds_until(lambda: not self.leader.serving)
        self.assertLess(doubted_s, 1.3 * TIMEOUT)
        self.assertLess(doubted_s + self.seconds_until(lambda: done.called), 2.5 * TIMEOUT)
        self.failureResultOf(done, NotLeading)

    def test_deaf(self) -> None:
        """If this failed, a leader that hears nobody would step down unnoticed: its node's heartbeats still arrive."""
        self.world.blocked |= {("n2", "n1"), ("n3", "n1")}
        self.assertLess(self.seconds_until(self.has_new_leader), 4 * TIMEOUT)

    def test_restarted_and_unable_to_stand(self) -> None:
        """If this failed, a leader that restarts unnoticed with a corrupt log would keep followers that wait for it."""
        self.world.restart("n1")
        self.world.of(1)[0].raft.quarantine = self.leader.end._replace(offset=9)
        self.assertLess(self.seconds_until(self.has_new_leader), TIMEOUT)

    def test_a_read_of_a_deposed_leader(self) -> None:
        """If this failed, followers would confirm the reads of a leader of an earlier term."""
        row = [1, self.leader.term, self.leader.term, 0, 0, 0]
        for _ in range(2):
            self.world.leader(1).members.transfer(self.n2.me if self.leader.leads else self.n1.me)
            self.world.run(1)
        self.assertTrue(self.leader.serving)
        self.assertEqual(
            self.successResultOf(self.n3.peer_calls.answer("steady", [list(self.n1.me), [row]])), ([1], [])
        )

    def test_a_question_about_an_earlier_term(self) -> None:
        """If this failed, a follower that has missed an election would stay in its old term under the same leader."""
        rows = [(1, self.leader.term - 1), (1, self.leader.term)]
        self.assertEqual(self.successResultOf(self.n1.peer_calls.answer("follows", [rows, False])), rows[:1])

    def test_a_late_resignation(self) -> None:
        """If this failed, a delayed notice about an earlier term would start an election against the present leader."""
        self.successResultOf(self.n2.peer_calls.answer("resigned", [list(self.n1.me), [[1, self.leader.term - 1]]]))
        self.assertEqual(self.second.leader, self.n1.me)

    def change_with_a_slow_ballot(self) -> list[Ballot]:
        """Let the leader stand to change the members in a marker. Return its ballots, whose syncs do not finish."""
        ballots: list[Ballot] = []
        self.patch(self.leader, "ballot_persisted", ballots.append)
        self.leader.members.change(set(VOTERS), set(), in_marker=True)
        self.world.run(0.4 * TIMEOUT)
        return ballots

    def test_standing_to_change_members(self) -> None:
        """If this failed, followers would stand against a leader that is still syncing its ballot,
        and moves could starve."""
        term = self.leader.term
        Replica.ballot_persisted(self.leader, *self.change_with_a_slow_ballot())
        self.world.run(TIMEOUT)
        self.assertEqual((self.leader.serving, self.second.members.since), (True, Position(term + 1, 3)))
        self.assert_steady_at(3)

    def test_an_only_voter_stays_awake_while_it_stands(self) -> None:
        """If this failed, a leader would feed its first learner without the timers that repeat a probe."""
        for voters in (VOTERS[:2], VOTERS[:1]):
            self.leader.members.change(set(voters), set(), in_marker=True)
            self.world.run(2 * TICK)
        self.patch(self.leader, "ballot_persisted", lambda _ballot: None)
        self.leader.members.change({VOTERS[0]}, {VOTERS[1]}, in_marker=True)
        self.world.run(TIMEOUT)
        self.assertEqual((self.leader.members.changing_in_marker, self.leader.dormant), (True, False))

    def test_failing_to_change_members(self) -> None:
        """If this failed, steady followers would wait for ever for a leader whose election never ends."""
        self.change_with_a_slow_ballot()
        self.assertLess(self.seconds_until(self.has_new_leader), (REELECTION_TIMEOUTS + 1) * TIMEOUT)


class AuditTests(SteadyCase):
    """Faults that nothing else reports."""

    def setUp(self) -> None:
        self.patch(steady, "AUDIT_S", 10.0)
        super().setUp()

    def test_a_leader_that_is_gone_unnoticed(self) -> None:
        """If this failed, a fault that we do not know yet could leave a partition without a leader for ever."""
        del self.n1.replicas.groups[1]
        self.world.run(steady.AUDIT_S - 5)
        self.assertFalse(self.has_new_leader())
        self.seconds_until(self.has_new_leader, 10)

    def test_a_follower_that_has_moved_on(self) -> None:
        """If this failed, an idle group could have one replica fewer for ever."""
        self.third.raft.become_follower(self.leader.term + 1, self.n2.me)
        self.patch(self.n3.dormancy.steady, "_audit", lambda _now, _limit: None)
        self.world.run(steady.AUDIT_S + 5)
        self.assertEqual({(each.term, each.steady) for each in self.world.of(1)}, {(self.third.term, True)})


class ManyGroupsTests(SynchronousTestCase):
    """More groups with traffic than are checked at every heartbeat."""

    @in_tier("gate")
    def test_work_depends_on_traffic(self) -> None:
        """If this failed, a node's work per second would grow with its partitions, or each record would cost a call."""
        world = led_by_n1(60)
        checked: list[Replica] = []
        check = SteadyGroups._check_followers
        self.patch(SteadyGroups, "_check_followers", lambda *args: (checked.append(args[1]), check(*args)))
        busy = range(1, 41)
        for _ in range(20):
            for group in busy:
                self.successResultOf(world.publish(group))
            world.run(0.2)
        self.assertEqual({replica.group for replica in checked}, set(busy))
        self.assertLessEqual(len(checked), 4 * CHECKS_PER_S)
        self.assertEqual(world.calls, {})
        world.run(1.1)
        self.assertEqual({replica.high_watermark for group in busy for replica in world.of(group)}, {20})
        self.assertEqual(world.calls, {"steady": 2 * 2}, "the rows of five ticks take two calls to each follower")
        checked.clear()
        world.run(5)
        self.assertEqual(checked, [])

    def test_many_checks_take_more_ticks(self) -> None:
        """If this failed, a tick would take the longer, the more leaders have traffic."""
        for name, value in {"MIN_CHECKS_PER_TICK": 1, "CHECK_TICKS": 2, "MANY_WATCHED": 2}.items():
            self.patch(steady, name, value)
        self.patch(host, "MANY_WATCHED", 2)
        world, checked = led_by_n1(8), Counter[float]()
        self.patch(SteadyGroups, "_check_followers", lambda *args: checked.update([args[-1]]))
        for group in range(1, 9):
            self.successResultOf(world.publish(group))
        self.assertLess(world.nodes["n1"].pause, HEARTBEAT / 2)
        world.run(1)
        self.assertEqual(checked.total(), 8)
        self.assertLessEqual(max(checked.values()), 2)

    def test_a_node_without_time_checks_later(self) -> None:
        """If this failed, checks would lengthen a turn that is long already, or a busy node would never make them."""
        delays, checked = [], []
        self.patch(SteadyGroups, "_check_followers", lambda _self, _replica, queued, now: checked.append(now - queued))
        for max_slice_s in (1, -1):
            self.patch(steady, "SHORT_SLICE_S", max_slice_s)
            world = led_by_n1(1)
            world.run(2)
            checked.clear()
            self.successResultOf(world.publish(1))
            world.run(2)
            delays.append(checked[0])
        self.assertGreater(delays[1], delays[0] + HEARTBEAT)

    def test_the_audit_is_spread(self) -> None:
        """If this failed, the audit of thousands of groups would stall the node once a minute, or wake them."""
        self.patch(steady, "AUDIT_S", 2.0)
        self.patch(steady, "AUDITED_PER_TICK", 3)
        world = led_by_n1(8)
        world.run(2)
        self.assertEqual((world.calls["follows"], set(world.delivered)), (2 * 3, {0}))

    def test_groups_with_traffic_are_not_audited(self) -> None:
        """If this failed, thousands of active replicas would be refreshed within seconds, once a minute."""
        self.patch(steady, "AUDIT_S", 2.0)
        world = led_by_n1(1)
        self.successResultOf(world.publish(1))
        world.run(RECENT_S - 1)
        self.assertEqual(world.calls["follows"], 0)
        world.run(4)
        self.assertGreater(world.calls["follows"], 0)

    def test_elections_in_the_order_of_the_latest_append(self) -> None:
        """If this failed, partitions with producers would wait for the elections of thousands of idle ones."""
        self.patch(election_queue, "MAX_ELECTIONS", 1)
        self.patch(election_queue, "MIN_ELECTIONS", 1)
        world = led_by_n1(12)
        self.successResultOf(world.publish(10))
        world.run(RECENT_S)
        for group in (6, 12, 4, 8):  # n2 stands first in even groups
            self.successResultOf(world.publish(group))
            world.run(TICK)
        world.cut.add("n1")
        for name in ("n2", "n3"):
            world.nodes[name].died("n1")
        world.delivered.clear()
        world.run(1)
        in_order = [group for group in dict.fromkeys(world.delivered) if group and group % 2 == 0]
        self.assertEqual(in_order, [8, 4, 12, 6, 10, 2])
