"""Runs Apache Kafka's own request tests against Nebula: all in one JVM, and each on new nodes.

The tests come from Kafka's test jars, and `java/KafkaTests.java` stands in for the cluster that they expect.
They cannot share nodes, because they all use the same names of topics and groups.
"""

import json
import re
import socket
import subprocess
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Self

from nebula.broker.kafka import connection_limits
from nebula.testing.fork_server import FunctionCalls
from nebula.testing.processes import ClusterFailed, ProcessCluster
from tests.system.interop.java_programs import program, with_own_jars

UNBATCHED = "$WithAssignmentBatchingDisabledTest"
"""The variant of a class in which groups are reassigned at once.
The other variant fails if a step takes over a second."""
CLASSES = (
    "ConsumerGroupDescribeRequestTest", f"ConsumerGroupHeartbeatRequestTest{UNBATCHED}",
    f"ConsumerProtocolMigrationTest{UNBATCHED}", "DeleteGroupsRequestTest", "DescribeGroupsRequestTest",
    "HeartbeatRequestTest", "JoinGroupRequestTest", "LeaveGroupRequestTest", "ListGroupsRequestTest",
    "OffsetCommitRequestTest", "OffsetDeleteRequestTest", "OffsetFetchRequestTest", "ShareFetchAcknowledgeRequestTest",
    "ShareGroupDescribeRequestTest", f"ShareGroupHeartbeatRequestTest{UNBATCHED}", "StreamsGroupDescribeRequestTest",
    f"StreamsGroupHeartbeatRequestTest{UNBATCHED}", "SyncGroupRequestTest", "TxnOffsetCommitRequestTest",
    "WriteTxnMarkersRequestTest",
)  # fmt: skip
"""The classes of the package `kafka.server` that are run.
GroupCoordinatorIntegrationTest needs the broker's log manager."""
NODE_SETTINGS = {
    "offsets.topic.num.partitions": ("OFFSETS_PARTITIONS", 1),
    "group.initial.rebalance.delay.ms": ("GROUP_INITIAL_DELAY", 1000),
    "group.consumer.session.timeout.ms": ("GROUP_CONSUMER_SESSION", 1000),
    "group.consumer.heartbeat.interval.ms": ("GROUP_CONSUMER_HEARTBEAT", 1000),
}
"""The broker configs that are node settings, each with the divisor of its unit.
Other configs are set for the cluster."""
FOR_EACH_GROUP = re.compile(r"group\.(consumer\.assignment|streams\.(assignment|heartbeat|initial|session))\..*")
"""The broker configs that Nebula has only as group configs. They are set for each of `GROUPS`."""
GROUPS = (
    "grp", "grp-1", "grp-2", "grp-3", "grp-4", "grp-5", "grp-6", "test-group", "test-fenced-rejoin-group",
    "test-fenced-rejoin-grp", "test-rebalance-grp", "test-duplicate-stable-grp", "test-duplicate-waiting-grp",
    "test-duplicate-revocation-grp", "test-duplicate-revocation-ack-grp",
)  # fmt: skip
"""The names that the tests give to their consumer and streams groups."""
NOT_NEEDED = re.compile(
    r"(offsets\.topic|transaction\.state\.log|share\.coordinator\.state\.topic)\..*"
    r"|group\.share\.persister\.class\.name=.*"
    r"|group\.(consumer|streams)\.min\..*"
    r"|group\.consumer\.migration\.policy=bidirectional"
)
"""The broker configs, as NAME=VALUE, that describe Kafka's internal topics or ask for what Nebula always does."""
TEST_TIMEOUT_S = 300
AT_ONCE = 4
"""The number of tests that run at the same time. They spend most of their time waiting."""


@dataclass(frozen=True)
class Requirements:
    """The cluster that a test asks for."""

    brokers: int
    properties: Mapping[str, str]

    @property
    def settings(self) -> dict[str, str]:
        """The nodes' settings."""
        settings = {"GROUP_INITIAL_DELAY": "0"}
        for name, (setting, divisor) in NODE_SETTINGS.items():
            if name in self.properties:
                settings[setting] = f"{int(self.properties[name]) / divisor:g}"
        return settings

    @property
    def configs(self) -> dict[str, dict[str, str]]:
        """The configs to set for each group, and under "" for the cluster. If Nebula rejects one, the test fails."""
        found: dict[str, dict[str, str]] = {}
        for name, value in self.properties.items():
            if FOR_EACH_GROUP.fullmatch(name):
                for group in GROUPS:
                    found.setdefault(group, {})[name.removeprefix("group.")] = value
            elif name not in NODE_SETTINGS and not NOT_NEEDED.fullmatch(f"{name}={value}"):
                found.setdefault("", {})[name] = value
        return found

    def is_same_cluster(self, other: Requirements) -> bool:
        """Whether the two differ only in configs that Nebula does not need."""
        return (self.brokers, self.settings, self.configs) == (other.brokers, other.settings, other.configs)


def allow_silent_connections(_argument: str) -> None:
    """Let this node wait for a connection's first request as long as a test may take.
    Tests connect long before they send."""
    connection_limits.FIRST_S = TEST_TIMEOUT_S


class PatientCluster(ProcessCluster):
    """Nodes that keep a connection without a request open."""

    def _first(self, name: str) -> FunctionCalls:
        return [(f"{__name__}:allow_silent_connections", "")]


class KafkaTests:
    """The JVM that holds the tests."""

    def __init__(self) -> None:
        argv = program(with_own_jars("KafkaTests"), "KafkaTests", *(f"kafka.server.{name}" for name in CLASSES))
        self._process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._process.stdout is not None
        listed = json.loads(self._process.stdout.readline())
        self._port: int = listed["port"]
        self.tests: dict[str, Requirements] = {}
        """The tests by name: CLASS.METHOD, with #2 and so on for a method's further clusters if they
        differ in Nebula."""
        for name, fields in listed["tests"].items():
            needs, first = Requirements(**fields), self.tests.get(name.partition("#")[0])
            if first is None or not needs.is_same_cluster(first):
                self.tests[name] = needs

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self._process.communicate(timeout=60)

    def run(self, name: str) -> str:
        """Run a test on new nodes. Return its failure with the stack trace, or an empty string if it passed.

        :raises ClusterFailed: a node has logged a traceback.
        """
        try:
            return self._run(name)
        except ClusterFailed as error:
            if "NEB-1202" not in str(error):
                raise
            return self._run(name)  # another process has taken a port after it was chosen

    def _run(self, name: str) -> str:
        needs = self.tests[name]
        with (
            PatientCluster(needs.brokers, settings=needs.settings, forked=True) as cluster,
            socket.create_connection(("127.0.0.1", self._port), TEST_TIMEOUT_S) as connection,
            connection.makefile("rw") as stream,
        ):
            ports = {node[1:]: cluster.client_address(node)[1] for node in cluster.names}
            print(json.dumps({"test": name, "ports": ports, "configs": needs.configs}), file=stream, flush=True)
            while "failure" not in (message := json.loads(stream.readline())):
                if "stop" in message:
                    cluster.stop(f"n{message['stop']}")
                else:
                    cluster.restart(f"n{message['start']}")
                print(file=stream, flush=True)
            return str(message["failure"])

    def run_all(self, names: Iterable[str]) -> dict[str, str]:
        """Run several tests at a time, and return the result of each."""
        names = list(names)
        with ThreadPoolExecutor(AT_ONCE) as pool:
            return dict(zip(names, pool.map(self.run, names), strict=True))
