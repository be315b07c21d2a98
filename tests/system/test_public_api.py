"""The code offers exactly the public API that `docs/public-api.md` declares."""

import inspect
import pickle
import re
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from generators.public_api import MISSING, announced, exports, format_surface, offered
from nebula.client import NebulaClient
from nebula.exports import DEFINING_MODULES
from nebula.testing import Broker
from tests.support import ROOT

TIER = "full"  # CI runs it with the static checks

APPEARED = """These names are public, but docs/public-api.txt does not list them:

{}
If users are meant to rely on them, run `.venv/bin/python -m generators.public_api`, and commit the list.
Otherwise make them internal: begin the name with an underscore, or remove it from `__all__`."""
DISAPPEARED = """docs/public-api.txt lists these names, but the code no longer has them:

{}
If that is intended, delete them from the list by hand. If a release has had them, add the upgrade step to changes/."""


class SurfaceTests(SynchronousTestCase):
    def test_no_name_appears_unannounced(self) -> None:
        """If this failed, a name would become public by accident."""
        if names := offered() - announced():
            self.fail(APPEARED.format(format_surface(names)))

    def test_no_name_disappears(self) -> None:
        """If this failed, a program that uses a public name would break."""
        if names := announced() - offered():
            self.fail(DISAPPEARED.format(format_surface(names)))

    def test_a_changed_argument_is_noticed(self) -> None:
        """If this failed, the two tests above would pass although a method has changed."""
        before = offered()
        with mock.patch.object(NebulaClient, "flush", lambda self, seconds: None):
            after = offered()
        self.assertEqual(format_surface(after - before), "python nebula.client.NebulaClient.flush: seconds\n")
        self.assertEqual(format_surface(before - after), "python nebula.client.NebulaClient.flush: timeout\n")

    def test_signatures_can_be_read(self) -> None:
        """If this failed, `help` and `mock.create_autospec` would raise NameError for a public function."""
        for export in exports():
            for value in (export.value, *(vars(export.value).values() if inspect.isclass(export.value) else ())):
                if inspect.isfunction(value) and not value.__name__.startswith("_"):
                    inspect.signature(value)

    def test_declared_names_exist(self) -> None:
        """If this failed, the page would promise a name that cannot be imported."""
        self.assertEqual([f"{export.module}.{export.name}" for export in exports() if export.value is MISSING], [])

    def test_classes_report_a_public_module(self) -> None:
        """If this failed, pickles would name an internal module, whose file could then never move."""
        declared = {(export.module, export.name) for export in exports()}
        reported = {
            (export.value.__module__, export.value.__name__) for export in exports() if inspect.isclass(export.value)
        }
        self.assertEqual(reported - declared, set(), "use `exported_from` of nebula/exports.py")


class IntrospectionTests(SynchronousTestCase):
    def test_a_class_of_a_public_module_has_its_source(self) -> None:
        """If this failed, `NebulaClient??` in IPython would show no source, although no file could move in return."""
        declared = {(each.module, each.name) for each in exports()}
        self.assertEqual([cls for cls, module in DEFINING_MODULES.items() if (module, cls.__name__) in declared], [])
        for cls in (NebulaClient, Broker):
            self.assertIn(f"class {cls.__name__}(", inspect.getsource(cls))

    def test_classes_are_pickled_by_name(self) -> None:
        """If this failed, a class would report a module that does not have it."""
        for cls in (each.value for each in exports() if inspect.isclass(each.value)):
            self.assertIs(pickle.loads(pickle.dumps(cls)), cls)


class OwnUseTests(SynchronousTestCase):
    def test_the_manual_imports_only_public_names(self) -> None:
        """If this failed, a reader would copy an import that the next release may break."""
        declared = {(export.module, export.name) for export in exports()}
        internal = [
            f"{path.relative_to(ROOT)}: {module}.{name}"
            for pattern in ("README.md", "docs/*.md", "examples/**/*.py", "examples/**/*.tac")
            for path in sorted(ROOT.glob(pattern))
            if path.name != "learning.md"  # its subject is the internals
            for module, names in re.findall(r"from (nebula\S*) import (\w+(?:, \w+)*)", path.read_text())
            for name in names.split(", ")
            if (module, name) not in declared
        ]
        self.assertEqual(internal, [], "import a public name, or declare this one in docs/public-api.md")
