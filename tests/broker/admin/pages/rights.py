"""Fake users and ACLs for the console's tests, in the types of `nebula.broker.admin.responses`."""

import time
from typing import Any

from tests.broker.admin.pages.world import NASTY, Answer, listed

BEGAN = time.time() - 86_000
RULES = [
    ("billing", True, "read", "topic", "orders", False, True),
    ("billing", True, "read", "group", "billing", False, True), ("intern", False, "all", "topic", "payments", False,
        False), ("shop", True, "all", "topic", "shop.", True, True),
    ("warehouse", True, "write", "topic", "stock-levels", False, True),
    ("old-import", True, "write", "topic", NASTY, False, False),
]  # fmt: skip
DEEDS = {"all": "perform any operation on"}
USERS: list[Answer] = [
    {"user": "admin", "password": True, "super": True, "rights": 0, "quotas": {}},
    {"user": "billing", "password": True, "super": False, "rights": 2, "quotas": {"consumer_byte_rate": 5_000_000.0}},
    {"user": "shop", "password": False, "super": False, "rights": 1, "quotas": {}},
]
USERS = [row | {"authentication": "password" if row["password"] else "certificate"} for row in USERS]
OTHERS: list[Answer] = [{"for": "client id importer", "quotas": {"producer_byte_rate": 1_000_000.0}}]


def rule(user: str, allow: bool, do: str, kind: str, name: str, prefix: bool, used: bool | None) -> Answer:
    """A row of /api/rights."""
    right = f"{user} may {'' if allow else 'not '}{DEEDS.get(do, do)} {kind} {name}{'…' * prefix}"
    row = {"user": user, "allow": allow, "do": do, "kind": kind, "name": name, "prefix": prefix, "host": "*"}
    return {"right": right, **row, "used": used}


def answer(path: str, query: dict[str, str], is_open: bool) -> Answer:
    """Return the response of /api/rights, /api/users or /api/may."""
    if path == "users":
        return {"open": is_open, "other_quotas": OTHERS, **listed(USERS, query, "user")}
    rows = [rule(*fields) for fields in RULES]
    if path == "rights":
        wanted = [row for row in rows if not (row["used"] and query.get("unused"))]
        return {"open": is_open, "used_since": BEGAN, **listed(wanted, query, "right")}
    rule_row: Any = next(
        (row for row in rows if all(row[key] == query.get(key) for key in ("user", "do", "name"))), None
    )
    question = " ".join(query.get(key, "") for key in ("user", "do", "kind", "name"))
    reason = f"The deciding ACL: {rule_row['right']}." if rule_row else "No ACL allows it."
    may = bool(rule_row and rule_row["allow"])
    if rule_row:
        rule_row = {key: value for key, value in rule_row.items() if key != "used"}
    text = f"{query.get('user')} may {'' if may else 'not '}{question.partition(' ')[2]}."
    return {
        "at": time.time(),
        "allowed": may,
        "other_hosts": [],
        "text": text,
        "why": reason,
        "rule": rule_row,
        "command": f"nebula acl check {question}",
    }
