"""The configs that nodes of earlier releases describe, from which backups and mirrors copy topics."""

from collections.abc import Container


def current_defaults(described: Container[str], built_in: Container[str]) -> dict[str, str]:
    """Today's values for the limits that nobody has set for a topic of Nebula; nothing for a topic of Kafka.

    Up to 0.8.0, the nodes described Kafka's defaults for them. A copy would then have limits that nobody has set.

    :param described: the names of the topic's configs. :param built_in: those that have their built-in default.
    """
    names = ("retention.ms", "delete.retention.ms") if "nebula.retention.groups" in described else ()
    return {name: "-1" for name in names if name in built_in}
