"""`nebula secret`, `nebula members remove --expel` and `nebula login`: their orders, and the files that they write."""

import os
from pathlib import Path
from unittest.mock import Mock

from nebula import client
from nebula.broker.security.trust.secret import Secret, admin_password
from nebula.cli import context_files
from nebula.cli.commands import login
from nebula.errors.client import AuthenticationFailed, CertificateRefused, ConnectionRefused, NoNodeAvailable, TimedOut
from nebula.operations import secret_rotation
from tests.cli.fake_cluster import ADDRESS, CommandCase, FakeClient, FakeClusterCase, in_turn, partition

TIER = "quick"
ALSO_TESTS = ("broker/security/cluster_secret",)

OLD = Secret(b"4-" + b"0123456789abcdef" * 4)


def security(current, **fields):
    """The report of a node that uses this secret."""
    return {"secret": current.name, "number": current.number, "accepts": [], "waits": {}, "first_login": True} | fields


class RotationTests(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.patch(secret_rotation, "ROTATION_TIMEOUT_S", 1.0)
        login.save_login((OLD,), (ADDRESS,))
        context = context_files.load("admin")
        self.password, self.authority = Path(context.password_file), Path(context.ca)
        os.environ["NEBULA_PASSWORD_FILE"] = context.password_file
        self.ordered = []
        self.after_order = lambda _node: security(self.ordered[-1])
        self.reports["security"] = lambda node: self.after_order(node) if self.ordered else security(OLD)
        self.responses["order"] = lambda _node, _name, text: self.ordered.append(Secret(text.encode()))

    def rotate(self, status, *phrases):
        self.expect(status, "secret rotate --yes", *phrases, changes=None)

    def saved_secrets(self):
        return [path.read_text().strip() for path in Path(context_files.folder()).glob("secret.*")]

    def test_dry_runs(self):
        """If this failed, the secret would change without --yes."""
        self.expect(0, "secret rotate", "would rotate")
        self.expect(0, "members remove n1 --expel", "would expel n1")

    def test_the_context_follows_the_rotation(self):
        """If this failed, the administrator would be locked out, or the secret would stay on this machine."""

        def authenticate():
            valid = admin_password([OLD, *self.ordered][-1])
            return None if self.password.read_text().startswith(valid) else AuthenticationFailed()

        self.responses["cluster_id"], authority = authenticate, self.authority.read_text()
        self.rotate(0, "all nodes have the new secret")
        (new,) = self.ordered
        self.assertEqual((self.client.changes[0][:3], new.number), (("order", 1, "rotate/"), 5))
        self.assertEqual((self.password.read_text(), self.saved_secrets()), (admin_password(new) + "\n", []))
        self.assertNotEqual(self.authority.read_text(), authority)

    def test_another_context_is_not_changed(self):
        """If this failed, a rotation would overwrite the credentials for another cluster."""
        os.environ["NEBULA_PASSWORD_FILE"] = self.file("own", "sesame")
        before = self.password.read_text(), self.authority.read_text()
        self.rotate(0, "run `nebula login`")
        self.assertEqual((self.password.read_text(), self.authority.read_text()), before)

    def test_the_users_ca_file_is_not_changed(self):
        """If this failed, a rotation would overwrite a company's CA file, or forget a context of another name."""
        for name in ("company.pem", "nebula/prod.pem"):
            ca = self.file(name, "theirs")
            login.save_login((OLD,), (ADDRESS,), ca, "prod")
            os.environ["NEBULA_PASSWORD_FILE"], self.ordered = context_files.password_path("prod"), []
            self.after_order = lambda _node: security(self.ordered[0], waits={"n3": ""})
            self.rotate(1)
            self.assertIn(admin_password(self.ordered[0]), Path(context_files.password_path("prod")).read_text())
            self.after_order = lambda _node: security(self.ordered[0])
            self.rotate(0)
            self.assertEqual(Path(ca).read_text(), "theirs")

    def test_a_password_of_ones_own_stays(self):
        """If this failed, a password that does not depend on the secret would get a successor that never works."""
        self.reports["security"] = security(OLD, first_login=False)
        self.rotate(1)
        self.assertEqual(self.password.read_text().split(), [admin_password(OLD)])

    def test_no_success_while_the_old_secret_may_count(self):
        """If this failed, a leaked secret would be called invalid while a node accepts it."""
        for report in (
            lambda _node: security(self.ordered[0], waits={"n3": "it is down"}),
            lambda _node: security(self.ordered[0], accepts=[OLD.name]),
            lambda node: security(OLD if node == 3 else self.ordered[0]),
            lambda _node: TimedOut(),
        ):
            self.ordered, self.after_order = [], report
            self.rotate(1, "may still be accepted")
            self.assertEqual(self.saved_secrets(), [each.reveal() for each in self.ordered])
            self.assertEqual(self.password.read_text().split(), [admin_password(OLD), admin_password(self.ordered[0])])

    def test_a_rerun_continues_with_the_same_secret(self):
        """If this failed, an interrupted rotation would be overtaken by a second one."""
        self.after_order = lambda _node: security(OLD, accepts=[self.ordered[0].name])
        self.rotate(1)
        self.after_order = lambda _node: security(self.ordered[0])
        self.rotate(0)
        self.assertEqual(len({each.name for each in self.ordered}), 1)

    def test_a_saved_secret_that_no_node_knows_is_not_used(self):
        """If this failed, a cluster would get the secret of another one."""
        self.file("nebula/secret.next", "9-" + "fedcba9876543210" * 4)
        self.rotate(0)
        self.assertEqual(self.ordered[0].number, 5)

    def test_a_lost_order_is_repeated(self):
        """If this failed, the failure of one node would end a rotation."""
        self.after_order = lambda _node: security(self.ordered[0] if self.ordered[1:] else OLD)
        self.expect(0, "members remove n1 --expel --yes", without=["drain"], changes=None)
        self.assertEqual(self.client.changes, [("order", 2, "rotate/1", self.ordered[0].reveal())] * 2)

    def test_an_outage_during_the_rotation(self):
        """If this failed, a lost connection would end the wait, or count as its success."""
        self.responses["cluster_id"] = in_turn(None, TimedOut(), None)
        self.rotate(0)
        self.responses["cluster_id"] = in_turn(None, TimedOut())
        self.rotate(1, "waiting for a response (")

    def test_a_concurrent_rotation(self):
        """If this failed, two administrators would overwrite each other's secret."""
        self.after_order = lambda node: security(OLD, secret="another", number=5) if node == 2 else security(OLD)
        self.rotate(1, "another secret rotation")
        self.assertEqual(len(self.ordered), 1)

    def test_an_expelled_node_does_not_get_the_secret(self):
        """If this failed, a compromised node would stay in the cluster."""
        self.topics["orders"] = [partition()]
        for name in ("secret.next", "secret.next.without-1"):  # left by rotations that have finished
            self.file(f"nebula/{name}", OLD.reveal())
        self.after_order = lambda node: security(OLD if node == 1 else self.ordered[0])
        self.expect(
            0, "members remove n1 --expel --yes", "n1 is expelled", f"members drain -b {ADDRESS} n1", changes=None
        )
        self.assertEqual(self.client.changes, [("order", 2, "rotate/1", self.ordered[0].reveal())])
        self.assertEqual(self.ordered[0].number, 5)

    def test_an_expulsion_does_not_continue_an_ordinary_rotation(self):
        """If this failed, the expelled node would already have the new secret."""
        self.after_order = lambda _node: security(OLD, accepts=[self.ordered[-1].name])
        self.rotate(1)
        self.expect(1, "members remove n1 --expel --yes", without=["is expelled"], changes=None)
        self.assertNotEqual(self.ordered[0].name, self.ordered[1].name)

    def test_no_node_responds(self):
        """If this failed, the saved password would change although no rotation has begun."""
        self.reports["security"] = TimedOut()
        self.expect(1, "secret rotate --yes", "no node")
        self.assertEqual(self.saved_secrets(), [])

    def test_certificate(self):
        """If this failed, a script would save an empty CA file."""
        self.reports["security"] = in_turn({"certificate": "PEM\n"}, {"certificate": ""}, None)
        self.assertEqual([self.expect(status, "secret certificate").out for status in (0, 1, 1)], ["PEM\n", "", ""])

    def test_the_report_of_any_one_node_counts(self):
        """If this failed, a rotation would end early, reuse a number, or lock the administrator out."""

        def report(node):
            if self.ordered:
                return security(self.ordered[0], waits={"n4": ""} if node == 2 else {})
            return security(OLD, number=6 if node == 2 else 4, first_login=node == 2)

        self.reports["security"] = report
        self.rotate(1, "waiting for n4")
        self.assertEqual(self.ordered[0].number, 7)
        self.assertIn(admin_password(self.ordered[0]), self.password.read_text())

    def test_a_rerun_of_an_expulsion_keeps_the_secret_and_both_passwords(self):
        """If this failed, a rerun would start a second rotation, or discard a password that some nodes require."""
        self.after_order = lambda _node: security(OLD, accepts=[self.ordered[0].name])
        self.expect(1, "members remove n1 --expel --yes", changes=None)
        context_files.switch_to_next_password(str(self.password))
        self.expect(1, "members remove n1 --expel --yes", changes=None)
        self.assertEqual(self.ordered[0].name, self.ordered[1].name)
        self.assertEqual(self.password.read_text().split(), [admin_password(self.ordered[0]), admin_password(OLD)])

    def test_both_passwords_stay_until_one_has_worked(self):
        """If this failed, the context would keep only a password that is no longer valid."""
        self.responses["cluster_id"] = in_turn(None, None, TimedOut())
        self.rotate(3)
        self.assertEqual((len(self.password.read_text().split()), len(self.saved_secrets())), (2, 1))

    def test_the_secret_is_saved_before_it_is_sent(self):
        """If this failed, a lost response would leave the administrator without the new password."""
        self.responses["order"] = TimedOut()
        self.rotate(3)
        sent = self.client.changes[0][3]
        self.assertEqual(self.saved_secrets(), [sent])
        self.assertIn(admin_password(Secret(sent.encode())), self.password.read_text())


class LoginTests(CommandCase):
    def log_in(self, status, response, *phrases, options="", **checks):
        self.patch(client, "NebulaClient", lambda *_brokers, **_settings: FakeClient({"cluster_id": response}))
        path = self.file("secret", OLD.reveal())
        self.expect(status, f"login {path} {options}", *phrases, **checks)

    def test_refused_credentials_are_not_saved(self):
        """If this failed, a wrong secret would replace a working context."""
        mixed = in_turn(NoNodeAvailable(), ConnectionRefused(), AuthenticationFailed())
        for refusal in (AuthenticationFailed(), CertificateRefused(), mixed):
            self.log_in(1, refusal, "nothing was saved", options=f"-b {ADDRESS},127.0.0.1:11551")
        self.log_in(2, "id", options="--context ../outside")
        self.assertEqual(context_files.names(), [])

    def test_the_context_is_saved_and_chosen(self):
        """If this failed, commands would use another cluster, or an untested login would look tested."""
        self.log_in(0, "id", options="--context prod", without=["failed", "is now"])
        context = context_files.load(context_files.current_name())
        self.assertEqual((context.name, context.brokers, context.user), ("prod", (ADDRESS,), "admin"))
        self.assertEqual(context_files.passwords(context.password_file)[0], admin_password(OLD))
        self.log_in(0, ConnectionRefused(), "credentials failed", options="--context prod", without=["is now"])
        self.log_in(0, "id", f"the context for {ADDRESS} is now prod-1", options="--context prod -b 127.0.0.1:11551")

    def test_the_current_context_can_stay(self):
        """If this failed, a drill's login would send the nightly backup to another cluster, or do so silently."""
        self.log_in(0, "id", without=["switch back"])
        self.log_in(0, "id", "with -b new", options="--context new --no-switch")
        self.assertEqual((context_files.current_name(), context_files.names()), ("admin", ["admin", "new"]))
        self.log_in(0, "id", "nebula context use admin", options="--context new")
        self.assertEqual(context_files.current_name(), "new")

    def test_the_users_files_are_not_replaced(self):
        """If this failed, a login would overwrite a password or a certificate that the user keeps beside contexts."""
        os.mkdir(context_files.folder())
        for name in ("a.pem", "b.password"):
            path = self.file(f"nebula/{name}", "theirs")
            self.log_in(1, "id", path, "nothing was saved", options=f"--context {name[0]}")
            self.assertEqual((Path(path).read_text(), context_files.names()), ("theirs", []))

    def test_a_refused_certificate_with_and_without_another_ca(self):
        """If this failed, a login would be saved for nodes that the given CA has not signed."""
        self.log_in(1, CertificateRefused(), "not derived from this secret")
        os.environ["NEBULA_CA"] = str(self.folder / "absent")
        self.log_in(2, "id", "NEBULA_CA=")
        self.patch(login, "tls_context", object)
        self.log_in(1, CertificateRefused(), "nothing was saved", without=["not derived"])
        self.assertEqual(context_files.names(), [])

    def test_a_byte_order_mark_is_dropped_only_if_the_cluster_has_none(self):
        """If this failed, the saved password would belong to another secret than the cluster's."""
        path = self.file("secret", "\ufeff" + OLD.reveal())
        for first, is_dropped in (("id", True), (AuthenticationFailed(), True), (CertificateRefused(), False)):
            self.patch(client, "NebulaClient", Mock(return_value=FakeClient({"cluster_id": in_turn(first, "id")})))
            self.expect(0, f"login {path}")
            self.assertEqual(
                admin_password(OLD) in context_files.passwords(context_files.load("admin").password_file), is_dropped
            )
