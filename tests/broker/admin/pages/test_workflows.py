"""Records, schemas, queues, offsets, configs and transactions in a browser, with a real broker."""

import atexit
import threading
from datetime import timedelta
from functools import cache

from nebula.client import GiveUp
from nebula.errors.client import ProducerFenced, TransactionAborted
from nebula.testing.processes import eventually
from tests.broker.admin.pages.browser import BrowserTestCase, ConsoleTab
from tests.broker.admin.test_workflows_api import ConsoleBroker

TIER = "full"
NEEDS = ("chromium", "node")

AVRO = '{"type": "record", "name": "Payment", "fields": [{"name": "cents", "type": "long"}%s]}'
CURRENCY = ', {"name": "currency", "type": "string", "default": "EUR"}'


@cache
def broker() -> ConsoleBroker:
    started = ConsoleBroker(1)
    atexit.register(started.start().stop)
    return started


class WorkflowTests(BrowserTestCase):
    """Set NEBULA_SCREENSHOTS to a directory to keep a picture of each view in both themes and sizes."""

    def setUp(self) -> None:
        self.client = broker().client()
        self.tab = ConsoleTab(broker().registry_url)
        self.page = self.tab.page
        self.dialog = self.page.locator("dialog")
        self.addCleanup(self.page.close)

    def register(self, subject: str, schema: str) -> bytes:
        """Returns the prefix of records that have this schema."""
        return b"\0" + broker().request(f"/subjects/{subject}/versions", {"schema": schema})["id"].to_bytes(4)

    def test_schedules(self) -> None:
        """If this fails, an operator cannot see which scheduled records are pending or late, why,
        or what they contain."""
        self.client.create_topic("reminders", 1)
        self.addCleanup(self.client.delete_topic, "__schedules.reminders")
        self.client.publish("reminders", "ada", "Please pay", at=timedelta(days=14), schedule_id="invoice-7")
        self.client.publish(
            "reminders", "bob", "Trial ends", partition=1, at=timedelta(minutes=-3), schedule_id="trial-9"
        )
        self.client.publish("reminders", "eve", "Report", cron="0 3 1 1 *", zone="Asia/Tokyo", schedule_id="yearly")
        self.client.publish("reminders", "eve", "Probe", every=timedelta(minutes=90), schedule_id="probe")
        self.tab.go("#/schedules")
        self.tab.wait_for("reminders has 1 scheduled record past due")
        self.tab.wait_for("failing")
        self.tab.check_view("schedules")
        self.page.get_by_role("link", name="reminders", exact=True).click()
        self.tab.wait_for("late by up to")
        self.tab.go("#/topics/reminders/schedules")
        self.tab.wait_for("Configs")
        self.tab.wait_for("Records are waiting: the schedule at offset 1: reminders has no partition 1")
        self.tab.wait_for("0 3 1 1 * Asia/Tokyo")
        self.tab.wait_for("every 90 minutes")
        self.tab.check_view("schedules-topic")
        self.page.get_by_role("link", name="invoice-7").click()
        self.page.locator(".opened").get_by_text("Please pay").wait_for()
        self.tab.go("#/raft?q=r")  # the partitions of all tests may need several pages
        self.tab.wait_for("__schedules.reminders-0")
        names = self.page.locator("td .name").all_inner_texts()
        internal = [name for name in names if name.startswith("__")]
        self.assertEqual(names[-len(internal) - 1 :], ["controller", *internal])
        drawn = "async (map) => (await import('./console/map.js')).shownTopics(map).map(([name]) => name)"
        leaders = broker().request("/api/map")
        self.assertNotIn("__schedules.reminders", self.page.evaluate(drawn, leaders))
        leaders["topics"]["__schedules.reminders"] = {"leaders": "!", "states": "!"}
        self.assertEqual(self.page.evaluate(drawn, leaders)[0], "__schedules.reminders")

    def test_numbers(self) -> None:
        """If this fails, an opened record shows other digits or another order than it has,
        or a number cannot be searched for."""
        text = '{"id": 1234567890123456789, "price": 10.10, "7": 1e400, "id2": 1, "id2": "a\\"}"}'
        self.client.create_topic("ids", 1)
        self.client.publish_many("ids", [(None, text), (None, '{"id": 1234567890123456788, "price": 10.2}')])
        self.tab.go("#/topics/ids?open=0%2F0")
        lines = ["id: 1234567890123456789", "price: 10.10", "7: 1e400", "id2: 1", 'id2: "a\\"}"']
        self.assertEqual(self.page.locator(".tree").inner_text().splitlines(), lines)
        self.tab.press("text")
        self.assertEqual("".join(self.page.locator(".opened pre").inner_text().split()), "".join(text.split()))
        for number in ("1234567890123456789", "10.10"):
            self.tab.go("#/topics/ids?open=0%2F0")
            self.tab.wait_for("2 found")
            self.tab.press("tree")
            self.tab.press(number)
            self.tab.wait_for("1 found")

    def test_publish_again(self) -> None:
        """If this fails, a record that is published again without an edit differs from the original in a byte or in its
        partition."""
        self.client.create_topic("again", 3)
        avro = self.register("again-value", AVRO % "") + b"\x54"
        records = [
            (b"k", avro, (("a=b", b"line\nbreak"), ("none", None))),
            (b"\x00\xff", b"\x08\x96\x01\xff", (("h", b"\xff\x00"),)),
            (b"", b"crlf\r\n", ()),
            (b"two\nlines", None, ()),
            (None, "\ufeffgrößer".encode(), ()),
        ]
        for key, value, headers in records:
            offset = self.client.publish("again", key, value, headers=headers, partition=2)["offset"]
            self.tab.go(f"#/topics/again?partition=2&offset={offset}&open=2%2F{offset}")
            self.tab.press("Publish again…")
            if value == avro:
                self.tab.check_view("publish")
            self.tab.press("Publish")
            self.tab.wait_for(f"Published to again-2 at offset {offset + 1}")
            self.page.keyboard.press("Escape")
            self.dialog.wait_for(state="detached")
        stored = [
            (record.key, record.value, tuple(record.headers)) for record in self.client.consume("again", until_end=True)
        ]
        self.assertEqual(stored, [record for record in records for _ in range(2)])
        self.client.publish("again", None, "x" * 70_000, partition=0)
        self.tab.go("#/topics/again?open=0%2F0")
        self.tab.wait_for("cannot publish it again")

    def test_schemas(self) -> None:
        """If this fails, a decoded record does not lead to its schema,
        or the difference between two versions is wrong."""
        self.client.create_topic("payments", 1)
        self.client.publish("payments", "k1", self.register("payments-value", AVRO % "") + b"\x54")
        self.register("payments-value", AVRO % CURRENCY)
        self.tab.go("#/schemas?q=pay")
        self.tab.wait_for("Avro, version 2")
        self.tab.check_view("subjects")
        self.tab.go("#/topics/payments?open=0%2F0")
        self.tab.press("hex")
        self.assertRegex(self.page.locator(".opened pre").inner_text(), r"00 00 00 00 0\d 54")
        self.tab.check_view("record")
        self.page.locator(".opened").get_by_role("link", name="Schema").click()
        self.page.get_by_role("link", name="payments-value, version 1").click()
        self.page.get_by_role("heading", name="Version 1").wait_for()
        self.tab.check_view("schema")
        self.page.get_by_label("Compare with").select_option("2")
        self.tab.wait_for("5 lines added, 0 removed")
        self.assertIn('"currency"', " ".join(self.page.locator(".diff ins").all_inner_texts()))
        self.tab.check_view("diff")
        diff = "async () => (await import('./console/schemas.js')).diff([...'abcde'], [...'xacdyf']).flat().join('')"
        self.assertEqual(self.page.evaluate(diff), "+x a-b c d-e+y+f")
        self.tab.go("#/schemas/missing")
        self.tab.wait_for("Subject 'missing' not found")

    def test_dead_letters_by_error(self) -> None:
        """If this fails, the letters of a failing handler are not on their group's page,
        or cannot be found or sent back."""

        def call(job):
            raise (
                LookupError(f"no customer {job.offset}")
                if job.offset < 12
                else ConnectionError("hooks.example is down")
            )

        self.client.create_topic("hooks", 1)
        self.client.publish_many("hooks", [(None, "job")] * 15)
        self.client.run(call, "hooks", group="webhooks", protocol="share", tries=1, timeout=1)
        self.client.run(call, "hooks", group="archive", tries=1, timeout=1)
        self.tab.go("#/groups")
        numbers = self.page.get_by_role("row", name="webhooks").locator("td.num")
        lag, letters = numbers.nth(1), numbers.nth(3)
        letters.get_by_text("15", exact=True).wait_for()
        lag.get_by_text("0", exact=True).wait_for()  # it is 15 too in a sample from before the jobs ended
        self.tab.check_view("groups-with-letters")
        for group in ("archive", "webhooks"):
            self.tab.go(f"#/groups/{group}")
            self.page.get_by_role("heading", name=group).wait_for()
            self.tab.wait_for("holds 15 dead letters of this group")
            self.assertEqual(
                self.page.get_by_role("table", name="by error").locator("td.num").all_inner_texts(), ["12", "3"]
            )
            self.tab.check_view(f"letters-{group}")
        self.page.get_by_role("link", name="ConnectionError").click()
        jobs = self.page.get_by_role("table", name="Jobs", exact=True).inner_text()
        self.assertEqual((jobs.count("hooks.example is down"), jobs.count("no customer")), (3, 0))
        linked = self.page.evaluate("location.hash")
        self.tab.go("#/groups/webhooks")
        self.tab.press("Send back…")
        self.tab.wait_for("15 records would be sent back to retry.webhooks")
        self.tab.press("Send back")
        self.tab.press("Done")
        self.tab.wait_for("None is waiting to be sent back")
        self.tab.go(linked)
        self.tab.wait_for("dead 0")
        self.assertNotIn("hooks.example is down", self.page.locator("main").inner_text())

    def start_failing_worker(self, is_up: threading.Event) -> list[int]:
        """Run 40 jobs that fail until `is_up` is set. Returns the list of those that have succeeded."""
        done, stop = list[int](), threading.Event()

        def send(job) -> None:
            if is_up.is_set():
                done.append(job.offset)
            elif job.offset < 2:
                raise GiveUp("no such mailbox")
            else:
                raise ConnectionError("<b>partner</b> is down") if job.offset > 4 else LookupError(f"user {job.offset}")

        self.client.create_topic("invoices", 1)
        self.client.publish_many("invoices", [(None, {"to": f"<i>user{number}</i>"}) for number in range(40)])
        options = {"group": "senders", "pause": 3000, "max_pause": 3000, "stop": stop}
        worker = threading.Thread(target=self.client.run_jobs, args=(send, "invoices"), kwargs=options)
        worker.start()
        self.addCleanup(worker.join)
        self.addCleanup(stop.set)
        return done

    def confirm(self, button: str, preview: str) -> None:
        self.tab.wait_for(preview)
        self.tab.press(button)
        self.tab.press("Done")

    def test_a_flood_of_one_key(self) -> None:
        """If this fails, an operator cannot see whose jobs fill a queue, or cannot discard only those."""
        self.client.create_topic("imports", 1)
        self.client.publish("imports", None, "first")
        self.client.run_jobs(lambda _job: None, "imports", group="importers", timeout=3)
        self.client.publish_many("imports", [("<b>acme</b>" if number else "globex", "job") for number in range(41)])
        self.tab.go("#/groups/importers/jobs")
        keys = self.page.get_by_role("table", name="Jobs by key")
        keys.get_by_role("link", name="<b>acme</b>").click()
        self.page.get_by_role("navigation", name="Actions on this key").wait_for()
        self.tab.check_view("jobs-of-a-key")
        self.tab.press("Discard…")
        self.confirm("Discard", "40 jobs of importers would be discarded")
        self.assertEqual([job.key for job in self.client.list_jobs("importers").jobs], ["globex"])

    def test_an_outage(self) -> None:
        """If this fails, an operator cannot get from the overview to the error, pause the queue,
        and run the retries."""
        done = self.start_failing_worker(is_up := threading.Event())
        self.tab.wait_for("has 38 jobs waiting for a retry and 2 dead letters")
        self.tab.check_view("outage-overview")
        self.page.get_by_role("list", name="need attention").get_by_role("link", name="senders").click()
        self.tab.press("Pause…")
        self.tab.wait_for("senders would be paused until it is resumed")
        self.tab.press("Pause")
        self.tab.wait_for("The queue is paused until it is resumed")
        self.tab.check_view("outage-queue")
        self.page.get_by_role("link", name="ConnectionError: <b>partner</b> is down").click()
        rows = self.page.get_by_role("table", name="Jobs", exact=True).locator("tbody tr")
        self.tab.wait_for("<i>user")
        self.assertEqual(rows.count(), 30)
        self.tab.check_view("outage-jobs")
        self.tab.press("Next")
        eventually("the second page", lambda: rows.count() == 5)

        self.page.get_by_role("link", name="LookupError: user #").click()
        self.tab.press("invoices-0@3")
        self.dialog.get_by_text("<i>user3</i>").wait_for()
        self.tab.check_view("outage-job")
        self.tab.press("Discard…")
        self.tab.wait_for("never runs again")
        self.tab.check_view("outage-discard")
        self.confirm("Discard", "1 job of senders would be discarded")

        is_up.set()
        self.page.get_by_label("Error contains").fill("")
        self.tab.press("retrying 37")
        eventually("all retries", lambda: rows.count() == 30)
        self.tab.press("Run now…")
        self.confirm("Run now", "37 jobs of senders would be made due now")
        self.tab.press("dead 2")
        self.tab.press("invoices-0@1")
        self.dialog.get_by_text("Traceback").wait_for()
        self.tab.check_view("outage-letter")
        self.tab.press("Send back…")
        self.confirm("Send back", "1 record would be sent back")
        self.assertEqual(done, [])
        self.tab.press("Resume…")
        self.tab.press("Resume")
        eventually("the jobs", lambda: len(done) >= 38)
        self.assertEqual(sorted(done), [1, 2, *range(4, 40)])

    def test_queue(self) -> None:
        """If this fails, a queue with delayed jobs looks stuck, or its dead letters cannot be sent back."""
        broker().stuck_queue("mails").close()
        self.tab.go("#/groups/mails")
        self.tab.wait_for("the next is due in 60 min")
        self.tab.wait_for("holds 1 dead letter")
        self.assertEqual(self.page.locator(".fact dd:not(.more)").all_inner_texts(), ["0", "0", "1", "1"])
        self.assertEqual(self.page.locator("main .note.warn").count(), 0)
        self.tab.check_view("queue")
        self.tab.press("Send back…")
        self.tab.wait_for("1 record would be sent back to mails")
        self.tab.check_view("resend")
        self.tab.press("Send back")
        self.tab.wait_for("1 record went back to mails")
        self.tab.press("Done")
        self.page.locator(".fact", has_text="Ready").get_by_text("1", exact=True).wait_for()
        self.page.get_by_role("link", name="Configs").click()
        self.tab.press("share.delivery.count.limit")
        self.dialog.get_by_label("Value").fill("9")
        self.tab.wait_for("share.delivery.count.limit=9")
        self.tab.press("Change")
        self.page.get_by_role("row", name="share.delivery.count.limit 9 override").wait_for()

    def test_a_queue_without_workers(self) -> None:
        """If this fails, a queue whose jobs wait for a worker is labelled "Empty", and has no problem."""
        self.client.create_topic("texts", 1)
        self.client.publish("texts", None, "first")
        with self.client.consume("texts", group="texts", protocol="share", timeout=60) as jobs:
            next(jobs)
            jobs.commit()
        self.client.publish_many("texts", [(None, "waiting")] * 28)
        problem = "28 jobs are waiting, and no worker is running."
        self.tab.go("#/groups?q=texts")
        row = self.page.get_by_role("row", name=f"At most {problem}")
        self.assertRegex(row.inner_text(), r"queue \(share\)\s+no workers")
        self.page.set_viewport_size({"width": 390, "height": 844})
        row.locator(".narrow").get_by_text(problem).wait_for()
        row.get_by_role("link", name="texts").first.click()
        self.page.locator(".note.warn").get_by_text(problem, exact=True).wait_for()

    def test_the_error_of_a_dead_letter(self) -> None:
        """If this fails, the error is squeezed into a narrow column or missing on a phone,
        or a traceback loses its lines."""
        error = "RuntimeError: the payment provider has refused the charge, because the card has expired"
        traceback = f'Traceback (most recent call last):\n  File "billing.py", line 4, in charge\n{error}'
        headers = [("dead.topic", "charges"), ("dead.error", error), ("dead.traceback", traceback)]
        self.client.publish("charges-dead", "k1", "{}", headers=headers, partition=0)
        self.tab.go("#/topics/charges-dead?open=0%2F0")
        self.assertEqual(self.page.locator(".failure pre").inner_text(), traceback)
        self.tab.check_view("dead-letter")
        for width in (1366, 390):
            self.page.set_viewport_size({"width": width, "height": 800})
            self.assertGreater(self.page.locator("td.error").bounding_box()["width"], 0.4 * width)
            self.assertLess(self.page.locator(".headers tr").first.bounding_box()["height"], 40)

    def test_an_error_that_changes_the_direction_of_writing(self) -> None:
        """If this failed, a record that an error quotes could reverse the rest of that error."""
        headers = [("dead.topic", "files"), ("dead.error", "no file a\u202eb"), ("dead.traceback", "in a\u2067b")]
        self.client.publish("files-dead", "k1", "{}", headers=headers, partition=0)
        self.tab.go("#/topics/files-dead?open=0%2F0")
        self.assertEqual(self.page.locator(".failure pre").inner_text(), "in a?b")
        self.assertEqual(self.page.locator(".failure p").inner_text(), "no file a?b")

    def test_reset_one_partition(self) -> None:
        """If this fails, nobody can skip one bad record from the console, or doing so moves other partitions."""
        self.client.create_topic("orders", 2)
        for partition in (0, 1, 1):
            self.client.publish("orders", None, "order", partition=partition)
        self.client.reset_group("billing", "orders", "earliest")
        self.tab.go("#/groups/billing")
        self.tab.press("Set the offset of orders-1")
        self.tab.press("Skip one record")
        self.tab.wait_for("billing would skip 1 record of orders")
        self.tab.check_view("reset")
        self.tab.press("Reset")
        self.dialog.wait_for(state="detached")
        self.assertEqual([row["committed"] for row in broker().request("/api/groups/billing")["partitions"]], [0, 1])

    def test_controls_of_a_topic(self) -> None:
        """If this failed, a double click would publish twice, a refusal would lack its cause, an outdated preview
        would be confirmed, or partitions and schedules could be changed only with commands."""
        self.client.create_topic("rooms", 1, configs={"cleanup.policy": "compact"})
        self.addCleanup(self.client.delete_topic, "__schedules.rooms")
        self.tab.go("#/topics/rooms")
        self.tab.press("Publish")
        self.dialog.get_by_label("Value", exact=True).fill("booked")
        self.tab.press("Publish")
        self.tab.wait_for("NEB-1003")
        self.dialog.get_by_label("Key", exact=True).fill("r1")
        self.dialog.get_by_role("button", name="Publish", exact=True).dblclick()
        self.tab.wait_for("Searched all 1 record,")
        self.tab.press("Close")
        self.assertEqual(len(list(self.client.consume("rooms", until_end=True))), 1)
        self.tab.go("#/topics/rooms/partitions")
        self.tab.press("Add partitions…")
        self.dialog.get_by_label("Partitions in all").fill("3")
        self.tab.wait_for("rooms would have 3 partitions")
        self.client.add_partitions("rooms", 2)
        self.tab.press("Add partitions")
        self.tab.wait_for("Nothing was changed")
        self.tab.wait_for("rooms would have 3 partitions")
        self.tab.check_view("partitions-outdated")
        self.tab.press("Add partitions")
        eventually("the partitions", lambda: len(self.client.describe_topic("rooms").partitions) == 3)
        for name in "clean", "inspect":
            self.client.publish("rooms", "r1", name, at=timedelta(days=1), schedule_id=name)
        self.tab.go("#/schedules/rooms?q=insp")
        self.tab.wait_for("These are 1 of 2 schedules")
        self.tab.check_view("schedules-found")
        self.tab.press("Cancel inspect")
        self.tab.press("Cancel the schedule")
        self.tab.wait_for("No schedule matches")
        for number in range(1100):
            at = timedelta(days=2, minutes=number)
            self.client.publish_later("rooms", "r1", "air", at=at, schedule_id=f"air-{number}")
        self.client.flush()
        self.tab.go("#/schedules/rooms?q=air-1099")
        self.tab.wait_for("These are 1 of 1,101 schedules")
        self.tab.check_view("schedules-far")
        self.tab.press("Cancel air-1099")
        self.tab.press("Cancel the schedule")
        self.tab.wait_for("No schedule matches")

    def test_configs(self) -> None:
        """If this fails, retention is hard to find among the configs,
        or lowering it deletes records without a warning."""
        self.client.publish("logs", None, "line")
        self.tab.go("#/topics/logs/settings")
        self.assertEqual(self.page.locator("td .name").first.inner_text(), "retention.ms")
        self.tab.check_view("configs")
        self.page.get_by_label("Filter configs").fill("retention.ms")
        self.page.get_by_role("button", name="cleanup.policy").wait_for(state="detached")
        self.tab.press("retention.ms")
        self.dialog.get_by_label("Value").fill("1h")
        self.tab.wait_for("This deletes records older than 1 hour")
        self.assertEqual(self.dialog.locator("tbody td").all_inner_texts(), ["retention.ms", "no limit", "1 hour"])
        self.tab.check_view("retention")

    def test_transaction(self) -> None:
        """If this fails, a transaction that has blocked consumers for minutes looks healthy,
        or a phone cannot abort it."""
        self.client.create_topic("bills", 1)
        producer = broker().client(transactional_id="bills-1", transaction_timeout=900)
        six_minutes_later = """() => {
            const parse = JSON.parse;
            JSON.parse = (text) => parse(text, (key, value) => (key === "open_s" ? value + 360 : value));
        }"""
        self.page.evaluate(six_minutes_later)
        with self.assertRaises((ProducerFenced, TransactionAborted)), producer.transaction():
            producer.publish("bills", None, "bill")
            self.tab.go("#/groups?view=transactions")
            self.page.get_by_role("row", name="Blocking").locator(".sign.bad").wait_for()
            self.tab.check_view("transactions")
            self.page.set_viewport_size({"width": 390, "height": 844})
            self.tab.press("Abort bills-1")
            self.tab.press("Abort")
            self.tab.wait_for("No transaction is open")
        self.assertEqual(self.client.open_transactions(), [])

    def test_focus_and_phone(self) -> None:
        """If this fails, keyboard users start each page at its top,
        or the filters push the records off a phone's screen."""
        self.client.publish("news", None, "hello")
        self.tab.wait_for("Nodes")
        self.page.keyboard.press("Tab")
        self.assertEqual(self.page.evaluate("document.activeElement.textContent"), "Skip to content")
        self.tab.go("#/topics?q=news")
        self.page.get_by_role("link", name="news").press("Enter")
        self.tab.wait_for("hello")
        eventually("the focus", lambda: self.page.evaluate("document.activeElement.tagName") == "MAIN")
        self.page.set_viewport_size({"width": 390, "height": 844})
        self.assertLess(self.page.locator("table.records").bounding_box()["y"], 844 / 2)
        self.tab.press("Filters")
        self.page.get_by_label("Key contains").wait_for()
