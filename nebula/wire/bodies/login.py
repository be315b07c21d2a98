"""Bodies of the messages in `nebula.wire.schemas.login`. Generated: see `nebula/wire/bodies/__main__.py`."""

from __future__ import annotations

from typing import TypedDict

from nebula.model import Buffer


class SaslHandshakeRequest(TypedDict, total=False):
    mechanism: str


class SaslHandshakeResponse(TypedDict, total=False):
    error_code: int
    mechanisms: list[str]


class SaslAuthenticateRequest(TypedDict, total=False):
    auth_bytes: Buffer


class SaslAuthenticateResponse(TypedDict, total=False):
    error_code: int
    error_message: str | None
    auth_bytes: Buffer
    session_lifetime_ms: int  # v1+


class AlterUserScramCredentialsRequestDeletions(TypedDict, total=False):
    name: str
    mechanism: int


class AlterUserScramCredentialsRequestUpsertions(TypedDict, total=False):
    name: str
    mechanism: int
    iterations: int
    salt: Buffer
    salted_password: Buffer


class AlterUserScramCredentialsRequest(TypedDict, total=False):
    deletions: list[AlterUserScramCredentialsRequestDeletions]
    upsertions: list[AlterUserScramCredentialsRequestUpsertions]


class AlterUserScramCredentialsResponseResults(TypedDict, total=False):
    user: str
    error_code: int
    error_message: str | None


class AlterUserScramCredentialsResponse(TypedDict, total=False):
    throttle_time_ms: int
    results: list[AlterUserScramCredentialsResponseResults]
