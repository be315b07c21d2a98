"""The type that a column gets from values or from a schema, and which values it refuses."""

import io
from datetime import UTC, date, datetime
from decimal import Decimal
from itertools import permutations

import fastavro
import pyarrow as pa
from google.protobuf.message_factory import GetMessageClass
from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.running import format_error
from nebula.errors import InvalidArgument, RecordSchemaMismatch
from nebula.records.branches import BRANCH_KEY
from nebula.tables import column_types, conversion, shapes
from nebula.tables.column_types import FLOAT64, INT64, TEXT, WHOLE_DECIMAL, NumberKind, arrow_type_of, wider_kind
from nebula.tables.shapes import Shape
from nebula.tables.writing import TableWriter, unique_names
from tests.schemas.test_kinds import ID, message, record, schema
from tests.tables.test_batches import raw_of, table_of
from tests.tables.test_exact_values import column

TIER = "quick"


class InferenceTests(SynchronousTestCase):
    def test_the_common_type_holds_both(self):
        """If this failed, a column with values of two types would round or truncate one of them."""
        for first, other, expected in (
            (pa.int32(), pa.uint32(), INT64),
            (pa.uint32(), pa.uint64(), pa.uint64()),
            (INT64, pa.uint64(), WHOLE_DECIMAL),
            (INT64, pa.float32(), FLOAT64),
            (INT64, pa.bool_(), TEXT),
            (NumberKind.LARGE_INT, INT64, INT64),
            (NumberKind.LARGE_INT, FLOAT64, WHOLE_DECIMAL),
            (NumberKind.LARGE_INT, pa.uint64(), WHOLE_DECIMAL),
            (NumberKind.LARGE_INT, TEXT, TEXT),
            (INT64, pa.decimal128(5, 2), pa.decimal128(38, 2)),
            (pa.decimal128(5, 4), pa.decimal128(35, 1), pa.decimal128(38, 4)),
            (pa.decimal128(38, 0), pa.decimal128(1, 1), pa.decimal256(39, 1)),
            (pa.decimal256(76, 0), pa.decimal128(1, 1), pa.decimal256(76, 1)),
            (pa.timestamp("ms"), pa.timestamp("ns"), pa.timestamp("ns")),
            (pa.timestamp("ms"), pa.timestamp("ms", "UTC"), TEXT),
            ([INT64], [FLOAT64], pa.list_(FLOAT64)),
            ([INT64], INT64, TEXT),
            ((TEXT, INT64), (TEXT, FLOAT64), pa.map_(TEXT, FLOAT64)),
            ((TEXT, INT64), (INT64, INT64), TEXT),
            ({"a": INT64}, {"a": FLOAT64, "b": INT64}, pa.struct({"a": FLOAT64, "b": INT64})),
        ):
            for pair in (first, other), (other, first):
                self.assertEqual(arrow_type_of(wider_kind(*pair), 76), expected, pair)

    def test_a_late_value_is_never_rounded(self):
        """If this failed, a number that a double cannot hold would lose digits in a column of floats."""
        for text, fits in {
            "9007199254740992": True,
            "9007199254740993": False,
            "-9007199254740993": False,
            "0.30000000000000004": True,
            "99999999999999.99": False,
            "1.123456789012345678": False,
            "true": False,
            '"01"': False,
        }.items():
            shape, late = Shape("t"), raw_of([b'{"a": [{"b": %s}]}' % text.encode()])
            shape.find([raw_of([{"a": [{"b": 0.5}]}])])
            if not fits:
                self.assertRaises(RecordSchemaMismatch, shape.rows, late)
            self.assertEqual(shape.widened(late) is not None, fits, text)
            expected = float(text) if fits else Decimal(text) if text[-1].isdigit() else text.strip('"')
            self.assertEqual(shape.rows(late)["a"][0].as_py(), [{"b": expected}])

    def test_numbers_never_become_text(self):
        """If this failed, 9.5 would be greater than 100.25 because a third number is long."""
        for texts in ("9.5", "100.25", "3." + "3" * 28), ("1e-20", "0.125", str(1 << 53 | 1)), ("1", str(1 << 64)):
            for ordered in permutations(texts):
                raws = [raw_of([b'{"a": %s}' % text.encode()]) for text in ordered]
                shape = Shape("t")
                shape.find(raws)
                self.assertEqual([shape.rows(raw)["a"][0].as_py() for raw in raws], list(map(Decimal, ordered)))

    def test_a_number_that_no_type_holds(self):
        """If this failed, such a number would be rounded, or would make the others text or invalid."""
        for text in b"1e400", b"1e-400", b"1e9999999999999999999", b"1" * 39, b"0." + b"1" * 39:
            values = [{"a": 12.5}, b'{"a": %s}' % text]
            self.assertIn("--type", format_error(self.assertRaises(RecordSchemaMismatch, table_of, values)))
            self.assertEqual(table_of(values, on_invalid="skip")["a"].to_pylist(), [Decimal("12.5")])
            self.assertEqual(table_of(values, types={"a": "text"})["a"].to_pylist(), ["12.5", text.decode()])

    def test_the_bounds_of_inferred_types(self):
        """If this failed, a valid record would be refused, or names that are data would fill the memory."""
        self.patch(column_types, "MAX_FIELDS", 2)
        self.patch(shapes, "MAX_DEPTH", 2)
        for *values, expected in (
            (-(1 << 63), (1 << 63) - 1, INT64),
            (1 << 63, WHOLE_DECIMAL),
            (1, [1], TEXT),
            (1, None, INT64),
            ([[[1]]], pa.list_(pa.list_(TEXT))),
            ({"a": 1}, {"b": 1}, {"a": 1}, pa.struct({"a": INT64, "b": INT64})),
            ({"a": 1}, {"b": 1, "c": 1}, TEXT),
            (Decimal("0.125"), Decimal("1.5"), pa.decimal128(38, 3)),
            (Decimal(10**37), 1, WHOLE_DECIMAL),
        ):
            table = table_of([*range(len(values))], values=lambda index: {"a": values[int(index)]})
            self.assertEqual(table["a"].type, expected, values)
        self.assertEqual(
            [table_of([{"a": 1}, *[b"text"] * count], on_invalid="skip").column_names for count in (1, 2)],
            [["a"], ["_value"]],
        )

    def test_notices(self):
        """If this failed, a column would be empty or renamed without an explanation, or be rounded unasked."""
        long = b'{"a": [0.12345678901234567891]}'
        for value, options, notice in (
            ({"ID": 1}, {"types": {"id": int}}, "did you mean 'ID'"),
            ({"_key": 1}, {}, "'_key_'"),
        ):
            shape = Shape("t", **options)
            shape.find([raw_of([value])])
            (actual,) = shape.notices()
            self.assertIn(notice, actual)
        for types, expected in (None, [0.12345678901234568]), ({"a": str}, "[0.12345678901234567891]"):
            self.assertEqual(table_of([long], types=types, round_fractions=True)["a"][0].as_py(), expected)

    def test_names_that_differ_only_by_case(self):
        """If this failed, one column would hide another in SQL."""
        self.assertEqual(unique_names(["a", "A", "a_1", "a", "b"]), ["a", "A_2", "a_1", "a_3", "b"])

    def test_text_is_not_taken_for_a_number(self):
        """If this failed, the text "007" would become 7 because earlier records had numbers."""
        for first, late in (1, "007"), (1 << 64, "007"), (True, "true"):
            shape = Shape("t")
            shape.find([raw_of([{"a": first}])])
            self.assertRaises(RecordSchemaMismatch, shape.rows, raw_of([{"a": late}]))

    def test_decimals_beyond_a_limit_are_refused(self):
        """If this failed, a reader with narrower decimals would get a type that it rounds."""
        shape = Shape("t", values=lambda data: Decimal(data.decode()))
        shape.find([raw_of([99.5])])
        shape.limit_decimals(3)
        self.assertEqual(shape.rows(raw_of([99.5]))["value"].type, pa.decimal128(3, 1))
        self.assertRaises(RecordSchemaMismatch, shape.rows, raw_of([100.5]))

    def test_one_inexact_number_among_exact_ones(self):
        """If this failed, ordinary numbers in the same batch would cause a long one to be rounded."""
        for first, ordinary, long in (
            ("0.5", "0.10000000000000001", "1.123456789012345678"),
            ("0.5", "0.5", "9007199254740993"),
            ("1", "1", "9007199254740993"),
            ("1", "1", "-9007199254740993"),
        ):
            raws = [
                raw_of([b'{"a": 0.5, "n": %s, "z": 0.5}' % text.encode() for text in texts])
                for texts in ([first], [ordinary, long], ["0.5"])
            ]
            shape = Shape("t")
            shape.find(raws)
            self.assertEqual(shape.rows(raws[1])["n"].to_pylist(), [Decimal(ordinary), Decimal(long)])


class InvalidRecordTests(SynchronousTestCase):
    def test_the_policies(self):
        """If this failed, a valid record would be skipped, or an invalid one would go uncounted."""
        self.patch(shapes, "FEW", 2)
        for invalid in b"[1]", b'{"n": 1.5}', b'{"n": 300}', b'{"n":1}{"n":2}', b'{"other": "\xff"}':
            raw = raw_of([{"n": 0}, None, {"n": 2}, invalid, {"n": 4}, invalid])
            strict, skipping, keeping = (
                Shape("t", values="json", columns={"n": "int8"}, on_invalid=policy)
                for policy in ("error", "skip", "keep")
            )
            self.assertIn("offset 3 of t-3", str(self.assertRaises(RecordSchemaMismatch, strict.rows, raw)))
            self.assertIsNone(strict.widened(raw))
            for skipped in 2, 4:
                self.assertEqual((skipping.rows(raw)["n"].to_pylist(), skipping.skipped), ([0, None, 2, 4], skipped))
            kept = keeping.rows(raw)
            self.assertEqual(
                (kept["_value"].to_pylist(), kept["_error"].null_count), ([None] * 3 + [invalid, None, invalid], 4)
            )

    def test_a_stated_type_changes_no_value(self):
        """If this failed, a value would be truncated or reinterpreted to fit its column."""
        for kind, valid, expected, *invalid in (
            ("int", "1e2", 100, "true", '"1_0"'),
            ("bool", '"false"', False, "1", '"yes"'),
            ("decimal(3,1)", '" 99.9"', Decimal("99.9"), "100", "0.25", "NaN"),
            ("float", '"-inf"', float("-inf"), "1e400", '"1e400"', '"1_0"'),
            ("date", "1", date(1970, 1, 2), "1.5", "true"),
            ("time64[us]", "null", None, "1.5"),
            (pa.list_(TEXT), "[1]", ["1"], '"ab"'),
            (pa.map_(TEXT, INT64), '{"k": 1}', [("k", 1)], "[]"),
            (pa.struct({"x": INT64}), '{"x": 1, "y": 2}', {"x": 1}, "1"),
        ):
            self.assertEqual(column(kind, valid).to_pylist(), [expected], kind)
            for value in invalid:
                self.assertRaises(RecordSchemaMismatch, column, kind, value)

    def test_other_refusals(self):
        """If this failed, a table would silently lack a value, or be written in no format."""
        self.patch(shapes, "MAX_COLUMNS", 1)
        self.patch(conversion, "MAX_COLUMNS", 1)
        self.assertEqual(len(table_of([{"a": 1}, {"a": 2}])), 2)
        refused = self.assertRaises(RecordSchemaMismatch, table_of, [{"a": 1}, {"b": 1}])
        self.assertIn("more than 1 columns", str(refused))
        self.assertRaises(RecordSchemaMismatch, table_of, [b"\xff"], values="text")
        self.assertRaises(RecordSchemaMismatch, table_of, [b"a"], values={}.__getitem__)
        self.assertRaises(InvalidArgument, Shape, "t", values="text", types={"a": int})
        self.assertRaises(InvalidArgument, TableWriter, "xml", pa.schema({}))


class SchemaTests(SynchronousTestCase):
    def setUp(self):
        self.schemas = []

    def registered(self, schema_id, _subject, _of_any_topic):
        return self.schemas[-1] if schema_id is None else dict(enumerate(self.schemas, 1)).get(schema_id)

    def framed(self, parsed, payload):
        """Register a schema as the newest one, and return a value that names it."""
        self.schemas.append(parsed)
        return b"\0" + len(self.schemas).to_bytes(4) + payload

    def avro(self, definition, value):
        payload = io.BytesIO()
        fastavro.schemaless_writer(payload, definition, value)
        return self.framed(schema("AVRO", definition), payload.getvalue())

    def protobuf(self, fields, **values):
        parsed = schema("PROTOBUF", message(fields))
        return self.framed(parsed, b"\0" + GetMessageClass(parsed.message_type(b"\0")[0])(**values).SerializeToString())

    def table(self, *values, **options):
        return table_of([*values], registered=self.registered, **options)

    def sampled(self, raw):
        shape = Shape("t", registered=self.registered)
        shape.find([raw])
        return shape

    def test_a_schema_outside_the_sample(self):
        """If this failed, the types of the sampled schema would round or misread the values of another one."""

        def value(kind, content):
            return self.avro(record({"name": "a", "type": kind}), {"a": content})

        for early, late, expected in (
            (value("float", 0.5), value("double", 0.1), 0.1),
            (value("float", 0.5), b'{"a": 0.1}', 0.1),
            (value("null", None), value("long", 7), 7),
            (value({"type": "long", "logicalType": "timestamp-millis"}, 1), value("long", 7), "7"),
        ):
            shape, raw = self.sampled(raw_of([early])), raw_of([late])
            self.assertRaisesRegex(RecordSchemaMismatch, "unlike the records that were sampled", shape.rows, raw)
            shape.widened(raw)
            self.assertEqual(shape.rows(raw)["a"].to_pylist(), [expected])
        shape = self.sampled(raw_of([value("long", 1)]))
        self.assertEqual(shape.rows(raw_of([value("int", 2)]))["a"].to_pylist(), [2])

    def test_keys_outside_the_sample(self):
        """If this failed, a condition on `_key` would miss the keys that have a schema."""
        shape, raw = (
            self.sampled(raw_of([{"a": 1}])),
            raw_of([{"a": 2}], self.framed(schema("AVRO", "string"), b"\6ada")),
        )
        self.assertEqual(shape.rows(raw_of([{"a": 2}], b"plain"))["_key"].to_pylist(), ["plain"])
        self.assertRaisesRegex(RecordSchemaMismatch, "its key has a schema", shape.rows, raw)
        shape.widened(raw)
        self.assertEqual(shape.rows(raw)["_key"].to_pylist(), ["ada"])

    def test_declared_avro_types(self):
        """If this failed, a column's type would depend on the values, or an empty topic would have no columns."""
        for kind, value, expected in (
            (["null", "int"], None, pa.int32()),
            ({"type": "array", "items": "float"}, [0.5], pa.list_(pa.float32())),
            ({"type": "map", "values": "long"}, {"k": 1}, pa.map_(TEXT, INT64)),
            (["null", "Order"], None, TEXT),
            (
                {"type": "bytes", "logicalType": "decimal", "precision": 5, "scale": 2},
                Decimal("1.50"),
                pa.decimal128(5, 2),
            ),
            (
                {"type": "long", "logicalType": "timestamp-millis"},
                datetime(2026, 1, 1, tzinfo=UTC),
                pa.timestamp("ms", "UTC"),
            ),
        ):
            column_values = self.table(self.avro(record(ID | {"type": kind}), {"id": value}))["id"]
            self.assertEqual(
                (column_values.combine_chunks(), self.table(None)["id"].type), (pa.array([value], expected), expected)
            )
        large = self.avro(record(ID | {"type": ["long", "double"]}), {"id": (1 << 53) + 1})
        self.assertEqual(self.table(large)["id"].to_pylist(), [9007199254740993])

    def test_old_records_follow_the_newest_avro_schema(self):
        """If this failed, a renamed field would be two columns, or a time would be read in a later schema's unit."""
        times = [
            {"name": "at", "type": {"type": "long", "logicalType": f"timestamp-{unit}"}}
            for unit in ("millis", "micros")
        ]
        old = self.avro(record(ID, times[0]), {"id": 1, "at": 10**15})
        renamed, added = (
            {"name": "n", "type": "long", "aliases": ["id"]},
            {"name": "note", "type": "string", "default": "-"},
        )
        table = self.table(old, self.avro(record(renamed, times[1], added), {"n": 1 << 40, "at": 5, "note": "x"}))
        self.assertEqual(table.drop_columns("at").to_pydict(), {"n": [1, 1 << 40], "note": ["-", "x"]})
        self.assertEqual([value.value for value in table["at"]], [10**18, 5])

    def test_a_union_of_records_names_its_branch(self):
        """If this failed, two kinds of events with the same fields could not be told apart."""
        value = self.avro([record(ID, name="Paid"), record(ID, name="Refunded")], ("Refunded", {"id": 1}))
        self.assertEqual(self.table(value).to_pylist(), [{BRANCH_KEY: "Refunded", "id": 1}])
        self.assertEqual(self.table(value, as_declared=True).to_pylist(), [{"id": 1}])

    def test_declared_protobuf_types(self):
        """If this failed, a Protobuf field would lose its sign, its scale or its nanoseconds."""
        for kind, value, expected in (
            ("A", {}, TEXT),
            ("google.protobuf.Timestamp", None, pa.timestamp("us", "UTC")),
            ("uint64", 1 << 63, pa.uint64()),
            ("repeated sint32", [-1], pa.list_(pa.int32())),
            ("map<int64, double>", {1: 0.5}, pa.map_(INT64, FLOAT64)),
            ("google.protobuf.Int64Value", {"value": 1}, INT64),
            ("google.protobuf.Value", {"bool_value": True}, TEXT),
            ("repeated confluent.type.Decimal", [{"value": b"\1", "scale": 2}], pa.list_(pa.decimal128(38, 2))),
            ("google.protobuf.Timestamp", {"nanos": 1000}, pa.timestamp("us", "UTC")),
            ("google.protobuf.Timestamp", {"nanos": 1}, pa.timestamp("ns", "UTC")),
            ("repeated google.protobuf.Timestamp", [{"nanos": 1}, {"seconds": 10**11}], pa.list_(TEXT)),
        ):
            self.assertEqual(self.table(self.protobuf(f"{kind} a = 1;", a=value))["a"].type, expected, kind)

    def test_keys_headers_and_undecodable_records(self):
        """If this failed, a record that its schema cannot decode would become a row of nulls."""
        key, value = self.avro("string", "k"), self.avro(record(ID), {"id": 7})
        shape, by_header = (
            Shape("t", registered=self.registered),
            raw_of([value[5:]], headers=[("__value_schema_id", value[:5])]),
        )
        samples = raw_of([value]), raw_of([{}], key), by_header, raw_of([None]), raw_of([{}, None])
        self.assertEqual([shape.may_name_schemas([sample]) for sample in samples], [True] * 4 + [False])
        shape.find([raw_of([value], key)])
        self.assertEqual(shape.rows(raw_of([value], key))["_key"].to_pylist(), ["k"])
        self.assertEqual(shape.rows(by_header)["id"].to_pylist(), [7])
        for invalid in raw_of([value + b"\0"]), raw_of([b"\0\0\0\0\x09\2"]), raw_of([value], b"plain"):
            self.assertRaises(RecordSchemaMismatch, shape.rows, invalid)

    def test_an_undecodable_key_is_kept_as_null(self):
        """If this failed, the keys after an invalid one would move to other rows."""
        shape = Shape("t", registered=self.registered, on_invalid="keep")
        valid = raw_of([{"a": 1}], self.framed(schema("JSON", {}), b'"k"'))
        shape.find([valid])
        rows = shape.rows(pa.concat_batches([raw_of([{"a": 2}], b"plain"), valid]))
        self.assertEqual(rows["_key"].to_pylist(), [None, "k"])

    def test_a_mixed_sample(self):
        """If this failed, a few keys with a schema would make plain ones invalid, or tombstones would hide values."""
        key = self.avro("string", "k")
        raws = [raw_of([None], key), raw_of([b"text"], key), raw_of([b"text"], b"plain", time=-1)]
        shape = Shape("t", registered=self.registered)
        shape.find(raws)
        rows = shape.rows(pa.concat_batches(raws))
        self.assertEqual((rows["_value"].to_pylist(), rows["_key"][2].as_py()), ([None, "text", "text"], "plain"))
        self.assertEqual(rows["_time"].null_count, 1)
