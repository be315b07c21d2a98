"""Runs `CopyRecords.java`, a Kafka Streams application with exactly-once and the default commit interval."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from nebula.testing.processes import eventually
from peers.loads import NoFigure
from peers.systems import START_S, jars


def streams_classpath() -> str:
    """Fetch Kafka Streams in the version of Kafka's other jars, unless that was done."""
    version = next(jars().glob("kafka-clients-*.jar")).stem.removeprefix("kafka-clients-")
    jar = jars() / "streams" / f"kafka-streams-{version}.jar"
    if not jar.exists():
        options = [f"-Dartifact=org.apache.kafka:kafka-streams:{version}", f"-DoutputDirectory={jar.parent}"]
        subprocess.run(["mvn", "-q", "-B", "dependency:copy", *options], check=True)
    return f"{jar}:{jars()}/*"


@contextmanager
def copying(brokers: str, source: str, target: str, folder: Path) -> Iterator[None]:
    """Copy one topic to another. :raises NoFigure: the application has ended before it got its partitions."""
    program, log = Path(__file__).with_name("CopyRecords.java"), folder / "streams.log"
    java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", streams_classpath()]
    command = [*java, str(program), brokers, source, target, str(folder / "streams")]

    def is_running() -> bool:
        if process.poll() is not None:
            raise NoFigure(f"Kafka Streams has ended: {log.read_text()[-500:]}")
        return "running" in log.read_text().split()

    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            eventually("Kafka Streams has its partitions", is_running, START_S)
            yield
        finally:
            process.kill()
