"""`FaultInjector`: intercepts the requests of nodes in this process, and injects faults into them. Use it in the reactor's thread."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast

from attrs import define
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from nebula import wire
from nebula.broker.kafka.connection import LIBRDKAFKA, Caller
from nebula.broker.kafka.refusals import CloseConnection
from nebula.broker.kafka.server import ClientProtocol
from nebula.broker.node import NebulaNode
from nebula.cluster.shares.partition import ShareOutcome
from nebula.cluster.shares.records import ShareKey
from nebula.testing.faults.kinds import KINDS, FaultEvent, FaultTarget, RequestFault
from nebula.testing.faults.requests import ClientRequest, has_error
from nebula.wire import errors

RETRY_S = 0.01
SHORT_FETCH_MS, SHORT_FETCHES_S = 20, 5.0
"""How long librdkafka's fetches wait at most after a fault has closed a connection, and for how long.

librdkafka queues the retry of a commit after 100 ms. If it learns its coordinator only after that, it fails the queued retry, drops the
coordinator, and begins again. With one broker, its FindCoordinator waits behind a Fetch for 500 ms each time, so this can go on for
a minute."""


@dataclass(eq=False)
class PendingFault:
    """A fault that has not happened yet."""

    fault: RequestFault
    by_plugin: bool = False
    """Whether an option or a marker of pytest has requested it, and not a call in the test."""
    apis: list[str] = field(default_factory=list)
    """The APIs of the requests for its target since it was requested."""
    request: ClientRequest | None = None
    """The request into which it is being injected."""
    number: int = 0
    """The position of that request among those of its API."""
    began_s: float = 0.0
    """When that request arrived, as in `FaultEvent.at_s`."""
    overtaken: int = 0
    """How many requests have succeeded since that one was delayed, beginning with its retry."""

    def explain(self) -> str:
        """Why the fault has not happened."""
        fault, count = self.fault, len(self.apis)
        if self.overtaken:
            return f"{fault.call()}: only {self.overtaken - 1} of these requests followed the retry"
        if self.request is not None:
            return f"{fault.call()}: the client did not retry the request"
        apis = " or ".join(sorted(set(self.apis) or KINDS[fault.kind].apis & _APIS_OF[fault.target.scope]))
        why = ", and the fault did not apply to any from that position on" if count >= fault.nth else ""
        return f"{fault.call()}: the broker received {count} {apis} request{'s' * (count != 1)} for {fault.target}{why}"


_APIS_OF = {
    "topic": {"Produce"},
    "group": {"OffsetCommit", "TxnOffsetCommit", "ShareAcknowledge"},
    "transactional_id": {"EndTxn"},
}


@define(eq=False, repr=False, slots=False)
class FaultInjector:
    """The faults of one cluster. A request gets at most one."""

    _reactor: Any
    _restart: Callable[[], Awaitable[object]] | None = None
    _depose_leaders: Callable[[Sequence[str]], Awaitable[object]] | None = None
    _sleep: Callable[[float], object] = time.sleep
    """`restart`, `depose_leaders` and `sleep` act on the whole cluster, for the faults "restart", "move_leader" and "pause"."""
    _short_fetches_s: float = 0.0

    def __attrs_post_init__(self) -> None:
        self._short_fetches_until = 0.0
        self._began = time.monotonic()
        self.pending: list[PendingFault] = []
        self.injected: list[FaultEvent] = []
        self.seen: dict[FaultTarget, list[str]] = {}
        """The APIs of all requests for each target."""

    def attach(self, node: NebulaNode) -> None:
        """Intercept a node's requests from now on. Its clients leave the fast path."""
        server = node.server
        server.dispatch = partial(self._dispatch, node)
        server.produce_shortcut = None
        server.sockets.offer = lambda connection: None  # type: ignore[method-assign]
        for connection in list(server.connections):
            cast(ClientProtocol, connection).detach()

    def detach(self, node: NebulaNode) -> None:
        """Undo `attach`."""
        server = node.server
        server.dispatch, server.produce_shortcut = node.broker.calls.dispatch, node.broker.produce_shortcut
        del server.sockets.offer

    def add(self, fault: RequestFault, by_plugin: bool = False) -> None:
        self.pending.append(PendingFault(fault, by_plugin))

    def timeline(self) -> list[FaultEvent]:
        """The faults that have happened and the requests that are still delayed, in the order of their requests."""
        delayed = [
            FaultEvent(each.fault, each.request.api, each.number, each.began_s, lost=True)
            for each in self.pending
            if each.request is not None and each.fault.kind == "delay_request"
        ]
        return sorted([*self.injected, *delayed], key=lambda event: event.at_s)

    def _dispatch(self, node: NebulaNode, received: wire.Request, caller: Caller) -> Any:
        request = ClientRequest(node, received, caller)
        if request.api == "Fetch" and self._shortens_fetches(caller):
            request.body["max_wait_ms"] = min(request.body["max_wait_ms"], SHORT_FETCH_MS)
        targets = request.targets()
        if not targets:
            return node.broker.calls.dispatch(received, caller)
        for target in targets:
            self.seen.setdefault(target, []).append(request.api)
        matching = [each for each in self.pending if any(map(each.fault.target.covers, targets))]
        for each in matching:
            each.apis.append(request.api)
        overtaken = [each for each in matching if each.overtaken]
        response = self._respond(request, matching)
        for each in overtaken:
            response.addCallback(self._overtake, each)
        return response

    def _shortens_fetches(self, caller: Caller) -> bool:
        return time.monotonic() < self._short_fetches_until and bool(LIBRDKAFKA.search(caller.connection.software))

    def _respond(self, request: ClientRequest, matching: list[PendingFault]) -> Deferred[Any]:
        """Handle a request as the retry of a delayed one, with the first fault that is due, or as usual."""
        for each in matching:
            awaits_retry = each.fault.kind == "delay_request" and not each.overtaken
            if awaits_retry and each.request and each.request.contents() & request.contents():
                return request.handle().addCallback(self._overtake, each)
        for each in matching:
            if each.request is None and len(each.apis) >= each.fault.nth and _applies(each.fault, request):
                each.request, each.number = request, each.apis.count(request.api)
                each.began_s = time.monotonic() - self._began
                return Deferred.fromCoroutine(self._inject(each, request))
        return request.handle()

    async def _inject(self, pending: PendingFault, request: ClientRequest) -> Any:
        """Later requests of the connection wait meanwhile. If the fault closes the connection, they are lost."""
        connection = request.caller.connection

        def leave() -> None:
            """Do nothing: the fault continues if the client disconnects."""

        connection.pause_requests(leave)
        try:
            response = await getattr(self, f"_inject_{pending.fault.kind}")(pending, request)
        except CloseConnection:
            self._short_fetches_until = time.monotonic() + self._short_fetches_s
            raise
        connection.resume_requests(leave)
        return response

    def _record(self, pending: PendingFault, happened: bool = True) -> None:
        """Record that a fault has happened, or let it wait for the next request."""
        if not happened:
            pending.request, pending.overtaken = None, 0
        elif pending.request is not None and pending in self.pending:
            self.pending.remove(pending)
            self.injected.append(FaultEvent(pending.fault, pending.request.api, pending.number, pending.began_s))

    # ── the kinds of faults: each returns the response, or raises CloseConnection ───────────────────────────────────

    async def _inject_lose_ack(self, pending: PendingFault, request: ClientRequest) -> Any:
        response = await request.handle()
        self._record(pending, not has_error(response))
        if has_error(response):
            return response
        raise CloseConnection

    async def _inject_delay_request(self, pending: PendingFault, request: ClientRequest) -> Any:
        """The client loses its connection while the request is still on its way, as behind a proxy."""
        raise CloseConnection

    def _overtake(self, response: Any, pending: PendingFault) -> Any:
        """Count a request that has overtaken a delayed one, and deliver the delayed one after the last.

        Without a further delay, the last response waits for it, so that the outcome is repeatable.
        """
        late = pending.request
        if late is None or pending not in self.pending or has_error(response):
            return response
        if not late.node.running:
            self._record(pending, False)
            return response
        pending.overtaken += 1
        if pending.overtaken <= pending.fault.overtaken_by:
            return response
        self._record(pending)

        def deliver() -> Deferred[Any] | None:
            return (
                late.handle().addErrback(lambda failure: failure.trap(CloseConnection)) if late.node.running else None
            )

        if pending.fault.seconds:
            self._reactor.callLater(pending.fault.seconds, deliver)
            return response
        return deferLater(self._reactor, 0, deliver).addCallback(lambda _late_response: response)

    async def _inject_rebalance(self, pending: PendingFault, request: ClientRequest) -> Any:
        """Remove the member from its group, as the coordinator does when the member's session expires."""
        group, member = {"group_id": request.body["group_id"]}, {"member_id": request.body["member_id"]}
        row = member | {"group_instance_id": request.body.get("group_instance_id"), "reason": "an injected fault"}
        left = await request.send_before("LeaveGroup", 5, group | {"members": [row]})
        if has_error(left):
            fields = "instance_id", "rack_id", "subscribed_topic_names", "server_assignor", "topic_partitions"
            leaving = group | member | {"member_epoch": -1} | dict.fromkeys(fields)
            left = await request.send_before("ConsumerGroupHeartbeat", 0, leaving)
        self._record(pending, not has_error(left))
        return await request.handle()

    async def _inject_fail_commit(self, pending: PendingFault, request: ClientRequest) -> Any:
        """Clients would retry most other errors, and the application would not notice."""
        self._record(pending)
        error = {"error_code": errors.UNKNOWN_SERVER_ERROR}
        topics = request.body["topics"]
        return {"topics": [topic | {"partitions": [row | error for row in topic["partitions"]]} for topic in topics]}

    async def _inject_expire_lock(self, pending: PendingFault, request: ClientRequest) -> Any:
        expired, member = False, request.body["member_id"]
        for topic_id, partition in request.acknowledged():
            led = request.node.broker.shares.known(ShareKey(request.body["group_id"], topic_id.hex(), partition))
            if led is not None and led.machine is not None:
                expired |= led.machine._take_back(
                    lambda span: span.member == member, ShareOutcome.EXPIRED, led.settings
                )
                self._reactor.callLater(0, led.moved)  # not yet: this member could acquire the jobs again
        self._record(pending, expired)
        return await request.handle()

    async def _inject_fence_producer(self, pending: PendingFault, request: ClientRequest) -> Any:
        """Start another producer with the same transactional ID. Its first request aborts the open transaction."""
        body = {"transactional_id": request.body["transactional_id"], "transaction_timeout_ms": 60_000}
        while True:
            started = await request.send_before("InitProducerId", 2, body)
            if started.get("error_code") != errors.CONCURRENT_TRANSACTIONS or not request.node.running:
                break
            await deferLater(self._reactor, RETRY_S)
        self._record(pending, not has_error(started))
        return await request.handle()

    async def _inject_move_leader(self, pending: PendingFault, request: ClientRequest) -> Any:
        assert self._depose_leaders is not None
        topics = [target.name for target in request.targets() if pending.fault.target.covers(target)]
        self._record(pending, bool(await self._depose_leaders(topics)))
        return await request.handle()

    async def _inject_pause(self, pending: PendingFault, request: ClientRequest) -> Any:
        self._record(pending)
        self._sleep(pending.fault.seconds)
        return await request.handle()

    async def _inject_restart(self, pending: PendingFault, request: ClientRequest) -> Any:
        assert self._restart is not None
        self._record(pending)
        await deferLater(self._reactor, 0)  # the node must not stop while it dispatches a request
        await self._restart()
        raise CloseConnection


def _applies(fault: RequestFault, request: ClientRequest) -> bool:
    if request.api not in KINDS[fault.kind].apis:
        return False
    if fault.kind == "rebalance":
        return bool(request.body.get("member_id"))
    if fault.kind == "fence_producer":
        return bool(request.body["committed"])
    return fault.kind not in ("lose_ack", "delay_request") or request.body.get("acks") != 0
