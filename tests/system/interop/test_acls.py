"""Rights, as clients and administrators' tools meet them, on one node that wants logins."""

import shlex
from pathlib import Path
from typing import Any
from unittest import mock

from confluent_kafka import Consumer, KafkaError, Producer
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    NewTopic,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)
from kafka.admin import (
    ACL,
    ACLFilter,
    ACLOperation,
    ACLPermissionType,
    ACLResourcePatternType,
    KafkaAdminClient,
    ResourcePattern,
    ResourcePatternFilter,
)
from kafka.admin import ResourceType as KafkaResourceType
from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually
from tests.cli.running import nebula
from tests.support import ROOT
from tests.support.shared_clusters import fresh
from tests.system.interop.test_python_logins import PASSWORD, the_node

TIER = "full"
ALSO_TESTS = ("broker/security/clients",)

PAGE = ROOT / "docs/permissions.md"


def config(user: str = "admin", **overrides: Any) -> dict[str, Any]:
    return {
        "bootstrap.servers": the_node().bootstrap,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": user,
        "sasl.password": PASSWORD,
        "log_level": 0,
        **overrides,
    }


def done(futures: dict[Any, Any]) -> list[Any]:
    return [future.result(20) for future in futures.values()]


def credential(user: str) -> UserScramCredentialUpsertion:
    """Return the credential that creates a user."""
    info = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096)
    return UserScramCredentialUpsertion(user, info, PASSWORD.encode())


class ConfluentTests(SynchronousTestCase):
    """librdkafka."""

    def test_alice_reads_and_writes_what_she_may(self) -> None:
        """If this fails, a user who was given the rights to a topic cannot use it, or can use others."""
        admin, name = AdminClient(config()), fresh("orders")
        done(admin.alter_user_scram_credentials([credential("alice")]))
        done(admin.create_topics([NewTopic(name, 1, 1), NewTopic(f"{name}-secret", 1, 1)]))
        errors_seen: list[KafkaError | None] = []

        def publish(topic: str) -> KafkaError | None:
            producer = Producer(config("alice"))  # one that was refused does not ask again for a while
            producer.produce(topic, b"x", on_delivery=lambda error, _message: errors_seen.append(error))
            producer.flush(20)
            return errors_seen.pop()

        refused = publish(name)
        assert refused is not None
        self.assertEqual(refused.code(), KafkaError.TOPIC_AUTHORIZATION_FAILED)
        rules = [
            AclBinding(
                kind, resource_name, ResourcePatternType.LITERAL, "User:alice", "*", operation, AclPermissionType.ALLOW
            )
            for kind, resource_name, operation in (
                (ResourceType.TOPIC, name, AclOperation.WRITE),
                (ResourceType.TOPIC, name, AclOperation.READ),
                (ResourceType.GROUP, name, AclOperation.READ),
            )
        ]
        done(admin.create_acls(rules))
        self.assertEqual(publish(name), None)
        consumer = Consumer(config("alice", **{"group.id": name, "auto.offset.reset": "earliest"}))
        self.addCleanup(consumer.close)
        consumer.subscribe([name])
        message = eventually("a record", lambda: consumer.poll(1))
        self.assertEqual(message.value(), b"x")
        self.assertEqual(set(AdminClient(config("alice")).list_topics(timeout=10).topics), {name})
        anywhere: Any = None
        acl_filter = AclBindingFilter(
            ResourceType.ANY,
            anywhere,
            ResourcePatternType.ANY,
            "User:alice",
            anywhere,
            AclOperation.ANY,
            AclPermissionType.ANY,
        )
        self.assertEqual(set(admin.describe_acls(acl_filter).result(20)), set(rules))
        (removed,) = done(admin.delete_acls([acl_filter]))
        self.assertEqual(set(removed), set(rules))


class KafkaPythonTests(SynchronousTestCase):
    """kafka-python's administrator."""

    def test_acls(self) -> None:
        """If this fails, scripts that use kafka-python cannot manage ACLs."""
        client = KafkaAdminClient(
            bootstrap_servers=the_node().bootstrap,
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="SCRAM-SHA-256",
            sasl_plain_username="admin",
            sasl_plain_password=PASSWORD,
        )
        self.addCleanup(client.close)
        name = fresh("bills")
        pattern = ResourcePattern(KafkaResourceType.TOPIC, name, ACLResourcePatternType.PREFIXED)
        rule = ACL("User:bob", "*", ACLOperation.READ, ACLPermissionType.ALLOW, pattern)
        client.create_acls([rule])
        anywhere = ResourcePatternFilter(KafkaResourceType.TOPIC, f"{name}-2026", ACLResourcePatternType.MATCH)
        acl_filter = ACLFilter("User:bob", None, ACLOperation.ANY, ACLPermissionType.ANY, anywhere)
        self.assertEqual(client.describe_acls(acl_filter)[0], [rule])
        client.delete_acls([acl_filter])
        self.assertEqual(client.describe_acls(acl_filter)[0], [])


class ManualTests(SynchronousTestCase):
    """The page about permissions, typed as it stands."""

    def setUp(self) -> None:
        password = Path(self.mktemp())
        password.write_text(PASSWORD)
        login = {"NEBULA_BROKERS": the_node().bootstrap, "NEBULA_USER": "admin", "NEBULA_PASSWORD_FILE": str(password)}
        environ = mock.patch.dict("os.environ", login)
        environ.start()
        self.addCleanup(environ.stop)

    def test_the_usual_cases(self) -> None:
        """If this fails, a user who gives rights as the manual says gives too few, or too many."""
        lines = [line for line in PAGE.read_text().splitlines() if line.startswith("nebula acl ")]
        for line in lines:
            result = nebula(*shlex.split(line)[1:])
            self.assertEqual(result.code, 0, (line, result))
        for question, answer in (
            ("shop write topic shop.orders", "by the ACL: shop may perform any operation on topic shop.…\n"),
            ("shop read group shop.billing", "yes"),
            ("shop create topic dlq.shop.mailers", "yes"),
            ("shop read topic orders", "no ACL allows it"),
            ("report read topic orders", "yes"),
            ("report write topic orders", "no: report may not write topic orders\n"),
            ("sensor write topic measurements", "yes"),
            ("sensor read topic measurements", "no"),
            ("root alter cluster", "yes"),
            ("admin alter cluster", "admin is a super user"),
            ("connect write topic connect-offsets", "yes"),
            ("bob read topic news", "by the ACL: everybody may read topic news\n"),
            ("mallory read topic news", "by the ACL: mallory may do nothing with topic news\n"),
            ("alice read topic orders", "no"),
        ):
            result = nebula("acl", "check", *question.split())
            self.assertIn(answer, result.out, question)
            self.assertEqual(result.code, 0 if result.out.startswith("yes") else 10, question)
        self.assertGreater(len(lines), 15)

    def test_one_of_two_that_are_alike(self) -> None:
        """If this fails, a user who takes back a rule that denies takes away the one that allows, too."""
        add, name = ["acl", "add", "user:dora", "read", "topic"], fresh("twins")
        for extra in ([], ["--deny"], ["--prefix"]):
            self.assertEqual(nebula(*add, name, *extra).code, 0)
        line = ["acl", "remove", "dora", "read", "topic", name]
        self.assertEqual(nebula(*line, "--deny").code, 2)
        self.assertIn("removed 1 ACL", nebula(*line, "--exact", "--deny", "--yes").err)
        self.assertIn("yes", nebula("acl", "check", "dora", "read", "topic", name).out)
        self.assertIn("removed 2 ACLs", nebula(*line, "--yes").err)

    def test_invalid_rules(self) -> None:
        """If this failed, a typing mistake would cause a traceback, or create an unintended rule."""
        for line, message in (
            ("add alice reed topic orders", "Choose from all, read"),
            ("add alice read orders", "for example: topic orders"),
            ("add alice read topic", "The topic name is missing"),
            ("add alice read topic orders --host db.example", "IP address"),
        ):
            result = nebula("acl", *line.split())
            self.assertIn(message, result.err, line)
            self.assertNotEqual(result.code, 0)

    def test_a_program_without_rights(self) -> None:
        """If this fails, a user who lacks a permission does not learn which one, and whom to ask for what."""
        name = fresh("bills")
        nebula("topic", "create", name)
        admin = AdminClient(config())
        done(admin.alter_user_scram_credentials([credential("carol")]))
        with mock.patch.dict("os.environ", {"NEBULA_USER": "carol"}):
            for command, deed in (("produce", "write"), ("consume", "read")):
                result = nebula("topic", command, name, *(["-e"] if command == "consume" else []), text="x\n")
                hint = (
                    f"carol is not authorized to {deed} topic {name}. Unless an ACL denies it, an administrator can "
                    f"allow it with: nebula acl add carol {deed} topic {name}"
                )
                self.assertIn(hint, result.err)
                self.assertEqual(nebula("acl", "add", "carol", deed, "topic", name).code, 1)
