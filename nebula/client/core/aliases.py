"""Lets pydantic read its own output where it writes a field under one name and validates it under another.

Otherwise a field with only a `serialization_alias` or a `validation_alias` would silently get its default.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, NamedTuple

from nebula.client.core.models import CACHED_CLASSES

KeyPath = tuple[Any, ...]
"""The keys that lead to a value in nested dicts."""


class FieldNames(NamedTuple):
    """How the fields of a model or of a pydantic dataclass are written and read."""

    moved: dict[str, KeyPath]
    """For each name that a field is written under but not read from, the place where it is read."""
    read: frozenset[KeyPath]
    """The places that any field is read from."""
    computed: frozenset[str]
    """The computed fields, if the model would refuse them or keep them as extra fields."""


def for_validation(cls: Any, members: dict[str, Any]) -> dict[str, Any]:
    """The members of a record, each in the place where `cls` reads it. A record that has that form already stays as it is."""
    moved, read, computed = _names(cls)
    if computed:
        members = {key: each for key, each in members.items() if key not in computed}
    if not moved:
        return members
    consumed = {path[0] for path in read if len(path) == 1 or isinstance(members.get(path[0]), dict | list)}
    if not (moved.keys() & members.keys()) - consumed:
        return members
    result = {key: each for key, each in members.items() if key not in moved}
    for key, path in moved.items():
        if key in members:
            result = _with_default(result, path, members[key])
    return result


def _with_default(tree: Any, path: KeyPath, value: Any) -> Any:
    """A copy of `tree` that has `value` at `path`, unless it has a value there already."""
    if not isinstance(tree, dict):
        return tree
    first, rest = path[0], path[1:]
    return {**tree, first: _with_default(tree.get(first, {}), rest, value) if rest else tree.get(first, value)}


@lru_cache(maxsize=CACHED_CLASSES)
def _names(cls: Any) -> FieldNames:
    is_model = hasattr(cls, "model_fields")
    config = cls.model_config if is_model else getattr(cls, "__pydantic_config__", {})
    moved: dict[str, KeyPath] = {}
    read: set[KeyPath] = set()
    for name, field in (cls.model_fields if is_model else getattr(cls, "__pydantic_fields__", {})).items():
        paths = _paths(name, field.validation_alias, config)
        read.update(paths)
        written = [field.serialization_alias or name] if is_model else [field.serialization_alias or name, name]
        moved |= {key: paths[0] for key in written if (key,) not in paths}
    computed: set[str] = set()
    if config.get("extra") in ("forbid", "allow") and hasattr(cls, "__pydantic_decorators__"):
        for name, each in cls.__pydantic_decorators__.computed_fields.items():
            computed |= {name, each.info.alias or name}
    return FieldNames(moved, frozenset(read), frozenset(computed - {path[0] for path in read} - moved.keys()))


def _paths(name: str, alias: Any, config: Any) -> list[KeyPath]:
    """The places where pydantic looks for a field. `alias` is None, a str, an `AliasPath` or an `AliasChoices`."""
    if alias is None or config.get("validate_by_alias") is False:
        return [(name,)]
    paths = [tuple(getattr(each, "path", [each])) for each in getattr(alias, "choices", [alias])]
    return [*paths, (name,)] if config.get("populate_by_name") or config.get("validate_by_name") else paths
