"""The progress of resends that each take some dead letters of one group, all of a group, or all."""

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.records.job_selection import ALL_JOBS, JobId, JobSelection
from nebula.records.letters import failure_of
from nebula.records.record import Record
from nebula.records.resends import ResendProgress

TIER = "quick"

SELECTIONS = (
    *(JobSelection(error=text) for text in ("HTTP", "404", "=é ~@1")),
    *(JobSelection.parse(None, error, key) for error in (None, "404") for key in ("k0", "k1")),
    *(JobSelection.parse(ids, None) for ids in (["t-0@1"], ["t-0@1", "t-0@2"])),
)


def letter_at(position, group, offset, error):
    facts = {"topic": "t", "partition": 0, "offset": offset, "group": group, "error": error}
    headers = [(f"dead.{name}", str(fact).encode()) for name, fact in facts.items()]
    return Record(position, 0, b"k%d" % (offset % 3), b"", headers)


class ProgressTests(SynchronousTestCase):
    def resend(self, group, limit=None, jobs=ALL_JOBS):
        """Send the selected letters; with `limit`, the resend is interrupted after so many."""

        def is_wanted(name, offset, error):
            return group in (None, name) and jobs.has(JobId("t", 0, offset), error, b"k%d" % (offset % 3))

        progress = ResendProgress(*self.commit, group, jobs)
        unread = list(enumerate(self.letters))[progress.start :]
        selected = [offset for offset, letter in unread if progress.select(letter_at(offset, *letter))]
        sent = selected[:limit]
        self.commit = progress.to_commit(len(self.letters) if sent == selected else sent[-1] + 1)
        self.assertEqual(sent, [offset for offset in self.left() if is_wanted(*self.letters[offset])][:limit])
        self.sent.update(sent)

    def left(self):
        return [index for index in range(len(self.letters)) if index not in self.sent]

    def test_each_letter_once_in_any_order_of_resends(self):
        """If this failed, a resend of some letters would skip or repeat others, or their count be wrong."""
        columns = ("a", "b", ""), range(4), ("HTTP 404", "HTTP 503", "é ~@1")
        for rng in map(random.Random, range(100)):
            self.letters, self.sent, self.commit = [], set(), (0, "")
            for _ in range(12):
                self.letters += [tuple(map(rng.choice, columns)) for _ in range(rng.randrange(5))]
                self.resend(rng.choice("ab"), rng.choice((1, 2, None)), rng.choice(SELECTIONS))
                self.resend(rng.choice(("a", "b", "", None)), rng.choice((1, 2, None)))
                progress = ResendProgress(*self.commit)
                later = [letter_at(index, *self.letters[index]) for index in range(progress.start, len(self.letters))]
                left = [each.offset for each in later if not progress.was_resent(each, failure_of(each.headers))]
                self.assertEqual(left, self.left())
            self.resend(None)
            self.assertEqual(self.commit, (len(self.letters), ""))

    def test_the_metadata_is_bounded(self):
        """If this failed, letters would be sent whose progress cannot be committed, and so be sent again."""
        self.letters, self.sent, self.commit = [("a", offset, "") for offset in range(301)], set(), (0, "")
        first, last = (JobSelection.parse([f"t-0@{offset + n}" for n in range(100)], None) for offset in (1, 101))
        self.assertTrue(ResendProgress(*self.commit, "a", first).has_space)
        self.resend("a", None, first)
        self.assertEqual(
            [ResendProgress(*self.commit, "a", each).has_space for each in (last, ALL_JOBS)], [False, True]
        )
        self.resend("a")
        self.assertEqual(self.commit, (301, ""))
