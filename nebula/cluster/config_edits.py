"""Changes of configs: set, delete, append, subtract (KIP-339).
And the cluster-wide defaults, under the names of broker configs.

A *cluster-wide default* is what Kafka calls a dynamic default of a broker config: it holds for every topic that has no
value of its own. One broker alone cannot have other defaults: a partition has replicas on several nodes, and
they must agree.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace

from nebula.cluster.configs import (
    COMPACTION_LAGS,
    CONSUMED,
    DEFINITIONS,
    INT32_MAX,
    RESTORING,
    BadConfig,
    ConfigValue,
    Definition,
    check_level,
    find_definition,
    validate_together,
)
from nebula.cluster.group_configs import SHARE_DEFAULTS
from nebula.levels import ELEVENTH, Level
from nebula.wire.queue_restrictions import NOW, PAUSED, PAUSED_UNTIL

Edit = tuple[str, str, str | None]
"""A config's name, an operation of `OPERATIONS`, and the value; None for a deletion."""
OPERATIONS = ("set", "delete", "append", "subtract")
"""The operations of IncrementalAlterConfigs, in the order of their numbers."""

TOPIC_NAMES = {each.broker: name for name, each in DEFINITIONS.items() if each.broker}
"""For each broker config, the topic config whose default it sets."""
INHERITED = tuple(sorted(name for name, each in DEFINITIONS.items() if each.copied))
"""The configs that are copied with a topic even if it has them from a default,
such as a line in Kafka's server.properties."""

PRODUCER_EXPIRATION = Definition(
    name="producer.id.expiration.ms",
    type="int",
    default="86400000",
    low=1,
    high=INT32_MAX,
    doc="How long a partition keeps the state of an idle idempotent producer. "
    "If producer state would exceed 64 MiB on a node, the longest-idle producers expire earlier.",
)
LETTER_TOPICS = Definition(
    name="errors.deadletterqueue.auto.create.topics.enable",
    type="boolean",
    default="true",
    choices=("true", "false"),
    doc="Whether a share group's dead-letter topic is created for its first letter. Otherwise the letter waits.",
)
GRACE_PERIOD = Definition(
    name="nebula.tier.grace.ms",
    type="long",
    default="86400000",
    doc="How long the objects of tiered storage stay in the bucket after their records or their topic were deleted.",
)
CLUSTER_ALONE: dict[str, Definition] = {each.name: each for each in (PRODUCER_EXPIRATION, LETTER_TOPICS, GRACE_PERIOD)}
"""Configs that can be set for the whole cluster only and are not defaults of topic configs."""
_NO_THROTTLE = (
    "No effect; accepted because kafka-reassign-partitions sets it. "
    "A replica that is catching up has at most 4 MiB in flight, on a connection separate from votes and heartbeats."
)
CLEANER_BACKOFF = Definition(
    name="log.cleaner.backoff.ms",
    type="long",
    default="15000",
    doc="Interval between checks for logs to compact. The logs that are found are compacted without a pause. "
    "The effective value is at least about one second, and at most the interval "
    "between retention checks.",
)
BROKER: dict[str, Definition] = {
    CLEANER_BACKOFF.name: CLEANER_BACKOFF,
    **{
        name: Definition(name=name, type="long", default="9223372036854775807", doc=_NO_THROTTLE)
        for name in (
            "follower.replication.throttled.rate",
            "leader.replication.throttled.rate",
            "replica.alter.log.dirs.io.max.bytes.per.second",
        )
    },
}
"""Configs that can be set for one broker, and for all brokers that have no value of their own."""
CLUSTER: dict[str, Definition] = {
    **{each.broker: replace(each, name=each.broker) for each in DEFINITIONS.values() if each.broker},
    **{
        name: replace(DEFINITIONS[name], since=ELEVENTH, new_values="")
        for name in (CONSUMED, "nebula.retention.segments")
    },
    **CLUSTER_ALONE,
    **SHARE_DEFAULTS,
    **BROKER,
}
"""Configs that can be set for the whole cluster."""


def apply_edits(
    current: Mapping[str, str], edits: Iterable[Edit], known: Mapping[str, Definition] = DEFINITIONS
) -> dict[str, str]:
    """Return the configs after `edits`. If one edit is invalid, none is applied.

    :raises BadConfig: a name or operation is unknown, a value is not valid, or a list operation is for another type.
    """
    after = dict(current)
    for name, operation, value in edits:
        if operation == "delete":
            after.pop(name, None)
            continue
        definition = find_definition(name, known)
        if operation == "set" and value is not None:
            after[name] = definition.plain(value)
        elif operation == "append" and name == PAUSED_UNTIL and value is not None:
            after[name] = max(definition.plain(value), after.get(name, definition.default), key=int)
        elif operation in ("append", "subtract") and value is not None:
            after[name] = _edit_list(definition, after.get(name, definition.default), operation, value)
        else:
            raise BadConfig(f"Null value not supported for {name}, or unknown operation {operation}")
    return after


def pause_end_edits(before: Mapping[str, str], after: Mapping[str, str], now_ms: int) -> tuple[Edit, ...]:
    """The further edits that record when a change of a group's configs has ended its pause.
    Workers need that time, because a job's wait until then does not count against `retry_for`."""
    is_resumed = before.get(PAUSED) == "true" != after.get(PAUSED)
    is_shortened = int(after.get(PAUSED_UNTIL, 0)) < now_ms < int(before.get(PAUSED_UNTIL, 0))
    if is_resumed or is_shortened or after.get(PAUSED_UNTIL) == NOW:
        return ((PAUSED_UNTIL, "append", str(now_ms)),)
    return ()


def _edit_list(definition: Definition, current: str, operation: str, value: str) -> str:
    if definition.type != "list":
        raise BadConfig(f"Can't {operation.upper()} to key {definition.name} because its type is not LIST.")
    items, given = ([word.strip() for word in text.split(",") if word.strip()] for text in (current, value))
    if operation == "append":
        items += [word for word in given if word not in items]
    else:
        items = [word for word in items if word not in given]
    text = ",".join(items)
    return definition.plain(text) if text else text


def validate_topic(
    configs: Mapping[str, str], cluster: Mapping[str, str], level: Level, before: Mapping[str, str] | None = None
) -> None:
    """Check that a topic's configs do not contradict each other or the cluster's defaults,
    and that all its nodes know them.

    As in Kafka, a later default can contradict a topic. Such a topic must still be restored, mirrored and fenced, so
    a copy may have the contradiction, and a change of other configs may keep it.

    :param level: the cluster's finalized level.
    :param before: the topic's configs, or those that Nebula presets for a new schedule topic.
    :raises BadConfig: the configs are contradictory, or some node may not know one.
    """
    check_level(configs, level)
    is_copy = any(each.get(RESTORING) == "true" or each.get("nebula.mirror") for each in (configs, before or {}))
    if not is_copy and (before is None or any(configs.get(name) != before.get(name) for name in COMPACTION_LAGS)):
        validate_together({**topic_defaults(cluster), **configs})


def in_force(definition: Definition, configs: Mapping[str, str]) -> ConfigValue:
    """The value that `configs` has for a definition, or its default."""
    return definition.parse(configs.get(definition.name, definition.default))


def topic_defaults(cluster: Mapping[str, str]) -> dict[str, str]:
    """The cluster-wide defaults, under the names of topic configs."""
    return {TOPIC_NAMES[name]: value for name, value in cluster.items() if name in TOPIC_NAMES}
