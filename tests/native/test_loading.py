"""Which implementation a process uses, and why."""

import os
import runpy
from unittest import mock
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula import native
from nebula.model import StartRefused
from nebula.native import builder

TIER = "quick"


class LoadingTests(SynchronousTestCase):
    def load(self, variable, source="current"):
        """Execute the package's module once more, beside an extension that was compiled from `source`."""
        self.patch(builder, "source", lambda: "current")
        self.patch(builder, "unsupported", lambda: "")
        with (
            mock.patch.dict(os.environ, NEBULA_NATIVE=variable),
            mock.patch("importlib.import_module", side_effect=[Mock(SOURCE=source) if source else ImportError()]),
        ):
            return runpy.run_path(native.__file__)["LANGUAGE"]

    def test_the_variable_selects_the_implementation(self):
        """If this failed, NEBULA_NATIVE would be ignored."""
        self.assertEqual(self.load(""), "C")
        self.assertEqual(self.load("c"), "C")
        self.assertEqual(self.load("py"), "Python")
        self.assertRaises(StartRefused, self.load, "rust")

    def test_an_outdated_or_missing_extension_is_not_used(self):
        """If this failed, an extension of another version would write the logs."""
        for source in ("old", None):
            self.assertEqual(self.load("", source), "Python")
            self.assertRaises(StartRefused, self.load, "c", source)
