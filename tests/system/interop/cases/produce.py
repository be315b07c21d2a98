"""Produce requests: accepted and refused batches, and idempotent producers."""

import struct
from collections.abc import Iterator

from tests.support.apis import Api
from tests.system.interop.cases.base import Case, bad, batch, produce

ACCEPTED: dict[str, str] = {
    "codec": "mistakes",
    "no records": "mistakes",
}


def cases() -> Iterator[Case]:
    for version in (3, 7, 9, 11):
        yield f"produce v{version}", Api.Produce, version, produce(batch(b"x"))
    yield "crc", Api.Produce, 9, produce(bad(70, b"\xff", seal=False))
    yield "magic", Api.Produce, 9, produce(bad(16, b"\x01"))
    yield "base offset", Api.Produce, 9, produce(bad(0, struct.pack(">q", 5)))
    yield "control", Api.Produce, 9, produce(bad(21, struct.pack(">h", 0x20)))
    yield "count", Api.Produce, 9, produce(bad(57, struct.pack(">i", 3)))
    yield "codec", Api.Produce, 9, produce(bad(21, struct.pack(">h", 7)))
    yield "two batches", Api.Produce, 9, produce(batch(b"x") + batch(b"x"))
    yield "no records", Api.Produce, 9, produce(None)
    yield "empty records", Api.Produce, 9, produce(b"")
    yield "too large", Api.Produce, 9, produce(batch(b"x" * 1_100_000))
    yield "unknown partition", Api.Produce, 9, produce(batch(b"x"), partition=7)
    yield "unknown topic", Api.Produce, 9, produce(batch(b"x"), name="nobody9")
    yield "illegal topic", Api.Produce, 9, produce(batch(b"x"), name="a/b")
    yield "acks 2", Api.Produce, 9, produce(batch(b"x"), acks=2)
    for known, epoch in ((-1, -1), (0, 0), (5, 3), (5, -1), (-1, 0), (5, 32767)):
        body = {"transactional_id": None, "transaction_timeout_ms": 1000, "producer_id": known, "producer_epoch": epoch}
        yield f"init producer id {known} {epoch}", Api.InitProducerId, 4, body
    for name, sequence, epoch in (
        ("first", 0, 0),
        ("second", 1, 0),
        ("duplicate", 1, 0),
        ("older duplicate", 0, 0),
        ("gap", 5, 0),
        ("new epoch not at 0", 3, 1),
        ("new epoch", 0, 1),
        ("old epoch", 2, 0),
    ):
        records = batch(b"x", producer_id=77, producer_epoch=epoch, base_sequence=sequence)
        yield f"sequence: {name}", Api.Produce, 9, produce(records)
