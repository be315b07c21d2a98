"""Java and Node.js log in, and Kafka's own tools manage the users."""

import json
import os
import ssl
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.testing.processes import ProcessCluster
from tests.broker.security.clients.test_tls_logins import files, token
from tests.support.shared_clusters import fresh, shared
from tests.support.tools import run
from tests.system.interop.java_logins import by_certificate, by_password, by_token, written
from tests.system.interop.java_tools import tool
from tests.system.interop.test_kafkajs import packages

TIER = "full"
NEEDS = ("java", "node")
ALSO_TESTS = ("broker/security/clients",)

CONFIGS = "ConfigCommand"
LOGIN = Path(__file__).parent / "node" / "login.js"


def the_node() -> ProcessCluster:
    return shared(__name__, 1, {**files()[1], "SUPER_USERS": "User:admin", "AUTO_CREATE": "true"}, secured=True)


class Base(SynchronousTestCase):
    """All clients log in at one secured node, over TLS."""

    def config(self, login: str) -> str:
        """The file that Kafka's tools are given."""
        return written(os.path.abspath(self.mktemp()), login, the_node().trusted)


class LoginTests(Base):
    """Users, and their programs."""

    def test_java(self) -> None:
        """If this fails, Kafka's tools cannot add users, or Java programs cannot log in as them, or are not told that
        the password is wrong."""
        login = the_node().login
        assert login is not None
        server = ("--bootstrap-server", the_node().bootstrap)
        alice = ("--entity-type", "users", "--entity-name", "alice")
        admin = ("--command-config", self.config(by_password(*login)))
        added = "SCRAM-SHA-256=[password=secret],SCRAM-SHA-512=[iterations=8192,password=secret]"
        tool(CONFIGS, *server, *admin, "--alter", *alice, "--add-config", added)
        for mechanism, password, code in (("SCRAM-SHA-512", "secret", 0), ("PLAIN", "wrong", None)):
            config = ("--command-config", self.config(by_password("alice", password, mechanism)))
            out, output = tool("TopicCommand", *server, *config, "--list", expect=code)
            self.assertEqual("Invalid user name or password" in out.decode() + output, code is None)
        tool(CONFIGS, *server, *admin, "--alter", *alice, "--delete-config", "SCRAM-SHA-512")
        context = ssl.create_default_context(cafile=the_node().trusted)
        with NebulaClient(the_node().bootstrap, user=login[0], password=login[1], ssl_context=context) as client:
            self.assertIn(("alice", ("SCRAM-SHA-256",)), client.users())

    def test_kafkajs(self) -> None:
        """If this fails, Node.js programs cannot log in."""
        login = the_node().login
        assert login is not None
        environ = ["env", f"NODE_PATH={packages()}", f"PATH={os.environ['PATH']}"]
        for mechanism in ("scram-sha-512", "plain"):
            words = [the_node().bootstrap, the_node().trusted, mechanism, *login, fresh("node")]
            out, _stderr = run([*environ, "node", str(LOGIN), *words], seconds=60)
            self.assertEqual(json.loads(out), {"offset": "0"}, mechanism)


class ToolTests(Base):
    """Kafka's tools, used by an administrator and by alice, who has few permissions."""

    def setUp(self) -> None:
        login = the_node().login
        assert login is not None
        self.admin, self.alice = self.config(by_password(*login)), self.config(by_password("alice", "secret"))
        self.topic, self.group = fresh("tools"), fresh("readers")
        self.token = os.path.abspath(self.mktemp())
        Path(self.token).write_text(token())

    def run_tool(
        self, name: str, *arguments: str, by: str = "", given: bytes = b"", expect: int | None = 0, alone: bool = False
    ) -> str:
        """Run a tool, and return its output."""
        words = ["--bootstrap-server", the_node().bootstrap, "--command-config", by or self.admin, *arguments]
        out, output = tool(name, *words, given=given, expect=expect, tokens=self.token, alone=alone)
        return out.decode() + output

    def test_rights_and_quotas(self) -> None:
        """If this fails, kafka-acls and kafka-configs cannot manage a secured cluster, a user is not told which right
        is missing, or Java's clients cannot log in by each mechanism that they have."""
        user = ("--entity-type", "users", "--entity-name", "alice")
        for config in (
            "SCRAM-SHA-256=[password=secret]",
            "producer_byte_rate=1000000",
        ):  # the tool refuses both at once
            self.run_tool(CONFIGS, "--alter", *user, "--add-config", config)
        self.assertIn("producer_byte_rate=1000000", self.run_tool(CONFIGS, "--describe", *user))
        self.run_tool("TopicCommand", "--create", "--topic", self.topic)
        flags = ("--topic", self.topic)
        self.assertNotIn(self.topic, self.run_tool("TopicCommand", "--list", by=self.alice))
        refused = self.run_tool("TopicCommand", "--create", "--topic", "other", by=self.alice, expect=1)
        self.assertIn("nebula acl add alice create topic other", refused)
        allow = ("--add", "--allow-principal", "User:alice")
        self.run_tool("AclCommand", *allow, "--producer", *flags)
        self.run_tool("AclCommand", *allow, "--consumer", *flags, "--group", self.group)
        self.assertIn("operation=WRITE", self.run_tool("AclCommand", "--list", *flags))
        self.run_tool("ConsoleProducer", *flags, by=self.config(by_token(self.token)), given=b"hello\n")
        read = ("--from-beginning", "--max-messages", "1", "--timeout-ms", "60000", "--group", self.group)
        certified = self.config(by_certificate(files()[0]))
        self.assertIn("hello", self.run_tool("consumer.ConsoleConsumer", *flags, *read, by=certified))
        groups, plain = "consumer.group.ConsumerGroupCommand", self.config(by_password("alice", "secret", "PLAIN"))
        self.assertIn(self.topic, self.run_tool(groups, "--describe", "--group", self.group, by=plain))

    def test_delegation_tokens(self) -> None:
        """If this fails, jobs cannot log in by token, or a token that was taken away still opens the cluster."""
        output = self.run_tool("DelegationTokenCommand", "--create", "--max-life-time-period", "600000", alone=True)
        token_id, password, owner = output.strip().splitlines()[-1].split()[:3]
        self.assertEqual(owner, "User:admin")
        job = self.config(by_password(token_id, password, more=' tokenauth="true"'))
        self.run_tool("TopicCommand", "--create", "--topic", self.topic, by=job)
        again = self.run_tool("DelegationTokenCommand", "--create", "--max-life-time-period", "-1", by=job, expect=1)
        self.assertIn("DelegationToken", again)
        self.run_tool("DelegationTokenCommand", "--expire", "--expiry-time-period", "-1", "--hmac", password)
        self.assertIn("Invalid user name or password", self.run_tool("TopicCommand", "--list", by=job, expect=1))
