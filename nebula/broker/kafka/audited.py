"""How answers say what became of each change that a call was to make: for the audit log.

The table of calls (`calls.py`) says which of these functions fits a call. What a call was given is not written, only the names.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any

from twisted.internet.defer import Deferred

from nebula.broker.kafka.apis.acls import ALLOW
from nebula.broker.kafka.connection import Caller
from nebula.broker.process.audit import Audit
from nebula.cluster.access.acls import Operation, Resource
from nebula.wire import errors

Change = tuple[str, int]
"""What was to be changed, and Kafka's code for the outcome."""
Changes = Callable[[Any, Any], Iterable[Change]]
"""Finds the changes in the request's body and the answer's."""
NAMES = {code: name for name, code in vars(errors).items() if isinstance(code, int)}


def changed_rows(field: str, *named: str) -> Changes:
    """Changes that are rows of the answer, in its field `field`. The fields `named` of a row make its name."""
    return lambda _asked, answer: [
        (":".join(str(row[name]) for name in named), row["error_code"]) for row in answer[field]
    ]


def moved_partitions(_asked: Any, answer: Any) -> Iterable[Change]:
    """Partitions whose replicas are to be elsewhere."""
    return [
        (f"{topic['name']}:{row['partition_index']}", answer["error_code"] or row["error_code"])
        for topic in answer["responses"]
        for row in topic["partitions"]
    ]


def trimmed_partitions(_asked: Any, answer: Any) -> Iterable[Change]:
    """Partitions whose oldest records are to go."""
    return [
        (f"{topic['name']}:{row['partition_index']}", row["error_code"])
        for topic in answer["topics"]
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


def changed_quotas(_asked: Any, answer: Any) -> Iterable[Change]:
    """Whom a quota is for."""
    return [
        (
            ",".join(f"{part['entity_type']}={part['entity_name'] or '<default>'}" for part in row["entity"]),
            row["error_code"],
        )
        for row in answer["entries"]
    ]


def added_rules(asked: Any, answer: Any) -> Iterable[Change]:
    """ACLs, in words."""
    return [(_rule(rule), row["error_code"]) for rule, row in zip(asked["creations"], answer["results"], strict=True)]


def removed_rules(_asked: Any, answer: Any) -> Iterable[Change]:
    """ACLs, in words."""
    return [(_rule(rule), row["error_code"]) for row in answer["filter_results"] for rule in row["matching_acls"]]


def made_token(_asked: Any, answer: Any) -> Iterable[Change]:
    """A delegation token, and whose it is."""
    return [(f"{answer['principal_name']}:{answer.get('token_id', '')}", answer["error_code"])]


def changed_token(_asked: Any, answer: Any) -> Iterable[Change]:
    """A delegation token."""
    return [(answer["token_id"], answer["error_code"])]


def removed_node(asked: Any, answer: Any) -> Iterable[Change]:
    """A node's id."""
    return [(str(asked["broker_id"]), answer["error_code"])]


def audited(audit: Audit, name: str, changes: Changes, caller: Caller, asked: Any, outcome: Any) -> Any:
    """Tell the audit log what the call `name` has changed, once it is known. Returns `outcome` as it is."""
    if asked.get("validate_only"):
        return outcome
    if isinstance(outcome, Deferred):
        return outcome.addCallback(lambda answer: _tell(audit, name, changes, caller, asked, answer))
    return _tell(audit, name, changes, caller, asked, outcome)


def _tell(audit: Audit, name: str, changes: Changes, caller: Caller, asked: Any, answer: Any) -> Any:
    outcomes: dict[int, list[str]] = defaultdict(list)
    for changed, code in changes(asked, answer):
        outcomes[code].append(changed)
    for code, names in outcomes.items():
        audit.changed(caller, name, names, NAMES.get(code, str(code)) if code else "")
    return answer
