"""DescribeClientQuotas and AlterClientQuotas."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, gatherResults, succeed

from nebula.addresses import plain_address
from nebula.broker.control.change_refusals import ClusterChangeRefused, judged
from nebula.broker.kafka.refusals import refusal
from nebula.cluster.access.quotas import CLIENT, IP, USER, AlterQuotas, Entity, plain_entity, wrong
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.broker.kafka.broker import Caller, KafkaBroker
    from nebula.wire.bodies import security as bodies

EXACT, DEFAULT, ANY = 0, 1, 2
"""How a component of a filter fits: this name, the default, either."""


def describe_client_quotas(
    broker: KafkaBroker, body: bodies.DescribeClientQuotasRequest, version: int, caller: Caller
) -> bodies.DescribeClientQuotasAnswer:
    """The call: entities that have all components of the filter, and, if it is strict, no others."""
    wanted = {part["entity_type"]: part for part in body["components"]}
    if len(wanted) < len(body["components"]) or any(
        p["match_type"] not in (EXACT, DEFAULT, ANY) for p in wanted.values()
    ):
        text = "A filter names each kind of entity once, and matches a name, the default, or any."
        return {"error_code": errors.INVALID_REQUEST, "error_message": text, "entries": None}
    if strange := sorted(wanted.keys() - {USER, CLIENT, IP, ""}):
        text = f"Quotas are for user, client-id and ip, not for {strange[0]!r}."
        return {"error_code": errors.UNSUPPORTED_VERSION, "error_message": text, "entries": None}
    if "" in wanted or (IP in wanted and len(wanted) > 1):
        text = "A filter is for user and client-id, or for ip alone."
        return {"error_code": errors.INVALID_REQUEST, "error_message": text, "entries": None}

    names = dict(plain_entity(tuple((kind, part["match"]) for kind, part in wanted.items())))

    def fits(entity: Entity) -> bool:
        parts = dict(entity)
        if not wanted.keys() <= parts.keys() or (body["strict"] and wanted.keys() != parts.keys()):
            return False
        return all(
            part["match_type"] == ANY or parts[kind] == (names[kind] if part["match_type"] == EXACT else None)
            for kind, part in wanted.items()
        )

    rows: list[bodies.DescribeClientQuotasAnswerEntries] = [
        {
            "entity": [{"entity_type": kind, "entity_name": name} for kind, name in entity],
            "values": [{"key": key, "value": value} for key, value in sorted(values.items())],
        }
        for entity, values in broker.cluster.state.access.quotas.rows.items()
        if fits(entity)
    ]
    return {"error_code": 0, "error_message": None, "entries": rows}


def alter_client_quotas(
    broker: KafkaBroker, body: bodies.AlterClientQuotasRequest, version: int, caller: Caller
) -> Deferred[bodies.AlterClientQuotasAnswer]:
    """The call: each entity on its own."""
    waits = [_one(broker, entry, body["validate_only"]) for entry in body["entries"]]
    return gatherResults(waits).addCallback(lambda rows: {"throttle_time_ms": 0, "entries": rows})


def _no_address(command: AlterQuotas) -> str:
    """Why a new quota for an address would never count: no client comes from there; empty if one may."""
    for kind, name in command.entity:
        if kind == IP and name is not None and any(value is not None for _key, value in command.values):
            try:
                plain_address(name)
            except ValueError:
                return f"The name of an ip is an IP address, such as 192.0.2.1 or 2001:db8::1, not {name[:80]!r}."
    return ""


def _one(
    broker: KafkaBroker, entry: bodies.AlterClientQuotasRequestEntries, validate_only: bool
) -> Deferred[bodies.AlterClientQuotasAnswerEntries]:
    row: bodies.AlterClientQuotasAnswerEntries = {
        "error_code": 0, "error_message": None,
        "entity": [{"entity_type": p["entity_type"], "entity_name": p["entity_name"]} for p in entry["entity"]],
    }  # fmt: skip

    def refused(error: BaseException) -> bodies.AlterClientQuotasAnswerEntries:
        return {**row, **refusal(error)}

    entity = tuple(sorted(((p["entity_type"], p["entity_name"]) for p in entry["entity"]), key=lambda part: part[0]))
    command = AlterQuotas(entity, tuple((op["key"], None if op["remove"] else op["value"]) for op in entry["ops"]))
    problem = wrong(command) or _no_address(command)
    if problem:
        return succeed(refused(ClusterChangeRefused(problem)))
    if validate_only:
        return succeed(row)

    def done(_outcome: Any) -> bodies.AlterClientQuotasAnswerEntries:
        broker.quotas.look()
        return row

    return broker.cluster.submit(command).addCallback(judged).addCallbacks(done, lambda failure: refused(failure.value))
