"""A cluster with every kind of state, restored from a backup and rescued from its files."""

import contextlib
import os
import shutil
from contextlib import ExitStack
from tempfile import mkdtemp

from nebula.backup.cluster_access import ClusterAccess
from nebula.client import NebulaClient
from nebula.client.core.administration.acls import Acl
from nebula.client.core.membership.commits import CommittedOffset
from nebula.model import TopicPartition
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.backup.test_state import KINDS, PASSWORD, SUBJECT, StateCase, records, registry

TIER = "gate"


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


class StateTests(StateCase):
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
