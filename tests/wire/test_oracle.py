"""The codec against two others: kio, which knows every API of Kafka 4.3, and kafka-python, which knows 52 of them.

They read what we encode, find the names and values that we wrote, and encode the same bytes again. And we read these
bytes back as what we wrote. Neither has the versions that Kafka 4.4 added:
`tests.system.interop.test_message_definitions` covers those.
"""

import io
import random
from typing import Any

import kio.index
from kafka.protocol.api_message import ApiMessage
from kio.serial import entity_reader, entity_writer
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from tests.support.apis import Api
from tests.wire.bodies import ROUNDS, Message, decoded, encoded, random_body, served
from tests.wire.releases import is_new_in_4_4

TIER = "gate"

KAFKA_PYTHON = {(kind.type, kind.API_KEY): kind for kind in ApiMessage.__subclasses__()}
ONLY_KIO = {
    Api.CreateDelegationToken,
    Api.RenewDelegationToken,
    Api.ExpireDelegationToken,
    Api.DescribeDelegationToken,
    Api.UnregisterBroker,
    Api.ConsumerGroupHeartbeat,
    Api.ConsumerGroupDescribe,
    Api.ShareGroupHeartbeat,
    Api.ShareGroupDescribe,
    Api.ShareFetch,
    Api.ShareAcknowledge,
    Api.StreamsGroupHeartbeat,
    Api.StreamsGroupDescribe,
    Api.DescribeShareGroupOffsets,
    Api.AlterShareGroupOffsets,
    Api.DeleteShareGroupOffsets,
}
"""Calls that kafka-python does not have."""
RENAMED = {
    "cluster_authorized_operations": "authorized_operations",
    "topic_authorized_operations": "authorized_operations",
}
BIT_FIELDS = set(RENAMED) | {"authorized_operations"}
"""kafka-python reads them as sets of bits; what they are is compared by the bytes alone."""


def kio_again(message: Message, raw: bytes) -> bytes:
    """The bytes, read and written by kio; all must be read."""
    direction, api_key, version = message
    load = kio.index.load_request_schema if direction == "request" else kio.index.load_response_schema
    schema = load(api_key, version)
    entity, size = entity_reader(schema)(raw, 0)
    again = io.BytesIO()
    entity_writer(schema)(again, entity)
    return again.getvalue() if size == len(raw) else b"only %d bytes were read" % size


def simple(value: Any) -> Any:
    """A value of theirs or ours in one form."""
    if isinstance(value, memoryview | bytearray):
        return bytes(value)
    if hasattr(value, "bytes"):  # a UUID
        return value.bytes
    return value


def differences(ours: Any, theirs: Any, where: str = "") -> list[str]:
    """Return the fields that kafka-python read differently. Omitted fields have defaults and are not compared."""
    if isinstance(ours, dict):
        found = []
        for name, value in ours.items():
            if name not in BIT_FIELDS:
                found += differences(value, getattr(theirs, RENAMED.get(name) or name), f"{where}.{name}")
        return found
    if isinstance(ours, list) and theirs is not None and len(ours) == len(theirs):
        rows = enumerate(zip(ours, theirs, strict=True))
        return [text for i, (own, other) in rows for text in differences(own, other, f"{where}[{i}]")]
    mine, other = simple(ours), simple(theirs)
    same = mine == other or (
        isinstance(mine, bytes) and isinstance(other, str) and bytes.fromhex(other.replace("-", "")) == mine
    )
    return [] if same else [f"{where}: wrote {mine!r}, read {other!r}"]


class OracleTests(SynchronousTestCase):
    """Every message that is served, at every version."""

    def test_against_kio(self) -> None:
        """If this failed, some client would misread a response of ours or be misread by us."""
        rng = random.Random(7)
        for message in served():
            for _ in range(ROUNDS):
                body = random_body(rng, message)
                raw = encoded(message, body)
                if not is_new_in_4_4(*message[1:]):
                    self.assertEqual(kio_again(message, raw), raw, message)
                self.assertEqual(decoded(message, raw), (body, len(raw)), message)

    def test_against_kafka_python(self) -> None:
        """If this failed, a field would have another meaning here than for clients, or kio and we share a mistake."""
        rng = random.Random(8)
        for message in served():
            kind = KAFKA_PYTHON.get(message[:2])
            if kind is None or is_new_in_4_4(*message[1:]):
                continue
            for _ in range(ROUNDS):
                body = random_body(rng, message)
                if message[:2] == ("response", 18):
                    body["error_code"] = 0  # with an error it reads version 0, whatever was asked (gotcha 2)
                raw = encoded(message, body)
                reference = kind.decode(raw, version=message[2])
                reference._header = None  # decoding without a header leaves it out, encoding looks for it
                self.assertEqual(bytes(reference.encode(version=message[2])), raw, message)
                self.assertEqual(differences(body, reference), [], message)

    def test_both_know_what_is_served(self) -> None:
        """If this failed, a call would be served whose bytes nobody has judged twice."""
        self.assertEqual({key for key in wire.SERVED if ("request", key) not in KAFKA_PYTHON} - ONLY_KIO, set())
