"""Offset expiry, for a table of groups in each state."""

import struct

from nebula.cluster.groups import Committed
from nebula.cluster.groups.offsets import PartitionKey, unused_offsets
from tests.cluster.group_story import Story

TIER = "quick"

OLD, NEW = 100, 200
"""Before and after the moment since which offsets are kept."""


def subscription(topic: str) -> bytes:
    return struct.pack(">hih", 0, 1, len(topic)) + topic.encode() + bytes(4)


class ExpiryTests(Story):
    """Offsets of "read" and "left", each with an old and a new one."""

    def setUp(self) -> None:
        super().setUp()
        times = {("read", 0): OLD, ("read", 1): NEW, ("left", 0): OLD, ("left", 1): NEW}
        self.group.offsets.keep({tp: Committed(1, -1, "", time_ms) for tp, time_ms in times.items()})

    def gone(self) -> set[PartitionKey]:
        return set(unused_offsets(self.group, 150))

    def test_a_simple_consumer(self) -> None:
        """If this failed, a simple consumer would lose offsets that it still commits,
        or keep all of them indefinitely."""
        self.assertEqual(self.gone(), {("read", 0), ("left", 0)})
        self.group.offsets.in_flight["read", 0] += 1
        self.assertEqual(self.gone(), {("left", 0)})

    def test_with_members(self) -> None:
        """If this failed, a consumer of a quiet topic would start over after a week,
        or a topic that was dropped would be kept."""
        (joined,) = self.join(metadata=subscription("read"))
        self.assertEqual(self.gone(), set())
        self.sync(joined, {joined.member_id: b""})
        self.assertEqual(self.gone(), {("left", 0)})

    def test_members_with_an_unknown_subscription_format(self) -> None:
        """If this failed, offsets of members with another kind of subscription would go while they are in use."""
        (joined,) = self.join(metadata=b"\xff")
        self.sync(joined, {joined.member_id: b""})
        self.assertEqual(self.gone(), set())

    def test_since_the_last_member_left(self) -> None:
        """If this failed, a service that was stopped over the weekend would lose its place in quiet topics."""
        self.group.since_ms = NEW
        self.assertEqual(self.gone(), set())
        self.group.since_ms = OLD
        self.assertEqual(self.gone(), {("read", 0), ("left", 0)})
