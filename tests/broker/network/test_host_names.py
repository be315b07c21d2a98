"""Names of nodes: all of their addresses are found and tried."""

from typing import Any

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.error import ConnectionRefusedError, DNSLookupError, NoRouteError, TimeoutError
from twisted.internet.protocol import ClientFactory
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.network.host_names import NamedConnection, look_up

TIER = "quick"


class Names:
    """A reactor that knows one name."""

    def __init__(self, *addresses: str) -> None:
        self.addresses = addresses
        self.nameResolver = self

    def resolveHostName(self, receiver: Any, _name: str) -> None:
        receiver.resolutionBegan(self)
        for each in self.addresses:
            receiver.addressResolved((IPv6Address if ":" in each else IPv4Address)("TCP", each, 0))
        receiver.resolutionComplete()


class Hearing(ClientFactory):
    """Keeps why a connection could not be made."""

    def __init__(self) -> None:
        self.failed: list[Failure] = []

    def clientConnectionFailed(self, connector: object, reason: Failure) -> None:
        self.failed.append(reason)


class HostNameTests(SynchronousTestCase):
    """`look_up` and `NamedConnection`."""

    def dial(self, **outcomes: type[Exception]) -> tuple[list[str], list[type[BaseException]]]:
        """The addresses that were tried, and the errors that the factory heard of."""
        tried, heard = [], Hearing()
        waiting: list[tuple[ClientFactory, type[Exception]]] = []

        def connect(host: str, port: int, factory: ClientFactory, timeout: float) -> None:
            self.assertEqual((port, timeout), (6001, 6.0 / len(outcomes)))
            tried.append(host)
            waiting.append((factory, outcomes[host]))

        NamedConnection(Names(*outcomes), "n2.example", 6001, heard, connect, 6.0)
        while waiting:
            factory, outcome = waiting.pop()
            factory.clientConnectionFailed(None, Failure(outcome()))  # type: ignore[arg-type]
        return tried, [type(each.value) for each in heard.failed]

    def test_look_up(self) -> None:
        """If this failed, nodes that have only IPv6 would not be found by their names."""
        self.assertEqual(self.successResultOf(look_up(Names("::1", "10.0.0.1", "::1"), "n2")), ["::1", "10.0.0.1"])
        self.failureResultOf(look_up(Names(), "n2"), DNSLookupError)

    def test_a_refusal_is_evidence(self) -> None:
        """If this failed, a node would be taken for dead though one of its addresses is only silent, or never."""
        refused, silent, nowhere = ConnectionRefusedError, TimeoutError, NoRouteError
        for first, second, expected in (
            (refused, refused, refused),
            (refused, silent, silent),
            (silent, refused, silent),
            (nowhere, refused, refused),
            (nowhere, nowhere, nowhere),
        ):
            self.assertEqual(self.dial(a=first, b=second), (["a", "b"], [expected]))

    def test_given_up(self) -> None:
        """If this failed, a node that stops would go on dialling, or dial while its names are looked up."""
        tried: list[str] = []
        names = Names("::1", "10.0.0.1")
        heard = Hearing()
        dialling = NamedConnection(names, "n2", 1, heard, lambda host, *_: tried.append(host), 1.0)
        dialling.disconnect()
        dialling.clientConnectionFailed(None, Failure(TimeoutError()))
        self.assertEqual((tried, heard.failed), (["::1"], []))
