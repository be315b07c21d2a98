"""Lines that `topic produce` publishes, and what it says when it stops at one."""

from __future__ import annotations

import io
import json
from concurrent.futures import Future
from functools import partial
from typing import Any

import click
from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.csv_records import csv_as_json_lines
from nebula.cli.record_lines import JsonPublisher, TextFormat, TextPublisher, batches, parsed
from nebula.client.core.values import time_ms
from nebula.errors.client import DeliveryTimeout, DeliveryUnknown
from nebula.records.lines import as_text
from nebula.text_files import UnclearText

TIER = "quick"


class Client:
    """A client whose cluster takes the first `room` records, and does not know about the one behind them."""

    def __init__(self, room: int = 1 << 30) -> None:
        self.room, self.taken = room, list[Any]()

    def topics(self, internal: bool) -> list[str]:
        return ["t"]

    def offsets(self, topic: str) -> dict[int, tuple[int, int]]:
        return {0: (0, 0), 1: (0, 0)}

    def publish_later(self, topic: str, key: Any, value: Any, **more: Any) -> Future[Any]:
        future: Future[Any] = Future()
        self.taken.append((key, value, more))
        if len(self.taken) <= self.room:
            future.set_result({})
        else:
            future.set_exception((DeliveryUnknown if len(self.taken) == self.room + 1 else DeliveryTimeout)("late"))
        return future

    def publish_many(self, topic: str, rows: Any, partition: int | None) -> list[Any]:
        self.taken += rows
        return [{} for _ in rows]


class ImportTests(SynchronousTestCase):
    """Files of records."""

    def sent(self, data: bytes, client: Client) -> JsonPublisher:
        publisher = JsonPublisher(client, "t", None, False)  # type: ignore[arg-type]
        for lines in batches(io.BytesIO(data)):
            publisher.publish(lines)
        return publisher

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
            self.assertEqual((record.key, record.value, record.headers), (value, value, [("h", value)]))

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
        copied = parsed(b'{"value": "v", "timestamp": 1766300000, "offset": 7}')
        assert copied is not None
        self.assertEqual(time_ms("time", copied.timestamp_ms), 1766300000)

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

    def test_wrong_columns(self) -> None:
        """If this failed, a file whose column is called Key would be published without keys,
        and nobody would hear of it."""
        lines = b'{"value": 1, "Key": "a"}\n{"value": 1, "time": 5}\n{"value": 1, "topic": "t", "offset": 7}\n'
        self.assertEqual(self.sent(lines, Client()).ignored_fields, {"Key", "time"})

    def test_large_files(self) -> None:
        """If this failed, a file would wait for the cluster every few lines,
        or its lines would not fit into the memory."""
        self.assertEqual([len(lines) for lines in batches(io.BytesIO(b"x\n" * 7000))], [5000, 2000])
        self.assertEqual([len(lines) for lines in batches(io.BytesIO((b"x" * 2_000_000 + b"\n") * 4))], [3, 1])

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
            client = Client()
            publisher = TextPublisher(client, "t", None, TextFormat(b"=", None, False, []))  # type: ignore[arg-type]
            for lines in batches(io.BytesIO(text.encode(encoding))):
                publisher.publish(lines)
            wanted = [(b"k1", "größe".encode()), (b"k2", "ĊࠊX".encode()), (None, b""), (b"last", b"1")]
            self.assertEqual([row[:2] for row in client.taken], wanted, encoding)
        self.assertEqual(list(batches(io.BytesIO(b"caf\xe9\n\xff\xfe"))), [[b"caf\xe9\n", b"\xff\xfe"]], "bytes stay")


class TableTests(SynchronousTestCase):
    """CSV files, as databases, Excel and pandas write them."""

    def setUp(self) -> None:
        self.said: list[str] = []
        self.patch(click, "echo", lambda text, err: self.said.append(text))

    def published(self, text: str, encoding: str = "utf-8", null: bool = False) -> list[tuple[Any, Any, Any]]:
        """Key, value, and what else each record has."""
        client = Client()
        publisher = JsonPublisher(client, "t", None, False)  # type: ignore[arg-type]
        for lines in batches(io.BytesIO(text.encode(encoding)), convert=partial(csv_as_json_lines, null=null)):
            publisher.publish(lines)
        return [(key, value, {k: v for k, v in more.items() if v}) for key, value, more in client.taken]

    def test_columns_of_records(self) -> None:
        """If this failed, a column would be published as text, or not at all."""
        table = (
            'key,value,timestamp,partition,headers\r\nk1,"a, ""b""\nc",1766300000000,1,"{""h"": ""x""}"\r\n'
            ",base64:/w==,2026-11-25T10:00:00+00:00,,\r\nk3,,,0.0,[]\r\n"
        )
        rows = [
            (b"k1", b'a, "b"\nc', {"timestamp_ms": 1766300000000, "partition": 1, "headers": [("h", b"x")]}),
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
        self.assertEqual(self.said, ["no column is named value, so each row is published as JSON"])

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
        slip = self.assertRaises(click.ClickException, self.published, start + "a,1766300000\n")
        self.assertRegex(str(slip), r"^line 4: .* in seconds; .*\. 1 record was published$")
