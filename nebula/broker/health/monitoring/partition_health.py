"""PartitionHealth: the health of one partition, according to the reports of its replicas."""

from collections import Counter
from collections.abc import Collection, Mapping
from typing import NamedTuple

from nebula.broker.health.fitness.quorum import NO_FAILURES, PartialFailures
from nebula.broker.health.monitoring.report_types import ReplicaRow
from nebula.broker.health.monitoring.types import PartitionState
from nebula.cluster.topics import INTERNAL
from nebula.errors.words import format_count
from nebula.model import GroupID, NodeName, Offset, Term
from nebula.raft.leader import majority_of


class ExpectedPartition(NamedTuple):
    """A partition and its assigned replicas, according to the controller."""

    name: str
    topic: str | None
    """The topic's name; None for the controller's Raft group."""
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
    """The nodes that report themselves as leader, with their terms, the latest first."""
    commit: Offset | None
    start: Offset | None
    nbytes: int | None
    isr: frozenset[NodeName]
    """The voters that have everything that was committed at the previous report."""
    voters: int
    newest_ms: int | None = None
    """The largest timestamp of the partition's records; -1 if there is none."""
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


class PartitionTotals:
    """Sums over all partitions, kept as each of them changes: there may be thousands."""

    def __init__(self) -> None:
        self.states: Counter[PartitionState] = Counter()
        self.leads: Counter[NodeName] = Counter()
        """The partitions that each node leads. Neither this nor `states` counts internal partitions."""
        self.needed: Counter[NodeName] = Counter()
        """Partitions that would stop without the node, or may need it for an election. Internal ones count too."""
        self.offline: dict[GroupID, PartitionHealth] = {}
        """The partitions without a leader."""
        self.at_min_isr: dict[GroupID, PartitionHealth] = {}
        """The partitions that tolerate a failure when they are healthy, and that one more would stop."""
        self.without_redundancy: dict[GroupID, PartitionHealth] = {}
        """The partitions whose writes need all replicas."""

    @property
    def has_behind(self) -> bool:
        """Whether a partition lacks an in-sync replica although all its nodes report."""
        return bool(self.states["behind"]) or any(each.state == "behind" for each in self.at_min_isr.values())

    def count(self, health: PartitionHealth, sign: int) -> None:
        """Add a partition's health to the totals (`sign` 1), or subtract its earlier health (-1)."""
        group = health.expected.group
        increment = 0 if health.internal else sign
        self.states[health.state] += increment
        for listed in (self.offline, self.at_min_isr, self.without_redundancy):
            listed.pop(group, None)
        if health.leader is None:
            self.needed.update(dict.fromkeys(health.expected.hosts, sign))
            if sign > 0:
                self.offline[group] = health
            return
        self.leads[health.leader] += increment
        if health.spare <= 0 or any(health.failures):
            needed = [name for name in health.involved if not health.is_safe_without([name])]
            for name in needed:
                self.needed[name] += sign
            if sign > 0 and not all(health.has_quorum_without([name]) for name in needed):
                (self.without_redundancy if health.needs_all else self.at_min_isr)[group] = health


def assess_health(
    expected: ExpectedPartition,
    reporting: Collection[NodeName],
    rows: Mapping[NodeName, ReplicaRow],
    previous_commits: Mapping[NodeName, Offset],
    reached_by_others: Collection[NodeName] = (),
    failures: PartialFailures = NO_FAILURES,
) -> PartitionHealth:
    """The partition's health.

    :param rows: the replicas on the `reporting` nodes.
    :param previous_commits: their commit offsets in the previous report, where those differ. A replica that has reached
        the leader's is in sync, because some records are always in flight.
    :param reached_by_others: the nodes that this node cannot reach, but others can.
    """
    claims = tuple(
        sorted(((name, row.term) for name, row in rows.items() if row.role == "leader"), key=lambda claim: -claim[1])
    )
    if not claims:
        indirect = _from_followers(expected, rows, previous_commits, reached_by_others)
        if indirect is not None and indirect.leader is not None:
            # The followers may lose this leader next, so no other node is safe to stop that leaves it needed.
            failures = failures._replace(unreliable=failures.unreliable | {indirect.leader})
            return indirect._replace(isr=failures.reached_by(indirect.leader, indirect.isr), failures=failures)
        voters = max((row.voters for row in rows.values()), key=len, default=expected.hosts)
        is_unopened = bool(expected.hosts) and all(name in reporting for name in expected.hosts)
        state: PartitionState = "leaderless" if rows or is_unopened else "silent"
        return PartitionHealth(
            expected,
            state,
            leader=None,
            term=None,
            claims=(),
            commit=None,
            start=None,
            nbytes=None,
            isr=frozenset(),
            voters=len(voters),
        )
    leader, term = claims[0]
    row = rows[leader]
    required_offset = previous_commits.get(leader, row.commit)
    matches = {leader: row.end, **dict(row.matches)}
    in_sync = (
        name
        for name in row.voters
        if name in rows and rows[name].is_intact and matches.get(name, -1) >= required_offset
    )
    isr = failures.reached_by(leader, in_sync)
    state = _partition_state(expected, reporting, isr, len(claims))
    return PartitionHealth(
        expected,
        state,
        leader=leader,
        term=term,
        claims=claims,
        commit=row.commit,
        start=row.start,
        nbytes=row.nbytes,
        isr=isr,
        voters=len(row.voters),
        newest_ms=row.newest_ms,
        failures=failures,
    )


def _from_followers(
    expected: ExpectedPartition,
    rows: Mapping[NodeName, ReplicaRow],
    previous_commits: Mapping[NodeName, Offset],
    reached_by_others: Collection[NodeName],
) -> PartitionHealth | None:
    """The health according to the followers, for a leader that they can reach but this node cannot."""
    name = max(rows, key=lambda name: (rows[name].term, rows[name].commit), default=None)
    if name is None or rows[name].follows not in reached_by_others:
        return None
    newest, required_offset = rows[name], previous_commits.get(name, rows[name].commit)
    leader = newest.follows
    followers = {
        name for name, row in rows.items() if row.follows == leader and row.is_intact and row.end >= required_offset
    }
    isr = frozenset({leader, *followers}.intersection(newest.voters))
    return PartitionHealth(
        expected,
        "silent",
        leader=leader,
        term=newest.term,
        claims=(),
        commit=newest.commit,
        start=newest.start,
        nbytes=newest.nbytes,
        isr=isr,
        voters=len(newest.voters),
        newest_ms=newest.newest_ms,
    )


def _partition_state(
    expected: ExpectedPartition, reporting: Collection[NodeName], isr: frozenset[NodeName], claims: int
) -> PartitionState:
    if claims > 1:
        return "disputed"
    if not expected.settled:
        return "moving"
    if any(name not in reporting for name in expected.hosts):
        return "silent"
    return "ok" if isr.issuperset(expected.hosts) else "behind"


CONTROLLER_NAME = "controller"
"""The name of the controller's Raft group, which has no topic."""


def is_internal(name: str) -> bool:
    """Whether the partition with this name is internal to the cluster."""
    return name == CONTROLLER_NAME or name.rpartition("-")[0] in INTERNAL


def partitions_in_words(names: Collection[str]) -> str:
    """Count partitions, as in "26 partitions and 17 internal ones". Lists do not show the internal ones."""
    internal = sum(map(is_internal, names))
    own = len(names) - internal
    if not internal:
        return format_count(own, "partition")
    if not own:
        return format_count(internal, "internal partition")
    return f"{format_count(own, 'partition')} and {format_count(internal, 'internal one')}"
