"""Who reads which partitions of a share group."""

from __future__ import annotations

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.groups.consumer.member import TopicIdPartition
from nebula.cluster.groups.share.group import ShareAssignment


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
        goals = ShareAssignment(1, {"t": places("t", 4)}, {str(n): frozenset("t") for n in range(10)}).run()
        readers = [sum(place in goal for goal in goals.values()) for place in places("t", 4)]
        self.assertEqual(sorted(readers), [2, 2, 3, 3])
        self.assertEqual({len(goal) for goal in goals.values()}, {1})
