"""Mutants of the rules that keep clients going, and reports true, during a partial failure."""

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.leader_announcements import LeaderAnnouncements
from nebula.broker.health.monitoring.node_report import NodeReporter
from nebula.broker.health.monitoring.report_rounds import ReportRounds
from nebula.broker.replicas.replica_manager import Replicas
from tests.support.mutants.catchers import Test
from tests.support.mutants.mutation import Mutant


def _by(name: str) -> tuple[Test]:
    return (Test(f"broker.health.fitness.test_fitness.{name}"),)


def _by_long(name: str) -> tuple[Test]:
    return (Test(f"broker.health.fitness.test_unfit_nodes.{name}"),)


# fmt: off
STALLS = (
    Mutant("a lost announcement is not repeated",
           LeaderAnnouncements.tick, "self.announce_all(name)", "pass",
           _by_long("CutLinkTests.test_an_announcement_that_its_relay_has_lost_is_repeated")),
    Mutant("a call to a leader has the usual timeout",
           PeerCalls._with_timeout, "call.timeout_s >= CALL_S", "True",
           _by_long("CutLinkTests.test_a_transaction_does_not_wait_for_an_isolated_node")),
    Mutant("one report decides that a replica is behind",
           ReportRounds._run_round, "is_first and", "False and",
           _by("DiagnosisTests.test_an_acknowledgement_in_flight_is_no_alarm")),
    Mutant("the report of a steady leader misses a late acknowledgement",
           NodeReporter._scan, "sum(replica.members.lags().values())", "0",
           _by("DiagnosisTests.test_an_acknowledgement_in_flight_is_no_alarm")),
    Mutant("a replica that is found corrupt while it is opened is not repaired",
           Replicas.open, "self._repair_unopened(group, name, log)", "pass",
           (Test("broker.replicas.test_repair.RepairsTests.test_an_unreadable_sector_before_the_checkpoint_at_a_start"),
            )),
)
