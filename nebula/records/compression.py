"""Kafka's codecs with a hard bound on the output: a small batch must not fill the memory (CVE-2023-34455).

Codec numbers are those of a batch's attributes: 1 gzip, 2 snappy (xerial framing), 3 lz4 (independent blocks), 4 zstd.
"""

from __future__ import annotations

import io
import struct
import zlib
from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Any

from nebula.model import InvalidBatch

XERIAL = b"\x82SNAPPY\x00"
XERIAL_HEADER = XERIAL + struct.pack(">ii", 1, 1)
BLOCK = 32 << 10
PIECE = 1 << 20
"""The chunk size for compression, and the first read size for decompression; a multiple of `BLOCK`. The libraries
allocate the requested size even if only a few bytes result.
"""
_SIZE = struct.Struct(">i")
_library: Callable[[str], Any] = cache(import_module)
"""Imports a codec's library at its first use, because most clients need none."""


def import_codecs() -> None:
    """Import all libraries now. A node does so at its start: an import blocks, and needs a free file descriptor."""
    for name in ("gzip", "cramjam", "lz4.frame", "zstandard"):
        _library(name)


def compress(codec: int, data: bytes, level: int | None = None) -> bytes:
    """Compress for storage or sending; snappy has no levels. :raises InvalidBatch: unknown codec."""
    if codec == 1:
        return _library("gzip").compress(data, 6 if level is None else level, mtime=0)
    if codec == 2:
        blocks = (
            bytes(_library("cramjam").snappy.compress_raw(data[i : i + BLOCK])) for i in range(0, len(data), BLOCK)
        )
        return XERIAL_HEADER + b"".join(_SIZE.pack(len(b)) + b for b in blocks)
    if codec == 3:
        return bytes(_library("lz4.frame").compress(data, level or 0, block_linked=False))
    if codec == 4:
        return _library("zstandard").ZstdCompressor(3 if level is None else level).compress(data)
    raise InvalidBatch(f"unknown compression codec {codec}")


def compress_to_fit(codec: int, data: bytes, level: int | None, limit: int) -> bytes | None:
    """Compress like `compress`; None as soon as the result has more than `limit` bytes.

    A small batch may hold 64 MiB. To compress all of it, only to refuse the result, takes seconds.
    """
    packer = _packer(codec, len(data), level)
    out, size = [], 0
    for at in range(0, len(data) + PIECE, PIECE):  # the last, empty piece ends the stream
        piece = packer(data[at : at + PIECE])
        out.append(piece)
        size += len(piece)
        if size > limit:
            return None
    return b"".join(out)


def _packer(codec: int, size: int, level: int | None) -> Callable[[bytes], bytes]:
    """Compresses `size` bytes piece by piece. An empty piece ends the stream."""
    if codec == 1:
        gzipped = zlib.compressobj(6 if level is None else level, zlib.DEFLATED, 31)
        return lambda piece: gzipped.compress(piece) if piece else gzipped.flush()
    if codec == 3:
        framed = _library("lz4.frame").LZ4FrameCompressor(compression_level=level or 0, block_linked=False)
        start = [framed.begin(size)]
        return lambda piece: (start.pop() if start else b"") + (framed.compress(piece) if piece else framed.flush())
    if codec == 4:
        packed = _library("zstandard").ZstdCompressor(3 if level is None else level).compressobj(size)
        return lambda piece: packed.compress(piece) if piece else packed.flush()
    headed = [XERIAL_HEADER]
    return lambda piece: (headed.pop() if headed else b"") + compress(codec, piece)[len(XERIAL_HEADER) :]


def decompress(codec: int, data: bytes, limit: int) -> bytes:
    """Decompress data. :raises InvalidBatch: unknown codec, corrupt data, or more than `limit` bytes inside."""
    try:
        out = _DECODERS[codec](data, limit)
    except KeyError:
        raise InvalidBatch(f"unknown compression codec {codec}") from None
    except (
        OSError,
        EOFError,
        RuntimeError,
        ValueError,
        zlib.error,
        _library("cramjam").DecompressionError,
        _library("zstandard").ZstdError,
    ) as e:
        raise InvalidBatch(f"the records cannot be decompressed: {e}") from e
    if len(out) > limit:
        raise InvalidBatch(f"the decompressed records exceed {limit} bytes")
    return out


def _read(read: Callable[[int], bytes], limit: int) -> bytes:
    """Read everything from `read`, but at most `limit` + 1 bytes."""
    pieces, left, wanted = list[bytes](), limit + 1, PIECE
    while left > 0:
        piece = read(min(wanted, left))
        if not piece:
            break
        pieces.append(piece)
        left, wanted = left - len(piece), wanted * 2
    return b"".join(pieces)


def _gunzip(data: bytes, limit: int) -> bytes:
    return _read(_library("gzip").GzipFile(fileobj=io.BytesIO(data)).read, limit)


def _unsnappy(data: bytes, limit: int) -> bytes:
    if not data.startswith(XERIAL):
        return _unsnap_block(data, limit)
    out, at = bytearray(), len(XERIAL_HEADER)
    while at < len(data):
        size = _SIZE.unpack_from(data, at)[0] if at + 4 <= len(data) else -1
        if size < 0 or at + 4 + size > len(data):
            raise InvalidBatch("a snappy block longer than its batch")
        out += _unsnap_block(data[at + 4 : at + 4 + size], limit - len(out))
        at += 4 + size
    return bytes(out)


def _unsnap_block(block: bytes, limit: int) -> bytes:
    # The raw format declares its size in a varint; it is checked before anything is allocated.
    size = shift = 0
    for byte in block[:5]:
        size |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            break
    if size > limit:
        raise InvalidBatch(f"the decompressed records exceed {limit} bytes")
    return bytes(_library("cramjam").snappy.decompress_raw(block))


def _unlz4(data: bytes, limit: int) -> bytes:
    decompressor = _library("lz4.frame").LZ4FrameDecompressor()
    rest = [data]

    def read(size: int) -> bytes:
        given = rest.pop() if rest else b""
        if not given and (decompressor.eof or decompressor.needs_input):
            return b""
        return bytes(decompressor.decompress(given, max_length=size))

    return _read(read, limit)


def _unzstd(data: bytes, limit: int) -> bytes:
    with (
        _library("zstandard")
        .ZstdDecompressor(max_window_size=1 << 27)
        .stream_reader(data, read_across_frames=True) as reader
    ):
        return _read(reader.read, limit)


_DECODERS = {1: _gunzip, 2: _unsnappy, 3: _unlz4, 4: _unzstd}
