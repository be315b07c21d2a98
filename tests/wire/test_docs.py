"""docs/protocol.md says which calls are answered, at which versions."""

import re

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka.reference import with_calls
from tests.support import ROOT
from tests.wire.releases import KAFKA_4_4

TIER = "quick"

DOCS = ROOT / "docs" / "protocol.md"
ROW = re.compile(r"^\| (\d+) \| (\w+) \| (\d+)-(\d+) \|", re.M)
TELEMETRY = (71, 72)
"""API keys that Kafka advertises only if a plug-in receives client metrics."""


class DocsTests(SynchronousTestCase):
    """The table of calls."""

    def setUp(self) -> None:
        self.rows = [(int(k), name, (int(a), int(b))) for k, name, a, b in ROW.findall(DOCS.read_text())]

    def test_versions(self) -> None:
        """If this failed, the docs would promise calls that close the connection, or hide some."""
        self.assertEqual({key: versions for key, _, versions in self.rows}, wire.SERVED)
        self.assertEqual([key for key, *_ in self.rows], sorted(wire.SERVED))

    def test_the_page_matches_the_code(self) -> None:
        """If this failed, the table would report other calls or differences than there are:
        `make reference` writes it."""
        self.assertEqual(DOCS.read_text(), with_calls(DOCS.read_text()))

    def test_a_real_release(self) -> None:
        """If this failed, a client pinned to Kafka 4.4 would send a version that is not served (gotcha 37)."""
        kafka = KAFKA_4_4
        self.assertEqual({key: served for key, served in wire.SERVED.items() if served != kafka.get(key, served)}, {})

    def test_unsupported_apis(self) -> None:
        """If this failed, a client's author would not learn that a call of Kafka's is not there."""
        (listed,) = re.findall(r"The unsupported API keys (.*?)\.$", DOCS.read_text(), re.M | re.S)
        numbers = re.findall(r"\b(\d+)(?:-(\d+))?(?=[,)])", re.sub(r"KIP-\d+", "", listed))
        missing = {key for first, last in numbers for key in range(int(first), int(last or first) + 1)}
        self.assertEqual(missing, {*KAFKA_4_4, *TELEMETRY} - set(wire.SERVED))
