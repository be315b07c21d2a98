"""Values keep their digits in tables, whichever way they are read and written."""

import csv
import io
import json
import random
from datetime import datetime
from decimal import Decimal
from typing import Any
from unittest import mock

import pyarrow as pa
from twisted.trial.unittest import SynchronousTestCase

from nebula.errors import RecordSchemaMismatch
from nebula.tables import json_reading, shapes
from nebula.tables.shapes import Shape
from nebula.tables.writing import TableWriter
from tests.support.tiers import in_tier
from tests.tables.test_batches import raw_of, table_of, written

TIER = "quick"

SAMPLES = r"""
    0 -1 255 300 1.0 1e2 1.5 0.1 1.10 1.234 1e30 1e40 1e400 1e-400 4.9e-324 3e-324 NaN -Infinity true null 9007199254740993
    9223372036854775808 400000000000000000000.5 12345678901234567.89 99999999999999.99 9.000000000000001 0.10000000000000001
    1.123456789012345678 1.00000005960464477539062500001 1700000000123 "" "9" "+1" "1." "1e2" "1_0" "x" "true" "\ud800" "20261125"
    "2026-11-25" "2026-11-25T10" "2026-11-25T10:00:00.123456789Z" "2026-11-25T10:00:00.123000" "2026-11-25T10:00:00+0100"
    "0000-01-01" "2026-02-30" "2016-12-31T23:59:60Z" "9999-12-31T23:59:59Z" [] [1] [0.1,1.123456789012345678] {} {"x":1}
    {"x":1e30} {"x":1.123456789012345678} [{"key":"a","value":1}]
"""  # noqa: E501
SOURCES = SAMPLES.split()
TYPES = [
    None, "text", "bytes", "bool", "int", "uint8", "float", "float32", "decimal(5,2)", "decimal(38,18)", "date",
    "timestamp", "timestamp[s]", "timestamp[ns]", "time64[us]", pa.list_(pa.float32()),
    pa.struct({"x": pa.decimal128(38, 18)}), pa.map_(pa.string(), pa.int64()),
]  # fmt: skip


def column(kind: Any, *sources: str) -> pa.ChunkedArray:
    """The column of a field with these JSON texts."""
    return table_of([f'{{"a": {source}}}'.encode() for source in sources], types=kind and {"a": kind})["a"]


class ReaderTests(SynchronousTestCase):
    @in_tier("gate")
    def test_shortcut_changes_nothing(self) -> None:
        """If this failed, a record's value would depend on its neighbours,
        which decide whether Arrow's parser reads the batch."""
        taken = 0
        for kind in TYPES:
            for first in ("null",) if kind else ("1", "0.5", '"x"', "[0.5]", '{"x":0.5}'):
                shape = Shape("t", types=kind and {"a": kind}, on_invalid="keep")
                shape.find([raw_of([f'{{"a": {first}}}'.encode()])])
                for source in SOURCES:
                    raw = raw_of([f'{{"a": {source}}}'.encode()])
                    if json_reading.read_batch(raw["value"], shape._fields, shape._stated, False, False) is not None:
                        taken += 1
                        with mock.patch.object(shapes, "read_batch", return_value=None):
                            defined = shape.rows(raw)
                        self.assertEqual(shape.rows(raw), defined, (kind, first, source))
        self.assertGreater(taken, 150)

    @in_tier("gate")
    def test_inferred_numbers_keep_their_digits(self) -> None:
        """If this failed, a number would be rounded without the user having asked for floats."""
        rng = random.Random(1)
        for _ in range(400):
            digits = str(rng.randrange(10 ** rng.randint(13, 20)))
            point = rng.randint(1, len(digits))
            source = f"{digits[:point]}.{digits[point:]}".rstrip(".")
            shape = Shape("t")
            shape.find([raw_of([{"a": 0.5}])])
            raw = raw_of([b" " * rng.randrange(2) + b'{"a":' + b" " * rng.randrange(4) + source.encode() + b"}"])
            shape.widened(raw)
            finding = shape.rows(raw)["a"][0].as_py()
            spellings = [finding] if isinstance(finding, Decimal) else [repr(finding), f"{finding:.{len(digits) - 1}e}"]
            self.assertIn(Decimal(source), map(Decimal, spellings))

    def test_ordinary_floats_take_the_shortcut(self) -> None:
        """If this failed, measurements with 17 digits would become text, or be read record by record."""
        rng = random.Random(2)
        numbers = [rng.random() * 10 ** rng.randint(-9, 9) for _ in range(300)] + [0.0]
        values = pa.array([b'{"a":%r,"b":%.17g,"id":%d}' % (number, number, 1 << 62) for number in numbers])
        fields = pa.schema({"a": pa.float64(), "b": pa.float64(), "id": pa.int64()})
        table: Any = json_reading.read_batch(values, fields, (), False, False)
        self.assertEqual([table[name].to_pylist() for name in "ab"], [numbers] * 2)

    def test_large_integer_before_a_fraction(self) -> None:
        """If this failed, the types found in all records would not hold an integer from an earlier batch."""
        raws = [raw_of([{"o": {"n": [value]}}]) for value in (1, (1 << 53) + 1, 1.5)]
        shape = Shape("t")
        shape.find(raws)
        self.assertEqual([shape.rows(raw)["o"][0].as_py()["n"] for raw in raws], [[1], [9007199254740993], [1.5]])

    def test_stated_types_parse_text(self) -> None:
        """If this failed, the cells of a CSV file could not be summed, or would be rounded."""
        for kind, source, expected in (
            ("int", '" 9007199254740993 "', 9007199254740993),
            ("int", "9007199254740993.0", 9007199254740993),
            ("float", '"1e2"', 100.0),
            ("bool", '"TRUE"', True),
            ("decimal(30,2)", '"12345678901234567.89"', Decimal("12345678901234567.89")),
        ):
            self.assertEqual(column(kind, source, '""').to_pylist(), [expected, None])
        for kind, source in (("int", '"1.5"'), ("float", '"1,5"'), ("float32", "1e40"), ("decimal(38,18)", "1e30")):
            self.assertIn("its field 'a'", str(self.assertRaises(RecordSchemaMismatch, column, kind, source)))

    def test_timestamps(self) -> None:
        """If this failed, a time would lose its last digits, or milliseconds would be read in another unit."""
        for kind, source, unit, count in (
            ("timestamp", '"2023-11-14T22:13:20.123456789Z"', "ns", 1700000000123456789),
            ("timestamp", '"2023-11-14 23:13:20.123456+01:00"', "us", 1700000000123456),
            ("timestamp", '"253402300800000"', "ms", 253402300800000),
            (datetime, "1700000000123", "us", 1700000000123000),
            ("timestamp[us]", "1700000000123456", "us", 1700000000123456),
        ):
            finding = column(kind, source)
            self.assertEqual((finding.type.unit, finding[0].value), (unit, count))
        for source in ('"2023-11-14T22:13:20.1234Z"', '"2026"', '"46351.5"', '"25.11.2026"'):
            self.assertRaises(RecordSchemaMismatch, column, "timestamp[ms]", source)

    @in_tier("gate")
    def test_too_many_fields(self) -> None:
        """If this failed, the error for a record of 1,001 fields would blame the sample."""
        self.assertEqual(table_of([dict.fromkeys(map(str, range(1000)), 1)]).num_columns, 1000)
        refused = self.assertRaises(RecordSchemaMismatch, table_of, [dict.fromkeys(map(str, range(1001)), 1)])
        self.assertIn("more than 1000 columns", str(refused))


class WriterTests(SynchronousTestCase):
    def test_cells(self) -> None:
        """If this failed, a time or number would be written with other digits than it has, alone or inside a
        list, object or map."""
        for kind, value, expected in (
            (pa.timestamp("ns", "UTC"), 1700000000123456789, "2023-11-14T22:13:20.123456789+00:00"),
            (pa.timestamp("us", "UTC"), 253402300800000_001, "253402300800000.001"),
            (pa.timestamp("ms"), (1 << 63) - 1, "9223372036854775807"),
            (pa.date32(), 2932897, "+010000-01-01"),
            (pa.time64("ns"), 1, "00:00:00.000000001"),
            (pa.decimal128(20, 10), Decimal(0), "0.0000000000"),
            (pa.decimal128(38, 0), Decimal(10**37 + 1), 10**37 + 1),
            (pa.float32(), 0.1, 0.1),
        ):
            nested = pa.struct({"l": pa.list_(kind), "m": pa.map_(pa.string(), kind)})
            rows = [{"l": [None], "m": []}, None, {"l": [value], "m": [("k", value)]}]
            table = pa.table({"a": pa.array([None, None, value], kind), "o": pa.array(rows, nested)}).slice(1)
            self.assertEqual(
                [json.loads(line) for line in written("ndjson", table).splitlines()],
                [{"a": None, "o": None}, {"a": expected, "o": {"l": [expected], "m": {"k": expected}}}],
            )
            cell = list(csv.reader(io.StringIO(written("csv", table).decode())))[2][0]
            self.assertEqual(cell.replace(" ", "T").replace("Z", "+00:00"), str(expected))

    def test_formulas(self) -> None:
        """If this failed, a spreadsheet would run a record, numbers would get a quote,
        or a program could not get the text."""
        cells = ["=1+1", "@SUM(1)", "+1+1", "-cmd", "\t=1", "-5", "+1.5e3", "a=b"]
        table = pa.table({"=name": cells})
        for escape, marked in ((True, 6), (False, 0)):
            writer = TableWriter("csv", table.schema, escape_formulas=escape)
            rows = csv.reader(io.StringIO((writer.write(table) + writer.close()).decode()))
            expected = ["'" * (index < marked) + cell for index, cell in enumerate(["=name", *cells])]
            self.assertEqual(([row[0] for row in rows], writer.escaped), (expected, marked))
