"""Mirrors of compacted topics, and mirrored topics in tiered storage."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from longtests.s3_server import shared_server
from nebula.testing.processes import eventually
from tests.backup.test_backup import records
from tests.broker.mirrors.pair import Pair
from tests.broker.mirrors.test_mirrors import publish


class CompactionTests(SynchronousTestCase):
    def test_tombstones_may_be_missed(self) -> None:
        """If this failed, a mirror that was down for long would keep deleted keys without a warning, or take compaction for a loss."""
        pair = self.enterContext(Pair(retention_check=0.1)).start()
        old = pair.old.client
        configs = {
            "cleanup.policy": "compact",
            "delete.retention.ms": 1,
            "segment.ms": 1,
            "min.cleanable.dirty.ratio": 0,
        }
        old.create_topic("accounts", 1, configs=configs)
        old.publish("accounts", "deleted", "v")
        pair.new.mirror("create", "old")
        pair.wait_for_copy("accounts")
        self.assertEqual(pair.new.problems(), "")
        pair.new.stop()
        old.publish("accounts", "deleted", None)

        def is_gone() -> bool:
            old.publish("accounts", "other", "v")
            return b"deleted" not in {key for key, *_rest in records(old, "accounts").values()}

        eventually("the source has removed the tombstone", is_gone)
        pair.new.start()
        eventually("the risk is reported", lambda: "may keep deleted keys" in pair.new.problems())
        eventually("copying goes on", lambda: pair.new.client.offsets("accounts") == old.offsets("accounts"))


class TierTests(SynchronousTestCase):
    def test_tiered(self) -> None:
        """If this failed, a mirror whose last records are only in the bucket would not resume, or would be compacted."""
        store = shared_server()
        pair = self.enterContext(
            Pair(tier=store.new_url(), tier_keys_file=store.keys_file, retention_check=0.1)
        ).start()
        pair.old.client.create_topic("orders", 1)
        publish(pair.old.client, "orders", 10)
        pair.new.mirror("create", "old")
        pair.wait_for_copy("orders")
        tiered = {"remote.storage.enable": True, "local.retention.ms": 1, "nebula.tier.upload.ms": 1000}
        pair.new.client.alter_topic_configs("orders", tiered)
        replica = next(
            each for each in pair.new.broker.cluster.node.replicas.by_name.values() if each.name == "orders-0"
        )
        eventually("no record is local", lambda: replica.local_start == 10)
        pair.new.stop()
        publish(pair.old.client, "orders", 10)
        pair.new.start()
        pair.wait_for_copy("orders")
        pair.old.client.alter_topic_configs("orders", {"cleanup.policy": "compact"})
        eventually("compaction is refused", lambda: "not supported for compacted" in pair.new.mirror("status", "old"))
