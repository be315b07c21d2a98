"""Dialogs and small controls in a browser, with a real broker, also by the keyboard alone."""

import atexit
from datetime import timedelta
from functools import cache

from nebula.testing.processes import eventually
from tests.broker.admin.pages.browser import BrowserTestCase
from tests.broker.admin.pages.test_access import fail_jobs
from tests.broker.admin.test_workflows_api import ConsoleBroker

TIER = "full"
NEEDS = ("chromium", "node")

MAX_TABS = 80


@cache
def broker():
    started = ConsoleBroker(1)
    atexit.register(started.start().stop)
    return started


class DialogTests(BrowserTestCase):
    def setUp(self):
        self.client = broker().client()
        self.tab = self.open_console(broker().registry_url, timezone_id="Asia/Kolkata")
        self.page, self.keys = self.tab.page, self.tab.page.keyboard

    def tab_to(self, control):
        """Press Tab until a control has the focus, which must be visible."""
        control.wait_for()
        for _ in range(MAX_TABS):
            if control.evaluate("each => each === document.activeElement"):
                return self.assertNotEqual(control.evaluate("each => getComputedStyle(each).outlineStyle"), "none")
            self.keys.press("Tab")
        self.fail(f"the keyboard does not reach {control}")

    def enter(self, name, role="button"):
        self.tab_to(self.page.get_by_role(role, name=name, exact=True).last)
        self.keys.press("Enter")

    def type_into(self, label, text):
        self.tab_to(self.page.locator("dialog").get_by_label(label).first)
        self.keys.press("Control+a")
        self.keys.type(text)

    def wait_until_closed(self):
        self.page.locator("dialog").wait_for(state="detached")

    def hold_actions(self, containing):
        """Return a list that collects the requests with a text. Call this early: interception begins with a delay."""
        held = []
        self.page.route(
            "**/api/actions/*",
            lambda route: held.append(route) if containing in route.request.post_data else route.continue_(),
        )
        return held

    def set_hidden(self, hidden):
        """A hidden page gets no updates."""
        script = """value => {
            Object.defineProperty(document, "hidden", {value, configurable: true});
            document.dispatchEvent(new Event("visibilitychange"));
        }"""
        self.page.evaluate(script, hidden)

    def test_a_topic_that_is_replaced_during_its_deletion(self):
        """If this failed, an open dialog would turn to a new topic of the same name, and delete that."""
        self.client.create_topic("replaced", 1)
        self.tab.go("#/topics/replaced/settings")
        self.tab.press("Delete this topic")
        self.tab.wait_for("would be deleted")
        self.set_hidden(True)  # an update without the topic would close the dialog
        self.client.delete_topic("replaced")
        self.client.create_topic("replaced", 1, configs={"max.message.bytes": "54321"})
        self.set_hidden(False)
        self.page.get_by_text("override").wait_for(state="attached")
        self.tab.press("Delete all its records")
        self.tab.wait_for("it was deleted and created again")
        self.assertIn("replaced", self.client.topics())

    def test_the_keyboard_alone(self):
        """If this failed, a user without a mouse could not create, fill, change or delete a topic, or skip a record."""
        self.tab.wait_for("Nodes")
        self.keys.type("gt")
        self.enter("Create a topic")
        self.type_into("Name", "typed")
        self.type_into("Partitions", "1")
        self.keys.press("Enter")
        self.wait_until_closed()
        self.enter("Publish")
        self.type_into("Value", "crashes")
        self.enter("Publish")
        self.tab.wait_for("Published to typed-0 at offset 0")
        self.keys.press("Escape")
        self.wait_until_closed()
        self.assertEqual(self.page.evaluate("document.activeElement.textContent"), "Publish")
        self.client.reset_group("typists", "typed", 0)
        self.enter("Groups", "link")
        self.enter("typists", "link")
        self.enter("Set the offset of typed-0")
        self.enter("Skip one record")
        self.tab.wait_for("would skip 1 record")
        self.enter("Reset")
        self.wait_until_closed()
        self.assertEqual(self.client.group_offsets("typists"), {("typed", 0): 1})
        self.enter("typed-0", "link")
        self.enter("Configs", "link")
        self.enter("max.message.bytes")
        self.type_into("Value", "5000\n")
        self.wait_until_closed()
        self.assertEqual(self.client.topic_configs("typed")["max.message.bytes"].value, "5000")
        self.enter("Delete this topic")
        self.tab.wait_for("its 1 record would be deleted")
        self.enter("Delete all its records")
        eventually("the deletion", lambda: "typed" not in self.client.topics())

    def test_enter_before_a_preview_that_warns(self):
        """If this failed, Enter would delete records before their warning is shown, or seem to do nothing."""
        self.client.publish("hasty", None, "v")
        held = self.hold_actions('"compact"')
        self.tab.go("#/topics/hasty/settings")
        self.tab.press("cleanup.policy")
        self.tab.wait_for("would be changed")
        self.page.get_by_label("Value").fill("compact")
        self.tab.wait_for("Checking…")
        self.keys.press("Enter")
        eventually("the request", lambda: self.page.title() and held)[0].continue_()
        self.tab.wait_for("all records without a key: 1 record")
        self.assertEqual((self.page.evaluate("document.activeElement.textContent"), len(held)), ("Change", 1))
        self.tab.check_view("compaction")

    def test_a_long_action(self):
        """If this failed, a dialog would seem to hang while its action runs."""
        held = self.hold_actions('"plan"')
        self.tab.go("#/topics?create=1")
        self.page.get_by_label("Name", exact=True).fill("slow")
        self.tab.wait_for("slow would be created")
        self.keys.press("Enter")
        self.page.get_by_role("progressbar", name="Working…").wait_for()
        self.assertRegex(self.page.locator("dialog").inner_text(), r"Working…\s+\d+ s")
        self.page.get_by_role("button", name="Close and let it finish").wait_for()
        self.tab.check_view("long-action")
        held[0].continue_()
        self.wait_until_closed()
        self.assertIn("slow", self.client.topics())

    def test_a_page_that_changes_behind_a_dialog(self):
        """If this failed, an open dialog would leave the screen when a warning on its page disappears."""
        self.client.create_topic("chores", 1)
        self.client.publish_many("chores", [(None, "v")] * 3)
        with self.client.consume("chores", group="helpers", protocol="share") as jobs:
            jobs.release(next(jobs))
        self.tab.go("#/groups/helpers/jobs?state=ready")
        self.tab.wait_for("no worker is running")
        self.page.get_by_role("button", name="Discard").last.click()
        self.tab.wait_for("would be discarded")
        with self.client.consume("chores", group="helpers", protocol="share") as jobs:
            job = next(jobs)
            self.page.get_by_text("waiting, and no worker is running").wait_for(state="detached")
            self.assertEqual(self.page.locator("dialog:modal").count(), 1)
            jobs.release(job)

    def test_a_selection_that_ends_outside(self):
        """If this failed, selecting a field's text with the mouse could close the dialog, and lose the text."""
        self.tab.go("#/topics?create=1")
        name = self.page.get_by_label("Name", exact=True)
        name.fill("kept")
        name.hover()
        self.page.mouse.down()
        self.page.mouse.move(2, 2)
        self.page.mouse.up()
        self.tab.wait_for("kept would be created")
        self.page.mouse.click(2, 2)
        self.wait_until_closed()

    def test_skipping_without_a_commit(self):
        """If this failed, a group that crashes on the first record of a partition could not skip it."""
        self.client.create_topic("fresh", 2)
        self.client.publish("fresh", None, "crashes", partition=1)
        with self.client.consume("fresh", group="starters", auto_commit=False) as records:
            next(records)
        self.tab.go("#/groups/starters")
        self.tab.press("Reset…")
        self.page.locator("dialog").get_by_label("Topic").fill("fresh")
        self.page.get_by_label("Partition", exact=False).last.select_option("1")
        self.page.get_by_label("Reset to").select_option("next")
        self.tab.wait_for("starters would skip 1 record of fresh")
        self.tab.check_view("reset-without-commit")
        self.tab.press("Reset")
        self.wait_until_closed()
        self.assertEqual(self.client.group_offsets("starters"), {("fresh", 1): 1})

    def test_a_search_states_what_it_has_found(self):
        """If this failed, a search would hide matches beyond 1,000, or a stopped one would call its topic empty."""
        self.client.create_topic("many", 1)
        self.client.publish_many("many", [(f"k{number % 2}", "v") for number in range(2500)])
        self.tab.go("#/topics/many?key=k1&limit=2700")
        self.tab.wait_for("1,250 found")
        self.tab.go("#/topics/many?key=k1&limit=1")
        self.tab.press("Copy as…")
        self.tab.wait_for("| grep -F k1")
        self.keys.press("Escape")
        self.page.get_by_label("Include aborted and open transactions").check()
        self.tab.wait_for("Downloads have only committed records.")
        self.tab.go("#/topics/many?key=none&live=1")
        self.tab.wait_for("waiting for new ones")
        self.tab.press("Stop")
        self.tab.wait_for("No record has arrived")
        self.tab.press("Refresh")
        self.tab.wait_for("waiting for new ones")

    def test_the_filter_of_jobs(self):
        """If this failed, a search for an error would depend on its case, be cleared by a state, or be out of sight."""
        fail_jobs(self.client)
        self.page.set_viewport_size({"width": 390, "height": 600})
        self.tab.go("#/groups/mailers/jobs")
        self.page.get_by_role("link", name="GiveUp: refused").click()
        rows, field = self.page.get_by_role("table", name="Jobs", exact=True), self.page.get_by_label("Error contains")
        eventually("the list is in view", lambda: rows.bounding_box()["y"] < 600)
        field.fill("oserror")
        self.tab.press("retrying 2")
        eventually("the retries", lambda: rows.inner_text().count("OSError") == 2)
        self.assertEqual(field.input_value(), "oserror")
        self.tab.press("Run now…")
        self.tab.wait_for("2 jobs of mailers would be made due now")
        self.tab.check_view("jobs-in-any-case")
        self.keys.press("Escape")
        self.tab.press("Reset…")
        topic = self.page.locator("dialog").get_by_label("Topic")
        self.assertEqual(eventually("the dialog has its topics", topic.input_value), "mails")

    def test_jobs_that_have_two_states_or_no_retry(self):
        """If this failed, a ready job would open its dead letter, or a delayed job would offer "Run now"."""
        broker().stuck_queue("odd").close()
        self.tab.go("#/groups/odd/jobs?state=retrying")
        self.tab.wait_for("odd-0@2")
        self.assertEqual(self.tab.buttons("Run now"), [])
        self.client.reset_group("odd", "odd", "earliest")
        for state in "ready", "dead":
            self.tab.go(f"#/groups/odd/jobs?state={state}")
            self.page.get_by_role("row", name=f"odd-0@1 {state}").get_by_role("button").click()
            self.assertEqual(self.page.locator("dialog dd").first.inner_text(), state)
            self.keys.press("Escape")
            self.wait_until_closed()

    def test_the_top_search_and_the_time_zone(self):
        """If this failed, subjects and schedules would be missing from the search, or times would have no zone."""
        self.tab.wait_for("local time, UTC+05:30")
        self.tab.check_view("overview-zone")
        broker().request("/subjects/alarms-value/versions", {"schema": '"string"'})
        self.client.publish("alarms", None, "ring", at=timedelta(days=1))
        self.page.get_by_label("Search topics").fill("alarms")
        kinds = self.page.locator(".found small")
        kinds.first.wait_for()
        self.assertEqual(kinds.all_inner_texts(), ["topic", "schedules", "subject"])
