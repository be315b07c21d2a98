"""The test tree mirrors the source, its declarations are valid, and each tier fits its time."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support import ROOT
from tests.support.runner.batches import batches_of, read_costs
from tests.support.tiers import declared_modules
from tests.support.tools import KNOWN_NEEDS

TIER = "full"  # CI runs it with the static checks

MAX_CPU_S = {"quick": 170, "gate": 2000}
"""Two cores for two minutes less the imports of trial's workers, and for what the other steps leave of CI's thirty."""


def packages(top):
    """The folders in a tree, in its `broker`, and in those folders of the broker that only gather others."""
    patterns = "*", "broker/*", "broker/health/*", "broker/security/*"
    paths = (path for pattern in patterns for path in (ROOT / top).glob(f"{pattern}/__init__.py"))
    return {str(path.parent.relative_to(ROOT / top)) for path in paths}


class DeclarationTests(SynchronousTestCase):
    def test_each_package_has_quick_tests(self):
        """If this failed, the README's command would pass whatever a package does."""
        folders = {batch.name.replace(".", "/") for batch in batches_of(declared_modules(), ["quick"])}
        folders |= {folder.rpartition("/")[0] for folder in folders}
        self.assertEqual({f"tests/{package}" for package in packages("nebula")} - folders, set())

    def test_each_folder_mirrors_the_source(self):
        """If this failed, a reader would not know where to look for the tests of a subject."""
        others = packages("tests") - packages("nebula") - {path.stem for path in (ROOT / "nebula").glob("*.py")}
        self.assertEqual(others, {"support", "system"})

    def test_needs_and_subjects_exist(self):
        """If this failed, a mistyped program would not be installed, or a subject would lack a module."""
        for module in declared_modules():
            self.assertLessEqual(set(module.needs), KNOWN_NEEDS if module.tiers != {"quick"} else set(), module.name)
            for subject in module.also_tests:
                self.assertTrue((ROOT / "tests" / subject).is_dir(), f"{module.name}: {subject}")

    def test_each_batch_of_ci_has_a_cost(self):
        """If this failed, a tier's time would be unknown, and a simulation could run beside tests with deadlines."""
        unmeasured = {batch.key for batch in batches_of(declared_modules(), MAX_CPU_S)} - read_costs().keys()
        self.assertEqual(unmeasured, set(), "run `python -m tests --record --tier TIER NAME` for each")

    def test_each_tier_fits_its_time(self):
        """If this failed, the README's command or CI would take too long."""
        for tier, maximum in MAX_CPU_S.items():
            total = sum(batch.cost.cpu_s for batch in batches_of(declared_modules(), [tier]))
            self.assertLessEqual(total, maximum, f"make tests of the {tier} tier cheaper, or move some to the next")
