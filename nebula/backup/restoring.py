"""Puts a backup back into a running cluster: all of it into a new one, or single topics into any.

While a topic is filled it takes nothing else, and keeps everything. Then groups get their offsets, and at last topics their own configs.
What was interrupted goes on where it was when it is begun again. What is damaged or refused is left out and named; the rest is restored.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from nebula.backup.batches import placed
from nebula.backup.catalog import BackupFailed, Catalog, KeptTopic
from nebula.backup.checking import Gap, uncovered, whole_batches
from nebula.backup.cluster_access import ClusterAccess, side_by_side
from nebula.backup.making import RESTORING, chunks
from nebula.backup.places import Place
from nebula.client import Node
from nebula.client.core.acls import Acl
from nebula.client.core.commits import CommittedOffset
from nebula.errors.client import ClientError, ConnectError, GroupNotEmpty, OutOfOrderSequence, TimedOut
from nebula.model import Offset, TopicPartition
from nebula.records.compaction import filler
from nebula.wire.errors import SECURITY_DISABLED

WHILE_FILLED = {
    RESTORING: "true",
    "retention.ms": "-1",
    "retention.bytes": "-1",
    "cleanup.policy": "delete",
    "min.insync.replicas": "1",
}
"""Configs of a topic that is being filled: old records would be deleted before the rest is there, and the cluster may have fewer nodes
than the topic asks for. A majority has each batch all the same."""
SENT = 1 << 20
"""Bytes of one request, unless its first batch is larger."""
TRIES, PAUSE_S = 20, 0.2
"""How often a request is sent that fails for a passing reason; and the first pause, which grows."""


class Wish(NamedTuple):
    """A topic to restore."""

    name: str
    """Its name in the backup."""
    into: str
    """Its name in the cluster."""


class Restoring:
    """One restoration. `notes` says what a person should know of it afterwards."""

    def __init__(
        self, cluster: ClusterAccess, place: Place, catalog: Catalog, configs: Mapping[str, str] | None = None
    ) -> None:
        """`configs` replace those that the topics had."""
        self._cluster = cluster
        self._client = cluster.client
        self._place = place
        self._catalog = catalog
        self._configs = dict(configs or {})
        self._chunks = chunks(place.names())
        self._opened: set[str] = set()
        """Topics that an interrupted restoration has finished."""
        self.notes: list[str] = []
        self.missing: dict[str, None] = {}
        """Sentences about what the backup should have brought back, and has not."""

    def look(self, wishes: list[Wish]) -> int:
        """Check that the topics can be restored, and return how many offsets they cover.

        :raises BackupFailed: one is not in the backup, or is in the cluster already.
        """
        there = set(self._client.topics())
        taken = [wish for wish in wishes if wish.into in there and not self._is_filled(wish.into)]
        # Topics are opened when all are full.
        opening = len(taken) < len(wishes) and all(wish.into in there for wish in wishes)
        if len({wish.into for wish in wishes}) < len(wishes):
            raise BackupFailed("two topics cannot be restored under one name")
        for wish in wishes:
            if wish.name not in self._catalog.topics:
                known = ", ".join(sorted(self._catalog.topics)[:5]) or "none"
                raise BackupFailed(f"the backup has no topic {wish.name!r}; it has: {known}")
        if taken and not (opening and self._are_full(wishes)):
            raise BackupFailed(
                f"the cluster has a topic {taken[0].into!r} already. Delete it, or restore this one under another name"
            )
        self._opened = {wish.into for wish in taken}
        return sum(end - first for wish in wishes for first, end in self._catalog.topics[wish.name].partitions)

    def _are_full(self, wishes: list[Wish]) -> bool:
        """Do the cluster's topics reach as far as those of the backup?"""
        for wish in wishes:
            wanted = self._catalog.topics[wish.name].partitions
            if len(self._client.describe_topic(wish.into, offsets=False).partitions) < len(wanted):
                return False
            places = [TopicPartition(wish.into, number) for number in range(len(wanted))]
            have = self._cluster.offsets(places)  # it waits for leaders
            if any(have[place][1] < end for place, (_first, end) in zip(places, wanted, strict=True)):
                return False
        return True

    def _is_filled(self, topic: str) -> bool:
        """Was its restoration interrupted?"""
        mark = self._client.topic_configs(topic).get(RESTORING)
        return mark is not None and mark.value == "true"

    def topics(self, wishes: list[Wish], told: Callable[[int], object]) -> None:
        """Create the topics and fill them. `told` is called with the number of offsets just covered."""
        there, nodes = set(self._client.topics()), len(self._client.nodes())

        def prepare(wish: Wish) -> None:
            topic = self._catalog.topics[wish.name]
            if wish.into not in there:
                configs = {**topic.configs, **self._configs, **WHILE_FILLED}
                self._client.create_topic(wish.into, len(topic.partitions), min(topic.replicas, nodes), configs)
            elif wish.into not in self._opened:
                self._cluster.set_configs(wish.into, {**self._configs, **WHILE_FILLED})

        side_by_side(prepare, wishes)
        for wish in wishes:
            topic = self._catalog.topics[wish.name]
            for number, (first, end) in enumerate(topic.partitions):
                self._partition(topic, TopicPartition(wish.into, number), first, end, told)

    def _partition(
        self, topic: KeptTopic, place: TopicPartition, first: Offset, end: Offset, told: Callable[[int], object]
    ) -> None:
        at, tries = self._end(place), 0
        for _batch in self._batches(topic.id, place, first, min(at, end)):
            pass  # the command that was interrupted has not said what is damaged there
        told(max(0, min(at, end) - first))
        while at < end:
            try:
                for data, behind in self._requests(topic.id, place, max(at, first), end):
                    self._cluster.put_back(place, data)
                    told(behind - max(at, first))
                    at, tries = behind, 0
            except ClientError as failed:  # some of it may be there
                tries += 1
                if not failed.retriable and not isinstance(failed, OutOfOrderSequence):  # that waits for a majority yet
                    raise
                if tries == TRIES:
                    text = f"{place} takes no more records. `nebula doctor` says why ({failed.text or failed.what})"
                    raise BackupFailed(f"{text}. Then type the command again: it goes on where it was") from failed
                self._cluster.pause(PAUSE_S * tries)
                at = self._end(place)
        if first:
            self._client.delete_records(*place, first)

    def _end(self, place: TopicPartition) -> Offset:
        return self._cluster.offsets([place])[place][1]

    def _requests(self, topic: str, place: TopicPartition, at: Offset, end: Offset) -> Iterator[tuple[bytes, Offset]]:
        """Batches from `at` on as they are sent, and where the log ends with them."""
        data = bytearray()
        for batch, base, after in self._batches(topic, place, at, end):
            if data and len(data) + len(batch) > SENT:
                yield bytes(data), at
                data.clear()
            data += placed(batch, base)
            at = after
        if at < end or not data:  # the last records were removed: an empty batch covers their offsets
            data += placed(filler(end - 1, end, 0), end - 1)
        yield bytes(data), end

    def _batches(
        self, topic: str, place: TopicPartition, at: Offset, end: Offset
    ) -> Iterator[tuple[memoryview, Offset, Offset]]:
        """The whole batches between two offsets, each with its first offset and its end."""

        def lost(gap: Gap) -> None:
            if gap.end > at and gap.first < end:
                self.missing[f"offsets {gap.first} to {gap.end - 1} of {place} ({gap.why})"] = None

        if at >= end:
            return
        row = self._chunks.get((topic, place.partition), ())
        for gap in uncovered(row, at, end):
            lost(gap)
        for chunk in row:
            if chunk.end > at and chunk.first < end:
                for batch, header in whole_batches(self._place, chunk, lost):
                    if header.end_offset > at and header.base_offset < end:
                        yield batch, header.base_offset, header.end_offset

    def open(self, wishes: list[Wish]) -> None:
        """Give the topics their own configs: from now on they take records."""

        def give(wish: Wish) -> None:
            own = {**self._catalog.topics[wish.name].configs, **self._configs}
            self._cluster.set_configs(wish.into, {**dict.fromkeys(WHILE_FILLED), **own})

        side_by_side(give, [wish for wish in wishes if wish.into not in self._opened])

    @contextmanager
    def _unless_refused(self, what: str) -> Iterator[None]:
        """A refusal leaves out one part. It would come again each time, and the topics would stay closed for good."""
        try:
            yield
        except GroupNotEmpty:
            self.notes.append(f"{what} has members, and keeps its own offsets")
        except ClientError as refused:
            if refused.retriable or isinstance(refused, ConnectError | TimedOut):
                raise
            if refused.kafka_code == SECURITY_DISABLED:
                self.notes.append(f"{what} are left out: nobody logs in to this cluster")
            else:
                self.missing[f"{what} ({refused.text or refused.what})"] = None

    def _within(self, rows: Iterable[Sequence[Any]]) -> Iterator[tuple[TopicPartition, Offset, Sequence[Any]]]:
        """Of rows that begin with topic, partition and offset, those of the backup's partitions, and no further than their ends.

        A group may have read records of a transaction that was still open. Their offsets will be those of other records.
        """
        for topic, number, offset, *rest in rows:
            if topic in self._catalog.topics and number < len(spans := self._catalog.topics[topic].partitions):
                yield TopicPartition(topic, number), min(offset, spans[number][1]), rest

    def groups(self) -> None:
        """Set the groups' offsets, unless topics are open already: then they were set, and may have moved on."""
        if not self._opened:
            side_by_side(self._group, self._catalog.groups)
            side_by_side(self._share_group, self._catalog.share_groups)

    def _group(self, group: str) -> None:
        found = self._within(
            (row.topic, row.partition, row.offset, row.metadata) for row in self._catalog.groups[group]
        )
        if offsets := {place: CommittedOffset(offset, *rest) for place, offset, rest in found}:
            with self._unless_refused(f"group {group}"):
                self._cluster.commit(group, offsets)

    def _share_group(self, group: str) -> None:
        if starts := {place: start for place, start, _rest in self._within(self._catalog.share_groups[group])}:
            with self._unless_refused(f"share group {group}"):
                self._cluster.begin_share(group, starts)

    def access(self) -> None:
        """Put back users, rights, quotas and the configs of the whole cluster. What the cluster has beside them stays."""
        catalog = self._catalog
        if catalog.defaults:
            with self._unless_refused("the cluster's configs"):
                self._cluster.set_configs(None, dict(catalog.defaults))
        if catalog.users:
            with self._unless_refused("the users"):
                self._users(catalog.users)
        if catalog.rules:
            with self._unless_refused("the rights"):
                self._client.add_acls(Acl(**rule) for rule in catalog.rules)
        for quota in catalog.quotas:
            with self._unless_refused("quotas"):
                self._client.alter_quota(quota["entity"], quota["values"])

    def _users(self, rows: list[list[Any]]) -> None:
        there = {user.name for user in self._client.users()}
        nodes = self._client.nodes()
        side_by_side(
            lambda row: self._set_credential(nodes, json.dumps(row)), [row for row in rows if row[0] not in there]
        )
        both = sorted(there.intersection(row[0] for row in rows))
        if both:
            self.notes.append(f"users that the cluster has already keep their passwords: {', '.join(both)}")

    def _set_credential(self, nodes: list[Node], row: str) -> None:
        """Have any node do it: some may be down."""
        for node in nodes:
            try:
                return self._client.order(node.id, "credentials", row)
            except ClientError as failed:
                if not failed.retriable or node is nodes[-1]:
                    raise
