"""Seeded backups of an exactly-once pipeline that never pauses, and that moves between any two reads of the backup."""

from itertools import count
from random import Random

from nebula.backup import catalog_state, making, transaction_history
from nebula.backup.cluster_access import StoredOffset
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.cluster.groups.records import Committed, offset_key, offset_value
from nebula.model import TopicPartition
from nebula.records.batch import TRANSACTIONAL
from nebula.records.record import build_batch
from tests.backup.memory_cluster import NOW_MS, MemoryCase, MemoryCluster

TIER = "quick"

STAGES = {"first": ("in", "middle"), "second": ("middle", "out")}
"""The input and the output of each group."""
PARTITIONS, SEEDS = range(2), range(40)


def write_offset(log, producer, group, tp, offset):
    """Append the record with which a transaction commits a group's offset."""
    row = offset_key(group, *tp), offset_value(Committed(offset, -1, "", NOW_MS)), (), NOW_MS
    log.open.setdefault(producer, log.end)
    log.append(build_batch([row], producer_id=producer, attributes=TRANSACTIONAL))


class BusyCluster(MemoryCluster):
    """Each stage has two workers, which take turns with its input's partitions.
    The first stage writes each value twice."""

    def __init__(self, seed):
        super().__init__("old")
        self.random, self.taken, self.values = Random(seed), set(), count()
        for name in ("in", "middle", "out", OFFSETS_TOPIC):
            self.create_topic(name, len(PARTITIONS))
        self.workers = [self.work(number, group) for number, group in enumerate([*STAGES] * 2, 1)]
        self.steps = self.random.choice([1, 3])

    def run(self, steps):
        for _ in range(steps):
            next(self.random.choice(self.workers))

    def work(self, producer, group):
        source, target = STAGES[group]
        has_epochs, offsets_log = self.random.random() < 0.6, self.log(OFFSETS_TOPIC, [*STAGES].index(group))
        for epoch in count(1):
            tp = TopicPartition(source, self.random.choice(PARTITIONS))
            if source == "in":
                self.publish_later(source, None, b"%d" % next(self.values), tp.partition)
            at = self.committed.get(group, {}).get(tp, StoredOffset(0, "")).offset
            if tp in self.taken or not (records := self.consume(*tp, at)[:3]):
                yield
                continue
            self.taken.add(tp)
            logs = {offsets_log: None}
            for record in records if source == "middle" else 2 * records:
                logs[log := self.log(target, self.random.choice(PARTITIONS))] = None
                log.write([record.value.decode()], producer)
                yield
            write_offset(offsets_log, producer, group, tp, records[-1].offset + 1)
            yield
            is_committed = self.random.random() < 0.85
            self.states[producer] = "PrepareCommit" if is_committed else "PrepareAbort"
            for log in self.random.sample([*logs], len(logs)):
                for _ in range(self.random.choice([1, 1, 1, 6])):
                    yield
                log.finish(producer, is_committed, epoch * has_epochs)
                if log is offsets_log and is_committed:
                    self.commit(group, {tp: StoredOffset(records[-1].offset + 1, "")})
            del self.states[producer]
            self.taken.remove(tp)

    def _each(self, read, items):
        """Like the nodes of a cluster, answer for each item at another time."""
        found = {}
        for item in self.random.sample(sorted(items), len(items)):
            self.run(self.random.randint(0, self.steps))
            found |= read([item])
        return found

    def offsets(self, partitions, timeout=None):
        return self._each(super().offsets, list(partitions))

    def high_watermarks(self, partitions):
        return self._each(super().high_watermarks, list(partitions))

    def transaction_states(self, producers):
        return self._each(super().transaction_states, list(producers))

    def stored_offsets(self, group):
        self.run(self.random.randint(0, 10))
        return super().stored_offsets(group)


class PipelineTests(MemoryCase):
    def setUp(self):
        super().setUp()
        for module in catalog_state, making, transaction_history:  # threads would make a seed irreproducible
            self.patch(module, "send_concurrently", lambda request, items: list(map(request, items)))

    def assert_consistent(self, seed, earlier):
        for group, (source, target) in STAGES.items():
            consumed = []
            for tp in (TopicPartition(source, number) for number in PARTITIONS):
                at = self.new.committed.get(group, {}).get(tp, StoredOffset(0, "")).offset
                self.assertGreaterEqual(at, earlier[group].get(tp, (0,))[0], f"seed {seed}")
                consumed += [each.value for each in self.new.consume(*tp) if each.offset < at]
            written = [each.value for number in PARTITIONS for each in self.new.consume(target, number)]
            self.assertEqual(sorted(written), sorted(consumed * (2 if source == "in" else 1)), f"seed {seed}")

    def test_output_and_offsets_agree(self):
        """If this failed, a backup beside an exactly-once application would be incomplete, or the application would
        lose or repeat output after a restore, also in a standby that was filled from an earlier restore point."""
        with_ranges = 0
        for seed in SEEDS:
            self.bucket.objects.clear()
            self.old, standby = BusyCluster(seed), MemoryCluster("standby")
            for _ in range(2):
                self.old.run(40)
                earlier = {group: dict(self.old.committed.get(group, {})) for group in STAGES}
                with_ranges += any(topic.left_out for topic in self.back_up().catalog.topics.values())
                self.new = MemoryCluster("new")
                self.restore()
                self.assert_consistent(seed, earlier)
                self.new = standby
                self.restore(keep_closed=True)
            self.restore()
            self.assert_consistent(seed, earlier)
        self.assertGreater(with_ranges, len(SEEDS) // 4)
