"""The response types of /api/groups, /api/groups/NAME, /api/failures, /api/queues and /api/transactions."""

from typing import Annotated, Literal, TypedDict

from nebula.broker.admin.responses.lists import PageNumbers
from nebula.broker.admin.responses.topics import ConfigRow
from nebula.broker.health.monitoring.types import GroupPartition, LagForecast, LagSeries, MemberRow, RebalanceRow
from nebula.model import NodeName


class GroupSummary(LagForecast):
    """The fields of a group that both its list row and its page have."""

    group: Annotated[str, "the group id"]
    state: Annotated[str, "the Kafka group state, such as `Stable`, `Empty` or `PreparingRebalance`"]
    protocol: Annotated[
        str, "`classic` if its members assign the partitions; `consumer`, `share` or `streams` if the coordinator does"
    ]
    generation: Annotated[int, "the group's generation or epoch"]
    topics: Annotated[list[str], "the topics that it consumes"]
    topics_incomplete: Annotated[str | None, "why topics and their rows are left out. The totals include them"]
    coordinator: Annotated[NodeName, "the node that coordinates it"]
    lag: Annotated[int | None, "the lag in records"]
    seconds: Annotated[float | None, "the age of the oldest uncommitted record"]
    trouble: Annotated[str | None, "a problem that needs attention, if any"]
    held_up: Annotated[bool | None, "whether it has members, but a stalled offset or delayed jobs block a partition"]


class ConsumerGroupRow(GroupSummary):
    """A consumer group."""

    members: Annotated[int, "the number of members"]
    partitions: Annotated[int | None, "the number of partitions that `lag` covers"]
    dead_letters: Annotated[int | None, "its dead letters that are not resent, up to ten seconds ago"]
    paused: Annotated[bool, "whether it is a queue that is paused"]


class GroupsResponse(PageNumbers):
    """The consumer groups that you may see."""

    rows: Annotated[list[ConsumerGroupRow], "sorted by name, unless `sort` is given"]
    incomplete: Annotated[str | None, "why the list may be incomplete; null if it is complete"]


class QueueCounts(TypedDict):
    """Unfinished jobs of a share group."""

    ready: Annotated[int, "jobs that a member can acquire. Like lag, it includes transaction markers"]
    running: Annotated[int, "jobs that members have acquired"]
    delayed: Annotated[int, "jobs that were released with a delay that has not passed"]
    next_due_s: Annotated[float | None, "the time until the first delay ends"]


class QueuePartition(QueueCounts):
    """The jobs in one partition."""

    topic: Annotated[str, "the topic"]
    partition: Annotated[int, "the partition number"]


class QueueReport(QueueCounts):
    """The jobs of a share group."""

    given_up: Annotated[
        int, "jobs given up, as counted in memory by the current leaders: a lower bound after a failover"
    ]
    partitions: Annotated[list[QueuePartition], "the partitions that were counted, at most 500"]
    ready_is_exact: Annotated[bool, "false if the numbers of ready jobs are upper bounds, as above 1,000"]
    limits: Annotated[list[str], "the limits that hold back waiting jobs, as text; at most 10 for each node"]
    uncounted: Annotated[int, "partitions that are missing from the counts"]
    dead_letter_topic: Annotated[str | None, "the topic for jobs that are given up"]


class DeadLetterTopic(TypedDict):
    """A topic that holds dead letters of a group."""

    topic: Annotated[str, "the dead letter topic"]
    letters: Annotated[int, "the group's letters in it that are not resent"]


class DeadLetterError(DeadLetterTopic):
    """The dead letters of a group in one topic whose errors differ only in numbers other than status codes."""

    pattern: Annotated[
        str,
        "the error with `#` for each number; empty if the row stands for all other errors in the topic",
    ]
    error: Annotated[str, "the beginning of the newest letter's error; empty with an empty `pattern`"]
    filter: Annotated[str, "the `error` of /api/jobs/GROUP that selects them; empty if there is none"]
    newest_ms: Annotated[int, "the time of the newest letter, in milliseconds since 1970"]


class JobError(TypedDict):
    """The jobs in one state whose errors differ only in numbers other than status codes."""

    state: Annotated[Literal["retrying", "dead"], "the state of the jobs"]
    error: Annotated[str, "the beginning of a recent one of these errors"]
    filter: Annotated[str, "the parameter `error` that selects them; empty if the row stands for all other errors"]
    jobs: Annotated[int, "the number of jobs"]
    due: Annotated[int, "those of the retries that are due, and therefore count as ready jobs"]


class FailureNumbers(TypedDict):
    """The failures of a group."""

    dead_letters: Annotated[int, "its dead letters that are neither resent nor deleted, in all dead letter topics"]
    waiting_retries: Annotated[int | None, "its records that wait for another attempt; null if it reports no count"]
    topics: Annotated[list[DeadLetterTopic], "the topics that hold the letters, as far as you may see them"]


class GroupFailures(FailureNumbers):
    """The failures of a group, with their errors."""

    errors: Annotated[list[DeadLetterError], "the 20 most frequent errors, and then a row for each topic's others"]
    errors_incomplete: Annotated[str | None, "why `errors` do not add up to `dead_letters`; null if they do"]
    retry_errors: Annotated[list[JobError], "the 20 most frequent errors of retries, and then a row for the others"]
    retry_errors_incomplete: Annotated[str | None, "why those do not add up to `waiting_retries`; null if they do"]
    uncounted: Annotated[int, "partitions of dead letter topics whose letters may be missing from the counts"]


class FailureRow(FailureNumbers):
    """A group with dead letters or waiting retries."""

    group: Annotated[str, "the group id; empty for consumers without a group"]


class ExpiringTopic(TypedDict):
    """A dead letter topic that deletes its letters by the cluster's default retention."""

    topic: Annotated[str, "the dead letter topic"]
    retention_ms: Annotated[int, "the age at which its letters are deleted"]


class FailuresResponse(PageNumbers):
    """The groups that have dead letters or waiting retries."""

    rows: Annotated[list[FailureRow], "sorted by name, unless `sort` is given"]
    uncounted: Annotated[int, "partitions of dead letter topics whose letters may be missing from the counts"]
    expiring: Annotated[list[ExpiringTopic], "the dead letter topics without a `retention.ms` of their own"]


class QueueNotice(TypedDict):
    """A group whose jobs need attention."""

    group: Annotated[str, "the group id"]
    text: Annotated[str, "the rest of a sentence that begins with its name"]


class QueuesResponse(PageNumbers):
    """The groups that are paused, or have dead letters, waiting retries, or jobs and no worker."""

    rows: Annotated[list[QueueNotice], "queues without workers first, unless `sort` is given; up to ten seconds old"]


class RestrictionsRow(TypedDict):
    """The pause and the limits of a queue."""

    paused: Annotated[bool, "whether it is paused now"]
    paused_until_ms: Annotated[int | None, "the end of the pause, in milliseconds since 1970; null if it has none"]
    limits: Annotated[str, "its limits as text; empty without any"]
    fair: Annotated[bool, "whether the keys of its jobs take turns"]


class WorkerWaits(TypedDict):
    """The partitions of a consumer group that have a `retry_offset`."""

    sentences: Annotated[list[str], "for each: how many keys and records wait, and why, as far as its commit says so"]
    undescribed: Annotated[int, "those that are left out: beyond 20, or because their commits could not be read"]
    finished_is_exact: Annotated[bool, "false if their `finished` are upper bounds, which include transaction markers"]


class GroupResponse(GroupSummary):
    """A group with its members, lag and rebalances."""

    members: Annotated[list[MemberRow], "the active members"]
    partitions: Annotated[list[GroupPartition], "the partitions that it consumes or has offsets for"]
    current: Annotated[bool, "whether the lag was measured for this request; otherwise it is up to ten seconds old"]
    rebalances: Annotated[list[RebalanceRow], "newest first"]
    waits_for: Annotated[list[str], "members that a rebalance is waiting for"]
    waits_s: Annotated[float | None, "the maximum remaining wait"]
    history: Annotated[LagSeries, "the lag of the last hour"]
    configs: Annotated[list[ConfigRow], "those of its protocol; empty without `describe-configs`"]
    queue: Annotated[QueueReport | None, "only for share groups"]
    restrictions: Annotated[RestrictionsRow | None, "only for share groups"]
    failures: Annotated[GroupFailures | None, "its dead letters and waiting retries"]
    waiting: Annotated[WorkerWaits | None, "the keys that wait; not for share groups"]


class TransactionRow(TypedDict):
    """An open transaction."""

    transaction: Annotated[str, "its transactional id, or its producer id if no coordinator knows it"]
    producer: Annotated[int, "its producer id"]
    state: Annotated[
        str,
        "the Kafka transaction state. `Hanging`: no coordinator will end it. `Unknown`: no coordinator has reported it",
    ]
    open_s: Annotated[float, "how long it has been open"]
    timeout_s: Annotated[float | None, "its timeout"]
    holds_up: Annotated[list[str], "partitions in which it blocks read_committed consumers, at most 20"]
    groups: Annotated[list[str], "groups that consume those topics, at most 20"]


class TransactionsResponse(PageNumbers):
    """The open transactions that you may see."""

    rows: Annotated[list[TransactionRow], "oldest first, unless `sort` is given"]
    incomplete: Annotated[str | None, "why the list may be incomplete; null if it is complete"]
