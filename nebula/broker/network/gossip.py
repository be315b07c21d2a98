"""GossipProtocol: GossipCluster over UDP. Datagrams and time in, datagrams and events out; nothing is decided here."""

import random
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.error import CannotListenError, DNSLookupError, InvalidAddressError
from twisted.internet.protocol import DatagramProtocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula import __version__
from nebula.addresses import is_address, plain_if_address, text_of
from nebula.broker.network.host_names import look_up
from nebula.broker.network.listeners import Listeners, listen_refusal
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.counters import Sample
from nebula.broker.process.turns import SocketClass
from nebula.broker.security.trust.node_trust import NodeTrust
from nebula.broker.security.trust.stage import SecurityStage
from nebula.gossip import GossipCluster, Member, Seal
from nebula.gossip.cluster import GossipSettings
from nebula.gossip.member import Status
from nebula.gossip.seal import MAGIC
from nebula.model import NodeName, StartRefused, Voter
from nebula.ports import Ports

TICK = 0.1
"""Seconds; shorter than a probe's timeout, and cheap."""
SETTINGS = GossipSettings(calm_interval=1.0)
"""Fail-over does not wait for gossip (`replicas/presence.py`), so an idle node need not wake for it often."""
RESOLVED_FOR = 30.0
"""Seconds for which a resolved address is used: a changed DNS entry is found soon, without a lookup per ping."""
MAX_NAMES = 1024
"""The maximum number of cached host names, which bounds memory whatever members advertise."""


def gossip_cluster(
    me: Voter,
    cluster: str,
    seeds: Iterable[tuple[str, int]],
    listeners: Listeners,
    rng: random.Random,
    clock: DatedClock,
) -> GossipCluster:
    """Create a starting node's gossip state.
    `cluster` is its cluster ID, if it has one; `seeds` are the members to contact first."""
    host, port = listeners.gossip
    member = Member(me.node, me.incarnation, host, port, __version__, {"raft": listeners.raft_address[1]})
    return GossipCluster(member, cluster, list(seeds), rng, clock.seconds(), clock.wall_ms(), SETTINGS)


def gossip_seal(node: NodeName, trust: NodeTrust | None, rng: random.Random) -> Seal | None:
    """Create the `Seal` that protects this node's datagrams; None in an open cluster."""
    return Seal(trust.gossip_keys(), node, int(time.time() * 1000), rng) if trust is not None else None


class GossipProtocol(DatagramProtocol):
    """One node's gossip. `listen` starts it.

    :param on_event: called with (name, "alive" | "suspect" | "dead" | "left" | "updated").
    :param seconds: a clock that is never set; the one `cluster` was made with.
    :param seal: encrypts and decrypts the datagrams of a secured cluster.
    :param trust: provides the cluster's security stage.
    """

    log = Logger()
    noisy = False

    def __init__(
        self,
        cluster: GossipCluster,
        reactor: Any,
        on_event: Callable[[NodeName, str], object],
        seconds: Callable[[], float] = time.monotonic,
        seal: Seal | None = None,
        trust: NodeTrust | None = None,
    ) -> None:
        self.seal = seal
        self._trust = trust
        self.cluster = cluster
        self._reactor = reactor
        self._on_event = on_event
        self._seconds = seconds
        self._timer: Any = None
        self._rests = False
        """The next tick is further off than `TICK`."""
        self._port: Any = None
        self._stopped = False
        self.apart: set[tuple[str, int]] = set()
        """Addresses to which nothing is sent, because a development cluster simulates a cut link."""
        self._host = ""
        """The host on which the gossip port listens."""
        self._resolved: dict[str, tuple[str, float]] = {}
        """For each host name, its address ("" while it is being resolved or is unknown) and the time to
        resolve it again."""

    def listen(self, host: str, port: int) -> None:
        """Start listening at this address.

        :raises StartRefused: the address cannot be bound.
        """
        self._host = host
        try:
            self._port = self._reactor.listenUDP(port, self, host)
            self._port.socket_class = SocketClass.GOSSIP
        except CannotListenError as error:
            raise listen_refusal(f"UDP {text_of((host, port))} (gossip)", error) from error
        except InvalidAddressError as error:
            raise StartRefused(
                f"NEB-1206 gossip needs an IP address, but {host!r} is a host name. "
                "Set --host to an address that `ip address` lists, such as 127.0.0.1"
            ) from error

    def close(self) -> Deferred[None]:
        """Announce the departure and close the port. Fires when it is closed."""
        if self._port is None:
            return succeed(None)
        self.stop()
        return maybeDeferred(self._port.stopListening)

    def raft_address(self, name: NodeName) -> tuple[str, int] | None:
        """A member's Raft address; None if gossip does not know it."""
        known = self.cluster.members().get(name)
        if known is None:
            return None
        member, port = known.member, known.member.meta.get("raft")
        return member.host, port if isinstance(port, int) and 0 < port < 65536 else Ports.of(member.port).raft

    def start(self) -> None:
        """Begin to tick; done by `startProtocol` when the port listens."""
        if self._timer is None and not self._stopped:
            self._tick()

    def stop(self) -> None:
        """Announce the departure and stop gossiping."""
        if self._stopped:
            return
        self._cancel()
        self.cluster.leave(self._seconds())
        self.flush()
        self._stopped = True

    def flush(self) -> None:
        """Send pending datagrams and report pending events. Call this after any outside call to `cluster`."""
        if self._rests and not self.cluster.is_calm:
            self._wait(0.0)
        for data, (host, port) in self.cluster.outgoing():
            address = self._address(host)
            if address and (host, port) not in self.apart:
                self._write(data, (address, port))
        for name, what in self.cluster.events():
            self.log.info("gossip: {name} {what}", name=name, what=what)
            try:
                self._on_event(name, what)
            except Exception:
                self.log.failure("gossip: a listener failed to handle that {name} is {what}", name=name, what=what)

    def samples(self) -> Iterator[Sample]:
        """Metrics: the number of gossip members in each state."""
        states = Counter(member.status for member in self.cluster.members().values())
        for status in Status:
            yield "nebula_gossip_members", (str(status),), states[status]

    # ── Twisted's hooks ─────────────────────────────────────────────────────────────────────────────────────────────

    def startProtocol(self) -> None:
        self.start()

    def stopProtocol(self) -> None:
        """The port is closed, in order or not: nothing can be sent any more."""
        self._cancel()
        self._stopped = True

    def datagramReceived(self, data: bytes, addr: Any) -> None:
        opened = data if self.seal is None else self.seal.open(data, self._seconds())
        if (
            opened is None
            and self._trust is not None
            and self._trust.stage < SecurityStage.CLOSED
            and not data.startswith(MAGIC)
        ):
            opened = data  # of a node that has no secret yet
        if opened is not None and not self._stopped:
            self.cluster.receive(opened, (plain_if_address(addr[0]), addr[1]), self._seconds())
            self.flush()

    # ── inside ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _tick(self) -> None:
        self._timer = None
        try:
            self.cluster.tick(self._seconds())
        finally:
            self._wait(self.cluster.rest())
        self.flush()

    def _wait(self, rest: float) -> None:
        self._cancel()
        self._timer, self._rests = self._reactor.callLater(max(rest, TICK), self._tick), rest > TICK

    def _cancel(self) -> None:
        self._rests = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _write(self, data: bytes, address: tuple[str, int]) -> None:
        if self.transport is None or self._stopped:
            return
        try:
            bare = self.seal is None or (self._trust is not None and self._trust.stage < SecurityStage.SPEAKS)
            self.transport.write(data if bare or self.seal is None else self.seal.close(data), address)
        except (OSError, ValueError) as error:  # no route, a full buffer, a wrong family: UDP may lose anything
            self.log.debug("gossip: cannot send to {address}: {error}", address=address, error=error)

    def _address(self, host: str) -> str:
        """The address of `host`. Empty while it is unknown; datagrams to it are then dropped, which UDP allows."""
        if is_address(host):
            return f"::ffff:{host}" if self._host == "::" and ":" not in host else host
        known, until = self._resolved.get(host, ("", 0.0))
        now = self._seconds()
        if now >= until and (host in self._resolved or len(self._resolved) < MAX_NAMES):
            self._resolved[host] = (known, now + RESOLVED_FOR)
            look_up(self._reactor, host).addCallback(self._found, host).addErrback(self._unknown, host)
            known, _ = self._resolved[host]  # a resolver may return synchronously
        return known

    def _found(self, addresses: list[str], host: str) -> None:
        """Keep the first address that this socket can send to. :raises DNSLookupError: there is none."""
        able = [each for each in map(self._address, addresses) if (":" in each) == (":" in self._host)]
        if not able:
            raise DNSLookupError(f"it resolves to {', '.join(addresses)}, but gossip listens on {self._host}")
        self._resolved[host] = (able[0], self._seconds() + RESOLVED_FOR)

    def _unknown(self, failure: Failure, host: str) -> None:
        """Keep the old address: a resolver that is down must not take gossip with it. Ask again soon."""
        self.log.warn("gossip: cannot resolve {host}: {error}", host=host, error=failure.getErrorMessage())
        self._resolved[host] = (self._resolved[host][0], self._seconds() + 2.0)
