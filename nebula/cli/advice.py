"""Makes the commands that a command advises act on the same cluster, by adding -b to them.

Nodes, the error table and the commands all write advice, and none of them knows how the user has chosen the cluster.
So a command passes each text that may have advice to `advise`, or to `with_cluster` for standard output. Other texts,
and data such as records, never pass through here.
"""

import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager

import click
from click.core import ParameterSource

from nebula.addresses import text_of
from nebula.cli import context_files
from nebula.cli.output import printable

PARAMETER = "brokers"
COMMAND = re.compile(
    r"""`nebula (?P<quoted>(?:'[^'\n]*'|"'"|"(?!'")|[^`'"\n])+)`"""
    r"|(?<![\w`/.-])nebula (?P<words>[a-z-]+(?: [a-z-]+)?)(?=(?P<rest>.{0,10}))"
)
"""A command in backticks, whose quoted arguments may have backticks too, or the first words of one without them."""
OTHER_CLUSTER = ("login", "log")
"""The commands whose -b is not the cluster that has given the advice, or not a context."""
FOR_ADMINISTRATORS = ("nebula acl add", "`nebula acl check USER")
"""The commands in a refusal. An administrator runs them, so they must not name the context of the refused user."""
NAMES_CLUSTER = re.compile(r" (-b|--brokers|--help)\b")


class Invocation:
    """The running command, and how it has chosen its cluster."""

    def __init__(self) -> None:
        self.context: click.Context | None = None
        self.given = ""
        """The text of -b or NEBULA_BROKERS."""
        self.is_dry_run = False
        self.verbatim: set[str] = set()
        """Texts of users that look like advice."""

    def option(self) -> str:
        """The value for -b; empty if a command without it cannot reach another cluster."""
        if self.context is None:
            return ""
        source = self.context.get_parameter_source(PARAMETER)
        if source is ParameterSource.COMMANDLINE:
            return self.given
        if source is ParameterSource.ENVIRONMENT:  # it may have been set for this command alone
            return self.given if context_files.current_name() else ""
        return (context_files.current_name() or "") if len(context_files.names()) > 1 else ""

    def cluster(self) -> str:
        """The cluster's context, if it has one, and its addresses."""
        brokers = self.context.params.get(PARAMETER, ()) if self.context is not None else ()
        name, addresses = self.given or context_files.current_name() or "", ",".join(map(text_of, brokers))
        return f"{name} ({addresses})" if context_files.is_valid_name(name) else addresses

    def command_words(self, words: list[str]) -> int:
        """How many of these words name a command that accepts -b; 0 if they name none."""
        assert self.context is not None
        command, count = self.context.find_root().command, 0
        while isinstance(command, click.Group) and count < len(words) and words[0] not in OTHER_CLUSTER:
            if (inner := command.get_command(self.context, words[count])) is None:
                break
            command, count = inner, count + 1
        return count if any(each.name == PARAMETER and "-b" in each.opts for each in command.params) else 0


_running: list[Invocation] = []


@contextmanager
def invocation() -> Iterator[None]:
    """The scope of one command."""
    _running.append(current := Invocation())
    try:
        yield
    finally:
        _running.remove(current)


def note_cluster(context: click.Context, given: str) -> None:
    """Record a command's cluster. `given` is the text of -b or NEBULA_BROKERS; empty for the default."""
    for current in _running[-1:]:
        current.context, current.given = context, given


def advise(text: str, is_dry_run: bool = False) -> None:
    """Print a text that may advise commands to standard error. A dry run then ends with the name of its cluster."""
    click.echo(with_cluster(text), err=True)
    if is_dry_run:
        for current in _running[-1:]:
            current.is_dry_run = True


def print_cluster(only_after_dry_run: bool = False) -> None:
    """Name the cluster that the command would change."""
    for current in _running[-1:]:
        if current.context is not None and (current.is_dry_run or not only_after_dry_run):
            click.echo(f"cluster: {current.cluster()}", err=True)


def verbatim(text: str) -> str:
    """Make a user's text printable, and keep `with_cluster` from changing the commands that it mentions."""
    text = printable(text)
    if _running and "nebula " in text:
        _running[-1].verbatim.add(text)
    return text


def with_cluster(text: str) -> str:
    """The text, with -b in each `nebula` command that could otherwise reach another cluster."""
    current = _running[-1] if _running and "nebula " in text else None
    if current is None or not (option := current.option()):
        return text
    flag, is_context = f"-b {shlex.quote(option)}", context_files.is_valid_name(option)
    kept = [range(*found.span()) for each in current.verbatim for found in re.finditer(re.escape(each), text)]

    def add_flag(found: re.Match[str]) -> str:
        if any(found.start() in each for each in kept) or (is_context and found[0].startswith(FOR_ADMINISTRATORS)):
            return found[0]
        words = (found["quoted"] or found["words"]).split(" ")
        count = 0 if NAMES_CLUSTER.search(found[0] + (found["rest"] or "")) else current.command_words(words)
        if count and found["quoted"]:
            return f"`nebula {found['quoted']} {flag}`"
        if not count or (count == len(words) and found["rest"].startswith(":")):  # the prefix of a usage error
            return found[0]
        return " ".join(["nebula", *words[:count], flag, *words[count:]])

    return COMMAND.sub(add_flag, text)
