"""The warnings about deprecated names, and the classes that report a public module."""

import pickle
import sys
import typing
import warnings
from dataclasses import replace
from importlib import import_module
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.monitoring.node_status import constant_facts
from nebula.broker.settings import NodeSettings
from nebula.client import (
    AclFilter,
    Consume,
    Message,
    NebulaClient,
    PendingSchedule,
    Settings,
    TopicInfo,
    TopicSchedules,
)
from nebula.compat.exports import DEFINING_MODULES
from nebula.raft.node import RaftNode
from nebula.storage import NebulaLog

TIER = "quick"


class WarningTests(SynchronousTestCase):
    def assert_warned(self, *messages):
        warned = [(each["category"], each["message"], each["filename"]) for each in self.flushWarnings()]
        self.assertEqual(warned, [(DeprecationWarning, message, __file__) for message in messages])

    def test_a_renamed_setting(self):
        """If this failed, a warning would lack the version, the replacement, or the line that has to change."""
        NebulaClient(patience=7).close()
        self.assertEqual(replace(Settings(), patience=7).patience, 7)
        self.assert_warned(*["patience is deprecated since Nebula 0.3.0: use stall_timeout"] * 3)

    def test_a_moved_module(self):
        """If this failed, a program would not learn the current import path."""
        successor = import_module("nebula.broker.network.peers")
        with mock.patch.dict(sys.modules):
            sys.modules.pop("nebula.broker.peers", None)
            self.assertIs(import_module("nebula.broker.peers"), successor)
        self.assertEqual(successor.__spec__.name, "nebula.broker.network.peers")
        self.assert_warned(
            "nebula.broker.peers is deprecated since Nebula 0.1.0: import from nebula.broker.network.peers"
        )

    def test_a_name_that_only_a_moved_module_has(self):
        """If this failed, a program that imports a former name would break, or not learn of the current one."""
        with mock.patch.dict(sys.modules):
            sys.modules.pop("nebula.client.core.acls", None)
            self.assertIs(import_module("nebula.client.core.acls").Wanted, AclFilter)
        self.assertEqual(len(self.flushWarnings()), 1)

    def test_a_renamed_method(self):
        """If this failed, a call by the former name would have no effect, or issue no warning."""
        node = mock.Mock(_out=[], _durable=None, ballot=None)
        RaftNode.say(node, "n2", "message")
        self.assertEqual(node._out, [("n2", "message")])
        self.assert_warned("say is deprecated since Nebula 0.7.0: use promise")

    def test_an_ignored_argument(self):
        """If this failed, a program would not learn that its argument has no effect."""
        disk = mock.Mock(**{"read_file.side_effect": FileNotFoundError})
        with self.assertRaises(FileNotFoundError):
            NebulaLog.open(disk, "log", segment_bytes=1, spares=object())
        self.assert_warned("spares is deprecated since Nebula 0.3.0: omit it, because it has no effect")

    def test_a_line_warns_once(self):
        """If this failed, a deprecated call in a loop would flood the program's log."""
        self.enterContext(mock.patch.dict(globals(), __warningregistry__={}))  # trial disables it
        with warnings.catch_warnings(record=True, action="default") as caught:
            for _ in range(3):
                Settings(patience=7)
        self.assertEqual(len(caught), 1)

    def test_a_former_name_in_a_config_file(self):
        """If this failed, a node would warn about its own code because of a name in its configuration."""
        settings = NodeSettings(node="n1", max_partitions=5, given=frozenset({"partitions_most"}))
        self.assertEqual(constant_facts(settings, [])["settings"], {"partitions_most": "5"})
        self.assert_warned()


class ExportTests(SynchronousTestCase):
    def test_pickles_name_the_public_module(self):
        """If this failed, moving a file would make stored pickles unreadable."""
        self.assertIn(b"nebula.client\nTopicInfo", pickle.dumps(TopicInfo, protocol=0))

    def test_annotations_still_resolve(self):
        """If this failed, pydantic and FastAPI could not use a result of the client as a field or a response."""
        for cls in (Consume, Message, PendingSchedule, TopicInfo, TopicSchedules):
            defining = vars(sys.modules[DEFINING_MODULES[cls]])
            self.assertEqual(typing.get_type_hints(cls), typing.get_type_hints(cls, defining, {}))
