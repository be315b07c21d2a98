"""Runs and discards a queue's waiting jobs, retries and skips a consumer group's jobs, and resends dead letters."""

import shlex
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Literal, NamedTuple

from attrs import define

from nebula.broker.admin.calls import DiscardStep, JobPart, JobQuery, PartitionDiscard, discard_jobs
from nebula.broker.admin.failures import require_coordinator
from nebula.broker.admin.jobs.calls import exchange_worker_orders, post_worker_order
from nebula.broker.admin.jobs.listing import parse_selection
from nebula.broker.admin.jobs.worker_orders import ORDER_S
from nebula.broker.admin.leader_calls import LeaderCalls, LeaderMoving
from nebula.broker.admin.partition_search import NotHere
from nebula.broker.admin.record_actions import RecordActions
from nebula.broker.admin.tables import ActionBody, ActionOutcome, BadRequest, planned_offsets, text
from nebula.broker.admin.user_clients import TIMEOUT_S, UserClients
from nebula.broker.control.view import ClusterView
from nebula.broker.health.failures.service import FailureCounts
from nebula.broker.health.monitoring.report_types import DetailedGroupReport
from nebula.broker.kafka.connection import Caller
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    admin_action,
)
from nebula.broker.schedules.steering import ask_for_step
from nebula.broker.schedules.types import RetryAction, SteeringStep
from nebula.broker.security.clients.audit import Audit
from nebula.client.core.administration.job_plans import MAX_NAMED_JOBS
from nebula.client.core.administration.jobs import JobCalls, skip_jobs
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.admission import TopicNotWritable
from nebula.errors.words import format_count
from nebula.levels import ELEVENTH
from nebula.model import NebulaError, Offset
from nebula.records.committed_progress import WorkerCommit
from nebula.records.group_resets import MAX_OFFSET
from nebula.records.job_selection import ALL_JOBS, WAITING_STATES, JobSelection, ListedState, WaitingState
from nebula.records.retries import retry_topic
from nebula.records.schedules import schedule_topic
from nebula.records.worker_orders import JobOrder, WorkerResult

JobVerb = Literal["retry", "discard", "resend"]
AUDIT_NAMES: dict[JobVerb, str] = {"retry": "RetryJobs", "discard": "DiscardJobs", "resend": "ResendJobs"}
SELECTION: dict[str, Any] = {"group": "", "jobs": "a list of IDs", "all": "`true` for all jobs", "error": "", "key": ""}
ACTION_S = 15.0
"""Seconds after which an action of the console begins no further step."""


class JobRequest(NamedTuple):
    verb: JobVerb
    group: str
    jobs: JobSelection
    caller: Caller
    state: WaitingState | None
    """The only state from which a discard takes jobs, if one was named."""
    wants_ids: bool = False

    @classmethod
    def parse(cls, verb: JobVerb, body: ActionBody, caller: Caller) -> JobRequest:
        """:raises BadRequest: a parameter is not valid. A missing selection does not stand for all jobs."""
        jobs = parse_selection(body.get("jobs"), body.get("error"), body.get("key"))
        if (jobs == ALL_JOBS) != (body.get("all") is True):
            raise BadRequest("The selection is not valid.", "Give either `jobs`, or `all`, or `error` and `key`.")
        state = body.get("state") if verb == "discard" else None
        try:
            named = None if state is None else jobs.discarded_states(state)[0]
        except ValueError as invalid:
            raise BadRequest(f"The selection is not valid: {invalid}.") from None
        return cls(verb, text(body, "group"), jobs, caller, named, body.get("identify") is True)

    @property
    def states(self) -> list[WaitingState]:
        return self.jobs.discarded_states(self.state)

    @property
    def is_by_error(self) -> bool:
        """Whether it selects all jobs with an error, in any state."""
        return self.state is None and self.jobs.error is not None

    def states_in(self, topic: str) -> list[WaitingState]:
        """The states from which a discard takes jobs in a topic. A due retry is ready, and keeps its error."""
        return list(WAITING_STATES) if self.is_by_error and topic == retry_topic(self.group) else self.states

    def _ids(self) -> list[str]:
        return [str(each) for each in self.jobs.ids or ()]

    def _filters(self) -> dict[str, str]:
        return {name: value for name, value in (("error", self.jobs.error), ("key", self.jobs.key)) if value}

    def subjects(self) -> list[str]:
        """The names for the audit log. An error and a key are parts of a record, and are left out."""
        selection = self._ids() or [f"by {name}" for name in self._filters()] or ["all"]
        return [self.group, *selection, *filter(None, [self.state])]

    def command(self) -> str:
        filters = [word for name, value in self._filters().items() for word in (f"--{name}", value)]
        state = ["--state", self.state] if self.state else []
        confirmation = [] if self.verb == "discard" else ["--yes"]
        selection = self._ids() or filters or ["--all"]
        return shlex.join(["nebula", "job", self.verb, self.group, *selection, *state, *confirmation])


class DiscardCursor(NamedTuple):
    """The place at which a step of a discard continues. See `PartitionDiscard`."""

    topic: str
    partition: int
    ranges: list[tuple[Offset, Offset]]
    splits: int


@define(eq=False, repr=False, kw_only=True)
class JobActions:
    """Executes and previews the actions on jobs, for the console and for clients."""

    _cluster: ClusterView
    _calls: LeaderCalls
    _clients: UserClients
    _records: RecordActions
    _failures: FailureCounts
    _check: Callable[[Caller, Operation, Resource, str], None]
    _sees: Callable[[Caller, Resource, str], bool]
    _audit: Audit

    async def step(self, request: JobRequest, last: SteeringStep | None, execute: bool) -> SteeringStep:
        """Run or preview the step of a retry or a discard that follows `last`. The first step changes nothing.

        :raises BadRequest: the action is refused.
        :raises NebulaError: the step has failed, and can be repeated.
        """
        verb, name, jobs, caller, *_rest = request
        self._check_request(request)
        if self._cluster.state.topics.retries_of(name) is not None:
            self._check(caller, Operation.READ, Resource.TOPIC, retry_topic(name))
            if "retrying" not in request.states:
                return SteeringStep(0, 0, 0)
            change: RetryAction = "run" if verb == "retry" else "discard"
            action: RetryAction = change if execute else "count"
            try:
                return await ask_for_step(self._cluster, name, action, jobs, last)
            except TopicNotWritable as refused:
                raise BadRequest(f"The retries of {name} cannot be changed: {refused}.", "", 409) from refused
        group = await self._group(name)
        if group.get("protocol") == "share":
            return SteeringStep(0, 0, 0)
        if group["members"] and verb == "discard":
            return SteeringStep(0, 0, 0)  # `discard_step` asks the workers
        if execute and last is None:
            return SteeringStep(0, 0, 1)
        return SteeringStep(await (self._retry if group["members"] else self._skip)(request, group, execute), 1, 1)

    async def identify(self, request: JobRequest) -> list[str] | None:
        """The IDs of the selected jobs that are stored as retries or, for a discard, are in the retry topic.
        None if the group stores no retries, or the jobs are too many. The caller has checked the permissions."""
        topics, name = self._cluster.state.topics, retry_topic(request.group)
        if (retries := topics.retries_of(request.group)) is None or "retrying" not in request.states:
            return None
        stored = topics.schedules_of(name)
        parts = [] if stored is None else [JobPart("retrying", schedule_topic(name), stored.topic_id, 0, None)]
        states: list[ListedState] = [*request.states_in(name)]
        if request.is_by_error:
            states.append("running")
        for topic, index in await self.partitions(request) if request.verb == "discard" else ():
            if topic == name:
                parts += [JobPart(state, name, retries.topic_id, index, None) for state in states]
        if stored is not None and len(parts) > 1:
            parts.append(parts[0])  # for the jobs that fail again while the retry topic is read
        query, ids = JobQuery(request.group, request.jobs, "short"), set[str]()
        for part in parts:
            rows, is_complete = await self._calls.jobs(query, part, MAX_NAMED_JOBS)
            ids.update(row["id"] for row in rows)
            if len(ids) > MAX_NAMED_JOBS or not is_complete:
                return None
        return sorted(ids)

    def _check_request(self, request: JobRequest) -> None:
        self._check(request.caller, Operation.DESCRIBE, Resource.GROUP, request.group)
        self._check(request.caller, Operation.ALTER_CONFIGS, Resource.GROUP, request.group)

    def _check_group_topic(self, caller: Caller, topic: str) -> None:
        """Require READ on a topic of the group. The refusal names the topic only if the user may know of it."""
        try:
            self._check(caller, Operation.READ, Resource.TOPIC, topic)
        except BadRequest as refused:
            if self._sees(caller, Resource.TOPIC, topic):
                raise
            problem = "This needs `read` on all topics of the group, and the user may not describe one of them."
            raise BadRequest(problem, "Ask an administrator.", 403, refused.action_code) from None

    async def _group(self, name: str) -> DetailedGroupReport:
        await require_coordinator(self._failures, name)
        if (group := await self._calls.group(name, current=True)) is None:
            raise BadRequest(f"There is no group {name!r}.", "", 404)
        return group

    async def partitions(self, request: JobRequest) -> list[tuple[str, int]]:
        """The partitions in which jobs of a discard may wait. :raises BadRequest: it is refused."""
        self._check_request(request)
        if (group := await self._group(request.group)).get("protocol") != "share":
            return await self._partitions_of_workers(request, group) if group["members"] else []
        found, ranges = list[tuple[str, int]](), request.jobs.ranges
        for row in group["partitions"]:
            tp = row["topic"], row["partition"]
            is_named = request.jobs.error is None and (ranges is None or any(tp == each[:2] for each in ranges))
            if is_named or row["topic"] == retry_topic(request.group):
                self._check_group_topic(request.caller, row["topic"])
                found += [tp] * (row["lag"] != 0)
        return found

    async def check_plan(self, request: JobRequest, topics: Iterable[str]) -> None:
        """Check a plan's topics before anything is discarded. :raises BadRequest: the queue does not read one."""
        self._check_request(request)
        group = await self._group(request.group)
        read = {row["topic"] for row in group["partitions"] if group.get("protocol") == "share" or group["members"]}
        for name in topics:
            self._check(request.caller, Operation.READ, Resource.TOPIC, name)
            if name not in read:
                remedy = "Use the plan of this queue's own preview."
                raise BadRequest(f"{request.group} does not read {name}.", remedy, 409)

    async def discard_step(self, request: JobRequest, cursor: DiscardCursor, execute: bool) -> DiscardStep:
        """Run or preview a step of a discard in one partition of a queue. It raises the same errors as `step`."""
        name, partition, ranges, splits = cursor
        self._check_request(request)
        self._check(request.caller, Operation.READ, Resource.TOPIC, name)
        if (topic := self._cluster.topic(name)) is None or not 0 <= partition < len(topic.partitions):
            raise BadRequest(f"There is no partition {name}-{partition}.", "", 409)
        if topic.is_restoring:
            raise BadRequest(f"The topic {name} is being restored.", "", 409)
        if (group := await self._calls.group(request.group)) is not None and group.get("protocol") != "share":
            return DiscardStep(*await self._order(request, (name, partition), ranges, execute), [], 0, False)
        discard = PartitionDiscard(
            request.group, request.jobs, request.states_in(name), name, topic.topic_id, partition, ranges, splits
        )
        raft_group = await self._calls.led_group(name, partition)
        try:
            return await self._cluster.ask_leader(raft_group, discard_jobs, discard, execute)
        except NotHere as error:
            raise LeaderMoving(f"The jobs of {request.group} cannot be discarded: {error}.") from error

    async def _skip(self, request: JobRequest, group: DetailedGroupReport, execute: bool) -> int:
        """Commit some records of a consumer group as finished, and return the number of those that were not."""
        verb, name, jobs, caller, *_rest = request
        if verb != "discard" or jobs.ids is None:
            remedy = f"Start a worker, or skip a job with `nebula job discard {shlex.quote(name)} JOB`."
            raise BadRequest(
                f"The retries of the consumer group {name} wait in its workers, and none runs.", remedy, 409
            )
        self._check(caller, Operation.READ, Resource.GROUP, name)
        topics = filter(None, map(self._cluster.topic, {row["topic"] for row in group["partitions"]}))
        sizes = {topic.name: len(topic.partitions) for topic in topics}
        ids = [each for each in jobs.ids if each.partition < sizes.get(each.topic, 0)]
        for topic in sorted({each.topic for each in jobs.ids}):
            self._check(caller, Operation.READ, Resource.TOPIC, topic)
        return await self._clients.run(
            caller, lambda core, deadline: skip_jobs(core.cluster, name, ids, deadline, not execute)
        )

    # The running workers of a consumer group.

    async def _partitions_of_workers(self, request: JobRequest, group: DetailedGroupReport) -> list[tuple[str, int]]:
        """The partitions whose workers may have selected jobs. :raises BadRequest: they cannot reach some."""
        _verb, name, jobs, caller, state, _wants_ids = request
        self._check(caller, Operation.READ, Resource.GROUP, name)
        if state == "ready" and jobs.key is None:
            remedy = "Select a key, or skip the whole backlog with `nebula group reset`."
            raise BadRequest(f"The workers of {name} discard only failed jobs, and those behind them.", remedy, 409)
        found = []
        for row in group["partitions"]:
            tp = row["topic"], row["partition"]
            named = {each.offset for each in jobs.ids or () if each[:2] == tp}
            if named or (jobs.ids is None and row["lag"] != 0):
                self._check_group_topic(caller, tp[0])
                commit = WorkerCommit.decode(committed := await self._calls.committed(name, *tp, caller))
                others = named.difference(each.offset for each in commit.retries)
                if any(
                    at >= commit.end or at in commit.listed or (commit.keys and at >= committed[0]) for at in others
                ):
                    members = format_count(len(group["members"]), "active member")
                    remedy = "To skip a job that has not failed, stop them first."
                    raise BadRequest(f"The consumer group {name} has {members}.", remedy, 409)
                found += [tp] * bool(commit.retries or commit.keys)
        return found

    async def _retry(self, request: JobRequest, group: DetailedGroupReport, execute: bool) -> int:
        partitions = await self._partitions_of_workers(request, group)
        return sum([(await self._order(request, tp, [(0, MAX_OFFSET)], execute)).jobs for tp in partitions])

    async def _order(
        self, request: JobRequest, tp: tuple[str, int], ranges: list[tuple[Offset, Offset]], execute: bool
    ) -> WorkerResult:
        """Have the worker of a partition retry, discard or count jobs."""
        name, verb = request.group, request.verb
        assert verb != "resend"
        self._check(request.caller, Operation.READ, Resource.GROUP, name)
        if not self._cluster.finalized(ELEVENTH):
            remedy = "Run `nebula upgrade`. To skip a job before that, stop them first."
            raise BadRequest(f"The running workers of {name} take orders only after the upgrade.", remedy, 409)
        order = JobOrder(verb, execute, *tp, ranges, request.jobs, request.states)
        result = await self._cluster.ask_leader(await self._calls.coordinator(name), post_worker_order, name, order)
        if result is None:
            raise BadRequest(
                f"The worker of {tp[0]}-{tp[1]} has not responded within {ORDER_S:g} s.",
                "Check the list, and repeat this. To skip a job of workers before 0.9.0, stop them first.",
                409,
            )
        return result

    async def exchange_orders(
        self, caller: Caller, group: str, partitions: list[tuple[str, int]], results: list[tuple[int, WorkerResult]]
    ) -> list[tuple[int, JobOrder]]:
        """Take a worker's results, and give it the orders for its partitions."""
        self._check(caller, Operation.READ, Resource.GROUP, group)
        for topic in {topic for topic, _index in partitions}:
            self._check(caller, Operation.READ, Resource.TOPIC, topic)
        if not self._cluster.finalized(ELEVENTH):
            return []
        coordinator = await self._calls.coordinator(group)
        try:
            return await self._cluster.ask_leader(coordinator, exchange_worker_orders, group, partitions, results)
        except NebulaError as error:  # the worker would take any other error for a lasting refusal
            raise LeaderMoving(f"The coordinator of {group} does not respond: {error}.") from error

    # The actions of the console.

    @admin_action("job-retry", AdminAcl.DESCRIBE_GROUP, AdminAcl.ALTER_GROUP_CONFIGS, **SELECTION)
    async def _retry_jobs(self, body: ActionBody, caller: Caller, execute: bool) -> ActionOutcome:
        """Run waiting retries now."""
        return await self._act("retry", body, caller, execute)

    @admin_action("job-discard", AdminAcl.DESCRIBE_GROUP, AdminAcl.ALTER_GROUP_CONFIGS, **SELECTION, state="")
    async def _discard_jobs(self, body: ActionBody, caller: Caller, execute: bool) -> ActionOutcome:
        """Delete waiting jobs, or skip the `jobs` of a consumer group."""
        return await self._act("discard", body, caller, execute)

    @admin_action("job-resend", AdminAcl.BY_HANDLER, **SELECTION, all_groups="")
    async def _resend_jobs(self, body: ActionBody, caller: Caller, execute: bool) -> ActionOutcome:
        """Resend about 10,000 dead letters of each topic."""
        return await self._act("resend", body, caller, execute)

    async def _act(self, verb: JobVerb, body: ActionBody, caller: Caller, execute: bool) -> ActionOutcome:
        request = JobRequest.parse(verb, body, caller)
        outcome = await (self._resend if verb == "resend" else self._steer)(request, body, execute)
        flag = " --all-groups" if verb == "resend" and body.get("all_groups") is True else ""
        return outcome._replace(command=request.command() + flag)

    async def _steer(self, request: JobRequest, body: ActionBody, execute: bool) -> ActionOutcome:
        """With a plan, leave out the jobs that its preview has not found."""
        verb, group, jobs, caller, state, _wants_ids = request
        planned = planned_offsets(body)
        done = await self._clients.run(
            caller,
            lambda core, _deadline: JobCalls(core.cluster, group, TIMEOUT_S).steer(
                verb, jobs, not execute, state, planned, ACTION_S
            ),
        )
        past = "was" if done.jobs == 1 else "were"
        effect = f"{past if execute else 'would be'} {'discarded' if verb == 'discard' else 'made due now'}"
        sentence = f"{format_count(done.jobs, 'job')} of {group} {effect}."
        if not done.jobs and not done.incomplete:
            sentence = f"{group} has no such waiting job."
        warning = "A discarded job never runs again, and leaves no dead letter."
        return ActionOutcome(
            sentence,
            warning=warning if done.jobs and verb == "discard" else None,
            offsets=done.offsets,
            affected=done.jobs,
            why_fewer="" if done.incomplete else "They are running, or no longer wait.",
            caveat=done.incomplete,
        )

    async def _resend(self, request: JobRequest, body: ActionBody, execute: bool) -> ActionOutcome:
        _verb, group, jobs, caller, *_rest = request
        audit = partial(self._audit.changed, caller, AUDIT_NAMES["resend"], request.subjects())
        try:
            topics = await self._clients.run(
                caller, lambda core, _deadline: JobCalls(core.cluster, group, TIMEOUT_S).letter_topics(jobs)
            )
            outcome = await self._records.resend_letters(topics, group, jobs, body, caller, execute)
        except NebulaError as error:
            if execute:
                audit(str(error) or error.code)
            raise
        if execute:
            audit()
        return outcome
