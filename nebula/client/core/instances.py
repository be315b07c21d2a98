"""Builds a program's dataclasses and pydantic models from the plain values of JSON, Avro and Protobuf.

pydantic is never imported: its models are recognized by their methods.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Mapping, MutableSequence, MutableSet, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from inspect import get_annotations
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, TypeVar, Union, get_args, get_origin, get_type_hints
from uuid import UUID

from nebula.client.core.aliases import for_validation
from nebula.client.core.json_fields import annotation_of, content_hint, is_json_text, json_text, mentions_json
from nebula.client.core.models import CACHED_CLASSES, has_fields, is_pydantic_v1, json_default
from nebula.client.core.text_forms import parser_of
from nebula.records.branches import BRANCH_KEY, short_name
from nebula.records.json_text import JsonNumber

CONTAINERS: dict[Any, Any] = {
    list: list, tuple: tuple, set: set, frozenset: frozenset, AbstractSet: set, MutableSet: set,
    Sequence: list, MutableSequence: list, Collection: list, Iterable: list,
}  # fmt: skip
"""The class that a decoded list becomes, for each type that can stand for one."""


def parsed_json(data: bytes, into: Any) -> Any:
    """Parse JSON. If it is to become an instance, its numbers keep their digits, which a Decimal needs."""
    return json.loads(data) if into is None else json.loads(data, parse_float=JsonNumber)


def classes_of(hint: Any) -> list[type]:
    """The classes with fields that a type annotation offers: dataclasses, models and generated Protobuf classes."""
    return [
        each
        for each in _alternatives(hint)
        if isinstance(each, type) and (hasattr(each, "DESCRIPTOR") or _has_named_fields(each))
    ]


def check_target(hint: Any) -> bool:
    """Whether `instance_of` knows this kind of type. :raises TypeError: the annotations of a class cannot be resolved."""
    for each in _alternatives(hint):
        cls = get_origin(each) or each
        if isinstance(cls, type):
            _field_hints(cls)
        elif not any(hasattr(each, name) for name in ("validate_python", "__supertype__", "__origin__", "__value__")):
            return False
    return True


def instance_of(hint: Any, plain: Any, path: str = "value") -> Any:
    """An instance of the type `hint` from decoded dicts, lists and scalars.

    Members that a dataclass lacks are ignored, so a producer can add fields before its consumers do.

    :raises ValueError: the value does not fit the type. The message names the field.
    """
    if plain.__class__ is hint and hint in (str, int, bool, float, bytes):
        return plain
    origin, arguments = get_origin(hint), get_args(hint)
    if (inner := _unwrapped(hint)) is not hint:
        return instance_of(inner, plain, path)
    if origin in (Union, UnionType):
        return _build_union(arguments, plain, path)
    if origin is Literal:
        for each in arguments:
            if plain in ((each.value, each.name) if isinstance(each, Enum) else (each,)):
                return each
        raise ValueError(f"{path} is {plain!r:.60}, and should be one of {arguments}")
    cls = origin or hint
    if not isinstance(cls, type) and hasattr(hint, "validate_python"):  # a TypeAdapter of pydantic's
        return _validated(hint.validate_python, hint.validate_json, _prepared(getattr(hint, "_type", Any), plain, path))
    if hint is Any or hint is object or not isinstance(cls, type):  # a TypeVar or a quoted name cannot be checked
        return _with_floats(plain)
    return _build(cls, arguments, plain, path)


def _unwrapped(hint: Any) -> Any:
    """The type behind `Annotated`, `Final`, a `NewType` or an alias of a `type` statement. Any other hint is returned as it is."""
    origin = get_origin(hint)
    if origin is Annotated or origin is Final:
        return get_args(hint)[0]
    if type(alias := origin or hint).__name__ == "TypeAliasType":
        with suppress(NameError):  # its value uses a name that only type checkers import
            variables = dict(zip(alias.__type_params__, get_args(hint), strict=False))
            return Any if isinstance(alias.__value__, str) else _substituted(alias.__value__, variables)
    return getattr(hint, "__supertype__", hint)


def _build(cls: Any, arguments: tuple[Any, ...], plain: Any, path: str) -> Any:
    if _is_another_branch(cls, plain):
        raise ValueError(f"{path} is a {plain[BRANCH_KEY]}, not a {cls.__name__}")
    if hasattr(cls, "model_validate"):
        return _validated(cls.model_validate, cls.model_validate_json, _prepared_fields(cls, plain, path))
    if is_pydantic_v1(cls):
        return cls.parse_obj(_prepared_fields(cls, plain, path))
    if (is_dataclass(cls) or _is_typed_dict(cls)) and isinstance(plain, Mapping):
        return _build_from_fields(cls, arguments, plain, path)
    if issubclass(cls, Mapping) and isinstance(plain, Mapping):
        keys, values = arguments or (Any, Any)
        return {
            _build_key(keys, key, path): instance_of(values, each, f"{path}[{key!r}]") for key, each in plain.items()
        }
    if isinstance(plain, list) and issubclass(cls, tuple) and len(plain) == len(getattr(cls, "_fields", "")) > 0:
        members = zip(cls._fields, plain, strict=True)  # type: ignore[attr-defined]
        return cls(*(instance_of(_annotations(cls).get(name, Any), each, f"{path}.{name}") for name, each in members))
    if isinstance(plain, list) and cls in CONTAINERS:
        hints = _item_hints(cls, arguments, len(plain))
        if len(hints) != len(plain):
            raise ValueError(f"{path} has {len(plain)} items, and should have {len(hints)}")
        items = (instance_of(hints[index], each, f"{path}[{index}]") for index, each in enumerate(plain))
        return CONTAINERS[cls](items)
    return _build_scalar(cls, plain, path)


def _with_floats(plain: Any) -> Any:
    """The value with a plain float in place of each `JsonNumber`."""
    if isinstance(plain, dict):
        return {name: _with_floats(each) for name, each in plain.items()}
    if isinstance(plain, list):
        return [_with_floats(each) for each in plain]
    return float(plain) if isinstance(plain, JsonNumber) else plain


# Unions.


def _alternatives(hint: Any) -> list[Any]:
    """The types that an annotation allows, without wrappers and nested unions."""
    if (inner := _unwrapped(hint)) is not hint:
        return _alternatives(inner)
    origin, arguments = get_origin(hint), get_args(hint)
    return (
        [each for argument in arguments for each in _alternatives(argument)] if origin in (Union, UnionType) else [hint]
    )


def _build_union(hints: Sequence[Any], plain: Any, path: str) -> Any:
    """Use the class that the record names. Without such a name, use the type that fits best; of equal ones, the first."""
    hints = [each for hint in hints for each in _alternatives(hint)]
    named = _named(hints, plain)
    if not named and (float if isinstance(plain, JsonNumber) else type(plain)) in hints:
        return _with_floats(plain)
    candidates = named or [each for each in hints if each is not NoneType]
    if len(candidates) > 1 and isinstance(plain, Mapping | list):
        candidates.sort(key=lambda hint: _misfit(hint, plain))
    if date in candidates and datetime in candidates[: candidates.index(date)]:  # it would parse a date as midnight
        candidates.insert(candidates.index(datetime), candidates.pop(candidates.index(date)))
    errors = []
    for at, hint in enumerate(candidates):
        try:
            found = instance_of(hint, plain, path)
        except ValueError as error:
            errors.append(str(error))
            continue
        if not named and isinstance(plain, Mapping) and BRANCH_KEY in plain:
            _refuse_twins(hint, candidates[at + 1 :], plain, path)
        return found
    raise ValueError("; or ".join(errors))


def _refuse_twins(chosen: Any, others: Sequence[Any], plain: Mapping[str, Any], path: str) -> None:
    """:raises ValueError: no class has the record's name, and a second one fits as well, so the choice would be a guess."""
    for other in others:
        if _misfit(other, plain) == _misfit(chosen, plain):
            try:
                instance_of(other, plain, path)
            except ValueError:
                continue
            raise ValueError(
                f"{path} is a {plain[BRANCH_KEY]}, which fits both {chosen.__name__} and {other.__name__}: name each class as its record"
            )


def _named(hints: Sequence[Any], plain: Any) -> list[Any]:
    """The classes that have the name which a record gives for its type."""
    name = plain.get(BRANCH_KEY) if isinstance(plain, Mapping) else None
    return [each for each in hints if isinstance(name, str) and getattr(each, "__name__", "") == short_name(name)]


def _is_another_branch(cls: Any, plain: Any) -> bool:
    """Whether the class is named after another record of the union that `plain` was written in."""
    return isinstance(plain, dict) and getattr(cls, "__name__", "") in getattr(plain.get(BRANCH_KEY), "others", ())


def _misfit(hint: Any, plain: Any) -> tuple[int, int]:
    """How many members the type, or the types of its items, would drop, and how many fields would get their defaults."""
    hint, arguments = get_origin(hint) or hint, get_args(hint)
    items: Iterable[tuple[Any, Any]] = ()
    if isinstance(plain, list) and isinstance(hint, type) and hint in CONTAINERS:
        items = zip(_item_hints(hint, arguments, len(plain)), plain, strict=False)
    elif isinstance(plain, Mapping) and hint in (dict, Mapping) and len(arguments) == 2:
        items = ((arguments[1], each) for each in plain.values())
    misfits = [
        min((_misfit(each, item) for each in classes_of(item_hint)), default=(0, 0))
        for item_hint, item in items
        if isinstance(item, Mapping)
    ]
    if misfits:
        return sum(dropped for dropped, _ in misfits), sum(defaults for _, defaults in misfits)
    if not isinstance(plain, Mapping) or not isinstance(hint, type) or not (known := _field_hints(hint)):
        return 0, 0
    return len(plain.keys() - known.keys() - {BRANCH_KEY}), len(known.keys() - plain.keys())


# Dataclasses, typed dicts and scalars.


def _is_typed_dict(cls: type) -> bool:
    return hasattr(cls, "__required_keys__")


@lru_cache(maxsize=CACHED_CLASSES)
def _field_hints(cls: Any) -> dict[str, Any]:
    """The annotation of each field, by the names under which it is read. Empty for a class without fields."""
    if hasattr(cls, "model_fields"):
        return {
            key: annotation_of(field)
            for name, field in cls.model_fields.items()
            for key in (name, field.alias, field.validation_alias, field.serialization_alias)
            if isinstance(key, str)
        }
    if is_pydantic_v1(cls):
        return {key: field.annotation for name, field in cls.__fields__.items() for key in (name, field.alias)}
    if not is_dataclass(cls) and not _is_typed_dict(cls):
        return {}
    hints = _annotations(cls) | _json_hints(cls)
    return {each.name: hints[each.name] for each in fields(cls) if each.init} if is_dataclass(cls) else hints


@lru_cache(maxsize=CACHED_CLASSES)
def _annotations(cls: Any) -> dict[str, Any]:
    try:
        return get_type_hints(cls)
    except NameError as error:
        raise TypeError(
            f"the annotations of {cls.__name__} cannot be resolved ({error}): define its types at module level"
        ) from None


@lru_cache(maxsize=CACHED_CLASSES)
def _assigned_hints(cls: Any) -> dict[str, Any]:
    """The annotations of a dataclass's fields that its constructor does not take."""
    return {each.name: _annotations(cls)[each.name] for each in fields(cls) if not each.init}


@lru_cache(maxsize=CACHED_CLASSES)
def _json_hints(cls: Any) -> dict[str, Any]:
    """The annotations of a pydantic class that mention `Json`, by field name."""
    hints = {name: annotation_of(field) for name, field in getattr(cls, "__pydantic_fields__", {}).items()}
    return {name: hint for name, hint in hints.items() if mentions_json(hint)}


def _bound(hints: dict[str, Any], cls: Any, arguments: tuple[Any, ...]) -> dict[str, Any]:
    """The annotations of a class's fields, with the type arguments of the class and of its generic bases in place of their variables."""
    if not hasattr(cls, "__orig_bases__"):
        return hints
    variables = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
    own = get_annotations(cls)
    bound = {name: _substituted(hint, variables) for name, hint in hints.items() if name in own}
    for base in vars(cls).get("__orig_bases__", cls.__bases__):
        parent = get_origin(base) or base
        if hasattr(parent, "__dataclass_fields__"):
            inherited = {name: hints[name] for name in hints.keys() & _annotations(parent).keys()}
            bound = _bound(inherited, parent, get_args(_substituted(base, variables))) | bound
    return hints | bound


def _substituted(hint: Any, variables: dict[Any, Any]) -> Any:
    if isinstance(hint, TypeVar):
        return variables.get(hint, hint)
    parameters = getattr(hint, "__parameters__", ()) if variables and get_origin(hint) else ()
    if parameters and all(isinstance(each, TypeVar) for each in parameters):
        return hint[tuple(variables.get(each, each) for each in parameters)]
    return hint


def _build_from_fields(cls: Any, arguments: tuple[Any, ...], plain: Mapping[str, Any], path: str) -> Any:
    json_hints = _json_hints(cls)
    given = {
        name: (_prepared if name in json_hints else instance_of)(hint, plain[name], f"{path}.{name}")
        for name, hint in _bound(_field_hints(cls), cls, arguments).items()
        if name in plain
    }
    if _is_typed_dict(cls):
        if missing := cls.__required_keys__ - given.keys():
            raise ValueError(f"{path} does not match {cls.__name__}: it lacks {', '.join(sorted(missing))}")
        return _with_floats(plain) | given
    try:
        instance = cls(**for_validation(cls, given))
    except TypeError as error:
        raise ValueError(f"{path} does not match {cls.__name__}: {error}") from None
    for name, hint in _bound(_assigned_hints(cls), cls, arguments).items():
        if name in plain:
            # The class has a value of its own for a field that cannot be read back, or that is a property.
            with suppress(ValueError, AttributeError):
                object.__setattr__(instance, name, instance_of(hint, plain[name]))
    return instance


def _build_key(hint: Any, key: Any, path: str) -> Any:
    """JSON and Avro write a key that is a number as text."""
    is_number = isinstance(hint, type) and issubclass(hint, int | float) and isinstance(key, str)
    if isinstance(hint, type) and issubclass(hint, Enum) and isinstance(key, str) and key not in hint.__members__:
        is_number = not any(each.value == key for each in hint)
    with suppress(ValueError):
        key = json.loads(key) if is_number else key
    return instance_of(hint, key, f"a key of {path}")


def _item_hints(cls: Any, arguments: tuple[Any, ...], count: int) -> tuple[Any, ...]:
    fixed = cls is tuple and arguments and ... not in arguments
    return arguments if fixed else (arguments[:1] or (Any,)) * count


def _build_scalar(cls: type, plain: Any, path: str) -> Any:
    if isinstance(plain, cls) and (cls is not int or not isinstance(plain, bool)):
        return _with_floats(plain)
    is_number = type(plain) in (int, float, Decimal, JsonNumber)
    with suppress(ValueError, KeyError, TypeError, ArithmeticError, re.error):
        if issubclass(cls, Enum):
            return _enum_member(cls, plain)
        if isinstance(plain, str) and (parse := parser_of(cls)) is not None:
            return parse(plain)
        if cls is Decimal and is_number:
            return Decimal(getattr(plain, "text", None) or str(plain))
        if cls is float and is_number:
            return float(plain)
        if cls is UUID and isinstance(plain, bytes):
            return UUID(bytes=plain)
        if cls is timedelta and _is_duration(plain):
            return timedelta(seconds=plain["seconds"], microseconds=int(plain["nanos"] / 1000))
    raise ValueError(f"{path} is {plain!r:.60}, and should be of type {cls.__name__}")


def _is_duration(plain: Any) -> bool:
    """Whether the value is a decoded google.protobuf.Duration."""
    return isinstance(plain, dict) and plain.keys() == {"seconds", "nanos"}


def _enum_member(cls: type[Enum], plain: Any) -> Enum:
    """The member with this value or, as Avro and Protobuf name them, with this name."""
    try:
        return cls(plain)
    except ValueError:
        return cls[plain]


# pydantic. It validates by itself, but knows neither the names of branches and enum members nor exact numbers.


def _validated(from_python: Any, from_json: Any, prepared: Any) -> Any:
    """Validate a value. A strict model takes a UUID's text or a tuple's list only from JSON, so that is tried second."""
    try:
        return from_python(prepared)
    except ValueError:
        try:
            text = json.dumps(prepared, default=_json_scalar)
        except TypeError:  # it was not JSON, and its schema has checked the types
            return from_python(prepared, strict=False)
    return from_json(text)


def _json_scalar(value: Any) -> Any:
    if has_fields(value):
        raise TypeError("JSON would not tell its class")
    return json_default(value)


def _prepared_fields(cls: Any, plain: Any, path: str) -> Any:
    hints = _field_hints(cls)
    if getattr(cls, "__pydantic_root_model__", False):
        return _prepared(hints["root"], plain, path)
    if not isinstance(plain, dict):
        return _with_floats(plain)
    members = {
        key: _prepared(hints.get(key, Any), each, f"{path}.{key}") for key, each in plain.items() if key != BRANCH_KEY
    }
    return for_validation(cls, members)


def _prepared(hint: Any, plain: Any, path: str) -> Any:
    """A decoded value as pydantic needs it for a field of the type `hint`."""
    if plain.__class__ is hint and not isinstance(plain, dict | list):
        return plain
    if (content := content_hint(hint, plain)) is not None:
        return plain if is_json_text(plain, _alternatives(content)) else json_text(_prepared(content, plain, path))
    if plain is None:
        return None
    hints = _alternatives(hint)
    if isinstance(plain, JsonNumber):
        return Decimal(plain.text) if Decimal in hints and float not in hints else float(plain)
    if isinstance(plain, dict):
        return _prepared_dict(hints, plain, path)
    if isinstance(plain, list):
        lists = [each for each in hints if get_args(each) and get_origin(each) not in (Literal, dict)]
        rows = [_item_hints(get_origin(each), get_args(each), len(plain)) for each in lists]
        rows += [_member_hints(each) for each in hints if isinstance(each, type) and hasattr(each, "_fields")]
        rows = [row for row in rows if len(row) == len(plain)] or [(Any,) * len(plain)]
        return [
            _prepared(Union[tuple(row[at] for row in rows)], each, f"{path}[{at}]")  # noqa: UP007
            for at, each in enumerate(plain)
        ]
    if isinstance(plain, str) and str not in hints:
        for each in hints:
            if isinstance(each, type) and issubclass(each, Enum):
                with suppress(KeyError):
                    return _enum_member(each, plain)
    return plain


def _member_hints(cls: Any) -> tuple[Any, ...]:
    """The annotations of a named tuple's members. Empty if only pydantic can resolve them."""
    try:
        return tuple(_annotations(cls).get(name, Any) for name in cls._fields)
    except TypeError:
        return ()


def _prepared_dict(hints: list[Any], plain: dict[Any, Any], path: str) -> Any:
    if timedelta in hints and _is_duration(plain):
        return _build_scalar(timedelta, plain, path)
    classes = [each for each in hints if isinstance(each, type) and _has_named_fields(each)]
    if classes and BRANCH_KEY in plain:
        return _build_union(classes, plain, path)
    if len(classes) > 1:
        classes.sort(key=lambda each: (_contradicts_literal(each, plain), _misfit(each, plain)))
    if classes:
        return _prepared_fields(classes[0], plain, path)
    values = next((get_args(each)[1] for each in hints if len(get_args(each)) == 2), Any)
    return {key: _prepared(values, each, f"{path}[{key!r}]") for key, each in plain.items()}


def _contradicts_literal(cls: type, plain: Mapping[str, Any]) -> bool:
    """Whether a `Literal` field of the class excludes the record, so that pydantic will choose another class of the union."""
    try:
        for name, hint in _field_hints(cls).items():
            if name in plain and get_origin(hint) is Literal:
                instance_of(hint, plain[name])
    except ValueError:
        return True
    return False


def _has_named_fields(cls: type) -> bool:
    """Whether the class is a model, a dataclass or a typed dict whose annotations can be resolved without pydantic."""
    try:
        return bool(_field_hints(cls)) or hasattr(cls, "model_fields") or is_dataclass(cls)
    except TypeError:
        return False
