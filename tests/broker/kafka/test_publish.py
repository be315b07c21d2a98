"""Publishing in process: records from another node pass the same checks as those from a client."""

import base64
import tempfile
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.admission import RecordsRefused
from nebula.cluster.topics import BadTopicName
from nebula.model import Buffer, NotLeading
from nebula.records.batch import RefusedBatch
from nebula.records.control import term_marker
from tests.broker.replicas.test_hotpath import TOPIC, Leader, batch
from tests.support.shared_clusters import spoiled

TIER = "quick"


class PeersPublishTests(SynchronousTestCase):
    """A node that leads one partition, and is sent records for it by another node."""

    def leader(self, **configs: str) -> Leader:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        return Leader(folder.name, **configs)

    def publish(self, leader: Leader, records: Buffer, topic: str = TOPIC, index: int = 0) -> Deferred[Any]:
        done = leader.broker.publisher.publish_here(topic, index, base64.b64encode(records).decode())
        leader.run()
        leader.acknowledge()
        return done

    def test_a_batch_in_order(self) -> None:
        """If this failed, a node could publish only to the partitions that it leads itself."""
        self.assertEqual(self.successResultOf(self.publish(self.leader(), batch())), {"partition": 0, "offset": 0})

    def test_batches_that_no_client_may_write(self) -> None:
        """If this failed, a node with a fault could write what breaks the log of every replica, and its consumers."""
        leader = self.leader(**{"max.message.bytes": "500"})
        before = leader.replica.raft.end()
        for records in (
            term_marker(5, 0, 0),
            spoiled(batch(), 61, b"?"),
            batch(b"x" * 600),
            batch() + batch(),
            b"",
            b"x" * 99,
        ):
            self.failureResultOf(self.publish(leader, records), RefusedBatch)
        self.failureResultOf(self.publish(leader, batch(), index=1), NotLeading)
        self.failureResultOf(self.publish(leader, batch(), "__consumer_offsets"), BadTopicName)
        self.assertEqual(leader.replica.raft.end(), before)

    def test_the_topics_requirements(self) -> None:
        """If this failed, a compacted topic could get records without a key, which compaction cannot keep."""
        self.failureResultOf(self.publish(self.leader(**{"cleanup.policy": "compact"}), batch()), RecordsRefused)
