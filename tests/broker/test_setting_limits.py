"""The bounds and the safe defaults of a node's settings, and the checks of the files that they name."""

from unittest.mock import Mock

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.lifecycle.start_checks import start_checks, tier_bucket
from nebula.broker.security.trust.secret import generate_next_secret, write_secrets
from nebula.broker.settings import allowed_origins, load_settings
from nebula.buckets import InvalidBucket
from nebula.model import StartRefused

TIER = "quick"


def load(**flags):
    return load_settings({"node": "n1", **flags}, {})


class SettingLimitTests(SynchronousTestCase):
    def test_defaults_are_safe(self):
        """If this failed, a node would be open to other machines, or its console could change the cluster, without
        being told."""
        settings = load()
        self.assertEqual(
            (
                settings.host,
                settings.insecure,
                settings.console,
                settings.auth,
                settings.client_tls,
                settings.http_data,
                settings.audit_log,
            ),
            ("127.0.0.1", False, "read", "auto", "auto", "auto", "log"),
        )
        self.assertEqual(
            [load(insecure=word).insecure for word in ("no", "off", "0", "false", "yes", "on", "1", "true")],
            [False] * 4 + [True] * 4,
        )

    def test_the_last_valid_and_the_first_invalid_value(self):
        """If this failed, a mistyped value would switch a protection off, or a valid one would be refused."""
        for name, valid, invalid in (
            ("auth", "on", "true"),
            ("client_tls", "off", "on"),
            ("console", "off", "no"),
            ("http_data", "off", "no"),
            ("log_format", "json", "xml"),
            ("metrics_by", "topic", "node"),
            ("rack", "r" * 100, "r" * 101),
            ("rack", "a b", "a\nb"),
            ("port", 1, 0),
            ("port", 62535, 62536),
            ("partitions", 1, 0),
            ("partitions", 10_000, 10_001),
            ("heartbeat", 0.5, 0.51),
            ("group_session_min", 1800, 1801),
            ("group_consumer_heartbeat", 44.9, 45),
            ("super_users", "User:a", "User:"),
            ("super_users", "Group:a", ":a"),
            ("http_origins", "http://a", "*"),
            ("http_origins", "https://a/", "https://a/path"),
        ):
            self.assertEqual(getattr(load(**{name: valid}), name), valid)
            self.assertRaisesRegex(StartRefused, name, load, **{name: invalid})

    def test_origins(self):
        """If this failed, a page on another port would be allowed, or a listed one refused."""
        self.assertEqual(
            allowed_origins("HTTPS://A:443/, http://b:80 https://c:80"), {"https://a", "http://b", "https://c:80"}
        )

    def test_flags_that_are_false(self):
        """If this failed, a variable would overrule a flag."""
        settings = load_settings(
            {"node": "n1", "insecure": False, "auth": "on", "port": None},
            {"NEBULA_INSECURE": "1", "NEBULA_AUTH": "off", "NEBULA_PORT": "9"},
        )
        self.assertEqual((settings.insecure, settings.auth, settings.port), (False, "on", 9))

    def test_peers(self):
        """If this failed, a node would count itself twice, or start with a peer that it cannot contact."""
        self.assertEqual(list(load(peers="n1:a:1,n2:b:2").peers), ["n2"])
        for text in (":a:1", "n2::1", "n2:a:", "n2:a:0"):
            self.assertRaises(StartRefused, load, peers=text)


class StartCheckTests(SynchronousTestCase):
    def check(self, **flags):
        for check in start_checks(load(**flags), MemoryReactorClock(), Mock()):
            check()

    def test_each_unusable_setting_is_found(self):
        """If this failed, `nebula config check` would pass a file with which the node does not start."""
        self.check()
        self.check(client_ca="missing", client_tls="off")
        for name in (
            "secret_file",
            "admin_password_file",
            "client_ca",
            "sources_file",
            "listen_raft",
            "listen_http",
            "certificate_users",
            "tier",
            "tier_keys_file",
        ):
            self.assertRaises(StartRefused, self.check, **{name: "missing"})
        for flags in (
            {"tier_role": True},
            {"join": "missing", "peers": "n2:127.0.0.1:1"},
            dict.fromkeys(("oauth_keys", "oauth_issuer", "oauth_audience"), "missing"),
        ):
            self.assertRaises(StartRefused, self.check, **flags)

    def test_the_role_is_used_only_on_request(self):
        """If this failed, a node would use its machine's credentials without --tier-role."""
        system = Mock(bucket=lambda *arguments: arguments)
        self.assertEqual(tier_bucket(load(tier="s3://b", tier_keys_file="keys"), system), ("s3://b", "keys", False))
        self.assertEqual(tier_bucket(load(tier="s3://b", tier_role=True), system), ("s3://b", None, True))

    def test_contradicting_settings_are_found(self):
        """If this failed, `nebula config check` would accept settings with which no node starts."""
        path = self.mktemp()
        write_secrets(path, [generate_next_secret([])])
        self.assertRaisesRegex(StartRefused, "--insecure", self.check, secret_file=path, insecure=True)
        system = Mock(bucket=Mock(side_effect=InvalidBucket("no bucket")))
        self.assertRaises(StartRefused, tier_bucket, load(tier="s3://", tier_role=True), system)
