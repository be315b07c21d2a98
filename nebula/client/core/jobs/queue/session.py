"""A member's session with one leader of a queue (KIP-932), which has one request in flight at a time.

A partition's leader locks each job for one member, for some seconds. The member acknowledges it, or renews the lock.
The session and its locks end with their connection, and the jobs then go to other members.
"""

import math
from collections.abc import Iterable
from typing import TYPE_CHECKING

from nebula.client.core.connections.connection import Connection
from nebula.client.core.membership.coordinated_group import IdentifiedPartition

if TYPE_CHECKING:
    from nebula.client.core.jobs.queue.acknowledgements import JobPosition
    from nebula.client.core.jobs.queue.fetcher import JobFetcher
    from nebula.wire import bodies

ACCEPT, RELEASE, REJECT, RENEW = 1, 2, 3, 4
"""The acknowledgement types."""
STRICT = 1
"""The mode in which no more records are given than were asked for."""
WITH_RENEWALS = 2
"""The first version of ShareFetch and ShareAcknowledge that can renew locks and limit the number of records."""
WITH_OTHERS, ALONE, SKIPS_LAST_TRIES = 1, 2, 3
"""Sent to a leader: whether the member may have other records. Only a member that has none can get a record on its last
attempt, which must not fail because of another record. The others get no records while that one waits, unless they skip
it.
"""
LIMITED_ALONE_WAIT_S = 2.0
"""The wait of a fetch for such a record in a queue with limits. While the member became idle, the leader may have
given up its part of the limits, and must ask for it again."""
MAX_SESSION_EPOCH = (1 << 31) - 1
MAX_RECORDS_AT_ONCE = 500
PATIENCE_S = 0.5
"""Seconds after which a worker continues without a leader whose response is due."""
RENEWALS = 3
"""The number of times that a lock is renewed within one lock timeout."""
Acknowledgements = dict[IdentifiedPartition, list["bodies.ShareAcknowledgeRequestAcknowledgementBatches"]]
"""The acknowledgement batches of a request, by partition."""


class JobSession:
    """A member's requests to one leader."""

    def __init__(self, fetcher: JobFetcher, leader: int) -> None:
        self.fetcher = fetcher
        self.leader = leader
        self.epoch = 0
        self.is_new = False
        """Whether the last successful request has opened the session."""
        self.known: set[IdentifiedPartition] = set()
        """The partitions that the leader knows to be read."""
        self.fetching = False
        """Whether a request is in flight."""
        self.connection: Connection | None = None
        """The connection of the last request. The session and its locks end with it."""
        self.last_try = False
        """The leader has records on their last try."""
        self.restrictions = 0
        """The flags of `nebula.wire.queue_restrictions` in the leader's latest response."""
        self.assigned: list[JobPosition] = []
        """The member's partitions that the leader leads."""
        self.positions: list[JobPosition] = []
        """The positions that the next fetch is for."""
        self.requested = 0
        """The jobs that the fetch in flight may bring."""
        self.had_jobs: bool | None = None
        """Whether the last fetch has brought jobs; None if that is not known."""
        self.has_backlog = False
        """Whether the last fetch has brought as many jobs as it asked for, after another fetch with jobs."""
        self.has_last_try = False
        """Whether the last fetch has brought a job that must run alone."""
        self.acknowledging = False
        """Whether the request in flight has acknowledgements."""
        self.fetched_at = self.renewed_at = self.asked_at = self.accepted_late_at = -math.inf
        self.is_watching = False
        """Whether the last fetch only waits for a job to arrive, and has reserved no capacity."""
        self.due_at = 0.0
        """When the leader must have responded to the last fetch."""
        self.next_jobs_from = -math.inf
        """When a fetch may ask for NextJobs again, after the leader has refused one."""
        self.reclaims = False
        """Whether the leader lets the worker reclaim running jobs."""
        self.reclaim_at = -math.inf
        """When the running jobs are reported to the leader next."""
        self.lingering: Connection | None = None
        """The connection whose socket stays open, because the leader would end the worker's locks with it."""

    def reset(self) -> None:
        """The leader does not know the session any more."""
        self.epoch, self.known, self.last_try = 0, set(), False

    def advance(self) -> None:
        """Count a request that the leader has accepted."""
        self.is_new, self.epoch = not self.epoch, self.epoch % MAX_SESSION_EPOCH + 1

    def keep_open(self, connection: Connection | None) -> None:
        """Replace the connection that lingers."""
        if self.lingering is not None:
            self.lingering.stop_lingering()
        self.lingering = connection
        if connection is not None:
            connection.linger()

    def reserved(self, now: float) -> int:
        """The handlers that are kept free for the fetch in flight."""
        if self.requested and self.fetcher.can_return_jobs and (self.is_watching or now >= self.due_at + PATIENCE_S):
            return 0
        return self.requested


def acknowledgement_rows(acknowledgements: Acknowledgements) -> list[bodies.ShareAcknowledgeRequestTopics]:
    """The `topics` of a request."""
    topics: dict[bytes, list[bodies.ShareAcknowledgeRequestPartitions]] = {}
    for (topic_id, number), batches in acknowledgements.items():
        topics.setdefault(topic_id, []).append({"partition_index": number, "acknowledgement_batches": batches})
    return [{"topic_id": topic_id, "partitions": rows} for topic_id, rows in topics.items()]


def forgotten_rows(partitions: Iterable[IdentifiedPartition]) -> list[bodies.ShareFetchRequestForgottenTopicsData]:
    """The `forgotten_topics_data` of a request."""
    return [{"topic_id": topic_id, "partitions": [number]} for topic_id, number in partitions]
