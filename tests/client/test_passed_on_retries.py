"""Retries that reach a worker which does not read their job's topic."""

from nebula.client.core.administration.groups import GroupCalls, MemberInfo
from nebula.client.core.jobs.queue import retry_topic
from nebula.client.core.jobs.queue.retry_topic import RetryTopic
from nebula.client.core.jobs.queue.session import ACCEPT
from nebula.errors import TimedOut
from nebula.model import TopicPartition
from nebula.records.retries import RetryState
from nebula.wire import errors
from tests.client.scripted_queue import QueueCase

TIER = "quick"

WARNING = "reads the topic 'moons'. Start one, or discard them; `nebula job list g`"
FIRST_RETRY = 5


class PassingOnTests(QueueCase):
    """The topic "stars" also serves as the retry topic, and has retries of the topic "moons"."""

    def work(self, read_topics, **options):
        """Start a worker. Its group's members read these topics; with None, the group cannot be described."""

        async def schedule(_topic, _job, _state, due_ms):
            self.due_times.append(due_ms)
            await self.world.loop.sleep(0.2)

        async def share_members(_calls, _name, _deadline):
            if read_topics is None:
                raise TimedOut
            assignment = [TopicPartition(topic, 0) for topic in read_topics]
            return [MemberInfo("m", "c", "h", None, assignment)]

        self.begin()
        self.due_times = []
        self.world.topic("moons")
        state = RetryState("moons", 0, 0, 0, 1, 1, 0, self.world.wall_ms(), "down")
        self.append(*[b"job"] * 20, headers=state.headers(()))
        self.patch(RetryTopic, "schedule", schedule)
        self.patch(GroupCalls, "share_members", share_members)
        self.patch(retry_topic, "retry_topic", lambda _group: "stars")
        return self.client.run_jobs(self.fail, "stars", group="g", **options)

    def pause_of(self, offset):
        """Deliver a retry, and return the seconds by which it is postponed."""
        now_ms = self.world.wall_ms()
        self.offer(offset)
        self.assertEqual(self.acknowledged(), [(offset, ACCEPT, {})])
        return (self.due_times[-1] - now_ms) / 1000

    def test_the_timeout_expires(self):
        """If this failed, a worker with a timeout would run for as long as nobody takes the retries."""
        running = self.work(["stars", "moons"], timeout=4)
        for offset in range(FIRST_RETRY, FIRST_RETRY + 14):
            self.offer(offset)
        self.assertGreater(len(self.due_times), 5)
        self.successResultOf(running)

    def test_no_member_reads_the_topic(self):
        """If this failed, retries would circulate unnoticed, each with a transaction of its own."""
        self.work(["stars"])
        self.assertApproximates(self.pause_of(FIRST_RETRY), 10.8, 0.8)
        self.world.run(29)
        self.assertApproximates(self.pause_of(FIRST_RETRY + 1), 31, 1)
        self.world.run(40)
        self.assertApproximates(self.pause_of(FIRST_RETRY + 2), 61, 1)
        self.assertEqual(({due_ms % 1000 for due_ms in self.due_times}, self.warnings(WARNING)), ({0}, 1))

    def test_another_member_may_read_the_topic(self):
        """If this failed, a retry would wait needlessly, and its worker would be reported as missing."""
        denied = {"name": "moons", "error_code": errors.TOPIC_AUTHORIZATION_FAILED, "partitions": []}
        for read_topics in (["stars", "moons"], None, ["stars"]):
            self.work(read_topics)
            if read_topics == ["stars"]:
                usual = self.world._topic_row
                self.world._topic_row = lambda name, usual=usual: denied if name == "moons" else usual(name)
            self.assertLess(self.pause_of(FIRST_RETRY), 1)
            self.assertEqual(self.warnings(WARNING), 0)
