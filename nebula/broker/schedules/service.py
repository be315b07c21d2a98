"""The schedule topics that this node leads, and the reports, metrics and health problems of all of them."""

from collections.abc import Iterator
from functools import partial

from twisted.internet.defer import Deferred, gatherResults

from nebula.broker.calls.declaration import PeerCall
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.change_refusals import UnknownTopic
from nebula.broker.control.cluster_listener import ClusterListener
from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import HealthProblem, health_problem
from nebula.broker.kafka.connection import Caller
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    ReportRequest,
    admin_report,
)
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.counters import Sample
from nebula.broker.process.turns import Turns
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.schedules.calls import (
    count_retry_errors,
    find_schedule,
    get_recent_deliveries,
    get_schedule_rules,
    get_schedule_status,
    steer_keyed_retries,
    steer_retries,
)
from nebula.broker.schedules.scheduler import Scheduler, unknown_status
from nebula.broker.schedules.steering import RetrySteering
from nebula.broker.schedules.transactions import TransactionCalls
from nebula.broker.schedules.types import ListedSchedule, RecentDeliveries, ScheduleStatus
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import Operation, Resource
from nebula.errors.words import format_count, format_duration
from nebula.model import DecodeError, NebulaError, NotLeading, TopicPartition
from nebula.records.job_selection import JobSelection
from nebula.records.schedules import schedule_topic, target_of

MAX_LISTED = 1000
"""The maximum number of schedules in a status."""
CALLS_AT_ONCE = 50
"""The topics whose statuses are requested at the same time."""
LATE_S, FAILING_S = 60.0, 5.0
"""Lateness that is a health problem, without and with a known cause."""


class Schedules(NodeService, ClusterListener):
    """Runs a `Scheduler` for each schedule topic while this node leads it."""

    def __init__(
        self, delivery: TransactionCalls, replicas: Replicas, authorizer: Authorizer, calls: PeerCalls, turns: Turns
    ) -> None:
        self._delivery, self._cluster, self._clock = delivery, delivery.cluster, delivery.clock
        self._replicas, self._authorizer, self._calls, self._turns = replicas, authorizer, calls, turns
        self.schedulers: dict[str, Scheduler] = {}
        """The schedulers, by the name of their schedule topic."""
        self._steering: dict[str, RetrySteering] = {}
        self._stopped = False
        self._cluster.listen(self)

    def serve_peers(self) -> None:
        self._delivery.serve_peers(self._calls)
        get_schedule_status.serve(self._calls, self._local_status)
        get_schedule_rules.serve(self._calls, partial(self._local_status, recurring=True))
        find_schedule.serve(self._calls, lambda name, schedule_id: self._require_scheduler(name).find(schedule_id))
        get_recent_deliveries.serve(self._calls, lambda name, after: self._require_scheduler(name).deliveries(after))
        count_retry_errors.serve(self._calls, lambda name: self.steering(name).counts())
        steer_keyed_retries.serve(self._calls, lambda name, *step: self.steering(name).step(*step))
        steer_retries.serve(
            self._calls, lambda name, action, jobs, *step: self.steering(name).step(action, JobSelection(*jobs), *step)
        )

    def topic_changed(self, name: str) -> None:
        if target_of(name) and not self._stopped:
            self._turns.soon(partial(self._follow, name))

    def _follow(self, name: str) -> None:
        """Start or stop the scheduler of a topic whose leader may have changed."""
        replica, running = self._replicas.by_name.get(TopicPartition(name, 0)), self.schedulers.get(name)
        if running is not None and not running.alive:
            self.schedulers.pop(name).stop()
            self._steering.pop(name, None)
        is_wanted = not self._stopped and self._cluster.state.topics.schedules_of(target_of(name)) is not None
        if name not in self.schedulers and replica is not None and replica.leads and is_wanted:
            self.schedulers[name] = Scheduler(name, replica, self._cluster, self._delivery, self._clock, self._turns)
            self.schedulers[name].start()

    def disk_failed(self) -> None:
        self.stopping()

    def stopping(self) -> None:
        self._stopped = True
        while self.schedulers:
            self.schedulers.popitem()[1].stop()

    # ── reports ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _require_scheduler(self, name: str) -> Scheduler:
        scheduler = self.schedulers.get(name)
        if scheduler is None or not scheduler.alive:
            raise NotLeading(f"{name} is not led by {self._cluster.me.node}")
        return scheduler

    def steering(self, name: str) -> RetrySteering:
        """The waiting retries in a schedule topic. :raises NotLeading: this node does not lead it."""
        return self._steering.setdefault(name, RetrySteering(self._require_scheduler(name), self._clock, self._turns))

    async def _local_status(self, name: str, count: int, recurring: bool = False) -> ScheduleStatus:
        scheduler = self._require_scheduler(name)
        return await scheduler.current_status(min(count, MAX_LISTED), recurring)

    async def _ask_leader[T, R](self, target: str, call: PeerCall[[str, T], R], argument: T) -> R:
        name = schedule_topic(target)
        topic = self._cluster.state.topics.schedules_of(target)
        if topic is None:
            raise UnknownTopic(f"there is no topic {name!r}")
        return await self._cluster.ask_leader(topic.partitions[0].group, call, name, argument)

    async def _status(self, target: str, count: int, recurring: bool = False) -> ScheduleStatus:
        try:
            status = await self._ask_leader(target, get_schedule_rules if recurring else get_schedule_status, count)
        except NebulaError as error:
            return unknown_status(target, "unavailable", str(error))
        return status

    async def statuses(self, reader: Caller) -> list[ScheduleStatus]:
        """The status of each topic that has a schedule topic, and that the reader may describe."""
        may = partial(self._authorizer.may, reader, Operation.DESCRIBE, Resource.TOPIC)
        topics = self._cluster.state.topics.topics.values()
        targets = sorted(filter(may, (target_of(topic.name) for topic in topics if topic.holds_schedules)))
        found: list[ScheduleStatus] = []
        for at in range(0, len(targets), CALLS_AT_ONCE):
            found += await gatherResults(
                [Deferred.fromCoroutine(self._status(target, 0)) for target in targets[at : at + CALLS_AT_ONCE]]
            )
        return found

    async def status(self, target: str, count: int, reader: Caller, recurring: bool = False) -> ScheduleStatus:
        """The status of one topic, with its next `count` schedules if the reader may read it.

        :param recurring: list only the schedules that recur.
        :raises CallRefused: the reader may not describe the topic.
        :raises UnknownTopic: neither it nor its schedule topic exists.
        """
        authorizer = self._authorizer
        authorizer.require(reader, Operation.DESCRIBE, Resource.TOPIC, target)
        await self._cluster.wait_for_seen_topics()
        if self._cluster.state.topics.schedules_of(target) is not None:
            may_read = authorizer.may(reader, Operation.READ, Resource.TOPIC, target)
            return await self._status(target, count if may_read else 0, recurring)
        if self._cluster.topic(target) is None:
            raise UnknownTopic(f"there is no topic {target!r}")
        return {**unknown_status(target, "running", ""), "pending": 0, "due": 0, "late_s": 0.0}

    async def find(self, target: str, schedule_id: str, reader: Caller) -> list[ListedSchedule]:
        """The pending schedule with this ID, or none. :raises CallRefused: the reader may not read the topic."""
        self._authorizer.require(reader, Operation.READ, Resource.TOPIC, target)
        return await self._ask_leader(target, find_schedule, schedule_id)

    @admin_report("scheduled/all", AdminAcl.BY_CONTENT)
    async def _report_all(self, request: ReportRequest) -> list[ScheduleStatus]:
        await self._cluster.wait_for_seen_topics()
        return await self.statuses(request.reader)

    @admin_report("scheduled/next/", AdminAcl.DESCRIBE_TOPIC)
    async def _report_next(self, request: ReportRequest) -> list[ScheduleStatus]:
        """Report a topic's next schedules. The argument is TOPIC/COUNT."""
        return [await self.status(*_topic_and_number(request.argument), request.reader, False)]

    @admin_report("scheduled/rules/", AdminAcl.DESCRIBE_TOPIC)
    async def _report_rules(self, request: ReportRequest) -> list[ScheduleStatus]:
        return [await self.status(*_topic_and_number(request.argument), request.reader, True)]

    @admin_report("scheduled/offsets/", AdminAcl.DESCRIBE_TOPIC)
    async def _report_offsets(self, request: ReportRequest) -> list[int | None]:
        """The offset of each ID's pending schedule, from the leader of the schedule topic.
        The argument is TOPIC/ID,ID,..., with the IDs in hexadecimal."""
        target, _, listed = request.argument.partition("/")
        self._authorizer.require(request.reader, Operation.READ, Resource.TOPIC, target)
        try:
            ids = [bytes.fromhex(each) for each in listed.split(",")]
        except ValueError:
            raise DecodeError(f"there is no report for {request.argument[:100]!r}") from None
        scheduler = self._require_scheduler(schedule_topic(target))
        await scheduler.current_status(0)  # it waits for the index
        return [scheduler.index.pending_offset(each) for each in ids]

    @admin_report("scheduled/deliveries/", AdminAcl.DESCRIBE_TOPIC)
    async def _report_deliveries(self, request: ReportRequest) -> RecentDeliveries:
        """Report a topic's recent deliveries. The argument is TOPIC/SERIAL."""
        target, after = _topic_and_number(request.argument)
        topic = self._cluster.topic(schedule_topic(target))
        if topic is not None and not topic.holds_schedules:  # a backup asks because of the topic's name
            return {"term": 0, "serial": 0, "settled": True, "rows": []}
        return await self._ask_leader(target, get_recent_deliveries, after)

    # ── monitoring ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _local_statuses(self) -> Iterator[tuple[Scheduler, ScheduleStatus]]:
        return ((each, each.status()) for each in self.schedulers.values() if each.alive and each.loaded)

    def samples(self) -> Iterator[Sample]:
        """Metrics of the schedule topics that this node leads, by target."""
        for scheduler, status in self._local_statuses():
            labels = (scheduler.target,)
            yield "nebula_schedules_pending", labels, scheduler.index.pending
            yield "nebula_schedules_delivered", labels, scheduler.delivered
            if status["state"] != "paused":
                yield "nebula_schedules_due", labels, scheduler.index.due
                yield "nebula_schedules_late_seconds", labels, status["late_s"] or 0.0

    def problems(self) -> Iterator[HealthProblem]:
        """The topics whose scheduled records are late, or cannot be read."""
        for each in self.schedulers.values():
            if each.memory_error:
                yield health_problem(
                    ProblemKind.SCHEDULE, each.target, f"{each.memory_error}.", "Its schedules stay pending until then."
                )
        for scheduler, status in self._local_statuses():
            late_s, target, error = status["late_s"] or 0.0, scheduler.target, status["error"]
            if status["state"] != "paused" and late_s >= (FAILING_S if error else LATE_S):
                records = format_count(scheduler.index.due, "scheduled record")
                yield health_problem(
                    ProblemKind.SCHEDULE,
                    target,
                    f"{target} has {records} past due, by up to {format_duration(late_s)}"
                    f"{': ' if error else ''}{error.rstrip('.')}.",
                    "They stay pending until the topic accepts them. "
                    f"`nebula schedule list {target}` shows them, and "
                    "`nebula schedule cancel` discards one.",
                )


def _topic_and_number(argument: str) -> tuple[str, int]:
    topic, _, number = argument.partition("/")
    if not number.isdecimal() or len(number) >= 20:
        raise DecodeError(f"there is no report for {argument[:100]!r}")
    return topic, int(number)
