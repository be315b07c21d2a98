"""Extracts the outcome of each change from a request and its response, for the audit log.
Only names are logged, never values."""

import math
from collections import defaultdict
from collections.abc import Callable, Iterable
from enum import Enum
from typing import Any
from weakref import WeakKeyDictionary

from nebula.broker.kafka.apis.acls import ALLOW
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.rows import Rows
from nebula.broker.security.clients.audit import Audit
from nebula.cluster.access.acls import Operation, Resource
from nebula.records.letters import resend_group
from nebula.wire import errors

Change = tuple[str, int]
"""The name of the changed resource, and the Kafka error code."""
Changes = Callable[[Rows, Any, Any], Iterable[Change]]
"""Extracts the changes from the request body and the response body."""


class Unaudited(Enum):
    """Why an API has no line in the audit log."""

    READS = "It changes nothing."
    TRAFFIC = "It changes what applications change all the time: records, positions, memberships or transactions."
    BY_OPERATION = "The operation that it carries has a line of its own."


NAMES = {code: name for name, code in vars(errors).items() if isinstance(code, int)}


def changed_rows(rows: Rows, _asked: Any, response: Any) -> Iterable[Change]:
    """The resources named in the response rows, without topic IDs."""
    names = [name for name in rows.named if name != "topic_id"]
    return [(":".join(str(row[name]) for name in names), row["error_code"]) for row in response[rows.answered]]


def changed_partitions(rows: Rows, _asked: Any, response: Any) -> Iterable[Change]:
    """The partitions nested in the response rows."""
    topics = response[rows.answered]
    return [
        (f"{topic['name']}:{row['partition_index']}", row["error_code"])
        for topic in topics
        for row in topic["partitions"]
    ]


def _rule(asked: Any) -> str:
    """An ACL in words: "User:alice ALLOW READ TOPIC:orders"."""
    action, subject = (
        kind(number).name if number in kind._value2member_map_ else str(number)
        for kind, number in ((Operation, asked["operation"]), (Resource, asked["resource_type"]))
    )
    permission = "ALLOW" if asked["permission_type"] == ALLOW else "DENY"
    return f"{asked['principal']} {permission} {action} {subject}:{asked['resource_name']}"


def changed_quotas(_rows: Rows, _asked: Any, response: Any) -> Iterable[Change]:
    """The entities whose quotas were changed."""
    return [
        (
            ",".join(f"{part['entity_type']}={part['entity_name'] or '<default>'}" for part in row["entity"]),
            row["error_code"],
        )
        for row in response["entries"]
    ]


def added_rules(_rows: Rows, asked: Any, response: Any) -> Iterable[Change]:
    """The created ACLs, as text."""
    return [(_rule(rule), row["error_code"]) for rule, row in zip(asked["creations"], response["results"], strict=True)]


def removed_rules(_rows: Rows, _asked: Any, response: Any) -> Iterable[Change]:
    """The deleted ACLs, as text."""
    return [(_rule(rule), row["error_code"]) for row in response["filter_results"] for rule in row["matching_acls"]]


def made_token(_rows: Rows, _asked: Any, response: Any) -> Iterable[Change]:
    """The owner and ID of the created delegation token."""
    return [(f"{response['principal_name']}:{response.get('token_id', '')}", response["error_code"])]


def changed_token(_rows: Rows, _asked: Any, response: Any) -> Iterable[Change]:
    """The ID of the renewed or expired delegation token."""
    return [(response["token_id"], response["error_code"])]


def removed_node(_rows: Rows, asked: Any, response: Any) -> Iterable[Change]:
    """The ID of the unregistered node."""
    return [(str(asked["broker_id"]), response["error_code"])]


def _per_partition(
    prefix: str, response: Any, topics: Iterable[tuple[str, Iterable[Any]]], number: str = "partition_index"
) -> Iterable[Change]:
    """One change for each partition, or one for `prefix` if the whole request is refused."""
    if code := response.get("error_code"):
        return [(prefix.removesuffix(":"), code)]
    return [(f"{prefix}{topic}:{row[number]}", row["error_code"]) for topic, rows in topics for row in rows]


def changed_positions(_rows: Rows, asked: Any, response: Any) -> Iterable[Change]:
    """The partitions in which a group's position was set or deleted, as GROUP:TOPIC:PARTITION."""
    topics = (
        (each.get("name") or each.get("topic_name") or bytes(each["topic_id"]).hex(), each["partitions"])
        for each in response.get("topics") or response.get("responses") or ()
    )
    return _per_partition(f"{asked['group_id']}:", response, topics)


def deleted_share_positions(_rows: Rows, asked: Any, response: Any) -> Iterable[Change]:
    """The topics whose positions a share group has lost, as GROUP:TOPIC."""
    if code := response["error_code"]:
        return [(asked["group_id"], code)]
    return [(f"{asked['group_id']}:{row['topic_name']}", row["error_code"]) for row in response["responses"]]


def elected_leaders(_rows: Rows, _asked: Any, response: Any) -> Iterable[Change]:
    """The partitions that needed an election."""
    topics = ((each["topic"], each["partition_result"]) for each in response["replica_election_results"])
    changes = _per_partition("", response, topics, "partition_id")
    return [change for change in changes if change[1] != errors.ELECTION_NOT_NEEDED]


def written_markers(_rows: Rows, _asked: Any, response: Any) -> Iterable[Change]:
    """The transactions that an operator has ended, as PRODUCER:TOPIC:PARTITION."""
    for marker in response["markers"]:
        topics = ((each["name"], each["partitions"]) for each in marker["topics"])
        yield from _per_partition(f"{marker['producer_id']}:", marker, topics)


def updated_features(_rows: Rows, asked: Any, response: Any) -> Iterable[Change]:
    """The features with their new levels."""
    return [
        (f"{row['feature']}={row['max_version_level']}", response["error_code"]) for row in asked["feature_updates"]
    ]


def audit_changes(audit: Audit, caller: Caller, call: str, changes: Iterable[Change]) -> None:
    """Write a request's changes to the audit log, one line per error code."""
    outcomes: dict[int, list[str]] = defaultdict(list)
    for changed, code in changes:
        outcomes[code].append(changed)
    for code, names in outcomes.items():
        audit.changed(caller, call, names, NAMES.get(code, str(code)) if code else "")


class OffsetResets:
    """Tells the commits that may reset a group from those of its consumers.

    A tool commits without being a member, but so does a consumer that assigns its own partitions. So only the first of
    a series of such commits counts: that on a connection which has made none for the group within `SERIES_S`.
    """

    SERIES_S = 60.0
    MAX_SERIES = 10_000

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self._last: WeakKeyDictionary[object, dict[str, float]] = WeakKeyDictionary()

    def is_reset(self, body: Any, caller: Caller) -> bool:
        if body.get("generation_id_or_member_epoch", -1) >= 0:
            return False
        last, now = self._last.setdefault(caller.connection, {}), self._seconds()
        if len(last) >= self.MAX_SERIES:
            last.clear()
        before, last[body["group_id"]] = last.get(body["group_id"], -math.inf), now
        return now - before >= self.SERIES_S

    def is_resend(self, body: Any, caller: Caller) -> bool:
        """Whether a transaction's commit is the first of a resend of dead letters."""
        return body["group_id"].endswith(resend_group("")) and self.is_reset(body, caller)
