"""The operations of a storm: one function each. `OPERATIONS` says how often each is chosen.

Simulated clusters run them too, so they are coroutines, and use the cluster only through `OperatedCluster`. In a storm,
each runs on a thread, where awaited calls complete synchronously (`awaited.py`).

An operation may fail while a node has a fault.
Then it may have been carried out all the same, and what it has recorded in the history holds in both cases.
"""

from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from random import Random
from typing import Any, Protocol

from nebula.errors.client import GroupNotEmpty, InvalidGroup
from nebula.model import NebulaError, TopicPartition
from nebula.testing.history.recorder import History
from nebula.testing.storm.timeline import Timeline
from nebula.testing.storm.topics import OperatedTopic, OperatedTopics

MAX_TOPICS = 5
"""How many topics there may be at the same time."""
CONFIGS: tuple[dict[str, str], ...] = (
    {},
    {"segment.bytes": "200000"},
    {"segment.bytes": "100000", "retention.bytes": "1000000"},
    {"segment.bytes": "100000", "cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.1"},
)
"""Configs of new topics."""
CHANGES: tuple[dict[str, str], ...] = (
    {"segment.bytes": "50000"},
    {"segment.bytes": "8388608", "segment.ms": "2000"},
    {"max.message.bytes": "2000000", "compression.type": "zstd"},
    {"compression.type": "producer", "message.timestamp.type": "LogAppendTime"},
    {"min.insync.replicas": "1", "write.caching": "false"},
    {"retention.bytes": "2000000"},
    {"retention.ms": "10000", "segment.ms": "5000"},
    {"cleanup.policy": "compact,delete", "segment.bytes": "100000", "min.cleanable.dirty.ratio": "0.1"},
    {"cleanup.policy": "delete"},
)
"""Changes of configs for topics in use."""
SIZES = ("segment.bytes", "retention.bytes")
"""The configs that are scaled down with the size of the cluster's logs."""
ELECT_LEADERS = 43
HARMLESS_ELECTION_ERRORS = (84, 80)
"""ElectLeaders' error codes if the first replica leads already, or its node is being restarted."""
LEAVE_TIMEOUT_S = 60.0
"""How long the members of a group may take to leave it."""


class Refused(NebulaError):
    """The cluster rejected an operation."""

    code = "NEB-9001"


class OperatedCluster(Protocol):
    """A cluster, real or simulated, and what is known of its topics."""

    topics: OperatedTopics
    timeline: Timeline
    history: History
    """The clients' operations and observations."""
    copies: tuple[int, ...]
    """How many replicas a new topic may have. Where disks lose records, one replica is too few."""
    max_replicas: int
    """How many replicas a move may give a topic. It does not exceed the number of nodes."""
    max_partitions: int
    """The maximum number of partitions of a topic."""
    kept_partitions: int
    """Partitions of the topic that is never deleted."""
    size_divisor: int
    """The factor by which logs are smaller than those of a storm."""

    @property
    def admin(self) -> Any:
        """A client with the methods of `NebulaClient`. Each returns an awaitable."""

    def call(self, api_key: int, version: int, body: dict[str, Any]) -> Awaitable[dict[str, Any]]:
        """Send a Kafka request for which the client has no method."""

    def until(self, what: str, reached: Callable[[], object], seconds: float) -> Awaitable[None]:
        """Wait until `reached` returns true. :raises NebulaError: that takes longer than `seconds`."""


ClusterOperation = Callable[[OperatedCluster, Random], Coroutine[Any, Any, None]]


async def create(cluster: OperatedCluster, rng: Random) -> None:
    """Create a topic, often with the name of a deleted one."""
    if len(cluster.topics.live()) >= MAX_TOPICS:
        return await delete(cluster, rng)
    name, partitions = cluster.topics.name(rng)
    count = max(partitions, rng.randint(1, cluster.max_partitions // 2))
    configs = _scale_configs(cluster, rng.choice(CONFIGS))
    await _create_topic(cluster, name, count, rng.choice(cluster.copies), configs, again=partitions > 0)


async def create_kept(cluster: OperatedCluster, rng: Random) -> None:
    """Create a topic that is never deleted, so that it gets a long history."""
    configs = _scale_configs(cluster, {"segment.bytes": "300000"})
    await _create_topic(cluster, cluster.topics.name(rng)[0], cluster.kept_partitions, 3, configs, kept=True)


async def _create_topic(
    cluster: OperatedCluster,
    name: str,
    partitions: int,
    replicas: int,
    configs: Mapping[str, str],
    again: bool = False,
    kept: bool = False,
) -> None:
    if "compact" not in configs.get("cleanup.policy", ""):
        configs = {**cluster.topics.tier_configs, **configs}
    recorded = cluster.history.topic(name)
    topic = OperatedTopic(name, partitions, replicas, dict(configs), recorded, cluster.topics.groups, again, kept)
    what = f"{topic.name}, {topic.partitions} partitions on {topic.replicas} nodes {topic.configs or ''}"
    with cluster.timeline.doing("create", what):
        await cluster.admin.create_topic(topic.name, topic.partitions, topic.replicas, topic.configs)
        cluster.topics.add(topic)


def _scale_configs(cluster: OperatedCluster, configs: Mapping[str, str]) -> dict[str, str]:
    """Scale the sizes in these configs to this cluster's logs."""
    return {
        name: str(int(value) // cluster.size_divisor) if name in SIZES else value for name, value in configs.items()
    }


async def delete(cluster: OperatedCluster, rng: Random) -> None:
    """Delete a topic while clients write to it and read it. Sometimes create it again at once."""
    live = [topic for topic in cluster.topics.live() if not topic.kept]
    topic = rng.choice(live) if live else None
    if topic is None or not cluster.topics.end(topic):
        return
    with cluster.timeline.doing("delete", topic.name) as deletion:
        await cluster.admin.delete_topic(topic.name)
    if not deletion.done:
        return
    if cluster.topics.again and rng.random() < 0.3:
        await _create_topic(cluster, topic.name, topic.widest, topic.replicas, topic.configs, again=True)
    else:
        cluster.topics.free(topic)


async def grow(cluster: OperatedCluster, rng: Random) -> None:
    """Add partitions to a topic."""
    topic = _random_topic(cluster, rng)
    if topic is None or topic.partitions >= cluster.max_partitions or not topic.growing.acquire(blocking=False):
        return
    added = rng.randint(1, 3)
    try:
        with cluster.timeline.doing("grow", f"{topic.name} by {added}", topic):
            # An earlier request without a response may have been executed.
            current = len((await cluster.admin.describe_topic(topic.name)).partitions)
            topic.widest = current + added
            await cluster.admin.add_partitions(topic.name, current + added)
            topic.partitions = current + added
    finally:
        topic.growing.release()


async def move(cluster: OperatedCluster, rng: Random) -> None:
    """Begin to move some partitions of a topic to other nodes, sometimes to more or fewer of them."""
    topic = _random_topic(cluster, rng)
    if topic is None:
        return
    if rng.random() < 0.2:
        topic.replicas = rng.choice((*cluster.copies, cluster.max_replicas))
    chosen = rng.sample(range(topic.partitions), rng.randint(1, topic.partitions))
    with cluster.timeline.doing("move", f"{topic.name}: partitions {chosen} to {topic.replicas} nodes", topic):
        ids = sorted(node.id for node in await cluster.admin.nodes())
        goals = {TopicPartition(topic.name, each): rng.sample(ids, min(topic.replicas, len(ids))) for each in chosen}
        await cluster.admin.move_replicas(goals)


async def elect(cluster: OperatedCluster, rng: Random) -> None:
    """Let the first replica of each partition of a topic lead."""
    topic = _random_topic(cluster, rng)
    if topic is None:
        return
    with cluster.timeline.doing("elect", topic.name, topic):
        rows = [{"topic": topic.name, "partitions": list(range(topic.partitions))}]
        body = {"election_type": 0, "topic_partitions": rows, "timeout_ms": 20_000}
        response = await cluster.call(ELECT_LEADERS, 2, body)
        parts = [part for row in response["replica_election_results"] for part in row["partition_result"]]
        failures = {
            part["error_code"]: part.get("error_message")
            for part in (response, *parts)
            if part["error_code"] not in (0, *HARMLESS_ELECTION_ERRORS)
        }
        if failures and topic.ended is None:
            raise Refused(f"errors by code: {failures}")


async def trim(cluster: OperatedCluster, rng: Random) -> None:
    """Delete the oldest records of a partition."""
    topic = _random_topic(cluster, rng)
    if topic is None or "compact" in topic.configs.get("cleanup.policy", ""):
        return
    partition = rng.randrange(topic.partitions)
    with cluster.timeline.doing("trim", f"{topic.name}-{partition}", topic):
        low, high = (await cluster.admin.offsets(topic.name)).get(partition, (-1, -1))
        if high > low >= 0:
            before = rng.randint(low, high)
            topic.recorded.trim(partition, before)
            try:
                topic.recorded.trimmed(partition, await cluster.admin.delete_records(topic.name, partition, before))
            finally:
                for successor in cluster.topics.successors(topic):
                    successor.recorded.trim(partition, before)


async def configure(cluster: OperatedCluster, rng: Random) -> None:
    """Change configs of a topic in use, such as its segment size, retention or compaction."""
    topic = _random_topic(cluster, rng)
    if topic is None:
        return
    allowed = [each for each in CHANGES if not topic.kept or "retention" not in str(each)]
    allowed = [each for each in allowed if not topic.is_tiered or "compact" not in str(each)]
    changes = _scale_configs(cluster, rng.choice(allowed))
    with cluster.timeline.doing("configure", f"{topic.name}: {changes}", topic):
        topic.configure(changes)
        try:
            await cluster.admin.alter_topic_configs(topic.name, changes)
        finally:
            for successor in cluster.topics.successors(topic):
                successor.configure(changes)


async def reset(cluster: OperatedCluster, rng: Random) -> None:
    """Wait until a topic's group has no members, and then set it to the beginning or delete it.
    Both have the same effect."""
    topic = _random_topic(cluster, rng)
    if topic is None or topic.resting or not topic.read:
        return
    topic.resting = True
    try:
        with cluster.timeline.doing("reset", f"the group of {topic.name}", topic) as operation:
            await cluster.until("the group's consumers ended", lambda: not topic.members, LEAVE_TIMEOUT_S)
            await cluster.until(
                "nobody asks for its offsets", lambda: topic.setting.acquire(blocking=False), LEAVE_TIMEOUT_S
            )
            try:
                await _set_to_the_beginning(cluster, rng, topic)
            except GroupNotEmpty:  # a LeaveGroup was lost with the coordinator, and that session has not ended
                cluster.timeline.note(f"   the group of {topic.name} still lists a member that is gone: not changed")
            finally:
                topic.setting.release()
        if not operation.done:
            topic.new_group()  # the old group's position is now unknown
        topic.read = False
    finally:
        topic.resting = False


async def _set_to_the_beginning(cluster: OperatedCluster, rng: Random, topic: OperatedTopic) -> None:
    if rng.random() < 0.3:
        with suppress(InvalidGroup):  # it was deleted before, and no member has joined since
            await cluster.admin.delete_group(topic.group.name)
    else:
        await cluster.admin.reset_group(topic.group.name, topic.name, "earliest")
    for partition in range(topic.partitions):
        topic.group.reset(partition, 0)


async def look(cluster: OperatedCluster, rng: Random) -> None:
    """Run all the read-only queries that an operator would use."""
    topic = _random_topic(cluster, rng)
    if topic is None:
        return
    with cluster.timeline.doing("look", f"at {topic.name}", topic):
        admin = cluster.admin
        info = await admin.describe_topic(topic.name)
        await admin.topic_configs(topic.name)
        await admin.quorums([TopicPartition(topic.name, row.partition) for row in info.partitions])
        if topic.group.name in [row.name for row in await admin.groups()]:
            with suppress(InvalidGroup):  # deleted meanwhile
                await admin.describe_group(topic.group.name)
                await admin.group_lag(topic.group.name, seconds=True)


def _random_topic(cluster: OperatedCluster, rng: Random) -> OperatedTopic | None:
    live = cluster.topics.live()
    return rng.choice(live) if live else None


OPERATIONS: dict[ClusterOperation, int] = {
    create: 4,
    delete: 3,
    grow: 3,
    move: 4,
    elect: 2,
    trim: 3,
    configure: 3,
    reset: 2,
    look: 3,
}
"""How often each is drawn, in relation to the others."""
