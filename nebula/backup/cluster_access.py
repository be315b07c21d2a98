"""The cluster operations that a backup needs beyond the public API, such as fetching batches as they are stored."""

import time
from collections.abc import Callable, Collection, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import dropwhile, islice
from typing import Any, NamedTuple

from nebula.backup.catalog import BackupFailed
from nebula.client import GroupRow, NebulaClient
from nebula.client.core.administration.admin import (
    BROKER,
    CLUSTER_SOURCE,
    DEFAULT_SOURCE,
    GROUP,
    TOPIC,
    TOPIC_SOURCE,
    Config,
    config_edits,
    parse_configs,
)
from nebula.client.core.administration.bulk_requests import MessageRow, send_rows
from nebula.client.core.administration.groups import GROUP_TOPICS
from nebula.client.core.administration.operations import is_hiding
from nebula.client.core.connections.apis import (
    ALTER_CONFIGS,
    ALTER_SHARE_OFFSETS,
    CREATE_PARTITIONS,
    CREATE_TOPICS,
    DESCRIBE_CONFIGS,
    LIST_TRANSACTIONS,
    PRODUCE,
    ApiKey,
)
from nebula.client.core.consuming.offsets import COMMITTED, EARLIEST, LATEST, Fetched, fetch_batches, list_offsets
from nebula.client.core.consuming.positions import measure_whole_batches
from nebula.client.core.loop import Loop
from nebula.client.core.membership.commits import CommittedOffset, NonMemberCoordinator, commit, fetch_offset_rows
from nebula.client.core.producing.schedules import cluster_level
from nebula.client.core.records.committed_batches import committed_between, header_at
from nebula.client.reports import UnknownReport, require_report
from nebula.cluster.equality import records_between
from nebula.cluster.groups.records import RESET_WRITERS, OffsetWriter
from nebula.cluster.shares.records import pack_spans, unpack_spans
from nebula.cluster.shares.spans import StoredSpan
from nebula.concurrency import map_concurrently
from nebula.errors.client import ClientError, ConnectError, TimedOut, TopicExists, from_kafka
from nebula.levels import OLDEST
from nebula.model import InvalidBatch, Offset, TopicPartition
from nebula.old_formats.backups import names_retry_owners
from nebula.records.batch import Header
from nebula.records.legacy import in_format_v2
from nebula.records.record import Record
from nebula.wire import bodies
from nebula.wire.errors import CLUSTER_AUTHORIZATION_FAILED, NONE

MAX_CONCURRENT_REQUESTS = 32
"""The number of concurrent small requests. One sync or election then serves many."""
ROWS_PER_REQUEST, PARTITIONS_PER_REQUEST = 100, 1000
"""The size of a request for many topics. It bounds the time until the response, which lists all configs of each."""
FETCH_BYTES = 8 << 20
"""The size of a fetch response, unless its first batch is larger."""
PREFETCH_BYTES = 256 << 10
"""The size of a partition's first fetch, which is made together with those of the next partitions."""
SHORT_TIMEOUT_S = 3.0
"""Seconds for one more request to a partition or node that seems unavailable: a little longer than an election."""
POLL_S = 0.1
"""Seconds between two requests for the last stable offsets."""
UNCOMMITTED = 0
"""Kafka's isolation level read_uncommitted."""
FetchStart = tuple[TopicPartition, Offset]
PartitionSpans = dict[TopicPartition, tuple[Offset, Offset]]


class ShareProgress(NamedTuple):
    """A share group's position in one partition."""

    start: Offset
    """All records before it are settled."""
    spans: Sequence[StoredSpan] | None = ()
    """Records after the start that are settled, delayed, or were delivered before.
    None: there may be some, but the cluster does not report them."""


class StoredOffset(NamedTuple):
    """A group's offset, with its origin (`nebula.cluster.groups.Committed`)."""

    offset: Offset
    metadata: str
    source_offset: Offset = -1
    writer: int = 0


class Hole(NamedTuple):
    """Offsets that a leader cannot read from the bucket."""

    first: Offset
    end: Offset
    why: str
    """One of missing, corrupt and unreadable."""


class TierPartition(NamedTuple):
    """A tiered partition as its leader reports it. The defaults stand for one that is not tiered, or not reported."""

    local_start: Offset = 0
    uploaded: Offset = -1
    is_foreign: bool = False
    """Whether the bucket has objects of another history."""
    holes: Sequence[Hole] = ()

    @property
    def is_compared(self) -> bool:
        """Whether the leader has compared the objects with its log, which it does soon after its election."""
        return self.is_foreign or self.uploaded >= 0

    @property
    def lost(self) -> list[Hole]:
        """The holes that another download would not fill."""
        return [hole for hole in self.holes if hole.why != "unreadable"]


def is_transient(error: ClientError) -> bool:
    """Whether the error is an outage, and not a rejection that would recur."""
    return error.retriable or isinstance(error, ConnectError | TimedOut)


def raise_first(refusals: Mapping[str, ClientError]) -> None:
    """Raise the first refusal of a request for many topics or groups, if it has any."""
    for refused in refusals.values():
        raise refused


def configs_set_at(configs: Mapping[str, Config], source: int) -> dict[str, str]:
    """The configs whose values come from one source."""
    return {each.name: each.value for each in configs.values() if each.source == source and each.value is not None}


def send_concurrently[S, T](request: Callable[[S], T], items: Iterable[S]) -> list[T]:
    """Send a small request for each item, and return the results in order. Sequential requests would mostly wait."""
    return map_concurrently(request, items, MAX_CONCURRENT_REQUESTS)


def check_same_cluster(what: str, began: str | None, current: str | None) -> None:
    """:raises BackupFailed: the cluster IDs differ, so the client of this backup or restore has failed over to
    another cluster."""
    if began and current and current != began:
        raise BackupFailed(
            f"the {what} began with the cluster {began}, but an address now belongs to the cluster {current}. "
            "Give -b the addresses of one cluster, and rerun the command"
        )


class ClusterAccess:
    """Requests to a cluster that use the core of a client directly."""

    def __init__(self, client: NebulaClient) -> None:
        self.client = client
        self._core = client._core
        self.plan_fetches(())

    def _run[T](self, begin: Callable[[float], Coroutine[Any, Any, T]], timeout: float | None = None) -> T:
        return self.client._call(begin, timeout)

    def forget_other_addresses(self) -> None:
        """Use only the nodes of the cluster that the client has reached, so that no request fails over to another of
        its addresses."""
        cluster = self._core.cluster

        async def forget(_deadline: float) -> None:
            cluster.seeds = list(cluster.metadata.nodes.values()) or cluster.seeds

        self._run(forget)

    def pause(self, seconds: float) -> None:
        """Wait before a retry."""
        self._run(lambda _deadline: _sleep(self._core.loop, seconds))

    def offsets(
        self, partitions: Iterable[TopicPartition], timeout: float | None = None
    ) -> dict[TopicPartition, tuple[Offset, Offset]]:
        """Return the log start offset and the last stable offset of each partition."""
        wanted, cluster = list(partitions), self._core.cluster

        async def request(deadline: float) -> dict[TopicPartition, tuple[Offset, Offset]]:
            first = await list_offsets(cluster, dict.fromkeys(wanted, EARLIEST), deadline)
            end = await list_offsets(cluster, dict.fromkeys(wanted, LATEST), deadline, COMMITTED)
            return {tp: (first[tp][0], end[tp][0]) for tp in wanted}

        return self._run(request, timeout) if wanted else {}

    def high_watermarks(self, partitions: Iterable[TopicPartition]) -> dict[TopicPartition, Offset]:
        """The end of each partition, including the records of open transactions."""
        wanted = dict.fromkeys(partitions, LATEST)
        found = self._run(lambda deadline: list_offsets(self._core.cluster, wanted, deadline)) if wanted else {}
        return {tp: row[0] for tp, row in found.items()}

    def transaction_states(self, producers: Iterable[int]) -> dict[int, set[str]]:
        """The states that the nodes report for the transactions of these producer IDs. A producer is absent if its
        coordinator does not respond, or this user may not describe its transactional ID."""
        cluster, found = self._core.cluster, dict[int, set[str]]()
        body: bodies.ListTransactionsRequest = {"state_filters": [], "producer_id_filters": list(producers)}

        async def ask(node: int) -> None:
            with suppress(ClientError):
                response = await cluster.node(node).call(LIST_TRANSACTIONS, body, SHORT_TIMEOUT_S)
                for row in response.body["transaction_states"]:
                    found.setdefault(row["producer_id"], set()).add(row["transaction_state"])

        async def ask_all(_deadline: float) -> None:
            await self._core.loop.gather(map(ask, list(cluster.metadata.nodes)))

        self._run(ask_all)
        return found

    def offsets_when_stable(self, written: Mapping[TopicPartition, Offset], seconds: float) -> PartitionSpans:
        """Like `offsets`, but wait up to `seconds` until no transaction is open before the offsets in `written`."""
        for _ in range(round(seconds / POLL_S)):
            spans = self.offsets(written)
            if all(spans[tp][1] >= end for tp, end in written.items()):
                return spans
            self.pause(POLL_S)
        return self.offsets(written)

    def partition_count(self, topic: str) -> int:
        return len(self.client.describe_topic(topic, offsets=False).partitions)

    def offsets_at(self, topic: str, time_ms: int) -> dict[int, Offset]:
        """The first offset whose record is not older than a time, for each partition of a topic that has one."""
        wanted = {TopicPartition(topic, number): time_ms for number in range(self.partition_count(topic))}
        found = self._run(lambda deadline: list_offsets(self._core.cluster, wanted, deadline))
        return {tp.partition: offset for tp, (offset, _time) in found.items() if offset >= 0}

    def level(self) -> int:
        """The cluster's finalized level; 0 if it is not Nebula, or of a release without levels."""
        with suppress(UnknownReport):
            return int((require_report(self.client, "levels") or {}).get("finalized", 0))
        return 0

    def has_tier(self) -> bool:
        """Whether a running node has tiered storage."""
        configs = (self.client.node_configs(node.id) for node in self.client.nodes() if node.running)
        return any("nebula.tier" in each and each["nebula.tier"].value for each in configs)

    def record_backup(self, made: str) -> None:
        """Tell the cluster that it has a complete backup, if it keeps that time. :raises ClientError: it refuses."""
        if self.level() >= OLDEST:
            *others, last = (node.id for node in self.client.nodes() if node.running)
            for node in others:
                with suppress(ClientError):
                    return self.client.order(node, "backup-done", made)
            self.client.order(last, "backup-done", made)

    def topic_report(self, topic: str, path: str) -> Any:
        """A report that needs permissions only on `topic`; None if the cluster is not Nebula."""
        return self._run(lambda deadline: self._core.admin.report(path, deadline, topic=topic))

    def available_offsets(self, partitions: Sequence[TopicPartition]) -> dict[TopicPartition, tuple[Offset, Offset]]:
        """Like `offsets`, but omits partitions that do not respond.

        :raises ClientError: the whole cluster does not respond.
        """
        with suppress(ClientError):
            return self.offsets(partitions)
        self.client.nodes()

        def offsets_of_one(tp: TopicPartition) -> dict[TopicPartition, tuple[Offset, Offset]]:
            try:
                return self.offsets([tp], SHORT_TIMEOUT_S)
            except ClientError as error:
                if not is_transient(error):
                    raise
                return {}

        return {tp: span for found in send_concurrently(offsets_of_one, partitions) for tp, span in found.items()}

    def fetch(self, tp: TopicPartition, offset: Offset) -> Fetched:
        """Batches of format v2 from the one with `offset` on.

        :raises nebula.errors.OffsetOutOfRange: the offset is before the log start.
        :raises BackupFailed: an old message is corrupt.
        """
        if (tp, offset) in self._planned:
            self._prefetch(tp, offset)
        return self._prefetched.pop((tp, offset), None) or self._fetch(tp, offset, FETCH_BYTES)

    def plan_fetches(self, starts: Iterable[FetchStart]) -> None:
        """Announce where `fetch` will begin to read partitions, in their order, so that they share round trips."""
        self._planned = dict.fromkeys(starts)
        self._prefetched: dict[FetchStart, Fetched | None] = {}

    def _prefetch(self, tp: TopicPartition, offset: Offset) -> None:
        """Make a planned fetch and the following ones concurrently. One that fails is repeated when it is due."""

        def attempt(start: FetchStart) -> Fetched | None:
            with suppress(ClientError, BackupFailed):
                return self._fetch(*start, PREFETCH_BYTES, SHORT_TIMEOUT_S)
            return None

        starts = list(islice(dropwhile(lambda each: each != (tp, offset), self._planned), MAX_CONCURRENT_REQUESTS))
        for start in starts:
            del self._planned[start]
        self._prefetched = dict(zip(starts, send_concurrently(attempt, starts), strict=True)) if len(starts) > 1 else {}

    def fetch_uncommitted(self, tp: TopicPartition, offset: Offset) -> memoryview:
        """Whole batches from the one with `offset` on, also beyond the last stable offset."""
        data = self._fetch(tp, offset, FETCH_BYTES, isolation=UNCOMMITTED).data
        return data[: measure_whole_batches(data)[0]]

    def _fetch(
        self, tp: TopicPartition, offset: Offset, size: int, timeout: float | None = None, isolation: int = COMMITTED
    ) -> Fetched:
        cluster = self._core.cluster
        found = self._run(lambda deadline: fetch_batches(cluster, tp, offset, size, deadline, isolation), timeout)
        try:
            return Fetched(in_format_v2(found.data), found.aborted)
        except InvalidBatch as error:
            raise BackupFailed(
                f"{tp} cannot be read from offset {offset} on: {error}. "
                "Repair that partition, or name the other topics with -t"
            ) from error

    def header_at(self, tp: TopicPartition, offset: Offset) -> Header | None:
        """The header of the batch with this offset; None if the cluster cannot say."""
        with suppress(ClientError):
            data = self._fetch(tp, offset, 1, SHORT_TIMEOUT_S).data
            return header_at(data[: measure_whole_batches(data)[0]], offset)
        return None

    def committed_batches(self, tp: TopicPartition, at: Offset, end: Offset) -> Iterator[bytearray]:
        """The batches with records between two offsets, which must not be beyond the last stable offset."""
        while at < end:
            fetched = self.fetch(tp, at)
            size, after = measure_whole_batches(fetched.data)
            yield from (batch for _header, batch in committed_between(fetched.data[:size], fetched.aborted, at, end))
            at = max(at + 1, after)

    def committed_records(self, tp: TopicPartition, at: Offset, end: Offset) -> Iterator[Record]:
        return records_between(self.committed_batches(tp, at, end), at, end)

    def tier_status(self, topic: str, notes: list[str]) -> dict[TopicPartition, TierPartition]:
        """The partitions of a tiered topic that their leaders report. `notes` gets a sentence for each that fails."""
        found = {}
        for node in {part.leader for part in self.client.describe_topic(topic, offsets=False).partitions} - {-1}:
            try:
                report = require_report(self.client, f"tier/topics/{topic}", node, SHORT_TIMEOUT_S) or {}
            except ClientError as error:
                what = f"whether node {node} knows of lost or foreign objects of {topic}"
                notes.append(f"not verified: {what} ({error.text or error.what})")
            else:
                for row in report.get("partitions", ()):
                    is_foreign = bool(row["stored_bytes"]) and row["uploaded"] < 0
                    holes = [Hole(*hole) for hole in row.get("holes", ())]
                    status = TierPartition(row["local_start"], row["uploaded"], is_foreign, holes)
                    found[TopicPartition(topic, row["partition"])] = status
        return found

    def compared_tiers(self, partitions: Collection[TopicPartition]) -> dict[TopicPartition, TierPartition]:
        """Wait a little for the leaders to compare these partitions with their objects. Return those that have."""
        found, deadline = dict[TopicPartition, TierPartition](), time.monotonic() + SHORT_TIMEOUT_S
        while (pending := {tp.topic for tp in partitions if tp not in found}) and time.monotonic() < deadline:
            self.pause(POLL_S)
            for status in send_concurrently(lambda topic: self.tier_status(topic, []), pending):
                found |= {tp: each for tp, each in status.items() if each.is_compared}
        return found

    def restore_batches(self, tp: TopicPartition, batches: bytes) -> None:
        """Append batches, at the offsets that they contain, to a topic that is being restored.

        After an error, some of them may have been stored.
        """
        part: bodies.ProduceRequestPartitionData = {"index": tp.partition, "records": memoryview(batches)}
        body: bodies.ProduceRequest = {
            "transactional_id": None,
            "acks": -1,
            "timeout_ms": int(self._core.settings.request_timeout * 1000),
            "topic_data": [{"name": tp.topic, "partition_data": [part]}],
        }

        async def send(deadline: float) -> None:
            leader = await self._core.cluster.leader(tp, deadline)
            try:
                connection = self._core.cluster.node(leader)
                response = (await connection.call(PRODUCE, body, self._core.settings.request_timeout)).body
                row = response["responses"][0]["partition_responses"][0]
                self._check(row, f"restoring {tp}: {row.get('error_message') or ''}", "WRITE", tp)
            except ClientError as error:
                if error.retriable:
                    self._core.cluster.metadata.lost(tp)
                raise

        self._run(send)

    def _check(self, row: Mapping[str, Any], what: str, operation: str, tp: TopicPartition) -> None:
        if row["error_code"] != NONE:
            raise self._core.cluster.refusal(row["error_code"], what, operation, "TOPIC", tp.topic)

    def all_groups(self) -> list[GroupRow]:
        """The groups of every coordinator.
        The client's own list lacks those of a node that is down, loads, or was just elected.

        :raises ClientError: some partition of the groups' internal topics has no leader that answers
            before the deadline.
        """
        if GROUP_TOPICS[0] not in self.client.topics(internal=True):  # or this user may not describe it
            return self.client.groups()
        return self._run(self._core.groups.of_all_coordinators)

    def commits(self, group: str) -> dict[TopicPartition, CommittedOffset]:
        """All committed offsets of a group."""
        return self._run(lambda deadline: self._core.groups.offsets(group, deadline))

    def stored_offsets(self, group: str) -> dict[TopicPartition, StoredOffset]:
        """All committed offsets of a consumer group, with their origins."""
        coordinator = NonMemberCoordinator(self._core.cluster, group)
        return {
            tp: StoredOffset(
                row["committed_offset"], row["metadata"] or "", row.get("source_offset", -1), row.get("writer", 0)
            )
            for tp, row in self._run(lambda deadline: fetch_offset_rows(coordinator, None, deadline, False)).items()
            if row["committed_offset"] >= 0
        }

    def commit(self, group: str, offsets: Mapping[TopicPartition, CommittedOffset | StoredOffset]) -> None:
        """Set a group's offsets. :raises nebula.errors.ClientError: it has members."""
        cluster = self._core.cluster
        plain = {tp: CommittedOffset(at.offset, at.metadata) for tp, at in offsets.items()}
        origins: dict[TopicPartition, bodies.OffsetCommitRequestPartitions] = {
            tp: {"source_offset": at.source_offset, "writer": at.writer}
            for tp, at in offsets.items()
            if isinstance(at, StoredOffset) and at.source_offset >= 0
        }
        if all(isinstance(at, StoredOffset) and at.writer in RESET_WRITERS for at in offsets.values()):
            origins = {tp: origins.get(tp, {"writer": OffsetWriter.FIRST_RESET}) for tp in offsets}
        self._run(
            lambda deadline: cluster.retried(
                f"setting the offsets of group {group!r}",
                lambda: commit(NonMemberCoordinator(cluster, group), plain, deadline, tags=origins),
                deadline,
            )
        )

    def share_positions(self, group: str) -> dict[TopicPartition, ShareProgress]:
        """Return a share group's position in each partition that it has read."""
        states = self._run(lambda deadline: self._core.groups.share_states(group, deadline))
        return {
            tp: ShareProgress(at, None if spans is None else unpack_spans(spans)) for tp, (at, spans) in states.items()
        }

    def share_starts(self, group: str) -> dict[TopicPartition, Offset]:
        """The start offsets of a share group."""
        return {tp: position.start for tp, position in self.share_positions(group).items()}

    def has_retry_owners(self) -> bool:
        """Whether retry topics name their groups. Unlike `level`, this needs no permission."""
        return names_retry_owners(self._run(lambda deadline: cluster_level(self._core.cluster, deadline)))

    def set_share_offsets(
        self,
        group: str,
        starts: Mapping[TopicPartition, Offset],
        spans: Mapping[TopicPartition, Sequence[StoredSpan]] | None = None,
    ) -> None:
        """Let a share group begin at these offsets, with these spans after them.

        :raises nebula.errors.ClientError: it has members.
        """
        topics: dict[str, list[dict[str, Any]]] = {}
        for tp, start in starts.items():
            packed = pack_spans((spans or {}).get(tp, ()))
            part = {"partition_index": tp.partition, "start_offset": start, "spans": packed}
            topics.setdefault(tp.topic, []).append(part)
        rows = [{"topic_name": name, "partitions": parts} for name, parts in topics.items()]
        what = f"setting the offsets of share group {group!r}"
        response = self._call_coordinator(group, ALTER_SHARE_OFFSETS, {"group_id": group, "topics": rows}, what)
        for topic in response["responses"]:
            for row in topic["partitions"]:
                self._check(row, what, "READ", TopicPartition(topic["topic_name"], row["partition_index"]))

    def _call_coordinator(
        self, group: str, api_key: ApiKey[Any, Any], body: dict[str, Any], what: str
    ) -> dict[str, Any]:
        cluster = self._core.cluster

        async def request(deadline: float) -> dict[str, Any]:
            coordinator = NonMemberCoordinator(cluster, group)

            async def attempt_call() -> dict[str, Any]:
                response = await coordinator.call("main", api_key, body, cluster.timeout(deadline))
                for row in response.get("groups", ()):
                    if row["error_code"]:
                        coordinator.refused(row["error_code"])
                return response

            return await cluster.retried(what, attempt_call, deadline)

        return self._run(request)

    def defaults(self) -> dict[str, str]:
        """The configs that were set for the whole cluster."""
        return configs_set_at(self.changed_configs(BROKER, [""])[""], CLUSTER_SOURCE)

    def own_configs(self, topic: str) -> dict[str, str]:
        """The configs that were set for a topic."""
        return configs_set_at(self.changed_configs(TOPIC, [topic])[topic], TOPIC_SOURCE)

    def set_configs(self, topic: str | None, changes: Mapping[str, str | None]) -> None:
        """Change the configs of a topic, or those of the whole cluster."""
        raise_first(self.alter_configs(BROKER if topic is None else TOPIC, {topic or "": changes}, validate_only=False))

    def alter_group_configs(self, group: str, changes: Mapping[str, str | None]) -> None:
        """Change the configs of a group, which need not exist."""
        raise_first(self.alter_configs(GROUP, {group: changes}, validate_only=False))

    def changed_configs(self, kind: int, names: Iterable[str]) -> dict[str, dict[str, Config]]:
        """The configs of many topics or groups that do not have their built-in defaults.

        :raises ClientError: the request for one is refused.
        """
        rows = {name: {"resource_type": kind, "resource_name": name, "configuration_keys": None} for name in names}
        found, other_fields = {}, {"include_synonyms": False}
        what = "reading the configs of the cluster" if kind == BROKER else "reading the configs of"
        for name, outcome in self._send_rows(DESCRIBE_CONFIGS, "resources", rows, other_fields, what):
            if isinstance(outcome, ClientError):
                raise outcome
            changed = (row for row in outcome["configs"] if row["config_source"] != DEFAULT_SOURCE)
            found[name] = parse_configs(kind, changed)
        return found

    def create_topics(
        self, topics: Mapping[str, tuple[int, int, Mapping[str, str]]], validate_only: bool
    ) -> dict[str, ClientError]:
        """Create topics with these partition counts, replication factors and configs, and return the refusals.

        One request spreads the leaders of its topics over the nodes. A topic that exists is no refusal, because that is
        also the response to a retry.
        """
        rows = {
            name: {
                "name": name,
                "num_partitions": partitions,
                "replication_factor": replicas,
                "assignments": [],
                "configs": [{"name": key, "value": value} for key, value in configs.items()],
            }
            for name, (partitions, replicas, configs) in topics.items()
        }
        refusals = self._change_rows(CREATE_TOPICS, "topics", rows, validate_only, "creating the topic")
        return {name: error for name, error in refusals.items() if validate_only or not isinstance(error, TopicExists)}

    def add_partitions(self, totals: Mapping[str, int], validate_only: bool) -> dict[str, ClientError]:
        """Raise the partition counts of topics, and return the refusals."""
        rows = {name: {"name": name, "count": total, "assignments": None} for name, total in totals.items()}
        return self._change_rows(CREATE_PARTITIONS, "topics", rows, validate_only, "adding partitions to")

    def alter_configs(
        self, kind: int, changes: Mapping[str, Mapping[str, str | None]], validate_only: bool
    ) -> dict[str, ClientError]:
        """Change the configs of many topics or groups, each atomically, and return the refusals."""
        rows = {
            name: {"resource_type": kind, "resource_name": name, "configs": config_edits(edits)}
            for name, edits in changes.items()
        }
        what = "changing the configs of the cluster" if kind == BROKER else "changing the configs of"
        return self._change_rows(ALTER_CONFIGS, "resources", rows, validate_only, what)

    def _change_rows(
        self, api_key: ApiKey[Any, Any], field: str, rows: Mapping[str, MessageRow], validate_only: bool, what: str
    ) -> dict[str, ClientError]:
        other_fields = {"validate_only": validate_only, "timeout_ms": int(self._core.settings.request_timeout * 1000)}
        outcomes = self._send_rows(api_key, field, rows, other_fields, what)
        return {name: outcome for name, outcome in outcomes if isinstance(outcome, ClientError)}

    def _send_rows(
        self, api_key: ApiKey[Any, Any], field: str, rows: Mapping[str, MessageRow], other_fields: MessageRow, what: str
    ) -> Iterator[tuple[str, MessageRow | ClientError]]:
        for request_rows in _requests(rows):
            yield from self._run(
                partial(send_rows, self._core.cluster, api_key, field, request_rows, other_fields, what)
            ).items()

    def set_node_configs(self, node: int, changes: Mapping[str, str]) -> None:
        """Set the configs of one node. Only that node accepts the request."""
        cluster = self._core.cluster
        what = f"changing the configs of node {node}"
        resource: bodies.IncrementalAlterConfigsRequestResources = {
            "resource_type": BROKER,
            "resource_name": str(node),
            "configs": config_edits(changes),
        }
        body: bodies.IncrementalAlterConfigsRequest = {"resources": [resource], "validate_only": False}

        async def request(deadline: float) -> None:
            (row,) = (await cluster.node(node).call(ALTER_CONFIGS, body, cluster.timeout(deadline))).body["responses"]
            if row["error_code"]:
                raise from_kafka(row["error_code"], f"{what}: {row['error_message'] or ''}")

        self._run(lambda deadline: cluster.retried(what, lambda: request(deadline), deadline))

    def hides_topics(self, denied: Iterable[str]) -> bool:
        """Whether ACLs forbid this user to describe some topics. `denied` has the names of the ACLs that deny."""
        return self._run(lambda deadline: is_hiding(self._core.cluster, "topics", deadline, denied))

    def may_hide_groups(self) -> bool:
        """Whether this user lacks DESCRIBE on the cluster, and on some groups, which listings then leave out."""
        try:
            self.client.acls()  # it needs the same permission
        except ClientError as error:
            if error.kafka_code == CLUSTER_AUTHORIZATION_FAILED:
                return self._run(lambda deadline: is_hiding(self._core.cluster, "groups", deadline))
        return False

    def configured_groups(self) -> list[str] | None:
        """The groups that have configs, whether they exist or not. None: the cluster cannot list them (KIP-1142)."""
        return self._run(self._core.groups.with_configs)


def _requests(rows: Mapping[str, MessageRow]) -> Iterator[dict[str, MessageRow]]:
    """Divide rows into requests. A row that creates partitions counts once for each of them."""
    request, size = dict[str, MessageRow](), 0
    for name, row in rows.items():
        weight = max(1, row.get("num_partitions") or row.get("count") or 1)
        if request and (len(request) == ROWS_PER_REQUEST or size + weight > PARTITIONS_PER_REQUEST):
            yield request
            request, size = {}, 0
        request[name], size = row, size + weight
    if request:
        yield request


async def _sleep(loop: Loop, seconds: float) -> None:
    await loop.sleep(seconds)
