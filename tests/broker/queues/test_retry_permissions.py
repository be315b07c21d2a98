"""The permissions for a retry topic, and its absence from the lists against which clients match patterns."""

from nebula.broker.admin.console_users import http_caller
from nebula.broker.kafka.revocations import GrantScope
from nebula.cluster.access.acls import AddRules, Filter, Operation, Pattern, RemoveRules, Resource, Rule
from nebula.cluster.commands import EditConfigs
from nebula.records.retries import GROUP_CONFIG, TOPICS_CONFIG, RetryOwner, retry_topic
from nebula.wire import errors
from tests.broker.kafka.api_case import ALICE, ApiTestCase, values

TIER = "quick"

SEES = {"DESCRIBE", "DESCRIBE_CONFIGS"}


class RetryPermissionTests(ApiTestCase):
    auth = "on"

    def setUp(self):
        super().setUp()
        self.node.create("retry.g", **RetryOwner("g", ("t",)).configs())
        self.node.create("retry.own")

    def allowed(self, topic="retry.g"):
        may, alice = self.node.broker.authorizer.may, http_caller(ALICE, "127.0.0.1")
        return {operation.name for operation in Operation if may(alice, operation, Resource.TOPIC, topic)}

    def allow_work(self):
        self.allow(Operation.READ, "*", Resource.GROUP)
        self.allow(Operation.READ)

    def test_permissions_follow_the_group(self):
        """If this failed, a monitor, a backup or a worker would need another ACL, or get more than it needs."""
        self.allow(Operation.DESCRIBE)
        self.assertEqual(self.allowed(), set())
        self.allow(Operation.DESCRIBE, "g", Resource.GROUP)
        self.assertEqual(self.allowed(), SEES)
        self.allow(Operation.READ)
        self.assertEqual(self.allowed(), {*SEES, "READ"})
        self.allow_work()
        self.assertEqual([self.allowed(), self.allowed("__schedules.retry.g")], [{*SEES, "READ", "WRITE"}] * 2)
        self.assertEqual(self.allowed("retry.own"), set())
        self.assert_ok(self.ask("InitProducerId", transactional_id=None))

    def test_jobs_stay_as_secret_as_their_topics(self):
        """If this failed, a user who may read every group could read the failed jobs of every topic."""
        self.node.create("secret")
        self.allow_work()
        for topics, expected in (("t,deleted", {*SEES, "READ", "WRITE"}), ("t,secret", SEES), ("deleted", set())):
            self.node.submit(EditConfigs("topic", "retry.g", ((TOPICS_CONFIG, "set", topics),)))
            self.assertEqual(self.allowed(), expected, topics)

    def test_a_denial_of_the_topic_decides(self):
        """If this failed, the group's ACL would override an operator's explicit denial."""
        self.allow_work()
        self.node.submit(AddRules((Rule(ALICE, "*", Operation.ALL, Resource.TOPIC, Pattern.PREFIXED, "re", False),)))
        self.assertEqual(self.allowed(), set())

    def test_revoking_the_group(self):
        """If this failed, a client on the fast path would keep reading retries without its group."""
        self.allow_work()
        revocations = self.node.broker.produce_grants.revocations
        revocations.check(())
        self.node.submit(RemoveRules((Filter(resource=Resource.GROUP),)))
        self.assertTrue(revocations.check(()).concerns(GrantScope(ALICE, "c", Operation.READ, frozenset({"retry.g"}))))

    def test_naming_an_owner(self):
        """If this failed, the permission to configure a topic would be enough to read and delete it."""
        configs = [{"name": GROUP_CONFIG, "config_operation": 0, "value": "own"}]
        resources = [{"resource_type": 2, "resource_name": "retry.own", "configs": configs}]
        for operation, code in ((Operation.ALTER_CONFIGS, errors.TOPIC_AUTHORIZATION_FAILED), (Operation.ALL, 0)):
            self.allow(operation, "retry.own")
            self.assert_errors(self.ask("IncrementalAlterConfigs", resources=resources), code)

    def test_the_owner_must_fit_the_name(self):
        """If this failed, a renamed copy would count as the group's, or a group's odd name would be changed."""
        owner = RetryOwner(" mails, 100% ", ("t",))
        self.node.create(retry_topic(owner.group), **owner.configs())
        self.node.create("copy", **owner.configs())
        topics = self.state.topics
        self.assertEqual((topics.retries_of(owner.group).retries, topics.retry_owner("copy")), (owner, None))

    def test_the_list_of_all_topics(self):
        """If this failed, the patterns of Kafka's clients would match a retry topic, or miss a user's own."""
        self.assertEqual(values(self.ask("Metadata", topics=None), "name"), ["retry.own", "t"])
