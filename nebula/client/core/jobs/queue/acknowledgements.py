"""The jobs that a worker has locked in one partition of a queue, and the acknowledgements that it has to send."""

import math
from operator import countOf
from typing import TYPE_CHECKING

from nebula.client.core.jobs.job import FetchedJob, JobOutcome
from nebula.client.core.jobs.queue.session import ACCEPT, REJECT, RELEASE, SharePosition
from nebula.client.core.loop import HostLock
from nebula.client.core.membership.coordinated_group import IdentifiedPartition
from nebula.model import Offset, TopicPartition
from nebula.wire.next_jobs import AcceptedRange

if TYPE_CHECKING:
    from nebula.wire import bodies

ACCEPTED: bodies.ShareAcknowledgeRequestAcknowledgementBatches = {"acknowledge_types": [ACCEPT]}
"""The usual acknowledgement. All jobs share this object."""
QueueJob = FetchedJob[IdentifiedPartition]


class JobPosition(SharePosition):
    """The jobs of one partition that the worker has acquired."""

    def __init__(self, tp: TopicPartition, identity: IdentifiedPartition, lock: HostLock) -> None:
        super().__init__(tp, identity, lock)
        self.leader = -1
        """The node that has locked the jobs."""
        self.locked: dict[Offset, float] = {}
        """For each unfinished job, when its lock was last taken or renewed."""
        self.outcomes: dict[Offset, bodies.ShareAcknowledgeRequestAcknowledgementBatches] = {}
        """The acknowledgements to send."""
        self.unstored: list[Offset] = []
        """The jobs that NextJobs has accepted, which the leader may have only in memory."""
        self.oldest_start = math.inf
        """The earliest start among the finished jobs that no request has asked the leader to store."""

    @property
    def finished(self) -> bool:
        return not (self.locked or self.outcomes or self.unstored)

    def drop(self) -> None:
        self.locked, self.outcomes, self.unstored, self.oldest_start = {}, {}, [], math.inf

    @property
    def only_accepts(self) -> bool:
        """Whether a fetch can carry the acknowledgements. It has none of Nebula's own fields for them."""
        return countOf(self.outcomes.values(), ACCEPTED) == len(self.outcomes)

    def batches(self) -> list[bodies.ShareAcknowledgeRequestAcknowledgementBatches]:
        """Remove the acknowledgements and return them in order, with those that are not stored."""
        if self.unstored:
            self.resend_unstored()
        self.oldest_start = math.inf
        only_accepts, outcomes, self.outcomes = self.only_accepts, self.outcomes, {}
        if outcomes and only_accepts and (last := max(outcomes)) - (first := min(outcomes)) < len(outcomes):
            return [{"first_offset": first, "last_offset": last, **ACCEPTED}]
        return joined(outcomes)

    def accepted_ranges(self) -> list[AcceptedRange]:
        """Return the acknowledgements for NextJobs, and keep them as not stored. All of them must accept."""
        outcomes, self.outcomes = self.outcomes, {}
        topic_id, partition = self.identity
        self.unstored += outcomes
        if (last := max(outcomes)) - (first := min(outcomes)) < len(outcomes):
            return [(topic_id, partition, first, last)]
        return [(topic_id, partition, each["first_offset"], each["last_offset"]) for each in joined(outcomes)]

    def resend_unstored(self) -> None:
        """Make the next request acknowledge the jobs again whose acknowledgements may not be stored."""
        self.outcomes |= dict.fromkeys(self.unstored, ACCEPTED)
        self.unstored = []


def unfinished_acknowledgement(job: QueueJob) -> bodies.ShareAcknowledgeRequestAcknowledgementBatches:
    """The acknowledgement of a job that has not finished. One without an outcome has outlasted a stop."""
    if job.outcome is JobOutcome.REJECTED:
        return {"acknowledge_types": [REJECT]}
    if job.outcome is JobOutcome.RELEASED:
        return {"acknowledge_types": [RELEASE], "delay_ms": math.ceil(job.delay * 1000)}
    is_interrupted = job.has_started if job.outcome is None else job.outcome is not JobOutcome.RETURNED
    return {"acknowledge_types": [RELEASE], "not_started": True, "interrupted": is_interrupted}


def joined(
    outcomes: dict[Offset, bodies.ShareAcknowledgeRequestAcknowledgementBatches],
) -> list[bodies.ShareAcknowledgeRequestAcknowledgementBatches]:
    """Build acknowledgement batches, merging adjacent jobs that have the same outcome."""
    batches: list[bodies.ShareAcknowledgeRequestAcknowledgementBatches] = []
    for offset, outcome in sorted(outcomes.items()):
        if (previous := outcomes.get(offset - 1)) is outcome or previous == outcome:
            batches[-1]["last_offset"] = offset
        else:
            batches.append({"first_offset": offset, "last_offset": offset, **outcome})
    return batches
