"""The sums of a group's jobs: their rows add up, they say what they leave out, and markers are not records."""

from nebula.broker.admin import failures
from nebula.broker.admin.jobs import listing, worker_waits
from nebula.broker.health.failures import tally
from nebula.broker.schedules import retry_labels
from nebula.records.committed_progress import KeyPosition, WorkerCommit, key_digest
from nebula.records.committed_retries import CommittedRetry
from tests.broker.admin.test_jobs import LATER_MS, JobCase
from tests.broker.admin.test_results import FailingJobCase
from tests.broker.http.nodes import ALICE, allow_only, append, end_transaction
from tests.broker.http.responses import unlike

TIER = "quick"


class ErrorTests(FailingJobCase):
    def errors(self, state):
        return [(row["filter"], row["jobs"], row["due"]) for row in self.page()["errors"] if row["state"] == state]

    def test_due_retries(self):
        """If this failed, the jobs of an error would seem to become fewer while no worker runs."""
        self.fail_job(9)
        self.make_due(0)
        self.assertEqual((self.errors("retrying")[0], self.page()["errors_incomplete"]), (("=HTTP 503", 2, 1), None))
        self.make_due(9)
        self.patch(listing, "MAX_COUNTED_JOBS", 1)
        self.assertIn("only 1 were read", self.page()["errors_incomplete"])

    def test_many_errors(self):
        """If this failed, rows would not add up, or one letter's error would stand for many others."""
        for module, name in (failures, "MAX_ERRORS"), (tally, "MAX_PATTERNS"), (retry_labels, "MAX_PATTERNS"):
            self.patch(module, name, 2 if module is failures else 7)
        for offset, name in enumerate("ghijklmnop", 10):
            self.fail_job(offset, error := f"Refused: {name}")
            facts = {"topic": "orders", "partition": 0, "offset": offset, "group": "g", "error": error}
            append(self.node, "orders-dead", b"v", headers=[(f"dead.{k}", str(v).encode()) for k, v in facts.items()])
        for state in "retrying", "dead":
            self.assertEqual(self.errors(state), [("=HTTP 404", 1, 0), ("=HTTP 503", 1, 0), ("", 11, 0)])
        group = self.get("groups", "g", current="1")["failures"]
        rows = [(row["error"], row["letters"]) for row in group["errors"]]
        self.assertEqual(rows, [("HTTP 404", 1), ("HTTP 503", 1), ("", 11)])
        self.assertEqual((group["errors_incomplete"], group["retry_errors_incomplete"]), (None, None))

    def test_hidden_errors(self):
        """If this failed, jobs whose errors a user may not read would seem to have none."""
        self.me = ALICE
        allow_only(self.node, "describe group g", "describe topic *")
        self.assertRegex(self.page()["errors_incomplete"], "3 retrying jobs are not listed.* 3 dead letters are not")


class WorkerTests(JobCase):
    def group_after(self, commit):
        offset, metadata = commit.encode()
        row = {"partition_index": 0, "committed_offset": offset, "committed_metadata": metadata}
        topics = [{"name": "orders", "partitions": [row | {"committed_leader_epoch": -1}]}]
        group = {"group_id": "g", "generation_id_or_member_epoch": -1, "member_id": ""}
        self.call("OffsetCommit", 6, {**group, "topics": topics})
        return self.get("groups", "g", current="1")

    def test_markers_are_not_finished_records(self):
        """If this failed, the markers of transactions would be counted as records that a worker has finished."""
        for producer in range(1, 5):
            append(self.node, "orders", b"v", producer=producer)
            end_transaction(self.node, "orders", producer, True)
        commit = WorkerCommit([8, 12], 16, {}, [CommittedRetry(8, 3, 0, LATER_MS)])
        for limit, finished, is_exact in (1000, 2, True), (7, 6, False):
            self.patch(worker_waits, "MAX_COUNTED_JOBS", limit)
            group = self.group_after(commit)
            self.assertEqual(group["partitions"][0]["finished"], finished)
            self.assertEqual(group["waiting"]["finished_is_exact"], is_exact)

    def test_keys_that_wait(self):
        """If this failed, a group's page would not say that keys wait, or in how many partitions it has not looked."""
        commit = WorkerCommit([], 8, {key_digest(b"k"): KeyPosition(1, 3)}, [CommittedRetry(1, 3, 0, LATER_MS)])
        group = self.group_after(commit)
        self.assertEqual(unlike("groups/NAME", group), [])
        self.assertEqual(group["waiting"]["sentences"], ["In orders-0, 1 key with 3 records waits."])
        self.patch(worker_waits, "MAX_PARTITIONS", 0)
        self.assertEqual(self.group_after(commit)["waiting"]["undescribed"], 1)
