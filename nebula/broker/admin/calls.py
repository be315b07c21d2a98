"""The calls between nodes that the console makes, beside those of monitoring."""

from collections.abc import Mapping
from typing import Any, Literal, NamedTuple, TypedDict

from nebula.broker.admin.event_archive import ArchivedPeriod
from nebula.broker.admin.partition_search import NotHere, SearchedPiece
from nebula.broker.admin.responses.jobs import JobRow
from nebula.broker.admin.tables import BadRequest
from nebula.broker.calls.declaration import CALL_NUMBER, LEADER_TERM, READ_ONLY, ReceiverChecks, peer_call
from nebula.broker.tiers.partition import PartitionTierStatus
from nebula.broker.upkeep.retention import Arrival, RetentionPlan
from nebula.cluster.access.acls import Rule
from nebula.levels import ELEVENTH
from nebula.model import NotLeading, Offset
from nebula.records.job_selection import JobSelection, ListedState, WaitingState
from nebula.storage import CorruptLog, NotLocal

PAGE_S = 2.0
"""How long a page waits for another node."""


class JobCounts(NamedTuple):
    """The jobs of one partition."""

    partition: int
    ready: int
    running: int
    delayed: int
    next_due_s: float | None


RecordForm = Literal["short", "decoded", "raw"]


class JobQuery(NamedTuple):
    """The jobs of a list."""

    group: str
    jobs: JobSelection
    form: RecordForm
    """The form of their records; `short` leaves them out."""


class JobPart(NamedTuple):
    """The jobs of one state in one partition."""

    state: ListedState
    topic: str
    topic_id: str
    partition: int
    commit: tuple[Offset, str] | None
    """The offset and metadata of a consumer group or, for dead letters, of their resends."""


class KeyTally(NamedTuple):
    """The keys of some jobs of one part."""

    keys: list[tuple[str | None, int, int]]
    """The name of each key, the number of its jobs, and the timestamp of its oldest."""
    omitted: int
    """The jobs of further keys, none of which has more than any of `keys`."""
    next: int | None
    """The position at which more jobs may follow."""


class PartitionDiscard(NamedTuple):
    """The jobs to discard in one partition of a queue."""

    group: str
    jobs: JobSelection
    states: list[WaitingState]
    topic: str
    topic_id: str
    partition: int
    ranges: list[tuple[Offset, Offset]]
    """The offsets to search, in order."""
    splits: int
    """The spans that the earlier steps of a preview would add to the state."""


class DiscardStep(NamedTuple):
    """The result of one step of a `PartitionDiscard`."""

    jobs: int
    ranges: list[tuple[Offset, Offset]]
    """The offsets among which these jobs are."""
    rest: list[tuple[Offset, Offset]]
    """The ranges that are left for the next step."""
    splits: int
    is_full: bool
    """Whether the state has no space for the next job."""


class LocalTransactions(TypedDict):
    """One node's open transactions. Each row begins with the transaction's age in seconds."""

    coordinated: list[tuple[float, int, str, str, float]]
    """Age, producer ID, transactional ID, state and timeout."""
    held: list[tuple[float, int, str, int]]
    """Age, producer ID, topic and partition."""


@peer_call("past", READ_ONLY, timeout_s=5.0)
def read_event_archive(since_ms: int, until_ms: int, /) -> ArchivedPeriod:
    """The receiver's events of a period, and the partitions that it led at the start."""


@peer_call("span", READ_ONLY, NotHere, CorruptLog, NotLocal)
def find_time_range(topic: str, partition: int, from_ms: int, to_ms: int, /) -> tuple[Offset, Offset, int]:
    """The first and the end offset of a time range, and the average size of a record in bytes."""


@peer_call("look", READ_ONLY, NotHere, BadRequest)
def search_records(
    topic: str, partition: int, low: Offset, high: Offset, wanted: Mapping[str, Any], is_whole: bool, /
) -> SearchedPiece:
    """Search one piece of a partition, from the offset `low` on."""


@peer_call("needed", READ_ONLY, timeout_s=PAGE_S)
def list_used_acls() -> list[Rule] | None:
    """The ACLs that have decided a request on the receiver since its start; null if they are too many."""


@peer_call("tier_status", READ_ONLY, timeout_s=PAGE_S)
def get_tier_status(topic: str, /) -> list[PartitionTierStatus]:
    """The tiered partitions that the receiver leads, of one topic or, for an empty name, of all."""


@peer_call("transactions", READ_ONLY, timeout_s=PAGE_S)
def list_open_transactions() -> LocalTransactions:
    """The open transactions that the receiver coordinates, and those in the partitions that it leads."""


@peer_call("queue", READ_ONLY, timeout_s=PAGE_S)
def count_jobs(group: str, topic: str, topic_id: str, partitions: list[int], /) -> tuple[list[JobCounts], int]:
    """A share group's jobs in each of these partitions that the receiver leads, and the number that were given up."""


@peer_call("queue_limits", READ_ONLY, timeout_s=PAGE_S)
def describe_queue_limits(group: str, /) -> list[str]:
    """The limits that hold back a share group's jobs in the partitions that the receiver leads."""


@peer_call("read_keyed_jobs", READ_ONLY, NotHere, NotLeading, timeout_s=6.0)
def read_jobs(query: JobQuery, part: JobPart, start: int, count: int, /) -> tuple[list[JobRow], int | None]:
    """Up to `count` jobs in a partition that the receiver leads, and the position at which more may follow."""


@peer_call("count_job_keys", READ_ONLY, NotHere, NotLeading, timeout_s=6.0)
def count_job_keys(query: JobQuery, part: JobPart, start: int, seconds: float, /) -> KeyTally:
    """The keys of the jobs that the receiver reads within some seconds, in a partition that it leads."""


@peer_call("discard_jobs", LEADER_TERM, NotHere, NotLeading)
def discard_jobs(request: PartitionDiscard, execute: bool, /) -> DiscardStep:
    """Count or discard the first selected jobs that wait in a queue's partition, which the receiver leads."""


class TopicReplicas(NamedTuple):
    """One node's replicas of a topic."""

    arrivals: list[Arrival]
    bytes: int


class PartitionPlan(NamedTuple):
    """What a retention check would do to a partition now."""

    partition: int
    plan: RetentionPlan | None
    """None if the leader knows too little about the groups or the bucket."""
    oldest_ms: int | None
    """See `ReplicaCheck.oldest_ms`."""


@peer_call("topic_replicas", READ_ONLY, since=ELEVENTH, timeout_s=1.0)
def describe_replicas(topic: str, configs: dict[str, str], /) -> TopicReplicas:
    """The size of the receiver's replicas, and their records that are old by these configs."""


@peer_call("plan_retention", READ_ONLY, since=ELEVENTH, timeout_s=2.0)
def plan_retention(
    topic: str, configs: dict[str, str], arrivals: list[Arrival], without: list[str], /
) -> list[PartitionPlan]:
    """The plans for the partitions that the receiver leads, with these configs and without these groups."""


@peer_call("relay", ReceiverChecks("the producer's epoch and sequence number"), timeout_s=5.0)
def forward_kafka_request(frame: str, principal: str, host: str, /) -> str:
    """Execute a Kafka request for a user of the HTTP API or of the console.
    The request and the response are in base64."""


@peer_call("relay_in_term", LEADER_TERM, timeout_s=5.0)
def forward_coordinator_request(frame: str, principal: str, host: str, /) -> str:
    """Execute a Kafka request that changes a group or takes over a transactional ID, as its coordinator."""


@peer_call("errand", READ_ONLY, BadRequest)
def run_console_request(api: str, body: Mapping[str, Any], principal: str, host: str, /) -> Any:
    """Execute an OffsetFetch request in JSON for a console user."""


@peer_call("yield", CALL_NUMBER)
def transfer_leaderships() -> object:
    """Transfer all of the receiver's leaderships."""
