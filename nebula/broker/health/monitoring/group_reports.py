"""Reports on the consumer groups that this node coordinates: members, lag and its trend, rebalances and problems."""

import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from operator import itemgetter
from typing import Any

from nebula.broker.coordinators.consumer_groups import AnyGroup, Coordinators
from nebula.broker.coordinators.lag import NO_COMMIT, UNSTARTED, GroupLag, LagWatch, PartitionLag
from nebula.broker.coordinators.unstarted_partitions import needs_unstarted
from nebula.broker.health.monitoring.health_checks import describe_inactive_group
from nebula.broker.health.monitoring.lag_history import HISTORY_S, MAX_HISTORY_POINTS, LagPoint, series, trend
from nebula.broker.health.monitoring.report_types import DetailedGroupReport, GroupFigures, GroupReport
from nebula.broker.health.monitoring.types import GroupPartition, MemberReads, MemberRow
from nebula.broker.process.turns import Pace
from nebula.cluster.groups.assigned import AssignedGroup
from nebula.cluster.groups.classic.member import reads_of
from nebula.cluster.groups.description import awaited_classic_members, awaited_members
from nebula.cluster.groups.share import ShareGroup
from nebula.errors.words import format_count, format_duration

HEARTBEAT_OVERDUE_S = 10.0
"""Seconds without a heartbeat after which a member is reported. Clients send one every three seconds."""
STALLED_S = 60.0
"""Seconds after which an offset that does not move is reported. Clients commit every five seconds."""
LAG_TIMEOUT_S = 0.2
"""Seconds to wait for the current lag. A hung leader must not delay the rest of this node's report."""
MAX_LAG_AGE_ROUNDS = 2
"""The age at which a measured lag is no longer reported, in intervals between rounds."""
GROUP_COST_US, PARTITION_COST_US = 20, 3
"""The cost of one group's row, and of each of its partitions."""
LAGS_PER_STEP = 100
OffsetByPartition = Mapping[tuple[str, int], int]


class GroupReports:
    """Builds the reports from the coordinators' groups and their measured lag."""

    def __init__(self, coordinators: Coordinators, lag: LagWatch, wall_ms: Callable[[], int]) -> None:
        self._wall_ms = wall_ms
        self._coordinators = coordinators
        self._lag = lag
        self._latest: Mapping[str, GroupLag] = {}
        self._by_group: Mapping[str, GroupLag] = {}
        """The latest round, or nothing if that is too old."""
        self._history: dict[str, deque[LagPoint]] = {}
        self._idle: dict[str, tuple[object, GroupReport]] = {}
        """The cached rows of empty groups, with their inputs. Among thousands of groups, most are empty."""

    async def rows(self, pace: Pace) -> dict[str, GroupReport]:
        await self._lag.settled(LAG_TIMEOUT_S)
        self.tick()
        reports: dict[str, GroupReport] = {}
        idle: dict[str, tuple[object, GroupReport]] = {}
        measured = self._latest
        for shard in self._coordinators.shards():
            for group in shard.watched():
                name = group.name
                partition_lags, cached = await self._paced_lags(group, pace), self._idle.get(name)
                inputs = group.state, group.generation, len(group.offsets), partition_lags
                if not group.members and cached is not None and cached[0] == inputs:
                    reports[name], cost_us = cached[1], PARTITION_COST_US
                else:
                    reports[name] = {
                        **self._figures(group, partition_lags, partition_lags),
                        "members": len(group.members),
                        "partitions": len(partition_lags),
                    }
                    cost_us = GROUP_COST_US
                if not group.members:
                    idle[name] = inputs, reports[name]
                if pace.spend(cost_us + PARTITION_COST_US * len(partition_lags)):
                    await pace.rest()
        self._idle = idle if measured is self._latest else {}
        return reports

    def tick(self) -> None:
        """Add the lag to the history, if it was measured since the last call."""
        if self._coordinators.now() - self._lag.measured_at >= MAX_LAG_AGE_ROUNDS * self._lag.round_s:
            self._by_group = {}
            return
        latest = self._lag.by_group()
        if latest is self._latest:
            return
        self._latest, self._by_group, self._idle, now = latest, latest, {}, round(time.time(), 1)
        self._history = {name: points for name, points in self._history.items() if now - points[-1][0] < HISTORY_S}
        for name, lag in latest.items():
            self._history.setdefault(name, deque(maxlen=MAX_HISTORY_POINTS)).append((now, lag.records))

    def _measured_lags(self, group: AnyGroup) -> list[PartitionLag]:
        lag = self._by_group.get(group.name)
        return [] if lag is None else lag.partitions

    def _partition_lags(self, group: AnyGroup) -> list[PartitionLag]:
        """The group's lag by partition in the latest round, allowing for offsets committed since then."""
        return _updated_lags(group, self._measured_lags(group))

    async def _paced_lags(self, group: AnyGroup, pace: Pace) -> list[PartitionLag]:
        """Like `_partition_lags`. A large consumer group takes several turns, and the caller continues in a new one."""
        measured = self._measured_lags(group)
        if len(measured) <= LAGS_PER_STEP or isinstance(group, ShareGroup):
            return _updated_lags(group, measured)
        lags = []
        async for first in pace.through(range(0, len(measured), LAGS_PER_STEP), PARTITION_COST_US * LAGS_PER_STEP):
            lags += _updated_lags(group, measured[first : first + LAGS_PER_STEP])
        await pace.rest()
        return lags

    def _figures(
        self, group: AnyGroup, partition_lags: list[PartitionLag], measured: list[PartitionLag]
    ) -> GroupFigures:
        """The figures for the given lags. Problems come from those `measured` in the latest round, which has stalls."""
        partition_counts = Counter(
            map(itemgetter(0), group.partitions if isinstance(group, ShareGroup) else group.offsets)
        )
        if needs_unstarted(group):
            for topic, count in partition_counts.items():
                partition_counts[topic] = max(count, self._lag.partition_count(topic))
        by_topic: dict[str, list[PartitionLag]] = {
            topic: [] for topic in sorted({*partition_counts, *(group.subscribed() or ())})
        }
        for each in partition_lags:
            if each.topic in by_topic:  # otherwise its offsets were deleted meanwhile
                by_topic[each.topic].append(each)
        totals = {topic: _total_lag(of_topic) for topic, of_topic in by_topic.items()}
        # A sum is unknown if a leader has not reported its partition's end offset.
        lags = {
            topic: totals[topic] if len(of_topic) >= partition_counts[topic] else None
            for topic, of_topic in by_topic.items()
        }
        lag, seconds = (
            (sum(total[0] for total in totals.values()), max(total[1] for total in totals.values()))
            if any(by_topic.values()) and len(partition_lags) >= partition_counts.total()
            else (None, None)
        )
        history = self._history.get(group.name, ())
        return {
            "group": group.name,
            "state": group.state,
            "topics": lags,
            "lag": lag,
            "seconds": seconds,
            "protocol": group.protocol_type if isinstance(group, AssignedGroup) else "classic",
            "generation": group.generation,
            **trend(history),
            "trouble": self._problem(group, measured),
            "held_up": bool(group.members) and any(map(_is_stalled, measured)),
        }

    def _problem(self, group: AnyGroup, partition_lags: list[PartitionLag]) -> str | None:
        """Describe the group's problem in a sentence; None if it has none."""
        if not group.members and any(each.seconds for each in partition_lags):
            return describe_inactive_group(group, partition_lags, self._wall_ms()) or _describe_stall(
                partition_lags, self._lag.measured_ms
            )
        return self._member_problem(group) or _describe_stall(partition_lags, self._lag.measured_ms)

    def _member_problem(self, group: AnyGroup) -> str | None:
        now = self._coordinators.now()
        if isinstance(group, AssignedGroup):
            return _assigned_member_problem(group, now)
        missing = awaited_classic_members(group)
        if missing:
            until = min(group.rebalance_deadline, max(member.expires_at for member in missing))
            names = ", ".join(member.client_id or member.member_id for member in missing[:3])
            more = f" and {len(missing) - 3} more" if len(missing) > 3 else ""
            return f"a rebalance is waiting for {names}{more}, for at most {max(0.0, until - now):.0f} s"
        silent = [
            member
            for member in group.members.values()
            if not member.waiting and now - member.heard_at > HEARTBEAT_OVERDUE_S
        ]
        if silent:
            worst = min(silent, key=lambda member: member.expires_at)
            name, left = worst.client_id or worst.member_id, max(0.0, worst.expires_at - now)
            return (
                f"{name} has sent no heartbeat for {now - worst.heard_at:.0f} s, and its session expires in "
                f"{left:.0f} s"
            )
        return None

    # ── one group ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def describe(self, name: str) -> DetailedGroupReport | None:
        """Describe a group with the lag of the latest round; None if this node does not coordinate it."""
        group = self._find(name)
        if group is None:
            return None
        self.tick()
        partition_lags = self._partition_lags(group)
        if isinstance(group, ShareGroup):
            return self._describe(
                group, partition_lags, {(each.topic, each.partition): each.committed for each in partition_lags}, {}
            )
        return self._describe(
            group, partition_lags, {partition: row.offset for partition, row in group.offsets.items()}, {}
        )

    async def describe_now(self, name: str) -> DetailedGroupReport | None:
        """Like `describe`, but measure the lag now if the leaders of all partitions respond."""
        group = self._find(name)
        if group is None:
            return None
        assigned = {} if isinstance(group, ShareGroup) else _owners(_assignments(group))
        rows = await self._lag.of_group(group, assigned)
        if rows is None or self._find(name) is not group:
            return self.describe(name)
        self.tick()
        partition_lags = [row for row in rows if row.committed != NO_COMMIT]
        committed = {(row.topic, row.partition): row.committed for row in partition_lags}
        ends = {(row.topic, row.partition): row.end for row in rows}
        report = self._describe(group, partition_lags, committed, ends)
        # A rebalance may have assigned more partitions meanwhile.
        return {**report, "current": all(row["end"] is not None for row in report["partitions"])}

    def _find(self, name: str) -> AnyGroup | None:
        return next((shard.groups[name] for shard in self._coordinators.shards() if name in shard.groups), None)

    def _describe(
        self, group: AnyGroup, partition_lags: list[PartitionLag], committed: OffsetByPartition, ends: OffsetByPartition
    ) -> DetailedGroupReport:
        """:param ends: the end offsets of partitions that `partition_lags` lacks, as far as they are known."""
        assignments, lags = _assignments(group), {(each.topic, each.partition): each for each in partition_lags}
        # The members of a share group share each partition, so none has a lag of its own.
        owners, member_lags = ({}, {}) if isinstance(group, ShareGroup) else (_owners(assignments), lags)
        description = self._coordinators.portrait(group.name) or {}
        return {
            **self._figures(group, partition_lags, self._partition_lags(group)),
            "members": [_member_row(row, assignments[row["member"]], member_lags) for row in description["members"]],
            "partitions": [
                _partition_row(each, committed.get(each), lags.get(each), owners.get(each), ends.get(each))
                for each in sorted({*committed, *owners, *lags})
            ],
            "rebalances": description["rebalances"],
            "waits_for": description["waits_for"],
            "waits_s": description["waits_s"],
            "history": series(self._history.get(group.name, ())),
            "current": False,
        }


def _updated_lags(group: AnyGroup, measured: list[PartitionLag]) -> list[PartitionLag]:
    """The measured lags, allowing for offsets that were committed or deleted since."""
    if isinstance(group, ShareGroup):
        partitions = group.partitions
        return [each for each in measured if (each.topic, each.partition) in partitions or each.committed == UNSTARTED]
    lags = []
    for each in measured:
        committed = group.offsets.get((each.topic, each.partition))
        if committed is not None:
            lags.append(each if committed.offset == each.committed else _with_commit(each, committed.offset))
        elif each.committed == UNSTARTED:
            lags.append(each)
    return lags


def _owners(assignments: Mapping[str, Mapping[str, list[int]]]) -> dict[tuple[str, int], str]:
    """The member that reads each partition, given the result of `_assignments`."""
    return {
        (topic, index): member for member, topics in assignments.items() for topic in topics for index in topics[topic]
    }


def _assignments(group: AnyGroup) -> dict[str, dict[str, list[int]]]:
    """The partitions that each member reads, by its id and their topic."""
    if isinstance(group, AssignedGroup):
        return {member.member_id: group.reads(member) for member in group.roster}
    return {member.member_id: reads_of(member.assignment) or {} for member in group.members.values()}


def _assigned_member_problem(group: AssignedGroup[Any, Any, Any], now: float) -> str | None:
    """Describe the problem of a group with server-side assignment; None if it has none."""
    missing = awaited_members(group)
    if missing:
        names = ", ".join(member.client_id or member.member_id for member in missing[:3])
        left = max(0.0, min(member.revoke_until for member in missing) - now)
        return f"other members are waiting for {names} to release partitions, for at most {left:.0f} s"
    silent = [member for member in group.roster if now - member.heard_at > 2 * HEARTBEAT_OVERDUE_S]
    if silent:
        worst = min(silent, key=group.ends_at)
        name, left = worst.client_id or worst.member_id, max(0.0, group.ends_at(worst) - now)
        return f"{name} has sent no heartbeat for {now - worst.heard_at:.0f} s, and its session expires in {left:.0f} s"
    return None


def _is_stalled(lag: PartitionLag) -> bool:
    return bool(lag.lock_limit) or lag.stalled_s >= STALLED_S


def _describe_stall(partition_lags: Iterable[PartitionLag], measured_ms: int) -> str | None:
    """Describe the partition in which a group has made no progress for longest; None if it progresses in all."""
    stuck = list(filter(_is_stalled, partition_lags))
    if not stuck:
        return None
    worst = max(stuck, key=lambda each: (each.stalled_s, each.seconds))
    label = f"{worst.topic}-{worst.partition}"
    more = f"; the same holds for {format_count(len(stuck) - 1, 'other partition')}" if stuck[1:] else ""
    more = f"; {worst.waiting}{more}" if worst.waiting else more
    if worst.lock_limit:
        return (
            f"{label} delivers no new jobs: with {format_count(worst.delayed, 'delayed job')}, it has reached "
            f"share.partition.max.record.locks ({worst.lock_limit}){more}"
        )
    since = datetime.fromtimestamp(measured_ms / 1000 - worst.stalled_s, UTC)
    if worst.next_offset > max(worst.committed, worst.start) and worst.first_retry is not None:
        return (
            f"offset {worst.next_offset} of {label} has been the next record for {format_duration(worst.stalled_s)}, "
            f"while offset {worst.first_retry} waits for its next attempt{more}"
        )
    return (
        f"the committed offset of {label} has not moved for {format_duration(worst.stalled_s)}, since "
        f"{since:%Y-%m-%d %H:%M:%S} UTC, "
        f"and the next record is at offset {worst.next_offset}{more}"
    )


def _total_lag(partition_lags: Iterable[PartitionLag]) -> tuple[int, float]:
    """The sum of the lags in records, and the age of the oldest unread record."""
    rows = list(partition_lags)
    return sum(row.records for row in rows), round(max((row.seconds for row in rows), default=0.0), 1)


def _with_commit(lag: PartitionLag, committed: int) -> PartitionLag:
    """The lag after a newer commit, which may exceed the measured end offset. It is no higher than the measured lag
    of a worker, whose finished records are counted only in the next round."""
    return lag._replace(
        committed=committed,
        end=max(lag.end, committed),
        seconds=lag.seconds if committed < lag.end else 0.0,
        stalled_s=0.0,
        settled=max(0, lag.settled - (committed - lag.committed)) if committed > lag.committed else 0,
        next_due=-1,
        first_retry=None,
    )


def _member_row(
    member: dict[str, Any], assignment: dict[str, list[int]], lags: Mapping[tuple[str, int], PartitionLag]
) -> MemberRow:
    """The row of a member with its partitions. `member` is its entry in the group's description."""
    partition_lags = [lags.get((topic, index)) for topic, indices in assignment.items() for index in indices]
    known = [each.records for each in partition_lags if each is not None]
    reads: list[MemberReads] = [
        {"topic": topic, "partitions": indices} for topic, indices in sorted(assignment.items())
    ]
    return {
        "member": member["member"],
        "client": member["client"],
        "host": member["host"],
        "instance": member["instance"],
        "reads": reads,
        "lag": sum(known) if len(known) == len(partition_lags) else None,
        "heard_s": member["heard_s"],
        "connected": member["connected"],
        "given_up_in_s": member["given_up_in_s"],
        "joining": member["joining"],
        "epoch": member["epoch"],
    }


def _partition_row(
    tp: tuple[str, int], committed: int | None, lag: PartitionLag | None, member: str | None, end: int | None = None
) -> GroupPartition:
    return {
        "topic": tp[0],
        "partition": tp[1],
        "committed": None if committed == UNSTARTED else committed,
        "end": lag.end if lag is not None else end,
        "lag": lag.records if lag is not None else None,
        "seconds": round(lag.seconds, 1) if lag is not None else None,
        "member": member,
        "finished": lag.settled if lag is not None else None,
        "retry_offset": lag.first_retry if lag is not None else None,
    }
