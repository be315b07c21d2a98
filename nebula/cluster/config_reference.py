"""Writes the manual's page of all configs: ``python -m nebula.cluster.config_reference > docs/configs.md``."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from nebula.cluster.config_edits import BROKER, CLUSTER_ALONE, TOPIC_NAMES
from nebula.cluster.configs import DEFINITIONS, INT32_MAX, INT64_MAX, Definition
from nebula.cluster.group_configs import GROUPS, SHARE_DEFAULTS

HEAD = """# Configs

You can set a topic's configs when you create it, and later with `nebula topic alter TOPIC -c NAME=VALUE`, `kafka-configs` or
any admin client. The `nebula` command takes units, as in `retention.ms=3d`. A change takes effect at once, without a restart.
If a topic does not set a config, the cluster's default
applies (`kafka-configs --entity-type brokers --entity-default --alter`), otherwise the default below. DescribeConfigs says
where a value comes from.

An unknown name is refused, and the error suggests the nearest known one. Some of Kafka's configs are accepted but have no
effect; then the table says so. This page is generated from the code (`python -m nebula.cluster.config_reference`).

## Topics

"""
CLUSTER = """
## The whole cluster

These are the defaults of topic configs, under Kafka's names for them. They cannot be set for one broker alone, because a
partition has replicas on several nodes, and these must agree.

| name | default of |
|---|---|
"""
ALONE = """
These hold for the whole cluster too, but are not defaults of a topic config:

"""
ONE_BROKER = """
## One broker

These can be set for one broker (`--entity-name 1`), or for all brokers that have no value of their own (`--entity-default`).

"""
ONE_GROUP = """
## One consumer group

The names say for which groups they are: those whose members set `group.protocol=consumer`, or share groups. You can set them before the
group exists (`nebula group alter GROUP -c NAME=VALUE`, or `kafka-configs`). The defaults of the first are [settings](settings.md).

"""
ALL_GROUPS = """
The cluster has a default for each config that begins with `share.`, and bounds for some. `nebula group alter --defaults` sets them, by
these names without `group.`: """
STATIC = """
DescribeConfigs for a broker also lists the [node's own settings](settings.md). They are read-only: only a restart with other
flags, `NEBULA_` variables or another TOML file changes them. They have Kafka's name if there is one (`num.partitions`,
`auto.create.topics.enable`, `log.dirs` …), otherwise `nebula.` and the setting's name. If a flag, a variable or the file has
set one, its source is STATIC_BROKER_CONFIG.

Kafka has more configs that can be changed while a broker runs: numbers of threads, buffers of the cleaner, TLS, tiered storage.
Nebula has nothing that they could change, so it refuses them and says why.
"""


def page() -> str:
    rows = "".join(f"| `{broker}` | `{topic}` |\n" for broker, topic in sorted(TOPIC_NAMES.items()))
    return (
        HEAD
        + _table(DEFINITIONS)
        + CLUSTER
        + rows
        + ALONE
        + _table(CLUSTER_ALONE)
        + ONE_BROKER
        + _table(BROKER)
        + ONE_GROUP
        + _table(GROUPS)
        + ALL_GROUPS
        + _words(f"`{name}`" for name in SHARE_DEFAULTS)
        + ".\n"
        + STATIC
    )


def _table(definitions: Mapping[str, Definition]) -> str:
    head = "| name | type | default | values | what it does |\n|---|---|---|---|---|\n"
    return head + "".join(_row(definition) for _name, definition in sorted(definitions.items()))


def _row(definition: Definition) -> str:
    default = f"`{definition.default}`" if definition.default else "empty"
    cells = (f"`{definition.name}`", definition.type, default, _values(definition), definition.doc)
    return f"| {' | '.join(cells)} |\n"


def _values(definition: Definition) -> str:
    if definition.choices == ("",):
        return "a name, or empty"
    if definition.choices:
        return _words(f"`{choice}`" for choice in definition.choices)
    if definition.type in ("string", "list"):
        return "any"
    most = "" if definition.high in (INT32_MAX, INT64_MAX) else f" to {definition.high}"
    return f"from {definition.low}{most}"


def _words(words: Iterable[str]) -> str:
    return ", ".join(words)


if __name__ == "__main__":
    print(page(), end="")
