"""A socket of the I/O thread on which another thread sends a request and waits for the response.

That saves two thread switches, and an iteration of the core's loop. The borrower handles only a response that it
expects. For anything else, the core adopts the request (`Connection.adopt`), and continues as if it had sent it.
"""

import socket
import sys
import weakref
from contextlib import suppress

from nebula.model import Buffer
from nebula.platforms import input_waiter

MAX_READ_BYTES = 32 << 10
"""More than a TLS record, so that no decrypted bytes stay behind where the selector cannot see them."""


def would_block(error: OSError) -> bool:
    """Whether an error only says that a socket is not ready. Programs without TLS do not import `ssl` for this."""
    if isinstance(error, BlockingIOError):
        return True
    return (ssl := sys.modules.get("ssl")) is not None and isinstance(
        error, ssl.SSLWantReadError | ssl.SSLWantWriteError
    )


def can_lend() -> bool:
    """False under gevent and eventlet, where a blocking system call would stop all greenlets."""
    return socket.socket.__module__ == "socket"


class LentSocket:
    """A non-blocking socket, with or without TLS, that one thread at a time may use."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        self.descriptor = sock.fileno()
        self.has_input = input_waiter(sock)
        """Waits for input for up to the given milliseconds.

        Input before a request means that the node closed the socket.
        """
        self.unsent: Buffer = b""
        """The end of a request for which the socket had no buffer space."""
        self.error: OSError | None = None

    def exchange(self, request: bytes, wait_ms: int) -> bytes:
        """Send a request, and return the first bytes that arrive within `wait_ms`, if any.

        Unless they are a complete response, the socket must go back to the core. If a signal handler raises an
        exception in this call, bytes may be lost, so the connection must be closed.
        """
        sock, self.unsent = self._socket, request
        try:
            while (sent := sock.send(self.unsent)) < len(self.unsent):
                self.unsent = memoryview(self.unsent)[sent:]
            self.unsent = b""
            if self.has_input(wait_ms):
                return sock.recv(MAX_READ_BYTES)
        except OSError as error:
            if error.errno is None:  # not a socket error, but for example a TimeoutError from a signal handler
                raise
            if not would_block(error):
                self.error = error.with_traceback(None)
        return b""

    def shut_down(self) -> None:
        """End the connection from any thread. The descriptor stays open while a borrower could use its number."""
        with suppress(OSError):
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)  # that of `SSLSocket` would first turn off TLS
        weakref.finalize(self, self._socket.close)
