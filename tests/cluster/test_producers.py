"""A replica's state for idempotent producers: its size limit, its order of eviction, and its snapshots."""

import json
import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.producers import (
    MAX_BYTES,
    DuplicateBatch,
    InvalidProducerEpoch,
    ProducerState,
    SequenceGap,
)
from nebula.model import DecodeError, Position
from nebula.native.reference import KEPT
from nebula.records.batch import Header, read_header
from nebula.records.record import build_batch
from tests.support.tiers import in_tier

TIER = "quick"

RECORDS = 3
TEMPLATE = read_header(build_batch([(None, b"v", (), 1000)] * RECORDS, producer_id=0, producer_epoch=0))


def batch(producer: int, number: int, epoch: int = 0) -> Header:
    """The `number`th batch of a producer."""
    return TEMPLATE._replace(producer_id=producer, producer_epoch=epoch, base_sequence=number * RECORDS)


class StateTests(SynchronousTestCase):
    """One partition's."""

    def setUp(self) -> None:
        self.state = ProducerState()
        self.end = 0

    def append(self, producer: int, number: int, epoch: int = 0) -> None:
        self.end += RECORDS
        self.state.append(batch(producer, number, epoch), Position(4, self.end))

    def test_retries_are_recognised(self) -> None:
        """If this failed, a client that tries again would store its records twice, or lose them as duplicates."""
        for number in range(9):
            self.append(7, number)
        for state in (self.state, ProducerState.decode(self.state.encode())):
            for number in range(9 - KEPT, 9):
                expected = DuplicateBatch(number * RECORDS, Position(4, (number + 1) * RECORDS))
                self.assertEqual(state.check(batch(7, number)), expected)
            self.assertIsNone(state.check(batch(7, 9)))
            for number in (9 - KEPT - 1, 10):
                with self.assertRaises(SequenceGap):
                    state.check(batch(7, number))

    def test_the_state_of_older_logs(self) -> None:
        """If this failed, a node that is upgraded could not open its logs whose beginning was deleted."""
        older = b"[[7, 2, [[0, 2, 10, [4, 13], 1000], [3, 5, 13, [4, 16], 2000]]], [8, 0, []]]"
        state = ProducerState.decode(older)
        self.assertEqual([tuple(known) for known in state.active()], [(7, 2, 5, 2000)])
        self.assertEqual(state.check(batch(7, 0, epoch=2)), DuplicateBatch(10, Position(4, 13)))

    def test_a_new_epoch_resets_the_sequence(self) -> None:
        """If this failed, a fenced producer could write, or its successor could not."""
        self.append(7, 0)
        self.append(7, 1)
        with self.assertRaises(SequenceGap):
            self.state.check(batch(7, 2, epoch=1))
        self.assertIsNone(self.state.check(batch(7, 0, epoch=1)))
        self.append(7, 0, epoch=1)
        with self.assertRaises(InvalidProducerEpoch):
            self.state.check(batch(7, 2))
        self.assertEqual([tuple(known) for known in self.state.active()], [(7, 1, RECORDS - 1, 1000)])

    def test_sequences_begin_again_at_zero(self) -> None:
        """If this failed, a producer would be refused permanently after two thousand million records."""
        last = TEMPLATE._replace(producer_id=7, producer_epoch=0, base_sequence=(1 << 31) - 2)
        self.state.append(last, Position(4, RECORDS))
        self.assertIsNone(self.state.check(last._replace(base_sequence=1)))
        self.assertEqual(self.state.check(last), DuplicateBatch(0, Position(4, RECORDS)))

    @in_tier("gate")
    def test_a_bound_in_bytes(self) -> None:
        """If this failed, clients that come and go would fill the memory,
        and each checkpoint would stop the node for seconds."""
        for producer in range(60_000):
            self.append(producer, 0)
        data = self.state.encode()
        self.assertLess(self.state.size, MAX_BYTES + 1)
        self.assertLess(len(data), 4 << 20)
        self.assertGreater(len(self.state), 30_000)
        self.assertIn(59_999, self.state)
        self.assertNotIn(0, self.state)
        again = ProducerState.decode(data)
        self.assertEqual((again.encode(), again.size // 100), (data, self.state.size // 100))

    def test_of_the_first_release(self) -> None:
        """If this failed, a log of the first release would not open, or a retry would be taken for new records."""
        self.append(7, 0)
        data = json.dumps([[7, 0, [[0, RECORDS - 1, 0, [4, RECORDS], 1000]]], [8, 0, []]]).encode()
        self.assertEqual(ProducerState.decode(data).encode(), self.state.encode())

    def test_the_longest_silent_are_forgotten_first(self) -> None:
        """If this failed, a producer that writes could be forgotten, and its next retry stored twice."""
        for producer in (1, 2, 3, 4):
            self.append(producer, 0)
        self.append(1, 1)
        self.state.forget(before=2 * RECORDS)
        self.assertEqual(self.state.numbers(), {3, 4, 1})
        self.state.forget(max_bytes=self.state.size - 1)
        self.assertEqual(self.state.numbers(), {4, 1})
        self.state.forget(max_bytes=0)
        self.assertEqual((len(self.state), self.state.size), (0, 0))

    def test_another_format_is_refused(self) -> None:
        """If this failed, a state that another version wrote would be taken for producers that never were."""
        self.assertEqual(len(ProducerState.decode(b"")), 0)
        with self.assertRaises(DecodeError):
            ProducerState.decode(b"\x02 of a later version")


def replayed(headers: list[Header], first: int, end: int, saved: bytes = b"") -> ProducerState:
    """The state after the batches with the numbers from `first` to `end`."""
    state = ProducerState.decode(saved)
    for number in range(first, end):
        state.append(headers[number], Position(4, (number + 1) * RECORDS))
    return state


class RewindTests(SynchronousTestCase):
    """The state for a new log start is derived from that at the log's end."""

    def test_a_replay_gives_the_same_state(self) -> None:
        """If this failed, a retry would be stored twice, or a gap accepted, after retention and a restart."""
        outcomes = set()
        for seed in range(300):
            rng, headers, producers = random.Random(seed), [], dict.fromkeys(range(3), (0, 0))
            for number in rng.choices(range(3), (1, 4, 10), k=30):
                sent, epoch = (0, producers[number][1] + 1) if rng.random() < 0.1 else producers[number]
                headers.append(batch(number, sent, epoch))
                producers[number] = sent + 1, epoch
            commit = rng.randint(20, 30)
            start, state = rng.randint(0, commit), replayed(headers, 0, 30)
            outcomes.add(is_rewound := state.rewind(start * RECORDS, commit * RECORDS))
            if not is_rewound:
                self.assertEqual(state.encode(), replayed(headers, 0, 30).encode(), seed)
                continue
            self.assertEqual(replayed(headers, start, 30, state.encode()).encode(), replayed(headers, 0, 30).encode())
            cut, uninterrupted = replayed(headers, start, commit, state.encode()), replayed(headers, 0, commit)
            self.assertEqual(
                [producer[:3] for producer in cut.active()], [producer[:3] for producer in uninterrupted.active()], seed
            )
        self.assertEqual(outcomes, {True, False})

    def test_transactions_need_the_log(self) -> None:
        """If this failed, a start record would lack a transaction that is open at its position."""
        state = replayed([batch(1, 0)], 0, 1)
        state.transactions.add(1, 0)
        self.assertFalse(state.rewind(RECORDS, RECORDS))
