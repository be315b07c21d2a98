"""Says what fills a disk that is full, or nearly so."""

from collections.abc import Iterator
from shlex import quote
from typing import TYPE_CHECKING

from nebula.cli.doctor.findings import Finding
from nebula.errors.client import ClientError
from nebula.errors.words import printable
from nebula.operations import report_paths
from nebula.operations.reports import fetch_report
from nebula.operations.topic_changes import retention_status

if TYPE_CHECKING:
    from nebula.broker.admin.responses.topics import RetentionStatus
    from nebula.client import NebulaClient

MAX_LISTED = 3
MIN_SHARE = 0.1
"""A topic is left out if it has less than this share of the largest one's size."""


def largest_topic_findings(client: NebulaClient) -> Iterator[Finding]:
    """The retention of each of the largest topics, with the command that limits it."""
    try:
        report = fetch_report(client, report_paths.TOPICS + f"?sort=-bytes&rows={MAX_LISTED}")
    except ClientError as error:
        yield Finding("unknown", "retention", None, f"the largest topics are unknown: {error.text or error.what}")
        return
    rows = [(row["topic"], row["bytes"]) for row in (report["rows"] if report else ()) if row["bytes"]]
    for name, size in rows:
        if size >= MIN_SHARE * rows[0][1] and (status := retention_status(client, name)) is not None:
            yield Finding("warn", "retention", None, f"{name}: {status['text']}", _advice(status))


def _advice(status: RetentionStatus) -> str:
    if status["delayed_by"]:
        name = quote(printable(status["delayed_by"][0]))
        return f"Let those groups catch up. To see what deleting an unused one frees, run `nebula group delete {name}`."
    return f"To delete its old records, run {status['command']}." if status["command"] else ""
