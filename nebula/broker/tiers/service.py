"""Tiered storage on one node: it gives each tiered partition that the node leads a `TieredPartition`, and does the work for all of them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any, TypedDict

from twisted.internet.defer import Deferred, DeferredSemaphore, gatherResults
from twisted.logger import Logger

from nebula.broker.control.identity import Identity
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.counters import Sample
from nebula.broker.process.turns import Once, Turns
from nebula.broker.replicas.environment import CONTROLLER, ServeCall
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.broker.replicas.replicas import Replicas
from nebula.broker.tiers.cache import ObjectCache
from nebula.broker.tiers.health import TierHealth
from nebula.broker.tiers.partition import (
    LATE_UPLOAD_S,
    MAX_DELETED,
    PartitionTierStatus,
    TierContext,
    TieredPartition,
)
from nebula.broker.tiers.store import THREADS, TierStore
from nebula.buckets import ObjectStore, StoreError
from nebula.cluster.commands import ForgetTier
from nebula.model import OFFSETS, GroupID, NebulaError, NodeName, Offset, Term, Voter
from nebula.records.tier_objects import cluster_prefix, partition_prefix

CHECKED_PER_TICK = 100
"""Partitions that are checked for due work each second. A check takes a leader's progress from the fast path."""
PROBE_S, FAILING_PROBE_S = 60.0, 2.0
"""Seconds between two listings of the cluster's folder, usually and while the store fails. They show whether the store works."""
MAX_ROWS = 100
"""Partitions in one call between nodes. Each may begin to delete files."""


class TierStatus(TypedDict):
    url: str
    """Empty if the node has no bucket."""
    partitions: list[PartitionTierStatus]
    """The tiered partitions that this node leads."""


class Tiers(ReplicaListener):
    """Without a bucket it only follows its leaders' local goals, and reports that the bucket is missing."""

    log = Logger()

    def __init__(
        self,
        store: TierStore | None,
        cache_bytes: int,
        identity: Identity,
        view: ClusterView,
        replicas: Replicas,
        links: Links,
        clock: DatedClock,
        clean: Callable[[Replica], object],
    ) -> None:
        """:param clean: deletes a replica's files before its local goal."""
        self._identity = identity
        self._view = view
        self._replicas = replicas
        self._links = links
        self._clock = clock
        self._clean = clean
        self._led: dict[GroupID, TieredPartition] = {}
        self.health = TierHealth(store, identity, view, replicas, links, self._led)
        self._context: TierContext | None = None
        if store is not None:
            cache = ObjectCache(store, cache_bytes, clock.seconds)
            uploads = DeferredSemaphore(THREADS)
            self._context = TierContext(
                store, cache, view, clock, Turns(clock), uploads, self.health.is_agreed, self._announce
            )
        self._to_announce: dict[Replica, None] = {}
        self._announce_soon = Once(partial(clock.callLater, 0.1), self._send_announcements)
        self._probed_at: float | None = -PROBE_S + clock.seconds()
        """When the last probe ended; None during a probe."""
        self._emptied: dict[str, float] = {}
        """Deleted topics whose folders this node has emptied, and when."""
        replicas.listen(self)

    def serve_peers(self, serve: ServeCall) -> None:
        serve("local_goals", self._on_local_goals, [(int, OFFSETS)])

    def stop(self) -> None:
        for partition in list(self._led.values()):
            self.closing(partition.replica)
        if self._context is not None:
            self._context.store.stop()

    def tick(self) -> None:
        """Called about once a second."""
        context = self._context
        if context is None:
            return
        context.cache.tick()
        if not self._view.state.tiered or not self._view.caught_up:
            return
        for group in sorted(self._replicas.leading.keys() - self._led.keys()):
            self._lead(self._replicas.groups[group])
        for group in list(islice(self._led, CHECKED_PER_TICK)):
            if group in self._led:
                self._led[group] = self._led.pop(group)
                self._led[group].tick()
        pause_s = PROBE_S if context.store.failure is None and not self._to_empty() else FAILING_PROBE_S
        if self._probed_at is not None and self._clock.seconds() >= self._probed_at + pause_s:
            self._probed_at = None
            Deferred.fromCoroutine(self._probe(context.store))

    # ── partitions ──────────────────────────────────────────────────────────────────────────────────────────────────

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        self.closing(replica)
        if replica.leads:
            self._lead(replica)

    def closing(self, replica: Replica) -> None:
        partition = self._led.pop(replica.group, None)
        if partition is not None:
            partition.close()

    def _lead(self, replica: Replica) -> None:
        state = self._view.state
        place = state.topics.by_group.get(replica.group)
        topic_id = state.topics.topics[place[0]].topic_id if place is not None else ""
        if self._context is not None and place is not None and topic_id in state.tiered:
            prefix = partition_prefix(self._identity.cluster, topic_id, place[1])
            replica.tier = self._led[replica.group] = TieredPartition(replica, topic_id, prefix, self._context)

    def _announce(self, replica: Replica) -> None:
        self._to_announce[replica] = None
        self._announce_soon()

    def _send_announcements(self) -> None:
        """Send local goals to the followers. Every round of retention repeats them, so a lost call needs no retry."""
        by_node: dict[NodeName, list[tuple[GroupID, Offset]]] = {}
        for replica in self._to_announce:
            for member in (*replica.members.voters, *replica.members.learners) if replica.leads else ():
                by_node.setdefault(member.node, []).append((replica.group, replica.local_goal))
        self._to_announce.clear()
        by_node.pop(self._view.me.node, None)
        for name, rows in by_node.items():
            Deferred.fromCoroutine(self._send_goals(name, rows)).addErrback(lambda failure: failure.trap(NebulaError))

    async def _send_goals(self, name: NodeName, rows: list[tuple[GroupID, Offset]]) -> None:
        for first in range(0, len(rows), MAX_ROWS):
            await self._links.call(name, "local_goals", rows[first : first + MAX_ROWS])

    def _on_local_goals(self, rows: Iterable[tuple[GroupID, Offset]]) -> None:
        for group, goal in rows:
            replica = self._replicas.groups.get(group)
            if replica is not None and group != CONTROLLER and not replica.leads:
                # After a lost majority, this replica may continue the log with other records from its commit on.
                replica.local_goal = max(replica.local_goal, min(goal, replica.high_watermark))
                self._clean(replica)

    # ── the cluster's folder ────────────────────────────────────────────────────────────────────────────────────────

    async def _probe(self, store: TierStore) -> None:
        prefix = cluster_prefix(self._identity.cluster)
        try:
            known = set(self._view.state.tiered)
            self.health.unknown = set(await store.request("list", lambda bucket: bucket.folders(prefix))) - known
            for topic_id in self._to_empty():
                await self._empty(store, topic_id)
        except (StoreError, NebulaError):
            pass  # the store has recorded its failure, and the next probe tries again
        except Exception:
            self.log.failure("The cluster's folder in tiered storage could not be checked.")
        self._probed_at = self._clock.seconds()

    def _to_empty(self) -> list[str]:
        """The deleted topics whose folders are to be emptied now. That is the controller's job."""
        state = self._view.state
        if not self._replicas.groups[CONTROLLER].serving or not self.health.is_agreed():
            return []
        since = self._clock.seconds() - LATE_UPLOAD_S
        deleted = state.tiered - state.topics.by_id.keys()
        return sorted(topic_id for topic_id in deleted if self._emptied.get(topic_id, since) <= since)

    async def _empty(self, store: TierStore, topic_id: str) -> None:
        """Delete a deleted topic's objects. The second time, which is for late uploads, the cluster also forgets the topic."""
        prefix = f"{cluster_prefix(self._identity.cluster)}/{topic_id}"
        for folder in await store.request("list", lambda bucket: bucket.folders(prefix)):
            paths = await store.request("list", partial(_paths, f"{prefix}/{folder}"))
            for first in range(0, len(paths), MAX_DELETED):
                await store.request("delete", partial(_delete, paths[first : first + MAX_DELETED]))
        if topic_id in self._emptied:
            await self._view.submit(ForgetTier(topic_id))
            del self._emptied[topic_id]
        else:
            self._emptied[topic_id] = self._clock.seconds()

    # ── for operators ───────────────────────────────────────────────────────────────────────────────────────────────

    def status(self, topic: str = "") -> TierStatus:
        """The bucket and the tiered partitions that this node leads: those of `topic`, or all."""
        led = (each for each in self._led.values() if each.replica.place and topic in ("", each.replica.place.topic))
        return {"url": self.health.url, "partitions": [partition.status() for partition in led]}

    async def check(self) -> list[str]:
        """Write, list, read and delete an object, list this node's partitions again, and return the problems."""
        if self._context is None:
            return [f"{self._view.me.node} has no tiered storage. Start it with --tier s3://BUCKET/PREFIX."]
        store = self._context.store
        folder = f"checks/{self._identity.cluster}/{self._view.me.node}"
        path, data = f"{folder}/{self._clock.wall_ms()}", b"nebula tier check"
        try:
            await store.request("put", lambda bucket: bucket.put(path, data))
            paths = await store.request("list", partial(_paths, folder))
            is_same = await store.request("get", lambda bucket: bucket.get(path) == data)
            await store.request("delete", partial(_delete, paths))
        except StoreError as error:
            return [f"{self._view.me.node} cannot use the object store: {error}"]
        if path not in paths or not is_same:
            return [f"{self.health.url} does not list and return an object as it was written. Use another store."]
        await gatherResults([partition.list_now() for partition in list(self._led.values())])
        failed = [f"{each.replica.name} could not be listed: {each.error}" for each in self._led.values() if each.error]
        return failed + [f"{problem.text} {problem.action}" for problem in self.health.problems()]

    def samples(self) -> Iterator[Sample]:
        if self._context is None:
            return
        totals: dict[str, list[Any]] = {}
        for partition in self._led.values():
            row = partition.status()
            pending, stored, overdue = totals.get(row["topic"], (0, 0, 0.0))
            overdue = max(overdue, partition.overdue_s)
            totals[row["topic"]] = [pending + row["pending_bytes"], stored + row["stored_bytes"], overdue]
        for topic, (pending, stored, overdue) in totals.items():
            yield "nebula_tier_pending_bytes", (topic,), pending
            yield "nebula_tier_stored_bytes", (topic,), stored
            yield "nebula_tier_pending_seconds", (topic,), round(overdue, 1)
        for labels, number in self._context.store.requests.items():
            yield "nebula_tier_requests", labels, number
        yield "nebula_tier_cache_bytes", (), self._context.cache.size
        yield "nebula_tier_waiting_reads", (), self._context.cache.waiting


def _paths(prefix: str, bucket: ObjectStore) -> list[str]:
    return [each.name for each in bucket.list(prefix)]


def _delete(paths: list[str], bucket: ObjectStore) -> None:
    bucket.delete(paths)
