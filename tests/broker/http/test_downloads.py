"""Downloads of records, as jq, spreadsheets and `nebula produce -J` read them."""

import csv
import io
import json
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.decoders import describe_bytes
from nebula.broker.http import downloads
from nebula.broker.http.downloads import IncompleteDownload, form_of
from nebula.records.lines import parse_line

TIER = "quick"


def saved(form: str, *values: bytes | None, why: str = "end", timestamp: int = 1766223594500) -> bytes:
    """The file with records of these values."""
    written = form_of(form)[2]
    head = {
        "topic": "t",
        "partition": 0,
        "ts": timestamp / 1000,
        "timestamp": timestamp,
        "key": describe_bytes(b"k"),
        "headers": [{"name": "h", "value": describe_bytes(b"\xff")}],
    }
    lines: list[Any] = [
        {"record": {**head, "offset": offset, "value": describe_bytes(value)}} for offset, value in enumerate(values)
    ]
    return b"".join(map(written, [*lines, {"searched": {"why": why}}]))


def table(*values: bytes | None) -> list[dict[str, str]]:
    return list(csv.DictReader(io.StringIO(saved("csv", *values).decode("utf-8-sig"), newline="")))


class DownloadTests(SynchronousTestCase):
    def test_lines_of_json(self) -> None:
        """If this failed, `jq .value.id` would give nothing,
        or a copy by `nebula produce -J` would have other records."""
        values = b'{"id": 7}', b"text", b"\x00\xff", None, b"base64:abcd", b'{"x": NaN}'
        values += b'{"n": 0.10000000000000000001}', b'{\n"n": 1}', b"[1] "
        lines = saved("json", *values).splitlines()
        self.assertEqual(json.loads(lines[0])["value"]["id"], 7)
        copies = [parse_line(line) for line in lines]
        self.assertEqual(tuple(copy.value for copy in copies), values)
        self.assertEqual(
            (copies[0].key, copies[0].headers, copies[0].timestamp_ms), (b"k", (("h", b"\xff"),), 1766223594500)
        )

    def test_a_column_for_each_field(self) -> None:
        """If this failed, a spreadsheet would have values in wrong columns, or run a record as a formula."""
        first, second, third = table(
            '{"id": -1, "who": {"name": "Zoë, \\"Z\\"\\n"}, "sum": 1.10}'.encode(),
            b'{"id": 2, "tags": [true], "who.name": "=1+1"}',
            b"plain",
        )
        self.assertEqual((first["value.id"], first["value.who.name"], first["value.sum"]), ("-1", 'Zoë, "Z"\n', "1.10"))
        self.assertEqual(
            (second["value.tags"], second["value.who.name"], second["value.who..name"]), ("[true]", "", "'=1+1")
        )
        self.assertEqual(
            (third["value"], third["offset"], third["time"]), ("plain", "2", "2025-12-20T09:39:54.500+00:00")
        )

    def test_exact_cells(self) -> None:
        """If this failed, a CSV file would round the numbers in a list, or lose a time beyond the year 9999."""
        text = saved("csv", b'{"l": [12345678901234567.89, 1E2]}', timestamp=253402300800001).decode()
        self.assertIn(',"253402300800001","k",', text)
        self.assertIn(',"[12345678901234567.89, 1E2]",', text)

    def test_large_timestamps(self) -> None:
        """If this failed, a timestamp that was written in nanoseconds would lose its last digits."""
        for form in "csv", "json":
            self.assertIn(b"1766223594123456789", saved(form, b"v", timestamp=1766223594123456789))

    def test_a_field_that_comes_late(self) -> None:
        """If this failed, a field that the first records do not have would be lost."""
        self.patch(downloads, "SAMPLE_RECORDS", 3)
        rows = table(*[b'{"id": 1}'] * 3, b'{"id": 2, "new": "x"}', b"plain")
        self.assertEqual(len(rows), 5)
        self.assertEqual([row["other fields"] for row in rows[-3:]], ["", '{"value.new": "x"}', ""])
        self.assertEqual(rows[-1]["value"], "plain")

    def test_a_search_that_fails(self) -> None:
        """If this failed, a file that lacks records would look whole."""
        self.assertEqual(table(), [])
        for form in ("1", "json", "csv"):
            self.assertRaises(IncompleteDownload, saved, form, b"v", why="t-0 is not on this node")

    def test_only_the_end_of_a_search_ends_the_sample(self) -> None:
        """If this failed, a download with a limit would be empty, or a progress line would fix the columns."""
        self.assertEqual(saved("csv", b"v", why="limit"), saved("csv", b"v"))
        self.assertEqual(saved("csv", b"v", why=None), b"")
        self.patch(downloads, "SAMPLE_BYTES", 14)
        rows = table(b'{"a":1}', b'{"b":2}', b'{"c":3}')
        self.assertEqual([row["other fields"] for row in rows], ["", "", '{"value.c": 3}'])
