"""`FaultInjector`: intercepts the requests of nodes in this process, and injects faults into them.
Use it in the reactor's thread."""

import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from functools import partial
from typing import Any, cast

from attrs import define
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import deferLater

from nebula import wire
from nebula.broker.kafka.connection import LIBRDKAFKA, Caller
from nebula.broker.kafka.refusals import CloseConnection
from nebula.broker.kafka.server import ClientProtocol
from nebula.broker.node import NebulaNode
from nebula.cluster.shares.acknowledgements import ShareOutcome
from nebula.cluster.shares.records import ShareKey
from nebula.testing.faults.application import Application
from nebula.testing.faults.groups import CoordinatedGroup, coordinated_groups
from nebula.testing.faults.kinds import (
    ANY,
    COMMITS,
    GROUP,
    KINDS,
    OWN_CLIENT,
    FaultEvent,
    FaultTarget,
    RequestFault,
    counted_api,
)
from nebula.testing.faults.requests import RETRIABLE, ClientRequest, has_error
from nebula.testing.faults.traffic import RunTraffic
from nebula.wire import errors

COMMIT_RETRY_S = 2.0
"""How long a consumer has to repeat a commit that a fault has failed, before its records count as consumed anyway."""
HEARTBEAT_WAIT_S, HEARTBEAT_DELAY_S = 3.5, 0.1
"""How long a Fetch waits for its group's next heartbeat after a change of members, and how long that heartbeat is then
delayed.

Clients send one every 3 s by default, and most tests end sooner. This way, the member learns of the change just after
it has received the records.
"""
RETRY_S = 0.01
SHORT_FETCH_MS, SHORT_FETCHES_S = 20, 5.0
"""How long librdkafka's fetches wait at most after a fault has closed a connection, and for how long.

librdkafka queues the retry of a commit after 100 ms. If it learns its coordinator only after that, it fails the queued
retry, drops the coordinator, and begins again. With one broker, its FindCoordinator waits behind a Fetch for 500 ms
each time, so this can go on for a minute.
"""


@dataclass(eq=False)
class PendingFault:
    """A fault that has not happened yet."""

    fault: RequestFault
    by_plugin: bool = False
    """Whether a `FaultRun` has requested it, and not a call in the test."""
    names: list[str] = field(default_factory=list)
    """The names in its target's scope, in the order of their first requests."""
    apis: list[str] = field(default_factory=list)
    """The APIs of the requests for its target since it was requested."""
    request: ClientRequest | None = None
    """The request into which it is being injected."""
    name: str = ""
    """The name of that request's target."""
    number: int = 0
    """The position of that request among those of its API."""
    began_s: float = 0.0
    """When that request arrived, as in `FaultEvent.at_s`."""
    overtaken: int = 0
    """How many requests have succeeded since that one was delayed, beginning with its retry."""

    def target_of(self, request: ClientRequest, targets: Sequence[FaultTarget]) -> str | None:
        """The name of the request's target for which this fault counts it, or None."""
        fault = self.fault
        if counted_api(request.api) != fault.api:
            return None
        names = [target.name for target in targets if target.scope == fault.target.scope]
        self.names += [name for name in names if name not in self.names]
        if not any(fnmatchcase(each or "", fault.client or ANY) for each in (request.client, request.caller.client_id)):
            return None
        return next(
            (name for name in names if fault.target.name in (ANY, name, f"#{self.names.index(name) + 1}")), None
        )

    def event(self, lost: bool = False) -> FaultEvent:
        assert self.request is not None
        return FaultEvent(self.fault, self.request.api, self.number, self.began_s, self.request.client, lost)

    def explain(self) -> str:
        """Why the fault has not happened."""
        fault, count = self.fault, len(self.apis)
        if self.overtaken:
            return f"{fault.call()}: only {self.overtaken - 1} of these requests followed the retry"
        if self.request is not None:
            return f"{fault.call()}: the client did not retry the request"
        apis = fault.api or " or ".join(sorted(set(self.apis) or KINDS[fault.kind].apis & _APIS_OF[fault.target.scope]))
        why = ", and the fault did not apply to any from that position on" if count >= fault.nth else ""
        target = f"{fault.target} from client {fault.client}" if fault.client else fault.target
        return f"{fault.call()}: the broker received {count} {apis} request{'s' * (count != 1)} for {target}{why}"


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
    """`_restart`, `_depose_leaders` and `_sleep` act on the whole cluster, for the faults "restart", "move_leader" and
    "pause".
    """
    _short_fetches_s: float = 0.0

    def __attrs_post_init__(self) -> None:
        self._short_fetches_until = 0.0
        self._nodes: dict[str, NebulaNode] = {}
        self._refusing: list[PendingFault] = []
        self._waits: dict[Deferred[None], FaultTarget | None] = {}
        """The delays in progress, each with the group whose heartbeat ends it."""
        self._failed_commits: dict[str, tuple[float, dict[tuple[str, int], int]]] = {}
        """The time at which a fault last failed a commit outside a transaction, and the offsets of such commits, by
        group."""
        self._accepting_late: set[str] = set()
        """The members of share groups that accept a finished job even after its lock has expired."""
        self.applications: list[Application] = []
        self.pending: list[PendingFault] = []
        self.injected: list[FaultEvent] = []
        self.traffic: RunTraffic | None = None
        """The record of the `FaultRun` in progress."""

    def attach(self, node: NebulaNode) -> None:
        """Intercept a node's requests from now on. Its clients leave the fast path, and NextJobs is refused."""
        self._nodes[node.settings.node], server = node, node.server
        server.dispatch = partial(self._dispatch, node)
        server.sockets.offer = lambda connection: None  # type: ignore[method-assign]
        for connection in cast("list[ClientProtocol]", list(server.connections)):
            connection.detach()
            connection.next_jobs = lambda *_request: []

    def detach(self, node: NebulaNode) -> None:
        """Undo `attach`."""
        server = node.server
        server.dispatch = node.broker.calls.dispatch
        del server.sockets.offer

    def add(self, fault: RequestFault, by_plugin: bool = False) -> None:
        self.pending.append(PendingFault(fault, by_plugin))

    def timeline(self) -> list[FaultEvent]:
        """The faults that have happened and the requests that are still delayed, in the order of their requests."""
        delayed = [
            each.event(lost=True) for each in self.pending if each.request and each.fault.kind == "delay_request"
        ]
        return sorted([*self.injected, *delayed], key=lambda event: event.at_s)

    def end_stalls(self) -> None:
        """Stop refusing requests, and send the responses that are delayed."""
        self._refusing.clear()
        for waiting in list(self._waits):
            waiting.cancel()

    def abandoned_offsets(self, group: str) -> dict[tuple[str, int], int]:
        """The offsets whose commit a fault has failed, if the group has had time to repeat it."""
        at_s, offsets = self._failed_commits.get(group, (0.0, {}))
        return offsets if time.monotonic() > at_s + COMMIT_RETRY_S else {}

    async def expire_sessions(self, application: Application) -> None:
        """Remove the group members of a process that has ended, so that its successor need not wait for a timeout."""
        requests, application.requests = application.requests, {}
        for group in self._groups():
            for member_id, client_id in group.client_ids().items():
                if client_id in requests:
                    await group.remove_member(requests[client_id], member_id)

    def _groups(self) -> list[CoordinatedGroup]:
        return coordinated_groups(self._nodes.values())

    def _dispatch(self, node: NebulaNode, received: wire.Request, caller: Caller) -> Any:
        if caller.client_id == OWN_CLIENT:
            return node.broker.calls.dispatch(received, caller)
        received.body.pop("next_jobs", None)
        request = ClientRequest(node, received, caller)
        if application := self._sender(request):
            application.requests[caller.client_id or ""] = request
        if request.api == "JoinGroup":  # the member reads its records again, and commits again
            self._failed_commits.pop(request.body["group_id"], None)
        if request.body.get("accepts_late"):
            self._accepting_late.add(request.body["member_id"])
        if request.api == "Fetch":
            if self._shortens_fetches(caller):
                request.body["max_wait_ms"] = min(request.body["max_wait_ms"], SHORT_FETCH_MS)
            return request.handle().addCallback(self._intercept_fetch, request)
        if self.traffic is not None:
            request.on_handled = self.traffic.note_response
        return self._intercept(request, request.targets())

    def _sender(self, request: ClientRequest) -> Application | None:
        return next((each for each in self.applications if each.has_connection(request.caller.connection)), None)

    def _intercept_fetch(self, response: dict[str, Any], request: ClientRequest) -> Deferred[Any]:
        """A Fetch is also a request of the groups that subscribe to its topics."""
        request.fetched = response
        if not (targets := request.targets()):
            return succeed(response)
        topics = {target.name for target in targets}
        targets += [FaultTarget(GROUP, group.state.name) for group in self._groups() if topics & group.topics]
        outcome = self._intercept(request, targets)
        return outcome if self.traffic is None else outcome.addCallback(self.traffic.note_response, request)

    def _intercept(self, request: ClientRequest, targets: list[FaultTarget]) -> Deferred[Any]:
        if self.traffic is not None and targets:
            self.traffic.note_request(request, targets, self._groups(), self._sender(request) is not None)
        matching = {each: name for each in self.pending if (name := each.target_of(request, targets)) is not None}
        for each in matching:
            each.apis.append(request.api)
        self._refusing = [each for each in self._refusing if time.monotonic() < each.began_s + each.fault.seconds]
        if any(each.target_of(request, targets) and _applies(each.fault, request) for each in self._refusing):
            return succeed(request.refusal(RETRIABLE[request.api]))
        held = [waiting for waiting, group in self._waits.items() if request.api == "Heartbeat" and group in targets]
        for waiting in held:
            waiting.cancel()
        if held:
            return deferLater(self._reactor, HEARTBEAT_DELAY_S, request.handle)
        overtaken = [each for each in matching if each.overtaken]
        response = self._respond(request, matching)
        for each in overtaken:
            response.addCallback(self._overtake, each)
        return response

    def _shortens_fetches(self, caller: Caller) -> bool:
        return time.monotonic() < self._short_fetches_until and bool(LIBRDKAFKA.search(caller.connection.software))

    def _respond(self, request: ClientRequest, matching: dict[PendingFault, str]) -> Deferred[Any]:
        """Handle a request as the retry of a delayed one, with the first fault that is due, or as usual."""
        for each in matching:
            awaits_retry = each.fault.kind == "delay_request" and not each.overtaken
            if awaits_retry and each.request and each.request.contents() & request.contents():
                return request.handle().addCallback(self._overtake, each)
        for each, name in matching.items():
            if each.request is None and len(each.apis) >= each.fault.nth and _applies(each.fault, request):
                each.request, each.number = request, each.apis.count(request.api)
                each.name, each.began_s = name, time.monotonic()
                return Deferred.fromCoroutine(self._inject(each, request))
        return request.handle()

    async def _inject(self, pending: PendingFault, request: ClientRequest) -> Any:
        """Inject a fault. The connection's later requests wait meanwhile, and are lost if the fault closes it."""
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
            self.injected.append(pending.event())

    async def _wait(self, seconds: float, group: FaultTarget | None = None) -> None:
        """Wait, at most until `end_stalls` or a heartbeat of `group`."""
        waiting: Deferred[None] = deferLater(self._reactor, seconds)
        self._waits[waiting] = group
        with suppress(CancelledError):
            await waiting
        del self._waits[waiting]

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

    async def _inject_delay_response(self, pending: PendingFault, request: ClientRequest) -> Any:
        self._record(pending)
        response = await request.handle()
        await self._wait(pending.fault.seconds)
        return response

    async def _inject_refuse(self, pending: PendingFault, request: ClientRequest) -> Any:
        self._record(pending)
        self._refusing.append(pending)
        return request.refusal(RETRIABLE[request.api])

    async def _inject_fail_publish(self, pending: PendingFault, request: ClientRequest) -> Any:
        """Other errors that clients do not retry say that the record is invalid, so an application may drop it."""
        self._record(pending)
        return request.refusal(errors.UNKNOWN_SERVER_ERROR)

    def _group_of(self, pending: PendingFault) -> CoordinatedGroup | None:
        return next((each for each in self._groups() if each.state.name == pending.name and each.state.members), None)

    async def _inject_rebalance(self, pending: PendingFault, request: ClientRequest) -> Any:
        group = self._group_of(pending)
        has_left = group is not None and await group.remove_member(request, group.member_of(request))
        return await self._after_change_of_members(pending, request, has_left)

    async def _inject_join_member(self, pending: PendingFault, request: ClientRequest) -> Any:
        group = self._group_of(pending)
        has_joined = group is not None and group.add_temporary_member(request, self._wait)
        return await self._after_change_of_members(pending, request, has_joined)

    async def _after_change_of_members(self, pending: PendingFault, request: ClientRequest, happened: bool) -> Any:
        self._record(pending, happened)
        if happened and request.api == "Fetch":
            await self._wait(HEARTBEAT_WAIT_S, FaultTarget(GROUP, pending.name))
        return await request.handle()

    async def _inject_crash(self, pending: PendingFault, request: ClientRequest) -> Any:
        application = self._sender(request)
        if application is None or application.is_stopping:
            self._record(pending, False)
            return await request.handle()
        if pending.fault.handled and has_error(response := await request.handle()):
            self._record(pending, False)
            return response
        self._record(pending)
        application.crash()
        raise CloseConnection

    async def _inject_fail_commit(self, pending: PendingFault, request: ClientRequest) -> Any:
        """Clients would retry most other errors, and the application would not notice."""
        self._record(pending)
        if request.api == "OffsetCommit":
            earlier = self._failed_commits.get(pending.name, (0.0, {}))[1]
            self._failed_commits[pending.name] = time.monotonic(), earlier | request.offsets()
        return request.refusal(errors.UNKNOWN_SERVER_ERROR)

    async def _inject_expire_lock(self, pending: PendingFault, request: ClientRequest) -> Any:
        """Let the locks of the acknowledging member expire.

        `run` and Celery would accept their jobs late, and never start one twice. In production another worker has
        started it by then. So their acknowledgement is confirmed but not applied, and they stand in for that worker.
        """
        expired, member = False, request.body["member_id"]
        for topic_id, partition in request.acknowledged():
            led = request.node.broker.shares.known(ShareKey(request.body["group_id"], topic_id.hex(), partition))
            if led is not None and led.machine is not None:
                expired |= led.machine._release_locks(
                    lambda span: span.member == member, ShareOutcome.EXPIRED, led.settings
                )
                self._reactor.callLater(0, led.notify_available)  # not yet: this member could acquire the jobs again
        self._record(pending, expired)
        if expired and member in self._accepting_late:
            request.drop_acknowledgements()
        return await request.handle()

    async def _inject_fence_producer(self, pending: PendingFault, request: ClientRequest) -> Any:
        """Start another producer with the same transactional ID. Its first request aborts the open transaction."""
        body = {"transactional_id": request.body["transactional_id"], "transaction_timeout_ms": 60_000}
        while True:
            started = await request.send_to(request.node, "InitProducerId", 2, body)
            if started.get("error_code") != errors.CONCURRENT_TRANSACTIONS or not request.node.running:
                break
            await deferLater(self._reactor, RETRY_S)
        self._record(pending, not has_error(started))
        return await request.handle()

    async def _inject_move_leader(self, pending: PendingFault, request: ClientRequest) -> Any:
        assert self._depose_leaders is not None
        topics = [
            each.name for each in request.targets() if pending.fault.target.name == ANY or each.name == pending.name
        ]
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
    if fault.kind == "rebalance" and request.api in COMMITS:
        return bool(request.body.get("member_id"))
    if fault.kind == "refuse" and request.api == "OffsetFetch":
        return request.version >= 2  # earlier responses have no error code for the group
    if fault.kind == "fence_producer":
        return bool(request.body["committed"])
    return fault.kind not in ("lose_ack", "delay_request", "refuse", "fail_publish") or request.body.get("acks") != 0
