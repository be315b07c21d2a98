"""Made-up responses for tiered storage and mirrors, with states that a real cluster shows only for moments."""

from typing import Any

TOTALS = {"partitions": 2, "unreported": 1, "stored_bytes": 812_400_000_000, "pending_bytes": 5_300_000}
TIERED_TOPIC = {**TOTALS, "topic": "orders", "uploads": True, "local_bytes": None}
UNKNOWN = dict.fromkeys(("leader", "start", "local_start", "uploaded", "end", "local_bytes", "stored_bytes"))
TIERED_PARTITIONS: list[dict[str, Any]] = [
    {
        "partition": 0,
        "leader": "n1",
        "start": 0,
        "local_start": 1_204_000_000,
        "uploaded": 1_209_950_000,
        "end": 1_209_961_004,
        "local_bytes": 3_900_000_000,
        "stored_bytes": TOTALS["stored_bytes"],
        "pending_bytes": TOTALS["pending_bytes"],
    },
    {**UNKNOWN, "partition": 1, "pending_bytes": None},
]
MIRRORED: dict[str, Any] = {
    "topic": "orders",
    "partition": 0,
    "node": "n2",
    "state": "failing",
    "end": 1_209_961_004,
    "source_end": 1_210_061_004,
    "lag_records": 100_000,
    "lag_seconds": 312.5,
    "skipped_records": 7,
    "reason": "the source does not respond",
}
MIRROR: dict[str, Any] = {
    "name": "old-kafka",
    "state": "active",
    "topics": "orders.*",
    "groups": ".*",
    "access": True,
    "users": False,
    "contact_seconds": 312.5,
    "error": "no broker responds",
    "notes": ["user alice has to be created with `nebula user add`"],
    "obstacles": ["orders-0 lags by 100,000 offsets"],
    "obstacle_details": [{"kind": "lag", "text": "orders-0 lags by 100,000 offsets", "is_acceptable": True}],
    "report": ["compared: 2 offsets of 1 group"],
    "lag_records": 100_000,
    "lag_known": True,
    "lost_tombstones": [],
    "lag_seconds": 312.5,
    "skipped_records": 7,
    "partitions": [MIRRORED],
    "unmirrored_topics": 0,
}


def response(parts: list[str]) -> dict[str, Any]:
    """The response for a path below /api/tiers, /api/mirrors or /api/mirrored."""
    page = {"total": 1, "found": 1, "page": 1}
    match parts:
        case ["tiers"]:
            return {**page, "url": "s3://events/prod", "totals": TOTALS, "rows": [TIERED_TOPIC]}
        case ["tiers", _name]:
            return {**TIERED_TOPIC, "rows": TIERED_PARTITIONS}
        case ["mirrors"]:
            return {"mirrors": [MIRROR]}
    return {**page, "rows": [{**MIRRORED, "name": "orders-0"}]}
