"""Finds out beforehand whether a change of a topic deletes records, or separates the records of a key."""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from nebula.cluster.config_deletions import GROUP_BYTES, Configs, lowered_limits
from nebula.cluster.config_edits import topic_defaults
from nebula.cluster.configs import BUILT_IN_SOURCE, DEFINITIONS, RETENTION_MS, described_values, effective_config
from nebula.errors.client import ClientError, NotAuthorised
from nebula.operations.core_calls import run_with_core

if TYPE_CHECKING:
    from nebula.client import Config, NebulaClient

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
    if GROUP_BYTES in before and described[GROUP_BYTES].source == BUILT_IN_SOURCE:
        del before[GROUP_BYTES]
    reset = {key for key, value in changes.items() if value is None and key in before and not described[key].default}
    after = {key: value for key, value in before.items() if key not in reset}
    after |= {key: value for key, value in changes.items() if value is not None}
    if known := sorted(reset.intersection(DEFINITIONS)):
        try:
            defaults = topic_defaults(ClusterAccess(client).defaults())
        except NotAuthorised:
            if any(DEFINITIONS[key].deletes or key == "cleanup.policy" for key in known):
                return ConfigChange(before, after, "The cluster's default may delete records. You may not describe it.")
        else:
            after |= {key: defaults[key] for key in known if key in defaults}
    gets_default_age = RETENTION_MS not in after and RETENTION_MS in lowered_limits(before, after)
    warn = partial(warn_of_config_change, topic, before, after, keeps_unread=gets_default_age and _keeps_unread(client))
    warning, _deleted = run_with_core(client, warn)
    return ConfigChange(before, after, warning)


def _keeps_unread(client: NebulaClient) -> bool:
    """Whether the cluster's default retention is known to keep unread records."""
    from nebula.backup.cluster_access import ClusterAccess

    with suppress(ClientError):
        return ClusterAccess(client).level() > 0
    return False


def has_records(client: NebulaClient, topic: str) -> bool:
    """Whether a topic has records, or may have some."""
    return any(low < high or min(low, high) < 0 for low, high in client.offsets(topic).values())


def plan_more_partitions(client: NebulaClient, topic: str, total: int, configs: Configs) -> str | None:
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
                return None
    return warn_of_more_partitions(configs)
