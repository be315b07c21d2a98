"""Health checks: problems that need an operator although the node is running, worded for the person on call.

Tiered storage, mirrors, the fitness checks and `ForeignPeers` detect their own, which are collected here. `doctor` and
the console show the messages, the metric `nebula_trouble` has a series for each problem, and
`nebula generate prometheus --alerts` has an alert for each kind. A node checks what it knows best: its disk, its
certificates, the partitions it leads and the groups it coordinates. All nodes know the clocks and topics, so several
may report the same problem with these.
"""

import math
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from itertools import islice
from shlex import quote
from typing import NamedTuple

from attrs import define
from twisted.internet.defer import Deferred

from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import AnyGroup, Coordinators
from nebula.broker.coordinators.lag import LagWatch, PartitionLag
from nebula.broker.coordinators.transaction_coordinators import MAX_TRANSACTION_TIMEOUT_MS
from nebula.broker.health.monitoring.clocks import MAX_SKEW_S, ClusterClock
from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import HealthProblem, health_problem
from nebula.broker.process.counters import Sample
from nebula.broker.process.stalls import StallProfiler
from nebula.broker.queues.partition_manager import LedSharePartitions
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.replicas.rounds import visit_slowly
from nebula.broker.security.trust.own_certificates import EXPIRY_WARNING_PERIOD, OwnCertificates, name_of
from nebula.errors.words import ABORT_TRANSACTION, MAKE_DISK_SPACE, format_count, format_duration
from nebula.model import NodeName, Offset, TopicPartition
from nebula.records.letters import resend_group

MAX_PROBLEMS_PER_KIND, MAX_EXAMINED_PROBLEMS = 20, 200
"""The maximum number of problems that one check lists, and that it examines. Unlisted ones are only counted."""
CHECK_INTERVAL_S = 10.0
DISK_WARNING_RATIO = 0.9
"""The disk usage from which a disk counts as filling up."""
FILL_RATE_WINDOW_S, MIN_FILL_RATE_WINDOW_S, FULL_SOON_S = 3 * 3600, 3600, 12 * 3600
"""The longest and shortest periods over which a disk's fill rate is measured, and the warning time."""
UNREAD_S = 300.0
HANGING_TRANSACTION_S = MAX_TRANSACTION_TIMEOUT_MS / 1000 + 300
"""The age at which a transaction counts as hanging. Its coordinator would have ended it long before."""
LONG_STALL_S = 0.5
"""The event-loop stall that counts as a problem: half of the election timeout."""
DAMAGE = {
    "repairing": ("is stopped for a repair", "The repair is automatic."),
    "quarantined": (
        "waits for a leader to resend records",
        "The repair is automatic. If `nebula explain {0}` shows no leader, start all nodes of that partition. "
        "If they are running, follow 'Data corruption' in docs/recovery.md.",
    ),
    "closed": (
        "is closed",
        "Restart the node. If the replica stays closed, follow 'Data corruption' in docs/recovery.md.",
    ),
    "only copy": (
        "is corrupt, and no other replica can repair it",
        "Consumers cannot pass the corrupt batch. `nebula log verify` finds it; "
        "moving their offsets past it skips its records.",
    ),
}
"""For each state of a damaged replica: its description, and the advice."""


class OngoingTransaction(NamedTuple):
    """A transaction that is open in a partition, with its first offset there."""

    tp: TopicPartition
    producer_id: int
    first: Offset


def disk_usage_problems(
    node: NodeName, free: int, size: int, full_in_s: float = FULL_SOON_S
) -> Iterator[HealthProblem]:
    """Yield a problem if the disk is filling up."""
    used = 1 - free / max(1, size)
    if used >= DISK_WARNING_RATIO or full_in_s < FULL_SOON_S:
        forecast = f": at this rate it will be full in {format_duration(full_in_s)}" if full_in_s < FULL_SOON_S else ""
        text = f"The disk of {node} ({used:.0%}) is filling up{forecast}."
        yield health_problem(ProblemKind.DISK, node, text, MAKE_DISK_SPACE)


def rejected_peers(rejections: Iterable[tuple[NodeName, str, str]]) -> Iterator[HealthProblem]:
    """Yield a problem for each member that `ForeignPeers` has rejected."""
    return (health_problem(ProblemKind.PEER, *each) for each in rejections)


def _limit_problems(problems: Iterable[HealthProblem], node: NodeName) -> list[HealthProblem]:
    """The first problems of a check, or else its worst ones and, for each kind, one that counts the others."""
    examined = list(islice(problems, MAX_EXAMINED_PROBLEMS))
    if len(examined) <= MAX_PROBLEMS_PER_KIND:
        return examined
    at_least = "at least " if len(examined) == MAX_EXAMINED_PROBLEMS else ""
    examined.sort(key=lambda each: (each["status"] != "bad", each.get("minor", False)))
    listed, others = examined[:MAX_PROBLEMS_PER_KIND], examined[MAX_PROBLEMS_PER_KIND:]
    for kind, count in Counter(each["kind"] for each in others).items():
        worst = next(each for each in others if each["kind"] == kind)
        text = f"{node} has {at_least}{format_count(count, 'more problem')} of the kind {kind!r}."
        todo = "Solve the listed problems; the next ones are then shown."
        listed.append({**worst, "about": f"(others on {node})", "text": text, "todo": todo})
    return listed


def describe_inactive_group(group: AnyGroup, lags: Sequence[PartitionLag], now_ms: int) -> str | None:
    """Describe a group that has lag but no active consumer; otherwise None. Consumers that are not members are detected
    by their commits. The group of a resend never has any: its lag is reported as dead letters.
    """
    oldest = max((lag.seconds for lag in lags if lag.records), default=0.0)
    if oldest < UNREAD_S or all(lag.group == resend_group(lag.topic) for lag in lags) or _has_consumers(group, now_ms):
        return None
    waiting = format_count(sum(lag.records for lag in lags), "record")
    return f"no active consumers: lag of {waiting}, the oldest {format_duration(oldest)} old"


def _has_consumers(group: AnyGroup, now_ms: int) -> bool:
    """Whether the group has members, or has had members or commits within UNREAD_S."""
    since_ms = now_ms - 1000 * UNREAD_S
    return (
        bool(group.members)
        or group.since_ms > since_ms
        or any(row.time_ms > since_ms for row in group.offsets.values())
    )


@define(eq=False, repr=False, slots=False, kw_only=True)
class HealthChecks:
    """The health checks of one node. `tick` must be called about once a second."""

    _clock: ClusterClock
    _cluster: ClusterView
    _replicas: Replicas
    _links: Links
    _groups: Coordinators
    _lag: LagWatch
    _shares: LedSharePartitions
    turns: StallProfiler
    _certificates: Callable[[], Iterable[OwnCertificates]]
    _room: Callable[[], tuple[int, int]]
    """Returns the disk's free and total bytes."""
    _others: Callable[[], Iterable[Callable[[], Iterable[HealthProblem]]]] = list
    """Returns the checks of the node's services."""
    _unfit: Callable[[], Iterable[tuple[ProblemKind, str, str, str]]] = list
    """Returns the kinds, nodes, findings and advice of the failed fitness checks."""

    def __attrs_post_init__(self) -> None:
        self._me = self._cluster.me.node
        self._next_check_at = 0.0
        self._free_space_history: deque[tuple[float, int]] = deque(maxlen=int(FILL_RATE_WINDOW_S / CHECK_INTERVAL_S))
        self._open: dict[OngoingTransaction, int] = {}
        """The time at which each transaction was first seen. Followers note it too, so that a new leader knows."""

    def tick(self) -> None:
        """Sample the conditions that are judged by their duration."""
        self._clock.tick(self._links, self._cluster.state.nodes)
        now = self._clock.seconds()
        if now >= self._next_check_at:
            self._next_check_at = now + CHECK_INTERVAL_S
            with suppress(OSError):  # a failed disk stops the node at its next write
                self._free_space_history.append((now, self._room()[0]))
            Deferred.fromCoroutine(self.scan_open_transactions())

    async def scan_open_transactions(self) -> None:
        """Note the open transactions of all local replicas."""
        now_ms, found = self._clock.wall_ms(), list[OngoingTransaction]()
        async for replica in visit_slowly(self._replicas.by_name.values(), self._clock):
            if (tp := replica.tp) is not None and replica.had_open_transactions:
                found += [OngoingTransaction(tp, *each) for each in replica.producers.state.transactions.open.items()]
        self._open = {each: self._open.get(each, now_ms) for each in found}

    def open_transactions(self) -> list[tuple[OngoingTransaction, float]]:
        """The noted transactions that are still open in partitions that this node leads,
        and for how many seconds it has known each."""
        now_ms, replicas = self._clock.wall_ms(), self._replicas.by_name
        return [
            (each, (now_ms - since) / 1000)
            for each, since in self._open.items()
            if (replica := replicas.get(each.tp)) is not None
            and replica.serving
            and replica.producers.state.transactions.open.get(each.producer_id) == each.first
        ]

    def all(self) -> list[HealthProblem]:
        """All current health problems."""
        checks = (
            self._fitness,
            self._expiring_certificates,
            self._clocks,
            self._restores,
            self._hanging_transactions,
            self._share_states,
            self._dead_letters,
            self._disk,
            self._corrupt_replicas,
            self._inactive_groups,
            self._lag.problems,
            self._groups.problems,
            self._event_loop_stalls,
            *self._others(),
        )
        return [problem for check in checks for problem in _limit_problems(check(), self._me)]

    def samples(self) -> Iterator[Sample]:
        """Metrics: one series per problem, and the values that the checks use."""
        for labels in dict.fromkeys((problem["kind"], problem["about"]) for problem in self.all()):
            yield "nebula_trouble", labels, 1
        yield "nebula_clock_ahead_seconds", (), round(next(iter(self._clock.ahead_s().values())), 2)
        yield (
            "nebula_transaction_open_seconds_max",
            (),
            max((seconds for _, seconds in self.open_transactions()), default=0.0),
        )
        ends = [each.end.timestamp() for each in self._certificates()]
        if ends:
            yield "nebula_certificate_left_seconds", (), round(min(ends) - self._clock.wall_ms() / 1000)

    def _now(self) -> datetime:
        return datetime.fromtimestamp(self._clock.wall_ms() / 1000, UTC)

    # ── the checks ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _fitness(self) -> Iterator[HealthProblem]:
        return (health_problem(*each) for each in self._unfit())

    def _expiring_certificates(self) -> Iterator[HealthProblem]:
        now = self._now()
        for certificates in self._certificates():
            for certificate, end in certificates.ends.items():
                if end - now < EXPIRY_WARNING_PERIOD:
                    left, day = format_duration(abs((end - now).total_seconds())), f"{end:%Y-%m-%d %H:%M} UTC"
                    expiry = (
                        f"expired {left} ago, at {day}, so clients reject it"
                        if end < now
                        else f"expires in {left}, at {day}"
                    )
                    text = f"The certificate of {self._me} for {name_of(certificate)} {expiry}."
                    advice = f"Replace {certificates.location} on {self._me}. No restart is needed."
                    yield health_problem(ProblemKind.CERTIFICATE, self._me, text, advice, bad=end < now)

    def _clocks(self) -> Iterator[HealthProblem]:
        (own_name, own), *others = self._clock.ahead_s().items()
        undecided = self._clock.doubt_ms() > 0
        for name, ahead in [(own_name, own), *(each for each in others if self._links.up(each[0]))]:
            if abs(ahead) > MAX_SKEW_S and undecided:
                both = " and ".join(sorted((own_name, name)))
                text = (
                    f"The clocks of {both} differ by {format_duration(abs(ahead))}, and there is no majority to tell "
                    "which is correct."
                )
                advice = "Correct the wrong clock, and enable NTP. Until then, expiry is delayed by that difference."
                yield health_problem(ProblemKind.CLOCK, both, text, advice)
            elif abs(ahead) > MAX_SKEW_S:
                text = (
                    f"The clock of {name} is {format_duration(abs(ahead))} "
                    f"{'ahead of' if ahead > 0 else 'behind'} the others."
                )
                yield health_problem(
                    ProblemKind.CLOCK,
                    name,
                    text,
                    f"Correct the clock of {name}, and enable NTP there. No restart is needed.",
                )

    def _restores(self) -> Iterator[HealthProblem]:
        for name, topic in self._cluster.state.topics.topics.items():
            if topic.own.get("nebula.restoring") == "true":
                advice = (
                    "If `nebula backup restore` is still running, wait; otherwise rerun it. "
                    "To abandon the restore, and delete the records restored so far, run "
                    f"`nebula topic delete {name}`."
                )
                yield health_problem(
                    ProblemKind.RESTORE,
                    name,
                    f"The topic {name} accepts no records until its restore is finished.",
                    advice,
                )

    def _hanging_transactions(self) -> Iterator[HealthProblem]:
        for (tp, producer_id, first), seconds in self.open_transactions():
            if seconds >= HANGING_TRANSACTION_S:
                text = (
                    f"A transaction of producer {producer_id} has been hanging for {format_duration(seconds)}: "
                    f"read_committed consumers are blocked "
                    f"in {tp} at offset {first}."
                )
                yield health_problem(ProblemKind.TRANSACTION, str(tp), text, ABORT_TRANSACTION)

    def _share_states(self) -> Iterator[HealthProblem]:
        for group, failed in self._shares.unwritable_states():
            text = (
                f"Share group {group} cannot store its acknowledgements for {failed.replica.name} "
                f"(Kafka error {failed.code}). Finished jobs can run again, and new ones wait."
            )
            advice = f"Check that __share_group_state has leaders, and read their logs and that of {self._me}."
            yield health_problem(ProblemKind.SHARE_STATE, group, text, advice)
        for group, text in self._shares.refused_states():
            advice = "Delete the share groups that are no longer needed, with `nebula group delete`."
            yield health_problem(ProblemKind.SHARE_STATE, group, text, advice)
        for group, text in self._shares.lasting_limits():
            advice = (
                f"`nebula job list {quote(group)}` names the keys with the most jobs. Discard those, or add workers."
            )
            yield health_problem(ProblemKind.QUEUE_BOUND, group, f"In the queue {group}, {text}.", advice)

    def _dead_letters(self) -> Iterator[HealthProblem]:
        for led in self._shares.blocked_dead_letters():
            group = led.key.group
            text = (
                f"Share group {group} cannot write dead letters for {led.replica.name}: {led.dead_letter_error}. "
                f"The partition stops delivering jobs once {led.settings.max_record_locks:,} are unsettled."
            )
            advice = (
                f"Create or reconfigure the topic {led.settings.dead_letter_topic}. "
                "Or set the group's errors.deadletterqueue.topic.name to another topic, or to the empty name to "
                "discard its dead letters."
            )
            yield health_problem(ProblemKind.DEAD_LETTER, group, text, advice)

    def _disk(self) -> Iterator[HealthProblem]:
        free, size = self._room()
        if not free:
            return iter(())  # the fitness table has the cause: no bytes, or no inodes
        full_in_s = self.full_in_s(-math.inf, MIN_FILL_RATE_WINDOW_S)
        return disk_usage_problems(self._me, free, size, FULL_SOON_S if full_in_s is None else full_in_s)

    def _corrupt_replicas(self) -> Iterator[HealthProblem]:
        for name, state, cause in self._replicas.damaged():
            condition, advice = DAMAGE[state]
            text = f"The replica of {name} on {self._me} {condition}: {cause}."
            is_bad = state in ("closed", "only copy")
            yield health_problem(
                ProblemKind.REPLICA, name, text, f"Check the disk of {self._me}. {advice.format(name)}", bad=is_bad
            )

    def full_in_s(self, since: float, min_window_s: float = 0.0) -> float | None:
        """Seconds until the disk is full, at its fill rate since the time `since`.
        None if it is not filling up, or has been watched for less than `min_window_s`."""
        free, now = self._room()[0], self._clock.seconds()
        sampled_at, earlier_free = next(
            (each for each in self._free_space_history if each[0] >= since - CHECK_INTERVAL_S), (now, free)
        )
        is_filling = earlier_free > free and now - sampled_at >= min_window_s
        return free * (now - sampled_at) / (earlier_free - free) if is_filling else None

    def _inactive_groups(self) -> Iterator[HealthProblem]:
        lags = {name: lag.partitions for name, lag in self._lag.by_group().items() if lag.seconds >= UNREAD_S}
        now_ms = self._clock.wall_ms()
        for shard in self._groups.shards():
            for name in sorted(lags.keys() & shard.groups.keys()):
                group = shard.groups[name]
                if text := describe_inactive_group(group, [row for row in lags[name] if row.records], now_ms):
                    advice = (
                        "Start its consumers. If the group is no longer needed, "
                        f"`nebula group delete {quote(name)}` deletes its "
                        "offsets, so that retention does not keep records for it."
                    )
                    yield health_problem(ProblemKind.GROUP, name, f"The group {name} is stalled, with {text}.", advice)

    def _event_loop_stalls(self) -> Iterator[HealthProblem]:
        worst = max(self.turns.recent(), key=lambda turn: turn.seconds, default=None)
        if worst is not None and worst.seconds >= LONG_STALL_S:
            text = f"The event loop of {self._me} recently stalled for {worst.seconds:.1f} s, in {worst.doing}."
            yield health_problem(
                ProblemKind.TURN,
                self._me,
                text,
                "Check that the node has enough CPU time and memory. If it has, please report this message.",
            )
