"""The terms that a Kafka user searches the manual for are on the pages that cover them."""

from __future__ import annotations

import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

DOCS = Path(__file__).resolve().parents[1] / "docs"

IN_A_HEADING = {
    "latency": "performance.md",
    "throughput": "performance.md",
    "ACL": "permissions.md",
    "at-least-once": "reliability.md",
    "authentication": "authentication.md",
    "authorization": "permissions.md",
    "certificate rotation": "security.md",
    "compaction": "retention.md",
    "consumer lag": "troubleshooting.md",
    "corruption": "troubleshooting.md",
    "decommission": "scaling.md",
    "disaster recovery": "backup.md",
    "exactly-once": "transactions.md",
    "failover": "reliability.md",
    "high availability": "reliability.md",
    "idempotent": "protocol.md",
    "message size": "limits.md",
    "monitoring": "monitoring.md",
    "mTLS": "authentication.md",
    "partition reassignment": "reassignment.md",
    "quorum": "concepts.md",
    "rack awareness": "operations.md",
    "rebalance": "groups.md",
    "replication factor": "concepts.md",
    "rollback": "upgrades.md",
    "rolling upgrade": "upgrades.md",
    "SASL": "authentication.md",
    "scaling out": "scaling.md",
    "schema registry": "schemas.md",
    "static membership": "groups.md",
    "transactions": "transactions.md",
}
"""Terms that name the subject of a page or a section. The manual's search ranks a match in a heading first."""

IN_THE_TEXT = {
    "p99": "performance.md",
    "high watermark": "concepts.md",
    "ISR": "glossary.md",
    "under-replicated": "glossary.md",
    "write-ahead log": "disk-format.md",
}
"""Terms that a page defines or reports, without a section of their own."""


def prose(page: str) -> str:
    """Return a page without its code blocks and link targets."""
    return re.sub(r"^```.*?^```$|\]\([^)]*\)", "", (DOCS / page).read_text(encoding="utf-8"), flags=re.M | re.S)


def headings(page: str) -> str:
    """Return the title and the section headings of a page."""
    return " | ".join(re.findall(r"^#+ (.*)", prose(page), re.M))


def mentions(text: str, term: str) -> bool:
    """Return whether a word of the text begins with the term, ignoring case and line breaks."""
    return re.search(rf"\b{re.escape(term)}", " ".join(text.split()), re.I) is not None


class SearchTests(SynchronousTestCase):
    """Each search term, and the page that it should find."""

    def test_headings(self) -> None:
        """If this failed, a search for a standard term would not lead to the section about it."""
        missing = {term: page for term, page in IN_A_HEADING.items() if not mentions(headings(page), term)}
        self.assertEqual(missing, {})

    def test_text(self) -> None:
        """If this failed, a page would describe a standard concept without using its name."""
        missing = {term: page for term, page in IN_THE_TEXT.items() if not mentions(prose(page), term)}
        self.assertEqual(missing, {})
