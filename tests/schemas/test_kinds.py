"""Avro, JSON Schema and Protobuf: validity, equality, compatibility, and the decoding of records."""

import json
import sys
import time
from typing import Any
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.errors.extras import install_hint
from nebula.schemas import RegistryRefusal, SchemaText, parsed
from nebula.schemas.__main__ import do
from tests.support.tiers import in_tier

TIER = "quick"


def schema(kind: str, definition: Any, **imports: Any) -> Any:
    def text(each: Any) -> str:
        return each if kind == "PROTOBUF" else json.dumps(each)

    return parsed(SchemaText(kind, text(definition), tuple((name, text(each)) for name, each in imports.items())))


def record(*fields: dict[str, Any], name: str = "Order", **overrides: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": list(fields), **overrides}


def proto(body: str, syntax: str = "proto3") -> str:
    return f'syntax = "{syntax}"; package shop; {body}'


def closed(**properties: Any) -> dict[str, Any]:
    return {"type": "object", "properties": properties, "additionalProperties": False}


ID, TEXT, WHOLE = {"name": "id", "type": "int"}, {"type": "string"}, {"type": "integer"}
TREE = closed(size=WHOLE, below={"type": "array", "items": {"$ref": "#"}})
LATEST = {"$schema": "https://json-schema.org/draft/2020-12/schema"}
NULL, NUMBER, ENUM = {"type": "null"}, {"type": "number"}, {"type": "enum", "name": "E", "symbols": ["A"]}
CARD, IBAN = "string card = 1;", "string iban = 2;"


def sealed(*bases: Any, **properties: Any) -> dict[str, Any]:
    return LATEST | {"allOf": list(bases), "type": "object", "properties": properties, "unevaluatedProperties": False}


def company(badge: Any) -> dict[str, Any]:
    """Team and Person contain each other.
    A visitor may also be a Guest, which hides a change of Person from the first comparison."""
    person, team, guest = ({"$ref": f"#/definitions/{name}"} for name in ("Person", "Team", "Guest"))
    parts = {"Person": closed(team=team, badge=badge), "Team": closed(lead=person), "Guest": closed(team={}, badge={})}
    return closed(visitor={"anyOf": [person, guest]}, team=team) | {"definitions": parts}


def limited_reference(draft: dict[str, str], **limits: int) -> dict[str, Any]:
    return draft | closed(a={"$ref": "#/$defs/A", **limits}) | {"$defs": {"A": TEXT}}


def message(body: str, syntax: str = "proto3") -> str:
    return proto(f"message A {{ {body} }}", syntax)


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
        ({"type": "enum", "name": "E", "symbols": ["A", "B"]}, {"type": "enum", "name": "E", "symbols": ["A"]},
         "MISSING_ENUM_SYMBOLS"),
        (record(type="error"), record(ID | {"default": 0}), ""),
        (record(), record(ID | {"default": None}), "READER_FIELD_MISSING_DEFAULT_VALUE"),
        (record(), record({"name": "e", "type": ENUM, "default": "B"}), "READER_FIELD_MISSING_DEFAULT_VALUE"),
        ({"type": "fixed", "name": "F", "size": 1}, {"type": "fixed", "name": "F", "size": 2}, "FIXED_SIZE_MISMATCH"),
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
        (sealed(a=TEXT), sealed(a=TEXT, b=TEXT), ""),
        (sealed(a=TEXT, b=TEXT), sealed(a=TEXT), "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL"),
        (sealed({"properties": {"a": TEXT}}), sealed({"properties": {}}),
         "COMBINED_TYPE_SUBSCHEMAS_CHANGED PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL"),
        (LATEST | {"prefixItems": [TEXT, TEXT], "unevaluatedItems": False},
         LATEST | {"prefixItems": [TEXT], "unevaluatedItems": False}, "ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL"),
        ({"prefixItems": [TEXT]}, {"prefixItems": [WHOLE]}, ""),
        (company(TEXT), company(WHOLE), "COMBINED_TYPE_SUBSCHEMAS_CHANGED TYPE_CHANGED"),
        ({"anyOf": [WHOLE, NUMBER]}, {"oneOf": [WHOLE, NUMBER]}, "COMBINED_TYPE_CHANGED"),
        ({"oneOf": [TEXT, NULL]}, {"type": ["null", "integer", "string"]}, ""),
        ({"const": "a"}, {"enum": ["a", "b"]}, "TYPE_CHANGED"),
        (TEXT | {"enum": ["a"]}, TEXT, ""),
        ({"type": "object"}, {"allOf": [{"type": "object"}, {"minProperties": 0}]}, "TYPE_CHANGED"),
        (limited_reference({}), limited_reference({}, maxLength=3), ""),
        (limited_reference(LATEST), limited_reference(LATEST, maxLength=3), "TYPE_CHANGED"),
        (*(LATEST | {"items": {"$dynamicRef": "#x"}, "$defs": {"a": each | {"$dynamicAnchor": "x"}}} for each in (TEXT,
            WHOLE)),
         "TYPE_CHANGED"),
        (*(closed(**each) | {"patternProperties": {r"^(?<n>\p{L})_": TEXT}} for each in ({}, {"a": WHOLE, "é_": TEXT})),
         ""),
        ({"type": "object"}, {"type": "object", "propertyNames": {"maxLength": 1}}, "PROPERTY_NAMES_ADDED"),
    ],
    "PROTOBUF": [
        (proto("message A { int32 a = 1; }"), proto("message B {} message A { int64 b = 1; optional string c = 2; }"),
         ""),
        (proto("message A { int32 a = 1; }"), proto("message A { string a = 1; }"), "FIELD_SCALAR_KIND_CHANGED"),
        (proto("message A { int32 a = 1; }"), proto("message A { A a = 1; }"), "FIELD_KIND_CHANGED"),
        (message("int32 a = 1;"), message("repeated int32 a = 1;"), ""),
        (message("repeated int32 a = 1;"), message("int32 a = 1;"), "FIELD_NUMERIC_LABEL_CHANGED"),
        (message("required int32 a = 1;", "proto2"), message("optional int32 a = 1;", "proto2"),
         "FIELD_NUMERIC_LABEL_CHANGED"),
        (message("optional bytes a = 1;", "proto2"), message("required bytes a = 1;", "proto2"),
         "REQUIRED_FIELD_ADDED"),
        (message(f"oneof how {{ {CARD} {IBAN} }}"), message(f"oneof other {{ {CARD} }}"), "ONEOF_FIELD_REMOVED"),
        (message(f"oneof how {{ {CARD} {IBAN} }}"), message(CARD), "ONEOF_FIELD_REMOVED"),
        (message(f"oneof how {{ {CARD} {IBAN} }}"), message(f"oneof how {{ {CARD} }} {IBAN}"), ""),
        (message(f"oneof how {{ {CARD} {IBAN} }}"), message(""), ""),
        (message(f"oneof a {{ {CARD} }} oneof b {{ {IBAN} }}"), message(f"oneof a {{ {CARD} {IBAN} }}"),
         "FIELD_MOVED_TO_EXISTING_ONEOF"),
        (message("repeated .shop.A.AEntry a = 1; message AEntry { option map_entry = true; string key = 1; "
                 "int32 value = 2; }"),
         message("map<string, int64> a = 1;"), ""),
        (proto("message A { optional int32 a = 1; }"), proto("message A { int32 a = 1; }"), ""),
        (proto("message A {} message B {}"), proto("message A {}"), "MESSAGE_REMOVED"),
        (proto("message A { A a = 1; } message B {}"), proto("message A { B a = 1; } message B {}"),
         "FIELD_NAMED_TYPE_CHANGED"),
        (proto("message A { map<string, int32> a = 1; }"), proto("message A { map<string, int64> b = 1; }"), ""),
        (proto("message A { map<string, int32> a = 1; }"), proto("message A { map<string, float> a = 1; }"),
         "FIELD_SCALAR_KIND_CHANGED"),
        (proto("message A { bool a = 1; bool b = 2; }"), proto("message A { oneof c { bool a = 1; bool b = 2; } }"),
         "MULTIPLE_FIELDS_MOVED_TO_ONEOF"),
        (proto("message A { oneof c { bool a = 1; bool b = 2; } }"), proto("message A { oneof c { bool a = 1; } }"),
         "ONEOF_FIELD_REMOVED"),
        (proto("message A {}", "proto2"), proto("message A { required bool a = 1; }", "proto2"),
         "REQUIRED_FIELD_ADDED"),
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


class KindTests(SynchronousTestCase):
    def test_changes(self) -> None:
        """If this failed, a change would be judged otherwise than by Confluent's registry, or for another reason."""
        for kind, rows in CHANGES.items():
            for written, read, reason in rows:
                reasons = schema(kind, read).cannot_read(schema(kind, written))
                self.assertEqual(" ".join(name for name, _text in reasons), reason, (written, read))
                self.assertEqual(schema(kind, read).cannot_read(schema(kind, read)), [])

    @in_tier("gate")
    def test_wide_record(self) -> None:
        """If this failed, a record with thousands of fields could be registered, and never get a second version."""
        fields, started_at = [ID | {"name": f"f{n}"} for n in range(8000)], time.process_time()
        old, new = schema("AVRO", record(*fields)), schema("AVRO", record(*fields, ID | {"default": 0}))
        parsing = time.process_time() - started_at
        self.assertEqual(new.cannot_read(old), [])
        self.assertLess(time.process_time() - started_at, 5 * parsing)

    def test_depth_limit(self) -> None:
        """If this failed, the documented limit of 200 levels would be off by one."""
        deepest = '{"not":' * 199 + '{"type": "string"}' + "}" * 199
        self.assertEqual(parsed(SchemaText("JSON", deepest)).kind, "JSON")
        self.assertRaises(RegistryRefusal, parsed, SchemaText("JSON", f'{{"not": {deepest}}}'))

    def test_invalid(self) -> None:
        """If this failed, a schema would be taken that no client can use,
        or users would not learn what is wrong with it."""
        for kind, text, expected_text in [
            ("AVRO", '{"type": "record", "name": "A"}', "needs a list of fields"),
            ("AVRO", '"Missing"', "Missing"),
            ("AVRO", "[" * 100_000, "nested too deeply"),
            ("JSON", '{"not":' * 300 + "{}" + "}" * 300, "nested too deeply"),
            ("JSON", '{"type": "text"}', "#/type"),
            ("JSON", '{"maximum": NaN}', "NaN"),
            ("JSON", '{"title": "\\ud800"}', "surrogates"),
            ("JSON", '{"$ref": "http://127.0.0.1:9/a.json"}', "nor among its references"),
            ("JSON", '{"pattern": "("}', "not a valid regular"),
            ("JSON", '{"$defs": {"a": {"$ref": "#/b"}}, "items": {"$ref": "#/$defs/a"}}', "'#/b' is neither"),
            ("JSON", '{"properties": {"a": {"maxLength": 1.0}}}', "#/properties/a/maxLength must be an integer"),
            ("JSON", '{"multipleOf": 0}', "more than 0"),
            ("JSON", '{"$id": 1}', "#/$id must be a string"),
            ("PROTOBUF", message("text a = 1;"), '"text" is not defined'),
            ("PROTOBUF", message("\n int32 a 1;"), 'line 2:10: expected "="'),
            ("PROTOBUF", proto("message A { " * 500), "nested too deeply"),
            ("PROTOBUF", "AAAA", "Error parsing"),
            ("PROTOBUF", message("bool a = 1; bool b = 1;"), "number 1 twice"),
            ("PROTOBUF", message("bool a = 0;"), "must be from 1"),
            ("PROTOBUF", message("reserved 1; bool a = 1;"), "reserved"),
            ("PROTOBUF", message("required bool a = 1;"), "only proto2"),
            ("PROTOBUF", "message A { bool a = 1; }", "must be optional"),
            ("PROTOBUF", "// nothing", "empty"),
            *(
                ("AVRO", json.dumps(definition), message)
                for definition, message in [
                    (record(ID | {"default": None}), "default null of the field id"),
                    (record(ID | {"default": 1 << 31}), "does not match"),
                    (record(ID | {"type": ["null", "int"], "default": "null"}), "does not match"),
                    (record(ID | {"name": "a-b"}), "'a-b'"),
                    (record({"name": "r", "type": record(ID, name="R"), "default": {}}), "does not match"),
                    (record(aliases="a"), "`aliases`"),
                    (
                        record(ID | {"type": ENUM}, {"name": "b", "type": ENUM | {"symbols": ["B"]}}),
                        "E is defined twice",
                    ),
                ]
            ),
        ]:
            refused = self.assertRaises(RegistryRefusal, do, "validate", SchemaText(kind, text))
            self.assertEqual((refused.number, refused.status), (42201, 422))
            self.assertIn(expected_text, str(refused))

    def test_valid_for_confluent(self) -> None:
        """If this failed, a schema that Confluent's registry accepts would be refused,
        or could not get a second version."""
        old = {"$schema": "http://json-schema.org/draft-04/schema#"}
        rows = [
            *(
                ("JSON", json.dumps(definition))
                for definition in (
                    {"dependencies": {"a": {"required": ["c"]}, "b": ["c"]}},
                    LATEST | closed(a=TEXT | {"$id": "#/properties/a"}),
                    old | {"required": [], "enum": [1, 1]},
                    {"examples": "x", "oneOf": [], "type": ["null", "null"]},
                    {"$ref": "http://json-schema.org/draft-07/schema#"},
                    {"definitions": {"unused": {"$ref": "#/missing"}}},
                    {"pattern": r"^\p{Alpha}\Q(\E\z"},
                    {"$id": "urn:a", "items": {"$ref": "#b"}, "definitions": {"b": {"$id": "#b"}}},
                )
            ),
            *(
                ("AVRO", json.dumps(definition))
                for definition in (
                    record(ID | {"order": "ASCENDING"}),
                    record(ID | {"type": "E"}, {"name": "b", "type": ENUM}, {"name": "c", "type": ENUM}),
                    record(ID | {"type": ["null", "int"], "default": 1}),
                    record(ID | {"type": "double", "default": "NaN"}, name="é"),
                )
            ),
            ("AVRO", '// licence\n{"type": "string", /* old */ "doc": "http://a"}'),
        ]
        for kind, text in rows:
            do("validate", SchemaText(kind, text))
            self.assertEqual(do("compare", SchemaText(kind, text), SchemaText(kind, f"{text} ")), [], text)

    def test_without_the_extra(self) -> None:
        """If this failed, a plain installation would not say what it lacks."""
        with mock.patch.dict(sys.modules, {"fastavro": None}):
            sys.modules.pop("nebula.schemas.avro_schemas", None)
            refused = self.assertRaises(RegistryRefusal, parsed, SchemaText("AVRO", ' "int"'))
        self.assertEqual(
            (refused.status, str(refused)),
            (501, f"AVRO schemas need the package fastavro. Run: {install_hint('schemas')}"),
        )

    def test_avro_as_java_writes_it(self) -> None:
        """If this failed, a schema would get a second id for another spelling,
        or another guid than in Confluent's registry."""
        definition = {
            "z": 1,
            "fields": [{"default": None, "type": ["null", "a.B"], "name": "b"}, {"type": TEXT, "name": "c"}],
            "name": "a.B",
            "type": "record",
        }
        self.assertEqual(
            schema("AVRO", definition).stored(False),
            '{"type":"record","name":"B","namespace":"a","fields":[{"name":"b","type":["null","B"],"default":null},'
            '{"name":"c","type":"string"}],"z":1}',
        )

    def test_avro_attributes(self) -> None:
        """If this failed, a schema registered from its file would not be found by the text that a
        serializer for Java sends."""
        field = {
            "z": {"b": 1e10, "a": 1e-5},
            "aliases": ["y", "x"],
            "order": "ascending",
            "doc": None,
            "default": "1",
            **ID,
        }
        parsed_schema = schema("AVRO", record(field | {"type": "double"}, size=1))
        head = '{"type":"record","name":"Order","fields":[{"name":"id","type":"double","default":1.0,'
        self.assertEqual(parsed_schema.stored(False), head + '"aliases":["y","x"],"z":{"b":1.0E10,"a":1.0E-5}}]}')
        self.assertEqual(parsed_schema.stored(True), head + '"aliases":["x","y"],"z":{"a":1.0E-5,"b":1.0E10}}]}')

    def test_numbers_in_json_schemas(self) -> None:
        """If this failed, a bound would be rounded when its schema is stored."""
        text = '{"maximum":12345678901234567.89,"minimum":1.50,"title":"\\u001F"}'
        self.assertEqual(parsed(SchemaText("JSON", text)).stored(False), text)

    def test_references(self) -> None:
        """If this failed, a change in a schema that is referred to would not be seen."""
        for kind, outer, old, new in [
            ("AVRO", record({"name": "a", "type": "Part"}), record(ID, name="Part"), record(ID | TEXT, name="Part")),
            ("JSON", closed(a={"$ref": "part"}) | {"$id": "http://shop.example/order"}, WHOLE, TEXT),
            (
                "PROTOBUF",
                proto('import "part"; message A { P p = 1; }'),
                *(proto(f"message P {{ {proto_type} a = 1; }}") for proto_type in ("int32", "string")),
            ),
        ]:
            self.assertEqual(len(schema(kind, outer, part=new).cannot_read(schema(kind, outer, part=old))), 1, kind)
