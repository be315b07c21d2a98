"""The import paths of earlier releases."""

from importlib import import_module
from importlib.util import find_spec

from twisted.trial.unittest import SynchronousTestCase

from nebula.compat.modules import MOVED
from nebula.supervisor import entry

TIER = "quick"


class MovedModuleTests(SynchronousTestCase):
    def test_each_former_module_has_its_names(self):
        """If this failed, a program or a running supervisor of an earlier release would fail after an upgrade."""
        for name in MOVED:
            self.assertTrue([each for each in vars(import_module(f"nebula.{name}")) if each[0] != "_"], name)
        self.assertIs(import_module("nebula.workers.entry").run, entry.run)
        self.flushWarnings()

    def test_other_modules_are_not_found(self):
        """If this failed, Nebula would interfere with the imports of other packages."""
        for name in ("moved", "json.workers", "nebula.workers.other"):
            self.assertIsNone(find_spec(name))
