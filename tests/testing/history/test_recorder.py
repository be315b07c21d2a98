"""A run's calls become evidence: one call precedes another only if it ended before the other began."""

import doctest

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import history as package
from nebula.testing.history.evidence import KnownRecord
from nebula.testing.history.recorder import History

TIER = "quick"


class RecorderTests(SynchronousTestCase):
    """Runs in which one thing went wrong, as their clients tell it."""

    def setUp(self) -> None:
        self.history = History(lambda: 1.5)
        self.topic = self.history.topic("t")
        self.writer = self.history.writer("a")

    def write(self, count: int, start: int = 0) -> None:
        for offset in range(start, start + count):
            self.writer.stored(self.writer.send(self.topic), 0, offset)

    def rules(self) -> list[str]:
        return [violation.rule for violation in self.history.judge()]

    def records(self, first: int, last: int) -> list[KnownRecord]:
        return [KnownRecord(offset, "a", offset) for offset in range(first, last)]

    def test_the_example(self) -> None:
        """If this failed, the package's introduction would show something that does not work."""
        self.assertEqual(doctest.testmod(package).failed, 0)

    def test_a_correct_run(self) -> None:
        """If this failed, a correct run would report violations."""
        self.write(4)
        reader, group = self.topic.reader("r", 0, 0), self.topic.group("g")
        member = group.reader("m", 0)
        for offset in range(4):
            reader.got(offset, "a", offset)
            member.got(offset, "a", offset)
        reader.finished()
        group.committed("m", 0, 4)
        self.topic.read_back(0, 0, 4, self.records(0, 4))
        self.assertEqual(self.rules(), [])

    def test_a_first_commit_behind_retention(self) -> None:
        """If this failed, a group would be pitied that commits for the first time when its record is gone,
        or none would be."""
        self.topic.retained = True
        self.write(4)
        for name, offsets in (("late", (-1, 2)), ("early", (1, 2))):
            group = self.topic.group(name)
            member = group.reader("m", 0)
            for offset in range(2):
                member.got(offset, "a", offset)
            for offset in offsets:
                group.fetched("m", 0, offset)
        self.topic.group("unanswered").fetched("m", 0, 0)
        self.topic.group("unanswered").fetched("m", 0, 1)
        self.topic.group("unanswered").commits(0, 3)
        self.topic.read_back(0, 3, 4, self.records(3, 4))
        self.assertEqual([finding.what.split()[1] for finding in self.history.judge()], ["early"])

    def test_a_finding_names_the_client_time_and_place(self) -> None:
        """If this failed, nobody could find the moment of a fault in the logs of its run."""
        self.write(1)
        self.topic.read_back(0, 0, 1, [])
        (violation,) = self.history.judge()
        self.assertEqual((violation.rule, violation.where, violation.offset), ("lost", "t-0", 0))
        self.assertEqual(violation.what, "a:0 was acknowledged at offset 0 at 1.500 s and is not there")

    def test_an_unknown_outcome(self) -> None:
        """If this failed, a timeout would count as a loss or as a refusal."""
        for _ in range(2):
            self.writer.send(self.topic)
        self.topic.read_back(0, 0, 1, [KnownRecord(0, "a", 1)])
        self.assertEqual(self.rules(), [])
        self.writer.refused(1)
        self.assertEqual(self.rules(), ["refused and stored"])

    def test_an_unknown_tombstone(self) -> None:
        """If this failed, a tombstone whose response was lost would make a loss of the record that it deleted."""
        self.topic.compacted = True
        self.writer.stored(self.writer.send(self.topic, b"k"), 0, 0)
        tombstone = self.writer.send(self.topic, b"k", tombstone=True)
        self.topic.read_back(0, 0, 2, [])
        self.assertEqual(self.rules(), [])
        self.writer.refused(tombstone)
        self.assertEqual(self.rules(), ["lost"])

    def test_a_topic_that_is_made_again(self) -> None:
        """If this failed, the records of a deleted topic would be missed in the new one of the same name."""
        self.write(3)
        self.topic.end()
        late = self.topic.reader("r", 0)
        self.topic = self.history.topic("t")
        self.write(1)
        late.got(0, "a", 3)
        self.topic.read_back(0, 0, 1, [KnownRecord(0, "a", 3)])
        self.assertEqual(self.rules(), [])

    def test_a_deletion_that_is_undone(self) -> None:
        """If this failed, deleted records could be back after a fail-over."""
        self.write(3)
        self.topic.trim(0, 2)
        self.topic.trimmed(0, 2)
        observer = self.topic.observer("o", 0)
        observer.ask()
        observer.starts(1)
        self.topic.reader("r", 0).got(1, "a", 1)
        self.topic.read_back(0, 0, 3, self.records(0, 3))
        self.assertEqual(self.rules(), ["read again", "went back", "went back"])

    def test_an_old_end(self) -> None:
        """If this failed, a deposed leader could tell a client that acknowledged records are not there yet."""
        self.write(3)
        observer = self.topic.observer("o", 0)
        observer.high_watermark(2)  # of a follower, which may lag
        observer.ask()
        observer.ends(2)
        self.topic.read_back(0, 0, 3, self.records(0, 3))
        self.assertEqual(self.rules(), ["went back"])

    def test_a_group_whose_offset_goes_back(self) -> None:
        """If this failed, a coordinator's fail-over could make a group read everything again."""
        self.write(4)
        group = self.topic.group("g")
        member = group.reader("m1", 0)
        for offset in range(3):
            member.got(offset, "a", offset)
        group.committed("m1", 0, 3)
        group.ask("m2", 0)
        group.fetched("m2", 0, 1)
        group.reader("m2", 0).got(1, "a", 1)
        self.assertEqual(self.rules(), ["read again", "went back"])

    def test_a_group_that_is_set_back(self) -> None:
        """If this failed, a reset by hand would count as a fault, and what happened before it would be forgotten."""
        self.write(4)
        group = self.topic.group("g")
        group.committed("m", 0, 4)
        self.assertEqual(self.rules(), ["missed"])
        group.reset(0, 1)
        member = group.reader("m", 0)
        member.got(1, "a", 1)
        group.ask("m", 0)
        group.committed("m", 0, 2)
        self.assertEqual(self.rules(), ["missed"])

    def test_nothing_counts_after_the_deletion_of_a_topic(self) -> None:
        """If this failed, responses about a new topic would be violations of the old one."""
        self.write(2)
        observer, group = self.topic.observer("o", 0), self.topic.group("g")
        observer.ask()
        self.topic.end()
        self.write(1)
        observer.ends(0)
        group.committed("m", 0, 2)
        self.assertEqual(self.rules(), [])

    def test_a_reader_misses_its_first_and_last_record(self) -> None:
        """If this failed, only gaps between two records would be found."""
        self.write(3)
        reader = self.topic.reader("r", 0, 0)
        reader.got(1, "a", 1)
        reader.finished()
        self.topic.reader("at the end", 0, 3).finished()
        self.assertEqual(
            [(finding.rule, finding.offset) for finding in self.history.judge()], [("skipped", 0), ("unseen", 2)]
        )

    def test_late_responses_lower_no_bound(self) -> None:
        """If this failed, responses that threads record out of order would hide a violation, or invent one."""
        numbers = [self.writer.send(self.topic) for _ in range(3)]
        for number in reversed(numbers):
            self.writer.stored(number, 0, number)
            self.topic.trim(0, number)
            self.topic.trimmed(0, number)
        self.topic.read_back(0, 1, 2, self.records(1, 3))
        self.assertEqual(self.rules(), ["went back", "went back"])

    def test_an_acknowledged_tombstone_excuses_no_later_loss(self) -> None:
        """If this failed, a key that was deleted once could lose its newest record unnoticed."""
        self.topic.compacted = True
        for offset, (key, tombstone) in enumerate(((None, False), (b"k", True), (b"k", False))):
            self.writer.stored(self.writer.send(self.topic, key, tombstone=tombstone), 0, offset)
        self.writer.send(self.topic, b"k")
        self.topic.read_back(0, 0, 3, [])
        self.assertEqual([(finding.rule, finding.offset) for finding in self.history.judge()], [("lost", 2)])

    def test_retention_may_follow_a_reset_or_an_unanswered_commit(self) -> None:
        """If this failed, retention would be blamed for records that a group has given up."""
        self.topic.retained = True
        groups = {name: self.topic.group(name) for name in ("reset", "unanswered", "behind")}
        for group in groups.values():
            group.reset(0, 1)
        groups["reset"].reset(0, 3)
        for offset in (3, 2):
            groups["unanswered"].commits(0, offset)
        self.topic.read_back(0, 3, 3, [])
        self.assertEqual([finding.what.split()[1] for finding in self.history.judge()], ["behind"])

    def test_every_topic_and_partition_is_checked(self) -> None:
        """If this failed, a loss outside the first partition, or in a topic that was deleted later, would pass."""
        for topic in (self.topic, self.history.topic("u")):
            for partition in range(2):
                self.writer.stored(self.writer.send(topic), partition, 0)
                topic.read_back(partition, 0, 1, [])
        self.topic.end()
        self.assertEqual([finding.where for finding in self.history.judge()], ["t-0", "t-1", "u-0", "u-1"])
