"""A fast path for Produce requests with one batch for one partition, which is what nearly every client sends.

The requests of one connection usually differ in correlation id, partition and batch only. So the first one is parsed,
and its bytes between the correlation id and the partition are remembered. A later request with the same bytes there
needs only one comparison. For any other request, malformed or merely unusual, the reader returns None. Then the generic
codec reads it, and reports any error. Record bytes are never copied.
"""

from __future__ import annotations

import struct
from typing import NamedTuple

from nebula.model import Offset
from nebula.wire.decoding import read_uvarint
from nebula.wire.encoding import COMPACT

_VERSION = struct.Struct(">hh")
_SHORT = struct.Struct(">h")
_INT = struct.Struct(">i")
_PAIR = struct.Struct(">ii")
_ACKS_TIMEOUT_COUNT = struct.Struct(">hii")
_ACKS_TIMEOUT = struct.Struct(">hi")
LOWEST, FLEXIBLE, BY_ID, HIGHEST = 7, 9, 13, 13
"""Versions: 7 is the first that allows every compression codec, from 9 on lengths are compact (KIP-482), and 13 has the
topic's id instead of its name."""
_ONE_ELEMENT = 2
"""The compact length of an array with one element."""
ID_SIZE = 16
FIXED_FROM = 8
"""The index after the API key, version and correlation ID."""
END_TAGS = b"\0\0\0"
"""The end of a flexible request: no tagged fields of the partition, the topic and the request."""


class Layout(NamedTuple):
    """The bytes that produce requests of one shape share, and the layout of their response."""

    head: bytes
    """API key and version."""
    fixed: bytes
    """The request's bytes from the client ID up to the partition number."""
    version: int
    client_id: str | None
    topic: str
    """Empty from version 13 on."""
    topic_id: str
    """The topic ID in hex; empty before version 13."""
    response: struct.Struct
    """Length, correlation id, `before`, partition, error, base offset, append time, log start, `behind`."""
    before: bytes
    behind: bytes

    def encode(self, correlation_id: int, partition: int, base_offset: Offset, log_start: Offset) -> bytes:
        """Encode the complete response frame for a committed batch."""
        size = self.response.size - 4
        return self.response.pack(
            size, correlation_id, self.before, partition, 0, base_offset, -1, log_start, self.behind
        )


class SingleBatch(NamedTuple):
    """A Produce request with one batch for one partition."""

    layout: Layout
    correlation_id: int
    partition: int
    records: memoryview


class SingleBatchReader:
    """Reads the requests of one connection, and remembers the latest shape."""

    __slots__ = ("_at", "_layout")

    def __init__(self) -> None:
        self._layout: Layout | None = None
        self._at = 0
        """The index of the partition's number in a request of that shape."""

    def read(self, frame: memoryview) -> SingleBatch | None:
        """The request in `frame`, or None if it has another shape. Never raises."""
        layout, at = self._layout, self._at
        if layout is None or frame[:4] != layout.head or frame[FIXED_FROM:at] != layout.fixed:
            try:
                at = self._parse_layout(frame)
            except (struct.error, IndexError, UnicodeDecodeError, ValueError):
                return None
            layout = self._layout
            if not at or layout is None:
                return None
        end = len(frame)
        try:
            if layout.version < FLEXIBLE:
                partition, size = _PAIR.unpack_from(frame, at)
                at += 8
            else:
                partition = _INT.unpack_from(frame, at)[0]
                size, at = read_uvarint(frame, at + 4)
                size -= 1
                end -= len(END_TAGS)
                if frame[end:] != END_TAGS:
                    return None
        except (struct.error, IndexError, ValueError):
            return None
        if size < 0 or at + size != end:
            return None
        return SingleBatch(layout, _INT.unpack_from(frame, 4)[0], partition, frame[at:end])

    def _parse_layout(self, frame: memoryview) -> int:
        """Parse a request and remember its shape.
        Returns the index of the partition's number, or 0 if the shape does not fit."""
        key, version = _VERSION.unpack_from(frame)
        if key != 0 or not LOWEST <= version <= HIGHEST:
            return 0
        client, at = _read_string(frame, FIXED_FROM)
        at = _topic_index(frame, at) if version < FLEXIBLE else _flexible_topic_index(frame, at)
        if not at:
            return 0
        if version < FLEXIBLE:
            topic, at = _read_string(frame, at)
            if _INT.unpack_from(frame, at)[0] != 1:
                return 0
            at += 4
        elif version >= BY_ID:
            return self._parse_layout_by_id(frame, version, client, at)
        else:
            size, at = read_uvarint(frame, at)
            topic, at = (str(frame[at : at + size - 1], "utf-8"), at + size - 1) if size > 1 else (None, at)
            if frame[at] != _ONE_ELEMENT:
                return 0
            at += 1
        if not topic or at > len(frame):
            return 0
        fixed, head = bytes(frame[FIXED_FROM:at]), bytes(frame[:4])
        response = _response_layout(version, topic.encode())
        self._layout, self._at = Layout(head, fixed, version, client, topic, "", *response), at
        return at

    def _parse_layout_by_id(self, frame: memoryview, version: int, client: str | None, at: int) -> int:
        """The rest of `_parse_layout` for versions that have the topic's id instead of its name."""
        topic_id = bytes(frame[at : at + ID_SIZE])
        at += ID_SIZE + 1
        if at > len(frame) or frame[at - 1] != _ONE_ELEMENT:
            return 0
        fixed, head = bytes(frame[FIXED_FROM:at]), bytes(frame[:4])
        response = _response_layout(version, topic_id)
        self._layout, self._at = Layout(head, fixed, version, client, "", topic_id.hex(), *response), at
        return at


def _read_string(frame: memoryview, at: int) -> tuple[str | None, int]:
    """Read a string in the format before version 9, and return it with the index after it."""
    size = _SHORT.unpack_from(frame, at)[0]
    at += 2
    if size < 0:
        return None, at
    return str(frame[at : at + size], "utf-8"), at + size


def _topic_index(frame: memoryview, at: int) -> int:
    """The index of the topic's name before version 9; 0 if the request has a transaction, acks=0 or several topics."""
    if _SHORT.unpack_from(frame, at)[0] != -1:
        return 0
    acks, _, topics = _ACKS_TIMEOUT_COUNT.unpack_from(frame, at + 2)
    return at + 12 if acks in (1, -1) and topics == 1 else 0


def _flexible_topic_index(frame: memoryview, at: int) -> int:
    """The index of the topic from version 9 on; 0 if the request has tags, a transaction, acks=0 or several topics."""
    if frame[at] or frame[at + 1]:
        return 0
    acks, _ = _ACKS_TIMEOUT.unpack_from(frame, at + 2)
    return at + 9 if acks in (1, -1) and frame[at + 8] == _ONE_ELEMENT else 0


def _response_layout(version: int, name: bytes) -> tuple[struct.Struct, bytes, bytes]:
    """The response layout: its struct, and the bytes before and after the partition's numbers.
    `name` may be a topic ID."""
    if version < FLEXIBLE:
        before = _INT.pack(1) + _SHORT.pack(len(name)) + name + _INT.pack(1)
        behind = (_INT.pack(0) + _SHORT.pack(-1) if version >= 8 else b"") + _INT.pack(0)
    else:
        size = COMPACT[len(name)] if version < BY_ID else b""
        before = b"\0" + COMPACT[1] + size + name + COMPACT[1]
        behind = COMPACT[0] + COMPACT[-1] + b"\0\0" + _INT.pack(0) + b"\0"
    return struct.Struct(f">ii{len(before)}sihqqq{len(behind)}s"), before, behind
