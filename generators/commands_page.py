"""The manual's table of commands, from their names and help lines."""

from __future__ import annotations

import re

import click

from nebula.cli.main import COMMANDS, root

PAGES = {
    "test": "failure-tests.md#in-any-language",
    "storm": "reliability.md#chaos-testing", "node": "operations.md", "group": "groups.md", "sql": "tables.md",
    "schema": "schemas.md", "txn": "transactions.md", "backup": "backup.md", "mirror": "mirroring.md",
    "tier": "tiered-storage.md", "acl": "permissions.md", "quota": "quotas.md", "members": "scaling.md",
    "doctor": "troubleshooting.md",
    "explain": "troubleshooting.md", "upgrade": "upgrades.md", "user": "authentication.md",
    "secret": "security.md#rotate-the-secret",
    "apply": "apply.md",
    "token": "security.md#add-nodes",
    "login": "security.md", "errors": "errors.md", "config": "settings.md", "schedule": "schedules.md",
}  # fmt: skip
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
