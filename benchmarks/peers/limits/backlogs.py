"""Background work at one node: whether compaction and lag keep up, and whether a removal delays a new topic."""

import os
import re
import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from itertools import repeat
from math import ceil
from typing import NamedTuple

from nebula.platforms import raise_open_files
from nebula.records.record import build_batch
from nebula.testing.processes import eventually
from peers.limits.node import (
    NAME,
    POLL_S,
    TIMEOUT_S,
    MeasuredNode,
    call_all,
    error_codes,
    expect,
    print_heading,
    wait_until,
)
from peers.limits.trials import (
    DAY_MS,
    TIMEOUT_MS,
    commit_at_start,
    create_topics,
    creation,
    now_ms,
    parts,
    production,
    wait_for_coordinators,
    wait_for_offsets,
)

SMALL_LOGS, LARGE_LOG_RECORDS, REMOVED_MB, OFFSETS = 1000, 3_000_000, 20_000, 100_000
MIN_LARGE_LOG_RECORDS = 100_000
"""More than a segment, so that the log becomes due at any scale."""
SCRAPE_S, LAG_SCRAPES = 15, 5
"""Prometheus's usual interval, and enough scrapes to see a lag that is older than a minute."""


def set_configs(node: MeasuredNode, topic: str, configs: dict[str, object]) -> None:
    rows = [{"name": name, "config_operation": 0, "value": str(value)} for name, value in configs.items()]
    resource = {"resource_type": 2, "resource_name": topic, "configs": rows}
    node.call("IncrementalAlterConfigs", 1, {"resources": [resource]})


def create_topic(node: MeasuredNode, name: str, partitions: int) -> None:
    node.call("CreateTopics", 5, creation({name: partitions}))
    wait_for_offsets(node, {name: partitions}, 0)


def backlog(node: MeasuredNode, name: str) -> float:
    (size,) = re.findall(rf'^nebula_backlog{{\w+="{name}"}} (\S+)$', node.http("GET", "/metrics").decode(), re.M)
    return float(size)


def compaction(node: MeasuredNode, scale: float) -> float:
    """Return the time from the change that makes the small logs due until the last one is compacted."""

    def batch(keys: Iterable[int]) -> bytes:
        written_ms = now_ms()
        return build_batch([(b"%d" % key, bytes(100), (), written_ms) for key in keys])

    def count_compacted() -> int:
        """Count the small logs in which only the last segment, which is still open, is not compacted."""
        return len(set(re.findall(r"\bsmall-(\d+): compacted up to 400@", node.cluster.log(NAME))))

    def count_large_passes() -> int:
        return node.cluster.log(NAME).count("large-0: compacted")

    logs, not_due = ceil(SMALL_LOGS * scale), {"cleanup.policy": "compact", "min.compaction.lag.ms": DAY_MS}
    with node.step("write"):
        create_topic(node, "large", 1)
        create_topic(node, "small", logs)
        set_configs(node, "large", not_due)
        set_configs(node, "small", not_due | {"segment.bytes": 16 << 10})
        for keys in parts(max(MIN_LARGE_LOG_RECORDS, ceil(LARGE_LOG_RECORDS * scale)), 5000):
            node.call("Produce", 9, production("large", [0], batch(key // 2 for key in keys)))
        for indexes in [*parts(logs, 100)] * 5:
            node.call("Produce", 9, production("small", indexes, batch(key % 10 for key in range(100))))
    with node.step("begin a pass over the large log"):
        set_configs(node, "large", {"min.compaction.lag.ms": 0})
        wait_until("the large log is due", lambda: backlog(node, "compaction") or count_large_passes())
    with node.step("compact the small logs"):
        began = time.monotonic()
        set_configs(node, "small", {"min.compaction.lag.ms": 0})
        wait_until("the small logs are compacted", lambda: count_compacted() == logs)
        seconds = time.monotonic() - began
    print("  passes over the large log that have ended meanwhile:", count_large_passes())
    (reader,) = node.connect(1)
    expect([index for index in range(logs) if reader.fetch("small", index, 0)["values"][0][0] == 0], [])
    return seconds


def removal(node: MeasuredNode, scale: float) -> float:
    """Return the longest time from a topic's creation until its first write is acknowledged, during the removal."""

    def create_and_write(topic: str) -> float:
        began, write = time.monotonic(), production(topic, [0], build_batch([(None, b"x", (), now_ms())]))
        node.call("CreateTopics", 5, creation({topic: 1}))
        eventually(f"{topic} takes a record", lambda: not error_codes(node.request("Produce", 9, write)), TIMEOUT_S)
        return time.monotonic() - began

    partitions, megabyte = 10, build_batch([(None, os.urandom(10_000), (), now_ms()) for _ in range(100)])
    with node.step("write"):
        create_topic(node, "old", partitions)
        writes = repeat(production("old", range(partitions), megabyte), ceil(REMOVED_MB * scale / partitions))
        call_all(node.connect(2), "Produce", 9, writes)
    with node.step("delete, and create new topics"):
        node.call("DeleteTopics", 5, {"topic_names": ["old"], "timeout_ms": TIMEOUT_MS})
        waits = [create_and_write("new0")]
        while backlog(node, "replica_removal"):
            waits.append(create_and_write(f"new{len(waits)}"))
            time.sleep(POLL_S)
    print(f"  new topics during the removal: {len(waits)}")
    return max(waits)


def lag(node: MeasuredNode, scale: float) -> float:
    """Return the greatest age of a group's lag in a scrape.

    Each partition gets a record every second, so the size of a lag tells when it was measured. A lag that is missing
    counts as being as old as the commits.
    """

    def oldest_lag_s() -> float:
        metrics = node.http("GET", "/metrics").decode()
        lags = Counter[str]()
        for group, records in re.findall(r'^nebula_group_lag_records{group="(\w+)".*} (\S+)$', metrics, re.M):
            lags[group] += int(float(records))
        return time.monotonic() - written_at[min(lags[group] for group in groups) // partitions]

    partitions = create_topics(node, 100, 100)["t0"]
    groups = [f"g{number}" for number in range(ceil(OFFSETS * scale / partitions))]
    wait_for_coordinators(node, groups)
    with node.step("commit, 100 for each group"):
        call_all(node.connect(10), "OffsetCommit", 7, (commit_at_start(group, partitions) for group in groups))
    written_at, ages = [time.monotonic()], [0.0]
    with node.step(f"scrape every {SCRAPE_S} s"):
        for _ in range(1 + ceil(LAG_SCRAPES * scale)):
            while time.monotonic() < written_at[0] + SCRAPE_S * (len(ages) - 1):
                node.call("Produce", 9, production("t0", range(partitions), build_batch([(None, b"x", (), now_ms())])))
                written_at.append(time.monotonic())
                time.sleep(1)
            ages.append(oldest_lag_s())
    print("  the oldest lag of each scrape (s):", *(f"{age:.0f}" for age in ages[1:]))
    return max(ages)


class Figure(NamedTuple):
    measure: Callable[[MeasuredNode, float], float]
    meaning: str
    goal_s: float


FIGURES = {
    "compaction": Figure(compaction, "all small logs are compacted", 120),
    "removal": Figure(removal, "a new topic's first write", 1),
    "lag": Figure(lag, "the age of the oldest lag", 60),
}


def measure_backlogs(names: Iterable[str], scale: float) -> bool:
    """Measure each figure on a new node. Return whether all have met their goals."""
    raise_open_files()
    lines, has_passed = [], True
    for name in names:
        figure = FIGURES[name]
        print_heading(name)
        with ExitStack() as stack:
            seconds = figure.measure(MeasuredNode(stack, is_secured=False), scale)
        is_met = seconds <= figure.goal_s
        has_passed &= is_met
        lines.append(f"{name:12}{figure.meaning:32}{seconds:8.2f}{figure.goal_s:8}  {'ok' if is_met else 'missed'}")
    print(f"\n{'figure':44}{'s':>8}{'goal':>8}", *lines, sep="\n")
    return has_passed
