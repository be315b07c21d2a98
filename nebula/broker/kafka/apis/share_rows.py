"""The rows of ShareFetch and ShareAcknowledge: reading those of requests, and building those of responses."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, NamedTuple

from nebula.broker.coordinators.led_share_partition import LedSharePartition
from nebula.broker.coordinators.share_delivery import AcquiredRecords, FetchLimits
from nebula.broker.coordinators.share_partition_manager import LedSharePartitions
from nebula.broker.coordinators.share_queue import TopicIdIndex
from nebula.broker.coordinators.share_write_batcher import MAX_DELAY_S
from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.kafka.share_sessions import FINAL_EPOCH
from nebula.cluster.shares import AcknowledgeType
from nebula.cluster.shares.acknowledgements import AcknowledgementBatch
from nebula.wire import bodies, errors

if TYPE_CHECKING:
    ShareRows = dict[TopicIdIndex, bodies.ShareFetchResponsePartitions]

MAX_RESPONSE_BYTES = 52_428_800
"""The maximum response size, which only the first batch may exceed."""
STRICT = 1
"""The mode in which a member gets no more records than it asks for."""
WITH_OTHERS, SKIPS = 1, 3
"""`last_tries` of a member that may have other records:
it waits for a record on its last attempt to be taken, or skips it."""


class AcknowledgementOutcome(NamedTuple):
    """The result of the acknowledgements for one partition."""

    code: int = 0
    text: str | None = None


NO_ERROR = AcknowledgementOutcome()


def fetch_limits(body: bodies.ShareFetchRequest, shares: LedSharePartitions, group: str) -> FetchLimits:
    """The limits that a request sets."""
    last_tries = body.get("last_tries")
    return FetchLimits(
        min(body["max_bytes"], MAX_RESPONSE_BYTES),
        body["max_records"],
        body.get("share_acquire_mode") == STRICT,
        body["batch_size"],
        last_tries not in (WITH_OTHERS, SKIPS),
        bool(body.get("read_committed")) and not shares.has_isolation(group),
        bool(body.get("is_worker")),
        bool(body.get("accepts_late")),
        last_tries == SKIPS,
        bool(body.get("may_block")),
    )


def may_delay(body: bodies.ShareFetchRequest) -> bool:
    """Whether a request is prepared to wait for records for longer than the write of its
    acknowledgements may be put off."""
    return body["max_wait_ms"] >= 1000 * MAX_DELAY_S and body["share_session_epoch"] != FINAL_EPOCH


def records_row(led: LedSharePartition, given: AcquiredRecords, is_worker: bool) -> bodies.ShareFetchResponsePartitions:
    """The response row for acquired records."""
    row = empty_row(led.tp)
    row["records"] = given.batches
    row["acquired_records"] = [
        {"first_offset": each.first, "last_offset": each.end - 1, "delivery_count": each.delivery_count}
        for each in given.rows
    ]
    if is_worker and given.rows[0].first < led.volatile.earlier_end:
        row["earlier_end"] = led.volatile.earlier_end
    if is_worker and (uncounted := led.volatile.uncounted.total):
        offsets = (at for each in given.rows for at in range(each.first, each.end))
        row["uncounted"] = [{"offset": at, "deliveries": uncounted[at]} for at in offsets if at in uncounted]
    return row


def empty_row(tp: TopicIdIndex) -> bodies.ShareFetchResponsePartitions:
    """An empty response row for a partition."""
    return {
        "partition_index": tp.number,
        "error_code": 0,
        "error_message": None,
        "acknowledge_error_code": 0,
        "acknowledge_error_message": None,
        "current_leader": {"leader_id": -1, "leader_epoch": -1},
        "records": b"",
        "acquired_records": [],
    }


def acknowledging_topics(body: bodies.ShareFetchRequest) -> list[Any]:
    """The request's topics, with only the partitions that have acknowledgements."""
    topics = (
        {**topic, "partitions": [row for row in topic["partitions"] if row["acknowledgement_batches"]]}
        for topic in body["topics"]
    )
    return [topic for topic in topics if topic["partitions"]]


def parse_acknowledgements(batches: Iterable[Any], renews: bool) -> list[AcknowledgementBatch]:
    """Parse acknowledgement batches.

    :raises CallRefused: they are out of order, or renew locks in a request not marked for that.
    """
    found: list[AcknowledgementBatch] = []
    for batch in batches:
        row = AcknowledgementBatch(
            batch["first_offset"],
            batch["last_offset"],
            batch["acknowledge_types"],
            batch.get("delay_ms", 0),
            batch.get("not_started", False),
            batch.get("interrupted", False),
            batch.get("lock_lost", False),
        )
        if found and row.first < found[-1].last:
            raise CallRefused(
                errors.INVALID_REQUEST, f"The acknowledgements starting at offset {row.first} are out of order."
            )
        if AcknowledgeType.RENEW in row.types and not renews:
            raise CallRefused(errors.INVALID_REQUEST, "Only a request with IsRenewAck may renew locks.")
        found.append(row)
    return found


def by_topic(rows: Iterable[tuple[TopicIdIndex, Any]]) -> list[Any]:
    """Group partition rows by topic."""
    found: dict[bytes, list[Any]] = {}
    for tp, row in rows:
        found.setdefault(tp.topic_id, []).append(row)
    return [{"topic_id": topic_id, "partitions": parts} for topic_id, parts in found.items()]
