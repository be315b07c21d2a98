"""Requests in their frames: round trips, and one kind of error whatever the bytes."""

import random
import struct
import tracemalloc

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.model import DecodeError
from nebula.wire.frames import BLOCK, GROWTH, INITIAL_BUFFER_BYTES, MAX_INITIAL_BUFFER_BYTES, FrameReader
from tests.support.apis import Api
from tests.support.tiers import in_tier
from tests.wire.bodies import random_body, served

TIER = "quick"

PRODUCE = {
    "acks": -1,
    "timeout_ms": 9,
    "topic_data": [{"name": "t", "partition_data": [{"index": 1, "records": b"xyz"}]}],
}


class RoundTripTests(SynchronousTestCase):
    """Every request of every version decodes to what was encoded."""

    @in_tier("gate")
    def test_every_request_version(self) -> None:
        """If this failed, some client's version of some call would be misread."""
        rng = random.Random(3)
        for message in served():
            direction, key, version = message
            if direction == "request":
                frame = b"".join(wire.encode_request(key, version, 5, "me", random_body(rng, message)))
                request = wire.decode_request(memoryview(frame)[4:])
                self.assertEqual((request.api_key, request.version, request.client_id), (key, version, "me"))
                again = b"".join(wire.encode_request(key, version, 5, "me", request.body))
                self.assertEqual(frame, again, f"API {key} version {version}")

    def test_records_are_not_copied(self) -> None:
        """If this failed, every published byte would be copied while decoding."""
        frame = bytearray(b"".join(wire.encode_request(Api.Produce, 9, 5, "me", PRODUCE)))
        body = wire.decode_request(memoryview(frame)[4:]).body
        records = body["topic_data"][0]["partition_data"][0]["records"]
        self.assertIs(records.obj, frame)

    def test_unsupported_version_is_named(self) -> None:
        """If this failed, a newer client's ApiVersions could not be answered in version 0 (gotcha 2)."""
        with self.assertRaises(wire.UnsupportedVersion) as caught:
            wire.decode_request(memoryview(struct.pack(">hhi", 18, 99, 7)))
        self.assertEqual((caught.exception.version, caught.exception.correlation_id), (99, 7))


class HostileTests(SynchronousTestCase):
    """One error type, whatever the bytes."""

    @in_tier("gate")
    @given(st.sampled_from(sorted(wire.SERVED)), st.integers(0, 16), st.binary(max_size=80))
    def test_garbage_bodies(self, key: int, version: int, body: bytes) -> None:
        """If this failed, hostile bytes would end in a traceback."""
        try:
            wire.decode_request(memoryview(struct.pack(">hhih", key, version, 1, -1) + body))
        except DecodeError:
            return

    def test_huge_counts_cost_nothing(self) -> None:
        """If this failed, twelve bytes could make the broker allocate gigabytes (CVE-2026-111108)."""
        head = struct.pack(">hhih", 3, 1, 1, -1)
        with self.assertRaises(DecodeError):
            wire.decode_request(memoryview(head + struct.pack(">i", 1 << 30)))


class FrameTests(SynchronousTestCase):
    """Frames cut anywhere come out whole."""

    @in_tier("gate")
    @given(st.lists(st.binary(min_size=1, max_size=40_000), max_size=4), st.integers(1, 50_000))
    def test_any_split(self, bodies: list[bytes], step: int) -> None:
        """If this failed, a frame split by TCP would be lost or mixed up."""
        reader, out = FrameReader(1 << 20), []
        data = b"".join(struct.pack(">i", len(b)) + b for b in bodies)
        for index in range(0, len(data), step):
            out += reader.feed(data[index : index + step])
        self.assertEqual([bytes(f) for f in out], bodies)
        for frame in out:
            self.assertFalse(frame.readonly)

    @in_tier("gate")
    @given(st.lists(st.binary(min_size=1, max_size=40_000), max_size=4), st.integers(1, 50_000))
    def test_one_block_for_all(self, bodies: list[bytes], step: int) -> None:
        """If this failed, one connection would get the bytes of another."""
        block = bytearray(BLOCK)
        readers = [FrameReader(1 << 20, block) for _ in range(3)]
        out: list[list[memoryview]] = [[], [], []]
        streams = [b"".join(struct.pack(">i", len(b) + n) + b + b"-" * n for b in bodies) for n in range(3)]
        for index in range(0, max(map(len, streams)), step):
            for reader, frames, data in zip(readers, out, streams, strict=True):
                frames += reader.feed(data[index : index + step])
        self.assertEqual(
            [[bytes(f) for f in frames] for frames in out], [[b + b"-" * n for b in bodies] for n in range(3)]
        )

    @in_tier("gate")
    def test_memory_grows_only_with_received_bytes(self) -> None:
        """If this failed, four bytes of anybody would cost a hundred megabytes."""
        reader, size = FrameReader(100 << 20), 40 << 20
        self.assertEqual(reader.feed(struct.pack(">i", size)), [])
        self.assertLessEqual(len(reader.buffer()), INITIAL_BUFFER_BYTES)
        piece, fed_bytes, complete = bytes(range(256)) * 4096, 0, list[memoryview]()
        while fed_bytes < size:
            self.assertEqual(reader.missing, size - fed_bytes)
            self.assertLessEqual(fed_bytes + len(reader.buffer()), max(INITIAL_BUFFER_BYTES, GROWTH * fed_bytes))
            complete = reader.feed(piece)
            fed_bytes += len(piece)
        self.assertEqual([bytes(frame) for frame in complete] == [piece * 40], True)
        reader.feed(struct.pack(">i", size))
        self.assertEqual(len(reader.buffer()), MAX_INITIAL_BUFFER_BYTES, "who has sent much is trusted with as much")

    def test_a_frame_that_waits_gets_no_buffer(self) -> None:
        """If this failed, each TLS producer that waits for memory would take as much as its request has."""
        answers, frame = [True, False], struct.pack(">i", 1 << 20) + bytes(range(256)) * 4096
        reader = FrameReader(100 << 20, admit=lambda _size: answers.pop(0))
        reader.feed(frame)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        self.assertEqual([reader.feed(frame[at : at + 16_000]) for at in (0, 16_000, 32_000)], [[], [], []])
        self.assertLess(tracemalloc.get_traced_memory()[0], BLOCK)
        reader.begin()
        self.assertEqual(list(map(bytes, reader.feed(frame[48_000:]))), [frame[4:]])

    def test_bad_lengths(self) -> None:
        """If this failed, a length of 2 GiB would be allocated."""
        for size in (0, -1, 1 << 30):
            with self.assertRaises(DecodeError):
                FrameReader(1 << 20).feed(struct.pack(">i", size))

    def test_frames_up_to_the_limit_survive_splits_and_handovers(self) -> None:
        """If this failed, a request that arrives in pieces would be changed, or the size limit would be wrong."""
        bodies = [b"a", random.Random(1).randbytes(2 * INITIAL_BUFFER_BYTES), b"bc"]
        data = b"".join(len(body).to_bytes(4) + body for body in bodies)
        for cut in (*range(11), INITIAL_BUFFER_BYTES + 9, *range(-8, 0)):
            first, second = FrameReader(2 * INITIAL_BUFFER_BYTES), FrameReader(2 * INITIAL_BUFFER_BYTES)
            frames = first.feed(data[:cut])
            second.take_up(first.hand_over())
            self.assertEqual([*map(bytes, frames + second.feed(data[cut:]))], bodies, cut)
            self.assertFalse(first.begun or second.begun)
        self.assertRaises(DecodeError, FrameReader(2 * INITIAL_BUFFER_BYTES - 1).feed, data)
