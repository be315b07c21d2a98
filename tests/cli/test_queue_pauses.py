"""Pauses of queues and lists of rules, through the CLI and the client, at a real broker."""

import json
from datetime import timedelta

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import PauseQueue
from nebula.errors import InvalidArgument, InvalidGroup
from nebula.testing import Broker
from tests.cli.running import nebula

TIER = "full"
ALSO_TESTS = ("client", "testing")


class PauseTests(SynchronousTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())
        self.client = self.broker.client()
        self.client.publish_many("mails", [("k", "a"), ("k", "b")])
        self.command("group reset mailers -t mails --to earliest --queue --yes")

    def command(self, line, code=0):
        ran = nebula(*line.split(), "-b", self.broker.bootstrap)
        self.assertEqual(ran.code, code, ran)
        return ran.out + ran.err

    def due(self, handler=len, **options):
        jobs = self.broker.run_due_jobs(handler, "mails", group="mailers", **options)
        return sorted((job.text(), job.attempt) for job in jobs)

    def test_a_pause_is_shown_until_it_ends(self):
        """If this failed, an operator would not learn why a queue stands still."""
        self.command("group pause mailers")
        self.command("group alter mailers -c nebula.max.jobs.per.second=50")
        for line in ("doctor", "explain mailers", "group describe mailers", "job list mailers"):
            self.assertRegex(self.command(line), r"(?s)paused until it is resumed.*group resume mailers")
        self.assertIn(f"resume mailers -b {self.broker.bootstrap}", self.command("job list mailers"))
        self.assertIn("limited to 50 jobs/s", self.command("explain mailers"))
        self.assertNotIn("paused", self.command("apply --export"))
        self.command("group pause mailers --for 1h")
        self.assertEqual(self.due(), [])
        self.command("group resume mailers")
        self.assertNotIn("paused", self.command("doctor"))
        self.assertEqual(self.due(), [("a", 1), ("b", 1)])

    def test_a_limit_for_a_missing_group_gets_a_note(self):
        """If this failed, an operator who mistypes a queue's name would believe that the queue is limited."""
        self.assertIn("no group mailer was found", self.command("group alter mailer -c nebula.max.running.jobs=2"))
        self.assertNotIn("no group", self.command("group alter mailers -c nebula.max.running.jobs=2"))

    def test_refusals(self):
        """If this failed, a mistyped name or a consumer group would be reported as paused."""
        self.command("group reset readers -t mails --to earliest --yes")
        for method in (self.client.pause_group, self.client.resume_group):
            self.assertIn("no group", str(self.assertRaises(InvalidGroup, method, "mailer")))
            self.assertIn("not a queue", str(self.assertRaises(InvalidGroup, method, "readers")))
        for duration in (0, -1, "1m", float("nan")):
            self.assertRaises(InvalidArgument, self.client.pause_group, "mailers", duration)
        for duration in ("10", "0s", "-1m", "soon"):
            self.command(f"group pause mailers --for={duration}", 2)

    def test_a_handler_pauses_the_queue(self):
        """If this failed, the next job would start in a handler's pause, or the pause would use an attempt."""

        def refuse(_job):
            raise PauseQueue(timedelta(hours=1))

        self.assertEqual((self.due(refuse), self.due()), ([("a", 1)], []))
        self.broker.advance(minutes=61)
        self.assertEqual(self.due(), [("a", 1), ("b", 1)])

    def test_recurring_jobs(self):
        """If this failed, earlier schedules would hide a rule, or its occurrences would pile up."""
        self.client.publish("mails", None, "digest", every=600, schedule_id="digest")
        self.client.publish("mails", None, "once", at=timedelta(seconds=60))
        ran = nebula("schedule", "list", "mails", "--recurring", "--limit=1", "-ojson", "-b", self.broker.bootstrap)
        self.assertEqual([row["id"] for row in json.loads(ran.out)], ["digest"])
        self.assertRaises(InvalidArgument, self.client.schedules, recurring=True)
        for _ in range(3):
            self.broker.advance(minutes=10)
        self.assertEqual([text for text, _attempt in self.due(skip_superseded=True)], ["a", "b", "digest", "once"])
