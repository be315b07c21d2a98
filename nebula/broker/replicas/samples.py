"""The metrics of a node's replicas."""

from collections import Counter, defaultdict
from collections.abc import Iterator

from nebula.broker.process.counters import Sample
from nebula.broker.replicas.appends import Traffic
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.broker.replicas.replica_manager import Replicas
from nebula.model import Term, Voter

ROLES = ("follower", "learner", "precandidate", "candidate", "leader")
"""The Raft roles, in the order of their values in `nebula_raft_role`."""


class ReplicaSamples(ReplicaListener):
    """Counts elections, and reads everything else off the replicas."""

    def __init__(self, replicas: Replicas) -> None:
        self._replicas = replicas
        self._elections: Counter[str] = Counter()
        self._leaders: dict[str, tuple[Term, Voter]] = {}
        """Each group's last known term and leader."""
        replicas.listen(self)

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        """Count a new leader. One that is re-elected for a membership change is none; a follower cannot see why."""
        if (leader := replica.leader) is None:
            return
        is_reelected = self._leaders.get(replica.name) == (replica.term - 1, leader)
        self._leaders[replica.name] = replica.term, leader
        if not is_reelected or replica.first_led_term == replica.term:
            self._elections[replica.name] += 1

    def closing(self, replica: Replica) -> None:
        self._elections.pop(replica.name, None)
        self._leaders.pop(replica.name, None)

    def samples(self) -> Iterator[Sample]:
        traffic: dict[str, tuple[Traffic, Traffic]] = defaultdict(lambda: (Traffic(), Traffic()))
        for _group, replica in sorted(self._replicas.groups.items()):
            name, statistics = replica.name, replica.statistics()
            if replica.tp is not None:  # added here, because the collector rests only between two samples
                for total, own in zip(
                    traffic[replica.tp.topic], (statistics.produced, statistics.fetched), strict=True
                ):
                    total.add(own.records, own.bytes, own.requests)
            yield "nebula_raft_term", (name,), replica.term
            yield "nebula_raft_role", (name,), ROLES.index(replica.members.role)
            yield "nebula_raft_commit_offset", (name,), statistics.commit
            yield "nebula_raft_elections", (name,), self._elections[name]
            yield "nebula_log_bytes", (name,), statistics.size_bytes
            lags: dict[str, int] = {}
            for voter, match in statistics.matches.items():  # a node with a new disk is there twice until it votes
                lag = max(0, statistics.end - match)
                lags[voter.node] = min(lag, lags.get(voter.node, lag))
            for node, lag in lags.items():
                yield "nebula_raft_match_lag", (name, node), lag
        yield "nebula_log_damaged", (), self._replicas.count_corrupt()
        for topic, totals in sorted(traffic.items()):
            for way, total in zip(("produce", "fetch"), totals, strict=True):
                yield f"nebula_{way}_requests", (topic,), total.requests
                yield f"nebula_{way}_records", (topic,), total.records
                yield f"nebula_{way}_bytes", (topic,), total.bytes
