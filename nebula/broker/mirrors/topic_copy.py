"""Creates, adopts, grows and configures a mirror's topics,
and compares the configs that decide what they keep and accept.

A new topic gets this cluster's default replication factor. Limits of retention, cleanup, size and timestamps that it
inherits at the source become topic configs if the defaults here differ. Other defaults, such as compression and
segment sizes, change no record, and are neither copied nor compared. A config that Nebula does not accept is left out,
or its number becomes the nearest valid one.
"""

import re
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from attrs import define

from nebula.broker.control.creation import TopicCreation, count_leaderships, place_partitions
from nebula.broker.control.view import ClusterView
from nebula.broker.mirrors.calls import check_continuation
from nebula.broker.mirrors.compaction_changes import CompactionChanges
from nebula.broker.mirrors.comparison import Comparison, abridge_names
from nebula.broker.mirrors.sources import SourceClient, concurrently, describe_error
from nebula.broker.mirrors.types import MirrorPeers, MirrorRefused
from nebula.broker.process.clock import DatedClock
from nebula.client.core.administration.admin import TOPIC_SOURCE, Config
from nebula.client.core.connections.cluster import KnownTopic
from nebula.cluster.commands import AddPartitions, Command, EditConfigs
from nebula.cluster.config_edits import INHERITED, validate_topic
from nebula.cluster.configs import (
    FENCED,
    FENCED_BY,
    FORMER_PARTITIONS,
    INT64_MAX,
    BadConfig,
    described_values,
    effective_config,
    find_definition,
    is_tiered,
)
from nebula.cluster.equality import config_differences, inherited_differences, missing_partitions
from nebula.cluster.mirrors import (
    MIRROR,
    PROMOTED,
    ReportMirrorLoss,
    SetMirror,
    is_same_topic,
    mirror_origin,
    mirrored_topics,
)
from nebula.cluster.tiering import validate_tiering
from nebula.cluster.topics import INTERNAL, Topic
from nebula.errors.words import format_count
from nebula.levels import ELEVENTH
from nebula.model import NodeName
from nebula.records.schedules import target_of
from nebula.schemas.store import SCHEMAS_TOPIC
from nebula.wire import errors

CONFIGS_PER_ROUND = 200
"""The number of mirrored topics whose configs a periodic round compares. Each has about forty."""
LOCAL_CONFIGS = re.compile(
    r"min\.insync\.replicas|unclean\.leader\..*|write\.caching|.*\.throttled\.replicas|remote\..*|local\.retention\..*"
    r"|nebula\.(mirror|mirror\.promotion|restoring|schedules\.unreconciled|tier\..*)"
)
"""Topic configs that each cluster has for itself: those about replication and tiering."""
TIERED = "remote.storage.enable"
UNTIERED = (
    "tiered at the source, and not here, so all records that retention keeps stay on the disks. "
    f"If this cluster has a tier, set {TIERED}=true and the local.retention configs"
)
TIMESTAMP_DIFFERENCE = "message.timestamp.difference.max.ms"
"""Kafka's only limit for timestamps before 3.6. Until 4.0 it applies unless the two newer ones are set."""
TIMESTAMP_LIMITS = ("message.timestamp.before.max.ms", "message.timestamp.after.max.ms")


@dataclass(slots=True)
class CopiedConfigs:
    """The configs of a source topic, converted for this cluster."""

    own: dict[str, str] = field(default_factory=dict)
    """The configs that are set on the topic. Limits that it inherits at the source become its own if the defaults here
    differ."""
    decisive: dict[str, str] = field(default_factory=dict)
    """The values that the configs of `INHERITED` must have."""
    notes: list[str] = field(default_factory=list)
    error: str = ""
    """Why they could not be applied."""
    promoted_from: str = ""
    """The id of the cluster that the source's topic has followed before its promotion."""
    is_fenced: bool = False
    """Whether the source's topic is fenced."""
    is_tiered: bool = False
    """Whether the source's topic uses tiered storage."""


def copied_configs(described: Mapping[str, Config], defaults: Mapping[str, str]) -> CopiedConfigs:
    """Convert the source's description of a topic. `defaults` are this cluster's."""
    configs = dict(described)
    if (difference := configs.pop(TIMESTAMP_DIFFERENCE, None)) is not None:
        configs |= {
            key: difference for key in TIMESTAMP_LIMITS if key not in configs or configs[key].value == str(INT64_MAX)
        }
    promoted = configs.pop(PROMOTED, None)
    fence = configs.pop(FENCED, None)  # it is not in `LOCAL_CONFIGS`, because an adopted topic must lose its own fence
    configs.pop(FENCED_BY, None)
    copied = CopiedConfigs(promoted_from=(promoted and promoted.value) or "")
    copied.is_fenced = fence is not None and fence.value == "true"
    copied.is_tiered = TIERED in configs and configs[TIERED].value == "true"
    values = described_values(configs)
    for key, config in configs.items():
        is_own = config.source == TOPIC_SOURCE
        if key not in values or LOCAL_CONFIGS.fullmatch(key) or not (is_own or key in INHERITED):
            continue
        value = values[key]
        try:
            value = find_definition(key).plain(nearest := _clamp(key, value))
        except BadConfig as error:
            copied.notes.append(f"{key}={value} is not copied: {str(error).rstrip('.')}")
        else:
            if nearest != values[key]:
                copied.notes.append(f"{key}={config.value} is copied as {value}, the nearest value that Nebula accepts")
            if is_own or key in inherited_differences({key: value}, defaults):
                copied.own[key] = value
        if key in INHERITED:
            copied.decisive[key] = value
    return copied


def _clamp(key: str, text: str) -> str:
    """Clamp an integer to its config's bounds. :raises BadConfig: there is no such config."""
    definition = find_definition(key)
    with suppress(ValueError):
        if definition.type in ("int", "long") and not definition.low <= int(text) <= definition.high:
            return str(int(definition.low if int(text) < definition.low else definition.high))
    return text


@define(eq=False, repr=False, slots=False)
class TopicCopy:
    """The part of a round that copies topics."""

    _mirror: SetMirror
    _client: SourceClient
    _cluster: ClusterView
    _clock: DatedClock
    _topics: TopicCreation
    _peers: MirrorPeers
    _submit: Callable[[Command], Awaitable[None]]

    def __attrs_post_init__(self) -> None:
        self._name = self._mirror.name
        self._matches = re.compile(self._mirror.topics).fullmatch
        self.left_out: dict[str, str] = {}
        """The topics that match the pattern and are not mirrored, and why."""
        self.promoted: set[str] = set()
        """The matching topics that were promoted earlier, and stay open."""
        self.switched_back: set[str] = set()
        """The promoted topics that the source has taken over again."""
        self._last_promoted = ""
        """The last promoted topic that a round has compared, if it could not compare all."""
        self.configs: dict[str, CopiedConfigs] = {}
        """The configs of each mirrored topic, as last read. The topic that was read longest ago comes first."""
        self.compaction = CompactionChanges()
        self._unrelated: dict[tuple[str, bytes], str] = {}
        """Why an existing topic cannot be adopted, by its id and that of the source's topic."""

    async def copy(self, comparison: Comparison, retry_topics: Collection[str] = ()) -> dict[str, KnownTopic]:
        """Follow the source's metadata, which must be fresh. Return the source's topics that are mirrored.

        :param retry_topics: those of the copied queues, which need not match the pattern.
        """
        listing = {
            name: known
            for name, known in self._client.cluster.metadata.topics.items()
            if (target_of(name) or not (known.internal or name in INTERNAL))
            and known.error != errors.UNKNOWN_TOPIC_OR_PARTITION
        }
        local = self._cluster.state.topics.topics
        mirrored = self._mirrored(listing)
        self.configs = {name: each for name, each in self.configs.items() if name in mirrored}
        # Schedules follow their target, which stays mirrored when it no longer matches.
        targets = ((name, target_of(name) or name) for name in listing)
        selected = (name for name, each in targets if self._matches(each) or each in mirrored or each in retry_topics)
        matching = [name for name in selected if self._filled_by(name) != self._name]
        marked = self._mirror.cluster_id or "unknown"
        promoted = {name for name in matching if name in local and local[name].own.get(PROMOTED) == marked}
        grown = [
            name for name in mirrored if missing_partitions(len(listing[name].leaders), len(local[name].partitions))
        ]
        unread = [name for name in mirrored if name not in self.configs]
        due = [*self.configs][: None if comparison.is_complete else CONFIGS_PER_ROUND]
        names = list(dict.fromkeys([*(name for name in matching if name not in promoted), *grown, *unread, *due]))
        load = count_leaderships(self._cluster.state)
        failed = dict[str, str]()
        # A schedule topic needs the outcome for its target.
        for group in ([name for name in names if not target_of(name)], [name for name in names if target_of(name)]):
            outcomes = await concurrently([partial(self._copy_topic, listing[name], listing, load) for name in group])
            failed |= {
                name: describe_error(error) for name, error in zip(group, outcomes, strict=True) if error is not None
            }
        self.left_out = {name: why for name, why in failed.items() if name not in mirrored}
        for name in sorted(failed.keys() & mirrored.keys()):
            self.configs[name] = self.configs.pop(name, CopiedConfigs())
            self.configs[name].error = failed[name]
        if promoted:
            text = "topics were promoted earlier, and stay open unless the mirror is created with --readopt"
            comparison.notes.append(f"{text}: {abridge_names(promoted)}")
        self.promoted, self.switched_back = promoted, await self._compare_promoted(promoted, comparison)
        if promoted.issuperset(matching) and not mirrored_topics(self._cluster.state.topics, self._name):
            nothing = f"no topic that the mirror may read at the source matches {self._mirror.topics!r}"
            comparison.add(
                "topics", "every matching topic was promoted earlier, so none is mirrored" if promoted else nothing
            )
        fenced = [name for name, each in self.configs.items() if each.is_fenced]
        if fenced and not comparison.is_complete:  # a promotion compares completely, and reports its own fence
            comparison.notes.append(
                f"the source refuses producers while these topics have {FENCED}: {abridge_names(fenced)}"
            )
        sources = self._mirrored(listing)
        self._compare_topics(listing, sources, comparison)
        self._note_leftovers(listing, sources, comparison)
        self._note_schemas(listing, comparison)
        return sources

    def _note_schemas(self, listing: Mapping[str, KnownTopic], comparison: Comparison) -> None:
        """Report a registry of the source that the pattern leaves out, unless some mirror copies it."""
        source, local = listing.get(SCHEMAS_TOPIC), self._cluster.topic(SCHEMAS_TOPIC)
        if source is None or self._matches(SCHEMAS_TOPIC):
            return
        if local is None or MIRROR not in local.own or not is_same_topic(local.own, source.id):
            comparison.notes.append(
                f"the source's schemas are not copied, because --topics does not match {SCHEMAS_TOPIC}. "
                "A schema ID in a record may be unknown here, or belong to another schema"
            )

    def _note_leftovers(self, listing: Collection[str], sources: Collection[str], comparison: Comparison) -> None:
        """Name the fenced topics that only this cluster has, and such schedule topics of mirrored ones."""
        leftovers = [
            name
            for name, topic in self._cluster.state.topics.topics.items()
            if name not in listing
            and MIRROR not in topic.own
            and (target_of(name) in sources or (topic.own.get(FENCED) == "true" and self._matches(name)))
        ]
        if leftovers:
            text = "topics exist only here, and stay as they are. If they were deleted at the source, delete them here"
            comparison.notes.append(f"{text}: {abridge_names(leftovers)}")

    async def _compare_promoted(self, promoted: set[str], comparison: Comparison) -> set[str]:
        """Report and return the promoted topics that the source has taken over again.
        Their newer records are there, and are not copied."""
        order = sorted(promoted, key=lambda name: (name <= self._last_promoted, name))
        names = order[: None if comparison.is_complete else CONFIGS_PER_ROUND]
        if len(names) < len(order):  # the next round continues here
            self._last_promoted = names[-1]
        switched_back = (self.switched_back & promoted).difference(names)
        describe = self._client.core.admin.configs
        outcomes = await concurrently([partial(self._client.call, partial(describe, name)) for name in names])
        for name, described in zip(names, outcomes, strict=True):
            if isinstance(described, Exception):
                comparison.add("topics", f"promoted earlier, and not compared ({describe_error(described)})", name)
            elif PROMOTED in described and described[PROMOTED].value == self._peers.cluster_id:
                switched_back.add(name)
        for name in sorted(switched_back):
            comparison.add("topics", "switched back to the source, and not mirrored without --readopt", name)
        return switched_back

    def _filled_by(self, name: str) -> str:
        """The mirror that fills a topic; empty if there is none."""
        topic = self._cluster.topic(name)
        return "" if topic is None else mirror_origin(topic.own)[0]

    def _is_mirrored(self, source: KnownTopic) -> bool:
        topic = self._cluster.topic(source.name)
        return topic is not None and self._filled_by(topic.name) == self._name and is_same_topic(topic.own, source.id)

    def _mirrored(self, listing: Mapping[str, KnownTopic]) -> dict[str, KnownTopic]:
        return {name: source for name, source in listing.items() if self._is_mirrored(source)}

    def _compare_topics(
        self, listing: Mapping[str, KnownTopic], sources: Mapping[str, KnownTopic], comparison: Comparison
    ) -> None:
        for name in self.left_out:
            comparison.add(
                "topics", "not mirrored", target_of(name) if target_of(name) in self.left_out else name, name
            )
        for topic in mirrored_topics(self._cluster.state.topics, self._name):
            copied = self.configs.get(topic.name)
            if topic.name not in sources:
                text = "created again at the source" if topic.name in listing else "deleted or hidden at the source"
                comparison.add("topics", text, topic.name)
            elif copied is None:
                comparison.add("checking", "configs are not compared yet", topic.name)
            elif copied.error:
                comparison.add("configs", f"not up to date ({copied.error})", topic.name)
            else:
                for key, value in inherited_differences(copied.decisive, topic.configs).items():
                    actual = effective_config(topic.configs, key)
                    comparison.add("configs", f"{key} is {actual} here, and {value} at the source", topic.name)
        comparison.compared.append(
            f"the retention, compaction, size and timestamp configs of {format_count(len(sources), 'topic')}"
        )

    def notes(self) -> list[str]:
        """The topics and configs that are left out. Topics with the same note share it."""
        topics: dict[str, list[str]] = {}
        for name, copied in self.configs.items():
            local = self._cluster.topic(name)
            is_untiered = copied.is_tiered and local is not None and not is_tiered(local.configs)
            for note in (*copied.notes, *([UNTIERED] if is_untiered else [])):
                topics.setdefault(note, []).append(name)
        left_out = [f"topic {name} is not mirrored: {why}" for name, why in self.left_out.items()]
        return left_out + [f"{note}. Topics: {abridge_names(names)}" for note, names in sorted(topics.items())]

    async def _copy_topic(
        self, source: KnownTopic, listing: Mapping[str, KnownTopic], load: dict[NodeName, int]
    ) -> None:
        """`load` counts the partitions that each node is to lead."""
        name, target = source.name, target_of(source.name)
        if target in listing and self._filled_by(name) != self._name and not self._is_mirrored(listing[target]):
            raise MirrorRefused(f"it has the schedules of {target}, which is not mirrored")
        described = await self._client.call(partial(self._client.core.admin.configs, name))
        copied = copied_configs(described, self._cluster.state.topics.defaults)
        configs = copied.own | {MIRROR: f"{self._name}/{source.id.hex()}"}
        topic = self._cluster.topic(name)
        if topic is None:
            await self._topics.create(self._topics.plan(name, len(source.leaders), configs=configs, leader_counts=load))
        else:
            if mirror_origin(topic.own)[0] != self._name:
                await self._check_adoptable(topic, source, described)
            elif not any(source.id):  # during an upgrade of the source, only some of its brokers report ids
                configs[MIRROR] = topic.own[MIRROR]
            await self._update(topic, len(source.leaders), configs, load)
        self.configs.pop(name, None)
        self.configs[name] = copied
        self.compaction.note_configs(name, self._clock.seconds())

    async def _update(self, topic: Topic, partitions: int, configs: dict[str, str], load: dict[NodeName, int]) -> None:
        state = self._cluster.state
        configs = {key: value for key, value in topic.own.items() if LOCAL_CONFIGS.fullmatch(key)} | configs
        edits = [(key, "set", value) for key, value in config_differences(configs, topic.own).items()]
        deletions = [(key, "delete", None) for key in sorted(topic.own.keys() - configs.keys())]
        count = len(topic.partitions)
        if (lacking := missing_partitions(partitions, count)) and MIRROR in topic.own:
            # A promotion must find the earlier counts with the new partitions, even if other configs are refused.
            if FORMER_PARTITIONS in configs and state.level >= ELEVENTH:
                counts = FORMER_PARTITIONS, "set", configs[FORMER_PARTITIONS]
                await self._submit(EditConfigs("topic", topic.name, (counts,)))
            added = place_partitions(state, lacking, len(topic.partitions[0].goal), load)
            await self._topics.create(AddPartitions(topic.name, count, tuple((0, nodes) for nodes in added)))
        if edits or deletions:
            validate_topic(configs, state.cluster_configs, state.level)
            in_force, now = {**state.topics.defaults, **configs}, self._clock.seconds()
            validate_tiering(topic.name, topic.own, in_force, has_tier=True)
            if MIRROR in topic.own and self.compaction.may_differ(topic.name, topic.configs, in_force, now):
                for partition in topic.partitions:
                    await self._submit(ReportMirrorLoss(partition.group, self._clock.wall_ms(), tombstones=True))
            await self._submit(EditConfigs("topic", topic.name, (*edits, *deletions)))

    async def _check_adoptable(self, topic: Topic, source: KnownTopic, described: Mapping[str, Config]) -> None:
        """Check that the source's topic continues an existing one, which stays open meanwhile.

        :raises NebulaError: it does not.
        """
        if MIRROR in topic.own or topic.own.get("nebula.restoring") == "true":
            raise MirrorRefused("another mirror, or a restore, is filling it")
        if MIRROR in described and described[MIRROR].value:
            raise MirrorRefused("it exists here, and is a mirror at the source")
        key = topic.topic_id, source.id
        has_more = missing_partitions(len(source.leaders), len(topic.partitions)) is None
        why = "it has more partitions here" if has_more else self._unrelated.get(key, "")
        for placement in topic.partitions:
            why = why or await self._peers.ask_leader(placement.group, check_continuation, self._name, placement.group)
        if why:
            self._unrelated[key] = why
            # --topics cannot exclude the schedules of a mirrored topic.
            advice = "Back it up" if target_of(topic.name) else "Exclude it from --topics, or back it up"
            raise MirrorRefused(f"it exists here with other records ({why}). {advice} and delete it")
