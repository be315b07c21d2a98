"""Recognizes pydantic's `Json[...]` fields. pydantic writes the parsed value of such a field, but validates only JSON text."""

from __future__ import annotations

import json
from decimal import Decimal
from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin

from nebula.client.core.models import json_default


def annotation_of(field: Any) -> Any:
    """The annotation of a model's field. pydantic has moved a `Json` marker into the field's metadata."""
    markers = [each for each in field.metadata if _is_marker(type(each))]
    return Annotated[field.annotation, markers[0]] if markers else field.annotation


def mentions_json(hint: Any) -> bool:
    """Whether `Json` occurs anywhere in an annotation."""
    return _is_marker(hint) or _is_marker(type(hint)) or any(map(mentions_json, get_args(hint)))


def content_hint(hint: Any, plain: Any) -> Any:
    """The `T` of the `Json[T]` that has to take `plain`. None if `hint` has none, or has another alternative for that value."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Annotated:
        return arguments[0] if any(_is_marker(type(each)) for each in arguments) else content_hint(arguments[0], plain)
    if origin in (Union, UnionType):
        if any((get_origin(each) or each) is type(plain) for each in arguments):
            return None
        return next(filter(None, (content_hint(each, plain) for each in arguments)), None)
    return Any if _is_marker(hint) else None


def is_json_text(plain: Any, types: list[Any]) -> bool:
    """Whether a record has the text of a `Json` field, as other producers write it, and not its parsed value.

    :param types: the types that the parsed value can have.
    """
    if not isinstance(plain, str | bytes):
        return False
    try:
        parsed = json.loads(plain)
    except ValueError:
        return False
    if Decimal in types and isinstance(parsed, int | float):  # parsing it as a number would round it
        return False
    return str not in types or isinstance(parsed, str)


def json_text(prepared: Any) -> str:
    """The text that pydantic parses into the field's value."""
    return json.dumps(prepared, default=json_default)


def _is_marker(cls: Any) -> bool:
    return isinstance(cls, type) and cls.__name__ == "Json" and cls.__module__ == "pydantic.types"
