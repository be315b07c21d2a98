"""The health of partitions and the lag of groups, as `topic`, `explain`, `doctor` and `group lag` show them.

Both come from the nodes' reports, so that the commands agree with the console and the HTTP API.
Kafka's APIs are the fallback: for Apache Kafka, and for a user who may not read the reports.
"""

import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING
from urllib.parse import quote

import click

from nebula.cli.terminal import TERMINAL
from nebula.operations import report_paths
from nebula.operations.nodes import list_nodes
from nebula.operations.reports import fetch_report, fetch_report_rows

if TYPE_CHECKING:
    from nebula.broker.admin.responses.groups import GroupResponse
    from nebula.client import Lag, NebulaClient, PartitionInfo, TopicInfo

MAX_NAMED = 10
"""Partitions that a message names."""
RECHECK_S = 1.6
"""The time after which the nodes' reports are renewed. A follower may lag briefly, so it must still do so then."""


def out_of_sync(partition: PartitionInfo) -> list[int]:
    """The nodes whose replicas are not in sync."""
    return [node for node in partition.replicas if node not in partition.in_step]


def is_healthy(partition: PartitionInfo) -> bool:
    return partition.leader >= 0 and not out_of_sync(partition)


def note_missing_offsets(topic: str, partitions: Iterable[PartitionInfo]) -> None:
    """Name the partitions whose offsets are unknown."""
    names = [f"{topic}-{each.partition}" for each in partitions if min(each.low, each.high) < 0]
    if names:
        more = f" and {len(names) - MAX_NAMED:,} more" if len(names) > MAX_NAMED else ""
        click.echo(f"left out: the offsets of {', '.join(names[:MAX_NAMED])}{more} (no leader has responded)", err=True)


def with_reported_isr(client: NebulaClient, topics: list[TopicInfo], names: Mapping[int, str]) -> list[TopicInfo]:
    """Remove from the ISR of each partition the replicas that the nodes do not count as in sync.

    The ISR in Nebula's metadata has every voter that runs, even one that is catching up,
    is being repaired or is cut off.

    :param names: the result of `node_names`.
    """
    with TERMINAL.leaving_out("which running replicas are not in sync"):
        if names and _apply_reported_isr(client, topics, names) != topics:
            time.sleep(RECHECK_S)
            return _apply_reported_isr(client, topics, names)
    return topics


def node_names(client: NebulaClient) -> dict[int, str]:
    """Return the names of the nodes by id. Empty for Apache Kafka, and if no node sends its report."""
    return {each.id: each.name for each in list_nodes(client, TERMINAL) if each.name != str(each.id)}


def _apply_reported_isr(client: NebulaClient, topics: list[TopicInfo], names: Mapping[int, str]) -> list[TopicInfo]:
    query = f"topic={quote(topics[0].name, safe='')}" if len(topics) == 1 else "internal=1"
    _at, rows = fetch_report_rows(client, report_paths.RAFT + f"?{query}")
    in_sync = {(row["topic"], row["partition"], row["term"]): row.get("in_sync") for row in rows}

    def narrowed(topic: str, each: PartitionInfo) -> PartitionInfo:
        nodes = in_sync.get((topic, each.partition, each.term))
        if nodes is None:  # a report on another term says nothing about this leader
            return each
        return each._replace(in_step=[node for node in each.in_step if names.get(node, str(node)) in nodes])

    return [topic._replace(partitions=[narrowed(topic.name, each) for each in topic.partitions]) for topic in topics]


def group_lag(client: NebulaClient, name: str) -> tuple[list[Lag], GroupResponse | None]:
    """Return a group's current lag by partition, and the nodes' report on the group,
    which is None if it is unavailable.

    :raises InvalidGroup: there is no such group.
    """
    from nebula.client import Lag
    from nebula.errors import ClientError

    report = None
    with suppress(ClientError):  # the client then computes the lag itself
        report = fetch_report(client, report_paths.GROUPS_PREFIX + f"{quote(name, safe='')}?current=1")
    if not report or not report.get("current"):
        return client.group_lag(name, seconds=True), report
    lags = []
    for row in report["partitions"]:
        committed, end, lag = (-1 if each is None else each for each in (row["committed"], row["end"], row["lag"]))
        committed = committed if lag >= 0 else -1
        lags.append(Lag(row["topic"], row["partition"], committed, end, lag, "", row["member"] or "", row["seconds"]))
    return lags, report


def total_lag(lags: list[Lag]) -> tuple[int | None, float | None]:
    """The records that a group has not consumed, and the age of the oldest in seconds; None for what is unknown."""
    known = [each for each in lags if each.lag >= 0]
    if (lags and not known) or any(each.lag < 0 and each.end < 0 for each in lags):  # no commit yet, or no leader
        return None, None
    ages = [each.seconds for each in known if each.lag]
    oldest = None if None in ages else round(max(filter(None, ages), default=0.0), 1)
    return sum(each.lag for each in known), oldest
