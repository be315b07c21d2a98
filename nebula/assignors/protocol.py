"""Kafka's ConsumerProtocol: the subscriptions and assignments that members of a group exchange through the broker."""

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
        self._position = 0

    def left(self) -> bool:
        """Whether any data remains."""
        return self._position < len(self._data)

    def take(self, size: int) -> bytes:
        if size < 0 or size > len(self._data) - self._position:
            raise DecodeError(
                f"the group protocol data needs {size} more bytes, but only {len(self._data) - self._position} remain"
            )
        self._position += size
        return self._data[self._position - size : self._position]

    def int16(self) -> int:
        return SHORT.unpack(self.take(2))[0]

    def int32(self) -> int:
        return INT.unpack(self.take(4))[0]

    def string(self) -> str:
        return self.take(self.int16()).decode("utf-8", "replace")

    def block(self) -> bytes:
        return self.take(max(0, self.int32()))

    def count(self, min_element_bytes: int) -> int:
        """Read the length of an array whose elements have at least `min_element_bytes` each."""
        count = self.int32()
        if count > (len(self._data) - self._position) // min_element_bytes:
            raise DecodeError(f"an array of {count} items exceeds the length of the group protocol data")
        return max(0, count)

    def partitions(self) -> AssignedPartitions:
        """Read an array of topics with their partition numbers."""
        found: AssignedPartitions = []
        for _ in range(self.count(6)):
            topic = self.string()
            found += [TopicPartition(topic, self.int32()) for _ in range(self.count(4))]
        return found


def _encode_string(text: str) -> bytes:
    data = text.encode()
    return SHORT.pack(len(data)) + data


def _encode_bytes(data: bytes | None) -> bytes:
    return INT.pack(-1) if data is None else INT.pack(len(data)) + data


def _encode_partitions(partitions: Iterable[TopicPartition]) -> bytes:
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
    user_data: bytes | None = None
    if assignor == "sticky":
        user_data = _encode_partitions(subscription.owned) + INT.pack(subscription.generation)
    elif assignor == "cooperative-sticky":
        user_data = INT.pack(subscription.generation)
    topics = [_encode_string(topic) for topic in sorted(subscription.topics)]
    head = SHORT.pack(VERSION) + INT.pack(len(topics)) + b"".join(topics) + _encode_bytes(user_data)
    return head + _encode_partitions(subscription.owned) + INT.pack(subscription.generation)


def decode_subscription(data: bytes | memoryview, assignor: str, instance: str | None = None) -> TopicSubscription:
    """Decode a member's metadata. :raises DecodeError: it is not valid."""
    reader = ProtocolReader(data)
    version = reader.int16()
    topics = [reader.string() for _ in range(reader.count(2))]
    user_data = ProtocolReader(reader.block())
    owned = reader.partitions() if version >= 1 and reader.left() else []
    generation = reader.int32() if version >= 2 and reader.left() else -1
    if assignor == "sticky" and user_data.left():
        owned = user_data.partitions()
        generation = user_data.int32() if user_data.left() else -1
    elif assignor == "cooperative-sticky" and user_data.left():
        generation = max(generation, user_data.int32())
    return TopicSubscription(topics, owned, generation, instance)


def encode_assignment(partitions: AssignedPartitions, version: int = 0) -> bytes:
    """Encode a member's partitions for SyncGroup. All versions have the same fields."""
    return SHORT.pack(min(version, MAX_ASSIGNMENT_VERSION)) + _encode_partitions(partitions) + _encode_bytes(None)


def decode_assignment(data: bytes | memoryview) -> AssignedPartitions:
    """Decode a member's partitions; empty bytes mean none. :raises DecodeError: the data is not valid."""
    if not len(data):
        return []
    reader = ProtocolReader(data)
    reader.int16()
    return reader.partitions()


def has_user_data(assignment: bytes) -> bool:
    """Whether an assignment has data of its assignor after the partitions. False if it is not valid."""
    reader = ProtocolReader(assignment)
    try:
        reader.int16()
        reader.partitions()
        return bool(reader.block())
    except DecodeError:
        return False
