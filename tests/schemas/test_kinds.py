"""Avro, JSON Schema and Protobuf: what is valid, what is the same, what can read what, and what records say."""

from __future__ import annotations

import json
import sys
import time
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any
from unittest import mock
from uuid import UUID

from hypothesis import given, settings
from hypothesis import strategies as st
from jsonschema import Draft7Validator
from twisted.trial.unittest import SynchronousTestCase

from nebula.schemas import RegistryRefusal, SchemaText, UndecodableValue, parsed
from nebula.schemas.store import SchemaStore, guid_of
from nebula.schemas.values import SchemaDecoder, jsonable


def schema(kind: str, said: Any, **imports: Any) -> Any:
    def text(each: Any) -> str:
        return each if kind == "PROTOBUF" else json.dumps(each)

    return parsed(SchemaText(kind, text(said), tuple((name, text(each)) for name, each in imports.items())))


def record(*fields: dict[str, Any], name: str = "Order", **more: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": list(fields), **more}


def proto(body: str, syntax: str = "proto3") -> str:
    return f'syntax = "{syntax}"; package shop; {body}'


def closed(**properties: Any) -> dict[str, Any]:
    return {"type": "object", "properties": properties, "additionalProperties": False}


ID, TEXT, WHOLE = {"name": "id", "type": "int"}, {"type": "string"}, {"type": "integer"}
TREE = closed(size=WHOLE, below={"type": "array", "items": {"$ref": "#"}})
CHANGES: dict[str, list[tuple[Any, Any, str]]] = {
    "AVRO": [
        (record(ID), record(ID, {"name": "note", "type": "string", "default": ""}), ""),
        (record(ID), record(ID, {"name": "note", "type": "string"}), "READER_FIELD_MISSING_DEFAULT_VALUE"),
        (record(ID), record({"name": "id", "type": ["null", "long"]}), ""),
        (record(ID), record({"name": "id", "type": "string"}), "TYPE_MISMATCH"),
        (record(ID), record({"name": "number", "type": "int", "aliases": ["id"]}), ""),
        (record(ID), record(ID, name="Sale"), "NAME_MISMATCH"),
        (record(ID, namespace="shop"), record(ID, name="Sale", namespace="shop", aliases=["Order"]), ""),
        (["null", "int", "string"], ["null", "int"], "MISSING_UNION_BRANCH"),
        ({"type": "enum", "name": "E", "symbols": ["A", "B"]}, {"type": "enum", "name": "E", "symbols": ["A"]}, "MISSING_ENUM_SYMBOLS"),
    ],
    "JSON": [
        (closed(a=TEXT), closed(a=TEXT, b=WHOLE), ""),
        (closed(a=TEXT, b=WHOLE), closed(a=TEXT), "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL"),
        ({"properties": {"a": TEXT}}, {"properties": {"a": TEXT, "b": WHOLE}}, "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL"),
        ({"properties": {"a": TEXT, "b": WHOLE}}, {"properties": {"a": TEXT}}, ""),
        (closed(), closed(a=TEXT) | {"required": ["a"]}, "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL"),
        (closed(), closed(a=TEXT | {"default": ""}) | {"required": ["a"]}, ""),
        (closed(a=TEXT), closed(a=TEXT) | {"required": ["a"]}, "REQUIRED_ATTRIBUTE_ADDED"),
        ({"type": "object"}, closed(), "ADDITIONAL_PROPERTIES_REMOVED"),
        (WHOLE, {"type": "number"}, ""),
        ({"type": "number"}, WHOLE, "TYPE_NARROWED"),
        (TEXT, {"type": ["string", "null"]}, ""),
        ({"oneOf": [TEXT, WHOLE]}, {"oneOf": [TEXT]}, "SUM_TYPE_NARROWED"),
        (TEXT | {"maxLength": 5}, TEXT | {"maxLength": 4}, "MAX_LENGTH_DECREASED"),
        (TEXT, TEXT | {"pattern": "^a"}, "PATTERN_ADDED"),
        ({"multipleOf": 0.3}, {"multipleOf": 0.1}, ""),
        ({"enum": [1, 2]}, {"enum": [1]}, "ENUM_ARRAY_NARROWED"),
        ({"items": [TEXT]}, {"items": [TEXT, TEXT]}, "ITEM_ADDED_TO_OPEN_CONTENT_MODEL"),
        (TREE, closed(name=TEXT, **TREE["properties"]), ""),
        (TREE, closed(**TREE["properties"] | {"size": TEXT}), "TYPE_CHANGED"),
    ],
    "PROTOBUF": [
        (proto("message A { int32 a = 1; }"), proto("message B {} message A { int64 b = 1; optional string c = 2; }"), ""),
        (proto("message A { int32 a = 1; }"), proto("message A { string a = 1; }"), "FIELD_SCALAR_KIND_CHANGED"),
        (proto("message A { int32 a = 1; }"), proto("message A { A a = 1; }"), "FIELD_KIND_CHANGED"),
        (proto("message A { int32 a = 1; }"), proto("message A { repeated int32 a = 1; }"), "FIELD_NUMERIC_LABEL_CHANGED"),
        (proto("message A { optional int32 a = 1; }"), proto("message A { int32 a = 1; }"), ""),
        (proto("message A {} message B {}"), proto("message A {}"), "MESSAGE_REMOVED"),
        (proto("message A { A a = 1; } message B {}"), proto("message A { B a = 1; } message B {}"), "FIELD_NAMED_TYPE_CHANGED"),
        (proto("message A { map<string, int32> a = 1; }"), proto("message A { map<string, int64> b = 1; }"), ""),
        (proto("message A { map<string, int32> a = 1; }"), proto("message A { map<string, float> a = 1; }"), "FIELD_SCALAR_KIND_CHANGED"),
        (proto("message A { bool a = 1; bool b = 2; }"), proto("message A { oneof c { bool a = 1; bool b = 2; } }"),
         "MULTIPLE_FIELDS_MOVED_TO_ONEOF"),
        (proto("message A { oneof c { bool a = 1; bool b = 2; } }"), proto("message A { oneof c { bool a = 1; } }"), "ONEOF_FIELD_REMOVED"),
        (proto("message A {}", "proto2"), proto("message A { required bool a = 1; }", "proto2"), "REQUIRED_FIELD_ADDED"),
        (proto("message A {}"), 'syntax = "proto3"; message A {}', "PACKAGE_CHANGED"),
    ],
}  # fmt: skip
"""A writer's schema, a reader's, and why it cannot read."""
EVERY_PROTO = (
    r"""syntax = "proto2"; package a.b; import "google/protobuf/descriptor.proto"; import public "confluent/meta.proto";
    option java_package = "x\"y"; option optimize_for = SPEED;
    extend google.protobuf.FieldOptions { repeated double weight = 5000; }
    message A { option deprecated = true; reserved 7, 9 to 11; reserved "old"; extensions 100 to max;
      required string s = 1 [default = "é\n", json_name = "other", (weight) = 1.5, (weight) = inf];
      optional bytes b = 2 [default = "\001\"", (confluent.field_meta) = { doc: "d" tags: "PII" }];
      repeated group Part = 3 { optional E e = 1 [default = Y]; }
      oneof o { sint64 n = 5; A again = 4; } map<int32, A> many_more = 6;
      enum E { option allow_alias = true; X = 1; Y = 1 [deprecated = true]; Z = -2; reserved 5 to 6; } }
    service S { rpc Go (stream A) returns (A) { option deprecated = true; } rpc Come (A) returns (stream A); }""",
    proto('import "google/type/money.proto"; message A { optional int32 a = 2; google.type.Money m = 1; }'),
    'edition = "2023"; message A { reserved old; int32 a = 1 [features.field_presence = IMPLICIT]; repeated A b = 2; }',
)
SMALL = st.one_of(st.none(), st.booleans(), st.integers(0, 3), st.just(1.5), st.sampled_from(["", "a", "ab"]))
VALUES = st.recursive(
    SMALL, lambda each: st.lists(each, max_size=2) | st.dictionaries(st.sampled_from("ab"), each), max_leaves=3
)
NAMES = st.sampled_from(["null", "integer", "number", "string", "array", "object"])
WORDS = {
    "type": NAMES | st.lists(NAMES, min_size=1, max_size=2, unique=True), "enum": st.lists(SMALL, min_size=1, max_size=2),
    "required": st.just(["a"]), **dict.fromkeys(("maximum", "minLength", "maxItems"), st.integers(0, 2)),
}  # fmt: skip


def _some(words: dict[str, Any]) -> Any:
    one = st.one_of([st.tuples(st.just(name), each) for name, each in words.items()])
    return st.lists(one, max_size=2).map(dict)


def _around(inner: Any) -> Any:
    several = st.lists(inner, min_size=1, max_size=2)
    named = st.dictionaries(st.sampled_from("ab"), inner)
    return _some(
        WORDS
        | {
            "properties": named,
            "additionalProperties": inner,
            "items": inner | several,
            "anyOf": several,
            "allOf": several,
            "not": inner,
        }
    )


JSON_SCHEMAS = st.recursive(st.booleans() | _some(WORDS), _around, max_leaves=4)


class KindTests(SynchronousTestCase):
    def test_changes(self) -> None:
        """If this failed, a change would be judged otherwise than by Confluent's registry, or for another reason."""
        for kind, rows in CHANGES.items():
            for written, read, why in rows:
                found = schema(kind, read).cannot_read(schema(kind, written))
                self.assertEqual(" ".join(name for name, _text in found), why, (written, read))
                self.assertEqual(schema(kind, read).cannot_read(schema(kind, read)), [])

    def test_wide_record(self) -> None:
        """If this failed, a record with thousands of fields could be registered, and never get a second version."""
        fields, began = [ID | {"name": f"f{n}"} for n in range(8000)], time.process_time()
        old, new = schema("AVRO", record(*fields)), schema("AVRO", record(*fields, ID | {"default": 0}))
        parsing = time.process_time() - began
        self.assertEqual(new.cannot_read(old), [])
        self.assertLess(time.process_time() - began, 5 * parsing)

    @settings(max_examples=100, deadline=None, derandomize=True, database=None)
    @given(JSON_SCHEMAS, JSON_SCHEMAS, st.lists(VALUES, min_size=5, max_size=8))
    def test_json_verdicts_hold(self, written: Any, read: Any, values: list[Any]) -> None:
        """If this failed, a reader that is called compatible would refuse a value that the writer's schema allows."""
        if not schema("JSON", read).cannot_read(schema("JSON", written)):
            for value in filter(Draft7Validator(written).is_valid, values):
                self.assertTrue(Draft7Validator(read).is_valid(value), value)

    def test_invalid(self) -> None:
        """If this failed, a schema would be taken that no client can use, or people would not hear what is wrong with it."""
        for kind, text, said in [
            ("AVRO", '{"type": "record", "name": "A"}', "needs a list of fields"), ("AVRO", '"Missing"', "Missing"),
            ("AVRO", "[" * 5000, "nested too deeply"), ("JSON", '{"not":' * 300 + "{}" + "}" * 300, "nested too deeply"),
            ("JSON", '{"type": "text"}', "$.type"), ("JSON", '{"maximum": NaN}', "NaN"), ("JSON", '{"title": "\\ud800"}', "surrogates"),
            ("JSON", '{"$ref": "http://127.0.0.1:9/a.json"}', "nor among its references"),
            ("PROTOBUF", proto("message A { text a = 1; }"), 'line 1:46: "text" is not defined'),
            ("PROTOBUF", proto('import "../given";'), "not found"), ("PROTOBUF", proto("message A { " * 500), "recursion limit"),
            ("PROTOBUF", "AAAA", "Error parsing"),
        ]:  # fmt: skip
            refused = self.assertRaises(RegistryRefusal, parsed, SchemaText(kind, text))
            self.assertEqual((refused.number, refused.status), (42201, 422))
            self.assertIn(said, str(refused))

    def test_without_the_extra(self) -> None:
        """If this failed, a plain installation would not say what it lacks."""
        with mock.patch.dict(sys.modules, {"fastavro": None}):
            sys.modules.pop("nebula.schemas.avro_schemas", None)
            refused = self.assertRaises(RegistryRefusal, parsed, SchemaText("AVRO", ' "int"'))
        self.assertEqual(
            (refused.status, str(refused)),
            (501, "AVRO schemas need the package fastavro: pip install 'nebula[schemas]'"),
        )

    def test_avro_as_java_writes_it(self) -> None:
        """If this failed, a schema would get a second id for another spelling, or another guid than in Confluent's registry."""
        said = {
            "z": 1,
            "fields": [{"default": None, "type": ["null", "a.B"], "name": "b"}, {"type": TEXT, "name": "c"}],
            "name": "a.B",
            "type": "record",
        }
        self.assertEqual(
            schema("AVRO", said).stored(False),
            '{"type":"record","name":"B","namespace":"a","fields":[{"name":"b","type":["null","B"],"default":null},'
            '{"name":"c","type":"string"}],"z":1}',
        )

    def test_descriptors_lose_nothing(self) -> None:
        """If this failed, a schema that came as a descriptor would be kept as a text that means something else."""
        for text in EVERY_PROTO:
            first = schema("PROTOBUF", text)
            written = schema("PROTOBUF", first.serialized()).stored(False)
            self.assertEqual(schema("PROTOBUF", written).serialized(), first.serialized())
            self.assertEqual(schema("PROTOBUF", first.stored(True)).canonical(True), first.canonical(True))

    def test_references(self) -> None:
        """If this failed, a change in a schema that is referred to would not be seen."""
        for kind, outer, old, new in [
            ("AVRO", record({"name": "a", "type": "Part"}), record(ID, name="Part"), record(ID | TEXT, name="Part")),
            ("JSON", closed(a={"$ref": "part"}) | {"$id": "http://shop.example/order"}, WHOLE, TEXT),
            ("PROTOBUF", proto('import "part"; message A { P p = 1; }'),
             *(proto(f"message P {{ {each} a = 1; }}") for each in ("int32", "string"))),
        ]:  # fmt: skip
            self.assertEqual(len(schema(kind, outer, part=new).cannot_read(schema(kind, outer, part=old))), 1, kind)


class DecodingTests(SynchronousTestCase):
    def setUp(self) -> None:
        timed = record(ID, {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}, "default": "?"})
        nested = proto(
            "message A {} message B { message C { int64 n = 1; optional bytes b = 2; map<string, E> m = 3; } } enum E { X = 0; }"
        )
        self.contents = [
            {"schema": json.dumps(timed)},
            {"schemaType": "JSON", "schema": "{}"},
            {"schemaType": "PROTOBUF", "schema": nested},
        ]
        rows = [
            SchemaStore().record("SCHEMA", "a-value", each | {"id": at}, at) for at, each in enumerate(self.contents, 1)
        ]
        self.asked: list[int] = []

        def read(offset: int) -> list[Any]:
            self.asked.append(offset)
            return [SimpleNamespace(offset=at, key=key, value=value) for at, (key, value) in enumerate(rows)][offset:]

        self.decode = SchemaDecoder(read).decode

    def test_all_kinds(self) -> None:
        """If this failed, a value would be shown as another one than its serializer was given."""
        avro = self.decode(b"\0\0\0\0\1\x0e\xd0\x0f")
        self.assertEqual(avro, {"id": 7, "at": datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC)})
        self.assertEqual(jsonable([avro["at"], b"\xff", float("inf")]), ["1970-01-01T00:00:01+00:00", "/w==", "inf"])
        self.assertEqual(self.decode(b"\0\0\0\0\2[1]"), [1])
        self.assertEqual(self.decode(b"\0\0\0\0\3\0"), {})
        header = [("__value_schema_id", b"\1" + UUID(guid_of(self.contents[2])).bytes + b"\4\2\0")]
        self.assertEqual(
            self.decode(b"\x08\x05\x1a\x03\x0a\x01k", headers=header), {"n": 5, "b": None, "m": {"k": "X"}}
        )
        self.assertEqual(self.asked, [0])

    def test_what_cannot_be_decoded(self) -> None:
        """If this failed, odd bytes would raise a library's error, or have the topic read again and again."""
        for data in (None, b"text", b"\0\0\0\0\1", b"\0\0\0\0\2{", b"\0\0\0\0\3\2\x08", b"\0\0\0\0\7a", b"\0\0\0\0\7b"):
            self.assertRaises(UndecodableValue, self.decode, data)
        self.assertEqual(self.asked, [0, 3])
