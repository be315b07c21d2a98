"""The eviction of producers and aborted transactions from a partition's state."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster import producers
from nebula.model import Position
from nebula.records.batch import TRANSACTIONAL, read_header
from nebula.records.record import build_batch

TIER = "quick"


class EvictionTests(SynchronousTestCase):
    def setUp(self):
        self.state = producers.ProducerState()
        for number in range(4):
            self.append(number)

    def append(self, number):
        """A producer's batch, whose offset is the producer's ID. Producer 0 has an open transaction."""
        batch = build_batch(
            [(None, b"", (), 1)],
            producer_id=number,
            producer_epoch=0,
            base_sequence=0,
            attributes=0 if number else TRANSACTIONAL,
        )
        self.state.append(read_header(batch), Position(1, number + 1))

    def test_the_oldest_producer_without_a_transaction_is_evicted(self):
        """If this failed, producers would fill the memory, or an active one's retry would be stored twice."""
        self.patch(producers, "MAX_BYTES", self.state.size)
        self.patch(producers, "EVICTION_BYTES", 0)
        self.append(4)
        self.assertEqual(self.state.numbers(), {0, 2, 3, 4})
        self.state.forget(before=3)
        self.assertEqual(self.state.base_offsets(), {0, 3, 4})
        self.state.keep({4})
        self.assertEqual(self.state.numbers(), {0, 4})

    def test_an_aborted_transaction_is_kept_with_its_marker(self):
        """If this failed, read_committed consumers would get aborted records."""
        aborted = producers.AbortedTransactions()
        aborted.add(7, 3, 5, 6)
        aborted.forget(5)
        self.assertEqual([len(aborted.between(*bounds)) for bounds in ((0, 3), (0, 4), (5, 9), (6, 9))], [0, 1, 1, 0])
        aborted.forget(6)
        self.assertEqual(len(aborted), 0)
