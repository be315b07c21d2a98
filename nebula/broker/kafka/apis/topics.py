"""The APIs that create and delete topics, add partitions, reassign replicas and elect leaders."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cache
from typing import Any

from twisted.internet.defer import Deferred, DeferredList

from nebula.broker.control.change_refusals import (
    NoReassignment,
    PartitionCountRefused,
    PlacementRefused,
    ReplicaCountRefused,
    UnknownTopic,
    result_or_raise,
)
from nebula.broker.control.creation import (
    TopicCreation,
    count_leaderships,
    nodes_with_ids,
    place_partitions,
)
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.apis.config_guards import without_unset
from nebula.broker.kafka.apis.configs import check_mirror_unchanged, topic_configs
from nebula.broker.kafka.calls import elect_preferred_leaders
from nebula.broker.kafka.conditions.other_partitions import note_partition_count
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.partition_servers import NO_ID
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.refusals import CallRefused, code_of
from nebula.broker.kafka.rows import Rows, echoing_row, partition_errors
from nebula.broker.process.turns import Turns
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.broker.settings import NodeSettings
from nebula.cluster import moves
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.commands import AddPartitions, DeleteTopic, Reassign
from nebula.cluster.mirrors import MIRROR
from nebula.cluster.schedules import ONE_PARTITION
from nebula.cluster.topics import COORDINATED, MAX_PARTITIONS, PartitionPlacement, Topic, preset_configs
from nebula.levels import ELEVENTH
from nebula.model import GroupID, NebulaError, NodeName
from nebula.records.schedules import target_of
from nebula.wire import bodies, errors

MAX_LEADER_WAIT_S = 1.0
"""How long CreateTopics waits for the new partitions' leaders before it responds anyway."""
MAX_TOPICS = 2000
"""The maximum number of topics per request, since the response includes all configs of each."""
MAX_DESCRIBED_TOPICS = 500
"""Topics per request whose configs are returned. Each has about forty."""


PREFERRED, UNCLEAN = 0, 1
MAX_TRANSFER_WAIT_S = 10.0
"""The maximum wait for leadership transfers, whatever the client requests. They take a few round trips."""


@dataclass(eq=False, repr=False)
class TopicApi:
    """Handles the APIs that create, grow and delete topics."""

    cluster: ClusterView
    authorizer: Authorizer
    quotas: ClientQuotas
    topics: TopicCreation
    settings: NodeSettings
    turns: Turns
    wall_ms: Callable[[], int]

    CREATED = Rows(
        "topics",
        "topics",
        "name",
        refuse=echoing_row("name", topic_id=NO_ID, num_partitions=-1, replication_factor=-1, configs=[]),
        encoding_units=80,
    )
    DELETED = Rows("topics topic_names", "responses", "name", "topic_id", in_slices=100)
    GROWN = Rows("topics", "results", "name")

    async def create_topics(self, body: bodies.CreateTopicsRequest, version: int, caller: Caller) -> Any:
        """Handle CreateTopics. The response waits until the new partitions have leaders."""
        state, count, created = self.cluster.state, len({topic["name"] for topic in body["topics"]}), dict[str, int]()
        if count > MAX_TOPICS:
            text = f"One request can create at most {MAX_TOPICS} topics."
            return self.CREATED.refuse_all(body, errors.POLICY_VIOLATION, text)
        if sum(map(self._requested_partitions, body["topics"])) > MAX_PARTITIONS:
            return self.CREATED.refuse_all(
                body, errors.POLICY_VIOLATION, f"One request can create at most {MAX_PARTITIONS:,} partitions."
            )
        load = count_leaderships(state)
        described: Callable[..., Any] = cache(
            lambda own, preset: list(topic_configs(dict(own), dict(preset), state, caller))
        )

        async def create(wanted: bodies.CreateTopicsRequestTopics) -> bodies.CreateTopicsResponseTopics:
            row: bodies.CreateTopicsResponseTopics = {"topic_config_error_code": 0}
            name = wanted["name"]
            command = self.topics.plan(
                name,
                wanted["num_partitions"],
                wanted["replication_factor"],
                [(each["partition_index"], each["broker_ids"]) for each in wanted["assignments"]],
                without_unset({config["name"]: config["value"] for config in wanted["configs"]}),
                load,
            )
            check_mirror_unchanged({}, command.configs)
            if not body["validate_only"]:
                self.quotas.change(caller, "CreateTopics", version, len(command.partitions))
                await self.topics.create(command)
                row["topic_id"], created[name] = bytes.fromhex(command.topic_id), 1
            if not self.authorizer.may(caller, Operation.DESCRIBE_CONFIGS, Resource.TOPIC, name):
                return {**row, "topic_config_error_code": errors.TOPIC_AUTHORIZATION_FAILED}
            if count <= MAX_DESCRIBED_TOPICS:
                row["configs"] = described(
                    tuple(command.configs.items()), tuple(preset_configs(name, command.configs).items())
                )
            return {
                **row,
                "num_partitions": len(command.partitions),
                "replication_factor": len(command.partitions[0][1]),
            }

        response = await self.CREATED.each(body, create, twice="Duplicate topic name.", turns=self.turns)
        await self._wait_for_leaders(created)
        return response

    def _requested_partitions(self, wanted: bodies.CreateTopicsRequestTopics) -> int:
        count = wanted["num_partitions"]
        return len(wanted["assignments"]) or (self.settings.partitions if count == -1 else max(0, count))

    async def _wait_for_leaders(self, partitions: dict[str, int]) -> None:
        """Wait until these topics have at least the given partition counts, all with leaders: clients produce
        immediately (gotcha 34).
        """
        left = list(partitions.items())

        def is_led(name: str, count: int) -> bool:
            topic = self.cluster.topic(name)
            known = topic.partitions if topic is not None else ()
            return len(known) >= count and all(self.cluster.live_leader(info.group)[0] for info in known)

        def all_led() -> bool:
            while left and is_led(*left[-1]):
                left.pop()
            return not left

        await self.cluster.wait_until(all_led, MAX_LEADER_WAIT_S)

    async def delete_topics(self, body: bodies.DeleteTopicsRequest, version: int, caller: Caller) -> Any:
        """DeleteTopics: by name, or from version 6 by id. A topic's schedules go with it."""

        async def delete(row: Any) -> bodies.DeleteTopicsResponseResponses:
            name, topic_id = (row, NO_ID) if isinstance(row, str) else (row["name"], row["topic_id"] or NO_ID)
            if name and target_of(name) and not (self.cluster.topic(name) or self.cluster.topic(target_of(name))):
                return {"name": name}  # it went with its target, and a tool may delete all topics that it listed
            topic = self._topic_to_delete(name, topic_id)
            self.quotas.change(caller, "DeleteTopics", version, len(topic.partitions))
            if (schedules := self.cluster.state.topics.schedules_of(topic.name)) is not None:
                await self._delete(schedules)  # first, so that a retry finds the topic. It may have just been deleted
            result_or_raise(await self._delete(topic))
            return {"name": topic.name, "topic_id": bytes.fromhex(topic.topic_id)}

        return await self.DELETED.each(body, delete, twice="Duplicate topic name or id.", turns=self.turns)

    def _delete(self, topic: Topic) -> Deferred[Any]:
        term = max(self.cluster.leader(info.group)[1] for info in topic.partitions)
        return self.cluster.submit(DeleteTopic(topic.name, topic.topic_id, term))

    def _topic_to_delete(self, name: str | None, topic_id: bytes) -> Topic:
        """Find the topic to delete. The controller decides whether it still exists, since this node may lag.

        :raises CallRefused: the request is invalid, or the topic does not exist.
        """
        if name is not None and topic_id != NO_ID:
            raise CallRefused(errors.INVALID_REQUEST, "You may not specify both topic name and topic id.")
        if name is None and topic_id == NO_ID:
            raise CallRefused(errors.INVALID_REQUEST, "Neither topic name nor id were specified.")
        topic = self.cluster.topic(name, topic_id)
        if topic is None and not self.cluster.caught_up:  # a client that retries takes an unknown topic for deleted
            raise CallRefused(errors.NOT_CONTROLLER, "This node has not caught up with its cluster yet.")
        if topic is None:
            code = errors.UNKNOWN_TOPIC_ID if name is None else errors.UNKNOWN_TOPIC_OR_PARTITION
            raise CallRefused(code, "This server does not host this topic-partition.")
        if topic.name in COORDINATED:
            text = f"{topic.name} is an internal topic for consumer groups or transactions, and cannot be deleted."
            raise CallRefused(errors.INVALID_REQUEST, text)
        return topic

    async def create_partitions(self, body: bodies.CreatePartitionsRequest, version: int, caller: Caller) -> Any:
        """Handle CreatePartitions. The response waits until the new partitions have leaders."""
        load, created = count_leaderships(self.cluster.state), dict[str, int]()

        async def grow(wanted: bodies.CreatePartitionsRequestTopics) -> None:
            command = self._plan_growth(wanted["name"], wanted["count"], wanted["assignments"], load)
            if not body["validate_only"]:
                self.quotas.change(caller, "CreatePartitions", version, len(command.partitions))
                if self.cluster.finalized(ELEVENTH) and (topic := self.cluster.topic(command.topic)) is not None:
                    result_or_raise(await self.cluster.submit(note_partition_count(topic, self.wall_ms())))
                await self.topics.create(command)
                created[wanted["name"]] = wanted["count"]

        response = await self.GROWN.each(body, grow, twice="Duplicate topic name.", turns=self.turns)
        await self._wait_for_leaders(created)
        return response

    def _plan_growth(
        self,
        name: str,
        count: int,
        assignments: list[bodies.CreatePartitionsRequestAssignments] | None,
        load: dict[NodeName, int],
    ) -> AddPartitions:
        """Build and validate the command that adds partitions. :raises NebulaError: the request is invalid."""
        state, topic = self.cluster.state, self.cluster.topic(name)
        if topic is None:
            raise UnknownTopic("This server does not host this topic-partition.")
        if name in COORDINATED:
            text = (
                f"The partition count of {name} cannot be changed, because it determines the coordinator of each group "
                "or transactional id."
            )
            raise CallRefused(errors.INVALID_REQUEST, text)
        if topic.holds_schedules:
            raise PartitionCountRefused(ONE_PARTITION)
        if MIRROR in topic.own:
            raise PartitionCountRefused(f"{name} is a mirror. Add the partitions at its source.")
        present = len(topic.partitions)
        if count == present:
            raise PartitionCountRefused(f"Topic already has {present} partition(s).")
        if count < present:
            raise PartitionCountRefused(
                f"The topic {name} currently has {present} partition(s); {count} would not be an increase."
            )
        if count > MAX_PARTITIONS:
            raise PartitionCountRefused(f"A topic can have at most {MAX_PARTITIONS} partitions, not {count}.")
        factor = len(topic.partitions[0].replicas)
        if assignments is None:
            replicas = place_partitions(state, count - present, factor, load)
        elif len(assignments) != count - present:
            text = f"Attempted to add {count - present} partition(s), but {len(assignments)} assignment(s) were given."
            raise PlacementRefused(text)
        else:
            replicas = tuple(nodes_with_ids(state, row["broker_ids"], factor) for row in assignments)
        return AddPartitions(name, present, tuple((0, names) for names in replicas))


@dataclass(eq=False, repr=False)
class PlacementApi:
    """Handles the APIs for partition reassignment and leader election."""

    cluster: ClusterView
    replicas: Replicas
    topics: TopicCreation
    peers: Links

    MOVED = Rows("topics", "responses", "name", refuse=partition_errors())
    ELECTED = Rows(
        "topic_partitions", "replica_election_results", "topic",
        refuse=partition_errors(name="topic", called="partition_result", numbered="partition_id")
    )  # fmt: skip

    async def alter_partition_reassignments(
        self, body: bodies.AlterPartitionReassignmentsRequest, version: int, caller: Caller
    ) -> Any:
        """Handle AlterPartitionReassignments. The response is sent once the goal is committed;
        ListPartitionReassignments shows the progress.
        """
        may_change_factor = body.get("allow_replication_factor_change", True)

        async def move(name: str, wanted: bodies.AlterPartitionReassignmentsRequestPartitions) -> None:
            await self.topics.create(
                self._reassignment(name, wanted["partition_index"], wanted["replicas"], may_change_factor)
            )

        moved = await self.MOVED.each_partition(body, move)
        return {"allow_replication_factor_change": may_change_factor, "error_code": 0, "error_message": None, **moved}

    def _reassignment(self, name: str, index: int, replicas: list[int] | None, may_change_factor: bool) -> Reassign:
        info = self._partition(name, index)
        if replicas is None:
            if not info.target:
                raise NoReassignment("No partition reassignment is in progress.")
            return Reassign(name, index, ())
        names = nodes_with_ids(self.cluster.state, replicas)
        if not may_change_factor and len(names) != len(info.replicas):
            raise ReplicaCountRefused(f"The replication factor would change from {len(info.replicas)} to {len(names)}.")
        state = self.cluster.state
        takes_offset = set(names) != set(info.replicas) and not state.changes_members_in_markers(info.group)
        if takes_offset and state.topics.topics[name].copies_offsets:
            raise PlacementRefused(
                f"{name} is being restored from a backup. Move its replicas when the restore has finished."
            )
        return Reassign(name, index, names)

    def list_partition_reassignments(
        self, body: bodies.ListPartitionReassignmentsRequest, version: int, caller: Caller
    ) -> bodies.ListPartitionReassignmentsResponse:
        """ListPartitionReassignments: of the partitions named, or of all."""

        def ids(names: Iterable[str]) -> list[int]:
            return [self.cluster.node_id(each) for each in names]

        topics: dict[str, list[bodies.ListPartitionReassignmentsResponsePartitions]] = {}
        for name, index in self._partitions(body["topics"], "name", "partition_indexes"):
            topic = self.cluster.topic(name)
            if topic is not None and 0 <= index < len(topic.partitions) and (info := topic.partitions[index]).target:
                topics.setdefault(name, []).append(
                    {
                        "partition_index": index,
                        "replicas": ids(dict.fromkeys((*info.target, *info.replicas))),
                        "adding_replicas": ids(moves.adding(info)),
                        "removing_replicas": ids(moves.removing(info)),
                    }
                )
        listed: list[Any] = [{"name": name, "partitions": rows} for name, rows in topics.items()]
        return {"error_code": 0, "error_message": None, "topics": listed}

    def _partitions(self, wanted: list[Any] | None, name: str, indexes: str) -> Iterator[tuple[str, int]]:
        """The partitions that a request names in these two fields; all, if it has no list."""
        if wanted is not None:
            return ((topic[name], index) for topic in wanted for index in topic[indexes])
        return (
            (each.name, index)
            for each in self.cluster.state.topics.topics.values()
            for index in range(len(each.partitions))
        )

    def _partition(self, name: str, index: int) -> PartitionPlacement:
        """:raises UnknownTopic: there is no such partition."""
        topic = self.cluster.topic(name)
        if topic is None or not 0 <= index < len(topic.partitions):
            raise UnknownTopic(f"There is no partition {name}-{index}.")
        return topic.partitions[index]

    async def elect_leaders(
        self, body: bodies.ElectLeadersRequest, version: int, caller: Caller
    ) -> bodies.ElectLeadersResponse:
        """Handle ElectLeaders: the current leader transfers leadership to the preferred replica. As in Kafka, a request
        for all partitions lists only those that lack the preferred leader.
        """
        kind, wanted = body.get("election_type", PREFERRED), body["topic_partitions"]
        if kind not in (PREFERRED, UNCLEAN):
            return {"error_code": errors.INVALID_REQUEST, "replica_election_results": []}
        topics: dict[str, list[bodies.ElectLeadersResponsePartitionResult]] = {}
        moving: dict[GroupID, bodies.ElectLeadersResponsePartitionResult] = {}
        for name, index in dict.fromkeys(self._partitions(wanted, "topic", "partitions")):
            row: bodies.ElectLeadersResponsePartitionResult = {
                "partition_id": index,
                "error_code": 0,
                "error_message": None,
            }
            try:
                moving[self._to_elect(kind, self._partition(name, index))] = row
            except NebulaError as refused:
                row["error_code"], row["error_message"] = code_of(refused), str(refused)
            if wanted is not None or row["error_code"] != errors.ELECTION_NOT_NEEDED:
                topics.setdefault(name, []).append(row)
        await self._ask_leaders(moving)
        wait_s = min(MAX_TRANSFER_WAIT_S, max(0.0, body.get("timeout_ms", 60_000) / 1000))
        await self.cluster.wait_until(lambda: all(map(self._is_elected, moving)), wait_s)
        for group, row in moving.items():
            if not self._is_elected(group):
                text = "The preferred leader has not taken over yet: it is still catching up, or did not respond."
                row["error_code"], row["error_message"] = errors.PREFERRED_LEADER_NOT_AVAILABLE, text
        results: list[Any] = [{"topic": name, "partition_result": rows} for name, rows in topics.items()]
        return {"error_code": 0, "replica_election_results": results}

    def _to_elect(self, kind: int, info: PartitionPlacement) -> GroupID:
        """The group whose leadership must move. :raises CallRefused: an election is unnecessary or impossible."""
        leader, _term = self.cluster.live_leader(info.group)
        if leader is not None and (kind == UNCLEAN or leader == info.goal[0]):
            raise CallRefused(errors.ELECTION_NOT_NEEDED, "Leader election not needed.")
        if kind == UNCLEAN:
            text = (
                "Unclean leader election is not supported: "
                "a replica that lacks committed records can never be the leader."
            )
            raise CallRefused(errors.ELIGIBLE_LEADERS_NOT_AVAILABLE, text)
        if leader is None or not self.cluster.is_there(info.goal[0]):
            text = "The preferred leader or the current leader is not available."
            raise CallRefused(errors.PREFERRED_LEADER_NOT_AVAILABLE, text)
        return info.group

    def _is_elected(self, group: GroupID) -> bool:
        return self.cluster.live_leader(group)[0] == self._preferred_leader(group)

    async def _ask_leaders(self, groups: Iterable[GroupID]) -> None:
        """Ask each leader to transfer leadership. One that does not respond stays the leader."""
        by_leader: dict[NodeName | None, list[GroupID]] = {}
        for group in groups:
            by_leader.setdefault(self.cluster.leader(group)[0], []).append(group)
        ask = self.peers.peer_calls.ask
        asked = [ask(leader, elect_preferred_leaders, led) for leader, led in by_leader.items() if leader is not None]
        await DeferredList(asked, consumeErrors=True)

    def _preferred_leader(self, group: GroupID) -> NodeName | None:
        """The node that should lead `group`; None if the group is gone."""
        info = self.cluster.partition(group)
        return info.goal[0] if info is not None else None

    def hand_over(self, groups: list[GroupID]) -> None:
        """As the leader of these groups: transfer them to their preferred replicas, where those vote."""
        for group in groups:
            replica, name = self.replicas.groups.get(group), self._preferred_leader(group)
            if replica is not None and replica.leads and name is not None:
                target = next((voter for voter in replica.members.voters if voter.node == name), None)
                if target is not None and target != self.cluster.me:
                    replica.members.transfer(target)
