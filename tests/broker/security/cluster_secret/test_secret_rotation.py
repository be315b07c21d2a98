"""Nodes replace their secret by themselves, in all orders in which their messages may come."""

import os
import random
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.cluster_secret.rotation import Rotation, RotationStep, step_of
from nebula.broker.security.trust.secret import Secret, generate_next_secret, read_secrets, write_secrets
from nebula.model import NebulaError
from tests.support.simulator.calls import calls_through

TIER = "full"

OLD = Secret(b"0123456789abcdef" * 4)


class Nodes:
    """Nodes that tell each other of secrets.
    Their messages are delivered, late or lost as the test's random numbers say."""

    def __init__(self, directory: str, names: str, seed: int = 0, sharing: str = "") -> None:
        """The nodes named by `sharing` use one file, like the worker nodes of one machine."""
        self.sharing = sharing
        self.rng = random.Random(seed)
        self.names = list(names)
        self.directory = directory
        self.secrets: dict[str, tuple[Secret, ...]] = {}
        self.nodes: dict[str, Rotation] = {}
        self.down: set[str] = set()
        self.in_flight: list[Any] = []
        self.sent: list[tuple[str, Any]] = []
        for name in names:
            os.makedirs(os.path.join(directory, name))
            write_secrets(self.path(name), [OLD])
            self.start(name)

    def new(self) -> Secret:
        """A new secret, the same for each run of a seed."""
        return Secret(f"1-{self.rng.getrandbits(256):064x}".encode())

    def path(self, name: str) -> str:
        """Return the path of a node's secret file."""
        return os.path.join(self.directory, self.sharing[0] if name in self.sharing else name, "secret")

    def start(self, name: str) -> None:
        """Start or restart a node. The responses to its earlier requests are discarded."""
        self.in_flight = [message for message in self.in_flight if message[0] != name]
        self.read(name)
        self.nodes[name] = Rotation(
            name,
            self.path(name),
            os.path.join(self.directory, name),
            lambda: self.secrets[name],
            lambda: self.read(name),
            lambda: [other for other in self.names if other != name],
            calls_through(lambda to, _call, what: self.ask(name, to, what), name),
        )

    def read(self, name: str) -> None:
        """Reload a node's changed file. Two nodes that are not expelled must always trust each other."""
        self.secrets[name] = read_secrets(self.path(name))
        gone = frozenset[str]().union(*(node.expelled for node in self.nodes.values()))
        for other, other_secrets in self.secrets.items():
            if not gone & {name, other}:
                assert self.secrets[name][0] in other_secrets and other_secrets[0] in self.secrets[name], (name, other)

    def ask(self, sender: str, to: str, what: Any) -> Deferred[Any]:
        """A call from one node to another."""
        if to in self.down:
            return fail(NebulaError(f"{to} is not known"))
        answer: Deferred[Any] = Deferred()
        self.sent.append((to, what))
        self.in_flight.append((sender, to, what, answer))
        return answer

    def random_step(self) -> None:
        """Something happens: a message comes or is lost, a second is over, or a node starts again."""
        if self.in_flight and self.rng.random() < 0.8:
            sender, to, message, answer = self.in_flight.pop(self.rng.randrange(len(self.in_flight)))
            lost = self.rng.random()
            if to in self.down or sender in self.down or lost < 0.1:
                return answer.errback(NebulaError("the link broke"))
            try:
                response = self.nodes[to]._on_peer_step(*message)
            except NebulaError:
                return answer.errback(Failure())
            return answer.errback(NebulaError("the link broke")) if lost < 0.2 else answer.callback(response)
        name = self.rng.choice(self.names)
        if name not in self.down:
            if self.rng.random() < 0.05:
                self.start(name)
            if name in self.sharing:
                self.read(name)
            self.nodes[name].tick()
        return None

    def settle(self, expelled: str = "") -> None:
        """Let things happen until nothing is left to do. A node that was expelled may wait forever."""
        for _ in range(5000):
            if all(node.new is None for name, node in self.nodes.items() if name not in (*self.down, expelled)):
                return
            self.random_step()
        raise AssertionError({name: node.waits() for name, node in self.nodes.items()})


class RotationTests(SynchronousTestCase):
    """Small clusters."""

    def nodes(self, names: str, seed: int = 0) -> Nodes:
        """A cluster with one secret."""
        return Nodes(os.path.abspath(self.mktemp()), names, seed)

    def test_all_orders(self) -> None:
        """If this failed, nodes would lose each other while the secret is replaced,
        or the old one would open the cluster indefinitely."""
        for seed in range(40):
            nodes = self.nodes("abcd", seed)
            new = nodes.new()
            nodes.nodes["a"].begin(new)
            nodes.settle()
            self.assertEqual(set(nodes.secrets.values()), {(new,)}, seed)
            self.assertEqual(os.listdir(os.path.join(nodes.directory, "a")), ["secret"])

    def test_workers_of_one_machine(self) -> None:
        """If this failed, workers that share the file with the secret would lose the cluster, or each other."""
        for seed in range(40):
            nodes = Nodes(os.path.abspath(self.mktemp()), "abcd", seed, sharing="bc")
            nodes.nodes["abc"[seed % 3]].begin(nodes.new())
            nodes.settle()
            for name in "bc":
                nodes.read(name)
            (secrets,) = set(nodes.secrets.values())
            self.assertEqual((len(secrets), OLD in secrets), (1, False), seed)

    def test_written_by_several(self) -> None:
        """If this failed, workers that replace their common file at the same moment would tear it, or find it gone."""
        path = os.path.abspath(self.mktemp())
        both = [Secret(letters * 4) for letters in (b"0123456789abcdef", b"fedcba9876543210")]
        with ThreadPoolExecutor(4) as threads:
            written = [threads.submit(write_secrets, path, both[number % 2 :]) for number in range(40)]
        self.assertEqual([future.exception() for future in written], [None] * 40)
        self.assertEqual(read_secrets(path)[-1], both[1])

    def test_two_at_once(self) -> None:
        """If this failed, two administrators who type the command at the same time would tear the cluster apart."""
        for seed in range(40):
            nodes = self.nodes("abcd", seed)
            nodes.nodes["a"].begin(nodes.new())
            for _ in range(nodes.rng.randrange(12)):
                nodes.random_step()
            nodes.nodes["b"].begin(nodes.new())
            nodes.settle()
            (secrets,) = set(nodes.secrets.values())
            self.assertEqual(len(secrets), 1)

    def test_an_expelled_node(self) -> None:
        """If this failed, an expelled node would receive the new secret, also from a concurrent rotation."""
        for seed in range(40):
            nodes = self.nodes("abcd", seed)
            nodes.nodes["a"].begin(nodes.new())
            for _ in range(nodes.rng.randrange(12)):
                nodes.random_step()
            nodes.nodes["b"].begin(nodes.new(), ["d"])
            nodes.settle("d")
            (secrets,) = {nodes.secrets[name] for name in "abc"}
            self.assertEqual(len(secrets), 1)
            self.assertNotIn(secrets[0].reveal(), [message[1] for to, message in nodes.sent if to == "d"], seed)
            self.assertNotIn(secrets[0], nodes.secrets["d"])

    def test_a_node_that_is_down(self) -> None:
        """If this failed, a node that was down for an hour would come back locked out of its cluster."""
        nodes = self.nodes("abc")
        nodes.down.add("c")
        nodes.nodes["a"].begin(nodes.new())
        for _ in range(200):
            nodes.random_step()
        self.assertEqual([len(nodes.secrets[name]) for name in "abc"], [2, 2, 1])
        self.assertEqual(nodes.nodes["b"].waits()["c"], "c is not known")
        nodes.down.clear()
        nodes.settle()
        self.assertEqual({len(secrets) for secrets in nodes.secrets.values()}, {1})
        self.assertNotIn(OLD, nodes.secrets["c"])

    def test_by_hand(self) -> None:
        """If this failed, nodes would undo what a person does with the files."""
        nodes = self.nodes("ab")
        nodes.nodes["a"].begin(nodes.new())
        write_secrets(nodes.path("a"), [OLD, Secret(b"fedcba9876543210" * 4)])
        nodes.secrets["a"] = read_secrets(nodes.path("a"))
        nodes.nodes["a"].tick()
        self.assertIsNone(nodes.nodes["a"].new)
        self.assertIn(OLD, nodes.secrets["a"])

    def test_old_news(self) -> None:
        """If this failed, a message that comes late would bring an old secret back."""
        nodes = self.nodes("a")
        first, second = generate_next_secret([0]), generate_next_secret([1])
        for new in (first, second, first):
            nodes.nodes["a"].begin(new)
            nodes.nodes["a"].tick()
        self.assertEqual(nodes.secrets["a"], (second,))
        self.assertIs(step_of([OLD], first), RotationStep.NONE)
