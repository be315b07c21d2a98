"""Pauses and limits of a share group on one node, as any client of Kafka's protocol meets them."""

from nebula.broker.coordinators.calls import allocate_queue_limits, allocate_tenant_tickets
from nebula.cluster.shares.allocation import LimitAllocator, LimitDemand
from nebula.cluster.shares.tenant_allocation import TenantDemand
from nebula.wire import errors
from nebula.wire.queue_restrictions import IS_PAUSED, MAX_RATE, MAX_RUNNING, MAX_RUNNING_PER_KEY, PAUSED, PAUSED_UNTIL
from tests.broker.queues.share_group_case import ShareGroupTestCase

TIER = "quick"
ALSO_TESTS = ("broker/coordinators",)

START_MS = 1_800_000_000_000
SET, DELETE, APPEND = 0, 1, 2
ACCEPT = [1]


class RestrictionTests(ShareGroupTestCase):
    def setUp(self):
        super().setUp()
        self.node.clock.wall_ms = lambda: START_MS + int(self.node.clock.seconds() * 1000)
        self.beat("m", 0, ["t"])
        self.publish(*"abcdefghij")
        self.assertEqual(self.got(self.fetch("m", 0, max_records=1, share_acquire_mode=1)), [("a", 1)])

    def edit(self, name, value, operation=SET):
        edit = {"name": name, "config_operation": operation, "value": value and str(value)}
        resource = {"resource_type": 32, "resource_name": "g", "configs": [edit]}
        response = self.ask("IncrementalAlterConfigs", 1, {"resources": [resource], "validate_only": False})
        return response["responses"][0]["error_code"]

    def wait(self, seconds):
        until = self.node.clock.seconds() + seconds
        while self.node.clock.seconds() < until:
            self.node.step_on()

    def waiting_fetch(self, epoch, *acknowledgements, member="m"):
        return self.begin("ShareFetch", 2, self.request(member, epoch, *acknowledgements, max_wait_ms=20_000))

    def pause_end_ms(self):
        return self.node.shares.settings("g").pause_end_ms

    def test_a_pause_withholds_records_until_it_ends(self):
        """If this failed, a paused queue would deliver, refuse acknowledgements, or not wake its members."""
        self.config(PAUSED_UNTIL, str(self.node.clock.wall_ms() + 3000))
        response = self.fetch("m", 1, (0, 0, ACCEPT), max_wait_ms=0, last_tries=1)
        self.assertEqual((self.got(response), response["restrictions"]), ([], IS_PAUSED))
        self.assertEqual(self.offsets("t"), [("t", 1, 9)])
        fetch = self.waiting_fetch(2)
        self.wait(2)
        self.assertNoResult(fetch)
        self.wait(2)
        self.assertEqual(self.got(self.successResultOf(fetch)), [(value, 1) for value in "bcdefghij"])

    def test_a_handler_never_shortens_a_pause(self):
        """If this failed, a job that was running could end an operator's pause."""
        for until_ms, expected in ((5000, 5000), (9000, 9000), (7000, 9000)):
            self.edit(PAUSED_UNTIL, START_MS + until_ms, APPEND)
            self.assertEqual(self.pause_end_ms(), START_MS + expected)
        self.config(PAUSED, "true")
        self.wait(10)
        self.assertEqual(self.got(self.fetch("m", 1, max_wait_ms=0)), [])

    def test_each_way_to_resume_records_its_time(self):
        """If this failed, the pause would count against the retry time of jobs."""
        later = str(2 * START_MS)
        for name, value, resumption in (
            (PAUSED, "true", ("false",)),
            (PAUSED, "true", (None, DELETE)),
            (PAUSED_UNTIL, later, ("0",)),
            (PAUSED_UNTIL, later, (None, DELETE)),
        ):
            self.config(name, value)
            self.wait(1)
            now_ms = self.node.clock.wall_ms()
            self.edit(name, *resumption)
            self.assertEqual((self.pause_end_ms(), self.node.shares.settings("g").is_restricted), (now_ms, False))

    def test_running_jobs(self):
        """If this failed, a whole batch or a job from before the limit would exceed it, or a free slot stay empty."""
        self.config(MAX_RUNNING, "2")
        first = self.waiting_fetch(1)
        self.wait(2)
        self.assertEqual(self.got(self.successResultOf(first)), [("b", 1)])
        other = self.waiting_fetch(0, member="other")
        self.wait(2)
        self.assertNoResult(other)
        self.acknowledge("m", 2, (0, 0, ACCEPT))
        self.assertEqual(self.got(self.successResultOf(other)), [("c", 1)])
        self.edit(MAX_RUNNING, None, DELETE)
        self.assertEqual(len(self.got(self.fetch("m", 3))), 7)

    def report(self, call, demand, run):
        """The grant for a process of n2."""
        self.node.run_of = lambda _name: run
        return self.successResultOf(self.node.peer_calls.ask(self.node.cluster.me.node, call, "g", "n2", demand))

    def test_the_slots_of_a_restarted_node_stay_taken(self):
        """If this failed, jobs that run on through a restart would not count until their workers reclaim them."""
        self.config(MAX_RUNNING, "3")
        for _ in range(4):
            self.report(allocate_queue_limits, LimitDemand(2, 2), "first")
            self.wait(0.5)
        self.report(allocate_queue_limits, LimitDemand(), "second")
        self.assertEqual(self.report(allocate_queue_limits, LimitDemand(0, 2), "second").slots, 0)
        for _ in range(10):
            self.wait(0.5)
            grant = self.report(allocate_queue_limits, LimitDemand(0, 2), "second")
        self.assertEqual(grant.slots, 2)

    def test_the_tickets_of_a_restarted_node_stay_taken(self):
        """If this failed, the same would hold for the limit per key."""
        self.config(MAX_RUNNING_PER_KEY, "2")
        for _ in range(12):
            self.report(allocate_tenant_tickets, TenantDemand([(7, 1)], [], True), "first")
            self.wait(0.5)
        self.assertEqual(self.report(allocate_tenant_tickets, TenantDemand([], [(7, 2)], True), "second"), [(7, 1)])

    def test_reports_end_with_the_backlog(self):
        """If this failed, a node would call the allocator without a pause once a full queue has become empty."""
        allocate, reports = LimitAllocator.allocate, []

        def count(*arguments):
            reports.append(arguments)
            assert len(reports) < 50
            return allocate(*arguments)

        self.patch(LimitAllocator, "allocate", count)
        self.assertEqual(len(self.got(self.fetch("m", 1, max_records=8, share_acquire_mode=1))), 8)
        self.config(MAX_RUNNING, "1")
        other = self.waiting_fetch(0, member="other")
        self.wait(1)
        self.acknowledge("m", 2, (0, 8, ACCEPT))
        self.assertEqual(self.got(self.successResultOf(other)), [("j", 1)])
        self.acknowledge("other", 1, (9, 9, ACCEPT))
        self.wait(2)
        reports.clear()
        self.wait(2)
        self.assertEqual(reports, [])

    def test_rate(self):
        """If this failed, a member that takes whole batches would exceed the rate."""
        self.config(MAX_RATE, "0.25")
        self.assertEqual(self.got(self.fetch("m", 1)), [("b", 1)])
        fetch = self.waiting_fetch(2)
        self.wait(3.5)
        self.assertNoResult(fetch)
        self.wait(1.5)
        self.assertEqual(self.got(self.successResultOf(fetch)), [("c", 1)])

    def test_bad_values(self):
        """If this failed, a mistake would silently remove a limit, or a node of 0.6.0 would get an unknown config."""
        for name, values in (
            (MAX_RATE, "0 -0.5 -2 nan inf fast"),
            (MAX_RUNNING, "0 1.5 -2"),
            (PAUSED, "yes"),
            (PAUSED_UNTIL, f"600 1800000000 10m -1 {1000 * START_MS}"),
        ):
            self.assertEqual({self.edit(name, value) for value in values.split()}, {errors.INVALID_CONFIG})
