"""Creates dead letter topics."""

from contextlib import suppress

from nebula.client.core.administration.admin import TopicCalls
from nebula.client.core.producing.schedules import cluster_level
from nebula.errors.client import InvalidConfig, TopicExists
from nebula.records.letters import LETTER_TOPIC_CONFIGS, LETTERS_ALLOWED


async def create_letter_topic(admin: TopicCalls, name: str, deadline: float, partitions: int = -1) -> None:
    """Create a dead letter topic. An existing topic keeps its configs."""
    is_kafka = not await cluster_level(admin._cluster, deadline)
    configs = LETTER_TOPIC_CONFIGS | ({"retention.ms": "-1"} if is_kafka else {})  # Kafka's default is seven days
    with suppress(TopicExists):
        try:
            await admin.create(name, deadline, partitions, configs=configs)
        except InvalidConfig:  # a broker without KIP-1191
            await admin.create(name, deadline, partitions, configs=configs | {LETTERS_ALLOWED: None})
