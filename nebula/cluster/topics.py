"""TopicManager: the topics that the commands in the controller's log have created."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sized
from dataclasses import dataclass, field
from itertools import count
from typing import Any

from nebula.cluster.configs import CONSUMED, DELETION_PROTECTION, restored
from nebula.cluster.json_forms import from_json
from nebula.levels import Level
from nebula.model import MAX_TOPIC_NAME, RESERVED_TOPIC_NAMES, TOPIC_NAME, GroupID, NebulaError, NodeName, Term, Voter
from nebula.old_formats import replay
from nebula.records.letters import LETTER_SOURCES, LETTERS_ALLOWED, is_letter_topic
from nebula.records.retries import RETRY_POLICY, RetryOwner, retry_topic
from nebula.records.schedules import schedule_topic, target_of

INTERNAL = frozenset(("__consumer_offsets", "__transaction_state", "__share_group_state"))
"""The cluster's own topics. Users may have other names with two underscores too; Debezium does."""
MAX_PARTITIONS = 10_000
"""The maximum number of partitions per topic and per request, as in Kafka: each is a Raft group with files of its own
on every replica.
"""
COORDINATED = INTERNAL
"""The topics in which coordinators store groups, transactional IDs and share state.
Their partition counts determine each key's partition."""


class BadTopicName(NebulaError):
    """The topic name is illegal, as it is in Kafka."""

    code = "NEB-1103"


def validate_name(name: str) -> None:
    """Validate a topic name. :raises BadTopicName: it is illegal; the message names the rule that it breaks."""
    if not name:
        raise BadTopicName("Topic name is invalid: the empty string is not allowed")
    if name in RESERVED_TOPIC_NAMES:
        raise BadTopicName("Topic name is invalid: '.' or '..' is not allowed")
    if len(name) > MAX_TOPIC_NAME:
        raise BadTopicName(f"Topic name is invalid: the length of '{name}' is longer than {MAX_TOPIC_NAME} characters")
    if not TOPIC_NAME.fullmatch(name):
        text = "contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
        raise BadTopicName(f"Topic name is invalid: {name!r} {text}")


def collision_key(name: str) -> str:
    """Equal for names that differ only in '.' and '_'.
    Kafka refuses such pairs, because their metrics would have one name."""
    return name.replace(".", "_")


@dataclass(frozen=True, slots=True)
class PartitionPlacement:
    """Where one partition's replicas are, and where a reassignment is moving them."""

    group: GroupID
    replicas: tuple[NodeName, ...]
    """Preferred leader first. Which of them vote now is in the group's own log."""
    founders: tuple[Voter, ...] = ()
    """The voters when the group was created, with their disks at that time. On those disks a replica's log begins with
    these voters; any other replica begins without a vote (durability rule 5). Empty once the group has moved."""
    target: tuple[NodeName, ...] = ()
    """The goal of the reassignment in progress; empty if there is none."""
    leaving: tuple[NodeName, ...] = ()
    """The nodes that a cancelled reassignment has added, and that are still to be removed."""
    term: Term = 0
    """The term that the partition's first leader must exceed."""

    @property
    def goal(self) -> tuple[NodeName, ...]:
        """The wanted replicas, preferred leader first."""
        return self.target or self.replicas

    @property
    def listed(self) -> tuple[NodeName, ...]:
        """The replicas that clients see: the target first, as Kafka lists them."""
        return tuple(dict.fromkeys((*self.target, *self.replicas))) if self.target else self.replicas

    @property
    def hosts(self) -> tuple[NodeName, ...]:
        """Every node that may have files of this partition."""
        return self.replicas if self.settled else tuple(dict.fromkeys((*self.target, *self.replicas, *self.leaving)))

    @property
    def settled(self) -> bool:
        return not self.target and not self.leaving

    def min_isr(self, configured: int) -> int:
        """The topic's min.insync.replicas, limited to the replicas that the partition has before and
        after a reassignment."""
        return min(configured, len(self.replicas), len(self.goal))


@dataclass(frozen=True, slots=True)
class Topic:
    """A topic. It is never changed, only replaced as a whole."""

    name: str
    topic_id: str
    partitions: tuple[PartitionPlacement, ...]
    configs: Mapping[str, str]
    """The configs in force, without built-in defaults: the topic's own, its `preset_configs`, and the cluster's."""
    own: Mapping[str, str] = field(default_factory=dict)
    """The configs that were set for this topic."""
    holds_schedules: bool = False
    """Whether the topic is a schedule topic. Its name does not tell, because releases up to 0.3.0 gave no meaning to
    the prefix."""
    retries: RetryOwner | None = None
    """The share group whose retries it holds; None unless it is a retry topic."""

    @property
    def holds_waiting_records(self) -> bool:
        """Whether it holds schedules or retries. No subscription by pattern includes such a topic."""
        return self.holds_schedules or self.retries is not None

    @property
    def is_internal(self) -> bool:
        """Whether ordinary listings leave it out."""
        return self.holds_schedules or self.name in INTERNAL

    @property
    def is_restoring(self) -> bool:
        """Whether a restore is filling it, and has yet to set the positions of its groups."""
        return self.own.get("nebula.restoring") == "true" and "nebula.mirror" not in self.own

    @property
    def copies_offsets(self) -> bool:
        """Whether its records keep the offsets that they have elsewhere, so that nothing else may take an offset."""
        return self.own.get("nebula.restoring") == "true" or "nebula.mirror" in self.own

    @property
    def is_closed(self) -> bool:
        """Whether the topic must stay equal to a topic in another cluster or in a backup."""
        return self.copies_offsets or self.own.get("nebula.mirror.fenced") == "true"


def preset_configs(name: str, own: Mapping[str, str]) -> Mapping[str, str]:
    """The defaults of a topic that holds retries or dead letters. They take precedence over those of the cluster."""
    if RetryOwner.of(name, own) is not None:
        return RETRY_POLICY
    if not is_letter_topic(name, own) and LETTER_SOURCES not in own:
        return {}
    # A reader or a resend passes letters without settling them. A topic that lists their sources has taken letters.
    return {CONSUMED: "false"} | ({LETTERS_ALLOWED: "true"} if LETTER_SOURCES in own else {})


_VERSIONS = count(1)
"""A counter shared by all managers, because a snapshot replaces one manager with another."""


class TopicManager:
    """Topics by name and by id. Changed only by `ClusterState.carry_out`."""

    def __init__(self, topics: Iterable[Topic] = ()) -> None:
        self.topics: dict[str, Topic] = {}
        self.by_id: dict[str, Topic] = {}
        self.by_group: dict[GroupID, tuple[str, int]] = {}
        """The topic and partition number of each Raft group."""
        self.defaults: Mapping[str, str] = {}
        """The cluster-wide defaults, under the names of topic configs."""
        self.leads: Counter[NodeName] = Counter()
        """The number of partitions whose preferred leader each node is."""
        self._by_collision_key: dict[str, str] = {}
        self._level: Level = 1
        self.ordinary: set[str] = set()
        """The IDs of the topics that are no schedule topics despite their names."""
        self.version = next(_VERSIONS)
        """A number that changes whenever a topic is created, is deleted, gains partitions, or changes its `retries` or
        its `LETTER_SOURCES`."""
        self.config_changes = 0
        """The number of changes to the configs of existing topics, or to their defaults."""
        for topic in topics:
            self.add(topic)

    def colliding(self, name: str) -> str | None:
        """An existing topic whose name differs from `name` only in '.' and '_', if there is one."""
        return self._by_collision_key.get(collision_key(name))

    def add(self, topic: Topic) -> None:
        """Add or replace `topic`, with its own configs over the cluster's."""
        before = self.by_id.get(topic.topic_id)
        if before is None or len(before.partitions) != len(topic.partitions):
            self.version = next(_VERSIONS)
        self.leads.subtract(_count_preferred_leaders(before.partitions if before is not None else ()))
        self.leads.update(_count_preferred_leaders(topic.partitions))
        self._put(topic, topic.partitions, topic.own)
        self._by_collision_key[collision_key(topic.name)] = topic.name
        for index, info in enumerate(topic.partitions):
            self.by_group[info.group] = topic.name, index

    def _put(self, topic: Topic, partitions: tuple[PartitionPlacement, ...], own: Mapping[str, str]) -> None:
        """Replace `topic` by one with the same groups."""
        configs, owner = self.in_force(topic.name, own), RetryOwner.of(topic.name, own)
        if owner != topic.retries or own.get(LETTER_SOURCES) != topic.own.get(LETTER_SOURCES):
            self.version = next(_VERSIONS)
        self.topics[topic.name] = self.by_id[topic.topic_id] = Topic(
            topic.name, topic.topic_id, partitions, configs, own, self._holds_schedules(topic, partitions, own), owner
        )

    def in_force(self, name: str, own: Mapping[str, str]) -> dict[str, str]:
        """`Topic.configs` for a topic with these configs of its own."""
        return {**self.defaults, **preset_configs(name, own), **own}

    def _holds_schedules(self, topic: Topic, partitions: Sized, own: Mapping[str, str]) -> bool:
        if not target_of(topic.name):
            return False
        if replay.lists_ordinary_topics(self._level):
            return topic.topic_id not in self.ordinary
        return replay.holds_schedules(self._level, len(partitions), own)

    def set_level(self, level: Level, ordinary: Iterable[str] | None = None) -> None:
        """Follow the finalized level. `ordinary` is from a snapshot; without it, each topic stays what it is."""
        named = [topic for topic in self.topics.values() if target_of(topic.name)]
        if ordinary is None:
            ordinary = (topic.topic_id for topic in named if not topic.holds_schedules)
        self._level, self.ordinary = level, set(ordinary if replay.lists_ordinary_topics(level) else ())
        for topic in named:
            self._put(topic, topic.partitions, topic.own)

    def schedules_of(self, target: str) -> Topic | None:
        """The schedule topic of `target`, if it has one."""
        topic = self.topics.get(schedule_topic(target))
        return topic if topic is not None and topic.holds_schedules else None

    def retries_of(self, group: str) -> Topic | None:
        """The retry topic of a share group, if it has one. A user's own topic of that name is none."""
        topic = self.topics.get(retry_topic(group))
        return topic if topic is not None and topic.retries is not None and topic.retries.group == group else None

    def retry_owner(self, name: str) -> RetryOwner | None:
        """The owner of a retry topic, without the topics that have been deleted; None for any other name."""
        topic = self.topics.get(name)
        if topic is None or topic.retries is None:
            return None
        return topic.retries._replace(topics=tuple(each for each in topic.retries.topics if each in self.topics))

    def deletion_refusal(self, topic: Topic) -> str:
        """The reason why `topic` is protected from deletion; empty if it is not.

        A topic and its schedule topic are deleted together, so the protection of one covers both.
        """
        partner = self.topics.get(target_of(topic.name)) if topic.holds_schedules else self.schedules_of(topic.name)
        for each in (topic, partner):
            if each is not None and each.own.get(DELETION_PROTECTION) == "true":
                return f"Topic '{each.name}' is protected from deletion by its config {DELETION_PROTECTION}."
        return ""

    def acl_name(self, name: str) -> str:
        """The topic whose ACLs apply to `name`. A schedule topic has those of its target, because its records end up
        there.
        """
        topic = self.topics.get(name)
        return (target_of(name) or name) if topic is None or topic.holds_schedules else name

    def remove(self, name: str) -> Topic:
        """Forget the topic `name`, which exists."""
        topic, self.version = self.topics.pop(name), next(_VERSIONS)
        self.leads.subtract(_count_preferred_leaders(topic.partitions))
        del self.by_id[topic.topic_id]
        self.ordinary.discard(topic.topic_id)
        del self._by_collision_key[collision_key(name)]
        for info in topic.partitions:
            del self.by_group[info.group]
        return topic

    def set_configs(self, name: str, configs: Mapping[str, str]) -> None:
        """Replace the configs of the topic `name`, which exists."""
        self.config_changes += 1
        self._put(self.topics[name], self.topics[name].partitions, dict(configs))

    def set_defaults(self, defaults: Mapping[str, str]) -> None:
        before, self.defaults = self.defaults, dict(defaults)
        self.config_changes += self.defaults != before
        for topic in list(self.topics.values()) if self.defaults != before else ():
            self._put(topic, topic.partitions, topic.own)

    def set_partition(self, name: str, index: int, info: PartitionPlacement) -> None:
        """Replace one partition of the topic `name`, which exists."""
        topic = self.topics[name]
        self.leads[topic.partitions[index].goal[0]] -= 1
        self.leads[info.goal[0]] += 1
        if info.group != topic.partitions[index].group:
            self.by_group[info.group] = self.by_group.pop(topic.partitions[index].group)
            self.version = next(_VERSIONS)
        self._put(topic, (*topic.partitions[:index], info, *topic.partitions[index + 1 :]), topic.own)

    def to_json(self) -> list[Any]:
        """All topics in order of their names, as `from_json` reads them."""
        return [topic_row(topic) for _name, topic in sorted(self.topics.items())]

    @classmethod
    def from_json(cls, rows: Any) -> TopicManager:
        return cls(
            Topic(name, topic_id, tuple(from_json(PartitionPlacement, row) for row in partitions), {}, restored(own))
            for name, topic_id, partitions, own in rows
        )


def _count_preferred_leaders(partitions: Iterable[PartitionPlacement]) -> Counter[NodeName]:
    return Counter([info.goal[0] for info in partitions])


def topic_row(topic: Topic) -> list[Any]:
    return [topic.name, topic.topic_id, list(map(partition_row, topic.partitions)), dict(sorted(topic.own.items()))]


def partition_row(info: PartitionPlacement) -> list[Any]:
    row = [info.group, list(info.replicas), list(map(list, info.founders)), list(info.target), list(info.leaving)]
    return [*row, info.term] if info.term else row
