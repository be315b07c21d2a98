"""`into` gives the published value, or its type is refused before any record is read."""

import os
from collections import Counter
from dataclasses import fields, is_dataclass
from random import Random
from typing import Literal

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.records.building import encoded
from nebula.client.serialization.instances import check_target
from nebula.client.serialization.models import json_bytes
from nebula.client.serialization.serializers import decode
from nebula.errors import InvalidArgument
from tests.client.generated_types import Types, module_of
from tests.client.test_serialization import record_of
from tests.support.tiers import in_tier

TIER = "quick"

CLASSES = """
import pydantic
@dataclass
class Line:
    price: Decimal
@dataclass
class Created:
    user: int
@dataclass
class Deleted:
    user: int
    reason: str
@dataclass
class Envelope[T]:
    payload: T
"""


def typed(value):
    """A form that is equal only for values with the same classes and digits in all their parts."""
    if is_dataclass(value):
        return type(value), [typed(getattr(value, each.name)) for each in fields(value)]
    if isinstance(value, dict):
        return type(value), [(typed(key), typed(each)) for key, each in value.items()]
    if isinstance(value, list | tuple | set | frozenset):
        return type(value), (list if isinstance(value, list | tuple) else set)(map(typed, value))
    return type(value), repr(value)


class GeneratedTests(SynchronousTestCase):
    """The property, for generated modules. `NEBULA_TYPE_SEEDS` sets the number of seeds of the longer test."""

    def outcome(self, seed):
        types = Types(random := Random(seed))
        generated = types.any(random.randint(1, 3))
        source = f"{types.source}@dataclass\nclass Root:\n    value: {generated.text}\n"
        if "Fraction" in types.source.replace("type ", "") and not self.can_be_imported(source):
            return "invalid"
        with module_of(source, as_strings=seed % 2) as names:
            try:
                self.assertTrue(check_target(names["Root"], has_names=False))
            except InvalidArgument as refusal:
                self.assertTrue(types.may_be_refused, f"seed {seed}: {refusal}\n{source}")
                return "refused"
            for _ in range(8):
                value = eval(text := f"Root({generated.value()})", names)
                try:
                    found = record_of(encoded(value, "value")).json(names["Root"])
                except ValueError as error:
                    found = error
                self.assertTrue(typed(found) == typed(value), f"seed {seed}: {text} became {found!r}\n{source}")
        return "union" if types.may_be_refused else "read"

    def can_be_imported(self, source):
        """Python evaluates base classes and the argument of `NewType` at once."""
        try:
            with module_of(source, as_strings=False):
                return True
        except NameError:
            return False

    def check(self, seeds):
        outcomes = Counter(map(self.outcome, seeds))
        for outcome in "read", "union", "refused":
            self.assertGreater(outcomes[outcome], len(seeds) // 10, outcomes)

    def test_some_seeds(self):
        """If this failed, a handler would get another value than was published,
        or a supported type would be refused."""
        self.check(range(150))

    @in_tier("gate")
    def test_many_seeds(self):
        """If this failed, the same would happen for a rarer combination of types."""
        self.check(range(150, 150 + int(os.environ.get("NEBULA_TYPE_SEEDS", "2000"))))


class EvaluatedTests(SynchronousTestCase):
    """Single cases, in a module whose annotations Python evaluates."""

    as_strings = False

    def reads(self, source, hint, *values):
        with module_of(CLASSES + source, self.as_strings) as names:
            self.assertTrue(check_target(into := eval(hint, names), has_names=False))
            for value in (eval(each, names) for each in values):
                self.assertEqual(typed(record_of(json_bytes(value)).json(into)), typed(value))

    def refuses(self, source, hint, reason):
        with module_of(CLASSES + source, self.as_strings) as names:
            self.assertRaisesRegex(InvalidArgument, reason, check_target, into := eval(hint, names))
            self.assertRaisesRegex(InvalidArgument, reason, record_of(b"{}").json, into)

    def test_a_union_of_generic_classes(self):
        """If this failed, a deletion would arrive as a creation."""
        values = "Envelope(Deleted(7, 'erasure'))", "Envelope(Created(7))"
        for hint in "Envelope[Created] | Envelope[Deleted]", "Envelope[Deleted] | Envelope[Created]":
            self.reads(f"type Event = {hint}", "Event", *values)
        model = "class Page[T](pydantic.BaseModel):\n    item: T"
        values = "Page[Deleted](item=Deleted(7, ''))", "Page[Created](item=Created(7))"
        self.reads(model, "Page[Created] | Page[Deleted]", *values)

    def test_text_and_bytes_as_the_whole_type(self):
        """If this failed, a published text would become a dead letter, or lose its quotes."""
        for value in "hello", '"quoted"', b"\xff":
            record = record_of(encoded(value, "value"))
            self.assertEqual(decode(record, "value", None, record.value, type(value)), value)

    def test_a_boolean_is_no_literal_number(self):
        """If this failed, `true` would arrive as 1."""
        self.assertRaisesRegex(ValueError, "should be one of", record_of(b"[true]").json, list[Literal[1, 2]])

    def test_a_member_with_the_name_of_a_type(self):
        """If this failed, a property or a default would hide the type of a field, which would then be a string."""
        for options in "", "slots=True":
            head = f"@dataclass({options})\nclass Shift:\n    paid_on: date\n"
            for member in "@property\n    def date(self): ...", "def date(self): ...", "date: date | None = None":
                self.reads(f"{head}    {member}", "Shift", "Shift(date(2027, 1, 31))")

    def test_a_nested_class_and_a_local_one(self):
        """If this failed, a class's own types would be refused, or mistaken for the module's."""
        nested = "@dataclass\nclass Order:\n    class Line(Enum):\n        A = 1\n    line: Line"
        self.reads(nested, "Order", "Order(Order.Line.A)")
        local = "def make():\n    @dataclass\n    class Node:\n        next: Node | None\n    return Node\nN = make()"
        self.reads(local, "N", "N(N(None))")

    def test_defaults_and_bounds_of_type_parameters(self):
        """If this failed, the lines of a bare `Batch` would be dicts."""
        for parameter in "T = Line", "T: Line", "T: (Line, int)", "T: 'Line'":
            source = f"@dataclass\nclass Batch[{parameter}]:\n    lines: list[T]"
            self.reads(source, "Batch", "Batch([Line(Decimal('1.10'))])")

    def test_a_type_parameter_without_an_argument(self):
        """If this failed, the `Created` in a bare `Envelope` would come back as a dict."""
        for source, hint in (
            ("", "Envelope"),
            ("", "list[Envelope]"),
            ("@dataclass\nclass Sealed(Envelope): ...", "Sealed"),
            ("type Many[T] = list[T]", "Many"),
            ("T = TypeVar('T')\n@dataclass\nclass Holder:\n    value: T", "Holder"),
            ("class Page[T](pydantic.BaseModel):\n    items: list[T]", "Page"),
        ):
            self.refuses(source, hint, "type parameter .* argument: name the type")
        self.reads("", "Envelope[Any]", "Envelope({'user': 7})")
        self.reads("@dataclass\nclass Id[T]:\n    number: int\n    tags: list", "Id", "Id(7, ['a'])")

    def test_generic_bases(self):
        """If this failed, an inherited field would be a string."""
        base = (
            "class Base[T](TypedDict):\n    total: T\n    tip: NotRequired[T]\nclass Bill(Base[Decimal]):\n    n: int"
        )
        self.reads(base, "Bill", "{'total': Decimal('1.10'), 'n': 1}")
        self.reads("class Pair[T](NamedTuple):\n    a: T", "Pair[date]", "Pair(date(2027, 1, 31))")
        source = (
            "@dataclass\nclass Pair[T, U = list[T]]:\n    a: U\n@dataclass\nclass Paired(Envelope[Pair[date]]): ..."
        )
        self.reads(source, "Paired", "Paired(Pair([date(2027, 1, 31)]))")
        classes = [("A", "", "x: Any"), ("B", "A", "..."), ("C", "A", "x: date"), ("D", "B, C", "...")]
        diamond = "".join(f"@dataclass\nclass {name}({bases}):\n    {body}\n" for name, bases, body in classes)
        self.reads(diamond, "D", "D(date(2027, 1, 31))")

    def test_names_for_type_checkers(self):
        """If this failed, a field would be a string, or a worker would start and then retry every job."""
        outer = "\n@dataclass\nclass Outer:\n    inner: list[Inner | None]"
        for source, place in (
            ("type Inner = Fraction", "Outer.inner"),
            ("@dataclass\nclass Inner:\n    share: Fraction", "Inner.share"),
            ("class Inner(TypedDict):\n    share: list[Fraction]", "Inner.share"),
            ("class Inner(pydantic.BaseModel):\n    share: Fraction", "Outer.inner"),
        ):
            self.refuses(source + outer, "Outer", f"{place} cannot be resolved .*Fraction.*TYPE_CHECKING")
        self.reads("@dataclass\nclass Job:\n    LIMIT: ClassVar[Fraction]\n    n: int", "Job", "Job(1)")

    def test_typed_keys(self):
        """If this failed, a published job would become a dead letter."""
        source = "UserId = NewType('UserId', int)\ntype Sku = int\nSize = Enum('Size', {'S': 1, 'M': '2'})"
        for key, value in ("UserId", 7), ("Sku", 7), ("bool", True), ("int | None", None), ("Size", "Size.S"):
            self.reads(source, f"dict[{key}, int]", f"{{{value}: 1990}}")
        self.reads(source, "Counter[UserId]", "Counter([7, 7])")
        for key in "int | str", "str | None", "Literal[1, '1']", "tuple[int, int]":
            self.refuses("", f"dict[{key}, int]", "whose keys")

    def test_an_alias_without_the_statement(self):
        """If this failed, the inner levels of a recursive alias would not be converted."""
        source = "Tree = Union[date, list['Tree']]\n@dataclass\nclass Holder:\n    tree: Tree"
        self.reads(source, "Holder", "Holder([[[[date(2027, 1, 31)]]]])")

    def test_unsupported_types(self):
        """If this failed, a field of an unknown type would be a dict, or each record would become a dead letter."""
        source = "class Point: ...\n@dataclass\nclass Holder:\n    value: "
        for hint in "Self", "deque[int]", "defaultdict[str, int]", "Point", "type[int]", "pydantic.BaseModel":
            self.refuses(source + hint, "Holder", "Holder.value has the type .*does not map: use a pydantic model")
        for source, reason in (
            ("class Holder:\n    secret: InitVar[str]", "constructor needs secret"),
            ("class Holder[*Ts]:\n    value: tuple[*Ts]", "does not stand for one type"),
            ("class Holder[T = int]:\n    value: Holder[list[T]] | None", "expands without end"),
            ("class Holder:\n    value: set[Line]", "cannot be hashed"),
        ):
            self.refuses(f"@dataclass\n{source}", "Holder", reason)
        source = "class Page[T](pydantic.BaseModel):\n    item: T\n@dataclass\nclass Holder[T]:\n    page: Page[T]"
        self.refuses(source, "Holder[date]", "has a type parameter of Holder")
        self.assertEqual([check_target(each) for each in ("Order", 1, dict, int | None)], [False, False, True, True])

    def test_unions_that_json_cannot_tell_apart(self):
        """If this failed, a Decimal would come back as a string, or a tuple as a list."""
        for hint in "str | Decimal", "list[int] | tuple[int, ...]", "Line | dict[str, str]", "Any | date":
            self.refuses("", hint, "can be published as the same JSON: use one of them")
        self.reads("", "date | Decimal | Literal['never']", "Decimal('20270131')", "date(2027, 1, 31)", "'never'")

    def test_classes_with_the_same_fields(self):
        """If this failed, a worker without a registry would make a dead letter of every job,
        or one with a registry would be refused."""
        for head in "@dataclass\nclass {}:", "class {}(pydantic.BaseModel):":
            source = "".join(head.format(name) + "\n    user: int\n" for name in ("Delete", "Welcome"))
            with module_of(CLASSES + source, self.as_strings) as names:
                self.assertTrue(check_target(into := names["Delete"] | names["Welcome"]))
                self.assertRaisesRegex(InvalidArgument, "a field of its own", check_target, into, has_names=False)


class StringTests(EvaluatedTests):
    """The same cases with `from __future__ import annotations`."""

    as_strings = True
