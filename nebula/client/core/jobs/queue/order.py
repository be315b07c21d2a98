"""Fetches a queue worker's topics in strict order.

A leader lets the partitions of a fetch take turns. So the worker asks in rounds, one fetch at a time: first each leader
of the first topic, then each of the second, and so on. A fetch that brings jobs starts a new round. After a round
without jobs, the worker waits for all topics at once, as any other does.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from nebula.client.core.consuming.positions import ReadPosition
from nebula.client.core.jobs.queue.scheduler import FIRST_FETCH_S, JobSlots
from nebula.client.core.jobs.queue.session import PATIENCE_S, JobSession

if TYPE_CHECKING:
    from nebula.client.core.jobs.queue.fetcher import JobFetcher


class OrderedSlots(JobSlots):
    """The capacity of a worker that takes a topic's jobs only while the topics before it have none."""

    fetches_all_partitions = False

    def __init__(self, capacity: Callable[[], int], ranks: Mapping[str, int]) -> None:
        """`ranks` has each topic's place in the order. Other topics share the first."""
        super().__init__(capacity)
        self._ranks = ranks
        self._steps: deque[tuple[int, JobSession]] | None = None
        """The rank and the leader of each remaining fetch of the round; None before a new round."""
        self._last_session: JobSession | None = None
        """The leader of the round's latest fetch."""
        self._wait_until = 0.0
        self._seen: set[tuple[int, JobSession]] = set()

    def note_jobs(self) -> None:
        self._steps = None

    def start_fetches(self, fetchers: Sequence[JobFetcher], now: float, last_tries: int) -> None:
        (fetcher,) = fetchers
        if self._last_session is not None and self._last_session.requested and now < self._wait_until:
            return
        self._last_session, free = None, self.free(fetchers) - self.reserved(fetchers, now)
        if free <= 0 or not fetcher.readable:
            if self._steps:  # an unfinished round's results would be outdated
                self._steps = None
            return
        if self._steps is None:
            steps = {(self._rank(each), session) for session in fetcher.readable for each in session.positions}
            self._steps = deque(sorted(steps, key=lambda step: (step[0], step[1].fetched_at, step[1].leader)))
        while self._steps:
            rank, session = step = self._steps[0]
            # A leader with a waiting fetch has no jobs, and one whose session has failed is about to be asked again.
            if session.fetching and session.epoch and not session.requested and now < session.asked_at + PATIENCE_S:
                return
            self._steps.popleft()
            positions = [each for each in session.positions if self._rank(each) == rank]
            if positions and not session.fetching and session in fetcher.readable:
                wait_s = 0.0 if step in self._seen else FIRST_FETCH_S
                self._seen.add(step)
                self._last_session, self._wait_until = session, now + wait_s + PATIENCE_S
                session.positions = positions
                session.is_watching = False
                fetcher.fetch(session, free, wait_s, last_tries)
                return
        super().start_fetches(fetchers, now, last_tries)

    def _rank(self, position: ReadPosition) -> int:
        return self._ranks.get(position.tp.topic, 0)
