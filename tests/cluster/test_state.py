"""ClusterState: ids, topics and refusals, the same on every node."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.commands import (
    AllocateProducerIds,
    AllocateProducerIdsFrom,
    Command,
    CreateTopic,
    DeleteTopic,
    RegisterNode,
    SetConfigs,
    UnregisterNode,
    decode,
    encode,
)
from nebula.cluster.state import ClusterState
from nebula.model import DecodeError
from tests.support.strategies import CHARACTERS
from tests.support.tiers import in_tier

TIER = "quick"


def register(name: str, incarnation: str = "i1") -> RegisterNode:
    return RegisterNode(name, incarnation, "127.0.0.1", 7001)


def create(name: str, topic_id: str = "", partitions: int = 2, **configs: str) -> CreateTopic:
    return CreateTopic(name, topic_id or name, ((0, ("n1",)),) * partitions, configs)


names = st.sampled_from(["a", "b", "a.b", "a_b", "..", "n1"])
commands = st.one_of(
    st.builds(register, names),
    st.builds(create, names, names, st.integers(0, 3)),
    st.builds(DeleteTopic, names),
    st.builds(DeleteTopic, names, st.sampled_from(["", "0" * 32])),
    st.builds(UnregisterNode, names),
    st.builds(AllocateProducerIds, names, st.integers(-1, 5)),
    st.builds(
        SetConfigs,
        names,
        st.dictionaries(st.sampled_from(["retention.ms", "no.such"]), st.text(CHARACTERS, max_size=3)),
    ),
)


class CommandTests(SynchronousTestCase):
    """The JSON form."""

    @in_tier("gate")
    @given(commands)
    def test_round_trip(self, command: Command) -> None:
        """If this failed, a command would mean something else after it was read from the log."""
        self.assertEqual(decode(encode(command)), command)

    def test_garbage(self) -> None:
        """If this failed, a record that is no command would crash the controller with an error nobody names."""
        for bad in (b"", b"\xff", b"[]", b"{}", b'{"kind":"Nope"}', b'{"kind":"CreateTopic","name":1}', b"3"):
            with self.assertRaises(DecodeError):
                decode(bad)


class StateTests(SynchronousTestCase):
    """apply, and the snapshot."""

    def setUp(self) -> None:
        self.state = ClusterState()
        self.apply(register("n1"))

    def apply(self, command: Command) -> dict[str, object]:
        return self.state.apply(encode(command))

    @in_tier("gate")
    @given(st.lists(commands, max_size=20), st.integers(0, 20))
    def test_same_log_same_state(self, log: list[Command], cut: int) -> None:
        """If this failed, two nodes (one from a snapshot) would disagree about topics after the same log."""
        uninterrupted, restored = ClusterState("c"), ClusterState("c")
        for index, command in enumerate(log):
            if index == cut:
                restored = ClusterState.decode(restored.encode())
            self.assertEqual(uninterrupted.apply(encode(command)), restored.apply(encode(command)))
        self.assertEqual(uninterrupted.encode(), restored.encode())

    def test_node_ids_are_permanent(self) -> None:
        """If this failed, a node with a new disk would change its broker id under the clients' feet."""
        self.assertEqual(self.apply(register("n2")), {"node_id": 2})
        self.assertEqual(self.apply(register("n1", "i2")), {"node_id": 1})
        self.assertEqual(self.state.nodes["n1"].incarnation, "i2")
        self.assertEqual(self.apply(register("n3")), {"node_id": 3})

    def test_a_node_gets_its_preferred_id(self) -> None:
        """If this failed, two nodes would have one id; or n3 might be node 1,
        and a user who reads "node 1 is dead" stops n1."""
        state = ClusterState()
        wishes = [("n3", 3), ("n1", 1), ("x", 0), ("m3", 3), ("n2", 2), ("n3", 7)]
        node_ids = [state.apply(encode(RegisterNode(name, "i", "h", 1, wish=wish)))["node_id"] for name, wish in wishes]
        self.assertEqual(node_ids, [3, 1, 4, 5, 2, 3])

    def test_a_node_that_was_unregistered(self) -> None:
        """If this fails, a node with replicas is forgotten,
        or an id is given to two nodes and clients take one for the other."""
        state = ClusterState()
        for name in ("n1", "n2", "n3"):
            state.apply(encode(register(name)))
        state.apply(encode(create("a")))
        self.assertEqual(state.apply(encode(UnregisterNode("n1")))["kind"], "NodeInUse")
        self.assertEqual(state.apply(encode(UnregisterNode("n9")))["kind"], "UnknownNode")
        self.assertEqual(state.apply(encode(UnregisterNode("n2"))), {"node_id": 2})
        again = ClusterState.decode(state.encode())
        self.assertEqual(again.encode(), state.encode())
        self.assertEqual(sorted(again.nodes), ["n1", "n3"])
        self.assertEqual(again.apply(encode(register("n4"))), {"node_id": 4})
        self.assertEqual(again.apply(encode(register("n2"))), {"node_id": 2})
        self.assertEqual(again.apply(encode(register("n5"))), {"node_id": 5})
        again.apply(encode(UnregisterNode("n5")))
        self.assertEqual(again.apply(encode(register("n6"))), {"node_id": 6})

    def test_groups_are_never_reused(self) -> None:
        """If this failed, a new topic could open the files of a deleted one."""
        self.assertEqual(self.apply(create("a"))["groups"], [1, 2])
        self.assertEqual(self.apply(DeleteTopic("a"))["groups"], [1, 2])
        self.assertEqual(self.state.topics.by_id, {})
        self.assertEqual(self.apply(create("a"))["groups"], [3, 4])

    def test_terms_continue_in_a_recreated_topic(self) -> None:
        """If this failed, librdkafka would not believe who leads a topic that was made again,
        and its records would run out of time."""
        self.apply(create("old"))
        self.apply(create("t"))
        self.apply(DeleteTopic("t", term=7))
        self.apply(create("t"))
        self.state = ClusterState.decode(self.state.encode())
        self.apply(create("u"))
        terms = {name: {info.term for info in topic.partitions} for name, topic in self.state.topics.topics.items()}
        self.assertEqual(terms, {"old": {0}, "t": {7}, "u": {7}})

    def test_create_is_refused(self) -> None:
        """If this failed, a race of two creators would make two topics of one name, or an unplaceable one."""
        self.apply(create("a.b"))
        before = self.state.encode()
        unknown = CreateTopic("c", "c", ((0, ("n9",)),))
        twice = CreateTopic("c", "c", ((0, ("n1", "n1")),))
        unheard = CreateTopic("c", "c", ((0, ("n1",)),), {"no.such": "1"})
        for command, kind in (
            (create("a.b"), "TopicExists"),
            (create("c", "a.b"), "TopicExists"),
            (create("a_b"), "InvalidTopic"),
            (create(".."), "InvalidTopic"),
            (unheard, "InvalidConfig"),
            (create("c", partitions=0), "InvalidPlacement"),
            (unknown, "InvalidPlacement"),
            (twice, "InvalidPlacement"),
        ):
            self.assertEqual(self.apply(command)["kind"], kind, command)
        self.assertEqual(self.state.encode(), before)

    def test_delete_frees_the_name_for_its_twin(self) -> None:
        """If this failed, a deleted a.b would forbid a_b indefinitely."""
        self.apply(create("a.b"))
        self.apply(DeleteTopic("a.b"))
        self.assertNotIn("error", self.apply(create("a_b")))
        self.assertEqual(self.apply(DeleteTopic("a.b"))["kind"], "UnknownTopic")

    def test_delete_means_one_topic(self) -> None:
        """If this failed, a deletion that comes late would take the topic that was made under the name meanwhile."""
        self.apply(create("t", "1" * 32))
        self.assertEqual(self.apply(DeleteTopic("t", "2" * 32))["kind"], "UnknownTopic")
        self.assertIn("t", self.state.topics.topics)
        self.assertNotIn("error", self.apply(DeleteTopic("t", "1" * 32)))
        self.assertNotIn("t", self.state.topics.topics)

    def test_producer_ids(self) -> None:
        """If this failed, two producers would share an id, and records would be dropped as duplicates."""
        self.assertEqual(self.apply(AllocateProducerIds("n1", 10))["first"], 1)
        self.assertEqual(self.apply(AllocateProducerIds("n2", 5))["first"], 11)
        self.assertEqual(self.apply(AllocateProducerIds("n2", 0))["kind"], "InvalidCount")
        firsts = [self.apply(AllocateProducerIdsFrom("n1", 10, floor))["first"] for floor in (500, 500, 0)]
        self.assertEqual(firsts, [500, 510, 520])

    def test_set_configs(self) -> None:
        """If this failed, altered configs would be lost, or found by name and not by id."""
        self.apply(create("a"))
        self.assertEqual(self.apply(SetConfigs("a", {"retention.ms": "5"})), {})
        self.assertEqual(self.state.topics.by_id["a"].configs, {"retention.ms": "5"})
        self.assertEqual(self.apply(SetConfigs("a", {"retention.ms": "x"}))["kind"], "InvalidConfig")
        self.assertEqual(self.apply(SetConfigs("b", {}))["kind"], "UnknownTopic")

    def test_addresses(self) -> None:
        """If this failed, a node's listeners would be forgotten, or an older log and snapshot could not be read."""
        listeners = (("10.0.0.1", 7001), ("nat.example.org", 9000))
        state = ClusterState()
        state.apply(encode(RegisterNode("n1", "i1", "10.0.0.1", 5001, listeners, raft=("10.0.0.2", 9999))))
        state.apply(b'{"host":"h","incarnation":"i","kind":"RegisterNode","name":"n2","port":5002}')
        again = ClusterState.decode(state.encode())
        self.assertEqual(again.nodes, state.nodes)
        self.assertEqual(again.nodes["n1"].client_addresses, listeners)
        self.assertEqual(again.nodes["n2"].client_addresses, (("h", 7002),))
        self.assertEqual([node.raft_address for node in again.nodes.values()], [("10.0.0.2", 9999), ("h", 6002)])
        for end in (b"]", b",[]]"):
            older = again.encode().replace(b',"h",5002,[],null]', b',"h",5002' + end)
            self.assertNotEqual(older, again.encode())
            self.assertEqual(ClusterState.decode(older).nodes, state.nodes)

    def test_bad_snapshot(self) -> None:
        """If this failed, a damaged or newer snapshot would be taken for an empty cluster."""
        for bad in (b"", b"{}", b"[]", b'{"version":2}'):
            with self.assertRaises(DecodeError):
                ClusterState.decode(bad)
