"""The command `nebula` against three real nodes, the way a person uses it."""

import json
import os
import signal
import subprocess
import sys
from functools import partial
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster, eventually
from tests.cli import running
from tests.cli.running import SCRIPT, Ran, hear_interrupts, rows_of
from tests.support.shared_clusters import shared

TIER = "full"


def cluster() -> ProcessCluster:
    """One for all."""
    return shared(__name__, settings={"GROUP_INITIAL_DELAY": "0"})


def nebula(*arguments: str, text: str = "", brokers: str | None = None) -> Ran:
    """Run the command in this process."""
    with mock.patch.dict(os.environ, NEBULA_BROKERS=brokers or cluster().bootstrap):
        return running.nebula(*arguments, text=text)


def typed(*arguments: str, text: str = "") -> Ran:
    """Run the command as a process of its own."""
    environ = {**os.environ, "NEBULA_BROKERS": cluster().bootstrap}
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT, *arguments], input=text, capture_output=True, text=True, env=environ, timeout=90
    )
    return Ran(done.returncode, done.stdout, done.stderr)


rows = partial(rows_of, nebula)


class TopicTests(SynchronousTestCase):
    """`nebula topic`."""

    def test_life_of_a_topic(self) -> None:
        """If this failed, a topic could not be made, changed or removed from the command line."""
        made = nebula("topic", "create", "life", "-p", "2", "-r", "3", "-c", "retention.ms=60000")
        rule = "Records are deleted when they are 1 minute old (retention.ms).\n"
        self.assertEqual((made.code, made.err), (0, "created life: 2 partitions on 3 nodes each\n" + rule))
        again = nebula("topic", "create", "life")
        self.assertEqual(again.code, 1)
        self.assertIn("NEB-1104", again.err)
        described = rows("topic", "describe", "life")
        self.assertEqual(
            [(r["partition"], len(r["replicas"]), r["records"]) for r in described], [(0, 3, 0), (1, 3, 0)]
        )
        self.assertEqual(nebula("topic", "alter", "life", "-p", "4", "-c", "retention.ms=70000", "--yes").code, 0)
        eventually("four partitions", lambda: len(rows("topic", "describe", "life")) == 4)

        def retention() -> tuple[str, bool]:
            found = {r["config"]: (r["value"], r["set_here"]) for r in rows("topic", "describe", "life", "-c")}
            return found["retention.ms"]

        # The controller answers a change; the node that is asked next applies it a moment later.
        eventually("the config is changed", lambda: retention() == ("70000", True))
        self.assertEqual(nebula("topic", "alter", "life", "--unset", "retention.ms").code, 0)
        eventually("the config is as it was", lambda: not retention()[1])
        self.assertIn("life", [r["topic"] for r in rows("topic", "list")])
        dry = nebula("topic", "delete", "life")
        self.assertIn("would delete life: 4 partitions, 0 records; add --yes", dry.err)
        self.assertIn("life", [r["topic"] for r in rows("topic", "list")])
        self.assertEqual(nebula("topic", "delete", "life", "--yes").code, 0)
        eventually("the topic is gone", lambda: nebula("topic", "describe", "life").code == 1)
        gone = nebula("topic", "describe", "life")
        self.assertIn("NEB-1107", gone.err)

    def test_records_from_and_to_lines(self) -> None:
        """If this failed, a line would be lost, cut, or its key would be taken for a part of it."""
        lines = "k1=one\nk2=a=b\nno key\nk3=\n"
        self.assertEqual(typed("topic", "produce", "lines", "-K", "=", "-p", "1", "-H", "h=x", text=lines).code, 0)
        ran = typed("topic", "consume", "lines", "-e", "-p", "1", "-f", r"%o %k|%s|%h %p\n")
        self.assertEqual(ran.out, "0 k1|one|h=x 1\n1 k2|a=b|h=x 1\n2 |no key|h=x 1\n3 k3||h=x 1\n")
        found = [
            json.loads(line) for line in typed("topic", "consume", "lines", "-e", "-J", "-p", "1").out.splitlines()
        ]
        self.assertEqual([r["key"] for r in found], ["k1", "k2", None, "k3"])
        self.assertEqual(typed("topic", "consume", "lines", "-e", "-p", "1", "-s", "2", "-n", "1").out, "no key\n")
        self.assertEqual(typed("topic", "produce", "lines", "-Z", "-k", "gone", "-p", "2", text="\n").code, 0)
        self.assertEqual(typed("topic", "consume", "lines", "-e", "-p", "2", "-f", "%k %S").out, "gone -1")

    def test_many_lines_from_a_file(self) -> None:
        """If this failed, a file would not arrive whole and in order."""
        path = self.mktemp()
        with open(path, "w") as file:
            file.writelines(f"line {number}\n" for number in range(5000))
        self.assertEqual(typed("topic", "produce", "file", path, "-p", "0", "-z", "zstd").code, 0)
        with open(path) as file:
            self.assertEqual(typed("topic", "consume", "file", "-e", "-p", "0").out, file.read())

    def test_trim(self) -> None:
        """If this failed, old records could not be given up, or would be without --yes."""
        nebula("topic", "produce", "trimmed", "-p", "0", text="a\nb\nc\n")
        self.assertIn("would delete 2 records", nebula("topic", "trim", "trimmed", "0", "2").err)
        self.assertEqual(nebula("topic", "consume", "trimmed", "-e", "-p", "0").out, "a\nb\nc\n")
        self.assertEqual(rows("topic", "trim", "trimmed", "0", "2", "--yes")["start"], 2)
        self.assertEqual(nebula("topic", "consume", "trimmed", "-e", "-p", "0").out, "c\n")

    def test_bad_words(self) -> None:
        """If this failed, a mistake would give a traceback or a wrong topic."""
        for arguments, said in (
            (("topic", "create", "a/b"), "NEB-1103"),
            (("topic", "create", "x", "-c", "retention"), "NAME=VALUE"),
            (("topic", "create", "x", "-c", "retention.sm=1"), "NEB-1102"),
            (("topic", "create", "x", "-r", "9"), "NEB-1106"),
            (("topic", "consume", "nosuch", "-e"), "NEB-1107"),
            (("topic", "consume", "x", "-f", "%q"), "%q is unknown"),
            (("topic", "alter", "x"), "nothing to change"),
            (("leader", "lines", "77"), "NEB-1107"),
        ):
            ran = nebula(*arguments)
            self.assertIn(ran.code, (1, 2), arguments)
            self.assertIn(said, ran.err, arguments)
            self.assertNotIn("Traceback", ran.err)
            self.assertEqual(ran.out, "")


class GroupTests(SynchronousTestCase):
    """`nebula group`."""

    def test_life_of_a_group(self) -> None:
        """If this failed, one could not see how far a group is, set it back, or remove it."""
        nebula("topic", "produce", "work", "-p", "0", text="".join(f"{n}\n" for n in range(10)))
        self.assertEqual(nebula("topic", "consume", "work", "-g", "team", "-n", "4").out, "0\n1\n2\n3\n")
        self.assertIn("team", [r["group"] for r in rows("group", "list")])
        lag = {(r["topic"], r["partition"]): (r["committed"], r["lag"]) for r in rows("group", "lag", "team")}
        self.assertEqual(lag["work", 0], (4, 6))
        seconds = {(r["topic"], r["partition"]): r["seconds"] for r in rows("group", "lag", "team")}
        self.assertGreaterEqual(seconds["work", 0], 0)
        self.assertIn("total lag is 6 records", nebula("explain", "team").out)
        dry = nebula("group", "reset", "team", "-t", "work", "--to", "earliest")
        self.assertIn("nothing was changed", dry.err)
        changed = rows("group", "reset", "team", "-t", "work", "--to", "1", "-p", "0", "--yes")
        self.assertEqual(changed, [{"topic": "work", "partition": 0, "from": 4, "to": 1}])
        self.assertEqual(nebula("topic", "consume", "work", "-g", "team", "-n", "2").out, "1\n2\n")
        self.assertIn("add --yes", nebula("group", "delete", "team").err)
        self.assertEqual(nebula("group", "delete", "team", "--yes").code, 0)
        gone = nebula("group", "describe", "team")
        self.assertEqual(gone.code, 1)
        self.assertIn("NEB-1405", gone.err)


class ClusterTests(SynchronousTestCase):
    """The cluster as a whole."""

    def test_members_leader_raft_doctor(self) -> None:
        """If this failed, an operator would not see which nodes there are, who leads, or what is wrong."""
        nebula("topic", "produce", "health", text="x\n")
        members = rows("members")
        self.assertEqual([m["reachable"] for m in members], [True] * 3)
        self.assertEqual(sum(m["controller"] for m in members), 1)
        self.assertIn(rows("leader", "health", "0")["node"], [m["node"] for m in members])

        def all_shown() -> bool:
            found = rows("raft", "health-0")
            return sorted(r["role"] for r in found) == ["follower", "follower", "leader"]

        eventually("three replicas of health-0 with one leader", all_shown)
        eventually("a healthy cluster", lambda: nebula("doctor").code == 0)
        self.assertIn("Every replica is in sync", nebula("explain", "health-0").out)
        self.assertIn("no topic, partition or group", nebula("explain", "nothing").err)

    def test_watching(self) -> None:
        """If this failed, nobody could watch a fail-over, nor a program read along."""
        nebula("topic", "create", "watched", "-p", "1")
        environ = {**os.environ, "NEBULA_BROKERS": cluster().bootstrap}
        for more, line in (
            ([], r"^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3}  node=n\d  group=watched-0  type=\w+"),
            (["-o", "json"], r'^{"id": \d+, "ts": [\d.]+, "node": "n\d", "kind": "raft", "group": "watched-0"'),
        ):
            command = [sys.executable, "-c", SCRIPT, "raft", "watched-0", "-w", *more]
            process = subprocess.Popen(command, stdout=subprocess.PIPE, env=environ, text=True)
            try:
                assert process.stdout is not None
                self.assertRegex(process.stdout.readline(), line)
            finally:
                process.kill()
                process.communicate()

    def test_bench(self) -> None:
        """If this failed, the figures would be of other records than were published."""
        self.assertEqual(rows("bench", "publish", "speed", "-n", "3000")["records"], 3000)
        self.assertEqual(rows("bench", "consume", "speed")["records"], 3001)
        measured = rows("bench", "latency", "speed", "-r", "200", "-t", "0.5")
        self.assertEqual(measured["records"], 100)
        self.assertLessEqual(measured["p50_ms"], measured["max_ms"])

    def test_nobody_there(self) -> None:
        """If this failed, a wrong address would hang, or give a traceback."""
        for arguments in (("members",), ("topic", "list"), ("doctor",), ("topic", "consume", "x", "-e")):
            ran = nebula(*arguments, brokers="127.0.0.1:1")
            self.assertEqual(ran.code, 3, (arguments, ran))
            self.assertIn("NEB-3002", ran.err)
        http = f"127.0.0.1:{cluster().port('n1') + 3000}"
        for port in (http, f"127.0.0.1:{cluster().port('n1') + 1000}"):
            ran = nebula("members", brokers=port)
            self.assertEqual(ran.code, 3, (port, ran))
            self.assertNotIn("Traceback", ran.err)

    def test_interrupted(self) -> None:
        """If this failed, Ctrl-C would end in a traceback."""
        nebula("topic", "produce", "endless", text="x\n")
        environ = {**os.environ, "NEBULA_BROKERS": cluster().bootstrap}
        command = [sys.executable, "-c", SCRIPT, "topic", "consume", "endless"]
        process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environ, text=True, preexec_fn=hear_interrupts
        )
        assert process.stdout is not None
        self.assertEqual(process.stdout.readline(), "x\n")
        process.send_signal(signal.SIGINT)
        _, err = process.communicate(timeout=30)
        self.assertEqual(process.returncode, 130)
        self.assertNotIn("Traceback", err)
