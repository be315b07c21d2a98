"""`nebula produce` reads what Nebula exports, and files that have no lines are refused."""

import bz2
import gzip
import io
import json
import lzma
from compression import zstd
from urllib.request import Request, urlopen

from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.csv_records import csv_records
from nebula.cli.record_lines import json_records, lines_of
from nebula.tables.shapes import Shape
from nebula.testing import Broker
from nebula.text_files import UnclearText, escape_formula, unescape_formula
from tests.broker.http.test_downloads import saved
from tests.cli.fake_cluster import CommandCase
from tests.support.tiers import in_tier
from tests.tables.test_batches import raw_of, written

TIER = "quick"
ALSO_TESTS = ("tables", "broker/http")

TEXTS = [
    None, b"", b" ", b"@ada", b"+49 30 1234", b"'=1", b"''@", b"'-5", b"-5", b"'a", b"\t", b"\r", b"a\r\nb\n",
    b"key", b"value", b"null", b"9.50", b"base64:QQ==", b"a\0", b"\x1a", b'{\n"a": 1.10}\n', b"{}", "\ufeffü".encode(),
    b'"', b",",
]  # fmt: skip


def imported(form, data):
    records = (csv_records if form == "csv" else json_records)(lines_of(io.BytesIO(data)), len)
    return [record for _line, record in records if record]


class FormatTests(SynchronousTestCase):
    def test_the_escape_is_reversible(self):
        """If this failed, an import would keep a quote that the export has added, or remove the user's own."""
        for text in (each.decode() for each in TEXTS if each is not None):
            self.assertEqual(unescape_formula(escape_formula(text)), text)

    def test_tables(self):
        """If this failed, a key, a value or a header would change between a table's file and its import."""
        for form in "csv", "ndjson":
            for text in TEXTS:
                table = Shape("t", values="text").rows(raw_of([text], text, [("=h", text)]))
                self.assertEqual(imported(form, written(form, table))[0][:5], (text, text, (("=h", text),), 1000, 3))

    def test_downloads(self):
        """If this failed, a value would change between the console's download and its import."""
        for form in "csv", "json":
            self.assertEqual([each.value for each in imported(form, saved(form, *TEXTS))], TEXTS)

    def test_a_table_of_fields_is_refused(self):
        """If this failed, an export would be stored without its keys, and with a row in place of each tombstone."""
        shape, raw = Shape("t"), raw_of([{"value": 1}, None])
        shape.find([raw])
        for form in "csv", "ndjson":
            self.assertRaisesRegex(UnclearText, "--values text", imported, form, written(form, shape.rows(raw)))

    def test_only_a_file_that_quotes_its_text_has_nulls(self):
        """If this failed, an empty cell of a spreadsheet would delete a key."""
        for text, expected in (
            ('key,value\nk,\n\'@a,""\n', [(b"k", b""), (b"'@a", b"")]),
            ('"key","value"\n"k",\n,\n"",""\n"key","value"\n"\'@a",""\n', [(b"k", None), (b"@a", b"")]),
            ('"\'=a","b"\n"\'+b",\n', [(None, b'{"=a": "+b", "b": null}')]),
        ):
            self.assertEqual([each[:2] for each in imported("csv", text.encode())], expected)

    def test_an_export_that_a_spreadsheet_has_saved(self):
        """If this failed, such a file would keep the escapes, or silently turn tombstones into empty values."""
        self.assertEqual(imported("csv", b"_key;_value\n'@a;base64:")[0][:2], (b"@a", b""))
        self.assertRaisesRegex(UnclearText, "Add -Z", imported, "csv", b"_key;_value\nk;")


class CommandTests(CommandCase):
    def setUp(self):
        super().setUp()
        self.broker = self.enterContext(Broker(partitions=1))
        self.address, self.client = self.broker.bootstrap, self.broker.client()

    def produce(self, status, name, data, *said, options=""):
        (self.folder / name).write_bytes(data)
        self.expect(status, f"produce t {self.folder / name} {options}", *said)

    def records(self, topic):
        return [
            (each.key, each.value, each.headers, each.timestamp) for each in self.client.consume(topic, until_end=True)
        ]

    def test_compressed_files(self):
        """If this failed, a compressed file would be stored as fragments, or in part."""
        lines = [b"%d" % number for number in range(300)]
        for suffix, module in ("gz", gzip), ("bz2", bz2), ("XZ", lzma), ("zst", zstd):
            data = module.compress(b"\n".join(lines))
            self.produce(1, f"cut.{suffix}", data[:-5], "cannot be decompressed", "0 records")
            self.produce(1, "unnamed", data, "is compressed with", "0 records")
            self.produce(0, f"lines.{suffix}", data)
        self.assertEqual([each[1] for each in self.records("t")], lines * 4)

    def test_files_without_lines(self):
        """If this failed, a JSON document or a Parquet file would be stored as fragments."""
        for text in json.dumps({"a": 1}, indent=2), "\n" + json.dumps([1], indent=1), '[{"a": 1},\r\n{"a": 2}]':
            for options in "", "-J":
                self.produce(1, "a.json", text.encode(), "spans several lines", "0 records", options=options)
        table = Shape("t", values="text").rows(raw_of([b"v"]))
        for form in "parquet", "arrow":
            self.produce(1, "table", written(form, table), form.title(), "0 records")
        self.produce(0, "log", b"\n[INFO] started\n{\n", "3 records")

    @in_tier("gate")
    def test_each_export_with_each_import(self):
        """If this failed, a copy through a file of the CLI, of HTTP or of the console would have other records."""
        url = self.broker.registry_url

        def get(path):
            with urlopen(url + path, timeout=120) as response:
                return response.read()

        def sql(topic, columns, form, options=""):
            path = self.folder / f"export.{form}"
            self.expect(0, f"sql 'select {columns} from {topic}' -o {path} --yes {options}")
            return path.read_bytes()

        for topic, texts, values in ("texts", TEXTS, "text"), ("blobs", [*TEXTS, b"\xff"], "bytes"):
            pairs = [(key, value) for key in texts for value in texts if (key, value) != (None, None)]
            self.client.publish_many(topic, [(*pair, [("h", pair[0])], 1767603600123) for pair in pairs])
            files = [("-J", self.expect(0, f"consume {topic} -eJ").out.encode(), 4)]
            for option, form, download in ("--csv", "csv", "csv"), ("-J", "ndjson", "json"):
                files += [
                    (option, sql(topic, "*", form), 4),
                    (option, sql(topic, "*", form, f"--values {values} --no-escape-formulas"), 4),
                    (option, sql(topic, "_key as key, _value as value", form), 2),
                    (option, get(f"/topics/{topic}/records?format={form}&values={values}"), 4),
                    (option, get(f"/api/records?topic={topic}&download={download}"), 4),
                ]
            files += [("POST", data, parts) for option, data, parts in files if option == "-J"]
            for number, (option, data, parts) in enumerate(files):
                self.client.create_topic(copy := f"{topic}{number}", 1)
                if option == "POST":
                    headers = {"content-type": "application/x-ndjson"}
                    urlopen(Request(f"{url}/topics/{copy}/records", data, headers), timeout=120).close()
                else:
                    (self.folder / "file").write_bytes(data)
                    self.expect(0, f"produce {copy} {option} {self.folder / 'file'}")
                copied, original = ([each[:parts] for each in self.records(name)] for name in (copy, topic))
                self.assertEqual(copied, original, (option, data[:200]))
