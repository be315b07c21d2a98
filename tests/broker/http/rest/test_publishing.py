"""POST /topics/TOPIC/records and /topics/TOPIC/schedules: storage, acknowledgements and refusals."""

import base64
import json
from types import SimpleNamespace

from twisted.internet.defer import Deferred, maybeDeferred, succeed

from nebula import wire
from nebula.broker.admin.calls import forward_kafka_request
from nebula.broker.control.change_refusals import TooManyPartitions
from nebula.broker.http.rest import posted
from nebula.broker.http.rest.cores import IDLE_S, RETRY_TIMEOUT_S
from nebula.broker.replicas.commit_budget import MIN_BYTES, BudgetAccount
from nebula.broker.schedules.service import MAX_LISTED
from nebula.cluster.commands import AddPartitions, CreateTopic, DeleteTopic
from nebula.model import NebulaError
from nebula.records.partitioner import partition_of
from nebula.records.record import build_batch
from nebula.records.recurrence_rules import RecurrenceRule
from nebula.records.schedules import AT, MAX_ID_BYTES, Schedule, schedule_topic, timing_of
from nebula.wire import errors
from tests.broker.http.nodes import SECURED, allow_all_but, allow_only, finish, stored, stored_values
from tests.broker.http.rest.case import RestCase, lines

TIER = "quick"
POST = "POST /topics/orders/records"
SCHEDULED = "/topics/orders/schedules"


class PublishingCase(RestCase):
    def refuse(self, code, partition=0):
        """Respond to the batches for one partition with an error."""

        async def respond(body, execute):
            (data,) = body["topic_data"]
            parts = data["partition_data"]
            data["partition_data"] = [part for part in parts if part["index"] != partition]
            response = await maybeDeferred(execute)
            if len(data["partition_data"]) < len(parts):
                row = {"index": partition, "error_code": code, "base_offset": -1, "record_errors": []}
                response["responses"][0]["partition_responses"].append(row)
            return response

        self.kafka.handlers["Produce"] = lambda *request: Deferred.fromCoroutine(respond(*request))

    def forward_by(self, forward):
        """Make the leader another node than the one that serves HTTP. `forward` gets the node and the call."""
        self.patch(self.relay, "_calls", SimpleNamespace(ask=forward))
        self.patch(
            self.relay,
            "_cluster",
            SimpleNamespace(me=SimpleNamespace(node="n2"), topic=self.node.cluster.topic, my_id=2),
        )


class PublishingTests(PublishingCase):
    def test_the_response_has_each_records_offset(self):
        """If this failed, a record would be acknowledged without a quorum, or with the offset of another."""
        self.assertEqual(self.json(f"{POST}?partition=1&key=k&header=h=1", b"a"), {"partition": 1, "offset": 0})
        body = lines(
            *(
                {"value": value, "partition": partition, "timestamp": 0}
                for value, partition in (("b", 1), ("c", 0), ("d", 1))
            )
        )
        rows = self.json(f"{POST}?lines", body)["records"]
        self.assertEqual([(row["partition"], row["offset"]) for row in rows], [(1, 1), (0, 0), (1, 2)])
        self.assertEqual(
            [
                (record.key, record.value, list(record.headers), record.timestamp)
                for record in stored(self.node, "orders", 1)
            ],
            [(b"k", b"a", [("h", b"1")], 1000), (None, b"b", [], 0), (None, b"d", [], 0)],
        )
        self.assertEqual(self.json(f"{POST}?partition=1", b"e")["offset"], 3)
        self.assertEqual({body["acks"] for body in self.kafka.bodies("Produce")}, {-1})
        self.assertEqual(self.kafka.callers(), {("User:root", "/127.0.0.7", "http")})
        self.assertEqual(len(set(self.kafka.producer_ids)), 1)

    def test_the_choice_of_a_partition(self):
        """If this failed, a key would have another partition than with Kafka's clients, or keyless records only one."""
        result_rows = self.json(f"{POST}?lines", lines(*({"key": key, "value": 1} for key in "abcdef")))["records"]
        self.assertEqual([row["partition"] for row in result_rows], [partition_of(key.encode(), 2) for key in "abcdef"])
        requests = [self.json(f"{POST}?lines", lines({"value": 1}, {"value": 2}))["records"] for _ in range(2)]
        self.assertCountEqual([[row["partition"] for row in rows] for rows in requests], [[0, 0], [1, 1]])

    def test_a_lost_response_creates_no_duplicate(self):
        """If this failed, a failover would store a record twice, or delay a request for another partition."""
        self.reply(f"{POST}?partition=0", b"a")

        def lose_response(_body, execute):
            self.kafka.handlers.clear()
            execute()
            return Deferred()

        self.kafka.handlers["Produce"] = lose_response
        waiting = self.send(f"{POST}?partition=0", b"b")
        self.reply(f"{POST}?partition=1", b"c")
        self.assertNoResult(waiting)
        self.assertEqual(json.loads(finish(self.node, waiting).body)["offset"], 1)
        self.assertEqual(stored_values(self.node, "orders"), [b"a", b"b"])
        self.assertEqual(len(set(self.kafka.producer_ids)), 2)

    def test_permanent_errors_are_not_retried(self):
        """If this failed, a refused record would be acknowledged, or its producer reused with a sequence gap."""
        statuses = {
            errors.TOPIC_AUTHORIZATION_FAILED: 403,
            errors.CLUSTER_AUTHORIZATION_FAILED: 403,
            errors.MESSAGE_TOO_LARGE: 413,
            errors.INVALID_RECORD: 422,
            errors.INVALID_TIMESTAMP: 422,
            errors.INVALID_TOPIC_EXCEPTION: 400,
            errors.INVALID_REQUIRED_ACKS: 503,
        }
        for code, status in statuses.items():
            self.refuse(code)
            self.assertEqual(self.status(f"{POST}?partition=0"), status, code)
        self.assertEqual([len(self.kafka.producer_ids), len(set(self.kafka.producer_ids))], [len(statuses)] * 2)

    def test_a_partial_failure_lists_the_stored_records(self):
        """If this failed, a client would not know which records to send again, or would wait indefinitely."""
        self.refuse(errors.NOT_ENOUGH_REPLICAS, partition=1)
        started_at = self.node.clock.seconds()
        reply = self.reply(f"{POST}?lines", lines({"value": 1, "partition": 0}, {"value": 2, "partition": 1}))
        self.assertEqual((reply.status, reply.headers), (503, {"retry-after": "1"}))
        self.assertEqual(json.loads(reply.body)["records"], [{"partition": 0, "offset": 0}, None])
        self.assertApproximates(self.node.clock.seconds() - started_at, RETRY_TIMEOUT_S, 2)

    def test_a_retry_does_not_write_to_a_recreated_topic(self):
        """If this failed, a record for a deleted topic would appear in its successor."""
        self.refuse(errors.NOT_LEADER_OR_FOLLOWER)
        waiting = self.send(f"{POST}?partition=0")
        self.node.step_on()
        self.node.submit(DeleteTopic("orders"), CreateTopic("orders", "1" * 32, ((0, ("n1",)),)))
        self.kafka.handlers.clear()
        self.assertEqual(finish(self.node, waiting).status, 404)

    def test_an_invalid_request_stores_nothing(self):
        """If this failed, the records before an invalid one would be stored, although the request is refused."""
        self.node.create("small", cleanup_policy="compact,delete", max_message_bytes="200")
        self.patch(posted, "MAX_TOTAL_BYTES", 1000)
        self.patch(posted, "MAX_RECORDS", 3)
        self.patch(posted, "MAX_HEADERS", 1)
        valid, small = {"key": "k", "value": "v" * 90}, "POST /topics/small/records?lines"
        for line, body, status in (
            (small, lines(valid, {"value": 1}), 422),
            (small, lines(valid, valid | {"value": "v" * 150}), 413),
            (small, lines(valid, valid | {"partition": 1}), 400),
            (small, lines(valid, valid | {"other": 1}), 400),
            (small, lines(*[valid] * 4), 413),
            (f"{POST}?lines&header=h={'x' * 400}", lines(valid, valid), 413),
            (f"{POST}?header=a&header=b", b"", 400),
            (f"{POST}?partition=-1", b"", 400),
            (f"{POST}?lines=maybe", b"", 400),
            (f"{POST}?limit=1", b"", 400),
            ("POST /topics/a+b/records", b"", 400),
            ("POST /topics/orders/record", b"", 404),
            (f"{POST}/1", b"", 404),
            ("DELETE /topics/orders/records", b"", 405),
        ):
            self.assertEqual(self.status(line, body), status, (line, body))
        self.assertEqual(self.kafka.bodies("Produce"), [])
        rows = self.json(f"{small}&header=a&token=1&ignore_unknown", lines(*[valid] * 3))["records"]
        self.assertEqual(([row["offset"] for row in rows], len(self.kafka.producer_ids)), ([0, 1, 2], 3))

    def test_a_quota_delays_only_its_user(self):
        """If this failed, HTTP clients would evade quotas, or one user's quota would stop the others."""
        self.throttle("Produce", 2500)
        self.assertEqual(self.status(POST), 200)
        self.user = "alice"
        self.assertEqual(self.status(POST), 200)
        self.user = "root"
        reply = self.reply(POST)
        self.assertEqual((reply.status, reply.headers), (429, {"retry-after": "3"}))
        self.assertEqual(self.status("GET /topics/orders/records"), 200)
        self.node.step_on(2.6)
        self.assertEqual(self.status(POST), 200)

    def test_only_requests_for_records_are_forwarded(self):
        """If this failed, the call that forwards records between nodes could delete a topic."""
        body = {"topic_names": ["orders"], "timeout_ms": 1000}
        frame = base64.b64encode(b"".join(wire.encode_request(wire.NUMBERS["DeleteTopics"], 4, 0, "c", body))[4:])
        pending = self.node.peer_calls.ask("n1", forward_kafka_request, frame.decode(), "User:root", "127.0.0.1")
        self.assertIn("not forwarded", str(self.assertRaises(NebulaError, finish, self.node, pending)))

    def test_a_request_is_forwarded_to_the_leader_as_its_sender(self):
        """If this failed, another node would execute the request with other permissions, or not get it."""
        ask, receivers = self.node.peer_calls.ask, []
        self.reply(f"{POST}?partition=0")
        self.forward_by(lambda node, *call: receivers.append(node) or ask(node, *call))
        self.assertEqual((self.json(f"{POST}?partition=0")["offset"], receivers), (1, ["n1"]))
        self.assertEqual(self.kafka.callers(), {("User:root", "/127.0.0.7", "http")})

    def test_large_records_wait_for_the_commit_budget(self):
        """If this failed, a bulk load over HTTP would bypass the budget, or a small record would wait for it."""
        budget = self.node.broker.budget
        others = budget.reserve(BudgetAccount(), MIN_BYTES)
        large = self.send(f"{POST}?partition=0", bytes(50_000))
        self.assertEqual((self.json(f"{POST}?partition=0")["offset"], budget.waiting), (0, 1))
        budget.release(others)
        self.assertEqual((finish(self.node, large).status, budget.uncommitted), (200, 0))

    def test_records_wait_before_they_are_forwarded(self):
        """If this failed, a bulk load over HTTP would queue in front of the heartbeats to the leader."""
        ask, forwarded = self.node.peer_calls.ask, []

        def forward(_node, *call):
            forwarded.append(Deferred().addCallback(lambda _none: ask("n1", *call)))
            return forwarded[-1]

        for pending in [self.send(f"{POST}?partition={index}") for index in (0, 1)]:
            finish(self.node, pending)
        self.forward_by(forward)
        for count, pending in enumerate([self.send(f"{POST}?partition={at}", bytes(MIN_BYTES)) for at in (0, 1)], 1):
            self.node.run()
            self.assertEqual(len(forwarded), count)
            forwarded[-1].callback(None)
            self.assertEqual(finish(self.node, pending).status, 200)
        self.assertEqual(self.node.broker.budget.uncommitted, 0)

    def test_a_topic_that_cannot_be_created(self):
        """If this failed, a request would wait indefinitely without a controller, or retry at the partition limit."""
        for refusal, seconds in (TooManyPartitions("too many"), 0), (None, RETRY_TIMEOUT_S):
            self.patch(self.node.broker.topics, "first_use", lambda _name: succeed(refusal))
            started_at = self.node.clock.seconds()
            self.assertEqual(self.status("POST /topics/new/records"), 503)
            self.assertApproximates(self.node.clock.seconds() - started_at, seconds, 2)

    def test_headers_of_responses(self):
        """If this failed, a client would not learn that its lines were stored as one value, or which methods exist."""
        self.assertEqual(
            self.reply(POST, b"{}", content_type="application/jsonl").headers, {"nebula-notice": posted.STORED_WHOLE}
        )
        self.assertEqual(self.reply("PUT /topics/orders/records").headers, {"allow": "GET, HEAD, POST"})

    def test_a_record_of_the_maximum_size(self):
        """If this failed, HTTP would refuse a record that Kafka's clients can publish."""
        self.node.create("t", max_message_bytes=str(len(build_batch([(None, bytes(99), (), 0)]))))
        self.assertEqual([self.status("POST /topics/t/records", bytes(size)) for size in (99, 100)], [200, 413])

    def test_a_recreated_topic_gets_its_records(self):
        """If this failed, a record would be acknowledged as a duplicate of another, or refused for a sequence gap."""
        self.reply(f"{POST}?partition=0", b"a")
        self.node.submit(DeleteTopic("orders"), CreateTopic("orders", "1" * 32, ((0, ("n1",)),)))
        self.assertEqual([self.json(POST, value)["offset"] for value in (b"b", b"c")], [0, 1])
        self.assertEqual(stored_values(self.node, "orders"), [b"b", b"c"])

    def test_a_request_for_many_partitions(self):
        """If this failed, a partition would be left out, or a failure be hidden by the success of the others."""
        self.node.submit(AddPartitions("orders", 2, ((0, ("n1",)),) * 31))
        body = lines(*({"value": 1, "partition": index} for index in range(33)))
        rows = self.json(f"{POST}?lines", body)["records"]
        self.assertEqual(rows, [{"partition": index, "offset": 0} for index in range(33)])
        self.refuse(errors.INVALID_RECORD)
        reply = self.reply(f"{POST}?lines", body)
        missing = [index for index, row in enumerate(json.loads(reply.body)["records"]) if row is None]
        self.assertEqual((reply.status, missing), (422, [0]))


class PoolTests(PublishingCase):
    """The cores that requests borrow."""

    settings = SECURED
    FIRST = f"{POST}?partition=0"

    def statuses(self, pending):
        return [finish(self.node, each).status for each in pending]

    def test_a_core_acts_as_its_present_user(self):
        """If this failed, a request would have the permissions of an earlier one, or each user need a producer ID."""
        allow_only(self.node, "write topic orders")
        self.patch(self.rest._records, "admit", lambda *_request: None)  # so that only the leader checks
        statuses = [self.status(self.FIRST) for self.user in ("root", "alice", "bob")]
        self.assertEqual((statuses, len(set(self.kafka.producer_ids))), ([200, 200, 403], 1))

    def test_concurrent_records_of_one_user_share_a_batch(self):
        """If this failed, each record would cost a request, get another's offset, or be sent as another user."""
        allow_only(self.node, "write topic orders")
        self.reply(self.FIRST)
        pending = [self.send(self.FIRST, b"%d" % at) for at, self.user in enumerate(["root"] * 5 + ["alice"])]
        offsets = [json.loads(finish(self.node, each).body)["offset"] for each in pending]
        values = stored_values(self.node, "orders")
        self.assertEqual([int(values[offset]) for offset in offsets], [*range(6)])
        self.assertEqual(len(self.kafka.bodies("Produce")), 1 + 2 + 1)

    def test_a_refusal_concerns_one_whole_request(self):
        """If this failed, a part of a refused body would be stored, or a record be refused for that of another."""
        self.node.create("t", message_timestamp_after_max_ms="1000")
        valid, invalid = {"value": "v"}, {"value": "i", "timestamp": 1 << 50}
        self.assertEqual(self.status("POST /topics/t/records?lines", lines(valid, invalid, valid)), 422)
        self.assertEqual(stored_values(self.node, "t"), [])
        pending = [self.send("POST /topics/t/records?lines", lines(each)) for each in (valid, valid, invalid, valid)]
        self.assertEqual(self.statuses(pending), [200, 200, 422, 200])
        self.assertEqual(stored_values(self.node, "t"), [b"v"] * 3)

    def test_a_new_leader_is_looked_up_first(self):
        """If this failed, each core would wait for a timeout at a node that is known to be gone."""
        self.reply(self.FIRST)
        before = len(self.kafka.bodies("Metadata"))
        self.reply(self.FIRST)
        self.assertEqual(len(self.kafka.bodies("Metadata")), before)
        self.patch(self.node.cluster, "live_leader", lambda _group: ("n2", 2))
        self.send(self.FIRST)
        self.assertEqual(len(self.kafka.bodies("Metadata")), before + 1)

    def test_unused_cores_are_closed(self):
        """If this failed, a burst of requests would take memory permanently, or an idle core send requests."""
        self.statuses([self.send(f"{POST}?partition={index}") for index in (0, 1)])
        idle, before = self.rest._cores._idle, len(self.kafka.bodies("Metadata"))
        oldest = idle[0]
        self.node.clock.advance(10 * IDLE_S)
        self.node.step_on()
        self.assertEqual(len(self.kafka.bodies("Metadata")), before)
        self.reply(self.FIRST)
        self.assertEqual((len(idle), oldest.core.cluster.closed), (1, True))

    def test_a_stop_ends_all_requests(self):
        """If this failed, a request would keep a stopped node's reactor busy."""
        self.kafka.handlers["Produce"] = lambda *_request: Deferred()
        pending = self.send(POST)
        self.node.step_on()
        self.rest.stopService()
        self.assertEqual((self.successResultOf(pending).status, self.status(POST)), (503, 503))


class PermissionTests(RestCase):
    settings = {**SECURED, "auto_create": True}
    user = "alice"

    def test_each_method_needs_its_permission(self):
        """If this failed, HTTP would allow more or less than the ACLs do."""
        for line, permission in (
            (POST, "write topic orders"),
            ("GET /topics/orders/records", "read topic orders"),
            (f"GET {SCHEDULED}", "describe topic orders"),
            (f"POST {SCHEDULED}?at=1h", "write topic orders"),
            (f"DELETE {SCHEDULED}?id=a", "write topic orders"),
        ):
            allow_all_but(self.node, permission)
            before = len(self.kafka.bodies("Produce"))
            self.assertEqual((self.status(line), len(self.kafka.bodies("Produce"))), (403, before), line)
            allow_only(self.node, permission)
            self.assertEqual(self.status(line), 200, line)

    def test_creating_a_topic_needs_a_permission(self):
        """If this failed, a user who may only write, or a request that only reads, would create topics."""
        for line, permission, status in (
            ("POST /topics/a/records", "create topic other", 404),
            ("POST /topics/a/schedules?at=1h", "create topic other", 404),
            (f"POST /topics/{schedule_topic('a')}/records", "create cluster", 404),
            ("DELETE /topics/a/schedules?id=1", "create cluster", 404),
            ("GET /topics/a/schedules", "create cluster", 404),
            ("GET /topics/a/records", "all topic a", 404),
            ("POST /topics/a/records", "alter cluster", 404),
            ("POST /topics/c/schedules?at=1h", "create topic c", 200),
            ("POST /topics/a/records", "create topic a", 200),
            ("POST /topics/b/records", "create cluster", 200),
        ):
            allow_only(self.node, "write topic *", permission)
            self.assertEqual(self.status(line), status, line)
            self.assertEqual(self.node.cluster.topic(line.split("/")[2]) is not None, status == 200, line)


class ScheduleTests(PublishingCase):
    settings = {"auto_create": False}

    def test_cancelling_can_be_repeated(self):
        """If this failed, a client that repeats a DELETE after a lost response would take it for a failure."""
        self.json(f"POST {SCHEDULED}?at=10m&id=a", b"v")
        self.assertEqual([self.status(f"DELETE {SCHEDULED}?id={each}") for each in "aab"], [200] * 3)

    def test_scheduling_and_cancelling(self):
        """If this failed, a record would be due at another time, replace another one, or not be cancelled."""
        self.patch(self.node.clock, "wall_ms", lambda: 1_800_000_000_000)
        response = self.json(f"POST {SCHEDULED}?at=10m&id=a&key=k&partition=1", b"v")
        due_ms = response.pop("due_ms")
        self.assertApproximates(due_ms, 1_800_000_600_000, 1)
        self.assertEqual(response, {"id": "a", "offset": 0})
        ids = [row["id"] for row in self.json(f"POST {SCHEDULED}?at=1h&lines", lines(*[{"value": 1}] * 2))["records"]]
        self.assertEqual(self.json(f"DELETE {SCHEDULED}?id=a"), {"id": "a"})
        records = stored(self.node, schedule_topic("orders"))
        self.assertEqual(([record.key.decode() for record in records], len(set(ids))), (["a", *ids, "a"], 2))
        self.assertEqual(Schedule.of(records[0])._replace(headers=()), Schedule(due_ms, b"k", b"v", (), 1))
        self.assertIsNone(records[-1].value)

    def test_recurring_schedules(self):
        """If this failed, a rule would be lost or changed."""
        for query in "cron=0+3+*+*+*&zone=Asia/Tokyo&at=@3999999999", "every=90s&at=@4000000000":
            self.assertEqual(self.json(f"POST {SCHEDULED}?id=a&{query}", b"v").keys(), {"id", "offset"})
        self.assertEqual(
            [timing_of(record) for record in stored(self.node, schedule_topic("orders")) if record.key == b"a"],
            [
                (RecurrenceRule("0 3 * * *", "Asia/Tokyo"), 4_000_039_200_000),
                (RecurrenceRule(every_ms=90_000), 4_000_000_000_000),
            ],
        )
        for query in "every=1h", "id=a&every=5", "id=a&every=1ms", "id=a&cron=", "id=a&at=1h&zone=UTC":
            self.assertEqual(self.status(f"POST {SCHEDULED}?{query}"), 400, query)

    def test_invalid_schedules(self):
        """If this failed, a schedule that cannot be delivered or cancelled would be acknowledged."""
        for query, body in (
            ("", b""),
            ("at=soon", b""),
            ("at=1h&id=", b""),
            ("at=1h&id=a&id=b", b""),
            ("at=1h&id=%FF", b""),
            (f"at=1h&id={'a' * (MAX_ID_BYTES + 1)}", b""),
            ("at=1h&limit=1", b""),
            (f"at=1h&header={AT}=1", b""),
            ("at=1h&lines", lines({"value": 1}, {"value": 1, "partition": 2})),
            ("at=1h&lines&id=a", lines({"value": 1}, {"value": 2})),
            ("at=1h&lines", lines({"value": 1, "timestamp": 5})),
        ):
            self.assertEqual(self.status(f"POST {SCHEDULED}?{query}", body), 400, (query, body))
        for line, status in {
            f"DELETE {SCHEDULED}": 400,
            f"PUT {SCHEDULED}": 405,
            f"GET {SCHEDULED}?limit={MAX_LISTED}": 200,
            f"GET {SCHEDULED}?limit={MAX_LISTED + 1}": 400,
            "GET /topics/__consumer_offsets/schedules": 400,
            "POST /topics/new/schedules?at=1h": 404,
            f"POST {SCHEDULED}?at=1h&id={'a' * MAX_ID_BYTES}": 200,
        }.items():
            self.assertEqual(self.status(line), status, line)

    def test_a_refused_write_is_not_acknowledged(self):
        """If this failed, a record would be delivered after its cancellation was confirmed, or never."""
        self.refuse(errors.INVALID_RECORD)
        self.assertEqual([self.status(f"POST {SCHEDULED}?at=1h"), self.status(f"DELETE {SCHEDULED}?id=a")], [422] * 2)
