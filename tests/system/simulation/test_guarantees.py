"""The figures and tables of docs/reliability.md, in simulated time.
The end of each scene reads all records back and checks them."""

from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.access.acls import AddRules
from tests.cluster.test_acls import READ, rule
from tests.support.simulator.cluster.cluster import DATA
from tests.support.simulator.cluster.member import NEVER
from tests.support.simulator.cluster.partial import PartialFailureWorld
from tests.support.simulator.cluster.scene import Scene

TIER = "full"


def take_down(*members):
    for member in members:
        member.away_s = NEVER
        member.kill()


class FailoverTests(SynchronousTestCase):
    """The leader of a partition with traffic fails."""

    def pause_after(self, fail) -> float:
        """The time until another node serves the partition."""
        with Scene() as scene:
            topic = scene.create("t")
            scene.keep_writing()
            leader, started_at = scene.leader_of(topic), scene.clock.now
            successors = [scene.replica(name, topic) for name in scene.members if name != leader.name]
            leader.away_s = 3.0, 3.0
            fail(leader)
            scene.wait("another node leads", lambda: any(replica.serving for replica in successors))
            pause = scene.clock.now - started_at
        self.assertEqual(scene.writer.failed, {})
        return pause

    def test_planned_shutdown(self) -> None:
        """If this failed, a rolling restart would cost an election timeout for each node."""
        self.assertLess(self.pause_after(lambda leader: leader.restart()), 0.15)

    def test_crash(self) -> None:
        """If this failed, followers would wait for their timeout although the leader's connections are closed."""
        self.assertLess(self.pause_after(lambda leader: leader.kill()), 0.15)

    def test_silence(self) -> None:
        """If this failed, the manual would understate the pause after a hung process or a failed machine."""
        self.assertLess(self.pause_after(lambda leader: leader.machine.process.stand_still()), 2.0)
        self.assertLess(self.pause_after(lambda leader: leader.cut_power()), 2.0)


class ToleranceTests(SynchronousTestCase):
    """The failures that each replication factor tolerates."""

    def test_nodes_down(self) -> None:
        """If this failed, a quorum would refuse writes, or a minority would acknowledge them."""
        for replicas, tolerated in (1, 0), (2, 0), (3, 1), (5, 2):
            with Scene(size=max(3, replicas)) as scene:
                members = list(scene.members.values())[:replicas]
                topic = scene.create("t", on=[peer.name for peer in members])
                take_down(*members[:tolerated])
                scene.publish(topic)
                take_down(members[tolerated])
                scene.writer.publish(topic)
                scene.run_for(3.0)
                self.assertEqual(scene.acks, 1, replicas)
                for member in members:
                    member.start()
            self.assertEqual(scene.acks, 2, replicas)

    def test_disks_lost(self) -> None:
        """If this failed, the loss of these disks, the leader's among them,
        would lose records or leave the partition offline."""
        for replicas, lost in (2, 1), (3, 1), (5, 2):
            with Scene(size=max(3, replicas)) as scene:
                members = list(scene.members.values())[:replicas]
                topic = scene.create("t", on=[peer.name for peer in members])
                scene.publish(topic, 10)
                for member in sorted(members, key=lambda peer: peer.name != scene.leads(topic))[:lost]:
                    member.wipe()
            self.assertEqual(scene.acks, 10, replicas)

    def test_a_corrupt_leader_of_two_replicas(self) -> None:
        """If this failed, `doctor` would advise waiting for an impossible election,
        or the documented recovery would lose records."""
        with PartialFailureWorld(1) as scene:
            topic = scene.create("t", on=["n1", "n2"])
            for _ in range(10):
                scene.publish(topic)
            leader = scene.leader_of(topic)
            follower = scene.members["n2" if leader.name == "n1" else "n1"]
            follower.machine.process.stand_still()
            scene.writer.publish(topic)
            scene.run_for(3.0)
            take_down(leader, follower)
            (segment,) = (file for path, file in leader.machine.files.walk(DATA) if "-t-0/" in path and ".log" in path)
            segment.write(b"corrupt", len(segment.seen.rstrip(b"\0")) * 3 // 4)
            leader.machine.files.excused = True
            leader.start()
            follower.start()
            scene.run_for(8.0)
            verdict = scene.ask(follower, "cluster")["verdict"]
            self.assertEqual(verdict["text"], "t-0 has no leader, and cannot accept writes.")
            self.assertIn("corruption prevents an election for t-0", verdict["todo"])
            leader.wipe()
            leader.start()

    def test_a_topic_that_needs_all_replicas(self) -> None:
        """If this failed, `doctor` would allow a stop that ends the topic's writes,
        and then say that everything works."""
        with PartialFailureWorld(1) as scene:
            topic = scene.create("t", min_insync_replicas="3")
            scene.publish(topic)
            leader = scene.leader_of(topic)
            report = scene.ask(leader, "cluster")
            self.assertEqual([node["may_stop"] for node in report["nodes"]], [False] * 3)
            self.assertIn("A node failure may stop t, whose writes need all replicas", report["verdict"]["text"])
            follower = next(member for member in scene.members.values() if member is not leader)
            take_down(follower)
            scene.run_for(4.0)
            verdict = scene.ask(leader, "cluster")["verdict"]
            self.assertEqual((verdict["status"], verdict["todo"]), ("bad", f"Start {follower.name}."))
            self.assertIn("t-0 cannot accept writes: fewer replicas are in sync than min.insync", verdict["text"])
            follower.start()


class DurabilityTests(SynchronousTestCase):
    """Failures of disks and of the power."""

    def test_the_disk_of_an_idle_node_fails(self) -> None:
        """If this failed, a node with a dead or read-only disk would count as healthy,
        and another one as safe to stop."""
        with Scene() as scene:
            scene.publish(scene.create("t"))
            scene.run_for(12.0)
            member = scene.members["n1"]
            node = member.node
            member.machine.files.failing = member.machine.files.excused = True
            scene.wait("the node stops", lambda: member.node is None, 7.0)
            self.assertEqual(node.exit_code, 5)

    def test_a_corrupt_start_file_of_the_controller(self) -> None:
        """If this failed, the node would end with a traceback, and without advice."""
        with Scene() as scene:
            scene.publish(scene.create("t"))
            member = scene.members["n1"]
            take_down(member)
            files = member.machine.files
            (start,) = (file for path, file in files.walk(DATA) if "/00000000-" in path and path.endswith("/start"))
            start.resize(9)
            files.excused = True
            with capturedLogs() as events:
                member.start()
                scene.wait("the node stops", lambda: member.node is None, 5.0)
            self.assertIn("NEB-1304 the controller's replica", " ".join(str(event["log_format"]) for event in events))
            member.machine.new_disk()
            member.start()

    def test_the_cluster_state(self) -> None:
        """If this failed, a power failure that also destroys a disk would undo acknowledged changes of
        topics, users or ACLs."""
        with Scene() as scene:
            scene.create("t", retention_ms="123456789")
            scene.do(scene.admin.set_password("alice", "only for this test"))
            acl, first = rule(READ, "t"), scene.members["n1"]
            scene.do(first.node.view.submit(AddRules((acl,))))
            for member in scene.members.values():
                (member.wipe if member is first else member.cut_power)()
        for member in scene.members.values():
            state = member.node.view.state
            self.assertEqual(state.topics.topics["t"].configs["retention.ms"], "123456789")
            self.assertEqual((list(state.access.users.credentials), state.access.acls.rules), (["alice"], {acl}))
