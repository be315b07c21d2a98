"""The admin requests for topics, configs, replicas and quotas."""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, TypedDict

from nebula.client.core.administration.operations import build_request, parse_result, send_operation
from nebula.client.core.connections import apis
from nebula.client.core.connections.apis import ApiKey, Body
from nebula.client.core.connections.cluster import Cluster, KnownTopic, NotRetried
from nebula.client.core.connections.connection import Connection
from nebula.client.core.connections.network import Address
from nebula.client.core.consuming.offsets import EARLIEST, LATEST, list_offsets
from nebula.client.core.field_texts import fields_in_help
from nebula.client.core.values import setting_text
from nebula.errors.client import (
    ClientError,
    ConnectionLost,
    TimedOut,
    from_kafka,
)
from nebula.model import TopicPartition
from nebula.records.schedules import target_of
from nebula.wire import errors
from nebula.wire.queue_restrictions import PAUSED_UNTIL

if TYPE_CHECKING:
    from nebula.wire import bodies

TOPIC, BROKER, GROUP = 2, 4, 32
"""Kinds of resources that have configs."""
SET, DELETE, APPEND = 0, 1, 2
TOPIC_SOURCE, NODE_SOURCE, CLUSTER_SOURCE, DEFAULT_SOURCE, GROUP_SOURCE = 1, 2, 3, 5, 8
"""Kafka's numbers for the places where a config can be set."""
OWN_SOURCES = {TOPIC: (TOPIC_SOURCE,), BROKER: (NODE_SOURCE, CLUSTER_SOURCE), GROUP: (GROUP_SOURCE,)}
"""For each kind of resource, the sources of the values that it does not inherit."""
OFFSETS_TIMEOUT_S = 3.0
"""Seconds that a description waits for a partition's first and last offset: a little longer than an election.
Then they are unknown."""
MISSING_TOPIC_RETRY_S = 0.3
"""Seconds before retrying for a topic that seems not to exist.
The responding node may not know yet that it was created."""


@fields_in_help
class PartitionInfo(NamedTuple):
    """One partition."""

    partition: int
    """The partition number."""
    leader: int
    """Node id; -1 if there is no leader."""
    term: int
    """The number of the election that the leader has won; -1 if it is not known."""
    replicas: list[int]
    """Ids of the nodes that have it."""
    in_step: list[int]
    """Ids of the in-sync replicas; also available as `isr`."""
    low: int
    """The first offset that the partition holds; -1 if it is not known."""
    high: int
    """The end: the offset after the last committed record; -1 if it is not known."""

    @property
    def isr(self) -> list[int]:
        """Ids of the in-sync replicas."""
        return self.in_step


@fields_in_help
class TopicInfo(NamedTuple):
    """One topic."""

    name: str
    """The topic name."""
    id: bytes
    """The 16-byte topic ID. It changes if the topic is deleted and created again."""
    internal: bool
    """Whether this is one of the cluster's internal topics."""
    partitions: list[PartitionInfo]
    """The topic's partitions, in order."""


@fields_in_help
class Config(NamedTuple):
    """One config of a topic, a group or a node."""

    name: str
    """The config name."""
    value: str | None
    """The value; None if it is secret."""
    default: bool
    """Whether the value is inherited, and not set on this topic, group or node."""
    read_only: bool
    """Clients cannot set it."""
    source: int
    """The value's source, by Kafka's number: 1 the topic, 2 the node, 3 the cluster, 4 the node's file, 5 the default,
    8 the group."""


class TopicCalls:
    """The admin requests for topics."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def describe(self, name: str, deadline: float, offsets: bool = True) -> TopicInfo:
        """A topic's partitions, with first and last offsets if `offsets`.

        :raises NoSuchTopic: there is none of this name.
        """
        known = await self._existing(name, deadline, "READ")
        return (await self._described({name: known}, deadline, offsets))[0]

    async def _existing(self, name: str, deadline: float, operation: str) -> KnownTopic:
        """The current metadata of a topic. An authorization error names `operation`."""
        cluster = self._cluster
        for attempt in range(2):
            await cluster.retried("describing a topic", lambda: cluster.refresh([name]), deadline)
            known = cluster.metadata.topics.get(name)
            if known is not None and not known.error:
                break
            code = known.error if known is not None else errors.UNKNOWN_TOPIC_OR_PARTITION
            if attempt or code != errors.UNKNOWN_TOPIC_OR_PARTITION:
                raise cluster.refusal(code, f"topic {name!r} on {cluster.where()}", operation, "TOPIC", name)
            await cluster.loop.sleep(MISSING_TOPIC_RETRY_S)
        assert known is not None
        return known

    async def describe_many(
        self, names: Iterable[str] | None, deadline: float, internal: bool, offsets: bool
    ) -> list[TopicInfo]:
        """Describe the named topics that exist, or all if `names` is None.

        This takes one Metadata request, and two requests to each node for the offsets.
        """
        cluster = self._cluster
        await cluster.retried("describing topics", lambda: cluster.refresh(None), deadline)
        wanted = None if names is None else {*names}
        known = {
            name: topic
            for name, topic in sorted(cluster.metadata.topics.items())
            if not topic.error and (name in wanted if wanted is not None else internal or not topic.internal)
        }
        return await self._described(known, deadline, offsets)

    async def _described(self, known: Mapping[str, KnownTopic], deadline: float, offsets: bool) -> list[TopicInfo]:
        partitions = {
            name: [TopicPartition(name, index) for index in range(len(topic.leaders))] for name, topic in known.items()
        }
        led = [tp for name, topic in known.items() for tp in partitions[name] if topic.leaders[tp.partition] >= 0]
        low, high = (await self.ends(led, deadline)) if offsets and led else ({}, {})
        return [
            TopicInfo(
                name,
                topic.id,
                topic.internal,
                [
                    PartitionInfo(
                        tp.partition,
                        topic.leaders[tp.partition],
                        topic.terms[tp.partition],
                        topic.replicas[tp.partition],
                        topic.isr[tp.partition],
                        low.get(tp, -1),
                        high.get(tp, -1),
                    )
                    for tp in partitions[name]
                ],
            )
            for name, topic in known.items()
        ]

    async def ends(
        self, partitions: list[TopicPartition], deadline: float
    ) -> tuple[dict[TopicPartition, int], dict[TopicPartition, int]]:
        """The start and end offsets of the partitions whose leaders respond in time.

        The leaders are asked concurrently, so that one that hangs does not use up the time of the others.
        """
        found: list[dict[TopicPartition, tuple[int, int]]] = [{}, {}]
        deadline = min(deadline, self._cluster.loop.now + OFFSETS_TIMEOUT_S)
        by_leader: dict[int, list[TopicPartition]] = {}
        for tp in partitions:
            by_leader.setdefault(self._cluster.metadata.leader(tp), []).append(tp)

        async def ask(led: list[TopicPartition]) -> None:
            try:
                for offsets, end in zip(found, (EARLIEST, LATEST), strict=True):
                    await list_offsets(self._cluster, dict.fromkeys(led, end), deadline, 0, offsets)
            except ClientError as error:
                if not error.retriable:
                    raise

        for task in [self._cluster.loop.spawn(ask(led)) for led in by_leader.values()]:
            await task
        low, high = ({tp: offset for tp, (offset, _time) in offsets.items()} for offsets in found)
        return low, high

    async def create(
        self,
        name: str,
        deadline: float,
        partitions: int = -1,
        replicas: int = -1,
        configs: Mapping[str, Any] | None = None,
        dry: bool = False,
    ) -> None:
        """Create a topic, and return when it can be used. With `dry`, only validate the request.

        :raises TopicExists: it exists.
        :raises InvalidTopic: its name is not valid.
        """
        row: bodies.CreateTopicsRequestTopics = {
            "name": name,
            "num_partitions": partitions,
            "replication_factor": replicas,
            "assignments": [],
            "configs": [
                {"name": key, "value": setting_text(value)}
                for key, value in (configs or {}).items()
                if value is not None
            ],
        }
        body: bodies.CreateTopicsRequest = {
            "topics": [row],
            "timeout_ms": self._timeout_ms(deadline),
            "validate_only": dry,
        }
        already_created = None if dry else errors.TOPIC_ALREADY_EXISTS
        await self.change(apis.CREATE_TOPICS, body, f"creating topic {name!r}", deadline, already_created)
        if dry:
            return
        self._cluster.metadata.topics.pop(name, None)  # the cached metadata may describe a deleted topic of that name
        await self._cluster.topic(name, deadline)

    async def delete(self, name: str, deadline: float, topic_id: bytes = b"") -> None:
        """Delete a topic with all its records. :raises NoSuchTopic: there is none of this name, or with `topic_id`."""
        # A schedule topic may have gone with its target, and the broker then accepts its name.
        if not topic_id and not (target_of(name) and await self._cluster.missing_topics([name], deadline)):
            topic_id = (await self._existing(name, deadline, "DELETE")).id
        # By its ID, so that a request which arrives late does not delete a later topic of this name.
        row: bodies.DeleteTopicsRequestTopics = (
            {"name": None, "topic_id": topic_id} if any(topic_id) else {"name": name, "topic_id": bytes(16)}
        )
        body: bodies.DeleteTopicsRequest = {
            "topic_names": [name],
            "topics": [row],
            "timeout_ms": self._timeout_ms(deadline),
        }
        already_deleted = errors.UNKNOWN_TOPIC_OR_PARTITION
        await self.change(apis.DELETE_TOPICS, body, f"deleting topic {name!r}", deadline, already_deleted)
        self._cluster.metadata.topics.pop(name, None)

    async def add_partitions(self, name: str, total: int, deadline: float, dry: bool = False) -> None:
        """Add partitions until the topic has `total`.
        New records of a key may then go to another partition than before."""
        row: bodies.CreatePartitionsRequestTopics = {"name": name, "count": total, "assignments": None}
        body: bodies.CreatePartitionsRequest = {
            "topics": [row],
            "timeout_ms": self._timeout_ms(deadline),
            "validate_only": dry,
        }
        already_added = None if dry else errors.INVALID_PARTITIONS
        await self.change(apis.CREATE_PARTITIONS, body, f"adding partitions to {name!r}", deadline, already_added)
        await self._cluster.refresh([name])

    async def delete_records(self, tp: TopicPartition, before: int, deadline: float) -> int:
        """Delete the records below an offset (-1: all). Returns the offset at which the partition now begins."""
        part: bodies.DeleteRecordsRequestPartitions = {"partition_index": tp.partition, "offset": before}
        body: bodies.DeleteRecordsRequest = {
            "topics": [{"name": tp.topic, "partitions": [part]}],
            "timeout_ms": self._timeout_ms(deadline),
        }

        async def ask(connection: Connection) -> int:
            response = (await connection.call(apis.DELETE_RECORDS, body, self._cluster.timeout(deadline))).body
            row = response["topics"][0]["partitions"][0]
            if row["error_code"]:
                why = ": its topic is compacted, or is a mirror" if row["error_code"] == errors.POLICY_VIOLATION else ""
                raise self._cluster.refusal(
                    row["error_code"], f"deleting records of {tp}{why}", "DELETE", "TOPIC", tp.topic
                )
            return int(row["low_watermark"])

        # `leader_call` would wait until the deadline for a topic or a partition that does not exist.
        await self._cluster.topic(tp.topic, deadline)
        await self._cluster.leader(tp, deadline)
        return await self._cluster.leader_call(tp, ask, deadline)

    async def configs(self, name: str, deadline: float, kind: int = TOPIC) -> dict[str, Config]:
        """The configs of a topic (or of another `kind`), by their names.

        :raises NoSuchTopic: there is none of this name.
        """
        response = await self.change(
            apis.DESCRIBE_CONFIGS, _all_configs(kind, name), f"reading the configs of {name!r}", deadline
        )
        return parse_configs(kind, response["results"][0]["configs"])

    async def group_configs(self, name: str, deadline: float) -> dict[str, Config]:
        """The configs of a group, which need not exist."""
        found = (await self.configs(name, deadline, GROUP)).values()
        return {each.name: each for each in found if not each.read_only}

    async def alter_group_configs(self, name: str | None, changes: Mapping[str, Any], deadline: float) -> None:
        """Set configs of a group; without one, the cluster's defaults and bounds.

        :raises InvalidConfig: one is not valid.
        """
        if name is not None:
            return await self.alter_configs(name, changes, deadline, GROUP)
        named = {"group." + key.removeprefix("group."): value for key, value in changes.items()}
        return await self.alter_configs("", named, deadline, BROKER)

    async def extend_pause(self, group: str, until_ms: int, deadline: float) -> None:
        """Pause a queue until a time, unless it is paused for longer."""
        rows = [row | {"config_operation": APPEND} for row in config_edits({PAUSED_UNTIL: until_ms})]
        await self._edit_configs(group, rows, deadline, GROUP)

    async def node_configs(self, node: int, deadline: float, group: str | None = None) -> dict[str, Config]:
        """The configs of a node, or of a group, as that node reports them.

        :raises ClientError: it cannot be reached, or refuses.
        """
        cluster, what = self._cluster, f"reading the configs of node {node}"
        kind, name = (BROKER, str(node)) if group is None else (GROUP, group)
        body = _all_configs(kind, name)

        async def ask() -> bodies.DescribeConfigsResponseResults:
            await cluster.refresh([])
            response = await cluster.node(node).call(apis.DESCRIBE_CONFIGS, body, cluster.timeout(deadline))
            row = response.body["results"][0]
            if row["error_code"]:
                raise from_kafka(row["error_code"], f"{what}: {row['error_message'] or ''}")
            return row

        return parse_configs(kind, (await cluster.retried(what, ask, deadline))["configs"])

    async def report(self, path: str, deadline: float, node: int | None = None, topic: str = "") -> Any:
        """Fetch a console API response (`nebula.broker.admin.responses`) over the Kafka port; None if the broker
        is not Nebula.

        :param node: the node to ask; None for any node.
        :param topic: the report is about this topic, and needs permissions on it rather than on the cluster.
        """
        cluster, what = self._cluster, f"requesting {path}"
        request = build_request(path, (TOPIC, topic) if topic else (BROKER, "" if node is None else str(node)))

        async def ask() -> Any:
            row = await send_operation(cluster, request, deadline, node)
            if row["error_code"] == errors.UNKNOWN_TOPIC_OR_PARTITION:
                raise NotRetried(from_kafka(row["error_code"], f"topic {topic!r} on {cluster.where()}"))
            if row["error_code"]:
                raise from_kafka(row["error_code"], f"{what}: {row['error_message'] or ''}")
            return parse_result(row)

        try:
            return await cluster.retried(what, ask, deadline)
        except NotRetried as missing:
            raise missing.error from None

    async def order(self, node: int, name: str, value: str, deadline: float) -> None:
        """Run a Nebula operation that has no Kafka API on a node, without retries.

        :raises ClientError: the node refuses.
        """
        result = await send_operation(self._cluster, build_request(name, (BROKER, str(node)), value), deadline, node)
        if result["error_code"]:
            raise from_kafka(result["error_code"], result["error_message"] or name)

    async def alter_configs(
        self, name: str, changes: Mapping[str, Any], deadline: float, kind: int = TOPIC, dry: bool = False
    ) -> None:
        """Set configs; None resets one to its default.

        :raises InvalidConfig: a name is unknown, or a value is not valid.
        """
        await self._edit_configs(name, config_edits(changes), deadline, kind, dry)

    async def _edit_configs(
        self,
        name: str,
        rows: list[bodies.IncrementalAlterConfigsRequestConfigs],
        deadline: float,
        kind: int,
        dry: bool = False,
    ) -> None:
        body: bodies.IncrementalAlterConfigsRequest = {
            "resources": [{"resource_type": kind, "resource_name": name, "configs": rows}],
            "validate_only": dry,
        }
        await self.change(
            apis.ALTER_CONFIGS, body, f"changing the configs of {repr(name) if name else 'the cluster'}", deadline
        )

    # Each request is for one topic or node, so its response has one row.

    async def change[RequestT: Body, ResponseT: Body](
        self,
        api_key: ApiKey[RequestT, ResponseT],
        body: RequestT,
        what: str,
        deadline: float,
        already: int | None = None,
    ) -> ResponseT:
        """Send a request with retries, and raise the error of the response's only row.

        `already` is the error code for "already done". After a lost response, it means that the earlier attempt
        succeeded.
        """
        cluster, may_have_succeeded = self._cluster, False

        async def ask() -> ResponseT:
            nonlocal may_have_succeeded
            causes: dict[Address, ClientError] = {}
            try:
                response = (await cluster.any_node(api_key, body, deadline, causes=causes)).body
            finally:
                may_have_succeeded = may_have_succeeded or any(
                    isinstance(cause, ConnectionLost | TimedOut) for cause in causes.values()
                )
            row: Mapping[str, Any] = next(iter(apis.result_rows(response)), response)
            code = (
                errors.UNKNOWN_TOPIC_OR_PARTITION if row["error_code"] == errors.UNKNOWN_TOPIC_ID else row["error_code"]
            )
            may_have_succeeded = (
                may_have_succeeded or code == errors.REQUEST_TIMED_OUT
            )  # the controller changed meanwhile
            if code and not (may_have_succeeded and code == already):
                text = row.get("error_message")
                error = from_kafka(code, what + (f": {text}" if text else ""))
                raise error if error.retriable and code != errors.UNKNOWN_TOPIC_OR_PARTITION else NotRetried(error)
            return response

        try:
            return await cluster.retried(what, ask, deadline)
        except NotRetried as final:
            raise final.error from None

    def _timeout_ms(self, deadline: float) -> int:
        return int(self._cluster.timeout(deadline) * 1000)


def _all_configs(kind: int, name: str) -> bodies.DescribeConfigsRequest:
    """A DescribeConfigs request for all configs of one topic or node."""
    resource: bodies.DescribeConfigsRequestResources = {
        "resource_type": kind,
        "resource_name": name,
        "configuration_keys": None,
    }
    return {"resources": [resource], "include_synonyms": False}


def config_edits(changes: Mapping[str, Any]) -> list[bodies.IncrementalAlterConfigsRequestConfigs]:
    """The configs of an IncrementalAlterConfigs request. None resets one to its default."""
    return [
        {
            "name": key,
            "config_operation": DELETE if value is None else SET,
            "value": None if value is None else setting_text(value),
        }
        for key, value in changes.items()
    ]


def parse_configs(kind: int, rows: Iterable[bodies.DescribeConfigsResponseConfigs]) -> dict[str, Config]:
    """The configs of one resource in a DescribeConfigs response, by their names."""
    return {
        each["name"]: Config(
            each["name"],
            each["value"],
            each["config_source"] not in OWN_SOURCES[kind],
            each["read_only"],
            each["config_source"],
        )
        for each in rows
    }


# Partition reassignments, and the removal of nodes.

MOVES_PER_REQUEST = 200


@fields_in_help
class Moving(NamedTuple):
    """A partition whose replicas are on their way."""

    goal: list[int]
    """Ids of the nodes that shall have it."""
    adding: list[int]
    """Ids of the nodes that receive a new replica."""
    removing: list[int]
    """Ids of the nodes that lose their replica."""


async def reassign(cluster: Cluster, wanted: Mapping[TopicPartition, Sequence[int] | None], deadline: float) -> None:
    """Start partition reassignments; None cancels one. Returns without waiting for the data to be copied.

    :raises ClientError: a reassignment is invalid. The others may have been accepted.
    """
    rows = list(wanted.items())
    for first in range(0, len(rows), MOVES_PER_REQUEST):
        await _reassign(cluster, dict(rows[first : first + MOVES_PER_REQUEST]), deadline)


async def _reassign(cluster: Cluster, wanted: Mapping[TopicPartition, Sequence[int] | None], deadline: float) -> None:
    replicas = {tp: None if ids is None else list(ids) for tp, ids in wanted.items()}
    body: bodies.AlterPartitionReassignmentsRequest = {
        "timeout_ms": 30_000,
        "topics": [
            {"name": topic, "partitions": [{"partition_index": tp.partition, "replicas": replicas[tp]} for tp in tps]}
            for topic, tps in apis.by_topic(wanted)
        ],
    }

    async def ask() -> None:
        response = (await cluster.any_node(apis.ALTER_REASSIGNMENTS, body, deadline)).body
        _check(response, "moving replicas")
        for topic in response["responses"]:
            for row in topic["partitions"]:
                _check(row, f"moving {topic['name']}-{row['partition_index']}")

    await cluster.retried("moving replicas", ask, deadline)


async def list_reassignments(cluster: Cluster, deadline: float) -> dict[TopicPartition, Moving]:
    """The partition reassignments in progress."""

    async def ask() -> dict[TopicPartition, Moving]:
        request: bodies.ListPartitionReassignmentsRequest = {"timeout_ms": 30_000, "topics": None}
        response = (await cluster.any_node(apis.LIST_REASSIGNMENTS, request, deadline)).body
        _check(response, "listing reassignments")
        return {
            TopicPartition(topic["name"], row["partition_index"]): Moving(
                [node for node in row["replicas"] if node not in row["removing_replicas"]],
                row["adding_replicas"],
                row["removing_replicas"],
            )
            for topic in response["topics"]
            for row in topic["partitions"]
        }

    return await cluster.retried("listing reassignments", ask, deadline)


async def unregister(cluster: Cluster, node: int, deadline: float) -> None:
    """Remove a node from the cluster permanently. :raises ClientError: it is running, or still has replicas."""

    async def ask() -> None:
        request: bodies.UnregisterBrokerRequest = {"broker_id": node}
        response = (await cluster.any_node(apis.UNREGISTER_BROKER, request, deadline)).body
        _check(response, f"removing node {node}")

    await cluster.retried(f"removing node {node}", ask, deadline)


class ErrorRow(TypedDict, total=False):
    """The fields with which a response, or one of its rows, reports an error."""

    error_code: int
    error_message: str | None


def _check(row: ErrorRow, what: str) -> None:
    if row["error_code"]:
        raise from_kafka(row["error_code"], row.get("error_message") or what)


# Asks leaders which replicas of a partition vote, and which of them have everything that is committed.
#
# Only Nebula serves this for topic partitions; Apache Kafka serves it only for its metadata log.

CONTROLLER = TopicPartition("__cluster_metadata", 0)
"""The group that holds nodes, topics and configs, under Kafka's name for it."""
PARTITIONS_PER_REQUEST = 500
"""The maximum number of partitions per request, so that the node does not stall while it responds."""


@fields_in_help
class Quorum(NamedTuple):
    """A partition as its leader sees it."""

    voters: list[int]
    """Node ids. A node with a new disk is listed too, although it cannot vote yet."""
    in_step: list[int]
    """The voters that are connected, have the disk that votes, and have everything that is committed."""

    @property
    def isr(self) -> list[int]:
        """Ids of the in-sync replicas: the same as `in_step`."""
        return self.in_step

    @property
    def needed(self) -> int:
        """How many of the voters must run."""
        return len(self.voters) // 2 + 1


async def describe_quorums(
    cluster: Cluster, partitions: Iterable[TopicPartition], deadline: float
) -> dict[TopicPartition, Quorum]:
    """Query each leader for its partitions.
    Partitions without a leader, or whose leader does not respond, are omitted."""
    by_leader: dict[int, list[TopicPartition]] = {}
    for tp in partitions:
        by_leader.setdefault(cluster.metadata.leader(tp) if tp != CONTROLLER else -1, []).append(tp)
    found: dict[TopicPartition, Quorum] = {}
    for leader, led in by_leader.items():
        for first in range(0, len(led), PARTITIONS_PER_REQUEST):
            try:
                if leader >= 0:
                    found |= await _ask(
                        cluster, cluster.node(leader), led[first : first + PARTITIONS_PER_REQUEST], deadline
                    )
                elif CONTROLLER in led:
                    found |= await _ask(cluster, None, [CONTROLLER], deadline)
            except ClientError:
                continue
    return found


async def _ask(
    cluster: Cluster, connection: Connection | None, partitions: list[TopicPartition], deadline: float
) -> dict[TopicPartition, Quorum]:
    """Send one request; without a connection, to any node."""
    body: bodies.DescribeQuorumRequest = {
        "topics": [
            {"topic_name": topic, "partitions": [{"partition_index": tp.partition} for tp in tps]}
            for topic, tps in apis.by_topic(partitions)
        ]
    }
    if connection is None:
        response = await cluster.any_node(apis.DESCRIBE_QUORUM, body, deadline)
    else:
        response = await connection.call(apis.DESCRIBE_QUORUM, body, cluster.timeout(deadline))
    return {
        TopicPartition(topic["topic_name"], row["partition_index"]): _quorum(row)
        for topic in response.body["topics"]
        for row in topic["partitions"]
        if not row["error_code"]
    }


def _quorum(row: bodies.DescribeQuorumResponsePartitions) -> Quorum:
    voters = row["current_voters"]
    in_step = [voter["replica_id"] for voter in voters if voter["last_caught_up_timestamp"] >= 0]
    return Quorum([voter["replica_id"] for voter in voters], in_step)


# Reads and changes quotas.


@fields_in_help
class Quota(NamedTuple):
    """The quota of one user, client ID or address."""

    entity: dict[str, str | None]
    """The entity's name for each type: "user", "client-id" or "ip". None selects the default for that type."""
    values: dict[str, float]
    """The quotas by their Kafka names, such as "producer_byte_rate"."""


async def describe_quotas(cluster: Cluster, deadline: float) -> list[Quota]:
    """All quotas."""
    what = "reading the quotas"

    async def ask() -> list[Quota]:
        request: bodies.DescribeClientQuotasRequest = {"components": [], "strict": False}
        response = (await cluster.any_node(apis.DESCRIBE_QUOTAS, request, deadline)).body
        if response["error_code"]:
            raise from_kafka(response["error_code"], f"{what}: {response['error_message'] or ''}")
        return [
            Quota(
                {part["entity_type"]: part["entity_name"] for part in row["entity"]},
                {value["key"]: value["value"] for value in row["values"]},
            )
            for row in response["entries"] or ()
        ]

    return await cluster.retried(what, ask, deadline)


async def alter_quota(
    cluster: Cluster, entity: Mapping[str, str | None], changes: Mapping[str, float | None], deadline: float
) -> None:
    """Set quotas of an entity; None removes one."""
    ops: list[bodies.AlterClientQuotasRequestOps] = [
        {"key": key, "value": value or 0.0, "remove": value is None} for key, value in changes.items()
    ]
    parts: list[bodies.AlterClientQuotasRequestEntity] = [
        {"entity_type": kind, "entity_name": name} for kind, name in entity.items()
    ]
    body: bodies.AlterClientQuotasRequest = {"entries": [{"entity": parts, "ops": ops}], "validate_only": False}

    async def ask() -> None:
        row = (await cluster.any_node(apis.ALTER_QUOTAS, body, deadline)).body["entries"][0]
        if row["error_code"]:
            raise from_kafka(row["error_code"], f"changing quotas: {row['error_message'] or ''}")

    await cluster.retried("changing quotas", ask, deadline)
