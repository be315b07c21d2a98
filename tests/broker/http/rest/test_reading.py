"""GET /topics/TOPIC/records: ranges, event streams and tables."""

import json
import re
from uuid import UUID

from twisted.internet.defer import Deferred, maybeDeferred, succeed

from nebula.broker.admin.console_users import CredentialsRequired
from nebula.broker.admin.source import EVENTS, RecordRequestRefused
from nebula.broker.http.rest import reading, records, stream_turns, table_process
from nebula.cluster.access.quotas import AlterQuotas
from nebula.cluster.commands import AddPartitions, CreateTopic, DeleteTopic
from nebula.model import NebulaError
from nebula.schemas.store import SCHEMAS_TOPIC, SchemaStore
from tests.broker.http.nodes import SECURED, allow_only, append, end_transaction, finish
from tests.broker.http.rest.case import RestCase, framed, read_all
from tests.schemas.test_kinds import ID, record

TIER = "quick"
GET = "GET /topics/orders/records"


class ReadingCase(RestCase):
    """Partition 0 has the values a, b and c, and partition 1 has x."""

    def setUp(self):
        super().setUp()
        append(self.node, "orders", b"a", b"b", b"c")
        append(self.node, "orders", b"x", partition=1)

    def rows(self, query, topic="orders"):
        return [*map(json.loads, self.body_of(self.reply(f"GET /topics/{topic}/records?{query}")).splitlines())]

    def values(self, reply):
        return "".join(re.findall(r'"_?value": ?"(\w)"', self.body_of(reply).decode()))


class RangeTests(ReadingCase):
    settings = SECURED

    def test_ranges(self):
        """If this failed, a response would lack records of the requested range, or have others."""
        for query, expected in {
            "": "abcx",
            "partition=1": "x",
            "limit=2": "ab",
            "limit=0": "",
            "from=latest": "",
            "from=-1": "cx",
            "from=0:1": "bcx",
            "from=0:3,1:0": "x",
            "until=0:2": "abx",
            "until=0:9,1:0": "abc",
        }.items():
            for form in "lines", "ndjson":
                self.assertEqual(self.values(self.reply(f"{GET}?{query}&format={form}")), expected, (query, form))

    def test_one_key(self):
        """If this failed, a page would get the records of other keys, or a table would ignore `key`."""
        for query in "key=k&partition=0", "key=k&partition=1", "key=kk", "key=%FF":
            self.assertEqual(self.reply(f"POST /topics/orders/records?{query}", query[-1].encode()).status, 200)
        for query, expected in {"key=k": "01", "key=k&limit=1": "0", "key=%FF": "F", "key=": ""}.items():
            self.assertEqual(self.values(self.reply(f"{GET}?{query}")), expected, query)
        self.assertEqual(self.values(self.reply(f"{GET}?key=kk&format=events&from=earliest&limit=1")), "k")
        self.assertEqual(self.status(f"{GET}?key=k&format=csv"), 400)

    def test_a_range_ends_where_the_topic_ended(self):
        """If this failed, a download of a busy topic would never end, or lose records between two pieces."""
        for module in (records, reading):
            self.patch(module, "CHUNK_BYTES", 1)
        append(self.node, "orders", b"d")
        reply = self.reply(GET)
        append(self.node, "orders", b"e")
        self.assertEqual(self.values(reply), "abcdx")

    def test_only_committed_records_are_read(self):
        """If this failed, readers would get markers, or records of aborted or open transactions."""
        for producer, value, committed in (1, b"d", True), (2, b"e", False):
            append(self.node, "orders", value, producer=producer)
            end_transaction(self.node, "orders", producer, committed)
        append(self.node, "orders", b"f", producer=3)
        self.assertEqual([row["value"] for row in self.rows("from=-1")], [*"dx"])
        self.assertEqual([row["value"] for row in self.rows("")], [*"abcdx"])
        self.assertEqual([row["_value"] for row in self.rows("format=ndjson")], [*"abcdx"])

    def test_invalid_parameters(self):
        """If this failed, a mistake in a request would look like a topic with other records."""
        for query in (
            "format=xml",
            "limit=x",
            "partition=2",
            "from=soon",
            "keys=k",
            "form=1&ignore_unknown",
            "values=%FF",
            "format=events&until=latest",
            "format=csv&type=int",
            "format=csv&values=xml",
        ):
            self.assertEqual(self.status(f"{GET}?{query}"), 400, query)
        for query in "from=0:4", "from=0:0,1:2", "from=0:1@00000000":
            self.assertEqual(self.status(f"{GET}?{query}"), 416, query)
        partitions = [{"partition_index": 0, "offset": 2}]
        deletion = {"topics": [{"name": "orders", "partitions": partitions}], "timeout_ms": 1000}
        finish(self.node, self.node.ask("DeleteRecords", 1, deletion, "User:root"))
        self.assertEqual([self.status(f"{GET}?from=0:{offset}") for offset in (1, 2)], [416, 200])

    def test_an_interrupted_response_fails(self):
        """If this failed, a removed user would keep reading, or an incomplete response would look complete."""
        self.patch(records, "RETRY_TIMEOUT_S", 0.1)
        self.patch(table_process, "MAX_KEPT_BYTES", 0)
        self.user = "alice"
        allow_only(self.node, "read topic orders")
        table, *replies = self.reply(f"{GET}?format=csv"), *(self.reply(GET) for _ in range(4))
        self.user = None
        for reply in table, replies.pop():
            self.assertRaises(CredentialsRequired, self.body_of, reply)
        self.user = "alice"

        def unreachable(_body, _execute):
            raise NebulaError("the leader is unreachable")

        for interrupt, status in (
            (lambda: allow_only(self.node), 403),
            (lambda: self.kafka.handlers.update(Fetch=unreachable), 503),
            (lambda: self.node.submit(DeleteTopic("orders")), 404),
        ):
            interrupt()
            self.assertEqual(self.assertRaises(RecordRequestRefused, self.body_of, replies.pop()).status, status)

    def test_a_quota_delays_the_next_fetch(self):
        """If this failed, one long response would evade the consumer's quota."""
        self.throttle("Fetch", 3000)
        started_at = self.node.clock.seconds()
        self.assertEqual(self.values(self.reply(GET)), "abcx")
        self.assertGreaterEqual(self.node.clock.seconds() - started_at, 3)
        self.assertEqual(self.status(GET), 429)

    def test_concurrent_responses_are_limited(self):
        """If this failed, readers would exhaust a node's memory, or finished ones would keep others out."""
        for limit, form in ("MAX_READERS", "lines"), ("MAX_TABLE_RESPONSES", "csv"):
            self.patch(records, limit, 1)
            line = f"{GET}?format={form}"
            first = self.reply(line)
            self.next_piece(first)
            self.assertEqual(self.status(line), 503)
            self.body_of(first)
            second = self.reply(line)
            self.assertEqual(second.status, 200)
        self.assertFalse(self.processes[-1].stopped)
        self.rest.stopService()
        self.assertTrue(self.processes[-1].stopped)

    def test_an_empty_response_ends_a_range_only_at_its_end(self):
        """If this failed, a new leader that lags for a moment would silently truncate a download."""
        for stable, expected in (2, "abcx"), (3, "x"):

            def without_records(response):
                self.kafka.handlers.clear()
                response["responses"][0]["partitions"][0].update(records=b"", last_stable_offset=stable)
                return response

            self.kafka.handlers["Fetch"] = lambda _body, execute: maybeDeferred(execute).addCallback(without_records)
            self.assertEqual(self.values(self.reply(GET)), expected)

    def test_a_failed_lookup_fails_the_request(self):
        """If this failed, a partition without a leader would be left out, or cause a traceback."""
        self.patch(self.node.cluster, "live_leader", lambda _group: (None, 1))
        reply = self.reply(GET)
        self.assertEqual((reply.status, b"leader" in reply.body), (503, True))

    def test_a_new_topic_is_looked_up_at_the_controller(self):
        """If this failed, a topic that was just created through another node would not be found."""
        self.patch(self.node.cluster, "wait_for_controller", lambda: succeed(self.node.create("new")))
        self.assertEqual(self.status("GET /topics/new/records"), 200)


class StreamTests(ReadingCase):
    def test_a_stream_resumes_after_its_last_event(self):
        """If this failed, a browser that reconnects would miss records or get them twice."""
        first = self.body_of(self.reply(f"{GET}?from=earliest&limit=2", accept=EVENTS)).decode()
        ids = re.findall("^id: (.*)", first, re.M)
        self.assertEqual([each[:8] for each in ids], ["0:0,1:0@", "0:1,1:0@", "0:2,1:0@"])
        self.assertTrue(first.endswith(records.NO_RECONNECT.decode()))
        self.assertEqual(
            self.values(self.reply(f"{GET}?from=earliest&limit=2", accept=EVENTS, last_event_id=ids[-1])), "cx"
        )
        self.assertEqual(self.values(self.reply(GET, last_event_id=ids[-1])), "abcx")
        self.patch(reading, "MAX_PARTITIONS_WITH_EVENT_IDS", 1)
        wide = self.body_of(self.reply(f"{GET}?from=earliest&limit=2&topic_tag=false", accept=EVENTS))
        self.assertEqual(re.findall(b"^id: (.*)", wide, re.M)[:2], [b"0:0,1:0", b"0:2,1:0"])

    def test_a_stream_follows_new_records_and_partitions(self):
        """If this failed, a stream would begin with old records, miss a new partition, or be closed as idle."""
        whole, chosen = (self.reply(f"{GET}?format=events&{query}") for query in ("limit=2", "partition=0"))
        self.node.submit(AddPartitions("orders", 2, ((0, ("n1",)),)))
        self.node.step_on()
        append(self.node, "orders", b"y", partition=1)
        append(self.node, "orders", b"z", partition=2)
        self.assertEqual(self.values(whole), "yz")
        self.next_piece(chosen)
        self.assertEqual(self.next_piece(chosen), ": still here\n\n")

    def test_a_stream_ends_when_its_topic_outgrows_it(self):
        """If this failed, a stream would silently miss the records of the new partitions."""
        self.patch(records, "MAX_STREAM_PARTITIONS", 2)
        whole = self.reply(f"{GET}?format=events")
        self.node.submit(AddPartitions("orders", 2, ((0, ("n1",)),)))
        self.assertRaises(RecordRequestRefused, self.body_of, whole)
        self.assertEqual(self.status(f"{GET}?format=events"), 400)

    def test_streams_have_their_own_limit(self):
        """If this failed, open pages would keep a plain read out, or streams would be unlimited."""
        self.patch(records, "MAX_READERS", 1)
        self.patch(stream_turns, "MAX_STREAMS", 2)
        self.rest._records._streams = stream_turns.StreamTurns()
        streams = [self.reply(f"{GET}?format=events&from=earliest&limit=1") for _ in range(2)]
        for each in streams:
            self.next_piece(each)
        self.assertEqual((self.status(f"{GET}?format=events"), self.values(self.reply(GET))), (503, "abcx"))
        self.body_of(streams[0])
        self.assertEqual(self.status(f"{GET}?format=events"), 200)

    def test_streams_take_turns_with_large_records(self):
        """If this failed, streams would hold unlimited memory, or one that has waited would lose records."""
        self.patch(stream_turns, "MAX_BUSY_STREAMS", 1)
        self.patch(stream_turns, "SMALL_BYTES", 0)
        self.rest._records._streams = stream_turns.StreamTurns()
        first, second = (self.reply(f"{GET}?format=events&from=earliest&limit=4") for _ in range(2))
        self.assertIn('"a"', self.next_piece(first) + self.next_piece(first))
        waiting = Deferred.fromCoroutine(read_all(second))
        self.node.step_on()
        self.assertNoResult(waiting)
        self.body_of(first)
        self.assertEqual(re.findall(rb'"value": ?"(\w)"', finish(self.node, waiting)), [b"a", b"b", b"c", b"x"])

    def test_an_idle_stream_of_a_key_advances(self):
        """If this failed, a browser would resume at a position that retention has deleted long ago."""
        stream = self.reply(f"{GET}?format=events&from=earliest&key=k")
        self.next_piece(stream)
        self.assertRegex(self.next_piece(stream), r"^: still here\nid: 0:3,1:1@\w+\n\n$")

    def fetches_for_a_record(self, *users):
        """The number of fetches with which a stream of each user gets a new record."""
        streams = []
        for self.user in users:
            streams.append(self.reply(f"{GET}?format=events&partition=1&limit=1"))
            self.next_piece(streams[-1])
        before = len(self.kafka.bodies("Fetch"))
        pieces = [Deferred.fromCoroutine(read_all(each)) for each in streams]
        append(self.node, "orders", b"y", partition=1)
        self.assertEqual([finish(self.node, each).count(b'"value": "y"') for each in pieces], [1] * len(users))
        return len(self.kafka.bodies("Fetch")) - before

    def test_only_streams_of_one_user_without_a_quota_share_a_fetch(self):
        """If this failed, each stream would cost a fetch, or get records past its ACLs or without paying its quota."""
        self.assertEqual(self.fetches_for_a_record("ann", "ann", "ann", "bob"), 2)
        self.node.submit(AlterQuotas((("user", "ann"),), (("consumer_byte_rate", 1e6),)))
        self.assertEqual(self.fetches_for_a_record("ann", "ann", "ann", "bob", "bob"), 4)

    def test_a_stream_of_a_deleted_topic(self):
        """If this failed, a browser would skip the first records of a recreated topic, or stop trying."""
        resuming = {"accept": EVENTS, "last_event_id": "0:2@00000000"}
        self.assertRegex(self.next_piece(self.reply(GET, **resuming)), r"id: 0:0,1:0@\w+\nevent: reset\n")
        gone = "GET /topics/gone/records"
        self.assertEqual([self.status(gone, **resuming), self.status(gone, accept=EVENTS)], [503, 404])

    def test_a_stream_ends_with_its_credential_or_its_topic(self):
        """If this failed, a removed user would keep a stream, or old offsets would be used in a recreated topic."""
        first, second = (self.reply(f"{GET}?format=events&partition=1&from=earliest&limit=2") for _ in range(2))
        self.assertIn('"x"', self.next_piece(first) + self.next_piece(first))
        self.user = None
        append(self.node, "orders", b"y", partition=1)
        self.assertRaises(CredentialsRequired, self.body_of, first)
        self.user, old_position = "root", re.search("id: (.*)", self.next_piece(second))[1]
        self.node.submit(DeleteTopic("orders"), CreateTopic("orders", "1" * 32, ((0, ("n1",)),) * 2))
        self.assertEqual(self.assertRaises(RecordRequestRefused, self.body_of, second).status, 404)
        self.assertEqual(self.status(f"{GET}?from={old_position}"), 416)

    def test_each_outage_has_its_own_timeout(self):
        """If this failed, the second failover in a stream's life would end it."""

        def fail_once(_body, _execute):
            self.kafka.handlers.clear()
            raise NebulaError("the leader is unreachable")

        stream = self.reply(f"{GET}?format=events&partition=0")
        self.next_piece(stream)
        self.patch(records, "RETRY_TIMEOUT_S", 1)
        for value in "de":
            append(self.node, "orders", value.encode())
            self.kafka.handlers["Fetch"] = fail_once
            self.assertIn(f'"{value}"', self.next_piece(stream))
            self.node.step_on(2)


class TableTests(ReadingCase):
    def test_one_process_waits_for_the_next_table(self):
        """If this failed, each table would start a process, get another's columns, or leave its process behind."""
        for name in "ab":
            self.node.create(name)
            append(self.node, name, b'{"%s": 1}' % name.encode())
        self.processes.clear()
        self.assertEqual([list(self.rows("format=ndjson", name)[0])[5:] for name in "ab"], [["a"], ["b"]])
        self.assertEqual([each.stopped for each in self.processes], [False])
        for response in [self.reply("GET /topics/a/records?format=csv") for _ in range(2)]:
            self.body_of(response)
        self.assertEqual([each.stopped for each in self.processes], [False, True])
        self.node.step_on(records.SPARE_S + 1)
        self.assertTrue(self.processes[0].stopped)
        self.rows("format=ndjson", "a")
        self.rest.stopService()
        self.assertEqual([each.stopped for each in self.processes], [True] * 3)

    def test_an_unfinished_table_ends_its_process(self):
        """If this failed, a table could get a process that still has a task or the records of another."""
        self.node.create("t")
        append(self.node, "t", b'{"n": 1}')
        self.processes.clear()
        self.assertEqual(self.status("GET /topics/t/records?format=csv&type=n=bool"), 422)

        async def leave(response):
            await response.body.aclose()

        finish(self.node, leave(self.reply("GET /topics/t/records?format=csv")))
        self.assertEqual([each.stopped for each in self.processes], [True, True])

    def test_types_hold_all_records(self):
        """If this failed, a late record would be truncated, or a table would fail after its status was sent."""
        self.node.create("t")
        for module in (records, reading):
            self.patch(module, "CHUNK_BYTES", 1)
        for value in b'{"n": 1}', b'{"n": 1.5}', b"=text":
            append(self.node, "t", value)
        self.assertIn(b'"n"', self.body_of(self.reply("GET /topics/t/records?format=csv&from=latest")))
        escaped, plain = (
            self.reply(f"GET /topics/t/records?format=csv&values=text{extra}")
            for extra in ("", "&escape_formulas=false")
        )
        self.assertEqual(
            [(b"'=text" in self.body_of(response), bool(response.headers)) for response in (escaped, plain)],
            [(True, True), (False, False)],
        )
        for kept in table_process.MAX_KEPT_BYTES, 0:
            self.patch(table_process, "MAX_KEPT_BYTES", kept)
            self.assertEqual(self.status("GET /topics/t/records?format=ndjson"), 422)
            for query, expected in ("on_invalid=skip", [1, 1.5]), ("limit=2&type=n=text", ["1", "1.5"]):
                self.assertEqual([row["n"] for row in self.rows(f"format=ndjson&{query}", "t")], expected)

    def test_a_late_long_number(self):
        """If this failed, a download would end at a fraction that precedes a long integer."""
        self.patch(table_process, "SAMPLED_RECORDS", 1)
        self.node.create("t")
        for number in b"0.5", b"0.125", b"%d" % (1 << 64):
            append(self.node, "t", b'{"n": 1.5}', b'{"n": %s}' % number)
        for kept in table_process.MAX_KEPT_BYTES, 0:
            self.patch(table_process, "MAX_KEPT_BYTES", kept)
            numbers = [row["n"] for row in self.rows("format=ndjson", "t")]
            self.assertEqual(numbers[1::2], ["0.500", "0.125", f"{1 << 64}.000"])

    def test_values_with_a_schema(self):
        """If this failed, records would be decoded without a request for that, or not at all."""
        append(self.node, "orders", framed(self.register("orders-value", record(ID)), b"\x0e"))
        last = "partition=0&from=-1"
        self.assertEqual(self.rows(f"{last}&decode")[0]["value"], {"id": 7})
        self.assertIsInstance(self.rows(last)[0]["value"], str)
        self.assertEqual(self.rows(f"{last}&format=ndjson")[0]["id"], 7)

    def test_records_beyond_the_sample(self):
        """If this failed, only the first records would determine the types, or a large file be escaped silently."""
        self.patch(table_process, "SAMPLED_RECORDS", 1)
        self.node.create("t")
        append(self.node, "t", framed(self.register("orders-value", record(ID)), b"\x0e"), b'{"id": 1.5}')
        self.assertEqual([row["id"] for row in self.rows("format=ndjson", "t")], [7, 1.5])
        self.patch(table_process, "MAX_KEPT_BYTES", 0)
        self.assertEqual(
            [bool(self.reply(f"{GET}?format={form}").headers) for form in ("csv", "ndjson")], [True, False]
        )

    def test_a_schema_from_another_node_is_found_by_its_guid(self):
        """If this failed, a record would be read before its schema is known, or with the latest schema."""
        self.node.create(SCHEMAS_TOPIC, cleanup_policy="compact")
        append(self.node, "orders", b"\x0e", headers=[("__value_schema_id", b"\1" + UUID(int=1).bytes)])
        for number, kind in (1, '"int"'), (2, '"string"'):
            content = {"id": number, "guid": str(UUID(int=number)), "schema": kind}
            key, value = SchemaStore().record("SCHEMA", "orders-value", content, number)
            append(self.node, SCHEMAS_TOPIC, value, key=key)
        for query in "decode", "format=ndjson":
            self.assertEqual(self.rows(f"partition=0&from=-1&{query}")[0]["value"], 7)
