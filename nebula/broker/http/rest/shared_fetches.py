"""One Kafka fetch for all HTTP readers that would send the same one, as the streams of a popular page do."""

from collections.abc import Callable, Coroutine, Hashable
from typing import Any

from twisted.internet.defer import Deferred

from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import Caller
from nebula.broker.process.clock import Clock
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.access.quotas import FETCHED, TIME

WAKES_PER_TURN = 100
"""The readers that get a result in one reactor turn. Thousands at once would stall the node."""


class SharedFetches:
    """The fetches in flight, and the readers that wait for each.

    Readers share a fetch only if they have the same user, and each may read the topic from its address. Readers with
    a quota never do, so that it charges each of them for what it receives.
    """

    def __init__(self, cluster: ClusterView, authorizer: Authorizer, clock: Clock, client_id: str) -> None:
        self._cluster, self._authorizer, self._client_id = cluster, authorizer, client_id
        self._clock = clock
        self._waiting: dict[Hashable, list[Deferred[Any]]] = {}

    def join(
        self, caller: Caller, topic: str, request: Hashable, fetch: Callable[[], Coroutine[Any, Any, Any]]
    ) -> Deferred[Any]:
        """The result of `fetch`, or of one in flight with an equal `request`. The result must not be modified."""
        shares = not self._has_quota(caller) and self._authorizer.may(caller, Operation.READ, Resource.TOPIC, topic)
        key = (caller.principal, request) if shares else object()
        waiting = self._waiting.setdefault(key, [])
        waiting.append(result := Deferred[Any]())
        if len(waiting) == 1:
            Deferred.fromCoroutine(fetch()).addBoth(self._deliver, key)
        return result

    def _has_quota(self, caller: Caller) -> bool:
        quotas, user = self._cluster.state.access.quotas, caller.principal.partition(":")[2]
        return bool(quotas.rows) and any(quotas.find(key, user, self._client_id) for key in (FETCHED, TIME))

    def _deliver(self, outcome: object, key: Hashable) -> None:
        self._wake(self._waiting.pop(key), outcome)

    def _wake(self, waiting: list[Deferred[Any]], outcome: object) -> None:
        if len(waiting) > WAKES_PER_TURN:
            self._clock.callLater(0, self._wake, waiting[WAKES_PER_TURN:], outcome)
        for each in waiting[:WAKES_PER_TURN]:
            each.callback(outcome)  # a Failure too
