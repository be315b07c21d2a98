"""Every command that uses a cluster: without each of its permissions, without the nodes' reports,
and in the audit log."""

import os
import re
import shlex
from itertools import count
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import click
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.clients.audit import Audit
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.broker.security.trust.client_trust import client_authorities
from nebula.broker.security.trust.secret import admin_password, read_secrets
from nebula.cli import cluster
from nebula.cli.main import root
from nebula.client.core.administration.admin import TopicCalls
from nebula.cluster.access.acls import Operation, Resource
from nebula.errors import TimedOut
from nebula.testing import Broker
from nebula.testing.directories import new_directory, remove_directory
from tests.cli.running import nebula
from tests.cli.test_manners import leaves

TIER = "full"


class Case(NamedTuple):
    """In a line, `{n}` is a number that no other run has, and `{d}` a directory."""

    line: str
    audited: str | None = None
    """The beginning of `what` in its audit line; empty if it changes only what applications do;
    None if it only reads."""
    before: tuple[str, ...] = ()
    after: tuple[str, ...] = ()


TOPIC, GONE = ("topic create t{n} -p 1",), ("topic delete t{n} --yes",)
GROUP = ("group reset g{n} -t orders --to 1 --yes",)
QUEUE = ("group reset q{n} -t orders --to 1 --queue --yes",)
USER = ("user add u{n} --generate",)
CASES = [
    Case("topic create t{n} -p 1", "CreateTopics", after=GONE),
    Case("topic list"),
    Case("topic describe orders"),
    Case("topic alter t{n} -c retention.ms=99d --yes", "IncrementalAlterConfigs", TOPIC, GONE),
    Case("topic delete t{n} --yes", "DeleteTopics", TOPIC, GONE),
    Case("topic trim t{n} 0 end --yes", "DeleteRecords", (*TOPIC, "topic produce t{n} {d}/lines"), GONE),
    Case("topic move t{n} 1,2", "AlterPartitionReassignments", TOPIC, GONE),
    Case("topic recreate orders --yes"),
    Case("topic produce t{n} {d}/lines", "", TOPIC, GONE),
    Case("topic consume orders -e"),
    Case("topic resend orders"),
    Case("group list"),
    Case("group describe billing"),
    Case("group alter g{n} -c share.delivery.count.limit=9", "IncrementalAlterConfigs"),
    Case("group pause q{n}", "IncrementalAlterConfigs", QUEUE),
    Case("group resume q{n}", "IncrementalAlterConfigs", (*QUEUE, "group pause q{n}")),
    Case("group lag billing"),
    Case("group reset g{n} -t orders --to 1 --yes", "OffsetCommit"),
    Case("group reset q{n} -t orders --to 1 --queue --yes", "AlterShareGroupOffsets"),
    Case("group delete g{n} --yes", "DeleteGroups", GROUP),
    Case("group remove-member billing nobody --yes"),
    Case("sql 'select count(*) from orders'"),
    Case("job list billing"),
    Case("job describe billing orders-0@1"),
    Case("job retry billing --all"),
    Case("job discard g{n} orders-0@1 --yes", "DiscardJobs", GROUP),
    Case("job resend billing --all"),
    Case("txn list"),
    Case("txn abort nothing --yes"),
    Case("schedule create orders x{n} -m v --every 9w", "", after=("schedule cancel orders x{n}",)),
    Case("schedule status"),
    Case("schedule list orders"),
    Case("schedule cancel orders x{n}", ""),
    Case("schedule reconcile orders", ""),
    Case("backup create {d}/b{n} -t orders", ""),
    Case("backup restore {d}/kept -t orders=t{n}", "CreateTopics", after=GONE),
    Case("mirror create old"),
    Case("mirror status"),
    Case("mirror verify old"),
    Case("mirror promote old"),
    Case("mirror delete old --yes"),
    Case("tier check"),
    Case("tier adopt"),
    Case("tier grace 2d", "IncrementalAlterConfigs"),
    Case("tier purge"),
    Case("tier skip orders 0 1 --yes"),
    Case("acl list"),
    Case("acl add u{n} read topic orders", "CreateAcls"),
    Case("acl remove u{n} --yes", "DeleteAcls", ("acl add u{n} read topic orders",)),
    Case("acl check alice read topic orders"),
    Case("quota list"),
    Case("quota set --user u{n} producer_byte_rate=1000000", "AlterClientQuotas", after=("quota remove --user u{n}",)),
    Case("quota remove --user u{n}", "AlterClientQuotas", ("quota set --user u{n} producer_byte_rate=1000000",)),
    Case("apply {d}/cluster.toml"),
    Case("apply --export"),
    Case("members list"),
    Case("members balance"),
    Case("members spread"),
    Case("members undrain 3", "Undrain node", ("order drain n3",), ("members undrain 3",)),
    Case("members remove 3"),
    Case("leader orders 0"),
    Case("raft orders"),
    Case("doctor"),
    Case("doctor --bundle {d}/bundle{n}.zip"),
    Case("upgrade"),
    Case("explain orders"),
    Case("explain billing"),
    Case("user list"),
    Case("user add u{n} --generate", "AlterUserScramCredentials"),
    Case("user passwd u{n} --generate", "AlterUserScramCredentials", USER),
    Case("user remove u{n} --yes", "AlterUserScramCredentials", USER),
    Case("secret certificate"),
    Case("secret rotate"),
    Case("token create", "Token invite"),
    Case("token list"),
    Case("token revoke 00000000"),
]
ELSEWHERE = {
    "schema": "It uses the HTTP port; `tests.schemas` has its permissions",
    "bench": "It only produces and consumes",
    "members drain": "It moves all replicas; `tests.cli.test_moving` has it",
    "log rescue": "It needs the files of a lost cluster",
    "context add": "It changes only this machine",
    "init": "It changes only this machine",
    "login": "It changes only this machine",
}
HIDES = {(Operation.DESCRIBE, kind) for kind in (Resource.TOPIC, Resource.GROUP, Resource.TRANSACTIONAL_ID)}
"""Without these, lists lack the resources in silence, as in Kafka: the user is not to learn that they exist."""
ADMISSIONS = re.compile(r"left out|not authorized|may not|not backed up|no report|unknown|cannot", re.I)


class Outcome(NamedTuple):
    code: int
    out: str
    err: str
    changes: list[str]


class EveryCommandTests(SynchronousTestCase):
    def setUp(self):
        self.folder, self.numbers = Path(new_directory()), count()
        self.addCleanup(remove_directory, str(self.folder))
        secret = self.folder / "secret"
        secret.touch(0o600)
        secret.write_bytes(b"0123456789abcdef" * 4)
        secrets = read_secrets(str(secret))
        (self.folder / "ca.pem").write_bytes(client_authorities(secrets))
        (self.folder / "password").write_text(admin_password(secrets[0]))
        (self.folder / "lines").write_text("a\nb\nc\n")
        (self.folder / "cluster.toml").write_text("[cluster]\n[topics.orders]\n[users.admin]\n[[acls]]\n[[quotas]]\n")
        self.broker = self.enterContext(Broker(3, secret_file=str(secret), offsets_partitions=1))
        login = {"NEBULA_USER": "admin", "NEBULA_PASSWORD_FILE": f"{self.folder}/password"}
        self.enterContext(mock.patch.dict(os.environ, login, NEBULA_CA=f"{self.folder}/ca.pem"))
        self.enterContext(mock.patch.dict(os.environ, NEBULA_BROKERS=self.broker.bootstrap))
        self.denied, self.checked, self.changes, self.silent = None, set(), [], ()
        self.intercept()
        for line in (
            "topic create orders -p 1",
            "topic produce orders {d}/lines",
            "group reset billing -t orders --to 1 --yes",
        ):
            self.prepare(line, 0)
        self.prepare("backup create {d}/kept", 0)

    def intercept(self):
        may, changed, report = Authorizer.may, Audit.changed, TopicCalls.report

        def may_unless_denied(authorizer, caller, operation, resource, name):
            self.checked.add((operation, resource))
            return (operation, resource) != self.denied and may(authorizer, caller, operation, resource, name)

        def note_change(audit, who, what, names, refused=""):
            self.changes += [] if refused else [what]
            changed(audit, who, what, names, refused)

        async def report_unless_silent(calls, path, deadline, node=None, topic=""):
            if node in self.silent:
                raise TimedOut(f"requesting {path}")
            return await report(calls, path, deadline, node, topic)

        self.patch(Authorizer, "may", may_unless_denied)
        self.patch(Audit, "changed", note_change)
        self.patch(TopicCalls, "report", report_unless_silent)

    def words(self, line, number):
        return shlex.split(line.format(n=number, d=self.folder))

    def prepare(self, line, number):
        if line.startswith("order "):
            with cluster.new_client([self.broker.cluster.node.listeners.client_addresses[0]]) as client:
                return client.order(1, *line.split()[1:])
        ran = nebula(*self.words(line, number))
        self.assertEqual(ran.code, 0, (line, ran))

    def run_case(self, case, denied=None, silent=()):
        number = next(self.numbers)
        for line in case.before:
            self.prepare(line, number)
        self.denied, self.checked, self.changes, self.silent = denied, set(), [], silent
        try:
            ran = nebula(*self.words(case.line, number))
        finally:
            self.denied, self.silent = None, ()
        self.needed, changes = set(self.checked), sorted(set(self.changes))
        for line in case.after:
            nebula(*self.words(line, number))
        self.assertNotIn("Traceback", ran.err)
        return Outcome(ran.code, ran.out, ran.err, changes)

    def fault(self, case, usual, **trouble):
        """What is wrong with a run in trouble; None if it has failed with a reason, said what it lacks,
        or lacked nothing."""
        found = self.run_case(case, **trouble)
        if found.code == usual.code and found.changes == usual.changes and case.audited is not None:
            return None
        if case.audited is None and found.code == usual.code:
            if any(shape(found) == shape(each) for each in (usual, self.run_case(case))):
                return None
        if usual.code == found.code == 1 and found.err == usual.err:
            return None
        text = found.err + found.out
        is_named = "not authorized" in text.lower() if "denied" in trouble else "requesting" in text
        if is_named or (
            found.code == usual.code and set(ADMISSIONS.findall(text)) - set(ADMISSIONS.findall(usual.err))
        ):
            return None
        return f"{case.line}, {trouble}: status {found.code}: {text[:400]}"

    def test_the_table_has_every_command(self):
        """If this failed, a new command could report a false success, or change something without an audit line."""
        commands = [
            path
            for path, command in leaves(root).items()
            if not isinstance(command, click.Group) and any(each.name == "brokers" for each in command.params)
        ]
        known = (*(case.line for case in CASES), *ELSEWHERE)
        missing = [
            path
            for path in commands
            if not any(f"{each} ".startswith(f"{path} ") or path.startswith(f"{each} ") for each in known)
        ]
        self.assertEqual(missing, [])

    def test_a_command_fails_or_names_what_it_left_out(self):
        """If this failed, a user who lacks a permission, or whose node does not respond, would get a wrong result."""
        faults = []
        for case in CASES:
            usual = self.run_case(case)
            for denied in sorted(self.needed - HIDES):
                faults.append(self.fault(case, usual, denied=denied))
            faults += [self.fault(case, usual, silent=silent) for silent in ((2,), (None, 1, 2, 3))]
        faults = list(filter(None, faults))
        self.assertEqual(faults, [], "\n".join(faults))

    def test_every_change_has_its_audit_line(self):
        """If this failed, an auditor would miss a change, or see one that was not made."""
        found, expected = {}, {}
        for case in CASES:
            outcome = self.run_case(case)
            if case.audited is None:
                found[case.line], expected[case.line] = outcome.changes, []
            elif case.audited:
                found[case.line], expected[case.line] = (outcome.code, case.audited in outcome.changes), (0, True)
        self.assertEqual(found, expected)


def shape(outcome):
    """The output without the numbers, which change with time."""
    return re.sub(r"[\d.,]+|\s+", "", outcome.out + outcome.err)
