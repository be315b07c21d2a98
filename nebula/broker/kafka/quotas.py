"""Quota enforcement: measures each client's recent usage and throttles clients that exceed their quota.

Rules:

1. The response is sent immediately and carries the throttle time. The connection is then not read for that long. Newer
   clients wait by themselves; this also holds back older ones (KIP-219).
2. Usage is measured over eleven one-second windows. A response is limited to the quota of ten windows, or it could
   cause minutes of throttling.
3. Each node measures separately. Traffic between nodes is not limited.
4. If the cluster has no quotas, a request costs one comparison.
"""

from collections.abc import Callable
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING, Any, Protocol

from twisted.internet.defer import Deferred

from nebula import wire
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.process.clock import Clock
from nebula.cluster.access.quotas import CONNECTIONS, FETCHED, IP, MUTATIONS, PRODUCED, TIME, Entity
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.cluster.state import ClusterState

WINDOWS = 11
"""The number of one-second windows, including the current one."""
MAX_THROTTLE_S = 60.0
"""The maximum time for which a connection is not read. Any remainder applies to the next request."""
ADVANCE_S = 0.25
"""Seconds of its quota that a client gets at a time for the fast path."""
STRICT = {"CreateTopics": 6, "DeleteTopics": 5, "CreatePartitions": 3}
"""APIs that change partitions, with the first version that supports THROTTLING_QUOTA_EXCEEDED.
Older clients are delayed instead."""
PRODUCE = wire.NUMBERS["Produce"]
FETCHES = {wire.NUMBERS[name] for name in ("Fetch", "ShareFetch")}
CHANGES = {wire.NUMBERS[name] for name in STRICT}
FREE = {wire.NUMBERS[name] for name in ("ApiVersions", "SaslHandshake", "SaslAuthenticate")}
"""APIs that are exempt from quotas.
Otherwise one unauthenticated client could exhaust the quota that all of them share."""


class KnownQuotas(Protocol):
    """The part of `ClusterView` that quotas need."""

    @property
    def state(self) -> ClusterState: ...


class Meter:
    """Usage in one-second windows."""

    def __init__(self) -> None:
        self._windows: dict[int, float] = {}

    def add(self, amount: float, now: float) -> None:
        """Add `amount` to the current window and drop expired windows."""
        second = int(now)
        self._windows[second] = self._windows.get(second, 0.0) + amount
        while next(iter(self._windows)) <= second - WINDOWS:
            del self._windows[next(iter(self._windows))]

    def give_back(self, at: float, amount: float) -> None:
        """Refund an unused `amount` that was counted at the time `at`."""
        if int(at) in self._windows:
            self._windows[int(at)] -= amount

    def wait(self, limit: float, now: float) -> float:
        """Seconds until the average rate falls to `limit` per second."""
        recent = {second: had for second, had in self._windows.items() if second > int(now) - WINDOWS}
        if not recent:
            return 0.0
        elapsed = max(now - min(recent), WINDOWS - 1.0)
        return max(0.0, sum(recent.values()) / limit - elapsed)

    def over(self, now: float) -> bool:
        """Whether all windows have expired."""
        return not self._windows or max(self._windows) <= now - WINDOWS


class ClientQuotas:
    def __init__(self, cluster: KnownQuotas, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock
        self.on = False
        """Whether the cluster has any quota."""
        self._meters: dict[tuple[str, Entity], Meter] = {}

    def tick(self) -> None:
        """Refresh `on` and drop idle meters. Called about once a second."""
        self.on = bool(self._cluster.state.access.quotas.rows)
        now = self._clock.seconds()
        for key in [key for key, meter in self._meters.items() if not self.on or meter.over(now)]:
            del self._meters[key]

    def charge(self, request: wire.Request, caller: Caller, call: Callable[[wire.Request, Caller], Any]) -> Any:
        """Dispatch a request, record its usage, and throttle the client if it exceeds a quota."""
        if request.api_key in FREE:
            return call(request, caller)
        began = perf_counter()
        if request.api_key == PRODUCE:
            self._count(PRODUCED, _produced_bytes(request.body), caller)
        outcome = call(request, caller)
        self._count(TIME, 100.0 * (perf_counter() - began), caller)
        if isinstance(outcome, Deferred):
            return outcome.addCallback(lambda body: self._on_response(request, caller, body))
        return self._on_response(request, caller, outcome)

    def _on_response(self, request: wire.Request, caller: Caller, body: Any) -> Any:
        keys = [TIME]
        if request.api_key == PRODUCE:
            keys.append(PRODUCED)
        elif request.api_key in FETCHES and body is not None:
            self._count(FETCHED, _fetched_bytes(body), caller)
            keys.append(FETCHED)
        elif request.api_key in CHANGES:
            keys.append(MUTATIONS)
        seconds = min(MAX_THROTTLE_S, max(self.wait(key, caller) for key in keys))
        if seconds <= 0:
            return body
        self._hold(caller, seconds)
        return None if body is None else {**body, "throttle_time_ms": round(seconds * 1000)}

    def _hold(self, caller: Caller, seconds: float) -> None:
        """Stop reading the caller's requests for `seconds`."""
        connection = caller.connection

        def gone() -> None:
            timer.cancel()

        timer = self._clock.callLater(seconds, lambda: connection.resume_requests(gone))
        connection.pause_requests(gone)

    def _found(self, key: str, caller: Caller) -> tuple[float, Entity] | None:
        user = caller.principal.partition(":")[2]
        return self._cluster.state.access.quotas.find(key, user, caller.client_id or "")

    def allowance(self, caller: Caller) -> tuple[int, Callable[[int], None]] | None:
        """Return the bytes that the fast path may accept from a client, and a callback that refunds the unused ones;
        None if unlimited.

        The bytes are charged in advance, so they are granted only while half of the quota is unused. The fast path
        cannot measure request time.
        """
        found, now = self._found(PRODUCED, caller), self._clock.seconds()
        if self._found(TIME, caller) is not None:
            return 0, lambda _left: None
        if found is None:
            return None
        meter = self._meters.setdefault((PRODUCED, found[1]), Meter())
        nbytes = 0 if meter.wait(found[0] / 2, now) else int(min(found[0] * ADVANCE_S, 1 << 60))
        meter.add(nbytes, now)
        return nbytes, partial(meter.give_back, now)

    def limits_fetches(self, caller: Caller) -> bool:
        """Return whether a quota applies to the client's fetches. The fast path does not count these."""
        return self._found(FETCHED, caller) is not None or self._found(TIME, caller) is not None

    def _count(self, key: str, amount: float, caller: Caller) -> None:
        found = self._found(key, caller)
        if found is not None and amount:
            self._meters.setdefault((key, found[1]), Meter()).add(amount, self._clock.seconds())

    def wait(self, key: str, caller: Caller) -> float:
        """The throttle time of `caller` for the quota `key`, in seconds."""
        found = self._found(key, caller)
        meter = self._meters.get((key, found[1])) if found is not None else None
        return meter.wait(found[0], self._clock.seconds()) if found is not None and meter is not None else 0.0

    def fetch_bytes(self, caller: Caller) -> float:
        """The maximum record bytes in one fetch response; 0 while clients that share the quota have exceeded it."""
        found = self._found(FETCHED, caller) if self.on else None
        if found is None:
            return float("inf")
        return 0 if self.wait(FETCHED, caller) > 0 else max(1.0, found[0] * (WINDOWS - 1))

    def connect(self, address: str) -> str:
        """Count a new connection. Return the reason for a refusal, or an empty string."""
        limit = self._cluster.state.access.quotas.of_address(address) if self.on else None
        if limit is None:
            return ""
        now, meter = self._clock.seconds(), self._meters.setdefault((CONNECTIONS, ((IP, address),)), Meter())
        if meter.wait(limit, now) > 0:
            return f"its address has opened more than {limit:g} connections a second (connection_creation_rate)"
        meter.add(1, now)
        return ""

    def change(self, caller: Caller, call: str, version: int, partitions: int) -> None:
        """Count the creation or deletion of `partitions` partitions.

        :raises CallRefused: the client exceeds its mutation quota, and its API version supports the error.
        """
        if not self.on:
            return
        seconds = self.wait(MUTATIONS, caller)
        if seconds > 0 and version >= STRICT[call]:
            text = f"Too many partitions were changed recently: try again in {seconds:.0f} s."
            raise CallRefused(errors.THROTTLING_QUOTA_EXCEEDED, text)
        self._count(MUTATIONS, partitions, caller)


def _produced_bytes(body: Any) -> int:
    return sum(len(part["records"] or b"") for topic in body["topic_data"] for part in topic["partition_data"])


def _fetched_bytes(body: Any) -> int:
    return sum(
        len(part["records"]) if isinstance(part["records"], bytes | memoryview) else sum(map(len, part["records"]))
        for topic in body["responses"]
        for part in topic["partitions"]
        if part["records"]
    )
