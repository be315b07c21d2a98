"""The command against a cluster of which a part is dead or hangs: that is when people need it most."""

import json
import os
import shutil
import signal
from typing import Any

from confluent_kafka.admin import AdminClient

from nebula.cli import cluster
from nebula.testing.processes import eventually
from tests.cli import running
from tests.cli.running import Ran
from tests.support.process_world import ThreeNodes

TIER = "full"


class HalfDeadTests(ThreeNodes):
    """Three nodes and a topic on all of them."""

    def setUp(self) -> None:
        super().setUp()
        self.create("stars", 3)
        self.patch(cluster, "CLIENT_TIMEOUTS", {"timeout": 3.0, "delivery_timeout": 3.0, "first_contact": 1.0})

    def nebula(self, *arguments: str, text: str = "") -> Ran:
        """Run the command; whatever it finds, it ends by itself and without a traceback."""
        ran = running.nebula(*arguments, "-b", self.cluster.bootstrap, text=text)
        self.assertNotIn("Traceback", ran.err)
        return ran

    def silent(self) -> set[str]:
        """Nodes that `nebula members` calls unreachable."""
        rows: list[dict[str, Any]] = json.loads(self.nebula("members", "-o", "json").out)
        ports = {f"127.0.0.1:{self.cluster.client_address(name)[1]}": name for name in self.cluster.names}
        return {ports[row["address"]] for row in rows if not row["reachable"]}

    def test_one_hangs(self) -> None:
        """If this failed, a node that hangs would be called well, for its port still takes connections,
        or hide the others."""
        victim = self.cluster.leader_of("stars", 0)
        process = self.cluster.processes[victim]
        process.send_signal(signal.SIGSTOP)
        self.addCleanup(process.send_signal, signal.SIGCONT)
        eventually("the one that hangs is told", lambda: self.silent() == {victim}, 60)
        looked = self.nebula("doctor")
        self.assertEqual(looked.code, 10)
        self.assertIn(f"{victim} is not responding", looked.out)
        self.assertEqual(self.nebula("topic", "produce", "stars", text="a\nb\n").err, "2 records published to stars\n")

    def test_doctor_names_the_missing_nodes_after_a_restart_without_quorum(self) -> None:
        """If this failed, `doctor` would call running nodes unreachable, and advise running `doctor`."""
        for name in self.cluster.names:
            self.cluster.kill(name, signal.SIGKILL)
        os.truncate(os.path.join(self.cluster.data_dir("n2"), "journal"), 8192)
        for name, reason in (
            ("n1", "voters missing: n2 (unreachable), n3"),
            ("n2", "the vote of n2 makes no majority"),
        ):
            self.cluster.spawn(name)
            looked = eventually(reason, lambda reason=reason: reason in (ran := self.nebula("doctor")).out and ran)
            self.assertEqual(looked.code, 10)
            self.assertIn("Do: start the missing nodes", looked.out)

    def test_doctor_advises_a_rescue_after_the_only_survivor_has_restarted(self) -> None:
        """If this failed, `doctor` would advise starting nodes that run, or a rescue while a quorum of disks exists."""
        for name in self.cluster.names:
            self.cluster.kill(name, signal.SIGKILL)
        self.cluster.spawn("n1")
        for name, advice in (("n2", "Do: start the missing nodes"), ("n3", "with `nebula log rescue`")):
            shutil.rmtree(self.cluster.data_dir(name))
            self.cluster.spawn(name)
            reason = f"{name} (its disk is new"
            looked = eventually(reason, lambda reason=reason: reason in (ran := self.nebula("doctor")).out and ran)
            self.assertEqual(looked.code, 10)
            self.assertIn(advice, looked.out)

    def test_the_first_doctor_reports_the_syncs(self) -> None:
        """If this failed, a slow disk would pass the check of a `doctor` that is the first to ask."""
        rows = json.loads(self.nebula("doctor", "-o", "json").out)
        self.assertEqual([row["text"][:9] for row in rows if row["check"] == "pace"], 3 * ["fsync p99"])

    def test_one_is_dead(self) -> None:
        """If this failed, Kafka's tools, which ask every node for its groups, would fail for as long as one is dead;
        or our own command would not tell which."""
        victim = self.cluster.names[-1]
        self.cluster.kill(victim, signal.SIGKILL)

        def listed() -> bool:
            admin = AdminClient({"bootstrap.servers": self.cluster.bootstrap, "log_level": 0})
            return not admin.list_consumer_groups(request_timeout=5).result().errors

        eventually("groups are listed", listed, 60)
        self.assertEqual(self.silent(), {victim})
        self.cluster.spawn(victim)
        eventually("it is back in the lists", lambda: len(self.cluster.any_client().metadata(None)["brokers"]) == 3, 60)

    def test_most_are_dead(self) -> None:
        """If this failed, the commands that show what is missing would themselves fail where most nodes are dead."""
        dead = self.cluster.names[1:]
        for name in dead:
            self.cluster.kill(name, signal.SIGKILL)
        eventually("nobody leads", lambda: self.nebula("members").code == 10, 60)
        eventually("the dead are told", lambda: self.silent() == set(dead), 60)
        self.assertIn("a majority is required", self.nebula("members").err)
        listed = json.loads(self.nebula("topic", "list", "-o", "json").out)
        self.assertEqual([(row["topic"], row["leaderless"], row["records"]) for row in listed], [("stars", 3, None)])
        self.assertEqual(self.nebula("topic", "describe", "stars").code, 10)
        self.assertIn("a quorum needs 2 of 3 replicas, and too few respond", self.nebula("explain", "stars-0").out)
        self.assertRegex(self.nebula("topic", "produce", "stars", text="a\n").err, r"stars-\d has no leader")
