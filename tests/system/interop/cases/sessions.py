"""Fetch sessions (KIP-227), by name and by topic id."""

from collections.abc import Callable, Iterator
from typing import Any

from tests.support.apis import Api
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
    """Fetch in the session that the case `begun` created. Each row has a topic, or a function that returns its ID,
    and a partition."""

    def body(answers: Answers) -> Body:
        def topic_fields(what: Any) -> Body:
            topic = what(answers) if callable(what) else what
            return {"topic_id": topic} if isinstance(topic, bytes) else {"topic": topic}

        return {
            "max_wait_ms": 0, "min_bytes": 0, "max_bytes": 1 << 20, "rack_id": "", "session_epoch": epoch,
            "session_id": answers[begun]["session_id"] if begun else 0,
            "topics": [{**topic_fields(topic), "partitions": [partition_row]} for topic, partition_row in rows],
            "forgotten_topics_data": [{**topic_fields(topic), "partitions": [0]} for topic in forget],
        }  # fmt: skip

    return body


def known(answers: Answers) -> bytes:
    """The id of the topic that these cases use."""
    return bytes(answers["sessions: its id"]["topics"][0]["topic_id"])


def cases() -> Iterator[Case]:
    yield "sessions: a topic", Api.CreateTopics, 5, topic("sessions")
    yield "sessions: its id", Api.Metadata, 12, {"topics": [{"name": "sessions"}], "allow_auto_topic_creation": False}
    yield "sessions: first records", Api.Produce, 9, produce(batch(b"a", b"b"), "sessions")
    yield from by_id("session by id", 18)
    yield from by_name("session by name", 11)
    yield "session without topics", Api.Fetch, 11, fetch(0)
    yield "session 0 with an epoch", Api.Fetch, 11, fetch(5, ("sessions", part(0)))
    yield "session 0 with epoch -5", Api.Fetch, 11, fetch(-5, ("sessions", part(0)))


def by_id(name: str, version: int) -> Iterator[Case]:
    first = f"{name}: begun"
    yield first, Api.Fetch, version, fetch(0, (known, part(0)))
    yield f"{name}: records again", Api.Fetch, version, fetch(1, begun=first)
    yield f"{name}: the same epoch again", Api.Fetch, version, fetch(1, begun=first)
    yield f"{name}: from the end", Api.Fetch, version, fetch(2, (known, part(2)), begun=first)
    yield f"{name}: nothing new", Api.Fetch, version, fetch(3, begun=first)
    yield f"{name}: published", Api.Produce, 9, produce(batch(b"c"), "sessions")
    yield f"{name}: one record", Api.Fetch, version, fetch(4, begun=first)
    yield f"{name}: out of range", Api.Fetch, version, fetch(5, (known, part(77)), begun=first)
    yield f"{name}: still out of range", Api.Fetch, version, fetch(6, begun=first)
    yield f"{name}: an unknown id", Api.Fetch, version, fetch(7, (NO_TOPIC, part(0)), begun=first)
    yield f"{name}: still unknown", Api.Fetch, version, fetch(8, begun=first)
    yield f"{name}: the unknown one forgotten", Api.Fetch, version, fetch(9, begun=first, forget=(NO_TOPIC,))
    yield f"{name}: by name", Api.Fetch, 12, fetch(10, begun=first)
    yield f"{name}: well again", Api.Fetch, version, fetch(10, (known, part(3)), begun=first)
    yield f"{name}: begun anew", Api.Fetch, version, fetch(0, (known, part(3)), begun=first)
    yield f"{name}: the old one is gone", Api.Fetch, version, fetch(11, begun=first)


def by_name(name: str, version: int) -> Iterator[Case]:
    first = f"{name}: begun"
    yield first, Api.Fetch, version, fetch(0, ("nobody", part(0)), ("sessions", part(3)))
    yield f"{name}: the error again", Api.Fetch, version, fetch(1, begun=first)
    yield f"{name}: by id", Api.Fetch, 13, fetch(2, begun=first)
    yield f"{name}: all forgotten", Api.Fetch, version, fetch(2, begun=first, forget=("nobody", "sessions"))
    yield f"{name}: gone with its last", Api.Fetch, version, fetch(3, begun=first)
    yield f"{name}: ended", Api.Fetch, version, fetch(-1, ("sessions", part(3)), begun=first)
