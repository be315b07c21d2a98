"""Exports stored credentials for a backup or a mirror, and restores them.

They cannot be used to authenticate, but they allow offline password guessing,
so only callers who may set all passwords can read them.
"""

import json
from dataclasses import dataclass

from nebula.broker.control.change_refusals import ConfigRefused, result_or_raise
from nebula.broker.control.view import ClusterView
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    ReportRequest,
    admin_order,
    admin_report,
)
from nebula.cluster.access.users import SetCredential
from nebula.wire.scram import HASHES, ITERATIONS, MAX_ITERATIONS

CredentialRow = tuple[str, str, int, str, str, str]
"""User, mechanism, iterations; salt, stored key and server key in hex."""


@dataclass
class StoredCredentials:
    """The operations that export credentials, and restore one."""

    cluster: ClusterView

    @admin_order(
        "credentials",
        AdminAcl.ALTER_CLUSTER,
        "Restore credential",
        parse=lambda request: parse_credential(request.value),
        subjects=lambda command: [command.user],
    )
    async def _restore(self, command: SetCredential) -> None:
        result_or_raise(await self.cluster.submit(command))

    @admin_report("credentials", AdminAcl.ALTER_CLUSTER)
    @admin_report("credentials/", AdminAcl.ALTER_CLUSTER)
    def _export(self, request: ReportRequest) -> list[CredentialRow]:
        """The credentials of one user, or of all if the argument is empty."""
        user, credentials = request.argument, self.cluster.state.access.users.credentials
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
