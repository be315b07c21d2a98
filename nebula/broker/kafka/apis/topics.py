"""Calls that change topics: they are created and deleted, get partitions, and their replicas and leaders move."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, DeferredSemaphore, gatherResults, succeed

from nebula.broker.control.change_refusals import (
    NoReassignment,
    PartitionCountRefused,
    PlacementRefused,
    ReplicaCountRefused,
    UnknownTopic,
    judged,
)
from nebula.broker.control.creation import MAX_PARTITIONS, TopicCreation, assigned, leaders, spread
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.apis.configs import topic_configs
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.partition_servers import NO_ID
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.refusals import CallRefused, refusal
from nebula.broker.kafka.rights import Authorizer
from nebula.broker.replicas.replicas import Replicas
from nebula.broker.settings import NodeSettings
from nebula.cluster import moves
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.commands import AddPartitions, CreateTopic, DeleteTopic, Reassign
from nebula.cluster.topics import COORDINATED
from nebula.model import GroupID, NebulaError, NodeName
from nebula.wire import bodies, errors

if TYPE_CHECKING:
    Rows = dict[tuple[str, int], bodies.ElectLeadersAnswerPartitionResult]

LEADERS_S = 1.0
"""How long CreateTopics waits for the new partitions' leaders before it answers all the same."""
MAX_TOPICS = 2000
"""Most topics of one request: its answer has all configs of each."""
AT_ONCE = 100
"""Topics of one request that are on their way to the controller; a forwarded command is a call to a peer, and those are
bounded too."""
DESCRIBED = 500
"""Topics of one request whose configs are in the answer: each is some forty rows, and a turn is not to last seconds."""


class _Creation:
    """One CreateTopics request."""

    def __init__(self, api: TopicApi, caller: Caller, version: int, validate_only: bool, silent: bool) -> None:
        """`silent`: so many topics that their configs are left out of the answer."""
        self._api = api
        self._caller = caller
        self._version = version
        self._validate_only = validate_only
        self._silent = silent
        self._load = leaders(api.cluster.state)
        self._turns = DeferredSemaphore(AT_ONCE)
        self._defaults: list[bodies.CreateTopicsAnswerConfigs] | None = None
        self.refusal: CallRefused | None = None
        """Why nothing of this request is done."""

    def one(self, wanted: bodies.CreateTopicsRequestTopics, twice: bool) -> Deferred[bodies.CreateTopicsAnswerTopics]:
        """One topic's row of the answer."""
        name = wanted["name"]
        row: bodies.CreateTopicsAnswerTopics = {
            "name": name, "topic_id": NO_ID, "error_code": 0, "error_message": None, "topic_config_error_code": 0,
            "num_partitions": -1, "replication_factor": -1, "configs": [],
        }  # fmt: skip

        def created(_none: None) -> bodies.CreateTopicsAnswerTopics:
            return {**row, "topic_id": bytes.fromhex(command.topic_id)}

        def refused(error: BaseException) -> bodies.CreateTopicsAnswerTopics:
            return {**row, **refusal(error)}

        try:
            if self.refusal is not None:
                raise self.refusal
            if twice:
                raise CallRefused(errors.INVALID_REQUEST, f"Duplicate topic name: {name}")
            command = self._plan(wanted)
            if not self._validate_only:
                self._api.quotas.change(self._caller, "CreateTopics", self._version, len(command.partitions))
        except NebulaError as error:
            return succeed(refused(error))
        if self._api.rights.may(self._caller, Operation.DESCRIBE_CONFIGS, Resource.TOPIC, name):
            row["num_partitions"], row["replication_factor"] = len(command.partitions), len(command.partitions[0][1])
            row["configs"] = self._described(command.configs)
        else:
            row["topic_config_error_code"] = errors.TOPIC_AUTHORIZATION_FAILED
        if self._validate_only:
            return succeed(row)
        done: Deferred[Any] = self._turns.run(self._api.topics.create, command)
        done.addCallback(lambda _outcome: self._api.have_leaders(name))
        return done.addCallbacks(created, lambda failure: refused(failure.value))

    def _described(self, configs: Mapping[str, str]) -> list[bodies.CreateTopicsAnswerConfigs]:
        """All configs of a topic; the same rows for all topics that set none."""
        if self._silent:
            return []
        if configs:
            return list(topic_configs(configs, self._api.cluster.state.cluster_configs))
        if self._defaults is None:
            self._defaults = list(topic_configs({}, self._api.cluster.state.cluster_configs))
        return self._defaults

    def _plan(self, wanted: bodies.CreateTopicsRequestTopics) -> CreateTopic:
        return self._api.topics.plan(
            wanted["name"], wanted["num_partitions"], wanted["replication_factor"],
            [(row["partition_index"], row["broker_ids"]) for row in wanted["assignments"]],
            {config["name"]: config["value"] for config in wanted["configs"]}, self._load,
        )  # fmt: skip


PREFERRED, UNCLEAN = 0, 1
WAIT_S = 10.0
"""How long an answer waits for transfers at most, whatever the client asks: they take a few round trips."""


@dataclass(eq=False, repr=False)
class TopicApi:
    """Topics and their partitions."""

    cluster: ClusterView
    rights: Authorizer
    quotas: ClientQuotas
    topics: TopicCreation
    settings: NodeSettings

    def create_topics(
        self, body: bodies.CreateTopicsRequest, version: int, caller: Caller
    ) -> Deferred[bodies.CreateTopicsAnswer]:
        """CreateTopics: each topic on its own; a name asked for twice is refused, once, as in Kafka."""
        times = Counter(t["name"] for t in body["topics"])
        once = {t["name"]: t for t in body["topics"]}
        call = _Creation(self, caller, version, body["validate_only"], silent=len(once) > DESCRIBED)
        if len(once) > MAX_TOPICS:
            call.refusal = CallRefused(
                errors.POLICY_VIOLATION, f"At most {MAX_TOPICS} topics are created by one request."
            )
        elif sum(self._asked_for(t) for t in body["topics"]) > MAX_PARTITIONS:
            call.refusal = CallRefused(errors.POLICY_VIOLATION, "Excessively large number of partitions per request.")
        waits = [call.one(t, times[name] > 1) for name, t in once.items()]
        return gatherResults(waits).addCallback(lambda rows: {"throttle_time_ms": 0, "topics": rows})

    def _asked_for(self, wanted: bodies.CreateTopicsRequestTopics) -> int:
        count = wanted["num_partitions"]
        return len(wanted["assignments"]) or (self.settings.partitions if count == -1 else max(0, count))

    def have_leaders(self, name: str, count: int = 1) -> Deferred[None]:
        """Fires when `name` is known here with `count` partitions or more, all with leaders: clients publish at once (gotcha 34)."""

        def check() -> bool:
            topic = self.cluster.topic(name)
            if topic is None or len(topic.partitions) < count:
                return False
            return all(self.cluster.live_leader(info.group)[0] for info in topic.partitions)

        return self.cluster.wait_until(check, LEADERS_S)

    def delete_topics(
        self, body: bodies.DeleteTopicsRequest, version: int, caller: Caller
    ) -> Deferred[bodies.DeleteTopicsAnswer]:
        """DeleteTopics: by name, or from v6 by id."""
        wanted = body.get("topics") or [{"name": n, "topic_id": NO_ID} for n in body.get("topic_names") or []]
        times = Counter((want["name"], want["topic_id"] or NO_ID) for want in wanted)
        turns = DeferredSemaphore(AT_ONCE)

        def count(partitions: int) -> None:
            self.quotas.change(caller, "DeleteTopics", version, partitions)

        waits = [self._delete_one(name, topic_id, n > 1, turns, count) for (name, topic_id), n in times.items()]
        return gatherResults(waits).addCallback(lambda rows: {"throttle_time_ms": 0, "responses": rows})

    def _delete_one(
        self, name: str | None, topic_id: bytes, twice: bool, turns: DeferredSemaphore,
        count: Callable[[int], None],
    ) -> Deferred[bodies.DeleteTopicsAnswerResponses]:  # fmt: skip
        row: bodies.DeleteTopicsAnswerResponses = {
            "name": name,
            "topic_id": topic_id,
            "error_code": 0,
            "error_message": None,
        }

        def refused(error: BaseException) -> bodies.DeleteTopicsAnswerResponses:
            return {**row, **refusal(error)}

        try:
            command = self._deletion(name, topic_id, twice)
            count(len(self.cluster.state.topics.topics[command.name].partitions))
        except CallRefused as error:
            return succeed(refused(error))
        row["name"], row["topic_id"] = command.name, bytes.fromhex(command.topic_id)
        done: Deferred[Any] = turns.run(self.cluster.submit, command)
        return done.addCallback(judged).addCallbacks(lambda _outcome: row, lambda failure: refused(failure.value))

    def _deletion(self, name: str | None, topic_id: bytes, twice: bool) -> DeleteTopic:
        """The command. Whether the topic still is there the controller's log decides: this node may lag behind it.

        :raises CallRefused: the request is wrong, or the topic is not there.
        """
        if name is not None and topic_id != NO_ID:
            raise CallRefused(errors.INVALID_REQUEST, "You may not specify both topic name and topic id.")
        if name is None and topic_id == NO_ID:
            raise CallRefused(errors.INVALID_REQUEST, "Neither topic name nor id were specified.")
        if twice:
            raise CallRefused(errors.INVALID_REQUEST, "Duplicate topic name." if name else "Duplicate topic id.")
        topic = self.cluster.topic(name, topic_id)
        if topic is None:
            code = errors.UNKNOWN_TOPIC_ID if name is None else errors.UNKNOWN_TOPIC_OR_PARTITION
            raise CallRefused(code, "This server does not host this topic-partition.")
        if topic.name in COORDINATED:
            text = f"{topic.name} holds the consumer groups or the transactions of producers, and cannot be deleted."
            raise CallRefused(errors.INVALID_REQUEST, text)
        term = max(self.cluster.leader(info.group)[1] for info in topic.partitions)
        return DeleteTopic(topic.name, topic.topic_id, term)

    def create_partitions(
        self, body: bodies.CreatePartitionsRequest, version: int, caller: Caller
    ) -> Deferred[bodies.CreatePartitionsAnswer]:
        """CreatePartitions: each topic on its own; a name asked for twice is refused, once."""
        times = Counter(t["name"] for t in body["topics"])
        once = {t["name"]: t for t in body["topics"]}
        load, turns = leaders(self.cluster.state), DeferredSemaphore(AT_ONCE)

        def count(partitions: int) -> None:
            self.quotas.change(caller, "CreatePartitions", version, partitions)

        waits = [self._grow(t, body["validate_only"], times[name] > 1, load, turns, count) for name, t in once.items()]
        return gatherResults(waits).addCallback(lambda rows: {"throttle_time_ms": 0, "results": rows})

    def _grow(
        self, wanted: bodies.CreatePartitionsRequestTopics, validate_only: bool, twice: bool, load: dict[NodeName, int],
        turns: DeferredSemaphore, count: Callable[[int], None],
    ) -> Deferred[bodies.CreatePartitionsAnswerResults]:  # fmt: skip
        name = wanted["name"]
        row: bodies.CreatePartitionsAnswerResults = {"name": name, "error_code": 0, "error_message": None}

        def refused(error: BaseException) -> bodies.CreatePartitionsAnswerResults:
            return {**row, **refusal(error)}

        try:
            if twice:
                raise CallRefused(errors.INVALID_REQUEST, "Duplicate topic name.")
            command = self._growth(name, wanted["count"], wanted["assignments"], load)
            if not validate_only:
                count(len(command.partitions))
        except NebulaError as error:
            return succeed(refused(error))
        if validate_only:
            return succeed(row)
        done: Deferred[Any] = turns.run(self.topics.create, command)
        done.addCallback(lambda _outcome: self.have_leaders(name, wanted["count"]))
        return done.addCallbacks(lambda _none: row, lambda failure: refused(failure.value))

    def _growth(
        self, name: str, count: int, assignments: list[bodies.CreatePartitionsRequestAssignments] | None,
        load: dict[NodeName, int],
    ) -> AddPartitions:  # fmt: skip
        """The command, checked. :raises NebulaError: with the reason why it cannot be."""
        state, topic = self.cluster.state, self.cluster.topic(name)
        if topic is None:
            raise UnknownTopic("This server does not host this topic-partition.")
        if name in COORDINATED:
            text = (
                f"{name} keeps its partitions: where a group or a transactional id belongs follows from their number."
            )
            raise CallRefused(errors.INVALID_REQUEST, text)
        have = len(topic.partitions)
        if count == have:
            raise PartitionCountRefused(f"Topic already has {have} partition(s).")
        if count < have:
            raise PartitionCountRefused(
                f"The topic {name} currently has {have} partition(s); {count} would not be an increase."
            )
        if count > MAX_PARTITIONS:
            raise PartitionCountRefused(f"A topic has at most {MAX_PARTITIONS} partitions, not {count}.")
        factor = len(topic.partitions[0].replicas)
        if assignments is None:
            replicas = spread(state, count - have, factor, load)
        elif len(assignments) != count - have:
            text = f"Attempted to add {count - have} partition(s), but {len(assignments)} assignment(s) were given."
            raise PlacementRefused(text)
        else:
            replicas = tuple(assigned(state, row["broker_ids"], factor) for row in assignments)
        return AddPartitions(name, have, tuple((0, names) for names in replicas))


@dataclass(eq=False, repr=False)
class PlacementApi:
    """Where replicas lie, and which of them leads."""

    cluster: ClusterView
    replicas: Replicas
    topics: TopicCreation
    peers: Links

    def alter_partition_reassignments(
        self, body: bodies.AlterPartitionReassignmentsRequest, version: int, caller: Caller
    ) -> Deferred[bodies.AlterPartitionReassignmentsAnswer]:
        """It answers when the wish is committed; the list shows how far it has come."""
        turns = DeferredSemaphore(AT_ONCE)
        free = body.get("allow_replication_factor_change", True)
        waits = [
            gatherResults([self._reassign(topic["name"], part, free, turns) for part in topic["partitions"]])
            for topic in body["topics"]
        ]

        def answered(
            rows: list[list[bodies.AlterPartitionReassignmentsAnswerPartitions]],
        ) -> bodies.AlterPartitionReassignmentsAnswer:
            named_rows = zip(body["topics"], rows, strict=True)
            return {
                "throttle_time_ms": 0, "allow_replication_factor_change": free, "error_code": 0, "error_message": None,
                "responses": [{"name": topic["name"], "partitions": parts} for topic, parts in named_rows],
            }  # fmt: skip

        return gatherResults(waits).addCallback(answered)

    def _reassign(
        self, name: str, wanted: bodies.AlterPartitionReassignmentsRequestPartitions, free: bool,
        turns: DeferredSemaphore,
    ) -> Deferred[bodies.AlterPartitionReassignmentsAnswerPartitions]:  # fmt: skip
        row: bodies.AlterPartitionReassignmentsAnswerPartitions = {
            "partition_index": wanted["partition_index"], "error_code": 0, "error_message": None,
        }  # fmt: skip

        def refused(error: BaseException) -> bodies.AlterPartitionReassignmentsAnswerPartitions:
            return {**row, **refusal(error)}

        try:
            command = self._reassignment(name, wanted["partition_index"], wanted["replicas"], free)
        except NebulaError as error:
            return succeed(refused(error))
        done: Deferred[Any] = turns.run(self.topics.create, command)
        return done.addCallbacks(lambda _outcome: row, lambda failure: refused(failure.value))

    def _reassignment(self, name: str, index: int, replicas: list[int] | None, free: bool) -> Reassign:
        topic = self.cluster.topic(name)
        if topic is None or not 0 <= index < len(topic.partitions):
            raise UnknownTopic(f"Unable to find a partition {name}-{index}.")
        info = topic.partitions[index]
        if replicas is None:
            if not info.target:
                raise NoReassignment("No partition reassignment is in progress.")
            return Reassign(name, index, ())
        names = assigned(self.cluster.state, replicas)
        if not free and len(names) != len(info.replicas):
            raise ReplicaCountRefused(f"The replication factor would change from {len(info.replicas)} to {len(names)}.")
        return Reassign(name, index, names)

    def list_partition_reassignments(
        self, body: bodies.ListPartitionReassignmentsRequest, version: int, caller: Caller
    ) -> bodies.ListPartitionReassignmentsAnswer:
        """ListPartitionReassignments: of the partitions named, or of all."""
        rows = [row for row in (self._listed(*place) for place in self._places(body["topics"])) if row is not None]
        topics: dict[str, list[bodies.ListPartitionReassignmentsAnswerPartitions]] = {}
        for name, row in rows:
            topics.setdefault(name, []).append(row)
        return {
            "throttle_time_ms": 0, "error_code": 0, "error_message": None,
            "topics": [{"name": name, "partitions": parts} for name, parts in topics.items()],
        }  # fmt: skip

    def _places(self, wanted: list[bodies.ListPartitionReassignmentsRequestTopics] | None) -> Iterator[tuple[str, int]]:
        if wanted is not None:
            yield from ((topic["name"], index) for topic in wanted for index in topic["partition_indexes"])
        else:
            topics = self.cluster.state.topics.topics
            yield from ((name, index) for name, topic in topics.items() for index in range(len(topic.partitions)))

    def _listed(self, name: str, index: int) -> tuple[str, bodies.ListPartitionReassignmentsAnswerPartitions] | None:
        topic = self.cluster.topic(name)
        if topic is None or not 0 <= index < len(topic.partitions) or not topic.partitions[index].target:
            return None
        info = topic.partitions[index]

        def ids(names: Iterable[str]) -> list[int]:
            return [self.cluster.node_id(each) for each in names]

        return name, {
            "partition_index": index,
            "replicas": ids(dict.fromkeys((*info.target, *info.replicas))),
            "adding_replicas": ids(moves.adding(info)),
            "removing_replicas": ids(moves.removing(info)),
        }

    def elect_leaders(
        self, body: bodies.ElectLeadersRequest, version: int, caller: Caller
    ) -> bodies.ElectLeadersAnswer | Deferred[bodies.ElectLeadersAnswer]:
        """Of all partitions only those are answered that do not have the wanted leader, as in Kafka."""
        kind, wanted = body.get("election_type", PREFERRED), body["topic_partitions"]
        if kind not in (PREFERRED, UNCLEAN):
            return {"error_code": errors.INVALID_REQUEST, "replica_election_results": []}
        rows: Rows = {}
        moving: dict[GroupID, tuple[str, int]] = {}
        for name, index in self._elected_places(wanted):
            row: bodies.ElectLeadersAnswerPartitionResult = {
                "partition_id": index,
                "error_code": 0,
                "error_message": None,
            }
            rows[name, index] = row
            group = self._judge(kind, name, index, row)
            if group is not None:
                moving[group] = (name, index)
        if wanted is None:
            rows = {place: row for place, row in rows.items() if row["error_code"] != errors.ELECTION_NOT_NEEDED}
        wait = min(WAIT_S, max(0.0, body.get("timeout_ms", 60_000) / 1000))
        return self._move(moving, wait).addCallback(lambda _none: self._answer(rows, moving))

    def _elected_places(
        self, wanted: list[bodies.ElectLeadersRequestTopicPartitions] | None
    ) -> Iterator[tuple[str, int]]:
        if wanted is not None:
            yield from ((topic["topic"], index) for topic in wanted for index in topic["partitions"])
        else:
            topics = self.cluster.state.topics.topics
            yield from ((name, index) for name, topic in topics.items() for index in range(len(topic.partitions)))

    def _judge(self, kind: int, name: str, index: int, row: bodies.ElectLeadersAnswerPartitionResult) -> GroupID | None:
        """The group that has to move, or None and an error in `row`."""
        topic = self.cluster.topic(name)
        if topic is None or not 0 <= index < len(topic.partitions):
            text = f"There is no partition {name}-{index}."
            row.update({"error_code": errors.UNKNOWN_TOPIC_OR_PARTITION, "error_message": text})
            return None
        info = topic.partitions[index]
        leader, _term = self.cluster.live_leader(info.group)
        if leader is not None and (kind == UNCLEAN or leader == info.goal[0]):
            row.update({"error_code": errors.ELECTION_NOT_NEEDED, "error_message": "Leader election not needed."})
        elif kind == UNCLEAN:
            text = "There is no unclean election here: a replica that lacks committed records never leads."
            row.update({"error_code": errors.ELIGIBLE_LEADERS_NOT_AVAILABLE, "error_message": text})
        elif leader is None or not self.cluster.is_there(info.goal[0]):
            text = "The preferred leader, or a leader to take over from, is not available."
            row.update({"error_code": errors.PREFERRED_LEADER_NOT_AVAILABLE, "error_message": text})
        else:
            return info.group
        return None

    def preferred(self, group: GroupID) -> NodeName | None:
        """The node that should lead `group`; None if the group is gone."""
        topics = self.cluster.state.topics
        if group not in topics.by_group:
            return None
        name, index = topics.by_group[group]
        return topics.topics[name].partitions[index].goal[0]

    def _move(self, moving: dict[GroupID, tuple[str, int]], seconds: float) -> Deferred[Any]:
        """Ask each leader to hand over; fires when all have, or `seconds` are over."""
        by_leader: dict[NodeName, list[GroupID]] = {}
        for group in moving:
            leader = self.cluster.leader(group)[0]
            if leader is not None:
                by_leader.setdefault(leader, []).append(group)
        asked = [self._ask(leader, groups) for leader, groups in by_leader.items()]

        def moved() -> bool:
            return all(self.cluster.live_leader(group)[0] == self.preferred(group) for group in moving)

        return gatherResults(asked).addCallback(lambda _none: self.cluster.wait_until(moved, seconds))

    def _ask(self, leader: NodeName, groups: list[GroupID]) -> Deferred[Any]:
        if leader == self.cluster.me.node:
            self.hand_over(groups)
            return succeed(None)
        return self.peers.call(leader, "hand_over", groups).addErrback(lambda _gone: None)

    def hand_over(self, groups: list[GroupID]) -> None:
        """As the leader of these groups: transfer them to their preferred replicas, where those vote."""
        for group in groups:
            replica, name = self.replicas.groups.get(group), self.preferred(group)
            if replica is not None and replica.leads and name is not None:
                target = next((voter for voter in replica.members.voters if voter.node == name), None)
                if target is not None and target != self.cluster.me:
                    replica.members.transfer(target)

    def _answer(self, rows: Rows, moving: dict[GroupID, tuple[str, int]]) -> bodies.ElectLeadersAnswer:
        for group, place in moving.items():
            if self.cluster.live_leader(group)[0] != self.preferred(group):
                text = "The preferred leader has not taken over yet: it is still catching up, or did not answer."
                rows[place].update({"error_code": errors.PREFERRED_LEADER_NOT_AVAILABLE, "error_message": text})
        topics: dict[str, list[bodies.ElectLeadersAnswerPartitionResult]] = {}
        for (name, _index), row in rows.items():
            topics.setdefault(name, []).append(row)
        return {
            "throttle_time_ms": 0, "error_code": 0,
            "replica_election_results": [{"topic": name, "partition_result": parts} for name, parts in topics.items()],
        }  # fmt: skip
