"""Commands while a node's process is stopped by SIGSTOP: it accepts connections, and answers nothing."""

import json
import shlex
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster, eventually
from tests.cli.running import nebula
from tests.cli.test_every_command import ADMISSIONS, CASES

TIER = "full"


class StoppedNodeTests(SynchronousTestCase):
    def test_every_command_fails_or_names_what_it_left_out(self):
        """If this failed, a command would hang with the node, or print less than usual without saying so."""
        cluster, folder = self.enterContext(ProcessCluster(3)), Path(self.mktemp()).absolute()
        folder.mkdir()
        (folder / "lines").write_text("a\nb\nc\n")

        def words(line, number=0):
            return [*shlex.split(line.format(n=number, d=folder)), "-b", cluster.bootstrap]

        def run(number):
            command = [Path(sys.executable).with_name("nebula"), *words(cases[number].line, number)]
            return subprocess.run(command, capture_output=True, text=True, timeout=600, stdin=subprocess.DEVNULL)

        setup = ["topic create orders -p 3 -r 1", "topic produce orders {d}/lines"]
        for line in (*setup, "group reset billing -t orders --to 0 --yes", "backup create {d}/kept"):
            self.assertEqual(nebula(*words(line)).code, 0, line)
        cases = [case for case in CASES if not case.line.startswith("members undrain")]
        usual = {n: nebula(*words(case.line)) for n, case in enumerate(cases) if case.audited is None}
        for number, case in enumerate(cases):
            for line in case.before:
                nebula(*words(line, number))  # this cluster refuses ACLs, because it authenticates no one
        stopped = cluster.processes[next(name for name in reversed(cluster.names) if name != cluster.controller())]
        stopped.send_signal(signal.SIGSTOP)
        self.addCleanup(stopped.send_signal, signal.SIGCONT)

        with ThreadPoolExecutor(20) as pool:  # many wait for their timeouts
            outcomes = list(pool.map(run, range(len(cases))))
        faults = []
        for number, ran in enumerate(outcomes):
            text = ran.stdout + ran.stderr
            is_shorter = number in usual and ran.stdout.count("\n") < usual[number].out.count("\n")
            is_silent = not text if ran.returncode else is_shorter and not ADMISSIONS.search(text)
            if is_silent or "Traceback" in text:
                faults.append(f"{cases[number].line}: status {ran.returncode}: {text[:600]}")
        self.assertEqual(faults, [], "\n".join(faults))

    def test_commands_name_what_is_missing(self):
        """If this failed, a node that hangs would go unmentioned, or hide the offsets that the other nodes have."""
        cluster = self.enterContext(ProcessCluster(3))

        def run(*words):
            return nebula(*words, "-b", cluster.bootstrap)

        def described():
            ran = run("topic", "describe", "single", "-o", "json")
            return ran, {row["replicas"][0]: row for row in json.loads(ran.out)}

        self.assertEqual(run("topic", "create", "single", "-p", "3", "-r", "1").code, 0)
        eventually("every partition has a leader", lambda: all(row["end"] == 0 for row in described()[1].values()))
        stopped = next(name for name in reversed(cluster.names) if name != cluster.controller())
        number = cluster.names.index(stopped) + 1
        partition = f"single-{described()[1][number]['partition']}"
        cluster.processes[stopped].send_signal(signal.SIGSTOP)
        self.addCleanup(cluster.processes[stopped].send_signal, signal.SIGCONT)

        ran, rows = described()  # the metadata may still name the stopped node as a leader
        self.assertIsNone(rows[number]["end"])
        self.assertRegex(ran.err, f"left out: the offsets of .*{partition}")
        expected = {node: None if node == number else 0 for node in rows}
        eventually("the other offsets", lambda: {node: row["end"] for node, row in described()[1].items()} == expected)

        explained = run("explain", "single")
        self.assertIn(partition, explained.out + explained.err)
        members = json.loads(run("members", "-o", "json").out)
        self.assertEqual([row["reachable"] for row in members if row["node"] == number], [False])
        doctor = run("doctor")
        self.assertEqual((doctor.code, stopped in doctor.out), (10, True), doctor)
        self.assertNotIn("Everything works", doctor.out)
