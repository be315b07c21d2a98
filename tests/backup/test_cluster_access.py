"""The requests that `MemoryCluster` replaces, on a real broker."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.cluster_access import ClusterAccess, StoredOffset
from nebula.cluster.groups.records import OffsetWriter
from nebula.cluster.shares.spans import StoredSpan
from nebula.errors.client import (
    ClientError,
)
from nebula.model import TopicPartition
from nebula.records.record import build_batch
from nebula.testing import Broker
from tests.backup.memory_cluster import T0, T1

TIER = "quick"


class RequestTests(SynchronousTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())
        self.client = self.broker.client()
        self.cluster = ClusterAccess(self.client)
        self.client.create_topic("t", 2, 1)
        self.client.publish_many("t", [("k", "v")] * 3, partition=0)

    def test_an_open_transaction(self):
        """If this failed, a backup would include an open transaction, or could not see what is behind it."""
        cluster, writer = self.cluster, self.broker.client(transactional_id="w")
        with writer.transaction():
            writer.publish("t", "k", "open", partition=0)
            self.assertEqual((cluster.offsets([T0]), cluster.high_watermarks([T0])), ({T0: (0, 3)}, {T0: 4}))
            self.assertEqual(
                [b"open" in bytes(data) for data in (cluster.fetch(T0, 0).data, cluster.fetch_uncommitted(T0, 0))],
                [False, True],
            )
        self.assertEqual(cluster.offsets_at("t", 0), {0: 0})

    def test_positions_and_refusals(self):
        """If this failed, positions would lose their details, or a refused request would count as done."""
        cluster, spans = self.cluster, [StoredSpan(1, 2, 2, 1)]
        for group, offset in (
            ("g", StoredOffset(0, "m")),
            ("reset", StoredOffset(1, "", writer=OffsetWriter.FIRST_RESET)),
        ):
            cluster.commit(group, {T0: offset, T1: offset._replace(offset=-1)})
            self.assertEqual(cluster.stored_offsets(group), {T0: offset})
        cluster.set_share_offsets("q", {T0: 0}, {T0: spans})
        self.assertEqual(cluster.share_positions("q"), {T0: (0, spans)})
        self.assertRaises(ClientError, cluster.set_share_offsets, "q", {TopicPartition("t", 9): 0})
        self.assertRaises(
            ClientError, cluster.restore_batches, T0, bytes(build_batch([(b"k", b"v", (), 0)]))[:-1] + b"?"
        )
        self.assertRaises(ClientError, cluster.set_node_configs, 1, {"log.cleaner.backoff.ms": "soon"})
        cluster.set_node_configs(1, {"log.cleaner.backoff.ms": "9000"})
        cluster.set_configs(None, {"log.retention.ms": "-1"})
        self.assertEqual(
            (self.client.node_configs(1)["log.cleaner.backoff.ms"].value, cluster.defaults()),
            ("9000", {"log.retention.ms": "-1"}),
        )
