"""The members of streams groups: their state, their tasks and their heartbeats."""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from nebula.cluster.groups.assigned.member import JOIN_EPOCH, AssignedMember, MemberHeartbeat, check_names
from nebula.cluster.groups.group_error import GroupError
from nebula.cluster.groups.streams.topology import StreamsTopology, check_topology
from nebula.wire import errors


class TaskRole(IntEnum):
    """A member's role for a task."""

    ACTIVE = 0
    """The member processes the task's records."""
    STANDBY = 1
    """The member keeps a copy of the task's state."""
    WARMUP = 2
    """The member is building a copy of the state, to run the task soon."""


class StreamsTask(NamedTuple):
    """A task, as one member has it."""

    role: TaskRole
    subtopology: str
    partition: int


class StreamsEndpoint(NamedTuple):
    """The endpoint at which an instance serves interactive queries."""

    host: str
    port: int


@dataclass(slots=True, eq=False)
class StreamsMember(AssignedMember[StreamsTask]):
    """A thread of an instance of the application."""

    topology_epoch: int = -1
    """The epoch of the topology that the member runs."""
    process_id: str = ""
    """The member's application instance. Members of one instance share a disk, so it holds each task only once."""
    endpoint: StreamsEndpoint | None = None
    tags: tuple[tuple[str, str], ...] = ()
    """The client tags, as (name, value), which describe the member's location."""

    @property
    def subscription_fields(self) -> tuple[object, ...]:
        """The member's metadata, apart from its ID."""
        return self.topology_epoch, self.process_id, self.endpoint, self.tags

    @property
    def subscription_nbytes(self) -> int:
        host = len(self.endpoint.host) if self.endpoint is not None else 0
        return len(self.process_id) + host + sum(100 + len(key) + len(value) for key, value in self.tags)


def by_subtopology(tasks: Iterable[StreamsTask], role: TaskRole) -> dict[str, list[int]]:
    """The partitions of the tasks with this role, by subtopology, in order."""
    found: dict[str, list[int]] = {}
    for task in sorted(tasks):
        if task.role == role:
            found.setdefault(task.subtopology, []).append(task.partition)
    return found


@dataclass(slots=True, kw_only=True)
class StreamsHeartbeat(MemberHeartbeat[StreamsMember, StreamsTask]):
    """A StreamsGroupHeartbeat request. Fields that are None have not changed."""

    topology: StreamsTopology | None = None
    """Only members that join say it."""
    process_id: str | None = None
    endpoint: StreamsEndpoint | None = None
    tags: tuple[tuple[str, str], ...] | None = None
    shutdown: bool = False
    """Whether the member requests a shutdown of the whole application."""

    @property
    def full(self) -> bool:
        return self.epoch == JOIN_EPOCH or (self.rebalance_ms >= 0 and self.owned is not None)

    @property
    def nbytes(self) -> int:
        tags = sum(len(key) + len(value) for key, value in self.tags or ())
        return tags + len(self.process_id or "") + (self.topology.nbytes if self.topology is not None else 0)

    def _apply_subscription(self, member: StreamsMember) -> None:
        member.topology_epoch = self.topology.epoch if self.topology is not None else member.topology_epoch
        member.process_id = self.process_id if self.process_id is not None else member.process_id
        member.endpoint = self.endpoint if self.endpoint is not None else member.endpoint
        member.tags = self.tags if self.tags is not None else member.tags


def check_streams_heartbeat(request: StreamsHeartbeat) -> None:
    """Validate a heartbeat as far as possible without the group. :raises GroupError: the request is invalid."""
    if request.instance_id is not None:
        raise GroupError(errors.INVALID_REQUEST, "Static membership is not yet supported.")
    check_names(request)
    if request.epoch != JOIN_EPOCH:
        if request.topology is not None:
            raise GroupError(errors.INVALID_REQUEST, "Topology can only be provided when (re-)joining.")
        return
    if request.rebalance_ms < 0:
        raise GroupError(errors.INVALID_REQUEST, "RebalanceTimeoutMs must be provided in first request.")
    if request.owned:
        raise GroupError(
            errors.INVALID_REQUEST, "ActiveTasks, StandbyTasks and WarmupTasks must be empty when (re-)joining."
        )
    if request.topology is None:
        raise GroupError(errors.INVALID_REQUEST, "Topology must be non-null when (re-)joining.")
    check_topology(request.topology)
