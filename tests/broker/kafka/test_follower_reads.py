"""Consumers that have named their rack read from the replica there (KIP-392)."""

import tempfile
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.partition_servers import LASTS_S
from nebula.cluster.commands import RegisterNode
from nebula.model import START, Position, TopicPartition, Voter
from nebula.raft.messages import Append, AppendReply, Heartbeat
from nebula.records import control
from nebula.records.batch import stamp
from nebula.records.entries import Run
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.broker.replicas.test_hotpath import VOTERS, Leader
from tests.broker.replicas.test_hotpath import batch as one_record
from tests.support.simulator.broker import ManualBroker

TIER = "quick"

HERE, THERE = "zone a", "zone b"


def fetch_request(offset: int, rack: str, **overrides: Any) -> dict[str, Any]:
    """A Fetch of the topic's only partition."""
    part = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 10_000}
    return {
        "max_wait_ms": 500,
        "min_bytes": 1,
        "max_bytes": 10_000,
        "isolation_level": 0,
        "rack_id": rack,
        "topics": [{"topic": "t", "partitions": [part]}],
        **overrides,
    }


def row_of(answer: Any) -> dict[str, Any]:
    """The response's only row."""
    ((row,),) = (topic["partitions"] for topic in answer["responses"])
    found: dict[str, Any] = row
    return found


class LeaderTests(SynchronousTestCase):
    """n1 leads, n2 stands in the consumer's rack, and n3 nowhere."""

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.node = Leader(folder.name)
        self.node.submit(RegisterNode("n2", "2", "127.0.0.1", 5000, rack=THERE))
        self.node.acknowledge()
        self.node.publish(one_record())
        self.node.run()
        self.node.acknowledge()

    def preferred(self, offset: int = 0, rack: str = THERE, **options: Any) -> int:
        """Return the preferred read replica. A response that names another node has no records."""
        row = row_of(self.node.ask("Fetch", 11, fetch_request(offset, rack, **options)))
        self.assertEqual((row["error_code"], bool(row["records"])), (0, row["preferred_read_replica"] == -1))
        return int(row["preferred_read_replica"])

    def test_the_choice_of_a_read_replica(self) -> None:
        """If this failed, consumers would pay for traffic between zones, or be sent to a node that is no nearer."""
        self.assertEqual(self.preferred(), 2)
        self.assertEqual(self.preferred(rack=""), -1)
        self.assertEqual(self.preferred(rack="elsewhere"), -1)
        self.assertEqual(self.preferred(1, min_bytes=1000), 2, "it waits for records here")

    def test_sessions(self) -> None:
        """If this failed, a consumer with a fetch session would never learn where to read."""
        first_response = self.node.ask("Fetch", 11, fetch_request(0, "", session_epoch=0))
        again = fetch_request(0, THERE, session_epoch=1, session_id=first_response["session_id"])
        self.assertEqual(row_of(self.node.ask("Fetch", 11, again))["preferred_read_replica"], 2)

    def test_only_where_the_records_are(self) -> None:
        """If this failed, a consumer would be sent to a replica that lacks its place, or that nobody reaches."""
        self.node.publish(one_record())
        self.node.run()
        self.node.replica.step(VOTERS[2], AppendReply(self.node.replica.raft.term, self.node.replica.raft.end(), 0))
        self.node.run()
        self.assertEqual((self.preferred(0), self.preferred(1)), (2, 2), "it has one record of two")
        waiting = self.node.ask("Fetch", 11, fetch_request(2, THERE))
        self.assertNoResult(waiting)
        del self.node.others["n2"]
        self.assertEqual(self.preferred(), -1)

    def test_followers_hear_of_commits_at_once(self) -> None:
        """If this failed, consumers at a follower would get each record of a quiet topic a tenth of a second late."""

        def heartbeats() -> int:
            self.node.said.clear()
            self.node.publish(one_record())
            self.node.run()
            self.node.acknowledge()
            return sum(isinstance(message, Heartbeat) for _to, group, message in self.node.said if group)

        self.assertEqual(heartbeats(), 0)
        self.successResultOf(self.node.peer_calls.answer("read_from", [self.node.replica.group]))
        self.assertEqual(heartbeats(), 2)
        self.node.clock.advance(LASTS_S)
        self.node.broker.follower_reads.tick()
        self.assertEqual(heartbeats(), 0)


class Follower(ManualBroker):
    """n1 in `HERE`, which follows n2 in one partition."""

    def __init__(self) -> None:
        self.called: list[tuple[str, str, Any]] = []
        super().__init__(rack=HERE)
        self.meet("n2")
        self.create("t", replicas=("n2", "n1"))
        self.replica = self.replicas.by_name[TopicPartition("t", 0)]
        self.chunks = [control.term_marker(1, 0, 0), *(build_batch([(None, b"v", (), 0)]) for _ in range(3))]
        for offset, chunk in enumerate(self.chunks[1:]):
            stamp(chunk, offset, 1)
        run = Run(tuple(self.chunks), Position(1, 3), sum(map(len, self.chunks)))
        self.receive(Append(1, START, run, Position(1, 2), 0))

    def receive(self, message: Any) -> None:
        """n2 says something."""
        self.replicas.step(Voter("n2", "i"), self.replica.group, message)
        self.run()

    def commit(self, offset: int) -> None:
        self.receive(Heartbeat(1, Position(1, offset), 0))

    def call(self, name: str, method: str, params: Any) -> Deferred[Any]:
        self.called.append((name, method, params))
        return succeed([] if method == "follows" else None)


class FollowerTests(SynchronousTestCase):
    """A follower with three records, of which it knows two to be committed."""

    def setUp(self) -> None:
        self.node = Follower()

    def row(self, offset: int, rack: str = HERE, **options: Any) -> dict[str, Any]:
        response = self.node.ask("Fetch", 11, fetch_request(offset, rack, **options))
        return row_of(self.successResultOf(response) if isinstance(response, Deferred) else response)

    def test_what_is_committed(self) -> None:
        """If this failed, a consumer at a follower would read uncommitted records,
        or get an error for a valid offset."""
        row = self.row(0)
        self.assertEqual(
            (row["error_code"], row["high_watermark"], len(b"".join(map(bytes, row["records"])))),
            (0, 2, 2 * len(self.node.chunks[1])),
        )
        self.assertEqual(self.row(3, max_wait_ms=0)["error_code"], errors.OFFSET_NOT_AVAILABLE)
        self.assertEqual(self.row(9, max_wait_ms=0)["error_code"], errors.OFFSET_NOT_AVAILABLE)
        behind = self.node.ask("Fetch", 11, fetch_request(3, HERE))
        self.node.clock.advance(0.5)
        self.assertEqual(row_of(self.successResultOf(behind))["error_code"], errors.OFFSET_NOT_AVAILABLE)

    def test_a_commit_wakes_a_waiting_fetch(self) -> None:
        """If this failed, consumers at a follower would get each record when their wait is over."""
        waiting = self.node.ask("Fetch", 11, fetch_request(2, HERE))
        self.assertNoResult(waiting)
        self.node.commit(3)
        self.assertTrue(row_of(self.successResultOf(waiting))["records"])

    def test_the_leader_is_notified(self) -> None:
        """If this failed, a leader would not know that a follower needs commits at once,
        or the follower would repeat that constantly."""
        for _ in range(3):
            self.row(0)
        calls = [call for call in self.node.called if call[1] == "read_from"]
        self.assertEqual(calls, [("n2", "read_from", [self.node.replica.group])])

    def test_clients_that_are_sent_to_the_leader(self) -> None:
        """If this failed, old clients would stay with a node that leads no more, or get offsets of a follower."""
        for rack in ("", THERE):
            self.assertEqual(self.row(0, rack)["error_code"], errors.NOT_LEADER_OR_FOLLOWER)
        part = {"partition_index": 0, "timestamp": -1}
        response = self.node.ask(
            "ListOffsets", 5, {"replica_id": -1, "isolation_level": 0, "topics": [{"name": "t", "partitions": [part]}]}
        )
        self.assertEqual(
            self.successResultOf(response)["topics"][0]["partitions"][0]["error_code"], errors.NOT_LEADER_OR_FOLLOWER
        )

    def test_learners(self) -> None:
        """If this failed, a consumer would be served by a replica that may lack most of the log."""
        change = control.voters_batch((Voter("n2", "i"),), (self.node.replicas.me,), 0)
        stamp(change, 3, 1)
        end = Position(1, 4)
        self.node.receive(Append(1, Position(1, 3), Run((change,), end, len(change)), end, 0))
        self.assertEqual(self.node.replica.members.learners, (self.node.replicas.me,))
        self.assertEqual(self.row(0)["error_code"], errors.NOT_LEADER_OR_FOLLOWER)

    def test_a_follower_without_a_leader(self) -> None:
        """If this failed, a consumer would wait at a node that is cut off, while records are committed elsewhere."""
        self.node.heard["n2"] = float("-inf")
        for _ in range(5):
            self.node.step_on(0.5)
        self.assertEqual(self.row(0)["error_code"], errors.NOT_LEADER_OR_FOLLOWER)

    def test_a_follower_checks_epochs_and_deleted_records(self) -> None:
        """If this failed, a follower would serve records that the leader refuses."""
        self.node.replica.follow_start(1)
        for fields, code in (
            ({"current_leader_epoch": 0}, errors.FENCED_LEADER_EPOCH),
            ({"current_leader_epoch": 1}, errors.NONE),
            ({"current_leader_epoch": 2}, errors.UNKNOWN_LEADER_EPOCH),
            ({"last_fetched_epoch": 2}, errors.NOT_LEADER_OR_FOLLOWER),
            ({"fetch_offset": 0}, errors.NOT_LEADER_OR_FOLLOWER),
        ):
            body = fetch_request(1, HERE)
            body["topics"][0]["partitions"][0] |= fields
            self.assertEqual(row_of(self.node.ask("Fetch", 12, body))["error_code"], code, fields)
