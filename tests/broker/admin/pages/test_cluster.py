"""The console with real nodes: while they are frozen and killed, it shows the state that they report."""

import json
import re
import signal
from typing import Any

from nebula.client import NebulaClient
from nebula.ports import Ports
from nebula.testing.processes import ProcessCluster, eventually
from tests.broker.admin.pages.browser import BrowserTestCase, ConsoleTab
from tests.broker.admin.pages.world import NASTY
from tests.support.shared_clusters import shared

TIER = "gate"
NEEDS = ("chromium",)

TOPIC = "seen"


class ClusterTests(BrowserTestCase):
    """Three nodes, looked at through one of them."""

    def setUp(self) -> None:
        self.cluster: ProcessCluster = shared(__name__, settings={"CONSOLE": "write"})
        with NebulaClient(self.cluster.bootstrap) as client:
            if TOPIC not in client.topics():
                client.create_topic(TOPIC, 3)
                client.publish(TOPIC, "k1", NASTY, partition=0)

    def open_tab(self, through: str, place: str) -> ConsoleTab:
        tab = ConsoleTab(f"http://127.0.0.1:{Ports.of(self.cluster.port(through)).http}/{place}")
        self.addCleanup(tab.page.close)
        return tab

    def others(self, leader: str) -> str:
        """A node to look through while `leader` is away."""
        return next(name for name in self.cluster.names if name != leader)

    def test_from_a_form_to_a_record(self) -> None:
        """If this fails, the pages and the nodes' API do not fit together,
        or a record takes over the browser of a user who finds it."""
        tab = self.open_tab("n1", f"#/topics/{TOPIC}")
        tab.page.get_by_role("button", name="Publish").first.click()
        tab.page.get_by_label("Value", exact=True).fill('{"order": 7, "note": "<b>now</b>"}')
        tab.page.locator("dialog").get_by_role("button", name="Publish").click()
        tab.page.get_by_text(re.compile("Published to seen-. at offset")).wait_for()
        tab.page.keyboard.press("Escape")
        main = tab.page.locator("main")
        main.get_by_text(NASTY).wait_for()
        tab.go(f"#/topics/{TOPIC}?value=order%3D7")
        main.get_by_text(NASTY).wait_for(state="detached")  # the unfiltered records stay until the search responds
        main.get_by_text("<b>now</b>").click()
        main.get_by_text('"<b>now</b>"', exact=True).wait_for()
        self.assertEqual((main.get_by_text(NASTY).count(), main.locator("img, b:text('now')").count()), (0, 0))
        self.assertEqual(tab.wrong, [])

    def steps(self, tab: ConsoleTab, lost: str) -> bool:
        """Has the newest row about a lost node its steps, in numbers that every browser can read?"""

        def get(path: str) -> Any:
            return json.loads(
                tab.page.request.get(f"{tab.page.url.partition('#')[0]}api/{path}").text(),
                parse_constant=self.fail,
            )

        row = next((row for row in get("cluster")["lately"] if row["text"].startswith(f"{lost} lost")), None)
        steps = get(f"timeline?ts={row['ts']}&node={lost}").get("steps", ()) if row is not None else ()
        return any(re.search("the process of .* has exited|Last contact with", step["text"]) for step in steps)

    def test_a_frozen_node_and_a_killed_leader(self) -> None:
        """If this fails, while a node fails, the page shows a leader that the nodes do not have,
        or old numbers as new ones."""
        old = self.cluster.leader_of(TOPIC, 0)
        tab = self.open_tab(self.others(old), f"#/raft?open={TOPIC}-0")
        main = tab.page.locator("main")
        main.locator(".copy").get_by_text(f"{old} leads").wait_for()
        self.cluster.processes[old].send_signal(signal.SIGSTOP)
        try:
            main.get_by_text(re.compile(f"{old} unreachable for")).wait_for()
            main.locator("li.unheard .cell.off").wait_for()
            main.locator(".copy").get_by_text(re.compile(r"n\d leads")).wait_for()
        finally:
            self.cluster.processes[old].send_signal(signal.SIGCONT)
        main.locator("li.unheard").wait_for(state="detached")
        eventually("the preferred leader leads again", lambda: self.cluster.leader_of(TOPIC, 0) == old, 60)
        main.locator(".copy").get_by_text(f"{old} leads").wait_for()
        self.cluster.kill(old)
        self.addCleanup(self.cluster.restart, old)
        new = eventually("another leader", lambda: (now := self.cluster.leader_of(TOPIC, 0)) != old and now)
        main.locator(".copy").get_by_text(f"{new} leads").wait_for()
        tab.go("#/")
        main.get_by_text(re.compile(f"One more failure.*{old}")).wait_for()
        eventually("what happened to the node", lambda: self.steps(tab, old))
        self.assertEqual(tab.wrong, [])
