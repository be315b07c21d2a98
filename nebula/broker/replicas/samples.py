"""The metrics of a node's replicas."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter

from nebula.broker.process.counters import Sample
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.broker.replicas.replicas import Replicas
from nebula.model import Term, Voter

ROLES = ("follower", "learner", "precandidate", "candidate", "leader")
"""The Raft roles, in the order of their values in `nebula_raft_role`."""


class ReplicaSamples(ReplicaListener):
    """Counts elections, and reads everything else off the replicas."""

    def __init__(self, replicas: Replicas) -> None:
        self._replicas = replicas
        self._elections: Counter[str] = Counter()
        replicas.listen(self)

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        if replica.leader is not None:
            self._elections[replica.name] += 1

    def closing(self, replica: Replica) -> None:
        self._elections.pop(replica.name, None)

    def samples(self) -> Iterator[Sample]:
        yield "nebula_log_damaged", (), self._replicas.count_corrupt()
        yield from self._traffic()
        for _group, replica in sorted(self._replicas.groups.items()):
            name = replica.name
            yield "nebula_raft_term", (name,), replica.term
            yield "nebula_raft_role", (name,), ROLES.index(replica.members.role)
            yield "nebula_raft_commit_offset", (name,), replica.commit.offset
            yield "nebula_raft_elections", (name,), self._elections[name]
            yield "nebula_log_bytes", (name,), replica.log.size_bytes
            lags: dict[str, int] = {}
            for voter, lag in replica.members.lags().items():  # a node with a new disk is there twice until it votes
                lags[voter.node] = min(lag, lags.get(voter.node, lag))
            for node, lag in lags.items():
                yield "nebula_raft_match_lag", (name, node), lag

    def _traffic(self) -> Iterator[Sample]:
        by_name = dict(self._replicas.by_name)
        for topic, partitions in groupby(sorted(by_name), key=itemgetter(0)):
            row = [0] * 6
            for replica in map(by_name.__getitem__, partitions):
                for at, traffic in ((0, replica.produced), (3, replica.fetched)):
                    row[at] += traffic.requests
                    row[at + 1] += traffic.records
                    row[at + 2] += traffic.bytes
            for at, way in ((0, "produce"), (3, "fetch")):
                for number, what in enumerate(("requests", "records", "bytes")):
                    yield f"nebula_{way}_{what}", (topic,), row[at + number]
