"""Verifies the checksums of all segments in the background, at a limited rate."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace

from twisted.logger import Logger

from nebula.broker.process.jobs import JobRunner
from nebula.broker.replicas.replica import Replica
from nebula.broker.upkeep.cleaner import Guard
from nebula.storage import CorruptLog
from nebula.storage.scrub import ScrubResult
from nebula.storage.segment import Segment

BYTES_PER_TICK = 4 << 20
"""The scrubber's budget per tick of one second: a few percent of a slow disk's read rate, or 340 GB a day."""
MIN_SEGMENT_COST = 256 << 10
"""The minimum cost of a segment in bytes, because opening it takes time too."""
FEW_SEGMENTS, MIN_LATER_SEGMENT_COST = 256, 2 << 20
"""The minimum cost after so many segments of a round. Each job delays the event loop, so a node with many logs must not
run them at the full rate all the time. 5,000 nearly empty partitions take 40 minutes."""
BATCH_BYTES = 1 << 10
"""The extra cost of a batch in bytes.
Without it, scrubbing would dominate a node whose producers send single records."""
ROUND_S = 30.0
"""The minimum interval between rounds, unless retention's is shorter. A small log must not be read every second."""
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
        self._segments: Iterator[tuple[int, tuple[Replica, Segment]]] = iter(())
        self._is_reading = False
        self._budget = 0
        """Bytes that may be read; below 0 after a segment larger than that."""
        self._ticks_to_next_round = 0.0
        """The next round may begin when this reaches zero."""
        self.checked_bytes = 0

    def tick(self, may_restart_round: bool = False) -> None:
        """Scrub the next segment if the budget allows it. Called about once a second.

        :param may_restart_round: skip the pause after this round, because it may have missed replicas.
        """
        self._budget = min(self._budget + BYTES_PER_TICK, BYTES_PER_TICK * SAVED_TICKS)
        self._ticks_to_next_round -= 1
        if not self._is_reading:
            self._scrub_next()
        if may_restart_round:
            self._ticks_to_next_round = 0

    def _scrub_next(self) -> None:
        if self._budget <= 0:
            return
        found = next(self._segments, None)
        if found is None:
            if self._ticks_to_next_round <= 0:
                self._segments, self._ticks_to_next_round = enumerate(self._all_segments()), self._round_s
            return
        number, (replica, segment) = found
        self._is_reading = True
        self._budget -= max(segment.size, MIN_SEGMENT_COST if number < FEW_SEGMENTS else MIN_LATER_SEGMENT_COST)
        cuts = replica.cuts
        self._jobs.run(
            replica.log.scrub(segment), lambda found, error: self._on_scrubbed(replica, segment, cuts, found, error)
        )

    def _all_segments(self) -> Iterator[tuple[Replica, Segment]]:
        """Every segment that there is now. Newer ones have their turn in the next round."""
        for replica in list(self._partitions()):
            for segment in [] if replica.stopped else replica.log.rows():
                if segment.size and not replica.stopped:
                    yield replica, replace(segment)

    def _on_scrubbed(
        self, replica: Replica, segment: Segment, cuts: int, found: ScrubResult | None, error: BaseException | None
    ) -> None:
        self._is_reading = False
        found = found or ScrubResult("", 0)
        self._budget -= found.batches * BATCH_BYTES
        if not replica.stopped and self._still_exists(replica, segment, cuts):
            self._report(replica, segment, found.wrong, error)
        self._scrub_next()

    def _still_exists(self, replica: Replica, segment: Segment, cuts: int) -> bool:
        """Whether the segment was neither deleted, truncated nor compacted while it was being read."""
        chain = replica.log.chain
        is_unchanged = segment == chain.rows[chain.at(segment.base)]
        return cuts == replica.cuts and (is_unchanged or segment.base == chain.rows[-1].base)

    def _report(self, replica: Replica, segment: Segment, corruption: str, error: BaseException | None) -> None:
        if isinstance(error, FileNotFoundError):  # its row is still there, so no deletion explains this
            corruption, error = f"the segment at {segment.base} is missing", None
        if error is not None:
            self.log.warn("{name}: a segment cannot be read: {error}", name=replica.name, error=error)
        elif corruption and not replica.log.is_alone:
            self._call_replica(replica, replica.log.report_corruption, corruption)
        elif corruption:
            replica.read_failed(CorruptLog(corruption))
        else:
            self.checked_bytes += segment.size
