"""The handler of /api/failures, and the dead letters and waiting retries in the responses of /api/groups."""

from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial

from nebula.broker.admin.responses.groups import (
    DeadLetterError,
    DeadLetterTopic,
    ExpiringTopic,
    FailureRow,
    FailuresResponse,
    GroupResponse,
    JobError,
)
from nebula.broker.admin.source import Query
from nebula.broker.admin.tables import BadRequest, table
from nebula.broker.coordinators.lag import ROUND_S
from nebula.broker.health.failures.calls import LetterCount
from nebula.broker.health.failures.service import FailureCounts
from nebula.broker.kafka.connection import Caller
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.cleaning import RetentionConfig
from nebula.cluster.topics import Topic
from nebula.records.job_selection import error_filter

MAX_ERRORS = 20
"""The errors that a group's page lists."""
PAGE_AGE_S = 0.5
"""The age of the counts on a group's page, which asks once a second."""


class FailureHandlers:
    """The handlers for dead letters and retries.

    A user who may describe a group gets its counts. Errors are contents of records, and need `read` on the topic.
    """

    def __init__(self, counts: FailureCounts, authorizer: Authorizer, shows_values: bool) -> None:
        self._counts, self._may, self._shows_values = counts, authorizer.may, shows_values
        self.require_coordinator = partial(require_coordinator, counts)

    async def letters_by_group(self) -> Callable[[str], int | None]:
        """A function that gives a group's dead letters. It gives None for 0 if some partition is not counted."""
        letters, sums = await self._counts.dead_letters(None, ROUND_S), Counter[str]()
        for each in letters.counts:
            sums[each.group] += each.letters
        return lambda group: sums.get(group, None if letters.uncounted else 0)

    async def retries_by_group(self) -> dict[str, int | None]:
        return await self._counts.waiting_retries(ROUND_S)

    async def rows(self, query: Query, reader: Caller) -> FailuresResponse:
        """The groups that have dead letters or waiting retries."""
        letters, retries = await self._counts.dead_letters(None, 0.0), await self._counts.waiting_retries(0.0)
        by_group: dict[str, list[LetterCount]] = {group: [] for group, count in retries.items() if count}
        for each in letters.counts:
            by_group.setdefault(each.group, []).append(each)
        rows: list[FailureRow] = [
            {
                "group": group,
                "dead_letters": sum(each.letters for each in counts),
                "waiting_retries": retries.get(group),
                "topics": self._topics(counts, reader),
            }
            for group, counts in by_group.items()
            if self._may(reader, Operation.DESCRIBE, Resource.GROUP, group)
        ]
        numbers, page = table(rows, "group", query)
        expiring = [each for each in map(_expiring, letters.topics) if each and self._sees(reader, each["topic"])]
        return {**numbers, "rows": page, "uncounted": letters.uncounted, "expiring": expiring}

    async def add_to(self, response: GroupResponse, reader: Caller, is_current: bool) -> None:
        """Add a group's failures to its description."""
        name, queue = response["group"], response["queue"]
        letters = await self._counts.dead_letters(name, 0.0 if is_current else PAGE_AGE_S)
        topics = self._topics(letters.counts, reader)
        readable = {row["topic"] for row in topics if self._may(reader, Operation.READ, Resource.TOPIC, row["topic"])}
        if queue is None:
            retries = await self._counts.committed_retries(name)
        else:
            scheduled = None if queue["uncounted"] else await self._counts.scheduled_retries(name)
            retries = None if scheduled is None else scheduled + queue["delayed"]
        response["failures"] = {
            "dead_letters": sum(each.letters for each in letters.counts),
            "uncounted": letters.uncounted,
            "topics": topics,
            "errors": _errors(each for each in letters.counts if self._shows_values and each.topic in readable),
            "waiting_retries": retries,
            "retry_errors": await self._retry_errors(name, reader) if retries != 0 and self._shows_values else [],
        }

    async def _retry_errors(self, group: str, reader: Caller) -> list[JobError]:
        rows: dict[str, JobError] = {}
        for topic, pattern, retries, error in await self._counts.retry_errors(group):
            if not (topic or error) or self._may(reader, Operation.READ, Resource.TOPIC, topic):
                wanted = error_filter(pattern, error)
                row = rows.setdefault(wanted, {"state": "retrying", "error": error, "filter": wanted, "jobs": 0})
                row["jobs"] += retries
        return sorted(rows.values(), key=lambda row: (-row["jobs"], row["filter"]))[:MAX_ERRORS]

    def _sees(self, reader: Caller, topic: str) -> bool:
        return self._may(reader, Operation.DESCRIBE, Resource.TOPIC, topic)

    def _topics(self, counts: Iterable[LetterCount], reader: Caller) -> list[DeadLetterTopic]:
        sums = Counter[str]()
        for each in counts:
            sums[each.topic] += each.letters
        return [{"topic": name, "letters": count} for name, count in sorted(sums.items()) if self._sees(reader, name)]


async def require_coordinator(counts: FailureCounts, group: str) -> None:
    """:raises BadRequest: no node has loaded the group's state, so the group would seem not to exist."""
    if await counts.committed_retries(group) is None:
        raise BadRequest(f"The coordinator of the group {group!r} is unavailable.", "Try again in a few seconds.", 503)


def _errors(counts: Iterable[LetterCount]) -> list[DeadLetterError]:
    """Add up the partitions' counts, and return the most frequent errors."""
    rows: dict[tuple[str, str], DeadLetterError] = {}
    for each in sorted(counts, key=lambda each: each.newest_ms):
        earlier = rows.get((each.topic, each.pattern))
        rows[each.topic, each.pattern] = {
            "topic": each.topic,
            "pattern": each.pattern,
            "error": each.error,
            "filter": error_filter(each.pattern, each.error),
            "letters": each.letters + (earlier["letters"] if earlier else 0),
            "newest_ms": each.newest_ms,
        }
    return sorted(rows.values(), key=lambda row: (-row["letters"], row["topic"], row["pattern"]))[:MAX_ERRORS]


def _expiring(topic: Topic) -> ExpiringTopic | None:
    """Describe a dead letter topic that deletes its letters because of the cluster's default."""
    policy = RetentionConfig.of(topic.configs)
    if not policy.delete or policy.ms < 0 or "retention.ms" in topic.own or topic.copies_offsets:
        return None
    return {"topic": topic.name, "retention_ms": policy.ms}
