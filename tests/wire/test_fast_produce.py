"""The fast path for publishes, compared with the generic codec."""

from __future__ import annotations

import struct
from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.wire.fast_produce import BY_ID, HIGHEST, LOWEST, SingleBatch, SingleBatchReader
from tests.support.apis import Api
from tests.support.strategies import CHARACTERS
from tests.support.tiers import in_tier

TIER = "quick"

NAMES = st.text(CHARACTERS, min_size=1, max_size=300).filter(lambda text: len(text.encode()) < 32767)
VERSIONS = st.integers(LOWEST, HIGHEST)


def id_of(topic: str) -> bytes:
    """Return the topic ID, which replaces the name from version 13 on."""
    return topic.encode()[:16].ljust(16, b"-")


def named(version: int, topic: str) -> tuple[str, str]:
    """The topic's name, or its id in hex, as a layout has them."""
    return (topic, "") if version < BY_ID else ("", id_of(topic).hex())


def body(topic: str, partition: int, records: Any, acks: int = -1) -> dict[str, Any]:
    """A request that the fast path can read."""
    data = [{"name": topic, "topic_id": id_of(topic), "partition_data": [{"index": partition, "records": records}]}]
    return {"transactional_id": None, "acks": acks, "timeout_ms": 1000, "topic_data": data}


def frame(version: int, correlation_id: int, client_id: str, request: dict[str, Any]) -> memoryview:
    """Encode a request without its length prefix."""
    return memoryview(
        bytearray(b"".join(map(bytes, wire.encode_request(Api.Produce, version, correlation_id, client_id, request))))[
            4:
        ]
    )


class SingleTests(SynchronousTestCase):
    """The fast reader agrees with the generic codec on what it accepts, and declines everything else."""

    @in_tier("gate")
    @given(
        VERSIONS,
        NAMES,
        st.text(CHARACTERS, max_size=40),
        st.integers(0, 2**31 - 1),
        st.integers(0, 2**31 - 1),
        st.binary(max_size=500),
    )
    def test_reads_what_was_sent(
        self, version: int, topic: str, client: str, partition: int, correlation_id: int, records: bytes
    ) -> None:
        """If this failed, a batch would land in another partition, or another client would get its response."""
        reader = SingleBatchReader()
        for shift in (0, 1):  # the second goes by the remembered shape
            single = reader.read(
                frame(version, correlation_id - shift, client, body(topic, partition - shift, records))
            )
            assert single is not None
            self.assertEqual(
                (single.layout.version, single.layout.topic, single.layout.topic_id, single.layout.client_id),
                (version, *named(version, topic), client),
            )
            self.assertEqual((single.correlation_id, single.partition), (correlation_id - shift, partition - shift))
            self.assertEqual(single.records, records)

    @in_tier("gate")
    @given(VERSIONS, NAMES, st.integers(0, 2**31 - 1), st.integers(0, 2**62))
    def test_answers_like_the_generic_codec(self, version: int, topic: str, correlation_id: int, offset: int) -> None:
        """If this failed, clients would get other offsets from the fast path than from the generic codec."""
        single = SingleBatchReader().read(frame(version, correlation_id, "c", body(topic, 3, b"x")))
        assert single is not None
        row = {"index": 3, "error_code": 0, "base_offset": offset, "log_start_offset": 7}
        rows = [{"name": topic, "topic_id": id_of(topic), "partition_responses": [row]}]
        answer = {"responses": rows, "throttle_time_ms": 0}
        expected = b"".join(map(bytes, wire.encode_response(Api.Produce, version, correlation_id, answer)))
        self.assertEqual(single.layout.encode(correlation_id, 3, offset, 7), expected)

    def test_leaves_the_unusual_alone(self) -> None:
        """If this failed, a transaction, several batches, acks=0 or another call would be taken for an
        everyday publish."""
        two = body("t", 0, b"x")
        two["topic_data"][0]["partition_data"].append({"index": 1, "records": b"y"})
        topics = body("t", 0, b"x")
        topics["topic_data"].append(topics["topic_data"][0])
        unusual = [
            two,
            topics,
            body("t", 0, None),
            body("t", 0, b"x", acks=0),
            body("t", 0, b"x", acks=5),
        ]
        unusual.append({**body("t", 0, b"x"), "transactional_id": "tx"})
        for version in range(LOWEST, HIGHEST + 1):
            for request in [*unusual, *([body("", 0, b"x")] if version < BY_ID else [])]:
                self.assertIsNone(SingleBatchReader().read(frame(version, 1, "c", request)), (version, request))
            self.assertIsNone(SingleBatchReader().read(memoryview(b"\0\x12" + struct.pack(">hih", version, 1, -1))))

    def test_a_remembered_shape_is_not_stretched(self) -> None:
        """If this failed, one usual request would make the reader believe the unusual ones behind it."""
        for version in range(LOWEST, HIGHEST + 1):
            reader = SingleBatchReader()
            self.assertIsNotNone(reader.read(frame(version, 1, "c", body("t", 0, b"x"))))
            for request in (
                body("t", 0, b"x", acks=0),
                {**body("t", 0, b"x"), "transactional_id": "tx"},
                body("t", 0, None),
            ):
                self.assertIsNone(reader.read(frame(version, 2, "c", request)))
            other = reader.read(frame(version, 3, "c", body("u", 0, b"x")))
            assert other is not None
            self.assertEqual((other.layout.topic, other.layout.topic_id), named(version, "u"))

    @in_tier("gate")
    @given(VERSIONS, st.data())
    def test_hostile_bytes(self, version: int, data: st.DataObject) -> None:
        """If this failed, damaged bytes would raise in the reactor, or pass though the generic codec refuses them."""
        reader, good = SingleBatchReader(), frame(version, 1, "client", body("topic", 0, b"records"))
        if data.draw(st.booleans()):
            reader.read(good)
        bad = bytearray(good)
        for _ in range(data.draw(st.integers(1, 4))):
            bad[data.draw(st.integers(0, len(bad) - 1))] = data.draw(st.integers(0, 255))
        del bad[data.draw(st.integers(0, len(bad))) :]
        parsed = reader.read(memoryview(bad))
        if parsed is not None:
            self.same(parsed, memoryview(bad))

    def same(self, parsed: SingleBatch, bad: memoryview) -> None:
        """Does the generic codec read the same?"""
        request = wire.decode_request(bad)
        topic = request.body["topic_data"][0]
        part = topic["partition_data"][0]
        name = topic["name"] if "name" in topic else topic["topic_id"].hex()
        self.assertEqual(
            (parsed.layout.topic or parsed.layout.topic_id, parsed.partition, parsed.records),
            (name, part["index"], part["records"]),
        )
        self.assertEqual(parsed.correlation_id, request.correlation_id)

    def test_each_version_agrees_with_the_generic_codec(self) -> None:
        """If this failed, a batch would be stored in the wrong place, or be acknowledged with the wrong offset."""
        reader, row = SingleBatchReader(), {"index": 3, "base_offset": 1 << 40, "log_start_offset": 7}
        response = {"responses": [{"name": "t", "topic_id": id_of("t"), "partition_responses": [row]}]}
        for version in range(LOWEST, HIGHEST + 1):
            for number in (1, 200):  # the second request has the remembered layout
                request = frame(version, number + 1, "c", body("t", number, b"x" * number))
                single = reader.read(request)
                self.same(single, request)
            expected = b"".join(wire.encode_response(Api.Produce, version, 5, response))
            self.assertEqual(single.layout.encode(5, 3, 1 << 40, 7), expected)
            for malformed in (request[:-1], memoryview(bytes(request) + b"\0")):
                self.assertIsNone(reader.read(malformed))
