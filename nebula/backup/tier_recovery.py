"""Finds the tiered topics that a bucket has and a backup does not, or all of them if there is no backup.

They are added to the catalog as topics whose records are all in the tier.
The rest of a restore treats them like any other.
"""

from collections.abc import Callable, Collection
from dataclasses import replace
from datetime import UTC, datetime
from typing import NamedTuple

from nebula.backup.catalog import ID_DIGITS, BackupFailed, Catalog, CatalogOffset, CatalogTopic
from nebula.backup.chunk_files import ChunkName
from nebula.backup.places import BackupBucket, Place
from nebula.backup.restore_points import TIME_FORMAT, choose_catalog, skipped_notes, stored_restore_points
from nebula.backup.tier_references import TierListing, clusters_in
from nebula.client.core.records.committed_batches import committed_between
from nebula.cluster.configs import RESTORING, is_tiered
from nebula.cluster.equality import without_closing_configs
from nebula.model import DecodeError
from nebula.schemas.store import SCHEMAS_TOPIC

UNDESCRIBED = {"retention.ms": "-1"}
"""The configs of a topic whose own are unknown."""
UNKNOWN_REPLICAS = 3
"""The replication factor of such a topic. A restore lowers it to the number of nodes."""
NAMED_TOPICS = 3
"""Topics that a message lists for each cluster."""


class RestorePlan(NamedTuple):
    catalog: Catalog
    """`made` is empty if no backup is used."""
    names: dict[str, str]
    """The name in `catalog` for each topic id."""
    notes: list[str]
    left_out: list[str]
    """Sentences about objects that a restore of everything does not use."""
    only_in_tier: list[str]
    """The topics that no backup has."""
    schemas: ChunkName | None = None
    """All records of `_schemas`, if the tier has newer ones than the backup."""


class _FoundTopic(NamedTuple):
    name: str
    topic: CatalogTopic
    revision: int
    objection: str
    """Why it is restored only if the user names its id; empty if there is no reason."""


def restore_plan(
    store: Place,
    restore_point: str | None,
    tier_only: bool = False,
    cluster: str = "",
    asked: Collection[str] = (),
    target: Callable[[], str] = lambda: "",
) -> RestorePlan:
    """The data that a restore from this location can recover.

    :param asked: the names and ids of the topics that the user has named.
    :param target: returns the id of the cluster that is restored into.
        It is called only if several clusters have used the URL.
    :raises BackupFailed: there is nothing, or the place has the objects of several clusters and none is chosen.
    """
    if restore_point is not None or not isinstance(store, BackupBucket):
        chosen = choose_catalog(store, restore_point, asked)
        return RestorePlan(chosen, {}, skipped_notes(store, restore_point, chosen, asked), [], [])
    catalog = choose_catalog(store, None, asked) if not tier_only and stored_restore_points(store) else None
    clusters, notes = clusters_in(store), []
    if catalog is None or cluster not in ("", catalog.cluster):
        tiers = {each: TierListing(store, each) for each in clusters}
        own = target() if len(clusters) > 1 and cluster not in clusters else ""
        clusters = clusters if cluster else _possible_sources(tiers, own, asked)
        catalog = Catalog("", _chosen_cluster(store, {each: tiers[each] for each in clusters}, cluster, own))
    elif not cluster:
        _check_newest(store, catalog, [each for each in clusters if each != catalog.cluster], target)
    notes += skipped_notes(store, None, catalog, asked) if catalog.made else []
    notes += [
        f"{store.path} also has objects of the cluster {other}. To restore those, add --cluster={other}"
        for other in clusters
        if other != catalog.cluster
    ]
    names = {topic.id[:ID_DIGITS]: name for name, topic in catalog.topics.items()}
    plan, tier = RestorePlan(catalog, names, notes, [], []), TierListing(store, catalog.cluster)
    is_in_backup = bool(asked) and set(asked) <= {*names, *catalog.topics}
    _add_topics(plan, tier, (tier.deleted_ids if is_in_backup else tier.topic_ids) - names.keys(), asked)
    if not (catalog.made or catalog.topics or plan.left_out or tier.deleted_ids):
        raise _nothing_in(store)
    if not catalog.made:
        has_groups = catalog.groups or catalog.share_groups
        notes.insert(
            0,
            f"no backup is used, so records that were not uploaded, {'' if has_groups else 'groups, '}users and ACLs "
            f"are not restored{'. The positions of groups may be a minute old' if has_groups else ''}",
        )
    return plan._replace(schemas=_add_schemas(plan, tier)) if not asked or SCHEMAS_TOPIC in asked else plan


def include_deleted_records(store: Place, catalog: Catalog, names: Collection[str]) -> None:
    """Let these topics of the catalog begin at their oldest objects, which may be in their grace period."""
    tier = TierListing(store, catalog.cluster)
    for name in catalog.tier_ends.keys() & names:
        topic = catalog.topics[name]
        for number, ranges in tier.usable(catalog, name).items():
            if number < len(topic.partitions):
                first, end = topic.partitions[number]
                topic.partitions[number] = min(first, ranges[0].first), end


def _add_schemas(plan: RestorePlan, tier: TierListing) -> ChunkName | None:
    """Give the plan the registry that the nodes have uploaded, unless the backup's is as new. Return its records."""
    try:
        snapshot = tier.registry()
    except DecodeError as error:
        plan.left_out.append(f"the schemas in the tier ({error})")
        return None
    if snapshot is None:
        return None
    own = CatalogTopic(snapshot.topic_id, UNKNOWN_REPLICAS, {"cleanup.policy": "compact"}, [(0, 0)])
    known = plan.catalog.topics.get(SCHEMAS_TOPIC, own)
    if known.id[:ID_DIGITS] != snapshot.topic_id or known.partitions[0][1] >= snapshot.end:
        return None
    chunk = ChunkName(f"{snapshot.topic_id}-tier", 0, snapshot.start, snapshot.end)
    chunk.content = b"".join(
        row[1] for row in committed_between(memoryview(snapshot.batches), (), chunk.first, chunk.end)
    )
    plan.catalog.topics[SCHEMAS_TOPIC] = replace(known, id=chunk.topic, partitions=[(chunk.first, chunk.end)])
    return chunk


def _check_newest(store: Place, catalog: Catalog, others: list[str], target: Callable[[], str]) -> None:
    """:raises BackupFailed: another cluster has written to the URL since the backup, so the backup may be of its
    predecessor."""
    own = target() if others else ""
    for other in (each for each in others if each != own):
        tier = TierListing(store, other)
        written_ms = tier.last_described_ms()
        if written_ms and f"{datetime.fromtimestamp(written_ms / 1000, UTC):{TIME_FORMAT}}" >= catalog.made:
            raise BackupFailed(
                f"{store.path} has a backup of {catalog.made}, and newer objects of another cluster. Choose one with"
                f" --cluster=ID: {catalog.cluster} (the backup), {other} ({_summary(tier, False)})"
            )


def _nothing_in(store: Place) -> BackupFailed:
    return BackupFailed(
        f"{store.path} contains no complete backup, and no tiered topic. "
        "Check the name, or create one with `nebula backup create`"
    )


def _possible_sources(tiers: dict[str, TierListing], own: str, asked: Collection[str]) -> list[str]:
    """The clusters whose objects the user may mean.
    The one that is restored into uploads to the same URL if that is its tier.

    It is a source only of named topics, and not while it is in the middle of a restore.
    """
    if own not in tiers:
        return list(tiers)
    if by_id := [cluster for cluster, tier in tiers.items() if not tier.topic_ids.isdisjoint(asked)]:
        return by_id
    is_source = bool(asked and tiers[own].topic_ids) and not any(
        each.configs.get(RESTORING) == "true" for each in tiers[own].topic_descriptions
    )
    return [cluster for cluster in tiers if cluster != own or is_source]


def _summary(tier: TierListing, is_own: bool) -> str:
    """The facts by which a user can recognize a cluster."""
    names = sorted({each.topic for each in tier.topic_descriptions})[:NAMED_TOPICS]
    facts = ["the cluster that is restored into"] * is_own
    facts.append(f"tiered topics: {len(tier.topic_ids)}" + (f", including {', '.join(names)}" if names else ""))
    if (written_ms := tier.last_described_ms()) is not None:
        facts.append(f"last written {datetime.fromtimestamp(written_ms / 1000, UTC):%Y-%m-%d %H:%M} UTC")
    return "; ".join(facts)


def _chosen_cluster(store: Place, clusters: dict[str, TierListing], wanted: str, own: str) -> str:
    if not clusters:
        raise _nothing_in(store)
    if wanted in clusters or (not wanted and len(clusters) == 1):
        return wanted or next(iter(clusters))
    what = f"no objects of the cluster {wanted}" if wanted else "the objects of several clusters"
    choices = ", ".join(f"{cluster} ({_summary(tier, cluster == own)})" for cluster, tier in clusters.items())
    raise BackupFailed(f"{store.path} has {what}. Choose one with --cluster=ID: {choices}")


def _add_topics(plan: RestorePlan, tier: TierListing, topic_ids: set[str], asked: Collection[str]) -> None:
    """Add these topics of the bucket to the plan, and a deleted one only if the user has named it.
    Of two with one name, the backup's or the newer one gets it."""
    found = filter(None, (_found_topic(tier, topic_id) for topic_id in sorted(topic_ids)))
    for name, topic, _revision, objection in sorted(found, key=lambda each: -each.revision):
        if name in plan.catalog.topics:
            objection = f"the name {name} belongs to another topic"
        if topic.id in tier.deleted_ids and topic.id not in asked and (objection or name not in asked):
            if not asked or name in asked:
                plan.notes.append(f"a deleted topic {name} is left out. To restore it, use -t {topic.id}=NEW_NAME")
            continue
        if objection and topic.id not in asked:
            remedy = f"restore them with -t {topic.id}=NEW_NAME"
            plan.left_out.append(f"the objects in {tier.folder(topic.id)} ({objection}; {remedy})")
            continue
        plan.names[topic.id] = name = topic.id if objection else name
        plan.catalog.topics[name] = topic
        plan.only_in_tier.append(name)
        plan.catalog.tier_ends[name] = {str(number): end for number, (_first, end) in enumerate(topic.partitions)}
        is_wanted = not asked or name in asked or topic.id in asked
        groups = "with the positions of a minute before" if is_wanted and _add_groups(plan, tier, name) else ""
        if plan.catalog.made and is_wanted:
            plan.notes.append(
                f"{name} is not in the backup, and is restored from the tier, {groups or 'without its groups'}"
            )


def _add_groups(plan: RestorePlan, tier: TierListing, topic: str) -> bool:
    """Add the positions that the nodes have uploaded for a topic, and return whether there are any.

    Those of a topic in the backup are not used, because they would be ahead of the output topics there.
    """
    catalog = plan.catalog
    try:
        snapshots = tier.positions(catalog.topics[topic].id)
    except DecodeError as error:
        plan.left_out.append(f"the positions of groups in {topic} ({error})")
        return False
    positions = {key: position for snapshot in snapshots for key, position in snapshot.positions.items()}
    for (kind, group, partition), position in sorted(positions.items()):
        if kind == "share":
            catalog.share_groups.setdefault(group, []).append([topic, partition, *position])
        else:
            catalog.groups.setdefault(group, []).append(CatalogOffset(topic, partition, *position))
    for snapshot in reversed(snapshots):
        for group, configs in snapshot.group_configs.items():
            catalog.group_configs.setdefault(group, dict(configs))
    if queues := sorted({group for kind, group, _partition in positions if kind == "share"}):
        plan.notes.append(
            f"the bucket has no waiting retries, so any jobs of {topic} that waited for one are lost to the groups "
            f"{', '.join(queues)}. To run them, reset these groups to an earlier time"
        )
    return bool(positions)


def _found_topic(tier: TierListing, topic_id: str) -> _FoundTopic | None:
    """A topic as its descriptions and objects show it; None if nothing of it is left."""
    descriptions, numbers = tier.descriptions(topic_id), tier.numbers(topic_id)
    newest = max(descriptions.values(), key=lambda each: each.revision, default=None)
    if not numbers and (newest is None or not is_tiered(newest.configs)):
        return None
    partitions = []
    for number in range(max([newest.partitions if newest is not None else 0, *(each + 1 for each in numbers)])):
        if (known := descriptions.get(number)) is not None:
            partitions.append((known.log_start, max(known.log_start, known.uploaded)))
        else:
            first = tier.first_offset(topic_id, number) if number in numbers else 0
            # Only the description could show that the offsets before the first object have expired.
            partitions.append((0 if tier.is_described else first, first))
    if newest is None:
        topic = CatalogTopic(topic_id, UNKNOWN_REPLICAS, dict(UNDESCRIBED), partitions)
        return _FoundTopic(topic_id, topic, -1, "the bucket does not have their topic's name")
    configs = without_closing_configs(newest.configs)
    objection = (
        f"{newest.topic} was being restored, and is incomplete" if newest.configs.get(RESTORING) == "true" else ""
    )
    return _FoundTopic(
        newest.topic, CatalogTopic(topic_id, newest.replicas, configs, partitions), newest.revision, objection
    )
