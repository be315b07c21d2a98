"""PartitionHealth: the health of one partition, according to the reports of its replicas."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from typing import NamedTuple

from nebula.broker.fitness.quorum import NO_FAILURES, PartialFailures
from nebula.broker.monitoring.report_types import ReplicaRow
from nebula.broker.monitoring.types import PartitionState
from nebula.cluster.topics import INTERNAL
from nebula.errors.words import format_count
from nebula.model import GroupID, NodeName, Offset, Term
from nebula.raft.leader import majority_of


class ExpectedPartition(NamedTuple):
    """Which partition it is, and where it should be."""

    name: str
    topic: str | None
    """None for the cluster's own group."""
    partition: int | None
    group: GroupID
    hosts: tuple[NodeName, ...]
    settled: bool = True
    min_isr: int = 1


class PartitionHealth(NamedTuple):
    expected: ExpectedPartition
    state: PartitionState
    leader: NodeName | None
    term: Term | None
    claims: tuple[tuple[NodeName, Term], ...]
    """Every node that says that it leads."""
    commit: Offset | None
    start: Offset | None
    nbytes: int | None
    isr: frozenset[NodeName]
    """Voters that have all that was committed a moment ago."""
    voters: int
    newest_ms: int | None = None
    """When its newest record was made; -1 if it has none with a time."""
    failures: PartialFailures = NO_FAILURES

    def has_quorum_without(self, names: Collection[NodeName]) -> bool:
        """Whether one of the other in-sync replicas could lead as many replicas as a write needs."""
        left = self.isr.difference(names)
        if self.failures.cuts:
            return any(self.failures.has_quorum(name, left, self.required) for name in left)
        return len(left) >= self.required

    def is_safe_without(self, names: Collection[NodeName]) -> bool:
        """Like `has_quorum_without`, if all suspected cuts are real and the unreliable disks fail.

        The last in-sync replica through which clients can write is needed too.
        """
        usable = self.isr - self.failures.without_clients
        if usable and usable.issubset(names):
            return False
        names = self.failures.unreliable.union(names)
        if not self.failures.suspected_cuts:
            return self.has_quorum_without(names)
        return self._replace(failures=self.failures.at_worst()).has_quorum_without(names)

    @property
    def involved(self) -> frozenset[NodeName]:
        """The nodes that the partition may depend on.
        One that is not in sync is needed as long as the others have no quorum."""
        return self.isr.union(self.expected.hosts, [self.leader] if self.leader else [])

    @property
    def is_strict(self) -> bool:
        """Whether the topic's min.insync.replicas exceeds a majority."""
        return self.expected.min_isr > majority_of(self.voters)

    @property
    def required(self) -> int:
        """The number of replicas that a write needs."""
        return max(majority_of(self.voters), self.expected.min_isr)

    @property
    def needs_all(self) -> bool:
        """Whether a write needs every voter."""
        return self.required >= self.voters

    @property
    def internal(self) -> bool:
        """Whether the partition is internal to the cluster."""
        return self.expected.topic is None or self.expected.topic in INTERNAL

    @property
    def spare(self) -> int:
        """The number of in-sync replicas that can fail before writes stop."""
        return len(self.isr) - self.required


class Totals:
    """Sums over all partitions, kept as each of them changes: there may be thousands."""

    def __init__(self) -> None:
        self.states: Counter[PartitionState] = Counter()
        self.leads: Counter[NodeName] = Counter()
        """Both without internal partitions."""
        self.needed: Counter[NodeName] = Counter()
        """Partitions that would stop without the node, or may need it for an election. Internal ones count too."""
        self.dead: dict[GroupID, PartitionHealth] = {}
        """The partitions without a leader."""
        self.tight: dict[GroupID, PartitionHealth] = {}
        """The partitions that tolerate a failure when they are healthy, and that one more would stop."""
        self.few: dict[GroupID, PartitionHealth] = {}
        """The partitions whose writes need all replicas."""

    @property
    def has_behind(self) -> bool:
        """Whether a partition lacks an in-sync replica although all its nodes report."""
        return bool(self.states["behind"]) or any(each.state == "behind" for each in self.tight.values())

    def count(self, health: PartitionHealth, times: int) -> None:
        """Add a partition's health (1), or take the one that it had before out again (-1)."""
        group = health.expected.group
        counts = 0 if health.internal else times
        self.states[health.state] += counts
        for listed in (self.dead, self.tight, self.few):
            listed.pop(group, None)
        if health.leader is None:
            self.needed.update(dict.fromkeys(health.expected.hosts, times))
            if times > 0:
                self.dead[group] = health
            return
        self.leads[health.leader] += counts
        if health.spare <= 0 or any(health.failures):
            needed = [name for name in health.involved if not health.is_safe_without([name])]
            for name in needed:
                self.needed[name] += times
            if times > 0 and not all(health.has_quorum_without([name]) for name in needed):
                (self.few if health.needs_all else self.tight)[group] = health


def assess_health(
    expected: ExpectedPartition,
    heard: Collection[NodeName],
    rows: Mapping[NodeName, ReplicaRow],
    before: Mapping[NodeName, Offset],
    beyond: Collection[NodeName] = (),
    failures: PartialFailures = NO_FAILURES,
) -> PartitionHealth:
    """The partition's health.

    :param rows: of the replicas whose nodes are `heard`. :param before: their commits of a moment ago, where they have
        moved since. A replica that has these is in sync, since something is always in flight. :param beyond: nodes that
        only other nodes hear.
    """
    claims = tuple(
        sorted(((name, row.term) for name, row in rows.items() if row.role == "leader"), key=lambda c: -c[1])
    )
    if not claims:
        indirect = _from_followers(expected, rows, before, beyond)
        if indirect is not None and indirect.leader is not None:
            # The followers may lose this leader next, so no other node is safe to stop that leaves it needed.
            failures = failures._replace(unreliable=failures.unreliable | {indirect.leader})
            return indirect._replace(isr=failures.reached_by(indirect.leader, indirect.isr), failures=failures)
        voters = max((row.voters for row in rows.values()), key=len, default=expected.hosts)
        is_unopened = bool(expected.hosts) and all(name in heard for name in expected.hosts)
        state: PartitionState = "leaderless" if rows or is_unopened else "silent"
        return PartitionHealth(expected, state, None, None, (), None, None, None, frozenset(), len(voters))
    leader, term = claims[0]
    row = rows[leader]
    had = before.get(leader, row.commit)
    matches = {leader: row.end, **dict(row.matches)}
    in_sync = (name for name in row.voters if name in rows and rows[name].sound and matches.get(name, -1) >= had)
    isr = failures.reached_by(leader, in_sync)
    state = _state(expected, heard, isr, len(claims))
    return PartitionHealth(
        expected,
        state,
        leader,
        term,
        claims,
        row.commit,
        row.start,
        row.nbytes,
        isr,
        len(row.voters),
        row.newest_ms,
        failures,
    )


def _from_followers(
    expected: ExpectedPartition,
    rows: Mapping[NodeName, ReplicaRow],
    before: Mapping[NodeName, Offset],
    beyond: Collection[NodeName],
) -> PartitionHealth | None:
    """The health according to the followers, for a leader that they can reach but this node cannot."""
    name = max(rows, key=lambda name: (rows[name].term, rows[name].commit), default=None)
    if name is None or rows[name].follows not in beyond:
        return None
    newest, had = rows[name], before.get(name, rows[name].commit)
    leader = newest.follows
    follow = {name for name, row in rows.items() if row.follows == leader and row.sound and row.end >= had}
    isr = frozenset({leader, *follow}.intersection(newest.voters))
    return PartitionHealth(
        expected,
        "silent",
        leader,
        newest.term,
        (),
        newest.commit,
        newest.start,
        newest.nbytes,
        isr,
        len(newest.voters),
        newest.newest_ms,
    )


def _state(
    expected: ExpectedPartition, heard: Collection[NodeName], isr: frozenset[NodeName], claims: int
) -> PartitionState:
    if claims > 1:
        return "disputed"
    if not expected.settled:
        return "moving"
    if any(name not in heard for name in expected.hosts):
        return "silent"
    return "ok" if isr.issuperset(expected.hosts) else "behind"


# Partition words: how many partitions, in words.
# Those of the cluster's own topics are counted apart, for lists do not show them.

CONTROLLER_NAME = "controller"
"""The name of the cluster's own group. It has no topic."""


def is_internal(name: str) -> bool:
    """Whether the partition with this name is internal to the cluster."""
    return name == CONTROLLER_NAME or name.rpartition("-")[0] in INTERNAL


def partitions_in_words(names: Collection[str]) -> str:
    """26 partitions and 17 internal ones."""
    internal = sum(map(is_internal, names))
    own = len(names) - internal
    if not internal:
        return format_count(own, "partition")
    if not own:
        return format_count(internal, "internal partition")
    return f"{format_count(own, 'partition')} and {format_count(internal, 'internal one')}"
