"""Whether a response of the console's API has the type that the manual's page is made from."""

from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints, is_typeddict

from generators.console_api_page import queries
from nebula.broker.admin.responses.events import EventsResponse
from nebula.broker.admin.responses.lists import ResponseTime

TYPES = {path.removeprefix("/api/"): answer for path, answer, _takes in queries()} | {"events": EventsResponse}
"""The type of each answer that is read once, by its path: `topics/NAME`, say."""
MOMENT = get_type_hints(ResponseTime)


def misfits(kind: Any, value: Any, where: str) -> list[str]:
    """Return the mismatches between a decoded JSON value and its type. `where` names the value."""
    origin, parts = get_origin(kind), get_args(kind)
    if origin in (Union, UnionType):
        return min((misfits(part, value, where) for part in parts), key=len)
    if origin is Literal:
        return [] if value in parts else [f"{where}: {value!r} is none of {parts}"]
    if is_typeddict(kind):
        if not isinstance(value, dict):
            return [f"{where}: {value!r} is no object"]
        hints = get_type_hints(kind)
        odd = [f"{where}.{name} is missing" for name in kind.__required_keys__ - value.keys()]
        odd += [f"{where}.{name} is in no type" for name in value.keys() - hints.keys()]
        return odd + [
            misfit
            for name in hints.keys() & value.keys()
            for misfit in misfits(hints[name], value[name], f"{where}.{name}")
        ]
    if origin is list and isinstance(value, list):
        return [misfit for row in value for misfit in misfits(parts[0], row, f"{where}[]")]
    if origin is tuple and isinstance(value, list):
        return [misfit for part, row in zip(parts, value, strict=True) for misfit in misfits(part, row, f"{where}[]")]
    if origin is dict and isinstance(value, dict):
        return [misfit for name, row in value.items() for misfit in misfits(parts[1], row, f"{where}[{name!r}]")]
    plain = {NoneType: NoneType, float: int | float, Any: object}.get(kind, kind)
    fits = isinstance(plain, type | UnionType) and isinstance(value, plain)
    return [] if fits and (kind is bool or (value is not True and value is not False)) else [f"{where}: {value!r}"]


def unlike(path: str, answer: dict[str, Any]) -> list[str]:
    """Return the mismatches between a response and its documented type. `path` is one of TYPES."""
    body = {name: value for name, value in answer.items() if name not in MOMENT or name in get_type_hints(TYPES[path])}
    missing = [f"{path} has no {name}" for name in MOMENT if name not in answer]
    return missing + misfits(TYPES[path], body, path)
