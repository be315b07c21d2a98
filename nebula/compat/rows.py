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
    """The first fields of a named tuple.
    The others are attributes, as in `os.stat_result`, and can also be read by index."""

    _kind: Any
    _fields: tuple[str, ...]
    _whole: Any

    def __new__(cls, *args: Any, **more: Any) -> LongRow:
        whole = cls._kind(*args, **more)
        row = tuple.__new__(cls, whole[: len(cls._fields)])
        vars(row).update(whole._asdict(), _whole=whole)
        return row

    def __iter__(self) -> Iterator[Any]:
        # Released programs unpack all fields too, and only the caller's instruction tells how many names it has.
        caller = sys._getframe().f_back
        asked = caller and tuple(caller.f_code.co_code[caller.f_lasti : caller.f_lasti + 2])
        if asked != (UNPACK, len(self._whole)):
            return tuple.__iter__(self)
        later = ", ".join(self._whole._fields[len(self) :])
        subject = f"unpacking {type(self).__name__} into {len(self._whole)} names"
        warn_deprecated(subject, since=None, advice=f"read {later} by name")
        return iter(self._whole)

    def __getitem__(self, index: Any) -> Any:
        return self._whole[index] if isinstance(index, int) and index >= 0 else tuple.__getitem__(self, index)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, LongRow):
            return bool(self._whole == other._whole)
        return bool(self[:] == other or self._whole == other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = tuple.__hash__

    def __repr__(self) -> str:
        return repr(self._whole)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), tuple(self._whole)

    @classmethod
    def _make(cls, values: Any) -> LongRow:
        return cls(*values)

    def _asdict(self) -> dict[str, Any]:
        return self._whole._asdict()

    def _replace(self, **changes: Any) -> LongRow:
        return type(self)(*self._whole._replace(**changes))

    __replace__ = _replace


def unpacked_as(count: int) -> Callable[[C], C]:
    """Make a `LongRow` of a named tuple: only its first `count` fields are items."""

    def shortened(kind: Any) -> Any:
        kept = "__module__", "__doc__", "__annotations__", "__match_args__", "__firstlineno__", "_field_defaults"
        space = {name: getattr(kind, name) for name in kept if hasattr(kind, name)}
        items = namedtuple(kind.__name__, kind._fields[:count])  # type: ignore[misc]
        return type(kind.__name__, (LongRow, items), {**space, "_kind": kind, "__signature__": inspect.signature(kind)})

    return cast(Callable[[C], C], shortened)
