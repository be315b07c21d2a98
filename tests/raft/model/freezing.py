"""Converts a node's objects to a hashable value, and back.

Every attribute is included, whatever its name.
So a new field of Raft is part of the model's state without a change here.
"""

from collections import deque
from enum import Enum
from functools import cache

from nebula.raft import RaftNode

BACK_REFERENCE = object()
"""Stands for the Raft node in the attributes of its roles."""
SHARED = {}
"""One instance of each frozen dataclass value, because Raft compares ballots by identity."""
CONTAINERS = (list, tuple, deque, set, dict)


@cache
def _is_immutable(kind: type) -> bool:
    is_named_tuple = issubclass(kind, tuple) and kind is not tuple
    return is_named_tuple or issubclass(kind, (int, float, str, bytes, Enum, type(None)))


@cache
def _is_frozen_dataclass(kind: type) -> bool:
    return hasattr(kind, "__dataclass_params__") and kind.__dataclass_params__.frozen


def freeze(value, raft=None):
    """Return a value that is equal for equal states. Mutable objects become plain tuples that begin with their type."""
    kind = type(value)
    if _is_immutable(kind):
        return value
    if kind is dict:
        return dict, *[(key, freeze(value[key], raft)) for key in sorted(value)]
    if kind in CONTAINERS:
        return kind, *[freeze(item, raft) for item in (sorted(value) if kind is set else value)]
    if value is raft:
        return BACK_REFERENCE
    if _is_frozen_dataclass(kind):
        return SHARED.setdefault(value, value)
    names = getattr(kind, "__slots__", None) or tuple(vars(value))
    raft = value if kind is RaftNode else raft
    frozen = kind, SHARED.setdefault(names, names), *[freeze(getattr(value, name), raft) for name in names]
    return SHARED.setdefault(frozen, frozen)


def thaw(frozen, raft=None):
    """Return new objects with the state that `freeze` has described."""
    if type(frozen) is not tuple:
        return raft if frozen is BACK_REFERENCE else frozen
    kind, *items = frozen
    if kind is dict:
        return {key: thaw(item, raft) for key, item in items}
    if kind in CONTAINERS:
        return kind([thaw(item, raft) for item in items])
    value = object.__new__(kind)
    raft = value if kind is RaftNode else raft
    for name, item in zip(items[0], items[1:], strict=True):
        setattr(value, name, thaw(item, raft))
    return value
