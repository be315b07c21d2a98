"""Scheduled records on simulated nodes: never early, and once each while nodes fail."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.clock import pause
from nebula.broker.schedules.transactions import DeliveryProducer
from nebula.cluster.commands import DeleteTopic
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from nebula.records.schedules import Schedule
from tests.support.simulator.cluster.machine import EPOCH_S
from tests.support.simulator.cluster.scene import Scene

TIER = "full"


def now(scene):
    return EPOCH_S + scene.clock.now


def delivered(scene):
    records = []

    async def read():
        async for record in await scene.admin.consume("jobs", until_end=True):
            records.append(record)

    scene.do(read())
    return records


def status(scene):
    return scene.do(scene.admin.schedules("jobs"))[0][0]


class DeliveryTests(SynchronousTestCase):
    def test_each_record_arrives_once_and_never_early_while_leaders_fail(self) -> None:
        """If this failed, a crash in the middle of a delivery would lose or repeat a record,
        or a record would come early."""
        with Scene() as scene:
            scene.do(scene.admin.create_topic("jobs", 3, 3))
            due = {str(number): now(scene) + 2 + number / 10 for number in range(100)}
            scene.do(*(scene.admin.publish("jobs", key, key, at=at) for key, at in due.items()))

            def delivering():
                nodes = [member for member in scene.members.values() if member.node is not None]
                return [node for node in nodes if any(s._taken for s in node.node.schedules.schedulers.values())]

            for delay in (0.001, 0.005, 0.01, 0.02):
                scene.wait("a delivery begins", delivering)
                leader = delivering()[0]
                scene.run_for(delay)
                leader.kill()
                scene.wait("the node is back", lambda leader=leader: leader.node and leader.node.view.caught_up)
            scene.run_for(12)
            self.assertEqual(status(scene).pending, 0)
            records = delivered(scene)
            self.assertEqual(sorted(record.text() for record in records), sorted(due))
            self.assertEqual([record for record in records if record.timestamp < due[record.text()] * 1000], [])

    def test_a_missing_or_refusing_target_loses_nothing(self) -> None:
        """If this failed, a deleted topic or one invalid record would lose schedules, block others,
        or go unreported."""
        with Scene() as scene:
            admin = scene.admin
            scene.do(admin.create_topic("jobs", 1, 3))
            scene.do(admin.publish("jobs", "k", "refused", partition=1, at=now(scene) + 3))
            scene.do(admin.publish("jobs", "k", "accepted", at=now(scene) + 4))
            view = scene.members["n1"].node.view
            scene.members["n1"].machine.process.later(0.0, lambda: view.submit(DeleteTopic("jobs")))  # as 0.4.0 does
            scene.run_for(6)
            missing = status(scene)
            self.assertEqual(
                (missing.state, missing.due, missing.error), ("failing", 2, "the topic jobs does not exist")
            )
            scene.do(admin.create_topic("jobs", 1, 3))
            scene.run_for(3)
            self.assertEqual([record.text() for record in delivered(scene)], ["accepted"])
            self.assertIn("jobs has no partition 1", status(scene).error)
            scene.do(admin.add_partitions("jobs", 2))
            scene.run_for(3)
            self.assertEqual(sorted(record.text() for record in delivered(scene)), ["accepted", "refused"])
            self.assertEqual((status(scene).state, status(scene).pending), ("running", 0))

    def test_the_status_includes_acknowledged_schedules(self) -> None:
        """If this failed, the status would lack the schedules that were written while the leader waited for
        its coordinator."""
        ready = DeliveryProducer.ready

        async def slowly(producer):
            await pause(producer._clock, 1.5)
            return await ready(producer)

        self.patch(DeliveryProducer, "ready", slowly)
        with Scene() as scene:
            scene.do(scene.admin.create_topic("jobs", 1, 3))
            for _ in range(2):
                scene.do(scene.admin.publish("jobs", "k", "v", at=now(scene) + 3600))
            self.assertEqual(status(scene).pending, 2)

    def test_a_schedule_that_changes_during_its_delivery(self) -> None:
        """If this failed, a delivery's tombstone would delete a replacement,
        or a cancelled or replaced record would arrive."""
        append_here, changes = DeliveryProducer.append_here, []

        async def change_first(producer, replica, batch):
            while changes:
                schedule_id, value, headers = changes.pop()
                record = build_batch([(schedule_id, value, headers, int(now(scene) * 1000))])
                await replica.append(memoryview(record), read_header(record))
            return await append_here(producer, replica, batch)

        self.patch(DeliveryProducer, "append_here", change_first)
        with Scene() as scene:
            scene.do(scene.admin.create_topic("jobs", 1, 3))
            due = now(scene) + 3
            scene.do(*(scene.admin.publish("jobs", "k", name, at=due, schedule_id=name) for name in "abc"))
            changes += [(b"a", *Schedule(int(due + 4) * 1000, None, b"replacement", ()).stored()), (b"b", None, ())]
            scene.run_for(due + 2 - now(scene))
            self.assertEqual(([record.text() for record in delivered(scene)], status(scene).pending), (["c"], 1))
            scene.run_for(4)
            self.assertEqual([record.text() for record in delivered(scene)], ["c", "replacement"])
