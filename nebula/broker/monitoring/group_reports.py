"""Reports on the consumer groups that this node coordinates: members, lag and its trend, rebalances and problems."""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from typing import Any

from nebula.broker.coordinators.consumer_groups import AnyGroup, Coordinators
from nebula.broker.coordinators.lag import NO_COMMIT, ROUND_S, LagWatch, PartitionLag
from nebula.broker.monitoring.health_checks import unread
from nebula.broker.monitoring.report_types import GroupNumbers, GroupPortrait, GroupReport
from nebula.broker.monitoring.types import GroupPartition, LagForecast, LagSeries, MemberReads, MemberRow
from nebula.broker.process.turns import Pace
from nebula.cluster.groups.assigned import AssignedGroup
from nebula.cluster.groups.classic.member import reads_of
from nebula.cluster.groups.description import awaited_classic_members, awaited_members
from nebula.cluster.groups.share import ShareGroup
from nebula.errors.words import format_count, format_duration

POINTS = 360
"""The number of points in a group's lag history: an hour, at one every ten seconds while the console is in use."""
KEPT_S = 3600.0
SHORT_STEP_S, SHORT_S = 15, 900.0
"""A short history has a value for each quarter of a minute:
the lag is measured a little less often than each ten seconds."""
TREND_S = 180.0
"""The trend is that of the last minutes."""
MIN_TREND_S = 20.0
QUIET_S = 10.0
"""Seconds of silence after which a member is reported. Clients send a heartbeat every three."""
STALLED_S = 60.0
"""Seconds after which an offset that does not move is reported. Clients commit every five."""
LAG_TIMEOUT_S = 0.2
"""Seconds to wait for the current lag. A hung leader must not delay the rest of this node's report."""
OLD_S = 2 * ROUND_S
"""Seconds after which a lag is not of now any more."""
UNITS, PART_UNITS = 20, 3
"""Work of one group's row, and of each of its partitions, in microseconds."""
OffsetByPartition = Mapping[tuple[str, int], int]
Point = tuple[float, int]
"""Seconds since 1970, and the lag in records."""


class GroupReports:
    """Builds the reports from the coordinators' groups and their measured lag."""

    def __init__(self, coordinators: Coordinators, lag: LagWatch, wall_ms: Callable[[], int]) -> None:
        self._wall_ms = wall_ms
        self._coordinators = coordinators
        self._lag = lag
        self._rows: list[PartitionLag] = []
        self._by_group: dict[str, list[PartitionLag]] = {}
        self._history: dict[str, deque[Point]] = {}
        self._idle: dict[str, tuple[object, GroupReport]] = {}
        """The rows of groups without members, and what they were made of.
        Of thousands of groups most are such, and stay as they are."""

    async def rows(self, pace: Pace) -> dict[str, GroupReport]:
        await self._lag.settled(LAG_TIMEOUT_S)
        self.tick()
        found: dict[str, GroupReport] = {}
        idle: dict[str, tuple[object, GroupReport]] = {}
        measured = self._rows
        for shard in self._coordinators.shards():
            for name, group in list(shard.groups.items()):
                parts, known = self._parts(group), self._idle.get(name)
                mark = group.state, group.generation, len(group.offsets), parts
                if not group.members and known is not None and known[0] == mark:
                    found[name], units = known[1], PART_UNITS
                else:
                    found[name] = {
                        **self._numbers(group, parts),
                        "members": len(group.members),
                        "partitions": len(parts),
                    }
                    units = UNITS
                if not group.members:
                    idle[name] = mark, found[name]
                if pace.spend(units + PART_UNITS * len(parts)):
                    await pace.rest()
        self._idle = idle if measured is self._rows else {}
        return found

    def tick(self) -> None:
        """Remember the lag of now, if it was measured since the last call."""
        if self._coordinators.now() - self._lag.measured_at >= OLD_S:
            self._by_group = {}
            return
        rows = self._lag.rows()
        if rows is self._rows:
            return
        self._rows, self._by_group, self._idle, now = rows, {}, {}, round(time.time(), 1)
        for row in rows:
            self._by_group.setdefault(row.group, []).append(row)
        self._history = {name: points for name, points in self._history.items() if now - points[-1][0] < KEPT_S}
        for name, parts in self._by_group.items():
            self._history.setdefault(name, deque(maxlen=POINTS)).append((now, sum(part.records for part in parts)))

    def _parts(self, group: AnyGroup) -> list[PartitionLag]:
        """The group's lag by partition in the latest round, allowing for offsets committed since then."""
        if isinstance(group, ShareGroup):
            partitions = group.partitions
            return [part for part in self._by_group.get(group.name, ()) if (part.topic, part.partition) in partitions]
        found = []
        for part in self._by_group.get(group.name, ()):
            committed = group.offsets.get((part.topic, part.partition))
            if committed is not None:  # else the group has forgotten it
                found.append(part if committed.offset == part.committed else _newer(part, committed.offset))
        return found

    def _numbers(self, group: AnyGroup, parts: list[PartitionLag]) -> GroupNumbers:
        """The figures for the lag `parts`. Problems come from the latest round, which alone knows the stalls."""
        read = Counter(topic for topic, _ in (group.partitions if isinstance(group, ShareGroup) else group.offsets))
        by_topic: dict[str, list[PartitionLag]] = {topic: [] for topic in sorted({*read, *(group.subscribed() or ())})}
        for part in parts:
            by_topic[part.topic].append(part)
        # Where parts are missing, some leader has not said how far its partition is.
        lags = {topic: _lag(some) if len(some) >= read[topic] else None for topic, some in by_topic.items()}
        lag, seconds = _lag(parts) if parts and len(parts) >= read.total() else (None, None)
        history, measured = self._history.get(group.name, ()), self._parts(group)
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
            "held_up": bool(group.members) and any(map(_is_held_up, measured)),
        }

    def _problem(self, group: AnyGroup, parts: list[PartitionLag]) -> str | None:
        """Describe the group's problem in a sentence; None if it has none."""
        if not group.members and any(part.seconds for part in parts):
            return unread(group, parts, self._wall_ms()) or _held_up(parts, self._lag.measured_ms)
        return self._member_problem(group) or _held_up(parts, self._lag.measured_ms)

    def _member_problem(self, group: AnyGroup) -> str | None:
        now = self._coordinators.now()
        if isinstance(group, AssignedGroup):
            return _late(group, now)
        missing = awaited_classic_members(group)
        if missing:
            until = min(group.rebalance_deadline, max(member.expires_at for member in missing))
            names = ", ".join(member.client_id or member.member_id for member in missing[:3])
            more = f" and {len(missing) - 3} more" if len(missing) > 3 else ""
            return f"a rebalance is waiting for {names}{more}, for at most {max(0.0, until - now):.0f} s"
        silent = [member for member in group.members.values() if not member.waiting and now - member.heard_at > QUIET_S]
        if silent:
            worst = min(silent, key=lambda member: member.expires_at)
            name, left = worst.client_id or worst.member_id, max(0.0, worst.expires_at - now)
            return (
                f"{name} has sent no heartbeat for {now - worst.heard_at:.0f} s, and its session expires in "
                f"{left:.0f} s"
            )
        return None

    # ── one group ───────────────────────────────────────────────────────────────────────────────────────────────────

    def one(self, name: str) -> GroupPortrait | None:
        """Handle the peer call "group": describe a group with the lag of the latest round;
        None if it is not coordinated here."""
        group = self._find(name)
        if group is None:
            return None
        self.tick()
        parts = self._parts(group)
        if isinstance(group, ShareGroup):
            return self._describe(group, parts, {(part.topic, part.partition): part.committed for part in parts}, {})
        return self._describe(group, parts, {partition: row.offset for partition, row in group.offsets.items()}, {})

    async def current(self, name: str) -> GroupPortrait | None:
        """Handle the peer call "current_group": like `one`, but measure the lag now if the leaders of all
        partitions respond."""
        group = self._find(name)
        if group is None:
            return None
        assigned = {} if isinstance(group, ShareGroup) else _readers(_reads(group))
        rows = await self._lag.of_group(group, assigned)
        if rows is None or self._find(name) is not group:
            return self.one(name)
        self.tick()
        parts = [row for row in rows if row.committed != NO_COMMIT]
        committed = {(row.topic, row.partition): row.committed for row in parts}
        ends = {(row.topic, row.partition): row.end for row in rows}
        portrait = self._describe(group, parts, committed, ends)
        # A rebalance may have assigned more partitions meanwhile.
        return {**portrait, "current": all(row["end"] is not None for row in portrait["partitions"])}

    def _find(self, name: str) -> AnyGroup | None:
        return next((shard.groups[name] for shard in self._coordinators.shards() if name in shard.groups), None)

    def _describe(
        self, group: AnyGroup, parts: list[PartitionLag], committed: OffsetByPartition, ends: OffsetByPartition
    ) -> GroupPortrait:
        """:param ends: the end offsets of partitions that `parts` lacks, as far as they are known."""
        reads, lags = _reads(group), {(part.topic, part.partition): part for part in parts}
        # The members of a share group share each partition, so none has a lag of its own.
        readers, own = ({}, {}) if isinstance(group, ShareGroup) else (_readers(reads), lags)
        description = self._coordinators.portrait(group.name) or {}
        return {
            **self._numbers(group, parts),
            "members": [_member(row, reads[row["member"]], own) for row in description["members"]],
            "partitions": [
                _partition(each, committed.get(each), lags.get(each), readers.get(each), ends.get(each))
                for each in sorted({*committed, *readers})
            ],
            "rebalances": description["rebalances"],
            "waits_for": description["waits_for"],
            "waits_s": description["waits_s"],
            "history": series(self._history.get(group.name, ())),
            "current": False,
        }


def _readers(reads: Mapping[str, Mapping[str, list[int]]]) -> dict[tuple[str, int], str]:
    """The member that reads each partition, given the result of `_reads`."""
    return {(topic, index): member for member, topics in reads.items() for topic in topics for index in topics[topic]}


def _reads(group: AnyGroup) -> dict[str, dict[str, list[int]]]:
    """The partitions that each member reads, by its id and their topic."""
    if isinstance(group, AssignedGroup):
        return {member.member_id: group.reads(member) for member in group.roster}
    return {member.member_id: reads_of(member.assignment) or {} for member in group.members.values()}


def _late(group: AssignedGroup[Any, Any, Any], now: float) -> str | None:
    """Describe the problem of a group with server-side assignment; None if it has none."""
    missing = awaited_members(group)
    if missing:
        names = ", ".join(member.client_id or member.member_id for member in missing[:3])
        left = max(0.0, min(member.revoke_until for member in missing) - now)
        return f"other members are waiting for {names} to release partitions, for at most {left:.0f} s"
    silent = [member for member in group.roster if now - member.heard_at > 2 * QUIET_S]
    if silent:
        worst = min(silent, key=group.ends_at)
        name, left = worst.client_id or worst.member_id, max(0.0, group.ends_at(worst) - now)
        return f"{name} has sent no heartbeat for {now - worst.heard_at:.0f} s, and its session expires in {left:.0f} s"
    return None


def _is_held_up(part: PartitionLag) -> bool:
    return bool(part.lock_limit) or part.stalled_s >= STALLED_S


def _held_up(parts: Iterable[PartitionLag], measured_ms: int) -> str | None:
    """Describe the partition in which a group has made no progress for longest; None if it progresses in all."""
    stuck = list(filter(_is_held_up, parts))
    if not stuck:
        return None
    worst = max(stuck, key=lambda part: (part.stalled_s, part.seconds))
    label = f"{worst.topic}-{worst.partition}"
    more = f"; the same holds for {format_count(len(stuck) - 1, 'other partition')}" if stuck[1:] else ""
    if worst.lock_limit:
        return (
            f"{label} delivers no new jobs: with {format_count(worst.delayed, 'delayed job')}, it has reached "
            f"share.partition.max.record.locks ({worst.lock_limit}){more}"
        )
    since = datetime.fromtimestamp(measured_ms / 1000 - worst.stalled_s, UTC)
    return (
        f"the committed offset of {label} has not moved for {format_duration(worst.stalled_s)}, since "
        f"{since:%Y-%m-%d %H:%M:%S} UTC, "
        f"and the next record is at offset {max(worst.committed, worst.start)}{more}"
    )


def _lag(parts: Iterable[PartitionLag]) -> tuple[int, float]:
    """All records, and the age of the oldest."""
    rows = list(parts)
    return sum(row.records for row in rows), round(max((row.seconds for row in rows), default=0.0), 1)


def _newer(lag: PartitionLag, committed: int) -> PartitionLag:
    """The lag with a newer commit, which may lie behind the end that was measured. At the end nothing is late."""
    return lag._replace(
        committed=committed,
        end=max(lag.end, committed),
        seconds=lag.seconds if committed < lag.end else 0.0,
        stalled_s=0.0,
    )


def _member(
    member: dict[str, Any], mine: dict[str, list[int]], lags: Mapping[tuple[str, int], PartitionLag]
) -> MemberRow:
    """The row of a member with its partitions. `member` is its entry in the group's description."""
    parts = [lags.get((topic, index)) for topic, indices in mine.items() for index in indices]
    known = [part.records for part in parts if part is not None]
    reads: list[MemberReads] = [{"topic": topic, "partitions": indices} for topic, indices in sorted(mine.items())]
    return {
        "member": member["member"],
        "client": member["client"],
        "host": member["host"],
        "instance": member["instance"],
        "reads": reads,
        "lag": sum(known) if len(known) == len(parts) else None,
        "heard_s": member["heard_s"],
        "connected": member["connected"],
        "given_up_in_s": member["given_up_in_s"],
        "joining": member["joining"],
        "epoch": member["epoch"],
    }


def _partition(
    tp: tuple[str, int], committed: int | None, lag: PartitionLag | None, member: str | None, end: int | None = None
) -> GroupPartition:
    return {
        "topic": tp[0],
        "partition": tp[1],
        "committed": committed,
        "end": lag.end if lag is not None else end,
        "lag": lag.records if lag is not None else None,
        "seconds": round(lag.seconds, 1) if lag is not None else None,
        "member": member,
    }


def trend(points: Iterable[Point]) -> LagForecast:
    """Where the lag goes."""
    unknown: LagForecast = {"trend": None, "caught_up_in_s": None}
    rows = list(points)
    recent = [row for row in rows if rows[-1][0] - row[0] <= TREND_S]
    if len(recent) < 2 or recent[-1][0] - recent[0][0] < MIN_TREND_S:
        return unknown
    (began, before), (now, lag) = recent[0], recent[-1]
    per_s = (lag - before) / (now - began)
    if abs(lag - before) <= max(10, before // 20):  # a group commits now and then, so its lag is never quite still
        return {"trend": "steady", "caught_up_in_s": None}
    if per_s > 0:
        return {"trend": "rising", "caught_up_in_s": None}
    return {"trend": "falling", "caught_up_in_s": round(lag / -per_s, 1)}


def series(points: Iterable[Point]) -> LagSeries:
    """The last hour, one value a minute, or finer while there is less than a quarter of it;
    None where nobody measured it."""
    known = list(points)
    step = 60 if known and known[-1][0] - known[0][0] >= SHORT_S else SHORT_STEP_S
    rows = {int(at // step): lag for at, lag in known}
    last = max(rows, default=0)
    first = max(min(rows, default=1), last - int(KEPT_S // step) + 1)
    return {"step_s": step, "lag": [rows.get(number) for number in range(first, last + 1)]}
