"""The import paths of earlier releases."""

from importlib import import_module

from twisted.trial.unittest import SynchronousTestCase

from nebula.moved import MOVED, MovedModules
from nebula.supervisor import entry

TIER = "quick"


class MovedModuleTests(SynchronousTestCase):
    def test_each_former_module_has_its_names(self):
        """If this failed, a program or a running supervisor of an earlier release would fail after an upgrade."""
        for name in MOVED:
            self.assertTrue([each for each in vars(import_module(f"nebula.{name}")) if each[0] != "_"], name)
        self.assertIs(import_module("nebula.workers.entry").run, entry.run)

    def test_other_modules_are_not_found(self):
        """If this failed, Nebula would interfere with the imports of other packages."""
        for name in ("other.workers.entry", "nebula.workers.other"):
            self.assertIsNone(MovedModules().find_spec(name))
