"""The loads of `benchmarks/traffic.py`: plain traffic, and the shapes that applications give it."""

from argparse import ArgumentTypeError
from collections.abc import Mapping
from typing import Any, NamedTuple

PRODUCERS = 4
REPLAYED, COPIES, FLOOR = "replayed", "copies", "floor"
"""The topic that a replay reads, the one that Kafka Streams writes, and the one that gets the writes of a floor."""


class Load(NamedTuple):
    name: str
    partitions: int = 100
    rate: int = 2000
    groups: int = 1
    members: int = 4
    plan: Mapping[str, Any] = {}
    """Further fields of the generator's `Plan`, which only franz-go knows."""
    configs: Mapping[str, str] = {}
    """The topic's configs."""
    producers: int = PRODUCERS
    meanwhile: str = ""
    """The name of the nodes' other work during the measurement, in `disturbances.py`."""
    client: str = ""
    """The only generator that can run it, if that is not franz-go."""

    @property
    def other_topics(self) -> dict[str, int]:
        sizes = {REPLAYED: 6, COPIES: self.partitions, FLOOR: 3}
        return {name: count for name, count in sizes.items() if name in self.plan.values()}

    def runs_on(self, system: str) -> bool:
        if self.meanwhile:
            return system in ("nebula", "release", "python")
        if system == "limit":
            return not self.plan and self.configs.keys() <= {"retention.bytes", "segment.bytes"}
        if system == "nats":
            return FLOOR not in self.other_topics if "share" in self.plan else not (self.plan or self.configs)
        return not (system == "tls" and COPIES in self.other_topics)


_CHANGELOG = {"cleanup.policy": "compact", "segment.bytes": "1048576", "min.cleanable.dirty.ratio": "0.1"}
_ONE_JOB = {"share": True, "prefetch": 1, "size": 200, "has_backlog": True}
SHAPES = {
    load.name: load
    for load in (
        Load("plain"),
        Load("acks-0", plan={"no_acks": True}),
        Load("append-time", configs={"message.timestamp.type": "LogAppendTime"}),
        Load("changelog", plan={"keys": 5000, "lz4": True}, configs=_CHANGELOG),
        Load("commit-each", plan={"commit_each": True}),
        Load("commit-floor", plan={"commit_each": True, "floor_topic": FLOOR}),
        Load("txn-12", 12, plan={"transaction_ms": 100}),
        Load("txn-100", plan={"transaction_ms": 100}),
        Load("streams", 12, plan={"consumed_topic": COPIES, "warm_up_s": 15}),
        Load("queue", 12, members=8, plan={"share": True}),
        Load("one-job", 12, 6000, members=32, plan=_ONE_JOB),
        Load("one-job-floor", 12, 6000, members=32, plan={**_ONE_JOB, "floor_topic": FLOOR}),
        Load("drain", 12, members=32, plan={**_ONE_JOB, "backlog": 150_000}),
        Load("replay", plan={"replayed_topic": REPLAYED}),
        Load("replay-100", plan={"replayed_topic": REPLAYED, "replay_mb_per_s": 100}),
        Load("retention", 16, 20_000, configs={"retention.bytes": "20000000"}),
        Load("retention-1m", 16, 20_000, configs={"retention.bytes": "20000000", "segment.bytes": "1048576"}),
        Load("retention-100", 100, 20_000, configs={"retention.bytes": "2000000", "segment.bytes": "1048576"}),
        Load("segments-100", 100, 20_000, configs={"segment.bytes": "1048576"}),
        Load("segments-1g", 100, 60_000, configs={"segment.bytes": str(1 << 30)}),
        Load("open-messaging", 100, 30_000, plan={"commit_each": True, "batch_bytes": 131072}, client="java"),
        *(Load(name, meanwhile=name) for name in ("new-topic", "backup", "catch-up", "monitored")),
        Load("stall", 100, 47_000, meanwhile="stall"),
        Load("monitored-1000", 1000, meanwhile="monitored"),
        Load("first-writes", 1500, plan={"warm_up_s": 0}),
        Load("failover", 1500, meanwhile="failover"),
        Load("producers-200", producers=200, plan={"staggered": True}),
    )
}


def parse_loads(text: str) -> list[Load]:
    return list(SHAPES.values()) if text == "shapes" else [SHAPES.get(each) or _plain(each) for each in text.split(",")]


def _plain(text: str) -> Load:
    fields = text.split(":")
    if len(fields) not in (2, 3) or not all(map(str.isdecimal, fields)) or int(fields[0]) < PRODUCERS:
        shapes = ", ".join(SHAPES)
        raise ArgumentTypeError(
            f"{text!r} is neither PARTITIONS:RATE[:GROUPS] with at least 4 partitions, nor one of {shapes}"
        )
    partitions, rate, groups = [*map(int, fields), 1][:3]
    return Load(text, partitions, rate, groups, 2 if groups > 1 else 4)
