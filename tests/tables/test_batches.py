"""Record batches as columns, with the kernel in C and without it; their types;
and the forms in which they are written."""

import io
import json
import random
import struct
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any
from unittest import mock

import pyarrow as pa
from crc32c import crc32c
from pyarrow import csv, parquet
from twisted.trial.unittest import SynchronousTestCase

from nebula import native
from nebula.errors import CorruptRecords, InvalidArgument, RecordSchemaMismatch
from nebula.model import TopicPartition
from nebula.native import reference
from nebula.records.batch import CONTROL, CRC_FROM, HEADER_SIZE, LOG_APPEND_TIME, stamp
from nebula.records.record import build_batch
from nebula.tables import batches, writing
from nebula.tables.batches import json_lines, raw_rows
from nebula.tables.shapes import Shape
from nebula.tables.writing import TableWriter
from tests.native.test_functions import compiled_extension
from tests.support.fuzzing.inputs import mutated
from tests.support.tiers import in_tier

TIER = "quick"

PLACE = TopicPartition("t", 3)
CELLS = (None, b"", b"k", b'{"a":\n1}', b" {}\r\n", b"{", b"\xff" * 200)


def some_batches(rng: random.Random) -> bytearray:
    """Batches of all kinds. Some have wrong records behind a checksum that fits, as any producer can send them."""
    data, offset = bytearray(), 0
    for _ in range(rng.randrange(5)):
        rows = [
            (
                rng.choice(CELLS),
                rng.choice(CELLS),
                [("ü", rng.choice(CELLS))] * rng.choice((0, 0, 1, 9)),
                rng.randrange(1 << 41),
            )
            for _ in range(rng.randint(1, 12))
        ]
        attributes = rng.choice((0,) * 6 + (LOG_APPEND_TIME, CONTROL))
        batch = build_batch(rows, codec=rng.choice((0,) * 20 + (1, 2, 3, 4)), attributes=attributes)
        if rng.random() < 0.2:
            batch[HEADER_SIZE:] = mutated(rng, [bytes(batch[HEADER_SIZE:])])
            struct.pack_into(">i", batch, 8, len(batch) - 12)
            struct.pack_into(">I", batch, 17, crc32c(batch[CRC_FROM:]))
        stamp(batch, offset, 1)
        offset += len(rows)
        data += batch
    return data


def rows_by(compiled: Any, data: Any) -> Any:
    """Return the rows of the offsets 2 to 30, their end, and their values as lines,
    from the C extension or from Python."""
    functions = {name: getattr(compiled or reference, name, None) for name in ("columns", "json_lines")}
    with mock.patch.multiple(native, **functions):
        try:
            result_rows = list(raw_rows(data, PLACE, 2, 30))
        except CorruptRecords:
            return "damaged"
        for raw, _behind in result_rows:
            raw.validate(full=True)
        rows = [(raw.to_pylist(), behind, json_lines(raw["value"][1:])) for raw, behind in result_rows]
    for pair in (pair for batch, *_rest in rows for row in batch for pair in row["headers"]):
        pair["name"] = pair["name"].decode(errors="replace")
    return rows


def raw_of(values: list[Any], key: bytes | None = None, headers: Any = (), time: int = 1000) -> pa.RecordBatch:
    """Return records with these values: bytes, None, or objects to encode as JSON."""
    rows = [
        (key, value if value is None or isinstance(value, bytes) else json.dumps(value).encode(), headers, time)
        for value in values
    ]
    ((raw, _behind),) = raw_rows(build_batch(rows), PLACE, 0, len(values))
    return raw


def table_of(values: list[Any], /, **options: Any) -> pa.Table:
    """The fields of these values, with types that are found in all of them."""
    shape, raw = Shape("t", **options), raw_of(values)
    shape.find([raw])
    return shape.rows(raw).drop_columns(["_partition", "_offset", "_time", "_key", "_headers"])


class BatchTests(SynchronousTestCase):
    """Columns of bytes."""

    @in_tier("gate")
    def test_both_ways_agree(self) -> None:
        """If this failed, a table would have other records than a consumer gets,
        or hang on whether there is a compiler."""
        damaged = 0
        for seed in range(1500):
            rng = random.Random(seed)
            data = some_batches(rng)
            data = data[: rng.randint(0, len(data))] if seed % 5 == 0 else data
            rows = rows_by(compiled_extension(), data)
            self.assertEqual(rows, rows_by(None, data), seed)
            damaged += rows == "damaged"
        self.assertTrue(100 < damaged < 700, damaged)

    @in_tier("gate")
    def test_a_wrong_checksum(self) -> None:
        """If this failed, a byte that changed on its way would stand in a table."""
        batch = build_batch([(None, b"value", (), 0)] * 5)
        batch[-2] ^= 1
        self.assertEqual(
            [rows_by(implementation, batch) for implementation in (compiled_extension(), None)], ["damaged"] * 2
        )

    def test_much_in_few_bytes(self) -> None:
        """If this failed, one small answer would fill the memory."""
        self.patch(batches, "PIECE", 100_000)
        data = bytearray()
        for offset in range(5):
            batch = build_batch([(None, bytes(100_000), (), 0)], codec=4)
            stamp(batch, offset, 1)
            data += batch
        self.assertEqual(
            [(len(raw), behind) for raw, behind in raw_rows(data, PLACE, 0, 5)][:5], [(1, n + 1) for n in range(5)]
        )


class ShapeTests(SynchronousTestCase):
    """Types, and records that do not fit."""

    def test_found_types(self) -> None:
        """If this failed, a number would be cut, or a field be lost, because another record had another type."""
        values = [
            {"n": 1, "x": 1, "mixed": 1, "o": {"a": [1]}, "huge": 1 << 70, "none": None, "empty": {}, "_key": True},
            None,
            {"n": 2, "x": 1.5, "mixed": {"a": "ü"}, "o": {"a": [], "b": "2026-11-25"}},
        ]
        table = table_of(values)
        nested = pa.struct({"a": pa.list_(pa.int64()), "b": pa.date32()})
        huge = pa.decimal128(38, 0)
        kinds = [pa.int64(), pa.float64(), pa.string(), nested, huge, pa.string(), pa.string(), pa.bool_()]
        self.assertEqual((table.column_names[-1], table.schema.types), ("_key_", kinds))
        self.assertEqual(
            table.select(["x", "mixed", "huge"]).to_pydict(),
            {"x": [1.0, None, 1.5], "mixed": ["1", None, '{"a":"ü"}'], "huge": [1 << 70, None, None]},
        )
        self.assertEqual(table_of([b"plain", None, b"{"]).to_pydict(), {"_value": ["plain", None, "{"]})
        self.assertEqual(table_of([b"plain", b"\xff"]).to_pydict(), {"_value": [b"plain", b"\xff"]})
        self.assertEqual(
            table_of([b"1,2"], values=lambda data: {"sum": sum(map(int, data.split(b",")))})["sum"][0].as_py(), 3
        )

    def test_stated_types(self) -> None:
        """If this failed, times and money would mean one thing to Arrow's reader and another to Python's."""
        columns = {"at": "timestamp", "day": "date", "sum": "decimal(12,2)", "n": "int8", "absent": float}
        expected = {
            "at": datetime(2026, 11, 25, 10, tzinfo=UTC),
            "day": date(2026, 11, 25),
            "sum": Decimal("0.10"),
            "n": 7,
            "absent": None,
        }
        for timestamp in ("2026-11-25T10:00:00Z", "2026-11-25T11:00:00+01:00", "2026-11-25 10:00:00", 1795600800000):
            for extra in ([], [b"odd"]):
                values = [{"at": timestamp, "day": "2026-11-25", "sum": 0.1, "n": 7, "other": 1}, *extra]
                self.assertEqual(
                    table_of(values, columns=columns, on_invalid="skip").to_pylist(), [expected], timestamp
                )
        self.assertEqual(table_of([{"a": 1, "b": 2}], types={"b": str}).to_pylist(), [{"a": 1, "b": "2"}])
        for options in (
            {"types": {"a": "number"}},
            {"types": ["a"]},
            {"on_invalid": "drop"},
            {"values": "avro"},
            {"types": {}, "columns": {}},
        ):
            self.assertRaises(InvalidArgument, Shape, "t", **options)

    @in_tier("gate")
    def test_odd_records(self) -> None:
        """If this failed, one wrong record would shift the fields of others to wrong offsets, or go silently."""
        for odd in (
            [b""],
            [b"[1]"],
            [b'{"n": 1.5}'],
            [b'{"n": true}'],
            [b'{"n": 300}'],
            [b'{"s": "\xff"}'],
            [b'{"s": "\\udc00"}'],
            [b'{"n":1}{"n":2}', b" "],
            [b'{"n":1} {"o":{}', b"{}}"],
            [b'{"s":"a}', b'{"}'],
            [b'{"s":"a\nb"}'],
            [b'{"n":' + b"[" * 100_000 + b"]" * 100_000 + b"}"],
        ):
            values: list[Any] = [{"n": n % 100} for n in range(3000)]
            values[1234:1234] = odd
            options: dict[str, Any] = {"columns": {"n": "int8", "s": "text"}}
            self.assertIn(
                "offset 1234 of t-3: ", str(self.assertRaises(RecordSchemaMismatch, table_of, values, **options))
            )
            self.assertEqual(
                table_of(values, **options, on_invalid="skip")["n"].to_pylist(), [n % 100 for n in range(3000)]
            )
            kept = table_of(values, **options, on_invalid="keep")
            self.assertEqual(kept["_value"].to_pylist(), [None] * 1234 + odd + [None] * 1766)
            self.assertEqual(kept["_error"].null_count, 3000)

    def test_fields_missing_from_the_sample(self) -> None:
        """If this failed, a field or a fraction that comes late would be lost silently."""
        for late, reason in (
            (raw_of([{"n": 1.5}]), "its field 'n' is '1.5'"),
            (raw_of([{"o": {"b": 1}}]), "it has a field 'o.b'"),
            (raw_of([{}], b"\xff"), "its key is not text"),
            (raw_of([{}], headers=[("h", b"\xff")]), "a header is not text"),
        ):
            shape = Shape("t")
            shape.find([raw_of([{"n": 1, "o": {"a": 1}}], b"k")])
            self.assertIn(reason, str(self.assertRaises(RecordSchemaMismatch, shape.rows, late)))
            self.assertIsNone(shape.widened(late))
            self.assertEqual(len(shape.rows(late)), 1)

    @in_tier("gate")
    def test_names_without_end(self) -> None:
        """If this failed, values whose names are data would take memory for rows times names."""
        table = table_of([{"by_user": {f"u{n}": n}} for n in range(500)])
        self.assertEqual(table["by_user"][499].as_py(), '{"u499":499}')
        self.assertIn(
            "1000 columns", str(self.assertRaises(RecordSchemaMismatch, table_of, [{f"u{n}": n} for n in range(1100)]))
        )

    @in_tier("gate")
    def test_untrusted_values(self) -> None:
        """If this failed, a value could end the program that makes a table, or change the rows of others."""
        good = {"n": 1, "s": "é\n", "o": {"l": [1.5, None], "t": True}}
        seeds = [
            json.dumps(good).encode(),
            b'{"o":{"l":[[{}]]},"s":"\\ud83d\\ude00","n":-1e999}',
            b'{"":{"":0},"_offset":[]}',
        ]
        for seed in range(400):
            table = table_of([good, mutated(random.Random(seed), seeds), good], on_invalid="keep")
            table.validate(full=True)
            self.assertEqual((len(table), table.slice(0, 1)), (3, table.slice(2)), seed)
            for form in ("parquet", "csv", "ndjson"):
                written(form, table)


def written(form: str, table: pa.Table, times: int = 1) -> bytes:
    writer = TableWriter(form, table.schema)
    return b"".join([*(writer.write(table) for _ in range(times)), writer.close()])


class WritingTests(SynchronousTestCase):
    """The four forms."""

    def test_forms(self) -> None:
        """If this failed, a file would lack rows or cells, or could not be read."""
        shape, raw = Shape("t"), raw_of([{"s": 'a,"b"\n', "o": {"x": float("inf")}}, None], b"\xff", [("h", b"1")])
        shape.find([raw])
        table = shape.rows(raw)
        for times in (0, 2):
            expected = table.to_pylist() * times
            self.assertEqual(pa.ipc.open_stream(written("arrow", table, times)).read_all().to_pylist(), expected)
            self.assertEqual(parquet.read_table(io.BytesIO(written("parquet", table, times))).to_pylist(), expected)
            back = csv.read_csv(
                io.BytesIO(written("csv", table, times)), parse_options=csv.ParseOptions(newlines_in_values=True)
            )
            self.assertEqual((back.column_names, len(back)), (table.column_names, len(expected)))
        self.assertEqual(
            [back[name][0].as_py() for name in ("_key", "s", "o")], ["base64:/w==", 'a,"b"\n', '{"x":"inf"}']
        )
        self.assertEqual(
            json.loads(written("ndjson", table).splitlines()[0]),
            {
                "_partition": 3,
                "_offset": 0,
                "_time": "1970-01-01T00:00:01+00:00",
                "_key": "base64:/w==",
                "_headers": [{"name": "h", "value": "1"}],
                "s": 'a,"b"\n',
                "o": {"x": "inf"},
            },
        )

    def test_odd_times(self) -> None:
        """If this failed, a record without a time, or with one in microseconds, would stop an export."""
        for time, expected in ((-1, None), (1795600800000000, "1795600800000000")):
            table = Shape("t", values="text").rows(raw_of([b"v"], time=time))
            self.assertEqual(json.loads(written("ndjson", table))["_time"], expected)
            self.assertEqual(len(written("csv", table).splitlines()), 2)

    def test_each_row_is_written_once(self) -> None:
        """If this failed, an empty table or the end of a row group would drop, repeat or reorder rows."""
        tables = [pa.table({"n": pa.array(rows, pa.int64())}) for rows in ([], [1], [], [2, 3], [4], [5], [6], [])]
        self.patch(writing, "ROW_GROUP", 2 * tables[1].nbytes)
        for form, seekable, read in (
            ("arrow", False, lambda file: pa.ipc.open_stream(file).read_all()),
            ("arrow", True, lambda file: pa.ipc.open_file(file).read_all()),
            ("csv", False, csv.read_csv),
            ("parquet", False, lambda file: parquet.ParquetFile(file).read()),
        ):
            writer = TableWriter(form, tables[0].schema, seekable=seekable)
            file = pa.BufferReader(b"".join([*map(writer.write, tables), writer.close()]))
            self.assertEqual(read(file)["n"].to_pylist(), [1, 2, 3, 4, 5, 6], form)
        self.assertEqual(parquet.ParquetFile(file).num_row_groups, 3)

    def test_one_unusual_cell_decides_for_its_column(self) -> None:
        """If this failed, ordinary cells would cause a far time, a null or a list beside them to be written wrongly."""
        for cells, expected in (
            (pa.array([0, 10**15], pa.timestamp("ms")), '"1000000000000000"'),
            (pa.array([0, -(10**15)], pa.timestamp("ms")), '"-1000000000000000"'),
            (pa.array([[], [1]]), '"[1]"'),
            (pa.array([[], None]), ""),
            (pa.array([None, "=1"]).dictionary_encode(), '"\'=1"'),
        ):
            self.assertEqual(written("csv", pa.table({"a": cells})).decode().splitlines()[2], expected)
