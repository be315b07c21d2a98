"""Who reads which partitions of a share group."""

from __future__ import annotations

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.groups.consumer import TopicIdPartition
from nebula.cluster.groups.share import ShareAssignment

TIER = "quick"


def places(topic: str, count: int) -> list[TopicIdPartition]:
    return [TopicIdPartition(topic.encode(), number) for number in range(count)]


class SimpleTests(SynchronousTestCase):
    """The assignor `simple`."""

    def test_everybody_has_something(self) -> None:
        """Broken: nobody reads some partition of a share group, or a member stands idle."""
        rng = random.Random(4)
        for _ in range(200):
            topics = {name: places(name, rng.randrange(1, 9)) for name in "tuv"}
            members = {
                str(number): frozenset(rng.sample("tuv", rng.randrange(1, 4))) for number in range(rng.randrange(1, 12))
            }
            goals = ShareAssignment(1, topics, members).run()
            wanted = frozenset().union(*members.values())
            self.assertEqual(
                {*frozenset().union(*goals.values())}, {place for name in wanted for place in topics[name]}
            )
            for member, goal in goals.items():
                self.assertTrue(goal)
                self.assertLessEqual({place.topic_id.decode() for place in goal}, members[member])

    def test_shared_evenly(self) -> None:
        """Broken: one partition has many readers, and another one only one."""
        for members, partitions, readers, each in (
            (200, 150, {1, 2}, {1}),
            (10, 64, {4}, {25, 26}),
            (10, 500, {1}, {50}),
        ):
            goals = self.assigned(members, partitions)
            self.assertEqual({sum(place in goal for goal in goals) for place in places("t", partitions)}, readers)
            self.assertEqual({len(goal) for goal in goals}, each)

    def test_all_read_all_in_a_small_group(self) -> None:
        """If this failed, workers would stand idle while one batch in another one's partition has all the jobs."""
        for members, partitions in ((3, 3), (6, 3), (2, 6), (16, 16)):
            self.assertEqual(set(self.assigned(members, partitions)), {frozenset(places("t", partitions))})

    def assigned(self, members: int, partitions: int) -> list[frozenset[TopicIdPartition]]:
        task = ShareAssignment(1, {"t": places("t", partitions)}, {str(n): frozenset("t") for n in range(members)})
        return list(task.run().values())
