"""The outbox example, with a real PostgreSQL and with relays as processes."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session
from twisted.trial.unittest import SynchronousTestCase

from examples.outbox import outbox
from nebula.client import Message
from nebula.errors import RecordTooLarge
from nebula.testing.processes import ProcessCluster, eventually
from tests.support.postgres import postgres

TIER = "full"
NEEDS = ("pg_createcluster",)

TIMEOUT_S = 120


class OutboxTests(SynchronousTestCase):
    """Each test has its own database and node."""

    def setUp(self) -> None:
        self.cluster = self.enterContext(ProcessCluster(1))
        self.client = self.cluster.client()
        self.client.create_topic(outbox.TOPIC, 3)
        self.url = self.enterContext(postgres())
        self.engine = create_engine(self.url)
        self.addCleanup(self.engine.dispose)
        self.assertEqual(self.start("init").wait(TIMEOUT_S), 0)

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        flags = ["--database", f"{self.url}&application_name={command[0]}", "--brokers", self.cluster.bootstrap]
        process = self.enterContext(subprocess.Popen([sys.executable, outbox.__file__, *flags, *command]))
        self.addCleanup(process.kill)
        return process

    def query(self, sql: str) -> Any:
        with self.engine.connect() as connection:
            return connection.scalar(text(sql))

    def wait_for(self, sql: str, expected: int) -> None:
        eventually(f"{sql} gives {expected}", lambda: self.query(sql) == expected, TIMEOUT_S)

    def deposit(self, account: str) -> None:
        with Session(self.engine) as session, session.begin():
            outbox.deposit(session, account, 1)

    def published(self) -> list[Message]:
        return list(self.client.consume(outbox.TOPIC, until_end=True))

    def test_two_relays(self) -> None:
        """If this failed, relays would repeat, reorder or skip events, publish a rolled-back one,
        or end with their connections."""
        relays, sessions = [self.start("relay") for _ in range(2)], "pg_stat_activity WHERE application_name = 'relay'"
        self.wait_for(f"SELECT count(*) FROM {sessions}", 2)
        since = self.query("SELECT now()")
        self.query(f"SELECT count(pg_terminate_backend(pid)) FROM {sessions}")
        self.wait_for(f"SELECT count(*) FROM {sessions} AND backend_start > '{since}'", 2)
        with Session(self.engine) as slow, Session(self.engine) as failed, ThreadPoolExecutor(4) as requests:
            for session, account in ((slow, "slow"), (failed, "failed")):
                outbox.deposit(session, account, 1)
                session.flush()
            list(requests.map(self.deposit, ["ada", "bob"] * 120))
            self.wait_for("SELECT count(*) FROM outbox", 0)
            slow.commit()  # its event has the lowest ID
        self.wait_for("SELECT count(*) FROM outbox", 0)
        balances: dict[bytes | None, list[int]] = {}
        for record in self.published():
            balances.setdefault(record.key, []).append(record.json()["balance"])
        self.assertEqual(balances, {b"ada": [*range(1, 121)], b"bob": [*range(1, 121)], b"slow": [1]})
        self.assertEqual([relay.poll() for relay in relays], [None, None])

    def test_crash_between_publish_and_delete(self) -> None:
        """If this failed, a relay's crash would lose an event or its request's trace,
        or a deposit would be booked twice."""
        provider, traces = TracerProvider(), []
        for _ in range(3):
            with provider.get_tracer("shop").start_as_current_span("request") as span:
                self.deposit("ada")
                traces.append(span.get_span_context().trace_id)
        waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
        with self.engine.begin() as blocker:
            blocker.execute(text("SELECT id FROM outbox FOR UPDATE"))
            first = self.start("relay")
            self.wait_for(f"{waiting} AND query LIKE 'DELETE%'", 1)
            self.start("relay")
            self.wait_for(waiting, 2)
            self.assertEqual(len(self.published()), 3)
            first.kill()
            first.wait()
        self.wait_for("SELECT count(*) FROM outbox", 0)
        records = self.cluster.client(tracing=provider).consume(outbox.TOPIC, until_end=True)
        self.assertEqual([trace.get_current_span().get_span_context().trace_id for _record in records], traces * 2)
        without_database = self.start("--database", f"{self.url}/missing", "book")
        self.assertEqual(without_database.wait(TIMEOUT_S), 1)
        self.start("book")
        self.assertEqual(self.start("deposit", "ada", "100").wait(TIMEOUT_S), 0)
        self.wait_for("SELECT max(cents) FROM ledger", 100)
        self.assertEqual(self.query("SELECT sum(cents) FROM ledger"), 103)
        self.assertEqual(self.client.topics(), [outbox.TOPIC], "a duplicate has become a dead letter")

    def test_refused_event(self) -> None:
        """If this failed, an event that the broker refuses would be deleted, or overtaken."""
        with Session(self.engine) as session, session.begin():
            outbox.add_event(session, outbox.TOPIC, "ada", {"note": "x" * (2 << 20)})
        self.deposit("ada")
        self.assertRaises(RecordTooLarge, outbox.relay, self.engine, self.client)
        self.assertEqual((self.query("SELECT count(*) FROM outbox"), self.published()), (2, []))
