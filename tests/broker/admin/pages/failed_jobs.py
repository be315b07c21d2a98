"""The made-up response of /api/jobs/GROUP: a mail server is down."""

import time
from typing import Any

from nebula.records.job_selection import LISTED_STATES

DOWN, SLOW, UNKNOWN = "ConnectionError: smtp.example is down", "TimeoutError: no reply", "GiveUp: no such mailbox"
ERRORS = ("retrying", DOWN, 1284), ("retrying", SLOW, 37), ("dead", UNKNOWN, 3)
KEYS = ("acme", 3, 1290, 0, 12), ("globex", 1, 31, 3, 0)
"""Each key, and its jobs by state."""
QUEUE = {
    "group": "mailers", "protocol": "share", "topics": ["mails"], "state": "Stable", "trouble": None,
    "restrictions": {"paused": False, "paused_until_ms": None, "limits": "limited to 100 jobs/s", "fair": False},
    "queue": {
        "ready_is_exact": True,
        "ready": 12, "running": 4, "delayed": 0, "given_up": 0, "next_due_s": None, "partitions": [], "limits": [],
        "uncounted": 0, "dead_letter_topic": "dlq.mailers",
    },
}  # fmt: skip
"""The fields that turn a group's response into that of the queue."""


def response(query: dict[str, str]) -> dict[str, Any]:
    rows = [
        {
            "id": f"mails-{number % 3}@{5210 + 7 * number}",
            "state": "retrying",
            "stored_in": "__schedules.retry.mailers",
            "key": KEYS[number % 3 // 2][0],
            "attempts": 6 + number % 3,
            "error": SLOW if number == 2 else DOWN,
            "next_attempt_ms": int(1000 * (time.time() + 12 + 3 * number)),
            "preview": f'{{"to":"{name}@example.com"}}',
            "hidden": False,
            **dict.fromkeys(("worker", "record", "traceback")),
        }
        for number, name in enumerate(("ada", "bob", "eve", "joan", "ken", "liz"))
    ]
    return {
        "at": time.time(),
        "counts": {"running": 4, "retrying": 1321, "dead": 3, "ready": 12},
        "errors": [
            {"state": state, "error": text, "filter": f"={text}", "jobs": jobs, "due": 0}
            for state, text, jobs in ERRORS
        ],
        "keys": [
            dict(zip(("key", *LISTED_STATES), row, strict=True), oldest_ms=int(1000 * (time.time() - 840)))
            for row in KEYS
        ],
        "errors_incomplete": None,
        "keys_incomplete": None,
        "ready_is_exact": True,
        "letter_topics": [{"topic": "mails-dead", "letters": 3}],
        "rows": [row for row in rows if query.get("job", row["id"]) == row["id"]],
        "next": None,
        "incomplete": None,
    }
