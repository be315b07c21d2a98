"""The client's view of a cluster: connections by node and purpose, cached metadata, and retries until a deadline."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from nebula.client.core.connections.apis import CONTROLLED, DESCRIBE_CLUSTER, METADATA, ApiKey, Body, result_rows
from nebula.client.core.connections.connection import Connection, NodeResponse, SaslVersions
from nebula.client.core.connections.network import Address, Environment, Network
from nebula.client.core.loop import Loop, LoopTimer, Promise
from nebula.client.core.settings import Settings
from nebula.errors.client import (
    AuthenticationDisabled,
    AuthenticationFailed,
    AuthenticationRequired,
    CancelledByCaller,
    CertificateRefused,
    ClientClosed,
    ClientError,
    ConnectError,
    ControllerUnavailable,
    HTTPPort,
    NodeSilent,
    NoNodeAvailable,
    NoSuchTopic,
    PlainTextExpected,
    TimedOut,
    TLSExpected,
    from_kafka,
    no_node_available,
)
from nebula.errors.permissions import denial_message
from nebula.model import TopicPartition
from nebula.records.schedules import target_of
from nebula.wire.errors import (
    CLUSTER_AUTHORIZATION_FAILED,
    GROUP_AUTHORIZATION_FAILED,
    LEADER_NOT_AVAILABLE,
    NOT_CONTROLLER,
    TOPIC_AUTHORIZATION_FAILED,
    TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    UNKNOWN_TOPIC_OR_PARTITION,
)

if TYPE_CHECKING:
    from nebula.wire import bodies

    RowWithLeader = (
        bodies.ProduceResponsePartitionResponses
        | bodies.FetchResponsePartitions
        | bodies.ShareFetchResponsePartitions
        | bodies.ShareAcknowledgeResponsePartitions
    )

ConnectionKey = tuple[Address, str]
PULSE = "pulse"
"""The name of the connections that only test whether a node is alive."""
MAX_NAMED_ADDRESSES = 5
"""The maximum number of addresses that an error lists. It counts the rest."""
AUTHORIZATION_ERRORS = frozenset((
    TOPIC_AUTHORIZATION_FAILED, GROUP_AUTHORIZATION_FAILED, CLUSTER_AUTHORIZATION_FAILED,
    TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
))  # fmt: skip
"""The error codes of authorization failures."""
PERMANENT = (
    TLSExpected,
    PlainTextExpected,
    CertificateRefused,
    HTTPPort,
    AuthenticationFailed,
    AuthenticationRequired,
    AuthenticationDisabled,
)
"""Errors that a retry cannot fix. If they are the only reason why no node can be reached, a call fails at once."""


class Cluster:
    """The client's connections and metadata. Every request to a node goes through it."""

    def __init__(
        self, loop: Loop, network: Network, environment: Environment, seeds: Sequence[Address], settings: Settings
    ) -> None:
        self.loop = loop
        self.settings = settings
        self.environment = environment
        self.metadata = Metadata()
        self.seeds = list(dict.fromkeys(seeds))
        self.closed = False
        self.on_metadata: list[Callable[[], None]] = []
        """Called after every Metadata response, and when a node hangs."""
        self._network = network
        self._connections: dict[ConnectionKey, Connection] = {}
        self._refused: dict[Address, tuple[float, ClientError]] = {}
        """Addresses that could not be reached: until when they are avoided, and why.
        At most one for each known address."""
        self._suspected: dict[Address, bool] = {}
        """Nodes with an overdue response, by address. True if a new connection got no response either."""
        self._refreshes: dict[tuple[str, ...] | None, Promise[None]] = {}
        self.accepts_older_nodes = False
        """Whether nodes of releases before `nebula.levels.OLDEST` are used, as backups and mirrors do."""
        self.met = False
        """Whether any node has ever responded."""
        self._sasl_versions: SaslVersions | None = None
        """The SASL versions of the latest connection attempt. After a failed one, the next asks for them again."""
        self.explain_denial: Callable[[str, str, str, str], str] = denial_message
        """Takes a user, an operation, a resource type and a name. A core inside a node can name the denying ACL."""
        self.may_create: Callable[[str], object] = lambda _topic: True
        """Whether publishing to a missing topic of this name may have the broker create it."""
        self.not_found: dict[str, ClientError] = {}
        """The topics that callers are waiting for, each with the error of the last attempt."""
        self.member_name = settings.client_id
        """The client ID that is used in groups."""
        self._used: set[str] = set()
        """Topics that were asked for by name. The client refreshes them every `metadata_max_age`."""
        self._renewal: LoopTimer | None = None

    # Connections.

    def connection(self, address: Address, purpose: str = "main", member: bool = False) -> Connection:
        """Return the connection to `address` for one purpose (`purpose`), creating it if necessary.

        Each purpose has its own connection, so that a long-poll fetch does not delay a produce request. A group
        `member`'s connection uses `member_name` as its client ID.
        """
        if self.closed:
            raise ClientClosed()
        found = self._connections.get((address, purpose))
        if found is None or found.closed is not None:
            settings = replace(self.settings, client_id=self.member_name) if member else self.settings
            found = Connection(
                self.loop,
                self._network,
                address,
                settings,
                self._on_late_response,
                lambda: self.met,
                self._sasl_versions,
                self.accepts_older_nodes,
            )
            self._connections[address, purpose] = found
            found.ready.then(partial(self._on_connect_result, found))
        return found

    def connections(self, purpose: str) -> list[Connection]:
        """The existing connections for one purpose."""
        return [each for key, each in self._connections.items() if key[1] == purpose]

    def name_process(self, host: str, process: int) -> None:
        """Add the host and process ID to the client ID of group members, unless the program has chosen an ID.

        Other requests keep the plain ID, because quotas apply to it.
        """
        if self.settings.client_id == Settings().client_id:
            self.member_name = f"{self.settings.client_id}@{host}:{process}"

    def drop(self, purposes: Iterable[str]) -> None:
        """Close the connections of purposes that are no longer used."""
        unused = set(purposes)
        for key in [key for key in self._connections if key[1] in unused]:
            self._connections.pop(key).close()

    def _on_connect_result(self, connection: Connection, ready: Promise[None]) -> None:
        address, error = connection.address, ready.error
        self._sasl_versions = connection.sasl_versions if error is None else None
        if isinstance(error, ClientError):
            self._refused[address] = (self.loop.now + self.settings.retry_max, error)
        else:
            self._refused.pop(address, None)
            self.met = True
        self._suspected.pop(address, None)

    def hangs(self, address: Address) -> bool:
        """Whether the node accepts connections but does not respond."""
        return self._suspected.get(address, False)

    def _on_late_response(self, connection: Connection) -> None:
        """Handle an overdue response.
        A new connection tests whether the node hangs: one that is merely busy would respond there."""
        address = connection.address
        if not connection.ready.done:
            self._disconnect_hung(address)
        elif address not in self._suspected:
            self._suspected[address] = False
            pulse = self.connection(address, PULSE)
            pulse.ready.then(lambda _made: pulse.close())
            self.loop.background(self._ask_others(address))

    async def _ask_others(self, address: Address) -> None:
        """Refresh metadata while it is not known whether a node hangs: its partitions may already have new leaders."""
        while self._suspected.get(address) is False and not self.closed:
            with suppress(ClientError):
                await self.refresh(self._used)
            await self.loop.sleep(self.settings.stall_timeout / 4)

    def _disconnect_hung(self, address: Address) -> None:
        """Close a hung node's connections, so that callers try other nodes.
        Connections that received data recently stay open."""
        self._suspected[address] = True
        silent_since = self.loop.now - self.settings.stall_timeout
        for (each_address, _purpose), each in list(self._connections.items()):
            if each_address == address and each.ready.done and each.heard_at <= silent_since:
                each.close(NodeSilent(f"{address} has stopped responding"))
        for call in self.on_metadata:
            call()

    def node(self, node_id: int, purpose: str = "main") -> Connection:
        """The connection to a node for one purpose. :raises NoNodeAvailable: no such node is known."""
        address = self.metadata.nodes.get(node_id)
        if address is None:
            raise NoNodeAvailable(f"node {node_id} is down, or is not in the cluster")
        return self.connection(address, purpose)

    def addresses(self, first: int = -1) -> list[Address]:
        """All known addresses, best first: connected nodes, then those without a recent failure, then the rest;
        each in random order.

        :param first: the id of a node that comes before all others, if it is known.
        """
        known = list(dict.fromkeys([*self.metadata.nodes.values(), *self.seeds]))
        preferred = self.metadata.nodes.get(first)

        def rank(address: Address) -> tuple[int, float]:
            live = self._connections.get((address, "main"))
            usable = live is not None and live.usable and address not in self._suspected
            avoided = address in self._suspected or self._refused.get(address, (0.0, None))[0] > self.loop.now
            if address == preferred and (usable or not avoided):
                return -1, 0.0
            if usable:
                return 0, self.environment.random()
            return (2 if avoided else 1), self.environment.random()

        return sorted(known, key=rank)

    async def any_node[RequestT: Body, ResponseT: Body](
        self,
        api_key: ApiKey[RequestT, ResponseT],
        body: RequestT,
        deadline: float,
        highest: int | None = None,
        useful: Callable[[ResponseT], bool] = lambda _body: True,
        causes: dict[Address, ClientError] | None = None,
    ) -> NodeResponse[ResponseT]:
        """Try one address after another until one returns a useful response.
        `causes` collects the errors of the others.

        :raises NoNodeAvailable: no address did; the message lists the reasons.
        :raises ClientError: all failed for the same reason.
        """
        causes, has_controller_moved = {} if causes is None else causes, False
        for address in self.addresses(self.metadata.controller if api_key in CONTROLLED else -1):
            if self.loop.now >= deadline:
                break
            try:
                timeout = self.timeout(deadline)
                response = await self.connection(address).call(api_key, body, timeout, highest)
                if api_key in CONTROLLED and _not_controller(response.body):
                    has_controller_moved, causes[address] = (
                        True,
                        ControllerUnavailable(f"{address} is not the controller"),
                    )
                elif useful(response.body):
                    return response
                else:
                    causes[address] = await self._not_ready_error(address, timeout)
            except ClientError as error:
                if isinstance(error, CancelledByCaller | ClientClosed):
                    raise
                causes[address] = error
        if has_controller_moved:  # the next try begins with the new one
            with suppress(ClientError):
                await self.refresh([])
        raise self.unreachable_error(causes)

    async def _not_ready_error(self, address: Address, timeout: float) -> ClientError:
        """Ask a node why it has no cluster yet. It may be waiting for its peers at its first start."""
        body: bodies.DescribeClusterRequest = {
            "include_cluster_authorized_operations": False,
            "endpoint_type": 1,
            "include_fenced_brokers": False,
        }
        response: bodies.DescribeClusterResponse = {}
        with suppress(ClientError):
            response = (await self.connection(address).call(DESCRIBE_CLUSTER, body, timeout)).body
        text = response.get("error_message") or f"{address} has not caught up with its cluster yet"
        error = ControllerUnavailable(text)
        error.is_quorum_lost = response.get("is_quorum_lost", False)
        return error

    def unreachable_error(self, causes: dict[Address, ClientError]) -> ClientError:
        """The error to raise if no node returned a useful response: their common error, or one that lists them all."""
        # All nodes have the same users, and a client that repeats a wrong password is locked out for a while.
        for error in causes.values():
            if isinstance(error, AuthenticationFailed):
                return error
        waiting = [causes[address] for address in sorted(causes) if isinstance(causes[address], ControllerUnavailable)]
        if waiting and all(isinstance(error, ControllerUnavailable | ConnectError) for error in causes.values()):
            return waiting[0]  # it names the nodes that it waits for, which are probably the unreachable ones
        kinds = {type(error) for error in causes.values()}
        if len(kinds) == 1:
            (kind,) = kinds
            return kind(_merge_error_texts(causes)) if issubclass(kind, ConnectError) else next(iter(causes.values()))
        return no_node_available(list(causes.values()))

    def timeout(self, deadline: float) -> float:
        """The timeout of one request in a call with `deadline`."""
        return max(0.001, min(self.settings.request_timeout, deadline - self.loop.now))

    async def retried[T](self, what: str, attempt: Callable[[], Awaitable[T]], deadline: float) -> T:
        """Repeat `attempt()` until it succeeds, fails permanently, or the deadline is over.
        `what` names it in the error.

        :raises TimedOut: no attempt succeeded in time; the last error is in the message and is the cause.
        """
        backoff = Backoff(self.settings, self.environment)
        began, first_contact_s = self.loop.now, self.settings.first_contact
        while True:
            try:
                return await attempt()
            except ClientError as failed:
                if not failed.retriable or isinstance(failed, PERMANENT):
                    raise
                pause = backoff.next()
                limit = deadline
                # The first try may fail because this process was paused.
                # A node that accepts connections gets more time: it may be busy.
                if not self.met and (backoff.failures > 1 or not first_contact_s):
                    limit = min(deadline, began + first_contact_s * (2 if isinstance(failed, TimedOut) else 1))
                if self.loop.now + pause >= limit:
                    if isinstance(failed, TimedOut | ConnectError) or backoff.failures == 1:
                        raise
                    raise TimedOut(
                        f"{what} did not succeed in time; last error: {error_without_remedy(failed)}"
                    ) from failed
                await self.loop.sleep(pause)

    # Metadata.

    def refresh(self, topics: Iterable[str] | None, create: bool = False) -> Promise[None]:
        """Ask for the metadata of topics (None: all). Calls for the same topics share one request."""
        names = None if topics is None else tuple(sorted({*topics}))
        running = self._refreshes.get(names)
        if running is None:
            task = self.loop.spawn(self._refresh(names, create))
            running = self._refreshes[names] = task
            task.then(lambda _task: self._refreshes.pop(names, None))
        return running

    async def _refresh(self, names: tuple[str, ...] | None, create: bool) -> None:
        body: bodies.MetadataRequest = {
            "topics": None if names is None else [{"name": name} for name in names],
            "allow_auto_topic_creation": create and all(map(self.may_create, names or ())),
        }
        response = await self.any_node(METADATA, body, self.loop.now + self.settings.request_timeout, useful=has_nodes)
        self.metadata.take(response.body)
        if names is None:
            listed = {row["name"] for row in response.body["topics"]}
            for name in [name for name in self.metadata.topics if name not in listed]:
                del self.metadata.topics[name]
        else:
            self._used.update(names)
        self._prune()
        self._renew_later()
        for call in self.on_metadata:
            call()

    def _renew_later(self) -> None:
        if self._renewal is None and self._used:
            self._renewal = self.loop.at(self.loop.now + self.settings.metadata_max_age, self._renew)

    def _renew(self) -> None:
        """Refresh the used topics, to learn of new partitions. After a failure, the next renewal tries again."""
        self._renewal = None
        if not self.closed:
            self._used = {name for name in self._used if self.metadata.partitions(name)}
            self.refresh(self._used).then(lambda _done: self._renew_later())

    def _prune(self) -> None:
        """Close connections to addresses that no node has any more, once no request waits there."""
        known = {*self.metadata.nodes.values(), *self.seeds}
        for key, connection in list(self._connections.items()):
            if key[0] not in known and not connection.in_flight:
                self._connections.pop(key).close()

    def refusal(self, code: int, what: str, operation: str, resource: str, name: str) -> ClientError:
        """The exception for an error code in a response.
        For an authorization failure, it names the missing permission."""
        user = self.settings.user
        is_denied = user and code in AUTHORIZATION_ERRORS
        if resource == "TOPIC":
            name = target_of(name) or name  # a schedule topic has the ACLs of its target
        return from_kafka(code, self.explain_denial(user, operation, resource, name) if is_denied else what)

    async def missing_topics(self, names: list[str], deadline: float) -> list[str]:
        """Return the topics among `names` that do not exist now. No topic is created."""

        async def ask() -> list[str]:
            await self.refresh(names)
            known = self.metadata.topics
            return [name for name in names if name not in known or known[name].error == UNKNOWN_TOPIC_OR_PARTITION]

        return await self.retried("finding topics", ask, deadline)

    async def topic(self, name: str, deadline: float, create: bool = False, partition: int = 0) -> KnownTopic:
        """Wait until a topic exists, and return it.
        :raises NoSuchTopic: it does not appear within `topic_wait`, and is not created automatically.

        If this client does not know the `partition`, it refreshes the metadata once, in case the partition is new.
        """
        give_up_at = min(deadline, self.loop.now + self.settings.topic_wait)
        has_refreshed = False

        async def ask() -> KnownTopic:
            nonlocal has_refreshed
            known = self.metadata.topics.get(name)
            if (
                known is not None
                and not known.error
                and known.leaders
                and (has_refreshed or partition < len(known.leaders))
            ):
                return known
            await self.refresh([name], create)
            has_refreshed = True
            known = self.metadata.topics.get(name)
            if known is not None and not known.error and known.leaders:
                return known
            code = known.error if known is not None and known.error else UNKNOWN_TOPIC_OR_PARTITION
            where = f"topic {name!r} on {self.where()}"
            error = self.refusal(code, where, "WRITE" if create else "READ", "TOPIC", name)
            if code == UNKNOWN_TOPIC_OR_PARTITION and self.loop.now >= give_up_at:
                raise NotRetried(error)
            raise error

        async def attempt() -> KnownTopic:
            try:
                return await ask()
            except ClientError as failed:
                self.not_found[name] = failed
                raise

        try:
            return await self.retried(f"finding topic {name!r}", attempt, deadline)
        except NotRetried as final:
            raise final.error from None
        except TimedOut as timed_out:
            if isinstance(timed_out.__cause__, NoSuchTopic):  # more informative than the timeout
                raise timed_out.__cause__ from None
            raise
        finally:
            self.not_found.pop(name, None)

    def where(self) -> str:
        """The cluster's addresses, for messages."""
        return ", ".join(map(str, self.seeds[:3])) or "no address"

    async def leader(self, tp: TopicPartition, deadline: float) -> int:
        """Node id of a partition's leader. :raises NotLeader: it has no leader before the deadline."""

        async def ask() -> int:
            topic = await self.topic(tp.topic, deadline, partition=tp.partition)
            if tp.partition >= len(topic.leaders) or tp.partition < 0:
                raise NotRetried(
                    from_kafka(UNKNOWN_TOPIC_OR_PARTITION, f"{tp}: the topic has {len(topic.leaders)} partitions")
                )
            leader = self.metadata.leader(tp)
            if leader < 0:
                await self.refresh([tp.topic])
                leader = self.metadata.leader(tp)
            if leader < 0:
                raise from_kafka(LEADER_NOT_AVAILABLE, f"{tp} has no leader right now")
            return leader

        try:
            return await self.retried(f"finding the leader of {tp}", ask, deadline)
        except NotRetried as final:
            raise final.error from None

    async def leader_call[T](
        self, tp: TopicPartition, attempt: Callable[[Connection], Awaitable[T]], deadline: float
    ) -> T:
        """Call `attempt` with a connection to the partition's leader, with retries.
        After a failure the leader is looked up again."""

        async def call_leader() -> T:
            leader = await self.leader(tp, deadline)
            try:
                return await attempt(self.node(leader))
            except ClientError as error:
                if error.retriable:
                    self.metadata.lost(tp)
                raise

        return await self.retried(f"sending a request to the leader of {tp}", call_leader, deadline)

    def close(self) -> None:
        """Close every connection; requests that wait fail with `ClientClosed`."""
        self.closed = True
        for connection in self._connections.values():
            connection.close(ClientClosed())
        self._connections.clear()


def error_without_remedy(error: ClientError) -> str:
    """An error without its remedy, to be quoted in another error that has its own."""
    return f"{type(error).__name__}: {(error.text or error.what).removesuffix('.')}"


def _not_controller(body: Mapping[str, Any]) -> bool:
    """Whether the response says that the request must go to another node."""
    return any(row.get("error_code") == NOT_CONTROLLER for row in (body, *result_rows(body)))


def _merge_error_texts(causes: dict[Address, ClientError]) -> str:
    """Combine the errors of several addresses into one message, merging them if they failed in the same way."""
    named = [str(address) for address in sorted(causes)]
    forms = {error.text.replace(str(address), "{}") for address, error in causes.items()}
    if len(forms) > 1 or "{}" not in (form := next(iter(forms))):
        return "; ".join(dict.fromkeys(error.text for error in causes.values()))
    more = [f"{len(named) - MAX_NAMED_ADDRESSES} more"] if len(named) > MAX_NAMED_ADDRESSES else []
    *others, last = [*named[:MAX_NAMED_ADDRESSES], *more]
    return form.replace("{}", f"{', '.join(others)} and {last}" if others else last)


class NotRetried(Exception):
    """Carries an error out of `Cluster.retried`, which would otherwise try again."""

    def __init__(self, error: ClientError) -> None:
        super().__init__(str(error))
        self.error = error


# The client's metadata cache: nodes, topics and leaders.


def has_nodes(body: bodies.MetadataResponse) -> bool:
    """Whether the response lists any nodes. A node that has just started lists none until it knows its cluster."""
    return bool(body["brokers"])


class KnownTopic:
    """The cached metadata of one topic. The lists have an item for each partition."""

    __slots__ = ("error", "id", "internal", "isr", "leaders", "name", "replicas", "terms")

    def __init__(self, row: bodies.MetadataResponseTopics) -> None:
        self.name = row["name"] or ""
        self.id: bytes = row.get("topic_id", b"")
        self.internal: bool = row.get("is_internal", False) or row.get("holds_schedules", False)
        self.error: int = row["error_code"]
        rows = sorted(row["partitions"], key=lambda part: part["partition_index"])
        self.leaders: list[int] = [part["leader_id"] for part in rows]
        """Node id of each partition's leader; -1 if it has none."""
        self.terms: list[int] = [part.get("leader_epoch", -1) for part in rows]
        self.replicas: list[list[int]] = [part["replica_nodes"] for part in rows]
        self.isr: list[list[int]] = [part["isr_nodes"] for part in rows]

    def keep_newer(self, old: KnownTopic) -> None:
        """Keep leaders of `old` that have a higher term: a node that lags may report an older leader than
        we know (KIP-320).

        Before Kafka 2.8 topics have no ids. There a lower term may also mean that the topic was deleted and made again.
        So without an ID, a newer term is kept only while its leader is known.
        """
        if old.id == self.id:
            same = any(self.id)
            for index, term in enumerate(old.terms[: len(self.terms)]):
                if term > self.terms[index] and (same or old.leaders[index] >= 0):
                    self.leaders[index], self.terms[index] = old.leaders[index], term


class Metadata:
    """The merged Metadata responses."""

    def __init__(self) -> None:
        self.nodes: dict[int, Address] = {}
        self.topics: dict[str, KnownTopic] = {}
        self.controller = -1
        self.cluster_id: str | None = None

    def take(self, body: bodies.MetadataResponse) -> None:
        """Merge a Metadata response."""
        self.nodes = {row["node_id"]: Address(row["host"], row["port"]) for row in body["brokers"]}
        self.controller = body.get("controller_id", -1)
        self.cluster_id = body.get("cluster_id")
        for row in body["topics"]:
            if row["name"] is None:
                continue
            topic = KnownTopic(row)
            old = self.topics.get(topic.name)
            if old is not None and not old.error:
                topic.keep_newer(old)
            self.topics[topic.name] = topic

    def partitions(self, topic: str) -> int:
        """How many partitions the topic has; 0 if that is not known."""
        known = self.topics.get(topic)
        return len(known.leaders) if known is not None and not known.error else 0

    def topic_id(self, topic: str) -> bytes:
        """The topic's ID; empty if it is not known, or the brokers have none."""
        known = self.topics.get(topic)
        return known.id if known is not None and any(known.id) else b""

    def leader(self, tp: TopicPartition) -> int:
        """Node id of the leader; -1 if it is not known or there is none."""
        known = self.topics.get(tp.topic)
        if known is None or tp.partition >= len(known.leaders):
            return -1
        leader = known.leaders[tp.partition]
        return leader if leader in self.nodes else -1

    def term(self, tp: TopicPartition) -> int:
        """The leader's term; -1 if it is not known."""
        known = self.topics.get(tp.topic)
        return known.terms[tp.partition] if known is not None and tp.partition < len(known.terms) else -1

    def hint(self, tp: TopicPartition, row: RowWithLeader) -> bool:
        """Learn the new leader from a refusal that names it (KIP-951). Return whether it was new."""
        named = row.get("current_leader") or {}
        known = self.topics.get(tp.topic)
        leader, term = named.get("leader_id", -1), named.get("leader_epoch", -1)
        if known is None or leader not in self.nodes or tp.partition >= len(known.leaders):
            return False
        if term <= known.terms[tp.partition]:
            return False
        known.leaders[tp.partition], known.terms[tp.partition] = leader, term
        return True

    def lost(self, tp: TopicPartition) -> None:
        """Forget a partition's leader, which did not respond or no longer leads. The next refresh finds the new one."""
        known = self.topics.get(tp.topic)
        if known is not None and tp.partition < len(known.leaders):
            known.leaders[tp.partition] = -1


# Pauses between retries: doubled each time, with jitter, so that clients that failed together do not retry together.

MAX_DOUBLINGS = 16
"""Keeps the power small; no sensible settings need more doublings."""


def pause(settings: Settings, environment: Environment, failures: int) -> float:
    """Seconds to wait after a failure that follows `failures` others in a row:
    between half of the doubled pause and all of it."""
    doubled = settings.retry_first * 2 ** min(failures, MAX_DOUBLINGS)
    return min(settings.retry_max, doubled) * (0.5 + environment.random() / 2)


class Backoff:
    """Counts failures in a row."""

    __slots__ = ("_environment", "_settings", "failures")

    def __init__(self, settings: Settings, environment: Environment) -> None:
        self._settings = settings
        self._environment = environment
        self.failures = 0

    def reset(self) -> None:
        """Begin again with the first pause: a try has succeeded."""
        self.failures = 0

    def next(self) -> float:
        """Seconds to wait after one more failure."""
        self.failures += 1
        return pause(self._settings, self._environment, self.failures - 1)
