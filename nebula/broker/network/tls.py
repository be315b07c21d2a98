"""TLS over the node's own TCP connections."""

from functools import cache
from importlib import import_module
from typing import Any

from OpenSSL import SSL
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure

from nebula import native
from nebula.broker.network.private_names import FOR_TLS_ON_THE_FAST_PATH, describe_missing
from nebula.native.boundary import Endpoint, TlsFunctions


class TLSProtocol(TLSMemoryBIOProtocol):
    """One connection. Its certificate may depend on the address that the other side has connected to."""

    transport: Any

    def makeConnection(self, transport: Any) -> None:
        self.transport = transport
        super().makeConnection(transport)

    @property
    def is_writable(self) -> bool:
        """Whether everything written has been sent."""
        return bool(self.transport.is_writable and not self._appSendBuffer)

    @property
    def has_peer_closed(self) -> bool:
        """Whether the other side's close_notify has arrived."""
        connection: Any = self._tlsConnection
        return connection is not None and bool(connection.get_shutdown() & SSL.RECEIVED_SHUTDOWN)

    def endpoint(self) -> Endpoint | None:
        """Return the descriptor and the addresses of OpenSSL's objects, for the fast path;
        None if it cannot use them."""
        if why_not_on_fast_path() or not (self._handshakeDone and hasattr(self.transport, "is_writable")):
            return None
        connection: Any = self._tlsConnection
        pointers = connection._ssl, connection._into_ssl, connection._from_ssl
        return Endpoint(self.transport.fileno(), connection, *map(_address, pointers))

    def read_on(self) -> None:
        """Handle what the fast path has left in OpenSSL, such as the other side's close_notify."""
        self._flushReceiveBIO()  # type: ignore[no-untyped-call]


def _address(pointer: Any) -> int:
    return int(import_module("OpenSSL._util").ffi.cast("intptr_t", pointer))


@cache
def why_not_on_fast_path() -> str:
    """Give the fast path the functions of pyOpenSSL's own OpenSSL.
    Return why it cannot use TLS connections, or nothing if it can."""
    if missing := describe_missing(FOR_TLS_ON_THE_FAST_PATH):
        return missing
    try:
        ffi = import_module("OpenSSL._util").ffi
        library = import_module("cryptography.hazmat.bindings._rust")._openssl.lib
        functions = TlsFunctions(*(_address(ffi.addressof(library, name)) for name in TlsFunctions._fields))
        connection: Any = SSL.Connection(SSL.Context(SSL.TLS_METHOD))
        for pointer in (connection._ssl, connection._into_ssl, connection._from_ssl):
            _address(pointer)
    except (ImportError, AttributeError, TypeError) as error:
        return f"the installed pyOpenSSL or cryptography lacks a required symbol ({error})"
    if not hasattr(native.EXTENSION, "use_tls"):
        return "the C extension does not support TLS on this system"
    native.EXTENSION.use_tls(functions)
    return ""


def error_reason(code: int) -> str:
    """Return OpenSSL's text for an error code."""
    bindings = import_module("OpenSSL._util")
    reason = bindings.lib.ERR_reason_error_string(code)
    return bindings.ffi.string(reason).decode(errors="replace") if reason else f"code {code:#x}"


class TLSFactory(TLSMemoryBIOFactory):
    """Wraps a factory so that its protocols use TLS.
    Writes are not buffered, because the protocols coalesce small ones themselves."""

    protocol = TLSProtocol


def why_no_handshake(reason: Any) -> str:
    """The TLS error that ended a connection before the peer was identified; empty if there was none."""
    if not isinstance(reason, Failure) or not isinstance(reason.value, SSL.Error):
        return ""
    text = ", ".join(str(row[-1]) for row in (reason.value.args[0] if reason.value.args else ()) if row)
    return text or type(reason.value).__name__
