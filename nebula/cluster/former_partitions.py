"""The earlier partition counts of a topic, which tell where else the record of an ID or a key may lie.

They are a topic config, so that backups, tiers and mirrors carry them. A copy that takes its partitions from a later
time than its configs must add the counts in between.
"""

from collections.abc import Mapping

from nebula.cluster.configs import FORMER_PARTITIONS


def former_counts(configs: Mapping[str, str]) -> dict[int, int]:
    """The earlier partition counts in a topic's configs, each with the time in milliseconds at which it ended."""
    pairs = (each.strip().partition("@")[::2] for each in configs.get(FORMER_PARTITIONS, "").split(","))
    return {int(count): int(end_ms) for count, end_ms in pairs if count.isdecimal() and end_ms.isdecimal()}


def former_counts_config(*sources: Mapping[int, int]) -> dict[str, str]:
    """The config that lists the counts of all sources, each with its latest end. It is empty if there are none."""
    counts = dict(sorted(pair for source in sources for pair in source.items()))
    return {FORMER_PARTITIONS: ",".join(f"{count}@{end_ms}" for count, end_ms in counts.items())} if counts else {}
