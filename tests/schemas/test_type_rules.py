"""Each rule of compatibility in both directions, and each rule of validity at its boundary."""

import json
from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from nebula.schemas import RegistryRefusal, SchemaText
from nebula.schemas.__main__ import do
from tests.schemas.test_kinds import ENUM, ID, LATEST, NULL, NUMBER, TEXT, WHOLE, closed, message, record, schema

TIER = "quick"
DRAFT_4 = {"$schema": "http://json-schema.org/draft-04/schema#"}
ARRAY, OBJECT = {"type": "array"}, {"type": "object"}
INTS, INTS_BY_NAME = {"type": "array", "items": "int"}, {"type": "map", "values": "int"}


def reads(kind, reader, writer):
    return not schema(kind, reader).cannot_read(schema(kind, writer))


class CompatibilityTests(SynchronousTestCase):
    def assert_widens(self, kind, *schemas):
        """Each schema reads itself and those before it, and none after it."""
        for (index, reader), (other, writer) in product(enumerate(schemas), repeat=2):
            self.assertEqual(reads(kind, reader, writer), index >= other, f"reader {reader}, writer {writer}")

    def test_json_keywords(self):
        """If this failed, a schema that rejects old records would be approved, or a laxer one refused."""
        for base, keyword, *values in (
            (TEXT, "maxLength", 1, 2),
            (TEXT, "minLength", 2, 1),
            (NUMBER, "maximum", 0, 0.5),
            (NUMBER, "minimum", 1, 0),
            (NUMBER, "exclusiveMaximum", 1, 2),
            (NUMBER, "exclusiveMinimum", 2, 1),
            (NUMBER, "multipleOf", 4, 2),
            (DRAFT_4 | {"maximum": 1}, "exclusiveMaximum", True),
            (ARRAY, "maxItems", 1, 2),
            (ARRAY, "minItems", 2, 1),
            (ARRAY, "uniqueItems", True),
            (ARRAY, "items", WHOLE, NUMBER),
            (ARRAY, "items", [WHOLE, TEXT], [WHOLE], [NUMBER]),
            (ARRAY, "contains", WHOLE, NUMBER),
            (LATEST | ARRAY, "prefixItems", [WHOLE], [NUMBER]),
            ({"items": [TEXT]}, "additionalItems", False, WHOLE, NUMBER),
            (LATEST | {"prefixItems": [TEXT]}, "items", False, WHOLE, NUMBER),
            (OBJECT, "maxProperties", 1, 2),
            (OBJECT, "minProperties", 2, 1),
            (OBJECT, "required", ["a", "b"], ["a"]),
            (OBJECT, "additionalProperties", False, WHOLE, NUMBER),
            (OBJECT, "patternProperties", {"^a": WHOLE}, {"^a": NUMBER}),
            (OBJECT, "propertyNames", {"maxLength": 1}, {"maxLength": 2}),
            (OBJECT, "dependencies", {"a": ["b", "c"]}, {"a": ["b"]}),
            (OBJECT, "dependencies", {"a": {"maxProperties": 1}}, {"a": {"maxProperties": 2}}),
            ({"additionalProperties": NUMBER}, "properties", {"a": WHOLE}),
            ({"if": NUMBER}, "then", WHOLE),
            ({"if": TEXT}, "else", WHOLE, NUMBER),
            ({}, "not", NUMBER, WHOLE),
            ({}, "enum", [1], [1, 2]),
            ({"maxLength": 1}, "type", "string"),
            ({}, "anyOf", [WHOLE], [WHOLE, TEXT], [TEXT, NUMBER], [TEXT, NUMBER, NULL]),
            ({}, "allOf", [WHOLE, {"minimum": 0}, {"maximum": 9}], [WHOLE, {"minimum": 0}], [NUMBER]),
        ):
            self.assert_widens("JSON", *(base | {keyword: value} for value in values), base)
        self.assert_widens("JSON", False, WHOLE, {"oneOf": [WHOLE, TEXT]}, {"anyOf": [WHOLE, TEXT]}, True)

    def test_json_changes_that_break_both_directions(self):
        """If this failed, a change would be approved after which each schema rejects records of the other."""
        for base, keyword, *values in (
            (TEXT, "pattern", "^a", "^b"),
            ({}, "const", 1, True),
            ({"then": {"minimum": 0}, "else": TEXT}, "if", WHOLE, NUMBER),
            (LATEST | {"maxContains": 1}, "contains", WHOLE, NUMBER),
        ):
            first, other = (base | {keyword: value} for value in values)
            self.assertEqual([reads("JSON", first, other), reads("JSON", other, first)], [False, False], keyword)

    def test_leniency_covers_only_new_properties_of_open_objects(self):
        """If this failed, the policy LENIENT would approve a change of a property's type."""
        reader = schema("JSON", OBJECT | {"properties": {"a": TEXT}})
        for writer in closed(a=WHOLE), closed(a={}), OBJECT | {"additionalProperties": WHOLE}:
            self.assertTrue(reader.cannot_read(schema("JSON", writer), lenient=True), writer)

    def test_a_failed_comparison_approves_nothing(self):
        """If this failed, any schema could follow an imported one that has an unusable keyword."""
        reader, writer = (SchemaText("JSON", json.dumps({"maxLength": each})) for each in (1, "many"))
        self.assertEqual(do("compare", reader, writer)[0][0], "NOT_COMPARABLE")

    def test_avro_resolution(self):
        """If this failed, compatibility would differ from schema resolution in Avro's specification."""
        self.assert_widens("AVRO", "int", "long", "float", "double", ["null", "double"])
        self.assert_widens("AVRO", INTS, INTS | {"items": "long"})
        self.assert_widens("AVRO", ["null", INTS_BY_NAME], ["null", INTS_BY_NAME | {"values": "long"}])
        self.assert_widens("AVRO", ENUM, ENUM | {"symbols": ["B"], "default": "B"})
        self.assertTrue(reads("AVRO", "bytes", "string") and reads("AVRO", "string", "bytes"))
        self.assertFalse(reads("AVRO", record(ID | {"aliases": ["b"]}), record(ID, ID | {"name": "b"})))
        self.assertFalse(reads("AVRO", *({"type": "fixed", "name": "F", "size": size} for size in (1, 2))))

    def test_protobuf_encodings(self):
        """If this failed, a field could change to a type that misreads its bytes."""
        families = (
            ("int32", "uint64", "bool"),
            ("sint32", "sint64"),
            ("string", "bytes"),
            ("fixed32", "sfixed32"),
            ("fixed64", "sfixed64"),
            ("float",),
            ("double",),
        )
        typed = [(family, message(f"{kind} a = 1;")) for family in families for kind in family]
        for (first, reader), (other, writer) in product(typed, repeat=2):
            self.assertEqual(reads("PROTOBUF", reader, writer), first == other, (reader, writer))
        for writer, reader, compatible in (
            (message("required bool a = 1;", "proto2"), message("", "proto2"), False),
            (message("bool a = 1;"), message("required bool a = 1;", "proto2"), False),
            (message("repeated bool a = 1 [packed = false];"), message("bool a = 1;"), True),
            (message("repeated string a = 1;"), message("string a = 1;"), True),
            (message("message B { bool a = 1; }"), message("message B { string a = 1; }"), False),
            (message("message B {}"), message("enum B { X = 0; }"), False),
            (message("oneof o { bool a = 1; }"), message("oneof o { bool b = 2; }"), False),
            (message("bool a = 1;"), message("oneof o { bool a = 1; bool b = 2; }"), True),
        ):
            self.assertEqual(reads("PROTOBUF", reader, writer), compatible, (writer, reader))

    def test_type_equality(self):
        """If this failed, different types with one name would be confused, or equal ones told apart."""
        self.assertFalse(reads("AVRO", record(name="E"), ENUM) or reads("AVRO", ENUM, record(name="E")))
        self.assertTrue(reads("JSON", {"allOf": [NUMBER]}, WHOLE) and reads("JSON", NUMBER, {"oneOf": [WHOLE]}))
        foreign = record(ID | {"type": ENUM | {"namespace": "x"}}, {"name": "b", "type": "x.E"})
        local = record(ID | {"type": ENUM}, {"name": "b", "type": "E"}, namespace="x")
        for definition in foreign, local:
            self.assertEqual(json.loads(schema("AVRO", definition).stored(False)), definition)
        first, other = (
            schema("PROTOBUF", message(fields)) for fields in ("bool a = 1; bool b = 2;", "bool b = 2; bool a = 1;")
        )
        self.assertEqual(
            [first.canonical(normalize) == other.canonical(normalize) for normalize in (False, True)], [False, True]
        )

    def test_one_incompatible_part_is_enough(self):
        """If this failed, a compatible field, branch or pattern would hide an incompatible one beside it."""
        for kind, outer, narrow, wide in (
            ("AVRO", lambda a, b: record({"name": "a", "type": a}, {"name": "b", "type": b}), "int", "long"),
            ("AVRO", lambda a, b: [INTS | {"items": a}, INTS_BY_NAME | {"values": b}], "int", "long"),
            ("JSON", lambda a, b: closed(a=a, b=b), WHOLE, NUMBER),
            ("JSON", lambda a, b: {"items": [a, b]}, WHOLE, NUMBER),
            ("JSON", lambda a, b: {"patternProperties": {"^a": a, "^b": b}}, WHOLE, NUMBER),
            ("JSON", lambda a, b: {"dependencies": {"a": a, "b": b}}, ["x", "y"], ["x"]),
            ("PROTOBUF", lambda a, b: message(f"{a} bool a = 1; {b} bool b = 2;"), "", "repeated"),
        ):
            for first in outer(narrow, wide), outer(wide, narrow):
                self.assert_widens(kind, first, outer(wide, wide))

    def test_alternatives_and_overlaps(self):
        """If this failed, one matching alternative would not suffice, or a partial overlap would."""
        order, other = record(ID), record(ID | TEXT, name="Sale", aliases=["Order"])
        pair = record(ID, ID | {"name": "b"}, name="Pair")
        patterns = {"patternProperties": {"a": NUMBER, "b": WHOLE}}
        for kind, reader, writer, compatible in (
            ("AVRO", [order, other], order, True),
            ("AVRO", order, record(ID, namespace="x"), True),
            ("AVRO", record(ID, name="Sale", aliases=["y.Order"]), record(ID, namespace="x"), False),
            ("AVRO", record(ID | {"type": pair, "default": {"id": 1}}), record(), False),
            ("AVRO", ENUM | {"symbols": ["A", "C"]}, ENUM | {"symbols": ["A", "B"]}, False),
            ("JSON", {"enum": [1, 3]}, {"enum": [1, 2]}, False),
            ("JSON", {"dependencies": {"a": ["x", "y"]}}, {"dependencies": {"a": ["x", "z"]}}, False),
            ("JSON", {"multipleOf": 2}, {"multipleOf": 3}, False),
            ("JSON", {"uniqueItems": True}, {"uniqueItems": False}, False),
            ("JSON", LATEST | {"contains": TEXT}, LATEST | {"contains": TEXT, "minContains": 0}, False),
            ("JSON", closed() | patterns, closed(ab=NUMBER), False),
            ("JSON", closed(ab=NUMBER) | patterns, closed(ab=NUMBER), False),
            ("JSON", closed() | patterns, closed(ab=WHOLE), True),
            ("JSON", TEXT, {"anyOf": [TEXT, NULL]}, False),
            ("JSON", {"allOf": [WHOLE, {"minimum": 0}]}, WHOLE, False),
            ("PROTOBUF", message("map<string, bool> a = 1;"), message("map<int32, bool> a = 1;"), False),
            (
                "PROTOBUF",
                message("oneof o { bool a = 1; bool b = 2; }"),
                message("oneof o { bool a = 1; } bool b = 2;"),
                False,
            ),
            ("PROTOBUF", message("required A a = 1;", "proto2"), message("optional A a = 1;", "proto2"), False),
            ("PROTOBUF", message("X a = 1;"), message("Y a = 1;"), False),
        ):
            self.assertEqual(reads(kind, reader, writer), compatible, (reader, writer))


class ValidityTests(SynchronousTestCase):
    def assert_boundary(self, kind, valid, *invalid):
        valid, *invalid = (
            SchemaText(kind, definition if kind == "PROTOBUF" else json.dumps(definition))
            for definition in (valid, *invalid)
        )
        do("validate", valid)
        for each in invalid:
            self.assertRaises(RegistryRefusal, do, "validate", each)

    def test_avro(self):
        """If this failed, a schema would be registered that Avro for Java cannot load."""
        for kind, *defaults in (
            ("int", -(1 << 31), -(1 << 31) - 1, True),
            ("long", (1 << 63) - 1, 1 << 63),
            ("boolean", False, 0),
            ("string", "", None),
            (INTS, [1], [1, "a"], {}),
            (INTS_BY_NAME, {"a": 1}, {"a": 1, "b": "c"}),
        ):
            self.assert_boundary("AVRO", *(record(ID | {"type": kind, "default": default}) for default in defaults))
        self.assert_boundary("AVRO", ["int"], ["int", "int"], [["int"]], ["null", ["int"]])
        self.assert_boundary(
            "AVRO",
            *(
                ENUM | change
                for change in (
                    {"default": "A"},
                    {"default": "B"},
                    {"symbols": ["A", "A"]},
                    {"symbols": "A"},
                    {"symbols": ["A", "1"]},
                    {"aliases": ["a-b"]},
                    {"symbols": ["1"]},
                )
            ),
        )
        self.assert_boundary("AVRO", *({"type": "fixed", "name": "F", "size": size} for size in (0, -1, 1.0, 1 << 31)))
        self.assert_boundary(
            "AVRO",
            record(ID),
            record(ID, ID),
            record(name="int"),
            record(namespace="a.1"),
            record(ID | {"order": "up"}),
        )

    def test_json(self):
        """If this failed, a schema would be registered that Confluent's validators cannot load."""
        self.assert_boundary(
            "JSON",
            True,
            [],
            {"allOf": [1]},
            {"required": [1]},
            {"required": ["a", 1]},
            {"type": ["null", "text"]},
            {"dependencies": {"a": [1]}},
            {"patternProperties": {"(": {}}},
        )
        self.assert_boundary(
            "JSON", DRAFT_4 | {"additionalProperties": True}, DRAFT_4 | {"not": True}, DRAFT_4 | {"exclusiveMaximum": 1}
        )
        self.assert_boundary("JSON", {"maxLength": (1 << 31) - 1}, {"maxLength": 1 << 31})
        self.assert_boundary("JSON", LATEST | {"maxLength": 1.0}, LATEST | {"maxLength": 1.5})

    def test_protobuf(self):
        """If this failed, a schema without a clear encoding would be registered, or a valid one refused."""
        for template, *values in (
            ("bool a = %d;", 18999, 19000),
            ("bool a = %d;", 20000, 19999),
            ("bool a = %d;", (1 << 29) - 1, 1 << 29),
            ("reserved 2 to 3, 7; bool a = %d;", 4, 3, 2, 7),
            ('reserved "a"; bool %s = 1;', "b", "a"),
            ("bool a = 1; bool %s = 2;", "b", "a"),
            ("message B {} message %s {}", "C", "B"),
            ("map<%s, bool> a = 1;", "bool", "bytes", "float"),
            ("oneof o { %s bool a = 1; }", "", "repeated"),
        ):
            self.assert_boundary("PROTOBUF", *(message(template % value) for value in values))

    def test_the_grammar_of_protobuf(self):
        """If this failed, a text that no client can parse would be registered."""
        invalid = (
            "reserved 1",
            "bool a = 1",
            "repeated map<bool, bool> a = 1;",
            "enum E { bool a = 1; }",
            "message B {",
            "bool a = x;",
        )
        self.assert_boundary(
            "PROTOBUF", message(""), *map(message, invalid), message("", "proto4"), "import a; message A {}"
        )


class ResolutionTests(SynchronousTestCase):
    def test_an_old_avro_value_gets_new_names_and_defaults(self):
        """If this failed, a renamed field would lose its value, or a default would replace one."""
        item = record(ID | {"aliases": ["number"], "default": 0}, {"name": "data", "type": "bytes", "default": "ÿ"})
        old, new = {"number": 7, "dropped": 1}, {"id": 7, "data": b"\xff"}
        for kind, value, expected in (
            (["null", item], old, new),
            (["null", item], None, None),
            (["null", INTS | {"items": item}], [old], [new]),
            (INTS_BY_NAME | {"values": item}, {"a": old}, {"a": new}),
            ([item, INTS_BY_NAME], old, old),
            (INTS | {"items": ENUM | {"symbols": ["A", "B"], "default": "A"}}, ["B", "C"], ["B", "A"]),
            (
                record({"name": "a", "type": ["null", INTS | {"items": item}], "default": [{"id": 7}]}, name="Sale"),
                {},
                {"a": [new]},
            ),
        ):
            self.assertEqual(schema("AVRO", kind).resolved(value), expected, kind)
        self.assertRaises(ValueError, schema("AVRO", record(ID)).resolved, {})
        for kind, expected in ("int", ({"number": "id"}, {"data": b"\xff"})), ("string", ({}, {})):
            self.assertEqual(
                schema("AVRO", item).evolution(schema("AVRO", record({"name": "number", "type": kind}))), expected
            )
