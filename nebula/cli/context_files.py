"""Stores contexts, and caches the addresses of the clusters that commands have reached.

A context names a cluster and its credentials, and is a file ``NAME.toml`` in ``~/.config/nebula``.

Its keys are `brokers`, `ca`, `user` and `password_file`. A node that secures itself at its first start writes
`admin.toml` there: that is the context `admin`, which is used while no other is chosen.
"""

import json
import os
import re
import tomllib
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Any, NamedTuple

from nebula.addresses import text_of
from nebula.ports import HostPort
from nebula.text_files import UnclearText, decode_text

ADMIN = "admin"
CURRENT_CONTEXT_FILE = "chosen"
"""The file with the name of the context in use."""
KNOWN_CLUSTERS_FILE = "clusters.json"
MAX_KNOWN_CLUSTERS = 50
"""The size of the cache of clusters. The least recently used one is evicted first."""


class Context(NamedTuple):
    """One cluster, and how to reach it."""

    name: str
    brokers: tuple[str, ...]
    """host:port of its nodes."""
    ca: str | None = None
    """A file with the certificates to trust, or "system"; None: no TLS."""
    user: str | None = None
    """The user to authenticate as; None for no authentication."""
    password_file: str | None = None

    def variables(self) -> dict[str, str | None]:
        """The context's settings other than addresses, as the equivalent environment variables."""
        return {"NEBULA_CA": self.ca, "NEBULA_USER": self.user, "NEBULA_PASSWORD_FILE": self.password_file}


class KnownCluster(NamedTuple):
    """A cluster that a command has reached before."""

    cluster: str
    """The cluster ID."""
    nodes: list[HostPort]


def folder() -> str:
    """Return the directory of the contexts."""
    return os.path.join(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), "nebula")


def is_valid_name(name: str) -> bool:
    """Whether this is a valid context name. It is used as a file name, and must not look like an address."""
    return re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}", name) is not None and name != CURRENT_CONTEXT_FILE


def load(name: str) -> Context | None:
    """The context of this name; None if there is none. :raises ValueError: its file is not valid."""
    if not is_valid_name(name):
        return None
    path = os.path.join(folder(), f"{name}.toml")
    try:
        with open(path, "rb") as file:
            values = tomllib.loads(decode_text(file.read()))
    except OSError:
        return None
    except (tomllib.TOMLDecodeError, UnclearText) as error:
        raise ValueError(f"{path}: {error}") from error
    brokers = values.get("brokers")
    brokers = brokers.split(",") if isinstance(brokers, str) else brokers
    if not isinstance(brokers, list) or not brokers or not all(isinstance(each, str) for each in brokers):
        raise ValueError(f'{path}: the file needs a line such as brokers = ["127.0.0.1:7001"]')
    return Context(name, tuple(brokers), values.get("ca"), values.get("user"), values.get("password_file"))


def names(prefix: str = "") -> list[str]:
    """Return the names of the contexts that begin with `prefix`."""
    try:
        return sorted(
            entry.removesuffix(".toml")
            for entry in os.listdir(folder())
            if entry.endswith(".toml") and entry.startswith(prefix)
        )
    except OSError:
        return []


def save(context: Context) -> None:
    """Write a context, and replace any that has its name."""
    values = {**context._asdict(), "brokers": list(context.brokers), "name": None}
    lines = (f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in values.items() if value is not None)
    write(os.path.join(folder(), f"{context.name}.toml"), "".join(lines))


def remove(name: str) -> None:
    """Remove a context. :raises OSError: there is none."""
    os.remove(os.path.join(folder(), f"{name}.toml"))
    if current_name() == name:
        with suppress(OSError):
            os.remove(os.path.join(folder(), CURRENT_CONTEXT_FILE))


def choose(name: str) -> None:
    """Make a context the current one."""
    write(os.path.join(folder(), CURRENT_CONTEXT_FILE), name + "\n")


def current_name() -> str | None:
    """The name of the context in use: the chosen one, or else `admin` if there is one."""
    try:
        with open(os.path.join(folder(), CURRENT_CONTEXT_FILE)) as file:
            name = file.read().strip()
    except OSError, UnicodeDecodeError:
        name = ""
    return name or (ADMIN if os.path.exists(os.path.join(folder(), f"{ADMIN}.toml")) else None)


def with_node(address: HostPort) -> str | None:
    """Return the name of a context whose cluster has a node at this address. The current context takes precedence."""
    known = cluster_at(address)
    nodes = {text_of(node) for node in [address, *(known.nodes if known is not None else ())]}
    for name in filter(None, [current_name(), *names()]):
        with suppress(ValueError):
            context = load(name)
            if context is not None and nodes.intersection(context.brokers):
                return name
    return None


def write(path: str, text: str) -> None:
    """Replace a file atomically, with permissions only for its owner."""
    os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
    temporary = f"{path}.{os.getpid()}"
    try:
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="utf-8") as file:
            file.write(text)
    except OSError as error:
        error.filename = path  # the error of a full disk names no file
        with suppress(OSError):
            os.unlink(temporary)
        raise
    os.replace(temporary, path)


# The files that `nebula login` creates. A context may also name files of the user, which no command changes.

ADMIN_PASSWORDS = re.compile(rb"([0-9a-f]{32}\r?\n){1,2}")
"""The contents of a login's password file: the password that a secret gives, and perhaps that of the next secret."""


def authority_path(name: str) -> str:
    """Where a login saves the cluster's own CA certificate."""
    return os.path.join(folder(), f"{name}.pem")


def password_path(name: str) -> str:
    """Where a login saves the password of `admin`."""
    return os.path.join(folder(), f"{name}.password")


def set_aside(name: str) -> Context | None:
    """Copy a context, which is about to be replaced, to a free name, and move its own files there.
    Return the copy; None if there is no such context."""
    try:
        context = load(name)
    except ValueError:
        return None
    if context is None:
        return None
    taken = names()
    free = next(each for number in count(1) if (each := f"{name}-{number}") not in taken)

    def move(path: str | None, path_of: Callable[[str], str]) -> str | None:
        if path != path_of(name) or not os.path.exists(path_of(name)):
            return path
        os.replace(path_of(name), path_of(free))
        return path_of(free)

    copy = context._replace(
        name=free, ca=move(context.ca, authority_path), password_file=move(context.password_file, password_path)
    )
    save(copy)
    return copy


def login_name(password_file: str) -> str | None:
    """The name of the context for which a login has created this password file; None if it is the user's own."""
    name = os.path.basename(password_file).removesuffix(".password")
    with suppress(OSError):
        if os.path.abspath(password_file) == os.path.abspath(password_path(name)) and not os.path.islink(password_file):
            with open(password_file, "rb") as file:
                return name if ADMIN_PASSWORDS.fullmatch(file.read()) else None
    return None


def passwords(path: str) -> list[str]:
    """Return the first two lines of a password file: the current password and, during a rotation, the next one.

    :raises OSError: the file cannot be read.
    :raises UnclearText: the file is not text.
    """
    with open(path, "rb") as file:
        return decode_text(file.read()).replace("\r\n", "\n").split("\n")[:2]


def switch_to_next_password(path: str) -> bool:
    """Swap the current and the next password of a login's file. Return False if there is no such password or file."""
    if login_name(path) is None:
        return False
    try:
        current, next_password = passwords(path)
    except OSError, ValueError:
        return False
    if next_password:
        write(path, f"{next_password}\n{current}\n")
    return bool(next_password)


# The cache of clusters.


def _known_clusters_path() -> str:
    return os.path.join(
        os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "nebula", KNOWN_CLUSTERS_FILE
    )


def _load_known_clusters() -> dict[str, Any]:
    try:
        with open(_known_clusters_path()) as file:
            found = json.load(file)
        return found if isinstance(found, dict) else {}
    except OSError, ValueError:
        return {}


def cluster_at(address: HostPort) -> KnownCluster | None:
    """Return the cluster that was last reached at this address, if any."""
    for cluster, nodes in reversed(_load_known_clusters().items()):
        known = [(str(host), int(port)) for host, port in nodes]
        if address in known:
            return KnownCluster(cluster, known)
    return None


def remember(cluster: str, nodes: list[HostPort]) -> None:
    """Save a cluster's nodes, so that a command can find the cluster when the node that it was given is down.
    The address of a removed node stays as long as a context names it."""
    known = _load_known_clusters()
    if removed := [(host, port) for host, port in known.get(cluster, ()) if (host, port) not in nodes]:
        named = _named_addresses()
        nodes = nodes + [address for address in removed if text_of(address) in named]
    if list(known.items())[-1:] == [(cluster, [list(node) for node in nodes])]:
        return
    known.pop(cluster, None)
    for other, others in list(known.items()):  # an address belongs to the cluster that was last reached there
        known[other] = [node for node in others if tuple(node) not in nodes]
    known[cluster] = nodes
    kept = [(name, each) for name, each in known.items() if each][-MAX_KNOWN_CLUSTERS:]
    with suppress(OSError):
        write(_known_clusters_path(), json.dumps(dict(kept)))


def _named_addresses() -> set[str]:
    """The addresses in all valid contexts."""
    found: set[str] = set()
    for name in names():
        with suppress(ValueError):
            context = load(name)
            found.update(context.brokers if context is not None else ())
    return found
