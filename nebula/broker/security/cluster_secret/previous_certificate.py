"""Certificates for clients that still trust the authority from before a rotation."""

from collections.abc import Callable, Iterable

from twisted.python.failure import Failure

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.security.cluster_secret.calls import get_cross_signed_certificates
from nebula.broker.security.trust.client_trust import ClientTrust
from nebula.model import NebulaError, NodeName


class PreviousCertificate:
    """Fetches the cross-signed certificates from other nodes.

    Clients may still trust the authority from before a rotation, and a node that joined after the rotation cannot sign
    with it.
    """

    def __init__(self, trust: ClientTrust, connected: Callable[[], Iterable[NodeName]], calls: PeerCalls) -> None:
        self._trust = trust
        self._connected = connected
        self._calls = calls
        self._asked: set[NodeName] = set()

    def serve_peers(self) -> None:
        """Register the handler of the peer call."""
        get_cross_signed_certificates.serve(self._calls, lambda: self._trust.former)

    def tick(self) -> None:
        """Ask each connected node once, until one returns certificates. Called about once a second."""
        if self._trust.former:
            return
        for name in set(self._connected()) - self._asked:
            self._asked.add(name)
            response = self._calls.ask(name, get_cross_signed_certificates)
            response.addCallback(self._trust.adopt).addErrback(self._on_call_failed, name)

    def _on_call_failed(self, failure: Failure, name: NodeName) -> None:
        """Let the node be queried again after a failed call."""
        failure.trap(NebulaError)
        self._asked.discard(name)
