"""The dead letters and waiting retries of groups, as `nebula doctor` and `nebula explain` report them."""

from collections.abc import Iterator
from contextlib import suppress
from shlex import quote
from typing import TYPE_CHECKING

from nebula.cli.advice import verbatim
from nebula.cli.doctor.findings import Finding
from nebula.errors.client import ClientError
from nebula.errors.words import format_count, format_duration, join_names
from nebula.operations import report_paths
from nebula.operations.reports import REPORT_TIMEOUT_S, fetch_report

if TYPE_CHECKING:
    from nebula.broker.admin.responses.groups import FailureNumbers, GroupFailures
    from nebula.client import NebulaClient

FAILURE_CHECKS = "dead_letters", "retries", "letter_retention"
"""The checks of `nebula doctor` that have a finding for each group or topic."""
LISTED_ERRORS = 5
TIMEOUT_S = 5.0
"""The nodes may have to read the letters first."""


def failure_findings(client: NebulaClient, node: int | None) -> Iterator[Finding]:
    """Name the groups with failures, and the topics whose letters expire. Neither changes the exit status."""
    try:
        report = fetch_report(client, report_paths.FAILURES + "?sort=-dead_letters&rows=500", node, TIMEOUT_S)
    except ClientError as error:
        yield Finding("unknown", "failures", None, f"not checked: {error.text or error.what}")
        return
    if report is None:
        return
    queues = _steerable_queues(client) if any(row["dead_letters"] for row in report.get("rows", ())) else set()
    for row in report.get("rows", ()):
        group = row["group"]
        subject = f"The group {group} has" if group else "Consumers without a group have"
        if row["dead_letters"]:
            errors = f"`nebula explain {quote(group)}` lists their errors. " if group else ""
            text = f"{subject} {_letters(row, report['uncounted'])}."
            yield Finding("warn", "dead_letters", None, text, errors + _resend_advice(group, row, group in queues))
        if row["waiting_retries"]:
            text = f"{subject} {format_count(row['waiting_retries'], 'job')} waiting for a retry."
            yield Finding("warn", "retries", None, text, f"`nebula job list {quote(group)}` lists them.")
    for each in report.get("expiring", ()):
        text = f"The topic {each['topic']} deletes dead letters after {format_duration(each['retention_ms'] / 1000)}."
        todo = f"To keep them, run `nebula topic alter {each['topic']} -c retention.ms=-1`."
        yield Finding("warn", "letter_retention", None, text, todo)
    if report.get("uncounted"):
        yield Finding("unknown", "failures", None, _uncounted(report["uncounted"]))
    elif report.get("rows") == []:
        yield Finding("ok", "failures", None, "no dead letters")


def describe_failures(client: NebulaClient, group: str, failures: GroupFailures) -> Iterator[str]:
    """The lines of `nebula explain` for the field `failures` of a group's report."""
    if failures["waiting_retries"]:
        yield f"It has {format_count(failures['waiting_retries'], 'job')} waiting for a retry."
        if retries := failures.get("retry_errors"):
            rows = [(row["jobs"], row["filter"] and row["error"]) for row in retries]
            yield from _error_lines(rows, failures["waiting_retries"])
            name = quote(group)
            yield f"`nebula job list {name}` lists them, and `nebula job retry {name} --all --yes` runs them now."
    if failures["dead_letters"]:
        yield f"It has {_letters(failures, failures['uncounted'])}."
        rows = [(row["letters"], row["pattern"] and row["error"]) for row in failures["errors"]]
        yield from _error_lines(rows, failures["dead_letters"])
        yield _resend_advice(group, failures, group in _steerable_queues(client))
    elif failures["uncounted"]:
        yield f"It may have dead letters: {_uncounted(failures['uncounted'])}."


def describe_failed_jobs(client: NebulaClient, group: str) -> Iterator[str]:
    """The lines of `nebula explain` without the group's report, which needs a permission on the cluster."""
    counts = client.list_jobs(group, limit=0, timeout=TIMEOUT_S).counts
    for state, noun, rest in ("retrying", "job", " waiting for a retry"), ("dead", "dead letter", ""):
        if (count := counts[state]) != 0:
            what = f"may have {noun}s" if count is None else f"has {format_count(count, noun)}"
            yield f"It {what}{rest}. `nebula job list {quote(group)} --state {state}` lists them."


def _error_lines(rows: list[tuple[int, str]], total: int) -> Iterator[str]:
    """The first of some counts with their errors. An empty error stands for all others."""
    listed = rows[:LISTED_ERRORS]
    for count, error in listed:
        yield f"  {count:{len(f'{listed[0][0]:,}')},}  {verbatim(error) if error else 'other errors'}"
    if listed and (rest := total - sum(count for count, _error in listed)) > 0:
        yield f"  and {rest:,} more"


def _letters(row: FailureNumbers, uncounted: int) -> str:
    topics = join_names([each["topic"] for each in row["topics"]]) if row["topics"] else "topics that you may not see"
    return f"{'at least ' if uncounted else ''}{format_count(row['dead_letters'], 'dead letter')} in {topics}"


def _steerable_queues(client: NebulaClient) -> set[str]:
    """The queues for which `nebula job resend` is known to work."""
    with suppress(ClientError):  # `nebula topic resend` works for any group
        return {each.name for each in client.groups(timeout=REPORT_TIMEOUT_S) if each.protocol == "share"}
    return set()


def _resend_advice(group: str, row: FailureNumbers, is_steerable: bool) -> str:
    if is_steerable:
        return f"Fix the cause, then run `nebula job resend {quote(group)} --all --yes`."
    topic = row["topics"][0]["topic"] if len(row["topics"]) == 1 else "TOPIC"
    return f"Fix the cause, then run `nebula topic resend {topic} --group {quote(group)} --yes`."


def _uncounted(partitions: int) -> str:
    return f"the letters in {format_count(partitions, 'partition')} could not be counted yet"
