"""The handler of /api/jobs/GROUP.

A list consists of *parts*: the jobs of one state in one partition. They have a fixed order, so a cursor names a part
and a position in it. Jobs move while they are listed, and a list may therefore miss one, or show it twice.
"""

import re
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import suppress
from heapq import nlargest
from operator import itemgetter
from typing import Literal, NamedTuple

from attrs import define
from twisted.internet.defer import Deferred, TimeoutError

from nebula.broker.admin.calls import JobPart, JobQuery, KeyTally, count_job_keys, read_jobs
from nebula.broker.admin.failures import sum_errors
from nebula.broker.admin.jobs.reading import MAX_TALLIED_KEYS
from nebula.broker.admin.leader_calls import LeaderCalls
from nebula.broker.admin.responses.groups import GroupFailures, GroupResponse, JobError
from nebula.broker.admin.responses.jobs import JobRow, JobsResponse, JobTotals, KeyRow
from nebula.broker.admin.source import Query
from nebula.broker.admin.tables import MAX_PAGE_ROWS, ROWS, BadRequest, number, query_text
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import Caller
from nebula.broker.process.clock import Clock, with_timeout
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import Operation, Resource
from nebula.errors.words import format_count
from nebula.model import GroupID, NebulaError
from nebula.records.job_selection import (
    ALL_JOBS,
    LISTED_STATES,
    MAX_TOP_KEYS,
    JobSelection,
    ListedState,
    error_filter,
    error_pattern,
)
from nebula.records.retries import retry_topic
from nebula.records.schedules import schedule_topic

PAGE_S, PART_S = 1.0, 8.0
"""Seconds after which a page begins no further part, and the timeout of one part."""
MAX_COUNTED_JOBS = 1000
"""The ready jobs up to which they are counted by reading. A page that is open asks once a second."""
KEYS_S, MIN_KEYS_S = 2.0, 0.005
"""Seconds for which a page counts keys, and the least that each part gets of them."""
_CURSOR = re.compile(r"([0-3])~([\w.-]{1,249})~([0-9]{1,9})~([0-9a-f]{1,40})")


class PartKey(NamedTuple):
    """Identifies a part, and gives the parts their order."""

    rank: int
    """The position of its state in `LISTED_STATES`."""
    topic: str
    partition: int

    @property
    def state(self) -> ListedState:
        return LISTED_STATES[self.rank]


RUNNING, RETRYING, DEAD, READY = range(len(LISTED_STATES))


def parse_selection(jobs: object, error: object, key: object) -> JobSelection:
    """:raises BadRequest: the parameters are not a valid selection."""
    if jobs is not None and not isinstance(jobs, list):
        raise BadRequest(f"jobs is {jobs!r:.100}.", 'It must be a list, such as ["mails-0@17"].')
    try:
        return JobSelection.parse(jobs, error, key)
    except ValueError as invalid:
        raise BadRequest(f"The selection is not valid: {invalid}.") from None


@define(eq=False, repr=False)
class JobLister:
    """Lists a group's jobs.

    A user who may describe the group and a topic sees its jobs. Errors, keys and records need `read` on the topic.
    """

    _cluster: ClusterView
    _calls: LeaderCalls
    _authorizer: Authorizer
    _clock: Clock
    _shows_values: bool

    async def page(self, group: GroupResponse, parameters: Query, reader: Caller) -> JobsResponse:
        """:raises BadRequest: a parameter is not valid, or the reader may not search the errors or the keys."""
        failures, query, states = group["failures"], _job_query(group["group"], parameters), _states(parameters)
        assert failures is not None
        count, (first, start) = number(parameters, "rows", ROWS, 0, MAX_PAGE_ROWS), _parse_cursor(parameters)
        count = count if query.form == "short" else 1
        parts = sorted(key for key in self._parts(group, failures, query) if key >= first and key.state in states)
        top_keys = number(parameters, "top_keys", 0, 0, MAX_TOP_KEYS)
        if query.jobs.error is not None or query.jobs.key is not None:
            self._require_contents({key.topic for key in parts}, reader)
        # Retries become due all the time, so these are read right after the stored ones were counted.
        due, due_gap = await self._due_errors(group, reader) if query.form == "short" else ([], None)
        rows, problems, cursor = list[JobRow](), list(_uncounted(group, failures, states)), None
        has_schedules = group["queue"] is not None and (failures["waiting_retries"] or 0) > group["queue"]["delayed"]
        if has_schedules and "retrying" in states and self._cluster.state.topics.retries_of(query.group) is None:
            problems.append(f"The topic {retry_topic(query.group)} is not marked as this group's, so it is not listed.")
        deadline = self._clock.seconds() + PAGE_S
        for key in (each for each in parts if self._may(reader, Operation.DESCRIBE, each.topic)):
            position: int | None = start if key == first else 0
            while position is not None and len(rows) < count and self._clock.seconds() < deadline:
                reading = self._read(query, key, group["protocol"] == "share", position, count - len(rows), reader)
                try:
                    found, position = await with_timeout(self._clock, PART_S, Deferred.fromCoroutine(reading))
                except (NebulaError, TimeoutError) as error:
                    found, position = [], None
                    problems.append(_describe_missing(key, error))
                rows += self._permitted(found, reader)
            if position is not None:
                cursor = f"{key.rank}~{key.topic}~{key.partition}~{position:x}"
                break
        totals = _totals(group, failures)
        counted = None if first.topic or query.form != "short" else await self.count_ready(group, reader)
        if counted is not None:
            totals["ready"] = counted
        keys, gaps = await self._count_keys(query, group, parts, reader) if top_keys else ([], [])
        unlisted = failures["retry_errors_incomplete"], due_gap, failures["errors_incomplete"]
        return {
            "counts": totals,
            "ready_is_exact": counted is not None or not totals["ready"],
            "errors": [*sum_errors([*failures["retry_errors"], *due]), *_letter_errors(failures)],
            "errors_incomplete": " ".join(filter(None, unlisted)) or None,
            "keys": _top_keys(keys, top_keys),
            "keys_incomplete": " ".join([*gaps, *(problems if top_keys else ())][:3]) or None,
            "letter_topics": failures["topics"],
            "rows": rows,
            "next": cursor,
            "incomplete": " ".join(problems[:3]) or None,
        }

    async def count_ready(self, group: GroupResponse, reader: Caller) -> int | None:
        """Count a group's ready jobs by reading them, because a difference of offsets includes transaction markers and
        aborted records. The numbers in `group` are corrected too. None if the jobs are too many, or cannot be read.
        """
        failures, queue = group["failures"], group["queue"]
        if failures is None or (bound := _totals(group, failures)["ready"]) is None or bound > MAX_COUNTED_JOBS:
            return None
        query, counts = JobQuery(group["group"], ALL_JOBS, "short"), Counter[tuple[str, int]]()

        async def count() -> None:
            for key in (each for each in _unfinished_parts(group) if each.rank == READY):
                position: int | None = 0
                while position is not None:
                    rows, position = await self._read(query, key, queue is not None, position, MAX_PAGE_ROWS, reader)
                    counts[key.topic, key.partition] += len(rows)

        try:
            await with_timeout(self._clock, PAGE_S, Deferred.fromCoroutine(count()))
        except NebulaError, TimeoutError:
            return None
        if queue is not None:
            queue["ready"] = counts.total()
            for row in queue["partitions"]:
                row["ready"] = counts[row["topic"], row["partition"]]
        return counts.total()

    async def _due_errors(self, group: GroupResponse, reader: Caller) -> tuple[list[JobError], str | None]:
        """A row for each retry that is due and waits for a worker, and the reason if some are missing."""
        topic, queue = self._cluster.state.topics.retries_of(group["group"]), group["queue"]
        if topic is None or queue is None:
            return [], None
        unread = [row["partition"] for row in queue["partitions"] if row["topic"] == topic.name and row["ready"]]
        query, jobs = JobQuery(group["group"], ALL_JOBS, "short"), list[JobRow]()

        async def read() -> None:
            while unread and len(jobs) < MAX_COUNTED_JOBS:
                part = JobPart("ready", topic.name, topic.topic_id, unread[-1], None)
                rows, is_complete = await self._calls.jobs(query, part, MAX_COUNTED_JOBS - len(jobs))
                jobs.extend(rows)
                if not is_complete:
                    return
                unread.pop()

        with suppress(NebulaError, TimeoutError):
            await with_timeout(self._clock, PAGE_S, Deferred.fromCoroutine(read()))
        errors = [row["error"] for row in self._permitted(jobs, reader) if row["error"]]
        rows = [
            JobError(state="retrying", error=each, filter=error_filter(error_pattern(each), each), jobs=1, due=1)
            for each in errors
        ]
        gap = f"Of the retries that are due, only {len(jobs):,} were read, so errors may have more jobs."
        return rows, gap if unread else None

    async def _count_keys(
        self, query: JobQuery, group: GroupResponse, parts: list[PartKey], reader: Caller
    ) -> tuple[list[KeyRow], list[str]]:
        """Sum up the jobs by key, and say which are left out. The parts take turns, because time is limited."""
        pending = deque(
            (key, 0) for key in parts if self._shows_values and self._may(reader, Operation.READ, key.topic)
        )
        gaps = [] if len(pending) == len(parts) else ["Keys need `read` on the topic, and the setting console_values."]
        rows, counted, omitted, deadline = dict[str | None, KeyRow](), 0, 0, self._clock.seconds() + KEYS_S
        while pending and (left_s := deadline - self._clock.seconds()) > 0:
            seconds, (key, start) = max(MIN_KEYS_S, left_s / len(pending)), pending.popleft()
            reading = self._tally(query, key, group["protocol"] == "share", start, seconds, reader)
            try:
                tally = await with_timeout(self._clock, PART_S, Deferred.fromCoroutine(reading))
            except (NebulaError, TimeoutError) as error:
                gaps.append(_describe_missing(key, error))
                continue
            counted += tally.omitted + sum(jobs for _name, jobs, _oldest_ms in tally.keys)
            omitted += tally.omitted + _add_keys(rows, key.state, tally)
            if tally.next is not None:
                pending.append((key, tally.next))
        if pending:
            gaps.insert(0, f"Only {format_count(counted, 'job')} could be read in {KEYS_S:g} s, so keys may have more.")
        elif omitted:
            gaps.insert(0, f"There are more than {MAX_TALLIED_KEYS:,} keys, so each may have more jobs.")
        return list(rows.values()), gaps

    def _parts(self, group: GroupResponse, failures: GroupFailures, query: JobQuery) -> Iterator[PartKey]:
        """The parts that may have selected jobs."""
        topics, retries, ranges = self._cluster.state.topics, retry_topic(query.group), query.jobs.ranges
        for key in _unfinished_parts(group):
            is_named = ranges is None or any(key[1:] == each[:2] for each in ranges)
            if key.topic == retries or (is_named and query.jobs.error is None):
                yield key
        if topics.retries_of(query.group) is not None and topics.schedules_of(retries) is not None:
            yield PartKey(RETRYING, schedule_topic(retries), 0)
        for row in failures["topics"]:
            if (topic := self._cluster.topic(row["topic"])) is not None:
                yield from (PartKey(DEAD, topic.name, index) for index in range(len(topic.partitions)))

    async def _read(
        self, query: JobQuery, key: PartKey, is_queue: bool, start: int, count: int, reader: Caller
    ) -> tuple[list[JobRow], int | None]:
        if (found := await self._locate(query, key, is_queue, reader)) is None:
            return [], None
        return await self._cluster.ask_leader(found[0], read_jobs, query, found[1], start, count)

    async def _tally(
        self, query: JobQuery, key: PartKey, is_queue: bool, start: int, seconds: float, reader: Caller
    ) -> KeyTally:
        if (found := await self._locate(query, key, is_queue, reader)) is None:
            return KeyTally([], 0, None)
        return await self._cluster.ask_leader(found[0], count_job_keys, query, found[1], start, seconds)

    async def _locate(
        self, query: JobQuery, key: PartKey, is_queue: bool, reader: Caller
    ) -> tuple[GroupID, JobPart] | None:
        """The Raft group of a part, and the part as its leader needs it. None if its topic is gone."""
        topic, commit = self._cluster.topic(key.topic), None
        if topic is None or key.partition >= len(topic.partitions):
            return None
        if key.rank == DEAD:
            commit = (await self._calls.resent_offsets(key.topic)).get(key.partition, (0, ""))
        elif not is_queue and key.topic != schedule_topic(retry_topic(query.group)):
            commit = await self._calls.committed(query.group, key.topic, key.partition, reader)
        part = JobPart(key.state, key.topic, topic.topic_id, key.partition, commit)
        return await self._calls.led_group(key.topic, key.partition), part

    def _may(self, reader: Caller, operation: Operation, topic: str) -> bool:
        return self._authorizer.may(reader, operation, Resource.TOPIC, topic)

    def _require_contents(self, topics: set[str], reader: Caller) -> None:
        """:raises BadRequest: the reader may not see these topics' errors and keys, which a filter would reveal."""
        if not self._shows_values:
            raise BadRequest("Errors and keys are hidden, because the setting console_values is false.", "", 403)
        for topic in sorted(topics):
            if not self._may(reader, Operation.READ, topic):
                raise BadRequest(self._authorizer.denied(reader, Operation.READ, Resource.TOPIC, topic), "", 403)

    def _permitted(self, rows: list[JobRow], reader: Caller) -> Iterator[JobRow]:
        for row in rows:
            topic = row["stored_in"] if row["state"] == "dead" else row["id"].rpartition("-")[0]
            if self._shows_values and self._may(reader, Operation.READ, topic):
                yield row
            elif self._may(reader, Operation.DESCRIBE, topic):
                yield {
                    **row,
                    "hidden": True,
                    "key": None,
                    "error": None,
                    "preview": None,
                    "record": None,
                    "traceback": None,
                }


def _job_query(group: str, parameters: Query) -> JobQuery:
    job = query_text(parameters, "job")
    form: Literal["raw", "decoded"] = "raw" if query_text(parameters, "raw") == "1" else "decoded"
    jobs = parse_selection(
        [job] if job else None, query_text(parameters, "error") or None, query_text(parameters, "key") or None
    )
    return JobQuery(group, jobs, form if job else "short")


def _states(parameters: Query) -> tuple[str, ...]:
    if (state := query_text(parameters, "state")) and state not in LISTED_STATES:
        raise BadRequest(f"state is {state!r:.100}.", f"Choose from {', '.join(LISTED_STATES)}.")
    return (state,) if state else LISTED_STATES


def _parse_cursor(parameters: Query) -> tuple[PartKey, int]:
    if not (cursor := query_text(parameters, "cursor")):
        return PartKey(0, "", 0), 0
    if (match := _CURSOR.fullmatch(cursor)) is None:
        raise BadRequest(f"cursor is {cursor!r:.100}.", "It must be the cursor that the previous page has named.")
    return PartKey(int(match[1]), match[2], int(match[3])), int(match[4], 16)


def _unfinished_parts(group: GroupResponse) -> Iterator[PartKey]:
    if group["queue"] is not None:
        for each in group["queue"]["partitions"]:
            counts = (RUNNING, each["running"]), (RETRYING, each["delayed"]), (READY, each["ready"])
            yield from (PartKey(rank, each["topic"], each["partition"]) for rank, count in counts if count)
    else:
        for row in group["partitions"]:
            if row["lag"] != 0:
                yield from (PartKey(rank, row["topic"], row["partition"]) for rank in (RETRYING, READY))


def _uncounted(group: GroupResponse, failures: GroupFailures, states: tuple[str, ...]) -> Iterator[str]:
    if group["queue"] is not None and group["queue"]["uncounted"] and states != ("dead",):
        yield f"The jobs in {format_count(group['queue']['uncounted'], 'partition')} could not be counted."
    if failures["uncounted"] and "dead" in states:
        yield f"The dead letters in {format_count(failures['uncounted'], 'partition')} are not counted yet."


def _describe_missing(key: PartKey, error: Exception) -> str:
    reason = str(error).rstrip(".") or "its leader has not responded"
    return f"The {key.state} jobs in {key.topic}-{key.partition} are missing: {reason}."


def _add_keys(rows: dict[str | None, KeyRow], state: ListedState, tally: KeyTally) -> int:
    """Add a tally to the sums by key. Return the number of jobs whose keys are dropped, because they are too many."""
    for name, jobs, oldest_ms in tally.keys:
        new = KeyRow(key=name, running=0, retrying=0, dead=0, ready=0, oldest_ms=oldest_ms)
        row = rows.setdefault(name, new)
        row[state] += jobs
        row["oldest_ms"] = min(row["oldest_ms"], oldest_ms)
    smallest = sorted(rows.values(), key=_jobs_of)[:-MAX_TALLIED_KEYS] if len(rows) > MAX_TALLIED_KEYS else []
    return sum(_jobs_of(rows.pop(row["key"])) for row in smallest)


def _jobs_of(row: KeyRow) -> int:
    return row["running"] + row["retrying"] + row["dead"] + row["ready"]


def _top_keys(rows: list[KeyRow], count: int) -> list[KeyRow]:
    """The `count` keys with the most jobs in each state, by the number of all their jobs."""
    top = {row["key"]: row for state in LISTED_STATES for row in nlargest(count, rows, itemgetter(state)) if row[state]}
    return sorted(top.values(), key=lambda row: (-_jobs_of(row), row["oldest_ms"]))


def _totals(group: GroupResponse, failures: GroupFailures) -> JobTotals:
    queue, retrying, running, ready = group["queue"], failures["waiting_retries"], None, None
    if queue is not None and not queue["uncounted"]:
        running, ready = queue["running"], queue["ready"]
    elif queue is None and group["lag"] is not None and retrying is not None:
        ready = max(0, group["lag"] - retrying)
    dead = None if failures["uncounted"] else failures["dead_letters"]
    return {"running": running, "retrying": retrying, "dead": dead, "ready": ready}


def _letter_errors(failures: GroupFailures) -> list[JobError]:
    """The errors of dead letters, summed over their topics."""
    return sum_errors(
        JobError(state="dead", error=each["error"], filter=each["filter"], jobs=each["letters"], due=0)
        for each in failures["errors"]
    )
