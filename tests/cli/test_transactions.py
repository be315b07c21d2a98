"""`nebula txn`, and what `nebula explain` says of open transactions, with a node that runs in this process."""

import asyncio
import json
from typing import Any
from unittest import mock

from click.testing import CliRunner
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.commands import transactions
from nebula.cli.commands.explain import _describe_open_transactions
from nebula.client import NebulaClient, aio, deferred
from nebula.client.core.administration.open_transactions import OpenTransaction
from nebula.errors.client import NodeSilent, ProducerFenced
from nebula.model import TopicPartition
from tests.cli.live import Live
from tests.support.tiers import in_tier

TIER = "quick"


class SilentNodeTests(SynchronousTestCase):
    """A node that hangs."""

    def test_explained_all_the_same(self) -> None:
        """Broken: `nebula explain` would fail as soon as one node of the topic does not answer."""

        class Client:
            def open_transactions(self, topic: str, timeout: float) -> None:
                raise NodeSilent("n2 is silent")

        said = list(_describe_open_transactions(Client(), TopicPartition("orders", 0)))
        self.assertEqual(said, ["Open transactions could not be checked: n2 is silent."])


class AgeTests(SynchronousTestCase):
    """A hanging transaction whose last record has no timestamp."""

    def test_unknown(self) -> None:
        """Broken: `nebula txn list` would say that it has been open since 1970."""
        hanging = OpenTransaction("", "Hanging", 7, 0, -1, -1, {TopicPartition("orders", 0): 3})
        with mock.patch.object(transactions, "connect") as connect:
            connect.return_value.__enter__.return_value.open_transactions.return_value = [hanging]
            result = CliRunner().invoke(transactions.list_, ["-b", "127.0.0.1:1", "-o", "json"])
        self.assertEqual([row["open_s"] for row in json.loads(result.stdout)], [None])


class LeaderlessTests(SynchronousTestCase):
    def test_not_called_free_of_transactions(self) -> None:
        """If this failed, a hanging transaction in a partition without a leader would be reported as absent."""
        with mock.patch.object(transactions, "connect") as connect:
            client = connect.return_value.__enter__.return_value
            client.open_transactions.return_value = []
            client.describe_topics.return_value = [mock.Mock(partitions=[mock.Mock(leader=1), mock.Mock(leader=-1)])]
            result = CliRunner().invoke(transactions.list_, ["-b", "127.0.0.1:1"])
        self.assertIn("left out: hanging transactions in 1 partition without a leader", result.stderr)
        self.assertNotIn("no open transactions", result.output)


class TransactionTests(Live):
    """One open transaction."""

    size = 1

    @in_tier("gate")
    async def test_found_and_aborted(self) -> None:
        """Broken: readers would wait, and nobody could say for whom, or end it."""
        await self.good("topic", "create", "orders", "-p", "2")
        client = NebulaClient(self.cluster.bootstrap, transactional_id="billing-1")
        self.addCleanup(deferToThread, client.close)

        def begun() -> Any:
            block = client.transaction()
            block.__enter__()
            client.publish("orders", "k", "v", partition=0)
            return block

        block = await deferToThread(begun)
        (row,) = await self.rows("txn", "list")
        self.assertEqual((row["transaction"], row["state"], row["holds_up"]), ("billing-1", "Ongoing", ["orders-0"]))
        told = (await self.good("explain", "orders-0")).out
        self.assertIn("read_committed consumers are blocked at offset 0: transaction billing-1 has been open for", told)
        self.assertNotIn("billing-1", (await self.good("explain", "orders-1")).out)
        self.assertEqual((await self.ran("txn", "abort", "billing-2", "--yes")).code, 2)
        self.assertIn(
            "would abort the Ongoing transaction billing-1", (await self.good("txn", "abort", "billing-1")).err
        )
        await self.good("txn", "abort", "billing-1", "--yes")
        await self.until("no open transactions", "txn", "list")
        await self.assertFailure(deferToThread(block.__exit__, None, None, None), ProducerFenced)
        again = NebulaClient(self.cluster.bootstrap, transactional_id="billing-1")
        self.addCleanup(deferToThread, again.close)

        def committed() -> bytes | None:
            with again.transaction():
                again.publish("orders", "k", "w", partition=0)
            with again.consume("orders", 0) as records:
                return next(records).value

        self.assertEqual(await deferToThread(committed), b"w")

    @in_tier("gate")
    async def test_names_with_control_characters(self) -> None:
        """If this failed, a client could send escape sequences and false lines to an operator's terminal."""
        hostile = "a\x1b]0;b\x07\rc"
        await self.good("topic", "create", "orders", "-p", "1")
        client = NebulaClient(self.cluster.bootstrap, transactional_id=hostile, client_id=hostile)
        self.addCleanup(deferToThread, client.close)

        def begin() -> Any:
            records = client.consume("orders", group=hostile, protocol="consumer")
            with client.transaction():
                client.publish("orders", "k", "v")
            next(records)
            records.commit()
            block = client.transaction()
            block.__enter__()
            client.publish("orders", "k", "v")
            return records, block

        _still_open = await deferToThread(begin)
        commands = "txn list", "explain orders-0", "explain NAME", "group list", "group describe NAME", "doctor -v"
        for words in (*commands, "group remove-member NAME NAME", "txn abort NAME"):
            ran = await self.ran(*(hostile if each == "NAME" else each for each in words.split()))
            self.assertIn(ran.code, (0, 10), ran)
            self.assertNotRegex(ran.out + ran.err, "[\x1b\x07\r]", words)

    @in_tier("gate")
    async def test_read_transform_write(self) -> None:
        """Broken: a consumer of asyncio or Twisted could not be given to a transaction,
        or its offsets would not be committed with it."""
        from twisted.internet import reactor

        await self.good("topic", "create", "orders", "-p", "1")
        await self.good("topic", "create", "bills", "-p", "1")
        await self.good("topic", "produce", "orders", text="x\n" * 5)

        async def with_asyncio() -> None:
            async with aio.Client(self.cluster.bootstrap, transactional_id="a") as client:
                records = client.consume("orders", group="a")
                async with client.transaction(records):
                    for record in await records.poll(timeout=60):
                        await client.publish("bills", "a", record.value)

        waiting = deferToThread(asyncio.run, with_asyncio())
        async with deferred.Client(reactor, self.cluster.bootstrap, transactional_id="t") as client:
            records = await client.consume("orders", group="t")
            async with client.transaction(records):
                for record in await records.poll(timeout=60):
                    client.publish("bills", "t", record.value)
        await waiting
        for group in ("a", "t"):
            await self.until('"committed": 5', "group", "lag", group, "-o", "json")
        found = await deferToThread(self._keys)
        self.assertEqual(sorted(found), [b"a"] * 5 + [b"t"] * 5)

    def _keys(self) -> list[bytes | None]:
        """Those of ten bills."""
        with NebulaClient(self.cluster.bootstrap) as client, client.consume("bills", 0) as records:
            return [next(records).key for _ in range(10)]
