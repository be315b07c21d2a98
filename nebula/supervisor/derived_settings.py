"""The settings of one worker node, derived from those of its machine."""

import json
import re
from collections.abc import Iterator
from dataclasses import replace

from nebula.broker.control.securing import secret_path
from nebula.broker.disk.offline import read_cluster_state
from nebula.broker.network.listeners import parse_udp
from nebula.broker.settings import NAME, NodeSettings
from nebula.model import NodeName, StartRefused
from nebula.ports import HIGHEST
from nebula.storage.layout import NodeLayout
from nebula.supervisor.names import MAX_WORKERS, worker_name

PORT = re.compile(r"(?<!\\)(:(?:port=)?)([0-9]{1,5})(?=:|$)")
"""The port in an endpoint string: the first argument that is a number, or the argument `port=`."""
LOOPBACK_FOR_WILDCARD = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}
"""The local address of a node that listens on all interfaces."""


def worker_settings(machine: NodeSettings, number: int) -> NodeSettings:
    """The settings of worker `number`, counted from 1. All its ports are `number - 1` above the machine's.

    Its data is in the machine's data directory.
    The first worker node has the settings of a standalone node, so it can take over such a node's data.

    :raises StartRefused: a setting has no port that could be incremented, or the last ports are too high.
    """
    settings, step = machine, number - 1
    name = worker_name(settings.node, number)
    if not NAME.fullmatch(name):
        raise StartRefused(
            f"NEB-1206 --id: {settings.node} is too long for a machine with worker nodes: one would be named {name}"
        )
    if settings.port + step > HIGHEST:
        raise StartRefused(
            f"NEB-1206 --port: worker {number} would have port {settings.port + step}, but the maximum is {HIGHEST}"
        )
    is_first = number == 1
    return replace(
        settings,
        node=name,
        worker=number,
        port=settings.port + step,
        data_dir=NodeLayout(settings.data_dir).worker(number),
        peers={**settings.peers, **dict(_siblings(settings, number))},
        listen_clients=tuple(_with_shifted_port(text, step, "listen_clients") for text in settings.listen_clients),
        listen_raft=_with_shifted_port(settings.listen_raft, step, "listen_raft"),
        listen_gossip=_with_shifted_port(settings.listen_gossip, step, "listen_gossip"),
        listen_http=_with_shifted_port(settings.listen_http, step, "listen_http"),
        advertise=tuple(_with_shifted_port(text, step, "advertise", -1) for text in settings.advertise),
        secret_file=settings.secret_file if is_first else secret_path(settings),
        join=settings.join if is_first else "",
    )


def _with_shifted_port(text: str, step: int, name: str, which: int = 0) -> str:
    """An endpoint string or address with its port increased by `step`.

    The port is the first number in `text`, or the last if `which` is -1. `name` is the setting, for the error message.

    :raises StartRefused: `text` has no port, or the result is too high.
    """
    if not step or text in ("", "off"):
        return text
    found = next(iter([*PORT.finditer(text)][which:]), None)
    if found is None or int(found[2]) + step > 65535:
        raise StartRefused(
            f"NEB-1206 {name}: worker nodes use consecutive ports, but {text!r} has no port, or one that is too high. "
            "Start each worker node separately (--worker), with its own setting"
        )
    port = int(found[2])
    return f"{text[: found.start(2)]}{port + step if port else 0}{text[found.end(2) :]}"


def _siblings(settings: NodeSettings, number: int) -> Iterator[tuple[NodeName, tuple[str, int]]]:
    """The names and gossip addresses of the machine's other worker nodes that this one uses as seeds.

    Later worker nodes join through the first, which founds a cluster alone or with other machines. If only the first
    loses its data, it must rejoin the existing cluster. So every worker node that belongs to a cluster is a seed too.
    """
    host, port = (
        parse_udp(settings.listen_gossip, settings.host) if settings.listen_gossip else (settings.host, settings.port)
    )
    for other in range(1, MAX_WORKERS + 1):
        if other != number and (other == 1 or in_cluster(settings, other)):
            yield worker_name(settings.node, other), (LOOPBACK_FOR_WILDCARD.get(host, host), port + other - 1)


def in_cluster(settings: NodeSettings, number: int) -> bool:
    """Whether this worker node's data belongs to a cluster."""
    try:
        with open(NodeLayout(NodeLayout(settings.data_dir).worker(number)).identity, "rb") as file:
            return bool(json.load(file)["cluster"])
    except OSError, ValueError, LookupError:
        return False


def require_drained(machine: NodeSettings) -> None:
    """Check that the cluster can do without the worker nodes that have data here, but are above `--workers`.

    Their own data may be older than their drain, so the first worker node's copy of the cluster's state decides.

    :raises StartRefused: one of them is in service, or still has replicas.
    """
    numbers = [number for number in range(machine.workers + 1, MAX_WORKERS + 1) if in_cluster(machine, number)]
    if machine.worker or not numbers or not (state := read_cluster_state(NodeLayout(machine.data_dir).partitions)):
        return
    partitions = (partition for topic in state.topics.topics.values() for partition in topic.partitions)
    needed = {*state.active_nodes, *(host for partition in partitions for host in partition.hosts)}
    if missing := [number for number in numbers if worker_name(machine.node, number) in needed]:
        names = ", ".join(worker_name(machine.node, number) for number in missing)
        raise StartRefused(
            f"NEB-1206 --workers: {machine.workers} would leave out worker nodes that are not drained: {names}. "
            f"Start with --workers {missing[-1]}, and run `nebula members drain` for each of them first. "
            "If one cannot start, start each of the others separately (--worker)"
        )
