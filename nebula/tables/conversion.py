"""Converts decoded values to what Arrow stores in a column of a given type, and refuses any that would change.

Arrow's own conversion truncates 1.5 to 1 and drops the digits of a time that the column cannot represent. A stated type
also parses text, because every cell of a CSV file is published as text.
"""

import math
import re
import struct
from collections.abc import Callable, Container
from datetime import UTC, date, datetime, timedelta
from decimal import Context, Decimal, Inexact, InvalidOperation
from functools import partial
from typing import Any

import pyarrow as pa

from nebula.records.json_text import JsonNumber, fits_double
from nebula.tables.writing import DAYS_IN_400_YEARS, NANOSECONDS, json_text, plain

Converter = Callable[[Any], Any]
MAX_COLUMNS = 1000
MAX_EXACT_INT = 1 << 53
"""A double holds every integer up to this one."""
NUMBER = re.compile(r"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")
NOT_FINITE = re.compile(r"[+-]?(?:nan|inf|infinity)", re.IGNORECASE)
MILLISECONDS = re.compile(r"-?[0-9]{9,}(?:\.[0-9]+)?")
"""A time as text. Shorter numbers are more likely a year, 20261125, or the day number of a spreadsheet."""
FRACTION = re.compile(r"(?:(?<=:[0-9]{2}:[0-9]{2})|(?<=[T ][0-9]{6}))[.,]([0-9]+)")
"""The fraction of the seconds, of which Python would keep only six digits."""
EPOCH = datetime.fromtimestamp(0, UTC)
EXACTLY = Context(prec=100, traps=[Inexact, InvalidOperation])


class Mismatch(ValueError):
    """A field does not fit its column. The message names the field."""


class TimeCount(int):
    """A time that a schema's decoder returns as a number, because a datetime cannot hold it.
    The column may have another unit."""

    unit_ns: int


def as_cell_text(value: Any) -> str:
    """A value in a text column: text as it is, and anything else as JSON."""
    if isinstance(value, JsonNumber):
        return value.text
    value = value if isinstance(value, dict | list | tuple) else plain(value)
    return value if isinstance(value, str) else json_text(value)


def row_converter(fields: pa.Schema, stated: Container[str], ignore_unknown: bool) -> Converter:
    """A function that converts the fields of one record, or raises ValueError.

    :param stated: the fields whose types the user has stated. Unknown names inside them are ignored.
    """
    converters = {each.name: _checking_converter(each.type, each.name, each.name in stated) for each in fields}
    return partial(_convert_object, converters, "", ignore_unknown)


def _convert_object(converters: dict[str, Converter], prefix: str, ignore_unknown: bool, value: Any) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise TypeError
    if not ignore_unknown and not value.keys() <= converters.keys():
        if len(value.keys() | converters.keys()) > MAX_COLUMNS:
            raise Mismatch(
                f"with its fields the table would have more than {MAX_COLUMNS} columns; "
                "specify the columns that you need"
            )
        new = next(name for name in value if name not in converters)
        raise Mismatch(f"it has a field {f'{prefix}{new}'!r}, unlike the records that were sampled")
    return {name: converters[name](each) for name, each in value.items() if name in converters}


def _checking_converter(kind: pa.DataType, path: str, stated: bool) -> Converter:
    convert = _converter(kind, path, stated)
    parses_text = stated and (pa.types.is_primitive(kind) or pa.types.is_decimal(kind))

    def checked(value: Any) -> Any:
        if isinstance(value, str):
            if parses_text:
                value = value.strip() or None
            elif not stated and (is_number(kind) or kind == pa.bool_()):
                raise _mismatch(path, value, kind)
        try:
            return None if value is None else convert(value)
        except Mismatch:
            raise
        except ValueError, TypeError, ArithmeticError:
            raise _mismatch(path, value, kind) from None

    return checked


def is_number(kind: pa.DataType) -> bool:
    return bool(pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_decimal(kind))


def _mismatch(path: str, value: Any, kind: pa.DataType) -> Mismatch:
    return Mismatch(f"its field {path!r} is {as_cell_text(value)[:40]!r}, but the column has the type {kind}")


def _converter(kind: pa.DataType, path: str, stated: bool) -> Converter:
    """A converter for values other than None."""
    if pa.types.is_struct(kind):
        converters = {each.name: _checking_converter(each.type, f"{path}.{each.name}", stated) for each in kind}
        return partial(_convert_object, converters, f"{path}.", stated)
    if pa.types.is_map(kind):
        item = _checking_converter(kind.item_type, path, stated)
        return lambda value: [(name, item(each)) for name, each in _require_type(dict, value).items()]
    if pa.types.is_list(kind) or pa.types.is_large_list(kind):
        item = _checking_converter(kind.value_type, path, stated)
        return lambda value: [item(each) for each in _require_type(list | tuple, value)]
    if pa.types.is_string(kind) or pa.types.is_large_string(kind):
        return as_cell_text
    if pa.types.is_integer(kind):
        return _integer
    if pa.types.is_floating(kind):
        return partial(_round_to_float, {16: "<e", 32: "<f", 64: "<d"}[kind.bit_width]) if stated else _double
    if pa.types.is_boolean(kind):
        return _boolean
    if pa.types.is_decimal(kind):
        return partial(_decimal, kind.precision, kind.scale)
    if pa.types.is_timestamp(kind):
        return partial(_timestamp, NANOSECONDS[kind.unit], stated)
    if pa.types.is_date(kind):
        return lambda value: date.fromisoformat(value) if isinstance(value, str) else _require_type(int | date, value)
    return _unchanged


def _require_type(kind: Any, value: Any) -> Any:
    if not isinstance(value, kind) or isinstance(value, bool):
        raise TypeError
    return value


def _unchanged(value: Any) -> Any:
    if isinstance(value, float | bool):
        raise TypeError
    return value


def exact_decimal(value: Any) -> Decimal:
    """A number, or the text of one, with all its digits."""
    if isinstance(value, str) and not NUMBER.fullmatch(value):
        raise ValueError
    return Decimal(
        value.text if isinstance(value, JsonNumber) else str(_require_type(str | int | float | Decimal, value))
    )


def _integer(value: Any) -> int:
    return value if type(value) is int else int(_decimal(20, 0, value))


def _decimal(precision: int, scale: int, value: Any) -> Decimal:
    number = exact_decimal(value).quantize(Decimal(f"1e{-scale}"), context=EXACTLY)
    if not number.is_finite() or len(number.as_tuple().digits) > precision:
        raise ValueError
    return number


def _double(value: Any) -> float:
    """A value in a float column that the user has not asked for, so it must not be rounded."""
    if isinstance(value, JsonNumber) and not fits_double(value.text):
        raise ValueError
    if type(value) is int and abs(value) > MAX_EXACT_INT:
        raise ValueError
    return float(_require_type(int | float | Decimal, value))


def _round_to_float(layout: str, value: Any) -> float:
    """A value in a column that is stated as float. It is rounded, but never to infinity."""
    if (type(value) is float and not math.isfinite(value)) or (isinstance(value, str) and NOT_FINITE.fullmatch(value)):
        return float(value)
    number = float(value if isinstance(value, float) else exact_decimal(value))
    if math.isinf(number):
        raise ValueError
    struct.pack(layout, number)  # raises OverflowError if the type is too narrow
    return number


def _boolean(value: Any) -> bool:
    if isinstance(value, str) and value.lower() in ("true", "false"):
        return value.lower() == "true"
    if type(value) is not bool:
        raise TypeError
    return value


def _timestamp(unit_ns: int, stated: bool, value: Any) -> int:
    """A time as a count of the column's units.

    In a stated column a plain number means milliseconds,
    unless it is a time between the years 2001 and 2286 in the column's own unit.
    """
    if type(value) is int and (not stated or 10**18 <= value * unit_ns < 10**19):
        return value
    count, rest = divmod(nanoseconds(value), unit_ns)
    if rest:
        raise ValueError
    return count


def nanoseconds(value: Any) -> int:
    """Nanoseconds since 1970 from a datetime, ISO 8601 text or a number of milliseconds.
    A time without a zone is in UTC.

    :raises ValueError, TypeError, ArithmeticError: the value is not a time.
    """
    if isinstance(value, TimeCount):
        return value * value.unit_ns
    fraction = 0
    if isinstance(value, str) and not MILLISECONDS.fullmatch(value):
        if digits := FRACTION.search(value):
            fraction = int(_decimal(9, 9, f"0.{digits[1]}").scaleb(9))
            value = value[: digits.start()] + value[digits.end() :]
        # ISO 8601 has a year 0, and Python does not. The calendar repeats every 400 years.
        if value.startswith("0000-"):
            fraction -= DAYS_IN_400_YEARS * 86_400 * 10**9
            value = "0400" + value[4:]
        value = datetime.fromisoformat(value)
    if not isinstance(value, datetime):
        return value * 10**6 if type(value) is int else int(_decimal(30, 6, value).scaleb(6, EXACTLY))
    since_epoch = value.replace(tzinfo=value.tzinfo or UTC) - EPOCH
    return int(since_epoch // timedelta(microseconds=1) * 1000 + getattr(value, "nanosecond", 0) + fraction)
