"""The pace at which followers that are behind get committed records."""

from collections import Counter

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.files import RealFile
from nebula.broker.replicas import catch_up
from nebula.broker.replicas.catch_up import MAX_SLICES, PAUSE_S, SLICE_BYTES, CatchUpPacer
from nebula.broker.replicas.read_ahead import ReadAhead
from tests.support.simulator.cluster.scene import Scene
from tests.support.tiers import in_tier

TIER = "full"


@in_tier("quick")
class PacerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock, self.queued = Clock(), dict[str, str]()
        self.pacer = CatchUpPacer(self.clock, self)

    def is_short(self, follower: str) -> bool:
        return follower not in self.queued

    def is_full(self, follower: str) -> bool:
        return self.queued.get(follower) == "full"

    def read_slices(self) -> int:
        count = 0
        while self.pacer.allows("n2"):
            self.pacer.spend(SLICE_BYTES)
            count += 1
        return count

    def test_a_long_pause_earns_more(self) -> None:
        """If this failed, a follower of a saturated leader would never catch up,
        or one turn would read without a limit."""
        counts = [self.read_slices()]
        for pauses in (1, 3.5, 1000):
            self.clock.advance(pauses * PAUSE_S)
            counts.append(self.read_slices())
        self.assertEqual(counts, [1, 1, 3, MAX_SLICES])

    def test_a_slow_follower_delays_only_itself(self) -> None:
        """If this failed, records would be read only to be dropped from a full queue,
        or a hung node would block the others."""
        self.queued["n2"], resumed = "long", []
        self.assertEqual((self.pacer.allows("n2"), self.pacer.allows("n3")), (False, True))
        self.pacer.retry_if_refused(lambda: resumed.append("n2"))
        self.clock.advance(PAUSE_S)
        self.assertEqual(resumed, [])
        self.queued.clear()
        self.clock.advance(PAUSE_S)
        self.assertEqual((resumed, self.clock.getDelayedCalls()), (["n2"], []))

    def test_new_records_wait_only_for_a_full_queue(self) -> None:
        """If this failed, a catch-up would delay commits, or a leader that has waited would never be resumed."""
        self.queued, resumed = {"n2": "long", "n3": "full"}, []
        self.assertEqual((self.pacer.is_queue_full("n2"), self.pacer.is_queue_full("n3")), (False, True))
        self.pacer.retry_if_refused(lambda: resumed.append("n3"))
        self.queued.clear()
        self.clock.advance(PAUSE_S)
        self.assertEqual(resumed, ["n3"])


class ClusterTests(SynchronousTestCase):
    def test_a_returning_node_gets_one_slice_at_a_time(self) -> None:
        """If this failed, a leader would read all partitions' windows in one turn,
        or leave a refused partition behind."""
        self.patch(catch_up, "SLICE_BYTES", 1)
        reads, spend = Counter(), CatchUpPacer.spend

        def counted(pacer: CatchUpPacer, nbytes: int) -> None:
            reads[pacer, scene.clock.now] += 1
            spend(pacer, nbytes)

        with Scene() as scene:
            topic = scene.create("t", 24)
            scene.members["n3"].away_s = 3.0, 3.0
            scene.members["n3"].kill()
            for partition in range(topic.partitions):
                scene.publish(topic, 2, partition)
            self.patch(CatchUpPacer, "spend", counted)
        self.assertGreaterEqual(len(reads), topic.partitions)
        self.assertEqual(max(reads.values()), 1)

    def test_old_records_are_loaded_first(self):
        """If this failed, a leader would read cold segments in its event loop, or a follower would stay behind."""
        events, load, spend = [], ReadAhead.load, CatchUpPacer.spend
        with Scene() as scene:
            topic = scene.create("t", 1, segment_bytes="1024")
            away = next(member for member in scene.members.values() if not member.node.replicas.leading)
            away.away_s = 3.0, 3.0
            away.kill()
            for _ in range(30):
                scene.publish(topic, 1, 0)
            self.patch(RealFile, "is_cached", lambda _file, _at: False)
            self.patch(ReadAhead, "load", lambda *args: events.append("load") or load(*args))
            self.patch(CatchUpPacer, "spend", lambda pacer, size: events.append("read") or spend(pacer, size))
        self.assertIn("load read load read", " ".join(events))
