"""EventArchive: a node's events on disk, with a snapshot of its leaderships every minute. It outlasts the process, so
that the console can show the past.

Two files alternate and hold 8 MB together. Each line has a time, a letter and JSON: `b` the process begins, `e` an
event, `s` what the node leads at that moment. The files are never synced, because the last seconds before a power
failure are not worth a sync. Lines have no checksum, and one without the expected form is skipped.
"""

import json
import os
from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple, get_type_hints

from twisted.internet.defer import Deferred

from nebula.broker.calls.json_types import compile_validator
from nebula.broker.health.monitoring.event_log import MAX_RECENT_EVENTS, EventLog
from nebula.broker.health.monitoring.types import Event
from nebula.broker.process.jobs import JobRunner
from nebula.broker.replicas.replica_manager import Replicas
from nebula.model import NebulaError
from nebula.storage.background import Background

MAX_FILE_BYTES = 4 << 20
"""The size of each of the two files."""
RESTORED_BYTES = 256 << 10
"""The bytes that are read at startup, which hold more events than the node keeps in memory."""
SNAPSHOT_S = 60.0
MAX_EVENTS = 5_000
"""The maximum number of events in one history response. The rest of its period is a gap."""
LINES_PER_STEP = 500
"""Lines that are read before the reactor has its turn."""
EVENT_TYPES = get_type_hints(Event) | {"ts": int | float}
LedPartitions = dict[str, list[int]]
"""The partitions that a node leads, by topic."""


class ArchivedPeriod(NamedTuple):
    """One node's archive of a period."""

    led: LedPartitions | None
    """The partitions that the node led at the start; None if unknown."""
    events: list[Event]
    gaps: list[tuple[float, float]]
    kept_from: float | None


class EventArchive:
    """One node's archive. Call `flush` every second, and when the node stops."""

    def __init__(
        self,
        path: str,
        events: EventLog,
        background: Background,
        jobs: JobRunner,
        led: Callable[[], LedPartitions],
        wall_s: Callable[[], float],
    ) -> None:
        """:param led: returns the partitions that this node leads."""
        self._path, self._old = path, f"{path}.old"
        self._background = background
        self._jobs = jobs
        self._led = led
        self._wall_s = wall_s
        self._pending_lines: list[str] = []
        self._snapshot_at = 0.0
        events.restore(last_events(self._read(RESTORED_BYTES).decode("utf-8", "replace").splitlines()))
        self._append("b", {})
        events.listen(lambda event: self._append("e", event))

    def _append(self, kind: str, what: Mapping[str, object]) -> None:
        self._pending_lines.append(f"{self._wall_s():.3f} {kind} {json.dumps(what, ensure_ascii=False)}\n")

    def flush(self) -> None:
        """Write the lines that were added since the last call."""
        now = self._wall_s()
        if now - self._snapshot_at >= SNAPSHOT_S:
            self._snapshot_at = now
            self._append("s", self._led())
        if self._pending_lines:
            lines, self._pending_lines = self._pending_lines, []
            self._background.submit(lambda: self._write(lines), lambda _error: None)

    def _write(self, lines: list[str]) -> None:
        """Write lines, on the background file thread. A full disk loses events, and nothing else."""
        with suppress(OSError):
            descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
            with open(descriptor, "ab") as file:
                file.write("".join(lines).encode())
                size = file.tell()
            if size > MAX_FILE_BYTES:
                os.replace(self._path, self._old)

    def _read(self, max_bytes: int = 2 * MAX_FILE_BYTES) -> bytes:
        """The newest `max_bytes` of both files."""
        data = b""
        for path in (self._path, self._old):
            with suppress(OSError), open(path, "rb") as file:
                file.seek(max(0, file.seek(0, os.SEEK_END) - (max_bytes - len(data))))
                data = file.read() + data
        return data

    def past(self, since_ms: int, until_ms: int) -> Deferred[ArchivedPeriod]:
        """Read the archive of a period. Peers request it with the call "past"."""
        done: Deferred[ArchivedPeriod] = Deferred()

        def read() -> Generator[None, None, ArchivedPeriod]:
            lines = self._read().decode("utf-8", "replace").splitlines()
            yield
            return (yield from past(lines + waiting, since_ms / 1000, until_ms / 1000))

        def on_done(period: ArchivedPeriod | None, error: BaseException | None) -> None:
            if period is not None:
                done.callback(period)
            else:
                done.errback(error or NebulaError("the node is stopping"))

        waiting = list(self._pending_lines)
        self._jobs.run(read(), on_done)
        return done


def led_by(replicas: Replicas) -> LedPartitions:
    """The partitions that a node leads."""
    partitions: LedPartitions = {}
    for _group, (topic, index) in sorted(replicas.leading.items()):
        partitions.setdefault(topic, []).append(index)
    return partitions


def parsed(line: str) -> tuple[float, str, str] | None:
    """The time, the letter and the JSON of a line; None if it was torn."""
    parts = line.split(" ", 2)
    try:
        return (float(parts[0]), parts[1], parts[2]) if len(parts) == 3 and line.rstrip().endswith("}") else None
    except ValueError:
        return None


def _decoded(kind: str, text: str) -> Any:
    """The JSON of a line; None if it does not have the form that its letter requires."""
    try:
        value = json.loads(text)
    except ValueError:
        return None
    if not isinstance(value, dict):
        return None
    if kind == "e":
        is_valid = Event.__required_keys__ <= value.keys() and all(
            isinstance(value[name], types) for name, types in EVENT_TYPES.items() if name in value
        )
    else:
        is_valid = all(map(compile_validator(list[int]), value.values()))
    return value if is_valid else None


def last_events(lines: Iterable[str]) -> list[Event]:
    """The newest events among some lines."""
    rows = [row for row in map(parsed, lines) if row is not None and row[1] == "e"]
    return [event for _at, kind, text in rows[-MAX_RECENT_EVENTS:] if (event := _decoded(kind, text))]


def past(lines: list[str], since: float, until: float) -> Generator[None, None, ArchivedPeriod]:
    """Extract a period from the archive's lines."""
    led: dict[tuple[str, int], None] | None = None
    events: list[Event] = []
    gaps: list[tuple[float, float]] = []
    first = before = None
    known = -1
    for number, line in enumerate(lines):  # lines before the last snapshot need not be decoded
        if " s {" in line[:24] and (row := parsed(line)) and row[0] <= since:
            known = number
    for number, line in enumerate(lines):
        if number % LINES_PER_STEP == 0:
            yield
        row = parsed(line)
        if row is None:
            continue
        at, kind, text = row
        first = at if first is None else first
        if kind == "b" and before is not None and before < until and at > since:
            gaps.append((before, at))
        before = at
        if at > until or number < known or (value := _decoded(kind, text)) is None:
            continue
        if at > since and kind == "e" and len(events) < MAX_EVENTS:
            events.append(value)
        elif at > since and kind == "e":
            gaps.append((at, until))
            break
        elif at <= since and kind == "s":
            led = {(topic, index): None for topic, indices in value.items() for index in indices}
        elif at <= since and kind == "b":
            led = {}
        elif at <= since and kind == "e" and led is not None:
            _apply_event(led, value)
    if gaps and gaps[0][0] <= since:
        led = None
    found: LedPartitions | None = None if led is None else {}
    for topic, index in led or ():
        assert found is not None
        found.setdefault(topic, []).append(index)
    return ArchivedPeriod(found, events, gaps, first)


def _apply_event(led: dict[tuple[str, int], None], event: Event) -> None:
    """Apply an event to the set of partitions that are led."""
    topic, _, index = (event["group"] or "").rpartition("-")
    if event["kind"] == "raft" and topic and index.isdecimal():
        if event["type"] == "elected":
            led[topic, int(index)] = None
        else:
            led.pop((topic, int(index)), None)
