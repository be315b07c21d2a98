"""Nebula and Apache Kafka give equal responses to equal requests, except for the listed differences."""

import time
from collections.abc import Callable, Iterator
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster
from nebula.testing.wireclient import WireClient
from nebula.wire.differences import DIFFERENCES
from tests.system.interop.cases import tables
from tests.system.interop.cases.base import Answers, Case
from tests.system.interop.kafka_broker import KafkaBroker

TIER = "gate"
NEEDS = ("java",)
ALSO_TESTS = ("broker/kafka",)

DIFFERS = {
    "throttle_time_ms", "cluster_id", "topic_id", "host", "port", "error_message", "leader_epoch", "controller_id",
    "log_append_time_ms", "configs", "member_id", "leader", "producer_id", "num_partitions", "replication_factor",
    "broker_id", "rack", "log_dir",
    "partition_size", "total_bytes", "usable_bytes", "coordinator", "current_leader", "topic_authorized_operations",
    "aborted_transactions", "coordinator_epoch", "last_timestamp",
}  # fmt: skip
"""Fields that two clusters may fill differently, or that other tests check."""


DRAWN = ("session_id",)
"""Numbers drawn at random, or 0."""
ORDER = (
    "group_id",
    "name",
    "topic",
    "partition_index",
    "error_code",
    "resource_type",
    "resource_name",
    "producer_epoch",
)
"""What rows are sorted by before they are compared."""


def plain(answer: Any, left_out: set[str]) -> Any:
    """A response without what may differ."""
    if isinstance(answer, dict):
        answer = {**answer, **{name: bool(answer[name]) for name in DRAWN if name in answer}}
        return {key: plain(value, left_out) for key, value in answer.items() if key not in left_out}
    if isinstance(answer, list):
        items = [plain(item, left_out) for item in answer]
        if all(isinstance(item, dict) for item in items):  # Kafka's order is a hash map's
            return sorted(items, key=lambda item: [str(item.get(name)) for name in ORDER])
        return items
    return len(answer) if isinstance(answer, memoryview) else answer


class DifferentialTests(SynchronousTestCase):
    """One broker of each kind."""

    def setUp(self) -> None:
        self.judge = KafkaBroker()  # nobody else may have made topics or groups there
        self.addCleanup(self.judge.close)
        self.nebula = ProcessCluster(1, settings={"GROUP_INITIAL_DELAY": "0", "OFFSETS_PARTITIONS": "4"})
        self.addCleanup(self.nebula.close)
        self.nebula.start()
        self.answers: dict[Any, Answers] = {}

    def ask(
        self,
        address: tuple[str, int],
        case: Case,
        left_out: set[str] = DIFFERS,
        until: Callable[[Any], object] | None = None,
    ) -> Any:
        name, api, version, body = case
        answers = self.answers.setdefault(address, {})
        if callable(body):
            body = body(answers)
        for _ in range(600):
            with WireClient(address, 8) as client:
                try:
                    answers[name] = client.call(api, version, body)
                    answer = plain(answers[name], left_out)
                except TimeoutError:
                    return "no answer"
                except ConnectionError:
                    return "the connection was closed"
            if not {14, 15, 16, 51} & set(codes(answer)) and (until is None or until(answer)):
                return answer
            time.sleep(0.1)  # a coordinator that loads, or still ends a transaction, says so, and clients ask again
        return answer

    def test_same_answers(self) -> None:
        """If this fails, an application that works with Kafka meets something else here."""
        results = {}
        for address in (self.judge.address, self.nebula.client_address("n1")):
            for key in ("g", "simple"):
                self.ask(address, ("coordinator", 10, 3, {"key": key, "key_type": 0}))
        accepted: dict[str, str] = {}
        for table in tables():
            accepted |= table.ACCEPTED
            left_out = (DIFFERS - getattr(table, "COMPARED", set())) | getattr(table, "IGNORED", set())
            for case in table.cases():
                until = getattr(table, "UNTIL", {}).get(case[0])
                right = self.ask(self.judge.address, case, left_out, until)
                ours = self.ask(self.nebula.client_address("n1"), case, left_out, until)
                if right != ours:
                    results[case[0]] = f"\n  Kafka:  {right}\n  Nebula: {ours}"
        unexpected = "".join(f"\n{name}{text}" for name, text in results.items() if name not in accepted)
        self.assertFalse(unexpected, unexpected)
        self.assertEqual(
            set(accepted.values()) - {row.name for row in DIFFERENCES}, set(), "these are no rows of the table"
        )
        self.assertEqual(set(accepted) - set(results), set(), "these are the same by now: take them off the list")


def codes(answer: Any) -> Iterator[int]:
    """All error codes in a response."""
    if isinstance(answer, dict):
        if "error_code" in answer:
            yield answer["error_code"]
        for value in answer.values():
            yield from codes(value)
    elif isinstance(answer, list):
        for item in answer:
            yield from codes(item)
