"""`ClusterView`: partition leaders, reports of changed topics, and the wait for other nodes' state."""

from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.calls import ControllerUnreachable
from nebula.broker.control.cluster_listener import ClusterListener
from nebula.broker.control.view import AGAIN_S, CATCH_UP_WAIT_S, CHANGE_S, CURRENT_S, ClusterView
from nebula.broker.replicas.environment import Hello
from nebula.cluster.commands import CreateTopic, DeleteTopic, RegisterNode, encode
from nebula.cluster.state import ClusterState
from nebula.model import NodeName, TopicPartition, Voter
from tests.broker.control.test_cluster_formation import hello
from tests.support.simulator.calls import calls_through
from tests.support.simulator.host import ME, ManualHost

TIER = "quick"


class Links:
    """The links to the other nodes: those whose disks are named in `disks` are connected."""

    def __init__(self) -> None:
        self.disks = {"n2": "i"}
        self.answer: Deferred[Any] = Deferred()
        self.peer_calls = calls_through(self.call)

    def hellos(self) -> dict[NodeName, Hello]:
        return {name: {**hello(name), "incarnation": disk} for name, disk in self.disks.items()}

    def up(self, name: NodeName) -> bool:
        return name in self.disks

    def connected(self, voter: Voter) -> bool:
        return self.disks.get(voter.node) == voter.incarnation

    def call(self, name: NodeName, method: str, params: Any) -> Deferred[Any]:
        return self.answer


class Heard(ClusterListener):
    """Collects the reports since it was last read."""

    def __init__(self) -> None:
        self.names: list[str] = []

    def topic_changed(self, name: str) -> None:
        self.names.append(name)

    def topic_deleted(self, name: str, topic_id: str) -> None:
        self.names.append(f"{name} deleted")

    def restored(self) -> None:
        self.names.append("all")

    def take(self) -> list[str]:
        names, self.names = self.names, []
        return names


class ViewTestCase(SynchronousTestCase):
    """The view of n1, which is connected to n2. Each has a replica of the topics a and b, whose groups are 1 and 2."""

    def setUp(self) -> None:
        self.clock, self.links, self.heard = Clock(), Links(), Heard()
        self.host = ManualHost(me=Voter("n1", "i"))
        self.hear_from("n2")
        self.view = ClusterView(Voter("n1", "i"), self.host.replicas, self.host.presence, self.links, self.clock)  # type: ignore[arg-type]
        self.view.listen(self.heard)
        self.state = ClusterState()
        for name in ("n1", "n2"):
            self.state.apply(encode(RegisterNode(name, "i", "127.0.0.1", 5000)))
        for name in ("a", "b"):
            self.state.apply(encode(CreateTopic(name, name * 32, ((0, ("n1", "n2")),))))
        controller: Any = SimpleNamespace(state=self.state, applied=4)
        self.controller = controller
        self.view.follow(controller)

    def hear_from(self, name: str) -> None:
        """Record that this node has just heard from `name`."""
        self.host.heard[name] = self.host.now
        self.host.presence.tick()


class AbreastTests(ViewTestCase):
    """This node has applied four records of the controller's log, and the other one five."""

    def test_a_response_waits_for_another_nodes_state(self) -> None:
        """If this failed, a client that comes from another node would learn of fewer topics and partitions than
        before."""
        done = self.view.wait_for_seen_topics()
        self.links.answer.callback(5)
        self.assertNoResult(done)
        self.controller.applied = 5
        self.view.advanced()
        self.clock.advance(0)
        self.successResultOf(done)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_node_that_cannot_follow_answers(self) -> None:
        """If this failed, a node that hears no controller would answer no client at all."""
        done = self.view.wait_for_seen_topics()
        self.links.answer.callback(5)
        self.clock.advance(CATCH_UP_WAIT_S)
        self.successResultOf(done)


class DownNodeTests(ViewTestCase):
    """A node that leads a partition goes away, and another one tells clients of it."""

    def setUp(self) -> None:
        super().setUp()
        self.view.hinted([(7, 3, "n2")])
        self.state.nodes["n3"] = self.state.nodes["n1"]
        is_there = self.view.is_there
        self.view.absence._there = lambda name: name == "n3" or is_there(name)

    def reported(self) -> tuple[list[str], str | None]:
        """Return the nodes that are reported to clients, except n3, which completes the majority, and the leader."""
        return [name for name in ("n1", "n2") if name not in self.view.absence], self.view.live_leader(7)[0]

    def wait(self) -> None:
        for _ in range(12):
            self.view.tick()
            self.clock.advance(1)

    def test_a_leader_is_listed(self) -> None:
        """If this failed, kafka-python's producer would meet a leader that is nowhere,
        and never send anything again."""
        self.assertEqual(self.reported(), (["n1", "n2"], "n2"))
        self.links.disks.clear()
        self.host.died("n2")
        self.wait()
        self.assertEqual(self.reported(), (["n1"], None))
        self.links.disks["n2"] = "i"
        self.hear_from("n2")
        self.assertEqual(self.reported(), (["n1", "n2"], "n2"))

    def test_a_leader_that_hangs(self) -> None:
        """As above, for a node that keeps its connections and does nothing."""
        for _ in range(20):
            self.host.now += 0.1
            self.host.presence.tick()
        self.wait()
        self.assertEqual(self.reported(), (["n1"], None))


class ReportTests(ViewTestCase):
    """A change in the cluster is reported only for the topic that it concerns."""

    def replica(self, name: str) -> Any:
        return SimpleNamespace(group=1, tp=TopicPartition(name, 0), leads=False, leader=Voter("n2", "i"), term=5)

    def test_a_hint(self) -> None:
        """If this failed, clients would keep getting the previous leader,
        or one election would invalidate all topics."""
        self.view.hinted([(1, 7, "n2")])
        self.assertEqual(self.heard.take(), ["a"])
        self.view.hinted([(1, 7, "n2"), (99, 1, "n2")])
        self.assertEqual(self.heard.take(), [])

    def test_a_late_hint_is_ignored(self) -> None:
        """If this failed, an announcement that has waited in a relay would direct clients to an earlier leader."""
        self.view.hinted([(1, 7, "n2"), (1, 6, "n3")])
        self.assertEqual(self.view.leader(1), ("n2", 7))

    def test_a_local_replica(self) -> None:
        """If this failed, clients would not get the leader and voters that a local replica knows."""
        replica = self.replica("b")
        self.view.leader_changed(replica, (4, None))
        self.assertEqual(self.heard.take(), ["b"])
        for change in (self.view.members_changed, self.view.opened, self.view.closing):
            change(replica)
            self.assertEqual(self.heard.take(), ["b"])

    def test_deleted_topics(self) -> None:
        """If this failed, the cached state of a deleted topic would be used for the next topic of its name."""
        delete = DeleteTopic("a")
        self.view.applied(delete, {"error": "no"})
        self.assertEqual(self.heard.take(), [])
        self.view.applied(delete, self.state.apply(encode(delete)))
        self.assertEqual(self.heard.take(), ["a deleted"])
        before, self.controller.state = self.state, ClusterState()
        self.view.restored(before)
        self.assertEqual(self.heard.take(), ["b deleted", "all"])

    def test_a_peer_that_dies(self) -> None:
        """If this failed, a dead node would be named as the leader until another is elected,
        and clients would wait for it."""
        self.view.hinted([(1, 7, "n2")])
        self.assertEqual(self.view.live_leader(1), ("n2", 7))
        del self.links.disks["n2"]
        self.assertEqual(self.view.live_leader(1), (None, 7))

    def test_a_leader_that_lost_its_disk(self) -> None:
        """If this failed, a node that returns with an empty disk would still be named as the leader of its former
        partitions."""
        self.host.replicas.groups[1] = self.replica("a")
        self.assertEqual(self.view.live_leader(1), ("n2", 5))
        self.links.disks["n2"] = "new"
        self.assertEqual(self.view.live_leader(1), (None, 5))

    def test_a_hinted_leader_that_lost_its_disk(self) -> None:
        """If this failed, a node that has lost its disk would be named as the leader of a group without a local replica
        that knows its leader."""
        self.view.hinted([(1, 7, "n2")])  # it may come before the hello
        self.view.met(Voter("n2", "i"))
        self.view.met(Voter("n2", "i"))
        self.assertEqual(self.view.live_leader(1), ("n2", 7))
        self.heard.take()
        self.view.met(Voter("n2", "new"))
        self.assertEqual(self.view.live_leader(1), (None, 0))
        self.assertEqual(self.heard.take(), ["a"])


class CurrentTests(ViewTestCase):
    """A request waits for the controller's earlier decisions."""

    def test_a_node_that_lags(self) -> None:
        """If this failed, a topic whose deletion was answered would still exist for a user who asks another node to
        create it."""
        decided: Deferred[int] = Deferred()
        self.controller.read_point = lambda: decided
        current = self.view.wait_for_controller()
        decided.callback(6)
        self.clock.advance(CURRENT_S)
        self.assertNoResult(current)
        self.controller.applied = 6
        self.view.hinted([])  # anything that changes the view
        self.clock.advance(0)
        self.successResultOf(current)

    def test_without_a_controller(self) -> None:
        """If this failed, tools could not even describe a cluster that has lost its majority."""
        self.controller.read_point = lambda: fail(ControllerUnreachable("gone"))
        current = self.view.wait_for_controller()
        self.clock.advance(0)
        self.successResultOf(current)
        self.controller.read_point = Deferred
        hanging = self.view.wait_for_controller()
        self.assertNoResult(hanging)
        self.clock.advance(CURRENT_S)
        self.successResultOf(hanging)

    def test_a_change_while_the_controller_moves(self) -> None:
        """If this failed, a topic deleted just before the controller moved would be refused as existing, and a retrying
        client would mistake that for its own creation."""
        answers = [fail(ControllerUnreachable("moved")), fail(ControllerUnreachable("moved")), succeed(6)]
        self.controller.read_point = lambda: answers.pop(0)
        current = self.view.wait_for_controller(patient=True)
        self.clock.pump([AGAIN_S] * 3)
        self.assertNoResult(current)
        self.controller.applied = 6
        self.view.advanced()
        self.clock.advance(0)
        self.successResultOf(current)
        self.controller.read_point = lambda: fail(ControllerUnreachable("gone"))
        current = self.view.wait_for_controller(patient=True)
        self.clock.pump([AGAIN_S] * round(CHANGE_S / AGAIN_S + 2))
        self.successResultOf(current)
        self.assertEqual(self.clock.getDelayedCalls(), [])


class UnformedTests(SynchronousTestCase):
    """A node that belongs to no cluster yet."""

    def test_an_empty_node_responds(self) -> None:
        """If this failed, any request to an empty node would end in a traceback."""
        host = ManualHost()
        view = ClusterView(ME, host.replicas, host.presence, Links(), Clock())  # type: ignore[arg-type]
        self.assertEqual((view.formed, view.caught_up, view.topic("a")), (False, False, None))
        self.successResultOf(view.wait_for_controller())
        self.successResultOf(view.wait_for_seen_topics())
        self.failureResultOf(view.submit(DeleteTopic("a")), ControllerUnreachable)


class DeletedTests(ViewTestCase):
    """The state that remains of a deleted topic."""

    def test_hints_go(self) -> None:
        """If this failed, a program that makes and deletes topics all day would fill the nodes' memory."""
        self.view.hinted([(1, 5, "n2"), (2, 5, "n2"), (3, 5, "n2")])
        self.view.applied(DeleteTopic("a"), self.state.apply(encode(DeleteTopic("a"))))
        self.view.hinted([(1, 6, "n2")])
        self.assertEqual([self.view.leader(group)[0] for group in (1, 2, 3)], [None, "n2", "n2"])
        self.state.apply(encode(DeleteTopic("b")))
        self.view.restored(ClusterState())
        self.assertEqual([self.view.leader(group)[0] for group in (1, 2, 3)], [None, None, "n2"])
