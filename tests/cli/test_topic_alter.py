"""The changes of a topic that need --yes, with a node in this process."""

from nebula.backup.cluster_access import ClusterAccess
from nebula.errors.client import NotAuthorised
from tests.cli.fake_cluster import respond
from tests.cli.test_backup_commands import NodeCase

TIER = "quick"
ALSO_TESTS = ("operations",)

REFUSED = "nothing was changed; add --yes"


class AlterTests(NodeCase):
    """The topic "orders" has one record without a key."""

    def partitions(self, topic="orders"):
        return len(self.client.offsets(topic))

    def test_a_change_that_deletes_records(self):
        """If this failed, a mistyped retention would delete all records, or a script would take a preview for done."""
        for name, value, effect in (
            ("retention.ms", "30", "older than 30 ms"),
            ("retention.bytes", "1000", "oldest records of each partition"),
            ("cleanup.policy", "compact", "Compaction will delete"),
        ):
            before, alter = self.config("orders", name), f"topic alter orders -c {name}={value}"
            self.expect(1, f"{alter} -p 2", effect, REFUSED)
            self.assertEqual((self.config("orders", name), self.partitions()), (before, 1))
        self.expect(0, "topic alter orders -c retention.ms=30d --yes", "changed orders")
        self.assertEqual(self.config("orders", "retention.ms"), str(30 * 86_400_000))

    def test_harmless_changes(self):
        """If this failed, scripts would need --yes for changes that lose nothing, or a mistake would be hidden."""
        for change in ("-c retention.ms=-1", "-c segment.ms=1h", "--unset segment.ms", "-p 2"):
            self.expect(0, f"topic alter orders {change}", "changed orders", without=["warning"])
        self.client.create_topic("empty", 1)
        self.expect(0, "topic alter empty -c cleanup.policy=compact -p 2", "changed empty")
        self.expect(1, "topic alter orders -c nebula.retention.segments=many", without=["--yes"])
        self.expect(2, "topic alter orders --unset retention.m", "did you mean retention.ms")

    def test_a_return_to_the_clusters_default(self):
        """If this failed, --unset would apply a shorter retention without --yes."""
        self.client.alter_topic_configs("orders", {"retention.ms": -1})
        ClusterAccess(self.client).set_configs(None, {"log.retention.ms": "86400000"})
        self.expect(1, "topic alter orders --unset retention.ms", "older than 1 day", REFUSED)
        self.patch(ClusterAccess, "defaults", lambda _access: respond(NotAuthorised()))
        self.expect(1, "topic alter orders --unset retention.ms", "may delete records", REFUSED)
        self.assertEqual(self.config("orders", "retention.ms"), "-1")

    def test_a_return_to_the_built_in_default(self):
        """If this failed, --unset would warn of deletions that the default does not make."""
        self.client.alter_topic_configs("orders", {"retention.ms": -1})
        self.expect(0, "topic alter orders --unset retention.ms", without=["warning"])

    def test_deleting_what_groups_have_passed(self):
        """If this failed, the minimum age would take no unit, or turning the deletion on would need no --yes."""
        alter = "topic alter orders -c nebula.retention.consumed="
        self.expect(1, alter + "7d", "older than 7 days as soon as all groups", REFUSED)
        self.expect(0, alter + "7d --yes")
        self.expect(0, alter + "8d", without=["warning"])
        self.expect(1, alter + "true", "This deletes records as soon as", REFUSED)
        self.expect(2, alter + "soon")

    def test_more_partitions_for_keys(self):
        """If this failed, tombstones would miss their keys' values, or a key's records lose their order, unasked."""
        self.client.create_topic("customers", 1, configs={"cleanup.policy": "compact"})
        for topic, effect in (("customers", "tombstones"), ("orders", "before their old ones")):
            self.client.publish(topic, "ada", "address")
            self.expect(1, f"topic alter {topic} -p 6", effect, REFUSED)
            self.assertEqual(self.partitions(topic), 1)
            self.expect(0, f"topic alter {topic} -p 6 --yes")
            self.assertEqual(self.partitions(topic), 6)

    def test_keys_before_the_examined_records(self):
        """If this failed, silence would suggest that no record of the topic has a key."""
        self.expect(0, "topic alter orders -p 2", without=["not examined"])
        self.client.publish_many("orders", [("ada", "old")] + [(None, "new")] * 100, partition=0)
        self.expect(0, "topic alter orders -p 3", "older ones were not examined")
