"""The reports of the nodes, each with the type that the node returns, so that mypy checks both sides.

The types describe this release. Read a field with `get` if nodes of the previous release leave it out.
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


CLUSTER: ReportPath[ClusterReport] = ReportPath("cluster")
EVENTS: ReportPath[EventsReport] = ReportPath("events")
MAP: ReportPath[MapResponse] = ReportPath("map")
RAFT: ReportPath[RaftResponse] = ReportPath("raft")
TOPICS: ReportPath[TopicsResponse] = ReportPath("topics")
TOPIC: ReportPath[TopicResponse] = ReportPath("topics/")
GROUPS: ReportPath[GroupsResponse] = ReportPath("groups")
GROUP: ReportPath[GroupResponse] = ReportPath("groups/")
IDLE_GROUPS: ReportPath[list[str]] = ReportPath("idle-groups/")
FAILURES: ReportPath[FailuresResponse] = ReportPath("failures")
RESTRICTED_QUEUES: ReportPath[RestrictedQueuesReport] = ReportPath("restricted-queues")
READY: ReportPath[ReadinessReport] = ReportPath("ready")
LOAD: ReportPath[LoadReport] = ReportPath("load")
LEVELS: ReportPath[LevelsReport] = ReportPath("levels")
SECURITY: ReportPath[SecurityReport] = ReportPath("security")
BACKUPS: ReportPath[BackupsReport] = ReportPath("backups")
MIRRORS: ReportPath[MirrorsReport] = ReportPath("mirrors")
MIRROR_VERIFICATION: ReportPath[VerificationReport] = ReportPath("mirror/verify/")
TIER_CHECK: ReportPath[TierCheckReport] = ReportPath("tier/check")
TIER_KEPT: ReportPath[KeptRecordsReport] = ReportPath("tier/kept")
TIER_TOPIC: ReportPath[TopicTierReport] = ReportPath("tier/topics/")
