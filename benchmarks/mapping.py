"""CPU time to write and read a program's classes, beside an earlier release:
the best of several alternating rounds, in µs.

    python benchmarks/mapping.py FOLDER [--rounds 5]

FOLDER has the source of the release, as from `git worktree add FOLDER COMMIT`.
Each round is a process, and needs no node.
"""

import argparse
import json
import os
import subprocess
import sys
import time
import timeit
from collections.abc import Callable, Iterator
from dataclasses import make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from importlib import import_module
from pathlib import Path
from typing import Any, TypedDict

import pydantic

CALLS, REPEATS = 10, 20
"""Short runs, so that one of them is not disturbed by other processes."""
Status = Enum("Status", {"NEW": "new", "PAID": "paid"})
LINE_AVRO = {
    "type": "record",
    "name": "Line",
    "fields": [{"name": "sku", "type": "string"}, {"name": "price", "type": "double"}],
}
FIELDS: dict[str, Any] = {
    "id": "long",
    "at": {"type": "long", "logicalType": "timestamp-micros"},
    "total": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
    "status": {"type": "enum", "name": "Status", "symbols": ["NEW", "PAID"]},
    "note": ["null", "string"],
    "lines": {"type": "array", "items": LINE_AVRO},
}
SCHEMAS = {
    "AVRO": json.dumps(
        {"type": "record", "name": "Order", "fields": [{"name": k, "type": v} for k, v in FIELDS.items()]}
    ),
    "PROTOBUF": """syntax = "proto3"; import "google/protobuf/timestamp.proto"; enum Status { NEW = 0; PAID = 1; }
        message Order { int64 id = 1; google.protobuf.Timestamp at = 2; string total = 3; Status status = 4; optional string note = 5;
        repeated Line lines = 6; } message Line { string sku = 1; double price = 2; }""",  # noqa: E501
}


def model(name: str, hints: dict[str, Any], **config: Any) -> Any:
    fields: dict[str, Any] = {key: (hint, ...) for key, hint in hints.items()}
    return pydantic.create_model(name, __config__=pydantic.ConfigDict(**config), **fields)


KINDS: dict[str, Callable[[str, dict[str, Any]], Any]] = {
    "dataclass": lambda name, hints: make_dataclass(name, hints.items()),
    "TypedDict": TypedDict,
    "model": model,
    "strict model": lambda name, hints: model(name, hints, strict=True),
    "pydantic dataclass": lambda name, hints: pydantic.dataclasses.dataclass(make_dataclass(name, hints.items())),
}


def calls(kind: str) -> Iterator[tuple[str, Callable[[], object]]]:
    from nebula.client import Message
    from nebula.client.core.records.building import encoded
    from nebula.client.serialization.serializers import decode
    from nebula.schemas import SchemaText, parsed

    line = KINDS[kind]("Line", {"sku": str, "price": float})
    hints = {"id": int, "at": datetime, "total": Decimal, "status": Status, "note": str | None, "lines": list[line]}
    cls = KINDS[kind]("Order", hints)
    lines = [line(sku="a", price=9.95)] * 3
    value = cls(
        id=7, at=datetime(2026, 1, 2, tzinfo=UTC), total=Decimal("29.85"), status=Status.PAID, note="gift", lines=lines
    )
    record = Message("orders", 0, 0, 0, None, encoded(value, "value"), ())
    yield "write JSON", lambda: encoded(value, "value")
    yield "read JSON", lambda: record.json(cls)
    for form, source in SCHEMAS.items():
        schema = parsed(text := SchemaText(form, source))
        write = import_module(f"nebula.client.serialization.{form.lower()}_writer").writer(schema, text, None)
        yield f"write {form}", lambda write=write: write(value)
        yield f"read {form}", lambda schema=schema, data=write(value): decode(record, "value", schema, data, cls)  # noqa: B008


def one_round() -> dict[str, float]:
    return {
        f"{kind}: {name}": min(timeit.repeat(call, timer=time.thread_time, number=CALLS, repeat=REPEATS)) / CALLS * 1e6
        for kind in KINDS
        for name, call in calls(kind)
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder")
    parser.add_argument("--rounds", type=int, default=5)
    given = parser.parse_args()
    rounds: dict[str, list[dict[str, float]]] = {given.folder: [], str(Path(__file__).resolve().parent.parent): []}
    for folder in list(rounds) * given.rounds:
        environ = {**os.environ, "PYTHONPATH": folder}
        rounds[folder].append(json.loads(subprocess.check_output([sys.executable, "-P", __file__, "-"], env=environ)))
    print(f"{'':36}{'release':>9}{'checkout':>9}{'ratio':>7}")
    for name in rounds[given.folder][0]:
        old, new = (min(each[name] for each in found) for found in rounds.values())
        print(f"{name:36}{old:9.1f}{new:9.1f}{new / old:7.2f}")


if __name__ == "__main__":
    print(json.dumps(one_round())) if sys.argv[1:] == ["-"] else main()
