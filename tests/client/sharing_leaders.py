"""Leaders and a coordinator for `World` that serve share groups (KIP-932),
with the server's own state of acquired records."""

from typing import Any

from nebula import wire
from nebula.broker.kafka.shares.share_fetch import parse_acknowledgements
from nebula.client.core.jobs.queue.session import ALONE
from nebula.cluster.shares import SharePartition, ShareRefused, ShareSettings
from nebula.cluster.shares.acknowledgements import MAX_DELAY_MS
from nebula.wire import errors
from tests.client.assigning_coordinator import AssigningCoordinator
from tests.client.world import FakeLink, World
from tests.support.apis import Api

SETTINGS = ShareSettings(lock_s=6.0)


class SharingLeaders(AssigningCoordinator):
    """All members read all partitions of topic "stars"."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.shares = {tp: SharePartition(0) for tp in world.logs}
        self.links: dict[tuple[str, int], FakeLink] = {}
        """By member and node."""
        self.epochs: dict[tuple[str, int], int] = {}
        self.named: dict[tuple[str, int], set[int]] = {}
        """The partitions that the requests of each session have named."""
        self.assigned, self.epoch = len(world.logs), 1
        """How many of the partitions members read, and since which epoch."""
        self.delay_max_ms = MAX_DELAY_MS
        self.reports_limit = True
        """False: as Apache Kafka, the leaders count each release as a delivery."""
        self._look()

    def _look(self) -> None:
        """Sessions end with their connections; locks end."""
        for key, link in list(self.links.items()):
            if not link.open:
                del self.links[key], self.epochs[key]
                for tp, log in self.world.logs.items():
                    if log.leader == key[1]:
                        self.shares[tp].release(key[0], SETTINGS)
        for share in self.shares.values():
            share.expire(self.world.loop.now, SETTINGS)
        self.world.loop.at(self.world.loop.now + 0.05, self._look)

    def request(self, link: FakeLink, request: wire.Request) -> bool:
        if request.api_key == Api.ShareGroupHeartbeat:
            self.calls.append((76, request.body))
            link.answer(request, self._beat(request.body))
        elif request.api_key == Api.DescribeShareGroupOffsets:
            link.answer(request, {"groups": [{"group_id": "g", "topics": [], "error_code": 0, "error_message": None}]})
        elif request.api_key in (Api.ShareFetch, Api.ShareAcknowledge):
            self.calls.append((request.api_key, request.body))
            answer = self._shared(link, request.api_key, request.body)
            empty = request.api_key == Api.ShareFetch and not any(
                row["acquired_records"] for topic in answer["responses"] for row in topic["partitions"]
            )
            link.answer(request, answer, 0.2 if empty and not answer.get("last_try") else 0.001)
        else:
            return super().request(link, request)
        return True

    def _beat(self, body: dict[str, Any]) -> dict[str, Any]:
        count = self.assigned
        rows = [{"topic_id": self.topic_id("stars"), "partitions": list(range(count))}]
        joins = body["member_epoch"] != self.epoch
        return {
            "error_code": 0,
            "error_message": None,
            "member_id": body["member_id"],
            "member_epoch": self.epoch,
            "heartbeat_interval_ms": 1000,
            "assignment": {"topic_partitions": rows} if joins else None,
        }

    def _shared(self, link: FakeLink, api_key: int, body: dict[str, Any]) -> dict[str, Any]:
        node = link.address.port - 9000
        key, now = (body["member_id"], node), self.world.loop.now
        if api_key == Api.ShareFetch and body["share_session_epoch"] == 0:  # a new session replaces the old one
            self.epochs[key], self.named[key] = 0, set()
        if body["share_session_epoch"] != self.epochs.get(key, 0):
            return {"error_code": errors.INVALID_SHARE_SESSION_EPOCH, "error_message": None, "responses": []}
        self.links[key], self.epochs[key] = link, self.epochs.get(key, 0) % (2**31 - 1) + 1
        codes, rows = {}, []
        for topic in body["topics"]:
            for row in topic["partitions"]:
                self.named[key].add(row["partition_index"])
                answers = parse_acknowledgements(row["acknowledgement_batches"], True)
                answers = [answer._replace(not_started=answer.not_started and self.reports_limit) for answer in answers]
                try:
                    self.shares["stars", row["partition_index"]].acknowledge(key[0], answers, now, SETTINGS)
                except ShareRefused as refused:
                    codes[row["partition_index"]] = refused.kafka_code
        left, last_try = body.get("max_records", 0), False
        for (_topic, number), log in self.world.logs.items():
            share, acquired = self.shares["stars", number], []
            portion = (
                share.next_delivery(SETTINGS) if log.leader == node and left and number in self.named[key] else None
            )
            if portion is not None and portion.first < log.end:
                last_try = last_try or portion.last_attempt
                if not portion.last_attempt or (body["last_tries"] == ALONE and left == body["max_records"]):
                    acquired = share.acquire(key[0], portion.first, min(portion.end, log.end), left, now, SETTINGS)
                    left = 0 if portion.last_attempt else left - sum(end - low for low, end, _count in acquired)
            if acquired or number in codes:
                rows.append({
                    "partition_index": number, "error_code": 0 if api_key == Api.ShareFetch else codes.get(number, 0),
                    "error_message": None, "acknowledge_error_code": codes.get(number, 0),
                    "acknowledge_error_message": None, "current_leader": {"leader_id": -1, "leader_epoch": -1},
                    "records": b"".join(log.read(index) for index in range(acquired[0][0], acquired[-1][1], 2))
                    if acquired
                    else b"",
                    "acquired_records": [
                        {"first_offset": low, "last_offset": end - 1, "delivery_count": count} for low, end,
                        count in acquired
                    ],
                })  # fmt: skip
        return {
            "error_code": 0, "error_message": None, "acquisition_lock_timeout_ms": 6000, "node_endpoints": [],
            "responses": [{"topic_id": self.topic_id("stars"), "partitions": rows}] if rows else [],
            "last_try": last_try, "delay_max_ms": self.delay_max_ms,
            "delivery_limit": SETTINGS.delivery_count_limit if self.reports_limit else 0,
        }  # fmt: skip
