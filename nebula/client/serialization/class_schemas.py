"""Derives a JSON Schema or an Avro schema from a class, or from a union of classes: the event types of a topic.

Each record of a union names its class, so that a consumer never takes a new event type for one that it knows. Avro does
that by itself. In JSON, the name is the member `BRANCH_KEY`, as in a decoded record of Avro.
Protobuf needs a stable number for each field, which a class does not have.
"""

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import MISSING, fields, is_dataclass
from datetime import date, datetime, time, timedelta
from enum import Enum, Flag
from types import NoneType
from typing import Any
from uuid import UUID

from nebula.client.core.values import invalid_argument
from nebula.client.serialization.forms import RECORDS, Kind, ValueForm, form_of, unsupported
from nebula.client.serialization.instances import check_target
from nebula.client.serialization.model_schemas import DEFINITIONS, inlined
from nebula.client.serialization.models import json_bytes, json_default
from nebula.client.serialization.overlaps import check_readable, key_types
from nebula.client.serialization.pydantic_models import is_root_model
from nebula.errors.client import InvalidArgument
from nebula.records.branches import BRANCH_KEY

JSON_TYPES = {NoneType: "null", bool: "boolean", int: "integer", float: "number"}
JSON_FORMATS = {datetime: "date-time", date: "date", time: "time", timedelta: "duration", UUID: "uuid"}
AVRO_TYPES: dict[type, Any] = {
    NoneType: "null", bool: "boolean", int: "long", float: "double", bytes: "bytes",
    datetime: {"type": "long", "logicalType": "timestamp-micros"}, date: {"type": "int", "logicalType": "date"},
    UUID: {"type": "string", "logicalType": "uuid"},
}  # fmt: skip
"""All other scalars are strings. A Decimal is one too, because its class does not give a precision."""
EMPTY_CONTAINERS = list, tuple, set, frozenset, dict
"""The factories of defaults that are the same in each call."""


def members_of(hint: Any, kind: str | None) -> list[ValueForm]:
    """The classes that the argument `schema` of `serializer` stands for, sorted by name.

    :raises InvalidArgument: they cannot be the types of one subject, in a schema of this kind.
    """
    members = [each for each in form_of(hint).alternatives if each.cls is not NoneType] if check_target(hint) else []
    if not members or not all(each.kind in (*RECORDS, Kind.MESSAGE) and isinstance(each.cls, type) for each in members):
        expected = "its text, its JSON as a dict, a dataclass, a pydantic model, a generated Protobuf class, or a union"
        raise invalid_argument("schema", hint, f"{expected} of such classes")
    if members[0].kind is Kind.MESSAGE:
        if len({each.cls.DESCRIPTOR.file.name for each in members}) > 1 or kind not in (None, "protobuf"):
            raise InvalidArgument("generated Protobuf classes stand for their .proto file: take them from one file")
        return members
    if kind == "protobuf":
        raise InvalidArgument(
            "a Protobuf schema needs field numbers, which a dataclass or a model does not have: "
            "pass a .proto file's text or generated classes, or use kind='json' or kind='avro'"
        )
    for each in members if members[1:] else ():
        if each.kind is Kind.TYPED_DICT or is_root_model(each.cls):
            raise InvalidArgument(f"a value of {each} does not show its class: use a dataclass or a model with fields")
        if sum(other.cls.__name__ == each.cls.__name__ for other in members) > 1:
            raise InvalidArgument(
                f"a record names its class, and the union has two named {each.cls.__name__}: "
                "give each event type a class with a name of its own"
            )
    return sorted(members, key=lambda each: each.cls.__name__)


def union_writer(writers: Mapping[type, Callable[[Any], bytes]], adds_name: bool) -> Callable[[Any], bytes]:
    """Writes an instance of one of these classes, or a dict that names one, as a decoded record does.

    :param adds_name: the format does not name a value's class by itself.
    """
    by_name = {cls.__name__: write for cls, write in writers.items()}

    def write(value: Any) -> bytes:
        name = value.get(BRANCH_KEY) if isinstance(value, Mapping) else type(value).__name__
        if not isinstance(name, str) or name not in by_name:
            found = f"a {name}" if name else f"a dict without the key {BRANCH_KEY!r}"
            raise ValueError(f"value is {found}, and should be one of {', '.join(by_name)}")
        return by_name[name]({BRANCH_KEY: name} | json_default(value, by_alias=True) if adds_name else value)

    return write


def _defaults(form: ValueForm) -> dict[str, Any]:
    """The default of each field that has one, by the name under which it is written. MISSING if it varies."""
    if form.kind is Kind.TYPED_DICT:
        return dict.fromkeys(form.fields.keys() - form.required, MISSING)
    if is_dataclass(form.cls):
        found = {
            each.name: (each.default, each.default_factory)
            for each in fields(form.cls)
            if each.default is not MISSING or each.default_factory is not MISSING or not each.init
        }
    else:
        found = {
            each.serialization_alias or name: (MISSING if each.default_factory else each.default, each.default_factory)
            for name, each in form.cls.model_fields.items()
            if not each.is_required()
        }
    return {name: factory() if factory in EMPTY_CONTAINERS else value for name, (value, factory) in found.items()}


def _check_name(named: dict[str, ValueForm], form: ValueForm) -> bool:
    """Add a form under its class's name, and return whether it is new. :raises InvalidArgument: the name is taken."""
    known = named.get(form.cls.__name__)
    if known is not None and known.hint != form.hint:
        raise unsupported(form.hint, form.path, f"and a schema has only one type named {form.cls.__name__}: rename one")
    named[form.cls.__name__] = form
    return known is None


# JSON Schema.


def json_schema(members: list[ValueForm]) -> dict[str, Any]:
    """:raises InvalidArgument: a part of the classes has no form in JSON."""
    if not members[1:] and hasattr(members[0].cls, "model_json_schema"):
        return members[0].cls.model_json_schema(mode="serialization")  # type: ignore[no-any-return]
    builder = JsonSchemaBuilder()
    for each in members:
        check_readable(each, has_names=False)
    found = [builder.record(each) for each in members]
    schema = {"anyOf": list(map(_with_name, members, found, strict=True))} if members[1:] else found[0]
    return schema | ({"$defs": builder.definitions} if builder.definitions else {})


def _with_name(member: ValueForm, schema: dict[str, Any]) -> dict[str, Any]:
    """It is `readOnly` like a computed field, so that it stays optional for a class that was a subject's only one."""
    name = member.cls.__name__
    return schema | {
        "title": name,
        "properties": {BRANCH_KEY: {"const": name, "readOnly": True}} | schema.get("properties", {}),
        "required": [BRANCH_KEY, *schema.get("required", ())],
    }


class JsonSchemaBuilder:
    """Derives the parts of one schema. pydantic describes its own models."""

    def __init__(self) -> None:
        self.definitions: dict[str, Any] = {}
        self._named: dict[str, ValueForm] = {}
        self._within: list[ValueForm] = []

    def record(self, form: ValueForm) -> dict[str, Any]:
        if hasattr(form.cls, "model_json_schema"):
            schema = form.cls.model_json_schema(mode="serialization")
            definitions = schema.pop("$defs", {})
            for name, each in definitions.items():
                self._define(form, name, each)
            return inlined(schema, definitions)
        defaults = _defaults(form)
        return {
            "title": form.cls.__name__,
            "type": "object",
            "properties": {name: self._type(each) for name, each in form.fields.items()},
            "required": [name for name in form.fields if name not in defaults],
        }

    def _define(self, form: ValueForm, name: str, schema: Any) -> None:
        if self.definitions.setdefault(name, schema) != schema:
            raise unsupported(form.hint, form.path, f"and a schema has only one type named {name}: rename one")

    def _type(self, form: ValueForm) -> Any:
        match form.kind:
            case Kind.SCALAR if form.cls is bytes:
                raise unsupported(form.hint, form.path, "which JSON does not have: use kind='avro'")
            case Kind.SCALAR if form.cls in JSON_FORMATS:
                return {"type": "string", "format": JSON_FORMATS[form.cls]}
            case Kind.SCALAR:
                return {"type": JSON_TYPES.get(form.cls, "string")}
            case Kind.CHOICE if form.cls and issubclass(form.cls, Flag):
                return {"type": "integer"}
            case Kind.CHOICE:
                return {"enum": [written for written, _choice in form.written_choices]}
            case Kind.ITEMS:
                return {"type": "array", "items": self._type(form.parts[0])}
            case Kind.ROW:
                count = len(form.parts)
                return {"type": "array", "items": [*map(self._type, form.parts)], "minItems": count, "maxItems": count}
            case Kind.ENTRIES:
                return {"type": "object", "additionalProperties": self._type(form.parts[1])}
            case Kind.UNION if form not in self._within:  # an alias is not checked again within itself
                self._within.append(form)
                found = [self._type(each) for each in form.alternatives]
                self._within.pop()
                return {"anyOf": found} if found[1:] else found[0]
            case kind if kind in RECORDS and isinstance(form.cls, type):
                if _check_name(self._named, form):
                    self._define(form, form.cls.__name__, self.record(form))
                return {"$ref": DEFINITIONS + form.cls.__name__}
        return {}


# Avro.


def avro_schema(members: list[ValueForm]) -> Any:
    """:raises InvalidArgument: a part of the classes has no form in Avro."""
    builder = AvroSchemaBuilder()
    found = [builder.type(each) for each in members]
    return found if members[1:] else found[0]


class AvroSchemaBuilder:
    """Derives the parts of one schema, in which each named type is defined where it first occurs."""

    def __init__(self) -> None:
        self._named: dict[str, ValueForm] = {}
        self._within: list[ValueForm] = []
        """The unions around the present type, up to the nearest record."""

    def type(self, form: ValueForm, path: str = "value") -> Any:
        match form.kind:
            case Kind.SCALAR:
                return AVRO_TYPES.get(form.cls, "string")
            case Kind.CHOICE if form.cls is None and len(classes := set(map(type, form.choices))) == 1:
                return self.type(form_of(classes.pop()), path)
            case Kind.CHOICE if form.cls is not None and not issubclass(form.cls, Flag):
                symbols = [each.name for each in form.choices]
                is_new = _check_name(self._named, form)
                return {"type": "enum", "name": form.cls.__name__, "symbols": symbols} if is_new else form.cls.__name__
            case Kind.ITEMS:
                return {"type": "array", "items": self.type(form.parts[0], path)}
            case Kind.ENTRIES if key_types(form.parts[0]) == {True}:
                return {"type": "map", "values": self.type(form.parts[1], path)}
            case Kind.UNION if form not in self._within:
                return self._union(form, path)
            case Kind.DATACLASS | Kind.PYDANTIC if isinstance(form.cls, type) and not is_root_model(form.cls):
                return self._record(form) if _check_name(self._named, form) else form.cls.__name__
        name = "a type" if form.kind is Kind.OPAQUE else f"the type {form},"
        raise InvalidArgument(f"{path} has {name} from which no Avro type follows: use kind='json', or pass a schema")

    def _union(self, form: ValueForm, path: str) -> Any:
        self._within.append(form)
        found = [self.type(each, path) for each in sorted(form.alternatives, key=lambda each: each.cls is not NoneType)]
        self._within.pop()
        found = [each for at, each in enumerate(found) if each not in found[:at]]
        if len(set(map(_avro_name, found))) < len(found):
            raise unsupported(form.hint, path, "two of whose members have the same type in Avro: use kind='json'")
        return found if found[1:] else found[0]

    def _record(self, form: ValueForm) -> dict[str, Any]:
        outer, self._within = self._within, []
        defaults, members = _defaults(form), []
        for name in (each for each in form.fields if each in form.required):
            field = {"name": name, "type": self.type(form.fields[name], f"{form.cls.__name__}.{name}")}
            members.append(_with_default(field, defaults.get(name, MISSING)))
        self._within = outer
        return {"type": "record", "name": form.cls.__name__, "fields": members}


def _avro_name(schema: Any) -> Any:
    """What must differ between the members of a union."""
    return schema if isinstance(schema, str) else schema.get("name", schema["type"])


def _with_default(field: dict[str, Any], value: Any) -> dict[str, Any]:
    """Add a default that is a scalar or empty. Its type moves to the front of a union, where Avro expects it."""
    default: Any
    branches = field["type"] if isinstance(field["type"], list) else [field["type"]]
    if isinstance(value, Enum):
        wanted, default = type(value).__name__, value.name
    elif isinstance(value, EMPTY_CONTAINERS) and not value:
        wanted, default = ("map", {}) if isinstance(value, dict) else ("array", [])
    elif value is MISSING or isinstance(value, (*EMPTY_CONTAINERS, date, bytes)):
        return field
    else:
        wanted, default = AVRO_TYPES.get(type(value), "string"), MISSING
        with suppress(TypeError, ValueError):
            default = json.loads(json_bytes(value))
    for at, each in enumerate(branches):
        is_wanted = wanted in (each, _avro_name(each)) or (type(value) is int and branches == ["double"])
        if is_wanted and default is not MISSING and not (wanted == "string" and isinstance(default, dict | list)):
            moved = [each, *branches[:at], *branches[at + 1 :]]
            return field | {"type": moved if moved[1:] else each, "default": default}
    return field
