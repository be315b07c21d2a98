"""Lets the JSON Schema of a class gain optional and computed fields, and become a member of a union.

Such a schema is open: its records may have any value under any other name. A registry therefore refuses a later version
that gives one of those names a type, but accepts one that only lists the name. The type is kept in a comment, so that
the client can check later changes.
"""

import json
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

TYPE_COMMENT = "nebula.type "
"""The start of the `$comment` of an untyped property. The property's real schema follows, as JSON."""
DEFINITIONS = "#/$defs/"


def with_untyped_additions(schema: dict[str, Any], earlier: Any) -> dict[str, Any]:
    """`schema` without the types of the optional properties that `earlier` leaves untyped, also in nested models."""
    return _with_changed_models(schema, earlier, _remove_added_types)


def with_optional_computed(schema: dict[str, Any], earlier: Any, computed: Collection[str]) -> dict[str, Any]:
    """`schema` in which a computed field is required only if `earlier` requires it.
    A model reads records that lack it."""
    return _with_changed_models(schema, earlier, partial(_relax_computed_fields, computed))


def _with_changed_models(
    schema: dict[str, Any], earlier: Any, change: Callable[[dict[str, Any], Any], dict[str, Any]]
) -> dict[str, Any]:
    """Apply `change` to the schema and to each nested model, with its counterpart in `earlier`."""
    if not isinstance(earlier, dict):
        return schema
    result = change(schema, earlier)
    if "anyOf" in schema:
        members = event_types(earlier)
        result["anyOf"] = [change(each, members.get(each.get("title"))) for each in schema["anyOf"]]
    if "$defs" in schema:
        models, names = earlier.get("$defs", {}), _earlier_names(schema, earlier)
        result["$defs"] = {
            name: change(each, models.get(names.get(name, name))) for name, each in schema["$defs"].items()
        }
    return result


def event_types(schema: dict[str, Any]) -> dict[str, Any]:
    """The definitions of a union's members by their titles, or else that of the only class."""
    members = schema.get("anyOf") or schema.get("oneOf") or [schema]
    found = (inlined(each, schema.get("$defs", {})) for each in members if isinstance(each, dict))
    return {each["title"]: each for each in found if "title" in each}


def inlined(schema: dict[str, Any], definitions: dict[str, Any]) -> dict[str, Any]:
    """The definition that a schema refers to, or else the schema."""
    found = definitions.get(str(schema.get("$ref")).removeprefix(DEFINITIONS))
    return found if isinstance(found, dict) else schema


def with_types(schema: Any) -> Any:
    """A registered schema with the types that `with_untyped_additions` has moved into comments."""
    if not isinstance(schema, dict):
        return schema
    result = dict(schema)
    if isinstance(schema.get("anyOf"), list):
        result["anyOf"] = [with_types(each) for each in schema["anyOf"]]
    for keyword, restore in (("$defs", with_types), ("properties", _commented_type)):
        if isinstance(schema.get(keyword), dict):
            result[keyword] = {name: restore(each) for name, each in schema[keyword].items()}
    return result


def _relax_computed_fields(computed: Collection[str], model: dict[str, Any], earlier: Any) -> dict[str, Any]:
    if "required" not in model or not isinstance(earlier, dict):
        return dict(model)
    added = {name for name, each in model.get("properties", {}).items() if name in computed and each.get("readOnly")}
    added.difference_update(earlier.get("required", ()))
    return model | {"required": [name for name in model["required"] if name not in added]}


def _remove_added_types(model: dict[str, Any], earlier: Any) -> dict[str, Any]:
    if (
        "properties" not in model
        or not isinstance(earlier, dict)
        or earlier.get("additionalProperties", True) is not True
    ):
        return dict(model)
    typed = {name for name, each in earlier.get("properties", {}).items() if not _allows_anything(each)}
    typed.update(model.get("required", ()))
    properties = {
        name: each if name in typed else {"$comment": TYPE_COMMENT + json.dumps(each)}
        for name, each in model["properties"].items()
    }
    return model | {"properties": properties}


def _allows_anything(schema: Any) -> bool:
    return isinstance(schema, dict) and schema.keys() <= {"$comment"}


def _commented_type(schema: Any) -> Any:
    if _allows_anything(schema) and (comment := str(schema.get("$comment"))).startswith(TYPE_COMMENT):
        with suppress(ValueError):
            return json.loads(comment.removeprefix(TYPE_COMMENT))
    return schema


def _earlier_names(schema: dict[str, Any], earlier: dict[str, Any]) -> dict[str, str]:
    """For each nested model, the name of the one that `earlier` has in its place.
    They differ if a class was renamed."""
    names: dict[str, str] = {}
    members = event_types(earlier)
    pending = [(each, members.get(name)) for name, each in event_types(schema).items() if "anyOf" in schema]
    pending = pending or [(schema, earlier)]
    while pending:
        for new, old in _paired_references(*pending.pop()):
            if new not in names:
                names[new] = old
                pending.append((schema["$defs"].get(new), earlier.get("$defs", {}).get(old)))
    # The alternatives of a union can change places, so a name that both versions have is the better evidence.
    return {new: old for new, old in names.items() if new not in earlier.get("$defs", {})}


def _paired_references(new: Any, old: Any) -> Iterator[tuple[str, str]]:
    """The names of the definitions that two schemas refer to in the same place."""
    if isinstance(new, list) and isinstance(old, list):
        for pair in zip(new, old, strict=False):
            yield from _paired_references(*pair)
    elif isinstance(new, dict) and isinstance(old, dict):
        if isinstance(new.get("$ref"), str) and isinstance(old.get("$ref"), str):
            yield new["$ref"].removeprefix(DEFINITIONS), old["$ref"].removeprefix(DEFINITIONS)
        for key in new:
            if key != "$defs":
                yield from _paired_references(new[key], old.get(key))
