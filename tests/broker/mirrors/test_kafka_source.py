"""Mirrors of a real Apache Kafka, over TLS and SASL: the manual's migration, and one during which nodes are killed."""

import atexit
import itertools
import signal
import subprocess
import threading
from functools import cache
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, Producer
from confluent_kafka import TopicPartition as Place
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.trust.certificate_files import trusting_context
from nebula.client import NebulaClient
from nebula.client.core.administration.acls import Acl
from nebula.testing import Broker
from nebula.testing.directories import new_directory, remove_directory
from nebula.testing.processes import ProcessCluster, eventually
from tests.backup.test_backup import records
from tests.broker.mirrors.test_command import publish, transact
from tests.cli.running import nebula
from tests.support import ROOT
from tests.support.authorities import pem, sign
from tests.system.interop import java_tools
from tests.system.interop.kafka_broker import KafkaBroker
from tests.system.manual.manual import Terminal, blocks, commands, missing

TIER = "full"
NEEDS = ("java",)

PASSWORD = "the first password"
PATIENT_S = 180
RecordsByPlace = dict[tuple[int, int], tuple[Any, ...]]


@cache
def source() -> tuple[KafkaBroker, Path]:
    """The Kafka of this module, and a folder with the files that the manual's sources file names."""
    folder = Path(new_directory())
    atexit.register(remove_directory, str(folder))
    authority = sign(["an authority"])
    own = sign(["127.0.0.1"], authority)
    (folder / "kafka-ca.pem").write_bytes(pem(authority))
    (folder / "kafka.pem").write_bytes(own.key_as() + pem(own))
    (folder / "kafka-password").touch(0o600)
    (folder / "kafka-password").write_text(PASSWORD)
    settings = {"log.retention.hours": 720, "log.cleaner.backoff.ms": 200, "transaction.state.log.num.partitions": 1}
    kafka = KafkaBroker(PASSWORD, settings, tls=str(folder / "kafka.pem"))
    atexit.register(kafka.close)
    login = {"user": "admin", "password": PASSWORD, "ssl_context": trusting_context(str(folder / "kafka-ca.pem"))}
    with NebulaClient(
        kafka.secured, **login, stall_timeout=60, connect_timeout=60, request_timeout=60, timeout=PATIENT_S
    ) as client:
        client.topics()  # a busy JVM takes many seconds for its first handshake
    sources = blocks((ROOT / "docs" / "migration.md").read_text())[0]
    (folder / "sources.toml").write_text(sources.text.replace("kafka:9092", kafka.secured))
    return kafka, folder


def read(bootstrap: str, topic: str, partitions: int) -> RecordsByPlace:
    """A topic's committed records, as librdkafka reads them."""
    settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
    consumer = Consumer(
        {"bootstrap.servers": bootstrap, "log_level": 0, "isolation.level": "read_committed", **settings}
    )
    consumer.assign([Place(topic, number, -2) for number in range(partitions)])
    records: RecordsByPlace = {}
    ended = set()

    def has_ended() -> bool:
        for record in consumer.consume(5000, 0.2):
            if record.error() is None:
                records[record.partition(), record.offset()] = (
                    record.key(),
                    record.value(),
                    record.headers(),
                    record.timestamp(),
                )
            elif record.error().code() == KafkaError._PARTITION_EOF:
                ended.add(record.partition())
        return len(ended) == partitions

    try:
        eventually(f"{topic} is read to its end", has_ended, PATIENT_S)
    finally:
        consumer.close()
    return records


def latest(records: RecordsByPlace) -> dict[bytes, tuple[Any, ...]]:
    """The last record of each key, with its partition and offset."""
    return {record[0]: (position, record) for position, record in sorted(records.items())}


class Shop(threading.Thread):
    """Interleaves the transactions of two producers, aborts every third, and updates a compacted topic."""

    def __init__(self, bootstrap: str) -> None:
        super().__init__(daemon=True)
        self._address = bootstrap
        self._stopping = threading.Event()
        self.rounds = 0

    def run(self) -> None:
        common = {"bootstrap.servers": self._address, "log_level": 0}
        writers = [
            Producer({**common, "transactional.id": f"shop-{codec}", "compression.type": codec})
            for codec in ("zstd", "none")
        ]
        plain = Producer({**common, "enable.idempotence": True})
        numbers = itertools.count()
        for writer in writers:
            writer.init_transactions(PATIENT_S)
        while not self._stopping.wait(0.1):
            for writer in writers:
                writer.begin_transaction()
            for writer in writers * 2:
                for number in itertools.islice(numbers, 6):
                    writer.produce("shop.orders", b"%d" % number, b"k%d" % number, headers=[("n", b"%d" % number)])
                    plain.produce("shop.stock", b"%d" % number if number % 7 else None, b"k%d" % (number % 20))
                writer.flush(PATIENT_S)
            for index, writer in enumerate(writers):
                (writer.commit_transaction if (self.rounds + index) % 3 else writer.abort_transaction)(PATIENT_S)
            plain.flush(PATIENT_S)
            self.rounds += 1

    def advance(self, rounds: int) -> None:
        goal = self.rounds + rounds
        eventually("the producers go on", lambda: self.rounds >= goal, PATIENT_S)

    def stop(self) -> None:
        self._stopping.set()
        self.join(PATIENT_S)


class JavaMember:
    """Kafka's console consumer as the member of the group "shipping"."""

    def __init__(self, bootstrap: str, output: Path) -> None:
        self._output = output
        options = [
            "--topic",
            "shop.orders",
            "--group",
            "shipping",
            "--from-beginning",
            "--isolation-level",
            "read_committed",
        ]
        options += ["--command-property", "auto.commit.interval.ms=500"]
        with output.open("wb") as file:
            command = java_tools.command("consumer.ConsoleConsumer", "--bootstrap-server", bootstrap, *options)
            self._process = subprocess.Popen(command, stdout=file, stderr=subprocess.DEVNULL)

    def values(self) -> list[bytes]:
        return self._output.read_bytes().split(b"\n")[:-1]

    def stop(self) -> None:
        """Let it commit and leave its group."""
        self._process.terminate()
        self._process.wait(PATIENT_S)


class KafkaMirrorTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.kafka, self.folder = source()
        self.plain = "{}:{}".format(*self.kafka.address)
        self.old = self.enterContext(NebulaClient(self.plain, timeout=PATIENT_S))

    def test_the_manual(self) -> None:
        """If this failed, a user who follows "Migrating from Kafka" would lose or move records,
        or their groups would skip a backlog."""
        old, password = self.old, str(self.folder / "kafka-password")
        broker = self.enterContext(
            Broker(auth="on", admin_password_file=password, sources_file=str(self.folder / "sources.toml"))
        )
        new = broker.client(user="admin", password=PASSWORD)
        terminal = Terminal(Path(self.mktemp()), brokers=broker.bootstrap)
        terminal.environ |= {
            "NEBULA_USER": "admin",
            "NEBULA_PASSWORD_FILE": password,
            "XDG_CONFIG_HOME": str(terminal.folder),
        }
        writer = self.enterContext(NebulaClient(self.plain, timeout=PATIENT_S, transactional_id="t"))
        old.create_topic("orders", 3, configs={"unclean.leader.election.enable": True})
        old.create_topic(
            "accounts", 1, configs={"cleanup.policy": "compact", "message.timestamp.type": "LogAppendTime"}
        )
        old.create_topic("bills", 1)
        old.add_acls([Acl("User:alice", "read", "topic", "orders")])
        old.alter_quota({"user": "alice"}, {"producer_byte_rate": 1e6})
        steps = blocks((ROOT / "docs" / "migration.md").read_text().partition("## Migrate with a backup")[0])[1:]
        self.assertEqual(len(steps), 3)
        for number, ((command, expected),) in enumerate(map(commands, steps)):
            publish(old, "orders", 60)
            old.publish_many("accounts", [("a", "1"), ("b", "2"), ("a", None)])
            for value in ("committed", "aborted"):
                transact(writer, "bills", value)
            if number:  # records that are deleted before the mirror has copied them would block the promotion
                eventually(
                    "the orders are copied",
                    lambda: "orders" in new.topics() and new.offsets("orders") == old.offsets("orders"),
                )
            old.delete_records("orders", 0, 2 + number)
            old.reset_group("billing", "orders", 5 + number)
            if "status" in command:
                eventually(
                    "the status is as printed",
                    lambda c=command, e=expected: not missing(e, terminal.run(["bash", "-c", c])),
                )
            else:
                terminal.type(command, expected)
        for topic in ("orders", "accounts", "bills"):
            self.assertEqual(records(new, topic), records(old, topic))
            self.assertEqual(new.offsets(topic), old.offsets(topic))
            self.assertEqual(new.topic_configs(topic)["retention.ms"].value, str(720 * 3_600_000))
        self.assertEqual(new.group_lag("billing"), old.group_lag("billing"))
        self.assertEqual((new.acls(), new.quotas()), (old.acls(), old.quotas()))
        self.assertEqual(new.topic_configs("accounts")["cleanup.policy"].value, "compact")
        transact(broker.client(user="admin", password=PASSWORD, transactional_id="t"), "bills", "after the promotion")
        eventually("it is committed", lambda: len(records(new, "bills")) == 4)

    def test_untrusted_source(self) -> None:
        """If this failed, a node would send its password to a server whose certificate it has no reason to trust."""
        (self.folder / "other.pem").write_bytes(pem(sign(["another authority"])))
        text = (self.folder / "sources.toml").read_text()
        others = text.replace("kafka-ca", "other") + text.replace("[kafka]", "[misnamed]").replace(
            "127.0.0.1", "localhost"
        )
        (self.folder / "others.toml").write_text(others)
        broker = self.enterContext(Broker(sources_file=str(self.folder / "others.toml")))
        for name in ("kafka", "misnamed"):
            self.assertIn("CertificateRefused", nebula("mirror", "create", name, "-b", broker.bootstrap).err)

    def compacted_history(self) -> None:
        """Fill a topic, let Kafka compact it, and then stop its compaction."""
        old = self.old
        eager = {"cleanup.policy": "compact", "segment.ms": 300, "min.cleanable.dirty.ratio": 0.01}
        old.create_topic("shop.stock", 2, configs=eager)
        old.create_topic("shop.history", 1, configs=eager)
        numbers = itertools.count()

        def has_gaps() -> bool:
            old.publish_many(
                "shop.history", [(f"k{n % 7 if n % 5 else n}", str(n)) for n in itertools.islice(numbers, 20)]
            )
            return len(records(old, "shop.history")) < old.offsets("shop.history")[0][1]

        eventually("Kafka has compacted", has_gaps, PATIENT_S)
        old.alter_topic_configs("shop.history", {"min.compaction.lag.ms": 86_400_000})

    def test_while_nodes_are_killed(self) -> None:
        """If this failed, a crash during a migration would change records or their offsets,
        or the group would skip some."""
        self.old.create_topic("shop.orders", 3)
        self.compacted_history()
        cluster = self.enterContext(
            ProcessCluster(3, settings={"SOURCES_FILE": str(self.folder / "sources.toml"), "GROUP_INITIAL_DELAY": "0"})
        )
        new = self.enterContext(NebulaClient(cluster.bootstrap, timeout=PATIENT_S))
        shop = Shop(self.plain)
        shop.start()
        self.addCleanup(shop.stop)
        first = JavaMember(self.plain, self.folder / "first")
        self.addCleanup(first.stop)
        shop.advance(2)
        created = nebula("mirror", "create", "kafka", "--topics", r"shop\..*", "-b", cluster.bootstrap)
        self.assertEqual(created.code, 0, created)
        eventually(
            "the group is mirrored", lambda: "shop.orders" in new.topics() and new.group_offsets("shipping"), PATIENT_S
        )
        for victim in (
            cluster.controller,
            lambda: cluster.leader_of("shop.orders", 0),
            lambda: cluster.leader_of("shop.stock", 1),
        ):
            name = victim()
            cluster.kill(name, signal.SIGKILL)
            ends = self.old.offsets("shop.orders")
            shop.advance(2)
            eventually(
                "the others go on copying",
                lambda ends=ends: all(
                    end >= ends[number][1] for number, (_start, end) in new.offsets("shop.orders").items()
                ),
                PATIENT_S,
            )
            cluster.restart(name)
        for name in cluster.names:
            cluster.kill(name, signal.SIGKILL)
        for name in cluster.names:
            cluster.spawn(name)
        for name in cluster.names:
            cluster.wait_ready(name)
        first.stop()
        shop.advance(3)
        shop.stop()
        promoted = nebula("mirror", "promote", "kafka", "-b", cluster.bootstrap)
        self.assertEqual(promoted.code, 0, promoted)

        orders = read(cluster.bootstrap, "shop.orders", 3)
        self.assertEqual(orders, read(self.plain, "shop.orders", 3))
        self.assertEqual(read(cluster.bootstrap, "shop.history", 1), read(self.plain, "shop.history", 1))
        self.assertEqual(latest(read(cluster.bootstrap, "shop.stock", 2)), latest(read(self.plain, "shop.stock", 2)))
        for topic in ("shop.orders", "shop.history", "shop.stock"):
            self.assertEqual(new.offsets(topic), self.old.offsets(topic))
        self.assertEqual(new.group_offsets("shipping"), self.old.group_offsets("shipping"))
        values = sorted(value for _key, value, *_rest in orders.values())
        self.assertLess(len(first.values()), len(values))
        second = JavaMember(cluster.bootstrap, self.folder / "second")
        self.addCleanup(second.stop)
        eventually("the group has read everything", lambda: {*first.values(), *second.values()} >= {*values}, PATIENT_S)
        self.assertEqual(sorted(first.values() + second.values()), values)
