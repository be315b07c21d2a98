"""Mirrors between real brokers whose source loses records, or whose replicas and leaders move."""

import shutil
from urllib.request import urlopen

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import TopicPartition
from nebula.testing.processes import eventually
from tests.backup.test_backup import records
from tests.broker.mirrors.pair import Pair
from tests.broker.mirrors.test_command import publish

TIER = "full"


class MoveTests(SynchronousTestCase):
    def test_replicas_and_leaders_move(self) -> None:
        """If this failed, a reassignment or an election would shift, repeat or drop mirrored records."""
        pair = self.enterContext(Pair(nodes=3)).start()
        old, new = pair.old.client, pair.new.client
        tp = TopicPartition("orders", 0)
        old.create_topic("orders", 1)
        publish(old, "orders", 5)
        pair.new.mirror("create", "old")
        pair.wait_for_copy("orders")
        committed = records(new, "orders")

        def has_moved(nodes: list[int]) -> bool:
            publish(old, "orders", 2)
            return not new.moving() and new.describe_topic("orders", offsets=False).partitions[0].leader in nodes

        for nodes in ([2], [1, 3]):
            new.move_replicas({tp: nodes})
            eventually(f"the partition is on {nodes}", lambda nodes=nodes: has_moved(nodes))
            self.assertLessEqual(committed.items(), (committed := records(new, "orders")).items())
        pair.new.mirror("promote", "old")
        pair.wait_for_copy("orders")
        self.assertEqual(new.publish("orders", "k", "v")["offset"], old.offsets("orders")[0][1])


class DivergenceTests(SynchronousTestCase):
    def test_the_source_loses_records(self) -> None:
        """If this failed, a mirror would hide a loss, mix two histories in one log,
        or give up records that it has committed."""
        pair = self.enterContext(Pair()).start()
        topics = ("shorter", "rewritten", "recreated", "deleted", "expired", "intact")
        for topic in topics:
            pair.old.client.create_topic(topic, 1)
            publish(pair.old.client, topic, 5)
        pair.old.stop()
        shutil.copytree(pair.old.folder, pair.folder / "copy")
        pair.old.start()
        for topic in topics[:2]:
            publish(pair.old.client, topic, 5, "lost")
        pair.new.mirror("create", "old")
        for topic in topics:
            pair.wait_for_copy(topic)
        before = {topic: records(pair.new.client, topic) for topic in topics[:4]}

        pair.new.stop()
        pair.old.stop()
        shutil.rmtree(pair.old.folder)
        shutil.move(pair.folder / "copy", pair.old.folder)
        pair.old.start()
        old = pair.old.client
        old.delete_topic("deleted")
        old.delete_topic("recreated")
        old.create_topic("recreated", 1)
        for topic in ("rewritten", "recreated", "expired", "intact"):
            publish(old, topic, 5, "other")
            publish(old, topic, 5, "later")
        old.delete_records("expired", 0, 12)
        pair.new.start()
        reasons = {
            "shorter": "truncated to offset 5, and the mirror ends at 10",
            "rewritten": "another record at offset 5",
            "recreated": "deleted and created again",
            "deleted": "no longer has the topic",
        }
        for topic, reason in reasons.items():
            eventually(f"{topic} stops", lambda topic=topic: pair.new.partition("old", topic)["state"] == "stopped")
            self.assertIn(reason, pair.new.partition("old", topic)["reason"])
        pair.wait_for_copy("expired")
        pair.wait_for_copy("intact")
        self.assertEqual(pair.new.partition("old", "expired")["skipped_records"], 7)
        with urlopen(pair.new.broker.registry_url + "/metrics") as page:
            self.assertIn(b'nebula_mirror_skipped_records_total{mirror="old",topic="expired"} 7', page.read())
        eventually("doctor names the expiry", lambda: "7 offsets of expired-0 expired" in pair.new.run("doctor").out)
        for reason in reasons.values():
            self.assertIn(reason, pair.new.problems())

        old.delete_records("rewritten", 0, 10)  # the evidence is gone, and the partition must stay stopped
        pair.new.stop()
        pair.new.start()
        publish(old, "intact", 1)
        pair.wait_for_copy("intact")
        self.assertEqual({topic: records(pair.new.client, topic) for topic in before}, before)
        eventually(
            "the obstacles are known",
            lambda: "not being copied: rewritten-0 and shorter-0" in pair.new.mirror("status", "old"),
        )
        self.assertIn(
            "created again at the source: recreated", pair.new.run("mirror", "promote", "old", "--wait", "0").err
        )
        verified = pair.new.run("mirror", "verify", "old", "--running")
        self.assertEqual((verified.code, "at the source: deleted [topics]" in verified.out), (1, True), verified)
        pair.new.client.delete_topic("recreated")
        eventually("the new topic is copied", lambda: pair.new.partition("old", "recreated")["end"] == 10)
        pair.wait_for_copy("recreated")

        pair.old.stop()
        self.assertRegex(pair.new.mirror("promote", "old", "--now"), r"(?s)expired-0 \(7 offsets\).*last known lag")
        self.assertEqual(pair.new.client.publish("shorter", "k", "v")["offset"], 10)
        pair.old.start()
