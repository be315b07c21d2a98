"""Finds out beforehand whether a change of a topic deletes records, or separates the records of a key."""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, cast

from nebula.cluster.config_deletions import Configs
from nebula.cluster.config_edits import topic_defaults
from nebula.cluster.configs import (
    CONSUMED,
    DEFINITIONS,
    described_values,
    effective_config,
    restored,
)
from nebula.cluster.retention_words import describe_retention
from nebula.cluster.topics import preset_configs
from nebula.errors.client import ClientError, NotAuthorised
from nebula.operations.core_calls import run_with_core
from nebula.operations.feedback import Feedback

if TYPE_CHECKING:
    from nebula.broker.admin.responses.topics import RetentionStatus
    from nebula.client import Config, NebulaClient

STATUS_TIMEOUT_S = 4.0
CLUSTER_SOURCE = 3
"""The config source `DYNAMIC_DEFAULT_BROKER_CONFIG` of DescribeConfigs."""
SAMPLED_RECORDS, SAMPLE_TIMEOUT_S = 100, 10.0
"""The newest records of each partition that are examined for keys, and how long each may take."""


class ConfigChange(NamedTuple):
    before: Configs
    after: Configs
    warning: str | None
    """A warning about the records that the change deletes, now or when there are some."""


def plan_config_change(
    client: NebulaClient, topic: str, described: Mapping[str, Config], changes: Mapping[str, str | None]
) -> ConfigChange:
    """Predict the effect of these changes on a topic with the `described` configs. None resets a config.

    :raises ClientError: the cluster refuses them.
    """
    from nebula.backup.cluster_access import ClusterAccess
    from nebula.broker.admin.plans import warn_of_config_change

    if changes:
        run_with_core(client, lambda core, deadline: core.admin.alter_configs(topic, changes, deadline, dry=True))
    before = described_values(described)
    reset = {key for key, value in changes.items() if value is None and key in before and not described[key].default}
    after = {key: value for key, value in before.items() if key not in reset}
    after |= restored({key: value for key, value in changes.items() if value is not None})
    if known := sorted(reset.intersection(DEFINITIONS)):
        try:
            defaults = topic_defaults(ClusterAccess(client).defaults())
        except NotAuthorised:
            if any(DEFINITIONS[key].deletes or key in ("cleanup.policy", CONSUMED) for key in known):
                return ConfigChange(before, after, "The cluster's default may delete records. You may not describe it.")
        else:
            defaults |= preset_configs(topic, {key: value for key, value in after.items() if value})
            after |= {key: defaults[key] for key in known if key in defaults}
    warning, _deleted = run_with_core(client, partial(warn_of_config_change, topic, before, after))
    return ConfigChange(before, after, warning)


def retention_status(client: NebulaClient, topic: str) -> RetentionStatus | None:
    """What will happen to a topic's records. None if the brokers do not say, or the user may not know."""
    with suppress(ClientError):
        status = run_with_core(
            client,
            lambda core, deadline: core.admin.report(
                f"lifetime/{topic}", min(deadline, core.loop.now + STATUS_TIMEOUT_S), topic=topic
            ),
        )
        if isinstance(status, dict) and "error" not in status:
            return cast("RetentionStatus", status)
    return None


def retention_rule(topic: str, described: Mapping[str, Config]) -> str:
    """The sentence that says which records a topic with these configs deletes."""
    from_cluster = {name for name, each in described.items() if each.source == CLUSTER_SOURCE}
    return describe_retention(topic, described_values(described), from_cluster)


def has_records(client: NebulaClient, topic: str) -> bool:
    """Whether a topic has records, or may have some."""
    return any(low < high or min(low, high) < 0 for low, high in client.offsets(topic).values())


def plan_more_partitions(
    client: NebulaClient, topic: str, total: int, configs: Configs, feedback: Feedback
) -> str | None:
    """Describe what more partitions do to the keys of a topic. None if its newest records have no keys.

    :raises ClientError: the cluster refuses that number.
    """
    from nebula.broker.admin.plans import warn_of_more_partitions

    run_with_core(client, lambda core, deadline: core.admin.add_partitions(topic, total, deadline, dry=True))
    if "compact" not in effective_config(configs, "cleanup.policy"):
        with (
            suppress(ClientError),  # records that cannot be read may have keys
            client.consume(topic, offset=-SAMPLED_RECORDS, until_end=True, timeout=SAMPLE_TIMEOUT_S) as records,
        ):
            if all(record.key is None for record in records):
                if any(high - low > SAMPLED_RECORDS for low, high in client.offsets(topic).values()):
                    feedback.note(
                        f"note: the newest {SAMPLED_RECORDS} records of each partition have no keys, and older ones "
                        "were not examined. With more partitions, most keys move to another one"
                    )
                return None
    return warn_of_more_partitions(configs)
