"""Members of consumer groups in separate processes, for every client: their assignments, and faults to inject."""

import asyncio
import json
import os
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from nebula.testing.fork_server import fork_server
from nebula.testing.processes import NodeProcess
from tests.support import ROOT
from tests.support.shared_clusters import hear_of_partitions
from tests.support.tools import need
from tests.system.interop.java_tools import command

SESSION_MS, STATIC_MS = 3_000, 240_000
"""Sessions of members that die, and of static ones, whose process has to be back before they end,
on a busy machine too."""
MEMBERS = {"GROUP_SESSION_MIN": "1", "GROUP_CONSUMER_SESSION": "3", "GROUP_CONSUMER_HEARTBEAT": "0.3"}
"""What the nodes need to be told: by default they want longer sessions, and every death takes one."""
JAVA_ASSIGNORS = {"range": "RangeAssignor", "cooperative-sticky": "CooperativeStickyAssignor"}
SERVER_SIDE = "uniform"
"""Members that name this assignor speak the consumer protocol (KIP-848); confluent and java know it."""
JAVA = Path(__file__).parent / "java" / "consumer.properties"


class MemberProcess:
    """One member. `kind`: nebula, confluent, kafka-python, aiokafka, java or kcat; the first two and java also know
    cooperative-sticky."""

    def __init__(
        self, kind: str, bootstrap: str, topic: str, group: str, instance: str = "", assignor: str = "range"
    ) -> None:
        self.kind, self.topic, self._assignor = kind, topic, assignor
        self._output = tempfile.NamedTemporaryFile(prefix=f"{kind}-", suffix=".out")  # noqa: SIM115
        if kind == "kcat":
            need(kind)
        self._process: NodeProcess
        if kind in PROGRAMS:
            calls = [(f"{__name__}:main", [kind, bootstrap, topic, group, instance, assignor])]
            self._process = fork_server().start(calls, os.environ, str(ROOT), self._output.name)
        else:
            self._process = subprocess.Popen(
                self._command(bootstrap, group, instance),
                cwd=ROOT,
                stdout=self._output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    def _command(self, bootstrap: str, group: str, instance: str) -> list[str]:
        if self.kind == "java":
            argv = command("VerifiableConsumer", "--bootstrap-server", bootstrap, "--topic", self.topic)
            if self._assignor == SERVER_SIDE:
                flags = ["--group-id", group, "--reset-policy", "earliest", "--group-protocol", "consumer"]
                return [*argv, *flags, "--group-remote-assignor", SERVER_SIDE]
            argv += [
                "--command-config",
                str(JAVA),
                "--group-id",
                group,
                "--session-timeout",
                str(SESSION_MS),
                "--reset-policy",
                "earliest",
            ]
            argv += ["--assignment-strategy", f"org.apache.kafka.clients.consumer.{JAVA_ASSIGNORS[self._assignor]}"]
            return argv + (["--group-instance-id", instance] if instance else [])
        return [
            "kcat", "-b", bootstrap, "-G", group, "-X", f"session.timeout.ms={SESSION_MS}", "-X",
            "heartbeat.interval.ms=300", "-X", "partition.assignment.strategy=range", self.topic,
        ]  # fmt: skip

    def output(self) -> str:
        """All it has said so far."""
        return Path(self._output.name).read_text(errors="replace")

    def partitions(self) -> list[int] | None:
        """Return the member's reported assignment, or None before its first report and after its exit."""
        if self._process.poll() is not None:
            return None
        return {"java": self._of_java, "kcat": self._of_kcat}.get(self.kind, self._of_python)()

    def changes(self) -> int:
        """Return the number of changes of the member's assignment."""
        words = {"java": '"partitions_assigned"', "kcat": "assigned"}
        return self.output().count(words.get(self.kind, "["))

    def _of_python(self) -> list[int] | None:
        lines = [line for line in self.output().splitlines() if line.startswith("[")]
        return list(json.loads(lines[-1])) if lines else None

    def _of_java(self) -> list[int] | None:
        partitions: set[int] | None = None
        for line in self.output().splitlines():
            event = json.loads(line) if line.startswith("{") else {}
            rows = {row["partition"] for row in event.get("partitions", []) if "partition" in row}
            if event.get("name") == "partitions_assigned":
                partitions = (partitions or set()) | rows
            elif event.get("name") == "partitions_revoked":
                partitions = (partitions or set()) - rows
        return sorted(partitions) if partitions is not None else None

    def _of_kcat(self) -> list[int] | None:
        lines = [line for line in self.output().splitlines() if "rebalanced" in line]
        if not lines:
            return None
        if "assigned:" not in lines[-1]:
            return []
        rows = lines[-1].partition("assigned:")[2].split(",")
        return sorted(int(row.split("[")[1].split("]")[0]) for row in rows if "[" in row)

    def leave(self) -> None:
        """Make the member leave its group: with SIGINT, or SIGTERM for Java,
        which ignores SIGINT if its parent does."""
        self._process.send_signal(signal.SIGTERM if self.kind == "java" else signal.SIGINT)
        self._process.wait(60)

    def kill(self) -> None:
        """kill -9."""
        self._process.send_signal(signal.SIGKILL)
        self._process.wait(60)

    def close(self) -> None:
        if self._process.poll() is None:
            self.kill()
        self._output.close()


# ── the Python clients, as programs ─────────────────────────────────────────────────────────────────────────────────


def show(partitions: Any) -> None:
    print(json.dumps(sorted(row.partition for row in partitions)), flush=True)


def nebula(bootstrap: str, topic: str, group: str, instance: str = "", assignor: str = "range") -> None:
    from nebula.client import NebulaClient

    with NebulaClient.at(bootstrap, session_timeout=SESSION_MS / 1000, heartbeat_interval=0.3) as client:
        known: list[int] | None = None
        with client.consume(topic, group=group, assignors=[assignor], instance=instance or None) as records:
            while True:
                records.poll(0.1)
                records.commit()
                now = sorted(tp.partition for tp in records.assignment())
                if now != known:
                    known = now
                    print(json.dumps(now), flush=True)


def confluent(bootstrap: str, topic: str, group: str, instance: str = "", assignor: str = "range") -> None:
    from confluent_kafka import Consumer

    classic = {
        "session.timeout.ms": STATIC_MS if instance else SESSION_MS,
        "heartbeat.interval.ms": 300,
        "partition.assignment.strategy": assignor,
    }
    newer = {"group.protocol": "consumer", "group.remote.assignor": assignor}
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": group,
            "auto.offset.reset": "earliest",
            "log_level": 0,
            "auto.commit.interval.ms": 200,
            **(newer if assignor == SERVER_SIDE else classic),
            **({"group.instance.id": instance} if instance else {}),
        }
    )
    received: set[Any] = set()

    def assigned(_consumer: Any, rows: list[Any]) -> None:
        received.update(rows)
        show(received)

    def revoked(_consumer: Any, rows: list[Any]) -> None:
        received.difference_update(rows)
        show(received)

    consumer.subscribe([topic], on_assign=assigned, on_revoke=revoked, on_lost=revoked)
    while True:
        consumer.poll(0.2)


def kafka_python(bootstrap: str, topic: str, group: str, instance: str = "", assignor: str = "range") -> None:
    from kafka import ConsumerRebalanceListener, KafkaConsumer
    from kafka.coordinator.assignors.range import RangePartitionAssignor

    class Listener(ConsumerRebalanceListener):  # type: ignore[misc]
        def on_partitions_assigned(self, assigned: Any) -> None:
            show(assigned)

        def on_partitions_revoked(self, revoked: Any) -> None:
            show([])

    consumer = KafkaConsumer(
        bootstrap_servers=bootstrap.split(","),
        group_id=group,
        auto_offset_reset="earliest",
        session_timeout_ms=SESSION_MS,
        heartbeat_interval_ms=300,
        partition_assignment_strategy=[RangePartitionAssignor],
        auto_commit_interval_ms=200,
    )
    consumer.subscribe([topic], listener=Listener())
    hear_of_partitions(consumer, topic)
    while True:
        consumer.poll(200)


def aiokafka(bootstrap: str, topic: str, group: str, instance: str = "", assignor: str = "range") -> None:
    from aiokafka import AIOKafkaConsumer, ConsumerRebalanceListener

    class Listener(ConsumerRebalanceListener):  # type: ignore[misc]
        async def on_partitions_assigned(self, assigned: Any) -> None:
            show(assigned)

        async def on_partitions_revoked(self, revoked: Any) -> None:
            show([])

    async def consume_forever() -> None:
        consumer = AIOKafkaConsumer(
            bootstrap_servers=bootstrap,
            group_id=group,
            auto_offset_reset="earliest",
            session_timeout_ms=SESSION_MS,
            heartbeat_interval_ms=300,
            auto_commit_interval_ms=200,
        )
        consumer.subscribe([topic], listener=Listener())
        await consumer.start()
        while True:
            await consumer.getmany(timeout_ms=200)

    asyncio.run(consume_forever())


PROGRAMS = {"nebula": nebula, "confluent": confluent, "kafka-python": kafka_python, "aiokafka": aiokafka}


def main(arguments: list[str]) -> None:
    """Consume forever, and print the partitions, as a JSON list, whenever they change."""
    PROGRAMS[arguments[0]](*arguments[1:])
