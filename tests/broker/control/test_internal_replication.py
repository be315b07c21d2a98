"""Internal topics gain replicas when a cluster grows."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.internal_replication import TICKS_PER_CHECK, InternalReplication
from nebula.cluster.commands import Reassign, SetDrained
from nebula.records.schedules import schedule_topic
from tests.support.simulator.broker import ManualBroker

TIER = "quick"

OFFSETS = "__consumer_offsets"


class InternalReplicationTests(SynchronousTestCase):
    def setUp(self):
        self.node = ManualBroker()
        self.view = self.node.cluster
        self.service = InternalReplication(self.view)
        self.node.create(OFFSETS, cleanup_policy="compact")

    def check(self, *joining):
        """Let nodes join, run one check, and return the nodes that the offsets shall be on."""
        for name in joining:
            self.node.meet(name)
        for _ in range(TICKS_PER_CHECK):
            self.service.tick()
        self.node.run()
        return self.goal(OFFSETS)

    def goal(self, topic):
        return self.view.topic(topic).partitions[0].goal

    def test_the_third_machine_raises_internal_topics_only(self):
        """If this failed, one lost disk would take offsets, schemas or schedules, or a user's topic would be moved."""
        internal = ("__transaction_state", "__share_group_state", "_schemas", schedule_topic("orders"))
        for name in ("orders", *internal):
            self.node.create(name, cleanup_policy="compact")
        self.assertEqual(self.check("n2"), ("n1",))
        self.assertEqual(self.check("n3"), ("n1", "n2", "n3"))
        self.assertEqual({self.goal(name) for name in internal}, {("n1", "n2", "n3")})
        self.assertEqual(self.goal("orders"), ("n1",))

    def test_worker_nodes_count_as_one_machine(self):
        """If this failed, one machine would store several replicas, which fail together."""
        self.assertEqual(self.check("n1.w2", "n1.w3", "n2"), ("n1",))
        self.assertEqual(self.check("n3"), ("n1", "n2", "n3"))

    def test_nodes_that_cannot_take_replicas_do_not_count(self):
        """If this failed, a reassignment would wait for a node that is drained, full or down."""
        self.node.meet("n2")
        self.node.meet("n3")
        self.node.submit(SetDrained("n3", True))
        self.assertEqual(self.check(), ("n1",))
        self.node.submit(SetDrained("n3", False))
        self.node.full = {"n3"}
        self.assertEqual(self.check(), ("n1",))
        self.node.full = set()
        self.node.died("n3")
        self.assertEqual(self.check(), ("n1",))

    def test_the_work_of_an_operator_is_left_alone(self):
        """If this failed, a reassignment or the draining of a node would be overridden."""
        self.node.meet("n2")
        self.node.submit(Reassign(OFFSETS, 0, ("n2",)))
        self.node.create("_schemas", replicas=("n2",))
        self.node.submit(SetDrained("n2", True))
        self.assertEqual(self.check("n3", "n4"), ("n2",))
        self.assertEqual(self.goal("_schemas"), ("n2",))

    def test_a_command_is_repeated_only_after_its_failure(self):
        """If this failed, a slow controller would collect copies of a command, or a lost one would never be retried."""
        submitted = []
        self.patch(self.view, "submit", lambda _command: submitted.append(Deferred()) or submitted[-1])
        self.patch(self.view, "is_there", lambda _name: True)
        self.view.state.nodes.update(dict.fromkeys(("n2", "n3"), self.view.state.nodes["n1"]))
        self.check()
        self.check()
        self.assertEqual(len(submitted), 1)
        submitted[0].errback(TimeoutError())
        self.check()
        self.assertEqual(len(submitted), 2)
