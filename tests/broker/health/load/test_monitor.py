"""A node's report of its load, and the appends that bypass a congested link."""

from types import SimpleNamespace

from nebula.broker.disk.commit import GroupCommit
from nebula.broker.health.load.congestion import HOLD_S, Congestion
from nebula.broker.health.load.monitor import SAMPLES, LoadMonitor
from nebula.broker.replicas.commit_budget import BudgetAccount
from nebula.cli.doctor.command import summary
from nebula.cli.doctor.findings import Finding
from nebula.cli.doctor.load import load_findings
from nebula.platforms import SendProgress
from tests.broker.kafka.api_case import N2, N3, ApiTestCase

TIER = "quick"
ALSO_TESTS = ("cli",)


class LoadTests(ApiTestCase):
    def setUp(self):
        super().setUp()
        self.offsets, self.records = self.lead_replicated("__consumer_offsets"), self.lead_replicated()
        self.now, self.cpu_s, self.progress = 0.0, 0.0, SendProgress(0, 0, 0)
        link = SimpleNamespace(protocol_now=SimpleNamespace(send_progress=lambda: self.progress))
        peers = SimpleNamespace(channels={"n2": (None, link)}.get)
        self.congestion = Congestion(peers, self.node.cluster, self.node.replicas)
        self.syncs, self.budget = GroupCommit(None), self.node.server.budget.own
        self.monitor = LoadMonitor(self.node.server, self.syncs, self.congestion, lambda: self.now, lambda: self.cpu_s)

    def pass_time(self, seconds=SAMPLES, cpu=0.1, disk=0.1, in_flight=0, unsent=0, rtt_s=0.0, rate=10**7):
        for _ in range(int(seconds)):
            self.now += 1
            self.cpu_s += cpu
            self.syncs.timing.observe(disk)
            self.budget.committed += rate
            self.budget.granted.update({"small": 10**6, "loader": 9 * 10**6})
            self.progress = SendProgress(self.progress.acknowledged + rate, in_flight, unsent, rtt_s)
            self.monitor.tick()

    def saturate(self):
        self.budget.wait(BudgetAccount(), 10**6, "loader", list)

    def test_the_bottleneck(self):
        """If this failed, an operator would upgrade the wrong resource, or take a stalled node for a busy one."""
        self.saturate()
        for bottleneck, load in (
            ("cpu", {"cpu": 0.9, "disk": 0.6}),
            ("disk", {"disk": 0.9}),
            ("network", {"in_flight": 10**5, "unsent": 10**6}),
            ("followers", {"unsent": 10**6}),
            (None, {"rate": 0}),
        ):
            self.pass_time(**load)
            self.assertEqual(self.monitor.bottleneck(), bottleneck)

    def test_a_producer_with_one_large_request_at_a_time(self):
        """If this failed, `doctor` would miss an idempotent librdkafka producer that loads a single partition."""
        self.budget.reserve(BudgetAccount(), 10**6)
        for bottleneck, load in (
            ("disk", {"disk": 0.9}),
            ("network", {"in_flight": 10**5, "unsent": 10**6}),
            (None, {"rtt_s": 0.1}),
        ):
            self.pass_time(**load)
            self.assertEqual(self.monitor.bottleneck(), bottleneck)

    def doctor_lines(self):
        verdict = Finding("ok", "cluster", None, "Everything works.")
        return list(summary([verdict, *load_findings("n1", self.monitor.report())]))[1:]

    def test_doctor_names_a_lasting_saturation(self):
        """If this failed, `doctor` would hide why producers are slow, or report every short burst."""
        self.pass_time(disk=0.9)
        self.saturate()
        self.pass_time(SAMPLES / 2 - 1, disk=0.9)
        self.assertEqual(self.doctor_lines(), [])
        self.pass_time(1, disk=0.9)
        (line,) = self.doctor_lines()
        self.assertRegex(line, r"n1 is saturated by its disk at 10.0 MB/s.*: loader \(9.0 MB/s\), small \(1.0 MB/s\)")

    def test_doctor_names_a_lack_of_memory(self):
        """If this failed, consumers would be slow for no visible reason."""
        self.node.server.response_memory.wait()
        self.pass_time()
        self.assertIn("max_memory", *self.doctor_lines())

    def test_distance_is_no_congestion(self):
        """If this failed, a cluster across regions would commit one request in each round trip."""
        self.syncs.synced_in_place([(0.01, 1), (0.2, 1)], None)
        self.pass_time(in_flight=10**6, rtt_s=0.1)
        self.assertAlmostEqual(self.budget.unloaded_delay_s, 0.12)
        self.assertFalse(self.congestion.is_urgent(N2, self.offsets.group))

    def test_offset_commits_bypass_a_queue(self):
        """If this failed, offset commits would wait behind bulk data, or bulk data would delay heartbeats."""
        self.pass_time(2, unsent=10**6)
        routes = (N2, self.offsets.group), (N3, self.offsets.group), (N2, self.records.group)
        self.assertEqual([self.congestion.is_urgent(*route) for route in routes], [True, False, False])
        catch_up = self.patch(self.offsets.raft.lead.peers[N2], "in_flight", 10**6)
        self.assertFalse(self.congestion.is_urgent(*routes[0]))
        catch_up.restore()
        self.pass_time(HOLD_S)
        self.assertFalse(self.congestion.is_urgent(*routes[0]))
