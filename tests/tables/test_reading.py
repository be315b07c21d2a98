"""`NebulaClient.table` and `nebula sql` at a real broker, with pandas, polars and DuckDB."""

import asyncio
import contextlib
import io
import json
import os
import subprocess
import sys
from datetime import UTC, datetime
from decimal import Decimal
from itertools import islice
from typing import Any
from unittest import mock
from urllib.request import urlopen

import duckdb
import fastavro
import pandas
import polars
import pyarrow
from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient, aio, table_reading
from nebula.client.core.administration.acls import Acl
from nebula.errors import InvalidArgument, NoSuchTopic, RecordSchemaMismatch, TablesMissing
from nebula.errors.extras import install_hint
from nebula.testing import Broker
from nebula.testing.processes import ProcessCluster
from tests.cli.running import SCRIPT, Ran, nebula
from tests.tables.test_batches import written

TIER = "full"

ORDERS, BEGAN = 3000, 1_795_600_800_000
TWISTED = """
import sys
from twisted.internet.task import react
from nebula.client.deferred import Client

async def main(reactor):
    async with Client(reactor, sys.argv[1]) as client:
        print(len(await client.table("orders")), sum([len(batch) async for batch in await client.table_batches("orders")]))

react(main)
"""  # noqa: E501


class ReadingTests(SynchronousTestCase):
    """A topic of orders in three partitions."""

    schemas = 0

    def setUp(self) -> None:
        self.broker = self.enterContext(Broker())
        self.client = self.broker.client()
        self.client.create_topic("orders", 3, configs={"retention.ms": -1})
        rows = [(f"c{n % 7}", {"id": n, "amount": n % 10}, [("from", "web")], BEGAN + n) for n in range(ORDERS)]
        for index in range(0, ORDERS, 500):
            self.client.publish_many("orders", rows[index : index + 500])

    def fill(self, topic: str, values: list[Any], client: NebulaClient | None = None) -> None:
        self.client.create_topic(topic, 1)
        for index in range(0, len(values), 100):
            (client or self.client).publish_many(topic, [(None, value) for value in values[index : index + 100]])

    def sql(self, *words: str, text: str = "") -> Ran:
        return nebula("sql", *words, "-b", self.broker.bootstrap, text=text)

    def test_as_a_consumer_sees_it(self) -> None:
        """If this failed, a table would have other records, keys, times or headers than the topic,
        or than the range."""
        self.patch(table_reading, "FETCH_BYTES", 5000)
        expected = sorted(
            (
                record.partition,
                record.offset,
                record.time,
                record.key.decode(),
                [{"name": "from", "value": "web"}],
                *record.json().values(),
            )
            for record in self.client.consume("orders", until_end=True)
        )
        self.assertEqual([tuple(row.values()) for row in self.client.table("orders").to_pylist()], expected)
        part = self.client.table("orders", datetime.fromtimestamp(BEGAN / 1000 + 1, UTC), f"@{BEGAN + 1234}")
        self.assertEqual(sorted(part["id"].to_pylist()), list(range(1000, 1234)))
        self.assertEqual(self.client.table("orders", 5, 8, partitions=1)["_offset"].to_pylist(), [5, 6, 7])
        each = self.client.table("orders", "0:3,1:5", "0:4,1:7", partitions=[0, 1])
        self.assertEqual(sorted(each["_offset"].to_pylist()), [3, 5, 6])
        empty = self.client.table("orders", since="latest")
        self.assertEqual((len(empty), empty.schema), (0, part.schema))
        self.assertRaises(InvalidArgument, self.client.table, "orders", partitions=[3])
        self.assertRaises(NoSuchTopic, self.broker.client(topic_wait=0.1).table, "order")

    def test_only_what_is_committed(self) -> None:
        """If this failed, records of aborted or open transactions would be counted."""
        writer = self.broker.client(transactional_id="t", compression="zstd")
        self.client.create_topic("bills", 1)
        for value in ("good", "aborted", "better"):
            with contextlib.suppress(KeyError), writer.transaction():
                writer.publish("bills", None, value)
                if value == "aborted":
                    raise KeyError
        self.assertEqual(len(list(islice(self.client.consume("bills"), 2))), 2)
        with writer.transaction():
            writer.publish("bills", None, "open")
            self.assertEqual(self.client.table("bills", until=1000)["_value"].to_pylist(), ["good", "better"])

    def test_records_that_are_deleted_meanwhile(self) -> None:
        """If this failed, retention would end a long export."""
        self.fill("short", [{"n": n} for n in range(500)])
        batches = self.client.table_batches("short")
        self.client.delete_records("short", 0, 250)
        self.client.publish("short", None, {"n": "later"})
        self.assertEqual([n for batch in batches for n in batch["n"].to_pylist()], list(range(250, 500)))

    def test_a_rare_field(self) -> None:
        """If this failed, a field that only a record in the middle has would be lost,
        or that record would be skipped."""
        self.fill(
            "rare", [{"n": 0.5, "note": "x"} if n == 700 else b"?" if n == 900 else {"n": n} for n in range(1500)]
        )
        table = self.client.table("rare", until=900)
        self.assertEqual((table["n"][700].as_py(), table["note"].null_count), (0.5, 899))
        self.assertIn(
            "offset 700 of rare-0",
            str(self.assertRaises(RecordSchemaMismatch, list, self.client.table_batches("rare"))),
        )
        self.assertIn("offset 900 of rare-0", str(self.assertRaises(RecordSchemaMismatch, self.client.table, "rare")))
        with mock.patch("logging.Logger.warning") as warned:
            self.assertEqual(sum(map(len, self.client.table_batches("rare", on_invalid="skip"))), 1499)
        warned.assert_called_once_with("1 invalid record of rare skipped")
        self.fill("late", [{"n": 0.5 if n == 700 else 0} for n in range(1500)])
        self.assertEqual(self.sql("select sum(n) as n from late", "-o", "json").out, '[{"n":0.5}]\n')
        result = self.sql("select sum(n) from rare")
        self.assertEqual(
            (result.code, "NEB-3502 RecordSchemaMismatch: offset 900 of rare-0" in result.err), (1, True), result
        )

    def register(self, subject: str, kind: str, schema: str) -> bytes:
        """Give the cluster a schema. Returns what stands before values that name it."""
        self.schemas += 1
        body = {"subject": subject, "version": self.schemas, "id": self.schemas, "schemaType": kind, "schema": schema}
        key = {"keytype": "SCHEMA", "subject": subject, "version": self.schemas, "magic": 1}
        self.client.publish("_schemas", json.dumps(key), body, partition=0)
        return self.schemas.to_bytes(5)

    def test_values_with_schemas(self) -> None:
        """If this failed, values of Avro or Protobuf would be bytes,
        or lose the fields that a later version of their schema has."""
        money = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
        fields = [
            {"name": "sum", "type": money},
            {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
        ]
        row = {"sum": Decimal("12.50"), "at": datetime(2026, 11, 25, tzinfo=UTC), "raw": b"\xff"}
        key = self.register("paid-key", "AVRO", '"string"') + b"\x06ada"
        for variant in (fields, [*fields, {"name": "raw", "type": ["null", "bytes"], "default": None}]):
            schema, value = {"type": "record", "name": "Paid", "fields": variant}, io.BytesIO()
            fastavro.schemaless_writer(value, schema, row)
            self.client.publish("paid", key, self.register("paid-value", "AVRO", json.dumps(schema)) + value.getvalue())
        table = self.client.table("paid").select(["_key", *row])
        self.assertEqual(table.to_pylist(), [{"_key": "ada", **row, "raw": None}, {"_key": "ada", **row}])
        self.assertEqual(self.sql("select sum(sum) as s from paid", "-o", "csv").out, '"s"\n25.00\n')
        header = self.register(
            "seen-value", "PROTOBUF", 'syntax = "proto3"; message Seen { int64 n = 1; repeated string tags = 2; }'
        )
        self.client.create_topic("seen", 1)
        self.client.publish_many(
            "seen", [(bytes(8), each) for each in (header + b"\0\x08\x07\x12\x01a", header + b"\0", bytes(9))]
        )
        actual = self.client.table("seen", on_invalid="keep").select(["n", "tags", "_error"]).to_pydict()
        self.assertEqual(
            actual, {"n": [7, 0, None], "tags": [["a"], [], None], "_error": [None, None, "schema 0 is unknown"]}
        )

    def test_json_schema(self) -> None:
        """If this failed, a JSON Schema would be read as Avro:
        its table would crash, or get columns that no record has."""
        item = {"type": "object", "properties": {"value": {"type": "integer"}}}
        for number, schema in enumerate((item, {"$defs": {"Item": item}, "$ref": "#/$defs/Item"}, {"anyOf": [item]})):
            header = self.register(f"j{number}-value", "JSON", json.dumps(schema))
            self.fill(f"j{number}", [header + b'{"value": 3, "x": 1.5, "sum": 12345678901234567.89}'])
            table = self.client.table(f"j{number}", types={"sum": "decimal(20,2)"})
            rows = table.select(table.column_names[5:]).to_pylist()
            self.assertEqual(rows, [{"value": 3, "x": 1.5, "sum": Decimal("12345678901234567.89")}])

    def test_consume_into_a_pipe(self) -> None:
        """If this failed, a script from before Nebula had a registry would get JSON instead of
        bytes, or wrong sizes."""
        value = self.register("old-value", "AVRO", '"int"') + b"\x54"
        self.fill("old", [value])
        consume = ("consume", "old", "-e", "-f", "%S %s", "-b", self.broker.bootstrap)
        self.assertEqual([nebula(*consume).out, nebula(*consume, "--decode").out], [f"6 {value.decode()}", "6 42"])

    def both_ways(self, topic: str) -> pyarrow.Table:
        """A topic's fields, which are the same by the client, by HTTP and through Parquet."""
        table = self.client.table(topic)
        with urlopen(f"{self.broker.registry_url}/topics/{topic}/records?format=arrow", timeout=60) as response:
            self.assertEqual(pyarrow.ipc.open_stream(response.read()).read_all(), table)
        self.assertEqual(len(polars.read_parquet(written("parquet", table))), len(table))
        return table.select(table.column_names[5:])

    def test_types_that_avro_states(self) -> None:
        """If this failed, a column's type would depend on which records there are,
        and the files of two days would not fit together."""
        money = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
        place_schema = {"type": "record", "name": "Place", "fields": [{"name": "x", "type": "float"}]}
        instant, x = datetime(2026, 11, 25, tzinfo=UTC), pyarrow.struct({"x": pyarrow.float32()})
        columns = {
            "n": ("int", 7, pyarrow.int32()), "sum": (money, Decimal("12.50"), pyarrow.decimal128(9, 2)),
            "at": ({"type": "long", "logicalType": "timestamp-millis"}, instant, pyarrow.timestamp("ms", "UTC")),
            "local": ({"type": "long", "logicalType": "local-timestamp-micros"}, instant.replace(tzinfo=None),
                      pyarrow.timestamp("us")),
            "day": ({"type": "int", "logicalType": "date"}, instant.date(), pyarrow.date32()),
            "hour": ({"type": "int", "logicalType": "time-millis"}, instant.time(), pyarrow.time32("ms")),
            "never": (["null", "long"], None, pyarrow.int64()), "number": (["int", "double"], 1, pyarrow.float64()),
            "counts": ({"type": "map", "values": "long"}, {"a": 1}, pyarrow.map_(pyarrow.string(), pyarrow.int64())),
            "here": (place_schema, {"x": 0.5}, x), "way": ({"type": "array", "items": "Place"}, [], pyarrow.list_(x)),
            "next": (["null", "Paid"], None, pyarrow.string()),
        }  # fmt: skip
        row = {name: column[1] for name, column in columns.items()}
        types = {name: column[2] for name, column in columns.items()}
        self.client.create_topic("paid", 1)
        for count, integer_type in ((1, "int"), (2, "long")):
            fields = [
                {"name": name, "type": integer_type if name == "n" else column[0]} for name, column in columns.items()
            ]
            schema, value = {"type": "record", "name": "Paid", "namespace": "shop", "fields": fields}, io.BytesIO()
            header = self.register("paid-value", "AVRO", json.dumps(schema))
            self.assertEqual(self.both_ways("paid").schema, pyarrow.schema(types))
            fastavro.schemaless_writer(value, schema, row)
            self.client.publish("paid", None, header + value.getvalue())
            self.assertEqual(self.both_ways("paid").to_pylist(maps_as_pydicts="strict"), [row] * count)
        self.assertEqual(self.both_ways("paid").schema, pyarrow.schema(types | {"n": pyarrow.int64()}))
        self.assertEqual(self.sql("select counts from paid limit 1", "-o", "ndjson").out, '{"counts":{"a":1}}\n')

    def test_types_that_protobuf_states(self) -> None:
        """If this failed, a large number would be text, a decimal its bytes, or an absent field of no type."""
        files = ("google/protobuf/timestamp", "google/protobuf/wrappers", "confluent/type/decimal")
        text = (
            'syntax = "proto3"; '
            + "".join(f'import "{file}.proto"; ' for file in files)
            + (
                "message Seen { uint64 n = 1; google.protobuf.Int32Value age = 2; confluent.type.Decimal sum = 3; "
                "google.protobuf.Timestamp at = 4; map<int32, bool> flags = 5; repeated Seen more = 6; }"
            )
        )
        self.client.create_topic("seen", 1)
        header = self.register("seen-value", "PROTOBUF", text)
        self.assertEqual(self.both_ways("seen").column_names, ["n", "age", "sum", "at", "flags", "more"])
        self.client.publish("seen", None, header + bytes.fromhex("00 08ffffffffffffffffff01 12020805 1a050a01fb1802"))
        table = self.both_ways("seen")
        self.assertEqual(list(table.to_pylist()[0].values()), [(1 << 64) - 1, 5, Decimal("-0.05"), None, [], []])
        self.assertEqual(
            [str(column_type) for column_type in table.schema.types],
            ["uint64", "int32", "decimal128(38, 2)", "timestamp[us, tz=UTC]", "map<int32, bool>", "list<item: string>"],
        )

    def test_unusual_avro_values(self) -> None:
        """If this failed, a far time, a duration or a union of records would make a valid record invalid,
        or lose its branch."""
        events = [
            {"type": "record", "name": name, "fields": [{"name": "id", "type": "int"}]} for name in ("Made", "Gone")
        ]
        types = {
            "until": {"type": "long", "logicalType": "timestamp-millis"},
            "span": {"type": "fixed", "name": "Span", "size": 12, "logicalType": "duration"},
            "event": events,
        }
        fields = [{"name": name, "type": column_type} for name, column_type in types.items()]
        header = self.register("paid-value", "AVRO", json.dumps({"type": "record", "name": "Paid", "fields": fields}))
        self.client.publish("paid", None, header + b"\xfe" + b"\xff" * 8 + b"\1" + b"\1\0\0\0" * 3 + b"\2\2")
        table = self.both_ways("paid")
        self.assertEqual(table["until"].cast("int64").to_pylist(), [(1 << 63) - 1])
        self.assertEqual(
            table.drop_columns("until").to_pylist(), [{"span": "P1M1DT0.001S", "event": {"-type": "Gone", "id": 1}}]
        )

    def test_avro_times_keep_their_unit(self) -> None:
        """If this failed, a time that Avro decodes as a number would be read in the unit of a later schema,
        or of a stated type."""
        for topic, unit, count in (
            ("far", "millis", 253402300800000),
            ("far", "micros", 1),
            ("fine", "nanos", 1_000_001),
        ):
            field = {"name": "at", "type": {"type": "long", "logicalType": f"timestamp-{unit}"}}
            schema = json.dumps({"type": "record", "name": "R", "fields": [field]})
            value = io.BytesIO()
            fastavro.schemaless_writer(value, "long", count)
            self.client.publish(topic, "k", self.register(f"{topic}-value", "AVRO", schema) + value.getvalue())
        for types in (None, {"at": "timestamp"}):
            for topic, unit, counts in (("far", "us", [253402300800000_000, 1]), ("fine", "ns", [1_000_001])):
                column = self.client.table(topic, types=types)["at"]
                self.assertEqual((column.type.unit, column.cast("int64").to_pylist()), (unit, counts))

    def test_defaults_and_aliases(self) -> None:
        """If this failed, a renamed field would be two columns,
        and old rows would lack the default that any Avro consumer sees."""
        day = {"name": "day", "type": [{"type": "int", "logicalType": "date"}, "null"], "default": 1}
        for fields, data in (
            ([{"name": "sum", "type": "int"}], b"\2"),
            ([{"name": "cents", "type": "int", "aliases": ["sum"]}, day], b"\4\2"),
        ):
            header = self.register(
                "paid-value", "AVRO", json.dumps({"type": "record", "name": "Paid", "fields": fields})
            )
            self.client.publish("paid", b"k", header + data)
        self.assertEqual(
            self.both_ways("paid").to_pydict(), {"cents": [1, 2], "day": [datetime(1970, 1, 2).date(), None]}
        )

    def test_unusual_protobuf_values(self) -> None:
        """If this failed, nanoseconds or an extension would be dropped, or a Struct would make a record invalid."""
        text = (
            "message Seen { repeated google.protobuf.Timestamp at = 1; optional google.protobuf.Struct more = 2; "
            "extensions 3; } "
            "extend Seen { optional int32 n = 3; }"
        )
        self.client.create_topic("seen", 1)
        header = self.register("seen-value", "PROTOBUF", text)
        self.client.publish("seen", None, header + bytes.fromhex("00 0a021001 12090a070a016b12022001 1807"))
        table = self.both_ways("seen")
        self.assertEqual(table["at"].cast(pyarrow.list_(pyarrow.int64())).to_pylist(), [[1]])
        self.assertEqual(table.drop_columns("at").to_pylist(), [{"more": '{"k":true}', "[n]": 7}])
        self.client.publish("seen", None, header + bytes.fromhex("00 0a0708808080808001"))
        self.assertEqual(
            self.both_ways("seen")["at"].to_pylist(),
            [["1970-01-01T00:00:00.000000001+00:00"], ["3058-10-26T03:46:08+00:00"]],
        )

    def test_keys_that_look_like_schema_ids(self) -> None:
        """If this failed, keys of Java's LongSerializer would be decoded by the schema of the values,
        or of another topic."""
        header = self.register("paid-value", "AVRO", '{"type": "fixed", "name": "F", "size": 3}')
        for topic in ("paid", "other"):
            self.client.publish(topic, header + b"\xff\xff\xff", b"{}")
            self.both_ways(topic)
            self.assertEqual(self.client.table(topic)["_key"].to_pylist(), [header + b"\xff\xff\xff"])

    def test_copy_of_a_topic(self) -> None:
        """If this failed, a copy's values would stay bytes silently,
        or although the caller says that they have schemas."""
        header = self.register("paid-value", "AVRO", '"int"')
        self.client.publish("retry", None, header + b"\2")
        self.both_ways("retry")
        self.assertEqual(self.client.table("retry")["value"].to_pylist(), [1])
        self.client.publish("copy", None, header + b"\x80\x80\1")  # eight bytes may be a long
        with self.assertLogs("nebula.client") as logs:
            self.assertEqual(self.client.table("copy").column_names[5:], ["_value"])
        self.assertIn("under the subject copy-value", "".join(logs.output))
        self.assertEqual(self.client.table("copy", values="schema")["value"].to_pylist(), [8192])

    def test_schema_that_spells_out_millions(self) -> None:
        """If this failed, a short schema would keep a reader busy for hours."""
        kind: Any = "int"
        for level in range(15):
            uses = [kind, *[f"T{level - 1}" if level else "int"] * 9]
            kind = {
                "type": "record",
                "name": f"T{level}",
                "fields": [{"name": f"f{n}", "type": column_type} for n, column_type in enumerate(uses)],
            }
        self.client.create_topic("deep", 1)
        self.register("deep-value", "AVRO", json.dumps(kind))
        self.assertEqual(self.client.table("deep").column_names[5:], [f"f{n}" for n in range(10)])

    def test_schemas_that_are_hidden(self) -> None:
        """If this failed, a user who may not read the schemas would get bytes, and no word of why."""
        with ProcessCluster(1, password="the admin's password") as cluster:
            admin = self.enterContext(NebulaClient(cluster.bootstrap, user="admin", password="the admin's password"))
            admin.set_password("bob", "a password of bob's")
            admin.add_acls([Acl("User:bob", "read", "topic", "paid")])
            for topic in ("paid", "_schemas"):
                admin.create_topic(topic, 1)
            admin.publish("paid", None, b"\0\0\0\0\1\2")
            with (
                NebulaClient(cluster.bootstrap, user="bob", password="a password of bob's") as bob,
                self.assertLogs("nebula.client") as logs,
            ):
                self.assertEqual(bob.table("paid").column_names[5:], ["_value"])
            admin.close()
        self.assertIn("nebula acl add bob read topic _schemas", "".join(logs.output))

    def test_frames(self) -> None:
        """If this failed, the manual's examples with pandas, polars and DuckDB would not work."""
        total, table, batches = 4.5 * ORDERS, self.client.table("orders"), self.client.table_batches("orders")
        self.assertEqual(table.to_pandas().groupby("_key")["amount"].sum().sum(), total)
        self.assertEqual([polars.DataFrame(source)["amount"].sum() for source in (table, batches)], [total] * 2)
        joined = "select sum(a.amount) from batches a join batches b using (id)"
        self.assertEqual(duckdb.sql(joined).fetchall(), [(total,)])

    def test_the_other_clients(self) -> None:
        """If this failed, programs for asyncio or Twisted would get no tables."""

        async def read() -> list[int]:
            async with aio.Client(self.broker.bootstrap) as client:
                batches = await client.table_batches("orders")
                self.assertRaises(TypeError, iter, batches)
                return [len(await client.table("orders")), sum([len(batch) async for batch in batches])]

        self.assertEqual(asyncio.run(read()), [ORDERS] * 2)
        result = subprocess.run(
            [sys.executable, "-c", TWISTED, self.broker.bootstrap], capture_output=True, text=True, timeout=120
        )
        self.assertEqual((result.stdout, result.stderr), (f"{ORDERS} {ORDERS}\n", ""))

    def test_questions(self) -> None:
        """If this failed, `nebula sql` would give wrong answers, or not say what is wrong with a question."""
        self.fill("shop.names", [{"who": "c1", "name": "Zoë\x1b"}])
        query = 'select name, count(*) as n from Orders join "shop.names" on Orders._key = who group by name'
        self.assertEqual(self.sql(query).out, "name       n\nZoë\\x1b  429\n")
        result = self.sql(
            "-",
            "-s",
            f"@{BEGAN + 2998}",
            "-o",
            "json",
            text="create view v as from orders; select id from v order by id;",
        )
        self.assertEqual(json.loads(result.out), [{"id": 2998}, {"id": 2999}])
        self.assertEqual(
            self.sql("select id from orders where id = 7", "--type", "id=text", "-o", "csv").out, '"id"\n"7"\n'
        )
        self.assertIn("the first 1,000 rows", self.sql("from orders").err)
        for words, code, message in (
            (["selec 1"], 1, "syntax error"),
            (["from ordrs"], 1, 'Did you mean "orders"'),
            (["from shop.names"], 1, '"shop.names"'),
            (["select amont from orders"], 1, '"amount"'),
            ([" "], 2, "empty"),
            (["from orders", "-o", "a.xls"], 2, ".parquet"),
            (["from orders", "-o", "no/folder.csv"], 1, "no/folder.csv"),
            (["from orders", "--type", "id=big"], 1, "decimal(12,2)"),
        ):
            result = self.sql(*words)
            self.assertEqual((result.code, message in result.err), (code, True), result)

    def test_files(self) -> None:
        """If this failed, other programs could not read an export, or a failed one would destroy the last."""
        for ending, read in (
            (".parquet", pandas.read_parquet),
            (".csv", pandas.read_csv),
            (".arrow", polars.read_ipc),
            (".ndjson", polars.read_ndjson),
        ):
            path = self.mktemp() + ending
            self.assertEqual(self.sql("select * from orders", "-o", path).err, f"3,000 rows written to {path}\n")
            self.assertIn("--yes", self.sql("select 1", "-o", path).err)
            self.assertEqual(self.sql("select _key::int from orders", "-o", path, "--yes").code, 1)
            self.assertEqual((read(path)["amount"].sum(), len(os.listdir(os.path.dirname(path)))), (4.5 * ORDERS, 1))

    def test_a_limit_ends_the_command(self) -> None:
        """If this failed, the command would hang or crash at its end, because a thread of DuckDB still reads."""
        words = [sys.executable, "-c", SCRIPT, "sql", "select id from orders limit 1", "-b", self.broker.bootstrap]
        result = subprocess.run(words, capture_output=True, text=True, timeout=120)
        self.assertEqual((result.returncode, len(result.stdout.split()), result.stderr), (0, 2, ""))

    def test_the_command_imports_no_pandas(self) -> None:
        """If this failed, each query would start 0.3 s later where pandas is installed, or one that sorts fail."""
        query = "from orders order by _offset"
        words = ["-X", "importtime", "-m", "nebula", "sql", query, "-o", "csv", "-b", self.broker.bootstrap]
        result = subprocess.run([sys.executable, *words], capture_output=True, text=True, timeout=120, check=True)
        self.assertEqual(result.stdout.count("\n"), ORDERS + 1)
        self.assertIn("pyarrow.lib", result.stderr)
        self.assertNotRegex(result.stderr, r"(numpy|pandas)\._")

    def test_without_the_extra(self) -> None:
        """If this failed, a plain installation would end with an ImportError, and not say what to install."""
        with mock.patch("nebula.tables.find_spec", return_value=None):
            self.assertIn(install_hint("tables"), str(self.assertRaises(TablesMissing, self.client.table, "orders")))
            self.assertIn(install_hint("tables"), self.sql("select 1").err)
