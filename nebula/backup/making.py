"""Makes a backup of a running cluster, with only what an earlier one in the same place does not have."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from itertools import islice
from typing import Any

from nebula.backup.batches import kept
from nebula.backup.catalog import BackupFailed, Catalog, KeptCommit, KeptTopic
from nebula.backup.cluster_access import ClusterAccess, side_by_side
from nebula.backup.places import Place
from nebula.client import GroupRow
from nebula.client.core.acls import Acl
from nebula.client.core.admin import Config
from nebula.client.core.positions import whole
from nebula.client.core.starts import start_of
from nebula.errors.client import InvalidArgument, InvalidRequest, NoSuchTopic, NotAuthorised, OffsetOutOfRange
from nebula.model import DecodeError, Offset, TopicPartition
from nebula.wire.errors import SECURITY_DISABLED

CHUNK = 32 << 20
"""Bytes at which a chunk ends."""
SHARE = "share"
"""The kind of groups that commit no offsets."""
RESTORING = "nebula.restoring"
"""The config of a topic that is being restored. Such a topic is not whole."""
TOPIC_SOURCE, CLUSTER_SOURCE = 1, 3
"""Where a config's value comes from, as Kafka numbers it."""
CHUNK_NAME = re.compile(r"topics/([0-9a-f]+)/(\d+)/(\d+)-(\d+)\.batches")
CATALOG_NAME = re.compile(r"catalogs/(.+)\.json")
MOMENT = "%Y-%m-%dT%H-%M-%SZ"
LISTED = re.compile(r"\d{4}-\d\d(-\d\dT\d\d(-\d\d(-\d\dZ?)?|:\d\d:\d\dZ))?")
"""A moment as `nebula backup list` writes it, or its beginning. It is in UTC."""
ID = 32
"""Digits of a topic's id."""


class KeptChunk:
    """One chunk's name, taken apart."""

    __slots__ = ("end", "first", "name", "partition", "topic")

    def __init__(self, topic: str, partition: int, first: Offset, end: Offset) -> None:
        self.topic, self.partition, self.first, self.end = topic, partition, first, end
        self.name = f"topics/{topic}/{partition}/{first:020}-{end:020}.batches"


def chunks(names: Iterable[str]) -> dict[tuple[str, int], list[KeptChunk]]:
    """The chunks of each partition, in order; by topic id and number."""
    found: dict[tuple[str, int], list[KeptChunk]] = {}
    for name in names:
        if parts := CHUNK_NAME.fullmatch(name):
            chunk = KeptChunk(parts[1], int(parts[2]), int(parts[3]), int(parts[4]))
            found.setdefault((chunk.topic, chunk.partition), []).append(chunk)
    for row in found.values():
        row.sort(key=lambda chunk: chunk.first)
    return found


def made_at(place: Place) -> list[str]:
    """The moments of a place's catalogs, oldest first."""
    return [parts[1] for name in place.names() if (parts := CATALOG_NAME.fullmatch(name))]


def catalog_of(place: Place, made: str) -> Catalog:
    """:raises nebula.model.DecodeError: it is damaged."""
    return Catalog.decode(place.read(f"catalogs/{made}.json"))


def catalogs(place: Place) -> list[Catalog]:
    """All that a place has, oldest first. :raises nebula.model.DecodeError: one is damaged."""
    return [catalog_of(place, made) for made in made_at(place)]


def readable(place: Place, every: Iterable[str], damaged: list[str]) -> Iterator[Catalog]:
    """The catalogs of these moments that can be read. `damaged` gets a sentence about each other one."""
    for made in every:
        try:
            yield catalog_of(place, made)
        except DecodeError as wrong:
            damaged.append(f"catalogs/{made}.json cannot be read: {wrong}")


def moments(place: Place) -> list[str]:
    """The moments of a place that should have some. :raises BackupFailed: it has none."""
    every = made_at(place)
    if not every:
        raise BackupFailed(f"{place.path} has no whole backup: correct the name, or make one (nebula backup create)")
    return every


class Making:
    """One backup. `notes` says what a person should know of it afterwards."""

    def __init__(self, cluster: ClusterAccess, place: Place, now: datetime | None = None) -> None:
        self._cluster = cluster
        self._client = cluster.client
        self._place = place
        now = now or datetime.now(UTC)
        self._made, self._now_ms = now.strftime(MOMENT), int(now.timestamp() * 1000)
        self._chunks = chunks(place.names())
        self._copies = {folder[:ID]: folder for folder, _number in sorted(self._chunks)}
        """By a topic's id, under which name its newest chunks are filed."""
        self._were_compacted: set[str] = set()
        self.notes: list[str] = []
        self.catalog = Catalog(self._made, self._client.cluster_id() or "")
        """What it has looked at so far."""
        self.left = 0
        """Offsets that are to be read."""

    def look(self, topics: Collection[str] | None = None) -> None:
        """See what there is: groups first, then the ends of the partitions.

        :param topics: these alone, without users, rights, quotas and the cluster's configs; None: everything.
        :raises BackupFailed: the place holds a backup of another cluster, or of records that this one has lost.
        """
        for earlier in islice(readable(self._place, reversed(made_at(self._place)), self.notes), 1):
            if earlier.cluster != self.catalog.cluster:
                raise BackupFailed(
                    f"{self._place.path} has a backup of another cluster, {earlier.cluster}; this one is {self.catalog.cluster}."
                    " Name a new place"
                )
            usual = earlier.defaults.get("log.cleanup.policy", "")
            self._were_compacted = {
                name
                for name, topic in earlier.topics.items()
                if "compact" in topic.configs.get("cleanup.policy", usual)
            }
        self._look_at_groups(None if topics is None else set(topics))
        if topics is None:
            self._look_at_access()
        names = self._client.topics() if topics is None else list(topics)
        found = {name: known for name, known in zip(names, side_by_side(self._topic, names), strict=True) if known}
        places = {
            name: [TopicPartition(name, number) for number in range(len(topic.partitions))]
            for name, (topic, _configs) in found.items()
        }
        offsets = self._cluster.offsets(each for row in places.values() for each in row)
        for name, (topic, configs) in found.items():
            topic.partitions[:] = [offsets[place] for place in places[name]]
            self.catalog.topics[name] = topic = replace(topic, id=self._folder(name, topic, configs))
            self.left += sum(
                end - self._begin(topic.id, number, first, end) for number, (first, end) in enumerate(topic.partitions)
            )

    def _look_at_groups(self, topics: Collection[str] | None) -> None:
        def places(group: GroupRow) -> Mapping[TopicPartition, Any]:
            return self._cluster.share_starts(group.name) if group.kind == SHARE else self._cluster.commits(group.name)

        groups = self._client.groups()
        for group, found in zip(groups, side_by_side(places, groups), strict=True):
            rows = [(place, at) for place, at in sorted(found.items()) if topics is None or place.topic in topics]
            if rows and group.kind == SHARE:
                self.catalog.share_groups[group.name] = [[*place, start] for place, start in rows]
            elif rows:
                self.catalog.groups[group.name] = [KeptCommit(*place, at.offset, at.metadata) for place, at in rows]

    def _look_at_access(self) -> None:
        defaults = self._cluster.defaults().values()
        self.catalog.defaults.update(
            {each.name: each.value for each in defaults if each.source == CLUSTER_SOURCE and each.value}
        )
        self.catalog.quotas.extend({"entity": each.entity, "values": each.values} for each in self._client.quotas())
        users, rules = self._client.report("credentials"), self._rules()
        if isinstance(users, dict):  # the node says why not
            self.notes.append(f"without users and their passwords: {users['error']['text']}")
            users = None
        listed = None if rules is None else [rule._asdict() for rule in rules]
        self.catalog = replace(self.catalog, users=users, rules=listed)

    def _rules(self) -> list[Acl] | None:
        """The rights. None if the cluster has none, since nobody logs in there, or does not tell them to this user."""
        try:
            return self._client.acls()
        except (InvalidRequest, NotAuthorised) as refused:
            if refused.kafka_code != SECURITY_DISABLED:
                self.notes.append(f"without rights: {refused}")
            return None

    def _topic(self, name: str) -> tuple[KeptTopic, dict[str, Config]] | None:
        """A topic without its offsets, and all its configs. None if it was deleted meanwhile, or is being restored itself."""
        info = self._client.describe_topic(name, offsets=False)
        configs = self._client.topic_configs(name)
        own = {
            each.name: each.value for each in configs.values() if each.source == TOPIC_SOURCE and each.value is not None
        }
        if own.get(RESTORING) == "true":
            self.notes.append(f"{name} is left out: it is being restored from a backup")
            return None
        replicas = max(len(part.replicas) for part in info.partitions)
        return KeptTopic(info.id.hex(), replicas, own, [(0, 0)] * len(info.partitions)), configs

    def _folder(self, name: str, topic: KeptTopic, configs: Mapping[str, Config]) -> str:
        """Under which name a topic's chunks are filed: that of its earlier ones, unless it has to be copied anew.

        The record that deletes a key stays in a compacted topic for `delete.retention.ms`. A copy that is older may have the key, and
        never learn of its deletion. Half of that time is left for reading.
        """
        folder = self._copies.get(topic.id, topic.id)
        copied = [self._begin(folder, number, *span) >= span[1] for number, span in enumerate(topic.partitions)]
        if "compact" not in (configs["cleanup.policy"].value or "") and name not in self._were_compacted:
            return folder
        begun_ms, stays_ms = int(folder[ID:] or "0", 16), int(configs["delete.retention.ms"].value or 0)
        if begun_ms and (all(copied) or 0 <= self._now_ms - begun_ms < stays_ms // 2):
            return folder
        return f"{topic.id}{max(self._now_ms, begun_ms + 1):012x}"

    def _begin(self, topic: str, number: int, first: Offset, end: Offset) -> Offset:
        """Where reading begins: behind what earlier backups have, or where the partition begins."""
        have = self._chunks.get((topic, number), ())
        if have and have[-1].end > end:
            raise BackupFailed(
                f"partition {number} of topic {topic[:ID]} ends at {end}, and the backup has it up to {have[-1].end}: the cluster has lost"
                " records. Keep this backup, and begin another one in a new place"
            )
        return max(first, have[-1].end) if have else first

    def read(self, told: Callable[[int], object]) -> None:
        """Copy the records, and write the catalog. `told` is called with the number of offsets just read."""
        for name, topic in list(self.catalog.topics.items()):
            try:
                for number, (first, end) in enumerate(topic.partitions):
                    begin = self._begin(topic.id, number, first, end)
                    if begin < end:
                        topic.partitions[number] = self._partition(
                            topic.id, TopicPartition(name, number), first, begin, end, told
                        )
            except NoSuchTopic:
                self.notes.append(f"{name} was deleted meanwhile, and is left out")
                del self.catalog.topics[name]
        self._place.write(f"catalogs/{self._made}.json", self.catalog.encode())

    def _partition(
        self, topic: str, place: TopicPartition, first: Offset, at: Offset, end: Offset, told: Callable[[int], object]
    ) -> tuple[Offset, Offset]:
        """Copy a partition from `at` to `end`. Returns its first offset and its end: retention may have moved the first."""
        begun, data = at, bytearray()
        while at < end:
            try:
                fetched = self._cluster.fetch(place, at)
            except OffsetOutOfRange:  # the records were deleted before they were read
                low, _end = self._cluster.offsets([place])[place]
                if low <= at:
                    raise
                self._keep(KeptChunk(topic, place.partition, begun, at), data)
                told(min(low, end) - at)
                begun = at = first = min(low, end)
                continue
            size, behind = whole(fetched.data)
            for _header, batch in kept(fetched.data[:size], fetched.aborted, at, end):
                data += batch
            if behind > at:
                told(min(behind, end) - at)
                at = min(behind, end)
            if len(data) >= CHUNK or at >= end:
                self._keep(KeptChunk(topic, place.partition, begun, at), data)
                begun, data = at, bytearray()
        return first, end

    def _keep(self, chunk: KeptChunk, data: bytearray) -> None:
        if chunk.end > chunk.first:
            self._place.write(chunk.name, bytes(data))
        data.clear()


def thin_out(place: Place, most: int) -> int:
    """Forget all but the newest catalogs, and the chunks that only those needed. Returns how many files were removed."""
    every, names = made_at(place), place.names()
    needed: dict[tuple[str, int], Offset] = {}
    damaged: list[str] = []
    for catalog in readable(place, every[-most:], damaged):
        for topic in catalog.topics.values():
            for number, (first, _end) in enumerate(topic.partitions):
                needed[topic.id, number] = min(first, needed.get((topic.id, number), first))
    old = [f"catalogs/{made}.json" for made in every[:-most]]
    unneeded = [
        chunk.name
        for key, row in chunks(names).items()
        for chunk in row
        if key not in needed or chunk.end <= needed[key]
    ]
    return place.remove(old if damaged else [*old, *unneeded])  # nobody knows what a damaged catalog needs


def chosen(place: Place, moment: str | None) -> Catalog:
    """The newest catalog, or the newest that is not younger than a moment.

    :raises BackupFailed: there is none, it is damaged, or `moment` is no moment.
    """
    every = moments(place)
    count = len(every) if moment is None else bisect_right(every, _as_listed(moment.strip(), every) + "~")
    if not count:
        raise BackupFailed(f"there is no backup from {moment} or before; the first is from {every[0]}")
    damaged: list[str] = []
    for catalog in readable(place, [every[count - 1]], damaged):
        return catalog
    earlier = f". The moment before it is restored with --at {every[count - 2]}" if count > 1 else ""
    raise BackupFailed(damaged[0] + earlier)


def _as_listed(moment: str, every: list[str]) -> str:
    """A moment in the form of catalogs' names. A day means its end; without a zone it is local time, as everywhere."""
    if LISTED.fullmatch(moment):
        return moment.replace(":", "-")
    text = f"{moment}T23:59:59" if re.fullmatch(r"\d{4}-\d\d-\d\d", moment) else moment
    with suppress(InvalidArgument, OverflowError, ValueError):
        start = start_of("--at", text, int(datetime.now(UTC).timestamp() * 1000))
        if isinstance(start, str):
            named = {"earliest": every[0], "latest": every[-1]}
            return named.get(start) or datetime.fromtimestamp(int(start[1:]) // 1000, UTC).strftime(MOMENT)
    raise BackupFailed(
        f"--at {moment!r} is no moment. Write it as `nebula backup list` does ({every[-1]}), as 2026-11-25 or 2026-11-25T10:00:00, "
        "or as an age such as 2d"
    )
