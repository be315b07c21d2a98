"""The calls and probes that wait for a response on one outgoing connection to a peer."""

import json
from collections.abc import Callable
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, fail

from nebula.broker.calls.declaration import CALL_S
from nebula.broker.calls.errors import CallTimedOut, PeerGone, read_failure
from nebula.broker.calls.transport_calls import get_applied_offset
from nebula.broker.network.peer_frames import LENGTH
from nebula.broker.network.transport import FramedProtocol
from nebula.model import NodeName

MAX_CALLS = 1000
"""The maximum number of in-flight calls to one peer. More means that it is not responding, and waiting is pointless."""
CALL_BYTES = 16 << 20
"""The maximum bytes of in-flight calls to one peer. Forwarded writes travel as calls, and heartbeats share the queue. A
single larger call is allowed.
"""
SMALL_PROBE, LARGE_PROBE = -1, -2
"""The IDs of probes. Those of calls are positive."""
LARGE_PROBE_BYTES = 20_000
"""More than two jumbo frames, so that a large probe fills a packet at every MTU."""
_compact_json = json.JSONEncoder(separators=(",", ":")).encode


class _QueuedProbe(NamedTuple):
    """The place of a probe in its connection's stream of bytes."""

    connection: FramedProtocol
    begins_at: int
    acknowledged: int
    """How far the stream was acknowledged at the latest check."""


class OutgoingCalls:
    """Matches responses to calls, and records since when the peer has sent none."""

    def __init__(self, name: NodeName, reactor: Any, connection: Callable[[], FramedProtocol | None]) -> None:
        self._name = name
        self._reactor = reactor
        self._connection = connection
        self._calls: dict[int, tuple[Deferred[Any], int]] = {}
        """The in-flight calls, with their sizes."""
        self._nbytes = 0
        self._serial = 0
        self.missed_probes = 0
        """The probes since the last response, or since `excuse_queued_probes` found progress.
        A probe counts even if there was no connection to send it on."""
        self._is_large = False
        """Whether the last probe was large. Only the response to a large one counts then."""
        self._queued_probe: _QueuedProbe | None = None
        """The oldest probe without a response."""

    def __len__(self) -> int:
        return len(self._calls)

    def call(self, method: str, params: Any) -> Deferred[Any]:
        """Call the peer. Fails with PeerGone if it is not connected, disconnects, or has too many unanswered calls."""
        connection = self._connection()
        if connection is None:
            return fail(PeerGone(f"{self._name} is not connected"))
        self._serial += 1
        frame = _frame({"id": self._serial, "method": method, "params": params})
        queued = max(self._nbytes, connection.pending_bytes)
        if len(self._calls) >= MAX_CALLS or (queued and queued + len(frame) > CALL_BYTES):
            return fail(PeerGone(f"{self._name} has not responded to {len(self._calls)} earlier requests"))
        waiter: Deferred[Any] = Deferred()
        self._calls[self._serial] = waiter, len(frame)
        self._nbytes += len(frame)
        timer = self._reactor.callLater(CALL_S, self._overdue, self._serial)
        connection.send([frame])

        def over(outcome: Any) -> Any:
            if timer.active():
                timer.cancel()
            return outcome

        return waiter.addBoth(over)

    def probe(self, large: bool = False) -> None:
        """Ask for any response, behind everything that was sent before."""
        self.missed_probes += 1
        self._is_large = large
        connection = self._connection()
        if connection is not None:
            is_oldest = self._queued_probe is None or self._queued_probe.connection is not connection
            if is_oldest and (progress := connection.send_progress()) is not None:
                self._queued_probe = _QueuedProbe(connection, progress.written, progress.acknowledged)
            call = {"id": LARGE_PROBE if large else SMALL_PROBE, "method": get_applied_offset.name, "params": None}
            connection.send([_frame({**call, "padding": " " * LARGE_PROBE_BYTES} if large else call)])

    def excuse_queued_probes(self) -> None:
        """Count no probe as missed if the peer has acknowledged whole packets of the queue before the oldest.

        Later bytes prove nothing: a proxy may acknowledge them without passing them on.
        """
        probe = self._queued_probe
        if probe is not None and (progress := probe.connection.send_progress()) is not None:
            self._queued_probe = probe._replace(acknowledged=progress.acknowledged)
            if min(progress.acknowledged, probe.begins_at) - probe.acknowledged >= LARGE_PROBE_BYTES:
                self.missed_probes = 0

    def answered(self, response: dict[str, Any]) -> None:
        if not self._is_large or response["id"] == LARGE_PROBE:
            self.missed_probes, self._queued_probe = 0, None
        call = self._take(response["id"])
        if call is None:
            return
        if "error" in response:
            call.errback(read_failure(response))
        else:
            call.callback(response.get("result"))

    def fail(self, why: str) -> None:
        """Fail all in-flight calls."""
        calls, self._calls, self._nbytes = self._calls, {}, 0
        for call, _size in calls.values():
            call.errback(PeerGone(f"{self._name} {why}"))

    def _overdue(self, serial: int) -> None:
        call = self._take(serial)
        if call is not None:
            call.errback(CallTimedOut(f"{self._name} did not respond within {CALL_S:.0f} s"))

    def _take(self, serial: int) -> Deferred[Any] | None:
        """Remove an in-flight call, and return the Deferred that waits for its response, if any."""
        call, size = self._calls.pop(serial, (None, 0))
        self._nbytes -= size
        return call


def _frame(call: dict[str, Any]) -> bytes:
    body = b"Q" + _compact_json(call).encode()
    return LENGTH.pack(len(body)) + body
