"""The named tuples that cross between Python and the fast path in C. `src/boundary.h` has a struct for each.

The C extension returns plain tuples, of which `_make` gives these types. `FastPath` checks that the names of all fields
agree. Offsets are positions in the partition's term; a position of an earlier term is -1.
"""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from nebula.model import GroupID, Offset, Term

NEVER = (1 << 63) - 1
"""An offset that is never reached, and an allowance without a limit."""
CLIENT, INBOUND_PEER, OUTBOUND_PEER = range(3)
"""Kinds of connections. The fast path reads from a peer's inbound connection, and writes to an outbound one."""
(
    LEFTOVER_CONNECTION,
    LEFTOVER_UNSENT,
    LEFTOVER_ENCRYPTED,
    LEFTOVER_FRAME,
    LEFTOVER_TLS_ERROR,
    LEFTOVER_PERMIT,
    LEFTOVER_BUDGET,
    LEFTOVER_PARTITION,
    LEFTOVER_SAMPLE,
) = range(9)
"""Kinds of work that the fast path leaves to Python: a whole connection, bytes to send, bytes to send that TLS has
encrypted already, a peer's frame, OpenSSL's code of a fatal error, a `PermitRequest`, the size of a request that
waits for the commit budget, and a `PartitionRequest`."""


# ── partitions ──────────────────────────────────────────────────────────────────────────────────────────────────────


class PeerState(NamedTuple):
    """A follower or learner of a partition that is led here, or the leader of one that is followed here."""

    sender: int
    """The number of the peer's node, as its inbound connections have it."""
    outbound: int
    """The descriptor of the connection to it; -1 if Python sends to it."""
    is_voter: bool = False
    match: Offset = 0
    round: int = 0


class ActiveSegment(NamedTuple):
    """The last segment of a replica's log."""

    group: GroupID
    term: Term
    """The replica's current term."""
    fd: int
    """Negative while the file has no descriptor."""
    generation: int
    base_term: Term
    base_offset: Offset
    end_offset: Offset
    size: int
    log_start: Offset


class BatchLimits(NamedTuple):
    """The topic configs that a leader checks each batch against."""

    max_batch_bytes: int
    max_age_ms: int
    max_ahead_ms: int
    requires_keys: bool
    sets_append_time: bool = False


class Attachment(NamedTuple):
    """A replica whose appends the fast path takes over."""

    segment: ActiveSegment
    admission: BatchLimits | None
    """The limits on produced batches; None for a follower."""
    capacity: int
    """Bytes that may be appended."""
    newest_ms: int
    last_mark: int
    """The file position of the last entry in the segment's index."""
    persisted: Offset
    write_caching: bool
    round: int
    producers: dict[int, bytes]
    """The replica's own producer state, which the fast path changes in place."""
    peers: list[PeerState]
    last_ends: Mapping[int, tuple[int, Offset]] | None = None
    """The coordinator epoch and the offset of each producer's last marker, as far as Python has taken the progress."""


class Submission(NamedTuple):
    """Batches that Python has accepted for an attached leader. The first turn of a wait replicates and writes them."""

    group: GroupID
    batches: bytes
    """The batches, which already have their offsets and term. The producers' state includes them."""
    capacity: int
    """Bytes that may be appended after them."""


class ReadableLog(NamedTuple):
    """A leader whose fetches the fast path may serve."""

    segment: ActiveSegment
    commit: Offset
    unstable: list[UnstableTransaction]
    aborted_until: Offset
    """No record from this offset on belongs to an aborted transaction."""
    previous: ActiveSegment | None = None
    """The segment before the active one, while its file is still open. Consumers finish it just after a roll."""


class PartitionRequest(NamedTuple):
    """A produce request waits until this leader is attached, and has room for a batch of so many bytes."""

    group: GroupID
    size: int


class PartitionProgress(NamedTuple):
    """The fast path's progress in a partition. The counts are those since the last report."""

    end_offset: Offset
    nbytes: int
    newest_ms: int
    last_position: int
    last_crc: int
    """The file position and the checksum of the last batch."""
    journaled_size: int
    """Frames of the journal hold the segment up to this size; 0 if none was written."""
    marks: list[tuple[int, Offset, int]]
    """New entries of the segment's index: file position, offset, and the largest timestamp before it."""
    producers_grown: int
    transaction_events: bytes
    """See `reference.remember`."""
    awaited_markers: list[AwaitedMarker]
    """Requested markers that are not committed yet. Python waits for them from now on."""
    persisted: Offset
    is_deferred: bool
    """Whether the fast path sees to the sync of these batches (`deferred.c`)."""
    commit: Offset
    replies: list[tuple[int, Offset, int]]
    """Sender, how far it has the log on disk, and its heartbeat round."""
    write_errno: int
    unwritten: bytearray | None
    """The batches that a leader has accepted and replicated, and could not write."""
    produced_batches: int
    produced_records: int
    produced_bytes: int
    """The traffic that the fast path has accepted from clients."""
    fetches: int
    fetched_records: int
    fetched_bytes: int


class PartitionCounters(NamedTuple):
    """The part of the next `PartitionProgress` that monitoring shows."""

    end_offset: Offset
    commit: Offset
    nbytes: int
    newest_ms: int
    replies: list[tuple[int, Offset, int]]
    produced: tuple[int, int, int]
    fetched: tuple[int, int, int]
    """Requests, records and bytes."""


# ── transactions ────────────────────────────────────────────────────────────────────────────────────────────────────


class TransactionPermit(NamedTuple):
    """The partitions in which a producer may begin its transaction without a request to its coordinator."""

    name: bytes
    """The transactional ID."""
    epoch: int
    groups: dict[GroupID, int]
    """For each partition, 1 once it has accepted a batch under this permit, and 0 before.
    The fast path sets that too."""


class PermitRequest(NamedTuple):
    """The first batch of a transaction in a partition. Its produce request is held until Python calls `resume`."""

    name: bytes
    """The transactional ID."""
    producer_id: int
    epoch: int
    group: int
    version: int
    """The version of the produce request."""


class UnstableTransaction(NamedTuple):
    """A transaction without a committed marker in a partition."""

    producer_id: int
    """Needed only while the transaction is open."""
    first_offset: Offset
    marker_offset: Offset
    """`NEVER` while the transaction is open."""


class MarkerRequest(NamedTuple):
    """A transaction marker for an attached leader. The first turn of a wait checks and appends it."""

    number: int
    group: GroupID
    batch: bytes
    """The marker, without its offset and term."""


class AwaitedMarker(NamedTuple):
    number: int
    end_offset: Offset


class MarkerResult(NamedTuple):
    number: int
    is_committed: bool
    """False if the marker was declined, and not appended."""


# ── connections ─────────────────────────────────────────────────────────────────────────────────────────────────────


class Endpoint(NamedTuple):
    """A socket and, with TLS, the addresses of OpenSSL's connection and memory buffers.
    `tls_owner` keeps these alive."""

    fd: int
    tls_owner: object = None
    ssl: int = 0
    bio_in: int = 0
    bio_out: int = 0


class TopicGrant(NamedTuple):
    """A topic that a client may use on the fast path."""

    name: bytes
    """The name or the id, as the client's requests have it."""
    groups: tuple[GroupID, ...]
    """The Raft group of each partition."""

    @staticmethod
    def key(name: str, topic_id: bytes) -> bytes:
        """Return the topic's key in `Grants`: its name, or a zero byte and its id."""
        return name.encode() or b"\0" + topic_id


Grants = dict[bytes, TopicGrant]
"""The topics that a connection is authorized for. The dict must not change while the fast path holds it."""


class FetchPosition(NamedTuple):
    """One partition of a fetch session, or of the latest fetch without one."""

    topic: bytes
    partition: int
    leader_epoch: int
    last_fetched_epoch: int
    offset: Offset
    max_bytes: int
    sent_high_watermark: Offset
    sent_log_start: Offset
    """The offsets that the session last reported; the first is -1 if it has reported none."""
    hint_offset: Offset
    hint_term: Term
    hint_position: int
    """A boundary between batches of the active segment, from which the next fetch offset is near."""


class FetcherSetup(NamedTuple):
    """A consumer whose next fetches the fast path may serve."""

    client_id: bytes
    rack: bytes
    """The node's own."""
    grants: Grants
    session_id: int
    session_epoch: int
    """The epoch of the next request. Without a session the id is 0 and the epoch -1."""
    by_id: bool
    response_limit: int
    """The maximum bytes of records in the next response. It grows as the client reads."""
    positions: list[FetchPosition]


class ConnectionSetup(NamedTuple):
    """A connection that the fast path takes over."""

    endpoint: Endpoint
    kind: int
    sender: int = 0
    """The number of an inbound peer's node."""
    received: bytes = b""
    """The beginning of a frame."""
    grants: Grants = {}
    identity: bytes = b""
    """Produce requests must have these bytes from their client id to their transactional id."""
    allowance: int = NEVER
    """Bytes of batches that the client may produce."""
    fetcher: FetcherSetup | None = None


class PendingAck(NamedTuple):
    """A batch whose commit a client waits for."""

    group: GroupID
    term: Term
    end_offset: Offset
    is_committed: bool
    header: bytes
    version: int
    response: bytes
    """Empty unless this is the last batch of its request."""
    has_response: bool = True
    """False with acks=0. Then only the commit budget waits."""


class Released(NamedTuple):
    """The state of a connection that returns to Python."""

    received: bytes
    """Bytes that have arrived and were not consumed. A fetch that was waiting is among them."""
    pending_acks: list[Any]
    """The fields of a `PendingAck` for each batch."""
    produces: int
    fetches: int
    """The requests that the fast path has handled."""
    allowance: int
    ungranted_identity: bytes | None
    """The identity of the first request in `received`, if that is a produce request without a grant."""
    session_epoch: int
    positions: list[Any] | None
    """The fields of a `FetchPosition` for each partition of the fetch session; None if that is unchanged."""
    uncommitted: int = 0
    """The bytes that the fast path has counted for this connection in the commit budget."""
    credit: int = 0
    """The unused part of its latest grant."""
    was_refused: bool = False
    """Whether the fast path has returned it. Otherwise Python has taken it back."""
    taken_batches: int = 0
    """The batches of the first request in `received` that are appended already. The last `pending_acks` are theirs."""


class CommitSample(NamedTuple):
    """A batch that was just accepted, and whose commit Python wants to time."""

    group: GroupID
    term: Term
    end_offset: Offset


# ── waits ───────────────────────────────────────────────────────────────────────────────────────────────────────────


class JournalLease(NamedTuple):
    """The state that the fast path needs to append frames to the node's journal. It is valid until Python next uses the
    journal."""

    fd: int
    position: int
    """Where the next frame begins in the file."""
    room: int
    """Bytes that may be written from there on, padding included."""
    number: int
    """The number of the next frame."""
    salt: int
    repeated: bytes
    """The entry table of the previous frame, which the next one must repeat."""
    bypass_bytes: int
    bypass_bytes_per_log: int


class DeferredEntries(NamedTuple):
    """The fast path's part of a frame that Python writes: rows of the entry table, and their batches."""

    table: bytes
    data: bytes


class WaitLimits(NamedTuple):
    """The wall clock at the beginning of a wait, and what may be synced during it (`GroupCommit.in_place`)."""

    wall_ms: int
    max_sync_files: int
    max_sync_bytes: int
    max_sync_us: int
    overlaps_syncs: bool = False
    """Whether the turns continue while a frame is synced (`src/overlap.c`)."""
    max_deferred_bytes: int = 0
    """How much of what is not synced may wait in the fast path for the next frame."""
    journal: JournalLease | None = None
    submissions: list[Submission] | None = None
    markers: list[MarkerRequest] | None = None
    permits: dict[int, TransactionPermit] | None = None
    """The permits of open transactions, by producer ID."""
    decompress: Callable[[int, bytes], bytes | None] | None = None
    """Decompresses records with a codec, or returns None to leave their batch to Python.
    It must use none of the node's state."""
    max_uncommitted: int = NEVER
    """The fast path's part of the commit budget."""
    wake_after_committed: int = NEVER
    """The wait ends when so many bytes of clients are committed."""
    light_bytes: int = 0
    max_request_bytes: int = NEVER
    piece_bytes: int = NEVER
    """See `broker/replicas/commit_budget.py`."""
    max_receive_memory: int = 128 << 20
    """For the buffers of all clients."""
    response_memory: int = NEVER
    """The free memory for responses that their sockets do not take."""


class WaitReport(NamedTuple):
    """The result of a wait."""

    changed: list[GroupID]
    """Partitions that have progress to report, and had none before the wait."""
    appended: list[GroupID]
    """Partitions that have new batches to report, and had none before the wait."""
    urgent: list[GroupID]
    """Partitions whose progress Python has to take now."""
    committed: list[GroupID]
    """Partitions whose commit has risen, of those whose commits Python watches. Their progress can wait."""
    leftovers: list[tuple[int, int, Any]]
    """Kind, descriptor and payload."""
    markers: list[MarkerResult]
    heard: list[tuple[int, float]]
    """Senders, and when their last frames arrived."""
    produce_times: list[tuple[float, int]]
    fetch_times: list[tuple[float, int]]
    sync_times: list[tuple[float, int]]
    """Mean seconds and count for each bucket of a histogram, the slowest last."""
    synced_bytes: int
    deferred_bytes: int
    """The size of the batches that wait for a frame."""
    keeps_deferred: bool
    """Whether the next wait writes that frame, so that Python need not."""
    has_resumed: bool
    """Whether the next wait continues a request that it accepts in pieces."""
    journal_bytes: int
    journal_frames: int
    journal_table: bytes
    """See `NodeJournal.appended`."""
    fatal_errno: int
    next_deadline: float
    """No waiting fetch expires before this time."""
    uncommitted: int = 0
    committed_bytes: int = 0
    """The bytes of clients that count in the commit budget now, and those that have left it during the wait."""


class TlsFunctions(NamedTuple):
    """The addresses of functions in the OpenSSL that pyOpenSSL uses."""

    SSL_read: int
    SSL_write: int
    SSL_get_error: int
    BIO_read: int
    BIO_write: int
    ERR_clear_error: int
    ERR_get_error: int


def mismatches(declared: str) -> list[str]:
    """Return the names of the types that the C extension declares differently.
    `declared` is its `boundary_fields()`."""
    rows = map(str.split, declared.splitlines())
    return [name for name, *fields in rows if list(getattr(globals().get(name), "_fields", ())) != fields]
