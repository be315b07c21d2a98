"""Periodic work on all replicas takes many short reactor turns."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.lifecycle.components import housekeeping
from nebula.broker.replicas.replica_manager import CHECKPOINT_BYTES
from nebula.broker.replicas.rounds import PAUSE_S, SHORT_SLICE_S, SLICE_US, Rounds, visit_slowly
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from tests.support.simulator.host import ManualHost

TIER = "quick"


class SliceTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.visited = Clock(), []

    def visit(self, count):
        self.replicas = [SimpleNamespace(stopped=False) for _ in range(count)]

        async def visit():
            async for replica in visit_slowly(self.replicas, self.clock, 20):
                self.visited.append(replica)

        return Deferred.fromCoroutine(visit())

    def test_slices_end_by_their_estimate(self):
        """If this failed, a timer would stall a node with 1,000 active partitions for tens of milliseconds."""
        done, per_slice = self.visit(1000), SLICE_US // 20
        for slices in range(1, 1000 // per_slice + 1):
            self.assertEqual(len(self.visited), slices * per_slice)
            self.clock.advance(PAUSE_S)
        self.successResultOf(done)

    def test_a_slow_cpu_gets_shorter_slices(self):
        """If this failed, a slice would take several milliseconds where its estimate is too low."""

        async def visit():
            async for replica in visit_slowly([SimpleNamespace(stopped=False)] * 9, self.clock):
                self.visited.append(replica)
                self.clock.rightNow += 0.4 * SHORT_SLICE_S

        done = Deferred.fromCoroutine(visit())
        for count in 3, 6, 9:
            self.assertEqual(len(self.visited), count)
            self.clock.advance(PAUSE_S)
        self.successResultOf(done)

    def test_stopped_replicas_are_left_out(self):
        """If this failed, a round would use closed logs, or keep its timer after the node has stopped."""
        done = self.visit(1000)
        for replica in self.replicas:
            replica.stopped = True
        self.clock.advance(PAUSE_S)
        self.successResultOf(done)
        self.assertEqual(len(self.visited), SLICE_US // 20)

    def test_slow_services_tick_in_turns_of_their_own(self):
        """If this failed, the periodic work of all services would add up to one stall, or go on after a stop."""

        def tick():
            self.visited.append(self.clock.seconds())
            self.clock.rightNow += 2 * housekeeping.TIME_SLICE_S

        service = housekeeping.HousekeepingService(self.clock, lambda: [SimpleNamespace(tick=tick)] * 3, lambda: 1.0)
        service.startService()
        self.clock.advance(1.0)
        self.assertEqual(len(self.visited), 1)
        self.clock.advance(housekeeping.PAUSE_S)
        service.stopService()
        self.assertEqual((len(self.visited), self.clock.getDelayedCalls()), (2, []))

    def test_the_checkpoints_of_logs_begin_one_by_one(self):
        """If this failed, busy partitions would have a burst of small syncs every second, or no checkpoints."""
        node, data = ManualHost(), build_batch([(None, bytes(CHECKPOINT_BYTES), (), 0)])
        replicas = [node.open(group, 1 << 22) for group in (1, 2)]
        for replica in replicas:
            replica.append(memoryview(bytearray(data)), read_header(data))
            node.run()
        node.replicas.checkpoint(spread=True)
        for saved in range(3):
            self.assertEqual(sum(not replica.log.behind_checkpoint for replica in replicas), saved)
            node.tick()


class PassTests(SynchronousTestCase):
    def test_passes_are_short_and_reach_all_replicas(self):
        """If this failed, a tick would take several milliseconds, or some replicas would wait long for it."""
        for count, passes in (100, 1), (1000, 8), (2000, 8), (10_000, 20):
            rounds = Rounds({group: group for group in range(count)})
            self.assertEqual([each for _ in range(passes) for each in rounds.some()], list(range(count)))
