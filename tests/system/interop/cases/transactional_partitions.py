"""A partition with transactions: the responses at both isolation levels, and the markers that an operator may write."""

import time
from collections.abc import Callable, Iterator

from nebula.records.batch import TRANSACTIONAL
from nebula.records.record import build_batch
from tests.support.apis import Api
from tests.support.shared_clusters import produce_body
from tests.system.interop.cases.base import Answers, Body, Case, fetch, offsets, topic

ACCEPTED = {"markers for a live transaction": "producers"}
COMPARED = {"aborted_transactions"}
TOPIC = "partly-committed"
OPEN, ABORTED, COMMITTED, LIVE = "open", "aborted", "committed", "live"
NOW_MS = int(time.time() * 1000)


def begun(name: str) -> Body:
    return {
        "transactional_id": f"{TOPIC}-{name}",
        "transaction_timeout_ms": 60_000,
        "producer_id": -1,
        "producer_epoch": -1,
    }


def ended(name: str, committed: bool) -> Callable[[Answers], Body]:
    def body(answers: Answers) -> Body:
        producer = answers[f"readers: {name} begins"]
        return {
            "transactional_id": f"{TOPIC}-{name}",
            "producer_id": producer["producer_id"],
            "producer_epoch": producer["producer_epoch"],
            "committed": committed,
        }

    return body


def written(name: str, sequence: int) -> Callable[[Answers], Body]:
    """Two records. The partition joins the transaction by itself (KIP-890)."""

    def body(answers: Answers) -> Body:
        producer = answers[f"readers: {name} begins"]
        records = build_batch(
            [(None, value, (), NOW_MS) for value in (b"x", b"y")],
            producer_id=producer["producer_id"],
            producer_epoch=producer["producer_epoch"],
            base_sequence=sequence,
            attributes=TRANSACTIONAL,
        )
        return {**produce_body(records, TOPIC, 0, -1), "transactional_id": f"{TOPIC}-{name}"}

    return body


def marked(name: str = OPEN, topic_name: str = TOPIC, partition: int = 0) -> Callable[[Answers], Body]:
    """An operator aborts a transaction, in the epoch in which its producer began."""

    def body(answers: Answers) -> Body:
        producer = answers[f"readers: {name} begins"]
        marker = {
            "producer_id": producer["producer_id"],
            "producer_epoch": producer["producer_epoch"],
            "transaction_result": False,
            "topics": [{"name": topic_name, "partition_indexes": [partition]}],
            "coordinator_epoch": 0,
        }
        return {"markers": [marker]}

    return body


def read(when: str) -> Iterator[Case]:
    """All requests of consumers."""
    for isolation in (0, 1):
        for timestamp in (-1, -2, 0, 1 << 60):
            yield (
                f"readers: {when}, level {isolation}, time {timestamp}",
                Api.ListOffsets,
                7,
                {**offsets(timestamp, TOPIC), "isolation_level": isolation},
            )
        for offset in range(0, 7, 2):
            for version in (4, 11):
                request = {**fetch(offset, TOPIC), "isolation_level": isolation}
                yield f"readers: {when}, level {isolation}, offset {offset} v{version}", Api.Fetch, version, request
    yield (
        f"readers: {when}, producers",
        Api.DescribeProducers,
        0,
        {"topics": [{"name": TOPIC, "partition_indexes": [0]}]},
    )


def cases() -> Iterator[Case]:
    for name in (COMMITTED, ABORTED, OPEN):
        yield f"readers: the coordinator of {name}", Api.FindCoordinator, 3, {"key": f"{TOPIC}-{name}", "key_type": 1}
    yield "readers: a topic", Api.CreateTopics, 5, topic(TOPIC)
    for name in (COMMITTED, ABORTED, OPEN):
        yield f"readers: {name} begins", Api.InitProducerId, 5, begun(name)
        yield f"readers: {name} writes", Api.Produce, 12, written(name, 0)
    yield from read("all are open")
    for name, committed in ((ABORTED, False), (COMMITTED, True)):
        yield f"readers: {name} ends", Api.EndTxn, 5, ended(name, committed)
        yield (
            f"readers: {name} has ended",
            Api.EndTxn,
            5,
            ended(name, committed),
        )  # not answered before its markers are there
    yield from read("one is open")
    yield "markers for an unknown topic", Api.WriteTxnMarkers, 1, marked(topic_name="never-made")
    yield "markers for an unknown partition", Api.WriteTxnMarkers, 1, marked(partition=7)
    yield "markers of an old epoch", Api.WriteTxnMarkers, 1, marked(ABORTED)
    yield f"readers: {OPEN} ends", Api.EndTxn, 5, ended(OPEN, False)
    yield f"readers: {OPEN} has ended", Api.EndTxn, 5, ended(OPEN, False)
    yield from read("none is open")
    yield f"readers: the coordinator of {LIVE}", Api.FindCoordinator, 3, {"key": f"{TOPIC}-{LIVE}", "key_type": 1}
    yield f"readers: {LIVE} begins", Api.InitProducerId, 5, begun(LIVE)
    yield f"readers: {LIVE} writes", Api.Produce, 12, written(LIVE, 0)
    yield "markers for a live transaction", Api.WriteTxnMarkers, 1, marked(LIVE)
