"""Admission: what a topic lets in. Its configs are read once for each change of them, and not once for each publish.

A batch is checked (`check`) and then taken in (`take`): its records are looked at where the topic demands something of each, and it is
stored with the time and the compression that the topic wants. Nothing here knows a disk, a clock or a client.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from crc32c import crc32c

from nebula.cluster.configs import DEFINITIONS, effective
from nebula.cluster.validation import validated
from nebula.records.batch import (
    CODEC_MASK,
    CRC_FROM,
    HEADER,
    HEADER_SIZE,
    LENGTH_FROM,
    Header,
    RefusedBatch,
    check_produced,
)
from nebula.records.compression import compress_to_fit, decompress
from nebula.records.record import MAX_RECORDS_BYTES

PLAIN = {
    "message.timestamp.type": "CreateTime",
    "compression.type": "producer",
    "cleanup.policy": "delete",
    "min.insync.replicas": "1",
    "nebula.restoring": "false",
}
"""Topics whose batches are stored as they come and acknowledged by a majority."""


class Admission(NamedTuple):
    """What a topic's configs say of the batches that it takes."""

    configs: Mapping[str, str]
    """Those that this was read from."""
    plain: bool = False
    """A batch that is in order is stored as it comes."""
    max_bytes: int = 0
    before_ms: int = 0
    after_ms: int = 0
    """How far a record's time may lie from the broker's clock."""
    compacted: bool = False
    """Each record needs a key."""
    append_time: bool = False
    """The broker says when a record was made."""
    codec: int | None = None
    """What batches are compressed with; None for what the producer has chosen."""
    level: int | None = None
    """Of the codec; None for the library's choice."""
    restoring: bool = False
    """Only batches of a backup are taken."""

    @classmethod
    def of(cls, configs: Mapping[str, str]) -> Admission:
        compression = effective(configs, "compression.type")
        return cls(
            configs,
            all(effective(configs, name) == value for name, value in PLAIN.items()),
            int(effective(configs, "max.message.bytes")),
            int(effective(configs, "message.timestamp.before.max.ms")),
            int(effective(configs, "message.timestamp.after.max.ms")),
            "compact" in effective(configs, "cleanup.policy"),
            effective(configs, "message.timestamp.type") == "LogAppendTime",
            CODECS.get(compression),
            _level(configs, compression),
            effective(configs, "nebula.restoring") == "true",
        )

    def check(self, batch: memoryview) -> Header:
        """The batch's header, if the batch is whole and not too large.

        :raises RefusedBatch: with the reason.
        """
        return check_produced(batch, max_bytes=self.max_bytes)

    def take(self, place: str, batch: memoryview, header: Header, now_ms: int) -> tuple[memoryview, Header]:
        """A checked batch as it is to be stored: the very same one, or another buffer with the same records.

        :raises RecordsRefused: names each record that the topic does not take.
        :raises RefusedBatch: the batch has become too large. :raises InvalidBatch: the records cannot be read.
        """
        header = validated(self, place, batch, header, now_ms)
        if self.codec is None or self.codec == header.codec:
            return batch, header
        return recompressed(batch, header, self.codec, self.level, self.max_bytes)


def _level(configs: Mapping[str, str], compression: str) -> int | None:
    """The level that was set; the library's choice when none was, for Kafka's default of lz4 is a slow one."""
    config = LEVELS.get(compression)
    if config is None or effective(configs, config) == DEFINITIONS[config].default:
        return None
    return int(effective(configs, config))


NOTHING_KNOWN = Admission({})


# compression.type at the door: a batch that is compressed otherwise than its topic wants is compressed anew.
#
# Only for topics that ask for a codec; with `producer`, the default, batches are kept byte for byte as they were sent.

CODECS = {"uncompressed": 0, "gzip": 1, "snappy": 2, "lz4": 3, "zstd": 4}
LEVELS = {name: f"compression.{name}.level" for name in ("gzip", "lz4", "zstd")}


def recompressed(
    records: memoryview, header: Header, codec: int, level: int | None, max_bytes: int
) -> tuple[memoryview, Header]:
    """The same records in another buffer, compressed with `codec`.

    :raises nebula.model.InvalidBatch: what is in it does not decompress, or is absurdly large.
    :raises RefusedBatch: it has become larger than the topic allows.
    """
    body = bytes(records[HEADER_SIZE:])
    plain = decompress(header.codec, body, MAX_RECORDS_BYTES) if header.codec else body
    packed = compress_to_fit(codec, plain, level, max_bytes) if codec else plain
    if packed is None:
        raise _too_large(codec, f"more than {max_bytes}", max_bytes)
    header = header._replace(
        length=HEADER_SIZE - LENGTH_FROM + len(packed), attributes=header.attributes & ~CODEC_MASK | codec
    )
    if header.size > max_bytes:
        raise _too_large(codec, str(header.size), max_bytes)
    batch = bytearray(HEADER.pack(*header)) + packed
    crc = crc32c(memoryview(batch)[CRC_FROM:])
    batch[CRC_FROM - 4 : CRC_FROM] = crc.to_bytes(4, "big")
    return memoryview(batch), header._replace(crc=crc)


def _too_large(codec: int, size: str, max_bytes: int) -> RefusedBatch:
    wanted = next(name for name, number in CODECS.items() if number == codec)
    return RefusedBatch("too_large", f"{size} bytes as {wanted}; max.message.bytes is {max_bytes}")
