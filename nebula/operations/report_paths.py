"""The reports that commands fetch, with their handlers' return types, so that mypy checks both sides.

`make reference` generates this module from the declarations, for the names that the package uses. The types describe
this release. Read a field with `get` if nodes of the previous release leave it out.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from nebula.broker.admin.responses.cluster import ClusterResponse
    from nebula.broker.admin.responses.events import EventsResponse
    from nebula.broker.admin.responses.groups import FailuresResponse, GroupResponse, GroupsResponse
    from nebula.broker.admin.responses.lists import ResponseTime
    from nebula.broker.admin.responses.partitions import MapResponse, RaftResponse
    from nebula.broker.admin.responses.topics import TopicResponse, TopicsResponse
    from nebula.broker.control.cluster_level import LevelsReport
    from nebula.broker.control.last_backup import BackupsReport
    from nebula.broker.health.load.types import LoadReport
    from nebula.broker.health.monitoring.restricted_queues import RestrictedQueuesReport
    from nebula.broker.health.monitoring.types import ReadinessReport
    from nebula.broker.mirrors.types import MirrorsReport, VerificationReport
    from nebula.broker.security.cluster_secret.report_types import SecurityReport
    from nebula.broker.tiers.service import KeptRecordsReport, TierCheckReport, TopicTierReport

    class ClusterReport(ClusterResponse, ResponseTime): ...

    class EventsReport(EventsResponse, ResponseTime): ...


class ReportPath[ReportT](str):
    """The path of a report of type `ReportT`."""

    def __add__(self, suffix: str) -> ReportPath[ReportT]:
        """Append a name or a query."""
        return ReportPath(f"{self}{suffix}")


BACKUPS: ReportPath[BackupsReport] = ReportPath("backups")
CLUSTER: ReportPath[ClusterReport] = ReportPath("cluster")
EVENTS: ReportPath[EventsReport] = ReportPath("events")
FAILURES: ReportPath[FailuresResponse] = ReportPath("failures")
GROUPS: ReportPath[GroupsResponse] = ReportPath("groups")
GROUPS_PREFIX: ReportPath[GroupResponse] = ReportPath("groups/")
IDLE_GROUPS_PREFIX: ReportPath[list[str]] = ReportPath("idle-groups/")
LEVELS: ReportPath[LevelsReport] = ReportPath("levels")
LOAD: ReportPath[LoadReport] = ReportPath("load")
MAP: ReportPath[MapResponse] = ReportPath("map")
MIRROR_VERIFY_PREFIX: ReportPath[VerificationReport] = ReportPath("mirror/verify/")
MIRRORS: ReportPath[MirrorsReport] = ReportPath("mirrors")
RAFT: ReportPath[RaftResponse] = ReportPath("raft")
READY: ReportPath[ReadinessReport] = ReportPath("ready")
RESTRICTED_QUEUES: ReportPath[RestrictedQueuesReport] = ReportPath("restricted-queues")
SECURITY: ReportPath[SecurityReport] = ReportPath("security")
TIER_CHECK: ReportPath[TierCheckReport] = ReportPath("tier/check")
TIER_KEPT: ReportPath[KeptRecordsReport] = ReportPath("tier/kept")
TIER_TOPICS_PREFIX: ReportPath[TopicTierReport] = ReportPath("tier/topics/")
TOPICS: ReportPath[TopicsResponse] = ReportPath("topics")
TOPICS_PREFIX: ReportPath[TopicResponse] = ReportPath("topics/")
