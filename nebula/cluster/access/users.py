"""Users and their SCRAM credentials.
No password is stored, and none can be computed from the credentials (RFC 5802)."""

from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any

from nebula.cluster.json_forms import from_json
from nebula.cluster.results import Result, refused_result
from nebula.wire.scram import is_ambiguous

MAX_USER_NAME_LENGTH = 255


def user_name_error(name: str) -> str:
    """The reason why a user name is invalid; empty if it is valid."""
    if 1 <= len(name) <= MAX_USER_NAME_LENGTH and name.isprintable() and not is_ambiguous(name):
        return ""
    return (
        f"A user name must have 1 to {MAX_USER_NAME_LENGTH} printable characters, and none that SASLprep would change."
    )


@dataclass(frozen=True, slots=True)
class SetCredential:
    """Give a user a password for one mechanism, or replace it. The password itself never enters a log."""

    user: str
    mechanism: str
    """SCRAM-SHA-256 or SCRAM-SHA-512."""
    iterations: int
    salt: str = field(repr=False)
    stored_key: str = field(repr=False)
    server_key: str = field(repr=False)
    """The salt and both keys are hexadecimal."""
    first: bool = False
    """Whether the command is refused if the cluster already has users."""


@dataclass(frozen=True, slots=True)
class DropCredential:
    """Delete a user's credential for one mechanism."""

    user: str
    mechanism: str


UserCommand = SetCredential | DropCredential


class Users:
    """The credentials of all users, by name and mechanism."""

    def __init__(self) -> None:
        self.credentials: dict[str, dict[str, SetCredential]] = {}
        self.previous_keys: dict[tuple[str, str], str] = {}
        """The stored key that each credential has replaced, by user and mechanism. Snapshots omit these keys, so no
        command's result may depend on them."""
        self.secret = b""
        """A secret of all nodes, from which fake challenges for unknown users are computed.
        It derives from the first credential."""

    def apply(self, command: UserCommand) -> Result:
        if isinstance(command, SetCredential):
            if command.first and self.credentials:
                return refused_result("NotFirst", "The cluster already has users.")
            self.secret = self.secret or sha256(command.server_key.encode()).digest()
            by_mechanism = self.credentials.setdefault(command.user, {})
            if (replaced := by_mechanism.get(command.mechanism, command).stored_key) != command.stored_key:
                self.previous_keys[command.user, command.mechanism] = replaced
            by_mechanism[command.mechanism] = command
            return {}
        by_mechanism = self.credentials.get(command.user, {})
        if by_mechanism.pop(command.mechanism, None) is None:
            return refused_result("UnknownUser", f"User '{command.user}' has no password for {command.mechanism}.")
        self.previous_keys.pop((command.user, command.mechanism), None)
        if not by_mechanism:
            del self.credentials[command.user]
        return {}

    def to_json(self) -> Any:
        """The secret and the sorted credentials, as a snapshot stores them."""
        rows = [
            [each.user, each.mechanism, each.iterations, each.salt, each.stored_key, each.server_key]
            for _user, by_mechanism in sorted(self.credentials.items())
            for _mechanism, each in sorted(by_mechanism.items())
        ]
        return {"secret": self.secret.hex(), "rows": rows}

    @classmethod
    def from_json(cls, fields: Any) -> Users:
        users = cls()
        users.secret = bytes.fromhex(fields.get("secret", ""))
        for row in fields.get("rows", ()):
            users.apply(from_json(SetCredential, row))
        return users
