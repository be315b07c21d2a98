"""Formats the status of a mirror."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from nebula.cli.output import format_count, printable, table

if TYPE_CHECKING:
    from nebula.broker.mirrors.types import MirroredPartitionStatus, MirrorStatus


def describe_mirror(mirror: MirrorStatus, partitions: bool) -> Iterator[str]:
    if mirror["state"] == "promoted":
        yield f"{mirror['name']} is promoted: its topics are ordinary ones"
        yield from map(printable, mirror.get("report", ()))
        return
    contact = "none yet" if mirror["contact_seconds"] is None else f"{mirror['contact_seconds']:.0f} s ago"
    if total_lag(mirror) is None:
        unknown = sum(row["lag_records"] is None for row in mirror["partitions"])
        lag = f"has an unknown lag in {format_count(unknown, 'partition')}" if unknown else "has an unknown lag"
    else:
        lag = f"is {format_count(mirror['lag_records'], 'record')} behind"
    if unmirrored := mirror.get("unmirrored_topics"):
        lag += f", and leaves out {format_count(unmirrored, 'matching topic')}"
    yield f"{mirror['name']} {lag}; last contact: {contact}"
    rows = mirror["partitions"] if partitions else _by_topic(mirror["partitions"])
    yield from (
        table([with_unknown_lag(row) for row in rows])
        if rows
        else [f"no topic is mirrored yet; the pattern is {mirror['topics']!r}"]
    )
    yield from (f"note: {printable(note)}" for note in mirror["notes"])
    if mirror["error"]:
        yield f"error: {printable(mirror['error'])}"
    elif mirror["obstacles"]:
        yield from (f"promotion would wait: {printable(obstacle)}" for obstacle in mirror["obstacles"])
    else:
        yield "ready for promotion"


def total_lag(mirror: MirrorStatus) -> int | None:
    return mirror["lag_records"] if mirror.get("lag_known", True) else None


def longest_lag_s(partitions: list[MirroredPartitionStatus]) -> float | None:
    """The longest lag of these partitions in seconds; None if one is unknown."""
    known = [row["lag_seconds"] for row in partitions if row["lag_seconds"] is not None]
    return max(known, default=0.0) if len(known) == len(partitions) else None


def with_unknown_lag(row: Mapping[str, Any]) -> dict[str, Any]:
    return {**row, **{name: "unknown" for name in ("lag_records", "lag_seconds") if row[name] is None}}


def _by_topic(partitions: list[MirroredPartitionStatus]) -> list[dict[str, Any]]:
    """A row for each topic, with the state of its worst partition."""
    topics: dict[str, list[MirroredPartitionStatus]] = {}
    for row in partitions:
        topics.setdefault(row["topic"], []).append(row)
    rows = []
    for topic, topic_rows in topics.items():
        worst = max(topic_rows, key=lambda row: ("copying", "checking", "failing", "stopped").index(row["state"]))
        lags = [row["lag_records"] for row in topic_rows]
        rows.append(
            {
                "topic": topic,
                "partitions": len(topic_rows),
                "state": worst["state"],
                "lag_records": None if None in lags else sum(filter(None, lags)),
                "lag_seconds": longest_lag_s(topic_rows),
                "skipped_records": sum(row["skipped_records"] for row in topic_rows),
                "reason": worst["reason"] and f"partition {worst['partition']}: {worst['reason']}",
            }
        )
    return rows
