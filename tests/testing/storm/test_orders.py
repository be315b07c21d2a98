"""The options of a storm, and the plan that a seed derives from them."""

from functools import cache
from importlib.util import find_spec
from pathlib import Path
from unittest.mock import patch

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.storm.__main__ import parse_arguments
from nebula.testing.storm.faults import ALL_NODES, FAULTS, expanded, possible
from nebula.testing.storm.plan import drawn
from nebula.testing.storm.playing import tier_problem
from nebula.testing.storm.shelter import Privileges

TIER = "quick"


class OrderTests(SynchronousTestCase):
    """The command line of a series."""

    def test_a_series(self) -> None:
        """If this failed, a series would not begin, or play other storms than it was asked for."""
        orders, jobs, directory = parse_arguments(
            ["--seeds", "3-5", "--jobs", "2", "--faults", "kill,cut", "--upgrade-from", "/old", "--directory", "/here"]
        )
        self.assertEqual((jobs, directory, [order.seed for order in orders]), (2, "/here", [3, 4, 5]))
        self.assertEqual(
            (orders[0].faults, orders[0].before, orders[0].directory), (("kill", "cut"), "/old", "/here/3")
        )

    def test_one_storm(self) -> None:
        """If this failed, `--faults ''` would not mean a storm without faults."""
        ((order,), _jobs, _directory) = parse_arguments(["--faults", "", "--directory", "/here"])
        self.assertEqual((order.seed, order.seconds, order.faults), (1, 60.0, ()))

    def test_nodes(self) -> None:
        """If this failed, a series would ignore `--nodes`, or have another default than four."""
        for arguments, nodes in (([], 4), (["--nodes", "5"], 5)):
            ((order,), _jobs, _directory) = parse_arguments([*arguments, "--directory", "/here"])
            self.assertEqual(order.nodes, nodes)

    def test_the_oldest_release_to_upgrade_from(self) -> None:
        """If this failed, a storm would run for minutes, and then report that the upgraded nodes do not start."""
        package = Path(self.mktemp(), "nebula")
        package.mkdir(parents=True)
        for version, is_refused in ("0.7.0", True), ("0.8.0", False), ("0.10.1", False):
            (package / "__init__.py").write_text(f'__version__ = "{version}"\n')
            self.assertEqual("begins with 0.8.0" in tier_problem("", None, str(package.parent)), is_refused)

    def test_tier_options(self) -> None:
        """If this failed, a storm would start without the store that its faults need,
        and report that nothing was broken."""
        self.assertIn("Add --tier-server", tier_problem("", ("kill", "kill-store"), ""))
        self.assertIn("not the program", tier_problem("/absent/minio", None, ""))
        self.assertIn("not the program", tier_problem("sh", None, ""))
        self.assertIn("Remove --upgrade-from", tier_problem("minio", None, "/old"))
        self.assertEqual(tier_problem("", None, "/old"), "")


class PlanTests(SynchronousTestCase):
    """Plans of many seeds."""

    def setUp(self) -> None:
        self.enterContext(patch("nebula.testing.storm.plan.find_spec", cache(find_spec)))  # most of a plan's cost

    def test_each_fault_has_its_turn(self) -> None:
        """If this failed, some kind of fault would never be played, or one that this machine has no rights for."""
        for rights, before in (
            (Privileges(), ""),
            (Privileges(network=True), ""),
            (Privileges(network=True, mounts=True), "/old"),
        ):
            allowed = possible(rights, before, tiered=bool(before))
            plans = [drawn(seed, 60, allowed, bool(before)) for seed in range(200)]
            self.assertEqual({kind for plan in plans for kind in plan.faults + plan.store_faults}, set(allowed))
        self.assertEqual(set(allowed), set(FAULTS) - set(expanded(["partial", "link-outage"])))

    def test_every_seed_upgrades_an_earlier_version(self) -> None:
        """If this failed, a storm with --upgrade-from could pass without running the earlier version."""
        for seed in range(50):
            plan = drawn(seed, 60, possible(Privileges(True, True), "/old"))
            self.assertEqual((plan.faults.count("upgrade"), plan.transactors, plan.workers), (1, (), 0))

    def test_partial_failures_are_opt_in(self) -> None:
        """If this failed, a released seed would play other faults,
        or a partial failure would meet a topic without a majority."""
        everything = Privileges(network=True, mounts=True)
        self.assertEqual(
            drawn(7, 60, possible(everything, "")).faults, ("truncate", "cut-one-way", "cut", "lost-partition")
        )
        partial = expanded(["partial", "delay"])
        self.assertEqual(len(partial), 10)
        self.assertIn("delay", possible(everything, "", with_partial=True))
        self.assertEqual({drawn(seed, 60, partial).copies for seed in range(20)}, {(3,)})
        self.assertIn("Remove --upgrade-from", tier_problem("", ("partial",), "/old"))

    def test_link_outages_are_opt_in(self) -> None:
        """If this failed, a released seed would play other faults,
        or outages would meet no transactions or too few coordinators."""
        network = Privileges(network=True)
        self.assertNotIn("link-outage", possible(network, "") + expanded(["partial"]))
        self.assertIn("link-outage", possible(network, "", with_partial=True))
        self.assertNotIn("link-outage", possible(Privileges(), "", with_partial=True))
        self.assertIn("Remove --upgrade-from", tier_problem("", ("link-outage",), "/old"))
        self.assertEqual(drawn(1, 60, ["kill"], nodes=5).settings["OFFSETS_PARTITIONS"], "2")
        for plan in (drawn(seed, 60, ["link-outage"], nodes=5) for seed in range(20)):
            self.assertEqual((plan.nodes, plan.settings["OFFSETS_PARTITIONS"]), (5, "5"))
            self.assertIn("nebula", plan.transactors)

    def test_newer_programs_have_their_turn(self) -> None:
        """If this failed, no storm would have transactions, or a queue, or newer groups;
        or one would ask an earlier version for them."""
        plans = [drawn(seed, 60, ["kill"]) for seed in range(50)]
        self.assertEqual(len({(bool(plan.transactors), bool(plan.workers)) for plan in plans}), 4)
        self.assertTrue(all("nebula-coordinated" in plan.consumers for plan in plans))
        for plan in (drawn(seed, 60, ["upgrade"]) for seed in range(50)):
            self.assertEqual((plan.transactors, plan.workers), ((), 0))
            self.assertEqual([name for name in plan.consumers if "coordinated" in name], [])

    def test_one_copy_is_too_few_where_disks_are_lost(self) -> None:
        """If this failed, a storm would destroy the only copy of a record and blame the cluster."""
        for name, fault in FAULTS.items():
            self.assertEqual(1 in drawn(1, 60, [name]).copies, not fault.loses and fault.symptoms is None)
            self.assertFalse(fault.loses and fault.nodes == ALL_NODES)

    def test_one_fault_among_others_decides(self) -> None:
        """If this failed, a storm would excuse errors without cause, or wipe the only replica of a topic."""
        plain, mixed = drawn(1, 60, ["kill"]), {name: drawn(1, 60, ["kill", name]) for name in FAULTS}
        self.assertEqual(mixed["wipe"].copies, (3,))
        for fault, flag in (("delay", "partial"), ("rot", "reported"), ("cut", "makes_unfit"), ("full-disk", "images")):
            self.assertEqual((getattr(plain, flag), getattr(mixed[fault], flag)), (False, True), flag)
