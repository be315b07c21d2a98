"""Decoding by a schema: every value arrives as it was written, and bytes that only look like a schema's stay bytes."""

import json
import pickle
from datetime import UTC, date, datetime, time
from decimal import Decimal
from io import BytesIO
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import fastavro
from twisted.trial.unittest import SynchronousTestCase

from nebula.schemas import UndecodableValue
from nebula.schemas.store import SchemaStore, guid_of
from nebula.schemas.values import (
    SchemaDecoder,
    declared_form,
    decode_value,
    decoded_json,
    is_reshaped,
    jsonable,
    may_describe,
)
from tests.schemas.for_fastavro import for_fastavro
from tests.schemas.test_kinds import ID, message, proto, record, schema

TIER = "quick"

AN_ID = "0f8fad5b-d9cb-469f-a165-70867728950e"


def avro_bytes(kind: Any, value: Any) -> bytes:
    out = BytesIO()
    fastavro.schemaless_writer(out, kind, value)
    return out.getvalue()


def nested(number: int, data: bytes) -> bytes:
    """A field of Protobuf that has a message, a string or bytes."""
    return bytes([number << 3 | 2, len(data)]) + data


class DecoderTests(SynchronousTestCase):
    def setUp(self) -> None:
        timed = record(ID, {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}, "default": "?"})
        inner = proto(
            "message A {} message B { message C { int64 n = 1; optional bytes b = 2; map<string, E> m = 3; "
            "} } enum E { X = 0; }"
        )
        self.contents = [
            {"schema": json.dumps(timed)},
            {"schemaType": "JSON", "schema": "{}"},
            {"schemaType": "PROTOBUF", "schema": inner},
        ]
        rows = [
            SchemaStore().record("SCHEMA", "a-value", content | {"id": index}, index)
            for index, content in enumerate(self.contents, 1)
        ]
        self.requested_ids: list[int] = []

        def read(offset: int) -> list[Any]:
            self.requested_ids.append(offset)
            return [SimpleNamespace(offset=at, key=key, value=value) for at, (key, value) in enumerate(rows)][offset:]

        self.rows, self.decoder = rows, SchemaDecoder(read)
        self.decode = self.decoder.decode

    def test_all_kinds(self) -> None:
        """If this failed, a value would be shown as another one than its serializer was given."""
        avro = self.decode(b"\0\0\0\0\1\x0e\xd0\x0f")
        self.assertEqual(avro, {"id": 7, "at": datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC)})
        self.assertEqual(jsonable([avro["at"], b"\xff", float("inf")]), ["1970-01-01T00:00:01+00:00", "/w==", "inf"])
        self.assertEqual(self.decode(b"\0\0\0\0\2[1]"), [1])
        self.assertEqual(self.decode(b"\0\0\0\0\3\0"), {})
        header = [("__value_schema_id", b"\1" + UUID(guid_of(self.contents[2])).bytes + b"\4\2\0")]
        self.assertEqual(
            self.decode(b"\x08\x05\x1a\x03\x0a\x01k", "other", headers=header), {"n": 5, "b": None, "m": {"k": "X"}}
        )
        self.assertEqual(self.requested_ids, [0])

    def test_undecodable_records(self) -> None:
        """If this failed, invalid bytes would raise a library's error, or have the topic read again and again."""
        for data in (None, b"text", b"\0\0\0\0\1", b"\0\0\0\0\2{", b"\0\0\0\0\3\2\x08", b"\0\0\0\0\7a", b"\0\0\0\0\7b"):
            self.assertRaises(UndecodableValue, self.decode, data)
        self.assertEqual(self.requested_ids, [0, 3])

    def test_bytes_left_over(self) -> None:
        """If this failed, a part of a value would be dropped without notice."""
        for data in (b"\0\0\0\0\1\2\2\2", b"\0\0\0\0\2[1]2", b"\0\0\0\0\3\0\x08\1", b"\0\0\0\0\3\4\2\0\x20\1"):
            self.assertRaises(UndecodableValue, self.decode, data, "a")

    def test_schema_of_another_topic(self) -> None:
        """If this failed, keys of Java's LongSerializer would be decoded by whichever schema has the id that
        they seem to name."""
        data = b"\0\0\0\0\1\2\xd0\x0f"
        self.assertEqual(self.decode(data, "a")["id"], 1)
        self.assertRaises(UndecodableValue, self.decode, data, "a", "key")
        self.assertIn("under the subject b-value", str(self.assertRaises(UndecodableValue, self.decode, data, "b")))

    def test_copy_in_another_topic(self) -> None:
        """If this failed, a retry topic or a staging copy would come out as bytes."""
        self.assertEqual(self.decode(b"\0\0\0\0\1\2\2", "retry-a")["id"], 1)

    def test_subjects_of_a_topic(self) -> None:
        """If this failed, records of a naming strategy, a mirror or a dead letter topic would not be decoded,
        or foreign ones would."""
        own = ("my-orders-value", ":.dc1:my-orders-value", "my-orders-shop.Order", "shop.Order")
        others = (
            "orders-value",
            "my-order-value",
            "my-orders-key",
            "my-orders2-value",
            "my-orders-eu-value",
            "payments-value",
            "payments-shop.Order",
        )
        for topic in ("my-orders", "dc1.my-orders", "my-orders.dlq"):
            self.assertEqual(
                [subject for subject in (*own, *others) if may_describe(subject, topic, "value")], list(own)
            )

    def test_the_latest_schema_follows_the_registry(self) -> None:
        """If this failed, a table would get the columns of an old or deleted version."""
        self.assertEqual(self.decoder.latest("a-value").kind, "PROTOBUF")
        self.rows.append(SchemaStore().record("SCHEMA", "a-value", self.contents[2] | {"id": 3, "deleted": True}, 3))
        self.assertEqual((self.decoder.latest("a-value").kind, self.decoder.latest("b-value")), ("JSON", None))

    def test_the_last_header_for_its_part_names_the_schema(self) -> None:
        """If this failed, a value would be decoded with its key's schema, or with that of a copied header."""
        headers = [
            (f"__{part}_schema_id", number.to_bytes(5)) for number, part in enumerate(("value", "value", "key"), 1)
        ]
        self.assertEqual(self.decode(b"[1]", "a", headers=headers), [1])


class ExactValueTests(SynchronousTestCase):
    def test_logical_types(self) -> None:
        """If this failed, a value of a logical type would be rounded, or would make its whole record unreadable."""
        money = {"precision": 4, "scale": 2}
        for kind, logical, extra, written, expected in [
            ("long", "timestamp-millis", {}, (1 << 63) - 1, (1 << 63) - 1),
            ("long", "timestamp-micros", {}, -(1 << 62), -(1 << 62)),
            ("long", "timestamp-micros", {}, 253402300799999999, datetime.max.replace(tzinfo=UTC)),
            ("long", "local-timestamp-millis", {}, -1, datetime(1969, 12, 31, 23, 59, 59, 999000)),
            ("long", "timestamp-nanos", {}, 1, 1),
            ("int", "date", {}, 1, date(1970, 1, 2)),
            ("int", "date", {}, 1 << 30, 1 << 30),
            ("int", "time-millis", {}, -1, -1),
            ("long", "time-micros", {}, 86_400_000_000, 86_400_000_000),
            ("int", "time-millis", {}, 1, time(microsecond=1000)),
            ("string", "uuid", {}, AN_ID, UUID(AN_ID)),
            ("string", "uuid", {}, "", ""),
            ("string", "uuid", {}, AN_ID.upper(), AN_ID.upper()),
            ("bytes", "decimal", money, (1234567).to_bytes(3), Decimal("12345.67")),
            ("bytes", "decimal", {}, b"\1", b"\1"),
            (
                "fixed",
                "decimal",
                money | {"name": "F", "size": 20},
                (-(10**40) - 1).to_bytes(20, signed=True),
                Decimal(f"-1{'0' * 38}.01"),
            ),
            ("fixed", "duration", {"name": "F", "size": 12}, b"\1\0\0\0" * 3, "P1M1DT0.001S"),
        ]:
            parsed_schema = schema(
                "AVRO", record({"name": "v", "type": {"type": kind, "logicalType": logical, **extra}})
            )
            value = decode_value(parsed_schema, written if kind == "fixed" else avro_bytes(kind, written))["v"]
            self.assertEqual((value, type(value)), (expected, type(expected)), logical)
        self.assertEqual(jsonable([Decimal("0E-8"), Decimal("1E+9999")]), ["0.00000000", "1E+9999"])

    def test_union_of_records(self) -> None:
        """If this failed, two events with the same fields could not be told apart."""
        events = [record(ID, name=name, namespace="shop") for name in ("Created", "Deleted")]
        parsed_schema = schema(
            "AVRO", record({"name": "event", "type": events}, {"name": "first", "type": ["null", "shop.Created"]})
        )
        value = decode_value(parsed_schema, b"\2\2\2\4")
        self.assertEqual(value, {"event": {"-type": "shop.Deleted", "id": 1}, "first": {"id": 2}})
        self.assertEqual(avro_bytes(for_fastavro(parsed_schema), value), b"\2\2\2\4")
        self.assertEqual(
            decode_value(declared_form(parsed_schema), b"\2\2\2\4"), {"event": {"id": 1}, "first": {"id": 2}}
        )
        self.assertEqual((is_reshaped(parsed_schema), is_reshaped(schema("AVRO", events[0]))), (True, False))

    def test_avro_names_that_java_refuses(self) -> None:
        """If this failed, records of a schema that an older registry has stored would stay undecoded."""
        kind = {"type": "enum", "name": "1-e", "symbols": ["a-b"]}
        self.assertEqual(decode_value(schema("AVRO", record({"name": "a b", "type": kind})), b"\0"), {"a b": "a-b"})

    def test_digits_of_json(self) -> None:
        """If this failed, a number would be shown rounded."""
        text = '{"sum": 12345678901234567.89, "far": [1e400, 1.50, 18446744073709551617]}'
        self.assertEqual(decoded_json(schema("JSON", {}), text.encode()), text)

    def test_timestamps_of_protobuf(self) -> None:
        """If this failed, nanoseconds would be dropped, or a time beyond the calendar would make its
        record unreadable."""
        parsed_schema = schema("PROTOBUF", message("google.protobuf.Timestamp at = 1;"))
        exact = decode_value(parsed_schema, b"\0" + nested(1, b"\x08\x01\x10\x95\x9a\xef\x3a"))["at"]
        self.assertEqual(
            jsonable([exact, pickle.loads(pickle.dumps(exact))]), ["1970-01-01T00:00:01.123456789+00:00"] * 2
        )
        far = decode_value(parsed_schema, b"\0" + nested(1, b"\x08" + b"\x80" * 6 + b"\1"))
        self.assertEqual(far, {"at": {"seconds": 1 << 42, "nanos": 0}})

    def test_struct_and_any(self) -> None:
        """If this failed, free-form values would be shown as their wire structure."""
        parsed_schema = schema(
            "PROTOBUF",
            message("google.protobuf.Struct s = 1; repeated google.protobuf.Any a = 2; message B { bool b = 1; }"),
        )
        values = nested(1, b"\x08\0") + nested(1, nested(3, b"x"))
        struct = nested(1, nested(1, b"k") + nested(2, nested(6, values)))
        packed = [nested(2, nested(1, url) + nested(2, b"\x08\1")) for url in (b"t/shop.A.B", b"t/unknown")]
        self.assertEqual(
            decode_value(parsed_schema, b"\0" + nested(1, struct) + b"".join(packed)),
            {
                "s": {"k": [None, "x"]},
                "a": [{"@type": "t/shop.A.B", "b": True}, {"type_url": "t/unknown", "value": b"\x08\1"}],
            },
        )
        declared = decode_value(declared_form(parsed_schema), b"\0" + nested(1, struct) + packed[0])
        self.assertEqual(declared["s"]["fields"]["k"]["list_value"]["values"][1]["string_value"], "x")
        self.assertEqual(declared["a"], [{"type_url": "t/shop.A.B", "value": b"\x08\1"}])
        self.assertFalse(is_reshaped(schema("PROTOBUF", message("google.protobuf.Timestamp t = 1;"))))

    def test_extensions(self) -> None:
        """If this failed, a field that extends a message would be left out."""
        parsed_schema = schema(
            "PROTOBUF", proto("message A { extensions 2; } extend A { optional int32 n = 2; }", "proto2")
        )
        self.assertEqual(decode_value(parsed_schema, b"\0\x10\7"), {"[shop.n]": 7})

    def test_message_indexes(self) -> None:
        """If this failed, records of KafkaJS, or of a message nested behind a map, would not be decoded."""
        parsed_schema = schema("PROTOBUF", message("map<bool, bool> m = 2; int32 a = 1; message B { int32 b = 1; }"))
        self.assertEqual(decode_value(parsed_schema, b"\x08\7"), {"m": {}, "a": 7})
        self.assertEqual(
            [decode_value(parsed_schema, bytes([4, 0, index]) + b"\x08\7") for index in (0, 2)], [{"b": 7}] * 2
        )
