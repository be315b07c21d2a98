"""Valid claims on partitions, and the uniform assignor's rule that each partition has one owner."""

from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from nebula.assignors.protocol import (
    TopicSubscription,
    decode_subscription,
    encode_assignment,
    encode_subscription,
    has_user_data,
)
from nebula.assignors.strategies import cooperative_assign, owners, uniform_assign
from nebula.model import TopicPartition

TIER = "quick"

PARTITIONS = [TopicPartition("t", number) for number in range(5)]


class OwnershipTests(SynchronousTestCase):
    def test_valid_claims(self):
        """If this failed, a member would keep a partition that is gone, unsubscribed or another member's."""
        first = PARTITIONS[0]
        for topic, generation, expected in (("t", 4, ["a"]), ("t", 5, []), ("t", 6, ["b"]), ("other", 6, ["a"])):
            members = {
                "a": TopicSubscription(["t"], PARTITIONS, 5),
                "b": TopicSubscription([topic], [first], generation),
            }
            self.assertEqual(list(owners({"t": 1}, members).values()), expected)

    def test_uniform_is_complete_even_and_moves_least(self):
        """If this failed, a partition would have no reader or two, or would move without need."""
        for before in product("abc", repeat=4):
            owned = {
                name: [tp for tp, owner in zip(PARTITIONS, before, strict=False) if owner == name] for name in "abc"
            }
            assignment = uniform_assign({"t": 5}, {name: TopicSubscription(["t"], owned[name]) for name in owned})
            self.assertCountEqual([tp for partitions in assignment.values() for tp in partitions], PARTITIONS)
            self.assertCountEqual(map(len, assignment.values()), [1, 2, 2])
            for name, old in owned.items():
                self.assertEqual(len({*old} & {*assignment[name]}), min(2, len(old)))

    def test_uniform_respects_subscriptions(self):
        """If this failed, a member would get a topic that it does not read."""
        assignment = uniform_assign({"t": 5, "u": 1}, {name: TopicSubscription([name], []) for name in "tu"})
        self.assertEqual(assignment, {"t": PARTITIONS, "u": [("u", 0)]})

    def test_claims_of_older_clients(self):
        """If this failed, an older client's partitions would go to a second member while it reads them."""
        subscription = TopicSubscription(["t"], PARTITIONS, 7)
        for assignor, version in (("sticky", 0), ("cooperative-sticky", 1), ("range", 2)):
            data = version.to_bytes(2) + encode_subscription(subscription, assignor)[2:]
            self.assertEqual(decode_subscription(data, assignor), subscription)

    def test_user_data(self):
        """If this failed, a group with its own assignor would be converted, and lose that assignor's data."""
        plain = encode_assignment(PARTITIONS)
        self.assertEqual(list(map(has_user_data, (plain, plain[:-4] + b"\0\0\0\1x", b""))), [False, True, False])

    def test_three_claims_in_any_order(self):
        """If this failed, a stale member would own a partition after a tie, or one without a generation would not."""
        for generations in product((-1, 0, 1), repeat=3):
            claims = dict(zip("abc", generations, strict=True))
            members = {
                name: TopicSubscription(["t"], PARTITIONS[:1] * 2, generation) for name, generation in claims.items()
            }
            newest = [name for name, generation in claims.items() if generation == max(generations)]
            self.assertEqual(list(owners({"t": 1}, members).values()), newest if len(newest) == 1 else [])

    def test_stale_claim_does_not_skip_the_revocation(self):
        """If this failed, a member would get a partition that its present owner still reads."""
        members = {"old": TopicSubscription(["t"], PARTITIONS, 1), "new": TopicSubscription(["t"], PARTITIONS, 2)}
        self.assertEqual(cooperative_assign({"t": 5}, members), {"old": [], "new": PARTITIONS[:3]})

    def test_uniform_drops_duplicate_and_deleted_partitions(self):
        """If this failed, a partition would have two readers, or a member would keep one that does not exist."""
        owned = [TopicPartition("deleted", 0), PARTITIONS[0], PARTITIONS[4]]
        assignment = uniform_assign({"t": 4}, dict.fromkeys("ab", TopicSubscription(["t", "deleted"], owned)))
        self.assertCountEqual(assignment["a"] + assignment["b"], PARTITIONS[:4])
