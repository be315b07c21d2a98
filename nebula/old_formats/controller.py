"""The controller's snapshots."""

from typing import Any


def current_snapshot(fields: dict[str, Any]) -> dict[str, Any]:
    """The fields of a snapshot in version 2.

    Version 1 is that of levels 1 and 2, and may name no level. At level 1, the nodes' Raft addresses and the
    partitions' first terms stand beside their rows, whose length was fixed.
    """
    if fields["version"] != 1:
        return fields
    raft, terms = fields.get("raft", {}), fields.get("terms", {})
    nodes = [[*row, raft[row[0]]] if row[0] in raft else row for row in fields["nodes"]]
    topics = [
        [*rest, [[*row, terms[str(row[0])]] if str(row[0]) in terms else row for row in rows], own]
        for *rest, rows, own in fields["topics"]
    ]
    level = fields.get("level") or (2 if "former_term" in fields else 1)
    return fields | {"version": 2, "level": level, "nodes": nodes, "topics": topics}
