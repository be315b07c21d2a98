"""The judge of transactions and queues, in simulated worlds whose nodes break a rule."""

from contextlib import AbstractContextManager, ExitStack

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.coordinators.transaction_markers import PendingMarkers
from nebula.cluster.shares import partition
from tests.support.mutants.catchers import alarm
from tests.support.mutants.mutation import edited

TIER = "full"

SEEDS = 4
AVAILABLE = 'RecordSpan(span.first, span.end, RecordState.AVAILABLE, span.delivery_count, "", due)'
UNCOUNTED = "RecordSpan(span.first, span.end, AVAILABLE, span.delivery_count - 1)"
"""The new state of a record that a worker releases, or holds for too long: if that uses an attempt, and if not."""
QUEUES, TRANSACTIONS = "queues of whole nodes", "transactions of whole nodes"


class JudgeTests(SynchronousTestCase):
    """Each test changes an expression or two of the product, and plays worlds until one of them fails."""

    def check(self, rule: str, kind: str, *broken: AbstractContextManager[None]) -> None:
        with ExitStack() as lies:
            for patch in broken:
                lies.enter_context(patch)
            first_alarm = next(filter(None, (alarm(kind, seed) for seed in range(SEEDS))), "")
        self.assertIn(f"{rule}: ", first_alarm.partition("What happened last:")[0])

    def test_half_visible(self) -> None:
        """If this failed, nobody would notice that a committed transaction is aborted in one of its partitions."""
        lie = "row.status.committed and tp != ('ledger', 0)"
        self.check("torn", TRANSACTIONS, edited(PendingMarkers.marker, "row.status.committed", lie))

    def test_lost(self) -> None:
        """If this failed, nobody would notice that a stored record counts as accepted when its worker gives it back."""
        self.check(
            "left undone",
            QUEUES,
            edited(
                partition._released, AVAILABLE, "RecordSpan(span.first, span.end, ACKNOWLEDGED, span.delivery_count)"
            ),
            edited(partition._undelivered, UNCOUNTED, "RecordSpan(span.first, span.end, ACKNOWLEDGED, 1)"),
        )

    def test_held_for_ever(self) -> None:
        """If this failed, nobody would notice that a record stays with a worker that has given it back."""
        self.check(
            "held for ever",
            QUEUES,
            edited(partition._released, AVAILABLE, "span._replace(until=1e9)"),
            edited(partition._undelivered, UNCOUNTED, "span._replace(until=1e9)"),
            edited(partition.SharePartition.stored_spans, "if state is ACQUIRED:", "if False:"),
        )
