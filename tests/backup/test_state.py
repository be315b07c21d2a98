"""A cluster with every kind of state, restored from a backup and rescued from its files. Each kind is compared, or excluded by name."""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import json
import os
import shutil
from collections.abc import Callable
from contextlib import ExitStack
from tempfile import mkdtemp
from typing import Any
from unittest import mock
from urllib.request import Request, urlopen

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.cluster_access import ClusterAccess
from nebula.broker.kafka.api_table import CALLS
from nebula.client import NebulaClient
from nebula.client.core.acls import Acl
from nebula.client.core.commits import CommittedOffset
from nebula.cluster.access.register import Access
from nebula.cluster.groups.records import Committed
from nebula.cluster.shares.partition import StoredSpan
from nebula.cluster.shares.records import ShareState
from nebula.cluster.state import ClusterState
from nebula.cluster.topics import INTERNAL, Topic
from nebula.model import TopicPartition
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.cli.running import nebula

PASSWORD = "the first password"
SUBJECT = "/subjects/unused-value/versions"


def fill(client: NebulaClient, writer: NebulaClient) -> None:
    """Give a cluster something of each kind in `KINDS`."""
    cluster = ClusterAccess(client)
    cluster.set_configs(None, {"log.retention.ms": "-1", "log.cleanup.policy": "delete"})
    cluster.set_node_configs(1, {"log.cleaner.backoff.ms": "7000"})
    client.create_topic("orders", 3, 1, {"segment.bytes": 4096, "max.message.bytes": 3_000_000})
    client.publish_many("orders", [(f"k{n}", str(n), (("h", b"1"),), 1_700_000_000_000 + n) for n in range(30)])
    client.publish("orders", "large", "x" * 2_000_000)
    for value in ("aborted", "committed"):
        with contextlib.suppress(KeyError), writer.transaction():
            writer.publish("orders", "t", value)
            if value == "aborted":
                raise KeyError
    client.create_topic("accounts", 1, 1)
    client.publish_many("accounts", [(None, "from before compaction"), ("a", "1"), ("a", None)])
    client.alter_topic_configs("accounts", {"cleanup.policy": "compact", "message.timestamp.type": "LogAppendTime"})
    client.create_topic("unused", 4, 1, {"confluent.value.schema.validation": True})
    cluster.commit("billing", {TopicPartition("accounts", 0): CommittedOffset(2, "a note")})
    client.alter_group_configs("billing", {"consumer.session.timeout.ms": 60_000})
    client.alter_group_configs("later", {"streams.num.standby.replicas": 1})
    client.create_topic("dlq.jobs", 1, 1, {"errors.deadletterqueue.group.enable": True})
    client.alter_group_configs(
        "workers", {"share.delivery.count.limit": 9, "errors.deadletterqueue.topic.name": "dlq.jobs"}
    )
    client.alter_group_configs(None, {"share.max.delivery.count.limit": 6})  # below the group's value
    client.create_topic("jobs", 1, 1)
    client.publish_many("jobs", [(None, str(n)) for n in range(6)])
    with client.consume("jobs", group="workers", protocol="share", timeout=60) as jobs:
        for job in jobs:
            if job.offset in (1, 4):
                jobs.release(job, delay=3600)
            if job.offset == 5:
                jobs.commit()
                break
    client.set_password("alice", "her own password")
    client.add_acls(
        [
            Acl("User:alice", "read", "topic", "ord", prefix=True),
            Acl("User:*", "describe-configs", "group", "billing", allow=False, host="10.0.0.7"),
        ]
    )
    client.alter_quota({"user": "alice", "client-id": None}, {"producer_byte_rate": 1e6})
    client.alter_quota({"ip": "10.0.0.7"}, {"connection_creation_rate": 5})


def registry(broker: Broker, path: str, body: object = None) -> Any:
    """The response of the schema registry to a GET, or with a body to a POST."""
    headers = {
        "Authorization": f"Basic {base64.b64encode(f'admin:{PASSWORD}'.encode()).decode()}",
        "Content-Type": "application/vnd.schemaregistry.v1+json",
    }
    request = Request(broker.registry_url + path, None if body is None else json.dumps(body).encode(), headers)
    with urlopen(request, timeout=60) as response:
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
        ]
    return found


def groups(client: NebulaClient, share: bool) -> list[str]:
    return [group.name for group in client.groups() if (group.kind == "share") == share]


KINDS: dict[str, Callable[[NebulaClient], Any]] = {
    "records": lambda client: records(client, offsets=False),
    "offsets": lambda client: (records(client, offsets=True), [client.offsets(topic) for topic in client.topics()]),
    "topics": lambda client: {
        each.name: [len(part.replicas) for part in each.partitions] for each in client.describe_topics(offsets=False)
    },
    "topic configs": lambda client: {topic: values(client.topic_configs(topic)) for topic in client.topics()},
    "cluster configs": lambda client: values(ClusterAccess(client).defaults()),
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
    "share positions": """__share_group_state DescribeShareGroupOffsets ShareState.start ShareState.settled ShareState.spans
        StoredSpan.first StoredSpan.end StoredSpan.state StoredSpan.deliveries StoredSpan.due_ms""",
    "users": "ClusterState.access Access.users DescribeUserScramCredentials",
    "ACLs": "Access.acls DescribeAcls",
    "mirrors": "ClusterState.mirrors",
    "quotas": "Access.quotas DescribeClientQuotas",
    "nodes": """ClusterState.nodes ClusterState.former ClusterState.level DescribeCluster DescribeQuorum DescribeLogDirs
        ListPartitionReassignments ClusterState.drained""",
    "identifiers": """ClusterState.cluster_id ClusterState.next_group ClusterState.tiered ClusterState.former_term Access.version
        ClusterState.tier_store ClusterState.tier_purges
        Topic.topic_id Committed.leader_epoch Committed.time_ms Committed.topic_id ShareState.state_epoch ShareState.leader_epoch
        ShareState.serial ShareState.created_ms ShareState.written_ms Committed.source_offset Committed.writer""",
    "members": "DescribeGroups ConsumerGroupDescribe ShareGroupDescribe StreamsGroupDescribe ShareFetch",
    "producers": "ClusterState.next_producer_id __transaction_state DescribeProducers DescribeTransactions ListTransactions",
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


class StateTests(SynchronousTestCase):
    def test_every_kind_is_listed(self) -> None:
        """If this failed, there would be new state that no backup has. Back it up and add it to `KINDS`, or add it to `EXCLUDED`."""
        self.assertEqual({name for names in HOLDERS.values() for name in names.split()}, holders())
        self.assertEqual(HOLDERS.keys(), KINDS.keys() | EXCLUDED.keys())

    def cluster(self, stack: ExitStack, name: str) -> tuple[Broker, NebulaClient]:
        directory = os.path.join(self.directory, name)
        broker = stack.enter_context(
            Broker(directory=directory, login="on", admin_password_file=self.password, sources_file=self.sources)
        )
        return broker, broker.client(user="admin", password=PASSWORD)

    def command(self, broker: Broker, *words: str) -> None:
        with mock.patch.dict(os.environ, NEBULA_USER="admin", NEBULA_PASSWORD_FILE=self.password):
            ran = nebula(*words, "-b", broker.bootstrap)
        self.assertEqual(ran.code, 0, ran.err)

    def test_every_kind_comes_back(self) -> None:
        """If this failed, a restored or rescued cluster would silently differ from the lost one."""
        self.directory = mkdtemp()
        self.addCleanup(shutil.rmtree, self.directory)
        self.password = os.path.join(self.directory, "password")
        with open(self.password, "w", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            file.write(PASSWORD)
        place = os.path.join(self.directory, "kept")
        self.sources = os.path.join(self.directory, "sources.toml")
        with open(self.sources, "w") as file:
            file.write(f'[other]\nbrokers = "{self.enterContext(Broker()).bootstrap}"\n')
        with ExitStack() as stack:
            old, client = self.cluster(stack, "old")
            empty = {kind: describe(client) for kind, describe in KINDS.items()}
            fill(client, old.client(user="admin", password=PASSWORD, transactional_id="t"))
            eventually(
                "the transaction is complete",
                lambda: not client.open_transactions() and len(records(client, False)["orders"]) == 32,
            )
            self.command(old, "mirror", "create", "other", "--topics", "copied.*", "--groups", "")
            registry(old, SUBJECT, {"schema": '"string"'})
            schema = registry(old, f"{SUBJECT}/latest")
            before = {kind: describe(client) for kind, describe in KINDS.items()}
            self.assertEqual([kind for kind in KINDS if before[kind] == empty[kind]], [], "`fill` leaves these out")
            self.command(old, "backup", "create", place)
        data = os.path.join(self.directory, "old", "data_n1")
        for words, other in (
            (("backup", "restore", place), ()),
            (("log", "rescue", data, "--yes"), ("offsets", "mirrors")),
        ):
            with ExitStack() as stack:
                new, client = self.cluster(stack, words[1])
                self.command(new, *words)
                for kind in KINDS.keys() - other:
                    self.assertTrue(KINDS[kind](client) == before[kind], f"{words[1]} changes the {kind}")
                self.assertEqual(registry(new, f"{SUBJECT}/latest"), schema)
                client.publish("jobs", None, "new")
                with client.consume("jobs", group="workers", protocol="share", timeout=60) as jobs:
                    self.assertEqual(next(iter(jobs)).text(), "new", "the others are finished or delayed")
