"""The progress of groups, as retention sees it."""

from __future__ import annotations

from nebula.cluster.groups import Committed, Group
from nebula.cluster.groups.offsets import Floor, Floors, consumed_floors, group_chunks
from tests.cluster.group_story import Story

TIER = "quick"


class FloorTests(Story):
    """Groups without members."""

    def idle(self, offsets: dict[tuple[str, int], tuple[int, int]]) -> Group:
        """A group without members and {place: (offset, time_ms)}."""
        group = self.make(0.0)
        group.offsets.keep({tp: Committed(offset, -1, "", time_ms) for tp, (offset, time_ms) in offsets.items()})
        return group

    def test_the_slowest_counts(self) -> None:
        """If this fails, retention deletes what the slower of two groups has not read."""
        first, two = self.idle({("t", 0): (10, 500), ("t", 1): (3, 500)}), self.idle({("t", 0): (7, 600)})
        self.assertEqual(consumed_floors([first, two], 400), {("t", 0): Floor(7, 7), ("t", 1): Floor(3, 3)})

    def test_idle_groups_have_no_say(self) -> None:
        """If this fails, a group that was given up years ago keeps a log from ever being cleaned,
        or counts as having read it."""
        old, new = self.idle({("t", 0): (2, 100)}), self.idle({("t", 0): (9, 500)})
        self.assertEqual(consumed_floors([old, new], 400), {("t", 0): Floor(9, 2)})
        self.assertEqual(consumed_floors([old], 400), {("t", 0): Floor(None, 2)})

    def test_one_commit_keeps_a_group_live(self) -> None:
        """If this fails, a partition without new records loses the offset of a group that is busy with the others."""
        group = self.idle({("t", 0): (2, 100), ("t", 1): (5, 500)})
        self.assertEqual(consumed_floors([group], 400)["t", 0], Floor(2, 2))

    def test_offsets_of_an_earlier_topic(self) -> None:
        """If this fails, a topic made again under its name loses records that a group of the old one has never seen."""
        group = self.idle({("t", 0): (10, 500)})
        self.assertEqual(consumed_floors([group], 400, lambda _topic, row: row.offset < 10), {})


class MemberTests(Story):
    """A group with members."""

    def test_members_keep_a_group_live(self) -> None:
        """If this failed, the unread records of a slow but running consumer would be deleted."""
        self.stable(1)
        self.group.offsets["t", 0] = Committed(4, -1, "", 0)
        self.assertEqual(consumed_floors([self.group], 10**12), {("t", 0): Floor(4, 4)})


class ChunkTests(Story):
    """The number of groups that are read in one reactor turn."""

    def test_by_offsets_not_by_groups(self) -> None:
        """If this failed, retention would stop a node whose groups have offsets in thousands of partitions."""
        groups = [self.make(0.0) for _ in range(5)]
        for group, size in zip(groups, [3, 0, 9, 1, 1], strict=True):
            group.offsets.keep({("t", index): Committed(size, -1, "", 0) for index in range(size)})
        floors: Floors = {}
        counts = []
        for chunk in group_chunks(groups, 5):
            counts.append([len(group.offsets) for group in chunk])
            consumed_floors(chunk, 0, before=floors)
        self.assertEqual(counts, [[3, 0], [9], [1, 1]])
        self.assertEqual(floors, consumed_floors(groups, 0))


del Story
