"""The catalogs of backups.

Chunks and the objects of tiered storage need no conversion. Older ones only lack what later releases added beside them
(seals, checksums of offsets, descriptions), and their readers treat each of these as optional.
"""

from typing import Any


def current_catalog(fields: dict[str, Any]) -> dict[str, Any]:
    """A catalog's fields, with those of topics that releases before 0.5.0 did not write, and with `is_before_0_3`."""
    rows = fields["topics"]
    topics = {name: _missing_topic_fields() | row for name, row in rows.items()}
    return fields | {"topics": topics, "is_before_0_3": any("epochs" not in row for row in rows.values())}


def _missing_topic_fields() -> dict[str, Any]:
    return {"epochs": {}, "sealed_from": {}, "checksums": {}, "is_selected": False, "is_mirrored": None, "doubts": []}
