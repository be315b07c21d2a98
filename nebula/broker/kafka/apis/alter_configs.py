"""IncrementalAlterConfigs and AlterConfigs: configs of topics, of the cluster, of a broker; checked here, decided by the
controller's log, in force on every replica as soon as its node has applied the change."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, gatherResults, succeed

from nebula.broker.control.change_refusals import ConfigRefused, NotCaughtUp, UnknownTopic, judged
from nebula.broker.coordinators.consumer_groups import usual_configs
from nebula.broker.kafka.apis import kept_credentials
from nebula.broker.kafka.apis.configs import BROKERS, GROUP, TOPIC, unsupported
from nebula.broker.kafka.apis.unsettable import why_not
from nebula.broker.kafka.refusals import refusal
from nebula.cluster.access.acls import CLUSTER_NAME, Operation
from nebula.cluster.access.acls import Resource as ResourceType
from nebula.cluster.commands import EditConfigs
from nebula.cluster.config_edits import BROKER, CLUSTER, OPERATIONS, Edit, edited, validate_topic
from nebula.cluster.configs import DEFINITIONS, BadConfig, Definition
from nebula.cluster.group_configs import GROUPS, validate_defaults, validate_group
from nebula.model import NebulaError

if TYPE_CHECKING:
    from nebula.broker.kafka.broker import Caller, KafkaBroker
    from nebula.wire.bodies.admin import (
        AlterConfigsAnswer,
        AlterConfigsAnswerResponses,
        AlterConfigsRequest,
        AlterConfigsRequestConfigs,
        AlterConfigsRequestResources,
        IncrementalAlterConfigsAnswer,
        IncrementalAlterConfigsRequest,
        IncrementalAlterConfigsRequestConfigs,
        IncrementalAlterConfigsRequestResources,
    )

    ConfigResource = AlterConfigsRequestResources | IncrementalAlterConfigsRequestResources

ORDER = "nebula.do/"
"""Then comes the name of an order."""
EditPlan = Callable[[str, str], EditConfigs]
"""Makes the command for what is asked for, from the kind of a resource and its name."""


def incremental_alter_configs(
    broker: KafkaBroker, body: IncrementalAlterConfigsRequest, version: int, caller: Caller
) -> Deferred[IncrementalAlterConfigsAnswer]:
    """The call."""
    asked = [(resource, partial(_incremental, resource["configs"])) for resource in body["resources"]]
    return _alter(broker, asked, body["validate_only"], caller)


def alter_configs(
    broker: KafkaBroker, body: AlterConfigsRequest, version: int, caller: Caller
) -> Deferred[AlterConfigsAnswer]:
    """The old call: what is not named goes back to its default."""
    asked = [(resource, partial(_whole, resource["configs"])) for resource in body["resources"]]
    return _alter(broker, asked, body["validate_only"], caller)


def _alter(
    broker: KafkaBroker, asked: Sequence[tuple[ConfigResource, EditPlan]], validate_only: bool, caller: Caller
) -> Deferred[AlterConfigsAnswer]:
    """Each resource on its own, all of its changes or none."""
    times = Counter((resource["resource_type"], resource["resource_name"]) for resource, _plan in asked)
    waits = []
    for resource, plan in asked:
        twice = times[resource["resource_type"], resource["resource_name"]] > 1
        waits.append(_one(broker, resource, plan, validate_only, twice, caller))
    return gatherResults(waits).addCallback(lambda rows: {"throttle_time_ms": 0, "responses": rows})


def _one(
    broker: KafkaBroker, resource: ConfigResource, plan: EditPlan, validate_only: bool, twice: bool, caller: Caller
) -> Deferred[AlterConfigsAnswerResponses]:
    row: AlterConfigsAnswerResponses = {
        "error_code": 0, "error_message": None, "resource_type": resource["resource_type"],
        "resource_name": resource["resource_name"],
    }  # fmt: skip
    orders = [config for config in resource["configs"] if config["name"].startswith(ORDER)]
    if orders and not validate_only:
        return _ordered(broker, resource, orders[0], caller, row)
    try:
        if twice:
            raise ConfigRefused("Each resource must appear at most once.")
        _check_names(resource["configs"])
        kind, current, known = _target(broker, resource)
        edit = plan(kind, resource["resource_name"])
        after = edited({} if edit.replace else current, edit.edits, known)
        if kind == "topic":
            validate_topic(after, broker.cluster.state.cluster_configs, broker.cluster.state.level)
        elif kind == "cluster":
            validate_defaults(after)
        elif kind == "group":
            changed = [name for name in {*current, *after} if current.get(name) != after.get(name)]
            validate_group(after, changed, broker.cluster.state.cluster_configs, usual_configs(broker.settings))
        if validate_only:
            return succeed(row)
    except NebulaError as error:
        return succeed(_refused(row, error))
    done = broker.cluster.submit(edit).addCallback(judged)
    return done.addCallbacks(lambda _outcome: row, lambda failure: _refused(row, failure.value))


def _ordered(
    broker: KafkaBroker,
    resource: ConfigResource,
    order: AlterConfigsRequestConfigs,
    caller: Caller,
    row: AlterConfigsAnswerResponses,
) -> Deferred[AlterConfigsAnswerResponses]:
    """Not a config, but something that this node is to do, and that Kafka's protocol has no call for."""

    async def done() -> AlterConfigsAnswerResponses:
        try:
            if len(resource["configs"]) != 1 or resource["resource_name"] != str(broker.my_id):
                raise ConfigRefused("An order stands alone, and names the node that is asked.")
            if not broker.may(caller, Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME):
                raise ConfigRefused(broker.denied(caller, Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME))
            name, value = order["name"].removeprefix(ORDER), order["value"] or ""
            await (
                kept_credentials.put_back(broker, value)
                if name == kept_credentials.NAME
                else broker.order(name, value, caller)
            )
        except NebulaError as error:
            return _refused(row, error if isinstance(error, ConfigRefused) else ConfigRefused(str(error)))
        return row

    return Deferred.fromCoroutine(done())


def _refused(row: AlterConfigsAnswerResponses, error: BaseException) -> AlterConfigsAnswerResponses:
    if isinstance(error, BadConfig) and row["resource_type"] == BROKERS:
        error = ConfigRefused(str(error))  # what is wrong with a broker's is the request, as Kafka sees it
    return {**row, **refusal(error)}


def _check_names(configs: Sequence[AlterConfigsRequestConfigs]) -> None:
    names = Counter(config["name"] for config in configs)
    twice = sorted(name for name, times in names.items() if times > 1)
    if twice:
        raise ConfigRefused(f"Error due to duplicate config keys: {', '.join(twice)}")


def _target(broker: KafkaBroker, resource: ConfigResource) -> tuple[str, Mapping[str, str], Mapping[str, Definition]]:
    """What kind of resource it is, what is set for it now, and what may be."""
    kind, name, state = resource["resource_type"], resource["resource_name"], broker.cluster.state
    if not broker.cluster.formed:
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
        me = str(broker.my_id)
        if name != me:
            text = f"Unexpected broker id, expected {me} or empty string, but received {name}"
            raise ConfigRefused(text)
        return "broker", state.broker_configs.get(name, {}), BROKER
    if kind == GROUP:
        if not name:
            raise ConfigRefused("Default group resources are not allowed.")
        return "group", state.group_configs.get(name, {}), GROUPS
    raise ConfigRefused(unsupported(kind))


def _check_settable(configs: Sequence[AlterConfigsRequestConfigs], one_broker: bool) -> None:
    """Check that the named configs can be set there. A config may always be deleted, as in Kafka.

    :raises ConfigRefused: one of them cannot be set.
    """
    for name in [config["name"] for config in configs if OPERATIONS.index("delete") != config.get("config_operation")]:
        reason = why_not(name)
        if one_broker and name in CLUSTER and name not in BROKER:
            reason = f"{name} holds for the whole cluster: its replicas must agree (--entity-default)."
        if reason is not None:
            raise ConfigRefused(reason)


def _incremental(configs: list[IncrementalAlterConfigsRequestConfigs], kind: str, name: str) -> EditConfigs:
    edits: list[Edit] = []
    for config in configs:
        number, value = config["config_operation"], config["value"]
        if not 0 <= number < len(OPERATIONS):
            raise ConfigRefused(f"Unknown operation type {number}")
        if value is None and OPERATIONS[number] != "delete":
            raise ConfigRefused(f"Null value not supported for : {config['name']}")
        edits.append((config["name"], OPERATIONS[number], None if OPERATIONS[number] == "delete" else value))
    return EditConfigs(kind, name, tuple(edits))


def _whole(configs: list[AlterConfigsRequestConfigs], kind: str, name: str) -> EditConfigs:
    for config in configs:
        if config["value"] is None:
            raise ConfigRefused(f"Null value not supported for : {config['name']}")
    return EditConfigs(kind, name, tuple((c["name"], "set", c["value"]) for c in configs), replace=True)
