"""Compiles a type annotation into functions that validate a JSON value, and restore its tuples.

A returning peer may send thousands of rows, so rows of plain values have a short path. The members of a dictionary are
not validated: releases add members, and their readers allow for that.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import Enum
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints, is_typeddict

from nebula.model import OFFSETS, TERMS, Offset, Term

CheckedTerm = Annotated[Term, TERMS]
CheckedOffset = Annotated[Offset, OFFSETS]
"""A term and an offset that the receiver may store, so they must fit into its files."""
ARRAY = list, tuple


def compile_validator(hint: Any) -> Callable[[Any], bool]:
    """A function that returns whether a value has this type. An annotation with a `range` limits a number."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Annotated and isinstance(arguments[1], range):
        return lambda value: isinstance(value, int) and value in arguments[1]
    if origin is Annotated:
        return compile_validator(arguments[0])
    if origin is Literal:
        return lambda value: value in arguments
    if origin in (Union, UnionType):
        alternatives = list(map(compile_validator, arguments))
        return lambda value: any(is_valid(value) for is_valid in alternatives)
    if origin in (list, Sequence, Iterable):
        is_item = compile_validator(arguments[0])
        return lambda value: isinstance(value, ARRAY) and all(map(is_item, value))
    if (fields := _fields(hint)) is not None:
        return _compile_row_validator(fields)
    kind = _json_class(hint)
    return lambda value: isinstance(value, kind)


def _compile_row_validator(fields: Sequence[Any]) -> Callable[[Any], bool]:
    size = len(fields)
    if all(each in (int, str, bool) for each in fields):
        return lambda value: (
            isinstance(value, ARRAY) and len(value) == size and all(map(isinstance, value, fields, strict=True))
        )
    parts = list(map(compile_validator, fields))
    return lambda value: (
        isinstance(value, ARRAY)
        and len(value) == size
        and all(is_valid(part) for is_valid, part in zip(parts, value, strict=True))
    )


def compile_reader(hint: Any) -> Callable[[Any], Any] | None:
    """A function that restores the tuples which JSON has turned into lists; None if the type has none."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin in (list, Sequence, Iterable):
        read_item = compile_reader(arguments[0])
        return None if read_item is None else lambda value: list(map(read_item, value))
    if origin in (Union, UnionType):
        # The alternatives are None, and types that are read in the same way.
        read = next(filter(None, map(compile_reader, arguments)), None)
        return None if read is None else lambda value: None if value is None else read(value)
    fields = _fields(hint)
    if fields is None:
        return None
    make, parts = getattr(hint, "_make", tuple), list(map(compile_reader, fields))
    if not any(parts):
        return make
    return lambda value: make([read(part) if read else part for read, part in zip(parts, value, strict=True)])


def describe_type(hint: Any) -> str:
    """A type as its JSON values look, such as ``[[str, int], …]``."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Annotated:
        limits = arguments[1]
        return f"{limits.start}..{limits.stop - 1}" if isinstance(limits, range) else describe_type(arguments[0])
    if origin is Literal:
        return " or ".join(f'"{each}"' for each in arguments)
    if origin in (Union, UnionType):
        return " or ".join(map(describe_type, arguments))
    if origin in (list, Sequence, Iterable):
        return f"[{describe_type(arguments[0])}, …]"
    if (fields := _fields(hint)) is not None:
        return f"[{', '.join(map(describe_type, fields))}]"
    kind = _json_class(hint)
    return "float" if isinstance(kind, tuple) else {NoneType: "null", object: "any"}.get(kind, kind.__name__)


def _fields(hint: Any) -> Sequence[Any] | None:
    """The types of a tuple's fields; None for any other type."""
    if get_origin(hint) is tuple:
        return get_args(hint)
    return list(get_type_hints(hint, include_extras=True).values()) if hasattr(hint, "_fields") else None


def _json_class(hint: Any) -> type | tuple[type, ...]:
    if is_typeddict(hint) or get_origin(hint) in (dict, Mapping):
        return dict
    if isinstance(hint, type) and issubclass(hint, Enum):
        return int if issubclass(hint, int) else str
    classes: dict[Any, Any] = {Any: object, None: NoneType, float: (int, float)}
    return classes.get(hint, hint)
