"""`nebula apply` against a secured cluster."""

import os

from nebula.broker.security.trust.client_trust import client_authorities
from nebula.broker.security.trust.secret import admin_password, read_secrets
from nebula.cli.apply import command
from nebula.cli.cluster import connect, parse_addresses
from nebula.errors import NoSuchTopic, TopicProtected
from nebula.testing import Broker
from nebula.testing.faults.runs import delete_test_topic
from tests.cli.apply.files import ENVIRON, EXAMPLE, acl_entry
from tests.cli.fake_cluster import CommandCase

TIER = "gate"


class SecuredClusterCase(CommandCase):
    """Three nodes in this process, and commands that run as `admin`."""

    def setUp(self):
        super().setUp()
        secret = self.file("secret", "0123456789abcdef" * 4)
        secrets = read_secrets(secret)
        self.broker = self.enterContext(Broker(3, secret_file=secret, offsets_partitions=1))
        self.address = self.broker.bootstrap
        os.environ["NEBULA_CA"] = self.file("ca.pem", client_authorities(secrets).decode())
        self.log_in("admin", admin_password(secrets[0]))

    def log_in(self, user, password):
        os.environ.update(NEBULA_USER=user, NEBULA_PASSWORD_FILE=self.file(f"{user}.password", password))


class ApplyTests(SecuredClusterCase):
    def setUp(self):
        super().setUp()
        os.environ.update(ENVIRON)

    def apply(self, status, text, options="", *phrases, **checks):
        return self.expect(status, f"apply {self.file('cluster.toml', text)} {options}", *phrases, **checks)

    def test_a_cluster_follows_its_file(self):
        """If this failed, the manual's file would not give its cluster, or drift would stay unnoticed."""
        empty = self.expect(0, "apply --export").out
        self.apply(10, EXAMPLE, "--check", "8 changes")
        for mistake, place in (
            ("replicas = 4", "larger than available"),
            ("configs.remote.storage.enable=true", "--tier"),
        ):
            self.apply(1, f"{EXAMPLE}[topics.wrong]\n{mistake}", "--yes", "line 29, topics.wrong", place)
        self.assertEqual(self.expect(0, "apply --export").out, empty)

        self.apply(0, EXAMPLE, "--yes", "made 8 changes", without=["sesame"])
        self.apply(0, EXAMPLE, "--prune --yes", "no changes")
        self.expect(1, "topic delete orders --yes", "NEB-1113")
        exported = self.expect(0, "apply --export").out
        self.apply(0, exported, "--prune --check")

        for line in (
            "acl add intern read topic orders",
            "quota set --user billing consumer_byte_rate=1m",
            "topic alter orders -c segment.ms=1h",
            "group alter mailers -c share.record.lock.duration.ms=40s",
        ):
            self.expect(0, line)
        self.apply(0, EXAMPLE, "--check", "kept without --prune: 1 ACL, 2 configs, 1 quota")
        self.apply(0, EXAMPLE, "--prune --yes", "made 4 changes")
        self.assertEqual(self.expect(0, "apply --export").out, exported)

        os.environ["BILLING_PASSWORD"] = "new"
        grown = EXAMPLE.replace("partitions = 6\nreplicas = 3", "partitions = 7\nreplicas = 2")
        self.apply(0, grown, "--yes", "made 3 changes")
        self.apply(0, grown + acl_entry("billing", "describe-configs", "*"), "--yes")
        self.log_in("billing", "new")
        self.apply(10, '[topics."billing.invoices"]\nconfigs.segment.ms = "1h"', "--check")

    def test_a_test_fixture_removes_a_protected_topic(self):
        """If this failed, an application that protects its topics would break the clean-up of its tests."""
        self.apply(0, "[topics.t]\nconfigs.nebula.deletion.protection = true", "--yes")
        with connect(parse_addresses(self.address, self.fail)) as client:
            self.assertRaises(TopicProtected, client.delete_topic, "t")
            delete_test_topic(client, "t")
            self.assertRaises(NoSuchTopic, client.describe_topic, "t")

    def test_an_interrupted_run_can_be_repeated(self):
        """If this failed, a CI job that was cancelled would need a repair by hand."""
        execute_step = command.execute_step

        def interrupt_after_one_step(*arguments):
            execute_step(*arguments)
            raise KeyboardInterrupt

        self.patch(command, "execute_step", interrupt_after_one_step)
        for _step in range(6):
            self.apply(130, EXAMPLE, "--yes", "a rerun continues")
        self.apply(0, EXAMPLE, "--prune --check")
