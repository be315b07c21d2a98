"""Finds out beforehand whether a change of a topic deletes records, or separates the records of a key."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from nebula.cluster.config_deletions import GROUP_BYTES, Configs, deletion_warning, lowered_limits
from nebula.cluster.config_edits import topic_defaults
from nebula.cluster.configs import BUILT_IN_SOURCE, DEFINITIONS, RETENTION_MS, described_values, effective_config
from nebula.errors.client import ClientError, NotAuthorised
from nebula.levels import UNREAD_RETENTION

if TYPE_CHECKING:
    from nebula.client import Config, NebulaClient

SAMPLED_RECORDS, SAMPLE_TIMEOUT_S = 100, 10.0
"""The newest records of each partition that are examined for keys, and how long each may take."""


class ConfigChange(NamedTuple):
    before: Configs
    after: Configs
    warning: str | None
    """The records that it deletes, now or when there are some."""


def plan_config_change(
    client: NebulaClient, topic: str, described: Mapping[str, Config], changes: Mapping[str, str | None]
) -> ConfigChange:
    """Predict the effect of these changes on a topic with the `described` configs. None resets a config."""
    from nebula.backup.cluster_access import ClusterAccess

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
    try:
        gets_default_age = RETENTION_MS not in after and RETENTION_MS in lowered_limits(before, after)
        keeps_unread = gets_default_age and _keeps_unread(client)
        return ConfigChange(before, after, deletion_warning(before, after, topic=topic, keeps_unread=keeps_unread))
    except ValueError:  # a limit is not a number, so the cluster refuses the change
        return ConfigChange(before, before, None)


def _keeps_unread(client: NebulaClient) -> bool:
    """Whether the cluster's default retention is known to keep unread records."""
    from nebula.backup.cluster_access import ClusterAccess

    with suppress(ClientError):
        return ClusterAccess(client).level() >= UNREAD_RETENTION
    return False


def has_records(client: NebulaClient, topic: str) -> bool:
    """Whether a topic has records, or may have some."""
    return any(low < high or min(low, high) < 0 for low, high in client.offsets(topic).values())


def split_warning(client: NebulaClient, topic: str, configs: Configs) -> str | None:
    """Describe what more partitions do to the keys of a topic that has records. None if the newest have no keys."""
    if "compact" in effective_config(configs, "cleanup.policy"):
        return (
            "Most keys move to another partition, where their new values and tombstones do not replace the old "
            "values. Copy the records to a new topic instead."
        )
    with (
        suppress(ClientError),  # records that cannot be read may have keys
        client.consume(topic, offset=-SAMPLED_RECORDS, until_end=True, timeout=SAMPLE_TIMEOUT_S) as records,
    ):
        if all(record.key is None for record in records):
            return None
    return "Most keys move to another partition, so their new records can be consumed before their old ones."
