"""The catalogs of backups, and the clusters of earlier releases from which a backup is made.

Chunks and the objects of tiered storage need no conversion. Older ones only lack what later releases added beside them
(seals, checksums of offsets, descriptions), and their readers treat each of these as optional.
"""

from typing import Any

from nebula.levels import Level


def current_catalog(fields: dict[str, Any]) -> dict[str, Any]:
    """A catalog's fields, with those of topics that releases before 0.5.0 did not write, and with `is_before_0_3`."""
    rows = fields["topics"]
    topics = {name: _missing_topic_fields() | row for name, row in rows.items()}
    return fields | {"topics": topics, "is_before_0_3": any("epochs" not in row for row in rows.values())}


def _missing_topic_fields() -> dict[str, Any]:
    return {"epochs": {}, "sealed_from": {}, "checksums": {}, "is_selected": False, "is_mirrored": None, "doubts": []}


def names_retry_owners(level: Level) -> bool:
    """Whether the retry topics of a cluster name their groups. Kafka has level 0."""
    return level >= 9


def lists_schedules_as_ordinary(level: Level) -> bool:
    """Whether a cluster's listing does not tell schedule topics from others, as with Kafka and release 0.4.0."""
    return level in (0, 6)
