"""The orders and reports of this package: recreate, drain, finalize, and the record of a backup."""

from functools import partial
from itertools import product
from types import SimpleNamespace

from twisted.internet.defer import Deferred, ensureDeferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.change_refusals import ClusterChangeRefused, OlderNodes, UnknownNode, UnknownTopic
from nebula.broker.control.cluster_level import ClusterLevel
from nebula.broker.control.last_backup import LastBackup
from nebula.broker.control.maintenance import TERM_MARGIN, Maintenance
from nebula.broker.lifecycle.operations import AdminAcl, operations_of
from nebula.broker.replicas.environment import CONTROLLER
from nebula.cluster.commands import FinalizeLevel, Reassign, RecreatePartition
from nebula.levels import NEWEST, OLDEST
from nebula.model import START, NebulaError, Position
from tests.broker.control.test_cluster_formation import hello
from tests.support.simulator.broker import ManualBroker
from tests.support.simulator.calls import calls_through
from tests.support.simulator.host import ME

TIER = "quick"


def operation(service, name):
    return next(operation for operation in operations_of(service) if operation.name == name)


def order(node, service, name, subject):
    deferred = ensureDeferred(operation(service, name).run(subject))
    node.run()
    return deferred


class MaintenanceTests(SynchronousTestCase):
    """The partition a-b-0 is on n2 and n3, and n1 gets the orders."""

    def setUp(self):
        self.node = ManualBroker()
        self.view = self.node.cluster
        self.node.meet("n2")
        self.node.meet("n3")
        self.node.create("a-b", replicas=("n2", "n3"))
        self.group = self.partition().group
        self.blank = {"n2": True, "n3": True}
        calls = calls_through(lambda name, *_: succeed(self.blank[name]))
        self.maintenance = Maintenance(self.view, self.node.replicas, calls)
        self.order = partial(order, self.node, self.maintenance)

    def partition(self):
        return self.view.topic("a-b").partitions[0]

    def test_a_lost_partition_is_recreated_in_a_later_term(self):
        """If this failed, clients would ignore the leaders of a recreated partition."""
        self.view.hinted([(self.group, 7, "n2")])
        self.successResultOf(self.order("recreate", "a-b-0"))
        self.assertNotEqual(self.partition().group, self.group)
        self.assertEqual(self.partition().term, 7 + TERM_MARGIN)
        self.assertEqual(self.view.leader(self.group), (None, 0))

    def test_one_replica_with_records_prevents_it(self):
        """If this failed, the last copy of a partition would be deleted."""
        for name in ("n2", "n3"):
            self.blank = {"n2": True, "n3": True, name: False}
            self.assertIn(name, str(self.failureResultOf(self.order("recreate", "a-b-0"), ClusterChangeRefused).value))
        self.assertEqual(self.partition().group, self.group)

    def test_a_node_that_is_down_prevents_it(self):
        """If this failed, the records of a node that is only down would be deleted."""
        self.node.died("n3")
        self.failureResultOf(self.order("recreate", "a-b-0"), ClusterChangeRefused)
        self.assertEqual(self.partition().group, self.group)

    def test_a_move_during_the_check_prevents_it(self):
        """If this failed, a refused recreation would be reported as done."""
        answers = {"n2": Deferred(), "n3": succeed(True)}
        maintenance = Maintenance(self.view, self.node.replicas, calls_through(lambda name, *_: answers[name]))
        done = order(self.node, maintenance, "recreate", "a-b-0")
        self.node.submit(Reassign("a-b", 0, ("n1", "n2")))
        answers["n2"].callback(True)
        self.node.run()
        self.failureResultOf(done, ClusterChangeRefused)

    def test_unknown_partitions(self):
        """If this failed, a mistyped name would recreate another partition."""
        for name in ("a-b-1", "a-b", "a-b-x", "c-0", ""):
            self.failureResultOf(self.order("recreate", name), UnknownTopic)

    def test_which_replica_is_blank(self):
        """If this failed, a replica that has records, or once had some, would count as lost."""
        for quarantine, voters, end in product((None, Position(1, 1)), ((), (ME,)), (START, Position(1, 1))):
            replica = SimpleNamespace(
                log=SimpleNamespace(quarantine=quarantine), members=SimpleNamespace(voters=voters), end=end
            )
            maintenance = Maintenance(self.view, SimpleNamespace(groups={1: replica}), None)
            self.assertEqual(maintenance.is_blank(1), (quarantine, voters, end) == (None, (), START))
            self.assertFalse(maintenance.is_blank(2))

    def test_a_recreation_replaces_the_local_replica(self):
        """If this failed, the old files would stay, or another partition's would be deleted."""
        self.node.create("here", 2)
        kept, old = (partition.group for partition in self.view.topic("here").partitions)
        self.node.submit(RecreatePartition(old, ("n1",), 50))
        self.assertEqual(self.node.replicas.held(), [CONTROLLER, kept, old + 1])
        self.assertNotIn(old, self.node.ballots.ballots)

    def test_drain_and_undrain(self):
        """If this failed, the orders would be swapped, or succeed for an unknown node."""
        for name, drained in (("drain", {"n2"}), ("undrain", set())):
            self.successResultOf(self.order(name, "n2"))
            self.assertEqual(set(self.view.state.drained), drained)
        self.failureResultOf(self.order("drain", "n9"), UnknownNode)

    def test_the_age_of_a_backup(self):
        """If this failed, monitoring would report a backup that was never made, or a wrong age."""
        now = [50_000]
        backup = LastBackup(self.view, SimpleNamespace(wall_ms=lambda: now[0]))
        report = operation(backup, "backups")
        self.assertEqual(report.acls, (AdminAcl.DESCRIBE_CLUSTER,))
        self.assertEqual(report.run(None), {"is_recorded": True, "age_s": None, "tier_grace_ms": None})
        self.assertEqual(list(backup.samples()), [])
        self.successResultOf(order(self.node, backup, "backup-done", "point"))
        for now[0], age in ((57_999, 7), (10_000, 0)):
            self.assertEqual(report.run(None)["age_s"], age)
            self.assertEqual(list(backup.samples()), [("nebula_backup_age_seconds", (), age)])

    def test_both_ends_of_a_move_must_be_blank(self):
        """If this failed, recreating a moving partition would delete its last records."""
        self.node.meet("n4")
        self.node.submit(Reassign("a-b", 0, ("n3", "n4")))
        for name in ("n2", "n4"):
            self.blank = {"n2": True, "n3": True, "n4": True, name: False}
            self.failureResultOf(self.order("recreate", "a-b-0"), ClusterChangeRefused)

    def test_a_second_recreation_raises_the_term_again(self):
        """If this failed, clients would reject the new leader's epoch as outdated."""
        for count in (1, 2):
            self.successResultOf(self.order("recreate", "a-b-0"))
            self.assertEqual(self.partition().term, count * TERM_MARGIN)


class FinalizeTests(SynchronousTestCase):
    """Two nodes at level 2."""

    def setUp(self):
        self.steps, self.outcome, self.prepared = [], {}, succeed(None)
        self.hellos, self.is_current = {"n2": hello("n2", level=OLDEST)}, True
        state = self.state = SimpleNamespace(
            level=OLDEST, is_migrated=True, nodes={"n1": SimpleNamespace(node_id=1), "n2": SimpleNamespace(node_id=2)}
        )
        view = SimpleNamespace(
            me=ME,
            state=state,
            submit=lambda command: self.steps.append(command) or succeed(self.outcome),
            confirm_state=lambda: succeed(self.is_current),
        )
        self.level = ClusterLevel(
            view,
            SimpleNamespace(hellos=lambda: self.hellos),
            lambda: self.steps.append("convert") or self.prepared,
            lambda: 7,
        )

    def test_levels_that_all_nodes_know(self):
        """If this failed, an upgrade could not be finalized."""
        for level in (OLDEST, NEWEST):
            self.hellos["n2"]["level"] = level
            self.successResultOf(ensureDeferred(operation(self.level, "finalize").run(str(level))))
            self.assertEqual(self.steps[-1], FinalizeLevel(level, 7))

    def test_older_and_unreachable_nodes(self):
        """If this failed, a node would be locked out of its cluster."""
        for known, reason in ((OLDEST, "n2 still run"), (None, "n2 cannot be reached")):
            self.assertEqual(
                self.level.report(),
                {"id": 1, "finalized": OLDEST, "newest": NEWEST, "nodes": {"n1": NEWEST, "n2": known}},
            )
            self.assertIn(reason, str(self.failureResultOf(self.level.finalize(NEWEST), OlderNodes).value))
            self.hellos.clear()
        self.assertEqual(self.steps, [])

    def test_impossible_levels(self):
        """If this failed, a cluster could go back, or reach a level that does not exist."""
        for text in ("1", str(NEWEST + 1), "x", "9" * 5000):
            failure = self.failureResultOf(ensureDeferred(operation(self.level, "finalize").run(text)))
            self.assertIs(failure.type, ClusterChangeRefused)
        self.assertEqual(self.steps, [])

    def test_failures_are_reported(self):
        """If this failed, `nebula upgrade` would succeed although a step has failed."""
        self.outcome = {"error": "no", "kind": "OlderNodes"}
        self.failureResultOf(self.level.finalize(OLDEST), OlderNodes)

    def test_a_migration(self):
        """If this failed, an old cluster would never become ready, or would lose the registry's settings."""
        self.level.tick()
        self.state.level, self.state.is_migrated, self.is_current = 4, False, False
        self.level.tick()
        self.assertEqual(self.steps, [], "a node that is replaying its log migrates nothing")
        self.is_current, self.prepared = True, Deferred()
        self.level.tick()
        self.level.tick()
        self.prepared.errback(NebulaError("no registry"))
        self.assertEqual(self.steps, ["convert"])
        self.prepared = succeed(None)
        self.level.tick()
        self.assertEqual(self.steps, ["convert", "convert", FinalizeLevel(OLDEST)])
