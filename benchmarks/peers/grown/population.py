"""The topics and clients of a grown cluster."""

from dataclasses import dataclass
from typing import Any

PREFIX = "app-"
"""The beginning of the names of all topics and groups of the crowd."""
BYSTANDER, LARGE = "bystander", f"{PREFIX}large"
PARTITIONS_PER_TOPIC, BYSTANDER_PARTITIONS = 5, 3
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "30000", "min.cleanable.dirty.ratio": "0.01"}
"""Each compacted partition becomes due at most twice a minute."""
PRODUCER_INTERVAL_S = 10.0
TRANSIENT_EVERY = 41
"""One in so many producers connects anew for each record. It is prime, so they are spread over all kinds of topics."""


@dataclass(frozen=True, kw_only=True)
class Population:
    """The defaults are those of scale 1."""

    topics: int = 400
    compacted_topics: int = 60
    queues: int = 20
    """Topics with a share group each."""
    groups: int = 300
    consumers: int = 1000
    workers: int = 200
    large_partitions: int = 100
    large_mb: int = 500

    @classmethod
    def at_scale(cls, scale: float) -> Population:
        """Every kind of topic and client remains, however small the scale."""
        sizes = {name: max(1, round(size * scale)) for name, size in vars(cls()).items()}
        sizes["topics"] = max(sizes["topics"], sizes["queues"] + max(sizes["groups"], sizes["compacted_topics"] + 1))
        sizes["consumers"] = min(sizes["consumers"], sizes["groups"] * PARTITIONS_PER_TOPIC)
        return cls(**sizes)

    @property
    def partitions(self) -> int:
        """Each has one producer."""
        return self.topics * PARTITIONS_PER_TOPIC

    @property
    def ready_count(self) -> int:
        """The crowd's count `ready` when all its clients work."""
        return self.partitions + self.consumers + self.queues

    def names(self) -> list[str]:
        """The topics: first the compacted ones, and last the queues."""
        return [f"{PREFIX}{number}" for number in range(self.topics)]

    def crowd(self, interval_s: float, slowdown: float) -> dict[str, Any]:
        """The clients, as `Crowd` in crowd.go reads them."""
        names = self.names()
        partitions = [(name, index) for index in range(PARTITIONS_PER_TOPIC) for name in names]
        return {
            "producers": [
                {"topic": name, "partition": index, "is_transient": number % TRANSIENT_EVERY == 0}
                for number, (name, index) in enumerate(partitions)
            ],
            "consumers": _members(names[: self.groups], self.consumers),
            "workers": _members(names[-self.queues :], self.workers),
            "interval_s": interval_s,
            "slowdown": slowdown,
        }

    def __str__(self) -> str:
        return (
            f"{self.partitions:,} partitions ({self.compacted_topics * PARTITIONS_PER_TOPIC:,} compacted) and "
            f"producers, {self.consumers:,} consumers in {self.groups:,} groups, {self.workers:,} queue workers, "
            f"a large topic of {self.large_mb:,} MB"
        )


def _members(topics: list[str], count: int) -> list[dict[str, str]]:
    """Spread members evenly over one group per topic. Those of a group start together."""
    return [
        {"group": f"{name}-readers", "topic": name} for name in (topics[n * len(topics) // count] for n in range(count))
    ]
