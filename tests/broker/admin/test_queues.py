"""The counts of a share group's jobs, on a leader and for the whole cluster."""

from types import SimpleNamespace
from unittest.mock import Mock

from twisted.internet.defer import succeed

from nebula.broker.admin.calls import JobCounts, count_jobs
from nebula.broker.admin.queues import QueueCounter, queue_report
from nebula.cluster.shares import RecordState, SharePartition
from nebula.cluster.shares.records import UNKNOWN
from nebula.cluster.shares.spans import StoredSpan
from nebula.model import TopicPartition
from tests.broker.admin.reported import ReportedCase, responses

TIER = "quick"


class QueueTests(ReportedCase):
    def test_the_counts_of_a_leader(self):
        """If this failed, a queue with waiting or failed jobs would look empty, or deleted jobs would count."""
        spans = [
            StoredSpan(0, 3, RecordState.AVAILABLE, 1),
            StoredSpan(3, 4, RecordState.AVAILABLE, 1, due_ms=9000),
            StoredSpan(4, 6, RecordState.AVAILABLE, 1, due_ms=5000),
            StoredSpan(6, 10, RecordState.ARCHIVED, 5),
            StoredSpan(10, 11, RecordState.ACKNOWLEDGED, 1),
            StoredSpan(11, 12, RecordState.ARCHIVED, 0),
        ]
        state, replica = SimpleNamespace(start=0, spans=spans), Mock(serving=True, log_start=1, high_watermark=20)
        shares = Mock(known=lambda _key: None, given_up=lambda *_: 1, states=Mock(read=lambda *_: succeed(state)))
        counter = QueueCounter(
            shares, Mock(by_name={TopicPartition("a", 0): replica}), Mock(seconds=float, wall_ms=int)
        )

        def count():
            return self.successResultOf(counter.count("g", "a", "id", [0, 1]))

        self.assertEqual(count(), ([JobCounts(0, ready=10, running=0, delayed=3, next_due_s=5.0)], 4))
        state.start = UNKNOWN
        self.assertEqual(count(), ([], 1))
        live = Mock(alive=True, used_at=1.0, quiet=True, machine=SharePartition(15))
        live.machine.acquire_undelivered("member", 17, 17, 30.0)
        shares.known = lambda _key: live
        self.assertEqual(count()[0], [JobCounts(0, ready=3, running=2, delayed=0, next_due_s=None)])
        live.alive = False
        self.assertEqual(count()[0], [])
        live.alive, replica.serving = True, False
        self.assertEqual(count()[0], [])

    def test_the_sum_says_what_is_missing(self):
        """If this failed, the jobs of a leader that does not respond would look done."""
        self.create("a", "n1", "n2", "n3")
        counts = responses({"n1": ([JobCounts(0, 1, 2, 3, 9.0)], 4), "n2": ([JobCounts(1, 10, 20, 30, 0.0)], 40)})
        calls = Mock(
            ask=lambda node, call, *_: counts(node) if call is count_jobs else succeed([f"limit of {node}"]),
        )
        cluster = Mock(
            state=self.state,
            finalized=self.state.finalized,
            topic=self.state.topics.topics.get,
            live_leader=lambda group: (self.snapshot.health[group].leader, 1),
        )
        partitions = [{"topic": "a", "partition": index} for index in range(4)]
        report = self.successResultOf(queue_report(cluster, calls, "g", partitions))
        expected = {
            "ready": 11,
            "running": 22,
            "delayed": 33,
            "given_up": 44,
            "next_due_s": 0.0,
            "uncounted": 2,
            "limits": ["limit of n1", "limit of n2", "limit of n3"],
        }
        self.assertEqual({name: report[name] for name in expected}, expected)
