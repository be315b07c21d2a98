"""The config APIs for topics, groups, brokers and the cluster. Each config has a value, a source and documentation.

A change is validated here, committed to the controller's log, and takes effect on each node when the node applies it. A
node's own settings appear as read-only configs, under Kafka's names where these exist.

A coordinator's description of a group is also a config. So are the reports and orders of older clients
(`config_tunnel.py`).
"""

import json
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from nebula.broker.control.change_refusals import ConfigRefused, NotCaughtUp, UnknownTopic, result_or_raise
from nebula.broker.control.links import Addresses
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators
from nebula.broker.coordinators.group_limits import usual_configs
from nebula.broker.kafka.apis.administer import AdministerApi
from nebula.broker.kafka.apis.config_codes import (
    RESOURCE_BROKER,
    RESOURCE_BROKER_LOGGER,
    RESOURCE_CLIENT_METRICS,
    RESOURCE_GROUP,
    RESOURCE_TOPIC,
    RESOURCE_TYPES,
    SOURCE_BROKER,
    SOURCE_CLUSTER,
    SOURCE_DEFAULT,
    SOURCE_GROUP,
    SOURCE_STATIC,
    SOURCE_TOPIC,
    TYPES,
)
from nebula.broker.kafka.apis.config_guards import NODE_STATE, guarded_edits, knows_nebula
from nebula.broker.kafka.apis.config_tunnel import OPERATION_PREFIX, execute_operation, report_rows
from nebula.broker.kafka.apis.static_configs import StaticConfig, read_only_reason, static_configs
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.kafka.rows import Rows, echoing_row
from nebula.broker.queues.letter_topics import default_letter_topic
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.broker.settings import NodeSettings
from nebula.cluster.access.acls import Operation
from nebula.cluster.access.acls import Resource as Resource
from nebula.cluster.commands import EditConfigs
from nebula.cluster.config_edits import (
    BROKER,
    CLUSTER,
    OPERATIONS,
    Edit,
    apply_edits,
    pause_end_edits,
    topic_defaults,
    validate_topic,
)
from nebula.cluster.configs import DEFINITIONS, MIN_TOMBSTONE_MS, BadConfig, Definition
from nebula.cluster.group_configs import GROUPS, LETTERS_TO, cluster_name, in_effect, validate_defaults, validate_group
from nebula.cluster.groups import GroupError
from nebula.cluster.mirrors import MIRROR, PROMOTED
from nebula.cluster.schedules import following_edits, validate_schedule_configs
from nebula.cluster.state import ClusterState
from nebula.cluster.tiering import validate_tiering
from nebula.cluster.topics import Topic, preset_configs, validate_name
from nebula.records.letters import letter_sources
from nebula.records.retries import RetryOwner
from nebula.wire import bodies, errors

if TYPE_CHECKING:
    ConfigResource = bodies.AlterConfigsRequestResources | bodies.IncrementalAlterConfigsRequestResources

GROUP_DESCRIPTION = Definition(
    name="nebula.portrait",
    type="string",
    default="",
    doc="The coordinator's view of this group, as JSON: its members and rebalances.",
)
UNSUPPORTED_RESOURCES = {
    RESOURCE_BROKER_LOGGER: "Nebula has no configurable loggers: a node's log level is fixed at startup.",
    RESOURCE_CLIENT_METRICS: "Nebula does not support client metrics push (KIP-714).",
}
"""Kafka's other resource types, with the reason why each is unsupported."""


@dataclass(eq=False, repr=False)
class ConfigApi:
    """Handles the config APIs."""

    cluster: ClusterView
    authorizer: Authorizer
    groups: Coordinators
    listeners: Addresses
    settings: NodeSettings
    administer: AdministerApi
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
                row
                for row in self._configs(kind, wanted["resource_name"], keys, caller)
                if not keys or row["name"] in keys
            ]
            for config in configs:
                if not body.get("include_synonyms"):
                    config["synonyms"] = []
                if not body.get("include_documentation"):
                    config["documentation"] = None
            return {"configs": configs + await report_rows(self.administer, kind, keys, caller)}

        return await self.DESCRIBED.each(body, describe)

    def _configs(
        self, kind: int, name: str, keys: Collection[str], caller: Caller
    ) -> Iterable[bodies.DescribeConfigsResponseConfigs]:
        """All configs of a resource. `keys`: those that are asked for; none for all.

        :raises NebulaError: there is no such resource.
        """
        if kind == RESOURCE_TOPIC:
            validate_name(name)
            topic = self.cluster.topic(name)
            if topic is None:
                raise UnknownTopic(f"unknown topic {name}")
            return topic_configs(topic.own, preset_configs(name, topic.own), self.cluster.state, caller)
        if kind == RESOURCE_BROKER:
            self._check_broker_id(name)
            return self._broker_configs(name)
        if kind != RESOURCE_GROUP:
            raise _unsupported_error(kind)
        rows = self._group_configs(name)
        try:
            if not keys or GROUP_DESCRIPTION.name in keys:
                rows += self._group_description(name)
        except GroupError as refused:
            if keys:
                raise CallRefused(refused.kafka_code, "send this request to the group's coordinator") from None
        return rows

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
        node_defaults[LETTERS_TO.name] = default_letter_topic(name, self.cluster)
        for key, definition in sorted(GROUPS.items()):
            chain = [_synonym(key, effective[key], SOURCE_GROUP)] if key in own_configs else []
            if key in (inherited := in_effect({}, cluster)):
                chain.append(_synonym(cluster_name(key), inherited[key], SOURCE_CLUSTER))
            rows.append(
                _row(definition, [*chain, _synonym(key, node_defaults.get(key, definition.default), SOURCE_DEFAULT)])
            )
        return rows

    def _group_description(self, name: str) -> list[bodies.DescribeConfigsResponseConfigs]:
        """The coordinator's description of a group, as a config row.

        :raises GroupError: another node coordinates the group.
        """
        description = self.groups.portrait(name)
        synonym = _synonym(GROUP_DESCRIPTION.name, json.dumps(description), SOURCE_DEFAULT)
        return [_row(GROUP_DESCRIPTION, [synonym], read_only=True)] if description else []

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
            rows.append(_row(definition, [*chain, _synonym(key, _default(definition, state), SOURCE_DEFAULT)]))
        rows += [_static_row(static) for static in static_configs(self.settings, self.cluster, self.listeners)]
        return sorted(rows, key=lambda row: row["name"])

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
            is_operation = any(config["name"].startswith(OPERATION_PREFIX) for config in resource["configs"])
            if is_operation and not body["validate_only"]:
                return await execute_operation(self.administer, resource, caller)
            if times[resource["resource_type"], resource["resource_name"]] > 1:
                raise ConfigRefused("Each resource must appear at most once.")
            try:
                edits = self._validated_commands(resource, plan, caller)
                for edit in () if body["validate_only"] else edits:
                    result_or_raise(await self.cluster.submit(edit))
            except BadConfig as bad:
                if resource["resource_type"] == RESOURCE_BROKER:  # Kafka reports this as an invalid request
                    raise ConfigRefused(str(bad)) from None
                raise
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
        edit = replace(edit, edits=guarded_edits(edit, current, knows_nebula(caller)))
        after = apply_edits({} if edit.replace else current, edit.edits, known)
        if kind == "topic":
            check_mirror_unchanged(current, after)
            if RetryOwner.of(edit.name, after) not in (None, state.topics.topics[edit.name].retries):
                for operation in (Operation.READ, Operation.WRITE, Operation.DELETE):  # the group's users get these
                    self.authorizer.require(caller, operation, Resource.TOPIC, edit.name)
            unlisted = sorted({*letter_sources(current)}.difference(letter_sources(after)))
            self.authorizer.require(caller, Operation.READ, Resource.TOPIC, *unlisted)  # their copies become readable
            in_force = state.topics.in_force(edit.name, after)
            _check_mirror_compaction(state.topics.topics[edit.name], in_force)
            if state.topics.topics[edit.name].holds_schedules:
                validate_schedule_configs(edit.name, after)
            validate_topic(after, state.cluster_configs, state.level, current)
            validate_tiering(edit.name, current, in_force, bool(self.settings.tier))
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

    def _target(self, resource: ConfigResource) -> tuple[str, Mapping[str, str], Mapping[str, Definition]]:
        """Return the resource's kind, its current configs, and the definitions of the allowed ones."""
        kind, name, state = resource["resource_type"], resource["resource_name"], self.cluster.state
        if not self.cluster.formed:
            raise NotCaughtUp("the cluster is not formed yet")
        if kind == RESOURCE_TOPIC:
            if not name:
                raise ConfigRefused("Default topic resources are not allowed.")
            if name not in state.topics.topics:
                raise UnknownTopic(f"The topic '{name}' does not exist.")
            return "topic", state.topics.topics[name].own, DEFINITIONS
        if kind == RESOURCE_BROKER:
            _check_settable(resource["configs"], bool(name))
            if not name:
                return "cluster", state.cluster_configs, CLUSTER
            self._check_broker_id(name)
            return "broker", state.broker_configs.get(name, {}), BROKER
        if kind == RESOURCE_GROUP:
            if not name:
                raise ConfigRefused("Default group resources are not allowed.")
            return "group", state.group_configs.get(name, {}), GROUPS
        raise _unsupported_error(kind)

    def list_config_resources(
        self, body: bodies.ListConfigResourcesRequest, version: int, caller: Caller
    ) -> bodies.ListConfigResourcesResponse:
        """Handle ListConfigResources (KIP-1142).
        Version 0 lists client metrics subscriptions, of which there are none."""
        kinds = body.get("resource_types") or (RESOURCE_TYPES if version else (RESOURCE_CLIENT_METRICS,))
        if any(kind not in RESOURCE_TYPES for kind in kinds):
            return {"error_code": errors.UNSUPPORTED_VERSION, "config_resources": []}
        state = self.cluster.state
        names: list[tuple[int, str]] = []
        if RESOURCE_TOPIC in kinds:
            names += [(RESOURCE_TOPIC, name) for name in sorted(state.topics.topics)]
        if RESOURCE_BROKER in kinds:
            names += [(RESOURCE_BROKER, str(info.node_id)) for info in state.nodes.values()]
        if RESOURCE_GROUP in kinds:
            names += [(RESOURCE_GROUP, name) for name in sorted(state.group_configs)]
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
    own: Mapping[str, str], preset: Mapping[str, str], state: ClusterState, caller: Caller
) -> Iterable[bodies.DescribeConfigsResponseConfigs]:
    """All configs of a topic, each with its own value, its preset, the cluster's default and the built-in one."""
    for name, definition in sorted(DEFINITIONS.items()):
        if name in NODE_STATE and not knows_nebula(caller):
            continue
        broker_name = definition.broker or name
        chain = [_synonym(name, own[name], SOURCE_TOPIC)] if name in own else []
        if name not in preset and broker_name in state.cluster_configs:
            chain.append(_synonym(broker_name, state.cluster_configs[broker_name], SOURCE_CLUSTER))
        chain.append(_synonym(broker_name, preset.get(name, _default(definition, state)), SOURCE_DEFAULT))
        yield _row(definition, chain, read_only=name in (MIRROR, PROMOTED))


def _default(definition: Definition, state: ClusterState) -> str:
    """The described default. Nodes, backups and mirrors of 0.8.0 would misread that for tombstones."""
    is_too_new = definition.new_values and not state.finalized(definition.level_for(definition.default))
    return str(MIN_TOMBSTONE_MS) if is_too_new else definition.default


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
        reason = read_only_reason(name)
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
