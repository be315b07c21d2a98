"""The fast path: the C extension serves produce requests, replication and fetches in steady state,
while Python waits for events.

`nebula/native/src/fast_path.h` has the invariants. This module replaces the reactor's wait and attaches connections,
and `attached_replicas.py` attaches replicas. Without the fast path everything works the same in Python, which
is the reference.

Python makes every decision. It handles a connection's first request for a topic, checks ACLs and quotas, and then
attaches the connection. C handles only the common case, and leaves other work to Python with the request unread.

What happens to one partition costs only that partition. If it is detached or its segment is full, a request for it
waits in C for one reactor turn, in which Python begins the next segment and attaches the partition again.

A change of an ACL, a quota, a topic or a leader *withdraws* the clients that it concerns: C serves them no more from
that moment, and they return to Python one time slice after another.

There is one write path. Python checks offset commits, transaction states and queue acknowledgements, and submits their
batches to the next wait. C replicates, writes and syncs them together with the clients' batches. Queues also have a
short path in Python (`broker/kafka/shares/steady_member.py`).

The simulator runs the same C code, and detaches partitions and connections at random.
"""

import math
import os
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Protocol

from twisted.logger import Logger

from nebula import native
from nebula.broker.disk.commit import GroupCommit
from nebula.broker.process.clock import Clock
from nebula.broker.process.counters import Histogram, Sample
from nebula.broker.process.turns import BUSY_TURN_S, SlicedQueue
from nebula.broker.replicas.attached_replicas import AttachedReplicas
from nebula.broker.replicas.commit_budget import BudgetQueue
from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.model import GroupID, InvariantBroken, NodeName, Voter
from nebula.native import boundary
from nebula.native.boundary import (
    CLIENT,
    INBOUND_PEER,
    OUTBOUND_PEER,
    CommitSample,
    ConnectionSetup,
    DeferredEntries,
    Endpoint,
    JournalLease,
    PartitionRequest,
    PermitRequest,
    Released,
    TransactionPermit,
    WaitLimits,
    WaitReport,
)
from nebula.records.compression import decompress
from nebula.storage.journal_format import ENTRY

MAX_DEFERRED_BYTES = 16 << 20
"""The fast path keeps a copy of so many bytes for the next frame. Python syncs the partitions of any further ones."""
MAX_COMPRESSION_RATIO, MAX_DECOMPRESSED_BYTES = 64, 4 << 20
"""The fast path checks the keys in a compressed batch up to these limits, which bound the length of a turn."""
BACKLOG_WAIT_S = 0.002
"""The longest wait while replicas are waiting to be attached."""


class AttachableConnection(Protocol):
    """A connection that the fast path can take over. `FramedProtocol` describes the members."""

    take_back: Callable[[], None] | None

    @property
    def is_writable(self) -> bool: ...
    @property
    def is_attachable(self) -> bool: ...
    def endpoint(self) -> Endpoint | None: ...
    def hand_over(self) -> bytes: ...
    def take_up(self, received: bytes) -> None: ...
    def returned(self, received: bytes) -> None: ...
    def passed_on(self, frame: bytearray) -> None: ...
    def send_rest(self, rest: bytearray, is_encrypted: bool) -> None: ...
    def tls_failed(self, code: int) -> None: ...


class PeerLinks(Protocol):
    """The part of `Peers` that the fast path uses."""

    heard: dict[NodeName, float]
    is_urgent: Callable[[Voter, GroupID], bool]

    def outbound(self, to: Voter, bulk: bool) -> AttachableConnection | None: ...


class FastPath:
    """One node's fast path."""

    log = Logger()

    def __init__(
        self,
        replicas: Replicas,
        drain: Drain,
        links: PeerLinks,
        syncs: GroupCommit,
        clock: Clock,
        wall_ms: Callable[[], int],
    ) -> None:
        self._replicas = replicas
        self._drain = drain
        self._links = links
        self._syncs = syncs
        self._seconds = clock.seconds
        self._wall_ms = wall_ms
        self._extension: Any = native.EXTENSION
        if mismatches := boundary.mismatches(self._extension.boundary_fields()):
            raise InvariantBroken(f"boundary.py and boundary.h disagree about {', '.join(mismatches)}")
        self._handle = self._extension.new_fast_path()
        self.partitions = AttachedReplicas(self._extension, self._handle, replicas, drain, self)
        self.detach = self.partitions.detach
        self.commit_changed = self.partitions.commit_changed
        self.persisted = self.partitions.persisted
        self.submit = self.partitions.submit
        self.report_progress = self.partitions.track_unreported
        """The drain's hooks, bound directly to save a call."""
        self.current_rules: Callable[[], object] = lambda: None
        """Set by the Kafka server, which knows the cluster's state."""
        self.rules: object = None
        """How far the cluster's state was applied, and whether ACLs were checked, at the last check of the grants."""
        self.rules_changed: Callable[[list[str]], None] = lambda _topics: None
        """Set by the Kafka server. It gets the topics that have changed, and calls `withdraw`."""
        self._returning = SlicedQueue(clock)
        """The clients that the fast path serves no more, and that wait for Python."""
        self._detaching = SlicedQueue(clock)
        self.permits: dict[int, TransactionPermit] = {}
        """Set by the transaction coordinators, which also keep it current."""
        self.request_held: Callable[[Any, PermitRequest], None] = lambda connection, _request: connection.take_back()
        """Set by the Kafka server. It is called for a client whose request lacks a permit, and calls `resume`."""
        self.budget: BudgetQueue | None = None
        self.budget_exceeded: Callable[[Any, int], None] = lambda connection, _size: connection.take_back()
        """Called for a client whose request exceeds the commit budget, and calls `grant_credit`."""
        self.batch_sampled: Callable[[Any, CommitSample], None] = lambda _connection, _sample: None
        """Called for a client whose credit was granted with `wants_sample`."""
        self.client_limits: Callable[[], tuple[int, ...]] = lambda: ()
        """Returns the last fields of `WaitLimits`. The Kafka server sets these four."""
        self.clients: dict[int, AttachableConnection] = {}
        self._connections: dict[int, tuple[AttachableConnection, Callable[[Released], None] | None]] = {}
        self._offered: dict[AttachableConnection, Callable[[], object]] = {}
        self._awaiting_partitions: set[int] = set()
        """The clients whose request is tried again after the next attachments."""
        self._outbound: dict[AttachableConnection, int] = {}
        self._followers: dict[int, Voter] = {}
        """The receivers of the bulk connections among these."""
        self._unwritable: dict[int, AttachableConnection] = {}
        """Connections on which Python has something to send."""
        self._senders: dict[Voter, int] = {}
        self._sender_names: list[NodeName] = []
        self.produce_times = Histogram()
        self.fetch_times = Histogram()
        self.produces = 0
        self.fetches = 0
        """Requests that the fast path has responded to."""
        self.next_deadline = math.inf
        """No fetch that waits in the fast path expires before this time."""
        self.has_work = False
        """Whether the next wait has a frame to write or a request to continue, even if nothing arrives."""
        self.woke_at = 0.0
        self.stopped = False
        drain.fast_path = self

    def leadership_lost(self, replica: Replica) -> None:
        """Take back the requests that wait for a replica whose term has ended.
        Python refuses them, unless the replica was re-elected."""
        self.detach(replica)
        if replica.group in self.partitions.led:
            producers, consumers = self._extension.remove_clients(self._handle, replica.group)
            for fd in consumers:
                self._returning.add(self._return_call(fd))
            for fd in producers:
                if fd in self.clients:
                    self._take_back(fd)
            replica.refresh()
            self.partitions.forget_leader(replica)

    def stop(self) -> None:
        """Let Python do everything from now on."""
        self.stopped = True
        self.partitions.detach_all()
        while self._connections:
            self._take_back(next(reversed(self._connections)))

    def samples(self) -> Iterator[Sample]:
        yield "nebula_lane_publishes", (), self.produces
        yield "nebula_fast_path_fetches", (), self.fetches
        yield "nebula_fast_path_replicas", (), len(self.partitions.attached)
        yield "nebula_fast_path_submissions", (), self.partitions.submissions
        yield "nebula_fast_path_attachments", (), self.partitions.attachments

    # ── deferred batches, which the drain puts into its frames ──────────────────────────────────────────────────────

    def deferred_entries(self) -> DeferredEntries:
        return DeferredEntries._make(self._extension.deferred_entries(self._handle))

    def deferred_framed(self) -> None:
        self.partitions.mark_stale(self._extension.deferred_framed(self._handle), (), self._seconds())

    def deferred_synced(self) -> None:
        """Let the next wait acknowledge the frame's batches."""
        self._extension.deferred_synced(self._handle)

    def take_over_deferred(self, entries: DeferredEntries) -> None:
        for group, *_fields in ENTRY.iter_unpack(entries.table):
            self.partitions.take_over_deferred(group)

    # ── connections ─────────────────────────────────────────────────────────────────────────────────────────────────

    def offer(self, connection: AttachableConnection, attach: Callable[[], object]) -> None:
        """Call `attach` before the next wait, if the connection can be attached then. It calls `attach_connection`."""
        self._offered[connection] = attach

    def attach_connection(
        self,
        connection: AttachableConnection,
        setup: ConnectionSetup,
        released: Callable[[Released], None] | None = None,
    ) -> None:
        """Attach a connection until its `take_back` is called or the fast path returns it.
        Then `released` is called."""
        fd = setup.endpoint.fd
        received = b"" if setup.kind == OUTBOUND_PEER else connection.hand_over()
        self._extension.add_connection(self._handle, setup._replace(received=received) if received else setup)
        self._connections[fd] = connection, released
        connection.take_back = partial(self._take_back, fd)
        if setup.kind != INBOUND_PEER:
            self._unwritable[fd] = connection
        if setup.kind == CLIENT:
            self.clients[fd] = connection

    def attach_inbound(self, connection: AttachableConnection, sender: Voter) -> None:
        """Let the fast path read a peer's connection."""
        endpoint = connection.endpoint()
        if endpoint is not None:
            self.attach_connection(connection, ConnectionSetup(endpoint, INBOUND_PEER, self.sender_number(sender)))

    def sender_number(self, voter: Voter) -> int:
        """Return the number by which the fast path knows another node."""
        if voter not in self._senders:
            self._senders[voter] = len(self._sender_names)
            self._sender_names.append(voter.node)
        return self._senders[voter]

    def outbound(self, to: Voter, bulk: bool) -> int:
        """Attach the connection to a peer and return its descriptor; -1 if there is none that the fast path can use."""
        connection = self._links.outbound(to, bulk)
        if connection is None or not connection.is_attachable or (bulk and self._is_queue_full(to)):
            return -1
        if connection not in self._outbound and (endpoint := connection.endpoint()) is not None:
            self.attach_connection(connection, ConnectionSetup(endpoint, OUTBOUND_PEER))
            self._outbound[connection] = endpoint.fd
            if bulk:
                self._followers[endpoint.fd] = to
        return self._outbound.get(connection, -1)

    def outbound_for_appends(self, to: Voter, group: GroupID) -> int:
        return self.outbound(to, not self._links.is_urgent(to, group))

    def _is_queue_full(self, follower: Voter) -> bool:
        """Whether appends must wait in their logs, from which only Python sends."""
        return self._drain.catch_up is not None and self._drain.catch_up.queues.is_full(follower)

    def is_unusable(self, to: Voter) -> bool:
        """Return whether batches reach a peer by a connection that only Python can use."""
        connection = self._links.outbound(to, True)
        return connection is not None and (connection.endpoint() is None or self._is_queue_full(to))

    def _release(self, fd: int) -> bytes:
        """Make the fast path forget a connection. Return the bytes that it has received and not consumed."""
        connection, callback = self._connections.pop(fd)
        connection.take_back = None
        self._unwritable.pop(fd, None)
        self.clients.pop(fd, None)
        self._awaiting_partitions.discard(fd)
        self._followers.pop(fd, None)
        if self._outbound.pop(connection, None) is not None:
            self._detach_senders(fd, is_open=connection.is_attachable)
        released = Released._make(self._extension.release(self._handle, fd))
        if callback is not None:
            callback(released)
        if self.budget is not None and released.uncommitted:
            self.budget.update_fast_path(self.budget.on_fast_path - released.uncommitted)
        return released.received

    def _detach_senders(self, fd: int, *, is_open: bool) -> None:
        """Detach the replicas that send on a connection. Their messages are dropped until then, so that may take
        several turns only if the connection would lose them anyway."""
        senders = self.partitions.sending_on(fd)
        if is_open:
            for attached in senders:
                self.partitions.end_attachment(attached)
        else:
            self._detaching.visit(senders, partial(self._call_safely, self.partitions.end_attachment))

    def _take_back(self, fd: int) -> None:
        connection = self._connections[fd][0]
        received = self._release(fd)
        if received:
            connection.take_up(received)

    def withdraw(self, fd: int) -> None:
        """Serve no further request of a client, and return it to Python in this turn or one of the next."""
        if self._extension.suspend(self._handle, fd):
            self._returning.add(self._return_call(fd))

    def _return_call(self, fd: int) -> Callable[[], None]:
        """Return a call that lets Python continue with a client, unless that was taken back meanwhile."""
        attachment = self._connections[fd]

        def return_to_python() -> None:
            if self._connections.get(fd) is attachment:
                attachment[0].returned(self._release(fd))

        return partial(self._call_safely, return_to_python)

    def take_clients_back(self) -> None:
        while self.clients:
            self._take_back(next(reversed(self.clients)))

    def reads(self, fd: int) -> bool:
        """Return whether the fast path reads from this descriptor."""
        return fd in self._connections and self._connections[fd][0] not in self._outbound

    def resume(self, fd: int) -> None:
        """Let the next wait accept a client's held request, or return it to Python."""
        self._extension.resume(self._handle, fd)

    def grant_credit(self, fd: int, credit: int, wants_sample: bool) -> None:
        """Let the next wait accept so many bytes from a client. They count as uncommitted until its report."""
        assert self.budget is not None
        self._extension.grant_credit(self._handle, fd, credit, wants_sample)
        self.budget.update_fast_path(self.budget.on_fast_path + credit)

    def request_count(self, fd: int) -> int:
        """Return how many requests of a client the fast path has handled since it was attached."""
        return int(self._extension.request_count(self._handle, fd))

    # ── before a wait ───────────────────────────────────────────────────────────────────────────────────────────────

    def prepare(self) -> None:
        """Attach what can be attached, and report what Python has done since the last wait."""
        self._call_safely(self._prepare)

    def _prepare(self) -> None:
        rules = self.current_rules()
        if rules != self.rules:  # ACLs, quotas, topics and configs may have changed
            self.rules = rules
            self.rules_changed(self.partitions.check_topics())
        self._check_writable()
        now = self._seconds()
        self.partitions.attach_detached(now, is_turn_busy=now - self.woke_at > BUSY_TURN_S)
        if self._offered:
            offered, self._offered = self._offered, {}
            for connection, attach in offered.items():
                if connection.take_back is None and connection.is_attachable and not self.stopped:
                    attach()
        self._check_writable()
        self.partitions.report_commits()
        while self._awaiting_partitions:
            self.resume(self._awaiting_partitions.pop())

    def _check_writable(self) -> None:
        for connection, fd in self._outbound.items():
            if fd not in self._unwritable and not connection.is_writable:
                self._unwritable[fd] = connection
                self._extension.set_writable(self._handle, fd, False)
        for fd, connection in list(self._unwritable.items()) if self._unwritable else ():
            if not connection.is_attachable or (fd in self._followers and self._is_queue_full(self._followers[fd])):
                self._take_back(fd)
            elif connection.is_writable:
                del self._unwritable[fd]
                self._extension.set_writable(self._handle, fd, True)

    # ── a wait, and after it ────────────────────────────────────────────────────────────────────────────────────────

    def wait(self, epoll_fd: int, seconds: float) -> list[tuple[int, int]]:
        """Wait for events as epoll's poll does, and return those that are for Python."""
        events: list[tuple[int, int]] = []
        if self.partitions.has_backlog:
            seconds = min(seconds, BACKLOG_WAIT_S)
        paused_after = int(self._replicas.paused_after * 1e6)
        if not self.stopped:
            self._call_safely(self._run, self._extension.wait, epoll_fd, int(seconds * 1e6), paused_after, events)
        self._replicas.step_down_after_pause()
        return events

    def simulate(self, io: Any, turns: Iterator[dict[int, bytes]]) -> None:
        """Like `wait`, for a simulator. `io` writes, reads, syncs, sends and has the time. Each turn has the bytes that
        have arrived on some connections; the turns that are left when Python is needed stay in the iterator."""
        if not self._replicas.step_down_after_pause() and not self.stopped:
            self._call_safely(self._run, self._extension.simulate, io, turns)

    def _call_safely(self, call: Callable[..., None], *args: Any) -> None:
        try:
            call(*args)
        except Exception as error:  # the state is now unknown; the logs on disk are authoritative
            self.log.failure("the fast path has failed")
            self._drain.disk_failed(error)

    def _run(self, wait: Callable[..., Any], *args: Any) -> None:
        lease = self._drain.lease_journal()
        deferrable = MAX_DEFERRED_BYTES if self._drain.journal.is_open else 0
        limits = WaitLimits(
            self._wall_ms(),
            *self._syncs.in_place(),
            deferrable,
            lease,
            self.partitions.take_submissions(),
            self.partitions.markers.take(),
            self.permits,
            _decompress,
            *self.client_limits(),
        )
        self._take_report(WaitReport._make(wait(self._handle, limits, *args)), lease)

    def _take_report(self, report: WaitReport, lease: JournalLease | None) -> None:
        """Record what has happened (invariant 1). Only then do what the fast path has left to Python."""
        self.woke_at = self._seconds()
        self.next_deadline = report.next_deadline
        if self.budget is not None:
            self.budget.update_fast_path(report.uncommitted, report.committed_bytes)
        self.partitions.mark_stale(report.changed, report.appended, self.woke_at)
        if lease is not None:
            self._drain.journal.appended(lease, report.journal_bytes, report.journal_frames, report.journal_table)
        for sender, at in report.heard:
            self._links.heard[self._sender_names[sender]] = at
        for seconds, count in report.produce_times:
            self.produce_times.observe(seconds, count)
            self.produces += count
        for seconds, count in report.fetch_times:
            self.fetch_times.observe(seconds, count)
            self.fetches += count
        error = OSError(report.fatal_errno, os.strerror(report.fatal_errno)) if report.fatal_errno else None
        self._syncs.synced_in_place(report.sync_times, error, report.synced_bytes)
        self.has_work = report.keeps_deferred or report.has_resumed
        if report.deferred_bytes and not report.keeps_deferred:
            self._drain.deferred()
        if report.urgent or report.leftovers or error is not None:
            self._take_over(report, error)
        if report.committed and error is None:
            self.partitions.wake_commit_watchers(report.committed)
        if report.markers and error is None:
            self.partitions.settle_markers(report.markers)
        if report.journal_frames:
            self._drain.journal.checkpoint_if_half_full()

    def _take_over(self, report: WaitReport, error: OSError | None) -> None:
        leftovers = [(kind, fd, self._connections[fd][0], payload) for kind, fd, payload in report.leftovers]
        self.partitions.refresh_urgent(report.urgent)
        ended = [row[1] for row in leftovers if row[0] == boundary.LEFTOVER_CONNECTION and row[1] in self._connections]
        clients = [self._return_call(fd) for fd in ended if fd in self.clients]
        peers = [(self._connections[fd][0], self._release(fd)) for fd in ended if fd not in self.clients]
        for kind, fd, connection, payload in leftovers:
            if kind in (boundary.LEFTOVER_UNSENT, boundary.LEFTOVER_ENCRYPTED):
                if fd in self._connections:
                    self._unwritable[fd] = connection
                connection.send_rest(payload, kind == boundary.LEFTOVER_ENCRYPTED)
        if error is not None:
            self._drain.disk_failed(error)
        self.partitions.follow_up()
        for kind, fd, connection, payload in leftovers:
            if kind == boundary.LEFTOVER_FRAME:
                connection.passed_on(payload)
            elif kind == boundary.LEFTOVER_TLS_ERROR:
                connection.tls_failed(payload)
            elif kind == boundary.LEFTOVER_PERMIT and fd in self.clients:
                self.request_held(connection, PermitRequest._make(payload))
            elif kind == boundary.LEFTOVER_BUDGET and fd in self.clients:
                self.budget_exceeded(connection, payload)
            elif kind == boundary.LEFTOVER_SAMPLE and fd in self.clients:
                self.batch_sampled(connection, CommitSample._make(payload))
            elif kind == boundary.LEFTOVER_PARTITION and fd in self.clients:
                self._awaiting_partitions.add(fd)
                self.partitions.prepare_for_batch(PartitionRequest._make(payload))
        for connection, received in peers:
            connection.returned(received)
        for call in clients:
            self._returning.call(call)


def _decompress(codec: int, records: bytes) -> bytes | None:
    try:
        return decompress(codec, records, min(MAX_COMPRESSION_RATIO * len(records), MAX_DECOMPRESSED_BYTES))
    except Exception:  # Python meets the same error when it handles the request, and refuses only that
        return None
