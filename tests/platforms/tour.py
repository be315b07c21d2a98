"""A user's first steps, as a script for any operating system. It needs only an installed Nebula, and exits with 1 at
the first failure.

python tests/platforms/tour.py              starts the test broker (Linux and macOS)
python tests/platforms/tour.py HOST:PORT    uses a running broker that is reserved for this (Windows)
"""

import asyncio
import json
import os
import socket
import subprocess
import sys
import threading
import urllib.request
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

import click
from click.testing import CliRunner

from nebula import NebulaClient, platforms, testing
from nebula.cli.main import COMMANDS, root
from nebula.cli.running import run
from nebula.client.aio import Client
from nebula.errors import ConnectError

TIMEOUT_S = 60
BINARY = bytes(range(256)) * 1000
"""Larger than a socket's buffer, and with every byte that a text mode would change."""


def expect(actual: object, expected: object) -> None:
    if actual != expected:
        raise AssertionError(f"expected {expected!r:.500}, found {actual!r:.500}")


def nebula(*arguments: str, status: int = 0) -> str:
    """Run a command in this process, and return its output and messages."""
    entry = click.Command("nebula", callback=lambda: sys.exit(run(root, arguments)))
    result = CliRunner().invoke(entry, catch_exceptions=False)
    expect((result.exit_code, arguments, "" if result.exit_code == status else result.output), (status, arguments, ""))
    return result.output


def blocking_client(bootstrap: str) -> None:
    with NebulaClient(bootstrap) as client:
        for topic in ("orders", "jobs"):
            client.create_topic(topic, 1)
        client.publish("orders", "k1", BINARY)
        expect(next(iter(client.consume("orders"))).value, BINARY)  # waits without a timeout
        client.publish("jobs", None, "job")
        for protocol in ("classic", "consumer", "share"):
            with client.consume("jobs", group=protocol, protocol=protocol, timeout=TIMEOUT_S) as records:
                expect(next(iter(records)).text(), "job")
    with NebulaClient(bootstrap, transactional_id="tour", compression="zstd") as client, client.transaction():
        client.publish("orders", "k2", "committed")


async def asyncio_client(bootstrap: str) -> None:
    async with Client(bootstrap) as client:
        await client.publish("orders", "k3", "from asyncio")
        async for record in client.consume("orders"):
            if record.key == b"k3":
                break


def refused_connection() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        try:
            with NebulaClient(f"127.0.0.1:{unused.getsockname()[1]}", timeout=0.3) as client:
                client.topics()
        except ConnectError:
            return
    raise AssertionError("a closed port was not reported")


def commands(bootstrap: str, directory: Path) -> None:
    for import_path, _help in COMMANDS.values():
        import_module(import_path.partition(":")[0])
    nebula("context", "add", "tour", bootstrap)
    expect({"orders", "jobs"} - {row["topic"] for row in json.loads(nebula("topic", "list", "-o", "json"))}, set())
    for command in ("members", "raft", "group lag classic", "topic describe orders"):
        nebula(*command.split())
    for backup in (str(directory / "backup"), str(directory / "backup.tar")):
        nebula("backup", "create", backup)
        nebula("backup", "check", backup)


def pipes() -> None:
    """Each line of a pipe is published while the pipe is still open, and bytes pass both ways unchanged."""
    command = [sys.executable, "-c", "from nebula.cli.main import main; main()", "topic"]
    line = "größer \x1a 日本\n".encode()
    nebula("topic", "create", "lines", "-p", "1")
    with subprocess.Popen([*command, "produce", "lines"], stdin=subprocess.PIPE) as producer:
        assert producer.stdin is not None
        producer.stdin.write(line)
        producer.stdin.flush()
        read = subprocess.run([*command, "consume", "lines", "-n", "1"], capture_output=True, timeout=TIMEOUT_S)
    expect((read.stdout, producer.returncode), (line, 0))


def file_lock(directory: Path) -> None:
    first, second = (os.open(directory / "locked", os.O_RDWR | os.O_CREAT) for _ in range(2))
    try:
        platforms.try_lock(first)
        platforms.try_lock(second)
    except BlockingIOError:
        return
    finally:
        os.close(first)
        os.close(second)
    raise AssertionError("two descriptors hold one lock")


def refusals() -> None:
    """A command that this system cannot run says so in one line."""
    for command in ["storm"] * (not platforms.LINUX) + ["dev", "demo", "node"] * (not platforms.POSIX):
        [line] = nebula(command, status=1).splitlines()
        expect("Linux container" in line, True)


def main() -> None:
    watchdog = threading.Timer(10 * TIMEOUT_S, os._exit, [1])
    watchdog.daemon = True
    watchdog.start()
    broker = testing.ExternalBroker(sys.argv[1], clean_up=False) if sys.argv[1:] else testing.Broker()
    with TemporaryDirectory() as directory, broker:
        os.environ.pop("NEBULA_BROKERS", None)
        os.environ.update(XDG_CONFIG_HOME=directory, XDG_CACHE_HOME=directory)
        with urllib.request.urlopen(f"{broker.registry_url}/api/nodes") as response:
            expect(response.status, 200)
        blocking_client(broker.bootstrap)
        asyncio.run(asyncio_client(broker.bootstrap))
        refused_connection()
        commands(broker.bootstrap, Path(directory))
        pipes()
        refusals()
        if platforms.POSIX or sys.platform == "win32":  # the imitation of Windows has neither kind of lock
            file_lock(Path(directory))
    print(f"the tour passed on {sys.platform}")


if __name__ == "__main__":
    main()
