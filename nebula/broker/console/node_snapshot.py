"""NodeSnapshot: what one node has told of itself, as another node remembers it, and how quickly its counters grow."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from typing import NamedTuple, cast

from nebula.broker.console.node_report import ReplicaRow
from nebula.broker.console.report_types import GroupReport, NodeAbout, NodeAccount, NodeGauges
from nebula.broker.console.traffic_history import KEPT, TrafficSample
from nebula.model import GroupID, NodeName, Offset

HEARD_S = 3.0
"""Seconds after which the latest account is old: its node is not heard any more."""


class Rate(NamedTuple):
    """What went in and out of something, per second."""

    published: float = 0.0
    published_bytes: float = 0.0
    read: float = 0.0
    read_bytes: float = 0.0


def total(rates: Iterable[Rate]) -> Rate:
    """All of them together."""
    return Rate(*map(sum, zip(Rate(), *rates, strict=True)))


def replica_row(row: Sequence[object]) -> ReplicaRow:
    """A row as it comes from JSON, where tuples are lists. A node of an older version may leave out the last fields."""
    fields = (
        tuple(tuple(part) if isinstance(part, list) else part for part in each) if isinstance(each, list) else each
        for each in row
    )
    return ReplicaRow(*cast(ReplicaRow, fields))


class NodeSnapshot:
    """All that is known of one node."""

    def __init__(self, name: NodeName) -> None:
        self.name = name
        self.heard_at = float("-inf")
        """When its latest account was true, in seconds of the reader's clock."""
        self.life = ""
        self.about = cast(NodeAbout, {})
        self.now = cast(NodeGauges, {})
        """Both are empty until the node is heard."""
        self.replicas: dict[GroupID, ReplicaRow] = {}
        self.groups: dict[str, GroupReport] = {}
        self.whole = False
        """Has it told of all its replicas and groups? Long accounts come in parts."""
        self.rates: dict[GroupID, Rate] | None = None
        """Of the partitions that had traffic since the account before; None after the first."""
        self.commits: dict[GroupID, Offset] = {}
        """The commits of the account before the latest, where they have changed since."""
        self.changed: set[GroupID] = set()
        """Replicas whose rows are new, until somebody clears it."""
        self.histograms: dict[str, list[int]] = {}
        """How many durations fell into each bucket between the latest two accounts."""
        self.event = 0
        """The last event that is known."""
        self.beats: deque[TrafficSample] = deque(maxlen=KEPT)
        """Its traffic of the last hour."""
        self._replica_serial = self._group_serial = 0
        self._look = 0
        """The look at all replicas that the latest account is of."""
        self._seconds = 0.0
        """How long that was after the one before."""

    def ask(self) -> list[object]:
        """The parameters of the question for what is new."""
        return [
            self.life,
            self._replica_serial,
            self._group_serial,
            self.event,
            self.beats[-1].step if self.beats else 0,
        ]

    def heard(self, now: float) -> bool:
        """Is the latest account young enough to be believed?"""
        return now - self.heard_at < HEARD_S

    def take(self, account: NodeAccount, now: float) -> None:
        """Add an account that has come, or the next part of one."""
        same = account["life"] == self.life
        self.whole = not account["more"]
        self.event = account["events"][-1]["id"] if account["events"] else self.event if same else 0
        if not same:
            self.changed |= self.replicas.keys()
            self.life, self.about = account["life"], account["about"] or self.about
            self.replicas, self.groups = {}, {}
        self.beats += [TrafficSample(*beat) for beat in account["beats"]]
        if not same or account["look"] != self._look:
            self._begin(account, now - account["age"], same)
        self._take_replicas(*account["replicas"])
        self._group_serial, rows, gone = account["groups"]
        self.groups.update({row["group"]: row for row in rows})
        for name in gone:
            self.groups.pop(name, None)

    def _begin(self, account: NodeAccount, at: float, same: bool) -> None:
        """The account is of another look than the one before."""
        before, self.now, self._look = self.now, account["now"], account["look"]
        self._seconds, self.heard_at = (at - self.heard_at if same else 0.0), at
        self.changed |= self.commits.keys()  # whether a replica is behind is judged by the account before
        self.commits, self.rates = {}, {} if same else None
        self.histograms = {
            name: [new - old for new, old in zip(counts, before["histograms"][name], strict=True)]
            for name, counts in self.now["histograms"].items()
            if same
        }

    def _take_replicas(self, serial: int, rows: list[Sequence[object]], gone: list[GroupID]) -> None:
        self._replica_serial = serial
        for each in rows:
            row = replica_row(each)
            old = self.replicas.get(row.group)
            if old is not None:
                self.commits[row.group] = old.commit
                rate = _rate(old, row, self._seconds)
                if rate is not None and self.rates is not None:
                    self.rates[row.group] = rate
            self.replicas[row.group] = row
            self.changed.add(row.group)
        for group in gone:
            self.replicas.pop(group, None)
            self.changed.add(group)


def per_s(rate: Rate | None, column: int) -> float | None:
    """One number of a rate, as the API has it."""
    return None if rate is None else round(rate[column], 1)


def _rate(old: ReplicaRow, row: ReplicaRow, seconds: float) -> Rate | None:
    if seconds <= 0 or (old.published, old.read) == (row.published, row.read):
        return None
    pairs = zip((*row.published, *row.read), (*old.published, *old.read), strict=True)
    return Rate(*(max(0.0, (new - was) / seconds) for new, was in pairs))  # opened again, a replica counts from 0
