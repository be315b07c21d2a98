"""The topics and lengths of task queues, and the private queues of a process."""

from kombu.exceptions import ChannelError

from nebula.celery import messages, private_queues
from nebula.celery.topics import escaped
from nebula.client.core.jobs.job import JobOutcome
from nebula.cluster.cleaning import RetentionConfig
from nebula.errors.client import InvalidArgument, NotAuthorised, TimedOut, TopicExists
from nebula.records.schedules import schedule_topic
from tests.celery.memory_client import TransportCase, failing

TIER = "quick"

RESULTS = "01234567-0123-0123-0123-0123456789ab"
PRIVATE = {"auto_delete": True, "durable": False}


class TaskQueueTests(TransportCase):
    def test_retention_of_topics(self):
        """If this failed, waiting tasks or bindings would expire, or finished tasks and results would stay."""
        self.declare("q", "x")
        self.declare(RESULTS, **PRIVATE)
        configs, may_create = self.client.configs, self.client._core.cluster.may_create
        strict = {"cleanup.policy": "compact", "retention.ms": "1", "retention.bytes": "1"}  # defaults of a cluster
        policy = RetentionConfig.of(strict | {"nebula.retention.segments": "1"} | configs["celery.q"])
        self.assertEqual((policy.delete, policy.has_limit, policy.consumed), (True, False, True))
        self.assertEqual(configs["celery._bindings"], {"cleanup.policy": "compact"})
        self.assertEqual(configs["celery._results"]["retention.ms"], "86400000")
        self.assertFalse(may_create("celery.q"))
        self.assertTrue(may_create(schedule_topic("celery.q")))

    def test_failed_creation_of_a_topic(self):
        """If this failed, a refusal would be hidden, or an existing topic would need the permission to create it."""
        self.client._core.admin.create = failing(NotAuthorised())
        self.client.logs["celery.existing"] = []
        self.declare("existing")
        self.assertRaises(NotAuthorised, self.declare, "new")
        self.client._core.admin.create = failing(TopicExists())
        self.declare("new")

    def test_escaped_names_are_legal_and_distinct(self):
        """If this failed, two queues would share a topic, or a queue would move to another in an upgrade."""
        names = "a-b", "a:b", "a b", "_bindings", "x" * 300, "x" * 301
        self.assertEqual(len(set(map(escaped, names))), len(names))
        for name in names:
            self.assertRegex(escaped(name), r"^(?!_)[\w.-]{1,159}$")
        for name in ("A.b_c-9", "x" * 150):
            self.assertEqual(escaped(name), name)

    def test_length_counts_unacknowledged_messages(self):
        """If this failed, a queue would seem empty with tasks in it, or count deleted ones."""
        self.assertRaises(ChannelError, self.length)
        for body in "abcd":
            self.send(body)
        self.client.delete_records("celery.q", 0, 1)
        for lag, expected in ((-1, 3), (0, 0), (2, 2), (4, 3)):
            self.client.lags["celery.q"] = {"celery.q": lag, "other": 0}
            self.assertEqual(self.length(), expected)

    def test_length_waits_for_all_leaders(self):
        """If this failed, a queue would seem empty during an election."""
        self.declare("q")
        elected_at = self.time.now + 45
        self.client.offsets = lambda _topic: {0: (0, 1), 1: (0, 2 if self.time.now > elected_at else -1)}
        self.assertRaises(ConnectionError, self.length)
        self.assertEqual(self.length(), 3)

    def test_only_an_unconditional_deletion_deletes(self):
        """If this failed, `if_empty` would delete waiting tasks."""
        self.send("a")
        for condition in ("if_unused", "if_empty"):
            self.assertRaises(InvalidArgument, self.channel.queue_delete, "q", **{condition: True})
        self.assertEqual(self.length(), 1)
        self.channel.queue_delete("q")
        self.assertEqual(self.length(), 0)

    def test_purging_empties_every_partition(self):
        """If this failed, tasks would survive a purge of a queue to which an operator has added partitions."""
        self.declare("q")
        deleted = []
        self.client.offsets = lambda _topic: {0: (0, 1), 1: (3, 5)}
        self.client.delete_records = lambda *arguments: deleted.append(arguments)
        self.assertEqual((self.channel.queue_purge("q"), deleted), (3, [("celery.q", 0, -1), ("celery.q", 1, -1)]))

    def test_names_that_only_resemble_celerys_own(self):
        """If this failed, a durable queue would be private, and lose its messages while no process reads it."""
        for name in ("w.pidbox.log", "my.celeryev.1", f"{RESULTS}-log", f"log-{RESULTS}"):
            self.declare(name, "x", key=name, expires=10)
            self.send("routed", name, "x")
            self.send("direct", name)
            self.assertEqual(len(self.client.logs[f"celery.{name}"]), 2, name)

    def test_every_operation_reports_an_outage(self):
        """If this failed, an operation would seem to succeed, or Celery would not reconnect and repeat it."""
        self.declare("q", "x")
        self.client.offsets = self.client.topics = failing(TimedOut())
        channel = self.channel
        for operation in (channel.queue_purge, channel.queue_delete, channel.basic_get, self.length, self.consume):
            self.assertRaises(ConnectionError, operation, "q")
        for operation in (channel.queue_bind, channel.queue_unbind):
            self.assertRaises(ConnectionError, operation, "q", "x", "k")


class PrivateQueueTests(TransportCase):
    topic = "celery._exchange.x"

    def setUp(self):
        super().setUp()
        self.declare("p", "x", key="k", **PRIVATE)

    def send_all(self, bodies, key="k"):
        for body in bodies:
            self.send(body, key, "x")

    def test_flags_that_make_a_queue_private(self):
        """If this failed, a task queue would end with its process, or each worker would leave a topic behind."""
        for name, kind, flags, is_private in (
            ("transient", "direct", {"durable": False}, False),
            ("exclusive", "direct", {"exclusive": True, "durable": False}, True),
            ("durable", "direct", {"auto_delete": True}, False),
            ("broadcast", "fanout", {"auto_delete": True}, True),
            ("shared", "fanout", {}, False),
            ("w.pidbox", "direct", {}, True),
            ("celeryev.1", "topic", {"arguments": {"x-expires": 1}}, True),
            ("celeryev.2", "topic", {}, False),
            ("expiring", "topic", {"arguments": {"x-expires": 1}}, False),
        ):
            self.channel.exchange_declare(name, kind)
            self.channel.queue_declare(name, **{"durable": True} | flags)
            self.channel.queue_bind(name, name, "k")
            self.send("a", "k", name)
            self.assertEqual((f"celery.{name}" not in self.client.logs, self.get_all(name)), (is_private, ["a"]), name)

    def test_messages_of_its_keys_since_its_creation(self):
        """If this failed, a new worker would obey old commands, or get the replies for others."""
        self.send_all("a")
        for key in "kj":
            self.declare("late", "x", key=key, **PRIVATE)
        self.send_all("b")
        self.send_all("c", "j")
        self.assertEqual((self.get_all("p"), self.get_all("late")), (["a", "b"], ["b", "c"]))
        self.channel.queue_unbind("late", "x", "k")
        self.send_all("d")
        self.send_all("e", "j")
        self.assertEqual((self.get_all("late"), self.client.published[-1]["partition"]), (["e"], 0))
        self.assertRaises(InvalidArgument, self.declare, "p", "y", **PRIVATE)

    def test_broadcasts_and_results(self):
        """If this failed, a broadcast would miss a worker, or a task would be taken for a result."""
        for name in "ab":
            self.declare(name, "all", "fanout", **PRIVATE)
        self.send_task("broadcast", "", "all")
        self.send_task("task", RESULTS)
        self.declare(RESULTS, **PRIVATE)
        self.send("result", RESULTS)
        self.assertEqual(list(map(self.get_all, ("a", "b", RESULTS))), [["broadcast"], ["broadcast"], ["result"]])
        self.assertEqual(len(self.client.logs[f"celery.{RESULTS}"]), 1)

    def test_requeued_messages_come_first(self):
        """If this failed, a result would be lost with its connection, or be delivered twice."""
        self.consume("p", "p")
        self.send_all("abcde")
        self.assertEqual((self.length("p"), self.drain()), (5, list("abcde")))
        self.send_all("f")
        self.received[0].ack()
        self.received[1].reject()
        self.received[4].requeue()
        self.channel.basic_recover()
        self.assertEqual(self.drain(), list("cdef"))

    def test_a_broadcast_needs_no_lock_to_start(self):
        """If this failed, a worker would fail at the start of each broadcast task."""
        self.send_all("a")
        self.assertIsNone(self.channel.defer_start(self.channel.basic_get("p").delivery_tag, True))

    def test_purging_and_deleting_spare_other_queues(self):
        """If this failed, one process would delete the messages of all."""
        self.declare("other", "x", key="k", **PRIVATE)
        self.send_all("ab")
        self.assertEqual((self.channel.queue_purge("p"), self.get_all("p")), (2, []))
        self.channel.queue_delete("p")
        self.assertRaises(ChannelError, self.length, "p")
        self.assertEqual(self.get_all("other"), ["a", "b"])

    def test_only_control_queues_limit_the_age(self):
        """If this failed, a worker would obey an outdated command, or a monitor would miss events."""
        for name in ("w.pidbox", "celeryev.1"):
            self.declare(name, "x", key="k", message_ttl=3, expires=10)
        self.declare(RESULTS, expires=10, **PRIVATE)
        for body in ("old", "new"):
            self.send(body, "k", "x", expiration=60)
            self.time.sleep(2)
        self.assertEqual((self.get_all("w.pidbox"), self.get_all("celeryev.1")), (["new"], ["old", "new"]))
        self.assertEqual(self.logged, [])

    def test_large_messages_are_split_and_joined(self):
        """If this failed, a large result would be lost, or a task would reach workers in parts."""
        self.patch(messages, "PART_BYTES", 50)
        self.send_all(["abc" * 100])
        self.send_task("task")
        self.assertEqual(max(len(record.value) for record in self.client.logs[self.topic]), 50)
        self.assertEqual((self.get_all("p"), self.get_all("q"), self.logged), (["abc" * 100], ["task"], []))

    def test_parts_wait_ten_minutes_for_the_rest(self):
        """If this failed, interleaved results would be lost, or incomplete ones would fill the memory."""
        for label, value, pause_s in (("a 2", "a", 1), ("b 2", "b", 600), ("a 2", "A", 0), ("b 2", "B", 0)):
            self.client.publish(self.topic, "k", value, headers={"part": label})
            self.time.sleep(pause_s)
        queue = self.connection.transport.namespace.private_queues["p"]
        self.assertEqual([delivery.record.value for delivery in iter(queue.get, None)], [b"bB"])

    def test_reading_continues_after_retention_and_restore(self):
        """If this failed, a queue would skip retained messages, or repeat old ones."""
        self.send_all("abc")
        self.client.delete_records(self.topic, 0, 1)
        self.assertEqual(self.get_all("p"), ["b", "c"])
        self.client.logs[self.topic].pop()
        self.assertEqual(self.get_all("p"), [])
        self.send_all("d")
        self.assertEqual(self.get_all("p"), ["d"])

    def test_reading_pauses_and_stops(self):
        """If this failed, a slow or cancelled consumer would fill the memory."""
        self.patch(private_queues, "MAX_BUFFERED", 2)
        self.consume("p")
        self.send_all("abc")
        self.assertEqual(self.drain(), ["a", "b"])
        self.client.timers.advance(1)
        self.channel.basic_cancel("p")
        self.send_all("d")
        self.assertEqual(self.length("p"), 1)

    def test_a_reader_wakes_its_connection_and_reports_errors(self):
        """If this failed, a caller would wait indefinitely for its result."""
        wakes, queue = [], self.connection.transport.namespace.private_queues["p"]
        reader = private_queues.PrivateReader(queue, lambda: wakes.append(1))
        self.send_all("a")
        reader.settle(reader.take(), JobOutcome.RELEASED)
        self.client.waiting.pop().errback(NotAuthorised())
        self.assertEqual(len(wakes), 3)
        self.assertRaises(NotAuthorised, reader.take)

    def test_either_age_limit_suffices(self):
        """If this failed, a worker would obey a command that has expired."""
        self.declare("w.pidbox", "x", key="k", message_ttl=3)
        self.send("beyond the queue's limit", "k", "x")
        self.time.sleep(2)
        self.send("beyond its own limit", "k", "x", expiration=1)
        self.send("current", "k", "x")
        self.time.sleep(2)
        self.assertEqual(self.get_all("w.pidbox"), ["current"])

    def test_message_of_eleven_parts(self):
        """If this failed, a message would count as complete when only the last digit of its count matches."""
        for _ in range(11):
            self.client.publish(self.topic, "k", "x", headers={"part": "a 11"})
        queue = self.connection.transport.namespace.private_queues["p"]
        self.assertEqual([delivery.record.value for delivery in iter(queue.get, None)], [b"x" * 11])
