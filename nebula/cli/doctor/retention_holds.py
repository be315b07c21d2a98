"""Names the groups for which retention keeps records that the topic's limits would delete."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from shlex import quote
from typing import TYPE_CHECKING

from nebula.cli.doctor.findings import Finding
from nebula.cli.output import format_count, printable
from nebula.cluster.cleaning import RetentionConfig
from nebula.errors.client import ClientError
from nebula.operations import report_paths
from nebula.operations.reports import fetch_report

if TYPE_CHECKING:
    from nebula.broker.admin.responses.topics import TopicReader, TopicResponse
    from nebula.client import NebulaClient

MAX_LISTED = 5
"""The maximum number of groups that are named for a topic, and of topics that are checked for a full disk."""


def holding_groups(topic: TopicResponse, changes: Mapping[str, str]) -> list[tuple[str, int]]:
    """The groups whose unread records are beyond a limit of retention, each with its lag, the highest first.

    :param topic: the topic's report. Its sizes and lags are recent samples, so this is an estimate.
    :param changes: configs that the report may not have yet.
    """
    configs = {row["name"]: row["value"] for row in topic["configs"] if row["value"] is not None} | dict(changes)
    policy, partitions = RetentionConfig.of(configs), topic["partitions"]
    if not (policy.delete and policy.groups and policy.group_bytes):
        return []
    size, records = (sum(row[key] or 0 for row in partitions) for key in ("bytes", "records"))
    segments_bytes = policy.segments * int(configs["segment.bytes"]) if policy.segments >= 1 else -1
    limits = [each for each in (policy.bytes, segments_bytes) if each >= 0]
    exceeding = [row for row in partitions if limits and (row["bytes"] or 0) > min(limits)]

    def holds(reader: TopicReader) -> bool:
        is_too_old = 0 <= policy.ms < 1000 * (reader["seconds"] or 0)
        return is_too_old or (bool(exceeding) and (reader["lag"] or 0) * size > min(limits) * len(exceeding) * records)

    holding = [(reader["group"], reader["lag"]) for reader in topic["groups"] if reader["lag"] and holds(reader)]
    return sorted(holding, key=lambda row: (-row[1], row[0]))


def retention_hold(client: NebulaClient, topic: str, changes: Mapping[str, str] | None = None) -> Finding | None:
    """The groups that hold back a topic's retention, and the remedy. None if there is none, or no node reports it."""
    groups, report = [], None
    with suppress(ClientError):  # this user may lack the permission, and the command's own work is done
        report = fetch_report(client, report_paths.TOPIC + topic)
        groups = holding_groups(report, changes or {}) if report else []
    if not (report and groups):
        return None
    names = [f"{printable(name)} (lag of {format_count(lag, 'record')})" for name, lag in groups[:MAX_LISTED]]
    names += [f"{len(groups) - MAX_LISTED:,} more"] if len(groups) > MAX_LISTED else []
    text = f"Retention keeps the records of {topic} that these groups have not read: {', '.join(names)}."
    removal = f", or remove an unused group with `nebula group delete {quote(groups[0][0])}`"
    is_only_group = len(report["groups"]) == 1  # by default, a topic without a group keeps its records
    todo = (
        f"Let their consumers catch up{'' if is_only_group else removal}. "
        "To delete those records unread, set the topic's config nebula.retention.groups=false."
    )
    return Finding("warn", "group", None, text, printable(todo))


def largest_holds(client: NebulaClient) -> Iterator[Finding]:
    """The `retention_hold` of each of the largest topics."""
    with suppress(ClientError):
        report = fetch_report(client, report_paths.TOPICS + f"?sort=-bytes&rows={MAX_LISTED}")
        for row in report.get("rows", ()) if report else ():
            if row["lag"] and (finding := retention_hold(client, row["topic"])):
                yield finding
