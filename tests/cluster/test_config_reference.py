"""The reference page of configs matches the code."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.config_reference import page
from nebula.cluster.configs import DEFINITIONS
from tests.support import ROOT

TIER = "quick"

PAGE = ROOT / "docs" / "configs.md"


class ReferenceTests(SynchronousTestCase):
    """docs/configs.md."""

    def test_page_is_the_code_s(self) -> None:
        """If this failed, users would read of defaults and bounds that are not those in force: generate it again."""
        self.assertEqual(PAGE.read_text(), page())

    def test_every_config_is_explained(self) -> None:
        """If this failed, a config would be accepted and nobody would say what for."""
        for definition in DEFINITIONS.values():
            self.assertGreater(len(definition.doc), 15, definition.name)
            self.assertTrue(definition.doc.endswith("."), definition.name)
