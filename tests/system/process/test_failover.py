"""Kills at the worst moments: the controller's leader, everybody at once, a leader that only sleeps."""

import signal

from nebula.records.record import build_batch
from nebula.testing.processes import eventually
from nebula.testing.wireclient import WireClient
from tests.support.process_world import ThreeNodes

TIER = "full"

NOT_LEADER = 6
"""Kafka's NOT_LEADER_OR_FOLLOWER."""
ASKED = ((0, 9), (2, 5), (0, 9))
"""Produce, ListOffsets, Produce."""


class FailoverTests(ThreeNodes):
    """Three nodes."""

    def test_the_controllers_leader_dies_again_and_again(self) -> None:
        """If this failed, losing group 0's leader would lose records or topics, or leave nobody to make new ones."""
        cluster = self.cluster
        self.create("both", 6)
        load = self.load("both", 6)
        for turn in range(3):
            victim = cluster.controller()
            led = [index for index in range(6) if cluster.leader_of("both", index) == victim]
            load.send(60)
            cluster.kill(victim, signal.SIGKILL)
            load.send(60)
            self.create(f"made-without-{turn}", 1)
            self.assertNotEqual(cluster.controller(), victim)
            load.finish()
            cluster.restart(victim)
            self.assertTrue(cluster.leader_of("both", led[0] if led else 0))
        self.check("both", load)
        for index in range(6):
            self.replicas_agree("both", index, len(load.sent[index]))

    def test_everybody_dies_at_once(self) -> None:
        """If this failed, a promise would rest on a process's memory. (Not on fsync: kill -9 spares the page cache.)"""
        self.create("dark", 3)
        load = self.load("dark", 3)
        load.send(200)
        for process in self.cluster.processes.values():
            process.send_signal(signal.SIGKILL)
        for name in self.cluster.names:
            self.cluster.kill(name)
        promised = [dict(acked) for acked in load.acked]
        for name in self.cluster.names:
            self.cluster.spawn(name)
        for name in self.cluster.names:
            self.cluster.wait_ready(name)
        load.send(50)
        load.finish()
        self.check("dark", load)
        for before, after in zip(promised, load.acked, strict=True):
            self.assertEqual(before, {offset: after[offset] for offset in before})

    def test_a_leader_that_slept_through_its_end(self) -> None:
        """If this failed, a leader that was paused would keep acknowledging, or keep records that nobody else has."""
        cluster = self.cluster
        self.create("asleep", 1)
        load = self.load("asleep")
        load.send(100)
        load.finish()
        old = cluster.leader_of("asleep", 0)
        cluster.processes[old].send_signal(signal.SIGSTOP)
        awake = next(name for name in cluster.names if name != old)

        def succeeded() -> bool:
            with WireClient(cluster.client_address(awake)) as client:
                response = client.metadata(["asleep"])
            ports = {broker["node_id"]: broker["port"] for broker in response["brokers"]}
            leader = response["topics"][0]["partitions"][0]["leader_id"]
            return leader > 0 and ports[leader] != cluster.client_address(old)[1]

        eventually("a successor", succeeded)
        queued = self.ask(old, "asleep")
        load.send(100)
        load.finish()
        cluster.processes[old].send_signal(signal.SIGCONT)
        self.check_queued(queued)
        load.send(50)
        load.finish()
        self.check("asleep", load)
        self.replicas_agree("asleep", 0, 250)

    def ask(self, name: str, topic: str) -> list[WireClient]:
        """Requests in the sockets of a node that sleeps: two publishes with a read between."""
        produce = {"name": topic, "partition_data": [{"index": 0, "records": build_batch([(None, b"stale", (), 0)])}]}
        latest = {"partition_index": 0, "current_leader_epoch": -1, "timestamp": -1}
        offsets = {"replica_id": -1, "isolation_level": 0, "topics": [{"name": topic, "partitions": [latest]}]}
        bodies = (
            {"acks": -1, "timeout_ms": 5000, "topic_data": [produce]},
            offsets,
            {"acks": 1, "timeout_ms": 5000, "topic_data": [produce]},
        )
        clients = []
        for (key, version), body in zip(ASKED, bodies, strict=True):
            client = WireClient(self.cluster.client_address(name), 20)
            self.addCleanup(client.close)
            client.send(key, version, body)
            clients.append(client)
        return clients

    def check_queued(self, clients: list[WireClient]) -> None:
        """The sleeper refused all of it."""
        first, offsets, second = (client.answer(*args) for client, args in zip(clients, ASKED, strict=True))
        for answer in (first, second):
            self.assertEqual(answer["responses"][0]["partition_responses"][0]["error_code"], NOT_LEADER)
        row = offsets["topics"][0]["partitions"][0]
        self.assertEqual((row["error_code"], row["offset"]), (NOT_LEADER, -1))

    def test_a_follower_killed_under_load_catches_up(self) -> None:
        """If this failed, a restarted follower would hold other bytes than the leader, and might lead with them."""
        self.create("caught", 1)
        load = self.load("caught")
        load.send(200)
        leader = self.cluster.leader_of("caught", 0)
        victim = next(name for name in self.cluster.names if name != leader)
        self.cluster.kill(victim, signal.SIGKILL)
        load.send(200)
        self.cluster.restart(victim)
        load.send(200)
        load.finish()
        self.check("caught", load)
        self.replicas_agree("caught", 0, 600)

    def test_without_a_majority_nothing_is_promised(self) -> None:
        """If this failed, a minority would acknowledge, and its records would vanish when the others return."""
        cluster = self.cluster
        self.create("minority", 1)
        load = self.load("minority")
        load.send(50)
        load.finish()
        leader = cluster.leader_of("minority", 0)
        others = [name for name in cluster.names if name != leader]
        for name in others:
            cluster.kill(name, signal.SIGKILL)
        load.send(20)
        with self.assertRaises(AssertionError):
            load.finish(4)
        self.assertEqual((len(load.acked[0]), load.errors), (50, []))
        for name in others:
            cluster.spawn(name)
        for name in others:
            cluster.wait_ready(name)
        load.finish()
        self.check("minority", load)
