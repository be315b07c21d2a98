"""Removed names of settings, Kafka's spellings of flags, and the headings of tables."""

import contextlib
import io
import json
from functools import partial
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.settings import REMOVED, load_settings
from nebula.model import StartRefused
from nebula.tap import Options
from nebula.testing import Broker
from tests.cli.running import nebula
from tests.support.tiers import in_tier

TIER = "quick"


class RemovedSettingTests(SynchronousTestCase):
    def test_every_source_is_refused(self) -> None:
        """If this failed, a node that is upgraded with NEBULA_LOGIN=on could start without authentication."""
        path = Path(self.mktemp())
        for old, new in REMOVED.items():
            path.write_text(f"{old} = 1")
            for flags, environ, advice in (
                ({"config": str(path)}, {}, f"Did you mean '{new}'"),
                ({}, {f"NEBULA_{old.upper()}": "1"}, f"Rename it to NEBULA_{new.upper()}"),
                ({old: 1}, {}, f"Rename it to {new}"),
            ):
                self.assertRaisesRegex(StartRefused, advice, load_settings, {"node": "n1", **flags}, environ)
        with contextlib.redirect_stderr(io.StringIO()) as said:
            self.assertRaises(SystemExit, Options().parseOptions, ["--id", "n1", "--login", "on"])
        self.assertIn("--login not recognized", said.getvalue())


class CommandTests(SynchronousTestCase):
    @in_tier("gate")
    def test_kafkas_flags_and_headings(self) -> None:
        """If this failed, a command typed as for Kafka's tools would be refused,
        or a renamed heading would have changed a JSON key."""
        broker = self.enterContext(Broker())
        for topic, (cluster, factor, start, count) in {
            "kafka": ("--bootstrap-server", "--replication-factor", ["--from-beginning"], "--max-messages"),
            "own": ("--brokers", "--replicas", ["--from", "earliest"], "--count"),
        }.items():
            run = partial(lambda cluster, *words, **more: nebula(*words, cluster, broker.bootstrap, **more), cluster)
            self.assertIn("larger than available brokers", run("topic", "create", topic, factor, "2").err)
            self.assertEqual(run("topic", "create", topic, "-p", "1", factor, "1").code, 0)
            run("produce", topic, text="a\nb\nc\n")
            self.assertEqual(run("consume", topic, *start, count, "2").out, "a\nb\n")
        for words, heading, key in (
            (("topic", "describe", "own"), "ISR", "in_step"),
            (("topic", "list"), "UNDER-REPLICATED", "behind"),
            (("doctor", "-v"), "DETAIL", "text"),
        ):
            self.assertIn(heading, run(*words).out.splitlines()[0].split())
            self.assertIn(key, json.loads(run(*words, "-o", "json").out)[0])
