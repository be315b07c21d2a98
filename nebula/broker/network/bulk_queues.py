"""BulkQueues: how much waits on the bulk connection to each peer, measured by the time that the link needs for it.

Everything for a peer waits behind what is queued: new records, the controller's log, and probes.
Appends can as well wait in their logs, so a leader queues only enough to keep the link busy.
"""

from typing import NamedTuple

from nebula.broker.network.peers import BULK_LIMIT, Peers
from nebula.model import NodeName, Voter

SHORT_S = 0.5
"""The time in which a link sends a short queue. Its rate is measured over the same time."""
MIN_SHORT_BYTES, MAX_SHORT_BYTES = 128 << 10, 8 << 20
"""The bounds of a short queue. The maximum also applies where the system does not report a connection's progress."""
FULL_S = 1.0
"""The time in which a link sends a full queue, to which no append is added. The commit budget keeps the queues of a
majority shorter, so this limits those of slower followers."""
MIN_FULL_BYTES, MAX_FULL_BYTES = 4 << 20, BULK_LIMIT * 3 // 4
"""The bounds of a full queue. An append that `PeerLink` drops would make the follower reject those behind it."""


class _Rate(NamedTuple):
    measured_at: float
    acknowledged: int
    bytes_per_s: float


class BulkQueues:
    """Implements `FollowerQueues` for the `CatchUpPacer`."""

    def __init__(self, peers: Peers, memory: int) -> None:
        """:param memory: the bytes for the queues of all peers."""
        self._memory = memory
        self._peers = peers
        self._rates: dict[NodeName, _Rate] = {}

    def is_full(self, follower: Voter) -> bool:
        links = self._peers.channels(follower.node)
        if links is None or (connection := links[1].protocol_now) is None:
            return False
        queued = connection.pending_bytes + links[1].size
        if queued >= min(self._memory // len(self._peers.addresses), MAX_FULL_BYTES):
            return True
        progress = connection.send_progress() if queued >= MIN_FULL_BYTES else None
        return progress is not None and queued >= FULL_S * self._rate(follower.node, progress.acknowledged)

    def is_short(self, follower: Voter) -> bool:
        links = self._peers.channels(follower.node)
        if links is None or (connection := links[1].protocol_now) is None:
            return True
        progress = connection.send_progress()
        if progress is None:
            return connection.pending_bytes + links[1].size < MAX_SHORT_BYTES
        limit = SHORT_S * self._rate(follower.node, progress.acknowledged)
        return progress.unsent + links[1].size < min(max(limit, MIN_SHORT_BYTES), MAX_SHORT_BYTES)

    def _rate(self, name: NodeName, acknowledged: int) -> float:
        """The bytes per second that a peer has acknowledged lately. A new connection has none."""
        now, rate = self._peers.seconds(), self._rates.get(name)
        if rate is None or acknowledged < rate.acknowledged:
            rate = self._rates[name] = _Rate(now, acknowledged, 0.0)
        elif now >= rate.measured_at + SHORT_S:
            bytes_per_s = (acknowledged - rate.acknowledged) / (now - rate.measured_at)
            rate = self._rates[name] = _Rate(now, acknowledged, bytes_per_s)
        return rate.bytes_per_s
