"""Resending dead letters: each goes back once, and only where its writer could have put it."""

from functools import partial
from pathlib import Path
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import Acl, Resent
from nebula.client.core.jobs.resending import Resend
from nebula.errors import (
    ClientError,
    InvalidArgument,
    NoSuchTopic,
    NotAuthorised,
    ProducerFenced,
    ResendRefused,
    TimedOut,
)
from nebula.records.letters import BROKER_PREFIX, TopicRule, WriterAccess, access_of_writers
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.support.tiers import in_tier

TIER = "gate"

LARGE = Random(1).randbytes(2000).hex()


def values(client, topic):
    """A transaction's markers are written after its commit has returned, and hide its records until then."""
    eventually(
        "the markers",
        lambda: not any(transaction.state.startswith("Prepare") for transaction in client.open_transactions()),
    )
    return [record.text() for record in client.consume(topic, until_end=True)]


def add_letters(client, *letters):
    """Each letter is its topic, its value and its offset there."""
    rows = [
        (None, value, {"dead.topic": topic, "dead.partition": "0", "dead.offset": str(offset)})
        for topic, value, offset in letters
    ]
    client.publish_many("dead", rows)


class ResendCase(SynchronousTestCase):
    def create_topics(self, client):
        for topic in ("dead", "orders", "payments"):
            client.create_topic(topic, 1, configs={"max.message.bytes": 1000} if topic == "orders" else {})

    def check_refused_letter(self, client, admin, **login):
        """The letters before one that is too large go back once, however often the resend fails."""
        add_letters(admin, *(("orders", value, 0) for value in ("a", "b", "c", LARGE, "d")))
        ends, dirty = [], self.broker.client(isolation="read_uncommitted", **login)
        for _ in range(2):
            self.assertRaisesRegex(ClientError, "bytes", client.resend_dead_letters, "dead")
            self.assertEqual(values(admin, "orders"), ["a", "b", "c"])
            ends.append(values(dirty, "orders"))
        self.assertEqual(ends[0], ends[1], "a consumer with read_uncommitted gets no further copies")
        admin.alter_topic_configs("orders", {"max.message.bytes": 9000})
        self.assertEqual(client.resend_dead_letters("dead"), Resent({"orders": 2}, 0))
        self.assertEqual(values(admin, "orders"), ["a", "b", "c", LARGE, "d"])


class RepetitionTests(ResendCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())
        self.client = self.broker.client()
        self.create_topics(self.client)

    def test_a_refused_letter(self):
        """If this failed, each retry would repeat the earlier letters,
        or a client with acks=0 would lose the refused one."""
        self.check_refused_letter(self.broker.client(acks=0, idempotence=False), self.client)

    def test_to_another_topic(self):
        """If this failed, the groups that have handled a record would get it again, or a wrong name would pass."""
        add_letters(self.client, ("orders", "a", 0), ("orders", "b", 1))
        resend = self.broker.client(topic_wait=0).resend_dead_letters
        self.assertRaises(NoSuchTopic, resend, "dead", to="paymnts")
        self.assertRaises(InvalidArgument, resend, "dead", to="dead")
        self.assertEqual(resend("dead", to="payments"), Resent({"payments": 2}, 0))
        self.assertEqual([values(self.client, record) for record in ("orders", "payments")], [[], ["a", "b"]])

    def test_an_interruption_and_an_overlap(self):
        """If this failed, a resend that stops after publishing, or that another one overtakes,
        would cause duplicates."""
        add_letters(self.client, ("orders", "a", 0), ("orders", "b", 1))
        publish = Resend._publish

        async def interrupted(resend, letters):
            await publish(resend, letters)
            resend._writer.close()
            raise TimedOut("interrupted")

        async def overtaken(resend, letters):
            patch.restore()
            await publish(resend, letters)
            await Resend(resend._core, "dead", 60, ()).run(dry=False)

        for fault, error, sent in ((interrupted, TimedOut, []), (overtaken, ProducerFenced, ["a", "b"])):
            patch = self.patch(Resend, "_publish", fault)
            self.assertRaises(error, self.client.resend_dead_letters, "dead")
            patch.restore()
            self.assertEqual(values(self.client, "orders"), sent)
        self.assertEqual(self.client.resend_dead_letters("dead"), Resent({}, 0))


class OtherGroupTests(SynchronousTestCase):
    """`billing` has handled the only record of `orders`."""

    def setUp(self):
        self.client = self.enterContext(Broker()).client()
        self.client.create_topic("orders", 1)
        self.client.publish("orders", None, "order")
        self.client.reset_group("billing", "orders", "latest")

    def fail_in(self, group, topic="orders"):
        headers = {"dead.topic": topic, "dead.partition": "0", "dead.offset": "0", "dead.group": group}
        self.client.publish("orders-dead", None, "order", headers=headers)

    def test_a_letter_reaches_no_other_group(self):
        """If this failed, resending a failed mail would charge its order again."""
        self.fail_in("mailers")
        self.client.reset_group("mailers", "orders", "latest")
        for dry_run in True, False:
            with self.assertRaisesRegex(ResendRefused, "'billing'.*--all-groups"):
                self.client.resend_dead_letters("orders-dead", dry_run=dry_run)
            self.assertRaises(ResendRefused, self.client.resend_jobs, "mailers", all=True, dry_run=dry_run)
        self.assertEqual(values(self.client, "orders"), ["order"])
        self.assertEqual(self.client.resend_jobs("mailers", all=True, all_groups=True), Resent({"orders": 1}, 0))

    def test_the_only_group_of_a_topic(self):
        """If this failed, an ordinary resend would need a flag, or a group of another topic would prevent it."""
        self.fail_in("billing")
        self.client.reset_group("auditors", "orders-dead", "earliest")
        self.assertEqual(self.client.resend_dead_letters("orders-dead"), Resent({"orders": 1}, 0))

    def test_a_queue_gets_its_letters_through_its_retry_topic(self):
        """If this failed, a queue's letters would be refused, or reach the other groups of their topic."""
        self.client.run_jobs(lambda _job: None, "orders", group="mailers", timeout=0.5)
        self.fail_in("mailers")
        self.assertEqual(self.client.resend_dead_letters("orders-dead"), Resent({"retry.mailers": 1}, 0))

    def test_the_letters_of_a_deleted_topic_stay(self):
        """If this failed, a resend would take letters off the list that no group ever gets."""
        self.fail_in("billing", "gone")
        self.assertRaisesRegex(ResendRefused, "does not exist", self.client.resend_dead_letters, "orders-dead")
        self.assertEqual(self.client.resend_dead_letters("orders-dead", to="orders"), Resent({"orders": 1}, 0))


class PermissionTests(ResendCase):
    def setUp(self):
        password = Path(self.mktemp())
        password.write_text("password of admin")
        password.chmod(0o600)
        self.broker = self.enterContext(Broker(auth="on", admin_password_file=str(password.absolute())))
        self.admin = self.broker.client(user="admin", password="password of admin")
        self.create_topics(self.admin)

    def allow(self, *rules):
        self.admin.add_acls([Acl("User:bob", *rule.split()) for rule in rules])

    def test_letters_that_are_made_up(self):
        """If this failed, a consumer could have the administrator publish anything anywhere,
        or its real letters would stay."""
        self.allow("write topic dead", "read topic orders")
        for topic in ("orders", "payments"):
            self.admin.publish(topic, None, "real")
        add_letters(self.admin, ("orders", "real", 0), ("orders", "made up", 0), ("payments", "real", 0))
        for allowed, message, orders in (([], "offset 1 of dead-0", 2), (["orders"], "--allow payments", 3)):
            for dry_run in (True, False):
                with self.assertRaisesRegex(NotAuthorised, message):
                    self.admin.resend_dead_letters("dead", allow=allowed, dry_run=dry_run)
            self.assertEqual([len(values(self.admin, each)) for each in ("orders", "payments")], [orders, 1])
        self.allow("write topic payments")
        self.assertEqual(self.admin.resend_dead_letters("dead"), Resent({"payments": 1}, 0))

    def bobs_resend(self):
        """`bob` may resend the topic `dead`, but not list ACLs."""
        self.admin.set_password("bob", "password of bob")
        self.allow("read topic dead", "read group dead-resent", "write transactional-id dead-resent")
        return partial(self.broker.client(user="bob", password="password of bob").resend_dead_letters, "dead")

    def test_a_user_who_may_not_list_acls(self):
        """If this failed, such a user would send made-up letters, or would not learn how to send real ones."""
        resend = partial(self.bobs_resend(), all_groups=True)
        self.allow("write topic orders")
        self.admin.publish("orders", None, "real")
        add_letters(self.admin, ("orders", "real", 0), ("orders", "made up", 0))
        self.assertRaisesRegex(NotAuthorised, "offset 0 of dead-0.*describe the cluster.*--allow orders", resend)
        self.allow("read topic orders")
        self.assertRaisesRegex(NotAuthorised, "offset 1 of dead-0", resend)
        self.assertEqual(values(self.admin, "orders"), ["real", "real"])
        self.assertEqual(resend(allow=["orders"]), Resent({"orders": 1}, 0))

    def test_unknown_writers_of_a_queues_letters(self):
        """If this failed, a letter without a copy could bring a queue a record of a topic that it does not read."""
        resend = self.bobs_resend()
        self.allow("read topic orders", "read topic payments", "read group mailers")
        for topic in ("orders", "payments"):
            self.admin.publish(topic, None, "real")
            facts = {"topic": topic, "partition": "0", "offset": "0", "group": "mailers"}
            self.admin.publish("dead", None, None, headers={BROKER_PREFIX + name: facts[name] for name in facts})
        self.admin.run_jobs(lambda _job: None, "orders", group="mailers", timeout=0.5)
        self.assertRaisesRegex(NotAuthorised, "offset 1 of dead-0.*--allow payments", resend, group="mailers")
        self.assertEqual(values(self.admin, "retry.mailers"), ["real"])

    def test_groups_that_the_user_cannot_see(self):
        """If this failed, a restricted user's resend would repeat the work of groups that ACLs hide."""
        resend = self.bobs_resend()
        self.allow("read topic orders", "write topic orders")
        self.admin.publish("orders", None, "a")
        add_letters(self.admin, ("orders", "a", 0))
        self.assertRaisesRegex(ResendRefused, "may not describe all groups", resend)
        self.assertEqual(resend(all_groups=True), Resent({"orders": 1}, 0))


@in_tier("quick")
class WriterTests(SynchronousTestCase):
    def test_wildcards_denials_and_hosts(self):
        """If this failed, a writer that only a wildcard names, or that the target denies,
        would be taken for trusted."""

        def rules(text):
            rows = (each.split() for each in text.split(",") if each)
            return [TopicRule(f"User:{user}", host, operations, sign == "+") for sign, user, operations, host in rows]

        for of_letters, of_target, expected in (
            ("", "", WriterAccess.WRITE),
            ("+ a read *", "", WriterAccess.WRITE),
            ("+ a all *", "+ * write *", WriterAccess.WRITE),
            ("+ * write *", "+ a write *", WriterAccess.NONE),
            ("+ * write *", "+ * all *,- b write *", WriterAccess.READ),
            ("+ * write *,- b all *", "+ * write *,- b write *", WriterAccess.WRITE),
            ("+ a write *", "+ a write 10.0.0.1", WriterAccess.NONE),
            ("+ a write 10.0.0.1", "+ a write *", WriterAccess.WRITE),
        ):
            self.assertIs(access_of_writers(rules(of_letters), rules(of_target)), expected, (of_letters, of_target))
