"""Programs of earlier releases keep working.
`tests.system.upgrades.test_surface` compares with the releases themselves."""

from __future__ import annotations

import inspect
import pickle
import runpy
import typing
from contextlib import redirect_stdout
from dataclasses import replace
from importlib import import_module
from io import StringIO
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import errors
from nebula.client import (
    GroupRow,
    NebulaClient,
    Node,
    PartitionInfo,
    Quorum,
    Records,
    Settings,
    TopicInfo,
    aio,
    deferred,
)
from nebula.client._compat import LongRow
from nebula.errors.registry import FORMER_NAMES
from nebula.moved import MOVED
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.client.test_contract import PATIENCE
from tests.support.tiers import in_tier

TIER = "quick"


class RowTests(SynchronousTestCase):
    """Rows that have got more fields."""

    def test_programs_of_every_release(self) -> None:
        """If this failed, a program that unpacks, compares or stores what `nodes()` returns would stop
        after an upgrade."""
        node = Node(1, "h", 7001, rack="a")
        number, _host, _port, running = node
        *_, last = node
        _number, _host, _port, _running, rack = node
        messages = [(warning["category"], warning["message"], warning["filename"]) for warning in self.flushWarnings()]
        self.assertEqual(
            messages, [(DeprecationWarning, "unpacking Node into 5 names is deprecated: read rack by name", __file__)]
        )
        self.assertEqual((number, running, last, rack, node.rack, node[4]), (1, True, True, "a", "a", "a"))
        self.assertEqual(("%s %s %s %s" % node, len(node), len(node._fields)), ("1 h 7001 True", 4, 4))
        self.assertTrue(node == (1, "h", 7001, True) and node == (1, "h", 7001, True, "a"))
        self.assertNotEqual(node, node._replace(rack="b"))
        self.assertEqual(
            node._replace(port=1)._asdict(), {"id": 1, "host": "h", "port": 1, "running": True, "rack": "a"}
        )
        self.assertEqual(
            repr(pickle.loads(pickle.dumps(node))), "Node(id=1, host='h', port=7001, running=True, rack='a')"
        )
        self.assertEqual([(name, kind) for name, _state, kind in [GroupRow("g", "Empty", "", "share")]], [("g", "")])

    def test_no_further_long_rows(self) -> None:
        """If this failed, another type would depend on its caller's bytecode. New result types are dataclasses."""
        self.assertEqual(
            {cls.__name__ for cls in LongRow.__subclasses__()}, {"Node", "GroupRow", "GroupInfo", "MemberInfo"}
        )


class NameTests(SynchronousTestCase):
    """Former names and import paths."""

    def test_moved_modules(self) -> None:
        """If this failed, a former import path would lead to a name that has moved again."""
        for name in MOVED:
            self.assertTrue(
                [attribute for attribute in vars(import_module(f"nebula.{name}")) if not attribute.startswith("_")],
                name,
            )
        self.assertRaises(ModuleNotFoundError, import_module, "nebula.client.core.nothing")

    def test_moved_script(self) -> None:
        """If this failed, a command that two manuals name would print nothing."""
        with redirect_stdout(StringIO()) as out:
            runpy.run_module("nebula.broker.kafka.rights_reference", run_name="__main__")
        self.flushWarnings()  # runpy warns if the test above has imported it
        self.assertIn("| Produce |", out.getvalue())

    def test_errors(self) -> None:
        """If this failed, `except PollTooRare` would catch nothing,
        or `nebula errors` would not find a name from an old log."""
        for code, former in FORMER_NAMES.items():
            entry = errors.REGISTRY[code]
            self.assertEqual((errors.find(former), errors.find(entry.name)), (entry, entry))
            if code.startswith("NEB-3"):
                self.assertIs(getattr(errors, former), getattr(errors, entry.name))

    def test_stall_timeout(self) -> None:
        """If this failed, one of the setting's two names would be refused, or ignored."""
        for options in ({"patience": 7}, {"stall_timeout": 7}):
            with NebulaClient(**options) as client:
                for settings in (client._core.settings, Settings(**options), replace(Settings(), **options)):
                    self.assertEqual((settings.stall_timeout, settings.patience), (7, 7))
        self.assertRaises(TypeError, NebulaClient, patience=1, stall_timeout=2)

    def test_isr(self) -> None:
        """If this failed, `isr` would name other replicas than the released `in_step`."""
        self.assertEqual((PartitionInfo(0, 1, 1, [1, 2], [1], 0, 0).isr, Quorum([1, 2], [2]).isr), ([1], [2]))

    def test_mocks_and_type_hints(self) -> None:
        """If this failed, `Mock(spec=NebulaClient)` on Python 3.13 would return coroutines,
        or tools could not read the annotations."""
        methods: list[Any] = [aio.Client.consume]
        for kind in NebulaClient, Records, deferred.Client, deferred.Subscription:
            methods += [getattr(kind, name) for name in dir(kind) if not name.startswith("_")]
        self.assertEqual([method for method in methods if inspect.iscoroutinefunction(inspect.unwrap(method))], [])
        self.assertTrue(inspect.iscoroutinefunction(aio.Client.topics))
        self.assertIs(typing.get_type_hints(NebulaClient.describe_topic)["return"], TopicInfo)


class ShareGroupTests(SynchronousTestCase):
    """The start position and the offsets of a new share group."""

    def setUp(self) -> None:
        self.client = self.enterContext(Broker()).client(fetch_max_wait=0.01)
        self.client.create_topic("mails", 1)
        self.client.publish_many("mails", [(None, "old")] * 5)
        self.log: list[str] = []
        self.patch(self.client._core.cluster.environment, "warn", self.log.append)

    @in_tier("gate")
    def test_from_latest(self) -> None:
        """If this failed, a new group could not avoid sending every old mail again."""
        with self.client.consume("mails", group="g", protocol="share", offset="latest") as jobs:
            while not (batch := jobs.poll(0.1)):
                self.client.publish("mails", None, "new")
            jobs.commit()
        self.assertEqual((batch[0].text(), self.log), ("new", []))

    @in_tier("gate")
    def test_from_earliest(self) -> None:
        """If this failed, a new group would begin with a backlog unnoticed,
        or `group_offsets` would not say how far it is."""
        for offset in range(2):
            with self.client.consume("mails", group="g", protocol="share", timeout=PATIENCE) as jobs:
                self.assertEqual(next(jobs).offset, offset)
                jobs.commit()
            self.assertEqual(self.client.group_offsets("g"), {("mails", 0): offset + 1})
        (line,) = self.log
        self.assertIn("starts at the beginning of 'mails', with a backlog of 5 records", line)

    def test_the_name_of_a_consumer_group(self) -> None:
        """If this failed, a worker would wait for jobs indefinitely, without a line in its log."""
        with self.client.consume("mails", group="g", offset="earliest", timeout=PATIENCE) as records:
            next(records)
            records.commit()
        with self.client.consume("mails", group="g", protocol="share") as jobs:
            eventually("the log says why", lambda: jobs.poll(0.01) or "not a share group" in str(self.log))
