"""A topic that is deleted and created again is another topic: offsets and deletions of the first do not apply to it."""

from itertools import islice

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.connections.apis import DELETE_TOPICS
from nebula.client.core.connections.connection import Connection
from nebula.errors import ClientError, NoSuchTopic, OffsetOutOfRange
from nebula.testing import Broker

TIER = "quick"

NEW = [f"new {number}" for number in range(4)]


class RecreationTests(SynchronousTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker(group_initial_delay=0.0))
        self.admin, self.client = self.broker.client(), self.broker.client()
        self.admin.create_topic("prices", 1)
        self.admin.publish_many("prices", [(None, "old")] * 2)

    def recreate(self):
        self.admin.delete_topic("prices")
        self.admin.create_topic("prices", 1)
        self.broker.client().publish_many("prices", [(None, value) for value in NEW])

    def overtaken(self, **options):
        """A consumer that has read the old topic, and is paused while the new one grows beyond its offset."""
        records = self.client.consume("prices", timeout=60, **options)
        self.assertEqual([record.text() for record in islice(records, 2)], ["old"] * 2)
        records.pause()
        self.recreate()
        return records

    def assert_reads_all(self, records):
        records.resume()
        self.assertEqual([record.text() for record in islice(records, len(NEW))], NEW)

    def test_without_reset(self):
        """If this failed, a consumer would skip the first records of the new topic, or make its group skip them."""
        records = self.overtaken(group="g")
        self.assertRaises(ClientError, records.commit, timeout=0.2)
        records.resume()
        error = self.assertRaises(OffsetOutOfRange, next, records)
        self.assertEqual((error.low, error.high, "created again" in str(error)), (0, 4, True))
        records.commit()
        self.assertEqual(self.admin.group_offsets("g"), {})
        records.seek("prices", 0, 3)
        self.assertEqual(next(records).text(), NEW[3])
        records.commit()
        self.assertEqual(list(self.admin.group_offsets("g").values()), [4])

    def test_with_reset(self):
        """If this failed, `reset` would apply only if the new topic is shorter than the old one."""
        self.assert_reads_all(self.overtaken(reset="earliest"))

    def test_a_seek_to_the_start(self):
        """If this failed, a program that knows of the new topic, or a new consumer of the same client,
        would get an error."""
        records = self.overtaken()
        with self.client.consume("prices", 0, 1, timeout=60) as later:
            self.assertEqual(next(later).text(), NEW[1])
        records.seek("prices", 0, "earliest")
        self.assert_reads_all(records)

    def test_another_cluster(self):
        """If this failed, a consumer that fails over to a promoted mirror would not continue at its offset."""
        records = self.overtaken()
        (position,) = self.client._core._open[0].positions.values()
        position.source = "the source of the mirror", position.source[1]
        records.resume()
        self.assertEqual(next(records).text(), NEW[2])

    def test_a_late_deletion(self):
        """If this failed, a request that a proxy has delayed would delete the next topic of that name."""
        send, first = Connection.send, []

        def delayed(connection, api_key, body, *extra):
            first.extend([body] if api_key == DELETE_TOPICS else [])
            return send(connection, api_key, first[0] if api_key == DELETE_TOPICS else body, *extra)

        self.patch(Connection, "send", delayed)
        self.recreate()
        self.assertRaises(NoSuchTopic, self.admin.delete_topic, "prices")
        self.assertEqual(self.admin.offsets("prices"), {0: (0, 4)})
