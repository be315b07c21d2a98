"""The systems that `benchmarks/traffic.py` measures: three nodes, or one, with one topic."""

import os
import re
import socket
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from nebula.ports import HostPort
from nebula.testing.processes import free_base
from peers.systems import (
    KafkaServers,
    KafkaSpeaking,
    MissingProgram,
    NatsServers,
    NebulaServers,
    PeerSystem,
    SecuredServers,
    WithoutFastPath,
    compiled,
)
from peers.traffic.shapes import Load

TOPIC = "traffic"
PRODUCE_COUNTERS = r'nebula_request_seconds_count\{api="produce"\}', "nebula_lane_publishes_total"


class TrafficLimit(PeerSystem):
    """`limit.c`, which serves only franz-go."""

    name = "limit"
    load: Load
    brokers: list[HostPort]

    @classmethod
    def version(cls, folder: Path) -> str:
        compiled("traffic/limit", folder, "-pthread")
        return "C"

    def start(self) -> None:
        base, load = free_base(3), self.load
        program = compiled("traffic/limit", self.folder.parent, "-pthread")
        for node in range(3):
            self.spawn(program, node, base, load.partitions, load.members, load.configs.get("retention.bytes", -1))
        self.brokers = [("127.0.0.1", base + node) for node in range(3)]
        self.wait("it listens", self._listens)

    def _listens(self) -> bool:
        for broker in self.brokers:
            socket.create_connection(broker).close()
        return True


class DefaultKafka(KafkaServers):
    """Apache Kafka with its default, which acknowledges records that are only in the page cache."""

    name = "kafka-nosync"
    configs = dict.fromkeys((True, False), KafkaServers.configs[False])


class EarlierRelease(NebulaServers):
    """The Nebula of the interpreter that NEBULA_RELEASE_PYTHON names."""

    name = "release"
    python = os.environ.get("NEBULA_RELEASE_PYTHON", "")

    @classmethod
    def version(cls, folder: Path) -> str:
        if not cls.python:
            raise MissingProgram("Set NEBULA_RELEASE_PYTHON to the Python of an environment with another release")
        return super().version(folder)


class TwoWorkers(NebulaServers):
    name = "workers-2"
    workers = 2


SYSTEMS: dict[str, type[PeerSystem]] = {
    kind.name: kind
    for kind in (
        NebulaServers,
        TrafficLimit,
        KafkaServers,
        DefaultKafka,
        SecuredServers,
        WithoutFastPath,
        NatsServers,
        EarlierRelease,
        TwoWorkers,
    )
}


def start_cluster(
    name: str, folder: Path, load: Load, sync_delay_ms: float, size: int = 3, wrapper: tuple[str, ...] = ()
) -> Any:
    """Start a system in `folder`, with the topic. Compiled programs are kept in the parent folder.

    :param wrapper: a command that runs each node's command.
    """
    attributes: dict[str, Any] = {"topics": {TOPIC: load.partitions, **load.other_topics}, "load": load, "size": size}
    if issubclass(kind := SYSTEMS[name], KafkaSpeaking):
        attributes["configs"] = {True: {**kind.configs[True], **load.configs}}
    if sync_delay_ms:
        library = compiled("traffic/slow_sync", folder.parent, "-shared", "-fPIC")
        wrapper = ("env", f"LD_PRELOAD={library}", f"SYNC_DELAY_US={int(1000 * sync_delay_ms)}", *wrapper)
    attributes["wrapper"] = wrapper
    if issubclass(SYSTEMS[name], NebulaServers):
        attributes["settings"] = SYSTEMS[name].settings | {"GROUP_INITIAL_DELAY": "0.5"}
        if load.configs.keys() & {"retention.bytes", "cleanup.policy"}:
            attributes["settings"]["RETENTION_CHECK"] = "1"
    return type(name, (SYSTEMS[name],), attributes)(folder, fsync=True)


def count_produces(cluster: PeerSystem) -> list[float]:
    """The produce requests of all nodes so far, and those of them on the fast path. Empty unless the nodes say."""
    if cluster.name not in ("nebula", "release"):
        return []
    nodes = cluster.nodes  # type: ignore[attr-defined]
    urls = [f"http://127.0.0.1:{nodes.port(name) + 3000}/metrics" for name in nodes.names]
    text = "".join(urlopen(url, timeout=30).read().decode() for url in urls)
    return [sum(map(float, re.findall(rf"^{name} (\S+)$", text, re.M))) for name in PRODUCE_COUNTERS]
