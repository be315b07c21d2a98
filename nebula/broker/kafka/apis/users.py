"""The APIs for SASL authentication, SCRAM credentials (KIP-554) and delegation tokens (KIP-48, 373).

A client sends a salted password. The cluster stores keys derived from it, which cannot be used to authenticate.

A token belongs to its owner, but another principal, the requester, may have created it. The owner, the requester and
the renewers may renew or expire it.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from itertools import repeat
from typing import Any
from uuid import uuid4

from twisted.internet.defer import DeferredList

from nebula.broker.control.change_refusals import result_or_raise
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.refusals import CallRefused, code_of
from nebula.broker.kafka.rows import Rows, each_row, encode_list
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.broker.security.clients.tokens import TokenKeys
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.access.tokens import DelegationToken, EndToken, MakeToken
from nebula.cluster.access.users import DropCredential, SetCredential, UserCommand, user_name_error
from nebula.model import NebulaError
from nebula.wire import bodies, errors
from nebula.wire.scram import HASHES, ITERATIONS, MAX_ITERATIONS, NUMBERS, derive_keys

AUTHENTICATION_DISABLED = "Authentication is disabled on this listener: connect without a user name."
MAX_TOKEN_LIFETIME_MS = 7 * 86_400_000
"""delegation.token.max.lifetime.ms of Kafka."""
TOKEN_EXPIRY_MS = 86_400_000
"""Kafka's delegation.token.expiry.time.ms: the lifetime of a new or renewed token, unless less is requested."""
USER = "User"
"""The only kind of principal."""
MAX_RENEWERS, MAX_PRINCIPAL_LENGTH = 10, 260
"""The maximum number of renewers per token, and length of a principal. Every node holds them in memory, and any user
may create tokens.
"""


@dataclass(eq=False, repr=False)
class UserApi:
    """Handles user management and authentication requests (`nebula.broker.security.clients`)."""

    cluster: ClusterView
    turns: Turns

    ALTERED = Rows("", "results", "user")

    async def describe_user_scram_credentials(
        self, body: bodies.DescribeUserScramCredentialsRequest, version: int, caller: Caller
    ) -> Any:
        """DescribeUserScramCredentials: mechanisms and iterations of all users, or of those that are named."""
        users = self.cluster.state.access.users.credentials
        wanted = Counter(row["name"] for row in body["users"] or []) or Counter(sorted(users))
        rows: list[bodies.DescribeUserScramCredentialsResponseResults] = []
        pace = Pace(self.turns)
        async for user, times in pace.through(wanted.items(), 3):
            code, text = 0, ""
            if times > 1:
                text = f"Cannot describe SCRAM credentials for the same user twice in a single request: {user}"
                code = errors.DUPLICATE_RESOURCE
            elif user not in users:
                text = f"Attempt to describe a user credential that does not exist: {user}"
                code = errors.RESOURCE_NOT_FOUND
            found = users.get(user, {}) if not code else {}
            infos: list[bodies.DescribeUserScramCredentialsResponseCredentialInfos] = [
                {"mechanism": number, "iterations": found[name].iterations}
                for number, name in NUMBERS.items()
                if name in found
            ]
            rows.append({"user": user, "error_code": code, "error_message": text, "credential_infos": infos})
        results = await encode_list(pace, "DescribeUserScramCredentials", version, "results", zip(rows, repeat(3)))
        return {"error_code": 0, "error_message": "", "results": results}

    async def alter_user_scram_credentials(
        self, body: bodies.AlterUserScramCredentialsRequest, version: int, caller: Caller
    ) -> Any:
        """Handle AlterUserScramCredentials. All changes for one user are validated before any is applied."""
        changes: dict[str, list[Any]] = {}
        for row in (*body["deletions"], *body["upsertions"]):
            changes.setdefault(row["name"], []).append(row)

        async def alter(user: str) -> None:
            submitted = [
                self.cluster.submit(command).addCallback(result_or_raise)
                for command in self._commands(user, changes[user])
            ]
            for done, outcome in await DeferredList(submitted, consumeErrors=True):
                if not done:
                    outcome.raiseException()

        return {"results": await each_row(list(changes), alter, self.ALTERED.refuse, self.turns)}

    def _commands(self, user: str, rows: list[Any]) -> list[UserCommand]:
        """Build the controller commands for one user. :raises CallRefused: one of the changes is invalid."""
        mechanisms = [NUMBERS.get(row["mechanism"], "") for row in rows]
        if not all(mechanisms):
            raise CallRefused(errors.UNSUPPORTED_SASL_MECHANISM, f"Supported mechanisms: {', '.join(HASHES)}.")
        if len(set(mechanisms)) < len(mechanisms):
            raise CallRefused(errors.DUPLICATE_RESOURCE, "One request can change a user's credential only once.")
        user_credentials = self.cluster.state.access.users.credentials.get(user, {})
        commands: list[UserCommand] = []
        for mechanism, row in zip(mechanisms, rows, strict=True):
            if "salt" in row:
                commands.append(_credential(user, mechanism, row))
            elif mechanism in user_credentials:
                commands.append(DropCredential(user, mechanism))
            else:
                raise CallRefused(errors.RESOURCE_NOT_FOUND, f"{user!r} has no password for {mechanism}.")
        return commands

    async def handshake(
        self, body: bodies.SaslHandshakeRequest, version: int, caller: Caller
    ) -> bodies.SaslHandshakeResponse:
        login = caller.connection.login
        if login is None:
            return {"error_code": errors.ILLEGAL_SASL_STATE, "mechanisms": []}
        return await login.handshake(body["mechanism"], version)

    async def authenticate(
        self, body: bodies.SaslAuthenticateRequest, version: int, caller: Caller
    ) -> bodies.SaslAuthenticateResponse:
        login = caller.connection.login
        if login is None:
            return {
                "error_code": errors.ILLEGAL_SASL_STATE,
                "error_message": AUTHENTICATION_DISABLED,
                "auth_bytes": b"",
            }
        return await login.authenticate(bytes(body["auth_bytes"]))


def _credential(user: str, mechanism: str, row: bodies.AlterUserScramCredentialsRequestUpsertions) -> SetCredential:
    """Build the command that sets a credential. :raises CallRefused: the credential would be unusable or weak."""
    salt, iterations = bytes(row["salt"]), row["iterations"]
    if problem := user_name_error(user):
        raise CallRefused(errors.UNACCEPTABLE_CREDENTIAL, problem)
    if not ITERATIONS <= iterations <= MAX_ITERATIONS:
        problem = f"The iteration count must be between {ITERATIONS} and {MAX_ITERATIONS}, not {iterations}."
    elif not salt or not row["salted_password"]:
        problem = "A credential requires a salt and a salted password."
    if problem:
        raise CallRefused(errors.UNACCEPTABLE_CREDENTIAL, problem)
    keys = derive_keys(mechanism, bytes(row["salted_password"]))
    return SetCredential(user, mechanism, iterations, salt.hex(), keys.stored.hex(), keys.server.hex())


@dataclass(eq=False, repr=False)
class TokenApi:
    """Handles the delegation token APIs."""

    cluster: ClusterView
    authorizer: Authorizer
    tokens: TokenKeys
    wall_ms: Callable[[], int]
    turns: Turns

    def _require_tokens(self, caller: Caller) -> str:
        """The name of the secret for new tokens.

        :raises CallRefused: the caller may not have tokens, or there are none here.
        """
        login = caller.connection.login
        if login is None or not login.may_have_tokens:
            raise CallRefused(errors.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED)
        names = list(self.tokens.keys())
        if not names:
            raise CallRefused(errors.DELEGATION_TOKEN_AUTH_DISABLED)
        return names[0]

    async def create_delegation_token(
        self, body: bodies.CreateDelegationTokenRequest, version: int, caller: Caller
    ) -> bodies.CreateDelegationTokenResponse:
        try:
            token = self._new_token(body, caller)
            result_or_raise(await self.cluster.submit(MakeToken(token)))
        except NebulaError as refused:
            kind, name = _split_principal(caller.principal)
            return {
                "error_code": code_of(refused),
                "principal_type": kind,
                "principal_name": name,
                "token_requester_principal_type": kind,
                "token_requester_principal_name": name,
                "issue_timestamp_ms": -1,
                "expiry_timestamp_ms": -1,
                "max_timestamp_ms": -1,
            }
        return self._token_fields(token)

    def _new_token(self, body: bodies.CreateDelegationTokenRequest, caller: Caller) -> DelegationToken:
        """Build the requested token. :raises CallRefused: the caller may not have it."""
        secret = self._require_tokens(caller)
        owner = caller.principal
        if body.get("owner_principal_name"):
            owner = _principal(body.get("owner_principal_type"), body.get("owner_principal_name"))
        if owner != caller.principal:
            self.authorizer.require(caller, Operation.CREATE_TOKENS, Resource.USER, owner)
        renewers = tuple(_principal(row["principal_type"], row["principal_name"]) for row in body["renewers"])
        if len(renewers) > MAX_RENEWERS or max(map(len, (owner, caller.principal, *renewers))) > MAX_PRINCIPAL_LENGTH:
            raise CallRefused(errors.INVALID_REQUEST)
        now, wanted = self.wall_ms(), body["max_lifetime_ms"]
        max_ms = now + (min(wanted, MAX_TOKEN_LIFETIME_MS) if wanted > 0 else MAX_TOKEN_LIFETIME_MS)
        return DelegationToken(
            str(uuid4()), owner, caller.principal, renewers, now, max_ms, min(max_ms, now + TOKEN_EXPIRY_MS), secret
        )

    def _token_fields(self, token: DelegationToken) -> bodies.CreateDelegationTokenResponse:
        kind, name = _split_principal(token.owner)
        requester_kind, requester = _split_principal(token.requester)
        return {
            "error_code": 0,
            "principal_type": kind,
            "principal_name": name,
            "token_requester_principal_type": requester_kind,
            "token_requester_principal_name": requester,
            "issue_timestamp_ms": token.made_ms,
            "expiry_timestamp_ms": token.ends_ms,
            "max_timestamp_ms": token.most_ms,
            "token_id": token.id,
            "hmac": self.tokens.password(token) or b"",
        }

    async def renew_delegation_token(
        self, body: bodies.RenewDelegationTokenRequest, version: int, caller: Caller
    ) -> Any:
        period = body["renew_period_ms"]
        return await self._set_token_expiry(
            bytes(body["hmac"]), min(period, TOKEN_EXPIRY_MS) if period > 0 else TOKEN_EXPIRY_MS, caller
        )

    async def expire_delegation_token(
        self, body: bodies.ExpireDelegationTokenRequest, version: int, caller: Caller
    ) -> Any:
        """Handle ExpireDelegationToken. A negative period expires the token immediately."""
        return await self._set_token_expiry(bytes(body["hmac"]), body["expiry_time_period_ms"], caller)

    async def _set_token_expiry(self, password: bytes, period_ms: int, caller: Caller) -> Any:
        """Make a token expire after `period_ms`. The response includes its ID only for the audit log."""
        token, now = None, self.wall_ms()
        try:
            self._require_tokens(caller)
            token = self.tokens.find(password)
            if token is None:
                raise CallRefused(errors.DELEGATION_TOKEN_NOT_FOUND)
            if not token.concerns(caller.principal):
                raise CallRefused(errors.DELEGATION_TOKEN_OWNER_MISMATCH)
            if token.ends_ms <= now and period_ms >= 0:
                raise CallRefused(errors.DELEGATION_TOKEN_EXPIRED)
            ends = min(now + max(period_ms, 0), token.most_ms)
            result_or_raise(await self.cluster.submit(EndToken(token.id, ends, now)))
        except NebulaError as refused:
            return {"error_code": code_of(refused), "expiry_timestamp_ms": -1, "token_id": token.id if token else ""}
        return {"error_code": 0, "expiry_timestamp_ms": ends, "token_id": token.id}

    async def describe_delegation_token(
        self, body: bodies.DescribeDelegationTokenRequest, version: int, caller: Caller
    ) -> Any:
        """Handle DescribeDelegationToken: return the caller's tokens and those it may describe. Unlike Kafka, omit the
        HMACs of the latter, since an HMAC is enough to authenticate.
        """
        try:
            self._require_tokens(caller)
        except CallRefused as refused:
            return {"error_code": refused.kafka_code, "tokens": []}
        owners = body["owners"]
        wanted = None if owners is None else {f"{row['principal_type']}:{row['principal_name']}" for row in owners}
        # Most callers lack this permission entirely, which saves a check per token.
        may_describe_others = any(
            self.authorizer.somewhere(caller, action, kind)
            for action, kind in (
                (Operation.DESCRIBE, Resource.DELEGATION_TOKEN),
                (Operation.DESCRIBE_TOKENS, Resource.USER),
            )
        )
        pace = Pace(self.turns)
        found = [
            token
            async for token in pace.through(self.cluster.state.access.tokens.rows.values(), 4)
            if (wanted is None or any(map(token.concerns, wanted)))
            and token.ends_ms > self.wall_ms()
            and (token.concerns(caller.principal) or (may_describe_others and self._may_describe(caller, token)))
        ]
        rows = ((self._row(token, token.concerns(caller.principal)), 20) for token in found)
        return {"error_code": 0, "tokens": await encode_list(pace, "DescribeDelegationToken", version, "tokens", rows)}

    def _may_describe(self, caller: Caller, token: DelegationToken) -> bool:
        return self.authorizer.may(
            caller, Operation.DESCRIBE, Resource.DELEGATION_TOKEN, token.id
        ) or self.authorizer.may(caller, Operation.DESCRIBE_TOKENS, Resource.USER, token.owner)

    def _row(self, token: DelegationToken, with_hmac: bool) -> bodies.DescribeDelegationTokenResponseTokens:
        fields = self._token_fields(token)
        return {
            "principal_type": fields["principal_type"],
            "principal_name": fields["principal_name"],
            "token_requester_principal_type": fields["token_requester_principal_type"],
            "token_requester_principal_name": fields["token_requester_principal_name"],
            "issue_timestamp": token.made_ms,
            "expiry_timestamp": token.ends_ms,
            "max_timestamp": token.most_ms,
            "token_id": token.id,
            "hmac": fields["hmac"] if with_hmac else b"",
            "renewers": [
                {"principal_type": kind, "principal_name": name} for kind, name in map(_split_principal, token.renewers)
            ],
        }


def _principal(kind: str | None, name: str | None) -> str:
    """Build a principal's name. :raises CallRefused: it is not a user."""
    if kind != USER or not name:
        raise CallRefused(errors.INVALID_PRINCIPAL_TYPE)
    return f"{kind}:{name}"


def _split_principal(principal: str) -> tuple[str, str]:
    kind, _, name = principal.partition(":")
    return kind, name
