"""Names the current leaders in a produce response that refuses batches (KIP-951).

A client that gets no hint must ask for metadata, which franz-go does only every five seconds. While a leadership is
being handed over there is no leader to name, so the response waits for the election.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from twisted.internet.defer import Deferred, TimeoutError

from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.partition_servers import PartitionServers
from nebula.broker.process.clock import Clock, with_timeout
from nebula.broker.process.turns import turn_end
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.model import TopicPartition, Voter
from nebula.wire import bodies, errors

MAX_WAIT_S = 0.25
"""The longest wait for elections, which delays the connection's other responses too. A handover takes a few syncs."""


@dataclass(eq=False, repr=False)
class LeaderHints:
    cluster: ClusterView
    replicas: Replicas
    partitions: PartitionServers
    clock: Clock

    def add_to(
        self, response: bodies.ProduceResponse, caller: Caller
    ) -> bodies.ProduceResponse | Deferred[bodies.ProduceResponse]:
        """Complete a response whose batches are all committed or refused."""
        refused = [
            (self.cluster.topic(each["name"], each["topic_id"]), row)
            for each in response["responses"]
            for row in each["partition_responses"]
            if row["error_code"] == errors.NOT_LEADER_OR_FOLLOWER
        ]
        if not refused:
            return response

        def name_leaders(_result: None = None) -> bodies.ProduceResponse:
            for topic, row in refused:
                row["current_leader"] = self.partitions.current_leader(topic, row["index"])
            response["node_endpoints"] = self.partitions.brokers(caller)
            return response

        local = [self.replicas.by_name.get(TopicPartition(topic.name, row["index"])) for topic, row in refused if topic]
        if changing := [each for each in local if each is not None and _expects_new_leader(each, self.replicas.me)]:
            return Deferred.fromCoroutine(self._wait_for_leaders(changing)).addCallback(name_leaders)
        return name_leaders()

    async def _wait_for_leaders(self, replicas: Sequence[Replica]) -> None:
        deadline = self.clock.seconds() + MAX_WAIT_S
        with suppress(TimeoutError):
            for replica in replicas:
                while _expects_new_leader(replica, self.replicas.me):
                    await with_timeout(self.clock, max(0.0, deadline - self.clock.seconds()), _next_change(replica))
                    await turn_end(self.clock)  # watchers are called in the middle of the drain


def _expects_new_leader(replica: Replica, me: Voter) -> bool:
    """Whether the replica hands its leadership over, or has voted for another node that has not won yet."""
    members = replica.members
    if replica.stopped:
        return False
    if replica.leader is not None:
        return members.transferring
    return members.role == "follower" and members.voted_for not in (None, me)


def _next_change(replica: Replica) -> Deferred[None]:
    def wake() -> None:
        replica.unwatch(wake)
        changed.callback(None)

    changed: Deferred[None] = Deferred(lambda _changed: replica.unwatch(wake))
    replica.watch(wake)
    return changed
