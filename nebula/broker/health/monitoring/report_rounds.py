"""ReportRounds: polls all other nodes for changes once a second, on behalf of all console users,
and only while there are any."""

from collections.abc import Awaitable, Callable

from attrs import define
from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.health.monitoring.calls import get_node_report
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.node_report import REPORT_CACHE_S
from nebula.broker.health.monitoring.report_types import NodeReport
from nebula.broker.process.clock import Clock, Timer
from nebula.broker.process.turns import TimedPace, Turns, WaitList
from nebula.model import NebulaError, NodeName

POLL_INTERVAL_S = 1.0
ROUND_TIMEOUT_S = 0.5
"""Seconds that a round waits for reports. A hung node is not waited for again until it has responded."""
FIRST_ROUND_S_PER_PARTITION, MAX_FIRST_ROUND_S = 0.001, 2.0
"""The first round after a pause waits longer in a large cluster: it has no earlier reports to show in their place."""
IDLE_S = 5.0
"""Seconds without a request after which polling stops."""


@define(eq=False, repr=False, slots=False)
class ReportRounds:
    """Keeps a `ClusterSnapshot` current by polling the nodes."""

    log = Logger()

    snapshot: ClusterSnapshot
    _calls: PeerCalls
    _clock: Clock
    _turns: Turns
    _on_report: Callable[[NodeReport], object]
    """Called with each report as it arrives."""
    _after_round: Callable[[], Awaitable[bool]]
    """Called after each round. Returns True if there are still subscribers."""

    def __attrs_post_init__(self) -> None:
        self._in_flight: set[NodeName] = set()
        """Nodes that have not answered yet."""
        self._awaited: set[NodeName] = set()
        """The polled nodes that this round waits for."""
        self._collected: Deferred[None] = Deferred()
        self._waiting = WaitList[None]()
        self._poll_until = self._last_round_at = float("-inf")
        self._is_running = self._stopped = self._outdated = False
        self._is_first_round = True
        """Whether the next round is the first after a pause."""
        self._timer: Timer | None = None

    def fresh(self) -> Deferred[None]:
        """Fire when the snapshot is current: at once if a round ended within the last second."""
        now = self._clock.seconds()
        self._poll_until = now + IDLE_S
        done = succeed(None) if now - self._last_round_at < POLL_INTERVAL_S + ROUND_TIMEOUT_S else self._waiting.add()
        self._start()
        return done

    def invalidate(self) -> None:
        """Mark the snapshot as outdated, after a change to the cluster."""
        self._last_round_at = float("-inf")
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
            self._timer = self._clock.callLater(REPORT_CACHE_S, self._start_round)
        else:
            self._outdated = self._is_running  # the current round may predate the change too

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _start(self) -> None:
        if not self._is_running:
            self._is_running = self._is_first_round = True
            Deferred.fromCoroutine(self._run_round()).addErrback(self._on_round_failed)

    def _on_round_failed(self, failure: Failure) -> None:
        self.log.failure("collecting the cluster's state for the console failed", failure)
        self._timer = self._clock.callLater(IDLE_S, self._start_round)
        self._end_round()

    async def _run_round(self) -> None:
        began = self._clock.seconds()
        is_first = self._is_first_round
        self._outdated = self._is_first_round = False
        await self._poll_nodes(self._first_timeout_s() if is_first else ROUND_TIMEOUT_S)
        # Only two reports tell a replica that is behind from one whose acknowledgement is in flight.
        self._outdated |= is_first and self.snapshot.totals.has_behind
        if self._outdated and not self._stopped:
            self._timer = self._clock.callLater(REPORT_CACHE_S, self._start_round)
            return
        self._end_round()
        has_subscribers = await self._after_round()
        now = self._clock.seconds()
        if (has_subscribers or now < self._poll_until) and not self._stopped:
            self._timer = self._clock.callLater(max(0.0, began + POLL_INTERVAL_S - now), self._start_round)
        else:
            self._is_running = False

    def _start_round(self) -> None:
        Deferred.fromCoroutine(self._run_round()).addErrback(self._on_round_failed)

    def _end_round(self) -> None:
        self._last_round_at = self._clock.seconds()
        self._waiting.fire(None)

    def _first_timeout_s(self) -> float:
        partitions = len(self.snapshot.state.topics.by_group)
        return min(ROUND_TIMEOUT_S + FIRST_ROUND_S_PER_PARTITION * partitions, MAX_FIRST_ROUND_S)

    async def _poll_nodes(self, timeout_s: float) -> None:
        """Poll every node that has no request in flight, and wait briefly for the reports."""
        names = [name for name in self.snapshot.sync_nodes() if name not in self._in_flight]
        self._in_flight.update(names)
        self._awaited = set(names)
        self._collected = Deferred()
        timer = self._clock.callLater(timeout_s, self._stop_waiting)
        for name in names:
            request = Deferred.fromCoroutine(self._fetch_report(name))
            request.addErrback(self._request_failed, name).addBoth(self._request_ended, name)
        await self._collected
        if timer.active():
            timer.cancel()
        await self.snapshot.reassess(TimedPace(self._turns))

    async def _fetch_report(self, name: NodeName) -> None:
        """Request all parts of a node's report."""
        more = True
        while more:
            node = self.snapshot.nodes.get(name)
            if node is None:
                return  # the node was removed meanwhile
            report = await self._calls.ask(name, get_node_report, *node.request_arguments())
            if more := report["more"]:
                await self._turns.next()  # parts of several nodes arrive together, and this node's own without a pause
            node.apply_report(report, self._clock.seconds())
            self._on_report(report)

    def _request_failed(self, failure: Failure, name: NodeName) -> None:
        if not failure.check(NebulaError):  # otherwise the node is down, or its release has no reports
            self.log.failure("the report of {name} cannot be decoded", failure, name=name)

    def _request_ended(self, _outcome: object, name: NodeName) -> None:
        self._in_flight.discard(name)
        self._awaited.discard(name)
        if not self._awaited:
            self._stop_waiting()

    def _stop_waiting(self) -> None:
        if not self._collected.called:
            self._collected.callback(None)
