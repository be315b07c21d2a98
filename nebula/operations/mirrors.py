"""Creates mirrors, and reads their state. The nodes copy and compare the records; see `nebula.broker.mirrors`."""

import json
import uuid
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from nebula.errors.client import ClientError, InvalidRequest
from nebula.operations import report_paths
from nebula.operations.errors import OperationFailed
from nebula.operations.report_paths import ReportPath

if TYPE_CHECKING:
    from nebula.broker.mirrors.types import MirrorStatus, MirrorVerification
    from nebula.client import NebulaClient


def create_mirror(
    client: NebulaClient, name: str, *, topics: str, groups: str, access: bool, users: bool, readopt: bool
) -> None:
    """Create a mirror, or change its options, which the help of `nebula mirror create` explains."""
    send_operation(
        client, "create", name=name, topics=topics, groups=groups, access=access, users=users, readopt=readopt
    )


def verify_mirror(client: NebulaClient, name: str, accept: Sequence[str], compare_records: bool) -> MirrorVerification:
    """Let the nodes compare a mirror with its source, and wait for the result.

    :param accept: the obstacles to leave out, each as KIND or KIND:NAME.
    """
    (status,) = statuses(client, name)
    if status["state"] == "promoted":
        raise OperationFailed(
            f"{name} is promoted, and no longer follows its source. "
            f"`nebula mirror status {name}` shows what its promotion compared"
        )
    request = json.dumps({"name": name, "job": uuid.uuid4().hex, "accept": accept, "records": compare_records})
    while True:  # the node delays each response, so the loop needs no pause
        report = _fetch_report(client, report_paths.MIRROR_VERIFY_PREFIX + request)
        if report["verification"] is not None:
            return report["verification"]


def statuses(client: NebulaClient, name: str | None = None) -> list[MirrorStatus]:
    """Return the status of one mirror, or of all. :raises OperationFailed: there is no such mirror."""
    report = _fetch_report(client, report_paths.MIRRORS)
    found = [each for each in report["mirrors"] if name in (None, each["name"])]
    if name is not None and not found:
        known = ", ".join(each["name"] for each in report["mirrors"]) or "none"
        raise OperationFailed(f"there is no mirror {name!r}. The mirrors are: {known}")
    return found


def send_operation(client: NebulaClient, operation: str, **fields: Any) -> None:
    """Send a mirror operation to the first node that can be reached. Every operation is idempotent."""
    nodes = sorted(client.nodes(), key=lambda node: not node.running)
    for node in nodes:
        try:
            return client.order(node.id, f"mirror-{operation}", json.dumps(fields))
        except ClientError as failed:
            if failed.kafka_code is not None:
                raise OperationFailed(failed.text) from None
            if node is nodes[-1]:
                raise


def _fetch_report[ReportT](client: NebulaClient, path: ReportPath[ReportT]) -> ReportT:
    """:raises OperationFailed: the cluster is not Nebula, or refuses the report."""
    from nebula.client.reports import require_report

    try:
        report = require_report(client, path)
    except InvalidRequest as refused:
        raise OperationFailed(refused.text) from None
    if report is None:
        raise OperationFailed("this cluster is not Nebula. Pass the address of the cluster that follows, with -b")
    return report
