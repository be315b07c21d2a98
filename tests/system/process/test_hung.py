"""Frozen nodes (SIGSTOP) keep their connections open but do not respond. The other nodes continue without them."""

import signal

from nebula.client import NebulaClient
from nebula.testing.processes import eventually
from nebula.testing.wireclient import WireClient
from tests.support.apis import Api
from tests.support.process_world import ThreeNodes

TIER = "full"


class HungTests(ThreeNodes):
    """Three nodes, a topic with a partition led by each."""

    def freeze(self, name: str) -> None:
        process = self.cluster.processes[name]
        process.send_signal(signal.SIGSTOP)
        self.addCleanup(lambda: process.poll() is None and process.send_signal(signal.SIGCONT))

    def thaw(self, name: str) -> None:
        self.cluster.processes[name].send_signal(signal.SIGCONT)

    def spread(self, topic: str) -> dict[int, tuple[str, int]]:
        """Create it; its leaders once every node leads a partition."""
        self.create(topic, 3)

        def settled() -> dict[int, tuple[str, int]] | None:
            current = self.leaders("n1", topic)
            return current if {name for name, _epoch in current.values()} == set(self.cluster.names) else None

        found: dict[int, tuple[str, int]] = eventually("a leader on every node", settled)
        return found

    def test_a_frozen_follower_costs_nobody_else_anything(self) -> None:
        """If this fails, a follower that hangs deposes leaders,
        or holds up acknowledgements of partitions it does not lead."""
        before = self.spread("frozen")
        victim = before[2][0]
        load = self.load("frozen", 3)
        load.send(50)
        load.finish()
        others = [index for index, (name, _epoch) in before.items() if name != victim]
        self.freeze(victim)
        load.send_to(others, 500)
        load.finish()
        witness = before[others[0]][0]
        now = self.leaders(witness, "frozen")
        self.assertEqual([now[index] for index in others], [before[index] for index in others])
        eventually("the frozen replicas are said to be away", lambda: self.in_sync_counts(witness, "frozen") == {2})
        self.thaw(victim)
        load.send(50)
        load.finish()
        self.check("frozen", load)
        for index in range(3):
            self.replicas_agree("frozen", index, len(load.sent[index]))

    def in_sync_counts(self, name: str, topic: str) -> set[int]:
        """Return the number of in-sync replicas that a node reports for the topic's partitions."""
        with WireClient(self.cluster.client_address(name)) as client:
            rows = client.metadata([topic], create=False)["topics"][0]["partitions"]
        return {len(row["isr_nodes"]) for row in rows}

    def test_a_frozen_leader_is_replaced_once(self) -> None:
        """If this fails, a leader that hangs leaves its partition silent, or unseats leaders of other partitions."""
        before = self.spread("stuck")
        victim = self.cluster.controller()  # the hardest: it leads group 0 as well
        led = [index for index, (name, _epoch) in before.items() if name == victim]
        others = [index for index in before if index not in led]
        witness = before[others[0]][0]
        load = self.load("stuck", 3)
        load.send(50)
        load.finish()
        self.freeze(victim)
        load.send_to(others, 100)
        load.finish()

        def replaced() -> bool:
            now = self.leaders(witness, "stuck")
            return all(index in now and now[index][0] != victim for index in led)

        eventually("a new leader", replaced)
        load.send(100)
        load.finish()
        self.create("made-meanwhile", 3)
        now = self.leaders(witness, "stuck")
        self.assertEqual([now[index] for index in others], [before[index] for index in others])
        self.thaw(victim)
        load.send(50)
        load.finish()
        self.check("stuck", load)
        for index in range(3):
            self.replicas_agree("stuck", index, len(load.sent[index]))

    def test_the_librarys_own_client_goes_on(self) -> None:
        """If this fails, Nebula's client waits for a node that hangs until a request times out,
        which here is longer than the test."""
        self.spread("clients")
        client = NebulaClient.at(self.cluster.bootstrap, request_timeout=600, delivery_timeout=600, timeout=60)
        self.addCleanup(client.close, 1)
        reader = client.consume("clients", group="readers", timeout=60)
        for index in range(3):
            client.publish("clients", None, b"before", partition=index)
        self.assertEqual(sorted(next(reader).partition for _ in range(3)), [0, 1, 2])
        where = client.describe_group("readers")
        self.freeze(self.coordinator("readers"))
        for index in range(3):
            client.publish("clients", None, b"after", partition=index)
        self.assertEqual(sorted(next(reader).partition for _ in range(3)), [0, 1, 2])
        reader.commit()
        self.assertEqual([row.lag for row in client.group_lag("readers")], [0, 0, 0])
        self.assertEqual(
            [member.id for member in client.describe_group("readers").members], [member.id for member in where.members]
        )

    def coordinator(self, group: str) -> str:
        with WireClient(self.cluster.client_address("n1")) as client:
            port = client.call(Api.FindCoordinator, 3, {"key": group, "key_type": 0})["port"]
        return next(name for name in self.cluster.names if self.cluster.client_address(name)[1] == port)
