"""Generates the manual's tables of APIs, versions and required ACLs:
``python -m nebula.broker.kafka.reference docs``."""

import re
import sys
from pathlib import Path

from nebula.broker.kafka.api_table import CALLS
from nebula.broker.kafka.request_checks import EachRow, RequiredAcl, ShownRows
from nebula.wire.differences import areas_of_api

HEAD = """# Required ACLs for each Kafka API

When authentication is enabled, each API requires the permissions in this table. [Authorization](permissions.md) shows how to grant
them. This page is generated from the code
(`python -m nebula.broker.kafka.reference docs`).

READ, WRITE, DELETE and ALTER each imply DESCRIBE. ALTER_CONFIGS implies DESCRIBE_CONFIGS.
A queue's worker needs no ACL for its retry topic or for `dlq.GROUP`.

| API | Required permission |
|---|---|
"""  # noqa: E501


def describe_acl(acl: RequiredAcl) -> str:
    """Describe a required ACL in words."""
    resource_name = acl.resource.name.lower().replace("_", " ")
    either = " or the cluster" if isinstance(acl, EachRow | ShownRows) and acl.or_cluster else ""
    return f"{acl.operation.name} on the {resource_name}{either}"


def acls_page() -> str:
    rows = []
    for call in sorted(CALLS.values(), key=lambda call: call.kafka_name):
        acls = dict.fromkeys(map(describe_acl, call.needs))
        rows.append(f"| {call.kafka_name} | {call.acl_summary or ', '.join(acls) or 'none'} |\n")
    return HEAD + "".join(rows)


def with_calls(page: str) -> str:
    """Return the page with the table of APIs inserted between its two markers."""
    rows = "".join(
        f"| {number} | {call.kafka_name} | {call.versions[0]}-{call.versions[1]} | "
        f"{', '.join(areas_of_api(call.kafka_name))} |\n"
        for number, call in sorted(CALLS.items())
    )
    table = (
        "<!-- calls -->\n| Key | API | Versions | [Differences](differences.md) |\n|---|---|---|---|\n"
        f"{rows}<!-- end -->"
    )
    return re.sub(r"<!-- calls -->.*?<!-- end -->", lambda _: table, page, flags=re.DOTALL)


if __name__ == "__main__":
    _acls, _protocol = (Path(sys.argv[1], name) for name in ("required-acls.md", "protocol.md"))
    _acls.write_text(acls_page())
    _protocol.write_text(with_calls(_protocol.read_text()))
