"""The manual's table of commands, from their names and help lines."""

import re

import click

from nebula.cli.main import COMMANDS, root

PAGES = {
    "acl": "permissions.md",
    "apply": "apply.md",
    "backup": "backup.md",
    "config": "settings.md",
    "doctor": "troubleshooting.md",
    "errors": "errors.md",
    "explain": "troubleshooting.md",
    "group": "groups.md",
    "login": "security.md",
    "members": "scaling.md",
    "mirror": "mirroring.md",
    "node": "operations.md",
    "quota": "quotas.md",
    "schedule": "schedules.md",
    "schema": "schemas.md",
    "secret": "security.md#rotate-the-secret",
    "sql": "tables.md",
    "storm": "reliability.md#chaos-testing",
    "test": "failure-tests.md#in-any-language",
    "tier": "tiered-storage.md",
    "token": "security.md#add-nodes",
    "txn": "transactions.md",
    "upgrade": "upgrades.md",
    "user": "authentication.md",
}
"""The page to which a command's row links. A command needs none."""


def with_commands(page: str) -> str:
    """Return the page with the table of commands between its two markers."""
    table = "<!-- commands -->\n| Command | Subcommands | Purpose |\n|---|---|---|\n" + "".join(map(_row, COMMANDS))
    return re.sub(r"<!-- commands -->.*?(?=<!-- end -->)", lambda _: table, page, flags=re.DOTALL)


def _row(name: str) -> str:
    context = click.Context(root)
    command = root.get_command(context, name)
    subcommands = command.list_commands(context) if isinstance(command, click.Group) else []
    shown = f"[`{name}`]({PAGES[name]})" if name in PAGES else f"`{name}`"
    return f"| {shown} | {', '.join(f'`{each}`' for each in subcommands)} | {COMMANDS[name][1].removesuffix('.')} |\n"
