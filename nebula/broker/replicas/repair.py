"""Automatic repair of a replica that was stopped because of corruption, while its node keeps running.

Its log is surveyed on another thread (`storage/survey.py`) and reopened as at startup: truncated at the corruption, and
without a vote until the leader has resent the rest. Only corruption is repaired. A broken invariant is a bug, and is
left for investigation.
"""

from collections.abc import Callable
from typing import Any, Literal, NamedTuple

from twisted.logger import Logger

from nebula.broker.process.jobs import JobRunner
from nebula.model import GroupID, NebulaError, Position
from nebula.storage import CorruptLog, NebulaLog
from nebula.storage.disk import Disk
from nebula.storage.small_files import JOURNAL_DAMAGED
from nebula.storage.survey import survey

FIRST_S, MAX_DELAY_S = 1.0, 3600.0
"""Seconds before a replica's first repair since the node started, and the maximum delay. The delay doubles each time,
so that a failing disk is not constantly reread and its replicas resent.
"""


class Damage(NamedTuple):
    """A replica on this node that is not whole. `health/monitoring/health_checks.py` reports it."""

    name: str
    state: Literal["repairing", "quarantined", "closed", "only copy"]
    """Closed until its log is surveyed; open, and waiting for a leader's records; closed for good;
    or serving its intact records."""
    cause: str


def quarantine_cause(log: NebulaLog) -> str:
    """Describe why `log` is in quarantine."""
    if log.quarantine_note == JOURNAL_DAMAGED:
        return "the node's journal was corrupt or truncated, so the log may lack acknowledged records"
    if log.quarantine is None or log.end() >= log.quarantine:
        return "the log was corrupt or unreadable, so it may lack acknowledged records"
    return f"bit rot on this node's disk. The log now ends at {log.end()}, but had reached {log.quarantine}"


class Repairs:
    """Repairs a node's corrupt replicas, one at a time."""

    log = Logger()

    def __init__(
        self,
        jobs: JobRunner,
        disk: Disk,
        later: Callable[[float, Callable[[], None]], Any],
        reopen: Callable[[GroupID], object],
    ) -> None:
        """`disk` is used on the thread of `jobs` only; `later` is a reactor's callLater."""
        self._jobs = jobs
        self._disk = disk
        self._later = later
        self._reopen = reopen
        self._begun: dict[GroupID, int] = {}
        """How often each replica was repaired since the node's start."""
        self._withdraw: dict[GroupID, Callable[[], None]] = {}
        """Cancels a group's repair, whether it is running or still scheduled."""

    def begin(self, group: GroupID, name: str, path: str, mark: tuple[int, Position] | None) -> None:
        """Repair the replica in `path`, which is closed, after a pause. `mark`: see `survey`."""
        times = self._begun[group] = self._begun.get(group, 0) + 1
        timer = self._later(min(FIRST_S * 2.0 ** min(times - 1, 30), MAX_DELAY_S), lambda: read())
        self._withdraw[group] = timer.cancel

        def read() -> None:
            self._withdraw[group] = self._jobs.run(survey(self._disk, path, mark), done)

        def done(_none: Any, error: BaseException | None) -> None:
            del self._withdraw[group]
            if error is None:
                self._reopen(group)
            elif isinstance(error, NebulaError):
                self.log.critical("NEB-1304 {name}: this replica cannot be repaired: {error}", name=name, error=error)
            else:  # the disk is full, or does not read
                self.log.warn("{name}: the repair failed and will be retried: {error}", name=name, error=error)
                self.begin(group, name, path, mark)

    def __contains__(self, group: GroupID) -> bool:
        """Whether `group` is being repaired or scheduled for repair. Nothing else may open its log then."""
        return group in self._withdraw

    def __len__(self) -> int:
        return len(self._withdraw)

    def forget(self, group: GroupID) -> None:
        """Cancel the repair of `group`, whose files are about to be deleted."""
        self._begun.pop(group, None)
        self._withdraw.pop(group, lambda: None)()

    def stop(self) -> None:
        """Cancel all repairs: the node stops, and its next start repairs what is left."""
        for group in list(self._withdraw):
            self.forget(group)


class CorruptionReports:
    """Logs corruption and loss of a replica's records, and stops the replica if it cannot continue."""

    log = Logger()

    def __init__(
        self, name: str, records: NebulaLog, stop: Callable[[CorruptLog], None], on_unrepairable: Callable[[], None]
    ) -> None:
        self._name, self._records, self._stop, self._on_unrepairable = name, records, stop, on_unrepairable
        self.unrepairable = ""
        """The latest corruption in a group's only replica.
        Consumers ask for the same bytes repeatedly; one line is enough."""

    def found(self, error: Exception) -> None:
        """Handle a read that failed with `error`. A corrupt replica stops, and is repaired from the others.

        A group's only replica continues, and serves its intact records. A read error that repeats is raised as
        `CorruptLog` too; any other error, such as a lack of descriptors, says nothing about the log.
        """
        if not isinstance(error, CorruptLog):
            return
        if not self._records.is_alone:
            self._stop(error)
        elif str(error) != self.unrepairable:
            self.unrepairable = str(error)
            self._on_unrepairable()
            self.log.critical(
                "NEB-1303 {name}: {error}. There is no other replica to fetch it from; "
                "the intact records are still served.",
                name=self._name,
                error=error,
            )

    def lost(self, before: Position, now: Position) -> None:
        """Records that were committed are gone: the price of write.caching after a power failure."""
        self.log.critical(
            "NEB-1307 {name}: a power failure lost records that a quorum had only in the page cache (write.caching). "
            "The high watermark moves back from {before} to {now}, and the records in between are lost on "
            "every replica.",
            name=self._name,
            before=before,
            now=now,
        )
