"""The bytes that members of a consumer group send each other through the broker (Kafka's ConsumerProtocol)."""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterable
from typing import NamedTuple

from nebula.model import DecodeError, TopicPartition

SHORT, INT = struct.Struct(">h"), struct.Struct(">i")
VERSION = 2
"""Version of subscriptions: they have topics, user data, owned partitions (KIP-429) and generation (KIP-792).
Older clients read only the fields that they know."""
MAX_ASSIGNMENT_VERSION = 3
AssignedPartitions = list[TopicPartition]


class TopicSubscription(NamedTuple):
    """The topics that a member wants to read, and the partitions that it has."""

    topics: Collection[str]
    owned: AssignedPartitions
    """The member's partitions before this rebalance."""
    generation: int = -1
    """The generation in which it got them; -1 if it is not known."""
    instance: str | None = None
    """The instance ID of a static member (KIP-345). It is not encoded here, but in the JoinGroup response."""


class ProtocolReader:
    """Reads numbers, strings and arrays, and checks that the data is long enough for each."""

    def __init__(self, data: bytes | memoryview) -> None:
        self._data = bytes(data)
        self._at = 0

    def left(self) -> bool:
        return self._at < len(self._data)

    def take(self, size: int) -> bytes:
        if size < 0 or size > len(self._data) - self._at:
            raise DecodeError(
                f"the group protocol data needs {size} more bytes, but only {len(self._data) - self._at} remain"
            )
        self._at += size
        return self._data[self._at - size : self._at]

    def number16(self) -> int:
        return SHORT.unpack(self.take(2))[0]

    def number32(self) -> int:
        return INT.unpack(self.take(4))[0]

    def string(self) -> str:
        return self.take(self.number16()).decode("utf-8", "replace")

    def block(self) -> bytes:
        return self.take(max(0, self.number32()))

    def count(self, smallest: int) -> int:
        """The number of elements in an array, each of at least `smallest` bytes."""
        count = self.number32()
        if count > (len(self._data) - self._at) // smallest:
            raise DecodeError(f"an array of {count} items exceeds the length of the group protocol data")
        return max(0, count)

    def partitions(self) -> AssignedPartitions:
        """Topics with their partitions."""
        found: AssignedPartitions = []
        for _ in range(self.count(6)):
            topic = self.string()
            found += [TopicPartition(topic, self.number32()) for _ in range(self.count(4))]
        return found


def _encode_string(text: str) -> bytes:
    data = text.encode()
    return SHORT.pack(len(data)) + data


def _bytes(data: bytes | None) -> bytes:
    return INT.pack(-1) if data is None else INT.pack(len(data)) + data


def _partitions(partitions: Iterable[TopicPartition]) -> bytes:
    topics: dict[str, list[int]] = {}
    for topic, partition in partitions:
        topics.setdefault(topic, []).append(partition)
    out = [INT.pack(len(topics))]
    for topic, numbers in topics.items():
        out += _encode_string(topic), INT.pack(len(numbers)), *(INT.pack(number) for number in numbers)
    return b"".join(out)


def encode_subscription(subscription: TopicSubscription, assignor: str) -> bytes:
    """Encode the metadata that JoinGroup has for one assignor.
    As in Java, sticky assignors read the old assignment from the user data."""
    user: bytes | None = None
    if assignor == "sticky":
        user = _partitions(subscription.owned) + INT.pack(subscription.generation)
    elif assignor == "cooperative-sticky":
        user = INT.pack(subscription.generation)
    topics = [_encode_string(topic) for topic in sorted(subscription.topics)]
    head = SHORT.pack(VERSION) + INT.pack(len(topics)) + b"".join(topics) + _bytes(user)
    return head + _partitions(subscription.owned) + INT.pack(subscription.generation)


def decode_subscription(data: bytes | memoryview, assignor: str, instance: str | None = None) -> TopicSubscription:
    """Decode a member's metadata. :raises DecodeError: it is not valid."""
    reader = ProtocolReader(data)
    version = reader.number16()
    topics = [reader.string() for _ in range(reader.count(2))]
    user = ProtocolReader(reader.block())
    owned = reader.partitions() if version >= 1 and reader.left() else []
    generation = reader.number32() if version >= 2 and reader.left() else -1
    if assignor == "sticky" and user.left():
        owned = user.partitions()
        generation = user.number32() if user.left() else -1
    elif assignor == "cooperative-sticky" and user.left():
        generation = max(generation, user.number32())
    return TopicSubscription(topics, owned, generation, instance)


def encode_assignment(partitions: AssignedPartitions, version: int = 0) -> bytes:
    """Encode a member's partitions for SyncGroup. All versions have the same fields."""
    return SHORT.pack(min(version, MAX_ASSIGNMENT_VERSION)) + _partitions(partitions) + _bytes(None)


def decode_assignment(data: bytes | memoryview) -> AssignedPartitions:
    """Decode a member's partitions; empty bytes mean none. :raises DecodeError: the data is not valid."""
    if not len(data):
        return []
    reader = ProtocolReader(data)
    reader.number16()
    return reader.partitions()


def has_user_data(assignment: bytes) -> bool:
    """Whether an assignment has data of its assignor after the partitions. False if it is not valid."""
    reader = ProtocolReader(assignment)
    try:
        reader.number16()
        reader.partitions()
        return bool(reader.block())
    except DecodeError:
        return False
