"""The pages for tiered storage and mirrors in a browser, with real clusters and a real object store."""

import json
from urllib.request import urlopen

from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.broker.admin.pages.browser import BrowserTestCase, ConsoleTab
from tests.broker.http.responses import unlike
from tests.broker.mirrors.pair import Pair
from tests.support.s3_server import S3Server

TIER = "full"
ALSO_TESTS = ("broker/mirrors", "broker/tiers")
NEEDS = ("chromium", "node", "s3")

TIERED = {"remote.storage.enable": "true", "local.retention.bytes": "0", "segment.bytes": "2048"}


class PageTests(BrowserTestCase):
    """Each test goes from the empty page to a failure."""

    def open(self, broker: Broker, place: str) -> None:
        self.tab = ConsoleTab(f"{broker.registry_url}/{place}")
        self.page = self.tab.page
        self.addCleanup(self.page.close)

    def wait_for_text(self, text: str) -> None:
        self.page.locator("main").get_by_text(text).first.wait_for()

    def follow(self, link: str) -> None:
        self.page.locator("main").get_by_role("link", name=link, exact=True).click()

    def first_row(self) -> list[str]:
        return [text.strip() for text in self.page.locator("main tbody tr").first.locator("td").all_inner_texts()]

    def test_tiers(self) -> None:
        """If this failed, operators could not see what is in the bucket,
        or that the store fails and the disks fill up."""
        server = S3Server()
        self.addCleanup(server.close)
        server.start()
        broker = Broker(1, tier=server.url, tier_keys_file=server.keys_file, retention_check=0.2).start()
        self.addCleanup(broker.stop)
        client = broker.client()
        self.open(broker, "#/topics")
        self.follow("Tiered storage")
        self.wait_for_text("No topic uses tiered storage yet")
        client.create_topic("clicks", 1, configs=TIERED)
        for _ in range(4):
            client.publish("clicks", None, "x" * 1500)
        self.wait_for_text(server.url)
        self.follow("clicks")
        self.wait_for_text("Local start")
        expected = ["3", "3", "4", "1.5 KiB", "4.6 KiB", "1.5 KiB"]
        eventually("three segments are only in the bucket", lambda: self.first_row()[3:] == expected)
        self.tab.check_view("tiers-topic")
        server.kill()
        client.publish("clicks", None, "x" * 1500)
        self.wait_for_text("The object store has failed")
        self.tab.go("#/tiers")
        self.wait_for_text(server.url)
        self.wait_for_text("The object store has failed")
        eventually("two records are pending", lambda: self.first_row()[-1] == "3.1 KiB")
        self.tab.check_view("tiers-failing")

    def test_mirrors(self) -> None:
        """If this failed, operators could not see how far a mirror is, or why it has stopped."""
        pair = Pair(console="write")
        self.addCleanup(pair.close)
        pair.start()
        for topic in ("orders", "payments"):
            pair.old.client.create_topic(topic, 2)
            pair.old.client.publish_many(topic, [(None, "v")] * 5, partition=0)
        self.open(pair.new.broker, "#/mirrors")
        self.wait_for_text("There are no mirrors")
        pair.new.mirror("create", "old", "--topics", "orders|payments")
        self.follow("old")
        self.wait_for_text("orders-0")
        eventually("orders-0 is copied", lambda: self.first_row()[3:6] == ["5", "5", "0"])
        for path, query in (("mirrors", ""), ("mirrored", "?mirror=old")):
            with urlopen(f"{pair.new.broker.registry_url}/api/{path}{query}") as response:
                self.assertEqual(unlike(path, json.load(response)), [])
        pair.old.client.delete_topic("payments")
        self.wait_for_text("payments-0, payments-1 are stopped")
        self.wait_for_text("no longer has the topic")
        self.tab.check_view("mirror-stopped")
        self.follow("orders-0")
        self.wait_for_text("This topic is a mirror of")
        self.assertEqual(self.page.get_by_role("button", name="Publish", exact=True).count(), 0)
        self.tab.go("#/mirrors")
        self.wait_for_text("Last contact")
        self.assertEqual(self.first_row()[:3], ["old", "stopped", "orders|payments"])
        self.tab.check_view("mirrors")
        pair.new.mirror("promote", "old", "--now")
        self.follow("old")
        self.wait_for_text("This mirror was promoted")
