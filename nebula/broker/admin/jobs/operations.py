"""The reports and orders with which clients list and steer jobs. They travel as configs of the group.

    jobs/list/GROUP?...                 a report: the same as /api/jobs/GROUP
    jobs/preview/VERB/BODY              a report: a step of a dry run. With `identify`, the jobs' IDs may follow it
    jobs/start/VERB/BODY                a report: the step from which an action starts
    jobs/VERB/GROUP, with a BODY        an order: a further step
    jobs/partitions/BODY                a report: the partitions in which a discard may find further jobs
    jobs/plan/BODY                      a report: refuses the topics of a plan, unless the queue reads them
    jobs/find/BODY                      a report: a step of the dry run in one partition
    jobs/archive/GROUP, with a BODY     an order: a step of the discard in one partition
    jobs/orders/[GROUP, PARTITIONS, RESULTS]    a report: the orders for a consumer group's worker

VERB is `retry` or `discard`. BODY is a JSON object with the parameters of the console's action, and with the last step.
"""

import json
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import pairwise
from typing import Any

from nebula.broker.admin.jobs.actions import AUDIT_NAMES, DiscardCursor, JobActions, JobRequest, JobVerb
from nebula.broker.admin.tables import BadRequest
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.lifecycle.operations import (
    AdminOperation,
    AdminOrder,
    AdminReport,
    OrderRequest,
    OrderResult,
    ReportAcl,
    ReportRequest,
)
from nebula.broker.schedules.types import SteeringStep
from nebula.client.core.administration.job_plans import MAX_NAMED_JOBS
from nebula.records.worker_orders import ORDERS_PATH, WorkerResult
from nebula.wire import errors

ParsedStep = tuple[JobRequest, SteeringStep | None]
ParsedCursor = tuple[JobRequest, DiscardCursor]
VERBS: tuple[JobVerb, ...] = "retry", "discard"
CODES = {403: errors.GROUP_AUTHORIZATION_FAILED, 404: errors.GROUP_ID_NOT_FOUND, 503: errors.COORDINATOR_NOT_AVAILABLE}
"""Kafka's error codes by HTTP status."""


def job_operations(report: Callable[[str, Caller], Awaitable[object]], actions: JobActions) -> Iterator[AdminOperation]:
    """:param report: returns the response for a path below /api."""

    def page(request: ReportRequest) -> Awaitable[object]:
        return _with_error_codes(report(f"jobs/{request.argument}", request.reader))

    async def read_step(verb: JobVerb, is_start: bool, report_request: ReportRequest) -> object:
        request, last = _parse(verb, _read_step, *report_request)
        step = await _with_error_codes(actions.step(request, None if is_start else last, execute=is_start))
        is_wanted = request.wants_ids and step.retries <= MAX_NAMED_JOBS
        ids = await _with_error_codes(actions.identify(request)) if is_wanted else None
        return step if ids is None else [*step, ids]

    def parse(verb: JobVerb, order: OrderRequest) -> ParsedStep:
        request, last = _parse(verb, _read_step, order.value, order.caller)
        return request._replace(group=order.argument), last

    async def run(parsed: ParsedStep) -> OrderResult:
        return OrderResult(await _with_error_codes(actions.step(*parsed, execute=True)))

    def orders(request: ReportRequest) -> Awaitable[object]:
        try:
            group, partitions, rows = json.loads(request.argument)
            read = [(str(topic), int(index)) for topic, index in partitions]
            results = [(int(number), WorkerResult(int(jobs), _read_ranges(pairs))) for number, (jobs, pairs) in rows]
        except ValueError, TypeError, OverflowError, RecursionError:
            raise CallRefused(errors.INVALID_REQUEST, "The request for a worker's orders is malformed.") from None
        return _with_error_codes(actions.exchange_orders(request.reader, str(group), read, results))

    yield AdminReport(ORDERS_PATH, ReportAcl.BY_CONTENT, orders)
    yield AdminReport("jobs/list/", ReportAcl.BY_CONTENT, page)
    yield from _partition_operations(actions)
    for verb in VERBS:
        yield AdminReport(f"jobs/preview/{verb}/", ReportAcl.BY_CONTENT, partial(read_step, verb, False))
        yield AdminReport(f"jobs/start/{verb}/", ReportAcl.BY_CONTENT, partial(read_step, verb, True))
        yield AdminOrder(
            name=f"jobs/{verb}/",
            audit_name=AUDIT_NAMES[verb],
            parse=partial(parse, verb),
            subjects=lambda parsed: parsed[0].subjects(),
            run=run,
            is_for_group=True,
        )


def _partition_operations(actions: JobActions) -> Iterator[AdminOperation]:
    """The operations that discard the jobs which wait in a queue's partitions."""

    def partitions(request: ReportRequest) -> Awaitable[object]:
        return _with_error_codes(actions.partitions(_parse("discard", _read_step, *request)[0]))

    async def check_plan(request: ReportRequest) -> object:
        await _with_error_codes(actions.check_plan(*_parse("discard", _read_topics, *request)))
        return {}

    def find(request: ReportRequest) -> Awaitable[object]:
        return _with_error_codes(actions.discard_step(*_parse("discard", _read_cursor, *request), execute=False))

    def parse(order: OrderRequest) -> ParsedCursor:
        request, cursor = _parse("discard", _read_cursor, order.value, order.caller)
        return request._replace(group=order.argument), cursor

    async def run(parsed: ParsedCursor) -> OrderResult:
        step = await _with_error_codes(actions.discard_step(*parsed, execute=True))
        return OrderResult(step._replace(ranges=[]))

    yield AdminReport("jobs/partitions/", ReportAcl.BY_CONTENT, partitions)
    yield AdminReport("jobs/plan/", ReportAcl.BY_CONTENT, check_plan)
    yield AdminReport("jobs/find/", ReportAcl.BY_CONTENT, find)
    yield AdminOrder(
        name="jobs/archive/",
        audit_name=AUDIT_NAMES["discard"],
        parse=parse,
        subjects=lambda parsed: parsed[0].subjects(),
        run=run,
        is_for_group=True,
    )


def _read_step(step: Any) -> SteeringStep | None:
    return None if step is None else SteeringStep(*map(int, step))


def _read_topics(step: Any) -> list[str]:
    return list(map(str, step))


def _read_ranges(pairs: Any) -> list[tuple[int, int]]:
    ranges = [(int(first), int(end)) for first, end in pairs]
    offsets = [0, *(offset for each in ranges for offset in each)]
    if any(low > high for low, high in pairwise(offsets)):
        raise ValueError(pairs)
    return ranges


def _read_cursor(step: Any) -> DiscardCursor:
    topic, partition, pairs, splits = step
    if int(splits) < 0:
        raise ValueError(step)
    return DiscardCursor(str(topic), int(partition), _read_ranges(pairs), int(splits))


def _parse[T](verb: JobVerb, read_step: Callable[[Any], T], text: str, caller: Caller) -> tuple[JobRequest, T]:
    try:
        body = dict(json.loads(text))
        return JobRequest.parse(verb, body, caller), read_step(body.get("step"))
    except BadRequest as refused:
        raise _refusal(refused) from refused
    except ValueError, TypeError, OverflowError, RecursionError:
        raise CallRefused(errors.INVALID_REQUEST, "The request to steer jobs is malformed.") from None


def _refusal(error: BadRequest) -> CallRefused:
    return CallRefused(CODES.get(error.status, errors.INVALID_REQUEST), f"{error} {error.remedy}".strip())


async def _with_error_codes[T](result: Awaitable[T]) -> T:
    try:
        return await result
    except BadRequest as refused:
        raise _refusal(refused) from refused
