"""Twisted endpoints, and their descriptions, as the `brokers` of the Twisted client.

A client learns the addresses of the nodes from the first node that it reaches, and then connects to those. So a
description of the kinds `tcp`, `tls` and `ssl` is a template: its options apply to every node. A `unix` description and
an endpoint object lead only to the first node. Both `tls` and `ssl` verify each node's certificate and name.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import HostnameEndpoint, clientFromString, quoteStringArgument, wrapClientTLS
from twisted.internet.error import TimeoutError
from twisted.internet.interfaces import IOpenSSLClientConnectionCreator, IStreamClientEndpoint

from nebula.client.core.connections.network import Address
from nebula.errors.client import InvalidArgument

TLSCreator = Callable[[str], IOpenSSLClientConnectionCreator]
"""Returns the TLS options for a host's name, as `twisted.internet.ssl.optionsForClientTLS` does."""
DESCRIPTION = re.compile(r"\s*(tcp|tls|ssl|unix):(?!\d+\s*(,|$))")
"""The beginning of a description. "tcp:7001" is the port of a host with the name "tcp"."""
ARGUMENT = re.compile(r"((?:[^\\:]|\\.)*):", re.DOTALL)
"""One argument of a description, with its colon. A backslash escapes the next character."""
SSL_AS_TLS = {"caCertsDir": "trustRoots", "certKey": "certificate", "privateKey": "privateKey"}
"""The TLS options of the kind `ssl`, and their names in the kind `tls`."""
SEED_HOST = "twisted-endpoint"
"""The host of the addresses that stand for endpoints, in the core and in error messages. Their ports count from 1."""


class BrokerEndpoints:
    """Connects a client to the nodes of its cluster."""

    def __init__(self, reactor: Any, tls: TLSCreator | None) -> None:
        self._reactor, self._tls = reactor, tls
        self._seeds: dict[Address, Any] = {}
        self._template: tuple[str, ...] = ()
        """The kind and the options of the descriptions, without host and port."""

    @property
    def has_tls(self) -> bool:
        return self._tls is not None or self._template[:1] in (("tls",), ("ssl",))

    def to_addresses(self, brokers: Any) -> Any:
        """Return `brokers` with a host and a port in the place of each endpoint and description.

        :raises InvalidArgument: a description is invalid.
        """
        if IStreamClientEndpoint.providedBy(brokers):
            return self._add_seed(brokers)
        if isinstance(brokers, str):
            parts = brokers.split(",")
            if not any(map(DESCRIPTION.match, parts)):
                return brokers
            return [self._parse(part.strip()) if DESCRIPTION.match(part) else part for part in parts]
        if isinstance(brokers, Iterable) and not isinstance(brokers, bytes | Mapping):
            return [self.to_addresses(each) for each in brokers]
        return brokers

    def _add_seed(self, endpoint: Any) -> Address:
        address = Address(SEED_HOST, len(self._seeds) + 1)
        self._seeds[address] = endpoint
        return address

    def _parse(self, description: str) -> Address:
        kind, *arguments = ARGUMENT.findall(f"{description}:")
        try:
            endpoint = clientFromString(self._reactor, description)
            if kind == "unix":
                return self._add_seed(endpoint)
            address = _take_address(arguments)
        except Exception as error:  # each kind has its own parser, which fails in its own way
            raise InvalidArgument(
                f"{description!r} is not an endpoint description such as tcp:127.0.0.1:7001 ({error!r})"
            ) from error
        if any(each.startswith("endpoint=") for each in arguments):
            raise InvalidArgument(f"{description!r} would lead all nodes to one endpoint: pass an endpoint object")
        if self._template not in ((), (kind, *arguments)):
            raise InvalidArgument(f"{description!r} differs from the first description in more than host and port")
        if kind != "tcp" and self._tls is not None:
            raise InvalidArgument(f"{description!r} has TLS options of its own: omit tls=")
        self._template = kind, *arguments
        return address

    def connect(self, address: Address, factory: Any, timeout_s: float) -> Deferred[Any]:
        """Connect to a node. Fails with Twisted's `TimeoutError` after `timeout_s`."""
        endpoint = self._seeds.get(address) or self._node_endpoint(address, timeout_s)
        connecting: Deferred[Any] = endpoint.connect(factory)
        if self._template or address in self._seeds:
            connecting.addTimeout(timeout_s, self._reactor, _raise_timeout)
        return connecting

    def _node_endpoint(self, address: Address, timeout_s: float) -> Any:
        if self._template in ((), ("tcp",)):  # unlike Twisted's tcp:, this endpoint supports IPv6
            endpoint = HostnameEndpoint(self._reactor, address.host, address.port, timeout=timeout_s)
        else:
            kind, *options = self._template
            endpoint = clientFromString(self._reactor, _describe(kind, address, options))
        # Without the reactor, the wrapper would use the global one.
        return endpoint if self._tls is None else wrapClientTLS(self._tls(address.host), endpoint, self._reactor)

    def check_tls(self, address: Address, is_encrypted: bool) -> None:
        """:raises InvalidArgument: only one of the first connection and the later ones would have TLS."""
        if address not in self._seeds or is_encrypted == self.has_tls:
            return
        if is_encrypted:
            raise InvalidArgument("the endpoint has TLS, but the connections to the other nodes have none: pass tls=")
        raise InvalidArgument("the client requires TLS, but its endpoint has none: wrap it with wrapClientTLS")


def _describe(kind: str, address: Address, options: list[str]) -> str:
    """The description of one node. Twisted's `ssl` verifies no name without `hostname`, so it becomes `tls`."""
    named = {name: text for name, _equals, text in (each.partition("=") for each in options)}
    if kind == "ssl" and "hostname" not in named:
        tcp = _describe("tcp", address, [f"{name}={text}" for name, text in named.items() if name not in SSL_AS_TLS])
        options = [f"{SSL_AS_TLS[name]}={text}" for name, text in named.items() if name in SSL_AS_TLS]
        kind, options = "tls", [*options, f"endpoint={quoteStringArgument(tcp)}"]
    return ":".join([kind, quoteStringArgument(address.host), str(address.port), *options])


def _take_address(arguments: list[str]) -> Address:
    """Remove the host and the port from a description's arguments, in which each may be named or positional."""
    values = []
    for name in ("host=", "port="):
        named = [each for each in arguments if each.startswith(name)]
        argument = (named or [each for each in arguments if not re.match(r"\w+=", each)])[0]
        arguments.remove(argument)
        values.append(re.sub(r"\\(.)", r"\1", argument.removeprefix(name)))
    return Address(values[0], int(values[1]))


def _raise_timeout(_result: object, seconds: float) -> None:
    raise TimeoutError(string=f"no connection within {seconds:g} s")
