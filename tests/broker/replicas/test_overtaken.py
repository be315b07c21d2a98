"""A leader that is deposed in the middle of a turn, and a disk whose word comes when the log is another one."""

from typing import Any

from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, NotLeading, Position, Voter
from nebula.raft import messages as m
from nebula.records import control
from nebula.records.batch import read_header, stamp
from nebula.records.entries import Run
from nebula.records.record import build_batch
from tests.broker.replicas.test_pauses import N2, N3, Three
from tests.support.simulator.threads import SyncsWhenTold

TIER = "quick"


def data(term: int, offset: int) -> bytearray:
    """One record, as the leader of `term` has placed it."""
    batch = build_batch([(None, b"v", (), 0)])
    stamp(batch, offset, term)
    return batch


class DeposedTests(SynchronousTestCase):
    """A publish and the next leader's word come in one turn."""

    def publish(self, node: Three) -> Any:
        batch = build_batch([(None, b"v", (), 0)], producer_id=7, producer_epoch=0, base_sequence=0)
        return node.replica.append(memoryview(batch), read_header(batch))

    def test_what_was_never_written_is_no_duplicate(self) -> None:
        """Broken: the producer tries again where nothing was stored, is told "stored already",
        and the record is lost."""
        node = Three()
        node.elect()
        node.hear(N2, m.AppendReply(1, Position(1, 0), 0))
        node.run()
        first = self.publish(node)
        marker = control.term_marker(2, 0, 0)
        node.hear(N2, m.Append(2, Position(1, 0), Run((marker,), Position(2, 0), len(marker)), Position(1, 0), 1))
        node.run()
        self.failureResultOf(first, NotLeading)
        while not node.replica.raft.elector.campaign:
            node.now += 0.2
            node.replicas.tick()
            node.run()
        for answer in (m.PreVoteReply(3, True), m.VoteReply(3, True), m.AppendReply(3, Position(3, 0), 0)):
            node.hear(N2, answer)
            node.run()
        again = self.publish(node)
        node.run()
        self.assertNoResult(again)
        self.assertEqual(node.replica.log.end(), Position(3, 1))
        node.hear(N2, m.AppendReply(3, Position(3, 1), 0))
        node.run()
        self.assertEqual(self.successResultOf(again), 0)


class LateWordTests(SynchronousTestCase):
    """A batch is written, cut, and written again, all while the disk is at the first write."""

    def setUp(self) -> None:
        self.node = Three()
        self.rounds = SyncsWhenTold()
        self.patch(self.node.drain, "_log_syncs", self.rounds)

    def append(
        self, leader: Voter, term: int, chunks: list[bytearray], end: Position, commit: Position = START
    ) -> None:
        run = Run(tuple(chunks), end, sum(map(len, chunks)))
        self.node.hear(leader, m.Append(term, START, run, commit, 1))
        self.node.run()

    def twice(self) -> None:
        """n2 leads, then n3, which lacks what n2 wrote, then n2 again."""
        old = [control.term_marker(1, 0, 0), data(1, 0)]
        self.append(N2, 1, old, Position(1, 1))
        self.node.drain.sync_cached()
        self.append(N3, 2, [control.term_marker(2, 0, 0)], Position(2, 0))
        self.append(N2, 3, [*old, control.term_marker(3, 1, 0)], Position(3, 1))

    def test_the_first_word_says_nothing_of_the_second_write(self) -> None:
        """Broken: a follower acknowledges a batch that is not on its disk, for one like it was (scenario 25)."""
        self.twice()
        replica = self.node.replica
        self.rounds.end_first()
        self.node.run()
        self.assertEqual((replica.raft.persisted_end, self.node.said), (START, []))
        while self.rounds.under_way:
            self.rounds.end_first()
        self.node.run()
        self.assertEqual((replica.raft.persisted_end, self.node.said[-1][2].match), (Position(3, 1),) * 2)

    def test_lost_cached_records(self) -> None:
        """If this failed, a replica would silently discard committed records that a power failure has taken
        from the others."""
        self.node.replica.configure(segment_bytes=1 << 20, min_durable=1, caching=True)
        end = Position(1, 1)
        self.append(N2, 1, [control.term_marker(1, 0, 0), data(1, 0)], end, commit=end)
        with capturedLogs() as events:
            self.append(N3, 2, [control.term_marker(2, 0, 0)], Position(2, 0))
        self.assertEqual([each["before"] for each in events if "NEB-1307" in each["log_format"]], [end])
        self.assertEqual(self.node.replica.log.end(), Position(2, 0))

    def test_nor_with_write_caching(self) -> None:
        """Broken: the mark says durable what a power cut then takes, and a torn tail is taken for bit rot."""
        replica = self.node.replica
        replica.configure(segment_bytes=1 << 20, min_durable=1, caching=True)
        self.twice()
        self.rounds.end_first()
        self.assertEqual(replica.log.persisted, START)
        self.node.drain.sync_cached()
        self.rounds.end_first()
        self.assertEqual(replica.log.persisted, Position(3, 1))
