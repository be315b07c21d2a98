"""CPU time of one small publish inside a node, without sockets and disks' waits:
what it costs in Python, without lanes.

    python benchmarks/hotpath.py [--connections 50] [--depth 5] [--turns 400] [--guarded]

A leader and a follower run in this process over files in a temporary directory; the follower is fed the very bytes that
would go over the link. Sync rounds end at once. One turn is what a loaded reactor sees: every connection's requests,
one drain, the follower's answer, one burst of answers. Printed is the best of five runs, in microseconds a publish.
"""

import argparse
import os
import tempfile
import time
from collections.abc import Callable
from typing import Any

from nebula import wire
from nebula.broker.disk.files import RealDisk
from nebula.broker.kafka.server import ClientProtocol
from nebula.broker.network.peer_frames import LENGTH
from nebula.broker.replicas.replica_manager import Replicas
from nebula.model import TopicPartition, Voter
from nebula.raft import codec
from nebula.records.record import build_batch
from tests.support.simulator.broker import ManualBroker
from tests.support.simulator.host import ManualHost

TOPIC = "bench"
TP = TopicPartition(TOPIC, 0)
VOTERS = (Voter("n1", "1"), Voter("n2", "2"), Voter("n3", "3"))


class Instant:
    """Sync rounds that are over at once."""

    def request(self, files: Any, nbytes: int, done: Callable[[Any], None]) -> None:
        done(None)


class Wire:
    """Messages between two members, as the bytes that a peer gets."""

    me: Voter
    replicas: Replicas

    def __init__(self, *args: Any, **more: Any) -> None:
        self.out: list[tuple[Voter, bytes]] = []
        super().__init__(*args, **more)

    def send(self, to: Voter, group: int, message: Any) -> None:
        self.out.append((to, b"".join(map(bytes, codec.encode(group, message)))))

    def take(self, sender: Voter, data: bytes) -> None:
        group, message = codec.decode(memoryview(bytearray(data)))
        self.replicas.step(sender, group, message)


class Leader(Wire, ManualBroker):
    """The node that clients publish to."""

    def __init__(self, folder: str, guarded: bool) -> None:
        self.me = VOTERS[0]
        auth = "on" if guarded else "off"
        super().__init__(RealDisk(), self.me, directory=folder, syncs=Instant(), auth=auth)
        for voter in VOTERS[1:]:
            self.meet(*voter)
        self.create(TOPIC, replicas=tuple(voter.node for voter in VOTERS), segment_bytes=str(8 << 20))
        self.replica = self.replicas.by_name[TP]
        self.out.clear()

    def wall_ms(self) -> int:
        return int(time.time() * 1000)


class Follower(Wire, ManualHost):
    """The other member that runs: its replica, drain and links."""

    def __init__(self, folder: str) -> None:
        self.me = VOTERS[1]
        super().__init__(RealDisk(), self.me, directory=folder, syncs=Instant())
        self.replica = self.replicas.open(1, str(TP), VOTERS, TP, 8 << 20)


class Client(ClientProtocol):
    """A connection whose answers are counted."""

    answered = 0

    def send(self, chunks: Any) -> None:
        data = b"".join(map(bytes, chunks))
        at = 0
        while at < len(data):
            at += 4 + LENGTH.unpack_from(data, at)[0]
            self.answered += 1


class Bench:
    """Three members, of which two run; the third's answers are never needed."""

    def __init__(self, folder: str, connections: int, depth: int, guarded: bool = False) -> None:
        for member in ("n1", "n2"):
            os.mkdir(os.path.join(folder, member))
        self.leader, self.follower = Leader(os.path.join(folder, "n1"), guarded), Follower(os.path.join(folder, "n2"))
        self.seconds = {"leader": 0.0, "follower": 0.0}
        self.clients = [Client(self.leader.server) for _ in range(connections)]
        for client in self.clients:
            client.open = True
            client.principal = "User:admin"
        self.depth = depth
        data = [{"name": TOPIC, "partition_data": [{"index": 0, "records": build_batch([(None, bytes(30), (), 0)])}]}]
        body = {"transactional_id": None, "acks": -1, "timeout_ms": 30000, "topic_data": data}
        self.frame = b"".join(map(bytes, wire.encode_request(0, 7, 1, "bench", body)))[4:]
        self.elect()

    def elect(self) -> None:
        self.leader.replica.raft.campaign()
        for _step in range(100):
            for member in (self.leader, self.follower):
                member.now += 0.02
                member.replicas.tick()
            self.exchange()
            if self.leader.replica.serving:
                return
        raise SystemExit("no leader")

    def clock(self, who: str, call: Callable[..., Any], *args: Any) -> None:
        began = time.process_time()
        call(*args)
        self.seconds[who] += time.process_time() - began

    def exchange(self) -> None:
        """Ends of turns, and the messages between them, until all is quiet."""
        while True:
            self.clock("leader", self.leader.run)
            there, self.leader.out = self.leader.out, []
            for to, data in there:
                if to == self.follower.me:
                    self.clock("follower", self.follower.take, self.leader.me, data)
            self.clock("follower", self.follower.run)
            back, self.follower.out = self.follower.out, []
            for to, data in back:
                if to == self.leader.me:
                    self.clock("leader", self.leader.take, self.follower.me, data)
            if not back:
                return

    def one_turn(self) -> None:
        frames = [[memoryview(bytearray(self.frame)) for _ in range(self.depth)] for _ in self.clients]
        began = time.process_time()
        for client, requests in zip(self.clients, frames, strict=True):
            for frame in requests:
                client.frame_received(frame)
        self.seconds["leader"] += time.process_time() - began
        self.exchange()

    def run(self, turns: int) -> dict[str, float]:
        self.seconds = {"leader": 0.0, "follower": 0.0}
        before = sum(client.answered for client in self.clients)
        for _ in range(turns):
            self.one_turn()
        count = sum(client.answered for client in self.clients) - before
        if count != turns * self.depth * len(self.clients):
            raise SystemExit(f"{count} answers to {turns * self.depth * len(self.clients)} publishes")
        return {who: seconds / count * 1e6 for who, seconds in self.seconds.items()}


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--connections", type=int, default=50)
    options.add_argument("--depth", type=int, default=5)
    options.add_argument("--turns", type=int, default=100)
    options.add_argument(
        "--guarded", action="store_true", help="clients have logged in, and are asked for their rights"
    )
    options.add_argument("--profile", action="store_true", help="print where the time of one run goes")
    chosen = options.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(folder, chosen.connections, chosen.depth, chosen.guarded)
        if chosen.profile:
            import cProfile

            cProfile.runctx("bench.run(chosen.turns)", globals(), locals(), sort="tottime")
            return
        runs = [bench.run(chosen.turns) for _ in range(5)]
    for who in ("leader", "follower"):
        print(f"{who:8s} {min(run[who] for run in runs):6.1f} us a publish")


if __name__ == "__main__":
    main()
