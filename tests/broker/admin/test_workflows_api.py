"""Queues, dead letters, transactions and exact records through the console's API, on three real nodes."""

import copy
import json
import shlex
import time
import urllib.error
import urllib.request
from base64 import b64encode
from functools import partial
from itertools import islice
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.monitoring.group_reports import GroupReports
from nebula.cli.main import root
from nebula.cli.running import run
from nebula.client.core.administration import open_transactions
from nebula.errors.client import ProducerFenced, TransactionAborted
from nebula.model import TopicPartition
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.broker.http.responses import unlike

TIER = "full"


class ConsoleBroker(Broker):
    """A test broker whose console may write."""

    credentials = ""

    def __init__(self, nodes: int, **settings: Any) -> None:
        super().__init__(nodes, console="write", **settings)

    def request(self, path: str, body: object = None) -> Any:
        headers = {"content-type": "application/json", "x-nebula-console": "1"}
        if self.credentials:
            headers["authorization"] = f"Basic {b64encode(self.credentials.encode()).decode()}"
        data = None if body is None else json.dumps(body).encode()
        try:
            with urllib.request.urlopen(urllib.request.Request(self.registry_url + path, data, headers)) as response:
                return json.loads(response.readline())
        except urllib.error.HTTPError as refused:
            with refused:
                return json.load(refused)

    def act(self, name: str, /, **body: Any) -> Any:
        return self.request(f"/api/actions/{name}", body)

    def stuck_queue(self, name: str) -> Any:
        """A queue with three jobs: one done, one rejected and one delayed. Returns the worker."""
        client = self.client()
        client.create_topic(name, 1)
        client.create_topic(f"dlq.{name}", 1, configs={"errors.deadletterqueue.group.enable": "true"})
        client.alter_group_configs(name, {"errors.deadletterqueue.topic.name": f"dlq.{name}"})
        client.publish_many(name, [(None, job) for job in ("done", "rejected", "delayed")])
        jobs = client.consume(name, group=name, protocol="share", timeout=60)
        for job in jobs:
            if job.text() == "rejected":
                jobs.reject(job)
            elif job.text() == "delayed":
                jobs.release(job, delay=3600)
                return jobs
        raise AssertionError("the jobs did not arrive")


class WorkflowTests(SynchronousTestCase):
    """The node that serves the console is not the leader or coordinator of everything."""

    def setUp(self) -> None:
        self.broker = self.enterContext(ConsoleBroker(3))
        self.client = self.broker.client()

    def records(self, topic: str) -> list[tuple[Any, ...]]:
        return [
            (record.key, record.value, tuple(record.headers)) for record in self.client.consume(topic, until_end=True)
        ]

    def test_queue(self) -> None:
        """If this fails, delayed jobs look like lag, a dead letter cannot be sent back or goes twice,
        or a queue cannot be reset."""
        self.broker.stuck_queue("mails").close()
        self.client.publish("mails", None, "ready")

        def counted() -> Any:
            group = self.broker.request("/api/groups/mails")
            return group if (group.get("queue") or {}).get("partitions") and not group["members"] else None

        group = eventually("the job counts", counted)
        self.assertEqual(unlike("groups/NAME", group), [])
        self.assertEqual([group["queue"][name] for name in ("ready", "running", "delayed", "given_up")], [1, 0, 1, 1])
        self.assertApproximates(group["queue"]["next_due_s"], 3600, 120)
        eventually("the dead letter", lambda: self.records("dlq.mails"))
        preview = self.broker.act("topic-resend", topic="dlq.mails", preview=True)
        self.assertEqual((preview["text"], len(self.records("mails"))), ("1 record would be sent back to mails.", 4))
        self.assertEqual(self.broker.act("topic-resend", topic="dlq.mails")["text"], "1 record went back to mails.")
        self.assertIn("no dead letters", self.broker.act("topic-resend", topic="dlq.mails")["text"])
        self.assertEqual(self.client.resend_dead_letters("dlq.mails").topics, {})
        self.assertEqual(self.records("mails")[4:], [(None, b"rejected", ())])
        changed = self.broker.act("group-configure", group="mails", configs={"share.delivery.count.limit": 9})
        self.assertEqual(
            changed["changes"], [{"what": "share.delivery.count.limit", "from": "5", "to": "9", "means": ["", ""]}]
        )
        self.assertIn("error", self.broker.act("group-configure", group="mails", configs={"share.limit": 9}))
        self.assertTrue(self.broker.act("group-reset", group="mails", topic="mails", to="earliest").get("done"))
        eventually("the reset", lambda: self.broker.request("/api/groups/mails")["queue"]["ready"] == 5)

    def test_records(self) -> None:
        """If this fails, bytes change on their way through an action or its command."""
        self.client.create_topic("bytes", 3)
        self.client.create_topic("bytes-dead", 3)
        headers = [{"name": "a=b", "value": {"base64": "/wA="}}, {"name": "none", "value": None}]
        result = self.broker.act("publish", topic="bytes", key={"base64": "AP8="}, value="two\nlines", headers=headers)
        self.assertEqual(run(root, [*shlex.split(result["command"])[1:], "-b", self.broker.bootstrap]), 0)
        record = (b"\x00\xff", b"two\nlines", (("a=b", b"\xff\x00"), ("none", None)))
        self.assertEqual(self.records("bytes"), [record] * 2)
        self.assertIn("error", self.broker.act("publish", topic="bytes", value={"base64": "?"}))
        for partition, origin in enumerate(("bytes", "bytes")):
            letter = [*record[2], ("dead.topic", origin), ("dead.partition", "2")]
            self.client.publish("bytes-dead", *record[:2], headers=letter, partition=partition)
        self.assertEqual(self.broker.act("topic-resend", topic="bytes-dead")["text"], "2 records went back to bytes.")
        self.assertEqual(self.records("bytes"), [record] * 4)

    def test_transactions(self) -> None:
        """If this fails, an open or a hanging transaction cannot be aborted,
        or a young one is ended behind its coordinator's back."""
        self.client.create_topic("bills", 1)
        producer = self.broker.client(transactional_id="bills-1")
        with self.assertRaises((ProducerFenced, TransactionAborted)), producer.transaction():
            producer.publish("bills", None, "aborted")
            eventually(
                "the preview",
                lambda: "text" in self.broker.act("transaction-abort", transaction="bills-1", preview=True),
            )
            self.assertEqual(len(self.client.open_transactions()), 1)
            self.assertTrue(self.broker.act("transaction-abort", transaction="bills-1").get("done"))
        ids: dict[str, Any] = {"producer_id": 77, "producer_epoch": 0, "base_sequence": 0, "attributes": 0x10}
        batch = build_batch([(None, b"hanging", [], int(time.time() * 1000))], **ids)
        replicas = [node.replicas.by_name[TopicPartition("bills", 0)] for node in self.broker.cluster.nodes.values()]
        self.broker._call(
            lambda: next(replica for replica in replicas if replica.leads).append(batch, read_header(batch))
        )
        self.client.publish("bills", None, "visible")
        eventually(
            "the list", lambda: [row["producer"] for row in self.broker.request("/api/transactions")["rows"]] == [77]
        )
        self.assertIn("error", self.broker.act("transaction-abort", transaction="77"))
        self.patch(open_transactions, "QUIET_MS", 0)
        eventually("the abort", lambda: self.broker.act("transaction-abort", transaction="77").get("done"))
        self.assertEqual(self.records("bills"), [(None, b"visible", ())])


class OneNodeTests(SynchronousTestCase):
    """Requests that the console must refuse, and its previews."""

    def setUp(self) -> None:
        self.broker = self.enterContext(ConsoleBroker(1))
        self.client = self.broker.client()
        self.client.create_topic("jobs", 1)

    def test_a_node_that_has_not_caught_up(self) -> None:
        """If this failed, a node that restarts without its peers would report that there are no topics,
        groups or transactions."""
        node = self.broker.cluster.node
        view = copy.copy(node.broker.cluster)
        view.caught_up = False
        self.patch(node.console, "_cluster", view)
        paths = "topics", "topics/jobs", "groups", "transactions", "schedules", "mirrors", "records?topic=jobs"
        responses = [self.broker.request(f"/api/{path}") for path in paths]
        responses.append(self.broker.act("transaction-abort", transaction="x"))
        for response in responses:
            self.assertIn("has not caught up", json.dumps(response.get("error")))
        self.assertIn("verdict", self.broker.request("/api/cluster"))

    def test_an_unknown_parameter(self) -> None:
        """If this failed, an action with a misspelt `preview` would be executed,
        and a reset of one partition would reset all."""
        refused = self.broker.act("topic-delete", topic="jobs", preveiw=True)
        self.assertEqual(refused["error"]["todo"], "Did you mean 'preview'?")
        self.assertIn("error", self.broker.act("group-reset", group="g", topic="jobs", to="latest", partitions=[0]))
        self.assertTrue(self.broker.act("topic-delete", topic="jobs", comment="unused")["done"])

    def test_a_reset_counts_from_the_current_offsets_of_a_queue(self) -> None:
        """If this failed, the preview of a reset that skips jobs could say that the queue reads 0 records again."""
        self.patch(GroupReports, "tick", lambda _self: None)  # the periodic measurement never arrives
        self.client.publish_many("jobs", [(None, "job")] * 3)
        with self.client.consume("jobs", group="q", protocol="share", commit_on_close=True) as jobs:
            eventually("a job", lambda: jobs.poll(timeout=1))
        reset = partial(self.broker.act, "group-reset", group="q", topic="jobs")
        eventually("the reset", lambda: reset(to={"0": 1}).get("done"))
        eventually(
            "the count", lambda: reset(to="latest", preview=True).get("text") == "q would skip 2 records of jobs."
        )

    def test_a_forward_reset_of_a_queue_keeps_finished_jobs(self) -> None:
        """If this failed, skipping a job in the console or the client would run the later, finished ones again."""
        self.client.publish_many("jobs", [(None, "job")] * 6, partition=0)
        with self.client.consume("jobs", group="q", protocol="share") as jobs:
            for job in islice(jobs, 6):
                if job.offset % 2 == 0:
                    jobs.release(job, delay=600)
            jobs.commit()
        result = self.broker.act("group-reset", group="q", topic="jobs", to={"0": 1})
        self.assertEqual(result["text"], "q skips 1 record of jobs. It keeps 3 later records that it has finished.")
        reset = self.client.reset_group("q", "jobs", 3, [0])
        self.assertEqual((reset, reset.skipped, reset.repeated, reset.kept), ({("jobs", 0): 4}, 1, 0, 2))
        self.assertEqual(self.client.reset_group("q", "jobs", 4, [0], dry_run=True).repeated, 1)

    def test_the_default_of_an_unknown_config(self) -> None:
        """If this failed, the console would report a misspelt config as reset,
        while the intended one keeps its value."""
        for kind, key in (("topic", "retention.ms"), ("group", "share.isolation.level")):
            self.assertTrue(self.broker.act(f"{kind}-configure", **{kind: "jobs"}, configs={key: None})["done"])
            refused = self.broker.act(f"{kind}-configure", **{kind: "jobs"}, configs={key[:-1]: None})
            self.assertEqual(refused["error"]["todo"], f"Did you mean {key!r}?")
