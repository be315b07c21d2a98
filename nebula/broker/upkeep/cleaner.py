"""Cleaner: deletes the segments that retention has chosen. Each log has at most one job at a time.

First a job computes the producers' state at the new start. Usually the present state suffices for that. With
transactions it reads the batch headers of the segments, which is slow. Then the start record is written and synced in
the background. Then the log deletes the files.
"""

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from twisted.logger import Logger

from nebula.broker.process.jobs import Job, JobCallback, JobRunner
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.cluster.producers import ProducerState
from nebula.model import GroupID, InvalidBatch, Offset, Position
from nebula.records.batch_memory import BatchExceedsMemory
from nebula.records.entries import StartRecord
from nebula.storage import CorruptLog
from nebula.storage.compaction import SuccessCallback
from nebula.storage.disk import is_full

STEP_BYTES, MIN_RUN_BYTES = 1 << 20, 16 << 10
"""The bytes that are read in one step, which takes about a millisecond, and the least that one read counts for."""
MAX_READ_BYTES = 64 << 20
"""The segments whose headers are read for one start record. A DeleteRecords request waits for the first."""
MAX_SLICE_STEPS = 16
"""The steps of a job that run in one go while no other log has a job."""
MAX_MOVES = 4
"""The logs whose starts are moved at the same time. Their start records share a queue with checkpoints and new logs."""

Guard = Callable[..., object]
"""`Drain.call_replica`: calls into a replica, and stops the replica if the call finds corruption."""
logger = Logger()


@dataclass(eq=False, slots=True)
class _Work:
    """The job that a log has in progress."""

    ended: Callable[[], None]
    """Called when neither this job nor one that follows it is in progress any more. It may be called again."""
    withdraw: Callable[[], None] = lambda: None


class Cleaner(ReplicaListener):
    """Advances the starts of logs. `move` is idempotent, and may be called at any time."""

    def __init__(self, jobs: JobRunner, call_replica: Guard, alive: Callable[[Replica], bool]) -> None:
        """`alive` returns whether a replica still belongs to this node."""
        self.jobs = jobs
        self.call_replica = call_replica
        self._alive = alive
        self._busy: dict[GroupID, _Work] = {}
        self._waiting: OrderedDict[Replica, int] = OrderedDict()
        """The replicas whose starts will be moved next, in this order, and the expired segments of each."""
        self._moving: list[Replica] = []
        self._is_beginning = False

    def start_lags(self, replica: Replica) -> None:
        if replica.group != CONTROLLER:  # its log begins at its snapshots
            self.move(replica)

    def closing(self, replica: Replica) -> None:
        """Withdraw the replica's job, if there is one. The replica may be repaired, and come back."""
        self._waiting.pop(replica, None)
        self._moving = [each for each in self._moving if each is not replica]
        work = self._busy.pop(replica.group, None)
        if work is not None:
            work.withdraw()
            work.ended()

    # ── jobs ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def is_busy(self, replica: Replica) -> bool:
        """Whether a job is running for this replica, or its log start is being moved or waits for that."""
        return self._is_working(replica) or replica in self._waiting

    def _is_working(self, replica: Replica) -> bool:
        return replica.group in self._busy or replica.log.beginning.is_moving

    def work[R](
        self,
        replica: Replica,
        job: Job[R],
        then: Callable[[R], None],
        ended: Callable[[], None] = lambda: None,
        gives_way: Callable[[], bool] = lambda: False,
        runner: JobRunner | None = None,
    ) -> None:
        """Run a job and continue with its result, unless the log was replaced meanwhile.

        The job runs in slices, and each goes to the end of the thread's queue. So a long job delays no other.

        :param ended: see `_Work`.
        :param gives_way: asked between two slices. If it returns True, the job is given up, and the start is moved.
        :param runner: runs the slices, if `jobs` is not to do that directly.
        """
        steps = 1 if self._busy else MAX_SLICE_STEPS

        def sliced(result: tuple[R] | None) -> None:
            if result is not None:
                then(result[0])
            elif gives_way():
                job.close()
                self.move(replica)
            else:
                self.work(replica, job, then, ended, gives_way, runner)

        work, done = self._occupy(replica, sliced, ended)
        withdraw = (runner or self.jobs).run(_some_steps(job, steps), done)

        def withdraw_and_close() -> None:
            withdraw()
            job.close()

        work.withdraw = withdraw_and_close

    def wait(
        self,
        replica: Replica,
        begin: Callable[[SuccessCallback], None],
        then: Callable[[], None],
        ended: Callable[[], None],
    ) -> None:
        """Like `work`, for work that the log does in its background. Continue only if that succeeds."""
        work, done = self._occupy(replica, lambda _none: then(), ended)

        def over(succeeded: bool) -> None:
            if succeeded:
                done(None, None)
            elif self._release(replica, work):
                ended()

        begin(over)

    def _occupy(
        self, replica: Replica, then: Callable[[Any], None], ended: Callable[[], None]
    ) -> tuple[_Work, JobCallback[Any]]:
        """Mark the replica as busy. Return its work, and the callback that ends it."""
        log = replica.log
        life = log.start(), log.generation
        work = self._busy[replica.group] = _Work(ended)

        def done(result: object, error: BaseException | None) -> None:
            if not self._release(replica, work):
                return
            if self._alive(replica) and error is not None:
                self.call_replica(replica, _failed, replica, error)
            elif self._alive(replica) and (log.start(), log.generation) == life:
                self.call_replica(replica, then, result)
            following = self._busy.get(replica.group)
            if following is None or following.ended != ended:
                ended()

        return work, done

    def _release(self, replica: Replica, work: _Work) -> bool:
        """End a replica's work. Return False if it was withdrawn."""
        return self._busy.get(replica.group) is work and bool(self._busy.pop(replica.group))

    # ── moving the start ────────────────────────────────────────────────────────────────────────────────────────────

    def move(self, replica: Replica) -> None:
        """Advance the log start to its goal, and delete the files before that or the local goal, when it is the log's
        turn. Do nothing while a job is running."""
        if not self._is_working(replica) and _goal(replica) is not None:
            self._waiting[replica] = _count_expired(replica)
            if is_start_awaited(replica):
                self._waiting.move_to_end(replica, last=False)
        self.begin_moves()

    @property
    def expired_segments(self) -> int:
        """The segments that logs still have before their goals."""
        moving = (each for each in self._moving if not each.stopped and self._is_working(each))
        return sum(self._waiting.values()) + sum(map(_count_expired, moving))

    def begin_moves(self) -> None:
        """Begin the waiting moves for which there is room."""
        if self._is_beginning:
            return
        self._is_beginning = True
        try:
            while self._waiting and self._has_room():
                replica = self._waiting.popitem(last=False)[0]
                if self._alive(replica):
                    self._moving.append(replica)
                    self.call_replica(replica, self._move, replica)
        finally:
            self._is_beginning = False

    def _has_room(self) -> bool:
        self._moving = [each for each in self._moving if not each.stopped and self._is_working(each)]
        return len(self._moving) < MAX_MOVES

    def _move(self, replica: Replica) -> None:
        if (goal := _goal(replica)) is None:
            return
        position, visible = goal
        if position == replica.log.start():  # no file is deleted, so no headers need to be read
            self._begin_at(replica, position, visible, replica.log.start_producers())
        else:
            job = _next_start(replica, position)
            self.work(replica, job, lambda found: self._begin_at(replica, found[0], visible, found[1]))

    def _begin_at(self, replica: Replica, position: Position, visible: Offset, producers: bytes) -> None:
        """Write the start record, then continue. If the log is truncated before that, the next tick starts over."""
        start = replace(replica.log.record_at(position, visible, producers), tiered=visible < position.offset)
        if start.tiered:
            start = replace(start, cold_newest_ms=_newest_ms_before(replica, position))

        def written(error: BaseException | None) -> None:
            self.call_replica(replica, self._written, replica, start, error)
            self.begin_moves()

        self.call_replica(replica, replica.log.beginning.write, start, written)

    def _written(self, replica: Replica, start: StartRecord, error: BaseException | None) -> None:
        if error is None:
            replica.log.beginning.begin(start)
            replica.began(start.position)
            self.move(replica)  # more segments may be due
        elif not is_full(error):
            raise error
        elif replica.report_disk_full():
            self.move(replica)


def is_start_awaited(replica: Replica) -> bool:
    """Whether a client seems to wait until the log's start has moved.
    A follower cannot know that, but retention asks only for the beginning of a segment."""
    goal, log = replica.start_goal, replica.log
    return goal > log.log_start and (bool(replica.start_agreement.waited_for) or log.segment_base(goal) != goal)


def _goal(replica: Replica) -> tuple[Position, Offset] | None:
    """The next start of the log's files, and that for consumers; None if neither has to move."""
    log = replica.log
    visible = max(log.log_start, min(replica.start_goal, replica.commit.offset))
    position = log.base_below(max(visible, replica.local_goal), replica.commit)
    return (position, visible) if position != log.start() or visible > log.log_start else None


def _count_expired(replica: Replica) -> int:
    return replica.log.chain.at_offset(max(replica.start_goal, replica.local_goal))


def _some_steps[R](job: Job[R], count: int) -> Job[tuple[R] | None]:
    """Job: run up to `count` steps of `job`. Return its result in a tuple, or None if it has more steps."""
    for _ in range(count):
        try:
            next(job)
        except StopIteration as over:
            return (over.value,)
        yield
    return None


def _newest_ms_before(replica: Replica, position: Position) -> int | None:
    """The largest timestamp of a tiered log's records before `position`; None if it is unknown."""
    earlier = replica.log.outline.start.cold_newest_ms if replica.has_cold_records else -1
    if earlier is None:
        return None
    return max([earlier, *(row.newest_ms for row in replica.log.rows() if row.base < position)])


def _failed(replica: Replica, error: BaseException) -> None:
    """Re-raise a job's error inside `call_replica`, which stops the replica on corruption and the node
    on a disk failure."""
    if isinstance(error, BatchExceedsMemory):
        return logger.warn("{name} cannot be compacted: {error}", name=replica.name, error=error)
    if isinstance(error, CorruptLog | InvalidBatch):
        replica.log.report_corruption(str(error))
    # Files are missing if the log was reset, and space may return.
    if not isinstance(error, FileNotFoundError) and not is_full(error):
        raise error


def _next_start(replica: Replica, goal: Position) -> Job[tuple[Position, bytes]]:
    """Compute the log's next start, and the producers' state there. That is `goal` unless segments must be read."""
    present, commit = replica.producers.state, replica.commit
    saved = None if present.transactions else present.encode()
    near = replica.log.beginning.base_below(goal.offset, goal, MAX_READ_BYTES)
    fold = fold_producers(replica, near)

    def job() -> Job[tuple[Position, bytes]]:
        if saved is not None and (state := ProducerState.decode(saved)).rewind(goal.offset, commit.offset):
            return goal, state.encode()
        return near, (yield from fold)

    return job()


def fold_producers(replica: Replica, position: Position) -> Job[bytes]:
    """Compute the producers' state at `position` from their state at the log's start and the batches in between.

    Expired producers are left out, and so are transactions that were aborted before `position`.
    """
    before, known = replica.log.start_producers(), replica.producers.state.numbers()
    batches = replica.log.beginning.producers_before(position)

    def job() -> Job[bytes]:
        state, nbytes = ProducerState.decode(before), STEP_BYTES
        for run in batches:
            state.append_all(run)
            nbytes += max(len(run), MIN_RUN_BYTES)
            if nbytes >= STEP_BYTES:
                nbytes = 0
                yield
        state.keep(known)
        state.transactions.aborted.forget(position.offset)
        return state.encode()

    return job()
