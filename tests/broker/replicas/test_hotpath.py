"""A publish through a leader of three, without sockets:
what is copied, what is counted, and what the short way leaves."""

import tempfile
from collections.abc import Callable, Sequence
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.disk.files import RealDisk, RealFile
from nebula.broker.kafka.connection import Caller
from nebula.model import Buffer, Position, TopicPartition, Voter
from nebula.raft import codec
from nebula.raft.messages import Append, AppendReply, PreVote, PreVoteReply, Vote, VoteReply
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.support.apis import Api
from tests.support.simulator.broker import ManualBroker

TIER = "quick"

TOPIC = "t"
VOTERS = (Voter("n1", "1"), Voter("n2", "2"), Voter("n3", "3"))


class Leader(ManualBroker):
    """A node that leads one partition of three replicas; the test plays the other two."""

    def __init__(self, folder: str, **configs: Any) -> None:
        self.now_ms = 1000
        self.rounds: list[list[Any]] = []
        self.chunks: list[Buffer] = []
        """What was said, encoded as the links do."""
        super().__init__(RealDisk(), VOTERS[0], directory=folder)
        for voter in VOTERS[1:]:
            self.meet(*voter)
        self.create(TOPIC, replicas=("n1", "n2", "n3"), **configs)
        self.replica = self.replicas.by_name[TopicPartition(TOPIC, 0)]
        self.generic = 0
        """Requests that Python has handled."""

        def dispatch(request: wire.Request, caller: Caller) -> Any:
            self.generic += 1
            return self.calls.dispatch(request, caller)

        self.server.dispatch = dispatch
        self.elect()

    def wall_ms(self) -> int:
        return self.now_ms

    def send(self, to: Voter, group: int, message: Any) -> None:
        super().send(to, group, message)
        self.chunks += codec.encode(group, message)

    def request(self, files: Any, nbytes: int, done: Callable[[BaseException | None], None]) -> None:
        self.rounds.append(list(files))
        done(None)

    def elect(self) -> None:
        raft = self.replica.raft
        raft.campaign()
        self.replica.tick(0.0)
        self.run()
        self.replica.step(VOTERS[1], PreVoteReply(1, True))
        self.run()
        self.replica.step(VOTERS[1], VoteReply(1, True))
        self.run()
        self.acknowledge()
        assert self.replica.serving and {type(m) for _, _, m in self.said} >= {PreVote, Vote}

    def acknowledge(self) -> None:
        """The followers have everything on their disks."""
        for voter in VOTERS[1:]:
            self.replica.step(voter, AppendReply(self.replica.raft.term, self.replica.raft.end(), 0))
        self.run()

    def publish(self, batch: Buffer, version: int = 7, acks: int = -1, timeout_ms: int = 30_000) -> memoryview:
        """The frame that was received."""
        topic_id = bytes.fromhex(self.cluster.state.topics.topics[TOPIC].topic_id)
        data = [{"name": TOPIC, "topic_id": topic_id, "partition_data": [{"index": 0, "records": batch}]}]
        body = {"transactional_id": None, "acks": acks, "timeout_ms": timeout_ms, "topic_data": data}
        frame = memoryview(bytearray(b"".join(map(bytes, wire.encode_request(Api.Produce, version, 1, "c", body)))[4:]))
        self.client.frame_received(frame)
        return frame

    def answer(self, version: int = 7) -> dict[str, Any]:
        """The latest answer's row."""
        body = wire.decode_response(Api.Produce, version, memoryview(self.client.answers[-1]))[1]
        row: dict[str, Any] = body["responses"][0]["partition_responses"][0]
        return row


def batch(value: bytes = b"v", **more: Any) -> bytearray:
    return build_batch([(None, value, (), 1000)], **more)


class HotPathTests(SynchronousTestCase):
    """One leader."""

    def leader(self, **configs: str) -> Leader:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        return Leader(folder.name, **configs)

    def test_record_bytes_are_the_frames_own(self) -> None:
        """If this failed, large batches would be copied between the socket,
        the disk and the peers (hot path rule 2)."""
        leader = self.leader()
        written: list[Buffer] = []
        write = RealFile.pwritev

        def spy(file: RealFile, buffers: Sequence[Buffer], at: int) -> int:
            written.extend(buffers)
            return write(file, buffers, at)

        self.patch(RealFile, "pwritev", spy)
        for version in (7, 11, 13):
            written.clear()
            leader.chunks.clear()
            records = batch(b"x" * 200_000)
            frame = leader.publish(bytes(records), version)
            leader.run()
            leader.acknowledge()
            mine = [b for b in written if isinstance(b, memoryview) and b.obj is frame.obj]
            self.assertEqual([len(b) for b in mine], [len(records)])
            sent = [c for c in leader.chunks if isinstance(c, memoryview) and c.obj is frame.obj]
            self.assertEqual([len(c) for c in sent], [len(records)] * 2)

    def test_what_is_written_is_no_longer_in_memory(self) -> None:
        """If this failed, all that waits for its commit would be in memory:
        64 MiB for each partition of a slow cluster."""
        leader = self.leader()
        frame = leader.publish(bytes(batch(b"x" * 200_000)))
        leader.run()
        leader.said.clear()
        leader.chunks.clear()
        data: Any = frame.obj
        frame.release()
        data.append(0)  # a BufferError if anybody still looks at it
        leader.acknowledge()
        self.assertEqual((leader.answer()["error_code"], leader.answer()["base_offset"]), (0, 0))

    def test_a_turn_is_one_write_one_round_one_send(self) -> None:
        """If this failed, work would be done once a message and not once a turn (hot path rule 1)."""
        leader = self.leader()
        for _ in range(100):
            leader.publish(bytes(batch()))
        leader.rounds.clear()
        leader.said.clear()
        leader.run()
        self.assertEqual(len(leader.rounds), 1)
        self.assertEqual([type(m) for _, _, m in leader.said if isinstance(m, Append)], [Append, Append])
        self.assertEqual(leader.client.answers, [])
        leader.acknowledge()
        self.assertEqual((len(leader.client.answers), leader.client.sends), (100, 1))

    def test_a_retry_waits_for_its_original(self) -> None:
        """If this failed, a duplicate would be acknowledged before the original is committed, or stored twice."""
        leader = self.leader()
        numbered = bytes(batch(producer_id=5, producer_epoch=0, base_sequence=0))
        leader.publish(numbered)
        leader.publish(numbered)
        leader.publish(bytes(batch(producer_id=5, producer_epoch=0, base_sequence=1)))
        leader.publish(numbered)
        leader.run()
        self.assertEqual(leader.client.answers, [])
        leader.acknowledge()
        rows = [
            wire.decode_response(Api.Produce, 7, memoryview(a))[1]["responses"][0]["partition_responses"][0][
                "base_offset"
            ]
            for a in leader.client.answers
        ]
        self.assertEqual(rows, [0, 0, 1, 0])
        self.assertEqual(leader.replica.raft.end(), Position(1, 2))

    def test_refusals(self) -> None:
        """If this failed, an invalid batch would be stored, or be refused for the wrong reason."""
        spoiled = batch()
        spoiled[-1] ^= 1
        cases = [
            (bytes(spoiled), errors.CORRUPT_MESSAGE),
            (bytes(batch(b"x" * 2_000_000)), errors.MESSAGE_TOO_LARGE),
            (bytes(build_batch([(None, b"v", (), 10**15)])), errors.INVALID_TIMESTAMP),
            (bytes(batch(producer_id=9, producer_epoch=0, base_sequence=3)), errors.OUT_OF_ORDER_SEQUENCE_NUMBER),
            (bytes(batch())[:40], errors.INVALID_RECORD),
        ]
        leader = self.leader()
        leader.publish(batch(producer_id=9, producer_epoch=0, base_sequence=0))
        leader.run()
        leader.acknowledge()
        for records, code in cases:
            leader.publish(records)
            leader.run()
            self.assertEqual(leader.answer()["error_code"], code)
        self.assertEqual(leader.replica.raft.end(), Position(1, 1))

    def test_the_topics_configs_apply(self) -> None:
        """If this failed, a topic's own configs would be without effect on everyday publishes."""
        leader = self.leader(message_timestamp_type="LogAppendTime")
        leader.publish(bytes(batch()))
        leader.run()
        leader.acknowledge()
        self.assertEqual((leader.answer()["error_code"], leader.answer()["log_append_time_ms"]), (0, 1000))

    def test_a_retry_gets_the_time_of_its_original(self) -> None:
        """If this failed, a producer that retries would be given a timestamp that its record does not have."""
        for kind in "LogAppendTime", "CreateTime":
            leader = self.leader(message_timestamp_type=kind)
            for now_ms in 1000, 5000:
                leader.now_ms = now_ms
                leader.publish(bytes(batch(producer_id=9, producer_epoch=0, base_sequence=0)))
                leader.run()
                leader.acknowledge()
            self.assertEqual((leader.answer()["base_offset"], leader.answer()["log_append_time_ms"]), (0, 1000))

    def test_leadership_lost_meanwhile(self) -> None:
        """If this failed, a publish whose leader was deposed would hang, or be acknowledged."""
        leader = self.leader()
        leader.publish(bytes(batch()))
        leader.run()
        leader.replica.step(VOTERS[2], Vote(9, Position(8, 50)))
        leader.run()
        answer = leader.answer()
        self.assertEqual((answer["error_code"], answer["base_offset"]), (errors.NOT_LEADER_OR_FOLLOWER, 0))
        leader.publish(bytes(batch()))
        leader.run()
        answer = leader.answer()  # without an offset: it was never in a log
        self.assertEqual((answer["error_code"], answer["base_offset"]), (errors.NOT_LEADER_OR_FOLLOWER, -1))

    def test_answers_keep_the_order_of_requests(self) -> None:
        """If this failed, an answer that is known at once would overtake a publish before it (gotcha 7)."""
        leader = self.leader()
        leader.publish(bytes(batch()))
        leader.client.frame_received(
            memoryview(b"".join(map(bytes, wire.encode_request(Api.ApiVersions, 0, 2, "c", {})))[4:])
        )
        leader.run()
        self.assertEqual(leader.client.answers, [])
        leader.acknowledge()
        self.assertEqual([int.from_bytes(a[:4], "big") for a in leader.client.answers], [1, 2])
