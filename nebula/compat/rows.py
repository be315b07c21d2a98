"""Named tuples that have gained fields, and can be unpacked with their former length or their full length.

`LongRow` exists only because releases have shipped `Node`, `GroupRow`, `GroupInfo` and `MemberInfo` with two lengths.
Do not use it for another type: a new result type is a dataclass, which can gain fields.
"""

from __future__ import annotations

import inspect
import opcode
import sys
from collections import namedtuple
from collections.abc import Callable, Iterator
from typing import Any, TypeVar, cast

from nebula.compat.deprecation import warn_deprecated

C = TypeVar("C", bound=type)
UNPACK = opcode.opmap["UNPACK_SEQUENCE"]


class LongRow(tuple[Any, ...]):
    """The first fields of a named tuple. The others are attributes, as in `os.stat_result`, and have indexes."""

    _full_type: Any
    _fields: tuple[str, ...]
    _full_row: Any

    def __new__(cls, *args: Any, **keywords: Any) -> LongRow:
        full_row = cls._full_type(*args, **keywords)
        row = tuple.__new__(cls, full_row[: len(cls._fields)])
        vars(row).update(full_row._asdict(), _full_row=full_row)
        return row

    def __iter__(self) -> Iterator[Any]:
        # Released programs unpack all fields too, and only the caller's instruction tells how many names it has.
        caller = sys._getframe().f_back
        instruction = caller and tuple(caller.f_code.co_code[caller.f_lasti : caller.f_lasti + 2])
        if instruction != (UNPACK, len(self._full_row)):
            return tuple.__iter__(self)
        extra_fields = ", ".join(self._full_row._fields[len(self) :])
        subject = f"unpacking {type(self).__name__} into {len(self._full_row)} names"
        warn_deprecated(subject, since=None, advice=f"read {extra_fields} by name")
        return iter(self._full_row)

    def __getitem__(self, index: Any) -> Any:
        return self._full_row[index] if isinstance(index, int) and index >= 0 else tuple.__getitem__(self, index)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, LongRow):
            return bool(self._full_row == other._full_row)
        return bool(self[:] == other or self._full_row == other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = tuple.__hash__

    def __repr__(self) -> str:
        return repr(self._full_row)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), tuple(self._full_row)

    @classmethod
    def _make(cls, values: Any) -> LongRow:
        return cls(*values)

    def _asdict(self) -> dict[str, Any]:
        return self._full_row._asdict()

    def _replace(self, **changes: Any) -> LongRow:
        return type(self)(*self._full_row._replace(**changes))

    __replace__ = _replace


def unpacked_as(count: int) -> Callable[[C], C]:
    """Make a `LongRow` of a named tuple: only its first `count` fields are items."""

    def shortened(full_type: Any) -> Any:
        kept = "__module__", "__doc__", "__annotations__", "__match_args__", "__firstlineno__", "_field_defaults"
        namespace = {name: getattr(full_type, name) for name in kept if hasattr(full_type, name)}
        items = namedtuple(full_type.__name__, full_type._fields[:count])  # type: ignore[misc]
        return type(
            full_type.__name__,
            (LongRow, items),
            {**namespace, "_full_type": full_type, "__signature__": inspect.signature(full_type)},
        )

    return cast(Callable[[C], C], shortened)
