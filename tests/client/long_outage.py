"""A queue's dependency is down for ten minutes, on a real broker whose clock is advanced.

    python -m tests.client.long_outage --jobs 100000

All jobs must run afterwards, and none may become a dead letter. The exit status is 1 otherwise.
`tests.system.simulation.job_figures` measures the delay of another queue, with fewer jobs.
"""

import argparse
import asyncio
import logging
import sys
import time
from collections import Counter

from nebula.client.aio import Client
from nebula.testing import Broker

OUTAGE_S, PAUSE_S, STEP_S = 600, 300, 30
STALLED_S = 120


class Outage:
    """The jobs' attempts, and the seconds by which the broker's clock was advanced."""

    def __init__(self):
        self.advanced_s, self.failures, self.done = 0, 0, Counter()

    async def handle(self, job):
        if self.advanced_s < OUTAGE_S:
            self.failures += 1
            raise ConnectionRefusedError("the database is down")
        self.done[job.key] += 1

    async def wait_until(self, reached):
        """Wait for as long as jobs are being attempted."""
        attempts, deadline = -1, 0.0
        while not await reached():
            if (now := self.failures + len(self.done)) != attempts:
                attempts, deadline = now, time.monotonic() + STALLED_S
            if time.monotonic() > deadline:
                raise TimeoutError(f"no progress after {self.failures} failures and {len(self.done)} finished jobs")
            await asyncio.sleep(0.5)


async def play(broker, jobs):
    outage = Outage()
    async with Client(broker.bootstrap) as client:

        async def is_settled():
            """Whether each job has finished, or waits for its retry."""
            return sum(each.pending or 0 for each in await client.schedules()) + len(outage.done) >= jobs

        await client.publish_many("jobs", [(str(number), "save") for number in range(jobs)])
        options = {"protocol": "share", "concurrency": 500, "retry_for": 6 * 3600, "pause": PAUSE_S}
        worker = asyncio.create_task(client.run(outage.handle, "jobs", group="savers", **options))
        await outage.wait_until(is_settled)
        while len(outage.done) < jobs and outage.advanced_s <= OUTAGE_S + PAUSE_S:
            outage.advanced_s += STEP_S
            client._clock_ahead_ms += STEP_S * 1000
            await asyncio.to_thread(broker.advance, seconds=STEP_S)
            await outage.wait_until(is_settled)
            print(f"after {outage.advanced_s} s: {outage.failures} failures, {len(outage.done)} finished", flush=True)
    await worker
    return outage


def measure(jobs):
    with Broker() as broker:
        outage, client = asyncio.run(play(broker, jobs)), broker.client()
        topics = [name for name in client.topics() if name.endswith("-dead") or name.startswith("dlq.")]
        letters = sum(1 for name in topics for _ in client.consume(name, until_end=True))
    return {"finished": len(outage.done), "repeated": outage.done.total() - len(outage.done), "dead letters": letters}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=100_000)
    count = parser.parse_args().jobs
    logging.getLogger("nebula.client").setLevel(logging.ERROR)
    print(found := measure(count))
    sys.exit(found != {"finished": count, "repeated": 0, "dead letters": 0})
