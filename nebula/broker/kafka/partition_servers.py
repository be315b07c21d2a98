"""Decides which replica may serve a request, and where to redirect clients.

1. The leader serves everything. Only the leader handles writes, deletions, offset lookups and commits.
2. A follower that is a voter serves consumers in its rack (KIP-392), up to its own commit index, while it is in contact
   with the leader.
3. The leader redirects such consumers to a reachable voter in their rack that has the next record. It serves all others
   itself.
"""

from collections.abc import Callable
from typing import Any

from nebula.addresses import plain_if_address
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.links import Addresses, Links
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.calls import report_follower_reads
from nebula.broker.kafka.connection import IN_PROCESS, Caller
from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.state import NodeInfo
from nebula.cluster.topics import BadTopicName, Topic, validate_name
from nebula.gossip.member import UNSPECIFIED
from nebula.model import GroupID, NebulaError, NotLeading, Offset, Term, TopicPartition
from nebula.wire import bodies, errors

NO_ID = bytes(16)
RowHandler = Any
"""A partition's entry in a response, with an `error_code`."""
NOBODY = -1
"""The node ID that means "none"."""


class PartitionServers:
    """Finds the local replica for a request, or a remote one for a consumer."""

    def __init__(self, cluster: ClusterView, replicas: Replicas, links: Links, listeners: Addresses, rack: str) -> None:
        """:param listeners: this node's addresses. :param rack: this node's rack."""
        self._listeners = listeners
        self._cluster = cluster
        self._replicas = replicas
        self._links = links
        self._rack = rack

    def leader(self, topic: Topic | None, index: int, epoch: Term = -1) -> Replica:
        """Return the local leader replica of a partition (gotcha 16). `epoch` is the leader epoch that the client
        knows.

        :raises CallRefused: the partition does not exist, another node leads it, or the epoch differs.
        """
        if topic is None or not 0 <= index < len(topic.partitions):
            raise CallRefused(self.unknown(meanwhile=errors.NOT_LEADER_OR_FOLLOWER))
        replica = self._replicas.by_name.get(TopicPartition(topic.name, index))
        if replica is None or not replica.leads:
            raise CallRefused(errors.NOT_LEADER_OR_FOLLOWER)
        if 0 <= epoch < replica.term:
            raise CallRefused(errors.FENCED_LEADER_EPOCH)
        if epoch > replica.term:
            raise CallRefused(errors.UNKNOWN_LEADER_EPOCH)
        return replica

    def reader(self, topic: Topic | None, index: int, epoch: Term, rack: str) -> Replica:
        """Return the local replica that a consumer in `rack` may read: the leader, or a follower in that rack.

        :raises CallRefused: there is none, or the consumer's leader epoch differs.
        """
        replica = self._replicas.by_name.get(TopicPartition(topic.name, index)) if topic is not None else None
        if replica is None or rack != self._rack or replica.leads or not self._follows(replica):
            return self.leader(topic, index, epoch)
        if epoch not in (-1, replica.term):
            raise CallRefused(errors.FENCED_LEADER_EPOCH if epoch < replica.term else errors.UNKNOWN_LEADER_EPOCH)
        return replica

    def _follows(self, replica: Replica) -> bool:
        """Whether the replica keeps up with commits. Learners and corrupt replicas, which may not lead, may lack most
        of the log, and a replica without a leader receives nothing new.
        """
        leader = replica.leader
        if leader is None or replica.stopped or not replica.members.is_eligible:
            return False
        return self._cluster.is_there(leader.node) and leader.node not in self._cluster.behind_cut_links

    def nearby(self, replica: Replica, offset: Offset, rack: str) -> int:
        """The ID of the preferred read replica for a consumer in `rack` at `offset`;
        `NOBODY` to stay with the leader, `replica`."""
        if rack == self._rack:
            return NOBODY
        if offset < ((replica.tier and replica.tier.uploaded) or replica.local_start):
            return NOBODY  # a follower may have deleted whatever is uploaded
        nodes, members = self._cluster.state.nodes, replica.members
        able = [
            voter
            for voter in members.voters
            if voter.node in nodes
            and nodes[voter.node].rack == rack
            and self._links.connected(voter)
            and members.progress(voter).offset >= offset
        ]
        return nodes[max(able, key=members.progress).node].node_id if able else NOBODY

    def unknown(
        self, code: int = errors.UNKNOWN_TOPIC_OR_PARTITION, meanwhile: int = errors.LEADER_NOT_AVAILABLE
    ) -> int:
        """The error code for an unknown topic or partition. Clients discard their state on "unknown topic", so a node
        that has not caught up returns the retriable code `meanwhile`.
        """
        return code if self._cluster.caught_up else meanwhile

    def no_topic(self, name: str) -> int:
        """The error code for a topic name that is unknown on this node."""
        try:
            validate_name(name)
        except BadTopicName:
            return errors.INVALID_TOPIC_EXCEPTION
        return self.unknown()

    def current_leader(self, topic: Topic | None, index: int) -> bodies.FetchResponseCurrentLeader:
        """The current leader, as the hint of KIP-951."""
        if topic is None or not 0 <= index < len(topic.partitions):
            return {"leader_id": -1, "leader_epoch": -1}
        name, term = self._cluster.leader(topic.partitions[index].group)
        return {"leader_id": self._cluster.node_id(name), "leader_epoch": term if name else -1}

    def brokers(self, caller: Caller, *, absent: bool = False) -> list[bodies.MetadataResponseBrokers]:
        """The registered nodes, each with its address on the listener that the client used (gotcha 33).

        `absent`: include nodes that have been down for a while.
        """
        rows: list[bodies.MetadataResponseBrokers] = []
        for info in sorted(self._cluster.state.nodes.values(), key=lambda info: info.node_id):
            if info.name in self._cluster.absence and not absent:
                continue
            host, port = self._address(info, caller)
            rows.append({"node_id": info.node_id, "host": host, "port": port, "rack": info.rack or None})
        return rows

    def _address(self, info: NodeInfo, caller: Caller) -> tuple[str, int]:
        if caller.listener == IN_PROCESS:
            return info.name, info.node_id
        if info.name == self._cluster.me.node:
            advertised = self._listeners.address_for_client(caller.listener, caller.local)
            if advertised is not None:
                return plain_if_address(advertised[0]), advertised[1]
        addresses = info.client_addresses
        host, port = addresses[caller.listener if caller.listener < len(addresses) else 0]
        if host in UNSPECIFIED:  # wildcard address: advertise the host that peers use
            host = self._links.addresses.get(info.name, (info.host, 0))[0]
        return host, port


def epoch_end(replica: Replica, epoch: int) -> tuple[int, int]:
    """(an epoch up to `epoch`, where its records end here), as KIP-101 has it; (-1, -1) for an epoch below 0.

    Terms begin at 1, and Kafka's epochs at 0. An epoch below the first term came with offsets from another cluster.
    A client takes "there is none" for lost records, and resets. So all that is here counts as that epoch's.
    """
    term, end = replica.log.epoch_end(epoch)
    return (term, end) if term >= 0 or epoch < 0 else (epoch, replica.end.offset)


async def confirm_leadership(replica: Replica, row: RowHandler) -> None:
    """Confirm that this node still leads the partition. If it does not, set NOT_LEADER_OR_FOLLOWER in `row`.

    A partitioned leader needs up to a second to notice that a new leader has newer records. If it reported a consumer's
    offset as out of range, the consumer would reset, and reread or skip records (scenario 63).
    """
    try:
        await replica.confirmed()
    except NotLeading:
        row.pop("diverging_epoch", None)
        row["error_code"] = errors.NOT_LEADER_OR_FOLLOWER


AGAIN_S, LASTS_S = 20.0, 60.0
"""Seconds between a follower's notices that it has consumers, and seconds for which the leader honors one."""


class FollowerReads:
    """Lets leaders know which followers have consumers.

    Followers normally learn of a commit with the next records or heartbeat, 0.1 s later on a quiet topic. A follower
    with consumers periodically notifies its leader, which then announces each commit immediately, at the cost of one
    message per commit.
    """

    def __init__(self, replicas: Replicas, calls: PeerCalls, seconds: Callable[[], float]) -> None:
        self._replicas = replicas
        self._calls = calls
        self._seconds = seconds
        self._announced: dict[GroupID, tuple[Term, float]] = {}
        """The term and time of this node's last notice to each leader."""
        self._notified_at: dict[GroupID, float] = {}
        """The time of the last notice from a follower of each group."""
        report_follower_reads.serve(calls, self._followed)

    def read(self, replica: Replica) -> None:
        """Record a read from the follower `replica`, and notify its leader if a notice is due."""
        now, group = self._seconds(), replica.group
        term, since = self._announced.get(group, (-1, 0.0))
        if replica.leader is None or (term == replica.term and now - since < AGAIN_S):
            return
        self._announced[group] = replica.term, now
        self._calls.ask(replica.leader.node, report_follower_reads, [group]).addErrback(
            lambda failure: failure.trap(NebulaError) and None
        )

    def _followed(self, groups: list[GroupID]) -> None:
        for group in groups:
            replica = self._replicas.groups.get(group)
            if replica is not None and replica.leads and replica.tp is not None:
                self._notified_at[group] = self._seconds()
                replica.announce_commits(True)

    def tick(self) -> None:
        """Expire old notices. Called about once a second."""
        now = self._seconds()
        for group in [group for group, since in self._notified_at.items() if now - since >= LASTS_S]:
            del self._notified_at[group]
            replica = self._replicas.groups.get(group)
            if replica is not None:
                replica.announce_commits(False)
        for group in [group for group, (_term, since) in self._announced.items() if now - since >= LASTS_S]:
            del self._announced[group]
