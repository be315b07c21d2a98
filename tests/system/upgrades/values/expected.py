"""The differences that pass the gate although they are no additions. `comparison` explains the patterns."""

from __future__ import annotations

from typing import NamedTuple

from nebula.levels import FIFTH, FIRST, FOURTH, SECOND, SIXTH, Level


class Expected(NamedTuple):
    """A difference from the releases up to a level."""

    until: Level
    """The level of the last release with the old result. Later releases are still compared."""
    pattern: str
    reason: str


CORRECTIONS = [
    Expected(SIXTH, "encode values in a subclass > output > 0",
             "the `publish` of a subclass encoded a dead letter a second time, unlike in 0.3.0"),
    Expected(SIXTH, "delete a topic with a schedule > output > 0",
             "a new topic got the schedules of a deleted one with the same name"),
    Expected(SIXTH, "nebula topic list -o json > output > __schedules.*",
             "schedule topics were listed, and so matched by patterns"),
    Expected(FOURTH, "nebula topic consume longs -e > output", "a long was decoded with the schema of another topic"),
    Expected(FOURTH, "nebula topic consume orders * '%h %s*' > output > 0",
             "U+FFFD replaced the bytes of a binary header"),
    Expected(FOURTH, "nebula sql 'select sum(id) * > total", "a sum of integers was a string"),
    Expected(SECOND, "offsets of failing", "the record whose handler had raised was committed"),
    Expected(SECOND, "records of copy > * > timestamp", "a copy lost the timestamps that its lines had"),
    Expected(SECOND, "records of copy > 4 > value", "a copy changed text that begins with base64:"),
    Expected(SECOND, "nebula topic consume mixed -e -J > output > 4 > value",
             "text that begins with base64: looked like other bytes"),
]  # fmt: skip
"""Results that were wrong, each with the reason why. That the new result is better is no reason."""
CONFLICTS = [
    Expected(FIFTH, "send a dead letter > output", "only 0.3.0 did not call the `publish` of a subclass"),
    Expected(FIFTH, "* consume retry-payments-in -e > output",
             "only 0.3.0 did not decode by the schema of another topic"),
    Expected(FIFTH, "*staging_payments* > output", "only 0.3.0 did not decode by the schema of another topic"),
    Expected(FOURTH, "nebula errors -o json > output > * > name",
             "nine errors have two released names; `former_name` has the first"),
    Expected(FIRST, "nebula group describe * > host", "only the first release printed a slash before the address"),
    Expected(FIRST, "nebula raft -o json > * > elections", "later releases report it only as a metric"),
    Expected(FIRST, "nebula errors -o json > output > NEB-3015",
             "commands no longer use the HTTP port, so the error cannot occur"),
]  # fmt: skip
"""Results in which two releases contradict each other, and for which no option can choose. This list must not grow."""
WORDING = (
    *(f"nebula errors* > {field}" for field in ("what", "do")),
    "nebula config * > meaning",
    *(f"records of * > origin > {header}" for header in ("dead.error", "dead.traceback")),
    "curl -s 127.0.0.1:8001/api/may* > output > text",
    *(f"curl * > output > {field}" for field in ("message", "messages", "why", "error > text", "error > todo")),
    "curl -s 127.0.0.1:8001/healthz > output",
    "curl -s 127.0.0.1:8001/readyz > output",
)
"""Fields with text for people. Only their types are compared."""
VARIABLE = (
    "nebula raft -o json > output",
    "nebula doctor -o json > output",
    "nebula doctor --bundle -o json > output",
    "records of retry.callers > * > headers",  # the time that the retries have taken
    *(
        f"nebula * -o json > * > {field}"
        for field in ("last_record_s_ago", "heard_s", "seconds", "member", "term", "per_s", "bytes")
    ),
    *(
        f"curl -s 127.0.0.1:8001/api/{route}* > output"
        for route in ("cluster", "nodes", "stop", "topics", "groups", "raft", "map", "history")
    ),
    *(f"curl -s 127.0.0.1:8001/api/* > {field}" for field in ("at", "last_event")),
    "nebula topic list -o json > output > _schemas",  # `nebula upgrade` may append to it
    "records of bench",  # an example's random bytes
    "records of checkouts > * > headers",  # the manual's example of tracing has random trace ids
    "records of celery.celery",  # the manual's tasks have random IDs, and one is due after five seconds
    "block 4 of docs/schedules.md > output > 1",  # a due time that is an hour after the run
)
"""Values that depend on the moment or on the release. Only their fields and types are compared."""
