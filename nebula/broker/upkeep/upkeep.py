"""Upkeep: all that is done to the logs of one node beside the traffic,
joined once for the node and for the simulator."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import replace

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.process.clock import Clock, NodeClock
from nebula.broker.process.counters import Sample
from nebula.broker.process.jobs import JobRunner
from nebula.broker.replicas.appends import MARKS
from nebula.broker.replicas.host import ReplicaHost
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.rounds import visit_slowly
from nebula.broker.services.problems import HealthProblem
from nebula.broker.upkeep.backlogs import Backlogs
from nebula.broker.upkeep.cleaner import Cleaner, Guard
from nebula.broker.upkeep.compaction import CompactionRounds
from nebula.broker.upkeep.retention import GroupNeeds, GroupNeedsQuery, RetentionRounds
from nebula.cluster.config_edits import PRODUCER_EXPIRATION, in_force
from nebula.cluster.state import ClusterState
from nebula.storage import CorruptLog
from nebula.storage.scrub import ScrubResult
from nebula.storage.segment import Segment


class Upkeep:
    """`tick` must be called about once a second."""

    def __init__(
        self,
        host: ReplicaHost,
        jobs: JobRunner,
        clock: NodeClock,
        *,
        every_s: float,
        state: Callable[[], ClusterState],
        consumed: Callable[[GroupNeedsQuery], Awaitable[GroupNeeds]],
        queued_files: Callable[[], int] = lambda: 0,
    ) -> None:
        """`every_s`: between two rounds of retention. `state`: what the controller has decided.
        `consumed` asks the coordinators of groups what these still need.
        `queued_files` counts the tasks of the thread that writes small files."""
        replicas, call_replica = host.replicas, host.drain.call_replica
        self._replicas = replicas
        self._clock = clock
        self._state = state
        self.cleaner = Cleaner(jobs, call_replica, replicas.has)
        self.retention = RetentionRounds(every_s, state, replicas, self.cleaner, clock, consumed)
        self.compaction = CompactionRounds(every_s, state, replicas.me.node, replicas, self.cleaner, clock)
        self._scrubber = Scrubber(jobs, replicas.groups.values, call_replica, min(every_s, ROUND_S))
        self._producers = ProducerExpiry(clock)
        self._queued_files = queued_files
        self.backlogs = Backlogs(replicas.me.node, clock.seconds, self._backlog_sizes, self.compaction.delay_s)
        replicas.listen(self.cleaner)

    def tick(self, current: bool) -> None:
        """`current`: has this node applied all that was decided before its start? Only then it knows what may go."""
        self._scrubber.tick(hurry=not current)
        self.cleaner.begin_moves()
        self.backlogs.tick()
        if current:
            configs = self._state().cluster_configs
            self._producers.tick(self._replicas.groups.values(), self._clock.seconds(), configs)
            self.retention.tick()
            self.compaction.tick()

    def clean(self, replica: Replica) -> None:
        """Delete a replica's files before its log start or its local goal."""
        self.cleaner.call_replica(replica, self.cleaner.move, replica)

    def samples(self) -> Iterator[Sample]:
        yield "nebula_scrubbed_bytes", (), self._scrubber.checked_bytes
        yield from self.retention.deleted_jobs.samples()
        yield from self.backlogs.samples()

    def problems(self) -> Iterator[HealthProblem]:
        yield from self.retention.deleted_jobs.problems()
        yield from self.backlogs.problems()

    def _backlog_sizes(self) -> dict[str, int]:
        replicas, segments = self._replicas.removal.backlog
        return {
            "compaction": len(self.compaction.due_since),
            "retention": self.cleaner.expired_segments,
            "segment_removal": segments,
            "replica_removal": replicas,
            "small_files": self._queued_files(),
        }


EVERY_S = 10.0
"""Seconds between rounds over all replicas."""
MAX_BYTES = 64 << 20
"""Memory for the producers of all replicas of a node: 240,000 that all write, 340,000 that wrote once. A limit for each
partition does not do where there are ten thousand partitions."""


class ProducerExpiry:
    """A node forgets producers that were silent for long. If it remembers too many, it forgets them earlier."""

    log = Logger()

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._next = 0.0
        self._running = False

    def tick(self, partitions: Collection[Replica], now: float, cluster: Mapping[str, str]) -> None:
        """Called about once a second, with the cluster's configs."""
        if now < self._next or self._running:
            return
        after = float(in_force(PRODUCER_EXPIRATION, cluster)) / 1000
        self._next, self._running = now + min(EVERY_S, after / MARKS), True
        Deferred.fromCoroutine(self._round(partitions, now, after)).addErrback(
            lambda failure: self.log.failure("expiring producers failed", failure)
        )

    async def _round(self, partitions: Collection[Replica], now: float, after: float) -> None:
        sizes, began = dict[Replica, int](), self._clock.seconds()
        try:
            async for replica in visit_slowly(partitions, self._clock):
                if size := replica.expire_producers(now + self._clock.seconds() - began, after):
                    sizes[replica] = size
            if sum(sizes.values()) > MAX_BYTES:
                max_bytes = _level(sizes.values(), MAX_BYTES)
                async for replica in visit_slowly(sizes, self._clock):
                    replica.producers.state.forget(max_bytes=max_bytes)
        finally:
            self._running = False


def _level(sizes: Collection[int], room: int) -> int:
    """The size to which the largest must shrink, so that the total fits into `room`. Smaller ones keep their size."""
    left = len(sizes)
    for size in sorted(sizes):
        if size * left > room:
            break
        room, left = room - size, left - 1
    return room // max(1, left)


BYTES_PER_TICK = 4 << 20
"""The scrubber's budget per tick of one second: a few percent of a slow disk's read rate, or 340 GB a day."""
MIN_SEGMENT_COST = 256 << 10
"""The minimum cost of a segment in bytes, because opening it takes time too.
5,000 nearly empty partitions take five minutes."""
BATCH_BYTES = 1 << 10
"""The extra cost of a batch in bytes.
Without it, scrubbing would dominate a node whose producers send single records."""
ROUND_S = 30.0
"""A round takes so long at least, or as long as one of retention:
a node with few records does not read them every second."""
SAVED_TICKS = 4
"""The number of ticks whose budget may be saved up, so that a segment of the usual size can be read at once."""


class Scrubber:
    """Reads all segments of this node repeatedly, slowly, and finds bit rot before a reader does.

    It also reads the segments that are being written, up to where they ended when it began. Corruption is as bad there
    as elsewhere: a leader sends these bytes to a follower that comes back.

    A `JobRunner` reads one segment at a time.
    """

    log = Logger()

    def __init__(
        self, jobs: JobRunner, partitions: Callable[[], Iterable[Replica]], call_replica: Guard, round_s: float = 0.0
    ) -> None:
        self._jobs = jobs
        self._round_s = round_s
        self._partitions = partitions
        self._call_replica = call_replica
        self._segments: Iterator[tuple[Replica, Segment]] = iter(())
        self._busy = False
        self._budget = 0
        """Bytes that may be read; below 0 after a segment larger than that."""
        self._looks_left = 0.0
        """Until the next round may begin."""
        self.checked_bytes = 0

    def tick(self, hurry: bool = False) -> None:
        """Called about once a second: begin with the next segment, if it is time.
        `hurry`: the last round may have missed replicas."""
        self._budget = min(self._budget + BYTES_PER_TICK, BYTES_PER_TICK * SAVED_TICKS)
        self._looks_left -= 1
        if not self._busy:
            self._next()
        if hurry:
            self._looks_left = 0

    def _next(self) -> None:
        if self._budget <= 0:
            return
        found = next(self._segments, None)
        if found is None:
            if self._looks_left <= 0:
                self._segments, self._looks_left = self._all(), self._round_s
            return
        replica, segment = found
        self._busy = True
        self._budget -= max(segment.size, MIN_SEGMENT_COST)
        cuts = replica.cuts
        self._jobs.run(
            replica.log.scrub(segment), lambda found, error: self._checked(replica, segment, cuts, found, error)
        )

    def _all(self) -> Iterator[tuple[Replica, Segment]]:
        """Every segment that there is now. Newer ones have their turn in the next round."""
        for replica in list(self._partitions()):
            for segment in [] if replica.stopped else replica.log.rows():
                if segment.size and not replica.stopped:
                    yield replica, replace(segment)

    def _checked(
        self, replica: Replica, segment: Segment, cuts: int, found: ScrubResult | None, error: BaseException | None
    ) -> None:
        self._busy = False
        found = found or ScrubResult("", 0)
        self._budget -= found.batches * BATCH_BYTES
        if not replica.stopped and self._is_still_there(replica, segment, cuts):
            self._report(replica, segment, found.wrong, error)
        self._next()

    def _is_still_there(self, replica: Replica, segment: Segment, cuts: int) -> bool:
        """If not, it was deleted or compacted meanwhile, and its bytes do not matter any more."""
        chain = replica.log.chain
        is_unchanged = segment == chain.rows[chain.at(segment.base)]
        return cuts == replica.cuts and (is_unchanged or segment.base == chain.rows[-1].base)

    def _report(self, replica: Replica, segment: Segment, what: str, error: BaseException | None) -> None:
        if isinstance(error, FileNotFoundError):  # its row is still there, so no deletion explains this
            what, error = f"the segment at {segment.base} is missing", None
        if error is not None:
            self.log.warn("{name}: a segment cannot be read: {error}", name=replica.name, error=error)
        elif what and not replica.log.is_alone:
            self._call_replica(replica, replica.log.report_corruption, what)
        elif what:
            replica.read_failed(CorruptLog(what))
        else:
            self.checked_bytes += segment.size
