"""Names of directories: every topic that can be created has one, and it tells which partition it holds."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.model import MAX_TOPIC_NAME, TopicPartition
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from nebula.storage.layout import MAX_NAME_BYTES, LogLayout, NodeLayout, is_cut
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.host import ManualHost
from tests.support.tiers import in_tier

TIER = "quick"

TOPICS = st.text("ab0-_.", min_size=1, max_size=MAX_TOPIC_NAME).filter(lambda name: name not in (".", ".."))


class LayoutTests(SynchronousTestCase):
    """`NodeLayout.log`, and what a start reads of it."""

    @in_tier("gate")
    @given(TOPICS, st.integers(0, 9_999), st.integers(1, 10**9))
    def test_every_name_fits(self, topic: str, index: int, group: int) -> None:
        """If this failed, a topic would be created whose partitions, or whose later ones, cannot be opened."""
        path = NodeLayout("/d").log(group, f"{topic}-{index}")
        self.assertLessEqual(len(path.rpartition("/")[2]), MAX_NAME_BYTES)
        self.assertEqual(LogLayout(path).directory, path)

    def test_old_directories(self) -> None:
        """If this failed, a node would not find the logs that an earlier version has made."""
        name = "t" * 244 + "-0"
        self.assertEqual(NodeLayout("/d").log(7, name), f"/d/partitions/00000007-{name}")

    def test_the_longest_names(self) -> None:
        """If this failed, records of topics with long names, or of a later partition, were not stored,
        or lost by a restart."""
        disk = SimulatedDisk()
        places = [
            TopicPartition("a" * 249, 0),
            TopicPartition("b" * 244, 0),
            TopicPartition("b" * 244, 9_999),
            TopicPartition("c", 1),
        ]
        host = ManualHost(disk)
        for group, place in enumerate(places, 1):
            batch = build_batch([(None, b"v", (), 0)])
            stored = host.open(group, place=place).append(batch, read_header(batch))
            host.run()
            self.assertEqual(self.successResultOf(stored), 0)
        self.assertEqual([is_cut(name) for name in sorted(disk.listdir("/d/partitions"))], [True, False, True, False])
        host.replicas.close()
        again = ManualHost(disk)
        list(again.replicas.reopen())
        self.assertEqual(
            {group: replica.tp for group, replica in again.replicas.groups.items()}, dict(enumerate(places, 1))
        )
        self.assertEqual({replica.end.offset for replica in again.replicas.groups.values()}, {1})
