"""Copies everything but records from a mirror's source, and promotes the mirror when nothing is left to copy.

It runs on the controller's leader, in rounds. A round compares the two clusters and applies the differences, so a new leader needs nothing
from the former one.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Protocol

from twisted.internet.defer import Deferred, TimeoutError

from nebula.broker.control.change_refusals import result_or_raise
from nebula.broker.control.creation import TopicCreation, leaders, spread
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.shard import coordinating_partition
from nebula.broker.kafka.apis.acls import MAX_ACLS_PER_REQUEST, parse_rule
from nebula.broker.mirrors.sources import SourceClient, describe_error
from nebula.broker.mirrors.types import MirroredPartitionStatus, MirrorRefused, SynchronizationStatus
from nebula.broker.process.clock import DatedClock
from nebula.client.core.acls import AclFilter, acl_fields
from nebula.client.core.admin import Config, quotas
from nebula.client.core.cluster import KnownTopic
from nebula.client.core.commits import NonMemberCoordinator, fetch_committed
from nebula.client.core.groups import GroupRow
from nebula.client.core.offsets import COMMITTED, LATEST
from nebula.cluster.access.quotas import AlterQuotas, plain_entity
from nebula.cluster.commands import AddPartitions, Command, EditConfigs
from nebula.cluster.config_edits import INHERITED, validate_topic
from nebula.cluster.configs import BadConfig, effective, find
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.cluster.mirrors import MIRROR, CopyMirrorAcls, PromoteMirror, SetMirror, origin
from nebula.cluster.tiering import validate_tiering
from nebula.cluster.topics import INTERNAL, Topic
from nebula.errors.client import ClientError
from nebula.errors.words import counted, listed
from nebula.model import GroupID, NebulaError, NodeName, Offset, TopicPartition
from nebula.wire import errors

ROUND_S, PROMOTING_ROUND_S, POLL_S = 5.0, 0.5, 0.1
STILL_S = 5.0
"""How long the source's ends must stand still before a planned promotion."""
PROMOTION_LEASE_S = 5.0
"""How long a request for a planned promotion holds. The command repeats it, so that the request does not outlive a killed command."""
CONFIGS_PER_ROUND = 200
"""The number of mirrored topics whose configs a round compares. Each has some forty."""
AT_ONCE = 32
MAX_NOTES = 100
LOCAL_CONFIGS = re.compile(
    r"min\.insync\.replicas|unclean\.leader\..*|write\.caching|.*\.throttled\.replicas|remote\..*|local\.retention\..*"
    r"|nebula\.(mirror|restoring|tier\..*)"
)
"""Topic configs that each cluster has for itself: those about replication and tiering."""
SET_FOR_TOPIC = 1
IDLE_STATES = ("Empty", "Dead")


class MirrorPeers(Protocol):
    """The requests of a round to the nodes of this cluster."""

    def partitions(self, name: str) -> Awaitable[list[MirroredPartitionStatus]]:
        """The status of a mirror's partitions."""

    def ask_leader(self, group: GroupID, call: str, params: Any) -> Awaitable[Any]:
        """Call the node that leads a Raft group."""


def _some(names: Iterable[object]) -> str:
    """The first few of a list that may be long."""
    texts = sorted(map(str, names))
    return listed(texts if len(texts) <= 4 else [*texts[:3], f"{len(texts) - 3:,} more"])


async def _concurrently(jobs: Sequence[Callable[[], Any]]) -> list[Any]:
    """Run coroutines, `AT_ONCE` at a time. A NebulaError is returned in the place of its job's result."""

    async def outcome(job: Callable[[], Any]) -> Any:
        try:
            return await job()
        except (NebulaError, TimeoutError) as error:
            return error

    results = []
    for first in range(0, len(jobs), AT_ONCE):
        for running in [Deferred.fromCoroutine(outcome(job)) for job in jobs[first : first + AT_ONCE]]:
            results.append(await running)
    return results


class MirrorSynchronizer:
    """The rounds of one mirror. They run only while this node leads the controller."""

    def __init__(
        self,
        name: str,
        client: SourceClient,
        cluster: ClusterView,
        clock: DatedClock,
        topics: TopicCreation,
        peers: MirrorPeers,
        checks_acls: Callable[[], bool],
    ) -> None:
        self._name = name
        self._client = client
        self._cluster = cluster
        self._clock = clock
        self._topics = topics
        self._peers = peers
        self._checks_acls = checks_acls
        self._promote_until = 0.0
        self._forget()
        client.repeat(self._step)

    def _forget(self) -> None:
        self._mirror: SetMirror | None = None
        self._round_at = 0.0
        self._contact_at: float | None = None
        self.succeeded_at = self._clock.seconds()
        self.error = ""
        self.left_out: dict[str, str] = {}
        """The topics that match the pattern and are not mirrored, and why."""
        self._notes: list[str] = []
        self._obstacles = ["the source has not been examined yet"]
        self._config_notes: dict[str, list[str]] = {}
        """The configs of each topic that were not copied. The topic that was compared longest ago comes first."""
        self._unrelated: dict[tuple[str, bytes], str] = {}
        """Why an existing topic cannot be adopted, by its id and that of the source's topic."""
        self._group_offsets: dict[str, dict[TopicPartition, Offset]] = {}
        """The source's committed offsets as of the previous round."""
        self._ends: dict[TopicPartition, Offset] = {}
        self._ends_since = self._clock.seconds()

    def status(self) -> SynchronizationStatus:
        contact = None if self._contact_at is None else round(self._clock.seconds() - self._contact_at, 1)
        return {"contact_seconds": contact, "error": self.error, "notes": self._notes, "obstacles": self._obstacles}

    def request_promotion(self, wanted: bool) -> None:
        """Promote the mirror if a round finds no obstacle within `PROMOTION_LEASE_S`, or withdraw that request."""
        self._promote_until = self._clock.seconds() + PROMOTION_LEASE_S if wanted else 0.0

    async def _step(self) -> float:
        controller = self._cluster.controller
        mirror = self._cluster.state.mirrors.active.get(self._name)
        if mirror is None or controller is None or not controller.replica.leads or not self._cluster.caught_up:
            self._forget()
            return ROUND_S / 10
        now = self._clock.seconds()
        is_promoting = now < self._promote_until
        if mirror != self._mirror:
            self._forget()
        elif now - self._round_at < (PROMOTING_ROUND_S if is_promoting else ROUND_S):
            return POLL_S
        self._mirror = mirror
        try:
            await self._round(mirror, is_promoting)
            self.error = ""
            self.succeeded_at = self._clock.seconds()
        except (NebulaError, TimeoutError) as error:
            self.error = describe_error(error)
            self._obstacles = [self.error]
        self._round_at = self._clock.seconds()
        return POLL_S

    async def _round(self, mirror: SetMirror, is_promoting: bool) -> None:
        """Copy everything once. The source's ends are read last: if they stand still, they did so while the groups were copied."""
        metadata = self._client.cluster.metadata
        await self._client.refresh(None)
        self._contact_at = self._clock.seconds()
        if (metadata.cluster_id or "") != mirror.cluster_id:
            raise MirrorRefused(
                f"the source's addresses now lead to the cluster {metadata.cluster_id}, not to {mirror.cluster_id}"
            )
        listing = {
            name: known
            for name, known in metadata.topics.items()
            if not (known.internal or name in INTERNAL or known.error == errors.UNKNOWN_TOPIC_OR_PARTITION)
        }
        sources = await self._copy_topics(mirror, listing, is_promoting)
        notes = [f"topic {name} is not mirrored: {why}" for name, why in self.left_out.items()]
        obstacles = [f"not mirrored: {_some(self.left_out)}"] if self.left_out else []
        notes += [note for name in sources for note in self._config_notes.get(name, ())]
        rows = {TopicPartition(row["topic"], row["partition"]): row for row in await self._peers.partitions(self._name)}
        ends = {
            place: row["end"] or 0
            for place, row in rows.items()
            if row["state"] == "copying" and place.topic in sources
        }
        if mirror.groups:
            obstacles += await self._copy_groups(mirror, ends, notes, is_promoting)
        if mirror.access:
            await self._copy_access(notes)
        if recreated := {place.topic for place in rows if place.topic in listing and place.topic not in sources}:
            obstacles.append(f"created again at the source: {_some(recreated)}")
        if hidden := {
            place.topic for place, row in rows.items() if place.topic not in listing and row["state"] != "stopped"
        }:
            obstacles.append(f"not listed by the source: {_some(hidden)}")
        try:
            obstacles += await self._compare_ends(sources, ends)
        except ClientError as failed:
            obstacles.append(f"the source's ends are unknown: {describe_error(failed)}")
        self._notes = notes[:MAX_NOTES]
        self._obstacles = obstacles
        if is_promoting and not obstacles and self._clock.seconds() < self._promote_until:
            await self._submit(PromoteMirror(self._name))

    async def _submit(self, command: Command) -> None:
        """:raises NebulaError: the command is refused, or the mirror was promoted or changed during this round."""
        if self._cluster.state.mirrors.active.get(self._name) != self._mirror:
            raise MirrorRefused("the mirror has changed")
        result_or_raise(await self._cluster.submit(command))

    # ── topics ──────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _copy_topics(
        self, mirror: SetMirror, listing: Mapping[str, KnownTopic], is_promoting: bool
    ) -> dict[str, KnownTopic]:
        """Create, adopt, grow and configure topics. Return the source's topics that are mirrored."""
        here = self._cluster.state.topics.topics
        matches = re.compile(mirror.topics).fullmatch

        def is_mirrored(name: str) -> bool:
            return name in here and origin(here[name].own) == (self._name, listing[name].id.hex())

        def is_wanted(name: str) -> bool:
            return bool(matches(name)) and not (name in here and origin(here[name].own)[0] == self._name)

        mirrored = dict.fromkeys(
            filter(is_mirrored, [*listing.keys() - self._config_notes.keys(), *filter(listing.get, self._config_notes)])
        )
        grown = [name for name in mirrored if len(listing[name].leaders) > len(here[name].partitions)]
        names = list(
            dict.fromkeys(
                [*filter(is_wanted, listing), *grown, *list(mirrored)[: None if is_promoting else CONFIGS_PER_ROUND]]
            )
        )
        self._config_notes = {name: notes for name, notes in self._config_notes.items() if name in mirrored}
        load = leaders(self._cluster.state)
        outcomes = await _concurrently([partial(self._copy_topic, listing[name], load) for name in names])
        failed = {name: error for name, error in zip(names, outcomes, strict=True) if error is not None}
        self.left_out = {name: describe_error(error) for name, error in failed.items() if name not in mirrored}
        for name in failed.keys() & mirrored:
            self._config_notes[name] = [f"topic {name} is not up to date: {describe_error(failed[name])}"]
        return {name: known for name, known in listing.items() if is_mirrored(name)}

    async def _copy_topic(self, source: KnownTopic, load: dict[NodeName, int]) -> None:
        """`load` counts the partitions that each node is to lead."""
        name = source.name
        described = await self._client.call(partial(self._client.core.admin.configs, name))
        state = self._cluster.state
        configs = self._copied_configs(name, described) | {MIRROR: f"{self._name}/{source.id.hex()}"}
        topic = self._cluster.topic(name)
        if topic is None:
            await self._topics.create(self._topics.plan(name, len(source.leaders), configs=configs, load=load))
            return
        if topic.own.get(MIRROR) != configs[MIRROR]:
            await self._check_adoptable(topic, source, described)
        configs = {key: value for key, value in topic.own.items() if LOCAL_CONFIGS.fullmatch(key)} | configs
        edits = [(key, "set", value) for key, value in configs.items() if topic.own.get(key) != value]
        deletions = [(key, "delete", None) for key in topic.own.keys() - configs.keys()]
        if len(source.leaders) > len(topic.partitions) and MIRROR in topic.own:
            added = spread(state, len(source.leaders) - len(topic.partitions), len(topic.partitions[0].goal), load)
            await self._topics.create(AddPartitions(name, len(topic.partitions), tuple((0, nodes) for nodes in added)))
        if edits or deletions:
            validate_topic(configs, state.cluster_configs, state.level)
            validate_tiering(name, topic.own, {**state.topics.defaults, **configs}, state.level, has_tier=True)
            await self._submit(EditConfigs("topic", name, (*edits, *deletions)))

    def _copied_configs(self, name: str, described: Mapping[str, Config]) -> dict[str, str]:
        """The configs that a topic gets from the source. Limits that it inherits there become its own if the defaults here differ."""
        configs = {}
        notes = []
        for key, config in described.items():
            is_own = config.source == SET_FOR_TOPIC
            if config.value is None or LOCAL_CONFIGS.fullmatch(key) or not (is_own or key in INHERITED):
                continue
            try:
                value = find(key).plain(config.value)
            except BadConfig as bad:
                notes.append(f"{key}={config.value} of topic {name} is not copied: {bad}")
                continue
            if is_own or value != effective(self._cluster.state.topics.defaults, key):
                configs[key] = value
        self._config_notes.pop(name, None)
        self._config_notes[name] = notes
        return configs

    async def _check_adoptable(self, topic: Topic, source: KnownTopic, described: Mapping[str, Config]) -> None:
        """Check that the source's topic continues an existing one, which stays open meanwhile. :raises NebulaError: it does not."""
        if MIRROR in topic.own or topic.own.get("nebula.restoring") == "true":
            raise MirrorRefused("another mirror, or a restore, is filling it")
        if MIRROR in described and described[MIRROR].value:
            raise MirrorRefused("it exists here, and is a mirror at the source")
        key = topic.topic_id, source.id
        why = (
            "it has more partitions here"
            if len(topic.partitions) > len(source.leaders)
            else self._unrelated.get(key, "")
        )
        for placement in topic.partitions:
            why = why or await self._peers.ask_leader(placement.group, "mirror_check", [self._name, placement.group])
        if why:
            self._unrelated[key] = why
            raise MirrorRefused(
                f"it exists here with other records ({why}). Back it up and delete it, or exclude it from --topics"
            )

    # ── groups ──────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _copy_groups(
        self, mirror: SetMirror, ends: Mapping[TopicPartition, Offset], notes: list[str], is_promoting: bool
    ) -> list[str]:
        """Copy the offsets that groups have committed in the partitions of `ends`. Return the obstacles to a promotion."""
        await self._topics.ensure(OFFSETS_TOPIC)
        listing = await self._client.call(self._client.core.groups.of_all_coordinators)
        matching = [group for group in listing if re.fullmatch(mirror.groups, group.name)]
        if shared := [group.name for group in matching if group.kind == "share"]:
            notes.append(f"share groups are not mirrored: {_some(shared)}")
        groups = [group for group in matching if group.kind != "share"]
        outcomes = await _concurrently(
            [partial(self._copy_group, group, ends, notes, is_promoting) for group in groups]
        )
        self._group_offsets = {group.name: self._group_offsets.get(group.name, {}) for group in groups}
        active = [group.name for group, outcome in zip(groups, outcomes, strict=True) if outcome is True]
        failures = [
            f"group {group.name} is not up to date: {describe_error(outcome)}"
            for group, outcome in zip(groups, outcomes, strict=True)
            if isinstance(outcome, Exception)
        ]
        notes += failures
        return ([f"groups have members at the source: {_some(active)}"] if active else []) + failures[:3]

    async def _copy_group(
        self, group: GroupRow, ends: Mapping[TopicPartition, Offset], notes: list[str], stable: bool
    ) -> bool:
        """Copy one group's offsets. Return whether it reads mirrored topics and has members at the source."""
        coordinator = NonMemberCoordinator(self._client.cluster, group.name)
        committed = await self._client.call(lambda deadline: fetch_committed(coordinator, None, deadline, stable))
        offsets = {place: each for place, each in committed.items() if place in ends and each.offset >= 0}
        if not offsets:
            return False
        before = self._group_offsets.get(group.name, {})
        rows = [
            [*place, min(offset, ends[place]), text, offset != before.get(place, offset)]
            for place, (offset, text) in offsets.items()
        ]
        partitions = (
            self._cluster.state.topics.topics[OFFSETS_TOPIC].partitions if self._cluster.topic(OFFSETS_TOPIC) else ()
        )
        if not partitions:
            raise MirrorRefused(f"{OFFSETS_TOPIC} does not exist yet")
        shard = partitions[coordinating_partition(group.name, len(partitions))].group
        if not await self._peers.ask_leader(shard, "mirror_commit", [group.name, rows]):
            notes.append(f"group {group.name} has members here, and keeps its own offsets")
        self._group_offsets[group.name] = before | {place: each.offset for place, each in offsets.items()}
        state = group.state or (await self._client.call(partial(self._client.core.groups.describe, group.name))).state
        return state not in IDLE_STATES

    # ── ACLs and quotas ─────────────────────────────────────────────────────────────────────────────────────────────

    async def _copy_access(self, notes: list[str]) -> None:
        core = self._client.core
        access = self._cluster.state.access
        for quota in await self._client.call(partial(quotas, core.cluster)):
            entity = plain_entity(tuple(sorted(quota.entity.items())))
            if not quota.values.items() <= access.quotas.rows.get(entity, {}).items():
                outcome = await self._cluster.submit(AlterQuotas(entity, tuple(quota.values.items())))
                notes += [f"a quota is not copied: {outcome['error']}"] if "error" in outcome else []
        if not self._checks_acls():
            notes.append("ACLs are not copied, because this cluster does not authenticate clients")
            return
        try:
            acls = await self._client.call(partial(core.acls.listed, AclFilter()))
        except ClientError as failed:
            if failed.kafka_code != errors.SECURITY_DISABLED:
                raise
            notes.append("ACLs are not copied, because the source has no authorizer")
            return
        wanted = set()
        for acl in acls:
            try:
                wanted.add(parse_rule(acl_fields(acl)))
            except (NebulaError, KeyError) as error:
                notes.append(f"the ACL {' '.join(map(str, acl))} is not copied: {error}")
        # A denial is added before, and removed after, the permissions that it restricts.
        added = sorted(wanted - access.acls.rules, key=lambda rule: rule.allow)
        removed = sorted(
            self._cluster.state.mirrors.acls.get(self._name, set()) - wanted, key=lambda rule: not rule.allow
        )
        for first in range(0, max(len(added), len(removed)), MAX_ACLS_PER_REQUEST):
            part = slice(first, first + MAX_ACLS_PER_REQUEST)
            await self._submit(CopyMirrorAcls(self._name, tuple(added[part]), tuple(removed[part])))
        named = {rule.principal.removeprefix("User:") for rule in wanted if rule.principal.startswith("User:")}
        if users := named - access.users.credentials.keys() - {"*"}:
            notes.append(
                f"passwords are not copied. Create those users that need one with `nebula user add`: {', '.join(sorted(users))}"
            )

    # ── promotion ───────────────────────────────────────────────────────────────────────────────────────────────────

    async def _compare_ends(
        self, sources: Mapping[str, KnownTopic], ends: Mapping[TopicPartition, Offset]
    ) -> list[str]:
        """The obstacles to a promotion that the source's logs show. `ends` has the partitions that are being copied."""
        wanted = {
            TopicPartition(name, number): LATEST
            for name, known in sources.items()
            for number in range(len(known.leaders))
        }
        cluster = self._client.cluster
        if leaderless := [place for place in wanted if cluster.metadata.leader(place) < 0]:
            return [f"without a leader at the source: {_some(leaderless)}"]
        stable = await self._client.list_offsets(wanted, COMMITTED)
        latest = await self._client.list_offsets(wanted)
        source_ends = {place: offset for place, (offset, _time) in latest.items()}
        moved = source_ends != self._ends
        if moved:
            self._ends = source_ends
            self._ends_since = self._clock.seconds()
        obstacles = []
        if self._clock.seconds() - self._ends_since < STILL_S:
            obstacles.append(
                f"the source's topics have received records in the last {counted(round(STILL_S), 'second')}"
            )
        if not moved and (held := [place for place in wanted if stable[place][0] < source_ends[place]]):
            obstacles.append(f"transactions are open at the source in {_some(held)}")
        if stuck := wanted.keys() - ends.keys():
            obstacles.append(f"not being copied: {_some(stuck)}")
        if behind := [place for place, end in ends.items() if end != source_ends.get(place)]:
            obstacles.append(f"behind the source: {_some(behind)}")
        return obstacles
