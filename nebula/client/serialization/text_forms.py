"""The text forms of dates, durations, decimals, addresses and the like, for formats that lack these types."""

import re
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from pathlib import PurePath
from typing import Any
from uuid import UUID

PRINTED = Decimal, UUID, PurePath, IPv4Address, IPv6Address, IPv4Interface, IPv6Interface, IPv4Network, IPv6Network
"""The types whose text form is their `str`, which their constructor parses."""
DURATION = r"(-?)P(?=.)(?:(\d+)Y)?(?:(\d+)D)?(?:T(?=.)(?:(\d+)H)?(?:(\d+)M)?(?:(\d+)(?:\.(\d{1,6}))?S)?)?"
"""ISO 8601 as pydantic writes it, with years of 365 days."""


def as_text(value: Any) -> str | None:
    """The text form of a value that is not a string. None if it has none."""
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, timedelta):
        return _duration_text(value)
    if isinstance(value, re.Pattern) and isinstance(value.pattern, str):
        return value.pattern
    return str(value) if isinstance(value, PRINTED) or _is_pydantic_text(value) else None


def _is_pydantic_text(value: Any) -> bool:
    """Whether the value has one of pydantic's own types that it reads from text, such as a URL.
    A secret would be masked."""
    return (
        any(each.__module__.startswith("pydantic") for each in type(value).__mro__)
        and not isinstance(value, str | int | float | bytes)
        and not any(hasattr(value, name) for name in ("get_secret_value", "model_dump", "parse_obj"))
    )


@lru_cache
def parser_of(cls: type) -> Callable[[str], Any] | None:
    """The function that makes an instance of `cls` from its text form. None if it has none."""
    if cls in (datetime, date, time):
        return cls.fromisoformat  # type: ignore[attr-defined, no-any-return]
    if cls is timedelta:
        return _duration
    if cls is re.Pattern:
        return re.compile
    return cls if issubclass(cls, PRINTED) else None


def enum_member(cls: type[Enum], plain: Any) -> Enum:
    """The member with this value or, as Avro and Protobuf name them, with this name.

    :raises KeyError: there is none.
    """
    try:
        return cls(plain)
    except ValueError:
        return cls[plain]


def protobuf_duration(plain: Any) -> timedelta | None:
    """The span of a decoded google.protobuf.Duration. None for any other value."""
    if isinstance(plain, dict) and plain.keys() == {"seconds", "nanos"}:
        with suppress(TypeError, OverflowError):
            return timedelta(seconds=plain["seconds"], microseconds=int(plain["nanos"] / 1000))
    return None


def _duration_text(span: timedelta) -> str:
    sign = "-" if span.days < 0 else ""
    span = abs(span)
    fraction = f".{span.microseconds:06}".rstrip("0") if span.microseconds else ""
    return f"{sign}P{f'{span.days}D' if span.days else ''}T{span.seconds}{fraction}S"


def _duration(text: str) -> timedelta:
    found = re.fullmatch(DURATION, text)
    if found is None:
        raise ValueError(text)
    sign, *numbers, fraction = found.groups()
    years, days, hours, minutes, seconds = (int(each or 0) for each in numbers)
    microseconds = int((fraction or "").ljust(6, "0"))
    span = timedelta(365 * years + days, seconds, microseconds, minutes=minutes, hours=hours)
    return -span if sign else span
