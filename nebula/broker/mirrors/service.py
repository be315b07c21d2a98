"""One node's mirrors: starts and stops their loops, executes operators' commands, and reports status, metrics and health problems."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from twisted.internet.defer import Deferred, DeferredList

from nebula.broker.control.change_refusals import result_or_raise
from nebula.broker.control.controller import OLDER_NODES
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.host import ServiceHost
from nebula.broker.mirrors.types import MirroredPartitionStatus, MirrorRefused, MirrorStatus, SynchronizationStatus
from nebula.broker.monitoring.types import HealthProblem
from nebula.broker.network.peer_calls import PeerCalls
from nebula.broker.process.clock import DatedClock, within
from nebula.broker.process.counters import Sample
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica import Replica
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.groups import Committed
from nebula.cluster.mirrors import MIRROR, MirrorLosses, PromoteMirror, SetMirror, mirrored_topics, origin
from nebula.cluster.topics import Topic
from nebula.errors.words import counted, span
from nebula.levels import FIFTH
from nebula.model import GroupID, NebulaError, NodeName, NotLeading, TopicPartition

if TYPE_CHECKING:
    from nebula.broker.mirrors.fetcher import MirrorFetcher
    from nebula.broker.mirrors.sources import MirrorSource, SourceClient, SourcesFile
    from nebula.broker.mirrors.synchronizer import MirrorSynchronizer

MIRROR_ORDERS = {"mirror-create": "Create mirror", "mirror-promote": "Promote mirror", "mirror-delete": "Delete mirror"}
"""The orders of `nebula mirror`, and their names in the audit log."""
MAX_PATTERN_LENGTH = 4000
PROBE_S, STATUS_S = 7.0, 3.0
"""The timeouts of a node's first contact with a source, and of its status."""
FAILING_S, LAGGING_S = 30.0, 300.0
"""The seconds after which an error, and lag without an error, count as health problems."""
LOSS_SHOWN_MS = 86_400_000
"""How long expired records and missed tombstones are a health problem. The status shows them until the promotion."""


class RunningMirror(NamedTuple):
    client: SourceClient
    fetcher: MirrorFetcher
    synchronizer: MirrorSynchronizer


class Mirrors:
    """The mirrors of one node. `tick` must be called about once a second."""

    def __init__(self, host: ServiceHost, calls: PeerCalls, clock: DatedClock) -> None:
        """:raises StartRefused: the sources file cannot be used."""
        self._host = host
        self._cluster = host.cluster
        self._calls = calls
        self._clock = clock
        self._me = host.cluster.me.node
        self._running: dict[str, RunningMirror] = {}
        self._closing: set[Deferred[None]] = set()
        self._stopped = False
        self._skipped: Counter[tuple[str, str]] = Counter()
        self._file: SourcesFile | None = None
        if host.settings.sources_file:
            from nebula.broker.mirrors.sources import SourcesFile

            self._file = SourcesFile(host.settings.sources_file)
        calls.serve("mirror_probe", lambda name: Deferred.fromCoroutine(self._probe(name)), str)
        calls.serve("mirror_status", self._status_here, None)
        calls.serve(
            "mirror_promote", lambda name, wanted: self._of(name).synchronizer.request_promotion(wanted), (str, bool)
        )
        calls.serve("mirror_check", lambda *params: Deferred.fromCoroutine(self._check(*params)), (str, int))
        commit_form = (str, [(str, int, int, str, bool)])
        calls.serve("mirror_commit", lambda *params: Deferred.fromCoroutine(self._commit(*params)), commit_form)

    # ── starting and stopping ───────────────────────────────────────────────────────────────────────────────────────

    def tick(self) -> None:
        """Run the active mirrors whose sources this node knows. A mirror whose source has changed in the file starts over."""
        if self._file is None or self._stopped:
            return
        self._file.tick()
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

        host = self._host
        client = SourceClient(host.reactor, source)
        return RunningMirror(
            client,
            MirrorFetcher(
                name, client, self._cluster, self._clock, host.turns, partial(self._led, name), count_skipped
            ),
            MirrorSynchronizer(
                name, client, self._cluster, self._clock, host.topics, self, lambda: host.authorizer.enabled
            ),
        )

    def _close(self, client: SourceClient) -> None:
        closing = client.close()
        self._closing.add(closing)
        closing.addBoth(lambda _outcome: self._closing.discard(closing))

    async def stop(self) -> None:
        self._stopped = True
        while self._running:
            self._close(self._running.popitem()[1].client)
        await DeferredList(list(self._closing))

    def _led(self, name: str) -> Iterator[tuple[Replica, Topic]]:
        """The partitions of a mirror that this node leads."""
        replicas = self._host.replicas
        topics = self._cluster.state.topics
        for group, place in replicas.leading.items():
            topic = topics.topics.get(place.topic) if group in topics.by_group else None
            if topic is not None and MIRROR in topic.own and origin(topic.own)[0] == name and group in replicas.groups:
                yield replicas.groups[group], topic

    def _of(self, name: str) -> RunningMirror:
        """:raises MirrorRefused: the mirror does not run on this node."""
        self.tick()
        if name not in self._running:
            raise MirrorRefused(self._why_not_running(name))
        return self._running[name]

    def _why_not_running(self, name: str) -> str:
        if self._file is None:
            return f"{self._me} has no sources file. Start every node with --sources-file"
        if name not in self._file.sources:
            known = ", ".join(self._file.sources) or "none"
            return f"the sources file of {self._me} has no source {name!r}. It has: {known}"
        return f"the mirror has not started on {self._me} yet"

    # ── operators' commands ─────────────────────────────────────────────────────────────────────────────────────────

    async def order(self, order: str, value: str, caller: Caller) -> None:
        """Execute one of `MIRROR_ORDERS`, whose value is a JSON object. The caller has ALTER on the cluster.

        :raises NebulaError: the order is refused.
        """
        try:
            fields = json.loads(value)
            name = str(fields["name"])
        except (ValueError, KeyError, TypeError):
            raise MirrorRefused("The value of this operation must be a JSON object with the mirror's name.") from None
        if not self._cluster.finalized(FIFTH):
            result_or_raise(OLDER_NODES)
        if order == "mirror-create":
            await self._create(
                name, str(fields.get("topics", ".*")), str(fields.get("groups", ".*")), bool(fields.get("access"))
            )
        elif order == "mirror-delete" or fields.get("now") or name not in self._cluster.state.mirrors.active:
            result_or_raise(await self._cluster.submit(PromoteMirror(name, delete=order == "mirror-delete")))
        else:
            with suppress(NebulaError):  # the command repeats its request, and the status says what is wrong
                await self.ask_leader(CONTROLLER, "mirror_promote", [name, not fields.get("withdraw")])
            if fields.get("again") or fields.get("withdraw"):
                return
        self._host.audit.changed(caller, MIRROR_ORDERS[order], [name], "")
        self.tick()

    async def _create(self, name: str, topics: str, groups: str, access: bool) -> None:
        for option, pattern in (("--topics", topics), ("--groups", groups)):
            try:
                if len(pattern) > MAX_PATTERN_LENGTH:
                    raise re.error(f"it has more than {MAX_PATTERN_LENGTH} characters")
                re.compile(pattern)
            except (re.error, RecursionError, OverflowError) as bad:
                raise MirrorRefused(
                    f"{option} {pattern[:80]!r} is not a regular expression: {bad}. For all names, use '.*'"
                ) from None
        nodes = sorted(self._cluster.up())
        probes = [within(self._clock, PROBE_S, self._ask(node, "mirror_probe", name)) for node in nodes]
        cluster_ids = set()
        for node, (succeeded, outcome) in zip(nodes, await DeferredList(probes, consumeErrors=True), strict=True):
            if not succeeded:
                raise MirrorRefused(
                    str(outcome.value) if outcome.check(NebulaError) else f"{node} got no response from {name} in time"
                )
            cluster_ids.add(outcome)
        cluster_id, *others = cluster_ids
        if others:
            raise MirrorRefused(f"The nodes reach different clusters as {name!r}. Give them the same sources file.")
        if cluster_id == self._host.identity.cluster:
            raise MirrorRefused(f"The source {name!r} is this cluster. Correct its brokers in the sources file.")
        before = self._cluster.state.mirrors.active.get(name)
        if before is not None and before.cluster_id != cluster_id:
            raise MirrorRefused(
                f"The mirror {name!r} follows another cluster. Delete it, or give the new source another name."
            )
        created_ms = self._clock.wall_ms() if before is None else before.created_ms
        result_or_raise(await self._cluster.submit(SetMirror(name, cluster_id, topics, groups, access, created_ms)))

    # ── calls between nodes ─────────────────────────────────────────────────────────────────────────────────────────

    def _ask(self, node: NodeName, call: str, params: Any) -> Deferred[Any]:
        return self._calls.answer(call, params) if node == self._me else self._host.peers.call(node, call, params)

    def ask_leader(self, group: GroupID, call: str, params: Any) -> Awaitable[Any]:
        """Call the node that leads a Raft group. :raises NotLeading: there is none."""
        node = self._cluster.live_leader(group)[0]
        if node is None:
            raise NotLeading("an election is in progress in this cluster")
        return self._ask(node, call, params)

    async def _probe(self, name: str) -> str:
        """Contact a source, and return its cluster id. :raises MirrorRefused: this node cannot."""
        if self._file is not None:
            self._file.tick()
        if self._file is None or name not in self._file.sources:
            raise MirrorRefused(self._why_not_running(name))
        from nebula.broker.mirrors.sources import SourceClient, describe_error

        client = SourceClient(self._host.reactor, self._file.sources[name])
        try:
            await client.refresh([])
        except NebulaError as error:
            raise MirrorRefused(f"{self._me} cannot use the source {name!r}: {describe_error(error)}") from None
        finally:
            self._close(client)
        return client.cluster.metadata.cluster_id or ""

    async def _check(self, name: str, group: GroupID) -> str:
        """Why the source does not continue a partition that this node leads; empty if it does."""
        client = self._of(name).client
        from nebula.broker.mirrors.partition_copy import Diverged, check_adoptable

        replica = self._host.replicas.groups.get(group)
        topic = self._cluster.topic(replica.place.topic) if replica is not None and replica.place is not None else None
        if replica is None or topic is None or not replica.serving:
            raise NotLeading("an election is in progress in this cluster")
        try:
            await check_adoptable(client, replica, topic)
        except Diverged as diverged:
            return f"{replica.name}: {diverged}"
        return ""

    async def _commit(self, name: str, rows: list[tuple[str, int, int, str, bool]]) -> bool:
        """Set the offsets of a group that this node coordinates. Return False if it has members.

        A row has topic, partition, offset, metadata, and whether the offset has just changed at the source. Consumers may move here before
        the promotion. So a group that has had members here goes back only for such a change, or from an offset that was committed before
        the mirror was created.
        """
        shard = self._host.groups.shard(name, nameless=True)
        group = shard.any_group(name)
        if group.members or not group.commits:
            return False
        offsets = {}
        for topic_name, number, offset, metadata, has_changed in rows:
            topic = self._cluster.topic(topic_name)
            mirror = self._cluster.state.mirrors.definitions.get(origin(topic.own)[0]) if topic is not None else None
            if topic is None or mirror is None:
                continue
            old = group.offsets.get((topic_name, number))
            if old is not None and self._cluster.is_current_topic(topic_name, old):
                has_moved_here = group.protocol_type and old.time_ms >= mirror.created_ms
                is_copied = (old.offset, old.metadata) == (offset, metadata)
                if is_copied or (offset < old.offset and has_moved_here and not has_changed):
                    continue
            offsets[topic_name, number] = Committed(
                offset, -1, metadata, self._clock.wall_ms(), bytes.fromhex(topic.topic_id)
            )
        if offsets:
            await shard.commit(group, offsets)
        else:
            shard.tidy(group)
        return True

    # ── status ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _row(self, place: TopicPartition, group: GroupID, reason: str) -> MirroredPartitionStatus:
        """The status of a partition that no node copies."""
        losses = self._cluster.state.mirrors.losses.get(group) or MirrorLosses()
        return {
            "topic": place.topic,
            "partition": place.partition,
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
        for replica, _topic in self._led(name):
            assert replica.place is not None
            row = self._row(replica.place, replica.group, self._why_not_running(name))
            row["node"] = self._me
            row["end"] = end = replica.high_watermark
            fetched = running.fetcher.partitions.get(replica.group) if running is not None else None
            if fetched is not None and fetched.copy.is_current:
                row["state"], row["reason"] = fetched.state
                row["source_end"] = source_end = fetched.copy.source_end
                row["lag_records"] = None if source_end is None else max(0, source_end - end)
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
                "synchronization": self._synchronization(name),
            }
            for name in self._cluster.state.mirrors.active
        }

    async def status(self) -> list[MirrorStatus]:
        """The status of all mirrors, gathered from the nodes that respond."""
        registry = self._cluster.state.mirrors
        asked = [
            within(self._clock, STATUS_S, self._ask(node, "mirror_status", None))
            for node in self._cluster.up()
            if registry.active
        ]
        reports = [report for succeeded, report in await DeferredList(asked, consumeErrors=True) if succeeded]
        mirrors = sorted(self._cluster.state.mirrors.definitions.items())
        return [
            self._merged(mirror, [report[name] for report in reports if name in report]) for name, mirror in mirrors
        ]

    async def report(self, caller: Caller) -> dict[str, list[MirrorStatus]]:
        """The status for a client. :raises CallRefused: it lacks DESCRIBE on the cluster."""
        self._host.authorizer.require(caller, Operation.DESCRIBE, Resource.CLUSTER, CLUSTER_NAME)
        return {"mirrors": await self.status()}

    async def partitions(self, name: str) -> list[MirroredPartitionStatus]:
        """The status of one mirror's partitions."""
        return [row for mirror in await self.status() if mirror["name"] == name for row in mirror["partitions"]]

    def _merged(self, mirror: SetMirror, reports: list[dict[str, Any]]) -> MirrorStatus:
        state = self._cluster.state
        is_active = mirror.name in state.mirrors.active
        reported = {(row["topic"], row["partition"]): row for report in reports for row in report["partitions"]}
        rows: list[MirroredPartitionStatus] = [
            reported.get((topic.name, number))
            or self._row(TopicPartition(topic.name, number), placement.group, "it has no leader here")
            for topic in mirrored_topics(state.topics, mirror.name)
            for number, placement in enumerate(topic.partitions)
        ]
        unknown = _not_synchronized("the controller does not respond" if is_active else "")
        synchronization: SynchronizationStatus = next(
            (each["synchronization"] for each in reports if is_active and each["synchronization"]), unknown
        )
        return {
            "name": mirror.name,
            "state": "active" if is_active else "promoted",
            "topics": mirror.topics,
            "groups": mirror.groups,
            "access": mirror.access,
            "lag_records": sum(row["lag_records"] or 0 for row in rows),
            "lag_seconds": max((row["lag_seconds"] or 0.0 for row in rows), default=0.0),
            "skipped_records": sum(row["skipped_records"] for row in rows),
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
                yield "nebula_mirror_lag_records", (name, topic), sum(row["lag_records"] or 0 for row in rows)
                yield "nebula_mirror_lag_seconds", (name, topic), max(row["lag_seconds"] or 0.0 for row in rows)
                yield "nebula_mirror_skipped_records", (name, topic), self._skipped[name, topic]

    def problems(self) -> Iterator[HealthProblem]:
        """The health problems of the mirrors as a whole, and of the partitions that this node leads."""
        for name in self._cluster.state.mirrors.active:
            problem = partial(_problem, name)
            inspect = f"See `nebula mirror status {name}`."
            running = self._running.get(name)
            if running is None:
                if self._file is None or name not in self._file.sources:
                    yield problem(name, self._why_not_running(name), "A changed sources file needs no restart.")
                continue
            synchronizer = running.synchronizer
            if synchronizer.error and self._clock.seconds() - synchronizer.succeeded_at >= FAILING_S:
                yield problem(name, f"topics and groups are not being copied: {synchronizer.error}", inspect)
            for topic, why in synchronizer.left_out.items():
                yield problem(topic, f"topic {topic} is not mirrored: {why}", inspect)
            for replica, row in self._rows_here(name):
                yield from self._partition_problems(replica, row, problem, inspect)

    def _partition_problems(
        self,
        replica: Replica,
        row: MirroredPartitionStatus,
        problem: Callable[[str, str, str], HealthProblem],
        inspect: str,
    ) -> Iterator[HealthProblem]:
        place = replica.name
        lag = row["lag_seconds"] or 0.0
        copy_again = f"To copy the topic again, back it up if you need its records, and run `nebula topic delete {row['topic']} --yes`."
        if row["state"] == "stopped":
            yield problem(place, f"{place} is stopped and keeps its records: {row['reason']}", copy_again)
        elif lag >= (FAILING_S if row["reason"] else LAGGING_S):
            yield problem(
                place, f"{place} has been behind for {span(lag)}{': ' if row['reason'] else ''}{row['reason']}", inspect
            )
        losses = self._cluster.state.mirrors.losses.get(replica.group)
        if losses is None or self._clock.wall_ms() - losses.time_ms > LOSS_SHOWN_MS:
            return
        if losses.skipped:
            text = f"{counted(losses.skipped, 'offset')} of {place} expired at the source before the mirror had them"
            yield problem(place, text, "Raise the topic's retention at the source.")
        if losses.tombstones:
            yield problem(
                place,
                f"{place} was behind for longer than delete.retention.ms, so it may keep deleted keys",
                copy_again,
            )


def _not_synchronized(error: str) -> SynchronizationStatus:
    return {"contact_seconds": None, "error": error, "notes": [], "obstacles": [error] if error else []}


def _problem(mirror: str, about: str, text: str, todo: str) -> HealthProblem:
    return {
        "kind": "mirror",
        "about": about,
        "status": "warn",
        "text": f"Mirror {mirror}: {text.rstrip('.')}.",
        "todo": todo,
    }
