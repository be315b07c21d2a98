"""`pytest --nebula-faults`: how faults are drawn, shrunk and repeated."""

from itertools import islice

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.faults.kinds import KINDS, FaultEvent, FaultTarget, RequestFault
from nebula.testing.faults.runs import FaultRun, FaultSearch
from nebula.testing.faults.search import MAX_PAUSE_S, SLOW, FaultDraw, FaultSelection, parse_faults
from nebula.testing.faults.traffic import RunTraffic, SeenRequest

TIER = "quick"

ORDERS, BILLS = FaultTarget("topic", "orders"), FaultTarget("topic", "bills")
BILLING = FaultTarget("group", "billing")


def traffic(bills=BILLS):
    """A test writes orders, its application turns them into bills, and the test reads those."""
    run_traffic = RunTraffic()
    run_traffic._written_early, run_traffic._committed = {"orders": True, bills.name: False}, {"orders"}
    for api, target, client in (
        ("Produce", ORDERS, "test"),
        ("OffsetFetch", BILLING, "app"),
        ("Fetch", ORDERS, "app"),
        ("Fetch", BILLING, "app"),
        *[("Produce", bills, "app")] * 3,
        ("OffsetCommit", BILLING, "app"),
        ("OffsetCommit", BILLING, "other"),
        ("ShareAcknowledge", FaultTarget("group", 'it\'s a "queue"'), "app"),
        ("EndTxn", FaultTarget("transactional_id", "w"), "app"),
        ("Fetch", bills, "test"),
    ):
        topics = frozenset([target.name if target.scope == "topic" else "orders"])
        run_traffic.requests.append(SeenRequest(api, target, client, topics, from_application=client == "app"))
    return run_traffic


class DrawTests(SynchronousTestCase):
    def drawn(self, seed, runs=20, earlier=None, **options):
        return list(islice(FaultDraw(seed, traffic(), earlier or traffic(), FaultSelection(**options)), runs))

    def faults(self, **options):
        return {fault for run in self.drawn("1", 200, **options) for fault in run}

    def test_twenty_runs(self):
        """If this failed, a bug that needs one particular fault would be found only with luck,
        or runs would be slow."""
        for seed in map(str, range(20)):
            runs = self.drawn(seed)
            long = [(run[0].kind, run[0].api) for run in runs if run[0].seconds == MAX_PAUSE_S]
            self.assertEqual((long[:3], len(long)), ([("refuse", ""), ("delay_response", "Fetch"), ("pause", "")], 5))
            self.assertLessEqual({"lose_ack", "rebalance", "crash"}, {fault.kind for run in runs for fault in run})
            self.assertTrue(all(1 <= len(run) <= 3 and sum(each.kind in SLOW for each in run) <= 1 for run in runs))
        self.assertEqual({fault.kind for fault in self.faults()}, set(KINDS))
        self.assertEqual(self.drawn("1"), self.drawn("1"))
        self.assertNotEqual(self.drawn("1"), self.drawn("2"))

    def test_delayed_requests(self):
        """If this failed, reordering would not be found, or a late commit would fail a correct application."""
        delays = self.faults(kinds=["delay_request"])
        self.assertEqual(
            {(delay.nth, delay.overtaken_by) for delay in delays if delay.target == BILLS}, {(1, 2), (2, 1)}
        )
        self.assertEqual({delay.overtaken_by for delay in delays if delay.target != BILLS}, {0})

    def test_refusal_among_requests_in_flight(self):
        """If this failed, a producer whose retry is overtaken by its next request would pass."""
        pair = parse_faults('delay_response(0.4, "bills", nth=1); refuse(0, "bills", nth=2)')
        for seed in map(str, range(20)):
            self.assertIn(pair, self.drawn(seed, exclude=["crash"]))
        self.assertNotIn(pair, self.drawn("1", 200, exclude=["delay_response"]))

    def test_lookups_of_a_producer(self):
        """If this failed, a producer's own lookup would be taken for the test's reading, and get no fault."""
        run_traffic = traffic()
        run_traffic._apis = {("app", BILLS): {"Metadata", "Produce"}, ("test", BILLS): {"Metadata", "Fetch"}}
        roles = [
            run_traffic.role_in_test(SeenRequest("Metadata", BILLS, client_id, frozenset(["bills"])))
            for client_id in ("app", "test")
        ]
        self.assertEqual(roles, ["", "the test reads the output"])

    def test_selection(self):
        """If this failed, the test's own requests would get faults, or a selection would not apply."""

        def of_topics(**options):
            return {(fault.target.name, fault.api) for fault in self.faults(**options) if fault.target.scope == "topic"}

        self.assertEqual(of_topics(), {("orders", "Fetch"), ("bills", "")})
        self.assertEqual(of_topics(clients=["te*"]), {("orders", ""), ("bills", "Fetch")})
        self.assertEqual(of_topics(topics=["orders"]), {("orders", ""), ("orders", "Fetch")})
        self.assertEqual(of_topics(exclude_topics=["bills"]), {("orders", "Fetch")})
        self.assertEqual({fault.client for fault in self.faults(exclude_clients=["app"])}, {"other"})
        self.assertEqual(max(fault.seconds for fault in self.faults(max_pause=50)), 50)

    def test_random_names(self):
        """If this failed, faults for a topic with a random name would never happen, or would hit the test's input."""
        faults = self.faults(kinds=["fail_publish"], earlier=traffic(FaultTarget("topic", "bills-7")))
        self.assertEqual({fault.target.name for fault in faults}, {"#2"})

    def test_printed_faults_are_parsed(self):
        """If this failed, the printed command would inject other faults, or execute what it is given."""
        faults = [
            *(fault for run in self.drawn("1", 200) for fault in run),
            RequestFault("delay_request", BILLING, 2, 1.5),
        ]
        self.assertEqual(parse_faults("; ".join(fault.call() for fault in faults)), faults)
        for wrong in ("lose_ack(", "stop()", "restart()", "lose_ack(str(1))", "lose_ack('t', times=2)", "x = 1"):
            self.assertRaises(ValueError, parse_faults, wrong)
        self.assertIn("a name in quotes", str(self.assertRaises(ValueError, parse_faults, "lose_ack(t)")))


class ConfirmationTests(SynchronousTestCase):
    def search(self, fails, is_reported_error=False):
        """Search a test that fails if `fails(kinds, number of the run)`. Return the failure and the notes."""
        runs = []

        def run_test(faults):
            run = FaultRun(faults, traffic=traffic(), is_reported_error=is_reported_error)
            run.injected = [FaultEvent(fault, "Produce", 1, 0.0, "app") for fault in faults]
            run.failure = "wrong" if fails({fault.kind for fault in faults}, len(runs)) else ""
            runs.append(run)
            return run

        search = FaultSearch(run_test, 40, 0, FaultSelection())
        return search.find_failure("test", run_test(())), "\n".join(search.notes)

    def test_shrinking(self):
        """If this failed, faults that have nothing to do with a failure would be blamed."""
        failed, _notes = self.search(lambda kinds, _number: "fail_commit" in kinds)
        self.assertEqual([fault.kind for fault in failed.drawn], ["fail_commit"])

    def test_failures_that_do_not_repeat(self):
        """If this failed, a test that fails now and then would be blamed on faults, or nobody would learn of it."""
        for failing in ({1}, {2}, {2, 3}, {2, 3, 4, 5}):
            failed, notes = self.search(lambda _kinds, number, failing=failing: number in failing)
            self.assertIsNone(failed)
            self.assertIn("flaky", notes)

    def test_deadline(self):
        """If this failed, after a first run with imports or a compilation, each hang would cost many minutes."""
        timeouts = []

        def run_test(faults):
            timeouts.append(search.timeout_s)
            return FaultRun(faults, traffic=traffic(), seconds=2)

        search = FaultSearch(run_test, 2, 0, FaultSelection())
        search.find_failure("test", FaultRun(traffic=traffic(), seconds=30))
        self.assertEqual(timeouts, [200, 60, 60])

    def test_state_between_runs(self):
        """If this failed, a test that cannot be repeated would pass untested, or be blamed on faults."""
        for first_failure in (1, 4):
            failed, _notes = self.search(lambda _kinds, number, first=first_failure: number >= first)
            self.assertEqual(failed.drawn, ())

    def test_reported_errors(self):
        """If this failed, an application would fail because it reports a failed publish,
        or pass although it hides one."""
        failed, notes = self.search(lambda kinds, _number: "fail_publish" in kinds, is_reported_error=True)
        self.assertIsNone(failed)
        self.assertIn("the application reported it", notes)
        self.assertIn("no fault for client test at Produce of topic orders (the test's input)", notes)
        self.assertIsNotNone(self.search(lambda kinds, _number: "fail_publish" in kinds)[0])
        self.assertIsNotNone(self.search(lambda kinds, _number: "rebalance" in kinds, is_reported_error=True)[0])

    def test_a_failure_that_needs_all_faults_of_its_run(self):
        """If this failed, a bug that needs several faults would be dismissed as flaky."""
        failed, _notes = self.search(lambda kinds, _number: len(kinds) == 3)
        self.assertEqual(len(failed.drawn), 3)

    def test_only_drawn_faults_that_happened_are_counted(self):
        """If this failed, a search that has injected nothing would pass."""
        own = [FaultEvent(RequestFault("lose_ack", ORDERS, 99), "Produce", 99, 0.0, "app")]
        search = FaultSearch(lambda faults: FaultRun(faults, traffic=traffic(), injected=own), 2, 0, FaultSelection())
        self.assertEqual((search.find_failure("test", search.run_test(())), search.runs, search.faults), (None, 2, 0))

    def test_a_skip_hides_no_failure(self):
        """If this failed, a run that is skipped and then fails in its teardown would pass."""

        def run_test(faults):
            injected = [FaultEvent(fault, "Produce", 1, 0.0, "app") for fault in faults]
            return FaultRun(faults, traffic=traffic(), injected=injected, is_skipped=True, failure="a" * len(faults))

        self.assertIsNotNone(FaultSearch(run_test, 1, 0, FaultSelection()).find_failure("test", run_test(())))
