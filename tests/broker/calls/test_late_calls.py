"""Simulated worlds in which calls between nodes arrive late or twice,
and scenes for the calls that name a leader's term."""

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.calls import forward_coordinator_request
from nebula.broker.control.calls import submit_command
from nebula.broker.control.controller import CONTROLLER_TOPIC
from nebula.broker.http.rest.calls import change_schema_registry
from nebula.broker.kafka.calls import publish_batch
from nebula.broker.mirrors.calls import apply_mirrored_offsets, apply_mirrored_queues
from nebula.broker.mirrors.group_offsets import SourceOffset
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.model import NotLeading, TopicPartition
from nebula.schemas.store import SCHEMAS_TOPIC
from tests.broker.calls.test_late_call_scenes import CallScene
from tests.support.simulator.cluster import overwriters
from tests.support.simulator.cluster.late_calls import never_late
from tests.support.simulator.cluster.mirror_source import NAME
from tests.support.simulator.cluster.mirrors import MirrorScene
from tests.support.simulator.kinds import LATE_CALLS

TIER = "full"

SEEDS = {"late calls": 5, "late writes of nodes": 3}
"""The other kinds play two seeds."""
MAX_RARE_CALLS = 8
"""Some calls are late in one world of twenty, so only a soak requires all of them."""


class LateCallTests(SynchronousTestCase):
    def test_seeds_hold(self) -> None:
        """If this failed, a late call would tear a transaction, reset a queue or undo a write,
        or no world would test a call."""
        late = Counter[str]()
        for kind, make in LATE_CALLS.items():
            for seed in range(SEEDS.get(kind, 2)):
                world = make(seed)
                world.run()
                late += world.late.counts
        self.assertLessEqual(len(never_late(late)), MAX_RARE_CALLS, never_late(late))

    def test_first_commit_during_a_retention_check(self) -> None:
        """If this failed, the soak would blame a check that had its responses before a group's first commit."""
        world = LATE_CALLS["late calls"](700006)
        world.run()
        self.assertEqual(world.history.judge(), [])


class LeaderTermTests(SynchronousTestCase):
    """A node's first write of a key arrives after its second, when the leadership has moved away and back."""

    def assert_late_write_is_refused(self, write, call, topic):
        with CallScene(3) as scene:
            caller, leader, third = scene.members.values()
            writers = overwriters.Overwriters(scene)
            scene.do(writers.prepare())
            writers.start(caller, write)
            scene.wait("the topic of the leader exists", writers.is_idle)
            scene.transfer(topic, leader)
            with scene.withholding(call.name, caller, leader) as held:
                writers.start(caller, write)
                scene.wait("the first write is sent", lambda: held)
                scene.transfer(topic, third)
                scene.wait("both writes are confirmed", writers.is_idle)
                scene.transfer(topic, leader)
                held[0].deliver()
                scene.run_for(1.0)
            scene.run_for(1.5)
            scene.do(writers.inspect())

    def test_a_late_command_is_refused(self):
        """If this failed, a command that had waited at a paused node would undo later ones."""
        self.assert_late_write_is_refused(overwriters.configure, submit_command, CONTROLLER_TOPIC)

    def test_a_late_record_is_refused(self):
        """If this failed, a record that a node has published would be repeated after its next one."""
        self.assert_late_write_is_refused(overwriters.publish, publish_batch, overwriters.TOPIC)

    def test_a_late_change_of_the_registry_is_refused(self):
        """If this failed, a subject would return to an earlier config."""
        self.assert_late_write_is_refused(overwriters.set_alias, change_schema_registry, SCHEMAS_TOPIC)

    def test_a_late_action_of_the_console_is_refused(self):
        """If this failed, a group would return to the offsets of an earlier reset."""
        self.assert_late_write_is_refused(overwriters.reset_group, forward_coordinator_request, OFFSETS)


class MirroredOffsetTests(SynchronousTestCase):
    def test_offsets_of_an_earlier_controller_are_refused(self):
        """If this failed, a deposed controller could move a group back just before its mirror is promoted."""
        events = TopicPartition("events", 0)
        with MirrorScene() as scene:
            old, node = scene.old, scene.members["n1"].node
            scene.do(old.client.create_topic("events", 1, 1), old.client.publish_many("events", [(None, "v")] * 5))
            scene.do(old.commit("billing", events, 4), scene.new.order("create"), old.pause(8.0))
            earlier, rows = node.view.controller.replica.term - 1, [SourceOffset(*events, 1, "", 5, False)]
            late = node.calls.ask("n1", apply_mirrored_offsets, earlier, NAME, [("billing", rows)], [])
            self.failureResultOf(late, NotLeading)
            self.failureResultOf(node.calls.ask("n1", apply_mirrored_queues, earlier, NAME, "mailers", []), NotLeading)
            self.assertEqual(scene.get(scene.new.client.group_offsets("billing")), {events: 4})
