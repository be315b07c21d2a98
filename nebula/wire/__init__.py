"""Kafka's wire protocol, sans I/O: frames, headers, and messages as dicts.

A server uses `decode_request` and `encode_response`, a client `encode_request` and `decode_response`. Decoded
``records`` are a view of the frame, and encoded ones are passed on as they were given, unless they are small.
"""

import struct
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any, NamedTuple

from nebula.model import Buffer, DecodeError
from nebula.wire import errors, schemas
from nebula.wire.decoding import Decode, struct_decoder
from nebula.wire.encoding import Encode, Encoded, struct_encoder
from nebula.wire.schema_parser import Field, Schema, parse

__all__ = [
    "LOWEST",
    "SERVED",
    "Encoded",
    "Request",
    "UnsupportedVersion",
    "decode_request",
    "decode_response",
    "encode_request",
    "encode_response",
    "encode_rows",
    "errors",
]
HEAD = struct.Struct(">hhi")
SHORT = struct.Struct(">h")
INT = struct.Struct(">i")
API_VERSIONS = 18
SCHEMAS = parse(schemas.TEXT)
NUMBERS = {schema.name: number for (direction, number), schema in SCHEMAS.items() if direction == "request"}
"""API keys by Kafka's name for the API."""
_REQUESTS = {key: (schema, schema.served) for (_direction, key), schema in sorted(SCHEMAS.items()) if schema.served}
SERVED = {
    key: (low if schema.advertised_from is None else schema.advertised_from, high)
    for key, (schema, (low, high)) in _REQUESTS.items()
}
"""The lowest and highest advertised version of each API."""
ADMINISTER = NUMBERS["Administer"]
VERSIONS = SERVED | {ADMINISTER: (0, 0)}
"""The served versions, with those of Nebula's private API, which only its own client is told of."""
LOWEST = {key: low for key, (schema, (low, _high)) in _REQUESTS.items() if schema.advertised_from is not None}
"""The lowest version served, for APIs that advertise a lower one.
Produce advertises 0 for librdkafka before 2.11.1 (gotcha 6)."""
MAX_ELEMENTS = 100_000
"""The maximum number of array elements in a request: more than any client sends. They cost at most 50 MB and 0.1 s."""
MAX_RESPONSE_ELEMENTS = 1_000_000
"""The maximum number of array elements in a response. A broker may list every config of a thousand topics."""
MERGED_BELOW = 1024
"""Chunks shorter than this are joined, because copying them is cheaper than writing one more chunk."""
ONE_CHUNK_BELOW = 4096
"""A frame shorter than this is one chunk, also if it has record bytes."""


class UnsupportedVersion(DecodeError):
    """The API or its version is not served. Only the request's header was read."""

    def __init__(self, api_key: int, version: int, correlation_id: int) -> None:
        super().__init__(f"API {api_key} version {version} is not served")
        self.api_key = api_key
        self.version = version
        self.correlation_id = correlation_id


class Request(NamedTuple):
    """A decoded request."""

    api_key: int
    version: int
    correlation_id: int
    client_id: str | None
    body: dict[str, Any]


def _schema(direction: str, api_key: int, version: int) -> Schema:
    """The schema of a message. It describes served versions only, and would silently give wrong bytes for any other."""
    low, high = VERSIONS.get(api_key, (1, 0))
    if not LOWEST.get(api_key, low) <= version <= high:
        raise UnsupportedVersion(api_key, version, -1)
    return SCHEMAS[direction, api_key]


class Codec(NamedTuple):
    """One message at one version."""

    decode: Decode
    encode: Encode
    flexible: bool
    plain: bool
    """Whether the message has no record bytes, so that all its chunks are small."""


@cache
def _codec(direction: str, api_key: int, version: int) -> Codec:
    schema = _schema(direction, api_key, version)
    flexible, name = version >= schema.flexible_from, f"{schema.name} {direction}"
    return Codec(
        struct_decoder(schema.fields, version, flexible, name),
        struct_encoder(schema.fields, version, flexible, name),
        flexible,
        not _has_records(schema.fields),
    )


def prepare() -> None:
    """Build all codecs now, instead of on first use, so that forked processes inherit them."""
    for api_key, (low, high) in SERVED.items():
        for version in range(LOWEST.get(api_key, low), high + 1):
            for direction in ("request", "response"):
                _codec(direction, api_key, version)


def _has_records(fields: list[Field]) -> bool:
    return any(field.type == "records" or _has_records(field.fields) for field in fields)


def decode_request(frame: memoryview) -> Request:
    """Decode a request. :raises UnsupportedVersion: it is not served. :raises DecodeError: its bytes are not valid."""
    try:
        api_key, version, correlation_id = HEAD.unpack_from(frame)
        low, high = VERSIONS.get(api_key, (1, 0))
        if not LOWEST.get(api_key, low) <= version <= high:
            raise UnsupportedVersion(api_key, version, correlation_id)
        at = HEAD.size
        size = SHORT.unpack_from(frame, at)[0]
        at += 2
        if not -1 <= size <= len(frame) - at:
            raise DecodeError(f"a client id of {size} bytes, {len(frame) - at} are there")
        client_id = str(frame[at : at + size], "utf-8", "replace") if size >= 0 else None
        at += max(0, size)
        codec = _codec("request", api_key, version)
        if codec.flexible:
            at = _skip_tags(frame, at, [0])[1] if frame[at] else at + 1
        try:
            body, _ = codec.decode(frame, at, [MAX_ELEMENTS])
        except (DecodeError, struct.error, IndexError, UnicodeDecodeError) as error:
            raise DecodeError(f"API {api_key} version {version} does not decode: {error}") from error
    except (struct.error, IndexError, UnicodeDecodeError) as error:
        raise DecodeError(f"a request that does not decode: {error}") from error
    return Request(api_key, version, correlation_id, client_id, body)


_skip_tags = struct_decoder([], 0, True)


def encode_response(api_key: int, version: int, correlation_id: int, body: Mapping[str, Any]) -> list[Buffer]:
    """Encode a complete frame as chunks. ApiVersions has header v0 in every version (gotcha 1)."""
    codec = _codec("response", api_key, version)
    head = INT.pack(correlation_id)
    if codec.flexible and api_key != API_VERSIONS:
        head += b"\0"
    return _encode_frame(head, codec, body)


def encode_request(
    api_key: int, version: int, correlation_id: int, client_id: str, body: Mapping[str, Any]
) -> list[Buffer]:
    """Encode a complete frame as chunks.

    The client id is never a compact string, not even in flexible versions (gotcha 1).
    """
    name = client_id.encode()
    head = HEAD.pack(api_key, version, correlation_id) + SHORT.pack(len(name)) + name
    codec = _codec("request", api_key, version)
    if codec.flexible:
        head += b"\0"
    return _encode_frame(head, codec, body)


@cache
def _row_encoder(api_key: int, version: int, name: str) -> Encode:
    schema = _schema("response", api_key, version)
    fields = schema.fields
    for step in name.split("."):
        (fields,) = [field.fields for field in fields if field.name == step]
    return struct_encoder(fields, version, version >= schema.flexible_from, f"{schema.name} {name}")


def encode_rows(api_key: int, version: int, name: str, rows: Sequence[Mapping[str, Any]]) -> Encoded:
    """Encode the rows of one array of a response. The result can stand in the response's body instead of the list.

    `name` is the array's field, or a path such as "topics.partitions". Record bytes are copied.
    """
    encode, out = _row_encoder(api_key, version, name), list[Buffer]()
    for row in rows:
        encode(out, row)
    return Encoded(len(rows), [b"".join(out)])


def _encode_frame(head: bytes, codec: Codec, body: Mapping[str, Any]) -> list[Buffer]:
    out: list[Buffer] = [head]
    codec.encode(out, body)
    is_small = Encoded not in map(type, body.values()) if codec.plain else sum(map(len, out)) < ONE_CHUNK_BELOW
    if is_small:
        data = b"".join(out)
        return [INT.pack(len(data)) + data]
    merged: list[Buffer] = []
    small: list[Buffer] = []
    for chunk in out:  # small pieces are joined; record bytes stay as they are
        if len(chunk) < MERGED_BELOW:
            small.append(chunk)
        else:
            merged += b"".join(small), chunk
            small = []
    merged.append(b"".join(small))
    merged[0] = INT.pack(sum(map(len, merged))) + bytes(merged[0])
    return merged


def decode_response(api_key: int, version: int, frame: memoryview) -> tuple[int, dict[str, Any]]:
    """The correlation id and the body of a frame without its length. :raises DecodeError: its bytes are not valid."""
    try:
        codec = _codec("response", api_key, version)
        correlation_id, at = INT.unpack_from(frame)[0], INT.size
        if codec.flexible and api_key != API_VERSIONS:
            at = _skip_tags(frame, at, [0])[1] if frame[at] else at + 1
        return correlation_id, codec.decode(frame, at, [MAX_RESPONSE_ELEMENTS])[0]
    except (struct.error, IndexError, UnicodeDecodeError) as error:
        raise DecodeError(f"a response that does not decode: {error}") from error
