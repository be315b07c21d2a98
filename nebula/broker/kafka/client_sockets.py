"""Attaches client connections to the fast path, and keeps the responses that a connection is waiting for.

A client is attached after Python has handled one of its produce or fetch requests (`replicas/fast_path.py`). The fast
path accepts batches only for topics that the client was *granted*, under the client ID and transactional ID that it had
then. Any other request detaches the connection, and Python handles it.
"""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING, Any, Protocol

from twisted.internet.defer import Deferred

from nebula import wire
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import Caller, KafkaConnection
from nebula.broker.kafka.divided_requests import DividedRequest
from nebula.broker.kafka.fetch_handover import FetchHandover
from nebula.broker.kafka.fetch_sessions import Session
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.refusals import code_of, known_code
from nebula.broker.kafka.revocations import GrantScope, Revocations
from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import SHORT_SLICE_S, SlicedQueue, at_turn_end
from nebula.broker.replicas.appends import CommitCallback
from nebula.broker.replicas.commit_budget import CommitBudget, ReservedBytes
from nebula.broker.replicas.fast_path import AttachableConnection, FastPath
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.topics import Topic
from nebula.model import Buffer, DecodeError, GroupID, Offset, Position
from nebula.native.boundary import (
    CLIENT,
    NEVER,
    CommitSample,
    ConnectionSetup,
    Grants,
    PendingAck,
    PermitRequest,
    Released,
    TopicGrant,
)
from nebula.records.batch import read_header

if TYPE_CHECKING:
    from nebula.wire.bodies.core import ProduceResponse

MAX_SKIPPED_REQUESTS = 63
"""A client whose requests the fast path could not handle is attached less and less often,
down to once in this many requests."""
MAX_SKIPPED_S = 5.0
"""A client with few requests is attached again after this time."""
PERMIT_RETRY_S = 1.0
"""Seconds for which a client's requests do not wait for a permit after it got none.
Small transactions of KIP-890 never get one."""
MAX_SILENT_TICKS = 3
"""A client without a whole request for so many ticks is taken back, because Python watches idle and stuck clients
(`IdleClients`). Ticks are counted, since clients cannot complete a request while the node is paused."""
MAX_SILENT_FETCH_TICKS = 15
"""The limit for a consumer, whose fetch may be waiting. Some clients let it wait for 5 or 10 s."""


@dataclass(slots=True)
class AttachedClient:
    """A client connection on the fast path."""

    fd: int
    refund: Callable[[int], None] | None
    """Refunds the unused part of the advance on the client's quota."""
    session: Session | None
    scopes: list[GrantScope]
    names: set[str]
    """The names of all its scopes."""
    has_valid_grants: bool = True
    silent_ticks: int = 0
    request_count: int = 0
    """The requests that the fast path had handled at the last tick."""
    was_held: bool = False
    """Whether one of its requests has lacked nothing but a permit."""


class ClientSockets:
    """The client connections of a node that are on the fast path, and those that have responses to send."""

    def __init__(
        self,
        reactor: Clock,
        grants: ProduceGrants | None,
        fetches: FetchHandover | None,
        fast_path: FastPath | None,
        budget: CommitBudget,
    ) -> None:
        self._budget = budget
        self._reactor = reactor
        self._grants = grants
        self._fetches = fetches
        self._fast_path = fast_path
        self._attached: dict[RespondingConnection, AttachedClient] = {}
        self._by_name: dict[str, dict[int, AttachedClient]] = {}
        """The attached clients by the names of their scopes, and then by their descriptors."""
        self._ticking = SlicedQueue(reactor, SHORT_SLICE_S)
        self._ready: dict[RespondingConnection, None] = {}
        """Clients whose responses may be sent, as far as no earlier one is missing."""
        if fast_path is not None and grants is not None:
            fast_path.current_rules = grants.current_rules
            fast_path.rules_changed = partial(self._withdraw_grants, fast_path, grants.revocations)
            fast_path.partitions.find_topic = grants.find_topic
            fast_path.request_held = partial(self._request_held, fast_path, grants)
            fast_path.batch_sampled = partial(self._time_commit, fast_path)

    def ready(self, connection: RespondingConnection) -> None:
        """Let `connection` send at the end of the turn, so that the responses to pipelined requests leave together."""
        if not self._ready:
            at_turn_end(self._reactor, self._send)
        self._ready[connection] = None

    def _send(self) -> None:
        ready, self._ready = self._ready, {}
        for connection in ready:
            connection.flush()

    def offer(self, connection: RespondingConnection) -> None:
        """Let the fast path handle the next requests of a client whose produce request or fetch Python has handled."""
        if connection.writable.skipped and self._reactor.seconds() < connection.writable.skipped_until:
            connection.writable.skipped -= 1
        elif self._fast_path is not None:
            self._fast_path.offer(connection, partial(self._attach, self._fast_path, connection))

    def grant_credit(self, connection: RespondingConnection) -> None:
        """Pass an attached client's credit in the commit budget to the fast path."""
        assert self._fast_path is not None
        account = connection.account
        credit, account.credit = account.credit, 0
        self._fast_path.grant_credit(self._attached[connection].fd, credit, self._budget.take_sample(account))

    def _time_commit(self, fast_path: FastPath, connection: RespondingConnection, sample: CommitSample) -> None:
        """Tell the commit budget how long a batch on the fast path takes to commit."""
        if sample.group not in fast_path.partitions.led:
            return
        reservation = self._budget.begin_sample(connection.account, sample.group)

        def settled(_offset: Offset, error: Exception | None) -> None:
            self._budget.release(reservation, None if error else sample.group)

        if not _wait_for_commit(fast_path, sample.group, Position(sample.term, sample.end_offset), settled):
            settled(sample.end_offset, None)
        if connection.account.follower:  # the fast path serves only the node's own queue
            fast_path.withdraw(self._attached[connection].fd)

    def _withdraw_grants(self, fast_path: FastPath, revocations: Revocations, changed_topics: list[str]) -> None:
        """Withdraw the clients that the latest changes of the cluster concern."""
        revocation = revocations.check(changed_topics)
        for client in self._clients_with(revocation.names):
            if any(map(revocation.concerns, client.scopes)):
                client.has_valid_grants = False
                fast_path.withdraw(client.fd)

    def _clients_with(self, names: frozenset[str] | None) -> Iterable[AttachedClient]:
        """The attached clients with one of these names in a scope; all of them for None."""
        if names is None:
            return self._attached.values()
        return {fd: client for name in sorted(names) for fd, client in self._by_name.get(name, {}).items()}.values()

    def _request_held(
        self, fast_path: FastPath, grants: ProduceGrants, connection: RespondingConnection, request: PermitRequest
    ) -> None:
        """Ask for the permit that a request on the fast path lacks, and then let the request continue."""
        client = self._attached[connection]
        client.was_held = True
        if self._reactor.seconds() < connection.writable.next_permit_at:
            return fast_path.resume(client.fd)

        async def obtain() -> None:
            try:
                if not await grants.obtain_permit(request):
                    connection.writable.next_permit_at = self._reactor.seconds() + PERMIT_RETRY_S
            finally:
                if self._attached.get(connection) is client:
                    fast_path.resume(client.fd)

        Deferred.fromCoroutine(obtain())

    def _attach(self, fast_path: FastPath, connection: RespondingConnection) -> None:
        writable, now = connection.writable, self._reactor.seconds()
        if connection.account.stalled or connection.account.follower:  # its bytes would fill the node's own queue
            return
        endpoint = connection.endpoint()
        if endpoint is None:
            writable.skip(MAX_SKIPPED_REQUESTS, now)
            return
        session = connection.fetch_session if writable.is_fetching else None
        if session is not None and session.requests:  # its next fetch has arrived, and is offered in its turn
            return
        fetcher, scopes = None, []
        if session is not None and self._fetches is not None:
            caller = connection.caller(connection.client_id)
            fetcher = self._fetches.hand_over(fast_path.partitions, session, caller)
            scopes.append(self._fetches.scope(session, caller))
        if writable.is_fetching and fetcher is None:
            writable.back_off(now)
            return
        advance = self._grants.allowance(connection) if self._grants is not None else None
        allowance, refund = advance or (NEVER, None)
        if not allowance and fetcher is None:
            writable.skip(MAX_SKIPPED_REQUESTS, now)
            return
        grants = writable.granted(fast_path.rules, writable.identity)
        setup = ConnectionSetup(
            endpoint, CLIENT, grants=grants, identity=writable.identity, allowance=allowance, fetcher=fetcher
        )
        if writable.scope is not None:
            scopes.append(writable.scope)
        names = {name for scope in scopes for name in scope.names}
        client = self._attached[connection] = AttachedClient(endpoint.fd, refund, session, scopes, names)
        for name in names:
            self._by_name.setdefault(name, {})[client.fd] = client
        if session is not None:
            session.take_back = connection.detach
        fast_path.attach_connection(connection, setup, partial(self._released, fast_path, connection))

    def tick(self) -> None:
        """Record which attached clients are active, and take back the silent ones. Called about once a second."""
        if not self._ticking:
            self._ticking.visit(list(self._attached), self._check_activity)

    def _check_activity(self, connection: RespondingConnection) -> None:
        client = self._attached.get(connection)
        if client is None:
            return
        assert self._fast_path is not None
        count = self._fast_path.request_count(client.fd)
        if count > client.request_count:
            client.request_count, client.silent_ticks = count, 0
            connection.asked = perf_counter()
            if client.session is None:
                self._budget.own.note_producer(connection.account)
                if self._budget.needs_samples(connection.account):
                    connection.detach()
            elif self._fetches is not None:
                self._fetches.sessions.touch(client.session)
            return
        client.silent_ticks += 1
        if client.silent_ticks >= (MAX_SILENT_TICKS if client.session is None else MAX_SILENT_FETCH_TICKS):
            self._fast_path.withdraw(client.fd)

    def _released(self, fast_path: FastPath, connection: RespondingConnection, released: Released) -> None:
        """Take over the session and the pending responses of a connection that returns to Python."""
        client = self._attached.pop(connection)
        for name in client.names:
            del self._by_name[name][client.fd]
            if not self._by_name[name]:
                del self._by_name[name]
        handled = released.produces + released.fetches + bool(released.taken_batches)
        if client.refund is not None:
            client.refund(released.allowance)
        if client.session is not None and self._fetches is not None:
            self._fetches.take_back(client.session, released)
        if handled > client.request_count:
            connection.asked = perf_counter()
        if not connection.open:
            return
        connection.account.credit = max(connection.account.credit, released.credit)
        self._take_over_acks(fast_path, connection, released)
        if client.has_valid_grants:
            connection.writable.renew(fast_path.rules)
        identity = released.ungranted_identity
        was_granted = identity is not None and self._grant(fast_path, connection, identity, released.received)
        if was_granted or handled or client.was_held or connection.account.wanted:
            connection.writable.skipped = connection.writable.backoff = 0
        elif released.was_refused:
            connection.writable.back_off(self._reactor.seconds())

    def _take_over_acks(self, fast_path: FastPath, connection: RespondingConnection, released: Released) -> None:
        divided = connection.divided = DividedRequest(released.taken_batches) if released.taken_batches else None
        acks: list[PendingAck] = []
        for number, ack in enumerate(map(PendingAck._make, released.pending_acks), 1):
            acks.append(ack)
            if ack.response or not ack.has_response:
                slot = PendingProduceResponse(connection, acks)
                if divided is not None and number == len(released.pending_acks):
                    slot.deliver = divided.first_response.callback
                elif ack.has_response:
                    connection.queue_response(slot)
                self._await_commits(fast_path, slot, acks)
                acks = []

    def _await_commits(self, fast_path: FastPath, slot: PendingProduceResponse, acks: list[PendingAck]) -> None:
        """Complete the response to one produce request when its batches are committed."""
        uncommitted = 0
        for number, ack in enumerate(acks):
            end = Position(ack.term, ack.end_offset)
            if not ack.is_committed and _wait_for_commit(fast_path, ack.group, end, partial(slot.settled, number)):
                self._budget.assign(slot.connection.account, ack.group)
                uncommitted += read_header(ack.header).size
            else:
                slot.committed()
        slot.reserve(self._budget, uncommitted)

    def _grant(self, fast_path: FastPath, connection: RespondingConnection, identity: bytes, received: bytes) -> bool:
        """Grant the topics of the first request in `received`. Return False if one of them has to stay in Python."""
        try:
            request = wire.decode_request(memoryview(received)[4 : 4 + int.from_bytes(received[:4], "big")])
            return self._grants is not None and self._grants.grant(fast_path, connection, identity, request)
        except Exception:  # handling the request meets the same error, and ends this connection alone
            return False


def _wait_for_commit(fast_path: FastPath, group: GroupID, end: Position, done: CommitCallback) -> bool:
    """Have `done` called when a batch of the fast path is committed or has failed. Return False if it is committed."""
    replica = fast_path.partitions.led[group]
    if replica.applied.term == end.term and replica.applied.offset >= end.offset:
        return False
    replica.appends.wait(end, done)
    fast_path.commit_changed(replica)
    return True


class RespondingConnection(KafkaConnection, AttachableConnection, Protocol):
    """The interface of a client connection that response slots use. `server.py` describes the members."""

    asked: float
    writable: Any
    divided: DividedRequest | None

    def caller(self, client_id: str | None) -> Caller: ...
    def detach(self) -> None: ...
    def queue_response(self, slot: ResponseSlot) -> ResponseSlot: ...
    def slot_filled(self, slot: ResponseSlot, seconds: float) -> None: ...
    def flush(self) -> None: ...


class ResponseSlot:
    """A slot in a connection's queue of pending responses, which are sent in the order of their requests (gotcha 7)."""

    __slots__ = ("api", "began", "chunks", "connection", "done")

    def __init__(self, connection: RespondingConnection) -> None:
        self.connection = connection
        self.api = 0
        """The API key under which the request's time is counted; Produce by default."""
        self.done = False
        self.chunks: list[Buffer] = []
        self.began = perf_counter()

    def fill(self, chunks: list[Buffer]) -> None:
        """Fill the slot with a complete frame. It is sent after the responses to all earlier requests."""
        self.chunks, self.done = chunks, True
        self.connection.slot_filled(self, perf_counter() - self.began)


class PendingProduceResponse(ResponseSlot):
    """The encoded response to a produce request. It is sent when all of its batches are committed.
    With acks=0 it is empty, and not queued."""

    __slots__ = ("_budget", "_headers", "_left", "_reservation", "_version", "deliver")

    def __init__(self, connection: RespondingConnection, acks: list[PendingAck]) -> None:
        super().__init__(connection)
        self.chunks.append(acks[-1].response)
        self._version, self._headers, self._left = acks[-1].version, [ack.header for ack in acks], len(acks)
        self.deliver: Callable[[Buffer], None] | None = None
        """Gets the response in place of the connection, if it covers only a part of its request."""
        self._reservation: ReservedBytes | None = None

    def reserve(self, budget: CommitBudget, nbytes: int) -> None:
        """Count the request in the commit budget until its last batch is settled."""
        if self._left:
            self._budget, self._reservation = budget, budget.reserve(self.connection.account, nbytes, self._left)

    def committed(self) -> None:
        """Count one committed batch, and fill the slot after the last."""
        self._left -= 1
        if self._left:
            return
        if self._reservation is not None:
            self._budget.release(self._reservation)
        if self.deliver is not None:
            self.deliver(self.chunks[0])
        elif self.chunks[0]:
            self.fill(self.chunks)

    def settled(self, number: int, _offset: Offset, error: Exception | None) -> None:
        """The `CommitCallback` of one batch.
        An error is recorded in its row, and the later batches fail with the same error."""
        if error is not None and self.chunks[0]:
            serial, found = wire.decode_response(0, self._version, memoryview(self.chunks[0])[4:])
            body: ProduceResponse = found  # type: ignore[assignment]
            topic, row = [(topic, row) for topic in body["responses"] for row in topic["partition_responses"]][number]
            code = row["error_code"] = known_code("Produce", self._version, code_of(error))
            row["error_message"], row["log_start_offset"] = str(error) or None, -1
            tp = topic.get("name") or topic.get("topic_id"), row["index"]
            self.connection.refused.note(tp, read_header(self._headers[number]), code)
            self.chunks = [b"".join(wire.encode_response(0, self._version, serial, found))]
        self.committed()


class WritableTopics:
    """The topics that a connection may produce to on the fast path,
    and how often it is offered to the fast path."""

    __slots__ = (
        "_granted_at",
        "_grants",
        "backoff",
        "caller",
        "identity",
        "is_fetching",
        "next_permit_at",
        "scope",
        "skipped",
        "skipped_until",
    )

    def __init__(self) -> None:
        self._grants: Grants = {}
        self._granted_at: object = None
        self.identity = b""
        self.caller: Caller | None = None
        """The holder of the grants."""
        self.scope: GrantScope | None = None
        """The scope of the connection's grants; None if it has none."""
        self.is_fetching = False
        """Whether the connection was offered to the fast path after a fetch request."""
        self.next_permit_at = 0.0
        """See `PERMIT_RETRY_S`."""
        self.skipped = 0
        self.backoff = 0
        """The number of requests until the connection is next offered to the fast path,
        and the previous such interval."""
        self.skipped_until = 0.0

    def skip(self, requests: int, now: float) -> None:
        """Let Python handle the next requests."""
        self.skipped, self.skipped_until = requests, now + MAX_SKIPPED_S

    def back_off(self, now: float) -> None:
        self.backoff = min(MAX_SKIPPED_REQUESTS, 2 * self.backoff + 1)
        self.skip(self.backoff, now)

    def renew(self, rules: object) -> None:
        """Record that the grants still hold under these rules."""
        self._granted_at = rules

    def granted(self, rules: object, identity: bytes) -> Grants:
        """Return the grants for requests with this identity. They hold while the fast path's `rules` stay the same."""
        if (self._granted_at, self.identity) != (rules, identity):
            self._granted_at = rules
            self.identity = identity
            self._grants, self.scope = {}, None
        return self._grants


class ProduceGrants:
    """Grants topics for the fast path. It refuses no request: `ProduceApi` does that."""

    def __init__(
        self,
        cluster: ClusterView,
        authorizer: Authorizer,
        quotas: ClientQuotas,
        obtain_permit: Callable[[PermitRequest], Awaitable[bool]],
        budget: CommitBudget,
    ) -> None:
        self._budget = budget
        self.obtain_permit = obtain_permit
        self.revocations = Revocations(cluster, authorizer)
        self._cluster, self._authorizer, self._quotas = cluster, authorizer, quotas

    def allowance(self, connection: RespondingConnection) -> tuple[int, Callable[[int], None]] | None:
        """See `ClientQuotas.allowance`."""
        caller = connection.writable.caller
        return self._quotas.allowance(caller) if caller is not None and self._cluster.state.access.quotas.rows else None

    def current_rules(self) -> object:
        """Return how far the cluster's state is applied, and whether ACLs are checked.
        Checking can start while the node runs."""
        controller = self._cluster.controller
        return controller and controller.applied, self._authorizer.enabled

    def assign_budget(self, connection: RespondingConnection, frame: memoryview) -> None:
        """Tell the commit budget the first partition of a produce request, which must wait before it is handled."""
        with suppress(DecodeError, wire.UnsupportedVersion, IndexError):  # it is refused when its turn comes
            data = wire.decode_request(frame).body["topic_data"][0]
            if (topic := self._cluster.topic(data.get("name", ""), data.get("topic_id", b""))) is not None:
                self._budget.assign(connection.account, topic.partitions[data["partition_data"][0]["index"]].group)

    def find_topic(self, name: str) -> Topic | None:
        return self._cluster.topic(name)

    def grant(
        self, fast_path: FastPath, connection: RespondingConnection, identity: bytes, request: wire.Request
    ) -> bool:
        """Let the fast path accept requests like this one.
        Return False if Python has to handle them, or if they were granted before."""
        caller = connection.caller(request.client_id)
        transaction = request.body["transactional_id"]
        if transaction is not None and not self._authorizer.may(
            caller, Operation.WRITE, Resource.TRANSACTIONAL_ID, transaction
        ):
            return False
        grants = connection.writable.granted(fast_path.rules, identity)
        count = len(grants)
        connection.writable.caller = caller
        for data in request.body["topic_data"]:
            name = data.get("name", "")
            topic_id = data.get("topic_id", b"")
            topic = self._cluster.topic(name, topic_id)
            if topic is None or not self._authorizer.may(caller, Operation.WRITE, Resource.TOPIC, topic.name):
                return False
            known = fast_path.partitions.topic(topic.name)
            if not known.accepts_produce:
                return False
            grants[TopicGrant.key(name, topic_id)] = TopicGrant(name.encode() or topic_id, known.groups)
            scope = connection.writable.scope
            names = frozenset((topic.name, *(scope.topics if scope is not None else ())))
            connection.writable.scope = GrantScope(
                caller.principal, caller.client_id or "", Operation.WRITE, names, transaction
            )
        return len(grants) > count
