"""Kafka's codecs with a hard bound on the output: a small batch must not fill the memory (CVE-2023-34455).

Codec numbers are those of a batch's attributes: 1 gzip, 2 snappy (xerial framing), 3 lz4 (independent blocks), 4 zstd.
"""

import io
import struct
import zlib
from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Any

from nebula.model import Buffer, InvalidBatch
from nebula.records.batch_memory import STORED, BatchExceedsMemory, max_batch_bytes

GZIP, SNAPPY, LZ4, ZSTD = 1, 2, 3, 4
XERIAL = b"\x82SNAPPY\x00"
XERIAL_HEADER = XERIAL + struct.pack(">ii", 1, 1)
BLOCK = 32 << 10
PIECE = 1 << 20
"""The chunk size for compression, and the first read size for decompression; a multiple of `BLOCK`. The libraries
allocate the requested size even if only a few bytes result.
"""
MAX_READ_BYTES = 4 * PIECE
_SIZE = struct.Struct(">i")
_library: Callable[[str], Any] = cache(import_module)
"""Imports a codec's library at its first use, because most clients need none."""


def import_codecs() -> None:
    """Import all libraries now. A node does so at its start: an import blocks, and needs a free file descriptor."""
    for name in ("gzip", "cramjam", "lz4.frame", "zstandard"):
        _library(name)


def compress(codec: int, data: Buffer, level: int | None = None) -> bytes:
    """Compress for storage or sending; snappy has no levels. :raises InvalidBatch: unknown codec."""
    if codec == GZIP:
        return _library("gzip").compress(data, 6 if level is None else level, mtime=0)
    if codec == SNAPPY:
        blocks = (
            bytes(_library("cramjam").snappy.compress_raw(data[i : i + BLOCK])) for i in range(0, len(data), BLOCK)
        )
        return XERIAL_HEADER + b"".join(_SIZE.pack(len(b)) + b for b in blocks)
    if codec == LZ4:
        return bytes(_library("lz4.frame").compress(data, level or 0, block_linked=False))
    if codec == ZSTD:
        return _library("zstandard").ZstdCompressor(3 if level is None else level).compress(data)
    raise InvalidBatch(f"unknown compression codec {codec}")


def compress_to_fit(codec: int, data: bytes, level: int | None, limit: int) -> bytes | None:
    """Compress like `compress`; None as soon as the result has more than `limit` bytes.

    A small batch may hold 64 MiB. To compress all of it, only to refuse the result, takes seconds.
    """
    compress_chunk = _stream_compressor(codec, len(data), level)
    out, size = [], 0
    for at in range(0, len(data) + PIECE, PIECE):  # the last, empty piece ends the stream
        chunk = compress_chunk(data[at : at + PIECE])
        out.append(chunk)
        size += len(chunk)
        if size > limit:
            return None
    return b"".join(out)


def _stream_compressor(codec: int, size: int, level: int | None) -> Callable[[bytes], bytes]:
    """A function that compresses a stream of `size` bytes, one piece per call. An empty piece ends the stream."""
    if codec == GZIP:
        gzip_stream = zlib.compressobj(6 if level is None else level, zlib.DEFLATED, 31)
        return lambda piece: gzip_stream.compress(piece) if piece else gzip_stream.flush()
    if codec == LZ4:
        lz4_stream = _library("lz4.frame").LZ4FrameCompressor(compression_level=level or 0, block_linked=False)
        lz4_header = [lz4_stream.begin(size)]
        return lambda piece: (
            (lz4_header.pop() if lz4_header else b"") + (lz4_stream.compress(piece) if piece else lz4_stream.flush())
        )
    if codec == ZSTD:
        zstd_stream = _library("zstandard").ZstdCompressor(3 if level is None else level).compressobj(size)
        return lambda piece: zstd_stream.compress(piece) if piece else zstd_stream.flush()
    snappy_header = [XERIAL_HEADER]
    return lambda piece: (snappy_header.pop() if snappy_header else b"") + compress(codec, piece)[len(XERIAL_HEADER) :]


class _TooLarge(Exception):
    """A decoder has exceeded its limit."""


def decompress(codec: int, data: bytes, limit: int, divisor: int = STORED) -> bytes:
    """Decompress data.

    :raises InvalidBatch: unknown codec, corrupt data, or more than `limit` bytes inside.
    :raises BatchExceedsMemory: the result exceeds this part of the process's memory.
    """
    affordable = min(limit, max_batch_bytes(divisor))
    try:
        return _DECODERS[codec](data, affordable)
    except _TooLarge:
        if affordable < limit:
            raise BatchExceedsMemory(divisor) from None
        raise InvalidBatch(f"the decompressed records exceed {limit} bytes") from None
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
    ) as error:
        raise InvalidBatch(f"the records cannot be decompressed: {error}") from error


def _read_bounded(read: Callable[[int], bytes], limit: int) -> bytes:
    """Read everything from `read`, without a second copy of it. :raises _TooLarge: there is more than `limit`."""
    out, read_size = io.BytesIO(read(min(PIECE, limit + 1))), PIECE
    size = out.seek(0, io.SEEK_END)
    while size <= limit:
        read_size = min(2 * read_size, MAX_READ_BYTES)
        if not (piece := read(min(read_size, limit + 1 - size))):
            return out.getvalue()
        size += out.write(piece)
    out.close()  # a traceback would keep it until the next garbage collection
    raise _TooLarge


def _decompress_gzip(data: bytes, limit: int) -> bytes:
    return _read_bounded(_library("gzip").GzipFile(fileobj=io.BytesIO(data)).read, limit)


def _decompress_snappy(data: bytes, limit: int) -> bytes:
    if not data.startswith(XERIAL):
        return _decompress_snappy_block(data, limit)
    out, at = io.BytesIO(), len(XERIAL_HEADER)
    while at < len(data):
        size = _SIZE.unpack_from(data, at)[0] if at + 4 <= len(data) else -1
        if size < 0 or at + 4 + size > len(data):
            raise InvalidBatch("a snappy block longer than its batch")
        out.write(_decompress_snappy_block(data[at + 4 : at + 4 + size], limit - out.tell()))
        at += 4 + size
    return out.getvalue()


def _decompress_snappy_block(block: bytes, limit: int) -> bytes:
    # The raw format declares its size in a varint; it is checked before anything is allocated.
    size = shift = 0
    for byte in block[:5]:
        size |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            break
    if size > limit:
        raise _TooLarge
    return bytes(_library("cramjam").snappy.decompress_raw(block))


def _decompress_lz4(data: bytes, limit: int) -> bytes:
    decompressor = _library("lz4.frame").LZ4FrameDecompressor()
    unread = [data]

    def read(size: int) -> bytes:
        compressed = unread.pop() if unread else b""
        if not compressed and (decompressor.eof or decompressor.needs_input):
            return b""
        return bytes(decompressor.decompress(compressed, max_length=size))

    return _read_bounded(read, limit)


def _decompress_zstd(data: bytes, limit: int) -> bytes:
    with (
        _library("zstandard")
        .ZstdDecompressor(max_window_size=1 << 27)
        .stream_reader(data, read_across_frames=True) as reader
    ):
        return _read_bounded(reader.read, limit)


_DECODERS = {GZIP: _decompress_gzip, SNAPPY: _decompress_snappy, LZ4: _decompress_lz4, ZSTD: _decompress_zstd}
