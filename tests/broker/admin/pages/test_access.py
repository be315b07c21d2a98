"""The console in a browser where something is not allowed, and with each kind of credentials."""

import json
import time
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from playwright.sync_api import Error

from nebula.client import Acl, GiveUp
from nebula.ports import Ports
from nebula.testing import Broker
from nebula.testing.processes import ProcessCluster, eventually
from tests.broker.admin.pages.browser import BrowserTestCase, browser
from tests.broker.admin.test_workflows_api import ConsoleBroker
from tests.support.authorities import pem, sign

TIER = "full"
NEEDS = ("chromium", "node")

SECRET, PASSWORD = "card-4111", "a long password"
CHANGING = "Publish\\b|Create|Delete|Reset|Pause|Run now|Discard|Send |Add |Cancel|Abort|Drain|Remove|Transfer|Set the"
"""The beginnings of the names of all buttons that change something."""


def fail_jobs(client):
    """Let the queue `mailers` have two waiting retries and a dead letter. Their records and errors have `SECRET`."""
    seen = set()  # of offsets, because a job may be delivered twice

    def send(job):
        seen.add(job.offset)
        raise (OSError if job.offset < 2 else GiveUp)(f"refused {SECRET}")

    client.create_topic("mails", 1)
    client.publish_many("mails", [(SECRET, SECRET, [("h", SECRET)])] * 3)
    client.publish("mails", SECRET, SECRET, at=timedelta(days=1), schedule_id=SECRET)
    client.run_jobs(send, "mails", group="mailers", pause=3000, stop=SimpleNamespace(is_set=lambda: len(seen) >= 3))


class RestrictionTests(BrowserTestCase):
    def start(self, broker):
        self.addCleanup(broker.start().stop)
        return broker

    def test_a_read_only_console(self):
        """If this failed, a read-only console would offer a change, make one, or not name the command instead."""
        broker = self.start(Broker(1))
        fail_jobs(broker.client())
        tab = self.open_console(broker.registry_url)
        for place, text in {
            "#/topics": "mails-dead",
            "#/topics/mails?open=0%2F0": "partition 0, offset 0",
            "#/topics/mails-dead": "GiveUp: refused",
            "#/topics/mails/partitions": "End offset",
            "#/topics/mails/settings": "retention.ms",
            "#/topics/mails/schedules": "Copy cancel command",
            "#/groups/mailers": "nebula topic resend mails-dead",
            "#/groups/mailers/jobs?state=retrying&job=mails-0@1": "Next attempt",
            "#/nodes/n1": "start the node with --console write",
        }.items():
            tab.go(place)
            tab.wait_for(text)
            self.assertEqual(tab.buttons(CHANGING), [], place)
        tab.check_view("read-only")
        delete = (
            "import('./console/store.js').then(({ act }) => act('topic-delete', { topic: 'mails' })).catch((e) => e)"
        )
        self.assertEqual(tab.page.evaluate(delete)["text"], "This node's console is read-only.")
        self.assertIn("mails", broker.client().topics())

    def test_hidden_values(self):
        """If this failed, a page or a download would reveal a record with console_values=false, or look broken."""
        broker = self.start(ConsoleBroker(1, console_values=False))
        fail_jobs(broker.client())
        tab = self.open_console(broker.registry_url)
        for number, (place, text) in enumerate(
            {
                "#/": "2 jobs waiting for a retry",
                "#/topics/mails?open=0%2F0": "cannot publish it again",
                "#/topics/mails-dead": "(hidden)",
                "#/topics/mails/schedules": "the console shows the contents of records",
                "#/groups/mailers": "you may not read them here",
                "#/groups/mailers/jobs": "(hidden)",
                "#/groups/mailers/jobs?job=mails-0@2": "You may not read its record",
            }.items()
        ):
            tab.go(place)
            tab.wait_for(text)
            self.assertNotIn(SECRET, tab.page.content(), place)
            if number in (1, 5):
                tab.check_view(f"hidden-{number}")
        tab.go(f"#/topics/mails?value={SECRET}")
        tab.wait_for("A search would reveal")
        for form in "csv", "json":
            download = tab.page.request.get(f"{broker.registry_url}/api/records?topic=mails&download={form}").text()
            self.assertEqual((SECRET in download, "offset" in download), (False, True))

    def secured(self):
        """Start a broker with ACLs. Return its administrator's client, and a page of bob, who has no permission."""
        password = Path(self.mktemp()).absolute()
        password.write_text(PASSWORD)
        password.chmod(0o600)
        broker = self.start(ConsoleBroker(1, auth="on", admin_password_file=str(password)))
        admin = broker.client(user="admin", password=PASSWORD)
        admin.set_password("bob", PASSWORD)
        return admin, self.open_console(broker.registry_url, http_credentials={"username": "bob", "password": PASSWORD})

    def test_the_job_pages_under_acls(self):
        """If this failed, a user would see or change jobs without the permission, or a dialog would stay disabled
        after it was granted."""
        admin, tab = self.secured()
        fail_jobs(admin)

        def allow(*permissions):
            admin.add_acls([Acl("User:bob", *each.split()) for each in permissions])

        tab.go("#/groups/mailers/jobs?state=retrying")
        tab.wait_for("nebula acl add bob describe group mailers")
        allow("describe group mailers", "describe topic mails")
        tab.wait_for("(hidden)")
        self.assertNotIn(SECRET, tab.page.content())
        tab.press("Discard…")
        tab.wait_for("nebula acl add bob alter-configs group mailers")
        self.assertTrue(tab.button("Discard").is_disabled())
        tab.check_view("jobs-denied")
        allow("alter-configs group mailers", "read topic mails")
        tab.press("Check again")
        tab.wait_for("2 jobs of mailers would be discarded")
        tab.press("Cancel")
        tab.wait_for("OSError: refused card-#")
        admin.add_acls([Acl("User:bob", "alter-configs", "group", "mailers", allow=False)])
        tab.press("Run now…")
        tab.wait_for("An administrator can remove this ACL")
        self.assertEqual(admin.list_jobs("mailers").counts["retrying"], 2)

    def test_no_unused_acl(self):
        """If this failed, the filter would claim that the cluster has no ACLs."""
        admin, tab = self.secured()
        admin.add_acls([Acl("User:bob", "describe", "cluster", "kafka-cluster")])
        tab.page.get_by_role("link", name="ACLs").click()
        tab.page.get_by_label("Only unused ACLs").check()
        tab.wait_for("No ACL is known to be unused")

    def test_a_user_with_a_prefix(self):
        """If this failed, a team with all permissions on a prefix would need commands to manage its topics."""
        admin, tab = self.secured()
        admin.add_acls([Acl("User:bob", "all", "topic", "shop.", prefix=True)])
        tab.press("Create a topic")
        name = tab.page.get_by_label("Name", exact=True)
        name.fill("bank.orders")
        tab.wait_for("NEB-3103")
        name.fill("shop.orders")
        tab.press("Create shop.orders")
        tab.page.get_by_role("link", name="Configs").click()
        tab.press("retention.ms")
        tab.page.get_by_label("Value").fill("1d")
        tab.wait_for("retention would delete 0 records")
        tab.check_view("prefix-config")
        tab.press("Change")
        tab.wait_for("override")
        tab.press("Delete this topic")
        tab.press("Delete all its records")
        eventually("the deletion", lambda: not admin.topics())


class LoginTests(BrowserTestCase):
    """One node with TLS, an identity provider and a CA for clients."""

    def setUp(self):
        self.folder = Path(self.mktemp()).absolute()
        self.folder.mkdir()
        self.authority, self.key = sign(["clients"]), ec.generate_private_key(ec.SECP256R1())
        public = json.loads(jwt.algorithms.ECAlgorithm.to_jwk(self.key.public_key()))
        (self.folder / "keys").write_text(json.dumps({"keys": [public | {"kid": "k1"}]}))
        (self.folder / "ca.pem").write_bytes(pem(self.authority))
        settings = {"CONSOLE": "write", "CLIENT_CA": f"{self.folder}/ca.pem", "OAUTH_KEYS": f"{self.folder}/keys"}
        settings |= {"OAUTH_ISSUER": "https://id.example", "OAUTH_AUDIENCE": "nebula"}
        cluster = ProcessCluster(1, secured=True, settings=settings)
        self.addCleanup(cluster.close)
        self.admin = cluster.start().client()
        self.admin.create_topic("news", 1)
        self.admin.add_acls([Acl("User:alice", "all", "topic", "news")])
        self.origin = f"https://127.0.0.1:{Ports.of(cluster.port('n1')).http}"

    def open_as(self, **credentials):
        return self.open_console(f"{self.origin}/#/topics/news", ignore_https_errors=True, **credentials)

    def status(self, **credentials):
        """The status of a page's first request. After 401, a page would wait for its user's password."""
        with browser().new_context(ignore_https_errors=True, **credentials) as context:
            return context.request.get(f"{self.origin}/api/me").status

    def assert_publishes_as_alice(self, tab):
        tab.wait_for("Signed in as alice")
        tab.press("Publish")
        tab.page.get_by_label("Value", exact=True).fill("hello")
        tab.press("Publish")
        tab.wait_for("Published to news-0 at offset 0")
        tab.press("Close")
        tab.go("#/topics/other")
        tab.wait_for("alice is not authorized to describe topic other")

    def test_a_client_certificate(self):
        """If this failed, a user without a password would have no console, or any certificate would open it."""

        def shown(authority):
            alice = sign(["alice"], authority)
            return [{"origin": self.origin, "cert": pem(alice), "key": alice.key_as()}]

        self.assert_publishes_as_alice(self.open_as(client_certificates=shown(self.authority)))
        self.assertEqual(self.status(extra_http_headers={"authorization": "certificate"}), 401)
        self.assertRaises(Error, self.status, client_certificates=shown(sign(["others"])))

    def test_a_bearer_token(self):
        """If this failed, the console would not work behind a proxy that adds the identity provider's token,
        or would accept an expired one."""

        def headers(seconds):
            claims = {"sub": "alice", "iss": "https://id.example", "aud": "nebula", "exp": int(time.time() + seconds)}
            return {"authorization": f"Bearer {jwt.encode(claims, self.key, 'ES256', {'kid': 'k1'})}"}

        tab = self.open_as(extra_http_headers=headers(3600))
        self.assert_publishes_as_alice(tab)
        self.assertEqual(self.status(extra_http_headers=headers(-3600)), 401)
