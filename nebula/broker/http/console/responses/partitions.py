"""The response types of /api/map, /api/raft and /api/history."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict

from nebula.broker.http.console.responses.lists import PageNumbers
from nebula.broker.monitoring.types import Event
from nebula.model import GroupID, NodeName, Offset, Term

PartitionState = Literal["ok", "behind", "silent", "moving", "leaderless", "disputed"]


class TopicLetters(TypedDict):
    """A topic's partitions, a letter for each: the n-th letter is partition n."""

    leaders: Annotated[
        str, "the leader's place in `nodes`: `1` to `9`, then `a` to `z`; `!` nobody, `?` not heard, `x` several"
    ]
    states: Annotated[
        str, "`+` in step, `.` behind, `-` a replica is not heard, `~` moving, `!` no leader, `x` several leaders"
    ]


class MapResponse(TypedDict):
    """All partitions in two letters each, for a picture of thousands."""

    nodes: Annotated[list[NodeName], "the nodes that the letters mean"]
    topics: Annotated[dict[str, TopicLetters], "by the topics' names"]


class LeaderClaim(TypedDict):
    """A node that says that it leads."""

    node: Annotated[NodeName, "its name"]
    term: Annotated[Term, "in this term"]


class ReplicaReport(TypedDict):
    """The state that a replica reports."""

    role: Annotated[str | None, "`leader`, `follower`, `candidate` or `learner`"]
    follows: Annotated[NodeName | None, "whom it takes for the leader"]
    term: Annotated[Term | None, "its term"]
    end: Annotated[Offset | None, "the end of its log"]
    commit: Annotated[Offset | None, "up to here it knows its records to be committed"]


class ReplicaSeen(ReplicaReport):
    """A replica. Its reported state is null while its node is unreachable."""

    node: Annotated[NodeName, "where it is"]
    heard: Annotated[bool, "is its node heard?"]
    age_s: Annotated[float | None, "how old these numbers are"]
    match: Annotated[Offset | None, "how far the leader knows it to have the log on disk"]
    last: Annotated[ReplicaReport | None, "what it told before it fell silent"]


class PartitionRow(TypedDict):
    """A partition."""

    name: Annotated[str, "`orders-3`, or `controller` for the cluster's own group"]
    topic: Annotated[str | None, "its topic"]
    partition: Annotated[int | None, "its number there"]
    group: Annotated[GroupID, "its Raft group"]
    state: Annotated[PartitionState, "`silent`: a replica is not heard; `disputed`: several nodes claim to lead"]
    leader: Annotated[NodeName | None, "who leads"]
    term: Annotated[Term | None, "since which term"]
    commit: Annotated[Offset | None, "the end of what can be read"]
    start: Annotated[Offset | None, "its beginning"]


class PartitionDetails(PartitionRow):
    """A partition with its replicas."""

    leaders: Annotated[list[LeaderClaim], "every node that says that it leads"]
    replicas: Annotated[list[ReplicaSeen], "the preferred leader first"]


NodeLink = TypedDict(
    "NodeLink",
    {
        "from": Annotated[NodeName, "who says it"],
        "to": Annotated[NodeName, "of whom"],
        "raft": Annotated[bool | None, "is there a connection for Raft?"],
        "gossip": Annotated[str | None, "what gossip believes: `alive`, `suspect`, `dead`"],
        "age_s": Annotated[float | None, "how old that is"],
    },
)
NodeLink.__doc__ = "What one node says of another; null while the node that would say it is not heard."


class RaftResponse(PageNumbers):
    """Partitions, and each of their replicas as it tells of itself."""

    rows: Annotated[list[PartitionDetails], "by topic and number"]
    links: Annotated[list[NodeLink], "who hears whom"]


MemoryGap = TypedDict(
    "MemoryGap",
    {
        "node": Annotated[NodeName, "the node that remembers nothing"],
        "from": Annotated[float, "from here"],
        "until": Annotated[float, "to here"],
    },
)
MemoryGap.__doc__ = "A time that a node does not remember."


class HistoryResponse(TypedDict):
    """The cluster at a moment of the past, and what happened from there on."""

    at: Annotated[float, "the moment"]
    until: Annotated[float, "the end of the events"]
    kept_from: Annotated[float | None, "the oldest moment that can be asked for"]
    map: Annotated[MapResponse, "as it was at that moment"]
    events: Annotated[list[Event], "the oldest first"]
    gaps: Annotated[list[MemoryGap], "what is not remembered"]
