"""The paths below /api: for each the type of its answer, and its parameters. Whatever answers them has the type `ApiPages`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Annotated, Any, TypedDict, TypeVar

from nebula.broker.http.console.responses.access import MayAnswer, RightsAnswer, UsersAnswer
from nebula.broker.http.console.responses.changes import ChaosAnswer
from nebula.broker.http.console.responses.cluster import (
    ClusterAnswer,
    NodesAnswer,
    ReaderAnswer,
    StopAnswer,
    TimelineAnswer,
)
from nebula.broker.http.console.responses.events import EventsAnswer
from nebula.broker.http.console.responses.groups import GroupAnswer, GroupsAnswer, TransactionsAnswer
from nebula.broker.http.console.responses.partitions import HistoryAnswer, MapAnswer, RaftAnswer
from nebula.broker.http.console.responses.topics import TopicAnswer, TopicsAnswer
from nebula.broker.http.source import Query

A = TypeVar("A")
AnswerPage = Callable[[Query, Any], A | Awaitable[A]]
"""Answers a path, for a reader."""
AnswerThing = Callable[[str, Any], Awaitable[A]]
"""Answers for one thing by its name, for a reader."""

LIST = {
    "q": "only names that contain this text",
    "sort": "by this field; with `-` before it, the largest first",
    "page": "which page",
    "rows": "of so many rows: 30, at most 500",
}
INTERNAL = {"internal": "`1`: the cluster's own topics, too"}


class ApiPages(TypedDict):
    """What is read once."""

    cluster: AnswerPage[ClusterAnswer]
    me: AnswerPage[ReaderAnswer]
    stop: Annotated[AnswerPage[StopAnswer], {"node": "a node that is to be stopped; may be repeated"}]
    nodes: AnswerPage[NodesAnswer]
    topics: Annotated[AnswerPage[TopicsAnswer], LIST | INTERNAL]
    groups: Annotated[AnswerPage[GroupsAnswer], LIST]
    transactions: Annotated[AnswerPage[TransactionsAnswer], LIST]
    raft: Annotated[
        AnswerPage[RaftAnswer],
        {"topic": "only its partitions", "partition": "only this one of the topic"} | LIST | INTERNAL,
    ]
    map: Annotated[AnswerPage[MapAnswer], INTERNAL]
    rights: Annotated[AnswerPage[RightsAnswer], LIST | {"unused": "`1`: only rules that nobody needs"}]
    users: Annotated[AnswerPage[UsersAnswer], LIST]
    may: Annotated[
        AnswerPage[MayAnswer],
        {
            "user": "who", "do": "what: `read` unless you say so", "kind": "to which kind of thing: `topic` unless you say so",
            "name": "its name", "host": "the address from which they ask",
        },
    ]  # fmt: skip
    history: Annotated[
        AnswerPage[HistoryAnswer],
        {"at": "the moment; a negative number counts from now", "seconds": "how much follows: 60, at most 600"},
    ]
    timeline: Annotated[
        AnswerPage[TimelineAnswer], {"ts": "of a row of `lately` in `/api/cluster`", "node": "of the same row"}
    ]
    chaos: AnswerPage[ChaosAnswer]
    events: AnswerPage[EventsAnswer]
    """A program that asks over the clients' port gets them at once; over HTTP they are a stream."""


class ApiThings(TypedDict):
    """One topic or group."""

    topics: AnswerThing[TopicAnswer]
    groups: AnswerThing[GroupAnswer]
