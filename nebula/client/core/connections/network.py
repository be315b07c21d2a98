"""The core's interface to its host (connections, a clock and randomness), and node addresses."""

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple, Protocol

from nebula.addresses import address_hint, bare_host, text_of
from nebula.errors.client import InvalidArgument
from nebula.model import Buffer


class Address(NamedTuple):
    """Where a node listens for clients."""

    host: str
    port: int

    def __str__(self) -> str:
        return text_of(self)


DEFAULT_PORT = 7001
"""The client port of a node that was started with --port 5001."""


def parse_brokers(text: str) -> list[Address]:
    """Addresses from "host:port,host:port". The port may be left out; IPv6 addresses need brackets.

    :raises InvalidArgument: a part is not an address.
    """
    found = []
    for part in filter(None, (each.strip() for each in text.split(","))):
        has_port = part.rfind(":") > part.rfind("]")
        host, _, port = part.rpartition(":") if has_port else (part, ":", str(DEFAULT_PORT))
        host = bare_host(host)
        if not host or not port.isdecimal() or not 0 < int(port) < 65536:
            raise InvalidArgument(f"{part!r} is not host:port, as in 127.0.0.1:7001{address_hint(part)}")
        found.append(Address(host, int(port)))
    if not found:
        raise InvalidArgument("no address was given; pass one such as 127.0.0.1:7001")
    return found


Brokers = str | tuple[str, int] | Iterable[str | tuple[str, int]]
"""Addresses as programs give them: "host:port,host:port", (host, port), or several of these."""


def addresses_of(brokers: Brokers, port: int | None = None) -> list[Address]:
    """Parse addresses in any form of `Brokers`.

    If `port` is given, `brokers` is a single host.
    :raises InvalidArgument: an address is not valid.
    """
    if port is not None:
        if not isinstance(brokers, str) or "," in brokers or brokers.count(":") == 1:
            raise InvalidArgument(f"with port {port}, brokers must be a single host without a port, not {brokers!r}")
        return [_address(brokers, port)]
    if isinstance(brokers, str):
        return parse_brokers(brokers)
    if isinstance(brokers, bytes | Mapping) or not isinstance(brokers, Iterable):
        raise InvalidArgument(
            f"{brokers!r} is of type {type(brokers).__name__}; "
            'the addresses should be a string such as "127.0.0.1:7001,127.0.0.1:7002", '
            "or a list of strings"
        )
    items: Any = tuple(brokers)
    if (
        len(items) == 2
        and isinstance(items[0], str)
        and (isinstance(items[1], int) or str(items[1]).strip().isdecimal())
    ):
        return [_address(*items)]
    found = [address for item in items for address in addresses_of(item)]
    if not found:
        raise InvalidArgument("no address was given; pass one such as 127.0.0.1:7001")
    return found


def _address(host: str, port: int) -> Address:
    if not 0 < int(port) < 65536:  # it may be a str, as from an environment variable
        raise InvalidArgument(f"{port} is not a port")
    return Address(host[1:-1] if host.startswith("[") and host.endswith("]") else host, int(port))


class Receiver(Protocol):
    """The core's side of one connection. The host calls it in the loop's thread, then runs the loop."""

    def opened(self) -> None:
        """The connection is made, and with TLS the handshake is done."""

    def received(self, data: Buffer) -> None:
        """Handle received bytes. `data` is valid only during the call."""

    def lost(self, error: Exception) -> None:
        """Handle the end of the connection, or a failure to connect.

        This is the last call. `error` is a `ClientError`.
        """


class Link(Protocol):
    """The host's side of one connection."""

    def write(self, chunks: list[Buffer]) -> None:
        """Send the chunks in order. The caller does not change them afterwards."""

    def close(self) -> None:
        """Close the connection at once. `lost` is not called."""


class Network(Protocol):
    """The host's factory for connections."""

    secure: bool
    """Whether connections use TLS."""

    def connect(self, address: Address, receiver: Receiver, timeout_s: float) -> Link:
        """Begin to connect. `receiver` is called with the outcome, but never before this call has returned."""


class Environment(Protocol):
    """The host's wall clock and randomness."""

    def wall_ms(self) -> int:
        """Milliseconds since 1970, for timestamps of records."""

    def random(self) -> float:
        """A random number in [0, 1), for jitter and to choose which node is asked first."""

    def warn(self, text: str) -> None:
        """Write a line to the program's log."""
