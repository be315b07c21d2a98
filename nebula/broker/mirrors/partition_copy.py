"""Copies one partition: appends the source's committed batches at their offsets,
and detects that the source has diverged.

A source that elects an unclean leader, or is restored from an older copy, gives offsets that the mirror has to other
records. So after every leader change on either side, and after every error, two checks come before the next append:

1. The source's leader says where the epoch of the mirror's last batch ends, as it does for Kafka's consumer (KIP-320).
2. Copying resumes at the last local batch with records.
   Up to the mirror's end, the source must have no other committed records, and no marker in the place of one.
   If it has compacted all records of that batch, the whole logs are compared.

Batches get this cluster's terms, so the source's epochs are kept by the controller.
A response is handled in two steps, `read` and `append`, and new epochs are committed between them.

Lost records can be detected only while the source has the mirror's last offset. If the source's log start has passed
that offset, the mirror's log start follows. Records in the message formats v0 and v1 are converted to v2.
"""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from nebula.broker.control.change_refusals import result_or_raise
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.apis.produce import MAX_FILLERS
from nebula.broker.mirrors.source_logs import NO_EPOCH, Diverged, EpochEnd, check_epoch, source_batches
from nebula.broker.mirrors.tail_comparison import TailComparison, is_compacted
from nebula.broker.mirrors.types import LocalLog
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.turns import Pace
from nebula.broker.replicas.internal_producer import InternalProducer
from nebula.broker.replicas.replica import Replica
from nebula.cluster.configs import tombstone_ms
from nebula.cluster.mirrors import MIRROR, NO_LOSSES, MirroredLog, MirrorLosses, ReportMirrorLoss
from nebula.cluster.topics import Topic
from nebula.model import InvalidBatch, NebulaError, NotLeading, Offset, Position
from nebula.records.batch import HEADER_SIZE, HORIZON, Header, read_header
from nebula.records.compaction import MAX_FILLER_OFFSETS, filler_batch, with_later_horizon
from nebula.records.entries import follow_entry

BATCH_UNITS, BYTES_PER_UNIT, RECORD_UNITS = 10, 2000, 5
"""The cost of reading a batch, and that of appending it, in units of `Pace`.
Reading joined batches takes one more for each, and a new delete horizon some for each record."""


class PartitionCopy:
    """The state of copying one partition during one term of its leader."""

    def __init__(self, replica: Replica, topic: Topic, cluster: ClusterView, clock: DatedClock) -> None:
        assert replica.tp is not None
        self.replica = replica
        self.tp = replica.tp
        self.topic = topic
        self._cluster = cluster
        self._clock = clock
        self.term = replica.term
        self.log: MirroredLog | None = None
        """The state of the mirrored log; None until it is claimed from the controller."""
        self.next_log: MirroredLog | None = None
        """The value that `log` needs before `append`, if it needs another."""
        self._end: Offset = -1
        """The log's end after the last append; -1 if the log has to be compared with the source first."""
        self._comparison: TailComparison | None = None
        self._loading: list[TailComparison | Failure] | None = None
        """Receives the next comparison. If the last batch is in tiered storage, that takes a download."""
        self.needs_comparison = False
        """The source has none of the log's last records, so nothing is fetched until all records are compared."""
        self.is_compared = False
        """Whether the comparison with the source has ended, and holds for the next fetch."""
        self._pending: list[tuple[Header, bytearray]] = []
        """The batches that `read` has left for `append`."""
        self._pending_end: Offset = 0
        self.unchecked_epoch = NO_EPOCH
        """The epoch of the last batch, until `check_epoch` has accepted it."""
        self.has_row = False
        """Whether a fetch response has described the source's log since the last `reset` or `adjust`."""
        self._source_leader = (-1, -1)
        self._source_start: Offset = 0
        self.position: Offset = 0
        """The next offset to fetch."""
        self.source_end: Offset | None = None
        self.committed: Deferred[None] = succeed(None)
        """Fires when the last append is committed, or has failed."""
        self._caught_up_at = clock.seconds()
        """The log has all records that the source had at this time. Until that is known, the start of the term."""
        self._target: tuple[float, Offset] | None = None
        """A time and the source's end at that time.
        A busy partition reaches the source's former end, and never its present one."""
        self._has_caught_up = False
        self._complete_ms = 0
        """A wall-clock time before which the log has missed no tombstone: that of its last record, or of the beginning
        of its first copy. It counts until the log has caught up in this term."""

    @property
    def is_current(self) -> bool:
        """Whether the replica still leads in the same term, and its topic still follows the same source."""
        topic = self._cluster.topic(self.tp.topic)
        has_same_source = topic is not None and topic.own.get(MIRROR) == self.topic.own[MIRROR]
        return has_same_source and self.replica.leads and self.replica.term == self.term

    @property
    def is_verified(self) -> bool:
        return self._end >= 0 and self._comparison is None and self.source_end is not None

    @property
    def losses(self) -> MirrorLosses:
        return self._cluster.state.mirrors.losses.get(self.replica.group, NO_LOSSES)

    @property
    def lag_seconds(self) -> float:
        return self._clock.seconds() - self._caught_up_at

    @property
    def local_log(self) -> LocalLog:
        replica = self.replica
        epoch = NO_EPOCH if self.log is None else self.log.epoch_before(replica.high_watermark)
        return LocalLog(replica.log_start, replica.end.offset, epoch, self._source_leader[1])

    def reset(self) -> None:
        """Compare the log with the source again before anything more is appended."""
        self._end = -1
        self._comparison = None
        self._pending = []
        self._pending_end = -1
        self.next_log = None
        self.has_row = False

    def prepare(self, source_leader: tuple[int, int]) -> bool:
        """Set `position` for a fetch from this broker in this leader epoch.
        Return False if the replica is not ready for it.

        :raises NebulaError: the log cannot be read.
        """
        replica = self.replica
        end = replica.end.offset
        if self.needs_comparison:
            return False
        if self.log is None or not (replica.serving and self.committed.called and end == replica.high_watermark):
            return False
        if self._loading is None and (self._end != end or source_leader != self._source_leader):
            self.reset()
            self._source_leader = source_leader
            self._loading = []
            Deferred.fromCoroutine(TailComparison.of(replica, self.topic)).addBoth(self._loading.append)
        if self._loading is None:
            return True
        if not self._loading:
            return False
        loaded = self._loading[0]
        self._loading = None
        if isinstance(loaded, Failure):
            loaded.raiseException()
        self._comparison = loaded
        self._end = loaded.end
        self._complete_ms = max(self._complete_ms, loaded.newest_ms, self.log.began_ms)
        self.position = loaded.first
        self.unchecked_epoch = self.log.epoch_before(loaded.end)
        return source_leader == self._source_leader

    def check_epoch(self, epoch_end: EpochEnd) -> None:
        """Check the source's end offset for `unchecked_epoch`.

        :raises Diverged, MirrorRefused: the source has lost some of it.
        """
        check_epoch(self.unchecked_epoch, self._end, epoch_end, self._source_leader[1], is_compacted(self.topic))
        self.unchecked_epoch = NO_EPOCH

    @property
    def held_bytes(self) -> int:
        """The size of the local batch that waits to be compared."""
        return len(self._comparison.batch) if self._comparison is not None else 0

    @property
    def is_ahead(self) -> bool:
        """Whether the source has reported a high watermark below the mirror's end. A new leader's may just be late."""
        return self.source_end is not None and self.source_end < self._end

    def _log_with_beginning(self, source_start: Offset) -> MirroredLog:
        """`log`, with the beginning of the copy if this is the first contact with the source."""
        assert self.log is not None
        if self.log.first_offset >= 0:
            return self.log
        if self._end:
            return self.log._replace(first_offset=0)
        self._complete_ms = self._clock.wall_ms()
        return self.log._replace(began_ms=self._complete_ms, first_offset=source_start)

    async def adjust(self, start: Offset, end: Offset) -> int:
        """Handle a position outside the source's log, given that log's range.
        Return the number of offsets that have expired uncopied.

        :raises Diverged: the source ends before the mirror.
        """
        if end < self._end:
            raise Diverged(f"the source was truncated to offset {end}, and the mirror ends at {self._end}")
        log = self._log_with_beginning(start)
        self.next_log = log if log != self.log else None
        first = max(self._end, log.first_offset)
        skipped = max(0, start - max(first, self.losses.skipped_to))
        if skipped:
            await self.report(expired=(first, start))
        self.position = max(self.position, start)
        self._pending_end = self._end
        self.has_row = False
        return skipped

    async def report(self, **loss: Any) -> None:
        """Commit a `ReportMirrorLoss` with these fields."""
        result_or_raise(await self._cluster.submit(ReportMirrorLoss(self.replica.group, self._clock.wall_ms(), **loss)))

    async def read(self, row: dict[str, Any], pace: Pace) -> None:
        """Compare the batches of a fetch response's row, and keep the new ones for `append`.

        :raises Diverged: the source contradicts the mirror.
        :raises NebulaError: a batch is corrupt, or a loss cannot be reported.
        """
        self.source_end = row["high_watermark"]
        self._source_start = row.get("log_start_offset", 0)
        self.has_row = True
        log = self._log_with_beginning(self._source_start)
        epochs = [each for each in log.epochs if each[1] < self._end][-1:]
        end = self._end
        risks_tombstones = bool(row["records"]) and self._risks_tombstones()
        records, aborted = row["records"] or memoryview(b""), row.get("aborted_transactions") or ()
        for header, batch in source_batches(records, aborted, Position(self.term, max(end, self.position))):
            after = header.end_offset
            if after <= self.position:
                continue
            if self._comparison is not None and header.base_offset < self._comparison.end:
                self._compare(header, batch, epochs)
            elif batch is not None:
                self._pending.append(self._with_own_horizon(header, batch))
            if after > end:
                if risks_tombstones and (header.base_offset > self.position or header.count < header.width):
                    risks_tombstones = False
                    await self.report(tombstones=True)
                _record_epoch(epochs, header.leader_epoch, end)
                end = after
            self.position = after
            max_batches = min(header.count, header.size // HEADER_SIZE)
            rewritten = RECORD_UNITS * header.count if header.attributes & HORIZON else 0
            if pace.spend(BATCH_UNITS + header.length // BYTES_PER_UNIT + max_batches + rewritten):
                await pace.rest()
        if self._comparison is not None and self.position >= self._comparison.end:
            self._end_comparison(self._comparison)
            if self.needs_comparison:
                return self.reset()
        # After `adjust`, the position may be inside a batch that the response has left out. The source's end never is.
        if end < self.position == self.source_end:
            _record_epoch(epochs, NO_EPOCH, end)
            end = self.position
        self._pending_end = end
        is_known = all(each in log.epochs for each in epochs) and log.epochs[-1:] == tuple(epochs[-1:])
        log = log if is_known else log._replace(epochs=tuple(epochs))
        self.next_log = log if log != self.log else None

    def _end_comparison(self, tail: TailComparison) -> None:
        """Decide whether the last records suffice. After a possible loss they do, because a promotion compares all."""
        is_settled = self.is_compared or self.losses.tombstones or self._source_start >= self._end
        self.needs_comparison = tail.is_unproven and not is_settled
        self.is_compared, self._comparison = False, None

    def _with_own_horizon(self, header: Header, batch: bytearray) -> tuple[Header, bytearray]:
        """Keep a batch's tombstones for `delete.retention.ms` from now, which consumers and backups here rely on."""
        if not header.attributes & HORIZON:
            return header, batch
        horizon_ms = self._clock.wall_ms() + tombstone_ms(self.topic.configs)
        later = with_later_horizon(batch, read_header(batch), horizon_ms)
        return (header, batch) if later is None else (read_header(later), bytearray(later))

    def _compare(self, header: Header, batch: bytearray | None, epochs: list[tuple[int, Offset]]) -> None:
        """Compare a batch that begins before the log's end.
        If it has the last offset, also compare its epoch, or learn it."""
        assert self._comparison is not None
        self._comparison.add(header, batch)
        if header.end_offset >= self._end and header.leader_epoch != NO_EPOCH:
            if not epochs or epochs[-1][0] == NO_EPOCH:
                epochs[:] = [(header.leader_epoch, self._end - 1)]
            elif epochs[-1][0] != header.leader_epoch:
                text = (
                    f"offset {self._end - 1} has leader epoch {header.leader_epoch} at the source, and had "
                    f"{epochs[-1][0]}"
                )
                raise Diverged(text)

    def _risks_tombstones(self) -> bool:
        """Whether the source has had the time to remove tombstones of keys that the mirror has."""
        if not (self._end and is_compacted(self.topic)) or self.losses.tombstones:
            return False
        behind_ms = self._clock.wall_ms() - self._complete_ms
        if self._has_caught_up:
            behind_ms = min(behind_ms, int(self.lag_seconds * 1000))
        return behind_ms > tombstone_ms(self.topic.configs)

    async def append(self, pace: Pace, producer: InternalProducer) -> None:
        """Append what `read` has kept, with fillers for the other offsets.

        :raises NebulaError: some of it was not appended.
        """
        pending, self._pending = self._pending, []
        if self._end < self._pending_end:
            self._check_unchanged()
            for header, batch in pending:
                await producer.wait_for_budget(len(batch), [self.replica.group])
                self._check_unchanged()
                if header.base_offset != self._end:
                    self._fill(header.base_offset)
                if header.count > header.last_offset_delta + 1:
                    raise InvalidBatch(f"the source's batch at offset {self._end} has more records than offsets")
                self._append(batch, header, producer.reserve(len(batch), self.replica.group))
                if pace.spend(BATCH_UNITS + header.length // BYTES_PER_UNIT):
                    await pace.rest()
                    self._check_unchanged()
            self._fill(self._pending_end)
        self.follow_source()

    def _check_unchanged(self) -> None:
        if not self.is_current or self.replica.end.offset != self._end:
            raise NotLeading(f"the leader or the config of {self.tp} has changed")

    def _fill(self, end: Offset) -> None:
        if not 0 <= end - self._end <= MAX_FILLERS * MAX_FILLER_OFFSETS:
            raise InvalidBatch(f"the source's batch at offset {end} cannot follow offset {self._end}")
        while self._end < end:
            gap = bytearray(filler_batch(self._end, min(self._end + MAX_FILLER_OFFSETS, end), 0))
            self._append(gap, read_header(gap))

    def _append(self, batch: bytearray, header: Header, release: Callable[[], None] = lambda: None) -> None:
        """Append one batch, or joined ones. `header` is the source's, and may still name a producer.
        `release` is called when the append is committed, or has failed."""
        own = read_header(batch)
        followed = None
        if own.length < header.length:
            entry, size = follow_entry(batch, Position(self.term, self._end))
            assert entry is not None and size == len(batch)
            own, followed = header, entry.followed
        self._end += header.last_offset_delta + 1
        committed: Deferred[None] = Deferred()
        self.committed = committed.addCallback(lambda _none: release())
        try:
            self.replica.append_then(batch, own, lambda _offset, _error: committed.callback(None), followed)
        except NebulaError:
            committed.callback(None)
            raise

    def follow_source(self) -> None:
        """Note how far the mirror has caught up, and move its log start to the source's."""
        replica = self.replica
        if self._comparison is not None or self.source_end is None or not self.has_row:
            return
        now = self._clock.seconds()
        if self._target is None or self._end >= self.source_end:
            self._target = now, self.source_end
        if self._end >= self._target[1]:
            self._caught_up_at = self._target[0]
            self._has_caught_up = True
            self._target = now, self.source_end
        if self._source_start > replica.log_start and self.is_current and replica.serving:
            start = min(self._source_start, replica.high_watermark)
            if start > max(replica.log_start, replica.start_goal):
                replica.delete_records(start).addErrback(lambda _failure: None)  # the next leader repeats it


def _record_epoch(epochs: list[tuple[int, Offset]], epoch: int, first: Offset) -> None:
    """Note that the offsets from `first` on have this epoch."""
    if epoch != (epochs[-1][0] if epochs else NO_EPOCH):
        epochs.append((epoch, first))
