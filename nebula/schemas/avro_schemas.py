"""Avro: Apache's library parses and compares schemas, and fastavro decodes."""

from __future__ import annotations

import warnings
from collections.abc import Sequence
from functools import cached_property
from io import BytesIO
from typing import Any

import fastavro
from avro.compatibility import ReaderWriterCompatibilityChecker
from avro.name import Names
from avro.schema import RecordSchema, make_avsc_object

from nebula.schemas import compact_json, read_json

PRIMITIVE = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
NAMED = ("record", "error", "enum", "fixed")
FIRST = ("type", "name", "namespace", "doc", "fields", "symbols", "size", "items", "values", "default", "order")
"""The order in which Avro for Java writes attributes, and so Confluent's registry. Others follow."""
SENTENCES = {
    "reader_field_missing_default_value": "The reader has a field without a default that the writer lacks",
    "missing_enum_symbols": "The reader's enum lacks symbols, and has no default",
    "name_mismatch": "A type has another name, and no alias",
}


class IndexedRecord(RecordSchema):
    """The library makes this dict anew for each field that it compares, which takes seconds for a few thousand."""

    @cached_property
    def fields_dict(self) -> dict[str, Any]:
        return {each.name: each for each in self.fields}


class AvroSchema:
    def __init__(self, text: str, imports: Sequence[tuple[str, str]]) -> None:
        names = Names()
        # The library warns of unknown logical types, which the specification allows.
        with warnings.catch_warnings(action="ignore"):
            for each in dict.fromkeys(each for _name, each in imports):
                make_avsc_object(_spelt(read_json(each), "", False), names)
            self._json = read_json(text)
            self._schema = make_avsc_object(_spelt(self._json, "", False), names)
        for named in names.names.values():  # the library compares aliases with full names
            aliases: Any = named.props.get("aliases") or ()
            space = named.fullname.rpartition(".")[0]
            named.set_prop("aliases", [each if "." in each or not space else f"{space}.{each}" for each in aliases])
            if type(named) is RecordSchema:
                named.__class__ = IndexedRecord

    def canonical(self, normalize: bool) -> str:
        return compact_json(_spelt(self._json, "", normalize))

    stored = canonical

    def cannot_read(self, writer: AvroSchema) -> list[tuple[str, str]]:
        found = ReaderWriterCompatibilityChecker().get_compatibility(self._schema, writer._schema)
        kinds = list(dict.fromkeys(each.name for each in found.incompatibilities))
        places = ", ".join(sorted(found.locations - {"/"})) or "/"
        details = f"{'; '.join(sorted(found.messages))} (at {places})"
        return [(kind.upper(), f"{SENTENCES.get(kind, 'Types do not fit')}: {details}") for kind in kinds]

    @cached_property
    def definition(self) -> Any:
        """The schema as JSON, with the types that it refers to in their places."""
        return self._schema.to_json()

    @cached_property
    def for_fastavro(self) -> Any:
        """The schema as fastavro's readers take it."""
        return fastavro.parse_schema(_without_defaults(self.definition))

    def decode(self, payload: bytes) -> Any:
        if self._json == "bytes":  # Confluent's serializers write no length then
            return payload
        return fastavro.schemaless_reader(BytesIO(payload), self.for_fastavro, None)


parse = AvroSchema


def _spelt(schema: Any, space: str, sort: bool) -> Any:
    """A schema in one spelling, within the namespace `space`. `sort`: attributes of the user's own are sorted."""
    if isinstance(schema, list):
        return [_spelt(each, space, sort) for each in schema]
    if isinstance(schema, str):
        within, _, name = schema.rpartition(".")
        return name if within == space and name not in PRIMITIVE else schema
    if not isinstance(schema, dict) or not isinstance(schema.get("type"), str):
        raise ValueError(f"{compact_json(schema)[:100]} is no type")
    schema, kind = dict(schema), schema["type"]
    if kind in NAMED:
        if not isinstance(schema.get("name"), str):
            raise ValueError(f"a type {kind} has no name")
        within, dot, schema["name"] = schema["name"].rpartition(".")
        said = schema.pop("namespace", None)
        own = within if dot else space if said is None else said
        schema, space = schema | ({"namespace": own} if own != space else {}), own
    elif kind not in ("array", "map") and (len(schema) == 1 or kind not in PRIMITIVE):
        return _spelt(kind, space, sort)
    for part in {"array": ["items"], "map": ["values"]}.get(kind, []):
        schema[part] = _spelt(schema.get(part), space, sort)
    if kind in ("record", "error"):
        fields = schema.get("fields")
        if not isinstance(fields, list) or not all(isinstance(each, dict) and "name" in each for each in fields):
            raise ValueError(f"the record {schema['name']} needs a list of fields, each with a name")
        schema["fields"] = [
            {"name": each["name"]} | _ordered(each | {"type": _spelt(each.get("type"), space, sort)}, sort)
            for each in fields
        ]
    return _ordered(schema, sort)


def _ordered(attributes: dict[str, Any], sort: bool) -> dict[str, Any]:
    names = [*(name for name in FIRST if name in attributes), *(sorted(attributes) if sort else attributes)]
    return {name: attributes[name] for name in names}


def _without_defaults(schema: Any) -> Any:
    """A writer's defaults mean nothing to a reader, and fastavro refuses some that registries have taken."""
    if isinstance(schema, list):
        return [_without_defaults(each) for each in schema]
    if isinstance(schema, dict):
        return {name: _without_defaults(each) for name, each in schema.items() if name != "default"}
    return schema
