"""How answers say what became of each change that a call was to make: for the audit log.

The table of calls (`calls.py`) says which of these functions fits a call. What a call was given is not written, only the names.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any

from nebula.broker.kafka.apis.acls import ALLOW
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.rows import Rows
from nebula.broker.process.audit import Audit
from nebula.cluster.access.acls import Operation, Resource
from nebula.wire import errors

Change = tuple[str, int]
"""What was to be changed, and Kafka's code for the outcome."""
Changes = Callable[[Rows, Any, Any], Iterable[Change]]
"""Finds the changes in the request's body and the answer's."""
NAMES = {code: name for name, code in vars(errors).items() if isinstance(code, int)}


def changed_rows(rows: Rows, _asked: Any, answer: Any) -> Iterable[Change]:
    """What the rows of the answer name; ids of topics are left out."""
    names = [name for name in rows.named if name != "topic_id"]
    return [(":".join(str(row[name]) for name in names), row["error_code"]) for row in answer[rows.answered]]


def changed_partitions(rows: Rows, _asked: Any, answer: Any) -> Iterable[Change]:
    """The partitions below the rows of the answer."""
    topics = answer[rows.answered]
    return [
        (f"{topic['name']}:{row['partition_index']}", row["error_code"])
        for topic in topics
        for row in topic["partitions"]
    ]


def _rule(asked: Any) -> str:
    """An ACL in words: "User:alice ALLOW READ TOPIC:orders"."""
    deed, thing = (
        kind(number).name if number in kind._value2member_map_ else str(number)
        for kind, number in ((Operation, asked["operation"]), (Resource, asked["resource_type"]))
    )
    permission = "ALLOW" if asked["permission_type"] == ALLOW else "DENY"
    return f"{asked['principal']} {permission} {deed} {thing}:{asked['resource_name']}"


def changed_quotas(_rows: Rows, _asked: Any, answer: Any) -> Iterable[Change]:
    """Whom a quota is for."""
    return [
        (
            ",".join(f"{part['entity_type']}={part['entity_name'] or '<default>'}" for part in row["entity"]),
            row["error_code"],
        )
        for row in answer["entries"]
    ]


def added_rules(_rows: Rows, asked: Any, answer: Any) -> Iterable[Change]:
    """ACLs, in words."""
    return [(_rule(rule), row["error_code"]) for rule, row in zip(asked["creations"], answer["results"], strict=True)]


def removed_rules(_rows: Rows, _asked: Any, answer: Any) -> Iterable[Change]:
    """ACLs, in words."""
    return [(_rule(rule), row["error_code"]) for row in answer["filter_results"] for rule in row["matching_acls"]]


def made_token(_rows: Rows, _asked: Any, answer: Any) -> Iterable[Change]:
    """A delegation token, and whose it is."""
    return [(f"{answer['principal_name']}:{answer.get('token_id', '')}", answer["error_code"])]


def changed_token(_rows: Rows, _asked: Any, answer: Any) -> Iterable[Change]:
    """A delegation token."""
    return [(answer["token_id"], answer["error_code"])]


def removed_node(_rows: Rows, asked: Any, answer: Any) -> Iterable[Change]:
    """A node's id."""
    return [(str(asked["broker_id"]), answer["error_code"])]


def tell_changes(audit: Audit, caller: Caller, call: str, changes: Iterable[Change]) -> None:
    """Tell the audit log what a call has changed: one line for each outcome."""
    outcomes: dict[int, list[str]] = defaultdict(list)
    for changed, code in changes:
        outcomes[code].append(changed)
    for code, names in outcomes.items():
        audit.changed(caller, call, names, NAMES.get(code, str(code)) if code else "")
