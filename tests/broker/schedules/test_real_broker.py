"""Scheduled records on a real broker: during backups and restores, in mirrors, and when they are late."""

import asyncio
import time
from contextlib import closing
from unittest import mock
from urllib.request import urlopen

from aiokafka import AIOKafkaProducer
from confluent_kafka import Producer
from kafka import KafkaConsumer, KafkaProducer

from nebula.backup import schedule_cut
from nebula.backup.cluster_access import ClusterAccess
from nebula.backup.places import BackupDirectory, place_at
from nebula.backup.restoring import Restorer, TopicToRestore
from nebula.cluster.topics import INTERNAL
from nebula.model import TopicPartition
from nebula.testing import Broker
from nebula.testing.processes import eventually
from nebula.testing.wireclient import WireClient
from tests.backup.test_backup import back_up, ignore, restore
from tests.broker.mirrors.pair import Pair
from tests.broker.schedules.test_schedules import HOUR, SCHEDULES, CopyCase, ScheduleTopicCase, folder, status, values
from tests.cli.running import nebula
from tests.support.apis import Api

TIER = "full"
ALSO_TESTS = ("backup", "broker/mirrors")


class ScheduleTopicTests(ScheduleTopicCase):
    def test_no_listing_has_the_schedule_topic(self):
        """If this failed, a subscription by pattern would get records before they are due, and cancelled ones."""
        self.client.publish("jobs", "k", "later", at=HOUR)
        self.client.publish("jobs", "k", "now")
        producer = Producer({"bootstrap.servers": self.broker.bootstrap})
        self.assertEqual(producer.list_topics(timeout=60).topics.keys() - INTERNAL, {"jobs"})
        self.assertEqual((self.client.topics(), self.client.describe_topic(SCHEDULES).internal), (["jobs"], True))
        self.assertEqual([row["topic"] for row in self.client.report("topics")["rows"]], ["jobs"])
        with WireClient(self.client.nodes()[0][1:3]) as wire:
            self.assertEqual([row["is_internal"] for row in wire.metadata([SCHEDULES])["topics"]], [True])
            everything = {"topics": [], "response_partition_limit": 100, "cursor": None}
            self.assertEqual(
                {row["name"] for row in wire.call(Api.DescribeTopicPartitions, 0, everything)["topics"]} - INTERNAL,
                {"jobs"},
            )
            wire.call(Api.ApiVersions, 3, {"client_software_name": "nebula", "client_software_version": "0.4.0"})
            listed = wire.call(Api.Metadata, 12, {"topics": None, "allow_auto_topic_creation": False})["topics"]
            self.assertIn((SCHEDULES, False), [(row["name"], row["is_internal"]) for row in listed])
        with self.client.consume("^.*jobs", group="all", protocol="consumer") as records:
            self.assertEqual(next(records).text(), "now")
            records.commit()
            (member,) = self.client.describe_group("all").members
            self.assertEqual(list(member.assignment), [TopicPartition("jobs", 0)])

    def test_kafka_python_and_aiokafka_can_schedule(self):
        """If this failed, a client that does not produce to internal topics could not schedule, unlike in 0.4.0."""
        headers = [("nebula.at", b"%d" % ((time.time() + 3600) * 1000))]
        with closing(KafkaProducer(bootstrap_servers=self.broker.bootstrap)) as producer:
            producer.send(SCHEDULES, b"v", b"kafka-python", headers).get(60)

        async def send():
            async with AIOKafkaProducer(bootstrap_servers=self.broker.bootstrap) as producer:
                await producer.send_and_wait(SCHEDULES, b"v", b"aiokafka", headers=headers)

        asyncio.run(send())
        self.assertEqual({each.id for each in self.client.schedules("jobs")[0].next}, {"kafka-python", "aiokafka"})
        with closing(KafkaConsumer(bootstrap_servers=self.broker.bootstrap)) as consumer:
            self.assertEqual(consumer.topics(), {"jobs"})

    def test_late_records_are_reported(self):
        """If this failed, records that a topic refuses would wait without a metric or a health problem."""
        client = self.client
        client.publish("jobs", "k", "refused", partition=1, at=HOUR)
        client.publish("jobs", "k", "accepted", at=HOUR)
        client.publish("jobs", "k", "later", at=9 * HOUR)

        def problems():
            return [
                problem["text"] for problem in client.report("cluster")["troubles"] if problem["kind"] == "schedule"
            ]

        self.assertEqual(problems(), [])
        self.broker.advance(hours=2)
        (text,) = eventually("the problem is reported", problems)
        self.assertRegex(text, "jobs has 1 scheduled record past due.*jobs has no partition 1")
        with urlopen(f"{self.broker.registry_url}/metrics") as page:
            rows = [line.split() for line in page.read().decode().splitlines() if line.startswith("nebula_schedules_")]
        metrics = {name.removeprefix("nebula_schedules_").removesuffix('{topic="jobs"}'): float(n) for name, n in rows}
        self.assertGreater(metrics.pop("late_seconds"), 3599)
        self.assertEqual(metrics, {"pending": 2, "due": 1, "delivered_total": 1})
        client.add_partitions("jobs", 2)
        eventually("the problem has ended", lambda: not problems())


class CopyTests(CopyCase):
    def test_a_delivery_during_a_backup(self):
        """If this failed, a restore would lose or repeat a record that was delivered between the reads of
        two end offsets."""
        for early in (SCHEDULES, "jobs"):
            with Broker() as old, Broker() as new:
                client, location = old.client(), place_at(str(folder(self) / "kept"))
                client.create_topic("jobs", 2)
                client.create_topic("unrelated", 1)
                for value, hours in (("before", 1), ("during", 3), ("pending", 5)):
                    client.publish("jobs", value, value, at=hours * HOUR)
                old.advance(hours=2)
                with self.delivering_between_reads(old, early):
                    catalog = back_up(client, location, ["jobs"]).catalog
                self.assertEqual(values(client), ["before", "during"])
                self.assertEqual((sorted(catalog.topics), catalog.incomplete), ([SCHEDULES, "jobs"], []))
                notes = []
                restore(new.client(), location, on_note=notes.append)
                self.assertEqual(
                    [note for note in notes if "created with -t" not in note], [], "nothing had to be reconciled"
                )
                eventually("the schedules are loaded", lambda new=new: status(new.client()).state == "running")
                new.advance(hours=6)
                self.assertEqual(values(new.client()), ["before", "during", "pending"])

    def test_an_open_transaction_and_a_restore_in_progress(self):
        """If this failed, a backup would hide that it lacks a delivered record,
        or a half-restored topic would deliver its schedules."""
        old, new = self.enterContext(Broker()), self.enterContext(Broker())
        client, other, location = old.client(), new.client(), BackupDirectory(str(folder(self) / "kept"))
        client.create_topic("jobs", 1)
        client.publish("jobs", "k", "v", at=HOUR)
        writer = old.client(transactional_id="t")
        with writer.transaction(), mock.patch.multiple(schedule_cut, TRIES=2, STABLE_S=0.1):
            writer.publish("jobs", "k", "open")
            catalog = back_up(client, location).catalog
        self.assertRegex(catalog.incomplete[0][1], "may lose or repeat.*a transaction stays open in jobs-0")

        selected = [TopicToRestore(name, name) for name in ("jobs", SCHEDULES)]
        restoring = Restorer(ClusterAccess(other), location, catalog)
        restoring.check_topics(selected[:1])
        self.assertIn(f"-t {SCHEDULES}", restoring.notes[0])
        restoring.check_topics(selected)
        restoring.fill_topics(selected, ignore)
        restoring.open(selected[:1])
        new.advance(hours=2)
        self.assertEqual((status(other).state, status(other).due, values(other)), ("paused", 1, []))
        self.assertEqual(nebula("schedule", "reconcile", "jobs", "-b", new.bootstrap).code, 1)
        restoring.open(selected[1:])
        new.advance(hours=1)
        self.assertEqual((status(other).state, values(other)), ("failing", []))
        self.assertIn("nebula schedule reconcile jobs", status(other).error)
        self.assertEqual(nebula("schedule", "reconcile", "jobs", "-b", new.bootstrap).code, 0)
        eventually("the record is delivered", lambda: values(other) == ["v"])

    def test_a_mirror_delivers_after_its_promotion(self):
        """If this failed, a mirror would lack its topic's schedules, deliver them beside its source,
        or repeat delivered ones."""
        pair = self.enterContext(Pair()).start()
        old, new = pair.old.client, pair.new.client
        for topic in ("jobs", "private"):
            old.create_topic(topic, 1)
            old.publish(topic, "k", "delivered", at=time.time())
            old.publish(topic, "k", "pending", at=HOUR)
        eventually("the first record is delivered", lambda: values(old) and status(old).pending == 1)
        pair.new.mirror("create", "old", "--topics", "jobs")
        for topic in ("jobs", SCHEDULES):
            pair.wait_for_copy(topic)
        pair.new.broker.advance(hours=2)
        self.assertEqual((new.topics(), SCHEDULES in new.topics(internal=True)), (["jobs"], True))
        self.assertEqual((status(new).state, status(new).due, values(new)), ("paused", 1, ["delivered"]))
        pair.new.mirror("promote", "old")
        eventually("the other record is delivered", lambda: values(new) == ["delivered", "pending"])
