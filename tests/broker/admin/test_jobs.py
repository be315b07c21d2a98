"""Lists of jobs and the actions on them, in the console and over the clients' port, with their permissions."""

import json
from unittest.mock import Mock

from twisted.internet.defer import Deferred, maybeDeferred

from nebula import wire
from nebula.broker.admin.calls import (
    count_job_keys,
    count_jobs,
    describe_queue_limits,
    discard_jobs,
    read_jobs,
)
from nebula.broker.admin.jobs import listing
from nebula.broker.admin.jobs.discarding import JobDiscarder
from nebula.broker.admin.jobs.reading import JobReader
from nebula.broker.admin.partition_search import PartitionSearcher
from nebula.broker.admin.queues import QueueCounter
from nebula.broker.admin.tables import BadRequest
from nebula.broker.schedules import steering
from nebula.cluster.groups import GroupError
from nebula.records.committed_progress import metadata_of
from nebula.records.committed_retries import CommittedRetry, encode_retries
from nebula.records.retries import RetryOwner, RetryState
from nebula.records.schedules import Schedule
from nebula.wire import errors
from tests.broker.admin.test_console import ConsoleCase
from tests.broker.http.nodes import ALICE, ROOT, SECURED, allow_all_but, allow_only, append, end_transaction, finish
from tests.broker.http.responses import unlike
from tests.support.simulator.threads import JobsAtOnce

TIER = "quick"

LATER_MS = 4_000_000_000_000


class JobCase(ConsoleCase):
    settings = {**SECURED, "console": "write"}
    me = ROOT

    def setUp(self):
        super().setUp()
        node, broker = self.node, self.node.broker
        self.patch(node.clock, "wall_ms", lambda: LATER_MS // 2 + int(1000 * node.clock.seconds()))
        counter = QueueCounter(broker.shares, node.replicas, node.clock)
        searcher = PartitionSearcher(node.replicas, JobsAtOnce(), hide=False)
        reader = JobReader(node.replicas, counter, self.schedules, searcher, node.clock, broker.turns)
        read_jobs.serve(node.peer_calls, reader.read)
        count_job_keys.serve(node.peer_calls, reader.count_keys)
        discard_jobs.serve(node.peer_calls, JobDiscarder(reader, counter, broker.shares, node.clock, broker.turns).step)
        count_jobs.serve(node.peer_calls, counter.count)
        describe_queue_limits.serve(node.peer_calls, broker.shares.reached_limits)
        broker.operations.add(self.console.operations())
        self.addCleanup(self.schedules.stopping)
        self.audited = []
        self.patch(broker.authorizer.audit, "changed", lambda _who, *line: self.audited.append(line))
        append(node, "orders", *(b"%d" % offset for offset in range(8)))

    def call(self, api, version, body):
        request = wire.Request(wire.NUMBERS[api], version, 1, "test", body)
        return finish(self.node, maybeDeferred(self.node.calls.dispatch, request, self.me))

    def pass_time(self):
        for _ in range(20):
            self.node.step_on(0.1)

    def page(self, **query):
        parameters = {name: [value] for name, value in {"current": "1", **query}.items()}
        return finish(self.node, self.console.answer(["jobs", "g"], parameters, self.me))

    def listed(self, **query):
        """The state and the offset of each job, from pages of two."""
        rows, page = [], {"next": ""}
        while page["next"] is not None:
            rows += (page := self.page(rows="2", cursor=page["next"], **query))["rows"]
            self.assertIsNone(page["incomplete"])
        return ", ".join(f"{row['state']} {row['id'].removeprefix('orders-0@')}" for row in rows)


class QueueCase(JobCase):
    """Jobs 0 to 2 have the key "k" and wait for retries, 3 to 5 are dead, and 6 and 7 are ready."""

    def setUp(self):
        super().setUp()
        node = self.node
        node.create("retry.g", **RetryOwner("g", ("orders",)).configs())
        for name in "__schedules.retry.g", "__transaction_state", "__share_group_state":
            node.create(name, **{"cleanup.policy": "compact"})
        node.create("orders-dead")
        node.step_on(1)
        starts = {"orders": 6, "retry.g": 0}.items()
        topics = [
            {"topic_name": name, "partitions": [{"partition_index": 0, "start_offset": at}]} for name, at in starts
        ]
        topics[0]["partitions"] += [{"partition_index": index, "start_offset": 0} for index in (1, 2)]
        self.call("AlterShareGroupOffsets", 0, {"group_id": "g", "topics": topics})
        for offset, error in enumerate(("HTTP 503", "HTTP 404", "timeout")):
            state = RetryState("orders", 0, offset, 1000, 2, 2, 5000, LATER_MS - offset, error)
            value, headers = Schedule(state.due_ms, b"k", b"%d" % offset, state.headers([("own", b"1")])).stored()
            append(node, "__schedules.retry.g", value, key=value, headers=headers)
            for group in "g", "other":
                facts = {"topic": "orders", "partition": 0, "offset": offset + 3, "group": group, "error": error}
                headers = [(f"dead.{name}", str(fact).encode()) for name, fact in facts.items()]
                append(node, "orders-dead", b"%d" % (offset + 3), headers=headers)
        self.audited.clear()

    def audited_actions(self):
        return [line for line in self.audited if line[0].endswith("Jobs")]

    def order(self, text, resource="g", verb="discard"):
        config = {"name": f"nebula.do/jobs/{verb}/g", "config_operation": 0, "value": text}
        resources = [{"resource_type": 32, "resource_name": resource, "configs": [config]}]
        return self.call("IncrementalAlterConfigs", 1, {"resources": resources, "validate_only": False})["responses"][0]


class QueueTests(QueueCase):
    def test_pages(self):
        """If this failed, a job would be missing between two pages, or a filter would show other jobs."""
        self.patch(steering, "SEARCHED_RETRIES", 1)
        self.assertEqual(self.listed(), "retrying 2, retrying 1, retrying 0, dead 3, dead 4, dead 5, ready 6, ready 7")
        self.assertEqual(self.listed(error="503"), "retrying 0, dead 3")
        self.assertEqual(self.listed(error="HTTP #", state="retrying"), "retrying 1, retrying 0")
        page = self.page()
        self.assertEqual(unlike("jobs/NAME", page), [])
        self.assertEqual(page["counts"], {"running": 0, "retrying": 3, "dead": 3, "ready": 2})
        self.assertEqual(
            sorted((row["filter"], row["jobs"]) for row in page["errors"]),
            sorted([("=HTTP 404", 1), ("=HTTP 503", 1), ("=timeout", 1)] * 2),
        )

    def test_the_pages_of_a_queue(self):
        """If this failed, a queue's retries would be listed as a user's schedules, or fair keys would not be shown."""
        self.assertEqual(self.get("schedules")["rows"], [])
        self.assertFalse(self.get("groups", "g")["restrictions"]["fair"])
        self.act("group-configure", group="g", configs={"nebula.fair.keys": "true"})
        self.assertTrue(self.get("groups", "g")["restrictions"]["fair"])

    def test_one_job(self):
        """If this failed, a job would be shown with another's record, or with the headers of its retry."""
        for offset in 7, 4, 1:
            (row,) = self.page(job=f"orders-0@{offset}")["rows"]
            self.assertEqual((row["record"]["offset"], row["record"]["value"]["text"]), (offset, str(offset)))
        self.assertEqual((row["attempts"], row["error"], row["next_attempt_ms"]), (2, "HTTP 404", LATER_MS - 1))
        self.assertEqual([header["name"] for header in row["record"]["headers"]], ["own"])
        self.assertEqual(self.listed(job="orders-1@1"), "")

    def test_a_missing_leader(self):
        """If this failed, retries that cannot be read would look finished."""
        self.schedules.stopping()
        page = self.page()
        self.assertIsNone(page["counts"]["retrying"])
        self.assertIn("The retrying jobs in __schedules.retry.g-0 are missing", page["incomplete"])

    def test_a_slow_or_loading_coordinator(self):
        """If this failed, a list during a failover would end in a traceback, or deny that the group exists."""
        self.patch(self.node.groups.retries, "scheduled", lambda _group: Deferred())
        self.assertEqual(self.assertRaises(BadRequest, self.page).status, 503)
        self.patch(self.node.groups, "shards", list)
        self.patch(self.node.groups, "shard_of", Mock(side_effect=GroupError(errors.COORDINATOR_LOAD_IN_PROGRESS)))
        self.assertEqual(self.assertRaises(BadRequest, self.page).status, 503)

    def test_contents_need_read(self):
        """If this failed, a list or a filter would reveal records to a user who may not read them."""
        self.me = ALICE
        allow_only(self.node, "describe group g", "describe topic orders", "describe topic orders-dead")
        pages = [self.page(), *(self.page(job=f"orders-0@{offset}") for offset in (1, 4, 7))]
        rows = [row for page in pages for row in page["rows"]]
        self.assertEqual(
            [(row["key"], row["error"], row["preview"], row["record"]) for row in rows], [(None,) * 4] * 11
        )
        self.assertTrue(all(row["hidden"] for row in rows))
        self.assertEqual(pages[0]["errors"], [])
        self.assertEqual(self.assertRaises(BadRequest, self.page, error="404").status, 403)
        allow_all_but(self.node, "describe group g")
        self.assertEqual(self.assertRaises(BadRequest, self.page).status, 403)

    def test_actions(self):
        """If this failed, a preview would change jobs, or an action would change other jobs or leave no audit line."""
        before = self.listed()
        for verb in "retry", "discard", "resend":
            self.assertRegex(self.act(f"job-{verb}", group="g", all=True, preview=True)["text"], "^3 .* would be")
        self.assertEqual((self.listed(), self.audited), (before, []))
        self.act("job-discard", group="g", error="404")
        self.act("job-retry", group="g", jobs=["orders-0@2"])
        self.pass_time()
        for selection in [{"jobs": ["orders-0@4"]}, {"error": "timeout"}] * 2:
            self.act("job-resend", group="g", **selection)
        self.assertEqual(self.listed(), "retrying 0, dead 3, ready 6, ready 7, ready 2, ready 4, ready 5")
        self.assertEqual(self.page()["counts"], {"running": 0, "retrying": 1, "dead": 1, "ready": 5})
        self.assertEqual(
            self.audited_actions()[:2], [("DiscardJobs", ["g", "by error"]), ("RetryJobs", ["g", "orders-0@2"])]
        )

    def test_a_confirmation_leaves_later_failures_alone(self):
        """If this failed, confirming the discard of 3 jobs would also delete those that have failed meanwhile."""
        plan = self.act("job-discard", group="g", all=True, preview=True)["plan"]
        state = RetryState("orders", 0, 9, 1000, 2, 2, 5000, LATER_MS, "HTTP 503")
        value, headers = Schedule(state.due_ms, b"k", b"9", state.headers([])).stored()
        append(self.node, "__schedules.retry.g", value, key=value, headers=headers)
        self.assertEqual(self.act("job-discard", group="g", all=True, plan=plan)["text"], "3 jobs of g were discarded.")
        self.assertEqual(self.listed(state="retrying"), "retrying 9")

    def test_only_records_count_as_ready_jobs(self):
        """If this failed, markers and aborted records would be counted as jobs, or an estimate would look exact."""
        for producer, is_committed in (1, False), (2, True):
            append(self.node, "orders", b"v", producer=producer)
            end_transaction(self.node, "orders", producer, is_committed)
        page = self.page(rows="0", state="dead")
        self.assertEqual((page["counts"]["ready"], page["ready_is_exact"]), (3, True))
        self.assertEqual(self.get("groups", "g", current="1")["queue"]["ready"], 3)
        self.assertIn("has at most ", self.get("queues")["rows"][0]["text"])
        self.patch(listing, "MAX_COUNTED_JOBS", 2)
        self.assertEqual(((page := self.page())["counts"]["ready"], page["ready_is_exact"]), (6, False))

    def test_a_pause_keeps_retries_waiting(self):
        """If this failed, the retries of a paused queue would become ready, and could no longer be discarded."""
        self.act("group-pause", group="g")
        self.act("job-retry", group="g", all=True)
        self.pass_time()
        self.assertTrue(self.get("groups")["rows"][0]["paused"])
        self.assertIn("is paused. It has", self.get("queues")["rows"][0]["text"])
        self.assertEqual(self.act("job-discard", group="g", error="HTTP")["text"], "2 jobs of g were discarded.")
        self.act("group-resume", group="g")
        self.pass_time()
        self.assertEqual(self.listed(), "dead 3, dead 4, dead 5, ready 6, ready 7, ready 2")

    def test_actions_need_permissions(self):
        """If this failed, a user could delete the jobs of another's group."""
        self.me, body = ALICE, json.dumps({"group": "g", "all": True, "step": [0, 0, 3]})
        for permission in "alter_configs group g", "read topic orders":
            allow_only(self.node, "all group *", "read topic orders", denied=[permission])
            self.assertEqual(self.refused("job-discard", group="g", all=True).status, 403)
            self.assertEqual(self.order(body, "own")["error_code"], errors.GROUP_AUTHORIZATION_FAILED)
        allow_only(self.node, "describe group g", "alter_configs group g", "read topic orders")
        self.assertEqual(self.order(body)["error_message"], "[3, 3, 3]")
        self.assertIn(("DiscardJobs", ["g", "all"]), self.audited)

    def test_bad_values(self):
        """If this failed, an empty or malformed selection would stand for all jobs."""
        lists = [{"jobs": jobs} for jobs in ([], "orders-0@1", ["1"], [1])]
        for selection in {}, {"error": ""}, {"error": 1}, {"all": "no"}, {"all": True, "error": "x"}, *lists:
            self.assertEqual(self.refused("job-discard", group="g", **selection).status, 400)
        for text in "", "1", "{}", '{"group": "g", "all": true, "step": [1]}':
            self.assertEqual(self.order(text)["error_code"], errors.INVALID_REQUEST)
        for name in "state", "cursor", "rows", "job":
            self.assertRaises(BadRequest, self.page, **{name: "x"})
        self.assertEqual(self.refused("job-retry", group="nobody", all=True).status, 404)
        self.assertEqual(self.page()["counts"]["retrying"], 3)


class ConsumerGroupTests(JobCase):
    def test_a_skip(self):
        """If this failed, a skip would repeat finished jobs, drop other retries, or skip records that come later."""
        retries = [CommittedRetry(offset, 3, 0, LATER_MS) for offset in (1, 3)]
        metadata = metadata_of([1, 3, 4], 6) + encode_retries(1, retries, 1000)
        row = {
            "partition_index": 0,
            "committed_offset": 1,
            "committed_leader_epoch": -1,
            "committed_metadata": metadata,
        }
        group = {"group_id": "g", "generation_id_or_member_epoch": -1, "member_id": ""}
        self.call("OffsetCommit", 6, {**group, "topics": [{"name": "orders", "partitions": [row]}]})
        self.assertEqual(self.listed(), "retrying 1, retrying 3, ready 4, ready 6, ready 7")
        self.assertEqual(self.refused("job-retry", group="g", jobs=["orders-0@1"]).status, 409)
        self.assertEqual(self.refused("job-discard", group="g", all=True).status, 409)
        jobs = [f"orders-0@{offset}" for offset in (0, 2, 3, 7, 8)]
        for is_preview in True, False:
            self.assertIn("2 jobs", self.act("job-discard", group="g", jobs=jobs, preview=is_preview)["text"])
        append(self.node, "orders", b"8")
        self.assertEqual(self.listed(), "retrying 1, ready 4, ready 6, ready 8")

    def test_a_skip_that_other_consumers_would_ignore(self):
        """If this failed, a discarded record would still reach a consumer that reads only the committed offset."""
        self.act("group-reset", group="g", topic="orders", to={"1": 0})
        self.assertEqual(self.refused("job-discard", group="g", jobs=["orders-0@1"], preview=True).status, 409)
        self.assertIn("1 job", self.act("job-discard", group="g", jobs=["orders-0@0"])["text"])
        self.assertEqual(self.listed().partition(",")[0], "ready 1")
