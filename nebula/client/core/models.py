"""Converts between a program's dataclasses or pydantic models and the plain values of JSON, Avro and Protobuf.

pydantic is never imported: its models are recognized by their methods.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import date, datetime, time
from decimal import Decimal, InvalidOperation
from enum import Enum
from functools import lru_cache
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints
from uuid import UUID

CACHED_CLASSES = 256
"""Number of classes whose fields are remembered."""
PARSERS = {
    datetime: datetime.fromisoformat,
    date: date.fromisoformat,
    time: time.fromisoformat,
    UUID: UUID,
    Decimal: Decimal,
}
"""The types that are stored as text in formats that lack them, each with its parser."""


def has_fields(value: Any) -> bool:
    """Whether `value` is an instance of a dataclass or of a pydantic model."""
    return not isinstance(value, type) and (
        hasattr(value, "model_dump") or is_dataclass(value) or _is_pydantic_v1(type(value))
    )


def _is_pydantic_v1(cls: type) -> bool:
    return hasattr(cls, "__fields_set__") and hasattr(cls, "parse_obj") and not hasattr(cls, "model_dump")


def fields_of(value: Any) -> Mapping[Any, Any] | None:
    """The fields of a mapping, dataclass or pydantic model (under their aliases). None for any other value."""
    if isinstance(value, Mapping):
        return value
    if not has_fields(value):
        return None
    if hasattr(value, "model_dump"):
        return value.model_dump(by_alias=True)
    if not is_dataclass(value):
        return value.dict(by_alias=True)
    return {each.name: getattr(value, each.name) for each in fields(value)}


def as_text(value: Any) -> str | None:
    """The text form of a date, time, decimal or UUID. None for any other value."""
    if isinstance(value, date | time):
        return value.isoformat()
    return str(value) if isinstance(value, Decimal | UUID) else None


def json_default(value: Any, by_alias: bool = False) -> Any:
    """The `default` of `json.dumps`. :raises TypeError: the value has no form in JSON.

    :param by_alias: write a model's aliases even if it can also be read by its field names.
    """
    if has_fields(value) and hasattr(value, "model_dump"):
        aliased = by_alias or _requires_aliases(value.__class__)
        return value.model_dump(mode="json", by_alias=True) if aliased else value.model_dump(mode="json")
    if _is_pydantic_v1(type(value)):  # its own encoder would round decimals
        return json.loads(
            value.json(
                by_alias=True,
                encoder=lambda each: str(each) if isinstance(each, Decimal) else value.__json_encoder__(each),
            )
        )
    if (members := fields_of(value)) is not None:
        return dict(members)
    if isinstance(value, Enum):
        return value.value
    if (text := as_text(value)) is not None:
        return text
    if hasattr(value, "dtype") and getattr(value, "shape", None) == ():  # a scalar of numpy, as in a DataFrame
        number = value.item()
        if isinstance(number, bool | int | float):
            return number
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")


@lru_cache(maxsize=CACHED_CLASSES)
def _requires_aliases(cls: type) -> bool:
    """Whether a model, or one within it, cannot be validated from its field names."""
    return any(
        field.validation_alias not in (None, name)
        and not (model.model_config.get("populate_by_name") or model.model_config.get("validate_by_name"))
        for model in _models_in(cls, set())
        for name, field in model.model_fields.items()
    )


def _models_in(hint: Any, seen: set[type]) -> Iterator[Any]:
    for each in get_args(hint):
        yield from _models_in(each, seen)
    if isinstance(hint, type) and hasattr(hint, "model_fields") and hint not in seen:
        seen.add(hint)
        yield hint
        for field in hint.model_fields.values():
            yield from _models_in(field.annotation, seen)


def instance_of(hint: Any, plain: Any, path: str = "value") -> Any:
    """An instance of the type `hint` from decoded dicts, lists and scalars.

    Members that a dataclass lacks are ignored, so a producer can add fields before its consumers do.

    :raises ValueError: the value does not fit the type. The message names the field.
    """
    origin, arguments = get_origin(hint), get_args(hint)
    if hint is Any or hint is object:
        return plain
    if hasattr(hint, "__supertype__"):  # a NewType
        return instance_of(hint.__supertype__, plain, path)
    if origin is Annotated:
        return instance_of(arguments[0], plain, path)
    if origin in (Union, UnionType):
        return _build_union(arguments, plain, path)
    if origin is Literal:
        if plain in arguments:
            return plain
        raise ValueError(f"{path} is {plain!r:.60}, and should be one of {arguments}")
    cls = origin or hint
    if not isinstance(cls, type):  # a TypeVar or an alias, which cannot be checked
        return plain
    if hasattr(cls, "model_validate"):
        return cls.model_validate(_with_enum_members(cls, plain))
    if _is_pydantic_v1(cls):
        return cls.parse_obj(plain)  # type: ignore[attr-defined]
    if is_dataclass(cls) and isinstance(plain, Mapping):
        return _build_dataclass(cls, plain, path)
    if issubclass(cls, Mapping) and isinstance(plain, Mapping):
        keys, values = arguments or (Any, Any)
        return {
            _build_key(keys, key, path): instance_of(values, each, f"{path}[{key!r}]") for key, each in plain.items()
        }
    if isinstance(plain, list) and cls in (list, tuple, set, frozenset, Sequence):
        return _build_collection(list if cls is Sequence else cls, arguments, plain, path)
    return _build_scalar(cls, plain, path)


def _build_union(hints: tuple[Any, ...], plain: Any, path: str) -> Any:
    if type(plain) in hints:
        return plain
    errors = []
    for hint in (each for each in hints if each is not NoneType):
        try:
            return instance_of(hint, plain, path)
        except ValueError as error:
            errors.append(str(error))
    raise ValueError("; or ".join(errors))


@lru_cache(maxsize=CACHED_CLASSES)
def _hints_of(cls: type) -> dict[str, Any]:
    try:
        hints = get_type_hints(cls)
    except NameError as error:
        raise TypeError(
            f"the annotations of {cls.__name__} cannot be resolved ({error}): define its types at module level"
        ) from None
    return {each.name: hints[each.name] for each in fields(cls) if each.init}


def _build_dataclass(cls: type, plain: Mapping[str, Any], path: str) -> Any:
    given = {
        name: instance_of(hint, plain[name], f"{path}.{name}") for name, hint in _hints_of(cls).items() if name in plain
    }
    try:
        return cls(**given)
    except TypeError as error:
        raise ValueError(f"{path} does not match {cls.__name__}: {error}") from None


def _build_key(hint: Any, key: Any, path: str) -> Any:
    """JSON writes an integer key as text."""
    return instance_of(hint, int(key) if hint is int else key, f"a key of {path}")


def _build_collection(cls: type, arguments: tuple[Any, ...], plain: list[Any], path: str) -> Any:
    fixed = cls is tuple and arguments and ... not in arguments
    hints = arguments if fixed else (arguments[:1] or (Any,)) * len(plain)
    if len(hints) != len(plain):
        raise ValueError(f"{path} has {len(plain)} items, and should have {len(hints)}")
    return cls(instance_of(hints[index], each, f"{path}[{index}]") for index, each in enumerate(plain))


def _build_scalar(cls: type, plain: Any, path: str) -> Any:
    if isinstance(plain, cls) and (cls is not int or not isinstance(plain, bool)):
        return plain
    is_number = type(plain) in (int, float, Decimal)
    with suppress(ValueError, KeyError, TypeError, InvalidOperation, OverflowError):
        if issubclass(cls, Enum):
            return _enum_member(cls, plain)
        if cls in PARSERS and isinstance(plain, str):
            return PARSERS[cls](plain)  # type: ignore[operator]
        if cls is Decimal and is_number:
            return Decimal(str(plain))
        if cls is float and is_number:
            return float(plain)
    raise ValueError(f"{path} is {plain!r:.60}, and should be of type {cls.__name__}")


def _enum_member(cls: type[Enum], plain: Any) -> Enum:
    """The member with this value or, as Avro and Protobuf name them, with this name."""
    try:
        return cls(plain)
    except ValueError:
        return cls[plain]


def _with_enum_members(hint: Any, plain: Any) -> Any:
    """Replace the names of enum members in the input of a model: pydantic accepts only their values."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin in (Union, UnionType, Annotated):
        for each in arguments if type(plain) not in arguments else ():
            plain = _with_enum_members(each, plain)
    elif isinstance(hint, type) and issubclass(hint, Enum) and isinstance(plain, str):
        with suppress(KeyError):
            return _enum_member(hint, plain)
    elif isinstance(plain, list) and arguments:
        return [_with_enum_members(arguments[0], each) for each in plain]
    elif isinstance(plain, dict) and len(arguments) == 2:
        return {key: _with_enum_members(arguments[1], each) for key, each in plain.items()}
    elif isinstance(plain, dict) and hasattr(hint, "model_fields"):
        hints = {field.alias or name: field.annotation for name, field in hint.model_fields.items()}
        return {key: _with_enum_members(hints.get(key), each) for key, each in plain.items()}
    return plain
