"""`nebula test`: runs a test command of any language again and again, each time with a new broker and other faults."""

import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import click

from nebula.platforms import require_posix
from nebula.testing.faults.kinds import KINDS, FaultNotInjected, RequestFault
from nebula.testing.faults.runs import FIRST_TIMEOUT_S, FaultRun, FaultSearch, calls_of
from nebula.testing.faults.search import MAX_PAUSE_S, FaultSelection, parse_faults

KIND = click.Choice(sorted(KINDS.keys() - {"crash"}))
CONNECT = "Let the command connect to $KAFKA_BOOTSTRAP_SERVERS"


@dataclass(eq=False)
class CommandRun(FaultRun):
    output: bytes = b""

    def execute(self, command: Sequence[str], nodes: int) -> CommandRun:
        from nebula.testing.faults.application import StillRunning
        from nebula.testing.threaded import Broker

        self.begin()
        with tempfile.TemporaryFile() as output, Broker(nodes) as broker:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            environ = {"NEBULA_TEST_REGISTRY": broker.registry_url}
            application = broker.start_application(command, env=environ, max_restarts=0, **streams)
            broker._intercept().applications.remove(application)  # it is the test, and has the test's own clients
            try:
                if status := application.wait(self.deadline_s):
                    self.failure = f"exit status {status}"
                else:
                    self.check_required()
            except (StillRunning, FaultNotInjected) as error:
                self.failure, self.has_hung = str(error), isinstance(error, StillRunning)
            finally:
                application.stop(timeout=1.0)
                self.end()
            output.seek(0)
            self.output = output.read()
        return self

    def report(self, lines: Sequence[str]) -> int:
        """Print the command's output and `lines`. Return the exit status."""
        click.echo(self.output, nl=False)
        click.echo(
            "\n".join([f"nebula: the command has {f'failed: {self.failure}' if self.failure else 'passed'}", *lines])
        )
        return int(bool(self.failure))


@click.command(context_settings={"allow_interspersed_args": False})
@click.option(
    "--faults",
    "count",
    default=20,
    show_default=True,
    type=click.IntRange(1),
    metavar="N",
    help="Number of runs with faults.",
)
@click.option("--seed", default=0, show_default=True, help="Seed from which the faults are drawn.")
@click.option("--replay", metavar="FAULTS", help="Run once, with the faults that a failure has printed.")
@click.option("--nodes", default=1, show_default=True, type=click.IntRange(1, 9), help="Number of nodes.")
@click.option(
    "--timeout",
    type=click.FloatRange(0, 86_400, min_open=True),
    metavar="SECONDS",
    help="Deadline of each run. By default, it follows from the first run.",
)
@click.option(
    "--kind",
    "kinds",
    multiple=True,
    type=KIND,
    metavar="FAULT",
    help="Draw only this kind of fault. Repeatable, like the next five.",
)
@click.option("--exclude", multiple=True, type=KIND, metavar="FAULT", help="Do not draw this kind of fault.")
@click.option(
    "--topic", "topics", multiple=True, metavar="PATTERN", help="Aim faults at these topics and their groups."
)
@click.option(
    "--exclude-topic", "exclude_topics", multiple=True, metavar="PATTERN", help="Keep faults from these topics."
)
@click.option("--client", "clients", multiple=True, metavar="PATTERN", help="Aim faults at these client IDs.")
@click.option(
    "--exclude-client", "exclude_clients", multiple=True, metavar="PATTERN", help="Keep faults from these client IDs."
)
@click.option(
    "--max-pause", default=MAX_PAUSE_S, show_default=True, metavar="SECONDS", help="Duration of the longest stalls."
)
@click.argument("command", nargs=-1, required=True)
def test(
    command: tuple[str, ...],
    count: int,
    seed: int,
    replay: str | None,
    nodes: int,
    timeout: float | None,
    **options: Any,
) -> int:
    """Run a test command while a broker injects faults, and find the smallest set of faults that fails it.

    Each run has a new broker, whose address is in KAFKA_BOOTSTRAP_SERVERS. The exit status is 0 if faults were injected
    and none has failed the command. The fault fail_publish is drawn only if --kind names it, because a correct program
    may exit with its error.
    """
    require_posix("`nebula test`")
    if "fail_publish" not in options["kinds"]:
        options["exclude"] += ("fail_publish",)
    try:
        selection, replayed = FaultSelection(**options), parse_faults(replay or "")
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    if replay is not None and not replayed:
        raise click.UsageError("--replay names no fault")
    if shutil.which(command[0]) is None:
        raise click.UsageError(f"{command[0]} is not a program that can be run")
    first = CommandRun((), replayed, timeout or FIRST_TIMEOUT_S).execute(command, nodes)
    if replayed or first.failure:
        return first.report(first.timeline() if replayed else ["This was the run without faults."])

    def run_test(faults: Sequence[RequestFault]) -> FaultRun:
        run = CommandRun(faults, (), timeout or search.timeout_s).execute(command, nodes)
        click.echo(
            f"{'failed' if run.failure else 'passed'} in {run.seconds:.1f} s: {calls_of(faults) or 'no faults'}",
            err=True,
        )
        return run

    search = FaultSearch(run_test, count, seed, selection)
    failed = search.find_failure("", first)
    if isinstance(failed, CommandRun):
        flags = [f"--nodes={nodes}"] * (nodes > 1) + [f"--timeout={failed.timeout_s:g}"] * failed.has_hung
        again = shlex.join(["nebula", "test", *flags, "--replay", calls_of(failed.drawn), "--", *command])
        return failed.report([*search.explain(failed), *(["Repeat it:", f"    {again}"] if failed.drawn else [])])
    for line in (*search.notes, f"{search.faults} faults injected in {search.runs} runs"):
        click.echo(f"nebula: {line}")
    if not search.faults:
        remedy = "Select faults that apply to these requests" if first.traffic.requests else CONNECT
        raise click.ClickException(f"no fault was injected. {remedy}")
    return 0
