"""The health of partitions as `nebula explain` shows it: from the nodes' reports, or from Kafka's metadata."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from nebula.cli import health
from nebula.client import PartitionInfo
from nebula.errors import NotAuthorised

NAMES = {1: "n1", 2: "n2", 3: "n3"}
PARTITION = PartitionInfo(0, 1, 5, [1, 2, 3], [1, 2, 3], 0, 10)


class Reports:
    """A client whose requests for /api/raft get these rows, one after the other."""

    def __init__(self, *rows, level=6):
        self.rows, self.level = list(rows), level

    def report(self, path, **_options):
        if path == "levels":
            return {"id": 1, "newest": 6, "nodes": {"n3": self.level}}
        row = self.rows.pop(0)
        if isinstance(row, Exception):
            raise row
        return row if "error" in row else {"at": 0.0, "rows": [{"partition": 0, "term": 5, **row}]}


class ReportedIsrTests(SynchronousTestCase):
    def out_of_sync(self, client):
        self.patch(health, "RECHECK_S", 0.0)
        (partition,) = health.with_reported_isr(client, "orders", [PARTITION], NAMES)
        return health.out_of_sync(partition)

    def test_a_lagging_replica_is_out_of_sync_if_that_lasts(self):
        """If this failed, `explain` would call a partition healthy while `doctor` warns that one more failure stops it."""
        lagging, complete = {"in_sync": ["n1", "n2"]}, {"in_sync": ["n1", "n2", "n3"]}
        self.assertEqual(self.out_of_sync(Reports(lagging, lagging)), [3])
        self.assertEqual(self.out_of_sync(Reports(lagging, complete)), [])

    def test_the_metadata_counts_without_a_usable_report(self):
        """If this failed, `explain` would fail or see faults after an election, during an upgrade, or for a user with few ACLs."""
        for row in ({"term": 4, "in_sync": []}, {}, {"error": {}}, NotAuthorised("the cluster")):
            self.assertEqual(self.out_of_sync(Reports(row)), [], row)
        self.assertEqual(self.out_of_sync(Reports({"in_sync": ["n1"]}, level=1)), [])
