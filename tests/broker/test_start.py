"""Refused starts and clean stops of one process, as an operator sees them."""

import os
import socket
import subprocess

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import START_S, ProcessCluster, eventually

TIER = "full"


class StartTests(SynchronousTestCase):
    """One clear message, a non-zero exit, nothing changed."""

    def setUp(self) -> None:
        self.cluster = ProcessCluster(1)
        self.addCleanup(self.cluster.close)

    def refused(self, *extra: str) -> str:
        """Start a node with extra flags, and return its output.
        It must exit with an error status and without a traceback."""
        argv = [*self.cluster.command("n1"), *extra]
        result = subprocess.run(argv, cwd=self.cluster.directory, capture_output=True, text=True, timeout=START_S)
        output = result.stdout + result.stderr
        self.assertNotEqual(result.returncode, 0, output)
        self.assertNotIn("Traceback", output)
        return output

    def test_ports_in_use(self) -> None:
        """If this failed, a node would run half: alive for its peers, absent for clients, or the other way round."""
        port = self.cluster.port("n1")
        for kind, taken in (
            (socket.SOCK_DGRAM, port),
            (socket.SOCK_STREAM, port + 1000),
            (socket.SOCK_STREAM, port + 2000),
        ):
            with socket.socket(type=kind) as holder:
                if kind == socket.SOCK_STREAM:  # an earlier test's closed connections may still be remembered
                    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                holder.bind(("127.0.0.1", taken))
                if kind == socket.SOCK_STREAM:
                    holder.listen()
                output = self.refused()
                self.assertIn("NEB-1202", output)
                self.assertIn(str(taken), output)

    def test_mistyped_flags(self) -> None:
        """If this failed, a mistyped flag would be answered by a page of flags, or by the wrong way out."""
        for extra, message in (
            (["--prot", "5001"], "option --prot not recognized. Did you mean --port?"),
            (["--port", "x"], "NEB-1206 --port: 'x' is not a port"),
            (["n2"], "unexpected argument 'n2'"),
        ):
            first, second = self.refused(*extra).splitlines()
            self.assertTrue(first.startswith(f"nebula: {message}"), first)
            self.assertEqual(second, "Try: twistd nebula --help")
        (line,) = self.refused(
            "--insecure", "--host", "203.0.113.1"
        ).splitlines()  # an address for documentation: nobody has it
        self.assertIn("NEB-1213", line)
        self.assertIn("This machine has no such address", line)

    def test_a_second_process_on_one_directory(self) -> None:
        """If this failed, two processes would write one log."""
        self.cluster.start()
        output = self.refused("--port", str(self.cluster.port("n1") + 1))
        self.assertIn("NEB-1207", output)
        self.assertIn("in use by process", output)
        self.assertIn(str(self.cluster.processes["n1"].pid), output)
        self.cluster.wait_ready("n1")

    def test_a_file_where_the_directory_should_be(self) -> None:
        """If this failed, a mistyped --data-dir would end in a traceback."""
        path = os.path.join(self.cluster.directory, "a-file")
        with open(path, "w") as file:
            file.write("precious")
        for data_dir in (path, os.path.join(path, "below")):
            self.assertIn("NEB-1201", self.refused("--data-dir", data_dir))
        with open(path) as file:
            self.assertEqual(file.read(), "precious")

    def test_partitions_without_an_identity(self) -> None:
        """If this failed, a node would give a full disk a new identity, and vote as if it had forgotten nothing."""
        self.cluster.start()
        self.cluster.leader_of("kept", 0)
        self.cluster.stop("n1")
        os.unlink(os.path.join(self.cluster.data_dir("n1"), "identity.json"))
        self.assertIn("NEB-1204", self.refused())

    def test_a_directory_of_another_cluster(self) -> None:
        """If this failed, a node on the wrong disk would serve records of its own beside its cluster silently."""
        self.cluster.start()
        other = ProcessCluster(1)
        self.addCleanup(other.close)
        other.start()
        other.leader_of("kept", 0)
        with other.any_client() as client:
            self.assertEqual(client.produce("kept", 0, [(None, b"value")])["error_code"], 0)
        other.stop("n1")
        other.flags["n1"] = ["--peers", f"home:127.0.0.1:{self.cluster.port('n1')}"]
        other.spawn("n1")
        self.assertEqual(other.processes["n1"].wait(START_S), 1)
        self.assertIn("NEB-1205", other.log("n1"))
        self.assertIn("all of --peers (home)", other.log("n1"))
        self.assertNotIn("Traceback", other.log("n1"))
        eventually("word of it where it came to", lambda: "NEB-1205" in self.cluster.log("n1"))
        self.assertEqual(self.cluster.log("n1").count('"NEB-1205"'), 1)
        del other.flags["n1"]
        other.restart("n1")
        other.leader_of("kept", 0)
        with other.any_client() as client:
            self.assertEqual(client.fetch("kept", 0, 0, 2000)["values"], [(0, b"value")])

    def test_the_first_of_three(self) -> None:
        """If this failed, a user who has started one node of three would see it hang, and not why."""
        base = self.cluster.port("n1")
        self.cluster.flags["n1"] = ["--peers", f"n2:127.0.0.1:{base + 1},n3:127.0.0.1:{base + 2}"]
        self.cluster.spawn("n1")
        message = (
            "n1 has not joined a cluster yet: its first start requires all of --peers, and n2, n3 cannot be reached yet"
        )
        eventually("word of what it waits for", lambda: message in self.cluster.log("n1"))

    def test_stop_and_start_again(self) -> None:
        """If this failed, a planned restart would lose records, or be refused by what the last run left behind."""
        self.cluster.start()
        self.cluster.leader_of("kept", 0)
        with self.cluster.any_client() as client:
            self.assertEqual(client.produce("kept", 0, [(None, b"value")])["error_code"], 0)
        self.cluster.stop("n1")
        self.cluster.restart("n1")
        self.cluster.leader_of("kept", 0)
        with self.cluster.any_client() as client:
            self.assertEqual(client.fetch("kept", 0, 0, 2000)["values"], [(0, b"value")])
