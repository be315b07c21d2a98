"""Values through JSON, Avro and Protobuf and back, and the client's requests to a registry.
`tests.client` has a real one."""

import json
import socket
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from http.server import BaseHTTPRequestHandler, HTTPServer
from importlib import import_module
from threading import Thread
from typing import Any, Literal, NotRequired, ReadOnly, Required, TypedDict
from uuid import UUID

from google.protobuf import message_factory
from twisted.trial.unittest import SynchronousTestCase

from nebula.client import Message, NebulaClient, Serializer
from nebula.client.core.records.building import encoded
from nebula.client.serialization.instances import FROM_JSON, json_steps
from nebula.client.serialization.serializers import decode
from nebula.errors import InvalidArgument, InvalidRecord, RegistryUnavailable, SchemaRefused, UndecodableRecord
from nebula.schemas import SchemaText, parsed

TIER = "quick"


class Status(Enum):
    NEW = "new"
    PAID = "paid"


@dataclass
class Line:
    sku: str
    count: int = 1


@dataclass
class Order:
    id: UUID
    at: datetime
    day: date
    total: Decimal
    status: Status
    lines: list[Line]
    gift: Line | None = None
    tags: dict[str, float] = field(default_factory=dict)


ORDER = Order(
    UUID(int=7), datetime(2026, 1, 2, 3, 4, 5, 678901, UTC), date(1969, 12, 31),
    Decimal("-1234567890123456789012345678.10"), Status.PAID, [Line("a", 2), Line("é")], Line("bow"), {"weight": 0.1},
)  # fmt: skip
AVRO: Any = {
    "type": "record", "name": "Order", "namespace": "shop", "fields": [
        {"name": "id", "type": {"type": "string", "logicalType": "uuid"}},
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-micros"}},
        {"name": "day", "type": {"type": "int", "logicalType": "date"}},
        {"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 30, "scale": 2}},
        {"name": "status", "type": {"type": "enum", "name": "Status", "symbols": ["NEW", "PAID"]}},
        {"name": "lines", "type": {"type": "array", "items": {"type": "record", "name": "Line", "fields": [
            {"name": "sku", "type": "string"}, {"name": "count", "type": "int", "default": 1}]}}},
        {"name": "gift", "type": ["null", "Line"], "default": None},
        {"name": "tags", "type": {"type": "map", "values": "double"}, "default": {}},
    ],
}  # fmt: skip
PROTO = """
syntax = "proto3"; package shop; import "google/protobuf/timestamp.proto"; import "confluent/type/decimal.proto";
message Order {
  message Line { string sku = 1; int32 count = 2; }
  enum Status { NEW = 0; PAID = 1; }
  string id = 1; google.protobuf.Timestamp at = 2; string day = 3; confluent.type.Decimal total = 4; Status status = 5;
  repeated Line lines = 6; Line gift = 7; map<string, double> tags = 8;
}
message Blob { bytes data = 1; }
"""
JSON_SCHEMA = {"type": "object", "properties": {"lines": {"items": {"properties": {"count": {"type": "integer"}}}}}}


@dataclass
class Paid:
    cents: int = 0


@dataclass
class Refunded:
    cents: int = 0


@dataclass
class Cancelled:
    cents: int
    reason: str


@dataclass
class Branch:
    weight: float
    branches: list[Branch] = field(default_factory=list)
    prices: dict[str, list[Price]] | None = None


@dataclass
class Price:
    amount: Decimal


def event(name: str) -> Any:
    return {"type": "record", "name": name, "namespace": "shop", "fields": [{"name": "cents", "type": "long"}]}


def record_of(value: bytes | None) -> Message:
    return Message("orders", 3, 9, 0, None, value, ())


def instance_of(hint: Any, plain: Any) -> Any:
    return json_steps(hint)[2](plain, "value", FROM_JSON)


class Charge(TypedDict):
    cents: ReadOnly[int]
    count: ReadOnly[NotRequired[int]]


class PartialCharge(TypedDict, total=False):
    cents: Required[int]
    count: int


class Codec:
    """A serializer and the decoder of the same schema."""

    def __init__(self, kind: str, schema: Any, message: str | None = None) -> None:
        text = SchemaText(kind, schema if kind == "PROTOBUF" else json.dumps(schema))
        self._schema = parsed(text)
        module = import_module(f"nebula.client.serialization.{kind.lower()}_writer")
        self.encode = Serializer("s", 258, module.writer(self._schema, text, message))

    def decode(self, data: bytes, into: Any = None, reader: Codec | None = None) -> Any:
        return decode(record_of(data), "value", self._schema, data[5:], into, reader and reader._schema)

    def round_trip(self, value: Any) -> Any:
        return self._schema.decode(self.encode(value)[5:])


class ValueTests(SynchronousTestCase):
    """Encoding and decoding, without a registry."""

    def test_dataclasses(self) -> None:
        """If this failed, a date, decimal, UUID or enum would be refused, or come back as something else."""
        for order in (ORDER, replace(ORDER, gift=None, lines=[], status=Status.NEW, total=Decimal(0))):
            self.assertEqual(record_of(encoded(order, "value")).json(Order), order)
            for codec in (Codec("AVRO", AVRO), Codec("PROTOBUF", PROTO), Codec("JSON", JSON_SCHEMA)):
                self.assertEqual(instance_of(Order, codec.round_trip(order)), order)

    def test_wire_format(self) -> None:
        """If this failed, other clients would look for another schema or message type,
        or a tombstone would get a value."""
        self.assertEqual(Codec("AVRO", "long").encode(42), b"\0\0\0\1\2\x54")
        self.assertEqual(Codec("AVRO", "bytes").encode(b"raw")[5:], b"raw")
        self.assertIsNone(Codec("AVRO", "long").encode(None))
        for message, data in ((None, b"\0"), ("Blob", b"\2\2"), ("shop.Order.Line", b"\4\0\0")):
            self.assertEqual(Codec("PROTOBUF", PROTO, message).encode({})[5:], data)

    def test_values_that_do_not_match_the_schema(self) -> None:
        """If this failed, a value would be stored rounded or incomplete, or the error would not name the field."""
        avro, protobuf, plain = Codec("AVRO", AVRO), Codec("PROTOBUF", PROTO), vars(ORDER)
        for codec, value, message in (
            (avro, plain | {"total": Decimal("0.001")}, "value.total is 0.001"),
            (avro, plain | {"total": Decimal("1E+28")}, "precision 30"),
            (avro, plain | {"total": 0.5}, "type decimal"),
            (avro, plain | {"day": ORDER.at}, "value.day"),
            (avro, plain | {"status": "LOST"}, "one of NEW, PAID"),
            (avro, plain | {"gift": {"sku": "a", "count": 1 << 31}}, "value.gift.count is 2147483648"),
            (avro, plain | {"lines": [{"count": 1}]}, "value.lines[0].sku is missing"),
            (avro, plain | {"lines": [Line("a", True)]}, "value.lines[0].count is True"),
            (avro, plain | {"totl": 1}, "lacks: totl"),
            (protobuf, plain | {"totl": 1}, "lacks: totl"),
            (protobuf, plain | {"lines": [Line("a", 1 << 31)]}, "count"),
            (protobuf, plain | {"id": b"bytes"}, "value.id"),
            (Codec("PROTOBUF", PROTO, "Blob"), {"data": "text"}, "should be bytes"),
            (Codec("JSON", JSON_SCHEMA), {"lines": [{"count": "1"}]}, "value.lines[0].count"),
            (Codec("JSON", {"$ref": "elsewhere.json"}), {}, "not among its references"),
        ):
            self.assertIn(message, str(self.assertRaises(InvalidRecord, codec.encode, value)))

    def test_two_spellings_of_a_key(self) -> None:
        """If this failed, one of two values would be lost without an error,
        or a value that loses nothing would be refused."""
        fields = "map<string, int32> s = 1; map<int32, int32> i = 2; int32 a_b = 3;"
        proto = Codec("PROTOBUF", f'syntax = "proto3"; message M {{ {fields} }}')
        avro = Codec("AVRO", {"type": "map", "values": "int"})
        for value in ({"s": {1: 1, "1": 2}}, {"i": {1: 1, "01": 2}}, {"i": {1: 1, "1.0": 2}}, {"a_b": 1, "aB": 2}):
            self.assertRaisesRegex(InvalidRecord, "has two values for", proto.encode, value)
        self.assertRaisesRegex(InvalidRecord, "has two values for", avro.encode, {Status.NEW: 1, "new": 2})
        self.assertEqual(proto.round_trip({"s": {1: 1, "1": 1, "01": 2}})["s"], {"1": 1, "01": 2})
        self.assertEqual(avro.round_trip({Status.NEW: 1, "new": 1, "paid": 2}), {"new": 1, "paid": 2})

    def test_protobuf_keys_without_a_text(self) -> None:
        """If this failed, the key None would come back as "None" and bytes in base64,
        or a key that is kept would be refused."""
        codec = Codec("PROTOBUF", 'syntax = "proto3"; message M { map<string, int32> s = 1; }')
        for key in (None, b"a", (1, 2), frozenset({1})):
            self.assertRaisesRegex(InvalidRecord, "value.s has the key", codec.encode, {"s": {key: 1}})
        kept = {Status.NEW: 1, 2: 2, True: 3, 1.5: 4}
        self.assertEqual(codec.round_trip({"s": kept})["s"], {"new": 1, "2": 2, "true": 3, "1.5": 4})

    def test_avro_unions_and_defaults(self) -> None:
        """If this failed, a value would go to a branch that changes it,
        or a missing field would not get its default."""
        for schema, value in (
            (["float", "double"], 0.1),
            (["double", "long"], (1 << 60) + 1),
            (["int", "boolean"], True),
        ):
            self.assertEqual(repr(Codec("AVRO", schema).round_trip(value)), repr(value))
        twins = [
            {"type": "record", "name": name, "fields": AVRO["fields"][5]["type"]["items"]["fields"]}
            for name in ("Other", "Line")
        ]
        self.assertEqual(Codec("AVRO", twins).encode(Line("a"))[5], 2)
        defaults = {"type": "record", "name": "R", "fields": [{"name": "b", "type": "bytes", "default": "\xff"}]}
        self.assertEqual(Codec("AVRO", defaults).round_trip({}), {"b": b"\xff"})

    def test_named_branches(self) -> None:
        """If this failed, a record would be written or read as another type than it names,
        or a guess would hide that."""
        union = Codec("AVRO", [event("Paid"), event("Refunded"), event("Voided")])
        for value in (("Refunded", {"cents": 5}), ("shop.Refunded", Paid(5)), {"-type": "Refunded", "cents": 5}):
            self.assertEqual(union.encode(value)[5:], b"\2\x0a")
        self.assertRaisesRegex(InvalidRecord, "is a Lost, not", union.encode, {"-type": "Lost", "cents": 5})
        self.assertRaisesRegex(InvalidRecord, "fits both", Codec("AVRO", [event("A"), event("B")]).encode, Paid(5))
        for into in (Paid, Paid | None, Paid | Refunded):
            voided = union.encode(("Voided", {"cents": 5}))
            self.assertRaisesRegex(UndecodableRecord, "is a shop.Voided, not a Paid", union.decode, voided, into)
        refunded, voided = Codec("AVRO", event("Refunded")), Codec("AVRO", event("Voided"))
        self.assertEqual(refunded.decode(refunded.encode(Refunded(5)), Paid | Refunded), Refunded(5))
        self.assertRaisesRegex(UndecodableRecord, "fits both", voided.decode, voided.encode(Paid(5)), Paid | Refunded)
        for value in (Paid(1), Cancelled(1, "late")):
            self.assertEqual(record_of(encoded(value, "value")).json(Paid | Cancelled), value)

    def test_renamed_fields(self) -> None:
        """If this failed, a field that a later schema has renamed would be read as its class's default."""
        old = Codec("AVRO", {"type": "array", "items": event("Paid") | {"fields": [{"name": "sum", "type": "long"}]}})
        renamed = [
            {"name": "cents", "type": "long", "aliases": ["sum"]},
            {"name": "reason", "type": "string", "default": "?"},
        ]
        new = Codec("AVRO", {"type": "array", "items": event("Paid") | {"fields": renamed}})
        self.assertEqual(old.decode(old.encode([{"sum": 500}]), list[Cancelled], new), [Cancelled(500, "?")])

    def test_json_numbers(self) -> None:
        """If this failed, another producer's JSON number would be rounded or refused on its way into a Decimal."""
        data, into = b"[1.234567890123456789, 19.90, 0.5, [0.5]]", tuple[Decimal, Decimal, float, Any]
        for model_value in (record_of(data).json(into), Codec("JSON", {}).decode(bytes(5) + data, into)):
            self.assertEqual((str(model_value[0]), str(model_value[1])), ("1.234567890123456789", "19.90"))
            self.assertEqual((type(model_value[2]), type(model_value[3][0])), (float, float))

    def test_a_decimal_deep_in_a_class(self) -> None:
        """If this failed, a number would be rounded to a float before it became a Decimal."""
        text = '{"weight": 0.5, "branches": [{"weight": 1, "prices": {"a": [{"amount": 0.12345678901234567890}]}}]}'
        expected = Branch(0.5, [Branch(1.0, [], {"a": [Price(Decimal("0.12345678901234567890"))]})])
        for data in text.encode(), f" {text}\n".encode("utf-8-sig"), f"{text}\r\n".encode(), text.encode("utf-16-le"):
            self.assertEqual(repr(record_of(data).json(Branch)), repr(expected))
        self.assertIn("Extra data", str(self.assertRaises(ValueError, record_of(f"{text} 1".encode()).json, Branch)))

    def test_typed_dicts_and_sets(self) -> None:
        """If this failed, a typed dict would keep JSON's types or be refused, or a set could not be published."""
        tagged = TypedDict("tagged", {"tags": set[UUID]})  # noqa: UP013
        self.assertEqual(record_of(encoded({"tags": {ORDER.id}}, "value")).json(tagged), {"tags": {ORDER.id}})
        self.assertEqual(record_of(b'{"tags": [], "more": 0.5}').json(tagged), {"tags": set(), "more": 0.5})
        dated = TypedDict("dated", {"tags": list[date]})  # noqa: UP013
        self.assertEqual(record_of(b'{"tags": ["1969-12-31"]}').json(tagged | dated), {"tags": [ORDER.day]})
        self.assertRaises(ValueError, record_of(b'{"tags": 1}').json, tagged | dated)
        self.assertRaisesRegex(ValueError, "should be of type tagged", record_of(b"[]").json, tagged)

    def test_a_typed_dict_is_checked(self) -> None:
        """If this failed, a handler would multiply the text "1990", or miss a required member."""
        for cls in Charge, PartialCharge:
            self.assertEqual(record_of(b'{"cents": 1990}').json(cls), {"cents": 1990})
            for data, reason in (
                (b'{"cents": "1990"}', "value.cents is '1990', and should be of type int"),
                (b'{"cents": 1, "count": null}', "value.count is None"),
                (b'{"count": 2}', "it lacks cents"),
            ):
                self.assertRaisesRegex(ValueError, reason, record_of(data).json, cls)

    def test_protobuf_dicts_and_dataclasses_give_the_same_result(self) -> None:
        """If this failed, a dict that goes to the constructor would get other bytes, or escape a check."""
        codec = Codec("PROTOBUF", 'syntax = "proto3"; message Line { string sku = 1; int32 count = 2; }')
        self.assertEqual(codec.encode({"sku": "é", "count": -2}), codec.encode(Line("é", -2)))
        for count in 1 << 31, True, [1]:
            self.assertRaisesRegex(InvalidRecord, "count", codec.encode, {"sku": "a", "count": count})

    def test_protobuf_members_that_need_conversion_beside_others(self) -> None:
        """If this failed, converting one member of a message would drop the others, or an error would lack its path."""
        codec = Codec("PROTOBUF", PROTO)
        lines = [{"sku": "a", "count": "2"}, Line("b"), {"sku": None}]
        found = codec.round_trip({"id": "x", "status": Status.PAID, "lines": lines, "gift": {}})
        self.assertEqual(found["lines"], [{"sku": "a", "count": 2}, {"sku": "b", "count": 1}, {"sku": "", "count": 0}])
        self.assertEqual((found["id"], found["status"], found["gift"]), ("x", "PAID", {"sku": "", "count": 0}))
        error = self.assertRaises(InvalidRecord, codec.round_trip, {"lines": [{}, {"other": None}]})
        self.assertIn("value.lines[1] has fields that shop.Order.Line lacks: other", str(error))

    def test_a_newer_protobuf_class(self) -> None:
        """If this failed, the serializer would write a field that its schema lacks,
        and `decode` would refuse the record."""
        newer = Codec("PROTOBUF", 'syntax = "proto3"; message M { int64 id = 1; string note = 2; }')._schema
        cls = message_factory.GetMessageClass(newer.descriptor.message_types_by_name["M"])
        older = Codec("PROTOBUF", 'syntax = "proto3"; message M { int64 id = 1; }')
        self.assertEqual(older.round_trip(cls(id=7)), {"id": 7})
        self.assertRaisesRegex(InvalidRecord, "no field of M", older.encode, cls(id=7, note="gift"))

    def test_instances(self) -> None:
        """If this failed, a handler would get a field of another type than its class declares,
        or fail on a field added later."""
        self.assertEqual(instance_of(Line, {"sku": "a", "added": 1}), Line("a"))
        self.assertEqual(
            instance_of(dict[int, tuple[date, Literal["a"]]], {"1": ["2026-01-02", "a"]}), {1: (date(2026, 1, 2), "a")}
        )
        for value, message in (
            (b'{"count": 1}', "'sku'"),
            (b'{"sku": "a", "count": "1"}', "value.count is '1'"),
            (b"null", "None"),
        ):
            with self.assertRaisesRegex(ValueError, f"orders-3, offset 9: .*{message}"):
                record_of(value).json(Line)
        self.assertIn("client.decode", str(self.assertRaises(ValueError, record_of(b"\0\0\0\0\1T").json)))


class RegistryRequestTests(SynchronousTestCase):
    """Against a registry that responds from a script."""

    def setUp(self) -> None:
        self.responses: list[tuple[int, Any]] = []
        self.requests: list[tuple[str, str | None]] = []
        test = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                test.requests.append((self.path, self.headers["Authorization"]))
                status, body = test.responses.pop(0)
                self.send_response_only(status)
                self.send_header("Location", "/elsewhere")
                self.end_headers()
                self.wfile.write(json.dumps(body).encode())

        server = self.enterContext(HTTPServer(("127.0.0.1", 0), Handler))
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(server.shutdown)
        self.address = f"127.0.0.1:{server.server_port}"
        unused = self.enterContext(socket.socket())
        unused.bind(("127.0.0.1", 0))
        self.down = f"127.0.0.1:{unused.getsockname()[1]}"
        self.record = record_of(b"\0\0\0\0\7\x54")

    def client(self, url: str, **settings: Any) -> NebulaClient:
        return self.enterContext(NebulaClient(self.down, registry_url=url, user="kafka", password="secret", **settings))

    def test_failover_and_cache(self) -> None:
        """If this failed, one registry node's outage would stop a consumer, or each record would cost a request."""
        client = self.client(f"http://{self.down},http://ada:p%40ss@{self.address}/prefix/")
        self.responses += [(503, {}), (200, {"schema": '"long"'})]
        self.assertEqual([client.decode(self.record) for _ in range(2)], [42, 42])
        self.assertEqual(self.requests, [("/prefix/schemas/ids/7", "Basic YWRhOnBAc3M=")] * 2)

    def test_credentials(self) -> None:
        """If this failed, the broker's password would go to another company's registry,
        or the registry's would be shown."""
        self.responses += [(200, {"schema": '"long"'})] * 2
        self.client(f"http://{self.address}").decode(self.record)
        self.client(f"http://{self.address}", registry_token=lambda: "t").decode(self.record)
        self.assertEqual([authorization for _path, authorization in self.requests], [None, "Bearer t"])
        client = self.client(f"http://ada:hidden@{self.down}")
        outage = self.assertRaises(RegistryUnavailable, client.decode, self.record, timeout=0.05)
        invalid = self.assertRaises(InvalidArgument, self.client, "ada:hidden@host")
        self.assertTrue(outage.retriable)
        self.assertNotIn("hidden", f"{outage} {invalid} {client._core.settings}")

    def test_token_failures(self) -> None:
        """If this failed, valid records would become dead letters while no token is available,
        or their headers would show the token."""
        for token in (lambda: {"error": "unavailable"}["access_token"], "hidden\nhidden", "hidden\u2026"):
            client = self.client(f"http://{self.address}", registry_token=token)
            outage = str(self.assertRaises(RegistryUnavailable, client.decode, self.record, timeout=0.05))
            self.assertIn("registry_token", outage)
            self.assertNotIn("hidden", outage)
        self.responses.append((200, {"schema": '"long"'}))
        self.assertEqual(self.client(f"http://{self.address}", registry_token="t\n").decode(self.record), 42)
        self.assertEqual(self.requests, [("/schemas/ids/7", "Bearer t")])

    def test_bad_responses(self) -> None:
        """If this failed, a wrong URL would look like a bad record, a redirect would be followed,
        or a reference would loop."""
        client = self.client(f"http://{self.address}")
        for response in (
            (404, "<html>"),
            (302, ""),
            (200, {}),
            (200, {"schema": "{"}),
            (401, {"error_code": 401, "message": "no"}),
        ):
            self.responses.append(response)
            self.assertRaises(SchemaRefused, client.decode, self.record)
        self.responses.append((404, {"error_code": 40403, "message": "Schema 7 not found"}))
        self.assertRaises(UndecodableRecord, client.decode, self.record)
        self.responses += [(200, {"schema": '"long"', "references": [{"name": "a", "subject": "a", "version": 1}]})] * 2
        self.assertEqual((client.decode(self.record), len(self.requests)), (42, 8))
        self.assertIn("registry_url", str(self.assertRaises(InvalidArgument, self.client("").decode, self.record)))
