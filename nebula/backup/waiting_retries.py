"""Keeps a queue's waiting retries with its positions.

A job that waits for a retry has left its topic: by the group's position there, it is finished. It is a schedule of the
group's retry topic (`nebula.records.retries`), so a copy of the position without these two topics would lose the job.
A topic of that name belongs to the group only if the group has a position in it.
"""

from collections.abc import Collection, Iterable, Mapping
from functools import partial
from itertools import compress

from nebula.backup.catalog import Catalog
from nebula.backup.catalog_state import SHARE
from nebula.backup.cluster_access import ClusterAccess, is_transient, send_concurrently
from nebula.errors.client import ClientError, NoSuchTopic, NotAuthorised
from nebula.records.retries import PREFIX, retry_topic
from nebula.records.schedules import schedule_topic


def _retry_topics(queues: Mapping[str, Collection[str]], topics: Collection[str], known: Collection[str]) -> list[str]:
    """The `known` retry topics of the share groups that read one of `topics`, each with its schedule topic.

    :param queues: the topics in which each group has a position.
    """
    own = [retry_topic(name) for name, read in queues.items() if retry_topic(name) in read and {*read} & {*topics}]
    return [name for target in sorted(own) for name in (target, schedule_topic(target)) if name in known]


def _read_topics(cluster: ClusterAccess, groups: Iterable[str], known: Collection[str]) -> dict[str, set[str]]:
    """The topics with positions, for those groups whose retry topic is `known`."""
    names = [name for name in groups if retry_topic(name) in known]
    positions = send_concurrently(cluster.share_positions, names)
    return {name: {tp.topic for tp in each} for name, each in zip(names, positions, strict=True)}


def retries_to_back_up(cluster: ClusterAccess, topics: Collection[str], known: Collection[str]) -> list[str]:
    """The topics that a backup of `topics` needs beside them. `check_retries` reports those that this misses."""
    if not any(name.startswith(PREFIX) for name in known):
        return []
    try:
        groups = [group.name for group in cluster.client.groups() if group.kind == SHARE]
        return _retry_topics(_read_topics(cluster, groups, known), topics, known)
    except ClientError as failed:
        if not is_transient(failed):
            raise
        return []


def check_retries(cluster: ClusterAccess, catalog: Catalog, copied: Collection[str], is_whole: bool) -> list[str]:
    """Mark the catalog as incomplete for each queue whose retry topic is not `copied`, for example because it is new.
    The positions must have been read before.

    Return a warning for each retry topic that is hidden from the user. A whole backup has one for all hidden topics.
    """
    unchecked = [group for group in catalog.share_groups if retry_topic(group) not in copied]
    if not unchecked:
        return []
    try:
        known = cluster.client.topics()
        for group, read in _read_topics(cluster, unchecked, known).items():
            if retry_topic(group) in read:
                catalog.incomplete.append(["", f"the waiting retries of group {group} (in {retry_topic(group)})"])
        unlisted = [] if is_whole else [name for name in map(retry_topic, unchecked) if name not in known]
        hidden = list(compress(unlisted, send_concurrently(partial(_is_hidden, cluster), unlisted)))
        if hidden and cluster.has_retry_owners():  # the user would see a topic that its group owns
            hidden = []
    except ClientError as failed:
        if not is_transient(failed):
            raise
        catalog.incomplete.append(["", f"a check for the waiting retries of queues ({failed.text or failed.what})"])
        return []
    return [f"not verified: whether {name} has waiting retries, which this user may not describe" for name in hidden]


def _is_hidden(cluster: ClusterAccess, topic: str) -> bool:
    try:
        cluster.client.describe_topic(topic, offsets=False)
    except NotAuthorised:
        return True
    except NoSuchTopic:
        pass
    return False


def retries_to_restore(catalog: Catalog, topics: Collection[str]) -> list[str]:
    """The topics of a backup that have the waiting retries of the queues that read `topics`."""
    queues = {name: {row[0] for row in rows} for name, rows in catalog.share_groups.items()}
    return _retry_topics(queues, topics, catalog.topics)
