"""Fetch sessions (KIP-227), by name and by topic id."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from tests.system.interop.cases.base import Answers, Body, Case, batch, produce, topic

ACCEPTED: dict[str, str] = {
    "session by id: out of range": "offsets out of range",
    "session by id: still out of range": "offsets out of range",
    "session by id: an unknown id": "offsets out of range",
    "session by id: still unknown": "offsets out of range",
    "session by id: the unknown one forgotten": "offsets out of range",
}
NO_TOPIC = b"\1" * 16
Make = Callable[[Answers], Body]


def part(offset: int) -> Body:
    return {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}


def fetch(epoch: int, *rows: Any, begun: str = "", forget: tuple[Any, ...] = ()) -> Make:
    """Of the session that the case `begun` began; rows are (topic or answers -> id, partition)."""

    def body(answers: Answers) -> Body:
        def named(what: Any) -> Body:
            found = what(answers) if callable(what) else what
            return {"topic_id": found} if isinstance(found, bytes) else {"topic": found}

        return {
            "max_wait_ms": 0, "min_bytes": 0, "max_bytes": 1 << 20, "rack_id": "", "session_epoch": epoch,
            "session_id": answers[begun]["session_id"] if begun else 0,
            "topics": [{**named(what), "partitions": [asked]} for what, asked in rows],
            "forgotten_topics_data": [{**named(what), "partitions": [0]} for what in forget],
        }  # fmt: skip

    return body


def known(answers: Answers) -> bytes:
    """The id of the topic that these cases use."""
    return bytes(answers["sessions: its id"]["topics"][0]["topic_id"])


def cases() -> Iterator[Case]:
    yield "sessions: a topic", 19, 5, topic("sessions")
    yield "sessions: its id", 3, 12, {"topics": [{"name": "sessions"}], "allow_auto_topic_creation": False}
    yield "sessions: first records", 0, 9, produce(batch(b"a", b"b"), "sessions")
    yield from by_id("session by id", 18)
    yield from by_name("session by name", 11)
    yield "session without topics", 1, 11, fetch(0)
    yield "session 0 with an epoch", 1, 11, fetch(5, ("sessions", part(0)))
    yield "session 0 with epoch -5", 1, 11, fetch(-5, ("sessions", part(0)))


def by_id(name: str, version: int) -> Iterator[Case]:
    first = f"{name}: begun"
    yield first, 1, version, fetch(0, (known, part(0)))
    yield f"{name}: records again", 1, version, fetch(1, begun=first)
    yield f"{name}: the same epoch again", 1, version, fetch(1, begun=first)
    yield f"{name}: from the end", 1, version, fetch(2, (known, part(2)), begun=first)
    yield f"{name}: nothing new", 1, version, fetch(3, begun=first)
    yield f"{name}: published", 0, 9, produce(batch(b"c"), "sessions")
    yield f"{name}: one record", 1, version, fetch(4, begun=first)
    yield f"{name}: out of range", 1, version, fetch(5, (known, part(77)), begun=first)
    yield f"{name}: still out of range", 1, version, fetch(6, begun=first)
    yield f"{name}: an unknown id", 1, version, fetch(7, (NO_TOPIC, part(0)), begun=first)
    yield f"{name}: still unknown", 1, version, fetch(8, begun=first)
    yield f"{name}: the unknown one forgotten", 1, version, fetch(9, begun=first, forget=(NO_TOPIC,))
    yield f"{name}: by name", 1, 12, fetch(10, begun=first)
    yield f"{name}: well again", 1, version, fetch(10, (known, part(3)), begun=first)
    yield f"{name}: begun anew", 1, version, fetch(0, (known, part(3)), begun=first)
    yield f"{name}: the old one is gone", 1, version, fetch(11, begun=first)


def by_name(name: str, version: int) -> Iterator[Case]:
    first = f"{name}: begun"
    yield first, 1, version, fetch(0, ("nobody", part(0)), ("sessions", part(3)))
    yield f"{name}: the error again", 1, version, fetch(1, begun=first)
    yield f"{name}: by id", 1, 13, fetch(2, begun=first)
    yield f"{name}: all forgotten", 1, version, fetch(2, begun=first, forget=("nobody", "sessions"))
    yield f"{name}: gone with its last", 1, version, fetch(3, begun=first)
    yield f"{name}: ended", 1, version, fetch(-1, ("sessions", part(3)), begun=first)
