"""Compaction of a replica whose topic has transactions, over passes and crashes."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.replica import Replica
from nebula.broker.upkeep import compaction as passes
from nebula.broker.upkeep.compaction import MAX_RETIRED_AT_ONCE, CompactionPass, estimate_gain
from nebula.client.core.records.building import read
from nebula.cluster.cleaning import CompactionConfig
from nebula.model import TopicPartition
from nebula.records.record import build_batch
from tests.broker.replicas.test_transactions import finish, record
from tests.broker.upkeep.test_cleaner import Setting
from tests.support.simulator.host import ManualHost

TIER = "quick"

POLICY = CompactionConfig(True, 0.0, 0, 0)
PLACE = TopicPartition("t", 0)


def committed(replica: Replica) -> list[bytes]:
    """What a client with `isolation.level=read_committed` gets of producers with transactions."""
    found, offset, high = list[bytes](), replica.log_start, replica.producers.last_stable(replica.high_watermark)
    while chunks := replica.read(offset, 1 << 20, high):
        end = replica.log.read_to
        aborted = replica.producers.state.transactions.aborted.between(offset, end)
        rows = [{"producer_id": each.producer_id, "first_offset": each.first} for each in aborted]
        records = read(memoryview(b"".join(map(bytes, chunks))), offset, PLACE, rows)
        found += [each.value or b"" for each in records if each.key == b"k"]
        offset = end
    return found


class PassTests(SynchronousTestCase):
    """Passes over one log."""

    def setUp(self) -> None:
        self.world = Setting(0)

    def compact(self) -> None:
        """Fill some segments, and make a pass over them."""
        world = self.world
        for number in range(40):
            world.append(build_batch([(b"f%d" % (number % 3), b"%d" % number, (), 0)]))
        world.replica.save_soon(0)
        CompactionPass(world.cleaner, world.replica, estimate_gain(world.replica, 0, POLICY).segments, 1000, POLICY)
        world.settle()

    def test_replaced_segments_go_a_few_at_a_time(self) -> None:
        """If this failed, the end of a pass over 15 GB would stop the node for a second, or leave files behind."""
        compaction, retired = self.world.replica.log.compaction, []
        retire = compaction.retire
        self.patch(compaction, "retire", lambda bases: (retired.append(len(bases)), retire(bases)))
        for _ in range(60):
            self.world.append(build_batch([(b"k", b"v" * 100, (), 0)]))
        self.compact()
        self.assertEqual(max(retired), MAX_RETIRED_AT_ONCE)
        self.assertGreater(retired.count(MAX_RETIRED_AT_ONCE), 1)
        files = self.world.replica.log._files
        self.assertEqual(len(files.layout.leftovers(files.disk, ".log")), len(self.world.replica.log._chain.rows))

    def test_the_end_of_an_aborted_transaction(self) -> None:
        """If this failed, readers would be told of an aborted transaction whose end is gone,
        and leave out what its producer committed."""
        for sequence in range(2):
            self.world.append(record(7, sequence))
            finish(self.world.replica, 7, committed=sequence == 1)
            self.world.node.run()
        for _ in range(5):
            self.compact()
            self.assertEqual(committed(self.world.replica), [b"7.1"])
            self.world.node = ManualHost(self.world.disk)  # a crash
            self.world.start()
            self.assertEqual(committed(self.world.replica), [b"7.1"])
        log = self.world.replica.log
        self.assertEqual([header.base_offset for header, ended in log.producers_from(0) if ended is not None], [3])

    def test_nothing_behind_an_open_transaction(self) -> None:
        """If this failed, a record that is aborted later would have replaced the value that counts."""
        self.world.append(build_batch([(b"k", b"good", (), 0)]))
        self.world.append(record(7, 0))
        self.compact()
        self.assertEqual(estimate_gain(self.world.replica, 0, POLICY).segments, 0)
        finish(self.world.replica, 7, committed=False)
        self.world.node.run()
        for _ in range(2):
            self.compact()
        self.assertEqual(committed(self.world.replica), [b"good"])
        self.assertLess(self.world.replica.log.size_bytes, 4000)

    def test_markers_stay_while_anything_may_need_them(self):
        """If this failed, a snapshot or another replica could be left with a transaction that never ends."""
        self.world.append(record(7, 0))
        replica = mock.Mock(producers=self.world.replica.producers)
        replica.log.start_producers.return_value = replica.producers.state.encode()
        self.patch(passes, "EndedTransactions", lambda _aborted, kept, settled: (list(kept), settled))
        for others, own, snapshot in (3, 5, 5), (5, 3, 5), (5, 5, 3), (3, 5, None):
            replica.log.compacted, replica.log.snapshots.oldest_offset.return_value = own, snapshot
            self.assertEqual(passes.ended_transactions(replica, others), ([7], 3))
