"""The SWIM protocol of one node, without I/O.
Incoming datagrams change the table; outgoing ones are kept until the caller fetches them.

Rules:

1. It reads no clock, draws no randomness it was not given, and sends nothing. Inputs are `tick(now)` and
   `receive(data, address, now)`. After each of these calls the caller fetches `outgoing()` and `events()`.
2. `receive` never raises, whatever the datagram, and its work is bounded by the datagram's size.
   Only sending the full state costs more, and that is rate-limited.
3. Nothing from an address is accepted or stored before the address is verified (`Cookies`).
"""

import hashlib
import math
from collections import OrderedDict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from random import Random

from nebula.gossip.failure_detection import (
    MAX_PROBES,
    KnownMember,
    LocalHealth,
    MemberEvent,
    Probe,
    Purpose,
    Table,
)
from nebula.gossip.member import (
    MAX_NAME,
    MAX_NUMBER,
    UNSPECIFIED,
    Claim,
    Member,
    MemberState,
    Scalar,
    Status,
    check_member,
    check_text,
    encode_meta,
)
from nebula.gossip.messages import (
    MAX_CLAIMS,
    MAX_DATAGRAM,
    PADDED_PING_BYTES,
    Datagram,
    DatagramKind,
    decode,
    encode,
    encode_claim,
)
from nebula.model import DecodeError, NodeName
from nebula.ports import HostPort

MAX_OUTGOING = 4096
"""Datagrams kept for a caller that does not fetch them; UDP may lose any of them anyway."""
MAX_BURST = 32
"""The maximum number of addresses that get a datagram at once: seeds, members after a join, or at a leave."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GossipSettings:
    """The timing and the limits of the gossip protocol. Times are in seconds."""

    probe_interval: float = 0.3
    calm_interval: float = 0.0
    """The interval between probes while the cluster is healthy, if that is longer than the normal one."""
    probe_timeout: float = 0.15
    """The time without an ack after which other members are asked to ping.
    After three times as long, the target is suspect."""
    indirect: int = 3
    suspicion_min: float = 1.0
    suspicion_max: float = 2.0
    """The suspicion timeout while only one member suspects.
    With two members no third can confirm, so the minimum applies."""
    worst_health: int = 4
    """The highest health score: a cluster that lost most of its members must still notice the next
    death within seconds."""
    gossip_interval: float = 0.1
    fanout: int = 3
    retransmit: int = 3
    join_interval: float = 2.0
    """The interval between pings to seeds without a live member, and to a dead member.
    A node without live members uses the probe interval."""
    pull_first: float = 1.0
    """Wait before the first pull. It finds members that were missed when all started at once.
    Each later wait is twice as long."""
    pull_interval: float = 10.0
    pulls_per_second: int = 10
    """How many full states a node sends per second: with 512 members each takes 50 datagrams."""
    pause: float = 0.5
    """A longer gap between ticks means that this process was stopped, so silence says nothing about others."""
    dead_kept: float = 600.0
    left_kept: float = 60.0
    max_members: int = 512


class GossipCluster:
    """This node's part in the protocol.

    :param me: with the address that others should use; host "0.0.0.0" means the one its datagrams come from.
    :param cluster: the cluster's name; empty while the node belongs to none.
    :param seeds: addresses to ping for as long as no live member is known there.
    :param rng: cookies and nonces come from it.
        Others see nonces, so they must be unpredictable: pass a SystemRandom.
    :param generation: where `me`'s number begins.
        It must be higher than at any earlier start; for example, the wall clock in ms.
    """

    def __init__(
        self,
        me: Member,
        cluster: str,
        seeds: Sequence[HostPort],
        rng: Random,
        now: float,
        generation: int = 1,
        settings: GossipSettings | None = None,
    ) -> None:
        check_member(me)
        encode_meta(me.meta)
        check_text("cluster", cluster, MAX_NAME, may_be_empty=True)
        self.settings = config = settings or GossipSettings()
        self.cluster = cluster
        self.health = LocalHealth(config.worst_health)
        self._seen_cluster = cluster
        """The cluster that this node talks to.
        Without a name of its own it is the first one heard; all others are ignored."""
        self._me = Claim(me, Status.ALIVE, generation)
        self._seeds = [seed for seed in dict.fromkeys(seeds) if seed != me.address]
        self._seed_names: dict[HostPort, NodeName] = {}
        self._rng = rng
        self._now = now
        self._cookies = Cookies(rng, 2 * config.max_members)
        self._broadcasts = Broadcasts(config.retransmit)
        self._table = Table(config.max_members, config.suspicion_min, config.suspicion_max, self._broadcasts.put)
        self._probes: dict[int, Probe] = {}
        self._round: list[NodeName] = []
        self._due = {"probe": now, "join": now, "gossip": now, "pull": now + config.pull_first, "ration": now}
        self._rest = 0.0
        self._pull_wait = config.pull_first
        self._pulls_left = config.pulls_per_second
        self._outgoing: list[tuple[bytes, HostPort]] = []
        self._broadcasts.put(self._me)

    # ── public interface ────────────────────────────────────────────────────────────────────────────────────────────

    def outgoing(self) -> list[tuple[bytes, HostPort]]:
        """The datagrams to send. Each is returned once. A host may be a name if a seed was given by name."""
        outgoing, self._outgoing = self._outgoing, []
        return outgoing

    def events(self) -> list[MemberEvent]:
        """The status changes of other members: (name, "alive" | "suspect" | "dead" | "left" | "updated").
        Each is returned once."""
        events = list(self._table.events)
        self._table.events.clear()
        return events

    def members(self) -> dict[NodeName, MemberState]:
        """All known members, this node included."""
        me = MemberState(self._me.member, self._me.status, self._me.number)
        return {me.member.name: me, **self._table.states()}

    def update_meta(self, meta: Mapping[str, Scalar]) -> None:
        """Change the hints that this node gives about itself.

        :raises ValueError: meta is not flat or too large.
        """
        encode_meta(meta)
        if dict(meta) != dict(self._me.member.meta):
            self._announce(
                replace(self._me, member=replace(self._me.member, meta=dict(meta)), number=self._me.number + 1)
            )

    def set_cluster(self, name: str) -> None:
        """Record that this node has founded or joined the cluster `name`.

        The table is cleared, because it may describe another cluster.
        The previously known members are pinged at once, so those of this cluster come back as "alive" within a round
        trip.
        """
        check_text("cluster", name, MAX_NAME)
        if name == self.cluster:
            return
        known = [entry.member for entry in self._table.live()]
        self.cluster = self._seen_cluster = name
        self._table.clear()
        self._broadcasts.clear()
        self._probes.clear()
        self._seed_names.clear()
        self._announce(self._me)
        for member in known[:MAX_BURST]:
            self._ping(Purpose.JOIN, member.name, member.address)

    def leave(self, now: float) -> None:
        """Announce that this node leaves. Afterwards it ignores datagrams, and sends none."""
        if self._has_left:
            return
        self._now = now
        self._announce(Claim(self._me.member, Status.LEFT, self._me.number))
        for entry in self._sample_members(MAX_BURST):
            self._send(DatagramKind.GOSSIP, entry.member.address, claims=[encode_claim(self._me)])

    @property
    def _has_left(self) -> bool:
        return self._me.status is Status.LEFT

    def _announce(self, claim: Claim) -> None:
        self._me = claim
        self._broadcasts.put(claim)

    # ── time ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def tick(self, now: float) -> None:
        """Run the timers that are due at `now`. Call it about every 0.1 s, or after `rest`."""
        gap, self._now = now - self._now, now
        if self._has_left:
            return
        if not 0 <= gap <= self.settings.pause + self._rest:
            self._shift_deadlines(gap)
        self._rest = 0.0
        for name in self._table.expire(now, self.settings.dead_kept, self.settings.left_kept):
            self._broadcasts.drop(name)
        for probe in list(self._probes.values()):
            self._check_probe(probe)
        config = self.settings
        if self._is_due("ration", 1.0):
            self._pulls_left = config.pulls_per_second
        if self._is_due("probe", max(self.health.scale(config.probe_interval), config.calm_interval * self.is_calm)):
            self._probe_next()
        if self._is_due("join", config.join_interval if self._table.live() else config.probe_interval):
            self._join()
        if self._is_due("pull", self._pull_wait):
            self._pull_wait = min(config.pull_interval, 2 * self._pull_wait)
            for entry in self._sample_members(1):
                self._send(DatagramKind.PULL, entry.member.address, claims=[encode_claim(self._me)])
        if self._broadcasts and self._is_due("gossip", config.gossip_interval):
            for entry in self._sample_members(config.fanout):
                if self._broadcasts:
                    self._send(DatagramKind.GOSSIP, entry.member.address)

    @property
    def is_calm(self) -> bool:
        """Whether there are other members, none is suspect, and no update or ack is outstanding."""
        if self._broadcasts or self._probes or self.health.score:
            return False
        return {entry.status for entry in self._table.live()} == {Status.ALIVE}

    def rest(self) -> float:
        """Seconds for which no tick is needed, as long as it `is_calm`."""
        self._rest = self._due["probe"] - self._now if self.is_calm else 0.0
        return self._rest

    def _is_due(self, what: str, interval: float) -> bool:
        due = self._now >= self._due[what]
        if due:
            self._due[what] = self._now + interval
        return due

    def _shift_deadlines(self, gap: float) -> None:
        """Move all deadlines after this process was paused or its clock was set,
        so that no member is suspected for that silence."""
        self._table.shift(gap)
        self._due = {what: at + gap for what, at in self._due.items()}
        for probe in self._probes.values():
            probe.indirect_at += gap
            probe.fails_at += gap
        if gap > 0 and self._probes:
            self.health.worse()

    def _check_probe(self, probe: Probe) -> None:
        if self._now >= probe.fails_at:
            del self._probes[probe.nonce]
            if probe.purpose is Purpose.PROBE:
                self._suspect(probe)
            elif probe.asker is not None:
                address, nonce = probe.asker
                self._send(DatagramKind.NACK, address, nonce=nonce)
        elif probe.purpose is Purpose.PROBE and probe.helpers is None and self._now >= probe.indirect_at:
            helpers = [
                each for each in self._sample_members(self.settings.indirect + 1) if each.member.name != probe.target
            ]
            probe.helpers = {entry.member.name for entry in helpers[: self.settings.indirect]}
            for entry in helpers[: self.settings.indirect]:
                self._send(DatagramKind.PING_REQ, entry.member.address, nonce=probe.nonce, target=probe.target)

    def _suspect(self, probe: Probe) -> None:
        self.health.judge_silence(probe)
        entry = self._table.get(probe.target)
        if entry is not None and entry.live and entry.member.address == probe.address:
            me = self._me.member.name
            self._table.apply(Claim(entry.member, Status.SUSPECT, entry.number, me), self._now)

    def _probe_next(self) -> None:
        live = {entry.member.name: entry for entry in self._table.live()}
        if not live:
            self.health.score = 0
            return
        while self._round and self._round[-1] not in live:
            self._round.pop()
        if not self._round:
            self._round = list(live)
            self._rng.shuffle(self._round)
        target = live[self._round.pop()].member
        self._ping(Purpose.PROBE, target.name, target.address)

    def _join(self) -> None:
        """Ping the seeds where no live member is known, and one dead member.
        This is how a healed partition is noticed."""
        live = {entry.member.name: entry.member.address for entry in self._table.live()}
        addresses = set(live.values())
        missing = [
            seed_address
            for seed_address in self._seeds
            if seed_address not in addresses and self._seed_names.get(seed_address) not in live
        ]
        for seed in self._rng.sample(missing, min(len(missing), MAX_BURST)):
            self._ping(Purpose.JOIN, "", seed)
        dead = [entry.member for entry in self._table if entry.status is Status.DEAD]
        if dead:
            member = self._rng.choice(dead)
            self._ping(Purpose.JOIN, member.name, member.address)

    def _sample_members(self, count: int) -> list[KnownMember]:
        """Up to `count` random live members whose cookie is known, so that they will accept this node's claims."""
        ready = [entry for entry in self._table.live() if self._cookies.theirs(entry.member.address)]
        return self._rng.sample(ready, min(count, len(ready)))

    # ── sending ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _ping(
        self,
        purpose: Purpose,
        target: NodeName,
        address: HostPort,
        asker: tuple[HostPort, int] | None = None,
        repeated: bool = False,
    ) -> None:
        if len(self._probes) >= MAX_PROBES:
            return
        timeout = self.settings.probe_timeout
        if purpose is not Purpose.RELAY:
            timeout = self.health.scale(timeout)
        wait_s = timeout if purpose is Purpose.RELAY else 3 * timeout
        probe = Probe(
            nonce=self._rng.getrandbits(64),
            purpose=purpose,
            target=target,
            address=address,
            asker=asker,
            indirect_at=self._now + timeout,
            fails_at=self._now + wait_s,
            repeated=repeated,
        )
        self._probes[probe.nonce] = probe
        has_cookie = bool(self._cookies.theirs(address))
        claims = [encode_claim(self._me), *self._claim_to_refute(target)] if has_cookie else []
        self._send(DatagramKind.PING, address, nonce=probe.nonce, target=target, claims=claims, news=has_cookie)

    def _claim_to_refute(self, name: NodeName, number: int = -1) -> list[bytes]:
        """The claim about a member that it should refute, if there is one.

        It goes first in a datagram to that member.
        """
        entry = self._table.get(name)
        if entry is None or (entry.status is Status.ALIVE and number in (-1, entry.number)):
            return []
        return [encode_claim(entry.claim(self._me.member.name if entry.status is Status.SUSPECT else ""))]

    def _send(
        self,
        kind: DatagramKind,
        address: HostPort,
        *,
        nonce: int = 0,
        target: NodeName = "",
        echo: int = 0,
        proved: bool = True,
        claims: Sequence[bytes] = (),
        news: bool = True,
        limit: int = MAX_DATAGRAM,
    ) -> None:
        """Queue a datagram of at most `limit` bytes, filled with updates if `news`.
        If its head does not fit, send nothing.

        Without `proved` it does not name the cluster: the requester is unverified.
        """
        message = Datagram(
            kind=kind,
            cluster=self.cluster if proved else "",
            sender=self._me.member.name,
            nonce=nonce,
            target=target,
            proved=proved,
            echo=echo or self._cookies.theirs(address),
            cookie=self._cookies.ours(address),
        )
        head = encode(message)
        size = len(head)
        included: list[bytes] = []
        for claim in claims:
            if size + len(claim) <= limit:
                size += len(claim)
                included.append(claim)
        if news:
            included += self._broadcasts.take(limit - size, len(self._table) + 1, MAX_CLAIMS - len(included))
        # The head ends with the number of claims, which was 0.
        data = b"".join((head[:-1], bytes((len(included),)), *included))
        if kind is DatagramKind.PING:
            data = data.ljust(PADDED_PING_BYTES, b"\0")
        if len(data) <= limit and len(self._outgoing) < MAX_OUTGOING:
            self._outgoing.append((data, address))

    # ── receiving ───────────────────────────────────────────────────────────────────────────────────────────────────

    def receive(self, data: bytes, addr: tuple[str, int], now: float) -> None:
        """Handle a datagram. Never raises."""
        if self._has_left:
            return
        if 0 <= now - self._now <= self.settings.pause + self._rest:  # the next tick handles a longer gap
            self._now = now
        try:
            message = decode(data)
        except DecodeError:
            return
        address = addr[0], addr[1]
        if self._is_foreign(message):
            return
        proved = message.echo == self._cookies.ours(address)
        if message.kind is DatagramKind.ACK:
            self._on_ack(message, address, proved)
        elif message.kind is DatagramKind.PING:
            self._on_ping(message, address, proved, len(data))
        elif proved:
            self._cookies.remember(address, message.cookie)
            self._apply_claims(message, address)
            if message.kind is DatagramKind.PING_REQ:
                self._relay(message, address)
            elif message.kind is DatagramKind.NACK:
                self._on_nack(message)
            elif message.kind is DatagramKind.PULL:
                self._on_pull(address)

    def _is_foreign(self, message: Datagram) -> bool:
        """Whether the message comes from another cluster, or from this node itself."""
        return (
            message.cluster not in ("", self._seen_cluster or message.cluster) or message.sender == self._me.member.name
        )

    def _on_ping(self, message: Datagram, address: HostPort, proved: bool, size: int) -> None:
        if message.target not in ("", self._me.member.name):
            return
        claims: list[bytes] = []
        if proved:
            self._cookies.remember(address, message.cookie)
            self._apply_claims(message, address)
            own = [claim.number for claim in message.claims if claim.member.name == message.sender]
            claims = [encode_claim(self._me), *self._claim_to_refute(message.sender, max(own, default=-1))]
        self._send(
            DatagramKind.ACK,
            address,
            nonce=message.nonce,
            echo=message.cookie,
            proved=proved,
            claims=claims,
            news=proved,
            limit=MAX_DATAGRAM if proved else size,
        )

    def _on_ack(self, message: Datagram, address: HostPort, proved: bool) -> None:
        probe = self._probes.get(message.nonce)
        if probe is None:
            return
        if probe.helpers and message.sender in probe.helpers and proved:
            del self._probes[probe.nonce]
            self._apply_claims(message, address)
            return
        if probe.target not in ("", message.sender):
            return
        del self._probes[probe.nonce]
        for known_at in (address, probe.address):  # they differ if we asked a host name, or one of several interfaces
            self._cookies.remember(known_at, message.cookie)
        self._on_probe_success(probe, message)
        self._apply_claims(message, address)
        if not message.proved and not probe.repeated:
            self._ping(Purpose.JOIN, message.sender, address, repeated=True)

    def _on_probe_success(self, probe: Probe, message: Datagram) -> None:
        if probe.purpose is Purpose.PROBE:
            self.health.better()
        if probe.purpose is Purpose.JOIN and probe.address in self._seeds:
            self._seed_names[probe.address] = message.sender
        if probe.asker is not None:
            address, nonce = probe.asker
            self._send(DatagramKind.ACK, address, nonce=nonce)

    def _relay(self, message: Datagram, address: HostPort) -> None:
        entry = self._table.get(message.target)
        if entry is not None:
            self._ping(Purpose.RELAY, message.target, entry.member.address, asker=(address, message.nonce))

    def _on_nack(self, message: Datagram) -> None:
        probe = self._probes.get(message.nonce)
        if probe is not None and probe.helpers and message.sender in probe.helpers:
            probe.nacks.add(message.sender)

    def _on_pull(self, address: HostPort) -> None:
        """Send the full state, in as many datagrams as it takes."""
        if self._pulls_left <= 0:
            return
        self._pulls_left -= 1
        chunk: list[bytes] = []
        free_bytes = MAX_DATAGRAM - PADDED_PING_BYTES
        for encoded in (encode_claim(self._me), *(encode_claim(entry.claim()) for entry in self._table)):
            if len(encoded) > free_bytes or len(chunk) == MAX_CLAIMS:
                self._send(DatagramKind.STATE, address, claims=chunk, news=False)
                chunk, free_bytes = [], MAX_DATAGRAM - PADDED_PING_BYTES
            chunk.append(encoded)
            free_bytes -= len(encoded)
        self._send(DatagramKind.STATE, address, claims=chunk, news=False)

    def _apply_claims(self, message: Datagram, address: HostPort) -> None:
        """Apply the claims of a verified sender. A sender without a cluster is trusted only about itself."""
        self._seen_cluster = self._seen_cluster or message.cluster
        is_sender_outside = bool(self.cluster) and not message.cluster
        for claim in message.claims:
            is_about_sender = claim.member.name == message.sender
            if claim.member.name == self._me.member.name:
                self._refute(claim)
            elif is_about_sender or not is_sender_outside:
                self._apply_claim(claim, message, address if is_about_sender else None)

    def _apply_claim(self, claim: Claim, message: Datagram, source: HostPort | None) -> None:
        if claim.member.host in UNSPECIFIED:
            if source is None:
                return
            claim = replace(claim, member=replace(claim.member, host=source[0]))
        known = self._table.get(claim.member.name) is not None
        if message.kind is DatagramKind.STATE and claim.status is Status.DEAD and known:
            claim = replace(claim, status=Status.SUSPECT, by=message.sender)
        if self._table.apply(claim, self._now) and source is not None:
            self._send(DatagramKind.PULL, source, claims=[encode_claim(self._me)])

    def _refute(self, claim: Claim) -> None:
        """Refute a wrong or outdated claim about this node with a higher number."""
        me = self._me
        claimed = claim.member
        if me.member.host in UNSPECIFIED:
            claimed = replace(claimed, host=me.member.host)
        same = claimed == me.member
        if claim.weight < me.weight or (claim.weight == me.weight and same) or claim.number >= MAX_NUMBER:
            return
        if claim.status is not Status.ALIVE and claim.number == me.number:
            self.health.worse()
        self._announce(replace(me, number=claim.number + 1))


class Broadcasts:
    """News to pass on: the latest claim about each member, sent a bounded number of times.

    A newer claim replaces the older one about the same member, so there are at most as many as members.
    """

    def __init__(self, retransmit: int) -> None:
        self._retransmit = retransmit
        self._broadcasts: dict[NodeName, tuple[int, bytes]] = {}
        """Name → (times sent, the encoded claim)."""

    def __bool__(self) -> bool:
        return bool(self._broadcasts)

    def put(self, claim: Claim) -> None:
        self._broadcasts[claim.member.name] = (0, encode_claim(claim))

    def drop(self, name: NodeName) -> None:
        self._broadcasts.pop(name, None)

    def clear(self) -> None:
        self._broadcasts.clear()

    def take(self, room: int, members: int, at_most: int = MAX_CLAIMS) -> list[bytes]:
        """The least-sent updates, as many as fit into `room` bytes.
        An update is dropped after its last transmission."""
        limit = self._retransmit * max(1, math.ceil(math.log2(members + 1)))
        taken: list[bytes] = []
        for name, (sent, encoded) in sorted(self._broadcasts.items(), key=lambda item: item[1][0]):
            if len(taken) == at_most:
                break
            if len(encoded) > room:
                continue
            room -= len(encoded)
            taken.append(encoded)
            if sent + 1 >= limit:
                del self._broadcasts[name]
            else:
                self._broadcasts[name] = (sent + 1, encoded)
        return taken


class Cookies:
    """Cookies, which prove that a sender receives datagrams at the address that it claims.

    This node's cookies are computed from the address, so they need not be stored: the other side echoes them.
    Other nodes' cookies are remembered for verified addresses.
    """

    def __init__(self, rng: Random, limit: int) -> None:
        self._secret = rng.getrandbits(256).to_bytes(32, "big")
        self._limit = limit
        self._received: OrderedDict[HostPort, int] = OrderedDict()
        self.ours = lru_cache(limit)(self._own_cookie)
        """The cookie that an address must echo. Never 0, which means none."""

    def _own_cookie(self, address: HostPort) -> int:
        digest = hashlib.blake2b(repr(address).encode(errors="replace"), key=self._secret, digest_size=8).digest()
        return int.from_bytes(digest, "big") | 1

    def theirs(self, address: HostPort) -> int:
        """The cookie to echo to `address`; 0 if it has sent none."""
        return self._received.get(address, 0)

    def remember(self, address: HostPort, cookie: int) -> None:
        self._received[address] = cookie
        self._received.move_to_end(address)
        if len(self._received) > self._limit:
            self._received.popitem(last=False)
