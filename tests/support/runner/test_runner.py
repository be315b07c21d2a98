"""The runner selects, orders and counts tests correctly."""

from pathlib import Path

from twisted.trial.runner import TestLoader
from twisted.trial.unittest import SynchronousTestCase

from tests.support import tools
from tests.support.runner.batches import Batch, Cost, batches_of
from tests.support.runner.execution import Result, ResultFolder, count_tests
from tests.support.runner.schedule import next_batch, part_of
from tests.support.tiers import DeclaredModule, InvalidDeclaration, in_tier, load_tier, tests_in

TIER = "quick"


def module(name, tier="gate", more=""):
    return DeclaredModule.parse(f"tests.{name}", f'TIER = "{tier}"\n{more}')


def batch(name, wall_s=10, cpu_s=10, waiting_s=10, needs=()):
    return Batch("gate", name, (module(name, more=f"NEEDS = {needs}"),), Cost(wall_s, cpu_s, waiting_s))


class DeclarationTests(SynchronousTestCase):
    def test_a_module_needs_a_known_tier(self):
        """If this failed, a test could be in no tier, and nobody would run it."""
        for source in ("", 'TIER = "slow"', 'TIER = "quick"\n@in_tier("nightly")'):
            self.assertRaises(InvalidDeclaration, DeclaredModule.parse, "tests.test_a", source)

    def test_no_spelling_of_a_declaration_is_ignored(self):
        """If this failed, a test would run in no tier, or without its programs."""
        parsed = module("test_a", more="NEEDS = (\n    'java',  # (for Kafka)\n)\n@tiers.in_tier('full')")
        self.assertEqual((parsed.needs, parsed.tiers), (("java",), {"gate", "full"}))
        for extra in ('NEEDS = ("git")', 'ALSO_TESTS = ["raft"]', "NEEDS = PROGRAMS", "@in_tier(SLOW)"):
            self.assertRaises(InvalidDeclaration, module, "test_a", more=extra)

    def test_subjects(self):
        """If this failed, `make test P=...` would leave out tests of its subject, or run others."""
        copies = module("system.copies.test_a", more='ALSO_TESTS = (\n    "backup",\n    "broker/mirrors",\n)')
        for subject in ("system", "tests/system/copies/test_a.py", "nebula/backup/", "tests.broker.mirrors", "tests"):
            self.assertTrue(copies.is_about(subject), subject)
        for subject in ("sys", "copies", "broker/tiers", "system/copies/test_b"):
            self.assertFalse(copies.is_about(subject), subject)

    def test_the_nearest_declaration_decides(self):
        """If this failed, a test would run in a wrong tier, or in one that its module does not announce."""
        gate, full = in_tier("gate"), in_tier("full")
        example = gate(type("Example", (SynchronousTestCase,), {"a": lambda _: None, "b": full(lambda _: None)}))
        this_module = module(__name__.removeprefix("tests."), "quick")
        self.assertEqual(
            [this_module.tier_of(each) for each in (self, example("a"), example("b"))], ["quick", "gate", "full"]
        )
        self.assertEqual(module("test_subclasses", "quick").tier_of(example("b")), "quick")

    def test_only_modules_of_the_tier_are_imported(self):
        """If this failed, the quick tier would need the gate's packages, or a broken import would go unnoticed."""
        self.assertEqual(list(load_tier([module("test_absent")], "quick")), [])
        (error,) = load_tier([module("test_absent")], "gate")
        self.assertIs(error.error[0], ModuleNotFoundError)

    def test_trial_loads_the_quick_tier_of_a_package(self):
        """If this failed, the README's command would run slow tests."""
        loaded = tests_in(TestLoader().loadByName(__package__, recurse=True))
        self.assertEqual({type(test).__module__ for test in loaded}, {__name__})

    def test_batches_have_one_tier(self):
        """If this failed, a module's slower tests would not run, or quick ones could use outside programs."""
        modules = module("a.test_b", "quick", 'NEEDS = ("java",)\n@in_tier("full")'), module("a.test_c", "quick")
        summary = {batch.key: (len(batch.modules), batch.needs) for batch in batches_of(modules)}
        self.assertEqual(summary, {("quick", "tests.a"): (2, set()), ("full", "tests.a.test_b"): (1, {"java"})})
        self.assertEqual(batches_of(modules, ["gate"]), [])

    def test_an_undeclared_program_fails(self):
        """If this failed, a module would pass only after another had installed its program."""
        self.patch(tools, "declared_needs", {"java"})
        self.assertRaisesRegex(AssertionError, '"kcat".*NEEDS', tools.need, "kcat")


class ScheduleTests(SynchronousTestCase):
    def test_deadlines_do_not_run_beside_simulations(self):
        """If this failed, a simulation could take the core that real nodes need to meet their deadlines."""
        short, long, nodes = batch("short", 5, 5, 0), batch("long", 9, 9, 0), batch("nodes", 99)
        self.assertIs(next_batch([nodes, short, long], [], 2), long)
        self.assertIs(next_batch([nodes, short], [long], 2), short)
        self.assertIsNone(next_batch([nodes], [long], 2))
        self.assertIs(next_batch([nodes], [], 2), nodes)

    def test_only_spare_time_admits_more_batches_than_cores(self):
        """If this failed, the machine would be overloaded, or idle while tests wait."""
        busy, idle = batch("busy", cpu_s=10), batch("idle", cpu_s=1)
        self.assertIsNone(next_batch([idle], [busy, busy], 2))
        self.assertIs(next_batch([busy, idle], [busy, idle], 2), idle)
        self.assertIsNone(next_batch([idle], [idle] * 3, 2))

    def test_browser_runs_apart_from_new_interfaces(self):
        """If this failed, a new network interface could abort the requests of a page under test."""
        pages, bridge = batch("pages", needs=("chromium",)), batch("bridge", needs=("ip",))
        pairs = (pages, bridge), (bridge, pages), (pages, pages), (bridge, bridge)
        self.assertEqual([next_batch([first], [other], 2) for first, other in pairs], [None, None, pages, bridge])

    def test_parts_hold_each_batch_once(self):
        """If this failed, a run in parts would omit tests, or one part would take much longer."""
        batches = [batch(name, wall_s) for name, wall_s in {"a": 1, "b": 9, "c": 4, "d": 4}.items()]
        self.assertEqual(["".join(batch.name for batch in part_of(batches, k, 2)) for k in (1, 2)], ["b", "cda"])


class ResultTests(SynchronousTestCase):
    def test_only_an_observed_success_counts(self):
        """If this failed, a skipped test, a crash or an empty batch would be reported as passing."""
        for output, status, counts in (
            ("PASSED (successes=3)", 0, (3, 0)),
            ("PASSED (skips=2, successes=3)", 0, (3, 2)),
            ("PASSED (successes=9)\nFAILED (failures=1, errors=1, successes=3)", 1, (3, 2)),
            ("PASSED (successes=3)\ntracebacks in the nodes", 1, (3, 1)),
            ("PASSED", 0, (0, 1)),
            ("", 9, (0, 1)),
        ):
            self.assertEqual(count_tests(output, status), counts, output)

    def test_a_resumed_run_omits_only_what_passed(self):
        """If this failed, `--resume` would report tests as passing that failed or never ran."""
        folder, (good, bad, new) = ResultFolder(Path(self.mktemp())), map(batch, ("good", "bad", "new"))
        folder.store(good, result := Result(2, 0, good.cost, "abc"))
        folder.store(bad, Result(2, 1, bad.cost, "abc"))
        larger = Batch(*good.key, good.modules + new.modules, good.cost)
        self.assertEqual(folder.passed([good, bad, new, larger]), {good: result})
        folder.forget([good])
        self.assertEqual(folder.passed([good]), {})
