"""Runs and discards a queue's waiting retries, skips a consumer group's jobs, and resends dead letters."""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import groupby
from typing import Literal, NamedTuple

from attrs import define

from nebula.broker.admin.failures import require_coordinator
from nebula.broker.admin.internal_calls import InternalCalls, with_retries
from nebula.broker.admin.jobs.listing import parse_selection, require_level
from nebula.broker.admin.record_actions import RecordActions
from nebula.broker.admin.tables import ActionBody, ActionOutcome, BadRequest, text
from nebula.broker.control.view import ClusterView
from nebula.broker.health.failures.service import FailureCounts
from nebula.broker.health.monitoring.report_types import DetailedGroupReport
from nebula.broker.kafka.auth.audit import Audit
from nebula.broker.kafka.connection import Caller
from nebula.broker.process.clock import Clock
from nebula.broker.schedules.steering import ask_for_step
from nebula.broker.schedules.types import RetryAction, SteeringStep
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.admission import TopicNotWritable
from nebula.errors.words import format_count
from nebula.model import NebulaError
from nebula.records.group_resets import skip_records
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
    _calls: InternalCalls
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
        require_level(self._cluster)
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
        ends = {(row["topic"], row["partition"]): row["end"] for row in group["partitions"]}
        commits, skipped = [], 0
        for (topic, partition), ids in groupby(jobs.ids, lambda each: (each.topic, each.partition)):
            self._check(caller, Operation.READ, Resource.TOPIC, topic)
            if (end := ends.get((topic, partition), 0)) is None:
                raise BadRequest(f"{topic}-{partition} is unavailable.", "Run `nebula doctor`.", 503)
            if offsets := {each.offset for each in ids if each.offset < end}:
                committed = (await self._calls.committed(name, topic, [partition], caller))[partition]
                if (plan := skip_records(committed, offsets)) is None:
                    remedy = "Let the group finish earlier jobs first."
                    raise BadRequest(f"A job is too far beyond the offset in {topic}-{partition}.", remedy, 409)
                commits += [(topic, {partition: (plan.offset, plan.metadata)})] if plan.skipped else []
                skipped += plan.skipped
        for topic, commit in commits if execute else ():
            await self._calls.commit(name, topic, commit, caller)
        return skipped

    # The actions of the console.

    def by_name(self) -> dict[str, Callable[[ActionBody, Caller, bool], Awaitable[ActionOutcome]]]:
        return {f"job-{verb}": partial(self._act, verb) for verb in AUDIT_NAMES}

    async def _act(self, verb: JobVerb, body: ActionBody, caller: Caller, execute: bool) -> ActionOutcome:
        request = JobRequest.parse(verb, body, caller)
        audit = partial(self._audit.changed, caller, AUDIT_NAMES[verb], request.subjects())
        try:
            outcome = await (self._resend if verb == "resend" else self._steer)(request, execute)
        except NebulaError as error:
            if execute:
                audit(str(error) or error.code)
            raise
        if execute:
            audit()
        return outcome._replace(command=request.command())

    async def _steer(self, request: JobRequest, execute: bool) -> ActionOutcome:
        count, step, until = 0, None, self._clock.seconds() + ACTION_S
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
        return ActionOutcome(sentence, warning=warning if count and request.verb == "discard" else None)

    async def _resend(self, request: JobRequest, execute: bool) -> ActionOutcome:
        _verb, group, jobs, caller = request
        self._check(caller, Operation.DESCRIBE, Resource.GROUP, group)
        require_level(self._cluster)
        letters = await self._failures.dead_letters(group, 0.0)
        topics = sorted({each.topic for each in letters.counts})
        for topic in topics:
            self._check(caller, Operation.READ, Resource.TOPIC, topic)
        outcomes = [await self._records.resend_letters(topic, group, jobs, caller, execute) for topic in topics]
        sentences = [each.text for each in outcomes] or [f"No dead letter of {group} was found."]
        if letters.uncounted:
            sentences.append(f"The letters in {format_count(letters.uncounted, 'partition')} are not counted yet.")
        warning = next((each.warning for each in outcomes if each.warning), None)
        return ActionOutcome(" ".join(sentences), warning=warning)
