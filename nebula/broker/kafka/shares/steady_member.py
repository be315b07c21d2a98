"""The short path of ShareFetch, for a member in steady state:
it acknowledges what it has got, and gets records that nobody has had.

One object serves all such requests of a session, without a coroutine or a timer for each. It refuses no request:
`ShareApi` takes any other one from its start, and takes over a waiting one as soon as anything is unusual. That general
path is the reference.

It serves Kafka's clients, Celery, loops and idle workers. A worker with a backlog uses `next_jobs.py`.
"""

import math
from collections.abc import Collection
from functools import partial
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.long_poll import MAX_WAIT_MS
from nebula.broker.kafka.shares.sessions import ShareSession
from nebula.broker.kafka.shares.share_fetch import (
    NO_ERROR,
    AcknowledgementOutcome,
    ShareApi,
    ShareFetchAttempts,
    fetch_limits,
    may_delay,
    records_row,
)
from nebula.broker.process.clock import Timer
from nebula.broker.queues.delivery import FetchLimits, acquire_new_records
from nebula.broker.queues.waiting import TopicIdIndex
from nebula.wire import bodies

if TYPE_CHECKING:
    from nebula.broker.kafka.shares.share_fetch import ShareRows


def fetch_if_steady(
    api: ShareApi, body: bodies.ShareFetchRequest, caller: Caller
) -> Deferred[bodies.ShareFetchResponse] | None:
    """Handle a ShareFetch on the short path. None if it needs the general one."""
    session, now = api.share_sessions.find(body["group_id"] or "", body["member_id"] or ""), api.shares.now()
    if session is None or session.checked_conditions is None or api.quotas.on:
        return None
    steady = session.steady_handler = session.steady_handler or SteadyMember(api, session)
    if steady.accepts(body, caller, now):
        return steady.take(body, caller, now)
    session.close_steady_handler()
    return None


class SteadyMember:
    """The requests of one session, one at a time, while nothing changes on which their errors depend.
    Implements `WaitingFetch`."""

    _body: bodies.ShareFetchRequest
    _caller: Caller
    _wanted: FetchLimits
    _last_try: bool

    def __init__(self, api: ShareApi, session: ShareSession) -> None:
        self._api, self._session = api, session
        self._queue = api.shares.queue(session.key.group)
        self._done: Deferred[bodies.ShareFetchResponse] | None = None
        """Set while a request has no response. The other fields are of that request."""
        self._outcomes: dict[TopicIdIndex, AcknowledgementOutcome] = {}
        self._unstored = 0
        """The number of the request's partitions whose acknowledgements are being stored."""
        self._deadline = 0.0
        self._timer: Timer | None = None
        self._timer_at = 0.0
        """A timer outlasts its request, and the next one usually needs no other."""

    def _is_current(self, caller: Caller, now: float) -> bool:
        session = self._session
        return (
            session.checked_conditions == self._api.conditions(self._queue, caller, now)
            and session.steady_handler is self
        )

    def accepts(self, body: bodies.ShareFetchRequest, caller: Caller, now: float) -> bool:
        """Whether this is the session's next request, and changes nothing about it."""
        session = self._session
        if self._done is not None or body["share_session_epoch"] != session.epoch or body["forgotten_topics_data"]:
            return False
        if self._queue.limiter is not None:
            return False
        if body["min_bytes"] > 1 or body["max_bytes"] <= 0 or body["max_records"] <= 0 or body.get("is_renew_ack"):
            return False
        partitions = session.partitions
        for topic in body["topics"]:
            for row in topic["partitions"]:
                if (bytes(topic["topic_id"]), row["partition_index"]) not in partitions:
                    return False
        return bool(partitions) and caller.connection is session.connection and self._is_current(caller, now)

    def take(self, body: bodies.ShareFetchRequest, caller: Caller, now: float) -> Deferred[bodies.ShareFetchResponse]:
        """Handle a request that it `accepts`."""
        session, api = self._session, self._api
        session.advance()
        done = self._done = Deferred()
        self._body, self._caller, self._outcomes, self._last_try = body, caller, {}, False
        self._wanted = fetch_limits(body)
        self._unstored, is_delayable = 1, may_delay(body)
        for topic in body["topics"]:
            for row in topic["partitions"]:
                if batches := row["acknowledgement_batches"]:
                    tp = TopicIdIndex(bytes(topic["topic_id"]), row["partition_index"])
                    found = api.apply_acknowledgements(
                        caller, session.key, tp, batches, False, session.led_partitions[tp]
                    )
                    if isinstance(found, AcknowledgementOutcome):
                        self._outcomes[tp] = found
                    else:
                        self._outcomes[tp], self._unstored = NO_ERROR, self._unstored + 1
                        found.when_stored(partial(self._stored, tp), is_delayable)
        self._stored(None, 0)
        return done

    def _stored(self, tp: TopicIdIndex | None, code: int) -> None:
        if code and tp is not None:
            self._outcomes[tp] = AcknowledgementOutcome(code)
        self._unstored -= 1
        if not self._unstored:
            wait_ms = min(self._body["max_wait_ms"], MAX_WAIT_MS)
            self._deadline = self._api.shares.now() + wait_ms / 1000
            self.attempt_now()

    # ── waiting for records ─────────────────────────────────────────────────────────────────────────────────────────

    @property
    def partitions(self) -> Collection[TopicIdIndex]:
        return self._session.partitions

    def attempt_soon(self) -> None:
        self._api.turns.soon(self._attempt_if_waiting)

    def _attempt_if_waiting(self) -> None:
        if self in self._queue.waiting:  # otherwise a later request may be waiting for its write
            self.attempt_now()

    def _timed_out(self) -> None:
        self._timer = None
        if self._timer_at >= self._deadline:
            self._deadline = -math.inf  # even if the timer has fired a moment early
        self._api.turns.short_calls.call(self._attempt_if_waiting)

    def attempt_now(self) -> None:
        now = self._api.shares.now()
        rows = self._acquire(now) if self._is_current(self._caller, now) else None
        if rows is None:
            self._hand_over(now)
        elif rows or now >= self._deadline:
            response = self._api.fetch_response(
                self._body, self._caller, self._session.key, rows, self._outcomes, self._last_try
            )
            self._finish().callback(response)
        else:
            self._queue.waiting[self] = None
            if self._timer is None or self._deadline < self._timer_at:
                self._cancel_timer()
                self._timer = self._api.turns.clock.callLater(self._deadline - now, self._timed_out)
                self._timer_at = self._deadline

    def _acquire(self, now: float) -> ShareRows | None:
        """Acquire new records. Return None if the first partition with anything for this member needs
        the general path."""
        queue, session, wanted = self._queue, self._session, self._wanted
        rows: ShareRows = {}
        if not queue.ready:
            return rows if queue.fair is None else None
        count, room = wanted.records, min(wanted.nbytes, self._caller.connection.max_response_bytes())
        for tp in queue.ready_among(session.partitions):
            led = session.led_partitions[tp]
            given = acquire_new_records(led, session.key.member, wanted, count, room, now)
            if given is None:
                if not rows:
                    return None
                general = ShareFetchAttempts(self._api, self._body, self._caller, session)
                general.add_records(rows, count, room)
                self._last_try = general.last_try
                return rows
            if not given.rows:
                queue.visited(led)
                continue
            queue.taken(led)
            rows[tp] = records_row(led, given, wanted.is_worker)
            count, room = count - given.records, room - given.nbytes
            if count <= 0 or room <= 0:
                break
        session.rotate(rows)
        return rows

    def _finish(self) -> Deferred[bodies.ShareFetchResponse]:
        done, self._done = self._done, None
        assert done is not None
        self._queue.waiting.pop(self, None)
        return done

    def _hand_over(self, now: float) -> None:
        body = self._body.copy()
        body["max_wait_ms"] = math.ceil(1000 * max(0.0, self._deadline - now))
        done = self._finish()
        Deferred.fromCoroutine(
            self._api.fetch_records(body, self._caller, self._session, self._outcomes)
        ).chainDeferred(done)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def close(self) -> None:
        """End the short path, because the session has ended or is checked again.
        A waiting request takes the general path."""
        self._cancel_timer()
        if self in self._queue.waiting:
            self._hand_over(self._api.shares.now())
