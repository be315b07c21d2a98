"""Reads the source's logs: their batches, their ranges, and where their leader epochs end.

A result that can stop a partition is requested with the leader's epoch,
so that a broker refuses the request unless it leads in that epoch.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from nebula.broker.mirrors.joined_batches import joined
from nebula.broker.mirrors.sources import SourceClient
from nebula.broker.mirrors.types import MirrorRefused
from nebula.client.core.connections.apis import LIST_OFFSETS, OFFSET_FOR_LEADER_EPOCH, ApiKey, Body, by_topic
from nebula.client.core.consuming.offsets import EARLIEST, LATEST, fetch_batches
from nebula.client.core.records.committed_batches import without_producer
from nebula.errors.client import ClientError
from nebula.model import InvalidBatch, Offset, Position, TopicPartition
from nebula.records.aborted import AbortedBatches
from nebula.records.batch import HEADER_SIZE, MAGIC_AT, Header, crc_ok, read_header
from nebula.records.legacy import convert_message, message_size
from nebula.wire import bodies

HIGHEST_EPOCH_VERSION = 4
READ_BYTES = 1 << 20
NO_EPOCH = -1
SourceBatch = tuple[Header, bytearray | None]
"""A batch's header, and the batch without its producer if it has committed records."""
EpochEnd = tuple[int, Offset]
"""The source's largest epoch up to the requested one, and where its records end.
Both are -1 if the source does not know."""


class Diverged(MirrorRefused):
    """The source's log cannot continue the mirror's."""


def source_batches(
    data: memoryview, aborted: Sequence[bodies.FetchResponseAbortedTransactions] = (), join_from: Position | None = None
) -> Iterator[SourceBatch]:
    """The whole batches of a fetch response, whose last one may be cut off.
    Messages of the formats v0 and v1 are converted.

    :param join_from: from this offset on, batches are `joined` for a log in this term.
    :raises InvalidBatch: one is corrupt.
    """
    hidden = AbortedBatches(aborted) if aborted else None
    position, size = 0, len(data)
    while size - position > MAGIC_AT:
        if data[position + MAGIC_AT] < 2:
            end = position + max(0, message_size(data, position))
            if end > size:
                return
            yield from ((read_header(batch), batch) for batch in convert_message(data[position:end]))
        elif size - position < HEADER_SIZE or (end := position + (header := read_header(data, position)).size) > size:
            return
        elif (
            join_from
            and header.base_offset >= join_from.offset
            and (run := joined(data[position:], header, join_from.term))
        ):
            end = position + len(run[1])
            yield run
        elif not crc_ok(data, position):
            raise InvalidBatch(f"the source's batch at offset {header.base_offset} has a wrong checksum")
        elif (hidden is not None and hidden.covers(data, position, header)) or header.is_control or not header.count:
            yield header, None
        else:
            yield header, without_producer(data[position:end], header)
        position = end


async def read_source(client: SourceClient, tp: TopicPartition, offset: Offset) -> list[SourceBatch]:
    """Some batches from `offset` on, which lies before the last stable offset.

    :raises NebulaError: they cannot be read.
    """
    fetched = await client.call(partial(fetch_batches, client.cluster, tp, offset, READ_BYTES))
    return [each for each in source_batches(fetched.data, fetched.aborted) if each[0].end_offset > offset]


async def _request_topics[RequestT: Body, ResponseT: Body](
    client: SourceClient, broker: int, api_key: ApiKey[RequestT, ResponseT], body: RequestT, highest: int | None = None
) -> list[dict[str, Any]]:
    """Send one request, and return the topics of its response."""
    cluster = client.cluster

    async def ask(deadline: float) -> Any:
        return (await cluster.node(broker).call(api_key, body, cluster.timeout(deadline), highest)).body["topics"]

    topics: list[dict[str, Any]] = await client.call(ask, cluster.settings.request_timeout)
    return topics


async def source_ranges(
    client: SourceClient, broker: int, leader_epochs: Mapping[TopicPartition, int]
) -> dict[TopicPartition, tuple[Offset, Offset] | ClientError]:
    """The log start and the high watermark of partitions that a broker leads.

    :raises ClientError: it does not respond.
    """
    rows: dict[TopicPartition, list[dict[str, Any]]] = {}
    for timestamp in (EARLIEST, LATEST):
        body: bodies.ListOffsetsRequest = {
            "replica_id": -1,
            "isolation_level": 0,
            "topics": [
                {
                    "name": topic,
                    "partitions": [
                        {
                            "partition_index": tp.partition,
                            "current_leader_epoch": leader_epochs[tp],
                            "timestamp": timestamp,
                        }
                        for tp in tps
                    ],
                }
                for topic, tps in by_topic(leader_epochs)
            ],
        }
        for topic in await _request_topics(client, broker, LIST_OFFSETS, body):
            for row in topic["partitions"]:
                rows.setdefault(TopicPartition(topic["name"], row["partition_index"]), []).append(row)
    return {
        tp: client.refusal(tp, code)
        if (code := first["error_code"] or last["error_code"])
        else (first["offset"], last["offset"])
        for tp, (first, last) in rows.items()
    }


async def epoch_ends(
    client: SourceClient, broker: int, epochs: Mapping[TopicPartition, tuple[int, int]]
) -> dict[TopicPartition, EpochEnd | ClientError]:
    """Send OffsetForLeaderEpoch. `epochs` has the leader's epoch and the requested one.

    :raises ClientError: there is no response.
    """
    body: bodies.OffsetForLeaderEpochRequest = {
        "replica_id": -1,
        "topics": [
            {
                "topic": topic,
                "partitions": [
                    {"partition": tp.partition, "current_leader_epoch": epochs[tp][0], "leader_epoch": epochs[tp][1]}
                    for tp in tps
                ],
            }
            for topic, tps in by_topic(epochs)
        ],
    }
    ends: dict[TopicPartition, EpochEnd | ClientError] = {}
    for topic in await _request_topics(client, broker, OFFSET_FOR_LEADER_EPOCH, body, HIGHEST_EPOCH_VERSION):
        for row in topic["partitions"]:
            tp = TopicPartition(topic["topic"], row["partition"])
            code = row["error_code"]
            ends[tp] = client.refusal(tp, code) if code else (row["leader_epoch"], row["end_offset"])
    return ends


def check_epoch(epoch: int, end: Offset, epoch_end: EpochEnd, leader_epoch: int, compacted: bool) -> None:
    """Check that the source still has a log that ends at `end` with a batch of `epoch` (KIP-320).

    :raises Diverged: it does not.
    :raises MirrorRefused: the source's leader is older than that batch, and may be a former one.
    """
    if epoch > leader_epoch >= 0:
        raise MirrorRefused(
            f"the source's leader has epoch {leader_epoch}, and the mirror has records of epoch {epoch}. "
            "The source has an outdated leader, or has lost its newer data"
        )
    source_epoch, source_end = epoch_end
    if 0 <= source_end < end:
        raise Diverged(f"the source was truncated to offset {source_end}, and the mirror ends at {end}")
    # A Kafka replica does not learn of an epoch whose batches were all compacted before it fetched them.
    if source_end >= 0 and source_epoch != epoch and not compacted:
        raise Diverged(f"the source has lost the records of leader epoch {epoch}, with which the mirror ends")
