"""kill -9, again and again, of the node that leads the controller and a partition at once."""

import signal

from nebula.testing.processes import ClusterFailed, eventually
from nebula.testing.wireclient import WireClient
from tests.support.apis import Api
from tests.support.process_world import ThreeNodes

TIER = "full"

KILLS = 6
"""Enough for nodes that have come back to lead, and to be killed again."""
PARTITIONS = 3
"""One for each node to lead, so that the controller's leader, whoever it is, leads one of them too."""


class KillTests(ThreeNodes):
    """Three nodes that get their leaderships back immediately."""

    settings = {"LEADER_RETURN": "0"}

    def end_of(self, index: int) -> int:
        """ListOffsets' latest, at the leader."""
        with WireClient(self.cluster.client_address(self.cluster.leader_of("again", index))) as client:
            part = {"partition_index": index, "current_leader_epoch": -1, "timestamp": -1}
            body = {"replica_id": -1, "isolation_level": 0, "topics": [{"name": "again", "partitions": [part]}]}
            row = client.call(Api.ListOffsets, 5, body)["topics"][0]["partitions"][0]
        return int(row["offset"]) if row["error_code"] == 0 else -1

    def test_leaders_in_a_row(self) -> None:
        """If this fails, after some death the cluster stays silent, or reports an end before what it acknowledged."""
        cluster = self.cluster
        self.create("again", PARTITIONS)
        load = self.load("again", PARTITIONS)
        load.send(20)
        load.finish()
        both = 0
        for turn in range(KILLS):
            victim = cluster.controller()

            def leads_both(victim: str = victim) -> bool:
                return victim in {name for name, _epoch in self.leaders(victim, "again").values()}

            try:  # leadership is moved back to a node that returned some seconds later
                eventually(f"{victim} leads a partition", leads_both, 30)
                both += 1
            except ClusterFailed:
                self.assertTrue(cluster.leader_of("again", 0))
            load.send(10)
            cluster.kill(victim, signal.SIGKILL)
            load.send(10)
            load.finish()
            for index, sent in enumerate(load.sent):
                eventually(
                    f"end {len(sent)} of again-{index} after kill {turn}",
                    lambda: self.end_of(index) == len(sent),
                )
            cluster.restart(victim)
        self.assertGreaterEqual(both, KILLS // 2)
        self.check("again", load)
        for index in range(PARTITIONS):
            self.replicas_agree("again", index, len(load.sent[index]))
