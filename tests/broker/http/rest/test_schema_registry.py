"""A node's schema registry: when a change is acknowledged, and which schemas decode a topic's records."""

import io
import json
from pathlib import Path
from unittest import mock
from uuid import UUID

from twisted.internet.defer import Deferred, fail, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.calls.errors import OtherTerm, PeerGone
from nebula.broker.http.rest import registry
from nebula.broker.http.rest.calls import change_schema_registry
from nebula.cluster.access.acls import AddRules
from nebula.cluster.configs import FENCED
from nebula.records.record import Record
from nebula.schemas import RegistryRefusal
from nebula.schemas import __main__ as worker
from nebula.schemas.store import SCHEMAS_TOPIC, SchemaStore
from tests.broker.http.nodes import SECURED, acl, allow_all_but, allow_only, append, finish, replica_of, stored
from tests.broker.http.rest.case import RestCase, framed

TIER = "quick"
UNAVAILABLE, OUTCOME_UNKNOWN, STORE_ERROR, READ_ONLY, TOO_LARGE = 50301, 50002, 50001, 42205, 42209
INT = {"schema": '"int"'}


class ChangeTests(RestCase):
    def write_directly(self, subject, schema_id):
        key, value = SchemaStore().record("SCHEMA", subject, {"id": schema_id, "schema": '"bytes"'}, 1)
        append(self.node, SCHEMAS_TOPIC, value, key=key)

    def test_the_first_change_creates_the_topic(self):
        """If this failed, a refused request would create `_schemas`, or an acknowledged schema would be unknown."""
        self.assertEqual([self.register("a", "unknown"), self.status("DELETE /contexts/a")], [42201, 204])
        self.assertIsNone(self.node.cluster.topic(SCHEMAS_TOPIC))
        with mock.patch.object(self.node.broker.authorizer.audit, "changed") as audited:
            self.assertEqual(self.register("orders-key", "int"), 1)
            self.assertEqual([self.registry.describes(topic) for topic in ("orders", "other")], [True, False])
            self.assertEqual([self.register("orders-key", "int"), self.register("orders-key", "string")], [1, 409])
        self.assertEqual((len(stored(self.node, SCHEMAS_TOPIC)), audited.call_count), (1, 1))
        self.assertEqual(self.reply("GET /schemas/ids/1/schema").body, b'"int"')
        self.registry.stopService()
        self.assertEqual([process.stopped for process in self.processes], [True, True])

    def test_no_id_is_assigned_twice(self):
        """If this failed, a write during a decision would give two schemas the same ID."""
        self.register("a", "int")
        parser, parse = self.processes[0], self.processes[0].run

        def parse_during_a_write(*task):
            parser.run = parse
            self.write_directly("other", 2)
            return parse(*task)

        parser.run = parse_during_a_write
        self.assertEqual(self.register("b", "long"), 3)
        both = [self.send(f"POST /subjects/{kind}/versions", {"schema": f'"{kind}"'}) for kind in ("float", "double")]
        self.assertEqual([json.loads(finish(self.node, pending).body)["id"] for pending in both], [4, 5])
        self.write_directly("late", 6)
        self.assertEqual(self.json("GET /schemas/ids/6")["subject"], "late")

    def test_a_change_without_a_quorum_is_not_acknowledged(self):
        """If this failed, producers would use an ID that a failover loses, or requests would queue without limit."""
        self.register("a", "int")
        self.patch(registry, "MAX_PENDING_REQUESTS", 1)
        with mock.patch.object(replica_of(self.node, SCHEMAS_TOPIC), "append", lambda *_: Deferred()):
            waiting = self.send("POST /subjects/b/versions", INT)
            self.assertEqual([self.status("GET /subjects"), finish(self.node, waiting).status], [503, 503])
        self.assertEqual(self.register("b", "long"), 2)

    def test_a_deletion_is_repeated_only_if_it_was_not_executed(self):
        """If this failed, one request could delete two latest versions, or a failover would fail a registration."""
        self.register("a", "int")
        ask, faults = self.node.cluster.ask_leader, []

        def ask_leader(group, call, *arguments):
            return fail(faults.pop()) if faults and call is change_schema_registry else ask(group, call, *arguments)

        self.patch(self.node.cluster, "ask_leader", ask_leader)
        faults.append(PeerGone("n2 is gone"))
        self.assertEqual(self.register("a", "long"), 2)
        faults.append(PeerGone("n2 is gone"))
        self.assertEqual(self.json("DELETE /subjects/a/versions/latest")["error_code"], OUTCOME_UNKNOWN)
        faults.append(OtherTerm("n2 no longer leads"))
        self.assertEqual(self.json("DELETE /subjects/a/versions/latest"), 2)

    def test_an_outdated_copy_denies_and_approves_nothing(self):
        """If this failed, a node without a leader would approve a schema, or say that an existing one is unknown."""
        leaderless = mock.patch.object(self.node.broker.schemas, "catch_up", lambda *_: succeed(False))
        with leaderless:
            self.assertEqual(self.status("GET /subjects"), 503)
        self.register("a", "int")
        self.assertEqual(self.status("GET /schemas/ids/2"), 404)
        with leaderless:
            for line, status in {
                "GET /subjects": 200,
                "GET /schemas/ids/1": 200,
                "GET /schemas/ids/2": 503,
                "GET /subjects/a/versions/x": 422,
                "POST /compatibility/subjects/a/versions": 503,
                "POST /subjects/b/versions": 503,
            }.items():
                self.assertEqual(self.status(line, INT), status, line)

    def test_an_unsuitable_topic_accepts_no_schema(self):
        """If this failed, retention could delete a new schema, or another cluster assign its ID again."""
        self.register("a", "int")
        for name, value, code in (
            ("nebula.mirror", "dc1", READ_ONLY),
            (FENCED, "true", READ_ONLY),
            ("nebula.restoring", "true", UNAVAILABLE),
            ("cleanup.policy", "compact,delete", STORE_ERROR),
        ):
            with mock.patch.dict(self.node.cluster.topic(SCHEMAS_TOPIC).configs, {name: value}):
                self.assertEqual(self.register("b", "long"), code, name)
        with mock.patch.object(registry, "is_being_promoted", return_value=True):
            self.assertEqual(self.register("b", "long"), UNAVAILABLE)
        self.assertEqual(len(stored(self.node, SCHEMAS_TOPIC)), 1)

    def test_a_topic_with_two_partitions_is_refused(self):
        """If this failed, the schemas of the second partition would be ignored, and their IDs assigned again."""
        self.node.create(SCHEMAS_TOPIC, 2, cleanup_policy="compact")
        self.assertEqual(self.register("a", "int"), STORE_ERROR)

    def test_a_schema_beyond_the_topics_limit_is_refused(self):
        """If this failed, a client would keep retrying a schema that can never be stored."""
        self.node.create(SCHEMAS_TOPIC, cleanup_policy="compact", max_message_bytes="100")
        self.assertEqual(self.register("a", "int"), TOO_LARGE)

    def test_a_hung_leader_is_awaited_until_another_is_elected(self):
        """If this failed, a failover would leave a change waiting, or a slow leader would be abandoned."""
        self.register("a", "int")
        self.patch(self.node.cluster, "ask_leader", lambda *_: Deferred())
        self.patch(self.node.cluster, "live_leader", leader := mock.Mock(return_value=("n2", 1)))
        waiting = self.send("DELETE /subjects/a")
        for name in "n2", None, "n3":
            self.assertNoResult(waiting)
            leader.return_value = name, 1
            self.node.clock.advance(1)
        self.assertEqual(json.loads(self.successResultOf(waiting).body)["error_code"], OUTCOME_UNKNOWN)

    def test_every_record_of_a_change_is_stored(self):
        """If this failed, a setting or a deletion would be acknowledged, but stored in part or not at all."""
        self.assertEqual([self.register("a", kind) for kind in ("int", "long")], [1, 2])
        self.reply("PUT /config/a", {"compatibility": "NONE"})
        self.assertEqual(self.json("GET /config/a"), {"compatibilityLevel": "NONE"})
        self.assertEqual([self.json(f"DELETE /subjects/a{query}") for query in ("", "?permanent=true")], [[1, 2]] * 2)
        self.assertEqual((self.json("GET /subjects?deleted=true"), self.status("GET /config/a")), ([], 404))

    def test_a_change_is_announced_before_it_is_acknowledged(self):
        """If this failed, another node would refuse the first record with a new schema."""
        self.register("a", "int")
        announced = Deferred()
        self.patch(self.node.broker.schemas, "announce_write", lambda: announced)
        waiting = self.send("POST /subjects/b/versions", INT)
        for _ in range(3):
            self.node.step_on()
        self.assertEqual((len(stored(self.node, SCHEMAS_TOPIC)), waiting.called), (2, False))
        announced.callback(None)
        self.assertEqual(finish(self.node, waiting).status, 200)

    def test_a_deletion_whose_write_is_in_doubt_is_not_repeated(self):
        """If this failed, a leader change during the write would delete two versions, or report one as deleted."""
        self.register("a", "int")
        self.patch(registry, "CHANGE_S", 0.5)
        for written in fail(registry.NotLeading("another node leads")), Deferred():
            with mock.patch.object(replica_of(self.node, SCHEMAS_TOPIC), "append", return_value=written) as appended:
                response = self.json("DELETE /subjects/a/versions/latest")
            self.assertEqual((response["error_code"], appended.call_count), (OUTCOME_UNKNOWN, 1))

    def test_an_id_of_several_contexts_is_read_from_a_current_copy(self):
        """If this failed, a consumer would decode a record with the schema of another context."""
        self.assertEqual([self.register("a", "int"), self.register(":.x:b", "bytes")], [1, 1])
        self.write_directly(":.x:c", 1)
        self.assertEqual(self.reply("GET /schemas/ids/1/schema?subject=c").body, b'"bytes"')


class DecodingTests(RestCase):
    def test_a_number_is_not_taken_for_another_topics_record(self):
        """If this failed, a long would be shown as a record, or a copy in another topic would not be decoded."""
        self.register("orders-value", "string")
        for topic, payload, expected in (
            ("orders", b"\4ab", ("avro", '"ab"')),
            ("copy", b"\4ab", None),
            ("copy", b"\2a", ("avro", '"a"')),
            ("orders", b"\4a", None),
        ):
            self.assertEqual(self.decoded(topic, framed(1, payload)), expected)
        self.assertEqual(self.registry.texts("copy").keys() & {" 1", "value 1", "latest"}, {" 1"})

    def test_records_are_decoded_together(self):
        """If this failed, each record would wait for the decoder, or get the content of another one."""
        self.assertEqual([self.register("orders-value", "string"), self.register("orders-key", "int")], [1, 2])
        parts = [(framed(2, b"\2"), framed(1, b"\2a")), (None, framed(1, b"\4a")), (b"k", framed(1, b"\2b"))]
        records = [Record(0, 0, key, value, ()) for key, value in parts] * 3
        expected = [{"key": ("avro", "1"), "value": ("avro", '"a"')}, {}, {"value": ("avro", '"b"')}] * 3
        self.patch(registry, "MAX_DECODED_RECORDS", 5)
        for seconds, tasks in (60, 2), (-1, 12):
            self.patch(worker, "DECODING_S", seconds)
            with mock.patch.object(self.processes[1], "run", wraps=worker.do) as run:
                found = list(self.registry.decoded("orders", records, ("key", "value"), False))
            self.assertEqual((found, run.call_count), (list(zip(records, expected, strict=True)), tasks))

    def test_a_topic_that_ends_the_decoder_is_skipped_for_a_while(self):
        """If this failed, each record of a search would start a new decoder, and exhaust it again."""
        self.register("orders-value", "int")
        value = framed(1, b"\2")
        with mock.patch.object(self.processes[1], "run", side_effect=RegistryRefusal(TOO_LARGE, "out of memory")):
            self.assertIsNone(self.decoded("orders", value))
        self.assertEqual([self.decoded(topic, value) for topic in ("orders", "copy")], [None, ("avro", "1")])
        self.node.step_on(registry.DECODER_BACKOFF_S)
        self.assertEqual(self.decoded("orders", value), ("avro", "1"))


class PermissionTests(RestCase):
    settings = SECURED

    def test_the_acls_of_topics_and_of_the_cluster_apply(self):
        """If this failed, the leader would execute a change with other permissions than its sender's."""
        self.register("other", "int")
        self.user = "alice"
        for line, body, permission in (
            ("POST /subjects/orders-value/versions", INT, "write topic orders"),
            ("GET /subjects/orders-value/versions", b"", "describe topic orders"),
            ("PUT /config", {"compatibility": "NONE"}, "alter_configs cluster"),
        ):
            allow_all_but(self.node, permission)
            self.assertEqual(self.status(line, body), 403, line)
            allow_only(self.node, permission)
            self.assertEqual(self.status(line, body), 200, line)

    def test_only_a_topics_own_schemas_decode_it(self):
        """If this failed, a record would reveal the fields of a schema that its reader may not see."""
        self.assertEqual([self.register("orders-value", kind) for kind in ("int", "long")], [1, 2])
        self.reply("DELETE /subjects/orders-value/versions/2")
        decoded = [self.decoded(topic, framed(1, b"\2")) for topic in ("orders", "order")]
        self.assertEqual((decoded, self.registry.texts("order")), ([("avro", "1"), None], {}))
        texts = self.registry.texts("orders")
        self.assertEqual((texts["latest"].text, texts["value 2"].text, "key 1" in texts), ('"int"', '"long"', False))

    def test_a_subject_that_only_contains_the_topics_name_is_foreign(self):
        """If this failed, a reader of `orders` would see the fields of `secret-orders`."""
        self.register("secret-orders-value", "int")
        guid = UUID(self.json("GET /schemas/ids/1")["guid"]).bytes
        for record in (framed(1, b"\2"), ()), (b"\2", [("__value_schema_id", b"\1" + guid)]):
            decoded = [self.decoded(topic, *record) for topic in ("orders", "secret-orders")]
            self.assertEqual(decoded, [None, ("avro", "1")])
        self.assertEqual(self.registry.texts("orders"), {})

    def test_acls_for_the_senders_address_apply(self):
        """If this failed, the leader would ignore an ACL that denies one address."""
        self.register("other", "int")
        self.user = "alice"
        allow_only(self.node, "write topic a")
        self.node.submit(AddRules((acl("write topic a", allow=False)._replace(host="127.0.0.7"),)))
        self.assertEqual(self.status("POST /subjects/a/versions", INT), 403)


class TaskProcessTests(SynchronousTestCase):
    def tasks(self, *lives, remembers=False):
        """A `TaskProcess` whose successive processes have these outputs and exit statuses."""
        self.started = [
            mock.MagicMock(stdout=io.BytesIO(output), **{"wait.return_value": status}) for output, status in lives
        ]
        self.patch(registry.subprocess, "Popen", mock.Mock(side_effect=self.started))
        tasks = registry.TaskProcess(remembers=remembers)
        self.addCleanup(tasks.stop)
        return tasks

    def test_only_results_are_remembered(self):
        """If this failed, a refusal would count as a result, or a task would get the result of another."""
        output = b'{"number": 42201, "text": "invalid"}\n{"result": 1}\n{"result": 2}\n{"result": 3}\n'
        for remembers, expected in (True, [1, 2, 1]), (False, [1, 2, 3]):
            tasks = self.tasks((output, 0), remembers=remembers)
            self.assertEqual(self.assertRaises(RegistryRefusal, tasks.do, "a").number, 42201)
            self.assertEqual([tasks.do(task) for task in "aba"], expected)

    def test_a_task_is_repeated_only_after_an_idle_exit(self):
        """If this failed, a valid schema would be refused after a pause, or a stopping node would start processes."""
        tasks = self.tasks((b'{"res', 1), (b"", 0), (b'{"result": 1}\n', 0))
        self.assertEqual(self.assertRaises(RegistryRefusal, tasks.do, "a").number, TOO_LARGE)
        self.assertEqual(tasks.do("b"), 1)
        tasks.stop()
        self.started[-1].kill.assert_called_once()
        self.assertEqual(self.assertRaises(RegistryRefusal, tasks.do, "c").number, UNAVAILABLE)

    def test_temporary_files_last_as_long_as_the_process(self):
        """If this failed, each ended process would leave a directory behind, or a running one would lose its own."""
        for end in "tick", "stop":
            tasks = self.tasks((b'{"result": 1}\n', 0))
            tasks.do("a")
            folder = Path(registry.subprocess.Popen.call_args.args[0][-1])
            self.started[0].poll.side_effect = None, 0
            tasks.tick()
            self.assertTrue(folder.exists())
            getattr(tasks, end)()
            self.assertFalse(folder.exists())
