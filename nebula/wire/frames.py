"""Length-prefixed frames, without I/O: the reader provides the buffer for the next bytes.

A large frame is received directly into its own buffer. The buffer starts small and grows with the data, because the
length prefix is untrusted: four bytes must not cost a megabyte. A sender of large frames gets as much for the next one
immediately, so its record bytes are not copied again. Small frames are copied out of a shared block. Every returned
frame owns its memory: it is writable, and no later read touches it.
"""

import struct
from collections.abc import Callable

from nebula.model import Buffer, DecodeError

LENGTH = struct.Struct(">i")
BLOCK = 64 << 10
LARGE = 16 << 10
"""A frame of more bytes than this gets a buffer of its own."""

INITIAL_BUFFER_BYTES = 64 << 10
"""The initial buffer size for a connection's first large frame."""
MAX_INITIAL_BUFFER_BYTES = 16 << 20
"""The maximum initial buffer size: enough for a produce request or a burst of appends to many partitions."""
GROWTH = 16
"""The growth factor of a full buffer. Growing copies at most a fifteenth of the frame."""


HTTP = {b"GET ", b"HEAD", b"POST", b"PUT ", b"DELE", b"OPTI", b"PATC", b"CONN", b"PRI "}
"""The first four bytes of HTTP requests, which belong on another port."""


class UnexpectedHTTP(DecodeError):
    """An HTTP client has connected to the wrong port."""


def invalid_length_error(size: int, max_bytes: int) -> DecodeError:
    """The error for an invalid length prefix. It names the sender's protocol if that is recognizable."""
    prefix = LENGTH.pack(size)
    if prefix in HTTP:
        return UnexpectedHTTP("it sent HTTP, but this port does not serve HTTP")
    if prefix.startswith(b"\x16\x03"):
        return DecodeError("it began a TLS handshake, but this port does not use TLS")
    return DecodeError(f"a frame of {size} bytes; the size must be between 1 and {max_bytes}")


class FrameReader:
    """Splits a stream of bytes into frames (without their length)."""

    def __init__(
        self, max_frame: int, block: bytearray | None = None, admit: Callable[[int], bool] | None = None
    ) -> None:
        """
        :param block: memory shared with other readers; this reader keeps nothing there between `filled` and `buffer`.
        :param admit: asked before a large frame gets its buffer. If it returns False, call `begin` before the next
        read.
        """
        self.max = max_frame
        """The maximum frame size, to be raised once the sender has authenticated."""
        self._initial_size = INITIAL_BUFFER_BYTES
        """The initial buffer size: that of the largest complete frame so far."""
        self._admit = admit
        self._unadmitted_size = 0
        """Size of the frame that was not admitted yet; `_rest` has its beginning."""
        self._block = block if block is not None else bytearray(BLOCK)
        self._view = memoryview(self._block)
        self._rest = b""
        """The beginning of a frame that is not complete yet."""
        self._large_frame: memoryview | None = None
        self._size = self._received = 0
        """The size of the frame in `_large_frame`, and the bytes received of it."""

    @property
    def begun(self) -> bool:
        """Whether a frame is partially received."""
        return bool(self._rest or self._unadmitted_size) or self._large_frame is not None

    def hand_over(self) -> bytes:
        """Hand over to another reader: return the partial frame with its length prefix, and forget it."""
        size, received = (
            (self._unadmitted_size, self._rest)
            if self._large_frame is None
            else (self._size, self._large_frame[: self._received])
        )
        self._large_frame, self._unadmitted_size, self._rest = None, 0, b""
        return (LENGTH.pack(size) if size else b"") + received

    def take_up(self, received: bytes) -> None:
        """Take over from another reader, which has received `received` of a frame with a valid length."""
        size = LENGTH.unpack_from(received)[0] if len(received) >= 4 else 0
        if size <= LARGE:
            self._rest = received
            return
        self._unadmitted_size, self._rest = size, received[4:]
        if self._admit is None or self._admit(size):
            self.begin()

    @property
    def missing(self) -> int:
        """How many bytes of a large frame have not arrived yet; 0 if there is none."""
        return self._size - self._received if self._large_frame is not None else self._unadmitted_size

    def begin(self) -> None:
        """Allocate the buffer of a frame that was not admitted before."""
        if self._unadmitted_size:
            self._allocate(self._unadmitted_size, self._rest)
            self._unadmitted_size, self._rest = 0, b""

    def _allocate(self, size: int, received: Buffer) -> None:
        """Allocate the buffer for a large frame of `size` bytes, and copy the received part `received` into it."""
        self._large_frame = memoryview(bytearray(min(size, max(self._initial_size, len(received) + 1))))
        self._size, self._received = size, len(received)
        self._large_frame[: self._received] = received

    def buffer(self) -> memoryview:
        """The buffer for the next bytes; never empty.
        Fill it and call `filled` before another reader uses the shared block."""
        if self._large_frame is not None:
            return self._large_frame[self._received :]
        available = len(self._rest)
        if available:
            self._view[:available] = self._rest
        return self._view[available:]

    def filled(self, count: int) -> list[memoryview]:
        """The frames that are complete after `count` bytes were written into `buffer()`.

        :raises DecodeError: a frame's length is negative, zero or above the bound.
        """
        if self._large_frame is None:
            return self._cut(len(self._rest) + count)
        self._received += count
        if self._received < len(self._large_frame):
            return []
        if self._received < self._size:
            grown = memoryview(bytearray(min(self._size, GROWTH * self._received)))
            grown[: self._received] = self._large_frame
            self._large_frame = grown
            return []
        frame, self._large_frame = self._large_frame, None
        self._initial_size = min(max(self._initial_size, self._size), MAX_INITIAL_BUFFER_BYTES)
        return [frame]

    def feed(self, data: Buffer) -> list[memoryview]:
        """The frames that are complete after `data` arrived. For callers that cannot receive into `buffer()`."""
        size = len(data) - 4
        if 0 < size <= LARGE and not self.begun and LENGTH.unpack_from(data)[0] == size <= self.max:
            return [memoryview(bytearray(data[4:]))]  # exactly one small frame, as most responses are
        frames: list[memoryview] = []
        view = memoryview(data)
        while view:
            if len(self._rest) + len(view) < self._unadmitted_size:  # TLS delivers the rest of a read despite a pause
                self._rest += view
                break
            self.begin()  # the whole frame is in memory already
            free_space = self.buffer()
            count = min(len(free_space), len(view))
            free_space[:count] = view[:count]
            frames += self.filled(count)
            view = view[count:]
        return frames

    def _cut(self, available: int) -> list[memoryview]:
        frames: list[memoryview] = []
        at = 0
        while available - at >= 4:
            size = LENGTH.unpack_from(self._block, at)[0]
            if not 0 < size <= self.max:
                raise invalid_length_error(size, self.max)
            if available - at - 4 >= size:
                frames.append(memoryview(bytearray(self._view[at + 4 : at + 4 + size])))
                at += 4 + size
                continue
            if size > LARGE and self._admit is not None and not self._admit(size):
                self._unadmitted_size = size
                at += 4
            elif size > LARGE:
                self._allocate(size, self._view[at + 4 : available])
                at = available
            break
        self._rest = bytes(self._view[at:available])
        return frames
