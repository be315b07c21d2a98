"""The audit log: authentications, denied operations and changes, one JSON object per line.

Every change is logged. Only repetitions are omitted: the same authentication or denial within a minute. No secrets are
written, because callers pass names and never contents.

Anyone can cause refusals at network speed, which would fill the disk. So each kind of refusal is limited to a number
of lines per period, and the number of omitted ones is logged. What has succeeded is never omitted for that.
"""

import json
import logging
import os
import sys
from collections import Counter
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from logging.handlers import WatchedFileHandler
from time import monotonic, time
from typing import Any, Protocol

from twisted.logger import Logger

from nebula.broker.process.limited_warnings import LimitedWarnings
from nebula.broker.process.logs import AUDIT_LOGGER
from nebula.model import StartRefused

LINES = 200
"""The maximum lines per kind of refusal and period."""
PERIOD_S = 10.0
REPEATED_S = 60.0
"""Seconds for which an identical authentication or denial is not logged again."""
MAX_RECENT_EVENTS = 10_000
"""The number of events remembered for deduplication. When it is exceeded, all are forgotten."""
MAX_NAMES_PER_LINE = 100
"""The maximum number of names per line. One request may create 2,000 topics."""
MAX_TEXT_LENGTH = 256
"""The maximum length of a logged string. Clients choose the user names that are logged."""


class Actor(Protocol):
    """The client behind an audited event, such as a `nebula.broker.kafka.connection.Caller`."""

    @property
    def principal(self) -> str: ...
    @property
    def host(self) -> str: ...


class Audit:
    """Writes a node's audit events to its log or to a file."""

    log = Logger(namespace=AUDIT_LOGGER)
    warnings = LimitedWarnings()

    def __init__(self, destination: str, node: str, seconds: Callable[[], float] = monotonic) -> None:
        """:param destination: "log" for the node's own log, "off", or the path of a file.
        :raises StartRefused: the file cannot be written.
        """
        self._node = node
        self._seconds = seconds
        self._write = self._writer_for(destination)
        self._period_end = 0.0
        self._counts: Counter[str] = Counter()
        """Refusals of each kind in this period, also those that were left out."""
        self._logged_at: dict[tuple[str, ...], float] = {}
        """When each authentication or denial was last logged."""

    def login(self, actor: Actor, mechanism: str, refused: str = "") -> None:
        """Log an authentication attempt. On failure, `refused` is the reason and `actor.principal` the claimed name."""
        self._write_unless_repeated("login", actor, mechanism, (), refused)

    def denied(self, actor: Actor, operation: str, resource: str) -> None:
        """Log a denied operation: ``denied(caller, "Write", "Topic:orders")``."""
        self._write_unless_repeated("denied", actor, operation, (resource,), "no right")

    def changed(self, actor: Actor, what: str, names: Iterable[str], refused: str = "") -> None:
        """Log a change to topics, configs, ACLs, users or similar: ``changed(caller, "CreateTopics", ["orders"])``.

        `refused` is the reason if the change failed.
        """
        self._write_event("changed", actor, what, tuple(names), refused)

    def tick(self) -> None:
        """Log how many lines were omitted in the period that has ended. Called about once a second."""
        if self._counts and self._seconds() >= self._period_end:
            for event, count in self._counts.items():
                if count > LINES:
                    self._write({**self._row("left out"), "what": event, "count": count - LINES})
            self._counts.clear()

    def _write_unless_repeated(self, event: str, actor: Actor, what: str, names: tuple[str, ...], refused: str) -> None:
        now, key = self._seconds(), (event, actor.principal, actor.host, what, refused, *names)
        if now - self._logged_at.get(key, -REPEATED_S) < REPEATED_S:
            return
        if len(self._logged_at) >= MAX_RECENT_EVENTS:
            self._logged_at.clear()
        self._logged_at[key] = now
        self._write_event(event, actor, what, names, refused)

    def _write_event(self, event: str, actor: Actor, what: str, names: tuple[str, ...], refused: str) -> None:
        self.tick()
        if refused:
            if not self._counts:
                self._period_end = self._seconds() + PERIOD_S
            self._counts[event] += 1
            if self._counts[event] > LINES:
                return
        row = {
            **self._row(event),
            "who": _truncate(actor.principal),
            "from": _truncate(actor.host.lstrip("/")),
            "what": _truncate(what),
        }
        if names:
            row["names"] = [_truncate(name) for name in names[:MAX_NAMES_PER_LINE]]
        if len(names) > MAX_NAMES_PER_LINE:
            row["more"] = len(names) - MAX_NAMES_PER_LINE
        row["outcome"] = "refused" if refused else "done"
        if refused:
            row["why"] = _truncate(refused)
        self._write(row)

    def _row(self, event: str) -> dict[str, Any]:
        timestamp = datetime.fromtimestamp(time(), UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        return {"ts": timestamp, "node": self._node, "event": event}

    def _writer_for(self, destination: str) -> Callable[[dict[str, Any]], None]:
        if destination == "off":
            return lambda _row: None
        if destination == "log":
            return self._to_log
        try:
            file = _AuditFile(destination, self._on_write_error)
        except OSError as error:
            raise StartRefused(f"NEB-1206 audit_log: cannot write {destination}: {error.strerror}") from error
        return lambda row: file.emit(logging.makeLogRecord({"msg": json.dumps(row)}))

    def _to_log(self, row: dict[str, Any]) -> None:
        details = " ".join(f"{name}={json.dumps(value)}" for name, value in row.items() if name not in ("ts", "node"))
        self.log.info("audit: {said}", said=details, audit=row)

    def _on_write_error(self, error: BaseException | None) -> None:
        self.warnings.warn(self.log, "audit", "the audit log cannot be written: {error}", error=error)


def _truncate(text: str) -> str:
    return text if len(text) <= MAX_TEXT_LENGTH else text[:MAX_TEXT_LENGTH] + "…"


class _AuditFile(WatchedFileHandler):
    """A log file that only this process's user can access. It is reopened when logrotate has moved it."""

    def __init__(self, path: str, on_write_error: Callable[[BaseException | None], None]) -> None:
        self._on_write_error = on_write_error
        super().__init__(path, encoding="utf-8")

    def _open(self) -> Any:
        return open(
            self.baseFilename, self.mode, encoding=self.encoding, opener=lambda path, flags: os.open(path, flags, 0o600)
        )

    def emit(self, record: logging.LogRecord) -> None:
        """Write a line. A failure does not stop the node."""
        try:
            super().emit(record)
        except OSError as error:  # the file was moved, and cannot be reopened
            self._on_write_error(error)

    def handleError(self, record: logging.LogRecord) -> None:
        """Report a failed write. `emit` calls this."""
        self._on_write_error(sys.exc_info()[1])
