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
from nebula.errors.words import format_count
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
        stored = await self._counts.retry_errors(name) if retries != 0 and self._shows_values else []
        if stored and queue is not None and retries is not None:  # from one moment, so that the rows add up
            retries = sum(each.retries for each in stored) + queue["delayed"]
        errors = _errors(each for each in letters.counts if self._shows_values and each.topic in readable)
        retry_errors = sum_errors(
            JobError(state="retrying", error=error, filter=error_filter(pattern, error), jobs=jobs, due=0)
            for topic, pattern, jobs, error in stored
            if not (topic or error) or self._may(reader, Operation.READ, Resource.TOPIC, topic)
        )
        dead = sum(each.letters for each in letters.counts)
        unlisted_retries = (retries or 0) - sum(row["jobs"] for row in retry_errors)
        response["failures"] = {
            "dead_letters": dead,
            "uncounted": letters.uncounted,
            "topics": topics,
            "errors": errors,
            "errors_incomplete": _describe_unlisted(dead - sum(row["letters"] for row in errors), "dead letter"),
            "waiting_retries": retries,
            "retry_errors": retry_errors,
            "retry_errors_incomplete": _describe_unlisted(unlisted_retries, "retrying job"),
        }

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


def sum_errors(rows: Iterable[JobError]) -> list[JobError]:
    """Add up the rows of one state. The most frequent errors keep a row each, and a last one has all others."""
    rows, sums = list(rows), dict[str, JobError]()
    listed = _most_frequent((row["filter"], row["jobs"]) for row in rows)
    for row in rows:
        error, wanted = (row["error"], row["filter"]) if row["filter"] in listed else ("", "")
        total = sums.setdefault(wanted, JobError(state=row["state"], error=error, filter=wanted, jobs=0, due=0))
        total["jobs"] += row["jobs"]
        total["due"] += row["due"]
    return sorted(sums.values(), key=lambda row: (not row["filter"], -row["jobs"], row["filter"]))


def _errors(counts: Iterable[LetterCount]) -> list[DeadLetterError]:
    """Like `sum_errors`, for the letters of each topic."""
    by_age = [(each, error_filter(each.pattern, each.error)) for each in sorted(counts, key=lambda at: at.newest_ms)]
    listed = _most_frequent((wanted, each.letters) for each, wanted in by_age)
    rows: dict[tuple[str, str], DeadLetterError] = {}
    for each, wanted in by_age:
        pattern, error = (each.pattern, each.error) if wanted in listed else ("", "")
        earlier = rows.get((each.topic, pattern))
        rows[each.topic, pattern] = {
            "topic": each.topic,
            "pattern": pattern,
            "error": error,
            "filter": pattern and wanted,
            "letters": each.letters + (earlier["letters"] if earlier else 0),
            "newest_ms": each.newest_ms,
        }
    return sorted(rows.values(), key=lambda row: (not row["pattern"], -row["letters"], row["topic"], row["pattern"]))


def _most_frequent(counts: Iterable[tuple[str, int]]) -> set[str]:
    """The filters that get rows of their own. A count without a filter mixes several errors."""
    sums = Counter[str]()
    for wanted, count in sorted(counts):
        sums[wanted] += count
    del sums[""]
    return {wanted for wanted, _count in sums.most_common(MAX_ERRORS)}


def _describe_unlisted(count: int, noun: str) -> str | None:
    if count <= 0:
        return None
    return f"The errors of {format_count(count, noun)} are not listed: they are unknown, or you may not read them here."


def _expiring(topic: Topic) -> ExpiringTopic | None:
    """Describe a dead letter topic that deletes its letters because of the cluster's default."""
    policy = RetentionConfig.of(topic.configs)
    if not policy.delete or policy.ms < 0 or "retention.ms" in topic.own or topic.copies_offsets:
        return None
    return {"topic": topic.name, "retention_ms": policy.ms}
