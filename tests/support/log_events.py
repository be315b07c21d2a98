"""Makes a test fail if its process, or a node of a `ProcessCluster`, logs an event that cannot be formatted."""

import logging
import re

from twisted.logger import Logger, formatEvent, globalLogPublisher
from twisted.python.failure import Failure

from nebula.testing import processes

log = Logger()

RELEASED_SURPRISE = processes.SURPRISE
"""The log lines on which `ProcessCluster.close` fails in users' tests."""


class UnformattableEvent(Exception):
    """The format of a log event does not fit its fields."""


def fail_on_unformattable_events() -> None:
    """Check the events of `twisted.logger` and of `logging`, and the logs of nodes."""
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
    processes.SURPRISE = re.compile(f"{RELEASED_SURPRISE.pattern}|Unable to format event")


def _check_event(event) -> None:
    if (text := formatEvent(event)).startswith(("Unable to format event", "MESSAGE LOST")):
        _report(text)


def _report(text: str) -> None:
    """trial fails the test during which a failure is logged."""
    log.failure("A log event cannot be formatted", Failure(UnformattableEvent(text)))
