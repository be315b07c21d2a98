"""The problems of tiered storage that need an operator. `health/monitoring/health_checks.py` reports them."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from attrs import define

from nebula.broker.control.identity import Identity
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.tiers.id_object import StoreIdObject
from nebula.broker.tiers.lease import StoreLease
from nebula.broker.tiers.partition import TieredPartition
from nebula.broker.tiers.store import StoreFailure, StoreOperation, TierStore
from nebula.cluster.configs import is_tiered
from nebula.model import GroupID
from nebula.records.tier_metadata import id_object_path
from nebula.records.tier_objects import cluster_prefix

EFFECTS: dict[StoreOperation, str] = {
    "list": "cannot list its objects",
    "put": "cannot upload",
    "delete": "cannot delete its expired objects",
}
CHECK_STORE = "Check the store and the keys with `nebula tier check`. The node retries by itself."


class TierProblem(NamedTuple):
    about: str
    text: str
    action: str
    affects_clients: bool = False


@define(eq=False, repr=False, slots=False)
class TierHealth:
    """Detects the problems of one node's tiered storage, and decides whether it may change the bucket."""

    _store: TierStore | None
    _id_object: StoreIdObject | None
    _lease: StoreLease | None
    _identity: Identity
    _view: ClusterView
    _replicas: Replicas
    _links: Links
    _led: Mapping[GroupID, TieredPartition]

    def __attrs_post_init__(self) -> None:
        self.url = self._store.bucket.url if self._store is not None else ""
        self.unknown: set[str] = set()
        """The folders of topics that the cluster did not know at the last probe."""

    def _nodes_with_other_bucket(self) -> list[str]:
        return sorted(name for name, hello in self._links.hellos().items() if hello.get("tier", "") != self.url)

    def may_change(self) -> bool:
        """Whether this node may upload and delete.
        If a connected node has another URL, the next leader might not find the objects."""
        if self._lease is not None and self._lease.is_renewed_elsewhere:
            return False
        return self._id_object is not None and self._id_object.is_verified and not self._nodes_with_other_bucket()

    def may_delete(self) -> bool:
        """Whether this node may delete objects (tier rule 13)."""
        has_lease = self._lease is not None and self._lease.is_free
        return has_lease and self.may_change()

    def _lasting_failures(self) -> dict[StoreOperation, StoreFailure]:
        failures = self._store.failures if self._store is not None else {}
        return {operation: each for operation, each in failures.items() if each.has_lasted}

    @property
    def outage(self) -> StoreFailure | None:
        """The store's persistent failures, merged into one. Operations that fail for the same cause are named once."""
        failures = sorted(self._lasting_failures().values())
        errors = {each.error.partition(": ")[2]: each.error for each in reversed(failures)}
        return failures[0]._replace(error="; ".join(reversed(errors.values()))) if failures else None

    @property
    def effect_without_uploads(self) -> str:
        """The effect of an outage that does not stop uploads; empty if it does."""
        failing = self._lasting_failures().keys()
        if failing & {"put", "list"} or not self.may_change():
            return ""
        if "get" in failing:
            return "Consumers of records that are only in the bucket wait."
        return "Uploads and reads continue, but expired and deleted records stay in the bucket."

    def problems(self) -> Iterator[TierProblem]:
        """All problems but the outage."""
        state, me = self._view.state, self._view.me.node
        if not state.tiered:
            return
        advice = "Start every node with the same --tier."
        if self._store is None:
            if self._needs_bucket():
                yield TierProblem(
                    me,
                    f"{me} has no bucket, so it cannot serve records in tiered storage.",
                    advice,
                    affects_clients=True,
                )
            return
        yield from self._id_object_problems()
        if self._lease is not None and self._lease.is_renewed_elsewhere:
            text = f"Another running cluster with this one's ID uses {self.url}, so {me} uploads and deletes nothing."
            action = "One of them was started from a copy of the data directories. Stop it, or remove its --tier."
            yield TierProblem(me, text, action)
        if differing := self._nodes_with_other_bucket():
            text = f"The bucket of {me}, {self.url}, is not that of {', '.join(differing)}, so nothing is uploaded."
            yield TierProblem(me, text, advice)
        yield from self.keys_problems()
        for partition in self._led.values():
            yield from self._partition_problems(partition)
        for folder in sorted(self.unknown - state.tiered):
            text = f"{self.url}/{cluster_prefix(self._identity.cluster)}/{folder} belongs to no topic of this cluster."
            command = self._restore_command(folder)
            action = f"Nebula never deletes it. Read it with {command}, or delete it if you do not need it."
            yield TierProblem(folder, text, action)

    def keys_problems(self) -> Iterator[TierProblem]:
        """A problem if the latest request has found the keys file or its CA bundle unusable."""
        me = self._view.me.node
        if self._store is not None and (keys_error := getattr(self._store.bucket, "keys_error", None)):
            yield TierProblem(me, f"{me} still uses its previous keys: {keys_error}.", "Correct the keys file.")

    def _restore_command(self, topic_id: str) -> str:
        return f"`nebula backup restore {self.url} --tier-only -t {topic_id}=NEW_NAME`"

    def _id_object_problems(self) -> Iterator[TierProblem]:
        assert self._id_object is not None
        recorded, me = self._view.state.tier_store, self._view.me.node
        consequence = f"so {me} uploads and deletes nothing"
        if recorded is not None and recorded.url != self.url:
            text = f"The cluster's bucket is {recorded.url}, but {me} has --tier {self.url}, {consequence}."
            action = (
                f"Start {me} with --tier {recorded.url}. "
                "If you have copied the bucket to move it, run `nebula tier adopt`."
            )
            yield TierProblem(me, text, action, affects_clients=True)
        elif recorded is not None and self._id_object.is_wrong:
            id_object = f"{self.url}/{id_object_path(self._identity.cluster, recorded.store_id)}"
            text = f"The store of {me} is not the cluster's, because {id_object} does not exist there, {consequence}."
            action = (
                f"Correct the endpoint in the keys file of {me}. "
                "If only that object was deleted, run `nebula tier adopt`."
            )
            yield TierProblem(me, text, action, affects_clients=True)
        elif recorded is None and self._id_object.refusal and self._view.controller_id == self._view.my_id:
            text = f"Nothing is uploaded until all nodes have the same, right store: {self._id_object.refusal}."
            action = (
                "Correct --tier and the keys files. If they are right and objects are lost, run `nebula tier adopt`."
            )
            yield TierProblem(me, text, action, affects_clients=True)

    def _needs_bucket(self) -> bool:
        """False once every tiered topic is deleted or switched off."""
        state = self._view.state
        topics = (state.topics.by_id[each] for each in state.tiered & state.topics.by_id.keys())
        replicas = self._replicas.by_name.values()
        return any(is_tiered(topic.configs) for topic in topics) or any(each.has_cold_records for each in replicas)

    def _partition_problems(self, partition: TieredPartition) -> Iterator[TierProblem]:
        assert self._id_object is not None
        name, lasting = partition.replica.name, self._lasting_failures()
        if not self._id_object.is_wrong:  # another store says nothing about the objects
            yield from self._object_problems(partition)
        for operation, failure in partition.failures.items():
            if failure.has_lasted and operation not in lasting:
                yield TierProblem(name, f"{name} {EFFECTS[operation]}: {failure.error}.", CHECK_STORE)
        for failure in partition.unreadable.values() if "list" not in lasting else ():
            if failure.has_lasted:
                action = (
                    "Make the object readable: "
                    "check its storage class, its encryption key, and the permissions of the keys."
                )
                yield TierProblem(
                    name, f"{failure.error}. Consumers of {name} wait there.", action, affects_clients=True
                )
        if partition.is_blocked:
            text = f"{name} uploads nothing, because its local log cannot be read: {partition.error}."
            yield TierProblem(name, text, "Check the disk, and run `nebula log verify`.")

    def _object_problems(self, partition: TieredPartition) -> Iterator[TierProblem]:
        name, tp = partition.replica.name, partition.replica.tp
        assert tp is not None
        folder = f"{self.url}/{partition.prefix}"
        skip_advice = (
            f"If that is impossible, give up only these records with `nebula tier skip {tp.topic} {tp.partition} {{}}`."
        )
        if foreign := partition.foreign:
            later = f", and neither are the {len(foreign) - 1:,} objects after it" if foreign[1:] else ""
            text = f"{folder}/{foreign[0]} is not from the log of {name}{later}, so the partition uploads nothing."
            action = (
                "Their records were acknowledged: "
                f"save them with {self._restore_command(partition.prefix.split('/')[-2])}. Then move"
                " them out of the folder (after `nebula topic recreate`, all objects), and run `nebula tier check`."
            )
            yield TierProblem(name, text, action)
        if (gap := partition.gap) is not None:
            text = (
                f"The offsets {gap[0]} to {gap[1] - 1} of {name} are missing in {folder}. Consumers wait there, and the"
                " partition deletes no local files."
            )
            action = f"Check that --tier is right, and restore the objects. {skip_advice.format(gap[0])}"
            yield TierProblem(name, text, action, affects_clients=True)
        for corrupt, why in partition.corrupt.items():
            if corrupt.end > (start := partition.replica.log_start):
                text = f"{folder}/{corrupt} is corrupt: {why}. Consumers of {name} wait there."
                yield TierProblem(
                    name,
                    text,
                    f"Restore the object. {skip_advice.format(max(start, corrupt.first))}",
                    affects_clients=True,
                )
