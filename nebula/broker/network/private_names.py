"""The private names of Twisted that the broker relies on, and the check of them at a node's start.

A later Twisted may rename any of them. That must not show as tracebacks under load,
or as a fast path that is silently off. `tls.py` checks the names of pyOpenSSL and cryptography.
"""

from functools import cache
from importlib import import_module

import twisted
from nebula.model import StartRefused
from nebula.platforms import LINUX

PrivateNames = dict[str, tuple[str, ...]]
"""Attributes by the full name of their class."""

FOR_SOCKETS: PrivateNames = {
    "twisted.internet.tcp.Server": ("_aborting", "_isSendBufferFull", "_maybePauseProducer", "_writeDisconnected"),
    "twisted.internet.tcp.Connector": ("_makeTransport",),
}
FOR_THE_REACTOR: PrivateNames = {
    "twisted.internet.epollreactor.EPollReactor": (
        "_disconnectSelectable",
        "_doReadOrWrite",
        "_poller",
        "_selectables",
    ),
}
FOR_TLS_ON_THE_FAST_PATH: PrivateNames = {
    "twisted.protocols.tls.TLSMemoryBIOProtocol": (
        "_appSendBuffer",
        "_flushReceiveBIO",
        "_handshakeDone",
        "_tlsConnection",
    ),
}


def _has(owner: type, name: str) -> bool:
    """Return whether a class has an attribute, or has a method that uses one of this name on its instances."""
    methods = (each for base in owner.__mro__ for each in vars(base).values() if hasattr(each, "__code__"))
    return hasattr(owner, name) or any(name in method.__code__.co_names for method in methods)


def describe_missing(wanted: PrivateNames) -> str:
    """Return a sentence that names what the installed Twisted lacks; nothing if it has everything."""
    missing: list[str] = []
    for path, names in wanted.items():
        module, _, class_name = path.rpartition(".")
        owner = getattr(import_module(module), class_name, object)
        missing += (f"{class_name}.{name}" for name in names if not _has(owner, name))
    return f"Twisted {twisted.__version__} lacks {', '.join(missing)}" if missing else ""


@cache
def require_private_names() -> None:
    """:raises StartRefused: the installed Twisted lacks a name without which no connection works."""
    missing = describe_missing(FOR_SOCKETS | (FOR_THE_REACTOR if LINUX else {}))
    if missing:
        raise StartRefused(
            f"{missing}, which Nebula needs. Install an earlier version of Twisted, or a later one of Nebula."
        )
