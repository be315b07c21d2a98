"""The commands that a secured cluster's console offers for copying run without changes."""

import os
import shutil
import ssl
import subprocess
import sys
from pathlib import Path

from nebula.client import NebulaClient
from nebula.ports import Ports
from tests.broker.admin.pages.browser import BrowserTestCase, ConsoleTab
from tests.support.shared_clusters import shared
from tests.support.tools import need

TIER = "full"
NEEDS = ("chromium", "kcat")


class SecuredTests(BrowserTestCase):
    """One node, whose clients need TLS and a login."""

    def test_copied_commands_run(self) -> None:
        """If this failed, "Copy as…" would give commands without credentials, which the cluster refuses."""
        need("kcat")
        cluster = shared(__name__, 1, secured=True)
        assert cluster.login is not None and cluster.trusted is not None
        user, password = cluster.login
        trust = ssl.create_default_context(cafile=cluster.trusted)
        with NebulaClient(cluster.bootstrap, user=user, password=password, ssl_context=trust) as client:
            client.create_topic("news", 1)
            client.publish("news", "k1", "hello from the console")
        credentials = {"username": user, "password": password}
        address = f"http://127.0.0.1:{Ports.of(cluster.port('n1')).http}/#/topics/news"
        tab = ConsoleTab(address, http_credentials=credentials)
        self.addCleanup(tab.page.close)
        tab.page.get_by_role("button", name="Copy as…").click()
        tab.page.locator("dialog .command").nth(3).wait_for()
        command, kcat, program, sql = tab.page.locator("dialog .command code").all_inner_texts()
        folder = Path(self.mktemp())
        folder.mkdir()
        shutil.copy(cluster.trusted, folder / "ca.pem")
        (folder / f"{user}.password").write_text(f"{password}\n")
        (folder / f"{user}.password").chmod(0o600)
        environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "HOME": str(folder.absolute())}
        for arguments in (
            ["sh", "-c", command],
            ["sh", "-c", kcat],
            [sys.executable, "-c", program],
            ["sh", "-c", sql],
        ):
            result = subprocess.run(arguments, cwd=folder, env=environment, capture_output=True, text=True, timeout=60)
            self.assertIn("hello from the console", result.stdout, f"{arguments}: {result.stderr}")
