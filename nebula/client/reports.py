"""Reads a node's reports for Nebula's own tools, which must not mistake a refused report for an empty one."""

from typing import Any

from nebula.client.blocking import NebulaClient
from nebula.errors.client import InvalidRequest


class UnknownReport(InvalidRequest):
    """The node does not have the requested report, for example because it runs an earlier release."""


def require_report(client: NebulaClient, path: str, node: int | None = None, timeout: float | None = None) -> Any:
    """Like `NebulaClient.report`, but raise a refusal instead of returning it. None if the broker is not Nebula.

    :raises ClientError: the report is refused, or no node has responded.
    """
    report = client.report(path, node=node, timeout=timeout)
    if isinstance(report, dict) and report.keys() == {"error"}:
        error = report["error"]
        error_class = UnknownReport if error.get("code") == "NEB-2401" else InvalidRequest
        raise error_class(error["text"])
    return report
