"""Finds the types whose values cannot be told apart once they are published, and measures how well a value fits a type.

JSON has fewer types than Python: `Decimal("1")` and `"1"` are the same text, and a list and a tuple the same array.
`check_readable` refuses a type that allows two such values in one place. In all other unions, a published value has a
`misfit` of zero with its own member, and each further member with that misfit gives the same value.
"""

import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import MISSING
from decimal import Decimal
from enum import Flag
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from itertools import combinations, product
from pathlib import PurePath
from typing import Any, NamedTuple
from uuid import UUID

from nebula.client.serialization.forms import RECORDS, Kind, ValueForm, form_of, unsupported
from nebula.client.serialization.text_forms import as_text, parser_of
from nebula.records.branches import BRANCH_KEY
from nebula.records.json_text import JsonNumber

ARRAYS = Kind.ITEMS, Kind.ROW
OBJECTS = *RECORDS, Kind.ENTRIES
SCALARS = Kind.SCALAR, Kind.CHOICE
ANY_TEXT = str, PurePath, re.Pattern
"""The classes whose text can be that of any other."""
SAME_TEXT = (
    IPv4Interface | IPv4Network, IPv6Interface | IPv6Network, IPv4Address, IPv6Address, Decimal, UUID,
)  # fmt: skip
"""Two classes can have the same text if the first of these that they are subclasses of is the same."""
JSON_VALUE = form_of(bool | int | float | str | list[Any] | dict[str, Any] | None)


class Misfit(NamedTuple):
    """The differences between a decoded value and one that was published from a type, the gravest first."""

    wrong: int = 0
    """Values of another shape."""
    dropped: int = 0
    """Members that the type lacks."""
    missing: int = 0
    """Fields that get their defaults."""
    converted: int = 0
    """Scalars that the type would write differently."""


EXACT, WRONG, CONVERTED = Misfit(), Misfit(wrong=1), Misfit(converted=1)


def misfit(form: ValueForm, plain: Any) -> Misfit:
    """How well a decoded value fits a type, with all that it contains."""
    kind = form.kind
    if kind is Kind.UNION:
        return min((misfit(each, plain) for each in form.alternatives), default=WRONG)
    if kind in SCALARS:
        if type(plain) is form.cls or published_value(form, plain) is not MISSING:
            return EXACT
        return WRONG if isinstance(plain, Mapping | list) else CONVERTED
    if kind in ARRAYS and isinstance(plain, list) and len(parts := _positions(form, len(plain))) == len(plain):
        return _total(map(misfit, parts, plain, strict=True))
    if kind is Kind.ENTRIES and isinstance(plain, Mapping):
        keys, values = form.parts
        return _total([*(_key_misfit(keys, key) for key in plain), *(misfit(values, each) for each in plain.values())])
    if kind in RECORDS and isinstance(plain, Mapping):
        inner = (misfit(form.fields[name], each) for name, each in plain.items() if name in form.fields)
        return _total([Misfit(0, *differing_names(form, plain)), *inner])
    return EXACT if kind in (Kind.ANY, Kind.OPAQUE, Kind.PYDANTIC) else WRONG


def differing_names(form: ValueForm, plain: Mapping[str, Any]) -> tuple[int, int]:
    """How many members of a record a class lacks, and how many of its fields the record lacks."""
    known = len(plain.keys() & form.fields.keys())
    return len(plain) - known - (BRANCH_KEY in plain), max(0, len(form.required) - known)


def published_value(form: ValueForm, plain: Any) -> Any:
    """The value of a scalar or a choice that is published as exactly this JSON. MISSING if there is none."""
    cls = float if type(plain) is JsonNumber else type(plain)
    for written, choice in form.written_choices:
        if type(written) is cls and written == plain:
            return choice
    try:
        if cls is int and _is_flag(form):
            return form.cls(plain)
        if cls is str and form.kind is Kind.SCALAR and (parse := parser_of(form.cls)):
            return found if as_text(found := parse(plain)) == plain else MISSING
    except ValueError, ArithmeticError, re.error:
        return MISSING
    return plain if cls is form.cls else MISSING


def key_types(form: ValueForm) -> set[bool]:
    """For the keys of a mapping: True if some are text, and False if some are numbers, booleans or None."""
    found = set()
    for each in form.alternatives:
        if each.kind is Kind.CHOICE:
            found |= {isinstance(written, str) for written, _choice in each.written_choices}
        else:
            found.add(each.kind is Kind.ANY or _is_text(each))
    return found


def _key_misfit(form: ValueForm, key: Any) -> Misfit:
    if (found := misfit(form, key)) != EXACT and isinstance(key, str):
        with suppress(ValueError):
            return min(found, misfit(form, json.loads(key)))
    return found


def _total(misfits: Iterable[Misfit]) -> Misfit:
    inexact = [each for each in misfits if each != EXACT]
    return Misfit(*map(sum, zip(*inexact, strict=True))) if inexact[1:] else (*inexact, EXACT)[0]


def _positions(form: ValueForm, count: int) -> list[ValueForm]:
    return form.parts if form.kind is Kind.ROW else form.parts * count


def _is_text(form: ValueForm) -> bool:
    return form.kind is Kind.SCALAR and (form.cls is str or parser_of(form.cls) is not None)


def _is_flag(form: ValueForm) -> bool:
    return form.cls is not None and issubclass(form.cls, Flag)


def check_readable(root: ValueForm, has_names: bool = True) -> None:
    """:raises InvalidArgument: the type allows a value that would be read as another one, or not at all.

    :param has_names: records may name their classes, as those with a schema do.
    """
    is_protobuf = all(each.kind is Kind.MESSAGE or each.hint is type(None) for each in root.alternatives)
    for form in root.walk():
        reason = _union_fault(form, has_names) if form.kind is Kind.UNION else _part_fault(form)
        if form.kind is Kind.MESSAGE and not is_protobuf:
            reason = "which is read only as a whole record: do not combine it with other types"
        if reason:
            raise unsupported(form.hint, form.path, reason)


def _union_fault(form: ValueForm, has_names: bool) -> str:
    for first, second in combinations(form.alternatives, 2):
        if are_confusable(first, second, has_names):
            advice = "use one of them"
            if not are_confusable(first, second, has_names=True):
                advice = "give each class a field of its own, such as kind: Literal['name']"
            return f"in which {first} and {second} can be published as the same JSON: {advice}"
    return "" if form.alternatives else "which has no values"


def _part_fault(form: ValueForm) -> str:
    if any(published_value(form, written) != choice for written, choice in form.written_choices):
        return "two of whose values are published as the same JSON: remove one"
    if form.kind is Kind.ITEMS and form.cls in (set, frozenset):
        if any(each.cls is not None and each.cls.__hash__ is None for each in form.parts[0].alternatives):
            return "whose items cannot be hashed: use a list"
    if form.kind is Kind.ENTRIES:
        keys = form.parts[0].alternatives
        if any(each.kind not in (*SCALARS, Kind.ANY) or each.cls is bytes for each in keys):
            return "whose keys have no text form: use strings, numbers, enums, dates or the like"
        written = [plain for each in keys for plain, _choice in each.written_choices]
        has_same_text = any(json.dumps(each) in written for each in written if not isinstance(each, str))
        if has_same_text or (keys[1:] and len(key_types(form.parts[0])) > 1):
            return "whose keys are all published as text, so that 1 and '1' would be the same: use keys of one type"
    return ""


def are_confusable(first: ValueForm, second: ValueForm, has_names: bool) -> bool:
    """Whether two types have different values that are published as the same JSON."""
    return Overlaps(has_names).exists(first, second, differing=True)


class Overlaps:
    """Searches for JSON that two types both publish. Where the search is not exact, it assumes that there is some."""

    def __init__(self, has_names: bool) -> None:
        self._has_names = has_names
        self._comparing: set[tuple[ValueForm, ValueForm, bool]] = set()
        """Values are finite, so a pair of types that leads back to itself adds nothing."""

    def exists(self, first: ValueForm, second: ValueForm, differing: bool = False) -> bool:
        """:param differing: the two types must also read that JSON as different values."""
        if first is second and first.kind is not Kind.OPAQUE:
            return not differing
        if (pair := (first, second, differing)) in self._comparing:
            return False
        self._comparing.add(pair)
        try:
            sides = (
                [
                    part
                    for each in form.alternatives
                    for part in (JSON_VALUE if each.kind is Kind.ANY else each).alternatives
                ]
                for form in (first, second)
            )
            return any(self._between(one, other, differing) for one, other in product(*sides))
        finally:
            self._comparing.remove(pair)

    def _between(self, first: ValueForm, second: ValueForm, differing: bool) -> bool:
        if first is second and first.kind is not Kind.OPAQUE:
            return not differing
        if Kind.CHOICE in (first.kind, second.kind):
            return _share_choice(first, second, differing) or _share_choice(second, first, differing)
        if first.kind is second.kind is Kind.SCALAR:
            return not differing if first.cls is second.cls else _share_text(first, second)
        if first.kind in ARRAYS and second.kind in ARRAYS:
            return self._arrays(first, second, differing and first.cls is second.cls)
        if first.kind in OBJECTS and second.kind in OBJECTS:
            return self._objects(first, second, differing)
        return False

    def _arrays(self, first: ValueForm, second: ValueForm, differing: bool) -> bool:
        if first.kind is second.kind is Kind.ITEMS:  # both can be empty
            return not differing or self.exists(first.parts[0], second.parts[0], differing=True)
        ours, theirs = _positions(first, len(second.parts)), _positions(second, len(first.parts))
        pairs = list(zip(ours, theirs, strict=False))
        return len(ours) == len(theirs) and self._members(pairs, pairs if differing else None)

    def _objects(self, first: ValueForm, second: ValueForm, differing: bool) -> bool:
        first, second = (second, first) if first.kind is Kind.ENTRIES else (first, second)
        if first.kind is Kind.ENTRIES:
            (keys, values), (other_keys, other_values) = first.parts, second.parts
            if not differing or first.cls is not second.cls or self.exists(values, other_values, differing=True):
                return True
            keys_differ = key_types(keys) != key_types(other_keys) or self.exists(keys, other_keys, differing=True)
            return keys_differ and self.exists(values, other_values)
        if second.kind is Kind.ENTRIES:
            keys, values = second.parts
            theirs = {name: values for name in first.fields if _key_misfit(keys, name) == EXACT}
            differing &= all(each.kind is Kind.ANY or each.cls is str for each in keys.alternatives)
        elif self._has_names and first.cls.__name__ != second.cls.__name__:
            return False
        else:
            theirs = second.fields
        common = {name: (form, theirs[name]) for name, form in first.fields.items() if name in theirs}
        required = first.required | second.required
        classes = {dict if each.kind is Kind.TYPED_DICT else each.cls for each in (first, second)}
        return required <= common.keys() and self._members(
            [common[name] for name in required], common.values() if differing and len(classes) == 1 else None
        )

    def _members(
        self, required: Iterable[tuple[ValueForm, ValueForm]], differing: Iterable[tuple[ValueForm, ValueForm]] | None
    ) -> bool:
        """Whether all required pairs overlap, and one of `differing`, if that is given, with different values."""
        return all(self.exists(*pair) for pair in required) and (
            differing is None or any(self.exists(*pair, differing=True) for pair in differing)
        )


def _share_choice(choices: ValueForm, other: ValueForm, differing: bool) -> bool:
    if choices.kind is other.kind is Kind.CHOICE and _is_flag(choices) and _is_flag(other):
        return True  # both have 0
    return any(
        misfit(other, written) == EXACT and not (differing and published_value(other, written) == choice)
        for written, choice in choices.written_choices
        if other.kind not in (Kind.PYDANTIC, Kind.OPAQUE)
    )


def _share_text(first: ValueForm, second: ValueForm) -> bool:
    if not _is_text(first) or not _is_text(second):
        return False
    if issubclass(first.cls, ANY_TEXT) or issubclass(second.cls, ANY_TEXT):
        return True
    ours, theirs = (next((each for each in SAME_TEXT if issubclass(cls, each)), cls) for cls in (first.cls, second.cls))
    return ours is theirs
