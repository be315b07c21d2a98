"""Commands of a node that does not lead the controller, and a member's reactions to failures."""

from types import SimpleNamespace
from unittest import mock
from unittest.mock import Mock, patch

from twisted.internet.defer import Deferred, fail, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.calls.errors import OtherTerm, PeerGone
from nebula.broker.control import cluster_formation
from nebula.broker.control.calls import ControllerUnreachable, report_unregistered
from nebula.broker.control.cluster_formation import LISTEN_S
from nebula.broker.control.controller import Controller
from nebula.broker.control.identity import Identity
from nebula.broker.control.lone_replicas import LoneReplicas
from nebula.broker.control.replica_mover import ReplicaMover
from nebula.broker.control.replica_removal import ReplicaRemoval
from nebula.broker.replicas.environment import CONTROLLER
from nebula.cluster.commands import (
    DeleteTopic,
    FinalizeLevel,
    FinishReassign,
    Reassign,
    RecordBackup,
    RegisterNode,
    UnregisterNode,
)
from nebula.cluster.state import ClusterState
from nebula.levels import NEWEST, OLDEST
from nebula.model import START, DecodeError, NotLeading, Voter
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from tests.broker.control.test_cluster_formation import hello
from tests.support.simulator.broker import ManualBroker

TIER = "quick"


class ForwardingTests(SynchronousTestCase):
    """A node that considers n2 the leader of term 1."""

    def setUp(self):
        self.replica = Mock(
            leads=False,
            leader=Voter("n2", "i"),
            term=1,
            log=SimpleNamespace(start_record=lambda: SimpleNamespace(snapshot=b"", position=START)),
        )
        self.calls = Mock(ask=Mock(side_effect=lambda *_: succeed(("n3", 2))))
        self.controller = Controller(self.replica, self.calls, lambda: None, Mock())

    def submit(self, *outcomes):
        self.calls.ask_in_term = Mock(side_effect=outcomes)
        return self.controller.submit(DeleteTopic("t"))

    def test_a_refused_command_goes_to_the_new_leader_once(self):
        """If this failed, a change would fail after each election, or go to an old term."""
        self.assertEqual(self.successResultOf(self.submit(fail(OtherTerm()), succeed({"done": 1}))), {"done": 1})
        self.assertEqual(
            [call.args[:3] for call in self.calls.ask_in_term.call_args_list],
            [("n2", CONTROLLER, 1), ("n3", CONTROLLER, 2)],
        )
        self.failureResultOf(self.submit(fail(OtherTerm()), fail(OtherTerm())), ControllerUnreachable)

    def test_an_unknown_outcome_is_not_retried(self):
        """If this failed, a deletion could be executed twice."""
        self.failureResultOf(self.submit(fail(PeerGone("gone")), succeed({})), PeerGone)

    def test_a_command_above_the_level_is_not_sent(self):
        """If this failed, an older leader would get a command that stops every older node."""
        self.enterContext(patch("nebula.broker.control.controller.needed_level", return_value=NEWEST))
        self.assertEqual(
            (self.successResultOf(self.controller.submit(RecordBackup(1)))["kind"], self.calls.mock_calls),
            ("OlderNodes", []),
        )

    def test_only_a_registration_is_passed_on(self):
        """If this failed, a command would travel without a term, and a late copy could be applied."""
        self.replica.leader = None
        self.calls.is_served_by = lambda name, _call: name == "n2"
        self.calls.ask_in_term = Mock(side_effect=lambda *_: succeed({}))
        controller = Controller(self.replica, self.calls, lambda: "n2", Mock())
        for command, in_term in (RegisterNode("n1", "i", "h", 1), False), (DeleteTopic("t"), True):
            self.successResultOf(controller.submit(command))
            self.assertEqual(self.calls.ask_in_term.called, in_term)


class MemberTests(SynchronousTestCase):
    def test_an_unknown_command_stops_the_controller(self):
        """If this failed, a node would skip a command, and its state would differ from all others."""
        node = ManualBroker()
        replica, batch = node.cluster.controller.replica, build_batch([(None, b"of a newer release", (), 0)])
        replica.append(batch, read_header(batch)).addErrback(lambda failure: failure.trap(NotLeading))
        node.run()
        self.assertEqual(node.broken, [replica])

    def test_a_corrupt_controller_log_ends_the_start(self):
        """If this failed, a node would wait forever without a reason."""
        disk = ManualBroker().disk
        disk.inode("/d/partitions/00000000-controller/start").flip(20, 0)
        self.patch(ManualBroker, "step_on", self.fail)
        self.assertRaises(DecodeError, ManualBroker, disk)

    def test_an_unregistered_node_is_notified(self):
        """If this failed, a node that was removed while it was down would never register again."""
        node = ManualBroker()
        node.meet("n2")
        node.meet("n3")
        node.submit(UnregisterNode("n3"))
        node.call = Mock(side_effect=lambda *_: Deferred())
        for name in ("n2", "n3"):
            node.membership.met(hello(name))
        self.assertEqual(
            [call.args[0] for call in node.call.call_args_list if call.args[1] == report_unregistered.name], ["n3"]
        )
        self.assertEqual(node.membership.known_members(), {"n1", "n2"})

    def test_a_reachable_node_listens_before_it_founds(self):
        """If this failed, a node that has lost its disk would found a second cluster."""
        self.assertEqual(
            [ManualBroker(host=host, insecure=True).now >= LISTEN_S for host in ("127.0.0.1", "0.0.0.0")], [False, True]
        )

    def test_a_move_that_is_done_is_finished(self):
        """If this failed, a reassignment would never end, or the departed replica would stay."""
        node = ManualBroker()
        node.meet("n2")
        node.others.clear()
        node.create("t")
        node.create("away", replicas=("n1", "n2"))
        node.membership.tick()
        node.submit(
            Reassign("t", 0, ("n2",)), Reassign("t", 0, ()), Reassign("away", 0, ("n2",)), FinishReassign(2, ("n2",))
        )
        self.assertFalse(node.cluster.partition(1).settled)
        for _ in range(3):
            node.membership.tick()
            node.step_on()
        self.assertEqual((node.cluster.partition(1).settled, node.replicas.held()), (True, [CONTROLLER, 1]))

    def test_nothing_changes_before_the_node_has_caught_up(self):
        """If this failed, replicas would be moved or deleted according to an outdated state."""
        node = ManualBroker()
        parts = [
            self.enterContext(mock.patch.object(cls, "tick")) for cls in (ReplicaMover, LoneReplicas, ReplicaRemoval)
        ]
        node.membership.registration.stop()
        for node.cluster.caught_up in (False, True):
            node.membership.tick()
            self.assertEqual([part.called for part in parts], [node.cluster.caught_up] * 3)

    def test_a_new_level_is_stored(self):
        """If this failed, an earlier release could start on data that it cannot read."""
        self.patch(cluster_formation, "NEWEST", OLDEST)
        node = ManualBroker()
        node.submit(FinalizeLevel(NEWEST))
        self.assertEqual(Identity.load(node.disk, "/d", "n1", None).level, NEWEST)

    def test_a_snapshot_has_the_effects_of_its_commands(self):
        """If this failed, a node that was away would keep its old level, and replicas that have moved."""
        self.patch(cluster_formation, "NEWEST", OLDEST)
        node = ManualBroker()
        node.meet("n2")
        node.others.clear()
        node.create("t", replicas=("n1", "n2"))
        node.membership.tick()
        state, controller = ClusterState.decode(node.cluster.state.encode()), node.cluster.controller
        for command in (FinalizeLevel(NEWEST), Reassign("t", 0, ("n2",)), FinishReassign(1, ("n2",))):
            state.carry_out(command)
        controller.installed(SimpleNamespace(snapshot=state.encode(), position=controller.replica.commit))
        node.membership.tick()
        self.assertEqual(
            (Identity.load(node.disk, "/d", "n1", None).level, node.replicas.held()), (NEWEST, [CONTROLLER])
        )

    def test_an_identity_that_cannot_be_stored_stops_the_node(self):
        """If this failed, a node would take part in a cluster that it forgets at its restart."""
        node, error = ManualBroker(), OSError("by this test")
        node.membership.formation.tick, node.drain.disk_failed = Mock(side_effect=error), Mock()
        node.membership.met(hello("n2"))
        node.drain.disk_failed.assert_called_once_with(error)
