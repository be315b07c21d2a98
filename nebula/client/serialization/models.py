"""Converts a program's dataclasses and pydantic models to the plain values of JSON, Avro and Protobuf.
`instances` does the reverse.

A pydantic model is dumped by pydantic, and is recognized by its methods.
"""

import json
from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from enum import Enum
from functools import lru_cache, partial
from typing import Any

from nebula.client.serialization.dump_checks import (
    ARRAYS,
    check_dump,
    check_keys,
    check_names,
    json_key,
    layout_of,
)
from nebula.client.serialization.pydantic_models import CACHED_CLASSES, Slot, is_pydantic_dataclass, reader_of
from nebula.client.serialization.text_forms import as_text

NESTED = frozenset((dict, *ARRAYS))


class ModelFields(dict[str, Any]):
    """The fields of an instance within a pydantic model. Its class decides the branch of a union."""

    cls: type


def has_fields(value: Any) -> bool:
    """Whether `value` is an instance of a dataclass or of a pydantic model."""
    return not isinstance(value, type) and (hasattr(value, "model_dump") or is_dataclass(value))


def fields_of(value: Any) -> Mapping[Any, Any] | None:
    """The fields of a mapping, dataclass or pydantic model (under their aliases). None for any other value.

    :raises ValueError: the value's class would read them back as another value.
    """
    if (cls := value.__class__) is dict:
        return value  # type: ignore[no-any-return]
    if (names := _dataclass_names(cls)) is not None:
        return _check_round_trip(cls, {name: getattr(value, name) for name in names}, False)  # type: ignore[no-any-return]
    if isinstance(value, Mapping):
        return value
    if not hasattr(value, "model_dump") or isinstance(value, type):
        return None
    check_dump(value, dumped := value.model_dump(by_alias=True))
    return _with_classes(value, _check_round_trip(cls, dumped, by_alias=True))  # type: ignore[no-any-return]


@lru_cache(maxsize=CACHED_CLASSES)
def _dataclass_names(cls: Any) -> list[str] | None:
    is_plain = not issubclass(cls, Mapping) and not hasattr(cls, "model_dump") and is_dataclass(cls)
    return [each.name for each in fields(cls)] if is_plain else None


def _check_round_trip(cls: type, dumped: Any, by_alias: bool) -> Any:
    """Return the dump of an instance of `cls`. :raises ValueError: the class would read it back as another value."""
    if (root := _ambiguous_root(cls)) is not None:
        root.check_written(dumped, by_alias)
    return dumped


@lru_cache(maxsize=CACHED_CLASSES)
def _ambiguous_root(cls: type) -> Slot | None:
    """The description of a pydantic class that can misread its own output. None for all other classes."""
    if not hasattr(cls, "model_validate") and not is_pydantic_dataclass(cls):
        return None
    schema = reader_of(cls).schema
    return schema.root if schema.can_misread else None


def _with_classes(value: Any, dumped: Any) -> Any:
    """Return pydantic's dump of `value`, with `ModelFields` in place of each dict that stands for an instance."""
    if (
        dumped.__class__ is not dict
        and isinstance(value, ARRAYS)
        and isinstance(dumped, ARRAYS)
        and len(dumped) == len(value)
    ):
        return list(map(_with_classes, value, dumped, strict=True))
    layout = layout_of(value.__class__)
    if layout is not None and layout.is_root:
        return _with_classes(value.root, dumped)
    if isinstance(dumped, dict) and layout is not None:
        model_fields = ModelFields(dumped)
        model_fields.cls = value.__class__
        for key, each in dumped.items():
            if each.__class__ in NESTED:
                model_fields[key] = _with_classes(getattr(value, layout.attributes.get(key) or str(key), None), each)
        return model_fields
    if isinstance(dumped, dict) and isinstance(value, Mapping):
        return {key: _with_classes(value.get(key), each) for key, each in dumped.items()}
    return dumped


def json_bytes(value: Any, by_alias: bool = False) -> bytes:
    """A value as compact JSON.

    :raises TypeError, ValueError: it has no form in JSON.
    :param by_alias: see `json_default`.
    """
    is_model = _is_dumped_by_pydantic(value.__class__)
    try:
        text = ENCODERS[by_alias].encode(json_default(value, by_alias) if is_model else value)
    except TypeError:  # `default` is not called for keys
        encoder = _encoder(default=lambda each: _with_text_keys(json_default(each, by_alias)))
        text = encoder.encode(_with_text_keys(value))
    if not is_model:  # a model's dump has only text as names, and `check_dump` has compared them
        check_names(text)
    return text.encode()


@lru_cache(maxsize=CACHED_CLASSES)
def _is_dumped_by_pydantic(cls: type) -> bool:
    return hasattr(cls, "model_fields_set") and not issubclass(cls, (dict, list))


def _with_text_keys(value: Any) -> Any:
    if isinstance(value, dict):
        converted = {json_key(key): _with_text_keys(each) for key, each in value.items()}
        if len(converted) < len(value):
            check_keys(value)
        return converted
    return [_with_text_keys(each) for each in value] if isinstance(value, list | tuple) else value


def json_default(value: Any, by_alias: bool = False) -> Any:
    """The `default` of `json.dumps`. :raises TypeError: the value has no form in JSON.

    :param by_alias: write a model's aliases even if it can also be read by its field names.
    """
    if hasattr(value, "model_dump") and not isinstance(value, type):
        cls = value.__class__
        aliased = by_alias or _requires_aliases(cls)
        dumped = value.model_dump(mode="json", by_alias=True) if aliased else value.model_dump(mode="json")
        check_dump(value, dumped)
        if (root := _ambiguous_root(cls)) is not None:
            root.check_written(dumped, aliased or value.model_config.get("serialize_by_alias", False))
        return dumped
    if (members := fields_of(value)) is not None:
        return members if members.__class__ is dict else dict(members)
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, set | frozenset):
        return sorted(value, key=repr)  # equal sets give equal bytes
    if (text := as_text(value)) is not None:
        return text
    if hasattr(value, "dtype") and getattr(value, "shape", None) == ():  # a scalar of numpy, as in a DataFrame
        number = value.item()
        if isinstance(number, bool | int | float):
            return number
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")


_encoder = partial(json.JSONEncoder, ensure_ascii=False, allow_nan=False, check_circular=False, separators=(",", ":"))
"""A circular value raises RecursionError."""
ENCODERS = {False: _encoder(default=json_default), True: _encoder(default=partial(json_default, by_alias=True))}


@lru_cache(maxsize=CACHED_CLASSES)
def _requires_aliases(cls: type) -> bool:
    """Whether a model, or one within it, cannot be validated from its field names."""
    return any(
        field.validation_alias not in (None, name)
        and not (model.model_config.get("populate_by_name") or model.model_config.get("validate_by_name"))
        for model in _models_in(cls)
        for name, field in model.model_fields.items()
    )


def computed_names(cls: type) -> set[str]:
    """The names under which a model, and the models within it, write their computed fields."""
    return {field.alias or name for model in _models_in(cls) for name, field in model.model_computed_fields.items()}


def _models_in(cls: type) -> list[Any]:
    return reader_of(cls).schema.models if hasattr(cls, "model_fields") else []
