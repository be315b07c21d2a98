"""Console: serves the data of the whole cluster from any node.

It keeps a snapshot of the cluster up to date while there are requests (`health/monitoring/report_rounds.py`).
Responses are built from memory, and long ones in slices.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from inspect import isawaitable
from typing import cast
from urllib.parse import parse_qs, unquote

from twisted.internet.defer import Deferred

from nebula.broker.admin.acl_actions import Granter
from nebula.broker.admin.actions import Actions, check_parameters, run_action
from nebula.broker.admin.calls import (
    find_time_range,
    get_tier_status,
    list_used_acls,
    read_event_archive,
    run_console_request,
    search_records,
    transfer_leaderships,
)
from nebula.broker.admin.chaos import Chaos
from nebula.broker.admin.console_users import ConsoleUsers
from nebula.broker.admin.event_archive import ArchivedPeriod
from nebula.broker.admin.failures import FailureHandlers
from nebula.broker.admin.groups import GroupDetails
from nebula.broker.admin.jobs.actions import JobActions
from nebula.broker.admin.jobs.listing import JobLister
from nebula.broker.admin.jobs.operations import JobOperations
from nebula.broker.admin.jobs.worker_orders import WorkerOrders
from nebula.broker.admin.jobs.worker_waits import WaitReporter
from nebula.broker.admin.leader_calls import ELECTION_S, LeaderCalls, with_retries
from nebula.broker.admin.live_streams import LiveStream, LiveStreams
from nebula.broker.admin.merged_events import MergedEvents
from nebula.broker.admin.node_actions import NodeRemoval
from nebula.broker.admin.partition_search import NotHere, PartitionSearcher
from nebula.broker.admin.path_handlers import MirrorStatuses, PathHandlers, ResponseBody
from nebula.broker.admin.permissions import AclHandlers, needed
from nebula.broker.admin.record_actions import RecordActions
from nebula.broker.admin.relay import KafkaRelay
from nebula.broker.admin.responses.changes import ActionResponse
from nebula.broker.admin.responses.cluster import (
    ConsolePermissions,
    ReaderResponse,
)
from nebula.broker.admin.responses.lists import ResponseTime
from nebula.broker.admin.responses.records import SearchLine
from nebula.broker.admin.retention_preview import RetentionPreview
from nebula.broker.admin.schedules import ScheduleHandlers
from nebula.broker.admin.search import Search, parse_search
from nebula.broker.admin.source import Query, SendMessage
from nebula.broker.admin.tables import (
    BadRequest,
    not_caught_up,
    query_text,
    suggest_name,
    text,
)
from nebula.broker.admin.tiers import TierHandlers
from nebula.broker.admin.topics import no_topic
from nebula.broker.admin.user_clients import UserClients, refusal_of
from nebula.broker.control.identity import Identity
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.health.failures.service import FailureCounts
from nebula.broker.health.monitoring.calls import describe_group, describe_group_now, get_node_report
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.group_reports import GroupReports
from nebula.broker.health.monitoring.node_report import NodeReporter
from nebula.broker.health.monitoring.report_rounds import ReportRounds
from nebula.broker.health.monitoring.types import Event
from nebula.broker.kafka.api_table import Calls
from nebula.broker.kafka.connection import ANONYMOUS, Caller
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    AdminOperation,
    ReportRequest,
    admin_report,
    operations_of,
)
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.turns import Turns
from nebula.broker.schedules.service import Schedules
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.broker.settings import NodeSettings
from nebula.broker.tiers.service import TierStatus
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.errors.client import ClientError
from nebula.errors.words import join_names
from nebula.model import NebulaError, NodeName, Offset

MAX_SEARCHES = 4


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
        self._tell, self._chaos, self._failures, self._schedules = tell, chaos, failures, schedules
        self._calls = calls = links.peer_calls
        self._searcher, self._readers, self._searches = searcher, readers, 0
        self.reader, self.prove = readers.reader, readers.prove
        read_event_archive.serve(calls, past)
        get_tier_status.serve(calls, lambda topic: tier_status(topic)["partitions"])
        self._events = events = MergedEvents()
        self._snapshot = ClusterSnapshot(cluster.me.node, lambda: cluster.state, self._clock.seconds, cluster.is_there)
        group_details = GroupDetails(cluster, settings, calls, wall_ms)
        tiers = TierHandlers(self._snapshot, tier_url, lambda node, topic: calls.ask(node, get_tier_status, topic))
        self.clients = UserClients(relay, authorizer, self._clock, wall_ms)
        leader_calls = LeaderCalls(cluster, self._clock, kafka)
        self._serve_peers(reporter, group_reports, leader_calls, hand_over)
        acls = AclHandlers(self._snapshot, authorizer, self._clock, lambda to: calls.ask(to, list_used_acls), settings)
        self._path_handlers = PathHandlers(
            snapshot=self._snapshot,
            events=events,
            links=links,
            permissions_of=self._permissions_of,
            me=self._me,
            readers=readers,
            identity=identity,
            turns=turns,
            permissions=acls,
            chaos=chaos,
            group_details=group_details,
            tiers=tiers,
            mirror_statuses=mirror_statuses,
            schedules=ScheduleHandlers(self._snapshot, schedules, settings.console_values),
            failures=FailureHandlers(failures, authorizer, settings.console_values),
            jobs=JobLister(cluster, leader_calls, authorizer, self._clock, settings.console_values),
            workers=WaitReporter(cluster, leader_calls, self._clock),
            retention=retention,
        )
        self._streams = LiveStreams(events, self._answer)
        self._rounds = ReportRounds(self._snapshot, calls, self._clock, turns, events.add, self._update_streams)
        self._add_routes(leader_calls, group_details, acls)

    async def _update_streams(self) -> bool:
        await self._events.settle_in_slices(self._turns.next)
        return await self._streams.send_updates()

    def _serve_peers(
        self, reporter: NodeReporter, group_reports: GroupReports, leaders: LeaderCalls, hand_over: Callable[[], object]
    ) -> None:
        calls = self._calls
        run_console_request.serve(calls, leaders.here)
        transfer_leaderships.serve(calls, hand_over)
        get_node_report.serve(calls, reporter.report)
        describe_group.serve(calls, group_reports.describe)
        describe_group_now.serve(calls, group_reports.describe_now)
        find_time_range.serve(calls, self._searcher.span)
        search_records.serve(calls, self._searcher.scan)
        WorkerOrders(self._clock, calls)
        list_used_acls.serve(calls, lambda: needed(self._authorizer))

    def _add_routes(self, calls: LeaderCalls, group_details: GroupDetails, acls: AclHandlers) -> None:
        snapshot, clients, check = self._snapshot, self.clients, self._readers.check
        records = RecordActions(snapshot, clients, check, self._schedules, self._wall_ms)
        self._jobs = JobActions(
            cluster=self._cluster,
            calls=calls,
            clients=clients,
            records=records,
            failures=self._failures,
            check=check,
            sees=self._readers.sees,
            audit=self._authorizer.audit,
        )
        actions = Actions(
            snapshot=snapshot, clients=clients, group_details=group_details, check=check, chaos=self._chaos
        )
        nodes, granter = (
            NodeRemoval(snapshot, clients, self._hand_over),
            Granter(snapshot, clients, acls.explain_no_effect),
        )
        self._actions = {each.name: each for each in operations_of(actions, records, self._jobs, nodes, granter)}
        self._pages = {each.name: each for each in operations_of(self._path_handlers)}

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
        page = self._pages.get(path[0] + "/" * (len(path) - 1)) if "/" not in path[0] else None
        if page is None:
            lists = (name for name in self._pages if not name.endswith("/"))
            hint = suggest_name(path[0], lists) or 'The manual\'s page "Console API" lists the paths.'
            raise BadRequest(f"There is no /api/{'/'.join(path)}.", hint, 404)
        request = ReportRequest("".join(path[1:]), reader, query)
        for acl in page.required_acls(lambda _resource: request.argument):
            self._readers.check(reader, *acl)
        if not page.is_early:
            self._check_caught_up()
        await self._events.settle_in_slices(self._turns.next)
        with self._readers.without_suggestions(reader):
            response = await outcome if isawaitable(outcome := page.run(request)) else outcome
        now: ResponseTime = {"at": self._wall_ms() / 1000, "last_event": self._events.event_id}
        return {**now, **response}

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

        def leader_of(index: int) -> NodeName | None:
            return self._cluster.live_leader(topic.partitions[index].group)[0]

        def find_replica(index: int, end: Offset | None) -> NodeName:
            self._readers.check(
                reader, Operation.READ, Resource.TOPIC, name
            )  # a live search may outlast the permission
            if end is not None and self._searcher.has(name, index, end):
                return self._cluster.me.node
            if (leader := leader_of(index)) is None:
                hosts = join_names(sorted(topic.partitions[index].hosts))
                raise NotHere(f"{name}-{index} has no leader. Its replicas are on {hosts}")
            return leader

        lines = Search(name, self._calls, find_replica, self._turns, search_request).lines()
        return self._counted(lines, lambda: all(map(leader_of, search_request.partitions)))

    async def _counted(
        self, lines: AsyncIterator[SearchLine], has_leaders: Callable[[], bool]
    ) -> AsyncIterator[SearchLine]:
        self._searches += 1
        try:
            await self._cluster.wait_until(has_leaders, ELECTION_S)  # the topic may be new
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
        if (action := self._actions.get(name)) is None:
            raise BadRequest(f"There is no action {name!r}.", suggest_name(name, self._actions), 404)
        if not action.is_early:
            self._check_caught_up()
        await self._rounds.fresh()
        try:
            check_parameters(action, body)
            for acl in action.required_acls(lambda resource: text(body, resource.name.lower())):
                self._readers.check(reader, *acl)
            with self._readers.without_suggestions(reader):
                response = await run_action(action, body, reader)
        except (BadRequest, ClientError) as error:
            refused = error if isinstance(error, BadRequest) else refusal_of(error)
            refused.code = refused.action_code or refused.code
            raise refused from None
        except NebulaError as error:  # a node that the action needs has failed
            raise BadRequest(str(error), "Check the result, and run `nebula doctor`.", 503, error.code) from error
        if response["done"]:
            self._rounds.invalidate()
            who = "" if reader.principal == ANONYMOUS else f"{reader.principal.removeprefix('User:')}: "
            effect = response["text"].removesuffix(f" {response['shortfall']}")  # which may quote the user's plan
            self._tell(name, f"{who}{effect}")
        return response

    @admin_report("", AdminAcl.BY_HANDLER)
    async def _report_page(self, request: ReportRequest) -> ResponseBody:
        """Serve a page over the Kafka port, if no other report has its path."""
        return await self.report(request.argument, request.reader)

    def operations(self) -> Iterator[AdminOperation]:
        return operations_of(self, JobOperations(self.report, self._jobs))

    def stopping(self) -> None:
        """Stop polling the other nodes, and end the actions in progress."""
        self._rounds.stop()
        self.clients.stop()
