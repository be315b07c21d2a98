"""Our own Java programs in the folder `java`, each compiled once for this machine against the jars of Kafka's tools."""

import fcntl
import os
from collections.abc import Callable
from pathlib import Path

from tests.support.tools import run
from tests.system.interop.java_tools import POMS, QUICK, VERSION, classpath, jars

STREAMS = f"org.apache.kafka:kafka-streams:{VERSION}"


def with_program(name: str, library: str = "") -> str:
    """The class path with the compiled program and the jars.

    :param library: one more jar that the program needs, by its name in Maven.
        What that jar needs itself is not fetched.
    """
    folder = Path(jars()) / "programs" / name
    fetch = ["dependency:copy", f"-Dartifact={library}"] if library else []
    return _built(folder, library, fetch, lambda: _classes(folder))


def with_own_jars(name: str) -> str:
    """The class path of a program with the jars that the file NAME.xml names, and without those of Kafka's tools."""
    folder, pom = Path(jars()) / "programs" / name, POMS / f"{name}.xml"
    fetch = ["-f", str(pom), "dependency:copy-dependencies"]
    return _built(folder, pom.read_text(), fetch, lambda: os.pathsep.join((str(folder / "classes"), classpath(folder))))


def _built(folder: Path, needs: str, fetch: list[str], classes: Callable[[], str]) -> str:
    """Have Maven `fetch` jars, and compile the folder's program into the first entry of its class path,
    unless that was done."""
    folder.mkdir(parents=True, exist_ok=True)
    source = POMS / f"{folder.name}.java"
    wanted = needs + source.read_text()
    with open(folder / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        mark = folder / "complete"
        if not mark.exists() or mark.read_text() != wanted:
            if fetch:
                for old in folder.glob("*.jar"):
                    old.unlink()
                run(["mvn", "-q", "-B", *fetch, f"-DoutputDirectory={folder}"], seconds=300)
            compiler = ["java", *QUICK, "-m", "jdk.compiler/com.sun.tools.javac.Main"]
            run([*compiler, "-cp", classes(), "-d", classes().split(os.pathsep)[0], str(source)], seconds=120)
            mark.write_text(wanted)
    return classes()


def _classes(folder: Path) -> str:
    return os.pathsep.join(filter(None, (str(folder), classpath(folder), classpath(Path(jars())))))


def program(classes: str, name: str, *arguments: str) -> list[str]:
    """The command that runs a class of this class path."""
    return ["java", "-Xlog:disable", "-Xmx512m", *QUICK, "-cp", classes, name, *arguments]


def count_words(*arguments: str) -> list[str]:
    """The command that runs an application of Kafka Streams.
    It keeps its state in memory, and so needs no RocksDB, which is large."""
    return program(with_program("CountWords", STREAMS), "CountWords", *arguments)
