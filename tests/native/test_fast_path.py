"""The lanes take what their model in Python takes, however the bytes are cut or damaged. `tests.simulation` has them in whole nodes."""

from __future__ import annotations

import random
import struct
from collections import defaultdict
from typing import Any
from unittest.mock import patch

from crc32c import crc32c
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.replicas.appends import ReplicaProducers
from nebula.broker.replicas.fast_path import CLIENT, FRAME, INLET, NEVER, OUTLET, RETURNED, Moved, Released
from nebula.cluster.producers import ProducerState
from nebula.model import START, Position
from nebula.native import reference
from nebula.raft import codec
from nebula.raft.messages import Append, AppendReply
from nebula.raft.runs import entries_of
from nebula.records.batch import TRANSACTIONAL, read_header, stamp, walk
from nebula.records.control import TransactionEnd, end_batch
from nebula.records.entries import Run
from nebula.records.record import build_batch
from tests.native.model import take
from tests.native.publishes import NOW, TOPICS, Producer, open_runs, stream
from tests.native.test_functions import compiled_extension, some_run

IN_PLACE = 1000, 1 << 30, 10**6
"""Everything may be synced at once."""


class Hands:
    """Files and sockets in memory."""

    def __init__(self) -> None:
        self.files, self.sent = defaultdict[int, bytes](bytes), defaultdict[int, bytes](bytes)
        self.unsynced: set[int] = set()

    def write(self, file: int, data: bytes, at: int) -> int:
        assert at == len(self.files[file])
        self.files[file] += data
        self.unsynced.add(file)
        return 0

    def sync(self, file: int) -> int:
        self.unsynced.remove(file)
        return 0

    def send(self, socket: int, data: bytes) -> int:
        self.sent[socket] += data
        return len(data)

    def microseconds(self) -> int:
        return 1


def pieces(rng: random.Random, data: bytes, socket: int) -> list[dict[int, bytes]]:
    """Turns in which these bytes arrive."""
    cuts = sorted(rng.randint(0, len(data)) for _ in range(rng.randrange(4)))
    return [{socket: data[start:end]} for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True)]


def compare_publishes(kernel: Any, rng: random.Random) -> int:
    """Give a client's bytes to lanes that are alone in their groups, and to `take`. Returns how many publishes both took."""
    data, topics, hands, lanes = bytes(stream(rng)), open_runs(rng), Hands(), kernel.new_lanes()
    runs: list[Any] = list({id(run): run for each in topics.values() for run in each.values()}.values())
    groups, producers = {id(run): group for group, run in enumerate(runs)}, [dict[int, bytes]() for _ in runs]
    grants = {key: {index: groups[id(run)] for index, run in each.items()} for key, each in topics.items()}
    for group, run in enumerate(runs):
        rules = (run.log_start, run.most_bytes, run.oldest_ms, run.latest_ms, False)
        kernel.lend(
            lanes,
            group,
            run.term,
            run.offset,
            group,
            0,
            run.room,
            -1,
            0,
            -1,
            False,
            True,
            0,
            *rules,
            producers[group],
            [],
        )
        kernel.tell(lanes, group, run.term, 0, NEVER)
    rest, who, taken = data, b"", 0
    while True:  # once more for each client id
        kernel.watch(lanes, 0, CLIENT, 0, 0, 0, 0, grants, who, b"")
        kernel.set_free(lanes, 0, True)
        turns = iter(pieces(rng, rest, 0))
        kernel.play(lanes, *IN_PLACE, hands, turns)
        back = Released(*kernel.release(lanes, 0))
        rest, taken = back.rest + b"".join(turn[0] for turn in turns), taken + back.publishes
        if back.asks in (None, who):
            break
        who = back.asks or b""
    at, answers = take(data, topics)  # type: ignore[arg-type]
    assert (rest, hands.sent[0], hands.unsynced) == (data[at:], b"".join(answers), set()), data.hex()
    found = [(hands.files[group], list(known.items())) for group, known in enumerate(producers)]
    assert found == [(run.data[6:], list(run.producers.items())) for run in runs], data.hex()
    return taken


def compare_appends(kernel: Any, rng: random.Random) -> bool:
    """Give a follower's lane an append, which is damaged now and then. Returns whether it was everyday."""
    run, hands, lanes = bytes(some_run(rng)), Hands(), kernel.new_lanes()
    with patch.object(reference, "_TRANSACTIONAL", 0):  # a lane takes these too
        size, end, newest, last, count, *_ = reference.follow(run, 5, 3, 0)
    message = b"".join(
        codec.encode(9, Append(3, Position(3, 5), Run((run,), Position(3, end), len(run)), Position(3, 2), 4))
    )
    frame, damaged = bytearray(b"R" + struct.pack(">I", len(message)) + message), rng.random() < 0.3
    if damaged:
        frame[rng.randrange(min(len(frame), 100))] = rng.getrandbits(8)
    kernel.watch(lanes, 0, INLET, 7, 0, 0, 0, None, b"", b"")
    kernel.watch(lanes, 1, OUTLET, 0, 0, 0, 0, None, b"", b"")
    kernel.set_free(lanes, 1, True)
    kernel.lend(lanes, 9, 3, 5, 2, 0, 1 << 30, -1, 0, 5, *(0,) * 8, {}, [(7, 1, 0, 0, 0)])
    kernel.tell(lanes, 9, 3, 0, NEVER)
    moved, left, *_ = kernel.play(lanes, *IN_PLACE, hands, iter(pieces(rng, struct.pack(">I", len(frame)) + frame, 0)))
    assert RETURNED not in [what for what, *_ in left] and not hands.unsynced
    everyday = bool(run) and size == len(run)
    if not damaged and everyday:
        row, reply = Moved(*moved[0]), b"".join(codec.encode(9, AppendReply(3, Position(3, end), 4)))
        assert (row.end, row.newest_ms, row.last_at, row.batches, row.commit) == (end, newest, last, count, 2), (
            run.hex()
        )
        assert (hands.files[2], hands.sent[1][9:], left) == (run, reply, []), run.hex()
    elif not damaged:
        assert (hands.files[2], hands.sent[1], left) == (b"", b"", [(FRAME, 0, frame)]), run.hex()
    return everyday


class LaneTests(SynchronousTestCase):
    """Without a node around them."""

    def test_publishes(self) -> None:
        """If this failed, a node with lanes would store or answer something else than one without."""
        self.assertGreater(
            sum(compare_publishes(compiled_extension(), random.Random(seed)) for seed in range(300)), 300
        )

    def test_the_models_answers(self) -> None:
        """If this failed, batches would get other offsets than their answers say, or answers that clients cannot read."""
        rng = random.Random(3)
        for version in range(7, 14):
            producer, runs = Producer(-1), open_runs(random.Random(0), 0.0)
            frames = b"".join(producer.request(rng, version) for _ in range(20))
            at, answers = take(frames, runs)  # type: ignore[arg-type]
            bodies = [wire.decode_response(0, version, memoryview(each)[4:])[1] for each in answers]
            told = [row for body in bodies for topic in body["responses"] for row in topic["partition_responses"]]
            stored = [
                (run.log_start, header.base_offset)
                for name in TOPICS
                for run in runs[name.encode()].values()
                for _at, header in walk(run.data[6:])
            ]
            self.assertEqual((at, len(answers)), (len(frames), 20))
            self.assertCountEqual([(row["log_start_offset"], row["base_offset"]) for row in told], stored)

    def test_producers_are_remembered(self) -> None:
        """If this failed, a follower that becomes the leader would store a batch twice that is sent again."""
        rng, runs, producers = random.Random(4), open_runs(random.Random(0), 0.0), list(map(Producer, range(-1, 9)))
        frames = b"".join(rng.choice(producers).request(rng, 9) for _ in range(100))
        self.assertEqual(take(frames, runs)[0], len(frames))  # type: ignore[arg-type]
        run = runs[b"alerts"][0]
        self.assertGreater(len(run.producers), 5)
        for kernel in (reference, compiled_extension()):
            known: dict[int, bytes] = {}
            self.assertEqual(kernel.remember(bytes(run.data[6:]), known), run.grown)
            self.assertEqual(list(known.items()), list(run.producers.items()))
            self.assertRaises((ValueError, struct.error), kernel.remember, b"x" * 30, known)

    def test_appends(self) -> None:
        """If this failed, a follower's lane would acknowledge what Python refuses, or lose what it leaves to Python."""
        self.assertIn(
            sum(compare_appends(compiled_extension(), random.Random(seed)) for seed in range(400)), range(30, 370)
        )

    def test_transactions_that_are_followed(self) -> None:
        """If this failed, a follower that becomes the leader would know other transactions, or other producers, than its log has."""
        rng, kernel, hands = random.Random(5), compiled_extension(), Hands()
        lanes, offset, sequences = kernel.new_lanes(), 0, defaultdict[int, int](int)
        found, expected = (ReplicaProducers.__new__(ReplicaProducers) for _ in range(2))
        found.state, expected.state, expected.end = ProducerState(), ProducerState(), START
        kernel.watch(lanes, 0, INLET, 7, 0, 0, 0, None, b"", b"")
        kernel.lend(lanes, 9, 3, 0, 2, 0, 1 << 30, -1, 0, 0, *(0,) * 8, found.state.rows, [(7, 1, 0, 0, 0)])
        for _ in range(100):
            place, batches = Position(3, offset), list[bytearray]()
            for number in rng.choices((-1, 1, 2, 3, 4), k=rng.randint(1, 6)):
                if number > 1 and rng.random() < 0.3:
                    batches.append(end_batch(number, 0, TransactionEnd(rng.random() < 0.5, offset), NOW + 1))
                else:
                    who = {"producer_id": number, "producer_epoch": 0, "base_sequence": sequences[number]}
                    batches.append(build_batch([(None, b"v", (), NOW)], attributes=TRANSACTIONAL * (number > 1), **who))
                    sequences[number] += 1
                stamp(batches[-1], offset, 3)
                offset += 1
            run = Run((b"".join(batches),), Position(3, offset), sum(map(len, batches)))
            message = b"".join(codec.encode(9, Append(3, place, run, place, 0)))
            frame = struct.pack(">IcI", len(message) + 5, b"R", len(message)) + message
            (row,), left, *_ = kernel.play(lanes, *IN_PLACE, hands, iter([{0: frame}]))
            moved = Moved(*row)
            found.followed(moved.unnoted)
            expected.wrote(entries_of(run, place))
            self.assertEqual((moved.persisted, left, found.state.encode()), (offset, [], expected.state.encode()))
            self.assertLessEqual(moved.newest_ms, NOW)
        for at in (21, 22, 26, 60, *range(61, 71), 77):
            other = end_batch(2, 0, TransactionEnd(True, 1), NOW)
            other[at] ^= 2
            other[17:21] = crc32c(other[21:]).to_bytes(4, "big")
            stamp(other, offset, 3)
            run = Run((other,), Position(3, read_header(other).end_offset), len(other))
            message = b"".join(codec.encode(9, Append(3, Position(3, offset), run, place, 0)))
            frame = struct.pack(">IcI", len(message) + 5, b"R", len(message)) + message
            self.assertEqual(
                kernel.play(lanes, *IN_PLACE, hands, iter([{0: frame}]))[:2], ([], [(FRAME, 0, frame[4:])])
            )

    def test_syncs_run_out_of_time(self) -> None:
        """If this failed, a slow disk would keep the reactor for all files of a turn, or lanes would acknowledge the unsynced ones."""
        kernel, hands = compiled_extension(), Hands()
        lanes, frame = kernel.new_lanes(), b"R"
        self.patch(hands, "microseconds", lambda: 400_000 * (len(hands.files) - len(hands.unsynced)))
        kernel.watch(lanes, 0, INLET, 7, 0, 0, 0, None, b"", b"")
        kernel.watch(lanes, 1, OUTLET, 0, 0, 0, 0, None, b"", b"")
        kernel.set_free(lanes, 1, True)
        batch = build_batch([(None, b"v", (), NOW)])
        stamp(batch, 5, 3)
        append = Append(3, Position(3, 5), Run((batch,), Position(3, 6), len(batch)), Position(3, 2), 4)
        for group in range(20):
            kernel.lend(lanes, group, 3, 5, group, 0, 1 << 30, -1, 0, 5, *(0,) * 8, {}, [(7, 1, 0, 0, 0)])
            message = b"".join(codec.encode(group, append))
            frame += struct.pack(">I", len(message)) + message
        moved, *_, cut_at, _errno = kernel.play(
            lanes, *IN_PLACE, hands, iter([{0: struct.pack(">I", len(frame)) + frame}])
        )
        self.assertEqual((cut_at, hands.unsynced), (3, set(range(3, 20))))
        self.assertEqual([Moved(*row).persisted for row in moved], [6] * 3 + [5] * 17)
        replies = [b"".join(codec.encode(group, AppendReply(3, Position(3, 6), 4))) for group in range(3)]
        self.assertEqual(hands.sent[1][5:], b"".join(struct.pack(">I", len(each)) + each for each in replies))

    def test_a_failed_sync(self) -> None:
        """If this failed, a publish would be acknowledged after a sync that failed, or after the next one (durability rule 3)."""
        self.fails("sync")

    def test_a_failed_write(self) -> None:
        """If this failed, the other lanes of a turn would go on acknowledging on a disk that has failed."""
        self.fails("write")

    def fails(self, call: str) -> None:
        """Nothing is answered once this call of the hands has failed."""
        kernel, hands, rng = compiled_extension(), Hands(), random.Random(1)
        lanes, request = kernel.new_lanes(), Producer(-1).request(rng, 7)
        grants = {
            name.encode(): {index: 3 * number + index for index in range(3)} for number, name in enumerate(TOPICS)
        }
        for group in range(9):
            kernel.lend(
                lanes, group, 1, 0, group, 0, 1 << 30, -1, 0, 0, False, True, 0, 0, 1 << 20, 0, 2 * NOW, False, {}, []
            )
        kernel.watch(lanes, 0, CLIENT, 0, 0, 0, 0, grants, request[12 : 16 + request[13]], b"")
        kernel.set_free(lanes, 0, True)
        self.patch(hands, call, lambda *_: 5)
        *_, errno = kernel.play(lanes, *IN_PLACE, hands, iter([{0: request}] * 2))
        self.assertEqual((errno, kernel.publishes(lanes, 0), dict(hands.sent)), (5, 1, {}))
        self.assertRaises(ValueError, kernel.play, lanes, *IN_PLACE, Hands(), iter(()))
