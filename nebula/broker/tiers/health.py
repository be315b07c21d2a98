"""The problems of tiered storage that need an operator. `monitoring/health_checks.py` reports them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from nebula.broker.control.identity import Identity
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.replicas.replicas import Replicas
from nebula.broker.tiers.partition import TieredPartition
from nebula.broker.tiers.store import StoreFailure, TierStore
from nebula.cluster.configs import is_tiered
from nebula.model import GroupID
from nebula.records.tier_objects import cluster_prefix

FAILING_S = 3.0
"""Seconds for which requests must have failed before that is a problem."""


class TierProblem(NamedTuple):
    about: str
    text: str
    action: str
    affects_clients: bool = False


class TierHealth:
    def __init__(
        self,
        store: TierStore | None,
        identity: Identity,
        view: ClusterView,
        replicas: Replicas,
        links: Links,
        led: Mapping[GroupID, TieredPartition],
    ) -> None:
        self._store = store
        self._identity = identity
        self._view = view
        self._replicas = replicas
        self._links = links
        self._led = led
        self.url = store.bucket.url if store is not None else ""
        self.unknown: set[str] = set()
        """The folders of topics that the cluster did not know at the last probe."""

    def _differing(self) -> list[str]:
        return sorted(name for name, hello in self._links.hellos().items() if hello.get("tier", "") != self.url)

    def is_agreed(self) -> bool:
        """Whether all connected nodes have this node's bucket. Otherwise the next leader might not find what is uploaded."""
        return not self._differing()

    @property
    def outage(self) -> StoreFailure | None:
        """The store's failure, if it has lasted."""
        failure = self._store.failure if self._store is not None else None
        return failure if failure is not None and failure.latest - failure.since >= FAILING_S else None

    def problems(self) -> Iterator[TierProblem]:
        """All problems but the outage."""
        state, me = self._view.state, self._view.me.node
        if not state.tiered:
            return
        same = "Start every node with the same --tier."
        if self._store is None:
            if self._needs_bucket():
                yield TierProblem(me, f"{me} has no bucket, so it cannot serve records in tiered storage.", same, True)
            return
        if differing := self._differing():
            text = f"The bucket of {me}, {self.url}, is not that of {', '.join(differing)}, so nothing is uploaded."
            yield TierProblem(me, text, same)
        if keys_error := getattr(self._store.bucket, "keys_error", None):
            yield TierProblem(me, f"{me} still uses its previous keys: {keys_error}.", "Correct the keys file.")
        for partition in self._led.values():
            yield from self._of_partition(partition)
        for folder in sorted(self.unknown - state.tiered):
            text = f"{self.url}/{cluster_prefix(self._identity.cluster)}/{folder} belongs to no topic of this cluster."
            yield TierProblem(folder, text, "Nebula never deletes it. Delete it yourself if you do not need it.")

    def _needs_bucket(self) -> bool:
        """False once every tiered topic is deleted or switched off."""
        state = self._view.state
        topics = (state.topics.by_id[each] for each in state.tiered & state.topics.by_id.keys())
        replicas = self._replicas.by_name.values()
        return any(is_tiered(topic.configs) for topic in topics) or any(each.has_cold_records for each in replicas)

    def _of_partition(self, partition: TieredPartition) -> Iterator[TierProblem]:
        name, place = partition.replica.name, partition.replica.place
        assert place is not None
        folder = f"{self.url}/{partition.prefix}"
        trim = f"`nebula topic trim {place.topic} {place.partition} {{}}`"
        if partition.foreign is not None:
            text = f"{folder}/{partition.foreign} is not from the log of {name}, so the partition uploads nothing."
            action = (
                "After a restore of data directories, move the object out of the folder; after `nebula topic recreate`, all"
                " of its objects. Then run `nebula tier check`."
            )
            yield TierProblem(name, text, action)
        if (gap := partition.gap) is not None:
            text = f"The offsets {gap[0]} to {gap[1] - 1} of {name} are missing in {folder}. Consumers wait there."
            action = f"Restore the objects, or delete the records up to there with {trim.format(gap[1])}."
            yield TierProblem(name, text, action, True)
        for corrupt, why in partition.corrupt.items():
            if corrupt.end > partition.replica.log_start:
                text = f"{folder}/{corrupt} is corrupt: {why}. Consumers of {name} wait there."
                action = f"Restore the object, or delete the records up to there with {trim.format(corrupt.end)}."
                yield TierProblem(name, text, action, True)
        if partition.is_blocked:
            text = f"{name} uploads nothing, because its local log cannot be read: {partition.error}."
            yield TierProblem(name, text, "Check the disk, and run `nebula log verify`.")
