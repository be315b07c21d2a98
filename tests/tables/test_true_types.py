"""Text that holds numbers or times has their type, and a query gives what Python computes from the same objects."""

import json
import random
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal, localcontext
from enum import StrEnum

import duckdb
import pyarrow as pa
from pydantic import BaseModel
from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.sql_topics import CONFIG
from nebula.errors import RecordSchemaMismatch
from nebula.tables.shapes import Shape
from tests.schemas.test_kinds import record, schema
from tests.support.tiers import in_tier
from tests.tables.test_batches import raw_of, table_of

TIER = "quick"

MOMENT = datetime(2026, 1, 5, 9, tzinfo=UTC)
UTC_US = pa.timestamp("us", "UTC")


def decimal(scale):
    return pa.decimal128(38, scale)


def shape_of(*batches, **options):
    shape = Shape("t", **options)
    shape.find(list(map(raw_of, batches)))
    return shape


class TextTests(SynchronousTestCase):
    def test_types(self):
        """If this failed, numbers or times would sort as text, or the order of the records would decide the type."""
        for values, kind, expected in (
            (["9", "", "-100"], pa.int64(), [9, None, -100]),
            (["9223372036854775807", "0"], pa.int64(), [(1 << 63) - 1, 0]),
            (["9223372036854775808", "1"], decimal(0), [1 << 63, 1]),
            (["9.5", "100.25", None], decimal(2), [9.5, 100.25, None]),
            (["1E+3", "0E-8", "2.5e-07"], decimal(8), [1000, 0, Decimal("2.5e-7")]),
            ([0.125, "7", ""], decimal(3), [0.125, 7, None]),
            ([5, ""], pa.int64(), [5, None]),
            (["2026-01-05", ""], pa.date32(), [date(2026, 1, 5), None]),
            (["09:00:00.5"], pa.time64("us"), [time(9, 0, 0, 500000)]),
            (["2026-01-05T10:00+01:00", "2026-01-05 09:00:00Z", "2026-01-05T09:00:00"], UTC_US, [MOMENT] * 3),
            (["2026-01-05 09:00", "0001-01-01"], pa.timestamp("us"), [datetime(2026, 1, 5, 9), datetime.min]),
        ):
            for step in 1, -1:
                batches = [[{"a": each, "o": [{"a": each}]}] for each in values[::step]]
                shape = shape_of(*batches)
                table = pa.concat_tables(shape.rows(raw_of(each)) for each in batches)
                self.assertEqual((table["a"].type, table["a"].to_pylist()), (kind, expected[::step]), values)
                self.assertEqual(table["o"].to_pylist(), [[{"a": each}] for each in expected[::step]])
        self.assertEqual(table_of([{"a": "1970-01-01T00:00:00.000000001Z"}])["a"][0].value, 1)

    def test_text_that_a_type_would_change(self):
        """If this failed, a code would lose its zeros, or a time its digits."""
        for values in (
            *(["1", other] for other in ("007", "+49", "12e3", " 1", "1\n", "1,5", "1.", "NaN", "2026-01-05", "١")),
            *(["2026-01-05", other] for other in ("2026-02-30", "0000-01-01", "2026-01-05T23:59:60Z", "09:00:00")),
            ["25:00:00"],
            ["", ""],
            ["1" * 30, "0." + "1" * 9],
            ["0001-01-01T00:00:00Z", "2026-01-05T09:00:00.123456789Z"],
        ):
            self.assertEqual(table_of([{"a": each} for each in values])["a"].to_pylist(), values)
        self.assertEqual(shape_of([{"a": True}], [{"a": "1"}]).schema.field("a").type, pa.string())

    def test_numbers_that_stay_text_are_reported(self):
        """If this failed, numbers would sort as text without a word, or a key or a stored value would change."""
        self.assertIn("sorts as text", *shape_of([{"a": "1e-45"}]).notices())
        shape = shape_of([b"9.5", b"100.25"])
        self.assertIn("sorts as text", *shape.notices())
        self.assertEqual(
            shape.rows(raw_of([b"9.5"], b"7")).select([3, 5]).to_pylist(), [{"_key": "7", "_value": "9.5"}]
        )

    def test_a_record_that_contradicts_the_sample(self):
        """If this failed, a type from a sample would change a later value, or make it sort as text."""
        for sampled, late in (
            *(("1", late) for late in ("007", "1.5", "x", "9" * 19)),
            *((empty, late) for empty in (None, "") for late in (9, "9", "2026-01-05", True, [1])),
            ("1.5", "1.25"),
            ("2026-01-05", "2026-01-05T09:00"),
            ("2026-01-05T09:00", "2026-01-05T09:00Z"),
            ("2026-01-05T09:00Z", 1767603600000),
            ("2026-01-05T09:00Z", "2026-01-05T09:00:00.000000001Z"),
        ):
            values = [{"a": [sampled, sampled]}, {"a": None}, {"a": [sampled, late]}, {"a": [late]}]
            shape, raw = shape_of(values[:1]), raw_of(values)
            self.assertIn("offset 2 ", str(self.assertRaises(RecordSchemaMismatch, shape.rows, raw)))
            self.assertEqual(len(shape_of(values[:1], on_invalid="skip").rows(raw)), 2)
            shape.widened(raw)
            self.assertEqual(len(shape.rows(raw)), 4)
        self.assertEqual(shape_of([{"a": None}]).rows(raw_of([{"a": "word"}]))["a"].to_pylist(), ["word"])


class Size(StrEnum):
    SMALL = "1.5"


class Line(BaseModel):
    price: Decimal
    due: date | None = None


class Sale(BaseModel):
    sold: datetime | None = None
    zip: str = "80331"
    day: str = "2026-01-05"
    size: Size = Size.SMALL
    weight: float | None = None
    lines: list[Line] = []
    parent: Sale | None = None


class SchemaTests(SynchronousTestCase):
    def table(self, definition, *values, kind="JSON"):
        parsed = schema(kind, definition)
        framed = [value and b"\0\0\0\0\1" + value for value in values]
        return table_of(framed, registered=lambda *_arguments: parsed)

    def test_a_json_schema_gives_the_types(self):
        """If this failed, a column's type would depend on the records that happen to be there."""
        definition = Sale.model_json_schema(mode="serialization")
        table = self.table(definition, Sale(lines=[Line(price=Decimal("9.50"))]).model_dump_json().encode())
        lines = pa.list_(pa.struct({"price": decimal(2), "due": pa.date32()}))
        self.assertEqual(table.schema.types, [UTC_US, *[pa.string()] * 3, pa.float64(), lines, pa.string()])
        self.assertEqual(self.table(definition, None)["sold"].type, UTC_US)
        refused = self.assertRaises(RecordSchemaMismatch, self.table, definition, b'{"sold": "soon"}')
        self.assertIn("in its schema", str(refused))

    def test_whole_decimals(self):
        """If this failed, a field that its schema declares as a number in a string would sort as text."""
        marked = {"type": "object", "properties": {"price": {"type": "string", "format": "decimal"}}}
        for definition in marked, Line.model_json_schema(mode="validation"):
            self.assertEqual(self.table(definition, b'{"price": "9"}')["price"].to_pylist(), [9])
        parsed = schema("JSON", Line.model_json_schema(mode="serialization"))
        shape = shape_of([b'\0\0\0\0\1{"price": "9"}'], registered=lambda *_arguments: parsed)
        self.assertIn("its schema declares a string", *shape.notices())

    def test_a_string_of_avro_is_text(self):
        """If this failed, the values would overrule a schema that has types for numbers."""
        table = self.table(record({"name": "a", "type": "string"}), b"\x061.5", kind="AVRO")
        self.assertEqual(table["a"].to_pylist(), ["1.5"])


def some_moment(rng):
    return MOMENT + timedelta(microseconds=rng.randrange(10**12) // (unit := rng.choice([1, 1000, 10**6])) * unit)


GENERATORS = (
    lambda rng: rng.randrange(-(10 ** rng.randrange(25)), 10 ** rng.randrange(25)),
    lambda rng: Decimal(rng.randrange(-(10**3), 10 ** rng.randrange(20))).scaleb(rng.randrange(-9, 3)),
    lambda rng: some_moment(rng).astimezone(timezone(timedelta(minutes=30 * rng.randrange(-20, 20)))),
    lambda rng: some_moment(rng).replace(tzinfo=None),
    lambda rng: some_moment(rng).date(),
    lambda rng: some_moment(rng).time(),
)


def published(rng, value):
    """A value as JSON, in one of the spellings that programs and CSV files have."""
    if value is None:
        return rng.choice(["null", '""'])
    if isinstance(value, int | Decimal):
        return f'"{value}"' if rng.random() < 0.8 else str(value)
    return json.dumps(rng.choice([str(value), value.isoformat(), value.isoformat().replace("+00:00", "Z")]))


class PropertyTests(SynchronousTestCase):
    def read(self, rng, objects):
        """Read batches as `nebula sql` does: with the types of a sample, and after a refusal with those of all."""
        texts = [published(rng, each) for each in objects]
        texts[-1] = json.dumps(texts[-1].strip('"'))  # fractions that are all JSON numbers would be floats
        values = [f'{{"n": {n}, "a": {text}, "o": {{"l": [{text}]}}}}'.encode() for n, text in enumerate(texts)]
        raws = [raw_of(values[at : at + 4]) for at in range(0, len(values), 4)]
        shape = shape_of(values[: rng.randint(1, len(values))])
        try:
            return pa.concat_tables(map(shape.rows, raws))
        except RecordSchemaMismatch:
            for raw in raws:
                shape.widened(raw)
            for raw in raws if shape.has_inferred_decimals else ():
                shape.widened(raw)
            return pa.concat_tables(map(shape.rows, raws))

    def check(self, seeds):
        database = self.enterContext(duckdb.connect(config=CONFIG))
        self.enterContext(localcontext(prec=60))
        database.execute("set TimeZone = 'UTC'")
        for seed in seeds:
            rng, generate = random.Random(seed), GENERATORS[seed % len(GENERATORS)]
            objects = [None if rng.random() < 0.2 else generate(rng) for _ in range(rng.randrange(12))] + [
                generate(rng)
            ]
            present = [each for each in objects if each is not None]
            low, high = sorted(rng.choices(present, k=2))
            database.register("t", self.read(rng, objects))
            cell = rng.choice(["a", "o.l[1]", "coalesce(a, o.l[1])", "case when n >= 0 then a end", "greatest(a, a)"])
            expected = {
                f"min({cell})": min(present),
                f"max({cell})": max(present),
                f"count(*) filter ({cell} between '{low}' and '{high}')": sum(low <= each <= high for each in present),
                f"list(a order by {cell}) filter (a is not null)": sorted(present),
            }
            if isinstance(low, int | Decimal):
                expected |= {f"sum({cell})": sum(present), f"max(1 - {cell})": 1 - min(present)}
            result = database.sql(f"select {', '.join(expected)} from t").to_arrow_reader().read_all()
            self.assertEqual([each[0].as_py() for each in result.columns], list(expected.values()), seed)

    def test_queries_agree_with_python(self):
        """If this failed, a minimum, a sum, a range or an order would differ from that of the published objects."""
        self.check(range(18))

    @in_tier("gate")
    def test_more_seeds(self):
        """If this failed, a rarer mix of values would give a wrong result."""
        self.check(range(18, 600))
