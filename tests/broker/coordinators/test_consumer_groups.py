"""The responses to members of a group that has just lost its coordinator."""

import json
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.calls.errors import PeerGone
from nebula.cluster.group_configs import GROUPS
from nebula.cluster.groups import GroupError
from nebula.cluster.groups.records import TOPIC
from nebula.model import TopicPartition
from nebula.wire import errors
from tests.support.simulator.broker import ManualBroker

TIER = "quick"


class Asked(ManualBroker):
    """Its calls to other nodes are answered by the test."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: dict[str, Deferred[Any]] = {}
        """The latest question to each node."""

    def call(self, name: str, method: str, params: Any) -> Deferred[Any]:
        self.asked[name] = Deferred()
        return self.asked[name]


class FindCoordinatorTests(SynchronousTestCase):
    """The node n1 is asked for a group that n2 coordinates."""

    def setUp(self) -> None:
        self.node = Asked()
        for name in ("n2", "n3"):
            self.node.meet(name)
        self.node.create(TOPIC, replicas=("n2", "n3"))
        self.becomes("n2", 1)

    def ask(self) -> Deferred[Any]:
        return maybeDeferred(self.node.ask, "FindCoordinator", 2, {"key": "g", "key_type": 0})

    def becomes(self, leader: str, term: int) -> None:
        (info,) = self.node.cluster.state.topics.topics[TOPIC].partitions
        self.node.cluster.hinted([(info.group, term, leader)])
        self.node.run()

    def test_asked_before_the_death_is_known(self) -> None:
        """Broken: consumers whose coordinator died are sent back to it, and commit nothing for a second."""
        answer = self.ask()
        self.node.clock.advance(0.03)
        del self.node.others["n2"]
        self.node.asked["n2"].errback(PeerGone("n2 closed the connection before it responded"))
        self.node.asked["n3"].callback(0)
        self.node.run()
        self.assertNoResult(answer)
        self.becomes("n3", 2)
        self.assertEqual(self.successResultOf(answer)["node_id"], 3)

    def test_nobody_died(self) -> None:
        """Broken: every consumer that starts waits for an election that does not come."""
        answer = self.ask()
        self.assertNoResult(answer)
        for question in self.node.asked.values():
            question.callback(0)
        self.node.run()
        self.assertEqual(self.successResultOf(answer)["node_id"], 2)
        self.becomes("n1", 2)
        self.assertEqual(self.successResultOf(self.ask())["node_id"], 1)


class HeartbeatTests(SynchronousTestCase):
    """A coordinator that cannot say yet who is a member."""

    def test_while_the_group_is_loaded(self) -> None:
        """Broken: consumers of aiokafka raise, and never read again, after a node's death."""
        node = ManualBroker()
        codes = {errors.COORDINATOR_LOAD_IN_PROGRESS: 0, errors.NOT_COORDINATOR: errors.NOT_COORDINATOR}
        for code, told in codes.items():

            def shard(_group: str, code: int = code) -> Any:
                raise GroupError(code)

            self.patch(node.groups, "shard", shard)
            body = {"group_id": "g", "generation_id": 1, "member_id": "m"}
            self.assertEqual(node.ask("Heartbeat", 3, body)["error_code"], told)


class PortraitTests(SynchronousTestCase):
    """What DescribeConfigs says of a group."""

    def test_members_and_rebalances(self) -> None:
        """Broken: `nebula explain GROUP` knows only what every Kafka broker tells, and a crashed member looks well."""
        node = ManualBroker()
        node.create(TOPIC)
        node.step_on()
        join = {
            "group_id": "g",
            "session_timeout_ms": 45_000,
            "rebalance_timeout_ms": 60_000,
            "member_id": "",
            "group_instance_id": "i",
            "protocol_type": "consumer",
            "protocols": [{"name": "range", "metadata": b""}],
        }
        node.ask("JoinGroup", 5, join)
        node.step_on(5.0)
        row = {"resource_type": 32, "resource_name": "g", "configuration_keys": None}
        asked = {"resources": [row, {**row, "resource_name": "nobody"}], "include_synonyms": False}
        answer = node.ask("DescribeConfigs", 4, asked)
        node.run()
        known, unknown = answer.result["results"]
        self.assertEqual([config["name"] for config in known["configs"]], [*sorted(GROUPS), "nebula.portrait"])
        told = json.loads(known["configs"][-1]["value"])
        self.assertEqual([(member["client"], member["connected"]) for member in told["members"]], [("c", True)])
        self.assertEqual([rebalance["cause"] for rebalance in told["rebalances"]], ["joined"])
        self.assertEqual(
            (unknown["error_code"], [config["name"] for config in unknown["configs"]]), (0, sorted(GROUPS))
        )


class QuietTests(SynchronousTestCase):
    """A node whose groups have nothing to do."""

    def test_leadership_is_looked_at_when_it_changes(self) -> None:
        """If this failed, quiet nodes would look at all partitions fifty times a second,
        or nobody would take up a group's shard."""
        node = ManualBroker()
        node.create(TOPIC, 5)
        looked: list[int] = []
        follow = node.groups._led.follow
        self.patch(node.groups._led, "follow", lambda index, replica: looked.append(index) or follow(index, replica))
        for _ in range(9):
            node.step_on(0.02)
        self.assertLessEqual(len(looked), 5)  # once a second in any case
        self.assertEqual(len(node.groups.shards()), 5)
        replica = node.replicas.by_name[TopicPartition(TOPIC, 3)]
        looked.clear()
        node.replicas.leader_changed(replica, (replica.term - 1, None))
        node.groups.tick()
        self.assertEqual(looked, [0, 1, 2, 3, 4])
