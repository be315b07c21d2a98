"""The current and the deprecated name of each renamed setting, Kafka's spellings of flags,
and the headings of tables."""

from __future__ import annotations

import contextlib
import io
import json
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from twisted.internet.defer import maybeDeferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.monitoring.node_status import constant_facts
from nebula.broker.settings import ALIASES, NodeSettings, load_settings
from nebula.model import StartRefused
from nebula.tap import Options
from nebula.testing import Broker
from tests.cli.running import nebula
from tests.support import ROOT
from tests.support.simulator.broker import ManualBroker
from tests.support.tiers import in_tier

TIER = "quick"

DEPRECATIONS = ROOT / "docs" / "public-api.md"
RENAMED: tuple[tuple[str, str, Any, Any, tuple[str, ...]], ...] = (
    ("partitions_most", "max_partitions", 7, 8, ("nebula.partitions.most", "nebula.max.partitions")),
    ("connections", "max_connections", 7, 8, ("max.connections",)),
    ("connections_each", "max_connections_per_ip", 7, 8, ("max.connections.per.ip",)),
    ("lanes", "fast_path", False, True, ("nebula.lanes", "nebula.fast.path")),
    ("login", "auth", "off", "on", ("nebula.login", "nebula.auth")),
)
"""Deprecated name, current name, a value that is not the default, another value, and the names in DescribeConfigs."""


class SettingTests(SynchronousTestCase):
    def sources(self) -> list[Callable[[dict[str, Any]], NodeSettings]]:
        def in_file(given: dict[str, Any]) -> NodeSettings:
            path = Path(self.mktemp())
            path.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in given.items()))
            return load_settings({"node": "n1", "config": str(path)}, {})

        return [
            in_file,
            lambda given: load_settings(
                {"node": "n1"}, {f"NEBULA_{name.upper()}": str(value) for name, value in given.items()}
            ),
            lambda given: load_settings({"node": "n1", **given}, {}),
        ]

    def test_both_names_in_every_source(self) -> None:
        """If this failed, a released spelling would be refused or ignored,
        or a node would silently pick one of two values."""
        self.assertEqual({old: new for old, new, *_rest in RENAMED}, ALIASES)
        for old, new, value, other, _described in RENAMED:
            for load in self.sources():
                for names in ([old], [new], [old, new]):
                    settings = load(dict.fromkeys(names, value))
                    self.assertEqual((getattr(settings, old), getattr(settings, new)), (value, value))
                refused = self.assertRaises(StartRefused, load, {old: value, new: other})
                self.assertIn("deprecated name", str(refused))
            overridden = load_settings({"node": "n1", old: value}, {f"NEBULA_{new.upper()}": str(other)})
            self.assertEqual(getattr(overridden, new), value)
            self.assertEqual(getattr(replace(NodeSettings(node="n1"), **{old: value}), new), value)
            self.assertIn(f"| `{old}` | `{new}` |", DEPRECATIONS.read_text())
            self.assertEqual(nebula("config", "node", old), nebula("config", "node", new))
            rows = {row["key"]: row for row in json.loads(nebula("config", "node", "-o", "json").out)}
            self.assertEqual((rows[old]["replaced_by"], rows[old]["default"]), (new, rows[new]["default"]))
            self.assertIsNone(rows[new]["replaced_by"])

    def test_former_names_of_errors(self) -> None:
        """If this failed, a script could not find an error of 0.2.0 in the JSON list."""
        rows = json.loads(nebula("errors", "-o", "json").out)
        self.assertEqual([row["name"] for row in rows if row["former_name"] == "RightsOff"], ["AuthorizationDisabled"])

    def test_flags(self) -> None:
        """If this failed, a unit file with `--login on` would not start its node after an upgrade."""
        for flag in ("--login", "--auth"):
            options = Options()
            options.parseOptions(["--id", "n1", flag, "on"])
            self.assertEqual(options.settings.auth, "on")
        with contextlib.redirect_stderr(io.StringIO()) as said:
            self.assertRaises(SystemExit, Options().parseOptions, ["--id", "n1", "--login", "on", "--auth", "off"])
        self.assertIn("--login is the deprecated name of --auth", said.getvalue())

    def test_reported_names(self) -> None:
        """If this failed, scripts would miss a released name,
        or the console would find differences between releases' settings."""
        node = ManualBroker(**{old: value for old, _new, value, *_rest in RENAMED})
        resource = {"resource_type": 4, "resource_name": "1", "configuration_keys": None}
        asked = maybeDeferred(node.ask, "DescribeConfigs", 4, {"resources": [resource]})
        node.step_on()
        response = self.successResultOf(asked)
        described = {row["name"]: row["value"] for row in response["results"][0]["configs"]}
        for _old, _new, value, _other, names in RENAMED:
            self.assertEqual({described[name] for name in names}, {str(value).lower()})
        reported = constant_facts(node.settings, [])
        self.assertEqual(reported["settings"].keys(), ALIASES.keys())
        self.assertLessEqual(ALIASES.keys(), reported["all"].keys())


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
