"""A queue's dependency is down for ten minutes, on a real broker whose clock is advanced while it is idle.

    python -m tests.client.long_outage --jobs 100000

All jobs must run afterwards, and none may become a dead letter. The exit status is 1 otherwise.
The waits of another queue's jobs are printed too; broker and workers share one interpreter.
`tests.system.simulation.job_figures` checks them in simulated time, with fewer jobs.
"""

import argparse
import asyncio
import logging
import statistics
import sys
import time
from collections import Counter

from nebula.client.aio import Client
from nebula.testing import Broker

OUTAGE_S, PAUSE_S, STEP_S = 600, 300, 30
STALLED_S = 120


class Outage:
    """The jobs' attempts, and the waits of another queue's jobs."""

    def __init__(self):
        self.started_at, self.failures, self.done, self.waits = time.monotonic(), 0, Counter(), []
        self.attempted_at = self.started_at

    @property
    def elapsed_s(self):
        """The time since the outage began, on the broker's clock."""
        return time.monotonic() - self.started_at

    async def handle(self, job):
        self.attempted_at = time.monotonic()
        if self.elapsed_s < OUTAGE_S:
            self.failures += 1
            raise ConnectionRefusedError("the database is down")
        self.done[job.key] += 1

    async def handle_other(self, job):
        self.waits.append(time.monotonic() - float(job.value))


async def play(broker, jobs):
    async with Client(broker.bootstrap) as client:
        await client.publish_many("jobs", [(str(number), "save") for number in range(jobs)])
        await client.publish("others", None, "0")
        outage = Outage()
        other = asyncio.create_task(client.run(outage.handle_other, "others", group="others", protocol="share"))
        await asyncio.to_thread(broker.wait_until_consumed, "others", "others")
        outage.waits.clear()
        options = {"protocol": "share", "concurrency": 500, "retry_for": 6 * 3600, "pause": PAUSE_S}
        worker = asyncio.create_task(client.run(outage.handle, "jobs", group="savers", **options))
        while len(outage.done) < jobs and time.monotonic() < outage.attempted_at + STALLED_S:
            await client.publish("others", None, str(time.monotonic()))
            await asyncio.sleep(0.3)
            waiting = sum(schedule.pending - schedule.due for schedule in await client.schedules() if schedule.pending)
            if waiting + len(outage.done) >= jobs:
                print(f"at {outage.elapsed_s:.0f} s: {outage.failures} failures, {len(outage.done)} done", flush=True)
                outage.started_at -= STEP_S
                client._clock_ahead_ms += STEP_S * 1000
                await asyncio.to_thread(broker.advance, seconds=STEP_S)
    await asyncio.gather(worker, other)
    median, longest = statistics.median(outage.waits), max(outage.waits)
    print(f"{outage.failures} failures. The other queue's median wait: {median:.3f} s; longest: {longest:.3f} s")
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
