"""Command groups that import a command only when it runs, and suggest the nearest command for a mistyped one."""

import difflib
from collections.abc import Mapping
from importlib import import_module
from typing import Any

import click

from nebula.cli.examples import EXAMPLES

ALIASES = {
    "ls": "list", "rm": "delete", "del": "delete", "remove": "delete", "new": "create", "add": "create",
    "make": "create", "info": "describe", "show": "describe", "get": "describe", "set": "alter", "edit": "alter",
    "pub": "produce", "publish": "produce", "send": "produce", "sub": "consume", "tail": "consume", "cat": "consume",
    "read": "consume",
}  # fmt: skip
"""Other tools' words for Nebula's commands.
An alias applies in a group that has its command, unless the group has a command with the alias's own name."""

NUMBERS = ("integer", "integer range", "float", "float range")
"""The names of click's numeric types."""


def complete_help(command: click.Command, path: str) -> click.Command:
    """Add examples to the help of `command` and its subcommands, and write NUMBER for what numeric options take."""
    lines = EXAMPLES.get(path)
    if lines is not None:
        command.epilog = "\b\n" + "\n".join(
            (f"Example{'s' if len(lines) > 1 else ''}:", *(f"  {line}" for line in lines))
        )
    for parameter in command.params:
        if isinstance(parameter, click.Option) and parameter.metavar is None and parameter.type.name in NUMBERS:
            parameter.metavar = "NUMBER"
    for name, each in getattr(command, "commands", {}).items():
        complete_help(each, f"{path} {name}")
    return command


class SuggestingGroup(click.Group):
    """A group that knows the usual other names of its commands, and suggests the nearest command for a mistyped one."""

    def __init__(self, *args: Any, aliases: Mapping[str, str] = ALIASES, **attrs: Any) -> None:
        """:param aliases: maps an alias of one or two words to a command, or to a path such as `topic list`."""
        super().__init__(*args, **attrs)
        self.aliases = aliases

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name, known = args[0], self.list_commands(ctx)
        path = self.aliases.get(name, "").split()
        if name == "help" and name not in known:
            args = [*args[1:], "--help"]
            return self.resolve_command(ctx, args) if len(args) > 1 else _help(ctx, self)
        if name in known or name.startswith("-"):
            return super().resolve_command(ctx, args)
        if len(args) > 1 and (target := self.aliases.get(f"{name} {args[1]}")):
            return self.resolve_command(ctx, [*target.split(), *args[2:]])
        if path and path[0] in known:
            return self.resolve_command(ctx, [*self._without_default(ctx, path, args[1:]), *args[1:]])
        suggestion = self._with_verb_last(ctx, args) or self._nearest(name, known)
        hint = f" Did you mean {suggestion!r}?" if suggestion else f" Commands: {', '.join(known)}."
        raise click.UsageError(f"No such command {name!r}.{hint}", ctx)

    def _nearest(self, name: str, known: list[str]) -> str | None:
        """The command whose name or alias is spelled most like `name`."""
        meanings = {alias: path for alias, path in self.aliases.items() if path.split()[0] in known}
        meanings |= {each: each for each in known}
        return next((meanings[each] for each in difflib.get_close_matches(name, meanings, 1, 0.6)), None)

    def _with_verb_last(self, ctx: click.Context, args: list[str]) -> str | None:
        """The command for `delete group billing`. If no group of commands is named, the verb is taken for a topic's."""
        for word in (*args[1:2], "topic"):
            noun = self.aliases.get(word, word).partition(" ")[0]
            if verb := _subcommand(ctx, self.get_command(ctx, noun), args[0]):
                return f"{noun} {verb}"
        return None

    def _without_default(self, ctx: click.Context, path: list[str], rest: list[str]) -> list[str]:
        """`topics` means `topic list`, but `topics create` means `topic create`.
        A command that takes arguments keeps them."""
        group = self.get_command(ctx, path[0])
        if len(path) == 1 or not rest or not isinstance(group, click.Group) or not _subcommand(ctx, group, rest[0]):
            return path
        default = group.get_command(ctx, path[1])
        takes_arguments = default is not None and any(isinstance(each, click.Argument) for each in default.params)
        return path if takes_arguments else path[:1]


def _subcommand(ctx: click.Context, group: click.Command | None, word: str) -> str | None:
    """The command of `group` that has this name or alias."""
    if not isinstance(group, SuggestingGroup):
        return None
    return next((name for name in (word, group.aliases.get(word)) if name in group.list_commands(ctx)), None)


def _help(ctx: click.Context, group: click.Group) -> tuple[str | None, click.Command | None, list[str]]:
    """Implement `nebula help`: print the group's own help."""
    click.echo(group.get_help(ctx))
    ctx.exit()


class LazyGroup(SuggestingGroup):
    """A group whose commands are in a table, which maps each name to "module:attribute" and a line of help."""

    def __init__(
        self,
        *args: Any,
        commands_at: Mapping[str, tuple[str, str]] | None = None,
        headings: Mapping[str, str] | None = None,
        listed_aliases: Mapping[str, str] | None = None,
        **attrs: Any,
    ) -> None:
        """
        :param headings: the sections of the help, by their first commands.
        :param listed_aliases: the help's lines for aliases. Each is listed after the command that it leads to.
        """
        super().__init__(*args, **attrs)
        self._listed_aliases = listed_aliases or {}
        self._headings = headings or {}
        self._commands = dict(commands_at or {})

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the commands in the order of the table, which begins with those that a newcomer needs."""
        return list(self._commands)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self._commands:
            return None
        module, _, attribute = self._commands[cmd_name][0].partition(":")
        command: click.Command = getattr(import_module(module), attribute)
        return complete_help(command, cmd_name if self.name == "root" else f"{self.name} {cmd_name}")

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands from the table: a help page imports none of them."""
        sections: dict[str, list[tuple[str, str]]] = {}
        heading, width = "Commands", max(map(len, self._commands), default=0)
        for name, (_, line) in self._commands.items():
            heading = self._headings.get(name, heading)
            sections.setdefault(heading, []).append((name.ljust(width), line))
            for alias, alias_line in self._listed_aliases.items():
                if self.aliases[alias].split()[0] == name:
                    sections[heading].append((alias, alias_line))
        for heading, rows in sections.items():
            with formatter.section(heading):
                formatter.write_dl(rows)
