"""Maps errors of the operating system and of TLS to the client's exceptions, for all three clients."""

import errno
import socket
import sys

from nebula.client.core.connections.network import Address
from nebula.errors.client import (
    CertificateRefused,
    ClientError,
    ConnectionLost,
    ConnectionRefused,
    ConnectTimeout,
    NameNotResolved,
    PlainTextExpected,
    Unreachable,
)

UNREACHABLE_ERRNOS = {
    errno.ENETUNREACH,
    errno.EHOSTUNREACH,
    errno.ENETDOWN,
    errno.EHOSTDOWN,
    errno.EADDRNOTAVAIL,
    errno.EACCES,
}


def cause(error: BaseException, address: Address, handshake: bool = False) -> ClientError:
    """The client's error for a failed or broken connection; `handshake` is true during the TLS handshake."""
    if isinstance(error, ClientError):
        return error
    error_number = getattr(error, "errno", None)
    if isinstance(error, socket.gaierror):
        return NameNotResolved(f"{address.host!r} could not be resolved")
    ssl = sys.modules.get("ssl")  # programs without TLS do not import it
    if ssl is not None and isinstance(error, ssl.SSLCertVerificationError):
        return CertificateRefused(f"{address}: {getattr(error, 'verify_message', '') or error}")
    if "certificate" in str(error).lower():
        return CertificateRefused(f"{address}: {error}")
    if handshake:
        return PlainTextExpected(f"{address} did not complete the TLS handshake ({error or type(error).__name__})")
    if error_number == errno.ECONNREFUSED:
        return ConnectionRefused(f"nothing is listening on {address}")
    if error_number == errno.ETIMEDOUT or isinstance(error, TimeoutError):
        return ConnectTimeout(f"{address} did not respond")
    if error_number in UNREACHABLE_ERRNOS:
        return Unreachable(f"{address}: {error}")
    return ConnectionLost(f"the connection to {address} was lost ({error or type(error).__name__})")
