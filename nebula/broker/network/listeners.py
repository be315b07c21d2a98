"""A node's listeners and their addresses: Twisted endpoint strings for clients and Raft, and a UDP address for gossip.

Rules:

1. An endpoint without an interface binds to the node's `--host`. Binding to all interfaces requires interface=0.0.0.0.
2. `tcp`, `tcp6`, `ssl` and `tls` endpoints use Nebula's own transport, whatever wraps them; other kinds bring theirs.
   The protocol is the same.
3. A client receives the addresses of the listener that it connected through. Listeners are matched by position:
   listener k of this node corresponds to listener k of the others. So all nodes of a cluster must list theirs in the
   same order.
"""

import errno
import os
import re
import socket
from collections.abc import Callable, Sequence
from shlex import quote
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.endpoints import quoteStringArgument, serverFromString
from twisted.internet.error import CannotListenError
from twisted.internet.protocol import Factory
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.addresses import bare_host, is_loopback, text_of
from nebula.broker.network.tls import TLSFactory
from nebula.broker.network.tls_or_plain import TLSOrPlain
from nebula.broker.network.transport import listen_tcp
from nebula.broker.security.trust.certificate_files import UnusableFile
from nebula.broker.security.trust.client_trust import ClientTrust
from nebula.broker.security.trust.own_certificates import CertificateFiles, OwnCertificates
from nebula.broker.security.trust.secret import Secret
from nebula.broker.settings import NodeSettings
from nebula.gossip.member import UNSPECIFIED
from nebula.model import AddressUnavailable, StartRefused
from nebula.ports import Ports

BACKLOG = 4096
"""The listen backlog, large enough for a whole fleet of clients that reconnects at once."""
MAX_LISTENERS = 16
"""The maximum number of client listeners per node. Every node stores the address of each."""
RAFT_KINDS = ("tcp", "tcp6", "systemd")
"""The links between nodes are dialled as plain TCP."""
UDP = re.compile(r"udp:(\d{1,5})(?::interface=(.+))?")
EXAMPLE = "tcp:7001:interface=127.0.0.1"


class _Tcp:
    """The reactor as endpoints see it.
    Where no interface was named, it listens on `host`; TCP listens by our own transport."""

    def __init__(self, reactor: Any, host: str, named: bool) -> None:
        self._reactor = reactor
        self._host = host
        self._named = named

    def listenTCP(self, port: int, factory: Any, backlog: int = 0, interface: str = "") -> Any:
        if not self._named:
            interface = "::1" if interface == "::" and is_loopback(self._host) else interface or self._host
        return listen_tcp(self._reactor, interface, port, factory, max(backlog, BACKLOG))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)


class Listener:
    """A listener, parsed from an endpoint string."""

    def __init__(self, text: str, flag: str, host: str, reactor: Any, kinds: tuple[str, ...] = ()) -> None:
        """:raises StartRefused: the endpoint string is invalid, or names something that does not exist."""
        self.text = text
        self.flag = flag
        self._reactor = reactor
        self.port: Any = None
        """Twisted's IListeningPort, once it listens."""
        self.tls: ClientTrust | OwnCertificates | None = None
        """The source of this listener's certificates; None without TLS."""
        self.takes_plain: Callable[[Any], bool] | None = None
        """Decides which connections may use plaintext although the listener has TLS."""
        self.is_local_only = False
        """Whether the listener refuses an address that other machines can reach."""
        kind = self.kind = text.partition(":")[0]
        if kinds and kind not in kinds:
            raise StartRefused(
                f"NEB-1206 {flag}: {text!r} has the endpoint type {kind!r}; supported types: {', '.join(kinds)}"
            )
        try:
            with_tls = parse_tls_endpoint(text)
            if with_tls is not None:
                self.tls = OwnCertificates(with_tls.files)
                text = with_tls.tcp
            self._endpoint = serverFromString(_Tcp(reactor, host, "interface=" in text), text)
        except (OSError, UnusableFile) as error:
            raise StartRefused(f"NEB-1206 {flag}: {self.text!r}: {error}") from error
        except Exception as error:  # every kind parses its own, and fails in its own way
            raise StartRefused(
                f"NEB-1206 {flag}: {self.text!r} is not an endpoint that this node can listen on "
                f"({_why(kind, error)}). "
                f"The format is type:arguments, as in {EXAMPLE} or ssl:7001:privateKey=key.pem:certKey=cert.pem"
            ) from error

    def secure(self, trust: ClientTrust, plain_too: bool) -> None:
        """Enable TLS and, with `plain_too`, also accept plaintext on the port.
        A listener with its own certificate keeps it."""
        if not self.is_encrypted:
            self.tls = trust
            self.takes_plain = (lambda _transport: True) if plain_too else None

    def listen(self, factory: Any) -> Deferred[Any]:
        """Start listening, possibly asynchronously.

        :raises StartRefused: (as failure) the address cannot be bound.
        """

        def bound(port: Any) -> Any:
            self.port = port
            if self.is_local_only and self.public_host:
                raise StartRefused(
                    f"NEB-1209 the node has no secret, so anyone who reaches {self.text} ({self.flag}) on "
                    f"{self.public_host} could read and delete all records.\n"
                    "Secure the cluster (see docs/security.md), or add --insecure if you trust that network."
                )
            return port

        def failed(failure: Any) -> Any:
            raise listen_refusal(f"{self.text} ({self.flag})", failure.value)

        begun: Deferred[Any] = self._endpoint.listen(self._over_tls(factory))
        return begun.addCallbacks(bound, failed)

    def _over_tls(self, factory: Any) -> Any:
        if self.tls is None:
            return factory
        tls = TLSFactory(self.tls, False, factory, self._reactor)
        return tls if self.takes_plain is None else TLSOrPlain(tls, factory, self.takes_plain, self._reactor)

    def listen_now(self, factory: Any) -> Any:
        """Like `listen`, for endpoint kinds that bind synchronously, as all of Twisted's do.

        :raises StartRefused: the address cannot be bound.
        """
        outcome: list[Any] = []
        self.listen(factory).addBoth(outcome.append)
        if outcome and isinstance(outcome[0], Failure):
            outcome[0].raiseException()
        return self.port

    @property
    def is_encrypted(self) -> bool:
        return self.tls is not None

    @property
    def address(self) -> tuple[str, int] | None:
        """Host and port; None before it listens, and for kinds that have none (unix)."""
        at: Any = self.port.getHost() if self.port is not None else None
        return (at.host, at.port) if hasattr(at, "port") else None

    @property
    def public_host(self) -> str:
        """The address that is bound, if other machines can reach it; otherwise empty."""
        return self.address[0] if self.address is not None and not is_loopback(self.address[0]) else ""

    def url(self, address: tuple[str, int]) -> str:
        """An address of this listener, as Kafka writes it."""
        return f"{'SSL' if self.is_encrypted else 'PLAINTEXT'}://{text_of(address)}"


def _why(kind: str, error: Exception) -> str:
    if kind == "systemd" and isinstance(error, IndexError):
        return "systemd passed no such socket: check that a .socket unit of this service names it"
    return f"{type(error).__name__}: {error}" if str(error) else type(error).__name__


def listen_refusal(where: str, error: Any) -> StartRefused:
    """The refusal to start after a failure to listen, with a remedy if the cause is known."""
    cause = error.socketError if isinstance(error, CannotListenError) else error
    number, text = getattr(cause, "errno", None), f"cannot listen on {where}: {cause}."
    if isinstance(cause, socket.gaierror) or number == errno.EADDRNOTAVAIL:
        return AddressUnavailable(f"NEB-1213 {text} This machine has no such address; `ip address` lists its addresses")
    if number == errno.EACCES:
        text += " Ports below 1024 require root; choose another --port or listener"
    elif number == errno.EADDRINUSE or (isinstance(error, CannotListenError) and not isinstance(cause, OSError)):
        hint = f" (ss -lntup 'sport = :{error.port}' names it)" if isinstance(getattr(error, "port", None), int) else ""
        text += f" Another node or program is using it{hint}; stop that process, or choose another --port or listener."
    return StartRefused(f"NEB-1202 {text}")


class _Through(Factory):
    """A factory that marks each connection with its listener."""

    noisy = False

    def __init__(self, server: Any, number: int) -> None:
        self._server = server
        self._number = number

    def buildProtocol(self, addr: Any) -> Any:
        protocol = self._server.buildProtocol(addr)
        protocol.listener = self._number
        return protocol


class Listeners:
    """All stream listeners of one node, and the addresses it gives to others."""

    log = Logger()

    def __init__(self, settings: NodeSettings, reactor: Any) -> None:
        """:raises StartRefused: a setting is invalid. Nothing is listening yet."""
        s = settings
        self.advertised = [parse_address(text) for text in s.advertise]
        ports, interface = Ports.of(s.port), f"interface={quoteStringArgument(s.host)}"
        clients = s.listen_clients or (f"tcp:{ports.clients}:{interface}",)
        raft = s.listen_raft or f"tcp:{ports.raft}:{interface}"
        if len(clients) > MAX_LISTENERS or len(self.advertised) > len(clients):
            raise StartRefused(
                f"NEB-1206 {len(clients)} client listeners and {len(self.advertised)} --advertise addresses: "
                "the maximum is "
                f"{MAX_LISTENERS} listeners, each with at most one --advertise"
            )
        self.clients = [Listener(text, "--listen-clients", s.host, reactor) for text in clients]
        self.raft = Listener(raft, "--listen-raft", s.host, reactor, RAFT_KINDS)
        self.trust: ClientTrust | None = None
        """The cluster's own certificates; None: the node shows none."""
        self.gossip = parse_udp(s.listen_gossip, s.host) if s.listen_gossip else (s.host, s.port)

    def secure(
        self, secrets: Sequence[Secret], host: str, client_ca: str = "", plain_too: bool = False, kept: str = ""
    ) -> None:
        """Serve the cluster's certificates on client listeners that have none of their own.

        :param plain_too: also accept plaintext clients. :param kept: see `ClientTrust`.
        """
        names = [name for name in (host, *(at[0] for at in self.advertised)) if name not in UNSPECIFIED]
        self.trust = ClientTrust(secrets, names, client_ca=client_ca, kept=kept)
        for each in self.clients:
            each.secure(self.trust, plain_too)

    def limit_plaintext(self, is_allowed: Callable[[], bool]) -> None:
        """Let the client listeners that have both TLS and plaintext accept the latter only while `is_allowed`."""
        for each in self.clients:
            if each.takes_plain is not None:
                each.takes_plain = lambda _transport: is_allowed()

    def stay_on_loopback(self) -> None:
        """Refuse every address that other machines can reach, also that of a socket which systemd passes."""
        for each in (*self.clients, self.raft):
            each.is_local_only = True

    @property
    def public_host(self) -> str:
        """A bound address on which other machines can reach the node; empty if there is none."""
        return next(filter(None, (each.public_host for each in (*self.clients, self.raft))), "")

    def use(self, secrets: Sequence[Secret]) -> None:
        """Serve certificates derived from the first of these secrets from now on."""
        if self.trust is not None:
            self.trust.use(secrets)

    @property
    def own_certificates(self) -> list[OwnCertificates]:
        """The certificates that the operator configured for client listeners."""
        return [each.tls for each in self.clients if isinstance(each.tls, OwnCertificates)]

    def tick(self) -> None:
        """Reload certificate files that were replaced. Called about once a second."""
        for each in self.own_certificates:
            each.tick()
        if self.trust is not None:
            self.trust.tick()

    def open_raft(self, factory: Any, failed: Callable[[StartRefused], None]) -> None:
        """Open the Raft listener.

        :param failed: called if the endpoint fails asynchronously, as some plug-ins may.
        :raises StartRefused: the address cannot be bound.
        """
        _open(self.raft, factory, failed)

    def open_clients(self, server: Any, failed: Callable[[StartRefused], None]) -> None:
        """Open the client listeners, as `open_raft` does. After a refusal, `close_clients` closes the earlier ones."""
        for number, listener in enumerate(self.clients):
            _open(listener, _Through(server, number), failed)
        self._warn()

    def close_raft(self) -> Deferred[Any]:
        """Stop accepting connections of other nodes."""
        return _close([self.raft])

    def close_clients(self) -> Deferred[Any]:
        """Stop accepting client connections."""
        return _close(self.clients)

    @property
    def raft_address(self) -> tuple[str, int]:
        """The Raft address for peers, which fill in an unspecified host themselves."""
        return self.raft.address or (self.gossip[0], Ports.of(self.gossip[1]).raft)

    @property
    def client_addresses(self) -> tuple[tuple[str, int], ...] | None:
        """The addresses that other nodes advertise for this one, per listener; None until all listeners are bound."""
        if any(each.port is None for each in self.clients):
            return None
        advertised = [self.address_for_client(number, each.address) for number, each in enumerate(self.clients)]
        known = [address for address in advertised if address is not None]
        first = known[0] if known else (self.gossip[0], Ports.of(self.gossip[1]).clients)
        return tuple(address or first for address in advertised)

    @property
    def listening_at(self) -> list[str]:
        """Where clients are served, as Kafka writes it: ``PLAINTEXT://127.0.0.1:7001``."""
        return [each.url(each.address) for each in self.clients if each.address is not None]

    @property
    def advertised_as(self) -> list[str]:
        """The advertised address of each listener, as a URL."""
        return [each.url(address) for each, address in zip(self.clients, self.client_addresses or (), strict=False)]

    def address_for_client(self, number: int, local: tuple[str, int] | None) -> tuple[str, int] | None:
        """The address to advertise to a client that connected to the address `local` through listener `number`."""
        return self.advertised[number] if number < len(self.advertised) else local

    def _warn(self) -> None:
        for path in [path for each in self.own_certificates for path in each.files.world_readable_secrets()]:
            self.log.warn(
                "any user of this machine can read the private key in {path}, and impersonate this node. Run: "
                "chmod 600 {quoted}",
                path=path,
                quoted=quote(path),
            )
        for listener, (host, _port) in zip(self.clients, self.client_addresses or (), strict=False):
            if isinstance(listener.tls, OwnCertificates) and host not in UNSPECIFIED and not listener.tls.is_for(host):
                text = (
                    "the advertised host {host} does not match the certificate in {files}, so clients will "
                    "reject this node. "
                    "Set the correct host with --advertise"
                )
                self.log.warn(text, host=host, files=listener.tls.location)


def _open(listener: Listener, factory: Any, failed: Callable[[StartRefused], None]) -> None:
    """Listen. A refusal is raised if it comes at once, and is otherwise passed to `failed`."""
    refused: list[StartRefused] = []
    report: Callable[[StartRefused], None] = refused.append

    def on_failure(failure: Any) -> None:
        report(failure.value)

    listener.listen(factory).addErrback(on_failure)
    if refused:
        raise refused[0]
    report = failed


def _close(listeners: Sequence[Listener]) -> Deferred[Any]:
    """Close the listeners that are open. Fires when they are closed."""
    ports = [each.port for each in listeners if each.port is not None]
    for each in listeners:
        each.port = None
    return gatherResults([maybeDeferred(port.stopListening) for port in ports], consumeErrors=True)


def http_listener(settings: NodeSettings, reactor: Any) -> Listener | None:
    """The HTTP listener; None if it is disabled.

    :raises StartRefused: the setting is invalid.
    """
    text = settings.listen_http or f"tcp:{Ports.of(settings.port).http}"
    return None if text == "off" else Listener(text, "--listen-http", "127.0.0.1", reactor)


def parse_udp(text: str, host: str) -> tuple[str, int]:
    """``udp:5001:interface=10.0.0.1`` as (host, port); without an interface it is `host`.

    :raises StartRefused: anything else.
    """
    found = UDP.fullmatch(text)
    if found is None or not 1 <= int(found[1]) <= 65535:
        raise StartRefused(f"NEB-1206 --listen-gossip: {text!r} is not udp:PORT or udp:PORT:interface=ADDRESS")
    return (found[2] or host).replace("\\:", ":"), int(found[1])


def parse_address(text: str) -> tuple[str, int]:
    """``broker.example.org:9092`` or ``[2001:db8::1]:9092`` as (host, port).

    :raises StartRefused: anything else, or a host that clients cannot connect to.
    """
    host, _, port = text.rpartition(":")
    bare = bare_host(host)
    if bare in UNSPECIFIED or not port.isdecimal() or not 1 <= int(port) <= 65535:
        raise StartRefused(f"NEB-1206 --advertise: {text!r} is not host:port, as in broker1.example.org:9092")
    return bare, int(port)


# Endpoint strings of listeners whose certificates the operator has. Their arguments are Twisted's, and `passwordFile`.
#
#     ssl:PORT:privateKey=FILE:certKey=FILE[:passwordFile=FILE]      a certificate and its key
#     tls:DIRECTORY:PORT[:passwordFile=FILE]                         one for each name by which clients connect
#
# Twisted's own endpoints of these kinds take only some of the forms in which authorities hand out certificates.

ARGUMENTS = {
    "ssl": (
        "port",
        "privateKey",
        "certKey",
        "sslmethod",
        "interface",
        "backlog",
        "extraCertChain",
        "dhParameters",
        "passwordFile",
    ),
    "tls": ("path", "port", "backlog", "interface", "passwordFile"),
}
"""The arguments of each endpoint kind, in positional order."""
PART = re.compile(r"((?:[^\\:]|\\.)*):", re.DOTALL)
"""One colon-separated part of an endpoint string. A backslash escapes the next character."""
NAMED = re.compile(r"(\w+)=(.*)", re.DOTALL)


class TlsEndpoint(NamedTuple):
    """A parsed endpoint string of kind `ssl` or `tls`."""

    tcp: str
    """The endpoint string of the port alone."""
    files: CertificateFiles


def parse_tls_endpoint(text: str) -> TlsEndpoint | None:
    """Parse a TLS endpoint string; None for other kinds. :raises ValueError: an argument is missing or unknown."""
    kind, *parts = PART.findall(f"{text}:")
    if kind not in ARGUMENTS:
        return None
    given: dict[str, str] = {}
    names = iter(ARGUMENTS[kind])
    for part in parts:
        named = NAMED.fullmatch(part)
        name, value = named.groups() if named else (next(names, "an extra argument"), part)
        if name not in ARGUMENTS[kind]:
            raise ValueError(
                f"{name!r} is not an argument of {kind}:, whose arguments are {', '.join(ARGUMENTS[kind])}"
            )
        given[name] = re.sub(r"\\(.)", r"\1", value)
    port = given.get("port", "443" if kind == "tls" else "")
    if not port.isdecimal():
        raise ValueError(f"{port!r} is not a port")
    tcp = f"tcp:{port}"
    for name in ("backlog", "interface"):
        if given.get(name):
            tcp += f":{name}={quoteStringArgument(given[name])}"
    return TlsEndpoint(tcp, _tls_files(given) if kind == "tls" else _ssl_files(given))


def _tls_files(given: dict[str, str]) -> CertificateFiles:
    directory = given.get("path", "")
    if not os.path.isdir(directory):
        raise ValueError(f"{directory!r} is not a directory with certificates and keys")
    return CertificateFiles(directory=directory, password_file=given.get("passwordFile", ""))


def _ssl_files(given: dict[str, str]) -> CertificateFiles:
    key = given.get("privateKey") or "server.pem"
    paths = (key, given.get("certKey") or key, *filter(None, (given.get("extraCertChain"),)))
    return CertificateFiles(
        paths,
        password_file=given.get("passwordFile", ""),
        method=given.get("sslmethod", ""),
        dh_parameters=given.get("dhParameters", ""),
    )
