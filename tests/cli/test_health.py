"""The health of partitions as `nebula explain` and `nebula topic` show it:
from the nodes' reports, or from Kafka's metadata."""

import json
from contextlib import nullcontext

from twisted.trial.unittest import SynchronousTestCase

from nebula.cli import health
from nebula.cli.commands import topic_admin
from nebula.client import PartitionInfo, TopicInfo
from nebula.errors import NotAuthorised
from tests.cli.fake_cluster import ADDRESS
from tests.cli.running import nebula

TIER = "quick"

NAMES = {1: "n1", 2: "n2", 3: "n3"}
PARTITION = PartitionInfo(0, 1, 5, [1, 2, 3], [1, 2, 3], 0, 10)
ORDERS = TopicInfo("orders", bytes(16), False, [PARTITION])


class Reports:
    """A client whose requests for /api/raft get these rows, one after the other."""

    def __init__(self, *rows):
        self.rows = list(rows)

    def report(self, path, **_options):
        row = self.rows.pop(0)
        if isinstance(row, Exception):
            raise row
        return row if "error" in row else {"at": 0.0, "rows": [{"topic": "orders", "partition": 0, "term": 5, **row}]}


class ReportedIsrTests(SynchronousTestCase):
    def out_of_sync(self, client):
        self.patch(health, "RECHECK_S", 0.0)
        (topic,) = health.with_reported_isr(client, [ORDERS], NAMES)
        return health.out_of_sync(*topic.partitions)

    def test_a_lagging_replica_is_out_of_sync_if_that_lasts(self):
        """If this failed, `explain` would call a partition healthy while `doctor` warns that one more
        failure stops it."""
        lagging, complete = {"in_sync": ["n1", "n2"]}, {"in_sync": ["n1", "n2", "n3"]}
        self.assertEqual(self.out_of_sync(Reports(lagging, lagging)), [3])
        self.assertEqual(self.out_of_sync(Reports(lagging, complete)), [])

    def test_the_metadata_counts_without_a_usable_report(self):
        """If this failed, `explain` would fail or see faults after an election,
        or for a user with few ACLs."""
        for row in ({"term": 4, "in_sync": []}, {}, {"error": {"text": "no"}}, NotAuthorised("the cluster")):
            self.assertEqual(self.out_of_sync(Reports(row)), [], row)

    def test_a_report_only_removes_replicas_of_its_partition(self):
        """If this failed, a replica outside the ISR would be shown as in sync."""
        self.patch(health, "RECHECK_S", 0.0)
        orders = ORDERS._replace(partitions=[PARTITION._replace(in_step=[1, 3]), PARTITION._replace(partition=1)])
        (topic,) = health.with_reported_isr(Reports(*[{"in_sync": ["n1", "n2"]}] * 2), [orders], NAMES)
        self.assertEqual(list(map(health.out_of_sync, topic.partitions)), [[2, 3], []])


class LaggingCluster(Reports):
    """A client of a cluster whose metadata has full ISRs, while n3 lags in `orders` and `bills` is being moved."""

    def __init__(self):
        super().__init__({"in_sync": ["n1", "n2"]}, {"in_sync": ["n1", "n2"]})

    def report(self, path, **options):
        if path.startswith("topics/"):
            return None
        if not path.startswith("topics?"):
            return super().report(path, **options)
        states = {"bills": "moving", "orders": "behind"}
        return {"at": 0.0, "rows": [{"topic": name, "records": 10, "state": state} for name, state in states.items()]}

    def describe_topics(self, **_options):
        return [ORDERS._replace(name="bills"), ORDERS]

    def describe_topic(self, _name):
        return ORDERS

    def topic_configs(self, _name):
        return {}


class TopicCommandTests(SynchronousTestCase):
    def rows(self, *arguments):
        self.patch(health, "RECHECK_S", 0.0)
        self.patch(topic_admin, "connect", lambda _brokers: nullcontext(LaggingCluster()))
        self.patch(topic_admin, "retention_status", lambda _client, _topic: None)
        self.patch(topic_admin, "node_names", lambda _client: NAMES)
        return json.loads(nebula("topic", *arguments, "-o", "json", "-b", ADDRESS).out)

    def test_list_counts_a_partition_with_a_lagging_replica(self):
        """If this failed, `topic list` would show no under-replicated partition while the console does."""
        self.assertEqual({row["topic"]: row["behind"] for row in self.rows("list")}, {"bills": 0, "orders": 1})

    def test_describe_omits_a_lagging_replica_from_the_isr(self):
        """If this failed, `topic describe` and `explain` would disagree on the in-sync replicas."""
        self.assertEqual([row["in_step"] for row in self.rows("describe", "orders")], [[1, 2]])
