"""Runs and discards a queue's waiting retries, skips a consumer group's jobs, and resends dead letters."""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Literal, NamedTuple

from attrs import define

from nebula.broker.admin.failures import require_coordinator
from nebula.broker.admin.jobs.listing import parse_selection
from nebula.broker.admin.leader_calls import LeaderCalls, with_retries
from nebula.broker.admin.record_actions import RecordActions
from nebula.broker.admin.tables import ActionBody, ActionOutcome, BadRequest, planned_offsets, text
from nebula.broker.admin.user_clients import TIMEOUT_S, UserClients
from nebula.broker.control.view import ClusterView
from nebula.broker.health.failures.service import FailureCounts
from nebula.broker.health.monitoring.report_types import DetailedGroupReport
from nebula.broker.kafka.auth.audit import Audit
from nebula.broker.kafka.connection import Caller
from nebula.broker.process.clock import Clock
from nebula.broker.schedules.steering import ask_for_step
from nebula.broker.schedules.types import RetryAction, SteeringStep
from nebula.client.core.administration.jobs import JobCalls, skip_jobs
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.admission import TopicNotWritable
from nebula.errors.words import format_count
from nebula.model import NebulaError
from nebula.records.job_selection import ALL_JOBS, JobSelection
from nebula.records.retries import retry_topic

JobVerb = Literal["retry", "discard", "resend"]
AUDIT_NAMES: dict[JobVerb, str] = {"retry": "RetryJobs", "discard": "DiscardJobs", "resend": "ResendJobs"}
ACTION_S = 15.0
"""Seconds after which an action of the console begins no further step."""


class JobRequest(NamedTuple):
    verb: JobVerb
    group: str
    jobs: JobSelection
    caller: Caller

    @classmethod
    def parse(cls, verb: JobVerb, body: ActionBody, caller: Caller) -> JobRequest:
        """:raises BadRequest: a parameter is not valid. A missing selection does not stand for all jobs."""
        jobs = parse_selection(body.get("jobs"), body.get("error"))
        if (jobs == ALL_JOBS) != (body.get("all") is True):
            raise BadRequest("The selection is not valid.", "Give exactly one of `jobs`, `error` and `all`.")
        return cls(verb, text(body, "group"), jobs, caller)

    def _ids(self) -> list[str]:
        return [str(each) for each in self.jobs.ids or ()]

    def subjects(self) -> list[str]:
        """The names for the audit log. An error is a part of a record, and is left out."""
        return [self.group, *(self._ids() or ["all" if self.jobs.error is None else "by error"])]

    def command(self) -> str:
        selection = self._ids() or (["--all"] if self.jobs.error is None else ["--error", self.jobs.error])
        confirmation = [] if self.verb == "discard" else ["--yes"]
        return shlex.join(["nebula", "job", self.verb, self.group, *selection, *confirmation])


@define(eq=False, repr=False, kw_only=True)
class JobActions:
    """Executes and previews the actions on jobs, for the console and for clients."""

    _cluster: ClusterView
    _calls: LeaderCalls
    _clients: UserClients
    _records: RecordActions
    _failures: FailureCounts
    _check: Callable[[Caller, Operation, Resource, str], None]
    _audit: Audit
    _clock: Clock

    async def step(self, request: JobRequest, last: SteeringStep | None, execute: bool) -> SteeringStep:
        """Run or preview the step of a retry or a discard that follows `last`. The first step changes nothing.

        :raises BadRequest: the action is refused.
        :raises NebulaError: the step has failed, and can be repeated.
        """
        verb, name, jobs, caller = request
        self._check(caller, Operation.DESCRIBE, Resource.GROUP, name)
        self._check(caller, Operation.ALTER_CONFIGS, Resource.GROUP, name)
        if self._cluster.state.topics.retries_of(name) is not None:
            self._check(caller, Operation.READ, Resource.TOPIC, retry_topic(name))
            change: RetryAction = "run" if verb == "retry" else "discard"
            action: RetryAction = change if execute else "count"
            try:
                return await ask_for_step(self._cluster, name, action, jobs, last)
            except TopicNotWritable as refused:
                raise BadRequest(f"The retries of {name} cannot be changed: {refused}.", "", 409) from refused
        await require_coordinator(self._failures, name)
        if (group := await self._calls.group(name, current=True)) is None:
            raise BadRequest(f"There is no group {name!r}.", "", 404)
        if group.get("protocol") == "share":
            return SteeringStep(0, 0, 0)
        if execute and last is None:
            return SteeringStep(0, 0, 1)
        return SteeringStep(await self._skip(request, group, execute), 1, 1)

    async def _skip(self, request: JobRequest, group: DetailedGroupReport, execute: bool) -> int:
        """Commit some records of a consumer group as finished, and return the number of those that were not."""
        verb, name, jobs, caller = request
        if verb != "discard" or jobs.ids is None:
            remedy = f"To skip a job, stop the workers, and run `nebula job discard {shlex.quote(name)} JOB`."
            raise BadRequest(f"{name} is a consumer group, whose retries wait in its workers.", remedy, 409)
        if group["members"]:
            members = format_count(len(group["members"]), "active member")
            raise BadRequest(f"The consumer group {name} has {members}.", "To skip a job, stop them first.", 409)
        self._check(caller, Operation.READ, Resource.GROUP, name)
        topics = filter(None, map(self._cluster.topic, {row["topic"] for row in group["partitions"]}))
        sizes = {topic.name: len(topic.partitions) for topic in topics}
        ids = [each for each in jobs.ids if each.partition < sizes.get(each.topic, 0)]
        for topic in sorted({each.topic for each in jobs.ids}):
            self._check(caller, Operation.READ, Resource.TOPIC, topic)
        return await self._clients.run(
            caller, lambda core, deadline: skip_jobs(core.cluster, name, ids, deadline, not execute)
        )

    # The actions of the console.

    def by_name(self) -> dict[str, Callable[[ActionBody, Caller, bool], Awaitable[ActionOutcome]]]:
        return {f"job-{verb}": partial(self._act, verb) for verb in AUDIT_NAMES}

    async def _act(self, verb: JobVerb, body: ActionBody, caller: Caller, execute: bool) -> ActionOutcome:
        request = JobRequest.parse(verb, body, caller)
        audit = partial(self._audit.changed, caller, AUDIT_NAMES[verb], request.subjects())
        try:
            outcome = await (self._resend if verb == "resend" else self._steer)(request, body, execute)
        except NebulaError as error:
            if execute:
                audit(str(error) or error.code)
            raise
        if execute:
            audit()
        flag = " --all-groups" if verb == "resend" and body.get("all_groups") is True else ""
        return outcome._replace(command=request.command() + flag)

    async def _steer(self, request: JobRequest, body: ActionBody, execute: bool) -> ActionOutcome:
        """With a plan, leave out the jobs that have failed since its preview."""
        count, until, planned = 0, self._clock.seconds() + ACTION_S, planned_offsets(body)
        step = None if planned is None else SteeringStep(0, 0, planned.get("retries", 0))
        while step is None or (step.start < step.end and self._clock.seconds() < until):
            step = await with_retries(self._clock, partial(self.step, request, step, execute))
            count += step.retries
        past = "was" if count == 1 else "were"
        verb = past if execute else "would be"
        effect = "discarded" if request.verb == "discard" else "made due now"
        sentence = f"{format_count(count, 'job')} of {request.group} {verb} {effect}."
        if step.start < step.end:
            sentence += " More may be waiting. The `nebula job` command covers any number."
        elif not count:
            sentence = f"{request.group} has no such waiting job."
        warning = "A discarded job never runs again, and leaves no dead letter."
        return ActionOutcome(
            sentence, warning=warning if count and request.verb == "discard" else None, offsets={"retries": step.start}
        )

    async def _resend(self, request: JobRequest, body: ActionBody, execute: bool) -> ActionOutcome:
        _verb, group, jobs, caller = request
        topics = await self._clients.run(
            caller, lambda core, _deadline: JobCalls(core.cluster, group, TIMEOUT_S).letter_topics()
        )
        return await self._records.resend_letters(topics, group, jobs, body, caller, execute)
