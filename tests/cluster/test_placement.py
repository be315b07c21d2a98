"""Replicas in racks."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.placement import choose, controller_voters, place, plan_balance, plan_drain, spread_over_racks
from nebula.cluster.topics import PartitionPlacement
from nebula.supervisor.names import machine_of
from tests.support.tiers import in_tier

TIER = "quick"

NODES = ("n1", "n2", "n3", "n4", "n5", "n6")
RACKS = {"n1": "a", "n2": "a", "n3": "a", "n4": "b", "n5": "b"}
"""n6 has named none."""
PAIRS = st.dictionaries(st.sampled_from(NODES), st.sampled_from("abcd"))


def racks_of(replicas: tuple[str, ...] | list[str], racks: dict[str, str]) -> set[str]:
    return {racks.get(replica, replica) for replica in replicas}


class RackTests(SynchronousTestCase):
    """Six nodes."""

    def test_replicas_use_as_many_racks_as_possible(self) -> None:
        """If this failed, the loss of one rack would take more replicas than necessary."""
        for rf in range(1, 7):
            spreads = {
                (len(set(replicas)), len(racks_of(replicas, RACKS))) for replicas in place(NODES, 12, rf, {}, RACKS)
            }
            self.assertEqual(spreads, {(rf, min(rf, 3))})

    @in_tier("gate")
    @given(PAIRS, st.integers(1, 6), st.integers(1, 12))
    def test_new_topics(self, racks: dict[str, str], rf: int, partitions: int) -> None:
        """If this failed, the loss of one rack could take all replicas of a partition though there are others."""
        rack_count = len(racks_of(NODES, racks))
        for replicas in place(NODES, partitions, rf, {}, racks):
            self.assertEqual(len(set(replicas)), rf)
            self.assertEqual(len(racks_of(replicas, racks)), min(rf, rack_count))

    def test_without_racks(self) -> None:
        """If this failed, topics would be placed otherwise than before where nobody names racks."""
        self.assertEqual(place(NODES[:3], 3, 2, {}), (("n1", "n2"), ("n3", "n1"), ("n2", "n3")))

    def test_voters(self) -> None:
        """If this failed, the cluster would have no leader after the loss of one rack, though most nodes live."""
        self.assertEqual(choose(NODES, 3, RACKS), ["n1", "n4", "n6"])
        self.assertEqual(choose(NODES, 5, RACKS), ["n1", "n4", "n6", "n2", "n5"])
        self.assertEqual(choose(NODES, 5, {}), [*NODES[:5]])

    def test_drained_nodes(self) -> None:
        """If this failed, taking a node off would bring two replicas into one rack."""
        moves, stuck = plan_drain({("t", 0): ["n1", "n4"]}, "n4", ["n1", "n2", "n3", "n5"], racks=RACKS)
        self.assertEqual((moves, stuck), ({("t", 0): ["n1", "n5"]}, []))

    def test_existing_clusters(self) -> None:
        """If this failed, `nebula members spread` would move well-placed replicas, leave misplaced ones,
        or move a leader."""
        known = {
            ("t", 0): ["n1", "n2", "n3"],
            ("t", 1): ["n1", "n4", "n6"],
            ("t", 2): ["n4", "n5"],
        }
        moves = spread_over_racks(known, NODES, RACKS)
        self.assertEqual(moves.keys(), {("t", 0), ("t", 2)})
        self.assertEqual([moves["t", 0][0], moves["t", 2][0]], ["n1", "n4"])
        self.assertEqual(racks_of(moves["t", 0], RACKS), {"a", "b", "n6"})
        self.assertEqual(spread_over_racks(known | moves, NODES, RACKS), {})
        self.assertEqual(spread_over_racks({("t", 0): known["t", 0]}, NODES[:3], RACKS), {}, "there is only one rack")

    @in_tier("gate")
    @given(PAIRS, st.lists(st.lists(st.sampled_from(NODES), min_size=1, max_size=4, unique=True), max_size=5))
    def test_once_is_enough(self, racks: dict[str, str], rows: list[list[str]]) -> None:
        """If this failed, the command would have to be typed again and again, or never come to an end."""
        known = {("t", number): row for number, row in enumerate(rows)}
        moved = known | spread_over_racks(known, NODES, racks)
        for key, row in known.items():
            self.assertEqual(len(moved[key]), len(set(moved[key])))
            rack_count = len(racks_of(NODES, racks))
            self.assertEqual(len(racks_of(moved[key], racks)), min(len(row), rack_count))

    def test_a_drain_drops_replicas_only_if_allowed(self):
        """If this failed, a drain would lower a replication factor unasked, or remove the only replica."""
        first, two = ("t", 0), ("t", 1)
        known = {first: ["n1"], two: ["n1", "n2"], ("t", 2): ["n2"]}
        self.assertEqual(plan_drain(known, "n1", ["n2"]), ({first: ["n2"]}, [two]))
        self.assertEqual(plan_drain(known, "n1", [], fewer=True), ({two: ["n2"]}, [first]))

    def test_min_insync_replicas_during_a_move(self):
        """If this failed, a move would need more or fewer acknowledgements than both replica sets can give."""
        for before, after, expected in ((3, 2, 2), (2, 3, 2), (4, 4, 3)):
            self.assertEqual(PartitionPlacement(1, NODES[:before], target=NODES[-after:]).min_isr(3), expected)


WORKERS = ("n1", "n2", "n3", "n1.w2", "n2.w2", "n3.w2")
"""Three machines with two workers each, in the order of their node ids."""
MACHINE_RACKS = st.dictionaries(st.sampled_from(["n1", "n2", "n3"]), st.sampled_from("ab")).map(
    lambda racks: {node: racks[machine_of(node)] for node in WORKERS if machine_of(node) in racks}
)


def machines_of(replicas: tuple[str, ...] | list[str]) -> set[str]:
    return {machine_of(replica) for replica in replicas}


class MachineTests(SynchronousTestCase):
    """Machines with workers."""

    @in_tier("gate")
    @given(MACHINE_RACKS, st.integers(1, 6), st.integers(1, 12))
    def test_new_topics(self, racks: dict[str, str], rf: int, partitions: int) -> None:
        """If this failed, the loss of one machine could take all replicas of a partition,
        whether racks are named or not."""
        for replicas in place(WORKERS, partitions, rf, {}, racks):
            self.assertEqual(len(machines_of(replicas)), min(rf, 3))
            self.assertEqual(
                len(racks_of([*machines_of(replicas)], racks)), min(rf, len(racks_of(["n1", "n2", "n3"], racks)))
            )

    def test_all_workers_lead(self) -> None:
        """If this failed, some cores of a machine would have nothing to do."""
        self.assertEqual({replicas[0] for replicas in place(WORKERS, 6, 2, {})}, {*WORKERS})

    def test_voters(self) -> None:
        """If this failed, a cluster of three machines could lose its leader with one of them."""
        self.assertEqual(controller_voters(WORKERS, {}), ["n1", "n2", "n3"])
        self.assertEqual(controller_voters(("n1", "n2", "n3", "n4", "n1.w2"), {}), ["n1", "n2", "n3"])
        self.assertEqual(controller_voters(("n1", "n2", "n1.w2", "n2.w2"), {}), ["n1", "n2", "n1.w2"])
        self.assertEqual(controller_voters(NODES, RACKS), ["n1", "n2", "n4", "n5", "n6"])
        self.assertEqual(controller_voters((), {}), [])

    def test_drained_nodes(self) -> None:
        """If this failed, taking a worker off would bring two replicas to one machine.
        Commands know nodes by number."""
        numbers = {1: "n1", 2: "n2", 3: "n3", 1001: "n1", 1002: "n2"}
        moves, _stuck = plan_drain({("t", 0): [1, 2]}, 2, [1, 3, 1001, 1002], machines=numbers)
        self.assertIn(moves["t", 0], ([1, 3], [1, 1002]))

    @in_tier("gate")
    @given(MACHINE_RACKS, st.lists(st.lists(st.sampled_from(WORKERS), min_size=1, max_size=4, unique=True), max_size=5))
    def test_existing_topics(self, racks: dict[str, str], rows: list[list[str]]) -> None:
        """If this failed, partitions from before there were workers would stay together on one machine,
        or move again and again."""
        known = {("t", number): row for number, row in enumerate(rows)}
        moved = known | spread_over_racks(known, WORKERS, racks)
        for key, row in known.items():
            self.assertEqual((moved[key][0], len(set(moved[key]))), (row[0], len(row)))
            self.assertEqual(len(machines_of(moved[key])), min(len(row), 3))
        self.assertEqual(spread_over_racks(moved, WORKERS, racks), {})


class BalanceTests(SynchronousTestCase):
    """The plan of `nebula members balance`."""

    TOPICS = st.lists(st.tuples(st.integers(1, 30), st.integers(1, 3)), min_size=1, max_size=4)
    """The partition count and replication factor of each."""

    def on_three_nodes(self, topics: list[tuple[int, int]]) -> dict[tuple[str, int], list[str]]:
        return {
            (f"t{number}", index): list(replicas)
            for number, (count, factor) in enumerate(topics)
            for index, replicas in enumerate(place(NODES[:3], count, factor, {}))
        }

    @in_tier("gate")
    @given(TOPICS, st.integers(3, 6))
    def test_growing(self, topics: list[tuple[int, int]], size: int) -> None:
        """If this failed, a new node would get less than its share of a topic,
        or a second run would move replicas again."""
        before, nodes = self.on_three_nodes(topics), NODES[:size]
        after = before | plan_balance(before, nodes)
        self.assertEqual(
            [len(set(replicas)) for replicas in after.values()], [len(replicas) for replicas in before.values()]
        )
        for topic in [None, *{name for name, _index in after}]:
            counts = Counter(node for (name, _index), held in after.items() if topic in (None, name) for node in held)
            self.assertLessEqual(max(counts.values()) - min(counts[node] for node in nodes), 1, topic)
        self.assertEqual(plan_balance(after, nodes), {})

    @in_tier("gate")
    @given(TOPICS, PAIRS)
    def test_racks(self, topics: list[tuple[int, int]], racks: dict[str, str]) -> None:
        """If this failed, balancing would put two replicas into one rack although another rack is free."""
        before = self.on_three_nodes(topics)
        for held in (before | plan_balance(before, NODES, racks)).values():
            self.assertEqual(len(racks_of(held, racks)), min(len(held), len(racks_of(NODES, racks))))

    def test_from_three_nodes_to_five(self) -> None:
        """If this failed, balancing would copy more than the new nodes' share,
        or leave the old nodes with all the leaders."""
        before = self.on_three_nodes([(50, 3)])
        moves = plan_balance(before, NODES[:5])
        self.assertEqual(sum(len({*goal} - {*before[tp]}) for tp, goal in moves.items()), 60)
        self.assertEqual(Counter(held[0] for held in (before | moves).values()), dict.fromkeys(NODES[:5], 10))
