"""Floors: the offsets below which consumer groups have read everything. Retention needs them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from nebula.cluster.groups.offsets.group_offsets import OffsetsOwner
from nebula.cluster.groups.offsets.waiting_offsets import PartitionKey
from nebula.cluster.groups.records import Committed


class Floor(NamedTuple):
    """The smallest committed offsets of one partition. Groups that never committed there do not count."""

    live: int | None
    """The smallest offset of a live group; None if no live group committed here, and so nothing is kept for groups."""
    every: int
    """The smallest offset of any group, however long it has been idle."""


Floors = dict[PartitionKey, Floor]
HANDFUL = 5_000
"""How many groups and offsets are read in one reactor turn. They take some 10 ms."""


def handfuls(groups: Iterable[OffsetsOwner], most: int = HANDFUL) -> Iterator[list[OffsetsOwner]]:
    """The groups in portions, each small enough for one reactor turn."""
    some: list[OffsetsOwner] = []
    size = 0
    for group in groups:
        some.append(group)
        size += 1 + len(group.offsets)
        if size >= most:
            yield some
            some, size = [], 0
    if some:
        yield some


def floors(
    groups: Iterable[OffsetsOwner],
    since_ms: int,
    meant: Callable[[str, Committed], bool] = lambda _topic, _row: True,
    before: Floors | None = None,
) -> Floors:
    """The floor of each partition, by (topic, partition).

    :param since_ms: a group is live if it has members, or a commit at or after this time (wall clock).
    :param meant: says of a topic's name and an offset whether the offset is for the present topic, not an earlier one.
    :param before: the floors of other groups, to which these are added.
    """
    found = before if before is not None else {}
    for group in groups:
        live = group.live or any(row.time_ms >= since_ms for row in group.offsets.values())
        for place, row in group.offsets.items():
            if not meant(place[0], row):
                continue
            known = found.get(place)
            every = row.offset if known is None else min(known.every, row.offset)
            lowest = known.live if known is not None else None
            if live:
                lowest = row.offset if lowest is None else min(lowest, row.offset)
            found[place] = Floor(lowest, every)
    return found
