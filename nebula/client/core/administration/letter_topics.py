"""Creates dead letter topics. They keep their records until someone deletes them."""

from contextlib import suppress

from nebula.client.core.administration.admin import TopicCalls
from nebula.errors.client import InvalidConfig, TopicExists
from nebula.records.letters import LETTER_TOPIC_CONFIGS, LETTERS_ALLOWED


async def create_letter_topic(admin: TopicCalls, name: str, deadline: float, partitions: int = -1) -> None:
    """Create a dead letter topic. An existing topic keeps its configs."""
    with suppress(TopicExists):
        try:
            await admin.create(name, deadline, partitions, configs=LETTER_TOPIC_CONFIGS)
        except InvalidConfig:  # a broker without KIP-1191
            await admin.create(name, deadline, partitions, configs=LETTER_TOPIC_CONFIGS | {LETTERS_ALLOWED: None})
