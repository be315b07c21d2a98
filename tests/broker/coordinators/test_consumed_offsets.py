"""Combining the consumed offsets that the coordinators report."""

from itertools import permutations

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.coordinators.consumed_offsets import ConsumedOffsets
from nebula.cluster.cleaning import NeededOffsets
from nebula.model import TopicPartition

TIER = "quick"

PLACE = TopicPartition("t", 0)
QUESTION = [(1, ["t"]), (9, ["t"])]


class ConsumedTests(SynchronousTestCase):
    """One round's knowledge."""

    def test_known_when_every_partition_was_answered_for(self) -> None:
        """Broken: a round deletes what the groups of a coordinator that is down have not consumed."""
        consumed = ConsumedOffsets(3, QUESTION)
        consumed.add({"covered": [0, 2], "rows": [(9, "t", 0, 5, 5)]})
        self.assertEqual(consumed.needs(9, PLACE), NeededOffsets(False))
        consumed.add({"covered": [1], "rows": []})
        self.assertEqual(consumed.needs(9, PLACE), NeededOffsets(True, 5, 5))
        self.assertEqual(consumed.needs(9, TopicPartition("t", 1)), NeededOffsets(True))
        self.assertEqual(ConsumedOffsets(0, QUESTION).needs(9, PLACE), NeededOffsets(True))

    def test_the_smallest_counts(self) -> None:
        """Broken: the group that is furthest along speaks for the others."""
        consumed = ConsumedOffsets(1, QUESTION)
        consumed.add({"covered": [0], "rows": [(9, "t", 0, None, 3), (1, "t", 0, 8, 8)]})
        consumed.add({"covered": [0], "rows": [(9, "t", 0, 7, 7)]})
        self.assertEqual(consumed.needs(9, PLACE), NeededOffsets(True, 7, 3))
        self.assertEqual(consumed.needs(1, PLACE), NeededOffsets(True, 8, 8))

    def test_what_was_not_asked_is_not_known(self) -> None:
        """If this failed, a node that begins to lead a partition while it waits for answers would delete records that
        groups still need."""
        consumed = ConsumedOffsets(1, [(9, ["t"])])
        consumed.add({"covered": [0], "rows": []})
        self.assertEqual(consumed.needs(9, PLACE), NeededOffsets(True))
        self.assertEqual(consumed.needs(9, TopicPartition("other", 0)), NeededOffsets(False))
        self.assertEqual(consumed.needs(1, PLACE), NeededOffsets(False))

    def test_the_order_of_responses_does_not_matter(self) -> None:
        """If this failed, one coordinator's response would replace the lower offsets of another."""
        for rows in permutations([(0, 0), (5, 4), (None, 2)]):
            consumed = ConsumedOffsets(1, QUESTION, states=2)
            for covered, row in zip((0, -1, -2), rows, strict=True):
                self.assertFalse(consumed.needs(9, PLACE).known)
                consumed.add({"covered": [covered], "rows": [(9, "t", 0, *row)]})
            self.assertEqual(consumed.needs(9, PLACE), NeededOffsets(True, 0, 0))
