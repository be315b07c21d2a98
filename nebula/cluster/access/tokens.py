"""Delegation tokens (KIP-48, 373): a program authenticates as a user without knowing the user's password.

Only a token's id and its times are kept. The nodes compute its password from the cluster's secret. The time comes with
the commands, since all nodes must come to the same result.

Join tokens, with which a new node gets the cluster's secret, are at the end of this module.
"""

from collections import Counter
from dataclasses import astuple, dataclass, field, fields, replace
from math import inf
from typing import Any, NamedTuple

from nebula.cluster.json_forms import from_json
from nebula.cluster.results import Result, refused_result

MAX_TOKENS, MAX_TOKENS_PER_OWNER = 10_000, 1000
"""The maximum number of tokens per cluster and per owner.
Every node holds them in memory, and every snapshot contains them."""


class DelegationToken(NamedTuple):
    """A delegation token, without its password."""

    id: str
    owner: str
    """The principal as which the token authenticates, such as User:alice."""
    requester: str
    """The principal that created the token."""
    renewers: tuple[str, ...]
    """The principals that may renew or expire the token, besides the owner and the requester."""
    made_ms: int
    most_ms: int
    """The time beyond which the token cannot be renewed."""
    ends_ms: int
    """The time at which the token expires unless it is renewed."""
    secret: str
    """The name of the secret that its password is computed from."""

    def concerns(self, principal: str) -> bool:
        """Whether `principal` may renew, expire and describe the token."""
        return principal in (self.owner, self.requester, *self.renewers)


@dataclass(frozen=True, slots=True)
class MakeToken:
    """Add a token, and remove those that have expired."""

    token: DelegationToken


@dataclass(frozen=True, slots=True)
class EndToken:
    """Set a token's expiry time. If that is not after `now_ms`, the token is removed."""

    token_id: str
    ends_ms: int
    now_ms: int


TokenCommand = MakeToken | EndToken


class DelegationTokens:
    """All tokens of the cluster, by id."""

    def __init__(self) -> None:
        self.rows: dict[str, DelegationToken] = {}
        self._owned = Counter[str]()
        """The number of each owner's tokens."""
        self._first_end_ms = inf
        """No token expires before this time."""

    def apply(self, command: TokenCommand) -> Result:
        if isinstance(command, EndToken):
            return self._end(command)
        new = command.token
        if self._first_end_ms <= new.made_ms:
            self._remove([token for token in self.rows.values() if token.ends_ms <= new.made_ms])
            self._first_end_ms = min((token.ends_ms for token in self.rows.values()), default=inf)
        if len(self.rows) >= MAX_TOKENS or self._owned[new.owner] >= MAX_TOKENS_PER_OWNER:
            return refused_result(
                "TooManyTokens",
                f"A cluster can have at most {MAX_TOKENS} tokens, and each owner at most {MAX_TOKENS_PER_OWNER}.",
            )
        self._put(new)
        return {}

    def _put(self, token: DelegationToken) -> None:
        self._owned[token.owner] += token.id not in self.rows
        self.rows[token.id] = token
        self._first_end_ms = min(self._first_end_ms, token.ends_ms)

    def _remove(self, tokens: list[DelegationToken]) -> None:
        for token in tokens:
            del self.rows[token.id]
            self._owned[token.owner] -= 1
            if not self._owned[token.owner]:
                del self._owned[token.owner]

    def _end(self, command: EndToken) -> Result:
        token = self.rows.get(command.token_id)
        if token is None:
            return refused_result("UnknownToken", "The token no longer exists.")
        if command.ends_ms > command.now_ms:
            self._put(token._replace(ends_ms=min(command.ends_ms, token.most_ms)))
        else:
            self._remove([token])
        return {}

    def forget(self, owner: str) -> None:
        """Remove all tokens of a deleted user."""
        self._remove([token for token in self.rows.values() if token.owner == owner])

    def to_json(self) -> Any:
        return sorted(self.rows.values())

    @classmethod
    def from_json(cls, rows: Any) -> DelegationTokens:
        tokens = cls()
        for row in rows:
            tokens._put(from_json(DelegationToken, row))
        return tokens


MAX_JOIN_TOKENS = 100
"""When a cluster has this many, a new one replaces the oldest."""


@dataclass(frozen=True, slots=True)
class AddJoinToken:
    """Let new nodes join with the token that has this id and digest. The token itself is stored nowhere."""

    token_id: str
    digest: str = field(repr=False)
    secret: str
    """The name of the cluster secret that the token hands out. The token is void once another secret is in use."""
    expires_ms: int


@dataclass(frozen=True, slots=True)
class AddCountedJoinToken(AddJoinToken):
    """A join token that admits only a number of nodes."""

    nodes: int
    claims: tuple[str, ...] = field(default=(), repr=False)
    """For each admitted node, the digest of a random value that only this node has."""

    def admits(self, claim: str) -> bool:
        """Whether there is room for this node, or it is trying again."""
        return claim in self.claims or len(self.claims) < self.nodes


@dataclass(frozen=True, slots=True)
class UseJoinToken:
    """Count a node that joins with a token, unless the token has admitted enough others."""

    token_id: str
    claim: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class RevokeJoinToken:
    token_id: str


JoinTokenCommand = AddJoinToken | AddCountedJoinToken | UseJoinToken | RevokeJoinToken


class JoinTokens:
    """The tokens of `nebula token create`, oldest first. Expired ones stay until newer ones displace them."""

    def __init__(self) -> None:
        self.rows: dict[str, AddJoinToken] = {}

    def apply(self, command: JoinTokenCommand) -> Result:
        if isinstance(command, UseJoinToken):
            return self._use(command)
        self.rows.pop(command.token_id, None)
        if isinstance(command, AddJoinToken):
            if len(self.rows) >= MAX_JOIN_TOKENS:
                del self.rows[next(iter(self.rows))]
            self.rows[command.token_id] = command
        return {}

    def _use(self, command: UseJoinToken) -> Result:
        token = self.rows.get(command.token_id)
        if not isinstance(token, AddCountedJoinToken) or not token.admits(command.claim):
            return refused_result("UnknownToken", "the join token was used or revoked")
        if command.claim not in token.claims:
            self.rows[token.token_id] = replace(token, claims=(*token.claims, command.claim))
        return {}

    def to_json(self) -> Any:
        return [astuple(token) for token in self.rows.values()]

    @classmethod
    def from_json(cls, rows: Any) -> JoinTokens:
        tokens = cls()
        for row in rows:
            tokens.apply(from_json(AddJoinToken if len(row) == len(fields(AddJoinToken)) else AddCountedJoinToken, row))
        return tokens
