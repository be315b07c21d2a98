"""`nebula job` and the client's methods behind it, with a real broker and a real worker."""

import json
import re
import shlex
import threading
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.schedules import steering
from nebula.broker.security.clients.audit import Audit
from nebula.broker.security.trust.certificate_files import trusting_context
from nebula.broker.security.trust.client_trust import client_authorities
from nebula.broker.security.trust.secret import admin_password, read_secrets
from nebula.client import GiveUp
from nebula.client.core.administration import jobs as job_calls
from nebula.client.core.administration.acls import Acl
from nebula.errors import InvalidArgument, NotAuthorised
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.cli.running import nebula

TIER = "gate"
ALSO_TESTS = ("client", "broker/schedules", "broker/admin")

GROUP = "mail/ers?"


class StopAfter:
    """A worker's `stop` event, which is set when a list has some length."""

    def __init__(self, items, count):
        self.is_set = lambda: len(items) >= count


class JobCommandTests(SynchronousTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())
        self.client = self.broker.client()
        self.client.create_topic("mails", 1)
        self.client.publish_many("mails", [("k", b"\xff%d" % number, {"trace": "1"}) for number in range(6)])

    def job(self, verb, line="", status=0):
        ran = nebula("job", verb, GROUP, *shlex.split(line), "-b", self.broker.bootstrap)
        self.assertEqual(ran.code, status, ran)
        return ran.out + ran.err

    def work(self, count, errors=()):
        """Run some jobs, each of which raises the error at its offset. Return their offsets and attempts."""
        seen = []

        def handle(job):
            seen.append((job.offset, job.attempt))
            if errors:
                raise errors[job.offset]

        self.client.run_jobs(handle, "mails", group=GROUP, pause=300, stop=StopAfter(seen, count), timeout=30)
        return sorted(seen)

    def test_deleting_a_topic_names_its_retries(self):
        """If this failed, jobs of a deleted topic would run later, although the preview has said that all go."""
        self.work(6, [OSError("down")] * 4 + [GiveUp("a")] * 2)
        self.client.create_topic("other", 1)
        for line, is_named in ("mails", True), ("other", False), ("mails --yes", True):
            ran = nebula("topic", "delete", *line.split(), "-b", self.broker.bootstrap)
            self.assertEqual((ran.code, f"may still run: 4 jobs of {GROUP}." in ran.err), (0, is_named), ran)
        self.assertIn("4 jobs discarded", self.job("discard", "--all --yes"))

    def test_a_state_alone_selects_jobs(self):
        """If this failed, the manual's way to discard all ready jobs would be refused, or would take retries too."""
        self.work(6, [OSError("down")] * 6)
        self.client.publish_many("mails", [("k", "v")] * 2)
        self.assertIn("2 jobs discarded", self.job("discard", "--state ready --yes"))
        self.assertIn("6 retrying, 0 dead, 0 ready", self.job("list"))

    def test_an_outage(self):
        """If this failed, a command would show or change other jobs than it says, or leave no audit line."""
        self.patch(steering, "STEP_RETRIES", 2)
        self.patch(job_calls, "MAX_PAGE_JOBS", 2)
        self.work(6, [*(OSError(f"HTTP {code}") for code in (503, 404, 503, 503)), GiveUp("a"), GiveUp("b")])
        page = json.loads(self.job("list", "--limit 5 -o json"))
        self.assertEqual(page["counts"], {"running": 0, "retrying": 4, "dead": 2, "ready": 0})
        self.assertEqual([each.id for each in self.client.list_jobs(GROUP, cursor=page["cursor"]).jobs], ["mails-0@5"])
        self.assertIn("3  retrying  OSError: HTTP 503", self.job("list"))
        self.assertRegex(self.job("describe", "mails-0@4"), r"(?s)attempts +1\n.*GiveUp: a.*Traceback")
        self.assertEqual(json.loads(self.job("describe", "mails-0@4 -o json"))["value"], "base64:/zQ=")
        for original in self.client.consume("mails", until_end=True):
            self.assertEqual(self.client.describe_job(GROUP, f"mails-0@{original.offset}").record, original)

        audited = []
        self.patch(Audit, "changed", lambda _audit, _who, what, *_more: audited.append(what))
        self.assertIn("4 jobs would be discarded", self.job("discard", "--all"))
        self.assertIn("3 jobs would be made due now", self.job("retry", "--error 503"))
        self.assertIn("2 jobs would be sent back", self.job("resend", "--all"))
        self.assertEqual(audited, [])
        self.assertIn("1 job discarded", self.job("discard", "--error 404 --yes"))
        self.assertIn("3 jobs made due now", self.job("retry", "--all --yes"))
        self.assertIn("1 job sent back", self.job("resend", "mails-0@5 --yes"))
        self.assertIn("no dead letter was found", self.job("resend", "mails-0@5 --yes", 1))
        self.assertLessEqual({"DiscardJobs", "RetryJobs", "TxnOffsetCommit"}, set(audited))
        self.assertEqual(self.work(4), [(0, 2), (2, 2), (3, 2), (5, 1)])
        self.assertEqual([each.id for each in self.client.list_jobs(GROUP).jobs], ["mails-0@4"])
        self.assertIn("no unfinished job", self.job("describe", "mails-0@1", 1))

    def test_jobs_in_their_partition(self):
        """If this failed, a job that a member holds, or has released with a delay, would look ready."""
        with self.client.consume("mails", group=GROUP, protocol="share", timeout=30) as jobs:
            jobs.release(next(jobs), delay=600)
            next(jobs)
            (delayed,) = eventually("the release", lambda: self.client.list_jobs(GROUP, state="retrying").jobs)
            running = self.client.describe_job(GROUP, "mails-0@1")
        self.assertEqual(
            (delayed.id, delayed.attempts, running.state, running.attempts), ("mails-0@0", 1, "running", 0)
        )
        self.assertApproximates((delayed.next_attempt - running.record.time).total_seconds(), 600, 60)
        self.assertIn("no stored retry", self.job("retry", "mails-0@0 --yes", 1))

    def test_refusals(self):
        """If this failed, an empty selection would discard all jobs, or a running worker would undo a skip."""
        for line in "--yes", "--error '' --yes", "17", "mails-0@1 --all":
            self.job("discard", line, 2)
        for selection in {}, {"jobs": []}, {"error": ""}, {"jobs": ["mails-0@1"], "all": True}:
            self.assertRaises(InvalidArgument, self.client.discard_jobs, GROUP, **selection)
        self.assertRaises(InvalidArgument, self.client.list_jobs, GROUP, state="done")
        with self.client.consume("mails", group=GROUP, timeout=30) as records:
            next(records)
            self.assertIn("stop them first", self.job("discard", "mails-0@3 --yes", 1))

    def test_keys_that_wait_in_a_running_worker(self):
        """If this failed, an operator could free a key only by stopping all workers, or would discard other jobs."""
        self.client.publish_many("mails", [(key, b"") for _ in range(50) for key in ("k", "flood", "good")])
        attempts, finished, stop = [], [], threading.Event()

        def handle(job):
            if job.offset == 0 or (job.key == b"flood" and job.offset < 156):
                attempts.append(job.offset)
                raise KeyError(job.key)
            finished.append(job.offset)

        def steer(verb, line):
            return self.job(verb, line).partition("\n")[0]

        options = {"group": GROUP, "stop": stop, "buffer": 10, "pause": 600}
        worker = threading.Thread(target=self.broker.client().run, args=(handle, "mails"), kwargs=options)
        with self.assertLogs("nebula", "WARNING"):
            worker.start()
            self.addCleanup(worker.join)
            self.addCleanup(stop.set)
            eventually(
                "the commit", lambda: len(finished) == 50 and [at.lag for at in self.client.group_lag(GROUP)] == [106]
            )
            counts = {row.key: (row.retrying, row.ready) for row in self.client.list_jobs(GROUP, top_keys=5).keys}
            self.assertEqual(counts, {"k": (1, 55), "flood": (1, 49)})
            self.assertEqual(steer("retry", "mails-0@0 --yes"), "1 job made due now")
            eventually("the retry", lambda: attempts == [0, 7, 0])
        self.assertIn("stop them first", self.job("discard", "mails-0@3 --yes", 1))
        self.assertEqual(steer("discard", "--error flood"), "1 job would be discarded")
        plan = self.client.plan_discard(GROUP, key="flood")
        self.client.publish_many("mails", [("flood", b""), ("good", b"")])
        eventually("the later records", lambda: 157 in finished)
        self.assertEqual((plan.jobs, self.client.discard_jobs(GROUP, key="flood", plan=plan)), (50, 50))
        self.assertIn("1 job", steer("discard", "mails-0@0 --yes"))
        eventually("the rest", lambda: self.client.group_lag(GROUP)[0].committed == 158)
        self.assertEqual(sorted(finished), [each for each in range(1, 158) if each not in range(7, 156, 3)])

    def test_an_error_with_control_characters(self):
        """If this failed, a response could forge lines of a worker's log, or its jobs could not be selected."""
        with self.assertLogs("nebula", "WARNING") as logged:
            self.work(6, [OSError("\x1b[2J<html>\r\nforged")] * 6)
        self.assertEqual(sum(line.endswith(r"OSError: \x1b[2J<html>\r\nforged") for line in logged.output), 6)
        for shown in (r"OSError: \x1b[#J<html>\r", r"<html>\r"):
            self.assertIn(shown, self.job("list"))
            self.assertIn("6 jobs would be", self.job("retry", f"--error '{shown}'"))

    def test_a_tenant(self):
        """If this failed, an operator could not see whose jobs wait, or would remove those of another tenant."""
        self.work(6, [OSError("down")] * 4 + [GiveUp("a")] * 2)
        self.client.publish_many("mails", [(key, "v") for key in ("k", b"\xff", "k", None, "k")])
        listed = self.job("list")
        self.assertRegex(listed, r"RUNNING +RETRYING +DEAD +READY +OLDEST +KEY\n +0 +4 +2 +3 +\d+ seconds? +k\n")
        self.assertIn("mails-0@7", self.job("list", "--key base64:/w=="))
        self.assertEqual([each.key for each in self.client.list_jobs(GROUP, key=b"\xff").jobs], ["base64:/w=="])
        self.assertEqual(json.loads(self.job("list", "--key k -o json"))["keys"][0]["ready"], 3)
        self.assertIn("no dead letter", self.job("resend", "--key other --yes"))
        self.assertIn("4 jobs would be made due", self.job("retry", "--key k"))
        preview = self.job("discard", "--key k")
        self.assertIn("7 jobs would be discarded", preview)
        self.client.publish("mails", "k", "later")
        self.assertIn("7 jobs discarded", self.job("discard", f"--key k --yes {re.search('--plan .*', preview)[0]}"))
        self.assertIn("2 jobs sent back", self.job("resend", "--key k --yes"))
        self.assertIn("no dead letter", self.job("resend", "--key k --yes"))
        self.assertEqual(self.work(5), [(4, 1), (5, 1), (7, 1), (9, 1), (11, 1)])
        for line in "--key '' --yes", "--key k --all", "--key k --plan x", "mails-0@1 --state ready":
            self.job("discard", line, 2)
        self.assertIn("only once", self.job("discard", "--key k --key other", 2))
        self.assertIn("--state ready", self.job("discard", "--error nothing"))
        self.client.create_topic("other", 1)
        self.assertIn("does not read other.", self.job("discard", "--key k --plan other-0@0:5", 1))

    def test_a_large_value(self):
        """If this failed, describing a job would fill the terminal."""
        self.work(6)
        self.client.publish("mails", "k", "x" * 500_000)
        self.assertRegex(self.job("describe", "mails-0@6"), r" x{2000}\.\.\. \(500,000 bytes")
        self.assertEqual(len(json.loads(self.job("describe", "mails-0@6 -o json"))["value"]), 500_000)


class WorkerOrderPermissionTests(SynchronousTestCase):
    def test_a_worker_needs_only_read(self):
        """If this failed, a worker with the usual ACLs would get no orders, or another user could take them."""
        folder = Path(self.enterContext(TemporaryDirectory()))
        secret, authority = folder / "secret", folder / "ca.pem"
        secret.touch(0o600)
        secret.write_bytes(b"0123456789abcdef" * 4)
        authority.write_bytes(client_authorities(secrets := read_secrets(str(secret))))
        broker, tls = self.enterContext(Broker(secret_file=str(secret))), trusting_context(str(authority))
        admin = broker.client(user="admin", password=admin_password(secrets[0]), ssl_context=tls)
        admin.create_topic("mails", 1)
        admin.publish_many("mails", [("k", "bad"), ("k", "1")])
        users = {}
        for name, operation in ("worker", "read"), ("monitor", "describe"):
            admin.set_password(name, "a long password")
            admin.add_acls([Acl(f"User:{name}", operation, *each) for each in (("topic", "mails"), ("group", "g"))])
            users[name] = broker.client(user=name, password="a long password", ssl_context=tls)

        stop, freed = threading.Event(), threading.Event()
        options = {"group": "g", "stop": stop, "pause": 600}
        worker = threading.Thread(
            target=users["worker"].run, args=(lambda job: float(job.text()) and freed.set(), "mails"), kwargs=options
        )
        with self.assertLogs("nebula", "WARNING"):
            worker.start()
            self.addCleanup(worker.join)
            self.addCleanup(stop.set)
            eventually("the retry", lambda: admin.groups() and any(row.metadata for row in admin.group_lag("g")))
        host = users["monitor"]._host
        calls = job_calls.JobCalls(host.core.cluster, "g", 5.0)
        with self.assertRaises(NotAuthorised):
            host.run(lambda _deadline: calls.exchange_orders([("mails", 0)], []), None).send(None)
        self.assertEqual(admin.discard_jobs("g", jobs=["mails-0@0"]), 1)
        self.assertTrue(freed.wait(30))
