"""Makes a test fail if its process logs an event that cannot be formatted. `ProcessCluster` checks its nodes' logs."""

import logging

from twisted.logger import Logger, formatEvent, globalLogPublisher
from twisted.python.failure import Failure

log = Logger()


class UnformattableEvent(Exception):
    """The format of a log event does not fit its fields."""


def fail_on_unformattable_events() -> None:
    """Check the events of `twisted.logger` and of `logging`."""
    create_record = logging.getLogRecordFactory()

    def create_checked_record(*arguments, **keywords):
        record = create_record(*arguments, **keywords)
        if (record.name or "").startswith("nebula"):
            try:
                record.getMessage()
            except Exception as error:
                _report(f"{record.msg!r}: {error}")
        return record

    logging.setLogRecordFactory(create_checked_record)
    globalLogPublisher.addObserver(_check_event)


def _check_event(event) -> None:
    if (text := formatEvent(event)).startswith(("Unable to format event", "MESSAGE LOST")):
        _report(text)


def _report(text: str) -> None:
    """trial fails the test during which a failure is logged."""
    log.failure("A log event cannot be formatted", Failure(UnformattableEvent(text)))
