"""The jobs that a member has locked in one partition of a queue, and the acknowledgements that it has to send."""

import math
from operator import countOf
from typing import TYPE_CHECKING

from nebula.client.core.connections.apis import fetched_records
from nebula.client.core.consuming.positions import ReadPosition, measure_whole_batches
from nebula.client.core.jobs.job import RUNNING, FetchedJob, JobOutcome
from nebula.client.core.jobs.queue.session import ACCEPT, REJECT, RELEASE
from nebula.client.core.loop import HostLock
from nebula.client.core.membership.coordinated_group import IdentifiedPartition
from nebula.client.core.records.building import Message, SharedMessage, delivered, read
from nebula.model import InvalidBatch, Offset, TopicPartition
from nebula.wire.next_jobs import AcceptedRange

if TYPE_CHECKING:
    from nebula.wire import bodies

ACCEPTED: bodies.ShareAcknowledgeRequestAcknowledgementBatches = {"acknowledge_types": [ACCEPT]}
"""The usual acknowledgement. All jobs share this object."""
QueueJob = FetchedJob[IdentifiedPartition]
JobKey = tuple[IdentifiedPartition, Offset]


class JobPosition(ReadPosition):
    """The jobs of one partition that the member has acquired."""

    given_job: QueueJob
    """The job that a loop has given to the program last. It is set whenever `given` is."""

    def __init__(self, tp: TopicPartition, identity: IdentifiedPartition, lock: HostLock) -> None:
        super().__init__(tp, 0, lock)
        self.identity = identity
        self.redelivered = False
        """Whether any of the latest jobs was delivered before."""
        self.leaving = False
        """Whether no more jobs are fetched, because others read the partition from now on."""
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

    def read_acquired(self, response: bodies.ShareFetchResponsePartitions) -> list[Message]:
        """Decode the acquired records of a response's partition. :raises InvalidBatch: they are corrupt."""
        rows, earlier_end = response["acquired_records"], response.get("earlier_end", 0)
        uncounted = {row["offset"]: row["deliveries"] for row in response.get("uncounted") or ()}
        counts: dict[Offset, int] = {}
        for row in rows:
            counts |= dict.fromkeys(range(row["first_offset"], row["last_offset"] + 1), row["delivery_count"])
        self.redelivered = max(counts.values()) > 1
        size, end = measure_whole_batches(data := fetched_records(response))
        if size < len(data) and end <= rows[-1]["last_offset"]:  # the missing jobs would pass for compacted ones
            raise InvalidBatch("its checksum is wrong")
        records = read(data[:size], rows[0]["first_offset"], self.tp, (), SharedMessage)
        records = [each for each in records if each.offset in counts]
        if self.redelivered or uncounted or earlier_end:
            return [
                delivered(each, counts[at := each.offset], uncounted.get(at, 0), at < earlier_end) for each in records
            ]
        return records

    @property
    def finished(self) -> bool:
        """Whether the member has no locks in the partition, and nothing to acknowledge."""
        return not (self.locked or self.outcomes or self.unstored)

    @property
    def has_unfinished_record(self) -> bool:
        return self.given is not None and self.given_job.state is RUNNING

    def drop(self) -> None:
        """Forget the locks and their acknowledgements, because the leader or the session has ended."""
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
