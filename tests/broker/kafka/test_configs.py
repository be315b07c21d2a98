"""A broker's static, dynamic and default configs, as DescribeConfigs reports them."""

from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.coordinators.group_limits import classic_limits, consumer_limits
from nebula.broker.kafka.apis.config_codes import (
    RESOURCE_BROKER,
    SOURCE_BROKER,
    SOURCE_CLUSTER,
    SOURCE_DEFAULT,
    SOURCE_STATIC,
)
from nebula.broker.upkeep.compaction import CompactionRounds
from nebula.wire import errors
from tests.support.simulator.broker import ManualBroker, TurnClock

TIER = "quick"


def described(node: ManualBroker, *names: str) -> dict[str, dict[str, Any]]:
    row = {"resource_type": RESOURCE_BROKER, "resource_name": "1", "configuration_keys": list(names) or None}
    answer = settled(node, node.ask("DescribeConfigs", 4, {"resources": [row], "include_synonyms": True}))
    return {config["name"]: config for config in answer["results"][0]["configs"]}


def settled(node: ManualBroker, done: Deferred[Any]) -> Any:
    """Wait for a request, and return its response."""
    node.run()
    return done.result


def sources(config: dict[str, Any]) -> list[tuple[str, int]]:
    return [(synonym["value"], synonym["source"]) for synonym in config["synonyms"]]


class StaticTests(SynchronousTestCase):
    """Flags, variables, files."""

    def test_static_configs(self) -> None:
        """If this failed, tools that compare a broker with its configuration would see changes where there are none."""
        configs = described(
            ManualBroker(environ={"NEBULA_PARTITIONS": "3", "NEBULA_GROUP_SESSION_MIN": "0.5"}, port="5011")
        )
        static = {name for name, config in configs.items() if config["config_source"] == SOURCE_STATIC}
        self.assertEqual(static, {
            "num.partitions", "group.min.session.timeout.ms", "nebula.port", "nebula.node", "node.id", "broker.id",
            "listeners", "advertised.listeners",
        })  # fmt: skip
        self.assertEqual(sources(configs["num.partitions"]), [("3", SOURCE_STATIC), ("3", SOURCE_DEFAULT)])
        session = configs["group.min.session.timeout.ms"]
        self.assertEqual(sources(session), [("500", SOURCE_STATIC), ("6000", SOURCE_DEFAULT)])
        self.assertEqual((session["value"], session["read_only"], session["is_default"]), ("500", True, False))
        self.assertEqual(configs["advertised.listeners"]["value"], "PLAINTEXT://broker.example:7001")

    def test_defaults(self) -> None:
        """If this failed, an unset config would look set, or show a value other than the effective one."""
        expected = {
            "offsets.retention.minutes": "10080",
            "group.max.size": "2000",
            "log.dirs": "data_n1",
            "log.retention.hours": "-1",
            "transaction.max.timeout.ms": "900000",
            "num.network.threads": "1",
        }
        configs = described(ManualBroker(), *expected)
        for name, value in expected.items():
            self.assertEqual(configs[name]["value"], value)
            self.assertEqual(sources(configs[name]), [(value, SOURCE_DEFAULT)])

    def test_limits_of_groups(self) -> None:
        """If this failed, a limit would be described that is not the one in force."""
        environ = {
            "GROUP_SESSION_MIN": "1", "GROUP_SESSION_MAX": "2", "GROUP_MAX_SIZE": "3", "OFFSET_METADATA_MAX": "4",
            "OFFSETS_RETENTION": "300", "OFFSETS_RETENTION_CHECK": "6", "GROUP_INITIAL_DELAY": "7",
            "GROUP_CONSUMER_SESSION": "9", "GROUP_CONSUMER_HEARTBEAT": "8",
        }  # fmt: skip
        broker = ManualBroker(environ={f"NEBULA_{name}": value for name, value in environ.items()})
        configs, force, newer = described(broker), classic_limits(broker.settings), consumer_limits(broker.settings)
        for name, value in (
            ("group.min.session.timeout.ms", force.session_min_ms),
            ("group.max.session.timeout.ms", force.session_max_ms),
            ("group.max.size", force.max_size),
            ("offset.metadata.max.bytes", force.metadata_max),
            ("offsets.retention.minutes", force.retention_ms // 60_000),
            ("offsets.retention.check.interval.ms", round(force.sweep_s * 1000)),
            ("group.initial.rebalance.delay.ms", round(force.initial_delay_s * 1000)),
            ("group.consumer.session.timeout.ms", round(newer.session_s * 1000)),
            ("group.consumer.heartbeat.interval.ms", round(newer.heartbeat_s * 1000)),
        ):
            self.assertEqual((name, configs[name]["value"]), (name, str(value)))
        self.assertEqual(force.retention_ms, 300_000)


class DynamicTests(SynchronousTestCase):
    """Configs that change while a broker runs."""

    def setUp(self) -> None:
        self.node = ManualBroker()

    def change(self, broker: str, name: str, value: str | None) -> tuple[int, str]:
        """Set or delete a config. Return Kafka's error code and the message."""
        config = {"name": name, "config_operation": 0 if value is not None else 1, "value": value}
        row = {"resource_type": RESOURCE_BROKER, "resource_name": broker, "configs": [config]}
        done = self.node.ask("IncrementalAlterConfigs", 1, {"resources": [row], "validate_only": False})
        answer = settled(self.node, done)["responses"][0]
        return answer["error_code"], answer["error_message"] or ""

    def test_the_source_of_a_value(self) -> None:
        """If this failed, an operator could not see whether a broker overrides a config,
        or which value it falls back to."""
        name = "log.cleaner.backoff.ms"
        self.assertEqual(self.change("", name, "9000")[0], 0)
        self.assertEqual(self.change("1", name, "5000")[0], 0)
        expected = [("5000", SOURCE_BROKER), ("9000", SOURCE_CLUSTER), ("15000", SOURCE_DEFAULT)]
        self.assertEqual(sources(described(self.node, name)[name]), expected)
        self.change("1", name, None)
        self.assertEqual(sources(described(self.node, name)[name]), expected[1:])

    def test_configs_that_kafkas_tools_set(self) -> None:
        """If this failed, a script that prepares a Kafka cluster would stop at a default that Nebula has too."""
        for name, value in (
            ("log.flush.interval.messages", "1"),
            ("log.segment.delete.delay.ms", "1"),
            ("compression.zstd.level", "4"),
            ("log.preallocate", "true"),
            ("producer.id.expiration.ms", "1000"),
            ("leader.replication.throttled.rate", "9"),
        ):
            self.assertEqual(self.change("", name, value), (0, ""), name)

    def test_refusals_name_the_reason(self) -> None:
        """If this failed, an administrator would believe that a limit was changed, or not learn where to change it."""
        for broker in ("", "1"):
            for name, message in (
                ("group.min.session.timeout.ms", "from the setting group_session_min"),
                ("offsets.retention.minutes", "from the setting offsets_retention"),
                ("num.io.threads", "num.io.threads cannot be set"),
                ("log.cleaner.threads", "log.cleaner.threads cannot be set"),
                ("ssl.keystore.location", "listeners are configured at startup"),
                ("broker.id", "it is determined by the nodes' settings"),
                ("no.such", "Unknown config name: no.such"),
            ):
                code, text = self.change(broker, name, "1")
                self.assertEqual(code, errors.INVALID_REQUEST)
                self.assertIn(message, text)
                self.assertEqual(self.change(broker, name, None), (0, ""), "what is not set can be taken away")
        self.assertIn("is a cluster-wide config", self.change("1", "log.retention.ms", "1")[1])

    def test_the_cleaner_s_backoff(self) -> None:
        """If this failed, log.cleaner.backoff.ms would be taken and change nothing."""
        clock_reads: list[int] = []
        nothing: Any = SimpleNamespace(by_name={}, disk_full=False)
        clock = TurnClock([])
        clock.wall_ms = lambda: clock_reads.append(1) or 0
        rounds = CompactionRounds(300.0, lambda: self.node.cluster.state, "n1", nothing, nothing, clock)
        for value, expected in ((None, 2), ("5000", 6), ("60000", 0)):
            self.change("1", "log.cleaner.backoff.ms", value)
            clock_reads.clear()
            for _ in range(30):
                clock.advance(1)
                rounds.tick()
            self.assertEqual(len(clock_reads), expected)
