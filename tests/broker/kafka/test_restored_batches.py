"""The batches that a topic accepts during a restore, and the restore of users."""

import json

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.records.committed_batches import batch_for_restore
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.records.batch import walk
from nebula.records.compaction import MAX_FILLER_OFFSETS, filler_batch
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.broker.kafka.test_authorization import GuardedNode, allow
from tests.support.simulator.broker import ManualBroker

TIER = "quick"

BATCH = build_batch([(b"k", b"v", (), 1_700_000_000_000)] * 3)


class RestoredBatchTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.node = ManualBroker()
        self.node.create("t", nebula_restoring="true")

    def send(self, *batches: bytes) -> tuple[int, int]:
        """Publish, and return the error's code and the offset."""
        data = {"index": 0, "records": memoryview(bytearray(b"".join(batches)))}
        body = {
            "transactional_id": None,
            "acks": -1,
            "timeout_ms": 1000,
            "topic_data": [{"name": "t", "partition_data": [data]}],
        }
        response = self.node.ask("Produce", 9, body)
        if hasattr(response, "addCallback"):
            for _ in range(5):
                self.node.step_on()
            response = self.successResultOf(response)
        row = response["responses"][0]["partition_responses"][0]
        return row["error_code"], row["base_offset"]

    def log(self) -> list[tuple[int, int, int]]:
        """Base offset, end and number of records of each batch."""
        replica = self.node.broker.partitions.leader(self.node.cluster.topic("t"), 0)
        data = b"".join(map(bytes, replica.read(0, 1 << 20)))
        return [(header.base_offset, header.end_offset, header.count) for _at, header in walk(data)]

    def test_offsets(self) -> None:
        """If this failed, records would come back at other offsets than groups have committed."""
        self.assertEqual(self.send(batch_for_restore(BATCH, 5), batch_for_restore(BATCH, 8)), (0, 8))
        far = 11 + 2 * MAX_FILLER_OFFSETS
        self.assertEqual(self.send(batch_for_restore(BATCH, far)), (0, far))
        self.assertEqual(self.log(), [
            (0, 5, 0), (5, 8, 3), (8, 11, 3), (11, 11 + MAX_FILLER_OFFSETS, 0),
            (11 + MAX_FILLER_OFFSETS, far, 0), (far, far + 3, 3),
        ])  # fmt: skip

    def test_refused(self) -> None:
        """If this failed, a producer's records would land between those of the backup,
        or something invalid would enter the log."""
        self.assertEqual(self.send(batch_for_restore(BATCH, 5))[0], 0)
        marker = bytearray(BATCH)
        marker[-1] ^= 1
        of_producer = build_batch([(b"k", b"v", (), 1)], producer_id=7, producer_epoch=0, base_sequence=0)
        for code, batches in (
            (errors.NOT_ENOUGH_REPLICAS, [BATCH]),
            (errors.NOT_ENOUGH_REPLICAS, [batch_for_restore(BATCH, 8), BATCH]),
            (errors.NOT_ENOUGH_REPLICAS, []),
            (errors.OUT_OF_ORDER_SEQUENCE_NUMBER, [batch_for_restore(BATCH, 7)]),
            (errors.OUT_OF_ORDER_SEQUENCE_NUMBER, [batch_for_restore(BATCH, 8), batch_for_restore(BATCH, 10)]),
            (errors.INVALID_RECORD, [batch_for_restore(BATCH, 1 << 61)]),
            (errors.INVALID_RECORD, [batch_for_restore(of_producer, 8)]),
            (errors.CORRUPT_MESSAGE, [batch_for_restore(marker, 8)]),
            (errors.CORRUPT_MESSAGE, [batch_for_restore(BATCH, 8)[:-1]]),
        ):
            self.assertEqual(self.send(*batches)[0], code, batches)
        self.assertEqual(self.log(), [(0, 5, 0), (5, 8, 3)])

    def test_the_end(self) -> None:
        """If this failed, the offsets of records that were deleted last would be given to others."""
        self.assertEqual(self.send(batch_for_restore(filler_batch(6, 7, 0), 6))[0], 0)
        self.assertEqual(self.log(), [(0, 6, 0), (6, 7, 0)])


class CredentialTests(SynchronousTestCase):
    ROW = ("bob", "SCRAM-SHA-256", 4096, "aa" * 16, "bb" * 32, "cc" * 32)

    def order(self, node: GuardedNode, value: str) -> int:
        config = {"name": "nebula.do/credentials", "config_operation": 0, "value": value}
        resource = {"resource_type": 4, "resource_name": "1", "configs": [config]}
        response = node.answered("IncrementalAlterConfigs", 1, {"resources": [resource], "validate_only": False})
        return response["responses"][0]["error_code"]

    def described(self, node: GuardedNode) -> object:
        resource = {"resource_type": 4, "resource_name": "", "configuration_keys": ["nebula.api/credentials"]}
        response = node.answered("DescribeConfigs", 4, {"resources": [resource], "include_synonyms": False})
        return json.loads(response["results"][0]["configs"][0]["value"])

    def test_rights(self) -> None:
        """If this failed, a user who may only read configs would get what passwords are checked with,
        or could set it."""
        node = GuardedNode()
        cluster = {"name": CLUSTER_NAME, "kind": Resource.CLUSTER}
        node.submit(allow(Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS, **cluster))
        self.assertIn("alter cluster", self.described(node)["error"]["text"])
        self.assertNotEqual(self.order(node, json.dumps(self.ROW)), 0)
        self.assertEqual(node.cluster.state.access.users.credentials, {})
        node.submit(allow(Operation.ALTER, **cluster))
        self.assertEqual(self.order(node, json.dumps(self.ROW)), 0)
        self.assertEqual(self.described(node), [list(self.ROW)])
        weak, plain = ("eve", "SCRAM-SHA-256", 1, *self.ROW[3:]), ("eve", "PLAIN", *self.ROW[2:])
        for wrong in ("", "[]", json.dumps(weak), json.dumps(plain)):
            self.assertNotEqual(self.order(node, wrong), 0)
        self.assertEqual(list(node.cluster.state.access.users.credentials), ["bob"])
