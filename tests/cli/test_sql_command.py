"""The output files and exit statuses of `nebula sql`."""

import json
from contextlib import chdir
from types import SimpleNamespace

import pyarrow as pa

from nebula.buckets import StoreError
from nebula.cli.commands import sql
from nebula.cli.sql_topics import INFINITY, TopicStream
from nebula.client import table_reading
from nebula.errors.client import RecordSchemaMismatch
from nebula.tables import batches
from nebula.tables.writing import TableWriter
from nebula.testing import Broker
from tests.cli.fake_cluster import CommandCase, FakeClusterCase, in_turn, respond

TIER = "quick"
ALSO_TESTS = ("tables",)


class OutputTests(FakeClusterCase):
    def test_overwriting_needs_yes(self):
        """If this failed, an export would replace a file without a confirmation."""
        path = self.folder / "out.csv"
        self.expect(0, f"""sql "select '=1' a" -o {path}""", "1 row written", "before 1 cell")
        self.expect(1, f"sql 'select 2 a' -o {path}", "already exists")
        self.assertIn("'=1", path.read_text())
        self.expect(0, f"""sql "select '=3' a" -o {path} --yes --no-escape-formulas""")
        self.assertEqual(path.read_text().replace('"', "").split(), ["a", "=3"])

    def test_a_failed_export_keeps_the_previous_file(self):
        """If this failed, a part of a result would replace a whole one."""
        path = self.file("out.csv", "previous")
        self.patch(TableWriter, "close", lambda _writer: respond(RuntimeError("it has failed")))
        self.expect(1, f"sql 'select 1' -o {path} --yes", "it has failed", without=["written"])
        self.assertEqual([each.read_text() for each in self.folder.iterdir()], ["previous"])

    def test_an_object_in_a_bucket(self):
        """If this failed, an object would be overwritten without --yes, or a failed upload would succeed."""
        objects, command = {}, "sql 'select 1 a' -o s3://bucket/folder/out.ndjson"
        bucket = SimpleNamespace(exists=objects.get, upload=lambda name, file: objects.update({name: json.load(file)}))
        self.patch(sql, "bucket_at", lambda *_arguments: bucket)
        self.expect(0, command)
        self.assertEqual(objects, {"out.ndjson": {"a": 1}})
        self.expect(1, command, "already exists")
        bucket.upload = lambda _name, _file: respond(StoreError("it is refused"))
        self.expect(1, f"{command} --yes", "it is refused", without=["written"])
        for options in ("-o s3://out.csv", "--s3-keys-file keys", "-o out.txt", "--type a=int --type b"):
            self.expect(2, f"sql 'select 1' {options}")

    def test_a_shortened_table_says_so(self):
        """If this failed, the first rows would be taken for all."""
        self.patch(sql, "MAX_SHOWN_ROWS", 2)
        self.expect(0, "sql 'from range(2)'", without=["showing"])
        self.assertEqual(self.expect(0, "sql 'from range(3)'", "showing the first 2").out.split(), ["range", "0", "1"])

    def test_a_query_is_repeated_only_before_any_output(self):
        """If this failed, rows would be printed twice, or a small sample would fail a query."""
        for has_printed, status in ((False, 0), (True, 1)):

            def answer(query, thorough, has_printed=has_printed, **_options):
                query.may_repeat = not has_printed
                respond(None if thorough else RecordSchemaMismatch())

            self.patch(sql.SqlQuery, "answer", answer)
            self.expect(status, "sql 'select 1'")

    def test_values_keep_their_meaning(self):
        """If this failed, an export would lose one of two equally named columns, or garble a type."""
        query = "sql \"select 1 a, 2 a, {'b': ['101'::bit]} c, interval 1 day d\" -o json"
        (row,) = json.loads(self.expect(0, query, "made unique").out)
        self.assertEqual(list(row.values()), [1, 2, {"b": ["101"]}, "1 day"])

    def test_times_are_shown_in_the_chosen_zone(self):
        """If this failed, a user would read a time in UTC as one in the zone that was asked for."""
        times = "unnest(['2026-07-01 22:00:00.5Z', '2026-01-01 22:00:00Z', '9999-12-31 23:30:00Z']::timestamptz[]) t"
        local = "2026-07-02T00:00:00.500000+02:00", "2026-01-01T23:00:00+01:00", "9999-12-31T23:30:00+00:00"
        for output in "table", "json":
            self.expect(0, f"""sql "set TimeZone = 'Europe/Berlin'; select {times}" -o {output}""", *local)
        self.expect(0, f"""sql "set TimeZone = 'JST'; select {times}" """, "2026-01-01T22:00:00+00:00")

    def test_a_file_is_not_read_in_the_place_of_a_topic(self):
        """If this failed, a file in the current directory would answer a query about a topic."""
        self.file("orders.csv", "a\n1")
        with chdir(self.folder):
            self.expect(1, "sql 'from orders.csv'", "is ambiguous")
            self.expect(1, """sql 'from "orders.csv"'""", "there is no topic")

    def test_unknown_and_ambiguous_topics(self):
        """If this failed, a query would read another topic than was meant."""
        self.topics = {"orders": [], "Orders": []}
        self.expect(1, "sql 'from ORDERS'", "differ only by case")
        self.expect(1, "sql 'from ordres'", 'Did you mean "orders"')

    def test_a_mismatch_after_printed_rows_fails(self):
        """If this failed, a repeated query would print its first rows twice."""
        self.patch(sql, "ROWS_PER_BATCH", 1)
        encoded = in_turn(b"1\n", b"2\n", RecordSchemaMismatch(), b"again\n")
        self.patch(TableWriter, "write", lambda _writer, _table: respond(encoded))
        self.assertEqual(self.expect(1, "sql 'select 0; from range(3)' -o json").out, "[1,2")


class TopicTests(CommandCase):
    def test_bounds_and_invalid_records(self):
        """If this failed, a result would cover other records than were asked for, or silently lack some."""
        broker = self.enterContext(Broker())
        self.address, client = broker.bootstrap, broker.client()
        client.create_topic("orders", 1)
        client.publish_many("orders", [(None, json.dumps({"n": n})) for n in range(4)] + [(None, "no JSON")])
        query = "sql 'select n from Orders' --values json"
        self.assertEqual(self.columns(0, f"{query} -s 1 -u 3", "n"), [(1,), (2,)])
        self.expect(1, f"{query} --thorough", "RecordSchemaMismatch")

    def test_numbers_are_not_compared_as_text(self):
        """If this failed, a fraction in the middle of a topic would be missed, or keys could not be sorted."""
        self.patch(table_reading, "SAMPLED", 2)
        broker = self.enterContext(Broker())
        self.address, client = broker.bootstrap, broker.client()
        for number in ("17", "", "30", "100.5", "9", "50", "60"):
            client.publish("sales", number, {"n": number, "rare": "8" * ("0.5" in number) or None}, partition=0)
        for query, expected in (
            ("select max(coalesce(n, 0)) a from sales", "100.5"),
            ("select max(rare) a from sales", 8),
            ("select _key a from sales order by _key desc limit 1", "9"),
        ):
            self.assertEqual(self.columns(0, f"sql '{query}'", "a"), [(expected,)])
        self.assertEqual(self.columns(0, "sql 'select max(n) a from sales' --type n=text", "a"), [("9",)])

    def test_a_small_sample_is_named_or_has_no_effect(self):
        """If this failed, a statement would insert its rows twice, or a list of columns would pass for complete."""
        self.patch(table_reading, "SAMPLED", 1)
        broker = self.enterContext(Broker())
        self.address, client = broker.bootstrap, broker.client()
        client.publish_many("sales", [(None, {"n": 1}), (None, {"n": 1.5, "rare": 1}), (None, {"n": 2})], partition=0)
        insert = f"attach '{self.folder}/kept.db' as kept; create table if not exists kept.runs(n int)"
        query = f"{insert}; insert into kept.runs values (1); select count(distinct runs.rowid) a from kept.runs, sales"
        self.assertEqual(self.columns(0, f'sql "{query}"', "a"), [(1,)])
        self.expect(0, "sql 'describe sales'", "come from a sample", without=["rare"])
        self.expect(0, "sql 'describe sales' --thorough", "rare", without=["sample"])
        self.expect(0, "sql 'select sum(n) from sales'", "4.5", without=["sample"])
        client.publish("blobs", None, b"\xff")
        self.expect(1, "sql 'from blobs' --values text", "--values bytes")
        self.expect(1, "sql 'select n from blobs'", "--values json")

    def test_numbers_between_nulls_and_empty_text(self):
        """If this failed, numbers that only a middle batch has would be invalid, or be compared as text."""
        self.patch(table_reading, "SAMPLED", 1)
        self.patch(batches, "PIECE", 1)
        broker = self.enterContext(Broker())
        self.address, client = broker.bootstrap, broker.client(compression="gzip")
        for number in (None, 9.5, 100.25, "", None):
            client.publish("sales", None, {"n": number, "padding": "x" * 1000}, partition=0)
        self.assertEqual(self.columns(0, "sql 'select max(n) a from sales'", "a"), [("100.25",)])

    def test_names_and_times_that_duckdb_would_misread(self):
        """If this failed, a query would read another field, or a distant time would overflow."""
        last = INFINITY // 1000
        times = pa.array([last, last + 1, -last - 1], pa.timestamp("ms", "UTC"))
        reader, notices = pa.table({"t": times, "a": [1] * 3, "A": [2] * 3}).to_reader(), []
        table = pa.table(TopicStream(reader, notices.append))
        self.assertEqual(table["t"].cast(pa.int64()).to_pylist(), [last * 1000, INFINITY, -INFINITY])
        self.assertEqual(({"a", "A"} & set(table.column_names), len(notices)), (set(), 2))
