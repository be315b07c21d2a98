"""Counters that are sent or stored as int32, and continue with 1 after the maximum: epochs and serial numbers.

Zero and negative values have special meanings. They are never reached by counting, and precede all others.
"""

from functools import reduce

MAX_COUNTER = (1 << 31) - 1


def wrap_counter(value: int) -> int:
    """The value of a counter that has just been incremented."""
    return value - MAX_COUNTER if value > MAX_COUNTER else value


def is_later(value: int, other: int) -> bool:
    """Whether a counter's `value` follows `other` by less than half of the counter's range."""
    if value <= 0 or other <= 0:
        return value > other
    return 0 < (value - other) % MAX_COUNTER <= MAX_COUNTER // 2


def latest_counter(*values: int) -> int:
    """The latest of several values of one counter, in the order of `is_later`."""
    return reduce(lambda found, value: value if is_later(value, found) else found, values)
