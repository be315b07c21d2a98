"""The results of actions whose jobs or schedules have changed since the preview."""

from base64 import b64encode

from twisted.internet.defer import Deferred

from nebula.broker.admin.jobs import actions, discarding
from nebula.records.retries import RetryState
from nebula.records.schedules import Schedule
from tests.broker.admin.test_jobs import LATER_MS, JobCase, QueueCase
from tests.broker.http.nodes import ALICE, allow_only, append, finish

TIER = "quick"


class FailingJobCase(QueueCase):
    def fail_job(self, offset, error="HTTP 503"):
        """Store a job's retry, as its worker does. That replaces an earlier one."""
        state = RetryState("orders", 0, offset, 1000, 3, 3, 5000, LATER_MS, error)
        value, headers = Schedule(state.due_ms, b"k", b"%d" % offset, state.headers([])).stored()
        append(self.node, "__schedules.retry.g", value, key=value, headers=headers)

    def make_due(self, offset):
        self.act("job-retry", group="g", jobs=[f"orders-0@{offset}"])
        self.pass_time()


class JobResultTests(FailingJobCase):
    def preview(self, verb, **selection):
        """Preview an action, and return the function that confirms it."""
        body = {"group": "g", **selection}
        plan = self.act(f"job-{verb}", preview=True, **body)["plan"]
        return lambda: Deferred.fromCoroutine(self.console.act(f"job-{verb}", body | {"plan": plan}, self.me))

    def test_jobs_that_have_failed_again(self):
        """If this failed, a confirmation would miss jobs of its preview, or take one that it has not shown."""
        for verb in "retry", "discard":
            self.setUp()
            confirm = self.preview(verb, error="HTTP")
            self.fail_job(0, "another error")
            self.fail_job(9)
            result = finish(self.node, confirm())
            self.assertIsNone(result["shortfall"])
            self.pass_time()
            self.assertEqual(self.listed(state="retrying"), "retrying 2, retrying 9")

    def test_a_job_that_has_become_due(self):
        """If this failed, a job would escape its discard by becoming due, before or after the preview."""
        self.make_due(1)
        confirm = self.preview("discard", error="HTTP")
        self.make_due(0)
        self.assertEqual(finish(self.node, confirm())["text"], "2 jobs of g were discarded.")
        self.assertEqual(self.listed(), "retrying 2, dead 3, dead 4, dead 5, ready 6, ready 7")

    def test_running_jobs(self):
        """If this failed, a discard would miss a job that is about to fail, or would hide that one is left."""
        confirm = self.preview("discard", all=True)
        for offset in b"0", b"1":
            append(self.node, "__schedules.retry.g", None, key=offset)
        confirming = confirm()
        for _ in range(10):
            self.node.step_on(0.1)
        self.fail_job(0)
        result = finish(self.node, confirming)
        self.assertEqual(result["text"], f"2 jobs of g were discarded. {result['shortfall']}")
        self.assertIn("Of the 3 in the preview, 1 was not changed. They are running", result["shortfall"])

    def test_too_many_jobs_to_name(self):
        """If this failed, a large discard would take later failures, or would not say that it has missed jobs."""
        self.patch(actions, "MAX_NAMED_JOBS", 2)
        confirm = self.preview("discard", all=True)
        self.fail_job(0)
        self.assertIn("1 was not changed", finish(self.node, confirm())["shortfall"])
        self.assertEqual(self.listed(state="retrying"), "retrying 0")

    def test_the_plan_of_another_selection(self):
        """If this failed, a wrong plan would discard jobs that the selection does not name."""
        plan = self.act("job-discard", group="g", error="503", preview=True)["plan"]
        self.assertEqual(self.refused("job-discard", group="g", error="404", plan=plan).status, 400)
        for wrong in {"offsets": {"retries+x": 1}}, {"offsets": {"retries+": 1}}, {"affected": "1"}, {"caveat": 1}:
            self.assertEqual(self.refused("job-discard", group="g", error="503", plan=plan | wrong).status, 400)
        self.assertEqual(self.page()["counts"]["retrying"], 3)

    def test_jobs_that_the_preview_has_left_out(self):
        """If this failed, the result of a partial discard would look complete."""
        self.patch(discarding, "MAX_ARCHIVED_RANGES", 2)
        for key in [b"flood", b"other"] * 4:
            append(self.node, "orders", b"v", key=key)
        result = finish(self.node, self.preview("discard", key="flood")())
        self.assertEqual(result["text"], f"2 jobs of g were discarded. {result['shortfall']}")
        self.assertIn("Those from orders-0@12 on are left out", result["shortfall"])


class RefusalTests(QueueCase):
    def test_the_options_of_a_resend(self):
        """If this failed, a dialog would advise options that only the command and the client have."""
        self.act("group-reset", group="other", topic="orders", to="earliest")
        refused = self.refused("topic-resend", topic="orders-dead", group="other", preview=True)
        self.assertEqual(refused.code, "NEB-1420")
        self.assertNotRegex(refused.remedy, "--to|`to`")

    def test_a_skip_behind_an_open_transaction(self):
        """If this failed, a refused skip would not name its cause, or would ask the user to report it."""
        append(self.node, "orders", b"v", partition=1, producer=7)
        self.act("group-reset", group="c", topic="orders", to={"1": 0})
        for refused in (
            self.refused("group-reset", group="c", topic="orders", partition=1, to="next"),
            self.refused("job-discard", group="c", jobs=["orders-1@0"]),
        ):
            self.assertIn("The open transaction 7 blocks orders-1 from offset 0 on", f"{refused} {refused.remedy}")
            self.assertNotIn("report it", f"{refused} {refused.remedy}")


class ScheduleResultTests(JobCase):
    def setUp(self):
        super().setUp()
        for name in "__schedules.orders", "__transaction_state":
            self.node.create(name, **{"cleanup.policy": "compact"})
        self.node.step_on(1)

    def schedule(self, schedule_id, due_ms=LATER_MS, key=b"k"):
        value, headers = Schedule(due_ms, key, b"wake up", []).stored()
        append(self.node, "__schedules.orders", value, key=schedule_id, headers=headers)

    def pending(self, **query):
        return self.get("schedules", "orders", **query)["status"]["next"]

    def test_a_late_cancellation(self):
        """If this failed, a record that was delivered while the dialog was open would be reported as cancelled."""
        self.schedule(b"a", self.node.clock.wall_ms() + 1000)
        plan = self.act("schedule-cancel", topic="orders", id="a", preview=True)["plan"]
        self.pass_time()
        result = self.act("schedule-cancel", topic="orders", id="a", plan=plan)
        self.assertIn("it was already delivered", result["text"])
        self.assertEqual(result["shortfall"], "Nothing that the preview has shown was changed.")

    def test_a_binary_id(self):
        """If this failed, a schedule whose ID is not UTF-8 would be reported as cancelled, and be delivered."""
        self.schedule(b"\xff1")
        (row,) = self.pending()
        self.assertEqual(row["id_base64"], b64encode(b"\xff1").decode())
        self.assertIn("is not pending", self.act("schedule-cancel", topic="orders", id=row["id"])["text"])
        result = self.act("schedule-cancel", topic="orders", id={"base64": row["id_base64"]})
        self.assertEqual((result["text"], result["shortfall"]), (r"The schedule \xff1 was cancelled.", None))
        self.assertEqual(self.pending(), [])

    def test_keys(self):
        """If this failed, a schedule with a generated ID could be neither recognized nor found."""
        self.schedule(b"a1", key=b"ada")
        self.schedule(b"b2", key=b"bob")
        self.assertEqual([(row["id"], row["preview"]) for row in self.pending(q="bo")], [("b2", "wake up")])

    def test_a_user_who_may_not_list_schedules(self):
        """If this failed, a cancellation would reveal which IDs exist, or would claim to know."""
        self.schedule(b"a")
        self.me = ALICE
        allow_only(self.node, "write topic orders")
        for name in "a", "b":
            self.assertIn("if it is still pending", self.act("schedule-cancel", topic="orders", id=name)["text"])
