"""A coordinator for `World` that assigns partitions itself (KIP-848):
the server's own state machine behind the heartbeats."""

from collections.abc import Callable, Sequence
from typing import Any

from nebula import wire
from nebula.client.core.connections.apis import BY_TOPIC_ID, FETCH
from nebula.cluster.groups import GroupError
from nebula.cluster.groups.assigned import ConsumedTopic, MembershipResult
from nebula.cluster.groups.assigned.commits import committing_member, may_commit
from nebula.cluster.groups.consumer import ConsumerGroup, ConsumerGroupSettings, ConsumerHeartbeat, TopicIdPartition
from nebula.cluster.groups.group_error import OnSaved
from nebula.wire import errors
from tests.client.coordinator import Coordinator
from tests.client.world import LATENCY, FakeLink, World
from tests.cluster.outcomes import asked
from tests.support.apis import Api


class AssigningCoordinator(Coordinator):
    """The `ConsumerGroupHost` of one group."""

    def __init__(self, world: World) -> None:
        self.serial = 0
        """Part of the topics' ids: another one for those that are made again."""
        self.members = ConsumerGroup("g", ConsumerGroupSettings(heartbeat_s=1.0, interval_s=0.0, session_s=6.0), self)
        super().__init__(world)
        world.answers[3] = self.metadata

    def restart(self) -> None:
        """Another node coordinates the group, and remembers nothing of it."""
        self.members = ConsumerGroup("g", self.members.settings, self)

    def _tick(self) -> None:
        self.members.tick(self.world.loop.now)
        super()._tick()

    # What the group needs.

    def wall_ms(self) -> int:
        return self.world.wall_ms()

    def topic(self, name: str) -> ConsumedTopic | None:
        count = sum(topic == name for topic, _ in self.world.logs)
        return ConsumedTopic(self.topic_id(name), count) if count else None

    def topic_id(self, name: str) -> bytes:
        return f"{name}{self.serial}".encode().ljust(16)

    def topics_version(self) -> int:
        return len(self.world.logs) + 1000 * self.serial

    def configured(self, group: str, settings: Any) -> Any:
        return settings

    def assign(self, task: Any, then: Callable[[Any], None]) -> None:
        then(task.run())

    def save(self, group: Any, rows: Sequence[tuple[bytes, bytes | None]], then: OnSaved) -> None:
        then(None)

    def downgrade(self, group: ConsumerGroup) -> None:
        """No member is a classic one."""

    # What nodes answer.

    def metadata(self, request: wire.Request) -> dict[str, Any]:
        """Topics with their ids, also asked for by these."""
        names = {self.topic_id(topic): topic for topic, _ in self.world.logs}
        topics = request.body["topics"]
        rows = topics and [row if row["name"] else {"name": names.get(bytes(row["topic_id"]))} for row in topics]
        body = self.world._metadata(1, {"topics": rows and [row for row in rows if row["name"]]})
        for row in body["topics"]:
            row["topic_id"] = self.topic_id(row["name"])
        return body

    def _by_topic_id(self, link: FakeLink, request: wire.Request) -> bool:
        """Answer a fetch or a commit as one that names its topics. The partitions of an unknown ID are refused."""
        names = {self.topic_id(topic): topic for topic, _ in self.world.logs}
        key, rows = ("topic", "responses") if request.api_key == FETCH else ("name", "topics")
        topics = request.body["topics"]
        request.body["topics"] = [row | {key: names[row["topic_id"]]} for row in topics if row["topic_id"] in names]
        if request.api_key == FETCH:
            body = self.world.body(link.address.port - 9000, request)
        else:
            self.calls.append((request.api_key, request.body))
            body = self._offsets(request, self.group(request.body["group_id"]))
        body[rows] = [row | {"topic_id": self.topic_id(row[key])} for row in body[rows]]
        refusal = {"error_code": errors.UNKNOWN_TOPIC_ID, "high_watermark": -1, "records": b""}
        for entry in (row for row in topics if row["topic_id"] not in names):
            numbers = [part.get("partition", part.get("partition_index")) for part in entry["partitions"]]
            body[rows].append(entry | {"partitions": [refusal | {"partition_index": number} for number in numbers]})
        parts = [part for row in body[rows] for part in row["partitions"]]
        is_empty = not any(part.get("records") or part["error_code"] for part in parts)
        link.answer(request, body, request.body["max_wait_ms"] / 1000 if is_empty and key == "topic" else LATENCY)
        return True

    def request(self, link: FakeLink, request: wire.Request) -> bool:
        if request.api_key in BY_TOPIC_ID and request.version >= BY_TOPIC_ID[request.api_key]:
            return self._by_topic_id(link, request)
        if request.api_key != Api.ConsumerGroupHeartbeat:
            return super().request(link, request)
        body, owned = request.body, request.body["topic_partitions"]
        self.calls.append((68, body))
        names = body["subscribed_topic_names"]
        ask = ConsumerHeartbeat(
            body["member_id"],
            body["member_epoch"],
            instance_id=body["instance_id"],
            rebalance_ms=body["rebalance_timeout_ms"],
            topics=None if names is None else frozenset(names),
            pattern=body["subscribed_topic_regex"],
            assignor=body["server_assignor"],
            owned=None
            if owned is None
            else frozenset(
                TopicIdPartition(bytes(row["topic_id"]), number) for row in owned for number in row["partitions"]
            ),
        )
        asked(self.members.heartbeat, ask, self.world.loop.now, lambda answer: link.answer(request, _answered(answer)))
        if ask.pattern:
            topics = frozenset(topic for topic, _ in self.world.logs if topic.startswith(ask.pattern.strip("^.*")))
            self.members.resolved(ask.pattern, topics, self.world.loop.now)
        return True

    def _commit_code(self, body: dict[str, Any], version: int) -> int:
        epoch = body["generation_id_or_member_epoch"]
        try:
            member = committing_member(
                self.members, body["member_id"], body["group_instance_id"], epoch, version, in_transaction=False
            )
        except GroupError as refused:
            return refused.kafka_code
        partitions = [
            TopicIdPartition(self.topic_id(topic["name"]), part["partition_index"])
            for topic in body["topics"]
            for part in topic["partitions"]
        ]
        return 0 if member and all(may_commit(member, tp, epoch) for tp in partitions) else errors.STALE_MEMBER_EPOCH


def _answered(answer: MembershipResult[TopicIdPartition] | GroupError) -> dict[str, Any]:
    if isinstance(answer, GroupError):
        return {"error_code": answer.kafka_code, "error_message": str(answer), "member_id": None, "assignment": None}
    rows = [{"topic_id": tp.topic_id, "partitions": [tp.partition]} for tp in answer.assigned or ()]
    return {
        "error_code": 0,
        "error_message": None,
        "member_id": answer.member_id,
        "member_epoch": answer.epoch,
        "heartbeat_interval_ms": 1000,
        "assignment": None if answer.assigned is None else {"topic_partitions": rows},
    }
