"""PartitionServers: which replica may serve what of a partition, and where clients find the others.

1. The leader serves everything. Publishes, deletions, lookups of offsets and commits are for it alone.
2. Another voter serves consumers that have named its rack (KIP-392): the records below its own commit index, for as long as it hears the
   leader.
3. The leader sends such consumers to a voter in their rack that can be reached and has the next record they want. All others it serves
   itself.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from nebula.addresses import plain_if_address
from nebula.broker.control.links import Addresses, Links
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.replicas.environment import CallPeer, ServeCall
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.state import NodeInfo
from nebula.cluster.topics import BadTopicName, Topic, validate_name
from nebula.gossip.member import UNSPECIFIED
from nebula.model import GroupID, NebulaError, NotLeading, Offset, Term, TopicPartition
from nebula.wire import bodies, errors

NO_ID = bytes(16)
RowHandler = Any
"""A partition's part of an answer, with an `error_code`."""
NOBODY = -1
"""No node's id."""


class PartitionServers:
    """Finds this node's replicas for clients, and those of others for readers."""

    def __init__(self, cluster: ClusterView, replicas: Replicas, links: Links, listeners: Addresses, rack: str) -> None:
        """:param listeners: where this node is reached. :param rack: this node's."""
        self._listeners = listeners
        self._cluster = cluster
        self._replicas = replicas
        self._links = links
        self._rack = rack

    def leader(self, topic: Topic | None, index: int, epoch: Term = -1) -> Replica:
        """The replica that leads a partition here (gotcha 16). `epoch`: the term in which the client believes it to be led.

        :raises CallRefused: there is no such partition, it is led elsewhere, or in another term.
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
        """The replica here that a consumer in `rack` may read: it leads, or follows and stands in that rack.

        :raises CallRefused: there is none, or the consumer believes the partition to be led in another term.
        """
        replica = self._replicas.by_name.get(TopicPartition(topic.name, index)) if topic is not None else None
        if replica is None or rack != self._rack or replica.leads or not self._follows(replica):
            return self.leader(topic, index, epoch)
        if epoch not in (-1, replica.term):
            raise CallRefused(errors.FENCED_LEADER_EPOCH if epoch < replica.term else errors.UNKNOWN_LEADER_EPOCH)
        return replica

    def _follows(self, replica: Replica) -> bool:
        """Does it get whatever is committed? Learners and damaged replicas, which may not lead, may lack most of the log. One without a
        leader hears of nothing new."""
        leader = replica.leader
        return (
            leader is not None and not replica.stopped and replica.members.may_stand and self._cluster.is_there(leader.node)
        )  # fmt: skip

    def nearby(self, replica: Replica, offset: Offset, rack: str) -> int:
        """The id of the node where a consumer in `rack` should read on from `offset`; `NOBODY`: from `replica`, which leads here."""
        if rack == self._rack:
            return NOBODY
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
        """The code for what is not known here. After "unknown topic" clients give up what they had for it, so a node that has
        not caught up says `meanwhile`, which makes them try again."""
        return code if self._cluster.caught_up else meanwhile

    def no_topic(self, name: str) -> int:
        """The code for a name that no topic here has."""
        try:
            validate_name(name)
        except BadTopicName:
            return errors.INVALID_TOPIC_EXCEPTION
        return self.unknown()

    def current_leader(self, topic: Topic | None, index: int) -> bodies.FetchAnswerCurrentLeader:
        """KIP-951's hint: who leads instead."""
        if topic is None or not 0 <= index < len(topic.partitions):
            return {"leader_id": -1, "leader_epoch": -1}
        name, term = self._cluster.leader(topic.partitions[index].group)
        return {"leader_id": self._cluster.node_id(name), "leader_epoch": term if name else -1}

    def brokers(self, caller: Caller, *, absent: bool = False) -> list[bodies.MetadataAnswerBrokers]:
        """The registered nodes, each under its address of the listener that the client came through (gotcha 33).

        `absent`: also those that have been away for a while.
        """
        rows: list[bodies.MetadataAnswerBrokers] = []
        for info in sorted(self._cluster.state.nodes.values(), key=lambda info: info.node_id):
            if info.name in self._cluster.absence and not absent:
                continue
            host, port = self._address(info, caller)
            rows.append({"node_id": info.node_id, "host": host, "port": port, "rack": info.rack or None})
        return rows

    def _address(self, info: NodeInfo, caller: Caller) -> tuple[str, int]:
        if info.name == self._cluster.me.node:
            told = self._listeners.told(caller.listener, caller.local)
            if told is not None:
                return plain_if_address(told[0]), told[1]
        addresses = info.client_addresses
        host, port = addresses[caller.listener if caller.listener < len(addresses) else 0]
        if host in UNSPECIFIED:  # it listens everywhere: clients reach it where its peers do
            host = self._links.addresses.get(info.name, (info.host, 0))[0]
        return host, port


def epoch_end(replica: Replica, epoch: int) -> tuple[int, int]:
    """(an epoch up to `epoch`, where its records end here), as KIP-101 has it; (-1, -1) for an epoch below 0.

    Terms begin at 1, and Kafka's epochs at 0. An epoch below the first term came with offsets from another cluster. A client
    takes "there is none" for lost records, and resets. So all that is here counts as that epoch's.
    """
    term, end = replica.log.epoch_end(epoch)
    return (term, end) if term >= 0 or epoch < 0 else (epoch, replica.end.offset)


async def confirm_leadership(replica: Replica, row: RowHandler) -> None:
    """Wait until it is certain that `row` holds the word of the partition's leader. If this node was replaced, the row says that.

    A leader that was cut off from the others does not know for a second that another one has newer records. If it said that a
    consumer's place is not there, the consumer would begin anew, or leave records out (scenario 63).
    """
    try:
        await replica.confirmed()
    except NotLeading:
        row.pop("diverging_epoch", None)
        row["error_code"] = errors.NOT_LEADER_OR_FOLLOWER


AGAIN_S, LASTS_S = 20.0, 60.0
"""Seconds after which a follower that is still read from says so again, and for which the leader believes it."""


class FollowerReads:
    """Consumers that read from followers, as the leaders of their partitions know of them.

    Followers hear of a commit with the next records or heartbeat, a tenth of a second later on a quiet topic. So a follower that is read
    from says so to its leader, now and then, and is told of each commit at once. That costs the leader a message for each commit.
    """

    def __init__(self, replicas: Replicas, call: CallPeer, serve: ServeCall, seconds: Callable[[], float]) -> None:
        self._replicas = replicas
        self._call = call
        self._seconds = seconds
        self._said: dict[GroupID, tuple[Term, float]] = {}
        """In which term, and when, a leader was told last that this node is read from."""
        self._heard: dict[GroupID, float] = {}
        """When another node said last that it is read from."""
        serve("read_from", self._followed, [int])

    def read(self, replica: Replica) -> None:
        """A consumer reads from `replica`, which follows."""
        now, group = self._seconds(), replica.group
        term, since = self._said.get(group, (-1, 0.0))
        if replica.leader is None or (term == replica.term and now - since < AGAIN_S):
            return
        self._said[group] = replica.term, now
        self._call(replica.leader.node, "read_from", [group]).addErrback(
            lambda failure: failure.trap(NebulaError) and None
        )

    def _followed(self, groups: list[GroupID]) -> None:
        for group in groups:
            replica = self._replicas.groups.get(group)
            if replica is not None and replica.leads and replica.place is not None:
                self._heard[group] = self._seconds()
                replica.announce_commits(True)

    def tick(self) -> None:
        """Called about once a second: forget what is over."""
        now = self._seconds()
        for group in [group for group, since in self._heard.items() if now - since >= LASTS_S]:
            del self._heard[group]
            replica = self._replicas.groups.get(group)
            if replica is not None:
                replica.announce_commits(False)
        for group in [group for group, (_term, since) in self._said.items() if now - since >= LASTS_S]:
            del self._said[group]
