"""The named faults of `Broker`, its clock, and waiting for a group, with real clients."""

import asyncio
import json
import subprocess
import sys
import threading
import time
from datetime import timedelta
from urllib.request import urlopen

import aiokafka
import confluent_kafka
import kafka
from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient
from nebula.errors import ClientError, CommitFailed, ProducerFenced
from nebula.testing import Broker, ExternalBroker
from nebula.testing.consumed import NotConsumed
from nebula.testing.faults.injector import SHORT_FETCH_MS
from nebula.testing.faults.kinds import FaultNotInjected
from nebula.testing.processes import eventually
from nebula.testing.storm.late_requests import LateRequests

TIER = "full"

IN_A_SUBPROCESS = """
import sys, confluent_kafka
producer = confluent_kafka.Producer({"bootstrap.servers": sys.argv[1], "log_level": 0})
producer.produce("t", b"a")
sys.exit(producer.flush(60))
"""
COPIES = """
import os
from nebula import NebulaClient
client = NebulaClient(os.environ["KAFKA_BOOTSTRAP_SERVERS"])
with client, client.consume("t", group="g", auto_commit=False) as records:
    for record in records:
        client.publish("copies", "key", record.value)
        records.commit({("t", 0): record.offset + 1})
        if record.value == b"b":
            break
"""


class BrokerCase(SynchronousTestCase):
    nodes = 1
    settings = {}

    def setUp(self):
        self.broker = self.enterContext(Broker(self.nodes, offsets_partitions=1, **self.settings))
        self.client = self.broker.client()
        self.client.create_topic("t", 1)

    def values(self, topic="t"):
        return b"".join(record.value for record in self.client.consume(topic, until_end=True))

    def publish(self, values, client=None):
        for value in values:
            (client or self.client).publish("t", None, value)

    def consumer(self, **options):
        return self.client.consume("t", group="g", timeout=60, **options)


class ProduceTests(BrokerCase):
    def test_lost_acknowledgement(self):
        """If this failed, the fault would hit another request or topic,
        or lose the record instead of its acknowledgement."""
        plain = self.broker.client(idempotence=False)
        self.publish("a", plain)  # its connection is on the fast path now
        self.broker.lose_ack("t", nth=2)
        plain.publish("other", None, "x")
        self.publish("bcd", plain)
        self.broker.lose_ack("*")
        self.publish("e")
        self.assertEqual((self.values(), self.values("other")), (b"abccde", b"x"))

    def test_late_request(self):
        """If this failed, the request would arrive before its retry, or never."""
        self.broker.delay_request("t")
        self.assertEqual(self.broker.client(idempotence=False).publish("t", None, "a")["offset"], 0)
        self.broker.delay_request("t")
        self.publish("b")
        self.assertEqual(self.values(), b"aab")

    def test_overtaken_request(self):
        """If this failed, a producer without idempotence would never reorder records,
        or a fault that is half done would count."""
        plain = self.broker.client(idempotence=False)
        self.broker.delay_request("t", overtaken_by=2)
        self.broker.lose_ack("t", nth=3)
        self.publish("abcd", plain)
        self.assertEqual(self.values(), b"abbcad")
        self.broker.delay_request("t", overtaken_by=2)
        self.publish("ef", plain)
        missed = self.assertRaises(FaultNotInjected, self.broker.check_faults)
        self.assertIn("overtaken_by=2, nth=1): only 1 of these requests followed the retry", str(missed))

    def test_other_producers(self):
        """If this failed, faults would miss the request versions of another library, or a client in another process."""
        bootstrap = self.broker.bootstrap

        async def with_aiokafka():
            async with aiokafka.AIOKafkaProducer(bootstrap_servers=bootstrap, enable_idempotence=True) as producer:
                await producer.send_and_wait("t", b"c")

        def with_kafka_python():
            producer = kafka.KafkaProducer(bootstrap_servers=bootstrap, enable_idempotence=False, retries=5)
            producer.send("t", b"b").get(60)
            producer.close()

        self.broker.lose_ack("t")
        subprocess.run([sys.executable, "-c", IN_A_SUBPROCESS, bootstrap], check=True, timeout=120)
        self.broker.delay_request("t")
        with_kafka_python()
        self.broker.delay_request("t")
        asyncio.run(with_aiokafka())
        self.assertEqual(self.values(), b"aabbc")

    def test_fenced_producer(self):
        """If this failed, the transaction would commit, or the next producer could not start."""
        self.broker.fence_producer("w")
        fenced = self.broker.client(transactional_id="w")
        with self.assertRaises(ProducerFenced), fenced.transaction():
            self.publish("a", fenced)
        self.broker.lose_ack(transactional_id="w")
        successor = self.broker.client(transactional_id="w")
        with successor.transaction():
            self.publish("b", successor)
        self.assertEqual(eventually("the commit is visible", self.values), b"b")

    def test_pause_restart_and_election(self):
        """If this failed, these faults would do nothing, lose records, or leave the registry closed."""

        def term():
            return next(
                replica.term for tp, replica in self.broker.cluster.node.replicas.by_name.items() if tp.topic == "t"
            )

        url, first_node, started_at = self.broker.registry_url, self.broker.cluster.node, time.monotonic()
        self.broker.pause(0.2)
        self.broker.pause(0.2, "t")
        self.publish("a")
        self.assertGreater(time.monotonic() - started_at, 0.4)
        before = term()
        self.broker.move_leader("t")
        self.broker.move_leader("t", nth=1)
        self.publish("b")
        self.assertEqual(term(), before + 2)
        self.broker.restart("t")
        self.publish("c")
        self.broker.restart()
        self.assertIsNot(self.broker.cluster.node, first_node)
        self.assertEqual(self.values(), b"abc")
        with urlopen(f"{url}/subjects", timeout=60) as page:
            self.assertEqual(page.read(), b"[]")

    def test_all_leaders_move(self):
        """If this failed, "*" would be taken for a topic's name."""

        def terms():
            replicas = self.broker.cluster.node.replicas.by_name
            return [replicas[topic, 0].term for topic in "tu"]

        self.publish("a")
        self.client.publish("u", None, "a", partition=0)
        before = terms()
        self.broker.move_leader("*")
        self.assertEqual(terms(), [term + 1 for term in before])

    def test_a_stop_ends_pauses(self):
        """If this failed, the end of a test would wait for the rest of a pause."""
        self.broker.pause(60, "t")
        producer = confluent_kafka.Producer({"bootstrap.servers": self.broker.bootstrap, "log_level": 0})
        producer.produce("t", b"a")
        eventually("the pause begins", lambda: self.broker._injector.injected)
        started_at = time.monotonic()
        self.broker.stop()
        producer.purge()
        with Broker() as other:
            other.pause(60)
        self.assertLess(time.monotonic() - started_at, 50)

    def test_no_faults_unless_requested(self):
        """If this failed, a node would intercept requests, or offer the console's faults,
        although nobody has asked for a fault."""
        self.publish("a")
        with urlopen(f"{self.broker.registry_url}/api/chaos", timeout=60) as page:
            self.assertEqual(json.load(page)["deeds"], [])
        node = self.broker.cluster.node
        self.assertEqual(node.server.dispatch, node.broker.calls.dispatch)
        self.assertEqual(node.server.dispatch, node.broker.calls.dispatch)

    def test_a_fault_that_never_happens(self):
        """If this failed, a test with a misspelled name would pass without its fault."""
        self.broker.lose_ack("t", nth=2)
        self.broker.rebalance("biling")
        self.publish("a")
        text = str(self.assertRaises(FaultNotInjected, self.broker.__exit__, None, None, None))
        self.assertIn('lose_ack("t", nth=2): the broker received 1 Produce request for topic t', text)
        self.assertIn("received 0 OffsetCommit or TxnOffsetCommit requests for group biling", text)

    def test_wrong_arguments(self):
        """If this failed, a mistake would be reported only at the end of the test, or not at all."""
        broker = self.broker
        for wrong in (
            broker.lose_ack,
            lambda: broker.lose_ack("t", group="g"),
            lambda: broker.rebalance("g", nth=0),
            lambda: broker.pause(-1),
            lambda: broker.pause("t"),
            lambda: broker.restart(nth=2),
            lambda: broker.move_leader("missing"),
            lambda: broker.advance(days=-1),
            lambda: broker.lose_ack("t", nth=True),
            lambda: broker.restart(nth=True),
            lambda: broker.pause(True),
            lambda: broker.delay_request("t", overtaken_by=-1),
            lambda: broker.advance(days="1"),
            lambda: broker.advance(days=1e9),
            lambda: broker.advance(5),
            lambda: broker.refuse(1, "t", api="Heartbeat"),
            lambda: broker.fail_publish("t", client=1),
            lambda: broker.wait_until_consumed("g", timeout=None),
            lambda: broker.wait_until_consumed(None),
        ):
            self.assertRaises(ValueError, wrong)
        self.assertIn("pass timeout=0.3", str(self.assertRaises(ValueError, broker.wait_until_consumed, "g", 0.3)))
        self.assertRaises(NotImplementedError, ExternalBroker(broker.bootstrap).lose_ack, "t")


class RefusalTests(BrokerCase):
    def test_publishes(self):
        """If this failed, a refusal would end early, a failure would be retried, or another client would get it."""
        self.broker.refuse(0.3, "t")
        started_at = time.monotonic()
        self.client.publish_many("t", [(None, value) for value in "ab"])
        self.assertGreater(time.monotonic() - started_at, 0.3)
        self.broker.fail_publish("t", client="app-*")
        self.publish("c")
        application = self.broker.client(client_id="app-1")
        self.assertRaises(ClientError, self.publish, "d", application)
        self.publish("e", application)
        self.assertEqual(self.values(), b"abce")

    def test_reads(self):
        """If this failed, a client would not recover from a refusal, or a response would not be delayed."""
        self.publish("a")
        for protocol in ("classic", "consumer"):
            group, started_at = {"group": protocol}, time.monotonic()
            for api in ("FindCoordinator", "OffsetFetch", "Heartbeat"):
                self.broker.refuse(0.01, api=api, **group)
            self.broker.refuse(0.01, "t", api="ListOffsets")
            self.broker.refuse(0.01, "t", api="Fetch")
            self.broker.delay_response(0.5, "t", api="Fetch", nth=2)
            config = {"group.id": protocol, "group.protocol": protocol, "auto.offset.reset": "earliest", "log_level": 0}
            config |= {"heartbeat.interval.ms": 100} if protocol == "classic" else {}
            with confluent_kafka.Consumer({"bootstrap.servers": self.broker.bootstrap, **config}) as consumer:
                consumer.subscribe(["t"])
                self.assertEqual(consumer.poll(60).value(), b"a")
                eventually("a heartbeat is refused", lambda: not self.broker._injector.pending)
            self.assertGreater(time.monotonic() - started_at, 0.5)

    def test_a_stop_ends_delays(self):
        """If this failed, the end of a test would wait for a delayed response."""
        self.broker.delay_response(600, "t")
        self.client.publish_later("t", None, "a")
        eventually("the delay begins", lambda: self.broker._injector.injected)
        self.broker.stop()
        self.assertEqual(self.broker._injector._waits, {})


class MemberTests(BrokerCase):
    nodes = 3
    settings = {"group_consumer_heartbeat": 0.2}

    def test_without_a_commit(self):
        """If this failed, a group that never commits would not rebalance,
        or its member would not get its partitions back."""
        self.client.create_topic("u", 2)
        for partition in (0, 1):
            self.client.publish("u", None, "a", partition=partition)
        client = self.broker.client(heartbeat_interval=0.1)
        for protocol in ("classic", "consumer"):
            for fault in (self.broker.rebalance, self.broker.join_member):
                group = f"{protocol}-{fault.__name__}"
                fault(group, api="Fetch")
                with client.consume(
                    "u", group=group, protocol=protocol, auto_commit=False, timeout=60, assignors=["range"]
                ) as records:
                    self.assertEqual([next(records).offset for _ in range(3)], [0, 0, 0])
                    eventually("one member is left", lambda group=group: len(client.describe_group(group).members) == 1)


class CrashTests(BrokerCase):
    def test_crash(self):
        """If this failed, the process would survive, stay dead or wait for its old session,
        or die of another's request."""
        self.broker.crash("*")
        self.publish("ab")
        self.broker.crash(group="g")
        self.broker.crash(group="g", nth=2, handled=True)
        application = self.broker.start_application([sys.executable, "-c", COPIES])
        self.assertEqual((application.wait(40), application.restarts), (0, 3))
        self.assertEqual(self.values("copies"), b"aab")

    def test_end(self):
        """If this failed, a process would outlive its broker, or be restarted indefinitely."""
        failing = self.broker.start_application(["false"], max_restarts=2)
        self.assertEqual((failing.wait(), failing.restarts), (1, 2))
        sleeping = self.broker.start_application(["sleep", "600"])
        self.assertRaises(AssertionError, sleeping.wait, 0.01)
        self.assertRaises(FileNotFoundError, self.broker.start_application, ["no-such-program"])
        self.broker.stop()
        self.assertEqual(sleeping.wait(0), -15)


class ThreeNodeTests(BrokerCase):
    nodes = 3

    def test_leader_moves_and_time_advances(self):
        """If this failed, the leader would stay, or the nodes would outvote the new time."""

        def leader():
            nodes = self.broker.cluster.nodes.items()
            return [
                name
                for name, node in nodes
                for tp, replica in node.replicas.by_name.items()
                if tp.topic == "t" and replica.leads
            ]

        self.publish("a")
        before = leader()
        self.broker.move_leader("t", nth=1)
        self.publish("b")
        self.assertNotEqual(leader(), before)
        self.assertEqual(self.values(), b"ab")
        self.client.alter_topic_configs("t", {"retention.ms": timedelta(days=7)})
        self.broker.advance(days=8)
        self.assertEqual(self.client.offsets("t")[0], (2, 2))

    def test_advance_after_a_restart(self):
        """If this failed, `advance` would skip the partitions that have no leader yet."""
        self.publish("a")
        self.client.publish("later", None, "b", at=timedelta(days=1))
        self.client.alter_topic_configs("t", {"retention.ms": timedelta(days=7)})
        self.broker.restart()
        self.broker.advance(days=8)
        self.assertEqual((self.values("later"), self.values()), (b"b", b""))


class RebalanceTests(BrokerCase):
    settings = {"group_consumer_heartbeat": 0.3}

    def test_rebalance(self):
        """If this failed, the commit would succeed, or the member would not get its record again."""
        self.client = self.broker.client(heartbeat_interval=0.3)
        for protocol in ("classic", "consumer"):
            self.publish("a")
            self.broker.rebalance("g")
            with self.consumer(protocol=protocol, auto_commit=False) as records:
                offset = next(records).offset
                self.assertRaises(CommitFailed, records.commit)
                self.assertEqual(next(records).offset, offset)
                records.commit()


class GroupTests(BrokerCase):
    def test_failed_commit(self):
        """If this failed, the application would not notice, or the offset would be stored."""
        self.publish("a")
        self.broker.fail_commit("g")
        with self.consumer(auto_commit=False) as records:
            next(records)
            self.assertRaises(ClientError, records.commit)
            self.assertEqual(self.client.group_offsets("g"), {})
            records.commit()

    def test_failed_commit_in_a_transaction(self):
        """If this failed, the error would be its own cause, and the client would follow that chain forever."""
        self.publish("a")
        self.broker.fail_commit("g")
        writer = self.broker.client(transactional_id="w")
        with writer.consume("t", group="g", timeout=60) as records:
            next(records)
            with self.assertRaises(ClientError) as raised, writer.transaction(records):
                writer.publish("t", None, "b")
        self.assertIsNot(raised.exception.__cause__, raised.exception)
        self.assertEqual((self.values(), self.client.group_offsets("g")), (b"a", {}))

    def test_other_consumers(self):
        """If this failed, faults would miss the commits of another library."""
        bootstrap = self.broker.bootstrap
        self.publish("a")
        for group in ("aiokafka", "kafka-python", "confluent"):
            self.broker.rebalance(group)
        options = {"bootstrap_servers": bootstrap, "auto_offset_reset": "earliest", "enable_auto_commit": False}

        async def with_aiokafka():
            async with aiokafka.AIOKafkaConsumer("t", group_id="aiokafka", **options) as consumer:
                await consumer.getone()
                with self.assertRaises(aiokafka.errors.CommitFailedError):
                    await consumer.commit()

        asyncio.run(with_aiokafka())
        consumer = kafka.KafkaConsumer("t", group_id="kafka-python", **options)
        self.addCleanup(consumer.close)
        next(consumer)
        self.assertRaises(kafka.errors.CommitFailedError, consumer.commit)
        config = {
            "group.id": "confluent",
            "group.protocol": "consumer",
            "auto.offset.reset": "earliest",
            "log_level": 0,
        }
        with confluent_kafka.Consumer({"bootstrap.servers": bootstrap, "enable.auto.commit": False, **config}) as newer:
            newer.subscribe(["t"])
            self.assertRaises(confluent_kafka.KafkaException, newer.commit, newer.poll(60), asynchronous=False)

    def test_librdkafka_retries_a_commit(self):
        """If this failed, with its default settings, librdkafka would drop its coordinator again and again,
        for up to a minute."""
        self.publish("a")
        self.broker.lose_ack(group="g")
        fetch, waits = self.broker.cluster.node.broker.calls.dispatch, []

        def dispatch(request, caller):
            if self.broker._injector.injected and "max_wait_ms" in request.body:
                waits.append(request.body["max_wait_ms"])
            return fetch(request, caller)

        self.patch(self.broker.cluster.node.broker.calls, "dispatch", dispatch)
        config = {"group.id": "g", "auto.offset.reset": "earliest", "enable.auto.commit": False, "log_level": 0}
        with confluent_kafka.Consumer({"bootstrap.servers": self.broker.bootstrap, **config}) as consumer:
            consumer.subscribe(["t"])
            consumer.commit(consumer.poll(60), asynchronous=False)
            self.assertEqual(eventually("a fetch follows the fault", lambda: waits)[0], SHORT_FETCH_MS)
        self.assertEqual(self.client.group_offsets("g"), {("t", 0): 1})

    def test_expired_lock(self):
        """If this failed, the acknowledgement would succeed, or the job would not be delivered again."""
        self.publish("a")
        self.broker.expire_lock("g")
        with self.consumer(protocol="share") as jobs:
            self.assertEqual([next(jobs).deliveries, next(jobs).deliveries], [1, 2])
            jobs.commit()
        self.broker.wait_until_consumed("g")

    def test_expired_lock_of_a_busy_worker(self):
        """If this failed, a worker that has begun to use NextJobs would escape the fault."""
        self.publish("a" * 30)
        offsets, stop = [], threading.Event()

        def handle(job):
            offsets.append(job.offset)
            if len(offsets) == 10:
                self.broker.expire_lock("g")
            if job.offset == 29:
                stop.set()

        self.client.run(handle, "t", group="g", protocol="share", concurrency=1, stop=stop)
        self.assertEqual(offsets.count(9), 2, offsets)

    def test_waiting_without_a_leader(self):
        """If this failed, during a pause or an election, a partition whose end is unknown would count as consumed."""
        self.publish("ab")
        with self.consumer(auto_commit=False) as records:
            next(records)
            records.commit({("t", 0): 1})
        self.patch(NebulaClient, "offsets", lambda _client, _topic: {0: (0, -1)})
        missed = self.assertRaises(NotConsumed, self.broker.wait_until_consumed, "g", timeout=0)
        self.assertIn("t-0: its leader has not reported", str(missed))

    def test_waiting(self):
        """If this failed, the wait would end early, never end behind a transaction's marker,
        or not say where the group stands."""

        def reason(*topics):
            return str(self.assertRaises(NotConsumed, self.broker.wait_until_consumed, "g", *topics, timeout=0))

        self.assertIn("The group does not exist", reason())
        writer = self.broker.client(transactional_id="w")
        with writer.transaction():
            self.publish("ab", writer)
        with self.consumer(auto_commit=False) as records:
            next(records)
            records.commit({("t", 0): 1})
            self.assertIn("has 1 member.\n  t-0: the group is at offset 1, and the partition ends at", reason())
            records.commit({("t", 0): 2})
            self.broker.wait_until_consumed("g")
        self.client.publish("other", None, "x", partition=2)
        self.assertIn("other-2: nothing is committed, and the partition ends at 1", reason("other"))


class ClockTests(BrokerCase):
    def test_retention(self):
        """If this failed, records would expire too early or only minutes later,
        or a live member would lose its partitions."""
        self.publish("a")
        self.client.alter_topic_configs("t", {"retention.ms": timedelta(days=7)})
        with self.consumer(auto_commit=False) as records:
            next(records)
            records.commit()
            members = self.client.describe_group("g").members
            self.broker.advance(days=6)
            self.assertEqual(self.values(), b"a")
            self.broker.advance(days=1, minutes=1)
            self.assertEqual(self.client.offsets("t")[0], (1, 1))
            self.publish("b")
            self.assertEqual(next(records).value, b"b")
            records.commit()
            self.assertEqual(self.client.describe_group("g").members, members)

    def test_records_after_an_advance(self):
        """If this failed, records would be as old as the clients' clocks are behind, or those with the broker's time
        would be kept too long."""
        week = {"retention.ms": timedelta(days=7)}
        self.client.create_topic("stamped", 1, configs={"message.timestamp.type": "LogAppendTime", **week})
        self.publish("a")
        self.client.alter_topic_configs("t", week)
        self.broker.advance(days=8)
        self.publish("b")
        self.client.publish("stamped", None, "c")
        self.broker.advance(seconds=1)
        self.broker.restart()
        self.broker.advance(days=6)
        self.assertEqual((self.values(), self.values("stamped")), (b"b", b"c"))
        self.broker.advance(days=1)
        self.assertEqual((self.values(), self.values("stamped")), (b"", b""))

    def test_delays_and_locks(self):
        """If this failed, a test of a delayed retry would have to wait for it."""
        self.publish("a")
        with self.consumer(protocol="share") as jobs:
            jobs.release(next(jobs), delay=3600)
            self.broker.advance(minutes=40)
            self.assertEqual(jobs.poll(timeout=0.1), [])
            self.broker.advance(minutes=40)
            self.assertEqual(next(jobs).deliveries, 2)
            self.broker.advance(minutes=1)
            self.assertRaises(CommitFailed, jobs.commit)

    def test_schedules_after_an_advance(self):
        """If this failed, a record that is scheduled for an hour from now would be delivered at once."""
        self.broker.advance(timedelta(days=1))
        self.client.publish("t", None, "a", at=timedelta(hours=1))
        self.broker.advance(minutes=40)
        self.assertEqual(self.values(), b"")
        self.broker.advance(minutes=40)
        self.assertEqual(self.values(), b"a")

    def test_the_client_knows_the_registry(self):
        """If this failed, each test of serialization would have to pass the registry's URL."""
        self.assertEqual(self.client.serializer("t-value", '"string"')("a"), b"\0\0\0\0\1\2a")


class StormTests(BrokerCase):
    def test_late_requests(self):
        """If this failed, the storm's fault would delay no request, or continue after it is healed."""
        ordered, counts, node = [True], [], self.broker.cluster.node
        self.broker._call(LateRequests(node, lambda: ordered[0], counts.append).tick)
        plain = self.broker.client(idempotence=False)
        eventually("a request is late", lambda: self.publish("a", plain) or sum(counts))
        ordered[0] = False
        eventually("the fault is healed", lambda: node.server.dispatch == node.broker.calls.dispatch)
        self.assertEqual(node.server.dispatch, node.broker.calls.dispatch)
