"""Invalid histories, the checker's verdict on each, and the nearest valid ones.
`stories.py` explains their notation."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.history.evidence import GroupReads, KnownRecord, PartitionHistory, Writer
from nebula.testing.history.judge import RULES, judge
from tests.testing.history.stories import verdict

TIER = "quick"


class JudgeTests(SynchronousTestCase):
    """Several bad histories for each rule, and the nearest good ones."""

    def check(self, text: str) -> None:
        """Each line has the rules that a history breaks, and the history."""
        for line in filter(None, map(str.strip, text.splitlines())):
            rules, _, story = line.partition("|")
            expected = [] if rules.strip() == "well" else rules.strip().split(", ")
            self.assertEqual(expected, [finding.rule for finding in verdict(story)], line)

    def test_lost(self) -> None:
        """If this failed, acknowledged records could vanish: from the end, from the middle, or all of them."""
        self.check("""
            well                | told a0 b0 a1     | log a0 b0 a1
            lost                | told a0 a1 a2     | log a0 a1 -
            lost                | told a0 a1 a2     | log a0 - a2
            lost, lost          | told a0 b0        | log
            lost                | told a0 a1        | log a0 b0
            well                | told a0 a1        | log @1 a1        | retained
            well                | told a0 a1 a2 a3  | log @2 a2 a3     | trimmed 2
            well                | told a0 a1
        """)

    def test_renumbered(self) -> None:
        """If this failed, an offset that was given out could belong to another record."""
        self.check("""
            renumbered          | told a0 a1        | log a0 - a1
            renumbered, renumbered | told a0 a1     | log - a0 a1
            renumbered          | told b0 b1        | log b0 - b1 b1
            well                | told b0 @3 b1     | log b0 b1 - b1
            well                | told @3 b1        | r1 b0 b1  | log @4 a1   | trimmed 4
        """)

    def test_doubled(self) -> None:
        """If this failed, an idempotent producer's records could be stored twice,
        one of them perhaps before a deletion."""
        self.check("""
            doubled, doubled    | log a0 a1 a0 a1
            doubled             | told a0           | log a0 - - a0
            doubled             | r1 a0 a1          | log @2 a1 a2     | trimmed 2
            well                | log b0 b1 b0 b1
        """)

    def test_doubled_in_another_epoch(self) -> None:
        """If this failed, the judge would blame the broker for what a client sends again as something new."""
        log = [KnownRecord(0, "a", 0), KnownRecord(1, "a", 0, epoch=1), KnownRecord(2, "a", 0, epoch=1)]
        findings = judge([PartitionHistory("t", 0, log)], {"a": Writer("a", sent=["t"])})
        self.assertEqual([(finding.rule, finding.offset) for finding in findings], [("doubled", 2)])

    def test_a_group_without_offsets(self) -> None:
        """If this failed, the judge would blame retention for records that no group had a right to."""
        log = [KnownRecord(5, "a", 0)]
        for committed, late, asked, rules in (
            (-1, False, -1, []),
            (3, True, -1, []),
            (3, False, 5, []),
            (3, False, 4, ["missed"]),
            (3, False, -1, ["missed"]),
        ):
            group = GroupReads("g", committed, set(range(5)), late=late, asked=asked)
            findings = judge(
                [PartitionHistory("t", 0, log, start=5, retained=True, groups=[group])], {"a": Writer("a", sent=["t"])}
            )
            self.assertEqual([finding.rule for finding in findings], rules)

    def test_reordered(self) -> None:
        """If this failed, a producer's records could lie in another order than it sent them."""
        self.check("""
            reordered           | log a1 a0
            reordered           | log b0 b2 b0 b1
            reordered           | r1 a0 a2          | log @2 a1        | trimmed 2
            reordered           | told a1 a0
            well                | log a5 b0 a7 b1
            well                | log c1 c0 c1
            well                | log @1 b1 b0 b1   | trimmed 1
            well                | r1 a0             | log @1 b1 b0 b1 | trimmed 1
            reordered           | log @1 b1 b0      | trimmed 1
            reordered           | log b1 b0 b1
            well                | log - b1=k b0=k   | compacted
            reordered           | log - a1=k a0=k   | compacted
        """)

    def test_never_sent(self) -> None:
        """If this failed, records could come from nowhere, or from another topic."""
        self.check("""
            never sent          | log n0
            never sent          | log a0 x1
            never sent          | log a10
            never sent          | r1 a0 x1          | log @2           | trimmed 2
            well                | log a9
        """)

    def test_refused(self) -> None:
        """If this failed, a record could be there whose producer was told that it is not,
        and has perhaps sent another one."""
        self.check("""
            refused and stored  | refused a1        | told a0          | log a0 a1
            refused and stored  | refused a1        | r1 a0 a1
            well                | refused a1        | told a0          | log a0 a2
        """)

    def test_deleted_unasked(self) -> None:
        """If this failed, a log could begin behind records that nobody wanted deleted."""
        self.check("""
            deleted unasked     | told @2 a2        | log @2 a2        | trimmed 1
            deleted unasked     | told a0 a1        | log @2
            well                | told @2 a2        | log @2 a2        | trimmed 1 | retained
        """)

    def test_compacted(self) -> None:
        """If this failed, compaction could take the newest record of a key,
        or would not be allowed to take the others."""
        self.check("""
            well                | told a0=k a1=j a2=k  | log - a1=j a2=k   | compacted
            lost                | told a0=k a1=j a2=k  | log a0=k a1=j -   | compacted
            lost                | told a0=k a1=j a2=k  | log - a1=j a2=k
            lost                | told a0=k            | log               | compacted
            well                | told a0=k a1=k!      | log               | compacted
            well                | told a0=k            | log               | compacted | doubtful k
            lost                | told a0=k            | log               | compacted | doubtful j
            gone                | r1 a0=k              | log               | compacted
            well                | r1 a0=k a1=k a2=j    | log - a1=k a2=j   | compacted
        """)

    def test_skipped(self) -> None:
        """If this failed, a reader could pass over records or get them twice."""
        self.check("""
            skipped             | log a0 a1 - a2    | r1 a0 - - a2
            skipped             | log a0 a1 - a2    | r1 a0 a1 @1 a1 - a2
            skipped             | log a0 a1         | r1 @1 a1 @0 a0
            skipped             | told a0 a1 a2     | r1 a0 - a2
            well                | log a0 a1 - a2    | r1 @1 a1 - a2
            well                | told a0 a1 a2     | r1 a0 - a2       | trimmed 2
        """)

    def test_readers_of_replicas_that_are_compacted_further(self) -> None:
        """If this failed, a reader would have to get what compaction had removed at the leader of that moment."""
        self.check("""
            skipped, missed     | log a0=k a1=j a2=k a3=k | compacted | r1 a0=k - - a3=k | g has 4 a0 - - a3
            well                | log a0=k a1=k a2=k a3=k | compacted | r1 a0=k - - a3=k | g has 4 a0 - - a3
        """)

    def test_read_again(self) -> None:
        """If this failed, deleted records could come back, and a group could begin again before what
        it has committed."""
        self.check(
            """
            read again          | log @2 a2         | trimmed 2        | r1>2 @1 a1 a2
            well                | log @2 a2         | trimmed 2        | r1>2 @2 a2
        """
        )

    def test_unseen(self) -> None:
        """If this failed, records could be there that no reader ever gets."""
        self.check("""
            unseen              | log a0 a1 a2      | r1* a0 a1
            unseen              | log a0            | r1*
            well                | log a0 a1 a2      | r1 a0 a1
            well                | log a0 a1 a2      | r1* a0 a1 a2
        """)

    def test_changed(self) -> None:
        """If this failed, two readers could get two records at one offset."""
        self.check("""
            changed             | log a0 a1         | r1 a0 b1
            changed             | r1 a0 a1          | r2 a0 b1
            changed             | told a0 a1        | r1 a0 b1
            changed             | told a0 a1 @1 b1  | log @2           | trimmed 2
            well                | log a0 a1         | r1 a0 a1         | r2 @1 a1
        """)

    def test_gone(self) -> None:
        """If this failed, a reader could see what is not there later, though nobody deleted it."""
        self.check("""
            gone                | log a0 a1 - a2    | r1 a0 a1 b0 a2
            gone                | log a0            | r1 a0 a1
            well                | log @2 a2         | r1 a0 a1 a2      | trimmed 2
        """)

    def test_groups(self) -> None:
        """If this failed, a group could go past records that none of its members got,
        or retention delete them under it."""
        self.check("""
            missed              | log a0 a1 a2 a3   | g has 3 a0 - a2
            missed              | log a0 a1 a2 a3   | g has 1
            well                | log a0 a1 a2 a3   | g has 3 a0 a1 a2
            well                | log a0 a1 a2 a3   | g>2 has 3 @2 a2
            missed              | log @2 a2 a3      | retained | g has 1 a0
            well                | log @2 a2 a3      | retained | g has 2 a0 a1
            well                | log @2 a2 a3      | retained | trimmed 2 | g has 1 a0
        """)

    def test_went_back(self) -> None:
        """If this failed, one client or replica could see less than before."""
        self.check("""
            went back           | log               | end 3 5 4
            went back           | log               | start 2 0
            went back           | log               | watermark 0 7 7 6 8
            went back           | log               | commit 5 -1
            well                | log               | end 3 5 5        | end 4 6         | commit -1 0
        """)

    def test_every_rule_has_a_bad_history(self) -> None:
        """If this failed, a rule could be added that nothing shows to work."""
        text = Path(__file__).read_text()
        self.assertEqual([rule for rule in RULES if f"            {rule}" not in text], [])

    def test_boundaries_and_several_witnesses(self) -> None:
        """If this failed, a violation at a boundary, or beside a correct reader or group, would go unnoticed."""
        self.check("""
            lost                 | told a0 a1 a2 | log @1 - a2 | retained
            unseen               | log a0 a1 | r1 a0 | r2* a0
            skipped              | log a0 a1 a2 | r1 a0 a1 a2 | r2 a0 - a2
            well                 | told a0 a1 a2 | r1 a0 - a2 | retained
            reordered, reordered | log a2 a0 a1
            reordered            | log a1 b0 a0
            never sent           | log a-1
            missed               | log @1 a1 | retained | g has 0
            missed               | log a0 a1 | g has 2 a0 a1 | h>1 has 2
            went back            | log | end 1 2 | start 1 0
            well                 | told a0=k | log - a1=k | compacted
            well                 | told a0=k | log | r1 - a1=k! | compacted
            well                 | told b0=k b1=k | log - b1=k b0=k | compacted
            changed              | log a0 a1 | r1 a0 a2
        """)
