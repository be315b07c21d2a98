"""Random bodies of any message at any version.
They are made from the schemas, so a new message is tested without more work."""

import random
from collections.abc import Iterator
from typing import Any

from nebula import wire
from nebula.wire import LOWEST
from nebula.wire.encoding import _default
from nebula.wire.schema_parser import Field

BITS = {"int8": 7, "int16": 15, "uint16": 16, "int32": 31, "int64": 63}
OWN_TAGS = 10_000
"""From here on tags are Nebula's own. The oracles do not know them."""
ROUNDS = 12
"""Bodies tried of each message and version."""
Message = tuple[str, int, int]
"""(direction, API key, version)"""


def served() -> Iterator[Message]:
    """Every message of every version that is answered."""
    for api_key, (low, high) in wire.SERVED.items():
        for version in range(LOWEST.get(api_key, low), high + 1):
            yield "request", api_key, version
            yield "response", api_key, version


def random_body(rng: random.Random, message: Message) -> dict[str, Any]:
    direction, api_key, version = message
    return struct_of(rng, wire.SCHEMAS[direction, api_key].fields, version)


def struct_of(rng: random.Random, fields: list[Field], version: int) -> dict[str, Any]:
    """A random struct. A tagged value that equals its default is left out, for it is not sent."""
    values = {f.name: (f, value(rng, f, version)) for f in fields if f.present(version) and (f.tag or 0) < OWN_TAGS}
    return {name: v for name, (f, v) in values.items() if f.tag is None or (v is not None and v != _default(f))}


def value(rng: random.Random, field: Field, version: int) -> Any:
    """A random value of the field, null where it may be."""
    if field.may_be_null(version) and rng.random() < 0.3:
        return None
    if field.type == "{}":
        return struct_of(rng, field.fields, version)
    if field.type.endswith("[]"):
        inner = Field(field.name, field.type[:-2] or "{}", fields=field.fields)
        return [value(rng, inner, version) for _ in range(rng.randrange(3))]
    if field.type in BITS:
        return number(rng, field)
    factories = {
        "bool": lambda: rng.random() < 0.5,
        "float64": rng.random,
        "string": lambda: "ab\N{LATIN SMALL LETTER E WITH ACUTE}" * rng.choice([0, 1, 60]),
        "uuid": lambda: rng.randbytes(16),
        "bytes": lambda: rng.randbytes(rng.choice([0, 3, 2000])),
        "records": lambda: rng.randbytes(rng.choice([0, 3, 2000])),
    }
    return factories[field.type]()


def number(rng: random.Random, field: Field) -> int:
    """A value that the oracles take too: kio knows error codes by name, and durations as such."""
    if "error_code" in field.name:
        return rng.choice([0, 1, 2, 3])
    return rng.getrandbits(31) if field.name.endswith("_ms") else rng.choice([0, 1, rng.getrandbits(BITS[field.type])])


def encoded(message: Message, body: dict[str, Any]) -> bytes:
    """Our bytes of the message, without its header."""
    out: list[Any] = []
    wire._codec(*message).encode(out, body)
    return b"".join(out)


def decoded(message: Message, raw: bytes) -> tuple[dict[str, Any], int]:
    """Return the decoded message and its length in bytes."""
    body, end = wire._codec(*message).decode(memoryview(raw), 0, [10_000])
    return body, end
