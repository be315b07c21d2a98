"""Records in tiered storage, read by Kafka's own clients from real nodes with a real object store."""

import json
import os
import subprocess
import time
from pathlib import Path
from urllib.request import urlopen

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient
from nebula.testing.processes import ProcessCluster, eventually
from tests.support import ROOT
from tests.support.s3_server import S3Server, shared_server
from tests.system.interop.java_tools import tool
from tests.system.manual.manual import Terminal, blocks

TIER = "full"
NEEDS = ("java", "s3")

CONFIGS = {"remote.storage.enable": "true", "local.retention.ms": "1", "segment.bytes": "20000"}
TRANSACTIONS, RECORDS = 12, 50


class ClientTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.server = self.enterContext(S3Server())
        settings = {"TIER": self.server.url, "TIER_KEYS_FILE": self.server.keys_file, "RETENTION_CHECK": "0.3"}
        self.cluster = self.enterContext(ProcessCluster(3, settings=settings | {"GROUP_INITIAL_DELAY": "0"}))
        self.client = self.enterContext(NebulaClient(self.cluster.bootstrap))
        self.at = ("--bootstrap-server", self.cluster.bootstrap)
        self.first_ms = int(time.time() * 1000) - 60_000
        self.client.create_topic("t", 1, 3, CONFIGS)

    def produce(self) -> list[tuple[int, int, bytes]]:
        """Write transactions, of which every third is aborted.
        Return offset, timestamp and value of the committed records."""
        producer = Producer(
            {"bootstrap.servers": self.cluster.bootstrap, "transactional.id": "w", "compression.type": "zstd"}
        )
        producer.init_transactions(60)
        committed = []
        for transaction in range(TRANSACTIONS):
            sent = []
            producer.begin_transaction()
            for number in range(transaction * RECORDS, (transaction + 1) * RECORDS):
                value = json.dumps({"n": number, "padding": os.urandom(200).hex()})
                producer.produce(
                    "t", value, timestamp=self.first_ms + number, on_delivery=lambda _, m, to=sent: to.append(m)
                )
            self.assertEqual(producer.flush(60), 0)
            if transaction % 3 == 1:
                producer.abort_transaction(60)
            else:
                producer.commit_transaction(60)
                committed += [(message.offset(), message.timestamp()[1], message.value()) for message in sent]
        return committed

    def java_offset(self, kind: str) -> int:
        out, _ = tool("GetOffsetShell", *self.at, "--topic", "t", "--time", kind)
        return int(out.split(b":")[-1])

    def consumer(self) -> Consumer:
        consumer = Consumer({"bootstrap.servers": self.cluster.bootstrap, "group.id": "g", "check.crcs": True})
        self.addCleanup(consumer.close)
        consumer.assign([TopicPartition("t", 0, OFFSET_BEGINNING)])
        return consumer

    def read(self, consumer: Consumer, count: int, seconds: float = 90) -> list[tuple[int, int, bytes]]:
        records, deadline = [], time.monotonic() + seconds
        while len(records) < count and time.monotonic() < deadline:
            for record in consumer.consume(100, 0.2):
                if record.error() is None:
                    records.append((record.offset(), record.timestamp()[1], record.value()))
                else:
                    self.assertEqual(record.error().code(), KafkaError.KAFKA_STORAGE_ERROR)
        return records

    def test_every_client_reads_the_bucket(self) -> None:
        """A client would get other records from tiered storage than were committed,
        after a failover or during an outage."""
        committed = self.produce()

        def local_start_at_end() -> int:
            start = self.java_offset("earliest-local")  # a coordinator may repeat a marker, which takes an offset
            return start if start == self.java_offset("latest") >= TRANSACTIONS * (RECORDS + 1) else 0

        end = eventually("all records have left the disks", local_start_at_end)
        offsets = [self.java_offset(kind) for kind in ("earliest", "latest-tiered", "-6", "max-timestamp")]
        self.assertEqual(offsets, [0, end - 1, end, committed[-1][0]])

        self.server.kill()
        leader = self.cluster.leader_of("t", 0)
        self.cluster.kill(leader)
        consumer = self.consumer()
        self.assertEqual(self.read(consumer, 1, seconds=3), [])
        self.server.start()
        self.assertEqual(self.read(consumer, len(committed)), committed)
        self.cluster.restart(leader)
        for offset, timestamp, _value in committed[::70]:
            (result,) = consumer.offsets_for_times([TopicPartition("t", 0, timestamp)], 60)
            self.assertEqual(result.offset, offset)

        values = [value for _offset, _timestamp, value in committed]
        limits = ("--topic", "t", "--max-messages", str(len(values)), "--timeout-ms", "60000")
        out, _ = tool(
            "consumer.ConsoleConsumer", *self.at, *limits, "--from-beginning", "--isolation-level", "read_committed"
        )
        self.assertEqual(out.splitlines(), values)
        self.client.alter_group_configs(
            "q", {"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
        )
        out, _ = tool("consumer.ConsoleShareConsumer", *self.at, *limits, "--group", "q", alone=True)
        self.assertEqual(out.splitlines(), values)
        self.assertEqual(self.client.table("t")["n"].to_pylist(), [json.loads(value)["n"] for value in values])
        for name in self.cluster.names:  # only the leader reads the bucket, and the others ask it
            with urlopen(
                f"http://127.0.0.1:{self.cluster.port(name) + 3000}/api/records?topic=t&limit=1000"
            ) as response:
                lines = [json.loads(line) for line in response]
            counted = sorted(line["record"]["offset"] for line in lines if "record" in line)
            self.assertEqual(counted, [offset for offset, _timestamp, _value in committed])

    def test_a_frozen_store(self) -> None:
        """Producers, or a node's shutdown, would wait for the store.
        Or its keys would reach a log or a data directory."""
        self.produce()
        self.server.freeze()
        self.addCleanup(self.server.thaw)
        for _ in range(10):
            self.client.publish_many("t", [(None, b"x" * 1000)] * 30)
        leader = self.cluster.leader_of("t", 0)
        started_at = time.monotonic()
        self.assertEqual(self.cluster.stop(leader), 0)
        self.assertLess(time.monotonic() - started_at, 20, "the store's timeout is 30 s")
        secret = self.server.environ["AWS_SECRET_ACCESS_KEY"].encode()
        files = [path for path in Path(self.cluster.directory).rglob("*") if path.is_file()]
        self.assertEqual([path for path in files if secret in path.read_bytes()], [])


class OperatorTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.server = shared_server()
        self.terminal = Terminal(Path(self.mktemp()))
        self.addCleanup(self.terminal.close)
        (self.terminal.folder / "s3.env").write_text(Path(self.server.keys_file).read_text())

    def test_the_manual(self) -> None:
        """The commands of the manual's page would not work."""
        page = (ROOT / "docs/tiered-storage.md").read_text().replace("s3://events/prod", self.server.new_url())
        for block in blocks(page):
            self.terminal.play(block)
        self.assertIn("UPLOADED", self.terminal.run(["nebula", "topic", "describe", "clicks"]))

    def test_invalid_settings(self) -> None:
        """A node would start with a bucket that it cannot use, or would look for keys that nobody gave it."""
        folder = self.terminal.folder
        (folder / "half.env").write_text("AWS_ACCESS_KEY_ID=testkey\n")
        for flags, message in (
            ("--tier s3://events/prod", "--tier needs keys"),
            ("--tier s3://events/prod --tier-keys-file half.env", "AWS_SECRET_ACCESS_KEY must be set"),
            ("--tier s3://events/prod --tier-keys-file missing.env", "missing.env"),
            ("--tier events/prod --tier-keys-file s3.env", "Use s3://BUCKET/PREFIX"),
            ("--tier-keys-file s3.env", "need a bucket"),
        ):
            command = f"twistd -n --pidfile= nebula --id n1 --port {self.terminal.base} {flags}".split()
            result = subprocess.run(
                command, cwd=folder, env=self.terminal.environ, capture_output=True, text=True, timeout=120
            )
            self.assertEqual(result.returncode, 1)
            self.assertIn(message, result.stdout + result.stderr)
            self.assertNotIn("Traceback", result.stdout + result.stderr)
            self.assertFalse((folder / "data_n1").exists())
