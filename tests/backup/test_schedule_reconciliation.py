"""Copies of a topic and its schedule topic that end at different moments."""

import time
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup import end_offsets, making
from nebula.backup.cluster_access import ClusterAccess
from nebula.backup.places import place_at
from nebula.backup.schedule_reconciliation import reconcile
from nebula.cluster.cleaning import CompactionConfig
from nebula.errors.client import TimedOut
from nebula.model import TopicPartition
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.backup.test_backup import back_up, restore
from tests.broker.schedules.test_schedules import SCHEDULES, folder, values
from tests.cli.running import nebula
from tests.support.tiers import in_tier

TIER = "quick"
ALSO_TESTS = ("broker/schedules",)

FIRST, SECOND, OWN = TopicPartition("jobs", 0), TopicPartition("jobs", 1), TopicPartition(SCHEDULES, 0)
ALL = ["before", "first", "pending", "second"]


def schedule_four(broker):
    """One record is delivered, one for each partition is due in an hour, and one after that."""
    client, now = broker.client(), time.time()
    client.create_topic("jobs", 2)
    for value, partition, hours in (("before", 0, 1), ("first", 0, 3), ("second", 1, 3), ("pending", 1, 5)):
        client.publish("jobs", "k", value, partition=partition, at=now + hours * 3600, schedule_id=value)
    broker.advance(hours=2)
    return client


def all_delivered(broker, topic="jobs"):
    client = broker.client()
    broker.advance(hours=6)
    eventually("no schedule is pending", lambda: client.schedules(topic)[0].pending == 0)
    broker.advance(seconds=1)
    return values(client, topic)


class RestoreCase(SynchronousTestCase):
    """The fixture of `RestoreTests`, here and in other modules."""

    schedule = staticmethod(schedule_four)

    def setUp(self):
        self.old, self.new = self.enterContext(Broker()), self.enterContext(Broker())
        self.client = self.schedule(self.old)
        self.before = ClusterAccess(self.client).offsets([FIRST, SECOND, OWN])
        self.old.advance(hours=2)

    def backup_with(self, spans):
        path = str(folder(self) / "kept")
        with mock.patch.object(end_offsets, "consistent_offsets", return_value=spans):
            back_up(self.client, place_at(path), ["jobs"])
        return path

    def restore(self, spans, name):
        topics = "-t", f"jobs={name}", "-t", f"{SCHEDULES}=__schedules.{name}"
        return nebula("backup", "restore", self.backup_with(spans), *topics, "-b", self.new.bootstrap)


class RestoreTests(RestoreCase):
    @in_tier("gate")
    def test_a_reused_id_and_an_interruption(self):
        """If this failed, recovering a record would replace the next schedule of its ID,
        or a second run would repeat or forget it."""
        self.client.publish("jobs", "k", "again", at=time.time() + 5 * 3600, schedule_id="first")
        place, other = place_at(self.backup_with({FIRST: self.before[FIRST]})), self.new.client()
        with mock.patch.object(other, "alter_topic_configs", side_effect=TimedOut("no response")):
            (missing,) = restore(other, place).missing
        self.assertIn("nebula schedule reconcile jobs", missing)
        configs = {name: each.value for name, each in other.topic_configs(SCHEDULES).items()}
        self.assertFalse(CompactionConfig.of(configs).compact)
        self.assertEqual(reconcile(other, ["jobs"]), ([], []))
        self.assertEqual(all_delivered(self.new), ["again", *ALL])

    def test_a_lost_record_is_named(self):
        """If this failed, a restore would succeed although neither topic has a record."""
        with mock.patch.object(
            making,
            "committed_between",
            lambda data, aborted, _at, end, kept=making.committed_between: kept(data, aborted, 2, end),
        ):
            ran = self.restore({FIRST: self.before[FIRST]}, "copy")
        self.assertEqual(ran.code, 1)
        self.assertIn("has compacted: 'first'", " ".join(ran.err.split()))

    @in_tier("gate")
    def test_a_renamed_target(self):
        """If this failed, following the command's advice would deliver a copy's schedules to the live
        topic a second time."""
        restore = "backup", "restore", self.backup_with({}), "-b", self.new.bootstrap, "-t", "jobs=copy"
        advice = f"-t {SCHEDULES}=__schedules.copy"
        ran = nebula(*restore, "-t", SCHEDULES)
        self.assertEqual((ran.code, advice in " ".join(ran.err.split())), (1, True), ran)
        self.assertNotIn(SCHEDULES, self.new.client().topics(internal=True))
        ran = nebula(*restore)
        self.assertEqual((ran.code, advice in ran.err), (0, True), ran)
