"""The contents of frames between nodes: Raft messages, and JSON messages with their required fields and types."""

import json
import struct
from collections.abc import Callable
from typing import Any

from nebula.model import Buffer, DecodeError, GroupID
from nebula.raft import codec

HELLO: dict[str, type | tuple[type, ...]] = {
    "node": str,
    "incarnation": str,
    "host": str,
    "port": int,
    "cluster": (str, type(None)),
    "voters": (list, tuple),
}
"""The required fields of a hello, and their types."""
CALL: dict[str, type | tuple[type, ...]] = {"id": int, "method": str, "params": object}
INVITATION: dict[str, type | tuple[type, ...]] = {"id": str, "secret": str, "node": str}
"""The fields of the join token, which a new node sends instead of a hello."""
ANSWER: dict[str, type | tuple[type, ...]] = {"id": int}
LENGTH = struct.Struct(">I")
"""The length prefix of each frame, and of each Raft message in a frame."""
PORTS = range(1, 1 << 16)
NOTHING: tuple[Any, GroupID, list[Buffer], int] = None, -1, [], 0


class MessageEncoder:
    """Encodes Raft's messages. The latest is remembered, for a leader sends the same to all of its followers."""

    def __init__(self) -> None:
        self._latest = NOTHING

    def encode(self, group: GroupID, message: Any) -> tuple[list[Buffer], int]:
        """Encode a message with its length prefix. Returns the chunks and their size."""
        latest, of, chunks, size = self._latest
        if latest is not message or of != group:
            chunks = codec.encode(group, message)
            size = sum(map(len, chunks))
            chunks[0] = LENGTH.pack(size) + chunks[0]
            size += LENGTH.size
            self._latest = message, group, chunks, size
        return chunks, size

    def forget(self) -> None:
        """Drop the reference to data that has been sent, to free its memory."""
        self._latest = NOTHING


def step_messages(
    frame: memoryview, at: int, step: Callable[[GroupID, Any], None], must_wait: Callable[[], bool]
) -> int:
    """Pass a frame's Raft messages from the position `at` on to `step`, until the rest must wait; return its position.

    :raises DecodeError: a message is invalid.
    """
    size = len(frame)
    while at < size:
        length = LENGTH.unpack_from(frame, at)[0] if size - at >= 4 else size
        if length > size - at - 4:
            raise DecodeError("a Raft message longer than its frame")
        step(*codec.decode(frame[at + 4 : at + 4 + length]))
        at += 4 + length
        if at < size and must_wait():
            break
    return at


def body_of(frame: memoryview, fields: dict[str, type | tuple[type, ...]]) -> dict[str, Any]:
    """Parse a frame's JSON. :raises DecodeError: it is invalid, or is not an object with these fields."""
    try:
        body = json.loads(bytes(frame[1:]))
    except (ValueError, RecursionError) as error:
        raise DecodeError("its message is not valid JSON") from error
    if not isinstance(body, dict):
        raise DecodeError("its message is not a JSON object")
    wrong = [name for name, kind in fields.items() if name not in body or not isinstance(body[name], kind)]
    if wrong:
        raise DecodeError(f"its message has no {wrong[0]} of the right type")
    return body
