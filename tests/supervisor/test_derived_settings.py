"""The settings of a machine's worker nodes."""

import json
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.settings import NodeSettings, load_settings
from nebula.cluster.state import ClusterState
from nebula.model import StartRefused
from nebula.storage.layout import NodeLayout
from nebula.supervisor import derived_settings
from nebula.supervisor.derived_settings import in_cluster, require_drained, worker_settings
from nebula.supervisor.names import is_one_machine, machine_of, worker_name, worker_of

TIER = "quick"


class WorkerSettingsTests(SynchronousTestCase):
    """Machine n1 with three workers."""

    def setUp(self) -> None:
        self.directory = self.mktemp()

    def machine(self, **options: Any) -> NodeSettings:
        flags = {"node": "n1", "workers": "3", "data_dir": self.directory, "peers": "n2:10.0.0.2:5001", **options}
        return load_settings(flags, {})

    def join_cluster(self, number: int) -> None:
        """Create the files of a worker node that belongs to a cluster."""
        folder = self.directory if number == 1 else os.path.join(self.directory, f"w{number}")
        os.makedirs(folder, exist_ok=True)
        with open(os.path.join(folder, "identity.json"), "w") as file:
            json.dump({"cluster": "c"}, file)

    def test_names(self) -> None:
        """If this failed, a node that ran alone could not continue as the first worker,
        or strangers would count as one machine."""
        names = ["n1", "n1.w2", "n1.w10"]
        self.assertEqual([worker_name("n1", number) for number in (1, 2, 10)], names)
        self.assertEqual([worker_of(name) for name in names], [("n1", 1), ("n1", 2), ("n1", 10)])
        self.assertEqual(
            [machine_of(name) for name in ("n1-2", "a.w1", "w2", "a.web")], ["n1-2", "a.w1", "w2", "a.web"]
        )

    def test_ports_and_places(self) -> None:
        """If this failed, two workers would want one port or one directory,
        or an existing node's data would not be found."""
        settings = [worker_settings(self.machine(port="6001"), number) for number in (1, 2, 3)]
        self.assertEqual([(s.node, s.port) for s in settings], [("n1", 6001), ("n1.w2", 6002), ("n1.w3", 6003)])
        self.assertEqual([os.path.relpath(s.data_dir, self.directory) for s in settings], [".", "w2", "w3"])

    def test_peers(self) -> None:
        """If this failed, later workers would not find their cluster,
        or all would have to be named to every machine."""
        machine = self.machine(host="0.0.0.0")
        others = {"n2": ("10.0.0.2", 5001)}
        self.assertEqual(worker_settings(machine, 1).peers, others)
        self.assertEqual(worker_settings(machine, 2).peers, {**others, "n1": ("127.0.0.1", 5001)})

    def test_lost_data_of_the_first(self) -> None:
        """If this failed, the first worker would found a second cluster beside the one that the others belong to."""
        machine = self.machine(peers="")
        self.assertEqual(worker_settings(machine, 1).peers, {})
        self.join_cluster(2)
        self.assertEqual(worker_settings(machine, 1).peers, {"n1.w2": ("127.0.0.1", 5002)})

    def test_listeners(self) -> None:
        """If this failed, a machine with listeners of its own could have no workers,
        or they would want the same ports."""
        s = worker_settings(
            self.machine(
                listen_clients=[
                    "tcp:7001:interface=2001\\:db8\\:\\:1",
                    "ssl:privateKey=k.pem:port=9001:certKey=c.pem",
                    "tls:/etc/tls:9101",
                ],
                advertise=["[fe80::1:2]:9092", "a.example.org:9192"],
                listen_gossip="udp:5501:interface=10.0.0.1",
                listen_http="off",
            ),
            3,
        )
        self.assertEqual(
            s.listen_clients,
            (
                "tcp:7003:interface=2001\\:db8\\:\\:1",
                "ssl:privateKey=k.pem:port=9003:certKey=c.pem",
                "tls:/etc/tls:9103",
            ),
        )
        self.assertEqual((s.advertise, s.listen_http), (("[fe80::1:2]:9094", "a.example.org:9194"), "off"))
        self.assertEqual((s.listen_gossip, s.peers["n1"]), ("udp:5503:interface=10.0.0.1", ("10.0.0.1", 5501)))

    def test_refusals(self) -> None:
        """If this failed, a worker would fail long after its machine was started, or take another's socket."""
        for options, message in (
            ({"listen_clients": ["unix:/run/nebula.sock"]}, "listen_clients: .*'unix:/run/nebula.sock' has no port"),
            ({"port": "62534"}, "--port: worker 3 would have port 62536"),
            ({"node": "n" * 62}, "--id: .* too long"),
        ):
            with self.assertRaisesRegex(StartRefused, message):
                worker_settings(self.machine(**options), 3)
        for wrong in ("0", "65", "two"):
            with self.assertRaisesRegex(StartRefused, "workers: "):
                self.machine(workers=wrong)

    def test_secrets(self) -> None:
        """If this failed, a later worker would be open, or use up the token that the first one joins with."""
        machine = self.machine(join="token")
        os.makedirs(self.directory)
        secret = os.path.join(self.directory, "secret")
        with open(secret, "w") as file:
            file.write("s" * 64)
        first, second = (worker_settings(machine, number) for number in (1, 2))
        self.assertEqual([(s.join, s.secret_file) for s in (first, second)], [("token", ""), ("", secret)])

    def test_fewer_workers(self) -> None:
        """If this failed, a machine would start without voters or replicas, or refuse to after a drain."""
        state, names = ClusterState(), ["n1", "n1.w2", "n1.w3"]
        self.patch(derived_settings, "read_cluster_state", lambda _directory: state)
        for number, name in enumerate(names, 1):
            self.join_cluster(number)
            state.nodes[name] = SimpleNamespace(node_id=number)
        with self.assertRaisesRegex(StartRefused, "not drained: n1.w2, n1.w3. Start with --workers 3"):
            require_drained(self.machine(workers="1"))
        require_drained(self.machine(workers="1", worker="1"))
        state.drained.add("n1.w3")
        require_drained(self.machine(workers="2"))
        state.topics.topics["t"] = SimpleNamespace(partitions=[SimpleNamespace(hosts=("n1.w3",))])
        self.assertRaises(StartRefused, require_drained, self.machine(workers="2"))
        del state.topics.topics["t"], state.nodes["n1.w3"]
        state.drained.clear()
        require_drained(self.machine(workers="2"))

    def test_data_without_a_cluster(self) -> None:
        """If this failed, worker nodes would start before the first one has founded the cluster."""
        os.makedirs(self.directory)
        for text in ('{"cluster": ""}', "{}", "{", '{"cluster": "one"}'):
            Path(NodeLayout(self.directory).identity).write_text(text)
            self.assertEqual(in_cluster(self.machine(), 1), "one" in text)

    def test_nodes_of_one_machine(self) -> None:
        """If this failed, nodes that fail together would count as independent, or the other way round."""
        clusters = [["n1"], ["n1", "n1.w2", "n1.w64"], ["n1", "n2.w2"], ["n1", "n1.w1"], []]
        self.assertEqual(list(map(is_one_machine, clusters)), [True, True, False, False, False])
