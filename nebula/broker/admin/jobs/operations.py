"""The reports and orders with which clients list and steer jobs. They travel as configs of the group.

    jobs/list/GROUP?...                 a report: the same as /api/jobs/GROUP
    jobs/preview/VERB/BODY              a report: a step of a dry run
    jobs/start/VERB/BODY                a report: the step from which an action starts
    jobs/VERB/GROUP, with a BODY        an order: a further step

VERB is `retry` or `discard`. BODY is a JSON object with the parameters of the console's action, and with the last step.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import TypeVar

from nebula.broker.admin.jobs.actions import AUDIT_NAMES, JobActions, JobRequest, JobVerb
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
from nebula.wire import errors

T = TypeVar("T")
ParsedStep = tuple[JobRequest, SteeringStep | None]
VERBS: tuple[JobVerb, ...] = "retry", "discard"
CODES = {403: errors.GROUP_AUTHORIZATION_FAILED, 404: errors.GROUP_ID_NOT_FOUND, 503: errors.COORDINATOR_NOT_AVAILABLE}
"""Kafka's error codes by HTTP status."""


def job_operations(report: Callable[[str, Caller], Awaitable[object]], actions: JobActions) -> Iterator[AdminOperation]:
    """:param report: returns the response for a path below /api."""

    def page(request: ReportRequest) -> Awaitable[object]:
        return _with_error_codes(report(f"jobs/{request.argument}", request.reader))

    def read_step(verb: JobVerb, is_start: bool, report_request: ReportRequest) -> Awaitable[SteeringStep]:
        request, last = _parse(verb, *report_request)
        return _with_error_codes(actions.step(request, None if is_start else last, execute=is_start))

    def parse(verb: JobVerb, order: OrderRequest) -> ParsedStep:
        request, last = _parse(verb, order.value, order.caller)
        return request._replace(group=order.argument), last

    async def run(parsed: ParsedStep) -> OrderResult:
        return OrderResult(await _with_error_codes(actions.step(*parsed, execute=True)))

    yield AdminReport("jobs/list/", ReportAcl.BY_CONTENT, page)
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


def _parse(verb: JobVerb, text: str, caller: Caller) -> ParsedStep:
    try:
        body = dict(json.loads(text))
        last = None if body.get("step") is None else SteeringStep(*map(int, body["step"]))
        return JobRequest.parse(verb, body, caller), last
    except BadRequest as refused:
        raise _refusal(refused) from refused
    except (ValueError, TypeError, OverflowError, RecursionError):
        raise CallRefused(errors.INVALID_REQUEST, "The request to steer jobs is malformed.") from None


def _refusal(error: BadRequest) -> CallRefused:
    return CallRefused(CODES.get(error.status, errors.INVALID_REQUEST), f"{error} {error.remedy}".strip())


async def _with_error_codes(result: Awaitable[T]) -> T:
    try:
        return await result
    except BadRequest as refused:
        raise _refusal(refused) from refused
