"""Asks leaders for the first and last offsets of partitions, and for the offset at a given time."""

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from nebula.client.core.connections.apis import FETCH, LIST_OFFSETS, by_topic, by_topic_id, fetched_records
from nebula.client.core.connections.cluster import Cluster, NotRetried
from nebula.client.core.connections.connection import Connection
from nebula.client.core.consuming.blocked_ends import wait_for_transactions
from nebula.client.core.consuming.positions import measure_whole_batches
from nebula.client.core.consuming.start_offsets import EARLIEST as EARLIEST
from nebula.client.core.consuming.start_offsets import LATEST as LATEST
from nebula.client.core.consuming.start_offsets import resolve_starts
from nebula.client.core.consuming.starts import Start
from nebula.client.core.records.building import read
from nebula.errors.client import ClientError, OffsetOutOfRange, TimedOut, from_kafka
from nebula.model import InvalidBatch, Offset, TopicPartition
from nebula.records.batch import walk
from nebula.wire.errors import TOPIC_AUTHORIZATION_FAILED, UNKNOWN_TOPIC_OR_PARTITION

if TYPE_CHECKING:
    from nebula.wire import bodies

EXISTENCE_CHECK_S = 3.0
"""Seconds before checking again whether a partition still exists: a little longer than an election."""
MAX_RESPONSE_BYTES = 1 << 20
"""The maximum size of a fetch response."""
OffsetAndTime = tuple[int, int]
"""An offset, and the timestamp of its record. Both are -1 if no record is that late."""


async def list_offsets(
    cluster: Cluster,
    wanted: Mapping[TopicPartition, int],
    deadline: float,
    isolation: int = 0,
    found: dict[TopicPartition, OffsetAndTime] | None = None,
    await_topics: bool = True,
    records_ends: dict[TopicPartition, Offset] | None = None,
) -> dict[TopicPartition, OffsetAndTime]:
    """For each partition, the first offset whose record is not older than a time in ms.
    `EARLIEST` and `LATEST` stand for the ends.

    Results are added to `found`, if given, so the caller has them even if other partitions fail.
    :param await_topics: whether to wait for an unknown topic, which may be about to be created.
    :param records_ends: for `LATEST`, receives the end of each partition's last record, if the broker reports that.
        Membership changes that took offsets may follow it.
    :raises ClientError: a partition does not exist or may not be read, or its leader is not found before the deadline.
    """
    known: dict[TopicPartition, OffsetAndTime] = {} if found is None else found

    async def attempt() -> None:
        by_leader: dict[int, list[TopicPartition]] = {}
        for tp in wanted:
            if tp not in known:
                by_leader.setdefault(cluster.metadata.leader(tp), []).append(tp)
        leaderless = by_leader.pop(-1, [])
        requests = [
            _ask(cluster, leader, {tp: wanted[tp] for tp in partitions}, deadline, isolation, known, records_ends)
            for leader, partitions in by_leader.items()
        ]
        for failed in await cluster.loop.gather(requests):
            if failed is not None:
                raise failed
        if leaderless and not await_topics:
            await _require_topics(cluster, {tp.topic for tp in leaderless})
        for tp in leaderless:  # last, so that the other partitions need not wait for these elections
            await cluster.leader(tp, deadline)
        if leaderless:
            await attempt()

    try:
        await cluster.retried("listing offsets", attempt, deadline)
    except NotRetried as final:
        raise final.error from None
    return known


async def _require_topics(cluster: Cluster, names: set[str]) -> None:
    """Refresh the metadata of topics. :raises NotRetried: one of them does not exist."""
    await cluster.refresh(names)
    for name in sorted(names):
        known = cluster.metadata.topics.get(name)
        if known is None or known.error == UNKNOWN_TOPIC_OR_PARTITION:
            raise NotRetried(from_kafka(UNKNOWN_TOPIC_OR_PARTITION, f"topic {name!r} on {cluster.where()}"))


async def offsets_at(
    cluster: Cluster,
    wanted: Mapping[TopicPartition, Start],
    deadline: float,
    isolation: int = 0,
    found: dict[TopicPartition, int] | None = None,
) -> dict[TopicPartition, int]:
    """Resolve each start to an offset, clamped to the partition's range.

    Results are added to `found`, if given, so the caller has them even if other partitions fail.

    :raises InvalidArgument: an offset looks like a timestamp, and no partition reaches so far. :raises ClientError: as
        `list_offsets` does.
    """
    return await resolve_starts(ClusterLookup(cluster, deadline, isolation), wanted, found)


async def unblock_ends(cluster: Cluster, ends: Mapping[TopicPartition, Start], deadline: float) -> None:
    """Wait until no open transaction hides committed records before these ends.

    :raises BlockedByTransaction: one still does shortly before the deadline.
    """
    loop = cluster.loop
    committed, uncommitted = (ClusterLookup(cluster, deadline, isolation) for isolation in (COMMITTED, 0))
    await wait_for_transactions(committed, uncommitted, ends, loop.sleep, lambda: loop.now, 0.9 * (deadline - loop.now))


async def require_read(cluster: Cluster, tp: TopicPartition, end: Offset, deadline: float, isolation: int) -> None:
    """Fetch at the end of a range that may be empty. Listing its offsets has needed only the permission DESCRIBE.

    Asking for the authorized operations instead would make the user's other ACLs count as used.

    :raises NotAuthorised: the user may not read the topic.
    """

    async def ask(connection: Connection) -> None:
        response = await connection.call(FETCH, fetch_body({tp: end}, 1, 1, isolation), cluster.timeout(deadline))
        for topic in response.body["responses"]:
            if (code := topic["partitions"][0]["error_code"]) == TOPIC_AUTHORIZATION_FAILED:
                raise cluster.refusal(code, f"reading {tp}", "READ", "TOPIC", tp.topic)

    await cluster.leader_call(tp, ask, deadline)


class ClusterLookup:
    """The client's `OffsetLookup`."""

    def __init__(self, cluster: Cluster, deadline: float, isolation: int) -> None:
        self._cluster = cluster
        self._deadline = deadline
        self._isolation = isolation
        self._fetch_timeout_s = deadline - cluster.loop.now

    async def list_offsets(self, wanted: Mapping[TopicPartition, int], found: dict[TopicPartition, int]) -> None:
        listed: dict[TopicPartition, OffsetAndTime] = {}
        try:
            await list_offsets(self._cluster, wanted, self._deadline, self._isolation, listed)
        finally:
            found.update((tp, offset) for tp, (offset, _time) in listed.items())

    async def fetch(self, tp: TopicPartition, offset: Offset) -> Fetched | None:
        cluster = self._cluster
        size = cluster.settings.partition_fetch_bytes
        body = fetch_body({tp: offset}, size, size, self._isolation)
        try:
            return await _fetch_from_leader(cluster, tp, body, cluster.loop.now + self._fetch_timeout_s)
        except OffsetOutOfRange:
            return None

    async def earliest(self, tp: TopicPartition) -> Offset:
        deadline = self._cluster.loop.now + self._fetch_timeout_s
        return (await list_offsets(self._cluster, {tp: EARLIEST}, deadline))[tp][0]

    async def compute[T](self, function: Callable[[], T]) -> T:
        return function()

    async def gather(self, tasks: Sequence[Callable[[], Coroutine[Any, Any, None]]]) -> None:
        for running in [self._cluster.loop.spawn(task()) for task in tasks]:
            await running


def fetch_body(
    wanted: Mapping[TopicPartition, int],
    partition_bytes: int,
    max_bytes: int,
    isolation: int = 0,
    ids: Mapping[TopicPartition, bytes] | None = None,
) -> bodies.FetchRequest:
    """A fetch that does not wait, for `partition_bytes` bytes from each of these offsets, and `max_bytes` in all."""
    return {
        "max_wait_ms": 0,
        "min_bytes": 1,
        "max_bytes": max_bytes,
        "isolation_level": isolation,
        "session_epoch": -1,
        "rack_id": "",
        "topics": [
            {
                "topic": topic,
                "topic_id": topic_id,
                "partitions": [
                    {"partition": tp.partition, "fetch_offset": wanted[tp], "partition_max_bytes": partition_bytes}
                    for tp in tps
                ],
            }
            for (topic, topic_id), tps in by_topic_id(wanted, ids)
        ],
        "forgotten_topics_data": [],
    }


async def ends(
    cluster: Cluster,
    partitions: Iterable[TopicPartition],
    deadline: float,
    records_ends: dict[TopicPartition, Offset] | None = None,
) -> dict[TopicPartition, int]:
    """The ends of those partitions that still exist: a group may have offsets for topics that were deleted.

    :param records_ends: see `list_offsets`.
    :raises ClientError: a partition exists, and its leader is not found before the deadline.
    """
    wanted, found = sorted(set(partitions)), dict[TopicPartition, OffsetAndTime]()
    while True:
        if wanted:
            await cluster.retried("listing topics", lambda: cluster.refresh({each.topic for each in wanted}), deadline)
        existing = {tp: LATEST for tp in wanted if tp.partition < cluster.metadata.partitions(tp.topic)}
        try:
            until = min(deadline, cluster.loop.now + EXISTENCE_CHECK_S)
            await list_offsets(cluster, existing, until, found=found, records_ends=records_ends)
            return {tp: found[tp][0] for tp in existing}
        except ClientError as error:  # one may have been deleted just now: then it is not asked about again
            if not error.retriable or cluster.loop.now >= deadline:
                raise


async def _ask(
    cluster: Cluster,
    leader: int,
    wanted: Mapping[TopicPartition, int],
    deadline: float,
    isolation: int,
    found: dict[TopicPartition, OffsetAndTime],
    records_ends: dict[TopicPartition, Offset] | None,
) -> ClientError | None:
    """Send one request. Returns an error that a retry may fix; raises any other."""
    body: bodies.ListOffsetsRequest = {
        "replica_id": -1,
        "isolation_level": isolation,
        "topics": [
            {"name": topic, "partitions": [{"partition_index": tp.partition, "timestamp": wanted[tp]} for tp in tps]}
            for topic, tps in by_topic(wanted)
        ],
        "with_records_end": records_ends is not None,
    }
    try:
        response = (await cluster.node(leader).call(LIST_OFFSETS, body, cluster.timeout(deadline))).body
    except ClientError as failed:
        for tp in wanted:
            cluster.metadata.lost(tp)
        if not failed.retriable:
            raise
        return failed
    passing: ClientError | None = None
    for topic in response["topics"]:
        for row in topic["partitions"]:
            tp = TopicPartition(topic["name"], row["partition_index"])
            if not row["error_code"]:
                found[tp] = row["offset"], row["timestamp"]
                if records_ends is not None and row.get("records_end", -1) >= 0:
                    records_ends[tp] = row["records_end"]
                continue
            error = from_kafka(row["error_code"], f"listing the offsets of {tp}")
            if not error.retriable:
                raise error
            cluster.metadata.lost(tp)
            passing = error
    return passing


# Reads the timestamps of records at given offsets, to tell how long they have waited.
# It uses Fetch, which every broker has.

MAX_PARTITION_BYTES = 64 << 10
"""The maximum bytes per partition in a response, enough for typical batches.
A larger batch is sent whole if it comes first."""
BUDGET = 16 << 20
"""The maximum bytes read from one leader, because a group may read thousands of partitions.
Further timestamps stay unknown."""


async def timestamps(
    cluster: Cluster, wanted: Mapping[TopicPartition, int], deadline: float
) -> dict[TopicPartition, int]:
    """The timestamp in ms of the first record at or after each offset, or the current time if no record follows.
    Partitions whose response is missing or too large are omitted.

    The partitions that come first in `wanted` are fetched first.
    """
    by_leader: dict[int, dict[TopicPartition, int]] = {}
    for tp, offset in wanted.items():
        leader = cluster.metadata.leader(tp)
        if leader >= 0:
            by_leader.setdefault(leader, {})[tp] = offset
    found: dict[TopicPartition, int] = {}

    async def fetch_from(leader: int, remaining: dict[TopicPartition, int]) -> None:
        budget = BUDGET
        while remaining and budget > 0 and cluster.loop.now < deadline:
            try:
                response = (
                    await cluster.node(leader).call(
                        FETCH, fetch_body(remaining, MAX_PARTITION_BYTES, MAX_RESPONSE_BYTES), cluster.timeout(deadline)
                    )
                ).body
            except ClientError:
                break
            times, skipped, size = _parse_timestamps(response, remaining, cluster.environment.wall_ms())
            if not times and not skipped:
                break
            found.update((tp, when) for tp, when in times.items() if when >= 0)
            remaining = {tp: skipped.get(tp, offset) for tp, offset in remaining.items() if tp not in times}
            budget -= size

    await cluster.loop.gather([fetch_from(leader, remaining) for leader, remaining in by_leader.items()])
    return found


def _parse_timestamps(
    response: bodies.FetchResponse, wanted: Mapping[TopicPartition, int], now_ms: int
) -> tuple[dict[TopicPartition, int], dict[TopicPartition, Offset], int]:
    """The timestamps in a response (-1 for errors), the next offsets of the partitions whose batches had no record,
    and the response's size. Partitions that did not fit into it are omitted."""
    times, skipped, size = {}, {}, 0
    for topic in response["responses"]:
        for row in topic["partitions"]:
            tp, data = TopicPartition(topic["topic"], row["partition_index"]), fetched_records(row)
            size += len(data)
            if row["error_code"]:
                times[tp] = -1
                continue
            complete_bytes, end = measure_whole_batches(data)
            if (first := _first_timestamp(data[:complete_bytes], wanted[tp], tp)) is not None:
                times[tp] = first
            elif complete_bytes and end >= row["high_watermark"]:
                times[tp] = now_ms
            elif end > wanted[tp]:
                skipped[tp] = end
    return times, skipped, size


def _first_timestamp(data: memoryview, offset: int, tp: TopicPartition) -> int | None:
    """The timestamp of the first record from `offset` on; -1 if its batch is corrupt, and None if there is none."""
    for at, header in walk(data):
        try:
            if records := read(data[at : at + header.size], offset, tp):
                return records[0].timestamp
        except InvalidBatch:
            return -1
    return None


# Committed batches as stored, for callers that read a range without decoding each record: tables and backups.

COMMITTED = 1
"""The isolation level "read_committed"."""


class Fetched(NamedTuple):
    """The batches of a fetch response; the last one may be truncated."""

    data: memoryview
    aborted: Sequence[bodies.FetchResponseAbortedTransactions]


async def fetch_batches(
    cluster: Cluster, tp: TopicPartition, offset: Offset, size: int, deadline: float, isolation: int = COMMITTED
) -> Fetched:
    """Batches from the one with `offset` on, which lies before the partition's end:
    `size` bytes, unless the first is larger.

    :raises OffsetOutOfRange: the partition does not hold the offset.
    :raises ClientError: no batch came before the deadline.
    """
    body = fetch_body({tp: offset}, size, size, isolation) | {"max_wait_ms": 500}
    while not (found := await _fetch_from_leader(cluster, tp, body, deadline)).data:  # a new leader, or a quota
        if cluster.loop.now >= deadline:
            raise TimedOut(f"{tp} returned no records from offset {offset}")
    return found


async def _fetch_from_leader(
    cluster: Cluster, tp: TopicPartition, body: bodies.FetchRequest, deadline: float
) -> Fetched:
    async def ask(connection: Connection) -> Fetched:
        response = (await connection.call(FETCH, body, cluster.settings.request_timeout)).body
        for topic in response["responses"]:
            row = topic["partitions"][0]
            if row["error_code"]:
                raise cluster.refusal(row["error_code"], f"reading {tp}", "READ", "TOPIC", tp.topic)
            if row["records"]:
                return Fetched(fetched_records(row), row.get("aborted_transactions") or [])
        return Fetched(memoryview(b""), [])

    return await cluster.leader_call(tp, ask, deadline)
