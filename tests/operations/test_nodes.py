"""Draining, balancing and removing nodes, and moving replicas."""

from nebula.broker.admin.node_plans import NamedNode
from nebula.client import Quorum, TopicPartition
from nebula.errors import InvalidRequest
from nebula.errors.client import ConnectionLost, NoSuchTopic, NotAuthorised, TimedOut
from nebula.operations.balancing import prepare_balance, run_balance
from nebula.operations.draining import drain_node, remove_node
from nebula.operations.errors import OperationFailed
from nebula.operations.feedback import Feedback
from nebula.operations.nodes import list_nodes
from nebula.operations.reassignment import Pacer, run_paced
from nebula.operations.topics import move_topic
from nebula.operations.upgrade import finalize_upgrade
from tests.cli.fake_cluster import in_turn, partition
from tests.operations.procedure_case import ProcedureCase

TIER = "quick"

ORDERS = [TopicPartition("orders", number) for number in range(3)]


class DrainTests(ProcedureCase):
    def setUp(self):
        super().setUp()
        self.topics["orders"] = [partition(0, (1, 3))]
        self.responses["quorums"] = {("__cluster_metadata", 0): Quorum([1, 2], [1, 2])}
        self.all_nodes = list_nodes(self.client, self.feedback)

    def test_a_node_is_marked_emptied_and_only_then_removed(self):
        """If this failed, a node could get new replicas while it is drained, or be removed with its replicas."""
        third = self.all_nodes[2]
        self.assertRaises(InvalidRequest, remove_node, self.client, third)
        drain_node(self.client, self.all_nodes, third, self.feedback)
        remove_node(self.client, third)
        steps = [("order", 1, "drain", "n3"), ("move_replicas", {ORDERS[0]: [1, 2]}), ("remove_node", 3)]
        self.assertEqual(self.client.changes, steps)

    def test_a_cancelled_move_fails_the_drain(self):
        """If this failed, a node would count as empty because another command has cancelled its moves."""
        self.moves_finish = False
        error = self.assertRaises(
            OperationFailed, drain_node, self.client, self.all_nodes, self.all_nodes[2], self.feedback
        )
        self.assertIn("did not move as requested, such as orders-0", str(error))

    def test_a_refused_report_is_named(self):
        """If this failed, drained nodes would silently count as being in service."""
        self.reports["cluster"] = NotAuthorised()
        self.assertEqual(list_nodes(self.client, self.feedback)[0], NamedNode(1, "1", up=True))
        self.assertEqual(self.feedback.left_out, ["the nodes' names, and which are drained"])
        self.assertRaises(NotAuthorised, list_nodes, self.client, self.feedback, is_required=True)


class MoveTests(ProcedureCase):
    def setUp(self):
        super().setUp()
        self.topics["orders"] = [partition(number, (1,)) for number in range(3)]

    def targets(self):
        return sorted(sorted(nodes) for _, moves in self.client.changes for nodes in moves.values())

    def test_a_balance_is_planned_without_changes(self):
        """If this failed, a dry run would move replicas, or the plan would misstate what is copied."""
        self.reports["topics/orders"] = {"partitions": [{"partition": n, "bytes": 100} for n in range(3)]}
        plan = prepare_balance(self.client, 1, self.feedback)
        self.assertEqual((list(plan.bytes_to_copy.values()), self.client.changes), ([100, 100], []))
        run_balance(self.client, plan, Pacer(8, None), self.feedback)
        self.assertEqual(self.targets(), [[2], [3]])

    def test_the_nodes_rotate_for_a_whole_topic(self):
        """If this failed, one node would lead all partitions, or the replication factor would change unannounced."""
        move_topic(self.client, self.client.describe_topic("orders"), None, [2, 3], None, self.feedback)
        moves = dict(zip(ORDERS, ([2, 3], [3, 2], [2, 3]), strict=True))
        self.assertEqual(self.client.changes, [("move_replicas", moves)])
        self.assertIn("changes from 1 to 2", self.feedback.notes[0])

    def test_pacer_limits(self):
        """If this failed, too many partitions would move at once, or idle time would earn a burst."""
        pacer = Pacer(2, 100, self.time.monotonic)
        self.assertEqual([pacer.admit(2, 100), pacer.admit(1, 100), pacer.admit(0, 100)], [False, True, False])
        for pause in (1, 60):
            self.time.sleep(pause)
            self.assertEqual([pacer.admit(0, 100), pacer.admit(0, 100)], [True, False])

    def test_paced_moves_survive_failures(self):
        """If this failed, a move would be forgotten after an outage, or start beyond the limit."""
        states, started = [{"old"}, {"old"}, set(), {"a"}, TimedOut(), set(), {"b"}, set()], []
        outcome = in_turn(NoSuchTopic(), ConnectionLost(), None)
        self.responses["moving"] = lambda: states.pop(0)
        self.responses["move_replicas"] = lambda moves: started.append((*moves, len(states))) or outcome()
        run_paced(self.client, {"a": [1], "b": [2], "reordered": [2, 1]}, {"a": 0, "b": 0}, Pacer(1, None), Feedback())
        self.assertEqual((started, states), ([("reordered", 8), ("a", 5), ("a", 5), ("b", 2)], []))

    def test_a_rerun_waits_for_earlier_moves_and_reorders_all_partitions(self):
        """If this failed, the cluster would be called balanced while moves are in progress or were left out."""
        states = [{"a", "b"}, {"b"}, set()]
        self.responses["moving"] = lambda: states.pop(0)
        run_paced(self.client, {number: [2, 1] for number in range(201)}, {}, Pacer(1, None), Feedback())
        self.assertEqual((states, len(self.targets())), ([], 201))


class UpgradeTests(ProcedureCase):
    def test_a_level_is_finalized_once_all_nodes_have_it(self):
        """If this failed, a node of an older release would be locked out."""
        self.levels.update(finalized=5, newest=6, nodes={"n1": 6, "n2": 5})
        self.assertRaises(OperationFailed, finalize_upgrade, self.client)
        self.levels["nodes"]["n2"] = 6
        finalize_upgrade(self.client, dry_run=True)
        self.assertEqual(self.client.changes, [])
        finalize_upgrade(self.client)
        self.assertEqual(self.client.changes, [("order", 1, "finalize", "6")])
