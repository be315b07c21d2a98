"""Node report: this node's state for other nodes' consoles, gathered at most every half second and sent as changes.

The node that serves the console polls all others (`report_rounds.py`), so every value comes from the node that it
describes. Thousands of replicas are scanned in slices, and one scan serves all requesters.
"""

import uuid
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from itertools import islice, takewhile

from nebula.broker.health.monitoring.event_log import EventLog
from nebula.broker.health.monitoring.report_types import GroupReport, NodeFacts, NodeGauges, NodeReport, ReplicaRow
from nebula.broker.health.monitoring.traffic_history import TrafficHistory
from nebula.broker.health.monitoring.types import Event
from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import Pace, TimedPace, Turns, WaitList
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.model import GroupID, Offset, Term

REPORT_CACHE_S = 0.5
"""Seconds for which a scan is reused, because several consoles may request it."""
MULTIPART_CACHE_S = 2.0
"""Seconds for which a scan is reused during a long report. With a scan for each part, a busy node would never finish.
"""
PART_ROWS = 50
"""The replicas, groups and events in one part of a report. The requester needs about a millisecond for each kind.
The last part has all remaining events, because a node that emits many would otherwise never finish."""
LATE_S, LATE_PART_ROWS = 1.5, 1000
"""Seconds from the beginning of a scan after which parts are larger, so that a slow node's report does not expire."""
SPARE_TOMBSTONES = 1000
"""The number by which deleted rows may outnumber the others."""
ROW_COST_US = 40
"""The cost of building one replica's row."""
DORMANT_REFRESH_SCANS = 32
"""A dormant replica whose fingerprint is unchanged is refreshed once in so many scans. Only retention changes it."""
MAX_EVENTS = 1000
"""The maximum number of events per report. A node that missed more gets a gap."""


def row_of(replica: Replica) -> ReplicaRow:
    members, leader, statistics = replica.members, replica.leader, replica.statistics()
    return ReplicaRow(
        replica.group,
        members.role,
        replica.term,
        leader.node if leader is not None else "",
        statistics.end,
        statistics.commit,
        statistics.log_start,
        statistics.size_bytes,
        (statistics.produced.records, statistics.produced.bytes),
        (statistics.fetched.records, statistics.fetched.bytes),
        tuple([voter.node for voter in members.voters]),
        tuple([(voter.node, min(match, statistics.end)) for voter, match in statistics.matches.items()]),
        not (statistics.is_quarantined or replica.stopped),
        statistics.newest_ms,
    )


class NodeReporter:
    """Scans this node's replicas and groups, and serves the peer call `get_node_report`."""

    def __init__(
        self,
        replicas: Replicas,
        reactor: Clock,
        turns: Turns,
        events: EventLog,
        facts: NodeFacts,
        gauges: Callable[[], NodeGauges],
        groups: Callable[[Pace], Awaitable[dict[str, GroupReport]]],
        traffic: TrafficHistory,
    ) -> None:
        """`gauges` returns the node's current figures, and `groups` a row for each group that it coordinates."""
        self.session_id = uuid.uuid4().hex[:12]
        """Identifies the sequence of serial numbers. A requester with another ID gets a full report."""
        self._replicas, self._reactor, self._turns = replicas, reactor, turns
        self._events = events
        self._facts = facts
        self._gauges = gauges
        self._groups = groups
        self._traffic = traffic
        self._replica_rows: VersionedRows[GroupID, Sequence[object]] = VersionedRows()
        self._group_rows: VersionedRows[str, GroupReport] = VersionedRows()
        self._dormant: dict[GroupID, tuple[int, Term, Offset, Offset, int]] = {}
        """The fingerprint of each replica that was dormant in the latest scan."""
        self._scanned_gauges: NodeGauges
        self._scan_began_at = self._scanned_at = float("-inf")
        self._scan_number = 0
        """The number of the latest scan of all replicas."""
        self._waiting = WaitList[None]()

    async def report(self, session_id: str, replicas: int, groups: int, event: int, traffic_step: int) -> NodeReport:
        """The changes since these serial numbers of a session."""
        unsent = self._replica_rows.serial - replicas + self._group_rows.serial - groups
        in_progress = session_id == self.session_id and unsent > PART_ROWS
        if self._reactor.seconds() - self._scanned_at >= (MULTIPART_CACHE_S if in_progress else REPORT_CACHE_S):
            await self._shared_scan()
        if session_id != self.session_id:
            replicas = groups = 0
        limit = LATE_PART_ROWS if self._reactor.seconds() - self._scan_began_at > LATE_S else PART_ROWS
        events = self._events_after(event)
        replica_part = self._replica_rows.since(replicas, limit)
        group_part = self._group_rows.since(groups, limit)
        has_more_rows = replica_part[0] < self._replica_rows.serial or group_part[0] < self._group_rows.serial
        return {
            "life": self.session_id,
            "about": None if session_id == self.session_id else self._facts,
            "now": self._scanned_gauges,
            "look": self._scan_number,
            "age": round(self._reactor.seconds() - self._scanned_at, 3),
            "replicas": replica_part,
            "more": has_more_rows,
            "groups": group_part,
            "beats": self._traffic.since(traffic_step),
            "events": events[:limit] if has_more_rows else events,
        }

    def _events_after(self, event: int) -> list[Event]:
        recent = self._events.recent
        event = event if recent and event <= recent[-1]["id"] else 0  # otherwise it is from an earlier process
        return list(takewhile(lambda each: each["id"] > event, islice(reversed(recent), MAX_EVENTS)))[::-1]

    async def _shared_scan(self) -> None:
        """Scan all replicas. Concurrent callers wait for the same scan."""
        done = self._waiting.add()
        if len(self._waiting) == 1:
            try:
                await self._scan()
            finally:
                self._waiting.fire(None)
        await done

    async def _scan(self) -> None:
        self._scan_began_at = self._reactor.seconds()
        pace = TimedPace(self._turns)
        replicas = self._replicas.groups
        dormant: dict[GroupID, tuple[int, Term, Offset, Offset, int]] = {}
        for group in list(replicas):
            replica = replicas.get(group)
            if replica is None:
                continue
            if replica.dormant and replica.take_progress is None:
                lag = sum(replica.members.lags().values())  # a follower's acknowledgement wakes no steady group
                dormant[group] = fingerprint = (
                    replica.fetched.requests,
                    replica.term,
                    replica.commit.offset,
                    replica.local_start,
                    lag,
                )
                is_refresh_due = (group + self._scan_number) % DORMANT_REFRESH_SCANS == 0
                if self._dormant.get(group) == fingerprint and not is_refresh_due:
                    if pace.spend(1):
                        await pace.rest()
                    continue
            self._replica_rows.put(group, row_of(replica))
            if pace.spend(ROW_COST_US):
                await pace.rest()
        self._dormant = dormant
        self._replica_rows.retain(replicas)
        group_reports = await self._groups(pace)
        async for name, row in pace.through(group_reports.items(), 2):
            self._group_rows.put(name, row)
        self._group_rows.retain(group_reports)
        if self._replica_rows.purge_tombstones() | self._group_rows.purge_tombstones():
            self.session_id = uuid.uuid4().hex[:12]  # all requesters get a full report
        self._scanned_gauges = self._gauges()
        self._scan_number += 1
        self._scanned_at = self._reactor.seconds()


class VersionedRows[K: Hashable, V]:
    """Rows by key that know when they changed, so that a reader gets only the changes since its last request.

    Every change has a serial number. A reader names the last one that it knows.
    """

    def __init__(self) -> None:
        self.serial = 0
        self._rows: dict[K, tuple[int, V]] = {}
        self._tombstones: dict[K, int] = {}
        """The deleted keys, with the serial number of each deletion.
        A reader that never saw them need not be sent them."""

    def put(self, key: K, row: V) -> None:
        """Keep `row`, and count it as a change if it differs from the one before."""
        previous = self._rows.get(key)
        if previous is None or previous[1] != row:
            self.serial += 1
            self._rows.pop(key, None)  # keeps the rows in the order of their changes
            self._rows[key] = self.serial, row
            self._tombstones.pop(key, None)

    def retain(self, keys: Iterable[K]) -> None:
        """Drop all rows but these."""
        for key in self._rows.keys() - set(keys):
            self.serial += 1
            del self._rows[key]
            self._tombstones[key] = self.serial

    def purge_tombstones(self) -> bool:
        """Drop the tombstones if there are too many. Return True if so: readers must then start again."""
        has_too_many = len(self._tombstones) > len(self._rows) + SPARE_TOMBSTONES
        if has_too_many:
            self._tombstones.clear()
        return has_too_many

    def since(self, serial: int, limit: int) -> tuple[int, list[V], list[K]]:
        """The next request's serial number, the first `limit` rows changed after `serial`, and the deleted keys."""
        changed = list(takewhile(lambda each: each[0] > serial, reversed(self._rows.values())))
        changed.reverse()
        included = changed[:limit]
        next_serial = included[-1][0] if len(included) < len(changed) else self.serial
        deleted = [key for key, deleted_at in self._tombstones.items() if 0 < serial < deleted_at]
        return next_serial, [row for _, row in included], deleted
