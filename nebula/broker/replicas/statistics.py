"""ReplicaStatistics: the figures of a replica that metrics and the console show.

Monitoring reads all replicas every second. A refresh of each would take a fifth of a core with 1,000 active partitions,
so the fast path's counters are only added to those that Python has.
"""

from collections.abc import Mapping
from typing import NamedTuple

from nebula.broker.replicas.appends import Traffic
from nebula.model import Offset, Voter
from nebula.native.boundary import PartitionCounters
from nebula.raft.interface import RaftInputs
from nebula.storage import NebulaLog

UnreportedCounters = tuple[PartitionCounters, Mapping[int, Voter]]
"""The counters of an attached replica, and its followers by their sender numbers."""
NOTHING_UNREPORTED: UnreportedCounters = PartitionCounters(-1, -1, 0, -1, [], (0, 0, 0), (0, 0, 0)), {}


class TrafficCounts(NamedTuple):
    requests: int
    records: int
    bytes: int


class ReplicaStatistics(NamedTuple):
    end: Offset
    commit: Offset
    log_start: Offset
    size_bytes: int
    newest_ms: int
    produced: TrafficCounts
    fetched: TrafficCounts
    matches: dict[Voter, Offset]
    """How far each other member has the log; empty unless the replica leads."""
    is_quarantined: bool


def statistics_of(
    raft: RaftInputs, log: NebulaLog, produced: Traffic, fetched: Traffic, unreported: UnreportedCounters
) -> ReplicaStatistics:
    """Return the statistics that a replica with this state would have after a refresh."""
    counters, followers = unreported
    commit = max(raft.commit.offset, counters.commit)
    matches = {voter: peer.match.offset for voter, peer in raft.lead.peers.items()} if raft.lead is not None else {}
    for sender, match, _round in counters.replies:
        matches[followers[sender]] = max(matches[followers[sender]], match)
    return ReplicaStatistics(
        max(raft.end().offset, counters.end_offset),
        commit,
        max(log.log_start, min(raft.start_goal, commit)),
        log.size_bytes + counters.nbytes,
        max(log.newest_ms, counters.newest_ms),
        _sum(produced, *counters.produced),
        _sum(fetched, *counters.fetched),
        matches,
        log.quarantine is not None,
    )


def _sum(traffic: Traffic, requests: int, records: int, nbytes: int) -> TrafficCounts:
    return TrafficCounts(traffic.requests + requests, traffic.records + records, traffic.bytes + nbytes)
