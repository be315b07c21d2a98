"""This node's identity: its name, its disk's incarnation, its cluster, and the cluster's founding record.

`identity.json` in the data directory is replaced atomically. `cluster_formation.py` explains how a node gets its
cluster.
"""

import json
import random
import re
import uuid
from typing import Any

from crc32c import crc32c

from nebula.broker.disk.space import DiskSpace, Unlimited, retry_if_disk_full
from nebula.levels import NEWEST, OLDEST, Level
from nebula.model import NodeName, StartRefused, Voter
from nebula.old_formats.identity import current_identity
from nebula.storage.disk import Disk
from nebula.storage.layout import NodeLayout
from nebula.supervisor.names import worker_of

NEWER = " (used by a newer release of Nebula)"
"""Appended to the stored node name. The first releases read no level, but compare names, and so refuse to start."""

WORKER_IDS = 1000
"""The step between the node IDs of a machine's consecutive worker nodes. Numbers at the end of names are lower."""


class Identity:
    """The contents of `identity.json`."""

    def __init__(self, disk: Disk, path: str, node: NodeName, incarnation: str, space: DiskSpace | None = None) -> None:
        self._disk, self._space = disk, space or Unlimited()
        self._path = path
        self.node = node
        self.incarnation = incarnation
        self.cluster = ""
        """Empty until the cluster is born or joined."""
        self.voters: tuple[Voter, ...] = ()
        """Group 0's voters at birth; empty on a node that joined later."""
        self.run = uuid.uuid4().hex
        """The ID of this process, which distinguishes two that run on copies of one directory."""
        self.secured = False
        """Whether the node communicates only with peers that have its secret."""
        self.auth_required = False
        """Whether clients must authenticate, unless a setting overrides it. In a cluster that was first open, this must
        be requested.
        """
        self.cluster_requires_auth = False
        """The last known value of the cluster's state, which applies until a restarted node has caught up.
        No setting overrides it."""
        self.token = ""
        """The id of the token by which the node has joined."""
        self.level: Level = 1
        """The highest level that was finalized while the node was there. At least `OLDEST` once it has a cluster."""
        self.founded = 0
        """The level at which the node and others founded their cluster; 0 if it joined one."""

    @classmethod
    def load(
        cls, disk: Disk, directory: str, node: NodeName, rng: random.Random, space: DiskSpace | None = None
    ) -> Identity:
        """Read the identity, or make a new incarnation for an empty directory.

        :raises StartRefused: the directory belongs to another node, or has partitions and no identity.
        """
        identity, layout = cls.read(disk, directory, node, space), NodeLayout(directory)
        if identity is not None:
            return identity
        if disk.exists(layout.partitions):
            raise StartRefused(
                f"NEB-1204 {directory} contains partitions but no identity.json. Restore that file. "
                "Otherwise use a new --data-dir, "
                "and keep this one: it may have the only copy of a partition. Nothing was changed."
            )
        identity = cls(disk, layout.identity, node, "%032x" % rng.getrandbits(128), space)
        identity.save()
        return identity

    @classmethod
    def read(cls, disk: Disk, directory: str, node: NodeName, space: DiskSpace | None = None) -> Identity | None:
        """Read the identity, if the directory has one.

        :raises StartRefused: it is corrupt, or belongs to another node or to a newer release.
        """
        path = NodeLayout(directory).identity
        if not disk.exists(path):
            return None
        stored = current_identity(_decode(disk.read_file(path), path))
        if stored["level"] > NEWEST:
            raise StartRefused(
                f"NEB-1211 data directory {directory} was used by a newer release of Nebula, in a cluster whose "
                "upgrade is finalized. "
                "Start the node with that release. Nothing was changed."
            )
        if stored["node"].removesuffix(NEWER) != node:
            raise StartRefused(
                f"NEB-1203 data directory {directory} belongs to node {stored['node'].removesuffix(NEWER)} of cluster "
                f"{stored['cluster'] or '(none yet)'}. "
                f"Start the node with --id {stored['node'].removesuffix(NEWER)}, or use another "
                "--data-dir. Nothing was changed."
            )
        identity = cls(disk, path, node, stored["incarnation"], space)
        identity.cluster = stored["cluster"]
        identity.voters = tuple(Voter(*v) for v in stored["voters"])
        identity.secured = bool(stored["secured"])
        identity.token = str(stored["token"])
        identity.auth_required = bool(stored["guarded"])
        identity.cluster_requires_auth = bool(stored.get("cluster_requires_auth", False))
        identity.founded = int(stored["founded"])
        identity.level = int(stored["level"])
        return identity

    @property
    def me(self) -> Voter:
        return Voter(self.node, self.incarnation)

    def save(self) -> None:
        """Write the identity durably, before anything depends on it."""
        stored = {
            "node": self.node + (NEWER if self.level >= OLDEST else ""),
            "incarnation": self.incarnation,
            "cluster": self.cluster,
            "voters": [list(v) for v in self.voters],
            "secured": self.secured,
            "guarded": self.auth_required,
            "cluster_requires_auth": self.cluster_requires_auth,
            "token": self.token,
            "founded": self.founded,
            "level": self.level,
        }
        data = json.dumps({**stored, "crc": _checksum(stored)}, indent=1).encode()
        retry_if_disk_full(self._space, self._disk.replace_file, self._path, data)

    @property
    def born_open(self) -> bool:
        """Whether the node belongs to a cluster whose nodes may have no secret yet."""
        return bool(self.cluster) and not self.secured

    def secure(self) -> None:
        """The whole cluster has a secret: from now on the node does not start without it."""
        if not self.secured:
            self.secured = True
            self.save()

    def require_auth(self) -> None:
        """Require clients to authenticate from now on."""
        if not self.auth_required:
            self.auth_required = True
            self.save()

    def follow_cluster_auth(self, is_required: bool) -> None:
        """Remember whether the cluster requires authentication."""
        if self.cluster_requires_auth != is_required:
            self.cluster_requires_auth = is_required
            self.save()

    def reach(self, level: Level) -> None:
        """Record that `level` is finalized, so that releases which do not support it refuse this data directory."""
        if level > self.level:
            self.level = level
            self.save()

    def adopt(self, cluster: str, voters: tuple[Voter, ...], founded: Level = 0) -> None:
        """Adopt a founding record or, with no voters, the membership of an existing cluster."""
        self.cluster, self.voters, self.founded = cluster, voters, founded
        self.level = founded or OLDEST
        self.save()


def _checksum(fields: dict[str, Any]) -> int:
    return crc32c(json.dumps(fields, sort_keys=True).encode())


def _decode(data: bytes, path: str) -> dict[str, Any]:
    """The fields of `identity.json`. Releases up to 0.3.0 write no checksum.

    :raises StartRefused: the file is corrupt.
    """
    try:
        stored = json.loads(data)
    except ValueError:
        stored = None
    if isinstance(stored, dict) and stored.keys() >= {"node", "incarnation", "cluster", "voters"}:
        crc = stored.pop("crc", None)
        if crc is None or crc == _checksum(stored):
            return stored
    raise StartRefused(
        f"NEB-1204 {path} is corrupt. Check the disk, and restore that file. "
        "Otherwise use a new --data-dir, and keep this one: "
        "it may have the only copy of a partition. Nothing was changed."
    )


def preferred_id(name: NodeName) -> int:
    """The preferred broker ID: the number that the name ends in, so that node 2 is n2; 0 if there is none.

    A machine's further worker nodes add multiples of 1000: n2.w3 is node 2002.
    No node has the ID 0, so n0 is node 1000, which no other name asks for.
    """
    machine, worker = worker_of(name)
    found = re.search(r"(?<![0-9])0*([0-9]{1,3})$", machine)
    return (int(found[1]) or WORKER_IDS) + WORKER_IDS * (worker - 1) if found is not None else 0
