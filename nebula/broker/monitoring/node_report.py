"""Node report: this node's state for other nodes' consoles, gathered at most every half second and sent as changes.

The node that serves the console polls all others (`report_rounds.py`), so every value comes from the node that it
describes. Thousands of replicas are scanned in slices, and one scan serves all requesters.
"""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from itertools import takewhile
from typing import Generic, TypeVar

from nebula.broker.monitoring.observer import EventLog
from nebula.broker.monitoring.report_types import GroupReport, NodeFacts, NodeGauges, NodeReport, ReplicaRow
from nebula.broker.monitoring.traffic_history import TrafficHistory
from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import Pace, Turns, WaitList
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replicas import Replicas
from nebula.broker.replicas.rounds import visit_cost_us
from nebula.model import GroupID, Offset, Term

FRESH_S = 0.5
"""Seconds for which an account is given again: several consoles may ask, and a long one is given in parts."""
PARTS_S = 2.0
"""Seconds for the parts of a long account.
If each part began with a new look, a busy node would never come to the last."""
ROWS = 1000
"""Rows in the first part for a new reader, who waits for it."""
UPDATED_ROWS = 200
"""Rows in each later part. Its reader needs about two milliseconds for them."""
UNITS = 25
"""Work of one replica's row, in microseconds."""
SLEEPERS = 32
"""A replica that slept at the look before is gone through in one of so many looks: only retention changes it.
One that was read from, or that woke for an election or a record and sleeps again, is gone through at once."""
EVENTS = 1000
"""The maximum number of events per report. A node that missed more gets a gap."""


def row_of(replica: Replica) -> ReplicaRow:
    members, leader = replica.members, replica.leader
    end = replica.end.offset
    return ReplicaRow(
        replica.group,
        members.role,
        replica.term,
        leader.node if leader is not None else "",
        end,
        replica.commit.offset,
        replica.log_start,
        replica.log.size_bytes,
        (replica.produced.records, replica.produced.bytes),
        (replica.fetched.records, replica.fetched.bytes),
        tuple(voter.node for voter in members.voters),
        tuple((voter.node, end - lag) for voter, lag in members.lags().items()),
        replica.log.quarantine is None and not replica.stopped,
        replica.log.newest_ms,
    )


class NodeReporter:
    """Answers the peers' call "account"."""

    def __init__(
        self,
        replicas: Replicas,
        reactor: Clock,
        turns: Turns,
        events: EventLog,
        about: NodeFacts,
        gauges: Callable[[], NodeGauges],
        groups: Callable[[Pace], Awaitable[dict[str, GroupReport]]],
        traffic: TrafficHistory,
    ) -> None:
        """`about` does not change while the process lives.
        `gauges` are numbers of now, and `groups` makes a row for each consumer group that is coordinated here."""
        self.life = uuid.uuid4().hex[:12]
        """The serial numbers are those of this process."""
        self._replicas, self._reactor, self._turns = replicas, reactor, turns
        self._events = events
        self._about = about
        self._gauges = gauges
        self._groups = groups
        self._traffic = traffic
        self._replica_sheet: VersionedRows[GroupID, Sequence[object]] = VersionedRows()
        self._group_sheet: VersionedRows[str, GroupReport] = VersionedRows()
        self._asleep: dict[GroupID, tuple[int, Term, Offset, Offset, int]] = {}
        """Replicas that slept at the latest look: how often they had been read from, their term,
        commit and local start."""
        self._now: NodeGauges
        self._gathered = float("-inf")
        self._look = 0
        """The number of the latest look at all replicas."""
        self._waiting = WaitList[None]()

    async def account(self, life: str, replicas: int, groups: int, event: int, beat: int) -> NodeReport:
        """The news since these serial numbers of `life`."""
        left = self._replica_sheet.serial - replicas + self._group_sheet.serial - groups
        limit = min(ROWS, UPDATED_ROWS) if life == self.life else ROWS
        in_progress = life == self.life and left > limit
        if self._reactor.seconds() - self._gathered >= (PARTS_S if in_progress else FRESH_S):
            await self._gather()
        if life != self.life:
            replicas = groups = 0
        recent = self._events.recent
        event = event if recent and event <= recent[-1]["id"] else 0  # else it is of another life
        replica_part, group_part = self._replica_sheet.since(replicas, limit), self._group_sheet.since(groups, limit)
        return {
            "life": self.life,
            "about": None if life == self.life else self._about,
            "now": self._now,
            "look": self._look,
            "age": round(self._reactor.seconds() - self._gathered, 3),
            "replicas": replica_part,
            "more": replica_part[0] < self._replica_sheet.serial or group_part[0] < self._group_sheet.serial,
            "groups": group_part,
            "beats": self._traffic.since(beat),
            "events": [each for each in recent if each["id"] > event][-EVENTS:],
        }

    async def _gather(self) -> None:
        """Go through all replicas. Who asks meanwhile waits for the same round."""
        mine = self._waiting.add()
        if len(self._waiting) == 1:
            try:
                await self._go_through()
            finally:
                self._waiting.fire(None)
        await mine

    async def _go_through(self) -> None:
        pace = Pace(self._turns)
        replicas = self._replicas.groups
        asleep: dict[GroupID, tuple[int, Term, Offset, Offset, int]] = {}
        for group in list(replicas):
            replica = replicas.get(group)
            if replica is None:
                continue
            pace.spend(visit_cost_us(replica, 0))
            if replica.dormant:
                lag = sum(replica.members.lags().values())  # a follower's acknowledgement wakes no steady group
                asleep[group] = now = (
                    replica.fetched.requests,
                    replica.term,
                    replica.commit.offset,
                    replica.local_start,
                    lag,
                )
                if self._asleep.get(group) == now and (group + self._look) % SLEEPERS:
                    if pace.spend(1):
                        await pace.rest()
                    continue
            self._replica_sheet.put(group, row_of(replica))
            if pace.spend(UNITS):
                await pace.rest()
        self._asleep = asleep
        self._replica_sheet.keep(replicas)
        found = await self._groups(pace)
        async for name, row in pace.through(found.items(), 2):
            self._group_sheet.put(name, row)
        self._group_sheet.keep(found)
        if self._replica_sheet.forget_gone() | self._group_sheet.forget_gone():
            self.life = uuid.uuid4().hex[:12]  # so everybody asks for all again
        self._now = self._gauges()
        self._look += 1
        self._gathered = self._reactor.seconds()


K = TypeVar("K", bound=Hashable)
V = TypeVar("V")


class VersionedRows(Generic[K, V]):
    """Rows by key that know when they changed, so that a reader gets only the changes since its last request.

    Every change has a serial number. A reader names the last one that it knows.
    """

    def __init__(self) -> None:
        self.serial = 0
        self._rows: dict[K, tuple[int, V]] = {}
        self._gone: dict[K, int] = {}
        """The deleted keys, with the serial number of each deletion.
        A reader that never saw them need not be sent them."""

    def put(self, key: K, row: V) -> None:
        """Keep `row`, and count it as a change if it differs from the one before."""
        known = self._rows.get(key)
        if known is None or known[1] != row:
            self.serial += 1
            self._rows.pop(key, None)  # so that the rows stand in the order of their changes
            self._rows[key] = self.serial, row
            self._gone.pop(key, None)

    def keep(self, keys: Iterable[K]) -> None:
        """Drop all rows but these."""
        for key in self._rows.keys() - set(keys):
            self.serial += 1
            del self._rows[key]
            self._gone[key] = self.serial

    def forget_gone(self) -> bool:
        """Forget the dropped keys if they are too many. True if so: readers cannot learn of them any more."""
        many = len(self._gone) > len(self._rows) + ROWS
        if many:
            self._gone.clear()
        return many

    def since(self, serial: int, limit: int) -> tuple[int, list[V], list[K]]:
        """The serial number to ask with next time, at most so many rows that changed after `serial`,
        and the keys that are gone."""
        new = list(takewhile(lambda each: each[0] > serial, reversed(self._rows.values())))
        rows = new[: -limit - 1 : -1]
        last = rows[-1][0] if len(rows) < len(new) else self.serial
        return last, [row for _, row in rows], [key for key, dropped in self._gone.items() if 0 < serial < dropped]
