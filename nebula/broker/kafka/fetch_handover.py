"""Hands a consumer's partitions to the fast path after Python has served a fetch, and takes its session back later.

The fast path serves a consumer only while nothing needs a decision: the client may read all of its topics, no quota
applies to it, and this node leads all of its partitions. A change of any of these withdraws it
(`revocations.py`).
"""

from collections.abc import Hashable

from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.fetch_sessions import FetchedPartition, Session, Sessions
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.revocations import GrantScope
from nebula.broker.replicas.attached_replicas import AttachedReplicas
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import Operation, Resource
from nebula.native.boundary import FetcherSetup, FetchPosition, Grants, Released, TopicGrant
from nebula.wire import bodies


class FetchHandover:
    """Converts between Python's fetch sessions and those of the fast path."""

    def __init__(
        self,
        cluster: ClusterView,
        replicas: Replicas,
        authorizer: Authorizer,
        quotas: ClientQuotas,
        sessions: Sessions,
        rack: str,
    ) -> None:
        self._cluster = cluster
        self._replicas = replicas
        self._authorizer = authorizer
        self._quotas = quotas
        self.sessions = sessions
        self._rack = rack.encode()

    def hand_over(self, partitions: AttachedReplicas, session: Session, caller: Caller) -> FetcherSetup | None:
        """Make the session's partitions readable on the fast path, and describe them.
        None if Python has to serve this consumer."""
        if session.is_over or session.requests or session.take_back or not session.size:
            return None
        if (session.id and session.owner != caller.principal) or self._quotas.limits_fetches(caller):
            return None
        grants: Grants = {}
        rows: list[tuple[bytes, FetchedPartition, Replica]] = []
        for fetched in session.topics.values():
            topic = self._cluster.topic(fetched.name, fetched.topic_id)
            if topic is None or not self._authorizer.may(caller, Operation.READ, Resource.TOPIC, topic.name):
                return None
            name = fetched.name.encode() or fetched.topic_id
            groups = partitions.topic(topic.name).groups
            grants[TopicGrant.key(fetched.name, fetched.topic_id)] = TopicGrant(name, groups)
            for part in fetched.partitions.values():
                index = part.asked["partition"]
                replica = self._replicas.groups.get(groups[index]) if 0 <= index < len(groups) else None
                if replica is None or not replica.serving:
                    return None
                rows.append((name, part, replica))
        session.unwatch_replicas()
        for _name, _part, replica in rows:
            partitions.make_readable(replica)
        return FetcherSetup(
            client_id=(caller.client_id or "").encode(errors="replace"),
            rack=self._rack,
            grants=grants,
            session_id=session.id,
            session_epoch=session.epoch,
            by_id=session.by_id,
            response_limit=caller.connection.max_response_bytes(),
            positions=[_position(*row) for row in rows],
        )

    def scope(self, session: Session, caller: Caller) -> GrantScope:
        """Return what the fast path serves for a session that is handed over."""
        topics = (self._cluster.topic(fetched.name, fetched.topic_id) for fetched in session.topics.values())
        names = frozenset(topic.name for topic in topics if topic is not None)
        return GrantScope(caller.principal, caller.client_id or "", Operation.READ, names)

    def take_back(self, session: Session, released: Released) -> None:
        """Apply the requests that the fast path has served to the session."""
        session.take_back = None
        if released.positions is None:
            return
        size = session.size
        session.epoch = released.session_epoch
        forgotten: dict[Hashable, set[Hashable]] = {key: set(topic.partitions) for key, topic in session.topics.items()}
        for position in map(FetchPosition._make, released.positions):
            key = position.topic if session.by_id else position.topic.decode()
            asked: bodies.FetchRequestPartitions = {
                "partition": position.partition,
                "current_leader_epoch": position.leader_epoch,
                "fetch_offset": position.offset,
                "last_fetched_epoch": position.last_fetched_epoch,
                "partition_max_bytes": position.max_bytes,
            }
            session.size += position.partition not in forgotten[key]
            forgotten[key].discard(position.partition)
            part = session.topics[key].put(position.partition, asked)
            was_sent = position.sent_high_watermark >= 0
            part.sent = (position.sent_high_watermark, position.sent_log_start) if was_sent else None
        for topic_key, numbers in forgotten.items():
            session.forget(topic_key, numbers)
        self.sessions.size += session.size - size
        self.sessions.touch(session)


def _position(topic: bytes, part: FetchedPartition, replica: Replica) -> FetchPosition:
    chain = replica.log.chain
    segment = chain.rows[-1]
    if part.next_offset >= segment.end.offset:
        hint, hint_position = segment.end, segment.size
    else:
        mark = chain.active.sparse.by_offset(part.next_offset)
        hint, hint_position = mark.position, mark.at
    asked = part.asked
    sent_high_watermark, sent_log_start = part.sent or (-1, -1)
    return FetchPosition(
        topic=topic,
        partition=asked["partition"],
        leader_epoch=asked.get("current_leader_epoch", -1),
        last_fetched_epoch=asked.get("last_fetched_epoch", -1),
        offset=asked["fetch_offset"],
        max_bytes=asked["partition_max_bytes"],
        sent_high_watermark=sent_high_watermark,
        sent_log_start=sent_log_start,
        hint_offset=hint.offset,
        hint_term=hint.term,
        hint_position=hint_position,
    )
