"""If a change is called backward compatible, generated values of the old schema can be read with the new one.

Each test generates a schema and changes one or two of its parts at random. The readers are fastavro, jsonschema and
Google's library, which share no code with the rules. The generators avoid the exceptions that the manual lists.
"""

import json
from collections.abc import Callable, Iterator
from copy import deepcopy
from io import BytesIO
from random import Random
from typing import Any

import fastavro
from google.protobuf.message_factory import GetMessageClass
from jsonschema import Draft7Validator, Draft202012Validator
from twisted.trial.unittest import SynchronousTestCase

from nebula.schemas import RegistryRefusal
from nebula.schemas.avro_schemas import NAMED
from nebula.schemas.values import is_repeated
from tests.schemas.for_fastavro import for_fastavro
from tests.schemas.test_kinds import LATEST, proto, schema

TIER = "full"

NAMES = "abc"


def containers(value: Any) -> Iterator[Any]:
    if isinstance(value, dict | list):
        yield value
        for item in value.values() if isinstance(value, dict) else value:
            yield from containers(item)


def crossed(rng: Random, one: Any, other: Any) -> Any:
    """A copy of `one` in which a part is removed, or replaced by or joined by a similar part of `other`."""
    changed = deepcopy(one)
    target = rng.choice(list(containers(changed)))
    donors = [container for container in containers(other) if type(container) is type(target) and container]
    if target and (rng.random() < 0.3 or not donors):
        del target[rng.choice(list(target) if isinstance(target, dict) else range(len(target)))]
    elif donors and isinstance(target, dict):
        target.update([rng.choice(list(rng.choice(donors).items()))])
    elif donors:
        target.insert(rng.randint(0, len(target)), rng.choice(rng.choice(donors)))
    return changed


# ── Avro ──


def avro_type(rng: Random, depth: int, names: list[str]) -> Any:
    kind = rng.choice(["plain"] * 3 + ["enum", "fixed", *(["record", "record", "union", "array", "map"] * bool(depth))])
    if kind == "plain":
        return rng.choice(["null", "boolean", "int", "long", "float", "double", "string", "bytes"])
    if kind == "union":
        return ["null", *(avro_type(rng, depth - 1, names) for _ in range(rng.randint(1, 2)))]
    if kind in ("array", "map"):
        return {"type": kind, "items" if kind == "array" else "values": avro_type(rng, depth - 1, names)}
    names.append(f"T{len(names)}")
    definition: dict[str, Any] = {"type": kind, "name": names[-1]}
    if kind == "enum":
        return (
            definition | {"symbols": ["A", *rng.sample("BCD", rng.randint(0, 2))]} | rng.choice([{}, {"default": "A"}])
        )
    if kind == "fixed":
        return definition | {"size": rng.randint(1, 2)}
    defaults = [{}, {}, {"default": None}, {"default": 1}, {"default": "A"}, {"default": []}]
    fields = [
        {"name": field_name, "type": avro_type(rng, depth - 1, names)}
        for field_name in rng.sample(NAMES, rng.randint(0, 3))
    ]
    return definition | {"fields": [field | (rng.choice(defaults) if rng.random() < 0.2 else {}) for field in fields]}


def avro_value(rng: Random, kind: Any, named_types: dict[str, Any]) -> Any:
    kind = named_types.get(kind, kind) if isinstance(kind, str) else kind
    if isinstance(kind, list):
        branch = rng.choice(kind)
        name = (branch["name"] if branch["type"] in NAMED else branch["type"]) if isinstance(branch, dict) else branch
        return name, avro_value(rng, branch, named_types)
    name = kind if isinstance(kind, str) else kind["type"]
    makers: dict[str, Callable[[], Any]] = {
        "record": lambda: {field["name"]: avro_value(rng, field["type"], named_types) for field in kind["fields"]},
        "array": lambda: [avro_value(rng, kind["items"], named_types)],
        "map": lambda: {"k": avro_value(rng, kind["values"], named_types)},
        "enum": lambda: rng.choice(kind["symbols"]),
        "fixed": lambda: bytes(kind["size"]),
    }
    plain = {"null": None, "boolean": True, "int": 7, "long": 1 << 40, "string": "s", "bytes": b"b"}
    return makers[name]() if name in makers else plain.get(name, 1.5)


# ── JSON Schema ──

JSON_VALUES = [None, True, 0, 1, 2, 3, 1.5, "", "a", "ab", "bbb"]


def json_schema(rng: Random, depth: int) -> Any:
    def inner() -> Any:
        return json_schema(rng, depth - 1) if depth > 0 and rng.random() < 0.8 else rng.choice([True, False, {}])

    def count() -> int:
        return rng.randint(0, 2)

    def names() -> list[str]:
        return rng.sample(NAMES, count())

    def several() -> list[Any]:
        return [inner() for _ in range(rng.randint(1, 3))]

    def properties() -> dict[str, Any]:
        return {name: {"$ref": "#"} if rng.random() < 0.1 else inner() for name in names()}

    keywords: dict[str, dict[str, Callable[[], Any]]] = {
        "string": {"minLength": count, "maxLength": count, "pattern": lambda: rng.choice(NAMES)},
        "number": {"minimum": count, "exclusiveMaximum": count, "multipleOf": lambda: rng.choice([0.5, 1, 2])},
        "integer": {"maximum": count, "enum": lambda: rng.sample(JSON_VALUES, 3), "const": count},
        "array": {
            "items": inner,
            "prefixItems": several,
            "unevaluatedItems": inner,
            "contains": inner,
            "minItems": count,
            "uniqueItems": lambda: True,
        },
        "object": {
            "properties": properties,
            "additionalProperties": inner,
            "unevaluatedProperties": inner,
            "required": names,
            "patternProperties": lambda: {rng.choice(NAMES): inner()},
            "propertyNames": inner,
            "maxProperties": count,
            "dependentRequired": lambda: {"a": names()},
            "dependentSchemas": lambda: {"a": inner()},
        },
        "null": {"anyOf": several, "allOf": several, "not": inner, "if": inner, "then": inner, "else": inner},
    }
    kind = rng.choice([*keywords, "object", "null"])
    keywords_used = {word: keywords[kind][word]() for word in rng.sample(list(keywords[kind]), rng.randint(0, 3))}
    return keywords_used | rng.choice([{}, {"type": [kind, "null"]}, *[{"type": kind}] * 3 * (kind != "null")])


def json_value(rng: Random, depth: int) -> Any:
    kind = rng.choice(["plain", *(["object", "object", "array"] * bool(depth))])
    if kind == "object":
        return {field_name: json_value(rng, depth - 1) for field_name in rng.sample(NAMES, rng.randint(0, 2))}
    return (
        [json_value(rng, depth - 1) for _ in range(rng.randint(0, 3))] if kind == "array" else rng.choice(JSON_VALUES)
    )


# ── Protobuf ──

PROTO_TYPES = ["int32", "uint64", "sint32", "sint64", "fixed32", "float", "double", "bool", "string", "bytes", "E", "B"]


def proto_fields(rng: Random) -> list[dict[str, Any]]:
    labels_of = ["optional", "repeated", "required", "", "oneof x", "oneof y"]
    return [
        {"number": n, "type": rng.choice(PROTO_TYPES), "place": rng.choice(labels_of)}
        for n in rng.sample(range(1, 5), 3)
    ]


def proto_text(fields: list[dict[str, Any]], syntax: str) -> str:
    lines = {
        field["number"]: (field["place"], f"{field['type']} f{field['number']} = {field['number']};")
        for field in fields
    }
    labels = {"required": "optional"} if syntax == "proto3" else {"": "optional"}
    body = [f"{labels.get(label, label)} {line}" for label, line in lines.values() if not label.startswith("oneof")]
    for oneof in sorted({label for label, _line in lines.values() if label.startswith("oneof")}):
        body.append(f"{oneof} {{ {' '.join(line for label, line in lines.values() if label == oneof)} }}")
    return proto(f"message A {{ {' '.join(body)} }} message B {{}} enum E {{ X = 0; Y = 1; }}", syntax)


def proto_value(rng: Random, kind: Any, required: set[int]) -> Any:
    """A message in which each field that is set has the value 1, or its nearest."""
    message = GetMessageClass(kind)()
    for field in (each for each in kind.fields if each.number in required or rng.random() < 0.7):
        value: Any = {field.TYPE_STRING: "1", field.TYPE_BYTES: b"1", field.TYPE_BOOL: True}.get(field.type, 1)
        if field.message_type is not None:
            getattr(getattr(message, field.name), "add" if is_repeated(field) else "SetInParent")()
        elif is_repeated(field):
            getattr(message, field.name).append(value)
        else:
            setattr(message, field.name, value)
    return message


def numbers_set(message: Any) -> set[int]:
    return {field.number for field, _value in message.ListFields()}


class BackwardTests(SynchronousTestCase):
    rounds = 200

    def compatible_changes(
        self, kind: str, generate: Callable[[Random], Any], text: Callable[[Any], Any]
    ) -> Iterator[Any]:
        """A source of randomness, and the old and the new form of each valid change that is called compatible."""
        verdicts = []
        for seed in range(self.rounds):
            rng = Random(seed)
            old = generate(rng)
            new = crossed(rng, old, generate(rng))
            if rng.random() < 0.5:
                old, new = new, old
            try:
                written, read = (schema(kind, text(definition)) for definition in (old, new))
                written.validate()
                read.validate()
            except RegistryRefusal, ValueError, KeyError, TypeError:  # a random change need not be a schema
                continue
            verdicts.append(not read.cannot_read(written))
            if verdicts[-1]:
                yield rng, written, read
        self.assertGreater(verdicts.count(True), self.rounds / 10)
        self.assertGreater(verdicts.count(False), self.rounds / 50)

    def test_avro(self) -> None:
        """If this failed, a consumer with a new Avro schema that was called compatible would fail on old records."""

        def generate(rng: Random) -> Any:
            names: list[str] = []
            return {
                "type": "record",
                "name": "R",
                "fields": [{"name": n, "type": avro_type(rng, 2, names)} for n in "ab"],
            }

        for rng, written, read in self.compatible_changes("AVRO", generate, lambda each: each):
            parts = list(containers(written.definition))
            if any(part == [] for part in parts):
                continue  # an empty enum or union has no value
            by_name = {part["name"]: part for part in parts if isinstance(part, dict) and part.get("type") in NAMED}
            for _ in range(3):
                data = BytesIO()
                fastavro.schemaless_writer(data, for_fastavro(written), avro_value(rng, written.definition, by_name))
                data.seek(0)
                fastavro.schemaless_reader(data, for_fastavro(written), read.definition)

    def test_json_schema(self) -> None:
        """If this failed, a new JSON Schema that was called compatible would refuse a value that the old one allows."""
        values = [*JSON_VALUES, *(json_value(Random(seed), 2) for seed in range(40))]
        for draft, validator in (({}, Draft7Validator), (LATEST, Draft202012Validator)):
            changes = self.compatible_changes(
                "JSON", lambda rng: json_schema(rng, 2), lambda each, draft=draft: draft | each
            )
            for _rng, written, read in changes:
                old, new = validator(written.definition), validator(read.definition)
                if old.schema != new.schema and not is_exception(old.schema, new.schema):
                    refused = [value for value in values if old.is_valid(value) and not new.is_valid(value)]
                    self.assertEqual(refused, [], (old.schema, new.schema))

    def test_protobuf(self) -> None:
        """If this failed, a new Protobuf schema that was called compatible would lose a value of a
        field that it has."""
        for syntax in ("proto2", "proto3"):
            changes = self.compatible_changes(
                "PROTOBUF", proto_fields, lambda each, syntax=syntax: proto_text(each, syntax)
            )
            for rng, written, read in changes:
                old, new = (each.descriptor.message_types_by_name["A"] for each in (written, read))
                required = {
                    old.fields_by_name[name].number for name in GetMessageClass(old)().FindInitializationErrors()
                }
                for _ in range(3):
                    value = proto_value(rng, old, required)
                    parsed_message = GetMessageClass(new).FromString(value.SerializeToString())
                    kept = numbers_set(value) & {*new.fields_by_number}
                    self.assertEqual(
                        (numbers_set(parsed_message), parsed_message.IsInitialized()), (kept, True), read.stored(False)
                    )


def is_exception(*schemas: Any) -> bool:
    """Whether a condition refers to a definition, or a schema applies itself to the same value,
    which no validator survives."""
    for part in (container for root in schemas for container in containers(root) if isinstance(container, dict)):
        if any("$ref" in json.dumps(part.get(word)) for word in ("if", "then", "else")):
            return True
    return any(refers_in_place(schema) for schema in schemas)


def refers_in_place(part: Any) -> bool:
    if not isinstance(part, dict):
        return False
    inner = [
        *part.get("anyOf", ()),
        *part.get("allOf", ()),
        part.get("not"),
        *part.get("dependentSchemas", {}).values(),
    ]
    return "$ref" in part or any(map(refers_in_place, inner))
