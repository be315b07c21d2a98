"""Changes of a running node's keys: when an open cluster is secured, and when the secret file changes."""

import os
from collections.abc import Callable, Iterable

from attrs import define
from twisted.logger import Logger

from nebula.broker.network.gossip import GossipProtocol
from nebula.broker.network.listeners import Listeners
from nebula.broker.network.peers import Peers
from nebula.broker.security.trust.node_trust import NodeTrust
from nebula.broker.security.trust.secret import Secret, read_secrets
from nebula.broker.security.trust.stage import SecurityStage
from nebula.model import NodeName, StartRefused


class Changeover:
    """Secures an open cluster: the nodes get the secret one at a time, and require it once all of them have it.

    `SecurityStage` says what a node does meanwhile.
    A registered node that is down delays the others, because it may have no secret yet.
    """

    log = Logger()

    def __init__(self, trust: NodeTrust, peers: Peers, closed: Callable[[], None]) -> None:
        """`closed` is called when the node stops accepting peers that lack the secret."""
        self._trust = trust
        self._peers = peers
        self._on_closed = closed

    def tick(self, others: Iterable[NodeName]) -> None:
        """Advance to the next stage if all other registered nodes have reached this node's stage."""
        trust = self._trust
        if trust.stage is SecurityStage.CLOSED or any(self._peers.stage_of(name) < trust.stage for name in others):
            return
        trust.stage = SecurityStage(trust.stage + 1)
        if trust.stage is SecurityStage.CLOSED:
            self._on_closed()
            self._peers.recheck_trust()
            self.log.info("all nodes have the secret: this node now rejects peers without it")
        self._peers.greet_again()


@define(eq=False, repr=False, slots=False)
class Rekeying:
    """Watches the file with the secrets. When the file changes, every key derived from them is replaced.

    A secret that was removed from the file grants nothing:
    connections of nodes whose certificate was derived from it are closed at once.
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
        self._fingerprint = self._read_fingerprint()

    def _read_fingerprint(self) -> tuple[int, int, int]:
        """A fingerprint that changes whenever the file changes."""
        try:
            stat = os.stat(self._path)
        except OSError:
            return 0, 0, 0
        return stat.st_ino, stat.st_mtime_ns, stat.st_size

    def tick(self) -> None:
        """Reload the secrets if the file has changed. An invalid file is logged and ignored."""
        fingerprint = self._read_fingerprint()
        if fingerprint == self._fingerprint:
            return
        self._fingerprint = fingerprint
        try:
            secrets = read_secrets(self._path)
        except StartRefused as refused:
            self.log.warn("{refused} The node keeps using its previous secrets.", refused=refused)
            return
        if secrets != self._trust.secrets:
            self._use(secrets)

    def _use(self, secrets: tuple[Secret, ...]) -> None:
        previous = self._trust.secrets
        self._trust.use(secrets)
        if self._gossip.seal is not None:
            self._gossip.seal.use(self._trust.gossip_keys())
        self._listeners.use(secrets)
        self._peers.recheck_trust()
        names = ", ".join(secret.name for secret in secrets[1:])
        text = "this node now uses the secret {first}" + (", and accepts {others}" if names else ", and no other")
        self.log.info(text, first=secrets[0].name, others=names)
        self._changed(previous, secrets)
