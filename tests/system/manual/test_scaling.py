"""The runbooks for growing, shrinking, reassigning, rotating the secret and losing a partition's only disk,
as the manual prints them."""

import json
import re
import shutil
import urllib.request
from collections import Counter
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.errors import ClientError
from nebula.testing.processes import START_S, ClusterFailed, ProcessCluster, eventually
from tests.cli.running import nebula
from tests.support import ROOT
from tests.system.manual.manual import CODE, Block, Terminal, commands

TIER = "full"

PARTITIONS, RECORDS = 8, 20


def steps(page: str, heading: str) -> list[Block]:
    """Return the code blocks of one section of the manual."""
    section = re.search(rf"^#+ {re.escape(heading)}\n(.*?)(?=^#+ |\Z)", (ROOT / "docs" / page).read_text(), re.M | re.S)
    assert section is not None, f"{page} has no section {heading!r}"
    return [Block("console" if code["kind"] == "console" else "sh", code["text"]) for code in CODE.finditer(section[1])]


class RunbookCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.terminal = Terminal(Path(self.mktemp()))
        self.addCleanup(self.terminal.close)
        self.bootstrap = self.terminal.environ["NEBULA_BROKERS"]
        home = str(self.terminal.folder / "home")  # not the folder itself, where `nebula` is a link to the source
        self.terminal.environ |= {"XDG_CONFIG_HOME": home, "XDG_CACHE_HOME": home}

    def three_nodes(self, **options: Any) -> ProcessCluster:
        settings = {"LEADER_RETURN": "0", "OFFSETS_PARTITIONS": "1"}
        return self.enterContext(ProcessCluster(3, self.terminal.base, str(self.terminal.folder), settings, **options))

    def client(self) -> NebulaClient:
        return NebulaClient(self.bootstrap, timeout=START_S, delivery_timeout=START_S)

    def publish(self, topic: str = "orders", partitions: int = PARTITIONS) -> None:
        with self.client() as client:
            for partition in range(partitions):
                client.publish_many(topic, [(None, str(number)) for number in range(RECORDS)], partition=partition)

    def assert_records(self, rounds: int) -> None:
        """Check that `orders` has exactly what so many calls of `publish` wrote."""
        with self.client() as client:
            counts = Counter(
                (record.partition, record.value) for record in client.consume("orders", until_end=True, timeout=START_S)
            )
        self.assertEqual(
            counts, {(partition, str(n).encode()): rounds for partition in range(PARTITIONS) for n in range(RECORDS)}
        )

    def replicas(self) -> list[list[int]]:
        with self.client() as client:
            return [list(partition.replicas) for partition in client.describe_topic("orders", offsets=False).partitions]

    def assert_doctor(self, *lines: str) -> None:
        """Wait until `nebula doctor` prints exactly these lines, in which `...` stands for anything."""
        pattern = ".*".join(map(re.escape, "".join(f"{line}\n" for line in lines).split("...")))
        output = [""]

        def prints_them() -> bool:
            output[0] = self.terminal.run(["nebula", "doctor"], any_exit=True)
            return (
                re.fullmatch(
                    pattern,
                    re.sub(r"(?m)^(turn|kernel|fast path|the nodes are responding slowly)\b.*\n", "", output[0]),
                )
                is not None
            )

        try:
            eventually("doctor's verdict", prints_them)
        except ClusterFailed:
            self.fail(f"expected {lines}, but doctor printed:\n{output[0]}")


HEALTHY = "Everything works. The cluster can tolerate the failure of any one node."


class NodeTests(RunbookCase):
    def test_grow_from_one_node_to_three(self) -> None:
        """If this failed, the disk of the first node would still have the only copy of records or of offsets."""
        first = self.enterContext(
            ProcessCluster(1, self.terminal.base, str(self.terminal.folder), {"OFFSETS_PARTITIONS": "2"})
        )
        with self.client() as client:
            client.create_topic("orders", PARTITIONS)
            self.publish()
            client.reset_group("billing", "orders", "latest")
        start, balance = steps("scaling.md", "Grow from one node to three")
        for line in start.text.splitlines():
            self.terminal.serve(line)
        self.assert_doctor(*commands(balance)[0][1])  # by then the offsets have their replicas
        self.terminal.play(balance)
        self.assert_doctor(HEALTHY)
        self.publish()
        first.kill("n1")
        self.bootstrap = self.terminal.moved("127.0.0.1:7002")
        self.assert_records(2)
        with self.client() as client:
            self.assertEqual([*client.group_offsets("billing").values()], [RECORDS] * PARTITIONS)

    def test_grow_reassign_and_shrink(self) -> None:
        """If this failed, the manual's steps would leave a new node empty, lose records,
        or end with wrong advice from doctor."""
        self.three_nodes()
        with self.client() as client:
            client.create_topic("orders", PARTITIONS)
        self.publish()
        start, balance = steps("scaling.md", "Add a node")
        self.terminal.serve(start.text)
        self.assert_doctor(*commands(balance)[0][1])
        self.terminal.play(balance)
        self.assert_doctor(HEALTHY)
        self.assertEqual(Counter(node for nodes in self.replicas() for node in nodes), dict.fromkeys((1, 2, 3, 4), 6))
        with self.client() as client:
            eventually(
                "every node leads two partitions",
                lambda: (
                    {
                        *Counter(
                            partition.leader for partition in client.describe_topic("orders", offsets=False).partitions
                        ).values()
                    }
                    == {2}
                ),
            )

        (moves,) = steps("scaling.md", "Move a topic or change its replication factor")
        for line, factors in zip(moves.text.splitlines(), ([2] * 8, [3] + [2] * 7, [3] * 8), strict=True):
            self.terminal.play(Block("sh", line))
            eventually(line, lambda factors=factors: [len(nodes) for nodes in self.replicas()] == factors)
        (throttled,) = steps("scaling.md", "Balance the cluster")
        self.terminal.play(throttled)
        self.assert_doctor(HEALTHY)
        self.publish()

        drain, remove = steps("scaling.md", "Decommission a node")
        self.terminal.play(drain)
        self.assert_doctor(
            HEALTHY,
            "n4: is drained. Stop and remove the node, or return it to service with `nebula members undrain n4`.",
        )
        self.assertIn("the cluster is balanced", nebula("members", "balance", "--yes", "-b", self.bootstrap).err)
        self.assertNotIn(4, {node for nodes in self.replicas() for node in nodes})
        self.assertEqual(nebula("members", "undrain", "n4", "-b", self.bootstrap).code, 0)
        self.assert_doctor(*commands(balance)[0][1])
        self.terminal.play(drain)
        self.terminal.close()
        self.assert_doctor(
            "n4 is drained and stopped.",
            "Do: remove n4: nebula members remove n4.",
            "Details: ...",
        )
        self.terminal.play(remove)
        self.assert_doctor(HEALTHY)
        self.assert_records(2)

    def test_the_only_replica_is_lost(self) -> None:
        """If this failed, one lost disk would leave a partition without a leader permanently,
        or its groups would skip new records."""
        cluster = self.three_nodes()
        with self.client() as client:
            client.create_topic("scratch", 3, 1)
            self.publish("scratch", 3)
            client.reset_group("readers", "scratch", "latest")
        lost = cluster.leader_of("scratch", 0)
        (recreate,) = steps("recovery.md", "The only replica is lost")
        self.assertIn(
            "has lost all its replicas", nebula("topic", "recreate", "scratch-0", "--yes", "-b", self.bootstrap).err
        )
        cluster.kill(lost)
        other = cluster.port(next(name for name in cluster.names if name != lost)) + 3000
        eventually(
            "another node counts the partition",
            lambda: re.search(
                r'without_leader\{.*"scratch".*\} 1',
                urllib.request.urlopen(f"http://127.0.0.1:{other}/metrics").read().decode(),
            ),
        )
        cluster.wipe(lost)
        cluster.restart(lost)
        eventually("readiness", lambda: urllib.request.urlopen(f"http://127.0.0.1:{cluster.port(lost) + 3000}/readyz"))
        self.assert_doctor(
            f"Every replica of scratch-0 is lost: {lost} has a new disk.",
            "Do: ...: nebula topic recreate scratch-0",
            "partitions: ...",
            "Details: ...",
        )
        with self.client() as client:
            refused = self.assertRaises(ClientError, client.order, 1, "recreate", "scratch-1")
            self.assertIn("may still have records", str(refused))
            self.terminal.play(recreate)
            self.assert_doctor(
                "Everything works. A node failure may stop scratch, which has a single replica.",
                "Do: add replicas with `nebula members balance --replicas 3`.",
            )
            client.publish("scratch", None, "new", partition=0)
            for name in cluster.names:
                cluster.stop(name)
            cluster.start()
            self.assertEqual(client.offsets("scratch"), {0: (0, 1), 1: (0, RECORDS), 2: (0, RECORDS)})
            self.assertEqual(
                [offset for _place, offset in sorted(client.group_offsets("readers").items())], [0, RECORDS, RECORDS]
            )


class WorkerTests(RunbookCase):
    def start(self, block: Block, nodes: int) -> None:
        self.terminal.close()
        self.terminal.serve(block.text)
        self.terminal.wait(nodes)

    def test_more_workers_and_fewer(self) -> None:
        """If this failed, the manual's steps would leave new workers idle,
        or a machine with fewer workers without service."""
        self.terminal.environ["NEBULA_PORT"] = str(self.terminal.base)
        more, balance = steps("scaling.md", "Add worker nodes")
        drain, fewer, remove = steps("scaling.md", "Remove worker nodes")
        self.start(fewer, 1)
        with self.client() as client:
            client.create_topic("orders", PARTITIONS)
        self.publish()
        self.start(more, 3)
        single = "Everything works. A node failure may stop orders, which has a single replica."
        self.assert_doctor(single, "n1.w2: has 0 replicas, ...", "n1.w3: has 0 replicas, ...")
        self.terminal.play(balance)
        self.assert_doctor(single)
        self.assertEqual(sorted(Counter(nodes[0] for nodes in self.replicas()).values()), [2, 3, 3])

        self.terminal.close()  # without a drain, the start is refused
        output = self.terminal.run(["bash", "-c", f"exec 2>&1; {fewer.text.strip()}; echo status $?"])
        self.assertRegex(output, r"not drained: n1.w2, n1.w3. Start with --workers 3.*\nstatus 1")
        self.start(more, 3)

        self.terminal.play(drain)
        self.terminal.close()
        self.terminal.serve(fewer.text)
        self.assert_doctor("n1.w2 and n1.w3 are drained and stopped.", "Do: remove n1.w2: ...", "Details: ...")
        self.terminal.play(remove)
        self.assert_doctor("Everything works. With 1 node, the cluster cannot tolerate a failure.")
        self.publish()
        self.assert_records(2)


class RotationTests(RunbookCase):
    def test_by_command_and_by_hand(self) -> None:
        """If this failed, the manual's steps would leave the old secret valid, or lock the administrator out."""
        cluster = self.three_nodes(secured=True)
        secret = self.terminal.folder / "secret"
        self.terminal.run(["nebula", "login", "secret"])
        self.terminal.run(["nebula", "token", "create"])
        for name in cluster.names:
            cluster.stop(name)
            cluster.restart(name)
        self.assertEqual(len(json.loads(self.terminal.run(["nebula", "token", "list", "-o", "json"]))), 1)

        by_command, by_hand = steps("security.md", "Rotate the secret")
        secrets = {secret.read_text().strip()}
        self.terminal.play(by_command)
        self.assert_doctor(HEALTHY)
        self.assertEqual(json.loads(self.terminal.run(["nebula", "token", "list", "-o", "json"])), [])
        secrets.add(secret.read_text().strip())

        self.terminal.play(by_hand)
        for step in ("step1", "step2", "step3"):
            seen = {name: cluster.log(name).count("this node now uses the secret") for name in cluster.names}
            shutil.copyfile(self.terminal.folder / step, secret)
            eventually(
                step,
                lambda seen=seen: all(
                    cluster.log(name).count("this node now uses the secret") > seen[name] for name in seen
                ),
            )
            if step == "step1":
                self.assert_doctor(HEALTHY, "security: a manual secret rotation is in progress, ...")
        self.terminal.run(["nebula", "login", "step3"])
        self.assert_doctor(HEALTHY)
        secrets.add(secret.read_text().strip())
        self.assertEqual([len(each.split()) for each in secrets], [1, 1, 1])
