"""The console's pages: the API paths that are not streams."""

import time
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, gatherResults

from nebula import __version__
from nebula.broker.admin.calls import (
    PAGE_S,
    list_open_transactions,
    read_event_archive,
)
from nebula.broker.admin.chaos import Chaos
from nebula.broker.admin.cluster import ClusterHandlers
from nebula.broker.admin.console_users import ConsoleUsers
from nebula.broker.admin.event_archive import ArchivedPeriod
from nebula.broker.admin.failures import FailureHandlers
from nebula.broker.admin.groups import GroupDetails, GroupHandlers, hide_topic_details, hide_topics
from nebula.broker.admin.jobs.listing import JobLister
from nebula.broker.admin.jobs.worker_waits import WaitReporter
from nebula.broker.admin.merged_events import MergedEvents, recent_changes
from nebula.broker.admin.permissions import AclHandlers
from nebula.broker.admin.raft import DIGITS, LETTERS, NOBODY, SEVERAL, UNHEARD, RaftHandlers
from nebula.broker.admin.responses.access import AccessCheckResponse, AclsResponse, UsersResponse
from nebula.broker.admin.responses.changes import ChaosResponse
from nebula.broker.admin.responses.cluster import (
    ClusterResponse,
    ConsolePermissions,
    NodesResponse,
    ReaderResponse,
    TimelineResponse,
)
from nebula.broker.admin.responses.events import EventsResponse
from nebula.broker.admin.responses.groups import (
    FailuresResponse,
    GroupResponse,
    GroupsResponse,
    QueuesResponse,
    TransactionsResponse,
)
from nebula.broker.admin.responses.jobs import JOB_LIST_PARAMETERS, JobsResponse
from nebula.broker.admin.responses.lists import LIST
from nebula.broker.admin.responses.mirrors import MirroredPartitionRow, MirroredResponse, MirrorsResponse
from nebula.broker.admin.responses.partitions import HistoryResponse, MapResponse, MemoryGap, RaftResponse, TopicLetters
from nebula.broker.admin.responses.schedules import SchedulesResponse, TopicSchedulesResponse
from nebula.broker.admin.responses.tiers import TieredTopicResponse, TiersResponse
from nebula.broker.admin.responses.topics import RetentionStatus, TopicResponse, TopicsResponse
from nebula.broker.admin.retention_preview import RetentionPreview
from nebula.broker.admin.schedules import ScheduleHandlers
from nebula.broker.admin.source import Query
from nebula.broker.admin.tables import (
    ROWS,
    BadRequest,
    number,
    query_text,
    query_time,
    suggest_name,
    table,
)
from nebula.broker.admin.tiers import TierHandlers
from nebula.broker.admin.timelines import (
    timeline,
)
from nebula.broker.admin.topics import TopicHandlers, no_topic
from nebula.broker.admin.transactions import transactions
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.identity import Identity
from nebula.broker.control.links import Links
from nebula.broker.health.monitoring.cluster_health import ClusterAssessment
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.traffic_history import sum_traffic
from nebula.broker.health.monitoring.types import Event, StopResponse
from nebula.broker.kafka.connection import Caller
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    ReportRequest,
    admin_page,
)
from nebula.broker.mirrors.types import MirrorStatus
from nebula.broker.process.clock import with_timeout
from nebula.broker.process.turns import Pace, Turns
from nebula.cluster.access.acls import Resource
from nebula.cluster.topics import INTERNAL
from nebula.model import NebulaError, NodeName

ResponseBody = dict[str, Any]
"""A response of one of the types in `console.responses`, with the common fields. It is encoded as JSON."""
MirrorStatuses = Callable[[], Awaitable[list[MirrorStatus]]]
INTERNAL_TOPICS = "`1` includes internal topics"


class PathHandlers:
    """Declares the pages, and applies the reader's permissions to their content."""

    def __init__(
        self,
        *,
        snapshot: ClusterSnapshot,
        events: MergedEvents,
        links: Links,
        permissions_of: Callable[[Caller], ConsolePermissions],
        me: Callable[[Caller], ReaderResponse],
        readers: ConsoleUsers,
        identity: Identity,
        turns: Turns,
        permissions: AclHandlers,
        chaos: Chaos,
        group_details: GroupDetails,
        tiers: TierHandlers,
        mirror_statuses: MirrorStatuses,
        schedules: ScheduleHandlers,
        failures: FailureHandlers,
        jobs: JobLister,
        workers: WaitReporter,
        retention: RetentionPreview,
    ) -> None:
        """`permissions_of` returns a reader's permissions, and `me` also the details of the connection."""
        self._snapshot, self._events, self._jobs = snapshot, events, jobs
        self._permissions_of, self._readers, self._retention = permissions_of, readers, retention
        self._identity, self._failures, self._workers = identity, failures, workers
        self._describe_reader, self._permissions, self._chaos, self._tiers = me, permissions, chaos, tiers
        self._mirror_statuses, self._schedules, self._pace = mirror_statuses, schedules, partial(Pace, turns)
        self._calls = calls = links.peer_calls
        self._groups = GroupHandlers(
            snapshot, lambda node, call, name: _within_page_time(turns, calls.ask(node, call, name)), group_details
        )
        self._health = ClusterAssessment(snapshot, links, events.gone)
        self._cluster, self._raft = ClusterHandlers(snapshot, self._health), RaftHandlers(snapshot)
        self._topics = TopicHandlers(snapshot, lambda: self._groups.readers(self._pace()))
        self._history = HistoryHandlers(snapshot, calls, readers, time.time)

    @admin_page("cluster", AdminAcl.DESCRIBE_CLUSTER, early=True)
    def _overview(self, request: ReportRequest) -> ClusterResponse:
        snapshot, reader = self._snapshot, request.reader
        sees_all = self._readers.sees_all(reader)
        return {
            "cluster": self._identity.cluster,
            "seen_from": snapshot.me,
            "version": __version__,
            **self._cluster.cluster(),
            "history": sum_traffic(node_snapshot.traffic_samples for node_snapshot in snapshot.nodes.values()),
            "worst_lag": self._groups.worst(partial(self._readers.sees, reader, Resource.GROUP)),
            "groups_incomplete": self._missing_groups(reader) or self._groups.unmeasured(),
            "lately": self._events.recent_changes() if sees_all else recent_changes(self._visible_events(reader)),
            "console": self._permissions_of(reader),
        }

    @admin_page("me", AdminAcl.BY_CONTENT, early=True)
    def _me(self, request: ReportRequest) -> ReaderResponse:
        return self._describe_reader(request.reader)

    @admin_page("stop", AdminAcl.DESCRIBE_CLUSTER, early=True, node="a node that you plan to stop; may be repeated")
    def _check_stop(self, request: ReportRequest) -> StopResponse:
        names = request.query.get("node", [])
        unknown = [name for name in names if name not in self._snapshot.nodes]
        if unknown or not names:
            known = ", ".join(self._snapshot.nodes)
            raise BadRequest(
                f"There is no node {unknown[0]!r}." if unknown else "Specify a node.", f"The nodes are {known}."
            )
        return self._health.check_stop(names)

    @admin_page("nodes", AdminAcl.DESCRIBE_CLUSTER, early=True)
    def _nodes(self) -> NodesResponse:
        return self._cluster.nodes()

    @admin_page("topics", AdminAcl.BY_CONTENT, **LIST, internal=INTERNAL_TOPICS)
    async def _topic_rows(self, request: ReportRequest) -> TopicsResponse:
        _argument, reader, query = request
        response = await self._topics.rows(query, self._topic_filter(reader), self._group_filter(reader), self._pace())
        for row in response["rows"] if self._missing_groups(reader) else ():
            row["groups"] = row["groups"] or None
        return response

    @admin_page("topics/", AdminAcl.DESCRIBE_TOPIC)
    async def _topic(self, request: ReportRequest) -> TopicResponse:
        """A topic, with those of its groups that the reader may know of."""
        name, reader, _query = request
        response = await self._topics.one(name)
        response["groups"] = [
            row for row in response["groups"] if self._readers.sees(reader, Resource.GROUP, row["group"])
        ]
        response["groups_incomplete"] = self._missing_groups(reader)
        response["configs"] = self._readers.visible_configs(reader, Resource.TOPIC, name, response["configs"])
        response["id_window"] = response["id_window"] if response["configs"] else None
        topic = self._snapshot.state.topics.topics.get(name)
        is_open = topic is not None and not topic.copies_offsets
        is_permitted = self._permissions_of(reader)["writes"] and self._readers.writes(reader, name)
        response["may_publish"] = is_open and is_permitted
        return response

    @admin_page("lifetime/", AdminAcl.DESCRIBE_TOPIC, AdminAcl.DESCRIBE_TOPIC_CONFIGS)
    async def _lifetime(self, request: ReportRequest) -> RetentionStatus:
        if request.argument not in self._snapshot.state.topics.topics:
            raise no_topic(request.argument, self._snapshot)
        return await self._retention.status(request.argument, self._group_filter(request.reader))

    @admin_page("schedules", AdminAcl.DESCRIBE_CLUSTER, **LIST)
    async def _schedule_rows(self, request: ReportRequest) -> SchedulesResponse:
        return await self._schedules.rows(request.query, request.reader)

    @admin_page(
        "schedules/",
        AdminAcl.DESCRIBE_TOPIC,
        q="only the schedule with this ID, and those of the next 1,000 whose ID or key contains it",
        recurring="`1` lists only rules",
    )
    async def _topic_schedules(self, request: ReportRequest) -> TopicSchedulesResponse:
        return await self._schedules.one(request.argument, request.query, request.reader)

    @admin_page("tiers", AdminAcl.DESCRIBE_CLUSTER, **LIST)
    async def _tier_rows(self, request: ReportRequest) -> TiersResponse:
        return await self._tiers.rows(request.query, self._topic_filter(request.reader), self._pace())

    @admin_page("tiers/", AdminAcl.DESCRIBE_TOPIC)
    async def _tiered_topic(self, request: ReportRequest) -> TieredTopicResponse:
        return await self._tiers.one(request.argument)

    @admin_page(
        "mirrors",
        AdminAcl.DESCRIBE_CLUSTER,
        brief="`1`: only stopped and failing partitions, up to 30 of each mirror",
    )
    async def _mirrors(self, request: ReportRequest) -> MirrorsResponse:
        return await mirrors(self._mirror_statuses, request.query)

    @admin_page("mirrored", AdminAcl.DESCRIBE_CLUSTER, **LIST, mirror="the name of the mirror")
    async def _mirrored(self, request: ReportRequest) -> MirroredResponse:
        return await mirrored(self._mirror_statuses, request.query)

    @admin_page("groups", AdminAcl.BY_CONTENT, **LIST)
    async def _group_rows(self, request: ReportRequest) -> GroupsResponse:
        letters = await self._failures.letters_by_group()
        response = await self._groups.rows(request.query, self._group_filter(request.reader), self._pace(), letters)
        for row in response["rows"]:
            hide_topics(row, self._topic_filter(request.reader))
        return response

    async def _group(self, name: str, query: Query, reader: Caller) -> GroupResponse:
        is_current = query_text(query, "current") == "1"
        response = await self._groups.one(name, is_current)
        response["configs"] = self._readers.visible_configs(reader, Resource.GROUP, name, response["configs"])
        await self._failures.add_to(response, reader, is_current)
        return response

    @admin_page(
        "groups/", AdminAcl.DESCRIBE_GROUP, current="`1` measures the lag now, which reads a record of each partition"
    )
    async def _group_page(self, request: ReportRequest) -> GroupResponse:
        response = await self._group(request.argument, request.query, request.reader)
        if (queue := response["queue"]) is not None:
            queue["ready_is_exact"] = await self._jobs.count_ready(response, request.reader) is not None
        else:
            response["waiting"] = await self._workers.describe_waits(response, request.reader)
        hide_topic_details(response, self._topic_filter(request.reader))
        return response

    @admin_page("jobs/", AdminAcl.DESCRIBE_GROUP, **JOB_LIST_PARAMETERS)
    async def _job_page(self, request: ReportRequest) -> JobsResponse:
        name, reader, query = request
        try:
            group = await self._group(name, query, reader)
        except BadRequest as refused:
            if refused.status != 404:
                raise
            await self._failures.require_coordinator(name)
            group = await self._group(name, query, reader)
        return await self._jobs.page(group, query, reader)

    @admin_page("failures", AdminAcl.DESCRIBE_CLUSTER, **LIST)
    async def _failure_rows(self, request: ReportRequest) -> FailuresResponse:
        return await self._failures.rows(request.query, request.reader)

    @admin_page("queues", AdminAcl.DESCRIBE_CLUSTER, **LIST)
    async def _queue_notices(self, request: ReportRequest) -> QueuesResponse:
        letters, retries = await self._failures.letters_by_group(), await self._failures.retries_by_group()
        may_see = self._group_filter(request.reader)
        return await self._groups.notices(request.query, may_see, self._pace(), letters, retries)

    @admin_page("transactions", AdminAcl.DESCRIBE_CLUSTER, **LIST)
    async def _transactions(self, request: ReportRequest) -> TransactionsResponse:
        return await transactions(
            self._snapshot,
            lambda node: self._calls.ask(node, list_open_transactions),
            self._groups.readers(self._pace()),
            partial(self._readers.sees, request.reader),
            request.query,
        )

    @admin_page(
        "raft",
        AdminAcl.DESCRIBE_CLUSTER,
        early=True,
        topic="only the partitions of this topic",
        partition="only this partition of the topic",
        **LIST,
        internal=INTERNAL_TOPICS,
    )
    def _raft_rows(self, request: ReportRequest) -> RaftResponse:
        return self._raft.rows(request.query, self._topic_filter(request.reader))

    @admin_page("map", AdminAcl.DESCRIBE_CLUSTER, early=True, internal=INTERNAL_TOPICS)
    async def _map(self, request: ReportRequest) -> MapResponse:
        return await self._raft.map(request.query, self._topic_filter(request.reader), self._pace())

    @admin_page(
        "rights",
        AdminAcl.DESCRIBE_CLUSTER,
        **LIST,
        unused="`1` lists only unused ACLs",
        user="only the ACLs that name this user",
    )
    async def _acls(self, request: ReportRequest) -> AclsResponse:
        return await self._permissions.list_acls(request.query, self._pace())

    @admin_page("users", AdminAcl.DESCRIBE_CLUSTER, **LIST)
    async def _users(self, request: ReportRequest) -> UsersResponse:
        return await self._permissions.users(request.query, request.reader, self._pace())

    @admin_page(
        "may",
        AdminAcl.DESCRIBE_CLUSTER,
        user="the user",
        do="the operation; default `read`",
        kind="the resource type; default `topic`",
        name="the resource name",
        host="the client's IP address",
    )
    def _check_access(self, request: ReportRequest) -> AccessCheckResponse:
        return self._permissions.may(request.query)

    @admin_page(
        "history",
        AdminAcl.DESCRIBE_CLUSTER,
        early=True,
        at="the time; a negative number is relative to now",
        seconds="the length of the period that follows: 60 by default, at most 600",
    )
    async def _past_period(self, request: ReportRequest) -> HistoryResponse:
        return await self._history.history(request.query, request.reader, self._pace())

    @admin_page(
        "timeline",
        AdminAcl.DESCRIBE_CLUSTER,
        early=True,
        ts="the `ts` of a row of `lately` in `/api/cluster`",
        node="the `node` of the same row",
    )
    def _timeline(self, request: ReportRequest) -> TimelineResponse:
        return timeline(self._visible_events(request.reader), request.query)

    @admin_page("chaos", AdminAcl.DESCRIBE_CLUSTER, early=True)
    def _faults(self) -> ChaosResponse:
        return self._chaos.status()

    @admin_page("events", AdminAcl.DESCRIBE_CLUSTER, early=True)
    def _later_events(self, request: ReportRequest) -> EventsResponse:
        """The events for a client of the Kafka port. Over HTTP they are a stream."""
        later = self._events.after(query_text(request.query, "after"))
        return {
            "entries": [each.as_stream_event for each in later if self._readers.sees_event(request.reader, each.event)]
        }

    def _topic_filter(self, reader: Caller) -> Callable[[str], bool]:
        return partial(self._readers.sees, reader, Resource.TOPIC)

    def _group_filter(self, reader: Caller) -> Callable[[str], bool]:
        return partial(self._readers.sees, reader, Resource.GROUP)

    def _visible_events(self, reader: Caller) -> Iterator[Event]:
        return filter(partial(self._readers.sees_event, reader), self._events.events())

    def _missing_groups(self, reader: Caller) -> str | None:
        """Why there may be more groups than this reader is shown; None if there are none."""
        hidden = None if self._readers.sees_every(reader, Resource.GROUP) else "You may not describe every group."
        return self._groups.incomplete() or hidden


def _within_page_time[T](turns: Turns, call: Deferred[T]) -> Deferred[T]:
    """Time out without cancelling the call, whose handler may run on this node."""
    waiting: Deferred[T] = Deferred()
    call.chainDeferred(waiting)
    return with_timeout(turns.clock, PAGE_S, waiting)


async def mirrors(statuses: MirrorStatuses, query: Query) -> MirrorsResponse:
    """All mirrors. With `brief` they have only partitions that need attention,
    because a page gets the response every second."""
    all_statuses = await statuses()
    if query_text(query, "brief"):
        for mirror in all_statuses:
            failing = [row for row in mirror["partitions"] if row["state"] in ("failing", "stopped")]
            mirror["partitions"] = sorted(failing, key=lambda row: row["state"] != "stopped")[:ROWS]
    return {"mirrors": all_statuses}


async def mirrored(statuses: MirrorStatuses, query: Query) -> MirroredResponse:
    """A page of one mirror's partitions. :raises BadRequest: there is no such mirror."""
    name = query_text(query, "mirror")
    by_name = {mirror["name"]: mirror for mirror in await statuses()}
    if name not in by_name:
        raise BadRequest(f"There is no mirror {name!r}.", suggest_name(name, by_name), 404)
    rows: list[MirroredPartitionRow] = [
        {**row, "name": f"{row['topic']}-{row['partition']}"} for row in by_name[name]["partitions"]
    ]
    numbers, page = table(rows, "name", query, by="")
    return {**numbers, "rows": page}


MAX_PERIOD_S = 600


class HistoryHandlers:
    """The handler of /api/history: the cluster at a past moment and the events since,
    from the archives of all nodes."""

    def __init__(
        self, snapshot: ClusterSnapshot, calls: PeerCalls, readers: ConsoleUsers, wall_s: Callable[[], float]
    ) -> None:
        self._snapshot, self._calls, self._readers, self._wall_s = snapshot, calls, readers, wall_s

    async def history(self, query: Query, reader: Caller, pace: Pace) -> HistoryResponse:
        """The cluster at `at`, and the events of the seconds after it."""
        now = self._wall_s()
        at = query_time(query, "at", now)
        at = round(now - 60 if at is None else at, 3)
        until = round(min(now, at + number(query, "seconds", 60, 1, MAX_PERIOD_S)), 3)
        names = list(self._snapshot.nodes)
        archives = dict(zip(names, await gatherResults([self._one(name, at, until) for name in names]), strict=True))
        kept_from = [archive.kept_from for archive in archives.values() if archive.kept_from is not None]
        events = (event for archive in archives.values() for event in archive.events)
        visible = filter(partial(self._readers.sees_event, reader), events)
        gaps: list[MemoryGap] = [
            {"node": name, "from": gap[0], "until": gap[1]}
            for name, archive in archives.items()
            for gap in archive.gaps
        ]
        return {
            "at": at,
            "until": until,
            "kept_from": min(kept_from, default=None),
            "map": await self._map(archives, reader, pace),
            "events": sorted(visible, key=lambda event: event["ts"]),
            "gaps": gaps,
        }

    def _one(self, name: NodeName, at: float, until: float) -> Deferred[ArchivedPeriod]:
        """Fetch one node's archive of a period. A node that does not respond leaves a gap."""

        async def ask() -> ArchivedPeriod:
            try:
                return await self._calls.ask(name, read_event_archive, int(at * 1000), int(until * 1000))
            except NebulaError:
                return ArchivedPeriod(None, [], [(at, until)], None)

        return Deferred.fromCoroutine(ask())

    async def _map(self, archives: dict[NodeName, ArchivedPeriod], reader: Caller, pace: Pace) -> MapResponse:
        """Two letters for each partition that there is now, as in /api/map."""
        is_complete = all(archive.led is not None for archive in archives.values())
        leaders: dict[tuple[str, int], str] = {}
        for column, archive in enumerate(archives.values()):
            for key in ((name, index) for name, indices in (archive.led or {}).items() for index in indices):
                leaders[key] = SEVERAL if key in leaders else DIGITS[column % len(DIGITS)]
        topics: dict[str, TopicLetters] = {}
        async for name, topic in pace.through(sorted(self._snapshot.state.topics.topics.items()), 6):
            if name not in INTERNAL and self._readers.sees(reader, Resource.TOPIC, name):
                row = [
                    leaders.get((name, index), NOBODY if is_complete else UNHEARD)
                    for index in range(len(topic.partitions))
                ]
                states = {NOBODY: LETTERS["leaderless"], UNHEARD: LETTERS["silent"], SEVERAL: LETTERS["disputed"]}
                topics[name] = {
                    "leaders": "".join(row),
                    "states": "".join(states.get(each, LETTERS["ok"]) for each in row),
                }
        return {"nodes": list(archives), "topics": topics}
