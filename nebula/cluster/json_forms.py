"""Values from JSON, by their types' annotations: the commands of the controller's log, and the rows of its snapshots.

A dataclass is an object, or a list of its fields in their order. Fields with defaults may be missing,
because earlier releases did not write them. A NamedTuple is a list of all its fields.
"""

from collections.abc import Callable, Mapping
from dataclasses import is_dataclass
from functools import cache
from types import NoneType, UnionType
from typing import Any, get_args, get_origin, get_type_hints


def from_json[T](kind: type[T], given: Any) -> T:
    """Build a value of type `kind` from JSON.

    :raises ValueError, TypeError, AttributeError: the JSON does not match the type.
    """
    return _reader(kind)(given)  # type: ignore[arg-type]  # classes can be hashed


@cache
def _reader(kind: Any) -> Callable[[Any], Any]:
    origin, inner = get_origin(kind), [_reader(each) for each in get_args(kind) if each not in (..., NoneType)]
    if origin is UnionType:
        (read,) = inner
        return lambda given: None if given is None else read(given)
    if origin is Mapping:
        return lambda given: {inner[0](key): inner[1](value) for key, value in given.items()}
    if origin is tuple and ... in get_args(kind):
        return lambda given: tuple(map(inner[0], given))
    if origin is tuple:
        return lambda given: tuple([read(each) for read, each in zip(inner, given, strict=True)])
    if not (is_dataclass(kind) or issubclass(kind, tuple)):
        return kind  # a number, a text, or a member of an enumeration
    make: Any = kind
    fields, is_named_tuple = (
        {name: _reader(hint) for name, hint in get_type_hints(kind).items()},
        not is_dataclass(kind),
    )

    def read_fields(given: Any) -> Any:
        if isinstance(given, dict) and not is_named_tuple:
            return make(**{name: read(given[name]) for name, read in fields.items() if name in given})
        strict = is_named_tuple or len(given) > len(fields)
        return make(*[read(each) for read, each in zip(fields.values(), given, strict=strict)])

    return read_fields
