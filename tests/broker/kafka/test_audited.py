"""The audit log records the changes that clients make."""

import json
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.api_table import CALLS, CatchUp
from nebula.broker.kafka.audited_changes import Unaudited
from tests.support.simulator.broker import ManualBroker

TIER = "quick"


class ChangeTests(SynchronousTestCase):
    """Requests and their entries in the audit log."""

    def test_changes(self) -> None:
        """If this fails, a topic was deleted and nobody can say by whom; or the values of configs are in the log."""
        path = Path(self.mktemp())
        node = ManualBroker(audit_log=str(path))
        topic = {"name": "orders", "num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": []}
        edit = {"name": "retention.ms", "config_operation": 0, "value": "777777"}
        resource = {"resource_type": 2, "resource_name": "orders", "configs": [edit]}
        requests = (
            ("CreateTopics", 5, {"topics": [topic], "timeout_ms": 1000, "validate_only": True}),
            ("CreateTopics", 5, {"topics": [topic], "timeout_ms": 1000, "validate_only": False}),
            ("IncrementalAlterConfigs", 1, {"resources": [resource], "validate_only": False}),
            ("DeleteTopics", 5, {"topic_names": ["orders", "bills"], "timeout_ms": 1000}),
        )
        for call, version, body in requests:
            node.ask(call, version, body)
            node.run()
            node.step_on(2.0)
        rows = [json.loads(line) for line in path.read_text().splitlines()]
        self.assertEqual([(row["what"], row["names"], row.get("why")) for row in rows], [
            ("CreateTopics", ["orders"], None),
            ("IncrementalAlterConfigs", ["2:orders"], None),
            ("DeleteTopics", ["orders"], None),
            ("DeleteTopics", ["bills"], "UNKNOWN_TOPIC_OR_PARTITION"),
        ])  # fmt: skip
        self.assertEqual({row["from"] for row in rows}, {"10.0.0.1"})
        self.assertNotIn("777777", path.read_text())

    def test_all_changes(self) -> None:
        """If this fails, a call that changes the cluster leaves no trace."""
        changing = [call for call in CALLS.values() if call.catch_up is CatchUp.TO_CHANGE]
        self.assertEqual([call.kafka_name for call in changing if isinstance(call.changes, Unaudited)], [])
