"""AlterConfigs and IncrementalAlterConfigs."""

from nebula.broker.kafka.apis.config_codes import (
    RESOURCE_BROKER,
    RESOURCE_BROKER_LOGGER,
    RESOURCE_GROUP,
    RESOURCE_TOPIC,
)
from nebula.cluster.access.acls import Filter, Operation, RemoveRules, Resource
from nebula.cluster.configs import DELETION_PROTECTION
from nebula.cluster.group_configs import LETTERS_TO
from nebula.cluster.mirrors import MIRROR
from nebula.records.schedules import PREFIX as SCHEDULES_OF
from nebula.wire import errors
from tests.broker.kafka.api_case import ApiTestCase, values

TIER = "quick"

SET, DELETE = 0, 1


def resource(configs, kind=RESOURCE_TOPIC, name="t", operation=SET):
    rows = [{"name": key, "value": value, "config_operation": operation} for key, value in configs.items()]
    return {"resource_type": kind, "resource_name": name, "configs": rows}


class ConfigChangeTests(ApiTestCase):
    auth = "on"

    def alter(self, *arguments, **options):
        return self.ask("IncrementalAlterConfigs", resources=[resource(*arguments)], **options)

    def own(self):
        return self.node.cluster.topic("t").own

    def test_only_the_legacy_api_resets_other_configs(self):
        """If this failed, a change of one config would reset a topic's retention."""
        self.assert_ok(self.alter({"retention.ms": "-1"}))
        self.assert_ok(self.alter({"retention.bytes": "5"}))
        self.assert_ok(self.alter({"retention.ms": "1"}, validate_only=True))
        self.assertEqual(self.own(), {"retention.ms": "-1", "retention.bytes": "5"})
        self.assert_ok(self.alter({"retention.bytes": None}, RESOURCE_TOPIC, "t", DELETE))
        self.assertEqual(self.own(), {"retention.ms": "-1"})
        self.assert_ok(self.ask("AlterConfigs", resources=[resource({"retention.bytes": "6"})]))
        self.assertEqual(self.own(), {"retention.bytes": "6"})

    def test_the_legacy_api_keeps_the_deletion_protection(self):
        """If this failed, a tool that changes a retention would let the topic be deleted, or none could allow that."""
        self.assert_ok(self.alter({DELETION_PROTECTION: "true", "retention.ms": "-1"}))
        self.assert_ok(self.ask("AlterConfigs", resources=[resource({"retention.bytes": "6"})]))
        self.assertEqual(self.own(), {DELETION_PROTECTION: "true", "retention.bytes": "6"})
        self.assert_ok(self.ask("AlterConfigs", resources=[resource({DELETION_PROTECTION: "false"})]))
        self.assertEqual(self.own(), {DELETION_PROTECTION: "false"})

    def test_the_legacy_api_keeps_all_configs_of_nebula(self):
        """If this failed, Kafka's tools would delete unread records or uploads, expose letters, lift a fence, or
        resume a queue."""
        configs = {"nebula.retention.group.bytes": "-1", "nebula.letters.topics": "a", "nebula.mirror.fenced": "true"}
        for kind, name, kept, read in (
            (RESOURCE_TOPIC, "t", configs, self.own),
            (RESOURCE_GROUP, "g", {"nebula.paused": "true"}, lambda: self.state.group_configs["g"]),
            (RESOURCE_BROKER, "", {"nebula.tier.grace.ms": "604800000"}, lambda: self.state.cluster_configs),
        ):
            self.assert_ok(self.alter(kept, kind, name))
            self.assert_ok(self.ask("AlterConfigs", resources=[resource({}, kind, name)]))
            self.assertEqual(read(), kept)

    def test_invalid_changes(self):
        """If this failed, an invalid or ambiguous change would be stored, or pass a dry run."""
        before, valid = self.state.encode(), resource({"retention.ms": "1"})
        for row, code in (
            (resource({"retention.ms": "x"}), errors.INVALID_CONFIG),
            (resource({"retention.ms": None}), errors.INVALID_REQUEST),
            (resource({"retention.ms": "1"}, operation=4), errors.INVALID_REQUEST),
            (resource({MIRROR: "m"}), errors.INVALID_CONFIG),
            (resource({"remote.storage.enable": "true"}), errors.INVALID_CONFIG),
            (resource({"min.compaction.lag.ms": "9", "max.compaction.lag.ms": "5"}), errors.INVALID_CONFIG),
            ({**valid, "configs": valid["configs"] * 2}, errors.INVALID_REQUEST),
            (resource({}, name="missing"), errors.UNKNOWN_TOPIC_OR_PARTITION),
            (resource({}, name=""), errors.INVALID_REQUEST),
            (resource({}, RESOURCE_GROUP, ""), errors.INVALID_REQUEST),
            (resource({}, RESOURCE_BROKER, "2"), errors.INVALID_REQUEST),
            (resource({}, RESOURCE_BROKER_LOGGER, "1"), errors.INVALID_REQUEST),
            (resource({"log.retention.ms": "1"}, RESOURCE_BROKER, "1"), errors.INVALID_REQUEST),
        ):
            for dry_run in (True, False):
                self.assert_errors(self.ask("IncrementalAlterConfigs", resources=[row], validate_only=dry_run), code)
        self.assert_errors(self.ask("AlterConfigs", resources=[valid] * 2), *[errors.INVALID_REQUEST] * 2)
        self.assertEqual(self.state.encode(), before)

    def test_a_mirror_cannot_be_compacted_or_detached(self):
        """If this failed, a config change would delete records that the mirror's source still has."""
        self.create_mirrored("copy")
        self.create_mirrored("table", cleanup_policy="compact")
        for policy in ("compact", "delete,compact"):
            self.assert_errors(self.alter({"cleanup.policy": policy}, RESOURCE_TOPIC, "copy"), errors.INVALID_CONFIG)
        self.assert_errors(self.alter({"log.cleanup.policy": "compact"}, RESOURCE_BROKER, ""), errors.INVALID_REQUEST)
        self.assert_errors(self.alter({MIRROR: None}, RESOURCE_TOPIC, "copy", DELETE), errors.INVALID_REQUEST)
        self.assert_errors(self.alter({MIRROR: ""}, RESOURCE_TOPIC, "copy"), errors.INVALID_CONFIG)
        self.assert_ok(self.ask("AlterConfigs", resources=[resource({}, name="copy")]))
        self.assertIn(MIRROR, self.state.topics.topics["copy"].own)
        for name in ("copy", "table"):
            self.assert_ok(self.alter({"retention.ms": "-1"}, RESOURCE_TOPIC, name))
        self.assert_ok(self.alter({"cleanup.policy": "compact"}))

    def test_a_schedule_topic_stays_compacted(self):
        """If this failed, retention could delete scheduled records before they are due."""
        self.node.create(SCHEDULES_OF + "t", cleanup_policy="compact")
        self.assert_errors(
            self.alter({"cleanup.policy": "delete"}, RESOURCE_TOPIC, SCHEDULES_OF + "t"), errors.INVALID_CONFIG
        )

    def test_a_dead_letter_topic_needs_write_permission(self):
        """If this failed, a user could write to any topic by making it a group's dead letter topic."""
        self.allow(Operation.ALTER_CONFIGS, "g", Resource.GROUP)
        self.allow(Operation.READ, "dlq.a")
        self.assert_errors(
            self.alter({LETTERS_TO.name: "dlq.a"}, RESOURCE_GROUP, "g"), errors.TOPIC_AUTHORIZATION_FAILED
        )
        self.allow(Operation.WRITE, "dlq.a")
        self.assert_ok(self.alter({LETTERS_TO.name: "dlq.a"}, RESOURCE_GROUP, "g"))
        self.assert_errors(
            self.alter({LETTERS_TO.name: "dlq.b"}, RESOURCE_GROUP, "g"), errors.TOPIC_AUTHORIZATION_FAILED
        )
        self.node.submit(RemoveRules((Filter(name="dlq.a"),)))
        self.assert_ok(self.alter({"share.auto.offset.reset": "earliest"}, RESOURCE_GROUP, "g"))
        self.assert_ok(self.alter({LETTERS_TO.name: None}, RESOURCE_GROUP, "g", DELETE))

    def test_secret_settings_have_no_value(self):
        """If this failed, DescribeConfigs would reveal a node's secrets."""
        response = self.ask("DescribeConfigs", resources=[resource({}, RESOURCE_BROKER, "1")], include_synonyms=True)
        for word in ("secret", "password", "nebula.join"):
            rows = [row for row in response["results"][0]["configs"] if word in row["name"]]
            self.assertEqual(({*values(rows, "value")}, {*values(rows, "is_sensitive")}), ({None}, {True}))

    def test_a_schedule_topic_follows_the_limits_of_its_target(self):
        """If this failed, a record would be accepted for later delivery that its target refuses."""
        self.node.create(SCHEDULES_OF + "t", cleanup_policy="compact")
        self.assert_ok(self.alter({"max.message.bytes": "5000"}))
        self.assertIn("max.message.bytes", self.node.cluster.topic(SCHEDULES_OF + "t").own)
