"""Authentication with delegation tokens: their passwords (HMACs) and owners.

A token's password is derived from its ID and the cluster secret (KIP-48). So every node can compute all tokens'
passwords, and none is stored in a data directory.
"""

import hmac
from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence

from attrs import define
from twisted.internet.defer import Deferred, succeed

from nebula.broker.control.view import ClusterView
from nebula.broker.security.clients.exchange import AuthenticatedUser, CredentialsRejected
from nebula.broker.security.clients.passwords import credential
from nebula.broker.security.trust.secret import Secret
from nebula.cluster.access.tokens import MAX_TOKENS, DelegationToken
from nebula.cluster.access.users import SetCredential

Compute = Callable[[Callable[[], SetCredential]], Deferred[SetCredential]]
MAX_CACHED_CREDENTIALS = 1000
"""The size of the credential cache; each takes milliseconds to compute. When it is exceeded, the cache is cleared."""


@define(eq=False, repr=False, slots=False)
class TokenKeys:
    """Derives the HMACs of delegation tokens, which are not part of the cluster's state."""

    _cluster: ClusterView
    _wall_ms: Callable[[], int]
    secrets: Callable[[], Sequence[Secret]]
    """Returns the cluster's secrets, the current one first. A cluster without a secret has no tokens."""
    compute: Compute
    """Runs a function that takes some milliseconds, off the reactor thread."""

    def __attrs_post_init__(self) -> None:
        self._key_secrets: Sequence[Secret] = ()
        self._keys: dict[str, bytes] = {}
        self._indexed_with: Mapping[str, bytes] = {}
        self._indexed_ids: set[str] = set()
        self._by_password: dict[bytes, str] = {}
        """The IDs of the indexed tokens, by password."""
        self._credentials: dict[tuple[DelegationToken, str], SetCredential] = {}

    def keys(self) -> Mapping[str, bytes]:
        """The HMAC keys by the name of their cluster secret, the current one first."""
        if self.secrets() != self._key_secrets:
            self._key_secrets = self.secrets()
            self._keys = {secret.name: secret.derive("delegation tokens", 64) for secret in self._key_secrets}
        return self._keys

    def password(self, token: DelegationToken) -> bytes | None:
        """The token's HMAC; None if the secret that created it is no longer accepted."""
        key = self.keys().get(token.secret)
        return hmac.digest(key, token.id.encode(), "sha512") if key is not None else None

    def find(self, password: bytes) -> DelegationToken | None:
        """Find the token with this password.
        Any user can trigger this, so each token's password is computed only once."""
        rows = self._cluster.state.access.tokens.rows
        if len(self._indexed_ids) > 2 * MAX_TOKENS or self.keys() is not self._indexed_with:
            self._indexed_ids.clear()
            self._by_password.clear()
            self._indexed_with = self.keys()
        for token_id in () if password in self._by_password else rows.keys() - self._indexed_ids:
            self._indexed_ids.add(token_id)
            token_password = self.password(rows[token_id])
            if token_password is not None:
                self._by_password[token_password] = token_id
        return rows.get(self._by_password.get(password, ""))

    def living(self, token_id: str) -> DelegationToken | None:
        """Return the token with this id, unless it has expired or its cluster secret is no longer accepted."""
        token = self._cluster.state.access.tokens.rows.get(token_id)
        if token is None or token.ends_ms <= self._wall_ms() or token.secret not in self.keys():
            return None
        return token

    def credential(self, token_id: str, mechanism: str) -> Deferred[SetCredential | None]:
        token = self.living(token_id)
        password = self.password(token) if token is not None else None
        if token is None or password is None:
            return succeed(None)
        key = token, mechanism
        if key in self._credentials:
            return succeed(self._credentials[key])

        def cache(derived: SetCredential) -> SetCredential:
            if len(self._credentials) >= MAX_CACHED_CREDENTIALS:
                self._credentials.clear()
            self._credentials[key] = derived
            return derived

        text = b64encode(password).decode()
        # An earlier login in the queue may have the same token.
        return self.compute(lambda: self._credentials.get(key) or credential(token_id, text, mechanism)).addCallback(
            cache
        )

    def proved(self, token_id: str) -> AuthenticatedUser:
        """The identity that a token authenticates. :raises CredentialsRejected: the token has expired."""
        token = self.living(token_id)
        if token is None:
            raise CredentialsRejected("the token has expired", token_id)
        return AuthenticatedUser(token.owner.partition(":")[2], token.ends_ms, token_id)
