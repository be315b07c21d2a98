"""The admin requests for users (KIP-554). A password is sent only in salted form."""

from typing import TYPE_CHECKING, NamedTuple

from nebula.client.core.administration.admin import TopicCalls
from nebula.client.core.connections import apis
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.field_texts import fields_in_help
from nebula.errors.client import InvalidArgument, InvalidRequest, NotAuthorised, from_kafka
from nebula.wire.scram import HASHES, ITERATIONS, NUMBERS, is_ambiguous, salt_password

if TYPE_CHECKING:
    from nebula.wire import bodies

MECHANISMS = {name: number for number, name in NUMBERS.items()}
MIN_KEPT_SALT_BYTES = 16
"""A password change replaces a shorter salt, which another tool has made."""


@fields_in_help
class User(NamedTuple):
    """A user that can authenticate with a password."""

    name: str
    """The user name."""
    mechanisms: tuple[str, ...]
    """The SCRAM mechanisms for which the user has a password."""


def check_password(password: str) -> None:
    """:raises InvalidArgument: some clients could not authenticate with this password."""
    if not password or not password.isprintable() or is_ambiguous(password):
        raise InvalidArgument(
            "a password must consist of printable characters, and none that SASLprep would change, such as "
            "ligatures, full-width letters and the variation selectors of some emoji"
        )


class UserCalls:
    """The admin requests for users."""

    def __init__(self, cluster: Cluster, topics: TopicCalls) -> None:
        self._cluster = cluster
        self._change, self._report = topics.change, topics.report

    async def all(self, deadline: float) -> list[User]:
        """Every user, sorted."""

        async def ask() -> list[User]:
            request: bodies.DescribeUserScramCredentialsRequest = {"users": None}
            response = (await self._cluster.any_node(apis.DESCRIBE_USERS, request, deadline)).body
            if response["error_code"]:
                raise from_kafka(response["error_code"], response["error_message"] or "the users")
            return [
                User(row["user"], tuple(NUMBERS[info["mechanism"]] for info in row["credential_infos"]))
                for row in response["results"]
            ]

        found: list[User] = await self._cluster.retried("the list of users", ask, deadline)
        return sorted(found)

    async def set_password(self, name: str, password: str, new_salt: bytes, deadline: float) -> None:
        """Create a user or change a password, with one request per mechanism, because Kafka allows no more.

        A user keeps the current salt, without which a node could not tell the previous password from a guess.
        """
        check_password(password)
        kept = await self._salts(name, deadline)
        for each in HASHES:
            salt = kept.get(each, new_salt)
            row: bodies.AlterUserScramCredentialsRequestUpsertions = {
                "name": name,
                "mechanism": MECHANISMS[each],
                "iterations": ITERATIONS,
                "salt": salt,
                "salted_password": salt_password(each, password, salt, ITERATIONS),
            }
            request: bodies.AlterUserScramCredentialsRequest = {"deletions": [], "upsertions": [row]}
            await self._change(apis.ALTER_USERS, request, f"user {name!r}", deadline)

    async def _salts(self, name: str, deadline: float) -> dict[str, bytes]:
        """A user's salts by mechanism, except short ones; empty if the broker does not report them."""
        try:
            rows = await self._report(f"credentials/{name}", deadline)
        except InvalidRequest, NotAuthorised:
            return {}
        if not isinstance(rows, list):
            return {}
        salts = {mechanism: bytes.fromhex(salt) for user, mechanism, _iterations, salt, *_keys in rows if user == name}
        return {mechanism: salt for mechanism, salt in salts.items() if len(salt) >= MIN_KEPT_SALT_BYTES}

    async def remove(self, name: str, deadline: float) -> bool:
        """Delete all credentials of a user. Return False if there is no such user."""
        found = next((user for user in await self.all(deadline) if user.name == name), None)
        if found is None:
            return False
        for each in found.mechanisms:
            row: bodies.AlterUserScramCredentialsRequestDeletions = {"name": name, "mechanism": MECHANISMS[each]}
            request: bodies.AlterUserScramCredentialsRequest = {"deletions": [row], "upsertions": []}
            await self._change(apis.ALTER_USERS, request, f"user {name!r}", deadline)
        return True
