"""`nebula doctor --bundle`: what it contains, what it never contains, and what it says about missing parts."""

import json
import os
import zipfile
from pathlib import Path

from nebula.cli.doctor import bundle
from nebula.errors import ConnectionRefused, NotAuthorised
from nebula.text_files import is_public
from tests.cli.apply.test_cluster import SecuredClusterCase
from tests.cli.test_doctor_verdicts import DoctorCase
from tests.support.tiers import in_tier

TIER = "quick"


def contents(path):
    with zipfile.ZipFile(path) as archive:
        return {name.removesuffix(".json"): json.loads(archive.read(name)) for name in archive.namelist()}


class BundleTests(DoctorCase):
    def setUp(self):
        super().setUp()
        self.path = self.folder / "bundle.zip"
        self.patch(bundle, "_configs", lambda _client: {})

    def test_secrets_are_redacted(self):
        """If this failed, a bug report would publish a join token or a password."""
        settings = {
            "join": "hunter2",
            "oauth_keys": "https://keys.example/?k=hunter2",
            "tier": "s3://id:hunter2@bucket/prefix?X-Amz-Signature=hunter2&region=eu",
            "listen_clients": "ssl:7001:password=hunter2:interface=0.0.0.0",
            "secret_file": "/etc/nebula/secret",
        }
        differ = [{"setting": "join", "values": {"n1": "hunter2", "n2": None}}]
        self.reports["nodes"] = {"nodes": [{"settings": settings}, {"settings": None}], "differ": differ}
        self.reports["history"] = {"events": [{"cause": "https://user:hunter2@store/ failed"}], "gaps": []}
        self.reports["security"] = {"guarded": True, "secret": "hunter2", "tokens": ["hunter2"]}
        self.expect(0, f"doctor --bundle {self.path}", "Everything works", f"wrote {self.path}")
        found = contents(self.path)
        self.assertNotIn("hunter2", json.dumps(found))
        self.assertEqual(
            [found["nodes"]["nodes"][0]["settings"][name] for name in ("tier", "secret_file")],
            ["s3://(redacted)@bucket/prefix?(redacted)&region=eu", "/etc/nebula/secret"],
        )
        self.assertEqual((found["node-1"]["security"]["guarded"], len(found["events"]["events"])), (True, 1))
        self.assertFalse(is_public(str(self.path)))

    def test_missing_parts_are_named(self):
        """If this failed, a broken cluster would give no bundle, or one that looks complete."""
        self.stop_node(3)
        self.verdict.update(status="warn")
        self.reports |= {"mirrors": NotAuthorised("not authorized"), "security": {}}
        self.expect(10, f"doctor --bundle {self.path}", "left out", "node-3")
        found = contents(self.path)
        self.assertIn("not authorized", found["manifest"]["missing"]["mirrors"])
        self.assertEqual(("node-2" in found, "node-3" in found, found["doctor"][0]["status"]), (True, False, "warn"))

    def test_an_unreachable_cluster(self):
        """If this failed, a report about a connection error would lack the versions and the error."""
        self.responses["nodes"] = ConnectionRefused("nothing is listening")
        self.expect(3, f"doctor --bundle {self.path}")
        self.assertIn("nothing is listening", contents(self.path)["manifest"]["missing"]["doctor"])

    def test_no_file_is_overwritten(self):
        """If this failed, a mistyped name would destroy a file."""
        self.path.write_text("mine")
        self.expect(1, f"doctor --bundle {self.path}", "is not overwritten")
        self.assertEqual(self.path.read_text(), "mine")
        self.patch(bundle, "default_name", lambda: str(self.path))
        self.expect(1, "doctor --bundle -v", "is not overwritten")


@in_tier("gate")
class SecuredBundleTests(SecuredClusterCase):
    def test_a_bundle_is_whole_and_has_no_secret_and_no_record(self):
        """If this failed, a bundle would lack a report, or publish credentials or the content of records."""
        self.expect(0, "topic create orders -p 1 -c retention.ms=1d")
        self.expect(0, "topic produce orders -k private-key -m private-value -H h=private-header")
        self.expect(0, "group reset billing -t orders --to earliest --yes")
        password = self.expect(0, "user add alice --generate").out.strip()
        token = self.expect(0, "token create").out.strip()
        self.expect(0, f"doctor --bundle {self.folder / 'bundle.zip'}", without=["left out"])
        found = contents(self.folder / "bundle.zip")
        self.assertEqual(found["configs"]["topics"]["orders"], {"retention.ms": "86400000"})
        self.assertIn("orders", [row["topic"] for row in found["partitions"]["rows"]])
        self.assertEqual({node["version"] for node in found["nodes"]["nodes"]}, {bundle.__version__})
        own = [Path(path).read_text() for path in (self.folder / "secret", os.environ["NEBULA_PASSWORD_FILE"])]
        for secret in ("private-", password, token, *own):
            self.assertNotIn(secret, json.dumps(found))
