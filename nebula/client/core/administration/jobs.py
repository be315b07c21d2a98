"""Lists and steers the jobs of a group. `nebula.broker.admin.jobs.operations` describes the requests."""

import json
import math
from base64 import b64decode
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import batched
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from nebula.client.core.administration.admin import GROUP
from nebula.client.core.administration.groups import GroupCalls
from nebula.client.core.administration.job_plans import RETRIES, OffsetPairs, name_jobs, named_jobs, planned_ranges
from nebula.client.core.administration.open_transactions import open_transactions
from nebula.client.core.administration.operations import build_request, parse_result, send_operation
from nebula.client.core.administration.record_counts import find_records
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.consuming.offsets import EARLIEST, list_offsets
from nebula.client.core.field_texts import fields_in_help
from nebula.client.core.membership.commits import CommittedOffset
from nebula.client.core.records.building import Message
from nebula.errors.client import (
    ClientError,
    InvalidArgument,
    InvalidRequest,
    NotAuthorised,
    TimedOut,
    UnsupportedByBroker,
    from_kafka,
)
from nebula.model import TopicPartition
from nebula.records.group_resets import skip_records
from nebula.records.job_selection import ALL_JOBS, MAX_SELECTED_JOBS, JobId, JobSelection, WaitingState, matches_error
from nebula.records.retries import retry_topic
from nebula.records.schedules import DUE_MS
from nebula.records.worker_orders import ORDERS_PATH, JobOrder, WorkerResult

MAX_PAGE_JOBS = 500
POLL_S = 0.2
DISCARD_ATTEMPTS = 10
"""The searches of a discard for the jobs of its plan. Those that are running may fail again meanwhile."""
TRANSACTIONS_S = 2.0
"""The time for finding out which transaction is the cause of a refusal."""
RANGES_PER_REQUEST = 200
LAST_OFFSET = 1 << 62
OUT_OF_TIME = "More may be waiting. The `nebula job` command covers any number."


@fields_in_help
class JobInfo(NamedTuple):
    """An unfinished job. Its error, its key and its contents are None unless the user may read its topic."""

    id: str
    """The position of its original record, as TOPIC-PARTITION@OFFSET."""
    state: str
    """One of running, retrying, dead and ready. A consumer group's running jobs count as ready."""
    attempts: int | None
    """The job's failed attempts, if they are recorded."""
    error: str | None
    """The job's last error, if that is recorded."""
    next_attempt: datetime | None
    """The due time of its retry."""
    worker: str | None
    """The member that holds a running job."""
    preview: str | None
    """The first 100 bytes of its value, as text."""
    record: Message | None
    """The job's record. Only `describe_job` gives it."""
    traceback: str | None
    """The traceback of a dead letter. Only `describe_job` gives it."""
    hidden: bool
    """Whether the job's error and contents are left out."""
    key: str | None = None
    """The job's key, as the argument `key` takes it."""


@fields_in_help
class JobErrorCount(NamedTuple):
    """The jobs in one state whose errors differ only in numbers other than status codes."""

    state: str
    """Either retrying or dead."""
    jobs: int
    """The number of these jobs. For retries, it includes those that are due, which count as ready."""
    error: str
    """A recent one of their errors; empty if `filter` is."""
    filter: str
    """The argument `error` that selects them; empty if the row stands for all other errors."""


@fields_in_help
class JobKeyCount(NamedTuple):
    """The unfinished jobs of one key."""

    key: str | None
    """The key, as the argument `key` takes it; None for the jobs without one."""
    running: int
    """The jobs that workers hold."""
    retrying: int
    """The jobs that wait for another attempt."""
    dead: int
    """The dead letters that are not resent."""
    ready: int
    """The jobs that wait for a worker."""
    oldest: datetime | None
    """The timestamp of the oldest of these jobs; None if it has no valid one."""


@fields_in_help
class JobPlan(NamedTuple):
    """The jobs that a discard would delete."""

    jobs: int
    """The number of these jobs."""
    offsets: Mapping[str, int]
    """The IDs of the failed ones, and the ranges of offsets in which the others were found."""
    incomplete: str | None = None
    """The reason why further selected jobs are left out."""


@fields_in_help
class JobPage(NamedTuple):
    """A page of a group's jobs, and the sums of all of them."""

    jobs: list[JobInfo]
    """The selected jobs: running, retrying, dead, and then ready ones."""
    counts: dict[str, int | None]
    """The number of the group's jobs by state; None where it is unknown."""
    errors: list[JobErrorCount]
    """The 20 most frequent errors of retries, and those of dead letters, if they match `state` and `error`.
    A last row of each state has the others. There are none with `key`."""
    cursor: str | None
    """The argument `cursor` for the next page; None at the end."""
    incomplete: str | None
    """The reason why jobs may be missing, such as a partition without a leader."""
    ready_is_exact: bool = False
    """Whether the ready jobs were counted one by one. Otherwise, as above 1,000, their number is an upper bound."""
    keys: Sequence[JobKeyCount] = ()
    """The `top_keys` keys with the most selected jobs in each state. The one with the most jobs is first."""
    keys_incomplete: str | None = None
    """The reason why `keys` may lack jobs, such as a backlog that takes more than 2 s to read."""


def job_selection(
    jobs: Iterable[str] | None,
    error: str | None,
    key: str | bytes | None = None,
    is_all: bool | None = None,
    state: WaitingState | None = None,
) -> JobSelection:
    """Validate a selection. An action gives `is_all`, so that a missing argument does not stand for all jobs."""
    try:
        selection = JobSelection.parse(jobs, error, key)
        selection.discarded_states(state)
    except ValueError as invalid:
        raise InvalidArgument(str(invalid)) from None
    if is_all is not None and is_all != (selection == ALL_JOBS):
        raise InvalidArgument("select the jobs either with jobs, or with all=True, or with error and key")
    return selection


class JobCalls:
    """The requests about one group. Each has its own timeout, because a search or an action may need many."""

    def __init__(self, cluster: Cluster, group: str, seconds: float) -> None:
        self._cluster, self._group, self._seconds = cluster, group, seconds

    async def page(self, limit: int, **parameters: str | None) -> JobPage:
        jobs, incomplete, first = list[JobInfo](), None, None
        while True:
            page = await self._list(rows=str(min(MAX_PAGE_JOBS, limit - len(jobs))), **parameters)
            first, parameters["top_keys"] = first or page, None
            jobs += map(_job_info, page["rows"])
            incomplete, parameters["cursor"] = incomplete or page["incomplete"], page["next"]
            if page["next"] is None or len(jobs) >= limit:
                errors = [JobErrorCount(*(row[name] for name in JobErrorCount._fields)) for row in page["errors"]]
                if parameters.get("key"):
                    errors = []
                if state := parameters.get("state"):
                    errors = [each for each in errors if each.state == state]
                if wanted := parameters.get("error"):
                    errors = [each for each in errors if matches_error(wanted, each.error)]
                is_exact, keys = first["ready_is_exact"], list(map(_key_count, first["keys"]))
                gaps = first["keys_incomplete"]
                return JobPage(jobs, first["counts"], errors, page["next"], incomplete, is_exact, keys, gaps)

    async def describe(self, job: str) -> JobInfo | None:
        """Find one job.

        A search misses a job whose state changes meanwhile, so the result is None only after two misses.
        """
        deadline, misses = self._cluster.loop.now + self._seconds, 0
        while not (page := await self.page(1, job=job, raw="1")).jobs:
            if page.incomplete is None and (misses := misses + 1) == 2:
                return None
            await self._wait(page.incomplete, deadline)
        return page.jobs[0]

    async def letter_topics(self, jobs: JobSelection) -> list[str]:
        """The topics from which these dead letters of the group can be resent."""
        deadline = self._cluster.loop.now + self._seconds
        while (page := await self._list(rows="0", state="dead"))["incomplete"]:
            await self._wait(page["incomplete"], deadline)
        if page["counts"]["dead"] > sum(row["letters"] for row in page["letter_topics"]):
            raise NotAuthorised(f"group {self._group!r} has dead letters in topics that this user may not describe")
        return [row["topic"] for row in page["letter_topics"]]

    async def steer(
        self,
        verb: str,
        jobs: JobSelection,
        is_dry: bool,
        state: WaitingState | None = None,
        planned: Mapping[str, int] | None = None,
        seconds: float = math.inf,
    ) -> JobPlan:
        """Retry or discard jobs, or plan that.

        :param planned: the offsets of an earlier dry run. Only those of its jobs that still wait are taken.
        :param seconds: the time after which no further step begins.
        """
        ids = None if jobs.ids is None else [str(each) for each in jobs.ids]
        body = {"group": self._group, "jobs": ids, "error": jobs.error, "all": jobs == ALL_JOBS}
        body |= {"key": jobs.key, "state": state}
        until = self._cluster.loop.now + seconds
        partitions: dict[tuple[str, int], OffsetPairs] = {}
        if planned is not None:
            partitions = planned_ranges(planned) if verb == "discard" else {}
            if topics := sorted({topic for topic, _index in partitions}):
                await self._query("jobs/plan/" + json.dumps(body | {"step": topics}))
        elif verb == "discard":  # first, because it checks the permissions for all topics
            found = await self._query("jobs/partitions/" + json.dumps(body))
            partitions = {(topic, index): [(0, LAST_OFFSET)] for topic, index in found}
        if (named := named_jobs(planned or {}, body)) is not None:
            parts = [await self._steer_named(verb, named, is_dry, until)]
        else:
            parts = [await self._steer_retries(verb, body, is_dry, planned, until, may_name=is_dry)]
        if RETRIES not in parts[0].offsets:  # the IDs include those of the retry topic
            partitions = {tp: ranges for tp, ranges in partitions.items() if tp[0] != retry_topic(self._group)}
        for tp, ranges in partitions.items():
            part = await self._discard_in(tp, ranges, body, is_dry or planned is None, until)
            if not is_dry and planned is None:
                done = await self._discard_in(tp, planned_ranges(part.offsets)[tp], body, False, until)
                part = done._replace(incomplete=done.incomplete or part.incomplete)
            parts.append(part)
        offsets = planned or {name: end for each in parts for name, end in each.offsets.items()}
        incomplete = next((each.incomplete for each in parts if each.incomplete), None)
        return JobPlan(sum(each.jobs for each in parts), offsets, incomplete)

    async def _steer_retries(
        self,
        verb: str,
        body: dict[str, Any],
        is_dry: bool,
        planned: Mapping[str, int] | None,
        until: float,
        may_name: bool = False,
    ) -> JobPlan:
        """Retry or discard a queue's stored retries, or skip a consumer group's jobs.

        :param may_name: return the IDs of all selected jobs that have failed, if the node finds few enough.
        """
        path = f"jobs/{'preview' if is_dry else 'start'}/{verb}/"
        total, start, end = 0, 0, (planned or {}).get(RETRIES, 0)
        if planned is None:
            total, start, end, *found = await self._query(path + json.dumps(body | {"identify": may_name}))
            if found:
                return JobPlan(len(found[0]), name_jobs(map(JobId.parse, found[0]), body))
        while start < end and self._cluster.loop.now < until:
            text = json.dumps(body | {"step": [0, start, end]})
            count, start, end = await (self._query(path + text) if is_dry else self._run_action(verb, text))
            total += count
        return JobPlan(total, {RETRIES: start}, OUT_OF_TIME if start < end else None)

    async def _steer_named(self, verb: str, ids: list[JobId], is_dry: bool, until: float) -> JobPlan:
        """Retry or discard failed jobs by their IDs, wherever they wait now."""
        loop, total = self._cluster.loop, 0
        missing = {batch: len(batch) for batch in batched(map(str, ids), MAX_SELECTED_JOBS, strict=False)}
        for attempt in range(DISCARD_ATTEMPTS if verb == "discard" and not is_dry else 1):
            if attempt and missing:
                await loop.sleep(POLL_S)
            for batch in missing:
                body = {"group": self._group, "jobs": batch}
                parts = [await self._steer_retries(verb, body, is_dry, None, until)]
                if verb == "discard" and parts[0].jobs < missing[batch]:
                    for topic, index in await self._query("jobs/partitions/" + json.dumps(body)):
                        if topic == retry_topic(self._group):
                            parts += [await self._discard_in((topic, index), [(0, LAST_OFFSET)], body, is_dry, until)]
                count = min(missing[batch], sum(each.jobs for each in parts))
                total, missing[batch] = total + count, missing[batch] - count
                if incomplete := next((each.incomplete for each in parts if each.incomplete), None):
                    return JobPlan(total, {}, incomplete)
            missing = {batch: count for batch, count in missing.items() if count}
            if loop.now >= until:
                break
        return JobPlan(total, {})

    async def _discard_in(
        self, tp: tuple[str, int], ranges: OffsetPairs, body: dict[str, Any], is_dry: bool, until: float
    ) -> JobPlan:
        """Discard the jobs that wait in some ranges of a queue's partition."""
        total, offsets, splits, is_full = 0, dict[str, int](), 0, False
        while ranges and not is_full and self._cluster.loop.now < until:
            text = json.dumps(body | {"step": [*tp, ranges[:RANGES_PER_REQUEST], splits if is_dry else 0]})
            step = await (self._query("jobs/find/" + text) if is_dry else self._run_action("archive", text))
            count, found, rest, splits, is_full = step
            total, ranges = total + count, rest + ranges[RANGES_PER_REQUEST:]
            offsets |= {str(JobId(*tp, first)): end for first, end in found}
        if not is_full:
            return JobPlan(total, offsets, OUT_OF_TIME if ranges else None)
        scattered = (
            f"Those from {JobId(*tp, ranges[0][0])} on are left out, because too many other jobs lie between them. "
            "Repeat this when the workers have finished some of those, or set nebula.fair.keys=true and select a key."
        )
        return JobPlan(total, offsets, scattered)

    async def exchange_orders(
        self, partitions: Sequence[TopicPartition], results: Sequence[tuple[int, WorkerResult]]
    ) -> list[tuple[int, JobOrder]]:
        """Return a worker's results, and fetch the orders for these partitions."""
        orders = await self._query(ORDERS_PATH + json.dumps([self._group, partitions, results]))
        return [(number, JobOrder.from_json(fields)) for number, fields in orders]

    async def _wait(self, problem: str | None, deadline: float) -> None:
        if problem is not None and self._cluster.loop.now >= deadline:
            raise TimedOut(f"the jobs of group {self._group!r} could not all be read. {problem}")
        await self._cluster.loop.sleep(POLL_S)

    async def _list(self, **parameters: str | None) -> Any:
        query = urlencode({name: value for name, value in parameters.items() if value is not None})
        return await self._query(f"jobs/list/{quote(self._group, safe='')}?current=1&{query}")

    async def _query(self, path: str) -> Any:
        report = await self._call(path)
        if report is None:
            raise UnsupportedByBroker("listing and steering jobs needs Nebula 0.7 or later on all nodes")
        if "error" in report:
            raise InvalidRequest(report["error"]["text"])
        return report

    async def _run_action(self, verb: str, body: str) -> Any:
        return await self._call(f"jobs/{verb}/{self._group}", body)

    async def _call(self, name: str, value: str | None = None) -> Any:
        """Send an operation on the group until it succeeds, and return its result."""
        cluster, deadline = self._cluster, self._cluster.loop.now + self._seconds

        async def attempt() -> Any:
            row = await send_operation(cluster, build_request(name, (GROUP, self._group), value), deadline)
            if row["error_code"]:
                raise from_kafka(row["error_code"], row["error_message"] or f"group {self._group!r}")
            return parse_result(row)

        return await cluster.retried(f"a request for the jobs of group {self._group!r}", attempt, deadline)


async def skip_jobs(cluster: Cluster, group: str, ids: Sequence[JobId], deadline: float, is_dry: bool) -> int:
    """Commit some records of a stopped consumer group as finished, and return the number of those that were not.

    :raises InvalidRequest: the group's consumers could not skip one of them.
    """
    groups, wanted = GroupCalls(cluster), defaultdict[TopicPartition, set[int]](set)
    for topic, partition, offset in ids:
        wanted[TopicPartition(topic, partition)].add(offset)
    lows = await list_offsets(cluster, dict.fromkeys(wanted, EARLIEST), deadline)
    commits = {tp: CommittedOffset(low) for tp, (low, _time) in lows.items()} | await groups.offsets(group, deadline)
    spans = {tp: range(commits[tp].offset, max(offsets) + 1) for tp, offsets in wanted.items()}
    changed, skipped = dict[TopicPartition, CommittedOffset](), 0
    for tp, records in (await find_records(cluster, spans, deadline)).items():
        if not (offsets := {each for each in wanted[tp] if records.count(each, each + 1)}):
            continue
        plan = skip_records(commits[tp], offsets, records)
        if records.unread and (blocked := await describe_blocking_transaction(cluster, tp, deadline)):
            raise InvalidRequest(f"{group} cannot skip a job in {tp} now. {blocked}")
        # Only workers read the metadata. A group in which none has written any may have other consumers.
        if records.unread or plan is None or (plan.metadata and not commits[tp].metadata.startswith("nebula.")):
            raise InvalidRequest(
                f"{group} cannot skip a job in {tp} while earlier ones are unfinished. Discard those too, "
                "let the group finish them, or skip them all with `nebula group reset`"
            )
        if plan.skipped:
            changed[tp], skipped = CommittedOffset(plan.offset, plan.metadata), skipped + plan.skipped
    if changed and not is_dry:
        await groups.commit_offsets(group, changed, deadline)
    return skipped


async def describe_blocking_transaction(cluster: Cluster, tp: TopicPartition, deadline: float) -> str:
    """Name the open transaction behind which a partition's records cannot be read; empty if none is found."""
    with suppress(ClientError):
        found = await open_transactions(cluster, min(deadline, cluster.loop.now + TRANSACTIONS_S), tp.topic)
        for first, name in sorted((each.partitions.get(tp, -1), each.name or str(each.producer_id)) for each in found):
            if first >= 0:
                return f"The open transaction {name} blocks {tp} from offset {first:,} on. Wait for it, or abort it."
    return ""


def _job_info(row: dict[str, Any]) -> JobInfo:
    fields = row | {
        "key": row.get("key"),
        "next_attempt": _time(row["next_attempt_ms"]),
        "record": row["record"] and _decode_message(row["record"]),
    }
    return JobInfo(*(fields[name] for name in JobInfo._fields))


def _key_count(row: dict[str, Any]) -> JobKeyCount:
    return JobKeyCount(row["key"], row["running"], row["retrying"], row["dead"], row["ready"], _time(row["oldest_ms"]))


def _time(ms: int | None) -> datetime | None:
    if ms is None or not 0 <= ms < DUE_MS.stop:
        return None
    return datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=ms)


def _decode_message(row: dict[str, Any]) -> Message:
    def decoded(part: dict[str, str] | None) -> bytes | None:
        return None if part is None else b64decode(part["text"])

    headers = tuple((each["name"], decoded(each["value"])) for each in row["headers"])
    key, value = decoded(row["key"]), decoded(row["value"])
    return Message(row["topic"], row["partition"], row["offset"], row["timestamp"], key, value, headers)
