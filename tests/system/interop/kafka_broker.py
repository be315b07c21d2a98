"""A real Apache Kafka broker (KRaft, one node), as the reference for responses."""

import atexit
import glob
import os
import shutil
import subprocess
import tempfile
from collections.abc import Mapping

from nebula.ports import Ports
from nebula.testing.processes import eventually, free_base
from nebula.testing.wireclient import WireClient
from tests.system.interop.java_tools import QUICK, java

SETTINGS = {
    "process.roles": "broker,controller", "node.id": 1, "controller.listener.names": "CONTROLLER",
    "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT", "num.partitions": 3,
    "offsets.topic.replication.factor": 1, "offsets.topic.num.partitions": 4, "group.initial.rebalance.delay.ms": 0,
    "transaction.state.log.replication.factor": 1, "transaction.state.log.min.isr": 1,
    "share.coordinator.state.topic.replication.factor": 1, "share.coordinator.state.topic.min.isr": 1,
    "share.coordinator.state.topic.num.partitions": 4,
}  # fmt: skip

BROKER = "kafka.Kafka"
LISTENER = "listener.name.sasl_plaintext"
SECURED = {
    "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
    "sasl.enabled.mechanisms": "SCRAM-SHA-256", "super.users": "User:admin;User:ANONYMOUS",
    f"{LISTENER}.scram-sha-256.sasl.jaas.config": "org.apache.kafka.common.security.scram.ScramLoginModule required;",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "delegation.token.secret.key": "a key for tokens",
}  # fmt: skip
"""More settings, for a broker whose clients log in."""


def _with_tls(text: str) -> str:
    return text.replace("SASL_PLAINTEXT", "SASL_SSL").replace("sasl_plaintext", "sasl_ssl")


class KafkaBroker:
    """Started by the constructor, ended by `close`."""

    def __init__(
        self,
        password: str = "",
        more: Mapping[str, object] | None = None,
        place: str | None = None,
        tls: str = "",
        joins: KafkaBroker | None = None,
    ) -> None:
        """With a password clients can log in at `secured`, and the first user is `admin`.
        `address` stays open to everybody.

        `more` are further settings, and `place` is where its folder is made.
        With `tls`, a PEM file with a private key and its certificates, `secured` uses TLS.
        With `joins`, it is broker 2 of that broker's cluster.
        """
        self.directory = tempfile.mkdtemp(prefix="kafka-", dir=place)
        port, quorum, other, _ = Ports.of(free_base(1))  # the system gives them to no connection before Kafka listens
        self.address, self.secured = ("127.0.0.1", port), f"127.0.0.1:{other}"
        settings = {
            **SETTINGS,
            **(more or {}),
            "log.dirs": os.path.join(self.directory, "data"),
            "controller.quorum.voters": f"1@127.0.0.1:{quorum}",
            "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{quorum}",
            "advertised.listeners": f"PLAINTEXT://127.0.0.1:{port}",
        }
        self.quorum = settings["controller.quorum.voters"]
        if joins is not None:
            settings |= {"process.roles": "broker", "node.id": 2, "controller.quorum.voters": joins.quorum}
            settings["listeners"] = settings["advertised.listeners"]
        words = ["-t", "4L6g3nShT-eMCtK--X86sw"]
        if password:
            login = f",SASL_PLAINTEXT://{self.secured}"
            settings |= {
                **SECURED,
                **{name: f"{settings[name]}{login}" for name in ("listeners", "advertised.listeners")},
            }
            if tls:
                settings = {_with_tls(name): _with_tls(str(value)) for name, value in settings.items()}
                settings |= {"ssl.keystore.type": "PEM", "ssl.keystore.location": tls}
            words += ["--add-scram", f"SCRAM-SHA-256=[name=admin,password={password}]"]
        self._file = os.path.join(self.directory, "server.properties")
        with open(self._file, "w") as file:
            file.writelines(f"{key}={value}\n" for key, value in settings.items())
        self._java("kafka.tools.StorageTool", "format", *words, "-c", self._file).wait(180)
        self._start()

    def _start(self) -> None:
        self._process = self._java(BROKER, self._file)
        self.pid = self._process.pid
        try:
            eventually("Kafka answers", self._answers, 180)
        except BaseException:
            self.close()
            raise

    def _java(self, name: str, *arguments: str) -> subprocess.Popen[bytes]:
        argv = java(name, *arguments, options=["-Xmx512m", *QUICK], archive="broker", leave=name == BROKER)
        with open(os.path.join(self.directory, "log"), "ab") as log:
            return subprocess.Popen(argv, stdout=log, stderr=subprocess.STDOUT, cwd=self.directory)

    def _answers(self) -> bool:
        if self._process.poll() is not None:
            with open(os.path.join(self.directory, "log"), errors="replace") as log:
                raise AssertionError(f"Kafka ended with {self._process.returncode}: {log.read()[-2000:]}")
        with WireClient(self.address) as client:
            return bool(client.metadata([])["brokers"])

    def kill_and_start(self) -> None:
        """Send it SIGKILL, and start it with the data that it has left."""
        self._process.kill()
        self._process.wait(180)
        for deleted in glob.glob(os.path.join(self.directory, "data", "*-delete")):  # or it would first recover them
            shutil.rmtree(deleted)
        self._start()

    def close(self) -> None:
        """Stop the broker, and remove its files."""
        if any("ArchiveClassesAtExit" in str(word) for word in self._process.args):
            self._process.terminate()  # so that it leaves the archive
        else:
            self._process.kill()
        self._process.wait(180)
        shutil.rmtree(self.directory, ignore_errors=True)  # a start that failed has closed it already


_running: list[KafkaBroker] = []


def broker() -> KafkaBroker:
    """One for all tests of this process, with topics and groups of their own; started on first use."""
    if not _running:
        _running.append(KafkaBroker())
    return _running[0]


@atexit.register
def close() -> None:
    """End it with the tests."""
    while _running:
        _running.pop().close()
