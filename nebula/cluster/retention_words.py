"""Says what a topic's configs do to its records. The commands, the console and the health checks share these texts."""

from collections.abc import Container, Mapping

from nebula.cluster.cleaning import RetentionConfig
from nebula.cluster.config_units import in_words
from nebula.cluster.configs import CONSUMED, effective_config, is_tiered
from nebula.cluster.mirrors import MIRROR
from nebula.cluster.topics import COORDINATED


def describe_retention(topic: str, configs: Mapping[str, str], from_cluster: Container[str] = ()) -> str:
    """One sentence that says which records are deleted, and by which config.

    :param configs: the values in force. :param from_cluster: the names of those that are set for the cluster.
    """
    if configs.get(MIRROR):
        return "Records are deleted when the mirror's source deletes them."
    if topic in COORDINATED:
        return "Records are deleted when the nodes no longer need them."
    policy, cases = RetentionConfig.of(configs), []

    def amount(name: str, unit: str) -> str:
        return in_words(name, configs[name]) or f"{configs[name]} {unit}"

    def add(case: str, name: str) -> None:
        cases.append(f"{case} ({name}{' of the cluster' if name in from_cluster else ''})")

    if "compact" in effective_config(configs, "cleanup.policy"):
        add("when their key has a newer record", "cleanup.policy")
    if policy.delete and policy.ms >= 0:
        add(f"when they are {amount('retention.ms', 'ms')} old", "retention.ms")
    if policy.delete and policy.bytes >= 0:
        add(f"when their partition exceeds {amount('retention.bytes', 'bytes')}", "retention.bytes")
    if policy.delete and policy.segments > 0:
        add(f"when their partition exceeds {policy.segments} segments", "nebula.retention.segments")
    if policy.delete and policy.consumed:
        age = f" and they are {amount(CONSUMED, 'ms')} old" if policy.consumed_ms else ""
        add(f"when all groups of the topic have passed them{age}", CONSUMED)
    if cases:
        return f"Records are deleted {', or '.join(cases)}."
    return f"Records are kept, because {'no retention limit is set' if policy.delete else 'cleanup.policy is empty'}."


def limit_command(topic: str, configs: Mapping[str, str], days: float = 7) -> str:
    """The command that limits a topic to the records of some days. Empty if an age limit is no remedy for it."""
    policy = RetentionConfig.of(configs)
    if topic in COORDINATED or configs.get(MIRROR) or policy.consumed or not policy.delete:
        return ""
    name = "local.retention.ms" if is_tiered(configs) else "retention.ms"
    hours = max(1, int(min(days * 24, policy.ms / 2 / 3_600_000) if policy.ms >= 0 else days * 24))
    return f"`nebula topic alter {topic} -c {name}={f'{hours // 24}d' if hours >= 24 else f'{hours}h'}`"
