"""Refuses a value whose dump lacks a part of it, which pydantic and `json` leave out without an error.

pydantic masks secrets, writes an instance of a subclass with the fields of the declared class, and writes an untyped
NaN as null. Both write the keys 1 and "1" as the same name. A serializer of the program's own may do as it likes.
"""

import json
import math
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import fields, is_dataclass
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin
from uuid import UUID

from nebula.client.serialization.pydantic_models import CACHED_CLASSES, is_root_model
from nebula.client.serialization.text_forms import as_text

MASK = "**********"
NUMBERS = frozenset((int, float, bool))
ARRAYS = list, tuple
PLAIN_TYPES = *NUMBERS, str, NoneType, Decimal, UUID, date, datetime
_find_converted_key = re.compile(r'"(?:[-0-9][-+.e0-9]*+|true|false|null)":').search
"""Finds a name in compact JSON that may have been a number, a bool or None."""


def check_names(text: str) -> None:
    """:raises ValueError: an object of this compact JSON has a name twice."""
    if _find_converted_key(text):
        _decode_names(text)


def check_keys(keys: Iterable[Any], path: str = "a dict") -> None:
    """:raises ValueError: two keys have the same name in JSON."""
    names = Counter(name if isinstance(name := json_key(each), str) else json.dumps(name, default=str) for each in keys)
    for name, count in names.items():
        if count > 1:
            raise ValueError(f"{path} has {count} keys that would become the name {name!r:.60}; use keys of one type")


def json_key(key: Any) -> Any:
    """A dict's key as `json` takes it."""
    return key.value if isinstance(key, Enum) else as_text(key) or key


def _check_pairs(pairs: list[tuple[str, Any]]) -> None:
    if len(dict(pairs)) < len(pairs):
        check_keys(name for name, _value in pairs)


_decode_names = json.JSONDecoder(object_pairs_hook=_check_pairs, parse_float=len, parse_int=len).decode


def check_dump(value: Any, dumped: Any, path: str = "value") -> None:
    """:raises ValueError: pydantic's dump of a value lacks a part of it."""
    if check := _check_for(value.__class__):
        check(value, dumped, path)


@lru_cache(maxsize=CACHED_CLASSES)
def _check_for(cls: type) -> Callable[[Any, Any, str], None] | None:
    """None for a class whose instances are always dumped whole."""
    if (layout := layout_of(cls)) is not None:
        return layout.check
    if cls is not float and cls in PLAIN_TYPES:
        return None
    return _check_collection if issubclass(cls, Collection) else _check_scalar


def _check_collection(value: Any, dumped: Any, path: str) -> None:
    if isinstance(dumped, ARRAYS):
        for at, (item, each) in enumerate(zip(value, dumped)):  # noqa: B905  # a keyword takes longer than the loop
            if type(each) not in NUMBERS and (check := _check_for(item.__class__)):
                check(item, each, f"{path}[{at}]")
    elif isinstance(dumped, dict) and isinstance(value, Mapping):
        _check_entries(value, dumped, path)
    else:
        _check_scalar(value, dumped, path)


def _check_scalar(value: Any, dumped: Any, path: str) -> None:
    if dumped is None and isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"{path} is {value}, which JSON does not have; use None")
    elif hasattr(value, "get_secret_value") and dumped in (MASK, str(value)) and dumped != value.get_secret_value():
        raise ValueError(
            f"{path} is a secret, which pydantic writes as asterisks; "
            "give the field a serializer that returns get_secret_value(), or exclude it"
        )


def _check_entries(value: Mapping[Any, Any], dumped: dict[Any, Any], path: str) -> None:
    if len(dumped) != len(value):
        return check_keys(value, path)
    for (key, item), (name, each) in zip(value.items(), dumped.items(), strict=True):
        if key.__class__ is not str:
            check_dump(key, name, f"a key of {path}")
        if item is not each:
            check_dump(item, each, f"{path}[{key!r}]")


class Layout:
    """The fields that a dataclass or model writes."""

    def __init__(self, cls: Any, written: dict[str, Any]) -> None:
        self.is_root = is_root_model(cls)
        """Whether the class is a `RootModel`, which is stored as its root value."""
        self.attributes = {name: name for name in written} | {
            getattr(each, "serialization_alias", None) or getattr(each, "alias", None) or name: name
            for name, each in written.items()
        }
        """The attribute behind each name under which a field may be written."""
        self._has_extras = getattr(cls, "model_config", {}).get("extra") == "allow"
        self._to_check = [(key, name) for key, name in self.attributes.items() if not _is_plain(written[name])]
        always = {name for name, each in written.items() if not getattr(each, "exclude_if", None)}
        self._bases = [
            (base.__name__, known.keys(), added)
            for base in cls.__mro__[1:]
            if (known := _written_fields(base)) is not None and (added := sorted(always - known.keys()))
        ]
        """The name and the fields of each base class, and the fields that this class adds."""
        self._count, self._is_dataclass = len(written), is_dataclass(cls)
        self._is_flat = not (self._to_check or self._is_dataclass or self._has_extras)

    def check(self, value: Any, dumped: Any, path: str) -> None:
        if self.is_root:
            check_dump(value.root, dumped, path)
        elif isinstance(dumped, dict):
            if len(dumped) < self._count:
                self._check_class(value, {self.attributes.get(key) for key in dumped}, path)
            elif self._is_flat:
                return
            is_by_position = self._is_dataclass and len(dumped) == self._count  # only pydantic knows its aliases
            for key, name in zip(dumped, self.attributes, strict=True) if is_by_position else self._to_check:
                if key in dumped:
                    item: Any = getattr(value, name, None)
                    if check := _check_for(item.__class__):
                        check(item, dumped[key], f"{path}.{key}")
            if self._has_extras:
                for key, item in value.model_extra.items():
                    check_dump(item, dumped.get(key, ()), f"{path}.{key}")

    def _check_class(self, value: Any, written: set[str | None], path: str) -> None:
        for base, known, added in self._bases:
            if written == known and (lost := [name for name in added if getattr(value, name, None) is not None]):
                raise ValueError(
                    f"{path} is a {type(value).__name__}, and would be written as a {base}, without its field "
                    f"{lost[0]!r}; name the subclasses in a union"
                )


@lru_cache(maxsize=CACHED_CLASSES)
def layout_of(cls: Any) -> Layout | None:
    """None for a class that is neither a dataclass nor a model."""
    written = _written_fields(cls)
    return None if written is None else Layout(cls, written)


def _written_fields(cls: Any) -> dict[str, Any] | None:
    if hasattr(cls, "model_fields"):
        known = cls.model_fields | cls.model_computed_fields
    elif is_dataclass(cls):
        known = {each.name: each for each in fields(cls)}
    else:
        return None
    return {name: each for name, each in known.items() if not getattr(each, "exclude", False)}


def _is_plain(field: Any) -> bool:
    """Whether a field's annotation allows only values that pydantic writes whole."""

    def is_plain(hint: Any) -> bool:
        if get_origin(hint) in (list, set, Union, UnionType):
            return bool(get_args(hint)) and all(map(is_plain, get_args(hint)))
        return hint in PLAIN_TYPES

    return is_plain(getattr(field, "annotation", Any))
