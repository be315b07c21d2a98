"""`nebula config`: what can be set on a node and on a topic, from the definitions the broker itself goes by."""

from __future__ import annotations

import difflib
import os
from collections.abc import Iterable

import click

from nebula.addresses import text_of
from nebula.cli.command_groups import SuggestingGroup
from nebula.cli.output import output_option, show, show_one


@click.group(cls=SuggestingGroup)
def config() -> None:
    """List and explain node settings and topic configs."""


@config.command("topic", short_help="List topic configs, or explain one.")
@click.argument("name", required=False)
@output_option
def topic(name: str | None, output: str) -> None:
    """List all topic configs. With NAME, explain that config."""
    from nebula.cluster.configs import DEFINITIONS

    if name is None:
        show([{"name": d.name, "type": d.type, "default": d.default} for d in DEFINITIONS.values()], output)
        return
    definition = DEFINITIONS.get(name)
    if definition is None:
        raise click.UsageError(f"There is no topic config {name!r}.{_near(name, DEFINITIONS, 'nebula config topic')}")
    row = {"name": definition.name, "type": definition.type, "default": definition.default}
    show_one({**row, "values": list(definition.choices) or None, "meaning": definition.doc}, output)


@config.command("node", short_help="List node settings, or explain one.")
@click.argument("name", required=False)
@output_option
def node(name: str | None, output: str) -> None:
    """List all node settings with their flags, environment variables and TOML keys. With NAME, explain that setting."""
    from nebula.broker.settings import ALIASES
    from nebula.cli.settings_reference import rows, with_deprecated_names

    known = {row["key"]: row for row in rows()}
    if name is None:
        listed = [{key: row[key] for key in ("key", "flag", "variable", "default")} for row in known.values()]
        show(with_deprecated_names(listed) if output == "json" else listed, output)
        return
    key = name.removeprefix("--").replace("-", "_")
    row = known.get(ALIASES.get(key, key))
    if row is None:
        raise click.UsageError(f"There is no setting {name!r}.{_near(name, known, 'nebula config node')}")
    show_one(row, output)


def _near(name: str, known: Iterable[str], where: str) -> str:
    near = difflib.get_close_matches(name, known, 1, 0.5)
    return f" Did you mean {near[0]!r}?" if near else f" `{where}` lists them."


@config.command("check", short_help="Check a configuration file.")
@click.argument("file", type=click.Path(exists=True, dir_okay=False))
def check(file: str) -> None:
    """Validate FILE, the NEBULA_ variables and the files that they name, and print the resulting settings.

    The checks are those of a starting node, except for the data directory, the audit log and the ports.
    A join token is not printed.
    """
    from dataclasses import asdict

    from twisted.internet import reactor

    from nebula.broker.control.securing import beyond_loopback, secret_path
    from nebula.broker.disk.system import SYSTEM
    from nebula.broker.settings import load_settings
    from nebula.broker.start_checks import start_checks
    from nebula.model import StartRefused
    from nebula.supervisor.derived_settings import worker_settings

    found = load_settings({"config": file}, os.environ)
    worker_settings(found, max(found.workers, found.worker))  # the last worker node has the highest ports
    for run in start_checks(found, reactor, SYSTEM):
        try:
            run()
        except StartRefused as refused:
            if not _is_for_missing_file(refused):
                raise
            text = str(refused).removesuffix(".")
            click.echo(f"{text}. Ignore this if the node will run on another machine.", err=True)
    settings = asdict(found) | {"peers": {name: text_of(address) for name, address in found.peers.items()}}
    del settings["given"]  # which of them were set, and none itself
    if found.join and not os.path.exists(found.join):
        settings["join"] = "(hidden)"
    is_secured = found.join or secret_path(found) or (beyond_loopback(found) and not found.insecure)
    if "auto_create" not in found.given and (found.auth == "on" or (found.auth == "auto" and is_secured)):
        settings["auto_create"] = False
    show_one(settings, "table")


def _is_for_missing_file(error: BaseException | None) -> bool:
    return error is not None and (isinstance(error, FileNotFoundError) or _is_for_missing_file(error.__cause__))
