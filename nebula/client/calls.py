"""What the calls of all three clients have in common: how their arguments become what the core works with."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import fields
from typing import TYPE_CHECKING, Any

from nebula.client.checked_calls import made
from nebula.client.core.arguments import REQUIRED
from nebula.client.core.client import Consume
from nebula.client.core.dead_letters import Rules
from nebula.client.core.network import Address, addresses_of
from nebula.client.core.settings import Settings
from nebula.client.core.values import refused, whole
from nebula.errors.client import InvalidArgument

if TYPE_CHECKING:
    from nebula.client.core.network import Brokers

HERE = "127.0.0.1"
OF_CLIENT = dict.fromkeys((field.name for field in fields(Settings)), "it is an argument of the client")
OF_CONSUME = dict.fromkeys(
    (
        "partition", "offset", "until", "until_end", "group", "timeout",
        *(field.name for field in fields(Consume) if field.name not in ("partitions", "start", "end", "group")),
    ),
    "it is an argument of consume",
)  # fmt: skip
"""Where arguments belong that are given to the other of these calls."""


def required(value: Any, call: str) -> None:
    """:raises TypeError: there is no value, as if the argument had no default."""
    if value is REQUIRED:
        raise TypeError(f"{call}() missing 1 required positional argument: 'value'; call {call}(topic, key, value)")


def cluster(
    brokers: Brokers | None, port: int | None, seeds: Iterable[tuple[str, int]], settings: dict[str, Any]
) -> tuple[list[Address], Settings]:
    """The addresses and settings of a new client. `host` is another name of `brokers`."""
    host = settings.pop("host", None)
    if host is not None and brokers is not None:
        raise TypeError("host is another name of brokers: give one of them")
    brokers = host if brokers is None else brokers
    port = None if port is None else whole("port", port, 1, 65535)
    addresses = addresses_of(HERE if brokers is None else brokers, port)
    known = made(Settings, settings, list(OF_CLIENT), OF_CONSUME)
    if known.password and not known.user:
        raise InvalidArgument("there is a password, and no user: give both")
    return [*addresses, *(address for pair in seeds for address in addresses_of(pair))], known


def tls_context(value: Any) -> Any:
    """The `ssl_context` of a client. :raises InvalidArgument: it is another thing, such as the name of a file."""
    if value is not None and not hasattr(value, "wrap_socket"):
        raise refused(
            "ssl_context", value, "an ssl.SSLContext, as ssl.create_default_context(cafile='ca.pem') makes it"
        )
    return value


def reading(
    topic: Any, partition: Any, offset: Any, until: Any, until_end: bool, group: str | None, more: dict[str, Any]
) -> Consume:
    """What `consume` is asked for, with arguments that are checked."""
    if until_end and until is not None:
        raise TypeError("until_end is until='latest': give one of them")
    known = {"partitions": partition, "start": offset, "end": until, "until_end": until_end, "group": group}
    given = made(Consume, more, list(OF_CONSUME), OF_CLIENT, **known)
    given.check(topic)
    return given


def rules(topic: str | None, errors: Any, tries: int | None, pause: float) -> Rules:
    """The rules of `dead_letters`."""
    kinds = errors if isinstance(errors, tuple) else (errors,)
    if not all(isinstance(kind, type) and issubclass(kind, Exception) for kind in kinds):
        raise refused("errors", errors, "a type of exceptions, or a tuple of such types")
    return Rules(topic, kinds, tries, pause)
