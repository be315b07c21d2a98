"""Resolves an annotation into a closed set of forms, and refuses all others.

This is the only place that decides what an annotation means. Readers and schemas are made from its result, in which
aliases, `NewType`, type parameters and quoted names no longer occur. docs/serialization.md lists the same forms.
"""

import json
from collections import Counter, OrderedDict, abc
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import fields, is_dataclass
from enum import Enum, auto
from functools import cached_property, lru_cache, wraps
from inspect import Parameter, isabstract
from types import NoneType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    LiteralString,
    NotRequired,
    ReadOnly,
    Required,
    TypeVar,
    Union,
    get_args,
    get_origin,
)

from nebula.client.serialization.compiled_reads import named_parameters
from nebula.client.serialization.hints import (
    Scope,
    SelfReference,
    declarations,
    implied_type,
    is_typed_dict,
    variables_in,
)
from nebula.client.serialization.models import json_bytes
from nebula.client.serialization.pydantic_models import CACHED_CLASSES, is_pydantic_dataclass, reader_of
from nebula.client.serialization.text_forms import parser_of
from nebula.errors.client import InvalidArgument

PLAIN_SCALARS = NoneType, bool, int, float, str, bytes
"""The classes of the decoded values that need no conversion."""
CONTAINERS: dict[Any, type] = {
    list: list, tuple: tuple, set: set, frozenset: frozenset, abc.Set: set, abc.MutableSet: set,
    abc.Sequence: list, abc.MutableSequence: list, abc.Collection: list, abc.Iterable: list,
}  # fmt: skip
"""The class that a decoded list becomes, for each type that can stand for one."""
MAPPINGS: dict[Any, type] = {
    dict: dict, abc.Mapping: dict, abc.MutableMapping: dict, OrderedDict: OrderedDict, Counter: Counter,
}  # fmt: skip
QUALIFIERS = Annotated, Final, ReadOnly, Required, NotRequired
ARGUMENT_ADVICE = "name the type in brackets after its class, or Any for plain JSON values"


class Kind(Enum):
    ANY = auto()
    """Plain values, which the program has asked for."""
    SCALAR = auto()
    """One of `PLAIN_SCALARS`, or a class with a text form."""
    CHOICE = auto()
    """A `Literal`, or with a class an enum."""
    ITEMS = auto()
    """A container whose only part is the type of its items."""
    ROW = auto()
    """A tuple or a named tuple with a part for each position."""
    ENTRIES = auto()
    """A mapping whose parts are the types of its keys and values."""
    DATACLASS = auto()
    TYPED_DICT = auto()
    PYDANTIC = auto()
    """A model, a dataclass of pydantic's or a `TypeAdapter`."""
    MESSAGE = auto()
    """A generated Protobuf class."""
    UNION = auto()
    """Any of its parts. An alias is a union with one part, so that it can contain itself."""
    OPAQUE = auto()
    """A field of a pydantic class that only pydantic understands."""


RECORDS = Kind.DATACLASS, Kind.TYPED_DICT, Kind.PYDANTIC
"""The kinds that have a name and fields."""


class ValueForm:
    """A resolved type. Forms can contain themselves, and are compared by identity."""

    def __init__(self, kind: Kind, hint: Any, path: str = "", cls: Any = None) -> None:
        self.kind, self.hint, self.cls = kind, hint, cls
        self.path = path
        """The first place where the type occurs, such as `Order.lines`."""
        self.parts: list[ValueForm] = []
        self.choices: tuple[Any, ...] = ()
        self.required: set[str] = set()
        """The fields that each published value has."""

    def __str__(self) -> str:
        return type_name(self.hint)

    @cached_property
    def fields(self) -> dict[str, ValueForm]:
        return {}

    @cached_property
    def alternatives(self) -> list[ValueForm]:
        """The forms that this one allows, without unions."""
        found = [self]
        for each in found:  # grows during the loop
            found += [part for part in each.parts if each.kind is Kind.UNION and part not in found]
        return [each for each in found if each.kind is not Kind.UNION]

    @cached_property
    def written_choices(self) -> list[tuple[Any, Any]]:
        """The plain value of JSON for each choice that has one, and the choice."""
        found = []
        for each in self.choices:
            with suppress(TypeError, ValueError):
                found.append((json.loads(json_bytes(each)), each))
        return found

    def walk(self) -> list[ValueForm]:
        """This form and all within it, except those that pydantic reads."""
        found, seen = [self], {self}
        for each in found:  # grows during the loop
            inner = [*each.parts, *(() if each.kind is Kind.PYDANTIC else each.fields.values())]
            found += [part for part in dict.fromkeys(inner) if part not in seen]
            seen.update(inner)
        return found


class PydanticForm(ValueForm):
    """A type that pydantic reads. Its fields serve only to choose a member of a union, and to derive a schema."""

    def __init__(self, hint: Any, path: str = "") -> None:
        super().__init__(Kind.PYDANTIC, hint, path, get_origin(hint) or hint)
        self._declared = getattr(self.cls, "model_fields", {}) | getattr(self.cls, "model_computed_fields", {})
        self.required = {
            getattr(each, "serialization_alias", None) or each.alias or name
            for name, each in self._declared.items()
            if not getattr(each, "exclude", False)
        }
        if is_dataclass(self.cls):
            self.required = {each.name for each in fields(self.cls)}

    @cached_property
    def as_dataclass(self) -> ValueForm | None:
        """The form of a dataclass of pydantic's, if the client can map all its fields."""
        with suppress(InvalidArgument):
            if is_dataclass(self.cls) and not hasattr(self.cls, "model_validate"):
                return FormResolver().record(ValueForm(Kind.DATACLASS, self.hint, self.path, self.cls))
        return None

    @cached_property
    def fields(self) -> dict[str, ValueForm]:
        """The form of each field, by all names under which it is read or written."""
        if not self._declared:
            return self.as_dataclass.fields if self.as_dataclass else dict.fromkeys(sorted(self.required), OPAQUE)
        found: dict[str, ValueForm] = {}
        for name, field in self._declared.items():
            form = OPAQUE
            with suppress(InvalidArgument):
                form = form_of(field.annotation if hasattr(field, "annotation") else field.return_type)
            aliases = (getattr(field, each, None) for each in ("alias", "validation_alias", "serialization_alias"))
            found |= {key: form for key in (name, *aliases) if isinstance(key, str)}
        return found


ANY, OPAQUE = ValueForm(Kind.ANY, Any), ValueForm(Kind.OPAQUE, Any)


def cached_by_hint[T](function: Callable[[Any], T]) -> Callable[[Any], T]:
    """Cache a function of an annotation, unless the metadata of an `Annotated` cannot be hashed."""
    cached = lru_cache(maxsize=CACHED_CLASSES)(function)

    @wraps(function)
    def call(hint: Any) -> T:
        try:
            return cached(hint)
        except TypeError:
            return function(hint)

    return call


@cached_by_hint
def form_of(hint: Any) -> ValueForm:
    """:raises InvalidArgument: a part of the type is not supported. The message names its field."""
    with _evaluating("value"):
        return FormResolver().form(Scope().evaluated(hint), "value")


def type_name(hint: Any) -> str:
    if get_origin(hint) is Union:
        return " | ".join(map(type_name, get_args(hint)))
    if get_args(hint) and get_origin(hint) is not Literal:
        return f"{type_name(get_origin(hint))}[{', '.join(map(type_name, get_args(hint)))}]"
    if hint is NoneType or hint is ...:
        return "..." if hint is ... else "None"
    return repr(hint) if get_args(hint) else getattr(hint, "__name__", None) or f"{hint!r:.60}"


def unsupported(hint: Any, path: str, reason: str) -> InvalidArgument:
    return InvalidArgument(f"{path} has the type {type_name(hint)}, {reason}")


@contextmanager
def _evaluating(path: str) -> Iterator[None]:
    """Turn an error in the program's annotations into a refusal."""
    try:
        yield
    except InvalidArgument:
        raise
    except RecursionError:
        raise InvalidArgument(f"the type of {path} expands without end: give it fixed type arguments") from None
    except Exception as error:  # an annotation is any expression
        advice = "define or import its types at module level, and not under TYPE_CHECKING"
        if not isinstance(error, NameError) and "not fully defined" not in str(error):
            advice = "use a supported type, or a pydantic model"
        raise InvalidArgument(
            f"the type of {path} cannot be resolved ({str(error).splitlines()[0]}): {advice}"
        ) from None


class FormResolver:
    """Resolves one annotation, and each class and alias within it once."""

    def __init__(self) -> None:
        self._known: dict[Any, list[ValueForm]] = {}
        """The forms of each class and alias. A list, because type arguments may not be hashable."""

    def form(self, hint: Any, path: str) -> ValueForm:
        """:param hint: the result of `Scope.evaluated`."""
        hint = NoneType if hint is None else str if hint is LiteralString else hint
        origin = get_origin(hint) or hint
        if hint is Any or hint is object:
            return ANY
        if any(origin is each for each in QUALIFIERS) and get_args(hint):
            return self.form(get_args(hint)[0], path)
        if isinstance(hint, TypeVar):
            raise unsupported(hint, path, f"a type parameter without an argument: {ARGUMENT_ADVICE}")
        if (kind := _kind_of(hint)) is None:
            raise unsupported(hint, path, "which the client does not map: use a pydantic model or TypeAdapter")
        known = self._known.setdefault(origin, [])
        if (form := next((each for each in known if each.hint == hint), None)) is None:
            form = PydanticForm(hint, path) if kind is Kind.PYDANTIC else ValueForm(kind, hint, path, origin)
            known.append(form)
            self._complete(form)
        return form

    def _complete(self, form: ValueForm) -> None:
        """Resolve the parts of a form, which can refer to it."""
        origin, arguments = form.cls, get_args(form.hint)
        parts: tuple[Any, ...] = ()
        match form.kind:
            case Kind.UNION:
                form.cls, parts = None, arguments if origin is Union else (_value_of(origin, arguments),)
            case Kind.CHOICE:
                form.cls, form.choices = (None, arguments) if origin is Literal else (origin, tuple(origin))
            case Kind.ITEMS:
                form.cls, parts = CONTAINERS[origin], arguments[:1] or (Any,)
            case Kind.ENTRIES:
                form.cls, parts = MAPPINGS[origin], (*(arguments or (Any,)), int if origin is Counter else Any)[:2]
            case Kind.ROW if origin is tuple:
                parts = arguments
            case Kind.ROW:
                declared = declarations(origin, arguments)
                form.parts = [self._field(form, name, declared) for name in origin._fields]
            case Kind.DATACLASS | Kind.TYPED_DICT:
                self.record(form)
            case Kind.PYDANTIC:
                if isinstance(origin, type) and hasattr(origin, "model_rebuild"):
                    origin.model_rebuild()  # it raises NameError for an undefined name
                if unknown := [each for each in variables_in(form.hint, []) if implied_type(each) is each]:
                    reason = f"whose type parameter {unknown[0].__name__} has no argument: {ARGUMENT_ADVICE}"
                    raise unsupported(form.hint, form.path, reason)
                reader_of(form.hint)
        form.parts += [self.form(each, form.path) for each in parts]

    def record(self, form: ValueForm) -> ValueForm:
        """Resolve the fields of a dataclass or a typed dict."""
        cls = form.cls
        with _evaluating(form.path):
            declared = declarations(cls, get_args(form.hint))
        names = [each.name for each in fields(cls)] if form.kind is Kind.DATACLASS else list(declared)
        form.fields.update({name: self._field(form, name, declared) for name in names})
        if form.kind is Kind.TYPED_DICT:
            form.required = {name for name in names if _is_required(cls, name, *declared[name])}
            return form
        form.required = set(names)
        for name, parameter in named_parameters(cls).items():
            if name not in names and parameter.default is Parameter.empty:
                reason = (
                    f"whose constructor needs {name}, which is not published: make it a field, or give it a default"
                )
                raise unsupported(form.hint, form.path, reason)
        return form

    def _field(self, form: ValueForm, name: str, declared: dict[str, tuple[Any, Scope]]) -> ValueForm:
        if name not in declared:  # of `collections.namedtuple`
            return ANY
        hint, scope = declared[name]
        with _evaluating(path := f"{form.cls.__name__}.{name}"):
            return self.form(scope.evaluated(hint), path)


def _kind_of(hint: Any) -> Kind | None:
    """None for a type that is not supported."""
    cls, arguments = get_origin(hint) or hint, get_args(hint)
    is_alias = type(cls).__name__ in ("TypeAliasType", "NewType")  # also those of `typing_extensions`
    if cls is Union or is_alias or isinstance(cls, SelfReference):
        return Kind.UNION
    if cls is Literal:
        return Kind.CHOICE
    if not isinstance(cls, type):
        return Kind.PYDANTIC if hasattr(cls, "validate_python") else None
    if getattr(hint, "__unpacked__", False):
        return None
    if cls in CONTAINERS:
        return Kind.ROW if cls is tuple and arguments and ... not in arguments else Kind.ITEMS
    if cls in MAPPINGS:
        return Kind.ENTRIES
    if isabstract(cls) or (cls.__module__, cls.__name__) == ("pydantic.main", "BaseModel"):
        return None
    tests = {
        Kind.PYDANTIC: hasattr(cls, "model_validate") or is_pydantic_dataclass(cls),
        Kind.CHOICE: issubclass(cls, Enum),
        Kind.DATACLASS: is_dataclass(cls),
        Kind.TYPED_DICT: is_typed_dict(cls),
        Kind.ROW: issubclass(cls, tuple) and hasattr(cls, "_fields"),
        Kind.MESSAGE: hasattr(cls, "DESCRIPTOR"),
        Kind.SCALAR: cls in PLAIN_SCALARS or parser_of(cls) is not None,
    }
    return next((kind for kind, applies in tests.items() if applies), None)


def _value_of(alias: Any, arguments: tuple[Any, ...]) -> Any:
    """The type that an alias, a `NewType` or a `SelfReference` stands for."""
    if isinstance(alias, SelfReference):
        return alias.hint
    return Scope(alias, arguments).evaluated(
        alias.__supertype__ if hasattr(alias, "__supertype__") else alias.__value__
    )


def _is_required(cls: Any, name: str, hint: Any, scope: Scope) -> bool:
    """`__required_keys__` alone overlooks `Required` and `NotRequired` in annotations that are strings."""
    hint = scope.evaluated(hint)
    while (origin := get_origin(hint)) is Annotated or origin is ReadOnly:
        hint = get_args(hint)[0]
    return origin is Required or (origin is not NotRequired and name in cls.__required_keys__)
