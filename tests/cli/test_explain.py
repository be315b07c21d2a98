"""The statements of `nebula explain` and `nebula raft` about partitions and groups."""

from functools import partial

from nebula.cli.commands import raft
from nebula.cli.commands.raft import PAGE
from nebula.client import GroupInfo, Lag, MemberInfo, Moving, OpenTransaction, TopicPartition
from nebula.errors.client import NotAuthorised, TimedOut
from nebula.operations.reports import fetch_report_rows
from tests.cli.fake_cluster import NOW, FakeClusterCase, in_turn, partition

TIER = "quick"

FIRST, SECOND = TopicPartition("orders", 0), TopicPartition("orders", 1)


class PartitionTests(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.topics["orders"] = [partition(0), partition(1, leader=2, low=0, high=0)]
        self.configs["orders"] = {"min.insync.replicas": "1"}

    def test_a_healthy_topic(self):
        """If this failed, a healthy topic would be described wrongly."""
        self.expect(0, "explain orders", "orders is healthy", "20 records in 2", without=["accepts no", "Group"])
        self.expect(0, "explain orders-0", "2 of them must", "offsets 10 to 29", "is healthy", without=["preferred"])
        self.expect(0, "explain orders-1", "no records; the next one gets offset 0", "preferred leader is n1")
        self.expect(1, "explain orders-2", "has 2 partitions")
        self.expect(2, "explain order", "Did you mean 'orders'")

    def test_closed_topics(self):
        """If this failed, a topic that refuses producers would be called healthy without a remark."""
        self.configs["orders"] |= {"nebula.mirror": "old/1", "nebula.restoring": "false"}
        self.expect(0, "explain orders", "nebula mirror status old`", without=["restore"])
        self.configs["orders"]["nebula.restoring"] = "true"
        for name in ("orders", "orders-0"):
            self.expect(0, f"explain {name}", "until its restore is finished", without=["healthy"])

    def test_remaining_fault_tolerance(self):
        """If this failed, a user would stop a node that writes depend on."""
        for replicas, in_sync, minimum, phrase in (
            (5, 4, 1, "can lose 1 more"),
            (4, 3, 1, "One more failure"),
            (3, 2, 1, "One more failure"),
            (3, 2, 3, "Too few replicas"),
            (3, 2, 9, "3 of them must"),
        ):
            self.configs["orders"]["min.insync.replicas"] = str(minimum)
            self.topics["orders"][0] = partition(0, range(1, replicas + 1), in_step=list(range(1, in_sync + 1)))
            self.expect(0, "explain orders", "1 of 2 partitions of orders are healthy", phrase, without=["be read"])
        self.responses["topic_configs"] = NotAuthorised()
        self.expect(0, "explain orders-0", "min.insync.replicas is higher, which could not be read")

    def test_a_learner_is_not_in_the_quorum(self):
        """If this failed, a move to a node that is down would seem to put writes at risk."""
        self.add_node(4)
        self.topics["orders"][0] = partition(0, (1, 2, 4, 3), in_step=[1, 2, 3])
        self.responses["moving"] = {FIRST: Moving([1, 2, 4], [4], [3])}
        phrases = "on n1, n2, n3; 2 of them must", "moving to n1, n2, n4", "A new replica (n4)"
        self.expect(0, "explain orders-0", *phrases, without=["One more failure"])
        self.topics["orders"][0] = partition(0, (1, 2, 4, 3), in_step=[1, 2])
        self.expect(0, "explain orders-0", "Out of sync or down: n3.", "One more failure")

    def test_kafka_needs_no_quorum(self):
        """If this failed, Raft's rules would be applied to Kafka."""
        self.responses["node_configs"] = {1: TimedOut(), 2: {"log.dirs": None}, 3: TimedOut()}.get
        self.topics["orders"] = [partition(0, in_step=[1, 2]), partition(1, leader=-1, in_step=[2])]
        self.expect(0, "explain orders", "can lose 1 more", "was in the ISR: n2", without=["on disk"])
        self.responses["node_configs"] = TimedOut()
        self.expect(0, "explain orders-0", "One more failure")

    def test_advice_without_a_leader(self):
        """If this failed, a user would wait for an election that cannot happen."""
        self.topics["orders"][0] = partition(leader=-1)
        self.add_node(4)
        self.summary["lost"] = [{"name": "other-0", "new_disks": ["n1", "n2", "n3"], "empty": True}]
        for node, phrase in ((4, "should elect"), (3, "should elect"), (2, "Start n2, n3: a quorum needs 2 of 3")):
            self.stop_node(node)
            self.expect(0, "explain orders", "It has no leader", phrase, without=["is healthy"])
        self.summary["lost"][0]["name"] = "orders-0"
        self.expect(0, "explain orders-0", "topic recreate")

    def test_many_unhealthy_partitions(self):
        """If this failed, a summary would hide partitions with a different or worse problem."""
        self.topics["orders"] = [partition(number, in_step=[1, 2]) for number in range(11)]
        self.expect(0, "explain orders", "11 of 11 partitions of orders have the same", without=["orders-1", "healthy"])
        for other in (partition(1, in_step=[1, 3]), partition(1, in_step=[1, 2], leader=-1)):
            self.topics["orders"][1] = other
            self.expect(0, "explain orders", "orders-9 is", "1 more partitions are unhealthy", without=["orders-10"])

    def test_blocking_transactions(self):
        """If this failed, the command would advise aborting a transaction that blocks nothing."""
        self.responses["open_transactions"] = [
            OpenTransaction("bills", "", 7, 0, NOW * 1000, 9, {FIRST: 0, SECOND: -1})
        ]
        self.expect(0, "explain orders-0", "blocked at offset 0: transaction bills")
        self.expect(0, "explain orders-1", without=["blocked"])
        self.responses["open_transactions"] *= 12
        self.expect(0, "explain orders-0", "2 more open transactions")
        self.responses["open_transactions"] = NotAuthorised()
        self.expect(0, "explain orders-0", without=["transaction"])


class GroupTests(FakeClusterCase):
    def group(self, assignments, *lags):
        members = [MemberInfo("app-1", "app", "", None, each) for each in assignments]
        self.responses["describe_group"] = GroupInfo("billing", "Stable", "consumer", "range", members)
        self.responses["group_lag"] = [Lag("orders", n, 0, 9, lag, "", "", age) for n, (lag, age) in enumerate(lags)]

    def test_lag_and_unread_partitions(self):
        """If this failed, records that no member reads would go unnoticed."""
        self.group([[FIRST], []], (2, 30.0), (5, None), (0, None), (-1, None))
        phrases = "total lag is 7", "in orders-1 (5)", "leaves out 1 partition", "at least 30", "1 of them are idle"
        self.expect(0, "explain billing", *phrases, "No member is consuming orders-1, although")
        self.group([[FIRST]], (0, None))
        self.expect(0, "explain billing", "only member", "is 0 records.", without=["leaves out", "oldest", "idle"])
        self.group([], (-1, None))
        self.expect(0, "explain billing", "not committed any")

    def test_a_waiting_retry_is_named(self):
        """If this failed, an offset that does not move would have no explanation."""
        self.group([[FIRST]], (1, 0.0))
        row = {"topic": "orders", "partition": 0, "committed": 5, "finished": 294, "retry_offset": 5}
        self.reports["groups/billing"] = {"partitions": [row] * 11}
        phrases = "orders-0, offset 5 waits for its next attempt", "finished 294 other", "in 1 other partition"
        self.expect(0, "explain billing", *phrases, without=["held up", "oldest"])

    def test_a_group_that_is_held_up(self):
        """If this failed, a stuck group would be said to consume."""
        self.group([[FIRST]], (2, 30.0))
        self.expect(0, "explain billing", "are consuming", "published 30")
        for report in ({"trouble": "a cause"}, {"queue": {"limits": ["a cause"]}}):
            self.reports["groups/billing"] = report
            self.expect(0, "explain billing", "held up: a cause", without=["are consuming"])
        self.reports["groups/billing"] = {"queue": {"delayed": 2}, "seconds": 0}
        self.expect(0, "explain billing", "2 delayed jobs", without=["oldest"])


class RaftTests(FakeClusterCase):
    def test_lag_of_replicas(self):
        """If this failed, a lagging or silent replica would seem to have caught up."""
        self.expect(1, "raft", "not Nebula")
        states = (("n1", "leader", 12), ("n2", "follower", 7), ("n3", None, None))
        replicas = [{"node": n, "role": r, "match": m, "term": 1, "commit": 0, "heard": 0} for n, r, m in states]
        self.topics["orders"] = []
        self.reports |= {"map": {}, "raft?": {"rows": [{"name": "orders-0", "commit": 10, "replicas": replicas}]}}
        rows = self.columns(0, "raft orders-0", "behind")
        self.assertEqual(rows, [(0,), (3,), (None,)])
        self.assertIn("topic=orders&partition=0", self.paths[-1])

    def test_watching_one_topic(self):
        """If this failed, events would be repeated, lost without a notice, or shown for other topics."""
        events = [("event", {"ts": NOW, "group": group}) for group in ("orders-0", "orders-new-0")]
        news = {"last_event": "e7", "entries": [*events, ("gap", {"gap": {"node": "n2"}})]}
        self.reports |= {"map": {}, "events?": news, "events?after=e7": KeyboardInterrupt()}
        self.patch(raft, "follow", partial(raft.follow, sleep=self.time.sleep))
        for name in ("orders", "orders-0"):
            self.expect(130, f"raft -w {name}", "group=orders-0", "n2: some events were lost", without=["orders-new"])

    def test_all_pages_are_fetched(self):
        """If this failed, a large cluster's lists would end after the first page."""
        pages = [{"at": 1, "rows": [{"replicas": []}] * count} for count in (PAGE, 1)]
        self.reports |= {"map": {}, "raft?": in_turn(*pages, *pages)}
        self.assertEqual(len(fetch_report_rows(self.client, "raft")[1]), PAGE + 1)
        self.expect(0, "raft")
        self.assertEqual([path.partition("page=")[2] for path in self.paths], ["1", "2", "", "1", "2"])
