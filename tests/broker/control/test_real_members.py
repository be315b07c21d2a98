"""Nodes that come and go: a wiped disk, a fourth and a fifth node, a planned stop."""

import signal
from urllib.request import urlopen

from nebula.broker.control.replica_mover import CATCHING_UP
from nebula.client.core.connections import apis
from nebula.testing.processes import ProcessCluster, eventually
from nebula.testing.wireclient import WireClient
from tests.support.process_world import ThreeNodes, membership, voter_of

TIER = "full"


class MemberTests(ThreeNodes):
    """Three nodes to begin with."""

    def test_a_wiped_node_is_promoted_by_itself(self) -> None:
        """If this fails, a replaced disk stays a learner indefinitely, or votes with an empty log;
        the next loss is then fatal."""
        cluster = self.cluster
        self.create("kept", 1)
        load = self.load("kept")
        load.send(300)
        load.finish()
        leader = cluster.leader_of("kept", 0)
        victim, other = (name for name in cluster.names if name != leader)
        old = voter_of(cluster, victim)
        cluster.kill(victim)
        cluster.wipe(victim)
        cluster.restart(victim)
        new = voter_of(cluster, victim)
        self.assertNotEqual(old, new)
        for suffix in ("-kept-0", "-controller"):
            expected = {voter_of(cluster, name) for name in cluster.names}
            eventually(
                f"{new} votes in {suffix}",
                lambda: membership(cluster, leader, suffix) == (expected, set()),
            )
        self.replicas_agree("kept", 0, 300)
        cluster.kill(other)  # from here on nothing is acknowledged without the node that was wiped
        load.send(100)
        load.finish()
        self.create("new-one", 1)
        cluster.restart(other)
        self.check("kept", load)

    def test_disks_are_replaced_in_turn(self):
        """If this failed, a script that waits for `/readyz` before it replaces the next disk would lose the quorum."""
        cluster = self.cluster
        self.create("kept", 12)
        load = self.load("kept")
        load.send(300)
        load.finish()
        for name in cluster.names:
            cluster.kill(name)
            cluster.wipe(name)
            cluster.spawn(name)
            url = f"http://127.0.0.1:{cluster.port(name) + 3000}/readyz"
            eventually(f"{name} is ready", lambda: urlopen(url, timeout=20).read())
        self.check("kept", load)

    def test_moves_to_a_hung_node_block_no_others(self):
        """If this failed, learners that receive nothing would use up their leader's limit of new replicas."""
        cluster = self.cluster
        leader = cluster.controller()
        hung, healthy = (name for name in cluster.names if name != leader)
        client = cluster.client(leader)
        self.addCleanup(client.close)
        ids = {cluster.node_of(row["node_id"]): row["node_id"] for row in client.metadata([])["brokers"]}
        targets = dict(enumerate([hung] * CATCHING_UP + [healthy]))
        placed = [{"partition_index": index, "broker_ids": [ids[leader]]} for index in targets]
        topic = {"name": "moved", "num_partitions": -1, "replication_factor": -1, "assignments": placed}
        client.call(apis.CREATE_TOPICS, 5, {"timeout_ms": 30_000, "topics": [topic]})
        for index in targets:
            cluster.leader_of("moved", index)
        cluster.processes[hung].send_signal(signal.SIGSTOP)
        self.addCleanup(cluster.processes[hung].send_signal, signal.SIGCONT)
        moves = [{"partition_index": index, "replicas": [ids[name]]} for index, name in targets.items()]
        request = {"timeout_ms": 30_000, "topics": [{"name": "moved", "partitions": moves}]}
        client.call(apis.ALTER_REASSIGNMENTS, 0, request)

        def moving():
            topics = client.call(apis.LIST_REASSIGNMENTS, 0, {"topics": None})["topics"]
            return {row["partition_index"] for each in topics for row in each["partitions"]}

        eventually("only the moves to the hung node remain", lambda: moving() == set(range(CATCHING_UP)), 20)
        cluster.processes[hung].send_signal(signal.SIGCONT)
        eventually("all moves end", lambda: not moving())

    def test_a_fourth_and_a_fifth_node_join(self) -> None:
        """If this fails, a cluster cannot grow, a newcomer forms one of its own,
        or group 0 gets an even number of voters."""
        cluster = self.cluster
        self.create("grown", 3)
        load = self.load("grown", 3)
        load.send(100)
        load.finish()
        for name, voters in (("n4", 3), ("n5", 5)):
            self.join(name)
            with WireClient(cluster.client_address(name)) as client:
                topics = client.metadata(None)["topics"]
            self.assertIn("grown", [topic["name"] for topic in topics])
            self.create(f"with-{name}", 5)
            self.assertTrue({leader for leader, _epoch in self.leaders(name, f"with-{name}").values()})
            leader = cluster.controller()
            expected = voters if voters > 3 else 0  # nothing was changed, so nothing is in the log
            eventually(
                f"{voters} voters of group 0",
                lambda: len(membership(cluster, leader, "-controller")[0]) in (expected, voters),
            )
        load.send(100)
        load.finish()
        self.check("grown", load)
        self.assertIn("n5", {name for name, _epoch in self.leaders("n1", "with-n5").values()})

    def test_nodes_missing_from_the_peer_lists(self) -> None:
        """If this failed, a node could not join by the address of one other, or come back on another address."""
        cluster = self.cluster
        self.create("found", 3)
        load = self.load("found", 3)
        cluster.flags["n4"] = ["--peers", f"n1:127.0.0.1:{cluster.port('n1')}"]
        self.join("n4")
        ports = {name: cluster.port(name) for name in cluster.names}
        self.patch(cluster, "port", ports.__getitem__)
        for name in ("n4", "n2"):
            load.send(50)
            load.finish()
            cluster.kill(name)
            ports[name] += 5  # still within what this cluster has claimed
            cluster.restart(name)
        cluster.kill("n3")  # from here on nothing is decided without the one that has moved
        self.create("later", 1)
        load.send(50)
        load.finish()
        cluster.restart("n3")

    def join(self, name: str) -> None:
        """A node that was not there at the cluster's birth."""
        cluster: ProcessCluster = self.cluster
        cluster.names.append(name)
        cluster.restart(name)

    def test_a_planned_stop_hands_over_first(self) -> None:
        """If this fails, a planned restart is as bad as a crash: an election, and a suspicion that has to run out."""
        cluster = self.cluster
        self.create("planned", 3)
        load = self.load("planned", 3)
        load.send(100)
        load.finish()
        for _turn in range(3):
            victim = cluster.controller()
            witness = next(name for name in cluster.names if name != victim)
            # The witness may have come back just now, and hears of the leaders one by one.
            before = eventually("all leaders", lambda: self.all_leaders(witness, "planned", 3))
            load.send(50)
            self.assertIn(cluster.kill(victim, signal.SIGTERM), (0, -signal.SIGTERM))
            # Its process is gone: the first word of the others already names successors, each of the very next term.
            now = self.leaders(witness, "planned")
            self.assertEqual(set(now), set(before))
            for index, (name, epoch) in before.items():
                self.assertEqual(now[index][1], epoch + 1 if name == victim else epoch, (index, before, now))
                self.assertNotEqual(now[index][0], victim)
            load.send(50)
            load.finish()
            eventually("word of its leave", lambda: f"{victim} left" in cluster.log(witness))
            # A restart in an earlier turn may have caused a brief suspicion, which an "alive" has ended.
            since_alive = cluster.log(witness).rpartition(f"{victim} alive")[2]
            self.assertNotIn(f"{victim} suspect", since_alive)
            cluster.restart(victim)
        self.check("planned", load)

    def all_leaders(self, name: str, topic: str, partitions: int) -> dict[int, tuple[str, int]] | None:
        """Wait until every partition has a leader, and return the result of `leaders`."""
        current = self.leaders(name, topic)
        return current if len(current) == partitions else None

    def test_leaders_go_back(self) -> None:
        """If this fails, after a night of restarts one node leads everything, and the others wait for it."""
        cluster = self.cluster
        self.create("spread", 6)

        def at_home() -> bool:
            with cluster.any_client() as client:
                rows = client.metadata(["spread"])["topics"][0]["partitions"]
            return len(rows) == 6 and all(row["leader_id"] == row["replica_nodes"][0] for row in rows)

        eventually("each partition is led by its first replica", at_home, 60)
        self.assertEqual({name for name, _epoch in self.leaders("n1", "spread").values()}, set(cluster.names))
        cluster.kill("n2")
        eventually("successors", lambda: "n2" not in {name for name, _ in self.leaders("n1", "spread").values()})
        self.assertEqual(len(self.leaders("n1", "spread")), 6)
        cluster.restart("n2")
        eventually("n2 leads again what it led", at_home, 60)
