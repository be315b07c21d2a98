"""Argument checking, error tracebacks and result forms of the client's methods.

Each argument is checked at the call, according to the method's annotation, so all clients accept the same values and
give the same errors. A traceback ends at the caller's line, and the error for a missing argument shows the correct
call.
"""

import inspect
import re
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from dataclasses import fields
from datetime import timedelta
from functools import partial, update_wrapper, wraps
from importlib import import_module
from itertools import chain, repeat
from types import FunctionType
from typing import TYPE_CHECKING, Any, Concatenate, Literal, Protocol, cast, overload

from nebula.client.core.arguments import REQUIRED, suggest_argument
from nebula.client.core.consuming.starts import Start, start_of
from nebula.client.core.records.building import RecordKey, encoded
from nebula.client.core.values import (
    LONG,
    check_flag,
    check_integer,
    check_mapping,
    check_offsets,
    check_seconds,
    check_text,
    check_texts,
    invalid_argument,
    one_of,
    partition_name,
    partition_names,
    whole_numbers,
)
from nebula.errors.client import ClientError, InvalidArgument
from nebula.model import TopicPartition
from nebula.records.job_selection import LISTED_STATES, WAITING_STATES

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

Check = Callable[[str, Any], Any]
"""Takes an argument's name and value, and returns the value in the form that the core uses."""
SchemaKind = str
"""avro, json or protobuf."""
WorkerOrder = Literal["auto", "key", "partition"]
TopicOrder = Literal["any", "strict"]
HandlerContext = Literal["attempt", "thread"]
FoldFunction = Callable[[Any, Any], Any]
"""Takes a key's state and its next record, and returns the new state."""
ErrorTypes = type[Exception] | tuple[type[Exception], ...]
NonNegativeSpan = float | timedelta
"""Seconds. Unlike a plain float, a negative number is refused instead of counting as 0."""
Duration = float | timedelta
"""A positive number of seconds."""
_WAITING: set[object] = set()
"""The methods that `call` has marked."""
SHORTEST_S = 0.001
"""The minimum pause or timeout. With zero, the client would retry in a busy loop."""


def _where(name: str, value: Any) -> Start:
    return start_of(name, value, int(time.time() * 1000))


def _offset(name: str, value: Any) -> int:
    return check_integer(name, value, -1, LONG - 1)


def _moves(name: str, value: Any) -> dict[TopicPartition, list[int] | None]:
    if not isinstance(value, Mapping):
        raise invalid_argument(name, value, "a mapping, as in {('orders', 0): [1, 2, 3]}")
    return {
        partition_name(name, each): None if ids is None else whole_numbers(name, ids) for each, ids in value.items()
    }


def _span(name: str, value: Any) -> float:
    span = check_seconds(name, value)
    if span < SHORTEST_S:
        raise invalid_argument(name, value, f"at least {SHORTEST_S:g} s")
    return span


def _non_negative_span(name: str, value: Any) -> float:
    span = check_seconds(name, value)
    if (value.total_seconds() if isinstance(value, timedelta) else value) < 0:
        raise invalid_argument(name, value, "0 or more seconds")
    return span


def _count_or_zero(name: str, value: Any) -> int:
    return check_integer(name, value, 0)


def _count(name: str, value: Any) -> int:
    return check_integer(name, value, 1)


def _acks(name: str, value: Any) -> int:
    return -1 if value == "all" else check_integer(name, value, -1, 1)


def _one_of(*words: str) -> Check:
    return lambda name, value: one_of(name, value, words)


def _names(name: str, value: Any) -> list[str]:
    """Check a list of strings, which may be empty."""
    if isinstance(value, Iterable) and not isinstance(value, str | bytes | Mapping):
        return [check_text(name, each) for each in value]
    return check_texts(name, value)


def _urls(name: str, value: Any) -> str:
    """Check a registry's URLs. The error does not quote the value, which may hold a password."""
    if isinstance(value, str) and (not value or all(_is_url(each.strip()) for each in value.split(","))):
        return value
    raise InvalidArgument(
        f"{name} is not a URL: give one such as http://127.0.0.1:8001, and percent-encode a password in it"
    )


def _is_url(url: str) -> bool:
    from urllib.parse import urlsplit

    try:
        parts = urlsplit(url)
        return bool(
            re.fullmatch(r"https?://[!-~]+", url)
            and parts.hostname
            and parts.port != 0
            and not (parts.query or parts.fragment)
        )
    except ValueError:
        return False


def _ssl_context(name: str, value: Any) -> Any:
    if not hasattr(value, "wrap_socket"):
        raise invalid_argument(name, value, "an ssl.SSLContext, such as ssl.create_default_context(cafile='ca.pem')")
    return value


def _serializer(name: str, value: Any) -> Any:
    if not hasattr(value, "schema_id"):
        raise invalid_argument(name, value, "the result of `serializer`")
    return value


def check_error_types(name: str, value: Any) -> tuple[type[Exception], ...]:
    """Check an exception type or a tuple of them, and return a tuple."""
    kinds = value if isinstance(value, tuple) else (value,)
    if not all(isinstance(kind, type) and issubclass(kind, Exception) for kind in kinds):
        raise invalid_argument(name, value, "an exception type, or a tuple of exception types")
    return kinds


def _function(name: str, value: Any) -> Any:
    if not callable(value):
        raise invalid_argument(name, value, "a function")
    return value


def _key(name: str, value: Any) -> bytes | None:
    if not isinstance(value, RecordKey):
        raise invalid_argument(name, value, "str, bytes or a UUID")
    return encoded(value, "key")


def _tracing(name: str, value: Any) -> Any:
    if not isinstance(value, bool) and not hasattr(value, "get_tracer"):
        raise invalid_argument(name, value, "True, False, or an OpenTelemetry TracerProvider")
    if value is not False:
        try:
            import_module("opentelemetry.trace")
        except ImportError:
            from nebula.errors.extras import install_hint

            raise InvalidArgument(
                f"tracing needs OpenTelemetry, which is not installed: {install_hint('tracing')}"
            ) from None
    return value


CHECKS: dict[str, Check] = {
    "bool": check_flag, "float": check_seconds, "int": check_integer, "OffsetOrEnd": _offset, "str": check_text,
    "Where": _where, "Start": _where, "Sequence[int]": whole_numbers, "int | Sequence[int]": whole_numbers,
    "str | Sequence[str]": check_texts, "Iterable[str]": _names,
    "PartitionName": partition_name, "Iterable[PartitionName]": partition_names,
    "Mapping[PartitionName, Any]": check_offsets, "Mapping[TopicPartition, Sequence[int] | None]": _moves,
    "Mapping[str, Any]": check_mapping, "Mapping[str, str | None]": check_mapping,
    "Mapping[str, float | None]": check_mapping, "Span": _span, "AtLeastOne": _count, "Acks": _acks,
    "AtLeastZero": _count_or_zero, "ListedState": _one_of(*LISTED_STATES),
    "WaitingState": _one_of(*WAITING_STATES),
    "CodecName": _one_of("none", "gzip", "snappy", "lz4", "zstd"),
    "GroupProtocol": _one_of("classic", "consumer", "share"),
    "Isolation": _one_of("read_committed", "read_uncommitted"),
    "Mechanism": _one_of("SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN", "OAUTHBEARER"),
    "SchemaKind": _one_of("avro", "json", "protobuf"), "RegistryUrls": _urls, "SSLContext": _ssl_context,
    "Tracing": _tracing, "RecordKey": _key, "PartitionHook": _function, "FoldFunction": _function,
    "Serializer": _serializer, "WorkerOrder": _one_of("auto", "key", "partition"),
    "NonNegativeSpan": _non_negative_span, "Duration": _span, "TopicOrder": _one_of("any", "strict"),
    "HandlerContext": _one_of("attempt", "thread"), "DeadLetterHook": _function, "ErrorTypes": check_error_types,
}  # fmt: skip
"""The check for each annotation. Floats are seconds."""


def without_traceback(error: BaseException) -> BaseException:
    """The error and its causes without the lines of the library in which they arose.
    Only the client's errors and Ctrl-C lose theirs."""
    each: BaseException | None = error
    while isinstance(each, ClientError | KeyboardInterrupt):
        each.__traceback__ = None
        each.__context__ = each.__cause__
        each = each.__cause__
    return error


def raised_by(owner: object, error: BaseException) -> BaseException:
    """An error as a method of a client or a consumer raises it: with its cluster, and without a traceback."""
    if (host := getattr(owner, "_host", None)) is not None:
        host.claim(error)
    return without_traceback(error)


def as_converted(argument: Any) -> Any:
    """Cast an argument that `checked_call` has converted: its annotation describes the value before the conversion."""
    return argument


def checks_itself[F: Callable[..., Any]](method: F) -> F:
    """Mark a method that checks its arguments itself, because it is called for each record."""
    method.checks_itself = True  # type: ignore[attr-defined]
    return method


class _Arguments:
    """Checks and converts the arguments of calls to one method, according to its annotations."""

    def __init__(self, method: Callable[..., Any]) -> None:
        positional = list(inspect.signature(method).parameters.values())[1:]
        self._checks = {each.name: check_of(each.annotation) for each in positional}
        self._order = [each.name for each in positional if each.kind is each.POSITIONAL_OR_KEYWORD]
        self._rest = next((each.name for each in positional if each.kind is each.VAR_POSITIONAL), "")

    def __call__(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[Any]:
        """Convert the keyword arguments in place, and return the converted positional arguments."""
        for name, value in kwargs.items():
            kwargs[name] = self._convert(name, value)
        return [self._convert(*given) for given in zip(chain(self._order, repeat(self._rest)), args, strict=False)]

    def _convert(self, name: str, value: Any) -> Any:
        check = self._checks.get(name)
        return value if check is None else check(name, value)


def check_of(annotation: str) -> Check | None:
    """The check for arguments with this annotation; None if any value is allowed."""
    check = CHECKS.get(annotation.removesuffix(" | None"))
    if check is None or not annotation.endswith(" | None"):
        return check
    return lambda name, value: None if value is None else check(name, value)


def made[T](kind: type[T], given: Mapping[str, Any], names: list[str], others: Mapping[str, str], **known: Any) -> T:
    """Create the dataclass `kind` from keyword arguments. `known` are already validated.

    :param names: all arguments of the call, for the error.
    :param others: the arguments of a related method, as for `suggest_argument`.
    :raises TypeError: one is unknown; the message suggests a correction.
    :raises nebula.errors.InvalidArgument: one is not valid.
    """
    annotations = {field.name: str(field.type) for field in fields(kind)}  # type: ignore[arg-type]
    checked = {}
    for name, value in given.items():
        if name not in annotations or name in known:
            raise TypeError(f"unknown argument {name!r}: {suggest_argument(name, names, others)}")
        check = check_of(annotations[name])
        checked[name] = value if check is None else check(name, value)
    return kind(**known, **checked)


def checked_call[F: Callable[..., Any]](method: F, run: Callable[[Any], Any] | None = None) -> F:
    """Wrap a method with argument checks and short tracebacks. Its result is passed through `run`."""
    arguments = None if hasattr(method, "checks_itself") else _Arguments(method)

    @wraps(method)
    def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        try:
            result = method(self, *(arguments(args, kwargs) if arguments and (args or kwargs) else args), **kwargs)
            return result if run is None else run(result)
        except (ClientError, KeyboardInterrupt) as error:
            raise raised_by(self, error)  # noqa: B904  # it is the same error
        except TypeError as mismatch:
            if mismatch.__traceback__ is None or mismatch.__traceback__.tb_next is not None:
                raise
            raise TypeError(f"{mismatch}; {_suggest_call(method, kwargs)}") from None

    return cast(F, call)


def _suggest_call(method: Callable[..., Any], kwargs: Mapping[str, Any]) -> str:
    """Suggest a correction for a call whose arguments do not match the signature."""
    names = list(inspect.signature(method).parameters)[1:]
    unknown = next((name for name in kwargs if name not in names), None)
    return f"call {usage(method)}" if unknown is None else suggest_argument(unknown, names)


def usage(method: Callable[..., Any]) -> str:
    """How a method is called, with the arguments up to the last one that it needs: "publish(topic, key, value)"."""
    parameters = inspect.signature(method).parameters.values()
    positional = [each for each in parameters if each.kind is each.POSITIONAL_OR_KEYWORD]
    while positional and positional[-1].default not in (positional[-1].empty, REQUIRED):
        positional.pop()
    keywords = [each for each in parameters if each.kind is each.KEYWORD_ONLY and each.default is each.empty]
    names = [*(each.name for each in positional[1:]), *(f"{each.name}=…" for each in keywords)]
    return f"{method.__name__}({', '.join(names)})"


# One method, three forms.


class Blocks:
    """Marks a class whose methods return their results."""


class Awaits:
    """Marks a class whose methods are coroutines."""


class Fires:
    """Marks a class whose methods return Deferreds."""


class ClientMethod[**P, R](Protocol):
    """The type of a client method, for type checkers and editors."""

    @overload
    def __get__(self, instance: None, owner: Any) -> Callable[Concatenate[Any, P], Awaitable[R]]: ...
    @overload
    def __get__(self, instance: Blocks, owner: Any) -> Callable[P, R]: ...
    @overload
    def __get__(self, instance: Awaits, owner: Any) -> Callable[P, Coroutine[Any, Any, R]]: ...
    @overload
    def __get__(self, instance: Fires, owner: Any) -> Callable[P, Deferred[R]]: ...


def call[**P, T](method: Callable[Concatenate[Any, P], Awaitable[T]]) -> ClientMethod[P, T]:
    """Mark a method of a base class that waits: each client gets it in its own form."""
    method.__annotations__["return"] = re.sub(r"^Awaitable\[(.*)\]$", r"\1", method.__annotations__["return"])
    _WAITING.add(method)
    return cast(Any, method)


def adapted[C: type](adapt: Callable[[Any], Any]) -> Callable[[C], C]:
    """Give a class all marked methods that it inherits, in the form that `adapt` makes of them."""

    def fill(cls: C) -> C:
        for name, method in inspect.getmembers(cls, inspect.isfunction):
            if method in _WAITING:
                setattr(cls, name, adapt(method))
        return cls

    return fill


def implemented_by[T](function: T) -> Callable[[Any], T]:
    """Replace the decorated stub by `function`.
    With a plain assignment, pyright would keep the type of the inherited method."""
    return lambda _stub: function


def at_once[T](waiting: Awaitable[T]) -> T:
    """Run a coroutine that never suspends, because it blocks where it waits, and return its result."""
    try:
        next(waiting.__await__())
    except StopIteration as end:
        return end.value
    raise RuntimeError("a blocking call was suspended")


def not_a_coroutine[F: Callable[..., Any]](wrapper: F, method: Callable[..., Any]) -> F:
    """Hide from introspection that `wrapper` wraps an ``async def``: `unittest.mock` follows `__wrapped__`,
    and would make an AsyncMock.

    The stand-in has the globals of `method`, so that `typing.get_type_hints` still resolves the annotations.
    """

    def forward(*args: Any, **kwargs: Any) -> Any:
        return wrapper(*args, **kwargs)

    stand_in: Any = FunctionType(forward.__code__, method.__globals__, closure=forward.__closure__)
    update_wrapper(stand_in, method)
    stand_in.__signature__ = inspect.signature(method)
    del stand_in.__wrapped__
    wrapper.__wrapped__ = stand_in  # type: ignore[attr-defined]
    return wrapper


def immediate[**P, T](method: Callable[P, Awaitable[T]], may_be_awaited: bool = False) -> Callable[P, T]:
    """The blocking form of a method: it returns the result. Awaiting that is refused, unless it `may_be_awaited`."""
    return cast(Any, not_a_coroutine(checked_call(method, partial(at_once) if may_be_awaited else at_once), method))


def awaited[**P, T](method: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """The asyncio form of a method: a coroutine, which does nothing until it is awaited."""
    begin = checked_call(method)

    @wraps(method)
    async def call(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return await begin(*args, **kwargs)
        except ClientError as error:
            raise raised_by(args[0], error)  # noqa: B904  # it is the same error

    return call
