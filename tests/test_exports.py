"""The classes that report a public module."""

import pickle
import sys
import typing

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import (
    Consume,
    Message,
    PendingSchedule,
    TopicInfo,
    TopicSchedules,
)
from nebula.exports import DEFINING_MODULES

TIER = "quick"


class ExportTests(SynchronousTestCase):
    def test_pickles_name_the_public_module(self):
        """If this failed, moving a file would make stored pickles unreadable."""
        self.assertIn(b"nebula.client\nTopicInfo", pickle.dumps(TopicInfo, protocol=0))

    def test_annotations_still_resolve(self):
        """If this failed, pydantic and FastAPI could not use a result of the client as a field or a response."""
        for cls in (Consume, Message, PendingSchedule, TopicInfo, TopicSchedules):
            defining = vars(sys.modules[DEFINING_MODULES[cls]])
            self.assertEqual(typing.get_type_hints(cls), typing.get_type_hints(cls, defining, {}))
