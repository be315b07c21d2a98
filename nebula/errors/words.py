"""Words that all messages for people are made of."""

from __future__ import annotations


def counted(count: int, noun: str) -> str:
    """1 record, 2,000 records."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def span(seconds: float) -> str:
    """A time as a person says it."""
    for size, name in ((86400, "days"), (3600, "hours"), (60, "minutes")):
        if seconds >= 1.99 * size:
            return f"{seconds / size:.0f} {name}"
    return counted(round(seconds), "second")
