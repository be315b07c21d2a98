"""The heartbeat and describe APIs of groups with server-side assignment: consumer groups (KIP-848), share groups
(KIP-932) and streams groups (KIP-1071).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

from twisted.python.failure import Failure

from nebula.assignors import SERVER_ASSIGNORS
from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators, GroupShard
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.pattern_topics import PatternTopics, compile_pattern
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.refusals import CallRefused, code_of, message_of
from nebula.broker.process.clock import Clock
from nebula.broker.queues.partition_manager import LedSharePartitions
from nebula.broker.security.clients.authorizer import NOT_ASKED, Authorizer
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.groups import GroupError
from nebula.cluster.groups.assigned import AssignedGroup, MembershipResult
from nebula.cluster.groups.assigned.member import JOIN_EPOCH
from nebula.cluster.groups.consumer import (
    ConsumerGroup,
    ConsumerHeartbeat,
    ConsumerMember,
    TopicIdPartition,
    by_topic,
    check_heartbeat,
)
from nebula.cluster.groups.share import SIMPLE, ShareGroup, ShareHeartbeat, ShareMember, check_share_heartbeat
from nebula.cluster.groups.streams import StreamsGroup, StreamsHeartbeat
from nebula.cluster.groups.streams.member import (
    StreamsEndpoint,
    StreamsMember,
    StreamsTask,
    TaskRole,
    by_subtopology,
    check_streams_heartbeat,
)
from nebula.cluster.groups.streams.topology import (
    InternalTopic,
    StreamsStatus,
    StreamsTopology,
    internal_rows,
    read_topology,
)
from nebula.cluster.shares.records import TOPIC
from nebula.cluster.topics import INTERNAL, BadTopicName, validate_name
from nebula.model import NebulaError
from nebula.records.retries import retry_topic
from nebula.wire import bodies, errors

TASK_OFFSET_INTERVAL_MS, ACCEPTABLE_RECOVERY_LAG = 60_000, 10_000
"""Kafka's values for how often a Streams instance reports its task offsets,
and the lag at which a warm-up task has caught up."""
TASK_ASSIGNOR = "sticky"
"""Kafka's name for the only assignor of streams groups."""
NOT_REQUESTED, NOT_STORED = 0, 1
"""Statuses of a topology description (KIP-1331). Nebula stores none, like a Kafka broker without a plug-in for them."""


@dataclass(eq=False, repr=False)
class AssignedGroupApi:
    """Handles the APIs of groups with server-side assignment.
    A heartbeat's response is sent once the changes that it reports are committed."""

    cluster: ClusterView
    authorizer: Authorizer
    topics: TopicCreation
    groups: Coordinators
    shares: LedSharePartitions
    patterns: PatternTopics
    internal_topics: InternalTopics

    async def consumer_group_heartbeat(
        self, body: bodies.ConsumerGroupHeartbeatRequest, version: int, caller: Caller
    ) -> bodies.ConsumerGroupHeartbeatResponse:
        """Handle ConsumerGroupHeartbeat. The response waits until the changes that it reports are committed."""
        try:
            ask = self._consumer_asks(body, version, caller)
            if not body["group_id"]:
                raise GroupError(errors.INVALID_REQUEST, "GroupId can't be empty.")
            check_heartbeat(ask, SERVER_ASSIGNORS)  # takes precedence over GROUP_ID_NOT_FOUND
            if ask.pattern:
                compile_pattern(ask.pattern)
            shard = self.groups.shard(body["group_id"])
            group = _consumer_group(shard, body["group_id"], ask)
            done = shard.heartbeat(group, ask)
            member = group.members.get(ask.member_id)
            if member is not None and member.pattern:
                self.patterns.refresh(group, member.pattern, caller)
            response: bodies.ConsumerGroupHeartbeatResponse = heartbeat_response(await done, group)
        except (GroupError, CallRefused) as refused:
            return {
                "error_code": code_of(refused),
                "error_message": message_of(refused),
                "member_id": body["member_id"],
            }
        return response

    def _consumer_asks(
        self, body: bodies.ConsumerGroupHeartbeatRequest, version: int, caller: Caller
    ) -> ConsumerHeartbeat:
        """Convert the request to the group's heartbeat type. :raises GroupError: it cannot be served."""
        names, owned = body["subscribed_topic_names"], body["topic_partitions"]
        self.authorizer.require(caller, Operation.DESCRIBE, Resource.TOPIC, *names or ())
        member_id = body["member_id"]
        if not member_id and version == 0 and body["member_epoch"] == JOIN_EPOCH:
            member_id = self.groups.new_id()
        partitions = None
        if owned is not None:
            partitions = frozenset(
                TopicIdPartition(bytes(row["topic_id"]), number) for row in owned for number in row["partitions"]
            )
        return ConsumerHeartbeat(
            member_id,
            body["member_epoch"],
            instance_id=body["instance_id"],
            rack=body["rack_id"],
            rebalance_ms=body["rebalance_timeout_ms"],
            topics=frozenset(names) if names is not None else None,
            pattern=body.get("subscribed_topic_regex"),
            assignor=body["server_assignor"],
            owned=partitions,
            client_id=caller.client_id or "",
            client_host=caller.host,
        )

    def consumer_group_describe(
        self, body: bodies.ConsumerGroupDescribeRequest, version: int, caller: Caller
    ) -> bodies.ConsumerGroupDescribeResponse:
        """Handle ConsumerGroupDescribe.
        A group of another protocol is not found, and Java's Admin then tries DescribeGroups."""

        def details(group: ConsumerGroup) -> dict[str, Any]:
            members = [self._consumer_member(group, member) for member in group.roster]
            self._omit_hidden_topics(members, caller)
            return {"assignor_name": group.assignor, "members": members}

        return self._describe(body, caller, ConsumerGroup, "consumer", details)

    def _consumer_member(
        self, group: ConsumerGroup, member: ConsumerMember
    ) -> bodies.ConsumerGroupDescribeResponseMembers:
        return {
            "member_id": member.member_id,
            "instance_id": member.instance_id,
            "rack_id": member.rack,
            "member_epoch": member.epoch,
            "client_id": member.client_id,
            "client_host": member.client_host,
            "subscribed_topic_names": sorted(member.topics),
            "subscribed_topic_regex": member.pattern,
            "member_type": int(not member.speaks_classic),
            "assignment": self._assignment(member.held()),
            "target_assignment": self._assignment(group.target_assignment.get(member.member_id, ())),
        }

    async def share_group_heartbeat(
        self, body: bodies.ShareGroupHeartbeatRequest, version: int, caller: Caller
    ) -> bodies.ShareGroupHeartbeatResponse:
        """Handle ShareGroupHeartbeat. The response waits until its changes are committed. The first member creates the
        share state topic.
        """
        name = body["group_id"]
        try:
            ask = self._share_asks(body, caller)
            if not name:
                raise GroupError(errors.INVALID_REQUEST, "GroupId can't be empty.")
            check_share_heartbeat(ask)  # takes precedence over GROUP_ID_NOT_FOUND
            self.groups.shard(name)
            if ask.epoch == JOIN_EPOCH and self.cluster.topic(TOPIC) is None:
                await self.topics.ensure(TOPIC)
            if body.get("from_start") and ask.epoch == JOIN_EPOCH:
                # A config with the start offset may just have been set through another node.
                await self.cluster.wait_for_controller()
            ask.from_start = bool(body.get("from_start")) and not self.shares.has_start(name)
            shard = self.groups.shard(name)
            self.groups.retries.check_unchanging(name)
            group = known_group(shard, name) if ask.epoch != JOIN_EPOCH else shard.share_group(name)
            response: bodies.ShareGroupHeartbeatResponse = heartbeat_response(await shard.heartbeat(group, ask), group)
        except (GroupError, CallRefused) as refused:
            return {
                "error_code": code_of(refused),
                "error_message": message_of(refused),
                "member_id": body["member_id"],
            }
        return response

    def _share_asks(self, body: bodies.ShareGroupHeartbeatRequest, caller: Caller) -> ShareHeartbeat:
        """Convert the request to the group's heartbeat type. :raises GroupError: it cannot be served."""
        # A worker adds its retry topic by itself. It must not fail if that is deleted, or gets others' jobs.
        names, own = body["subscribed_topic_names"], retry_topic(body["group_id"])
        topic, may_read = self.cluster.topic(own), self.authorizer.may(caller, Operation.READ, Resource.TOPIC, own)
        is_owned = topic is not None and topic.retries is not None
        if names and len(names) > 1 and not may_read and (is_owned or topic is None):
            names = [name for name in names if name != own]
        self.authorizer.require(caller, Operation.DESCRIBE, Resource.TOPIC, *names or ())
        topics = frozenset(names) if names is not None else None
        return ShareHeartbeat(
            body["member_id"],
            body["member_epoch"],
            rack=body["rack_id"],
            topics=topics,
            may_read_retries=may_read or not is_owned,
            client_id=caller.client_id or "",
            client_host=caller.host,
        )

    def share_group_describe(
        self, body: bodies.ShareGroupDescribeRequest, version: int, caller: Caller
    ) -> bodies.ShareGroupDescribeResponse:
        """Handle ShareGroupDescribe. A group of another kind is not found."""

        def details(group: ShareGroup) -> dict[str, Any]:
            members = [self._share_member(member) for member in group.roster]
            self._omit_hidden_topics(members, caller)
            return {"assignor_name": SIMPLE, "members": members}

        return self._describe(body, caller, ShareGroup, "share", details)

    def _share_member(self, member: ShareMember) -> bodies.ShareGroupDescribeResponseMembers:
        return {
            "member_id": member.member_id,
            "rack_id": member.rack,
            "member_epoch": member.epoch,
            "client_id": member.client_id,
            "client_host": member.client_host,
            "subscribed_topic_names": sorted(member.topics),
            "assignment": self._assignment(member.assigned),
        }

    async def streams_group_heartbeat(
        self, body: bodies.StreamsGroupHeartbeatRequest, version: int, caller: Caller
    ) -> bodies.StreamsGroupHeartbeatResponse:
        """Handle StreamsGroupHeartbeat. The response waits until the changes that it reports are committed."""
        name = body["group_id"]
        try:
            ask = self._streams_asks(body, caller)
            shard = self.groups.shard(name)
            group = _streams_group(shard, name, ask)
            response = await shard.heartbeat(group, ask)
        except (GroupError, CallRefused) as refused:
            return {"error_code": code_of(refused), "error_message": message_of(refused), "member_id": "", "status": []}
        return self._streams_response(response, group, body["endpoint_information_epoch"], caller)

    def _streams_asks(self, body: bodies.StreamsGroupHeartbeatRequest, caller: Caller) -> StreamsHeartbeat:
        """Convert the request to the group's heartbeat type, without its task offsets, which the assignor does not use.

        :raises GroupError: it cannot be served.
        """
        topology = self._topology(body, caller)
        endpoint, tags = body["user_endpoint"], body["client_tags"]
        ask = StreamsHeartbeat(
            body["member_id"],
            body["member_epoch"],
            instance_id=body["instance_id"],
            rack=body["rack_id"],
            rebalance_ms=body["rebalance_timeout_ms"],
            topology=topology,
            owned=_owned_tasks(body),
            process_id=body["process_id"],
            endpoint=StreamsEndpoint(endpoint["host"], endpoint["port"]) if endpoint is not None else None,
            tags=tuple(sorted((row["key"], row["value"]) for row in tags)) if tags is not None else None,
            shutdown=body["shutdown_application"],
            client_id=caller.client_id or "",
            client_host=caller.host,
        )
        if not body["group_id"]:
            raise GroupError(errors.INVALID_REQUEST, "GroupId can't be empty.")
        check_streams_heartbeat(ask)  # takes precedence over GROUP_ID_NOT_FOUND
        return ask

    def _topology(self, body: bodies.StreamsGroupHeartbeatRequest, caller: Caller) -> StreamsTopology | None:
        """The member's topology.

        :raises GroupError: it names topics that are forbidden, or that the caller may not describe.
        """
        declared = body["topology"]
        if declared is None:
            return None
        if any(row["source_topic_regex"] for row in declared["subtopologies"]):
            raise GroupError(errors.INVALID_REQUEST, "Regular expressions for source topics are not supported yet.")
        topology = read_topology(declared)
        names = sorted(topology.named())
        own = [name for name in names if name in INTERNAL]
        if own:
            text = f"Use of Kafka internal topics {','.join(own)} in a Kafka Streams topology is prohibited."
            raise GroupError(errors.STREAMS_INVALID_TOPOLOGY, text)
        for name in names:
            try:
                validate_name(name)
            except BadTopicName as bad:
                raise GroupError(errors.STREAMS_INVALID_TOPOLOGY, str(bad)) from bad
            self.authorizer.require(caller, Operation.DESCRIBE, Resource.TOPIC, name)
        return topology

    def _streams_response(
        self, response: MembershipResult[StreamsTask], group: StreamsGroup, endpoint_epoch: int, caller: Caller
    ) -> bodies.StreamsGroupHeartbeatResponse:
        body: bodies.StreamsGroupHeartbeatResponse = {
            "error_code": 0,
            "error_message": None,
            "member_id": response.member_id,
            "member_epoch": response.epoch,
            "status": [],
        }
        member = group.members.get(body["member_id"])
        if response.epoch < 0 or member is None:
            return body
        heartbeat_s = group.settings.heartbeat_s
        body["heartbeat_interval_ms"] = round(heartbeat_s * 1000)
        body["task_offset_interval_ms"] = TASK_OFFSET_INTERVAL_MS
        body["acceptable_recovery_lag"] = ACCEPTABLE_RECOVERY_LAG
        body["endpoint_information_epoch"] = group.endpoint_epoch
        if response.assigned is not None:
            body["active_tasks"] = task_rows(response.assigned, TaskRole.ACTIVE)
            body["standby_tasks"] = task_rows(response.assigned, TaskRole.STANDBY)
            body["warmup_tasks"] = task_rows(response.assigned, TaskRole.WARMUP)
        if group.endpoint_epoch != endpoint_epoch:
            body["partitions_by_user_endpoint"] = _endpoints(group)
        hindered, topics = "", group.topics
        if topics.missing:
            hindered = self.internal_topics.create(topics.missing, topics.partitions, caller, 2 * heartbeat_s)
        body["status"] = [
            {
                "status_code": int(row.status),
                "status_detail": row.detail + (hindered if row.status is StreamsStatus.MISSING_INTERNAL_TOPICS else ""),
            }
            for row in group.statuses(member)
        ]
        return body

    def streams_group_describe(
        self, body: bodies.StreamsGroupDescribeRequest, version: int, caller: Caller
    ) -> bodies.StreamsGroupDescribeResponse:
        """Handle StreamsGroupDescribe. A group of another kind is not found."""

        def details(group: StreamsGroup) -> dict[str, Any]:
            self._check_topology(group, caller)
            return {
                "topology": _described_topology(group),
                "members": [_streams_member(group, member) for member in group.roster],
                "topology_description_status": NOT_STORED
                if body.get("include_topology_description")
                else NOT_REQUESTED,
                "assignor_name": TASK_ASSIGNOR,
            }

        return self._describe(body, caller, StreamsGroup, "streams", details)

    def _check_topology(self, group: StreamsGroup, caller: Caller) -> None:
        """:raises GroupError: the group has no topology yet, or the caller may not describe all its topics."""
        if group.topology is None:
            raise GroupError(errors.GROUP_ID_NOT_FOUND, f"Group {group.name} is not a streams group.")
        if not all(
            self.authorizer.may(caller, Operation.DESCRIBE, Resource.TOPIC, name) for name in group.topology.named()
        ):
            text = "The described group uses topics that the client is not authorized to describe."  # it names none
            raise GroupError(errors.TOPIC_AUTHORIZATION_FAILED, text)

    def _omit_hidden_topics(self, members: Iterable[Any], caller: Caller) -> None:
        """Remove from described members the topics that the caller may not describe. Kafka refuses the whole group."""
        may_see = cache(partial(self.authorizer.may, caller, Operation.DESCRIBE, Resource.TOPIC))
        for member in members:
            member["subscribed_topic_names"] = list(filter(may_see, member["subscribed_topic_names"]))
            for each in filter(None, map(member.get, ("assignment", "target_assignment"))):
                each["topic_partitions"] = [row for row in each["topic_partitions"] if may_see(row["topic_name"])]

    def _describe[GroupOfKind: AssignedGroup[Any, Any, Any]](
        self,
        body: Any,
        caller: Caller,
        kind: type[GroupOfKind],
        called: str,
        details: Callable[[GroupOfKind], Mapping[str, Any]],
    ) -> Any:
        """Build the response to ConsumerGroupDescribe, ShareGroupDescribe or StreamsGroupDescribe. A group of another
        kind is not found.

        :param details: the fields that only this kind has, and the members. It may raise GroupError.
        """

        def described(name: str) -> dict[str, Any]:
            row = {"error_code": 0, "error_message": None, "group_id": name, "authorized_operations": NOT_ASKED}
            try:
                group = group_of_kind(self.groups.shard(name), name, kind, called)
                found = details(group)
            except GroupError as refused:
                unknown = {"group_state": "", "group_epoch": 0, "assignment_epoch": 0, "members": []}
                return {**row, **unknown, "error_code": code_of(refused), "error_message": message_of(refused)}
            if body["include_authorized_operations"]:
                row["authorized_operations"] = self.authorizer.allowed(caller, Resource.GROUP, name)
            # No assignment is computed for an empty group, and none is pending.
            epochs = {
                "group_epoch": group.epoch,
                "assignment_epoch": group.assignment_epoch if group.live else group.epoch,
            }
            return {**row, "group_state": group.state, **epochs, **found}

        return {"groups": [described(name) for name in body["group_ids"]]}

    def _assignment(self, partitions: Iterable[TopicIdPartition]) -> Any:
        """Format an assignment for a describe response, omitting deleted topics."""
        found = [(key, self.cluster.topic(None, key), numbers) for key, numbers in by_topic(partitions).items()]
        rows = [
            {"topic_id": key, "topic_name": topic.name, "partitions": numbers}
            for key, topic, numbers in found
            if topic is not None
        ]
        return {"topic_partitions": rows}


def _consumer_group(shard: GroupShard, name: str, ask: ConsumerHeartbeat) -> ConsumerGroup:
    """Return the member's group, creating it only on a join.

    :raises GroupError: it does not exist, or uses another protocol.
    """
    if ask.epoch != JOIN_EPOCH and not isinstance(shard.groups.get(name), ConsumerGroup):
        raise GroupError(errors.GROUP_ID_NOT_FOUND, f"Consumer group {name} not found.")
    return shard.consumer_group(name)


def known_group(shard: GroupShard, name: str) -> ShareGroup:
    """Return an existing share group. :raises GroupError: there is none of this name."""
    return group_of_kind(shard, name, ShareGroup, "share")


def _owned_tasks(body: bodies.StreamsGroupHeartbeatRequest) -> frozenset[StreamsTask] | None:
    """The tasks that the member owns. :raises GroupError: the request lists them for only some roles."""
    reported: dict[TaskRole, Sequence[Any] | None] = {
        TaskRole.ACTIVE: body["active_tasks"],
        TaskRole.STANDBY: body["standby_tasks"],
        TaskRole.WARMUP: body["warmup_tasks"],
    }
    if all(rows is None for rows in reported.values()):
        return None
    if any(rows is None for rows in reported.values()):
        raise GroupError(errors.INVALID_REQUEST, "If one task-type is non-null, all must be non-null.")
    return frozenset(
        StreamsTask(role, row["subtopology_id"], number)
        for role, rows in reported.items()
        for row in rows or ()
        for number in row["partitions"]
    )


def _streams_group(shard: GroupShard, name: str, ask: StreamsHeartbeat) -> StreamsGroup:
    """Return the member's group, creating it only on a join.

    :raises GroupError: it does not exist, or is of another kind.
    """
    if ask.epoch != JOIN_EPOCH and name not in shard.groups:
        raise GroupError(errors.GROUP_ID_NOT_FOUND, f"Streams group {name} not found.")
    if ask.epoch != JOIN_EPOCH and not isinstance(shard.groups[name], StreamsGroup):
        raise GroupError(errors.GROUP_ID_NOT_FOUND, f"Group {name} is not a streams group.")
    return shard.streams_group(name)


def task_rows(tasks: Iterable[StreamsTask], role: TaskRole) -> list[Any]:
    """The tasks with this role, in wire format."""
    return [{"subtopology_id": part, "partitions": numbers} for part, numbers in by_subtopology(tasks, role).items()]


def _endpoints(group: StreamsGroup) -> list[bodies.StreamsGroupHeartbeatResponsePartitionsByUserEndpoint]:
    """The user endpoints at which each partition's state can be queried."""
    return [
        {
            "user_endpoint": {"host": member.endpoint.host, "port": member.endpoint.port},
            "active_partitions": [
                {"topic": topic, "partitions": numbers}
                for topic, numbers in group.partitions_of(member, TaskRole.ACTIVE).items()
            ],
            "standby_partitions": [
                {"topic": topic, "partitions": numbers}
                for topic, numbers in group.partitions_of(member, TaskRole.STANDBY).items()
            ],
        }
        for member in group.roster
        if member.endpoint is not None
    ]


def _described_topology(group: StreamsGroup) -> bodies.StreamsGroupDescribeResponseTopology | None:
    """Describe the topology. Internal topics include their partition counts once these are decided."""
    if group.topology is None:
        return None
    decided = group.topics.partitions if group.topics.problem is None else {}
    parts: list[Any] = [
        {
            "subtopology_id": part.subtopology_id,
            "source_topics": sorted(part.sources),
            "repartition_sink_topics": sorted(part.sinks),
            "state_changelog_topics": internal_rows(sorted(part.changelogs), decided),
            "repartition_source_topics": internal_rows(sorted(part.repartitions), decided),
        }
        for part in group.topology.subtopologies
    ]
    return {"epoch": group.topology.epoch, "subtopologies": parts}


def _streams_member(group: StreamsGroup, member: StreamsMember) -> bodies.StreamsGroupDescribeResponseMembers:
    endpoint = member.endpoint
    return {
        "member_id": member.member_id,
        "member_epoch": member.epoch,
        "instance_id": member.instance_id,
        "rack_id": member.rack,
        "client_id": member.client_id,
        "client_host": member.client_host,
        "topology_epoch": member.topology_epoch,
        "process_id": member.process_id,
        "user_endpoint": {"host": endpoint.host, "port": endpoint.port} if endpoint is not None else None,
        "client_tags": [{"key": key, "value": value} for key, value in member.tags],
        "task_offsets": [],
        "task_end_offsets": [],
        "assignment": _tasks(member.assigned),
        "target_assignment": _tasks(group.target_assignment.get(member.member_id, ())),
        "is_classic": False,
    }


def _tasks(tasks: Iterable[StreamsTask]) -> Any:
    return {f"{role.name.lower()}_tasks": task_rows(tasks, role) for role in TaskRole}


def group_of_kind[GroupOfKind: AssignedGroup[Any, Any, Any]](
    shard: GroupShard, name: str, kind: type[GroupOfKind], called: str
) -> GroupOfKind:
    """Return an existing group of this kind. :raises GroupError: there is none of this name."""
    group = shard.groups.get(name)
    if not isinstance(group, kind):
        text = f"Group {name} not found." if group is None else f"Group {name} is not a {called} group."
        raise GroupError(errors.GROUP_ID_NOT_FOUND, text)
    return group


def heartbeat_response(
    response: MembershipResult[TopicIdPartition], group: AssignedGroup[Any, Any, TopicIdPartition]
) -> Any:
    """Build the heartbeat response for a member that is assigned partitions."""
    assignment = None
    if response.assigned is not None:
        topics = by_topic(response.assigned)
        rows = [{"topic_id": key, "partitions": numbers} for key, numbers in topics.items()]
        assignment = {"topic_partitions": rows}
    return {
        "error_code": 0,
        "error_message": None,
        "member_id": response.member_id,
        "member_epoch": response.epoch,
        "heartbeat_interval_ms": 0 if response.epoch < 0 else round(group.settings.heartbeat_s * 1000),
        "assignment": assignment,
    }


NAMED = 3
"""The maximum number of reasons in one message."""
MAX_CACHED_REFUSALS = 1_000
"""Topics whose refusal is remembered."""
VERSION = 7
"""The CreateTopics version to emulate, which gets an error when its quota is exceeded."""


class InternalTopics:
    """Creates the internal topics of Kafka Streams applications, with the application's own permissions.

    Members repeat the request with each heartbeat, so a refused topic is not retried for a while.
    """

    def __init__(
        self, cluster: ClusterView, topics: TopicCreation, authorizer: Authorizer, quotas: ClientQuotas, reactor: Clock
    ) -> None:
        self._cluster = cluster
        self._topics = topics
        self._authorizer = authorizer
        self._quotas = quotas
        self._reactor = reactor
        self._creating: set[str] = set()
        self._refused: dict[str, tuple[float, str]] = {}
        """The time of the next attempt to create each topic, and why the last one failed."""

    def create(
        self, topics: Sequence[InternalTopic], partitions: Mapping[str, int], caller: Caller, retry_after_s: float
    ) -> str:
        """Start creating the missing topics. Return any obstacle as a suffix for a message, or an empty string.

        :param partitions: the required partition count of each topic.
        :param retry_after_s: the delay before a refused topic is retried.
        """
        now = self._reactor.seconds()
        if not self._authorizer.may(caller, Operation.CREATE, Resource.CLUSTER, CLUSTER_NAME):
            denied = [
                row.name
                for row in topics
                if not self._authorizer.may(caller, Operation.CREATE, Resource.TOPIC, row.name)
            ]
            if denied:
                for name in denied:
                    self._authorizer.denied(caller, Operation.CREATE, Resource.TOPIC, name)
                return f"; Unauthorized to CREATE on topics {', '.join(denied)}."
        self._refused = {name: row for name, row in self._refused.items() if row[0] > now}
        for topic in topics:
            if topic.name not in self._creating and topic.name not in self._refused:
                self._begin(topic, partitions[topic.name], caller, retry_after_s)
        reasons = [f"{row.name} ({self._refused[row.name][1]})" for row in topics if row.name in self._refused]
        if not reasons:
            return ""
        more = f" and {len(reasons) - NAMED} more" if len(reasons) > NAMED else ""
        return f"; Creation failed: {', '.join(reasons[:NAMED])}{more}."

    def _begin(self, topic: InternalTopic, partitions: int, caller: Caller, retry_after_s: float) -> None:
        try:
            command = self._topics.plan(topic.name, partitions, topic.replication or -1, configs=dict(topic.configs))
            self._quotas.change(caller, "CreateTopics", VERSION, partitions)
        except NebulaError as refused:
            self._refuse(topic.name, retry_after_s, str(refused))
            return
        self._creating.add(topic.name)
        done = self._topics.create(command)
        done.addBoth(partial(self._on_creation_finished, topic.name, retry_after_s))

    def _on_creation_finished(self, name: str, retry_after_s: float, outcome: object) -> None:
        self._creating.discard(name)
        if isinstance(outcome, Failure):
            outcome.trap(NebulaError)
            if self._cluster.topic(name) is None:  # otherwise another request created it first
                self._refuse(name, retry_after_s, outcome.getErrorMessage())

    def _refuse(self, name: str, retry_after_s: float, why: str) -> None:
        if len(self._refused) < MAX_CACHED_REFUSALS:
            self._refused[name] = self._reactor.seconds() + retry_after_s, why
