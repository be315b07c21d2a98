"""Turns errors of the operating system and of TLS into the client's own: one class for each cause.
All clients use it."""

from __future__ import annotations

import errno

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
    """The client's error for a failed or broken connection; `handshake` is true while TLS was being agreed on."""
    if isinstance(error, ClientError):
        return error
    kinds = {kind.__name__ for kind in type(error).__mro__}
    number = getattr(error, "errno", None)
    if "gaierror" in kinds:
        return NameNotResolved(f"{address.host!r} could not be resolved")
    if "SSLCertVerificationError" in kinds or "VerificationError" in kinds:
        return CertificateRefused(f"{address}: {getattr(error, 'verify_message', '') or error}")
    if "certificate" in str(error).lower():
        return CertificateRefused(f"{address}: {error}")
    if handshake:
        return PlainTextExpected(f"{address} did not complete the TLS handshake ({error or type(error).__name__})")
    if number == errno.ECONNREFUSED:
        return ConnectionRefused(f"nothing is listening on {address}")
    if number == errno.ETIMEDOUT or "TimeoutError" in kinds:
        return ConnectTimeout(f"{address} did not respond")
    if number in UNREACHABLE_ERRNOS:
        return Unreachable(f"{address}: {error}")
    return ConnectionLost(f"the connection to {address} was lost ({error or type(error).__name__})")
