"""Fair queues: a record's key is its *tenant*, and the tenants take turns.

The leader reads the keys ahead of the deliveries, and keeps a *line* of waiting offsets for each tenant and partition.
The lines are only an index. `SharePartition` remains the authority on each record.

A job that is delivered before older ones leaves a *gap* of waiting jobs behind it, and each write of the state has a
span for each gap. So each tenant with a line has a position (`positions.py`). The gaps are then closed, and a line
needs to hold only its next jobs.

Rules:

1. The next job is the oldest of the line whose tenant has the fewest running jobs. Among equals, it is that of the
   line that has had this number for longest. So the tenants take turns, and so do the lines of one tenant.
2. With a limit per tenant, a job needs a ticket (`tenant_allocation.py`). A line without one holds back no other.
3. The leader reads ahead only while there are fewer than `MAX_LINES`, so later jobs get their turns in their order.
   Where positions are not allowed, the bound is `MAX_RUNS`, because each run of a line can become a gap.
4. Every unfinished job that was read is in a line, is running, is held back, or is to be read again. A line may still
   have jobs that have ended in another way, so each is checked before its delivery.
5. Only jobs that were delivered count against the limit of record locks.
6. Spans become PASSED only if all their offsets are known to allow it. A waiting job is `_covered` from its tenant's
   position on, until it leaves its line. A complete job is noted if no position covers it, and a later position of its
   tenant begins after it. A position never passes the first job of its line, or one that is to be read again.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, count, islice
from operator import attrgetter
from typing import NamedTuple

from nebula.cluster.shares.offset_runs import OffsetRuns
from nebula.cluster.shares.partition import SharePartition
from nebula.cluster.shares.positions import Tenant
from nebula.cluster.shares.settings import ShareSettings
from nebula.cluster.shares.spans import (
    ACKNOWLEDGED,
    ACQUIRED,
    ARCHIVING,
    AVAILABLE,
    PASSED,
    UNBOUNDED,
    Acquired,
    RecordSpan,
    merge_adjacent,
)
from nebula.model import Offset

MAX_LINES, MAX_RUNS = 20_000, 10_000
"""The bounds of rule 3. A backup, a mirror or a new leader reads all positions at once, which takes tens of
milliseconds. Each gap adds 20 bytes to each write of the state."""
FREE_GAPS = 8
"""The gaps that cost too little to be replaced by positions."""
CACHED_RUNS, MIN_CACHED_RUNS = 20_000, 64
"""The runs that the long lines hold together, and the least share of one. Further ones are read again."""
READ_THROUGH = 1_000
"""The most complete records in a span whose keys are read all the same, so that it can become PASSED."""
MAX_CHECKS = 1_000
"""The lines that one search may correct. That takes milliseconds."""
MIN_WINDOW = 2
"""The fewest lines of a partition for which tickets are requested."""
LINE_BYTES, RUN_BYTES = 680, 24
"""The memory of a line with its position, and of each of its runs, with the unused capacity of their containers."""
_TURN = attrgetter("turn")


class TenantRun(NamedTuple):
    """Adjacent offsets of one tenant. None stands for offsets without a job, such as those of aborted records."""

    tenant: Tenant | None
    first: Offset
    end: Offset


class Line(OffsetRuns):
    """The waiting jobs of one tenant in one partition."""

    __slots__ = ("complete_end", "partition", "running", "tenant", "turn")

    def __init__(self, partition: FairPartition, tenant: Tenant) -> None:
        super().__init__()
        self.partition, self.tenant = partition, tenant
        self.running = self.turn = 0
        """The line's rank by rule 1: the lowest pair is next."""
        self.complete_end: Offset = 0
        """An offset that follows all of the tenant's jobs that may be complete and PASSED."""


class TenantTurns:
    """The state that the partitions of one queue share on one node."""

    def __init__(self) -> None:
        self.partitions: list[FairPartition] = []
        self.running: dict[Tenant, int] = {}
        """The running jobs of each tenant that has any."""
        self.limit: int | None = None
        """The maximum number of running jobs per tenant."""
        self.tickets: dict[Tenant, int] = {}
        """The jobs that each tenant may start, if there is a limit."""
        self.window = MIN_WINDOW
        """The number of lines at the front of each partition that may have tickets."""
        self.next_turn = count().__next__

    def count_running(self, tenant: Tenant, change: int) -> None:
        """Change the number of a tenant's running jobs, and with it the ranks of its lines."""
        if running := self.running.pop(tenant, 0) + change:
            self.running[tenant] = running
        lines = [each.lines[tenant] for each in self.partitions if tenant in each.lines]
        for line in sorted(lines, key=_TURN):
            line.partition.requeue(line)

    def plan_starts(self, jobs: int, refused: int) -> dict[Tenant, int]:
        """Divide about `jobs` among the tenants whose turns are next, within their limit, and set the `window`.

        :param refused: the number of tenants among them that get no tickets, and must be looked past.
        """
        busy = [each for each in self.partitions if each.lines]
        self.window = max(MIN_WINDOW, jobs // max(1, len(busy))) + refused
        running = {line.tenant: line.running for each in busy for line in each.front()}
        share, limit = max(1, jobs // max(1, len(running) - refused)), self.limit or 0
        return {tenant: min(share, limit - count) for tenant, count in running.items()}


class FairPartition:
    """The lines of one share partition."""

    def __init__(self, machine: SharePartition, turns: TenantTurns, may_position: bool = False) -> None:
        """:param may_position: whether further tenants may get positions."""
        self.machine, self._turns, self._may_position = machine, turns, may_position
        self._keys = keys = machine.keys
        for tenant in [tenant for tenant, at in keys.positions.items() if at >= keys.end]:
            keys.remove(tenant)
        self._covered, self._complete = OffsetRuns(), OffsetRuns()
        """The available and the complete offsets that may become PASSED (rule 6)."""
        self._dropped: dict[Tenant, Offset] = {}
        """For each tenant whose line has had no room, the offset from which its jobs are to be read again."""
        self.wanting: set[Tenant] = set()
        """Those of these tenants whose lines have room again."""
        self._long: set[Tenant] = set()
        """The tenants with positions whose lines have reached `MIN_CACHED_RUNS`."""
        self.lines: dict[Tenant, Line] = {}
        self.unknown: set[Offset] = set()
        """The running jobs whose tenants must be read, because they were not acquired through their lines."""
        self.has_unchecked = False
        """Whether the latest search has given up after `MAX_CHECKS`."""
        self.free_locks = 0
        self._ranks: dict[int, OrderedDict[Tenant, Line]] = {}
        """The lines by their tenants' running jobs, and in the order of their turns."""
        self._running: dict[Offset, Tenant] = {}
        self._held_back: dict[Offset, Tenant] = {}
        """The available jobs that are in no line: they are delayed, or set aside."""
        self._jobless = OffsetRuns()
        """The offsets without a job. Each is skipped with the job before it, so that it opens no gap."""
        self._run_count = 0
        self._read_end = machine.start
        turns.partitions.append(self)

    def close(self) -> list[Tenant]:
        """Leave the turns. Returns the tenant of each running job, which `TenantTurns` still counts."""
        self._turns.partitions.remove(self)
        for container in (self.lines, self._ranks):  # each line refers to this object
            container.clear()
        return list(self._running.values())

    @property
    def nbytes(self) -> int:
        """The memory of the lines."""
        runs = self._run_count + len(self._jobless) + len(self._covered) + len(self._complete)
        return LINE_BYTES * len(self.lines) + RUN_BYTES * runs

    def describe_bound(self) -> str:
        """Describe the bound of rule 3 if it is reached; otherwise the result is empty."""
        if self._may_position and len(self.lines) >= MAX_LINES:
            return f"the broker looks past at most {MAX_LINES:,} waiting keys"
        if not self._may_position and self._run_count >= MAX_RUNS:
            return f"without positions, the broker looks past at most {MAX_RUNS:,} runs of waiting jobs"
        return ""

    # ── reading ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def next_unread(self) -> Offset:
        """The first offset whose tenant was not read yet, and may be needed."""
        while (span := self.machine.span_at(self._read_end)).state.is_terminal:
            if self._may_position and span.first >= self.machine.start and span.size <= READ_THROUGH:
                break
            self._read_end = span.end
        return self._read_end

    def add(self, runs: Iterable[TenantRun]) -> None:
        """Add the runs that begin at `next_unread`."""
        for tenant, first, end in runs:
            self._read_end = max(self._read_end, end)
            self._add_run(tenant, first, end)

    def next_dropped(self) -> Offset:
        """The offset from which jobs are to be read again for the `wanting` tenants."""
        return max(self.machine.start, min(map(self._dropped.__getitem__, self.wanting)))

    def refill(self, runs: Sequence[TenantRun]) -> None:
        """Add the dropped jobs among adjacent runs that were read again."""
        start, end = runs[0].first, min(runs[-1].end, self.next_unread())
        lowest = start if start > self.machine.start else 0
        served = {tenant: at for tenant, at in self._dropped.items() if lowest <= at < end}
        self._dropped.update(dict.fromkeys(served, end))
        # Thousands of tenants may be served, and most have no job among these runs.
        changed = served.keys() & {run.tenant for run in runs} if end < self._read_end else served.keys()
        for each in changed:
            del self._dropped[each]
        for tenant, first, run_end in runs:
            if tenant in served and max(first, served[tenant]) < min(run_end, end):
                self._add_run(tenant, max(first, served[tenant]), min(run_end, end))
        for each in changed:
            if end < self._read_end:
                self._dropped.setdefault(each, end)
            self._follow_line(each)

    def _add_run(self, tenant: Tenant | None, first: Offset, end: Offset) -> None:
        if tenant in self._keys.discards:
            for low, high in self._keys.discards[tenant].within(first, end):
                self._add_jobs(tenant, first, low)
                self._add_jobs(None, low, high)
                first = high
        self._add_jobs(tenant, first, end)

    def _add_jobs(self, tenant: Tenant | None, first: Offset, end: Offset) -> None:
        """Put jobs that were read where their states belong (rule 4)."""
        while first < end:
            span = self.machine.span_at(first)
            stop = min(end, span.end)
            if span.state.is_terminal:
                self._note_complete(tenant, first, stop)
            elif tenant is None:
                if span.state is not PASSED:
                    self._add_jobless(first, stop)
            elif span.state is PASSED:
                covered = max(first, self._keys.positions.get(tenant, UNBOUNDED))
                if covered < stop:
                    self._add_waiting(tenant, covered, stop)
                elif (line := self.lines.get(tenant)) is not None:
                    line.complete_end = max(line.complete_end, stop)
            elif span.state is AVAILABLE and not span.delivery_count and not span.until:
                if self._keys.covers(tenant, first):
                    self._covered.add(first, stop)
                self._add_waiting(tenant, first, stop)
            else:
                self._covered.remove(first, stop)
                self._file(tenant, first, stop)
            first = stop

    def _add_jobless(self, first: Offset, end: Offset) -> None:
        self._jobless.add(first, end)
        if self._may_position:
            self._covered.add(first, end)
        if self.machine.span_at(first).first == first:
            self._skip_jobless(first)

    def identify(self, runs: Iterable[TenantRun]) -> None:
        """Take the tenants of `unknown` jobs from runs."""
        for tenant, first, end in runs:
            for offset in self.unknown.intersection(range(first, end)):
                self.unknown.discard(offset)
                self._file(tenant or 0, offset, offset + 1)

    def _file(self, tenant: Tenant, first: Offset, end: Offset) -> None:
        """Put a tenant's jobs where their states belong (rule 4)."""
        while first < end:
            span = self.machine.span_at(first)
            offsets = range(first, min(end, span.end))
            if span.state is ACQUIRED:
                self.unknown.difference_update(offsets)
                for offset in offsets:
                    self._note_running(offset, tenant)
            elif span.delayed:
                self._held_back.update(dict.fromkeys(offsets, tenant))
            elif span.state is AVAILABLE:
                self._add_to_line(tenant, first, offsets.stop, self._read_end)
            first = offsets.stop

    def _note_running(self, offset: Offset, tenant: Tenant) -> None:
        if offset not in self._running:
            self._running[offset] = tenant
            self._turns.count_running(tenant, 1)

    def _skip_jobless(self, first: Offset) -> bool:
        """Skip the offsets without a job that begin at `first`. Returns whether there were any."""
        end = self._jobless.run_end(first)
        if end > first:
            self._jobless.remove(first, end)
            self.machine.skip(first, end)
            self._covered.remove(first, end)
            self._note_complete(None, first, end)
        return end > first

    # ── positions ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _max_runs(self) -> int:
        return max(MIN_CACHED_RUNS, CACHED_RUNS // (len(self._long) or 1))

    def _add_waiting(self, tenant: Tenant, first: Offset, end: Offset) -> None:
        """Add jobs that were never delivered to their line, which gets a position. A full one drops them."""
        keys = self._keys
        if keys.covers(tenant, first):
            if tenant not in self._dropped and (runs := len(self.lines.get(tenant, ()))) >= MIN_CACHED_RUNS:
                self._long.add(tenant)
                if runs >= self._max_runs():
                    self._dropped[tenant] = first
            if tenant in self._dropped:
                return
        line = self._add_to_line(tenant, first, end, first)
        if self._may_position and tenant not in keys.positions:
            # The tenant's records in PASSED spans are complete, and those that follow are not read yet.
            position = max(line.first, line.complete_end, keys.end if end < keys.end else 0)
            keys.move(tenant, position)
            for run in line.within(position, UNBOUNDED):
                self._covered.add(*run)

    def _note_complete(self, tenant: Tenant | None, first: Offset, end: Offset) -> None:
        """Let complete records become PASSED, unless a position covers them (rule 6)."""
        if tenant is not None and (line := self.lines.get(tenant)) is not None:
            line.complete_end = max(line.complete_end, end)
        if (self._may_position or self._keys.end) and self.machine.start < end <= self._read_end:
            if tenant is None or not self._keys.covers(tenant, end - 1):
                self._complete.add(first, end)

    def _follow_line(self, tenant: Tenant) -> None:
        """Move a tenant's position to its next waiting job, or remove it if there is none."""
        keys, line = self._keys, self.lines.get(tenant)
        if tenant in self._dropped and 2 * len(line or ()) <= self._max_runs():
            self.wanting.add(tenant)
        else:
            self.wanting.discard(tenant)
        if line is None and tenant not in self._dropped and self._read_end >= keys.end:
            keys.remove(tenant)
            self._long.discard(tenant)
        else:
            next_job = min(self._dropped.get(tenant, self._read_end), UNBOUNDED if line is None else line.first)
            keys.move(tenant, max(keys.positions[tenant], next_job))

    def _close_gaps(self) -> None:
        """Turn the spans that rule 6 allows into PASSED ones, if that makes the state smaller."""
        machine, keys = self.machine, self._keys
        gaps = [
            span
            for span in machine.spans
            if span.state is AVAILABLE
            and not (span.delivery_count or span.until)
            and self._covered.run_end(span.first) >= span.end
        ]
        if not keys.end and len(gaps) <= FREE_GAPS:
            return
        complete = [
            at for at in machine.spans if at.state is ACKNOWLEDGED and self._complete.run_end(at.first) >= at.end
        ]
        keys.waiting += sum([span.end - span.first for span in gaps])
        for first, end, *_rest in merge_adjacent(
            RecordSpan(at.first, at.end, PASSED) for at in sorted(gaps + complete)
        ):
            keys.waiting = max(0, keys.waiting - sum(high - low for low, high in self._jobless.within(first, end)))
            for offsets in (self._jobless, self._covered, self._complete):
                offsets.remove(first, end)
            machine.set_state(first, end, PASSED)
            keys.end = max(keys.end, end)
        machine.advance_start()

    # ── following the state machine ───────────────────────────────────────────────────────────────────────────────────

    def sync(self, settings: ShareSettings) -> None:
        """Take note of acknowledgements, and of all else that has changed which jobs are running."""
        machine = self.machine
        delivered = machine.merge_complete()
        acquired = {offset for span in delivered if span.state is ACQUIRED for offset in range(span.first, span.end)}
        for offset in sorted(self._running.keys() - acquired):
            tenant = self._running.pop(offset)
            if machine.span_at(offset).state.is_terminal:
                self._note_complete(tenant, offset, offset + 1)
            else:
                self._file(tenant, offset, offset + 1)
            self._turns.count_running(tenant, -1)
        if self._keys.end or (self._keys.positions and len(machine.spans) > FREE_GAPS):
            self._close_gaps()
        self.unknown = acquired - self._running.keys()
        locked = sum([span.size for span in delivered if span.until or span.state is ARCHIVING])
        self.free_locks = machine.lock_limit(delivered, settings) - locked

    def tick(self) -> None:
        """Return the jobs whose delays have ended to their lines, and forget the offsets before the start."""
        self.restore_held_back()
        for tenant in self._keys.positions.keys() - self.lines.keys():
            self._follow_line(tenant)
        self.machine.advance_start()
        if start := self.machine.start:
            self._keys.trim(start)
            for offsets in (self._jobless, self._covered, self._complete):
                offsets.remove(0, start)
        while self._skip_jobless(self.machine.first_deliverable()):  # the job before them has ended in another way
            pass

    def set_aside(self, line: Line) -> None:
        """Let the other jobs pass a line's first one, until `restore_held_back`."""
        self._held_back[line.first] = line.tenant
        self._remove_from_line(line, line.first + 1)

    def restore_held_back(self) -> None:
        """Return the jobs that were set aside or delayed to their lines, unless they are still delayed."""
        held_back, self._held_back = self._held_back, {}
        for offset, tenant in held_back.items():
            self._file(tenant, offset, offset + 1)

    # ── turns ─────────────────────────────────────────────────────────────────────────────────────────────────────────

    def front(self) -> Iterator[Line]:
        """The first lines by rule 1, without those of tenants that have reached their limit on this node."""
        limit = self._turns.limit
        ranks = (self._ranks[each].values() for each in sorted(self._ranks) if limit is None or each < limit)
        return islice(chain.from_iterable(ranks), self._turns.window)

    def first_jobs_at_limit(self) -> list[Offset]:
        """The next job of each tenant that has reached its limit on this node."""
        limit = self._turns.limit or UNBOUNDED
        return [line.first for running, lines in self._ranks.items() if running >= limit for line in lines.values()]

    def next_line(self) -> Line | None:
        """The line whose first job is to be delivered next; None if no job may be."""
        turns, self.has_unchecked = self._turns, False
        if self.free_locks <= 0 or (self.unknown and turns.limit is not None):
            return None
        for _ in range(MAX_CHECKS):
            line = next((each for each in self.front() if turns.limit is None or each.tenant in turns.tickets), None)
            if line is None or self._check(line):
                return line
        self.has_unchecked = True
        return None

    def _check(self, line: Line) -> bool:
        """Whether a line's first job may be delivered. If not, correct the line (rule 4)."""
        first = line.first
        span = self.machine.span_at(first)
        if span.state is PASSED and self._keys.covers(line.tenant, first):
            self.machine.set_state(first, first + 1, AVAILABLE)
            self._keys.waiting = max(0, self._keys.waiting - 1)
            return True
        if span.state is not AVAILABLE or span.until:
            end = span.end if span.state.is_terminal else first + 1
            self._remove_from_line(line, end)
            self._file(line.tenant, first, end)
            return False
        return True

    def acquire(self, line: Line, member: str, now: float, settings: ShareSettings) -> list[Acquired]:
        """Acquire the first job of `next_line`. There is none if it had used all its deliveries."""
        machine, turns, first = self.machine, self._turns, line.first
        rows = machine.acquire(member, first, first + 1, 1, now, settings)
        line.turn = turns.next_turn()  # the tenant's other lines come first
        self._remove_from_line(line, first + 1)
        if rows:
            self.free_locks -= 1
            self._note_running(first, line.tenant)
            if (left := turns.tickets.pop(line.tenant, 0) - 1) > 0:
                turns.tickets[line.tenant] = left
        self._skip_jobless(first + 1)
        return rows

    # ── lines ─────────────────────────────────────────────────────────────────────────────────────────────────────────

    def requeue(self, line: Line) -> None:
        """Put a line behind those of its tenant's rank."""
        self._dequeue(line)
        self._enqueue(line)

    def _enqueue(self, line: Line) -> None:
        line.running, line.turn = self._turns.running.get(line.tenant, 0), self._turns.next_turn()
        if line.running not in self._ranks:
            self._ranks[line.running] = OrderedDict()
        self._ranks[line.running][line.tenant] = line

    def _dequeue(self, line: Line) -> None:
        del self._ranks[line.running][line.tenant]
        if not self._ranks[line.running]:
            del self._ranks[line.running]

    def _add_to_line(self, tenant: Tenant, first: Offset, end: Offset, complete_end: Offset) -> Line:
        if (line := self.lines.get(tenant)) is None:
            line = self.lines[tenant] = Line(self, tenant)
            line.complete_end = complete_end
            self._enqueue(line)
        self._run_count -= len(line)
        line.add(first, end)
        self._run_count += len(line)
        return line

    def _remove_from_line(self, line: Line, end: Offset) -> None:
        """Remove a line's jobs before `end`."""
        self._run_count -= len(line)
        if has_position := line.tenant in self._keys.positions:
            self._covered.remove(line.first, end)
        line.remove(line.first, end)
        self._run_count += len(line)
        if not line:
            self._dequeue(line)
            del self.lines[line.tenant]
        if has_position:
            self._follow_line(line.tenant)
