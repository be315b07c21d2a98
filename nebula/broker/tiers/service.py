"""Tiered storage on one node: it gives each tiered partition that the node leads a `TieredPartition`,
and does the work for all of them."""

import json
import random
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from typing import Any, TypedDict

from twisted.internet.defer import Deferred, DeferredSemaphore, gatherResults
from twisted.logger import Logger

from nebula.broker.control.identity import Identity
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import HealthProblem, health_problem
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    ReportRequest,
    admin_order,
    admin_report,
)
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.counters import Sample
from nebula.broker.process.turns import Once, Turns
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.tiers.cache import ObjectCache
from nebula.broker.tiers.calls import announce_local_goals, check_tier_store
from nebula.broker.tiers.deleted_topics import DeletedTopicCleaner, list_paths
from nebula.broker.tiers.health import CHECK_STORE, TierHealth
from nebula.broker.tiers.id_object import StoreIdObject, TierRefused
from nebula.broker.tiers.lease import StoreLease
from nebula.broker.tiers.partition import (
    KeptRecords,
    PartitionTierStatus,
    TierContext,
    TieredPartition,
)
from nebula.broker.tiers.position_upload import GroupOffsetsSource, PositionUpload, ShareStatesSource
from nebula.broker.tiers.reading import MAX_PAUSE_S
from nebula.broker.tiers.schema_upload import SchemaUpload
from nebula.broker.tiers.store import THREADS, TierStore
from nebula.broker.tiers.switching_off import OtherLeaders
from nebula.buckets import StoreError
from nebula.errors.words import format_duration
from nebula.model import GroupID, NebulaError, NodeName, Offset, Term, TopicPartition, Voter
from nebula.records.tier_objects import cluster_prefix
from nebula.schemas.store import SCHEMAS_TOPIC

CHECKED_PER_TICK = 100
"""Partitions that are checked for due work each second. A check takes a leader's progress from the fast path."""
PROBE_S, FAILING_PROBE_S = 60.0, 2.0
"""Seconds between two probes, which read the ID object and list the cluster's folder:
usually, and when the store has just failed."""
TESTED_DOWNLOADS = 3
"""Partitions of a node whose oldest object `nebula tier check` downloads.
Lifecycle rules affect the oldest objects first."""
FOOTER_CHECK_S = 20.0
"""Seconds for which one check reads the footers of objects. The next check continues."""
MAX_LOGGED = 20
"""Problems that one probe writes to the log."""
MAX_ROWS = 100
"""Partitions in one call between nodes. Each may begin to delete files."""


class TierStatus(TypedDict):
    url: str
    """Empty if the node has no bucket."""
    partitions: list[PartitionTierStatus]
    """The tiered partitions that this node leads."""


class TierCheckReport(TierStatus):
    """The result of `Tiers.check_report`."""

    problems: list[str]
    missing: list[str]
    tiered: int
    unread: int


class PartitionTierReport(PartitionTierStatus):
    holes: list[tuple[Offset, Offset, str]]


class TopicTierReport(TypedDict):
    partitions: list[PartitionTierReport]


class KeptRecordsReport(TypedDict):
    rows: list[KeptRecords]
    listed: int
    tiered: int


class Tiers(NodeService, ReplicaListener):
    """The service for tiered storage. Without a bucket it only reports that the bucket is missing, and lets topics
    switch tiered storage off."""

    log = Logger()

    def __init__(
        self,
        *,
        store: TierStore | None,
        cache_bytes: int,
        identity: Identity,
        view: ClusterView,
        replicas: Replicas,
        links: Links,
        clock: DatedClock,
        rng: random.Random,
        clean: Callable[[Replica], object],
        full_in_s: Callable[[float], float | None],
        group_offsets: GroupOffsetsSource,
        share_states: ShareStatesSource,
    ) -> None:
        """:param clean: deletes a replica's files before its local goal.
        :param full_in_s: returns the seconds until the disk is full, at its fill rate since the given time.
        """
        self._full_in_s = full_in_s
        self._identity = identity
        self._view = view
        self._replicas = replicas
        self._links = links
        self._clock = clock
        self._clean = clean
        self._led: dict[GroupID, TieredPartition] = {}
        self._other_leaders = OtherLeaders(view)
        id_object = StoreIdObject(store, identity, view, replicas, links, rng) if store is not None else None
        lease = StoreLease(store, id_object, identity, links, clock) if store and id_object else None
        self.health = health = TierHealth(store, id_object, lease, identity, view, replicas, links, self._led)
        self._context: TierContext | None = None
        if store is not None and id_object is not None and lease is not None:
            cache = ObjectCache(store, cache_bytes, clock.seconds)
            uploads, turns = DeferredSemaphore(THREADS), Turns(clock)
            self._context = TierContext(
                store=store,
                id_object=id_object,
                cache=cache,
                view=view,
                clock=clock,
                turns=turns,
                uploads=uploads,
                may_change=health.may_change,
                may_delete=health.may_delete,
                announce=self._announce,
                clean=clean,
            )
            self._lease = lease
            self._schemas = SchemaUpload(identity, self._context)
            self._positions = PositionUpload(identity, self._context, group_offsets, share_states)
            self._cleaner = DeletedTopicCleaner(identity, replicas, self._context, lambda: self._is_controller)
        self._to_announce: dict[Replica, None] = {}
        self._announce_soon = Once(partial(clock.callLater, 0.1), self._send_announcements)
        self._probed_at: float | None = -PROBE_S + clock.seconds()
        """When the last probe ended; None during a probe."""
        self._failing_since: float | None = None
        """Since when the probes have failed, or have found another store."""
        self._was_wrong = False
        self._has_read_footers = False
        self._logged: set[str] = set()
        """The problems that the log has reported, and that continue."""
        self._logged_outage = False
        self._snapshots_at = -PROBE_S + clock.seconds()
        replicas.listen(self)

    def serve_peers(self) -> None:
        announce_local_goals.serve(self._links.peer_calls, self._on_local_goals)
        check_tier_store.serve(self._links.peer_calls, self._objection)

    async def _objection(self, store_id: str, url: str, needs_records: bool) -> str:
        if self._context is None:
            return f"{self._view.me.node} has no --tier"
        return await self._context.id_object.objection(store_id, url, needs_records)

    def stopService(self) -> None:
        super().stopService()
        for partition in list(self._led.values()):
            self.closing(partition.replica)
        if self._context is not None:
            self._context.store.stop()

    def tick(self) -> None:
        """Start the due work of the partitions led here, and the next probe. Called about once a second."""
        if self._view.caught_up:
            self._other_leaders.tick()
        context = self._context
        if context is None:
            return
        context.cache.tick()
        if not (self._view.state.tiered or self._led) or not self._view.caught_up:
            return
        for group in sorted(self._replicas.leading.keys() - self._led.keys()):
            self._start_leading(self._replicas.groups[group])
        for group in list(islice(self._led, CHECKED_PER_TICK)):
            if group in self._led:
                self._led[group] = partition = self._led.pop(group)
                if self._tiered_partition(partition.replica) is not None:
                    partition.tick()
                else:
                    self.closing(partition.replica)
                    self._start_leading(partition.replica)
        self._schemas.tick(self._replicas.by_name.get(TopicPartition(SCHEMAS_TOPIC, 0)))
        self._log_outage()
        if self._probed_at is not None and self._clock.seconds() >= self._probed_at + self._probe_pause_s(context):
            self._probed_at = None
            Deferred.fromCoroutine(self._probe(context))

    def _log_outage(self) -> None:
        outage = self.health.outage
        if outage is not None and not self._logged_outage:
            self.log.warn("Requests to the object store fail, and are retried: {error}", error=outage.error)
        elif outage is None and self._logged_outage:
            self.log.info("Requests to the object store no longer fail.")
        self._logged_outage = outage is not None

    def _log_problems(self) -> None:
        problems = {problem.text: problem.action for problem in islice(self.health.problems(), MAX_LOGGED)}
        for text in sorted(problems.keys() - self._logged):
            self.log.warn("{problem} {action}", problem=text, action=problems[text])
        self._logged = set(problems)

    # ── partitions ──────────────────────────────────────────────────────────────────────────────────────────────────

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        self.closing(replica)
        if replica.leads:
            self._start_leading(replica)

    def closing(self, replica: Replica) -> None:
        self._other_leaders.remove(replica)
        partition = self._led.pop(replica.group, None)
        if partition is not None:
            self._cleaner.note_end(partition)
            partition.close()

    def _tiered_partition(self, replica: Replica) -> tuple[str, int] | None:
        """The topic id and the partition number of a replica whose objects are in use."""
        state = self._view.state
        tp = state.topics.by_group.get(replica.group)
        topic_id = state.topics.topics[tp[0]].topic_id if tp is not None else ""
        is_used = topic_id in state.tiered and topic_id not in state.tier_purges
        return (topic_id, tp[1]) if tp is not None and is_used else None

    def _start_leading(self, replica: Replica) -> None:
        if self._context is not None and (tp := self._tiered_partition(replica)) is not None:
            self._other_leaders.remove(replica)
            partition = TieredPartition(replica, self._identity.cluster, *tp, self._context)
            replica.tier = self._led[replica.group] = partition
        else:
            self._other_leaders.add(replica)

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
            await self._links.peer_calls.ask(name, announce_local_goals, rows[first : first + MAX_ROWS])

    def _on_local_goals(self, rows: Iterable[tuple[GroupID, Offset]]) -> None:
        if self._context is None or not self._context.id_object.is_verified:
            return  # as a leader, this node could not read the records that it would delete
        for group, goal in rows:
            replica = self._replicas.groups.get(group)
            if replica is not None and group != CONTROLLER and not replica.leads:
                # After a lost majority, this replica may continue the log with other records from its commit on.
                replica.local_goal = max(replica.local_goal, min(goal, replica.high_watermark))
                self._clean(replica)

    # ── the cluster's folder ────────────────────────────────────────────────────────────────────────────────────────

    def _probe_pause_s(self, context: TierContext) -> float:
        """The interval between probes. While they fail, it grows with the duration of the failure."""
        if self._failing_since is not None:
            return min(MAX_PAUSE_S, max(FAILING_PROBE_S, (self._clock.seconds() - self._failing_since) / 4))
        is_usual = context.id_object.is_verified and not context.store.failures.keys() & {"list", "get"}
        return PROBE_S if is_usual and not self._cleaner.has_work else FAILING_PROBE_S

    async def _probe(self, context: TierContext) -> None:
        prefix, known = cluster_prefix(self._identity.cluster), set(self._view.state.tiered)
        began, has_failed = self._clock.seconds(), True
        try:
            self.health.unknown = (
                set(await context.store.request("list", lambda bucket: bucket.folders(prefix))) - known
            )
            await self._lease.read()
            await self._verify(context.id_object)
            if self._is_controller and self._is_unrecorded:
                await context.id_object.record(is_ordered=False)
            try:
                await self._write_snapshots()
            except Exception:  # not `finally`, which would also run when a stopped node's coroutine is collected
                await (
                    self._cleaner.work()
                )  # a bucket that is over its quota accepts no upload until objects are deleted
                raise
            await self._cleaner.work()
            has_failed = context.id_object.is_wrong
        except StoreError, NebulaError:
            pass  # the store or the ID object has recorded its failure, and the next probe tries again
        except Exception:
            self.log.failure("The cluster's folder in tiered storage could not be checked.")
        self._failing_since = (self._failing_since or began) if has_failed else None
        self._probed_at = self._clock.seconds()
        self._log_problems()

    async def _write_snapshots(self) -> None:
        """Renew the lease, and upload the groups' positions. That is not repeated when probes are more frequent."""
        if not self.health.may_change() or self._clock.seconds() < self._snapshots_at + PROBE_S / 2:
            return
        self._snapshots_at = self._clock.seconds()
        if self._is_controller:
            await self._lease.renew()
        await self._positions.upload()

    async def _verify(self, id_object: StoreIdObject) -> None:
        """Read the ID object. Listings are repeated after a time with another store,
        because they may be of that one."""
        self._was_wrong |= id_object.is_wrong
        await id_object.verify()
        if self._was_wrong and id_object.is_verified:
            for partition in list(self._led.values()):
                partition.list_now()
        self._was_wrong = id_object.is_wrong

    @property
    def _is_controller(self) -> bool:
        return CONTROLLER in self._replicas.groups and self._replicas.groups[CONTROLLER].serving

    @property
    def _is_unrecorded(self) -> bool:
        state = self._view.state
        return bool(state.tiered) and state.tier_store is None

    # ── for operators ───────────────────────────────────────────────────────────────────────────────────────────────

    def status(self, topic: str = "") -> TierStatus:
        """The bucket and the tiered partitions that this node leads: those of `topic`, or all."""
        led = (each for each in self._led.values() if each.replica.tp and topic in ("", each.replica.tp.topic))
        return {"url": self.health.url, "partitions": [partition.status() for partition in led]}

    def topic_report(self, topic: str) -> list[PartitionTierReport]:
        """The status and the holes of a topic's partitions that this node leads."""
        led = (each for each in self._led.values() if each.replica.tp and each.replica.tp.topic == topic)
        return [{**partition.status(), "holes": partition.holes()} for partition in led]

    @admin_report("tier/check", AdminAcl.ALTER_CLUSTER)
    async def check_report(self) -> TierCheckReport:
        """The result of `check`. `missing` has the partitions that may lack objects,
        `tiered` counts those of all nodes, and `unread` the objects whose footers are left for the next check."""
        problems, led = await self.check(), self._led.values()
        missing = [each.replica.name for each in self._led.values() if each.uploaded is None or each.holes()]
        return {
            "problems": problems,
            "missing": missing,
            "tiered": self._count_partitions(),
            "unread": sum(each.unread_footers for each in led),
            **self.status(),
        }

    def _count_partitions(self) -> int:
        state = self._view.state
        topics = (state.topics.by_id[each] for each in (state.tiered - state.tier_purges) & state.topics.by_id.keys())
        return sum(len(topic.partitions) for topic in topics)

    @admin_report("tier/kept", AdminAcl.ALTER_CLUSTER)
    async def _kept_report(self) -> KeptRecordsReport:
        """The deleted records that this node knows to be in the bucket. Over all nodes, `listed` adds up to `tiered`
        if none is overlooked; both count the controller too."""
        listed = [each for each in self._led.values() if each.objects is not None]
        rows = [row for each in listed if (row := each.kept()) is not None]
        knows_deleted = self._is_controller and (self.health.may_change() or not self._view.state.tiered)
        try:
            rows += await self._cleaner.kept() if self._context is not None else ()
        except StoreError as error:
            raise TierRefused(f"{error}.") from error
        return {"rows": rows, "listed": len(listed) + knows_deleted, "tiered": self._count_partitions() + 1}

    @admin_order("tier-purge", AdminAcl.ALTER_CLUSTER, "End grace period")
    async def _purge(self, topic_id: str) -> None:
        with self._using_store():
            self._cleaner.end_grace(topic_id)
            for partition in self._led.values():
                partition.end_grace(topic_id)

    @admin_report("tier/topics/", AdminAcl.DESCRIBE_TOPIC)
    def _report_topic(self, request: ReportRequest) -> TopicTierReport:
        return {"partitions": self.topic_report(request.argument)}

    @contextmanager
    def _using_store(self) -> Iterator[TierContext]:
        if self._context is None:
            raise TierRefused(f"{self._view.me.node} has no tiered storage. Start it with --tier s3://BUCKET/PREFIX.")
        try:
            yield self._context
        except StoreError as error:
            raise TierRefused(f"{error}.") from error

    @admin_order("tier-adopt", AdminAcl.ALTER_CLUSTER, "Adopt tier store")
    async def _adopt(self, _url: str) -> None:
        with self._using_store() as context:
            await context.id_object.record(is_ordered=True)

    @admin_order("tier-skip", AdminAcl.ALTER_CLUSTER, "Skip lost records")
    async def _skip(self, value: str) -> None:
        """`value` is a JSON list of topic, partition and offset."""
        with self._using_store():
            try:
                topic, number, offset = json.loads(value)
                replica, offset = self._replicas.by_name.get(TopicPartition(str(topic), int(number))), int(offset)
            except ValueError, TypeError, OverflowError:
                raise TierRefused(
                    "The value of this operation must be a JSON list of topic, partition and offset."
                ) from None
            if replica is None or replica.group not in self._led:
                raise TierRefused(f"{self._view.me.node} leads no tiered partition {topic}-{number}. Try again.")
            await self._led[replica.group].skip(offset)

    async def check(self) -> list[str]:
        """Write, list, read and delete an object, read the ID object, test this node's partitions,
        and return the problems."""
        if self._context is None:
            return [f"{self._view.me.node} has no tiered storage. Start it with --tier s3://BUCKET/PREFIX."]
        store = self._context.store
        folder = f"checks/{self._identity.cluster}/{self._view.me.node}"
        path, data = f"{folder}/{self._clock.wall_ms()}", b"nebula tier check"
        try:
            await store.request("put", lambda bucket: bucket.put(path, data))
            paths = await store.request("list", partial(list_paths, folder))
            is_same = await store.request("get", lambda bucket: bucket.get(path) == data)
            await store.request("delete", lambda bucket: bucket.delete(paths))
            await self._verify(self._context.id_object)
            if self._is_controller and self._is_unrecorded:
                with suppress(NebulaError):  # a refusal is among the health problems
                    await self._context.id_object.record(is_ordered=False)
        except StoreError as error:
            keys = (f"{problem.text} {problem.action}" for problem in self.health.keys_problems())
            return [*keys, f"{self._view.me.node} cannot use the object store: {error}"]
        if path not in paths or not is_same:
            return [f"{self.health.url} does not list and return an object as it was written. Use another store."]
        failed = await self._check_partitions()
        # Without a tiered topic, `problems` has none.
        problems = dict.fromkeys([*self.health.keys_problems(), *self.health.problems()])
        return failed + [f"{problem.text} {problem.action}" for problem in problems]

    async def _check_partitions(self) -> list[str]:
        """List all partitions, repeat what has failed, and download some objects.
        Return the errors that are no health problems yet."""
        await gatherResults([partition.list_now() for partition in list(self._led.values())])
        await gatherResults([partition.retried() for partition in list(self._led.values())])
        led = list(self._led.values())
        failed = [f"{each.replica.name} could not be checked: {each.error}" for each in led if each.error]
        sample = [each for each in led if each.replica.has_cold_records][:TESTED_DOWNLOADS]
        failed += await self._read_footers(led)
        for partition in led:
            errors = await partition.test_downloads(with_oldest=partition in sample)
            failed += [f"{partition.replica.name} could not be checked: {error}" for error in errors]
        return list(dict.fromkeys(failed))

    async def _read_footers(self, led: list[TieredPartition]) -> list[str]:
        """Continue to look for truncated objects, or begin again. Return the errors of the store."""
        if self._has_read_footers:
            for partition in led:
                partition.footers_read_until = 0
        deadline, remaining, errors = self._clock.seconds() + FOOTER_CHECK_S, iter(led), list[str]()

        async def read() -> None:
            for partition in remaining:
                try:
                    await partition.read_footers(deadline)
                except StoreError as error:
                    errors.append(f"{partition.replica.name} could not be checked: {error}")

        await gatherResults([Deferred.fromCoroutine(read()) for _ in range(THREADS)])
        self._has_read_footers = not any(each.unread_footers for each in led)
        return errors

    def problems(self) -> Iterator[HealthProblem]:
        if (outage := self.health.outage) is not None:
            full_in_s, me = self._full_in_s(outage.since), self._view.me.node
            disk = (
                "is not filling up now"
                if full_in_s is None
                else f"is full in {format_duration(full_in_s)} at this pace"
            )
            effect = (
                self.health.effect_without_uploads or f"Records stay on the disk until they are uploaded; it {disk}."
            )
            since = format_duration(self._clock.seconds() - outage.since)
            text = f"The object store has failed for {since} on {me}: {outage.error}. {effect}"
            yield health_problem(ProblemKind.STORE, me, text, CHECK_STORE)
        yield from (health_problem(ProblemKind.TIER, *problem) for problem in self.health.problems())

    def samples(self) -> Iterator[Sample]:
        if self._context is None:
            return
        if (outage := self.health.outage) is not None and (full_in_s := self._full_in_s(outage.since)) is not None:
            yield "nebula_tier_disk_full_seconds", (), round(full_in_s)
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
