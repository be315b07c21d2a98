"""The verdicts, confirmations and orders of `nebula tier`."""

from nebula.backup.cluster_access import ClusterAccess
from nebula.errors.client import NotAuthorised, TimedOut
from nebula.levels import OLDEST
from nebula.operations.tiered_storage import LEADER_WAIT_S
from tests.cli.fake_cluster import FakeClusterCase, in_turn, respond

TIER = "quick"
ALSO_TESTS = ("broker/tiers",)

URL = "s3://bucket/a"


def checked(**fields):
    """The check of a node that leads one of three tiered partitions."""
    return {"url": URL, "partitions": [{}], "problems": [], "missing": [], "tiered": 3, "unread": 0} | fields


class CheckCase(FakeClusterCase):
    def first_node_reports(self, response, **others):
        self.reports["tier/check"] = lambda node: respond(response) if node == 1 else checked(**others)


class CheckTests(CheckCase):
    def test_a_working_tier(self):
        """If this failed, a working tier would raise an alarm, or unread objects would count as verified."""
        self.first_node_reports(checked())
        self.expect(0, "tier check", f"{URL} works on 3 nodes", without=["not verified"])
        self.first_node_reports(in_turn(checked(unread=4), checked()), unread=1)
        self.expect(0, "tier check", "not verified: whether 6 more")

    def test_each_problem_is_unhealthy(self):
        """If this failed, the command would say that no object is missing without knowing that."""
        for response, phrase in (
            (checked(problems=["an object is lost"]), "n1: an object is lost"),
            (checked(url="s3://bucket/b"), "different tiers"),
            (checked(url=""), "different tiers"),
            (checked(partitions=[]), "1 tiered partition could not be checked"),
            (checked(tiered=4), "1 tiered partition could not be checked"),
            (TimedOut("too slow"), "n1: not checked: too slow"),
            (None, "n1: not checked: it is not Nebula"),
        ):
            self.first_node_reports(response)
            self.expect(10, "tier check", phrase, without=["works"])
        self.stop_node(1)
        self.expect(10, "tier check", "n1: not checked: it is down", without=["different", "lack of a leader"])

    def test_no_tier(self):
        """If this failed, a cluster without a bucket would pass."""
        self.reports["tier/check"] = checked(url="")
        self.expect(1, "tier check", "no node has a tier")
        self.expect(1, "tier adopt --accept-missing", "no node has a tier")


class AdoptionTests(CheckCase):
    def test_a_complete_bucket_is_adopted(self):
        """If this failed, a bucket with more objects than one check reads could not be adopted."""
        for response in (checked(), checked(tiered=0), in_turn(checked(unread=9), checked(unread=1), checked())):
            self.first_node_reports(response)
            self.expect(0, "tier adopt", without=["although"], changes=[("order", 1, "tier-adopt", URL)])

    def test_each_doubt_needs_accept_missing(self):
        """If this failed, a user would delete the previous bucket, which has the only copy of some records."""
        for response, node, phrase in (
            (checked(missing=["orders-0"]), 1, "objects of orders-0 are missing"),
            (checked(unread=1), 1, "1 object could not be read"),
            (checked(partitions=[]), 1, "1 tiered partition could not be checked"),
            (TimedOut("too slow"), 2, "n1 was not checked: too slow"),
        ):
            self.first_node_reports(response)
            self.expect(1, "tier adopt", phrase)
            adoption = [("order", node, "tier-adopt", URL)]
            self.expect(0, "tier adopt --accept-missing", f"although {phrase}", changes=adoption)

    def test_a_later_check_hides_no_missing_object(self):
        """If this failed, only the last part of a long check would count."""
        self.first_node_reports(in_turn(checked(unread=5, missing=["orders-0"]), checked()))
        self.expect(1, "tier adopt", "are missing")

    def test_refusals_that_cannot_be_accepted(self):
        """If this failed, a bucket would be adopted that some nodes do not use."""
        self.first_node_reports(checked(url="s3://bucket/b"))
        self.expect(1, "tier adopt --accept-missing", "do not have one bucket")
        for response, phrase in ((checked(tiered=0), "no topic uses"), (NotAuthorised(), "n1 was not checked")):
            self.reports["tier/check"] = response
            self.expect(1, "tier adopt --accept-missing", phrase)

    def test_the_findings_of_every_node_count(self):
        """If this failed, objects that only a later node misses would not be noticed."""
        for node in (2, 3):
            for command, status, finding in (
                ("check", 10, {"problems": ["an object is lost"]}),
                ("check", 10, {"tiered": 4}),
                ("adopt", 1, {"missing": ["orders-0"]}),
                ("adopt", 1, {"unread": 1}),
                ("adopt --accept-missing", 1, {"url": ""}),
            ):
                self.reports["tier/check"] = (dict.fromkeys(self.nodes, checked()) | {node: checked(**finding)}).get
                self.expect(status, f"tier {command}")

    def test_a_node_without_partitions_must_be_checked_too(self):
        """If this failed, a bucket would be adopted that one node may not have."""
        self.reports["tier/check"] = checked(tiered=2)
        self.stop_node(3)
        self.expect(1, "tier adopt", "n3 was not checked")


class LostObjectTests(FakeClusterCase):
    def setUp(self):
        super().setUp()
        holes = [[10, 20, "missing"], [30, 40, "unreadable"], [50, 60, "corrupt"]]
        rows = [{"partition": 0}, {"partition": 1, "holes": holes}]
        self.reports["tier/topics/orders"] = {2: {"partitions": rows}}.get

    def test_skip_needs_yes(self):
        """If this failed, a dry run would give up records."""
        for offset, lost in ((10, "10 to 19"), (19, "10 to 19"), (55, "50 to 59")):
            self.expect(0, f"tier skip orders 1 {offset}", f"would give up offsets {lost} of orders-1")
            order = ("order", 2, "tier-skip", f'["orders", 1, {offset}]')
            self.expect(0, f"tier skip orders 1 {offset} --yes", f"now skip offsets {lost}", changes=[order])

    def test_only_lost_objects_are_skipped(self):
        """If this failed, records would be given up that are intact, or unreadable for a moment."""
        for position in ("1 9", "1 20", "1 35", "0 15"):
            self.expect(1, f"tier skip orders {position} --yes", "no missing or corrupt object")


class GraceTests(FakeClusterCase):
    NAME = "nebula.tier.grace.ms"

    def setUp(self):
        super().setUp()
        self.levels["finalized"] = OLDEST
        self.patch(ClusterAccess, "defaults", lambda _access: {self.NAME: "7200000"})
        self.patch(ClusterAccess, "set_configs", lambda _access, *change: self.client.changes.append(change))

    def test_a_shorter_period_needs_yes(self):
        """If this failed, deleted records would be removed for good without a confirmation."""
        for period in ("1h", "0"):
            self.expect(1, f"tier grace {period}", "would remove")
        for arguments, hours in (("2h", 2), ("3h", 3), ("1h --yes", 1), ("0 --yes", 0)):
            self.expect(0, f"tier grace {arguments}", changes=[(None, {self.NAME: str(hours * 3_600_000)})])

    def test_no_change_without_a_valid_period(self):
        """If this failed, showing or mistyping the period would set it to 0."""
        self.assertRegex(self.expect(0, "tier grace --yes").out, r"^2(\.0)? h")
        self.expect(2, "tier grace soon --yes")
        self.levels["finalized"] = 0
        self.expect(1, "tier grace 3h", "only Nebula")

    def test_the_default_period_is_protected_too(self):
        """If this failed, the first change of the period could delete objects without --yes."""
        self.patch(ClusterAccess, "defaults", lambda _access: {})
        self.expect(1, "tier grace 23h", "would remove")


def kept(*topics, listed=1, tiered=3):
    """A node's report on deleted records, from pairs of a topic's name and ID."""
    row = {"partition": 0, "before": 5, "until_ms": 86_400_000}
    rows = [row | {"topic": name, "topic_id": topic_id} for name, topic_id in topics]
    return {"rows": rows, "listed": listed, "tiered": tiered}


class PurgeTests(FakeClusterCase):
    BOTH = kept(("orders", "a1"), ("clicks", "b2"))
    ORDER = ("order", 2, "tier-purge", "a1")

    def second_node_reports(self, *responses):
        response = in_turn(*responses)
        self.reports["tier/kept"] = lambda node: response() if node == 2 else kept()

    def test_purge_needs_yes_and_a_topic(self):
        """If this failed, a listing would remove objects, or one command those of all topics."""
        self.second_node_reports(self.BOTH | {"listed": 0}, self.BOTH)
        self.expect(0, "tier purge orders", "would remove", "1970-01-02T00:00:00Z", without=["clicks"])
        self.assertEqual(self.columns(0, "tier purge", "topic", without=["would"]), [("orders",), ("clicks",)])
        self.expect(2, "tier purge --yes")
        self.expect(0, "tier purge other --yes", "no object of other awaits removal", without=["would"])

    def test_success_follows_the_removal(self):
        """If this failed, another topic would be purged, or objects called removed when only their name is."""
        for topic in ("orders", "a1"):
            self.second_node_reports(self.BOTH, kept((None, "a1")), kept(("clicks", "b2")))
            self.expect(0, f"tier purge {topic} --yes", "are removed", changes=[self.ORDER] * 2)

    def test_objects_that_stay(self):
        """If this failed, the command would succeed while objects remain, or give up before its timeout."""
        self.second_node_reports(self.BOTH)
        self.expect(1, "tier purge orders --yes --timeout 13", "still in the bucket", changes=None)
        self.assertApproximates(self.time.elapsed, 13, 1)

    def test_a_leader_that_does_not_report(self):
        """If this failed, objects that no node has listed would count as removed."""
        for response in (kept(tiered=4), TimedOut()):
            self.second_node_reports(response)
            self.expect(1, "tier purge orders --yes --timeout 1", "have not reported")
        self.assertEqual(self.expect(1, "tier purge").err.count("left out: the deleted records of node 2"), 1)
        self.assertApproximates(self.time.elapsed, LEADER_WAIT_S, 1)
        for response, phrase in ((None, "no node of Nebula"), (in_turn(TimedOut(), NotAuthorised()), "NotAuthorised")):
            self.reports["tier/kept"] = response
            self.expect(1, "tier purge", phrase)

    def test_each_leader_purges_only_the_named_topic(self):
        """If this failed, objects of a similar or nameless topic would be deleted, or those of a partition stay."""
        others = ("orders2", "b2"), ("order", "c3"), (None, "d4")
        self.reports["tier/kept"] = lambda _node: kept(
            *others, *([] if self.client.changes else [("orders", "a1"), ("orders", "a2")])
        )
        self.expect(0, "tier purge orders --yes", changes=None)
        orders = [("order", node, "tier-purge", topic_id) for node in self.nodes for topic_id in ("a1", "a2")]
        self.assertEqual(sorted(self.client.changes), orders)

    def test_a_leader_that_stops_reporting_after_the_order(self):
        """If this failed, objects would count as removed because their leader is silent."""
        self.second_node_reports(self.BOTH, TimedOut())
        self.expect(1, "tier purge orders --yes --timeout 1", "have not reported", changes=[self.ORDER])
