"""The response types of /api/groups, /api/groups/NAME and /api/transactions."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict

from nebula.broker.http.console.responses.lists import PageNumbers
from nebula.broker.http.console.responses.topics import ConfigRow
from nebula.model import NodeName, Offset

LagTrend = Literal["rising", "falling", "steady"]


class LagForecast(TypedDict):
    """Where a group's lag goes."""

    trend: Annotated[LagTrend | None, "of the last minutes"]
    caught_up_in_s: Annotated[float | None, "when the group is up to date, if it goes on so"]


class GroupSummary(LagForecast):
    """The fields of a group that both its list row and its page have."""

    group: Annotated[str, "its name"]
    state: Annotated[str, "as Kafka names it: `Stable`, `Empty`, `PreparingRebalance` and others"]
    protocol: Annotated[
        str, "`classic` if its members assign the partitions; `consumer`, `share` or `streams` if the coordinator does"
    ]
    generation: Annotated[int, "how often its members shared the partitions"]
    topics: Annotated[list[str], "what it reads"]
    coordinator: Annotated[NodeName, "the node that takes care of it"]
    lag: Annotated[int | None, "records that it has not committed"]
    seconds: Annotated[float | None, "the age of the oldest of them"]
    trouble: Annotated[str | None, "what somebody should know of it"]


class ConsumerGroupRow(GroupSummary):
    """A consumer group."""

    members: Annotated[int, "how many it has"]
    partitions: Annotated[int | None, "how many `lag` is the sum of"]


class GroupsResponse(PageNumbers):
    """The consumer groups that you may see."""

    rows: Annotated[list[ConsumerGroupRow], "by name, unless `sort` says otherwise"]
    incomplete: Annotated[str | None, "why there may be more groups than these; null: these are all"]


class MemberReads(TypedDict):
    """The partitions of one topic that a member reads."""

    topic: Annotated[str, "the topic"]
    partitions: Annotated[list[int], "their numbers"]


class MemberRow(TypedDict):
    """A member of a group."""

    member: Annotated[str, "its id"]
    client: Annotated[str, "the name that the client gave itself"]
    host: Annotated[str, "its address"]
    instance: Annotated[str | None, "its `group.instance.id`"]
    reads: Annotated[list[MemberReads], "its partitions"]
    lag: Annotated[int | None, "records that it is behind"]
    heard_s: Annotated[float, "the time since its last sign of life"]
    connected: Annotated[bool | None, "is its connection open?"]
    given_up_in_s: Annotated[float | None, "when the group goes on without it"]
    joining: Annotated[bool, "does it wait for a rebalance?"]
    epoch: Annotated[int | None, "the generation that it has reached; null where all reach it together"]


class GroupPartition(TypedDict):
    """A partition that a group reads."""

    topic: Annotated[str, "the topic"]
    partition: Annotated[int, "its number"]
    committed: Annotated[Offset | None, "where the group goes on"]
    end: Annotated[Offset | None, "the end of the partition"]
    lag: Annotated[int | None, "records between them"]
    seconds: Annotated[float | None, "the age of the oldest of them"]
    member: Annotated[str | None, "who reads it"]


class RebalanceRow(TypedDict):
    """A rebalance."""

    at: Annotated[float, "when it began"]
    seconds: Annotated[float | None, "how long it took; null while it goes on"]
    cause: Annotated[str, "a word for the cause"]
    text: Annotated[str, "the cause in words"]
    notes: Annotated[list[str], "what else happened meanwhile"]
    members: Annotated[int, "members before it"]
    members_after: Annotated[int | None, "and after it"]


class LagSeries(TypedDict):
    """The lag of the last hour, the newest value last; null where nobody measured it."""

    step_s: Annotated[int, "the time between two values"]
    lag: Annotated[list[int | None], "records"]


class QueueCounts(TypedDict):
    """Unfinished jobs of a share group."""

    ready: Annotated[int, "jobs that a member can acquire. Like lag, it includes transaction markers"]
    running: Annotated[int, "jobs that members have acquired"]
    delayed: Annotated[int, "jobs that were released with a delay that has not passed"]
    next_due_s: Annotated[float | None, "the time until the first delay ends"]


class QueuePartition(QueueCounts):
    """The jobs in one partition."""

    topic: Annotated[str, "the topic"]
    partition: Annotated[int, "its number"]


class QueueReport(QueueCounts):
    """The jobs of a share group."""

    given_up: Annotated[
        int, "jobs given up, as counted in memory by the current leaders: a lower bound after a failover"
    ]
    partitions: Annotated[list[QueuePartition], "the partitions that were counted, at most 500"]
    uncounted: Annotated[int, "partitions that are missing from the counts"]
    dead_letter_topic: Annotated[str | None, "the topic for jobs that are given up"]


class GroupResponse(GroupSummary):
    """A group with its members, lag and rebalances."""

    members: Annotated[list[MemberRow], "who reads for it"]
    partitions: Annotated[list[GroupPartition], "what it reads, or has committed"]
    rebalances: Annotated[list[RebalanceRow], "the newest first"]
    waits_for: Annotated[list[str], "members that a rebalance waits for"]
    waits_s: Annotated[float | None, "how long it does at most"]
    history: Annotated[LagSeries, "the lag of the last hour"]
    configs: Annotated[list[ConfigRow], "the configs that apply to its protocol"]
    queue: Annotated[QueueReport | None, "only for share groups, once the cluster is at level 5"]


class TransactionRow(TypedDict):
    """An open transaction."""

    transaction: Annotated[str, "its transactional id; its producer's number if no coordinator knows it"]
    producer: Annotated[int, "its producer's number"]
    state: Annotated[str, "as Kafka names it; `Hanging`: no coordinator will end it; `Unknown`: none has told of it"]
    open_s: Annotated[float, "for how long it has been open"]
    timeout_s: Annotated[float | None, "after how long it is aborted"]
    holds_up: Annotated[list[str], "up to 20 partitions in which readers of committed records wait for it"]
    groups: Annotated[list[str], "up to 20 groups that read their topics"]


class TransactionsResponse(PageNumbers):
    """The open transactions that you may see."""

    rows: Annotated[list[TransactionRow], "the oldest first, unless `sort` says otherwise"]
    incomplete: Annotated[str | None, "why there may be more than these; null: these are all"]
