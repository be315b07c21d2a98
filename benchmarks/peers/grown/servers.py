"""The systems that `benchmarks/grown.py` measures. All require TLS and SCRAM of their clients, and check ACLs."""

import resource
import secrets
import ssl
from collections.abc import Mapping
from datetime import UTC, datetime
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from nebula.addresses import text_of
from nebula.broker.security.trust.authority import Authority
from nebula.broker.security.trust.secret import generate_next_secret
from nebula.client import Acl, NebulaClient
from nebula.testing.wireclient import WireClient
from peers.grown.population import BYSTANDER, BYSTANDER_PARTITIONS
from peers.systems import KafkaServers, KafkaSpeaking, SecuredServers
from peers.traffic import turns
from peers.traffic.clusters import DefaultKafka, EarlierRelease

TOPICS_PER_REQUEST = 400
SECURE_PORT_OFFSET = 2000
ADMIN_TIMEOUT_S = 60.0


class GrownServers(KafkaSpeaking):
    """The operations that the scenario needs of a system."""

    topics = {BYSTANDER: BYSTANDER_PARTITIONS}
    samples_stacks = False

    @property
    def credentials(self) -> dict[str, str]:
        """The `ca_file`, and the `user` and `password` of a super user."""
        raise NotImplementedError

    def restart_node(self) -> None:
        """Stop the last node in order, start it again, and wait until it responds."""
        raise NotImplementedError

    def metrics_urls(self) -> list[str]:
        return []

    def admin(self) -> NebulaClient:
        login = self.credentials
        return NebulaClient(
            ",".join(map(text_of, self.brokers)),
            ssl_context=ssl.create_default_context(cafile=login["ca_file"]),
            user=login["user"],
            password=login["password"],
            timeout=ADMIN_TIMEOUT_S,
        )

    def add_topics(self, names: list[str], partitions: int, configs: Mapping[str, str]) -> None:
        """Create topics, and wait for their leaders."""
        self.configs = {True: {**type(self).configs[True], **configs}}
        for first in range(0, len(names), TOPICS_PER_REQUEST):
            self.topics = dict.fromkeys(names[first : first + TOPICS_PER_REQUEST], partitions)
            self.make_topics()

    def add_user(self, user: str, prefix: str) -> dict[str, Any]:
        """Create a user who may use the topics and groups with a prefix. Return its `Access` of main.go."""
        password, ca_file = secrets.token_hex(16), self.credentials["ca_file"]
        with self.admin() as admin:
            admin.add_acls([Acl(f"User:{user}", "all", kind, prefix, prefix=True) for kind in ("topic", "group")])
            admin.set_password(user, password)
        self.wait(f"{user} can authenticate", lambda: self._accepts(user, password))
        return {"brokers": list(map(text_of, self.brokers)), "ca_file": ca_file, "user": user, "password": password}

    def _accepts(self, user: str, password: str) -> bool:
        trust = ssl.create_default_context(cafile=self.credentials["ca_file"])
        for broker in self.brokers:
            WireClient(broker, login=(user, password), tls=trust).close()
        return True


class GrownNebula(SecuredServers, GrownServers):
    name = "nebula"
    topics = GrownServers.topics

    def start(self) -> None:
        # All clients have one address, and a consumer has up to four connections to a node.
        connections = str(resource.getrlimit(resource.RLIMIT_NOFILE)[1] // 2)
        self.settings = {"MAX_CONNECTIONS": connections, "MAX_CONNECTIONS_PER_IP": connections}
        self.settings["RETENTION_CHECK"] = "10"  # it rolls segments by age, so otherwise no log would become due
        self.wrapper = (self.python, "-P", turns.__file__, *(() if self.samples_stacks else (turns.NO_STACKS,)))
        super().start()

    def restart_node(self) -> None:
        self.stop_node(name := self.nodes.names[-1])
        self.nodes.restart(name)

    def metrics_urls(self) -> list[str]:
        return [f"{self.nodes._http_url(name)}/metrics" for name in self.nodes.names]


class GrownRelease(EarlierRelease, GrownNebula):
    name = "release"


class GrownKafka(KafkaServers, GrownServers):
    """One node. It keeps its listener without TLS, which creates the topics and the first user."""

    topics = GrownServers.topics

    def start(self) -> None:
        self._password = secrets.token_hex(16)
        super().start()
        ((host, port),) = self.brokers
        with NebulaClient(text_of((host, port)), timeout=ADMIN_TIMEOUT_S) as client:
            client.set_password("admin", self._password)
        self.brokers = [(host, port + SECURE_PORT_OFFSET)]
        self.wait("admin can authenticate", lambda: self._accepts("admin", self._password))

    def _configure(self, number: int, base: int, voters: str) -> Path:
        self._plaintext = "127.0.0.1", base
        authority = Authority(generate_next_secret(()), "benchmark")
        certificate, key = authority.issue([x509.IPAddress(ip_address("127.0.0.1"))], datetime.now(UTC))
        (self.folder / "ca.pem").write_bytes(authority.certificate.public_bytes(Encoding.PEM))
        (self.folder / "node.pem").write_bytes(key + certificate.public_bytes(Encoding.PEM))
        listeners = f"PLAINTEXT://127.0.0.1:{base},SASL_SSL://127.0.0.1:{base + SECURE_PORT_OFFSET}"
        settings = {
            "listeners": f"{listeners},CONTROLLER://127.0.0.1:{base + 1000}",
            "advertised.listeners": listeners,
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": self.folder / "node.pem",
            "sasl.enabled.mechanisms": "SCRAM-SHA-256",
            "listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config": (
                "org.apache.kafka.common.security.scram.ScramLoginModule required;"
            ),
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:admin;User:ANONYMOUS",
            "share.coordinator.state.topic.replication.factor": 1,
            "share.coordinator.state.topic.min.isr": 1,
            "log.segment.delete.delay.ms": 0,  # a deleted topic is to be removed during its phase
        }
        self._properties = super()._configure(number, base, voters)
        with self._properties.open("a") as file:  # the last value of a key counts
            file.writelines(f"{key}={value}\n" for key, value in settings.items())
        return self._properties

    @property
    def credentials(self) -> dict[str, str]:
        return {"ca_file": str(self.folder / "ca.pem"), "user": "admin", "password": self._password}

    def client(self) -> WireClient:
        return WireClient(self._plaintext, ADMIN_TIMEOUT_S)

    def restart_node(self) -> None:
        process = self._processes.pop()
        try:
            process.terminate()
            process.wait(ADMIN_TIMEOUT_S)
        finally:
            process.kill()
        self._java("kafka.Kafka", self._properties)
        self.wait("it responds again", lambda: self._accepts("admin", self._password))


class GrownDefaultKafka(DefaultKafka, GrownKafka):
    pass


SYSTEMS: dict[str, type[GrownServers]] = {
    kind.name: kind for kind in (GrownNebula, GrownRelease, GrownKafka, GrownDefaultKafka)
}


def start_servers(name: str, folder: Path, size: int, samples_stacks: bool) -> GrownServers:
    servers: GrownServers = type(name, (SYSTEMS[name],), {"size": size, "samples_stacks": samples_stacks})(folder, True)
    return servers
