"""The records that `nebula produce` sends, and those that `nebula consume` prints and commits."""

import json
import sys
from concurrent.futures import Future
from contextlib import AbstractContextManager, redirect_stderr
from io import StringIO
from unittest.mock import Mock, patch

from nebula.cli import record_import
from nebula.cli.commands import bench, consume
from nebula.cli.main import root
from nebula.cli.running import run
from nebula.client import Message, TopicPartition
from nebula.errors.client import DeliveryUnknown, NotAuthorised, RecordTooLarge
from nebula.records.lines import format_line
from nebula.testing import Broker
from tests.cli.fake_cluster import CommandCase, FakeClusterCase, in_turn, partition, respond

TIER = "quick"

STORED = {"partition": 0, "offset": 7}


def finished(outcome):
    future = Future()
    (future.set_exception if isinstance(outcome, Exception) else future.set_result)(outcome)
    return future


class ProduceTests(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.topics["orders"], self.partitions = [partition(0), partition(1)], []
        self.responses["publish_many"] = lambda _topic, rows, partition, ids: [
            self.store(row[4] or partition) for row in rows
        ]

    def store(self, number):
        self.partitions.append(number)
        return STORED

    def test_tombstones_need_the_null_option(self):
        """If this failed, a line would delete its key in a compacted topic."""
        for option, empty in (("", b""), ("-Z", None)):
            rows = [(*pair, (("h", b"1"),), None, None) for pair in ((b"a", empty), (b"b", b"c=d"), (b"k", b"e"))]
            command, changes = f"produce orders-1 -K = -k k -H h=1 {option}", [("publish_many", "orders", rows)]
            self.expect(0, command, "3 records published", stdin="a=\nb=c=d\r\ne", changes=changes)
        self.assertEqual(set(self.partitions), {1})

    def test_lines_that_end_with_carriage_returns(self):
        """If this failed, all lines of such a file would become one record."""
        for text in "a\rb\r", "a\rb":
            self.expect(1, "produce orders", "carriage returns, but no line feed", stdin=text)
        self.expect(0, "produce orders", "1 record published", stdin="a\rb\r\n", changes=None)

    def test_a_new_topic_is_named(self):
        """If this failed, a misspelt topic would be created without a word."""
        self.expect(0, "produce orders", without=["created"], stdin="a", changes=None)
        self.expect(0, "produce ordres", "ordres did not exist, and was created", stdin="a", changes=None)

    def test_only_acknowledged_records_count(self):
        """If this failed, a user would discard lines that were not stored, or repeat those that were."""
        error = self.responses["publish_many"] = RecordTooLarge()
        lines = '{"value": "v"}\n' * 4
        self.expect(1, "produce orders", "line 1. 0 records were published", stdin=lines, changes=None)
        error.results = [STORED, error, STORED, DeliveryUnknown()]
        phrases = (
            "line 2. 2 records were published. 1 other record may",
            "1 record of them came after",
            "RecordTooLarge",
        )
        for option in ("", "-J"):
            self.expect(1, f"produce orders {option}", *phrases, stdin=lines, changes=None)

    def test_partitions_of_json_lines(self):
        """If this failed, a copy would change partitions, or an existing topic would get more."""
        line = '{"value": "v", "partition": %d}'
        for option in ("", "--by-key", "-p 0"):
            self.expect(0, f"produce orders -J {option}", "offset 7", stdin=line % 1, changes=None)
        self.assertEqual(self.partitions, [1, None, 0])
        self.expect(1, "produce orders -J", "belongs to partition 2", stdin=line % 2)
        self.responses["offsets"] = {0: (0, 0), 1: (0, 0)}
        growth = [("create_topic", "new"), ("add_partitions", "new", 3)]
        for number in range(3):
            said = self.expect(0, "produce new -J", stdin=line % number, changes=None).err
            self.assertEqual("new has 3 partitions, because a record names partition 2" in said, number == 2, said)
            self.assertEqual(self.client.changes[:-1], growth[:number])

    def test_fields_that_are_not_stored(self):
        """If this failed, a user's field `offset` would vanish unnoticed, or each copy of a topic would warn."""
        own = '{"value": "v", "partition": 0, "offset": 3}\n' * 2
        self.assertEqual(self.expect(0, "produce orders -J", stdin=own, changes=None).err.count("the field offset"), 1)
        copy = format_line("t", 0, 3, 5, None, b"v", ())
        self.expect(0, "produce orders -J", without=["not stored"], stdin=copy, changes=None)

    def test_options_that_would_be_ignored(self):
        """If this failed, records would be stored without the keys or headers that were asked for."""
        conflicts = [f"{form} {option}" for form in ("-J", "--csv") for option in ("-K =", "-k ''", "-H a=b")]
        for options in (*conflicts, "-J -Z", "-J --csv", "--whole-rows", "-H a", "-H =b"):
            self.expect(2, f"produce orders {options}")

    def test_a_benchmark_counts_only_acknowledged_records(self):
        """If this failed, refused records would be reported as throughput."""
        for command, count in (("publish new -n 2", 2), ("latency new -r 10 -t 0.1", 1)):
            self.responses["publish_later"] = finished(STORED)
            self.expect(0, f"bench {command} -o json", f'"records": {count},', changes=None)
            self.assertEqual(self.client.changes[0], ("create_topic", "new"))
        self.responses["publish_later"] = finished(NotAuthorised())
        for command in ("publish orders -n 2", "latency orders -r 10 -t 0.1"):
            self.assertEqual(self.expect(1, f"bench {command}", "NotAuthorised", changes=None).out, "")

    def test_counts_and_partitions_span_batches(self):
        """If this failed, a long file would get too few partitions, or a wrong count of stored records."""
        self.patch(record_import, "MAX_BATCH_RECORDS", 2)
        self.responses["offsets"] = {0: (0, 0)}
        lines = "".join(json.dumps({"value": "v", "partition": n}) + "\n" for n in (2, 0, 1, 3))
        self.expect(1, "produce new -J", "line 5", "4 records were", stdin=lines + "{", changes=None)
        self.assertEqual([change[2] for change in self.client.changes if change[0] == "add_partitions"], [3, 4])

    def test_options_and_invalid_rows_of_a_table(self):
        """If this failed, an empty cell would delete its key unasked, or a partial import would succeed."""
        values = []
        self.responses["publish_many"] = lambda _topic, rows, partition, ids: values.append(rows[0][1]) or [STORED]
        for option in ("", "-Z", "--whole-rows"):
            self.expect(
                1,
                f"produce orders --csv {option}",
                "line 3",
                "1 record was",
                stdin="key,value\nk,\nshort\n",
                changes=None,
            )
        self.assertEqual(values, [b"", None, b'{"key": "k", "value": ""}'])

    def test_a_benchmark_notices_an_early_failure(self):
        """If this failed, refused records would count towards the throughput."""
        for in_flight in (1, 9):
            self.patch(bench, "IN_FLIGHT", in_flight)
            self.responses["publish_later"] = in_turn(finished(NotAuthorised()), finished(STORED))
            self.expect(1, "bench publish orders -n 2", changes=None)


class FileTests(CommandCase):
    """Imports into a real broker, with a batch for each record."""

    def setUp(self):
        super().setUp()
        broker = self.enterContext(Broker())
        self.address, self.client = broker.bootstrap, broker.client()
        self.patch(record_import, "MAX_BATCH_RECORDS", 1)

    def values(self, topic):
        return [record.text() for record in self.client.consume(topic, until_end=True)]

    def test_a_refused_file_stores_nothing(self):
        """If this failed, the corrected file would duplicate the records before its bad line."""
        configs = {"max.message.bytes": 500, "cleanup.policy": "compact", "message.timestamp.before.max.ms": 10**7}
        self.client.create_topic("t", 1, configs=configs)
        good = '{"key": "k", "value": "%s"}\n' % ("v" * 400)
        for options, text, cause in (
            ("-J", good + '{"key": "k", "value": "v",}', "not valid JSON"),
            ("-J", good + '{"key": "k", "value": "v", "unit": "m"}', "no field 'unit'"),
            ("-J", good + '{"value": "v"}', "has no key, and t is compacted"),
            ("-J", good + '{"key": "k", "value": "v", "partition": 1}', "t has 1 partition"),
            ("-J", good + '{"key": "k", "value": "v", "timestamp": "2099-01-01"}', "timestamp.after.max.ms"),
            ("-J", good + '{"key": "k", "value": "v", "timestamp": "2001-01-01"}', "timestamp.before.max.ms"),
            ("-K =", "k=v\nk=" + "v" * 440, "max.message.bytes is 500"),
            ("--csv", 'key,value\nk,"v', "not a valid CSV row"),
        ):
            self.expect(1, f"produce t {options} {self.file('bad', text)}", "line 2", cause, "0 records were published")
        self.expect(1, "produce t -K = -m k=v -m v", "has no key")
        self.assertEqual(self.values("t"), [])
        self.expect(0, f"produce t -J {self.file('good', good * 2)}", "2 records published")
        self.expect(0, f"produce t -k k -z gzip {self.file('good', 'v' * 5000)}")
        self.assertEqual(list(map(len, self.values("t"))), [400, 400, 5000])

    def test_limits_of_other_topics(self):
        """If this failed, a file would be stored in part in a new topic, or in one that validates schemas."""
        self.expect(1, f"produce new {self.file('large', 'v' + chr(10) + 'v' * (2 << 20))}", "max.message.bytes")
        self.assertEqual(self.client.topics(), [])
        self.client.create_topic("t", configs={"confluent.value.schema.validation": True})
        self.expect(1, f"produce t -Z -k k {self.file('plain', chr(10) + 'v')}", "line 2", "0 records were published")

    def test_a_redirected_file(self):
        """If this failed, `< FILE` would skip the check, or publish lines that the shell has already read."""
        self.client.create_topic("t", 1)
        for last, status in ("{", 1), ('{"value": "b"}', 0):
            with open(self.file("lines", f'title\n{{"value": "a"}}\n{last}')) as file, patch.object(sys, "stdin", file):
                file.buffer.readline()
                with redirect_stderr(StringIO()):
                    self.assertEqual(run(root, ["produce", "t", "-J", "-b", self.address]), status)
        self.assertEqual(self.values("t"), ["a", "b"])

    def test_a_message_is_one_record(self):
        """If this failed, each line of a formatted JSON document would become a record."""
        self.client.create_topic("t", 1)
        self.expect(0, """produce t -m '{\n"a": 1\n}' -m ''""", "2 records published")
        self.expect(0, """produce t -J -m '{\n"value": "v"\n}'""", "1 record published")
        self.assertEqual(self.values("t"), ['{\n"a": 1\n}', "", "v"])


class FakeRecords(AbstractContextManager):
    """A consumer of one partition."""

    def __init__(self, records, changes):
        self._records, self._changes, self._position = records, changes, 0

    def __exit__(self, *_error):
        pass

    def __iter__(self):
        while self._position < len(self._records):
            self._position += 1
            yield respond(self._records[self._position - 1])

    def assignment(self):
        return [TopicPartition("orders", 0)]

    def position(self, _topic, _partition):
        return self._position

    def seek(self, _topic, _partition, offset):
        self._position = offset

    def commit(self):
        self._changes.append(("commit", self._position))


class ConsumeTests(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.topics["orders"] = [partition()]
        self.records = [Message("orders", 0, n, 50 + n, b"k%d" % (n % 2), b"v%d" % n, ()) for n in range(4)]
        self.responses["consume"] = self.consume

    def consume(self, _topics, partitions=None, start=None, until=None, **_options):
        self.selection = partitions, start, until
        return FakeRecords(self.records, self.client.changes)

    def test_a_group_commits_what_was_printed(self):
        """If this failed, the next run would skip or repeat a record."""
        self.assertEqual(self.expect(0, "consume orders -g a -n 2", changes=[("commit", 2)]).out, "v0\nv1\n")
        self.records[1] = NotAuthorised()
        self.assertEqual(self.expect(1, "consume orders -g a").out, "v0\n")

    def test_selection_of_records(self):
        """If this failed, other records would be printed than were asked for."""
        for arguments, selection in (("orders-0 -e", ([0], "earliest", "latest")), ("orders -s 1 -u 0", (None, 1, 0))):
            self.expect(0, f"consume {arguments}", without=["no topic"])
            self.assertEqual(self.selection, selection)
        for options, printed in (
            ("-s -2 -e", "v2 v3"),
            ("-s -2", "v2 v3"),
            ("--key k1 -n 2", "v1 v3"),
            ("--key k1 --grep [23]", "v3"),
            ("-s -1 -f %t,%p,%o,%T,%k,%S,%%", "orders,0,3,53,k1,2,%"),
        ):
            self.assertEqual(self.expect(0, f"consume orders {options}").out.split(), printed.split())
        self.expect(0, "consume order", "Did you mean 'orders'")

    def test_values_are_decoded_only_where_that_is_expected(self):
        """If this failed, a copy through a pipe would change its values, or an invalid record end the command."""
        values = [b"\0\0\0\0\1" + text for text in (b"[1]", b"[", b"[")]
        topics = {("orders",): [self.records[0]._replace(value=value) for value in values]}
        self.responses["consume"] = lambda names, *_range, **_options: FakeRecords(topics[names], [])
        self.topics["_schemas"] = []
        key = {"keytype": "SCHEMA", "subject": "orders-value", "version": 1, "magic": 1}
        foreign = {"subject": "orders-value", "version": 1, "id": 1, "schemaType": "JSON", "schema": "{}"}
        own = foreign | {"guid": "00000000-0000-0000-0000-000000000001"}
        for schema, option, is_decoded in (
            (own, "", True),
            (own, "-r", False),
            (own, "-J", False),
            (own, "--no-decode", False),
            (foreign, "", False),
            (foreign, "--decode", True),
        ):
            topics["_schemas"] = [
                Message("_schemas", 0, 0, 0, json.dumps(key).encode(), json.dumps(schema).encode(), ())
            ]
            ran = self.expect(0, f"consume orders -f '%s %S,' {option}")
            outcome = ran.out.startswith("[1] 8,\0"), ran.err.count("could not be decoded")
            self.assertEqual(outcome, (is_decoded, int(is_decoded)), (option, ran))

    def test_contradicting_options(self):
        """If this failed, a group would commit records outside the range that was named."""
        for options in (
            "-g a -p 0", "-g a -e", "-g a -u 5", "-g a -s -5", "--protocol share", "-e -u 5", "-s -5 -u 5",
            "--from-beginning -s 5", "--grep (", "-f %x", "-s -100001",
        ):  # fmt: skip
            self.expect(2, f"consume orders {options}")

    def test_a_group_takes_no_filter(self):
        """If this failed, a group would commit or acknowledge records that nobody has seen."""
        for options in ("--grep v3", "--key k1", "--protocol share --grep v3", "--key ''"):
            self.expect(2, f"consume orders -g a -n 1 {options}", "records that are not printed")

    def test_a_benchmark_needs_records(self):
        """If this failed, the benchmark would report records that it has not read."""
        self.expect(0, "bench consume orders -n 3 -o json", '"records": 3')
        self.records.clear()
        self.expect(1, "bench consume orders", "has no records")

    def test_nothing_is_committed_if_the_output_fails(self):
        """If this failed, a group would skip records that were only buffered."""
        self.patch(consume, "sys", Mock(**{"stdout.buffer.flush.side_effect": OSError("no space")}))
        self.expect(1, "consume orders -g a -n 1", "no space")

    def test_a_refused_commit_fails(self):
        """If this failed, records that will be delivered again would count as consumed."""
        consume = self.responses["consume"] = Mock(side_effect=self.consume)
        self.patch(FakeRecords, "commit", Mock(side_effect=NotAuthorised()))
        ran = self.expect(1, "consume orders -g a --protocol share --from-beginning --max-messages 1")
        self.assertEqual(
            (ran.out, consume.call_args.kwargs),
            ("v0\n", {"until": None, "group": "a", "key": None, "protocol": "share"}),
        )
