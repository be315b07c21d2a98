"""How a POST request becomes records, without a node."""

from __future__ import annotations

import gzip

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.http.rest.posted import MAX_RECORDS, PostedRecord, posted_records
from nebula.broker.http.source import MAX_BODY_BYTES, HttpCall, RecordRequestRefused, parse_query
from nebula.broker.settings import allowed_origins
from nebula.model import StartRefused

LINES = ("content-type", b"application/jsonl; charset=utf-8")
GZIP = ("content-encoding", b"GZip")


def posted(body: bytes, query: str = "", *headers: tuple[str, bytes]) -> list[PostedRecord]:
    by_name = {name: value.decode("latin-1") for name, value in headers}
    parameters = parse_query(f"/?{query}".encode(), "surrogateescape")
    return posted_records(HttpCall("POST", [], parameters, by_name, body, ("", ""), headers), 5)


class PostedTests(SynchronousTestCase):
    def status(self, body: bytes, query: str = "", *headers: tuple[str, bytes]) -> int:
        return self.assertRaises(RecordRequestRefused, posted, body, query, *headers).status

    def test_bytes_in_the_url(self) -> None:
        """If this failed, different keys would be stored as one, and compaction would merge them."""
        (record,) = posted(b"v", "key=M%FCller;42&header=ct=text/plain;charset=%FF&header=b=base64:/w==")
        self.assertEqual(record[:3], (b"M\xfcller;42", b"v", [("ct", b"text/plain;charset=\xff"), ("b", b"\xff")]))
        self.assertEqual([self.status(b"", each) for each in ("key=base64:+w==", "header=%FF=1")], [400, 400])

    def test_parameters_are_defaults(self) -> None:
        """If this failed, a line could not override the URL, not even with null."""
        body = '{"value": 1}\n{"value": 2, "key": null, "headers": [], "partition": 0}'.encode("utf-16")
        self.assertEqual(
            posted(body, "key=k&header=h=1&partition=2", LINES),
            [(b"k", b"1", [("h", b"1")], 5, 2), (None, b"2", [], 5, 0)],
        )

    def test_copied_headers(self) -> None:
        """If this failed, a webhook's event type would be lost, or its password be stored in the topic."""
        sent = [("ce-id", b"\xfc"), ("ce-id", b"2"), ("x-event", b"push"), ("authorization", b"a"), ("cookie", b"c")]
        for query, count in (
            ("", 0),
            ("copy_header=ce-*", 2),
            ("copy_header=ce-*&copy_header=X-Event", 3),
            ("copy_header=*", 3),
        ):
            self.assertEqual(posted(b"", query, *sent)[0].headers, sent[:count])
        self.assertEqual(self.status(b"", "copy_header=Authorization"), 400)

    def test_gzip(self) -> None:
        """If this failed, a small body could fill the memory, or a truncated one be stored in part."""
        largest = gzip.compress(bytes(MAX_BODY_BYTES), 1)
        self.assertEqual(len(posted(largest, "", GZIP)[0].value or b""), MAX_BODY_BYTES)
        self.assertEqual(posted(gzip.compress(b"a") + gzip.compress(b"b"), "", GZIP)[0].value, b"ab")
        invalid = [largest + gzip.compress(b"x"), largest[:-1], b"plain", b"", gzip.compress(b"") * 200]
        self.assertEqual([self.status(each, "", GZIP) for each in invalid], [413, 400, 400, 400, 400])
        self.assertEqual(self.status(b"", "", ("content-encoding", b"br")), 415)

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
