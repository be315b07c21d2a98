"""The dead letters of a share group that has no configs, as with Kafka's clients."""

from nebula.broker.admin.console_users import http_caller
from nebula.broker.kafka.revocations import GrantScope
from nebula.cluster.access.acls import AddRules, Filter, Operation, Pattern, RemoveRules, Resource, Rule
from nebula.cluster.cleaning import RetentionConfig
from nebula.cluster.commands import EditConfigs
from nebula.cluster.group_configs import LETTERS_COPY, LETTERS_TO
from nebula.cluster.shares.acknowledgements import AcknowledgeType
from nebula.records.columns import records_between
from nebula.records.compression import ZSTD
from nebula.records.letters import LETTER_SOURCES, LETTERS_ALLOWED, letter_topic, origin_of
from nebula.wire import errors
from tests.broker.kafka.api_case import ALICE
from tests.broker.queues.test_share_acknowledgements import QueueTestCase

TIER = "quick"


class LetterCase(QueueTestCase):
    def reject(self, offset=0):
        self.reset(offset)
        self.assertEqual(self.acquire(), [offset])
        self.assert_ok(self.wait(self.request("ShareAcknowledge", offset, AcknowledgeType.REJECT)))
        self.settle()

    def settle(self):
        for _ in range(5):
            self.node.step_on(1)

    def records(self, topic="dlq.g"):
        replica = self.replica(topic)
        return list(records_between(replica.read(0, 1 << 30), 0, replica.high_watermark))

    def publish(self, topic, value, **options):
        return self.wait(self.node.broker.publisher.publish(topic, "key", value, partition=0, **options))["offset"]


class DefaultLetterTests(LetterCase):
    def test_a_rejected_job_gets_a_letter_with_its_record(self):
        """If this failed, a queue of Kafka's clients would drop the jobs that it gives up."""
        self.reject(self.publish("t", "to eve"))
        (letter,) = self.records()
        origin = origin_of(letter.key, letter.value, letter.headers)
        self.assertEqual((letter.key, letter.value, origin.topic, origin.offset), (b"key", b"to eve", "t", 3))
        self.assertEqual(self.positions(), [4, 0])

    def test_the_defaults_of_the_cluster(self):
        """If this failed, letters would outlast the cluster's limit, or be compacted, or vanish once read."""
        defaults = {"log.retention.ms": "5000", "log.cleanup.policy": "compact", "nebula.retention.consumed": "true"}
        self.node.submit(EditConfigs("cluster", "", tuple((name, "set", value) for name, value in defaults.items())))
        self.reject()
        configs = self.node.cluster.topic("dlq.g").configs
        policy = RetentionConfig.of(configs)
        self.assertEqual((policy.ms, policy.consumed, configs["cleanup.policy"]), (5000, False, "delete"))

    def test_a_job_that_fits_its_topic_only_compressed(self):
        """If this failed, the letter of a large job would lack its record, also in a topic that exists."""
        for exists in (False, True):
            self.setUp()
            if exists:
                self.node.create("dlq.g", **{LETTERS_ALLOWED: "true"})
            self.reject(self.publish("t", b"x" * 3_000_000, codec=ZSTD))
            self.assertEqual([len(each.value) for each in self.records()], [3_000_000])

    def test_a_topic_that_a_reader_has_created(self):
        """If this failed, a reader of the letters would block the queue."""
        self.node.create("dlq.g")
        self.reject()
        self.assertEqual(len(self.records()), 1)

    def test_a_users_own_topic_is_left_alone(self):
        """If this failed, a group's members could write to a topic without its ACLs, or their queue would stop."""
        self.node.create("dlq.g")
        self.publish("dlq.g", "own")
        self.reject()
        self.assertEqual((len(self.records()), len(self.records("dlq.g.letters")), self.positions()), (1, 1, [1, 2]))

    def test_a_job_waits_at_the_limit_of_partitions(self):
        """If this failed, a full cluster would drop jobs."""
        settings = self.node.broker.topics._settings
        self.patch(self.node.broker.topics, "_settings", type("Full", (), {"max_partitions": 1, "tier": ""}))
        self.reject()
        self.assertEqual((self.node.cluster.topic("dlq.g"), self.positions()), (None, [0, 3]))
        self.assertIn("max_partitions", self.node.shares.blocked_dead_letters()[0].dead_letter_error)
        self.node.broker.topics._settings = settings
        self.settle()
        self.assertEqual((len(self.records()), self.positions()), (1, [1, 2]))

    def test_the_empty_name_switches_letters_off(self):
        """If this failed, a group could not do without dead letters."""
        self.configure(LETTERS_TO.name, "")
        self.reject()
        self.assertEqual((self.node.cluster.topic("dlq.g"), self.positions()), (None, [1, 2]))

    def test_any_group_has_a_valid_topic_name(self):
        """If this failed, the letters of a group with an unusual name would wait for ever, or mix with another's."""
        names = {letter_topic(group) for group in ("a b", "a/b", "a-b", "ü", "x" * 300, "x" * 301)}
        self.assertEqual(len([self.node.broker.topics.plan(name) for name in names]), 6)


class LetterPermissionTests(LetterCase):
    def may_read(self):
        return self.node.broker.authorizer.may(http_caller(ALICE, "127.0.0.1"), Operation.READ, Resource.TOPIC, "dlq.g")

    def allow_letters(self):
        self.node.submit(AddRules((Rule(ALICE, "*", Operation.ALL, Resource.TOPIC, Pattern.PREFIXED, "dlq.", True),)))

    def test_copies_stay_as_secret_as_their_topic(self):
        """If this failed, an ACL for `dlq.` would expose the failed jobs of every topic."""
        self.allow_letters()
        self.assertTrue(self.may_read())
        self.reject()
        self.assertFalse(self.may_read())
        denial = self.node.broker.authorizer.denied(
            http_caller(ALICE, "127.0.0.1"), Operation.READ, Resource.TOPIC, "dlq.g"
        )
        self.assertNotIn("dlq.g", denial)
        self.allow(Operation.READ)
        self.assertTrue(self.may_read())
        revocations = self.node.broker.produce_grants.revocations
        revocations.check(())
        self.node.submit(RemoveRules((Filter(resource=Resource.TOPIC, name="t"),)))
        self.assertTrue(revocations.check(()).concerns(GrantScope(ALICE, "c", Operation.READ, frozenset({"dlq.g"}))))

    def test_an_operator_shares_the_copies(self):
        """If this failed, the readers of a topic that was set up for copies would lose their access."""
        self.allow_letters()
        self.configure(LETTERS_COPY.name, "true")
        self.reject()
        self.assertTrue(self.may_read())

    def test_unlisting_a_topic_needs_the_permission_to_read_it(self):
        """If this failed, the permission to configure a dead letter topic would be enough to read its copies."""
        self.allow_letters()
        self.user = ALICE
        self.node.create("dlq.g")
        self.node.submit(EditConfigs("topic", "dlq.g", ((LETTER_SOURCES, "set", "t"),)))
        configs = [{"name": LETTER_SOURCES, "config_operation": 0, "value": ""}]
        resources = [{"resource_type": 2, "resource_name": "dlq.g", "configs": configs}]
        self.assert_errors(self.ask("IncrementalAlterConfigs", resources=resources), errors.TOPIC_AUTHORIZATION_FAILED)
        self.allow(Operation.READ)
        self.assert_ok(self.ask("IncrementalAlterConfigs", resources=resources))
