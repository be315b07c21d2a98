"""Writes the state of a cluster as a file for `nebula apply`. Equal states give equal text."""

import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from nebula.cli.apply.current import CurrentState
from nebula.cli.apply.declaration import DEFAULT_ENTITY, ENTITY_KEYS, Mistake
from nebula.cli.apply.locations import toml_key, toml_string
from nebula.cli.apply.parsing import parse_declaration, parse_toml
from nebula.cli.commands.acl import bare_user
from nebula.client import Acl
from nebula.cluster.access.acls import ANYWHERE
from nebula.cluster.config_units import SIZES
from nebula.cluster.configs import SET_BY_NEBULA
from nebula.model import TIME_UNITS_MS
from nebula.wire.queue_restrictions import PAUSE_CONFIGS

UNITS = {
    ".ms": {unit: TIME_UNITS_MS[unit] for unit in "dhms"},
    ".bytes": {unit: SIZES[unit] for unit in "tgmk"},
    "byte_rate": {unit: SIZES[unit] for unit in "tgmk"},
}
"""The units of a config or quota, largest first, by the ending of its name."""


def export_state(state: CurrentState) -> str:
    """The text of the file."""
    return "\n".join("".join(f"{line}\n" for line in table) for table in _tables(state))


def _tables(state: CurrentState) -> Iterator[list[str]]:
    yield ["[cluster.configs]", *_settings(state.defaults)]
    for name, topic in sorted(state.topics.items()):
        counts = _pairs({"partitions": len(topic.replicas), "replicas": max(topic.replicas)})
        own = {key: value for key, value in topic.configs.items() if key not in SET_BY_NEBULA}
        yield [f"[topics.{toml_key(name)}]", *counts, *(f"configs.{line}" for line in _settings(own))]
    for name, configs in sorted(state.groups.items()):
        own = {key: value for key, value in configs.items() if key not in PAUSE_CONFIGS}
        lines = [f"[groups.{toml_key(name)}]", *(f"configs.{line}" for line in _settings(own))]
        yield _if_valid(lines, "A file cannot have this group:")
    for name in sorted(state.users):
        yield _if_valid([f"[users.{toml_key(name)}]"], "A file cannot have this user:")
    yield from _acl_tables(state.acls or ())
    if state.acls is not None and not state.acls:
        yield ["[[acls]]"]
    if not state.quotas:
        yield ["[[quotas]]"]
    for entity, values in sorted(state.quotas.items(), key=str):
        names = {kind: DEFAULT_ENTITY if name is None else name for kind, name in entity}
        keys = {key: names[kind] for key, kind in ENTITY_KEYS.items() if kind in names}
        numbers = {key: str(int(value) if float(value).is_integer() else value) for key, value in values.items()}
        if (user := keys.get("user")) and bare_user(user) != user:
            keys["user"] = f"User:{user}"
        lines = ["[[quotas]]", *_pairs(keys), *_settings(numbers)]
        yield _if_valid(lines, "A file cannot have this quota, and --prune removes it:")


def _if_valid(lines: list[str], otherwise: str) -> list[str]:
    """The lines of a table, as comments if a file cannot have it. Other tools accept more names."""
    try:
        parse_declaration(parse_toml("\n".join(lines)), Path(), {})
    except Mistake:
        return [f"# {line}" for line in (otherwise, *lines)]
    return lines


def _acl_tables(acls: Iterable[Acl]) -> Iterator[list[str]]:
    """A table for the ACLs that differ only in their operations."""
    operations: dict[Acl, list[str]] = {}
    for acl in sorted(acls):
        operations.setdefault(acl._replace(operation=""), []).append(acl.operation)
    for acl, names in sorted(operations.items()):
        user = acl.principal.removeprefix("User:")
        table: dict[str, Any] = {"user": acl.principal if ":" in user else user, "operations": names, "kind": acl.kind}
        table |= {} if acl.kind == "cluster" else {"name": acl.name}
        table |= {key: True for key, is_set in (("prefix", acl.prefix), ("deny", not acl.allow)) if is_set}
        table |= {} if acl.host == ANYWHERE else {"host": acl.host}
        yield _if_valid(["[[acls]]", *_pairs(table)], "A file cannot have this ACL, and --prune removes it:")


def _settings(values: Mapping[str, str]) -> Iterator[str]:
    """The lines of configs or quotas, whose values are text."""
    for name, text in sorted(values.items()):
        yield f"{toml_key(name)} = {_setting_value(name, text)}"


def _setting_value(name: str, text: str) -> str:
    if re.fullmatch(r"-?[1-9][0-9]*|0", text):
        units = next((units for ending, units in UNITS.items() if name.endswith(ending) and int(text) > 0), {})
        return next((f'"{int(text) // size}{unit}"' for unit, size in units.items() if not int(text) % size), text)
    if re.fullmatch(r"[0-9]+\.[0-9]{3}", text):
        return f"{text}0"  # three decimals would be refused as a possible thousands separator
    return text if re.fullmatch(r"true|false|[0-9]+\.[0-9]+", text) else toml_string(text)


def _pairs(table: Mapping[str, Any]) -> list[str]:
    return [f"{key} = {_toml_value(value)}" for key, value in table.items()]


def _toml_value(value: str | int | list[str]) -> str:
    if isinstance(value, list):
        return f"[{', '.join(map(toml_string, value))}]"
    return toml_string(value) if isinstance(value, str) else str(value).lower()
