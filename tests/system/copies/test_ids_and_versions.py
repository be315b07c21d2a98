"""IDs and versions in the copies of a topic to which partitions were added."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import Conflict
from tests.broker.mirrors.pair import Pair
from tests.system.copies.machines import TieredBackups
from tests.system.copies.world import ARCHIVE, LOG, World

TIER = "full"
ALSO_TESTS = ("backup", "broker/mirrors", "broker/tiers", "broker/kafka")
KEYS = [f"key-{number}" for number in range(20)]
EVENTS = [(key, "1") for key in KEYS] + [(None, "1")] * 20


class CopyCase(SynchronousTestCase):
    def write_and_grow(self, client, topic):
        """Store the first half of the IDs with two partitions, and the second half with five."""
        client.add_partitions(topic, 2)
        self.stored = client.publish_many(topic, EVENTS, ids=range(40))
        client.add_partitions(topic, 5)
        self.stored += client.publish_many(topic, EVENTS, ids=range(40, 80))
        client.publish(topic, "account", "1")
        with client.view(topic) as view:
            self.version = view.entry("account").version

    def check_promises(self, client, topic):
        again = client.publish_many(topic, EVENTS * 2, ids=range(80))
        self.assertEqual(again, [each | {"duplicate": True} for each in self.stored])
        self.assertFalse(client.publish(topic, KEYS[0], "1", id="new")["duplicate"])
        # The copy may lack records that the reader of this version has seen.
        self.assertRaises(Conflict, client.publish, topic, "account", "2", if_version=self.version)
        with client.view(topic) as view:
            value, version = view.entry("account")
            self.assertEqual((value, version.partition), (1, self.version.partition))
            client.publish(topic, "account", "2", if_version=version)
            self.assertRaises(Conflict, client.publish, topic, "account", "3", if_version=version)


class RestoreTests(CopyCase):
    def setUp(self):
        self.world = world = self.enterContext(World())
        self.live, self.site = (world.start(world.new_site()) for _ in range(2))
        self.place = str(world.folder / "backup")
        self.live.client.create_topic(LOG, 1)

    def copy(self, *options):
        self.assertEqual(self.live.run("backup", "create", self.place).code, 0)
        self.assertEqual((result := self.site.run("backup", "restore", self.place, *options)).code, 0, result)

    def test_a_restore_under_another_name(self):
        """If this failed, a webhook that is repeated after a restore would be stored again."""
        self.write_and_grow(self.live.client, LOG)
        self.copy("-t", f"{LOG}=copy")
        self.check_promises(self.site.client, "copy")

    def test_a_continued_restore(self):
        """If this failed, a migration would know only the partition counts of its two passes."""
        self.copy("--keep-closed")
        self.write_and_grow(self.live.client, LOG)
        self.copy()
        self.check_promises(self.site.client, LOG)

    def test_a_rescue_into_a_larger_topic(self):
        """If this failed, rescued records would lie in partitions in which no repeat looks for them."""
        self.write_and_grow(self.live.client, LOG)
        self.world.stop(self.live)
        self.site.client.create_topic(LOG, 7)
        directory = str(next(self.live.folder.rglob("identity.json")).parent)
        self.assertEqual((result := self.site.run("log", "rescue", directory, "--yes")).code, 0, result)
        self.check_promises(self.site.client, LOG)

    def test_apply(self):
        """If this failed, a file that adds partitions or prunes configs would make a topic forget its IDs."""
        self.write_and_grow(self.live.client, LOG)
        (path := self.world.folder / "topics.toml").write_text(f"[topics.{LOG}]\npartitions = 7\n")
        self.assertEqual((result := self.live.run("apply", str(path), "--prune", "--yes")).code, 0, result)
        again = self.live.broker.client().publish_many(LOG, EVENTS * 2, ids=range(80))
        self.assertEqual(again, [each | {"duplicate": True} for each in self.stored])


class TierTests(CopyCase):
    def lose_the_cluster(self, has_backup):
        machine = TieredBackups()
        self.addCleanup(machine.teardown)
        machine.begin(has_backup)
        world = machine.world
        self.write_and_grow(world.live.client, ARCHIVE)
        machine.change([])
        world.stop(world.live)
        site = world.start(world.new_site(tier=machine.url + "x"))
        result = site.run("backup", "restore", machine.url, *([] if has_backup else ["--tier-only"]))
        self.assertEqual(result.code, 0, result)
        self.check_promises(site.client, ARCHIVE)

    def test_partitions_after_the_backup(self):
        """If this failed, a restore would take the partitions from the tier, and their history from the backup."""
        self.lose_the_cluster(has_backup=True)

    def test_without_a_backup(self):
        """If this failed, the tier alone would not be enough to recognize a repeated ID."""
        self.lose_the_cluster(has_backup=False)


class PromotionTests(CopyCase):
    def test_a_promotion_without_the_source(self):
        """If this failed, a webhook that is repeated after a failover to the standby would be stored again."""
        pair = self.enterContext(Pair()).start()
        pair.old.client.create_topic(LOG, 1)
        pair.new.mirror("create", "old")
        pair.wait_for_copy(LOG)
        self.write_and_grow(pair.old.client, LOG)
        pair.wait_for_copy(LOG)
        pair.new.mirror("promote", "old", "--now")
        self.check_promises(pair.new.client, LOG)
