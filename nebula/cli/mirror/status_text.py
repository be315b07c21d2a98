"""Formats the status of a mirror."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from nebula.cli.output import format_count, printable, table

if TYPE_CHECKING:
    from nebula.broker.mirrors.types import MirroredPartitionStatus, MirrorStatus


def describe_mirror(found: MirrorStatus, partitions: bool) -> Iterator[str]:
    if found["state"] == "promoted":
        yield f"{found['name']} is promoted: its topics are ordinary ones"
        yield from map(printable, found.get("report", ()))
        return
    contact = "none yet" if found["contact_seconds"] is None else f"{found['contact_seconds']:.0f} s ago"
    if total_lag(found) is None:
        unknown = sum(row["lag_records"] is None for row in found["partitions"])
        lag = f"has an unknown lag in {format_count(unknown, 'partition')}" if unknown else "has an unknown lag"
    else:
        lag = f"is {format_count(found['lag_records'], 'record')} behind"
    if unmirrored := found.get("unmirrored_topics"):
        lag += f", and leaves out {format_count(unmirrored, 'matching topic')}"
    yield f"{found['name']} {lag}; last contact: {contact}"
    rows = found["partitions"] if partitions else _by_topic(found["partitions"])
    yield from (
        table([with_unknown_lag(row) for row in rows])
        if rows
        else [f"no topic is mirrored yet; the pattern is {found['topics']!r}"]
    )
    yield from (f"note: {printable(note)}" for note in found["notes"])
    if found["error"]:
        yield f"error: {printable(found['error'])}"
    elif found["obstacles"]:
        yield from (f"promotion would wait: {printable(obstacle)}" for obstacle in found["obstacles"])
    else:
        yield "ready for promotion"


def total_lag(found: MirrorStatus) -> int | None:
    return found["lag_records"] if found.get("lag_known", True) else None


def with_unknown_lag(row: Mapping[str, Any]) -> dict[str, Any]:
    return {**row, "lag_records": "unknown"} if row["lag_records"] is None else dict(row)


def _by_topic(partitions: list[MirroredPartitionStatus]) -> list[dict[str, Any]]:
    """A row for each topic, with the state of its worst partition."""
    topics: dict[str, list[MirroredPartitionStatus]] = {}
    for row in partitions:
        topics.setdefault(row["topic"], []).append(row)
    rows = []
    for topic, own in topics.items():
        worst = max(own, key=lambda row: ("copying", "checking", "failing", "stopped").index(row["state"]))
        lags = [row["lag_records"] for row in own]
        rows.append(
            {
                "topic": topic,
                "partitions": len(own),
                "state": worst["state"],
                "lag_records": None if None in lags else sum(filter(None, lags)),
                "lag_seconds": max(row["lag_seconds"] or 0.0 for row in own),
                "skipped_records": sum(row["skipped_records"] for row in own),
                "reason": worst["reason"] and f"partition {worst['partition']}: {worst['reason']}",
            }
        )
    return rows


def last_known_lag(found: MirrorStatus) -> str:
    ends = ((row["source_end"], row["end"]) for row in found["partitions"] if row["state"] != "stopped")
    lags = [max(0, source_end - end) for source_end, end in ends if source_end is not None and end is not None]
    unknown = len(found["partitions"]) - len(lags)
    if not lags:
        return (
            f"last known lag: unknown for {format_count(unknown, 'partition')}"
            if unknown
            else "last known lag: unknown"
        )
    text = f"last known lag: {format_count(sum(lags), 'record')}, {found['lag_seconds']:.0f} s"
    return f"{text}; unknown for {format_count(unknown, 'partition')}" if unknown else text


def format_topic_count(found: MirrorStatus) -> str:
    return format_count(len({row["topic"] for row in found["partitions"]}), "topic")
