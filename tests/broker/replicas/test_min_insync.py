"""min.insync.replicas above a majority: the answer waits, the commit does not (acknowledgement rule 3)."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.appends import ReplicasLost, ReplicasUnreachable
from nebula.model import NotLeading, Position
from nebula.raft import messages as m
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from tests.broker.replicas.test_pauses import N2, N3, Three

TIER = "quick"


class MinInsyncTests(SynchronousTestCase):
    """n1 leads a group of three; the topic asks for three."""

    def setUp(self) -> None:
        self.node = Three()
        self.replica = self.node.elect()
        for peer in (N2, N3):
            self.acknowledge(peer, 0)
        self.replica.min_durable = 3

    def acknowledge(self, peer: Any, end: int) -> None:
        self.node.hear(peer, m.AppendReply(1, Position(1, end), 0))
        self.node.run()

    def pass_time(self, seconds: float, *heard: Any) -> None:
        """In steps no longer than a tick may be late; only `heard` answer."""
        for _ in range(round(seconds / 0.2)):
            self.node.now += 0.2
            for peer in heard:
                self.node.hear(peer, m.HeartbeatReply(1, Position(1, 0), 0))
            self.node.replicas.tick()
            self.node.run()

    def test_the_answer_waits_for_all_three(self) -> None:
        """Broken: a topic that asks for three durable replicas answers with two."""
        done = self.node.publish()
        self.node.run()
        self.acknowledge(N2, 1)
        self.assertEqual(self.replica.high_watermark, 1)
        self.assertNoResult(done)
        self.acknowledge(N3, 1)
        self.assertEqual(self.successResultOf(done), 0)

    def test_refused_before_the_append(self) -> None:
        """Broken: records are stored that cannot be acknowledged, and stored again by every retry."""
        self.pass_time(2.0, N2)
        before = self.replica.raft.end()
        self.assertRaises(ReplicasUnreachable, self.node.publish)
        self.assertEqual(self.replica.raft.end(), before)
        self.replica.min_durable = 2
        self.assertNoResult(self.node.publish())

    def test_refused_when_there_are_too_few_voters(self) -> None:
        """Broken: a publish waits for ever for a replica that has no vote."""
        self.replica.min_durable = 4
        self.assertRaises(ReplicasUnreachable, self.node.publish)

    def test_lost_after_the_append(self) -> None:
        """Broken: a publish hangs until its client gives up, though it is known that the third replica is gone."""
        done = self.node.publish()
        self.node.run()
        self.acknowledge(N2, 1)
        self.pass_time(2.0, N2)
        self.failureResultOf(done, ReplicasLost)

    def test_not_lost_before_it_is_committed(self) -> None:
        """Broken: AFTER_APPEND is said of a record that may yet vanish."""
        done = self.node.publish()
        self.node.run()
        self.pass_time(2.0, N2)
        self.assertNoResult(done)
        self.acknowledge(N2, 1)
        self.failureResultOf(done, ReplicasLost)

    def test_a_live_change_releases_who_waits(self) -> None:
        """Broken: lowering the config helps only records that are published later."""
        done = self.node.publish()
        self.node.run()
        self.acknowledge(N2, 1)
        self.replica.min_durable = 1
        self.replica.touch()
        self.node.run()
        self.assertEqual(self.successResultOf(done), 0)

    def test_lost_leadership_fails_who_waits(self) -> None:
        """Broken: a publish that waits for a third replica is never answered when the leader steps down."""
        done = self.node.publish()
        self.node.run()
        self.node.hear(N2, m.Heartbeat(2, Position(1, 0), 0))
        self.node.run()
        self.failureResultOf(done, NotLeading)

    def test_a_retry_waits_too(self) -> None:
        """Broken: a retry of a committed batch is acknowledged with fewer replicas than the topic asks for."""
        answers = []
        for _ in range(2):
            data = build_batch([(None, b"v", (), 0)], producer_id=7, producer_epoch=0, base_sequence=0)
            answers.append(self.replica.append(memoryview(data), read_header(data)))
            self.node.run()
            self.acknowledge(N2, 1)
        self.assertNoResult(answers[1])
        self.acknowledge(N3, 1)
        self.assertEqual([self.successResultOf(answer) for answer in answers], [0, 0])
