"""Kafka's own command line tools: their jars, fetched by Maven once for this machine, and how to run one."""

import atexit
import fcntl
import os
import re
import shutil
import struct
import subprocess
import tempfile
import zipfile
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from threading import Lock, Timer
from typing import Any

from tests.support.tools import judged, need, run

POMS = Path(__file__).parent / "java"
(VERSION,) = re.findall(r"kafka-clients</artifactId><version>([^<]+)", (POMS / "pom.xml").read_text())
"""The release of Apache Kafka that is the reference."""
MARK = "complete"
"""Written last: a folder without it holds what an interrupted download left."""
SERVER = "CommandServer"
QUICK = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
"""What helps a JVM that lives for seconds."""


def jars() -> str:
    """The folder of the jars of Kafka's tools, clients and broker: $NEBULA_JARS, or in the temporary directory.

    The folder is filled on first use, and again when pom.xml changes. Any jars that it had before are deleted.
    """
    need("java")
    folder = Path(os.environ.get("NEBULA_JARS") or Path(tempfile.gettempdir()) / f"nebula-kafka-{VERSION}")
    folder.mkdir(parents=True, exist_ok=True)
    wanted = (POMS / "pom.xml").read_text() + (POMS / f"{SERVER}.java").read_text()
    with open(folder / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        mark = folder / MARK
        if not mark.exists() or mark.read_text() != wanted:
            _clear(folder)
            goal = ["dependency:copy-dependencies", f"-DoutputDirectory={folder}"]
            run(["mvn", "-q", "-B", "-f", str(POMS / "pom.xml"), *goal], seconds=300)
            _compile(folder)
            mark.write_text(wanted)
    return str(folder)


def _clear(folder: Path) -> None:
    """Remove the jars of another release, which would be on the class path too, and all that was built with them."""
    for path in (folder / MARK, *folder.glob("*.jar"), *folder.glob("*.jsa")):
        path.unlink(missing_ok=True)
    shutil.rmtree(folder / "programs", ignore_errors=True)


def _compile(folder: Path) -> None:
    """Put our own class beside Kafka's."""
    with tempfile.TemporaryDirectory() as classes:
        compiler = ["java", "-m", "jdk.compiler/com.sun.tools.javac.Main", "-cp", classpath(folder), "-d", classes]
        run([*compiler, str(POMS / f"{SERVER}.java")])
        with zipfile.ZipFile(folder / f"{SERVER}.jar", "w") as jar:
            for path in Path(classes).iterdir():
                jar.write(path, path.name)


def classpath(folder: Path) -> str:
    """All jars, always in the same order: an archive of classes is good for one order only."""
    return os.pathsep.join(map(str, sorted(folder.glob("*.jar"))))


def java(
    name: str, *arguments: str, options: Sequence[str] = (), archive: str = "commands", leave: bool = False
) -> list[str]:
    """The command that runs a class of the jars. With an archive of loaded classes a JVM starts in a third of the time.

    :param leave: if there is no such archive yet, this JVM leaves one when it ends by itself.
    """
    folder = Path(jars())
    file = folder / f"{archive}.jsa"
    shared = (
        [f"-XX:SharedArchiveFile={file}"] if file.exists() else [f"-XX:ArchiveClassesAtExit={file}"] if leave else []
    )
    return ["java", "-Xlog:disable", *shared, *options, "-cp", classpath(folder), name, *arguments]


def command(name: str, *arguments: str, tokens: str = "") -> list[str]:
    """The command that runs ``org.apache.kafka.tools.NAME``.

    :param tokens: a file with a token, which Java reads only when it is named here too.
    """
    allowed = [f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=file://{tokens}"] if tokens else []
    return java(_full(name), *arguments, options=["-Xmx256m", *QUICK, *allowed])


def _full(name: str) -> str:
    return f"org.apache.kafka.tools.{name}"


class CommandServer:
    """A JVM that runs one command after the other: each takes a tenth of the time that a JVM of its own would."""

    def __init__(self) -> None:
        self._lock = Lock()
        argv = java(SERVER, options=["-Xmx512m", *QUICK], leave=True)
        self._process: Any = subprocess.Popen(
            argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
        )
        atexit.register(self.close)

    def run(
        self, name: str, arguments: Sequence[str], given: bytes, tokens: str, seconds: float
    ) -> tuple[int, bytes, str]:
        """Return a command's exit status, output and messages. :raises AssertionError:
        it took longer than `seconds`."""
        words = "\0".join([f"file://{tokens}" if tokens else "", _full(name), *arguments]).encode()
        late = Timer(seconds, self._process.kill)
        with self._lock:
            late.start()
            try:
                for part in (words, given):
                    self._process.stdin.write(struct.pack(">i", len(part)) + part)
                self._process.stdin.flush()
                (code,) = struct.unpack(">i", self._process.stdout.read(4))
                return code, self._part(), self._part().decode(errors="replace")
            except (OSError, struct.error) as ended:
                _server.cache_clear()
                raise AssertionError(f"{name} {arguments}: no response within {seconds} s") from ended
            finally:
                late.cancel()

    def _part(self) -> bytes:
        (size,) = struct.unpack(">i", self._process.stdout.read(4))
        return bytes(self._process.stdout.read(size))

    def close(self) -> None:
        """End it."""
        self._process.stdin.close()
        self._process.wait(120)


@cache
def _server() -> CommandServer:
    return CommandServer()


def tool(
    name: str, *arguments: str, given: bytes = b"", expect: int | None = 0, tokens: str = "", alone: bool = False
) -> tuple[bytes, str]:
    """Run a tool; its output and messages. Most share one JVM; `alone` it has its own, as when a person runs it.

    :raises AssertionError: it ended with another exit code than `expect`.
    """
    if alone:
        return run(command(name, *arguments, tokens=tokens), given, expect=expect)
    return judged([name, *arguments], *_server().run(name, arguments, given, tokens, 180), expect)
