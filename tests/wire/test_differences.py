"""The table of differences from Kafka."""

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.wire.differences import DIFFERENCES, with_table
from tests.support import ROOT

TIER = "quick"

PAGE = ROOT / "docs" / "differences.md"


class TableTests(SynchronousTestCase):
    """The table of differences, and the page that shows it."""

    def test_calls(self) -> None:
        """If this failed, a row would name a call that does not exist,
        and the protocol's page would lack its remark."""
        self.assertEqual({call for row in DIFFERENCES for call in row.calls.split()} - set(wire.NUMBERS), set())

    def test_names(self) -> None:
        """If this failed, a remark or an excuse of the judge would name two rows."""
        self.assertEqual(len({row.name for row in DIFFERENCES}), len(DIFFERENCES))

    def test_page(self) -> None:
        """If this failed, the manual would report other differences than the judge lets pass.
        `make reference` writes it."""
        page = PAGE.read_text()
        self.assertEqual(page, with_table(page))
        self.assertIn(DIFFERENCES[-1].rows[-1].reason, page)
