"""A serializer's choice of schema, and the boundary values of each type."""

from dataclasses import make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID

from pydantic import create_model
from twisted.trial.unittest import SynchronousTestCase

from nebula.client import Settings
from nebula.client.serialization.registry import RegistryClient
from nebula.errors import InvalidArgument, InvalidRecord, RegistryUnavailable, SchemaRefused, UndecodableRecord
from tests.client.memory_registry import client_with_registry
from tests.client.test_round_trips import PROTO_HEAD
from tests.client.test_serialization import Codec, Status, record_of
from tests.client.test_serialization_with_registry import generated

TIER = "quick"


def logical(name, kind="long", **overrides):
    return {"type": kind, "logicalType": name, **overrides}


MONEY = logical("decimal", "bytes", precision=4, scale=2)
MOMENT = datetime(1969, 12, 31, 23, 59, 59, 999_000, UTC)


class ValueLimitTests(SynchronousTestCase):
    def test_avro_limits(self):
        """If this failed, a value would be stored truncated, rounded or as another type."""
        for schema, valid, invalid in (
            ("int", [-(2**31), 2**31 - 1, 63, 64], [-(2**31) - 1, 2**31, True, 1.0]),
            ("long", [-(2**63), 2**63 - 1], [-(2**63) - 1, 2**63]),
            ("float", [0.5], [1e39, "1"]),
            ("boolean", [False, True], [1]),
            ("string", ["x" * 63, "x" * 64], [b"x", "\ud800"]),
            ({"type": "fixed", "name": "F", "size": 2}, [b"ab"], [b"a", b"abc"]),
            ({"type": "array", "items": "null"}, [[], [None] * 64], ["", [0]]),
            ({"type": "map", "values": "int"}, [{}, {"a": 1}], [[], {1: 1}, {"a": "1"}]),
            (MONEY, map(Decimal, ("99.99", "0.01", "1.28", "-1.29")), map(Decimal, ("100", "1.001", "NaN"))),
            (logical("local-timestamp-millis"), [MOMENT.replace(tzinfo=None)], [MOMENT.date()]),
        ):
            codec = Codec("AVRO", schema)
            for value in valid:
                self.assertEqual(codec.round_trip(value), value)
            for value in invalid:
                self.assertRaises(InvalidRecord, codec.encode, value)

    def test_round_trips(self):
        """If this failed, a field of a dataclass or model would come back changed."""
        rows = (
            (timedelta, -timedelta(1, 2, 30), "string", "google.protobuf.Duration"),
            (datetime, MOMENT, logical("timestamp-millis"), "google.protobuf.Timestamp"),
            (datetime, MOMENT.astimezone(timezone(timedelta(hours=2))), logical("timestamp-micros"), "string"),
            (date, MOMENT.date(), logical("date", "int"), "string"),
            (time, time(1, 2, 3, 4), logical("time-micros"), "string"),
            (Decimal, Decimal("-1.28"), MONEY, "confluent.type.Decimal"),
            (UUID, UUID(int=7), logical("uuid", "string"), "string"),
            (Status, Status.PAID, {"type": "enum", "name": "Status", "symbols": ["NEW", "PAID"]}, "Status"),
            (int | None, 0, ["null", "long"], "optional int64"),
            (int | None, None, ["null", "long"], "optional int64"),
            (set[int], {2**62, 1}, {"type": "array", "items": "long"}, "repeated int64"),
            (dict[UUID, float], {UUID(int=7): 0.1}, {"type": "map", "values": "double"}, "map<string, double>"),
        )
        hints, values, avro, protobuf = ({f"f{n}": row[index] for n, row in enumerate(rows, 1)} for index in range(4))
        fields = "".join(f"{kind} {name} = {name[1:]};" for name, kind in protobuf.items())
        record = {"type": "record", "name": "M", "fields": [{"name": name, "type": avro[name]} for name in avro]}
        codecs = Codec("AVRO", record), Codec("PROTOBUF", f"{PROTO_HEAD} message M {{{fields}}}"), Codec("JSON", {})
        models = [create_model("M", __config__={"strict": strict}, **hints) for strict in (False, True)]
        for cls in (make_dataclass("M", hints.items()), *models):
            for codec in codecs:
                self.assertEqual(codec.decode(codec.encode(cls(**values)), cls), cls(**values))


class SchemaChoiceTests(SynchronousTestCase):
    def setUp(self):
        self.client = client_with_registry()
        self.serializer = self.client.serializer

    def test_versions(self):
        """If this failed, records would name another schema than the program has chosen."""
        calls = {"schema": '"int"'}, {"schema": '"long"'}, {}, {"version": 1}, {"schema": '"int"', "register": False}
        self.assertEqual([self.serializer("s", **call).schema_id for call in calls], [1, 2, 2, 1, 1])
        self.assertRaises(SchemaRefused, self.serializer, "s", '"string"')

    def test_refused_call_registers_nothing(self):
        """If this failed, a look-up or a mistake would change the registry."""
        self.serializer("s", create_model("M", a=int))
        for schema in ('"int"', create_model("M", a=int, b=(int, 0)), generated()[0]):
            self.assertRaises(SchemaRefused, self.serializer, "s", schema, register=False)
        for options in ({"version": 1}, {"message": "M"}, {"references": [{"name": "a"}]}):
            self.assertRaises(InvalidArgument, self.serializer, "new", '"int"', **options)
        self.assertEqual(len(self.client._registry.schemas), 1)

    def test_record_is_decoded_only_as_what_it_is(self):
        """If this failed, bytes would be read with another schema or message type."""
        bill, money = generated()
        message = bill(total=money(cents=5))
        record = record_of(self.serializer("s", bill)(message))._replace(key=b"7")
        self.assertEqual((self.client.decode(record, money | bill), self.client.decode(record, key=True)), (message, 7))
        self.assertRaises(UndecodableRecord, self.client.decode, record, money)
        self.assertIsNone(self.client.decode(record_of(None)))
        for data in (b"", b"\0\0\0\1\0{}"):
            self.assertRaises(UndecodableRecord, self.client.decode, record_of(data))

    def test_json_schema_with_a_reference(self):
        """If this failed, a value that violates a referenced schema would be published."""
        self.serializer("part", {"type": "integer"}, kind="json")
        references = [{"name": "part.json", "subject": "part", "version": 1}]
        encode = self.serializer("s", {"properties": {"a": {"$ref": "part.json"}}}, references=references)
        self.assertEqual(self.client.decode(record_of(encode({"a": 1}))), {"a": 1})
        self.assertRaisesRegex(InvalidRecord, "value.a", encode, {"a": "1"})


class RegistryResponseTests(SynchronousTestCase):
    def schema(self, status, content):
        registry = RegistryClient(Settings())
        registry._exchange = lambda *_request: (status, content)
        return registry.by_id(1, deadline=0)

    def test_only_a_missing_schema_is_the_records_fault(self):
        """If this failed, valid records would count as undecodable because of a denial or a wrong URL."""
        self.assertIsNone(self.schema(404, b'{"error_code": 40403, "message": ""}'))
        for status, content in (
            (404, b'{"error_code": 40401, "message": ""}'),
            (404, b"<html>"),
            (403, b'{"error_code": 40301, "message": ""}'),
            (302, b'{"schemaType": "JSON", "schema": "{}"}'),
            (200, b'{"schemaType": "XML", "schema": "{}"}'),
        ):
            self.assertRaises(SchemaRefused, self.schema, status, content)

    def test_statuses_of_an_outage(self):
        """If this failed, an overloaded registry or its proxy would stop a worker."""
        for status in (408, 429, 500, 502, 503, 504):
            self.assertRaises(RegistryUnavailable, self.schema, status, b"")
