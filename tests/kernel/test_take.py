"""Everyday publishes are taken by the kernel, in C as in Python, and answered as the generic call answers them."""

from __future__ import annotations

import random
import struct
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.kernel import reference
from nebula.records.batch import walk
from tests.kernel.publishes import TOPICS, Producer, open_runs, stream
from tests.kernel.test_kernel import kernel_in_c


def taken(kernel: Any, data: bytearray, seed: int, bare: bool = False, most: int = 100) -> tuple[Any, ...]:
    """What a kernel returns for these bytes, and what it makes of the open runs."""
    runs = open_runs(random.Random(seed))
    rows = {id(run): run for partitions in runs.values() for run in partitions.values()}
    at, answers, missing = kernel.take(data, 4 if bare else 0, len(data), bare, most, runs)
    told = [(bytes(frames), count, [run.number for run in waited], *more) for frames, count, waited, *more in answers]
    return at, told, missing, [run.state() for run in rows.values()]


class TakeTests(SynchronousTestCase):
    """Requests of all kinds."""

    def test_both_kernels(self) -> None:
        """If this failed, a node with the kernel in C would take what another one refuses, or the other way round."""
        rng, in_c, ends = random.Random(2), kernel_in_c(), dict.fromkeys(("all", "some", "missing", "none"), 0)
        for seed in range(1_500):
            data, bare, most = stream(rng), rng.random() < 0.1, rng.choice((1, 100))
            expected = taken(reference, data, seed, bare, most)
            self.assertEqual(taken(in_c, data, seed, bare, most), expected, f"{seed}: {data.hex()}")
            at, answers, missing, _ = expected
            ends["missing" if missing else "all" if at == len(data) else "some" if answers else "none"] += 1
        self.assertGreater(min(ends.values()), 100, ends)

    def test_what_is_taken(self) -> None:
        """If this failed, batches would get other offsets than their answers say, or answers that clients cannot read."""
        rng = random.Random(3)
        for version in range(7, 14):
            producer, runs = Producer(-1), open_runs(random.Random(0), 0.0)
            frames = b"".join(producer.request(rng, version) for _ in range(20))
            at, answers, _ = reference.take(frames, 0, len(frames), False, 100, runs)
            self.assertEqual(at, len(frames))
            rows = 0
            for told, count, waited, found_version, headers in answers:
                self.assertEqual((found_version, len(headers)), (version, 61 * len(waited)))
                for _ in range(count):
                    size = 4 + int.from_bytes(told[:4], "big")
                    _serial, body = wire.decode_response(0, version, memoryview(told)[4:size])
                    del told[:size]
                    found = [row for topic in body["responses"] for row in topic["partition_responses"]]
                    self.assertEqual([row["log_start_offset"] for row in found], [run.log_start for run in waited])
                    rows += len(found)
                self.assertEqual(told, b"")
            stored = [run for name in TOPICS for run in runs[name.encode()].values()]
            batches = [header for run in stored for _at, header in walk(run.data[6:])]
            self.assertEqual(len(batches), rows)

    def test_producers_are_remembered(self) -> None:
        """If this failed, a follower that becomes the leader would store a batch twice that is sent again."""
        rng, runs, producers = (
            random.Random(4),
            open_runs(random.Random(0), 0.0),
            [Producer(number) for number in range(-1, 9)],
        )
        for _ in range(100):
            frame = rng.choice(producers).request(rng, 9)
            self.assertEqual(reference.take(frame, 0, len(frame), False, 1, runs)[0], len(frame))
        run = runs[b"alerts"][0]
        stored = bytes(run.data[6:])
        self.assertGreater(len(run.producers), 5)
        for kernel in (reference, kernel_in_c()):
            known: dict[int, bytes] = {}
            self.assertEqual(kernel.remember(stored, known), run.grown)
            self.assertEqual(list(known.items()), list(run.producers.items()))
            self.assertRaises((ValueError, struct.error), kernel.remember, b"x" * 30, known)

    def test_a_producer_with_an_open_transaction(self) -> None:
        """If this failed, a batch outside of its producer's transaction would be stored, and aborted with it."""
        rng = random.Random(5)
        for kernel in (reference, kernel_in_c()):
            runs, producer = open_runs(random.Random(0), 0.0), Producer(7)
            first, second = producer.request(rng, 9), producer.request(rng, 9)
            self.assertEqual(kernel.take(first, 0, len(first), False, 1, runs)[0], len(first))
            for partitions in runs.values():
                for run in partitions.values():
                    run.producers = {number: flagged(row) for number, row in run.producers.items()}
                    run.producers.setdefault(7, flagged(reference.PRODUCER.pack(7, 0, 0, 1) + b"\0" * 20))
            self.assertEqual(kernel.take(second, 0, len(second), False, 1, runs)[:2], (0, []))


def flagged(row: bytes) -> bytes:
    """A producer's row, with a transaction."""
    return row[:18] + bytes((row[18] | reference.IN_TRANSACTION,)) + row[19:]
