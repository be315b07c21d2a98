"""Schemas of records: Avro, JSON Schema and Protobuf, and a registry of them that is Confluent's in its API and in its records.

    `store`     what the records of the topic `_schemas` say
    `api`       what each request is answered, and which records it adds
    `values`    keys and values of records, decoded by the schemas that they name
    `avro_schemas`, `json_schemas`, `protobuf_schemas`    each kind's parser, rules of compatibility and decoder
    `__main__`  the process in which a node lets these three work

Only these three need the extra `schemas`, and `parsed` imports them when they are needed.
"""

from __future__ import annotations

import json
from functools import lru_cache
from importlib import import_module
from typing import Any, NamedTuple, Protocol

from nebula.model import NebulaError

KINDS = {"JSON": "json_schemas", "PROTOBUF": "protobuf_schemas", "AVRO": "avro_schemas"}
"""As Confluent's registry names them, and their modules."""
MAX_DEPTH = 200
"""Objects and arrays within each other. The parsers call themselves for each."""


class RegistryRefusal(NebulaError):
    """A request is refused. `number` is Confluent's code for the reason, and begins with the status of HTTP."""

    code = "NEB-2501"

    def __init__(self, number: int, text: str) -> None:
        super().__init__(text)
        self.number = number
        self.status = int(str(number)[:3])


class UndecodableValue(NebulaError):
    """A key or value names a schema that is not known, or does not fit the one that it names."""

    code = "NEB-2502"


class SchemaText(NamedTuple):
    """A schema with all that is needed to parse it."""

    kind: str
    text: str
    imports: tuple[tuple[str, str], ...] = ()
    """Names and texts of the schemas that it refers to, each behind those that it needs itself."""


class ParsedSchema(Protocol):
    """A valid schema of any kind."""

    def stored(self, normalize: bool) -> str:
        """The text that a registry keeps."""

    def canonical(self, normalize: bool) -> str:
        """A text that is the same for all spellings of this schema; with `normalize` also for all orders that mean nothing."""

    def cannot_read(self, writer: Any) -> list[tuple[str, str]]:
        """Why a reader with this schema cannot read all that `writer`, of the same kind, allows: kinds of trouble, and sentences."""

    def decode(self, payload: bytes) -> Any:
        """What follows a schema's id in a record, as dicts, lists and plain values. It raises whatever its library raises."""


@lru_cache(maxsize=64)
def parsed(schema: SchemaText) -> ParsedSchema:
    """:raises RegistryRefusal: the schema is not valid, or the extra is not installed."""
    try:
        module = import_module(f"nebula.schemas.{KINDS[schema.kind]}")
    except ImportError as missing:
        text = f"{schema.kind} schemas need the package {missing.name}: pip install 'nebula[schemas]'"
        raise RegistryRefusal(50101, text) from None
    try:
        found: ParsedSchema = module.parse(schema.text, schema.imports)
        found.canonical(False).encode()  # JSON can spell half a letter, which no record can hold
    except Exception as wrong:  # for some faults the libraries raise whatever their code runs into
        why = "it is nested too deeply" if isinstance(wrong, RecursionError) else str(wrong) or type(wrong).__name__
        raise RegistryRefusal(42201, f"Invalid {schema.kind} schema: {why[:2000]}") from None
    return found


def read_json(text: str | bytes) -> Any:
    """JSON from a stranger. :raises ValueError: it is none, or deeper than MAX_DEPTH."""

    def no_number(word: str) -> None:
        raise ValueError(f"{word} is not JSON")

    try:
        found = json.loads(text, parse_constant=no_number)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    level = [found]
    for _ in range(MAX_DEPTH):
        level = [part for each in level if isinstance(each, dict | list) for part in _parts(each)]
        if not level:
            return found
    raise ValueError("it is nested too deeply")


def _parts(whole: dict[str, Any] | list[Any]) -> Any:
    return whole.values() if isinstance(whole, dict) else whole


def compact_json(value: object, sort: bool = False) -> str:
    """JSON without blanks, as Confluent's registry writes it. :raises ValueError: a number is endless."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), sort_keys=sort, allow_nan=False)
