"""FairQueue: a queue whose keys take turns, on one node. `nebula.cluster.shares.tenants` has the rules."""

from collections import deque
from collections.abc import Collection
from functools import partial
from math import inf
from typing import Protocol

from nebula.broker.process.turns import Turns
from nebula.broker.queues.key_reader import KeyedPartition, KeyReader, KeySource
from nebula.broker.queues.tenant_limiter import AskForTickets, TenantLimiter
from nebula.cluster.shares import SharePartition, ShareSettings
from nebula.cluster.shares.positions import Tenant
from nebula.cluster.shares.tenant_allocation import HANDOVER_S
from nebula.cluster.shares.tenants import FairPartition, TenantTurns
from nebula.errors.words import format_count, format_duration

LONG_WAIT_S = 900.0
"""Seconds after which a key at its limit is reported, if it has started no job. Most long jobs are shorter."""


class FairSource(KeySource, Protocol):
    """The members of `LedSharePartition` that a fair queue uses."""

    machine: SharePartition | None

    def notify_available(self) -> None: ...


class FairQueue:
    """Keeps the lines of a queue's partitions up to date with their logs and their state machines."""

    def __init__(self, waiting: Collection[object], reader: KeyReader, turns: Turns, settings: ShareSettings) -> None:
        """`waiting` has the queue's waiting fetches."""
        self._waiting, self._reader, self._node_turns, self._settings = waiting, reader, turns, settings
        self.turns = TenantTurns()
        self.limiter: TenantLimiter | None = None
        """The limiter, while the queue has a limit per key."""
        self._partitions: dict[FairSource, KeyedPartition] = {}
        self._changed: dict[FairSource, None] = {}
        """The partitions whose running jobs may have changed since `refresh`."""
        self._handed_over = deque[tuple[float, list[Tenant]]]()
        """The running jobs of partitions that this node has lost, with the time until which they count."""

    def suits(self, settings: ShareSettings) -> bool:
        """Whether the lines stay valid with these settings."""
        return (settings.isolation, settings.may_position) == (self._settings.isolation, self._settings.may_position)

    def set_limit(self, limit: int | None, ask: AskForTickets) -> None:
        """Set or remove the limit of running jobs per key."""
        self.turns.limit = limit
        if limit is not None:
            self.limiter = self.limiter or TenantLimiter(self, ask, self._node_turns)
        elif self.limiter is not None:
            self.limiter.close()
            self.limiter = None

    def close(self) -> None:
        """Release the lines, and report no more."""
        if self.limiter is not None:
            self.limiter.close()
        for led in list(self._partitions):
            self.forget(led)

    # ── partitions ────────────────────────────────────────────────────────────────────────────────────────────────────

    def partition(self, led: FairSource) -> KeyedPartition:
        """The keys of a partition that is served. The first call begins to read them."""
        if (found := self._partitions.get(led)) is None:
            assert led.machine is not None
            lines = FairPartition(led.machine, self.turns, self._settings.may_position)
            found = KeyedPartition(led, lines, partial(self._keys_read, led))
            self._partitions[led] = found
            self._reader.partitions.add(found)
            found.lines.sync(led.settings)
            self._reader.request(found)
        return found

    def forget(self, led: FairSource) -> None:
        """Drop a partition that is no longer served. Its running jobs count until the next leader knows them."""
        if (found := self._partitions.pop(led, None)) is not None:
            self._reader.partitions.discard(found)
            self._handed_over.append((self._node_turns.clock.seconds() + HANDOVER_S, found.lines.close()))

    def note_appended(self, led: FairSource) -> None:
        """Read the keys of new records. A partition at a bound waits for its tick, or until it has no jobs."""
        if (found := self._partitions.get(led)) is not None and not (found.bound and found.lines.lines):
            self._reader.request(found)

    def note_changed(self, led: FairSource) -> None:
        """Take note that jobs of a partition may have ended, or have been reclaimed."""
        self._changed[led] = None
        self._report_soon()

    def _keys_read(self, led: FairSource) -> None:
        led.notify_available()
        self._report_soon()

    def _report_soon(self) -> None:
        if self.limiter is not None:
            self.limiter.report_soon()

    def refresh(self) -> None:
        """Bring the running jobs and the tickets up to date. Call this before the lines are used."""
        while self._changed:
            led, _none = self._changed.popitem()
            # A deposed leader releases the jobs of workers that have only moved on to the new one.
            if led.alive and (found := self._partitions.get(led)) is not None:
                found.lines.sync(led.settings)
                if found.lines.unknown or found.lines.wanting:
                    self._reader.request(found)
        if self.limiter is not None:
            self.limiter.drop_expired()

    def tick_partition(self, led: FairSource) -> None:
        """Follow the expired locks and delays of a partition that is served, and resume reading its keys."""
        found = self.partition(led)
        found.lines.tick()
        self.note_changed(led)
        self._reader.request(found)
        now = self._node_turns.clock.seconds()
        found.limited_since = {at: found.limited_since.get(at, now) for at in found.lines.first_jobs_at_limit()}
        found.bound_since = min(found.bound_since, now) if self.reached_limit(led) else inf

    def lasting_limits(self, before: float) -> list[str]:
        """Describe the bounds that have kept keys from their turns since before a time."""
        found = [self.reached_limit(led) for led, each in list(self._partitions.items()) if each.bound_since < before]
        return list(filter(None, found))

    def tick(self, now: float) -> None:
        """Stop counting the jobs that other leaders count by now. Call this every `REPORT_INTERVAL_S`."""
        while self._handed_over and self._handed_over[0][0] <= now:
            for tenant in self._handed_over.popleft()[1]:
                self.turns.count_running(tenant, -1)
        if self.limiter is not None:
            self.limiter.tick()

    # ── waiting members ───────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def has_waiting_fetches(self) -> bool:
        return bool(self._waiting)

    def is_fetchable(self, led: FairSource) -> bool:
        """Whether a member would get a job or an error from a partition that is served."""
        self.refresh()
        found = self.partition(led)
        if found.lines.next_line() is not None:
            return True
        if found.error is None:
            self.note_appended(led)
        self._report_soon()  # the search may have brought other lines to the front
        return found.lines.has_unchecked or (found.error is not None and not found.lines.lines)

    def offer_jobs(self) -> None:
        """Offer the waiting jobs to the members, because there are new tickets."""
        for led, each in self._partitions.items():
            if each.lines.lines:
                led.notify_available()

    def reached_limit(self, led: FairSource) -> str:
        """Describe the bound that keeps the keys of a partition from taking turns; empty if there is none."""
        if (found := self._partitions.get(led)) is None:
            return ""
        self.refresh()
        lines, name = found.lines, led.replica.name
        if lines.free_locks <= 0 and lines.lines:
            return (
                f"{name} delivers no jobs: its running and delayed jobs have reached "
                f"share.partition.max.record.locks ({led.settings.max_record_locks})"
            )
        if found.bound and found.has_unread:
            return f"the jobs of {name} from offset {lines.next_unread()} on are delivered in order: {found.bound}"
        now = self._node_turns.clock.seconds()
        if waits := [(now - since, at) for at, since in found.limited_since.items() if now - since >= LONG_WAIT_S]:
            seconds, offset = max(waits)
            return (
                f"{name} has {format_count(len(waits), 'key')} whose running jobs stay at the limit per key: "
                f"the job at offset {offset} has been its key's next for {format_duration(seconds)}"
            )
        return ""
