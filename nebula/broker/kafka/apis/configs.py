"""The config APIs for topics, groups, brokers and the cluster. Each config has a value, a source and documentation.

A change is validated here, committed to the controller's log, and takes effect on each node when the node applies it. A
node's own settings appear as read-only configs, under Kafka's names where these exist.

Operations that have no Kafka API also travel as configs: reports (PREFIX), orders (ORDER), and a coordinator's view of
a group (PORTRAIT). They thus use the client's authentication and ACLs, and work from machines that cannot reach the
node's HTTP port.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import MISSING, dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from nebula.broker.control.change_refusals import ConfigRefused, NotCaughtUp, UnknownTopic, result_or_raise
from nebula.broker.control.links import Addresses
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators
from nebula.broker.coordinators.group_limits import usual_configs
from nebula.broker.coordinators.transaction_coordinators import MAX_TRANSACTION_TIMEOUT_MS
from nebula.broker.kafka.auth.authorizer import Authorizer
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.operations import AdminOperations
from nebula.broker.kafka.refusals import CODES, CallRefused
from nebula.broker.kafka.rows import Rows, echoing_row
from nebula.broker.kafka.server import MAX_FRAME
from nebula.broker.settings import DEPRECATED_NAMES, SETTABLE, NodeSettings, setting_descriptions
from nebula.cluster.access.acls import Operation
from nebula.cluster.access.acls import Resource as Resource
from nebula.cluster.commands import EditConfigs
from nebula.cluster.config_edits import (
    BROKER,
    CLUSTER,
    OPERATIONS,
    Edit,
    apply_edits,
    in_force,
    pause_end_edits,
    topic_defaults,
    validate_topic,
)
from nebula.cluster.configs import DEFINITIONS, BadConfig, Definition
from nebula.cluster.group_configs import GROUPS, LETTERS_TO, cluster_name, in_effect, validate_defaults, validate_group
from nebula.cluster.groups import GroupError
from nebula.cluster.mirrors import MIRROR, PROMOTED
from nebula.cluster.schedules import following_edits, validate_schedule_configs
from nebula.cluster.tiering import validate_tiering
from nebula.cluster.topics import Topic, validate_name
from nebula.levels import FIRST
from nebula.model import NebulaError
from nebula.records.retries import RetryOwner
from nebula.wire import bodies, errors

if TYPE_CHECKING:
    ConfigResource = bodies.AlterConfigsRequestResources | bodies.IncrementalAlterConfigsRequestResources

TOPIC, BROKERS, BROKER_LOGGER, CLIENT_METRICS, GROUP = 2, 4, 8, 16, 32
"""Kafka's codes for config resource types."""
PORTRAIT = Definition(
    name="nebula.portrait",
    since=FIRST,
    type="string",
    default="",
    doc="The coordinator's view of this group, as JSON: its members and rebalances.",
)
SOURCE_TOPIC, SOURCE_BROKER, SOURCE_CLUSTER, SOURCE_STATIC, SOURCE_DEFAULT = 1, 2, 3, 4, 5
SOURCE_GROUP = 8
TYPES = {"boolean": 1, "string": 2, "int": 3, "short": 4, "long": 5, "double": 6, "list": 7, "class": 8, "password": 9}
UNSUPPORTED_RESOURCES = {
    BROKER_LOGGER: "Nebula has no configurable loggers: a node's log level is fixed at startup.",
    CLIENT_METRICS: "Nebula does not support client metrics push (KIP-714).",
}
"""Kafka's other resource types, with the reason why each is unsupported."""
PREFIX = "nebula.api/"
"""The config name prefix of reports. A path below /api follows, with its parameters."""
TOPIC_PREFIX = PREFIX + "scheduled/"
"""The reports that may also be requested as configs of a topic.
They check the permissions on their topics themselves."""
JOBS = "jobs/"
"""The prefix of the reports and orders that travel as configs of a group. They are refused with error codes."""
MAX_STRING_BYTES = 32_767
"""The maximum string size in the Kafka protocol. A longer report is split into several configs of the same name."""


class KafkaName(NamedTuple):
    """Kafka's name for a setting."""

    kafka: str
    type: str
    factor: float = 0
    """The factor from seconds to Kafka's unit; 0 if the setting is not a duration."""


MS, MINUTES = 1000, 1 / 60
NAMES = {
    "auto_create": KafkaName("auto.create.topics.enable", "boolean"),
    "super_users": KafkaName("super.users", "string"),
    "rack": KafkaName("broker.rack", "string"),
    "data_dir": KafkaName("log.dirs", "string"),
    "partitions": KafkaName("num.partitions", "int"),
    "offsets_partitions": KafkaName("offsets.topic.num.partitions", "int"),
    "group_initial_delay": KafkaName("group.initial.rebalance.delay.ms", "int", MS),
    "group_session_min": KafkaName("group.min.session.timeout.ms", "int", MS),
    "group_session_max": KafkaName("group.max.session.timeout.ms", "int", MS),
    "group_max_size": KafkaName("group.max.size", "int"),
    "group_consumer_session": KafkaName("group.consumer.session.timeout.ms", "int", MS),
    "group_consumer_heartbeat": KafkaName("group.consumer.heartbeat.interval.ms", "int", MS),
    "offset_metadata_max": KafkaName("offset.metadata.max.bytes", "int"),
    "offsets_retention": KafkaName("offsets.retention.minutes", "int", MINUTES),
    "offsets_retention_check": KafkaName("offsets.retention.check.interval.ms", "long", MS),
    "client_idle": KafkaName("connections.max.idle.ms", "long", MS),
    "max_connections": KafkaName("max.connections", "int"),
    "max_connections_per_ip": KafkaName("max.connections.per.ip", "int"),
    "retention_check": KafkaName("log.retention.check.interval.ms", "long", MS),
}
"""Kafka's names for settings. The others are listed as ``nebula.`` plus their own name."""
SECRET_WORDS = ("password", "secret", "token", "join")
"""A setting with one of these in its name is shown without its value."""
ADDRESS_SETTINGS = ("host", "port", "listen_clients")


class StaticConfig(NamedTuple):
    """One config of a node that only a restart changes; `definition.default` is empty if it has none."""

    definition: Definition
    value: str
    given: bool
    """Whether the config was set by a flag, a variable or the file, even to its default."""


ORDER = "nebula.do/"
"""The config name prefix of orders. The order's name follows."""
_DERIVED_PREFIXES = (
    "broker.id",
    "node.id",
    "process.roles",
    "log.dir",
    "default.replication",
    "offsets.topic.",
    "delete.topic.",
    "socket.",
)
REASONS = (
    (_DERIVED_PREFIXES, "it is determined by the nodes' settings"),
    (("listener", "advertised.", "ssl.", "sasl."), "listeners are configured at startup"),
    (("log.cleaner.",), "compaction has no configurable buffers or threads"),
    (("num.", "background."), "a node uses one thread for everything except disk I/O"),
    (("max.connection.",), "use the IP quota connection_creation_rate to limit the connection rate"),
    (("remote.", "log.local."), "tiered storage is set with --tier, and local retention with topic configs"),
    (("metric.",), "metrics are scraped over HTTP"),
)
"""Prefixes of Kafka's config names, with the reason why they cannot be set. The first match applies."""
RESOURCES = (TOPIC, BROKERS, BROKER_LOGGER, CLIENT_METRICS, GROUP)


@dataclass(eq=False, repr=False)
class ConfigApi:
    """Handles the config APIs, including reports and orders."""

    cluster: ClusterView
    authorizer: Authorizer
    groups: Coordinators
    listeners: Addresses
    settings: NodeSettings
    operations: AdminOperations
    wall_ms: Callable[[], int]

    DESCRIBED = Rows(
        "resources",
        "results",
        "resource_type",
        "resource_name",
        refuse=echoing_row("resource_type", "resource_name", configs=[]),
        in_slices=10,
    )
    ALTERED = Rows("resources", "responses", "resource_type", "resource_name")

    async def describe_configs(self, body: bodies.DescribeConfigsRequest, version: int, caller: Caller) -> Any:
        """Handle DescribeConfigs. A resource that is named twice appears twice in the response, as in Kafka."""

        async def describe(wanted: bodies.DescribeConfigsRequestResources) -> bodies.DescribeConfigsResponseResults:
            kind, keys = wanted["resource_type"], dict.fromkeys(wanted["configuration_keys"] or ())
            configs = [
                row for row in self._configs(kind, wanted["resource_name"], keys) if not keys or row["name"] in keys
            ]
            for config in configs:
                if not body.get("include_synonyms"):
                    config["synonyms"] = []
                if not body.get("include_documentation"):
                    config["documentation"] = None
            if kind in (BROKERS, TOPIC):
                prefix = PREFIX if kind == BROKERS else TOPIC_PREFIX
                configs += await self._reports([key for key in keys if key.startswith(prefix)], caller)
            elif kind == GROUP:
                configs += await self._reports([key for key in keys if key.startswith(PREFIX + JOBS)], caller)
            return {"configs": configs}

        return await self.DESCRIBED.each(body, describe)

    def _configs(self, kind: int, name: str, keys: Collection[str]) -> Iterable[bodies.DescribeConfigsResponseConfigs]:
        """All configs of a resource. `keys`: those that are asked for; none for all.

        :raises NebulaError: there is no such resource.
        """
        if kind == TOPIC:
            validate_name(name)
            topic = self.cluster.topic(name)
            if topic is None:
                raise UnknownTopic(f"unknown topic {name}")
            return topic_configs(topic.own, self.cluster.state.cluster_configs)
        if kind == BROKERS:
            self._check_broker_id(name)
            return self._broker_configs(name)
        if kind != GROUP:
            raise _unsupported_error(kind)
        try:
            return self._group_configs(name) + (self._portrait(name) if not keys or PORTRAIT.name in keys else [])
        except GroupError as refused:
            if keys:
                raise CallRefused(refused.kafka_code, "send this request to the group's coordinator") from None
            return self._group_configs(name)

    def _check_broker_id(self, name: str) -> None:
        """:raises ConfigRefused: `name` is the ID of another broker."""
        if name not in ("", str(self.cluster.my_id)):
            raise ConfigRefused(
                f"Unexpected broker id, expected {self.cluster.my_id} or empty string, but received {name}"
            )

    def _group_configs(self, name: str) -> list[bodies.DescribeConfigsResponseConfigs]:
        """A group's configs, including defaults. The group need not exist."""
        cluster, own_configs = self.cluster.state.cluster_configs, self.cluster.state.group_configs.get(name, {})
        effective, node_defaults, rows = in_effect(own_configs, cluster), usual_configs(self.settings), []
        for key, definition in sorted(GROUPS.items()):
            chain = [_synonym(key, effective[key], SOURCE_GROUP)] if key in own_configs else []
            if key in (inherited := in_effect({}, cluster)):
                chain.append(_synonym(cluster_name(key), inherited[key], SOURCE_CLUSTER))
            rows.append(
                _row(definition, [*chain, _synonym(key, node_defaults.get(key, definition.default), SOURCE_DEFAULT)])
            )
        return rows

    def _portrait(self, name: str) -> list[bodies.DescribeConfigsResponseConfigs]:
        """The coordinator's description of a group, as a config row.

        :raises GroupError: another node coordinates the group.
        """
        description = self.groups.portrait(name)
        synonym = _synonym(PORTRAIT.name, json.dumps(description), SOURCE_DEFAULT)
        return [_row(PORTRAIT, [synonym], read_only=True)] if description else []

    def _broker_configs(self, name: str) -> Iterable[bodies.DescribeConfigsResponseConfigs]:
        """A broker's dynamic configs (cluster-wide or its own), then its static ones. With an empty name, only the
        cluster-wide ones.
        """
        state = self.cluster.state
        cluster = state.cluster_configs
        if not name:
            return [
                _row(CLUSTER[key], [_synonym(key, value, SOURCE_CLUSTER)]) for key, value in sorted(cluster.items())
            ]
        own_configs = state.broker_configs.get(name, {})
        rows = []
        for definition in CLUSTER.values():
            key = definition.name
            chain = [_synonym(key, own_configs[key], SOURCE_BROKER)] if key in own_configs else []
            chain += [_synonym(key, cluster[key], SOURCE_CLUSTER)] if key in cluster else []
            rows.append(_row(definition, [*chain, _synonym(key, definition.default, SOURCE_DEFAULT)]))
        rows += [_static_row(static) for static in self.static_configs()]
        return sorted(rows, key=lambda row: row["name"])

    async def _reports(self, keys: Iterable[str], caller: Caller) -> list[bodies.DescribeConfigsResponseConfigs]:
        """Build the reports among the requested configs.
        An unknown or malformed path yields its error message instead."""
        rows: list[bodies.DescribeConfigsResponseConfigs] = []
        for key in keys:
            try:
                report = await self.operations.report(key.removeprefix(PREFIX), caller)
            except NebulaError as error:
                if key.startswith(PREFIX + JOBS) and isinstance(error, (CallRefused, *CODES)):
                    raise
                report = {"error": {"code": error.code, "text": str(error)}}
            text = json.dumps(report)  # all of it ASCII
            rows += [
                {
                    "name": key,
                    "value": text[at : at + MAX_STRING_BYTES],
                    "read_only": True,
                    "is_sensitive": False,
                    "is_default": False,
                    "config_source": SOURCE_DEFAULT,
                    "synonyms": [],
                    "config_type": TYPES["string"],
                    "documentation": None,
                }
                for at in range(0, len(text), MAX_STRING_BYTES)
            ]
        return rows

    def static_configs(self) -> Iterator[StaticConfig]:
        """Yield every setting, and the Kafka configs derived from them."""
        settings = self.settings
        for setting in SETTABLE:
            value = getattr(settings, setting.name)
            name = NAMES.get(setting.name) or KafkaName(
                "nebula." + setting.name.replace("_", "."), _config_type(setting.name, value)
            )
            default = _format_value(setting.default, name) if setting.default is not MISSING else ""
            # Settings that a test has made directly do not say which were given.
            given = setting.name in settings.given if settings.given else value != setting.default
            doc = f"{setting_descriptions()[setting.name]} Set at startup."
            yield StaticConfig(_definition(name.kafka, name.type, default, doc), _format_value(value, name), given)
            if setting.name in DEPRECATED_NAMES and setting.name not in NAMES:
                former = "nebula." + DEPRECATED_NAMES[setting.name].replace("_", ".")
                yield StaticConfig(
                    _definition(former, name.type, default, f"Deprecated name of {name.kafka}."),
                    _format_value(value, name),
                    given,
                )
        for known, kind, value, given in self._derived_configs():
            yield StaticConfig(_definition(known, kind, ""), value, given)

    def _derived_configs(self) -> Iterator[tuple[str, str, str, bool]]:
        """Kafka settings whose values are fixed in Nebula or derived from other settings."""
        settings, me = self.settings, str(self.cluster.my_id)
        nodes = len(self.cluster.state.nodes)
        has_address = not settings.given.isdisjoint(ADDRESS_SETTINGS)
        yield "broker.id", "int", me, True
        yield "node.id", "int", me, True
        yield "process.roles", "list", "broker,controller", False
        yield "log.dir", "string", settings.data_dir, "data_dir" in settings.given
        yield "listeners", "list", ",".join(self.listeners.listening_at), has_address
        yield (
            "advertised.listeners",
            "list",
            ",".join(self.listeners.advertised_as),
            has_address or "advertise" in settings.given,
        )
        yield "default.replication.factor", "int", str(min(3, max(1, nodes))), False
        yield "offsets.topic.replication.factor", "short", str(min(3, max(1, nodes))), False
        yield "delete.topic.enable", "boolean", "true", False
        yield "socket.request.max.bytes", "int", str(MAX_FRAME), False
        yield "num.network.threads", "int", "1", False
        yield "transaction.max.timeout.ms", "int", str(MAX_TRANSACTION_TIMEOUT_MS), False
        retention_ms = int(in_force(CLUSTER["log.retention.ms"], self.cluster.state.cluster_configs))
        hours = -1 if retention_ms < 0 else min(-(-retention_ms // 3_600_000), (1 << 31) - 1)
        yield "log.retention.hours", "int", str(hours), False

    async def incremental_alter_configs(
        self, body: bodies.IncrementalAlterConfigsRequest, version: int, caller: Caller
    ) -> Any:
        return await self._alter(body, _incremental_edit, caller)

    async def alter_configs(self, body: bodies.AlterConfigsRequest, version: int, caller: Caller) -> Any:
        """Handle the legacy AlterConfigs: configs that are not named are reset to their defaults."""
        return await self._alter(body, _replacement, caller)

    async def _alter(self, body: Any, plan: Callable[[Any, str, str], EditConfigs], caller: Caller) -> Any:
        """Alter the resources of a request. All changes of one resource are applied, or none.

        :param plan: builds the command from a resource's configs, kind and name.
        """
        times = Counter((row["resource_type"], row["resource_name"]) for row in body["resources"])

        async def alter(resource: ConfigResource) -> dict[str, str] | None:
            if not body["validate_only"] and any(config["name"].startswith(ORDER) for config in resource["configs"]):
                return await self._execute_order(resource, caller)
            if times[resource["resource_type"], resource["resource_name"]] > 1:
                raise ConfigRefused("Each resource must appear at most once.")
            try:
                edits = self._validated_commands(resource, plan, caller)
                for edit in () if body["validate_only"] else edits:
                    result_or_raise(await self.cluster.submit(edit))
            except BadConfig as bad:  # Kafka reports an invalid broker config as an invalid request
                raise ConfigRefused(str(bad)) if resource["resource_type"] == BROKERS else bad from None
            return None

        return await self.ALTERED.each(body, alter)

    def _validated_commands(
        self, resource: ConfigResource, plan: Callable[[Any, str, str], EditConfigs], caller: Caller
    ) -> list[EditConfigs]:
        """Build the commands that alter a resource.

        :raises NebulaError: the new configs are invalid, or the caller may not set them.
        """
        _check_names(resource["configs"])
        (kind, current, known), state = self._target(resource), self.cluster.state
        edit = plan(resource["configs"], kind, resource["resource_name"])
        after = apply_edits({} if edit.replace else current, edit.edits, known)
        if kind == "topic":
            check_mirror_unchanged(current, after)
            if RetryOwner.of(edit.name, after) not in (None, state.topics.topics[edit.name].retries):
                for operation in (Operation.READ, Operation.WRITE, Operation.DELETE):  # the group's users get these
                    self.authorizer.require(caller, operation, Resource.TOPIC, edit.name)
            _check_mirror_compaction(state.topics.topics[edit.name], {**state.topics.defaults, **after})
            if state.topics.topics[edit.name].holds_schedules:
                validate_schedule_configs(edit.name, after)
            validate_topic(after, state.cluster_configs, state.level, current)
            in_force = {**state.topics.defaults, **after}
            validate_tiering(edit.name, current, in_force, state.level, bool(self.settings.tier))
            schedules = state.topics.schedules_of(edit.name)
            if schedules is not None and (following := following_edits(schedules, current, after)):
                return [edit, EditConfigs("topic", schedules.name, following)]
        elif kind == "cluster":
            validate_defaults(after)
            defaults = topic_defaults(after)
            for topic in state.topics.topics.values():
                if MIRROR in topic.own:
                    _check_mirror_compaction(topic, {**defaults, **topic.own})
        elif kind == "group":
            changed = [name for name in {*current, *after} if current.get(name) != after.get(name)]
            validate_group(after, changed, state.cluster_configs, usual_configs(self.settings))
            if LETTERS_TO.name in changed and after.get(LETTERS_TO.name):
                # The group's members decide what is written to that topic.
                self.authorizer.require(caller, Operation.WRITE, Resource.TOPIC, after[LETTERS_TO.name])
            edits = (*edit.edits, *pause_end_edits(current, after, self.wall_ms()))
            return [EditConfigs(kind, edit.name, edits, replace=edit.replace)]
        return [edit]

    async def _execute_order(self, resource: ConfigResource, caller: Caller) -> dict[str, str] | None:
        """Execute an order that was sent as a config change. :raises ConfigRefused: it cannot be executed."""
        order, *others = resource["configs"]
        name, value = order["name"].removeprefix(ORDER), order["value"] or ""
        if not others and resource["resource_type"] == GROUP and name.startswith(JOBS):
            result = await self.operations.order(name, value, caller)
            return result and {"error_message": json.dumps(result.value)}
        if others or resource["resource_name"] != str(self.cluster.my_id):
            raise ConfigRefused(
                "An administrative operation must be the only change in its request, and must name the node that "
                "receives it."
            )
        try:
            await self.operations.order(name, value, caller)
        except NebulaError as error:
            raise ConfigRefused(str(error)) from error
        return None

    def _target(self, resource: ConfigResource) -> tuple[str, Mapping[str, str], Mapping[str, Definition]]:
        """Return the resource's kind, its current configs, and the definitions of the allowed ones."""
        kind, name, state = resource["resource_type"], resource["resource_name"], self.cluster.state
        if not self.cluster.formed:
            raise NotCaughtUp("the cluster is not formed yet")
        if kind == TOPIC:
            if not name:
                raise ConfigRefused("Default topic resources are not allowed.")
            if name not in state.topics.topics:
                raise UnknownTopic(f"The topic '{name}' does not exist.")
            return "topic", state.topics.topics[name].own, DEFINITIONS
        if kind == BROKERS:
            _check_settable(resource["configs"], bool(name))
            if not name:
                return "cluster", state.cluster_configs, CLUSTER
            self._check_broker_id(name)
            return "broker", state.broker_configs.get(name, {}), BROKER
        if kind == GROUP:
            if not name:
                raise ConfigRefused("Default group resources are not allowed.")
            return "group", state.group_configs.get(name, {}), GROUPS
        raise _unsupported_error(kind)

    def list_config_resources(
        self, body: bodies.ListConfigResourcesRequest, version: int, caller: Caller
    ) -> bodies.ListConfigResourcesResponse:
        """Handle ListConfigResources (KIP-1142).
        Version 0 lists client metrics subscriptions, of which there are none."""
        kinds = body.get("resource_types") or (RESOURCES if version else (CLIENT_METRICS,))
        if any(kind not in RESOURCES for kind in kinds):
            return {"error_code": errors.UNSUPPORTED_VERSION, "config_resources": []}
        state = self.cluster.state
        names: list[tuple[int, str]] = []
        if TOPIC in kinds:
            names += [(TOPIC, name) for name in sorted(state.topics.topics)]
        if BROKERS in kinds:
            names += [(BROKERS, str(info.node_id)) for info in state.nodes.values()]
        if GROUP in kinds:
            names += [(GROUP, name) for name in sorted(state.group_configs)]
        rows: list[bodies.ListConfigResourcesResponseConfigResources] = [
            {"resource_name": name, "resource_type": kind} for kind, name in names
        ]
        return {"error_code": 0, "config_resources": rows}


def check_mirror_unchanged(before: Mapping[str, str], after: Mapping[str, str]) -> None:
    """:raises BadConfig: a client sets or removes the config that belongs to `nebula mirror`."""
    if before.get(MIRROR) != after.get(MIRROR):
        raise BadConfig(f"{MIRROR} is read-only. Use `nebula mirror create` and `nebula mirror promote`.")


def _check_mirror_compaction(topic: Topic, after: Mapping[str, str]) -> None:
    """:raises BadConfig: these configs, which include the cluster's defaults,
    enable compaction for a mirrored topic."""
    was_compacted, is_compacted = ("compact" in each.get("cleanup.policy", "") for each in (topic.configs, after))
    if MIRROR in after and is_compacted and not was_compacted:
        raise BadConfig(
            f"Compaction would delete records of {topic.name} that the mirror's source has. "
            "Set cleanup.policy there, or promote the mirror first."
        )


def _unsupported_error(kind: int) -> ConfigRefused:
    return ConfigRefused(f"Unsupported resource type: {kind}. {UNSUPPORTED_RESOURCES.get(kind, '')}".strip())


def _row(
    definition: Definition, chain: list[bodies.DescribeConfigsResponseSynonyms], read_only: bool = False
) -> bodies.DescribeConfigsResponseConfigs:
    """Build a config's row from its synonyms, of which the first has the effective value."""
    return {
        "name": definition.name,
        "value": chain[0]["value"],
        "read_only": read_only,
        "is_sensitive": False,
        "is_default": chain[0]["source"] == SOURCE_DEFAULT,
        "config_source": chain[0]["source"],
        "synonyms": chain,
        "config_type": TYPES[definition.type],
        "documentation": definition.doc,
    }


def _synonym(name: str, value: str, source: int) -> bodies.DescribeConfigsResponseSynonyms:
    return {"name": name, "value": value, "source": source}


def topic_configs(
    own: Mapping[str, str], cluster: Mapping[str, str]
) -> Iterable[bodies.DescribeConfigsResponseConfigs]:
    """All configs of a topic: its own, the cluster's default, the built-in one."""
    for name, definition in sorted(DEFINITIONS.items()):
        broker_name = definition.broker or name
        chain = [_synonym(name, own[name], SOURCE_TOPIC)] if name in own else []
        if broker_name in cluster:
            chain.append(_synonym(broker_name, cluster[broker_name], SOURCE_CLUSTER))
        chain.append(_synonym(broker_name, definition.default, SOURCE_DEFAULT))
        yield _row(definition, chain, read_only=name in (MIRROR, PROMOTED))


def _static_row(static: StaticConfig) -> bodies.DescribeConfigsResponseConfigs:
    """The row of a static setting: its value at startup, and its default if it has one."""
    definition, value, given = static
    chain = [_synonym(definition.name, value, SOURCE_STATIC if given else SOURCE_DEFAULT)]
    if given and definition.default:
        chain.append(_synonym(definition.name, definition.default, SOURCE_DEFAULT))
    row = _row(definition, chain, read_only=True)
    if definition.type == "password":
        return {
            **row,
            "value": None,
            "is_sensitive": True,
            "synonyms": [{**synonym, "value": None} for synonym in chain],
        }
    return row


def _definition(name: str, kind: str, default: str, doc: str = "Derived from the node's other settings.") -> Definition:
    return Definition(name=name, type=kind, default=default, doc=doc, since=FIRST)


def _config_type(name: str, value: Any) -> str:
    if any(word in name for word in SECRET_WORDS):
        return "password"
    kinds: dict[type, str] = {bool: "boolean", int: "int", float: "double"}
    return kinds.get(type(value), "string")


def _format_value(value: Any, name: KafkaName) -> str:
    if name.factor:
        return str(round(value * name.factor))
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, Mapping):
        return ",".join(f"{node}:{':'.join(map(str, address))}" for node, address in value.items())
    return " ".join(value) if isinstance(value, tuple) else str(value)


def _check_names(configs: Sequence[bodies.AlterConfigsRequestConfigs]) -> None:
    names = Counter(config["name"] for config in configs)
    duplicates = sorted(name for name, times in names.items() if times > 1)
    if duplicates:
        raise ConfigRefused(f"Error due to duplicate config keys: {', '.join(duplicates)}")


def _check_settable(configs: Sequence[bodies.AlterConfigsRequestConfigs], one_broker: bool) -> None:
    """Check that the named configs can be set for the cluster or for one broker.
    A config may always be deleted, as in Kafka.

    :raises ConfigRefused: one of them cannot be set.
    """
    for name in [config["name"] for config in configs if OPERATIONS.index("delete") != config.get("config_operation")]:
        reason = why_not(name)
        if one_broker and name in CLUSTER and name not in BROKER:
            reason = (
                f"{name} is a cluster-wide config, because all replicas must use the same value. "
                "Set it with --entity-default."
            )
        if reason is not None:
            raise ConfigRefused(reason)


def _incremental_edit(configs: list[bodies.IncrementalAlterConfigsRequestConfigs], kind: str, name: str) -> EditConfigs:
    edits: list[Edit] = []
    for config in configs:
        number, value = config["config_operation"], config["value"]
        if not 0 <= number < len(OPERATIONS):
            raise ConfigRefused(f"Unknown operation type {number}")
        if value is None and OPERATIONS[number] != "delete":
            raise ConfigRefused(f"Null value not supported for : {config['name']}")
        edits.append((config["name"], OPERATIONS[number], None if OPERATIONS[number] == "delete" else value))
    return EditConfigs(kind, name, tuple(edits))


def _replacement(configs: list[bodies.AlterConfigsRequestConfigs], kind: str, name: str) -> EditConfigs:
    for config in configs:
        if config["value"] is None:
            raise ConfigRefused(f"Null value not supported for : {config['name']}")
    return EditConfigs(kind, name, tuple((config["name"], "set", config["value"]) for config in configs), replace=True)


def why_not(name: str) -> str | None:
    """Why a config cannot be changed at run time; None if it can, or if the name is unknown."""
    if name in CLUSTER:
        return None
    for setting, known in NAMES.items():
        if known.kafka == name:
            return (
                f"{name} cannot be changed while the broker is running: "
                f"it is read at startup, from the setting {setting}."
            )
    reason = next((reason for prefixes, reason in REASONS if name.startswith(prefixes)), None)
    return f"{name} cannot be set: {reason}." if reason is not None else None
