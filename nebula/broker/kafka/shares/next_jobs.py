"""NextJobs (`nebula.wire.next_jobs`): accepts a worker's jobs, and acquires new ones without waiting for a write.

It handles only success. A ShareFetch has checked the session's permissions, quotas and partitions, and each request is
refused once anything has changed on which those checks depend.
"""

from collections.abc import Iterable

from twisted.internet.defer import Deferred, gatherResults

from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.shares.sessions import ShareSession
from nebula.broker.kafka.shares.share_fetch import ShareApi, fetch_limits
from nebula.broker.queues.delivery import FetchLimits, acquire_new_records
from nebula.broker.queues.fair_delivery import FairDelivery
from nebula.broker.queues.fair_queue import FairQueue
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.shares import AcknowledgeType, ShareRefused
from nebula.cluster.shares.acknowledgements import AcknowledgementBatch
from nebula.wire import bodies
from nebula.wire.next_jobs import AcceptedRange, PartitionJobs

_ACCEPT = [AcknowledgeType.ACCEPT]


def offer_next_jobs(
    response: bodies.ShareFetchResponse, api: ShareApi, body: bodies.ShareFetchRequest, caller: Caller
) -> bodies.ShareFetchResponse:
    """Let the connection of a completed ShareFetch send NextJobs, if its session may, and say so in the response."""
    session = api.share_sessions.find(body["group_id"] or "", body["member_id"] or "")
    if (
        session is not None
        and session.connection is caller.connection
        and session.checked_conditions is not None
        and not response["error_code"]
        and not api.shares.restriction_flags(session.key.group)
        and not api.quotas.limits_fetches(caller)
        and api.authorizer.may(caller, Operation.READ, Resource.GROUP, session.key.group)  # the fetch may have waited
    ):
        limits = fetch_limits(body)._replace(strict=True, batch=0)
        caller.connection.next_jobs = NextJobsHandler(api, session, caller, limits).handle
        response["next_jobs"] = True
    return response


class NextJobsHandler:
    """The NextJobs requests that follow one ShareFetch."""

    def __init__(self, api: ShareApi, session: ShareSession, caller: Caller, limits: FetchLimits) -> None:
        self._api, self._session, self._caller, self._limits = api, session, caller, limits
        self._queue = api.shares.queue(session.key.group)
        self._checked = session.checked_conditions

    def handle(
        self, must_store: bool, max_jobs: int, accepted: Iterable[AcceptedRange]
    ) -> list[PartitionJobs] | Deferred[list[PartitionJobs]]:
        """Return the acquired jobs; none to refuse the request."""
        session, now = self._session, self._api.shares.now()
        if not self._is_current(now):
            return []
        for topic_id, number, first, last in accepted:
            if (led := session.led_partitions.get((topic_id, number))) is None:  # type: ignore[call-overload]  # an equal tuple
                return []
            try:
                led.acknowledge(session.key.member, (AcknowledgementBatch(first, last, _ACCEPT),))
            except ShareRefused:
                return []
            session.unstored[led] = None
        if must_store:
            return gatherResults(session.store_acknowledgements()).addCallback(self._stored, max_jobs)
        return self._acquire(max_jobs, now)

    def _is_current(self, now: float) -> bool:
        caller = self._caller
        return (
            self._checked == self._session.checked_conditions == self._api.conditions(self._queue, caller, now)
            and caller.principal == caller.connection.principal
        )

    def _stored(self, codes: list[int], max_jobs: int) -> list[PartitionJobs]:
        now = self._api.shares.now()
        return self._acquire(max_jobs, now) if not any(codes) and self._is_current(now) else []

    def _acquire(self, count: int, now: float) -> list[PartitionJobs]:
        """Acquire new jobs, up to the first partition that needs ShareFetch. The next request begins with that one."""
        queue, session, limits = self._queue, self._session, self._limits
        found: list[PartitionJobs] = []
        room = min(limits.nbytes, session.connection.max_response_bytes())
        if queue.fair is not None:
            return self._acquire_in_turns(queue.fair, limits._replace(records=count, nbytes=room), now)
        for tp in queue.ready_among(session.partitions):
            led = session.led_partitions[tp]
            if led.volatile.uncounted.total:
                break
            if (given := acquire_new_records(led, session.key.member, limits, count, room, now)) is None:
                break
            if not given.rows:
                queue.visited(led)
                continue
            queue.taken(led)
            session.rotate((tp,))
            ((first, end, _deliveries),), batches = given.rows, b"".join(given.batches)
            found.append((tp, first, end, led.volatile.earlier_end, batches))
            count, room = count - (end - first), room - len(batches)
            if count <= 0 or room <= 0:
                break
        return found

    def _acquire_in_turns(self, fair: FairQueue, limits: FetchLimits, now: float) -> list[PartitionJobs]:
        """Acquire new jobs of a fair queue, up to the first that needs ShareFetch."""
        session = self._session
        ready = [session.led_partitions[tp] for tp in self._queue.ready_among(session.partitions)]
        return [
            (taken.led.tp, row.first, row.end, taken.led.volatile.earlier_end, b"".join(batches))
            for taken in FairDelivery(fair, session.key.member, limits, now, only_new=True).acquire(ready)
            for row, batches in taken.ranges()
        ]
