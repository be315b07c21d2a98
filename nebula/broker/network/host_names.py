"""Resolves the host names of other nodes, for IPv4 and IPv6."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionRefusedError, DNSLookupError, NoRouteError
from twisted.internet.interfaces import IResolutionReceiver
from twisted.internet.protocol import ClientFactory
from twisted.python.failure import Failure
from zope.interface import implementer


@implementer(IResolutionReceiver)
class _Addresses:
    """Collects a name's addresses, in the system's order of preference."""

    def __init__(self, name: str) -> None:
        self.found: Deferred[list[str]] = Deferred()
        self._name = name
        self._hosts: list[str] = []

    def resolutionBegan(self, resolutionInProgress: Any) -> None:
        """Ignore the resolution handle: slow lookups are never cancelled."""

    def addressResolved(self, address: Any) -> None:
        if address.host not in self._hosts:
            self._hosts.append(address.host)

    def resolutionComplete(self) -> None:
        if self._hosts:
            self.found.callback(self._hosts)
        else:
            self.found.errback(DNSLookupError(f"{self._name!r} could not be resolved"))


def look_up(reactor: Any, name: str) -> Deferred[list[str]]:
    """All addresses of a name. Fails with DNSLookupError if it has none."""
    addresses = _Addresses(name)
    reactor.nameResolver.resolveHostName(addresses, name)
    return addresses.found


class NamedConnection(ClientFactory):
    """Connects to a host name by trying its addresses in order, and acts as the connector for `factory`.

    The factory treats a refused connection as evidence that the node's process has exited, so a refusal is reported
    only if no address was silent.
    """

    noisy = False

    def __init__(
        self, reactor: Any, name: str, port: int, factory: Any, connect: Callable[..., Any], timeout: float
    ) -> None:
        """`connect` takes an address, a port, a factory and a timeout, and returns a connector."""
        self._port = port
        self._factory = factory
        self._connect = connect
        self._timeout = timeout
        self._hosts: list[str] = []
        self._failures: list[Failure] = []
        self._connector: Any = None
        self._stopped = False
        look_up(reactor, name).addCallbacks(self._begin, self._fail)

    def disconnect(self) -> None:
        """Close the connection, or stop trying to connect."""
        self._stopped = True
        if self._connector is not None:
            self._connector.disconnect()

    def _begin(self, hosts: list[str]) -> None:
        self._hosts = hosts
        self._timeout /= len(hosts)
        self._next()

    def _next(self) -> None:
        if not self._stopped:
            self._connector = self._connect(self._hosts.pop(0), self._port, self, self._timeout)

    def _fail(self, reason: Failure) -> None:
        if not self._stopped:
            self._factory.clientConnectionFailed(self, reason)

    # ── Twisted's hooks ─────────────────────────────────────────────────────────────────────────────────────────────

    def buildProtocol(self, addr: Any) -> Any:
        return self._factory.buildProtocol(addr)

    def clientConnectionFailed(self, connector: Any, reason: Failure) -> None:
        self._failures.append(reason)
        if self._hosts:
            self._next()
            return
        refused = [each for each in self._failures if each.check(ConnectionRefusedError)]
        silent = [each for each in self._failures if not each.check(ConnectionRefusedError, NoRouteError)]
        self._fail((silent or refused or self._failures)[0])

    def clientConnectionLost(self, connector: Any, reason: Failure) -> None:
        self._factory.clientConnectionLost(self, reason)
