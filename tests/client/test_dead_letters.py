"""Dead letters: one bad record must not hold up a partition, and no good one may be set aside."""

import asyncio
import sqlite3
import threading
from datetime import timedelta
from itertools import islice
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import Resent, Retry
from nebula.client.aio import Client
from nebula.errors.client import ConnectionRefused, InvalidArgument, RecordTooLarge
from nebula.model import TopicPartition
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.support.tiers import in_tier

TIER = "quick"


class LetterTests(SynchronousTestCase):
    """A topic with a record that is not JSON."""

    def setUp(self) -> None:
        self.broker = self.enterContext(Broker())
        self.client = self.broker.client()
        self.client.publish_many("orders", [("a", [1]), ("b", "not JSON"), ("c", [3])], partition=0)

    def check(self, seen: list[object]) -> None:
        self.assertEqual(seen, [[1], [3]])
        [dead] = self.client.consume("orders-dead", until_end=True)
        self.assertEqual((dead.key, dead.value), (b"b", b"not JSON"))
        headers = dict(dead.headers)
        self.assertEqual((headers["dead.topic"], headers["dead.offset"]), (b"orders", b"1"))
        self.assertIn(b"ValueError: orders-0, offset 1: not JSON", headers["dead.error"] or b"")

    def test_blocking(self) -> None:
        """If this failed, one record that cannot be read would stop a worker, at each of its starts."""
        seen: list[object] = []
        for record in self.client.consume("orders", until_end=True):
            with self.client.dead_letters(record):
                seen.append(record.json())
        self.check(seen)

    def test_an_error_without_a_text(self) -> None:
        """If this failed, an exception whose `__str__` fails would stop the program at the same record,
        at each of its starts."""
        mute = type("Mute", (ValueError,), {"__str__": lambda _self: None})
        with self.client.dead_letters(next(self.client.consume("orders")), tries=1):
            raise mute
        [dead] = self.client.consume("orders-dead", until_end=True)
        self.assertEqual(dict(dead.headers)["dead.error"], b"Mute: <exception str() failed>")

    @in_tier("gate")
    def test_an_outage_is_not_its_fault(self) -> None:
        """If this failed, in an outage of something else, good records would be set aside."""
        record = next(self.client.consume("orders"))
        with self.assertRaises(ConnectionRefused), self.client.dead_letters(record):
            raise ConnectionRefused("elsewhere")
        self.assertEqual(self.client.topics(), ["orders"])

    @in_tier("gate")
    def test_a_database_outage(self) -> None:
        """If this failed, while a worker's own database is restarted, good records would be set aside,
        and count as done."""
        fails, seen = {0: 2, 2: 1}, []
        for record in self.client.consume("orders", group="billing", timeout=60.0):
            with self.client.dead_letters(record, pause=0.01):
                if fails.get(record.offset):
                    fails[record.offset] -= 1
                    raise sqlite3.OperationalError("database is locked")
                seen.append(record.offset)
            if record.offset == 2 and seen[-1] == 2:
                break
        self.assertEqual(seen, [0, 1, 2])
        self.assertEqual(self.client.topics(), ["orders"])

    def test_asyncio_tries_again(self) -> None:
        """If this failed, an asyncio worker would set a record aside at the first sign of trouble."""
        tries: list[int] = []

        async def main() -> None:
            async with Client(self.broker.bootstrap) as client:
                async for record in client.consume("orders", until_end=True):
                    async with client.dead_letters(record, pause=0.01):
                        tries.append(record.offset)
                        if tries.count(0) < 3:
                            raise OSError("away")

        asyncio.run(main())
        self.assertEqual(tries, [0, 0, 0, 1, 2])

    def test_the_number_of_attempts(self) -> None:
        """If this failed, a record that always fails would block its partition indefinitely,
        or a programming error would be retried."""
        for error, extra, times in (
            (OSError, {}, 6),
            (KeyError, {}, 1),
            (KeyError, {"tries": 3}, 3),
            (OSError, {"tries": 1}, 1),
        ):
            tried = 0
            for record in self.client.consume("orders", 0, 2, until_end=True):
                with self.client.dead_letters(record, f"dead-{error.__name__}", pause=0.001, **extra):  # type: ignore[arg-type]
                    tried += 1
                    raise error("no")
            self.assertEqual(tried, times, (error, extra))

    def test_which_errors_count(self) -> None:
        """If this failed, a program could not exempt an outage of its database from the attempts,
        and would lose the record if it exits."""
        records = self.client.consume("orders", group="billing")
        with self.assertRaises(sqlite3.OperationalError), self.client:
            for record in records:
                with self.client.dead_letters(record, errors=(ValueError, KeyError)):
                    if record.offset == 1:
                        raise sqlite3.OperationalError("database is gone")
        self.client = self.broker.client()
        self.assertEqual(self.client.group_offsets("billing")[TopicPartition("orders", 0)], 1, "it comes again")
        record = next(self.client.consume("orders"))
        with self.assertRaises(InvalidArgument), self.client.dead_letters(record, errors="ValueError"):  # type: ignore[arg-type]
            pass

    def test_polled_records(self) -> None:
        """If this failed, a record of a poll that fails would neither come again nor be set aside."""
        for record in self.client.consume("orders").poll(60.0):
            with self.client.dead_letters(record):
                raise OSError(f"away \ud800 {'x' * 9000}")
        self.assertEqual(len(list(self.client.consume("orders-dead", until_end=True))), 3)

    def test_tries_for_a_polled_record(self) -> None:
        """If this failed, `tries` would be ignored silently,
        or the dead letter of a polled record would not name its group."""
        self.client.create_topic("one", 1)
        self.client.publish("one", "k", "v", timestamp_ms=1_700_000_000_000)
        with self.client.consume("one", group="billing", protocol="consumer") as records:
            (record,) = records.poll(60.0)
            with self.assertLogs("nebula") as logs, self.client.dead_letters(record, tries=5):
                raise OSError("away")
        self.assertIn("tries=5 has no effect", " ".join(logs.output))
        (headers,) = (dict(message.headers) for message in self.client.consume("one-dead", until_end=True))
        self.assertEqual((headers["dead.group"], headers["dead.timestamp"]), (b"billing", b"1700000000000"))

    @in_tier("gate")
    def test_a_letter_without_space_for_its_traceback(self) -> None:
        """If this failed, a record near the size limit could not be dead-lettered, and would stop its consumer."""
        self.client.create_topic("small", 1, configs={"max.message.bytes": 260})
        with self.client.dead_letters(next(self.client.consume("orders")), "small"):
            raise ValueError("x")
        (letter,) = self.client.consume("small", until_end=True)
        self.assertEqual(letter.headers[-1][0], "dead.error")

    def test_overridden_publish(self) -> None:
        """If this failed, a subclass's `publish` could lose a dead letter, or encode it a second time."""
        record = next(self.client.consume("orders"))
        self.patch(self.client, "publish", lambda *arguments, **options: None)
        with self.client.dead_letters(record):
            raise ValueError
        self.assertEqual([each.value for each in self.client.consume("orders-dead", until_end=True)], [record.value])

    def test_topic_that_refuses_every_form(self) -> None:
        """If this failed, a record would count as processed without its dead letter."""
        record = next(self.client.consume("orders"))
        self.client.create_topic("tiny", 1, configs={"max.message.bytes": 100})
        with self.assertRaises(RecordTooLarge), self.client.dead_letters(record, "tiny"):
            raise ValueError

    @in_tier("gate")
    def test_no_space_in_a_transaction(self) -> None:
        """If this failed, a letter that fits only without its traceback would abort its transaction, each time."""
        self.client.create_topic("small", 1, configs={"max.message.bytes": 260})
        client = self.broker.client(transactional_id="t")
        with client.transaction(), client.dead_letters(next(self.client.consume("orders")), "small"):
            raise ValueError("x")
        self.assertEqual(next(self.client.consume("small", timeout=60)).headers[-1][0], "dead.error")

    def test_without_acknowledgements(self) -> None:
        """If this failed, a record whose dead letter is refused would be lost without an error."""
        record = next(self.client.consume("orders"))
        with self.assertRaisesRegex(InvalidArgument, "acks=0"), self.broker.client(acks=0).dead_letters(record):
            raise ValueError

    @in_tier("gate")
    def test_a_pattern_that_matches_the_letters(self) -> None:
        """If this failed, a loop would set its own dead letters aside again, without end."""
        self.client.create_topic("orders-dead", 1)
        with self.client.consume("^orders.*", group="g", protocol="consumer", timeout=60) as records:
            for record in records:
                with self.client.dead_letters(record):
                    record.json()
                if record.topic == "orders-dead":
                    break
        self.assertEqual(self.client.topics(), ["orders", "orders-dead"])

    @in_tier("gate")
    def test_a_close_from_another_thread(self) -> None:
        """If this failed, `commit_on_close` would commit a record whose handler is still running."""
        records = self.client.consume("orders", group="g", protocol="consumer", commit_on_close=True)
        next(records), next(records)
        closer = threading.Thread(target=records.close)
        closer.start()
        closer.join()
        self.assertEqual([lag.committed for lag in self.client.group_lag("g") if lag.partition == 0], [1])

    def test_a_wrong_delay(self) -> None:
        """If this failed, `Retry` would accept a delay that no broker can keep."""
        self.assertEqual(Retry(timedelta(minutes=1)).delay, 60)
        for delay in (-1, 86_401, "1m", float("nan")):
            self.assertRaises(InvalidArgument, Retry, delay)

    @in_tier("gate")
    def test_sent_back(self) -> None:
        """If this failed, records that became dead letters by mistake would need manual copying, or would be resent
        twice or to the wrong place."""
        self.client.publish("orders", "d", "later", headers={"kind": "x"}, partition=2)
        for record in self.client.consume("orders", until_end=True):
            with self.client.dead_letters(record):
                raise ValueError("a bug that is mended soon")
        self.client.publish("orders-dead", "k", "somebody else's")
        self.assertEqual(self.client.resend_dead_letters("orders-dead", dry_run=True), Resent({"orders": 4}, 1))
        self.assertEqual(self.client.resend_dead_letters("orders-dead"), Resent({"orders": 4}, 1))
        self.assertEqual(self.client.resend_dead_letters("orders-dead"), Resent({}, 0))
        every = sorted(
            (r.partition, r.offset, r.key, r.value, r.headers) for r in self.client.consume("orders", until_end=True)
        )
        self.assertEqual([row[2:] for row in every[:3]], sorted(row[2:] for row in every[3:6]))
        self.assertEqual([row[2:] for row in every[6:]], [(b"d", b"later", (("kind", b"x"),))] * 2)

    @in_tier("gate")
    def test_letters_of_a_queue_go_back(self) -> None:
        """If this failed, `topic resend` would leave the jobs that a share group gave up,
        or publish empty ones in their place."""
        client = self.client
        client.create_topic("jobs", 1)
        configs = {"errors.deadletterqueue.group.enable": True, "max.message.bytes": 2000, "cleanup.policy": "compact"}
        client.create_topic("dlq.jobs", 1, configs=configs)
        client.alter_group_configs(
            "workers",
            {"errors.deadletterqueue.topic.name": "dlq.jobs", "errors.deadletterqueue.copy.record.enable": True},
        )
        large = Random(0).randbytes(3000)
        jobs = [(b"gone", large, ()), (None, b"copied", (("h", b"1"),)), (b"k", large, (("h", b"2"),))]
        client.publish_many("jobs", jobs)
        with client.consume("jobs", group="workers", protocol="share", timeout=60) as taken:
            for job in islice(taken, 3):
                taken.reject(job)
        eventually("three letters", lambda: client.offsets("dlq.jobs")[0][1] == 3)
        client.delete_records("jobs", 0, 2)
        self.assertEqual(client.resend_dead_letters("dlq.jobs"), Resent({"jobs": 2}, 1))
        again = [
            (record.key, record.value, record.headers) for record in client.consume("jobs", offset=3, until_end=True)
        ]
        self.assertEqual(again, jobs[1:])
