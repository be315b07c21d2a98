"""Breaks one line of the product for a while."""

import builtins
import dis
import inspect
import textwrap
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from types import CodeType, FunctionType
from typing import Any

from tests.support.mutants.catchers import Catcher


class Stale(AssertionError):
    """The code that a mutant breaks is not there any more. Find the rule's new place, and break it there."""


@contextmanager
def edited(target: Any, old: str, new: str) -> Iterator[None]:
    """`target`, a function, method or property, runs with `new` in the place of `old` in its source.

    Everybody who holds the function sees the change, however it was imported.
    """
    function = function_of(target)
    kept = function.__code__
    function.__code__ = _compiled(function, old, new)
    try:
        yield
    finally:
        function.__code__ = kept


def function_of(target: Any) -> FunctionType:
    """The function behind a method, a property or a decorated function."""
    function: Any = target.fget if isinstance(target, property) else getattr(target, "__func__", target)
    function = inspect.unwrap(function)
    assert isinstance(function, FunctionType), target
    return function


def _compiled(function: FunctionType, old: str, new: str) -> CodeType:
    """The changed function's code. It stands in another function that has its free variables, like `__class__`."""
    source = textwrap.dedent(inspect.getsource(function))
    if source.count(old) != 1:
        raise Stale(f"{function.__qualname__} has {source.count(old)} times: {old}")
    begin = "async def " if inspect.iscoroutinefunction(function) else "def "
    source = source[source.index(begin) :].replace(old, new)
    free = ", ".join(function.__code__.co_freevars)
    outer = f"def outer({free}):\n{textwrap.indent(source, '    ')}\n    return {function.__name__}\n"
    code = compile(outer, f"<mutant of {function.__qualname__}>", "exec")
    namespace: dict[str, Any] = {}
    exec(code, dict(function.__globals__), namespace)
    found = namespace["outer"](*[None] * len(function.__code__.co_freevars))
    assert isinstance(found, FunctionType)
    global_names = {
        instruction.argval for instruction in dis.get_instructions(found) if instruction.opname == "LOAD_GLOBAL"
    }
    if unknown := global_names - function.__globals__.keys() - vars(builtins).keys():
        raise Stale(f"{function.__qualname__} does not know {unknown}")
    return found.__code__


@dataclass(frozen=True, slots=True)
class Mutant:
    """One broken rule: `new` stands in the place of `old` in the source of `target`."""

    name: str
    """What the product does wrong."""
    target: Any
    old: str
    new: str
    caught_by: tuple[Catcher, ...]
    """Each of these must notice it. The gate runs only the first, which should be the cheapest."""

    @property
    def where(self) -> str:
        """The broken function."""
        function = function_of(self.target)
        return f"{function.__module__}.{function.__qualname__}"

    def alive(self) -> AbstractContextManager[None]:
        """The product is broken until the end of the block. :raises Stale: the code is not there any more."""
        return edited(self.target, self.old, self.new)
