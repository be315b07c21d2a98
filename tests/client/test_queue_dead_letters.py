"""The dead letter topic that the client sets up before the broker can give up a job."""

from unittest.mock import AsyncMock, patch

from nebula.client.core.administration.admin import GROUP_SOURCE
from nebula.client.core.connections import apis
from nebula.client.core.jobs.queue import dead_letter_topic
from nebula.client.core.jobs.queue.dead_letter_topic import COPY_CONFIG, RECHECK_S, TOPIC_CONFIG
from nebula.client.core.jobs.queue.session import REJECT
from nebula.levels import OLDEST
from nebula.wire import errors
from tests.client.scripted import config_response, one_row
from tests.client.scripted_queue import QueueCase

TIER = "quick"

UNSET = config_response(TOPIC_CONFIG, "")


def named(topic):
    return config_response(TOPIC_CONFIG, topic, GROUP_SOURCE)


class SetUpTests(QueueCase):
    def begin(self, **settings):
        super().begin(**settings)
        self.always(apis.CREATE_TOPICS, lambda body: self.world.topic(body["topics"][0]["name"]) or one_row())
        self.always(apis.ALTER_CONFIGS, one_row())

    def work(self, *responses):
        self.respond(apis.DESCRIBE_CONFIGS, *responses)
        self.client.run(len, "stars", group="g", protocol="share")
        self.world.run(0.5)

    def changes(self, api_key, field):
        return [
            {config["name"]: config["value"] for config in body[field][0]["configs"]} for body in self.sent(api_key)
        ]

    def test_new_group(self):
        """If this failed, letters would expire, lack their record, or be refused for their size."""
        self.work(UNSET)
        configs = {"cleanup.policy": "delete", "retention.ms": "-1", "errors.deadletterqueue.group.enable": "true"}
        configs["max.message.bytes"] = str(64 << 20)
        self.assertEqual(self.changes(apis.CREATE_TOPICS, "topics"), [configs])
        self.assertEqual(self.changes(apis.ALTER_CONFIGS, "resources"), [{TOPIC_CONFIG: "dlq.g", COPY_CONFIG: "true"}])
        self.assertEqual(self.warnings("dlq.g"), 0)

    def test_operators_config_is_kept(self):
        """If this failed, a worker would overwrite the group's config, or leave its topic missing."""
        for topic, created in (("", []), ("stars-dead", []), ("missing", ["missing"])):
            self.begin()
            self.work(named(topic))
            self.assertEqual([body["topics"][0]["name"] for body in self.sent(apis.CREATE_TOPICS)], created)
            self.assertEqual(self.sent(apis.ALTER_CONFIGS), [])

    def test_refused_creation(self):
        """If this failed, a group would name a missing topic in silence, or the worker would never start."""
        for code, is_set in ((errors.TOPIC_ALREADY_EXISTS, True), (errors.TOPIC_AUTHORIZATION_FAILED, False)):
            self.begin()
            self.respond(apis.CREATE_TOPICS, one_row(code))
            self.work(UNSET)
            self.assertEqual((len(self.sent(apis.ALTER_CONFIGS)), self.warnings("is lost")), (is_set, not is_set))
            self.assertTrue(self.sent(apis.SHARE_FETCH))

    def test_a_refusal_is_harmless_if_the_nodes_create_the_topic(self):
        """If this failed, a worker without the ACLs for its dead letter topic would warn of a loss that is none."""
        self.enterContext(patch.object(dead_letter_topic, "cluster_level", AsyncMock(return_value=OLDEST)))
        self.work(one_row(errors.GROUP_AUTHORIZATION_FAILED))
        self.assertEqual((self.warnings("is lost"), bool(self.sent(apis.SHARE_FETCH))), (0, True))

    def test_check_precedes_the_first_fetch_and_is_retried(self):
        """If this failed, a job could be given up while its group has no dead letter topic."""
        self.begin(request_timeout=1.4)
        self.work(*[one_row(errors.REQUEST_TIMED_OUT)] * 20)
        self.assertEqual(self.sent(apis.SHARE_FETCH), [])
        self.world.run(1)
        self.respond(apis.DESCRIBE_CONFIGS, UNSET)
        self.world.run(RECHECK_S)
        self.assertEqual((len(self.sent(apis.ALTER_CONFIGS)), self.warnings("is lost")), (1, 0))

    def test_leader_reports_a_deleted_topic(self):
        """If this failed, the topic would not be created again until the worker restarts."""
        self.work(named("stars-dead"), named("stars-dead"))
        del self.world.logs["stars-dead", 0]
        self.leaders.fields["no_dead_letter_topic"] = True
        self.world.run(RECHECK_S + 0.5)
        self.assertIn(("stars-dead", 0), self.world.logs)

    def test_rejection_waits_until_the_leader_has_the_config(self):
        """If this failed, the first rejected job would be lost, or be cut off by a close."""
        records = self.result(self.client.consume("stars", group="g", protocol="share"))
        self.offer(0)
        (job,) = self.result(records.poll())
        self.assertEqual(self.sent(apis.DESCRIBE_CONFIGS), [])
        self.respond(apis.DESCRIBE_CONFIGS, UNSET, *[UNSET] * 10, named("dlq.g"))
        rejected, closed = records.reject(job), records.close()
        self.assertEqual(self.acknowledged(0.2), [])
        self.assertEqual(self.acknowledged(), [(0, REJECT, {})])
        self.assertEqual((self.successResultOf(rejected), self.successResultOf(closed)), (None, None))

    def test_loop_checks_before_a_last_attempt(self):
        """If this failed, a job that crashes a loop for the last time would be lost."""
        self.respond(apis.DESCRIBE_CONFIGS, UNSET)
        self.respond(apis.SHARE_FETCH, {"last_try": True})
        self.leaders.offered = [(0, 5)]
        self.result(self.result(self.client.consume("stars", group="g", protocol="share")).poll())
        self.assertEqual(len(self.sent(apis.ALTER_CONFIGS)), 1)

    def test_every_leader_must_have_the_config(self):
        """If this failed, the second leader could give up a job without a dead letter."""
        self.begin(nodes=2, partitions=2)
        records = self.result(self.client.consume("stars", group="g", protocol="share"))
        self.offer(0)
        self.respond(apis.DESCRIBE_CONFIGS, UNSET, named("dlq.g"), UNSET, named("dlq.g"))
        self.result(records.reject(*self.result(records.poll())))
        nodes = [node for node, request in self.world.requests if request.api_key == apis.DESCRIBE_CONFIGS]
        self.assertEqual(nodes[1:], [1, 2, 2])
