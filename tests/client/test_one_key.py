"""Reading the records of one key."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.errors import InvalidArgument
from nebula.testing import Broker

TIER = "quick"


class OneKeyTests(SynchronousTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())
        self.client = self.broker.client(fetch_max_wait=0.05)
        self.client.create_topic("t", 3)

    def test_a_key_in_any_partition(self):
        """If this failed, a key's history would lack the records of a producer with another hash, or have others."""
        home = self.client.publish("t", "ada", "1")["partition"]
        self.client.publish("t", "ada", "2", partition=(home + 1) % 3)
        self.client.publish_many("t", [("adam", "x"), (None, "x"), ("", "empty")])

        def read(key, partition=None):
            return sorted(each.text() for each in self.client.consume("t", partition, key=key, until_end=True))

        self.assertEqual((read("ada"), read(b""), read("eve")), (["1", "2"], ["empty"], []))
        self.assertEqual(read("ada", self.client.partition_for("t", "ada")), ["1"])

    def test_partition_for_after_added_partitions(self):
        """If this failed, the call would name a partition by an outdated count."""
        self.client.partition_for("t", "a")
        self.broker.client().add_partitions("t", 7)
        found = [self.client.partition_for("t", key) for key in "abcdefgh"]
        self.assertEqual(found, [self.broker.client().publish("t", key, "")["partition"] for key in "abcdefgh"])

    def test_a_timeout_does_not_end_the_search(self):
        """If this failed, a loop would report no records because other keys came first."""
        for key in "xxxxxa":
            self.client.publish("t", key, "1", partition=0)
        records = self.broker.client(partition_fetch_bytes=1, fetch_max_wait=0.05).consume("t", key="a", timeout=0)
        self.assertEqual([each.offset for each in records], [5])

    def test_refusals(self):
        """If this failed, a group would commit records that nobody has got."""
        self.assertRaises(InvalidArgument, self.client.consume, "t", group="g", key="a")
        self.assertRaises(InvalidArgument, self.client.consume, "t", key=7)
