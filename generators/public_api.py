"""Derives the public names from their declaration, `docs/public-api.md`, and lists them in `docs/public-api.txt`.

``python -m generators.public_api`` adds new names to the list, and never removes one. `make reference` does not run it,
so that no name becomes public, or stops being public, by accident.
"""

import inspect
import json
import re
from collections.abc import Iterable, Iterator
from importlib import import_module
from operator import attrgetter
from typing import Any, NamedTuple

import click

from generators import ROOT, console_api_page
from generators.admin_operations import operations_by_name
from generators.signatures import expanded_signature
from nebula import tap
from nebula.broker.health.monitoring.metrics import METRICS
from nebula.broker.settings import SETTABLE
from nebula.cli.main import root
from nebula.cluster.config_edits import CLUSTER
from nebula.cluster.configs import DEFINITIONS
from nebula.cluster.group_configs import GROUPS
from nebula.errors import REGISTRY
from nebula.schemas.api import ROUTES

PAGE, LIST = ROOT / "docs" / "public-api.md", ROOT / "docs" / "public-api.txt"
HEADER = "# The public names, with their arguments or flags. `python -m generators.public_api` adds new ones.\n"
HTTP_METHODS = {"get", "put", "post", "patch", "delete"}
MISSING = object()

Surface = set[tuple[str, str]]
"""Pairs of a public name and one of its arguments or flags. The name itself is paired with an empty string."""
Entries = Iterator[tuple[str, Iterable[str]]]


class Export(NamedTuple):
    """A Python name that the page declares."""

    module: str
    name: str
    value: Any
    """`MISSING` if the module lacks it."""
    has_public_members: bool


def exports() -> Iterator[Export]:
    """Yield the names in the page's tables of modules. Only the first table makes the members of classes public."""
    tables = re.findall(r"^\| Module \| Names \|\n(?:\|.*\n)+", PAGE.read_text(encoding="utf-8"), re.M)
    for table in tables:
        for path, cell in re.findall(r"^\| `(.+?)` \| (.*) \|$", table, re.M):
            module = import_module(path)
            names = set(re.findall(r"`(.+?)`", cell))
            if "__all__" in names:
                names = names - {"__all__"} | set(module.__all__)
            for base in re.findall(r"`(\w+)` and its subclasses", cell):
                classes = inspect.getmembers(module, inspect.isclass)
                names |= {name for name, cls in classes if issubclass(cls, getattr(module, base))}
            for name in names:
                try:
                    value = attrgetter(name)(module)
                except AttributeError:
                    value = MISSING
                yield Export(path, name, value, table is tables[0])


def _python_names() -> Entries:
    declared = list(exports())
    with_members = {f"{each.module}.{each.name}" for each in declared if each.has_public_members}

    def main_module(cls: type) -> str:
        """Return the module under which the members of a class are listed: its own, or else that one's package."""
        is_declared = f"{cls.__module__}.{cls.__name__}" in with_members
        return cls.__module__ if is_declared else cls.__module__.rpartition(".")[0]

    for module, name, value, has_public_members in declared:
        if has_public_members and inspect.isclass(value) and main_module(value) == module:
            yield from _class_members(f"{module}.{name}", value)
        elif value is not MISSING:
            yield f"{module}.{name}", _arguments(value)


def _class_members(path: str, cls: Any) -> Entries:
    """Yield a class and its members, except those that it inherits from other packages or from another exception."""
    is_error = issubclass(cls, BaseException)
    yield path, _arguments(vars(cls).get("__init__") if is_error else cls.__init__)
    for base in [cls] if is_error else [each for each in cls.__mro__ if each.__module__.startswith("nebula.")]:
        for name in {*vars(base), *base.__annotations__}:
            if not name.startswith("_") and not (is_error and hasattr(cls.__base__, name)):
                yield f"{path}.{name}", _arguments(getattr(cls, name, None))


def _arguments(function: Any) -> list[str]:
    if not (inspect.isfunction(function) or inspect.ismethod(function)):
        return []
    return [name for name in expanded_signature(function).parameters if name != "self"]


def _commands(path: str, command: click.Command) -> Entries:
    options = [each for each in command.params if isinstance(each, click.Option)]
    yield path, [flag for each in options for flag in (*each.opts, *each.secondary_opts)]
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            if (subcommand := command.get_command(context, name)) is not None:
                yield from _commands(f"{path} {name}", subcommand)


def _routes() -> Iterator[str]:
    """Yield the routes of the HTTP API, the schema registry and the console API."""
    openapi = json.loads((ROOT / "nebula/broker/http/openapi.json").read_text(encoding="utf-8"))
    for path, operations in openapi["paths"].items():
        yield from (f"{method.upper()} {re.sub('{.*?}', '*', path)}" for method in operations.keys() & HTTP_METHODS)
    yield from (route.replace(" ", " /") for route in ROUTES)
    yield from (f"GET {path.replace('NAME', '*')}" for path, _type, _parameters in console_api_page.queries())
    yield from ("GET /api/events", "GET /api/records")
    yield from (f"POST /api/actions/{name}" for name in operations_by_name("action"))


def _entries() -> Entries:
    yield from ((f"python {name}", arguments) for name, arguments in _python_names())
    yield from _commands("command nebula", root)
    yield "command twistd nebula", [f"--{flag.rstrip('=')}" for flag in tap.Options().longOpt]
    tables: dict[str, Iterable[str]] = {
        "route": _routes(),
        "setting": [each.name for each in SETTABLE],
        "topic config": DEFINITIONS,
        "broker config": CLUSTER,
        "group config": GROUPS,
        "metric": METRICS,
        "error": REGISTRY,
    }
    yield from ((f"{kind} {name}", ()) for kind, names in tables.items() for name in names)


def offered() -> Surface:
    """Return the public names that the code has."""
    return {(name, argument) for name, arguments in _entries() for argument in ("", *arguments)}


def announced() -> Surface:
    """Return the names in the list."""
    rows = (line.partition(": ") for line in LIST.read_text(encoding="utf-8").splitlines()[1:])
    return {(name, argument) for name, _, arguments in rows for argument in ("", *arguments.split())}


def format_surface(surface: Surface) -> str:
    """Return one line for each name, in the format of the list."""
    arguments: dict[str, list[str]] = {}
    for name, argument in sorted(surface):
        arguments.setdefault(name, []).extend(filter(None, [argument]))
    return "".join(f"{name}: {' '.join(each)}\n" if each else f"{name}\n" for name, each in arguments.items())


if __name__ == "__main__":
    before, now = announced(), offered()
    LIST.write_text(HEADER + format_surface(before | now), encoding="utf-8")
    print(format_surface(now - before), end="")
