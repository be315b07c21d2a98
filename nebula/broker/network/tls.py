"""TLS over the node's own TCP connections."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Any

from OpenSSL import SSL
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure

from nebula import native


class TLSProtocol(TLSMemoryBIOProtocol):
    """One connection. Its certificate may depend on the address that the other side has connected to."""

    transport: Any

    def makeConnection(self, transport: Any) -> None:
        self.transport = transport
        super().makeConnection(transport)

    @property
    def is_free(self) -> bool:
        """Has all that was written left?"""
        return bool(self.transport.is_free and not self._appSendBuffer)

    def wires(self) -> tuple[int, int, int, int] | None:
        """The descriptor, and the addresses of OpenSSL's connection and of the buffers into and out of it, so that the kernel can use them
        while Python waits. None if it cannot."""
        address, tls = _addresses(), self._tlsConnection
        parts = [getattr(tls, name, None) for name in ("_ssl", "_into_ssl", "_from_ssl")]
        if address is None or None in parts or not (self._handshakeDone and hasattr(self.transport, "is_free")):
            return None
        return self.transport.fileno(), address(parts[0]), address(parts[1]), address(parts[2])

    def read_on(self) -> None:
        """Look at what the kernel has left in OpenSSL: the other side's good-bye, say."""
        self._flushReceiveBIO()  # type: ignore[no-untyped-call]


@cache
def _addresses() -> Callable[[Any], int] | None:
    """Give the kernel the functions of pyOpenSSL's own library. Returns what makes an address of a pointer; None if a version of pyOpenSSL
    has them elsewhere, and then TLS stays in Python."""
    try:
        util = import_module("OpenSSL._util")
        names = "SSL_read", "SSL_write", "SSL_get_error", "BIO_read", "BIO_write", "ERR_clear_error"
        functions = import_module("cryptography.hazmat.bindings._rust")._openssl.lib
        native.IN_C.use_tls(*(int(util.ffi.cast("intptr_t", util.ffi.addressof(functions, name))) for name in names))
    except (ImportError, AttributeError, TypeError):
        return None
    return lambda pointer: int(util.ffi.cast("intptr_t", pointer))


class TLSFactory(TLSMemoryBIOFactory):
    """Wraps a factory, so that its protocols speak TLS. What they write leaves at once: they join small pieces themselves."""

    protocol = TLSProtocol


def why_no_handshake(reason: Any) -> str:
    """Why a connection ended before the other side was known, if TLS says so; else empty."""
    if not isinstance(reason, Failure) or not isinstance(reason.value, SSL.Error):
        return ""
    said = ", ".join(str(row[-1]) for row in (reason.value.args[0] if reason.value.args else ()) if row)
    return said or type(reason.value).__name__
