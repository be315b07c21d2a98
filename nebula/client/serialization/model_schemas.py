"""Lets the JSON Schema of a pydantic model gain optional fields.

Such a schema is open: its records may have any value under any other name. A registry therefore refuses a later version that gives one of
those names a type, but accepts one that only lists the name.
"""

from __future__ import annotations

from typing import Any


def with_untyped_additions(schema: dict[str, Any], earlier: Any) -> dict[str, Any]:
    """`schema` without the types of the optional properties for which `earlier` allows any value, also in nested models."""
    if not isinstance(earlier, dict):
        return schema
    result = dict(schema)
    if "$defs" in schema:
        models = earlier.get("$defs", {})
        result["$defs"] = {
            name: with_untyped_additions(each, models.get(name)) for name, each in schema["$defs"].items()
        }
    if "properties" in schema and earlier.get("additionalProperties", True) is True:
        typed = {name for name, each in earlier.get("properties", {}).items() if each != {}}
        typed.update(schema.get("required", ()))
        result["properties"] = {name: each if name in typed else {} for name, each in schema["properties"].items()}
    return result
