"""Moves replicas from node to node: which partition goes where, and how far it is.

The cluster does the work. So a move may be interrupted, and asked for again: what is on its way goes on, and is only watched.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from nebula.cli.cluster import first_answer, told
from nebula.cli.output import counted, progress

if TYPE_CHECKING:
    from nebula.model import TopicPartition

PAUSE_S = 0.3
AT_ONCE = 200
"""Partitions in one request."""
WantedReplicas = dict["TopicPartition", list[int]]
"""The nodes that shall have each partition."""


class NamedNode(NamedTuple):
    """One node, as commands name it."""

    id: int
    name: str
    up: bool


def members(client: Any) -> list[NamedNode]:
    """The nodes of the cluster. Kafka's have numbers alone.

    All nodes are asked at the same time: people take a node off the cluster when it hangs, and then it answers nobody. The
    others may be slow then, so they are given the usual time."""
    nodes = client.nodes()
    answer = first_answer(lambda node: told(client, "cluster", node.id, timeout=None), nodes) or {"nodes": []}
    known = {row["id"]: row for row in answer["nodes"]}
    return [
        NamedNode(node.id, known[node.id]["node"], known[node.id]["state"] == "up")
        if node.id in known
        else NamedNode(node.id, str(node.id), node.running)
        for node in nodes
    ]


def member(known: Sequence[NamedNode], text: str) -> NamedNode:
    """The node of this name or number. :raises click.UsageError: there is none."""
    for each in known:
        if text in (each.name, str(each.id)):
            return each
    raise click.UsageError(f"there is no node {text!r}; there are: {', '.join(each.name for each in known)}")


def places(client: Any) -> WantedReplicas:
    """Where each partition shall be: as it is, or where it is on its way to."""
    from nebula.model import TopicPartition

    found = {
        TopicPartition(name, each.partition): list(each.replicas)
        for name in client.topics(internal=True)
        for each in client.describe_topic(name, offsets=False).partitions
    }
    return found | {place: move.goal for place, move in client.moving().items()}


def start(client: Any, moves: Mapping[TopicPartition, Sequence[int] | None]) -> None:
    """Ask the cluster for the moves; None cancels one."""
    rows = list(moves.items())
    for first in range(0, len(rows), AT_ONCE):
        client.move_replicas(dict(rows[first : first + AT_ONCE]))


def watch(left: Callable[[], int], label: str) -> None:
    """Show how far it is, until nothing is left. Nodes may fail meanwhile: the cluster goes on with the moves."""
    from nebula.errors import ClientError

    total = now = left()
    if total:
        click.echo(f"{counted(total, 'partition')} on the way; Ctrl-C ends only the watching", err=True)
    with progress(label, total, "partitions") as done:
        while now:
            time.sleep(PAUSE_S)
            with suppress(ClientError):
                before, now = now, left()
                done(before - now)
