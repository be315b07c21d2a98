"""Manages a node's cluster secret and everything derived from it: TLS between nodes, gossip encryption, certificates
for clients, and the administrator's credentials.
"""

import os
import re
from collections.abc import Sequence
from functools import partial
from time import monotonic
from typing import Any, NamedTuple

from twisted.logger import Logger

from nebula.broker.control.change_refusals import ConfigRefused
from nebula.broker.control.identity import Identity
from nebula.broker.control.securing import beyond_loopback, find_secrets, open_to, secret_path, takes_local_plaintext
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.server import NodeServer
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    OrderRequest,
    ReportRequest,
    admin_order,
    admin_report,
)
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.network.gossip import GossipProtocol
from nebula.broker.network.listeners import Listeners
from nebula.broker.network.peers import Peers
from nebula.broker.process.limited_warnings import LimitedWarnings
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.security.clients.authentication import Authenticator
from nebula.broker.security.cluster_secret.distrust_check import DistrustCheck
from nebula.broker.security.cluster_secret.first_credentials import FirstCredentials
from nebula.broker.security.cluster_secret.invitations import Invitations
from nebula.broker.security.cluster_secret.previous_certificate import PreviousCertificate
from nebula.broker.security.cluster_secret.rekeying import Changeover, Rekeying
from nebula.broker.security.cluster_secret.report_types import SecurityReport
from nebula.broker.security.cluster_secret.rotation import Rotation, RotationOrder
from nebula.broker.security.cluster_secret.security_report import security_report
from nebula.broker.security.trust.node_trust import NodeTrust
from nebula.broker.security.trust.secret import Secret, admin_password
from nebula.broker.security.trust.stage import SecurityStage
from nebula.broker.settings import NodeSettings
from nebula.model import NebulaError

FORMER = "former.pem"
"""The file in the data directory with the cross-signed certificates that keep clients working if they trust a
former authority."""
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
    """Load the secret, and let the client listeners present certificates that are derived from it.

    :raises StartRefused: the node would unexpectedly be open to other machines, or cannot reach its cluster.
    """
    secrets = find_secrets(settings, identity)
    start = _start_secured(settings, identity, listeners, secrets) if secrets else SecuredStart()
    if not secrets and not settings.insecure:
        listeners.stay_on_loopback()
    _warn_if_open(settings, identity, start.trust)
    return start


def _start_secured(
    settings: NodeSettings, identity: Identity, listeners: Listeners, secrets: tuple[Secret, ...]
) -> SecuredStart:
    if not identity.born_open:
        identity.secure()
    if settings.auth == "on" or not identity.cluster:
        identity.require_auth()
    if settings.auth == "off" and not identity.cluster:
        identity.follow_cluster_auth(True)  # until the node knows its cluster's state
    stage = SecurityStage.READY if identity.born_open else SecurityStage.CLOSED
    trust = NodeTrust(settings.node, secrets, stage=stage)
    if settings.client_tls == "auto":
        chain_path = os.path.join(settings.data_dir, FORMER)
        is_local = takes_local_plaintext(settings)

        def takes_plaintext() -> bool:
            return not identity.auth_required or (is_local and not listeners.public_host)

        plain_too = is_local or not identity.auth_required
        listeners.secure(secrets, settings.host, settings.client_ca, plain_too=plain_too, kept=chain_path)
        listeners.limit_plaintext(takes_plaintext)
    return SecuredStart(trust, admin_password(secrets[0]))


def _warn_if_open(settings: NodeSettings, identity: Identity, trust: NodeTrust | None) -> None:
    """Log a warning at every start if the cluster is open."""
    address = open_to(settings, identity)
    if address and trust is not None:
        text = (
            "{node} has a secret, but until all nodes of its cluster have it, anyone who reaches {at} has full access. "
            "Run `nebula doctor`"
        )
        log.warn(text, node=settings.node, at=address)
    elif address:
        text = "{node} is not secured (--insecure): anyone who reaches {at} can read, change and delete all data"
        log.warn(text, node=settings.node, at=address)
    elif settings.auth == "on" and trust is None:
        text = (
            "clients of {node} must authenticate, but any user of this machine can read, change and delete all data "
            "through the "
            "inter-node port. Run `nebula doctor`"
        )
        log.warn(text, node=settings.node)


INVITATION = re.compile(r"([0-9a-f]{64})(?: ([1-9][0-9]{0,3}))?")
"""The value of the order `invite`: a token's digest, and the number of nodes unless that is one."""

secret_order = partial(admin_order, parse=lambda request: request, subjects=lambda request: [request.argument])
"""Declares an order whose value is secret."""


class NodeSecurity(NodeService):
    """The service that handles join tokens, secret rotation and the security report."""

    log = Logger()

    def __init__(
        self,
        *,
        settings: NodeSettings,
        identity: Identity,
        listeners: Listeners,
        trust: NodeTrust | None,
        peers: Peers,
        gossip: GossipProtocol,
        view: ClusterView,
        authenticator: Authenticator,
        clients: NodeServer,
    ) -> None:
        """:param trust: this node's credentials for its peers; None if the cluster is open."""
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
        self._authenticator = authenticator
        self._warnings = LimitedWarnings()
        """Rate-limits warnings about unauthenticated peers, which can retry without limit."""
        self._first_credentials = FirstCredentials(authenticator, lambda: view.leader(CONTROLLER)[0] == identity.node)
        self._rekeying: Rekeying | None = None
        self._rotation: Rotation | None = None
        self._rotation_order: RotationOrder | None = None
        self._changeover: Changeover | None = None
        self._previous_certificate: PreviousCertificate | None = None
        if trust is not None:
            path, me = secret_path(settings), identity.node
            self._rekeying = Rekeying(path, trust, peers, gossip, listeners, self._on_secret_changed)
            self._rotation = Rotation(
                me,
                path,
                settings.data_dir,
                lambda: trust.secrets,
                self._rekeying.tick,
                lambda: self._other_nodes() if view.caught_up else None,
                peers.peer_calls,
            )
            self._rotation_order = RotationOrder(
                me, self._rotation, peers.peer_calls, peers.up, peers.reactor, lambda: peers.reactor.stop()
            )
            self._changeover = Changeover(trust, peers, identity.secure)
            self._distrust = DistrustCheck(clients, self._is_distrusted, monotonic)
            if listeners.trust is not None:
                self._previous_certificate = PreviousCertificate(listeners.trust, peers.hellos, peers.peer_calls)
                listeners.trust.on_client_ca_removed = authenticator.client_ca_removed

    def serve_peers(self) -> None:
        """Register the handlers of peer calls."""
        if self._rotation_order is not None:
            self._rotation_order.serve_peers()
        if self._previous_certificate is not None:
            self._previous_certificate.serve_peers()

    def _require_trust(self) -> NodeTrust:
        if self.trust is None:
            raise ConfigRefused("this cluster is not secured, and has no secret")
        return self.trust

    @secret_order("invite/", AdminAcl.ALTER_CLUSTER, "Token invite")
    async def _invite(self, request: OrderRequest) -> None:
        trust, invitation = self._require_trust(), INVITATION.fullmatch(request.value)
        if invitation is None:
            raise ConfigRefused("this is not the digest of a join token")
        if len(trust.secrets) > 1:
            raise ConfigRefused("a secret rotation is in progress; try again in a minute")
        await self.tokens.add(request.argument, invitation[1], int(invitation[2] or 1))

    @secret_order("revoke/", AdminAcl.ALTER_CLUSTER, "Token revoke")
    async def _revoke(self, request: OrderRequest) -> None:
        self._require_trust()
        await self.tokens.revoke(request.argument)

    @secret_order("rotate/", AdminAcl.ALTER_CLUSTER, "Secret rotate")
    async def _rotate(self, request: OrderRequest) -> None:
        """Replace the secret, and expel the node whose ID is the argument, if there is one."""
        self._require_trust()
        assert self.trust is not None and self._rotation_order is not None
        expelled, secret, caller = request
        new_secret, nodes = Secret(secret.encode()), self._view.state.nodes
        if self.trust.stage is not SecurityStage.CLOSED:
            raise ConfigRefused("the cluster is still being secured; run `nebula doctor` for the next step")
        if not new_secret.number:
            raise ConfigRefused("this secret was not generated by the nebula command")
        if caller.connection.certificate is None:
            raise ConfigRefused(
                "the new secret would be sent in plaintext: connect with TLS, or rotate the secret manually"
            )
        expelled_names = [name for name in self._other_nodes() if str(nodes[name].node_id) == expelled]
        if expelled and not expelled_names:
            raise ConfigRefused(f"{expelled} is not the id of another node in this cluster")
        await self._rotation_order.run(new_secret, self._other_nodes(), expelled_names)

    async def invited(self, request: dict[str, Any]) -> dict[str, Any]:
        """Respond to a joining node's token with the cluster secret. The error is the same for every invalid token."""
        if self.trust is None:
            return {"error": "this node does not accept join requests"}
        secrets, claim = self.trust.secrets, str(request.get("claim", ""))
        try:
            is_admitted = len(secrets) == 1 and await self.tokens.admit(request["id"], request["secret"], claim)
        except NebulaError:
            return {"error": "it cannot reach the controller, which counts the uses of a token"}
        if not is_admitted:
            text = "rejected a node that tried to join with the token {id!r}"
            self._warnings.warn(self.log, "token", text, id=request["id"][:8])
            return {"error": "the token has expired, was used or revoked, or is unknown to this node"}
        self.log.info("{name!r} is joining with the token {id}", name=request["node"][:64], id=request["id"])
        return {"secrets": [secret.reveal() for secret in secrets]}

    def tick(self) -> None:
        """Reload changed files, and advance a rotation or a changeover. Called about once a second."""
        self._listeners.tick()
        if self._rekeying is not None:
            self._rekeying.tick()
        if self._changeover is not None and self._view.caught_up:
            self._changeover.tick(self._other_nodes())
        if self._rotation is not None:
            self._rotation.tick()
            self._distrust.tick()
            self._first_credentials.tick()
        if self._previous_certificate is not None:
            self._previous_certificate.tick()

    def _other_nodes(self) -> list[str]:
        """The other registered nodes."""
        return [name for name in self._view.state.nodes if name != self._identity.node]

    def _on_secret_changed(self, before: Sequence[Secret], now: Sequence[Secret]) -> None:
        """End the sessions of the previous secret's delegation tokens,
        and replace the `admin` password derived from it."""
        self._authenticator.credentials_changed()
        self._first_credentials.changed(before, now)

    def _is_distrusted(self) -> bool:
        """Whether most other nodes respond but distrust this one, and it has a link to none.
        A single such peer may itself be distrusted."""
        assert self.trust is not None
        others = {*self._other_nodes(), *self._settings.peers}
        return 2 * len(self.trust.lost & others) > len(others) and not self._peers.hellos()

    def _unfinished_nodes(self) -> dict[str, str]:
        """The nodes that have not finished switching to a new secret, with the reasons."""
        login = {self._identity.node: "the password of admin"} if self._first_credentials.pending else {}
        return login | (self._rotation.waits() if self._rotation is not None else {})

    @admin_report("security", AdminAcl.DESCRIBE_CLUSTER_CONFIGS)
    def security_report(self, request: ReportRequest) -> SecurityReport:
        """How well this node is secured, for `nebula doctor`, whose own connections do not count."""
        caller = request.reader
        clients = [each for each in self._clients.connections if each.client_id not in (None, caller.client_id)]
        report = security_report(
            self.trust,
            {name: self._peers.stage_of(name) for name in self._other_nodes()},
            clients,
            auth_required=self._authenticator.is_required,
            reached_at=beyond_loopback(self._settings),
        )
        return {
            **report,
            "port": self._listeners.gossip[1],
            "tokens": self.tokens.rows(),
            "counts_joins": True,
            "waits": self._unfinished_nodes(),
            "first_login": self.trust is not None and self._first_credentials.has_derived_password(self.trust.secrets),
        }
