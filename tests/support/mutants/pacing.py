"""Mutants of the rules that keep background work from delaying acknowledgements."""

from nebula.broker.kafka.apis.fetch import FetchAttempts
from nebula.broker.network.link_monitor import LinkMonitor
from nebula.broker.replicas.catch_up import CatchUpPacer
from nebula.raft.leader import Leader
from nebula.raft.progress import Progress
from nebula.storage.log import LogStart, NebulaLog
from tests.support.mutants.catchers import Test
from tests.support.mutants.mutation import Mutant

# fmt: off
PACING = (
    Mutant("pacing: a follower that is behind gets all windows at once",
           Leader._feed, "not paced_by.allows(voter, progress.next, limit)", "False",
           (Test("broker.replicas.test_catch_up.ClusterTests"),)),
    Mutant("pacing: records are read for a connection that is full",
           CatchUpPacer.allows, " and self.queues.is_short(follower)", "",
           (Test("broker.replicas.test_catch_up.PacerTests"),)),
    Mutant("pacing: appends that wait for a slow link are sent again",
           Progress.probe_empty, "max(start, self.next)", "start",
           (Test("raft.test_probing.SlowLinkTests"),)),
    Mutant("pacing: a probe that waits for a slow link counts as missed",
           LinkMonitor.tick, "link.calls.excuse_queued_probes()", "pass",
           (Test("system.simulation.test_under_load.UnderLoadTests.test_catch_up_over_a_thin_link"),)),
    Mutant("pacing: a fetch does not wait for the page cache",
           FetchAttempts._build, "yield loading or ", "yield ",
           (Test("broker.kafka.test_read_ahead.ReadAheadTests"),)),
    Mutant("pacing: a large fetch is read in one turn",
           FetchAttempts._build, " + size * SLICE_US // SLICE_BYTES", "",
           (Test("broker.kafka.test_fetch.LargeFetchTests"),)),
    Mutant("pacing: a replay holds producers",
           FetchAttempts._next_turn, "self._is_current and ", "",
           (Test("broker.kafka.test_current_consumers.FetchTests"),)),
    Mutant("pacing: the reactor deletes segments",
           LogStart.begin, "self._obsolete.add(self._files, ", "self._chain.retire(",
           (Test("storage.test_log_start.MovingTests"),)),
    Mutant("pacing: an interrupted deletion leaves its files",
           NebulaLog.__init__, "in found.obsolete:", "in ():",
           (Test("storage.test_log_start.MovingTests"),)),
)
