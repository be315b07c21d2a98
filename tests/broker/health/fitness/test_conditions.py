"""Each row of the table of conditions has one cause and one effect in readiness, the handover,
"safe to stop" and `doctor`."""

import errno
from datetime import UTC, datetime
from functools import partial
from itertools import product
from operator import attrgetter
from types import SimpleNamespace
from unittest.mock import Mock

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.console_users import http_caller
from nebula.broker.health.fitness import client_ports
from nebula.broker.health.fitness.checks import CHECKS, Storage
from nebula.broker.kafka.connection import ANONYMOUS
from nebula.broker.network.listeners import Listeners
from nebula.broker.network.peers import UNACKNOWLEDGED_MS
from nebula.broker.replicas import repair
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.security.trust.own_certificates import OwnCertificates
from nebula.raft.messages import Append
from nebula.storage import CorruptLog
from tests.broker.health.fitness.test_fitness import RowCase, controller_of, cut, failed, others
from tests.broker.health.fitness.test_unfit_nodes import hang_syncs
from tests.support.authorities import sign
from tests.support.simulator.cluster import reactor
from tests.support.simulator.cluster.member import NEVER
from tests.support.simulator.cluster.partial import DIAGNOSIS_S, TOPIC, PartialFailureWorld, Prober

TIER = "full"

# fmt: off
CAUSES = {
    "descriptors": "file descriptors", "inodes": "inodes", "disk_space": "is full", "syncs": "hangs",
    "slow_syncs": "is slow", "reads": "corrupt", "links": "network", "client_ports": "client port",
    "certificates": "certificate", "metadata": "controller's changes", "commits": "cannot commit",
    "free_space": "no free space", "file_system": "tmpfs",
}
"""For each row, the words that name its cause. The method of `ConditionCase` with the row's name brings it about."""
# fmt: on
ROWS_OF_0_4_0 = {"disk_space", "syncs", "slow_syncs", "reads", "links", "client_ports", "metadata", "commits"}


class ExpiredCertificates(OwnCertificates):
    """A simulated node has no TLS, so this stands for the files of a listener."""

    def __init__(self) -> None:
        self.location = "n.pem"
        self.ends = {sign(["n.example.org"]).certificate: datetime(2000, 1, 1, tzinfo=UTC)}

    def tick(self) -> None:
        pass


class ConditionCase(RowCase):
    """Three nodes. The victim leads a partition, but not the controller."""

    def setUp(self) -> None:
        self.blocked, self.expired = set(), set()
        self.patch(client_ports, "port_prober", lambda _reactor: self.probe)
        self.patch(Listeners, "own_certificates", property(self.own_certificates))
        self.patch(repair, "FIRST_S", 20.0)
        self.patch(reactor, "WITH_FAST_PATH", 0.0)
        self.scene = scene = self.enterContext(PartialFailureWorld(1))
        self.topic, self.damaged = scene.create("t", 3), scene.create("damaged", 3)
        scene.run_for(4.0)
        self.witness = controller_of(scene)
        self.victim, self.third = others(scene, self.witness)
        self.partition = next(index for index in range(3) if scene.leads(self.topic, index) == self.victim.name)
        self.addCleanup(self.blocked.clear)
        self.addCleanup(self.expired.clear)

    def probe(self, address):
        return SimpleNamespace(finish=lambda: address[0] not in self.blocked)

    def own_certificates(self, listeners):
        return [ExpiredCertificates()] if any(member.node.listeners is listeners for member in self.expired) else []

    def descriptors(self, member) -> None:
        error = OSError(errno.EMFILE, "Too many open files")
        self.addCleanup(self.patch(member.node.space, "_regain", Mock(side_effect=error)).restore)
        member.node.space.ran_out(error)

    def inodes(self, member) -> None:
        member.machine.files.free_inodes = 0
        self.addCleanup(setattr, member.machine.files, "free_inodes", 1 << 20)

    def disk_space(self, member) -> None:
        self.free_space(member)
        member.node.space.ran_out()

    def free_space(self, member) -> None:
        member.machine.files.capacity = member.machine.files.used()

    def file_system(self, member) -> None:
        member.node.data.is_in_memory = True

    def syncs(self, member) -> None:
        hang_syncs(self.scene, member, 30.0)

    def slow_syncs(self, member) -> None:
        member.node.data.log_syncs.synced_in_place([(0.6, 1)], None)
        member.machine.files.latency_s = 0.7
        self.addCleanup(setattr, member.machine.files, "latency_s", 0.0)

    def reads(self, member) -> None:
        for partition in range(3):
            member.node.drain.stop_replica(
                self.scene.replica(member.name, self.damaged, partition), CorruptLog("a test")
            )

    def links(self, member) -> None:
        cut(self.scene, member, self.third)

    def client_ports(self, member) -> None:
        self.blocked.add(member.machine.address)

    def certificates(self, member) -> None:
        self.expired.add(member)

    def metadata(self, member) -> None:
        patch = self.drop_messages(self.witness, lambda to, group, _sent: (to.node, group) == (member.name, CONTROLLER))
        self.addCleanup(patch.restore)
        self.scene.do(self.scene.admin.alter_topic_configs("t", {"retention.ms": 10**9}))

    def commits(self, member) -> None:
        group = self.scene.replica(member.name, self.topic, self.partition).group
        patch = self.drop_messages(member, lambda _to, of, sent: of == group and type(sent) is Append and sent.run.size)
        self.addCleanup(patch.restore)
        self.scene.writer.publish(self.topic, self.partition)

    def leader(self) -> str:
        return self.scene.leads(self.topic, self.partition)

    def report(self):
        return self.scene.ask(self.witness, "cluster")

    def safe_to_stop(self) -> set[str]:
        return {row["node"] for row in self.report()["nodes"] if row["may_stop"]}

    def stop_third(self) -> None:
        self.third.away_s = NEVER
        self.third.kill()
        self.addCleanup(self.third.start)


class RowTests(ConditionCase):
    """One test for each row."""

    def check_row(self, name: str) -> None:
        check, cause, scene, victim = CHECKS[name], CAUSES[name], self.scene, self.victim
        started_at = scene.clock.now
        getattr(self, name)(victim)
        scene.wait("the row fails", lambda: name in failed(victim), DIAGNOSIS_S, every=20)
        self.assertEqual(failed(victim)[0], name)
        scene.run_for(1.5)  # a handover begins after 1 s, and no node is safe to stop during its election
        missing, report = scene.ask(victim, "ready")["missing"], self.report()
        self.assertLess(scene.clock.now - started_at, DIAGNOSIS_S)

        self.assertEqual([cause in line for line in missing[:1]], [True] * check.is_unfit, missing)
        self.assertIn(("nebula_ready", (), not check.is_unfit), list(victim.node.health.samples()))

        verdict = report["verdict"]
        self.assertEqual([words for words in CAUSES.values() if words in verdict["text"]], [cause], verdict)
        self.assertEqual(verdict["status"] == "ok", not check.is_unfit and not check.storage)
        self.assertNotIn("Everything works", verdict["text"])

        if check.affects_all:  # the other rows leave some replicas behind, which decides by itself
            is_counted = check.storage is Storage.RELIABLE and name not in ("reads", "metadata")
            safe = {row["node"] for row in report["nodes"] if row["may_stop"]}
            self.assertEqual(safe, set(scene.members) if is_counted else {victim.name})

        sent = victim.node.fitness._status().unfit
        self.assertLessEqual(set(sent), ROWS_OF_0_4_0)
        self.assertEqual((check.sent_as or name) in sent, check.is_unfit)
        leaders = set()
        for _ in range(30):
            leaders.add(self.leader())
            scene.run_for(0.1)
        self.assertEqual(bool(leaders - {"", victim.name}), check.is_unfit)


def _test_of(name: str):
    def test(self) -> None:
        """If this failed, /readyz, the handover, "safe to stop" and `doctor` would disagree on a
        condition or its cause."""
        self.check_row(name)

    return test


for _name in CHECKS:
    setattr(RowTests, f"test_{_name}", _test_of(_name))


class PairTests(ConditionCase):
    """Two conditions at once."""

    def test_a_slow_disk_and_a_node_that_is_down(self) -> None:
        """If this failed, `doctor` would report an outage while writes are acknowledged."""
        self.stop_third()
        self.scene.run_for(5.0)
        self.slow_syncs(self.victim)
        self.scene.wait("the row fails", lambda: failed(self.victim), DIAGNOSIS_S, every=20)
        for partition in range(3):
            self.scene.publish(self.topic, 1, partition)
        verdict = self.report()["verdict"]
        self.assertRegex(
            verdict["text"], rf"^The disk of {self.victim.name} is slow.* s\. {self.third.name} is unreachable"
        )
        self.assertEqual((verdict["status"], self.safe_to_stop()), ("warn", set()))

    def test_a_node_without_descriptors_and_one_that_is_down(self) -> None:
        """If this failed, `doctor` would miss an outage."""
        self.stop_third()
        self.scene.run_for(5.0)
        self.descriptors(self.victim)
        self.scene.run_for(3.0)
        verdict = self.report()["verdict"]
        self.assertEqual((verdict["status"], "cannot accept writes" in verdict["text"]), ("bad", True))

    def test_the_last_node_with_a_valid_certificate_is_needed(self) -> None:
        """If this failed, stopping that node would leave a quorum that no client can use."""
        self.expired |= {self.victim, self.third}
        self.scene.run_for(5.0)
        self.assertEqual(self.safe_to_stop(), {self.victim.name, self.third.name})

    def test_a_certificate_of_all_nodes_prevents_no_handover(self) -> None:
        """If this failed, an expired certificate would keep the clients of other listeners waiting for a full disk."""
        self.expired.update(self.scene.members.values())
        self.scene.run_for(5.0)
        self.assertEqual(self.leader(), self.victim.name)
        self.disk_space(self.victim)
        self.scene.wait("another node leads", lambda: self.leader() not in ("", self.victim.name), 5.0, every=20)


class TableTests(SynchronousTestCase):
    def test_a_row_is_sent_as_one_with_the_same_effects(self) -> None:
        """If this failed, a node's peers would act otherwise on its condition than the node itself."""
        for check in CHECKS.values():
            effects = attrgetter("is_unfit", "affects_all", "storage", "stops_writes")
            self.assertEqual(effects(check), effects(CHECKS[check.sent_as or check.name]), check.name)


class DiagnosisTimeTests(SynchronousTestCase):
    """The time until a node reports the cause, and the time that its responses to `doctor` take."""

    def request_report(self, member) -> None:
        Deferred.fromCoroutine(member.node.broker.operations.report("cluster", http_caller(ANONYMOUS, "")))

    def named_after_s(self, seed: int, is_loaded: bool) -> float:
        with PartialFailureWorld(seed) as scene:
            scene.create("orders", 3)
            scene.do(scene.admin.create_topic(TOPIC, 3, 3))
            scene.prober = Prober(scene)
            scene._probe("before the fault")
            scene.run_for(scene.rng.uniform(3.0, 4.0))
            victim, witness, *_others = scene.rng.sample(list(scene.members.values()), 3)
            started_at = scene.clock.now
            scene.lost_large_packets(victim, witness)
            if is_loaded:
                scene.prober.begin(scene.prober.round())
                scene.run_for(0.2)
            for member in scene.members.values():  # their reports to each other block the control connections
                member.machine.process.later(0.0, partial(self.request_report, member))
            scene.run_for(0.5)
            scene.ask(victim, "ready")
            self.assertLess(scene.clock.now - started_at, 8.0)
            while "large packets" not in scene.ask(witness, "cluster")["verdict"]["text"]:
                self.assertLess(scene.clock.now - started_at, 30.0)
                scene.run_for(0.25)
            return scene.clock.now - started_at

    def test_lost_large_packets(self) -> None:
        """If this failed, `doctor` would wait for a blocked call,
        or blame the packet size only after a TCP timeout."""
        times = {case: self.named_after_s(*case) for case in product((1, 2, 4), (False, True))}
        self.assertLess(max(times.values()), UNACKNOWLEDGED_MS / 1000, times)
