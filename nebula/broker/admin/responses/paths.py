"""The paths below /api, each with its response type and parameters. Their handlers have the type `ApiPages`."""

from collections.abc import Awaitable, Callable
from typing import Annotated, Any, TypedDict

from nebula.broker.admin.responses.access import AccessCheckResponse, AclsResponse, UsersResponse
from nebula.broker.admin.responses.changes import ChaosResponse
from nebula.broker.admin.responses.cluster import (
    ClusterResponse,
    NodesResponse,
    ReaderResponse,
    TimelineResponse,
)
from nebula.broker.admin.responses.events import EventsResponse
from nebula.broker.admin.responses.groups import (
    FailuresResponse,
    GroupResponse,
    GroupsResponse,
    QueuesResponse,
    TransactionsResponse,
)
from nebula.broker.admin.responses.jobs import JOB_LIST_PARAMETERS, JobsResponse
from nebula.broker.admin.responses.mirrors import MirroredResponse, MirrorsResponse
from nebula.broker.admin.responses.partitions import HistoryResponse, MapResponse, RaftResponse
from nebula.broker.admin.responses.schedules import SchedulesResponse, TopicSchedulesResponse
from nebula.broker.admin.responses.tiers import TieredTopicResponse, TiersResponse
from nebula.broker.admin.responses.topics import RetentionStatus, TopicResponse, TopicsResponse
from nebula.broker.admin.source import Query
from nebula.broker.health.monitoring.types import StopResponse

type PageResponse[A] = Callable[[Query, Any], A | Awaitable[A]]
"""The handler of a path. It takes the parameters and the requester."""
type ItemResponse[A] = Callable[[str, Query, Any], Awaitable[A]]
"""The handler of one topic or group. It takes the name, the parameters and the requester."""

LIST = {
    "q": "only names that contain this text",
    "sort": "sort by this field; prefix it with `-` for descending order",
    "page": "the page number",
    "rows": "rows per page: 30 by default, at most 500",
}
INTERNAL = {"internal": "`1` includes internal topics"}


class ApiPages(TypedDict):
    """The paths that return a single response."""

    cluster: PageResponse[ClusterResponse]
    me: PageResponse[ReaderResponse]
    stop: Annotated[PageResponse[StopResponse], {"node": "a node that you plan to stop; may be repeated"}]
    nodes: PageResponse[NodesResponse]
    topics: Annotated[PageResponse[TopicsResponse], LIST | INTERNAL]
    schedules: Annotated[PageResponse[SchedulesResponse], LIST]
    tiers: Annotated[PageResponse[TiersResponse], LIST]
    mirrors: Annotated[
        PageResponse[MirrorsResponse], {"brief": "`1`: only stopped and failing partitions, up to 30 of each mirror"}
    ]
    mirrored: Annotated[PageResponse[MirroredResponse], LIST | {"mirror": "the name of the mirror"}]
    groups: Annotated[PageResponse[GroupsResponse], LIST]
    failures: Annotated[PageResponse[FailuresResponse], LIST]
    queues: Annotated[PageResponse[QueuesResponse], LIST]
    transactions: Annotated[PageResponse[TransactionsResponse], LIST]
    raft: Annotated[
        PageResponse[RaftResponse],
        {"topic": "only the partitions of this topic", "partition": "only this partition of the topic"}
        | LIST
        | INTERNAL,
    ]
    map: Annotated[PageResponse[MapResponse], INTERNAL]
    rights: Annotated[
        PageResponse[AclsResponse],
        LIST | {"unused": "`1` lists only unused ACLs", "user": "only the ACLs that name this user"},
    ]
    users: Annotated[PageResponse[UsersResponse], LIST]
    may: Annotated[
        PageResponse[AccessCheckResponse],
        {
            "user": "the user",
            "do": "the operation; default `read`",
            "kind": "the resource type; default `topic`",
            "name": "the resource name",
            "host": "the client's IP address",
        },
    ]
    history: Annotated[
        PageResponse[HistoryResponse],
        {
            "at": "the time; a negative number is relative to now",
            "seconds": "the length of the period that follows: 60 by default, at most 600",
        },
    ]
    timeline: Annotated[
        PageResponse[TimelineResponse],
        {"ts": "the `ts` of a row of `lately` in `/api/cluster`", "node": "the `node` of the same row"},
    ]
    chaos: PageResponse[ChaosResponse]
    events: PageResponse[EventsResponse]
    """A program that asks over the clients' port gets them at once; over HTTP they are a stream."""


class ApiDetailPages(TypedDict):
    """One topic or group."""

    topics: ItemResponse[TopicResponse]
    schedules: Annotated[
        ItemResponse[TopicSchedulesResponse],
        {
            "q": "only the schedule with this ID, and those of the next 1,000 whose ID or key contains it",
            "recurring": "`1` lists only rules",
        },
    ]
    lifetime: ItemResponse[RetentionStatus]
    tiers: ItemResponse[TieredTopicResponse]
    groups: Annotated[
        ItemResponse[GroupResponse], {"current": "`1` measures the lag now, which reads a record of each partition"}
    ]
    jobs: Annotated[ItemResponse[JobsResponse], JOB_LIST_PARAMETERS]
