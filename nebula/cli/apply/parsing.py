"""Reads a file for `nebula apply`, and validates all that needs no cluster."""

import difflib
import re
import tomllib
import unicodedata
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from nebula.addresses import plain_address
from nebula.cli.apply.declaration import (
    DEFAULT_ENTITY,
    ENTITY_KEYS,
    Declaration,
    DeclaredQuota,
    DeclaredTopic,
    KeyPath,
    Mistake,
)
from nebula.cli.apply.locations import toml_string
from nebula.cli.commands.acl import CURLY, bare_user, parse_rules, reject_invisible_characters, unmatchable_topic
from nebula.client import Acl
from nebula.client.core.administration.acls import THE_CLUSTER
from nebula.client.core.administration.users import check_password
from nebula.client.core.values import setting_text
from nebula.cluster.access.acls import ANYWHERE, EVERY, MAX_NAME_LENGTH
from nebula.cluster.access.quotas import IP, KEYS, AlterQuotas, Entity, quota_change_error
from nebula.cluster.access.users import user_name_error
from nebula.cluster.config_edits import CLUSTER
from nebula.cluster.config_units import plain_number, plain_rate
from nebula.cluster.configs import DEFINITIONS, SET_BY_NEBULA, Definition, find_definition
from nebula.cluster.group_configs import GROUPS
from nebula.cluster.topics import INTERNAL, MAX_PARTITIONS, collision_key, validate_name
from nebula.errors import ClientError
from nebula.model import NebulaError
from nebula.text_files import UnclearText, decode_text, first_line

SECTIONS = ("cluster", "topics", "groups", "users", "acls", "quotas")
TYPE_NAMES = {str: "a string in quotes", bool: "true or false, without quotes", int: "a whole number, without quotes"}
MAX_REPLICAS = 1000
DOS_END_OF_FILE = "\x1a"
"""The character with which `copy` of Windows ends a text file."""


class InvalidToml(ValueError):
    """A file is not TOML. The message has the line and the cause."""


def normalize_text(data: bytes) -> str:
    """The text of a file with plain line endings, and without byte-order marks, of which joined files have several.

    :raises UnclearText: its encoding is ambiguous.
    """
    text = re.sub(r"\r+\n|\r", "\n", decode_text(data).rstrip(DOS_END_OF_FILE))
    return re.sub("(?m)^\ufeff+", "", text)


def parse_toml(text: str) -> dict[str, Any]:
    """Parse a document. Fractions stay text, because `1.000` is a thousand in some locales, and is refused later.

    :raises InvalidToml: it is not TOML.
    """
    try:
        return tomllib.loads(text, parse_float=str)
    except tomllib.TOMLDecodeError as error:
        found = re.search(r"at line (\d+)", str(error))
        line = text.split("\n")[int(found[1]) - 1 if found else -1]
        raise InvalidToml(f"{error}.{_syntax_hint(line)}") from None


def _syntax_hint(line: str) -> str:
    """The likely cause of a syntax error. It does not quote the line, which may have a password."""
    if line.startswith("```"):
        return " Remove the lines of Markdown's code fence."
    for letter in line.partition("#")[0]:
        if letter in CURLY or not (letter.isprintable() or letter == "\t"):
            name = unicodedata.name(letter, f"U+{ord(letter):04X}").lower()
            return f" The line has an unexpected character ({name}); retype it."
    if re.search(r'"[^"]*\\', line):
        return " Put a Windows path in single quotes."
    if re.search(r"=\s*(?!true\b|false\b)\d*[A-Za-z]", line):
        return ' Put text, and a number with a unit, in quotes, as in "3d".'
    return ""


def parse_declaration(document: dict[str, Any], folder: Path, environ: Mapping[str, str]) -> Declaration:
    """Validate a document, and read its passwords. Their files are relative to `folder`.

    :raises Mistake: the first one.
    """
    _table(document, (), SECTIONS)
    if not document:
        raise Mistake((), f"The file declares nothing. Its sections are {', '.join(SECTIONS)}")
    defaults = None
    if "cluster" in document:
        defaults = _configs(_table(document["cluster"], ("cluster",), ("configs",)), ("cluster",), CLUSTER)
    return Declaration(
        defaults=defaults,
        topics=_topics(document),
        groups={name: _group(name, table, path) for name, table, path in _named(document, "groups", ("configs",))},
        users={
            name: _password(name, table, path, folder, environ)
            for name, table, path in _named(document, "users", ("password_env", "password_file"))
        },
        acls=_acls(document) if "acls" in document else None,
        quotas=_quotas(document) if "quotas" in document else None,
    )


# ── tables and values ───────────────────────────────────────────────────────────────────────────────────────────────


@contextmanager
def _at(path: KeyPath) -> Iterator[None]:
    """Turn the errors of the validators that other commands use into a `Mistake`."""
    try:
        yield
    except click.ClickException as wrong:
        raise Mistake(path, wrong.format_message()) from None
    except ClientError as wrong:
        raise Mistake(path, wrong.text) from None
    except NebulaError as wrong:
        raise Mistake(path, str(wrong)) from None


def _table(value: Any, path: KeyPath, keys: Collection[str] | None = None) -> dict[str, Any]:
    """Check that a value is a table without other keys than `keys`."""
    if not isinstance(value, dict):
        header = ", with [single brackets] in its header" if isinstance(value, list) else ""
        raise Mistake(path, f"This must be a table{header}")
    for key in value:
        if keys is not None and key not in keys:
            raise Mistake((*path, key), f"Unknown key. {_key_hint(path, key, value[key], keys)}")
    return value


def _key_hint(path: KeyPath, key: str, value: Any, keys: Collection[str]) -> str:
    if key == "password" and "password_env" in keys:
        return "A password does not belong in this file: use password_env or password_file"
    if path and key in SECTIONS:
        return f"The section {key} needs a header of its own, or must stand above the first table of the file"
    if near := difflib.get_close_matches(key.lower(), keys, 1, 0.75):
        return f"Did you mean {near[0]}?"
    if "configs" in keys and any(name.split(".")[0] == key.split(".")[0] for name in (*CLUSTER, *DEFINITIONS, *GROUPS)):
        return "A config belongs in the table `configs`"
    if len(path) == 2 and isinstance(path[1], str) and isinstance(value, dict):
        return f"Put a name with dots in quotes, as in [{path[0]}.{toml_string(f'{path[1]}.{key}')}]"
    return f"The keys here are {', '.join(keys)}"


def _named(document: dict[str, Any], section: str, keys: Collection[str]) -> Iterator[tuple[str, Any, KeyPath]]:
    """The name, the content and the path of each `[section.NAME]`."""
    if isinstance(document.get(section), list):
        raise Mistake((section,), f"Give each entry a table with its name, as in [{section}.NAME]")
    for name, table in _table(document.get(section, {}), (section,)).items():
        yield name, _table(table, (section, name), keys), (section, name)


def _entries(document: dict[str, Any], section: str, keys: Collection[str]) -> Iterator[tuple[Any, KeyPath]]:
    """The content and the path of each `[[section]]`. An empty one only says that the file has the section."""
    if not isinstance(document[section], list):
        raise Mistake((section,), f"Begin each entry with [[{section}]], in double brackets")
    for index, table in enumerate(document[section]):
        if _table(table, (section, index), keys):
            yield table, (section, index)


def _optional[T](table: dict[str, Any], path: KeyPath, key: str, kind: type[T]) -> T | None:
    value: T | None = table.get(key)
    if value is not None and type(value) is not kind:
        raise Mistake((*path, key), f"This must be {TYPE_NAMES[kind]}")
    return value


def _name(table: dict[str, Any], path: KeyPath, key: str, is_required: bool = False) -> str | None:
    name = _optional(table, path, key, str)
    if name is None and is_required:
        raise Mistake(path, f"The key {key} is missing")
    if name is not None:
        _check_name(key, name, (*path, key))
    return name


def _check_name(what: str, name: str, path: KeyPath) -> None:
    """Refuse a name that does not look like what it is, and so would match nothing."""
    if not name or name != name.strip() or len(name) > MAX_NAME_LENGTH:
        raise Mistake(path, f"This must have 1 to {MAX_NAME_LENGTH} characters, and no space at either end")
    with _at(path):
        reject_invisible_characters(what, name, "so it would match nothing")


def _count(table: dict[str, Any], path: KeyPath, key: str, maximum: int) -> int | None:
    count = _optional(table, path, key, int)
    if count is not None and not 1 <= count <= maximum:
        raise Mistake((*path, key), f"This must be between 1 and {maximum:,}")
    return count


def _flatten(table: dict[str, Any], path: KeyPath, prefix: str = "") -> Iterator[tuple[str, Any, KeyPath]]:
    """Each value with its dotted name and its path. TOML makes nested tables of `retention.ms` without quotes."""
    for key, value in table.items():
        if isinstance(value, dict) and value:
            yield from _flatten(value, (*path, key), f"{prefix}{key}.")
        else:
            yield prefix + key, value, (*path, key)


def _configs(owner: dict[str, Any], path: KeyPath, known: Mapping[str, Definition]) -> dict[str, str]:
    """The table `configs` of a topic, a group or the cluster, with plain values."""
    configs: dict[str, str] = {}
    path = (*path, "configs")
    for name, value, where in _flatten(_table(owner.get("configs", {}), path), path):
        if name in configs:
            raise Mistake(where, "This config is set twice")
        if name in SET_BY_NEBULA:
            raise Mistake(where, "Only Nebula's own commands set this config")
        with _at(where):
            configs[name] = find_definition(name, known).plain(plain_number(name, setting_text(value)))
    return configs


# ── sections ────────────────────────────────────────────────────────────────────────────────────────────────────────


def _topics(document: dict[str, Any]) -> dict[str, DeclaredTopic]:
    topics, similar = {}, dict[str, str]()
    for name, table, path in _named(document, "topics", ("partitions", "replicas", "configs")):
        with _at(path):
            validate_name(name)
        if name in INTERNAL:
            raise Mistake(path, "Nebula manages this internal topic itself")
        if (other := similar.setdefault(collision_key(name), name)) != name:
            raise Mistake(path, f"The name collides with {other}, because '.' and '_' count as equal")
        topics[name] = DeclaredTopic(
            _count(table, path, "partitions", MAX_PARTITIONS),
            _count(table, path, "replicas", MAX_REPLICAS),
            _configs(table, path, DEFINITIONS),
        )
    return topics


def _group(name: str, table: dict[str, Any], path: KeyPath) -> dict[str, str]:
    _check_name("group", name, path)
    return _configs(table, path, GROUPS)


def _password(name: str, table: dict[str, Any], path: KeyPath, folder: Path, environ: Mapping[str, str]) -> str | None:
    """The password of a user; None if the file names no source for it."""
    if problem := user_name_error(name):
        raise Mistake(path, problem)
    if bare_user(name) != name:
        raise Mistake(path, f"Give the user's name without its prefix: {bare_user(name)}")
    variable, file = (_optional(table, path, key, str) for key in ("password_env", "password_file"))
    if variable is not None and file is not None:
        raise Mistake(path, "Give either password_env or password_file, not both")
    if variable is not None:
        path, password = (*path, "password_env"), environ.get(variable, "").rstrip("\r\n")
        if not password:  # the variable is not named, because it may be a password that was put here by mistake
            raise Mistake(path, "This environment variable is not set, or is empty")
    elif file is not None:
        path = (*path, "password_file")
        password = _read_password(folder, file, path)
    else:
        return None
    with _at(path):
        check_password(password)
    return password


def _read_password(folder: Path, file: str, path: KeyPath) -> str:
    try:
        with open(folder / Path(file).expanduser(), "rb") as opened:
            password = first_line(opened)
    except OSError as error:
        raise Mistake(path, f"{error.filename} cannot be read: {error.strerror}") from None
    except (UnclearText, ValueError, RuntimeError) as error:
        raise Mistake(path, f"{file}: {error}") from None
    if not password:
        raise Mistake(path, f"The first line of {file} is empty")
    return password


def _acls(document: dict[str, Any]) -> dict[Acl, KeyPath]:
    keys = ("user", "operations", "kind", "name", "prefix", "deny", "host")
    return {acl: path for table, path in _entries(document, "acls", keys) for acl in _parse_acls(table, path)}


def _parse_acls(table: dict[str, Any], path: KeyPath) -> list[Acl]:
    """The ACLs of one entry, one for each operation. :raises Mistake: they are invalid, or could never match."""
    user, kind = (_name(table, path, key, is_required=True) or "" for key in ("user", "kind"))
    name, host = _name(table, path, "name"), _name(table, path, "host") or ANYWHERE
    prefix, deny = (bool(_optional(table, path, key, bool)) for key in ("prefix", "deny"))
    if "operations" not in table:
        raise Mistake(path, "The key operations is missing")
    if kind.lower() == "topic" and name and (problem := unmatchable_topic(name, "set prefix = true")):
        raise Mistake((*path, "name"), problem)
    if name and name != EVERY and name.endswith("*"):
        raise Mistake(
            (*path, "name"), "A * within a name is no wildcard. To match a prefix, omit it and set prefix = true"
        )
    if kind.lower() == "cluster" and name not in (None, THE_CLUSTER):
        raise Mistake((*path, "name"), "The cluster has no name. Remove this key")
    if prefix and name == EVERY:
        raise Mistake((*path, "prefix"), "The name * matches all names only without prefix = true")
    if host != ANYWHERE:
        host = _address(host, (*path, "host"))
    with _at(path):
        acls = parse_rules(user, setting_text(table["operations"]), kind, name, prefix, deny, host)
    if not all(acls[0].principal.partition(":")) or len(acls[0].principal) > MAX_NAME_LENGTH:
        raise Mistake((*path, "user"), "This must be a user's name, or a principal such as User:alice")
    return acls


def _address(text: str, path: KeyPath) -> str:
    try:
        return plain_address(text)
    except ValueError:
        raise Mistake(path, f"This must be an IP address or *, not {text!r}") from None


def _quotas(document: dict[str, Any]) -> dict[Entity, DeclaredQuota]:
    quotas: dict[Entity, DeclaredQuota] = {}
    for table, path in _entries(document, "quotas", (*ENTITY_KEYS, *KEYS)):
        entity = _entity(table, path)
        if entity in quotas:
            raise Mistake(path, "An earlier entry has the quotas of the same user, client or address. Merge the two")
        values = {}
        for key in filter(KEYS.__contains__, table):
            with _at((*path, key)):
                values[key] = float(plain_rate(key, setting_text(table[key])))
        if problem := quota_change_error(AlterQuotas(entity, tuple(values.items()))):
            raise Mistake(path, problem)
        quotas[entity] = DeclaredQuota(values, path)
    return quotas


def _entity(table: dict[str, Any], path: KeyPath) -> Entity:
    parts: dict[str, str | None] = {}
    for key, kind in ENTITY_KEYS.items():
        name = _optional(table, path, key, str)
        if name and key == "user":
            name = bare_user(name) or " "  # the prefix alone is refused below
        if name == DEFAULT_ENTITY:
            parts[kind] = None
        elif name == "<default>":
            raise Mistake((*path, key), f'Write "{DEFAULT_ENTITY}" for the default quota')
        elif name is not None:
            if name and kind != IP:
                _check_name(key, name, (*path, key))
            parts[kind] = _address(name, (*path, key)) if kind == IP else name
    if not parts:
        raise Mistake(path, 'Give a user, a client or an ip. "*" selects the default quota')
    return tuple(sorted(parts.items()))
