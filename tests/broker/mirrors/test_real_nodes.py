"""Mirrors of compacted topics, mirrored topics in tiered storage, and failures in both clusters."""

import signal
import tempfile
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.model import TopicPartition
from nebula.testing.processes import ProcessCluster, eventually
from tests.backup.test_backup import records
from tests.broker.mirrors.pair import Pair
from tests.broker.mirrors.test_command import publish, transact
from tests.cli.running import nebula
from tests.support.s3_server import shared_server

TIER = "full"
NEEDS = ("s3",)


class CompactionTests(SynchronousTestCase):
    def test_tombstones_may_be_missed(self) -> None:
        """If this failed, a mirror that was down for long would keep deleted keys without a warning,
        or take compaction for a loss."""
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


class FailureTests(SynchronousTestCase):
    def test_both_clusters_fail(self) -> None:
        """If this failed, a failover or a move at the source, or a lost disk in the mirror,
        would stop the mirror or shift its offsets."""
        source = self.enterContext(ProcessCluster(3))
        sources = Path(self.enterContext(tempfile.TemporaryDirectory()), "sources.toml")
        sources.write_text(f'[old]\nbrokers = "{source.bootstrap}"\n')
        mirror = self.enterContext(ProcessCluster(3, settings={"SOURCES_FILE": str(sources)}))
        old, new = (self.enterContext(NebulaClient(cluster.bootstrap, timeout=120)) for cluster in (source, mirror))
        writer = self.enterContext(NebulaClient(source.bootstrap, timeout=120, transactional_id="t"))
        old.create_topic("orders", 2)
        self.assertEqual(nebula("mirror", "create", "old", "-b", mirror.bootstrap).code, 0)
        committed: dict[tuple[int, int], object] = {}

        def follow() -> None:
            publish(old, "orders", 20)
            for value in ("committed", "aborted"):
                transact(writer, "orders", value)
            eventually(
                "it is copied", lambda: "orders" in new.topics() and new.offsets("orders") == old.offsets("orders"), 120
            )
            received = records(new, "orders")
            self.assertLess(committed.items(), received.items())
            committed.update(received)

        follow()
        leader = source.leader_of("orders", 0)
        source.kill(leader, signal.SIGKILL)
        follow()
        source.restart(leader)
        old.move_replicas({TopicPartition("orders", 1): [2]})
        leader = mirror.leader_of("orders", 0)
        mirror.kill(leader, signal.SIGKILL)
        mirror.wipe(leader)
        follow()
        mirror.restart(leader)
        partitions = [TopicPartition("orders", number) for number in range(2)]

        def has_healed() -> bool:
            publish(old, "orders", 2)
            return [len(quorum.isr) for quorum in new.quorums(partitions).values()] == [3, 3] and not old.moving()

        eventually("the new disk votes", has_healed, 120)
        follow()
        promoted = nebula("mirror", "promote", "old", "-b", mirror.bootstrap)
        self.assertEqual(promoted.code, 0, promoted)
        self.assertEqual(
            (records(new, "orders"), new.offsets("orders")), (records(old, "orders"), old.offsets("orders"))
        )


class TierTests(SynchronousTestCase):
    def test_tiered(self) -> None:
        """If this failed, a mirror whose last records are only in the bucket would not resume,
        or would be compacted."""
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
            other_replica
            for other_replica in pair.new.broker.cluster.node.replicas.by_name.values()
            if other_replica.name == "orders-0"
        )
        eventually("no record is local", lambda: replica.local_start == 10)
        pair.new.stop()
        publish(pair.old.client, "orders", 10)
        pair.new.start()
        pair.wait_for_copy("orders")
        pair.old.client.alter_topic_configs("orders", {"cleanup.policy": "compact"})
        eventually("compaction is refused", lambda: "not supported for compacted" in pair.new.mirror("status", "old"))
