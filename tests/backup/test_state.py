"""A cluster with every kind of state, restored from a backup and rescued from its files.
Each kind is compared, or excluded by name."""

import base64
import dataclasses
import json
import os
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any
from unittest import mock
from urllib.request import Request, urlopen

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.cluster_access import ClusterAccess
from nebula.broker.kafka.api_table import CALLS
from nebula.client import NebulaClient
from nebula.cluster.access.register import Access
from nebula.cluster.groups.records import Committed
from nebula.cluster.shares.records import ShareState
from nebula.cluster.shares.spans import StoredSpan
from nebula.cluster.state import ClusterState
from nebula.cluster.topics import INTERNAL, Topic
from nebula.schemas.store import LAST_ID, SCHEMAS_TOPIC
from nebula.testing import Broker
from tests.cli.running import nebula

TIER = "quick"

PASSWORD = "the first password"
SUBJECT = "/subjects/unused-value/versions"


def registry(broker: Broker, path: str, body: object = None, method: str | None = None) -> Any:
    """The response of the schema registry. The default method is GET, or with a body POST."""
    headers = {
        "Authorization": f"Basic {base64.b64encode(f'admin:{PASSWORD}'.encode()).decode()}",
        "Content-Type": "application/vnd.schemaregistry.v1+json",
    }
    data = None if body is None else json.dumps(body).encode()
    with urlopen(Request(broker.registry_url + path, data, headers, method=method), timeout=60) as response:
        return json.load(response)


def values(configs: dict[str, Any]) -> dict[str, tuple[str, int]]:
    return {name: (each.value, each.source) for name, each in configs.items() if not each.read_only}


def records(client: NebulaClient, offsets: bool) -> dict[str, list[Any]]:
    found: dict[str, list[Any]] = {}
    for topic in client.topics():
        read = sorted(client.consume(topic, until_end=True), key=lambda each: (each.partition, each.offset))
        found[topic] = [
            (each.partition, offsets and each.offset, each.key, each.value, each.headers, each.timestamp)
            for each in read
            if LAST_ID.encode() not in (each.key or b"")  # a restore reserves schema IDs
        ]
    return found


def groups(client: NebulaClient, share: bool) -> list[str]:
    return [group.name for group in client.groups() if (group.kind == "share") == share]


KINDS: dict[str, Callable[[NebulaClient], Any]] = {
    "records": lambda client: records(client, offsets=False),
    "offsets": lambda client: (
        records(client, offsets=True),
        [client.offsets(t) for t in client.topics() if t != SCHEMAS_TOPIC],
    ),
    "topics": lambda client: {
        each.name: [len(part.replicas) for part in each.partitions] for each in client.describe_topics(offsets=False)
    },
    "topic configs": lambda client: {topic: values(client.topic_configs(topic)) for topic in client.topics()},
    "cluster configs": lambda client: ClusterAccess(client).defaults(),
    "node configs": lambda client: values(client.node_configs(1)),
    "group configs": lambda client: {
        group: values(client.group_configs(group)) for group in ClusterAccess(client).configured_groups() or ()
    },
    "committed offsets": lambda client: {
        group: (ClusterAccess(client).commits(group), client.group_lag(group)) for group in groups(client, False)
    },
    "share positions": lambda client: {
        group: (ClusterAccess(client).share_positions(group), client.group_lag(group)) for group in groups(client, True)
    },
    "users": lambda client: (client.users(), [row for row in client.report("credentials") if row[0] != "admin"]),
    "ACLs": lambda client: client.acls(),
    "mirrors": lambda client: [
        [each[key] for key in ("name", "state", "topics", "groups", "access")]
        for each in client.report("mirrors")["mirrors"]
    ],
    "quotas": lambda client: sorted(client.quotas(), key=str),
}
"""What the cluster reports of each kind of state that is restored."""
EXCLUDED = {
    "nodes": "the new cluster has its own nodes, level and placement of replicas",
    "identifiers": "the new cluster gives out its own ids, epochs and times of changes",
    "members": "members of groups join again",
    "producers": "producers and open transactions end with their cluster",
    "tokens": "delegation tokens and join tokens belong to the cluster's secret",
}
"""The kinds that are not restored, and why. docs/backup.md lists them."""
HOLDERS = {
    "records": "Fetch",
    "offsets": "ListOffsets",
    "topics": "ClusterState.topics Topic.name Topic.partitions Metadata DescribeTopicPartitions",
    "topic configs": "Topic.configs Topic.own DescribeConfigs",
    "cluster configs": "ClusterState.cluster_configs",
    "node configs": "ClusterState.broker_configs",
    "group configs": "ClusterState.group_configs ListConfigResources",
    "committed offsets": "__consumer_offsets Committed.offset Committed.metadata OffsetFetch ListGroups",
    "share positions": """__share_group_state DescribeShareGroupOffsets ShareState.start ShareState.spans
        ShareState.delivery_complete_count ShareState.pages
        StoredSpan.first StoredSpan.end StoredSpan.state StoredSpan.delivery_count StoredSpan.due_ms""",
    "users": "ClusterState.access Access.users DescribeUserScramCredentials",
    "ACLs": "Access.acls DescribeAcls",
    "mirrors": "ClusterState.mirrors",
    "quotas": "Access.quotas DescribeClientQuotas",
    "nodes": """ClusterState.nodes ClusterState.former ClusterState.level DescribeCluster DescribeQuorum DescribeLogDirs
        ListPartitionReassignments ClusterState.drained ClusterState.eleventh_ms Access.auth_modes""",
    "identifiers": """ClusterState.cluster_id ClusterState.next_group ClusterState.tiered ClusterState.former_term Access.version
        ClusterState.last_backup_ms ClusterState.tier_store ClusterState.tier_purges ClusterState.spread_topics Topic.holds_schedules
        Topic.topic_id Committed.leader_epoch Committed.time_ms Committed.topic_id ShareState.state_epoch ShareState.leader_epoch
        ShareState.serial ShareState.created_ms ShareState.written_ms Committed.source_offset Committed.writer Topic.retries""",  # noqa: E501
    "members": "DescribeGroups ConsumerGroupDescribe ShareGroupDescribe StreamsGroupDescribe ShareFetch",
    "producers": (
        "ClusterState.next_producer_id __transaction_state DescribeProducers DescribeTransactions ListTransactions"
    ),
    "tokens": "Access.tokens Access.join_tokens DescribeDelegationToken",
}
"""For each kind: the fields and internal topics that store it, and the APIs that report it."""


def holders() -> set[str]:
    """The fields of the replicated state, the internal topics, and the APIs that read state."""
    fields = {
        ClusterState: vars(ClusterState()),
        Access: vars(Access()),
        Topic: [each.name for each in dataclasses.fields(Topic)],
        **{kind: kind._fields for kind in (Committed, ShareState, StoredSpan)},
    }
    apis = {call.kafka_name for call in CALLS.values()}
    reading = {name for name in apis if any(word in name for word in ("Describe", "List", "Fetch", "Metadata"))}
    return {f"{kind.__name__}.{name}" for kind, names in fields.items() for name in names} | INTERNAL | reading


class StateCase(SynchronousTestCase):
    """The fixture of `StateTests`, here and in other modules."""

    def cluster(self, stack: ExitStack, name: str) -> tuple[Broker, NebulaClient]:
        directory = os.path.join(self.directory, name)
        broker = stack.enter_context(
            Broker(directory=directory, auth="on", admin_password_file=self.password, sources_file=self.sources)
        )
        return broker, broker.client(user="admin", password=PASSWORD)

    def command(self, broker: Broker, *words: str) -> None:
        with mock.patch.dict(os.environ, NEBULA_USER="admin", NEBULA_PASSWORD_FILE=self.password):
            ran = nebula(*words, "-b", broker.bootstrap)
        self.assertEqual(ran.code, 0, ran.err)


class StateTests(StateCase):
    def test_every_kind_is_listed(self) -> None:
        """If this failed, there would be new state that no backup has.
        Back it up and add it to `KINDS`, or add it to `EXCLUDED`."""
        self.assertEqual({name for names in HOLDERS.values() for name in names.split()}, holders())
        self.assertEqual(HOLDERS.keys(), KINDS.keys() | EXCLUDED.keys())
