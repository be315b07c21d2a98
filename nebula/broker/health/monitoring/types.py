"""The types that monitoring shares with the HTTP server and the CLI.
This module imports no other part of the broker."""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Annotated, Literal, NotRequired, Protocol, TypedDict

from nebula.broker.health.problems import VerdictStatus
from nebula.model import NodeName, Offset

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

Event = TypedDict(
    "Event",
    {
        "id": Annotated[int, "the event's sequence number on its node"],
        "ts": Annotated[float, "when"],
        "node": Annotated[str, "the node that reported the event"],
        "kind": Annotated[str, "`raft`, `gossip`, `group`, `node` or `console`"],
        "group": Annotated[str | None, "the affected partition or consumer group"],
        "type": Annotated[str, "the type of event, such as `elected`"],
        "from": Annotated[str | None, "the previous value, such as the old leader"],
        "to": Annotated[str | None, "the new value, such as the new leader"],
        "term": Annotated[int | None, "the term, or a group's generation"],
        "offset": Annotated[int | None, "the log end offset"],
        "cause": Annotated[str | None, "the reason, as text"],
        "silence_s": NotRequired[
            Annotated[float, "only in `leaderless`: the time since the old leader's last message"]
        ],
        "has_exited": NotRequired[Annotated[bool, "only in `leaderless`: whether the old leader's process has ended"]],
    },
)
Event.__doc__ = "An event in the cluster. Fields that do not apply are null, except that the last two are left out."


Labels = tuple[str, ...]


class Durations(Protocol):
    """A distribution: `cumulative` gives (upper bound in seconds, count) rows that end with "+Inf"."""

    @property
    def total_s(self) -> float: ...
    def cumulative(self) -> list[tuple[str, int]]: ...


class NodeSource(Protocol):
    """A node's health, metrics and events, as the HTTP server reads them."""

    def alive(self) -> str:
        """The reason why the node is not live; empty if it is."""

    def ready(self) -> Deferred[list[str]]:
        """Fire with the reasons why the node is not ready; empty if it is. Never fails."""

    def samples(self) -> Iterable[tuple[str, Labels, float | Durations]]:
        """(metric, label values, value); a distribution for a histogram."""

    @property
    def recent(self) -> list[Event]:
        """The newest events, oldest first."""

    def listen(self, listener: Callable[[Event], None]) -> Callable[[], None]:
        """Call `listener` with each new event. Returns a function that unsubscribes it."""


NodeState = Literal["up", "silent", "away"]


class ReadinessReport(TypedDict):
    missing: list[str]
    """The reasons why the node is not ready; empty if it is."""


class _VerdictFields(TypedDict):
    """The fields that every verdict has."""

    status: Annotated[VerdictStatus, "`warn` means that the cluster is available but needs attention"]
    text: Annotated[str, "a one-sentence summary"]
    todo: Annotated[str | None, "the recommended action, if any"]
    command: Annotated[str, "a command that shows details"]


class Verdict(_VerdictFields, total=False):
    """The cluster's health, in one sentence."""

    only_fences: Annotated[bool, "present and true if only what a promotion has left needs attention"]
    problem_index: Annotated[int, "present if the text states a health problem: its index in `troubles`"]
    mentions_upgrade: Annotated[bool, "whether the text says that an upgrade is in progress"]


class LostPartition(TypedDict):
    """A partition that cannot elect a leader, because too many of its nodes have new disks."""

    name: Annotated[str, "a partition such as `orders-3`, or `controller`"]
    new_disks: Annotated[list[NodeName], "the nodes whose replicas are lost"]
    empty: Annotated[bool, "whether no replica is left, so that `nebula topic recreate` applies"]


class TrafficSeries(TypedDict):
    """The traffic of the last hour, newest value last. A value is null if no node recorded it."""

    step_s: Annotated[int, "the interval between values"]
    published_per_s: Annotated[list[float | None], "records produced"]
    read_per_s: Annotated[list[float | None], "records fetched"]
    ack_ms: Annotated[list[float | None], "produce latency"]


class StopResponse(TypedDict):
    """Whether these nodes can all be stopped now."""

    nodes: Annotated[list[NodeName], "the nodes in the request"]
    ok: Annotated[bool, "whether all partitions keep their quorum"]
    text: Annotated[str, "the result as a sentence"]
    first: Annotated[str | None, "the recommended action before stopping them"]
    partitions: Annotated[list[str], "partitions that would become unavailable, at most 100"]


PartitionState = Literal["ok", "behind", "silent", "moving", "leaderless", "disputed"]
"""A partition's states, from the least urgent to the most urgent."""


LagTrend = Literal["rising", "falling", "steady"]


class LagForecast(TypedDict):
    """The trend of a group's lag."""

    trend: Annotated[LagTrend | None, "the trend over the last few minutes"]
    caught_up_in_s: Annotated[float | None, "the estimated time until the group catches up"]


class MemberReads(TypedDict):
    """The partitions of one topic that a member reads."""

    topic: Annotated[str, "the topic"]
    partitions: Annotated[list[int], "the partition numbers"]


class MemberRow(TypedDict):
    """A member of a group."""

    member: Annotated[str, "the member id"]
    client: Annotated[str, "the client id"]
    host: Annotated[str, "the client's address"]
    instance: Annotated[str | None, "its `group.instance.id`"]
    reads: Annotated[list[MemberReads], "its assignment"]
    lag: Annotated[int | None, "its lag in records"]
    heard_s: Annotated[float, "the time since its last heartbeat"]
    connected: Annotated[bool | None, "whether its connection is open"]
    given_up_in_s: Annotated[float | None, "the time until its session expires"]
    joining: Annotated[bool, "whether it is waiting for a rebalance"]
    epoch: Annotated[int | None, "the member epoch; null in a classic group"]


class _GroupPartitionFields(TypedDict):
    """The fields that nodes of every release report."""

    topic: Annotated[str, "the topic"]
    partition: Annotated[int, "the partition number"]
    committed: Annotated[Offset | None, "the committed offset"]
    end: Annotated[Offset | None, "the partition's end offset"]
    lag: Annotated[int | None, "the lag in unfinished records"]
    seconds: Annotated[float | None, "the age of the oldest unfinished record that does not wait for a retry"]
    member: Annotated[str | None, "the member that it is assigned to"]


class GroupPartition(_GroupPartitionFields, total=False):
    """A partition that a group consumes."""

    finished: Annotated[int | None, "the records after the committed offset that are finished"]
    retry_offset: Annotated[Offset | None, "a consumer group's first record that waits for a retry"]


class RebalanceRow(TypedDict):
    """A rebalance."""

    at: Annotated[float, "the start time"]
    seconds: Annotated[float | None, "the duration; null while it is in progress"]
    cause: Annotated[str, "the cause, as a keyword"]
    text: Annotated[str, "the cause, as text"]
    notes: Annotated[list[str], "other events during the rebalance"]
    members: Annotated[int, "the number of members before"]
    members_after: Annotated[int | None, "the number of members after"]


class LagSeries(TypedDict):
    """The lag of the last hour, newest value last. A value is null if it was not measured."""

    step_s: Annotated[int, "the interval between values"]
    lag: Annotated[list[int | None], "the lag in records"]
