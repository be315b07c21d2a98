"""The state machine of a queue with waiting retries, which moves from cluster to cluster."""

import threading
from contextlib import nullcontext

from hypothesis import strategies as st
from hypothesis.stateful import initialize, rule

from nebula.client import Retry
from nebula.records.retries import retry_topic
from nebula.records.schedules import schedule_topic
from tests.system.copies.contents import QUEUE
from tests.system.copies.machines import CopyMachine
from tests.system.copies.world import CONFIGS, LOG, Site

RETRIES = retry_topic(QUEUE)
WAYS = ["backup", "backup -t", "planned", "fenced", "now", "now with a lag"]


class QueueCopies(CopyMachine):
    """No command names the retry topic. A worker of the copy must get exactly the unfinished jobs."""

    @initialize()
    def begin(self) -> None:
        self.world.live = self.world.start(self.world.new_site())
        self.world.live.client.create_topic(LOG, 1, 1, CONFIGS[LOG])
        self.count = self.hours = 0

    def advance(self, site: Site) -> None:
        """Make all retries due."""
        self.hours += 2
        site.broker.advance(hours=2)

    def postpone(self) -> set[str]:
        """Publish three jobs, of which a worker finishes one. Return the others, which wait for an hour."""
        jobs, seen, stop = [str(self.count + index) for index in range(3)], set(), threading.Event()
        self.count += len(jobs)

        def handle(job) -> None:
            seen.add(job.text())
            if seen.issuperset(jobs):
                stop.set()
            if job.text() != jobs[0]:
                raise Retry(3600, count=False)

        self.world.live.client.publish_many(LOG, [(None, job) for job in jobs])
        self.world.live.client.run_jobs(handle, LOG, group=QUEUE, stop=stop, timeout=30)
        return set(jobs[1:])

    @rule(way=st.sampled_from(WAYS), before=st.sampled_from(["nothing", "reset", "due"]))
    def move(self, way, before) -> None:
        world, live, waiting = self.world, self.world.live, self.postpone()
        if before == "reset":
            result = live.run("group", "reset", QUEUE, "--to", "latest", "--yes")
            self.require("gives up 2 jobs" in result.err, "a reset does not name the retries", result)
            waiting = self.postpone()
        elif before == "due":
            self.advance(live)
        sources = world.folder / f"{live.folder.name}.toml"
        sources.touch(0o600)
        sources.write_text(f'[old]\nbrokers = "{live.bootstrap}"\n')
        site, may_repeat = world.start(world.new_site(sources_file=str(sources))), set()
        if self.hours:
            site.broker.advance(hours=self.hours)
        if "backup" in way:
            location = f"{site.folder}-backup"
            created = live.run("backup", "create", location, "--strict", *["-t", LOG] * ("-t" in way))
            result = site.run("backup", "restore", location)
            self.require(not (created.code or result.code), f"{way} failed", (created, result))
        else:
            may_repeat = {str(self.count)}
            waiting |= self.promote(site, way)
        world.stop(live)
        world.live = site
        lag = sum(row.lag for row in site.client.group_lag(QUEUE))
        self.require(lag >= len(waiting), f"{way}: the lag omits retries", (lag, waiting))
        self.advance(site)
        done = {job.text() for job in site.broker.run_due_jobs(len, LOG, group=QUEUE)}
        self.require(done - may_repeat == waiting, f"{way}: other jobs run", (done, waiting))

    def promote(self, site: Site, way: str) -> set[str]:
        """Mirror only the jobs' topic. Return the jobs that have begun to wait while the mirror could not get that."""
        live, more = self.world.live, set()
        site.mirror("create", "old", "--topics", LOG)
        if "now" not in way:
            site.mirror("promote", "old", "--wait", "30", *["--no-fence"] * (way != "fenced"))
            return more
        site.wait("the mirror", lambda: not site.run("mirror", "verify", "old").code)
        with (
            live.broker.client(transactional_id="open") as writer,
            writer.transaction() if "lag" in way else nullcontext(),
        ):
            if "lag" in way:  # a mirror stops at an open transaction
                writer.publish(schedule_topic(RETRIES), "no schedule", None)
                more = self.postpone()
                site.wait("the jobs", lambda: site.client.offsets(LOG)[0][1] == live.client.offsets(LOG)[0][1])
                site.run("mirror", "verify", "old", "--running")  # it waits for a round
            site.mirror("promote", "old", "--now", "--no-fence")
        return more
