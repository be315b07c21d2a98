"""The `StormContext` of a storm, with scripted nodes and a mock as its client."""

import os
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import processes
from nebula.testing.history.recorder import History
from nebula.testing.storm import copiers, diagnosis, faults, queue_users, storm, transactors
from nebula.testing.storm.atlas import Atlas
from nebula.testing.storm.timeline import Timeline
from nebula.testing.storm.topics import OperatedTopic, OperatedTopics
from nebula.testing.storm.world import StormContext
from tests.testing.manual_time import ManualTime
from tests.testing.scripted_cluster import ScriptedCluster


def rules(violations):
    return [violation.rule for violation in violations]


class WorldCase(SynchronousTestCase):
    def setUp(self):
        self.time = ManualTime(self, copiers, diagnosis, faults, processes, queue_users, storm, transactors)
        self.time.sleep = lambda seconds: ManualTime.sleep(self.time, max(seconds, 2))  # fewer polls until a timeout
        self.directory = self.mktemp()
        os.mkdir(self.directory)
        self.new_world()

    def new_world(self):
        self.cluster, self.client = ScriptedCluster(self.directory), Mock()
        atlas = Atlas(self.cluster.names)
        timeline = Timeline(lambda _at, _text: None, atlas.calm_since)
        self.world = StormContext(self.cluster, self.client, OperatedTopics(), timeline, atlas, History())

    def add_topic(self, configs=()):
        topic = OperatedTopic("t", 1, 3, dict(configs), self.world.history.topic("t"), self.world.topics.groups)
        self.world.topics.add(topic)
        return topic
