"""Fetch requests for the fast path alone, whole or corrupt, and the check of whatever it responds."""

import random
from typing import Any

from nebula import wire
from nebula.native.boundary import FetcherSetup, FetchPosition, ReadableLog, TopicGrant
from nebula.records.batch import stamp
from nebula.records.control import term_marker
from nebula.records.record import build_batch
from tests.native.harness import Harness
from tests.native.publishes import NOW
from tests.support.apis import Api

TOPIC_ID = bytes(range(16))
PARTITIONS, BATCHES, COMMIT = 3, 6, 5


def _batch(offset: int) -> bytes:
    batch = build_batch([(None, bytes((0, 9, 200, 20_000)[offset % 4]), (), NOW)])
    stamp(batch, offset, 2)
    return bytes(batch)


STORED = [_batch(offset) for offset in range(BATCHES)]
"""The batches of each partition, one for each offset."""


def fetch_request(rng: random.Random) -> bytes:
    """Return a request with its length. It has session 5 or none."""
    version = rng.randint(4, 18)
    rows = [
        {
            "partition": index,
            "fetch_offset": rng.randint(0, COMMIT),
            "partition_max_bytes": rng.choice((1, 300, 1 << 20)),
        }
        for index in rng.sample(range(PARTITIONS), rng.randint(1, PARTITIONS))
    ]
    topic = {"topic": "t", "topic_id": TOPIC_ID}
    body = {
        "max_wait_ms": 0,
        "min_bytes": 1,
        "max_bytes": rng.choice((100, 1 << 20)),
        "topics": [topic | {"partitions": rows}],
    }
    if version >= 7 and rng.random() < 0.5:
        body |= {"session_id": 5, "session_epoch": 1, "forgotten_topics_data": [topic | {"partitions": [PARTITIONS]}]}
    return b"".join(map(bytes, wire.encode_request(Api.Fetch, version, 3, "c", body)))


def check_fetch(extension: Any, data: bytes, corrupt_at: int | None = None) -> bool:
    """Give bytes to a consumer's connection, and return whether the fast path has responded.

    It may respond only to a request that Python can decode, and only with intact,
    committed batches from the requested offset on.
    """
    for session_id in (0, 5):
        harness = _consumer(extension, data[7:8] >= b"\x0d", session_id, corrupt_at)
        harness.run([{0: data}])
        released = harness.release(0)
        assert bool(released.fetches) == bool(harness.sent[0]) and len(released.received) in (0, len(data)), data.hex()
        if released.fetches:
            _check_response(wire.decode_request(memoryview(data)[4:]), harness.sent[0])
            return True
    return False


def _consumer(extension: Any, by_id: bool, session_id: int, corrupt_at: int | None) -> Harness:
    harness, segment = Harness(extension), bytearray(bytes(term_marker(2, 0, 0)) + b"".join(STORED))
    if corrupt_at is not None:
        segment[corrupt_at % 600] ^= 1 << corrupt_at % 7
    for group in range(PARTITIONS):
        harness.files[group] = bytes(segment)
        active = harness.segment(group, 2, BATCHES)._replace(base_term=0)
        extension.set_readable(harness.handle, ReadableLog(active, COMMIT, [], 0))
    name = TOPIC_ID if by_id else b"t"
    grants = {b"\0" * by_id + name: TopicGrant(name, tuple(range(PARTITIONS)))}
    positions = [FetchPosition(name, 0, -1, -1, COMMIT, 1 << 20, COMMIT, 0, 0, 0, 0)]
    epoch = 1 if session_id else -1
    harness.connect(0, fetcher=FetcherSetup(b"c", b"", grants, session_id, epoch, by_id, 1 << 20, positions))
    return harness


def _check_response(request: wire.Request, response: bytes) -> None:
    offsets = {row["partition"]: row["fetch_offset"] for each in request.body["topics"] for row in each["partitions"]}
    correlation_id, body = wire.decode_response(Api.Fetch, request.version, memoryview(response)[4:])
    assert correlation_id == request.correlation_id
    for row in (row for topic in body["responses"] for row in topic["partitions"]):
        committed, records = STORED[offsets.get(row["partition_index"], COMMIT) : COMMIT], bytes(row["records"])
        assert row["high_watermark"] == COMMIT
        assert records in [b"".join(committed[:count]) for count in range(len(committed) + 1)]
