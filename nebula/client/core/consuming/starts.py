"""Parses the position at which reading begins or ends: an offset, a time or an age."""

import re
from collections.abc import Iterable
from datetime import date, datetime, time, timedelta
from typing import Any

from nebula.client.core.values import LONG, MILLISECOND, RECENT_SECONDS, check_integer, invalid_argument, of_datetime
from nebula.errors.client import InvalidArgument
from nebula.errors.words import format_count
from nebula.model import TIME_UNITS_MS, TopicPartition

Start = int | str
"""A normalized position: an offset; "earliest" or "latest"; "@MILLISECONDS" for the first record at or after that time;
a negative number of records before the end; or "0:12,1:40", which `starts_by_partition` splits into offsets."""
Where = int | str | datetime | date | timedelta
"""A position as callers give it: an offset, -10 for the last ten records, "earliest", "latest", a time as datetime, as
ISO text or as "@MILLISECONDS", or an age as timedelta or text: "30s", "10m", "2h", "3d", "1w". "0:12,1:40" is an offset
for each partition."""
WANTED = "an offset, 'earliest', 'latest', a time (a datetime or '2026-11-25T10:00:00') or an age ('10m')"
TEXT_FORMS = (
    "earliest, latest, an offset, -10, 10m (or s, h, d, w), @SECONDS, @MILLISECONDS, a date, or 0:12,1:40 for "
    "each partition"
)
"""The forms of a position on the command line and in a URL, for error messages."""
NAMES = {
    "earliest": "earliest", "beginning": "earliest", "start": "earliest", "latest": "latest", "end": "latest",
    "now": "latest",
}  # fmt: skip
AGE = re.compile(r"(\d{1,40}(?:\.\d+)?)\s*(ms|[smhdw])")
SECONDS = range(10**8, 10**11)
"""An @number in this range is a time in seconds, as `date +%s` prints it:
in milliseconds it would be in the years 1970 to 1973."""

MILLISECONDS = range(10**12 + 1, 10**13)
"""An offset in this range is probably a time in milliseconds, from the years 2001 to 2286.
Programs use the round number for "the end"."""


def start_of(name: str, where: Any, now_ms: int) -> Start:
    """Normalize a position that a caller gives.

    Ages are counted from `now_ms`.
    :raises InvalidArgument: the position has none of the forms of `Where`.
    """
    if where.__class__ is int:
        return check_integer(name, where, -LONG, LONG - 1)
    if isinstance(where, str):
        return _parse_start(name, where.strip(), now_ms)
    if isinstance(where, datetime):
        return _time_start(of_datetime(name, where))
    if isinstance(where, date):
        return _time_start(of_datetime(name, datetime.combine(where, time())))
    if isinstance(where, timedelta):
        return _time_start(now_ms - where // MILLISECOND)
    return check_integer(name, where, -LONG, LONG - 1, WANTED)


def offsets_by_partition(text: str) -> tuple[dict[int, int], str] | None:
    """The offsets in a position such as "0:12,1:40", and the tag of its topic if it ends with "@TAG";
    None for any other form."""
    found = re.fullmatch(r"([0-9]{1,9}:[0-9]{1,18}(?:,[0-9]{1,9}:[0-9]{1,18})*)(?:@([0-9a-f]{8}))?", text.strip())
    if found is None:
        return None
    pairs = (each.partition(":") for each in found[1].split(","))
    return {int(partition): int(offset) for partition, _, offset in pairs}, found[2] or ""


def partition_offsets(start: Start | None) -> dict[int, int]:
    """The offsets of a position that has one for each partition; empty for any other form."""
    found = offsets_by_partition(start) if isinstance(start, str) else None
    return found[0] if found else {}


def starts_by_partition(
    start: Start, topic: str, count: int, numbers: Iterable[int], default: Start
) -> dict[TopicPartition, Start]:
    """The position in each of the partitions `numbers`, of a topic that has `count` partitions.

    :param default: the position in partitions that a list of offsets leaves out.
    :raises InvalidArgument: the list names a partition that does not exist, as a time of day such as "10:30" would.
    """
    offsets = partition_offsets(start)
    if max(offsets, default=-1) >= count:
        raise InvalidArgument(
            f"the position {start!r} names partition {max(offsets)}, but {topic} has {format_count(count, 'partition')}"
        )
    return {TopicPartition(topic, number): offsets.get(number, default if offsets else start) for number in numbers}


def is_time(position: Start) -> bool:
    return isinstance(position, str) and position.startswith("@")


def time_range(since: Start, until: Start) -> range | None:
    """The timestamps of the records between two positions; None if neither position is a time."""
    if not is_time(since) and not is_time(until):
        return None
    first, end = (int(str(at)[1:]) if is_time(at) else default for at, default in ((since, -LONG), (until, LONG)))
    return range(first, end)


def scan_end(until: Start) -> Start:
    """How far a range has to be read. Timestamps need not be in order, so any later record may be before a time."""
    return "latest" if is_time(until) else until


def time_hint(offset: int) -> str:
    """A hint to append to the error for an out-of-range offset that looks like a time; otherwise empty."""
    return f"; to give a time, write '@{offset}'" if offset in MILLISECONDS or offset in RECENT_SECONDS else ""


def timestamp_ms(text: str) -> int | None:
    """The time that "@SECONDS" or "@MILLISECONDS" gives; None for any other form."""
    if not re.fullmatch(r"@[0-9]{1,18}", text):
        return None
    number = int(text[1:])
    return number * 1000 if number in SECONDS else number


def duration_ms(text: str) -> float | None:
    """The length of a duration such as "10m"; None for any other form."""
    found = AGE.fullmatch(text)
    return float(found[1]) * TIME_UNITS_MS[found[2]] if found else None


def _time_start(milliseconds: int) -> str:
    return f"@{max(0, milliseconds)}"


def _parse_start(name: str, where: str, now_ms: int) -> Start:
    known = NAMES.get(where.lower())
    if known is not None:
        return known
    if re.fullmatch(r"-?[0-9]{1,40}", where):
        return check_integer(name, int(where), -LONG, LONG - 1)
    if (time_ms := timestamp_ms(where)) is not None:
        return _time_start(time_ms)
    if (offsets := offsets_by_partition(where)) and not offsets[1]:  # only HTTP's event ids have a tag
        return where
    if (age := duration_ms(where.lower())) is not None:
        return _time_start(now_ms - int(age))
    try:
        return _time_start(of_datetime(name, datetime.fromisoformat(where)))
    except ValueError:
        raise invalid_argument(name, where, WANTED) from None
