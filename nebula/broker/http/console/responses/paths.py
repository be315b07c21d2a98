"""The paths below /api, each with its response type and parameters. Their handlers have the type `ApiPages`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Annotated, Any, TypedDict, TypeVar

from nebula.broker.http.console.responses.access import AccessCheckResponse, AclsResponse, UsersResponse
from nebula.broker.http.console.responses.changes import ChaosResponse
from nebula.broker.http.console.responses.cluster import (
    ClusterResponse,
    NodesResponse,
    ReaderResponse,
    StopResponse,
    TimelineResponse,
)
from nebula.broker.http.console.responses.events import EventsResponse
from nebula.broker.http.console.responses.groups import GroupResponse, GroupsResponse, TransactionsResponse
from nebula.broker.http.console.responses.partitions import HistoryResponse, MapResponse, RaftResponse
from nebula.broker.http.console.responses.topics import TopicResponse, TopicsResponse
from nebula.broker.http.source import Query

A = TypeVar("A")
PageResponse = Callable[[Query, Any], A | Awaitable[A]]
"""Answers a path, for a reader."""
ItemResponse = Callable[[str, Any], Awaitable[A]]
"""Answers for one thing by its name, for a reader."""

LIST = {
    "q": "only names that contain this text",
    "sort": "by this field; with `-` before it, the largest first",
    "page": "which page",
    "rows": "of so many rows: 30, at most 500",
}
INTERNAL = {"internal": "`1`: the cluster's own topics, too"}


class ApiPages(TypedDict):
    """The paths that return a single response."""

    cluster: PageResponse[ClusterResponse]
    me: PageResponse[ReaderResponse]
    stop: Annotated[PageResponse[StopResponse], {"node": "a node that is to be stopped; may be repeated"}]
    nodes: PageResponse[NodesResponse]
    topics: Annotated[PageResponse[TopicsResponse], LIST | INTERNAL]
    groups: Annotated[PageResponse[GroupsResponse], LIST]
    transactions: Annotated[PageResponse[TransactionsResponse], LIST]
    raft: Annotated[
        PageResponse[RaftResponse],
        {"topic": "only its partitions", "partition": "only this one of the topic"} | LIST | INTERNAL,
    ]
    map: Annotated[PageResponse[MapResponse], INTERNAL]
    rights: Annotated[PageResponse[AclsResponse], LIST | {"unused": "`1`: only rules that nobody needs"}]
    users: Annotated[PageResponse[UsersResponse], LIST]
    may: Annotated[
        PageResponse[AccessCheckResponse],
        {
            "user": "who", "do": "what: `read` unless you say so", "kind": "to which kind of thing: `topic` unless you say so",
            "name": "its name", "host": "the address from which they ask",
        },
    ]  # fmt: skip
    history: Annotated[
        PageResponse[HistoryResponse],
        {"at": "the moment; a negative number counts from now", "seconds": "how much follows: 60, at most 600"},
    ]
    timeline: Annotated[
        PageResponse[TimelineResponse], {"ts": "of a row of `lately` in `/api/cluster`", "node": "of the same row"}
    ]
    chaos: PageResponse[ChaosResponse]
    events: PageResponse[EventsResponse]
    """A program that asks over the clients' port gets them at once; over HTTP they are a stream."""


class ApiDetailPages(TypedDict):
    """One topic or group."""

    topics: ItemResponse[TopicResponse]
    groups: ItemResponse[GroupResponse]
