"""Signals that stop a node's process, in order.
Twisted knows SIGINT and SIGTERM, and fails at a second one while it stops."""

import signal
from contextlib import suppress
from typing import Any

from twisted.internet.error import ReactorNotRunning
from twisted.logger import Logger

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
"""The signals that stop a node. SIGHUP arrives when its terminal is closed."""
log = Logger()


def stop_reactor(reactor: Any) -> None:
    """Stop the reactor, unless it stops already."""
    with suppress(ReactorNotRunning):
        reactor.stop()


def stop_on_signals(reactor: Any) -> None:
    """Let each of `SIGNALS` stop the reactor, from its start on.
    One that is ignored stays so: that is what nohup does."""

    def received(number: int, _frame: object) -> None:
        reactor.callFromThread(on_signal, signal.Signals(number).name)

    def on_signal(name: str) -> None:
        log.info("Received {name}, shutting down.", name=name)
        stop_reactor(reactor)

    def begin() -> None:
        for each in SIGNALS:
            if signal.getsignal(each) is not signal.SIG_IGN:
                signal.signal(each, received)

    reactor.callWhenRunning(begin)
