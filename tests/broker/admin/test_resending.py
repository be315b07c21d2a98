"""The action `topic-resend`: which dead letters go back, as which records, and how far the progress is committed."""

from unittest import mock

from twisted.internet.defer import Deferred, DeferredList

from nebula.broker.admin import record_actions
from nebula.client.core.jobs import resending
from nebula.cluster.access.acls import AddRules, Pattern
from nebula.errors import BlockedByTransaction, ResendRefused
from nebula.records.letters import BROKER_PREFIX, CLIENT_PREFIX, MAX_CLOCK_SKEW_MS
from nebula.records.schedules import schedule_topic
from tests.broker.admin.test_console import ConsoleCase
from tests.broker.http.nodes import (
    ALICE,
    ROOT,
    SECURED,
    acl,
    allow_all_but,
    allow_only,
    append,
    end_transaction,
    stored,
    stored_values,
)

TIER = "quick"


class ResendTests(ConsoleCase):
    settings = {**SECURED, "console": "write"}
    me = ROOT

    def setUp(self):
        super().setUp()
        self.node.create("dead", 2)

    def letter(self, value, origin="orders 0 0", headers=(), **batch):
        """Store a dead letter. Without a value, it is one of the broker's that has no copy of the record."""
        prefix = BROKER_PREFIX if value is None else CLIENT_PREFIX
        added = zip((prefix + name for name in ("topic", "partition", "offset")), origin.encode().split(), strict=True)
        append(self.node, "dead", value, headers=[*headers, *added], **batch)

    def resend(self, **options):
        return self.act("topic-resend", topic="dead", **options)["text"]

    def assert_refused(self, status):
        self.assertEqual(self.refused("topic-resend", topic="dead").status, status)

    def assert_blocked(self):
        with mock.patch.object(record_actions, "TIMEOUT_S", 2.0):
            refusal = self.refused("topic-resend", topic="dead")
        self.assertEqual(refusal.code, BlockedByTransaction.code)
        self.assertIn("dead-0 has committed records behind the open transaction", str(refusal))

    def test_each_letter_goes_back_once(self):
        """If this failed, a preview or a second click would repeat records, or they would come back changed."""
        self.letter(b"\xff", "orders 2 0", [("trace", b"1")], key=b"k")
        self.letter(b"b", "orders 2 1", partition=1)
        self.assertEqual(self.resend(preview=True), "2 records would be sent back to orders.")
        self.assertEqual(
            [self.resend(), self.resend()],
            ["2 records went back to orders.", "There are no dead letters to send back."],
        )
        records = [(record.key, record.value, list(record.headers)) for record in stored(self.node, "orders", 2)]
        self.assertCountEqual(records, [(b"k", b"\xff", [("trace", b"1")]), (None, b"b", [])])

    def test_letters_without_a_target(self):
        """If this failed, a record that is no letter would block the others, or a deleted topic's would be lost."""
        self.letter(b"a", "orders 3 0")
        append(self.node, "dead", b"no letter")
        self.assertIn("1 record went back to orders. Skipped: 1 record", self.resend())
        self.letter(b"b", "gone 0 0")
        self.assertEqual(self.refused("topic-resend", topic="dead", preview=True).code, ResendRefused.code)
        self.assert_refused(409)
        self.node.create("gone")
        self.assertEqual(self.resend(), "1 record went back to gone.")

    def test_a_confirmation_sends_the_letters_of_its_preview(self):
        """If this failed, a resend would send letters that its user has not seen, or claim those of another."""
        self.letter(b"a")
        plan = self.act("topic-resend", topic="dead", preview=True)["plan"]
        self.letter(b"b")
        self.letter(b"c", partition=1)
        self.assertEqual(self.resend(plan=plan), "1 record went back to orders.")
        self.assertEqual(self.refused("topic-resend", topic="dead", plan=plan).status, 412)
        self.assertEqual(stored_values(self.node, "orders"), [b"a"])

    def test_limits_lose_no_letter(self):
        """If this failed, a part of the letters would be reported as all, or the rest would be skipped."""
        for value in b"a", b"b", b"c":
            self.letter(value)
        self.patch(resending, "MAX_RECORDS_IN_FLIGHT", 1)
        with mock.patch.object(record_actions, "MAX_LETTERS", 1):
            preview = self.act("topic-resend", topic="dead", preview=True)
            self.assertIn("1 record would be sent back to orders. More are waiting", preview["text"])
            self.assertIn("1 record went back to orders. More are waiting", self.resend(plan=preview["plan"]))
            self.assertIn("1 record went back to orders. More are waiting", self.resend())
        self.resend()
        self.assertEqual(stored_values(self.node, "orders"), [b"a", b"b", b"c"])

    def test_an_open_transaction_is_not_passed(self):
        """If this failed, an aborted letter would be sent, or one behind an open transaction be left without a word."""
        self.letter(b"aborted", producer=1)
        end_transaction(self.node, "dead", 1, committed=False)
        self.letter(b"open", producer=2)
        self.letter(b"later")
        self.assert_blocked()
        end_transaction(self.node, "dead", 2, committed=True)
        self.resend()
        self.assertEqual(stored_values(self.node, "orders"), [b"open", b"later"])

    def test_a_refused_letter_stays_pending(self):
        """If this failed, a refused letter would be lost, or those before it would be sent twice."""
        self.node.create("small", max_message_bytes="100")
        values = [b"a", bytes(range(200)), b"c"]
        for value in values:
            self.letter(value, "small 0 0")
        self.assert_refused(409)
        self.act("topic-configure", topic="small", configs={"max.message.bytes": None})
        self.resend()
        self.assertEqual(stored_values(self.node, "small")[-2:], values[1:])
        self.assertIn("its 3 records would", self.act("topic-delete", topic="small", preview=True)["text"])

    def test_two_resends_at_once(self):
        """If this failed, a double click, or a resend on another node, would send each letter twice."""
        self.letter(b"a")
        clicks = [Deferred.fromCoroutine(self.console.act("topic-resend", {"topic": "dead"}, self.me)) for _ in "12"]
        self.wait(DeferredList(clicks, consumeErrors=True))
        self.resend()
        self.assertIn("its 1 record would", self.act("topic-delete", topic="orders", preview=True)["text"])

    def test_a_letter_without_a_copy_stands_for_the_original(self):
        """If this failed, an empty record, or one of a recreated topic, would be sent in the place of a job."""
        append(self.node, "orders", b"original", time_ms=1000 + MAX_CLOCK_SKEW_MS)
        append(self.node, "orders", b"newer", time_ms=1001 + MAX_CLOCK_SKEW_MS)
        for offset in 0, 1, 9:
            self.letter(None, f"orders 0 {offset}")
        self.assertIn("Skipped: 2 records", self.resend())
        self.assertEqual(stored_values(self.node, "orders")[2:], [b"original"])

    def test_the_user_needs_permissions_for_the_target(self):
        """If this failed, a resend would write or read a topic that its user may not."""
        append(self.node, "orders", b"original")
        self.letter(None)
        self.me, needed = ALICE, ("write topic orders", "read topic orders")
        for permission in needed:
            allow_all_but(self.node, permission)
            self.assert_refused(403)
        allow_only(
            self.node,
            "read topic dead",
            "read group dead-resent",
            "write transactional_id dead-resent",
            "describe group *",
            *needed,
        )
        self.assertEqual(self.resend(), "1 record went back to orders.")

    def test_a_letter_gets_no_more_access_than_its_possible_writers(self):
        """If this failed, a consumer could have the administrator publish records of its own choice."""
        append(self.node, "orders", b"original", key=b"k")
        for value, key in (None, None), (b"original", b"k"):
            self.letter(value, key=key, headers=[("added", b"1")] if value else [])
            allow_only(self.node, "write topic dead")
            self.assert_refused(403)
            self.node.submit(AddRules((acl("read topic orders"),)))
            self.resend()
        for value, key in (b"changed", b"k"), (b"original", b"changed"):
            self.letter(value, key=key)
            self.assert_refused(403)
            self.act("group-reset", group="dead-resent", topic="dead", to="latest")
        self.assertEqual(
            [(record.value, *record.headers) for record in stored(self.node, "orders")], [(b"original",)] * 3
        )

    def test_progress_is_kept_by_topic(self):
        """If this failed, the group's offset in another topic would make a resend skip letters."""
        append(self.node, "orders", b"original")
        self.act("group-reset", group="dead-resent", topic="orders", to="latest")
        self.letter(b"a")
        self.letter(None, "orders 9 0")
        self.assertIn("1 record went back to orders. Skipped: 1 record", self.resend(all_groups=True))

    def test_each_partition_has_its_own_progress(self):
        """If this failed, one partition's offset or open transaction would hide the letters of another."""
        for value, partition in (b"a", 0), (b"b", 0), (b"c", 0), (b"d", 1):
            self.letter(value, partition=partition)
        self.assertEqual(self.resend(), "4 records went back to orders.")
        self.letter(b"open", producer=1)
        self.letter(b"later")
        self.letter(b"e", partition=1)
        self.assert_blocked()
        end_transaction(self.node, "dead", 1, committed=False)
        self.resend()
        self.assertCountEqual(stored_values(self.node, "orders"), [b"a", b"b", b"c", b"d", b"e", b"later"])

    def test_every_kind_of_acl_counts_for_the_writers(self):
        """If this failed, a prefix, an address or a denial would be overlooked, and a made-up letter be published."""
        self.node.create("own")
        self.letter(b"a", "own 0 0")
        self.letter(b"made up")
        letters, target = acl("write topic dead"), acl("write topic orders")
        for rules in (
            (acl("write topic de")._replace(pattern=Pattern.PREFIXED),),
            (acl("write topic *"), target._replace(allow=False)),
            (letters, target._replace(host="127.0.0.9")),
            (letters, target, acl("write topic dead", "bob"), acl("write topic own", "bob")),
            (letters, acl("all group orders")),
            (letters, acl("read topic orders")),
        ):
            allow_only(self.node, "write topic own")
            self.node.submit(AddRules(rules))
            self.assert_refused(403)
        self.assertEqual(stored_values(self.node, "orders"), [])

    def test_a_letter_with_a_copy_needs_only_the_permission_to_write(self):
        """If this failed, a reader of dead letters could publish to any topic, or a producer could not resend."""
        self.letter(b"a")
        self.me, reading = (
            ALICE,
            ("read topic dead", "read group dead-resent", "write transactional_id dead-resent", "describe group *"),
        )
        allow_only(self.node, *reading, "read topic orders")
        self.assert_refused(403)
        allow_only(self.node, *reading, "write topic orders")
        self.assertEqual(self.resend(), "1 record went back to orders.")

    def test_a_schedule_topic_has_the_writers_of_its_target(self):
        """If this failed, a made-up letter in a scheduled record would count as written by an administrator."""
        name = schedule_topic("dead")
        self.node.create(name, cleanup_policy="compact")
        append(self.node, name, b"made up", key=b"id", headers=[(CLIENT_PREFIX + "topic", b"orders")])
        allow_only(self.node, "write topic dead")
        self.assertEqual(self.refused("topic-resend", topic=name).status, 403)
