"""Manages a node's cluster secret and everything derived from it: TLS between nodes, gossip encryption, certificates
for clients, and the administrator's credentials.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from hmac import compare_digest
from time import monotonic
from typing import Any, NamedTuple

from attrs import define
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.broker.cluster_secret.rotation import Rotation, RotationOrder
from nebula.broker.control.change_refusals import ConfigRefused, result_or_raise
from nebula.broker.control.identity import Identity
from nebula.broker.control.securing import beyond_loopback, find_secrets, open_to, secret_path
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.auth.audit import Audit
from nebula.broker.kafka.auth.authentication import Authenticator
from nebula.broker.kafka.connection import ANONYMOUS, Caller, KafkaConnection
from nebula.broker.kafka.server import NodeServer
from nebula.broker.network.gossip import GossipProtocol
from nebula.broker.network.listeners import Listeners
from nebula.broker.network.peers import Peers
from nebula.broker.process.limited_warnings import LimitedWarnings
from nebula.broker.replicas.environment import CONTROLLER, CallPeer, ServeCall
from nebula.broker.settings import NodeSettings
from nebula.broker.trust.client_trust import ClientTrust, client_authorities
from nebula.broker.trust.node_trust import NodeTrust
from nebula.broker.trust.secret import Secret, admin_password, read_secrets
from nebula.broker.trust.stage import SecurityStage
from nebula.broker.trust.token import LASTS_S, authority_of, digest_of
from nebula.cluster.access.tokens import AddJoinToken, JoinTokenCommand, JoinTokens, RevokeJoinToken
from nebula.levels import JOIN_TOKEN_COMMANDS
from nebula.model import NebulaError, NodeName, StartRefused

FORMER = "former.pem"
"""The file in the data directory with the cross-signed certificates that keep clients working if they trust a former authority."""
log = Logger()


class SecuredStart(NamedTuple):
    """The security state that a node derives from the cluster secret before it listens. `NodeSecurity` manages it
    afterwards.

    Empty for a node of an open cluster.
    """

    trust: NodeTrust | None = None
    """This node's credentials towards its peers."""
    first_password: str = ""
    """The password for the user `admin`, if the cluster has no users yet."""


def secure_start(settings: NodeSettings, identity: Identity, listeners: Listeners) -> SecuredStart:
    """Find the secret, and let the listeners for clients show certificates that follow from it.

    :raises StartRefused: the node would be open to others by surprise, or cannot reach its cluster.
    """
    secrets = find_secrets(settings, identity)
    made = _secured(settings, identity, listeners, secrets) if secrets else SecuredStart()
    _warn(settings, identity, made.trust)
    return made


def _secured(s: NodeSettings, identity: Identity, listeners: Listeners, secrets: tuple[Secret, ...]) -> SecuredStart:
    if not identity.born_open:
        identity.secure()
    if s.auth == "on" or not identity.cluster:
        identity.require_auth()
    stage = SecurityStage.READY if identity.born_open else SecurityStage.CLOSED
    trust = NodeTrust(s.node, secrets, stage=stage)
    if s.client_tls == "auto":
        kept = os.path.join(s.data_dir, FORMER)
        listeners.secure(secrets, s.host, s.client_ca, plain_too=not identity.auth_required, kept=kept)
    return SecuredStart(trust, admin_password(secrets[0]))


def _warn(s: NodeSettings, identity: Identity, trust: NodeTrust | None) -> None:
    """Log a warning at every start if the cluster is open."""
    at = open_to(s, identity)
    if at and trust is not None:
        text = (
            "{node} has a secret, but until all nodes of its cluster have it, anyone who reaches {at} has full access. "
            "Run `nebula doctor`"
        )
        log.warn(text, node=s.node, at=at)
    elif at:
        text = "{node} is not secured (--insecure): anyone who reaches {at} can read, change and delete all data"
        log.warn(text, node=s.node, at=at)
    elif s.auth == "on" and trust is None:
        text = (
            "clients of {node} must authenticate, but any user of this machine can read, change and delete all data through the "
            "inter-node port. Add --secret-file to secure it"
        )
        log.warn(text, node=s.node)


DIGEST = 64
"""The length of a token's digest, in characters."""


class NodeSecurity:
    log = Logger()

    def __init__(
        self,
        settings: NodeSettings,
        identity: Identity,
        listeners: Listeners,
        trust: NodeTrust | None,
        peers: Peers,
        gossip: GossipProtocol,
        view: ClusterView,
        authenticator: Authenticator,
        clients: NodeServer,
        audit: Audit,
    ) -> None:
        """:param trust: what this node proves to others; None if its cluster is open, and there is nothing to look after."""
        self.trust = trust
        self.tokens = Invitations(
            view, authenticator.wall_ms, lambda: trust.secrets[0].name if trust is not None else ""
        )
        self._settings = settings
        self._identity = identity
        self._listeners = listeners
        self._peers = peers
        self._view = view
        self._clients = clients
        self._audit = audit
        self._authenticator = authenticator
        self._warnings = LimitedWarnings()
        """Rate-limits warnings about unauthenticated peers, which can retry without limit."""
        self._first = FirstCredentials(authenticator, lambda: view.leader(CONTROLLER)[0] == identity.node)
        self._rekeying: Rekeying | None = None
        self._rotation: Rotation | None = None
        self._rotation_order: RotationOrder | None = None
        self._changeover: Changeover | None = None
        self._previous_certificate: PreviousCertificate | None = None
        if trust is not None:
            path, me = secret_path(settings), identity.node
            self._rekeying = Rekeying(path, trust, peers, gossip, listeners, self._changed)
            self._rotation = Rotation(
                me, path, settings.data_dir, lambda: trust.secrets, self._rekeying.tick,
                lambda: self._others() if view.caught_up else None, peers.call_directly,
            )  # fmt: skip
            self._rotation_order = RotationOrder(
                me, self._rotation, peers.call_directly, peers.up, peers.reactor, lambda: peers.reactor.stop()
            )
            self._changeover = Changeover(trust, peers, identity.secure)
            self._distrust = DistrustCheck(clients, self._is_distrusted, monotonic)
            if listeners.trust is not None:
                self._previous_certificate = PreviousCertificate(listeners.trust, peers.hellos, peers.call_directly)
                listeners.trust.on_client_ca_removed = authenticator.client_ca_removed

    def serve_peers(self, serve: ServeCall) -> None:
        """Register what other nodes ask."""
        if self._rotation_order is not None:
            self._rotation_order.serve_peers(serve)
        if self._previous_certificate is not None:
            self._previous_certificate.serve_peers(serve)

    async def order(self, name: str, value: str, caller: Caller) -> None:
        """Execute an order from `nebula token` or `nebula secret`. :raises ConfigRefused: it cannot be done."""
        if self.trust is None:
            raise ConfigRefused("this cluster is not secured, and has no secret")
        what, _, rest = name.partition("/")
        if what == "invite" and len(value) == DIGEST:
            if len(self.trust.secrets) > 1:
                raise ConfigRefused("a secret rotation is in progress; try again in a minute")
            await self.tokens.add(rest, value)
        elif what == "revoke":
            await self.tokens.revoke(rest)
        elif what == "rotate" and self._rotation_order is not None:
            await self._rotate(self._rotation_order, rest, value, caller)
        else:
            raise ConfigRefused(f"this node does not support the operation {name!r}")
        self._audit.changed(caller, f"Secret {what}" if what == "rotate" else f"Token {what}", [rest], "")

    async def _rotate(self, replacing: RotationOrder, expelled: str, secret: str, caller: Caller) -> None:
        """Replace the secret, and expel the node with this id, if one is given."""
        assert self.trust is not None
        new, nodes = Secret(secret.encode()), self._view.state.nodes
        if self.trust.stage is not SecurityStage.CLOSED:
            raise ConfigRefused("the cluster is still being secured; run `nebula doctor` for the next step")
        if not new.number:
            raise ConfigRefused("this secret was not generated by the nebula command")
        if caller.connection.certificate is None:
            raise ConfigRefused(
                "the new secret would be sent in plaintext: connect with TLS, or rotate the secret manually"
            )
        gone = [name for name in self._others() if str(nodes[name].node_id) == expelled]
        if expelled and not gone:
            raise ConfigRefused(f"{expelled} is not the id of another node in this cluster")
        await replacing.run(new, self._others(), gone)

    def invited(self, shown: dict[str, Any]) -> dict[str, Any]:
        """Respond to a joining node's token with the cluster secret. The error is the same for every invalid token."""
        if self.trust is None:
            return {"error": "this node does not accept join requests"}
        digest = digest_of(shown["secret"])
        if len(self.trust.secrets) > 1 or not self.tokens.admits(shown["id"], digest):
            text = "rejected a node that tried to join with the token {id!r}"
            self._warnings.warn(self.log, "token", text, id=shown["id"][:8])
            return {"error": "the token has expired, was revoked, or is unknown to this node"}
        self.log.info("{name!r} is joining with the token {id}", name=shown["node"][:64], id=shown["id"])
        return {"secrets": [secret.reveal() for secret in self.trust.secrets]}

    def tick(self) -> None:
        """Called about once a second."""
        self._listeners.tick()
        if self._rekeying is not None:
            self._rekeying.tick()
        if self._changeover is not None and self._view.caught_up:
            self._changeover.tick(self._others())
        if self._rotation is not None:
            self._rotation.tick()
            self._distrust.tick()
            self._first.tick()
        if self._previous_certificate is not None:
            self._previous_certificate.tick()

    def _others(self) -> list[str]:
        """The other registered nodes."""
        return [name for name in self._view.state.nodes if name != self._identity.node]

    def _changed(self, before: Sequence[Secret], now: Sequence[Secret]) -> None:
        """End the sessions of the previous secret's delegation tokens, and replace the `admin` password derived from it."""
        self._authenticator.credentials_changed()
        self._first.changed(before, now)

    def _is_distrusted(self) -> bool:
        """Whether most other nodes respond but distrust this one, and it has a link to none. A single such peer may itself be
        distrusted."""
        assert self.trust is not None
        others = {*self._others(), *self._settings.peers}
        return 2 * len(self.trust.lost & others) > len(others) and not self._peers.hellos()

    def _waits(self) -> dict[str, str]:
        """The nodes that have not finished switching to a new secret, with the reasons."""
        login = {self._identity.node: "the password of admin"} if self._first.pending else {}
        return login | (self._rotation.waits() if self._rotation is not None else {})

    def security_report(self, asker: Caller) -> dict[str, Any]:
        """How well this node is secured, for `nebula doctor`, whose own connections do not count."""
        clients = [each for each in self._clients.connections if each.client_id not in (None, asker.client_id)]
        report = security_report(
            self.trust, {name: self._peers.stage_of(name) for name in self._others()}, clients,
            auth_required=self._identity.auth_required or self._settings.auth == "on", reached_at=beyond_loopback(self._settings),
        )  # fmt: skip
        return report | {
            "port": self._listeners.gossip[1], "tokens": self.tokens.rows(),
            "waits": self._waits(),
            "first_login": self.trust is not None and self._first.counts(self.trust.secrets),
        }  # fmt: skip


AFTER_S = 5.0
"""Seconds without trust: longer than it takes all nodes to read a new secret file."""


class DistrustCheck:
    """Stops a node from serving clients once the other nodes distrust it, because its clients would keep getting stale metadata.

    A node that merely cannot reach the others keeps serving: it is needed most when half of the cluster is down.
    """

    log = Logger()

    def __init__(self, clients: NodeServer, distrusted: Callable[[], bool], seconds: Callable[[], float]) -> None:
        """:param distrusted: returns whether other nodes respond, and none of them trusts this node."""
        self._clients = clients
        self._distrusted = distrusted
        self._seconds = seconds
        self._since: float | None = None

    def tick(self) -> None:
        """Called about once a second."""
        connections = self._clients.connections
        if not self._distrusted():
            self._since = None
            if connections.closed:
                connections.closed = ""
                self.log.info("the other nodes trust this node again, so it is serving clients")
            return
        if self._since is None:
            self._since = self._seconds()
        if not connections.closed and self._seconds() - self._since >= AFTER_S:
            connections.closed = "the other nodes do not trust this node"
            self._clients.close_all()
            self.log.critical(
                "this node is not serving clients: the secret was rotated, so the other nodes do not trust it. "
                "Give it the current secret (--secret-file). Otherwise restart it with a token (--join) and a new --data-dir, "
                "and keep the old one until the node has caught up"
            )


class FirstCredentials:
    """The password of `admin` is computed from the secret, and changes with it, until somebody chooses another.

    The node that leads the controller replaces the password; the others would do it if that node ended.
    """

    def __init__(self, authenticator: Authenticator, leads: Callable[[], bool]) -> None:
        self._authenticator = authenticator
        self._leads = leads
        self._previous_certificate: set[str] = set()
        """Passwords that must not open the cluster any more."""
        self._now = ""
        self._counted = float("-inf"), False
        """When `counts` was computed last, and what came out."""

    def changed(self, before: Sequence[Secret], now: Sequence[Secret]) -> None:
        """The node uses other secrets."""
        self._now = admin_password(now[0])
        self._previous_certificate = (
            self._previous_certificate | {admin_password(each) for each in (*before, *now)}
        ) - {self._now}
        self.tick()

    def tick(self) -> None:
        """Called about once a second, until no former password counts."""
        if self._previous_certificate:
            found = self._authenticator.first_with(self._previous_certificate)
            if not found:
                self._previous_certificate.clear()
            elif self._leads():
                self._authenticator.replace_first(found, self._now)

    @property
    def pending(self) -> bool:
        """Whether a former password may still be valid."""
        return bool(self._previous_certificate)

    def counts(self, secrets: Sequence[Secret]) -> bool:
        """Whether `admin`'s password derives from one of these secrets. This takes milliseconds, so the result is cached for a second."""
        if monotonic() - self._counted[0] >= 1:
            self._counted = monotonic(), bool(self._authenticator.first_with(map(admin_password, secrets)))
        return self._counted[1]


class Invitations:
    """The join tokens that this node accepts.

    They are part of the cluster's state, so they survive restarts and a revocation reaches nodes that were down. Until level 5 is
    finalized, `nebula token` gives them to each node, which keeps them in memory.
    """

    def __init__(self, view: ClusterView, wall_ms: Callable[[], int], secret: Callable[[], str]) -> None:
        """:param secret: returns the name of the cluster secret in use."""
        self._view = view
        self._wall_ms = wall_ms
        self._secret = secret
        self._in_memory = JoinTokens()

    async def add(self, token_id: str, digest: str) -> None:
        """Accept the token with this id and digest for an hour."""
        await self._apply(AddJoinToken(token_id, digest, self._secret(), self._wall_ms() + int(LASTS_S * 1000)))

    async def revoke(self, token_id: str) -> None:
        self._in_memory.apply(RevokeJoinToken(token_id))
        await self._apply(RevokeJoinToken(token_id))

    async def _apply(self, command: JoinTokenCommand) -> None:
        if self._view.finalized(JOIN_TOKEN_COMMANDS):
            result_or_raise(await self._view.submit(command))
        else:
            self._in_memory.apply(command)

    def admits(self, token_id: str, digest: str) -> bool:
        known = self._valid().get(token_id)
        return known is not None and compare_digest(known.digest.encode(), digest.encode())

    def rows(self) -> list[dict[str, Any]]:
        """The valid tokens, for `nebula token list`."""
        now = self._wall_ms()
        return [
            {"id": each.token_id, "left_s": round((each.expires_ms - now) / 1000)} for each in self._valid().values()
        ]

    def _valid(self) -> dict[str, AddJoinToken]:
        replicated = (
            self._view.state.access.join_tokens.rows if self._view.caught_up else {}
        )  # a revocation may be pending
        return {
            token_id: token
            for token_id, token in (self._in_memory.rows | replicated).items()
            if token.expires_ms > self._wall_ms() and token.secret == self._secret()
        }


class PreviousCertificate:
    """Fetches the cross-signed certificates from other nodes. Clients may still trust the authority from before a rotation, and a node
    that joined after the rotation cannot sign with it."""

    def __init__(self, trust: ClientTrust, connected: Callable[[], Iterable[NodeName]], ask: CallPeer) -> None:
        self._trust = trust
        self._connected = connected
        self._ask = ask
        self._asked: set[NodeName] = set()

    def serve_peers(self, serve: ServeCall) -> None:
        """Register what other nodes ask."""
        serve("former", lambda: self._trust.former, None)

    def tick(self) -> None:
        """Called about once a second: ask each node once, until one has something."""
        if self._trust.former:
            return
        for name in set(self._connected()) - self._asked:
            self._asked.add(name)
            self._ask(name, "former", None).addCallback(self._trust.adopt).addErrback(self._failed, name)

    def _failed(self, failure: Failure, name: NodeName) -> None:
        """Ask it again."""
        failure.trap(NebulaError)
        self._asked.discard(name)


# Security report: how well a node is secured, as `nebula doctor` asks for it.

SHOWN = 3
"""Addresses of clients that are named."""


def security_report(
    trust: NodeTrust | None,
    others: Mapping[NodeName, SecurityStage],
    clients: Iterable[KafkaConnection],
    *,
    auth_required: bool,
    reached_at: str,
) -> dict[str, Any]:
    """``{"stage", "secret", "accepts", "number", "certificate", "authority", "without", "guarded", "open_clients",
    "from", "reached_at"}``.

    :param others: the verified stages of the other registered nodes. :param auth_required: whether clients must authenticate.
    :param reached_at: an address that other machines may reach; empty if there is none.
    """
    bare = [each for each in clients if each.certificate is None or each.principal == ANONYMOUS]
    return {
        "stage": trust.stage if trust is not None else SecurityStage.OPEN,
        "secret": trust.secrets[0].name if trust is not None else None,
        "accepts": [secret.name for secret in trust.secrets[1:]] if trust is not None else [],
        "number": max(secret.number for secret in trust.secrets) if trust is not None else 0,
        "certificate": client_authorities(trust.secrets[:1]).decode() if trust is not None else None,
        "authority": authority_of(trust.secrets[0]) if trust is not None else None,
        "without": sorted(name for name, stage in others.items() if stage is SecurityStage.OPEN) if trust is not None else [],
        "guarded": auth_required, "open_clients": len(bare), "from": sorted({each.address for each in bare})[:SHOWN],
        "reached_at": reached_at,
    }  # fmt: skip


class Changeover:
    """Secures an open cluster: the nodes get the secret one at a time, and require it once all of them have it.

    `SecurityStage` says what a node does meanwhile. A registered node that is down delays the others, because it may have no secret yet.
    """

    log = Logger()

    def __init__(self, trust: NodeTrust, peers: Peers, closed: Callable[[], None]) -> None:
        """`closed` is called when the node stops accepting peers that lack the secret."""
        self._trust = trust
        self._peers = peers
        self._closed = closed

    def tick(self, others: Iterable[NodeName]) -> None:
        """Advance to the next stage if all other registered nodes have reached this node's stage."""
        trust = self._trust
        if trust.stage is SecurityStage.CLOSED or any(self._peers.stage_of(name) < trust.stage for name in others):
            return
        trust.stage = SecurityStage(trust.stage + 1)
        if trust.stage is SecurityStage.CLOSED:
            self._closed()
            self._peers.recheck_trust()
            self.log.info("all nodes have the secret: this node now rejects peers without it")
        self._peers.greet_again()


@define(eq=False, repr=False, slots=False)
class Rekeying:
    """Watches the file with the secrets. When the file changes, every key derived from them is replaced.

    A secret that was removed from the file grants nothing: connections of nodes whose certificate was derived from it are closed at once.
    """

    log = Logger()

    _path: str
    _trust: NodeTrust
    _peers: Peers
    _gossip: GossipProtocol
    _listeners: Listeners
    _changed: Callable[[tuple[Secret, ...], tuple[Secret, ...]], None]
    """Called with the previous and the new secrets, once the node uses the new ones."""

    def __attrs_post_init__(self) -> None:
        self._seen = self._state()

    def _state(self) -> tuple[int, int, int]:
        """A fingerprint that changes whenever the file changes."""
        try:
            found = os.stat(self._path)
        except OSError:
            return 0, 0, 0
        return found.st_ino, found.st_mtime_ns, found.st_size

    def tick(self) -> None:
        """Take the secrets up if the file has changed. A file that makes no sense changes nothing."""
        state = self._state()
        if state == self._seen:
            return
        self._seen = state
        try:
            secrets = read_secrets(self._path)
        except StartRefused as refused:
            self.log.warn("{refused} The node keeps using its previous secrets.", refused=refused)
            return
        if secrets != self._trust.secrets:
            self._use(secrets)

    def _use(self, secrets: tuple[Secret, ...]) -> None:
        before = self._trust.secrets
        self._trust.use(secrets)
        if self._gossip.seal is not None:
            self._gossip.seal.use(self._trust.gossip_keys())
        self._listeners.use(secrets)
        self._peers.recheck_trust()
        names = ", ".join(secret.name for secret in secrets[1:])
        text = "this node now uses the secret {first}" + (", and accepts {others}" if names else ", and no other")
        self.log.info(text, first=secrets[0].name, others=names)
        self._changed(before, secrets)
