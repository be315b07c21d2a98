"""Offsets that stay while their topic exists, and the work that their groups cost."""

from unittest import mock

from twisted.internet.defer import Deferred

from nebula.broker.coordinators import consumer_groups
from nebula.broker.coordinators.consumed_offsets import ConsumedRounds
from nebula.broker.coordinators.lag import LagWatch
from nebula.broker.health.monitoring.group_reports import GroupReports
from nebula.broker.process.turns import Pace, Turns
from nebula.cluster.commands import CreateTopic, DeleteTopic
from nebula.cluster.groups import Committed, Group, GroupError
from nebula.model import TopicPartition
from nebula.records.letters import resend_group
from tests.broker.kafka.apis.test_groups import GroupTestCase
from tests.support.tiers import in_tier

TIER = "quick"

WEEK_MS = 7 * 86_400_000


class IdleGroupTests(GroupTestCase):
    def setUp(self, **settings):
        self.start(offsets_retention_check=1, **settings)
        node = self.node
        self.lag = LagWatch(node.groups, node.shares.states, node.cluster, node.replicas, node, node.clock)
        self.rounds = ConsumedRounds(node.groups, node.shares.states, node.cluster, node, node.clock)
        self.commit(5)
        self.shard = node.groups.shard("g")

    def sweep(self):
        self.node.step_on(1)
        for _ in range(100_000):
            self.node.step_on(0.001)
            if not self.node.groups.sweeps._work:
                return
        self.fail("the sweep does not end")

    def after_a_week(self):
        self.now_ms += WEEK_MS + 1
        self.sweep()

    def finish(self, coroutine):
        results = []
        Deferred.fromCoroutine(coroutine).addBoth(results.append)
        for _ in range(100_000):
            self.node.step_on(0.001)
            if results:
                return results[0]
        self.fail("it does not end")

    def floor(self, partition=0, idle_ms=100):
        """The smallest offset of the live groups, and that of all groups."""
        return self.finish(self.rounds.ask([(idle_ms, ["t"])])).needs(idle_ms, TopicPartition("t", partition))[1:]

    def test_offsets_stay_while_the_topic_exists(self):
        """If this failed, a group that runs rarely would skip what has arrived since its topic was empty."""
        self.after_a_week()
        self.assertEqual((self.offsets(), [*self.shard.idle.names]), (["t", 5], ["g"]))
        self.node.submit(DeleteTopic("t"))
        self.sweep(), self.sweep()
        self.assertEqual((self.shard.groups, self.shard.active, self.shard.idle.topics), ({}, {}, {}))

    def test_which_groups_are_idle(self):
        """If this failed, `group delete --idle` would delete a group that is in use, or overlook an abandoned one."""
        self.commit(1, group_id="abandoned")
        self.commit(1, group_id=resend_group("t"))
        self.after_a_week()
        self.commit(1, group_id="recent")
        self.join()
        self.assertEqual([self.finish(self.rounds.idle(ms)) for ms in (WEEK_MS, 2 * WEEK_MS)], [["abandoned"], []])

    def test_an_idle_group_without_an_offset_in_a_partition(self):
        """If this failed, records would be deleted as passed although an idle group has not begun to read them."""
        row = Committed(7, -1, "", self.now_ms, self.topic_id())
        self.shard.groups["g"].offsets.keep({("t", 1): row})
        self.commit(9, group_id="h")
        self.after_a_week()
        self.assertEqual([self.floor(0), self.floor(1)], [(None, 5), (None, 0)])

    def test_a_time_that_is_set_applies(self):
        """If this failed, an operator could not get rid of unused groups."""
        self.setUp(offsets_retention=3600)
        self.after_a_week()
        self.assertEqual(self.shard.groups, {})

    def test_idle_groups_hold_what_they_have_not_read(self):
        """If this failed, retention would overlook an idle group, or wait for one that has moved on or is gone."""
        for group, offset in ("h", 3), ("i", 4):
            self.commit(offset, group_id=group)
        self.after_a_week()
        self.assertEqual([self.floor(0), self.floor(1)], [(None, 3), (None, 0)])
        self.assertEqual(self.floor(idle_ms=2 * WEEK_MS), (3, 3))
        self.commit(9, group_id="h")
        self.assertEqual(self.floor(), (9, 4))
        self.sweep()
        self.assertEqual(self.floor(), (9, 4))
        self.assert_ok(self.ask("DeleteGroups", groups_names=["i"]))
        self.assertEqual(self.floor(), (9, 5))

    def test_a_topic_that_is_created_again(self):
        """If this failed, the offsets of a deleted topic would let its successor's records expire, or stay for ever."""
        for is_noticed in True, False:
            self.setUp()
            self.after_a_week()
            if not is_noticed:
                self.node.groups.sweeps.topic_deleted = lambda *_arguments: None
            self.node.submit(DeleteTopic("t"))
            self.node.submit(CreateTopic("t", "f" * 32, ((0, ("n1",)),), {}))
            self.assertEqual(self.floor(), (None, None))
            self.sweep(), self.sweep()
            self.assertEqual(self.offsets(), [])

    def test_a_member_that_has_committed_nothing(self):
        """If this failed, one group would let records expire that another is still working on."""
        self.assert_ok(self.ask("DeleteGroups", groups_names=["g"]))
        self.commit(5, group_id="h")
        self.join()
        self.assertEqual(self.floor(), (5, 0))

    def test_the_memory_limit_comes_with_advice(self):
        """If this failed, a node would refuse new groups without a warning, or without saying what to do."""
        self.after_a_week()
        self.assertEqual([*self.node.groups.problems()], [])
        self.patch(self.node.groups._shards, "max_bytes", 1000)
        (problem,) = self.node.groups.problems()
        self.assertIn("1 of them are idle", problem["text"])
        self.assertIn("group delete --idle", problem["todo"])
        self.assertIn(problem["todo"], str(self.assertRaises(GroupError, self.shard.group, "new")))

    def visits_with(self, count):
        """How often the periodic work of a node reads a group's offsets, with so many more abandoned groups."""
        row = Committed(1, -1, "", self.now_ms, self.topic_id())
        for _ in range(count):
            self.shard.group(f"abandoned-{len(self.shard.groups)}").offsets.keep({("t", 0): row})
        self.after_a_week()
        reads = []
        counting = property(lambda group: reads.append(1) or vars(group)["offsets"])
        with mock.patch.object(Group, "offsets", counting, create=True):
            self.sweep()
            self.assertEqual(self.floor()[1], 1)
            self.finish(self.lag._round())
            reports = GroupReports(self.node.groups, self.lag, self.node.clock.wall_ms)
            rows = self.finish(reports.rows(Pace(Turns(self.node.clock))))
        self.assertEqual(([*self.shard.active], len(rows)), ([], consumer_groups.MAX_WATCHED_IDLE))
        return len(reads) + len([*self.node.groups.samples()])

    def test_abandoned_groups_cost_no_periodic_work(self):
        """If this failed, sweeps, retention, lag and reports would slow down with each group that was ever used."""
        self.assertGreaterEqual(self.visits_with(200), self.visits_with(1000))

    @in_tier("gate")
    def test_a_hundred_thousand(self):
        """If this failed, 100,000 abandoned groups would slow a node, or keep out new groups."""
        self.assertGreaterEqual(self.visits_with(200), self.visits_with(100_000))
        self.assert_ok(self.commit(1, group_id="new"))
