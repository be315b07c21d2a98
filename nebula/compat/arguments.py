"""Accepts the names that arguments and methods had in earlier releases, and the former order of arguments."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from nebula.compat.deprecation import warn_caller, warn_deprecated

C = TypeVar("C", bound=type)
T = TypeVar("T")
P = ParamSpec("P")


def renamed_argument(
    former: str, former_value: T | None, current: str, value: T, *, since: str, conflicts: bool = False
) -> T:
    """Return the value of an argument that has two names. The former name takes precedence, unless its value is None.

    :param conflicts: whether the call has a value under the current name that must not be overridden.
    """
    if former_value is None:
        return value
    if conflicts:
        raise TypeError(f"{former} is the deprecated name of {current}: give only {current}")
    warn_deprecated(former, since=since, advice=f"use {current}")
    return former_value


def renamed_fields(current_names: Mapping[str, str], *, since: str) -> Callable[[C], C]:
    """Let a keyword-only dataclass accept the former names of its fields, as arguments and as attributes."""

    def current_name(former: str) -> str:
        warn_deprecated(former, since=since, advice=f"use {current_names[former]}")
        return current_names[former]

    def alias(former: str) -> property:
        doc = f"The deprecated name of `{current_names[former]}`."
        return property(lambda self: getattr(self, current_name(former)), doc=doc)

    def decorate(cls: Any) -> Any:
        initialize = cls.__init__

        @wraps(initialize)
        def __init__(self: object, **given: Any) -> None:
            # `dataclasses.replace` passes every field, so a former name must take precedence.
            renamed = {current_name(former): given.pop(former) for former in current_names if former in given}
            initialize(self, **(given | renamed))

        signature = inspect.signature(initialize)
        aliases = [signature.parameters[name].replace(name=former) for former, name in current_names.items()]
        cls.__init__ = __init__
        cls.__init__.__signature__ = signature.replace(parameters=[*signature.parameters.values(), *aliases])
        for former in current_names:
            setattr(cls, former, alias(former))
        return cls

    return decorate


def renamed_method(
    former: str, method: Callable[Concatenate[Any, P], T], *, since: str
) -> Callable[Concatenate[Any, P], T]:
    """Return the method for a former name, which warns and calls `method`."""

    @wraps(method)
    def call(self: Any, /, *args: P.args, **keywords: P.kwargs) -> T:
        warn_deprecated(former, since=since, advice=f"use {method.__name__}")
        return method(self, *args, **keywords)

    return call


def ignored_argument(name: str, value: object, *, since: str) -> None:
    """Warn if a call has passed an argument that no longer has an effect."""
    if value is not None:
        warn_deprecated(name, since=since, advice="omit it, because it has no effect")


def accepts_both_poll_orders(poll: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    """Let the Twisted client's `poll(timeout, max_records)` accept the reverse order, which it has had too.

    A positional integer can mean either argument. The smallest one therefore limits the records, because a caller may
    skip those that it did not ask for. Each call that the other clients would interpret differently warns.
    """

    @wraps(poll)
    def call(self: Any, /, *args: Any, **keywords: Any) -> T:
        counts = [each for each in args if isinstance(each, int) and each > 0]
        if len(args) == 1 and "timeout" in keywords:
            keywords["max_records"], args = args[0], ()
            _warn_about_order(keywords["timeout"], keywords["max_records"])
        elif len(args) == len(counts) == 2:
            if args[0] != args[1]:
                args = args[0], min(counts)
                warn_caller(_interpretation(*args), FutureWarning)
        elif len(args) == 2 and isinstance(args[0], int) and args[0]:
            args = args[::-1]
            _warn_about_order(*args)
        elif len(args) == 1 and counts and not keywords:
            args *= 2
            _warn_about_order(*args, visible=True)
        return poll(self, *args, **keywords)

    return call


def _warn_about_order(timeout: object, max_records: object, *, visible: bool = False) -> None:
    advice = _interpretation(timeout, max_records)
    warn_deprecated("max_records as the first argument of poll", since="0.7.0", advice=advice, visible=visible)


def _interpretation(timeout: object, max_records: object) -> str:
    return f"this call is interpreted as poll(timeout={timeout}, max_records={max_records}): pass the arguments by name"
