"""Passwords, and the credentials that a cluster stores for them."""

import hmac
import secrets
from shlex import quote

from twisted.logger import Logger

from nebula.cluster.access.users import SetCredential
from nebula.model import StartRefused
from nebula.text_files import UnclearText, first_line, is_public
from nebula.wire.scram import ITERATIONS, derive_keys, salt_password

log = Logger()
SALT_BYTES = 32
"""The length of a credential's random salt."""


def credential(user: str, password: str, mechanism: str = "SCRAM-SHA-256", first: bool = False) -> SetCredential:
    """The command that gives `user` this password. It takes some milliseconds to compute.

    :param first: the command is refused if the cluster has users already.
    """
    salt = secrets.token_bytes(SALT_BYTES)
    keys = derive_keys(mechanism, salt_password(mechanism, password, salt, ITERATIONS))
    return SetCredential(user, mechanism, ITERATIONS, salt.hex(), keys.stored.hex(), keys.server.hex(), first)


def fits(password: str, stored: SetCredential) -> bool:
    """Whether the password matches the credential. This takes a few milliseconds, whether it matches or not."""
    return hmac.compare_digest(stored_key(password, stored), bytes.fromhex(stored.stored_key))


def stored_key(password: str, stored: SetCredential) -> bytes:
    """Derive a password's stored key with the mechanism, salt and iterations of a credential."""
    salted = salt_password(stored.mechanism, password, bytes.fromhex(stored.salt), stored.iterations)
    return derive_keys(stored.mechanism, salted).stored


def read_password(path: str) -> str:
    """The first line of a file. :raises StartRefused: it cannot be read, or is empty."""
    try:
        with open(path, "rb") as file:
            password = first_line(file)
    except (OSError, UnclearText) as error:
        raise StartRefused(f"NEB-1206 admin_password_file: cannot read {path}: {error}") from error
    if not password:
        raise StartRefused(
            f"NEB-1206 admin_password_file: the first line of {path} is empty; it must contain the password"
        )
    if is_public(path):
        text = "any user of this machine can read the password in {path}. Run: chmod 600 {quoted}"
        log.warn(text, path=path, quoted=quote(path))
    return password
