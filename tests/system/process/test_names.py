"""Topic names that would be paths, or nothing: refused, and the data directory is all that was written to."""

import os

from twisted.trial.unittest import SynchronousTestCase

from nebula.records.record import build_batch
from nebula.testing.processes import ProcessCluster
from nebula.testing.wireclient import WireClient
from nebula.wire import errors
from tests.support.apis import Api

TIER = "full"

NAMES = ("", ".", "..", "../x", "../../x", "/x", "a/../b", "a\x00b", "a\nb", "x" * 250)


class NameTests(SynchronousTestCase):
    """One node."""

    def test_no_name_leaves_the_data_directory(self) -> None:
        """If this fails, whoever may create a topic may write, or delete, files anywhere the node may."""
        with ProcessCluster(1) as cluster, WireClient(cluster.client_address("n1")) as client:
            root = os.path.join(cluster.data_dir("n1"), "partitions")
            before = sorted(os.listdir(cluster.directory)), sorted(os.listdir(root))
            batch = build_batch([(None, b"value", (), 0)])
            for name in NAMES:
                (row,) = client.metadata([name])["topics"]
                self.assertEqual(row["error_code"], errors.INVALID_TOPIC_EXCEPTION, name)
                topic = {"name": name, "num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": []}
                body = {"topics": [topic], "timeout_ms": 5000, "validate_only": False}
                (row,) = client.call(Api.CreateTopics, 5, body)["topics"]
                self.assertEqual(row["error_code"], errors.INVALID_TOPIC_EXCEPTION, name)
                data = [{"name": name, "partition_data": [{"index": 0, "records": bytearray(batch)}]}]
                response = client.call(Api.Produce, 9, {"acks": -1, "timeout_ms": 5000, "topic_data": data})
                self.assertNotEqual(response["responses"][0]["partition_responses"][0]["error_code"], 0, name)
                (row,) = client.call(Api.DeleteTopics, 4, {"topic_names": [name], "timeout_ms": 5000})["responses"]
                self.assertNotEqual(row["error_code"], 0, name)
            self.assertEqual((sorted(os.listdir(cluster.directory)), sorted(os.listdir(root))), before)
            self.assertEqual(client.produce("x", 0, [(None, b"value")])["error_code"], 3)  # the node lives on
