"""Exports stored credentials for a backup or a mirror, and restores them.

They cannot be used to authenticate, but they allow offline password guessing,
so only callers who may set all passwords can read them.
"""

import json
from collections.abc import Iterator

from nebula.broker.control.change_refusals import ConfigRefused, result_or_raise
from nebula.broker.control.view import ClusterView
from nebula.broker.lifecycle.operations import (
    AdminOperation,
    AdminOrder,
    AdminReport,
    ReportAcl,
)
from nebula.cluster.access.users import SetCredential
from nebula.wire.scram import HASHES, ITERATIONS, MAX_ITERATIONS

CredentialRow = tuple[str, str, int, str, str, str]
"""User, mechanism, iterations; salt, stored key and server key in hex."""


def credential_operations(cluster: ClusterView) -> Iterator[AdminOperation]:
    """Yield the reports that export credentials, and the order that restores one."""

    async def restore(command: SetCredential) -> None:
        result_or_raise(await cluster.submit(command))

    for name in ("credentials", "credentials/"):
        yield AdminReport(name, ReportAcl.ALTER_CLUSTER, lambda request: _credential_rows(cluster, request.argument))
    yield AdminOrder(
        name="credentials",
        audit_name="Restore credential",
        parse=lambda request: parse_credential(request.value),
        subjects=lambda command: [command.user],
        run=restore,
    )


def _credential_rows(cluster: ClusterView, user: str) -> list[CredentialRow]:
    """The credentials of one user, or of all if the name is empty."""
    credentials = cluster.state.access.users.credentials
    return [
        (each.user, each.mechanism, each.iterations, each.salt, each.stored_key, each.server_key)
        for name in ([user] if user else sorted(credentials))
        for _mechanism, each in sorted(credentials.get(name, {}).items())
    ]


def parse_credential(text: str) -> SetCredential:
    """Parse a `CredentialRow` from JSON. :raises ConfigRefused: the text is not a valid row."""
    try:
        user, mechanism, iterations, *keys = json.loads(text)
        salt, stored, server = (bytes.fromhex(key).hex() for key in keys)
    except (ValueError, TypeError) as error:
        raise ConfigRefused("this is not a credential from a backup") from error
    is_named = isinstance(user, str) and user and isinstance(mechanism, str) and mechanism in HASHES
    if not is_named or iterations not in range(ITERATIONS, MAX_ITERATIONS + 1):
        raise ConfigRefused(f"the credential of {user!r} for {mechanism!r} is not valid")
    return SetCredential(user, mechanism, iterations, salt, stored, server)
