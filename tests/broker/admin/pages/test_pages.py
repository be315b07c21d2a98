"""The console's pages in a browser, with made-up clusters:
for everybody, by keyboard, with hostile records, with 5,000 partitions."""

import json
import re
import subprocess
import urllib.request
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually
from tests.broker.admin.pages.browser import BrowserTestCase, ConsoleTab, fake, packages
from tests.broker.admin.pages.fake import Api
from tests.broker.admin.pages.world import NASTY
from tests.broker.http.responses import TYPES as ANSWERS
from tests.broker.http.responses import unlike
from tests.support import ROOT
from tests.support.tools import need

TIER = "full"
NEEDS = ("chromium", "node")

TYPES = (
    "--noEmit --checkJs --allowJs --strict --noImplicitAny false --target es2022 --module es2022 "
    "--moduleResolution bundler"
)
PLACES = {
    "#/": "What may I stop?",
    "#/raft?open=orders-3": "n1 leads",
    "#/topics": "stock-levels",
    "#/topics/orders?open=0%2F104221": "Publish again…",
    "#/topics/orders/partitions": "112,263",
    "#/topics/orders/settings": "retention.ms",
    "#/topics/orders/tiers": "These sums omit 1 partition",
    "#/tiers": "s3://events/prod",
    "#/mirrors": "old-kafka",
    "#/mirrors/old-kafka": "orders-0 is failing",
    "#/groups": "search-index",
    "#/groups/billing": "connection closed",
    "#/groups?view=transactions": "bills-1",
    "#/nodes/n2": "Maintenance",
    "#/rights?user=billing&name=orders": "The deciding ACL",
    "#/rights/users": "Other quotas",
}
"""Each page, and a text that shows that it is there."""
MAX_ELEMENTS = 1500
MAX_BYTES = 400_000


def change_scene(scene: str, path: str) -> Any:
    """Change a scene."""
    with urllib.request.urlopen(f"{fake()}/{scene}/fake/{path}", data=b"") as response:
        return json.load(response)


class PageTests(BrowserTestCase):
    """The pages' contents and controls."""

    def open_tab(self, scene: str, place: str = "", **options: Any) -> ConsoleTab:
        tab = ConsoleTab(f"{fake()}/{scene}/{place}", **options)
        self.addCleanup(tab.page.close)
        return tab

    def wait_for_text(self, tab: ConsoleTab, text: str) -> None:
        """Wait for a text in the page itself."""
        tab.page.locator("main, dialog").get_by_text(text).first.wait_for()

    def test_accessibility(self) -> None:
        """If this failed, a page would be empty, or unusable with a screen reader, low vision or a phone."""
        for theme, width, scene in (("light", 1280, "three"), ("dark", 400, "three")):
            tab = self.open_tab(scene, theme=theme, width=width)
            for url_hash, text in PLACES.items():
                tab.go(url_hash)
                self.wait_for_text(tab, text)
                self.assertEqual(tab.violations() if width == 1280 or len(url_hash) < 10 else [], [], url_hash)
                beyond = tab.page.evaluate("document.documentElement.scrollWidth - innerWidth")
                self.assertLessEqual(beyond, 0, f"{url_hash} is wider than the screen of {width} pixels")
            self.assertEqual(tab.wrong, [])

    def test_the_buttons_of_job_summaries_on_a_phone(self) -> None:
        """If this failed, a phone would hide the buttons of an error or a key, or squeeze its text beside them."""
        tab = self.open_tab("three", "#/groups/mailers/jobs", width=375)
        for caption, text in ("Jobs by error", "TimeoutError"), ("Jobs by key", "globex"):
            row = tab.page.get_by_role("table", name=caption).get_by_role("row").filter(has_text=text)
            link = row.get_by_role("link").bounding_box()
            boxes = [button.bounding_box() for button in row.get_by_role("button").all()]
            assert link is not None
            self.assertGreaterEqual(len(boxes), 2, caption)
            for box in boxes:
                assert box is not None
                self.assertLessEqual(box["x"] + box["width"], 375, caption)
                self.assertGreaterEqual(box["y"], link["y"] + link["height"], caption)
        self.assertEqual(tab.violations(), [])

    def test_keyboard(self) -> None:
        """If this fails, a user who has no mouse, or does not want one, cannot get to a record."""
        tab = self.open_tab("three")
        self.wait_for_text(tab, "What may I stop?")
        press = tab.page.keyboard.press
        for key in ("g", "t"):
            press(key)
        self.wait_for_text(tab, "stock-levels")
        for key in ("j", "j", "j", "j", "k", "j", "Enter"):
            press(key)
        self.wait_for_text(tab, "k38600")
        for key in ("j", "Enter"):
            press(key)
        self.wait_for_text(tab, "Publish again…")
        press("Escape")
        tab.page.get_by_text("Publish again…").wait_for(state="detached")
        press("Escape")
        self.wait_for_text(tab, "stock-levels")
        press("/")
        tab.page.keyboard.type("bill")
        tab.page.locator(".found").get_by_text("billing").wait_for()
        press("Enter")
        self.wait_for_text(tab, "connection closed")
        press("?")
        self.wait_for_text(tab, "next and previous row")
        press("Escape")
        tab.page.locator("dialog").wait_for(state="detached")  # it takes the keys until it is gone
        press("Space")
        tab.page.locator(".seen").get_by_text("paused").wait_for()

    def test_hostile_record(self) -> None:
        """If this failed, a record could take over its viewer's browser, and with it the cluster."""
        tab = self.open_tab("three", "#/topics/orders?value=onerror")
        self.wait_for_text(tab, NASTY)
        tab.page.get_by_text(NASTY).first.click()
        self.wait_for_text(tab, "Publish again…")
        self.assertEqual(tab.page.locator("main img").count(), 0)
        self.assertNotIn("taken", tab.page.title())
        with self.assertRaisesRegex(Exception, "Content Security Policy|unsafe-eval"):
            tab.page.add_script_tag(content="document.title = 'taken'")

    def test_changes(self) -> None:
        """If this failed, the console would do something other than its form says, or act without confirmation."""
        change_scene("three", "reset")
        tab = self.open_tab("three", "#/groups/search-index")
        page = tab.page
        page.get_by_role("button", name="Reset…").click()
        self.wait_for_text(tab, "read 82 records of orders again")
        self.assertEqual(change_scene("three", "actions"), [])
        page.get_by_role("button", name="Reset", exact=True).click()
        page.locator("dialog").wait_for(state="detached")
        tab.go("#/topics/orders")
        page.get_by_role("button", name="Publish").first.click()
        page.get_by_label("Key", exact=True).fill("k1")
        page.get_by_label("Value", exact=True).fill("hello")
        page.locator("dialog").get_by_role("button", name="Publish").click()
        self.wait_for_text(tab, "publish is done")
        reset = ["group-reset", {"group": "search-index", "topic": "stock-levels", "to": "earliest"}]
        record = ["publish", {"topic": "orders", "key": "k1", "value": "hello", "headers": [], "partition": None}]
        self.assertEqual(change_scene("three", "actions"), [reset, record])

    def test_rights(self) -> None:
        """If this fails, the button beside a permission takes away another one,
        or nobody sees that a cluster is open."""
        change_scene("three", "reset")
        tab = self.open_tab("three", "#/rights?unused=1")
        page = tab.page
        page.get_by_role("button", name=f"Remove: old-import may write topic {NASTY}").click()
        self.wait_for_text(tab, "right-remove would be done")
        page.locator("dialog").get_by_role("button", name="Remove").click()
        page.locator("dialog").wait_for(state="detached")
        page.get_by_role("button", name="Add an ACL").click()
        dialog = page.locator("dialog")
        dialog.get_by_label("User", exact=True).fill("alice ")
        dialog.get_by_label("Name", exact=True).fill(" orders ")
        self.wait_for_text(tab, "right-add would be done")
        dialog.get_by_role("button", name="Add").click()
        dialog.wait_for(state="detached")
        done = [(name, body["user"], body["do"], body["name"]) for name, body in change_scene("three", "actions")]
        self.assertEqual(
            done, [("right-remove", "old-import", "write", NASTY), ("right-add", "alice", "read", "orders")]
        )
        self.assertEqual(page.locator(".strip").count(), 0)
        self.open_tab("empty").page.locator(".strip").get_by_text(
            "anyone who can reach this port sees everything"
        ).wait_for()

    def test_the_acls_of_a_user_on_a_phone(self) -> None:
        """If this failed, a tapped ACL would fill in a check that is out of sight."""
        tab = self.open_tab("three", "#/rights/users")
        tab.page.set_viewport_size({"width": 390, "height": 600})
        tab.page.get_by_role("link", name="billing", exact=True).click()
        tab.wait_for("Only those of billing")
        tab.page.get_by_role("link", name="billing may read topic orders").click()
        tab.wait_for("Yes.")
        self.assertLess(tab.page.locator("#check").evaluate("box => box.getBoundingClientRect().top"), 500)
        tab.check_view("acls-of-a-user")

    def test_a_user_who_may_not_describe_the_cluster(self) -> None:
        """If this fails, a user who may read a topic sees nothing of it in the console."""
        tab = self.open_tab("alice", "#/nodes/n3")
        self.wait_for_text(tab, "alice is not authorized to describe the cluster")
        tab.page.get_by_role("link", name="orders").first.click()
        self.wait_for_text(tab, "k38600")
        self.assertEqual(tab.page.locator("nav.pages a").all_inner_texts(), ["Topics", "Groups", "Schemas"])
        self.assertEqual((tab.page.get_by_role("button", name="Publish").count(), tab.violations()), (0, []))

    def test_chaos(self) -> None:
        """If this fails, the demo's page breaks another node than the one that was pressed,
        or does not say what became of the records."""
        tab = self.open_tab("chaos", "#/chaos")
        self.wait_for_text(tab, "4,711")
        self.assertEqual(tab.violations(), [])
        notes, buttons = tab.page.locator("main .note.warn"), tab.page.locator(".deeds").last
        self.assertGreater(
            notes.first.bounding_box()["y"], buttons.bounding_box()["y"], "notes would push the buttons down"
        )
        tab.page.get_by_role("button", name="Kill n3").dblclick()
        tab.page.get_by_role("button", name="n2 – n3").click()
        self.assertEqual(len(tab.buttons("Reconnect")), 2)
        tab.press("Reconnect n2")
        tab.check_view("chaos")
        orders = [{"do": "kill", "node": "n3"}, {"do": "cut", "node": "n2", "other": "n3"}]
        orders.append({"do": "reconnect", "node": "n2"})
        eventually("the orders", lambda: [body for _, body in change_scene("chaos", "actions")] == orders)
        tab = self.open_tab("three", "#/chaos")
        self.wait_for_text(tab, "What may I stop?")
        self.assertEqual(tab.page.get_by_role("link", name="Chaos").count(), 0)

    def test_a_name_typed_at_once(self) -> None:
        """If this fails, letters are lost while somebody types a topic's name, and a topic of another name is made."""
        page = self.open_tab("three", "#/topics?create=1").page
        field = page.get_by_label("Name", exact=True).element_handle()
        field.type("meine-bestellungen")
        self.assertEqual(field.evaluate("field => [field.isConnected, field.value]"), [True, "meine-bestellungen"])

    def test_navigation(self) -> None:
        """If this fails, tabs and members look alike, a wrong address looks right,
        or a key is looked for among names only."""
        tab = self.open_tab("dying", "#/nowhere")
        for text in ("There is no page “nowhere”", "no active consumers"):
            self.wait_for_text(tab, text)
        self.assertEqual(tab.violations(), [])
        tab.go("#/groups/billing")
        self.wait_for_text(tab, "cli-84 …4-1f0c")
        eventually("the title", lambda: tab.page.title() == "billing – Groups – Nebula")
        tab.page.get_by_label("Search topics").fill("k38597")
        tab.page.get_by_role("link", name="Search keys of").first.click()
        self.wait_for_text(tab, "1 found")

    def test_a_time_line(self) -> None:
        """If this fails, a fail-over cannot be opened, or not by those who use the keyboard or a screen reader."""
        tab = self.open_tab("dying")
        self.wait_for_text(tab, "n1 lost")
        tab.page.wait_for_load_state("networkidle")  # a page that is still being drawn may miss a key
        tab.page.get_by_role("button", name="n1 lost").press("Enter")
        self.wait_for_text(tab, "All 8 partitions have a leader")
        self.assertEqual(tab.violations(), [])
        tab.page.keyboard.press("Escape")
        tab.page.locator("dialog").wait_for(state="detached")

    def test_a_node_falls_silent(self) -> None:
        """If this failed, the page would show a silent node's last report as if it were current."""
        change_scene("three", "reset")
        tab = self.open_tab("three", "#/raft?open=orders-3")
        self.wait_for_text(tab, "n1 leads")
        change_scene("three", "down?n1=silent")
        self.wait_for_text(tab, "n1 unreachable")
        self.wait_for_text(tab, "n2 leads")
        tab.go("#/nodes")
        self.wait_for_text(tab, "unreachable 12 s")
        row = tab.page.get_by_role("row").filter(has_text="n1").first
        self.assertTrue(re.search(r"n1\s*unreachable 12 s\s*(–\s*)+$", row.inner_text()), row.inner_text())
        self.assertEqual(row.locator(".cell.off").count(), 1)
        change_scene("three", "reset")

    def test_a_selected_node_that_dies(self) -> None:
        """If this failed, "What may I stop?" would keep its answer for a node that is gone."""
        change_scene("three", "reset")
        self.addCleanup(change_scene, "three", "reset")
        tab = self.open_tab("three")
        tab.page.get_by_role("checkbox", name="n1").check()
        tab.page.locator("[aria-live] .note").wait_for()
        change_scene("three", "down?n1=away")
        tab.wait_for("Select the nodes that you plan to stop")

    def test_the_range_of_the_history_slider(self) -> None:
        """If this fails, most of the slider leads to a time that no node remembers, and a user who pulls it sees
        nothing but question marks."""
        tab = self.open_tab("dying", "#/raft")
        slider = tab.page.get_by_label("Look back, in seconds")
        eventually("the nodes say what they remember", lambda: -900 < int(slider.get_attribute("min") or 0) <= -600)

    def test_changes_in_the_history(self) -> None:
        """If this fails, the past shows a partition without a leader,
        because a node that was started again did not know the leader yet."""
        event = {"kind": "raft", "type": "leaderless", "group": "a-b-0", "from": None, "to": None, "term": 2}
        elected = {"type": "elected", "to": "n2", "term": 3}
        events = [
            event,
            event | {"from": "n1"},
            event | {"from": "n1"},
            event | elected,
            event | elected | {"type": "follows"},
            event | {"from": "n1"},
            event | {"from": "n2", "term": 3, "node": "n1", "ts": 4},
            event | elected | {"group": "controller"},
            event | elected | {"group": "gone-0"},
            event | {"from": "n2", "term": 3, "node": "n1", "ts": 6},
        ]
        past = {"map": {"nodes": ["n1", "n2"], "topics": {"a-b": {"leaders": "1", "states": "+"}}}, "events": events}
        past["gaps"] = [{"node": "n2", "from": 5, "until": 9}]
        result = self.open_tab("three").page.evaluate(
            """async (past) => {
                const { changes } = await import("./console/rewind.js");
                return changes(past).map(({ event, leader }) => [past.events.indexOf(event), leader]);
            }""",
            past,
        )
        self.assertEqual(result, [[1, "!"], [3, "2"], [9, "!"]])

    def test_a_dead_node_in_the_past(self) -> None:
        """If this failed, the history would show a node as a leader while it was down."""
        past = {"map": {"nodes": ["n1", "n2"], "topics": {"a": {"leaders": "12", "states": "++"}}}}
        past["gaps"] = [{"node": "n2", "from": 5, "until": 9}]
        result = self.open_tab("three").page.evaluate(
            """async (past) => {
                const { replay } = await import("./console/rewind.js");
                return [4, 6].map((until) => Object.values(replay(past, [], until).topics.a));
            }""",
            past,
        )
        self.assertEqual(result, [["12", "++"], ["1?", "+-"]])

    def test_a_drain(self) -> None:
        """If this fails, nobody sees how far a drain is, or the dialog lacks the choice that its refusal names."""
        change_scene("three", "reset")
        tab = self.open_tab("three", "#/nodes/n3")
        tab.wait_for("12 replicas still to move away")
        tab.wait_for("Other nodes lead its partitions for a few seconds")
        tab.press("Drain…")
        tab.page.get_by_label("Allow fewer replicas").check()
        tab.press("Drain")
        tab.page.locator("dialog").wait_for(state="detached")
        self.assertEqual(change_scene("three", "actions"), [["node-drain", {"node": "n3", "fewer": True}]])

    def test_letters_that_stay(self) -> None:
        """If this fails, once n3 has left the cluster, n4 has its letter and its colour, and looks like it."""
        page = self.open_tab("three").page
        learn = """async (nodes) => {
            const { learn, letterOf, placeOf } = await import("./console/ui.js");
            learn(nodes);
            return [letterOf("n4"), placeOf("n4")];
        }"""
        nodes = [{"node": f"n{number}", "id": number, "state": "up"} for number in (1, 2, 4)]
        self.assertEqual(page.evaluate(learn, nodes), ["D", 3])

    def test_important_items_come_first(self) -> None:
        """If this fails, Raft precedes Topics, a routine rebalance is as prominent as the loss of a node, or the
        overview does not say which node a square stands for."""
        page = self.open_tab("dying").page
        self.assertEqual(page.locator(".map .legend .who").first.text_content(), "An1")
        self.assertEqual(
            page.locator("nav.pages a").all_inner_texts(),
            ["Overview", "Topics", "Groups", "Schemas", "Nodes", "Raft", "ACLs"],
        )
        events = page.locator(".events li")
        weights = events.locator("button").evaluate_all("all => all.map(one => getComputedStyle(one).fontWeight)")
        self.assertEqual(weights, ["600", "400", "400"])
        self.assertEqual([event.locator(".sign.warn").count() for event in events.all()], [1, 0, 0])

    def test_rebalances(self) -> None:
        """If this fails, a rebalance's cause and duration run together,
        or a superseded one is in progress indefinitely."""
        tab = self.open_tab("three", "#/groups/billing")
        self.wait_for_text(tab, "Superseded by another rebalance")
        rows = tab.page.locator(".events li")
        self.assertEqual(
            rows.first.locator("p").all_inner_texts(),
            ["member cli-e8 sent no heartbeat for 45.0 s", "Took 200 ms, 3 → 2 members"],
        )
        self.assertEqual(rows.last.locator(".sign.warn").count(), 0)

    def test_a_phone_while_a_node_is_down(self) -> None:
        """If this fails, long states break the topics' names or cut off a table,
        or selecting a partition shows nothing."""
        tab = self.open_tab("dying", "#/topics", width=390, height=800)
        name = tab.page.get_by_role("link", name="payments")
        self.assertEqual(name.evaluate("link => link.getClientRects().length"), 1)
        tab.go("#/nodes")
        self.wait_for_text(tab, "unreachable 12 s")
        self.assertEqual(tab.page.locator(".wrap").first.evaluate("box => box.scrollWidth - box.clientWidth"), 0)
        tab.go("#/raft")
        tab.page.get_by_role("link", name="audit-0").click()
        replica = tab.page.locator(".copy").first
        eventually("the replicas are in view", lambda: 0 < replica.bounding_box()["y"] < 800)

    def test_many_partitions(self) -> None:
        """If this fails, with 5,000 partitions the page becomes slow,
        because it draws or fetches more than anybody sees."""
        tab = self.open_tab("many")
        received: dict[str, int] = {}  # by address, for the page asks again as long as it is open

        def note(request: Any) -> None:
            received[request.url] = request.sizes()["responseBodySize"]

        tab.page.on("requestfinished", note)
        tab.page.reload()
        for url_hash, text in (
            ("#/", "Partition leaders"),
            ("#/raft", "stream-000-0"),
            ("#/topics", "stream-000"),
            ("#/groups", "reader-00"),
        ):
            tab.go(url_hash)
            self.wait_for_text(tab, text)
            self.assertLess(tab.page.evaluate("document.querySelectorAll('*').length"), MAX_ELEMENTS, url_hash)
        self.assertLess(sum(received.values()), MAX_BYTES)
        self.assertEqual(tab.wrong, [])


class SourceTests(SynchronousTestCase):
    """The pages' source, and the responses that these tests make up."""

    def test_types(self) -> None:
        """If this fails, a misspelt field shows as nothing on a page that few look at."""
        need("node")
        command = ["node", str(packages() / ".bin" / "tsc"), *TYPES.split(), "--lib", "es2023,dom,dom.iterable"]
        result = subprocess.run(
            [*command, "nebula/broker/http/console/app.js"], cwd=ROOT, capture_output=True, text=True
        )
        self.assertEqual(result.stdout, "")

    def test_the_made_up_answers_are_real_ones(self) -> None:
        """If this fails, these tests pass, and with real nodes a page shows nothing: the responses have other names."""
        api = Api("dying")
        for path in ANSWERS.keys() - {"events"}:
            name = "orders" if "topics" in path or "lifetime" in path else "billing"
            response = api.answer(f"/api/{path.replace('NAME', name)}{'?node=n2' if path == 'stop' else ''}")
            self.assertEqual(unlike(path, json.loads(json.dumps(response))), [])
