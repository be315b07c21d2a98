"""The requests that count as a producer's own retry after its ID or epoch has changed."""

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.transactions.transitions import (
    LAST_EPOCH,
    ProducerEpoch,
    Transaction,
    TransactionRefused,
    TransactionStatus,
    begin,
    end,
)

TIER = "quick"

FORMER = ProducerEpoch(1, LAST_EPOCH)
ROW = Transaction(
    producer_id=2, epoch=0, timeout_ms=1, status=TransactionStatus.COMPLETE_ABORT, previous_id=1, last_epoch=LAST_EPOCH
)


class RetryTests(SynchronousTestCase):
    def test_only_the_direct_predecessor_may_retry(self):
        """If this failed, a fenced producer could take a transactional ID back, or be told another's outcome."""
        self.assertEqual(begin(ROW, FORMER, 1, 0).producer, ROW.producer)
        self.assertIs(end(ROW, FORMER, False, 0, next_epoch=True), ROW)
        for row, producer in (
            (ROW, ProducerEpoch(3, LAST_EPOCH)),
            (ROW, ProducerEpoch(1, 5)),
            (replace(ROW, epoch=1), FORMER),
        ):
            self.assertRaises(TransactionRefused, begin, row, producer, 1, 0)
            self.assertRaises(TransactionRefused, end, row, producer, False, 0, next_epoch=True)

    def test_only_an_ended_transaction_confirms_a_retry(self):
        """If this failed, an abort would be confirmed although its transaction is open, or never was."""
        self.assertRaises(
            TransactionRefused, end, replace(ROW, status=TransactionStatus.ONGOING), FORMER, False, 0, next_epoch=True
        )
        self.assertRaises(
            TransactionRefused,
            end,
            replace(ROW, status=TransactionStatus.EMPTY),
            ROW.producer,
            False,
            0,
            next_epoch=False,
        )
