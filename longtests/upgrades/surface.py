"""Prints as JSON all that is public in the Nebula that Python finds: facts, the modules of result types, and pickles.

`test_surface` runs this file with each release and with today's code, so it may import only what all of them have.
"""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import importlib
import inspect
import io
import json
import pickle
import re
import shlex
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any
from unittest import mock

import click
from prometheus_client.parser import text_string_to_metric_families

from nebula import tap
from nebula.broker.settings import NodeSettings
from nebula.cli import main, running
from nebula.client import NebulaClient, Records, Settings
from nebula.client.core.client import Consume
from nebula.cluster.configs import DEFINITIONS
from nebula.errors import REGISTRY, ClientError
from nebula.testing.processes import ProcessCluster, eventually

Facts = Iterator[tuple[str, Any]]
MODULES = {
    "nebula": "", "nebula.client": "", "nebula.errors": "", "nebula.errors.client": "", "nebula.testing": "",
    "nebula.client.aio": "Client Records", "nebula.client.deferred": "Client Subscription",
    "nebula.client.blocking": "NebulaClient", "nebula.client.core.acls": "Acl AclFilter Wanted",
    "nebula.testing.processes": "ProcessCluster ClusterFailed eventually", "nebula.testing.threaded": "Broker",
    "nebula.testing.embedded": "EmbeddedCluster",
    "nebula.broker.node": "NebulaNode", "nebula.raft.node": "RaftNode", "nebula.raft.election": "LeaderElector",
    "nebula.broker.peers": "RaftServer", "nebula.broker.network.peers": "RaftServer", "nebula.broker.clients": "NodeServer",
    "nebula.broker.kafka.server": "NodeServer", "nebula.cluster.topics": "TopicManager", "nebula.storage.log": "NebulaLog",
    "nebula.gossip.cluster": "GossipCluster",
}  # fmt: skip
"""What programs import from, with the names that count beside `__all__` and the errors."""
ARCHITECTURE = "NebulaNode RaftNode RaftServer NodeServer TopicManager NebulaLog GossipCluster LeaderElector".split()  # noqa: SIM905
"""The classes that the architecture is named after."""
METRIC_MODULES = "nebula.broker.monitoring.metrics", "nebula.http.metrics"
PROTOCOLS = "__enter__", "__aenter__", "__iter__", "__aiter__", "__next__", "__anext__"
ROUTES = """
/ /healthz /readyz /metrics /api/cluster /api/me /api/nodes /api/stop?node=n1 /api/topics /api/topics/orders /api/groups
/api/groups/mailers /api/raft /api/raft?topic=orders&partition=0 /api/map /api/rights /api/users /api/may?user=a&name=orders
/api/history?at=-5 /api/records?topic=orders /api/topics/nothing /api/nothing
""".split()  # noqa: SIM905
TYPED = """
topic list -o json; topic describe orders -o json; config topic -o json; topic consume orders -e -J; group list -o json
group describe mailers -o json; group lag mailers -o json; members -o json; leader -o json; raft -o json; doctor -o json
explain orders-0; errors NEB-1107 -o json; config node -o json; quota list -o json; txn list -o json; upgrade
topic create more -p 2; topic create more; topic alter more -c retention.ms=1000000; topic alter more -c nothing=1
topic produce more -m hello; topic describe nothing; group describe nobody; topic delete more --yes; topic nothing; topic list --nothing
""".strip().replace("\n", "; ").split("; ")  # fmt: skip
"""Commands whose exit codes and keys are facts."""
UNKNOWN = "null or empty"
"""What stands for a part of an answer that shows nothing of its keys."""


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


def keys(key: str, answer: Any) -> Facts:
    """The keys of JSON, and the kinds of their values."""
    if answer is None or answer in ([], {}):
        yield key, UNKNOWN
        return
    yield key, "number" if type(answer) in (int, float) else type(answer).__name__
    if isinstance(answer, dict | list):
        for name, each in answer.items() if isinstance(answer, dict) else (("*", each) for each in answer):
            yield from keys(f"{key} > {name}", each)


def said(key: str, text: str) -> Facts:
    """The keys of a text that is JSON, or whose lines are."""
    try:
        answers = [json.loads(text)]
    except ValueError:
        answers = [json.loads(line) for line in text.splitlines() if line.startswith('{"')]
    for answer in answers:
        yield from keys(f"{key}: JSON", answer)


def get(cluster: Any, route: str) -> tuple[int, str]:
    try:
        answer = urllib.request.urlopen(f"http://127.0.0.1:{cluster.port('n1') + 3000}{route}", timeout=60)
    except urllib.error.HTTPError as refused:
        answer = refused
    with answer:
        return answer.status, answer.read().decode()


def typed(line: str) -> Facts:
    out = io.TextIOWrapper(io.BytesIO(), write_through=True)
    with (
        contextlib.redirect_stdout(out),
        contextlib.redirect_stderr(io.StringIO()),
        mock.patch("sys.stdin", io.TextIOWrapper(io.BytesIO())),
    ):
        code = running.run(main.root, shlex.split(line))
    if code == 2 and "nothing" not in line:  # this release does not have it yet
        return
    yield f"$ nebula {line}: exit code", code
    yield from said(f"$ nebula {line}", out.buffer.getvalue().decode())


def live(base: int) -> Facts:
    """What a node answers that has a topic, and a group with a member.

    The caller reserves the ports from `base` on: the first release would take those of another test that is just starting.
    """
    with (
        ProcessCluster(1, base, settings={"GROUP_INITIAL_DELAY": "0"}) as cluster,
        NebulaClient.at(cluster.bootstrap) as client,
    ):
        client.create_topic("orders", 1)
        yield from keys("publish", client.publish("orders", "k", '{"n":1}', headers={"h": "v"}))
        records = client.consume("orders", group="mailers")
        next(records)
        records.commit()
        client.publish("orders", "k", '{"n":2}')
        if hasattr(client, "alter_quota"):
            client.alter_quota({"client-id": "a"}, {"producer_byte_rate": 1e6})
        if get(cluster, "/api/groups")[0] != 404:
            eventually("a known lag", lambda: '"lag":1' in get(cluster, "/api/groups")[1].replace(" ", ""))
        for route in ROUTES:
            status, text = get(cluster, route)
            if status == 404 and "nothing" not in route:  # this release does not have it yet
                continue
            yield f"GET {route}: status", status
            yield from said(f"GET {route}", text) if route != "/metrics" else ()
        for family in text_string_to_metric_families(get(cluster, "/metrics")[1]):
            for sample in family.samples:
                yield f"served metric {sample.name}", [family.type, *sorted(sample.labels)]
        with mock.patch.dict("os.environ", NEBULA_BROKERS=cluster.bootstrap):
            for line in TYPED:
                yield from typed(line)
    yield from typed("topic list -b 127.0.0.1:1")


if __name__ == "__main__":
    facts: dict[str, Any] = {}
    for name, fact in (*python(), *commands("nebula", main.root), *tables(), *live(int(sys.argv[1]))):
        if facts.get(name, UNKNOWN) == UNKNOWN:
            facts[name] = fact
    homes = {name: cls.__module__ for name, cls in result_types().items()}
    json.dump({"facts": facts, "homes": homes, "pickles": list(pickles())}, sys.stdout)
