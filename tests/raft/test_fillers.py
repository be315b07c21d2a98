"""Replication of compacted logs: a filler replaces entries, and the follower may have some of those already."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import Position
from nebula.raft import RaftNode
from nebula.raft import messages as m
from nebula.records import control
from nebula.records.batch import read_header, stamp
from nebula.records.compaction import filler_batch
from nebula.records.entries import Run
from nebula.records.record import build_batch
from tests.raft.test_paper import N1, N2, drain, node

TIER = "quick"

START = Position(0, 0)


def run(term: int, base: int, count: int, first: bool = False) -> Run:
    """Batches of one record; with `first` behind their term's marker."""
    chunks = [bytes(control.term_marker(term, base, 0))] if first else []
    for offset in range(base, base + count):
        batch = build_batch([(b"k", b"v", (), 0)])
        stamp(batch, offset, term)
        chunks.append(bytes(batch))
    return Run((b"".join(chunks),), Position(term, base + count), sum(map(len, chunks)))


def a_follower(commit: Position) -> RaftNode:
    """Return a follower with six entries of term 1."""
    follower = node(N2)
    follower.step(N1, m.Append(1, START, run(1, 0, 6, True), commit, 0))
    drain(follower)
    return follower


def filled(follower: RaftNode, prev: Position, base: int, end: int, term: int = 1, leader_term: int = 1) -> None:
    data = filler_batch(base, end, term)
    run_ = Run((data,), Position(term, end), len(data))
    follower.step(N1, m.Append(leader_term, prev, run_, Position(term, end), 0))


class FillerTests(SynchronousTestCase):
    """A filler that begins before a follower's end, and ends behind it."""

    def test_the_rest_is_taken(self) -> None:
        """If this fails, entries that were counted are cut to make room for what says the same,
        or the partition stops."""
        follower = a_follower(Position(1, 5))
        filled(follower, Position(1, 2), 2, 9)
        ready = follower.ready()
        self.assertIsNone(ready.truncate)
        self.assertEqual([entry.end for entry in ready.entries], [Position(1, 9)])
        header = read_header(ready.entries[0].data)
        self.assertEqual((header.base_offset, header.end_offset, header.count), (6, 9, 0))
        self.assertEqual(follower.commit, Position(1, 9))

    def test_a_duplicate_filler(self) -> None:
        """If this fails, a late message with a filler cuts what a follower has of the same entries."""
        follower = a_follower(Position(1, 6))
        filled(follower, Position(1, 1), 1, 5)
        ready = follower.ready()
        self.assertEqual((ready.truncate, ready.entries, follower.end()), (None, [], Position(1, 6)))

    def test_only_the_conflicting_tail_is_truncated(self) -> None:
        """If this fails, a tail of another term is kept behind a filler, or too much is cut with it."""
        follower = a_follower(Position(1, 4))
        follower.step(N1, m.Append(2, Position(1, 6), run(2, 6, 2, True), Position(1, 4), 0))
        drain(follower)
        filled(follower, Position(1, 3), 3, 12, 1, 3)
        ready = follower.ready()
        self.assertEqual(ready.truncate, Position(1, 6))
        self.assertEqual([read_header(entry.data).base_offset for entry in ready.entries], [6])
        self.assertEqual(follower.end(), Position(1, 12))

    def test_other_batches_are_taken_whole_or_not(self) -> None:
        """If this fails, half a batch of records is made up."""
        follower = a_follower(Position(1, 2))
        batch = build_batch([(b"k", b"v", (), 0)] * 9)
        stamp(batch, 2, 1)
        follower.step(N1, m.Append(1, Position(1, 2), Run((bytes(batch),), Position(1, 11), len(batch)), START, 0))
        ready = follower.ready()
        self.assertEqual((ready.truncate, ready.entries[0].end), (Position(1, 2), Position(1, 11)))
