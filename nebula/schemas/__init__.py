"""Avro, JSON Schema and Protobuf schemas, and a registry that is compatible with Confluent's API and records.

    `store`        the state that the records of the topic `_schemas` describe
    `api`          the response to each request, and the records that it adds
    `subject_configs`    the fields of a config, and the modes
    `contracts`    metadata and rules of a schema
    `values`       keys and values of records, decoded by the schemas that they name
    `avro_schemas`, `json_schemas`, `protobuf_schemas`    each kind's parser, rules of compatibility and decoder
    `proto_text`, `proto_descriptors`    the text of a `.proto` file, and its descriptor
    `proto_imports`, `proto_compatibility`    the imports of a `.proto` file, and the comparison of two
    `comparison`   comparing types that contain themselves
    `__main__`     the process in which a node parses schemas and decodes values

Only the modules of the three kinds need the extra `schemas`, and `parsed` imports them on demand.

Parsing is lenient, because whatever another registry or an earlier release has stored must stay usable.
`ParsedSchema.validate` has the further checks for new schemas.
"""

import json
import re
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from importlib import import_module
from json.encoder import encode_basestring
from typing import Any, NamedTuple, Protocol

from nebula.errors.extras import install_hint
from nebula.model import NebulaError

KINDS = {"JSON": "json_schemas", "PROTOBUF": "protobuf_schemas", "AVRO": "avro_schemas"}
"""The module for each schema type, by its name in Confluent's registry."""
MAX_DEPTH = 200
"""The maximum nesting depth of JSON objects and arrays. The parsers recurse for each level."""


class RegistryRefusal(NebulaError):
    """A request is refused. `number` is Confluent's code for the reason, and begins with the HTTP status."""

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
    """The names and texts of the referenced schemas, each after its own dependencies."""


class ParsedSchema(Hashable, Protocol):
    """A parsed schema of any kind."""

    kind: str
    """A key of KINDS."""

    def stored(self, normalize: bool) -> str:
        """The text that a registry keeps."""

    def canonical(self, normalize: bool) -> str:
        """A text that is equal for all spellings of this schema.

        With `normalize`, insignificant order is ignored too.
        """

    def validate(self) -> None:
        """Apply the checks that only a new schema must pass. Stored and imported schemas are exempt.

        :raises ValueError: one fails.
        """

    def field_names(self) -> set[str]:
        """The names of the top-level fields."""

    def cannot_read(self, writer: Any) -> list[tuple[str, str]]:
        """The reasons why this schema cannot read all data of `writer`, as pairs of Confluent's error type and a
        message.
        """

    def type_name(self, payload: bytes) -> str:
        """The full name of the type that the bytes after a schema ID have; empty if the schema does not name one."""

    def decode(self, payload: bytes) -> Any:
        """Decode the bytes after a schema ID to dicts, lists and plain values.
        No value is rounded, and no byte is left over.

        It raises whatever its library raises.
        """


@lru_cache(maxsize=64)
def parsed(schema: SchemaText) -> ParsedSchema:
    """:raises RegistryRefusal: the schema is not valid, or the extra is not installed."""
    try:
        module = import_module(f"nebula.schemas.{KINDS[schema.kind]}")
    except ImportError as missing:
        text = f"{schema.kind} schemas need the package {missing.name}. Run: {install_hint('schemas')}"
        raise RegistryRefusal(50101, text) from None
    with refusing_invalid(schema.kind):
        found: ParsedSchema = module.parse(schema.text, schema.imports)
        found.canonical(False).encode()  # JSON can encode a lone surrogate, which no record can hold
    return found


@contextmanager
def refusing_invalid(kind: str) -> Iterator[None]:
    """Turn any error of a parser into the registry's refusal."""
    try:
        yield
    except Exception as error:  # the libraries raise arbitrary exception types for some invalid schemas
        reason = "it is nested too deeply" if isinstance(error, RecursionError) else str(error) or type(error).__name__
        raise RegistryRefusal(42201, f"Invalid schema of type {kind}: {reason[:2000]}") from None


def refuse_duplicates(what: str, names: Iterable[object]) -> None:
    """:raises ValueError: a name occurs twice. The message begins with `what`."""
    for name, count in Counter(names).items():
        if count > 1:
            raise ValueError(f"{what} {name} twice")


def read_json(text: str | bytes, parse_float: Callable[[str], Any] | None = None) -> Any:
    """Parse untrusted JSON. :raises ValueError: it is not JSON, or deeper than MAX_DEPTH."""

    def reject_constant(word: str) -> None:
        raise ValueError(f"{word} is not JSON")

    try:
        found = json.loads(text, parse_constant=reject_constant, parse_float=parse_float)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    level = [found]
    for _ in range(MAX_DEPTH):
        level = [part for each in level if isinstance(each, dict | list) for part in _children(each)]
        if not any(isinstance(each, dict | list) for each in level):
            return found
    raise ValueError("it is nested too deeply")


def _children(container: dict[str, Any] | list[Any]) -> Any:
    return container.values() if isinstance(container, dict) else container


def compact_json(value: object, sort: bool = False) -> str:
    """JSON without whitespace, as Confluent's registry writes it. :raises ValueError: a number is not finite."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), sort_keys=sort, allow_nan=False)


def jackson_json(value: Any, number: Callable[[Any], str] = str, sort: bool = False) -> str:
    """JSON as Java's Jackson writes it, to the byte: a GUID is a digest of this text.

    :param number: formats a float or a decimal.
    """
    if isinstance(value, dict):
        names = sorted(value) if sort else value
        return (
            "{" + ",".join([f"{jackson_json(name)}:{jackson_json(value[name], number, sort)}" for name in names]) + "}"
        )
    if isinstance(value, list):
        return "[" + ",".join([jackson_json(each, number, sort) for each in value]) + "]"
    if isinstance(value, str):
        text = encode_basestring(value)
        return re.sub(r"\\(?:u(....)|.)", _upper_case_escape, text) if "\\u" in text else text
    return json.dumps(value) if value is None or isinstance(value, int) else number(value)


def _upper_case_escape(found: re.Match[str]) -> str:
    return f"\\u{found[1].upper()}" if found[1] else found[0]
