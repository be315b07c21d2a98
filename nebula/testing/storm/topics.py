"""The topics of a storm, what was done to each, and what clients saw of it."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count
from random import Random
from threading import Lock

from nebula.testing.history import recorder

WRITE_AFTER_DELETION_S = 1.0
"""How many seconds writers continue with a topic after its deletion was asked for,
so that topics are deleted while in use."""


@dataclass(slots=True, eq=False)
class OperatedTopic:
    """A topic from its creation to its deletion.
    If it is created again, that is another `OperatedTopic` with the same name."""

    name: str
    partitions: int
    replicas: int
    configs: dict[str, str]
    recorded: recorder.RecordedTopic
    """The clients' operations on the topic and their observations, for the checker."""
    groups: Iterator[int]
    """Numbers for the names of consumer groups."""
    again: bool = False
    """Whether an earlier topic had the same name."""
    kept: bool = False
    """Whether the topic is exempt from deletion."""
    ended: float | None = None
    """When its deletion was asked for. From then on nothing is expected of it."""
    widest: int = 0
    """The highest possible partition count, allowing for operations without a response."""
    read: bool = False
    """Whether the topic's group has received records."""
    members: int = 0
    """How many members the topic's group has now."""
    resting: bool = False
    """Whether consumers must leave the topic's group, because its offsets are about to be reset."""
    was_recompressed: bool = False
    """Whether the brokers have ever been told to compress its batches."""
    setting: Lock = field(default_factory=Lock)
    """Held while the group's offsets are set or fetched,
    so that a response from before a reset is not recorded after it."""
    growing: Lock = field(default_factory=Lock)
    """Taken while partitions are added, because the request names the new number of partitions."""
    lock: Lock = field(default_factory=Lock)

    group: recorder.RecordedGroup = field(init=False)
    """The topic's consumer group."""

    def __post_init__(self) -> None:
        self.widest = self.partitions
        self.configure(self.configs)
        self.new_group()

    def configure(self, changes: dict[str, str]) -> None:
        """Remember changes of configs. Call it before the cluster is asked for them."""
        self.configs |= changes
        self.was_recompressed |= changes.get("compression.type", "producer") != "producer"
        self.recorded.retained |= "retention.bytes" in changes or "retention.ms" in changes
        self.recorded.compacted |= "compact" in changes.get("cleanup.policy", "")

    @property
    def is_tiered(self) -> bool:
        return self.configs.get("remote.storage.enable") == "true"

    def new_group(self) -> None:
        """Consumers use another group from now on.
        It has a name that no group had before, so that no old offset counts."""
        self.group = self.recorded.group(f"readers-of-{self.name}-{next(self.groups)}")

    @contextmanager
    def reading(self, grouped: bool) -> Iterator[bool]:
        """Wrap the use of a consumer. Yields False while the topic's group must stay empty."""
        with self.lock:
            allowed = not (grouped and self.resting)
            self.members += grouped and allowed
        try:
            yield allowed
        finally:
            with self.lock:
                self.members -= grouped and allowed


class OperatedTopics:
    """All topics of a storm. Every thread may use it."""

    def __init__(self, again: bool = True, now: Callable[[], float] = time.monotonic) -> None:
        """Begin without topics.

        :param again: whether a new topic may reuse the name of a deleted one.
        :param now: the cluster's clock, in seconds.
        """
        self.again = again
        self.tier_configs: dict[str, str] = {}
        """Configs that new topics get in addition, unless they are compacted."""
        self.groups = count(1)
        self._now = now
        self._lock = Lock()
        self._all: list[OperatedTopic] = []
        self._taken: set[str] = set()
        """Names of topics that exist, or that are being created or deleted."""
        self._names = 0

    def name(self, rng: Random) -> tuple[str, int]:
        """A name for a new topic, and how many partitions the last topic of this name had; 0 for a new name.

        The new topic must not have fewer: clients may still hold records for a partition that would not come back.
        """
        with self._lock:
            free = {topic.name: topic.widest for topic in self._all if topic.name not in self._taken}
            name, partitions = (
                rng.choice(sorted(free.items())) if self.again and free and rng.random() < 0.5 else ("", 0)
            )
            if not name:
                self._names += 1
                name = f"t{self._names}"
            self._taken.add(name)
            return name, partitions

    def free(self, topic: OperatedTopic) -> None:
        """The topic is deleted, so another one may have its name."""
        with self._lock:
            self._taken.discard(topic.name)

    def add(self, topic: OperatedTopic) -> None:
        with self._lock:
            self._all.append(topic)

    def all(self) -> list[OperatedTopic]:
        """All topics, with the deleted ones."""
        with self._lock:
            return list(self._all)

    def successors(self, topic: OperatedTopic) -> list[OperatedTopic]:
        """The later topics with the name of `topic`.
        A request that names it may have reached one of them in a retry."""
        with self._lock:
            return [each for each in self._all[self._all.index(topic) + 1 :] if each.name == topic.name]

    def live(self) -> list[OperatedTopic]:
        """The topics whose deletion was not asked for."""
        with self._lock:
            return [topic for topic in self._all if topic.ended is None]

    def end(self, topic: OperatedTopic) -> bool:
        """Mark a topic as deleted. Call it before the cluster is asked to.
        False if another thread has done so already."""
        with self._lock:
            first, topic.ended = topic.ended is None, topic.ended or self._now()
            topic.recorded.end()
            return first

    def pick(self, rng: Random) -> OperatedTopic | None:
        """A random topic to write to. It may be one that is just being deleted."""
        now = self._now()
        with self._lock:
            candidates = [
                topic for topic in self._all if topic.ended is None or now - topic.ended < WRITE_AFTER_DELETION_S
            ]
        return rng.choice(candidates) if candidates else None
