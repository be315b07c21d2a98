"""Prints as JSON all that is declared as public in the Nebula that Python finds:
facts, the modules of result types, and pickles.

The package `values` compares what a running node and its clients do.

`test_surface` runs this file with each release and with today's code, so it may import only what all of them have.
"""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import importlib
import inspect
import json
import pickle
import re
import sys
from collections.abc import Iterator
from typing import Any

import click

from nebula import tap
from nebula.broker.settings import NodeSettings
from nebula.cli import main
from nebula.client import NebulaClient, Records, Settings
from nebula.client.core.client import Consume
from nebula.cluster.configs import DEFINITIONS
from nebula.errors import REGISTRY, ClientError

Facts = Iterator[tuple[str, Any]]
MODULES = {
    "nebula": "", "nebula.client": "", "nebula.errors": "", "nebula.errors.client": "", "nebula.testing": "",
    "nebula.client.aio": "Client Records", "nebula.client.deferred": "Client Subscription",
    "nebula.client.blocking": "NebulaClient", "nebula.client.core.acls": "Acl AclFilter Wanted",
    "nebula.testing.processes": "ProcessCluster ClusterFailed eventually", "nebula.testing.threaded": "Broker",
    "nebula.testing.embedded": "EmbeddedCluster",
    "nebula.broker.node": "NebulaNode", "nebula.raft.node": "RaftNode", "nebula.raft.election": "LeaderElector",
    "nebula.broker.peers": "RaftServer", "nebula.broker.network.peers": "RaftServer",
    "nebula.broker.clients": "NodeServer", "nebula.broker.kafka.server": "NodeServer",
    "nebula.cluster.topics": "TopicManager", "nebula.storage.log": "NebulaLog",
    "nebula.gossip.cluster": "GossipCluster",
}  # fmt: skip
"""What programs import from, with the names that count beside `__all__` and the errors."""
ARCHITECTURE = "NebulaNode RaftNode RaftServer NodeServer TopicManager NebulaLog GossipCluster LeaderElector".split()  # noqa: SIM905
"""The classes that the architecture is named after."""
METRIC_MODULES = "nebula.broker.health.monitoring.metrics", "nebula.broker.monitoring.metrics", "nebula.http.metrics"
PROTOCOLS = "__enter__", "__aenter__", "__iter__", "__aiter__", "__next__", "__anext__"


def signature(key: str, function: Any) -> Facts:
    """Where each argument stands, and its default."""
    every = [each for each in inspect.signature(function).parameters.values() if each.name not in ("self", "cls")]
    named = [each for each in every if each.kind not in (each.VAR_KEYWORD, each.VAR_POSITIONAL)]
    for number, each in enumerate(named):
        if each.kind is not each.KEYWORD_ONLY:
            yield f"{key}: argument {number + 1}", each.name
        yield f"{key}({each.name})", "there"
        if each.default is each.empty:
            yield f"{key}({each.name}) is needed", True
        else:
            yield f"{key}({each.name}): default", plain(each.default)


def plain(value: Any) -> Any:
    """A default, in a form that is the same in each process."""
    if isinstance(value, tuple):
        return [plain(each) for each in value]
    return value if isinstance(value, str | int | float | None) else "an object"


def members(key: str, cls: Any) -> Facts:
    """Of a class."""
    if issubclass(cls, BaseException):
        yield from ((f"{key} is a {base.__name__}", True) for base in cls.__mro__[1:])
        yield f"{key}: code", getattr(cls, "code", None)
        return
    if issubclass(cls, dict):
        return
    if cls.__name__ not in ("Records", "Subscription"):  # only `consume` makes them
        yield from signature(key, cls)
    shown = cls
    if issubclass(cls, tuple):
        shown = cls(*inspect.signature(cls).parameters)
        yield from ((f"{key}[{number}]", shown[number]) for number in range(len(inspect.signature(cls).parameters)))
        for count in range(1, 20):
            with contextlib.suppress(ValueError):
                exec(f"[{', '.join('_' * count)}] = row", {"row": shown})
                yield f"{key} unpacks into {count}", True
    for name in dir(shown):
        member = getattr(cls, name, None)
        if not name.startswith("_") or name in PROTOCOLS:
            yield f"{key}.{name}", "there"
            if (inspect.isfunction(member) or inspect.ismethod(member)) and name not in PROTOCOLS:
                yield from signature(f"{key}.{name}", member)


def imported(path: str) -> Any:
    """A module; None if this release does not have it."""
    try:
        return importlib.import_module(path)
    except ModuleNotFoundError:
        return None


def result_types() -> dict[str, Any]:
    """Nebula's classes that public methods of the client return, or that are fields of such results, by name."""
    imported("nebula.client.table_reading")
    known = {
        name: each
        for path, module in list(sys.modules.items())
        if path.startswith("nebula.client") or path == "nebula.model"
        for name, each in vars(module).items()
        if inspect.isclass(each) and each.__module__ == path and name not in ("Records", "NebulaClient")
    } | {"Records": Records}
    methods = [getattr(cls, name) for cls in (NebulaClient, Records) for name in dir(cls) if not name.startswith("_")]
    annotations = [getattr(each, "__annotations__", {}).get("return", "") for each in methods]
    found = {"Records": Records, "Settings": Settings, "Consume": Consume}
    while annotations:
        for name in set(re.findall(r"\w+", str(annotations.pop()))) & known.keys() - found.keys():
            found[name] = known[name]
            annotations += getattr(known[name], "__annotations__", {}).values()
    return found


def pickles() -> Iterator[tuple[str, list[str]]]:
    """A pickle of each result and exception, and the fields in it. Each field holds its own name."""
    made = [(cls("text"), ["text"]) for cls in vars(imported("nebula.errors")).values() if is_error(cls)]
    for cls in result_types().values():
        if issubclass(cls, tuple) or dataclasses.is_dataclass(cls):
            names = list(inspect.signature(cls).parameters if issubclass(cls, tuple) else cls.__dataclass_fields__)
            made.append((cls(**{name: name for name in names}), names))
    for thing, names in made:
        yield base64.b64encode(pickle.dumps(thing)).decode(), names


def is_error(thing: Any) -> bool:
    return inspect.isclass(thing) and issubclass(thing, ClientError)


def python() -> Facts:
    """Names, signatures and fields."""
    for name, cls in result_types().items():
        if not name.endswith("Block"):  # programs use it only in a `with`
            yield from members(f"result {name}", cls)
    for path, more in MODULES.items():
        if (module := imported(path)) is None:
            continue
        errors = [name for name, each in vars(module).items() if is_error(each)]
        for name in (*getattr(module, "__all__", ()), *more.split(), *(errors if "errors" in path else ())):
            if (thing := getattr(module, name, None)) is not None:
                yield f"{path}.{name}", "there"
                if inspect.isclass(thing):
                    yield from members(f"{path}.{name}", thing)
                elif inspect.isfunction(thing):
                    yield from signature(f"{path}.{name}", thing)


def commands(key: str, command: Any) -> Facts:
    """A command's flags and arguments, and those of the commands below it."""
    yield key, "there"
    arguments = [each for each in command.params if isinstance(each, click.Argument)]
    for each in command.params:
        for name in [f"argument {arguments.index(each) + 1}"] if each in arguments else each.opts + each.secondary_opts:
            yield f"{key} {name}", "a flag" if getattr(each, "is_flag", False) else "takes a value"
            yield from ((f"{key} {name} {choice}", "there") for choice in getattr(each.type, "choices", ()))
            if each.required:
                yield f"{key} {name} is needed", True
            if each.multiple or each.nargs < 0:
                yield f"{key} {name} may be repeated", True
            if isinstance(each.default, str | int | float) and each.default is not False:
                yield f"{key} {name}: default", each.default
            if each.envvar:
                yield f"{key} {name}: variable", each.envvar
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from commands(f"{key} {name}", command.get_command(context, name))
        yield from ((f"{key} {name}: alias", meant) for name, meant in getattr(command, "aliases", {}).items())


def tables() -> Facts:
    """Settings, configs, codes and metrics."""
    yield from ((f"nebula {name}: alias", meant) for name, meant in getattr(main, "ALIASES", {}).items())
    yield from (
        (f"twistd nebula --{row[0]}", row[1])
        for row in (*tap.Options.optParameters, *getattr(tap.Options, "optFlags", ()))
    )
    defaults = {each.name: plain(each.default) for each in dataclasses.fields(NodeSettings)}
    aliases = getattr(imported("nebula.broker.settings"), "ALIASES", {})
    yield from ((f"setting {name}", defaults[aliases.get(name, name)]) for name in (*defaults, *aliases))
    yield from ((f"config {name}", plain(each.default)) for name, each in DEFINITIONS.items())
    for code, entry in REGISTRY.items():
        for name in (entry.name, getattr(imported("nebula.errors.registry"), "FORMER_NAMES", {}).get(code, entry.name)):
            yield f"{code} is called {name}", True
        yield f"{code}: retriable", entry.retriable
    metrics = next(filter(None, map(imported, METRIC_MODULES))).METRICS
    yield from ((f"metric {name}", "there") for name in metrics)


if __name__ == "__main__":
    facts = dict([*python(), *commands("nebula", main.root), *tables()])
    homes = {name: cls.__module__ for name, cls in result_types().items()}
    json.dump({"facts": facts, "homes": homes, "pickles": list(pickles())}, sys.stdout)
