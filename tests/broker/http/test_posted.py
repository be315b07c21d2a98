"""The conversion of a POST request to records, without a node."""

import gzip

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.source import MAX_BODY_BYTES, HttpCall, RecordRequestRefused, parse_query
from nebula.broker.http.rest.posted import MAX_RECORDS, PostedBody, PostedRecord, posted_records
from nebula.broker.settings import allowed_origins
from nebula.model import StartRefused
from tests.support.tiers import in_tier

TIER = "quick"

LINES = ("content-type", b"application/jsonl; charset=utf-8")
NDJSON = ("content-type", b"application/x-ndjson")
GZIP = ("content-encoding", b"GZip")


def posted(body: bytes, query: str = "", *headers: tuple[str, bytes]) -> list[PostedRecord]:
    return posted_body(body, query, *headers).records


def posted_body(body: bytes, query: str = "", *headers: tuple[str, bytes]) -> PostedBody:
    by_name = {name: value.decode("latin-1") for name, value in headers}
    parameters = parse_query(f"/?{query}".encode(), "surrogateescape")
    return posted_records(HttpCall("POST", [], parameters, by_name, body, ("", ""), headers), 5)


class PostedTests(SynchronousTestCase):
    def status(self, body: bytes, query: str = "", *headers: tuple[str, bytes]) -> int:
        return self.assertRaises(RecordRequestRefused, posted, body, query, *headers).status

    def test_bytes_in_the_url(self) -> None:
        """If this failed, different keys would be stored as one, and compaction would merge them."""
        (record,) = posted(b"v", "key=M%FCller;42&header=ct=text/plain;charset=%FF&header=b=base64:/w==")
        self.assertEqual(record[:3], (b"M\xfcller;42", b"v", (("ct", b"text/plain;charset=\xff"), ("b", b"\xff"))))
        self.assertEqual([self.status(b"", query) for query in ("key=base64:+w==", "header=%FF=1")], [400, 400])

    def test_parameters_are_defaults(self) -> None:
        """If this failed, a line could not override the URL, not even with null."""
        body = '{"value": 1}\n{"value": 2, "key": null, "headers": [], "partition": 0}'.encode("utf-16")
        self.assertEqual(
            posted(body, "key=k&header=h=1&partition=2", LINES),
            [(b"k", b"1", (("h", b"1"),), 5, 2), (None, b"2", (), 5, 0)],
        )

    def test_lines_that_are_no_records(self) -> None:
        """If this failed, a log shipper's body would be refused or cut down to one field,
        or a mistake in records be stored as a value."""
        logs, reading = b'{"level": "info"}\n{"level": "warn", "value": 2}\n', b'{"value": 1}\n'
        for body, query, notice in (
            (logs, "", "lines=true"),
            (b'{"value": 1, "header": {}}\n', "", "Line 1 has a value, but a record has no field 'header'"),
            (b"\xff\n[1]", "", "lines=true"),
            (reading, "lines=false", ""),
        ):
            (record,), has_lines, notices, _id = posted_body(body, query, LINES)
            self.assertEqual((record.value, has_lines, bool(notices)), (body, False, bool(notice)))
            self.assertIn(notice, "".join(notices))
        self.assertIn("lines=false", posted_body(reading, "", LINES).notices[0])
        self.assertEqual(posted(reading, "lines=true")[0].value, b"1")
        refused = [
            (logs, "", NDJSON),
            (logs, "lines", LINES),
            (logs + reading, "", LINES),
            (b'{"value": 1, "partition": "x"}', "", LINES),
        ]
        self.assertEqual([self.status(*case) for case in refused], [400] * 4)

    def test_copied_headers(self) -> None:
        """If this failed, a webhook's event type would be lost, or its password be stored in the topic."""
        sent = [("ce-id", b"\xfc"), ("ce-id", b"2"), ("x-event", b"push"), ("authorization", b"a"), ("cookie", b"c")]
        sent.append(("proxy-authorization", b"p"))
        for query, count in (
            ("copy_header=ce-i&copy_header=event*&copy_header=auth*", 0),
            ("", 0),
            ("copy_header=ce-*", 2),
            ("copy_header=ce-*&copy_header=X-Event", 3),
            ("copy_header=*", 3),
        ):
            self.assertEqual(posted(b"", query, *sent)[0].headers, tuple(sent[:count]))
        self.assertEqual(self.status(b"", "copy_header=Authorization"), 400)

    def test_gzip(self) -> None:
        """If this failed, a small body could fill the memory, or a truncated one be stored in part."""
        largest = gzip.compress(bytes(MAX_BODY_BYTES), 1)
        self.assertEqual(len(posted(largest, "", GZIP)[0].value or b""), MAX_BODY_BYTES)
        self.assertEqual(posted(gzip.compress(b"a") + gzip.compress(b"b"), "", GZIP)[0].value, b"ab")
        invalid = [largest + gzip.compress(b"x"), largest[:-1], b"plain", b"", gzip.compress(b"") * 200]
        self.assertEqual([self.status(body, "", GZIP) for body in invalid], [413, 400, 400, 400, 400])
        self.assertEqual(self.status(b"", "", ("content-encoding", b"br")), 415)
        self.assertEqual(self.status(gzip.compress(b"a"), "", ("content-encoding", b"br, gzip")), 415)

    @in_tier("gate")
    def test_record_limit(self) -> None:
        """If this failed, the documented limit would depend on blank lines or on the last line's end."""
        body = b'{"value":1}\n\n\n' * MAX_RECORDS
        self.assertEqual(len(posted(body, "", LINES)), MAX_RECORDS)
        self.assertEqual(self.status(body + b'{"value":1}', "", LINES), 413)

    def test_origins(self) -> None:
        """If this failed, an allowed origin would never match a browser's, or a wildcard would let every page in."""
        self.assertEqual(
            allowed_origins("HTTPS://App.org:443/, http://[::1]:3000"), {"https://app.org", "http://[::1]:3000"}
        )
        for entry in ("*", "null", "app.org", "https://*.app.org", "https://app.org/page"):
            self.assertRaises(StartRefused, allowed_origins, entry)

    def test_each_line_keeps_its_own_fields(self) -> None:
        """If this failed, a blank line would end the body, or a line with headers would lose the copied ones."""
        body = b'{"value": null, "headers": {"h": "1"}}\n\n{"value": ""}'
        self.assertEqual(
            [row[1:3] for row in posted(body, "copy_header=id&header=u=2", NDJSON, ("id", b"7"))],
            [(None, (("h", b"1"), ("id", b"7"))), (b"", (("u", b"2"), ("id", b"7")))],
        )
