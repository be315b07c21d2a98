"""Listing and steering many waiting retries at one node with TLS: the time of each call, and the longest turn.

    python benchmarks/waiting_retries.py [--retries 100000,1000000]

Each page includes the sums by error. The CPU time is the node's.
Turns are in CPU time; those up to 2 ms are shown as 2 ms.
"""

import argparse
import random
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

from peers.grown.servers import GrownServers, start_servers
from peers.loads import cpu_s
from peers.traffic.turns import RECORDED_MS, read_turns

from nebula import native
from nebula.client import NebulaClient
from nebula.records.retries import RetryState, retry_id, retry_topic
from nebula.records.schedules import Schedule, schedule_topic
from nebula.testing.processes import eventually

TOPIC, GROUP, VALUE, HOUR_MS = "mails", "mailers", b"x" * 100, 3_600_000
COMMON, RARE = "ConnectionError: request {} was refused", "LookupError: there is no user {}"
RARE_EVERY, AT_ONCE = 100, 5000


def retry_record(offset: int) -> tuple[Any, ...]:
    """A schedule as a worker writes it."""
    now_ms, error = int(1000 * time.time()), COMMON if offset % RARE_EVERY else RARE
    due_ms = now_ms + HOUR_MS + random.randrange(300) * 1000
    state = RetryState(TOPIC, 0, offset, now_ms, 5, 5, HOUR_MS, due_ms, error.format(offset))
    return retry_id(state, None, VALUE), *Schedule(due_ms, None, VALUE, state.headers(())).stored()


def fill(client: NebulaClient, count: int) -> None:
    def fail(_job: object) -> None:
        raise LookupError("there is no user 0")

    client.create_topic(TOPIC, 1)
    client.publish(TOPIC, None, VALUE)
    client.run_jobs(fail, TOPIC, group=GROUP, pause=7200, max_pause=7200, timeout=3)
    for first in range(1, count, AT_ONCE):
        records = [retry_record(offset) for offset in range(first, min(count, first + AT_ONCE))]
        client.publish_many(schedule_topic(retry_topic(GROUP)), records)
    eventually("all are indexed", lambda: client.schedules(retry_topic(GROUP), limit=0)[0].pending == count)


def measure(servers: GrownServers, client: NebulaClient, count: int) -> None:
    def timed[T](name: str, call: Callable[[], T]) -> T:
        began, used_s = time.monotonic(), cpu_s(servers.pids)
        result, seconds = call(), time.monotonic() - began
        used_s = cpu_s(servers.pids) - used_s
        turns = [(turn.cpu_ms, turn.cause) for turn in read_turns(servers.folder) if turn.at >= began]
        cpu_ms, cause = max(turns, default=(RECORDED_MS, ""))
        print(f"{count:9,}  {name:32}{seconds:8.2f}{used_s:8.2f}{cpu_ms:13.0f}  {cause}", flush=True)
        return result

    def wait_for_sums() -> None:
        eventually("the sums", lambda: client.list_jobs(GROUP, limit=30, timeout=300).errors, 300)

    rare = len(range(0, count, RARE_EVERY))
    page = timed("the first page", lambda: client.list_jobs(GROUP, limit=30))
    assert [each.jobs for each in page.errors] == [count - rare, rare] and len(page.jobs) == 30, page
    assert timed("the second page", lambda: client.list_jobs(GROUP, limit=30, cursor=page.cursor)).jobs
    assert timed("a page of one error", lambda: client.list_jobs(GROUP, limit=30, error="LookupError")).jobs
    assert timed("one job", lambda: client.describe_job(GROUP, f"{TOPIC}-0@{count - 1}"))
    servers.restart_node()
    timed("the first page after a restart", wait_for_sums)
    assert timed("run 1 % now", lambda: client.retry_jobs(GROUP, error="LookupError")) == rare
    assert timed("discard 99 %", lambda: client.discard_jobs(GROUP, error="ConnectionError")) == count - rare


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--retries", default="100000,1000000", help="the numbers of waiting retries, at least 100")
    counts = [int(each) for each in parser.parse_args().retries.split(",")]
    if native.LANGUAGE != "C":
        parser.error(f"turns are recorded only with the C extension: {native.REASON}")
    print(f"{'retries':>9}  {'call':32}{'s':>8}{'CPU s':>8}{'longest (ms)':>13}  cause", flush=True)
    for count in counts:
        with (
            tempfile.TemporaryDirectory(prefix="nebula-retries-") as folder,
            closing(start_servers("nebula", Path(folder), 1, True)) as servers,
            servers.admin() as client,
        ):
            fill(client, count)
            measure(servers, client, count)


if __name__ == "__main__":
    main()
