"""Commands against nodes that run in this process."""

import json
from unittest import mock

import click
from twisted.internet.threads import deferToThread

from nebula.cli import names
from nebula.cli.commands import groups
from nebula.cli.main import root
from nebula.client import NebulaClient
from nebula.client.core.administration.admin import TopicCalls
from nebula.errors import TimedOut
from nebula.ports import Ports
from nebula.testing.wireclient import WireClient
from tests.cli.live import Live

TIER = "gate"


class GroupCase(Live):
    """The fixture of `GroupTests`, here and in `test_live_waits`."""

    size = 1
    settings = {"group_consumer_heartbeat": 0.2}


class GroupTests(GroupCase):
    """Consumer groups."""

    async def test_lag_and_members(self) -> None:
        """Broken: a group is told to be behind by records that were deleted, or its rebalances are not told."""
        await self.good("topic", "create", "trimmed", "-p", "1")
        await self.good("topic", "produce", "trimmed", text="x\n" * 20)
        await self.good("topic", "consume", "trimmed", "-g", "team", "-n", "5")
        await self.good("topic", "trim", "trimmed", "0", "end", "--yes")
        self.assertEqual([row["lag"] for row in await self.rows("group", "lag", "team")], [0])
        told = (await self.good("explain", "team")).out
        self.assertIn("Its total lag is 0 records", told)
        self.assertIn("new member nebula-cli-", told)
        self.assertIn("left", (await self.good("group", "describe", "team")).err)

    async def test_one_record_and_its_lag(self) -> None:
        """Broken: `produce` does not say where its record went, or `group describe` has no lag in a terminal,
        adds a table in a pipe, or fails because the lag is unavailable."""
        await self.good("topic", "create", "news", "-p", "2")
        for offset, (flags, text) in enumerate((((), "x"), (("-J",), '{"value": "x"}'), (("--csv",), "value\nx"))):
            ran = await self.good("produce", "news", "-p", "1", *flags, text=text)
            self.assertEqual(ran[1:], ("", f"1 record published to news (partition 1, offset {offset})\n"))
        await self.good("group", "reset", "readers", "-t", "news", "-p", "1", "--to", "1", "--yes")
        piped = await self.good("group", "describe", "readers")
        self.assertEqual((piped.out, "nebula group lag -b " in piped.err), ("", True))
        self.patch(groups, "sys", mock.Mock(**{"stdout.isatty.return_value": True}))
        shown = await self.good("group", "describe", "readers")
        self.assertRegex(shown.out, r"COMMITTED +END +LAG +SECONDS\nnews +1 +1 +3 +2 ")
        self.assertIn("no member is consuming, and the lag is 2 records", shown.err)
        self.assertEqual(await self.rows("group", "describe", "readers"), [])
        self.patch(groups, "group_lag", mock.Mock(side_effect=TimedOut("listing offsets")))
        self.assertIn("left out: the offsets and the lag", (await self.good("group", "describe", "readers")).err)

    async def test_a_queue(self) -> None:
        """Broken: people are told that nobody reads what the members of a share group have together,
        or that nothing waits there."""
        await self.good("topic", "create", "tasks", "-p", "1")
        with NebulaClient(self.cluster.bootstrap) as client:
            tasks = await deferToThread(client.consume, "tasks", group="queue", protocol="share", timeout=60)
            await deferToThread(tasks.poll, 0.1)
            await self.until("Its total lag is 0 records", "explain", "queue")
            await self.good("topic", "produce", "tasks", text="x\n" * 20)
            await self.until("Its total lag is 20 records", "explain", "queue")
            self.assertNotIn("No member is consuming", (await self.good("explain", "queue")).out)
            await deferToThread(tasks.close)

    async def test_a_reset_that_skips(self) -> None:
        """If this failed, a dry run would hide that unread records are skipped,
        or that the group's members are still running."""
        await self.good("topic", "produce", "unread", text="x\n" * 5)
        await self.good("group", "reset", "behind", "-t", "unread", "--to", "earliest", "--yes")
        self.assertIn("would skip 5 records", (await self.good("group", "reset", "behind", "--to", "latest")).err)
        with NebulaClient(self.cluster.bootstrap) as client:
            await deferToThread(client.consume, "unread", group="behind", protocol="consumer")
            await self.until("Stable", "explain", "behind")
            said = (await self.ran("group", "reset", "behind", "-t", "unread", "--to", "latest")).err
        self.assertIn("has 1 active member", said)

    async def test_reset_beyond_the_end(self) -> None:
        """Broken: a group is set to an offset that is not there yet, and cannot read on;
        or a time without its @ is taken for the end."""
        await self.good("topic", "create", "short", "-p", "1")
        await self.good("topic", "produce", "short", text="x\n" * 5)
        ran = await self.good("group", "reset", "late", "-t", "short", "--to", "99", "--yes")
        self.assertIn("offset 99 is out of range in some partitions", ran.err)
        self.assertEqual([row["committed"] for row in await self.rows("group", "lag", "late")], [5])
        ran = await self.good("group", "reset", "late", "-t", "short", "--to", "-2", "--yes")
        self.assertNotIn("out of range in some partitions", ran.err)
        self.assertEqual([row["committed"] for row in await self.rows("group", "lag", "late")], [3])
        for words in (
            ("group", "reset", "late", "-t", "short", "--yes", "--to"),
            ("consume", "short", "-u"),
            ("consume", "short", "-e", "-s"),
        ):
            ran = await self.ran(*words, "1766300000")
            self.assertIn("1766300000; to give a time, write '@1766300000'", ran.err)
            self.assertEqual((ran.code, ran.out), (1, ""))
        self.assertEqual([row["committed"] for row in await self.rows("group", "lag", "late")], [3])


class TopicTests(Live):
    """Topics and their configs."""

    size = 1

    async def test_the_last_record(self) -> None:
        """Broken: nobody sees that a topic gets no records any more,
        or the demo's are so old that they are soon deleted."""

        def publish() -> None:
            with WireClient(("127.0.0.1", Ports.of(self.cluster.base).clients)) as client:
                client.produce("late", 0, [(None, b"x")])

        await self.good("topic", "create", "late", "-p", "1")
        self.assertEqual([row["last_record_s_ago"] for row in await self.rows("topic", "list")], [None])
        await deferToThread(publish)
        while (ago := (await self.rows("topic", "list"))[0]["last_record_s_ago"]) is None:
            pass
        self.assertLess(ago, 60)
        self.assertRegex((await self.good("topic", "list")).out, r"LAST RECORD[^\n]*\nlate .* seconds? ago")

    async def test_ends_that_nobody_tells(self) -> None:
        """Broken: during an election a partition is said to be empty,
        to somebody who is about to delete its records."""
        await self.good("topic", "produce", "untold", "-p", "0", "-m", "x")
        with mock.patch.object(TopicCalls, "ends", mock.AsyncMock(return_value=({}, {}))):
            self.assertIn("delete 1 record of", (await self.good("topic", "trim", "untold", "0", "end")).err)
            self.assertNotIn("0 records", (await self.good("explain", "untold")).out)

    async def test_units_and_places(self) -> None:
        """Broken: three days are typed as 259200000, and configs that somebody set are hidden."""
        await self.good("topic", "create", "orders", "-p", "2", "-c", "retention.ms=3d", "-c", "segment.bytes=64m")
        described = await self.until("1  n1", "topic", "describe", "orders-1")  # a new partition elects its leader
        self.assertEqual(len(described.out.splitlines()), 2)
        self.assertIn("overridden for this topic: retention.ms=259200000, segment.bytes=67108864", described.err)
        await self.good("topic", "produce", "orders-1", "-m", "x", "-m", "y")
        self.assertIn(
            "would delete 2 records of orders-1;", (await self.good("topic", "trim", "orders", "1", "end")).err
        )
        for place, wrong in (
            ("orders-1", "orders-1 ends at offset 2, before 99"),
            ("orders-7", "2 partitions, numbered from 0, so partition 7 does not exist"),
        ):
            for words in ((), ("--yes",)):
                self.assertIn(wrong, (await self.ran("topic", "trim", place, "99", *words)).err)
        await self.good("topic", "trim", "orders-1", "1", "--yes")
        self.assertEqual((await self.good("consume", "orders", "-e")).out, "y\n")
        self.assertIn("node", (await self.good("leader", "orders-1")).out)
        told = (await self.good("explain", "orders")).out.splitlines()
        self.assertEqual(len(told), 2, "healthy partitions are described one by one")
        self.assertTrue(
            told[0].startswith("orders is healthy") and told[1].startswith("It holds at most 1 record in 2 partitions"),
            told,
        )
        self.assertIn("orders-0 is stored on n1;", (await self.good("explain", "orders-0")).out)
        self.assertEqual([row["group"] for row in await self.rows("group", "lag")], [])
        context = click.Context(root)
        context.params["brokers"] = [("127.0.0.1", int(self.cluster.bootstrap.rpartition(":")[2]))]
        for complete, begun, expected in ((names.topics, "or", "orders"), (names.nodes, "", "n1")):
            self.assertEqual(await deferToThread(complete, context, root.params[0], begun), [expected])


class ReportTests(Live):
    """What the console's API says, over the clients' port."""

    size = 1

    async def test_reports(self) -> None:
        """Broken: `nebula doctor` knows nothing of a cluster on other machines, whose HTTP ports cannot be reached.
        When much happens, `nebula raft -w` falls silent."""
        with NebulaClient.at(self.cluster.bootstrap) as client:
            for number in range(50):  # more than one string of Kafka's protocol holds
                self.cluster.node.observer.events.emit("console", "test", cause=f"{number} " + "long" * 300)
            told = await deferToThread(client.report, "cluster")
            self.assertEqual([node["node"] for node in told["nodes"]], ["n1"])
            self.assertEqual(await deferToThread(client.report, "ready", node=1), {"missing": []})
            self.assertIn("error", await deferToThread(client.report, "nothing"))
            entries = (await deferToThread(client.report, "events"))["entries"]
            self.assertEqual(sum(event["type"] == "test" for _kind, event in entries), 50)
            await deferToThread(client.close)


class TailingTests(Live):
    """`topic produce` and `topic consume`, as people look for something."""

    size = 1

    async def test_the_newest_and_what_is_sought(self) -> None:
        """Broken: one reads a topic from its beginning to see its end, or cannot publish a text without a pipe."""
        await self.good("topic", "create", "orders", "-p", "2")
        for number in range(6):
            await self.good("produce", "orders", "-m", f"order {number}", "-k", f"k{number}", "-p", str(number % 2))
        last = await self.good("consume", "orders", "-s", "-3", "-e")
        self.assertEqual(last.out, "order 3\norder 4\norder 5\n")
        self.assertEqual((await self.good("consume", "orders", "-s", "-2", "-n", "2")).out, "order 4\norder 5\n")
        found = await self.good(
            "consume", "orders", "-s", "10m", "-e", "--grep", "[24]", "--key", "k2", "-f", "%D|%s\\n"
        )
        self.assertRegex(found.out, r"^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3}\|order 2\n$")
        self.assertEqual((await self.good("consume", "orders", "-e", "-k", "k2")).out, "order 2\n")
        self.assertEqual((await self.good("consume", "orders", "-e", "-s", "-1", "-k", "k")).out, "")
        self.assertEqual((await self.good("consume", "orders-1", "-e")).out, "order 1\norder 3\norder 5\n")
        part = await self.good("consume", "orders", "--from", "1", "--until", "2", "-f", "%s ")
        self.assertEqual(sorted(part.out.split()), ["2", "3", "order", "order"])
        self.assertEqual((await self.good("consume", "orders", "--until", "1h")).out, "")
        self.assertIn("-u or -e", (await self.ran("consume", "orders", "--until", "1h", "-g", "g")).err)
        copied = (await self.good("consume", "orders", "-e", "-J")).out
        await self.good("produce", "copies", "-J", text=copied)
        await self.good("produce", "things", "-J", text='{"value": {"x": 1}, "headers": {"from": "me"}}')
        self.assertEqual((await self.good("consume", "things", "-e", "-f", "%s %h\\n")).out, '{"x": 1} from=me\n')
        ran = await self.ran("produce", "things", "-J", text='{"value": 1, "Key": "a"}')
        self.assertIn("a record has no field 'Key'", ran.err)
        both = await self.good("consume", "orders", "copies", "-e", "-f", "%k\\n")
        self.assertEqual(sorted(both.out.split()), sorted([f"k{n}" for n in range(6)] * 2))

    async def test_a_copy_of_a_topic(self) -> None:
        """Broken: a backup as JSON comes back with other values, as of now, or in other partitions."""
        lines = (
            {"key": "a", "value": "plain", "partition": 4, "timestamp": 1_700_000_000_123},
            {"key": "base64:/wA=", "value": "base64:/wBB", "partition": 1, "timestamp": 1_700_000_000_001},
            {"key": None, "value": "base64:YmFzZTY0OlFVSkQ=", "partition": 4, "timestamp": 1_600_000_000_000},
            {"key": "", "value": "", "headers": [["h", "1"], ["h", None], ["b", "base64:/w=="]], "partition": 0},
            {"key": "gone", "value": None, "partition": 4},
        )
        await self.good("produce", "first", "-J", text="\n\n".join(map(json.dumps, lines)) + "\n\n")
        first = (await self.good("consume", "first", "-e", "-J")).out
        self.assertIn("base64:QUJD", (await self.good("consume", "first-4", "-e")).out)
        await self.good("produce", "second", "-J", text=first)
        second = (await self.good("consume", "second", "-e", "-J")).out
        self.assertEqual(sorted(second.replace('"second"', '"first"').split("\n")), sorted(first.split("\n")))
        rows = [json.loads(line) for line in first.splitlines()]
        for line in lines:
            self.assertTrue(any(line.items() <= row.items() for row in rows), line)
        path = self.mktemp()
        with open(path, "w", encoding="utf-16") as file:
            file.write("k1=größe\r\nk2=b\r\n")
        await self.good("produce", "saved", path, "-p", "0", "-K", "=")
        self.assertEqual((await self.good("consume", "saved", "-e", "-f", "%k|%s\\n")).out, "k1|größe\nk2|b\n")
        await self.good("topic", "create", "small", "-p", "2")
        ran = await self.ran("produce", "small", "-J", text=json.dumps(lines[1]) + "\n" + json.dumps(lines[0]))
        self.assertRegex(
            ran.err, "line 2: the record belongs to partition 4, but small has 2 partitions.* 1 record was published"
        )
        await self.good("produce", "small", "-J", "--by-key", text=first)

    async def test_dead_letters_go_back(self) -> None:
        """Broken: what a worker has set aside during an outage would have to be copied by hand."""
        await self.good("topic", "create", "orders")
        await self.good("produce", "orders-dead", "-m", "x", "-H", "kind=a", "-H", "dead.topic=orders")
        planned = await self.good("topic", "resend", "orders-dead")
        self.assertIn("1 record would be sent back to orders\nnothing was changed; add --yes", planned.err)
        self.assertIn("1 record sent back to orders", (await self.good("topic", "resend", "orders-dead", "--yes")).err)
        self.assertIn(
            "orders-dead has no dead letters", (await self.good("topic", "resend", "orders-dead", "--yes")).err
        )
        self.assertEqual((await self.good("consume", "orders", "-e", "-f", "%s %h")).out, "x kind=a")

    async def test_slips(self) -> None:
        """Broken: a mistyped topic is waited for without a word, and a text without -m is a file that is missing."""
        await self.good("topic", "create", "orders")
        ran = await self.ran("consume", "ordres", "-e")
        self.assertIn("there is no topic 'ordres' yet; waiting for it. Did you mean 'orders'?", ran.err)
        self.assertIn("NEB-1107", ran.err)
        self.assertIn("To publish this text: -m 'hello you'", (await self.ran("produce", "orders", "hello you")).err)
        bad = "caf\udce9"  # what Python makes of an argument in Latin-1
        await self.good("produce", "orders-0", "-m", bad, "-k", bad, "-H", f"h={bad}")
        self.assertIn(
            "base64:Y2Fm6Q==", (await self.good("consume", "orders", "-e", "-J", "--grep", bad, "--key", bad)).out
        )
        for words in (
            ("produce", bad, "-m", "x"),
            ("consume", bad, "-e"),
            ("group", "describe", bad),
            ("topic", "create", bad),
        ):
            ran = await self.ran(*words)
            self.assertEqual(ran.code, 2, ran)
            self.assertIn(r"caf\xe9: ", ran.err)
        for line, why in (
            ("hello", "Expecting value"),
            ('{"valu": 1}', "it has no value"),
            ('{"value": 1, "headers": ["a"]}', "headers"),
        ):
            self.assertRegex((await self.ran("produce", "orders", "-J", text=line)).err, f"not a record like .*{why}")


class QuotaTests(Live):
    """Quotas."""

    size = 1

    async def test_a_quota_s_life(self) -> None:
        """Broken: an administrator cannot limit a client, or does not see what is limited, or not take it back."""
        await self.good(
            "quota", "set", "--user", "*", "--client", "app", "producer_byte_rate=1e6", "request_percentage=50"
        )
        await self.good("quota", "set", "--ip", "10.0.0.1", "connection_creation_rate=5")
        rows = await self.rows("quota", "list")
        self.assertEqual(
            [(row["user"], row["client-id"], row["ip"], row["quota"], row["value"]) for row in rows],
            [
                ("*", "app", None, "producer_byte_rate", 1e6),
                ("*", "app", None, "request_percentage", 50.0),
                (None, None, "10.0.0.1", "connection_creation_rate", 5.0),
            ],
        )
        mistyped = await self.ran("quota", "set", "--user", "alice", "bytes=5")
        self.assertIn("Valid quotas: producer_byte_rate", mistyped.err)
        self.assertNotEqual((await self.ran("quota", "remove", "--user", "alice")).code, 0)
        await self.good("quota", "remove", "--user", "*", "--client", "app", "request_percentage")
        await self.good("quota", "remove", "--ip", "10.0.0.1")
        self.assertEqual([row["quota"] for row in await self.rows("quota", "list")], ["producer_byte_rate"])
