"""Runs a command: an error becomes one or two lines on stderr and an exit code, never a traceback.

Exit codes: 0 done; 1 refused or failed; 2 wrong usage; 3 no node could be reached; 10 something is not healthy;
130 ended by Ctrl-C.
"""

import errno
import io
import os
import sys
from collections.abc import Sequence

import click

from nebula.cli import advice
from nebula.cli.output import printable
from nebula.errors.client import ClientError, ConnectError, TimedOut
from nebula.errors.registry import REGISTRY
from nebula.model import NebulaError
from nebula.operations.errors import OperationFailed

FAILED, USAGE, UNREACHABLE, UNHEALTHY, INTERRUPTED = 1, 2, 3, 10, 130


def run(command: click.Command, arguments: Sequence[str]) -> int:
    """Run `command` as the program `nebula`; returns the exit code."""
    with advice.invocation():
        return _run(command, arguments)


def _run(command: click.Command, arguments: Sequence[str]) -> int:
    output = sys.stdout
    try:
        outcome = command.main(list(arguments), prog_name="nebula", standalone_mode=False)
        sys.stdout.flush()
        advice.print_cluster(only_after_dry_run=True)
        return outcome if isinstance(outcome, int) else 0
    except click.exceptions.Exit as exited:
        return exited.exit_code
    except SystemExit:
        if sys.stdout is output:
            raise
        _drop_output()  # click has handled a broken pipe, and replaced stdout
        return 0
    except click.Abort, KeyboardInterrupt:
        print(file=sys.stderr)
        return INTERRUPTED
    except click.exceptions.NoArgsIsHelpError as without_arguments:
        without_arguments.show()
        return USAGE
    except click.ClickException as error:
        advice.advise(_error_message(error))
        return error.exit_code
    except OperationFailed as failed:
        advice.advise(_error_message(click.ClickException(str(failed))))
        return FAILED
    except BrokenPipeError:
        # The reader has closed the pipe, as in `nebula ... | head`.
        _drop_output()
        return 0
    except NebulaError as error:
        if isinstance(error.__cause__, UnicodeEncodeError):
            return _not_utf8(error.__cause__)
        advice.advise("\n".join(map(printable, f"nebula: {format_error(error)}".split("\n"))))
        return UNREACHABLE if isinstance(error, ConnectError | TimedOut) else FAILED
    except UnicodeEncodeError as error:
        return _not_utf8(error)
    except OSError as error:
        _drop_output()
        click.echo(f"nebula: {error.filename or _failed_stream(error)}: {error.strerror or error}", err=True)
        return FAILED


def _not_utf8(error: UnicodeEncodeError) -> int:
    shown = str(error.object).encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace")
    click.echo(f"nebula: {shown[:200]}: this is not valid UTF-8", err=True)
    return USAGE


def _error_message(error: click.ClickException) -> str:
    """The error line and, for a usage error, a line that points to the help."""
    path = error.ctx.command_path if isinstance(error, click.UsageError) and error.ctx is not None else "nebula"
    message = no_such_option(error) if isinstance(error, click.NoSuchOption) else error.format_message()
    text = f"{path}: {' '.join(message.split())}"
    return f"{text}\nTry: {path} --help" if isinstance(error, click.UsageError) else text


def _failed_stream(error: OSError) -> str:
    """Which stream failed, if the error names no file. It cannot be a socket: those raise errors of our own."""
    full = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO)
    return "standard output" if error.errno in full else "standard input or output"


def _drop_output() -> None:
    """Give up what could not be written, so that the interpreter does not complain again when it flushes."""
    try:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    except OSError, ValueError:  # stdout is not a file, as in tests
        return


def open_streams() -> None:
    """Replace a standard stream that was closed (`>&-`) by one that fails:
    otherwise the next socket would become our output.

    Commands without output then work, and others report that theirs is closed. What goes to a closed stderr is lost.
    """
    for number, mode in ((0, os.O_WRONLY), (1, os.O_RDONLY), (2, os.O_WRONLY)):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, mode)  # the lowest number that is free, so this one
    if sys.stdin is None:
        sys.stdin = os.fdopen(0, closefd=False)
    if sys.stdout is None:
        sys.stdout = os.fdopen(1, "w", closefd=False)
    if sys.stderr is None:
        sys.stderr = os.fdopen(2, "w", closefd=False)
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors == "strict":
        sys.stdout.reconfigure(errors="backslashreplace")  # a terminal may lack letters of a group's name


def format_error(error: NebulaError) -> str:
    """Return an error's code, its description and its remedy."""
    if isinstance(error, ClientError):
        return str(error)
    text, entry = str(error), REGISTRY.get(error.code)
    if text.startswith("NEB-") or entry is None:
        return text
    message = f"{error.code} {text or entry.what}{'' if text.endswith('.') else '.'}"
    return message if getattr(error, "advises", False) else f"{message} {entry.remedy}"


# Options of Kafka's tools and kcat, and their equivalents here.

BROKER_OPTIONS = ("-b", "--brokers", "--bootstrap-server", "--bootstrap-servers", "--broker-list")
FOREIGN_OPTIONS = {
    "--offset": ("-s", "Use -s"),
    "--since": ("-s", "Use -s, as in -s 10m"),
    "--max-messages": ("-n", "Use -n"),
    "--retention": ("-c", "Set it as a config: -c retention.ms=3d"),
    "--to-earliest": ("--to", "Use --to earliest"),
    "--to-latest": ("--to", "Use --to latest"),
    "--to-datetime": ("--to", "Use --to, as in --to 2026-11-25T10:00:00"),
}
"""For each foreign option, Nebula's option and the hint to show if the command has it."""


def no_such_option(error: click.NoSuchOption) -> str:
    """The error message for an option that a command does not have."""
    name, command = error.option_name, error.ctx.command if error.ctx is not None else None
    known = [option for each in command.params for option in each.opts] if command is not None else []
    equivalent, hint = FOREIGN_OPTIONS.get(name, ("", ""))
    if name in BROKER_OPTIONS and isinstance(command, click.Group):
        hint = f"Put it after the command, as in `nebula members {BROKER_OPTIONS[0]} host:port`"
    elif name in BROKER_OPTIONS and BROKER_OPTIONS[0] in known:
        hint = f"Use {BROKER_OPTIONS[0]}"
    elif name in ("-t", "--topic") and command is not None and _takes_topic(command):
        hint = "Give the topic name as a positional argument"
    elif equivalent not in known:  # the wording of click differs between its versions
        suggestions = " or ".join(map(repr, sorted(error.possibilities or ())))
        return f"No such option {name!r}." + (f" Did you mean {suggestions}?" if suggestions else "")
    return f"No such option {name!r}. {hint}."


def _takes_topic(command: click.Command) -> bool:
    """Whether the command takes a topic as its argument."""
    return any(isinstance(each, click.Argument) and each.name in ("topic", "topics") for each in command.params)
