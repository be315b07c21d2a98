"""The `nebula` command against Apache Kafka: common APIs work, and features that only Nebula has give a clear error."""

from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually
from tests.cli import running
from tests.cli.running import Ran, rows_of
from tests.system.interop.kafka_broker import broker

TIER = "full"
NEEDS = ("java",)
ALSO_TESTS = ("cli",)


def nebula(*arguments: str, text: str = "") -> Ran:
    """Run the command in this process, against the broker."""
    return running.nebula(*arguments, "-b", "{}:{}".format(*broker().address), text=text)


rows = partial(rows_of, nebula)


class CommandTests(SynchronousTestCase):
    """Topics, groups, nodes and figures."""

    def done(self, *arguments: str, text: str = "") -> Ran:
        """Run a command that must succeed without a traceback."""
        result = nebula(*arguments, text=text)
        self.assertEqual(result.code, 0, (arguments, result))
        return result

    def refused(self, message: str, *arguments: str, code: int = 1, text: str = "") -> None:
        """Run a command that must be refused in at most four lines, none of them on standard output."""
        result = nebula(*arguments, text=text)
        self.assertEqual((result.code, result.out), (code, ""), (arguments, result))
        self.assertIn(message, result.err)
        self.assertNotIn("Traceback", result.err)
        self.assertLessEqual(len(result.err.splitlines()), 4, result.err)

    def test_topics(self) -> None:
        """If this failed, topics of a Kafka cluster could not be made, looked at, changed or removed by the command."""
        result = self.done("topic", "create", "cli-life", "-p", "2", "-c", "retention.ms=60000")
        self.assertIn("created cli-life: 2 partitions on 1 node each", result.err)
        self.refused("NEB-1104", "topic", "create", "cli-life")
        self.refused("NEB-1103", "topic", "create", "a/b")
        self.refused("NEB-1102", "topic", "create", "cli-x", "-c", "retention.sm=1")
        self.refused("NEB-1106", "topic", "create", "cli-x", "-r", "9")
        self.assertEqual([row["records"] for row in rows("topic", "describe", "cli-life")], [0, 0])
        self.done("topic", "alter", "cli-life", "-p", "4", "-c", "retention.ms=70000", "--yes")
        eventually("four partitions", lambda: len(rows("topic", "describe", "cli-life")) == 4)
        self.refused("NEB-1105", "topic", "alter", "cli-life", "-p", "3")

        def retention() -> tuple[str, bool]:
            found = {
                row["config"]: (row["value"], row["set_here"]) for row in rows("topic", "describe", "cli-life", "-c")
            }
            return found["retention.ms"]

        eventually("the config is changed", lambda: retention() == ("70000", True))
        self.done("topic", "alter", "cli-life", "--unset", "retention.ms")
        eventually("the config is as it was", lambda: not retention()[1])
        self.assertIn("cli-life", [row["topic"] for row in rows("topic", "list")])
        self.assertIn("add --yes", self.done("topic", "delete", "cli-life").err)
        self.done("topic", "delete", "cli-life", "--yes")
        eventually("it is gone", lambda: nebula("topic", "describe", "cli-life").code == 1)
        self.refused("NEB-1107", "topic", "describe", "cli-life")

    def test_records(self) -> None:
        """If this failed, lines could not be published to Kafka or read back as they were."""
        self.done("topic", "create", "cli-lines", "-p", "2")
        lines = "k1=one\nk2=a=b\nno key\nk3=\n"
        self.done("topic", "produce", "cli-lines", "-K", "=", "-p", "1", "-H", "h=x", "-z", "zstd", text=lines)
        result = self.done("topic", "consume", "cli-lines", "-e", "-p", "1", "-f", r"%o %k|%s|%h %p\n")
        self.assertEqual(result.out, "0 k1|one|h=x 1\n1 k2|a=b|h=x 1\n2 |no key|h=x 1\n3 k3||h=x 1\n")
        self.assertEqual(self.done("topic", "trim", "cli-lines", "1", "2", "--yes").code, 0)
        self.assertEqual(self.done("topic", "consume", "cli-lines", "-e", "-f", "%k,").out, ",k3,")
        self.refused("NEB-3301", "topic", "trim", "cli-lines", "1", "99", "--yes")
        self.refused("NEB-1107", "topic", "produce", "cli-lines", "-p", "7", text="x\n")

    def test_groups(self) -> None:
        """If this failed, a group on Kafka could not be looked at, set back or removed by the command."""
        self.done("topic", "create", "cli-work", "-p", "1")
        self.done("topic", "produce", "cli-work", text="".join(f"{n}\n" for n in range(10)))
        self.assertEqual(self.done("topic", "consume", "cli-work", "-g", "cli", "-n", "4").out, "0\n1\n2\n3\n")
        self.assertIn("cli", [row["group"] for row in rows("group", "list")])
        self.assertIn("Empty", self.done("group", "describe", "cli").err)
        self.assertEqual([(row["committed"], row["lag"]) for row in rows("group", "lag", "cli")], [(4, 6)])
        self.assertIn("total lag is 6 records", self.done("explain", "cli").out)
        self.assertIn(
            "nothing was changed", self.done("group", "reset", "cli", "-t", "cli-work", "--to", "earliest").err
        )
        self.done("group", "reset", "cli", "-t", "cli-work", "--to", "1", "--yes")
        self.assertEqual([(row["committed"], row["lag"]) for row in rows("group", "lag", "cli")], [(1, 9)])
        self.assertIn("add --yes", self.done("group", "delete", "cli").err)
        self.done("group", "delete", "cli", "--yes")
        for command in ("describe", "lag"):
            self.refused("NEB-1405", "group", command, "cli")
        self.refused("NEB-1405", "group", "delete", "cli", "--yes")

    def test_sql(self) -> None:
        """If this failed, a topic of Kafka could not be read as a table."""
        self.done("topic", "create", "cli-sums", "-p", "2")
        self.done(
            "produce", "cli-sums", "-z", "lz4", "-K", "=", text="".join(f'k{n}={{"n": {n}}}\n' for n in range(1000))
        )
        self.assertEqual(
            rows("sql", 'select count(*) as rows, max(n) as n from "cli-sums"', "-s", "1h"), [{"rows": 1000, "n": 999}]
        )

    def test_nodes_and_figures(self) -> None:
        """If this failed, one could not see a Kafka cluster's nodes and leaders, or measure it."""
        port = broker().address[1]
        self.assertEqual([(m["reachable"], m["controller"]) for m in rows("members")], [(True, True)])
        self.assertEqual(rows("leader")["address"], f"127.0.0.1:{port}")
        self.assertEqual(rows("bench", "publish", "cli-speed", "-n", "2000")["records"], 2000)
        self.assertEqual(rows("bench", "consume", "cli-speed")["records"], 2001)
        self.assertEqual(rows("bench", "latency", "cli-speed", "-r", "100", "-t", "0.3")["records"], 30)
        self.assertEqual(rows("leader", "cli-speed", "0")["address"], f"127.0.0.1:{port}")
        output = self.done("explain", "cli-speed-0").out
        self.assertIn("cli-speed-0 is stored on node 1; it must have a record before it is acknowledged.", output)
        self.assertNotIn("disk", output)  # Kafka answers from its page cache
        self.refused("no topic, partition or group", "explain", "cli-nothing", code=2)

    def test_features_that_only_nebula_has(self) -> None:
        """If this failed, a user of Kafka would wait for pages that no Kafka broker has, or the broker would be
        reported as unhealthy."""
        for arguments in (("raft",), ("raft", "cli-speed-0"), ("raft", "-w")):
            self.refused("not Nebula", *arguments)

        def check_statuses() -> dict[str, str]:
            return {row["check"]: row["status"] for row in rows("doctor")}

        eventually("nothing is bad", lambda: "bad" not in check_statuses().values())
        self.assertEqual(
            (check_statuses()["a controller is elected"], check_statuses()["readiness"]), ("ok", "unknown")
        )
