"""StreamsGroup: the state machine of a group whose members run one application of Kafka Streams."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, ClassVar

from nebula.cluster.groups.assigned import AssignedGroup, MembershipResult
from nebula.cluster.groups.assigned.group import AssignedGroupHost, AssignedGroupSettings, AssignmentTask
from nebula.cluster.groups.assigned.member import AssignedRoster, ReconciliationState
from nebula.cluster.groups.assigned.records import RecordFormats, RecordKinds, RecordName
from nebula.cluster.groups.group_error import GroupError
from nebula.cluster.groups.streams.assignor import TaskClient, assign_tasks
from nebula.cluster.groups.streams.member import (
    StreamsEndpoint,
    StreamsHeartbeat,
    StreamsMember,
    StreamsTask,
    TaskRole,
    by_subtopology,
    check_streams_heartbeat,
)
from nebula.cluster.groups.streams.topology import (
    StatusRow,
    StreamsStatus,
    StreamsTopology,
    TopicCheck,
    check_topics,
    read_topology,
    topology_body,
)
from nebula.cluster.wrapping import wrap_counter
from nebula.wire import errors


class StreamsRecordKind(IntEnum):
    """The records of a streams group, in the formats of Kafka 4.3."""

    GROUP = 17
    MEMBER = 19
    TARGET = 20
    MEMBER_TARGET = 21
    CURRENT = 22
    TOPOLOGY = 23
    """The record type of the application's topology."""


STREAMS_KINDS = RecordKinds(
    StreamsRecordKind.GROUP, StreamsRecordKind.MEMBER, StreamsRecordKind.TARGET, StreamsRecordKind.MEMBER_TARGET,
    StreamsRecordKind.CURRENT,
)  # fmt: skip
_TASKS = """
    subtopology_id string
    partitions int32[]"""
_CURRENT_TASKS = f"""{_TASKS}
    assignment_epochs int32[] null 0+ tag 0 0+"""
_TOPICS = """
      name string
      partitions int32
      replication_factor int16
      topic_configs []
        key string
        value string"""
STREAMS_RECORDS = RecordFormats(
    f"""
response 17 StreamsGroupValue 0
  epoch int32
  metadata_hash int64
  validated_topology_epoch int32 0+ tag 0 0+ = -1
  last_assignment_configs [] null 0+ tag 1 0+
    key string
    value string
response 19 StreamsMemberValue 0
  instance_id string null 0+
  rack string null 0+
  client_id string
  client_host string
  rebalance_ms int32 = -1
  topology_epoch int32
  process_id string
  endpoint {{}} null 0+
    host string
    port uint16
  tags []
    key string
    value string
response 20 StreamsTargetValue 0
  epoch int32
  computed_ms int64 0+ tag 0 0+
response 21 StreamsMemberTargetValue 0
  active []{_TASKS}
  standby []{_TASKS}
  warmup []{_TASKS}
response 22 StreamsCurrentValue 0
  epoch int32
  previous_epoch int32
  state int8
  active []{_CURRENT_TASKS}
  standby []{_CURRENT_TASKS}
  warmup []{_CURRENT_TASKS}
  active_revoking []{_CURRENT_TASKS}
  standby_revoking []{_CURRENT_TASKS}
  warmup_revoking []{_CURRENT_TASKS}
response 23 StreamsTopologyValue 0
  epoch int32
  subtopologies []
    subtopology_id string
    source_topics string[]
    source_topic_regex string[]
    state_changelog_topics []{_TOPICS}
    repartition_sink_topics string[]
    repartition_source_topics []{_TOPICS}
    copartition_groups []
      source_topics int16[]
      source_topic_regex int16[]
      repartition_source_topics int16[]
""",
    STREAMS_KINDS.of_member,
)


STREAMS = "streams"


class StreamsGroup(AssignedGroup[StreamsHeartbeat, StreamsMember, StreamsTask]):
    protocol_type = STREAMS
    records, kinds = STREAMS_RECORDS, STREAMS_KINDS

    def __init__(self, name: str, settings: StreamsGroupSettings, host: AssignedGroupHost) -> None:
        super().__init__(name, host, StreamsRoster())
        self._settings = settings
        self.topology: StreamsTopology | None = None
        """The topology that the first member sent. It applies until the group is empty."""
        self._brought: StreamsTopology | None = None
        """The topology of a joining member, if it replaces the group's."""
        self.topics = TopicCheck()
        """The result of the last check of the topology against the topics."""
        self.validated = -1
        """The epoch of the topology whose topics were all there when the group's epoch began;
        -1 if some were missing."""
        self.standbys = 0
        """How many standbys each task had to have then."""
        self.endpoint_epoch = 0
        """Increases when the tasks of an instance that serves interactive queries change.
        Each coordinator restarts it."""
        self._delay = "assignment interval"
        """Why tasks are not assigned yet, if they are not."""
        self._shutdown_by = ""
        """The member that asked all instances to end."""

    @property
    def settings(self) -> StreamsGroupSettings:
        return self._coordinator.configured(self.name, self._settings)

    @property
    def state(self) -> str:
        ready = self.topology is not None and self.validated == self.topology.epoch
        return super().state if ready or self._refusal or not self.live else "NotReady"

    def subscribed(self) -> frozenset[str]:
        parts = self.topology.subtopologies if self.topology is not None and self.live else ()
        return frozenset(name for part in parts for name in part.inputs)

    def reads(self, member: StreamsMember) -> dict[str, list[int]]:
        return self.partitions_of(member, TaskRole.ACTIVE)

    def partitions_of(self, member: StreamsMember, role: TaskRole) -> dict[str, list[int]]:
        """The partitions of the topics that belong to a member's tasks."""
        found: dict[str, list[int]] = {}
        inputs = {part.subtopology_id: part.inputs for part in self.topology.subtopologies} if self.topology else {}
        for part, numbers in by_subtopology(member.assigned, role).items():
            for name in inputs.get(part, ()):
                count = self._count(name) or 0
                found[name] = [number for number in numbers if number < count]
        return found

    def partition_of(self, topic: str, number: int) -> StreamsTask | None:
        """The task that reads this partition."""
        parts = self.topology.subtopologies if self.topology is not None else ()
        found = next((part.subtopology_id for part in parts if topic in part.inputs), None)
        return StreamsTask(TaskRole.ACTIVE, found, number) if found is not None else None

    def statuses(self, member: StreamsMember) -> list[StatusRow]:
        """The group statuses to report to a member."""
        rows = []
        if self.topology is not None and member.topology_epoch < self.topology.epoch:
            text = (
                f"The member's topology epoch {member.topology_epoch} is behind the group's topology epoch "
                f"{self.topology.epoch}."
            )
            rows.append(StatusRow(StreamsStatus.STALE_TOPOLOGY, text))
        if self.epoch != self.assignment_epoch:
            text = f"Assignment delayed due to the configured {self._delay}."
            rows.append(StatusRow(StreamsStatus.ASSIGNMENT_DELAYED, text))
        if self.topics.problem is not None:
            rows.append(self.topics.problem)
        if self._shutdown_by:
            text = (
                f"Streams group member {self._shutdown_by} encountered a fatal error and requested a shutdown "
                "for the entire"
                " application."
            )
            rows.append(StatusRow(StreamsStatus.SHUTDOWN_APPLICATION, text))
        return rows

    # ── members ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _check(self, request: StreamsHeartbeat) -> None:
        check_streams_heartbeat(request)

    def process_heartbeat(self, request: StreamsHeartbeat, now: float) -> MembershipResult[StreamsTask]:
        """Process the heartbeat of a joining or existing member, and advance it towards its target assignment.
        The result is valid `when_saved`.

        :raises GroupError: the heartbeat is refused.
        """
        if not self.live:  # others start at the same time, and each would move tasks
            self._assign_at = max(self._assign_at, now + self.settings.initial_delay_s)
            self._delay = "initial rebalance delay"
        response = super().process_heartbeat(request, now)
        if request.shutdown:
            self._shutdown_by = self._shutdown_by or request.member_id
        if response.assigned is not None and self.members[request.member_id].endpoint is not None:
            self.endpoint_epoch = wrap_counter(self.endpoint_epoch + 1)
        return response

    def _leave(self, request: StreamsHeartbeat, now: float) -> MembershipResult[StreamsTask]:
        response = super()._leave(request, now)
        if request.shutdown and self.live:
            self._shutdown_by = self._shutdown_by or request.member_id
        return response

    def _rejoining_member(self, request: StreamsHeartbeat) -> StreamsMember | None:
        """The first member of an empty group sets the topology. Later members must run the same one."""
        alone, topology = not self.live, request.topology
        if topology is None or self.topology is None or alone:
            check_topics(topology or StreamsTopology(0, ()), lambda _name: 1)
        elif topology.epoch >= self.topology.epoch and topology != self.topology:
            text = (
                "Topology updates are not supported yet: all instances must have the same topology. "
                "Stop the instances with the old topology first."
            )
            raise GroupError(errors.INVALID_REQUEST, text)
        self._brought = topology if alone and topology != self.topology else None
        return super()._rejoining_member(request)

    def _require_member(self, request: StreamsHeartbeat) -> StreamsMember:
        member = super()._require_member(request)
        for task in request.owned or () if self.topics.tasks and self.topics.problem is None else ():
            count = self.topics.tasks.get(task.subtopology)
            if count is None:
                text = f"Subtopology {task.subtopology} does not exist in the topology."
                raise GroupError(errors.INVALID_REQUEST, text)
            if not 0 <= task.partition < count:
                text = f"Task {task.partition} for subtopology {task.subtopology} is invalid. It has {count} tasks."
                raise GroupError(errors.INVALID_REQUEST, text)
        return member

    def _new_member(self, member_id: str) -> StreamsMember:
        return StreamsMember(member_id)

    def _update(self, member: StreamsMember, request: StreamsHeartbeat) -> bool:
        if self._brought is not None:
            self.adopt(self._brought)
            self._journal.note(RecordName(StreamsRecordKind.TOPOLOGY))
        if not super()._update(member, request):
            return False
        self._changed = True
        return True

    def adopt(self, topology: StreamsTopology) -> None:
        """Set the topology that the members run."""
        self._account_memory(topology.nbytes - (self.topology.nbytes if self.topology is not None else 0))
        self.topology, self._brought, self._seen_version = topology, None, -1

    def remove(self, member: StreamsMember) -> None:
        super().remove(member)
        if member.endpoint is not None:
            self.endpoint_epoch = wrap_counter(self.endpoint_epoch + 1)
        if not self.live:
            self._shutdown_by = ""

    # ── assignments ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _count(self, name: str) -> int | None:
        topic = self._coordinator.topic(name)
        return topic.partitions if topic is not None else None

    def _required_topics(self) -> frozenset[str]:
        return self.topology.needed() if self.topology is not None else frozenset()

    def _check_topics(self) -> None:
        seen = self._seen_version
        super()._check_topics()
        if seen != self._seen_version and self.topology is not None:
            try:
                self.topics = check_topics(self.topology, self._count)
            except GroupError as refused:
                self.topics = TopicCheck(StatusRow(StreamsStatus.INCORRECTLY_PARTITIONED_TOPICS, str(refused)))
        epoch = self.topology.epoch if self.topology is not None and self.topics.problem is None else -1
        standbys = self.settings.standbys
        if (epoch, standbys) != (self.validated, self.standbys):
            self.validated, self.standbys, self._changed = epoch, standbys, True

    def _assignment_computed(
        self, task: AssignmentTask[StreamsTask], target_assignment: Mapping[str, frozenset[StreamsTask]]
    ) -> None:
        self._delay = "assignment interval"
        super()._assignment_computed(task, target_assignment)

    def _assignment_task(self) -> TaskAssignment:
        parts = self.topology.subtopologies if self.topology is not None else ()
        stateful = frozenset(part.subtopology_id for part in parts if part.changelogs)
        members = {
            member.member_id: TaskClient(member.process_id, self.target_assignment.get(member.member_id, frozenset()))
            for member in self.roster
        }
        tasks = self.topics.tasks if self.topics.problem is None else {}
        return TaskAssignment(self.epoch, members, tasks, stateful, self.standbys)

    # ── what the log holds ──────────────────────────────────────────────────────────────────────────────────────────

    def _names(self) -> set[RecordName]:
        return super()._names() | {RecordName(StreamsRecordKind.TOPOLOGY)}

    def _body(self, name: RecordName) -> dict[str, Any] | None:
        if name.kind == StreamsRecordKind.TOPOLOGY:
            return topology_body(self.topology) if self.topology is not None else None
        body = super()._body(name)
        if body is not None and name.kind == StreamsRecordKind.GROUP:
            body["validated_topology_epoch"] = self.validated
            body["last_assignment_configs"] = [{"key": STANDBYS, "value": str(self.standbys)}]
        return body

    def _target_body(self, target: frozenset[StreamsTask]) -> dict[str, Any]:
        return _group_tasks(dict.fromkeys(target, 0))

    def _member_body(self, member: StreamsMember, current: bool) -> dict[str, Any]:
        if current:
            return {
                "state": member.state + _STABLE,
                **_group_tasks(member.assigned),
                **_group_tasks(member.revoking, "_revoking"),
            }
        return {
            "topology_epoch": member.topology_epoch,
            "process_id": member.process_id,
            "endpoint": member.endpoint._asdict() if member.endpoint is not None else None,
            "tags": [{"key": key, "value": value} for key, value in member.tags],
        }

    def _restore(self, name: RecordName, body: Mapping[str, Any], now: float) -> None:
        kind, detail = name
        if kind == StreamsRecordKind.GROUP:
            self.validated = body.get("validated_topology_epoch", -1)
            configs = {row["key"]: row["value"] for row in body.get("last_assignment_configs") or ()}
            self.standbys = int(configs.get(STANDBYS, 0))
        elif kind == StreamsRecordKind.TOPOLOGY:
            self.adopt(read_topology(body))
        elif kind == StreamsRecordKind.MEMBER_TARGET:
            self.restore_target(detail, frozenset(_tasks(body, 0)))
        elif kind in STREAMS_KINDS.of_member:
            self.restore_member(
                detail, _member_fields(body) if kind == StreamsRecordKind.MEMBER else _assignment_fields(body), now
            )


# The coordinator's interface to a streams group: limits, and the computation of a task assignment.


@dataclass(frozen=True, slots=True)
class StreamsGroupSettings(AssignedGroupSettings):
    """Kafka calls these broker settings group.streams.session.timeout.ms, .heartbeat.interval.ms, and so on."""

    CONFIGS: ClassVar[Mapping[str, tuple[str, int]]] = {
        "streams.session.timeout.ms": ("session_s", 1000),
        "streams.heartbeat.interval.ms": ("heartbeat_s", 1000),
        "streams.assignment.interval.ms": ("interval_s", 1000),
        "streams.initial.rebalance.delay.ms": ("initial_delay_s", 1000),
        "streams.num.standby.replicas": ("standbys", 1),
    }
    initial_delay_s: float = 3.0
    """How long the first member of an empty group waits for others, before tasks are assigned."""
    standbys: int = 0
    """How many copies the state of a task has beside the active one."""


@dataclass(frozen=True, slots=True)
class TaskAssignment:
    """One computation. It shares nothing with the group that can change."""

    epoch: int
    members: Mapping[str, TaskClient]
    tasks: Mapping[str, int]
    """How many each subtopology has; none if some topic is missing."""
    stateful: frozenset[str]
    standbys: int

    @property
    def size(self) -> int:
        """Members and tasks together; the work grows with them."""
        return len(self.members) + sum(self.tasks.values()) * (1 + self.standbys)

    def run(self) -> dict[str, frozenset[StreamsTask]]:
        """Compute the target assignment, by member ID."""
        return assign_tasks(self.members, self.tasks, self.stateful, self.standbys)


# Tasks and members as records have them.

STANDBYS = "num.standby.replicas"
"""The config that assignments depend on, as records name it."""
_STABLE = 1
"""The number of the first state in the log."""


def _group_tasks(tasks: Mapping[StreamsTask, int], suffix: str = "") -> dict[str, list[dict[str, Any]]]:
    """Tasks by role and subtopology. Only active ones have epochs in the log."""
    found: dict[str, list[dict[str, Any]]] = {}
    for role in TaskRole:
        rows = found[role.name.lower() + suffix] = []
        for part, numbers in by_subtopology(tasks, role).items():
            epochs = [tasks[StreamsTask(role, part, number)] for number in numbers] if role is TaskRole.ACTIVE else None
            rows.append({"subtopology_id": part, "partitions": numbers, "assignment_epochs": epochs})
    return found


def _tasks(body: Mapping[str, Any], epoch: int, suffix: str = "") -> dict[StreamsTask, int]:
    """Tasks with their epochs; `epoch` for those that have none."""
    return {
        StreamsTask(role, row["subtopology_id"], number): since
        for role in TaskRole
        for row in body[role.name.lower() + suffix]
        for number, since in _with_epochs(row["partitions"], row.get("assignment_epochs"), epoch)
    }


def _with_epochs(numbers: list[int], epochs: list[int] | None, epoch: int) -> Iterable[tuple[int, int]]:
    return zip(numbers, epochs if epochs is not None else [epoch] * len(numbers), strict=True)


def _member_fields(body: Mapping[str, Any]) -> dict[str, Any]:
    """A member's fields, by its record `MEMBER`."""
    endpoint = body["endpoint"]
    return {
        **body,
        "endpoint": StreamsEndpoint(endpoint["host"], endpoint["port"]) if endpoint is not None else None,
        "tags": tuple((row["key"], row["value"]) for row in body["tags"]),
    }


def _assignment_fields(body: Mapping[str, Any]) -> dict[str, Any]:
    """A member's fields, by its record `CURRENT`."""
    epoch = body["epoch"]
    return {
        "epoch": epoch,
        "previous_epoch": body["previous_epoch"],
        "state": ReconciliationState(body["state"] - _STABLE),
        "assigned": _tasks(body, epoch),
        "revoking": _tasks(body, epoch, "_revoking"),
    }


class StreamsRoster(AssignedRoster[StreamsMember, StreamsTask]):
    """The members of a streams group, and the owners of each task.

    A task is active on at most one member.
    A process has it only once, in any role, because its members share a state directory.
    """

    def __init__(self) -> None:
        super().__init__()
        self._holders: dict[tuple[str, int], set[tuple[str, TaskRole]]] = {}
        """(subtopology, partition) -> ids of the members that have it, with its role there."""

    def free(self, member: StreamsMember, task: StreamsTask) -> bool:
        """Whether the member may have this task in this role."""
        for member_id, role in self._holders.get(task[1:], ()):
            other = self.members.get(member_id)
            if other is None or other is member:
                continue
            if other.process_id == member.process_id or TaskRole.ACTIVE == role == task.role:
                return False
        return True

    def _take(self, member: StreamsMember, partitions: Iterable[StreamsTask]) -> None:
        for task in partitions:
            self._holders.setdefault(task[1:], set()).add((member.member_id, task.role))

    def _release(self, member: StreamsMember, partitions: Iterable[StreamsTask]) -> None:
        for task in partitions:
            holders = self._holders.get(task[1:], set())
            holders.discard((member.member_id, task.role))
            if not holders:
                self._holders.pop(task[1:], None)
