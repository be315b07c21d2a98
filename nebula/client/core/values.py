"""Converts callers' arguments to the plain numbers, strings and times that the core uses.

Any unambiguous value is accepted, whatever library it comes from: numpy integers, 3.0 for a count, a datetime for a
time. Anything else raises an error that names the argument, the value and the expected type.
"""

import operator
from collections.abc import Collection, Iterable, Mapping
from datetime import UTC, datetime, timedelta
from numbers import Real
from reprlib import Repr
from typing import Any

from nebula.client.core.records.building import EPOCH
from nebula.errors.client import InvalidArgument
from nebula.model import TopicPartition
from nebula.records.record import RECENT_SECONDS as RECENT_SECONDS

MILLISECOND = timedelta(milliseconds=1)
LAST_TIME = 1 << 62
"""Milliseconds since 1970; batches can hold no later time."""
LONG = 1 << 63
INT = 1 << 31
SECONDS_ALIKE = 1e8, 1e11
"""The range of fractional times that are probably seconds from `time.time()`.

As milliseconds they would be in the years 1970 to 1973.
"""
IN_SECONDS = "this looks like seconds, as returned by time.time(): multiply it by 1000"
MAX_TIMEOUT_S = 315_360_000.0
"""Ten years, for timeouts without an end."""
MAX_STRING_BYTES = 32_767
"""The maximum length in bytes of a string in Kafka's protocol."""
_repr = Repr()
_repr.maxstring = _repr.maxother = 60


def invalid_argument(name: str, value: Any, wanted: str) -> InvalidArgument:
    """The error for an invalid argument. `wanted` describes the valid values."""
    return InvalidArgument(f"{name} is {_repr.repr(value)}, of type {type(value).__name__}; it should be {wanted}")


def check_integer(name: str, value: Any, low: int = -INT, high: int = INT - 1, wanted: str = "an integer") -> int:
    """Convert a value to an integer between `low` and `high`.

    Strings and booleans are not accepted.
    :raises InvalidArgument: the value is not such an integer.
    """
    if value.__class__ is not int:
        value = _whole(name, value, wanted)
    if not low <= value <= high:
        raise invalid_argument(name, value, f"{wanted} from {low} to {high}")
    return value


def _whole(name: str, value: Any, wanted: str) -> int:
    if not isinstance(value, bool):
        try:
            return operator.index(value)
        except TypeError:
            pass
        try:
            if _is_real(value) and value == int(value):
                return int(value)
        except ValueError, OverflowError:  # NaN or infinity
            pass
    raise invalid_argument(name, value, wanted)


def _is_real(value: Any) -> bool:
    """Whether `value` is a real number, including numpy's. Booleans do not count."""
    return isinstance(value, Real) and not isinstance(value, bool)


def check_seconds(name: str, value: Any) -> float:
    """Convert a number or a timedelta to seconds. A negative span counts as 0."""
    if value.__class__ is not float:
        if isinstance(value, timedelta):
            value = value.total_seconds()
        elif not _is_real(value):
            raise invalid_argument(name, value, "a number of seconds")
        value = float(value)
    if value != value:  # NaN
        raise invalid_argument(name, value, "a number of seconds")
    return min(max(value, 0.0), MAX_TIMEOUT_S)


def check_text(name: str, value: Any, wanted: str = "a str") -> str:
    """Validate a string that is to be sent.
    An instance of a subclass of str, such as an Enum member, becomes a plain str."""
    if not isinstance(value, str):
        raise invalid_argument(name, value, wanted)
    try:
        if len(value.encode()) > MAX_STRING_BYTES:
            raise invalid_argument(name, value, f"{wanted} of at most {MAX_STRING_BYTES} bytes")
    except UnicodeEncodeError as error:
        raise invalid_argument(name, value, f"{wanted} that can be encoded as UTF-8") from error
    return value if value.__class__ is str else "".join((value,))


def one_of(name: str, value: Any, words: Collection[str]) -> str:
    """Validate a choice among `words`."""
    if not isinstance(value, str) or value not in words:
        raise invalid_argument(name, value, f"one of {', '.join(words)}")
    return value


def check_flag(name: str, value: Any) -> bool:
    """Convert a boolean, including numpy's, or 0 or 1 to a bool."""
    if value is True or value is False:
        return value
    if type(value).__name__ in ("bool", "bool_") or (value.__class__ is int and value in (0, 1)):
        return bool(value)
    raise invalid_argument(name, value, "True or False")


class KeptTime(int):
    """The timestamp of an existing record, in milliseconds.

    A copy of the record keeps it, even if it looks like seconds or is negative, like Kafka's -1 for no timestamp.
    """


def time_ms(name: str, value: Any) -> int:
    """Convert a number of milliseconds or a datetime to milliseconds since 1970. A naive datetime is in local time.

    :raises InvalidArgument: the value is not a time, or looks like seconds.
    """
    wanted, kept = "milliseconds since 1970, or a datetime", isinstance(value, KeptTime)
    if isinstance(value, datetime):
        return of_datetime(name, value)
    if value.__class__ is not int and _is_real(value):
        if SECONDS_ALIKE[0] < value < SECONDS_ALIKE[1] and value != int(value):
            raise invalid_argument(name, value, f"{wanted}; {IN_SECONDS}")
        try:
            value = int(value)
        except ValueError, OverflowError:
            raise invalid_argument(name, value, wanted) from None
    number = check_integer(name, value, 1 - LAST_TIME if kept else 0, LAST_TIME - 1, wanted)
    if number in RECENT_SECONDS and not kept:
        raise invalid_argument(name, value, f"{wanted}; {IN_SECONDS}")
    return number


def of_datetime(name: str, value: datetime) -> int:
    """A datetime in milliseconds since 1970."""
    try:
        # A plain datetime, because pandas' own counts as UTC if it has no time zone.
        plain = datetime(
            value.year,
            value.month,
            value.day,
            value.hour,
            value.minute,
            value.second,
            value.microsecond,
            value.tzinfo,
            fold=value.fold,
        )
        if plain.utcoffset() is None:  # `astimezone` puts a time in the hour that daylight saving skips an hour early
            return round(plain.replace(microsecond=0).timestamp()) * 1000 + plain.microsecond // 1000
        return (plain.astimezone(UTC) - EPOCH) // MILLISECOND
    except TypeError, ValueError, OverflowError:
        raise invalid_argument(name, value, "a time within the supported range") from None


def setting_text(value: Any) -> str:
    """The value of a config as brokers read it: true, 86400000, compact,delete."""
    if type(value).__name__ in ("bool", "bool_"):
        return str(bool(value)).lower()
    if isinstance(value, timedelta):
        return str(value // MILLISECOND)
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    if isinstance(value, Iterable) and not isinstance(value, str | bytes | Mapping):
        return ",".join(map(setting_text, value))
    return str(value)


def whole_numbers(name: str, value: Any) -> list[int]:
    """Convert an integer or an iterable of integers to a list."""
    if isinstance(value, Iterable) and not isinstance(value, str | bytes | Mapping):
        return [check_integer(name, each) for each in value]
    return [check_integer(name, value, wanted="an integer, or a list of integers")]


def check_texts(name: str, value: Any) -> list[str]:
    """Convert a string or a non-empty iterable of strings to a list."""
    if isinstance(value, Iterable) and not isinstance(value, str | bytes | Mapping):
        found = [check_text(name, each) for each in value]
        if found:
            return found
    return [check_text(name, value, "a str, or a list of str")]


def partition_name(name: str, value: Any) -> TopicPartition:
    """Convert a pair (topic, number) to a `TopicPartition`."""
    if isinstance(value, str | bytes | Mapping) or not isinstance(value, Iterable):
        raise invalid_argument(name, value, "a topic and a partition number, as in ('orders', 0)")
    parts = tuple(value)
    if len(parts) != 2:
        raise invalid_argument(name, value, "a topic and a partition number, as in ('orders', 0)")
    return TopicPartition(check_text(name, parts[0]), check_integer(name, parts[1]))


def partition_names(name: str, value: Any) -> list[TopicPartition]:
    """Convert an iterable of pairs (topic, number) to a list of `TopicPartition`."""
    if not isinstance(value, Iterable) or isinstance(value, str | bytes | Mapping):
        raise invalid_argument(name, value, "a list of partitions, as in [('orders', 0)]")
    return [partition_name(name, each) for each in value]


def check_mapping(name: str, value: Any) -> dict[str, Any]:
    """Check a mapping with string keys."""
    if not isinstance(value, Mapping):
        raise invalid_argument(name, value, "a mapping, as in {'retention.ms': timedelta(days=3)}")
    return {check_text(name, key): each for key, each in value.items()}


def check_offsets(name: str, value: Any) -> dict[TopicPartition, int | tuple[int, str]]:
    """Validate a mapping from partitions to offsets, or to pairs (offset, metadata)."""
    if not isinstance(value, Mapping):
        raise invalid_argument(name, value, "a mapping, as in {('orders', 0): 1500}")
    return {partition_name(name, tp): _check_offset(name, each) for tp, each in value.items()}


def _check_offset(name: str, value: Any) -> int | tuple[int, str]:
    if isinstance(value, tuple) and len(value) == 2:
        return check_integer(name, value[0], 0, LONG - 1), check_text(name, value[1])
    return check_integer(name, value, 0, LONG - 1, "an offset, or (offset, metadata)")
