"""Generates modules with types as people write them, and values of those types. Both are source text."""

import sys
from collections.abc import Callable
from contextlib import contextmanager
from itertools import count
from types import ModuleType
from typing import NamedTuple

IMPORTS = """
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from collections.abc import Callable, Mapping, Sequence
from dataclasses import InitVar, dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag, IntEnum, StrEnum
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import PurePosixPath
from typing import *
from uuid import UUID
if TYPE_CHECKING:
    from fractions import Fraction
"""
ENUMS = """
Color = Enum("Color", {"RED": "red", "ONE": "1"})
Level = Enum("Level", {"LOW": 1, "HIGH": 2})
Rate = Enum("Rate", {"FULL": Decimal("0.19"), "PAIR": (1, 2)})
Access = Flag("Access", ["READ", "WRITE"])
"""
KEYS = {
    "int": ["0", "1", "-20260102"], "str": ["''", "'1'", "'red'", "'null'", "'a'", "'2026-01-02'"],
    "bool": ["True", "False"], "float": ["1.0", "0.1", "1e22"], "date": ["date(2026, 1, 2)"],
    "datetime": ["datetime(2026, 1, 2)", "datetime(2026, 1, 2, 3, tzinfo=UTC)"], "time": ["time(12)"],
    "timedelta": ["timedelta(0)", "timedelta(-1, 5)"], "UUID": ["UUID(int=7)"], "PurePosixPath": ["PurePosixPath('1')"],
    "Decimal": ["Decimal('12')", "Decimal('1.10')", "Decimal('20260102')", "Decimal('1' * 32)"],
    "IPv4Address": ["IPv4Address('10.0.0.0')"], "IPv4Network": ["IPv4Network('10.0.0.0/8')"],
    "IPv4Interface": ["IPv4Interface('10.0.0.0/8')"], "Color": ["Color.RED", "Color.ONE"],
    "Level": ["Level.LOW", "Level.HIGH"], "Access": ["Access(0)", "Access(1)", "Access(3)"],
    "Literal['a', 'red']": ["'a'", "'red'"], "Literal['b']": ["'b'"], "Literal[1, 2]": ["1", "2"],
}  # fmt: skip
SCALARS = KEYS | {
    "Rate": ["Rate.FULL", "Rate.PAIR"], "Literal[Color.RED]": ["Color.RED"], "Literal[0, False]": ["0", "False"],
    "Any": ["None", "1", "'a'", "[0.5]", "{'a': 1}"],
}  # fmt: skip
UNSUPPORTED = {
    "Fraction": ["1"], "deque[int]": ["[1]"], "defaultdict[str, int]": ["defaultdict(int, a=1)"],
    "Callable[[], int]": ["1"], "tuple[int, *tuple[date, ...]]": ["(1, date(2026, 1, 2))"],
}  # fmt: skip
NAMES = "a", "b", "date"
"""Few names, so that the classes of a union often have the same fields. One is also the name of a type."""


@contextmanager
def module_of(source, as_strings):
    """The namespace of a module with this source, with or without the import that makes annotations strings."""
    module = sys.modules["generated"] = ModuleType("generated")
    try:
        exec("from __future__ import annotations" * as_strings + IMPORTS + source, vars(module))
        yield vars(module)
    finally:
        del sys.modules["generated"]


class Type(NamedTuple):
    text: str
    value: Callable[[], str]


class Types:
    """The types of one module."""

    def __init__(self, random):
        self.random, self.numbers, self.source = random, count(), ENUMS
        self.may_be_refused = False
        """Whether there is an unsupported type, or a union other than one with None."""

    def any(self, depth):
        if not depth:
            return self.scalar(SCALARS)
        makers = [self.container, self.mapping, self.union, self.union, self.wrapper, self.record, self.generic]
        return self.random.choice([*makers, self.similar, self.recursive, self.leaf])(depth - 1)

    def define(self, source):
        """Add a definition, in which `$` stands for a new name, and return that name."""
        name = f"T{next(self.numbers)}"
        self.source += source.replace("$", name) + "\n"
        return name

    def scalar(self, table):
        text = self.random.choice(list(table))
        return Type(text, lambda: self.random.choice(table[text]))

    def leaf(self, _depth):
        is_supported = self.random.random() < 0.9
        self.may_be_refused |= not is_supported
        return self.scalar(SCALARS if is_supported else UNSUPPORTED)

    def some(self, value):
        return "".join(f"{value()}, " for _ in range(self.random.randrange(3)))

    def container(self, depth, item=None):
        item, key = item or self.any(depth), self.scalar(KEYS)
        return self.random.choice([
            Type(f"list[{item.text}]", lambda: f"[{self.some(item.value)}]"),
            Type(f"Sequence[{item.text}]", lambda: f"[{self.some(item.value)}]"),
            Type(f"tuple[{item.text}, ...]", lambda: f"({self.some(item.value)})"),
            Type(f"tuple[{item.text}, {key.text}]", lambda: f"({item.value()}, {key.value()})"),
            Type(f"frozenset[{key.text}]", lambda: f"frozenset([{self.some(key.value)}])"),
        ])  # fmt: skip

    def mapping(self, depth, item=None):
        item, key = item or self.any(depth), self.scalar(KEYS)
        key = self.random.choice([key, key, self.wrapper(0, key)])
        if self.random.random() < 0.2:
            key = self.either([key, self.scalar(KEYS)])
        cls = self.random.choice(["dict", "Mapping", "OrderedDict"])
        built = cls.replace("Mapping", "dict")
        return Type(f"{cls}[{key.text}, {item.text}]", lambda: f"{built}([({key.value()}, {item.value()})][:{self.random.randrange(2)}])")  # fmt: skip  # noqa: E501

    def either(self, members):
        self.may_be_refused = True
        texts = [each.text for each in members]
        text = self.random.choice([" | ".join(texts), f"Union[{', '.join(texts)}]"])
        return Type(text, lambda: self.random.choice(members).value())

    def union(self, depth):
        if self.random.random() < 0.3:
            inner = self.any(depth)
            return Type(f"Optional[{inner.text}]", lambda: self.random.choice(["None", inner.value()]))
        return self.either([self.any(depth) for _ in range(self.random.randint(2, 3))])

    def similar(self, depth):
        """A union whose members differ only in their contents."""
        make = self.random.choice([self.container, self.mapping, self.record, self.generic, None])
        if make is not None:
            return self.either([make(depth), make(depth)])
        name = self.define("@dataclass\nclass $[T]:\n    a: T")
        items = [self.record(depth), self.random.choice([self.record, self.any])(depth)]
        return self.either([Type(f"{name}[{it.text}]", lambda it=it: f"{name}({it.value()})") for it in items])

    def wrapper(self, depth, inner=None):
        text, value = inner or self.any(depth)
        source, use = self.random.choice([
            (f"type $ = {text}", "$"), (f"type $ = {text!r}", "$"), (f"$ = NewType('$', {text})", "$"),
            ("type $[T] = T", f"$[{text}]"), (f"type $[T = {text}] = T", "$"), ("", f"Annotated[{text}, []]"),
        ])  # fmt: skip
        self.may_be_refused |= "Fraction" in text
        return Type(use.replace("$", self.define(source)), value)

    def record(self, depth):
        members = {name: self.any(depth) for name in self.random.sample(NAMES, self.random.randint(1, 2))}
        quote = self.random.choice([str, str, repr])
        body = "".join(f"\n    {name}: {quote(each.text)}" for name, each in members.items())
        hiding = "" if "date" in members else "\n    @property\n    def date(self): ..."
        heads = ["@dataclass\nclass $:", "@dataclass(frozen=True, slots=True, kw_only=True)\nclass $:"]
        head = self.random.choice([*heads, "class $(TypedDict):", "class $(TypedDict, total=False):", "class $(NamedTuple):"])  # fmt: skip  # noqa: E501
        name = self.define(head + body + hiding * (head in heads))

        def value():
            given = [key for key in members if "total" not in head or self.random.random() < 0.6]
            return f"{name}({', '.join(f'{key}={members[key].value()}' for key in given)})"

        return Type(name, value)

    def generic(self, depth):
        text, value = self.any(depth)
        old = self.define("$ = TypeVar('$')")
        head, base = self.random.choice([("@dataclass\n", ""), ("", "TypedDict")])
        parent = self.define(f"{head}class $[T]({base}):\n    a: list[T]")
        source, use = self.random.choice([
            (f"class $[T]({base}):\n    a: list[T]", f"$[{text}]"),
            (f"class $[T = {text}]({base}):\n    a: list[T]", "$"),
            (f"class $[T: {text}]({base}):\n    a: list[T]", "$"),
            (f"class $[T, U = list[T]]({base}):\n    a: U", f"$[{text}]"),
            (f"class $({base and base + ', '}Generic[{old}]):\n    a: list[{old}]", f"$[{text}]"),
            (f"class $({parent}[{text}]): ...", "$"),
            (f"class $[U]({parent}[U]): ...", f"$[{text}]"),
        ])  # fmt: skip
        name = self.define(head + source)
        return Type(use.replace("$", name), lambda: f"{name}(a=[{value()}])")

    def recursive(self, depth):
        text, value = self.any(depth)
        if self.random.random() < 0.5:
            name = self.define("@dataclass\nclass $[T]:\n    a: T\n    b: $[T] | None = None")
            return Type(f"{name}[{text}]", lambda: f"{name}({value()}, {name}({value()}))")
        self.may_be_refused = True
        name = self.define(f"type $ = list[$] | {text}")
        return Type(name, lambda: self.random.choice(["{}", "[{}]", "[[], [{}]]"]).format(value()))
