"""What tools see of the clients, and where a new share group starts."""

import inspect
import typing
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import (
    NebulaClient,
    PartitionInfo,
    Quorum,
    Records,
    TopicInfo,
    aio,
    deferred,
)
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.client.test_contract import PATIENCE
from tests.support.tiers import in_tier

TIER = "quick"


class NameTests(SynchronousTestCase):
    def test_isr(self) -> None:
        """If this failed, `isr` would name other replicas than `in_step`."""
        self.assertEqual((PartitionInfo(0, 1, 1, [1, 2], [1], 0, 0).isr, Quorum([1, 2], [2]).isr), ([1], [2]))

    def test_mocks_and_type_hints(self) -> None:
        """If this failed, `Mock(spec=NebulaClient)` would return coroutines,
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
