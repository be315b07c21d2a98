"""The node's own log: lines that programs read, lines that people read, and what clients must not write into either."""

import io
import json
from typing import Any
from unittest.mock import Mock

from twisted.internet.task import Clock
from twisted.logger import LogLevel
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.limited_warnings import LINES, PERIOD_S, LimitedWarnings
from nebula.broker.process.logs import MAX_MESSAGE, observer
from nebula.broker.security.clients.audit import Audit
from nebula.broker.settings import load_settings
from nebula.model import StartRefused

TIER = "quick"

HOSTILE = 'client\n2026-01-01T00:00:00Z critical forged: all is lost\r\x1b[2J\u2028\x9b31m"}'


class Terminal(io.StringIO):
    """A stream that a person looks at."""

    def isatty(self) -> bool:
        return True


class LogTests(SynchronousTestCase):
    """Events in, lines out."""

    def event(self, form: str, **more: Any) -> str:
        fields: dict[str, Any] = {
            "log_format": "{client} said hello",
            "log_level": LogLevel.warn,
            "log_namespace": "nebula.broker.kafka.server",
            "log_time": 1_700_000_000.25,
            "client": "c1",
            **more,
        }
        stream = Terminal() if form == "terminal" else io.StringIO()
        observer("auto" if form == "terminal" else form, "n1", stream)(fields)
        return stream.getvalue()

    def test_json(self) -> None:
        """Broken: whatever collects logs gets no time, level or place."""
        self.assertEqual(
            json.loads(self.event("auto")),
            {
                "ts": "2023-11-14T22:13:20.250Z",
                "level": "warn",
                "logger": "nebula.broker.kafka.server",
                "node": "n1",
                "msg": "c1 said hello",
            },
        )
        self.assertEqual(json.loads(self.event("json", log_format="NEB-1301 {client}"))["code"], "NEB-1301")

    def test_name_of_the_audit_logger(self) -> None:
        """If this failed, a filter on a released name would lose the audit trail."""
        row = json.loads(self.event("json", log_namespace=Audit.log.namespace))
        self.assertEqual(row["logger"], "nebula.broker.security.clients.audit.Audit")

    def test_a_quiet_start(self) -> None:
        """Broken: a node's log begins with the names of Python's classes and their addresses in memory."""
        for noise in (
            "_Through starting on 7001",
            "QuietSite (Bounded) starting on 8001",
            "(TCP Port 7001 Closed)",
            "Starting factory <nebula.broker.http.server.QuietSite object at 0x7f89bf8b1e90>",
        ):
            self.assertEqual(self.event("json", log_format=noise), "")

    def test_text_on_a_terminal(self) -> None:
        """Broken: a person is shown JSON."""
        self.assertEqual(
            self.event("terminal"), "2023-11-14T22:13:20.250Z warn     nebula.broker.kafka.server: c1 said hello\n"
        )

    def test_hostile_text_stays_on_its_line(self) -> None:
        """Broken: a client's id writes lines of its own, or moves the cursor of whoever reads them (scenario 80)."""
        for form in ("json", "text"):
            said = self.event(form, client=HOSTILE)
            self.assertEqual(len(said.splitlines()), 1, said)
            self.assertFalse(set(said) & {"\r", "\x1b", "\u2028", "\x9b"})
        self.assertEqual(json.loads(self.event("json", client=HOSTILE))["msg"], HOSTILE + " said hello")

    def test_endless_text_is_cut(self) -> None:
        """Broken: a client id of megabytes fills the log."""
        self.assertEqual(len(json.loads(self.event("json", client="x" * 100_000))["msg"]), MAX_MESSAGE + 1)

    def test_tracebacks(self) -> None:
        """Broken: a traceback is lost, or its lines look like messages."""
        try:
            raise ValueError(HOSTILE)
        except ValueError:
            failure = Failure()
        row = json.loads(self.event("json", log_failure=failure))
        self.assertIn("ValueError", row["traceback"])
        first, *more = self.event("text", log_failure=failure).splitlines()
        self.assertIn("said hello", first)
        self.assertTrue(more)
        self.assertTrue(all(line.startswith("    ") for line in more))

    def test_debug_is_left_out_and_a_closed_stream_is_no_end(self) -> None:
        """Broken: debug lines fill disks; or a log that nobody reads any more ends the node."""
        self.assertEqual(self.event("json", log_level=LogLevel.debug), "")
        stream = io.StringIO()
        stream.close()
        observer("json", "n1", stream)({"log_level": LogLevel.info, "log_format": "x", "log_time": 0.0})

    def test_bad_formats_in_events(self) -> None:
        """Broken: an event whose own format fails takes the line with it, or the node."""
        self.assertIn("level", json.loads(self.event("json", log_format="{nothing.at.all}")))

    def test_a_bad_setting(self) -> None:
        """Broken: a mistyped format is taken for another."""
        self.assertRaises(StartRefused, load_settings, {"node": "n1", "log_format": "xml"}, {})

    def test_audit_fields_are_kept(self):
        """If this failed, the JSON log would not say who changed what."""
        self.assertEqual(json.loads(self.event("json", audit={"who": "ann"}))["audit"], {"who": "ann"})

    def test_suppressed_warnings_resume(self):
        """If this failed, a flood would fill the log, or silence its kind of warning for ever."""
        clock, log = Clock(), Mock()
        warnings = LimitedWarnings(clock.seconds)
        for kind in ["flood"] * (LINES + 3) + ["other"]:
            warnings.warn(log, kind, "text")
        clock.advance(PERIOD_S)
        warnings.warn(log, "flood", "text")
        self.assertEqual((log.warn.call_count, log.warn.call_args.kwargs), (LINES + 2, {"left_out": 3}))
