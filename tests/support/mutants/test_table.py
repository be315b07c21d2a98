"""The table of mutants is in order. `tests.system.test_mutants` shows that each one is caught."""

import gc
import os
import re
from collections import Counter
from unittest.mock import patch

from twisted.internet.defer import fail
from twisted.trial.unittest import SynchronousTestCase

from tests.support import ROOT, tools
from tests.support.mutants.catchers import InvalidCatch, Model, Seeds, Test, TimedModel
from tests.support.mutants.mutation import edited
from tests.support.mutants.table import MUTANTS
from tests.support.simulator.kinds import WORLDS

TIER = "gate"


class TableTests(SynchronousTestCase):
    """Code moves on, and a mutant has to go along."""

    def test_each_breaks_a_line(self) -> None:
        """If this failed, a mutant would break nothing, because the code that it was to change is
        written otherwise now."""
        for mutant in MUTANTS:
            with mutant.alive():
                pass
        self.assertGreaterEqual(len(MUTANTS), 50)
        self.assertEqual([name for name, count in Counter(each.name for each in MUTANTS).items() if count > 1], [])

    def test_each_catcher_exists(self) -> None:
        """If this failed, a renamed test would be missed only by the full tier."""
        self.assertEqual(
            [str(catcher) for mutant in MUTANTS for catcher in mutant.caught_by if not catcher.cases()], []
        )

    def test_the_mutants_that_scenarios_name(self) -> None:
        """If this failed, the list of scenarios would say that a rule is tested by a mutant that there is not."""
        page = ROOT / "tests" / "scenarios.md"
        rows = [line for line in page.read_text().splitlines() if "mutant" in line and line.startswith("|")]
        names = {name for line in rows for name in re.findall(r'"([^"]+)"', line[line.index("mutant") :])}
        self.assertGreater(len(names), 5)
        self.assertEqual(names - {mutant.name for mutant in MUTANTS}, set())

    def test_a_broken_rule_is_noticed(self) -> None:
        """If this failed, tests and simulated worlds would hold whatever the product does."""
        for word in ("two votes in a term", "records count as durable when"):
            (mutant,) = (each for each in MUTANTS if word in each.name)
            self.assertNotEqual(mutant.caught_by[0].catch(mutant.alive), "", mutant.name)


class CatcherTests(SynchronousTestCase):
    """A mutant is caught only by a case that exists, runs, and passes without the mutant."""

    Example = None

    def catcher(self, body):
        """A catcher whose only test has this body."""
        self.patch(CatcherTests, "Example", type("Example", (SynchronousTestCase,), {"test_example": body}))
        return Test(f"{__name__.removeprefix('tests.')}.CatcherTests.Example")

    def test_unknown_names_are_refused(self):
        """If this failed, a test that was moved or renamed would count as catching its mutants."""
        names = "no.such_test", "raft.test_paper.NoSuchTests", "raft.test_paper.ElectionTests.test_none", "raft.script"
        for catcher in (*map(Test, names), Seeds("no such world"), Model("none"), TimedModel("none")):
            self.assertRaisesRegex(InvalidCatch, "does not exist", catcher.catch)

    def test_a_case_that_always_fails_is_refused(self):
        """If this failed, a broken test or world would catch every mutant."""
        self.enterContext(patch.dict(WORLDS, broken=lambda seed: 1 / 0))
        for catcher in (self.catcher(lambda test: test.fail("always")), Seeds("broken")):
            self.assertRaisesRegex(InvalidCatch, "fails without the mutant", catcher.catch)

    def test_a_skipped_test_is_refused(self):
        """If this failed, a test would count although its program is not installed."""
        self.enterContext(patch.dict(os.environ, PATH=""))
        self.patch(tools, "declared_needs", None)
        self.assertRaisesRegex(InvalidCatch, "did not run", self.catcher(lambda test: tools.need("kcat")).catch)

    def test_errors_of_an_earlier_case_do_not_count(self):
        """If this failed, an error that one mutant leaves behind would count as catching the next."""
        self.enterContext(patch.dict(WORLDS, leaking=lambda seed: fail(KeyError()).absent))
        self.assertRaises(InvalidCatch, Seeds("leaking").catch)
        self.assertEqual(self.catcher(lambda test: gc.collect()).catch(), "")

    def test_only_a_wrong_result_is_a_catch(self):
        """If this failed, a harmless mutant, or one that uses a renamed attribute, would count as caught."""
        catcher = self.catcher(lambda test: test.assertEqual(majority(3), 2))
        self.assertIn("1 != 2", catcher.catch(lambda: edited(majority, "+ 1", "+ 0")))
        self.assertEqual(catcher.catch(lambda: edited(majority, "+ 1", "+ 2 - 1")), "")
        self.assertRaisesRegex(InvalidCatch, "outdated", catcher.catch, lambda: edited(majority, "+ 1", "+ Test.old"))


def majority(voters):
    return voters // 2 + 1
