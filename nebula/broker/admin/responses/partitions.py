"""The response types of /api/map, /api/raft and /api/history."""

from typing import Annotated, TypedDict

from nebula.broker.admin.responses.lists import PageNumbers
from nebula.broker.health.monitoring.types import Event, PartitionState
from nebula.model import GroupID, NodeName, Offset, Term


class TopicLetters(TypedDict):
    """A topic's partitions, with one character each: character n describes partition n."""

    leaders: Annotated[
        str,
        "the leader's position in `nodes`: `1` to `9`, then `a` to `z`; "
        "`!` no leader, `?` unreachable, `x` several leaders",
    ]
    states: Annotated[
        str,
        "`+` in sync, `.` under-replicated, `-` a replica is unreachable, `~` being reassigned, `!` no leader, `x` "
        "several leaders",
    ]


class MapResponse(TypedDict):
    """A compact map of all partitions, with two characters each."""

    nodes: Annotated[list[NodeName], "the nodes that the characters refer to"]
    topics: Annotated[dict[str, TopicLetters], "keyed by topic name"]


class LeaderClaim(TypedDict):
    """A node that claims to be the leader."""

    node: Annotated[NodeName, "the node's name"]
    term: Annotated[Term, "the term in which it claims to lead"]


class ReplicaReport(TypedDict):
    """The state that a replica reports."""

    role: Annotated[str | None, "`leader`, `follower`, `candidate` or `learner`"]
    follows: Annotated[NodeName | None, "the node that it considers the leader"]
    term: Annotated[Term | None, "its term"]
    end: Annotated[Offset | None, "its log end offset"]
    commit: Annotated[Offset | None, "its commit offset"]


class ReplicaSeen(ReplicaReport):
    """A replica. Its reported state is null while its node is unreachable."""

    node: Annotated[NodeName, "the node that hosts it"]
    heard: Annotated[bool, "whether its node is reachable"]
    age_s: Annotated[float | None, "the age of this report"]
    match: Annotated[Offset | None, "the offset up to which the leader knows it to have the log on disk"]
    last: Annotated[ReplicaReport | None, "its last report before it became unreachable"]


class PartitionRow(TypedDict):
    """A partition."""

    name: Annotated[str, "a partition such as `orders-3`, or `controller`"]
    topic: Annotated[str | None, "the topic"]
    partition: Annotated[int | None, "the partition number"]
    internal: Annotated[bool, "whether it is the controller, or a partition of an internal topic"]
    group: Annotated[GroupID, "its Raft group id"]
    state: Annotated[PartitionState, "`silent`: a replica is unreachable; `disputed`: several nodes claim to lead"]
    leader: Annotated[NodeName | None, "the leader"]
    term: Annotated[Term | None, "the leader's term"]
    commit: Annotated[Offset | None, "the high watermark"]
    start: Annotated[Offset | None, "the log start offset"]


class PartitionDetails(PartitionRow):
    """A partition with its replicas."""

    leaders: Annotated[list[LeaderClaim], "every node that claims to lead"]
    replicas: Annotated[list[ReplicaSeen], "preferred leader first"]
    in_sync: Annotated[list[NodeName], "the nodes whose replicas are up to date, and count towards the quorum"]


NodeLink = TypedDict(
    "NodeLink",
    {
        "from": Annotated[NodeName, "the reporting node"],
        "to": Annotated[NodeName, "the node that it reports on"],
        "raft": Annotated[bool | None, "whether a Raft connection exists"],
        "gossip": Annotated[str | None, "the gossip state: `alive`, `suspect` or `dead`"],
        "age_s": Annotated[float | None, "the age of this report"],
    },
)
NodeLink.__doc__ = "One node's view of another. The values are null while the reporting node is unreachable."


class RaftResponse(PageNumbers):
    """The partitions, with the report of each replica."""

    rows: Annotated[list[PartitionDetails], "sorted by topic and partition"]
    links: Annotated[list[NodeLink], "the connections between nodes"]


MemoryGap = TypedDict(
    "MemoryGap",
    {
        "node": Annotated[NodeName, "the node whose history is missing"],
        "from": Annotated[float, "the start of the gap"],
        "until": Annotated[float, "the end of the gap"],
    },
)
MemoryGap.__doc__ = "A period that is missing from a node's history."


class HistoryResponse(TypedDict):
    """The cluster's state at a past time, and the events after it."""

    at: Annotated[float, "the requested time"]
    until: Annotated[float, "the end of the period that `events` covers"]
    kept_from: Annotated[float | None, "the earliest time that can be requested"]
    map: Annotated[MapResponse, "the partition map at that time"]
    events: Annotated[list[Event], "oldest first"]
    gaps: Annotated[list[MemoryGap], "periods without history"]
