"""A queue's waiting retries go with its positions, or the backup says that they do not."""

from nebula.backup import making
from nebula.backup.catalog import BackupFailed
from nebula.backup.cluster_access import ShareProgress
from nebula.backup.restore_points import prune
from nebula.errors.client import NotAuthorised, TimedOut
from nebula.levels import OLDEST
from nebula.model import TopicPartition
from nebula.records.retries import GROUP_CONFIG
from tests.backup.memory_cluster import COMPACTED, T0, MemoryCase, MemoryCluster, before

TIER = "quick"

RETRIES, SCHEDULES = TopicPartition("retry.q", 0), "__schedules.retry.q"
ALL = [SCHEDULES, "retry.q", "t"]


class RetryCase(MemoryCase):
    """The share group "q" has finished the topic "t"."""

    def setUp(self):
        super().setUp()
        self.old.shares["q"] = {T0: ShareProgress(4, [])}

    def begin_retries(self):
        """One retry is due, and none is scheduled."""
        self.old.create_topic(RETRIES.topic).write("b")
        self.old.create_topic(SCHEDULES, configs=COMPACTED)
        self.old.shares["q"][RETRIES] = ShareProgress(0, [])


class BackupTests(RetryCase):
    def test_a_selected_topic_brings_its_retries(self):
        """If this failed, a restored queue would take the jobs that waited for a retry for finished."""
        self.begin_retries()
        self.old.create_topic("other")
        self.assertEqual(sorted(self.back_up(["t"]).catalog.topics), ALL)
        self.restore(notes=["was created with -t"])
        self.assertEqual((self.new.text("retry.q"), sorted(self.new.shares["q"])), ("b", [RETRIES, T0]))
        self.assertEqual(list(self.back_up(["other"]).catalog.topics), ["other"])

    def test_a_users_topic_of_that_name(self):
        """If this failed, a backup would copy a topic that was not selected, or fail because of it."""
        self.old.create_topic(RETRIES.topic)
        self.assertEqual(list(self.back_up(["t"]).catalog.topics), ["t"])

    def test_the_first_retry_during_a_backup(self):
        """If this failed, a backup would succeed with a position beyond a job whose retry it lacks."""
        for topics in (["t"], None):
            self.setUp()
            before(self.old, "all_groups", self.begin_retries, times=1)
            self.assertIn(RETRIES.topic, self.back_up(topics).catalog.topics)
        self.patch(making, "MAX_LISTINGS", 1)
        for topics in (["t"], None):
            self.setUp()
            before(self.old, "all_groups", self.begin_retries, times=1)
            self.back_up(topics, incomplete=["waiting retries of group q"], notes=["not copied"])

    def test_unknown_retries(self):
        """If this failed, a backup that could not look for retries would seem complete."""
        before(self.old, "describe_topic", NotAuthorised("no"), lambda name: name == RETRIES.topic)
        self.back_up(["t"])
        self.old.reports["levels"] = {"finalized": 8}
        self.back_up(["t"], notes=["not verified: whether retry.q has waiting retries"])
        before(self.old, "describe_topic", TimedOut("slow"), lambda name: name == RETRIES.topic)
        self.back_up(["t"], incomplete=["a check for the waiting retries"])

    def test_restore_points_stay_one_series(self):
        """If this failed, `--keep` would never remove the restore points from before the first retry."""
        first = self.back_up(["t"]).catalog.made
        self.begin_retries()
        self.back_up(["t"])
        prune(self.place, 1)
        self.assertNotIn(f"catalogs/{first}.json", self.place.names())


class RestoreTests(RetryCase):
    def setUp(self):
        super().setUp()
        self.begin_retries()
        self.back_up()
        self.new = MemoryCluster("old")

    def test_a_returning_topic_brings_its_retries(self):
        """If this failed, `restore -t` would set a queue's position, and leave out the jobs that waited."""
        self.restore("t")
        self.assertEqual((self.new.topics(internal=True), sorted(self.new.shares["q"])), (ALL, [RETRIES, T0]))

    def test_the_owner_needs_nebula(self):
        """If this failed, a restored retry topic would lose its group, or Kafka would refuse it."""
        self.old.topic("retry.q").configs[GROUP_CONFIG] = "q"
        self.back_up()
        for level, owner in ((OLDEST, "q"), (0, None)):
            self.new = MemoryCluster("old")
            self.new.reports["levels"] = {"finalized": level}
            self.restore("t")
            self.assertEqual(self.new.topic("retry.q").configs.get(GROUP_CONFIG), owner)

    def test_an_interrupted_restore(self):
        """If this failed, a rerun would take the closed retry topic for the live one, and leave it closed."""
        self.restore("t", keep_closed=True)
        self.restore("t")
        self.assertEqual([self.new.topic(name).configs.get("nebula.restoring") for name in ALL], [None] * 3)

    def test_live_retries_stay(self):
        """If this failed, a deleted topic could not return beside its queue's retry topic,
        or would return without its retries beside another topic of that name."""
        self.new.create_topic(RETRIES.topic).write("xy")
        self.assertRaisesRegex(BackupFailed, "already has a topic 'retry.q'", self.restore, "t")  # it is a user's
        self.new.create_topic(SCHEDULES, configs=COMPACTED)
        self.restore("t")
        self.assertEqual((self.new.text("retry.q"), self.new.text()), ("xy", "abcd"))

    def test_retries_go_to_another_cluster_too(self):
        """If this failed, a queue that is moved with -t would lose its waiting retries, or do so with status 0."""
        self.new.id = "new"
        self.restore("t")
        self.assertEqual((self.new.text("retry.q"), sorted(self.new.shares["q"])), ("b", [RETRIES, T0]))
        self.new.known.clear()
        for name in ("retry.q", "__schedules.retry.q"):
            self.new.create_topic(name)
        self.restore("t", missing=["the records of retry.q"])

    def test_no_retries_without_positions(self):
        """If this failed, a copy of a topic beside the live one would make old jobs run again."""
        self.restore("t=copy", notes=["under a new name has no positions"])
        self.assertEqual(self.new.topics(internal=True), ["copy"])
