"""A node's checks that its copy of the cluster state is current, and its conclusions about other nodes."""

from functools import partial
from types import SimpleNamespace
from typing import get_args
from unittest.mock import Mock

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.calls.errors import OtherTerm
from nebula.broker.calls.transport_calls import call_in_term
from nebula.broker.control.assigned_replicas import AssignedReplicas
from nebula.broker.control.calls import (
    ControllerUnreachable,
    find_controller,
    find_departed_replicas,
    get_read_point,
    wait_until_applied,
)
from nebula.broker.control.controller import PROPAGATION_TIMEOUT_S, Propagation
from nebula.broker.control.registration import Registration
from nebula.broker.control.replica_removal import ReplicaRemoval
from nebula.broker.control.view import CURRENT_S
from nebula.broker.replicas.environment import CONTROLLER
from nebula.cluster.access.tokens import RevokeJoinToken, TokenCommand
from nebula.cluster.access.users import DropCredential, UserCommand
from nebula.cluster.commands import (
    CreateTopic,
    DeleteTopic,
    EditConfigs,
    FinishReassign,
    Reassign,
    RegisterNode,
    SetConfigs,
    SetDrained,
    encode,
)
from nebula.cluster.mirrors import PromoteMirror
from nebula.cluster.state import ClusterState
from nebula.levels import NEWEST, OLDEST
from nebula.model import NebulaError, NotLeading, Voter
from tests.broker.control.test_view import ViewTestCase
from tests.support.simulator.broker import ManualBroker
from tests.support.simulator.calls import calls_through
from tests.support.simulator.host import ME

TIER = "quick"


class ConfirmationTests(ViewTestCase):
    """This node has applied four records."""

    def test_confirm_state(self):
        """If this failed, a node that lags would treat a topic as deleted."""
        for point, expected in ((succeed(4), True), (succeed(5), False), (fail(ControllerUnreachable()), False)):
            self.controller.read_point = lambda point=point: point
            deferred = Deferred.fromCoroutine(self.view.confirm_state())
            self.clock.advance(CURRENT_S)
            self.assertIs(self.successResultOf(deferred), expected)
        self.view.controller = None
        self.assertFalse(self.successResultOf(Deferred.fromCoroutine(self.view.confirm_state())))
        self.failureResultOf(self.view.submit(DeleteTopic("a")), ControllerUnreachable)

    def test_offsets_of_a_recreated_topic(self):
        """If this failed, a group would skip the first records of a new topic with an old name."""
        for name, topic_id, expected in (("a", "a", True), ("a", "b", False), ("a", "0", True), ("c", "b", True)):
            self.assertEqual(
                self.view.is_current_topic(name, SimpleNamespace(topic_id=bytes.fromhex(topic_id * 32))), expected
            )

    def test_a_refused_deletion(self):
        """If this failed, the offsets of a topic that still exists would be deleted."""
        self.view.applied(DeleteTopic("a"), {"error": "no"})
        self.assertEqual(self.heard.take(), [])

    def test_isolation(self):
        """If this failed, a node that misses elections would report old leaders, or the last running node none."""
        ended = set()
        self.links.ended = ended.__contains__
        self.view.behind_cut_links = frozenset({"n2"})
        self.assertFalse(self.view.is_isolated)
        self.state.apply(encode(RegisterNode("n3", "i", "127.0.0.1", 5000)))
        self.assertTrue(self.view.is_isolated)
        ended.add("n3")
        self.assertFalse(self.view.is_isolated)

    def test_nodes_that_are_up(self):
        """If this failed, a silent node would count as up, or a relayed one as down."""
        self.host.died("n2")
        self.assertEqual(self.view.up(), {"n1": "i"})
        self.failureResultOf(self.view.ask_leader(1, get_read_point), NotLeading)
        self.links.disks.clear()
        self.view.behind_cut_links = self.view.hung_disks = frozenset({"n2"})
        self.view.hinted([(1, 3, "n2")])
        self.assertEqual(
            (self.view.up(), self.view.live_leader(1), self.view.unwritable_disks()),
            ({"n1": "i", "n2": "i"}, ("n2", 3), {"n2"}),
        )

    def test_changed_credentials_are_announced(self):
        """If this failed, sessions would survive the removal of their password or token."""
        self.view.listen(listener := Mock())
        for count, kind in enumerate(get_args(UserCommand | TokenCommand), 1):
            self.view.applied(Mock(kind), {})
            self.assertEqual(listener.credentials_changed.call_count, count)

    def test_a_snapshot_with_a_recreated_topic(self):
        """If this failed, a deleted topic's offsets would apply to a new topic of its name."""
        before = ClusterState.decode(self.state.encode())
        for command in (DeleteTopic("a"), CreateTopic("a", "c" * 32, ((0, ("n1",)),))):
            self.state.carry_out(command)
        self.view.restored(before)
        self.assertEqual(self.heard.take(), ["a deleted", "all"])

    def test_finalized_levels(self):
        """If this failed, a feature would be used one level too early or too late."""
        self.state.level = NEWEST
        self.assertEqual([self.view.finalized(level) for level in (OLDEST, NEWEST, NEWEST + 1)], [True, True, False])

    def test_only_a_newer_leader_behind_a_cut_replaces_the_known_one(self):
        """If this failed, clients would be sent to a former leader."""
        self.view.hinted([(1, 5, "n3")])
        for term, self.view.behind_cut_links, expected in ((4, (), "n2"), (5, {"n3"}, "n2"), (4, {"n3"}, "n3")):
            self.host.replicas.groups[1] = SimpleNamespace(leader=Voter("n2", "i"), term=term)
            self.assertEqual(self.view.leader(1)[0], expected)

    def test_full_disks_are_unwritable(self):
        """If this failed, leaderships would move to a node whose disk is full."""
        self.links.hellos = {"n2": {"full": True}, "n3": {"full": False}, "n4": {}}.copy
        self.view.hung_disks = frozenset({"n5"})
        self.patch(self.host.drain.space, "full", True)
        self.assertEqual(self.view.unwritable_disks(), {"n1", "n2", "n5"})


class ReadinessTests(SynchronousTestCase):
    def setUp(self):
        self.submitted, self.ready, self.point = [], [], Deferred()
        self.controller = SimpleNamespace(
            state=ClusterState(), applied=4, submit=self.submit, read_point=lambda: self.point
        )
        self.view = SimpleNamespace(me=ME, controller=self.controller, caught_up=False, finalized=lambda _level: True)
        self.addresses = SimpleNamespace(client_addresses=(("h", 1),), gossip=("h", 2), raft_address=("h", 3))
        self.registration = Registration(
            self.view, self.addresses, Clock(), lambda: self.ready.append(True), lambda: NEWEST
        )
        self.registration.tick()

    def submit(self, command):
        self.submitted.append(command)
        return succeed(self.controller.state.carry_out(command))

    def test_ready_only_at_the_read_point(self):
        """If this failed, a starting node would serve clients without the latest topics and ACLs."""
        self.registration.tick()
        self.point.errback(ControllerUnreachable())
        self.point = succeed(5)
        self.registration.tick()
        self.assertEqual(self.ready, [])
        self.controller.applied = 5
        self.registration.tick()
        self.assertEqual(self.ready, [True])

    def test_each_change_is_registered_once(self):
        """If this failed, clients and peers would use a node's old address or disk."""
        self.view.caught_up = True
        move = partial(partial, setattr, self.addresses)
        for change in (
            move("gossip", ("g", 2)),
            move("gossip", ("g", 4)),
            move("raft_address", ("h", 5)),
            move("client_addresses", (("h", 6),)),
            partial(setattr, self.view, "me", Voter("n1", "new")),
            self.registration.forgotten,
        ):
            self.submitted.clear()
            change()
            self.registration.tick()
            self.registration.tick()
            self.assertEqual(len(self.submitted), 1, change)


class PeerCallTests(SynchronousTestCase):
    """The calls that a member serves and makes."""

    def setUp(self):
        self.node = ManualBroker()
        self.node.create("t")
        self.controller = self.node.cluster.controller
        self.ask = partial(self.node.peer_calls.ask, "n1")

    def test_a_call_needs_the_leader_of_its_term(self):
        """If this failed, a late call would be executed after its retry at another leader."""
        replica = self.node.replicas.groups[1]
        call = find_controller.name, find_controller.to_params(())
        self.assertEqual(self.successResultOf(self.ask(call_in_term, 1, replica.term, *call))[0], "n1")
        for group, term in ((1, replica.term - 1), (1, replica.term + 1), (9, replica.term)):
            self.failureResultOf(self.ask(call_in_term, group, term, *call), OtherTerm)
        replica.step_down()
        self.failureResultOf(self.ask(call_in_term, 1, replica.term, *call), OtherTerm)

    def test_only_the_leader_releases_replicas(self):
        """If this failed, a replica would be deleted because of an outdated state."""
        self.assertEqual(
            [self.successResultOf(self.ask(find_departed_replicas, name, [1])) for name in ("n1", "n2")], [[], [1]]
        )
        self.controller.replica.step_down()
        self.failureResultOf(self.ask(find_departed_replicas, "n2", [1]), ControllerUnreachable)
        self.failureResultOf(self.ask(get_read_point), NotLeading)
        for refused in (
            self.controller.read_point(),
            self.controller.submit(DeleteTopic("t")),
            self.controller.submit_here(encode(DeleteTopic("t"))),
        ):
            self.failureResultOf(refused, ControllerUnreachable)

    def test_a_command_of_a_deposed_leader(self):
        """If this failed, a change that may be lost would be acknowledged, or never answered."""
        done, point = self.controller.submit(DeleteTopic("t")), self.controller.read_point()
        self.controller.replica.step_down()
        self.node.run()
        self.failureResultOf(done, ControllerUnreachable)
        self.failureResultOf(point, NotLeading)

    def test_waiting_for_an_offset(self):
        """If this failed, a node would confirm an ACL change that it has not applied."""
        self.successResultOf(self.ask(wait_until_applied, self.controller.applied))
        done = self.ask(wait_until_applied, self.controller.applied + 1)
        self.assertNoResult(done)
        self.node.submit(DeleteTopic("t"))
        self.successResultOf(done)

    def test_a_config_change_waits_for_the_other_nodes(self):
        """If this failed, a change would be acknowledged before it is in force."""
        clock, requests = Clock(), []

        def ask(name, _call, offset):
            requests.append((name, offset, Deferred()))
            return requests[-1][2]

        def change():
            done = self.controller.submit(SetConfigs("t", {"retention.ms": "5"}))
            self.node.run()
            self.assertNoResult(done)
            return done

        self.controller.propagation = Propagation(clock, SimpleNamespace(ask=ask), lambda: ["n2", "n3"])
        first, second = change(), change()
        requests[0][2].callback(None)
        self.assertNoResult(first)
        clock.advance(PROPAGATION_TIMEOUT_S)
        self.successResultOf(first)
        self.assertNoResult(second)
        end = self.controller.applied
        self.assertEqual([row[:2] for row in requests], [("n2", end - 1), ("n3", end - 1), ("n2", end)])
        requests[2][2].callback(None)
        self.successResultOf(second)

    def test_a_lost_announcement_is_repeated(self):
        """If this failed, another node would never learn who leads a partition."""
        self.node.meet("n2")
        answers = [succeed(None), fail(NebulaError("gone"))]
        self.node.call = Mock(side_effect=lambda *_: answers.pop())
        announcements = self.node.membership.announcements
        announcements.announce_all("n2")
        announcements.tick()
        announcements.tick()
        self.assertEqual(self.node.call.call_count, 2)

    def test_removal_needs_the_leaders_confirmation(self):
        """If this failed, a node that replays old commands would delete a replica that has come back."""
        self.node.meet("n2")
        self.node.submit(Reassign("t", 0, ("n2",)), FinishReassign(1, ("n2",)))
        self.node.replicas.groups[1].step_down()
        answers = [succeed([1]), succeed([]), fail(NebulaError("gone"))]
        removal = ReplicaRemoval(self.node.replicas, calls_through(lambda *_: answers.pop()))
        for leader in (None, "n1", "n2", "n2", "n2"):
            self.assertIn(1, self.node.replicas.held())
            removal.tick(SimpleNamespace(state=self.controller.state, knows_all=False, leader=leader))
        self.assertNotIn(1, self.node.replicas.held())

    def test_the_controllers_voters(self):
        """If this failed, a founder that has not registered yet would be removed from the controller."""
        state, founders = ClusterState(), tuple(Voter(name, "i") for name in ("n1", "n2", "n3"))
        assignment = AssignedReplicas(
            "n1", SimpleNamespace(groups={CONTROLLER: SimpleNamespace(members=SimpleNamespace(voters=founders))}), None
        )
        state.carry_out(RegisterNode(*founders[0], "h", 1))
        self.assertEqual(assignment.goals(state)[CONTROLLER], ())
        for founder in founders[1:]:
            state.carry_out(RegisterNode(*founder, "h", 1))
        self.assertEqual(assignment.goals(state)[CONTROLLER], founders)

    def test_a_leader_that_has_not_applied_its_log_releases_nothing(self):
        """If this failed, a replica would be deleted although a committed command has reassigned it back."""
        self.controller.applied -= 1
        self.failureResultOf(self.ask(find_departed_replicas, "n2", [1]), ControllerUnreachable)
        point = self.controller.read_point()
        self.controller.committed = lambda _commit: None
        self.node.run()
        self.assertEqual(self.successResultOf(point), self.controller.applied + 1)

    def test_which_commands_wait_for_the_other_nodes(self):
        """If this failed, a revoked access would be acknowledged while other nodes still allow it."""
        self.controller.propagation = Mock(wait=lambda _offset: Deferred())
        for command, waits in (
            (DropCredential("ann", "SCRAM-SHA-256"), True),
            (RevokeJoinToken("id"), True),
            (EditConfigs("topic", "t", ()), True),
            (SetDrained("n1", False), True),
            (PromoteMirror("m"), True),
            (DeleteTopic("t"), False),
        ):
            done = self.controller.submit(command)
            self.node.run()
            self.assertEqual(done.called, not waits, command)

    def test_learners_must_apply_a_change_too(self):
        """If this failed, a change would be acknowledged before the nodes without a vote enforce it."""
        for name in ("n2", "n3", "n4"):
            self.node.meet(name)
        voter, learner, dead = (Voter(*item) for item in self.node.others.items())
        self.node.died("n4")
        replica = Mock(members=Mock(voters=(voter, dead), learners=(learner,)))
        self.assertEqual(self.node.membership._live_followers(replica), ["n2", "n3"])

    def test_only_led_partitions_are_announced(self):
        """If this failed, clients would be sent to a follower."""
        self.node.replicas.groups[1].step_down()
        self.node.call = Mock(return_value=Deferred())
        self.node.membership.announcements.announce_all("n2")
        self.assertEqual([row[0] for row in self.node.call.call_args.args[2]], [CONTROLLER])
