"""What people want to see of a topic: the newest records, those since ten minutes ago, and those that contain something."""

from __future__ import annotations

import heapq
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

import click

from nebula.cli.record_lines import typed

if TYPE_CHECKING:
    from nebula.client import Message
    from nebula.model import TopicPartition

NEWEST = 100_000
"""Most records that `-s -NUMBER` shows: they are held in memory, to be put in order."""


def newest_of(text: str) -> int | None:
    """The number in `-10`, which means the last ten records; None if it is something else."""
    return -int(text) if re.fullmatch(r"-\d+", text) else None


def newest(
    client: Any, topics: Sequence[str], partitions: list[int] | None, count: int
) -> tuple[list[Message], dict[TopicPartition, int]]:
    """The last `count` records of all partitions together, in the order of their times; and where each partition goes on."""
    count = min(count, NEWEST)
    with client.consume(topics, partitions, -count or "latest", until_end=True) as records:
        found = heapq.nlargest(count, records, key=_age)
        return sorted(found, key=_age), {place: records.position(*place) for place in records.assignment()}


def _age(record: Message) -> tuple[int, int]:
    return record.timestamp, record.offset


def matching(key: str | None, value: str | None) -> Callable[[Message], bool]:
    """Whether a record's key and value contain these patterns. :raises click.UsageError: one is no regular expression."""
    try:
        wanted = [
            (name, re.compile(typed(text))) for name, text in (("key", key), ("value", value)) if text is not None
        ]
    except re.error as wrong:
        raise click.UsageError(f"{wrong.pattern!r} is no regular expression: {wrong}") from wrong
    return lambda record: all(pattern.search(getattr(record, name) or b"") for name, pattern in wanted)


def limited(records: Iterable[Message], wanted: Callable[[Message], bool], count: int | None) -> Iterator[Message]:
    """The records that are wanted, up to `count` of them."""
    shown = 0
    for record in records:
        if wanted(record):
            yield record
            shown += 1
            if shown == count:
                return
