"""Untrusted input for the schema registry, as records over HTTP, and as values that name a schema."""

import json
from contextlib import suppress

from nebula.broker.admin.source import HttpCall
from nebula.broker.http.rest.posted import posted_records
from nebula.schemas import RegistryRefusal, SchemaText, parsed
from nebula.schemas.__main__ import do
from nebula.schemas.store import SchemaStore
from nebula.schemas.values import decoded_json, parse_framing
from tests.schemas.test_api import FIRST, FOREIGN, ManualRegistry
from tests.schemas.test_kinds import CHANGES, EVERY_PROTO, TREE
from tests.support.fuzzing.inputs import Parser

REQUESTS = [
    b'POST subjects/:.c:a/versions?normalize=true\n{"schema": "\\"long\\"", "id": 0, "metadata": {"properties": '
    b'{"a": "b"}}}',
    b'POST compatibility/subjects/p/versions/latest\n{"schema": "\\"int\\"", "references": [{"name": "a", "subject": '
    b'"a", "version": 1}]}',
    b'PUT config/a\n{"compatibility": "FULL", "alias": "p", "normalize": true}',
    b'PUT contexts/.c/mode?force=true\n{"mode": "IMPORT"}',
    b"GET schemas/ids/41/versions?subject=a&deleted=true&offset=1\nnull",
    b"DELETE subjects/a/versions/1?permanent=true\nnull",
]  # fmt: skip


def request(data: bytes) -> None:
    """A request line and a body. Whatever it writes must be readable as a record."""
    line, _, body = data.decode("utf-8", "replace").partition("\n")
    parsed = None
    with suppress(ValueError, RecursionError):
        parsed = json.loads(body)
        json.dumps(parsed)
    ManualRegistry(FOREIGN)(line, parsed)


def stored(data: bytes) -> None:
    store, (key, _, value) = SchemaStore(), data.partition(b"\n")
    store.apply(key, value or None)
    for version in store.everything():
        store.text(version.subject, version.content)


def schemas(kind: str, texts: list[str]) -> Parser:
    """Each is parsed, written in its one spelling, and compared with a valid one in both directions."""

    def parse(data: bytes) -> None:
        new, old = SchemaText(kind, data.decode("utf-8", "replace")), SchemaText(kind, texts[0])
        do("spell", new, True)
        with suppress(RegistryRefusal):
            do("validate", new)
        for pair in ((new, old), (old, new)):
            do("compare", *pair)

    return Parser(parse, [text.encode() for text in texts])


def value(data: bytes) -> None:
    framed = parse_framing(data[20:], [("__value_schema_id", data[:20].strip())])
    if framed is not None:  # an id names the Protobuf schema, and a GUID the Avro one
        schema = ("PROTOBUF", EVERY_PROTO[2]) if isinstance(framed[0], int) else ("AVRO", json.dumps(FIRST))
        decoded_json(parsed(SchemaText(*schema)), framed[1])


def lines(data: bytes) -> None:
    posted_records(HttpCall("POST", [], {"key": ["k"]}, {"content-type": "application/x-ndjson"}, data, ("", "")), 0)


SCHEMAS = {
    "registry": Parser(request, REQUESTS),
    "_schemas": Parser(stored, [key + b"\n" + (value or b"") for key, value in FOREIGN]),
    "avro": schemas("AVRO", [json.dumps(row[1]) for row in CHANGES["AVRO"]]),
    "json-schema": schemas(
        "JSON", [json.dumps(definition) for definition in (TREE, *(row[1] for row in CHANGES["JSON"]))]
    ),
    # A long valid input holds 15,000 Protobuf messages, and each takes 10 µs.
    "values": Parser(value, [b" " * 20 + b"\0\0\0\0\1\0\x08\x01\x12\x02\x08\x02", b"\1" * 17 + b"   \0"], slow_s=1.0),
    "records-by-http": Parser(
        lines, [b'{"key": "base64:/w==", "value": {"a": 1}, "headers": [["h", null]], "partition": 1, "timestamp": 5}']
    ),
}
PROTOBUF = schemas(
    "PROTOBUF", [*EVERY_PROTO[1:], *(parsed(SchemaText("PROTOBUF", each)).serialized() for each in EVERY_PROTO[:1])]
)
"""Apart from the others, because each input takes some milliseconds."""
