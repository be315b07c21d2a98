"""The demo's counts while its nodes fail."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.demo_counter import Count

TIER = "quick"


class CountTests(SynchronousTestCase):
    """What became of numbered records."""

    def counted(self, story: str) -> tuple[int, int, int]:
        """`a3` acknowledges 3, `r3` reads it."""
        count = Count()
        for word in story.split():
            (count.acknowledge if word[0] == "a" else count.read)(int(word[1:]))
        return count.acknowledged, count.lost, count.doubled

    def test_count(self) -> None:
        """Broken: the page says that nothing is lost or doubled when something is, or alarms people for nothing."""
        self.assertEqual(self.counted("a1 r1 r2 a2 a3 a4 r3 r4"), (4, 0, 0))
        self.assertEqual(self.counted("a1 a2 r3 a3"), (3, 2, 0))
        self.assertEqual(self.counted("r1 a2 r2"), (1, 0, 0), "a record without an answer may be there or not")
        self.assertEqual(self.counted("a1 r1 a3 r3 r2 r4"), (2, 0, 0), "it may also come late")
        self.assertEqual(self.counted("a1 r1 r1 a2 r2"), (2, 0, 1))
