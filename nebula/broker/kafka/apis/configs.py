"""DescribeConfigs: every config with its value, where that comes from, and what it does.

The coordinator of a group also tells what it knows of it, as the value of PORTRAIT. That also works from
another machine, where the node's HTTP pages cannot be reached.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from nebula.broker.coordinators.consumer_groups import usual_configs
from nebula.broker.kafka.apis.reports import PREFIX, reports
from nebula.broker.kafka.apis.static_configs import Static, static_configs
from nebula.broker.kafka.refusals import code_of
from nebula.cluster.config_edits import BROKER_NAMES, CLUSTER
from nebula.cluster.configs import DEFINITIONS, Definition
from nebula.cluster.group_configs import GROUPS, cluster_name, in_effect
from nebula.cluster.groups import GroupError
from nebula.cluster.topics import BadTopicName, validate_name
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.broker.kafka.broker import Caller, KafkaBroker
    from nebula.wire.bodies.admin import (
        DescribeConfigsAnswer,
        DescribeConfigsAnswerConfigs,
        DescribeConfigsAnswerResults,
        DescribeConfigsAnswerSynonyms,
        DescribeConfigsRequest,
        DescribeConfigsRequestResources,
    )

TOPIC, BROKERS, GROUP = 2, 4, 32
"""Kafka's numbers of resource types. Others (loggers, client metrics) have no configs here."""
PORTRAIT = Definition(
    name="nebula.portrait",
    type="string",
    default="",
    doc="What the coordinator knows of this group, as JSON: members and rebalances.",
)
SOURCE_TOPIC, SOURCE_BROKER, SOURCE_CLUSTER, SOURCE_STATIC, SOURCE_DEFAULT = 1, 2, 3, 4, 5
SOURCE_GROUP = 8
TYPES = {"boolean": 1, "string": 2, "int": 3, "short": 4, "long": 5, "double": 6, "list": 7, "class": 8, "password": 9}
NOT_BUILT = {
    8: "Nebula has no loggers to set: a node's log has the level that it was started with.",
    16: "Nebula takes no metrics from clients (KIP-714).",
}
"""Kafka's other resource types."""


def unsupported(kind: int) -> str:
    """What people are told who ask for configs of another resource type."""
    return f"Unsupported resource type: {kind}. {NOT_BUILT.get(kind, '')}".strip()


def describe_configs(
    broker: KafkaBroker, body: DescribeConfigsRequest, version: int, caller: Caller
) -> DescribeConfigsAnswer | Deferred[DescribeConfigsAnswer]:
    """The call. A resource that is named twice is answered twice, as in Kafka."""
    results = [_resource(broker, wanted) for wanted in body["resources"]]
    for config in (config for result in results for config in result["configs"]):
        if not body.get("include_synonyms"):
            config["synonyms"] = []
        if not body.get("include_documentation"):
            config["documentation"] = None
    answer: DescribeConfigsAnswer = {"throttle_time_ms": 0, "results": results}
    if any(key.startswith(PREFIX) for wanted in body["resources"] for key in wanted["configuration_keys"] or ()):
        return Deferred.fromCoroutine(_with_reports(broker, body, answer, caller))
    return answer


async def _with_reports(
    broker: KafkaBroker, body: DescribeConfigsRequest, answer: DescribeConfigsAnswer, caller: Caller
) -> DescribeConfigsAnswer:
    for wanted, result in zip(body["resources"], answer["results"], strict=True):
        if wanted["resource_type"] == BROKERS and not result["error_code"]:
            keys = [key for key in wanted["configuration_keys"] or () if key.startswith(PREFIX)]
            result["configs"] = [*result["configs"], *await reports(broker, keys, caller)]
    return answer


def _resource(broker: KafkaBroker, wanted: DescribeConfigsRequestResources) -> DescribeConfigsAnswerResults:
    kind, name, keys = wanted["resource_type"], wanted["resource_name"], wanted["configuration_keys"] or None
    row: DescribeConfigsAnswerResults = {
        "error_code": 0, "error_message": None, "resource_type": kind, "resource_name": name, "configs": [],
    }  # fmt: skip
    if kind == TOPIC:
        try:
            validate_name(name)
        except BadTopicName as bad:
            return {**row, "error_code": errors.INVALID_TOPIC_EXCEPTION, "error_message": str(bad)}
        topic = broker.cluster.topic(name)
        if topic is None:
            return {**row, "error_code": errors.UNKNOWN_TOPIC_OR_PARTITION, "error_message": f"no topic {name}"}
        configs = topic_configs(topic.own, broker.cluster.state.cluster_configs)
    elif kind == BROKERS:
        me = str(broker.my_id)
        if name not in ("", me):
            text = f"Unexpected broker id, expected {me} or empty string, but received {name}"
            return {**row, "error_code": errors.INVALID_REQUEST, "error_message": text}
        configs = _broker_configs(broker, name)
    elif kind == GROUP:
        try:
            configs = _group_configs(broker, name) + (
                _portrait(broker, name) if keys is None or PORTRAIT.name in keys else []
            )
        except GroupError as refused:
            if keys is not None:
                return {**row, "error_code": code_of(refused), "error_message": "ask the group's coordinator"}
            configs = _group_configs(broker, name)
    else:
        return {**row, "error_code": errors.INVALID_REQUEST, "error_message": unsupported(kind)}
    return {**row, "configs": [c for c in configs if keys is None or c["name"] in keys]}


def _row(
    definition: Definition, chain: list[DescribeConfigsAnswerSynonyms], read_only: bool = False
) -> DescribeConfigsAnswerConfigs:
    """A config by its chain of synonyms: the first is the value in force."""
    return {
        "name": definition.name, "value": chain[0]["value"], "read_only": read_only, "is_sensitive": False,
        "is_default": chain[0]["source"] == SOURCE_DEFAULT, "config_source": chain[0]["source"], "synonyms": chain,
        "config_type": TYPES[definition.type], "documentation": definition.doc,
    }  # fmt: skip


def _link(name: str, value: str, source: int) -> DescribeConfigsAnswerSynonyms:
    return {"name": name, "value": value, "source": source}


def topic_configs(own: Mapping[str, str], cluster: Mapping[str, str]) -> Iterable[DescribeConfigsAnswerConfigs]:
    """All configs of a topic: its own, the cluster's default, the built-in one."""
    for name, definition in sorted(DEFINITIONS.items()):
        broker_name = BROKER_NAMES.get(name, name)
        chain = [_link(name, own[name], SOURCE_TOPIC)] if name in own else []
        if broker_name in cluster:
            chain.append(_link(broker_name, cluster[broker_name], SOURCE_CLUSTER))
        chain.append(_link(broker_name, definition.default, SOURCE_DEFAULT))
        yield _row(definition, chain)


def _group_configs(broker: KafkaBroker, name: str) -> list[DescribeConfigsAnswerConfigs]:
    """What is set for a group, and the defaults. The group need not exist."""
    cluster, mine = broker.cluster.state.cluster_configs, broker.cluster.state.group_configs.get(name, {})
    effective, usual, rows = in_effect(mine, cluster), usual_configs(broker.settings), []
    for key, definition in sorted(GROUPS.items()):
        chain = [_link(key, effective[key], SOURCE_GROUP)] if key in mine else []
        if key in (inherited := in_effect({}, cluster)):
            chain.append(_link(cluster_name(key), inherited[key], SOURCE_CLUSTER))
        rows.append(_row(definition, [*chain, _link(key, usual.get(key, definition.default), SOURCE_DEFAULT)]))
    return rows


def _portrait(broker: KafkaBroker, name: str) -> list[DescribeConfigsAnswerConfigs]:
    """:raises GroupError: another node coordinates the group."""
    told = broker.groups.portrait(name)
    link = _link(PORTRAIT.name, json.dumps(told), SOURCE_DEFAULT)
    return [_row(PORTRAIT, [link], read_only=True)] if told else []


def _broker_configs(broker: KafkaBroker, name: str) -> Iterable[DescribeConfigsAnswerConfigs]:
    """A broker's: what can be set for the cluster or the broker, then what it was started with. No name: only what was
    set for the whole cluster."""
    state = broker.cluster.state
    cluster = state.cluster_configs
    if not name:
        return [_row(CLUSTER[key], [_link(key, value, SOURCE_CLUSTER)]) for key, value in sorted(cluster.items())]
    mine = state.broker_configs.get(name, {})
    rows = []
    for definition in CLUSTER.values():
        key = definition.name
        chain = [_link(key, mine[key], SOURCE_BROKER)] if key in mine else []
        chain += [_link(key, cluster[key], SOURCE_CLUSTER)] if key in cluster else []
        rows.append(_row(definition, [*chain, _link(key, definition.default, SOURCE_DEFAULT)]))
    rows += [_static_row(static) for static in static_configs(broker)]
    return sorted(rows, key=lambda row: row["name"])


def _static_row(static: Static) -> DescribeConfigsAnswerConfigs:
    """What the node was told at its start, and the default if there is one."""
    definition, value, given = static
    chain = [_link(definition.name, value, SOURCE_STATIC if given else SOURCE_DEFAULT)]
    if given and definition.default:
        chain.append(_link(definition.name, definition.default, SOURCE_DEFAULT))
    row = _row(definition, chain, read_only=True)
    if definition.type == "password":
        return {**row, "value": None, "is_sensitive": True, "synonyms": [{**link, "value": None} for link in chain]}
    return row
