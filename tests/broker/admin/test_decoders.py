"""The display of keys and values."""

import json
from importlib.metadata import EntryPoint
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin import decoders
from nebula.broker.admin.decoders import describe_bytes, describe_hidden_bytes, installed_decoders

TIER = "quick"


def avro(topic: str, part: str, data: bytes) -> Any:
    """A third-party decoder for values that begin with a zero byte."""
    if data == b"\0broken":
        raise ValueError("no schema")
    return {"topic": topic, "size": len(data)} if part == "value" and data[:1] == b"\0" else None


class DecoderTests(SynchronousTestCase):
    """The built-in decoders, and those that other packages add."""

    def kind(self, data: bytes | None, **options: Any) -> tuple[str, str] | None:
        description = describe_bytes(data, **options)
        return None if description is None else (description["kind"], description["text"])

    def test_recognised(self) -> None:
        """If this fails, bytes are shown as broken letters, or a text as bytes."""
        for data, expected in (
            (None, None),
            (b"", ("text", "")),
            ("grüß\tdich\n".encode(), ("text", "grüß\tdich\n")),
            (b'{"a": 1}', ("json", '{"a": 1}')),
            (b"{a}", ("text", "{a}")),
            (b"\xff\x00", ("hex", "ff00")),
            (b"a\x1b[2J", ("hex", "611b5b324a")),
        ):
            self.assertEqual(self.kind(data), expected)
        long = describe_bytes(b"x" * 100_000)
        assert long is not None
        self.assertEqual((len(long["text"]), long["bytes"], long["cut"]), (decoders.MAX_TEXT_LENGTH, 100_000, True))
        self.assertEqual(describe_hidden_bytes(b"secret"), {"kind": "hidden", "text": "", "bytes": 6, "cut": False})
        self.assertIsNone(describe_hidden_bytes(None))

    def test_other_formats(self) -> None:
        """If this fails, records of a company's own format stay hex,
        or one that its decoder cannot read ends the search."""
        points = [EntryPoint("avro", f"{__name__}:avro", decoders.ENTRY_POINT_GROUP)]
        self.patch(decoders, "entry_points", lambda group: points if group == "nebula.decoders" else [])
        found = installed_decoders()
        kind, text = self.kind(b"\0abc", topic="t", decoders=found) or ("", "")
        self.assertEqual((kind, json.loads(text)), ("avro", {"topic": "t", "size": 4}))
        self.assertEqual(self.kind(b"\0abc", part="key", decoders=found), ("hex", "00616263"))
        kind, text = self.kind(b"\0broken", decoders=found) or ("", "")
        self.assertEqual(kind, "hex")
        self.assertIn("no schema", text)
