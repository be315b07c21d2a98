"""Checks the bucket of tiered storage, adopts another one, and removes lost or deleted records from it."""

import json
import math
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from nebula.broker.admin.node_plans import NamedNode
from nebula.concurrency import map_concurrently
from nebula.errors.client import ClientError
from nebula.errors.words import format_count
from nebula.operations import report_paths
from nebula.operations.errors import OperationFailed
from nebula.operations.feedback import Feedback
from nebula.operations.nodes import list_nodes
from nebula.operations.reports import fetch_report, reports_by_node

if TYPE_CHECKING:
    from nebula.broker.tiers.partition import KeptRecords
    from nebula.client import NebulaClient

POLL_S = 0.5
LEADER_WAIT_S = 10.0
"""How long a purge waits for a leader that has not reported."""
MAX_NAMED_PARTITIONS = 5


@dataclass(frozen=True)
class NodeTierCheck:
    """The result of one node's check of its bucket."""

    node: NamedNode
    problems: Sequence[str]
    url: str | None = None
    """The node's bucket: empty if it has none, and None if the node could not be checked."""
    checked_partitions: int | None = None
    """The number of tiered partitions that the node leads."""
    tiered_partitions: int = 0
    """The number of tiered partitions in the cluster."""
    missing: Sequence[str] = ()
    """The partitions that lack objects."""
    unread_objects: int = 0
    """The number of objects whose footers the check has not reached."""


class PurgeResult(NamedTuple):
    remaining: list[KeptRecords]
    """The deleted records that are still in the bucket."""
    has_removed: bool


def check_tier(client: NebulaClient, timeout: float, feedback: Feedback) -> tuple[list[NodeTierCheck], list[str]]:
    """Let each node check its bucket. Return the nodes' results, and all problems of the cluster."""
    checks = _check_nodes(client, timeout, feedback, read_all=False)
    problems = [f"{check.node.name}: {problem}" for check in checks for problem in check.problems]
    if len({check.url for check in checks} - {None}) > 1:
        problems.append(
            "the nodes have different tiers, so nothing is uploaded. Start all of them with the same --tier"
        )
    return checks, problems or _unchecked_partitions(checks)


def adopt_bucket(
    client: NebulaClient, timeout: float, feedback: Feedback, *, accept_missing: bool = False
) -> tuple[str, list[str]]:
    """Make the nodes' bucket the cluster's. Return its URL, and the defects that `accept_missing` has accepted.

    :raises OperationFailed: the nodes have different buckets, or the bucket is not known to be complete.
    """
    checks = _check_nodes(client, timeout, feedback, read_all=True)
    checked = [check for check in checks if check.url is not None]
    defects = [f"{check.node.name} was {check.problems[0]}" for check in checks if check.url is None]
    if not checked:
        raise OperationFailed(defects[0])
    if len({check.url for check in checked}) > 1:
        buckets = ", ".join(f"{check.node.name} has {check.url or 'none'}" for check in checked)
        raise OperationFailed(f"the nodes do not have one bucket: {buckets}. Start all of them with the same --tier")
    if not any(check.tiered_partitions for check in checked):
        unused = "no topic uses tiered storage. The first one adopts the bucket by itself"
        raise OperationFailed("; ".join([*defects, unused]))
    url = checked[0].url or ""
    defects += _unchecked_partitions(checks) + _unusable_objects(checked, url)
    if defects and not accept_missing:
        raise OperationFailed(
            f"{'; '.join(defects)}. Check that {url} is right, and copy the objects to it. "
            "If they are lost, add --accept-missing"
        )
    client.order(checked[0].node.id, "tier-adopt", url, timeout=timeout)
    return url, defects


def _check_nodes(client: NebulaClient, timeout: float, feedback: Feedback, *, read_all: bool) -> list[NodeTierCheck]:
    """Check all nodes. With `read_all`, repeat a node's check as long as it reads more footers."""

    def check_node(node: NamedNode) -> NodeTierCheck:
        check, unread_before = _check_node(client, node, timeout), math.inf
        while read_all and 0 < check.unread_objects < unread_before and not check.missing:
            unread_before = check.unread_objects
            check = _check_node(client, node, timeout)
        return check

    checks = map_concurrently(check_node, list_nodes(client, feedback))
    if {check.url for check in checks} == {""}:
        raise OperationFailed("no node has a tier. Start the nodes with --tier s3://BUCKET/PREFIX")
    return checks


def _check_node(client: NebulaClient, node: NamedNode, timeout: float) -> NodeTierCheck:
    if not node.up:
        return NodeTierCheck(node, ["not checked: it is down"])
    try:
        report = fetch_report(client, report_paths.TIER_CHECK, node.id, timeout)
    except ClientError as error:
        return NodeTierCheck(node, [f"not checked: {error.text or error.what}"])
    if report is None:
        return NodeTierCheck(node, ["not checked: it is not Nebula"])
    return NodeTierCheck(
        node,
        report["problems"],
        url=report["url"],
        checked_partitions=len(report["partitions"]),
        tiered_partitions=report.get("tiered", 0),
        missing=report.get("missing", []),
        unread_objects=report.get("unread", 0),
    )


def _unchecked_partitions(checks: Sequence[NodeTierCheck]) -> list[str]:
    """Describe the tiered partitions that no leader has checked, if there are any."""
    count = max(check.tiered_partitions for check in checks) - sum(check.checked_partitions or 0 for check in checks)
    if count <= 0:
        return []
    return [f"{format_count(count, 'tiered partition')} could not be checked, for lack of a leader"]


def _unusable_objects(checks: Sequence[NodeTierCheck], url: str) -> list[str]:
    """Describe the objects that are missing or were not read, if there are any."""
    if missing := sorted(name for check in checks for name in check.missing):
        more = f" and {len(missing) - MAX_NAMED_PARTITIONS:,} more" if len(missing) > MAX_NAMED_PARTITIONS else ""
        return [f"objects of {', '.join(missing[:MAX_NAMED_PARTITIONS])}{more} are missing or unusable in {url}"]
    if unread := sum(check.unread_objects for check in checks):
        return [f"{format_count(unread, 'object')} could not be read"]
    return []


def skip_lost_records(
    client: NebulaClient, topic: str, partition: int, offset: int, timeout: float, *, dry_run: bool = False
) -> range:
    """Give up the missing or corrupt objects at an offset, and return their offsets.

    :raises OperationFailed: the partition's leader knows no such object.
    """
    leader = client.leader(topic, partition).id
    report = fetch_report(client, report_paths.TIER_TOPICS_PREFIX + topic, leader)
    rows = report.get("partitions", ()) if report else ()
    holes = [hole for row in rows if row["partition"] == partition for hole in row.get("holes", ())]
    lost = [range(first, end) for first, end, cause in holes if first <= offset < end and cause != "unreadable"]
    if not lost:
        raise OperationFailed(
            f"no missing or corrupt object is known at offset {offset} of {topic}-{partition}. Run `nebula tier check`"
        )
    if not dry_run:
        client.order(leader, "tier-skip", json.dumps([topic, partition, offset]), timeout=timeout)
    return lost[0]


def purge_deleted_records(
    client: NebulaClient, topic: str | None, timeout: float, feedback: Feedback, *, dry_run: bool = False
) -> PurgeResult:
    """End the grace period of a topic's deleted records, and wait until their objects are removed.

    :param topic: a name or an ID. None selects all topics.
    :raises OperationFailed: objects remain after the timeout, or a leader does not report.
    """
    started_at = complete_at = time.monotonic()
    purged_ids: set[str] = set()  # a deleted topic's name is removed before its objects
    while True:
        rows, is_complete = _kept_records(client, feedback)
        kept = [
            (node, row)
            for node, row in rows
            if topic in (None, row["topic"], row["topic_id"]) or row["topic_id"] in purged_ids
        ]
        if is_complete and (dry_run or not kept):
            return PurgeResult([row for _node, row in kept], has_removed=bool(purged_ids))
        if is_complete:
            complete_at = time.monotonic()
        if time.monotonic() > min(started_at + timeout, complete_at + LEADER_WAIT_S):
            reason = "some objects are still in the bucket" if is_complete else "some leaders have not reported"
            raise OperationFailed(f"{reason}. Run `nebula tier check`, and then this command again")
        if not dry_run:
            for node, topic_id in {(node, row["topic_id"]) for node, row in kept}:
                client.order(node, "tier-purge", topic_id)
                purged_ids.add(topic_id)
        time.sleep(POLL_S)


def _kept_records(client: NebulaClient, feedback: Feedback) -> tuple[list[tuple[int, KeptRecords]], bool]:
    """Return the deleted records with the nodes that list them, and whether all leaders have reported."""
    nodes = [node.id for node in list_nodes(client, feedback) if node.up]
    reports = reports_by_node(client, report_paths.TIER_KEPT, nodes, "the deleted records", feedback)
    if not reports:
        raise OperationFailed("no node of Nebula has responded")
    rows = [(node, row) for node, report in reports.items() for row in report["rows"]]
    is_complete = sum(each["listed"] for each in reports.values()) >= max(each["tiered"] for each in reports.values())
    return rows, is_complete
