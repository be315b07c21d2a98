"""Console: serves the data of the whole cluster from any node.

It keeps a snapshot of the cluster up to date while there are requests (`health/monitoring/report_rounds.py`).
Responses are built from memory, and long ones in slices.
"""

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from functools import partial
from inspect import isawaitable
from typing import Any, cast
from urllib.parse import parse_qs, unquote, urlsplit

from twisted.internet.defer import Deferred, gatherResults
from twisted.logger import Logger

from nebula import __version__
from nebula.broker.admin.acl_actions import Granter
from nebula.broker.admin.actions import Actions
from nebula.broker.admin.calls import (
    PAGE_S,
    find_time_range,
    get_tier_status,
    list_open_transactions,
    list_used_acls,
    read_event_archive,
    run_console_request,
    search_records,
    transfer_leaderships,
)
from nebula.broker.admin.chaos import Chaos
from nebula.broker.admin.cluster import ClusterHandlers
from nebula.broker.admin.console_users import ConsoleUsers
from nebula.broker.admin.event_archive import ArchivedPeriod
from nebula.broker.admin.failures import FailureHandlers
from nebula.broker.admin.groups import GroupDetails, GroupHandlers
from nebula.broker.admin.jobs.actions import JobActions
from nebula.broker.admin.jobs.listing import JobLister
from nebula.broker.admin.jobs.operations import job_operations
from nebula.broker.admin.jobs.worker_orders import WorkerOrders
from nebula.broker.admin.leader_calls import LeaderCalls, with_retries
from nebula.broker.admin.merged_events import MergedEvents, recent_changes
from nebula.broker.admin.node_actions import NodeRemoval
from nebula.broker.admin.partition_search import PartitionSearcher
from nebula.broker.admin.permissions import AclHandlers, needed
from nebula.broker.admin.raft import DIGITS, LETTERS, NOBODY, SEVERAL, UNHEARD, RaftHandlers
from nebula.broker.admin.record_actions import RecordActions
from nebula.broker.admin.relay import KafkaRelay
from nebula.broker.admin.responses.changes import ActionResponse
from nebula.broker.admin.responses.cluster import (
    ClusterResponse,
    ConsolePermissions,
    ReaderResponse,
)
from nebula.broker.admin.responses.events import ErrorText, WatchedResponse
from nebula.broker.admin.responses.groups import GroupResponse, GroupsResponse, QueuesResponse
from nebula.broker.admin.responses.jobs import JobsResponse
from nebula.broker.admin.responses.lists import ResponseTime
from nebula.broker.admin.responses.mirrors import MirroredPartitionRow, MirroredResponse, MirrorsResponse
from nebula.broker.admin.responses.partitions import HistoryResponse, MapResponse, MemoryGap, TopicLetters
from nebula.broker.admin.responses.paths import ApiDetailPages, ApiPages, ItemResponse, PageResponse
from nebula.broker.admin.responses.records import SearchLine
from nebula.broker.admin.responses.topics import RetentionStatus, TopicResponse, TopicsResponse
from nebula.broker.admin.retention_preview import RetentionPreview
from nebula.broker.admin.schedules import ScheduleHandlers
from nebula.broker.admin.search import Search, parse_search
from nebula.broker.admin.source import Query, SendMessage
from nebula.broker.admin.tables import (
    ROWS,
    BadRequest,
    not_caught_up,
    number,
    patch,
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
from nebula.broker.admin.user_clients import UserClients, refusal_of
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.identity import Identity
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.health.failures.service import FailureCounts
from nebula.broker.health.monitoring.calls import describe_group, describe_group_now, get_node_report
from nebula.broker.health.monitoring.cluster_health import ClusterAssessment
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.group_reports import GroupReports
from nebula.broker.health.monitoring.node_report import NodeReporter
from nebula.broker.health.monitoring.report_rounds import ReportRounds
from nebula.broker.health.monitoring.traffic_history import sum_traffic
from nebula.broker.health.monitoring.types import Event
from nebula.broker.kafka.api_table import Calls
from nebula.broker.kafka.connection import ANONYMOUS, Caller
from nebula.broker.lifecycle.operations import AdminOperation, AdminReport, ReportAcl
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.mirrors.types import MirrorStatus
from nebula.broker.process.clock import with_timeout
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.schedules.service import Schedules
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.broker.settings import NodeSettings
from nebula.broker.tiers.service import TierStatus
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.topics import INTERNAL
from nebula.errors.client import ClientError
from nebula.model import NebulaError, NodeName

MAX_SEARCHES = 4
EARLY_PATHS = frozenset(("cluster", "me", "stop", "nodes", "raft", "map", "events", "history", "timeline", "chaos"))
"""The paths that a node serves before it has caught up, because they help to find out why it has not."""
MirrorStatuses = Callable[[], Awaitable[list[MirrorStatus]]]


class Console(NodeService):
    """One node's console. It implements `nebula.broker.http`'s `ConsoleSource`.
    Each requester is a `Caller`, which `reader` returns."""

    def __init__(
        self,
        reporter: NodeReporter,
        group_reports: GroupReports,
        searcher: PartitionSearcher,
        readers: ConsoleUsers,
        links: Links,
        kafka: Calls,
        relay: KafkaRelay,
        *,
        cluster: ClusterView,
        identity: Identity,
        settings: NodeSettings,
        authorizer: Authorizer,
        turns: Turns,
        wall_ms: Callable[[], int],
        hand_over: Callable[[], object],
        tell: Callable[[str, str], object],
        past: Callable[[int, int], Deferred[ArchivedPeriod]],
        chaos: Chaos,
        tier_url: str,
        tier_status: Callable[[str], TierStatus],
        mirror_statuses: MirrorStatuses,
        schedules: Schedules,
        failures: FailureCounts,
        retention: RetentionPreview,
    ) -> None:
        """:param links: the links to the other nodes. :param hand_over: transfers this node's leaderships.
        :param tell: records an event: its type, and what was done by whom.
        :param past: returns this node's archive for a period."""
        self._cluster, self._identity, self._settings, self._authorizer = cluster, identity, settings, authorizer
        self._links, self._turns, self._clock, self._wall_ms = links, turns, turns.clock, wall_ms
        self._tell, self._chaos, self._failures = tell, chaos, failures
        self._calls = calls = links.peer_calls
        self._searcher, self._readers = searcher, readers
        self.reader, self.prove = readers.reader, readers.prove
        self._serve_reports(reporter, group_reports)
        read_event_archive.serve(calls, past)
        get_tier_status.serve(calls, lambda topic: tier_status(topic)["partitions"])
        self._events = events = MergedEvents()
        self._snapshot = ClusterSnapshot(cluster.me.node, lambda: cluster.state, self._clock.seconds, cluster.is_there)
        permissions = AclHandlers(self._snapshot, authorizer, self._clock, lambda node: calls.ask(node, list_used_acls))
        group_details = GroupDetails(cluster, settings, calls, wall_ms)
        tiers = TierHandlers(self._snapshot, tier_url, lambda node, topic: calls.ask(node, get_tier_status, topic))
        self.clients = UserClients(relay, authorizer, self._clock, wall_ms)
        leader_calls = LeaderCalls(cluster, self._clock, kafka)
        self._path_handlers = PathHandlers(
            snapshot=self._snapshot,
            events=events,
            links=links,
            permissions_of=self._permissions_of,
            me=self._me,
            readers=readers,
            identity=identity,
            turns=turns,
            wall_ms=wall_ms,
            permissions=permissions,
            chaos=chaos,
            group_details=group_details,
            tiers=tiers,
            mirror_statuses=mirror_statuses,
            schedules=ScheduleHandlers(self._snapshot, schedules, settings.console_values),
            failures=FailureHandlers(failures, authorizer, settings.console_values),
            jobs=JobLister(cluster, leader_calls, authorizer, self._clock, settings.console_values),
            retention=retention,
        )
        self._streams = LiveStreams(events, self._answer)
        self._rounds = ReportRounds(self._snapshot, calls, self._clock, turns, events.add, self._update_streams)
        self._searches = 0
        run_console_request.serve(calls, leader_calls.here)
        transfer_leaderships.serve(calls, hand_over)
        self._actions, self._jobs = self._make_actions(leader_calls, group_details)

    async def _update_streams(self) -> bool:
        await self._events.settle_in_slices(self._turns.next)
        return await self._streams.send_updates()

    def _serve_reports(self, reporter: NodeReporter, group_reports: GroupReports) -> None:
        calls = self._calls
        get_node_report.serve(calls, reporter.report)
        describe_group.serve(calls, group_reports.describe)
        describe_group_now.serve(calls, group_reports.describe_now)
        find_time_range.serve(calls, self._searcher.span)
        search_records.serve(calls, self._searcher.scan)
        WorkerOrders(self._clock, calls)
        list_used_acls.serve(calls, lambda: needed(self._authorizer))

    def _make_actions(self, calls: LeaderCalls, group_details: GroupDetails) -> tuple[Actions, JobActions]:
        snapshot, clients, check = self._snapshot, self.clients, self._readers.check
        records = RecordActions(snapshot, clients, check)
        jobs = JobActions(
            cluster=self._cluster,
            calls=calls,
            clients=clients,
            records=records,
            failures=self._failures,
            check=check,
            audit=self._authorizer.audit,
        )
        actions = Actions(
            snapshot=snapshot,
            clients=clients,
            records=records,
            jobs=jobs,
            group_details=group_details,
            mover=NodeRemoval(snapshot, clients, self._hand_over, check),
            granter=Granter(snapshot, clients, check),
            check=check,
            chaos=self._chaos,
        )
        return actions, jobs

    def _hand_over(self, name: NodeName) -> Awaitable[object]:
        return with_retries(self._clock, lambda: self._calls.ask(name, transfer_leaderships))

    def _permissions_of(self, reader: Caller) -> ConsolePermissions:
        """The reader's permissions in the console."""
        settings, user = self._settings, reader.principal.removeprefix("User:")
        return {
            "writes": settings.console == "write",
            "values": settings.console_values,
            "chaos": self._chaos.there,
            "user": None if reader.principal == ANONYMOUS else user,
            "open": not self._authorizer.enabled,
        }

    def _me(self, reader: Caller) -> ReaderResponse:
        """Describe the console's user, and how that user's programs connect."""
        settings, nodes = self._settings, self._snapshot.nodes.values()
        has_own_tls = settings.listen_clients[0].startswith(("ssl:", "tls:")) if settings.listen_clients else False
        topics, groups = (self._readers.sees_any(reader, kind) for kind in (Resource.TOPIC, Resource.GROUP))
        return {
            **self._permissions_of(reader),
            "sees_topics": topics,
            "sees_groups": groups,
            "tls": has_own_tls or (self._identity.auth_required and settings.client_tls == "auto"),
            "addresses": [address for node in nodes if node.facts for address in node.facts["client_addresses"][:1]],
        }

    def admit(self, authorization: str, host: str, whole: bool) -> None:
        """Check that the sender of this header may see the pages or, with `whole`, those about the whole cluster.

        :raises BadRequest: the credentials are wrong, or the user lacks the permission.
        """
        reader = self.reader(authorization, host)
        if whole:
            self._readers.check(reader, Operation.DESCRIBE, Resource.CLUSTER, CLUSTER_NAME)

    async def answer(self, path: list[str], query: Query, reader: Caller) -> ResponseBody:
        """The response for a path below /api.

        :raises BadRequest: there is no such path or thing, a parameter is not valid, or the reader is not authorized.
        """
        await self._rounds.fresh()
        return await self._answer(path, query, reader)

    async def report(self, path: str, reader: Caller) -> ResponseBody:
        """Like `answer`, for the part of a URL after /api/.

        :raises BadRequest: there is no such path or thing, a parameter is not valid, or the reader is not authorized.
        """
        route, _, query = path.partition("?")
        return await self.answer([unquote(part) for part in route.split("/")], parse_qs(query), reader)

    async def _answer(self, path: list[str], query: Query, reader: Caller) -> ResponseBody:
        self._readers.check_path(reader, path)
        if path[0] not in EARLY_PATHS:
            self._check_caught_up()
        with self._readers.without_suggestions(reader):
            return await self._path_handlers.answer(path, query, reader)

    def _check_caught_up(self) -> None:
        """:raises BadRequest: this node has not caught up since its start, so it may lack topics, groups and ACLs."""
        if not self._cluster.caught_up:
            raise not_caught_up()

    def follow(self, query: Query, after: str, reader: Caller) -> Callable[[SendMessage], Callable[[], None]]:
        """Return a function that starts a stream of events and watched responses. It takes the receiver, and returns a
        stop function.

        :raises BadRequest: a path cannot be watched.
        """
        stream = LiveStream(reader, after or query_text(query, "after"), query.get("kind", []), query.get("watch", []))

        def begin(tell: SendMessage) -> Callable[[], None]:
            def send_if_permitted(name: str, event_id: str, data: Mapping[str, object]) -> None:
                readers, event = self._readers, cast(Event, data) if name == "event" else None
                sees_cluster = readers.sees(reader, Resource.CLUSTER, CLUSTER_NAME)
                if name == "answer" or (sees_cluster and readers.sees_event(reader, event)):
                    tell(name, event_id, data)

            stream.tell = send_if_permitted
            self._rounds.fresh().addCallback(lambda _none: self._streams.add(stream))
            return lambda: self._streams.remove(stream)

        return begin

    def records(self, query: Query, reader: Caller) -> AsyncIterator[SearchLine]:
        """The lines of a search through a topic's records.

        :raises BadRequest: there is no such topic, a parameter is not valid, or the reader may not read it.
        """
        name = query_text(query, "topic")
        self._readers.check(reader, Operation.READ, Resource.TOPIC, name)
        self._check_caught_up()
        topic = self._cluster.topic(name)
        if topic is None:
            with self._readers.without_suggestions(reader):
                raise no_topic(name, self._snapshot)
        search_request = parse_search(query, len(topic.partitions), self._wall_ms())
        if not self._settings.console_values and any(query_text(query, each) for each in ("key", "value", "header")):
            problem = "A search would reveal what the setting console_values hides."
            raise BadRequest(problem, "Search only by time and partition.", 403)
        if self._searches >= MAX_SEARCHES:
            raise BadRequest(
                f"{self._searches} searches are already running.", "Wait for one to finish, or stop one.", 503
            )

        def find_replica(index: int) -> NodeName:
            self._readers.check(
                reader, Operation.READ, Resource.TOPIC, name
            )  # a live search may outlast the permission
            here = self._searcher.has(name, index)
            leader = None if here else self._cluster.live_leader(topic.partitions[index].group)[0]
            return leader or self._cluster.me.node

        return self._counted(Search(name, self._calls, find_replica, self._turns, search_request).lines())

    async def _counted(self, lines: AsyncIterator[SearchLine]) -> AsyncIterator[SearchLine]:
        self._searches += 1
        try:
            async for line in lines:
                yield line
        finally:
            self._searches -= 1

    async def act(self, name: str, body: object, reader: Caller) -> ActionResponse:
        """Execute or preview an action.

        :raises BadRequest: this node's console changes nothing, the reader may not do that, or it cannot be done.
        """
        if self._settings.console != "write":
            raise BadRequest(
                "This node's console is read-only.",
                "Start the node with --console write, or use the nebula command.",
                403,
            )
        if not isinstance(body, dict):
            raise BadRequest(
                "The parameters are not a JSON object with valid Unicode strings and finite numbers.",
                'Send an object such as {"topic": "orders"}.',
            )
        if name != "chaos":
            self._check_caught_up()
        await self._rounds.fresh()
        try:
            with self._readers.without_suggestions(reader):
                response = await self._actions.act(name, body, reader)
        except (BadRequest, ClientError) as error:
            refused = error if isinstance(error, BadRequest) else refusal_of(error)
            refused.code = refused.action_code or refused.code
            raise refused from None
        except NebulaError as error:  # a node that the action needs has failed
            raise BadRequest(str(error), "Check the result, and run `nebula doctor`.", 503, error.code) from error
        if response["done"]:
            self._rounds.invalidate()
            who = "" if reader.principal == ANONYMOUS else f"{reader.principal.removeprefix('User:')}: "
            self._tell(name, f"{who}{response['text']}")
        return response

    def operations(self) -> Iterator[AdminOperation]:
        """Every path below /api is also a report."""
        yield AdminReport("", ReportAcl.BY_CONTENT, lambda request: self.report(*request))
        yield from job_operations(self.report, self._jobs)

    def stopping(self) -> None:
        """Stop polling the other nodes, and end the actions in progress."""
        self._rounds.stop()
        self.clients.stop()


ResponseBody = dict[str, Any]
"""A response of one of the types in `console.responses`, with the common fields. It is encoded as JSON."""


class PathHandlers:
    """The handlers of the API paths that are not streams. `console.responses` has their response types."""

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
        retention: RetentionPreview,
    ) -> None:
        """`permissions_of` returns a reader's permissions, and `me` also the details of the connection."""
        self._snapshot, self._events, self._jobs, self._turns = snapshot, events, jobs, turns
        self._permissions_of, self._readers, self._retention = permissions_of, readers, retention
        self._identity, self._wall_ms, self._failures = identity, wall_ms, failures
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
            "events": lambda query, reader: {
                "entries": [
                    each.as_stream_event
                    for each in events.after(query_text(query, "after"))
                    if readers.sees_event(reader, each.event)
                ]
            },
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

    async def _topic_rows(self, query: Query, reader: Caller) -> TopicsResponse:
        return await self._topics.rows(query, self._topic_filter(reader), Pace(self._turns))

    async def _topic(self, name: str, _query: Query, reader: Caller) -> TopicResponse:
        """A topic, with those of its groups that the reader may know of."""
        response = await self._topics.one(name)
        response["groups"] = [
            row for row in response["groups"] if self._readers.sees(reader, Resource.GROUP, row["group"])
        ]
        response["configs"] = self._readers.visible_configs(reader, Resource.TOPIC, name, response["configs"])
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
            "groups_incomplete": self._groups.incomplete() or self._groups.unmeasured(),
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


MAX_WATCHED_PATHS = 8
PathHandler = Callable[[list[str], Query, Caller], Awaitable[ResponseBody]]


def split(path: str) -> tuple[list[str], Query]:
    """The parts of a path below /api, and its parameters. :raises BadRequest: the path is not below /api."""
    parts = urlsplit(path)
    words = [unquote(word) for word in parts.path.split("/")]
    if words[:2] != ["", "api"] or len(words) < 3:
        raise BadRequest(f"{path!r} cannot be watched.", "Specify a path such as /api/cluster.")
    return words[2:], parse_qs(parts.query, keep_blank_values=True)


class LiveStream:
    """A subscriber's event stream, with its position in the events and the responses that it watches."""

    def __init__(self, reader: Caller, event_id: str, kinds: list[str], watched: list[str]) -> None:
        """:param reader: the subscriber, whose usual ACLs apply.
        :param event_id: the position in the events at which to start. :param kinds: the kinds of event to send; all if
        empty.
        """
        if len(watched) > MAX_WATCHED_PATHS:
            raise BadRequest(
                f"{len(watched)} paths are too many for one stream.", f"Watch at most {MAX_WATCHED_PATHS}."
            )
        self.watched = {path: split(path) for path in watched}
        self.reader = reader
        self._event_id = event_id
        self._kinds = frozenset(kinds)
        self.tell: SendMessage = lambda _name, _event_id, _data: None
        self.ended = False
        self._last_responses: dict[str, ResponseBody] = {}

    def send_updates(self, events: MergedEvents, responses: dict[tuple[str, str, str], ResponseBody]) -> None:
        """Send the updates. Every watched response is sent each time, if only to confirm when it was still current."""
        for entry in events.after(self._event_id):
            if entry.event is None or not self._kinds or entry.event["kind"] in self._kinds:
                kind, what = entry.as_stream_event
                self.tell(kind, entry.event_id, cast(Mapping[str, object], what))
        self._event_id = events.event_id
        for path in self.watched:
            response = responses[path, self.reader.principal, self.reader.host]
            if "error" in response:
                self._last_responses.pop(path, None)
                self._send_response({"path": path, "error": response["error"]})
                continue
            changes = patch(self._last_responses.get(path, {}), response)
            self._last_responses[path] = response
            self._send_response({"path": path, "patch": changes})

    def _send_response(self, response: WatchedResponse) -> None:
        self.tell("answer", "", response)


class LiveStreams:
    """Streams of events and changing responses. After each poll of the cluster, each subscriber gets its updates.

    A response that several subscribers watch is built once per round for each user and address, because ACLs depend
    on both.
    """

    log = Logger()

    def __init__(self, events: MergedEvents, answer: PathHandler) -> None:
        self._events = events
        self._answer = answer
        self._all: list[LiveStream] = []

    def add(self, stream: LiveStream) -> None:
        """Send a stream the current state, and from now on all updates, unless it has ended."""
        if not stream.ended:
            self._all.append(stream)
            Deferred.fromCoroutine(self._send_updates_to([stream])).addErrback(
                lambda failure: self.log.failure("the initial responses of a stream failed", failure)
            )

    def remove(self, stream: LiveStream) -> None:
        stream.ended = True
        if stream in self._all:
            self._all.remove(stream)

    async def send_updates(self) -> bool:
        """Send the streams the updates from the latest round of reports. Returns whether there are any streams."""
        await self._send_updates_to(list(self._all))
        return bool(self._all)

    async def _send_updates_to(self, streams: list[LiveStream]) -> None:
        self._events.settle()
        wanted = {
            (path, each.reader.principal, each.reader.host): (*what, each.reader)
            for each in streams
            for path, what in each.watched.items()
        }
        responses = {key: await self._one(*what) for key, what in wanted.items()}
        for stream in streams:
            stream.send_updates(self._events, responses)

    async def _one(self, path: list[str], query: Query, reader: Caller) -> ResponseBody:
        try:
            return await self._answer(path, query, reader)
        except NebulaError as error:  # the topic was deleted, or its node is gone: the stream continues
            error_text: ErrorText = {
                "code": error.code,
                "text": str(error),
                "todo": getattr(error, "remedy", None) or None,
            }
            return {"error": error_text}
