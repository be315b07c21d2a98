"""The handlers of the console's API paths that are not streams."""

import time
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from inspect import isawaitable
from typing import Any, cast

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
from nebula.broker.admin.groups import GroupDetails, GroupHandlers
from nebula.broker.admin.jobs.listing import JobLister
from nebula.broker.admin.jobs.worker_waits import WaitReporter
from nebula.broker.admin.merged_events import MergedEvents, recent_changes
from nebula.broker.admin.permissions import AclHandlers
from nebula.broker.admin.raft import DIGITS, LETTERS, NOBODY, SEVERAL, UNHEARD, RaftHandlers
from nebula.broker.admin.responses.cluster import (
    ClusterResponse,
    ConsolePermissions,
    ReaderResponse,
)
from nebula.broker.admin.responses.events import EventsResponse
from nebula.broker.admin.responses.groups import GroupResponse, GroupsResponse, QueuesResponse
from nebula.broker.admin.responses.jobs import JobsResponse
from nebula.broker.admin.responses.lists import ResponseTime
from nebula.broker.admin.responses.mirrors import MirroredPartitionRow, MirroredResponse, MirrorsResponse
from nebula.broker.admin.responses.partitions import HistoryResponse, MapResponse, MemoryGap, TopicLetters
from nebula.broker.admin.responses.paths import ApiDetailPages, ApiPages, ItemResponse, PageResponse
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
from nebula.broker.health.monitoring.types import Event
from nebula.broker.kafka.connection import Caller
from nebula.broker.mirrors.types import MirrorStatus
from nebula.broker.process.clock import with_timeout
from nebula.broker.process.turns import Pace, Turns
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.topics import INTERNAL
from nebula.model import NebulaError, NodeName

ResponseBody = dict[str, Any]
"""A response of one of the types in `console.responses`, with the common fields. It is encoded as JSON."""
MirrorStatuses = Callable[[], Awaitable[list[MirrorStatus]]]


class PathHandlers:
    """The handlers of the API paths that are not streams. `responses` has their response types."""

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
        wall_ms: Callable[[], int],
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
        self._snapshot, self._events, self._jobs, self._turns = snapshot, events, jobs, turns
        self._permissions_of, self._readers, self._retention = permissions_of, readers, retention
        self._identity, self._wall_ms, self._failures, self._workers = identity, wall_ms, failures, workers
        calls = links.peer_calls
        self._groups = GroupHandlers(
            snapshot, lambda node, call, name: _within_page_time(turns, calls.ask(node, call, name)), group_details
        )
        health = ClusterAssessment(snapshot, links, events.gone)
        self._cluster = ClusterHandlers(snapshot, health)
        pace = partial(Pace, turns)
        self._topics = TopicHandlers(snapshot, lambda: self._groups.readers(pace()))
        history, raft = HistoryHandlers(snapshot, calls, readers, time.time), RaftHandlers(snapshot)
        self._pages: ApiPages = {
            "cluster": lambda _query, reader: self._overview(reader),
            "me": lambda _query, reader: me(reader),
            "stop": lambda query, _reader: health.check_stop(self._nodes(query)),
            "nodes": lambda _query, _reader: self._cluster.nodes(),
            "map": lambda query, reader: raft.map(query, self._topic_filter(reader), pace()),
            "raft": lambda query, reader: raft.rows(query, self._topic_filter(reader)),
            "topics": self._topic_rows,
            "tiers": lambda query, reader: tiers.rows(query, self._topic_filter(reader), pace()),
            "schedules": schedules.rows,
            "mirrors": lambda query, _reader: mirrors(mirror_statuses, query),
            "mirrored": lambda query, _reader: mirrored(mirror_statuses, query),
            "groups": lambda query, reader: self._group_rows(query, reader, pace()),
            "failures": failures.rows,
            "queues": self._queue_notices,
            "transactions": lambda query, reader: transactions(
                snapshot,
                lambda node: calls.ask(node, list_open_transactions),
                self._groups.readers(pace()),
                partial(readers.sees, reader),
                query,
            ),
            "history": lambda query, reader: history.history(query, reader, pace()),
            "timeline": lambda query, reader: timeline(self._visible_events(reader), query),
            "events": self._later_events,
            "rights": lambda query, _reader: permissions.list_acls(query, pace()),
            "users": lambda query, reader: permissions.users(query, reader, pace()),
            "may": lambda query, _reader: permissions.may(query),
            "chaos": lambda _query, _reader: chaos.status(),
        }
        self._detail_handlers = self._detail_pages(schedules, tiers)

    def _detail_pages(self, schedules: ScheduleHandlers, tiers: TierHandlers) -> ApiDetailPages:
        return {
            "topics": self._topic,
            "schedules": schedules.one,
            "lifetime": self._lifetime,
            "tiers": lambda name, _query, _reader: tiers.one(name),
            "groups": self._group_page,
            "jobs": self._job_page,
        }

    async def answer(self, path: list[str], query: Query, reader: Caller) -> ResponseBody:
        """The response for a path below /api, from the current snapshot.

        :raises BadRequest: there is no such path or thing, or a parameter is not valid.
        """
        await self._events.settle_in_slices(self._turns.next)
        page = cast(PageResponse[ResponseBody] | None, self._pages.get(path[0]))
        detail = cast(ItemResponse[ResponseBody] | None, self._detail_handlers.get(path[0]))
        if len(path) == 1 and page is not None:
            outcome = page(query, reader)
            answer = await outcome if isawaitable(outcome) else outcome
        elif len(path) == 2 and detail is not None:
            answer = await detail(path[1], query, reader)
        else:
            hint = suggest_name(path[0], self._pages) or 'The manual\'s page "Console API" lists the paths.'
            raise BadRequest(f"There is no /api/{'/'.join(path)}.", hint, 404)
        now: ResponseTime = {"at": self._wall_ms() / 1000, "last_event": self._events.event_id}
        return {**now, **answer}

    def _topic_filter(self, reader: Caller) -> Callable[[str], bool]:
        return partial(self._readers.sees, reader, Resource.TOPIC)

    def _visible_events(self, reader: Caller) -> Iterator[Event]:
        return filter(partial(self._readers.sees_event, reader), self._events.events())

    def _later_events(self, query: Query, reader: Caller) -> EventsResponse:
        later = self._events.after(query_text(query, "after"))
        return {"entries": [each.as_stream_event for each in later if self._readers.sees_event(reader, each.event)]}

    async def _topic_rows(self, query: Query, reader: Caller) -> TopicsResponse:
        response = await self._topics.rows(query, self._topic_filter(reader), Pace(self._turns))
        for row in response["rows"] if self._missing_groups(reader) else ():
            row["groups"] = row["groups"] or None
        return response

    def _missing_groups(self, reader: Caller) -> str | None:
        """Why there may be more groups than this reader is shown; None if there are none."""
        hidden = None if self._readers.sees_every(reader, Resource.GROUP) else "You may not describe every group."
        return self._groups.incomplete() or hidden

    async def _topic(self, name: str, _query: Query, reader: Caller) -> TopicResponse:
        """A topic, with those of its groups that the reader may know of."""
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

    async def _lifetime(self, name: str, _query: Query, reader: Caller) -> RetentionStatus:
        self._readers.check(reader, Operation.DESCRIBE_CONFIGS, Resource.TOPIC, name)
        if name not in self._snapshot.state.topics.topics:
            raise no_topic(name, self._snapshot)
        return await self._retention.status(name, partial(self._readers.sees, reader, Resource.GROUP))

    async def _group_rows(self, query: Query, reader: Caller, pace: Pace) -> GroupsResponse:
        may_see = partial(self._readers.sees, reader, Resource.GROUP)
        return await self._groups.rows(query, may_see, pace, await self._failures.letters_by_group())

    async def _queue_notices(self, query: Query, reader: Caller) -> QueuesResponse:
        may_see = partial(self._readers.sees, reader, Resource.GROUP)
        letters, retries = await self._failures.letters_by_group(), await self._failures.retries_by_group()
        return await self._groups.notices(query, may_see, Pace(self._turns), letters, retries)

    async def _group(self, name: str, query: Query, reader: Caller) -> GroupResponse:
        is_current = query_text(query, "current") == "1"
        response = await self._groups.one(name, is_current)
        response["configs"] = self._readers.visible_configs(reader, Resource.GROUP, name, response["configs"])
        await self._failures.add_to(response, reader, is_current)
        return response

    async def _group_page(self, name: str, query: Query, reader: Caller) -> GroupResponse:
        response = await self._group(name, query, reader)
        if (queue := response["queue"]) is not None:
            queue["ready_is_exact"] = await self._jobs.count_ready(response, reader) is not None
        else:
            response["waiting"] = await self._workers.describe_waits(response, reader)
        return response

    async def _job_page(self, name: str, query: Query, reader: Caller) -> JobsResponse:
        try:
            group = await self._group(name, query, reader)
        except BadRequest as refused:
            if refused.status != 404:
                raise
            await self._failures.require_coordinator(name)
            group = await self._group(name, query, reader)
        return await self._jobs.page(group, query, reader)

    def _overview(self, reader: Caller) -> ClusterResponse:
        snapshot, sees_all = self._snapshot, self._readers.sees_all(reader)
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

    def _nodes(self, query: Query) -> list[NodeName]:
        names = query.get("node", [])
        unknown = [name for name in names if name not in self._snapshot.nodes]
        if unknown or not names:
            known = ", ".join(self._snapshot.nodes)
            raise BadRequest(
                f"There is no node {unknown[0]!r}." if unknown else "Specify a node.", f"The nodes are {known}."
            )
        return names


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
