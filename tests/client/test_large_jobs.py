"""Jobs that are large, or fit their topic only when compressed: their retries, dead letters and resends."""

from random import Random

from nebula.client import GiveUp
from nebula.records.schedules import schedule_topic
from tests.support.simulator.cluster.users import User
from tests.system.simulation.test_job_retries import MAILS, RETRIES, Program, SceneCase

TIER = "quick"
ALSO_TESTS = ("broker/queues", "broker/schedules")

LETTERS = f"{MAILS}-dead"
TEXT, NOISE = b"one chair, delivered and paid\n" * 40_000, Random(1).randbytes(30_000)


class LargeJobTests(SceneCase):
    def give_up(self, job):
        self.note(job)
        raise GiveUp("encrypted")

    def set_limit(self, topic, nbytes):
        self.do(self.admin.alter_topic_configs(topic, {"max.message.bytes": nbytes}))

    def make_letter(self, handler, attempts=1, **options):
        """Let a worker fail with the queue's job until that is a dead letter, and return the letter."""
        worker = Program(self.cluster, handler, **options)
        self.wait_for(attempts)
        self.cluster.drain((MAILS,))
        worker.deploy()
        self.cluster.run_for(0.5)
        (letter,) = self.do(self.read(LETTERS))
        return letter

    def resend(self, **options):
        """Return the topic through which the letter returns, and the job that a worker then gets."""
        (topic,) = self.do(self.admin.resend_dead_letters(LETTERS, **options)).topics
        self.seen.clear()
        Program(self.cluster, self.note)
        self.wait_for(1)
        return topic, self.seen[0].key, self.seen[0].value

    def test_compressed_job(self):
        """If this failed, a job that fits only when compressed could not be retried, given up or resent."""
        self.do(User(self.cluster, "producer", compression="gzip").client.publish(MAILS, "k", TEXT))
        self.assertTrue(self.make_letter(self.fail_always, 2, tries=2).value == TEXT)
        self.assertTrue(self.resend() == (MAILS, b"k", TEXT))

    def test_letter_is_compressed_to_fit(self):
        """If this failed, a dead letter topic with the limit of the job's topic would get no copy of the job."""
        self.do(self.admin.create_topic(LETTERS, 1))
        self.do(User(self.cluster, "producer", compression="zstd").client.publish(MAILS, "k", TEXT))
        self.assertTrue(self.make_letter(self.give_up).value == TEXT)

    def test_letter_without_a_copy(self):
        """If this failed, a job that its dead letter topic refuses would stop every worker, or be resent empty."""
        for configs, key in (({"max.message.bytes": 5000}, b"k"), ({"cleanup.policy": "compact"}, None)):
            self.setUp()
            self.do(self.admin.create_topic(LETTERS, 1, configs=configs))
            self.do(self.admin.publish(MAILS, key, NOISE))
            letter = self.make_letter(self.give_up)
            self.assertEqual((letter.value, letter.headers[-1][0]), (b"", "dead.copy.error"))
            self.assertEqual(self.resend(), (MAILS, key, NOISE))

    def test_resend_after_a_lower_limit(self):
        """If this failed, a queue could not get a job back that its topic no longer accepts."""
        self.do(self.admin.publish(MAILS, "k", NOISE))
        self.set_limit(MAILS, 5000)
        self.make_letter(self.fail_always, 2, tries=2)
        self.assertEqual(self.resend(), (RETRIES, b"k", NOISE))

    def test_older_retry_topic_follows_a_higher_limit(self):
        """If this failed, a retry topic of 0.7.0 would refuse the retries and resends of larger jobs."""
        self.cluster.send(MAILS, ["small"])
        Program(self.cluster, self.note)
        self.wait_for(1)
        self.cluster.run_for(2.0)
        self.set_limit(RETRIES, 2 << 20)
        self.set_limit(MAILS, 8 << 20)
        self.cluster.run_for(3.0)
        for topic in (RETRIES, schedule_topic(RETRIES)):
            self.assertEqual(self.do(self.admin.topic_configs(topic))["max.message.bytes"].value, str(64 << 20))
