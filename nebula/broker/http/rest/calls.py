"""The calls between nodes that the schema registry makes."""

from collections.abc import Mapping
from typing import Any

from nebula.broker.calls.declaration import LEADER_TERM, peer_call
from nebula.broker.kafka.calls import APPEND_ERRORS


@peer_call("schemas_change", LEADER_TERM, *APPEND_ERRORS)
def change_schema_registry(
    method: str, path: list[str], query: Mapping[str, Any], body: str, principal: str, host: str, /
) -> dict[str, Any]:
    """Execute a request that changes the registry, as the leader of `_schemas`.
    The result has its response or its refusal."""
