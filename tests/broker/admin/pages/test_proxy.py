"""A web page uses records through the manual's nginx configuration, and directly from another origin."""

import re
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.request import urlopen

from nebula import NebulaClient
from nebula.testing.processes import ProcessCluster, eventually, free_base
from tests.broker.admin.pages.browser import BrowserTestCase, ConsoleTab
from tests.schemas.asking import NodePort
from tests.support import ROOT
from tests.support.tools import need

TIER = "full"
NEEDS = ("chromium", "nginx")

MANUAL = ROOT / "docs" / "http.md"
CONFIG = """
daemon off; master_process off; pid nginx.pid; error_log error.log;
events {}
http {
    access_log off;
    client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
    server {
        listen 127.0.0.1:%d;
        location = / { default_type text/html; return 200 "<title>page</title>"; }
        location /defaults/ { proxy_pass %s/; }
        %s
    }
}
"""  # noqa: E501
FOLLOW = """() => {
    window.seen = [];
    window.failures = 0;
    const stream = new EventSource("/topics/rooms/records?from=earliest");
    stream.onmessage = event => seen.push(JSON.parse(event.data).value);
    stream.onerror = () => failures++;
    stream.addEventListener("reset", () => seen.push("reset"));
}"""
POST = """([url, body]) => fetch(url, {method: "POST", body, headers: {"content-type": "application/json"}})
    .then(response => response.status, () => "blocked")"""


class ProxyTests(BrowserTestCase):
    def setUp(self) -> None:
        need("nginx")
        port = free_base(1)
        self.origin = f"http://127.0.0.1:{port}"
        self.cluster = self.enterContext(ProcessCluster(1, settings={"HTTP_ORIGINS": self.origin}))
        self.node = NodePort(self.cluster, "n1")
        (locations,) = re.findall(r"```nginx\n(.*?)```", MANUAL.read_text(), re.S)
        folder = self.enterContext(TemporaryDirectory())
        config = CONFIG % (port, self.node.url, locations.replace("http://127.0.0.1:8001", self.node.url))
        Path(folder, "nginx.conf").write_text(config)
        nginx = self.enterContext(subprocess.Popen(["nginx", "-p", folder, "-c", "nginx.conf", "-e", "error.log"]))
        self.addCleanup(nginx.terminate)
        eventually("nginx listens", lambda: urlopen(self.origin, timeout=60).read())
        self.assertEqual(self.node("POST", "/topics/rooms/records?key=k", b"first").status, 200)

    def test_event_source(self) -> None:
        """If this failed, a page behind the manual's proxy would stop getting records after a restart,
        or skip some of a new topic."""
        with ConsoleTab(self.origin) as tab:
            page = tab.page
            page.evaluate(FOLLOW)
            self.assertEqual(page.evaluate(POST, ["/topics/rooms/records?key=k", "second"]), 200)
            page.wait_for_function("seen.length == 2")
            self.cluster.kill("n1")
            page.wait_for_function("failures >= 2")
            self.cluster.restart("n1")
            eventually(
                "a publish succeeds", lambda: self.node("POST", "/topics/rooms/records?key=k", b"third").status == 200
            )
            page.wait_for_function("seen.length == 3")
            with NebulaClient(self.cluster.bootstrap) as client:
                page.evaluate("failures = 0")
                client.delete_topic("rooms")
                page.wait_for_function("failures >= 2")
                client.publish_many("rooms", [("k", str(number)) for number in range(4)])
            page.wait_for_function("seen.length == 8")
            self.assertEqual(page.evaluate("seen"), ["first", "second", "third", "reset", *"0123"])

    def test_default_proxy(self) -> None:
        """If this failed, nginx with its defaults would hold events back."""
        with urlopen(f"{self.origin}/defaults/topics/rooms/records?format=events&from=0", timeout=60) as stream:
            self.assertIn(b"first", next(line for line in stream if line.startswith(b"data:")))

    def test_origins(self) -> None:
        """If this failed, an allowed page could not publish, or any other page could,
        or an allowed one could read the console."""
        records = f"{self.node.url}/topics/rooms/records"
        with ConsoleTab(self.origin) as tab:
            self.assertEqual(tab.page.evaluate(POST, [records, "allowed"]), 200)
            read = "url => fetch(url).then(response => response.status, () => 'blocked')"
            self.assertEqual(tab.page.evaluate(read, f"{self.node.url}/api/records?topic=rooms"), "blocked")
        with ConsoleTab(self.origin.replace("127.0.0.1", "localhost")) as tab:
            self.assertEqual(tab.page.evaluate(POST, [records, "foreign"]), "blocked")
            self.assertEqual(tab.page.evaluate(POST, ["/topics/rooms/records", "foreign"]), 403)
        self.assertEqual(
            sorted(row["value"] for row in self.node("GET", "/topics/rooms/records").rows), ["allowed", "first"]
        )
