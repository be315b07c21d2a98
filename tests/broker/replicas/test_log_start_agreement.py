"""Answers to deletions: where the log begins for good."""

from types import SimpleNamespace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.appends import LogStartAgreement

TIER = "quick"


class LogStartAgreementTests(SynchronousTestCase):
    """Two deletions of one partition, one behind the other."""

    def test_only_what_a_majority_has_is_promised(self) -> None:
        """If this failed, the answer to a deletion would name the start that a later one is still on its way to.
        If the leader dies then, records are there again that a client was told are gone."""
        starts = LogStartAgreement()
        first, second = starts.wait(5), starts.wait(9)
        lead = SimpleNamespace(agreed_start=5)
        raft: Any = SimpleNamespace(start_goal=9, commit=SimpleNamespace(offset=9), lead=lead)
        starts.advance(raft)
        self.assertEqual(self.successResultOf(first), 5)
        self.assertNoResult(second)
        lead.agreed_start = 9
        starts.advance(raft)
        self.assertEqual(self.successResultOf(second), 9)
