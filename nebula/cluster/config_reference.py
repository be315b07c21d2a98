"""Writes the manual's page of all configs: ``python -m nebula.cluster.config_reference > docs/configs.md``."""

from collections.abc import Iterable, Mapping

from nebula.cluster.config_edits import BROKER, CLUSTER_ALONE, TOPIC_NAMES
from nebula.cluster.configs import DEFINITIONS, INT32_MAX, INT64_MAX, Definition
from nebula.cluster.group_configs import GROUPS, SHARE_DEFAULTS

HEAD = """# Topic, broker and group configs

Set a topic's configs when you create it, or later with `nebula topic alter TOPIC -c NAME=VALUE`, `kafka-configs` or any admin client. The
`nebula` command accepts units, as in `retention.ms=3d`. Changes take effect immediately, without a restart.

If a topic does not set a config, the cluster default applies (`kafka-configs --entity-type brokers --entity-default --alter`). Without a
cluster default, the default on this page applies. DescribeConfigs reports the source of each value.

An unknown name is rejected, and the error suggests the closest known name. Some of Kafka's configs are accepted but have no effect, as
their descriptions say. This page is generated from the code (`python -m nebula.cluster.config_reference`).

## Topic configs

"""  # noqa: E501
CLUSTER = """
## Cluster-wide configs

These configs set the cluster defaults of topic configs, under Kafka's broker config names. They cannot be set for a single broker, because
all replicas of a partition must use the same value.

| Name | Topic config |
|---|---|
"""  # noqa: E501
ALONE = """
These configs are also cluster-wide, but have no corresponding topic config:

"""
ONE_BROKER = """
## Per-broker configs

These configs can be set for one broker (`--entity-name 1`), or as the default for all brokers (`--entity-default`).

"""
ONE_GROUP = """
## Group configs

A config's prefix says which type of group it applies to: `consumer.` to groups with `group.protocol=consumer`, `streams.` to Kafka Streams
groups, and the others to share groups. You can set them before the group exists, with `nebula group alter GROUP -c NAME=VALUE` or
`kafka-configs`. The default session timeout and heartbeat interval of consumer groups are [node settings](settings.md).

"""  # noqa: E501
ALL_GROUPS = """
## Cluster defaults of share groups

Each `share.` config has a cluster default, and some have cluster-wide limits. Set them with `nebula group alter --defaults`, using these
names without the prefix `group.`: """  # noqa: E501
STATIC = """
## Read-only broker configs

DescribeConfigs for a broker also lists the [node settings](settings.md). To change them, restart the node with different flags, `NEBULA_`
variables or TOML file. A setting appears under Kafka's name if it has one (`num.partitions`, `auto.create.topics.enable`, `log.dirs` …),
and otherwise under its own name with the prefix `nebula.`. If it was set explicitly, its source is STATIC_BROKER_CONFIG.

Kafka has further dynamic broker configs, for thread counts, log cleaner buffers, TLS and remote log managers. They have no equivalent in
Nebula, which rejects them with an explanation.
"""  # noqa: E501


def page() -> str:
    rows = "".join(f"| `{broker}` | `{topic}` |\n" for broker, topic in sorted(TOPIC_NAMES.items()))
    return (
        HEAD
        + _sections(DEFINITIONS)
        + CLUSTER
        + rows
        + ALONE
        + _sections(CLUSTER_ALONE)
        + ONE_BROKER
        + _sections(BROKER)
        + ONE_GROUP
        + _sections(GROUPS)
        + ALL_GROUPS
        + _words(f"`{name}`" for name in SHARE_DEFAULTS)
        + ".\n"
        + STATIC
    )


def _sections(definitions: Mapping[str, Definition]) -> str:
    """A section for each config. A table with all their facts would be too wide for the site."""
    return "\n".join(_section(definition) for _name, definition in sorted(definitions.items()))


def _section(definition: Definition) -> str:
    default = f"`{definition.default}`" if definition.default else "empty"
    facts = f"Type: {definition.type}. Default: {default}. Valid values: {_values(definition)}."
    return f"### `{definition.name}`\n\n{definition.doc}\n\n{facts}\n"


def _values(definition: Definition) -> str:
    if definition.choices == ("",):
        return "a name, or empty"
    if definition.choices:
        return _words(f"`{choice}`" for choice in definition.choices)
    if definition.type in ("string", "list"):
        return "any"
    upper_bound = " or more" if definition.high in (INT32_MAX, INT64_MAX) else f" to {definition.high}"
    return ("`false`, `true`, " if definition.type == "boolean|long" else "") + f"{definition.low}{upper_bound}"


def _words(words: Iterable[str]) -> str:
    return ", ".join(words)


if __name__ == "__main__":
    print(page(), end="")
