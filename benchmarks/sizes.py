"""What ten times the usual size costs, at real nodes on this machine.

    python benchmarks/sizes.py topic --size 30            a partition of so many GB, on two of three nodes: it needs
                                                          twice that of disk
    python benchmarks/sizes.py names --size 10000         so many topics, groups and users
    python benchmarks/sizes.py partitions --size 10000    one topic at one node, and a consumer of all of it
    python benchmarks/sizes.py members --size 1000        one group with group.protocol=consumer, and as many partitions
    python benchmarks/sizes.py connections --size 5000

Each line is one step: its time, the processor time of all nodes,
and the longest that one of them let a small request wait meanwhile.

    python benchmarks/sizes.py limits [--counts acls,tokens] [--scale 0.1]

tries the largest counts of docs/limits.md on one node, at a tenth and at their full size, where it also checks the
refusal of one more. It reports the node's CPU time, the growth of its memory, and its longest turn in CPU time.
Recording the turns is part of the CPU time. The exit status is 1 if a count fails, or costs more than twelve times its
tenth. All counts together need 3 GB of memory.

    python benchmarks/sizes.py backlogs [--figures compaction,removal,lag] [--scale 0.1]

measures background work on one node. The exit status is 1 if a figure misses its goal.

    compaction   the time until 1,000 small due logs are compacted, beside a log of 340 MB; goal: 120 s
    removal      the time from a topic's creation to its first write, while 20 GB are removed; goal: 1 s
    lag          the age of the oldest lag of 100,000 offsets, in a scrape every 15 s; goal: 60 s
"""

import argparse
import base64
import hashlib
import os
import re
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import cycle
from threading import Event, Thread
from urllib.request import Request, urlopen

from many_partitions import PATIENCE_S, cpu_s
from peers.limits.backlogs import FIGURES, measure_backlogs
from peers.limits.report import try_limits
from peers.limits.trials import TRIALS

from nebula import NebulaClient
from nebula.model import TopicPartition
from nebula.ports import Ports
from nebula.records.record import build_batch
from nebula.testing.processes import eventually
from nebula.testing.watched import WatchedCluster
from nebula.testing.wireclient import WireClient

PASSWORD = "a password for benchmarks"
RECORDS, RECORD_BYTES = 100, 10_000
"""A batch of the long topic: 1 MB."""


def page(cluster: WatchedCluster, name: str, path: str) -> bytes:
    login = (
        {"Authorization": f"Basic {base64.b64encode(':'.join(cluster.login).encode()).decode()}"}
        if cluster.login
        else {}
    )
    with urlopen(
        Request(f"http://127.0.0.1:{Ports.of(cluster.port(name)).http}{path}", headers=login), timeout=300
    ) as answer:
        return answer.read()


@contextmanager
def step(cluster: WatchedCluster, what: str) -> Iterator[None]:
    def used() -> dict[int, float]:
        return {each.pid: cpu_s(each.pid) for each in cluster.processes.values() if each.poll() is None}

    def ask() -> None:
        while not over.wait(0.1):
            for name in cluster.names:
                asked = time.monotonic()
                with suppress(OSError):
                    page(cluster, name, "/healthz")
                    waits.append(time.monotonic() - asked)

    over, waits, before, began = Event(), [0.0], used(), time.monotonic()
    asking = Thread(target=ask, daemon=True)
    asking.start()
    try:
        yield
    finally:
        took = time.monotonic() - began
        over.set()
        asking.join()
    cpu = sum(now - before.get(pid, 0) for pid, now in used().items())
    print(f"{what:44} {took:8.2f} s {cpu:8.2f} s of processor, longest wait {max(waits) * 1000:5.0f} ms", flush=True)


def long_turns(cluster: WatchedCluster) -> None:
    """Print the nodes' memory, and the longest turn of each kind that they have logged."""
    print(
        "memory:",
        *(f"{cluster.rss_bytes(name) >> 20} MB" for name, each in cluster.processes.items() if each.poll() is None),
    )
    found = re.findall(
        r"(?:event-loop stall|a long turn): (\d+) ms .*? in ([^\"]+)", "".join(map(cluster.log, cluster.names))
    )
    for doing, ms in {doing: ms for ms, doing in sorted(found, key=lambda row: int(row[0]))}.items():
        print(f"    a long turn of {ms} ms: {doing}")


def fill(cluster: WatchedCluster, batches: int, first_ms: int) -> None:
    """Each batch is a millisecond younger than the one before. All have the same keys."""
    values = [os.urandom(RECORD_BYTES) for _ in range(RECORDS)]
    with cluster.client(cluster.leader_of("long", 0)) as wire:
        for number in range(batches):
            batch = build_batch([(b"%d" % key, value, (), first_ms + number) for key, value in enumerate(values)])
            rows = [{"name": "long", "partition_data": [{"index": 0, "records": batch}]}]
            answer = wire.call(0, 9, {"acks": -1, "timeout_ms": 60_000, "topic_data": rows})
            assert not answer["responses"][0]["partition_responses"][0]["error_code"], answer


def stored(cluster: WatchedCluster) -> int:
    """Bytes of the long topic's files, on all nodes."""
    total = 0
    for folder, _folders, names in os.walk(cluster.directory):
        for name in names if "long" in os.path.basename(folder) else ():
            with suppress(OSError):
                total += os.stat(os.path.join(folder, name)).st_size
    time.sleep(0.5)
    return total


def topic(gigabytes: int) -> None:
    batches, first_ms, place = gigabytes * 1000, int(time.time() * 1000) - 600_000, TopicPartition("long", 0)
    middle = batches // 2
    with WatchedCluster(3, settings={"RETENTION_CHECK": "5"}) as cluster, NebulaClient(cluster.bootstrap) as client:
        client.create_topic("long", 1, 1)
        with step(cluster, f"{gigabytes} GB are published"):
            fill(cluster, batches, first_ms)
        leader, first = cluster.leader_of("long", 0), client.leader("long").id
        cluster.kill(leader)
        with step(cluster, "after kill -9 it is read again"):
            cluster.restart(leader)
            assert client.offsets("long", timeout=PATIENCE_S)[0] == (0, batches * RECORDS)
        with cluster.client(leader) as wire:
            with step(cluster, "100 reads by offset, all over it"):
                for offset in range(0, batches * RECORDS, batches):
                    assert offset in dict(wire.fetch("long", 0, offset)["values"])
            with step(cluster, "100 offsets by time"):
                for number in range(middle, middle + 100):
                    assert wire.offset_at("long", 0, first_ms + number) == number * RECORDS
        with step(cluster, "a new replica catches up"):
            client.move_replicas({place: [first, next(node.id for node in client.nodes() if node.id != first)]})
            eventually("it is moved", lambda: time.sleep(0.5) or not client.moving(), PATIENCE_S)
        whole = stored(cluster)
        with step(cluster, "the older half is deleted"):
            client.delete_records("long", 0, middle * RECORDS, timeout=PATIENCE_S)
            eventually("its files are gone", lambda: stored(cluster) < whole * 0.52, PATIENCE_S)
        with step(cluster, "the rest is compacted"):
            client.alter_topic_configs("long", {"cleanup.policy": "compact"})
            eventually("little is left", lambda: stored(cluster) < 100e6, PATIENCE_S)
        with step(cluster, "the topic is deleted"):
            client.delete_topic("long")
            eventually("its files are gone", lambda: not stored(cluster), PATIENCE_S)
        long_turns(cluster)


def in_parts(count: int, make: Callable[[range], list[dict[str, int]]]) -> None:
    for first in range(0, count, 500):
        rows = make(range(first, min(count, first + 500)))
        assert not [row for row in rows if row["error_code"]], rows[:3]


def everywhere(
    cluster: WatchedCluster,
    count: int,
    call: int,
    version: int,
    body: Callable[[int], dict],
    row: Callable[[dict], dict],
) -> None:
    """Make so many requests, some at a time, each at one node after the other until one takes it."""
    left, until = list(range(count)), time.monotonic() + PATIENCE_S
    for name in cycle(cluster.names):
        asked, left = left, []
        with ExitStack() as stack:
            wires = [stack.enter_context(cluster.client(name)) for _ in range(32)]
            for first in range(0, len(asked), len(wires)):
                part = list(zip(wires, asked[first : first + len(wires)], strict=False))
                for wire, number in part:
                    wire.send(call, version, body(number))
                left += [number for wire, number in part if row(wire.answer(call, version))["error_code"]]
        if not left:
            return
        assert time.monotonic() < until, f"{len(left)} requests are refused"
        time.sleep(0.1)


def publish(number: int) -> dict:
    batch = build_batch([(None, b"x" * 100, (), int(time.time() * 1000))])
    rows = [{"name": f"t{number}", "partition_data": [{"index": 0, "records": batch}]}]
    return {"acks": -1, "timeout_ms": 60_000, "topic_data": rows}


def commit(number: int) -> dict:
    rows = [{"name": f"t{number}", "partitions": [{"partition_index": 0, "committed_offset": 1}]}]
    return {"group_id": f"g{number}", "generation_id_or_member_epoch": -1, "member_id": "", "topics": rows}


def command(cluster: WatchedCluster, *words: str) -> None:
    login = {"NEBULA_USER": "admin", "NEBULA_PASSWORD_FILE": os.path.join(cluster.directory, "password")}
    environ, program = (
        os.environ | login | {"NEBULA_BROKERS": cluster.bootstrap},
        os.path.join(os.path.dirname(sys.executable), "nebula"),
    )
    with step(cluster, f"nebula {' '.join(words[:2])}"):
        done = subprocess.run([program, *words], env=environ, capture_output=True, text=True)
    if done.returncode:
        print(f"    ended with {done.returncode}: {(done.stdout + done.stderr)[-600:]}")


def names(count: int) -> None:
    salt = os.urandom(16)
    user = {
        "mechanism": 1,
        "iterations": 4096,
        "salt": salt,
        "salted_password": hashlib.pbkdf2_hmac("sha256", b"secret", salt, 4096),
    }
    shape = {"num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": []}
    with ExitStack() as stack:
        cluster = stack.enter_context(WatchedCluster(3, password=PASSWORD))
        with cluster.client("n1") as wire, step(cluster, f"{count} topics and users are created"):
            in_parts(
                count,
                lambda part: wire.call(
                    19,
                    5,
                    {
                        "topics": [{"name": f"t{i}", **shape} for i in part],
                        "timeout_ms": 60_000,
                        "validate_only": False,
                    },
                )["topics"],
            )
            in_parts(
                count,
                lambda part: wire.call(
                    51, 0, {"deletions": [], "upsertions": [{"name": f"u{i}", **user} for i in part]}
                )["results"],
            )
        with step(cluster, "each topic gets a record"):
            everywhere(cluster, count, 0, 9, publish, lambda answer: answer["responses"][0]["partition_responses"][0])
        with step(cluster, f"{count} groups commit an offset"):
            with cluster.client("n1") as wire:
                eventually(
                    "groups have coordinators",
                    lambda: not wire.call(10, 1, {"key": "g", "key_type": 0})["error_code"],
                    PATIENCE_S,
                )
            everywhere(cluster, count, 8, 7, commit, lambda answer: answer["topics"][0]["partitions"][0])
        for path in ("/metrics", "/api/cluster", "/api/topics", "/api/groups", "/api/users"):
            with step(cluster, f"GET {path}"):
                page(cluster, "n1", path)
        kept = os.path.join(cluster.directory, "kept")
        for words in (["topic", "list"], ["group", "list"], ["user", "list"], ["doctor"], ["backup", "create", kept]):
            command(cluster, *words)
        with step(cluster, "the nodes are restarted one by one"):
            for name in cluster.names:
                cluster.stop(name)
                cluster.restart(name)
        command(cluster, "upgrade", "--yes")
        long_turns(cluster)
        for name in cluster.names:
            cluster.stop(name)
        other = stack.enter_context(WatchedCluster(3, password=PASSWORD))
        command(other, "backup", "restore", kept)
        with NebulaClient(other.bootstrap, user="admin", password=PASSWORD) as client:
            found = len(client.topics()), len(client.groups()), len(client.users()) - 1, client.offsets(f"t{count - 1}")
            assert found == (count, count, count, {0: (0, 1)}), found
        long_turns(other)


def partitions(count: int) -> None:
    def ask(call: int, version: int, body: dict, listed: str, field: str) -> list:
        rows = wire.call(call, version, body)[listed][0]["partitions"]
        return [row[field] for row in rows if not row["error_code"]]

    everything = list(range(count))
    wanted = [{"partition": index, "fetch_offset": 0, "partition_max_bytes": 1 << 20} for index in everything]
    fetch = {"replica_id": -1, "max_wait_ms": 500, "min_bytes": 1, "topics": [{"topic": "t", "partitions": wanted}]}
    offsets = [{"partition_index": index, "committed_offset": 1} for index in everything]
    committing = commit(0) | {"topics": [{"name": "t", "partitions": offsets}]}
    with WatchedCluster(1, settings={"RETENTION_CHECK": "5"}) as cluster, NebulaClient(cluster.bootstrap) as client:
        with step(cluster, f"{count} partitions are created"):
            client.create_topic("t", count, 1, timeout=PATIENCE_S)
            eventually("all are led", lambda: time.sleep(1) or {*client.offsets("t").values()} == {(0, 0)}, PATIENCE_S)
        with WireClient(cluster.client_address("n1"), 60) as wire:
            with step(cluster, "a fetch of all waits in vain"):
                assert ask(1, 11, fetch, "responses", "high_watermark") == [0] * count
            with step(cluster, "each gets a record"):
                for index in everything:
                    assert not wire.produce("t", index, [(None, b"x")])["error_code"]
            with step(cluster, "a fetch of all begins a session"):
                assert ask(1, 11, fetch | {"session_epoch": 0}, "responses", "high_watermark") == [1] * count
            eventually("a coordinator", lambda: not wire.call(10, 1, {"key": "g0", "key_type": 0})["error_code"], 60)
            with step(cluster, "one commit has all offsets"):
                eventually("it is taken", lambda: ask(8, 7, committing, "topics", "partition_index") == everything, 60)
            with step(cluster, "they are asked for"):
                assert ask(9, 7, {"group_id": "g0", "topics": None}, "topics", "committed_offset") == [1] * count
        for path in ("/metrics", "/api/cluster", "/api/topics/t", "/api/groups", "/api/groups/g0"):
            with step(cluster, f"GET {path}"):
                page(cluster, "n1", path)
        with step(cluster, "the topic is deleted"):
            client.delete_topic("t", timeout=PATIENCE_S)
            time.sleep(10)
        long_turns(cluster)


def beat(cluster: WatchedCluster, group: list[dict]) -> bool:
    """Each member sends a heartbeat, and takes what it is given. True if all agree, and each has its own partition."""
    with cluster.any_client() as wire:
        found = wire.call(10, 1, {"key": "g", "key_type": 0})
    if found["error_code"]:
        return False
    with WireClient((found["host"], found["port"]), 60) as wire:
        for member in group:
            answer = wire.call(68, 1, member)
            assert answer["error_code"] in (0, 14, 15, 16), (
                answer
            )  # the coordinator may be on its way; nobody is thrown out
            if answer["error_code"]:
                return False
            member["member_epoch"] = answer["member_epoch"]
            if answer["assignment"] is not None:
                member["topic_partitions"] = answer["assignment"]["topic_partitions"]
    held = [tuple(index for row in member["topic_partitions"] for index in row["partitions"]) for member in group]
    return sorted(held) == [(index,) for index in range(len(group))] and len({m["member_epoch"] for m in group}) == 1


def members(count: int) -> None:
    joins = {"group_id": "g", "member_epoch": 0, "rebalance_timeout_ms": 300_000, "subscribed_topic_names": ["t"]}
    group = [{**joins, "member_id": f"m{number}", "topic_partitions": []} for number in range(count)]
    with WatchedCluster(3) as cluster, NebulaClient(cluster.bootstrap) as client:
        client.create_topic("t", count, 1, timeout=PATIENCE_S)
        with step(cluster, f"{count} members join, and have a partition each"):
            eventually("the group is stable", lambda: beat(cluster, group), PATIENCE_S)
        with step(cluster, "each sends a heartbeat"):
            assert beat(cluster, group)
        with cluster.any_client() as wire:
            cluster.kill(cluster.node_of(wire.call(10, 1, {"key": "g", "key_type": 0})["node_id"]))
        with step(cluster, "its coordinator dies; all are answered again"):
            eventually("the group is stable", lambda: beat(cluster, group), PATIENCE_S)
        long_turns(cluster)


def connections(count: int) -> None:
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    settings = {"MAX_CONNECTIONS": str(count + 100), "MAX_CONNECTIONS_PER_IP": str(count + 100)}
    with WatchedCluster(3, settings=settings) as cluster, ExitStack() as stack:
        leader, wires = cluster.leader_of("t0", 0), []
        with step(cluster, f"{count} connect, and publish once"):
            for _ in range(count):
                wires.append(stack.enter_context(cluster.client(leader)))
                assert not wires[-1].produce("t0", 0, [(None, b"x")])["error_code"]
        with step(cluster, "all are idle for 10 s"):
            time.sleep(10)
        one = publish(0)
        wanted = {"partition": 0, "fetch_offset": 2 * count, "partition_max_bytes": 1 << 20}
        fetch = {
            "replica_id": -1,
            "max_wait_ms": 30_000,
            "min_bytes": 1,
            "topics": [{"topic": "t0", "partitions": [wanted]}],
        }
        with step(cluster, "all publish at once"):
            for wire in wires:
                wire.send(0, 9, one)
            assert not any(wire.answer(0, 9)["responses"][0]["partition_responses"][0]["error_code"] for wire in wires)
        with step(cluster, "all wait for a record, and get it"):
            for wire in wires[1:]:
                wire.send(1, 4, fetch)
            wires[0].produce("t0", 0, [(None, b"x")])
            assert all(wire.answer(1, 4)["responses"][0]["partitions"][0]["records"] for wire in wires[1:])
        with step(cluster, "all leave"):
            stack.close()
            time.sleep(1)
        long_turns(cluster)


if __name__ == "__main__":
    SIZES = {
        "topic": (topic, 30),
        "names": (names, 10_000),
        "partitions": (partitions, 10_000),
        "members": (members, 1000),
        "connections": (connections, 5000),
    }
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("what", choices=[*SIZES, "limits", "backlogs"])
    parser.add_argument("--size", type=int)
    parser.add_argument("--counts", default=",".join(TRIALS), help="for limits; default: %(default)s")
    parser.add_argument("--figures", default=",".join(FIGURES), help="for backlogs; default: %(default)s")
    parser.add_argument("--scale", default=1.0, type=float, help="for limits and backlogs: multiplies the counts")
    given = parser.parse_args()
    if given.what == "limits":
        if given.size or not 0.01 <= given.scale <= 1 or not set(given.counts.split(",")) <= TRIALS.keys():
            parser.error(f"limits takes a --scale from 0.01 to 1, and these --counts: {', '.join(TRIALS)}")
        sys.exit(0 if try_limits(given.counts.split(","), given.scale) else 1)
    if given.what == "backlogs":
        if given.size or not 0.01 <= given.scale <= 1 or not set(given.figures.split(",")) <= FIGURES.keys():
            parser.error(f"backlogs takes a --scale from 0.01 to 1, and these --figures: {', '.join(FIGURES)}")
        sys.exit(0 if measure_backlogs(given.figures.split(","), given.scale) else 1)
    measure, usual = SIZES[given.what]
    measure(given.size or usual)
