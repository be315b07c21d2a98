"""Rekeying: the file with the secrets has changed, and all that was made from them changes with it, while the node runs.

A secret that is no longer in the file opens nothing: connections of nodes that showed a certificate made from it are closed at once.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from twisted.logger import Logger

from nebula.broker.network.gossip import GossipProtocol
from nebula.broker.network.listeners import Listeners
from nebula.broker.network.peers import Peers
from nebula.broker.trust.node_trust import NodeTrust
from nebula.broker.trust.secret import Secret, read_secrets
from nebula.model import StartRefused


class Rekeying:
    """Looks at the file now and then."""

    log = Logger()

    def __init__(
        self,
        path: str,
        trust: NodeTrust,
        peers: Peers,
        gossip: GossipProtocol,
        listeners: Listeners,
        changed: Callable[[tuple[Secret, ...], tuple[Secret, ...]], None],
    ) -> None:
        """`changed` hears of the secrets before and now, once the node uses these."""
        self._path = path
        self._trust = trust
        self._peers = peers
        self._gossip = gossip
        self._listeners = listeners
        self._changed = changed
        self._seen = self._state()

    def _state(self) -> tuple[int, int, int]:
        """What differs after any change of the file."""
        try:
            found = os.stat(self._path)
        except OSError:
            return 0, 0, 0
        return found.st_ino, found.st_mtime_ns, found.st_size

    def look(self) -> None:
        """Take the secrets up if the file has changed. A file that makes no sense changes nothing."""
        state = self._state()
        if state == self._seen:
            return
        self._seen = state
        try:
            secrets = read_secrets(self._path)
        except StartRefused as refused:
            self.log.warn("{refused} The node goes on with the secrets that it had.", refused=refused)
            return
        if secrets != self._trust.secrets:
            self._use(secrets)

    def _use(self, secrets: tuple[Secret, ...]) -> None:
        before = self._trust.secrets
        self._trust.use(secrets)
        if self._gossip.seal is not None:
            self._gossip.seal.use(self._trust.gossip_keys())
        self._listeners.use(secrets)
        self._peers.judge_again()
        names = ", ".join(secret.name for secret in secrets[1:])
        text = "this node uses the secret {first} now" + (", and accepts {others}" if names else ", and no other")
        self.log.info(text, first=secrets[0].name, others=names)
        self._changed(before, secrets)
