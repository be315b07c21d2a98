"""Keeps a copy of the data directories from deleting the objects of the original cluster (tier rule 13).

A copy has the original's cluster ID, and finds its ID object. Only the processes differ. So the controller writes the
ID of its process to one object at each probe, and every node reads that. A lease of an unknown process is either from
before a restart, and expires, or another cluster renews it.

A copy that runs with the original's `--tier` deletes nothing while the original runs, and stops uploading after two
minutes.

Deletions pause for three minutes after a restart of all nodes. A copy takes the lease if the original is down for that
long.
"""

from contextlib import suppress
from typing import NamedTuple

from attrs import define

from nebula.broker.control.identity import Identity
from nebula.broker.control.links import Links
from nebula.broker.process.clock import DatedClock
from nebula.broker.tiers.id_object import StoreIdObject
from nebula.broker.tiers.store import TierStore
from nebula.buckets import ObjectMissing
from nebula.records.tier_metadata import lease_path

LEASE_S = 180.0
"""Seconds after which a lease that does not change has expired: three probes."""


class _ObservedLease(NamedTuple):
    content: bytes
    first_read_at: float


@define(eq=False, repr=False, slots=False)
class StoreLease:
    """One node's view of the lease object."""

    _store: TierStore
    _id_object: StoreIdObject
    _identity: Identity
    _links: Links
    _clock: DatedClock

    def __attrs_post_init__(self) -> None:
        self._known_processes = {self._identity.run}
        """The IDs of the cluster's processes that this node has seen."""
        self._foreign_lease: _ObservedLease | None = None
        """The lease of an unknown process, and when it was first read."""
        self._foreign_renewals = 0
        self.is_free = False
        """Whether no other cluster had the lease at the last reading."""

    @property
    def is_renewed_elsewhere(self) -> bool:
        """Whether another cluster is running. One change may be a write from before a restart that has arrived late."""
        return self._foreign_renewals > 1

    async def read(self) -> None:
        """Read the lease, and update `is_free`. :raises StoreError: the store fails."""
        path, lease = lease_path(self._identity.cluster), b""
        with suppress(ObjectMissing):
            lease = await self._store.request("get", lambda bucket: bytes(bucket.get(path)))
        self._known_processes.update(str(hello.get("run")) for hello in self._links.hellos().values())
        if not lease or lease.partition(b" ")[0].decode(errors="replace") in self._known_processes:
            self._foreign_lease = None
        elif self._foreign_lease is None or self._foreign_lease.content != lease:
            self._foreign_renewals += self._foreign_lease is not None
            self._foreign_lease = _ObservedLease(lease, self._clock.seconds())
        self.is_free = (
            self._foreign_lease is None or self._clock.seconds() >= self._foreign_lease.first_read_at + LEASE_S
        )
        if self.is_free:
            self._foreign_renewals = 0

    async def renew(self) -> None:
        """Take or renew the lease, if it is free. :raises StoreError: the store fails."""
        if self.is_free:
            lease = f"{self._identity.run} {self._clock.wall_ms()}\n".encode()
            await self._id_object.put(lease_path(self._identity.cluster), lambda: lease)
