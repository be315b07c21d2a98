"""Creates, installs and closes the `nebula` reactor."""

import select
from typing import Any

from nebula.platforms import LINUX


def new_reactor() -> Any:
    """The broker's reactor for this platform."""
    if LINUX and hasattr(select, "epoll"):  # gevent and eventlet remove it
        from nebula.broker.process.epoll import TurnReactor

        return TurnReactor()
    from nebula.broker.process.portable_reactor import PortableReactor

    return PortableReactor()


def close_reactor(reactor: Any) -> None:
    """Close the descriptors of a reactor that has stopped. Twisted leaves them to the end of the process."""
    for waker in reactor._internalReaders:
        waker.connectionLost(None)
    for poller in ("_poller", "_kq"):  # epoll's and kqueue's
        if hasattr(reactor, poller):
            getattr(reactor, poller).close()


def install() -> None:
    """Install the broker's reactor as the global one (`twistd --reactor nebula`)."""
    from twisted.internet.main import installReactor

    installReactor(new_reactor())
