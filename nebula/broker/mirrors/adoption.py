"""Decides whether a mirror may continue a partition of an ordinary topic, as after a restore or in a switch back."""

from collections.abc import Awaitable, Callable

from nebula.broker.mirrors.source_logs import Diverged, read_source
from nebula.broker.mirrors.sources import SourceClient
from nebula.broker.mirrors.tail_comparison import TailComparison, is_compacted, last_committed_batch, read_committed
from nebula.broker.mirrors.types import MirrorRefused
from nebula.broker.replicas.replica import Replica
from nebula.client.core.consuming.offsets import EARLIEST, LATEST
from nebula.cluster.cleaning import RetentionConfig
from nebula.cluster.topics import Topic
from nebula.model import Offset
from nebula.records.batch import read_header


async def check_adoptable(
    client: SourceClient,
    replica: Replica,
    topic: Topic,
    now_ms: int,
    compare_all: Callable[[], Awaitable[tuple[int, str]]],
) -> None:
    """Check that the source continues a partition. Unlike a running mirror, this needs a record in common as evidence.

    :param compare_all: returns the result of a `RecordComparison`. A compacted topic needs it, because its last
        records do not show whether it has missed a tombstone.
    :raises Diverged: the source does not continue it.
    :raises NebulaError: the check is not possible now, or adoption would delete records.
    """
    tp = replica.tp
    assert tp is not None
    if replica.producers.state.transactions.open:
        raise MirrorRefused(f"a transaction is open in {tp}")
    tail = await TailComparison.of(replica, topic)
    start = (await client.list_offsets({tp: EARLIEST}))[tp][0]
    end = (await client.list_offsets({tp: LATEST}))[tp][0]
    if end < tail.end:
        raise Diverged(f"it ends at offset {tail.end} here, and at {end} at the source")
    position = max(start, tail.first) if tail.has_records else start
    while position < tail.end:
        batches = await read_source(client, tp, position)
        for header, batch in batches:
            if header.base_offset < tail.end:
                tail.add(header, batch)
        position = batches[-1][0].end_offset if batches else position + 1
    tail.finish(start)
    if tail.has_mismatch and not tail.has_match and not is_compacted(topic):
        raise Diverged("the source has none of its last records")
    await _check_start(client, replica, topic, min(start, tail.end), now_ms)
    if is_compacted(topic) and tail.end:
        count, difference = await compare_all()
        if difference or (tail.has_records and not tail.has_match and not count):
            raise Diverged(difference or "the source has none of its records")


async def _check_start(client: SourceClient, replica: Replica, topic: Topic, source_start: Offset, now_ms: int) -> None:
    """Check that following the source's log start deletes no record that the topic's own retention keeps.

    :raises MirrorRefused: it would delete such records.
    """
    policy = RetentionConfig.of(topic.configs)
    is_limited = policy.bytes >= 0 or policy.segments > 0 or policy.consumed
    if source_start <= replica.log_start or (policy.delete and is_limited):
        return
    _batches, last = await read_committed(replica, source_start - 1, replica.high_watermark, max_bytes=1)
    batch = await last_committed_batch(replica, replica.log_start, last.stop)
    if batch is not None and not (policy.delete and 0 <= policy.ms <= now_ms - read_header(batch).newest_ms):
        assert replica.tp is not None
        raise MirrorRefused(
            f"it exists here with older records, offsets {replica.log_start} to {source_start - 1} of {replica.tp},"
            " which the mirror would delete. Back them up to a place that is not the tier if you need them, and delete"
            f" them with `nebula topic trim {topic.name} {replica.tp.partition} {source_start}`"
        )
