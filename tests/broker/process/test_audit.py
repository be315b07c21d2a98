"""The audit log: what is told, what is left out and counted, and where it goes."""

import json
import os
from pathlib import Path
from typing import Any, NamedTuple

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.clients.audit import LINES, PERIOD_S, REPEATED_S, Audit
from nebula.model import StartRefused

TIER = "quick"


class Somebody(NamedTuple):
    """A client."""

    principal: str = "User:alice"
    host: str = "/10.0.0.1"


class AuditTests(SynchronousTestCase):
    """Events in, lines of a file out."""

    def setUp(self) -> None:
        self.path = Path(self.mktemp())
        self.now = 0.0
        self.audit = Audit(str(self.path), "n1", lambda: self.now)

    def lines(self) -> list[dict[str, Any]]:
        """All that was written, without its time."""
        rows = [json.loads(line) for line in self.path.read_text().splitlines()]
        for row in rows:
            del row["ts"]
        return rows

    def test_rows(self) -> None:
        """Broken: whoever looks for the one who did it does not learn who, from where, what, or with what outcome."""
        who = {"node": "n1", "who": "User:alice", "from": "10.0.0.1"}
        self.audit.login(Somebody(), "SCRAM-SHA-256")
        self.audit.denied(Somebody(), "Write", "Topic:orders")
        self.audit.changed(Somebody(), "DeleteTopics", ["orders", "bills"], "REQUEST_TIMED_OUT")
        self.assertEqual(
            self.lines(),
            [
                {**who, "event": "login", "what": "SCRAM-SHA-256", "outcome": "done"},
                {
                    **who,
                    "event": "denied",
                    "what": "Write",
                    "names": ["Topic:orders"],
                    "outcome": "refused",
                    "why": "no right",
                },
                {
                    **who,
                    "event": "changed",
                    "what": "DeleteTopics",
                    "names": ["orders", "bills"],
                    "outcome": "refused",
                    "why": "REQUEST_TIMED_OUT",
                },
            ],
        )

    def test_repeated(self) -> None:
        """Broken: a client that connects all the time hides everybody else;
        or the second of two equal changes is not told."""
        for _ in range(2):
            for _ in range(3):
                self.audit.login(Somebody(), "PLAIN", "wrong password")
            self.now += REPEATED_S
        self.audit.changed(Somebody(), "DeleteTopics", ["orders"])
        self.audit.changed(Somebody(), "DeleteTopics", ["orders"])
        self.assertEqual([row["event"] for row in self.lines()], ["login", "login", "changed", "changed"])

    def test_flood(self) -> None:
        """Broken: a stranger who guesses names fills the disk, or hides that there was a flood,
        or keeps changes from being told."""
        for number in range(LINES + 5):
            self.audit.login(Somebody(f"User:{number}" + "x" * 10_000), "PLAIN", "wrong password")
        self.audit.changed(Somebody(), "CreateTopics", ["orders"])
        self.assertEqual(self.lines()[-1]["event"], "changed")
        self.now += PERIOD_S
        self.audit.tick()
        self.assertEqual(self.lines()[-1], {"node": "n1", "event": "left out", "what": "login", "count": 5})
        self.assertEqual(len(self.lines()), LINES + 2)
        self.assertLess(self.path.stat().st_size, LINES * 1000)

    def test_moved_file(self) -> None:
        """Broken: after logrotate the node writes into the old file;
        or everybody on the machine may read who logs in."""
        self.audit.login(Somebody(), "PLAIN")
        os.rename(self.path, f"{self.path}.1")
        self.audit.changed(Somebody(), "CreateTopics", ["orders"])
        self.assertEqual([row["event"] for row in self.lines()], ["changed"])
        self.assertEqual(self.path.stat().st_mode & 0o777, 0o600)

    def test_no_file(self) -> None:
        """Broken: a node with a mistyped path runs, and nothing is told."""
        refused = self.assertRaises(StartRefused, Audit, f"{self.path}/audit", "n1")
        self.assertIn("NEB-1206 audit_log: cannot write", str(refused))
