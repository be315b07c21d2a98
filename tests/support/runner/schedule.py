"""The order of batches, from their recorded costs.

Simulations run first, one on each core. Batches with deadlines follow, and never run beside a simulation. Both kinds
begin with the longest, so that no core is idle at the end.
"""

from collections.abc import Collection, Iterable

from tests.support.runner.batches import Batch


def next_batch(waiting: Collection[Batch], running: Collection[Batch], cores: int) -> Batch | None:
    """The batch to start now, or None if one must end first."""
    candidates = [batch for batch in waiting if batch.cost.is_simulation] or waiting
    return next((batch for batch in _longest_first(candidates) if _fits(batch, running, cores)), None)


def part_of(batches: Iterable[Batch], number: int, count: int) -> list[Batch]:
    """One of `count` parts of about equal duration. They are numbered from 1."""
    parts: list[list[Batch]] = [[] for _ in range(count)]
    for batch in _longest_first(batches):
        min(parts, key=lambda part: sum(built.cost.wall_s for built in part)).append(batch)
    return parts[number - 1]


def _longest_first(batches: Iterable[Batch]) -> list[Batch]:
    return sorted(batches, key=lambda batch: (-batch.cost.wall_s, batch.key))


def _fits(batch: Batch, running: Collection[Batch], cores: int) -> bool:
    if any(other.cost.is_simulation != batch.cost.is_simulation or _conflict(other, batch) for other in running):
        return False
    if len(running) < cores:
        return True
    has_spare_time = sum(other.cost.cores for other in (batch, *running)) <= cores
    return not batch.cost.is_simulation and len(running) < 1.5 * cores and has_spare_time


def _conflict(one: Batch, other: Batch) -> bool:
    """Chromium aborts all its requests when a network interface appears or disappears (ERR_NETWORK_CHANGED)."""
    return any("chromium" in a.needs and "ip" in b.needs for a, b in ((one, other), (other, one)))
