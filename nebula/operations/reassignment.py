"""Starts replica moves, and waits until they have finished.

The cluster carries out the moves. A procedure may therefore be interrupted and repeated: the moves in progress
continue, and the second run waits for them.
"""

import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from nebula.errors.client import ClientError, ConnectError, NoSuchTopic, TimedOut
from nebula.errors.words import format_count
from nebula.model import TopicPartition
from nebula.operations.errors import OperationFailed
from nebula.operations.feedback import Feedback

if TYPE_CHECKING:
    from nebula.client import NebulaClient

POLL_S = 0.3
REPORT_EVERY_S = 10.0
"""The interval between notes on the progress, if there is no progress bar."""
METADATA_LAG_S = 10.0
"""How long the metadata may take to show a finished reassignment."""
PARTITIONS_PER_REQUEST = 200
WantedReplicas = dict[TopicPartition, list[int]]
"""The nodes that should have the replicas of each partition, beginning with its preferred leader."""


def _assigned_replicas(client: NebulaClient) -> WantedReplicas:
    """Return the replicas in the metadata. A moving partition has both its old and its new replicas."""
    return {
        TopicPartition(topic.name, each.partition): list(each.replicas)
        for topic in client.describe_topics(internal=True, offsets=False)
        for each in topic.partitions
    }


def current_replicas(client: NebulaClient) -> WantedReplicas:
    """Return the replicas that each partition will have once the moves in progress have finished."""
    return _assigned_replicas(client) | {tp: move.goal for tp, move in client.moving().items()}


def start_moves(client: NebulaClient, moves: Mapping[TopicPartition, Sequence[int] | None]) -> None:
    """Request the moves. None in place of a partition's nodes cancels its move."""
    rows = list(moves.items())
    for first in range(0, len(rows), PARTITIONS_PER_REQUEST):
        client.move_replicas(dict(rows[first : first + PARTITIONS_PER_REQUEST]))


def wait_for_moves(count_remaining: Callable[[], int], label: str, feedback: Feedback) -> None:
    """Wait until no move remains. Errors are ignored, because the cluster continues the moves while nodes fail."""
    total = remaining = count_remaining()
    if total:
        feedback.note(
            f"moving {format_count(total, 'partition')}; Ctrl-C stops the progress display, but not the moves"
        )
    with feedback.progress(label, total, "partitions") as advance:
        while remaining:
            time.sleep(POLL_S)
            with suppress(ClientError):
                before, remaining = remaining, count_remaining()
                advance(before - remaining)


def run_moves(client: NebulaClient, moves: WantedReplicas, label: str, feedback: Feedback) -> None:
    """Start all moves at once, wait for them, and verify the result."""
    start_moves(client, moves)
    wait_for_moves(lambda: len(client.moving().keys() & moves.keys()), label, feedback)
    verify_moved(client, moves)


def verify_moved(client: NebulaClient, moves: WantedReplicas) -> None:
    """:raises OperationFailed: a partition exists, but is not on the nodes that `moves` gives it."""
    _verify(client, lambda tp, nodes: tp not in moves or set(nodes) == set(moves[tp]))


def verify_drained(client: NebulaClient, node: int) -> None:
    """:raises OperationFailed: the node has a replica."""
    _verify(client, lambda _tp, nodes: node not in nodes)


def _verify(client: NebulaClient, is_placed: Callable[[TopicPartition, list[int]], bool]) -> None:
    """Check the result of reassignments that have ended, because a cancelled one ends too."""
    deadline = time.monotonic() + METADATA_LAG_S
    while misplaced := [tp for tp, nodes in _assigned_replicas(client).items() if not is_placed(tp, nodes)]:
        if time.monotonic() >= deadline:
            raise OperationFailed(
                f"{format_count(len(misplaced), 'partition')} did not move as requested, such as {misplaced[0]}. "
                "Another command may have cancelled or replaced the reassignment. "
                f"See `nebula topic describe {misplaced[0].topic}`"
            )
        time.sleep(POLL_S)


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
            self._next_at = max(self._next_at, now - POLL_S) + nbytes / self._bytes_per_s  # idle time earns no burst
        return True


def run_paced(
    client: NebulaClient, moves: WantedReplicas, copied: Mapping[TopicPartition, int], pacer: Pacer, feedback: Feedback
) -> None:
    """Start the reassignments as `pacer` allows, show the progress, and return when all have finished.

    :param copied: the bytes that each one copies.
        Those that are missing only change the preferred leader, and start at once.
    """

    def start_existing(some: WantedReplicas) -> None:
        with suppress(NoSuchTopic):  # deleted since the plan was made; the others of a request are accepted
            client.move_replicas(some)

    reordered = [(tp, goal) for tp, goal in moves.items() if tp not in copied]
    for first in range(0, len(reordered), PARTITIONS_PER_REQUEST):
        start_existing(dict(reordered[first : first + PARTITIONS_PER_REQUEST]))
    waiting = deque(tp for tp in moves if tp in copied)
    in_flight = set(client.moving())
    total = remaining = len(in_flight.union(waiting))
    report_at = time.monotonic() + REPORT_EVERY_S
    with feedback.progress("balancing", total, "partitions") as advance:
        while remaining:
            with suppress(ConnectError, TimedOut):  # the cluster continues the moves while nodes restart
                while waiting and pacer.admit(len(in_flight), copied[waiting[0]]):
                    start_existing({waiting[0]: moves[waiting[0]]})
                    in_flight.add(waiting.popleft())
                in_flight.intersection_update(client.moving())
            before = remaining
            remaining = len(in_flight.union(waiting))
            advance(before - remaining)
            if not feedback.has_progress_bar() and time.monotonic() >= report_at:
                report_at += REPORT_EVERY_S
                feedback.note(f"{total - remaining:,} of {format_count(total, 'partition')} moved")
            time.sleep(POLL_S if remaining else 0)
