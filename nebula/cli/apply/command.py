"""`nebula apply`: its options, its output and its exit status."""

import os
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from nebula.backup.cluster_access import ClusterAccess
from nebula.backup.state_reader import StateReader
from nebula.cli.advice import advise
from nebula.cli.apply.current import read_all, read_declared
from nebula.cli.apply.declaration import Declaration, Mistake
from nebula.cli.apply.execution import execute_step, in_steps, validate_plan
from nebula.cli.apply.export import export_state
from nebula.cli.apply.locations import find_line, format_path
from nebula.cli.apply.own_access import check_own_access
from nebula.cli.apply.parsing import InvalidToml, normalize_text, parse_declaration, parse_toml
from nebula.cli.apply.plan import ClusterChange, Step, plan_changes
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.output import format_count, output_option, printable, show
from nebula.cli.running import UNHEALTHY
from nebula.text_files import UnclearText

SIGNS = {"create": "+", "alter": "~", "remove": "-"}
TIMEOUT_S = 60.0
"""The time for one request, which may create hundreds of topics."""
VERIFICATIONS, VERIFICATION_PAUSE_S = 10, 0.5
"""How often the cluster is read after the changes. The node that responds may apply them a little later."""
STANDARD_STREAM = "-"


@click.command()
@click.argument("file", required=False, type=click.Path(dir_okay=False, allow_dash=True))
@click.option("--yes", is_flag=True, help="Make the changes. Without --yes, only show the plan.")
@click.option("--prune", is_flag=True, help="Also remove the ACLs, quotas and configs that the file does not have.")
@click.option("--check", is_flag=True, help="Exit with status 10 if the plan has changes.")
@click.option(
    "--export", is_flag=True, help="Write the cluster's state to FILE, which must not exist, or to standard output."
)
@brokers_option
@output_option
def apply(file: str | None, yes: bool, prune: bool, check: bool, export: bool, brokers: BrokerList, output: str) -> int:
    """Make the cluster match FILE, a TOML file of topics, configs, users, ACLs and quotas (- for standard input).

    The plan marks each change that deletes records. Topics and users are never deleted. If the file has a mistake,
    nothing changes. You may interrupt the command and rerun it.
    """
    if export:
        if yes or prune or check or output != "table":
            raise click.UsageError("--export cannot be combined with --yes, --prune, --check or -o")
        return _export(file or STANDARD_STREAM, brokers)
    if file is None:
        raise click.UsageError("specify a file. To write one for the running cluster, add --export")
    if yes and check:
        raise click.UsageError("--check changes nothing, so it cannot be combined with --yes")
    name = "standard input" if file == STANDARD_STREAM else file
    try:
        text = normalize_text(sys.stdin.buffer.read() if file == STANDARD_STREAM else Path(file).read_bytes())
        document = parse_toml(text)
    except (UnclearText, InvalidToml) as wrong:
        raise click.ClickException(f"{name}: {str(wrong).rstrip('.')}. Nothing was changed.") from None
    try:
        declaration = parse_declaration(document, Path(file).parent, os.environ)
        with connect(brokers, timeout=TIMEOUT_S) as client:
            cluster = ClusterAccess(client)
            cluster.forget_other_addresses()
            changes = _show_plan(cluster, declaration, prune, yes, output)
            if changes and yes:
                _carry_out(cluster, declaration, prune, changes)
    except Mistake as mistake:
        raise click.ClickException(f"{_describe_mistake(name, text, mistake)} Nothing was changed.") from None
    _summarize(changes, yes)
    return UNHEALTHY if check and changes else 0


def _describe_mistake(name: str, text: str, mistake: Mistake) -> str:
    line = find_line(text, mistake.path)
    place = ", ".join(filter(None, (name, f"line {line}" if line else "", format_path(mistake.path))))
    return printable(f"{place}: {mistake.text}{'' if mistake.text.endswith(('.', '?')) else '.'}")


def _show_plan(cluster: ClusterAccess, file: Declaration, prune: bool, yes: bool, output: str) -> list[ClusterChange]:
    """Plan, validate and print the changes. :raises Mistake: one is not possible."""
    plan = plan_changes(file, state := read_declared(cluster, file, prune), prune)
    check_own_access(file, state.acls or (), plan.changes, os.environ.get("NEBULA_USER", ""))
    validate_plan(cluster, plan.changes, needs_permissions=yes)
    if output == "json":
        show([_json_row(change) for change in plan.changes], output)
    elif plan.changes:
        click.echo("\n".join(printable(line) for change in plan.changes for line in _lines(change)))
    for note in plan.notes:
        advise(printable(note))
    return plan.changes


def _json_row(change: ClusterChange) -> dict[str, Any]:
    return {
        "action": change.action,
        "kind": change.kind,
        "name": change.name,
        "detail": change.detail,
        "deletes_records": bool(change.deletes),
        "warning": " ".join(filter(None, (change.deletes, change.warning))) or None,
    }


def _lines(change: ClusterChange) -> list[str]:
    subject = " ".join(filter(None, (SIGNS[change.action], change.kind, change.name)))
    remarks = (("DELETES RECORDS", change.deletes), ("note", change.warning))
    return [
        f"{subject}: {change.detail}" if change.detail else subject,
        *(f"    {label}: {text}" for label, text in remarks if text),
    ]


def _carry_out(cluster: ClusterAccess, file: Declaration, prune: bool, changes: Sequence[ClusterChange]) -> None:
    """Make the changes, and verify that the cluster matches the file afterwards."""
    done = 0
    try:
        for step, some in in_steps(changes):
            execute_step(cluster, step, some)
            done += len(some)
        for _ in range(VERIFICATIONS):
            if not (left := plan_changes(file, read_declared(cluster, file, prune), prune).changes):
                return
            time.sleep(VERIFICATION_PAUSE_S)
    except BaseException as error:
        click.echo(f"stopped after at least {done:,} of {len(changes):,} changes; a rerun continues", err=True)
        if isinstance(error, Mistake):  # the cluster has changed since the validation
            raise click.ClickException(printable(f"{format_path(error.path)}: {error.text}")) from None
        raise
    raise click.ClickException(
        f"the changes were accepted, but the cluster still differs from the file in {format_count(len(left), 'place')}"
        f", such as {printable(_lines(left[0])[0])}. Check whether something else changes it, and rerun the command"
    )


def _summarize(changes: Sequence[ClusterChange], yes: bool) -> None:
    if not changes:
        return click.echo("no changes: the cluster matches the file", err=True)
    count = format_count(len(changes), "change")
    if deleting := sum(bool(change.deletes) for change in changes):
        count += f", of which {deleting:,} {'deletes' if deleting == 1 else 'delete'} records"
    advise(f"made {count}" if yes else f"would make {count}; add --yes to do it", is_dry_run=not yes)
    if yes and any(change.step is Step.CHANGE_REPLICATION for change in changes):
        advise("the cluster moves the replicas in the background; `nebula topic describe` shows them")


def _export(file: str, brokers: BrokerList) -> int:
    if file != STANDARD_STREAM and os.path.lexists(file):
        raise click.ClickException(f"{file} exists, and is not overwritten. Choose another name")
    with connect(brokers, timeout=TIMEOUT_S) as client:
        cluster = ClusterAccess(client)
        cluster.forget_other_addresses()
        state = read_all(cluster)
        is_partial = StateReader(cluster).hides_topics(state.acls)
    data = export_state(state).encode()
    if file == STANDARD_STREAM:
        click.echo(data, nl=False)
    else:
        with open(file, "xb") as new:
            new.write(data)
        click.echo(f"wrote {file}", err=True)
    if is_partial:
        raise click.ClickException(
            "the export lacks any topics that this user may not describe. For a complete one, use an administrator"
        )
    return 0
