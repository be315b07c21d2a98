"""One node's mirrors: starts and stops their loops, executes operators' commands, and reports status,
metrics and health problems."""

import re
import shlex
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from attrs import define
from twisted.internet.defer import Deferred, DeferredList, TimeoutError

from nebula.broker.calls.declaration import PeerCall
from nebula.broker.calls.errors import CallTimedOut
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.change_refusals import result_or_raise
from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.identity import Identity
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators
from nebula.broker.coordinators.share_states import ShareStates
from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import HealthProblem, health_problem
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    LaterOutcome,
    ReportRequest,
    admin_order,
    admin_report,
)
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.mirrors.calls import (
    apply_mirrored_offsets,
    apply_mirrored_queues,
    check_continuation,
    get_mirror_statuses,
    list_mirrored_groups,
    poll_record_comparison,
    poll_verification,
    probe_source,
    read_delivery_ids,
    request_promotion,
    request_promotion_accepting,
)
from nebula.broker.mirrors.comparison import (
    ACCEPTABLE,
    LASTING,
    NEEDS_FENCE,
    Comparison,
    abridge_names,
    obstacle_status,
)
from nebula.broker.mirrors.group_offsets import MirroredOffsets
from nebula.broker.mirrors.polled_jobs import PolledJobs
from nebula.broker.mirrors.promotion import PromotionFinisher, hold_commands
from nebula.broker.mirrors.queue_positions import MirroredQueues
from nebula.broker.mirrors.requests import MirrorRequest, parse_mirror_request
from nebula.broker.mirrors.types import (
    LocalLog,
    MirroredPartitionStatus,
    MirrorRefused,
    MirrorsReport,
    MirrorStatus,
    SynchronizationStatus,
    VerificationReport,
)
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.counters import Sample
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.replicas.commit_budget import CommitBudget
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.commands import EditConfigs
from nebula.cluster.configs import FENCED
from nebula.cluster.mirrors import (
    MIRROR,
    NO_LOSSES,
    PROMOTED,
    PromoteMirror,
    RecordPromotion,
    SetMirror,
    mirror_origin,
    mirrored_topics,
)
from nebula.cluster.topics import Topic
from nebula.errors.words import format_count, format_duration
from nebula.model import GroupID, NebulaError, NotLeading, Offset, TopicPartition
from nebula.records.schedules import target_of

if TYPE_CHECKING:
    from nebula.broker.mirrors.fetcher import MirrorFetcher
    from nebula.broker.mirrors.sources import MirrorSource, SourceClient, SourcesFile
    from nebula.broker.mirrors.synchronizer import MirrorSynchronizer

MAX_PATTERN_LENGTH = 4000
PROMOTION_OUTCOME_S = 20.0
"""Seconds after its last request within which a promotion is committed, if at all:
its lease, and a command's timeout."""
FAILING_S, LAGGING_S = 30.0, 300.0
"""The seconds after which an error, and lag without an error, count as health problems."""
LOSS_SHOWN_MS = 86_400_000
"""How long expired records and missed tombstones are a health problem. The status shows them until the promotion."""


class RunningMirror(NamedTuple):
    client: SourceClient
    fetcher: MirrorFetcher
    synchronizer: MirrorSynchronizer
    compared: dict[GroupID, tuple[Offset, tuple[int, str]]]
    """The end and the result of each partition whose records were all compared for its adoption."""


mirror_order = partial(
    admin_order,
    parse=lambda request: parse_mirror_request(request.value),
    subjects=lambda order: [order.name, *(f"--accept {each}" for each in order.accepted)],
)


@define(eq=False, repr=False, slots=False, kw_only=True)
class Mirrors(NodeService):
    """The mirrors of one node."""

    _sources_file: str
    _identity: Identity
    _cluster: ClusterView
    _replicas: Replicas
    _topics: TopicCreation
    _groups: Coordinators
    _share_states: ShareStates
    _authorizer: Authorizer
    _calls: PeerCalls
    _clock: DatedClock
    _reactor: Any
    _turns: Turns
    _budget: CommitBudget

    def __attrs_post_init__(self) -> None:
        """:raises StartRefused: the sources file cannot be used."""
        self._me = self._cluster.me.node
        self._running: dict[str, RunningMirror] = {}
        self._closing: set[Deferred[None]] = set()
        self._stopped = False
        self._skipped: Counter[tuple[str, str]] = Counter()
        self._requested_until: dict[str, float] = {}
        """The promotions that this node's clients have requested, and until when each may still happen."""
        self._file: SourcesFile | None = None
        if self._sources_file:
            from nebula.broker.mirrors.sources import SourcesFile

            self._file = SourcesFile(self._sources_file)
        self._jobs = PolledJobs(self._clock)
        self._finisher = PromotionFinisher(self._cluster, self._replicas, self._clock, self._turns)

    def serve_peers(self) -> None:
        calls, offsets = self._calls, MirroredOffsets(self._cluster, self._groups, self._turns, self._clock)
        probe_source.serve(calls, self._probe)
        get_mirror_statuses.serve(calls, self._status_here)
        request_promotion.serve(calls, self._request_promotion)
        request_promotion_accepting.serve(calls, self._request_promotion)
        check_continuation.serve(calls, self._check_continuation)
        list_mirrored_groups.serve(calls, offsets.groups)
        apply_mirrored_offsets.serve(calls, offsets.apply_for_term)
        queues = MirroredQueues(self._cluster, self._groups, self._share_states, offsets.check_term)
        apply_mirrored_queues.serve(calls, queues.apply)
        read_delivery_ids.serve(calls, self._finisher.read_delivery_ids)
        poll_verification.serve(calls, self._verify)
        poll_record_comparison.serve(calls, self._compare)

    @property
    def cluster_id(self) -> str:
        return self._identity.cluster

    # ── starting and stopping ───────────────────────────────────────────────────────────────────────────────────────

    def tick(self) -> None:
        """Run the active mirrors whose sources this node knows.
        A mirror whose source has changed in the file starts over."""
        if not self._stopped:
            self._finisher.tick()
        if self._file is None or self._stopped:
            return
        self._file.tick()
        self._jobs.tick()
        active = self._cluster.state.mirrors.active if self._cluster.caught_up else {}
        wanted = {name: source for name, source in self._file.sources.items() if name in active}
        for name in [name for name, each in self._running.items() if each.client.source is not wanted.get(name)]:
            self._close(self._running.pop(name).client)
        for name in wanted.keys() - self._running.keys():
            self._running[name] = self._start(name, wanted[name])

    def _start(self, name: str, source: MirrorSource) -> RunningMirror:
        from nebula.broker.mirrors.fetcher import MirrorFetcher
        from nebula.broker.mirrors.sources import SourceClient
        from nebula.broker.mirrors.synchronizer import MirrorSynchronizer

        def count_skipped(topic: str, count: int) -> None:
            self._skipped[name, topic] += count

        client = SourceClient(self._reactor, source)
        return RunningMirror(
            client,
            MirrorFetcher(
                name,
                client,
                self._cluster,
                self._clock,
                self._turns,
                self._budget,
                partial(self._led_partitions, name),
                count_skipped,
            ),
            MirrorSynchronizer(
                name, client, self._cluster, self._clock, self._topics, self, lambda: self._authorizer.enabled
            ),
            {},
        )

    def _close(self, client: SourceClient) -> None:
        closing = client.close()
        self._closing.add(closing)
        closing.addBoth(lambda _outcome: self._closing.discard(closing))

    def ready(self) -> None:
        self.tick()

    async def stopping(self) -> None:
        self._stopped = True
        self._finisher.stop()
        self._jobs.tick(0.0)
        while self._running:
            self._close(self._running.popitem()[1].client)
        await DeferredList(list(self._closing))

    def _led_partitions(self, name: str) -> Iterator[tuple[Replica, Topic]]:
        """The partitions of a mirror that this node leads."""
        replicas = self._replicas
        topics = self._cluster.state.topics
        for group, tp in replicas.leading.items():
            topic = topics.topics.get(tp.topic) if group in topics.by_group else None
            if (
                topic is not None
                and MIRROR in topic.own
                and mirror_origin(topic.own)[0] == name
                and group in replicas.groups
            ):
                yield replicas.groups[group], topic

    def _require_running(self, name: str) -> RunningMirror:
        """:raises MirrorRefused: the mirror does not run on this node."""
        self.tick()
        if name not in self._running:
            raise MirrorRefused(self._why_not_running(name))
        return self._running[name]

    def _why_not_running(self, name: str) -> str:
        if self._file is None:
            return f"{self._me} has no sources file. Start every node with --sources-file"
        if name not in self._file.sources:
            return f"the sources file of {self._me} {self._file.why_absent(name)}"
        return f"the mirror has not started on {self._me} yet"

    # ── operators' commands ─────────────────────────────────────────────────────────────────────────────────────────

    async def _submit_hold_commands(self, name: str, skips_schema_ids: bool = False) -> None:
        for command in await hold_commands(name, self._cluster, self, skips_schema_ids):
            result_or_raise(await self._cluster.submit(command))

    @mirror_order("mirror-fence", AdminAcl.ALTER_CLUSTER, "Fence the source of mirror")
    async def _fence(self, order: MirrorRequest) -> None:
        client, state = self._require_running(order.name).client, self._cluster.state
        from nebula.broker.mirrors.fencing import set_fence

        topics = [topic.name for topic in mirrored_topics(state.topics, order.name)]
        await set_fence(client, state.mirrors.active[order.name], topics, self.cluster_id, not order.withdraw)

    @mirror_order("mirror-delete", AdminAcl.ALTER_CLUSTER, "Delete mirror")
    async def _delete(self, order: MirrorRequest) -> None:
        await self._submit_hold_commands(order.name)
        result_or_raise(await self._cluster.submit(PromoteMirror(order.name, delete=True)))
        self.tick()

    @mirror_order("mirror-promote", AdminAcl.ALTER_CLUSTER, "Promote mirror")
    async def _promote(self, order: MirrorRequest) -> LaterOutcome | None:
        name, accepted = order.name, order.accepted
        if name not in self._cluster.state.mirrors.active:
            result_or_raise(await self._cluster.submit(PromoteMirror(name)))
            return LaterOutcome(None) if order.again or order.withdraw else None
        if order.now:
            await self._promote_now(name)
            self.tick()
            return None
        if order.fenced:
            accepted = [*accepted, NEEDS_FENCE]
        with suppress(NebulaError):  # the command repeats its request, and the status says what is wrong
            if accepted:
                await self.ask_leader(CONTROLLER, request_promotion_accepting, name, not order.withdraw, accepted)
            else:
                await self.ask_leader(CONTROLLER, request_promotion, name, not order.withdraw)
        if order.withdraw:
            return LaterOutcome(None)
        is_first = name not in self._requested_until
        self._requested_until[name] = self._clock.seconds() + PROMOTION_OUTCOME_S
        return LaterOutcome(self._promotion_outcome(name) if is_first else None)

    async def _promotion_outcome(self, name: str) -> None:
        """Wait for a requested promotion. :raises MirrorRefused: the request has ended without it."""

        def has_ended() -> bool:
            return name not in self._cluster.state.mirrors.active

        while not has_ended() and (left_s := self._requested_until[name] - self._clock.seconds()) > 0:
            await self._cluster.wait_until(has_ended, left_s)
        del self._requested_until[name]
        if not has_ended() or name not in self._cluster.state.mirrors.definitions:
            raise MirrorRefused("the request ended before the mirror could be promoted")

    async def _promote_now(self, name: str) -> None:
        """Promote a mirror without its source.
        The promotion keeps the differences and losses that are known, and the notes on what was left out."""
        statuses = [each for each in await self.status() if each["name"] == name]
        obstacles = [obstacle for each in statuses for obstacle in each["obstacle_details"]]
        notes = [f"accepted: {each['text']}" for each in obstacles if each["kind"] in LASTING]
        notes += [f"note: {note}" for each in statuses for note in each["notes"]]
        comparison = Comparison(self._clock.seconds(), is_complete=False, compared=["nothing, because of --now"])
        state = self._cluster.state
        for group, losses in sorted(state.mirrors.losses.items()):
            tp = TopicPartition(*state.topics.by_group.get(group, ("", 0)))
            if tp.topic and mirror_origin(state.topics.topics[tp.topic].own)[0] == name:
                comparison.add_losses(tp, losses)
                if losses.diverged:
                    comparison.add_partition("stopped", "diverged from the source", tp, losses.diverged)
        recorded = RecordPromotion(name, report=(*comparison.report(ACCEPTABLE), *notes))
        await self._submit_hold_commands(name, skips_schema_ids=True)
        result_or_raise(await self._cluster.submit(recorded))

    @admin_report("mirror/verify/", AdminAcl.ALTER_CLUSTER)
    async def _report_verification(self, request: ReportRequest) -> VerificationReport:
        """Poll a verification. The argument is a JSON object whose `job` is the same in every poll."""
        order = parse_mirror_request(request.argument)
        params = order.name, order.job, order.accepted, order.records
        return {"verification": await self.ask_leader(CONTROLLER, poll_verification, *params)}

    @mirror_order("mirror-create", AdminAcl.ALTER_CLUSTER, "Create mirror")
    async def _create(self, order: MirrorRequest) -> None:
        name, topics, groups = order.name, order.topics, order.groups
        for option, pattern in (("--topics", topics), ("--groups", groups)):
            try:
                if len(pattern) > MAX_PATTERN_LENGTH:
                    raise re.error(f"it has more than {MAX_PATTERN_LENGTH} characters")
                re.compile(pattern)
            except (re.error, RecursionError, OverflowError) as error:
                raise MirrorRefused(
                    f"{option} {pattern[:80]!r} is not a regular expression: {error}. For all names, use '.*'"
                ) from None
        nodes = sorted(self._cluster.up())
        probes: list[Deferred[Any]] = [self._calls.ask(node, probe_source, name) for node in nodes]
        cluster_ids = set()
        for node, (succeeded, outcome) in zip(nodes, await DeferredList(probes, consumeErrors=True), strict=True):
            if not succeeded:
                is_late = outcome.check(CallTimedOut, TimeoutError)
                raise MirrorRefused(f"{node} got no response from {name} in time" if is_late else str(outcome.value))
            cluster_ids.add(outcome)
        cluster_id, *others = cluster_ids
        if others:
            raise MirrorRefused(f"The nodes reach different clusters as {name!r}. Give them the same sources file.")
        if cluster_id == self.cluster_id:
            raise MirrorRefused(f"The source {name!r} is this cluster. Correct its brokers in the sources file.")
        before = self._cluster.state.mirrors.active.get(name)
        if before is not None and before.cluster_id != cluster_id:
            raise MirrorRefused(
                f"The mirror {name!r} follows another cluster. Delete it, or give the new source another name."
            )
        for topic in list(self._cluster.state.topics.topics.values()) if order.readopt else ():
            owner = self._cluster.state.topics.retry_owner(target := target_of(topic.name) or topic.name)
            names = topic.name, target, *(owner.topics if owner else ())
            if PROMOTED in topic.own and any(re.fullmatch(topics, each) for each in names):
                result_or_raise(
                    await self._cluster.submit(EditConfigs("topic", topic.name, ((PROMOTED, "delete", None),)))
                )
        created_ms = self._clock.wall_ms() if before is None else before.created_ms
        mirror = SetMirror(name, cluster_id, topics, groups, order.access or order.users, created_ms, order.users)
        result_or_raise(await self._cluster.submit(mirror))
        self.tick()

    # ── calls between nodes ─────────────────────────────────────────────────────────────────────────────────────────

    def ask_leader[**P, R](
        self, group: GroupID, call: PeerCall[P, R], /, *args: P.args, **none: P.kwargs
    ) -> Awaitable[R]:
        """Call the node that leads a Raft group. :raises NotLeading: there is none."""
        if self._cluster.live_leader(group)[0] is None:
            raise NotLeading("an election is in progress in this cluster")  # and not in the source
        return self._cluster.ask_leader(group, call, *args, **none)

    async def _probe(self, name: str) -> str:
        """Contact a source, and return its cluster id. :raises MirrorRefused: this node cannot."""
        if self._file is not None:
            self._file.tick()
        if self._file is None or name not in self._file.sources:
            raise MirrorRefused(self._why_not_running(name))
        from nebula.broker.mirrors.sources import SourceClient, describe_error

        client = SourceClient(self._reactor, self._file.sources[name])
        try:
            await client.refresh([])
        except NebulaError as error:
            raise MirrorRefused(f"{self._me} cannot use the source {name!r}: {describe_error(error)}") from None
        finally:
            self._close(client)
        return client.cluster.metadata.cluster_id or ""

    def _request_promotion(self, name: str, wanted: bool, accepted: Sequence[str] = ()) -> None:
        self._require_running(name).synchronizer.request_promotion(wanted, accepted)

    def _served_partition(self, group: GroupID) -> tuple[Replica, Topic]:
        """:raises NotLeading: this node does not serve that partition."""
        replica = self._replicas.groups.get(group)
        topic = self._cluster.topic(replica.tp.topic) if replica is not None and replica.tp is not None else None
        if replica is None or topic is None or not replica.serving:
            raise NotLeading("an election is in progress in this cluster")
        return replica, topic

    async def _check_continuation(self, name: str, group: GroupID) -> str:
        """Why the source does not continue a partition that this node leads; empty if it does."""
        running = self._require_running(name)
        from nebula.broker.mirrors.adoption import check_adoptable
        from nebula.broker.mirrors.source_logs import Diverged

        replica, topic = self._served_partition(group)
        end = replica.high_watermark

        async def compare_all() -> tuple[int, str]:
            if running.compared.get(group, (-1,))[0] != end:
                if (result := await self._compare(name, f"adoption at {end}", group)) is None:
                    raise MirrorRefused("its records are being compared with the source's")
                running.compared[group] = end, result
            return running.compared[group][1]

        try:
            await check_adoptable(running.client, replica, topic, self._clock.wall_ms(), compare_all)
        except Diverged as diverged:
            return f"{replica.name}: {diverged}"
        return ""

    async def _compare(self, name: str, job: str, group: GroupID) -> tuple[int, str] | None:
        """Poll the comparison of the records of a partition that this node leads."""
        client = self._require_running(name).client
        from nebula.broker.mirrors.record_comparison import RecordComparison

        replica, topic = self._served_partition(group)
        return await self._jobs.poll(
            (job, group), lambda: RecordComparison(client, replica, topic, Pace(self._turns)).run()
        )

    def _verify(self, name: str, job: str, accepted: list[str], records: bool) -> Coroutine[Any, Any, Any]:
        """Poll a verification, as the controller's leader."""
        return self._jobs.poll(job, partial(self._require_running(name).synchronizer.verify, job, accepted, records))

    # ── status ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _idle_status(self, tp: TopicPartition, group: GroupID, reason: str) -> MirroredPartitionStatus:
        """The status of a partition that no node copies."""
        losses = self._cluster.state.mirrors.losses.get(group, NO_LOSSES)
        return {
            "topic": tp.topic,
            "partition": tp.partition,
            "node": None,
            "state": "stopped" if losses.diverged else "failing",
            "end": None,
            "source_end": None,
            "lag_records": None,
            "lag_seconds": None,
            "skipped_records": losses.skipped,
            "reason": losses.diverged or reason,
        }

    def _rows_here(self, name: str) -> Iterator[tuple[Replica, MirroredPartitionStatus]]:
        running = self._running.get(name)
        for replica, _topic in self._led_partitions(name):
            assert replica.tp is not None
            row = self._idle_status(replica.tp, replica.group, self._why_not_running(name))
            row["node"] = self._me
            row["end"] = end = replica.high_watermark
            fetched = running.fetcher.partitions.get(replica.group) if running is not None else None
            if fetched is not None and fetched.copy.is_current:
                row["state"], row["reason"] = fetched.state
                row["source_end"] = source_end = fetched.copy.source_end
                if (
                    source_end is not None
                    and row["state"] == "copying"
                    and fetched.is_in_contact(self._clock.seconds())
                ):
                    row["lag_records"] = max(0, source_end - end)
                row["lag_seconds"] = round(fetched.copy.lag_seconds, 2)
            elif running is not None and row["state"] != "stopped":
                row["state"] = "checking"
                row["reason"] = ""
            yield replica, row

    def _synchronization(self, name: str) -> SynchronizationStatus | None:
        """The outcome of a mirror's latest round; None unless this node leads the controller."""
        if self._cluster.leader(CONTROLLER)[0] != self._me:
            return None
        running = self._running.get(name)
        return running.synchronizer.status() if running is not None else _not_synchronized(self._why_not_running(name))

    def _status_here(self) -> dict[str, Any]:
        return {
            name: {
                "partitions": [row for _replica, row in self._rows_here(name)],
                "logs": self._running[name].fetcher.logs() if name in self._running else [],
                "synchronization": self._synchronization(name),
            }
            for name in self._cluster.state.mirrors.active
        }

    async def _gather_reports(self) -> dict[str, list[dict[str, Any]]]:
        """The reports on each active mirror from the nodes that respond."""
        active = self._cluster.state.mirrors.active
        asked = [self._calls.ask(node, get_mirror_statuses) for node in self._cluster.up() if active]
        reports = [report for succeeded, report in await DeferredList(asked, consumeErrors=True) if succeeded]
        return {name: [report[name] for report in reports if name in report] for name in active}

    async def status(self) -> list[MirrorStatus]:
        """The status of all mirrors."""
        reports = await self._gather_reports()
        mirrors = sorted(self._cluster.state.mirrors.definitions.items())
        return [self._merge_status(mirror, reports.get(name, [])) for name, mirror in mirrors]

    @admin_report("mirrors", AdminAcl.DESCRIBE_CLUSTER)
    async def _report_status(self) -> MirrorsReport:
        self.tick()  # a command that waits for the end of a promotion asks for this
        return {"mirrors": await self.status(), "finishes_promotions": True}

    async def partitions(
        self, name: str
    ) -> tuple[dict[TopicPartition, MirroredPartitionStatus], dict[TopicPartition, LocalLog]]:
        """The state of one mirror's partitions."""
        reports = (await self._gather_reports()).get(name, [])
        rows = {TopicPartition(row["topic"], row["partition"]): row for row in self._all_rows(name, reports)}
        logs = {
            TopicPartition(topic, number): LocalLog(*log)
            for report in reports
            for topic, number, *log in report.get("logs", ())
        }
        return rows, logs

    def _all_rows(self, name: str, reports: list[dict[str, Any]]) -> list[MirroredPartitionStatus]:
        reported = {(row["topic"], row["partition"]): row for report in reports for row in report["partitions"]}
        return [
            reported.get((topic.name, number))
            or self._idle_status(TopicPartition(topic.name, number), placement.group, "it has no leader here")
            for topic in mirrored_topics(self._cluster.state.topics, name)
            for number, placement in enumerate(topic.partitions)
        ]

    def _merge_status(self, mirror: SetMirror, reports: list[dict[str, Any]]) -> MirrorStatus:
        state = self._cluster.state
        is_active = mirror.name in state.mirrors.active
        rows = self._all_rows(mirror.name, reports)
        unknown = _not_synchronized("the controller does not respond" if is_active else "")
        reported = next((each["synchronization"] for each in reports if is_active and each["synchronization"]), unknown)
        synchronization: SynchronizationStatus = unknown | reported
        # Topics that the source has and the mirror has not created are not among the rows.
        is_examined = synchronization["contact_seconds"] is not None and not synchronization["error"]
        if not is_active:
            synchronization["report"] = list(state.mirrors.reports.get(mirror.name, ()))
        return {
            "name": mirror.name,
            "state": "active" if is_active else "promoted",
            "topics": mirror.topics,
            "groups": mirror.groups,
            "access": mirror.access,
            "users": mirror.users,
            "lag_records": sum(row["lag_records"] or 0 for row in rows),
            "lag_known": not is_active or (is_examined and all(row["lag_records"] is not None for row in rows)),
            "lag_seconds": max((row["lag_seconds"] or 0.0 for row in rows), default=0.0),
            "skipped_records": sum(row["skipped_records"] for row in rows),
            "lost_tombstones": [
                f"{topic.name}-{number}"
                for topic in mirrored_topics(state.topics, mirror.name)
                for number, placement in enumerate(topic.partitions)
                if state.mirrors.losses.get(placement.group, NO_LOSSES).tombstones
            ],
            **synchronization,
            "partitions": rows,
        }

    def samples(self) -> Iterator[Sample]:
        """Metrics of the partitions that this node leads, by mirror and topic."""
        for name in self._cluster.state.mirrors.active:
            by_topic: dict[str, list[MirroredPartitionStatus]] = {}
            for _replica, row in self._rows_here(name):
                by_topic.setdefault(row["topic"], []).append(row)
            for topic, rows in by_topic.items():
                if all(row["lag_records"] is not None for row in rows):
                    yield "nebula_mirror_lag_records", (name, topic), sum(row["lag_records"] or 0 for row in rows)
                if all(row["lag_seconds"] is not None for row in rows):
                    yield "nebula_mirror_lag_seconds", (name, topic), max(row["lag_seconds"] or 0.0 for row in rows)
                yield "nebula_mirror_skipped_records", (name, topic), self._skipped[name, topic]

    def problems(self) -> Iterator[HealthProblem]:
        """The health problems of the mirrors as a whole, and of the partitions that this node leads."""
        yield from _fence_problems(self._cluster.state.topics.topics.values())
        for name, mirror in self._cluster.state.mirrors.active.items():
            problem = partial(_problem, name)
            see_status = f"See `nebula mirror status {name}`."
            running = self._running.get(name)
            if running is None:
                if self._file is None or name not in self._file.sources:
                    yield problem(name, self._why_not_running(name), "A changed sources file needs no restart.")
                continue
            synchronizer = running.synchronizer
            if synchronizer.error and self._clock.seconds() - synchronizer.succeeded_at >= FAILING_S:
                yield problem(name, f"topics and groups are not being copied: {synchronizer.error}", see_status)
            if synchronizer.switched_back:
                names = abridge_names(synchronizer.switched_back)
                text = f"topics are not copied since the switch back to the source: {names}"
                yield {**problem(name, text, f"To copy them again, run `{_readopt_command(mirror)}`."), "fence": True}
            for topic, why in synchronizer.left_out.items():
                yield problem(topic, f"topic {topic} is not mirrored: {why}", see_status)
            for replica, row in self._rows_here(name):
                yield from self._partition_problems(replica, row, problem, see_status)

    def _partition_problems(
        self,
        replica: Replica,
        row: MirroredPartitionStatus,
        problem: Callable[[str, str, str], HealthProblem],
        see_status: str,
    ) -> Iterator[HealthProblem]:
        tp = replica.name
        lag = row["lag_seconds"] or 0.0
        copy_again = (
            "To copy the topic again, back it up if you need its records, and run "
            f"`nebula topic delete {row['topic']}`."
        )
        if row["state"] == "stopped":
            yield problem(tp, f"{tp} is stopped and keeps its records: {row['reason']}", copy_again)
        elif lag >= (FAILING_S if row["reason"] else LAGGING_S):
            yield problem(
                tp,
                f"{tp} has been behind for {format_duration(lag)}{': ' if row['reason'] else ''}{row['reason']}",
                see_status,
            )
        losses = self._cluster.state.mirrors.losses.get(replica.group)
        if losses is None or self._clock.wall_ms() - losses.time_ms > LOSS_SHOWN_MS:
            return
        if losses.skipped:
            text = f"{format_count(losses.skipped, 'offset')} of {tp} expired at the source before the mirror had them"
            yield problem(tp, text, "Raise the topic's retention at the source.")
        if losses.tombstones:
            yield problem(
                tp,
                f"{tp} may keep deleted keys, or differ otherwise, because of compaction",
                f"`nebula mirror verify --records` compares its records. {copy_again}",
            )


def _not_synchronized(error: str) -> SynchronizationStatus:
    return {
        "contact_seconds": None,
        "error": error,
        "unmirrored_topics": 0,
        "notes": [],
        "obstacles": [error] if error else [],
        "obstacle_details": [obstacle_status("error", error)] if error else [],
        "report": [],
    }


def _fence_problems(topics: Iterable[Topic]) -> Iterator[HealthProblem]:
    """Yield a problem if this cluster has fenced topics. A mirror that adopts them removes the fence."""
    if fenced := [topic.name for topic in topics if topic.own.get(FENCED) == "true"]:
        first = min(fenced)
        problem = health_problem(
            ProblemKind.MIRROR,
            first,
            "These topics are fenced for the promotion of another cluster, and refuse producers: "
            f"{abridge_names(fenced)}.",
            "To follow that cluster, create a mirror of it here. If it has not taken over, open each topic, as with "
            f"`nebula topic alter {first} --unset {FENCED}`.",
        )
        yield {**problem, "fence": True}


def _readopt_command(mirror: SetMirror) -> str:
    """The command that keeps a mirror's options, and adds --readopt."""
    words = ["nebula", "mirror", "create", mirror.name, "--readopt"]
    for option, pattern in (("--topics", mirror.topics), ("--groups", mirror.groups)):
        words += [option, pattern] if pattern != ".*" else []
    if mirror.users:
        words.append("--users")
    elif mirror.access:
        words.append("--access")
    return shlex.join(words)


def _problem(mirror: str, about: str, text: str, todo: str) -> HealthProblem:
    return health_problem(ProblemKind.MIRROR, about, f"Mirror {mirror}: {text.rstrip('.')}.", todo)
