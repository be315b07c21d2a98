"""The changes, refusals and exit statuses of `nebula members` and `nebula upgrade`."""

from nebula.client import Moving, Quorum, TopicPartition
from nebula.errors.client import NotAuthorised, TimedOut
from nebula.levels import OLDEST
from nebula.operations.reassignment import POLL_S, Pacer
from tests.cli.fake_cluster import ADDRESS, UNKNOWN_REPORT, FakeClusterCase, in_turn, partition

TIER = "quick"

TP = TopicPartition("orders", 0)


def voters(*nodes):
    return {("__cluster_metadata", 0): Quorum(list(nodes), list(nodes))}


class ListTests(FakeClusterCase):
    def test_states_of_the_nodes(self):
        """If this failed, a node that is down or drained would look like the others."""
        self.stop_node(3)
        self.nodes[1].update(drained=True, rack="a")
        self.assertEqual(
            self.columns(0, "members", "name", "reachable", "controller", "drained", "rack"),
            [("n1", True, False, True, "a"), ("n2", True, True, False, None), ("n3", False, False, False, None)],
        )

    def test_no_controller_is_unhealthy(self):
        """If this failed, a script would take a cluster without a controller for healthy."""
        self.responses["leader"] = self.node(1)._replace(id=0)
        self.expect(0, "members", without=["no controller"])
        self.stop_node(3)
        self.responses["leader"] = TimedOut()
        for command in ("members", "members list"):
            self.expect(10, command, "no controller: 2 of 3")
        self.expect(3, "leader")

    def test_options_before_the_subcommand(self):
        """If this failed, -b would be ignored, and a node of another cluster removed."""
        self.expect(2, f"members -b {ADDRESS} remove n3 --yes")
        self.expect(2, "members -o json list")

    def test_leader_of_a_partition(self):
        """If this failed, the leader of another partition would be shown."""
        self.topics["orders"] = []
        leaders = {(None, 0): 1, ("orders", 0): 2, ("orders", 5): 3, ("orders-5", 1): 1, ("new-5", 0): 2}
        self.responses["leader"] = lambda *tp: self.node(leaders[tp])
        cases = {"": 1, "orders": 2, "orders 5": 3, "orders-5": 3, "orders-5 1": 1, "new-5": 2}
        for arguments, node in cases.items():
            self.expect(0, f"leader {arguments} -o json", f'"node": {node}')


class RemovalTests(FakeClusterCase):
    def test_remove_needs_yes(self):
        """If this failed, a dry run would remove a node, or approve of removing one that runs."""
        self.topics["orders"] = [partition(0, (1, 2))]
        self.expect(1, "members remove n3", "still running")
        self.expect(0, "members remove n3 --yes", changes=[("remove_node", 3)])  # the controller decides
        self.stop_node(3)
        self.expect(0, "members remove n3", "would remove n3")
        self.expect(0, "members remove 3 --yes", "removed n3", changes=[("remove_node", 3)])
        self.expect(2, "members remove n9 --yes")

    def test_a_node_with_replicas_stays(self):
        """If this failed, internal or moving partitions would lose a replica."""
        self.stop_node(3)
        self.topics = {"__own": [partition()]}
        self.expect(1, "members remove n3 --yes", "still has replicas of 1 partition")
        self.topics, self.responses["moving"] = {"orders": [partition(0, (1,))]}, {TP: Moving([3], [3], [1])}
        self.expect(1, "members remove n3 --yes", "still has replicas")

    def test_a_node_is_selected_by_its_whole_name(self):
        """If this failed, a node with a similar name would be removed."""
        self.nodes[1]["node"], self.nodes[2]["node"] = "n3.w2", "n"
        for name in ("n3", "3"):
            self.expect(0, f"members remove {name} --yes", changes=[("remove_node", 3)])


class DrainTests(FakeClusterCase):
    MARK, MOVE = ("order", 1, "drain", "n3"), ("move_replicas", {TP: [1, 2]})

    def setUp(self):
        super().setUp()
        self.topics["orders"] = [partition(0, (1, 3))]
        self.responses["quorums"] = voters(1, 2)

    def test_success_follows_the_replicas_and_the_vote(self):
        """If this failed, a user would stop a node that a quorum still needs."""
        moves = [{}, {}, {TP: Moving([1, 2], [2], [3])}, {TP: Moving([1, 2], [], [3])}, {TP: Moving([1], [], [2])}]
        quorums = [voters(1, 2, 3), {}, TimedOut(), voters(1, 2)]
        self.responses |= {"moving": lambda: moves.pop(0), "quorums": lambda _partitions: quorums.pop(0)}
        self.levels["finalized"] = OLDEST
        self.expect(0, "members drain n3", "no replicas; stop it", changes=[self.MARK, self.MOVE])
        self.assertEqual((moves, quorums), ([], []))

    def test_a_topic_that_is_created_before_the_mark(self):
        """If this failed, a drained node would keep a replica."""
        self.topics = {}
        self.responses["order"] = lambda *_order: self.topics.update(orders=[partition(0, (1, 3))])
        self.expect(0, "members drain n3", changes=[self.MARK, self.MOVE])

    def test_replicas_are_dropped_only_with_fewer(self):
        """If this failed, replicas would be dropped silently, or moved to a node that is down or drained."""
        for unusable in ({"state": "away"}, {"drained": True}):
            self.add_node(2, **unusable)
            self.expect(1, "members drain n3", "1 partition of n3 cannot move")
            changes = [self.MARK, ("move_replicas", {TP: [1]})]
            self.expect(0, "members drain n3 --fewer", without=["is down"], changes=changes)

    def test_a_node_that_is_down(self):
        """If this failed, the command would send its order to the stopped node, or wait for its vote."""
        self.stop_node(1)
        self.expect(0, "members drain n1", without=["cannot move"], changes=None)
        changes = [("order", 2, "drain", "n1"), ("move_replicas", {TP: [2]})]
        self.topics["orders"] = [partition(0, (1,))]
        self.expect(0, "members drain n1", "orders-0 cannot move without it", "to remove it", changes=changes)

    def test_without_a_mark_one_of_two_voters_must_stay(self):
        """If this failed, the command would advise a stop that ends the controller's quorum."""
        self.reports["levels"] = NotAuthorised()
        for nodes, status in (((1, 3), 1), ((1, 2), 0), ((1, 2, 3), 0)):
            self.responses["quorums"] = voters(*nodes)
            self.expect(status, "members drain n3", "cannot be marked", changes=[self.MOVE])
        for response in (NotAuthorised(), None):
            self.reports["levels"] = response
            self.expect(0, "members drain n3", "cannot be marked", changes=[self.MOVE])

    def test_undrain(self):
        """If this failed, a node would stay drained although the command says otherwise."""
        self.expect(0, "members undrain n3", "is not drained")
        self.nodes[3]["drained"] = True
        self.expect(0, "members undrain n3", "accepts replicas again", changes=[("order", 1, "undrain", "n3")])
        self.reports["cluster"] = {1: TimedOut(), 2: NotAuthorised(), 3: TimedOut()}.get
        self.expect(1, "members undrain 3", "NotAuthorised")
        self.expect(0, "members", "left out: the nodes' names")

    def test_drain_waits_for_the_last_of_several_moves(self):
        """If this failed, a node would be called empty while one of its replicas is still being copied."""
        own, other = Moving([1], [], [2, 3]), Moving([1], [], [2])
        moves = [{}, {}, {"a": own, "b": own}, {"a": other, "b": own}, {"b": own}, {"a": other}]
        self.responses["moving"] = lambda: moves.pop(0)
        self.expect(0, "members drain n3", "moving 2 partitions", changes=None)
        self.assertEqual(moves, [])

    def test_replicas_move_to_another_rack_or_machine(self):
        """If this failed, one failure could take all replicas of a partition after a drain."""
        self.add_node(4)
        changes = [self.MARK, ("move_replicas", {TP: [1, 4]})]
        self.nodes[2]["node"] = "n1.w2"
        self.expect(0, "members drain n3", changes=changes)
        for number, rack in enumerate("aabb", 1):
            self.add_node(number, rack=rack)
        self.expect(0, "members drain n3", changes=changes)

    def test_without_a_report_the_metadata_says_which_nodes_run(self):
        """If this failed, replicas would move to a node that is down."""
        self.reports["cluster"] = NotAuthorised()
        self.stop_node(2)
        self.expect(1, "members drain 3", "cannot move")


class BalanceTests(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.topics["orders"] = [partition(number, (1,)) for number in range(3)]
        self.reports["topics/orders"] = {"partitions": [{"partition": n, "bytes": 10 << 20} for n in range(3)]}

    def targets(self):
        return sorted(sorted(nodes) for _, moves in self.client.changes for nodes in moves.values())

    def test_balance_needs_yes(self):
        """If this failed, a dry run would move replicas, or call an unbalanced cluster balanced."""
        self.expect(0, "members balance", "would move 2 partitions (20.0 MiB);", without=["is balanced"])
        self.assertEqual(self.columns(0, "members balance", "replicas", "replicas_after"), [(3, 1), (0, 1), (0, 1)])
        self.expect(0, "members balance --yes", "is balanced", changes=None)
        self.assertEqual(self.targets(), [[2], [3]])
        self.reports["topics/orders"] = TimedOut()
        self.expect(0, "members balance", "size unknown")
        self.topics.clear()
        self.expect(0, "members balance", "is balanced", without=["would"])

    def test_replicas_are_added_and_never_removed(self):
        """If this failed, a grown cluster would keep the only copy of its records, or a topic would lose a replica."""
        self.topics["wide"] = [partition(0, (2, 3, 1))]
        self.expect(0, "members balance --replicas 3", "move 3 partitions (60.0 MiB), which raises", "of 1 topic to 3")
        self.expect(0, "members balance --replicas 3 --yes", "is balanced", changes=None)
        goals = {tp: nodes for _, moves in self.client.changes for tp, nodes in moves.items() if tp.topic == "orders"}
        self.assertEqual([sorted(nodes) for nodes in goals.values()], [[1, 2, 3]] * 3)
        self.assertEqual(sorted(nodes[0] for nodes in goals.values()), [1, 2, 3])
        self.assertEqual(self.columns(0, "members balance -r 2", "replicas_after"), [(3,), (3,), (3,)])
        self.nodes[3]["drained"] = True
        self.expect(1, "members balance --replicas 3 --yes", "needs 3 nodes, but the cluster has 2 nodes in service")

    def test_nodes_that_are_down_or_drained(self):
        """If this failed, replicas would move to a node that cannot take them."""
        self.stop_node(3)
        self.expect(1, "members balance --yes", "nodes are down: n3")
        self.nodes[3]["drained"] = True
        self.expect(0, "members balance --yes", changes=None)
        self.assertEqual(self.targets(), [[2]])

    def test_throttle(self):
        """If this failed, the moves would saturate the network in spite of --throttle."""
        self.patch(Pacer.__init__, "__defaults__", (self.time.monotonic,))
        self.expect(0, f"members balance --yes --throttle {1 << 20}", changes=None)
        self.assertApproximates(self.time.elapsed, 10, 2 * POLL_S)
        for rate in ("0", "fast"):
            self.expect(2, f"members balance --yes --throttle {rate}")

    def test_spread_over_racks(self):
        """If this failed, a dry run would move replicas, or both would stay in one rack."""
        self.topics["orders"] = [partition(0, (1, 2))]
        self.expect(1, "members spread --yes", "no node has a rack")
        self.nodes[1]["rack"] = self.nodes[2]["rack"] = "a"
        for unusable in ({"state": "away"}, {"drained": True}):
            self.add_node(3, rack="b", **unusable)
            ran = self.expect(0, "members spread --yes", "as far as possible")
            self.assertEqual("down get no replicas: n3" in ran.err, "state" in unusable)
        self.add_node(3, rack="b")
        self.expect(0, "members spread", "1 partition would be spread")
        self.responses["moving"] = in_turn({}, {TP: None}, {})
        self.expect(0, "members spread --yes", "moving 1 partition", "1 partition spread", changes=None)
        self.assertIn(self.targets(), ([[1, 3]], [[2, 3]]))

    def test_spread_over_machines(self):
        """If this failed, two replicas would stay on worker nodes of one machine."""
        self.topics["orders"], self.nodes[2]["node"] = [partition(0, (1, 2))], "n1.w2"
        self.expect(0, "members spread", "1 partition would be spread")

    def test_a_refused_move_is_no_success(self):
        """If this failed, the cluster would be called balanced although nothing has moved."""
        self.responses["move_replicas"] = NotAuthorised()
        self.expect(1, "members balance --yes", without=["is balanced"], changes=None)


class UpgradeTests(FakeClusterCase):
    FINALIZE = ("order", 2, "finalize", "6")

    def setUp(self):
        super().setUp()
        self.levels.update(id=2, finalized=5, newest=6, nodes={"n1": 6, "n2": 6, "n3": 6})

    def test_finalizing_needs_yes(self):
        """If this failed, a dry run would make a rollback impossible."""
        self.expect(0, "upgrade", "would finalize the cluster from level 5 to 6")
        self.expect(0, "upgrade --yes", "finalized the", changes=[self.FINALIZE])
        self.levels["finalized"] = 6
        self.expect(0, "upgrade --yes", "nothing to do")

    def test_every_node_must_run_the_newest_release(self):
        """If this failed, a node would be locked out, or an unfinished upgrade called complete."""
        for finalized in (5, 6):
            for level, phrase in ((5, "n3 still runs"), (None, "n3 cannot be reached"), (7, "n1, n2 still run")):
                self.levels["finalized"], self.levels["nodes"]["n3"] = finalized, level
                self.expect(1, "upgrade --yes", phrase)

    def test_another_node_reports_the_levels(self):
        """If this failed, an old, unregistered or silent node would decide the outcome."""
        for first in (UNKNOWN_REPORT, TimedOut(), {**self.levels, "id": 0, "finalized": 6}):
            self.reports["levels"] = {None: first, 1: first, 2: self.levels, 3: first}.get
            self.expect(0, "upgrade --yes", changes=[self.FINALIZE])

    def test_no_node_reports_the_levels(self):
        """If this failed, an outage or a refusal would be blamed on the nodes' release."""
        for response, status, phrase in (
            (None, 1, "not Nebula"),
            (TimedOut(), 3, "TimedOut"),
            (in_turn(TimedOut(), NotAuthorised()), 1, "NotAuthorised"),
        ):
            self.reports["levels"] = response
            self.expect(status, "upgrade --yes", phrase)
