"""Counts and reports the unfinished jobs of share groups that retention deletes."""

from collections.abc import Callable, Iterable, Iterator
from shlex import quote
from typing import NamedTuple

from twisted.logger import Logger

from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import HealthProblem, health_problem
from nebula.broker.process.counters import Sample
from nebula.errors.words import format_count
from nebula.model import Offset, TopicPartition

REPORTED_S = 24 * 3600.0
"""Seconds for which a group's deleted jobs are a health problem, after the last one."""
MAX_COUNTS = 10_000
"""The pairs of a group and a topic whose counts are kept."""


class QueuePosition(NamedTuple):
    """How far a share group has finished the jobs of a partition."""

    group: str
    start: Offset
    """The first unfinished job."""
    settled: int
    """The number of finished jobs after `start`."""

    def unfinished(self, log_start: Offset, end: Offset) -> int:
        """The unfinished jobs between two offsets. Like lag, this includes transaction markers.
        If some of the finished jobs follow `end`, it is a lower bound."""
        if self.start < log_start:  # no member has fetched since an earlier deletion, which took the finished jobs
            return end - log_start
        return max(1, end - self.start - self.settled) if self.start < end else 0


class DeletedJobs:
    """The jobs that this node has deleted as a leader, since it started."""

    log = Logger()

    def __init__(self, node: str, now: Callable[[], float]) -> None:
        self._node = node
        self._now = now
        self._counts: dict[tuple[str, str], tuple[int, float]] = {}
        """The number of deleted jobs and the time of the last deletion, by group and topic. The latest is last."""

    def add(self, tp: TopicPartition, log_start: Offset, end: Offset, queues: Iterable[QueuePosition]) -> None:
        """Note that retention deletes the records between two offsets."""
        for queue in queues:
            if count := queue.unfinished(log_start, end):
                earlier, _at = self._counts.pop((queue.group, tp.topic), (0, 0.0))
                self._counts[queue.group, tp.topic] = earlier + count, self._now()
                self.log.warn(
                    "retention deletes {jobs} of share group {group}, before offset {end} of {name}",
                    jobs=format_count(count, "unfinished job"),
                    group=queue.group,
                    end=end,
                    name=str(tp),
                )
        while len(self._counts) > MAX_COUNTS:
            del self._counts[next(iter(self._counts))]

    def samples(self) -> Iterator[Sample]:
        for labels, (count, _at) in list(self._counts.items()):
            yield "nebula_group_deleted_jobs", labels, count

    def problems(self) -> Iterator[HealthProblem]:
        """The groups that have recently lost jobs, the latest first."""
        for (group, topic), (count, at) in reversed(self._counts.items()):
            if self._now() - at >= REPORTED_S:
                return
            jobs = format_count(count, "unfinished job")
            text = f"Retention on {self._node} has deleted {jobs} of share group {group} from {topic}."
            todo = (
                f"Start more workers. To delete only finished jobs, run `nebula topic alter {quote(topic)} "
                "-c retention.ms=-1 -c retention.bytes=-1 -c nebula.retention.consumed=true`."
            )
            yield health_problem(ProblemKind.LOST_JOBS, group, text, todo)
