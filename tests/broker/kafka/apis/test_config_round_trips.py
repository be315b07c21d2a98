"""What Kafka's tools do with a topic's configs: they read them, write them back, and delete those they do not know."""

from nebula.broker.kafka.apis.config_codes import RESOURCE_BROKER, RESOURCE_GROUP, RESOURCE_TOPIC
from nebula.broker.kafka.apis.config_guards import NODE_STATE
from nebula.cluster.cleaning import CompactionConfig, RetentionConfig
from nebula.cluster.commands import EditConfigs
from nebula.cluster.configs import DELETION_PROTECTION
from nebula.records.letters import LETTER_SOURCES
from nebula.wire import errors
from nebula.wire.queue_restrictions import PAUSED_UNTIL
from tests.broker.kafka.api_case import ApiTestCase
from tests.broker.kafka.apis.test_config_changes import DELETE, resource

TIER = "quick"

TOPIC_SOURCE = 1
STATE = {LETTER_SOURCES: "orders", "nebula.mirror.promoted": "old"}


class ToolTests(ApiTestCase):
    def described(self, name="t", kind=RESOURCE_TOPIC, only_own=False):
        asked = [{"resource_type": kind, "resource_name": name, "configuration_keys": None}]
        (result,) = self.assert_ok(self.ask("DescribeConfigs", resources=asked))["results"]
        rows = [row for row in result["configs"] if not row["read_only"] and row["value"] is not None]
        rows = [row for row in rows if not only_own or row["config_source"] == TOPIC_SOURCE]
        return {row["name"]: row["value"].removesuffix(".0") for row in rows}

    def set_directly(self, configs):
        self.node.submit(EditConfigs("topic", "t", tuple((name, "set", value) for name, value in configs.items())))

    def behavior(self, name="t"):
        topic = self.node.cluster.topic(name)
        state = {key: value for key, value in topic.own.items() if key in NODE_STATE}
        return RetentionConfig.of(topic.configs), CompactionConfig.of(topic.configs), state

    def test_writing_a_description_back(self):
        """If this failed, saving any setting in kafka-ui would delete records, or be refused."""
        for api in "AlterConfigs", "IncrementalAlterConfigs":
            for configs in {}, {"cleanup.policy": "compact"}, STATE:
                self.start()
                self.set_directly(configs)
                before = self.behavior()
                for kind, name in (RESOURCE_TOPIC, "t"), (RESOURCE_GROUP, "g"), (RESOURCE_BROKER, ""):
                    described = self.described(name, kind)
                    self.assert_ok(self.ask(api, resources=[resource(described, kind, name)]))
                    if kind == RESOURCE_GROUP:  # the end of a pause is stored as the present time
                        described[PAUSED_UNTIL] = str(self.now_ms)
                    self.assertEqual((self.described(name, kind), self.behavior()), (described, before), (api, name))
        self.assertEqual(self.described()["retention.ms"], "-1")

    def test_a_form_deletes_what_it_does_not_list(self):
        """If this failed, kafka-ui and Strimzi would remove a topic's protection with each change of its retention."""
        self.set_directly(STATE | {DELETION_PROTECTION: "true", "segment.ms": "5"})
        change = resource({"retention.ms": "9"})
        change["configs"] += resource(dict.fromkeys([*STATE, *self.described(only_own=True)]), operation=DELETE)[
            "configs"
        ]
        self.assert_ok(self.ask("IncrementalAlterConfigs", resources=[change]))
        self.assertEqual(self.node.cluster.topic("t").own, STATE | {DELETION_PROTECTION: "true", "retention.ms": "9"})

    def test_a_protection_is_lifted_by_its_value(self):
        """If this failed, a deletion that is ignored would be reported as done, or no tool could lift a protection."""
        self.set_directly({DELETION_PROTECTION: "true"})
        deletion = resource({DELETION_PROTECTION: None}, operation=DELETE)
        refusal = self.assert_errors(self.ask("IncrementalAlterConfigs", resources=[deletion]), errors.INVALID_REQUEST)
        self.assertIn("Set it to false", refusal["responses"][0]["error_message"])
        self.assert_ok(self.ask("IncrementalAlterConfigs", resources=[resource({DELETION_PROTECTION: "false"})]))
        self.assert_ok(self.ask("DeleteTopics", topics=[{"name": "t"}], timeout_ms=1000))

    def test_creating_a_topic_from_a_description(self):
        """If this failed, kafka-ui's "Recreate topic" would delete a topic and fail to create it again."""
        configs = [{"name": name, "value": value} for name, value in self.described().items()]
        topic = {"name": "again", "num_partitions": 1, "replication_factor": 1, "configs": configs}
        self.assert_ok(self.ask("CreateTopics", topics=[topic], timeout_ms=1000))
        self.assertEqual(self.behavior("again"), self.behavior())

    def test_only_declared_configs_are_a_topics_own(self):
        """If this failed, Terraform would wait for ever, and MirrorMaker 2 would send the nodes' state to Kafka."""
        self.set_directly(STATE)
        self.assert_ok(self.ask("AlterConfigs", resources=[resource({"retention.ms": "9"})]))
        self.assertEqual((self.described(only_own=True), self.behavior()[2]), ({"retention.ms": "9"}, STATE))
