"""Calls between nodes that arrive late, and hellos that change: one scene for each check (call rules 1 to 3)."""

from contextlib import contextmanager
from dataclasses import replace

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.calls.declaration import CALL_NUMBER, peer_call
from nebula.broker.control.controller import CONTROLLER_TOPIC
from nebula.broker.coordinators.calls import reset_share_states, write_markers
from nebula.broker.coordinators.share_states import ShareStates
from nebula.broker.network.call_order import NUMBERED_CALL
from nebula.broker.network.calls import exchange_statuses
from nebula.broker.network.peers import PeerProtocol
from nebula.broker.tiers.calls import announce_local_goals
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.cluster.shares.records import TOPIC as SHARE_STATES
from nebula.cluster.transactions.records import TOPIC as TRANSACTIONS
from nebula.model import TopicPartition
from nebula.wire import errors
from tests.broker.health.fitness.test_fitness import cut, others
from tests.support.simulator.cluster.late_call_worlds import JOBS, QueueStarter
from tests.support.simulator.cluster.late_calls import intercepting
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.tiers import TieredScene
from tests.support.simulator.cluster.users import User

TIER = "full"


class CallScene(Scene):
    """Leaderships stay where a test puts them, and a test can withhold calls."""

    def __init__(self, size=4):
        super().__init__(size=size)
        for member in self.members.values():
            member.settings = replace(member.settings, leader_return=3600.0)

    def leader(self, topic, partition=0):
        if topic != CONTROLLER_TOPIC:
            return super().leader(topic, partition)
        replicas = [member.node.view.controller.replica for member in self.members.values() if member.node is not None]
        return max((replica for replica in replicas if replica.leads), key=lambda replica: replica.term, default=None)

    def leader_named(self, topic):
        self.wait(f"{topic} has a leader", lambda: self.leader(topic) is not None and self.leader(topic).serving)
        return self.members[self.leader(topic).raft.me.node]

    def voters(self, topic):
        return [self.members[voter.node] for voter in self.leader(topic).raft.voters]

    def transfer(self, topic, successor):
        leader, replica = self.leader_named(topic), self.leader(topic)
        if leader is not successor:
            leader.machine.process.later(0.0, lambda: replica.members.transfer(successor.node.identity.me))
            self.wait(f"{successor.name} leads {topic}", lambda: self.leader_named(topic) is successor, 5.0)
        self.run_for(0.3)

    @contextmanager
    def withholding(self, method, caller, receiver):
        """From the first call of `method` on, fail all numbered calls between two nodes.
        Yield a list that gets that first call.

        The receiver gets no call with a higher number, so only the handler's own checks can refuse the first one.
        """
        held = []

        def withholds(call):
            is_on_path = call.receiver is receiver and call.frame["method"] == NUMBERED_CALL
            if not (is_on_path and call.frame["params"][0] == caller.name and (held or call.method == method)):
                return False
            held[:] = held or [call]
            call.fail()
            return True

        with intercepting(self, withholds):
            yield held

    def recorded(self, method, during):
        """The calls of `method` that arrive while `during` runs."""
        calls = []
        with intercepting(self, lambda call: calls.append(call) if call.method == method else None):
            during()
        return calls

    def call(self, caller, send):
        """The outcome of the call that `send` makes with the caller's `Peers`."""
        outcomes = []
        caller.machine.process.later(0.0, lambda: send(caller.node.peers).addBoth(outcomes.append))
        self.wait("the call ends", lambda: outcomes, 15.0)
        return outcomes[0]


class Abort(Exception):
    pass


class Bank(User):
    """A transactional producer.
    The leader of its topic and its coordinator have no replica of each other's partition."""

    def __init__(self, scene):
        super().__init__(scene, "bank", transactional_id="bank")
        scene.create("first")
        scene.do(self.commit("first"))
        self.coordinator, replicas = scene.leader_named(TRANSACTIONS), scene.voters(TRANSACTIONS)
        (self.leader,) = others(scene, *replicas)
        self.followers = [replica for replica in replicas if replica is not self.coordinator]
        scene.create("ledger", on=[member.name for member in (self.leader, *self.followers)])
        scene.transfer("ledger", self.leader)

    async def commit(self, topic="ledger", before_end=lambda: None):
        async with self.client.transaction():
            await self.client.publish(topic, None, "committed")
            before_end()

    def abort_after(self, meanwhile):
        """Write a record, call `meanwhile`, and abort. Return the records that a reader of committed ones gets."""
        written, go_on = [], Deferred()

        async def abort():
            try:
                async with self.client.transaction():
                    written.append(await self.client.publish("ledger", None, "aborted"))
                    await go_on
                    raise Abort
            except Abort:
                await self.pause(0.5)

        async def read():
            async with await self.client.consume("ledger", 0, until_end=True) as records:
                return [record.text() async for record in records]

        self.begin(abort())
        self.cluster.wait("the record is written", lambda: written, 30.0)
        meanwhile()
        self.cluster.run_for(0.5)
        go_on.callback(None)
        self.cluster.wait("the transaction is aborted", lambda: not self.works)
        return self.cluster.do(read())[0]


class MarkerTests(SynchronousTestCase):
    """The marker of a committed transaction arrives during the next one, which is then aborted."""

    def setUp(self):
        self.scene = CallScene().__enter__()
        self.addCleanup(self.scene.__exit__, Abort, None, None)
        self.bank = Bank(self.scene)

    def test_a_marker_from_the_buffer_of_a_cut_link_is_refused(self):
        """If this failed, a link that fails for five seconds would make an aborted record readable."""
        scene, bank = self.scene, self.bank
        scene.do(bank.commit(before_end=lambda: cut(scene, bank.coordinator, bank.leader)))

        def repair():
            self.assertIn(bank.leader.name, bank.coordinator.node.peers.relays)
            self.assertNotEqual(
                scene.recorded(write_markers.name, lambda: (scene.network.repair(), scene.run_for(0.5))), []
            )

        self.assertEqual(bank.abort_after(repair), ["committed"])

    def test_a_marker_for_an_earlier_term_is_refused(self):
        """If this failed, a late marker would end the next transaction after the leadership has moved away and back."""
        scene, bank = self.scene, self.bank
        with scene.withholding(write_markers.name, bank.coordinator, bank.leader) as held:
            scene.do(bank.commit())
            scene.wait("the marker is sent", lambda: held)
            scene.transfer("ledger", bank.followers[0])
            scene.transfer("ledger", bank.leader)

            def deliver():
                held[0].deliver()
                scene.run_for(0.1)
                scene.transfer("ledger", bank.followers[0])

            self.assertEqual(bank.abort_after(deliver), ["committed"])


class ShareStateTests(SynchronousTestCase):
    """A reset of a group's state arrives after the group has acknowledged its jobs."""

    def setUp(self):
        self.scene = scene = CallScene(3).__enter__()
        self.addCleanup(scene.__exit__, Abort, None, None)
        self.starter = QueueStarter(scene)
        scene.do(self.starter.prepare(), self.starter.consume("first"))
        self.coordinator, self.owner, self.third = scene.members.values()
        scene.transfer(OFFSETS, self.coordinator)
        scene.transfer(SHARE_STATES, self.owner)

    def begin_consuming(self, held):
        self.starter.begin(self.starter.consume("workers", 30.0))
        self.scene.wait("the reset is sent", lambda: held)

    def finish_consuming(self):
        self.scene.wait("the jobs are acknowledged", lambda: not self.starter.works)

    def assert_jobs_stay_done(self):
        self.scene.run_for(1.0)
        (lags,) = self.scene.do(self.starter.client.group_lag("workers"))
        self.assertEqual([(row.topic, row.lag) for row in lags], [(JOBS, 0)])

    def test_a_repeated_reset_is_refused(self):
        """If this failed, a link that fails while a group begins to read would make its finished jobs run again."""
        scene = self.scene
        (call,) = scene.recorded(reset_share_states.name, lambda: scene.do(self.starter.consume("workers")))
        call.deliver()
        self.assert_jobs_stay_done()

    def test_a_reset_for_an_earlier_term_is_refused(self):
        """If this failed, a late reset would be executed after the state's leadership has moved away and back."""
        scene = self.scene
        scene.transfer(JOBS, self.third)
        with scene.withholding(reset_share_states.name, self.coordinator, self.owner) as held:
            self.begin_consuming(held)
            scene.transfer(SHARE_STATES, self.third)
            self.finish_consuming()
            scene.transfer(SHARE_STATES, self.owner)
            held[0].deliver()
            scene.run_for(0.5)
        self.assert_jobs_stay_done()

    def test_a_reset_of_an_earlier_coordinator_is_refused(self):
        """If this failed, a late reset would be executed after the group has begun under its next coordinator."""
        scene = self.scene
        scene.transfer(JOBS, self.third)
        with scene.withholding(reset_share_states.name, self.coordinator, self.owner) as held:
            self.begin_consuming(held)
            scene.transfer(OFFSETS, self.third)
            self.finish_consuming()
            held[0].deliver()
            scene.run_for(0.5)
        self.assert_jobs_stay_done()

    def test_an_earlier_coordinator_stops_repeating_its_reset(self):
        """If this failed, a deposed coordinator would reset a group at the state's next owner,
        which knows no later coordinator."""
        scene = self.scene
        scene.transfer(JOBS, self.third)
        node = self.coordinator.node
        row = ["workers", node.view.topic(JOBS).topic_id, 0, 1, 0]
        reset = Deferred().addCallback(
            lambda shard: Deferred.fromCoroutine(node.broker.shares.states.reset("begin", [row], shard))
        )
        with scene.withholding(reset_share_states.name, self.coordinator, self.owner) as held:
            self.coordinator.machine.process.later(0.0, lambda: reset.callback(node.coordinators.shard("workers")))
            scene.wait("the reset is sent", lambda: held)
            scene.transfer(OFFSETS, self.third)
            scene.do(self.starter.consume("workers"))
            scene.transfer(SHARE_STATES, self.third)
        self.assert_jobs_stay_done()
        self.assertEqual(self.successResultOf(reset), [errors.NOT_COORDINATOR])

    def test_the_deletion_of_a_state_precedes_the_next_group_of_that_name(self):
        """If this failed, a repeated deletion would remove the state of a group that was created again meanwhile."""
        scene, reset = self.scene, ShareStates.reset
        scene.do(self.starter.consume("workers"))

        async def slow_deletion(states, what, *extra):
            if what == "end":
                await self.starter.pause(0.8)
            return await reset(states, what, *extra)

        self.patch(ShareStates, "reset", slow_deletion)
        scene.do(self.starter.client.delete_group("workers"), self.starter.consume("workers"))
        self.assert_jobs_stay_done()


@peer_call("delete", CALL_NUMBER)
def delete(name: str, /) -> None:
    """A call that must not be executed late."""


class RelayTests(SynchronousTestCase):
    """The calls that a relay passes on, and those that the receiver accepts from it."""

    def test_a_call_without_a_number(self):
        """If this failed, a relay would pass on a call whose late copy its receiver cannot recognize."""
        with CallScene(3) as scene:
            params = ["n3", "write_markers", []]
            refused = scene.call(scene.members["n1"], lambda peers: peers.call_directly("n2", "forward", params))
            self.assertIn("is not relayed", str(refused.value))

    def test_a_call_in_a_paused_relay_is_refused_once_the_path_has_changed(self):
        """If this failed, a call that had long timed out, such as a topic's deletion,
        would be executed when its relay resumes."""
        with CallScene(5) as scene:
            *_, caller, receiver = sorted(
                scene.members.values(), key=lambda member: member.node.view.controller.replica.leads, reverse=True
            )
            executed, peers = [], caller.node.peers
            delete.serve(receiver.node.calls, executed.append)
            self.patch(caller.node.clock, "tick", lambda *_args: None)  # its calls every 10 s have higher numbers too
            cut(scene, caller, receiver)
            scene.wait("calls are relayed", lambda: receiver.name in peers.relays, 10.0)
            scene.run_for(2.0)
            self.patch(caller.node.membership.announcements, "announce_all", lambda _name: None)
            relay = scene.members[peers.relays[receiver.name].through]
            relay.machine.process.stand_still()
            caller.machine.process.later(0.0, lambda: peers.call(receiver.name, "delete", "late").addErrback(str))
            scene.run_for(5.0)
            self.assertNotEqual(peers.relays[receiver.name].through, relay.name)
            self.assertEqual(
                len(scene.recorded("delete", lambda: (relay.machine.process.go_on(), scene.run_for(0.5)))), 1
            )
            scene.call(caller, lambda peers: peers.call(receiver.name, "delete", "in time"))
            self.assertEqual(executed, ["in time"])


class StatusTests(SynchronousTestCase):
    def test_a_late_status_does_not_replace_a_later_one(self):
        """If this failed, a node whose disk has failed since could be taken for fit, and be handed partitions."""
        with CallScene(3) as scene:
            call = scene.recorded(exchange_statuses.name, lambda: scene.run_for(1.1))[0]
            sender, links = call.params[0][0], call.receiver.node.fitness.links
            call.params[0][1] = ["outdated"]
            scene.run_for(1.1)
            call.deliver()
            scene.run_for(0.00001)
            self.assertEqual(links.statuses[sender].unfit, [])


class LocalGoalTests(SynchronousTestCase):
    def test_a_late_goal_does_not_lower_a_later_one(self):
        """If this failed, a follower would keep segments that the store has, until its leader uploads more."""
        with TieredScene() as scene:
            topic = scene.create("t", remote_storage_enable="true")
            scene.publish(topic, 5)
            scene.run_for(3.0)
            follower = others(scene, scene.leader_of(topic))[0]
            replica = scene.replica(follower.name, topic)
            self.patch(follower.node.tiers, "_clean", lambda _replica: None)
            for goal in (4, 2):
                self.successResultOf(follower.node.calls.answer(announce_local_goals.name, [[replica.group, goal]]))
            goal, replica.local_goal = replica.local_goal, 0
            self.assertEqual(goal, 4)


class HelloTests(SynchronousTestCase):
    """Peers learn every change of a node's hello."""

    def test_a_node_that_opens_its_replicas_before_a_peer_responds_catches_up(self):
        """If this failed, a node that restarts on a busy machine would get no records from one of its peers,
        permanently."""
        with CallScene(3) as scene:
            topic = scene.create("t")
            leader = scene.leader_of(topic)
            node = others(scene, leader)[0]
            node.away_s = 3.0, 3.0
            node.kill()
            scene.publish(topic, 5)
            scene.wait("the node starts", lambda: node.node is not None)
            receive, held = PeerProtocol.frame_received, []

            def hold_responses(protocol, frame):
                if (
                    protocol.peers is node.node.peers
                    and protocol.link is not None
                    and protocol.link.name == leader.name
                ):
                    return held.append((protocol, memoryview(bytes(frame))))
                return receive(protocol, frame)

            holding = self.patch(PeerProtocol, "frame_received", hold_responses)
            peers = node.node.peers
            opening = self.patch(peers, "hello", lambda hello=peers.hello: {**hello(), "opening": True})
            scene.run_for(0.7)
            self.assertEqual((len(held), leader.node.host.presence.opening), (2, {node.name}))
            opening.restore()
            node.machine.process.later(0.0, peers.greet_again)
            scene.run_for(0.01)
            holding.restore()
            for protocol, frame in held:
                node.machine.process.later(0.0, lambda each=protocol, data=frame: receive(each, data))
            tp = TopicPartition("t", 0)
            scene.wait("the node catches up", lambda: node.node.replicas.by_name[tp].end == scene.leader("t").end, 3.0)

    def test_every_field_reaches_a_peer_that_the_node_cannot_dial(self):
        """If this failed, a peer would keep an outdated hello for as long as nobody announces the change,
        or one direction is cut."""
        with CallScene(3) as scene:
            node, peer, third = scene.members.values()
            scene.network.no_dialling.add((node.machine.address, peer.machine.address))
            scene.wait("its connections are lost", lambda: not node.node.peers.up(peer.name), 15.0)
            peers = node.node.peers
            self.patch(peers, "hello", lambda hello=peers.hello: {**hello(), "tier": "s3://changed"})
            scene.run_for(1.5)
            self.assertEqual(
                [member.node.peers.hellos()[node.name]["tier"] for member in (peer, third)], ["s3://changed"] * 2
            )

    def test_an_unchanged_hello_is_not_repeated(self):
        """If this failed, each node would announce all its leaderships to every peer once a second."""
        with CallScene(3) as scene:
            scene.run_for(2.0)
            met = []
            self.patch(scene.members["n1"].node.peers, "on_met", met.append)
            scene.run_for(3.0)
            self.assertEqual(met, [])
