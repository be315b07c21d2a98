"""Metadata and DescribeTopicPartitions: nodes, topics and leaders, with automatic topic creation (gotchas 32, 33).

A response can list 10,000 topics or partitions. It is built in slices over several reactor turns (`process/turns.py`),
from rows that are cached in encoded form (`TopicMetadataCache`).
"""

from dataclasses import dataclass
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred

from nebula import wire
from nebula.broker.control.cluster_listener import ClusterListener
from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.identity import Identity
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.partition_servers import NO_ID, PartitionServers
from nebula.broker.kafka.refusals import CloseConnection
from nebula.broker.kafka.rows import MAX_BYTES
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.security.clients.authorizer import NOT_ASKED, Authorizer
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.topics import BadTopicName, Topic, validate_name
from nebula.model import Buffer, GroupID, TopicPartition
from nebula.records.schedules import target_of
from nebula.wire import bodies, errors

TOPIC_IDS_SINCE = 12
"""The first version that accepts topic IDs."""
MAX_ELECTION_WAIT_S = 0.25
"""How long a response waits for an election. It delays later responses on the same connection."""
MAX_CREATION_WAIT_S = 1.0
"""How long a response waits for an automatically created topic. The client can do nothing else meanwhile."""
MAX_START_WAIT_S = 1.0
"""How long a response waits for a newly started node to load the cluster's metadata."""
EMPTY_RESPONSE: bodies.MetadataResponse = {"brokers": [], "controller_id": -1, "topics": []}
"""A response without brokers. librdkafka never asks again after it, so a starting node sends it only to
`CLIENTS_THAT_FAIL_OVER`."""
CLIENTS_THAT_FAIL_OVER = ("nebula",)
"""Clients that ignore an empty response, ask the node why it is waiting (DescribeCluster), and try another node."""
CLIENTS_THAT_SKIP_INTERNAL = ("nebula", "kafka-python")
"""Clients to which a schedule topic is not reported as internal. kafka-python would refuse to produce to it."""
WantedTopic = tuple[str | None, bytes | None]
"""A topic's name or ID."""


class _MetadataResponse:
    """Builds the response to one Metadata request."""

    def __init__(self, api: MetadataApi, body: bodies.MetadataRequest, version: int, caller: Caller) -> None:
        self._api = api
        self._body = body
        self._caller = caller
        self._topic_metadata = api.topic_metadata
        self._pace = Pace(api.turns)
        self._version = version
        self._includes_operations = bool(body.get("include_topic_authorized_operations"))
        self._cluster_operations = NOT_ASKED
        if body.get("include_cluster_authorized_operations"):
            self._cluster_operations = api.authorizer.allowed(caller, Resource.CLUSTER)
        self._row_count = self._size = 0
        self._data: list[Buffer] = []
        self._topic_metadata.fresh()

    async def all_topics(self) -> bodies.MetadataResponse | None:
        """List all topics, creating none. Topics that are deleted meanwhile are skipped.

        A possibly incomplete list is never returned, because clients would treat a missing topic as deleted.
        """
        cluster = self._api.cluster
        await self._wait_for_metadata()
        if not cluster.caught_up:
            return self._response_without_metadata()
        for name in sorted(cluster.state.topics.topics):
            topic = cluster.topic(name)
            if topic is not None and _is_listed(topic, self._caller) and self._may(Operation.DESCRIBE, name):
                await self._add(topic)
            elif self._api.authorizer.enabled:
                await self._spend(LOOKUP_UNITS)
        return self._finish()

    async def named(self, topics: list[bodies.MetadataRequestTopics]) -> bodies.MetadataResponse | None:
        """Describe the named topics, after creating missing ones and waiting briefly if that improves the response."""
        requested = list(dict.fromkeys(map(_wanted_topic, topics)))
        await self._wait_for_metadata()
        refused = await self._refused(requested)
        seen = [want for want in requested if want not in refused]
        creating = await self._create(seen)
        await self._wait_for_pending(seen, creating)
        for name, topic_id in requested:
            topic = self._api.cluster.topic(name, topic_id)
            if topic is not None and (name, topic_id) not in refused:
                await self._add(topic)
                continue
            row = self._api.missing_row(name, topic_id)
            if (name, topic_id) in refused:
                row["error_code"] = errors.TOPIC_AUTHORIZATION_FAILED
            else:
                row["topic_authorized_operations"] = self._operations(name or "")
            self._append_row(wire.encode_rows(METADATA, self._version, "topics", [row]).data)
            await self._spend(PARTITION_UNITS)
        self._refuse_if_isolated(requested)
        return self._finish()

    def _refuse_if_isolated(self, requested: list[WantedTopic]) -> None:
        """Clients keep asking a broker that responds, although the other nodes may know the topics and
        leaders that it lacks."""
        cluster = self._api.cluster

        def is_led_here(topic: Topic | None) -> bool:
            return topic is not None and all(
                cluster.leader(each.group)[0] == cluster.me.node for each in topic.partitions
            )

        if cluster.is_isolated and not all(is_led_here(cluster.topic(*want)) for want in requested):
            self._caller.connection.end_soon()

    # ── authorization ───────────────────────────────────────────────────────────────────────────────────────────────

    def _may(self, operation: Operation, name: str) -> bool:
        return self._api.authorizer.may(self._caller, operation, Resource.TOPIC, name)

    def _operations(self, name: str) -> int:
        if not self._includes_operations:
            return NOT_ASKED
        return self._api.authorizer.allowed(self._caller, Resource.TOPIC, name)

    async def _refused(self, requested: list[WantedTopic]) -> set[WantedTopic]:
        """The topics that the caller may not describe, and the missing ones that it may not create.

        An unknown topic ID is not denied, since it reveals nothing about any topic.
        """
        refused = set[WantedTopic]()
        if not self._api.authorizer.enabled:
            return refused
        creates = self._creates and not self._api.authorizer.may(
            self._caller, Operation.CREATE, Resource.CLUSTER, CLUSTER_NAME
        )
        for want in requested:
            topic = self._api.cluster.topic(*want)
            name = topic.name if topic is not None else want[0]
            lacks = None
            if name is not None and not self._may(Operation.DESCRIBE, name):
                lacks = Operation.DESCRIBE
            elif name is not None and topic is None and self._lacks_write_to_create(name):
                lacks = Operation.WRITE
            elif name is not None and topic is None and creates and not self._may(Operation.CREATE, name):
                lacks = None if self._api.cluster.topic(target_of(name)) else Operation.CREATE
            if name is not None and lacks is not None:
                refused.add(want)
                self._api.authorizer.denied(self._caller, lacks, Resource.TOPIC, name)
            await self._spend(PARTITION_UNITS)
        return refused

    def _lacks_write_to_create(self, name: str) -> bool:
        """Whether the request is to create a schedule topic, for a caller that may not schedule records."""
        allows_creation = self._body.get("allow_auto_topic_creation", True)
        return bool(allows_creation and target_of(name)) and not self._may(Operation.WRITE, name)

    # ── slices ──────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _spend(self, units: int) -> None:
        if self._pace.spend(units):
            await self._pace.rest()
            self._topic_metadata.fresh()

    async def _add(self, topic: Topic) -> None:
        is_tagged = topic.holds_schedules and self._caller.connection.software in CLIENTS_THAT_SKIP_INTERNAL
        form = MetadataForm(self._version, self._operations(topic.name), is_tagged)
        row = self._topic_metadata.row(topic, form)
        while not row.data:
            await self._spend(self._topic_metadata.encode_more(row, topic, form, self._pace.left))
        self._append_row([row.data])
        await self._spend(LOOKUP_UNITS)

    def _append_row(self, data: list[Buffer]) -> None:
        self._row_count += 1
        self._size += sum(map(len, data))
        if self._size > MAX_BYTES:
            raise CloseConnection
        self._data += data

    def _response_without_metadata(self) -> bodies.MetadataResponse | None:
        """The response of a node that has no cluster metadata yet. A Kafka broker would not be listening yet, so most
        clients are disconnected instead, and retry here or on another node.
        """
        if self._fails_over:
            return EMPTY_RESPONSE
        self._caller.connection.end()
        return None

    @property
    def _fails_over(self) -> bool:
        return self._caller.connection.software in CLIENTS_THAT_FAIL_OVER

    def _finish(self) -> bodies.MetadataResponse | None:
        nodes = self._api.partitions.brokers(self._caller)
        if not nodes and not self._fails_over:
            return self._response_without_metadata()
        topics: Any = wire.Encoded(self._row_count, self._data)  # stands for the list of them
        return {
            "brokers": nodes,
            "cluster_id": self._api.identity.cluster or None,
            "controller_id": self._api.cluster.controller_id if self._fails_over else self._api.controller_among(nodes),
            "topics": topics,
            "cluster_authorized_operations": self._cluster_operations,
        }

    # ── waiting ─────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _wait_for_metadata(self) -> None:
        """Wait briefly until this node has all metadata that the client may already have seen."""
        cluster = self._api.cluster
        await cluster.wait_for_seen_topics()
        if not cluster.caught_up and (cluster.formed or not self._fails_over):
            await cluster.wait_until(lambda: cluster.caught_up, MAX_START_WAIT_S)
        self._topic_metadata.fresh()

    @property
    def _creates(self) -> bool:
        """Whether this request automatically creates missing topics."""
        return bool(self._body.get("allow_auto_topic_creation", True)) and self._api.authorizer.auto_create

    async def _create(self, requested: list[WantedTopic]) -> bool:
        """Start creating the missing topics. Return whether any is being created."""
        creating, creates = False, self._creates
        for name, topic_id in requested if self._body.get("allow_auto_topic_creation", True) else ():
            if name is not None and target_of(name):
                if self._may(Operation.WRITE, name):
                    self._api.topics.first_schedule(name, creates)
                creating = name in self._api.topics.creating or creating
            elif creates:
                creating = self._api.create_used(name, topic_id) or creating
            else:
                continue
            await self._spend(PARTITION_UNITS)
        return creating

    async def _wait_for_pending(self, requested: list[WantedTopic], creating: bool) -> None:
        """Wait briefly for pending topic creations and elections that would improve the response."""
        cluster, being_created, leaderless = self._api.cluster, list[WantedTopic](), list[GroupID]()
        for want in requested:
            topic = cluster.topic(*want)
            if topic is not None:
                leaderless += await self._leaderless_groups(topic)
            elif want[0] in self._api.topics.creating:
                being_created.append(want)
            await self._spend(LOOKUP_UNITS)

        def settled() -> bool:
            """Checked whenever a leader changes. Stops at the first topic or partition that is not ready."""
            while being_created and (
                (topic := cluster.topic(*being_created[-1])) or being_created[-1][0] not in self._api.topics.creating
            ):
                leaderless.extend(info.group for info in (topic.partitions if topic is not None else ()))
                being_created.pop()
            while leaderless and not (cluster.partition(leaderless[-1]) and cluster.unled_lately(leaderless[-1])):
                leaderless.pop()
            return not (being_created or leaderless)

        if being_created or leaderless:
            await cluster.wait_until(settled, MAX_CREATION_WAIT_S if creating else MAX_ELECTION_WAIT_S)
            self._topic_metadata.fresh()

    async def _leaderless_groups(self, topic: Topic) -> list[GroupID]:
        """The topic's leaderless partitions that may have a leader shortly."""
        cluster, cached_topic, found = self._api.cluster, self._topic_metadata.cached(topic), list[GroupID]()
        if not cached_topic.led:
            for info in topic.partitions:
                if cluster.live_leader(info.group)[0] is None:
                    found.append(info.group)
                await self._spend(3 * LOOKUP_UNITS)
            cached_topic.led = not found  # if a leader has changed meanwhile, the cache has forgotten `cached_topic`
        return [group async for group in self._pace.through(found, 3 * LOOKUP_UNITS) if cluster.unled_lately(group)]


MAX_PARTITIONS = 2000
"""Kafka's max.request.partition.size.limit. A longer result continues at the response's cursor."""


@dataclass(eq=False, repr=False)
class MetadataApi:
    """Handles the APIs that locate topics and their leaders."""

    cluster: ClusterView
    replicas: Replicas
    partitions: PartitionServers
    authorizer: Authorizer
    topics: TopicCreation
    identity: Identity
    topic_metadata: TopicMetadataCache
    turns: Turns

    def metadata(
        self, body: bodies.MetadataRequest, version: int, caller: Caller
    ) -> bodies.MetadataResponse | Deferred[bodies.MetadataResponse | None]:
        """Handle Metadata. A null list of topics, or an empty one in version 0, requests all topics.

        The response waits briefly for named topics that are being created, or whose leader has just failed.
        """
        wanted = body["topics"]
        if wanted is None or (version == 0 and not wanted):
            return Deferred.fromCoroutine(_MetadataResponse(self, body, version, caller).all_topics())
        if version < TOPIC_IDS_SINCE and any(
            row.get("name") is None or row.get("topic_id", NO_ID) != NO_ID for row in wanted
        ):
            return _refused(wanted)
        return Deferred.fromCoroutine(_MetadataResponse(self, body, version, caller).named(wanted))

    def controller_among(self, nodes: list[bodies.MetadataResponseBrokers]) -> int:
        """The node to report as controller. While there is none, this node names itself and waits for a leader, because
        librdkafka would not ask again for minutes. Kafka's brokers also name an arbitrary broker.
        """
        listed = {row["node_id"] for row in nodes}
        return next(
            (each for each in (self.cluster.controller_id, self.cluster.my_id) if each in listed), nodes[0]["node_id"]
        )

    def create_used(self, name: str | None, topic_id: bytes | None) -> bool:
        """Start creating a missing topic if its name is valid. Return whether it is being created."""
        if name is None or self.cluster.topic(name, topic_id) is not None:
            return False
        try:
            validate_name(name)
        except BadTopicName:
            return False
        self.topics.first_use(name)
        return name in self.topics.creating

    def missing_row(self, name: str | None, topic_id: bytes | None) -> bodies.MetadataResponseTopics:
        row: bodies.MetadataResponseTopics = {
            "name": name,
            "topic_id": topic_id or NO_ID,
            "is_internal": False,
            "partitions": [],
        }
        if name is None:
            return {**row, "error_code": self.partitions.unknown(errors.UNKNOWN_TOPIC_ID)}
        being_created = name in self.topics.creating
        return {**row, "error_code": errors.LEADER_NOT_AVAILABLE if being_created else self.partitions.no_topic(name)}

    async def describe_topic_partitions(
        self, body: bodies.DescribeTopicPartitionsRequest, version: int, caller: Caller
    ) -> bodies.DescribeTopicPartitionsResponse:
        """Handle DescribeTopicPartitions (KIP-966): topics in name order, up to the requested partition
        limit, with a cursor."""
        await self.cluster.wait_for_seen_topics()  # never older than another node's earlier response
        cursor = body["cursor"]
        asked = sorted({row["name"] for row in body["topics"]})
        first = cursor["topic_name"] if cursor is not None else ""
        if cursor is not None and (cursor["partition_index"] < 0 or (asked and first not in asked)):
            return {"topics": [_error_row(row["name"], errors.INVALID_REQUEST) for row in body["topics"]]}
        listed = (name for name, topic in self.cluster.state.topics.topics.items() if _is_listed(topic, caller))
        names = [name for name in asked or sorted(listed) if name >= first]
        left = max(1, min(body["response_partition_limit"], MAX_PARTITIONS))
        rows = TopicRows(self.cluster, self.replicas)
        topics: list[bodies.DescribeTopicPartitionsResponseTopics] = []
        for name in names:
            if left <= 0:
                return {"topics": topics, "next_cursor": {"topic_name": name, "partition_index": 0}}
            if not self.authorizer.may(caller, Operation.DESCRIBE, Resource.TOPIC, name):
                if asked:
                    self.authorizer.denied(caller, Operation.DESCRIBE, Resource.TOPIC, name)
                    topics.append(_error_row(name, errors.TOPIC_AUTHORIZATION_FAILED))
                continue
            topic, may = self.cluster.topic(name), self.authorizer.allowed(caller, Resource.TOPIC, name)
            if topic is None:
                if asked:
                    topics.append(
                        {**_error_row(name, self.partitions.no_topic(name)), "topic_authorized_operations": may}
                    )
                continue
            begin = cursor["partition_index"] if cursor is not None and name == first else 0
            end = min(len(topic.partitions), begin + left)
            partitions = [_with_eligible_replicas(rows.partition(topic, index)) for index in range(begin, end)]
            head = rows.head(topic)
            topics.append({**head, "partitions": partitions, "topic_authorized_operations": may})  # type: ignore[typeddict-unknown-key]
            if end < len(topic.partitions) and begin < end:
                return {"topics": topics, "next_cursor": {"topic_name": name, "partition_index": end}}
            left -= max(0, end - begin)
        return {"topics": topics, "next_cursor": None}


def _is_listed(topic: Topic, caller: Caller) -> bool:
    """Whether a list of all topics has this one. Kafka's clients match patterns against that list, some even its
    internal topics.
    """
    return not topic.holds_waiting_records or caller.connection.software == "nebula"


def _refused(wanted: list[bodies.MetadataRequestTopics]) -> bodies.MetadataResponse:
    """The error response for topic IDs or null names, which need version 12 (KAFKA-12394)."""
    rows: list[bodies.MetadataResponseTopics] = [
        {
            "error_code": errors.INVALID_REQUEST,
            "name": want.get("name"),
            "topic_id": want.get("topic_id", NO_ID),
            "partitions": [],
        }
        for want in wanted
    ]
    return {**EMPTY_RESPONSE, "topics": rows}


def _wanted_topic(row: bodies.MetadataRequestTopics) -> WantedTopic:
    topic_id = row.get("topic_id", NO_ID)
    return (row.get("name") if topic_id == NO_ID else None), topic_id


def _error_row(name: str, code: int) -> bodies.DescribeTopicPartitionsResponseTopics:
    return {
        "name": name,
        "error_code": code,
        "topic_id": NO_ID,
        "is_internal": False,
        "partitions": [],
        "topic_authorized_operations": NOT_ASKED,
    }


def _with_eligible_replicas(row: bodies.MetadataResponsePartitions) -> bodies.DescribeTopicPartitionsResponsePartitions:
    """Add KIP-966's lists of eligible replicas.
    They are empty, since Raft elects only voters that have all committed records."""
    return {**row, "eligible_leader_replicas": [], "last_known_elr": []}


# A cache of each topic's encoded metadata.
#
# Rules:
#
# 1. The cluster view reports every change that affects a row: a new leader or term (local or remote), new voters, a
#    replica opened or closed. A replaced topic is detected by its identity.
# 2. Every row depends on which nodes are up, which have disk space, and the node IDs: `fresh`, called once per slice,
#    clears the cache if these change.
# 3. Encoding a topic may take several slices, and any request continues where the last one stopped. So many
#    simultaneous requests, as after a leader failure, share one encoding. An entry that is invalidated meanwhile is
#    finished only for the requests already waiting for it.

METADATA = wire.NUMBERS["Metadata"]
MAX_CACHE_BYTES = 32 << 20
"""The cache size in bytes: enough for 10,000 topics in a few versions.
When full, the cache is cleared and refills on demand."""
PARTITION_UNITS, LOOKUP_UNITS = 10, 1
"""Work units (see `process/turns.py`) for building and encoding a partition's row,
and for a cache hit or a leader lookup."""


class MetadataForm(NamedTuple):
    """The encoding of a topic's row that a client has requested."""

    version: int
    operations: int
    """The authorized operations to report."""
    is_tagged: bool = False
    """Whether a schedule topic has the tagged field `holds_schedules` in the place of `is_internal`, for
    `CLIENTS_THAT_SKIP_INTERNAL`."""


class CachedTopicRow:
    """One topic's row in one encoding, complete or partial."""

    __slots__ = ("_at", "_parts", "data")

    def __init__(self) -> None:
        self.data = b""
        """The encoded bytes; empty until the encoding is complete."""
        self._at = 0
        self._parts: list[Buffer] = []

    def encode_more(self, topic: Topic, form: MetadataForm, rows: TopicRows, limit: int) -> int:
        """Encode at most `limit` more partitions, and return the number encoded."""
        first, end = self._at, min(len(topic.partitions), self._at + limit)
        chunk = [rows.partition(topic, index) for index in range(first, end)]
        self._parts += wire.encode_rows(METADATA, form.version, "topics.partitions", chunk).data
        self._at = end
        if end == len(topic.partitions):
            partitions: Any = wire.Encoded(end, self._parts)  # stands for the list of them
            head = rows.head(topic) | {"partitions": partitions, "topic_authorized_operations": form.operations}
            if form.is_tagged:
                head.update({"is_internal": False, "holds_schedules": True})
            self.data = b"".join(wire.encode_rows(METADATA, form.version, "topics", [head]).data)
            self._parts = []
        return end - first


class CachedTopic:
    """The cache entry of one topic: its leadership status and its rows."""

    __slots__ = ("led", "rows", "topic")

    def __init__(self, topic: Topic) -> None:
        self.topic = topic
        self.rows: dict[MetadataForm, CachedTopicRow] = {}
        self.led = False
        """Whether every partition is known to have a reachable leader."""


class TopicMetadataCache(ClusterListener):
    """Caches the encoded metadata of each topic on one node."""

    def __init__(self, cluster: ClusterView, replicas: Replicas) -> None:
        self._cluster, self._replicas = cluster, replicas
        self._topics: dict[str, CachedTopic] = {}
        self._rows: TopicRows | None = None
        self._bytes = 0
        self.encoded = 0
        """The number of topic rows encoded so far. Tests read it."""
        cluster.listen(self)

    def topic_changed(self, name: str) -> None:
        removed = self._topics.pop(name, None)
        if removed is not None:
            self._bytes -= sum(len(row.data) for row in removed.rows.values())

    def restored(self) -> None:
        self._topics.clear()
        self._bytes = 0

    def fresh(self) -> None:
        """Clear the cache if nodes have come, gone, changed IDs or filled their disks."""
        rows, before = TopicRows(self._cluster, self._replicas), self._rows
        if before is None or (rows.up, rows.ids, rows.full) != (before.up, before.ids, before.full):
            self._rows = rows
            self.restored()

    def cached(self, topic: Topic) -> CachedTopic:
        """The topic's entry in the cache; a new one if the topic has changed."""
        found = self._topics.get(topic.name)
        if found is not None and found.topic is topic:
            return found
        self.topic_changed(topic.name)
        created = self._topics[topic.name] = CachedTopic(topic)
        return created

    def row(self, topic: Topic, form: MetadataForm) -> CachedTopicRow:
        """The topic's row, which may still be incomplete."""
        cached_topic = self.cached(topic)
        row = cached_topic.rows.get(form)
        if row is None:
            row = cached_topic.rows[form] = CachedTopicRow()
        return row

    def encode_more(self, row: CachedTopicRow, topic: Topic, form: MetadataForm, units: int) -> int:
        """Encode more of a row: at least one partition, and about `units` of work. Return the units used."""
        assert self._rows is not None
        count = row.encode_more(topic, form, self._rows, max(1, units // PARTITION_UNITS))
        if row.data:
            self.encoded += 1
            self._keep(topic, row)
        return PARTITION_UNITS * (1 + count)

    def _keep(self, topic: Topic, row: CachedTopicRow) -> None:
        cached_topic = self._topics.get(topic.name)
        if cached_topic is None or row not in cached_topic.rows.values():
            return  # forgotten meanwhile
        self._bytes += len(row.data)
        if self._bytes > MAX_CACHE_BYTES:
            self.restored()


class TopicRows:
    """The rows of topics and partitions in Metadata and DescribeTopicPartitions.

    The rows are built from a snapshot of the node IDs and of which nodes are up.
    """

    def __init__(self, cluster: ClusterView, replicas: Replicas) -> None:
        self._view = cluster
        self.ids = {name: info.node_id for name, info in cluster.state.nodes.items()}
        self.up = cluster.up()
        """The reachable nodes, with their current disks."""
        self.full = cluster.unwritable_disks()
        self._local_replicas = replicas.by_name

    def head(self, topic: Topic) -> bodies.MetadataResponseTopics:
        """The topic's own fields."""
        return {
            "error_code": 0,
            "name": topic.name,
            "topic_id": bytes.fromhex(topic.topic_id),
            "is_internal": topic.is_internal,
            "partitions": [],
        }

    def partition(self, topic: Topic, index: int) -> bodies.MetadataResponsePartitions:
        """Describe one partition. A follower counts as in sync if, as far as this node knows, it is up with its voting
        disk and has free space.
        """
        info, ids, up = topic.partitions[index], self.ids, self.up
        leader, term = self._view.live_leader(info.group)
        replicas = [ids.get(name, -1) for name in info.listed]
        local_replica = self._local_replicas.get(TopicPartition(topic.name, index))
        full_followers = self.full - {leader}
        if local_replica is None:
            isr = [ids.get(name, -1) for name in info.replicas if name in up and name not in full_followers]
        else:
            voting = {voter.node for voter in local_replica.members.voters if up.get(voter.node) == voter.incarnation}
            isr = [ids.get(name, -1) for name in info.listed if name in voting - full_followers]
        return {
            "error_code": 0 if leader else errors.LEADER_NOT_AVAILABLE,
            "partition_index": index,
            "leader_id": ids.get(leader, -1) if leader else -1,
            "leader_epoch": term if leader else -1,
            "replica_nodes": replicas,
            "isr_nodes": isr,
            "offline_replicas": [ids.get(name, -1) for name in info.listed if name not in up],
        }
