"""The reports and orders with which clients list and steer jobs. Their subject is the group.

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
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, cast

from nebula.broker.admin.jobs.actions import AUDIT_NAMES, DiscardCursor, JobActions, JobRequest, JobVerb
from nebula.broker.admin.tables import BadRequest
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    AdminOperation,
    OrderRequest,
    OrderResult,
    ReportRequest,
    admin_order,
    admin_report,
)
from nebula.broker.schedules.types import SteeringStep
from nebula.client.core.administration.job_plans import MAX_NAMED_JOBS
from nebula.records.worker_orders import ORDERS_PATH, WorkerResult
from nebula.wire import errors

CODES = {403: errors.GROUP_AUTHORIZATION_FAILED, 404: errors.GROUP_ID_NOT_FOUND, 503: errors.COORDINATOR_NOT_AVAILABLE}
"""Kafka's error codes by HTTP status."""


def _steering_order(name: str, verb: JobVerb, read_step: Callable[[Any], object]) -> AdminOperation:
    def parse(order: OrderRequest) -> tuple[JobRequest, object]:
        request, step = _parse(verb, read_step, order.value, order.caller)
        return request._replace(group=order.argument), step

    acl = AdminAcl.ALTER_GROUP_CONFIGS
    return admin_order(name, acl, AUDIT_NAMES[verb], parse=parse, subjects=lambda parsed: parsed[0].subjects())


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


@dataclass
class JobOperations:
    """The operations on jobs, each of which is one step of the client's procedure."""

    get_page: Callable[[str, Caller], Awaitable[object]]
    actions: JobActions

    @admin_report("jobs/list/", AdminAcl.BY_HANDLER)
    async def _list(self, request: ReportRequest) -> object:
        return await _with_error_codes(self.get_page(f"jobs/{request.argument}", request.reader))

    @admin_report("jobs/preview/", AdminAcl.BY_HANDLER)
    async def _preview(self, report: ReportRequest, is_start: bool = False) -> object:
        verb, _, text = report.argument.partition("/")
        if verb not in ("retry", "discard"):
            raise CallRefused(errors.INVALID_REQUEST, "Jobs can only be retried or discarded.")
        request, last = _parse(cast(JobVerb, verb), _read_step, text, report.reader)
        step = await _with_error_codes(self.actions.step(request, None if is_start else last, execute=is_start))
        is_wanted = request.wants_ids and step.retries <= MAX_NAMED_JOBS
        ids = await _with_error_codes(self.actions.identify(request)) if is_wanted else None
        return step if ids is None else [*step, ids]

    @admin_report("jobs/start/", AdminAcl.BY_HANDLER)
    async def _start(self, report: ReportRequest) -> object:
        return await self._preview(report, is_start=True)

    @_steering_order("jobs/retry/", "retry", _read_step)
    @_steering_order("jobs/discard/", "discard", _read_step)
    async def _step(self, parsed: tuple[JobRequest, SteeringStep | None]) -> OrderResult:
        return OrderResult(await _with_error_codes(self.actions.step(*parsed, execute=True)))

    @admin_report("jobs/partitions/", AdminAcl.BY_HANDLER)
    async def _list_partitions(self, report: ReportRequest) -> object:
        request, _step = _parse("discard", _read_step, report.argument, report.reader)
        return await _with_error_codes(self.actions.partitions(request))

    @admin_report("jobs/plan/", AdminAcl.BY_HANDLER)
    async def _check_plan(self, report: ReportRequest) -> object:
        parsed = _parse("discard", _read_topics, report.argument, report.reader)
        await _with_error_codes(self.actions.check_plan(*parsed))
        return {}

    @admin_report("jobs/find/", AdminAcl.BY_HANDLER)
    async def _find(self, report: ReportRequest) -> object:
        parsed = _parse("discard", _read_cursor, report.argument, report.reader)
        return await _with_error_codes(self.actions.discard_step(*parsed, execute=False))

    @_steering_order("jobs/archive/", "discard", _read_cursor)
    async def _archive(self, parsed: tuple[JobRequest, DiscardCursor]) -> OrderResult:
        step = await _with_error_codes(self.actions.discard_step(*parsed, execute=True))
        return OrderResult(step._replace(ranges=[]))

    @admin_report(ORDERS_PATH, AdminAcl.BY_HANDLER)
    async def _exchange_orders(self, request: ReportRequest) -> object:
        try:
            group, partitions, rows = json.loads(request.argument)
            read = [(str(topic), int(index)) for topic, index in partitions]
            results = [(int(number), WorkerResult(int(jobs), _read_ranges(pairs))) for number, (jobs, pairs) in rows]
        except ValueError, TypeError, OverflowError, RecursionError:
            raise CallRefused(errors.INVALID_REQUEST, "The request for a worker's orders is malformed.") from None
        return await _with_error_codes(self.actions.exchange_orders(request.reader, str(group), read, results))
