"""Numbers with units: parses `retention.ms=3d` and `producer_byte_rate=1m`, and formats 259200000 as 3 days."""

import re
from collections.abc import Mapping

from nebula.cluster.configs import CONSUMED, TOMBSTONE_MS, BadConfig
from nebula.errors.words import format_count
from nebula.model import TIME_UNITS_MS

SIZES = {"k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40, "kib": 1 << 10, "mib": 1 << 20, "gib": 1 << 30}
TIME_UNITS_HELP = "ms, s, m (minutes), h, d or w, as in 90m or 3d. The default unit is milliseconds"
SIZE_UNITS_HELP = "k, m, g or t, as in 10m (1k is 1024 bytes). The default unit is bytes"
WORDS = {
    ".ms": {
        "day": TIME_UNITS_MS["d"],
        "hour": TIME_UNITS_MS["h"],
        "minute": TIME_UNITS_MS["m"],
        "second": TIME_UNITS_MS["s"],
    },
    ".bytes": {"GiB": SIZES["g"], "MiB": SIZES["m"], "KiB": SIZES["k"]},
}
NO_LIMIT = str((1 << 63) - 1)
"""Kafka's value for "no limit" where -1 does not mean that."""


def plain_number(name: str, value: str) -> str:
    """`3d` as milliseconds for a config of time, and `1g` as bytes for one of size.
    Configs of other kinds stay as they are.

    :raises BadConfig: the value is no number, or has a unit that is unknown or may mean two things.
    """
    if name == CONSUMED and value.strip().lower() not in ("true", "false"):
        return str(_parse_with_unit(name, value, TIME_UNITS_MS, f"{TIME_UNITS_HELP}; or write true or false"))
    if name.endswith(".ms"):
        return str(_parse_with_unit(name, value, TIME_UNITS_MS, TIME_UNITS_HELP))
    return str(_parse_with_unit(name, value, SIZES, SIZE_UNITS_HELP)) if name.endswith(".bytes") else value


def plain_rate(name: str, value: str) -> float:
    """Parse a quota: `1m` for bytes per second, or `0.5` for one without a unit.

    :raises BadConfig: it is not a number, or is ambiguous: `1.000` is a thousand in some locales, and 1 in others.
    """
    thousands = re.fullmatch(r"\d{1,3}(\.\d{3})+", value.strip())
    try:
        if not thousands and not ("." in value and name.endswith("byte_rate")):
            return float(value)
    except ValueError:
        pass
    if name.endswith("byte_rate"):
        return _parse_with_unit(name, value, SIZES, SIZE_UNITS_HELP)
    hint = (
        f"{value.replace('.', '')} or {value.rstrip('0').rstrip('.')}" if thousands else "a number, such as 50 or 0.5"
    )
    raise BadConfig(f"{name}={value}: write {hint}")


def _parse_with_unit(name: str, value: str, units: Mapping[str, int], units_help: str) -> int:
    """Parse an integer with an optional unit. Case is ignored, except for M, which in a time might mean months."""
    found = re.fullmatch(r"([+-]?\d[\d_]*)\s*([A-Za-z]*)", value.strip())
    unit = found[2] if found else ""
    if found is None or (unit and unit.lower() not in units) or (unit == "M" and units is TIME_UNITS_MS):
        raise BadConfig(f"{name}={value}: write a whole number, or one with a unit: {units_help}")
    return int(found[1]) * units.get(unit.lower(), 1)


def in_words(name: str, value: str | None) -> str:
    """Express a round number of milliseconds or bytes in a larger unit; otherwise return an empty string."""
    if (name, value) == (TOMBSTONE_MS, "-1"):
        return "a day, and until all groups have passed"
    if value == NO_LIMIT or (value == "-1" and name.endswith((".ms", ".bytes"))):
        return "no limit"
    number = int(value) if value and value.isdecimal() else 0
    for unit, size in WORDS.get(".ms" if name == CONSUMED else name[name.rfind(".") :], {}).items():
        if number and not number % size:
            return f"{number // size:,} {unit}" if unit.endswith("B") else format_count(number // size, unit)
    return ""
