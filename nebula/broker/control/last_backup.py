"""The time of the last complete backup, which `nebula backup create` reports, so that its age can be monitored."""

from collections.abc import Iterator
from typing import TypedDict

from nebula.broker.control.change_refusals import result_or_raise
from nebula.broker.control.view import ClusterView
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    admin_order,
    admin_report,
)
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.counters import Sample
from nebula.cluster.commands import RecordBackup


class BackupsReport(TypedDict):
    is_recorded: bool
    """Always true. The commands of 0.8.0 read it."""
    age_s: float | None
    """The age of the last complete backup; None if there is none."""
    tier_grace_ms: int | None
    """The grace period of tiered storage; None if no topic is tiered."""


class LastBackup(NodeService):
    def __init__(self, view: ClusterView, clock: DatedClock) -> None:
        self._view = view
        self._clock = clock

    def _age_s(self) -> int | None:
        """Return the age of the last backup, or None if none is recorded."""
        time_ms = self._view.state.last_backup_ms
        return max(0, self._clock.wall_ms() - time_ms) // 1000 if time_ms else None

    @admin_report("backups", AdminAcl.DESCRIBE_CLUSTER)
    def _report(self) -> BackupsReport:
        state = self._view.state
        grace_ms = state.tier_grace_ms if state.tiered & state.topics.by_id.keys() else None
        return {"is_recorded": True, "age_s": self._age_s(), "tier_grace_ms": grace_ms}

    @admin_order("backup-done", AdminAcl.ALTER_CLUSTER, "Record backup")
    async def _record(self, _restore_point: str) -> None:
        result_or_raise(await self._view.submit(RecordBackup(self._clock.wall_ms())))

    def samples(self) -> Iterator[Sample]:
        if (age_s := self._age_s()) is not None:
            yield "nebula_backup_age_seconds", (), age_s
