"""Quotas: the rate limits of users, client IDs and addresses, with Kafka's semantics (KIP-13, 546, 612).

A quota belongs to an entity: a user, a client id, both together, or an address. In place of a name,
None stands for all that have no quota of their own. Of all quotas that match a client, the most specific one applies.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import takewhile
from typing import Any

from nebula.addresses import plain_if_address
from nebula.cluster.json_forms import from_json
from nebula.cluster.results import Result, refused_result

USER, CLIENT, IP = "user", "client-id", "ip"
PRODUCED, FETCHED, TIME = "producer_byte_rate", "consumer_byte_rate", "request_percentage"
MUTATIONS, CONNECTIONS = "controller_mutation_rate", "connection_creation_rate"
KEYS: Mapping[str, str] = {
    PRODUCED: "bytes produced per second, per node",
    FETCHED: "bytes fetched per second, per node",
    TIME: "percentage of a node's time",
    MUTATIONS: "partitions created or deleted per second",
    CONNECTIONS: "new connections per second, per node",
}
"""The quota keys, with their descriptions."""
MAX_ROWS = 10_000
"""The maximum number of entities with quotas. Every node holds them in memory, and every snapshot contains them."""

Entity = tuple[tuple[str, str | None], ...]
"""The type and the name of each component, sorted by type."""


@dataclass(frozen=True, slots=True)
class AlterQuotas:
    """Change the quotas of one entity. A value of None removes that quota."""

    entity: Entity
    values: tuple[tuple[str, float | None], ...]


def plain_entity(entity: Entity) -> Entity:
    """Normalize an entity, because an IPv6 address has several spellings."""
    return tuple((kind, plain_if_address(name) if kind == IP and name is not None else name) for kind, name in entity)


def quota_change_error(command: AlterQuotas) -> str:
    """The reason why a change is invalid; empty if it is valid."""
    kinds = [kind for kind, _name in command.entity]
    if kinds not in ([USER], [CLIENT], [CLIENT, USER], [IP]):
        return f"A quota applies to user, client-id, both, or ip, not to {', '.join(kinds) or 'an empty entity'}."
    known = [CONNECTIONS] if kinds == [IP] else [key for key in KEYS if key != CONNECTIONS]
    for key, value in command.values:
        if key not in known:
            return f"Unknown quota {key!r} for {' and '.join(kinds)}. Valid quotas: {', '.join(known)}."
        if value is not None and not (math.isfinite(value) and value > 0):
            return f"The quota {key} must be above 0, not {value:g}."
    return ""


class Quotas:
    """All quotas of the cluster, by entity."""

    def __init__(self) -> None:
        self.rows: dict[Entity, dict[str, float]] = {}
        """The quotas, in the order of their last change. A change replaces an entity's values, never modifies them."""

    def apply(self, command: AlterQuotas) -> Result:
        problem, entity = quota_change_error(command), plain_entity(command.entity)
        if not problem and entity not in self.rows and len(self.rows) >= MAX_ROWS:
            problem = f"The cluster already has quotas for the maximum of {MAX_ROWS} entities."
        if problem:
            return refused_result("InvalidQuota", problem)
        values = {**self.rows.get(entity, {}), **dict(command.values)}
        kept = {key: value for key, value in values.items() if value is not None}
        self.rows.pop(entity, None)
        if kept:
            self.rows[entity] = kept
        return {}

    def update_copy(self, copy: dict[Entity, dict[str, float]]) -> list[Entity]:
        """Bring a shallow copy of `rows` up to date, and return the entities whose quotas have changed."""
        newer = dict(takewhile(lambda row: copy.get(row[0]) is not row[1], reversed(self.rows.items())))
        changed = [entity for entity, values in newer.items() if copy.get(entity) != values]
        copy.update(newer)
        removed = [entity for entity in copy if entity not in self.rows] if len(copy) > len(self.rows) else []
        for entity in removed:
            del copy[entity]
        return changed + removed

    def find(self, key: str, user: str, client: str) -> tuple[float, Entity] | None:
        """A client's quota `key`, and the entity that shares it, such as all clients of one user.
        None if there is no quota."""
        for entity in (
            ((CLIENT, client), (USER, user)),
            ((CLIENT, None), (USER, user)),
            ((USER, user),),
            ((CLIENT, client), (USER, None)),
            ((CLIENT, None), (USER, None)),
            ((USER, None),),
            ((CLIENT, client),),
            ((CLIENT, None),),
        ):
            value = self.rows.get(entity, {}).get(key)
            if value is not None:
                return value, tuple((kind, client if kind == CLIENT else user) for kind, _name in entity)
        return None

    def of_address(self, address: str) -> float | None:
        """The connections per second that an address may open; None if it has no quota."""
        own = self.rows.get(((IP, plain_if_address(address)),), {}).get(CONNECTIONS)
        return own if own is not None else self.rows.get(((IP, None),), {}).get(CONNECTIONS)

    def to_json(self) -> Any:
        order = sorted(self.rows.items(), key=lambda row: [(kind, name or "", name is None) for kind, name in row[0]])
        return [[entity, sorted(values.items())] for entity, values in order]

    @classmethod
    def from_json(cls, rows: Any) -> Quotas:
        quotas = cls()
        for row in rows:
            quotas.apply(from_json(AlterQuotas, row))
        return quotas
