"""The calls between nodes that monitoring makes."""

from nebula.broker.calls.declaration import READ_ONLY, peer_call
from nebula.broker.health.monitoring.report_types import DetailedGroupReport, NodeReport
from nebula.model import GroupID, Offset


@peer_call("time", READ_ONLY)
def read_wall_clock() -> float:
    """The receiver's wall-clock time, in seconds since the epoch."""


@peer_call("ends", READ_ONLY)
def get_high_watermarks(groups: list[GroupID], /) -> list[tuple[GroupID, Offset]]:
    """The high watermark of each of these groups that the receiver leads."""


@peer_call("account", READ_ONLY)
def get_node_report(session_id: str, replicas: int, groups: int, event: int, traffic_step: int, /) -> NodeReport:
    """The receiver's changes since these serial numbers of a session."""


@peer_call("group", READ_ONLY)
def describe_group(name: str, /) -> DetailedGroupReport | None:
    """A group that the receiver coordinates, with the lag of the latest round."""


@peer_call("current_group", READ_ONLY)
def describe_group_now(name: str, /) -> DetailedGroupReport | None:
    """A group that the receiver coordinates, with its lag measured for this call."""
