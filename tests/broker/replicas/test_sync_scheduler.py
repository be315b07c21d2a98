"""Light writes overtake bulk data in front of a saturated disk."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.sync_scheduler import LIGHT_MEMORY_S, ROUND_S, SyncScheduler
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from tests.support.simulator.host import ManualHost
from tests.support.simulator.threads import SyncsWhenTold

TIER = "quick"

BULK = 400_000


class DrainTests(SynchronousTestCase):
    def test_a_commit_waits_only_for_the_round_in_flight(self):
        """If this failed, offset commits would wait for all bulk data that the node has accepted."""
        node, syncs, committed = ManualHost(), SyncsWhenTold(), []
        replicas = [node.open(group, 1 << 22) for group in range(1, 6)]
        self.patch(node.drain, "_log_syncs", syncs)
        self.patch(node.drain.journal, "lease", lambda: "a lease")

        def append(number, size):
            data = build_batch([(None, bytes(size), (), 0)])
            replicas[number].append(memoryview(data), read_header(data)).addCallback(lambda _: committed.append(number))
            node.run()

        def end_round(seconds):
            committed.clear()
            node.now += seconds
            syncs.end()
            node.run()
            return sorted(committed)

        for number in range(1, 5):
            append(number, BULK)
        self.assertIsNone(node.drain.lease_journal(), "the fast path would return to Python in a busy loop")
        for number in range(1, 4):
            append(0, 100)
            self.assertEqual([end_round(ROUND_S), end_round(0.001)], [[number], [0]])
        self.assertEqual((end_round(ROUND_S), syncs.under_way), ([4], []))
        self.assertEqual(node.drain.lease_journal(), "a lease")


class SchedulerTests(SynchronousTestCase):
    def saturate(self, latency_s, bytes_per_s, light):
        """Keep a disk busy for a minute. Return the share of its bandwidth that was used, and its last rounds."""
        now, synced, rounds = 0.0, 0, []
        scheduler, sizes = SyncScheduler(lambda: now), dict.fromkeys(range(1000), BULK)
        while now < 60:
            waiting = sizes | ({"offsets": 100} if light(now) else {})
            nbytes = sum(map(waiting.get, scheduler.choose(waiting)))
            scheduler.began(nbytes)
            rounds.append(latency_s + nbytes / bytes_per_s)
            now, synced = now + rounds[-1], synced + nbytes
            scheduler.ended()
        return synced / now / bytes_per_s, rounds[-4:]

    def test_short_rounds_cost_little_bandwidth(self):
        """If this failed, a light client would starve a bulk load, above all on a disk with a high latency."""
        for latency_s, bytes_per_s in (0.001, 20e6), (0.0002, 500e6), (0.01, 100e6), (0.1, 20e6):
            share, rounds = self.saturate(latency_s, bytes_per_s, lambda _now: True)
            self.assertGreater(share, 0.85)
            self.assertLess(max(rounds), 1.3 * max(ROUND_S, 20 * latency_s))

    def test_bulk_data_alone_is_not_divided(self):
        _share, rounds = self.saturate(0.0, 1000 * BULK, lambda now: now < 50 - LIGHT_MEMORY_S)
        self.assertEqual(rounds, [1.0] * 4)
