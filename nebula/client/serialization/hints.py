"""Evaluates annotations, so that no quoted name is left in them, and no type parameter whose type is known.

`typing.get_type_hints` is not enough. It leaves type parameters in place, and since Python 3.14 it takes a property or
a field's default for the type of the same name, as in `date: date | None = None`.
"""

import sys
from annotationlib import Format, ForwardRef, call_annotate_function, get_annotations
from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from operator import is_
from types import CellType, FunctionType
from typing import Annotated, Any, Literal, TypeVar, Union, get_args, get_origin


class SelfReference:
    """A quoted name within its own value, as in `Tree = list["Tree"] | int`."""

    hint: Any


class Scope:
    """The names and the type arguments that apply within a class, an alias or a `NewType`."""

    def __init__(self, owner: Any = None, arguments: tuple[Any, ...] = ()) -> None:
        """:raises TypeError: the owner has a type parameter such as `*Ts` or `**P`."""
        self.owner = owner
        self._globals = getattr(sys.modules.get(getattr(owner, "__module__", "")), "__dict__", {})
        self._locals = {each.__name__: each for each in getattr(owner, "__type_params__", ())}
        if isinstance(owner, type):
            is_local = owner.__qualname__.endswith(f"<locals>.{owner.__name__}")
            self._locals |= ({owner.__name__: owner} if is_local else {}) | _without_members(owner)
        self._variables: dict[TypeVar, Any] = {}
        self._evaluating: dict[str, SelfReference] = {}
        for at, parameter in enumerate(getattr(owner, "__parameters__", ())):
            if not isinstance(parameter, TypeVar):
                raise TypeError(f"the type parameter {parameter} does not stand for one type")
            self._variables[parameter] = self.evaluated(
                arguments[at] if at < len(arguments) else implied_type(parameter)
            )

    def evaluated(self, hint: Any) -> Any:
        """:raises Exception: whatever the evaluation of a quoted name raises, mostly NameError."""
        if isinstance(hint, str | ForwardRef):
            return self._evaluated_name(ForwardRef(hint, is_class=True) if isinstance(hint, str) else hint)
        if isinstance(hint, TypeVar):
            return self._variables.get(hint, hint)
        if self._variables and hasattr(hint, "model_fields") and isinstance(hint, type):
            # pydantic makes a class of `Page[T]`, and has no public way to give it its argument later.
            if any(self._variables.get(each, Any) is not Any for each in variables_in(hint, [])):
                raise TypeError(f"the model {hint.__name__} has a type parameter of {self.owner.__name__}")
        origin, arguments = get_origin(hint), get_args(hint)
        if not arguments or origin is Literal or getattr(hint, "__unpacked__", False):
            return hint
        types = arguments[:1] if origin is Annotated else arguments
        # Python fills in a default as it is written, so in `class Pair[T, U = list[T]]` only Pair's scope knows T.
        parameters = vars(origin).get("__parameters__", ()) if isinstance(origin, type) else ()
        parameters = parameters if isinstance(parameters, tuple) else ()  # that of `Union` is a descriptor
        defaults = {at: each.__default__ for at, each in enumerate(parameters) if each.has_default()}
        own = (each if each is defaults.get(at) else self.evaluated(each) for at, each in enumerate(types))
        found = (*own, *arguments[len(types) :])
        return hint if all(map(is_, found, arguments, strict=True)) else origin[found if found[1:] else found[0]]

    def _evaluated_name(self, name: ForwardRef) -> Any:
        if (text := name.__forward_arg__) in self._evaluating:
            return self._evaluating[text]
        reference = self._evaluating[text] = SelfReference()
        try:
            reference.hint = self.evaluated(name.evaluate(globals=self._globals, locals=self._locals))
        finally:
            del self._evaluating[text]
        return reference.hint


def variables_in(hint: Any, seen: list[Any]) -> Iterator[TypeVar]:
    """The type parameters in a hint, and in the fields of the models within it."""
    if isinstance(hint, TypeVar):
        yield hint
    elif hint not in seen:
        seen.append(hint)
        for part in get_args(hint) or [each.annotation for each in getattr(hint, "model_fields", {}).values()]:
            yield from variables_in(part, seen)


def implied_type(parameter: Any) -> Any:
    """The type of a parameter without an argument. Without any limits it stays the parameter, which has no form."""
    if parameter.has_default():
        return parameter.__default__
    return Union[parameter.__constraints__] if parameter.__constraints__ else parameter.__bound__ or parameter  # noqa: UP007


def is_typed_dict(cls: Any) -> bool:
    """Unlike `typing.is_typeddict`, this knows those of `typing_extensions`."""
    return hasattr(cls, "__required_keys__")


def declarations(cls: Any, arguments: tuple[Any, ...]) -> dict[str, tuple[Any, Scope]]:
    """Each annotation of a dataclass, typed dict or named tuple, with the scope of the class that declares it."""
    scopes = list(_lineage(cls, arguments))
    if not is_typed_dict(cls):
        scopes.sort(key=lambda each: -cls.__mro__.index(each.owner))
    found: dict[str, tuple[Any, Scope]] = {}
    for scope in scopes:
        if "NoExtraItems" not in repr(getattr(scope.owner, "__extra_items__", "NoExtraItems")):
            raise TypeError(f"{scope.owner.__name__} has extra_items")
        for name, hint in _annotations(scope.owner).items():
            # The annotations of a typed dict repeat those of its bases.
            if not (is_typed_dict(cls) and name in found and found[name][0] == hint):
                found[name] = hint, scope
    return found


def _lineage(cls: Any, arguments: tuple[Any, ...]) -> Iterator[Scope]:
    """The scopes of a class's bases that have fields, and then its own."""
    scope = Scope(cls, arguments)
    for base in vars(cls).get("__orig_bases__", cls.__bases__):
        parent = get_origin(base) or base
        if is_dataclass(parent) or is_typed_dict(parent) or hasattr(parent, "_fields"):
            yield from _lineage(parent, get_args(scope.evaluated(base)))
    yield scope


def _annotations(cls: Any) -> dict[str, Any]:
    """A class's own annotations, in which its members hide no type. An unknown name is a `ForwardRef`."""
    annotate = cls.__annotate__
    if not isinstance(annotate, FunctionType) or "__classdict__" not in annotate.__code__.co_freevars:
        return get_annotations(cls, format=Format.FORWARDREF)
    cells = dict(zip(annotate.__code__.co_freevars, annotate.__closure__ or (), strict=True))
    cells["__classdict__"] = CellType(_without_members(cls))
    annotate = FunctionType(annotate.__code__, annotate.__globals__, closure=tuple(cells.values()))
    return call_annotate_function(annotate, Format.FORWARDREF)


def _without_members(cls: Any) -> dict[str, Any]:
    """A class's namespace without its methods, its properties and the defaults of its fields."""
    names = {each.name for each in fields(cls)} if is_dataclass(cls) else ()
    return {name: each for name, each in vars(cls).items() if name not in names and not hasattr(type(each), "__get__")}
