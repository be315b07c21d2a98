"""DescribeUserScramCredentials and AlterUserScramCredentials (KIP-554): the users of the cluster, and their passwords.

A client sends a salted password. What the cluster keeps is made from it, and cannot be used to log in.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, gatherResults, succeed

from nebula.broker.control.change_refusals import judged
from nebula.broker.kafka.refusals import CallRefused, refusal
from nebula.cluster.access.users import DropCredential, SetCredential, UserCommand
from nebula.model import NebulaError
from nebula.wire import errors
from nebula.wire.scram import HASHES, ITERATIONS, MOST_ITERATIONS, NUMBERS, is_ambiguous, keys

if TYPE_CHECKING:
    from nebula.broker.kafka.broker import Caller, KafkaBroker
    from nebula.wire.bodies import login, security

LONGEST_NAME = 255


def describe_user_scram_credentials(
    broker: KafkaBroker, body: security.DescribeUserScramCredentialsRequest, version: int, caller: Caller
) -> security.DescribeUserScramCredentialsAnswer:
    """The call: mechanisms and iterations of all users, or of those that are named."""
    users = broker.cluster.state.access.users.credentials
    wanted = Counter(row["name"] for row in body["users"] or []) or Counter(sorted(users))
    rows: list[security.DescribeUserScramCredentialsAnswerResults] = []
    for user, times in wanted.items():
        code, text = 0, ""
        if times > 1:
            text = f"Cannot describe SCRAM credentials for the same user twice in a single request: {user}"
            code = errors.DUPLICATE_RESOURCE
        elif user not in users:
            text = f"Attempt to describe a user credential that does not exist: {user}"
            code = errors.RESOURCE_NOT_FOUND
        found = users.get(user, {}) if not code else {}
        infos: list[security.DescribeUserScramCredentialsAnswerCredentialInfos] = [
            {"mechanism": number, "iterations": found[name].iterations}
            for number, name in NUMBERS.items()
            if name in found
        ]
        rows.append({"user": user, "error_code": code, "error_message": text, "credential_infos": infos})
    return {"error_code": 0, "error_message": "", "results": rows}


def alter_user_scram_credentials(
    broker: KafkaBroker, body: login.AlterUserScramCredentialsRequest, version: int, caller: Caller
) -> Deferred[login.AlterUserScramCredentialsAnswer]:
    """The call: all that is asked for one user is done, or nothing."""
    asked: dict[str, list[Any]] = {}
    for row in (*body["deletions"], *body["upsertions"]):
        asked.setdefault(row["name"], []).append(row)
    waits = [_one(broker, user, rows) for user, rows in asked.items()]
    return gatherResults(waits).addCallback(lambda results: {"throttle_time_ms": 0, "results": results})


def _one(broker: KafkaBroker, user: str, rows: list[Any]) -> Deferred[login.AlterUserScramCredentialsAnswerResults]:
    """All changes of one user."""

    def refused(error: BaseException) -> login.AlterUserScramCredentialsAnswerResults:
        return {"user": user, **refusal(error)}

    try:
        commands = _commands(broker, user, rows)
    except CallRefused as wrong:
        return succeed(refused(wrong))
    done = gatherResults(
        [broker.cluster.submit(command).addCallback(judged) for command in commands], consumeErrors=True
    )
    good: login.AlterUserScramCredentialsAnswerResults = {"user": user, "error_code": 0, "error_message": None}
    return done.addCallbacks(lambda _outcomes: good, lambda failure: refused(_first(failure.value)))


def _first(error: Any) -> BaseException:
    """What went wrong, out of what `gatherResults` wraps it in."""
    inner: BaseException = error.subFailure.value if hasattr(error, "subFailure") else error
    return inner if isinstance(inner, NebulaError) else error


def _commands(broker: KafkaBroker, user: str, rows: list[Any]) -> list[UserCommand]:
    """What is to be decided. :raises CallRefused: one of the changes is not possible."""
    mechanisms = [NUMBERS.get(row["mechanism"], "") for row in rows]
    if not all(mechanisms):
        raise CallRefused(errors.UNSUPPORTED_SASL_MECHANISM, f"Known mechanisms: {', '.join(HASHES)}.")
    if len(set(mechanisms)) < len(mechanisms):
        raise CallRefused(errors.DUPLICATE_RESOURCE, "A user's credential can be changed only once by one request.")
    mine = broker.cluster.state.access.users.credentials.get(user, {})
    commands: list[UserCommand] = []
    for mechanism, row in zip(mechanisms, rows, strict=True):
        if "salt" in row:
            commands.append(_credential(user, mechanism, row))
        elif mechanism in mine:
            commands.append(DropCredential(user, mechanism))
        else:
            raise CallRefused(errors.RESOURCE_NOT_FOUND, f"{user!r} has no password for {mechanism}.")
    return commands


def _credential(user: str, mechanism: str, row: login.AlterUserScramCredentialsRequestUpsertions) -> SetCredential:
    """A new password. :raises CallRefused: clients could not log in with it, or it would be weak."""
    salt, iterations = bytes(row["salt"]), row["iterations"]
    wrong = ""
    if not 1 <= len(user) <= LONGEST_NAME or not user.isprintable() or is_ambiguous(user):
        wrong = f"A user's name has 1 to {LONGEST_NAME} printable characters, and none that clients write in different ways."
    elif not ITERATIONS <= iterations <= MOST_ITERATIONS:
        wrong = f"{iterations} iterations; allowed are {ITERATIONS} to {MOST_ITERATIONS}."
    elif not salt or not row["salted_password"]:
        wrong = "A credential needs a salt, and a password."
    if wrong:
        raise CallRefused(errors.UNACCEPTABLE_CREDENTIAL, wrong)
    made = keys(mechanism, bytes(row["salted_password"]))
    return SetCredential(user, mechanism, iterations, salt.hex(), made.stored.hex(), made.server.hex())
