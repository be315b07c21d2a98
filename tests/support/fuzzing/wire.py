"""Parsers of clients' frames, records and compressed data, and of messages between nodes."""

import json
import os
import random
import struct
from collections.abc import Callable, Iterator
from dataclasses import replace

from crc32c import crc32c

from nebula import wire
from nebula.broker.network.peer_frames import CALL, HELLO, body_of
from nebula.cluster.admission import Admission
from nebula.gossip import messages as gossip
from nebula.gossip.member import Claim, Member, Status
from nebula.model import Position
from nebula.raft import codec
from nebula.raft import messages as raft
from nebula.records.batch import CRC_FROM, HEADER_SIZE, LENGTH_FROM, check_produced
from nebula.records.compression import compress, decompress
from nebula.records.record import build_batch, read_records
from nebula.wire import next_jobs
from nebula.wire.frames import FrameReader
from tests.support.fuzzing.inputs import Parser
from tests.wire.bodies import random_body, served

LIMIT = 1 << 20
"""Bytes that a compressed input may have inside."""
COMPACTED = Admission.of({"cleanup.policy": "compact", "compression.type": "lz4"})


def _requests() -> Iterator[bytes]:
    rng = random.Random(1)
    for message in served():
        direction, api, version = message
        if direction == "request":
            yield b"".join(map(bytes, wire.encode_request(api, version, 1, "c", random_body(rng, message))))[4:]


def _produced(data: bytes) -> None:
    check_produced(memoryview(data), max_bytes=LIMIT)
    read_records(data, max_bytes=LIMIT)


def _records(data: bytes) -> None:
    """Parse records with a corrected checksum, which a hostile client can supply,
    and process them as compacted topics do."""
    if len(data) < HEADER_SIZE:
        return
    batch = bytearray(data)
    batch[8:12] = struct.pack(">i", len(batch) - LENGTH_FROM)
    batch[17:21] = struct.pack(">I", crc32c(memoryview(batch)[CRC_FROM:]))
    header = COMPACTED.check("t-0", memoryview(batch))
    COMPACTED.take("t-0", memoryview(batch), header, 1000)
    read_records(batch, max_bytes=LIMIT)


def _codec(number: int) -> Callable[[bytes], object]:
    return lambda data: decompress(number, data, LIMIT)


REQUESTS = list(_requests())


def _parsers() -> dict[str, Parser]:
    records = [(b"k" * 5, b"v" * 50, (("h", b"x"),), 1000)] * 9
    member = Member("n1", "i", "10.0.0.1", 5001, "1", {"raft": 6001})
    ping = gossip.Datagram(
        kind=gossip.DatagramKind.PING, cluster="c", sender="n1", nonce=7, echo=1, cookie=1, target="n2"
    )
    hello = {"node": "n1", "incarnation": "i", "host": "h", "port": 1, "cluster": "c", "voters": []}
    votes: list[raft.RaftMessage] = [raft.Heartbeat(3, Position(2, 9), 1), raft.AppendReply(3, Position(2, 9), 1)]
    return {
        "frame": Parser(lambda data: FrameReader(LIMIT).feed(data),
            [struct.pack(">i", len(r)) + r for r in REQUESTS[:9]]),
        "request": Parser(lambda data: wire.decode_request(memoryview(data)), REQUESTS),
        "next jobs": Parser(lambda data: list(next_jobs.decode_request(memoryview(data))[3]),
            [next_jobs.encode_request(count, True, 1, [(bytes(16), 0, 1, 2)] * count)[4:] for count in (0, 1, 3)]),
        "batch": Parser(_produced,
            [bytes(build_batch(records)), *(bytes(build_batch(records, codec=c)) for c in range(1, 5))]),
        "records": Parser(_records, [bytes(build_batch(records, codec=c)) for c in range(5)]),
        **{
            name: Parser(_codec(number), [compress(number, b"hello" * 50 + os.urandom(9))])
            for number, name in enumerate(("gzip", "snappy", "lz4", "zstd"), 1)
        },
        "gossip": Parser(gossip.decode,
            [gossip.encode(ping), gossip.encode(replace(ping, claims=(Claim(member, Status.ALIVE, 1),)))]),
        "raft": Parser(lambda data: codec.decode(memoryview(data)),
            [b"".join(map(bytes, codec.encode(1, vote))) for vote in votes]),
        "hello": Parser(lambda data: body_of(memoryview(data), HELLO), [b"H" + json.dumps(hello).encode()]),
        "call": Parser(lambda data: body_of(memoryview(data), CALL), [b'Q{"id": 1, "method": "lags", "params": []}']),
    }  # fmt: skip


WIRE = _parsers()
