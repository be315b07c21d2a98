"""Start three real nodes, kill -9 the leader several times while publishing,
and check that nothing was lost or stored twice.

    python examples/failover_test.py --kills 3

It starts a cluster of its own and ignores --brokers. The exit code is 0 only if every acknowledged record is there
exactly once, in order, at the offset that was acknowledged.
"""

import sys
import threading
import time
from itertools import pairwise

from flags import flags

from nebula.client import NebulaClient
from nebula.errors import ClientError
from nebula.testing.processes import ProcessCluster

PERIOD_S = 0.005
"""Seconds between two publishes."""


class Publisher(threading.Thread):
    """Publishes numbered records to one partition until `stopping` is set."""

    def __init__(self, client: NebulaClient, topic: str) -> None:
        super().__init__(name="publisher")
        self.client, self.topic = client, topic
        self.acknowledged: list[tuple[int, int, float]] = []
        """(offset, number, time) of each acknowledged record, in order."""
        self.error: ClientError | None = None
        self.stopping = threading.Event()

    def run(self) -> None:
        number = 0
        while not self.stopping.wait(PERIOD_S):
            try:
                offset = self.client.publish(self.topic, None, str(number), partition=0)["offset"]
            except ClientError as error:
                self.error = error
                return
            self.acknowledged.append((offset, number, time.monotonic()))
            number += 1

    def silence(self, since: float) -> float:
        """The longest time without an acknowledgement after `since`, in seconds."""
        times = [since, *(when for _offset, _number, when in self.acknowledged if when >= since)]
        return max((after - before for before, after in pairwise(times)), default=0.0)

    def wait_for(self, more: int, seconds: float = 60.0) -> None:
        """Wait until `more` records are acknowledged, but not longer than `seconds`."""
        goal, deadline = len(self.acknowledged) + more, time.monotonic() + seconds
        while len(self.acknowledged) < goal and self.is_alive() and time.monotonic() < deadline:
            time.sleep(0.01)


def verify(client: NebulaClient, publisher: Publisher) -> list[str]:
    """Read everything back. Returns what is wrong; an empty list if all is well."""
    stored = {record.offset: record.value for record in client.consume(publisher.topic, 0, until_end=True)}
    wrong = [
        f"record {number} was acknowledged at offset {offset}, where {stored.get(offset)!r} is"
        for offset, number, _when in publisher.acknowledged
        if stored.get(offset) != str(number).encode()
    ]
    numbers = [int(value) for _offset, value in sorted(stored.items()) if value is not None]
    if len(set(numbers)) != len(numbers):
        wrong.append("records are stored twice")
    if numbers != sorted(numbers):
        wrong.append("records are out of order")
    return wrong + ([f"publishing failed: {publisher.error}"] if publisher.error is not None else [])


def main() -> int:
    parser = flags(__doc__, topic="stars")
    parser.add_argument("--kills", type=int, default=3, help="how many leaders to kill (%(default)s)")
    ask = parser.parse_args()
    print("starting three nodes …", flush=True)
    with ProcessCluster(3) as cluster:
        seeds = [cluster.client_address(name) for name in cluster.names]
        with NebulaClient(*seeds[0], seeds=seeds, timeout=ask.timeout) as client:
            publisher = Publisher(client, ask.topic)
            publisher.start()
            publisher.wait_for(200)
            for number in range(1, ask.kills + 1):
                leader = cluster.leader_of(ask.topic, 0)
                killed = time.monotonic()
                cluster.kill(leader)
                publisher.wait_for(200)
                print(f"kill {number}: {leader}, silence {publisher.silence(killed) * 1000:.0f} ms", flush=True)
                cluster.restart(leader)
                publisher.wait_for(200)
            publisher.stopping.set()
            publisher.join()
            wrong = verify(client, publisher)
    print(f"{len(publisher.acknowledged)} records acknowledged, {len(wrong)} violations")
    for line in wrong[:20]:
        print(line, file=sys.stderr)
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
