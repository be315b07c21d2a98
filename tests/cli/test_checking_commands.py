"""The verdicts of `nebula demo`, `nebula storm` and `nebula test`, with fakes in the place of their processes."""

import os
import signal
import sys
import tempfile
from contextlib import nullcontext
from unittest.mock import MagicMock

from nebula.cli.commands import demo, failure_tests
from nebula.testing import breaking, threaded
from nebula.testing.faults.application import StillRunning
from nebula.testing.faults.kinds import FaultNotInjected
from nebula.testing.faults.runs import FaultRun, FaultSearch
from nebula.testing.storm import playing
from nebula.wire.errors import INVALID_RECORD, NONE, NOT_LEADER_OR_FOLLOWER
from tests.cli.fake_cluster import BASE_PORT, CommandCase, FakeClient, ManualTime, in_turn, respond

TIER = "quick"


class DemoTests(CommandCase):
    def setUp(self):
        super().setUp()
        for number in (signal.SIGTERM, signal.SIGHUP):
            self.addCleanup(signal.signal, number, signal.getsignal(number))
        self.time, self.kills, self.error = ManualTime(), [], NONE
        nodes = {"port": BASE_PORT, "rss_bytes": 0, "leader_of": "n1", "client_address": None}
        nodes["any_client"] = FakeClient({"call": {"producer_id": 1}, "produce": self.produce, "fetch": self.fetch})
        cluster = FakeClient(nodes | {"kill": lambda *kill: self.kills.append((*kill, len(self.log)))})
        cluster.names = ["n1"]
        self.patch(demo, "time", self.time)
        self.patch(demo, "free_base", lambda _count: BASE_PORT)
        self.patch(demo, "ProcessCluster", lambda *_size, settings: cluster)
        self.patch(demo, "WireClient", lambda *_address: nodes["any_client"])
        self.patch(breaking, "Breaker", nullcontext)

    def produce(self, _topic, _partition, records, **_ids):
        self.time.sleep(1)
        offset, code = len(self.log), respond(self.error)
        self.log += [value for _key, value in records if code == NONE]
        return {"error_code": code, "base_offset": offset}

    def fetch(self, _topic, _partition, offset):
        self.time.sleep(10)
        stored = list(enumerate(self.damage(self.log)))
        return {"error_code": NONE, "high_watermark": len(stored), "values": stored[offset : offset + demo.BATCH]}

    def run_demo(self, status, phrase, damage=list):
        self.log, self.damage = [], damage
        self.expect(status, "demo --any-port --records 120", phrase)

    def test_it_passes_after_a_failover(self):
        """If this failed, the demo would fail on a correct cluster, or pass without killing the leader."""
        self.error = in_turn(NONE, OSError(), NOT_LEADER_OR_FOLLOWER, NONE)
        self.run_demo(0, "verification passed")
        self.assertEqual(self.kills, [("n1", signal.SIGKILL, 50)])

    def test_any_difference_fails(self):
        """If this failed, the demo would claim a guarantee that the cluster has broken."""
        self.run_demo(1, "1 acknowledged records lost, 0 duplicated", lambda log: log[:-1])
        self.run_demo(1, "0 acknowledged records lost, 1 duplicated", lambda log: log + log[-1:])
        self.run_demo(1, "100 acknowledged records lost", reversed)
        self.run_demo(1, "VERIFICATION FAILED", lambda log: [*log, b"999"])
        for error, phrase in ((INVALID_RECORD, "request failed"), (NOT_LEADER_OR_FOLLOWER, "timed out")):
            self.error = error
            self.run_demo(1, phrase)

    def test_a_kept_cluster_has_the_same_verdict(self):
        """If this failed, `demo --keep` would succeed after it has lost records."""
        demo.ProcessCluster(settings=None).responses |= dict.fromkeys(("restart", "wait_ready", "bootstrap"))
        for name in ("Shop", "Counter", "logging", "signal"):
            self.patch(demo, name, MagicMock())
        for status, damage in ((0, list), (1, reversed)):
            self.log, self.damage = [], damage
            self.expect(status, "demo --any-port --records 100 --keep", "running until Ctrl-C")


class StormTests(CommandCase):
    def setUp(self):
        super().setUp()
        self.orders, self.outcome = [], 0
        self.patch(tempfile, "tempdir", str(self.folder))
        self.patch(playing, "play", lambda order: self.orders.append(order) or respond(self.outcome))

    def test_files_are_kept_after_a_violation(self):
        """If this failed, a violation would exit with 0, or its evidence would be deleted."""
        for outcome, status in ((0, 0), (1, 1), (KeyboardInterrupt(), 130)):
            self.outcome = outcome
            self.expect(status, "storm")
            self.assertEqual(os.path.exists(self.orders[-1].directory), status == 1)

    def test_a_named_directory_is_never_deleted(self):
        """If this failed, a user's directory would be deleted, or its files be damaged on purpose."""
        self.expect(0, f"storm --directory {self.folder} --seed 7 --minutes 2 --faults kill,cut")
        self.file("precious", "")
        self.expect(2, f"storm --directory {self.folder}", "not empty")
        self.expect(2, "storm --faults kil")
        self.assertEqual(self.orders, [playing.Order(7, 120, str(self.folder), ("kill", "cut"))])


class FaultTests(CommandCase):
    def setUp(self):
        super().setUp()
        broker = MagicMock()
        self.application = broker.start_application.return_value
        self.patch(threaded, "Broker", lambda _nodes: nullcontext(broker))
        self.patch(FaultSearch, "find_failure", lambda search, _name, _first: self.search(search))
        self.injected = 1

    def search(self, search):
        search.faults, self.selection, run = self.injected, search.selection, search.run_test(())
        return run if run.failure else None

    def run_test(self, status, outcomes, phrase, options=""):
        """Run a command whose runs end with these `outcomes`."""
        self.application.wait.side_effect = outcomes
        self.expect(status, f"test {options} -- {sys.executable}", phrase)

    def test_success_needs_faults_and_no_failure(self):
        """If this failed, CI would pass a program that fails, hangs, or never met a fault."""
        self.run_test(0, [0, 0], "1 faults injected")
        self.assertEqual((self.application.stop.call_count, list(self.selection.exclude)), (2, ["fail_publish"]))
        self.run_test(1, [3], "exit status 3\nThis was the run without faults")
        self.run_test(1, [0, -9], "exit status -9")
        self.run_test(1, [0, StillRunning("it hangs")], "it hangs")
        self.injected = 0
        self.run_test(1, [0, 0], failure_tests.CONNECT)

    def test_a_replay_runs_once_and_needs_its_faults(self):
        """If this failed, a replay in which the fault did not happen would confirm a fix."""
        replay = """--replay 'lose_ack(topic="orders")'"""
        self.run_test(0, [0], "has passed", replay)
        self.run_test(1, [1], "has failed", replay)
        self.run_test(2, [], "names no fault", "--replay ''")
        self.patch(FaultRun, "check_required", lambda _run: respond(FaultNotInjected("it did not happen")))
        self.run_test(1, [0], "it did not happen", replay)
