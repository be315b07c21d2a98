"""A job that a worker has fetched: its state, its earlier attempts, and the outcomes of an attempt."""

from collections.abc import Hashable
from enum import Enum, auto
from typing import NamedTuple

from nebula.client.core.records.building import Message, mark_lock_lost, with_attempt

NOT_STARTED = float("-inf")


class JobState(Enum):
    """Where a job is in its worker. `nebula.client.core.jobs` has a diagram."""

    WAITING = auto()
    """The job waits for a handler, or for an earlier job of its key."""
    TAKEN = auto()
    """A handler or Celery has taken the job, and has not started it."""
    RUNNING = auto()
    RESCHEDULING = auto()
    """The attempt has failed, and the source is arranging the next one. A stop waits for that."""
    PAUSED = auto()
    """The job waits in the worker for its next attempt, and blocks its key."""
    RESUMED = auto()
    """The pause is over, and the job waits for a handler."""
    SETTLED = auto()
    """The job has left the worker with a `JobOutcome`."""


class JobOutcome(Enum):
    """How a job leaves its worker. A consumer group commits a finished job, and does nothing for the others."""

    FINISHED = auto()
    """The handler has returned, or the job's dead letter or retry is stored."""
    RELEASED = auto()
    """The job has failed. The queue counts the delivery, and delivers it again."""
    RETURNED = auto()
    """The job has not failed, so the delivery does not count."""
    INTERRUPTED = auto()
    """The job is returned after it has started, so its next delivery is marked as a repetition."""
    REJECTED = auto()
    """The queue is not to deliver the job again."""


# These are read for each job, and a global name is faster to look up than a member of an enum.
WAITING, TAKEN, RUNNING, SETTLED = JobState.WAITING, JobState.TAKEN, JobState.RUNNING, JobState.SETTLED
FINISHED, RETURNED = JobOutcome.FINISHED, JobOutcome.RETURNED


class AttemptHistory(NamedTuple):
    """A job's earlier attempts, in this worker and in others."""

    attempts: int = 0
    """The failed attempts that count against the job."""
    failing_since: float | None = None
    """The time of its first failure, on the core's clock. Postponing the job moves it."""
    outages: int = 0
    """The attempts in this worker that failed because the cluster was unavailable."""


NO_HISTORY = AttemptHistory()


class RetryReason(Enum):
    """Why a job needs another attempt. Only a failure counts against it."""

    FAILURE = auto()
    POSTPONED = auto()
    OUTAGE = auto()


class NextAttempt(NamedTuple):
    """The outcome of an attempt after which the job is to run again."""

    reason: RetryReason
    pause: float
    history: AttemptHistory
    """The job's history, including the attempt that has just ended."""
    elapsed: float
    """Seconds from the job's first failure until the next attempt, without postponements."""
    error: str
    pauses_queue: bool = False
    """Whether the queue's other jobs are to wait as long."""


class FetchedJob[PartitionT]:
    """One record in a worker."""

    __slots__ = (
        "delay",
        "has_lost_lock",
        "history",
        "key",
        "message",
        "number",
        "outcome",
        "partition",
        "record",
        "started_at",
        "state",
    )

    def __init__(self, record: Message, partition: PartitionT, key: Hashable) -> None:
        self.record = record
        """The record that was fetched, and is to be committed or acknowledged."""
        self.message = record
        """The record for the handler. For a record of a retry topic, that is the original one."""
        self.partition = partition
        """The source's state for the record's partition."""
        self.key = key
        """The ordering key; None if the job is independent of all others."""
        self.number = 0
        """The job's priority in the backlog, lowest first.

        `Backlog.add` adds the job's position in the order of arrival.
        """
        self.history = NO_HISTORY
        self.state = WAITING
        self.outcome: JobOutcome | None = None
        """Set when the job is settled."""
        self.started_at = NOT_STARTED
        """When the latest attempt of a queue's job began."""
        self.delay = 0.0
        """Seconds for which the queue withholds the job if it is released."""
        self.has_lost_lock = False
        """Whether the job has started, and its queue has given it to other workers since."""

    @property
    def has_started(self) -> bool:
        """Whether a job that is not settled may have had an effect."""
        return self.state not in (WAITING, TAKEN)

    def lose_lock(self) -> None:
        """Record that the job belongs to other workers, and show that to the handler."""
        self.has_lost_lock = True
        mark_lock_lost(self.message)

    def set_history(self, history: AttemptHistory) -> None:
        """Record the earlier attempts, and show their number to the handler."""
        self.history, self.message = history, with_attempt(self.message, history.attempts + 1)

    def move(self, state: JobState) -> None:
        """Change the state. The steps that each successful job takes are written out in `Backlog` and the sources."""
        assert state in TRANSITIONS[self.state], f"a job that is {self.state.name} cannot become {state.name}"
        self.state = state


TRANSITIONS = {
    WAITING: (TAKEN, JobState.PAUSED, SETTLED),  # paused: the partition's previous worker has committed a retry
    TAKEN: (RUNNING, JobState.RESCHEDULING, SETTLED),  # rescheduling: it is another worker's retry
    RUNNING: (TAKEN, JobState.RESCHEDULING, SETTLED),  # taken: Celery has only prefetched it
    JobState.RESCHEDULING: (JobState.PAUSED, SETTLED),
    JobState.PAUSED: (JobState.RESUMED, SETTLED),
    JobState.RESUMED: (TAKEN, SETTLED),
    SETTLED: (),
}
"""The states that can follow each state."""
