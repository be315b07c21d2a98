"""The base of the tests of share groups: one node, and its clients' requests."""

from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.commands import EditConfigs
from nebula.cluster.config_edits import LETTER_TOPICS
from nebula.cluster.groups.records import TOPIC as GROUPS
from nebula.cluster.shares.records import TOPIC as STATES
from nebula.records.batch import walk
from nebula.records.record import build_batch, read_records
from tests.support.simulator.broker import ManualBroker


class ShareGroupTestCase(SynchronousTestCase):
    """One node, which coordinates all groups and has a topic of two partitions."""

    partitions = 2

    def setUp(self) -> None:
        self.node = ManualBroker()
        for name in (GROUPS, STATES):
            self.node.create(name)
        self.node.create("t", self.partitions)
        self.topic_id = bytes.fromhex(self.node.cluster.topic("t").topic_id)
        self.config("share.auto.offset.reset", "earliest")

    # ── what a client does ──────────────────────────────────────────────────────────────────────────────────────────

    def stop_creating_letter_topics(self) -> None:
        self.node.submit(EditConfigs("cluster", "", ((LETTER_TOPICS.name, "set", "false"),)))

    def config(self, name: str, value: str) -> None:
        edit = {"name": name, "config_operation": 0, "value": value}
        resource = {"resource_type": 32, "resource_name": "g", "configs": [edit]}
        response = self.ask("IncrementalAlterConfigs", 1, {"resources": [resource], "validate_only": False})
        self.assertEqual(response["responses"][0]["error_code"], 0, response)

    def begin(self, call: str, version: int, body: dict[str, Any]) -> Deferred[Any]:
        deferred = maybeDeferred(self.node.ask, call, version, body)
        self.node.run()
        return deferred

    def ask(self, call: str, version: int, body: dict[str, Any]) -> Any:
        done = self.begin(call, version, body)
        for _ in range(20):
            if done.called:
                break
            self.node.step_on()
        return self.successResultOf(done)

    def publish(self, *values: str, partition: int = 0) -> None:
        records = build_batch([(None, value.encode(), (), 1000) for value in values])
        data = {"name": "t", "partition_data": [{"index": partition, "records": records}]}
        body = {"transactional_id": None, "acks": -1, "timeout_ms": 1000, "topic_data": [data]}
        self.assertEqual(self.ask("Produce", 9, body)["responses"][0]["partition_responses"][0]["error_code"], 0)

    def beat(self, member: str, epoch: int, topics: list[str] | None = None, group: str = "g") -> Any:
        body = {
            "group_id": group,
            "member_id": member,
            "member_epoch": epoch,
            "rack_id": None,
            "subscribed_topic_names": topics,
        }
        return self.ask("ShareGroupHeartbeat", 1, body)

    def request(
        self, member: str, epoch: int, *answers: tuple[int, int, list[int]], **overrides: Any
    ) -> dict[str, Any]:
        batches = [
            {"first_offset": low, "last_offset": high, "acknowledge_types": kinds} for low, high, kinds in answers
        ]
        part = {"partition_index": 0, "acknowledgement_batches": batches}
        return {
            "group_id": "g", "member_id": member, "share_session_epoch": epoch, "max_wait_ms": 500, "min_bytes": 1,
            "max_bytes": 1 << 20, "max_records": 500, "batch_size": 500, "share_acquire_mode": 0, "is_renew_ack": False,
            "topics": [{"topic_id": self.topic_id, "partitions": [part]}] if answers or epoch == 0 else [],
            "forgotten_topics_data": [], **overrides,
        }  # fmt: skip

    def fetch(self, member: str, epoch: int, *answers: tuple[int, int, list[int]], **options: Any) -> Any:
        return self.ask("ShareFetch", 2, self.request(member, epoch, *answers, **options))

    def acknowledge(self, member: str, epoch: int, *answers: tuple[int, int, list[int]], **options: Any) -> Any:
        body = self.request(member, epoch, *answers, **options)
        response = self.ask("ShareAcknowledge", 2, body)
        rows = [row["error_code"] for topic in response["responses"] for row in topic["partitions"]]
        return response["error_code"] or rows

    def got(self, answer: Any) -> list[tuple[str, int]]:
        """The records that the response gives its member, with their delivery counts."""
        self.assertEqual(answer["error_code"], 0, answer)
        rows = []
        for row in (row for topic in answer["responses"] for row in topic["partitions"]):
            self.assertEqual(row["error_code"], 0, answer)
            counts = {
                offset: acquired["delivery_count"]
                for acquired in row["acquired_records"]
                for offset in range(acquired["first_offset"], acquired["last_offset"] + 1)
            }
            for chunk in row["records"] or ():
                for position, _header in walk(chunk):
                    rows += [
                        (bytes(record.value).decode(), counts[record.offset])
                        for record in read_records(chunk, position)
                        if record.offset in counts
                    ]
        return rows

    def offsets(self, *topics: str) -> Any:
        topic_rows = [{"topic_name": name, "partitions": [0]} for name in topics] or None
        (row,) = self.ask("DescribeShareGroupOffsets", 1, {"groups": [{"group_id": "g", "topics": topic_rows}]})[
            "groups"
        ]
        return row["error_code"] or [
            (topic["topic_name"], part["start_offset"], part["lag"])
            for topic in row["topics"]
            for part in topic["partitions"]
        ]
