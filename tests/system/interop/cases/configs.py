"""Configs: described and changed, most of it wrong in some way."""

from collections.abc import Iterator
from typing import Any

from tests.support.apis import Api
from tests.system.interop.cases.base import Case, topic

ACCEPTED: dict[str, str] = {
    "unknown operation": "mistakes",
}
SET, DELETE, APPEND, SUBTRACT = range(4)
TOPIC, BROKER = 2, 4
THROTTLED = "leader.replication.throttled.replicas"


def described(name: str, *keys: str, kind: int = TOPIC) -> dict[str, Any]:
    row = {"resource_type": kind, "resource_name": name, "configuration_keys": list(keys) or None}
    return {"resources": [row], "include_synonyms": True, "include_documentation": False}


def edits(name: str, *rows: tuple[str, int, str | None], kind: int = TOPIC, validate: bool = False) -> dict[str, Any]:
    configs = [{"name": config, "config_operation": op, "value": value} for config, op, value in rows]
    resource = {"resource_type": kind, "resource_name": name, "configs": configs}
    return {"resources": [resource], "validate_only": validate}


def whole(name: str, *rows: tuple[str, str | None], kind: int = TOPIC) -> dict[str, Any]:
    configs = [{"name": config, "value": value} for config, value in rows]
    return {"resources": [{"resource_type": kind, "resource_name": name, "configs": configs}], "validate_only": False}


def cases() -> Iterator[Case]:
    yield "configs: make", Api.CreateTopics, 5, topic("tuned")
    for version in (1, 2, 3, 4):
        yield f"describe nobody's v{version}", Api.DescribeConfigs, version, described("nobody")
    for name in ("", ".", "a/b"):
        yield f"describe {name!r}", Api.DescribeConfigs, 4, described(name)
    yield "describe another broker", Api.DescribeConfigs, 4, described("99", kind=BROKER)
    yield "describe broker x", Api.DescribeConfigs, 4, described("x", kind=BROKER)
    yield "describe an unknown type", Api.DescribeConfigs, 4, described("tuned", kind=77)
    yield from incremental_cases()
    yield from whole_cases()


def incremental_cases() -> Iterator[Case]:
    yield (
        "set",
        Api.IncrementalAlterConfigs,
        1,
        edits("tuned", ("retention.ms", SET, "1000"), ("segment.bytes", SET, "2097152")),
    )
    yield "set v0", Api.IncrementalAlterConfigs, 0, edits("tuned", ("retention.ms", SET, "2000"))
    yield "append", Api.IncrementalAlterConfigs, 1, edits("tuned", (THROTTLED, APPEND, "0:1"))
    yield "append again", Api.IncrementalAlterConfigs, 1, edits("tuned", (THROTTLED, APPEND, "0:1,0:2"))
    yield "subtract", Api.IncrementalAlterConfigs, 1, edits("tuned", (THROTTLED, SUBTRACT, "0:1"))
    yield "append to no list", Api.IncrementalAlterConfigs, 1, edits("tuned", ("retention.ms", APPEND, "1"))
    yield "delete", Api.IncrementalAlterConfigs, 1, edits("tuned", ("retention.ms", DELETE, None))
    yield "delete with a value", Api.IncrementalAlterConfigs, 1, edits("tuned", ("retention.ms", DELETE, "5"))
    yield "delete what is not set", Api.IncrementalAlterConfigs, 1, edits("tuned", ("retention.ms", DELETE, None))
    yield "delete what is not known", Api.IncrementalAlterConfigs, 1, edits("tuned", ("no.such", DELETE, None))
    yield "set null", Api.IncrementalAlterConfigs, 1, edits("tuned", ("retention.ms", SET, None))
    yield "append null", Api.IncrementalAlterConfigs, 1, edits("tuned", (THROTTLED, APPEND, None))
    yield "set an unknown config", Api.IncrementalAlterConfigs, 1, edits("tuned", ("no.such", SET, "1"))
    yield "set what cannot be", Api.IncrementalAlterConfigs, 1, edits("tuned", ("retention.ms", SET, "x"))
    yield "set below the bound", Api.IncrementalAlterConfigs, 1, edits("tuned", ("retention.ms", SET, "-2"))
    yield "set a wrong policy", Api.IncrementalAlterConfigs, 1, edits("tuned", ("cleanup.policy", SET, "forget"))
    yield "unknown operation", Api.IncrementalAlterConfigs, 1, edits("tuned", ("retention.ms", 9, "1"))
    yield (
        "the same config twice",
        Api.IncrementalAlterConfigs,
        1,
        edits("tuned", ("retention.ms", SET, "1"), ("retention.ms", DELETE, None)),
    )
    yield "set of nobody", Api.IncrementalAlterConfigs, 1, edits("nobody", ("retention.ms", SET, "1"))
    yield "set of no name", Api.IncrementalAlterConfigs, 1, edits("", ("retention.ms", SET, "1"))
    yield "validate a set", Api.IncrementalAlterConfigs, 1, edits("tuned", ("retention.ms", SET, "5"), validate=True)
    yield (
        "validate what cannot be",
        Api.IncrementalAlterConfigs,
        1,
        edits("tuned", ("retention.ms", SET, "x"), validate=True),
    )
    yield "nothing to change", Api.IncrementalAlterConfigs, 1, edits("tuned")
    least, max_lag = ("min.compaction.lag.ms", SET, "9"), ("max.compaction.lag.ms", SET, "8")
    yield "set lags that conflict", Api.IncrementalAlterConfigs, 1, edits("tuned", least, max_lag)
    yield "set the least lag", Api.IncrementalAlterConfigs, 1, edits("tuned", least)
    yield "set the most lag below it", Api.IncrementalAlterConfigs, 1, edits("tuned", max_lag)
    yield (
        "set the most lag to nothing",
        Api.IncrementalAlterConfigs,
        1,
        edits("tuned", ("max.compaction.lag.ms", SET, "0")),
    )
    yield (
        "forget the least lag",
        Api.IncrementalAlterConfigs,
        1,
        edits("tuned", ("min.compaction.lag.ms", DELETE, None)),
    )
    resource = edits("tuned", ("retention.ms", SET, "5"))["resources"]
    yield "a resource twice", Api.IncrementalAlterConfigs, 1, {"resources": resource * 2, "validate_only": False}
    yield "set of an unknown type", Api.IncrementalAlterConfigs, 1, edits("tuned", ("retention.ms", SET, "5"), kind=77)
    yield (
        "set of another broker",
        Api.IncrementalAlterConfigs,
        1,
        edits("99", ("log.retention.ms", SET, "5"), kind=BROKER),
    )
    yield (
        "set of the cluster",
        Api.IncrementalAlterConfigs,
        1,
        edits("", ("log.retention.ms", SET, "604800000"), kind=BROKER),
    )
    yield (
        "set no number of the cluster",
        Api.IncrementalAlterConfigs,
        1,
        edits("", ("log.retention.ms", SET, "x"), kind=BROKER),
    )
    yield (
        "delete of the cluster",
        Api.IncrementalAlterConfigs,
        1,
        edits("", ("log.retention.ms", DELETE, None), kind=BROKER),
    )
    backoff = "log.cleaner.backoff.ms"
    for name in ("", "1"):
        yield (
            f"set the cleaner's backoff of {name or 'all'}",
            Api.IncrementalAlterConfigs,
            1,
            edits(name, (backoff, SET, "16000"), kind=BROKER),
        )
        yield (
            f"set it below nothing for {name or 'all'}",
            Api.IncrementalAlterConfigs,
            1,
            edits(name, (backoff, SET, "-1"), kind=BROKER),
        )
        yield (
            f"take it away from {name or 'all'}",
            Api.IncrementalAlterConfigs,
            1,
            edits(name, (backoff, DELETE, None), kind=BROKER),
        )
        session = edits(name, ("group.min.session.timeout.ms", SET, "5000"), kind=BROKER)
        yield f"set the shortest session of {name or 'all'}", Api.IncrementalAlterConfigs, 1, session
    yield "set what is static", Api.IncrementalAlterConfigs, 1, edits("1", ("broker.id", SET, "7"), kind=BROKER)


def whole_cases() -> Iterator[Case]:
    for version in (0, 1, 2):
        yield f"replace v{version}", Api.AlterConfigs, version, whole("tuned", ("retention.ms", "3000"))
    yield "replace by nothing", Api.AlterConfigs, 2, whole("tuned")
    yield "replace by null", Api.AlterConfigs, 2, whole("tuned", ("retention.ms", None))
    yield "replace by an unknown config", Api.AlterConfigs, 2, whole("tuned", ("no.such", "1"))
    yield "replace by what cannot be", Api.AlterConfigs, 2, whole("tuned", ("retention.ms", "x"))
    yield "replace twice", Api.AlterConfigs, 2, whole("tuned", ("retention.ms", "1"), ("retention.ms", "2"))
    yield "replace of nobody", Api.AlterConfigs, 2, whole("nobody", ("retention.ms", "1"))
    yield "replace of no name", Api.AlterConfigs, 2, whole("", ("retention.ms", "1"))
    yield "replace of another broker", Api.AlterConfigs, 2, whole("99", ("log.retention.ms", "1"), kind=BROKER)
