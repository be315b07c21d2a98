"""Access: the users, ACLs, quotas and tokens in the cluster's state."""

from typing import Any

from nebula.cluster.access.acls import AclCommand, Acls, AddRules, RemoveRules
from nebula.cluster.access.auth_modes import AuthMode, SetAuthMode
from nebula.cluster.access.quotas import AlterQuotas, Quotas
from nebula.cluster.access.tokens import (
    DelegationTokens,
    EndToken,
    JoinTokenCommand,
    JoinTokens,
    MakeToken,
    TokenCommand,
)
from nebula.cluster.access.users import DropCredential, UserCommand, Users
from nebula.cluster.results import Result
from nebula.model import NodeName

AccessCommand = UserCommand | AclCommand | AlterQuotas | TokenCommand | JoinTokenCommand | SetAuthMode
"""The commands that change users, ACLs, quotas, tokens or the need to authenticate."""


class Access:
    """The registers of users, ACLs, quotas and tokens."""

    def __init__(self) -> None:
        self.users = Users()
        self.acls = Acls()
        self.quotas = Quotas()
        self.tokens = DelegationTokens()
        self.join_tokens = JoinTokens()
        self.auth_modes: dict[NodeName, AuthMode] = {}
        self.version = 0
        """Increases with every change, which invalidates cached decisions."""

    def apply(self, command: AccessCommand) -> Result:
        if isinstance(command, MakeToken | EndToken):
            return self.tokens.apply(command)  # tokens change no permissions, and any user may create them
        if isinstance(command, JoinTokenCommand):
            return self.join_tokens.apply(command)
        if isinstance(command, SetAuthMode):
            self.auth_modes[command.node] = command.mode
            return {}
        self.version += 1
        if isinstance(command, AddRules | RemoveRules):
            return self.acls.apply(command)
        if isinstance(command, AlterQuotas):
            return self.quotas.apply(command)
        outcome = self.users.apply(command)
        if isinstance(command, DropCredential) and command.user not in self.users.credentials:
            self.tokens.forget(f"User:{command.user}")
        return outcome

    def to_json(self, *, has_acls: bool = True) -> dict[str, Any]:
        """:param has_acls: if False, the list of ACLs is empty, and the caller has to fill it."""
        return {
            "version": self.version,
            "users": self.users.to_json(),
            "acls": self.acls.to_json() if has_acls else [],
            "quotas": self.quotas.to_json(),
            "tokens": self.tokens.to_json(),
            **({"join_tokens": self.join_tokens.to_json()} if self.join_tokens.rows else {}),
            **({"auth_modes": dict(sorted(self.auth_modes.items()))} if self.auth_modes else {}),
        }

    @classmethod
    def from_json(cls, fields: Any) -> Access:
        """The registers of a snapshot. Older snapshots lack some of them, or all."""
        access = cls()
        access.version = int(fields.get("version", 0))
        access.users = Users.from_json(fields.get("users", {}))
        access.acls = Acls.from_json(fields.get("acls", []))
        access.quotas = Quotas.from_json(fields.get("quotas", []))
        access.tokens = DelegationTokens.from_json(fields.get("tokens", []))
        access.join_tokens = JoinTokens.from_json(fields.get("join_tokens", []))
        access.auth_modes = {name: AuthMode(mode) for name, mode in fields.get("auth_modes", {}).items()}
        return access
