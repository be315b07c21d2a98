"""`nebula sql -g` writes each record once, with the same column types."""

import os
from decimal import Decimal

import pyarrow as pa
from pyarrow import parquet

from nebula.cli import sql_export
from nebula.errors import NotAuthorised
from nebula.testing import Broker
from tests.cli.fake_cluster import CommandCase, respond

TIER = "quick"
ALSO_TESTS = ("tables",)


class ExportTests(CommandCase):
    def setUp(self):
        super().setUp()
        broker = self.enterContext(Broker())
        self.address, self.client = broker.bootstrap, broker.client()
        self.client.create_topic("sales", 1)
        self.path = self.folder / "out.parquet"

    def publish(self, *values, partition=0):
        self.client.publish_many("sales", [("k", each) for each in values], partition=partition)

    def export(self, *said, options="", query="select * exclude (_partition, _time, _key, _headers) from sales"):
        self.expect(0, f"sql '{query}' -g lake -o {self.path} {options}", *said)
        table = parquet.read_table(self.path)
        self.path.unlink()
        return table

    def refused(self, status, *said, query="from sales", options=""):
        before = self.client.group_offsets("lake")
        self.expect(status, f"sql '{query}' -g lake -o {self.path} {options}", *said)
        self.assertEqual((self.path.exists(), self.client.group_offsets("lake")), (False, before))

    def test_only_new_records(self):
        """If this failed, an export would repeat or skip records, or miss a new partition."""
        self.assertEqual(len(self.export()), 0)
        self.publish({"n": 1}, {"n": 2})
        self.assertEqual(self.export()["n"].to_pylist(), [1, 2])
        self.assertEqual(self.export()["n"].to_pylist(), [])
        self.client.add_partitions("sales", 2)
        self.publish({"n": 3})
        self.publish({"n": 4}, partition=1)
        self.assertEqual(self.export(options="-s latest")["n"].to_pylist(), [3, 4])

    def test_the_first_export_starts_where_asked(self):
        """If this failed, a group that began at the end would miss the records before its second export."""
        self.publish({"n": 1})
        self.assertEqual(len(self.export(options="-s latest")), 0)
        self.publish({"n": 2}, {"n": 3})
        self.client.delete_records("sales", 0, 2)
        self.assertEqual(self.export("offsets 1 to 1 of sales-0 were deleted")["n"].to_pylist(), [3])

    def test_types_stay(self):
        """If this failed, the files of one export could not be read as one table."""
        self.publish({"sum": "9.25", "zip": "01067", "x": 0.5, "o": {"at": ["2026-01-05T09:00Z"]}, "rare": None})
        first = self.export()
        for value in {"sum": "7", "zip": "80331", "x": 1, "o": {"at": ["2026-01-05"]}, "rare": "5"}, {}, None:
            self.publish(value)
            self.assertEqual(self.export().schema, first.schema)
        self.publish({"new": 1})
        self.assertEqual(self.export("lack the fields new").schema, first.schema.append(pa.field("new", pa.int64())))
        self.publish({"sum": "0.125"})
        self.refused(1, "sum has the type decimal128(38, 2)", "--type")
        self.assertEqual(self.export(options="--type 'sum=decimal(38,3)'")["sum"].to_pylist(), [Decimal("0.125")])

    def test_types_of_schemas_stay(self):
        """If this failed, an export of values with a schema could not continue."""
        avro = {
            "type": "record",
            "name": "R",
            "fields": [{"name": "n", "type": "int"}, {"name": "s", "type": "string"}],
        }
        json_schema = {"type": "object", "properties": {"n": {"type": "integer"}, "s": {"type": "string"}}}
        for kind, definition in ("avro", avro), ("json", json_schema):
            self.client.create_topic(kind, 1)
            encode, tables = self.client.serializer(f"{kind}-value", definition, kind=kind), []
            for number in 1, 2:
                self.client.publish(kind, None, encode({"n": number, "s": "5"}))
                tables.append(self.export(query=f'select n, s from "{kind}"'))
            self.assertEqual(pa.concat_tables(tables).to_pydict(), {"n": [1, 2], "s": ["5", "5"]})

    def test_the_commit_follows_the_durable_file(self):
        """If this failed, a power failure could lose records that the group has finished."""
        self.publish({"n": 1})
        synced, fsync = [], os.fsync
        self.patch(os, "fsync", lambda fd: (fsync(fd), synced.append(os.fstat(fd).st_ino)))
        patch = self.patch(sql_export, "commit", lambda *_arguments: respond(NotAuthorised()))
        self.expect(1, f"sql 'from sales' -g lake -o {self.path}", "may repeat its rows")
        self.assertLessEqual({self.path.stat().st_ino, self.folder.stat().st_ino}, set(synced))
        patch.restore()
        self.assertEqual(len(self.export(options="--yes")), 1)

    def test_what_would_lose_records(self):
        """If this failed, the group would finish records that no file has."""
        self.client.create_topic("other", 1)
        self.publish({"n": "x"})
        self.refused(1, "Conversion Error", query="select n::int from sales")
        self.refused(1, "has not read all", query="from sales where false")
        for query in ("from sales limit 1", "from sales, other", "select 1", "create table t as from sales"):
            self.refused(2, "-g", query=query)
        for options in "-u 1h", "-o csv":
            self.refused(2, "-g", options=options)
        self.patch(sql_export, "MAX_METADATA_BYTES", 10)
        self.refused(1, "too many fields")
        with self.client.consume("sales", group="lake", auto_commit=False) as records:
            next(iter(records))
            self.refused(1, "active member")
