"""Compares the cluster-wide defaults of a backup or a rescued node with those of the cluster that gets them."""

from collections.abc import Collection, Mapping
from contextlib import suppress

from nebula.backup.catalog import BackupFailed, Catalog
from nebula.backup.checking import join_abridged
from nebula.backup.cluster_access import ClusterAccess, send_concurrently
from nebula.cluster.config_deletions import consumed_age_ms
from nebula.cluster.config_edits import GRACE_PERIOD, INHERITED, in_force, topic_defaults
from nebula.cluster.configs import CONSUMED, effective_config
from nebula.cluster.equality import inherited_differences
from nebula.cluster.topics import INTERNAL
from nebula.errors.client import NoSuchTopic, NotAuthorised
from nebula.errors.words import format_duration

POLICY = "cleanup.policy"
RETENTION_LIMITS = ("retention.ms", "retention.bytes", "nebula.retention.segments")
NO_RETENTION = dict.fromkeys(RETENTION_LIMITS, "-1") | {CONSUMED: "false"}
"""The configs with which retention deletes nothing, whatever the cluster's defaults."""


def _policies(configs: Mapping[str, str]) -> set[str]:
    return {each.strip() for each in effective_config(configs, POLICY).split(",")} - {""}


def _deleting_configs(before: Mapping[str, str], after: Mapping[str, str]) -> list[str]:
    """The names of the topic configs whose values `after` can delete records that the values `before` keep."""
    names = [POLICY] if _policies(after) - _policies(before) else []
    for name in RETENTION_LIMITS:
        old, new = int(effective_config(before, name)), int(effective_config(after, name))
        if new >= 0 and (old < 0 or new < old):  # a negative value is no limit
            names.append(name)
    return [*names, CONSUMED] if consumed_age_ms(after) < consumed_age_ms(before) else names


def values_to_keep(
    cluster: ClusterAccess, catalog: Catalog, restored: Collection[str], is_whole: bool, notes: list[str]
) -> dict[str, str]:
    """Return the configs to set on restored topics in place of the values that they inherited at the source.

    A value is set if the target's default would delete more records, or if the source's default is not restored.
    Other differences get a note.

    :param is_whole: the backup's defaults are restored.
    :raises BackupFailed: they could delete records of topics that are not `restored`.
    """
    try:
        target = topic_defaults(cluster.defaults())
    except NotAuthorised:  # this user cannot set them either
        if not is_whole:
            raise
        notes.append("not verified: the defaults of this cluster, which this user may not describe")
        return {}
    source = topic_defaults(catalog.defaults)
    merged = target | source
    if is_whole:
        _check_other_topics(cluster, restored, target, merged)
    overrides = {name: effective_config(source, name) for name in _deleting_configs(source, merged)}
    if overrides:
        notes.append(
            "this cluster's defaults could delete restored records, so topics without a value of their own get "
            + ", ".join(f"{name}={value}" for name, value in overrides.items())
        )
    changed = [name for name in INHERITED if effective_config(source, name) != effective_config(merged, name)]
    if others := [name for name in changed if name not in overrides]:
        values = ", ".join(f"{name}={merged[name]}" for name in others)
        notes.append(f"restored topics inherit defaults of this cluster that their source did not have: {values}")
    return overrides if is_whole else overrides | inherited_differences(source, target)


def defaults_to_set(cluster: ClusterAccess, catalog: Catalog, notes: list[str]) -> dict[str, str]:
    """The backup's cluster-wide configs, without a grace period that is shorter than that of a cluster with a tier.
    The bucket may have the only copy of records that this cluster has deleted."""
    defaults = dict(catalog.defaults)
    if GRACE_PERIOD.name not in defaults or not cluster.level():
        return defaults
    with suppress(NotAuthorised):  # this user cannot set them either
        target_ms = int(in_force(GRACE_PERIOD, cluster.defaults()))
        source_ms = int(in_force(GRACE_PERIOD, defaults))
        if source_ms < target_ms and cluster.has_tier():
            del defaults[GRACE_PERIOD.name]
            notes.append(
                f"this cluster keeps its grace period of {format_duration(target_ms / 1000)}. The source's is shorter, "
                "and would delete objects earlier. To see which, run `nebula tier purge`; to set it, "
                f"`nebula tier grace {source_ms}ms`"
            )
    return defaults


def _check_other_topics(
    cluster: ClusterAccess, restored: Collection[str], before: Mapping[str, str], after: Mapping[str, str]
) -> None:
    """Check a change of the cluster's defaults, which are given under the names of topic configs.

    :raises BackupFailed: it could delete records of topics that are not `restored`.
    """

    def deleting_defaults(topic: str) -> list[str]:
        try:
            own = cluster.own_configs(topic)
        except NoSuchTopic:
            return []
        changed = {**after, **own}
        names = _deleting_configs({**before, **own}, changed)
        return [name for name in names if name == POLICY or "delete" in _policies(changed)]

    if not _deleting_configs(before, after):
        return
    others = sorted(set(cluster.client.topics(internal=True)).difference(restored, INTERNAL))
    results = zip(others, send_concurrently(deleting_defaults, others), strict=True)
    at_risk = {topic: names for topic, names in results if names}
    if at_risk:
        names = sorted(set().union(*at_risk.values()))
        defaults = ", ".join(f"{name}={effective_config(after, name)}" for name in names)
        options = " ".join(f"-c {name}={effective_config(before, name)}" for name in names)
        raise BackupFailed(
            f"this would set the cluster's defaults to {defaults}, which could delete records of "
            f"{join_abridged(list(at_risk), ', ')}. Select single topics with -t, or first give those topics their own "
            f"values where they have none: `nebula topic alter TOPIC {options}`"
        )
