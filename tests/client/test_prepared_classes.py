"""Readers and writers that the client prepares once for a class or a message type."""

from collections.abc import Mapping
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal

from google.protobuf import json_format
from pydantic import BaseModel, create_model
from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.records.building import encoded
from nebula.client.serialization import dump_checks
from nebula.client.serialization.compiled_reads import compile_read
from nebula.client.serialization.pydantic_models import reader_of
from nebula.errors import InvalidRecord
from nebula.schemas import SchemaText, parsed
from nebula.schemas.values import declared_form, exact_time
from tests.client.test_round_trips import PROTO_HEAD, Envelope
from tests.client.test_serialization import Codec, Line, record_of

TIER = "quick"


@dataclass
class Basket:
    lines: list[Line] = field(default_factory=list)
    parts: Mapping[str, list[Basket] | None] = field(default_factory=dict)
    note: str = field(default="", kw_only=True)


def read(cls, value):
    return record_of(encoded(value, "value")).json(cls)


class ReadingTests(SynchronousTestCase):
    def test_a_class_is_compiled_once(self):
        """If this failed, each record of a generic class would wait for Python's compiler."""
        read(Envelope[int], {"body": 1})
        compiled = compile_read.cache_info().misses
        self.assertEqual(read(Envelope[date] | None, {"body": "2026-03-01"}), Envelope(date(2026, 3, 1)))
        self.assertEqual(compile_read.cache_info().misses, compiled)

    def test_defaults(self):
        """If this failed, records would share a default list, or a keyword-only field would be lost."""
        first, second = read(Basket, {}), read(Basket, {"note": "a"})
        self.assertEqual((first, second), (Basket(), Basket(note="a")))
        self.assertIsNot(first.lines, second.lines)

    def test_constructors_of_the_program(self):
        """If this failed, a class with its own constructor would get a field as another argument."""

        class Swapped(Line):
            def __init__(self, count=5, sku=""):
                super().__init__(sku, count)

        class Open(Line):
            def __init__(self, sku, count=1, **others):
                super().__init__(sku, count)

        class Replaced(Line):
            def __new__(cls, *positional, **keywords):
                return positional, keywords

        self.assertEqual(vars(read(Swapped, {"sku": "a"})), {"sku": "a", "count": 5})
        self.assertEqual(vars(read(Open, {"sku": "a", "count": 2})), {"sku": "a", "count": 2})
        self.assertEqual(read(Replaced, {"sku": "a"}), ((), {"sku": "a"}))

    def test_names_of_fields(self):
        """If this failed, a field would be mistaken for a variable of the compiled function."""
        values = {"plain": 1, "path": 2, "cls": 3, "v1": 4, "größe": 5}
        self.assertEqual(vars(read(make_dataclass("Names", dict.fromkeys(values, int).items()), values)), values)

    def test_paths_in_errors(self):
        """If this failed, an error would not say where the wrong value is."""
        for line, reason in ({"sku": 1}, ".sku is 1, and should be"), ({}, " does not match Line: .* 'sku'"):
            with self.assertRaisesRegex(ValueError, rf": value.parts\['a'\]\[0\].lines\[1\]{reason}"):
                read(Basket, {"parts": {"a": [{"lines": [{"sku": ""}, line]}]}})

    def test_validation_of_a_model(self):
        """If this failed, a model's own `model_validate` would be skipped, or its result would depend on the parser."""

        class Own(BaseModel):
            @classmethod
            def model_validate(cls, plain):
                return "own"

        class Coerced(BaseModel, coerce_numbers_to_str=True):
            text: str

        class Either(BaseModel):
            day: date | str

        self.assertEqual(read(Own, {}), "own")
        self.assertEqual(read(Coerced, {"text": 1.0}).text, "1.0")
        self.assertEqual(read(Either, {"day": "2026-03-01"}).day, "2026-03-01")

    def test_pydantic_parses_for_a_simple_model(self):
        """If this failed, each record would become dicts before it becomes a model."""
        cls = create_model("Order", lines=list[create_model("Line", count=int | None)])
        self.patch(reader_of(cls), "_parse", lambda _data: self.fail("it is parsed separately"))
        self.assertEqual(read(cls, {"lines": [{"count": 1}]}).lines[0].count, 1)

    def test_other_forms_of_json(self):
        """If this failed, valid JSON would be refused, or what follows a value would be ignored."""
        for data in b" [1.10]", b"[1.10]\r\n", *map("[1.10]".encode, ("utf-8-sig", "utf-16", "utf-16-le")):
            self.assertEqual(repr(record_of(data).json(list[Decimal])), "[Decimal('1.10')]")
        for data in b"[1] 2", b"[1]\x0c":
            self.assertRaisesRegex(ValueError, "Extra data", record_of(data).json)


class PublishingTests(SynchronousTestCase):
    def test_names_that_end_in_a_digit(self):
        """If this failed, each value with a field such as `line2` would be parsed again when it is published."""
        parsed_again = []
        self.patch(dump_checks, "_decode_names", parsed_again.append)
        for key in "line2", -2, 1e22:
            encoded({key: "1"}, "value")
        self.assertEqual(parsed_again, ['{"-2":"1"}', '{"1e+22":"1"}'])


class ProtobufTests(SynchronousTestCase):
    SCHEMA = f"""{PROTO_HEAD} message M {{ Status status = 1; map<string, int32> counts = 2; repeated int32 ids = 3;
        float share = 4; google.protobuf.Timestamp at = 5; oneof to {{ string name = 6; M inner = 7; }}
        repeated M others = 8; }}"""

    def setUp(self):
        self.codec = Codec("PROTOBUF", self.SCHEMA)

    def test_exact_types_need_no_json_mapping(self):
        """If this failed, a message with such a field would take ten times as long to write."""
        self.patch(json_format, "ParseDict", lambda *_given, **_options: self.fail("the JSON mapping is used"))
        value = {"status": "PAID", "counts": {"a": 1}, "ids": [], "share": 0.5, "at": datetime(1969, 1, 1, tzinfo=UTC)}
        value |= {"name": "a", "inner": None, "others": []}
        self.assertEqual(self.codec.round_trip({"others": [value]})["others"], [value])

    def test_what_the_constructor_would_change(self):
        """If this failed, a value would silently be stored as another, or not at all."""
        for value in {"share": 1e39}, {"name": "a", "inner": {}}, {"counts": {b"a": 1}}, {"ids": [True]}:
            self.assertRaises(InvalidRecord, self.codec.encode, {"others": [{}, value]})
        self.assertRaises(InvalidRecord, self.codec.encode, {"counts": {"\ud800": 1}})
        exact = exact_time(datetime(2026, 1, 1, tzinfo=UTC), 1)
        self.assertEqual(self.codec.round_trip({"at": exact})["at"].nanosecond, 1)

    def test_the_value_is_not_changed(self):
        """If this failed, publishing would replace the items of a program's list."""
        value = {"others": [{}, {"ids": (1,)}, {"inner": {"share": 1}}]}
        before = repr(value)
        others = self.codec.round_trip(value)["others"]
        self.assertEqual((repr(value), others[1]["ids"], others[2]["inner"]["share"]), (before, [1], 1.0))

    def test_a_type_is_inspected_once(self):
        """If this failed, each record would be decoded slowly, or `as_declared` would depend on earlier records."""
        text = 'syntax = "proto3"; import "google/protobuf/struct.proto"; message M { google.protobuf.Struct s = 1; }'
        schema, payload = parsed(SchemaText("PROTOBUF", text, ())), b"\0\x0a\0"
        self.assertEqual(schema.decode(payload), {"s": {}})
        for name in "_add_layout", "_add_indexed":
            self.patch(type(schema), name, None)
        self.assertEqual(declared_form(schema).decode(payload), {"s": {"fields": {}}})
