"""The recorded outcomes of transactions and of a queue's tasks, and their checks."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.history.appends import RecordedAppends
from nebula.testing.history.copies import judge_copy
from nebula.testing.history.tasks import RecordedTasks
from nebula.testing.history.transactions import RecordedTransactions

TIER = "quick"

Places = list[tuple[bytes, int]]
NONE: Places = []
PART: Places = [(b"t", 0), (b"t", 2)]
WHOLE: Places = [(b"t", 2), (b"t", 0), (b"t", 0)]
DOUBLED: Places = [*WHOLE, (b"t", 2)]


class TransactionTests(SynchronousTestCase):
    """One transaction with two records in partition 0 and one in partition 2."""

    def check(self, transactions: RecordedTransactions, *allowed: Places) -> None:
        for found in (NONE, PART, WHOLE, DOUBLED):
            rules = [finding.rule for finding in transactions.judge(found)]
            self.assertEqual(rules, [] if found in allowed else ["torn"], found)

    def test_each_is_there_as_a_whole_or_not_at_all(self) -> None:
        """If this failed, half a transaction could be there, or one that was aborted."""
        transactions = RecordedTransactions()
        transactions.begins(b"t", [0, 2, 0])
        self.check(transactions, NONE)
        transactions.commits(b"t")
        self.check(transactions, NONE, WHOLE)
        transactions.ended(b"t", committed=True)
        self.check(transactions, WHOLE)
        transactions.ended(b"t", committed=False)
        self.check(transactions, NONE)

    def test_readers_get_nothing_else(self) -> None:
        """If this failed, a reader could get records of a transaction that was aborted later."""
        transactions = RecordedTransactions()
        transactions.begins(b"t", [0, 2, 0])
        self.assertEqual([finding.rule for finding in transactions.judge(NONE, seen=[b"t"])], ["torn"])
        transactions.ended(b"t", committed=True)
        self.assertEqual(transactions.judge(WHOLE, seen=[b"t"]), [])

    def test_each_ends(self) -> None:
        """If this failed, a transaction could stay open indefinitely, and readers would wait behind it."""
        (wrong,) = RecordedTransactions().judge(NONE, still_open=["t is Ongoing"])
        self.assertEqual((wrong.rule, wrong.what), ("left open", "t is Ongoing"))

    def test_records_of_no_transaction(self) -> None:
        """If this failed, records could be there that no transaction wrote."""
        (wrong,) = RecordedTransactions().judge([(b"x", 0)])
        self.assertIn("x is no transaction", wrong.what)

    def test_the_right_number_of_records_is_not_enough(self) -> None:
        """If this failed, a duplicate in one partition would make up for a loss in another."""
        transactions = RecordedTransactions()
        transactions.begins(b"aborted", [0])
        transactions.begins(b"t", [0, 2, 2])
        transactions.ended(b"t", committed=True)
        self.check(transactions)


class TaskTests(SynchronousTestCase):
    """A queue with the tasks a, b and c."""

    def setUp(self) -> None:
        self.tasks = RecordedTasks()
        self.tasks.sent([b"a", b"b", b"c"])
        self.tasks.stored([b"a", b"b", b"c"])

    def rules(self, lag: int = 0) -> list[str]:
        return [finding.rule for finding in self.tasks.judge({0: 0, 1: lag})]

    def test_each_is_done(self) -> None:
        """If this failed, a queue could lose a task that its writer was told is stored."""
        self.tasks.accepted([b"a", b"b"])
        self.assertTrue(self.tasks.open)
        self.assertEqual(self.rules(), ["left undone"])
        self.tasks.unanswered([b"c"])
        self.assertFalse(self.tasks.open)
        self.assertEqual(self.rules(), [])

    def test_no_accepted_task_is_redelivered(self) -> None:
        """If this failed, a queue could give out again what was accepted."""
        self.tasks.accepted([b"a", b"b"])
        self.tasks.unanswered([b"c", b"b"])
        self.tasks.given([b"b"])  # by a worker that had it before another one accepted it
        self.tasks.given([b"c"], last=True)
        self.assertEqual(self.rules(), [])
        self.tasks.given([b"c", b"b"], last=True)
        self.assertEqual(self.rules(), ["done again"])

    def test_none_is_held_for_ever(self) -> None:
        """If this failed, a queue could keep a record for a worker that is gone, and nobody would get it."""
        self.tasks.accepted([b"a", b"b"])
        self.tasks.unanswered([b"c"])
        (wrong,) = self.tasks.judge({0: 0, 1: 2})
        self.assertEqual((wrong.rule, "partition 1 has a lag of 2" in wrong.what), ("held for ever", True))
        self.assertEqual(self.rules(lag=-1), ["held for ever"])

    def test_work_that_may_still_come(self) -> None:
        """If this failed, workers would go home while a writer waits for a response, and its task would stay."""
        self.tasks.accepted([b"a", b"b", b"c"])
        self.assertFalse(self.tasks.open)
        self.tasks.sent([b"d", b"e"])
        self.tasks.stored([b"d"])
        self.tasks.accepted([b"d"])
        self.assertTrue(self.tasks.open)
        self.tasks.given_up([b"e"])
        self.assertFalse(self.tasks.open)
        self.assertEqual(self.rules(), [])


class CopyTests(SynchronousTestCase):
    """An exactly-once copy of a topic."""

    def test_equal_topics(self) -> None:
        """If this failed, a correct copy would be blamed for the order of its partitions,
        or for a duplicate in its source."""
        self.assertEqual(judge_copy("copy", [b"a", b"b", b"b"], [b"b", b"a", b"b"]), [])

    def test_missing_and_surplus_records(self) -> None:
        """If this failed, a copy could lose one record and repeat another unnoticed."""
        findings = judge_copy("copy", [b"a", b"b"], [b"b", b"b", b"c"])
        self.assertEqual({(finding.rule, finding.where) for finding in findings}, {("not exactly once", "copy")})
        self.assertEqual(
            [finding.what for finding in findings], ["1 records are missing: a", "2 records are surplus: b, c"]
        )


class AppendTests(SynchronousTestCase):
    def rules(self, conditions, outcomes, stored):
        """Judge two calls. An outcome is a place and whether it is a duplicate, "conflict", or None if unknown."""
        appends = RecordedAppends("t")
        calls = [appends.begin("k", **each) for each in conditions]
        for call, outcome in zip(calls, outcomes, strict=True):
            if outcome == "conflict":
                appends.conflicted(call)
            elif outcome is not None:
                appends.succeeded(call, *outcome)
        return [each.rule for each in appends.judge((place, calls[number].name) for place, number in stored.items())]

    def test_ids(self) -> None:
        """If this failed, an ID could be stored twice or lost, or a sender be misinformed, without a violation."""
        here, there = (0, 0), (1, 0)
        for outcomes, stored, expected in [
            ([(here, False), (here, True)], {here: 0}, []),
            ([None, (here, True)], {here: 0}, []),
            ([None, None], {}, []),
            ([(here, False), (there, False)], {here: 0, there: 1}, ["ID twice"]),
            ([None, None], {here: 0, there: 0}, ["ID twice"]),
            ([(here, False), None], {}, ["wrong result"]),
            ([None, (here, True)], {}, ["wrong result"]),
            ([(here, True), None], {here: 0}, ["wrong result"]),
            ([(here, False), (there, True)], {here: 0}, ["wrong result"]),
        ]:
            self.assertEqual(self.rules([{"record_id": "a"}] * 2, outcomes, stored), expected, (outcomes, stored))

    def test_versions(self) -> None:
        """If this failed, a version could have two winners, or a conflict store its record, without a violation."""
        here, there = (0, 0), (1, 0)
        for after, outcomes, stored, expected in [
            ("", [(here, False), "conflict"], {here: 0}, []),
            ("call-0", [(here, False), (there, False)], {here: 0, there: 1}, []),
            ("", [(here, False), None], {here: 0, there: 1}, ["two winners"]),
            ("", [None, "conflict"], {here: 1}, ["wrong result"]),
        ]:
            self.assertEqual(self.rules([{"after": ""}, {"after": after}], outcomes, stored), expected, outcomes)
