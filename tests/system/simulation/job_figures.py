"""Measures a queue on a bad day, in a simulated cluster and in simulated time.

    python -m tests.system.simulation.job_figures failing|outage|crashes [--jobs 100000] [--nodes 3]

failing   A tenth of the jobs always fail. No healthy job may wait for more than half a second.
outage    A dependency is down for ten minutes. All jobs must run afterwards, and another queue must not be delayed.
crashes   Twenty jobs kill their workers. Exactly those must become dead letters.

The exit status is 1 if a goal is missed. `tests.client.long_outage` has the outage with 100,000 jobs.
"""

import argparse
import sys
from collections import Counter

from tests.support.simulator.cluster.jobs import QUEUES, JobCluster, JobFailed, JobWorker

MAILS, REPORTS = QUEUES
MAX_WAIT_S = 0.5
OUTAGE_S = 600.0
POISON_JOBS = 20
BATCH = 100
JOBS = {"failing": 800, "outage": 7000, "crashes": 100_000}


class CountingWorker(JobWorker):
    """Calls `run` for each queue, and only counts its jobs. A job's value is the time of its publishing."""

    async def work(self):
        options = {"protocol": "share", "concurrency": self.concurrency, **self.cluster.options}
        for running in [self.client.run(self.handle, queue, group=queue, **options) for queue in self.queues]:
            await running

    async def handle(self, record):
        cluster, job = self.cluster, record.key.decode()
        cluster.attempts += 1
        if job.startswith("healthy"):
            cluster.waits.setdefault(job, cluster.clock.now - float(record.value))
        if cluster.job_s:
            await self.pause(cluster.job_s)
        if job.startswith("poison"):
            cluster.clock.later(0.0, lambda: self.kill("crashed"))
            await self.pause(1e6)
        if job.startswith("failing") or (cluster.clock.now < cluster.dependency_down_until and "dependent" in job):
            raise JobFailed(job)
        cluster.done[job] += 1


class MeasuredCluster(JobCluster):
    """A cluster whose workers call `run` with `options`, and whose jobs take `job_s` seconds."""

    partitions = (3,)
    retention_check_s = 300.0

    def __init__(self, nodes, job_s, **options):
        super().__init__(size=nodes)
        self.job_s, self.options = job_s, options
        self.attempts, self.waits, self.done = 0, {}, Counter()

    def offer(self, queue, kinds):
        for start in range(0, len(kinds), BATCH):
            names = [f"{kind}-{len(self.jobs) + number}" for number, kind in enumerate(kinds[start : start + BATCH])]
            self.jobs |= dict.fromkeys(names, str(self.clock.now))
            self.do(self.admin.publish_many(queue, [(name, self.jobs[name]) for name in names]))

    def figures(self):
        healthy = (job for job in self.jobs if job.startswith("healthy"))
        waits = (self.waits.get(job, self.clock.now - float(self.jobs[job])) for job in healthy)
        longest_wait, letters = max(waits, default=0.0), self.do(self.dead_letters())
        return {
            "attempts": self.attempts,
            "longest wait": round(longest_wait, 3),
            "dead letters": dict(Counter(job.partition("-")[0] for job in letters)),
            "unfinished": len(self.jobs.keys() - self.done.keys() - letters.keys()),
        }


def failing(jobs, nodes, **options):
    """Twenty jobs of half a second arrive each second, at a worker with 32 handlers."""
    with (cluster := MeasuredCluster(nodes, 0.5, **options or {"tries": 6})).running():
        CountingWorker(cluster, 32, (MAILS,))
        cluster.run_for(3.0)
        for number in range(0, jobs, 2):
            cluster.offer(MAILS, ["healthy", "healthy" if number % 10 else "failing"])
            cluster.run_for(0.1)
        cluster.drain((MAILS,))
        figures = cluster.figures()
    is_right = figures["dead letters"] == {"failing": -(-jobs // 10)} and not figures["unfinished"]
    return is_right and figures["longest wait"] <= MAX_WAIT_S, figures


def outage(jobs, nodes, pause=60.0):
    """Two workers serve both queues. One job for the other queue arrives every two seconds.
    The windows are small, so that a few thousand waiting jobs would fill them."""
    with (cluster := MeasuredCluster(nodes, 0.0, retry_for=6 * 3600, pause=pause)).running():
        cluster.do(cluster.admin.alter_group_configs(MAILS, {"share.partition.max.record.locks": 500}))
        for _ in range(2):
            CountingWorker(cluster, 100)
        cluster.run_for(3.0)
        cluster.dependency_down_until = cluster.clock.now + OUTAGE_S
        cluster.offer(MAILS, ["dependent"] * jobs)
        while len(cluster.done) - len(cluster.waits) < jobs and cluster.clock.now < 2 * OUTAGE_S:
            cluster.offer(REPORTS, ["healthy"])
            cluster.run_for(2.0)
        cluster.drain()
        figures = cluster.figures() | {"repeated": sum(cluster.done.values()) - len(cluster.done)}
    is_right = not (figures["dead letters"] or figures["unfinished"] or figures["repeated"])
    return is_right and figures["longest wait"] <= MAX_WAIT_S, figures


def crashes(jobs, nodes):
    """Three workers, each of which is started again when it has crashed."""
    with (cluster := MeasuredCluster(nodes, 0.01, retry_for=6 * 3600)).running():
        poisoned = set(cluster.rng.sample(range(jobs), POISON_JOBS))
        cluster.offer(MAILS, ["poison" if number in poisoned else "bulk" for number in range(jobs)])
        for _ in range(3):
            CountingWorker(cluster, 100, (MAILS,))
        cluster.wait("the other jobs have run", lambda: len(cluster.done) == jobs - POISON_JOBS, OUTAGE_S)
        cluster.drain((MAILS,))
        figures = cluster.figures()
    del figures["longest wait"]
    return figures["dead letters"] == {"poison": POISON_JOBS} and not figures["unfinished"], figures


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("check", choices=("failing", "outage", "crashes"))
    parser.add_argument("--jobs", type=int, help=f"by default {JOBS}")
    parser.add_argument("--nodes", type=int, default=3)
    given = parser.parse_args()
    is_met, found = globals()[given.check](given.jobs or JOBS[given.check], given.nodes)
    print("the goal is met:" if is_met else "THE GOAL IS MISSED:", found)
    sys.exit(not is_met)
