"""Moves replicas from node to node: which partition goes where, and how far it is.

The cluster does the work.
So a move may be interrupted, and asked for again: what is on its way continues, and is only watched.
"""

from __future__ import annotations

import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, NamedTuple

import click

from nebula.cli import report_paths
from nebula.cli.output import format_count, progress
from nebula.cli.reports import first_report, leaving_out
from nebula.cluster.placement import plan_balance, plan_replication
from nebula.supervisor.names import machine_of

if TYPE_CHECKING:
    from nebula.client import NebulaClient
    from nebula.model import TopicPartition

PAUSE_S = 0.3
REPORT_EVERY_S = 10.0
"""Seconds between progress lines when standard error is not a terminal."""
METADATA_LAG_S = 10.0
"""How long the metadata may take to show a finished reassignment."""
PARTITIONS_PER_REQUEST = 200
"""Partitions in one request."""
WantedReplicas = dict["TopicPartition", list[int]]
"""The nodes that shall have each partition."""


class NamedNode(NamedTuple):
    """One node, as commands name it."""

    id: int
    name: str
    up: bool
    drained: bool = False


def members(client: NebulaClient, is_required: bool = False) -> list[NamedNode]:
    """The nodes of the cluster. Kafka's have only numbers.

    All nodes are queried concurrently, because a node is often being removed because it hangs.
    The others may be slow then, so they get the usual timeout.

    :param is_required: fail if the nodes' names and states are unknown, instead of leaving them out.
    """
    nodes, report = client.nodes(), None
    with nullcontext() if is_required else leaving_out("the nodes' names, and which are drained"):
        report = first_report(client, report_paths.CLUSTER)
    known = {row["id"]: row for row in report["nodes"]} if report is not None else {}
    return [
        NamedNode(
            node.id, known[node.id]["node"], known[node.id]["state"] == "up", known[node.id].get("drained", False)
        )
        if node.id in known
        else NamedNode(node.id, str(node.id), node.running)
        for node in nodes
    ]


def member(known: Sequence[NamedNode], text: str) -> NamedNode:
    """The node of this name or number. :raises click.UsageError: there is none."""
    for each in known:
        if text in (each.name, str(each.id)):
            return each
    raise click.UsageError(f"there is no node {text!r}. Nodes: {', '.join(each.name for each in known)}")


def _assigned_replicas(client: NebulaClient) -> WantedReplicas:
    """The replicas of each partition in the metadata. One that moves has its old and its new ones."""
    from nebula.model import TopicPartition

    return {
        TopicPartition(topic.name, each.partition): list(each.replicas)
        for topic in client.describe_topics(internal=True, offsets=False)
        for each in topic.partitions
    }


def current_replicas(client: NebulaClient) -> WantedReplicas:
    """Where each partition shall be: as it is, or where it is on its way to."""
    return _assigned_replicas(client) | {tp: move.goal for tp, move in client.moving().items()}


def racks(client: NebulaClient) -> dict[int, str]:
    """The rack of each node that has one."""
    return {node.id: node.rack for node in client.nodes() if node.rack}


def machines(known: Iterable[NamedNode]) -> dict[int, str]:
    """The machine of each node. Only worker nodes share one."""
    return {node.id: machine_of(node.name) for node in known}


def balancing(
    client: NebulaClient, known: Sequence[NamedNode], now: WantedReplicas, min_replicas: int = 1
) -> WantedReplicas:
    """Plan `nebula members balance`."""
    active, where = [each.id for each in known if not each.drained], racks(client)
    raised = plan_replication(now, active, min_replicas, where, machines(known))
    return raised | plan_balance(now | raised, active, where, machines(known))


def order(client: NebulaClient, known: Sequence[NamedNode], name: str, subject: str) -> None:
    """Send an order that any running node can pass to the controller."""
    client.order(next((each.id for each in known if each.up), known[0].id), name, subject)


def start(client: NebulaClient, moves: Mapping[TopicPartition, Sequence[int] | None]) -> None:
    """Ask the cluster for the moves; None cancels one."""
    rows = list(moves.items())
    for first in range(0, len(rows), PARTITIONS_PER_REQUEST):
        client.move_replicas(dict(rows[first : first + PARTITIONS_PER_REQUEST]))


def watch(left: Callable[[], int], label: str) -> None:
    """Show how far it is, until nothing is left. Nodes may fail meanwhile: the cluster continues with the moves."""
    from nebula.errors import ClientError

    total = now = left()
    if total:
        click.echo(
            f"moving {format_count(total, 'partition')}; Ctrl-C stops the progress display, but not the moves", err=True
        )
    with progress(label, total, "partitions") as done:
        while now:
            time.sleep(PAUSE_S)
            with suppress(ClientError):
                before, now = now, left()
                done(before - now)


def verify_moved(client: NebulaClient, moves: WantedReplicas) -> None:
    """:raises click.ClickException: a partition exists, but is not on the nodes that `moves` gives it."""
    _verify(client, lambda tp, nodes: tp not in moves or set(nodes) == set(moves[tp]))


def verify_drained(client: NebulaClient, node: int) -> None:
    """:raises click.ClickException: the node has a replica."""
    _verify(client, lambda _tp, nodes: node not in nodes)


def _verify(client: NebulaClient, is_placed: Callable[[TopicPartition, list[int]], bool]) -> None:
    """Check the result of reassignments that have ended, because a cancelled one ends too."""
    deadline = time.monotonic() + METADATA_LAG_S
    while misplaced := [tp for tp, nodes in _assigned_replicas(client).items() if not is_placed(tp, nodes)]:
        if time.monotonic() >= deadline:
            raise click.ClickException(
                f"{format_count(len(misplaced), 'partition')} did not move as requested, such as {misplaced[0]}. "
                "Another command may have cancelled or replaced the reassignment. "
                f"See `nebula topic describe {misplaced[0].topic}`"
            )
        time.sleep(PAUSE_S)


class Pacer:
    """Decides when the next reassignment may start: at most `max_moves` at a time, and `bytes_per_s` on average."""

    def __init__(self, max_moves: int, bytes_per_s: int | None, clock: Callable[[], float] = time.monotonic) -> None:
        self._max_moves = max_moves
        self._bytes_per_s = bytes_per_s
        self._clock = clock
        self._next_at = clock()

    def admit(self, in_flight: int, nbytes: int) -> bool:
        """Return whether a reassignment that copies `nbytes` may start now, and count it if so."""
        now = self._clock()
        if in_flight >= self._max_moves or now < self._next_at:
            return False
        if self._bytes_per_s:
            self._next_at = max(self._next_at, now - PAUSE_S) + nbytes / self._bytes_per_s  # idle time earns no burst
        return True


def run_paced(client: NebulaClient, moves: WantedReplicas, copied: Mapping[TopicPartition, int], pacer: Pacer) -> None:
    """Start the reassignments as `pacer` allows, show the progress, and return when all have finished.

    :param copied: the bytes that each one copies.
        Those that are missing only change the preferred leader, and start at once.
    """
    from nebula.errors import ConnectError, NoSuchTopic, TimedOut

    def start_existing(some: WantedReplicas) -> None:
        with suppress(NoSuchTopic):  # deleted since the plan was made; the others of a request are accepted
            client.move_replicas(some)

    reordered = [(tp, goal) for tp, goal in moves.items() if tp not in copied]
    for first in range(0, len(reordered), PARTITIONS_PER_REQUEST):
        start_existing(dict(reordered[first : first + PARTITIONS_PER_REQUEST]))
    waiting = deque(tp for tp in moves if tp in copied)
    in_flight = set(client.moving())
    total = left = len(in_flight.union(waiting))
    report_at = time.monotonic() + REPORT_EVERY_S
    with progress("balancing", total, "partitions") as advance:
        while left:
            with suppress(ConnectError, TimedOut):  # the cluster continues the moves while nodes restart
                while waiting and pacer.admit(len(in_flight), copied[waiting[0]]):
                    start_existing({waiting[0]: moves[waiting[0]]})
                    in_flight.add(waiting.popleft())
                in_flight.intersection_update(client.moving())
            before = left
            left = len(in_flight.union(waiting))
            advance(before - left)
            if not sys.stderr.isatty() and time.monotonic() >= report_at:
                report_at += REPORT_EVERY_S
                click.echo(f"{total - left:,} of {format_count(total, 'partition')} moved", err=True)
            time.sleep(PAUSE_S if left else 0)
