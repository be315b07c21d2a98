"""The files of docs/acl-files.md let each role do what the page says, on a secured cluster."""

import logging
import os
import re
import ssl
from datetime import timedelta

from nebula.client import GiveUp, PauseQueue
from nebula.errors import NotAuthorised
from nebula.testing.processes import eventually
from tests.cli.apply.test_cluster import SecuredClusterCase
from tests.system.manual.manual import blocks
from tests.system.manual.pages import DOCS

TIER = "gate"
ALSO_TESTS = ("broker/security/clients",)


class AclFileTests(SecuredClusterCase):
    def setUp(self):
        super().setUp()
        self.patch(logging.getLogger("nebula"), "handlers", [logging.NullHandler()])  # jobs fail on purpose
        os.environ.update({f"{user.upper()}_PASSWORD": f"password of {user}" for user in ("shop", "mailer", "oncall")})
        for block in blocks((DOCS / "acl-files.md").read_text(encoding="utf-8")):
            self.expect(0, f"apply {self.file('role.toml', block.text)} --yes")
        self.shop, self.mailer = self.client("shop"), self.client("mailer")

    def client(self, user):
        context = ssl.create_default_context(cafile=os.environ["NEBULA_CA"])
        return self.broker.client(user=user, password=f"password of {user}", ssl_context=context)

    def work(self, handler):
        self.mailer.run_jobs(handler, "mails", group="mailers", pause=300, timeout=2)

    def work_until_listed(self, handler, phrase):
        eventually(phrase, lambda: self.work(handler) or phrase in self.expect(0, "job list mailers").out)

    def test_the_life_of_jobs(self):
        """If this failed, a team that copies the files would meet a refusal, at worst when its first job fails."""
        self.log_in("oncall", "password of oncall")
        self.shop.publish("mails", None, "crashes")
        with self.mailer.consume("mails", group="mailers", protocol="share", timeout=30) as jobs:
            jobs.reject(next(jobs))  # the broker writes this letter, as after crashes
        errors = {"retried": OSError("HTTP 503"), "discarded": OSError("HTTP 404"), "dead": GiveUp("no customer")}
        self.shop.publish_many("mails", [(None, name) for name in errors])

        def fail(job):
            raise errors[job.text()]

        self.work_until_listed(fail, "2 retrying, 2 dead")
        self.expect(0, "doctor")
        self.expect(0, "explain mailers")
        self.expect(0, "group pause mailers")
        self.expect(0, "job discard mailers --error 'HTTP 404' --yes", "1 job")
        self.expect(0, "job retry mailers --all --yes", "1 job")
        self.expect(0, "job resend mailers --all --yes", "2 jobs")
        self.expect(0, "group resume mailers")
        self.shop.publish("mails", None, "scheduled", at=timedelta(0))
        finished = []
        eventually("the jobs run", lambda: self.work(lambda job: finished.append(job.text())) or len(finished) >= 4)
        self.assertEqual(sorted(finished), ["crashes", "dead", "retried", "scheduled"])

        def pause(_job):
            raise PauseQueue(600)

        self.shop.publish("mails", None, "too many")
        self.work_until_listed(pause, "paused")

    def give_up_without_altering_configs(self, run):
        self.expect(0, "acl remove mailer alter-configs group mailers --yes")
        self.shop.publish("mails", None, "dead")

        def fail(_record):
            raise GiveUp("no customer")

        run(fail, "mails", group="mailers", timeout=5)
        self.expect(0, "consume mails-dead -e", "dead")

    def test_a_consumer_group(self):
        """If this failed, the worker's file would not be enough for `run`."""
        self.give_up_without_altering_configs(self.mailer.run)

    def test_a_queue_that_is_never_paused(self):
        """If this failed, a worker without `alter-configs` would miss the jobs that were published before it."""
        self.give_up_without_altering_configs(self.mailer.run_jobs)

    def test_the_commands_for_a_team(self):
        """If this failed, a team with the ACLs of these pages could not see or resend its dead letters."""
        pages = "".join((DOCS / name).read_text(encoding="utf-8") for name in ("permissions.md", "celery.md"))
        for command in re.findall(r"^nebula (acl add shop .* --prefix)$", pages, re.MULTILINE):
            self.expect(0, command)
        self.log_in("shop", "password of shop")
        for name, option in ("shop.jobs", ""), ("celery.celery", "--all-groups"):
            self.shop.create_topic(name, 1)
            self.expect(0, f"group reset {name} -t {name} --to earliest --queue --yes")
            if not option:  # as in any queue of `run_jobs`, letters return through the retry topic
                self.shop.run_jobs(print, name, group=name, timeout=2)
            for command in f"job resend {name} --all", f"topic resend dlq.{name}":
                self.shop.publish(name, None, command)
                with self.shop.consume(name, group=name, protocol="share", timeout=30) as jobs:
                    jobs.reject(next(job for job in jobs if job.text() == command))
                eventually("a letter", lambda name=name: "1 dead," in self.expect(0, f"job list {name}").out)
                self.expect(0, f"explain {name}", "It has 1 dead letter.")
                self.expect(0, f"{command} {option} --yes")
                self.expect(0, f"job list {name}", "0 dead,")

    def test_no_role_may_do_more(self):
        """If this failed, a file would grant more than its page says."""
        oncall = self.client("oncall")
        self.shop.publish("mails", None, "to ada")
        for refused in (
            lambda: list(self.shop.consume("mails", until_end=True)),
            lambda: self.mailer.publish("mails", None, "forged"),
            lambda: oncall.publish("mails", None, "forged"),
            lambda: oncall.delete_topic("mails"),
            lambda: oncall.set_password("shop", "another password"),
        ):
            self.assertRaises(NotAuthorised, refused)
        self.log_in("oncall", "password of oncall")
        self.expect(1, "acl add oncall all topic mails")
