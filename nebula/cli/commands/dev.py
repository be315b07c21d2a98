"""`nebula dev`: runs a development cluster in this process until Ctrl-C."""

import os
import re
import sys
import time
from typing import TYPE_CHECKING, Any

import click

from nebula.model import NebulaError, StartRefused
from nebula.platforms import require_posix
from nebula.ports import Ports

if TYPE_CHECKING:
    from nebula.testing.embedded import EmbeddedCluster


def open_http_ports(cluster: EmbeddedCluster, reactor: Any) -> list[str]:
    """Open the HTTP port of every node, and return their URLs. A node whose port is taken runs without."""
    from nebula.tap import add_standalone_services

    os.environ["NEBULA_CHAOS"] = os.path.join(cluster.directory, "chaos")  # enables the console's fault injection
    for node in cluster.nodes.values():
        try:
            add_standalone_services(node, reactor)
        except StartRefused as refused:
            click.echo(f"the console and schema registry of {node.identity.node} did not start: {refused}", err=True)
    return [
        f"http://127.0.0.1:{Ports.of(cluster.base + i).http}"
        for i, node in enumerate(cluster.nodes.values())
        if "http" in node.namedServices
    ]


@click.command()
@click.option("--nodes", default=1, show_default=True, type=click.IntRange(1, 9), help="Number of nodes.")
@click.option(
    "--port",
    default=5001,
    show_default=True,
    type=click.IntRange(1, 60000),
    help="Port P of the first node; clients use P+2000.",
)
@click.option("--any-port", is_flag=True, help="Use free ports.")
@click.option(
    "--data-dir",
    type=click.Path(file_okay=False),
    help="Keep the data in this directory. By default, it is deleted on exit.",
)
def dev(nodes: int, port: int, any_port: bool, data_dir: str | None) -> int:
    """Run a development broker in this process until Ctrl-C. Kafka clients connect to 127.0.0.1:7001."""
    require_posix("`nebula dev`")
    began = time.monotonic()
    from nebula.broker.process.reactor import install
    from nebula.broker.process.signals import stop_on_signals, stop_reactor

    if "twisted.internet.reactor" not in sys.modules:
        install()
    from twisted.internet import reactor

    from nebula.testing.embedded import EmbeddedCluster

    settings = {"fast_path": False} if nodes > 1 else {}  # it supports one node per process
    cluster = EmbeddedCluster(reactor, nodes, None if any_port else port, data_dir, console="write", **settings)
    errors: list[BaseException] = []

    def ready(_cluster: Any) -> None:
        urls = open_http_ports(cluster, reactor)
        click.echo(f"ready after {time.monotonic() - began:.2f} s: {cluster.bootstrap}")
        click.echo(
            f"data in {cluster.directory}{'' if data_dir else ' (deleted on exit)'}; press Ctrl-C to stop", err=True
        )
        if urls:
            click.echo(f"console and schema registry: {' '.join(urls)}", err=True)

    def failed(failure: Any) -> None:
        errors.append(failure.value)
        stop_reactor(reactor)

    reactor.addSystemEventTrigger("before", "shutdown", click.echo, "stopping ...", err=True)  # type: ignore[attr-defined]
    reactor.addSystemEventTrigger("before", "shutdown", cluster.stop)  # type: ignore[attr-defined]
    stop_on_signals(reactor)
    cluster.start().addCallback(ready).addErrback(failed)
    reactor.run()  # type: ignore[attr-defined]
    for error in errors:  # a node's advice on a port names flags that this command lacks
        if isinstance(error, StartRefused) and (taken := re.search(r"sport = :(\d+)", str(error))):
            raise StartRefused(f"NEB-1202 port {taken[1]} is in use. Stop its program, or add --any-port or --port.")
        raise error if isinstance(error, NebulaError) else click.ClickException(str(error))
    return 0
