"""A group's dead letters and waiting retries, as the console and the metrics have them."""

from unittest import mock

from twisted.internet.defer import fail, maybeDeferred, succeed

from nebula import wire
from nebula.broker.admin.calls import count_jobs, describe_queue_limits
from nebula.broker.admin.failures import MAX_ERRORS
from nebula.broker.admin.queues import QueueCounter
from nebula.broker.calls.errors import PeerGone
from nebula.broker.health.failures import letters, tally
from nebula.cluster.commands import DeleteTopic, EditConfigs
from nebula.cluster.shares import RecordState, StoredSpan
from nebula.cluster.shares.records import pack_spans
from nebula.records.committed_retries import CommittedRetry, encode_retries
from nebula.records.letters import BROKER_PREFIX, CLIENT_PREFIX, LETTERS_ALLOWED
from nebula.records.retries import RetryState, retry_topic
from nebula.records.schedules import Schedule, schedule_topic
from tests.broker.admin.test_console import ConsoleCase
from tests.broker.http.nodes import (
    ALICE,
    ROOT,
    SECURED,
    allow_all_but,
    allow_only,
    append,
    end_transaction,
    finish,
    replica_of,
    stored,
)
from tests.broker.http.responses import unlike

TIER = "quick"
ALSO_TESTS = ("broker/admin",)


class FailureCase(ConsoleCase):
    settings = {**SECURED, "console": "write"}
    me = ROOT

    def setUp(self):
        super().setUp()
        self.node.create("orders-dead", 2)
        self.act("group-reset", group="billing", topic="orders", to="latest")

    def letters(self, count, error="KeyError: 'cents'", group="billing", topic="orders-dead", earlier=(), **batch):
        prefix, name = (BROKER_PREFIX, "message") if topic.startswith("dlq.") else (CLIENT_PREFIX, "error")
        facts = {"topic": "orders", "partition": "0", "offset": "0", "group": group, name: error}
        headers = [*earlier, *((prefix + key, text.encode()) for key, text in facts.items() if text)]
        append(self.node, topic, *[b"job"] * count, headers=headers, **batch)

    def configure(self, topic, name, value):
        self.node.submit(EditConfigs("topic", topic, ((name, "set", value),)))

    def failures_of(self, group="billing"):
        self.node.step_on(0.01)
        return self.get("groups", group, current="1")["failures"]

    def count(self):
        failures = self.failures_of()
        return failures["dead_letters"], failures["uncounted"]

    def errors(self):
        return [(row["letters"], row["error"]) for row in self.failures_of()["errors"]]

    def samples(self):
        for _ in range(2):
            self.node.step_on(11)
            samples = {(name, labels): value for name, labels, value in self.failures.samples()}
        return samples


class DeadLetterTests(FailureCase):
    def test_one_count_for_all_topics(self):
        """If this failed, a group with dead letters would show none, or those of another group."""
        for topic in ("dlq.billing", "failed", "archive"):
            self.node.create(topic)
        self.configure("failed", LETTERS_ALLOWED, "true")
        self.letters(2)
        self.letters(3, partition=1)
        self.letters(10, "rejected by a member", topic="dlq.billing")
        self.letters(100, topic="failed")
        self.letters(1000, topic="archive")
        self.letters(7, group="audit")
        self.letters(1, group="", earlier=[("dead.topic", b"orders"), ("dead.group", b"billing")])
        append(self.node, "orders-dead", b"no letter")
        self.assertEqual(self.count(), (115, 0))
        topics = {row["topic"]: row["letters"] for row in self.failures_of()["topics"]}
        self.assertEqual(topics, {"dlq.billing": 10, "failed": 100, "orders-dead": 5})
        self.assertEqual([row["dead_letters"] for row in self.get("groups")["rows"]], [115])
        report = self.get("failures")
        self.assertEqual(unlike("failures", report), [])
        self.assertEqual(
            {row["group"]: row["dead_letters"] for row in report["rows"]}, {"": 1, "audit": 7, "billing": 115}
        )
        self.assertEqual(self.samples()["nebula_group_dead_letters", ("billing", "orders-dead")], 5)

    def test_letters_count_until_they_are_resent_or_deleted(self):
        """If this failed, an alert would outlast the resend, or new letters would go unnoticed."""
        self.letters(3)
        self.assertEqual(self.count(), (3, 0))
        self.act("topic-resend", topic="orders-dead")
        self.assertEqual((self.count(), self.samples()), ((0, 0), {}))
        self.letters(4)
        self.assertEqual(self.count(), (4, 0))
        self.act("group-reset", group="orders-dead-resent", topic="orders-dead", to={"0": 1})
        self.assertEqual(self.count(), (6, 0))
        replica_of(self.node, "orders-dead").follow_start(5)
        self.assertEqual(self.count(), (2, 0))
        self.node.submit(DeleteTopic("orders-dead"))
        self.node.create("orders-dead")
        self.letters(1)
        self.assertEqual(self.count(), (1, 0))

    def test_resending_the_letters_of_one_group(self):
        """If this failed, a group's page would resend the letters of other groups, or they would no longer count."""
        for count, group in ((1, "billing"), (10, "audit"), (2, "billing")):
            self.letters(count, group=group)
        self.assertEqual(self.count(), (3, 0))
        for text in ("3 records went back to orders", "no dead letters"):
            self.assertIn(text, self.act("topic-resend", topic="orders-dead", group="billing")["text"])
        self.assertEqual(self.samples(), {("nebula_group_dead_letters", ("audit", "orders-dead")): 10})
        self.assertIn("10 records went back", self.act("topic-resend", all_groups=True, topic="orders-dead")["text"])
        self.assertEqual(self.samples(), {})

    def test_only_new_letters_are_read(self):
        """If this failed, an open page would read all letters every second, or a resend would make it read them."""
        self.patch(tally, "SPAN_BYTES", 1)
        for _ in range(3):
            self.letters(2)
            self.count()
        self.act("group-reset", group="orders-dead-resent", topic="orders-dead", to={"0": 1})
        self.letters(2)
        with mock.patch.object(letters, "count_letters", wraps=letters.count_letters) as counting:
            self.assertEqual([self.count(), self.count()], [(7, 0)] * 2)
        self.assertEqual([call.args[1:3] for call in counting.call_args_list], [(1, 2), (6, 8)])

    def test_only_committed_letters_count(self):
        """If this failed, the count would differ from what a resend sends."""
        self.letters(1, producer=1)
        end_transaction(self.node, "orders-dead", 1, committed=False)
        self.letters(10, producer=2)
        self.assertEqual(self.count(), (0, 0))
        end_transaction(self.node, "orders-dead", 2, committed=True)
        self.assertEqual(self.count(), (10, 0))

    def test_an_incomplete_count_says_so(self):
        """If this failed, an outage would look like a group without dead letters."""
        self.letters(3)
        with mock.patch.object(letters.LedLetters, "_ask_for_resent_offsets", lambda *_: succeed(None)):
            self.assertEqual(self.count(), (0, 2))
            self.assertEqual([row["dead_letters"] for row in self.get("groups")["rows"]], [None])
        with mock.patch.object(letters, "MAX_OFFSETS", 2):
            self.assertEqual(self.count(), (2, 1))
        self.assertEqual(self.count(), (3, 0))
        self.patch(self.failures, "_calls", mock.Mock(ask=lambda *_: fail(PeerGone("down"))))
        self.assertEqual(self.count(), (0, 2))

    def test_many_letters_take_several_steps(self):
        """If this failed, the count of a large topic would stop at its first part."""
        self.patch(letters, "READ_BYTES", 1)
        self.patch(letters, "READS_PER_STEP", 1)
        for _ in range(4):
            self.letters(1)
        self.assertEqual(self.count(), (4, 0))

    def test_errors_that_differ_in_numbers_are_one(self):
        """If this failed, one cause would fill the list, or two would look like one."""
        self.letters(1, "LookupError: no order 17 for 123e4567-e89b-12d3-a456-426614174000", time_ms=1)
        self.letters(
            2, "LookupError: no order 9 for 0badc0de-e89b-12d3-a456-426614174abc\nmore", partition=1, time_ms=2
        )
        self.letters(1, "LookupError: no customer 9")
        newest = "LookupError: no order 9 for 0badc0de-e89b-12d3-a456-426614174abc"
        self.assertEqual(self.errors(), [(3, newest), (1, "LookupError: no customer 9")])

    def test_any_number_of_errors_is_counted(self):
        """If this failed, errors that quote their input would fill a node's memory, or not be counted."""
        for name, limit in (("MAX_PATTERNS", 2), ("MAX_TYPES", 3), ("MAX_GROUPS", 4)):
            self.patch(tally, name, limit)
        for error in ("A: a", "A: b", "A: c", "A: d", "B: a", "C: a", "A: a"):
            self.letters(1, error)
        self.letters(1, group="audit")
        letters = {row["pattern"]: row["letters"] for row in self.failures_of()["errors"]}
        self.assertEqual(letters, {"A: a": 2, "A: b": 1, "": 4})
        self.assertEqual(
            {row["group"]: row["dead_letters"] for row in self.get("failures")["rows"]}, {"": 1, "billing": 7}
        )

    def test_the_list_of_errors_is_limited(self):
        """If this failed, a page would grow without limit, or lack the most frequent error."""
        for letter in "abcdefghijklmnopqrstuvwxyz":
            self.letters(1 + (letter == "z"), f"Error: {letter}")
        *listed, others = self.errors()
        self.assertEqual((len(listed), listed[0], others), (MAX_ERRORS, (2, "Error: z"), (6, "")))
        self.assertEqual(self.count(), (27, 0))

    def test_errors_need_the_permission_to_read(self):
        """If this failed, a user would see contents of records, or names of topics, without an ACL for them."""
        self.letters(1)
        self.me = ALICE
        for extra, topics, errors in (
            ((), 0, 0),
            (["describe topic orders-dead"], 1, 0),
            (["read topic orders-dead"], 1, 1),
        ):
            allow_only(self.node, "describe group billing", *extra)
            failures = self.failures_of()
            self.assertEqual(
                (failures["dead_letters"], len(failures["topics"]), len(failures["errors"])), (1, topics, errors)
            )
        self.console._path_handlers._failures._shows_values = False
        self.assertEqual(self.errors(), [])
        allow_only(self.node, "describe cluster")
        self.assertEqual([self.get("failures")[name] for name in ("rows", "expiring")], [[], []])

    def test_topics_whose_letters_expire(self):
        """If this failed, `doctor` would not warn of expiring letters, or would object to a deliberate retention."""
        self.assertEqual(self.get("failures")["expiring"], [])
        self.node.submit(EditConfigs("cluster", "", (("log.retention.ms", "set", "604800000"),)))
        self.assertEqual(self.get("failures")["expiring"], [{"topic": "orders-dead", "retention_ms": 604_800_000}])
        for value in ("-1", "1000"):
            self.configure("orders-dead", "retention.ms", value)
            self.assertEqual(self.get("failures")["expiring"], [])


class RetryTests(FailureCase):
    def setUp(self):
        super().setUp()
        count_jobs.serve(
            self.node.peer_calls, QueueCounter(self.node.shares, self.node.replicas, self.node.clock).count
        )
        describe_queue_limits.serve(self.node.peer_calls, self.node.shares.reached_limits)
        self.node.create("__share_group_state")
        self.node.step_on(1)
        append(self.node, "orders", b"delayed", b"delayed", b"ready")
        delayed = StoredSpan(0, 2, RecordState.AVAILABLE, 1, self.node.clock.wall_ms() + 3_600_000)
        partitions = [{"partition_index": 0, "start_offset": 0, "spans": pack_spans([delayed])}]
        others = range(1, len(self.node.cluster.topic("orders").partitions))
        partitions += [{"partition_index": index, "start_offset": 0} for index in others]
        body = {"group_id": "mailers", "topics": [{"topic_name": "orders", "partitions": partitions}]}
        request = wire.Request(wire.NUMBERS["AlterShareGroupOffsets"], 0, 1, "test", body)
        finish(self.node, maybeDeferred(self.node.calls.dispatch, request, ROOT))

    def schedule(self, group):
        for topic in (retry_topic(group), schedule_topic(retry_topic(group))):
            self.node.create(topic)
        value, headers = Schedule(4 * 10**12, None, b"job", ()).stored()
        self.node.step_on(1)
        append(self.node, topic, value, key=b"id", headers=headers)

    def test_delayed_jobs_and_schedules_are_one_count(self):
        """If this failed, a queue whose jobs all fail would look idle."""
        self.assertEqual([self.failures_of(name)["waiting_retries"] for name in ("mailers", "billing")], [2, 0])
        self.schedule("mailers")
        self.schedule("others")
        self.assertEqual(self.failures_of("mailers")["waiting_retries"], 3)
        self.assertEqual(self.samples(), {("nebula_group_waiting_retries", ("mailers",)): 3})
        self.assertEqual(
            [(row["group"], row["waiting_retries"]) for row in self.get("failures")["rows"]], [("mailers", 3)]
        )

    def test_letters_return_through_the_retry_topic(self):
        """If this failed, other groups would get a queue's letters, or a user would need no ACL for its retries."""
        self.schedule("mailers")
        self.act("group-reset", group="mailers", topic="retry.mailers", to="earliest")
        self.letters(1, group="mailers")
        self.me = ALICE
        for missing in ("write topic retry.mailers", "describe group mailers"):
            allow_all_but(self.node, missing)
            self.assertEqual(self.refused("topic-resend", topic="orders-dead", group="mailers").status, 403)
        self.me = ROOT
        self.assertIsNone(self.act("topic-resend", topic="orders-dead", group="mailers")["warning"])
        (retry,) = stored(self.node, "retry.mailers")
        state = RetryState.of(retry.headers)
        self.assertEqual((retry.value, state.topic, state.attempts), (b"job", "orders", 0))
        self.assertEqual(len(stored(self.node, "orders")), 3)

    def test_a_consumer_group(self):
        """If this failed, a consumer group whose records all fail would show no retries, or keep them after a reset."""
        metadata = encode_retries(0, [CommittedRetry(0), CommittedRetry(1)], 100)
        rows = [
            {
                "partition_index": index,
                "committed_offset": 0,
                "committed_leader_epoch": -1,
                "committed_metadata": metadata,
            }
            for index in (0, 1)
        ]
        body = {"group_id": "billing", "generation_id_or_member_epoch": -1, "member_id": ""}
        body["topics"] = [{"name": "orders", "partitions": rows}]
        request = wire.Request(wire.NUMBERS["OffsetCommit"], 6, 1, "test", body)
        finish(self.node, maybeDeferred(self.node.calls.dispatch, request, ROOT))
        self.assertEqual(self.failures_of()["waiting_retries"], 4)
        self.assertEqual(self.samples()["nebula_group_waiting_retries", ("billing",)], 4)
        self.act("group-reset", group="billing", topic="orders", to="latest")
        self.assertEqual(self.failures_of()["waiting_retries"], 0)

    def test_an_unavailable_retry_topic(self):
        """If this failed, an outage would look like a queue with fewer retries."""
        self.schedule("mailers")
        self.schedules.disk_failed()
        self.assertEqual((self.failures_of("mailers")["waiting_retries"], self.samples()), (None, {}))
