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
    def load(self, value, source="current"):
        """Execute the package's module once more, beside an extension that was compiled from `source`."""
        self.patch(builder, "source", lambda: "current")
        self.patch(builder, "unsupported", str)
        with (
            mock.patch.dict(os.environ, NEBULA_NATIVE=value, NEBULA_KERNEL=""),
            mock.patch("importlib.import_module", side_effect=[Mock(SOURCE=source) if source else ImportError()]),
        ):
            return runpy.run_path(native.__file__)["LANGUAGE"]

    def test_the_choice(self):
        """If this failed, an extension of another version would write the logs, or NEBULA_NATIVE would be ignored."""
        for arguments, language in (
            (("",), "C"),
            (("c",), "C"),
            (("py",), "Python"),
            (("", "old"), "Python"),
            (("", None), "Python"),
        ):
            self.assertEqual(self.load(*arguments), language, arguments)
        for arguments in (("c", "old"), ("c", None), ("rust",)):
            self.assertRaises(StartRefused, self.load, *arguments)
