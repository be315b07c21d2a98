"""Ordinary work that Nebula's nodes are given during a measurement."""

import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from statistics import median
from threading import Event
from urllib.request import urlopen

from peers.loads import NoFigure
from peers.systems import NebulaServers

AWAY = "n3"
"""The node that misses the first records of `catch-up`, and that `failover` kills."""
SCRAPE_INTERVAL_S, CONSOLE_INTERVAL_S = 5, 1
STALL_S = 0.6

Disturbance = Callable[[NebulaServers, Event], None]
"""Called on a thread after a third of the measurement. The event is set at its end."""


def _command(servers: NebulaServers, *words: str) -> None:
    command = [servers.python, "-c", "from nebula.cli.main import main; main()", *words, "-b", servers.nodes.bootstrap]
    done = subprocess.run(command, cwd=servers.folder, capture_output=True, text=True)
    if done.returncode:
        raise NoFigure(f"nebula {' '.join(words)} failed: {done.stderr[-500:]}")


def create_topic(servers: NebulaServers, _is_over: Event) -> None:
    _command(servers, "topic", "create", "new", "-p", "100")


def back_up(servers: NebulaServers, _is_over: Event) -> None:
    _command(servers, "backup", "create", "backup")


def catch_up(servers: NebulaServers, _is_over: Event) -> None:
    servers.nodes.restart(AWAY)


def fail_over(servers: NebulaServers, _is_over: Event) -> None:
    servers.kill_node(AWAY)


def stall(servers: NebulaServers, is_over: Event) -> None:
    """Pause the first node, as a disk does whose sync takes that long."""
    os.kill(servers.pids[0], signal.SIGSTOP)
    is_over.wait(STALL_S)
    os.kill(servers.pids[0], signal.SIGCONT)


def describe_recovery(timeline_ms: list[float], step_s: float) -> str:
    """Compare the highest latencies of the steps before a stall with those after it."""
    end = timeline_ms.index(max(timeline_ms))
    before_ms = median(timeline_ms[: len(timeline_ms) // 3])
    steps = next((count for count, each in enumerate(timeline_ms[end:]) if 0 < each <= 2 * before_ms), None)
    if steps is None:
        return f"stall: {before_ms:.1f} ms before it, and never again below twice that"
    after_ms = median(timeline_ms[end + steps :])
    return f"stall: {before_ms:.1f} ms before it, below twice that after {steps * step_s:.1f} s, then {after_ms:.1f} ms"


def monitor(servers: NebulaServers, is_over: Event) -> None:
    """Scrape the metrics of all nodes, and reload the console's overview on one."""
    urls = [servers.nodes._http_url(name) for name in servers.nodes.names]
    for number in count():
        scrapes = [] if number % (SCRAPE_INTERVAL_S // CONSOLE_INTERVAL_S) else [f"{url}/metrics" for url in urls]
        for url in (f"{urls[0]}/api/cluster", *scrapes):
            with urlopen(url, timeout=30) as response:
                response.read()
        if is_over.wait(CONSOLE_INTERVAL_S):
            return


DISTURBANCES: dict[str, Disturbance] = {
    "new-topic": create_topic,
    "backup": back_up,
    "catch-up": catch_up,
    "failover": fail_over,
    "monitored": monitor,
    "stall": stall,
}


@contextmanager
def disturbing(name: str, servers: NebulaServers, after_s: float) -> Iterator[Callable[[str], None]]:
    """Yield the function to call with the generator's "begin" and "end". An empty `name` disturbs nothing.

    :raises NoFigure: the work has failed.
    """
    has_begun, is_over = Event(), Event()

    def disturb() -> None:
        has_begun.wait()
        if name and not is_over.wait(after_s):
            DISTURBANCES[name](servers, is_over)

    with ThreadPoolExecutor(1) as thread:
        outcome = thread.submit(disturb)
        try:
            yield lambda word: (has_begun if word == "begin" else is_over).set()
        finally:
            is_over.set()
            has_begun.set()
        outcome.result()
