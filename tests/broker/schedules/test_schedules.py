"""Scheduled records on real nodes: permissions, invalid input, monitoring, backups and mirrors."""

import json
import time
from base64 import b64encode
from datetime import timedelta
from itertools import product
from pathlib import Path
from unittest import mock
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from confluent_kafka import Producer
from twisted.trial.unittest import SynchronousTestCase

from nebula.backup import schedule_cut
from nebula.backup.cluster_access import ClusterAccess
from nebula.broker.admin import schedules as schedule_handlers
from nebula.broker.control import creation
from nebula.broker.security.trust.certificate_files import trusting_context
from nebula.broker.security.trust.client_trust import client_authorities
from nebula.broker.security.trust.secret import admin_password, read_secrets
from nebula.client.core.administration.acls import Acl
from nebula.cluster.commands import CreateTopic, FinalizeLevel, RegisterNode
from nebula.cluster.state import ClusterState
from nebula.errors.client import (
    DeliveryError,
    InvalidArgument,
    InvalidConfig,
    InvalidPartitions,
    InvalidTopic,
    NoSuchTopic,
    NotAuthorised,
    RecordRefused,
)
from nebula.levels import NEWEST
from nebula.model import TopicPartition
from nebula.testing import Broker
from nebula.testing.directories import new_directory, remove_directory
from tests.broker.http.responses import unlike
from tests.cli.running import nebula
from tests.support.tiers import in_tier

TIER = "quick"

HOUR = timedelta(hours=1)
SCHEDULES = "__schedules.jobs"


def values(client, topic="jobs"):
    return sorted(record.text() for record in client.consume(topic, until_end=True))


def status(client):
    return client.schedules("jobs")[0]


def http(broker, method, path, body=None, user=None, tls=None):
    """The status and the parsed body of a response."""
    headers = {"authorization": "Basic " + b64encode(f"{user}:a long password".encode()).decode()} if user else {}
    try:
        response = urlopen(Request(broker.registry_url + path, body, headers, method=method), context=tls)
    except HTTPError as refused:
        response = refused
    with response:
        return response.status, json.load(response)


def folder(case):
    directory = new_directory()
    case.addCleanup(remove_directory, directory)
    return Path(directory)


class PermissionTests(SynchronousTestCase):
    def test_a_schedule_topic_has_the_acls_of_its_target(self):
        """If this failed, a user could write to a topic, or read its future records, through its schedule topic."""
        secret, authority = folder(self) / "secret", folder(self) / "ca.pem"
        secret.touch(0o600)
        secret.write_bytes(b"0123456789abcdef" * 4)
        secrets = read_secrets(str(secret))
        authority.write_bytes(client_authorities(secrets))
        broker, tls = self.enterContext(Broker(secret_file=str(secret))), trusting_context(str(authority))
        admin = broker.client(user="admin", password=admin_password(secrets[0]), ssl_context=tls)

        def connect(name, **settings):
            return broker.client(user=name, password="a long password", ssl_context=tls, **settings)

        def user(name, *grants):
            admin.set_password(name, "a long password")
            admin.add_acls(Acl(f"User:{name}", operation, "topic", topic) for operation, topic in grants)
            return connect(name)

        admin.create_topic("jobs", 1)
        writer = user("writer", ("write", "jobs"), ("describe-configs", "jobs"), ("write", "missing"))
        reader = user("reader", ("read", "jobs"), ("describe-configs", "jobs"))
        other = user("other", ("all", SCHEDULES), ("all", "other"))
        self.assertRaises(NotAuthorised, other.publish, "jobs", "k", "v", at=HOUR)
        self.assertRaises(NotAuthorised, other.create_topic, SCHEDULES)
        refused = self.assertRaises(NotAuthorised, reader.publish, "jobs", "k", "v", at=HOUR)
        self.assertIn("nebula acl add reader write topic jobs", str(refused))
        self.assertRaises(NotAuthorised, reader.cancel_schedule, "jobs", "a")
        self.assertRaises(NoSuchTopic, connect("writer", topic_wait=0.5).publish, "missing", "k", "v", at=HOUR)
        self.assertEqual(admin.topics(), ["jobs"])

        writer.publish("jobs", "k", "allowed", at=HOUR, schedule_id="a")
        for client in (reader, other):
            refused = self.assertRaises(NotAuthorised, client.publish, "jobs", "k", "v", at=HOUR)
            self.assertNotIn(SCHEDULES, str(refused))
            self.assertRaises(NotAuthorised, client.cancel_schedule, "jobs", "a")
        for client in (writer, other):
            self.assertRaises(NotAuthorised, values, client, SCHEDULES)
            self.assertRaises(NotAuthorised, client.delete_topic, SCHEDULES)
        self.assertEqual(values(reader, SCHEDULES), ["allowed"])
        self.assertEqual(
            [(status(other_client).pending, len(status(other_client).next)) for other_client in (writer, reader)],
            [(1, 0), (1, 1)],
        )
        self.assertRaises(NotAuthorised, status, other)
        for method, query, name in (("POST", "at=1s", "reader"), ("DELETE", "id=a", "reader"), ("GET", "", "other")):
            self.assertEqual(http(broker, method, f"/topics/jobs/schedules?{query}", None, name, tls)[0], 403)
        for name, count in (("writer", 0), ("reader", 1)):
            listed = http(broker, "GET", "/topics/jobs/schedules", None, name, tls)[1]
            self.assertEqual(len(listed["next"]), count)
            for path in "/api/schedules/jobs", "/api/schedules/jobs?q=a":
                self.assertEqual(http(broker, "GET", path, None, name, tls)[1]["status"], listed)
        other.create_topic("other", 1)
        for path in ("scheduled/next/jobs/9", "scheduled/deliveries/jobs/0"):
            self.assertEqual(list(ClusterAccess(other).topic_report("other", path)), ["error"])
        self.assertEqual(ClusterAccess(other).topic_report("other", "scheduled/all"), [])
        self.assertIsNone(ClusterAccess(other).topic_report("other", "credentials"))
        broker.advance(hours=2)
        self.assertEqual(values(reader), ["allowed"])

        admin.alter_topic_configs("jobs", {"cleanup.policy": "compact"})
        writer.publish("jobs", None, "without a key", at=HOUR, schedule_id="secret")
        broker.advance(hours=4)
        self.assertRegex(status(writer).error, r"^the schedule at offset \d+: ")
        self.assertNotIn("secret", str(status(writer)))

        letters = {"errors.deadletterqueue.topic.name": "dlq.billing"}
        admin.add_acls([Acl(f"User:{name}", "all", "group", "shop") for name in ("other", "reader")])
        refused = self.assertRaises(NotAuthorised, other.alter_group_configs, "shop", letters)
        self.assertIn("write topic dlq.billing", str(refused))
        admin.add_acls([Acl("User:other", "write", "topic", "dlq.billing")])
        other.alter_group_configs("shop", letters)
        reader.alter_group_configs("shop", letters | {"share.auto.offset.reset": "earliest"})  # the topic stays


class ScheduleTopicCase(SynchronousTestCase):
    """The fixture of `ScheduleTopicTests`, here and in other modules."""

    def setUp(self):
        self.broker = self.enterContext(Broker())
        self.client = self.broker.client()
        self.client.create_topic("jobs", 1)


class ScheduleTopicTests(ScheduleTopicCase):
    def test_invalid_records_and_configs_are_refused(self):
        """If this failed, a schedule would be acknowledged that is never delivered, or that retention deletes."""
        client, due = self.client, {"nebula.at": "4000000000000"}
        self.assertRaises(InvalidPartitions, client.create_topic, SCHEDULES, 2)
        self.assertRaises(InvalidConfig, client.create_topic, SCHEDULES, configs={"cleanup.policy": "delete"})
        for target in (SCHEDULES, "__consumer_offsets"):
            self.assertRaises(InvalidTopic, client.create_topic, f"__schedules.{target}")
        for number in range(3):  # enough for the fast path to take a connection over
            client.publish(SCHEDULES, str(number), "v", headers=due)
        for key, headers in (("a", {}), ("a", {"nebula.at": "1800000000"}), (None, due), ("a" * 256, due)):
            self.assertRaises(RecordRefused, client.publish, SCHEDULES, key, "v", headers=headers)
        self.assertRaises(InvalidPartitions, client.add_partitions, SCHEDULES, 2)
        for policy in ("compact,delete", None):
            self.assertRaises(InvalidConfig, client.alter_topic_configs, SCHEDULES, {"cleanup.policy": policy})
        self.assertRaises(InvalidTopic, client.publish, SCHEDULES, "k", "v", at=HOUR)
        self.assertRaises(InvalidArgument, client.publish, "jobs", "k", "v", at=timedelta.max)
        self.assertRaises(NoSuchTopic, self.broker.client(topic_wait=0.01).cancel_schedule, "mistyped", "a")
        self.assertEqual((status(client).pending, client.topics()), (3, ["jobs"]))

    def test_a_low_default_of_the_compaction_lag(self):
        """If this failed, a cluster default would contradict the configs that Nebula chooses, and block schedules."""
        ClusterAccess(self.client).set_configs(None, {"log.cleaner.max.compaction.lag.ms": "60000"})
        self.assertRaises(InvalidConfig, self.client.create_topic, SCHEDULES, configs={"min.compaction.lag.ms": 70000})
        self.client.publish("jobs", "k", "v", at=HOUR)
        self.broker.advance(hours=2)
        self.assertEqual(len(values(self.client)), 1)

    def test_another_kafka_client(self):
        """If this failed, only the Python client could schedule and cancel records."""
        producer, errors = Producer({"bootstrap.servers": self.broker.bootstrap}), []
        headers = {"nebula.at": str(int(time.time() + 3600) * 1000), "nebula.key": "ada", "h": "1"}
        for key, value in (("a", "kept"), ("b", "cancelled"), ("b", None)):
            producer.produce(SCHEDULES, value, key, headers=headers, on_delivery=lambda error, _: errors.append(error))
        producer.flush(60)
        self.assertEqual((errors, values(self.client)), ([None] * 3, []))
        self.broker.advance(hours=2)
        (record,) = self.client.consume("jobs", until_end=True)
        self.assertEqual(
            (record.key, record.value, list(record.headers)), (b"ada", b"kept", [("h", b"1"), ("nebula.id", mock.ANY)])
        )

    def test_the_limit(self):
        """If this failed, schedules could fill a node's memory, or a full topic could not be emptied."""
        self.client.alter_topic_configs("jobs", {"nebula.schedules.max.pending": 2})
        for name in "ab":
            self.client.publish("jobs", "k", "v", at=HOUR, schedule_id=name)
        self.assertEqual(status(self.client).pending, 2)
        refused = self.assertRaises(RecordRefused, self.client.publish, "jobs", "k", "v", at=HOUR)
        self.assertRegex(
            str(refused), "limit of 2 pending schedules.* raise the topic.s config nebula.schedules.max.pending"
        )
        self.assertNotIn("key", str(refused))
        self.assertEqual(http(self.broker, "POST", "/topics/jobs/schedules?at=1h", b"v")[0], 422)
        self.client.publish("jobs", "k", "replaced", at=HOUR, schedule_id="a")
        self.client.cancel_schedule("jobs", "b")
        self.assertEqual(status(self.client).pending, 1)
        self.client.publish("jobs", "k", "new", at=HOUR)
        self.broker.advance(hours=2)
        self.assertEqual(values(self.client), ["new", "replaced"])

    def test_the_schedule_topic_follows_its_target(self):
        """If this failed, a raised size limit would not apply to schedules,
        or the next topic of a name would get them."""
        client, brokers = self.client, ("-b", self.broker.bootstrap)
        client.publish("jobs", "k", "v", at=HOUR)

        def limit_after(topic, value):
            client.alter_topic_configs(topic, {"max.message.bytes": value})
            return client.topic_configs(SCHEDULES)["max.message.bytes"].value

        usual = limit_after("jobs", None)
        changes = ("jobs", 5_000_000), ("jobs", None), (SCHEDULES, 7_000_000), ("jobs", 6_000_000)
        self.assertEqual([limit_after(*change) for change in changes], ["5000000", usual, "7000000", "7000000"])
        client.set_password("ada", "a long password")
        self.assertIn("pending in: jobs", nebula("user", "remove", "ada", *brokers).err)
        self.assertIn("0 records, 1 pending schedule;", nebula("topic", "delete", "jobs", *brokers).err)
        client.delete_topic("jobs")
        self.assertNotIn(SCHEDULES, client.topics(internal=True))
        client.delete_topic(SCHEDULES)  # as a tool does that deletes all listed topics
        client.create_topic("jobs", 1)
        self.assertEqual(status(client).pending, 0)

    @in_tier("gate")
    def test_a_producer_that_outlives_its_target(self):
        """If this failed, a running producer's next schedule would time out after a topic was created again, or would
        bring a deleted topic back."""
        admin = self.broker.client()
        self.client.publish("jobs", "k", "old", at=HOUR)
        admin.delete_topic("jobs")
        admin.create_topic("jobs", 1)
        self.client.publish("jobs", "k", "new", at=HOUR)
        self.assertEqual(values(admin, SCHEDULES), ["new"])
        admin.delete_topic("jobs")
        self.assertRaises(DeliveryError, self.client.publish, "jobs", "k", "late", at=HOUR, timeout=0.5)
        self.assertNotIn("jobs", admin.topics())

    def test_a_schedule_beyond_the_listed_ones(self):
        """If this failed, the console could not find a schedule that is not among those that are due first."""
        self.patch(schedule_handlers, "MAX_LISTED", 1)
        for hours, name in enumerate(("first", "second"), 1):
            self.client.publish("jobs", "k", "v", at=hours * HOUR, schedule_id=name)
        for query, found in {"second": ["second"], "s": ["first"], "third": [], "%ff": []}.items():
            rows = http(self.broker, "GET", f"/api/schedules/jobs?q={query}")[1]["status"]["next"]
            self.assertEqual([row["id"] for row in rows], found)

    def test_http(self):
        """If this failed, a script could not schedule, replace, list or cancel records,
        or a mistyped time would deliver one early."""

        def ask(method, query="", body=None, topic="jobs"):
            return http(self.broker, method, f"/topics/{topic}/schedules?{query}", body)

        two = b'{"value": "one"}\n{"value": "two"}'
        for query in (
            "",
            "at=60",
            "at=@60",
            "at=20260101",
            "at=soon",
            f"at={'9' * 30}w",
            "at=1h&id=",
            "at=1h&id=%FF",
            "at=1h&partition=1",
            "at=1h&header=nebula.at=1",
            "at=1h&id=a&lines=true",
            "at=1h&delay=1",
        ):
            self.assertEqual(ask("POST", query, two)[0], 400, query)
        self.assertEqual(ask("POST", "at=1h&lines=true", b'{"value": 1, "timestamp": 1800000000000}')[0], 400)
        refused = ask("DELETE"), ask("PUT"), ask("DELETE", "id=a", topic="missing"), ask("GET", topic="missing")
        self.assertEqual(([code for code, _body in refused], self.client.topics()), ([400, 405, 404, 404], ["jobs"]))
        for offset, due in enumerate(("@4000000000", "@4000000000000", "2096-10-02T07:06:40Z")):
            last = {"id": "a", "due_ms": 4_000_000_000_000, "offset": offset}
            self.assertEqual(ask("POST", f"at={due}&id=a", b"later"), (200, last))
        first, second = ask("POST", "at=1h&lines=true&key=k", two)[1]["records"]
        self.assertEqual(ask("DELETE", f"id={first['id']}")[0], 200)
        no_rule = dict.fromkeys(("cron", "zone", "every_ms", "id_base64"))
        listed = [second | {"key": "k", "preview": "two"}, last | {"key": None, "preview": "later"}]
        self.assertEqual(ask("GET")[1]["next"], [each | no_rule for each in listed])
        self.assertEqual(unlike("schedules", http(self.broker, "GET", "/api/schedules")[1]), [])
        self.assertEqual(values(self.client), [])
        self.broker.advance(hours=2)
        self.assertEqual(
            [(record.key, record.value) for record in self.client.consume("jobs", until_end=True)], [(b"k", b"two")]
        )

    def test_the_command(self):
        """If this failed, an operator could not find or cancel a schedule,
        or a failing delivery would exit with status 0."""

        def run(*words):
            return nebula("schedule", *words, "-b", self.broker.bootstrap)

        self.client.publish("jobs", "k", "v", at=4_000_000_000, schedule_id="later")
        self.client.publish("jobs", "k", "v", partition=1, at=HOUR, schedule_id="refused")
        self.assertEqual(run("status").code, 0)
        rows = json.loads(run("list", "jobs", "-o", "json").out)
        self.assertEqual(
            rows[1:],
            [
                {"id": "later", "at": "2096-10-02T07:06:40.000Z", "offset": 0}
                | dict.fromkeys(("cron", "zone", "every_s"))
            ],
        )
        self.assertIn("1 of 2 pending schedules", run("list", "jobs", "--limit", "1").err)
        self.broker.advance(hours=2)
        failing = run("status", "jobs")
        self.assertEqual((failing.code, "jobs has no partition 1" in failing.out), (1, True))
        for key in (b"\xff\x00\n", b"\\n\x85" + "\x85".encode(), b"\xfe" * 255):
            self.client.publish(SCHEDULES, key, "v", headers={"nebula.at": "5000000000000"})
        binary = [line.split()[0] for line in run("list", "jobs").out.splitlines()[-3:]]
        self.assertEqual(run("cancel", "jobs", "refused", "later", *binary).code, 0)
        self.assertEqual(status(self.client).pending, 0)
        self.assertNotEqual(run("cancel", "mistyped", "later").code, 0)
        self.assertNotIn("mistyped", self.client.topics())


class OrdinaryTopicTests(SynchronousTestCase):
    """Topics of earlier releases that have the names of schedule topics."""

    def test_a_users_topic_stays_with_its_owner(self):
        """If this failed, an upgrade would refuse the topic's records, give it another topic's ACLs,
        or deliver from it."""
        broker = self.enterContext(Broker())
        client = broker.client()
        client.create_topic("jobs", 1)
        as_ordinary = mock.patch("nebula.cluster.state.is_created_ordinary", return_value=True)
        with mock.patch.object(creation, "target_of", return_value=""), as_ordinary:
            client.create_topic(SCHEDULES, 1, configs={"cleanup.policy": "compact"})
        client.publish(SCHEDULES, "before", "before")
        client.publish(SCHEDULES, "after", "after")
        client.alter_topic_configs(SCHEDULES, {"cleanup.policy": "delete"})
        refused = self.assertRaises(RecordRefused, client.publish, "jobs", "k", "v", at=HOUR)
        self.assertIn("delivers no schedules", str(refused))
        client.add_partitions(SCHEDULES, 2)
        self.assertEqual((client.topics(), client.schedules()), ([SCHEDULES, "jobs"], []))
        self.assertEqual(broker.cluster.node.view.state.topics.acl_name(SCHEDULES), SCHEDULES)
        self.assertEqual(nebula("backup", "create", str(folder(self) / "backup"), "-b", broker.bootstrap).code, 0)
        client.delete_topic("jobs")
        self.assertEqual(values(client, SCHEDULES), ["after", "before"])

    def test_every_way_to_the_newest_level(self):
        """If this failed, a node that replays the controller's log would disagree with one that loads a snapshot."""

        def create(state, name, partitions, policy):
            replicas = ((0, ("n1",)),) * partitions
            state.carry_out(CreateTopic(f"__schedules.{name}", name * 32, replicas, {"cleanup.policy": policy}))

        for levels, is_restarted in product(((6,), (6, NEWEST), (NEWEST,)), (False, True)):
            state = ClusterState()
            state.carry_out(RegisterNode("n1", "i", "h", 1, founded=5))
            for topic in (("a", 3, "compact"), ("b", 1, "delete"), ("c", 1, "compact")):
                create(state, *topic)
            for level, name in zip(levels, "de", strict=False):
                state.carry_out(FinalizeLevel(level))
                create(state, name, 1, "compact")
                state = ClusterState.decode(state.encode()) if is_restarted else state
            names = "".join(name[-1] for name, topic in sorted(state.topics.topics.items()) if topic.holds_schedules)
            self.assertEqual(names, {(6,): "cd", (6, NEWEST): "cde", (NEWEST,): "d"}[levels])
            self.assertEqual(b'"ordinary"' in state.encode(), levels[-1] == NEWEST)


class CopyCase(SynchronousTestCase):
    """The fixture of `CopyTests`, here and in other modules."""

    def delivering_between_reads(self, broker, early):
        """The backup's final offsets are from before a delivery for the topic `early`,
        and from after it for the other."""
        stable_beyond = schedule_cut._stable_beyond

        def read(cluster, written):
            before = stable_beyond(cluster, written)
            broker.advance(hours=2)
            return cluster.offsets(written) | {tp: span for tp, span in before.items() if tp.topic == early}

        return mock.patch.object(schedule_cut, "_stable_beyond", read)


class CopyTests(CopyCase):
    def test_later_deliveries_are_left_out_too(self):
        """If this failed, leaving out one delivery would divide the next,
        or a partition that is new would be ignored."""
        first, second, schedules = TopicPartition("jobs", 0), TopicPartition("jobs", 1), TopicPartition(SCHEDULES, 0)
        deliveries = [
            {"tombstones": [10, 11], "records": [[0, 0, 1]]},
            {"tombstones": [12, 14], "records": [[0, 2, 3], [2, 0, 1]]},
            {"tombstones": [15, 16], "records": [[1, 7, 8]]},
        ]
        ends = schedule_cut.lowered({first: 4, second: 9, schedules: 17}, "jobs", deliveries)
        self.assertEqual(ends, {first: 2, second: 7, schedules: 12})

    def test_a_rescue_publishes_only_pending_schedules(self):
        """If this failed, a rescue would stop at a schedule topic,
        or deliver records that were delivered or cancelled."""
        disk = folder(self)
        with Broker(directory=str(disk)) as old:
            client = old.client()
            client.publish("jobs", "k", "delivered", at=time.time())
            for name in ("pending", "cancelled"):
                client.publish("jobs", "k", name, at=HOUR, schedule_id=name)
            client.cancel_schedule("jobs", "cancelled")
            old.advance(seconds=1)
        with Broker() as new:
            result = nebula("log", "rescue", str(disk / "data_n1"), "--yes", "-b", new.bootstrap)
            self.assertEqual((result.code, values(new.client(), SCHEDULES)), (0, ["pending"]), result)
            new.advance(hours=2)
            self.assertEqual(values(new.client()), ["delivered", "pending"])
