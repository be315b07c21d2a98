"""A node's settings: the precedence of sources, the errors for invalid values, and the page that lists them."""

import os
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.settings import NodeSettings, load_settings, parse_principals, setting_descriptions
from nebula.cli.settings_reference import page
from nebula.model import StartRefused
from tests.support import ROOT

TIER = "quick"

PAGE = ROOT / "docs" / "settings.md"


class SettingsTests(SynchronousTestCase):
    """defaults < TOML < NEBULA_* < flags."""

    def toml(self, text: str) -> dict[str, Any]:
        """The flags that name a file with this text."""
        folder = self.mktemp()
        os.makedirs(folder)
        path = os.path.join(folder, "nebula.toml")
        Path(path).write_text(text)
        return {"config": path}

    def test_precedence(self) -> None:
        """If this fails, a flag is overruled by a forgotten variable, or a variable by the file."""
        file = self.toml('id = "n1"\nport = 5011\npartitions = 4\nheartbeat = 0.2\n')
        environ = {"NEBULA_PORT": "5012", "NEBULA_PARTITIONS": "5"}
        settings = load_settings({**file, "port": "5013"}, environ)
        self.assertEqual(
            (settings.port, settings.partitions, settings.heartbeat, settings.election_timeout), (5013, 5, 0.2, 1.0)
        )
        self.assertEqual(load_settings({}, {**environ, "NEBULA_CONFIG": file["config"]}).port, 5012)

    def test_peers(self) -> None:
        """If this fails, peers written the way TOML has it cause a traceback, or a node that finds nobody."""
        expected = {"n2": ("127.0.0.1", 5002), "n3": ("b", 5003)}
        for text in (
            'peers = "n2:127.0.0.1:5002,n3:b:5003"',
            'peers = ["n2:127.0.0.1:5002", "n3:b:5003"]',
            '[peers]\nn2 = "127.0.0.1:5002"\nn3 = "b:5003"',
        ):
            self.assertEqual(load_settings(self.toml(f'id = "n1"\n{text}\n'), {}).peers, expected, text)

    def test_refused(self) -> None:
        """If this fails, a value that cannot be is taken for another, or ends in a traceback."""
        for text, message in (
            ("peers = 5", "peers"),
            ('peers = "n2:a:5002,n2:b:5003"', "listed twice"),
            ("partitions = inf", "not an integer"),
            ("partitions = 2.5", "not an integer"),
            ("partitions = true", "not an integer"),
            ("partitions = 1.000", "is not an integer"),
            ('offsets_retention = "7d"', "a number of seconds"),
            ('port = "²"', "not a port"),
            ("partitions = 0", "from 1 to 10,000"),
            ("election_timeout = nan", "not a number"),
            ("election_timeout = inf", "from 0.05 to 60"),
            ("heartbeat = 0.6", "more than half of election_timeout"),
            ('auto_create = "treu"', "neither true nor false"),
            ("host = 5", "in quotes"),
            ('super_users = "User:root;admin"', "write User:admin"),
            ("prot = 5001", "Did you mean 'port'?"),
            ("group_session_min = 60\ngroup_session_max = 30", "more than group_session_max"),
            ("port = 65000", "from 1 to 62535"),
        ):
            refused = self.assertRaises(StartRefused, load_settings, self.toml(f'id = "n1"\n{text}\n'), {})
            self.assertIn("NEB-1206", str(refused))
            self.assertIn(message, str(refused), text)
        for name in ("", "a b", "a/b", "..", "ü", "x" * 65):
            self.assertRaises(StartRefused, load_settings, {"node": name}, {})

    def test_spellings(self) -> None:
        """If this fails, a word that was typed in capitals is a file's name, or a super user who is none."""
        settings = load_settings(
            {"node": "n1"}, {"NEBULA_AUDIT_LOG": "OFF", "NEBULA_AUTO_CREATE": "False", "NEBULA_PARTITIONS": " 7 "}
        )
        self.assertEqual((settings.audit_log, settings.auto_create, settings.partitions), ("off", False, 7))
        self.assertEqual(
            parse_principals("user:root; User:a b;User:CN=x,O=y"), ("User:root", "User:a b", "User:CN=x,O=y")
        )

    def test_page_is_the_code_s(self) -> None:
        """If this fails, the manual lacks a setting, or tells another default: generate the page again."""
        self.assertEqual(set(setting_descriptions()), set(NodeSettings.__dataclass_fields__))
        self.assertEqual(PAGE.read_text(), page())
