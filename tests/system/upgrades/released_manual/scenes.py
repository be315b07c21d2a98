"""What pages assume in their prose.

A scene prepares the page's terminal, and yields the texts to replace in the page, such as the addresses of other
machines. After the page it can run what the page only describes. A page without a scene gets `one_node`.
"""

import re
import secrets
import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from nebula.client import NebulaClient
from nebula.ports import Ports
from nebula.testing import Broker
from nebula.testing.processes import START_S, eventually, free_base
from tests.support.postgres import postgres
from tests.support.s3_server import shared_server
from tests.system.manual.manual import Block, Terminal, blocks
from tests.system.upgrades.releases import RELEASES

Edits = Iterator[dict[str, str]]
PASSWORD = "a long password"


@contextmanager
def cluster(terminal: Terminal, nodes: int = 1, topics: str = "", **settings: Any) -> Iterator[NebulaClient]:
    """Give the terminal the cluster of `nebula dev`, in this process and with these topics. Yield a client."""
    with Broker(nodes, console="write", **settings) as broker:
        assert broker.registry_url  # opens the HTTP port
        terminal.use(broker.cluster.base)
        client = broker.client(**({"user": "admin", "password": PASSWORD} if "auth" in settings else {}))
        for topic in topics.split():
            client.create_topic(topic)
            client.publish(topic, "k", "v")
        yield client


def private_file(terminal: Terminal, name: str, text: str) -> str:
    path = terminal.folder / name
    path.touch(0o600)
    path.write_text(text)
    return str(path)


def as_admin(terminal: Terminal) -> dict[str, str]:
    """Give the terminal the administrator's password, and return the settings of a cluster that requires it."""
    path = private_file(terminal, "admin.password", PASSWORD)
    terminal.environ |= {"NEBULA_USER": "admin", "NEBULA_PASSWORD_FILE": path}
    return {"auth": "on", "admin_password_file": path}


@contextmanager
def running(terminal: Terminal, command: str) -> Iterator[Callable[[str], None]]:
    """Run a program in the background, and yield a function that waits for a text in its output."""
    log = terminal.folder / "background.log"

    def wait_for(text: str) -> None:
        eventually(f"{command} prints {text!r}", lambda: text in log.read_text() or process.poll() is not None, START_S)
        assert text in log.read_text(), f"{command} has ended:\n{log.read_text()}"

    with open(log, "a") as output:
        process = subprocess.Popen(
            ["bash", "-c", f"exec {command}"], stdout=output, stderr=output, env=terminal.environ, cwd=terminal.folder
        )
    try:
        yield wait_for
        assert process.poll() is None, f"{command} has ended:\n{log.read_text()}"
    finally:
        process.terminate()
        process.wait(START_S)


def start_alone(terminal: Terminal, command: str) -> None:
    """Start a node in a network namespace that has only its address, and delete its data when it listens."""
    host = re.search(r"--host (\S+)", command)
    network = "ip link set lo up" + (f"; ip address add {host[1]} dev lo" if host else "")
    private_file(terminal, "secret", secrets.token_hex(32))
    with running(terminal, shlex.join(["unshare", "-rn", "sh", "-c", f"{network}; exec {command}"])) as wait_for:
        wait_for(" is starting: ")
    (terminal.folder / "background.log").unlink()
    for path in terminal.folder.glob("data_*"):
        shutil.rmtree(path)


def one_node(terminal: Terminal) -> Edits:
    with cluster(terminal):
        yield {}


def own_nodes(_terminal: Terminal) -> Edits:
    """The page starts its nodes, or gets the command `nebula dev`."""
    yield {}


def with_topics(topics: str) -> Callable[[Terminal], Edits]:
    def scene(terminal: Terminal) -> Edits:
        with cluster(terminal, topics=topics):
            yield {}

    return scene


def with_authentication(terminal: Terminal) -> Edits:
    with cluster(terminal, **as_admin(terminal)):
        yield {}


def authentication(terminal: Terminal) -> Edits:
    with cluster(terminal, **as_admin(terminal)):
        yield {f"user {verb} alice": f"user {verb} alice --generate" for verb in ("add", "passwd")}


def bucket(terminal: Terminal) -> dict[str, str]:
    server = shared_server()
    private_file(terminal, "s3.env", Path(server.keys_file).read_text())
    return {"s3://events/prod": server.new_url()}


def tiered_storage(terminal: Terminal) -> Edits:
    yield bucket(terminal)


def backup(terminal: Terminal) -> Edits:
    with cluster(terminal, topics="orders"), Broker() as first, Broker() as second:
        yield bucket(terminal) | {
            "restore kept -b 192.0.2.21:7001": f"restore kept -b {first.bootstrap}",
            "nebula backup restore kept -t orders --dry-run": "nebula topic delete orders --yes\n"
            "nebula backup restore kept -t orders --dry-run",
            "192.0.2.21:7001": second.bootstrap,
        }


def mirroring(terminal: Terminal) -> Edits:
    bases = {"old": free_base(1), "new": free_base(1)}
    tables = (f'[{name}]\nbrokers = "127.0.0.1:{Ports.of(base).clients}"\n' for name, base in bases.items())
    sources = private_file(terminal, "sources.toml", "".join(tables))
    with (
        Broker(base=bases["old"], sources_file=sources) as old,
        cluster(terminal, base=bases["new"], sources_file=sources),
    ):
        old.client().publish("orders", "k", "v")
        yield {"```toml": "```text", "old1:7001": old.bootstrap, "$ nebula mirror status old": caught_up("old")}


def caught_up(mirror: str) -> str:
    return f"$ until nebula mirror status {mirror} | grep ' 0 records behind'; do sleep 1; done"


def migration(terminal: Terminal) -> Edits:
    """Nebula stands in for Kafka. The restore has its own cluster, because the mirror has filled the first."""
    settings = as_admin(terminal)
    with Broker(**settings) as kafka, Broker(**settings) as restored:
        client = kafka.client(user="admin", password=PASSWORD)
        client.create_topic("orders")
        client.publish("orders", "k", "v")
        source = f'[kafka]\nbrokers = "{kafka.bootstrap}"\nuser = "admin"\npassword = "{PASSWORD}"\n'
        with cluster(terminal, sources_file=private_file(terminal, "sources.toml", source), **settings):
            yield {
                "```toml": "```text",
                "$ nebula mirror status kafka": caught_up("kafka"),
                "kafka:9092": kafka.bootstrap,
                "-b 127.0.0.1:7001": f"-b {restored.bootstrap}",
            }


def recovery(terminal: Terminal) -> Edits:
    with Broker(2, directory=str(terminal.folder)) as lost:
        lost.client().publish("orders", "k", "v")
        folders = {f"./data_{name}": node.settings.data_dir for name, node in lost.cluster.nodes.items()}
    with cluster(terminal):
        yield folders


def scaling(terminal: Terminal) -> Edits:
    """The page's last commands move replicas to the node that an earlier section has drained."""
    with cluster(terminal, 4, "orders"):
        yield {"$ nebula members remove n4": "$ nebula members undrain n4\n$ nebula members remove n4"}


def troubleshooting(terminal: Terminal) -> Edits:
    with cluster(terminal, topics="orders") as client:
        client.reset_group("billing", "orders", "latest")
        yield {}


def celery(terminal: Terminal) -> Edits:
    """The page's last commands need a worker to have run its program, and its ACLs a cluster with users."""
    [program] = blocks(Path(RELEASES[-1].path, "docs/celery.md").read_text())
    password = private_file(terminal, "admin.password", PASSWORD)
    with cluster(terminal), Broker(auth="on", admin_password_file=password) as secured:
        login = f"NEBULA_USER=admin NEBULA_PASSWORD_FILE={password}"
        (terminal.folder / "tasks.py").write_text(terminal.moved(program.text))
        terminal.run(["python", "tasks.py"])
        with running(terminal, "celery -A tasks worker --loglevel info --concurrency 1") as wait_for:
            wait_for("succeeded")
            yield {"nebula acl add": f"{login} nebula acl add -b {secured.bootstrap}"}


def examples(terminal: Terminal) -> Edits:
    """After the small examples, those that the page describes."""
    with cluster(terminal) as client:
        yield {}
        selection = "not (minute or confluent or buggy)"  # an outage in real time, another client, and the bugs
        terminal.run(["pytest", "-q", "examples/faults", "examples/service", "-k", selection])
        client.create_topic("receipts", 1)
        client.publish("orders", "ada", {"cents": 1990})
        with running(terminal, "twistd --pidfile= -ny examples/twisted/billing.tac"):
            assert next(client.consume("receipts", timeout=START_S)).json() == {"paid": 1990}
        _outbox(terminal, client)
    node = f"env NEBULA_PORT={free_base(1)} twistd --pidfile= -ny examples/twisted/embedded_node.tac"
    with running(terminal, node) as wait_for:
        wait_for("committed at offset")


def _outbox(terminal: Terminal, client: NebulaClient) -> None:
    outbox = "python examples/outbox/outbox.py"
    with postgres() as url:
        terminal.environ["DATABASE_URL"] = url
        terminal.play(Block("sh", f"{outbox} init\n{outbox} deposit ada 250"))
        with running(terminal, f"{outbox} relay"), running(terminal, f"{outbox} book"):
            eventually("the deposit is booked", lambda: sum(client.group_offsets("ledger").values()) == 1, START_S)


SCENES: dict[str, Callable[[Terminal], Edits]] = {
    "README.md": own_nodes,
    "docs/apply.md": with_authentication,
    "docs/authentication.md": authentication,
    "docs/backup.md": backup,
    "docs/celery.md": celery,
    "docs/erasure.md": with_topics("customers"),
    "docs/examples.md": examples,
    "docs/migration.md": migration,
    "docs/mirroring.md": mirroring,
    "docs/permissions.md": with_authentication,
    "docs/recovery.md": recovery,
    "docs/retention.md": with_topics("orders"),
    "docs/scaling.md": scaling,
    "docs/start.md": own_nodes,
    "docs/tiered-storage.md": tiered_storage,
    "docs/troubleshooting.md": troubleshooting,
}
