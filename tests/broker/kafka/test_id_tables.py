"""A leader's table of IDs is only a cache of its log."""

from unittest.mock import patch

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.monitoring.id_windows import id_window_problems
from nebula.broker.kafka.conditions.id_tables import ENTRY_BYTES, IdTables
from nebula.testing import Broker

TIER = "quick"


class IdTableTests(SynchronousTestCase):
    def setUp(self):
        with patch.object(IdTables, "__init__", autospec=True, side_effect=IdTables.__init__) as created:
            self.broker = self.enterContext(Broker())
        self.tables, self.client = created.call_args.args[0], self.broker.client(compression="lz4")

    def duplicates(self, topic, ids):
        results = self.client.publish_many(topic, [("k", "v")] * len(ids), ids=ids)
        return sum(each["duplicate"] for each in results)

    def problems(self):
        return [f"{each['text']} {each['todo']}" for each in id_window_problems(self.tables, "n1")]

    def test_without_memory(self):
        """If this failed, a lack of memory would lose IDs, or go unreported."""
        self.assertEqual(self.duplicates("a", range(3000)), 0)
        self.assertEqual(self.problems(), [])
        self.tables.max_bytes = 1
        for topic, expected in ("a", 3000), ("b", 0), ("a", 3000), ("b", 3000):
            self.assertEqual(self.duplicates(topic, range(3000)), expected)
        self.assertIn("max_memory", *self.problems())

    def test_full_window(self):
        """If this failed, the table would grow without bound, or doctor would not report the shorter window."""
        self.client.create_topic("t", 1, configs={"nebula.id.window.records": "200"})
        for first in range(0, 3000, 100):
            self.duplicates("t", range(first, first + 100))
        (table,) = self.tables.shortened()
        self.assertLess(table.size, 2 * 200 * ENTRY_BYTES)
        self.assertIn("only the IDs of its last 200 records", *self.problems())

    def test_deleted_records(self):
        """If this failed, IDs that were deleted with their records would go unreported."""
        self.client.create_topic("t", 1)
        self.duplicates("t", range(10))
        self.client.delete_records("t", 0, 4)
        self.assertEqual(self.duplicates("t", range(10)), 6)
        self.assertIn("has deleted recent records", *self.problems())
