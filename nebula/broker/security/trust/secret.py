"""The secret of a cluster: the file that holds it, and the keys that are derived from it.

The file has one secret per line. The first is used, and the others are also accepted, so a secret can be replaced
without downtime: every node gets the new secret as its second line, then as its first, and then the old one is removed.
"""

import os
import re
import secrets as random
import stat
from collections.abc import Iterable, Sequence
from shlex import quote

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from nebula.model import StartRefused
from nebula.platforms import changing_directory, permissions_of_others
from nebula.text_files import SAVE

MIN_LENGTH = 32
"""The minimum length of a secret.
Anyone who can connect to a node can guess without limit, so it must be random and long."""
MIN_DISTINCT_CHARACTERS = 8
"""The minimum number of distinct characters, because "aaaa…" is long but easy to guess."""
GENERATE_ADVICE = "generate one with `openssl rand -hex 32`"
GENERATED_SECRET = re.compile(rb"(\d{1,9})-[0-9a-f]{64}")
"""The form of a secret that `nebula secret rotate` generates: its rotation number, and random digits."""


class Secret:
    """A cluster secret. Its `repr` hides the value, so that no log can contain it."""

    __slots__ = ("_text",)

    def __init__(self, text: bytes) -> None:
        self._text = text

    def derive(self, purpose: str, size: int = 32) -> bytes:
        """A key for one purpose. Neither the secret nor the key of another purpose can be computed
        from it (RFC 5869)."""
        return HKDF(SHA256(), size, b"nebula cluster secret", purpose.encode()).derive(self._text)

    def reveal(self) -> str:
        """Return the secret's text. It must never be logged."""
        return self._text.decode("ascii", "surrogateescape")

    @property
    def name(self) -> str:
        """An eight-digit fingerprint that identifies the secret without revealing it."""
        return self.derive("name", 4).hex()

    @property
    def number(self) -> int:
        """The number of rotations that led to this secret; 0 for one that an operator created."""
        match = GENERATED_SECRET.fullmatch(self._text)
        return int(match[1]) if match else 0

    @property
    def rank(self) -> tuple[int, bytes]:
        """The sort key by which all nodes agree on the newest of several secrets."""
        return self.number, self._text

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Secret) and self._text == other._text

    def __hash__(self) -> int:
        return hash(self._text)

    def __repr__(self) -> str:
        return "***"


def generate_next_secret(numbers: Iterable[int]) -> Secret:
    """A new secret, newer than those with these numbers."""
    return Secret(f"{max(numbers, default=0) + 1}-{random.token_hex(32)}".encode())


def write_secrets(path: str, secrets: Sequence[Secret]) -> None:
    """Replace the secret file atomically. :raises OSError: the file cannot be written."""
    path = os.path.realpath(path)
    temporary_path = f"{path}.new"
    data = "".join(f"{secret.reveal()}\n" for secret in secrets).encode("ascii", "surrogateescape")
    with changing_directory(os.path.dirname(path), exclusive=True):  # the workers of a machine share the file
        with open(temporary_path, "wb", opener=lambda name, flags: os.open(name, flags | os.O_TRUNC, 0o600)) as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary_path, path)


def admin_password(secret: Secret) -> str:
    """The initial password of the user `admin`. The secret's holder has full access anyway."""
    return secret.derive("password of admin", 16).hex()


def read_secrets(path: str) -> tuple[Secret, ...]:
    """The secrets in a file, the one to use first.
    A byte-order mark counts as a part of the first one: clusters run with such secrets.

    :raises StartRefused: the file cannot be read, others can read it, or a line is too weak.
    """
    try:
        with open(path, "rb") as file:
            mode, data = os.fstat(file.fileno()).st_mode, file.read(1 << 16)
    except OSError as error:
        raise StartRefused(f"NEB-1209 secret_file: cannot read {path}: {error.strerror}") from error
    if permissions_of_others(mode) & (stat.S_IROTH | stat.S_IWOTH):
        raise StartRefused(
            f"NEB-1209 secret_file: any user of this machine can read {path}, and so join the cluster.\nRun: "
            f"chmod 600 {quote(path)} (in "
            "Kubernetes, set the volume's defaultMode to 0440)"
        )
    lines = data.split()
    if not lines:
        raise StartRefused(f"NEB-1209 secret_file: {path} is empty; {GENERATE_ADVICE}")
    for number, line in enumerate(lines, 1):
        if b"\0" in data and len(line) < MIN_LENGTH:
            raise StartRefused(f"NEB-1209 secret_file: {path} is UTF-16 or binary. {SAVE}")
        if len(line) < MIN_LENGTH or len(set(line)) < MIN_DISTINCT_CHARACTERS:
            raise StartRefused(
                f"NEB-1209 secret_file: secret {number} in {path} is too weak: "
                f"it needs {MIN_LENGTH} random characters; {GENERATE_ADVICE}"
            )
    return tuple(map(Secret, lines))
