"""Produce requests as they come from sockets: whole, cut and damaged, everyday ones and others."""

import random
from typing import Any

from nebula import wire
from nebula.native.reference import note_batch
from nebula.records.record import build_batch
from tests.support.apis import Api

TOPICS = {"alerts": 3, "orders": 70, "sensor-readings": 2}
"""Topics, and how many partitions they have."""
IDS = {name: number.to_bytes(16, "big") for number, name in enumerate(TOPICS, 1)}
NOW = 1_700_000_000_000
"""Milliseconds; batches may be a second older or younger."""

WRAPPING, LAST_SEQUENCES = 7, (1 << 31) - 2
"""A producer that every partition knows, and its next sequence number."""


class Run:
    """What a partition has taken (`model.RunFields`)."""

    __slots__ = (
        "data", "grown", "latest_ms", "log_start", "most_bytes", "number", "offset", "oldest_ms", "producers", "room",
        "term",
    )  # fmt: skip

    def __init__(self, number: int) -> None:
        self.number = number
        self.data, self.producers = bytearray(b"before"), dict[int, bytes]()
        self.offset, self.term, self.log_start, self.grown = 1000 * number, 7, number, 0
        self.room = 1 << 30
        self.most_bytes, self.oldest_ms, self.latest_ms = 20_000, NOW - 1000, NOW + 1000
        note_batch(self.producers, WRAPPING, 0, LAST_SEQUENCES - 1, 0, NOW, self.offset, self.term)


def open_runs(rng: random.Random, missing: float = 0.03) -> dict[bytes, dict[int, Run]]:
    """Runs of all partitions but a few, as `take` wants them: by the topics' names and by their ids."""
    found: dict[bytes, dict[int, Run]] = {}
    for name, partitions in TOPICS.items():
        runs = {number: Run(number) for number in range(partitions) if rng.random() >= missing}
        if rng.random() >= missing:
            found[name.encode()] = found[b"\0" + IDS[name]] = runs
    return found


class Producer:
    """An idempotent producer, or one whose batches have no numbers."""

    def __init__(self, number: int, odd: float = 0.0) -> None:
        """`odd`: how often something is not as usual, in each of many ways."""
        self._number = number
        self._odd = odd
        self._next: dict[tuple[str, int], int] = {}

    def batch(self, rng: random.Random, topic: str, index: int) -> bytearray:
        """The next batch for a partition; now and then one that is sent again, comes too early, or has another time."""
        count = rng.choice((1, 1, 3))
        first = self._next.get((topic, index), LAST_SEQUENCES if self._number == WRAPPING else 0)
        self._next[topic, index] = (first + count) % (1 << 31)
        if rng.random() < self._odd:
            first = (first + rng.choice((-1, 1))) % (1 << 31)
        time_ms = NOW + (2000 if rng.random() < self._odd else rng.randrange(5))
        records = [(None, rng.randbytes(rng.choice((0, 9, 100))), (), time_ms)] * count
        more = {"producer_id": self._number, "producer_epoch": int(rng.random() < self._odd), "base_sequence": first}
        return build_batch(records, codec=rng.choice((0,) * 9 + (1,)), **(more if self._number >= 0 else {}))

    def request(self, rng: random.Random, version: int) -> bytes:
        """One request with its length."""
        data: list[dict[str, Any]] = []
        for name in rng.sample(list(TOPICS), rng.choice((1, 1, 1, 2))):
            most = TOPICS[name] if rng.random() < self._odd else min(TOPICS[name], 3)
            chosen = rng.sample(range(TOPICS[name]), rng.randint(1, most))
            if rng.random() < self._odd:
                chosen.append(rng.choice((chosen[0], 99, -1)))
            parts = [{"index": index, "records": self.batch(rng, name, index)} for index in chosen]
            data.append({"name": name, "topic_id": IDS[name], "partition_data": parts})
        acks = rng.choice((0, 1)) if rng.random() < self._odd else -1
        body = {"transactional_id": None, "acks": acks, "timeout_ms": 9, "topic_data": data}
        client = rng.choice(("", "c" * 30))
        return b"".join(map(bytes, wire.encode_request(Api.Produce, version, rng.getrandbits(31), client, body)))


def stream(rng: random.Random) -> bytearray:
    """What was read of a connection in one go. A third of it is cut, or damaged."""
    producer, version = Producer(rng.choice((-1, 5, WRAPPING, 1 << 40)), 0.02), rng.randint(7, 13)
    data = bytearray(b"".join(producer.request(rng, version) for _ in range(rng.choice((1, 1, 4, 9)))))
    if rng.random() < 0.2:
        del data[rng.randrange(len(data)) :]
    elif rng.random() < 0.2:
        for _ in range(rng.choice((1, 1, 3))):
            data[rng.randrange(len(data))] = rng.getrandbits(8)
    return data
