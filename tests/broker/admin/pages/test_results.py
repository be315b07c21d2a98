"""Pages and dialogs in a browser, while real workers run, schedules become due, and nodes are down."""

import logging
import threading
from datetime import timedelta

from nebula.ports import Ports
from nebula.testing.processes import ProcessCluster, eventually
from tests.broker.admin.pages.browser import BrowserTestCase
from tests.broker.admin.test_workflows_api import ConsoleBroker

TIER = "full"
NEEDS = ("chromium", "node")


class WorkerTests(BrowserTestCase):
    def setUp(self):
        self.broker = ConsoleBroker(3)
        self.addCleanup(self.broker.start().stop)
        self.client = self.broker.client()
        self.client.create_topic("mails", 1)
        self.tab = self.open_console(self.broker.registry_url)
        logging.disable(logging.WARNING)  # each failure has a line
        self.addCleanup(logging.disable, logging.NOTSET)

    def start_worker(self, run, handle, **options):
        stop = threading.Event()
        worker = threading.Thread(target=run, args=(handle, "mails"), kwargs={"group": "g", "stop": stop, **options})
        worker.start()
        self.addCleanup(worker.join)
        self.addCleanup(stop.set)

    def test_a_discard_beside_a_worker_with_default_pauses(self):
        """If this failed, jobs that fail again while the dialog is open would escape their discard."""
        attempts = []

        def handle(job):
            attempts.append(job.offset)
            raise OSError(("refused", "reset", "timeout", "unknown host")[job.offset % 4])

        self.client.publish_many("mails", [(f"customer-number-{each % 7}", "v") for each in range(400)])
        self.start_worker(self.broker.client().run_jobs, handle)
        eventually("all jobs have failed", lambda: len(set(attempts)) == 400)
        self.tab.go("#/groups/g/jobs")
        self.tab.page.get_by_role("row", name="OSError: refused").get_by_role("button", name="Discard…").click()
        self.tab.wait_for("would be discarded")
        self.assertIn("100 jobs of g would", self.tab.page.inner_text("dialog"))
        before = len(attempts)
        eventually("further failures", lambda: sum(each % 4 == 0 for each in attempts[before:]) > 20, 60)
        self.tab.press("Discard")
        self.tab.wait_for("were discarded")
        self.assertEqual(self.tab.page.inner_text("dialog [role=status]"), "100 jobs of g were discarded.")
        self.tab.press("Done")
        self.tab.press("Let keys take turns…")
        self.tab.wait_for("would be changed")
        self.tab.page.keyboard.press("Escape")
        self.tab.check_view("jobs-beside-a-worker")

    def test_keys_that_wait(self):
        """If this failed, an operator could not see which key waits, or could not let it go on."""

        def handle(record):
            if record.key == b"globex":
                raise KeyError(record.key)

        self.client.publish_many("mails", [(key, "v") for _ in range(50) for key in ("acme", "globex")])
        self.start_worker(self.broker.client().run, handle, buffer=10, pause=600)
        eventually("the commit", lambda: [each.lag for each in self.client.group_lag("g")] == [50])
        self.tab.go("#/groups/g")
        self.tab.wait_for("1 key with 50 records waits")
        self.tab.wait_for("; 49 later records finished")
        self.tab.check_view("keys-that-wait")
        self.tab.page.get_by_role("link", name="globex").click()
        self.tab.page.get_by_role("navigation", name="Actions on this key").get_by_text("Discard…").click()
        self.tab.wait_for("50 jobs of g would be discarded")
        self.tab.press("Discard")
        self.tab.wait_for("50 jobs of g were discarded")

    def test_a_late_cancellation(self):
        """If this failed, the dialog would close as after a success, although the record was delivered."""
        self.client.publish("mails", "ada", "welcome", at=timedelta(days=1), schedule_id="hello")
        self.tab.go("#/topics/mails/schedules?q=ada")
        self.tab.wait_for("welcome")
        self.tab.check_view("schedules-with-keys")
        self.tab.wait_for("A record with an ID is stored once")
        self.tab.press("Cancel hello")
        self.tab.wait_for("would be cancelled")
        self.client.publish("mails", "ada", "welcome", at=timedelta(0), schedule_id="hello")
        self.tab.wait_for("No record is scheduled")
        self.tab.press("Cancel the schedule")
        self.tab.wait_for("it was already delivered")
        self.tab.check_view("late-cancellation")

    def test_long_names_on_a_phone(self):
        """If this failed, a phone would hide what happens to a topic's records, or a dialog's buttons."""
        self.tab.page.set_viewport_size({"width": 390, "height": 844})
        self.tab.go("#/topics/mails")
        self.tab.page.get_by_text("Records are kept").click()
        self.tab.wait_for("It has no records.")
        self.tab.check_view("retention")
        self.tab.go("#/topics?create=1")
        self.tab.page.get_by_label("Name", exact=True).fill("x" * 120)
        self.tab.wait_for("would be created")
        self.assertEqual(self.tab.page.locator("dialog").evaluate("box => box.scrollWidth - box.clientWidth"), 0)
        self.tab.check_view("long-name")


class DownTests(BrowserTestCase):
    def test_two_of_three_nodes_are_down(self):
        """If this failed, records, groups or leaders that are unknown would be shown as none, or as working."""
        cluster = ProcessCluster(3, settings={"OFFSETS_PARTITIONS": "3"})
        self.addCleanup(cluster.close)
        client = cluster.start().client()
        client.create_topic("wide", 6)
        client.create_topic("single", 1, replicas=1)
        client.publish("single", None, "v")
        client.reset_group("g", "single", 0)
        host = cluster.leader_of("single", 0)
        survivor, other = (name for name in cluster.names if name != host)
        tab = self.open_console(f"http://127.0.0.1:{Ports.of(cluster.port(survivor)).http}/")
        tab.wait_for("all in sync")
        for node in host, other:
            cluster.kill(node)
        tab.wait_for("7 partitions: all without a leader")
        tab.check_view("no-quorum-overview")
        tab.go("#/topics/single")
        tab.wait_for(f"single-0 has no leader. Its replicas are on {host}")
        self.assertNotIn("no records", tab.page.inner_text("main"))
        tab.check_view("unknown-records")
        tab.go("#/topics/single/groups")
        tab.wait_for("So it is unknown whether")
