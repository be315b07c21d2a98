"""Lines that `topic produce` publishes, and what it says when it stops at one."""

import io
import json
from types import SimpleNamespace
from typing import Any

import click
from twisted.trial.unittest import SynchronousTestCase

from nebula.cli import record_lines
from nebula.cli.csv_records import csv_records
from nebula.cli.record_import import RecordImport
from nebula.cli.record_lines import json_records, lines_of, text_records, without_ends
from nebula.client.core.values import time_ms
from nebula.errors.client import DeliveryTimeout, DeliveryUnknown
from nebula.records.lines import as_text
from nebula.records.lines import parse_line as parsed
from nebula.text_files import UnclearText

TIER = "quick"


class Client:
    """A client whose cluster takes the first `room` records, and does not know about the one behind them."""

    def __init__(self, room: int = 1 << 30) -> None:
        self.room, self.taken = room, list[Any]()

    def describe_topic(self, topic: str, offsets: bool) -> Any:
        return SimpleNamespace(partitions=[0, 1])

    def topic_configs(self, topic: str) -> dict[str, Any]:
        return {}

    def publish_many(self, topic: str, rows: Any, partition: int | None, ids: Any) -> list[Any]:
        self.taken += rows
        if len(rows) <= self.room:
            return [{} for _ in rows]
        error = DeliveryUnknown("late")
        error.results = [{}] * self.room + [error] + [DeliveryTimeout("late")] * (len(rows) - self.room - 1)
        raise error


def importer(client: Any = None) -> RecordImport:
    return RecordImport(client or Client(), "t", None, False)


class ImportTests(SynchronousTestCase):
    """Streams of records."""

    def sent(self, data: bytes, client: Client) -> None:
        publisher = importer(client)
        for batch in publisher.batches(json_records(lines_of(io.BytesIO(data)), len)):
            publisher.publish(batch)

    def test_values_come_back(self) -> None:
        """If this failed, a copy would hold other values than its topic."""
        for value in (
            b"",
            b"x",
            b"\xff\x00",
            b"base64:",
            b"base64:QUJD",
            b"base64:hello world",
            "größe".encode(),
            None,
        ):
            line = json.dumps({"key": as_text(value), "value": as_text(value), "headers": [["h", as_text(value)]]})
            record = parsed(line.encode())
            assert record is not None
            self.assertEqual((record.key, record.value, record.headers), (value, value, (("h", value),)))

    def test_files_of_the_first_release(self) -> None:
        """If this failed, backups that exist could not be read any more."""
        kept = {"base64:/wA=": b"\xff\0", "base64:/w\nA=": b"\xff\0", "base64:hello world": b"base64:hello world"}
        for text, value in kept.items():
            record = parsed(json.dumps({"value": text}).encode())
            assert record is not None
            self.assertEqual(record.value, value)

    def test_times(self) -> None:
        """If this failed, a record would get another time than its line says."""
        for given, wanted in ((5, 5), (-1, None), (None, None), ("2026-11-25T10:00:00+00:00", 1795600800000)):
            record = parsed(json.dumps({"value": "v", "timestamp": given}).encode())
            assert record is not None
            self.assertEqual(record.timestamp_ms, wanted)
        for field in (
            {"timestamp": "soon"},
            {"timestamp": 1.5},
            {"partition": "one"},
            {"partition": -1},
            {"partition": True},
        ):
            self.assertRaises(ValueError, parsed, json.dumps({"value": "v", **field}).encode())

    def test_times_in_seconds(self) -> None:
        """If this failed, records whose lines give the time in seconds would lie in 1970,
        or a topic that has such records could not be copied."""
        for given in (1766300000, "1766300000", 1766300000.0):
            line = json.dumps({"value": "v", "timestamp": given}).encode()
            self.assertIn("give milliseconds (1766300000000)", str(self.assertRaises(ValueError, parsed, line)))
        self.sent(b'{"value": "v", "timestamp": 1766300000, "partition": 0, "offset": 7}', client := Client())
        self.assertEqual(time_ms("time", client.taken[0][3]), 1766300000)

    def test_times_as_text(self) -> None:
        """If this failed, some times in tables would be read as dates of the year 1701."""
        record = parsed(b'{"value": "v", "timestamp": "1701011212345"}')
        assert record is not None
        self.assertEqual(record.timestamp_ms, 1701011212345)

    def test_a_wrong_line(self) -> None:
        """If this failed, whoever mends the file would not know where, and would publish its beginning twice."""
        rows = b"".join(b'{"value": "%d"}\n' % each for each in range(1200))
        client = Client()
        wrong = self.assertRaises(click.ClickException, self.sent, rows + b"\r\n{\n" + rows, client)
        self.assertRegex(str(wrong), r"^line 1,202: \{: not a record like .*\. 1,200 records were published$")
        self.assertEqual(len(client.taken), 1200)
        for line, why in (
            (b'{"value": "gr\xf6\xdfe"}', "legacy code page"),
            ('{"value": 1}'.encode("utf-16-le"), "UTF-16"),
        ):
            self.assertIn(why, str(self.assertRaises(click.ClickException, self.sent, line, Client())))

    def test_numbers_of_tables(self) -> None:
        """If this failed, a topic that went through a DataFrame with gaps could not be published again."""
        for number in (2.0, "2", "2.0"):
            line = json.dumps({"value": "v", "partition": number, "timestamp": number, "headers": "[]"})
            record = parsed(line.encode())
            assert record is not None
            self.assertEqual((record.partition, record.timestamp_ms), (2, 2))

    def test_large_files(self) -> None:
        """If this failed, a file would wait for the cluster every few lines,
        or its lines would not fit into the memory."""
        for texts, counts in ([b"x"] * 7000, [5000, 2000]), ([b"x" * 2_000_000] * 4, [3, 1]):
            self.assertEqual(list(map(len, importer().batches(text_records(texts, None, None, False, ())))), counts)
        self.patch(record_lines, "MAX_LINE_BYTES", 4)
        file = io.BytesIO(b"abc\n" + b"x" * 100)
        self.assertIn("line 2 is longer", str(self.assertRaises(UnclearText, list, lines_of(file))))
        self.assertEqual(file.tell(), 9)

    def test_a_pipe_does_not_wait_for_a_full_batch(self) -> None:
        """If this failed, a record from a slow program would stay unpublished, also before an empty line."""
        waits = iter([False, True, True])
        records = json_records([b'{"value": 1}', b"\n", b'{"value": 2}'], self.fail)
        self.assertEqual(list(map(len, importer().batches(records, lambda: next(waits)))), [1, 1])

    def test_an_outage(self) -> None:
        """If this failed, nobody would know where to go on after the cluster was away."""
        said: list[str] = []
        self.patch(click, "echo", lambda text, err: said.append(text))
        self.assertRaises(DeliveryUnknown, self.sent, b'{"value": 1}\n\n' * 700, Client(600))
        self.assertEqual(
            said, ["stopped at line 1,201. 600 records were published. 1 other record may have been stored."]
        )

    def test_encodings(self) -> None:
        """If this failed, a file from an editor or shell of Windows would give other keys than it shows."""
        text = "k1=größe\r\nk2=ĊࠊX\r\n\r\nlast=1"
        for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-32"):
            records = text_records(without_ends(lines_of(io.BytesIO(text.encode(encoding)))), b"=", None, False, ())
            wanted = [(b"k1", "größe".encode()), (b"k2", "ĊࠊX".encode()), (None, b""), (b"last", b"1")]
            self.assertEqual([record[:2] for _number, record in records], wanted, encoding)
        self.assertEqual(list(lines_of(io.BytesIO(b"caf\xe9\n\xff\xfe"))), [b"caf\xe9\n", b"\xff\xfe"], "bytes stay")


class TableTests(SynchronousTestCase):
    """CSV files, as databases, Excel and pandas write them."""

    def setUp(self) -> None:
        self.said: list[str] = []

    def published(self, text: str, encoding: str = "utf-8", null: bool = False) -> list[tuple[Any, Any, Any]]:
        """Key, value, and what else each record has."""
        records = csv_records(lines_of(io.BytesIO(text.encode(encoding))), self.said.append, null)
        return [
            (*record[:2], {name: each for name, each in zip(record._fields[2:5], record[2:5], strict=True) if each})
            for _line, record in records
            if record
        ]

    def test_columns_of_records(self) -> None:
        """If this failed, a column would be published as text, or not at all."""
        table = (
            'key,value,timestamp,partition,headers\r\nk1,"a, ""b""\nc",1766300000000,1,"{""h"": ""x""}"\r\n'
            ",base64:/w==,2026-11-25T10:00:00+00:00,,\r\nk3,,,0.0,[]\r\n"
        )
        rows = [
            (b"k1", b'a, "b"\nc', {"timestamp_ms": 1766300000000, "partition": 1, "headers": (("h", b"x"),)}),
            (None, b"\xff", {"timestamp_ms": 1795600800000}),
            (b"k3", b"", {}),
        ]
        for encoding in ("utf-8", "utf-8-sig", "utf-16"):
            self.assertEqual(self.published(table, encoding), rows)
        self.assertEqual(self.published("key;value\nk;\n", null=True), [(b"k", None, {})])
        self.assertEqual(self.said, [])

    def test_other_tables(self) -> None:
        """If this failed, a table of anything else would lose columns, or nobody would hear how it was understood."""
        found = self.published(";key; name;timestamp\n0;7;Zoë;1766300000\n\n1;8;a,b;\n")
        self.assertEqual(
            [(key, json.loads(value)) for key, value, _more in found],
            [
                (b"7", {"key": "7", "name": "Zoë", "timestamp": "1766300000"}),
                (b"8", {"key": "8", "name": "a,b", "timestamp": ""}),
            ],
        )
        self.assertEqual(
            self.said, ["the columns are not just a record's value, key and so on, so each row is published as JSON"]
        )

    def test_no_column_is_dropped(self) -> None:
        """If this failed, only the column `value` of a table would be stored."""
        for names in "sensor,unit,value", "key,topic,value", "value,offset,timestamp":
            ((_key, value, _more),) = self.published(f"{names}\na,b,c\n")
            self.assertEqual(json.loads(value), dict(zip(names.split(","), "abc", strict=True)))

    def test_the_columns_topic_and_offset(self) -> None:
        """If this failed, a table would lose these columns unnoticed, or a copy of a topic would be refused."""
        copy = self.published("topic,partition,offset,timestamp,key,value,headers\nt,1,7,5,k,v,[]\n")
        self.assertEqual(copy, [(b"k", b"v", {"partition": 1, "timestamp_ms": 5})])
        self.assertIn("not stored: the columns offset and topic", self.said[0])
        for names, lost in (
            ("value,timestamp,partition,offset,topic", "columns offset and topic"),
            ("Value,Partition,Offset", "column offset"),
        ):
            self.assertRaisesRegex(UnclearText, f"{lost}. Add --whole-rows", self.published, f"{names}\n")

    def test_as_people_save_them(self) -> None:
        """If this failed, a table from a spreadsheet or a database would give other records than a clean one."""
        for table in (
            "sep=;\r\nkey;value\r\nk1;v1\r\nk2;v2\r\n",
            "KEY,VALUE\nk1,v1\nk2,v2\n",
            "Key;Value\r\nk1;v1\r\n;\r\n  \r\nk2;v2\r\n;\r\n\x1a",
            "key,value\rk1,v1\rk2,v2\r",
            ",\nOrders of March,\n\nkey,value\nk1,v1\nk2,v2\n",
            "Orders, all of them,\nkey;value;\nk1;v1\nk2;v2;;\n",
            "key|value\nk1|v1\n\ufeffkey|value\nk2|v2\n",
            'key, value\nk1, "v1"\nk2, v2\n',
            ",key,value\n0,k1,v1\n1,k2,v2\n",
        ):
            self.assertEqual(self.published(table), [(b"k1", b"v1", {}), (b"k2", b"v2", {})], table)
        dated = self.published("value,timestamp\n a , 2026-11-25T10:00:00Z\n")
        self.assertEqual(dated, [(None, b" a ", {"timestamp_ms": 1795600800000})])
        self.assertEqual(
            self.published("Id,Key,Value\n1,k,v\n"), [(b"k", b'{"Id": "1", "Key": "k", "Value": "v"}', {})]
        )
        for table, why in (
            ("Orders,,\nid,name,sum\n1,a,2\n", "line 2 has 'name' in column 2, which has no name"),
            ("Orders\nid,name\n1,a\n", "Delete any title"),
            ("Title,\nkey,value,\nk,v,lost\n", "line 3 has 'lost' in column 3"),
            (",sum\n1,5\n4711,7\n", "line 3 has '4711' in column 1, which has no name"),
            ("Exported,today\nBy,Ada\nkey,value\nk,v\n", "line 3 looks like the header row"),
            (",sum\n2026-11-25,7\n", "in column 1, which has no name"),
        ):
            self.assertIn(why, str(self.assertRaises(UnclearText, self.published, table)))

    def test_what_is_no_row(self) -> None:
        """If this failed, half a value would be published, or an error would name the wrong line."""
        start = 'value,timestamp\n"1\n2",\n'
        for rest, why in (
            ("a,b,c\n", "line 4 has 3 columns, but the header row has 2"),
            ('"a" b,1\n', "line 4 is not a valid CSV row"),
            ('"a,1\n', "line 4 is not a valid CSV row"),
            ("a\0,1\n", "line 4 has zero bytes"),
        ):
            self.assertIn(why, str(self.assertRaises(UnclearText, self.published, start + rest)))
        self.assertIn("'value' twice", str(self.assertRaises(UnclearText, self.published, "value,value\n")))
        self.assertIn("line 1 is not UTF-8", str(self.assertRaises(UnclearText, self.published, "größe\n", "cp1252")))
        slip = self.assertRaises(UnclearText, self.published, start + "a,1766300000\n")
        self.assertRegex(str(slip), "^line 4 is not a record: .* in seconds")
