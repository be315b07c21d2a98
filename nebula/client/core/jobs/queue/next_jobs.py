"""A worker's NextJobs requests (`nebula.wire.next_jobs`), which replace ShareFetch while a leader has a backlog.

Rules:

1. A request asks the leader to store the acknowledgements unless all their jobs have started within `MAX_UNSTORED_S`.
   Its response waits for that write. So a long job is confirmed at once, and a worker does not run ahead of the disk.
2. A job stays unconfirmed until such a response. Any other request accepts it again, and so does `JobFetcher` when no
   request follows, or after the session or the leader is lost.
3. Only success is handled here. After a refusal, the next fetches use ShareFetch.
"""

import math
from functools import partial
from typing import TYPE_CHECKING

from nebula.client.core.connections.connection import Connection, PendingNextJobs
from nebula.client.core.jobs.queue.acknowledgements import JobPosition
from nebula.client.core.jobs.queue.scheduler import PROBE_S, TURN_S
from nebula.client.core.jobs.queue.session import JobSession
from nebula.client.core.loop import Loop
from nebula.errors.client import ClientClosed, ClientError
from nebula.wire.next_jobs import MAX_RANGES, AcceptedRange, PartitionJobs

if TYPE_CHECKING:
    from nebula.client.core.jobs.queue.fetcher import JobFetcher

MAX_UNSTORED_S = 0.01
"""The maximum duration, in seconds, of finished work that is repeated if a worker and its leader crash together."""
REFUSAL_BACKOFF_S = 0.02
"""Seconds without NextJobs after a refusal, so that jobs which need ShareFetch rarely cost two requests."""


class NextJobsSender:
    """The NextJobs requests that one ShareFetch has allowed, for its connection and its partitions."""

    def __init__(self, loop: Loop, fetcher: JobFetcher, session: JobSession, positions: list[JobPosition]) -> None:
        assert session.connection is not None
        self._loop, self._fetcher, self.session, self._positions = loop, fetcher, session, positions
        self.connection: Connection = session.connection
        self._by_identity: dict[tuple[bytes, int], JobPosition] = {each.identity: each for each in positions}
        self._pending = PendingNextJobs(self._received, partial(loop.soon, self._failed))
        self._must_store = self._is_over = self.is_in_flight = False
        self.turn_until = -math.inf
        """The time until which a lone handler may send further requests without the scheduler."""
        self.is_handler_reading = False
        """Whether that handler is reading the response, so that nothing has to be woken for its job."""

    def start_turn(self, jobs: int, has_other_leaders: bool) -> bool:
        """Send a request for the scheduler. False: ShareFetch is needed."""
        self.turn_until = self._loop.now + (TURN_S if has_other_leaders else PROBE_S)
        return self.send(jobs)

    def send(self, jobs: int) -> bool:
        """Accept the session's finished jobs, and ask for `jobs` new ones. False: ShareFetch is needed."""
        session, positions, now = self.session, self._positions, self._loop.now
        if self._is_over or not session.has_backlog or session.positions is not positions or not self.connection.usable:
            return False
        accepted: list[AcceptedRange] = []
        must_store, due = False, now - MAX_UNSTORED_S
        for position in positions:
            if position.leaving:
                return self._end()
            if position.outcomes:
                if not position.only_accepts:
                    return self._end()
                accepted += position.accepted_ranges()
            if position.oldest_start <= due:
                must_store = True
            position.fetching = True
        if len(accepted) > MAX_RANGES:
            return self._end()
        if must_store:
            for position in positions:
                position.oldest_start = math.inf
        session.fetching = session.acknowledging = self.is_in_flight = True
        session.asked_at = session.due_at = now
        session.requested, self._must_store = jobs, must_store
        self.connection.send_next_jobs(must_store, jobs, accepted, self._pending)
        return True

    def _received(self, partitions: list[PartitionJobs]) -> None:
        session, fetcher = self.session, self._fetcher
        missing, session.requested = session.requested, 0
        session.acknowledging = self.is_in_flight = False
        if not partitions:
            session.next_jobs_from = self._loop.now + REFUSAL_BACKOFF_S
            self._end()
            return fetcher.end_request(session)
        if self._must_store:
            self._confirm()
        for each in self._positions:
            each.fetching = False
        for identity, first, end, earlier_end, batches in partitions:
            if (position := self._by_identity.get(identity)) is not None:
                missing -= end - first
                fetcher.add_new_jobs(session, position, range(first, end), earlier_end, batches)
        session.fetching, session.fetched_at, session.has_backlog = False, self._loop.now, missing <= 0
        if not self.is_handler_reading:
            fetcher.end_request(session)

    def _confirm(self) -> None:
        for position in self._positions:
            if position.unstored and position.leader == self.session.leader:
                self._fetcher.unconfirmed[position.identity].difference_update(position.unstored)
                position.unstored = []

    def abort(self) -> None:
        """End the session, because a request or its response was interrupted at an unknown point."""
        self._pending.reject = lambda _error: None
        self.connection.close()
        self._failed(ClientClosed())

    def _failed(self, error: ClientError) -> None:
        self._end()
        self._fetcher.fail_session(self.session, error)

    def _end(self) -> bool:
        """Leave the unconfirmed acknowledgements to another kind of request. Returns False."""
        self._is_over, self.is_in_flight = True, False
        for position in self._positions:
            position.fetching = False
            if position.leader == self.session.leader:
                position.resend_unstored()
        return False
