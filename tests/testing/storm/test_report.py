"""The report of a storm."""

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.history.judge import RULES, Violation
from nebula.testing.storm.outcome import Outcome
from nebula.testing.storm.plan import Plan
from nebula.testing.storm.report import MEANINGS, lines, summary
from nebula.testing.storm.series import line, summary_lines

TIER = "quick"


class ReportTests(SynchronousTestCase):
    """One storm, and a series of them."""

    def outcome(self, *violations: Violation) -> Outcome:
        return Outcome(
            Plan(seed=7),
            "/nowhere",
            list(violations),
            written=2000,
            checked=1500,
            faults=Counter({"kill": 2, "cut": 0}),
        )

    def test_nothing_was_broken(self) -> None:
        """If this failed, a good storm would look like a bad one."""
        first, *others = lines(self.outcome())
        self.assertEqual(first, "Storm 7: nothing was broken")
        self.assertIn("2,000 acknowledged", others[0])
        self.assertIn("  faults      kill 2", others)

    def test_each_rule_is_explained(self) -> None:
        """If this failed, a person would read the name of a rule, and not know what should have held."""
        for rule in (*RULES, *MEANINGS):
            *_, title, last_line = lines(self.outcome(Violation(rule, "t1-0", "w1:5 is not there")))
            self.assertRegex(title, rf"^{rule}, 1 times\. [A-Z].*\.$")
            self.assertEqual(last_line, "  t1-0: w1:5 is not there")

    def test_a_series(self) -> None:
        """If this failed, nobody would see which kind of fault breaks what."""
        rows = [summary(self.outcome()), summary(self.outcome(Violation("lost", "t1-0", "w1:5 is not there")))]
        self.assertIn("lost: 1  [kill:2]", line(rows[1]))
        total, _cpu, kill = summary_lines(rows)
        self.assertIn("2 storms: 4,000 records acknowledged, 3,000 checked, 1 storms with violations [7]", total)
        self.assertIn("4 times in    2 storms, 1 of them with violations", kill)
