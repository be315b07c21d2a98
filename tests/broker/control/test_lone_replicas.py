"""The conditions under which the last of two replicas may continue alone."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

from twisted.internet.defer import Deferred, fail, succeed
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.lone_replicas import LoneReplicas, lost_partner, votes
from nebula.cluster.commands import Command, CreateTopic, Reassign, RegisterNode, encode
from nebula.cluster.state import ClusterState
from nebula.model import START, NebulaError, Position, Voter
from tests.support.simulator.calls import calls_through

TIER = "quick"

ME, OTHER = Voter("n1", "disk-1"), Voter("n2", "disk-1")


class LoneReplicasTests(SynchronousTestCase):
    """Replicas on n1 and n2, seen from n1."""

    def setUp(self) -> None:
        self.state = ClusterState()
        for name in ("n1", "n2", "n3"):
            self.apply(RegisterNode(name, "disk-1", "127.0.0.1", 5001))
        self.apply(CreateTopic("t", "t", ((0, ("n1", "n2")),)))
        self.leads = False
        self.members = SimpleNamespace(voters=(ME, OTHER), is_eligible=True, since=START)

    def apply(self, command: Command) -> None:
        self.assertNotIn("error", self.state.apply(encode(command)))

    def lost(self) -> tuple[Voter, list[str]] | None:
        replica: Any = SimpleNamespace(group=1, members=self.members, leads=self.leads)
        return lost_partner(self.state, ME, replica)

    def test_only_when_the_disk_is_gone(self) -> None:
        """If this failed, a node that is only away would be voted out, and two leaders could take records."""
        self.assertIsNone(self.lost())
        self.apply(RegisterNode("n2", "disk-2", "127.0.0.1", 5001))
        self.assertEqual(self.lost(), (OTHER, []))
        for wrong in ({"voters": (ME, OTHER, Voter("n3", "disk-1"))}, {"is_eligible": False}):
            kept = dict(vars(self.members))
            vars(self.members).update(wrong)
            self.assertIsNone(self.lost(), wrong)
            vars(self.members).update(kept)
        self.leads = True
        self.assertIsNone(self.lost())

    def test_a_third_one_may_know_more(self) -> None:
        """If this failed, records would be lost that the lost node had committed with one that this
        replica never heard of."""
        self.apply(Reassign("t", 0, ("n1", "n3")))
        self.apply(RegisterNode("n2", "disk-2", "127.0.0.1", 5001))
        self.assertEqual(self.lost(), (OTHER, ["n3"]))
        went_on: list[Voter] = []
        self.members.continue_without = lambda lost, _in_marker: went_on.append(lost)
        replica: Any = SimpleNamespace(group=1, name="t-0", members=self.members, leads=False, stopped=False)
        replicas: Any = SimpleNamespace(me=ME, groups={1: replica})
        answers: list[Deferred[Any]] = [succeed(True), fail(NebulaError("it is not there")), succeed(False)]
        lone_replicas = LoneReplicas(replicas, calls_through(lambda _name, _method, _group: answers.pop(0)))
        for second, outcome in enumerate(([], [], [OTHER]), 1):
            lone_replicas.tick(second, self.state)
            self.assertEqual(went_on, outcome)

    def test_who_votes(self) -> None:
        """If this failed, a newer voter would be passed over;
        or one that was removed long ago would keep a partition from going on."""
        members = SimpleNamespace(voters=(OTHER, ME), since=Position(2, 10))
        replicas: Any = SimpleNamespace(me=ME, groups={1: SimpleNamespace(members=members)})
        self.assertEqual(
            [votes(replicas, 1, Position(*since)) for since in ([2, 9], [2, 11], [3, 0])], [True, False, False]
        )
        members.voters = (OTHER,)
        self.assertEqual(
            (votes(replicas, 1, [2, 9]), votes(replicas, 2, [2, 9])), (False, True)
        )  # and one that is not open

    def test_not_when_the_replica_was_to_be_removed(self) -> None:
        """If this failed, records that only the other replica had stored would be discarded without an operator's
        consent."""
        self.apply(Reassign("t", 0, ("n2",)))
        self.apply(RegisterNode("n2", "disk-2", "127.0.0.1", 5001))
        self.assertIsNone(self.lost())

    def test_a_move_that_is_given_up(self) -> None:
        """If this failed, a partition whose move ended with the loss of the new node's disk could not be recovered, or
        would silently continue without that node's records."""
        self.apply(CreateTopic("one", "one", ((0, ("n1",)),)))
        self.apply(Reassign("one", 0, ("n2",)))
        self.apply(RegisterNode("n2", "disk-2", "127.0.0.1", 5001))
        replica: Any = SimpleNamespace(group=2, members=self.members, leads=False)
        self.assertIsNone(lost_partner(self.state, ME, replica))
        self.apply(Reassign("one", 0, ()))
        self.assertEqual(lost_partner(self.state, ME, replica), (OTHER, []))

    def test_every_other_host_must_deny_its_vote(self):
        """If this failed, a replica would continue alone beside a newer majority, or after it was stopped."""
        self.apply(RegisterNode("n4", "disk-1", "127.0.0.1", 5001))
        self.apply(Reassign("t", 0, ("n1", "n3", "n4")))
        self.apply(RegisterNode("n2", "disk-2", "127.0.0.1", 5001))
        for answer, meanwhile, expected in (
            (False, {}, True),
            (True, {}, False),
            (Failure(NebulaError("gone")), {}, False),
            (False, {"leads": True}, False),
            (False, {"stopped": True}, False),
        ):
            self.members.continue_without, late = Mock(), Deferred()
            replica = SimpleNamespace(group=1, name="t-0", members=self.members, leads=False, stopped=False)
            calls = calls_through(Mock(side_effect=[succeed(False), late]))
            LoneReplicas(SimpleNamespace(me=ME, groups={1: replica}), calls).tick(1, self.state)
            vars(replica).update(meanwhile)
            late.callback(answer)
            self.assertEqual(self.members.continue_without.called, expected, (answer, meanwhile))

    def test_a_partition_that_grows_does_not_continue_alone(self):
        """If this failed, a replica that may lack acknowledged records would become the only voter."""
        self.apply(RegisterNode("n2", "disk-2", "127.0.0.1", 5001))
        for group, replicas in enumerate((("n1",), ("n2", "n3")), 2):
            self.apply(CreateTopic(str(group), str(group), ((0, replicas),)))
            self.apply(Reassign(str(group), 0, ("n1", "n2")))
            self.assertIsNone(
                lost_partner(self.state, ME, SimpleNamespace(group=group, members=self.members, leads=False))
            )
