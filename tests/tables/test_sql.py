"""`nebula sql`: which tables a query reads, and the names and values in its result."""

import contextlib
import io
import json
import os
from pathlib import Path
from typing import Any

import fastavro
from pyarrow import parquet
from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker
from tests.cli.running import Ran, nebula

TIER = "gate"


class SqlTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.broker = self.enterContext(Broker())
        self.client = self.broker.client()
        os.mkdir(folder := self.mktemp())
        self.enterContext(contextlib.chdir(folder))

    def fill(self, topic: str, *values: Any) -> None:
        self.client.create_topic(topic, 1)
        self.client.publish_many(topic, [(None, value) for value in values])

    def sql(self, *words: str) -> Ran:
        return nebula("sql", *words, "-b", self.broker.bootstrap)

    def rows(self, *words: str) -> Any:
        result = self.sql(*words, "-o", "json")
        self.assertEqual(result.code, 0, result)
        return json.loads(result.out)

    def test_any_topic_name(self) -> None:
        """If this failed, a Python variable, a system view or a file would stand in for a topic."""
        Path("export.csv").write_text("a\nfile\n")
        names = ["click", "export.csv", "logs.avro", "my.db", "pg_class", "order", "1-2", "Twin", "twin"]
        for name in names:
            self.fill(name, {"a": name})
            self.assertEqual(self.rows(f"select 'ü' as u, a from \"{name}\""), [{"u": "ü", "a": name}])
        self.assertEqual(self.rows("with click as (from CLICK) select a from click"), [{"a": "click"}])
        self.assertEqual(self.rows('create table t as from "export.csv"; select a from t'), [{"a": "export.csv"}])
        self.assertEqual(self.rows("from read_csv('export.csv')"), [{"a": "file"}])
        self.assertEqual([row["name"] for row in self.rows("show tables")], sorted(names))
        for query, hint in (
            ("from 1-2", '"1-2"'),
            ("from order", '"order"'),
            ('from "Twin" a, twin b', "only by case"),
        ):
            self.assertIn(hint, self.sql(query).err)

    def test_only_what_the_query_names(self) -> None:
        """If this failed, a mistyped topic would read a file, a column would open a topic,
        or DuckDB could download code."""
        Path("other.csv").write_text("a\nfile\n")
        self.fill("orders", {"broken": 1})
        self.fill("broken", b"no JSON")
        for query, hint in (('from "other.csv"', "no topic"), ("from other.csv", "ambiguous"), ("from os", "no topic")):
            result = self.sql(query)
            self.assertEqual((result.code, hint in result.err), (1, True), result)
        self.patch(type(self.client), "table_batches", self.refusing("broken"))
        self.assertEqual(self.rows("select broken from orders where _key is distinct from 'broken'"), [{"broken": 1}])
        settings = "select current_setting('autoinstall_known_extensions') as a, current_setting('TimeZone') as z"
        self.assertEqual(self.rows(settings), [{"a": False, "z": "UTC"}])

    def refusing(self, name: str) -> Any:
        original = type(self.client).table_batches

        def table_batches(client: Any, topic: str, **options: Any) -> Any:
            self.assertNotEqual(topic, name)
            return original(client, topic, **options)

        return table_batches

    def test_repeated_columns(self) -> None:
        """If this failed, a join would lose one table's values, or write a file that cannot be read."""
        query = "select 1 as id, 2 as id, 3 as ID, 4 as id_1, interval 90 minute as id"
        expected = [{"id": 1, "id_2": 2, "ID_3": 3, "id_1": 4, "id_4": "01:30:00"}]
        self.assertEqual(self.rows(query), expected)
        self.assertIn("id is id_2, ID is ID_3", self.sql(query, "-o", "out.parquet").err)
        self.assertEqual(parquet.read_table("out.parquet").to_pylist(), expected)

    def test_fields_that_differ_by_case(self) -> None:
        """If this failed, a query for one field would silently read another."""
        self.fill("t", {"userID": 1, "_KEY": "k"}, {"userId": 2, "n": [{"x": 1, "X": 2}], "at": 1700000000123})
        rows = self.rows("select userID_1 a, userId_2 b, n[1].X_2 c, _KEY_1 d, _key e from t order by _offset")
        self.assertEqual([list(row.values()) for row in rows], [[1, None, None, "k", None], [None, 2, 2, None, None]])
        result = self.sql('select "userId" from t')
        self.assertEqual(
            (result.code, "userId is userId_2" in result.err, "n.X is n.X_2" in result.err), (1, True, True), result
        )
        self.assertEqual(self.rows('select max(year("at")) as y from t', "--type", "AT=timestamp"), [{"y": 2023}])

    def test_types_of_results(self) -> None:
        """If this failed, a result would have other digits, or another meaning, than DuckDB has computed."""
        cells = {
            "sum(17)": 17,
            f"{(1 << 127) - 1}::hugeint": (1 << 127) - 1,
            f"{(1 << 128) - 1}::uhugeint": str((1 << 128) - 1),
            "0.00000001::decimal(20,10)": "0.0000000100",
            "{'i': [interval 1 month]}": {"i": ["1 month"]},
            "map {'a': interval 1 day}": {"a": "1 day"},
            "'10:00:00+02'::timetz": "10:00:00+02",
            "'2026-01-01 00:00:00.123456789'::timestamp_ns": "2026-01-01T00:00:00.123456789",
            "'infinity'::timestamp": "infinity",
            "'101'::bit": "101",
            "[1, 2]::int[2]": [1, 2],
            "union_value(n := 2)": 2,
            "'a'::enum('a')": "a",
            "null": None,
        }
        query = f"select {', '.join(cells)}"
        self.assertEqual(list(self.rows(query)[0].values()), list(cells.values()))
        self.assertEqual([self.sql(query, "-o", form).code for form in ("csv", "table")], [0, 0])
        self.assertEqual(self.sql(query, "-o", "out.parquet").code, 1, "Parquet has no integer of 39 digits")

    def test_csv_then_sql(self) -> None:
        """If this failed, the columns of a published CSV file could not be summed."""
        table = "sensor,value,unit\na,9,°C\nb,100,°C\nc,,°C\n"
        nebula("produce", "t", "--csv", "--whole-rows", "-b", self.broker.bootstrap, text=table)
        for kind in ("int", "float", "decimal(9,0)"):
            rows = self.rows("select sum(value) s, max(value) m, max(unit) u from t", "--type", f"value={kind}")
            self.assertEqual(rows, [{"s": 109, "m": 100, "u": "°C"}])
        self.assertIn("Did you mean value?", self.sql("select max(value) from t", "--type", "valeu=int").err)

    def test_values_beyond_duckdb(self) -> None:
        """If this failed, one wide decimal or far time would make a whole topic unreadable."""
        price = {"type": "bytes", "logicalType": "decimal", "precision": 64, "scale": 2}
        schema = {"type": "record", "name": "Item", "fields": [{"name": "price", "type": price}]}
        version = {"subject": "items-value", "version": 1}
        key = json.dumps({"keytype": "SCHEMA", **version, "magic": 1})
        self.client.publish("_schemas", key, {**version, "id": 1, "schema": json.dumps(schema)})
        self.client.create_topic("items", 1, configs={"message.timestamp.after.max.ms": 1 << 62})
        for cents in (1999, 10**50):
            value = io.BytesIO()
            fastavro.schemaless_writer(value, "bytes", cents.to_bytes(24))
            self.client.publish("items", "k", (1).to_bytes(5) + value.getvalue(), timestamp_ms=1 << 61)
        self.assertIn("its field 'price'", self.sql("from items").err)
        result = self.sql("select price, _time from items", "--on-invalid", "skip", "-o", "ndjson")
        self.assertEqual(
            (result.out, "infinity" in result.err), ('{"price":"19.99","_time":"infinity"}\n', True), result
        )
        self.assertEqual(self.rows("select price from items", "--type", "price=text")[1], {"price": f"{10**48}.00"})

    def test_text_stays_text(self) -> None:
        """If this failed, a record could control the terminal through an error, or run in a spreadsheet."""
        self.fill("t", {"a": "=1\x1b]0;title\x07"})
        self.assertIn("\\x1b]0;title\\x07", self.sql("select a::int from t").err)
        query = ("select a[:2] as a from t", "-o", "csv")
        self.assertEqual(self.sql(*query, "--no-escape-formulas")[1:], ('"a"\n"=1"\n', ""))
        result = self.sql(*query)
        self.assertEqual((result.out, "--no-escape-formulas" in result.err), ('"a"\n"\'=1"\n', True))
