"""`nebula config check` against the start of a node."""

import os
from pathlib import Path
from unittest.mock import Mock

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.node import NebulaNode
from nebula.broker.settings import SETTABLE, load_settings
from nebula.model import StartRefused
from tests.cli.running import nebula

TIER = "quick"

TOKEN = "neb1.AndQoxdCRIpS6HBpiKqfFa86Jgd55EAOag1JSCD3p-5W.b9dc2bfe.dummydummydummydummydummydummydummydummydum"
REFUSED = (
    'tier = "events/prod"\ntier_keys_file = "{bad}"',
    'tier = "s3://events/prod"',
    'tier_keys_file = "{bad}"',
    'tier = "s3://events/prod"\ntier_keys_file = "{bad}"',
    'secret_file = "{bad}"',
    'secret_file = "{secret}"\ninsecure = true',
    'secret_file = "{secret}"\nclient_ca = "{bad}"',
    'join = "{bad}"',
    'admin_password_file = "{bad}"',
    'sources_file = "{bad}"',
    'oauth_issuer = "a"',
    'oauth_keys = "{bad}"\noauth_issuer = "a"\noauth_audience = "b"',
    'certificate_users = ["CN=nobody"]',
)


class ConfigCheckTests(SynchronousTestCase):
    def file(self, text):
        path = Path(self.mktemp()).absolute()
        path.touch(0o600)
        path.write_text(text)
        return str(path)

    def test_it_refuses_what_a_node_refuses(self):
        """Broken: a deployment passes its check, and then the node does not start."""
        files = {"bad": self.file("\nneither = keys nor TOML\n"), "secret": self.file(os.urandom(32).hex())}
        for text in REFUSED:
            path = self.file(f'id = "n1"\ndata_dir = "{os.path.abspath(self.mktemp())}"\n{text.format(**files)}\n')
            reactor = MemoryReactorClock()
            reactor.listenUDP = Mock()
            node = NebulaNode(load_settings({"config": path}, {}), reactor)
            refused = self.assertRaises(StartRefused, node.begin)
            ran = nebula("config", "check", path)
            self.assertEqual(ran.code, 1, text)
            self.assertIn(str(refused).splitlines()[0], ran.err)

    def test_every_setting_for_a_file_is_compared(self):
        """Broken: a new setting names a file that the node checks and the command does not."""
        names = [each.name for each in SETTABLE if each.name.endswith("_file")]
        self.assertEqual([name for name in names if f'{name} = "{{bad}}"' not in "".join(REFUSED)], [])

    def test_a_missing_file_hides_no_other_error(self):
        """Broken: a file that is only on the node's machine ends the check early."""
        ran = nebula("config", "check", self.file('id = "n1"\nsecret_file = "/missing"\ntier = "s3://events/prod"\n'))
        self.assertEqual(ran.code, 1)

    def test_auto_create_is_printed_as_it_takes_effect(self):
        """Broken: the command says that a node with authentication creates topics, and it does not."""
        secret = f'secret_file = "{self.file(os.urandom(32).hex())}"'
        for text, expected in (
            ("", "yes"),
            ('auth = "on"', "no"),
            (secret, "no"),
            (f'{secret}\nauth = "off"', "yes"),
            (f"{secret}\nauto_create = true", "yes"),
        ):
            ran = nebula("config", "check", self.file(f'id = "n1"\n{text}\n'))
            self.assertRegex(ran.out, rf"auto_create\s+{expected}\n", text)

    def test_a_join_token_is_not_printed(self):
        """Broken: a deployment's log contains a token, which gives full access to the cluster."""
        for token in (TOKEN, TOKEN[1:], TOKEN + "."):
            ran = nebula("config", "check", self.file(f'id = "n4"\npeers = "n1:127.0.0.1:5001"\njoin = "{token}"\n'))
            self.assertNotIn("dummy", ran.out + ran.err)

    def test_lists_may_be_toml_lists(self):
        """Broken: a list is refused for some settings, although the manual allows it for all."""
        path = self.file(
            'id = "n1"\nsuper_users = ["User:a", "User:CN=b, O=c"]\nhttp_origins = ["https://a", "https://b"]\n'
        )
        found = load_settings({"config": path}, {})
        self.assertEqual((found.super_users, found.http_origins), ("User:a;User:CN=b, O=c", "https://a,https://b"))
